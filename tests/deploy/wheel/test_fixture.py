"""The wheel's fixtures, as a user's project sees them. tests/deploy/artifacts runs this."""

import os
import socket
import subprocess
import sys
import time
from datetime import timedelta

import boto3
import pytest
from tercet import Server, find_program


def test_an_order_arrives(tercet):
    sqs = boto3.client("sqs")
    url = sqs.create_queue(QueueName="orders")["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="order 42")
    assert sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"] == "order 42"


def test_each_test_has_only_the_declared_queues(tercet):
    assert boto3.client("sqs").list_queues()["QueueUrls"] == [f"{tercet.endpoint_url}/000000000000/declared"]
    assert boto3.client("sns").list_topics()["Topics"] == []
    listed = subprocess.check_output([find_program(), "queue", "list"])
    assert b"declared" in listed


@pytest.mark.parametrize("_", range(2))
def test_a_client_that_was_made_at_import_talks_to_the_server(tercet, imported_client, _):
    assert imported_client.meta.endpoint_url == tercet.endpoint_url
    imported_client.purge_queue(QueueUrl="declared")


def test_no_test_has_real_credentials():
    assert boto3.Session().get_credentials().access_key == "AKIDlocal"
    assert os.environ["AWS_SHARED_CREDENTIALS_FILE"] == os.devnull


def test_a_project_has_to_opt_in():
    command = [sys.executable, "-m", "pytest", "-o", "tercet=false", f"{__file__}::test_an_order_arrives"]
    assert "needs `tercet = true`" in subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout


def test_a_server_ends_with_its_block():
    with Server() as server:
        host, port = server.grpc_address.split(":")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, port))


def test_a_failed_start_gives_the_reason():
    with pytest.raises(RuntimeError, match="missing.toml"):
        Server("--init", "missing.toml")


@pytest.fixture
def queue():
    return boto3.client("sqs").create_queue(QueueName="early")["QueueUrl"]


def test_the_order_of_fixtures_does_not_matter(queue, tercet):
    assert queue in boto3.client("sqs").list_queues()["QueueUrls"]


def test_a_server_ends_when_its_process_is_killed():
    program = "import os, tercet; s = tercet.Server(); print(s.grpc_address, flush=True); os.kill(os.getpid(), 9)"
    address = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True).stdout
    with pytest.raises(ConnectionRefusedError):
        for _ in range(300):
            socket.create_connection(address.strip().split(":")).close()
            time.sleep(0.1)


def test_a_reset_empties_the_server_and_sets_its_clock_back(tercet):
    sqs = boto3.client("sqs")
    sqs.create_queue(QueueName="other")
    before = tercet.now()
    assert tercet.advance(timedelta(days=1), hours=12) - before >= timedelta(hours=36)
    tercet.reset()
    assert tercet.now() - before < timedelta(hours=1)
    assert sqs.list_queues()["QueueUrls"] == [f"{tercet.endpoint_url}/000000000000/declared"]
    with pytest.raises(ValueError, match="only move ahead"):
        tercet.advance(days=-1)
    with pytest.raises(RuntimeError, match="100 years"):
        tercet.advance(days=40_000)


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_chaos_exposes_only_a_handler_that_is_not_idempotent(seed, monkeypatch):
    for name in ["AWS_PROFILE", "AWS_CREDENTIAL_EXPIRATION"]:
        monkeypatch.delenv(name, raising=False)
    with Server("--chaos", seed, "--queue", "payments") as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        sqs = boto3.Session().client("sqs")
        payments = [str(number) for number in range(40)]
        for payment in payments:
            sqs.send_message(QueueUrl="payments", MessageBody=payment)
        booked, booked_once = [], set()
        while messages := sqs.receive_message(QueueUrl="payments", WaitTimeSeconds=1).get("Messages"):
            booked.append(messages[0]["Body"])
            booked_once.add(messages[0]["Body"])
            sqs.delete_message(QueueUrl="payments", ReceiptHandle=messages[0]["ReceiptHandle"])
    assert len(booked) > len(payments)
    assert booked_once == set(payments)
    assert list(dict.fromkeys(booked)) != payments, "nothing was reordered"
