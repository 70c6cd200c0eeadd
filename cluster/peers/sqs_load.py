"""The load of cluster/peers/sqs: sends, receives and deletes by boto3's own calls.

Each client is a process with its own queue and one call in flight. The clients are spread over the
addresses. In a round they all send, then all receive, then all delete, so the servers' processor
time belongs to one action. Rounds are short, because moto scans the whole queue for a receive. The
first round warms up and is not counted. A failed call or a missing message ends the run.

Prints one JSON object for each action and batch size. `per_s` counts messages. The processor times
are those of all servers together and of all clients together.
"""

import argparse
import ctypes
import json
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack

import boto3
from botocore.config import Config

BODY = "x" * 1024
BATCH_SIZES = (1, 10)
# For each client; also the greatest depth of a queue.
MESSAGES_PER_ROUND = 50
ACTIONS = ("send", "receive", "delete")


class Client:
    """Each action moves the messages of one round and returns the number of its calls."""

    def __init__(self, address, queue, batch):
        self.sqs = boto3.client(
            "sqs",
            endpoint_url=f"http://{address}",
            region_name="us-east-1",
            aws_access_key_id="AKIDlocal",
            aws_secret_access_key="local",
            config=Config(retries={"total_max_attempts": 1}),
        )
        created = self.sqs.create_queue(QueueName=queue, Attributes={"VisibilityTimeout": "600"})
        self.url = created["QueueUrl"]
        self.batch = batch
        self.batches = MESSAGES_PER_ROUND // batch
        self.handles = []

    def send(self):
        for _ in range(self.batches):
            if self.batch == 1:
                self.sqs.send_message(QueueUrl=self.url, MessageBody=BODY)
            else:
                self.call_batch(self.sqs.send_message_batch, "MessageBody", [BODY] * self.batch)
        return self.batches

    def receive(self):
        calls = 0
        while len(self.handles) < MESSAGES_PER_ROUND:
            reply = self.sqs.receive_message(
                QueueUrl=self.url, MaxNumberOfMessages=self.batch, WaitTimeSeconds=5
            )
            if not reply.get("Messages"):
                raise RuntimeError(f"messages are missing in {self.url}")
            self.handles += [message["ReceiptHandle"] for message in reply["Messages"]]
            calls += 1
        return calls

    def delete(self):
        for start in range(0, len(self.handles), self.batch):
            handles = self.handles[start : start + self.batch]
            if self.batch == 1:
                self.sqs.delete_message(QueueUrl=self.url, ReceiptHandle=handles[0])
            else:
                self.call_batch(self.sqs.delete_message_batch, "ReceiptHandle", handles)
        self.handles = []
        return self.batches

    def call_batch(self, method, field, values):
        entries = [{"Id": str(index), field: value} for index, value in enumerate(values)]
        failed = method(QueueUrl=self.url, Entries=entries).get("Failed")
        if failed:
            raise RuntimeError(f"entries of a batch failed: {failed}")


# The client of this worker process.
client = None


def connect(*arguments):
    global client
    client = Client(*arguments)


def run_action(action):
    """Returns the number of calls and the processor seconds of this worker."""
    start = time.process_time()
    calls = getattr(client, action)()
    return calls, time.process_time() - start


def cpu_seconds(pid):
    """Includes threads that have ended. /proc/PID/stat counts only in steps of 10 ms."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) != 0:
        raise RuntimeError(f"the server with pid {pid} is not running")
    return time.clock_gettime(clock.value)


def run_round(workers, pids, totals):
    for action in ACTIONS:
        total = totals[action]
        cpu_before, start = sum(map(cpu_seconds, pids)), time.monotonic()
        for future in [worker.submit(run_action, action) for worker in workers]:
            calls, client_cpu_s = future.result()
            total.update(calls=calls, client_cpu_s=client_cpu_s, messages=MESSAGES_PER_ROUND)
        total["secs"] += time.monotonic() - start
        total["server_cpu_s"] += sum(map(cpu_seconds, pids)) - cpu_before


def measure(options, batch):
    addresses = options.addresses.split(",")
    pids = [int(pid) for pid in options.pids.split(",")]
    totals = {action: Counter() for action in ACTIONS}
    with ExitStack() as stack:
        workers = [stack.enter_context(ProcessPoolExecutor(1)) for _ in range(options.clients)]
        for index, worker in enumerate(workers):
            address = addresses[index % len(addresses)]
            worker.submit(connect, address, f"batch{batch}-client{index}", batch).result()
        run_round(workers, pids, {action: Counter() for action in ACTIONS})
        deadline = time.monotonic() + options.secs
        while time.monotonic() < deadline:
            run_round(workers, pids, totals)
    for action, total in totals.items():
        result = {
            "system": options.system,
            "action": action,
            "clients": options.clients,
            "batch": batch,
            "calls": total["calls"],
            "per_s": round(total["messages"] / total["secs"]),
            "calls_per_s": round(total["calls"] / total["secs"], 1),
            "server_cpu_s_per_1000_calls": round(1000 * total["server_cpu_s"] / total["calls"], 3),
            "client_cpu_s_per_1000_calls": round(1000 * total["client_cpu_s"] / total["calls"], 3),
        }
        print(json.dumps(result, separators=(",", ":")), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--system", required=True, help="the name in the results")
    parser.add_argument("--addresses", required=True, help="HOST:PORT, separated by commas")
    parser.add_argument("--pids", required=True, help="of the servers, separated by commas")
    parser.add_argument("--secs", required=True, type=int)
    parser.add_argument("--clients", required=True, type=int)
    options = parser.parse_args()
    for batch in BATCH_SIZES:
        measure(options, batch)


if __name__ == "__main__":
    main()
