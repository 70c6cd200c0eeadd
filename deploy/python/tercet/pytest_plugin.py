"""The fixtures `tercet` and `tercet_session`. pytest finds them once the package is installed."""

import contextlib
import sys

import pytest

from . import Server

# These would select other credentials than the server's.
OTHER_CREDENTIALS = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"]


def pytest_addoption(parser):
    parser.addini("tercet_args", "arguments of `tercet dev`, such as --init queues.toml", "args")


@contextlib.contextmanager
def _serve(config):
    with pytest.MonkeyPatch.context() as patch:
        # Paths in the arguments are relative to the project, from wherever pytest is run.
        patch.chdir(config.rootpath)
        server = Server(*config.getini("tercet_args"))
    with server, pytest.MonkeyPatch.context() as patch:
        for name in OTHER_CREDENTIALS:
            patch.delenv(name, raising=False)
        for name, value in server.environment.items():
            patch.setenv(name, value)
        # boto3's default session keeps the credentials of its first use.
        if "boto3" in sys.modules:
            patch.setattr("boto3.DEFAULT_SESSION", None)
        try:
            yield server
        finally:
            if "boto3" in sys.modules:
                sys.modules["boto3"].DEFAULT_SESSION = None


@pytest.fixture
def tercet(pytestconfig):
    """A new, empty server for this test. New clients of boto3 for SQS and SNS talk to it."""
    with _serve(pytestconfig) as server:
        yield server


@pytest.fixture(scope="session")
def tercet_session(pytestconfig):
    """As `tercet`, but one server for all tests."""
    with _serve(pytestconfig) as server:
        yield server
