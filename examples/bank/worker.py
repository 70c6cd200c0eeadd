"""Books each credit in the payee's database, exactly once. Keep one or more running."""

import json
import os
import sys
import time
import uuid

import grpc
import psycopg
from connection import connect
from tercet.queue.v1.queue_pb2 import AckRequest, ReceiveRequest

QUEUE = "credits"


def credit(database, payment):
    with database.transaction():
        # A message can come twice. Only the first time inserts this row.
        inserted = database.execute("insert into credits values (%(id)s) on conflict do nothing", payment)
        if inserted.rowcount == 1:
            database.execute(
                """insert into accounts values (%(payee)s, %(fen)s)
                   on conflict (name) do update set balance = accounts.balance + excluded.balance""",
                payment,
            )


def book_credits(stub, database):
    # One locked account must not hold up the credits of the others.
    database.execute("set lock_timeout = '1s'")

    while True:
        request = ReceiveRequest(queue=QUEUE, wait_ms=20_000, idempotency_key=str(uuid.uuid4()))
        for message in stub.Receive(request).messages:
            try:
                credit(database, json.loads(message.body))
                # Only after the commit. Without an Ack, the message comes again after its visibility timeout.
                stub.Ack(AckRequest(queue=QUEUE, receipts=[message.receipt]))
            except Exception as error:
                if database.closed:
                    raise
                print(f"message {message.message_id} may come again: {error}", file=sys.stderr)


def main():
    stub = connect()
    while True:
        try:
            with psycopg.connect(os.environ["PAYEE_DATABASE"], autocommit=True) as database:
                book_credits(stub, database)
        except (grpc.RpcError, psycopg.OperationalError) as error:
            print(f"trying again: {error}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    main()
