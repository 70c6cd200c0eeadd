"""Makes a client at import, as Lambda handlers do. pytest imports this file before any other."""

import boto3
import pytest

SQS = boto3.client("sqs")


@pytest.fixture
def imported_client():
    return SQS
