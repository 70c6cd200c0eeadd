"""Sends orders to a handler under `tercet run` until stdin closes, and keeps killing that handler.

    load.py python
    load.py node NODE_MODULES

Then it checks that each order was booked. TERCET_PROGRAM is the path of `tercet`, and TERCET_DIR
the directory of its cluster.
"""

import contextlib
import itertools
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import boto3
from botocore.config import Config

BOOKED = Path("booked")
ORDERS_PER_ROUND = 10
ROUNDS_PER_KILL = 4

sqs = boto3.client("sqs", config=Config(retries={"max_attempts": 10}))


def prepare_handler(language, node_modules=None):
    """Returns the command that runs it."""
    for file in Path(__file__).parent.glob("orders.*"):
        shutil.copy(file, ".")
    if language == "python":
        return [sys.executable, "-m", "awslambdaric", "orders.handler"]
    Path("node_modules").symlink_to(node_modules)
    return ["node_modules/.bin/node", "node_modules/.bin/aws-lambda-ric", "orders.handler"]


def read_booked():
    """The number of each booked order, with the process that has booked it."""
    # The last line is empty or still being written.
    return [tuple(map(int, line.split())) for line in BOOKED.read_text().split("\n")[:-1]]


def wait_for(what, is_done, runner):
    deadline = time.monotonic() + 120
    while not is_done():
        assert runner.poll() is None, "tercet run has ended"
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.01)


def is_empty(url):
    names = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible", "Delayed")]
    return set(sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"].values()) == {"0"}


def send_and_kill(url, runner):
    """Returns the number of orders."""
    killed = set()
    for rounds in itertools.count(1):
        count, before = rounds * ORDERS_PER_ROUND, len(read_booked())
        orders = [{"number": number, "fails": number % 7 == 0} for number in range(count - ORDERS_PER_ROUND, count)]
        entries = [{"Id": str(order["number"]), "MessageBody": json.dumps(order)} for order in orders]
        assert not sqs.send_message_batch(QueueUrl=url, Entries=entries).get("Failed")
        wait_for("an order is booked", lambda: len(read_booked()) > before, runner)
        _, process = read_booked()[-1]
        if rounds % ROUNDS_PER_KILL == 0 and process not in killed:
            killed.add(process)
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        print("progress", flush=True)
        if select.select([sys.stdin], [], [], 0.2)[0] and len(killed) > 2:
            return count


def main():
    BOOKED.write_text("")
    url = sqs.create_queue(QueueName="orders", Attributes={"VisibilityTimeout": "2"})["QueueUrl"]
    command = [os.environ["TERCET_PROGRAM"], "run", "orders", "--concurrency", "2", "--timeout", "5s", "--"]
    runner = subprocess.Popen(command + prepare_handler(*sys.argv[1:]), stdout=sys.stderr)
    try:
        count = send_and_kill(url, runner)
        wait_for("the queue is empty", lambda: is_empty(url), runner)
    finally:
        runner.terminate()
    assert runner.wait(60) == 0
    lost = set(range(count)) - {number for number, _ in read_booked()}
    assert not lost, f"deleted, but not booked: {lost}"


if __name__ == "__main__":
    main()
