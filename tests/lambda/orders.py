"""A handler as it is written for AWS Lambda. An order that asks for it fails at its first delivery."""

import json
import os
import time

from aws_lambda_powertools.utilities.batch import BatchProcessor, EventType, process_partial_response

processor = BatchProcessor(event_type=EventType.SQS)


def book(record):
    order = json.loads(record.body)
    if order["fails"] and record.attributes.approximate_receive_count == "1":
        raise ValueError("not yet")
    time.sleep(0.01)
    with open("booked", "a") as booked:
        booked.write(f"{order['number']} {os.getpid()}\n")


def handler(event, context):
    return process_partial_response(event=event, record_handler=book, processor=processor, context=context)
