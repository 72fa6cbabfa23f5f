import subprocess
import sys

from celery import Celery

from scenarios import URL, scenario

app = Celery("scenarios", broker=URL, backend="rpc://")
app.conf.task_queue_max_priority = 10
DONE = []


@app.task
def note(name):
    DONE.append(name)
    return DONE


@scenario
def tasks():
    """Celery: results, priorities, a countdown and a ping"""
    app.conf.broker_transport_options = {"confirm_publish": True}  # so that all wait before the worker starts
    for name, priority in (("none", None), ("low", 1), ("high", 9)):
        note.apply_async((name,), priority=priority)
    command = [sys.executable, "-m", "celery", "-A", __name__, "worker", "--pool", "solo"]
    with subprocess.Popen(command, stdout=sys.stderr) as worker:
        try:
            note.apply_async(("last",), priority=0).get(60)
            return note.apply_async(("countdown",), countdown=1).get(30), len(app.control.ping(timeout=3))
        finally:
            worker.kill()
