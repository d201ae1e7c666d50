"""The limits that an operator sets on requests and connections, and the admin command `shed_connections`."""

import json
import select

import pytest

from tests.system.admin.backup import KEYS, SUPER
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, OPEN, Op, create_body, digest_id, multi_body, path_watch, set_acl_body, set_watches_body
from tests.system.lib.wait import holds_for, wait_for
from tests.system.lib.web import command

BAD_ARGUMENTS, THROTTLED_OP = -8, -127
MB = 1_000_000
KINDS = ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])]


def read_times(client, times, path="/b"):
    return client.ask(Op.MULTI_READ, multi_body([(Op.GET_DATA, path_watch(path, False))] * times))


@pytest.mark.system
def test_cve_2026_100302_a_multi_read_needs_little_memory(server):
    client = Client(server)
    assert client.create("/b", bytes(MB)).err == OK
    before = server.memory("VmHWM")
    assert read_times(client, 60_000)[1:] == (BAD_ARGUMENTS, b"")
    assert read_times(client, 1000)[1:] == (BAD_ARGUMENTS, b"")
    assert server.memory("VmHWM") - before < 24
    assert [read_times(client, times, "/").err for times in (1000, 1001)] == [OK, BAD_ARGUMENTS]
    assert len(read_times(client, 20).body) > 20 * MB


def test_the_limits_of_multi_read_can_be_changed(start_server):
    client = Client(start_server({"multiRead.maxOps": 0, "multiRead.maxResponseBytes": MB}))
    assert client.create("/b", bytes(MB // 4)).err == OK
    assert [read_times(client, times).err for times in (3, 4)] == [OK, BAD_ARGUMENTS]
    assert read_times(client, 5000, "/").err == OK


@pytest.mark.cgroups
def test_cve_2026_100302_memory_limits_a_multi_read_without_other_limits(start_server, cgroup):
    server = start_server({"multiRead.maxOps": 0, "multiRead.maxResponseBytes": 0, "preAllocSize": 64}, launch=cgroup(200 << 20))
    client = Client(server)
    assert client.create("/b", bytes(MB)).err == OK
    assert [read_times(client, times).err for times in (60_000, 100, 10)] == [BAD_ARGUMENTS, BAD_ARGUMENTS, OK]
    server.check_healthy()


@pytest.mark.fault_injection
@pytest.mark.system
def test_requests_that_waited_too_long_fail_in_order_and_without_effect(start_server):
    """The disk hangs. The connection pauses at 256 reads that wait for a write, so the requests after them wait too."""
    server = start_server({"throttled_op_wait_time": 1000}, environment={"ZOO_FAULT": "hang:40"})
    client, probe = Client(server), Client(server)
    read = (Op.EXISTS, path_watch("/", False))
    for number in range(100):
        # The hang must have begun, or it could hit the late write itself.
        probe.push(Op.CREATE, create_body(f"/probe{number}", b"", OPEN, 0))
        if select.select([probe.socket.sock], [], [], 0.5)[0]:
            assert probe.take().err == OK
            continue
        late = [(Op.CREATE, create_body(f"/late{number}", b"", OPEN, 0)), read]
        exempt = [(Op.PING, b""), (Op.SET_WATCHES, set_watches_body(0))]
        requests = [(Op.CREATE, create_body(f"/early{number}", b"", OPEN, 0)), *[read] * 256, *late, *exempt]
        client.send(b"".join(client.encode(*request) for request in requests))
        errors = [client.take().err for _ in requests]
        assert probe.take().err == OK
        if set(errors) != {OK}:
            break
    assert errors == [OK] * 257 + [THROTTLED_OP] * 2 + [OK] * 2
    assert client.exists(f"/early{number}") and not client.exists(f"/late{number}")
    assert server.mntr()["zk_throttled_ops"] == "2"


@pytest.mark.system
def test_a_client_that_reads_slowly_is_not_throttled(start_server):
    server = start_server({"throttled_op_wait_time": 1000})
    client = Client(server)
    assert client.create("/b", bytes(MB)).err == OK
    client.send(b"".join(client.encode(Op.GET_DATA, path_watch("/b", False)) for _ in range(40)))
    holds_for("some requests wait", lambda: int(server.mntr()["zk_response_bytes"]) < 40 * MB, 1.5, every=0.5)
    assert {client.take().err for _ in range(40)} == {OK}


def connects(server, **ticket):
    try:
        return Client(server, **ticket)
    except Gone:
        return None


@pytest.mark.parametrize("kind", KINDS)
def test_connect_requests_need_tokens(start_server, kind):
    """Three tokens of weight 3 pay for two new sessions and a resumed one. Four-letter commands are free."""
    keys = {"tokens": 3, "fill_time": 3_600_000, "weight_enabled": "true"}
    server = start_server({f"connection_throttle_{key}": value for key, value in keys.items()}, kind)
    first, second = Client(server), Client(server)
    assert connects(server, **second.ticket())
    assert not connects(server) and not connects(server, **first.ticket())
    assert first.create("/a").err == OK
    figures = server.mntr()
    assert (figures["zk_connection_rejected"], figures["zk_max_connection_token_deficit"]) == ("2", "8")


def test_an_empty_bucket_refills_and_raises_the_drop_probability(start_server):
    keys = {"tokens": 1, "fill_time": 300, "freeze_time": 0, "drop_increase": 0.25, "drop_decrease": 0.25}
    server = start_server({f"connection_throttle_{key}": value for key, value in keys.items()})
    wait_for("random drops begin", lambda: not connects(server) and float(server.mntr()["zk_connection_drop_probability"]) >= 0.25)
    wait_for("a client connects again", lambda: connects(server))


def test_the_other_keys_are_explained(new_server):
    keys = [
        "globalOutstandingLimit",
        "largeRequestThreshold",
        "leader.maxConcurrentSnapSyncs",
        "connectionMaxTokens",
        "requestThrottleLimit",
        "request_throttle_max_requests",
        "observerMaster.sizeLimit",
    ]
    server = new_server(dict.fromkeys(keys, 5))
    server.write_config()
    done = zoo_server("run", server.config_file, "--check")
    assert done.returncode == 0 and all(f"{key}: ignored, " in done.stdout + done.stderr for key in keys), done


def shed(server, body, headers=SUPER, method="POST"):
    return command(server, "shed", method, headers=headers, body=body if isinstance(body, str) else json.dumps(body))


def is_connected(client):
    try:
        return client.ask(Op.PING).err == OK
    except Gone:
        return False


def test_shed_connections(start_admin):
    server = start_admin(KEYS | {"maxClientCnxns": 0, "zoo.shards": 2})
    clients = [Client(server) for _ in range(100)]
    everything, operator = {"percentage": 100}, {"Authorization": "digest operator:secret"}
    assert [shed(server, everything, headers).status for headers in ({}, operator)] == [401, 403]
    assert shed(server, everything, SUPER | {"Sec-Fetch-Site": "cross-site"}).status == 403
    assert shed(server, "", method="GET").status == 405
    for body in ("", "{", {}, {"percentage": 101}, {"percentage": -1}, {"percentage": "all"}):
        response = shed(server, body)
        assert response.status == 400 and response.json()["error"], body
    assert shed(server, {"percentage": 0}).json()["connections_shed"] == 0 and all(map(is_connected, clients))

    assert clients[0].ask(Op.SET_ACL, set_acl_body("/", [*OPEN, (ALL, "digest", digest_id("operator:secret"))], -1)).err == OK
    response = shed(server, {"percentage": 50}, operator).json()
    closed = [client for client in clients if not is_connected(client)]
    assert response == {"connections_shed": len(closed), "percentage_requested": 50, "command": "shed_connections", "error": None}
    assert 20 < len(closed) < 80
    assert shed(server, everything).json()["connections_shed"] == 100 - len(closed) and not any(map(is_connected, clients))
    assert Client(server, **closed[0].ticket()).session == closed[0].session
