"""The server deletes no container that Apache 3.9 keeps."""

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.frames import OPEN, Op, create_body
from tests.system.lib.wait import wait_for

CONTAINER = 4


@pytest.mark.cc
def test_an_old_container_that_never_had_a_child_stays(start_server, tmp_path):
    clock = Clock(tmp_path)
    clock.set(-DAY)
    server = start_server({"znode.container.checkIntervalMs": 50}, environment=clock.environment)
    with Client(server) as client:
        for path in ("/unused", "/first", "/second"):
            assert client.ask(Op.CREATE_CONTAINER, create_body(path, b"settings", OPEN, CONTAINER)).err == OK
    server.stop()
    clock.set(0)
    server.start()
    client = Client(server)
    # The check that deletes the first one has ended when the second one is gone.
    for path in ("/first", "/second"):
        assert client.create(f"{path}/child").err == client.delete(f"{path}/child") == OK
        wait_for(f"{path} is deleted", lambda: not client.exists(path))
    assert client.get("/unused").data == b"settings"
