"""Runs two Celery workers and sends them tasks until stdin closes, then checks that each task ran.

A task on the fan-out exchange, which Celery maps to an SNS topic, must run on both workers.
A task may run again, but only from the same SQS message: a second id is a duplicate send.
With WORKERS_MUST_SURVIVE in the environment, a worker that exits is a failure.
"""

import collections
import itertools
import logging
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import boto3
from celery import Celery
from kombu import Exchange, Queue

WORKERS = ["one", "two"]
RESULTS = Path("celery-results")
MUST_SURVIVE = "WORKERS_MUST_SURVIVE" in os.environ
workers = {}

key = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
app = Celery("load_celery", broker=f"sqs://{key}@{urlsplit(os.environ['AWS_ENDPOINT_URL']).netloc}")
everyone = Exchange("everyone", type="fanout")
app.conf.update(
    broker_transport_options={
        "client-config": {"retries": {"max_attempts": 10}},
        "is_secure": False,
        "supports_fanout": True,
        "visibility_timeout": 5,
        # Longer than a node serves after SIGTERM, so that its stop finds waiting polls.
        "wait_time_seconds": 10 if MUST_SURVIVE else 1,
    },
    task_queues=[Queue("celery"), Queue("idle"), *(Queue(f"worker-{name}", everyone) for name in WORKERS)],
    task_acks_late=True,
    # A send that Celery itself repeats is a new call of the SDK.
    task_publish_retry=False,
    worker_enable_remote_control=False,
)


def exit_after_timer_error(entry):
    """If a receive fails inside a timer, kombu 5.7.0 logs it and never polls that queue again."""
    if entry.getMessage().startswith("Error in timer"):
        os.kill(os.getpid(), signal.SIGTERM)
    return True


logging.getLogger("kombu.asynchronous.hub").addFilter(exit_after_timer_error)


@app.task(name="record", bind=True)
def record(task, text):
    text = text.format(worker=task.request.hostname.split("@")[0])
    message = task.request.properties["delivery_info"]["sqs_message"]
    with RESULTS.open("a") as results:
        results.write(f"{text}:{message['MessageId']}\n")


def read_message_ids():
    """The ids of the SQS messages from which each task ran."""
    ids = collections.defaultdict(set)
    # The last line is empty or still being written.
    for line in RESULTS.read_text().split("\n")[:-1]:
        text, message_id = line.split(":")
        ids[text].add(message_id)
    return ids


def wait_for(what, find_missing):
    deadline = time.monotonic() + 120
    while missing := find_missing():
        assert time.monotonic() < deadline, f"missing {what}: {missing}"
        supervise()
        time.sleep(0.2)


def wait_for_tasks(expected):
    wait_for("tasks", lambda: expected - set(read_message_ids()))


def produce():
    # A worker subscribes its queue when it starts to consume.
    sns = boto3.client("sns")
    # The workers create the topic. With other tags than theirs it would be refused to them.
    topics = lambda: [topic["TopicArn"] for topic in sns.list_topics()["Topics"]]
    own = lambda: [arn for arn in topics() if arn.endswith(f":{everyone.name}")]
    wait_for("topics", lambda: 1 - len(own()))
    (topic,) = own()
    subscribed = lambda: sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
    wait_for("subscriptions", lambda: len(WORKERS) - len(subscribed()))
    to_everyone = {"exchange": everyone, "routing_key": "all", "declare": [everyone]}
    expected = set()
    for number in itertools.count():
        record.delay(f"task {number}")
        record.apply_async([f"fan-out {number} {{worker}}"], **to_everyone)
        expected |= {f"task {number}", *(f"fan-out {number} {name}" for name in WORKERS)}
        if number == 0:
            wait_for_tasks(expected)
        supervise()
        print("progress", flush=True)
        if select.select([sys.stdin], [], [], 0.1)[0]:
            return wait_for_tasks(expected)


def supervise():
    """Starts each worker that is not running.

    With kombu 5.7.0 a worker exits if its connection breaks during a receive, with any server.
    """
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent)}
    command = [sys.executable, "-m", "celery", "--quiet", "-A", "load_celery", "worker", "-c1"]
    for name in WORKERS:
        if name not in workers or workers[name].poll() is not None:
            assert name not in workers or not MUST_SURVIVE, f"worker {name} has exited"
            options = ["-n", f"{name}@test", "-Q", f"celery,idle,worker-{name}"]
            workers[name] = subprocess.Popen(command + options, env=environment, stdout=sys.stderr)


def main():
    RESULTS.write_text("")
    try:
        produce()
    finally:
        for worker in workers.values():
            worker.terminate()
        for worker in workers.values():
            try:
                worker.wait(30)
            except subprocess.TimeoutExpired:
                worker.kill()
    duplicates = {text: ids for text, ids in read_message_ids().items() if len(ids) > 1}
    assert not duplicates, f"sent more than once: {duplicates}"


if __name__ == "__main__":
    main()
