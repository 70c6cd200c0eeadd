"""What the operator does: types commands, follows the guides, and installs the cluster by them."""

import json
import os
import re
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NODES = ["queue1", "queue2", "queue3"]
LOAD_BALANCERS = ["queue-lb", "queue-lb2", "pay-lb"]
BUCKET_HOST = "10.0.2.1"
BEGAN = time.monotonic()
# Without the variables of the applications.
ENVIRONMENT = dict(os.environ)


class CommandFailed(Exception):
    pass


def log(text):
    print(f"{time.monotonic() - BEGAN:6.0f} s  {text}")


def shell(commands):
    """Returns all that the commands print. The file `terminal` gets it too."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(["bash", "-ec", commands], **streams, env=ENVIRONMENT, text=True, timeout=900)
    transcript = f"{time.strftime('%T')} $ {commands}\n{result.stdout}\n"
    with open("terminal", "a") as terminal:
        terminal.write(transcript)

    if result.returncode != 0:
        raise CommandFailed(f"{commands}\n{result.stdout[-4000:]}")
    return result.stdout


def expect_refusal(commands, *words):
    output = shell(f"! {{ {commands}; }}")
    assert all(it in output for it in words), output


def status():
    return json.loads(shell("tercet cluster status -o json 2>/dev/null || true") or "{}")


def wait_until(what, is_done, timeout_s=180):
    deadline = time.monotonic() + timeout_s
    while not is_done():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(1)


def follow(page, heading, **hosts):
    """Runs the commands in a section of a guide, with other hosts in place of its examples."""
    text = (ROOT / "docs" / f"{page}.md").read_text()
    section = re.split(r"\n#+ (?=[A-Z])", text.split(f"# {heading}\n")[1])[0]
    commands = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL))
    assert commands, f"{page} has no commands under {heading}"

    # A person would see the error that ends a loop.
    commands = commands.replace("|| break", "|| exit")
    return shell(re.sub(r"queue\d", lambda it: hosts.get(it[0], it[0]), commands))


def set_setting(table, name, value):
    """A value of None removes the setting."""
    file = Path("prod/settings.toml")
    before, header, rest = file.read_text().partition(f"\n[{table}]\n")
    own, bracket, others = rest.partition("\n[")
    line = "" if value is None else f"{name} = {json.dumps(value)}\n"
    file.write_text(before + header + line + re.sub(rf"(?m)^{name} = .*\n", "", own) + bracket + others)


def start_bucket():
    identity = {"name": "tercet", "credentials": [{"accessKey": "id", "secretKey": "secret"}], "actions": ["Admin"]}
    Path("bucket").mkdir()
    Path("bucket/s3.json").write_text(json.dumps({"identities": [identity]}))

    # It puts sockets into /tmp.
    shell(f"""cd bucket
        unshare --mount sh -c 'mount -t tmpfs tmpfs /tmp && exec "$0" "$@"' "$WEED" -logtostderr server -dir=. -ip={BUCKET_HOST} \\
            -master.peers=none -master.volumeSizeLimitMB=100 -volume.max=20 -volume.minFreeSpace=0 -s3 -s3.config=s3.json >log 2>&1 &
        echo $! >pid""")


def turn_backups_on():
    shell(f"curl -fsS --retry 60 --retry-delay 1 --retry-all-errors -T bucket/pid {BUCKET_HOST}:8888/buckets/backups/ready")
    set_setting("queue", "backup-target", "s3://backups/prod")
    set_setting("queue", "backup-interval", "30s")
    set_setting("environment", "AWS_ENDPOINT_URL", f"http://{BUCKET_HOST}:8333")
    set_setting("environment", "AWS_ALLOW_HTTP", "true")
    Path("prod/secrets/environment.toml").write_text('AWS_ACCESS_KEY_ID = "id"\nAWS_SECRET_ACCESS_KEY = "secret"\n')


def install(package):
    shell(f"cp {package} tercet.deb; hosts boot {' '.join(NODES + LOAD_BALANCERS)} monitor")
    start_bucket()

    follow("operate/install", "Write the bundles")
    shell("cp -a prod first-day")
    follow("operate/install", "Install the hosts")
    follow("operate/install", "Send the first message")

    turn_backups_on()
    follow("operate/two-load-balancers", "Add the second one")

    shell("""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=pay \\
            -addext subjectAltName=DNS:pay.example.com -keyout pay.key -out pay.crt
        cat pay.crt pay.key >pay.pem""")
    ENVIRONMENT["CURL_CA_BUNDLE"] = "pay.crt"
    follow("payments/install", "Add the payment server")
    follow("operate/prometheus", "Install it")
