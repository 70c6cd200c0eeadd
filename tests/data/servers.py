"""One queue node and one app node with a clock of their own, and the calls to them."""

import hashlib
import hmac
import json
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))
from ports import reserve_ports  # noqa: E402

TIMEOUT_S = 15
# The kept data depends on these keys. They protect nothing else.
OPERATOR = ["AKIDoperator", "operator-test-secret"]
CLUSTER_KEY = "6b" * 32
SESSION_KEY = "the session key of the kept test data"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Failure(Exception):
    pass


def expect(actual, expected, what):
    """Compares JSON values. `actual` may have more fields, because an API may gain them."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for field, value in expected.items():
            expect(actual.get(field), value, f"{what}.{field}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(actual) == len(expected):
        for index, value in enumerate(expected):
            expect(actual[index], value, f"{what}[{index}]")
    elif actual != expected:
        raise Failure(f"{what} is {actual!r}, expected {expected!r}")


def retry(check):
    """Repeats a check until it passes, and returns its result."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return check()
        except (Failure, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def request(url, body=None, headers=None):
    try:
        with HTTP.open(urllib.request.Request(url, body, headers or {}), timeout=TIMEOUT_S) as reply:
            return reply.read()
    except urllib.error.HTTPError as error:
        raise Failure(f"{url}: {error.code} {error.read().decode()}") from None


class Servers:
    """Runs both servers on `folder`/queue and `folder`/app, from the Unix time `start_s` on.

    They end by SIGKILL, so their last changes are only in the log."""

    def __init__(self, programs, folder, start_s, restore=None):
        self.programs, self.folder, self.restore, self.processes = programs, folder, restore, []
        self.offset_s = round(start_s - time.time())
        self.ports = reserve_ports(4)
        grpc, self.queue_http, app_grpc, self.app_http = (f"127.0.0.1:{n}" for n in self.ports)
        self.nodes = {
            "queue": [{"node": "1", "pid": 0, "grpc": grpc, "http": self.queue_http}],
            "app": [{"node": "a1", "pid": 0, "grpc": app_grpc, "http": self.app_http}],
        }
        self.environment = {
            "LD_PRELOAD": str(folder / "preload.so"),
            "CLOCK_OFFSET_S": str(self.offset_s),
            "QUEUE_PORT": str(self.ports[0]),
            "APP_PORT": str(self.ports[2]),
            "HOME": str(folder),
        }

    def __enter__(self):
        self.folder.mkdir(exist_ok=True)
        source = Path(__file__).with_name("preload.c")
        subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", self.folder / "preload.so", source], check=True)
        (self.folder / "cluster.json").write_text(json.dumps(self.nodes))
        keys = {"operator": " ".join(OPERATOR), "cluster": CLUSTER_KEY, "session": SESSION_KEY}
        for name, key in keys.items():
            (self.folder / f"{name}.key").touch(0o600)
            (self.folder / f"{name}.key").write_text(key)
        try:
            self.start("tercet", "queue", """--member 1=127.0.0.1:1 --shards 2
                --operator-key operator.key --cluster-key cluster.key --push-allow loopback""")
            self.start("redpacket-app", "app", """--member 1=127.0.0.1:2 --sets 2
                --queue 127.0.0.1:1 --queue-key operator.key --session-key-file session.key
                --open-registration --journal-topic journal""")
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, error, *_):
        for process in reversed(self.processes):
            process.kill()
            process.wait()
        for log in self.folder.glob("*.log") if error else []:
            print(f"{log.name} ends:", *log.read_text().splitlines()[-10:], sep="\n  ")

    def start(self, program, kind, flags):
        node = self.nodes[kind][0]
        command = [self.programs / program, "server", "--node", "1", "--data", kind, *flags.split()]
        command += ["--grpc", node["grpc"], "--http", node["http"]]
        command += ["--restore", self.restore, "--backup-key", "cluster.key"] if self.restore else []
        with open(self.folder / f"{kind}.log", "a") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stderr=log)
        self.processes.append(process)
        retry(lambda: process.poll() is not None or request(f"http://{node['http']}/readyz"))
        expect(process.poll(), None, f"the exit code of {program}")

    def now_s(self):
        return time.time() + self.offset_s

    def run(self, program, *args):
        """Runs a command, and returns its JSON output."""
        command = [self.programs / program, *args, "--dir", ".", "-o", "json"]
        options = {"cwd": self.folder, "env": self.environment, "timeout": TIMEOUT_S}
        result = subprocess.run(command, capture_output=True, text=True, **options)
        if result.returncode != 0:
            raise Failure(f"{program} {args}: {result.stdout}{result.stderr}")
        return json.loads(result.stdout or "null")

    def sqs(self, action, queue, fields=None, key=OPERATOR):
        """Calls SQS with Signature Version 4, by the servers' clock."""
        url = f"http://{self.queue_http}/"
        body = json.dumps({"QueueUrl": f"{url}000000000000/{queue}", **(fields or {})}).encode()
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self.now_s()))
        headers = {"host": self.queue_http, "x-amz-date": date, "x-amz-target": f"AmazonSQS.{action}"}
        names, scope = ";".join(headers), f"{date[:8]}/us-east-1/sqs/aws4_request"
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        canonical = f"POST\n/\n\n{lines}\n{names}\n{hashlib.sha256(body).hexdigest()}"
        text = f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        signature = f"AWS4{key[1]}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["content-type"] = "application/x-amz-json-1.0"
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={key[0]}/{scope}, "
            f"SignedHeaders={names}, Signature={signature.hex()}"
        )
        return json.loads(request(url, body, headers) or "{}")

    def get(self, path, fields, token=None):
        return self.call_app(f"{path}?{urllib.parse.urlencode(fields)}", None, token)

    def post(self, path, fields, token=None):
        return self.call_app(path, json.dumps(fields).encode(), token)

    def call_app(self, path, body, token):
        headers = {"content-type": "application/json"}
        headers |= {"authorization": f"Bearer {token}"} if token else {}
        return json.loads(request(f"http://{self.app_http}/api/{path}", body, headers))
