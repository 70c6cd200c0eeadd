"""Runs two Celery workers and sends them tasks until stdin closes, then checks that each task ran.

A task on the fan-out exchange, which Celery maps to an SNS topic, must run on both workers.
"""

import itertools
import os
import select
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

from celery import Celery
from kombu import Exchange, Queue

WORKERS = ["one", "two"]
RESULTS = Path("celery-results")

key = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
app = Celery("load_celery", broker=f"sqs://{key}@{urlsplit(os.environ['AWS_ENDPOINT_URL']).netloc}")
everyone = Exchange("everyone", type="fanout")
app.conf.update(
    broker_transport_options={
        "is_secure": False,
        "supports_fanout": True,
        "visibility_timeout": 5,
        "wait_time_seconds": 1,
    },
    task_queues=[Queue("celery"), *(Queue(f"worker-{name}", everyone) for name in WORKERS)],
    worker_enable_remote_control=False,
)


@app.task(name="record", bind=True)
def record(task, text):
    with RESULTS.open("a") as results:
        results.write(text.format(worker=task.request.hostname.split("@")[0]) + "\n")


def wait_for(expected):
    deadline = time.monotonic() + 90
    while missing := expected - set(RESULTS.read_text().splitlines()):
        assert time.monotonic() < deadline, f"tasks that did not run: {sorted(missing)}"
        time.sleep(0.1)


def produce():
    with app.connection_for_write() as connection:
        for queue in app.conf.task_queues:
            queue.bind(connection).declare()
    expected = set()
    for number in itertools.count():
        record.delay(f"task {number}")
        record.apply_async([f"fan-out {number} {{worker}}"], exchange=everyone, routing_key="all")
        expected |= {f"task {number}", *(f"fan-out {number} {name}" for name in WORKERS)}
        if number == 0:
            wait_for(expected)
        print("progress", flush=True)
        if select.select([sys.stdin], [], [], 0.1)[0]:
            return wait_for(expected)


def main():
    RESULTS.write_text("")
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent)}
    command = [sys.executable, "-m", "celery", "--quiet", "-A", "load_celery", "worker", "-c1"]
    workers = [
        subprocess.Popen(
            [*command, "-n", f"{name}@test", "-Q", f"celery,worker-{name}"],
            env=environment,
            stdout=sys.stderr,
        )
        for name in WORKERS
    ]
    try:
        produce()
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            try:
                worker.wait(30)
            except subprocess.TimeoutExpired:
                worker.kill()


if __name__ == "__main__":
    main()
