"""Every action of SQS, and round trips through SNS, with an unmodified boto3 against a cluster.

Run with the usual AWS_* variables, and SQS_PROTOCOL set to the protocol that this boto3 speaks.
"""

import base64
import hashlib
import json
import os
import ssl
import threading
import time
import unittest
import urllib.request
import uuid

import boto3
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.exceptions import ReadTimeoutError

from support import DEADLINE_S, ENDPOINT, Case, arn, attributes, bodies, change, counts, create
from support import create_fifo, delete, receive, receive_one, send, sns, sqs, text_attribute
from support import unique


class Queues(Case):
    def test_the_client_speaks_the_expected_protocol(self):
        self.assertEqual(sqs.meta.service_model.protocol, os.environ["SQS_PROTOCOL"])

    def test_create_find_and_delete(self):
        name = unique("A" * 47)
        url = sqs.create_queue(QueueName=name, Attributes={"DelaySeconds": "1"})["QueueUrl"]
        self.assertEqual(url, f"{ENDPOINT}/000000000000/{name}")
        self.assertEqual(sqs.create_queue(QueueName=name)["QueueUrl"], url)
        same = {"DelaySeconds": "1", "VisibilityTimeout": "30"}
        self.assertEqual(sqs.create_queue(QueueName=name, Attributes=same)["QueueUrl"], url)
        with self.assertRaisesRegex(sqs.exceptions.QueueNameExists, "attribute DelaySeconds"):
            sqs.create_queue(QueueName=name, Attributes={"DelaySeconds": "2"})
        self.assertEqual(sqs.get_queue_url(QueueName=name)["QueueUrl"], url)
        for bad in (name + "A", "a b", "a.b", "a.fifo"):
            self.refused("InvalidParameterValue", "1 to 80", sqs.create_queue, QueueName=bad)
        with self.assertRaises(sqs.exceptions.QueueDoesNotExist):
            sqs.get_queue_url(QueueName=name.lower())
        sqs.delete_queue(QueueUrl=url)
        self.refused("NonExistentQueue", "does not exist", sqs.delete_queue, QueueUrl=url)
        self.refused("NonExistentQueue", "does not exist", send, url, "x")
        self.refused("NonExistentQueue", "does not exist", receive, url)
        self.assertEqual(sqs.create_queue(QueueName=name)["QueueUrl"], url)

    def test_list_in_pages(self):
        prefix = unique()
        urls = [sqs.create_queue(QueueName=prefix + end)["QueueUrl"] for end in "ABab"]
        pages = sqs.get_paginator("list_queues").paginate(
            QueueNamePrefix=prefix, PaginationConfig={"PageSize": 2}
        )
        self.assertEqual([page["QueueUrls"] for page in pages], [urls[:2], urls[2:]])
        self.assertNotIn("QueueUrls", sqs.list_queues(QueueNamePrefix=prefix[1:]))

    def test_attributes(self):
        url = create()
        found = attributes(url)
        self.assertAlmostEqual(int(found.pop("CreatedTimestamp")), time.time(), delta=DEADLINE_S)
        del found["LastModifiedTimestamp"]
        region = sqs.meta.region_name
        self.assertEqual(
            found,
            {
                "ApproximateNumberOfMessages": "0",
                "ApproximateNumberOfMessagesDelayed": "0",
                "ApproximateNumberOfMessagesNotVisible": "0",
                "DelaySeconds": "0",
                "MaximumMessageSize": "1048576",
                "MessageRetentionPeriod": "345600",
                "QueueArn": f"arn:aws:sqs:{region}:000000000000:{url.rsplit('/', 1)[1]}",
                "ReceiveMessageWaitTimeSeconds": "0",
                "SqsManagedSseEnabled": "true",
                "VisibilityTimeout": "30",
            },
        )

        def set_attributes(**given):
            sqs.set_queue_attributes(QueueUrl=url, Attributes=given)

        deny = {"Effect": "Deny", "Principal": "*", "Action": "sqs:*"}
        for setting, given in [
            ("kms-key", {"KmsMasterKeyId": "k"}),
            ("deny-policy", {"Policy": json.dumps({"Statement": deny})}),
            ("deny-policy", {"Policy": json.dumps({"Statement": [{"Effect": "Allow"}, deny]})}),
        ]:
            refusal = ("InvalidAttributeValue", f"--ignore {setting}")
            self.refused(*refusal, set_attributes, **given)
            self.refused(*refusal, sqs.create_queue, QueueName=unique(), Attributes=given)

        self.refused("InvalidAttributeValue", "Statement", set_attributes, Policy=json.dumps(deny))

        changed = {"VisibilityTimeout": "0", "Policy": '{"Id": "p"}'}
        set_attributes(**changed)
        bad = {"VisibilityTimeout": "1", "MaximumMessageSize": "1023"}
        self.refused("InvalidAttributeValue", "MaximumMessageSize", set_attributes, **bad)
        self.refused("InvalidAttributeName", "FifoQueue", set_attributes, FifoQueue="false")
        self.refused("InvalidAttributeName", "Unknown Attribute Foo.", attributes, url, "Foo")
        self.assertEqual(attributes(url, *changed), changed)
        self.assertEqual(attributes(url)["SqsManagedSseEnabled"], "true")
        set_attributes(SqsManagedSseEnabled="false")
        self.assertEqual(attributes(url)["SqsManagedSseEnabled"], "false")
        set_attributes(Policy="", KmsMasterKeyId="")
        self.assertEqual(attributes(url, *changed), {"VisibilityTimeout": "0"})

    def test_tags(self):
        url = sqs.create_queue(QueueName=unique(), tags={"a": "1", "A": ""})["QueueUrl"]
        sqs.tag_queue(QueueUrl=url, Tags={"a": "<2>", "b": "3"})
        sqs.untag_queue(QueueUrl=url, TagKeys=["b", "missing"])
        self.assertEqual(sqs.list_queue_tags(QueueUrl=url)["Tags"], {"a": "<2>", "A": ""})
        many = {str(number): "" for number in range(49)}
        self.refused("InvalidParameterValue", "Too many", sqs.tag_queue, QueueUrl=url, Tags=many)

    def test_permissions_edit_the_policy(self):
        url = create()
        grant = {"Label": "l", "AWSAccountIds": ["1", "2"], "Actions": ["SendMessage"]}
        sqs.add_permission(QueueUrl=url, **grant)
        self.refused("InvalidParameterValue", "exists", sqs.add_permission, QueueUrl=url, **grant)
        statement = {
            "Sid": "l",
            "Effect": "Allow",
            "Principal": {"AWS": ["arn:aws:iam::1:root", "arn:aws:iam::2:root"]},
            "Action": "SQS:SendMessage",
            "Resource": arn(url),
        }
        self.assertEqual(json.loads(attributes(url)["Policy"])["Statement"], [statement])
        sqs.remove_permission(QueueUrl=url, Label="l")
        self.assertNotIn("Policy", attributes(url))


class Messages(Case):
    def test_body_and_attributes_arrive_unchanged(self):
        url, body = create(), " <é> &amp; \"\r\n\t😀+%20 "
        sent_attributes = {
            "n": {"DataType": "Number.int", "StringValue": "42"},
            "b": {"DataType": "Binary", "BinaryValue": b"\x00\x01\xff"},
            "Z": text_attribute("é"),
        }
        system = {"AWSTraceHeader": text_attribute("Root=1")}
        sent = send(url, body, MessageAttributes=sent_attributes, MessageSystemAttributes=system)
        self.assertEqual(sent["MD5OfMessageBody"], hashlib.md5(body.encode()).hexdigest())
        self.assertEqual(sent["MD5OfMessageAttributes"], "d4816f52df76c01a460a68c1c8151762")
        self.assertNotIn("SequenceNumber", sent)
        message = receive_one(url, VisibilityTimeout=0)
        self.assertEqual(uuid.UUID(message["MessageId"]), uuid.UUID(sent["MessageId"]))
        self.assertEqual((message["Body"], message["MessageAttributes"]), (body, sent_attributes))
        self.assertEqual(message["MD5OfBody"], sent["MD5OfMessageBody"])
        self.assertEqual(message["MD5OfMessageAttributes"], sent["MD5OfMessageAttributes"])
        self.assertEqual(message["Attributes"]["AWSTraceHeader"], "Root=1")
        count = "ApproximateReceiveCount"
        again = receive_one(url, MessageAttributeNames=["Z.*", "x"], AttributeNames=[count])
        self.assertEqual(list(again["MessageAttributes"]), ["Z"])
        self.assertEqual(again["Attributes"], {count: "2"})

    def test_size_limits(self):
        url, body = create(), "é" * (1 << 19)
        send(url, body)
        self.assertEqual(receive_one(url)["Body"], body)
        more = {"MessageAttributes": {"k": text_attribute("v")}}
        self.refused("InvalidParameterValue", "shorter than 1048576", send, url, body, **more)

    def test_a_batch_fails_entry_by_entry(self):
        url = create(MaximumMessageSize=1024)
        texts = ["a", "\x01", "x" * 1025, "b"]
        entries = [{"Id": str(i), "MessageBody": text} for i, text in enumerate(texts)]
        sent = sqs.send_message_batch(QueueUrl=url, Entries=entries)
        self.assertEqual([entry["Id"] for entry in sent["Successful"]], ["0", "3"])
        self.assertEqual(
            [(entry["Id"], entry["Code"], entry["SenderFault"]) for entry in sent["Failed"]],
            [("1", "InvalidMessageContents", True), ("2", "InvalidParameterValue", True)],
        )
        messages = receive(url)
        self.assertEqual(bodies(messages), ["a", "b"])
        handles = ["garbage"] + [message["ReceiptHandle"] for message in messages]
        entries = [{"Id": str(i), "ReceiptHandle": handle} for i, handle in enumerate(handles)]
        release = [{**entry, "VisibilityTimeout": 0} for entry in entries[:2]]
        changed = sqs.change_message_visibility_batch(QueueUrl=url, Entries=release)
        self.assertEqual((changed["Successful"], counts(url)), ([{"Id": "1"}], [1, 1, 0]))
        deleted = sqs.delete_message_batch(QueueUrl=url, Entries=entries)
        self.assertEqual([entry["Code"] for entry in deleted["Failed"]], ["ReceiptHandleIsInvalid"])
        late = sqs.change_message_visibility_batch(QueueUrl=url, Entries=release[1:])
        self.assertEqual([entry["Code"] for entry in late["Failed"]], ["ReceiptHandleIsInvalid"])
        self.assertEqual(counts(url), [0, 0, 0])
        self.refused("EmptyBatchRequest", "", sqs.send_message_batch, QueueUrl=url, Entries=[])

    def test_stale_handles_of_a_standard_queue(self):
        url = create()
        send(url, "a")
        first = receive_one(url, VisibilityTimeout=0)
        change(url, first, 600)
        second = receive_one(url, VisibilityTimeout=600)
        delete(url, first)
        self.assertEqual(counts(url), [0, 1, 0])
        self.refused("ReceiptHandleIsInvalid", "for this queue", delete, create(), second)
        time.sleep(1.1)
        self.refused("InvalidParameterValue", "beyond the limit", change, url, second, 43200)
        change(url, second, 0)
        delete(url, second)
        delete(url, second)
        self.assertEqual(counts(url), [0, 0, 0])
        self.refused("InvalidParameterValue", "does not exist", change, url, second, 1)

    def test_delays_and_purge(self):
        url = create(DelaySeconds=900)
        send(url, "queue's delay")
        send(url, "no delay", DelaySeconds=0, MessageGroupId="tenant")
        self.assertEqual(counts(url), [1, 0, 1])
        self.assertEqual(receive_one(url)["Attributes"]["MessageGroupId"], "tenant")
        send(url, "own delay", DelaySeconds=1)
        self.assertEqual(receive_one(url)["Body"], "own delay")
        sqs.purge_queue(QueueUrl=url)
        self.assertEqual(counts(url), [0, 0, 0])

    def test_long_poll(self):
        url = create(ReceiveMessageWaitTimeSeconds=1)
        start = time.monotonic()
        self.assertEqual(receive(url), [])
        self.assertGreater(time.monotonic() - start, 0.9)
        threading.Timer(0.3, send, [url, "late"]).start()
        self.assertEqual(receive_one(url)["Body"], "late")

    def test_a_disconnected_client_gets_no_message(self):
        url = create(VisibilityTimeout=600)
        config = Config(read_timeout=0.5, retries={"max_attempts": 0})
        hasty = boto3.client("sqs", endpoint_url=ENDPOINT, config=config)
        with self.assertRaises(ReadTimeoutError):
            hasty.receive_message(QueueUrl=url, WaitTimeSeconds=20)
        time.sleep(1)
        send(url, "a")
        self.assertEqual(receive_one(url)["Body"], "a")

    def test_presigned_get_at_the_queue_url(self):
        url = create()
        request = AWSRequest("GET", url, params={"Action": "SendMessage", "MessageBody": "a b+é"})
        credentials = boto3.Session().get_credentials()
        SigV4QueryAuth(credentials, "sqs", "any-region").add_auth(request)
        tls = ssl.create_default_context(cafile=os.environ.get("AWS_CA_BUNDLE"))
        signed = request.prepare().url
        with urllib.request.urlopen(signed, timeout=DEADLINE_S, context=tls) as response:
            self.assertIn(b"<SendMessageResult>", response.read())
        self.assertEqual(receive_one(url)["Body"], "a b+é")


class Fifo(Case):
    def test_a_receive_takes_runs_of_groups(self):
        url = create_fifo()
        texts = ["a1", "b1", "a2", "a3"]
        sent = [send(url, text, MessageGroupId=text[0])["SequenceNumber"] for text in texts]
        self.assertEqual((sorted(set(sent)), len(sent[0])), (sent, 20))
        run = receive(url, 2)
        self.assertEqual(bodies(run), ["a1", "a2"])
        self.assertEqual(run[1]["Attributes"]["SequenceNumber"], sent[2])
        self.assertEqual(bodies(receive(url)), ["b1"])
        for message in run:
            delete(url, message)
        last = receive_one(url, VisibilityTimeout=0)
        self.assertEqual(last["Body"], "a3")
        self.refused("InvalidParameterValue", "has expired", delete, url, last)

    def test_deduplication(self):
        url = create_fifo()
        first = send(url, "a", MessageGroupId="g")
        message = receive_one(url)
        content_id = hashlib.sha256(b"a").hexdigest()
        self.assertEqual(message["Attributes"]["MessageDeduplicationId"], content_id)
        delete(url, message)
        second = send(url, "b", MessageGroupId="h", MessageDeduplicationId=content_id)
        for name in ("MessageId", "SequenceNumber"):
            self.assertEqual(second[name], first[name])
        self.assertEqual(counts(url), [0, 0, 0])
        url = create_fifo(DeduplicationScope="messageGroup")
        for group in "ggh":
            send(url, "a", MessageGroupId=group)
        self.assertEqual(counts(url), [2, 0, 0])

    def test_required_and_forbidden_parameters(self):
        url, invalid = create(FifoQueue=True), "InvalidParameterValue"
        ids = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
        self.refused("MissingParameter", "MessageGroupId", send, url, "a")
        self.refused(invalid, "ContentBasedDeduplication", send, url, "a", MessageGroupId="g")
        self.refused(invalid, "this queue type", send, url, "a", DelaySeconds=1, **ids)
        self.refused(invalid, "this queue type", send, create(), "a", **ids)
        entries = [{"Id": "1", "MessageBody": "a", **ids}, {"Id": "2", "MessageBody": "b"}]
        self.refused(invalid, "GroupId", sqs.send_message_batch, QueueUrl=url, Entries=entries)
        self.assertEqual(counts(url), [0, 0, 0])

    def test_a_repeated_receive_attempt_gets_the_same_handles(self):
        url = create_fifo(VisibilityTimeout=600)
        send(url, "a", MessageGroupId="g")
        first = receive_one(url, ReceiveRequestAttemptId="1")
        self.assertEqual(receive(url, ReceiveRequestAttemptId="2"), [])
        again = receive_one(url, ReceiveRequestAttemptId="1")
        self.assertEqual(again["ReceiptHandle"], first["ReceiptHandle"])


class DeadLetters(Case):
    def with_dead_letters(self, count):
        target = create()
        policy = {"deadLetterTargetArn": arn(target), "maxReceiveCount": "1"}
        source = create(RedrivePolicy=policy)
        ids = [send(source, str(number))["MessageId"] for number in range(count)]
        self.assertEqual(len(receive(source, VisibilityTimeout=0)), count)
        self.assertEqual(receive(source), [])
        self.eventually(lambda: counts(target), [count, 0, 0])
        return source, target, ids

    def last_task(self, url):
        return sqs.list_message_move_tasks(SourceArn=arn(url))["Results"][0]

    def test_a_dead_letter_keeps_its_id_and_returns_by_a_move_task(self):
        source, target, ids = self.with_dead_letters(1)
        policy = {"deadLetterTargetArn": arn(target), "maxReceiveCount": 1}
        self.assertEqual(json.loads(attributes(source)["RedrivePolicy"]), policy)
        self.assertEqual(sqs.list_dead_letter_source_queues(QueueUrl=target)["queueUrls"], [source])
        dead = receive_one(target, VisibilityTimeout=0)
        self.assertEqual([dead["MessageId"]], ids)
        self.assertEqual(dead["Attributes"]["ApproximateReceiveCount"], "2")
        self.assertEqual(dead["Attributes"]["DeadLetterQueueSourceArn"], arn(source))
        start = sqs.start_message_move_task
        self.refused("InvalidParameterValue", "Dead Letter Queue", start, SourceArn=arn(source))
        start(SourceArn=arn(target))
        self.eventually(lambda: self.last_task(target)["Status"], "COMPLETED")
        task = self.last_task(target)
        del task["StartedTimestamp"]
        moved = {"ApproximateNumberOfMessagesMoved": 1, "ApproximateNumberOfMessagesToMove": 1}
        self.assertEqual(task, {"Status": "COMPLETED", "SourceArn": arn(target), **moved})
        back = receive_one(source)["Attributes"]
        self.assertEqual(back["ApproximateReceiveCount"], "1")
        self.assertNotIn("DeadLetterQueueSourceArn", back)

    def test_a_move_task_is_cancelled_or_fails(self):
        _, target, _ = self.with_dead_letters(10)
        destination = create()
        task = {
            "SourceArn": arn(target),
            "DestinationArn": arn(destination),
            "MaxNumberOfMessagesPerSecond": 1,
        }
        handle = sqs.start_message_move_task(**task)["TaskHandle"]
        self.refused("InvalidParameterValue", "already", sqs.start_message_move_task, **task)
        self.assertEqual(self.last_task(target)["TaskHandle"], handle)
        cancel = sqs.cancel_message_move_task
        other = json.dumps({**json.loads(base64.b64decode(handle)), "taskId": "other"})
        other = base64.b64encode(other.encode()).decode()
        self.refused("ResourceNotFoundException", "Task does not", cancel, TaskHandle=other)
        self.assertLess(cancel(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"], 10)
        sqs.start_message_move_task(**task)
        sqs.delete_queue(QueueUrl=destination)
        self.eventually(lambda: self.last_task(target)["Status"], "FAILED")
        tasks = sqs.list_message_move_tasks(SourceArn=arn(target), MaxResults=10)["Results"]
        self.assertEqual([task["Status"] for task in tasks], ["FAILED", "CANCELLED"])

    def test_the_target_must_exist_match_and_allow(self):
        for target, text in [
            (arn(create()) + "x", "does not exist"),
            (arn(create_fifo()), "same type"),
            (arn(create(RedriveAllowPolicy={"redrivePermission": "denyAll"})), "does not allow"),
        ]:
            policy = {"deadLetterTargetArn": target, "maxReceiveCount": 1}
            self.refused("InvalidParameterValue", text, create, RedrivePolicy=policy)

    def test_a_queue_cannot_be_its_own_target(self):
        url = create()
        policy = json.dumps({"deadLetterTargetArn": arn(url), "maxReceiveCount": 1})
        change = {"QueueUrl": url, "Attributes": {"RedrivePolicy": policy}}
        self.refused("InvalidParameterValue", "its own", sqs.set_queue_attributes, **change)


class Topics(Case):
    """A queue may be in another shard than its topic, so each receive waits. See test_sns.py."""

    def subscribe(self, topic, url, **given):
        reply = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn(url), Attributes=given)
        return reply["SubscriptionArn"]

    def test_a_topic_delivers_raw_filtered_and_as_notification(self):
        topic, raw, wrapped = sns.create_topic(Name=unique())["TopicArn"], create(), create()
        self.subscribe(topic, raw, RawMessageDelivery="true", FilterPolicy='{"k": ["v"]}')
        self.subscribe(topic, wrapped)
        given = {"k": text_attribute("v")}
        for text, params in [("unmatched", {}), ("matched", {"MessageAttributes": given})]:
            sent = sns.publish(TopicArn=topic, Message=text, **params)
            notification = json.loads(receive_one(wrapped)["Body"])
            found = [notification[name] for name in ("MessageId", "TopicArn", "Message")]
            self.assertEqual(found, [sent["MessageId"], topic, text])
        message = receive_one(raw)
        self.assertEqual((message["Body"], message["MessageAttributes"]), ("matched", given))

    def test_a_fifo_topic_deduplicates_and_keeps_the_order(self):
        fifo = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}
        topic = sns.create_topic(Name=unique(".fifo"), Attributes=fifo)["TopicArn"]
        url = create(FifoQueue=True)
        self.subscribe(topic, url, RawMessageDelivery="true")
        for text in "abac":
            sns.publish(TopicArn=topic, Message=text, MessageGroupId="g")
        for text in "abc":
            message = receive_one(url)
            self.assertEqual(message["Body"], text)
            delete(url, message)

    def test_a_publish_outlives_its_subscription_and_its_topic(self):
        # Several queues, so that some are in another shard than their topic.
        for _ in range(4):
            topic, url = sns.create_topic(Name=unique())["TopicArn"], create()
            subscription = self.subscribe(topic, url, RawMessageDelivery="true")
            sns.publish(TopicArn=topic, Message="a")
            sns.unsubscribe(SubscriptionArn=subscription)
            self.assertEqual(receive_one(url)["Body"], "a")
            self.subscribe(topic, url, RawMessageDelivery="true")
            sns.publish(TopicArn=topic, Message="b")
            sns.delete_topic(TopicArn=topic)
            self.assertEqual(receive_one(url)["Body"], "b")

    def test_a_retried_publish_is_delivered_once(self):
        topic, url = sns.create_topic(Name=unique())["TopicArn"], create()
        self.subscribe(topic, url)
        retrying = boto3.client("sns", endpoint_url=ENDPOINT)
        retry_once = lambda attempts, **_: 0 if attempts == 1 else None
        retrying.meta.events.register_first("needs-retry.sns", retry_once)
        sent = retrying.publish(TopicArn=topic, Message="a")
        self.assertGreater(sent["ResponseMetadata"]["RetryAttempts"], 0)
        last = sns.publish(TopicArn=topic, Message="a")
        for expected in (sent, last):
            notification = json.loads(receive_one(url)["Body"])
            self.assertEqual(notification["MessageId"], expected["MessageId"])


if __name__ == "__main__":
    unittest.main()
