"""Sends and consumes with boto3 until stdin closes, then checks that each send arrived once.

A message may be delivered again, but under the same id. A second id for a body is a duplicate.

Arguments, if any, are the addresses to which the endpoint's host name resolves, as IP:PORT.
"""

import collections
import itertools
import os
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config

ADDRESSES = [argument.split(":") for argument in sys.argv[1:]]
if ADDRESSES:
    # The nodes of a local cluster share an IP address, so these records differ in their ports.
    records = [socket.getaddrinfo(*address, type=socket.SOCK_STREAM)[0] for address in ADDRESSES]
    socket.getaddrinfo = lambda *_, **__: records

# Only the retries of the SDK itself are at work: an error that arrives here fails the test.
sqs = boto3.client("sqs", config=Config(retries={"max_attempts": 10}))
name = f"boto3-{os.getpid()}"
url = sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "2"})["QueueUrl"]
assert url.startswith(os.environ["AWS_ENDPOINT_URL"] + "/"), url
sent = {}
received = collections.defaultdict(set)
stop = threading.Event()


def produce():
    for number in itertools.count():
        body = str(number)
        sent[body] = {sqs.send_message(QueueUrl=url, MessageBody=body)["MessageId"]}
        entries = [{"Id": end, "MessageBody": body + end} for end in "ab"]
        for entry in sqs.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]:
            sent[body + entry["Id"]] = {entry["MessageId"]}
        print("progress", flush=True)
        if stop.wait(0.1):
            return


def is_empty():
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"]
    return set(counts.values()) == {"0"}


def consume():
    reply = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=1)
    entries = []
    for message in reply.get("Messages", []):
        received[message["Body"]].add(message["MessageId"])
        entries.append({"Id": str(len(entries)), "ReceiptHandle": message["ReceiptHandle"]})
    if entries:
        assert "Failed" not in sqs.delete_message_batch(QueueUrl=url, Entries=entries)


threading.Thread(target=lambda: (sys.stdin.read(), stop.set()), daemon=True).start()
with ThreadPoolExecutor() as pool:
    producer = pool.submit(produce)
    try:
        while not producer.done():
            consume()
    finally:
        stop.set()
    producer.result()
deadline = time.monotonic() + 60
while not is_empty():
    assert time.monotonic() < deadline, "the queue does not become empty"
    consume()
wrong = [(b, sent.get(b), received[b]) for b in {*sent, *received} if sent.get(b) != received[b]]
assert not wrong, f"lost or duplicated (body, sent as, received as): {wrong}"
