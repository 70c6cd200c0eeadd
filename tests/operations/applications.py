"""The applications that keep running: other people's workers with the settings of our guides, and a phone."""

import itertools
import json
import os
import re
import secrets
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import boto3
from operator_machine import ROOT, shell

PROGRAMS = ROOT / "tests/applications"
ENDPOINT = "https://sqs.example.com"
SIZES = [20, 200, 5_000, 20, 40_000]
# A phone repeats a call with the same id. After this time its user sees an error.
PHONE_PATIENCE_S = 10


def in_background(work):
    threading.Thread(target=work, daemon=True).start()


class Application:
    def __init__(self, name):
        self.name = name
        self.errors = []
        # When the newest job that is done had begun.
        self.served_at = 0


class Worker(Application):
    """A worker under a supervisor, and the producer of its jobs."""

    def __init__(self, queue, command, folder):
        super().__init__(queue)
        self.url = f"{ENDPOINT}/000000000000/{queue}"
        self.sqs = boto3.client("sqs")
        self.began = {}
        self.acknowledged = set()
        self.done = set()

        shell(f"tercet queue create {queue} --visibility-timeout 15s")
        in_background(lambda: self.supervise(command, folder))
        in_background(self.produce)

    def send(self, body):
        if self.name == "celery":
            from tasks import handle

            handle.delay(body)
        else:
            self.sqs.send_message(QueueUrl=self.url, MessageBody=body)

    def produce(self):
        for number in itertools.count():
            self.began[number] = time.monotonic()
            try:
                self.send(f"job/{number} ".ljust(SIZES[number % len(SIZES)], "x"))
                self.acknowledged.add(number)
            except Exception as error:
                self.errors.append(f"a send has failed: {error}")
            time.sleep(0.5)

    def supervise(self, command, folder):
        while True:
            process = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            for line in process.stdout:
                self.read(line)
                # docs/operate/load-balancer.md tells users of Celery to do that.
                if "Error in timer" in line:
                    process.terminate()

            self.errors.append(f"the worker has ended with {process.wait()}")
            time.sleep(5)

    def read(self, line):
        if job := re.match(r"\S+ job/(\d+) ", line):
            self.done.add(int(job[1]))
            self.served_at = max(self.served_at, self.began[int(job[1])])
        elif re.search("sqs-consumer:|may come again|ERROR|CRITICAL", line):
            self.errors.append(line[:300])

    def promise(self):
        """Returns a function that says whether all jobs are done that were acknowledged by now."""
        acknowledged = set(self.acknowledged)
        return lambda: acknowledged <= self.done


class Phones(Application):
    """Ann sends red packets of one fen to Bob, who opens them."""

    def __init__(self):
        super().__init__("phones")
        self.tls = ssl.create_default_context(cafile="pay.crt")
        self.opened = 0
        self.ann = self.register("Ann", home_set=0, fund_fen=100_000)
        self.bob = self.register("Bob", home_set=1, fund_fen=0)
        in_background(self.play)

    def call(self, token, path, form=None):
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        request = Request(f"https://pay.example.com/api/{path}", form and json.dumps(form).encode(), headers)
        began = time.monotonic()
        while True:
            try:
                return json.load(urlopen(request, timeout=PHONE_PATIENCE_S, context=self.tls))
            except Exception as error:
                if time.monotonic() - began > PHONE_PATIENCE_S:
                    self.errors.append(f"{path}: {error.read() if isinstance(error, HTTPError) else error}")
            time.sleep(1)

    def register(self, name, home_set, fund_fen):
        form = {"user": f"{home_set:04x}{secrets.token_hex(14)}", "name": name, "fund_fen": fund_fen}
        return form | self.call(Path("prod/secrets/program.key").read_text().strip(), "register", form)

    def play(self):
        packet = {"user": self.ann["user"], "kind": "direct", "recipients": [self.bob["user"]], "total_fen": 1, "shares": 1}
        while True:
            began = time.monotonic()
            sent = self.call(self.ann["token"], "send", packet | {"order": secrets.token_hex(16)})
            self.call(self.bob["token"], "open", {"user": self.bob["user"], "packet": sent["packet"]})
            self.opened += 1
            self.served_at = began
            time.sleep(1)

    def promise(self):
        """Returns a function that says whether Bob has each fen exactly once."""
        return lambda: self.call(self.bob["token"], f"balance?user={self.bob['user']}")["balance_fen"] == self.opened


def start_applications():
    shell("tercet key create --name workers --grant '*=send,receive,manage' --out workers.key")
    key_id, secret = Path("workers.key").read_text().split()
    authority = Path("prod/ca.crt").resolve()
    os.environ.update(AWS_ACCESS_KEY_ID=key_id, AWS_SECRET_ACCESS_KEY=secret, AWS_ENDPOINT_URL=ENDPOINT)
    os.environ.update(AWS_REGION="us-east-1", AWS_DEFAULT_REGION="us-east-1")
    os.environ.update(AWS_CA_BUNDLE=str(authority), NODE_EXTRA_CA_CERTS=str(authority))
    os.environ.update(QUEUE_ADDRESS="sqs.example.com:7443", QUEUE_CERTS=str(authority.parent), QUEUE_KEY=os.path.abspath("workers.key"))
    sys.path.append(str(PROGRAMS / "python"))

    return [
        Worker("sqs-consumer", [os.environ["NODE"], "worker.mjs", f"{ENDPOINT}/000000000000/sqs-consumer"], PROGRAMS / "node"),
        Worker("grpc", [sys.executable, "worker.py", "grpc"], os.environ["GRPC_EXAMPLE"]),
        Worker("celery", [sys.executable, "-m", "celery", "--quiet", "-A", "tasks", "worker", "-c1"], PROGRAMS / "python"),
        Phones(),
    ]
