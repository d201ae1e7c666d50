import pytest

from tests.admin import oracle
from tests.lib.web import admin_keys


@pytest.fixture
def start_admin(start_server):
    """Like `start_server`, with an admin port."""
    def start(config=(), kind="zoo", **options):
        server = start_server(admin_keys() | dict(config), kind if kind == "zoo" else f"apache@{oracle.class_path()}", **options)
        if kind == "apache":
            oracle.wait_for_admin(server)
        return server
    return start
