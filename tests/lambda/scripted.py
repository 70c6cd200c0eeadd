"""A handler for test_run.py. It records each event, and does what the bodies of its messages say."""

import json
import os
import time
from pathlib import Path


def handler(event, context):
    with open("events", "a") as events:
        call = {**event, "pid": os.getpid(), "remaining_ms": context.get_remaining_time_in_millis()}
        events.write(json.dumps(call) + "\n")
    failures = []
    for record in event["Records"]:
        is_first = record["attributes"]["ApproximateReceiveCount"] == "1"
        match record["body"]:
            case "fail" if is_first:
                failures.append({"itemIdentifier": record["messageId"]})
            case "raise":
                raise ValueError("it always fails")
            case "back off" | "hurry" if is_first:
                import boto3

                boto3.client("sqs").change_message_visibility(
                    QueueUrl=record["eventSourceARN"].split(":")[-1],
                    ReceiptHandle=record["receiptHandle"],
                    VisibilityTimeout=1 if record["body"] == "hurry" else 3_600,
                )
                raise ValueError("not now")
            case "crash" if is_first:
                os._exit(1)
            case "hang" if is_first:
                time.sleep(600)
            case "wait":
                while not Path("go").exists():
                    time.sleep(0.02)
    return {"batchItemFailures": failures}
