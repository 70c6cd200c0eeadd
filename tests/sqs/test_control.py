"""The tags `tercet:*` and the message attributes `tercet.*` through an unmodified boto3.

Run with the usual AWS_* variables against `tercet dev`, and with TERCET_PROGRAM and TERCET_SERVER for
the command. A test may demand that a message is not early, but never that it is quick.
"""

import datetime
import json
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from support import Case, arn, bodies, change, counts, create, create_fifo, delete, receive
from support import command, name_of, receive_one, send, sns, sqs, text_attribute, unique

INVALID = "InvalidParameterValue"
# The server's clock may differ by 50 ms from the machine's.
CLOCK_ERROR_S = 0.1
TAGS = {
    "tercet:max-in-flight": "5",
    "tercet:max-rate": "600/m",
    "tercet:tenant-max-in-flight": "2",
    "tercet:tenant-max-rate": "1/5s",
    "tercet:backoff": "1s..10m",
    "tercet:paused": "true",
    "tercet:tenant:acme": "paused max-in-flight=2 max-rate=5/s",
}
INVALID_TAGS = {
    "tercet:max-in-flight": ["", "0", "-1", "five", "1.5", "4294967296"],
    "tercet:max-rate": ["10", "0/s", "10/ms", "10/2d", "1000001/s"],
    "tercet:tenant-max-in-flight": ["0"],
    "tercet:tenant-max-rate": ["fast"],
    "tercet:backoff": ["1s", "2s..1s", "0s..1s", "1s..2d"],
    "tercet:paused": ["", "yes"],
    "tercet:tenant:acme": ["", "true", "max-rate=10"],
    "tercet:tenant:": ["paused"],
    "tercet:max-inflight": ["5"],
    "Tercet:paused": ["true"],
    "Tercet.Paused": ["true"],
    "tercet.tenant:acme": ["paused"],
}


def tags(url):
    return sqs.list_queue_tags(QueueUrl=url).get("Tags", {})


def tag(url, name, value):
    sqs.tag_queue(QueueUrl=url, Tags={f"tercet:{name}": value})
    return url


def untag(url, name):
    sqs.untag_queue(QueueUrl=url, TagKeys=[f"tercet:{name}"])


def fill(url, tenant, count):
    """Sends messages that have their tenant as the body."""
    entry = {"MessageBody": tenant, "MessageGroupId": tenant}
    sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": str(n), **entry} for n in range(count)])


def unique_key(mode):
    values = {"tercet.unique-key": "report", "tercet.unique-mode": mode}
    return {"MessageAttributes": {name: text_attribute(value) for name, value in values.items()}}


def control(name, value):
    return {"MessageAttributes": {f"tercet.{name}": text_attribute(value)}}


def time_in(**delta):
    zone = datetime.timezone(datetime.timedelta(hours=2))
    return (datetime.datetime.now(zone) + datetime.timedelta(**delta)).isoformat()


def received_ms(message):
    return int(message["Attributes"]["ApproximateFirstReceiveTimestamp"])


INVALID_CONTROLS = [
    ("priority", "10"),
    ("priority", "high"),
    ("deliver-at", "tomorrow"),
    ("deliver-at", "2030-01-31T09:00:00"),
    ("deliver-at", time_in(days=401)),
    ("unique-key", "k" * 129),
    ("priorty", "1"),
]


class Tags(Case):
    def test_tags_are_set_read_and_removed(self):
        url = create()
        sqs.tag_queue(QueueUrl=url, Tags={"team": "shop", **TAGS})
        self.assertEqual(tags(url), {"team": "shop", **TAGS})
        sqs.untag_queue(QueueUrl=url, TagKeys=list(TAGS))
        self.assertEqual(tags(url), {"team": "shop"})

    def test_a_value_reads_back_as_it_was_written(self):
        url = create()
        for name, values in {
            "max-rate": ["600/60s", "600/m", "none"],
            "paused": ["True", "false"],
            "tenant:a:b": ["max-rate=1/s paused", "default"],
        }.items():
            for value in values:
                self.assertEqual(tags(tag(url, name, value)), {f"tercet:{name}": value})
            untag(url, name)
        self.assertEqual(tags(url), {})

    def test_an_invalid_tag_is_refused_and_changes_nothing(self):
        url, name = create(), unique()
        for key, values in INVALID_TAGS.items():
            for value in values:
                with self.subTest(key=key, value=value):
                    given = {"team": "shop", key: value}
                    self.refused(INVALID, "", sqs.tag_queue, QueueUrl=url, Tags=given)
                    self.refused(INVALID, "", sqs.create_queue, QueueName=name, tags=given)
        self.refused(INVALID, "tercet:max-in-flight", untag, url, "max-inflight")
        self.assertEqual(tags(url), {})
        self.assertNotIn("QueueUrls", sqs.list_queues(QueueNamePrefix=name))

    def test_create_queue_sets_tags_and_compares_them_when_it_is_repeated(self):
        name = unique()
        url = sqs.create_queue(QueueName=name, tags=TAGS)["QueueUrl"]
        for same in [{}, TAGS, {"tercet:max-rate": "600/60s"}]:
            self.assertEqual(sqs.create_queue(QueueName=name, tags=same)["QueueUrl"], url)
        other = {"QueueName": name, "tags": {"tercet:max-rate": "1/s"}}
        self.refused("QueueAlreadyExists", "tercet:max-rate", sqs.create_queue, **other)
        self.assertEqual(tags(url), TAGS)

    def test_a_topic_has_no_such_tags(self):
        given = [{"Key": "tercet:paused", "Value": "true"}]
        self.refused("InvalidParameter", "only a queue", sns.create_topic, Name=unique(), Tags=given)


class Limits(Case):
    def wakes(self, url, action):
        """Returns the message that a waiting long poll gets because of `action`."""
        with ThreadPoolExecutor() as pool:
            poll = pool.submit(receive_one, url)
            time.sleep(0.15)
            self.assertFalse(poll.done())
            action()
            # At the end of its 20 s, a poll that nothing woke could find the message too.
            return poll.result(timeout=15)

    def test_max_in_flight(self):
        url = tag(create(VisibilityTimeout=600), "max-in-flight", "2")
        fill(url, "a", 10)
        first, second = receive(url)
        self.assertEqual((receive(url), counts(url)), ([], [8, 2, 0]))
        self.wakes(url, lambda: delete(url, first))
        self.wakes(url, lambda: change(url, second, 0))
        third = self.wakes(url, lambda: tag(url, "max-in-flight", "3"))
        self.wakes(url, lambda: change(url, third, 1))
        self.wakes(url, lambda: untag(url, "max-in-flight"))
        self.assertEqual(len(receive(url)), 5)

    def test_a_new_limit_counts_the_messages_that_are_in_flight(self):
        for name in ["max-in-flight", "tenant-max-in-flight"]:
            url = create(VisibilityTimeout=600)
            fill(url, "a", 5)
            held = receive(url, 3)
            tag(url, name, "2")
            delete(url, held[0])
            self.assertEqual(receive(url), [])
            delete(url, held[1])
            self.assertEqual(len(receive(url)), 1)

    def test_tenant_max_in_flight(self):
        url = tag(create(VisibilityTimeout=600), "tenant-max-in-flight", "2")
        fill(url, "a", 10)
        first, _ = receive(url)
        fill(url, "b", 3)
        for _ in range(3):
            send(url, "none")
        self.assertEqual(sorted(bodies(receive(url))), ["b"] * 2 + ["none"] * 3)
        self.assertEqual(self.wakes(url, lambda: delete(url, first))["Body"], "a")

    def test_rates_are_sliding_windows_and_wake_long_polls(self):
        for name in ["max-rate", "tenant-max-rate"]:
            url, times = tag(create(VisibilityTimeout=600), name, "3/s"), []
            fill(url, "a", 6)
            times.append(received_ms(receive_one(url)))
            time.sleep(0.3)
            while len(times) < 6:
                times += map(received_ms, receive(url, WaitTimeSeconds=20))
            for earlier, later in zip(times, times[3:]):
                self.assertTrue(1_000 <= later - earlier < 15_000, times)

    def test_a_rate_is_for_the_queue_or_for_each_tenant(self):
        for name, expected in [("max-rate", []), ("tenant-max-rate", ["b", "b"])]:
            url = tag(create(), name, "2/h")
            fill(url, "a", 5)
            for message in receive(url):
                delete(url, message)
            fill(url, "b", 5)
            self.assertEqual((counts(url), bodies(receive(url))), ([8, 0, 0], expected))
            self.wakes(url, lambda: untag(url, name))

    def test_pause(self):
        url = create(VisibilityTimeout=600)
        send(url, "before")
        held = receive_one(url)
        tag(url, "paused", "true")
        send(url, "during")
        delete(url, held)
        self.assertEqual((receive(url), counts(url)), ([], [1, 0, 0]))
        self.assertEqual(self.wakes(url, lambda: tag(url, "paused", "false"))["Body"], "during")

    def test_a_single_tenant_is_paused_or_has_other_limits(self):
        url = tag(create(VisibilityTimeout=600), "tenant-max-in-flight", "1")
        own = {"a": "paused", "b": "max-in-flight=2", "c": "max-in-flight=none max-rate=3/h"}
        for tenant, limits in own.items():
            tag(url, f"tenant:{tenant}", limits)
        for tenant in "abcd":
            fill(url, tenant, 5)
        self.assertEqual("".join(sorted(bodies(receive(url)))), "bbcccd")
        self.assertEqual(self.wakes(url, lambda: untag(url, "tenant:a"))["Body"], "a")
        self.assertEqual(receive(url), [])

    def test_the_tenant_in_a_fifo_queue_is_the_message_group(self):
        url = tag(create_fifo(VisibilityTimeout=600), "tenant-max-in-flight", "2")
        tag(url, "tenant:b", "paused")
        for body in ["a1", "a2", "a3", "b1", "c1"]:
            send(url, body, MessageGroupId=body[0])
        self.assertEqual(sorted(bodies(receive(url))), ["a1", "a2", "c1"])


class Overrides(Case):
    def test_a_deployment_neither_sees_nor_undoes_an_override(self):
        declared = {"tercet:max-in-flight": "5", "tercet:paused": "false", "tercet:tenant:a": "max-rate=9/s"}
        name = unique()
        url = sqs.create_queue(QueueName=name, tags=declared)["QueueUrl"]
        for tenant in "ab":
            fill(url, tenant, 5)
        command("queue", "override", name, "--max-in-flight", "1")
        command("queue", "pause", name, "--group", "a")
        command("queue", "pause", name)
        self.assertEqual(tags(url), declared)
        sqs.create_queue(QueueName=name, tags=declared)
        sqs.tag_queue(QueueUrl=url, Tags=declared)
        self.assertEqual(receive(url), [])
        self.assertIn("max-in-flight=1", command("queue", "describe", name))
        command("queue", "resume", name)
        self.assertEqual(bodies(receive(url)), ["b"])
        command("queue", "override", name, "--clear")
        self.assertEqual(len(receive(url)), 4)

    def test_an_override_ends_by_itself_and_wakes_a_long_poll(self):
        url = create()
        send(url, "waits")
        began = time.time()
        command("queue", "pause", name_of(url), "--for", "1s")
        self.assertGreater(received_ms(receive_one(url)) / 1_000 + CLOCK_ERROR_S, began + 1)
        self.assertIn("has no overrides", command("queue", "override", name_of(url)))


class Backoff(Case):
    def test_the_wait_doubles(self):
        url = tag(create(VisibilityTimeout=0), "backoff", "200ms..1h")
        send(url, "fails")
        first = receive_one(url)
        for waited_s in [0.2, 0.2 + 0.4, 0.2 + 0.4 + 0.8]:
            receive_one(url)
            self.assertGreater(time.time() + CLOCK_ERROR_S, received_ms(first) / 1_000 + waited_s)

    def test_a_message_in_backoff_is_delayed_and_not_in_flight(self):
        url = tag(tag(create(), "backoff", "1h..2h"), "max-in-flight", "1")
        send(url, "fails")
        receive_one(url, VisibilityTimeout=1)
        send(url, "next")
        self.assertEqual(receive_one(url, VisibilityTimeout=600)["Body"], "next")
        self.assertEqual(counts(url), [0, 1, 1])

    def test_a_message_in_backoff_holds_its_group_back(self):
        url = tag(create_fifo(), "backoff", "1h..2h")
        for body in ["a1", "a2", "b1"]:
            send(url, body, MessageGroupId=body[0])
        receive_one(url, VisibilityTimeout=0)
        self.assertEqual(bodies(receive(url)), ["b1"])

    def test_a_message_that_is_handed_back_waits_from_the_second_time_on(self):
        url = tag(create(), "backoff", "1h..2h")
        send(url, "handed back")
        change(url, receive_one(url), 0)
        (again,) = receive(url)
        change(url, again, 0)
        self.assertEqual((receive(url), counts(url)), ([], [0, 0, 1]))

    def test_a_dead_letter_does_not_wait(self):
        dead = create()
        url = create(RedrivePolicy={"deadLetterTargetArn": arn(dead), "maxReceiveCount": 1})
        send(tag(url, "backoff", "1h..2h"), "fails")
        receive_one(url, VisibilityTimeout=0)
        # As at AWS, the next receive moves it.
        self.assertEqual((receive(url), receive_one(dead)["Body"]), ([], "fails"))


class Attributes(Case):
    def test_priority(self):
        url = create()
        send(url, "0", **control("priority", "0"))
        send(url, "4")
        number = {"tercet.priority": {"DataType": "Number", "StringValue": "9"}}
        send(url, "9", MessageAttributes=number)
        received = [receive_one(url) for _ in range(3)]
        self.assertEqual(bodies(received), ["9", "4", "0"])
        self.assertEqual(received[0]["MessageAttributes"], number)

    def test_deliver_at(self):
        url, soon = create(), time_in(seconds=0.7)
        send(url, "next year", **control("deliver-at", time_in(days=399)))
        send(url, "the longer delay", DelaySeconds=900, **control("deliver-at", soon))
        send(url, "past", **control("deliver-at", "2001-01-01T00:00:00Z"))
        send(url, "soon", **control("deliver-at", soon))
        past, due = receive_one(url), receive_one(url)
        self.assertEqual((bodies([past, due]), counts(url)), (["past", "soon"], [0, 2, 2]))
        soon_ms = datetime.datetime.fromisoformat(soon).timestamp() * 1_000
        self.assertGreaterEqual(received_ms(due), soon_ms)

    def test_work_that_is_asked_for_during_a_run_gets_another_run(self):
        url, key = create(), control("unique-key", "report")
        first = send(url, "1", **key)["MessageId"]
        self.assertEqual(send(url, "2", **key)["MessageId"], first)
        (held,) = receive(url)
        second = send(url, "3", **key)["MessageId"]
        delete(url, held)
        self.assertEqual(send(url, "4", **key)["MessageId"], second)
        self.assertEqual(bodies([held, *receive(url)]), ["1", "3"])

    def test_a_reminder_is_moved_and_rewritten(self):
        url, replacing = create(), unique_key("replace")
        send(url, "now", **replacing)
        send(url, "later", DelaySeconds=900, **replacing)
        self.assertEqual(counts(url), [0, 0, 1])
        send(url, "now after all", **replacing)
        self.assertEqual((counts(url), bodies(receive(url))), ([1, 0, 0], ["now after all"]))

    def test_a_unique_key_can_be_taken_until_its_message_is_deleted(self):
        for url, group in [(create(), {}), (create_fifo(), {"MessageGroupId": "g"})]:
            params = {**group, **unique_key("until-deleted")}
            first = send(url, "1", **params)["MessageId"]
            self.assertEqual(send(url, "2", **params)["MessageId"], first)
            (held,) = receive(url)
            self.assertEqual(send(url, "3", **params)["MessageId"], first)
            delete(url, held)
            self.assertNotEqual(send(url, "4", **params)["MessageId"], first)
            self.assertEqual(bodies([held, *receive(url)]), ["1", "4"])

    def test_a_dead_letter_and_a_purge_free_a_unique_key(self):
        dead, key = create(), unique_key("until-deleted")
        url = create(RedrivePolicy={"deadLetterTargetArn": arn(dead), "maxReceiveCount": 1})
        for body in ["1", "2"]:
            send(url, body, **key)
            receive_one(url, VisibilityTimeout=0)
            self.assertEqual((receive(url), receive_one(dead)["Body"]), ([], body))
        send(url, "3", DelaySeconds=900, **key)
        sqs.purge_queue(QueueUrl=url)
        send(url, "4", **key)
        self.assertEqual(bodies(receive(url)), ["4"])

    def test_invalid_attributes_are_refused(self):
        url = create()
        for name, value in [*INVALID_CONTROLS, ("unique-mode", "replace"), ("unique-mode", "always")]:
            self.refused(INVALID, f"tercet.{name}", send, url, "x", **control(name, value))
        self.assertEqual(counts(url), [0, 0, 0])

    def test_each_entry_of_a_batch_has_its_own_result(self):
        url = create()
        valid = [("unique-key", "k"), ("unique-key", "k"), ("priority", "9")]
        entries = [
            {"Id": str(n), "MessageBody": str(n), **control(*given)}
            for n, given in enumerate(valid + INVALID_CONTROLS)
        ]
        reply = sqs.send_message_batch(QueueUrl=url, Entries=entries)
        failed = [(entry["Id"], entry["Code"], entry["SenderFault"]) for entry in reply["Failed"]]
        self.assertEqual(failed, [(entry["Id"], INVALID, True) for entry in entries[3:]])
        first, duplicate, _ = (entry["MessageId"] for entry in reply["Successful"])
        self.assertEqual((duplicate, bodies(receive(url))), (first, ["2", "0"]))

    def test_fifo_refuses_what_would_break_its_order(self):
        url, group = create_fifo(), {"MessageGroupId": "g"}
        fifo = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}
        topic = sns.create_topic(Name=unique(".fifo"), Attributes=fifo)["TopicArn"]
        for given in [control("priority", "4"), control("deliver-at", time_in(hours=1))]:
            self.refused(INVALID, "FIFO", send, url, "x", **group, **given)
            publication = {"TopicArn": topic, "Message": "x", **group, **given}
            self.refused("InvalidParameter", "FIFO", sns.publish, **publication)


class Topics(Case):
    def setUp(self):
        self.topic = sns.create_topic(Name=unique())["TopicArn"]
        self.raw, self.wrapped = create(), create()
        for url, is_raw in [(self.raw, "true"), (self.wrapped, "false")]:
            endpoint = {"Protocol": "sqs", "Endpoint": arn(url)}
            sns.subscribe(TopicArn=self.topic, Attributes={"RawMessageDelivery": is_raw}, **endpoint)

    def publish(self, body, **params):
        sns.publish(TopicArn=self.topic, Message=body, **params)

    def test_each_queue_honours_the_attributes(self):
        self.publish("later", **control("deliver-at", time_in(days=30)))
        self.publish("unique", **unique_key("until-deleted"))
        self.publish("duplicate", **unique_key("until-deleted"))
        self.publish("urgent", **control("priority", "9"))
        for url in [self.raw, self.wrapped]:
            self.eventually(lambda: counts(url), [2, 0, 1])
        raw = receive(self.raw)
        wrapped = [json.loads(body)["Message"] for body in bodies(receive(self.wrapped))]
        self.assertEqual([bodies(raw), wrapped], [["urgent", "unique"]] * 2)

        delete(self.raw, raw[1])
        self.publish("again", **unique_key("until-deleted"))
        self.assertEqual(receive_one(self.raw)["Body"], "again")
        self.assertEqual(counts(self.wrapped), [0, 2, 1])

    def test_the_message_group_of_a_publication_is_the_tenant(self):
        tag(self.raw, "tenant:a", "paused")
        for tenant in "ab":
            self.publish(tenant, MessageGroupId=tenant)
        self.assertEqual(receive_one(self.raw)["Body"], "b")

    def test_each_entry_of_a_batch_has_its_own_result(self):
        entries = [
            {"Id": str(n), "Message": str(n), **control(*given)}
            for n, given in enumerate([("priority", "9"), *INVALID_CONTROLS])
        ]
        reply = sns.publish_batch(TopicArn=self.topic, PublishBatchRequestEntries=entries)
        failed = [(entry["Id"], entry["SenderFault"]) for entry in reply["Failed"]]
        self.assertEqual(failed, [(entry["Id"], True) for entry in entries[1:]])
        self.assertEqual(receive_one(self.raw)["Body"], "0")


if __name__ == "__main__":
    unittest.main()
