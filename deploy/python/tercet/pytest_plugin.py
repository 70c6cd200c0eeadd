"""The fixtures `tercet` and `tercet_session`. pytest finds them once the package is installed."""

import contextlib
import sys
from importlib import metadata

import pytest

from . import Server

# These would select other credentials than the server's.
OTHER_CREDENTIALS = [
    "AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_CREDENTIAL_EXPIRATION"
]
# Older versions ignore the endpoint's variables, and would call AWS.
OLDEST_BOTOCORE = [1, 31]


def pytest_addoption(parser):
    parser.addini("tercet_args", "arguments of `tercet dev`, such as --init queues.toml", "args")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Starts the servers first. A client that another fixture creates before them would call AWS."""
    order = {"tercet_session": -2, "tercet": -1}
    getattr(item, "fixturenames", []).sort(key=lambda name: order.get(name, 0))


def _point_at(server, patch):
    for name in OTHER_CREDENTIALS:
        patch.delenv(name, raising=False)
    for name, value in server.environment.items():
        patch.setenv(name, value)


@contextlib.contextmanager
def _serve(config):
    with contextlib.suppress(metadata.PackageNotFoundError):
        if [int(part) for part in metadata.version("botocore").split(".")[:2]] < OLDEST_BOTOCORE:
            pytest.fail("the fixtures of Tercet need boto3 1.28 or later", pytrace=False)
    with pytest.MonkeyPatch.context() as patch:
        # Paths in the arguments are relative to the project, from wherever pytest is run.
        patch.chdir(config.rootpath)
        server = Server(*config.getini("tercet_args"))
    with server, pytest.MonkeyPatch.context() as patch:
        _point_at(server, patch)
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
    """As `tercet`, but one server for all tests. Its `reset()` empties it."""
    with _serve(pytestconfig) as server:
        yield server


@pytest.fixture(autouse=True)
def _tercet_session_environment(request):
    """Sets the variables again. If the server started during a test, that test's end has reset them."""
    with pytest.MonkeyPatch.context() as patch:
        if "tercet_session" in request.fixturenames and "tercet" not in request.fixturenames:
            _point_at(request.getfixturevalue("tercet_session"), patch)
        yield
