"""The removal of container and TTL znodes."""

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.frames import OPEN, Op, create_ttl_body
from tests.system.lib.wait import wait_for

WITH_TTL = 5


@pytest.mark.parametrize("interval_ms", [1, 10])
def test_a_short_check_interval_does_not_slow_the_removal(start_server, interval_ms):
    """Test suites set such intervals. One removal for each usual tick would take over two minutes."""
    client = Client(start_server({"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": interval_ms}))
    creates = [create_ttl_body(f"/{number}", b"", OPEN, WITH_TTL, 10) for number in range(250)]
    assert {response.err for response in client.ask_all(Op.CREATE_TTL, creates)} == {OK}
    wait_for("all are removed", lambda: client.children("/") == ["zookeeper"])
