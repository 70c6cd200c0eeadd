"""One gRPC call with curl, for the tests whose Python has no packages."""
import struct
import subprocess


def check_public_address(host, ip, port, ca_file, key_pair):
    """Reads the queue `orders` with a key pair (ID:SECRET), and without a client certificate."""
    request = b"\x0a\x06orders"
    command = [
        "curl", "-isS", "--http2", "--noproxy", "*", "--max-time", "30", "--resolve", f"{host}:{port}:{ip}",
        "--cacert", ca_file, "--user", key_pair, "--header", "content-type: application/grpc", "--data-binary", "@-",
        f"https://{host}:{port}/tercet.queue.v1.Queue/GetQueue",
    ]
    reply = subprocess.check_output(command, input=struct.pack(">BI", 0, len(request)) + request)

    # The reply begins with the same field.
    assert request in reply, reply
