"""One test server for each pytest process of a project with `tercet = true`, and the fixture `tercet`.

The server starts before any module of the project is imported. So even a client that is made at import
talks to it, and finds no real credentials.
"""

import contextlib
import os
from importlib import metadata

import pytest

from . import Server

# These would lead to other credentials than the server's.
OTHER_CREDENTIALS = [
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_CREDENTIAL_FILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_PROFILE",
    "AWS_ROLE_ARN",
    "AWS_SECURITY_TOKEN",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
]
NO_OTHER_SOURCES = {
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "BOTO_CONFIG": os.devnull,
}
# Older versions ignore the endpoint's variables, and would call AWS.
OLDEST_BOTOCORE = [1, 31]
SERVER = pytest.StashKey[Server]()


def pytest_addoption(parser):
    parser.addini("tercet", "point SQS and SNS at a test server, and hide all AWS credentials", "bool", False)
    parser.addini("tercet_args", "arguments of `tercet dev`, such as --init queues.toml", "args")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config):
    if not early_config.getini("tercet"):
        return

    server = _start_server(early_config)
    early_config.stash[SERVER] = server
    early_config.add_cleanup(server.stop)

    patch = pytest.MonkeyPatch()
    early_config.add_cleanup(patch.undo)
    for name in OTHER_CREDENTIALS:
        patch.delenv(name, raising=False)
    for name, value in {**NO_OTHER_SOURCES, **server.environment}.items():
        patch.setenv(name, value)


def _start_server(config):
    with contextlib.suppress(metadata.PackageNotFoundError):
        if [int(part) for part in metadata.version("botocore").split(".")[:2]] < OLDEST_BOTOCORE:
            raise pytest.UsageError("Tercet's test server needs boto3 1.28 or later")

    with pytest.MonkeyPatch.context() as patch:
        # Paths in the arguments are relative to the project, from wherever pytest is run.
        patch.chdir(config.rootpath)
        try:
            return Server(*config.getini("tercet_args"))
        except RuntimeError as error:
            raise pytest.UsageError(str(error)) from None


@pytest.fixture
def tercet(pytestconfig):
    """The test server, emptied for this test."""
    if SERVER not in pytestconfig.stash:
        pytest.fail("the fixture tercet needs `tercet = true` in the settings of pytest", pytrace=False)

    server = pytestconfig.stash[SERVER]
    server.reset()
    return server


@pytest.fixture(autouse=True)
def _tercet_first(request):
    """Empties the server before the test's other fixtures create their queues."""
    if "tercet" in request.fixturenames:
        request.getfixturevalue("tercet")
