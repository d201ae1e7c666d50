"""A store that cannot be reached is reported as that, and not as damaged or empty."""

import re
import socket

import pytest

from tests.system.backup.helpers import archiving, away, backup, figure, is_warned, wait_archived, write
from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

REASON = "the backup store cannot be reached"
UNTRUE = r"is damaged|not intact|no longer restores|is gone|no data|not an archive|known yet"


def test_an_outage_is_reported_once(new_ensemble, tmp_path):
    store = tmp_path / "link"
    (tmp_path / "archive").mkdir()
    store.symlink_to(tmp_path / "archive")
    ensemble = new_ensemble(config=archiving(store))
    members = ensemble.members.values()
    for member in members:
        member.keys |= admin_keys()
    last = write(ensemble[ensemble.start()])
    for member in members:
        wait_archived(member, last)
    seen = [member.log_length() for member in members]
    with away(store):
        ensemble.wait("all warn", lambda: all(is_warned(member) and figure(member, "failures") > 3 for member in members))
        table = zoo_server("status", "--timeout", "30s", "--server", ",".join(member.address for member in members)).stdout
        assert table.count(REASON) == 1 and re.search(f"each of .* reports that {REASON}", table) and not re.search(UNTRUE, table), table
        assert any(REASON in warning for warning in fetch(ensemble[1], "/health/ready").json()["warnings"])
        metrics = fetch(ensemble[1], "/metrics").body.decode()
        assert f'zoo_backup_error_info{{reason="{REASON}' in metrics and "zoo_backup_gaps" not in metrics
        for command in ["list"], ["verify"], ["history", "/"], ["prune", "--keep", "1d"]:
            said = backup(command[0], store, *command[1:], code=1)
            assert said.count("can be reached") == 1 and not re.search(UNTRUE, said), said
    for member, start in zip(members, seen):
        ensemble.wait("the outage has ended", lambda member=member, start=start: "archiving works again" in member.log(start))
        assert member.log(start).count("cannot reach or use the store") == 1 and not re.search(UNTRUE, member.log(start))


@pytest.mark.full
def test_the_retries_of_the_s3_client_are_not_logged(server, cleanup):
    closed = cleanup.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    write(server)
    server.stop()
    server.keys |= archiving("s3://bucket/zk")
    server.environment = {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{closed.getsockname()[1]}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }
    server.start()
    wait_for("two attempts have failed", lambda: figure(server, "failures") >= 2)
    assert REASON in server.mntr()["zk_backup_error"]
    assert server.log().count("cannot reach or use the store") == 1 and "backing off" not in server.log()
