"""Runs 50 boto3 workers and two of Celery on one queue until stdin closes, then checks its limits.

The tenants "slow" and "fast" always have a backlog. The first reaches the limit on messages in
flight, the second the rate. In each round the tenant "quiet" sends one message.

The argument is the first due time, in milliseconds, of a schedule that sends `<tercet.due-at>` to
the queue "ticks" each second.
"""

import datetime
import itertools
import json
import os
import select
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from celery import Celery

BOTO3_WORKERS = 50
MAX_IN_FLIGHT = 5
MAX_PER_SECOND = 10
VISIBILITY_TIMEOUT_S = 4
WORK_S = {"slow": 0.8, "fast": 0, "quiet": 0}
BUSY_TENANTS = ["slow", "fast"]
BACKLOG = 60
RESULTS = Path("deliveries")
RETRIES = {"max_attempts": 10}

key = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
app = Celery("control", broker=f"sqs://{key}@{urlsplit(os.environ['AWS_ENDPOINT_URL']).netloc}")
app.conf.update(
    broker_transport_options={
        "client-config": {"retries": RETRIES},
        "fetch_message_attributes": ["All"],
        "is_secure": False,
        "polling_interval": 0.01,
        "wait_time_seconds": 2,
    },
    task_acks_late=True,
    worker_enable_remote_control=False,
    worker_prefetch_multiplier=1,
)


def work(worker, message):
    """Records a span in which the worker held the message. The worker deletes it afterwards."""
    attributes, start = message["Attributes"], time.time()
    time.sleep(WORK_S[attributes["MessageGroupId"]])
    received_ms = int(attributes["ApproximateFirstReceiveTimestamp"])
    # After its visibility timeout a message is not in flight, whatever its worker does.
    end = min(time.time(), received_ms / 1_000 + VISIBILITY_TIMEOUT_S - 0.5)
    delivery = {
        "worker": worker,
        "id": message["MessageId"],
        "tenant": attributes["MessageGroupId"],
        "sent_ms": int(attributes["SentTimestamp"]),
        "received_ms": received_ms,
        "held": [start, end],
    }
    with RESULTS.open("a") as results:
        results.write(json.dumps(delivery) + "\n")


@app.task(name="job", bind=True)
def job(task):
    work("celery", task.request.properties["delivery_info"]["sqs_message"])


def new_client():
    """A client has a quota of 35 retries. Workers that shared one would use it up when a node with their polls dies."""
    return boto3.client("sqs", config=Config(retries=RETRIES))


def consume(sqs, url, stop):
    while not stop.is_set():
        reply = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=2, AttributeNames=["All"])
        for message in reply.get("Messages", []):
            work("boto3", message)
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def deliveries(**wanted):
    # The last line is empty or still being written.
    lines = RESULTS.read_text().split("\n")[:-1]
    return [found for found in map(json.loads, lines) if wanted.items() <= found.items()]


def first_receives(tenant):
    """The server's time of each message's first delivery, in order."""
    return sorted({found["id"]: found["received_ms"] for found in deliveries(tenant=tenant)}.values())


def most_in_flight(tenant):
    spans = [found["held"] for found in deliveries(tenant=tenant)]
    return max((sum(start <= at < end for start, end in spans) for at, _ in spans), default=0)


def most_per_second(tenant):
    times = first_receives(tenant)
    return max((sum(start <= at < start + 1_000 for at in times) for start in times), default=0)


def supervise(workers):
    """With kombu 5.7.0 a worker exits if its connection breaks during a receive, with any server."""
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent)}
    command = [sys.executable, "-m", "celery", "--quiet", "-A", "load_control", "worker", "-c2"]
    for name in ["one", "two"]:
        if name not in workers or workers[name].poll() is not None:
            workers[name] = subprocess.Popen([*command, "-n", name], env=environment, stdout=sys.stderr)


def produce(celery_workers, start_boto3_worker):
    sent, boto3_workers = dict.fromkeys(BUSY_TENANTS, 0), []

    def wait_for(what, is_done):
        deadline = time.monotonic() + 120
        while not is_done():
            assert time.monotonic() < deadline, f"timed out: {what}"
            supervise(celery_workers)
            for worker in boto3_workers:
                assert not worker.done(), worker.exception()
            for tenant in BUSY_TENANTS:
                for _ in range(len(first_receives(tenant)) + BACKLOG - sent[tenant]):
                    job.apply_async(MessageGroupId=tenant)
                    sent[tenant] += 1
            time.sleep(0.1)

    wait_for("Celery starts", lambda: deliveries(worker="celery"))
    boto3_workers += [start_boto3_worker() for _ in range(BOTO3_WORKERS)]
    for rounds in itertools.count():
        before = {tenant: len(first_receives(tenant)) for tenant in BUSY_TENANTS}
        job.apply_async(MessageGroupId="quiet")
        wait_for("the quiet tenant is served", lambda: len(first_receives("quiet")) > rounds)
        for tenant, count in before.items():
            wait_for(f"{tenant} is served", lambda: len(first_receives(tenant)) >= count + 3)
        print("progress", flush=True)
        if select.select([sys.stdin], [], [], 0)[0]:
            break
    wait_for("the limit in flight is reached", lambda: most_in_flight("slow") >= MAX_IN_FLIGHT)
    wait_for("the rate is reached", lambda: most_per_second("fast") >= MAX_PER_SECOND)


def check_limits():
    assert deliveries(worker="boto3")
    for tenant in BUSY_TENANTS:
        most = most_in_flight(tenant), most_per_second(tenant)
        assert most[0] <= MAX_IN_FLIGHT and most[1] <= MAX_PER_SECOND, f"{tenant} had {most}"
        times = first_receives(tenant)
        for quiet in deliveries(tenant="quiet"):
            # In the order of sending, it would be the whole backlog.
            ahead = sum(quiet["sent_ms"] < at < quiet["received_ms"] for at in times)
            assert ahead <= MAX_IN_FLIGHT, f"{quiet} waited for {ahead} messages of {tenant}"


def check_schedule(sqs, first_due_s):
    url, now, times = sqs.get_queue_url(QueueName="ticks")["QueueUrl"], time.time(), []
    while not times or times[-1] < now:
        options = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "VisibilityTimeout": 600}
        for message in sqs.receive_message(QueueUrl=url, **options)["Messages"]:
            due = datetime.datetime.strptime(message["Body"], "%Y-%m-%dT%H:%M:%S%z")
            times.append(int(due.timestamp()))
    assert times == list(range(first_due_s, times[-1] + 1)), f"from {first_due_s} on: {times}"


def main():
    RESULTS.write_text("")
    sqs = new_client()
    url = sqs.create_queue(
        QueueName="celery",
        Attributes={"VisibilityTimeout": str(VISIBILITY_TIMEOUT_S)},
        tags={
            "tercet:tenant-max-in-flight": str(MAX_IN_FLIGHT),
            "tercet:tenant-max-rate": f"{MAX_PER_SECOND}/s",
        },
    )["QueueUrl"]
    celery_workers, stop = {}, threading.Event()
    with ThreadPoolExecutor(BOTO3_WORKERS) as pool:
        try:
            produce(celery_workers, lambda: pool.submit(consume, new_client(), url, stop))
        finally:
            stop.set()
            for worker in celery_workers.values():
                worker.terminate()
    check_limits()
    check_schedule(sqs, int(sys.argv[1]) // 1_000)


if __name__ == "__main__":
    main()
