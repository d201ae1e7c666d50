"""When the members of an ensemble offer Keeper's writes, and what happens to their users when that changes."""

import pytest

from tests.system.lib.client import OK, Gone
from tests.system.lib.compare import connect, same_everywhere
from tests.system.lib.frames import CLOSED, OPEN, Op, create_body, multi_body
from tests.system.lib.keeper import (
    DEFAULT_FLAGS,
    NOT_EMPTY,
    WRITE_FLAGS,
    call,
    check_not_exists,
    create_if_not_exists,
    filtered_list,
    flags,
    remove_recursive,
    wait_advertised,
)

# Otherwise all clients reconnect when Apache joins, to get new passwords.
APACHE_PASSWORDS = {"zoo.sessionPasswords": "apache"}


def snapshot(ensemble, identity):
    zxid = int(ensemble[identity].four_letters("csnp"))
    ensemble.wait("the snapshot is written", lambda: int(ensemble[identity].four_letters("lgif").split()[-1]) >= zxid)


@pytest.mark.system
def test_the_flags_depend_neither_on_a_member_that_is_down_nor_on_the_session_key(new_ensemble):
    ensemble = new_ensemble(
        ["zoo"] * 4,
        observers=[4],
        config=APACHE_PASSWORDS
        | {"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": "true", "4lw.commands.whitelist": "*,csnp"},
    )
    ensemble.start([1, 2, 4])
    assert all(flags(connect(ensemble[identity])) == DEFAULT_FLAGS for identity in (1, 2, 4))
    leader = ensemble.start([3])
    snapshot(ensemble, 3)
    wait_advertised(ensemble, DEFAULT_FLAGS)
    assert ensemble[leader].figures()["zk_followers"] == "3"
    ensemble.kill(leader)
    ensemble.wait_settled()
    others = [identity for identity in ensemble.ids if identity != leader]
    for identity in others:
        with connect(ensemble[identity]) as client:
            assert flags(client) == DEFAULT_FLAGS
            assert call(client, create_if_not_exists("/e", mode=1)) == ["/e"]
            assert client.exists("/e")["ephemeralOwner"] == client.session
        snapshot(ensemble, identity)
    ensemble.kill(*others)
    ensemble.start(others)
    assert all(flags(connect(ensemble[identity])) == DEFAULT_FLAGS for identity in others)


@pytest.mark.system
def test_a_replica_gets_past_an_oversized_batch_on_every_member(new_ensemble):
    """ClickHouse repeats a failed batch while its session lives. After a lost connection it starts with one entry, and doubles."""
    ensemble = new_ensemble()
    leader = ensemble.start()
    for identity, member in ensemble.members.items():
        client, batch, left = connect(member), 100, 24
        entry = Op.CREATE, create_body(f"/{identity}/queue-", bytes(51_000), OPEN, 2)
        client.create(f"/{identity}")
        while left:
            assert flags(client) == DEFAULT_FLAGS and client.get("/keeper/max_request_size").data == b"0"
            try:
                assert client.ask(Op.MULTI, multi_body([entry] * min(batch, left))).err == OK
                batch, left = 2 * batch, left - min(batch, left)
            except Gone:
                assert batch == 100
                client, batch = connect(member), 1
        assert len(client.children(f"/{identity}")) == 24
    assert ensemble.wait_settled() == leader


@pytest.mark.parametrize("end", ["kill", "stop"])
@pytest.mark.system
def test_pending_writes_survive_a_leader_change(new_ensemble, end):
    """Each round fails if one of its writes is lost or runs twice."""
    ensemble = new_ensemble(config={"tickTime": 5000})  # connections are kept for two ticks
    leader = ensemble.start()
    wait_advertised(ensemble, DEFAULT_FLAGS)
    users = []
    for identity in set(ensemble.ids) - {leader}:
        client, root = connect(ensemble[identity]), f"/{identity}"
        assert flags(client) == DEFAULT_FLAGS
        parts = [
            check_not_exists(f"{root}/b"),
            create_if_not_exists(f"{root}/a"),
            create_if_not_exists(f"{root}/a/a"),
            remove_recursive(f"{root}/a"),
            create_if_not_exists(f"{root}/b"),
        ]
        requests = [create_if_not_exists(root), (Op.MULTI, multi_body(parts)), remove_recursive(root), check_not_exists(root)]
        users.append((client, requests * 500, [(OK, client.ask(*request).body) for request in requests] * 500))
    for client, requests, _ in users:
        client.send(b"".join(client.encode(*request) for request in requests))
    getattr(ensemble, end)(leader)
    for client, requests, expected in users:
        assert [client.take()[1:] for _ in requests] == expected
        assert client.sync() == OK and flags(client) == DEFAULT_FLAGS


@pytest.mark.apache
def test_an_apache_voter_ends_the_offer(new_ensemble):
    ensemble = new_ensemble(config=APACHE_PASSWORDS)
    replaced = ensemble.start() % 3 + 1
    wait_advertised(ensemble, DEFAULT_FLAGS)
    ours = [ensemble[identity] for identity in ensemble.ids if identity != replaced]
    users, others = ([connect(member, timeout_ms=60_000) for member in ours] for _ in range(2))
    assert all(flags(client) == DEFAULT_FLAGS for client in users)
    ensemble.replace(replaced, "apache", keeps_data=True)
    ensemble.start([replaced])
    assert all(client.socket.receive(20) == CLOSED for client in users)
    assert all(flags(client) == DEFAULT_FLAGS - WRITE_FLAGS for client in others)

    # The largest recursive delete fits the follower's buffer.
    client, paths = others[0], [f"/big/{n:03995}" for n in range(262)]
    client.ask_all(Op.CREATE, [create_body(path, b"", OPEN, 0) for path in ["/big", *paths]])
    while call(client, remove_recursive("/big")) == NOT_EMPTY:
        assert client.delete(paths.pop()) == OK
    assert len(paths) == 260 and "/big" not in same_everywhere(ensemble)
    assert "Unreasonable length" not in ensemble[replaced].log()


@pytest.mark.apache
def test_an_apache_leader_never_gets_a_keeper_write(new_ensemble):
    ensemble = new_ensemble(["zoo", "apache", "apache"])
    ensemble.start([2, 3])
    ensemble.start([1])
    for request in (create_if_not_exists("/a"), (Op.MULTI, multi_body([create_if_not_exists("/a")]))):
        client = connect(ensemble[1])
        assert flags(client) == DEFAULT_FLAGS - WRITE_FLAGS
        client.send(client.encode(*request) + client.encode(Op.CREATE, create_body("/later", b"", OPEN, 0)))
        with pytest.raises(Gone, match=CLOSED):
            client.take()
    assert call(connect(ensemble[1]), filtered_list("/", 1))[0] == ["zookeeper"]
