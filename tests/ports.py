"""Free ports for the servers of a test. crates/net/src/local_ports.rs explains how they are reserved."""

import errno
import random
import socket

# Below the ports that the kernel hands out.
FIRST_PORTS = range(10_000, 30_000)
MAX_ATTEMPTS = 1000


def reserve(port):
    """Returns False if the port is in use or reserved."""
    with socket.socket() as listener:
        try:
            listener.bind(("127.0.0.1", port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            raise

        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.listen()
        with socket.create_connection(("127.0.0.1", port)) as client:
            while True:
                connection, peer = listener.accept()
                connection.close()
                if peer == client.getsockname():
                    return True


def reserve_ports(count):
    """Returns that many consecutive ports."""
    for first in random.sample(FIRST_PORTS, MAX_ATTEMPTS):
        ports = list(range(first, first + count))
        if all(reserve(port) for port in ports):
            return ports
    raise OSError(f"no {count} consecutive ports are free")
