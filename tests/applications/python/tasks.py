"""A Celery application with the settings of docs/develop/clients.md and docs/operate/load-balancer.md."""

import os
from urllib.parse import urlsplit

import kombu.asynchronous.aws.connection
import pycurl
from celery import Celery
from kombu.asynchronous.http.curl import CurlClient


def curl_with_timeout(_client):
    curl = pycurl.Curl()
    curl.setopt(pycurl.TIMEOUT, 60)
    return curl


CurlClient.Curl = curl_with_timeout
kombu.asynchronous.aws.connection.get_cert_path = lambda _: os.environ["AWS_CA_BUNDLE"]

app = Celery("tasks", broker=f"sqs://{urlsplit(os.environ['AWS_ENDPOINT_URL']).netloc}")
app.conf.broker_transport_options = {"is_secure": True}
app.conf.task_acks_late = True


@app.task(name="handle")
def handle(job):
    # Celery would turn a `print` into a line of its log.
    os.write(1, f"done {job}\n".encode())
