"""Answers the first attempt of each call with one of Tercet's temporary errors. Each SDK must try again by default."""

import hashlib
import json
import os
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

from commands import HERE, senders

# A test of the server keeps this file true.
RECORDED = json.loads((HERE / "temporary-errors.json").read_text())
ERRORS = {service: [error for error in RECORDED if error["service"] == service] for service in ("sqs", "sns")}
PUBLISHED = "<PublishResponse><PublishResult><MessageId>1</MessageId></PublishResult></PublishResponse>"

failed = set()


class Server(BaseHTTPRequestHandler):
    """The body of a message is the name of its SDK and the number of its error."""

    def do_POST(self):
        request = self.rfile.read(int(self.headers["content-length"])).decode()
        if "x-amz-target" in self.headers:
            service, body = "sqs", json.loads(request)["MessageBody"]
            success = json.dumps({"MessageId": "1", "MD5OfMessageBody": hashlib.md5(body.encode()).hexdigest()})
        else:
            service, body = "sns", parse_qs(request)["Message"][0]
            success = PUBLISHED

        response = ERRORS[service][int(body.split()[1])]
        if (service, body) in failed:
            response = response | {"status": 200, "query_error": None, "body": success}
        failed.add((service, body))

        self.send_response_only(response["status"])
        self.send_header("connection", "close")
        self.send_header("content-type", response["content_type"])
        self.send_header("content-length", len(response["body"]))
        if response["query_error"]:
            self.send_header("x-amzn-query-error", response["query_error"])
        self.end_headers()
        self.wfile.write(response["body"].encode())


def main():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Server)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    endpoint = os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{server.server_port}"
    targets = [f"{endpoint}/000000000000/jobs", "arn:aws:sns:us-east-1:000000000000:events"]

    processes = {}
    for name, command in senders().items():
        bodies = [f"{name} {number}" for number in range(len(ERRORS["sqs"]))]
        processes[name] = subprocess.Popen([*command, *targets, *bodies])

    impatient = [name for name, process in processes.items() if process.wait() != 0]
    assert not impatient, f"these SDKs have given up: {impatient}"
    assert len(failed) == len(RECORDED) * len(processes) > 0


if __name__ == "__main__":
    main()
