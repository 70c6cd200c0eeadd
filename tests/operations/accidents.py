"""What goes wrong. Each gets a node's host, causes its fault, yields, and then takes the cause away.

One that yields a command needs a person, so an alert must have named that command.
"""

import time

from operator_machine import LOAD_BALANCERS, NODES, follow, shell

BOTH_SERVERS = "tercet-queue tercet-app"
EACH_LOAD_BALANCER = f"for host in {' '.join(LOAD_BALANCERS)}; do"


def others(host):
    return [it for it in NODES if it != host]


def without_power(*hosts):
    shell(f"hosts cut {' '.join(hosts)}")
    yield
    shell(f"hosts boot {' '.join(hosts)}")


def dead_host(host):
    yield from without_power(host)


def dead_majority(host):
    yield from without_power(*others(host))


def dead_load_balancer(_host):
    yield from without_power("queue-lb2")


def dead_dns(_host):
    yield from without_power("dns")


def blackout(_host):
    """DNS returns last."""
    shell("hosts on dns systemctl stop dnsmasq")
    yield from without_power(*NODES, *LOAD_BALANCERS)
    time.sleep(5)
    shell("hosts on dns systemctl start dnsmasq")


def new_addresses(_host):
    """All nodes come back with other addresses."""
    shell(f"for host in {' '.join(NODES)}; do hosts cut $host; hosts move $host; hosts boot $host; done")
    yield


def unplugged_host(host):
    shell(f"ip link set {host} down")
    yield
    shell(f"ip link set {host} up")


def frozen_node(host):
    shell(f"hosts on {host} systemctl kill --signal=STOP {BOTH_SERVERS} || true")
    yield
    shell(f"hosts on {host} systemctl kill --signal=CONT {BOTH_SERVERS} || true")


def crash_loop(host):
    shell(f"for _ in {{1..30}}; do hosts on {host} systemctl kill --signal=KILL {BOTH_SERVERS} || true; sleep 1; done")
    yield


def full_disk(host):
    """Somebody restarts the servers meanwhile."""
    shell(f"""until mount -o remount,size=$(df -k --output=used $HOSTS/{host} | tail -1 | xargs)k $HOSTS/{host}; do sleep 0.1; done
        hosts on {host} systemctl restart {BOTH_SERVERS} || true""")
    yield
    shell(f"mount -o remount,size=8g $HOSTS/{host}")


def closed_firewall(_host):
    """The load balancers run and show their metrics, but reach no node."""
    shell(f"{EACH_LOAD_BALANCER} ip -n $host rule add dport 7001-7501 blackhole; done")
    yield
    shell(f"{EACH_LOAD_BALANCER} ip -n $host rule delete dport 7001-7501 blackhole; done")


def closed_grpc_port(_host):
    shell(f"{EACH_LOAD_BALANCER} ip -n $host rule add dport 7001 blackhole; done")
    yield
    shell(f"{EACH_LOAD_BALANCER} ip -n $host rule delete dport 7001 blackhole; done")


def hanging_bucket(_host):
    shell("kill -STOP $(<bucket/pid)")
    yield
    shell("kill -CONT $(<bucket/pid)")


def lost_host(host):
    shell(f"hosts wipe {host}")
    yield
    shell(f"hosts boot {host}")
    follow("payments/replace-a-host", "Steps", queue1=others(host)[0], queue2=host)


def lost_majority(host):
    """Two nodes of the queue lose their data."""
    first, second = others(host)
    for lost in (first, second):
        shell(f"hosts on {lost} 'systemctl stop tercet-queue && rm -r /var/lib/tercet/queue'")
    yield "tercet recover"
    follow("operate/recover", "Steps", queue2=first, queue3=second)


# Any two of these can happen at once, and each during maintenance.
COMBINABLE = [dead_host, dead_majority, dead_load_balancer, dead_dns, unplugged_host, frozen_node, crash_loop, full_disk]
COMBINABLE += [closed_firewall, closed_grpc_port, hanging_bucket]
ALL = [*COMBINABLE, blackout, new_addresses, lost_host, lost_majority]
