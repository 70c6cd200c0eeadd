"""Sends each line of its input to a queue, and prints the id of the message: producer.py QUEUE"""

import sys
import uuid

from connection import connect, repeat
from tercet.queue.v1.queue_pb2 import SendRequest


def send(stub, queue, body):
    # All attempts have the same key, so the message is stored once.
    request = SendRequest(queue=queue, messages=[{"body": body}], idempotency_key=str(uuid.uuid4()))
    return repeat(stub.Send, request).message_ids[0]


def main(queue):
    stub = connect()
    for line in sys.stdin.buffer:
        if body := line.removesuffix(b"\n"):
            print(send(stub, queue, body), flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
