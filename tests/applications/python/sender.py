"""Sends each argument to a queue and to a topic with the SDK's default retries: QUEUE_URL TOPIC_ARN BODY..."""

import sys

import boto3

queue, topic, *bodies = sys.argv[1:]
for body in bodies:
    boto3.client("sqs").send_message(QueueUrl=queue, MessageBody=body)
    boto3.client("sns").publish(TopicArn=topic, Message=body)
