"""`tercet run` with AWS's runtime client for Python, against `tercet dev`.

TERCET_PROGRAM is the path of `tercet`, and TERCET_SERVER the server's address for gRPC.
"""

import hashlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE.parent / "sqs"))

from support import DEADLINE_S, Case, arn, bodies, command_line, counts, create, create_fifo
from support import name_of, receive, send, sns, sqs, text_attribute, unique

RUNTIME = ["--", sys.executable, "-m", "awslambdaric"]
EMPTY = [0, 0, 0]


def end_visibility_timeouts(seconds=40):
    """By default, `tercet run` hides a message for 32 s."""
    subprocess.check_output([os.environ["TERCET_PROGRAM"], "dev", "advance", f"{seconds}s"])


class Run(Case):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.folder / "events").touch()

    def start(self, url, *options, handler=(*RUNTIME, "scripted.handler")):
        command = command_line("run", name_of(url), *options, *handler)
        with (self.folder / "log").open("w") as log:
            environment = {**os.environ, "PYTHONPATH": str(HERE)}
            runner = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)
        self.addCleanup(runner.wait, DEADLINE_S)
        self.addCleanup(runner.terminate)
        self.addCleanup((self.folder / "go").touch)
        return runner

    def events(self):
        return [json.loads(line) for line in (self.folder / "events").read_text().split("\n")[:-1]]

    def batches(self):
        return [[record["body"] for record in event["Records"]] for event in self.events()]

    def log(self):
        return (self.folder / "log").read_text()

    def test_an_event_has_what_a_receive_has(self):
        url = create()
        raw = {"DataType": "Binary", "BinaryValue": b"\0\xff"}
        sent = send(url, "é", MessageAttributes={"kind": text_attribute("order"), "raw": raw})
        self.start(url, "--timeout", "10m")
        self.eventually(lambda: counts(url), EMPTY)
        ((record,),) = [event["Records"] for event in self.events()]
        self.assertEqual(record["messageId"], sent["MessageId"])
        self.assertEqual(record["md5OfBody"], hashlib.md5("é".encode()).hexdigest())
        self.assertEqual((record["eventSource"], record["eventSourceARN"]), ("aws:sqs", arn(url)))
        self.assertEqual(record["messageAttributes"]["kind"]["stringValue"], "order")
        self.assertEqual(record["messageAttributes"]["raw"]["binaryValue"], "AP8=")
        names = {"ApproximateReceiveCount", "SentTimestamp", "SenderId", "ApproximateFirstReceiveTimestamp"}
        self.assertEqual(set(record["attributes"]), names)
        self.assertTrue(500_000 < self.events()[0]["remaining_ms"] <= 600_000)

    @unittest.skipUnless(sys.platform == "linux" and os.geteuid() == 0, "needs root, to be another user")
    def test_another_user_of_the_machine_gets_no_event(self):
        url = create()
        send(url, "secret")
        ask = "curl -s --noproxy '*' http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation/next"
        self.start(url, handler=("--", "setpriv", "--reuid=65534", "sh", "-c", ask))

        self.eventually(lambda: "refused a connection of the user 65534" in self.log(), True)
        self.assertNotIn("secret", self.log())

    def test_a_message_of_a_topic_is_its_notification(self):
        url, topic = create(), sns.create_topic(Name=unique())["TopicArn"]
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn(url))
        sns.publish(TopicArn=topic, Message="news")
        self.start(url)
        self.eventually(lambda: counts(url), EMPTY)
        notification = json.loads(self.batches()[0][0])
        self.assertEqual((notification["TopicArn"], notification["Message"]), (topic, "news"))

    def test_a_batch_waits_for_its_window_until_it_is_full(self):
        url = create()
        self.start(url, "--batch-size", "25", "--batch-window", "5m")
        for number in range(26):
            send(url, str(number))
        self.eventually(lambda: counts(url), [0, 1, 0])
        self.assertEqual(self.batches(), [[str(number) for number in range(25)]])

    def test_only_the_reported_failures_return(self):
        url = create(VisibilityTimeout=1)
        for body in ["a", "fail", "b"]:
            send(url, body)
        self.start(url)
        self.eventually(lambda: counts(url), [0, 1, 0])
        end_visibility_timeouts()
        self.eventually(lambda: counts(url), EMPTY)
        self.assertEqual(self.batches(), [["a", "fail", "b"], ["fail"]])

    def test_a_failure_in_a_fifo_batch_returns_the_rest_of_its_group(self):
        url = create_fifo(VisibilityTimeout=1)
        for body, group in [("a", "1"), ("fail", "1"), ("b", "1"), ("c", "2")]:
            send(url, body, MessageGroupId=group)
        self.start(url)
        self.eventually(lambda: counts(url), [0, 2, 0])
        end_visibility_timeouts()
        self.eventually(lambda: counts(url), EMPTY)
        first, *later = self.batches()
        self.assertEqual((sorted(first), sum(later, [])), (["a", "b", "c", "fail"], ["fail", "b"]))

    def test_a_wait_that_the_handler_sets_holds(self):
        url = create(VisibilityTimeout=900)
        self.start(url, "--batch-size", "1")
        for body in ["back off", "hurry"]:
            send(url, body)
        self.eventually(self.batches, [["back off"], ["hurry"], ["hurry"]])
        self.eventually(lambda: counts(url), [0, 1, 0])
        end_visibility_timeouts(1_000)
        self.assertEqual(counts(url), [0, 1, 0])

    def test_a_process_that_crashes_or_hangs_is_replaced(self):
        url = create(VisibilityTimeout=1)
        self.start(url, "--timeout", "3s")
        for body, reason in [("crash", "its process has ended"), ("hang", "timed out after 3s")]:
            send(url, body)
            self.eventually(lambda: counts(url), EMPTY)
            self.assertIn(reason, self.log())
        processes = [event["pid"] for event in self.events()]
        self.assertEqual(len(set(processes)), 3)
        self.assertFalse(Path(f"/proc/{processes[2]}/cwd").exists(), "the hanging process still runs")

    def test_backoff_and_dead_letters_come_from_the_queue(self):
        dead = create()
        url = create(VisibilityTimeout=1, RedrivePolicy={"deadLetterTargetArn": arn(dead), "maxReceiveCount": 2})
        sqs.tag_queue(QueueUrl=url, Tags={"tercet:backoff": "1s..1s"})
        send(url, "raise")
        self.start(url, "--timeout", "4s")
        self.eventually(lambda: bodies(receive(dead)), ["raise"])
        self.assertEqual(self.batches(), [["raise"], ["raise"]])
        self.assertIn("ValueError: it always fails", self.log())

    def test_a_slow_event_keeps_its_messages_and_finishes_after_sigterm(self):
        url = create(VisibilityTimeout=1)
        runner = self.start(url, "--concurrency", "2", "--batch-size", "1")
        for count in (1, 2):
            send(url, "wait")
            self.eventually(lambda: len(self.events()), count)
        send(url, "later")
        # As a wrapper does, which has got the same signal.
        for _ in range(2):
            runner.terminate()
            time.sleep(0.05)
        # Longer than the queue's visibility timeout.
        time.sleep(2)
        self.assertEqual((runner.poll(), counts(url)), (None, [1, 2, 0]))
        (self.folder / "go").touch()
        self.assertEqual((runner.wait(DEADLINE_S), counts(url)), (0, [1, 0, 0]))

    def test_a_handler_that_cannot_be_loaded_uses_up_no_attempt(self):
        url = create()
        send(url, "a")
        self.assertEqual(self.start(url, handler=(*RUNTIME, "missing.handler")).wait(DEADLINE_S), 3)
        self.assertIn("No module named 'missing'", self.log())
        self.assertEqual(receive(url)[0]["Attributes"]["ApproximateReceiveCount"], "1")

    def test_a_queue_that_is_created_again_is_handled_again(self):
        url = create()
        self.start(url)
        self.eventually(lambda: "handling" in self.log(), True)
        sqs.delete_queue(QueueUrl=url)
        self.eventually(lambda: "a receive has failed" in self.log(), True)
        sqs.create_queue(QueueName=name_of(url))
        send(url, "a")
        self.eventually(self.batches, [["a"]])

    def test_a_service_that_is_down_uses_up_no_attempt(self):
        url = create(VisibilityTimeout=0)
        send(url, "a")
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            self.start(url, handler=["--url", f"http://127.0.0.1:{closed.getsockname()[1]}/"])
            self.eventually(lambda: self.log().count("is not ready") > 1, True)
        self.assertEqual(receive(url)[0]["Attributes"]["ApproximateReceiveCount"], "1")

    def test_a_service_gets_the_same_events(self):
        requests = []

        class Service(BaseHTTPRequestHandler):
            def do_POST(self):
                records = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["Records"]
                requests.append((self.headers["X-Token"], sorted(record["body"] for record in records)))
                failures = [{"itemIdentifier": it["messageId"]} for it in records if it["body"] == "fail"]
                self.send_response(503 if len(requests) == 2 else 200)
                if len(requests) == 3:
                    self.send_header("X-Amz-Function-Error", "Unhandled")
                self.end_headers()
                replies = {1: {"batchItemFailures": failures}, 4: {"errorMessage": "thrown"}}
                self.wfile.write(json.dumps(replies.get(len(requests))).encode())

        service = self.enterContext(HTTPServer(("127.0.0.1", 0), Service))
        threading.Thread(target=service.serve_forever, daemon=True).start()
        self.addCleanup(service.shutdown)
        url = create(VisibilityTimeout=1)
        for body in ["a", "fail"]:
            send(url, body)
        handler = ["--url", f"http://127.0.0.1:{service.server_port}/"]
        self.start(url, "--timeout", "10m", "--header", "X-Token: t", handler=handler)
        for attempts in range(1, 5):
            self.eventually(lambda: (self.log().count("has failed") >= attempts, sum(counts(url)) < 2), (True, True))
            end_visibility_timeouts(610)
        self.eventually(lambda: counts(url), EMPTY)
        self.assertEqual(requests, [("t", ["a", "fail"])] + [("t", ["fail"])] * 4)


if __name__ == "__main__":
    unittest.main()
