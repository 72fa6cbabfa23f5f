"""The marker `alone`, in a real run with two workers."""

import os
import subprocess
import sys
from pathlib import Path

WAITS_FOR_THE_OTHER = """
import time, pytest
from pathlib import Path

pytestmark = pytest.mark.alone

@pytest.fixture(scope="session", autouse=True)
def other_has_begun():
    Path("due").touch()
    while not Path("begun").exists():
        time.sleep(0.01)

def test_alone():
    assert Path("ended").exists()
"""

OTHER = """
import time
from pathlib import Path

def test_other():
    Path("begun").touch()
    while not Path("due").exists():
        time.sleep(0.01)
    time.sleep(0.5)
    Path("ended").touch()
"""


def test_a_file_that_runs_alone_waits_for_the_other_workers_file(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = alone\n")
    (tmp_path / "test_a.py").write_text(WAITS_FOR_THE_OTHER)
    (tmp_path / "test_b.py").write_text(OTHER)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.alone", "-p", "xdist.plugin", "-n", "2", "--dist", "loadfile"],
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert "2 passed" in done.stdout, done.stdout + done.stderr
