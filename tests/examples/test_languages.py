"""Runs the producer and the worker of each language while the nodes are killed in turn.

    test_languages.py FOLDER...

The folders are those of ./build. The programs of the Rust example are beside `tercet`.
"""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from testbed import TERCET, Program, kill_each_node, start_load_balancer, tercet, wait_until

MAX_BODY_BYTES = 1024 * 1024
SIZES = [MAX_BODY_BYTES, *[10, 200, 5_000] * 3, 300_000, *[10, 200, 5_000] * 3]
# The load balancer marks all nodes as down in this time.
OUTAGE_S = 10
OVERLAP_S = 5


def command(language, program):
    return {
        "python": [sys.executable, f"{program}.py"],
        "node": ["node", f"{program}.js"],
        "go": [f"bin/{program}"],
        "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", "target/classes:target/dependency/*", program.title()],
        "rust": [Path(TERCET).with_name(program)],
    }[language]


def body(number):
    return str(number).ljust(SIZES[number % len(SIZES)], "x")


class Example:
    """A producer and a worker, with a queue of their own."""

    def __init__(self, language, folder):
        self.queue = language
        self.sends = 0
        tercet("queue", "create", self.queue, "--visibility-timeout", "5s")
        self.producer = Program(f"{language}-producer", [*command(language, "producer"), self.queue], folder)
        self.worker = Program(f"{language}-worker", [*command(language, "worker"), self.queue], folder)

    def send(self):
        # The producer must skip the empty line, because a message needs a body.
        self.producer.process.stdin.write(f"\n{body(self.sends)}\n".encode())
        self.producer.process.stdin.flush()
        wait_until(f"{self.queue} confirms a send", lambda: len(self.producer.lines()) > self.sends, 0.1)
        self.sends += 1

    def feed(self, stop):
        while not stop.is_set():
            self.send()

    def counters(self):
        return tercet("queue", "describe", self.queue)

    def check(self):
        wait_until(f"{self.queue} acknowledges all", lambda: self.counters()["acked"] >= self.sends, 1)
        assert self.counters()["sent"] == self.sends, f"{self.queue} has stored a send twice"

        confirmed = {f"{message_id} {body(number)}" for number, message_id in enumerate(self.producer.lines())}
        assert set(self.worker.lines()) == confirmed, f"{self.queue} has received other ids or bodies"
        print(f"{self.queue}: {self.sends} sends")


def wait_for_progress(examples):
    """Waits until each producer has sent all sizes, and each worker has received something."""
    before = [(example, example.sends, example.worker.output.stat().st_size) for example in examples]
    for example, sends, size in before:
        wait_until(f"{example.queue} sends", lambda: example.sends >= sends + len(SIZES))
        wait_until(f"{example.queue} receives", lambda: example.worker.output.stat().st_size > size)


def lose_the_majority():
    tercet("dev", "kill", "1")
    tercet("dev", "kill", "2")
    time.sleep(OUTAGE_S)
    tercet("dev", "start", "1")
    tercet("dev", "start", "2")


def rotate_the_key_pair():
    """Returns when the secret with which the streams were opened has ended."""
    key_id, _ = Path("application.key").read_text().split()
    secret = tercet("key", "rotate", key_id, "--overlap", f"{OVERLAP_S}s")["secret"]
    Path("new.key").write_text(f"{key_id} {secret}\n")
    Path("new.key").chmod(0o600)
    Path("new.key").replace("application.key")
    time.sleep(OVERLAP_S)


def main(folders):
    start_load_balancer()
    examples = [Example("rust", "."), *(Example(Path(folder).name, folder) for folder in folders)]

    stop = threading.Event()
    with ThreadPoolExecutor(len(examples)) as pool:
        feeders = [pool.submit(example.feed, stop) for example in examples]
        try:
            wait_for_progress(examples)
            kill_each_node(lambda: wait_for_progress(examples))
            lose_the_majority()
        finally:
            stop.set()

    for example, feeder in zip(examples, feeders):
        feeder.result()
        example.check()

    rotate_the_key_pair()
    for example in examples:
        example.send()
        example.check()


if __name__ == "__main__":
    main(sys.argv[1:])
