"""Debits the payer, and sends the credit if the debit commits: pay.py PAYMENT_ID PAYER PAYEE FEN

It prints "paid" or "refused". After anything else the outcome is unknown: run it again with the same id.
"""

import json
import os
import sys
import uuid

import grpc
import psycopg
from checker import QUEUE, decide
from connection import connect, repeat
from tercet.queue.v1.message_pb2 import Message
from tercet.queue.v1.queue_pb2 import SendRequest


class Refused(Exception):
    """This call has moved no money."""


def debit(database, message_id, payment):
    with database.transaction():
        # This fails if the checker has already decided against the message.
        database.execute("insert into decisions values (%s, true)", [message_id])
        # This fails if the payment was made before.
        database.execute("insert into debits values (%(id)s, %(payer)s, %(payee)s, %(fen)s)", payment)
        database.execute("update accounts set balance = balance - %(fen)s where name = %(payer)s", payment)


def attempt(stub, database, payment):
    # 1. Store the credit. No worker sees a half message.
    half = {"body": json.dumps(payment).encode(), "half": True}
    sent = repeat(stub.Send, SendRequest(queue=QUEUE, messages=[half], idempotency_key=str(uuid.uuid4())))
    message = Message(id=sent.ids[0], message_id=sent.message_ids[0], body=half["body"])

    try:
        # 2. Debit the payer.
        debit(database, message.message_id, payment)
    finally:
        # 3. Tell the queue whether that has committed.
        try:
            decide(stub, database, message)
        except (grpc.RpcError, psycopg.OperationalError) as error:
            print(f"message {message.message_id} is not confirmed, and is left to the checker: {error}", file=sys.stderr)


def is_debited(database, payment):
    row = database.execute("select payer, payee, fen from debits where payment = %(id)s", payment).fetchone()
    if row and row != (payment["payer"], payment["payee"], payment["fen"]):
        raise Refused("another payment has this id")
    return row is not None


def pay(stub, database, payment):
    while not is_debited(database, payment):
        try:
            attempt(stub, database, payment)
        except psycopg.errors.UniqueViolation:
            # The checker was faster, or another run of this payment.
            continue
        except psycopg.errors.ForeignKeyViolation:
            raise Refused("the payer has no account")
        except (psycopg.errors.CheckViolation, psycopg.errors.NumericValueOutOfRange):
            raise Refused("the amount must be between 1 fen and the payer's balance")


def main(payment_id, payer, payee, fen):
    payment = {"id": payment_id, "payer": payer, "payee": payee, "fen": int(fen)}
    with psycopg.connect(os.environ["PAYER_DATABASE"], autocommit=True) as database:
        try:
            pay(connect(), database, payment)
        except Refused as reason:
            sys.exit(f"refused: {reason}")
    print("paid")


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(*sys.argv[1:])
