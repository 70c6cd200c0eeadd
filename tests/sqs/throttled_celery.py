"""Runs one Celery worker, and sends it tasks while a flood of sends uses up the rate of their key pair."""

import os
import subprocess
import sys
import time
import unittest
from pathlib import Path
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from celery import Celery

TASKS = 20
DONE = Path("done")
THROTTLED = Path("throttled")

key = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
app = Celery("throttled_celery", broker=f"sqs://{key}@{urlsplit(os.environ['AWS_ENDPOINT_URL']).netloc}")
app.conf.broker_transport_options = {"is_secure": False}


@app.task(name="record")
def record(number):
    (DONE / str(number)).touch()
    while not THROTTLED.exists():
        time.sleep(0.02)


def main():
    DONE.mkdir()
    without_retries = Config(retries={"total_max_attempts": 1})
    sqs = boto3.client("sqs", config=without_retries)
    sns = boto3.client("sns", config=without_retries)
    flooded = sqs.create_queue(QueueName="flooded")["QueueUrl"]
    for number in range(TASKS):
        time.sleep(0.15)
        record.delay(number)

    command = [sys.executable, "-m", "celery", "--quiet", "-A", "throttled_celery", "worker", "-c1"]
    worker = subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(Path(__file__).parent)}, stdout=sys.stderr)
    deadline = time.monotonic() + 90
    try:
        while (done := len(os.listdir(DONE))) < TASKS:
            assert worker.poll() is None and time.monotonic() < deadline, f"the worker has stopped after {done} tasks"
            time.sleep(0.005)
            # The flood begins when the worker has started.
            if done:
                try:
                    sqs.send_message(QueueUrl=flooded, MessageBody="x")
                except ClientError:
                    THROTTLED.touch()
        with unittest.TestCase().assertRaisesRegex(ClientError, r"\(Throttling\)"):
            for _ in range(1_000):
                sns.list_topics()
    finally:
        worker.terminate()


if __name__ == "__main__":
    main()
