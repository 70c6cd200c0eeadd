"""SNS and STS through an unmodified boto3, and the cases in which a message could get lost.

Run with the usual AWS_* variables, and with the folder `moto` of ./venv in PYTHONPATH, which has
the package `cryptography`. The server is `tercet dev`: there a message is in its queue when Publish
returns, so most receives do not wait. Set KEYS_ARE_CHECKED for `tercet dev --keys`.
"""

import base64
import datetime
import hashlib
import http.server
import json
import os
import queue
import threading
import time
import unittest
import urllib.error
import urllib.parse
import urllib.request
import uuid

import boto3
from botocore.config import Config
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding

import support
from support import ENDPOINT, arn, attributes, bodies, change, counts, create, delete, receive
from support import receive_one, send, sns, sqs, text_attribute, text_of, texts_of, unique

ACCOUNT = "000000000000"
INVALID = "InvalidParameter"
BAD_VALUE = "ParameterValueInvalid"
# Every other refusal has the status 400.
STATUSES = {"NotFound": 404, "ResourceNotFound": 404, "FilterPolicyLimitExceeded": 403}
HTTP_DEADLINE_S = 10
SIGNATURE_FIELDS = {"SignatureVersion", "Signature", "SigningCertURL"}
DEFAULT_RETRIES = {
    "minDelayTarget": 20,
    "maxDelayTarget": 20,
    "numRetries": 3,
    "numNoDelayRetries": 0,
    "numMinDelayRetries": 0,
    "numMaxDelayRetries": 0,
    "backoffFunction": "linear",
}
TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1"


def create_topic(**given):
    name = unique(".fifo" if given.get("FifoTopic") else "")
    return sns.create_topic(Name=name, Attributes=texts_of(given))["TopicArn"]


def missing(service, suffix=""):
    """The ARN of a queue or a topic that does not exist."""
    return f"arn:aws:{service}:{sns.meta.region_name}:{ACCOUNT}:{unique(suffix)}"


def name_of(resource):
    return resource.rsplit(":", 1)[1]


def topic_attributes(topic):
    return sns.get_topic_attributes(TopicArn=topic)["Attributes"]


def set_topic(topic, name, value):
    sns.set_topic_attributes(TopicArn=topic, AttributeName=name, AttributeValue=text_of(value))


def tag_list(**tags):
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def tags_of(topic):
    listed = sns.list_tags_for_resource(ResourceArn=topic)["Tags"]
    return {tag["Key"]: tag["Value"] for tag in listed}


def subscribe(topic, endpoint, protocol="sqs", **given):
    params = {"Protocol": protocol, "Endpoint": endpoint, "Attributes": texts_of(given)}
    return sns.subscribe(TopicArn=topic, ReturnSubscriptionArn=True, **params)["SubscriptionArn"]


def subscribe_queue(topic, url=None, **given):
    """Subscribes a queue, by default a new one, to raw messages. Returns its URL."""
    url = url or create()
    subscribe(topic, arn(url), **{"RawMessageDelivery": True, **given})
    return url


def subscriptions_of(topic):
    return sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]


def subscription_attributes(subscription):
    return sns.get_subscription_attributes(SubscriptionArn=subscription)["Attributes"]


def set_subscription(subscription, name, value):
    params = {"AttributeName": name, "AttributeValue": text_of(value)}
    sns.set_subscription_attributes(SubscriptionArn=subscription, **params)


def publish(topic, message="m", **params):
    return sns.publish(**{"TopicArn": topic, "Message": message, **params})


def publish_batch(topic, *entries):
    entries = [{"Id": str(i), "Message": "m", **entry} for i, entry in enumerate(entries)]
    return sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)


def attribute_of(value):
    """The message attribute that holds a value of Python."""
    if isinstance(value, bytes):
        return {"DataType": "Binary", "BinaryValue": value}
    if isinstance(value, str):
        return text_attribute(value)
    if type(value) in (int, float):
        return {"DataType": "Number", "StringValue": str(value)}
    values = value if isinstance(value, list) else [value]
    return {"DataType": "String.Array", "StringValue": json.dumps(values)}


def with_attributes(**values):
    return {"MessageAttributes": {name: attribute_of(value) for name, value in values.items()}}


def drain(url):
    """Receives and deletes what is visible now."""
    found = []
    while messages := receive(url):
        handles = [message["ReceiptHandle"] for message in messages]
        entries = [{"Id": str(i), "ReceiptHandle": handle} for i, handle in enumerate(handles)]
        sqs.delete_message_batch(QueueUrl=url, Entries=entries)
        found += messages
    return found


def envelopes(url):
    return [json.loads(body) for body in bodies(drain(url))]


def pages_of(action, field, **params):
    return [page[field] for page in sns.get_paginator(action).paginate(**params)]


def fetch(url):
    """An unsigned GET of a URL that the server gave out."""
    assert urllib.parse.urlsplit(url).hostname in ("127.0.0.1", "localhost"), url
    with urllib.request.urlopen(url, timeout=HTTP_DEADLINE_S) as response:
        return response.read()


class Case(support.Case):
    maxDiff = None

    def refused(self, code, text, call, *args, **params):
        with self.subTest(f"{call.__name__} {args} {params}"[:300]):
            response = super().refused(code, text, call, *args, **params)
            status = response["ResponseMetadata"]["HTTPStatusCode"]
            self.assertEqual(status, STATUSES.get(code, 400))

    def assert_contains(self, found, **expected):
        """`None` stands for an absent key."""
        self.assertEqual({key: found.get(key) for key in expected}, expected)

    def assert_signed(self, message, version):
        fields = ["Message", "MessageId", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"]
        if message["Type"] == "Notification":
            fields = ["Message", "MessageId", "Subject", "Timestamp", "TopicArn", "Type"]
        text = "".join(f"{name}\n{message[name]}\n" for name in fields if name in message)
        self.assertEqual(message["SignatureVersion"], version)
        url = message["SigningCertURL"]
        self.assertRegex(url, r"/SimpleNotificationService-[0-9a-f]{32}\.pem$")
        certificate = x509.load_pem_x509_certificate(fetch(url))
        now = datetime.datetime.now(datetime.timezone.utc)
        self.assertTrue(certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc)
        signature = base64.b64decode(message["Signature"], validate=True)
        digest = {"1": hashes.SHA1(), "2": hashes.SHA256()}[version]
        certificate.public_key().verify(signature, text.encode(), padding.PKCS1v15(), digest)


class Topics(Case):
    def test_names(self):
        fifo = {"FifoTopic": "true"}
        for name, given in [(unique("-_" + "A" * 221), {}), (unique("A" * 218 + ".fifo"), fifo)]:
            topic = sns.create_topic(Name=name, Attributes=given)["TopicArn"]
            self.assertEqual(topic, f"arn:aws:sns:{sns.meta.region_name}:{ACCOUNT}:{name}")
            url = subscribe_queue(topic, RawMessageDelivery=False)
            publish(topic, MessageGroupId="g", **({"MessageDeduplicationId": "d"} if given else {}))
            self.assertEqual([envelope["TopicArn"] for envelope in envelopes(url)], [topic])
        for name, given in [
            ("a" * 257, {}),
            ("a b", {}),
            ("a.b", {}),
            ("é", {}),
            ("a.fifo", {}),
            ("a", fifo),
            ("a" * 252 + ".fifo", fifo),
        ]:
            self.refused(INVALID, "Topic Name", sns.create_topic, Name=name, Attributes=given)

    def test_a_repeated_creation_compares_only_what_it_names(self):
        same = {"Attributes": {"DisplayName": "a"}, "Tags": tag_list(k="v")}
        name = unique()
        topic = sns.create_topic(Name=name, **same)["TopicArn"]
        for params in [{}, same, {"Attributes": {"FifoTopic": "false"}}]:
            self.assertEqual(sns.create_topic(Name=name, **params)["TopicArn"], topic)
        for kind, other in [("Attributes", {"DisplayName": "b"}), ("Tags", tag_list(k="w"))]:
            text = f"{kind} Reason: Topic already exists with different {kind.lower()}"
            self.refused(INVALID, text, sns.create_topic, Name=name, **{kind: other})
        self.assertEqual(topic_attributes(topic)["DisplayName"], "a")
        self.assertEqual(tags_of(topic), {"k": "v"})

    def test_a_deletion_takes_subscriptions_and_tags_along(self):
        topic = sns.create_topic(Name=unique(), Tags=tag_list(k="v"))["TopicArn"]
        subscription = subscribe(topic, arn(create()))
        for _ in range(2):
            sns.delete_topic(TopicArn=topic)
        self.refused("NotFound", "does not exist", subscription_attributes, subscription)
        self.assertEqual(sns.create_topic(Name=name_of(topic))["TopicArn"], topic)
        self.assertEqual((tags_of(topic), subscriptions_of(topic)), ({}, []))

    def test_a_missing_topic_and_a_malformed_arn(self):
        topic = missing("sns")
        for call, *args in [
            (topic_attributes,),
            (set_topic, "DisplayName", "a"),
            (subscribe, missing("sqs")),
            (subscriptions_of,),
            (publish,),
            (publish_batch, {}),
        ]:
            self.refused("NotFound", "Topic does not exist", call, topic, *args)
            self.refused(INVALID, "TopicArn", call, "orders", *args)
        for call, params in [
            (sns.list_tags_for_resource, {}),
            (sns.tag_resource, {"Tags": tag_list(k="v")}),
            (sns.untag_resource, {"TagKeys": ["k"]}),
        ]:
            self.refused("ResourceNotFound", "", call, ResourceArn=topic, **params)

    def test_default_attributes(self):
        topic = create_topic()
        found = topic_attributes(topic)
        delivery = json.loads(found.pop("EffectiveDeliveryPolicy"))["http"]
        self.assertEqual(delivery["defaultHealthyRetryPolicy"], DEFAULT_RETRIES)
        policy = json.loads(found.pop("Policy"))
        zeros = {f"Subscriptions{state}": "0" for state in ("Confirmed", "Pending", "Deleted")}
        self.assertEqual(found, {"TopicArn": topic, "Owner": ACCOUNT, "DisplayName": "", **zeros})
        actions = """GetTopicAttributes SetTopicAttributes AddPermission RemovePermission
            DeleteTopic Subscribe ListSubscriptionsByTopic Publish"""
        statement = {
            "Sid": "__default_statement_ID",
            "Effect": "Allow",
            "Principal": {"AWS": "*"},
            "Action": [f"SNS:{action}" for action in actions.split()],
            "Resource": topic,
            "Condition": {"StringEquals": {"AWS:SourceOwner": ACCOUNT}},
        }
        head = {"Version": "2008-10-17", "Id": "__default_policy_ID"}
        self.assertEqual(policy, {**head, "Statement": [statement]})

    def test_attributes_read_back(self):
        statement = {"Effect": "Allow", "Principal": "*", "Action": "SNS:Publish", "Resource": "*"}
        documents = {
            "Policy": {"Version": "2012-10-17", "Statement": [statement]},
            "DeliveryPolicy": {"http": {"defaultHealthyRetryPolicy": DEFAULT_RETRIES}},
        }
        plain = {
            "DisplayName": "Orders & <more>",
            "MaximumMessageSize": "1024",
            "SignatureVersion": "2",
            "TracingConfig": "Active",
            "KmsMasterKeyId": "alias/k",
        }
        for protocol in ("HTTP", "SQS", "Lambda", "Firehose", "Application"):
            plain[f"{protocol}SuccessFeedbackRoleArn"] = "arn:aws:iam::123456789012:role/a"
            plain[f"{protocol}FailureFeedbackRoleArn"] = "arn:aws:iam::123456789012:role/b"
            plain[f"{protocol}SuccessFeedbackSampleRate"] = "50"
        created, changed = create_topic(**documents, **plain), create_topic()
        for name, value in {**documents, **plain}.items():
            set_topic(changed, name, value)
        for topic in (created, changed):
            found = topic_attributes(topic)
            self.assert_contains(found, **plain)
            self.assertEqual({name: json.loads(found[name]) for name in documents}, documents)
        for name in ("DeliveryPolicy", "KmsMasterKeyId"):
            set_topic(changed, name, "")
            self.assertNotIn(name, topic_attributes(changed))

    def test_invalid_attributes(self):
        topic = create_topic()
        before = topic_attributes(topic)
        for name, value in [
            ("Policy", "{"),
            ("DeliveryPolicy", "{"),
            ("MaximumMessageSize", 1023),
            ("MaximumMessageSize", 1048577),
            ("SignatureVersion", 3),
            ("TracingConfig", "Off"),
            ("ContentBasedDeduplication", True),
            ("FifoThroughputScope", "MessageGroup"),
            ("ArchivePolicy", {"MessageRetentionPeriod": "30"}),
        ]:
            self.refused(INVALID, name, set_topic, topic, name, value)
            self.refused(INVALID, name, create_topic, **{name: value})
        for name in ("FifoTopic", "Owner", "Colour"):
            self.refused(INVALID, "AttributeName", set_topic, topic, name, True)
        self.assertEqual(topic_attributes(topic), before)

    def test_tags(self):
        topic = sns.create_topic(Name=unique(), Tags=tag_list(a="1", A=""))["TopicArn"]

        def tag(tags):
            sns.tag_resource(ResourceArn=topic, Tags=tags)

        longest = {"k" * 128: "v" * 256}
        tag(tag_list(a="é 2", b="3", **longest))
        sns.untag_resource(ResourceArn=topic, TagKeys=["b", "missing"])
        self.refused(INVALID, "Duplicated keys are not allowed.", tag, tag_list(c="1") * 2)
        self.refused("TagLimitExceeded", "", tag, tag_list(**{f"t{i}": "" for i in range(48)}))
        self.assertEqual(tags_of(topic), {"a": "é 2", "A": "", **longest})
        tag(tag_list(a="3", **{f"t{i}": "" for i in range(47)}))
        self.assertEqual(len(tags_of(topic)), 50)

    def test_permissions_edit_the_policy(self):
        topic = create_topic()

        def statements():
            return json.loads(topic_attributes(topic)["Policy"])["Statement"]

        def add(label, accounts, actions):
            params = {"Label": label, "AWSAccountId": accounts, "ActionName": actions}
            sns.add_permission(TopicArn=topic, **params)

        (default,) = statements()
        accounts = ["111111111111", "222222222222"]
        roots = [f"arn:aws:iam::{account}:root" for account in accounts]
        add("one", accounts[:1], ["Publish"])
        add("two", accounts, ["Subscribe", "Receive"])
        self.refused(INVALID, "Statement already exists", add, "one", accounts, ["Publish"])
        self.refused(INVALID, "action out of service scope!", add, "x", accounts, ["Fly"])
        allow = {"Effect": "Allow", "Resource": topic}
        one = {**allow, "Sid": "one", "Principal": {"AWS": roots[0]}, "Action": "SNS:Publish"}
        actions = ["SNS:Subscribe", "SNS:Receive"]
        two = {**allow, "Sid": "two", "Principal": {"AWS": roots}, "Action": actions}
        self.assertEqual(statements(), [default, one, two])
        for label in ("one", "unknown"):
            sns.remove_permission(TopicArn=topic, Label=label)
        self.assertEqual(statements(), [default, two])

    def test_lists_have_pages_of_100(self):
        topics = [create_topic() for _ in range(101)]
        subscriptions = [subscribe(topics[0], missing("sqs")) for _ in range(101)]
        own = {"TopicArn": topics[0]}
        other = subscribe(topics[1], missing("sqs"))
        for action, field, key, params, expected in [
            ("list_topics", "Topics", "TopicArn", {}, topics),
            ("list_subscriptions", "Subscriptions", "SubscriptionArn", {}, [other, *subscriptions]),
            ("list_subscriptions_by_topic", "Subscriptions", "SubscriptionArn", own, subscriptions),
        ]:
            with self.subTest(action):
                pages = pages_of(action, field, **params)
                self.assertEqual({len(page) for page in pages[:-1]}, {100})
                listed = [entry[key] for page in pages for entry in page]
                self.assertCountEqual([item for item in listed if item in expected], expected)
                self.assertEqual(getattr(sns, action)(NextToken="", **params)[field], pages[0])
        self.assertNotIn(other, listed)

    def test_other_features_are_refused(self):
        topic = create_topic()
        protection = {"ResourceArn": topic, "DataProtectionPolicy": '{"Name": "p"}'}
        for call, params in [
            (sns.get_sms_attributes, {}),
            (sns.list_phone_numbers_opted_out, {}),
            (sns.list_platform_applications, {}),
            (sns.put_data_protection_policy, protection),
        ]:
            self.refused("InvalidAction", "", call, **params)
        found = sns.get_data_protection_policy(ResourceArn=topic)
        self.assertFalse(found.get("DataProtectionPolicy"))
        for protocol in ("email", "email-json", "sms", "lambda", "firehose", "application"):
            self.refused(INVALID, protocol, subscribe, topic, "a@example.org", protocol)
        for name in ("ReplayPolicy", "SubscriptionRoleArn"):
            self.refused(INVALID, name, subscribe, topic, missing("sqs"), **{name: {"a": "b"}})
        self.refused(INVALID, "PhoneNumber", sns.publish, PhoneNumber="+15555550100", Message="m")
        protected = {"Name": unique(), "DataProtectionPolicy": '{"Name": "p"}'}
        self.refused(INVALID, "DataProtectionPolicy", sns.create_topic, **protected)


class Identity(Case):
    def test_the_caller_is_its_key(self):
        key = os.environ["AWS_ACCESS_KEY_ID"]
        found = boto3.client("sts", endpoint_url=ENDPOINT).get_caller_identity()
        user = f"arn:aws:iam::{ACCOUNT}:user/{key}"
        self.assert_contains(found, Account=ACCOUNT, UserId=key, Arn=user)
        subscription = subscribe(create_topic(), missing("sqs"))
        self.assertEqual(subscription_attributes(subscription)["SubscriptionPrincipal"], user)

    def test_a_topic_keeps_the_arn_of_its_creation(self):
        name, far = unique(), boto3.client("sns", endpoint_url=ENDPOINT, region_name="ap-south-1")
        topic = far.create_topic(Name=name)["TopicArn"]
        self.assertEqual(topic, f"arn:aws:sns:ap-south-1:{ACCOUNT}:{name}")
        alias = f"arn:aws:sns:us-east-2:123456789012:{name}"
        url = subscribe_queue(alias, RawMessageDelivery=False)
        publish(alias)
        (listed,) = subscriptions_of(alias)
        for found in (
            sns.create_topic(Name=name),
            topic_attributes(alias),
            listed,
            subscription_attributes(listed["SubscriptionArn"]),
            *envelopes(url),
        ):
            self.assertEqual(found["TopicArn"], topic)
        self.assertTrue(listed["SubscriptionArn"].startswith(f"{topic}:"), listed)
        self.assertIn({"TopicArn": topic}, sum(pages_of("list_topics", "Topics"), []))

    def test_the_arn_of_a_queue_reads_back_as_written(self):
        topic, url, target = create_topic(), create(), create()
        endpoint, dead = (
            f"arn:aws:sqs:us-east-2:123456789012:{name_of(arn(each))}" for each in (url, target)
        )
        policy = {"deadLetterTargetArn": dead, "maxReceiveCount": 3}
        found = attributes(create(RedrivePolicy=policy))
        self.assertEqual(json.loads(found["RedrivePolicy"]), policy)
        policy = {"deadLetterTargetArn": dead}
        subscription = subscribe(topic, endpoint, RawMessageDelivery=True, RedrivePolicy=policy)
        found = subscription_attributes(subscription)
        self.assertEqual(json.loads(found["RedrivePolicy"]), policy)
        for entry in (found, *subscriptions_of(topic)):
            self.assertEqual(entry["Endpoint"], endpoint)
        publish(topic)
        self.assertEqual(bodies(drain(url)), ["m"])


class Subscriptions(Case):
    def test_subscribe_read_and_unsubscribe(self):
        topic, url = create_topic(), create()
        reply = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn(url))
        subscription = reply["SubscriptionArn"]
        self.assertEqual(subscription, f"{topic}:{uuid.UUID(name_of(subscription))}")
        entry = {"SubscriptionArn": subscription, "TopicArn": topic, "Owner": ACCOUNT}
        entry |= {"Protocol": "sqs", "Endpoint": arn(url)}
        self.assertEqual(subscriptions_of(topic), [entry])
        found = subscription_attributes(subscription)
        del found["SubscriptionPrincipal"]
        entry |= {"PendingConfirmation": "false", "ConfirmationWasAuthenticated": "true"}
        self.assertEqual(found, {**entry, "RawMessageDelivery": "false"})
        self.assertEqual(topic_attributes(topic)["SubscriptionsConfirmed"], "1")
        for _ in range(2):
            sns.unsubscribe(SubscriptionArn=subscription)
        publish(topic)
        self.assertEqual((subscriptions_of(topic), drain(url)), ([], []))
        gone = ("NotFound", "Subscription does not exist")
        self.refused(*gone, subscription_attributes, subscription)
        self.refused(*gone, set_subscription, subscription, "RawMessageDelivery", True)

    def test_a_repeated_subscription_compares_only_what_it_names(self):
        topic, endpoint, policy = create_topic(), arn(create()), {"k": ["v"]}
        subscription = subscribe(topic, endpoint, FilterPolicy=policy)
        for same in [
            {},
            {"FilterPolicy": policy},
            {"RawMessageDelivery": False},
            {"FilterPolicyScope": "MessageAttributes"},
        ]:
            self.assertEqual(subscribe(topic, endpoint, **same), subscription)
        text = "Attributes Reason: Subscription already exists with different attributes"
        for other in [
            {"FilterPolicy": {"k": ["w"]}},
            {"RawMessageDelivery": True},
            {"FilterPolicyScope": "MessageBody"},
        ]:
            self.refused(INVALID, text, subscribe, topic, endpoint, **other)

    def test_attributes_are_set_and_removed(self):
        subscription = subscribe(create_topic(), arn(create()))
        policy, redrive = '{"k":["v"]}', f'{{"deadLetterTargetArn":"{arn(create())}"}}'
        unfiltered = {"FilterPolicy": None, "FilterPolicyScope": None}
        for name, value, expected in [
            ("RawMessageDelivery", "TRUE", {"RawMessageDelivery": "true"}),
            ("RawMessageDelivery", "False", {"RawMessageDelivery": "false"}),
            ("FilterPolicy", policy, {"FilterPolicyScope": "MessageAttributes"}),
            ("FilterPolicy", "", unfiltered),
            ("FilterPolicyScope", "MessageBody", unfiltered),
            ("FilterPolicy", policy, {"FilterPolicy": policy, "FilterPolicyScope": "MessageBody"}),
            ("FilterPolicy", "{}", unfiltered),
            ("RedrivePolicy", redrive, {"RedrivePolicy": redrive}),
        ]:
            with self.subTest(name=name, value=value):
                set_subscription(subscription, name, value)
                self.assert_contains(subscription_attributes(subscription), **expected)
        sns.set_subscription_attributes(SubscriptionArn=subscription, AttributeName="RedrivePolicy")
        self.assertNotIn("RedrivePolicy", subscription_attributes(subscription))

    def test_invalid_attributes_and_endpoints(self):
        topic = create_topic()
        subscription, other = subscribe(topic, arn(create())), arn(create())
        for name, value in [
            ("RawMessageDelivery", "yes"),
            ("FilterPolicy", "{"),
            ("FilterPolicyScope", "Headers"),
            ("RedrivePolicy", "{"),
            ("RedrivePolicy", {"deadLetterTargetArn": "orders"}),
        ]:
            text = f"Invalid parameter: {name}: "
            self.refused(INVALID, text, set_subscription, subscription, name, value)
            text = f"Invalid parameter: Attributes Reason: {name}: "
            self.refused(INVALID, text, subscribe, topic, other, **{name: value})
        self.refused(INVALID, "AttributeName", set_subscription, subscription, "Colour", "red")
        for text, endpoint, protocol in [
            ("SQS endpoint ARN", "orders", "sqs"),
            ("SQS endpoint ARN", create(), "sqs"),
            ("FIFO", arn(create(FifoQueue=True)), "sqs"),
            ("", "http://127.0.0.1:9/", "https"),
            ("", "https://127.0.0.1:9/", "http"),
            ("", other, "pigeon"),
        ]:
            self.refused(INVALID, text, subscribe, topic, endpoint, protocol)
        self.assertEqual(len(subscriptions_of(topic)), 1)

    def test_a_queue_gets_only_what_is_published_while_it_exists(self):
        topic, endpoint = create_topic(), missing("sqs")
        subscribe(topic, endpoint, RawMessageDelivery=True)
        for _ in range(2):
            publish(topic, "old")
            url = sqs.create_queue(QueueName=name_of(endpoint))["QueueUrl"]
            publish(topic, "new")
            self.assertEqual(bodies(drain(url)), ["new"])
            sqs.delete_queue(QueueUrl=url)

    def test_a_missing_queue_makes_dead_letters(self):
        for is_raw in (True, False):
            topic, target = create_topic(), create()
            given = {"RawMessageDelivery": is_raw, "FilterPolicy": {"k": ["v"]}}
            given["RedrivePolicy"] = {"deadLetterTargetArn": arn(target)}
            subscribe(topic, missing("sqs"), **given)
            publish(topic, "filtered", **with_attributes(k="w"))
            sent = publish(topic, "dead", **with_attributes(k="v"))
            dead = receive_one(target)
            if is_raw:
                self.assert_contains(dead, Body="dead", **with_attributes(k="v"))
            else:
                envelope = json.loads(dead["Body"])
                self.assert_contains(envelope, Message="dead", MessageId=sent["MessageId"])
                self.assertNotIn("MessageAttributes", dead)
            self.assertEqual((counts(target), len(subscriptions_of(topic))), ([0, 1, 0], 1))


class Publishing(Case):
    def test_the_envelope_and_the_raw_message(self):
        topic = create_topic()
        raw, wrapped = subscribe_queue(topic), subscribe_queue(topic, RawMessageDelivery=False)
        text, given = ' <é> &amp; "\\\n\t😀+%20 ', with_attributes(s="é", n=3, b=b"\0\xff", a=[1])
        given["MessageAttributes"]["t"] = {"DataType": "Number.float", "StringValue": "1.5"}
        sent = sns.publish(TargetArn=topic, Message=text, Subject="Subject", **given)
        self.assertEqual(sent["MessageId"], str(uuid.UUID(sent["MessageId"])))
        self.assertNotIn("SequenceNumber", sent)
        (message,) = drain(raw)
        self.assert_contains(message, Body=text, **given)
        (message,) = drain(wrapped)
        self.assertNotIn("MessageAttributes", message)
        self.assertNotEqual(message["MessageId"], sent["MessageId"])
        self.assertEqual(message["MD5OfBody"], hashlib.md5(message["Body"].encode()).hexdigest())
        envelope = json.loads(message["Body"])
        timestamp = envelope.pop("Timestamp")
        self.assertRegex(timestamp, r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$")
        published = datetime.datetime.strptime(timestamp, "%Y-%m-%dT%H:%M:%S.%f%z")
        self.assertAlmostEqual(published.timestamp(), time.time(), delta=60)
        self.assertRegex(envelope.pop("UnsubscribeURL"), r"/\?Action=Unsubscribe&SubscriptionArn=")
        for name in SIGNATURE_FIELDS:
            del envelope[name]
        expected = {"Type": "Notification", "MessageId": sent["MessageId"], "TopicArn": topic}
        expected["MessageAttributes"] = {
            "s": {"Type": "String", "Value": "é"},
            "n": {"Type": "Number", "Value": "3"},
            "b": {"Type": "Binary", "Value": "AP8="},
            "a": {"Type": "String.Array", "Value": "[1]"},
            "t": {"Type": "Number.float", "Value": "1.5"},
        }
        self.assertEqual(envelope, {**expected, "Subject": "Subject", "Message": text})
        publish(topic, "\x01")
        (envelope,) = envelopes(wrapped)
        self.assertEqual(envelope["Message"], "\x01")
        self.assertFalse({"Subject", "MessageAttributes"} & set(envelope))

    def test_signatures(self):
        for version, given in [("1", {}), ("2", {"SignatureVersion": 2})]:
            topic = create_topic(**given)
            url = subscribe_queue(topic, RawMessageDelivery=False)
            for params in [{}, {"Subject": 'a "subject"', **with_attributes(k="v")}]:
                with self.subTest(version=version, params=params):
                    publish(topic, 'é "\\\n😀', **params)
                    (envelope,) = envelopes(url)
                    self.assert_signed(envelope, version)

    def test_many_attributes_are_delivered(self):
        topic, given = create_topic(), with_attributes(**{f"a{i}": i for i in range(20)})
        raw, wrapped = subscribe_queue(topic), subscribe_queue(topic, RawMessageDelivery=False)
        publish(topic, **given)
        self.assertEqual(len(envelopes(wrapped)[0]["MessageAttributes"]), 20)
        self.assert_contains(drain(raw)[0], **given)

    def test_the_group_and_the_trace_pass_and_the_delay_of_the_queue_applies(self):
        topic, traced = create_topic(), boto3.client("sns", endpoint_url=ENDPOINT)
        add_header = lambda request, **_: request.headers.add_header("X-Amzn-Trace-Id", TRACE)
        traced.meta.events.register("before-sign.sns", add_header)
        urls = [subscribe_queue(topic, RawMessageDelivery=is_raw) for is_raw in (True, False)]
        late, soon = (subscribe_queue(topic, create(DelaySeconds=delay)) for delay in (900, 1))
        traced.publish(TopicArn=topic, Message="m", MessageGroupId="tenant")
        entry = {"Id": "1", "Message": "m", "MessageGroupId": "tenant"}
        traced.publish_batch(TopicArn=topic, PublishBatchRequestEntries=[entry])
        self.assertEqual((receive(late), counts(late)), ([], [0, 0, 2]))
        for url in [*urls, soon] * 2:
            found = receive_one(url)["Attributes"]
            self.assert_contains(found, MessageGroupId="tenant", AWSTraceHeader=TRACE)

    def test_message_structure(self):
        topic = create_topic()
        raw, wrapped = subscribe_queue(topic), subscribe_queue(topic, RawMessageDelivery=False)
        for structure, expected in [
            ({"default": "d", "sqs": "q", "http": "h"}, "q"),
            ({"default": "d", "http": "h", "unknown": "u"}, "d"),
            ({"default": "d", "sqs": {"not": "a text"}}, "d"),
        ]:
            with self.subTest(structure):
                publish(topic, json.dumps(structure), MessageStructure="json")
                found = [envelope["Message"] for envelope in envelopes(wrapped)]
                self.assertEqual(found + bodies(drain(raw)), [expected] * 2)

    def test_sizes(self):
        for given in [{}, {"MaximumMessageSize": 1024}, {"MaximumMessageSize": 1048576}]:
            with self.subTest(given):
                topic, limit = create_topic(**given), given.get("MaximumMessageSize", 262144)
                url = subscribe_queue(topic)
                # The attribute has 8 bytes: its name, its type and its value.
                text, params = "é" * (limit // 2 - 4), with_attributes(k="v")
                publish(topic, text, Subject="s" * 99, **params)
                self.assertTrue(bodies(drain(url)) == [text])
                self.refused(INVALID, "Message too long", publish, topic, text + "x", **params)
                half = {"Message": "x" * (limit // 2)}
                self.assertEqual(len(publish_batch(topic, half, half)["Successful"]), 2)
                self.refused("BatchRequestTooLong", "", publish_batch, topic, half, half, {})

    def test_invalid_messages(self):
        topic = create_topic()
        url = subscribe_queue(topic)
        for text, params in [
            ("Empty message", {"Message": ""}),
            ("Subject", {"Subject": ""}),
            ("Subject", {"Subject": "s" * 101}),
            ("Subject", {"Subject": "a\nb"}),
            ("MessageGroupId", {"MessageGroupId": "a b"}),
            ("MessageGroupId", {"MessageGroupId": "g" * 129}),
        ]:
            self.refused(INVALID, text, publish, topic, **params)

        def attribute(name="k", kind="String", **value):
            value = value or {"StringValue": "1"}
            return {"MessageAttributes": {name: {"DataType": kind, **value}}}

        names = ["a b", "é", ".a", "a.", "a..b", "AWS.a", "Amazon.a", "a" * 257]
        structures = ["{", "[]", '{"sqs": "q"}', '{"default": 1}']
        # Each of these fails a whole batch, too.
        for code, text, params in [
            *[(BAD_VALUE, "", attribute(name)) for name in names],
            *[(BAD_VALUE, "", attribute(kind=kind)) for kind in ("Text", "String.", "Strings")],
            (BAD_VALUE, "", attribute(StringValue="")),
            (BAD_VALUE, "", attribute(BinaryValue=b"1")),
            (BAD_VALUE, "", attribute(kind="Binary")),
            (BAD_VALUE, "", attribute(kind="Number", StringValue="one")),
            (INVALID, "MessageDeduplicationId", {"MessageDeduplicationId": "d"}),
            *[
                (INVALID, "Message Structure - ", {"Message": text, "MessageStructure": "json"})
                for text in structures
            ],
        ]:
            self.refused(code, text, publish, topic, **params)
            self.refused(code, text, publish_batch, topic, {}, params)
        config = Config(parameter_validation=False)
        unchecked = boto3.client("sns", endpoint_url=ENDPOINT, config=config)
        untyped = {"Message": "m", "MessageAttributes": {"k": {"StringValue": "v"}}}
        self.refused("ValidationError", "", unchecked.publish, TopicArn=topic, **untyped)
        self.assertEqual(drain(url), [])
        publish(topic, **attribute("a-b_c.D" + "e" * 249))

    def test_invalid_batches(self):
        topic = create_topic()
        url = subscribe_queue(topic)
        for code, entries in [
            ("EmptyBatchRequest", []),
            ("TooManyEntriesInBatchRequest", [{}] * 11),
            ("BatchEntryIdsNotDistinct", [{"Id": "a"}] * 2),
            ("InvalidBatchEntryId", [{}, {"Id": "a.b"}]),
            ("InvalidBatchEntryId", [{}, {"Id": "a" * 81}]),
        ]:
            self.refused(code, "", publish_batch, topic, *entries)
        self.assertEqual(drain(url), [])
        sent = publish_batch(topic, {"Subject": "s" * 101}, {"Id": "a" * 80, "Message": "good"})
        (failed,) = sent["Failed"]
        self.assert_contains(failed, Id="0", Code=INVALID, SenderFault=True)
        self.assertEqual([entry["Id"] for entry in sent["Successful"]], ["a" * 80])
        self.assertEqual(bodies(drain(url)), ["good"])

    def test_unmatched_messages_do_not_fail_their_batch(self):
        topic = create_topic()
        self.assertIn("MessageId", publish(topic, "no subscriber"))
        wanted = [[1, 4, 9], [4, 5]]
        urls = [
            subscribe_queue(topic, RawMessageDelivery=False, FilterPolicy={"n": numbers})
            for numbers in wanted
        ]
        entries = [{"Message": str(n), **with_attributes(n=n)} for n in range(10)]
        sent = publish_batch(topic, *entries)
        ids = {int(entry["Id"]): entry["MessageId"] for entry in sent["Successful"]}
        self.assertEqual((len(set(ids.values())), sent["Failed"]), (10, []))
        for url, numbers in zip(urls, wanted):
            found = [(envelope["Message"], envelope["MessageId"]) for envelope in envelopes(url)]
            self.assertCountEqual(found, [(str(n), ids[n]) for n in numbers])


# The rules of one key, the values that they accept, and values that they do not accept.
RULES = [
    (["north", "south"], ["north", "south", ["x", "south"]], ["North", "nort", ["x"], []]),
    (["7"], ["7"], [7]),
    ([7], [7, 7.0, [1, 7]], ["7", 7.00001, -7]),
    ([True], [True], [False, "true", 1]),
    ([False], [False], [True, None, 0]),
    ([None], [None], ["null", False, 0]),
    ([{"prefix": "1é"}], ["1é", "1és", ["x", "1és"]], ["1É", "x1é", "1"]),
    ([{"prefix": "1"}, {"suffix": "1"}], ["12", "21"], [12, 21, "212"]),
    ([{"suffix": ".png"}], ["a.png", ".png"], ["a.PNG", "a.png2", "apng"]),
    ([{"equals-ignore-case": "North"}], ["north", "NORTH"], ["northern"]),
    ([{"prefix": {"equals-ignore-case": "No"}}], ["north", "NO"], ["ano"]),
    ([{"suffix": {"equals-ignore-case": "Th"}}], ["north", "TH"], ["the"]),
    ([{"wildcard": "a*b*c"}], ["abc", "a-b-c", "abcbc"], ["ab", "abcd", "xabc", "ABC"]),
    ([{"wildcard": "*.*.*"}], ["..", "a.b.c.d"], ["a.b", 1.5]),
    ([{"wildcard": "ab*ba"}], ["abba"], ["aba"]),
    ([{"wildcard": "a\\*\\\\*"}], ["a*\\", "a*\\b"], ["ab\\", "a*"]),
    ([{"anything-but": "a"}], ["b", "A", 1, ["a", "b"]], ["a", ["a"], []]),
    ([{"anything-but": 1}], [2, "x"], [1, 1.0]),
    ([{"anything-but": ["a", "b"]}], ["c", ["a", "c"]], ["a", "b", ["a", "b"]]),
    ([{"anything-but": [1, 2]}], [3, [1, 3]], [1, 2, [1, 2]]),
    ([{"anything-but": {"prefix": "a"}}], ["ba"], ["a", "ab"]),
    ([{"anything-but": {"suffix": "a"}}], ["ab"], ["a", "ba"]),
    ([{"anything-but": {"wildcard": "a*c"}}], ["ab"], ["ac", "abc"]),
    ([{"anything-but": {"equals-ignore-case": "a"}}], ["b"], ["a", "A"]),
    ([{"numeric": ["=", 301.5]}], [301.5, [1, 301.5]], [301, "301.5", 301.50001]),
    ([{"numeric": ["<", 0]}], [-0.00001, -(10**9)], [0, 1]),
    ([{"numeric": ["<=", 0]}], [0, -1], [0.00001, False]),
    ([{"numeric": [">", 9]}], [10, 10**9], [9, "10"]),
    ([{"numeric": [">=", -1.5]}], [-1.5, 0], [-1.6, None]),
    ([{"numeric": [">", 0, "<=", 5]}], [0.1, 5, [9, 3]], [0, 5.1, [0, 9]]),
    ([{"numeric": [">=", 0, "<", 5]}], [0, 4.99999], [-1, 5]),
    ([{"cidr": "192.0.2.0/25"}], ["192.0.2.0", "192.0.2.127"], ["192.0.2.128", "::1", "x", 1]),
    ([{"cidr": "2001:db8::/32"}], ["2001:db8::1", "2001:DB8:f::"], ["2001:db9::", "192.0.2.1"]),
    ([{"exists": True}], ["a", 0, False, ["a"]], []),
    (["a", {"prefix": "b"}, {"numeric": [">", 1]}], ["a", "bc", 2], ["ab", 1]),
]
# A policy, the documents that it accepts, and documents that it does not accept.
FLAT_POLICIES = [
    ({"a": [1], "b": [2]}, [{"a": 1, "b": 2, "c": 3}], [{"a": 1}, {"A": 1, "b": 2}]),
    ({"a": [{"exists": False}]}, [{"b": 1}], [{"a": 1}, {"a": "x", "b": 1}]),
    ({"a": [{"exists": False}, "x"]}, [{"b": 1}, {"a": "x"}], [{"a": "y"}]),
    (
        {"a": [1], "$or": [{"b": [2]}, {"c": [3], "d": [4]}]},
        [{"a": 1, "b": 2}, {"a": 1, "c": 3, "d": 4}, {"a": 1, "b": 2, "c": 3, "d": 4}],
        [{"a": 1}, {"b": 2}, {"a": 1, "c": 3}],
    ),
    (
        {"$or": [{"a": [1]}, {"b": [2], "$or": [{"c": [3]}, {"d": [4]}]}]},
        [{"a": 1}, {"b": 2, "c": 3}, {"b": 2, "d": 4}],
        [{"b": 2}, {"c": 3, "d": 4}],
    ),
    ({"a": [1, 2], "$or": [{"a": [2]}, {"b": [3]}]}, [{"a": 2}, {"a": 1, "b": 3}], [{"a": 1}]),
]
AT_A_PATH = [{"a": {"b": 1}}, {"a.b": 1}, {"a": [{"b": 2}, {"b": 1}]}, {"a": [[{"b": [[1]]}]]}]
OFF_THE_PATH = [{"a": 1}, {"b": 1}, {"a": {"b": {"c": 1}}}, {"a": []}, {"x": {"a": {"b": 1}}}]
# Here a text is the body itself.
BODY_POLICIES = [
    ({"a": {"b": [1]}}, AT_A_PATH, OFF_THE_PATH),
    ({"a.b": [1]}, AT_A_PATH, OFF_THE_PATH),
    ({"a": {"b": [{"exists": True}]}}, AT_A_PATH, [*OFF_THE_PATH, {"a": {"b": None}}]),
    ({"a": {"b": [{"exists": False}]}}, [{"x": 1}, {"a": {"c": 1}}], AT_A_PATH),
    ({"a": {"$or": [{"b": [1]}, {"c": [2]}]}}, [{"a": {"b": 1}}, {"a": {"c": 2}}], [{"c": 2}]),
    ({"a": {"b": [1], "c": [2]}}, [{"a": [{"b": 1}, {"c": 2}]}], [{"a": [{"b": 1}]}]),
    ({"a": [100]}, ['{"a": 1e2}', ' {"\\u0061" : 100.00} '], ['{"a": 100', '[{"a": 100}]']),
    ({"a": [{"exists": False}]}, [{"b": 1}], ["text", "1", '"a"', "null", "[]"]),
    ({"$or": ["x", "y"]}, [{"$or": "x"}], [{"x": "y"}]),
    ({"$or": [{"prefix": "x"}, {"suffix": "y"}]}, [{"$or": "xa"}], [{"prefix": "x"}]),
]


class Filters(Case):
    def check(self, scope, table, params_of):
        topic, url = create_topic(), create()
        subscription = subscribe(topic, arn(url), RawMessageDelivery=True, FilterPolicyScope=scope)
        for policy, accepted, others in table:
            with self.subTest(policy):
                set_subscription(subscription, "FilterPolicy", policy)
                publish_batch(topic, *[params_of(document) for document in accepted + others])
                expected = [params_of(document)["Message"] for document in accepted]
                self.assertCountEqual(bodies(drain(url)), expected)

    def common_table(self):
        """A message without the key fails each row of RULES, too."""
        documents = lambda values: [{"k": value} for value in values]
        return FLAT_POLICIES + [
            ({"k": rules}, documents(accepted), [*documents(others), {"other": "a"}])
            for rules, accepted, others in RULES
        ]

    def test_attributes(self):
        table = self.common_table() + [
            ({"k": [{"exists": False}]}, [{"k": b"binary", "other": 1}], [{}]),
            ({"k": ["a", "YQ==", {"exists": True}]}, [], [{"k": b"a"}]),
            ({"a.b": [1]}, [{"a.b": 1}], [{"a": 1}]),
            ({"k": ["a"]}, [], [{"k": '["a"]'}]),
        ]
        params_of = lambda document: {"Message": repr(document), **with_attributes(**document)}
        self.check("MessageAttributes", table, params_of)

    def test_bodies(self):
        table = self.common_table() + BODY_POLICIES
        self.check("MessageBody", table, lambda document: {"Message": text_of(document)})

    def test_a_policy_sees_only_its_scope_until_it_is_removed(self):
        topic, url = create_topic(), create()
        subscription = subscribe(topic, arn(url), RawMessageDelivery=True)
        for name, value, expected in [
            ("FilterPolicy", {"k": ["v"]}, ["attribute"]),
            ("FilterPolicyScope", "MessageBody", ['{"k": "v"}']),
            ("FilterPolicy", {}, ["attribute", '{"k": "v"}']),
        ]:
            set_subscription(subscription, name, value)
            publish(topic, "attribute", **with_attributes(k="v"))
            publish(topic, '{"k": "v"}')
            self.assertCountEqual(bodies(drain(url)), expected)

    def test_invalid_policies(self):
        rules = [
            ["a"],
            {},
            {"prefix": "a", "suffix": "b"},
            {"contains": "a"},
            *[{operator: 1} for operator in ("prefix", "suffix", "equals-ignore-case", "wildcard")],
            *[{"wildcard": pattern} for pattern in ("a**", "*a*b*c*")],
            *[{"anything-but": operand} for operand in ([], None, {"numeric": [">", 1]})],
            *[{"cidr": block} for block in (1, "192.0.2.0", "192.0.2.0/33", "x/8")],
            {"exists": "true"},
            *[{"numeric": operand} for operand in (1, [], [">"], ["!=", 1], [">", "1"])],
            {"numeric": ["<", 5, ">", 1]},
            {"numeric": [">", 5, "<", 5]},
            {"numeric": [">", 1, ">", 5]},
            {"numeric": ["=", 1, "<", 5]},
            {"numeric": [">", 1, "<", 5, "<", 6]},
        ]
        policies = ["{", "[]", {"k": "v"}, {"k": 1}, {"k": []}, *[{"k": [rule]} for rule in rules]]
        nested, topic = {"a": {"b": [1]}}, create_topic()
        self.refused(INVALID, "nest", subscribe, topic, missing("sqs"), FilterPolicy=nested)
        for scope in ("MessageAttributes", "MessageBody"):
            subscription = subscribe(topic, missing("sqs"), FilterPolicyScope=scope)
            for policy in policies:
                args = (subscription, "FilterPolicy", policy)
                self.refused(INVALID, "Invalid parameter: FilterPolicy: ", set_subscription, *args)
            self.assertNotIn("FilterPolicy", subscription_attributes(subscription))
        set_subscription(subscription, "FilterPolicy", nested)
        args = (subscription, "FilterPolicyScope", "MessageAttributes")
        self.refused(INVALID, "nest", set_subscription, *args)

    def test_limits_of_a_policy(self):
        subscription = subscribe(create_topic(), missing("sqs"), FilterPolicyScope="MessageBody")
        rules = lambda count: list(range(count))
        # A policy for a number, and the greatest number for which it is accepted.
        for policy_for, most in [
            (lambda n: {f"k{i}": [1] for i in range(n)}, 5),
            (lambda n: {"a": rules(n)}, 150),
            (lambda n: {"a": rules(5), "b": rules(5), "c": rules(n)}, 6),
            (lambda n: {"a": {"b": rules(n)}}, 75),
            (lambda n: {"a": rules(n), "$or": [{"b": [1]}, {"c": [1, 2]}]}, 50),
            (lambda n: {"a": ["x" * (n * 100_000)]}, 2),
        ]:
            with self.subTest(most):
                set_subscription(subscription, "FilterPolicy", policy_for(most))
                args = (subscription, "FilterPolicy", policy_for(most + 1))
                self.refused(INVALID, "FilterPolicy", set_subscription, *args)

    def test_a_topic_has_at_most_200_policies(self):
        topic, policy = create_topic(), {"k": [1]}
        self.addCleanup(sns.delete_topic, TopicArn=topic)
        filtered = [subscribe(topic, missing("sqs"), FilterPolicy=policy) for _ in range(200)]
        plain, full = subscribe(topic, missing("sqs")), ("FilterPolicyLimitExceeded", "")
        self.refused(*full, subscribe, topic, missing("sqs"), FilterPolicy=policy)
        self.refused(*full, set_subscription, plain, "FilterPolicy", policy)
        set_subscription(filtered[0], "FilterPolicy", {"k": [2]})
        sns.unsubscribe(SubscriptionArn=filtered[0])
        set_subscription(plain, "FilterPolicy", policy)


def fifo_ids(group, deduplication_id):
    return {"MessageGroupId": group, "MessageDeduplicationId": deduplication_id}


class Fifo(Case):
    def test_attributes_and_required_parameters(self):
        topic = create_topic(FifoTopic=True)
        url = subscribe_queue(topic)
        found = topic_attributes(topic)
        self.assert_contains(found, FifoTopic="true", ContentBasedDeduplication="false")
        for text, params in [
            ("MessageGroupId", {"MessageDeduplicationId": "d"}),
            ("ContentBasedDeduplication", {"MessageGroupId": "g"}),
            ("MessageDeduplicationId", fifo_ids("g", "d" * 129)),
        ]:
            self.refused(INVALID, text, publish, topic, **params)
            self.refused(INVALID, text, publish_batch, topic, fifo_ids("g", "ok"), params)
        self.refused(INVALID, "", subscribe, topic, "http://127.0.0.1:9/", "http")
        self.refused(INVALID, "FifoThroughputScope", set_topic, topic, "FifoThroughputScope", "x")
        changed = {"ContentBasedDeduplication": "true", "FifoThroughputScope": "MessageGroup"}
        for name, value in changed.items():
            set_topic(topic, name, value)
        self.assert_contains(topic_attributes(topic), **changed)
        publish(topic, "first", MessageGroupId="g")
        self.assertEqual(bodies(drain(url)), ["first"])

    def test_what_each_kind_of_queue_receives(self):
        topic = create_topic(FifoTopic=True, ContentBasedDeduplication=True)
        fifo = subscribe_queue(topic, create(FifoQueue=True), RawMessageDelivery=False)
        standard = subscribe_queue(topic)
        for params, expected_id in [
            ({"MessageGroupId": "g", **with_attributes(k="v")}, hashlib.sha256(b"m").hexdigest()),
            (fifo_ids("g", "given"), "given"),
        ]:
            sent = publish(topic, "m", **params)
            (message,) = drain(fifo)
            self.assert_contains(message["Attributes"], **fifo_ids("g", expected_id))
            envelope = json.loads(message["Body"])
            self.assertEqual(list(envelope)[:3], ["Type", "MessageId", "SequenceNumber"])
            self.assert_contains(envelope, Message="m", MessageId=sent["MessageId"])
            self.assertEqual(envelope["SequenceNumber"], sent["SequenceNumber"])
            self.assertFalse(SIGNATURE_FIELDS & set(envelope))
            (message,) = drain(standard)
            self.assert_contains(message["Attributes"], **fifo_ids(None, None))

    def test_a_group_keeps_its_order_through_a_filter(self):
        topic = create_topic(FifoTopic=True)
        url = subscribe_queue(topic, create(FifoQueue=True), FilterPolicy={"rest": [1, 2]})
        entries = [
            {"Message": str(n), **fifo_ids("ab"[n % 2], str(n)), **with_attributes(rest=n % 3)}
            for n in range(30)
        ]
        sent = [publish(topic, **entry) for entry in entries[:10]]
        for batch in (entries[10:20], entries[20:]):
            replies = publish_batch(topic, *batch)["Successful"]
            sent += sorted(replies, key=lambda reply: reply["Id"])
        received = [int(body) for body in bodies(drain(url))]
        for group in (0, 1):
            numbers = [int(reply["SequenceNumber"]) for reply in sent[group::2]]
            self.assertEqual(numbers, sorted(set(numbers)))
            expected = [n for n in range(group, 30, 2) if n % 3]
            self.assertEqual([n for n in received if n % 2 == group], expected)

    def test_the_topic_deduplicates(self):
        for given, expected in [({}, "c"), ({"FifoThroughputScope": "MessageGroup"}, "bce")]:
            with self.subTest(given):
                topic = create_topic(FifoTopic=True, **given)
                first = publish(topic, "before the subscription", **fifo_ids("g", "1"))
                # A standard queue does not deduplicate by itself.
                url = subscribe_queue(topic)
                again = publish(topic, "a", **fifo_ids("g", "1"))
                for name in ("MessageId", "SequenceNumber"):
                    self.assertEqual(again[name], first[name])
                rows = ["bh1", "cg2", "dg2", "eh2"]
                entries = [{"Message": text, **fifo_ids(group, key)} for text, group, key in rows]
                self.assertEqual(len(publish_batch(topic, *entries)["Successful"]), 4)
                self.assertCountEqual(bodies(drain(url)), expected)

    def test_a_dead_letter_keeps_its_group_and_its_deduplication_id(self):
        topic, target = create_topic(FifoTopic=True), create(FifoQueue=True)
        policy = {"deadLetterTargetArn": arn(target)}
        subscribe(topic, missing("sqs", ".fifo"), RawMessageDelivery=True, RedrivePolicy=policy)
        publish(topic, **fifo_ids("g", "d"))
        self.assert_contains(receive_one(target)["Attributes"], **fifo_ids("g", "d"))


class Subscriber(http.server.ThreadingHTTPServer):
    """An HTTP endpoint. It answers with `statuses` in turn, and then with 200."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"])).decode()
            status = self.server.statuses.pop(0) if self.server.statuses else 200
            self.server.requests.put((self.headers, body))
            self.send_response(status)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/hook?a=b"
        self.requests, self.statuses = queue.Queue(), []
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def next_request(self):
        return self.requests.get(timeout=HTTP_DEADLINE_S)

    def next_message(self):
        return json.loads(self.next_request()[1])


class Http(Case):
    def setUp(self):
        self.topic, self.subscriber = create_topic(), Subscriber()
        self.addCleanup(self.subscriber.server_close)
        self.addCleanup(self.subscriber.shutdown)
        self.addCleanup(sns.delete_topic, TopicArn=self.topic)

    def confirmed(self, url=None, authenticate="false", **given):
        subscribe(self.topic, url or self.subscriber.url, "http", **given)
        token = self.subscriber.next_message()["Token"]
        params = {"Token": token, "AuthenticateOnUnsubscribe": authenticate}
        return sns.confirm_subscription(TopicArn=self.topic, **params)["SubscriptionArn"]

    def expect(self, kind, subscription):
        """Checks the headers and the signature of the next request, and returns its message."""
        headers, body = self.subscriber.next_request()
        message = json.loads(body)
        self.assert_contains(message, Type=kind, TopicArn=self.topic)
        expected = {
            "x-amz-sns-message-type": kind,
            "x-amz-sns-message-id": message["MessageId"],
            "x-amz-sns-topic-arn": self.topic,
            "x-amz-sns-subscription-arn": subscription,
            "x-amz-sns-rawdelivery": None,
            "Content-Type": "text/plain; charset=UTF-8",
            "User-Agent": "Amazon Simple Notification Service Agent",
        }
        self.assert_contains(headers, **expected)
        self.assert_signed(message, topic_attributes(self.topic).get("SignatureVersion", "1"))
        return message

    def test_nothing_is_delivered_before_the_confirmation(self):
        topic, params = self.topic, {"Protocol": "http", "Endpoint": self.subscriber.url}
        reply = sns.subscribe(TopicArn=topic, **params)
        self.assertEqual(reply["SubscriptionArn"], "pending confirmation")
        request = self.expect("SubscriptionConfirmation", None)
        self.assertRegex(request["Token"], "^[0-9a-f]+$")
        self.assertEqual(subscriptions_of(topic)[0]["SubscriptionArn"], "PendingConfirmation")
        found = topic_attributes(topic)
        self.assert_contains(found, SubscriptionsPending="1", SubscriptionsConfirmed="0")
        publish(topic, "early")
        wrong = {"TopicArn": topic, "Token": "0" * len(request["Token"])}
        self.refused(INVALID, "Token", sns.confirm_subscription, **wrong)

        replies = [fetch(request["SubscribeURL"]).decode() for _ in range(2)]
        subscription = subscriptions_of(topic)[0]["SubscriptionArn"]
        for reply in replies:
            self.assertIn(f"<SubscriptionArn>{subscription}</SubscriptionArn>", reply)
        found = subscription_attributes(subscription)
        self.assert_contains(found, PendingConfirmation="false", **params)
        self.assertEqual(found["ConfirmationWasAuthenticated"], "false")
        structure = json.dumps({"default": "d", "sqs": "q", "https": "s", "http": "é"})
        sent = publish(topic, structure, MessageStructure="json", Subject="s")
        notification = self.expect("Notification", subscription)
        self.assert_contains(notification, MessageId=sent["MessageId"], Message="é", Subject="s")
        self.assertTrue(self.subscriber.requests.empty())

    def test_a_pending_subscription_is_asked_again_and_cannot_be_removed(self):
        args = (self.topic, self.subscriber.url, "http")
        subscription = subscribe(*args, RawMessageDelivery=True)
        self.expect("SubscriptionConfirmation", None)
        self.assertEqual(subscription_attributes(subscription)["PendingConfirmation"], "true")
        text = "Cannot unsubscribe a subscription that is pending confirmation"
        self.refused(INVALID, text, sns.unsubscribe, SubscriptionArn=subscription)
        self.assertEqual(self.confirmed(), subscription)

    def test_the_url_unsubscribes_and_the_next_one_restores(self):
        set_topic(self.topic, "SignatureVersion", 2)
        subscription = self.confirmed()
        publish(self.topic, "first")
        fetch(self.expect("Notification", subscription)["UnsubscribeURL"])
        farewell = self.expect("UnsubscribeConfirmation", subscription)
        publish(self.topic, "unheard")
        fetch(farewell["SubscribeURL"])
        publish(self.topic, "second")
        self.assertEqual(self.subscriber.next_message()["Message"], "second")

    @unittest.skipUnless(os.environ.get("KEYS_ARE_CHECKED"), "the server accepts unsigned calls")
    def test_other_unsubscribe_urls_need_a_signature(self):
        url = subscribe_queue(self.topic, RawMessageDelivery=False)
        self.confirmed(authenticate="true")
        publish(self.topic)
        for envelope in (*envelopes(url), self.subscriber.next_message()):
            with self.assertRaisesRegex(urllib.error.HTTPError, "403"):
                fetch(envelope["UnsubscribeURL"])
        self.assertEqual(topic_attributes(self.topic)["SubscriptionsConfirmed"], "2")

    @unittest.skipUnless(os.environ.get("KEYS_ARE_CHECKED"), "the server accepts unsigned calls")
    def test_the_arn_alone_cannot_unsubscribe(self):
        self.confirmed()
        publish(self.topic)
        url = self.subscriber.next_message()["UnsubscribeURL"]
        with self.assertRaisesRegex(urllib.error.HTTPError, "403"):
            fetch(url.partition("&Token=")[0])
        fetch(url)

    def test_raw_and_filtered_delivery_with_a_password(self):
        self.confirmed(
            self.subscriber.url.replace("//", "//user:secret@"),
            RawMessageDelivery=True,
            FilterPolicy={"k": ["v"]},
            DeliveryPolicy={"requestPolicy": {"headerContentType": "application/json"}},
        )
        publish(self.topic, "filtered", **with_attributes(k="w"))
        publish(self.topic, '"é"', **with_attributes(k="v"))
        headers, body = self.subscriber.next_request()
        self.assertEqual((body, headers["x-amz-sns-rawdelivery"]), ('"é"', "true"))
        self.assertEqual(headers.get_content_type(), "application/json")
        self.assertEqual(headers["Authorization"], "Basic dXNlcjpzZWNyZXQ=")

    def test_retries_and_dead_letters(self):
        target = create()
        retries = {"minDelayTarget": 1, "maxDelayTarget": 1, "numRetries": 3}
        self.confirmed(
            DeliveryPolicy={"healthyRetryPolicy": {**retries, "numNoDelayRetries": 2}},
            RedrivePolicy={"deadLetterTargetArn": arn(target)},
        )
        for statuses, is_dead, least_s in [
            ([204], False, 0),
            ([500, 429, 200], False, 0),
            ([404], True, 0),
            ([503, 503, 503, 503], True, 0.9),
        ]:
            with self.subTest(statuses):
                self.subscriber.statuses, start = list(statuses), time.monotonic()
                sent = publish(self.topic)["MessageId"]
                for _ in statuses:
                    self.assertEqual(self.subscriber.next_message()["MessageId"], sent)
                self.assertGreaterEqual(time.monotonic() - start, least_s)
                if is_dead:
                    self.assertEqual(json.loads(receive_one(target)["Body"])["MessageId"], sent)
        self.assertEqual((self.subscriber.requests.qsize(), counts(target)), (0, [0, 2, 0]))

    def test_a_publish_outlives_its_topic(self):
        self.confirmed()
        sent = publish(self.topic)
        sns.delete_topic(TopicArn=self.topic)
        self.assertEqual(self.subscriber.next_message()["MessageId"], sent["MessageId"])

    def test_the_effective_policy(self):
        subscription = self.confirmed()
        of_topic, own = ({**DEFAULT_RETRIES, "numRetries": count} for count in (5, 7))
        topic_policy = {"defaultHealthyRetryPolicy": of_topic}
        binding = {**topic_policy, "disableSubscriptionOverrides": True}
        for set_attribute, resource, policy, expected in [
            (set_topic, self.topic, "", DEFAULT_RETRIES),
            (set_topic, self.topic, {"http": topic_policy}, of_topic),
            (set_subscription, subscription, {"healthyRetryPolicy": own}, own),
            (set_topic, self.topic, {"http": binding}, of_topic),
        ]:
            set_attribute(resource, "DeliveryPolicy", policy)
            effective = json.loads(subscription_attributes(subscription)["EffectiveDeliveryPolicy"])
            self.assertEqual(effective["healthyRetryPolicy"], expected)

    def test_invalid_delivery_policies(self):
        subscription = self.confirmed()
        for fault in [
            {"minDelayTarget": 0},
            {"minDelayTarget": 21},
            {"maxDelayTarget": 3601, "numRetries": 0},
            {"numRetries": 101},
            {"numNoDelayRetries": 2, "numMaxDelayRetries": 2},
            {"backoffFunction": "random"},
            {"minDelayTarget": 1201, "maxDelayTarget": 1201},
        ]:
            retries = {**DEFAULT_RETRIES, **fault}
            for set_attribute, resource, policy in [
                (set_subscription, subscription, {"healthyRetryPolicy": retries}),
                (set_topic, self.topic, {"http": {"defaultHealthyRetryPolicy": retries}}),
            ]:
                args = (resource, "DeliveryPolicy", policy)
                self.refused(INVALID, "DeliveryPolicy", set_attribute, *args)


class NothingIsLost(Case):
    ROUNDS = 20

    def with_dead_letters(self, most, **given):
        target = create(**given)
        policy = {"deadLetterTargetArn": arn(target), "maxReceiveCount": most}
        return create(RedrivePolicy=policy, **given), target

    def test_a_short_poll_finds_what_was_just_published(self):
        topic = create_topic()
        url = subscribe_queue(topic)
        for number in range(self.ROUNDS):
            publish(topic, str(number))
            self.assertEqual(bodies(receive(url)), [str(number)])

    def test_a_publish_outlives_its_subscription_and_its_topic(self):
        url = create()
        for _ in range(self.ROUNDS):
            topic = create_topic()
            subscription = subscribe(topic, arn(url))
            publish(topic)
            sns.unsubscribe(SubscriptionArn=subscription)
            subscribe_queue(topic, url)
            publish(topic)
            sns.delete_topic(TopicArn=topic)
        self.assertEqual(counts(url), [2 * self.ROUNDS, 0, 0])

    def test_a_dead_letter_has_arrived_when_the_next_receive_returns(self):
        source, target = self.with_dead_letters(1)
        given = with_attributes(k="v", b=b"\0")
        system = {"MessageSystemAttributes": {"AWSTraceHeader": text_attribute(TRACE)}}
        for _ in range(self.ROUNDS):
            sent = send(source, "m", MessageGroupId="tenant", **given, **system)
            self.assertEqual(bodies(receive(source, VisibilityTimeout=0)), ["m"])
            self.assertEqual(receive(source), [])
            (dead,) = receive(target)
            self.assert_contains(dead, MessageId=sent["MessageId"], **given)
            self.assert_contains(dead["Attributes"], MessageGroupId="tenant", AWSTraceHeader=TRACE)

    def test_a_delete_after_the_last_visibility_timeout_holds(self):
        source, target = self.with_dead_letters(1)
        send(source, "m")
        message = receive_one(source, VisibilityTimeout=1)
        # The wait outlasts the visibility timeout.
        self.assertEqual(receive(target, WaitTimeSeconds=2), [])
        delete(source, message)
        self.assertEqual((receive(source), counts(source), counts(target)), ([], [0] * 3, [0] * 3))

    def test_a_purge_takes_messages_in_flight(self):
        for given in ({}, {"FifoQueue": True, "ContentBasedDeduplication": True}):
            url = create(**given)
            send(url, "in flight", MessageGroupId="g")
            receive_one(url, VisibilityTimeout=600)
            sqs.purge_queue(QueueUrl=url)
            self.assertEqual(counts(url), [0, 0, 0])
            send(url, "next", MessageGroupId="g")
            self.assertEqual(bodies(receive(url)), ["next"])

    def test_a_receipt_handle_has_no_hyphen(self):
        handles = []
        for _ in range(self.ROUNDS):
            url = create()
            entries = [{"Id": str(i), "MessageBody": "m"} for i in range(10)]
            sqs.send_message_batch(QueueUrl=url, Entries=entries)
            handles += [message["ReceiptHandle"] for message in receive(url)]
        self.assertEqual(len(handles), 10 * self.ROUNDS)
        self.assertNotIn("-", "".join(handles))

    def test_a_retried_receive_gets_the_same_messages_and_counts_once(self):
        retrying, replies = boto3.client("sqs", endpoint_url=ENDPOINT), []

        def retry_twice(response, attempts, **_):
            """The SDK repeats the header amz-sdk-invocation-id, as after a lost reply."""
            replies.append(response[1].get("Messages", []))
            return 0 if attempts < 3 else None

        retrying.meta.events.register_first("needs-retry.sqs", retry_twice)
        for given in ({}, {"FifoQueue": True, "ContentBasedDeduplication": True}):
            with self.subTest(given):
                source, target = self.with_dead_letters(2, **given)
                for text in "abc":
                    send(source, text, **({"MessageGroupId": "g"} if given else {}))
                replies.clear()
                retrying.receive_message(QueueUrl=source, MaxNumberOfMessages=2)
                self.assertEqual([bodies(reply) for reply in replies], [["a", "b"]] * 3)
                delete(source, replies[-1][0])
                change(source, replies[-1][1], 0)
                found = {each["Body"]: each["Attributes"] for each in drain(source)}
                receives = {text: each["ApproximateReceiveCount"] for text, each in found.items()}
                self.assertEqual((receives, counts(target)), ({"b": "2", "c": "1"}, [0, 0, 0]))


if __name__ == "__main__":
    unittest.main()
