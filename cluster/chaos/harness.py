"""What the fault scripts share: access to a local cluster, common options, and cleanup.

Kills, pauses, and hanging and full disks come from `tercet-bench fault`, the injector of the demo and
the soak test; see `Cluster.fault`. A script registers the undoing of anything else with `Undo`,
which runs however the script exits.
"""

import argparse
import atexit
import contextlib
import functools
import json
import os
import pathlib
import re
import select
import signal
import subprocess
import sys
import threading
import time

sys.dont_write_bytecode = True
COMMAND_TIMEOUT_S = 120  # `tercet dev start` waits up to a minute for its node
CANNOT_RUN = 2  # exit code: the fault cannot be injected here
AVAILABLE = "^(healthy|degraded)"  # a pattern for `expect_health`
GIDS_FILE = "gids.json"  # in the cluster's directory: the Unix group id of each node, see `net`


def die(text, code=CANNOT_RUN):
    print(f"error: {text}", file=sys.stderr)
    sys.exit(code)


def print_exception(kind, error, trace):
    """Prints expected errors as one line, and others with their traceback."""
    if issubclass(kind, RuntimeError):
        print(f"error: {error}", file=sys.stderr)
    elif issubclass(kind, KeyboardInterrupt):
        print("interrupted", file=sys.stderr)
    else:
        sys.__excepthook__(kind, error, trace)


# Python's exit code is 1 in either case.
sys.excepthook = print_exception


@functools.cache
def programs_folder():
    """TERCET_BIN, or else the folder of the demo's build, to which this adds `tercet-bench`."""
    if "TERCET_BIN" not in os.environ:
        root = pathlib.Path(__file__).resolve().parents[2]
        # The settings of ./cluster/demo, so that nothing is compiled again.
        command = [root / "cluster/cargo", "build", "--locked", "--workspace", "--bins"]
        command += ["--no-default-features", "--features", "test-build"]
        if subprocess.run(command, stdout=sys.stderr).returncode != 0:
            die("the programs do not build; to use others, name their folder in TERCET_BIN")

        target = os.environ.get("CARGO_TARGET_DIR") or pathlib.Path.home() / ".cache/tercet/target"
        # The scripts that this one starts inherit it.
        os.environ["TERCET_BIN"] = str(root / target / "debug")
    return os.environ["TERCET_BIN"]


def binary(name="tercet"):
    """The path of a program."""
    path = os.path.join(programs_folder(), name)
    if not os.access(path, os.X_OK):
        die(f"{path} is missing: build it, or unset TERCET_BIN")
    return path


def arguments(description, has_app=False, **options):
    """A parser with the common options. `has_app` adds --app."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter, **options
    )
    parser.add_argument(
        "--dir",
        default=os.environ.get("TERCET_DIR", "./tercet-local"),
        help="directory of the cluster",
    )
    if has_app:
        parser.add_argument(
            "--app",
            action="store_true",
            help="inject the fault into the app's nodes instead of the queue's",
        )
    return parser


def exit_on_signals():
    """Turns signals into exceptions, so that faults are undone."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    # Keep SIGHUP ignored under nohup.
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        signal.signal(signal.SIGHUP, lambda *_: sys.exit(129))


class Undo:
    """Undoes faults in reverse order at exit, also after SIGINT, SIGTERM and SIGHUP."""

    def __init__(self):
        self.steps = []
        atexit.register(self.run)
        exit_on_signals()

    def add(self, step):
        self.steps.append(step)

    def run(self):
        while self.steps:
            # A step that fails does not prevent the others.
            try:
                self.steps.pop()()
            except (RuntimeError, OSError) as error:
                print(f"error: cannot undo a fault: {error}", file=sys.stderr)
            except SystemExit:
                pass  # die() has printed the error


class Cluster:
    """The queue nodes or the app nodes of a cluster."""

    def __init__(self, directory, is_app=False):
        self.dir, self.kind = pathlib.Path(directory).resolve(), "app" if is_app else "queue"
        if not (self.dir / "cluster.json").is_file():
            die(f"{directory}: no cluster found; start one with: tercet dev up --dir {directory}")
        if not self.nodes():
            die(f"{directory}: the cluster has no {self.kind} nodes")

    def nodes(self):
        """The entries of cluster.json by node name."""
        return {
            node["node"]: node
            for node in json.loads((self.dir / "cluster.json").read_text()).get(self.kind, [])
        }

    def is_alive(self, name):
        try:
            line = (
                pathlib.Path(f"/proc/{self.nodes()[name]['pid']}/cmdline").read_bytes().split(b"\0")
            )
        except OSError:
            return False
        return str(self.dir / name).encode() in line

    def run(self, *args, check=True, **options):
        """Runs a command of `tercet`; returns whether it succeeded."""
        command = [binary(), *args, "--dir", str(self.dir)]
        try:
            result = subprocess.run(
                command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, **options
            )
        except subprocess.TimeoutExpired as expired:
            raise RuntimeError(
                f"tercet {' '.join(args)}: timed out after {COMMAND_TIMEOUT_S} s"
            ) from expired
        except PermissionError as error:
            raise RuntimeError(
                f"tercet {' '.join(args)}: needs root after `net setup`: {error}"
            ) from error
        if check and result.returncode != 0:
            raise RuntimeError(f"tercet {' '.join(args)}: {result.stderr.strip()}")
        return result.returncode == 0

    @contextlib.contextmanager
    def fault(self, kind, names):
        """Holds a fault of `tercet-bench fault` during a `with` block. It starts no node."""
        # The injector heals when its stdin is closed, even if this script is killed.
        injector = subprocess.Popen(
            [binary("tercet-bench"), "fault", kind, *names, "--dir", str(self.dir)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        try:
            if not select.select([injector.stdout], [], [], COMMAND_TIMEOUT_S)[0]:
                injector.terminate()
                die(f"{kind}: not injected after {COMMAND_TIMEOUT_S} s")
            if not injector.stdout.readline():
                die(f"{kind}: {injector.stderr.read().strip()}")
            yield
        finally:
            _, errors = injector.communicate(timeout=COMMAND_TIMEOUT_S)
        if injector.returncode != 0:
            raise RuntimeError(f"{kind}: {errors.strip()}")

    def kill(self, *names):
        """Kills those of the nodes that are running. Returns their number."""
        running = [name for name in names if self.is_alive(name)]
        if running:
            with self.fault("kill", running):
                pass
        return len(running)

    def start(self, name, check=True):
        """Starts a node unless it is running. Returns whether it is running.

        After `net setup` the node gets its own group id, which the network rules match.
        """
        if self.is_alive(name):
            return True
        gid = self.gids().get(name)
        return self.run(
            "dev", "start", name, check=check, **({} if gid is None else {"group": gid})
        )

    def gids(self):
        """The group ids set by `net setup`, by node name."""
        try:
            return json.loads((self.dir / GIDS_FILE).read_text())
        except FileNotFoundError:
            return {}

    def require_net_setup(self):
        """Exits unless each running node has its own group id."""
        gids = self.gids()
        for name, node in self.nodes().items():
            if self.is_alive(name) and gid_of(node["pid"]) not in (None, gids.get(name)):
                die(f"node {name} has no group id of its own; run `net setup` first")

    def save_gids(self, gids):
        """Sets the group ids with which the nodes are started; {} removes them."""
        path = self.dir / GIDS_FILE
        if gids:
            path.write_text(json.dumps(gids))
        else:
            path.unlink(missing_ok=True)

    def start_together(self, names):
        """Starts nodes concurrently, because a node is ready only once it has a majority."""
        threads = [threading.Thread(target=self.start, args=(name, False)) for name in names]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        for name in names:
            self.start(name)

    def start_all(self):
        self.start_together([name for name in self.nodes() if not self.is_alive(name)])

    def leader(self, timeout_s=20.0):
        """The leader of the first queue shard, or of the first ledger shard."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            result = subprocess.run(
                [binary(), "cluster", "status", "-o", "json", "--dir", str(self.dir)],
                capture_output=True,
                text=True,
            )
            try:
                known, statuses = self.nodes(), json.loads(result.stdout)["nodes"]
                # The queue and the app both have a shard 1. The highest term is the current one.
                replicas = [
                    (replica, node["node"])
                    for node in statuses
                    if node["node"] in known
                    for replica in node.get("shards") or []
                ]
                leaders = [
                    (replica["term"], name)
                    for replica, name in replicas
                    if replica["shard"] == 1 and replica["role"] == "leader"
                ]
                if leaders:
                    return max(leaders)[1]
            except (ValueError, KeyError):
                pass
            time.sleep(0.1)
        raise RuntimeError(f"the first shard of the {self.kind} has no leader")

    def choose(self, target, rng):
        """Names for a target: leader, follower, any, majority, all, or a node's name."""
        names = sorted(self.nodes())
        if target == "all":
            return names
        if target == "any":
            return [rng.choice(names)]
        if target == "majority":
            return rng.sample(names, len(names) // 2 + 1)
        if target in ("leader", "follower"):
            leader = self.leader()
            return (
                [leader]
                if target == "leader"
                else [rng.choice([name for name in names if name != leader])]
            )
        return (
            [target]
            if target in names
            else die(f"node {target} not found; the nodes are {', '.join(names)}")
        )

    def health(self):
        """What `tercet cluster status` says: the word, and each reason on a line of its own."""
        command = [binary(), "cluster", "status", "-o", "json", "--dir", str(self.dir)]
        result = subprocess.run(command, capture_output=True, text=True)
        try:
            health = json.loads(result.stdout)
        except ValueError:
            return result.stderr.strip()
        return "\n".join([health["health"], *health["reasons"]])

    def expect_health(self, *patterns, timeout_s=15.0):
        """Waits until the health matches all regular expressions. Raises an error if it does not."""
        deadline = time.monotonic() + timeout_s
        while True:
            health = self.health()
            if all(re.search(pattern, health) for pattern in patterns):
                return
            if time.monotonic() > deadline:
                raise RuntimeError(f"the health does not match {patterns}: {health}")
            time.sleep(0.1)

    def expect_down(self, names):
        """The health must name nodes that are down, and be unavailable if all are."""
        word = "^unavailable" if len(names) == len(self.nodes()) else "^(degraded|unavailable)"
        self.expect_health(word, *(f"node {name} is down" for name in names))

    def is_healthy(self, timeout_s=60.0):
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            if self.run("cluster", "status", check=False):
                return True
            time.sleep(0.2)
        return False


def proc_status(pid, name):
    """A number from `/proc/PID/status`; None if the process has ended."""
    try:
        lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return None
    return next((int(line.split()[1]) for line in lines if line.startswith(f"{name}:")), None)


def gid_of(pid):
    """The group id of a process; None if it has ended."""
    return proc_status(pid, "Gid")


def resident_mib(pid):
    """Resident memory of a process in MiB; 0 if it has ended."""
    return (proc_status(pid, "VmRSS") or 0) // 1024


def report(**fields):
    print(json.dumps(fields))
