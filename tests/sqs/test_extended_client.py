"""AWS's extended client, which keeps large bodies in S3. Here moto is S3.

Run with the usual AWS_* variables, and with the folder `moto` of ./venv in PYTHONPATH.
"""

import logging
import os
import unittest

import boto3
import sqs_extended_client  # Replaces the sessions of boto3.
from moto.server import ThreadedMotoServer

BUCKET = "payloads"


class ExtendedClient(unittest.TestCase):
    def setUp(self):
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
        moto.start()
        self.addCleanup(moto.stop)
        os.environ["AWS_ENDPOINT_URL_S3"] = "http://%s:%d" % moto.get_host_and_port()
        self.s3 = boto3.client("s3", region_name="us-east-1")
        self.s3.create_bucket(Bucket=BUCKET)
        self.sqs = boto3.client("sqs", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
        self.sqs.large_payload_support = BUCKET
        self.sqs.delete_payload_from_s3 = True

    def receive(self, url):
        reply = self.sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=20)
        return reply["Messages"]

    def payloads(self):
        return self.s3.list_objects_v2(Bucket=BUCKET)["KeyCount"]

    def test_large_bodies_make_a_round_trip(self):
        """The client takes a receipt handle back as the text after the last hyphen."""
        sqs, bodies = self.sqs, ["small", "é" * 200_000, "x" * 2_000_000, "y" * 300_000]
        # A receipt handle depends on the name of its queue. These two names once led to a hyphen.
        for name in ("orders", "uploads"):
            with self.subTest(name):
                url = sqs.create_queue(QueueName=name)["QueueUrl"]
                self.addCleanup(sqs.delete_queue, QueueUrl=url)
                sqs.send_message(QueueUrl=url, MessageBody=bodies[1])
                receipt = {"QueueUrl": url, "ReceiptHandle": self.receive(url)[0]["ReceiptHandle"]}
                sqs.change_message_visibility(VisibilityTimeout=0, **receipt)
                receipt["ReceiptHandle"] = self.receive(url)[0]["ReceiptHandle"]
                sqs.delete_message(**receipt)

                entries = [{"Id": str(i), "MessageBody": body} for i, body in enumerate(bodies)]
                sqs.send_message_batch(QueueUrl=url, Entries=entries)
                self.assertEqual(self.payloads(), 3)
                messages = self.receive(url)
                self.assertTrue(sorted(each["Body"] for each in messages) == sorted(bodies))
                handles = [message["ReceiptHandle"] for message in messages]
                entries = [{"Id": str(i), "ReceiptHandle": each} for i, each in enumerate(handles)]
                deleted = sqs.delete_message_batch(QueueUrl=url, Entries=entries)
                self.assertFalse(deleted.get("Failed"))

                states = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
                found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=states)["Attributes"]
                self.assertEqual((found, self.payloads()), (dict.fromkeys(states, "0"), 0))


if __name__ == "__main__":
    unittest.main()
