"""Runs the `rabbitmq-ec2` commands of a checkout, and shows what they print."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack


class Terminal(ExitStack):
    """The operator's, in the project's directory."""

    def __init__(self, project, variables=None):
        super().__init__()
        self.project = project
        self.sheet = project / "migration.yaml"
        self._environment = os.environ | {"PYTHONPATH": str(project), "COLUMNS": "400"} | (variables or {})

    def start(self, line):
        print(f"\n{time.strftime('%T')} $ rabbitmq-ec2 {line}", flush=True)
        output = self.project.parent / f"{time.monotonic_ns()}.log"
        with output.open("w") as file:
            command = [sys.executable, "-um", "rabbitmq_ec2", *line.split()]
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = self.enter_context(subprocess.Popen(command, cwd=self.project, env=self._environment, **streams))
        self.callback(process.kill)
        return process, output.read_text

    def call(self, line, code=0):
        process, output = self.start(line)
        try:
            process.wait(900)
        finally:
            print(output(), flush=True)
        assert process.returncode == code
        return output()

    def edit(self, old, new):
        text = self.sheet.read_text()
        assert old in text
        self.sheet.write_text(text.replace(old, new))
