"""The S3 server and its proxies."""

import contextlib
import uuid

import pytest

from tests.system.backup.s3 import BUCKET, S3, Proxy


@pytest.fixture(scope="module")
def s3():
    with contextlib.closing(S3()) as server:
        yield server


@pytest.fixture
def new_proxy(s3, cleanup):
    return lambda *arguments, **options: cleanup.enter_context(contextlib.closing(Proxy(s3, *arguments, **options)))


@pytest.fixture
def s3_store():
    """The address of an empty archive."""
    return f"s3://{BUCKET}/zk/{uuid.uuid4().hex}"
