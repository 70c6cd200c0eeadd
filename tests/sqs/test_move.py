"""`cluster/move` between moto and Tercet.

Run with the Python of `tests/sqs/venv` and the usual AWS_* variables, which name Tercet.
"""

import collections
import http.client
import http.server
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.request
import uuid
from pathlib import Path

import boto3

MOVE = Path(__file__).resolve().parents[2] / "cluster" / "move"
DEADLINE_S = 60
TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1"
FILTER = {"order": {"depot": ["north", {"prefix": "east-"}]}}


def wait_until(what, condition):
    deadline = time.monotonic() + DEADLINE_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.05)
    return result


def texts(attributes):
    return {key: v if isinstance(v, str) else json.dumps(v) for key, v in attributes.items()}


class Server:
    """The queues and topics of one test at one endpoint. Names are given without the prefix."""

    def __init__(self, endpoint, prefix):
        self.endpoint, self.prefix = endpoint, prefix
        self.sqs, self.sns = (boto3.client(name, endpoint_url=endpoint) for name in ("sqs", "sns"))

    def create_queue(self, name, **attributes):
        kind = {"FifoQueue": True} if name.endswith(".fifo") else {}
        attributes = texts({"SqsManagedSseEnabled": False, **kind, **attributes})
        self.sqs.create_queue(QueueName=self.prefix + name, Attributes=attributes)
        return self.attributes(name)["QueueArn"]

    def url(self, name):
        return self.sqs.get_queue_url(QueueName=self.prefix + name)["QueueUrl"]

    def attributes(self, name):
        reply = self.sqs.get_queue_attributes(QueueUrl=self.url(name), AttributeNames=["All"])
        return reply["Attributes"]

    def counts(self, name):
        """The numbers of visible, in-flight and delayed messages."""
        attributes, kinds = self.attributes(name), ("", "NotVisible", "Delayed")
        return tuple(int(attributes[f"ApproximateNumberOfMessages{kind}"]) for kind in kinds)

    def send(self, name, messages):
        url = self.url(name)
        for message in messages:
            unique = {"MessageDeduplicationId": uuid.uuid4().hex} if name.endswith(".fifo") else {}
            self.sqs.send_message(QueueUrl=url, **message, **unique)

    def drain(self, name):
        """Removes the visible messages, and returns them in the form of `send`."""
        url, messages = self.url(name), []
        while batch := self.sqs.receive_message(
            QueueUrl=url, MaxNumberOfMessages=10, AttributeNames=["All"],
            MessageAttributeNames=["All"],
        ).get("Messages"):
            for received in batch:
                system = received["Attributes"]
                fields = {
                    "MessageBody": received["Body"],
                    "MessageAttributes": received.get("MessageAttributes"),
                    "MessageGroupId": system.get("MessageGroupId"),
                    "MessageSystemAttributes": trace_attributes(system.get("AWSTraceHeader")),
                }
                messages.append({key: value for key, value in fields.items() if value})
            entries = [{"Id": str(index), "ReceiptHandle": received["ReceiptHandle"]}
                       for index, received in enumerate(batch)]
            self.sqs.delete_message_batch(QueueUrl=url, Entries=entries)
        return messages


def trace_attributes(header):
    return header and {"AWSTraceHeader": {"DataType": "String", "StringValue": header}}


def sample_message(number, body):
    message = {
        "MessageBody": body,
        "MessageGroupId": f"group-{number % 3}",
        "MessageAttributes": {
            "text": {"DataType": "String", "StringValue": "größe <&>"},
            "number": {"DataType": "Number.int", "StringValue": str(number)},
            "bytes": {"DataType": "Binary.gif", "BinaryValue": bytes([0, 255, number])},
        },
    }
    if number % 7 == 0:
        message["MessageSystemAttributes"] = trace_attributes(TRACE)
    return message


def by_group(messages):
    """A stable sort, which keeps the order within each group."""
    return sorted(messages, key=lambda message: message["MessageGroupId"])


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards calls to `endpoint`. For each queue in `limits` it holds back the reply to the send
    that reaches this number of messages, until `resume` is set. These messages are then stored at
    the target and not deleted at the source: the worst moment for a crash."""

    def __init__(self, endpoint, limits):
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.upstream, self.limits = endpoint.removeprefix("http://"), limits
        self.sent, self.resume = collections.Counter(), threading.Event()
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def is_holding(self):
        return all(self.sent[name] >= limit for name, limit in self.limits.items())

    def close(self):
        self.resume.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address):
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


class ProxyHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        proxy, body = self.server, self.rfile.read(int(self.headers["Content-Length"]))
        connection = http.client.HTTPConnection(proxy.upstream)
        connection.request("POST", self.path, body, dict(self.headers))
        reply = connection.getresponse()
        content = reply.read()
        connection.close()
        if "SendMessage" in self.headers.get("X-Amz-Target", ""):
            request = json.loads(body)
            name = request["QueueUrl"].rsplit("-", 1)[1]
            proxy.sent[name] += len(request.get("Entries", [request]))
            if proxy.sent[name] >= proxy.limits.get(name, sys.maxsize):
                proxy.resume.wait()
        self.send_response_only(reply.status)
        for header in reply.getheaders():
            if header[0].lower() not in ("connection", "transfer-encoding"):
                self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)


class Move(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        log = cls.enterClassContext(tempfile.NamedTemporaryFile())
        moto = subprocess.Popen(
            [sys.executable, "-m", "moto.server", "--host", "127.0.0.1", "--port", "0"],
            env={**os.environ, "PYTHONPATH": str(Path(sys.prefix, "moto"))}, stdout=log, stderr=log)
        cls.addClassCleanup(moto.wait)
        cls.addClassCleanup(moto.kill)

        def address():
            text = Path(log.name).read_text()
            assert moto.poll() is None, text
            return re.search(r"Running on (http://[\d.:]+)\s", text)

        cls.moto_endpoint = wait_until("moto listens", address)[1]

    def setUp(self):
        self.prefix = f"{uuid.uuid4().hex[:8]}-"
        self.moto = Server(self.moto_endpoint, self.prefix)
        self.tercet = Server(os.environ["AWS_ENDPOINT_URL"], self.prefix)

    def start(self, source, target, *options):
        command = [sys.executable, MOVE, source.endpoint, target.endpoint, "--prefix", self.prefix]
        process = self.enterContext(subprocess.Popen(
            [*command, *options], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
        self.addCleanup(process.kill)
        return process

    def finish(self, process, exit_code):
        output, _ = process.communicate(timeout=DEADLINE_S)
        self.assertEqual(process.returncode, exit_code, output)
        return output.replace(self.prefix, "")

    def move(self, source, target, *options, exit_code=0):
        return self.finish(self.start(source, target, *options), exit_code)

    def start_until(self, source, target, limits, *options):
        proxy = Proxy(target.endpoint, limits)
        self.addCleanup(proxy.close)
        process = self.start(source, proxy, *options)
        wait_until("the move is halfway", lambda: proxy.is_holding() or process.poll() is not None)
        return process, proxy

    def create_definitions(self, server):
        dead, dead_fifo = server.create_queue("dead"), server.create_queue("dead.fifo")
        topic = server.sns.create_topic(
            Name=self.prefix + "events", Attributes={"DisplayName": "Events"},
            Tags=[{"Key": "team", "Value": "shop"}])["TopicArn"]
        statement = {"Effect": "Allow", "Principal": "*", "Action": "sqs:SendMessage",
                     "Condition": {"ArnEquals": {"aws:SourceArn": topic}}}
        orders = server.create_queue(
            "orders", VisibilityTimeout=45, DelaySeconds=600, Policy={"Statement": [statement]},
            RedrivePolicy={"deadLetterTargetArn": dead, "maxReceiveCount": 3})
        jobs = server.create_queue(
            "jobs.fifo", ContentBasedDeduplication=True, DeduplicationScope="messageGroup",
            RedrivePolicy={"deadLetterTargetArn": dead_fifo, "maxReceiveCount": 3})
        server.sqs.tag_queue(QueueUrl=server.url("orders"), Tags={"team": "shop", "tier": "1"})
        server.sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=orders, Attributes=texts({
            "RawMessageDelivery": True, "FilterPolicyScope": "MessageBody", "FilterPolicy": FILTER,
            "RedrivePolicy": {"deadLetterTargetArn": dead}}))
        fifo = texts({"FifoTopic": True, "ContentBasedDeduplication": True})
        topic = server.sns.create_topic(Name=self.prefix + "steps.fifo", Attributes=fifo)
        server.sns.subscribe(TopicArn=topic["TopicArn"], Protocol="sqs", Endpoint=jobs)

    def check_definitions(self, server):
        def check(attributes, **expected):
            actual = {key: json.loads(attributes[key]) if isinstance(value, dict)
                      else attributes.get(key) for key, value in expected.items()}
            self.assertEqual(actual, expected)

        def subscription(topic_arn):
            [listed] = server.sns.list_subscriptions_by_topic(TopicArn=topic_arn)["Subscriptions"]
            arn = listed["SubscriptionArn"]
            return server.sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"]

        orders, jobs, dead, dead_fifo = map(
            server.attributes, ["orders", "jobs.fifo", "dead", "dead.fifo"])
        events, steps = (orders["QueueArn"].replace(":sqs:", ":sns:").replace("orders", name)
                         for name in ("events", "steps.fifo"))
        check(orders, VisibilityTimeout="45", DelaySeconds="600",
              RedrivePolicy={"deadLetterTargetArn": dead["QueueArn"], "maxReceiveCount": 3})
        self.assertIn(events, orders["Policy"])
        check(jobs, FifoQueue="true", ContentBasedDeduplication="true",
              DeduplicationScope="messageGroup",
              RedrivePolicy={"deadLetterTargetArn": dead_fifo["QueueArn"], "maxReceiveCount": 3})
        self.assertEqual(server.sqs.list_queue_tags(QueueUrl=server.url("orders"))["Tags"],
                         {"team": "shop", "tier": "1"})
        check(server.sns.get_topic_attributes(TopicArn=events)["Attributes"], DisplayName="Events")
        self.assertEqual(server.sns.list_tags_for_resource(ResourceArn=events)["Tags"],
                         [{"Key": "team", "Value": "shop"}])
        check(subscription(events), Endpoint=orders["QueueArn"], RawMessageDelivery="true",
              FilterPolicyScope="MessageBody", FilterPolicy=FILTER,
              RedrivePolicy={"deadLetterTargetArn": dead["QueueArn"]})
        check(server.sns.get_topic_attributes(TopicArn=steps)["Attributes"], FifoTopic="true",
              ContentBasedDeduplication="true")
        check(subscription(steps), Endpoint=jobs["QueueArn"])

    def test_a_move_from_moto_and_back_killed_halfway_loses_nothing(self):
        self.create_definitions(self.moto)
        orders = [sample_message(number, f"order {number}\r\n") for number in range(40)]
        # Equal bodies, which the target's deduplication by content must not merge.
        jobs = [sample_message(number, "job") for number in range(30)]
        # Together they exceed the size of a batch.
        dead = [{"MessageBody": letter * 250_000} for letter in "abcde"]
        self.moto.send("orders", [{**message, "DelaySeconds": 0} for message in orders])
        self.moto.send("jobs.fifo", jobs)
        self.moto.send("dead", dead)

        for source, target in [(self.moto, self.tercet), (self.tercet, self.moto)]:
            if target is self.moto:
                # The way back creates the definitions again.
                reset = f"{self.moto_endpoint}/moto-api/reset"
                urllib.request.urlopen(reset, data=b"", timeout=DEADLINE_S).close()
            limits = {"orders": 20, "jobs.fifo": 15}
            process, _ = self.start_until(source, target, limits, "--visibility-timeout", "3")
            process.kill()
            self.finish(process, -signal.SIGKILL)
            self.assertEqual(sum(target.counts("jobs.fifo")), 15)
            self.assertEqual(sum(source.counts("jobs.fifo")), 16)
            self.move(source, target)
            self.check_definitions(target)
            for name in ("orders", "jobs.fifo", "dead", "dead.fifo"):
                self.assertEqual(source.counts(name), (0, 0, 0), name)

        self.assertEqual(by_group(self.moto.drain("jobs.fifo")), by_group(jobs))
        self.assertCountEqual(self.moto.drain("dead"), dead)
        arrived = self.moto.drain("orders")
        self.assertEqual([message for message in orders if message not in arrived], [])
        self.assertEqual([message for message in arrived if message not in orders], [])
        # Each kill repeats at most one batch of a standard queue.
        self.assertLessEqual(len(arrived), len(orders) + 2 * 10)

    def test_a_refused_subscription_is_named_and_the_rest_is_copied(self):
        self.moto.create_queue("orders")
        self.moto.send("orders", [{"MessageBody": "late", "DelaySeconds": 2}])
        topic = self.moto.sns.create_topic(Name=self.prefix + "events")["TopicArn"]
        self.moto.sns.subscribe(TopicArn=topic, Protocol="email", Endpoint="ops@example.com")
        self.assertIn("queue orders (new)", self.move(self.moto, self.tercet, "--dry-run"))
        self.assertFalse(self.tercet.sqs.list_queues(QueueNamePrefix=self.prefix).get("QueueUrls"))

        output = self.move(self.moto, self.tercet, exit_code=1)
        self.assertIn("topic events: email subscription ops@example.com: InvalidParameter", output)
        self.assertEqual(self.tercet.drain("orders"), [{"MessageBody": "late"}])

    def test_a_refused_message_stays_and_is_not_overtaken(self):
        messages = [{"MessageBody": body, "MessageGroupId": body[0]}
                    for body in ("a1", "a2" * 1024, "a3", "b1")]
        for name in ("orders", "jobs.fifo"):
            self.moto.create_queue(name)
            self.moto.send(name, messages)
            self.tercet.create_queue(name, MaximumMessageSize=1024)
        output = self.move(self.moto, self.tercet, "--only", "messages", "--wait", "0", exit_code=1)
        for name, moved, left in [("orders", [0, 2, 3], [1]), ("jobs.fifo", [0, 3], [1, 2])]:
            self.assertRegex(output, rf"queue {name}: message \S+ is refused: InvalidParameter")
            self.assertIn(f"queue {name}: still at the source: {len(left)} visible", output)
            self.assertCountEqual(self.tercet.drain(name), [messages[index] for index in moved])
            self.assertEqual(self.moto.drain(name), [messages[index] for index in left])

    def test_ctrl_c_leaves_nothing_in_flight_and_nothing_twice(self):
        self.moto.create_queue("jobs.fifo")
        self.moto.send("jobs.fifo", [sample_message(number, "job") for number in range(20)])
        process, proxy = self.start_until(self.moto, self.tercet, {"jobs.fifo": 2})
        process.send_signal(signal.SIGINT)
        proxy.resume.set()
        self.finish(process, 130)
        moved, _, _ = self.tercet.counts("jobs.fifo")
        self.assertEqual(self.moto.counts("jobs.fifo"), (20 - moved, 0, 0))

    def test_one_server_with_two_addresses_is_refused(self):
        self.tercet.create_queue("orders")
        process, _ = self.start_until(self.tercet, self.tercet, {})
        self.assertIn("the source and the target are the same", self.finish(process, 2))
        tags = self.tercet.sqs.list_queue_tags(QueueUrl=self.tercet.url("orders"))
        self.assertFalse(tags.get("Tags"))


if __name__ == "__main__":
    unittest.main()
