"""Tests roles with tokens of a real API server of Kubernetes: PYTHON tests/deploy/roles.py PROGRAM_DIR

PYTHON has boto3, and tests/web/install has run. Exit code 77: see control_plane.py.
"""

import base64
import hashlib
import hmac
import json
import os
import subprocess
import sys
import time

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

sys.dont_write_bytecode = True
from control_plane import KUBERNETES, ROOT, run, run_isolated, start, start_api_server, wait_for  # noqa: E402

ISSUER = "https://kubernetes.default.svc:6443"
ENDPOINT = "http://127.0.0.1:7201"
ROLE = "arn:aws:iam::000000000000:role/orders"
QUEUE = f"{ENDPOINT}/000000000000/orders"
NO_RETRIES = Config(retries={"total_max_attempts": 1})

# Sends each line of its input, and prints how that went.
JAVASCRIPT = """
import { createInterface } from "node:readline";
import { SQS } from "@aws-sdk/client-sqs";
const sqs = new SQS();
for await (const line of createInterface({ input: process.stdin })) {
  const sent = sqs.sendMessage({ QueueUrl: process.argv[1], MessageBody: line });
  console.log(await sent.then(() => "sent", (error) => `${error}`));
}
"""


def tercet(*arguments):
    return run("tercet", *arguments, "--server=127.0.0.1:7101", "--key=operator.key")


def new_token(account="orders", namespace="shop", audience="tercet"):
    return run("kubectl", "create", "token", account, f"--namespace={namespace}", f"--audience={audience}").strip()


def create_role():
    # The SDKs renew so short a session at each call.
    tercet("role", "create", "orders", f"--issuer={ISSUER}", "--audience=tercet", "--subject=system:serviceaccount:shop:*",
           "--max-session=1m", "--grant=orders=send,receive")


def start_servers(work):
    with open(work / "hosts", "a") as hosts:
        hosts.write("127.0.0.1 kubernetes.default.svc\n")
    _, authority, _ = start_api_server(work, ISSUER)
    for namespace, account in [("shop", "orders"), ("other", "orders"), ("tercet", "queue")]:
        run("kubectl", "create", "namespace", namespace)
        run("kubectl", "create", "serviceaccount", account, f"--namespace={namespace}")
    (work / "own-token").write_text(new_token("queue", "tercet", ISSUER))
    for file, prefix in [("operator.key", "AKIDoperator "), ("cluster.key", "")]:
        (work / file).touch(0o600)
        (work / file).write_text(prefix + os.urandom(32).hex())
    start(work, "tercet", "server", "--node=1", "--member=1=127.0.0.1:7101", "--data=data", "--operator-key=operator.key",
          "--cluster-key=cluster.key", f"--oidc-issuer={ISSUER} ca={authority} token=own-token")
    tercet("cluster", "status", "--wait=60s")
    tercet("queue", "create", "orders")
    create_role()


def assert_refused(code, call, **parameters):
    try:
        call(**parameters)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError(f"accepted instead of {code}")


def assume(token):
    sts = boto3.client("sts", config=NO_RETRIES)
    return sts.assume_role_with_web_identity(RoleArn=ROLE, RoleSessionName="test", WebIdentityToken=token)["Credentials"]


def check_sdks(work):
    """Both SDKs have only the variables that a pod gets. They go on when the kubelet replaces the token."""
    token_file = work / "token"
    token_file.write_text(new_token())
    os.environ.update(AWS_ROLE_ARN=ROLE, AWS_WEB_IDENTITY_TOKEN_FILE=str(token_file))
    sqs = boto3.Session().client("sqs")
    node = subprocess.Popen(["node", "--input-type=module", "--eval", JAVASCRIPT, QUEUE], cwd=ROOT / "tests", text=True,
                            stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def send_with_both():
        print("from JavaScript", file=node.stdin, flush=True)
        outcome = node.stdout.readline()
        assert outcome == "sent\n", outcome
        sqs.send_message(QueueUrl=QUEUE, MessageBody="from Python")

    send_with_both()
    run("kubectl", "create", "serviceaccount", "renewed", "--namespace=shop")
    token_file.write_text(new_token("renewed"))
    send_with_both()
    send_with_both()
    assert len(sqs.receive_message(QueueUrl=QUEUE, MaxNumberOfMessages=10)["Messages"]) == 6
    assert "shop:renewed" in boto3.Session().client("sts").get_caller_identity()["Arn"]
    assert_refused("AccessDenied", sqs.delete_queue, QueueUrl=QUEUE)
    assert "system:serviceaccount:shop:renewed" in (work / "tercet.log").read_text()
    node.stdin.close()


def acknowledged():
    return json.loads(tercet("queue", "describe", "orders", "-o", "json"))["acked"]


def check_lambda_handler(work):
    """`tercet run`, and so the Rust client, has only the variables of a pod, and follows the token's file."""
    (work / "orders.py").write_text("def handler(event, _):\n    print(*(it['body'] for it in event['Records']), flush=True)\n")
    command = ["tercet", "run", "orders", "--", sys.executable, "-m", "awslambdaric", "orders.handler"]
    (work / "stranger").write_text(new_token(namespace="other"))
    refused = subprocess.run(command, env=os.environ | {"AWS_WEB_IDENTITY_TOKEN_FILE": "stranger"}, capture_output=True, timeout=60)
    assert b"no role role/orders trusts" in refused.stderr, refused

    runner = subprocess.Popen(["timeout", "90", *command], stdout=subprocess.PIPE, text=True)
    run("kubectl", "create", "serviceaccount", "runner", "--namespace=shop")
    for body in ["first", "second"]:
        before = acknowledged()
        tercet("queue", "send", "orders", body)
        assert any(body in line for line in runner.stdout)
        wait_for("the message is deleted", lambda: acknowledged() > before, 30)
        (work / "token").write_text(new_token("runner"))
        time.sleep(2)
        tercet("role", "end-sessions", "orders", "--yes")
    runner.terminate()
    runner.wait()
    assert "system:serviceaccount:shop:runner" in (work / "tercet.log").read_text()


def check_profile(work):
    """A program that also uses AWS has Tercet in a profile, as docs/operate/moving.md shows."""
    page = (ROOT / "docs/operate/moving.md").read_text(encoding="utf-8")
    profile = page.split("```ini\n")[1].split("```")[0]
    for documented, real in [("https://queue.example.com", ENDPOINT), ("/run/tercet", str(work))]:
        profile = profile.replace(documented, real)
    (work / "profiles").write_text(profile)
    of_aws = {"AWS_CONFIG_FILE": "profiles", "AWS_ROLE_ARN": "arn:aws:iam::1:role/s3", "AWS_WEB_IDENTITY_TOKEN_FILE": "/missing"}
    program = f"import boto3; boto3.Session(profile_name='tercet').client('sqs').send_message(QueueUrl='{QUEUE}', MessageBody='x')"
    run(sys.executable, "-c", program, env=of_aws)

    program = page.split("```js\n")[1].split("```")[0]
    for documented, real in [("https://queue.example.com", ENDPOINT), ("/run/tercet", str(work))]:
        program = program.replace(documented, real)
    program += 'await sqs.sendMessage({ QueueUrl: "https://sqs.eu-west-1.amazonaws.com/123456789012/orders", MessageBody: "x" });'
    run("node", "--input-type=module", "--eval", program, cwd=ROOT / "tests", env=of_aws | {"PATH": os.environ["PATH"]})


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def check_forgeries(work):
    genuine = new_token()
    header, claims = (json.loads(base64.urlsafe_b64decode(part + "==")) for part in genuine.split(".")[:2])
    run("openssl", "genrsa", "-out", "thief.key", "2048")
    public_key = subprocess.check_output(["openssl", "rsa", "-in", "accounts.key", "-pubout"], stderr=subprocess.DEVNULL)

    def forge(key="accounts.key", alg="RS256", **changes):
        present = {name: value for name, value in (claims | changes).items() if value is not None}
        text = ".".join(encode(json.dumps(part).encode()) for part in (header | {"alg": alg}, present)).encode()
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", key], input=text)
        others = {"HS256": hmac.digest(public_key, text, hashlib.sha256), "none": b""}
        return f"{text.decode()}.{encode(others.get(alg, signature))}"

    assume(forge())
    now = int(time.time())
    for code, token in [
        ("InvalidIdentityToken", forge(key="thief.key")),
        ("InvalidIdentityToken", forge(alg="none")),
        ("InvalidIdentityToken", forge(alg="HS256")),
        ("InvalidIdentityToken", forge(alg="ES256")),
        ("InvalidIdentityToken", forge(iss="https://127.0.0.1:6443")),
        ("InvalidIdentityToken", forge(exp=None)),
        ("InvalidIdentityToken", forge(nbf=now + 600)),
        ("InvalidIdentityToken", "not a token"),
        ("ExpiredTokenException", forge(exp=now - 600)),
        ("AccessDenied", new_token(audience="another")),
        ("AccessDenied", new_token(namespace="other")),
    ]:
        assert_refused(code, assume, token=token)
    assert genuine.split(".")[2] not in (work / "tercet.log").read_text()


def check_sessions(work):
    def send(key_id, secret, token):
        client = boto3.client("sqs", aws_access_key_id=key_id, aws_secret_access_key=secret, aws_session_token=token,
                              config=NO_RETRIES)
        client.send_message(QueueUrl=QUEUE, MessageBody="x")

    def new_session():
        credentials = assume(new_token())
        session = dict(zip(["key_id", "secret", "token"], map(credentials.get, ["AccessKeyId", "SecretAccessKey", "SessionToken"])))
        send(**session)
        return session

    first, second = new_session(), new_session()
    key_id, secret = (work / "operator.key").read_text().split()
    for changes in [{"token": None}, {"token": second["token"]}, {"token": first["token"][:-2]}, {"key_id": key_id, "secret": secret}]:
        assert_refused("InvalidClientTokenId", send, **first | changes)

    tercet("role", "update", "orders", "--subject=system:serviceaccount:shop:orders", "--max-session=2m")
    send(**first)
    tercet("role", "update", "orders", "--subject=system:serviceaccount:other:*")
    assert_refused("ExpiredToken", send, **first)
    tercet("role", "update", "orders", "--subject=system:serviceaccount:shop:*")

    tercet("role", "end-sessions", "orders", "--yes")
    assert_refused("InvalidClientTokenId", send, **first)
    third = new_session()
    tercet("topic", "create", "news")
    tercet("role", "grant", "orders", "--grant=news=subscribe")
    queue_arn, topic_arn = (f"arn:aws:{name}" for name in ("sqs:us-east-1:000000000000:orders", "sns:us-east-1:000000000000:news"))
    boto3.Session().client("sns").subscribe(TopicArn=topic_arn, Protocol="sqs", Endpoint=queue_arn)
    tercet("role", "delete", "orders", "--yes", "--leaked")
    (flow,) = json.loads(tercet("flow", "list", "-o", "json"))
    assert flow["paused"] and "system:serviceaccount:shop:" in flow["person"], flow
    assert_refused("InvalidClientTokenId", send, **third)
    assert_refused("AccessDenied", assume, token=new_token())


def test(work):
    os.chdir(work)
    os.environ.update(AWS_ENDPOINT_URL=ENDPOINT, AWS_REGION="us-east-1", AWS_DEFAULT_REGION="us-east-1", AWS_EC2_METADATA_DISABLED="true")
    for step in (start_servers, check_sdks, check_lambda_handler, check_profile, check_forgeries, check_sessions):
        step(work)


if __name__ == "__main__":
    programs = os.path.abspath(sys.argv[1])
    sys.exit(run_isolated(test, [programs], programs, KUBERNETES))
