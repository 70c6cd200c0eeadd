"""What only `tercet dev` has. `Clock` needs `--keys --queue declared`, and `Chaos` needs `--chaos`.

TERCET_PROGRAM is the path of `tercet`, and TERCET_SERVER the server's address for gRPC.
"""

import collections
import datetime
import json
import os
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from support import Case, arn, bodies, counts, create, create_fifo, delete, receive
from support import command, command_line, name_of, receive_one, send, sns, sqs, text_attribute, unique


def control(*arguments):
    """Returns the server's time afterwards."""
    line = [os.environ["TERCET_PROGRAM"], "dev", *arguments, "-o", "json"]
    answer = json.loads(subprocess.check_output(line))
    return datetime.datetime.fromisoformat(answer["now"])


def advance(by):
    return control("advance", by)


def subscribe(topic, protocol, endpoint, dead):
    policy = json.dumps({"deadLetterTargetArn": arn(dead)})
    attributes = {"RawMessageDelivery": "true", "RedrivePolicy": policy}
    sns.subscribe(TopicArn=topic, Protocol=protocol, Endpoint=endpoint, Attributes=attributes)


class Clock(Case):
    def setUp(self):
        control("reset")
        key = self.enterContext(tempfile.NamedTemporaryFile("w"))
        print("AKIDlocal local", file=key, flush=True)
        os.environ["TERCET_KEY"] = key.name
        self.addCleanup(os.environ.pop, "TERCET_KEY")

    def test_delays_visibility_timeouts_and_the_retention_end(self):
        url = create(VisibilityTimeout=3_600, MessageRetentionPeriod=86_400)
        send(url, "a", DelaySeconds=900)
        for by, expected in [("10m", [0, 0, 1]), ("5m", [1, 0, 0])]:
            advance(by)
            self.assertEqual(counts(url), expected)
        receive_one(url)
        for by, expected in [("50m", [0, 1, 0]), ("10m", [1, 0, 0]), ("1d", [0, 0, 0])]:
            advance(by)
            self.assertEqual(counts(url), expected)

    def test_with_a_backoff_a_dead_letter_needs_no_further_receive(self):
        dead = create()
        url = create(RedrivePolicy={"deadLetterTargetArn": arn(dead), "maxReceiveCount": 2})
        sqs.tag_queue(QueueUrl=url, Tags={"tercet:backoff": "1m..1h"})
        send(url, "fails")
        for _ in range(2):
            receive_one(url)
            advance("2h")
        self.assertEqual(counts(dead), [1, 0, 0])
        send(url, "waits")
        advance("2d")
        described = json.loads(command("queue", "describe", name_of(url), "-o", "json"))
        self.assertGreaterEqual(described["oldest_ms"], 2 * 86_400_000)

    def test_a_running_worker_outlasts_resets_and_gets_each_daily_run(self):
        url = sqs.get_queue_url(QueueName="declared")["QueueUrl"]
        handled = []

        def work():
            while "stop" not in handled:
                for message in receive(url, WaitTimeSeconds=20):
                    time.sleep(0.05)
                    delete(url, message)
                    handled.append(message["Body"])

        worker = self.enterContext(ThreadPoolExecutor()).submit(work)
        try:
            for _ in range(3):
                control("reset")
            send(url, "start")
            self.eventually(lambda: handled, ["start"])
            command("schedule", "create", "declared", "daily", "--cron", "@daily", "--body", "<tercet.due-at>")
            advance("30d")
        finally:
            send(url, "stop")
        worker.result()
        self.assertEqual(len(set(handled) - {"start", "stop"}), 30)

    def test_a_worker_that_has_made_its_own_queue_finds_it_empty_after_a_reset(self):
        url = create()
        send(url, "old")
        receive_one(url)
        for _ in range(2):
            control("reset")
            self.assertNotIn(url, sqs.list_queues()["QueueUrls"])
            self.assertEqual(counts(url), [0, 0, 0])

        # A worker with gRPC finds it too.
        control("reset")
        subprocess.run(command_line("queue", "receive", name_of(url)))
        self.assertIn(url, sqs.list_queues()["QueueUrls"])

        sqs.delete_queue(QueueUrl=url)
        self.assertRaises(sqs.exceptions.QueueDoesNotExist, send, url, "new")

    def test_a_waiting_long_poll_gets_what_becomes_due(self):
        url = create()
        send(url, "a", DelaySeconds=900)
        with ThreadPoolExecutor() as pool:
            poll = pool.submit(receive_one, url)
            time.sleep(0.2)
            advance("15m")
            self.assertEqual(poll.result()["Body"], "a")

    def test_a_schedule_sends_at_each_time_on_the_way_outside_its_pauses(self):
        url = create(MessageRetentionPeriod=14 * 86_400)
        schedule = [name_of(url), "poll"]
        command("schedule", "create", *schedule, "--every", "90m", "--body", "<tercet.due-at>")
        advance("7h")
        messages = receive(url, VisibilityTimeout=43_200)
        due = [datetime.datetime.fromisoformat(body).timestamp() for body in bodies(messages)]
        self.assertEqual([time - due[0] for time in due], [0, 5_400, 10_800, 16_200])
        for message, time in zip(messages, due):
            self.assertAlmostEqual(int(message["Attributes"]["SentTimestamp"]) / 1_000, time, delta=60)
            delete(url, message)
        command("schedule", "pause", *schedule)
        advance("3d")
        command("schedule", "run", *schedule)
        command("schedule", "resume", *schedule)
        self.assertEqual(counts(url), [1, 0, 0])
        advance("3h")
        self.assertEqual(counts(url), [3, 0, 0])

    def test_what_a_subscription_gives_up_or_lets_expire_is_a_dead_letter(self):
        topic = sns.create_topic(Name=unique())["TopicArn"]
        gone, full, dead = create(), create(), create()
        command("queue", "update", name_of(full), "--max-messages", "1")
        send(full, "fills it")
        for url in (gone, full):
            subscribe(topic, "sqs", arn(url), dead)
        sqs.delete_queue(QueueUrl=gone)
        sns.publish(TopicArn=topic, Message="news")
        for by, expected in [("1m", 1), ("23h", 1), ("2h", 2)]:
            advance(by)
            self.assertEqual(counts(dead), [expected, 0, 0], by)

    def test_each_retry_of_a_push_is_made(self):
        pushes = []

        class Subscriber(BaseHTTPRequestHandler):
            def do_POST(self):
                pushes.append(self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response(200 if len(pushes) == 1 else 500)
                self.end_headers()

        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Subscriber))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        topic, dead = sns.create_topic(Name=unique())["TopicArn"], create()
        subscribe(topic, "http", f"http://127.0.0.1:{server.server_port}/", dead)
        self.eventually(lambda: len(pushes), 1)
        sns.confirm_subscription(TopicArn=topic, Token=json.loads(pushes[0])["Token"])
        sns.publish(TopicArn=topic, Message="news")
        advance("1h")
        self.assertEqual((pushes[1:], counts(dead)), ([b"news"] * 4, [1, 0, 0]))

    def test_a_reset_leaves_what_a_new_server_has(self):
        declared = sqs.get_queue_url(QueueName="declared")["QueueUrl"]
        send(declared, "old")
        topic = sns.create_topic(Name=unique())["TopicArn"]
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn(create()))
        advance("4000d")
        self.assertAlmostEqual(control("reset").timestamp(), time.time(), delta=60)
        self.assertEqual((sqs.list_queues()["QueueUrls"], sns.list_topics()["Topics"]), ([declared], []))
        send(declared, "new", DelaySeconds=1)
        message = receive_one(declared)
        self.assertEqual(message["Body"], "new")
        self.assertAlmostEqual(int(message["Attributes"]["SentTimestamp"]) / 1_000, time.time(), delta=60)


class Chaos(Case):
    def drain(self, url, **params):
        """Sends 60 messages, and returns their numbers in the order of their deliveries."""
        for number in range(60):
            send(url, str(number), **params)
        delivered = []
        while counts(url) != [0, 0, 0]:
            for message in receive(url, 3):
                delivered.append(int(message["Body"]))
                delete(url, message)
        return delivered

    def test_a_standard_queue_duplicates_and_reorders_in_the_same_way_after_a_reset(self):
        runs = []
        for _ in range(2):
            control("reset")
            runs.append(self.drain(create()))
        first_deliveries = list(dict.fromkeys(runs[0]))
        self.assertEqual(sorted(first_deliveries), list(range(60)))
        self.assertNotEqual(first_deliveries, list(range(60)))
        self.assertGreater(len(runs[0]), 60)
        self.assertEqual(runs[0], runs[1])

    def test_a_consumer_of_grpc_meets_duplicates_too(self):
        name = name_of(create())
        command("queue", "send", name, *map(str, range(40)))
        delivered = []
        # The command exits with 1 once the queue is empty.
        receive = command_line("queue", "receive", name, "-n", "10", "--ack", "--raw", "--wait", "0s")
        while received := subprocess.run(receive, stdout=subprocess.PIPE, text=True).stdout.split():
            delivered += received
        self.assertEqual((len(set(delivered)), len(delivered) > 40), (40, True))

    def test_a_retried_send_is_a_second_message(self):
        control("reset")
        url = create()
        for _ in range(300):
            send(url, "a")
        self.assertGreater(counts(url)[0], 300)

    def test_a_duplicate_takes_no_unique_key_back(self):
        url, key = create(), {"tercet.unique-key": text_attribute("k")}
        for number in range(30):
            send(url, str(number), MessageAttributes=key)
            message = receive_one(url)
            self.assertEqual(message["Body"], str(number))
            delete(url, message)

    def test_a_fifo_queue_keeps_its_promises(self):
        self.assertEqual(self.drain(create_fifo(), MessageGroupId="g"), list(range(60)))

    def test_calls_fail_and_only_short_polls_are_empty(self):
        control("reset")
        once = boto3.client("sqs", config=Config(retries={"total_max_attempts": 1}))
        url, outcomes = create(), collections.Counter()
        for _ in range(300):
            try:
                once.send_message(QueueUrl=url, MessageBody="a")
                outcomes[200] += 1
            except ClientError as error:
                outcomes[error.response["Error"]["Code"]] += 1
        self.assertEqual(set(outcomes), {200, "RequestThrottled", "ServiceUnavailable", "InternalFailure"})
        self.assertEqual(counts(url)[0], outcomes[200] + outcomes["InternalFailure"])
        self.assertIn([], [receive(url, 1) for _ in range(30)])
        self.assertNotIn([], [receive(url, 1, WaitTimeSeconds=1) for _ in range(30)])


if __name__ == "__main__":
    unittest.main()
