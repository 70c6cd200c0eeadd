"""The clients of the boto3 tests, and short forms of their calls."""

import json
import os
import subprocess
import time
import unittest
import uuid

import boto3
from botocore.exceptions import ClientError

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
DEADLINE_S = 60
sqs = boto3.client("sqs", endpoint_url=ENDPOINT)
sns = boto3.client("sns", endpoint_url=ENDPOINT)


def unique(suffix=""):
    return f"0{uuid.uuid4().hex}{suffix}"


def text_of(value):
    return value if isinstance(value, str) else json.dumps(value)


def texts_of(values):
    return {key: text_of(value) for key, value in values.items()}


def create(**attributes):
    name = unique(".fifo" if attributes.get("FifoQueue") else "")
    return sqs.create_queue(QueueName=name, Attributes=texts_of(attributes))["QueueUrl"]


def create_fifo(**attributes):
    return create(**{"FifoQueue": True, "ContentBasedDeduplication": True, **attributes})


def attributes(url, *names):
    reply = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names or ["All"])
    return reply.get("Attributes", {})


def arn(url):
    return attributes(url, "QueueArn")["QueueArn"]


def counts(url):
    """Visible, in flight, delayed."""
    found = attributes(url)
    states = ("", "NotVisible", "Delayed")
    return [int(found[f"ApproximateNumberOfMessages{state}"]) for state in states]


def send(url, body, **params):
    return sqs.send_message(QueueUrl=url, MessageBody=body, **params)


def receive(url, count=10, **params):
    params = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], **params}
    reply = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=count, **params)
    return reply.get("Messages", [])


def receive_one(url, **params):
    (message,) = receive(url, 1, WaitTimeSeconds=20, **params)
    return message


def bodies(messages):
    return [message["Body"] for message in messages]


def delete(url, message):
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


def change(url, message, seconds):
    handle = message["ReceiptHandle"]
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=seconds)


def name_of(url):
    return url.rsplit("/", 1)[1]


def command_line(*arguments):
    """`tercet` as a client of the server under test."""
    return [os.environ["TERCET_PROGRAM"], *arguments]


def command(*arguments):
    return subprocess.check_output(command_line(*arguments), text=True)


def text_attribute(value):
    return {"DataType": "String", "StringValue": value}


class Case(unittest.TestCase):
    def refused(self, code, text, call, *args, **params):
        with self.assertRaises(ClientError) as caught:
            call(*args, **params)
        error = caught.exception.response["Error"]
        self.assertEqual(error["Code"].removeprefix("AWS.SimpleQueueService."), code, error)
        self.assertIn(text, error["Message"])
        return caught.exception.response

    def eventually(self, read, expected):
        deadline = time.monotonic() + DEADLINE_S
        while (found := read()) != expected and time.monotonic() < deadline:
            time.sleep(0.05)
        self.assertEqual(found, expected)
