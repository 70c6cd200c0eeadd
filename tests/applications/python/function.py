"""A Lambda handler."""


def handler(event, _context):
    failures = []
    for record in event["Records"]:
        if record["body"].startswith("poison"):
            failures.append({"itemIdentifier": record["messageId"]})
        else:
            print("done", record["body"], flush=True)
    return {"batchItemFailures": failures}
