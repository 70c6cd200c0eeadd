"""Connects to Tercet, and repeats failed calls. examples/README.md explains the variables."""

import base64
import os
import sys
import time
from pathlib import Path

import grpc
from tercet.queue.v1.queue_pb2_grpc import QueueStub

# The server remembers an idempotency key for five minutes, so all attempts must end before that.
REPEAT_FOR_S = 180
TEMPORARY_CODES = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    # A connection that breaks in the middle of a reply can cause these.
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
}


def add_key_pair(_context, add):
    # The file is read for each call, so that a rotated secret needs no restart.
    pair = b":".join(Path(os.environ["QUEUE_KEY"]).read_bytes().split())
    add([("authorization", "Basic " + base64.b64encode(pair).decode())], None)


def open_channel(address):
    options = [
        ("grpc.service_config", (Path(__file__).parent / "proto/service-config.json").read_text()),
        # By default, large calls are not retried.
        ("grpc.per_rpc_retry_buffer_size", 20 * 1024 * 1024),
        # Without pings, an idle worker would never notice that its load balancer has died.
        ("grpc.keepalive_time_ms", 30_000),
    ]
    if "QUEUE_CERTS" not in os.environ:
        return grpc.insecure_channel(address, options)

    credentials = grpc.composite_channel_credentials(
        grpc.ssl_channel_credentials(Path(os.environ["QUEUE_CERTS"], "ca.crt").read_bytes()),
        grpc.metadata_call_credentials(add_key_pair),
    )
    return grpc.secure_channel(address, credentials, options)


def connect():
    if ("QUEUE_CERTS" in os.environ) != ("QUEUE_KEY" in os.environ):
        sys.exit("set both QUEUE_CERTS and QUEUE_KEY, or neither")
    address = os.environ.get("QUEUE_ADDRESS", "127.0.0.1:7101")
    channel = open_channel(address)

    try:
        grpc.channel_ready_future(channel).result(timeout=3)
    except grpc.FutureTimeoutError:
        print(f"waiting for {address}: does Tercet run there, and does it need QUEUE_CERTS?", file=sys.stderr)
    return QueueStub(channel)


def repeat(method, request):
    """Makes the same call until it succeeds. gRPC's own retries cover only a few seconds."""
    deadline = time.monotonic() + REPEAT_FOR_S
    while True:
        try:
            return method(request)
        except grpc.RpcError as error:
            if error.code() not in TEMPORARY_CODES or time.monotonic() > deadline:
                raise
            print(f"repeating a call: {error.details()}", file=sys.stderr)
            time.sleep(1)
