import pytest

from tests.system.admin import oracle
from tests.system.lib.releases import NEWEST, fetch
from tests.system.lib.web import admin_keys


@pytest.fixture(scope="module", params=["debian", pytest.param(NEWEST, marks=[pytest.mark.full, pytest.mark.maven])])
def release(request):
    """The Apache release to compare with."""
    return fetch(request.param)


@pytest.fixture
def start_admin(start_server):
    """Like `start_server`, with an admin port. It runs our server, or this release of Apache's."""

    def start(config=(), release=None, **options):
        server = start_server(admin_keys() | dict(config), release.kind if release else "zoo", **options)
        if release:
            oracle.wait_for_admin(server)
        return server

    return start
