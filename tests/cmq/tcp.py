#!/usr/bin/env python3
"""A client of CMQ's TCP protocol, written from the frame description. Prints its results as JSON.

Usage: tcp.py HOST:PORT,HOST:PORT,... QUEUE TRANSACTION_QUEUE
"""

import base64
import hashlib
import hmac
import json
import socket
import struct
import sys
import time

AUTH, SEND, BATCH_SEND, PULL, DELETE, HEARTBEAT, CONFIRM, QUERY = (
    1020,
    1021,
    1022,
    1023,
    1025,
    1040,
    1041,
    1042,
)


def varint(number):
    number &= (1 << 64) - 1
    out = b""
    while number > 127:
        out += bytes([number & 127 | 128])
        number >>= 7
    return out + bytes([number])


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    if isinstance(value, str):
        value = value.encode()
    return varint(number << 3 | 2) + varint(len(value)) + value


def decode(data):
    """Decodes a protobuf message into lists of values by field number."""
    fields, offset = {}, 0

    def number():
        nonlocal offset
        shift = value = 0
        while True:
            byte = data[offset]
            offset += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while offset < len(data):
        key = number()
        if key & 7 == 0:
            value = number()
        elif key & 7 == 2:
            length = number()
            value = data[offset : offset + length]
            offset += length
        else:
            raise ValueError("wire type %d" % (key & 7))
        fields.setdefault(key >> 3, []).append(value)
    return fields


class Connection:
    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=20)
        self.seqno = 0
        self.pushed = []

    def send(self, cmd, number=None, body=b"", oneway=False):
        self.seqno += 1
        message = field(1, self.seqno) + field(2, cmd)
        message += field(9, 1) if oneway else b""
        message += field(number, body) if number else b""
        self.socket.sendall(b"\0\0" + struct.pack("<I", len(message) + 6) + message)
        return self.seqno

    def read_exactly(self, count):
        data = b""
        while len(data) < count:
            part = self.socket.recv(count - len(data))
            if not part:
                raise EOFError("the server closed the connection")
            data += part
        return data

    def receive(self):
        header = self.read_exactly(6)
        assert header[:2] == b"\0\0", header
        return decode(self.read_exactly(struct.unpack("<I", header[2:])[0] - 6))

    def response(self, seqno):
        """Waits for the response to a request, and keeps queries that the server pushes."""
        while True:
            frame = self.receive()
            if frame[2][0] == QUERY:
                self.pushed.append(decode(frame[223][0]))
            elif frame[1][0] == seqno:
                return frame

    def next_query(self):
        while not self.pushed:
            frame = self.receive()
            if frame[2][0] == QUERY:
                self.pushed.append(decode(frame[223][0]))
        return self.pushed.pop(0)

    def login(self, key="local"):
        client = "127.0.0.1@DEFAULT"
        signature = base64.b64encode(
            hmac.new(key.encode(), (client + "AKIDlocal").encode(), hashlib.sha1).digest()
        )
        body = field(1, "AKIDlocal") + field(2, signature) + field(3, client) + field(4, "HmacSHA1")
        return result(self.response(self.send(AUTH, 199, body)))


def result(response):
    return response.get(3, [0])[0]


def main():
    addresses, queue, halves = sys.argv[1].split(","), sys.argv[2], sys.argv[3]
    results = {}
    anonymous = Connection(addresses[0])
    results["not logged in"] = result(anonymous.response(anonymous.send(HEARTBEAT))) == 0
    results["wrong key"] = Connection(addresses[0]).login("wrong") != 0
    a, b = Connection(addresses[0]), Connection(addresses[1])
    results["login"] = [a.login(), b.login()]

    # Pipelined requests. Responses are matched by sequence number.
    requests = [
        a.send(SEND, 200, field(1, queue) + field(2, b"hello %d" % number)) for number in range(20)
    ]
    responses = {}
    while len(responses) < len(requests):
        frame = a.receive()
        responses[frame[1][0]] = frame
    results["pipelined"] = sorted(responses) == requests and all(
        result(response) == 0 for response in responses.values()
    )
    bodies = []
    for _ in range(20):
        pulled = b.response(b.send(PULL, 202, field(1, queue) + field(2, 5)))
        message = decode(pulled[26][0])
        bodies.append(message[4][0].decode())
        deleted = b.response(b.send(DELETE, 206, field(1, queue) + field(2, message[3][0])))
        results.setdefault("deleted", []).append(result(deleted))
    results["deleted"] = set(results["deleted"]) == {0}
    results["pulled"] = sorted(bodies) == sorted("hello %d" % number for number in range(20))
    results["empty"] = result(b.response(b.send(PULL, 202, field(1, queue) + field(2, 0))))

    # Two half messages. The server queries their state on the producer's connection.
    sent = [
        a.response(a.send(SEND, 200, field(1, halves) + field(2, body) + field(4, 1)))
        for body in (b"yes", b"no")
    ]
    yes, no = [response[29][0] for response in sent]
    results["invisible"] = result(b.response(b.send(PULL, 202, field(1, halves) + field(2, 0))))
    queried = {a.next_query()[2][0] for _ in range(2)}
    results["queried"] = queried == {yes, no}
    items = field(2, field(1, yes) + field(2, 1)) + field(2, field(1, no) + field(2, 2))
    a.send(CONFIRM, 221, field(1, halves) + items, oneway=True)
    pulled = b.response(b.send(PULL, 202, field(1, halves) + field(2, 10)))
    results["committed"] = decode(pulled[26][0])[4][0].decode()
    time.sleep(0.2)
    results["rolled back"] = result(b.response(b.send(PULL, 202, field(1, halves) + field(2, 0))))
    print(json.dumps(results))


if __name__ == "__main__":
    main()
