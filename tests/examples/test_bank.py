"""Runs examples/bank with two PostgreSQL servers. After each accident, the books must balance to the fen.

    test_bank.py FOLDER

FOLDER is that of ./build.
"""

import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg
from testbed import DEADLINE_S, Program, kill_each_node, start_load_balancer, tercet, wait_until

EXAMPLE = Path(sys.argv[1])
sys.path.insert(0, str(EXAMPLE))

from connection import connect, repeat  # noqa: E402
from pay import debit  # noqa: E402
from tercet.queue.v1 import queue_pb2 as pb  # noqa: E402

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
# PostgreSQL does not run as root.
USER = "nobody" if os.geteuid() == 0 else None
OPENING_BALANCE = 100_000
# The checks of a message come after 1 s, and then every 2 s.
FAST_QUEUE = """
[queues.credits]
transaction = { first-check = "1s", max-checks = 1 }
visibility-timeout = "3s"
retention = "15d"
"""


class Database:
    """A server that listens only on a socket in its folder."""

    def __init__(self, name, cleanup):
        self.folder = cleanup.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))
        if USER:
            shutil.chown(self.folder, USER)
        initdb = [POSTGRES / "initdb", "--no-sync", "--no-locale", "-E", "UTF8", "--auth=trust", "--username=bank", "."]
        subprocess.run(initdb, cwd=self.folder, user=USER, check=True, stdout=subprocess.DEVNULL)

        self.url = f"host={self.folder} user=bank dbname=postgres"
        os.environ[f"{name.upper()}_DATABASE"] = self.url
        self.start()
        cleanup.callback(self.crash)
        with self.connect() as database:
            database.execute((EXAMPLE / f"{name}.sql").read_text())

    def start(self):
        # The machine does not fail here, so a sync would only take time.
        server = [POSTGRES / "postgres", "-D", ".", "-k", self.folder, "--listen_addresses=", "--fsync=off"]
        self.server = subprocess.Popen(server, cwd=self.folder, user=USER)
        is_ready = [POSTGRES / "pg_isready", "--quiet", "--dbname", self.url]
        wait_until("PostgreSQL starts", lambda: subprocess.call(is_ready) == 0)

    def crash(self):
        self.server.send_signal(signal.SIGQUIT)
        self.server.wait()

    def connect(self):
        return psycopg.connect(self.url, autocommit=True)

    def value(self, query):
        with self.connect() as database:
            return database.execute(query).fetchone()[0]

    @contextlib.contextmanager
    def holding(self, lock):
        with self.connect() as database, database.transaction():
            database.execute(lock)
            yield

    def wait_for_blocked(self, statement, count=1):
        query = f"select count(*) from pg_stat_activity where wait_event_type = 'Lock' and query ~ '{statement}'"
        wait_until(f"{statement} waits for a lock", lambda: self.value(query) >= count)


class Payment:
    """A run of pay.py."""

    def __init__(self, payment_id, fen):
        self.command = [sys.executable, "pay.py", payment_id, "ann", "ben", str(fen)]
        self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, cwd=EXAMPLE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def expect(self, outcome):
        output, _ = self.process.communicate(timeout=DEADLINE_S)
        assert output.splitlines()[-1].startswith(outcome), output


class Bank:
    def __init__(self, cleanup):
        self.payer = Database("payer", cleanup)
        self.payee = Database("payee", cleanup)
        self.checker = start("checker")
        self.worker = start("worker")
        self.numbers = itertools.count(1)
        # What the payments so far must move.
        self.fen = 0
        self.stub = connect()

    def new_payment(self):
        """Each has another amount, so that a lost one and a doubled one do not cancel out."""
        number = next(self.numbers)
        return {"id": f"p{number}", "payer": "ann", "payee": "ben", "fen": number}

    def pay(self):
        payment = self.new_payment()
        self.fen += payment["fen"]
        return Payment(payment["id"], payment["fen"])

    def send(self, payment, is_half):
        message = {"body": json.dumps(payment).encode(), "half": is_half}
        request = pb.SendRequest(queue="credits", messages=[message], idempotency_key=payment["id"])
        return repeat(self.stub.Send, request).message_ids[0]

    def counters(self):
        return repeat(self.stub.GetQueue, pb.GetQueueRequest(queue="credits")).counters

    def is_settled(self):
        counters = self.counters()
        return counters.half + counters.visible + counters.leased + counters.delayed == 0

    def check_books(self):
        wait_until("all credits are booked", self.is_settled)
        debited = OPENING_BALANCE - self.payer.value("select sum(balance) from accounts")
        credited = self.payee.value("select coalesce(sum(balance), 0) from accounts")
        assert debited == credited == self.fen, f"{self.fen} fen paid, {debited} debited, {credited} credited"


def start(name):
    return Program(name, [sys.executable, f"{name}.py"], EXAMPLE)


def repeats_and_refusals(bank):
    bank.pay().expect("paid")
    Payment("p1", 1).expect("paid")
    Payment("p1", 2).expect("refused")
    Payment("too much", OPENING_BALANCE).expect("refused")

    # As if a worker had died between its commit and its Ack.
    bank.send({"id": "p1", "payee": "ben", "fen": 1}, is_half=False)


def a_lock_outlasts_the_checks(bank):
    with bank.payer.holding("update accounts set balance = balance"):
        payments = [bank.pay() for _ in range(3)]
        bank.payer.wait_for_blocked("update accounts", len(payments))
        time.sleep(4)

    for payment in payments:
        payment.expect("paid")


def an_operator_rolls_back_too_early(bank):
    with bank.payer.holding("update accounts set balance = balance"):
        payment = bank.pay()
        bank.payer.wait_for_blocked("update accounts")
        (half,) = tercet("message", "search", "credits", "--state", "half")
        tercet("message", "rollback", "credits", half["id"])

    payment.expect("paid")


def the_checker_comes_before_the_debit(bank):
    payment = bank.new_payment()
    message_id = bank.send(payment, is_half=True)
    wait_until("it is rolled back", bank.is_settled)

    with bank.payer.connect() as database, contextlib.suppress(psycopg.errors.UniqueViolation):
        debit(database, message_id, payment)


def a_producer_is_killed_in_its_transaction(bank):
    with bank.payer.holding("update accounts set balance = balance"):
        payment = bank.pay()
        bank.payer.wait_for_blocked("update accounts")
        payment.process.kill()
        payment.start()

    payment.expect("paid")


def the_payer_is_down_for_longer_than_all_checks(bank):
    # A producer commits its debit, and never confirms it.
    bank.checker.kill()
    payment = bank.new_payment()
    with bank.payer.connect() as database:
        debit(database, bank.send(payment, is_half=True), payment)
    bank.fen += payment["fen"]
    bank.payer.crash()

    # The example takes no check while its database is down. These stand for a checker that does.
    bank.checker = start("checker")
    request = pb.TakeTransactionChecksRequest(queue="credits", wait_ms=5_000)
    for _ in range(3):
        wait_until("the queue asks again", lambda: repeat(bank.stub.TakeTransactionChecks, request).messages)
    bank.payer.start()


def a_worker_is_killed_in_its_transaction(bank):
    with bank.payee.holding("update accounts set balance = balance"):
        bank.pay().expect("paid")
        bank.payee.wait_for_blocked("insert into accounts")
        bank.worker.kill()

    bank.worker = start("worker")


def each_node_is_killed_while_credits_wait(bank):
    bank.payee.crash()
    with bank.payer.holding("update accounts set balance = balance"):
        payments = [bank.pay()]
        bank.payer.wait_for_blocked("update accounts")
        # These half messages outlive their leader.
        kill_each_node(lambda: payments.append(bank.pay()))

    kill_each_node(lambda: bank.pay().expect("paid"))
    for payment in payments:
        payment.expect("paid")
    bank.payee.start()


ACCIDENTS = [
    repeats_and_refusals,
    a_lock_outlasts_the_checks,
    the_checker_comes_before_the_debit,
    a_producer_is_killed_in_its_transaction,
    the_payer_is_down_for_longer_than_all_checks,
    a_worker_is_killed_in_its_transaction,
    each_node_is_killed_while_credits_wait,
]


def main():
    start_load_balancer()
    tercet("apply", "-f", EXAMPLE / "queues.toml")
    Path("fast.toml").write_text(FAST_QUEUE)
    tercet("apply", "-f", "fast.toml")

    with contextlib.ExitStack() as cleanup:
        bank = Bank(cleanup)
        for accident in ACCIDENTS:
            print(f"-- {accident.__name__}", file=sys.stderr)
            accident(bank)
            bank.check_books()

        assert bank.counters().conflicting_decisions == 0
        an_operator_rolls_back_too_early(bank)
        bank.check_books()


if __name__ == "__main__":
    main()
