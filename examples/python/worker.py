"""Prints the id and the body of each message of a queue: worker.py QUEUE"""

import sys
import time
from queue import SimpleQueue

import grpc
from connection import TEMPORARY_CODES, connect
from tercet.queue.v1.queue_pb2 import AckRequest, ConsumeRequest


def handle(message):
    """Your work goes here. A message can come twice, so doing it again must be harmless."""
    print(message.message_id, message.body.decode(errors="replace"), flush=True)


def process(stub, queue, message):
    try:
        handle(message)
        stub.Ack(AckRequest(queue=queue, receipts=[message.receipt]))
    except Exception as error:
        print(f"message {message.message_id} may come again: {error}", file=sys.stderr)


def consume(stub, queue):
    """Processes messages until the stream breaks. Each credit asks for one more."""
    requests = SimpleQueue()
    requests.put(ConsumeRequest(queue=queue, credits=1))
    try:
        for reply in stub.Consume(iter(requests.get, None)):
            for message in reply.messages:
                process(stub, queue, message)
                requests.put(ConsumeRequest(credits=1))
    finally:
        requests.put(None)


def main(queue):
    stub = connect()
    while True:
        try:
            consume(stub, queue)
        except grpc.RpcError as error:
            if error.code() not in TEMPORARY_CODES:
                raise
            print(f"opening the stream again: {error.details()}", file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
