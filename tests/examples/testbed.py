"""What the tests of the examples share: a load balancer, and programs that are watched.

They run in the folder of a cluster of `tercet dev up --tls --keys --queue-shards 1`, whose nodes trust
a proxy at 127.0.0.2. TERCET_PROGRAM is the path of `tercet`. The caller ends their process group.
"""

import json
import os
import re
import subprocess
import sys
import time
import tomllib
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))
from ports import reserve_ports  # noqa: E402

TERCET = os.environ["TERCET_PROGRAM"]
NODES = json.loads(Path("cluster.json").read_text())["queue"]
DEADLINE_S = 120


def tercet(*arguments):
    return json.loads(subprocess.check_output([TERCET, *arguments, "--dir", ".", "-o", "json"]))


def free_port():
    return reserve_ports(1)[0]


class Program:
    """A process that must run until it is killed. Its errors go to those of the test."""

    running = []

    def __init__(self, name, command, folder="."):
        self.name = name
        self.output = Path(f"{name}.out").resolve()
        with self.output.open("ab") as output:
            self.process = subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=output)
        Program.running.append(self)

    def lines(self):
        """The complete lines that it has printed."""
        return self.output.read_text().split("\n")[:-1]

    def kill(self):
        Program.running.remove(self)
        self.process.kill()
        self.process.wait()


def wait_until(what, is_done, interval_s=0.2):
    deadline = time.monotonic() + DEADLINE_S
    while not is_done():
        for program in list(Program.running):
            assert program.process.poll() is None, f"{program.name} has ended"
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(interval_s)


def generated_haproxy_files():
    """The files of the load balancer in the installation guide."""
    init = "cluster init --hosts queue1,queue2,queue3 --load-balancer queue-lb --out prod"
    environment = os.environ | {"TERCET_CONTEXTS": str(Path("contexts").resolve())}
    subprocess.run([TERCET, *init.split()], env=environment, check=True, stdout=subprocess.DEVNULL)

    (bundle,) = Path("prod").rglob("queue-lb*")
    return tomllib.loads(bundle.read_text())["load-balancer"]


def start_load_balancer():
    """Starts HAProxy, and sets the variables of the examples and the endpoint of SQS.

    Only addresses, paths, the certificate and the user differ from the generated configuration.
    """
    files = generated_haproxy_files()
    Path("tercet.pem").write_text(Path("certs/1/tls.crt").read_text() + Path("certs/1/tls.key").read_text())
    port = free_port()
    https_port = free_port()
    replacements = {
        "  user haproxy\n  group haproxy\n": "defaults\n  source 127.0.0.2\n",
        "bind :443": f"bind 127.0.0.1:{https_port}",
        # The nodes advertise the port of the balancer of `tercet dev up`.
        "  option forwardfor\n": f"  option forwardfor\n  http-response set-header tercet-grpc-port {port}\n",
        "bind :7443": f"bind 127.0.0.1:{port}",
        "  log /dev/log daemon": "  log stderr daemon",
        "bind :8405": f"bind 127.0.0.1:{free_port()}",
        "/etc/haproxy/tercet-metrics.pem": "tercet.pem",
        "/etc/haproxy/tercet.pem": "tercet.pem",
        "/etc/haproxy/tercet-ca.crt": "certs/authority/ca.crt",
    }
    for number, node in enumerate(NODES, 1):
        replacements[f"queue{number}:7001"] = node["public_grpc"]
        replacements[rf"queue{number}:\d+"] = node["http"]

    config = files["haproxy.cfg"]
    for pattern, replacement in replacements.items():
        config, count = re.subn(pattern, replacement, config)
        assert count == 1, f"{pattern} is not in:\n{config}"
    Path("haproxy.cfg").write_text(config)
    Program("haproxy", ["/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"])

    tercet("key", "create", "--grant", "*=send,receive", "--out", "application.key")
    os.environ["AWS_ENDPOINT_URL"] = f"https://127.0.0.1:{https_port}"
    os.environ["QUEUE_ADDRESS"] = f"127.0.0.1:{port}"
    os.environ["QUEUE_CERTS"] = str(Path("certs/authority").resolve())
    os.environ["QUEUE_KEY"] = str(Path("application.key").resolve())


def kill_each_node(wait_for_progress):
    """Every connection and every leader is lost at least once."""
    for node in NODES:
        tercet("dev", "kill", node["node"])
        wait_for_progress()
        tercet("dev", "start", node["node"])
