import pytest

from tests.system.admin import oracle
from tests.system.lib.web import admin_keys
from tests.system.takeover.releases import NEWEST, fetch


@pytest.fixture(scope="module", params=["debian", pytest.param(NEWEST, marks=pytest.mark.full)])
def release(request):
    """The Apache release to compare with."""
    return fetch(request.param)


@pytest.fixture
def start_admin(start_server):
    """Like `start_server`, with an admin port. It runs our server, or this release of Apache's."""

    def start(config=(), release=None, **options):
        server = start_server(admin_keys() | dict(config), f"apache@{oracle.class_path(release)}" if release else "zoo", **options)
        if release:
            oracle.wait_for_admin(server)
        return server

    return start
