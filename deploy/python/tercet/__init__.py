"""Tercet's test server for Python: Amazon SQS and SNS on a free port of this machine.

The generated gRPC client is in `tercet.queue.v1` and `tercet.admin.v1`. It needs the extra `grpc`.
"""

import http.client
import json
import os
import subprocess
import tempfile
from datetime import datetime, timedelta
from importlib import metadata
from typing import Self
from urllib.parse import urlsplit

__all__ = ["Server", "find_program"]

STOP_TIMEOUT_S = 10


def find_program() -> str:
    """Returns the path of the `tercet` program that this package has installed."""
    paths = [file.locate() for file in metadata.files("tercet") or [] if file.name == "tercet"]
    # `pip install --target` moves the program here, and does not record that.
    for path in [os.path.join(__file__, "../../bin/tercet"), *paths]:
        if os.path.isfile(path := os.path.normpath(path)):
            return path
    raise FileNotFoundError("the program tercet is missing; install the package again")


class Server:
    """A running `tercet dev`, with these further arguments. A `with` block stops it at its end.

    Raises RuntimeError with the server's reason if it does not start.
    """

    endpoint_url: str
    """The endpoint for SQS and SNS, such as http://127.0.0.1:40123."""
    grpc_address: str
    """The address for `tercet --server`, such as 127.0.0.1:40124."""

    def __init__(self, *arguments: str | os.PathLike[str]) -> None:
        command = [find_program(), "dev", "--port", "0", "--output", "json", *arguments]
        variables = {name: text for name, text in os.environ.items() if not name.startswith("TERCET_DEV_")}
        # A pipe that nobody reads would block the server once it is full.
        with tempfile.TemporaryFile("w+") as log:
            self._process = subprocess.Popen(
                command, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log
            )
            # If this process is killed, the pipe closes and the shell stops the server.
            watch = ["/bin/sh", "-c", f"read _; kill {self._process.pid}"]
            self._watcher = subprocess.Popen(watch, stdin=subprocess.PIPE)
            try:
                addresses = json.loads(self._process.stdout.readline())
            except BaseException as error:
                self.stop()
                if not isinstance(error, ValueError):
                    raise
                log.seek(0)
                raise RuntimeError(f"tercet dev did not start: {log.read().strip()}") from None
        self.endpoint_url, self.grpc_address = addresses["http"], addresses["grpc"]

    @property
    def environment(self) -> dict[str, str]:
        """The variables that point an AWS SDK (boto3 since 1.28) and the command `tercet` at this server."""
        no_proxy = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
        if no_proxy != "*":
            no_proxy = ",".join(filter(None, [no_proxy, urlsplit(self.endpoint_url).hostname]))
        return {
            "no_proxy": no_proxy,
            "NO_PROXY": no_proxy,
            "AWS_ENDPOINT_URL_SQS": self.endpoint_url,
            "AWS_ENDPOINT_URL_SNS": self.endpoint_url,
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
            "AWS_ACCESS_KEY_ID": "AKIDlocal",
            "AWS_SECRET_ACCESS_KEY": "local",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
            "TERCET_SERVER": self.grpc_address,
        }

    def now(self) -> datetime:
        """Returns the server's time, in UTC. After `advance` it is ahead of this machine's."""
        return self._control("GET", "clock")

    def advance(self, by: timedelta | None = None, **units: float) -> datetime:
        """Moves the server's clock ahead, as in `advance(days=3)`, and returns its new time.

        It takes a timedelta, or the arguments of one. When it returns, everything has happened that
        became due on the way. Raises RuntimeError with the server's reason if it fails.
        """
        if not isinstance(by, (timedelta, type(None))):
            raise TypeError("give a timedelta or its arguments, as in advance(days=3)")
        duration = (by or timedelta()) + timedelta(**units)
        if duration < timedelta():
            raise ValueError("the clock can only move ahead; reset() sets it back")
        seconds, rest = divmod(duration, timedelta(seconds=1))
        return self._control("POST", f"clock/advance?by={seconds}s{rest.microseconds // 1000}ms")

    def reset(self) -> None:
        """Deletes everything, sets the clock back, and creates the queues of the arguments again."""
        self._control("POST", "reset")

    def _control(self, method: str, route: str) -> datetime:
        # urllib would use a proxy of the environment.
        connection = http.client.HTTPConnection(urlsplit(self.endpoint_url).netloc)
        try:
            connection.request(method, f"/_tercet/{route}")
            answer = json.load(connection.getresponse())
        finally:
            connection.close()
        if "error" in answer:
            raise RuntimeError(answer["error"])
        return datetime.fromisoformat(answer["now"])

    def stop(self) -> None:
        """Stops the server, which deletes its data."""
        with self._watcher:
            self._watcher.kill()
        with self._process:
            self._process.terminate()
            try:
                self._process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self._process.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
