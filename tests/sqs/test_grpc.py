"""Generated gRPC stubs with their default settings, at the public addresses of three nodes.

    test_grpc.py [CLASS...]

It runs in the folder of a cluster of `tercet dev up --tls --keys --queue-shards 1`.
TERCET_PROGRAM is the path of `tercet`.
"""

import base64
import collections
import itertools
import json
import os
import signal
import subprocess
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from stubs import PROTO
from tercet.queue.v1 import history_pb2, history_pb2_grpc, queue_pb2 as pb, queue_pb2_grpc, topic_pb2, topic_pb2_grpc

Code = grpc.StatusCode
CLUSTER = json.loads(Path("cluster.json").read_text())
NODES = [node["public_grpc"] for node in CLUSTER["queue"]]
ENDPOINT = f"127.0.0.1:{CLUSTER['grpc_port']}"
DEADLINE_S = 90
MIB = 1024 * 1024


def tercet(*arguments, stdin=""):
    command = [os.environ["TERCET_PROGRAM"], *arguments, "--dir", "."]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, text=True).stdout


def connect(address, key_file="operator.key"):
    """A channel as docs/develop/grpc.md makes it."""
    pair = ":".join(Path(key_file).read_text().split())
    header = ("authorization", "Basic " + base64.b64encode(pair.encode()).decode())
    credentials = grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(Path("certs/authority/ca.crt").read_bytes()),
        grpc.metadata_call_credentials(lambda _, add: add([header], None)),
    )
    options = [
        ("grpc.service_config", (PROTO / "service-config.json").read_text()),
        ("grpc.per_rpc_retry_buffer_size", 20 * MIB),
    ]
    return grpc.secure_channel(address, credentials, options)


def wait_until(what, is_done):
    deadline = time.monotonic() + DEADLINE_S
    while not is_done():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


class Queue:
    """A new queue, and a stub at one address."""

    def __init__(self, address=ENDPOINT, **attributes):
        self.stub = queue_pb2_grpc.QueueStub(connect(address))
        wait_until("a queue is created", lambda: self.create(attributes))

    def create(self, attributes):
        """The retry policy does not cover this call, and a busy machine can cause an election."""
        self.name = uuid.uuid4().hex
        try:
            return self.stub.CreateQueue(pb.CreateQueueRequest(queue=self.name, attributes=attributes)).shard
        except grpc.RpcError as error:
            assert error.code() == Code.UNAVAILABLE, error
            return False

    def send(self, *bodies, key=None, **fields):
        messages = [{"body": body, **fields} for body in bodies]
        request = pb.SendRequest(queue=self.name, messages=messages, idempotency_key=key or uuid.uuid4().hex)
        return list(self.stub.Send(request).ids)

    def receive(self, key=None, **fields):
        request = pb.ReceiveRequest(queue=self.name, lease_ms=600_000, idempotency_key=key or uuid.uuid4().hex, **fields)
        return list(self.stub.Receive(request).messages)

    def drain(self):
        messages = []
        while batch := self.receive(max_messages=100):
            messages += batch
        return messages

    def confirm(self, ids, commit):
        self.stub.ConfirmHalf(pb.ConfirmHalfRequest(queue=self.name, ids=ids, commit=commit))

    def take_checks(self):
        request = pb.TakeTransactionChecksRequest(queue=self.name, max_messages=10, wait_ms=20_000)
        return [message.id for message in self.stub.TakeTransactionChecks(request).messages]

    def counters(self):
        return self.stub.GetQueue(pb.GetQueueRequest(queue=self.name)).counters


class Calls(unittest.TestCase):
    def fails(self, code, call, *arguments, **fields):
        """Returns the trailers."""
        with self.assertRaises(grpc.RpcError) as failure:
            call(*arguments, **fields)
        self.assertEqual(failure.exception.code(), code, failure.exception.details())
        return dict(failure.exception.trailing_metadata())

    def test_every_node_serves_the_calls_for_messages(self):
        for address in NODES:
            queue = Queue(address)
            queue.send(b"received", b"streamed")
            (message,) = queue.receive()
            queue.stub.Ack(pb.AckRequest(queue=queue.name, receipts=[message.receipt]))
            self.assertEqual(queue.counters().acked, 1)

            # This closes the client's side at once, as grpcurl does.
            requests = iter([pb.ConsumeRequest(queue=queue.name, credits=1)])
            (reply,) = queue.stub.Consume(requests, timeout=DEADLINE_S)
            self.assertEqual(reply.messages[0].body, b"streamed")

            topics = topic_pb2_grpc.TopicsStub(connect(address))
            tercet("topic", "create", queue.name)
            topics.Publish(topic_pb2.PublishRequest(topic=queue.name, messages=[{"body": b"x"}], allow_unmatched=True))

    def test_a_call_that_is_repeated_byte_for_byte_gets_the_same_answer(self):
        queue = Queue()
        self.assertEqual(queue.send(b"x", key="send"), queue.send(b"x", key="send"))

        (first,) = queue.receive(key="receive", first_attempt=True)
        (second,) = queue.receive(key="receive", first_attempt=True)
        self.assertEqual(first.receipt, second.receipt)

        delivery = {"queue": queue.name, "receipts": [first.receipt]}
        for method, request in [(queue.stub.Release, pb.ReleaseRequest(**delivery)), (queue.stub.Ack, pb.AckRequest(**delivery))]:
            self.assertEqual(method(request), method(request))
        self.assertEqual(queue.counters().acked, 1)

    def test_a_key_does_not_swallow_the_send_of_another_caller(self):
        queue = Queue()
        tercet("key", "create", "--grant", f"{queue.name}=send", "--out", "other.key")
        first = queue.send(b"mine", key="order-1")

        queue.stub = queue_pb2_grpc.QueueStub(connect(ENDPOINT, "other.key"))
        self.assertNotEqual(queue.send(b"yours", key="order-1"), first)

    def test_a_backlog_of_mixed_sizes_fits_into_the_replies_of_a_stub(self):
        queue = Queue()
        # The small ones hide the large ones in the queue's mean size.
        ids = queue.send(*[bytes(500_000)] * 10) + queue.send(*[b"x"] * 120)
        queue.stub.Peek(pb.PeekRequest(queue=queue.name, state="MESSAGE_STATE_VISIBLE"))

        received = [(message.id, message.times_received) for message in queue.drain()]
        self.assertEqual(received, [(number, 1) for number in ids])

    def test_no_check_of_a_large_half_message_is_skipped(self):
        queue = Queue(transaction={"first_check_s": 3600, "max_checks": 1})
        queue.send(*[b"x"] * 100)
        ids = queue.send(*[bytes(MIB)] * 5, half=True, first_check_s=1)
        self.assertEqual(queue.take_checks() + queue.take_checks(), ids)

    def test_a_full_queue_is_not_retried(self):
        queue = Queue(max_messages=1)
        queue.send(b"x")
        trailers = self.fails(Code.RESOURCE_EXHAUSTED, queue.send, b"y")
        self.assertEqual(trailers["grpc-retry-pushback-ms"], "-1")

    def test_a_call_that_has_achieved_nothing_fails(self):
        queue = Queue(transaction={"first_check_s": 60, "max_checks": 1})
        queue.send(b"x")
        (message,) = queue.receive()
        delivery = {"queue": queue.name, "receipts": [message.receipt]}
        queue.stub.Release(pb.ReleaseRequest(**delivery))
        self.fails(Code.FAILED_PRECONDITION, queue.stub.Extend, pb.ExtendRequest(**delivery))
        self.fails(Code.INVALID_ARGUMENT, queue.stub.Release, pb.ReleaseRequest(queue=queue.name, receipts=["7"]))

        delete = history_pb2.ChangeMessagesRequest(queue=queue.name, ids=["7"], change="MESSAGE_CHANGE_DELETE")
        self.fails(Code.NOT_FOUND, history_pb2_grpc.HistoryStub(connect(ENDPOINT)).ChangeMessages, delete)
        self.fails(Code.UNKNOWN, queue.confirm, [7], commit=True)

        ids = queue.send(b"x", half=True)
        queue.confirm(ids, commit=False)
        queue.confirm(ids, commit=False)
        self.fails(Code.FAILED_PRECONDITION, queue.confirm, ids, commit=True)
        self.assertEqual(queue.counters().conflicting_decisions, 1)

    def test_an_undecided_transaction_stays_until_an_operator_decides(self):
        queue = Queue(transaction={"first_check_s": 1, "max_checks": 1}, max_messages=4)
        ids = queue.send(b"one", b"two", half=True)
        (slow,) = queue.send(b"slow", half=True, first_check_s=3600)
        self.assertEqual(queue.take_checks(), ids)
        self.assertEqual(queue.take_checks(), ids)
        wait_until("it is a problem", lambda: "transactions are undecided" in tercet("cluster", "status"))

        self.assertIn("rolled back", tercet("message", "rollback", queue.name, str(slow)))
        undecided = tercet("message", "search", queue.name, "--state", "half", "--ids")
        tercet("message", "commit", queue.name, "-", stdin=undecided)
        self.assertEqual([message.body for message in queue.drain()], [b"one", b"two"])

    def test_nothing_but_a_decision_ends_a_transaction(self):
        queue = Queue(transaction={"first_check_s": 60, "max_checks": 1}, dedup_window_s=300)
        (number,) = queue.send(b"x", half=True)
        without_policy = pb.SetQueueAttributesRequest(queue=queue.name, attributes={"transaction": {}})
        self.fails(Code.FAILED_PRECONDITION, queue.stub.SetQueueAttributes, without_policy)
        self.assertIn("refused", tercet("message", "delete", queue.name, str(number)))

        queue.confirm([number], commit=True)
        queue.stub.SetQueueAttributes(without_policy)

    def test_no_send_is_dropped_as_the_duplicate_of_a_half_message(self):
        queue = Queue(transaction={"first_check_s": 60, "max_checks": 1}, dedup_window_s=300)
        unique_key = {"name": "tercet.unique-key", "data_type": "String", "value": b"p"}
        self.fails(Code.INVALID_ARGUMENT, queue.send, b"x", half=True, dedup_id="p")
        self.fails(Code.INVALID_ARGUMENT, queue.send, b"x", half=True, attributes=[unique_key])

    def test_the_public_address_serves_neither_nodes_nor_operators(self):
        for path in ["/tercet.replica.v1.Replication/Call", "/tercet.admin.v1.Backups/Backup", "/tercet.admin.v1.Keys/ListKeys"]:
            self.fails(Code.UNIMPLEMENTED, connect(ENDPOINT).unary_unary(path), b"")

    def test_a_certificate_is_no_identity(self):
        files = [Path("certs/operator", name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt")]
        credentials = grpc.ssl_channel_credentials(*files)

        inside = queue_pb2_grpc.QueueStub(grpc.secure_channel(CLUSTER["queue"][0]["grpc"], credentials))
        self.fails(Code.UNAUTHENTICATED, inside.ListQueues, pb.ListQueuesRequest())
        public = queue_pb2_grpc.QueueStub(grpc.secure_channel(ENDPOINT, credentials))
        self.fails(Code.UNAUTHENTICATED, public.ListQueues, pb.ListQueuesRequest())

    def test_both_versions_of_reflection_list_what_is_served(self):
        list_services = b"\x3a\x00"
        for version in ("v1", "v1alpha"):
            method = connect(ENDPOINT).stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
            (reply,) = method(iter([list_services]))
            self.assertIn(b"tercet.queue.v1.Queue", reply)
            self.assertIn(b"grpc.health.v1.Health", reply)
            self.assertNotIn(b"tercet.admin", reply)


class Kills(unittest.TestCase):
    def produce(self, queue, confirmed, stop):
        """Has no code for routing. It only repeats a failed send with its key."""
        for size in itertools.cycle([MIB, *[32, 200, 5_000] * 20]):
            key = uuid.uuid4().hex
            wait_until("a send is confirmed", lambda: self.is_confirmed(queue, key, size))
            confirmed.append(key.encode())
            if stop.wait(0.02):
                return

    def is_confirmed(self, queue, key, size):
        try:
            return queue.send(key.encode().ljust(size), key=key)
        except grpc.RpcError as error:
            self.assertIn(error.code(), [Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED], error.details())
            return False

    def test_each_send_is_stored_once_while_every_node_is_killed_in_turn(self):
        queue = Queue()
        confirmed = []
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            producers = [pool.submit(self.produce, queue, confirmed, stop) for _ in range(2)]
            try:
                for node in CLUSTER["queue"]:
                    self.assertIn(node["node"], tercet("dev", "kill", node["node"]))
                    goal = len(confirmed) + 10
                    wait_until("sends go on", lambda: len(confirmed) >= goal)
                    tercet("dev", "start", node["node"])
            finally:
                stop.set()
                for producer in producers:
                    producer.result()

        stored = [message.body.strip() for message in queue.drain()]
        self.assertEqual(collections.Counter(stored), collections.Counter(confirmed))

    def test_health_fails_without_a_majority(self):
        serving, not_serving = b"\x08\x01", b"\x08\x02"
        check = connect(NODES[0]).unary_unary("/grpc.health.v1.Health/Check")
        wait_until("it serves", lambda: check(b"") == serving)

        tercet("dev", "kill", "2")
        tercet("dev", "kill", "3")
        wait_until("it does not serve", lambda: check(b"") == not_serving)

        tercet("dev", "start", "2")
        tercet("dev", "start", "3")
        wait_until("it serves again", lambda: check(b"") == serving)

    def test_the_endpoint_ends_a_connection_to_a_frozen_node(self):
        queue = Queue()
        stream = queue.stub.Consume(iter([pb.ConsumeRequest(queue=queue.name, credits=1)]), timeout=DEADLINE_S)
        stream.initial_metadata()

        pids = [node["pid"] for node in json.loads(Path("cluster.json").read_text())["queue"]]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            self.addCleanup(os.kill, pid, signal.SIGCONT)
        self.assertEqual(stream.code(), Code.UNAVAILABLE)


if __name__ == "__main__":
    unittest.main()
