"""nftables rules, sent to the kernel over netlink because the `nft` command is often missing.

rules = Rules("tercet_chaos")       a table of the inet family; no other table is changed
rules.chain("cuts", "filter", 0)    a chain on the output hook
rules.rule("cuts", gid(97001), dport(7101), DROP)
rules.commit()                      apply all changes atomically
"""

import os
import socket
import struct

NEWTABLE, DELTABLE, NEWCHAIN, NEWRULE, DELRULE = 0, 2, 3, 6, 8
BATCH_BEGIN, BATCH_END = 16, 17
SUBSYSTEM, INET, LOCAL_OUT = 10, 1, 3
REQUEST, ACK, CREATE, APPEND, NESTED = 0x1, 0x4, 0x400, 0x800, 0x8000
ERROR = 2
EQUAL, NOT_EQUAL, LESS = 0, 1, 2


def attribute(kind, value):
    """A netlink attribute from a 32-bit number, a string, bytes, or a list of attributes."""
    if isinstance(value, list):
        kind, value = kind | NESTED, b"".join(value)
    elif isinstance(value, int):
        value = struct.pack("!I", value & 0xFFFFFFFF)
    elif isinstance(value, str):
        value = value.encode() + b"\0"
    return struct.pack("=HH", 4 + len(value), kind) + value + b"\0" * (-len(value) % 4)


def expression(name, **fields):
    """An expression of a rule. The argument `aN` is its attribute number N."""
    data = [attribute(int(key[1:]), value) for key, value in fields.items()]
    return attribute(1, [attribute(1, name), attribute(2, data)])


def compare(value, operator=EQUAL):
    return expression("cmp", a1=1, a2=operator, a3=[attribute(1, value)])


def native_u32(number):
    """A number in host byte order, as used for packet metadata."""
    return struct.pack("=I", number)


def constant(value):
    return expression("immediate", a1=1, a2=[attribute(1, value)])


def gid(number):
    """Matches packets sent by a process with this group id."""
    return expression("meta", a1=1, a2=11) + compare(native_u32(number))


def dport(port):
    """Matches TCP packets to this port."""
    tcp = expression("meta", a1=1, a2=16) + compare(bytes([socket.IPPROTO_TCP]))
    return tcp + expression("payload", a1=1, a2=2, a3=2, a4=2) + compare(struct.pack("!H", port))


def marked(number, operator=EQUAL):
    """Matches packets of a connection with this mark."""
    return expression("ct", a1=1, a2=3) + compare(native_u32(number), operator)


def direction(is_reply):
    """Matches packets in the original or in the reply direction of their connection."""
    return expression("ct", a1=1, a2=1) + compare(bytes([is_reply]))


def chance(per_mille):
    """Matches at random, with this probability in thousandths."""
    number = expression("numgen", a1=1, a2=1000, a3=1) + expression(
        "byteorder", a1=1, a2=1, a3=1, a4=4, a5=4
    )
    return number + compare(struct.pack("!I", per_mille), LESS)


def mark(number):
    """Marks the connection."""
    return constant(native_u32(number)) + expression("ct", a2=3, a4=1)


def redirect(port):
    """Redirects a new connection to a local port."""
    return constant(struct.pack("!H", port)) + expression("redir", a1=1)


DROP = expression("immediate", a1=0, a2=[attribute(2, [attribute(1, 0)])])
RESET = expression("reject", a1=1, a2=b"\0")


class Rules:
    """Changes of one table."""

    def __init__(self, table):
        self.table, self.changes = table, []

    def _add(self, kind, flags, *attributes):
        self.changes.append((kind, flags, b"".join(attributes)))

    def clear(self):
        """Deletes the table if it exists."""
        self._add(NEWTABLE, CREATE, attribute(1, self.table))
        self._add(DELTABLE, 0, attribute(1, self.table))

    def begin(self):
        """Replaces the table with an empty one."""
        self.clear()
        self._add(NEWTABLE, CREATE, attribute(1, self.table))

    def chain(self, name, kind, priority):
        hook = [attribute(1, LOCAL_OUT), attribute(2, priority)]
        self._add(
            NEWCHAIN,
            CREATE,
            attribute(1, self.table),
            attribute(3, name),
            attribute(4, hook),
            attribute(7, kind),
        )

    def flush(self, chain):
        self._add(DELRULE, 0, attribute(1, self.table), attribute(2, chain))

    def rule(self, chain, *expressions):
        self._add(
            NEWRULE,
            CREATE | APPEND,
            attribute(1, self.table),
            attribute(2, chain),
            attribute(4, list(expressions)),
        )

    def commit(self):
        """Applies all changes. Raises OSError if the kernel rejects one, and applies none."""
        begin = struct.pack("!BBH", 0, 0, SUBSYSTEM)
        messages = [message(BATCH_BEGIN, REQUEST, 0, begin)]
        for number, (kind, flags, body) in enumerate(self.changes, 1):
            header = struct.pack("!BBH", INET, 0, 0)
            messages.append(
                message(SUBSYSTEM << 8 | kind, REQUEST | ACK | flags, number, header + body)
            )
        messages.append(message(BATCH_END, REQUEST, len(self.changes) + 1, begin))
        waiting, self.changes = set(range(1, len(self.changes) + 1)), []
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12) as kernel:
            kernel.settimeout(5)
            kernel.bind((0, 0))
            kernel.sendto(b"".join(messages), (0, 0))
            while waiting:
                waiting -= acknowledged(kernel.recv(1 << 20))


def message(kind, flags, number, body):
    return struct.pack("=IHHII", 16 + len(body), kind, flags, number, 0) + body


def acknowledged(packet):
    """The numbers of the acknowledged changes. Raises OSError for a rejected one."""
    done = set()
    while len(packet) >= 20:
        length, kind, _, number, _, code = struct.unpack("=IHHIIi", packet[:20])
        if kind == ERROR and code:
            raise OSError(-code, f"nftables rejected change {number}: {os.strerror(-code)}")
        done.add(number)
        packet = packet[(length + 3) & ~3 :]
    return done


def is_available():
    """Whether this process may change rules."""
    rules = Rules("tercet_probe")
    rules.begin()
    rules.clear()
    try:
        rules.commit()
    except OSError:
        return False
    return True
