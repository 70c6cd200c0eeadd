"""A year of operation in one test. ./run starts it. There are two rules:

1. During planned maintenance without an accident, no application sees an error, and no critical alert fires.
2. If applications keep failing for any other reason, a critical alert fires within two minutes, and names the cluster.
   When the cause is gone, service returns without a person, unless that alert has named the command.

A seed chooses the events, their hosts and their lengths. It does not repeat the timing of real processes.
"""

import argparse
import contextlib
import json
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import accidents
import maintenance
from applications import in_background, start_applications
from operator_machine import LOAD_BALANCERS, NODES, CommandFailed, install, log, shell, status, wait_until

PAGE_WITHIN_S = 120
FIXED_SEQUENCE = ["outdated_folder", "wrong_settings", "renew_certificates", "closed_firewall+crash_loop", "blackout"]
EVENTS = {it.__name__: it for it in maintenance.ALL + accidents.ALL}


class Pager:
    """The critical alerts of Prometheus."""

    def __init__(self):
        self.url = f"http://{Path(os.environ['HOSTS'], 'monitor.address').read_text().strip()}:9090/api/v1"
        self.pending_or_firing = []
        # Since the beginning of the event, by their summaries.
        self.pages = {}
        in_background(self.listen)

    def listen(self):
        while True:
            with contextlib.suppress(OSError):
                alerts = json.load(urlopen(f"{self.url}/alerts"))["data"]["alerts"]
                self.pending_or_firing = [it for it in alerts if it["labels"]["severity"] == "critical"]
                firing = [it for it in self.pending_or_firing if it["state"] == "firing"]
                self.pages = self.pages | {it["annotations"]["summary"]: it for it in firing}
            time.sleep(1)

    def sees_all_targets(self):
        targets = json.load(urlopen(f"{self.url}/targets"))["data"]["activeTargets"]
        return bool(targets) and all(it["health"] == "up" for it in targets)

    def has_named(self, command):
        return any(command in summary for summary in self.pages)

    def check_pages(self):
        for summary, alert in self.pages.items():
            assert alert["labels"].get("cluster") == "prod" and summary.startswith("prod: "), alert
            assert Path(alert["annotations"]["runbook_url"].removeprefix("file://").split("#")[0]).exists(), alert
        if self.pages:
            log(f"  paged: {sorted({it['labels']['alertname'] for it in self.pages.values()})}")


class Year:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.applications = start_applications()
        self.pager = Pager()

    def unserved_since(self, instant):
        return [it.name for it in self.applications if it.served_at < instant]

    def wait_for_service(self):
        began = time.monotonic()
        for it in self.applications:
            wait_until(f"rule 2: service returns for {it.name}", lambda: it.served_at > began)
        shell("tercet cluster status --wait 3m")

    def draw(self):
        """The name of one event, or of two at once."""
        kinds = [
            [self.random.choice(maintenance.ALL)],
            [self.random.choice(accidents.ALL)],
            self.random.sample(accidents.COMBINABLE, 2),
            [self.random.choice(maintenance.REPEATABLE), self.random.choice(accidents.COMBINABLE)],
        ]
        return "+".join(it.__name__ for it in self.random.choice(kinds))

    def live_through(self, names):
        # An alert on a rate can fire up to a minute after an accident, and belongs to that accident.
        wait_until("the alerts end", lambda: not self.pager.pending_or_firing, timeout_s=300)
        self.pager.pages = {}
        for application in self.applications:
            application.errors.clear()

        events = list(zip((EVENTS[name] for name in names.split("+")), self.random.sample(NODES, 2)))
        log(" + ".join(f"{event.__name__} ({host})" for event, host in events))
        (first, host), *rest = events
        if first in accidents.ALL:
            self.suffer(events)
        elif rest:
            self.interrupt(first, host, rest)
        else:
            self.maintain(first, host)

        for application in self.applications:
            wait_until(f"{application.name} has lost nothing", application.promise())

    def maintain(self, work, host):
        work(host)
        self.wait_for_service()

        assert not any(it.errors for it in self.applications), "rule 1: an application has seen an error"
        assert not self.pager.pages, f"rule 1: {list(self.pager.pages)}"

    def interrupt(self, work, host, events):
        def finish_work():
            if isinstance(attempt.exception(), CommandFailed):
                log("  the operator begins again")
                # The guide for a reboot stops the servers first.
                if work is maintenance.reboot:
                    shell(f"ssh {host} systemctl start {accidents.BOTH_SERVERS}")
                self.wait_for_service()
                work(host)
            else:
                attempt.result()

        attempt = ThreadPoolExecutor().submit(work, host)
        time.sleep(self.random.uniform(0, 15))
        self.suffer(events, finish_work)

    def suffer(self, events, afterwards=lambda: None):
        faults = [accident(host) for accident, host in events]
        commands = [next(fault) for fault in faults]

        # The faults last until all are served in spite of them, or somebody is paged.
        settled_at = time.monotonic() + self.random.uniform(3, 20)
        while self.unserved_since(settled_at) and not self.pager.pages:
            failing = self.unserved_since(time.monotonic() - PAGE_WITHIN_S)
            assert not failing, f"rule 2: nobody is paged, and these keep failing: {failing}"
            time.sleep(1)
        for command in filter(None, commands):
            wait_until(f"rule 2: an alert names {command}", lambda: self.pager.has_named(command), 30)

        for fault in reversed(faults):
            next(fault, None)
        self.start_halted_nodes()
        afterwards()
        self.wait_for_service()
        self.pager.check_pages()

    def start_halted_nodes(self):
        """A node stays down after a failed write, and only then."""
        for host in NODES:
            for unit in accidents.BOTH_SERVERS.split():
                state = shell(f"hosts on {host} systemctl show -p ActiveState -p ExecMainStatus {unit} || true")
                if "ActiveState=failed" in state and "ExecMainStatus=70" in state:
                    log(f"  {unit} on {host} has halted")
                    self.wait_until_served_or_told("systemctl start")
                    shell(f"ssh {host} systemctl start {unit}")

    def wait_until_served_or_told(self, command):
        began = time.monotonic()
        wait_until(f"rule 2: an alert names {command}", lambda: not self.unserved_since(began) or self.pager.has_named(command))

    def close_books(self):
        shell("redpacket-app audit --full")
        wait_until("a backup is recent", lambda: status()["backup"]["number"] and status()["backup"]["age_ms"] < 40_000)


def check_journals():
    """What the fixed sequence must have left."""
    for hosts, priority, pattern in [
        (NODES, "info", 'new leader.*leader="[0-9] .queue[0-9]:7101'),
        (NODES, "warning", "cannot be reached.*queue[0-9]:7101.*error="),
        (NODES, "err", "a problem has begun.*sqs.example.com"),
        (NODES, "info", "a problem has ended"),
        (LOAD_BALANCERS, "info", "status=503"),
    ]:
        shell(f"for host in {' '.join(hosts)}; do ssh $host journalctl -p {priority}; done | grep -c '{pattern}'")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("package")
    parser.add_argument("events", nargs="*")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--minutes", type=float, default=0)
    options = parser.parse_args()
    is_fixed = not options.events and not options.minutes

    install(options.package)
    year = Year(options.seed)
    try:
        year.wait_for_service()
        wait_until("Prometheus sees all targets", year.pager.sees_all_targets)

        for names in FIXED_SEQUENCE if is_fixed else options.events:
            year.live_through(names)
        end = time.monotonic() + 60 * options.minutes
        while time.monotonic() < end:
            year.live_through(year.draw())

        year.close_books()
        if is_fixed:
            check_journals()
        log("passed")
    except Exception:
        print({it.name: it.errors[-3:] for it in year.applications}, shell("tercet cluster status || true"), sep="\n")
        raise
    finally:
        shell(f"for host in {' '.join(NODES + LOAD_BALANCERS)}; do hosts on $host journalctl >$host.journal || true; done")


if __name__ == "__main__":
    main()
