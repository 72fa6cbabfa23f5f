"""A Celery application with default queues and no connection name. As a script, its producer, until STOP exists."""

import os
import ssl
import time
import uuid
from pathlib import Path

from celery import Celery

app = Celery("jobs", broker=os.environ["AMQP_URL"])
app.conf.broker_transport_options = {"confirm_publish": True}
if os.environ["AMQP_URL"].startswith("amqps:"):
    app.conf.broker_use_ssl = {
        "ca_certs": os.environ["CA_FILE"],
        "cert_reqs": ssl.CERT_REQUIRED,
        "server_hostname": None,
    }


@app.task
def record(job):
    os.write(1, f"received {job}\n".encode())


if __name__ == "__main__":
    while not Path(os.environ["STOP"]).exists():
        job = f"celery {uuid.uuid4()}"
        record.delay(job)
        print(f"confirmed {job}", flush=True)
        time.sleep(0.5)
