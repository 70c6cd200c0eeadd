"""Decides the half messages whose producers have died, from the payer's database. Keep one or more running."""

import os
import sys
import time

import grpc
import psycopg
from connection import connect, repeat
from tercet.queue.v1.queue_pb2 import ConfirmHalfRequest, SendRequest, TakeTransactionChecksRequest

QUEUE = "credits"


def decide(stub, database, message):
    """Commits a half message if its debit has committed. Otherwise makes sure that it never will."""
    # A running debit holds this key, so the insert waits for its end. A later debit fails on this row.
    database.execute("insert into decisions values (%s, false) on conflict do nothing", [message.message_id])
    decision = database.execute("select is_committed from decisions where message_id = %s", [message.message_id])
    (is_committed,) = decision.fetchone()

    try:
        stub.ConfirmHalf(ConfirmHalfRequest(queue=QUEUE, ids=[message.id], commit=is_committed))
    except grpc.RpcError as error:
        is_gone = error.code() in (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.UNKNOWN)
        if not (is_committed and is_gone):
            raise
        # An operator may have rolled it back or purged it. A second copy of a credit is harmless.
        repeat(stub.Send, SendRequest(queue=QUEUE, messages=[{"body": message.body}]))


def answer_checks(stub, database):
    # One debit that waits for a lock must not hold up the other checks.
    database.execute("set lock_timeout = '100ms'")

    while True:
        request = TakeTransactionChecksRequest(queue=QUEUE, max_messages=10, wait_ms=20_000)
        for message in stub.TakeTransactionChecks(request).messages:
            try:
                decide(stub, database, message)
            except psycopg.errors.LockNotAvailable:
                print(f"the debit of message {message.message_id} still runs", file=sys.stderr)


def main():
    stub = connect()
    while True:
        try:
            # With autocommit, a decision is stored before the queue hears of it.
            with psycopg.connect(os.environ["PAYER_DATABASE"], autocommit=True) as database:
                answer_checks(stub, database)
        except (grpc.RpcError, psycopg.OperationalError) as error:
            # An error is no reason to roll back. The queue keeps each message, and asks again.
            print(f"trying again: {error}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    main()
