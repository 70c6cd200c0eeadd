"""One table of behaviours for gRPC, SQS and CMQ, each through its usual client at a follower.

    test_protocols.py CMQ_PYTHON

It runs in the folder of a cluster of `tercet dev up --queue-shards 1`. TERCET_PROGRAM is the path of
`tercet`, and CMQ_PYTHON the output of tests/cmq/venv. Where the protocols differ, a row says why.
"""

import json
import os
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(next(Path(sys.argv[1]).parents[1].glob("lib/*/site-packages"))))

import boto3
import grpc
from botocore.exceptions import ClientError
from cmq.account import Account
from cmq.cmq_exception import CMQServerException
from cmq.queue import Message as CmqMessage
from stubs import PROTO
from tercet.queue.v1 import queue_pb2 as pb, queue_pb2_grpc

WAIT_S = 20
ATTEMPTS = 5


class Received(NamedTuple):
    id: str
    body: str
    receipt: str
    times_received: int


class Grpc:
    Error = grpc.RpcError

    def __init__(self, node):
        options = [("grpc.service_config", (PROTO / "service-config.json").read_text())]
        self.stub = queue_pb2_grpc.QueueStub(grpc.insecure_channel(node["public_grpc"], options))

    def send(self, queue, body, delay_s=0):
        message = {"body": body.encode(), "delay_ms": delay_s * 1000}
        return self.stub.Send(pb.SendRequest(queue=queue, messages=[message], idempotency_key=uuid.uuid4().hex)).message_ids[0]

    def receive(self, queue, wait_s=WAIT_S):
        request = pb.ReceiveRequest(queue=queue, max_messages=10, wait_ms=wait_s * 1000, idempotency_key=uuid.uuid4().hex)
        messages = self.stub.Receive(request).messages
        return [Received(it.message_id, it.body.decode(), it.receipt, it.times_received) for it in messages]

    def delete(self, queue, receipt):
        self.stub.Ack(pb.AckRequest(queue=queue, receipts=[receipt]))

    def is_refusal(self, error):
        return ("tercet-outcome", "refused") in error.trailing_metadata()


class Sqs:
    Error = ClientError

    def __init__(self, node):
        self.sqs = boto3.client("sqs", endpoint_url=f"http://{node['http']}")

    def send(self, queue, body, delay_s=0):
        return self.sqs.send_message(QueueUrl=queue, MessageBody=body, DelaySeconds=delay_s)["MessageId"]

    def receive(self, queue, wait_s=WAIT_S):
        reply = self.sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=wait_s, AttributeNames=["All"])
        return [
            Received(it["MessageId"], it["Body"], it["ReceiptHandle"], int(it["Attributes"]["ApproximateReceiveCount"]))
            for it in reply.get("Messages", [])
        ]

    def delete(self, queue, receipt):
        self.sqs.delete_message(QueueUrl=queue, ReceiptHandle=receipt)

    def is_refusal(self, error):
        return error.response["ResponseMetadata"]["HTTPStatusCode"] < 500


class Cmq:
    Error = CMQServerException
    NO_MESSAGE = 7000

    def __init__(self, node):
        self.url = f"http://{node['http']}"

    def queue(self, name):
        """Threads cannot share an account."""
        return Account(self.url, "AKIDlocal", "local").get_queue(name)

    def send(self, queue, body, delay_s=0):
        return self.queue(queue).send_message(CmqMessage(body), delay_s).msgId

    def receive(self, queue, wait_s=WAIT_S):
        try:
            messages = self.queue(queue).batch_receive_message(10, wait_s)
        except CMQServerException as error:
            if error.code != self.NO_MESSAGE:
                raise
            return []
        return [Received(it.msgId, it.msgBody, it.receiptHandle, it.dequeueCount) for it in messages]

    def delete(self, queue, receipt):
        self.queue(queue).delete_message(receipt)

    def is_refusal(self, error):
        return 4000 <= error.code < 5000


def leaders():
    """The node that leads each shard, and its term."""
    command = [os.environ["TERCET_PROGRAM"], "cluster", "status", "--dir", ".", "-o", "json"]
    nodes = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout)["nodes"]
    replicas = [(node["node"], replica) for node in nodes for replica in node.get("shards", [])]
    return {replica["shard"]: (node, replica["term"]) for node, replica in replicas if replica["role"] == "leader"}


NODES = json.loads(Path("cluster.json").read_text())["queue"]
# The rows prepare and look through this, whatever protocol they test.
ADMIN = Grpc(NODES[0]).stub
TABLE = []


def new_queue(*bodies, is_fifo=False, **attributes):
    queue = f"q{uuid.uuid4().hex}" + (".fifo" if is_fifo else "")
    ADMIN.CreateQueue(pb.CreateQueueRequest(queue=queue, attributes={"lease_s": 600} | attributes))
    for body in bodies:
        ADMIN.Send(pb.SendRequest(queue=queue, messages=[{"body": body.encode(), "group": "g" if is_fifo else ""}]))
    return queue


def counters(queue):
    return ADMIN.GetQueue(pb.GetQueueRequest(queue=queue)).counters


def stored(queue):
    counts = counters(queue)
    return counts.visible + counts.leased + counts.delayed


def receive_and_time_out(client, queue):
    (message,) = client.receive(queue)
    while counters(queue).leased:
        time.sleep(0.2)
    return message


def outcome(client, call, *arguments):
    try:
        call(*arguments)
        return "ok"
    except client.Error as error:
        if not client.is_refusal(error):
            raise
        return "error"


def expect(result, **exceptions):
    """Adds a row. `exceptions` has the results of the protocols that must differ."""
    return lambda behaviour: TABLE.append((behaviour, result, exceptions))


@expect((True, "héllo 红包", 1, 0))
def a_message_keeps_its_id_and_its_body_until_it_is_deleted(client):
    queue = new_queue()
    message_id = client.send(queue, "héllo 红包")
    (message,) = client.receive(queue)
    client.delete(queue, message.receipt)
    return message.id == message_id, message.body, message.times_received, stored(queue)


# The ids of CMQ must fit into the 64 bits of its TCP protocol.
@expect("UUID", Cmq="number")
def an_id_is_the_one_that_an_operator_sees(client):
    queue = new_queue()
    message_id = client.send(queue, "x")
    (peeked,) = ADMIN.Peek(pb.PeekRequest(queue=queue, state="MESSAGE_STATE_VISIBLE")).messages
    return {peeked.message_id: "UUID", str(peeked.message.id): "number"}.get(message_id)


@expect(2)
def equal_sends_are_separate_messages(client):
    queue = new_queue()
    client.send(queue, "x")
    client.send(queue, "x")
    return stored(queue)


@expect([1, 0])
def a_message_in_flight_is_hidden(client):
    queue = new_queue("x")
    return [len(client.receive(queue, 0)) for _ in range(2)]


@expect(([], 1))
def a_delayed_message_is_hidden(client):
    queue = new_queue()
    client.send(queue, "x", delay_s=600)
    return client.receive(queue, 0), stored(queue)


@expect((True, True, 2))
def a_long_poll_gets_a_message_whose_visibility_timeout_ends(client):
    queue = new_queue("x", lease_s=1)
    (first,) = client.receive(queue)
    (second,) = client.receive(queue)
    return first.id == second.id, first.receipt != second.receipt, second.times_received


# Tencent's documentation ends a handle with its visibility timeout, and with its delete.
@expect(("ok", 0), Cmq=("error", 1))
def a_late_delete_works(client):
    queue = new_queue("x", lease_s=1)
    message = receive_and_time_out(client, queue)
    return outcome(client, client.delete, queue, message.receipt), stored(queue)


@expect(["ok", "ok"], Cmq=["ok", "error"])
def a_delete_can_be_repeated(client):
    queue = new_queue("x")
    (message,) = client.receive(queue)
    return [outcome(client, client.delete, queue, message.receipt) for _ in range(2)]


@expect(("error", 1))
def a_late_delete_fails_in_a_fifo_queue(client):
    queue = new_queue("x", is_fifo=True, lease_s=1)
    message = receive_and_time_out(client, queue)
    return outcome(client, client.delete, queue, message.receipt), stored(queue)


# AWS answers with a success, and its workers rely on that.
@expect(("error", 1), Sqs=("ok", 1))
def a_late_delete_leaves_the_message_to_its_new_worker(client):
    queue = new_queue("x", lease_s=1)
    message = receive_and_time_out(client, queue)
    ADMIN.Receive(pb.ReceiveRequest(queue=queue, lease_ms=600_000))
    return outcome(client, client.delete, queue, message.receipt), stored(queue)


@expect((["error", "error"], 1))
def a_receipt_of_another_queue_or_of_none_deletes_nothing(client):
    queue = new_queue("x")
    client.receive(queue)
    (other,) = client.receive(new_queue("y"))
    return [outcome(client, client.delete, queue, receipt) for receipt in (other.receipt, "nonsense")], stored(queue)


@expect(["error", "error"])
def a_missing_queue_is_an_error(client):
    return [outcome(client, client.send, "missing", "x"), outcome(client, client.receive, "missing")]


@expect((["error", "ok", "error"], 1))
def the_limits_of_a_queue_hold(client):
    queue = new_queue(max_message_bytes=1024, max_messages=1)
    return [outcome(client, client.send, queue, "x" * size) for size in (1025, 1024, 1)], stored(queue)


@expect([1] * 10)
def a_backlog_of_large_messages_is_received_once(client):
    queue = new_queue(*["x" * 500_000] * 10)
    messages = []
    while batch := client.receive(queue, 0):
        messages += batch
    return [message.times_received for message in messages]


@expect(([], True))
def a_dead_letter_keeps_its_id(client):
    dead = new_queue()
    queue = new_queue("x", lease_s=1, dead_letter={"queue": dead, "count": "DEAD_LETTER_COUNT_RECEIVED", "max_times": 1})
    message = receive_and_time_out(client, queue)
    return client.receive(queue, 0), client.receive(dead)[0].id == message.id


def failures_of(client):
    protocol = type(client).__name__
    failures = []
    for behaviour, result, exceptions in TABLE:
        expected = exceptions.get(protocol, result)
        try:
            actual = behaviour(client)
        except Exception as error:
            actual = error
        if actual != expected:
            failures.append(f"{protocol}, {behaviour.__name__}: expected {expected}, got {actual!r}")
    return failures


def main():
    """A run counts only if its node was a follower throughout. A busy machine can cause an election."""
    for _ in range(ATTEMPTS):
        before = leaders()
        leading = {node for node, _ in before.values()}
        follower = next(node for node in NODES if node["node"] not in leading)

        with ThreadPoolExecutor() as pool:
            failures = sum(pool.map(failures_of, [Grpc(follower), Sqs(follower), Cmq(follower)]), [])
        if leaders() == before:
            break
    else:
        sys.exit("the leaders have changed during each run")

    assert not failures, "\n".join(failures)


if __name__ == "__main__":
    main()
