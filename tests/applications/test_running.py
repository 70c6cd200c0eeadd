"""Other people's workers keep running behind the generated HAProxy, whatever happens around them.

Each is started once. At the end all still work, and each acknowledged job is done or is a dead letter. See
tests/examples/testbed.py for the cluster, whose nodes here also have a `--key-rate`, and trust the URL in ISSUER.
"""

import contextlib
import itertools
import json
import os
import re
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from urllib.request import Request, urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from commands import BUILT, EXAMPLES, HERE, java, senders
from issuer import new_token, start_issuer

sys.path += [str(HERE.parent / "examples"), str(HERE / "python")]
from test_languages import command as example_command  # noqa: E402
from testbed import NODES, TERCET, Program, free_port, start_load_balancer, tercet, wait_until  # noqa: E402

AUTHORITY = str(Path("certs/authority/ca.crt").resolve())
TLS = ssl.create_default_context(cafile=AUTHORITY)
TOPIC = "arn:aws:sns:us-east-1:000000000000:events"
SIZES = [20, 200, 5_000, 20, 40_000]
# The other workers acknowledge every job.
FAIL_AT_POISON = {"sqs-consumer", "lambda", "go-cdk", "spring"}
SUBSCRIBER_PORT = free_port()


def url_of(queue):
    return f"{os.environ['AWS_ENDPOINT_URL']}/000000000000/{queue}"


def set_environment():
    """The settings of docs/operate/moving.md. All workers without a role share one key pair."""
    key_id, secret = Path("application.key").read_text().split()
    tercet("key", "grant", key_id, "--grant", "*=send,receive,manage")
    os.environ.update(AWS_ACCESS_KEY_ID=key_id, AWS_SECRET_ACCESS_KEY=secret, AWS_EC2_METADATA_DISABLED="true")
    os.environ.update(AWS_CA_BUNDLE=AUTHORITY, NODE_EXTRA_CA_CERTS=AUTHORITY, PYTHONDONTWRITEBYTECODE="1")

    if "java" in BUILT:
        store = Path("tercet.jks").resolve()
        options = f"-importcert -noprompt -storetype jks -storepass changeit -file {AUTHORITY} -keystore {store}"
        subprocess.run(["keytool", *options.split()], check=True)
        os.environ["JAVA_TOOL_OPTIONS"] = f"-Djavax.net.ssl.trustStore={store}"


def create_role():
    """Returns the start of a command that has only this role."""
    issuer = os.environ["ISSUER"]
    start_issuer(issuer)
    token = Path("token").resolve()
    token.write_text(new_token(issuer, "shop:worker"))
    tercet("role", "create", "shop", f"--issuer={issuer}", "--audience=tercet", "--subject=shop:*", "--grant=*=receive")
    wait_until("the nodes know the issuer", lambda: issuer not in str(tercet("cluster", "status")), 1)

    role = ["AWS_ROLE_ARN=arn:aws:iam::000000000000:role/shop", f"AWS_WEB_IDENTITY_TOKEN_FILE={token}"]
    return ["env", "-u", "AWS_ACCESS_KEY_ID", "-u", "AWS_SECRET_ACCESS_KEY", *role]


def worker_commands():
    """The command and the folder of each worker, by the name of its queue."""
    function = [sys.executable, "-m", "awslambdaric", "function.handler"]
    with_role = create_role()
    commands = {
        "with-role": ([*with_role, "node", "worker.mjs", url_of("with-role")], HERE / "node"),
        "celery": ([sys.executable, "-m", "celery", "--quiet", "-A", "tasks", "worker", "-c1"], HERE / "python"),
        "lambda": ([TERCET, "run", "lambda", "--timeout", "5s", "--", *function], HERE / "python"),
        "sqs-consumer": (["node", "worker.mjs", url_of("sqs-consumer")], HERE / "node"),
        "grpc-rust": ([*example_command("rust", "worker"), "grpc-rust"], "."),
    }
    for folder in EXAMPLES:
        commands[f"grpc-{folder.name}"] = ([*example_command(folder.name, "worker"), f"grpc-{folder.name}"], folder)
    if "go" in BUILT:
        commands["go-cdk"] = (["bin/worker", url_of("go-cdk")], BUILT["go"])
    if "java" in BUILT:
        address = ["--server.address=127.0.0.1", f"--server.port={SUBSCRIBER_PORT}"]
        recipe = ["--spring.cloud.aws.sns.verification=false", "--events.secret=example"]
        commands["spring"] = ([*java("Worker"), *address, *recipe], ".")
    return commands


def deploy(queues, settings=""):
    text = "[queues.dead]\n[queues.other]\n[topics.events]\n"
    for queue in queues:
        text += f"[queues.{queue}]\nvisibility-timeout = '8s'\ndead-letter-queue = 'dead'\ndead-letter-after = 3\n{settings}\n"
    Path("queues.toml").write_text(text)
    tercet("apply", "--file", "queues.toml", "--key", "ann.key")


class Application:
    """A worker, and the jobs that were sent to it."""

    def __init__(self, queue, command, folder):
        self.queue = queue
        self.worker = Program(queue, command, folder)
        self.acknowledged = set()

    def send(self, sqs, kind, number):
        job = f"{kind}/{self.queue}/{number}"
        body = f"{job} ".ljust(SIZES[number % len(SIZES)], "x")
        if self.queue == "celery":
            from tasks import handle

            handle.delay(body)
        else:
            sqs.send_message(QueueUrl=url_of(self.queue), MessageBody=body)
        self.acknowledged.add(job)

    def done(self):
        return set(re.findall(r"^\S+ (job/\S+) ", self.worker.output.read_text(), re.MULTILINE))


@contextlib.contextmanager
def repeating(call, pause_s):
    """Makes a call again and again. Its failures do not matter."""
    stop = threading.Event()

    def repeat():
        while not stop.wait(pause_s):
            with contextlib.suppress(BotoCoreError, ClientError):
                call()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    yield
    stop.set()
    thread.join()


def metric(name):
    """The sum over all nodes."""
    headers = {"authorization": f"Bearer {os.environ['TERCET_METRICS_TOKEN']}"}
    pages = (urlopen(Request(f"https://{node['http']}/metrics", headers=headers), context=TLS) for node in NODES)
    return sum(int(re.search(rf"^{name} (\d+)", page.read().decode(), re.MULTILINE)[1]) for page in pages)


def log_writer_of(node):
    """The id of the thread that writes a node's log."""
    (thread,) = (it for it in Path(f"/proc/{node['pid']}/task").iterdir() if (it / "comm").read_text() == "log-writer\n")
    return thread.name


@contextlib.contextmanager
def flood(burst, pause_s=0):
    """A producer with the workers' key pair sends bursts of calls to one node."""
    config = Config(retries={"total_max_attempts": 1}, max_pool_connections=burst)
    sqs = boto3.client("sqs", endpoint_url=f"https://{NODES[0]['http']}", config=config)

    def send_burst():
        wait(pool.submit(sqs.send_message, QueueUrl=url_of("other"), MessageBody="x") for _ in range(burst))

    with ThreadPoolExecutor(burst) as pool, repeating(send_burst, pause_s):
        yield


class Shop:
    """The applications, and a producer with a key pair of its own."""

    def __init__(self):
        key = tercet("key", "create", "--grant", "*=send,receive")
        self.sqs = boto3.client("sqs", aws_access_key_id=key["id"], aws_secret_access_key=key["secret"])
        self.numbers = itertools.count()

        commands = worker_commands()
        self.queues = list(commands)
        tercet("key", "create", "--name=ann", "--grant=*=manage,send", "--out=ann.key")
        deploy(self.queues)
        self.applications = [Application(queue, *command) for queue, command in commands.items()]

    def producing(self):
        """Each application gets about one job in two seconds."""
        stack = contextlib.ExitStack()
        for application in self.applications:
            stack.enter_context(repeating(lambda it=application: it.send(self.sqs, "job", next(self.numbers)), pause_s=2))
        return stack

    def wait_for_progress(self, when):
        began = time.monotonic()
        for application, before in [(it, len(it.done())) for it in self.applications]:
            wait_until(f"{application.queue} works {when}", lambda: len(application.done()) > before + 1)
        print(f"all work {when}, after {time.monotonic() - began:.0f} s", file=sys.stderr)

    def send_poison(self):
        for application in self.applications:
            if application.queue in FAIL_AT_POISON:
                application.send(self.sqs, "poison", next(self.numbers))

    def throttle(self):
        before = metric("tercet_requests_delayed_total")
        with flood(burst=30):
            wait_until("workers are throttled", lambda: metric("tercet_requests_delayed_total") > before + 10, 1)
            self.wait_for_progress("while they are throttled")

    def overload(self):
        """All disks are slow, so calls pile up."""
        before = metric("tercet_requests_shed_total")
        tracer = "strace -qq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=400000".split()
        tracers = [subprocess.Popen([*tracer, "-p", log_writer_of(node)]) for node in NODES]

        with flood(burst=120, pause_s=1):
            wait_until("calls are shed", lambda: metric("tercet_requests_shed_total") > before + 30, 1)
            self.wait_for_progress("during an overload")
            for process in tracers:
                process.terminate()
                process.wait()

    def pause_and_deploy(self):
        for queue in self.queues:
            tercet("queue", "pause", queue)
        deploy(self.queues, "backoff = '1s..2s'\nretention = '1d'")

        for queue in self.queues:
            wait_until(f"{queue} stays paused", lambda: tercet("queue", "describe", queue)["visible"] >= 2)
        for queue in self.queues:
            tercet("queue", "resume", queue)
        self.wait_for_progress("after a pause and a deployment")

    def look_after_keys(self):
        """No call fails. The key pair that has made the dead-letter policies expires."""
        failures = metric("tercet_authentication_failures_total")
        tercet("role", "update", "shop", "--subject=shop:worker", "--max-session=2h")
        tercet("role", "grant", "shop", "--grant=with-role=receive", "--grant=*=")
        tercet("key", "rotate", os.environ["AWS_ACCESS_KEY_ID"])
        tercet("key", "update", "ann", "--expires=1s")
        self.wait_for_progress("after a role is edited and a key pair is rotated")
        assert metric("tercet_authentication_failures_total") == failures

        assert subprocess.run([TERCET, "queue", "list", "--dir=.", "--key=ann.key"]).returncode != 0
        assert metric("tercet_authentication_failures_total") > failures

    def outlast_neighbour(self):
        """Another team has subscribed, and its workers have stopped. No publish fails."""
        tercet("quota", "set", "events", "--stored-bytes=200KiB")
        tercet("quota", "set", "lazy-*", "--stored-bytes=50KiB")
        tercet("queue", "create", "lazy-inbox")
        tercet("key", "create", "--grant=events=subscribe", "--grant=lazy-*=send", "--out=lazy.key")
        tercet("subscription", "create", "events", "lazy", "--queue=lazy-inbox", "--key=lazy.key")

        sns = boto3.client("sns")
        for size in SIZES * 12:
            sns.publish(TopicArn=TOPIC, Message="x" * size)
            time.sleep(0.05)
        self.wait_for_progress("beside a neighbour who has stopped")

    def restart_nodes(self):
        for node in NODES:
            tercet("dev", "kill", node["node"], "--signal", "TERM")
            self.wait_for_progress(f"without node {node['node']}")
            tercet("dev", "start", node["node"])
        self.wait_for_progress("after a rolling restart")

    def check_jobs(self):
        books = {}

        def is_drained(queue):
            books[queue] = tercet("queue", "inspect", queue)["messages"]
            return books[queue]["stored"] == 0

        for queue in self.queues:
            wait_until(f"{queue} is drained", lambda: is_drained(queue), 1)
            left = books[queue]["left"]
            assert books[queue]["entered"] == left["acked"] + left["dead_lettered"], books

        dead = self.dead_letters()
        for it in self.applications:
            wait_until(f"each job of {it.queue} is done or dead", lambda: it.acknowledged <= it.done() | dead)
            print(f"{it.queue}: {len(it.acknowledged)} jobs, {len(it.acknowledged & dead)} dead", file=sys.stderr)

    def dead_letters(self):
        jobs = set()
        options = {"QueueUrl": url_of("dead"), "MaxNumberOfMessages": 10, "VisibilityTimeout": 600}
        while messages := self.sqs.receive_message(**options, WaitTimeSeconds=2).get("Messages"):
            jobs |= {job_of(message["Body"]) for message in messages}
        return jobs

    def check_senders(self):
        """Each SDK sends and publishes with the settings of the guide, and Spring gets the events over HTTP."""
        subscribers = [it.worker for it in self.applications if it.queue == "spring"]
        for spring in subscribers:
            endpoint = f"http://127.0.0.1:{SUBSCRIBER_PORT}/events/example"
            boto3.client("sns").subscribe(TopicArn=TOPIC, Protocol="http", Endpoint=endpoint)
            wait_until("Spring confirms", lambda: "subscribed" in spring.lines())

        for name, command in senders().items():
            # These ignore the host in the URL of a queue.
            url = "https://127.0.0.1:9/123456789012/other" if name in {"python", "go", "java"} else url_of("other")
            subprocess.run([*command, url, TOPIC, name], check=True)
            for spring in subscribers:
                wait_until(f"Spring gets the event of {name}", lambda: f"notified {name}" in spring.lines())

    def check_abandoned_poll(self):
        """The poll of a worker that has died takes no message."""
        tercet("queue", "create", "abandoned")
        impatient = boto3.client("sqs", config=Config(read_timeout=1, retries={"total_max_attempts": 1}))
        with contextlib.suppress(BotoCoreError):
            impatient.receive_message(QueueUrl=url_of("abandoned"), WaitTimeSeconds=20)

        time.sleep(2)
        self.sqs.send_message(QueueUrl=url_of("abandoned"), MessageBody="x")
        assert self.sqs.receive_message(QueueUrl=url_of("abandoned"), WaitTimeSeconds=5).get("Messages")


def job_of(body):
    if not body.startswith(("job/", "poison/")):
        # Celery has two layers of JSON in Base64.
        (body,), *_ = json.loads(b64decode(json.loads(b64decode(body))["body"]))
    return body.split()[0]


def main():
    start_load_balancer()
    set_environment()
    shop = Shop()

    with shop.producing():
        shop.wait_for_progress("at first")
        shop.send_poison()
        shop.throttle()
        if "CAN_TRACE" in os.environ:
            shop.overload()
        shop.pause_and_deploy()
        shop.look_after_keys()
        shop.outlast_neighbour()
        shop.send_poison()
        shop.restart_nodes()

    shop.check_senders()
    shop.check_abandoned_poll()
    shop.check_jobs()


if __name__ == "__main__":
    main()
