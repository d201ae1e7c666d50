"""`end-session`, `log-level` and `zoo.preferredLeaders` on running ensembles, and the JSON of the commands that change one."""

import json
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.ensemble.scenario import others
from tests.system.lib.client import OK, Client, Refused
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, CLOSED, Op, digest_id, path_watch, set_acl_body
from tests.system.lib.wait import WAIT_SECONDS_MAX, holds_for
from tests.system.lib.web import admin_keys, command, fetch

# A stall must neither move the leader nor end a lease.
PATIENT = {"tickTime": 4000, "zoo.failover": 0, "maxSessionTimeout": 600_000}
# A preferred member must follow for 15 ticks. A stall can make an offer fail, and the next one comes later.
BRISK = PATIENT | {"tickTime": 1000, "syncLimit": 30, "initLimit": 30, "leader.maxTimeToWaitForEpoch": 30_000}
OFFERS_SECONDS = 150
KEYS = {"DigestAuthenticationProvider.superDigest": digest_id("super:secret"), "audit.enable": "true"}
SUPER = ("--auth", "digest:super:secret")
EPHEMERAL = 1


def start(ensemble, ids=None):
    for member in ensemble.members.values():
        member.keys |= admin_keys() | KEYS if member.kind == "zoo" else {}
    return ensemble.start(ids)


def run(ensemble, name, *words, code=0):
    connect = ",".join(member.address for member in ensemble.members.values())
    done = zoo_server(name, "--server", connect, "--timeout", "30s", *map(str, words))
    assert done.returncode == code, done
    return done.stderr if code else json.loads(done.stdout) if "--json" in words else done.stdout


def post(member, name, body, headers=None):
    return command(member, name, "POST", body=json.dumps(body), headers=headers or {"Authorization": "digest super:secret"})


def hold(member):
    holder = Client(member, timeout_ms=600_000)
    assert holder.create("/lock", flags=EPHEMERAL).err == OK
    return holder


def end(member, holder):
    return post(member, "end_session", {"session": hex(holder.session)})


def is_locked(client):
    return client.sync() == OK and client.exists("/lock") is not None


def is_closed_now(client):
    client.socket.sock.setblocking(False)
    try:
        return client.socket.sock.recv(1, socket.MSG_PEEK) == b""
    except BlockingIOError:
        return False


def check_end(ensemble, host, asked, waiter, is_in_order=True):
    holder = hold(ensemble[host])
    assert waiter.sync() == OK and waiter.ask(Op.EXISTS, path_watch("/lock", True)).err == OK
    # The member that is asked must know the session.
    with Client(ensemble[asked]) as other:
        assert other.sync() == OK
    with ThreadPoolExecutor() as pool:
        response = pool.submit(end, ensemble[asked], holder)
        assert waiter.socket.receive(WAIT_SECONDS_MAX).endswith(b"/lock")
        assert is_closed_now(holder) if is_in_order else holder.socket.receive(WAIT_SECONDS_MAX) == CLOSED
        assert response.result().json() == {"command": "end_session", "error": None, "session": hex(holder.session), "ephemerals": 1}
    assert not is_locked(waiter)
    with pytest.raises(Refused):
        Client(ensemble[asked], **holder.ticket())


def test_any_member_ends_a_session_and_its_holder_is_disconnected_first(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 4, observers={4}, config=PATIENT)
    leader = start(ensemble)
    one, two = others(ensemble, leader, 4)
    waiter = Client(ensemble[leader], timeout_ms=600_000)
    for host, asked in [(leader, leader), (leader, one), (one, leader), (one, one), (one, two), (4, one), (two, 4)]:
        check_end(ensemble, host, asked, waiter)

    # The lock waits for a member that cannot disconnect its holder, but no other member matters.
    holder = hold(ensemble[one])
    ensemble.pause(one, 4)
    with ThreadPoolExecutor() as pool:
        response = pool.submit(end, ensemble[leader], holder)
        ensemble.wait("the leader begins", lambda: f"for an operator session={holder.session:#x}" in ensemble[leader].log())
        assert all(waiter.set("/", b"").err == OK for _ in range(20)) and is_locked(waiter)
        ensemble.resume(one)
        assert response.result().status == 200
    assert is_closed_now(holder) and not is_locked(waiter)
    ensemble.resume(4)

    # A new leader does not know where an idle session is.
    holder = hold(ensemble[one])
    moved = run(ensemble, "transfer", *SUPER, "--to-member", two, "--wait", "2m", "--json")
    assert moved == {"leader": two, "previous_leader": leader, "transferred": True}
    assert ensemble.wait_settled() == two
    assert run(ensemble, "transfer", *SUPER, "--from-member", one, "--json")["transferred"] is False
    assert run(ensemble, "end-session", *SUPER, holder.session, "--json") == {"session": hex(holder.session), "ephemerals": 1}
    assert is_closed_now(holder) and not is_locked(waiter)


def test_only_the_super_user_ends_a_session_and_that_is_audited(new_ensemble):
    ensemble = new_ensemble(config=PATIENT | {"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": "true"})
    leader = start(ensemble)
    member, third = (ensemble[identity] for identity in others(ensemble, leader))
    holder = hold(member)
    session, waiter = hex(holder.session), Client(third, timeout_ms=600_000)
    # That is enough for `limit`.
    assert holder.ask(Op.SET_ACL, set_acl_body("/", [(ALL, "world", "anyone"), (ALL, "ip", "127.0.0.1")], -1)).err == OK
    assert waiter.sync() == Client(ensemble[leader]).sync() == OK
    limited = run(ensemble, "limit", "ip:10.0.0.7", "--requests", "1k", "--force", "--json")
    assert (limited["client"], limited["requests"], limited["bytes"], limited["missing"]) == ("ip:10.0.0.7", 1000, None, [])
    assert sorted(entry["id"] for entry in limited["changed"]) == [1, 2, 3]

    for login in (), ("--auth", "digest:super:wrong"), ("--auth", "digest:bob:pw"):
        assert "super user" in run(ensemble, "end-session", session, *login, code=1)
    assert command(member, "end_session", "POST", body=json.dumps({"session": session})).status == 401
    assert "admin.console.write" in post(member, "end_session", {"session": session}, {"X-Zoo-Console": "1"}).json()["error"]
    for wrong in "lock", "0", "0x", "0x" + "f" * 17:
        assert "id of a session" in run(ensemble, "end-session", wrong, *SUPER, code=2)
        assert post(member, "end_session", {"session": wrong}).status == 400
    assert "no such session" in run(ensemble, "end-session", holder.session + 1000, *SUPER, code=2)
    assert holder.set("/lock", b"mine").err == OK

    assert run(ensemble, "end-session", session, *SUPER) == f"ended the session {session}, and deleted 1 ephemeral znode\n"
    assert is_closed_now(holder) and not is_locked(waiter)
    done = f"user=super,127.0.0.1\tip=127.0.0.1\toperation=end_session\tended_session={session}\tresult=success"
    for record in done, "user=bob,127.0.0.1\tip=127.0.0.1\toperation=end_session\tresult=failure":
        ensemble.wait("the audit record", lambda record=record: record in ensemble[leader].log())

    assert end(member, waiter).status == 404, "only its own member knows a local session"
    assert run(ensemble, "end-session", hex(waiter.session), *SUPER, "--json")["ephemerals"] == 0
    assert is_closed_now(waiter)
    with pytest.raises(Refused):
        Client(third, **waiter.ticket())


@pytest.mark.full
@pytest.mark.parametrize("fault", ["frozen", "leader dies"])
def test_a_session_ends_although_its_member_stays_frozen(new_ensemble, fault):
    ensemble = new_ensemble(["zoo"] * 5, config=PATIENT | {"tickTime": 500, "syncLimit": 10})
    leader = start(ensemble)
    host, asked = others(ensemble, leader)[:2]
    holder, waiter = hold(ensemble[host]), Client(ensemble[asked], timeout_ms=600_000)
    assert is_locked(waiter)
    ensemble.pause(host)
    with ThreadPoolExecutor() as pool:
        response = pool.submit(end, ensemble[asked], holder)
        if fault == "leader dies":
            ensemble.wait("the leader begins", lambda: "ending a session" in ensemble[leader].log())
            ensemble.kill(leader)
        assert response.result().status == 200
    assert not is_locked(Client(ensemble[asked]))
    holder.push(Op.EXISTS, path_watch("/lock", False))
    ensemble.resume(host)
    assert holder.socket.receive(WAIT_SECONDS_MAX) == CLOSED


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.parametrize("kinds", [("zoo", "apache", "apache"), ("apache", "zoo", "zoo")], ids=["apache leads", "zoo leads"])
def test_a_session_ends_in_a_mixed_ensemble(new_ensemble, kinds):
    ensemble = new_ensemble(kinds, config=PATIENT)
    leader = start(ensemble, [2, 3])
    assert ensemble.start([1]) == leader
    asked, waiter = kinds.index("zoo") + 1, Client(ensemble[leader], timeout_ms=600_000)
    for host in ensemble.ids:
        if "zoo" in (ensemble[host].kind, ensemble[leader].kind):
            check_end(ensemble, host, asked, waiter, is_in_order=ensemble[host].kind == "zoo")
    holder = hold(ensemble[leader])
    assert Client(ensemble[asked]).sync() == OK
    if ensemble[leader].kind == "apache":
        assert "the leader is an Apache server" in run(ensemble, "end-session", holder.session, *SUPER, code=1)
        assert holder.set("/lock", b"mine").err == OK
    else:
        run(ensemble, "end-session", holder.session, *SUPER)
        assert not is_locked(waiter)


def logs_debug(ensemble, member):
    """Whether the member logs a line of the level `debug` for a new session. A warning marks the end of its log."""
    before, client = member.log_length(), Client(member)
    client.end()
    with socket.create_connection((member.host, member.port)) as stranger:
        stranger.sendall(b"GET / HTTP/1.0\r\n\r\n")
        mark = f":{stranger.getsockname()[1]} "
        ensemble.wait("the warning", lambda: mark in member.log(before))
    return f"DEBUG session: session opened session={client.session:#x}" in member.log(before)


def test_the_log_level_changes_for_a_while(new_ensemble):
    ensemble = new_ensemble(config=PATIENT)
    start(ensemble)
    member = ensemble[1]

    def debugging():
        return [identity for identity in ensemble.ids if logs_debug(ensemble, ensemble[identity])]

    assert "nothing was changed" in run(ensemble, "log-level", "debug", "--auth", "digest:bob:pw", code=1)
    for words in ["loud"], ["storag=debug"], ["debug", "--for", "0"], ["debug", "--for", "2d"], ["debug", "--member", 9], []:
        run(ensemble, "log-level", *words, *SUPER, code=2)
    for body in {"level": "debug"}, {"level": "loud", "seconds": 5}, {"level": "debug", "seconds": 86_401}, {}:
        assert post(member, "log_level", body).status == 400
    assert debugging() == []

    changed = run(ensemble, "log-level", "client=debug,session=debug", "--member", 2, *SUPER, "--json")
    assert (changed["seconds"], [entry["id"] for entry in changed["changed"]], changed["missing"]) == (600, [2], [])
    assert debugging() == [2]
    assert run(ensemble, "log-level", "debug", "--for", "1h", *SUPER).count("the log level is debug for 1h") == 3
    assert debugging() == [1, 2, 3]
    run(ensemble, "log-level", "--reset", "--member", 3, *SUPER)
    run(ensemble, "log-level", "debug", "--for", "1s", "--member", 1, *SUPER)
    ensemble.wait("the change ends", lambda: "usual level again" in member.log())
    assert debugging() == [2]
    ensemble.wait("the audit record", lambda: "operation=log_level\tresult=success" in member.log())
    assert fetch(member, "/health/ready", "OPTIONS").status == 200


@pytest.mark.system
def test_the_leadership_goes_to_a_preferred_member(new_ensemble):
    ensemble = new_ensemble(config=BRISK | {"zoo.preferredLeaders": "1"})
    leader = ensemble.start([2, 3])
    clients = [Client(ensemble[identity], timeout_ms=600_000) for identity in (2, 3)]
    ensemble.spawn([1])
    ensemble.wait("the preferred member leads", lambda: ensemble[1].mode() == "leader", OFFERS_SECONDS)
    assert all(client.sync() == OK for client in clients), "the connections stay"
    assert "zoo.preferredLeaders lists that server" in ensemble[leader].log()


@pytest.mark.full
def test_an_operators_transfer_outlasts_the_preference(new_ensemble):
    ensemble = new_ensemble(config=BRISK | {"zoo.preferredLeaders": "3"})
    start(ensemble)
    ensemble.wait("the preferred member leads", lambda: ensemble[3].mode() == "leader", OFFERS_SECONDS)
    ensemble.wait_settled()
    run(ensemble, "transfer", "--to-member", 1, *SUPER)
    holds_for("no offer", lambda: "offering the leadership" not in ensemble[1].log(), 35)


@pytest.mark.parametrize(
    ("value", "problem"), [("1,x", "list of server ids"), ("1,9", "server 9 has no vote"), ("4", "server 4 has no vote")]
)
def test_a_preferred_leader_must_be_a_voter(new_ensemble, value, problem):
    member = new_ensemble(["zoo"] * 4, observers={4}, config={"zoo.preferredLeaders": value})[1]
    assert problem in member.fails_to_start()[1]
