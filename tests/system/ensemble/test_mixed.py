"""Ensembles that mix Debian's Apache ZooKeeper and our server. test_reconfig.py and test_names.py have more of them."""

import os
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, backup, wait_archived, write
from tests.system.ensemble.scenario import MIXED, SESSIONS_SURVIVE, back, scenario
from tests.system.lib.bench import writes, writing
from tests.system.lib.client import BAD_VERSION, NO_NODE, OK, Client, Gone, Refused
from tests.system.lib.compare import connect, ttl_owner
from tests.system.lib.disks import frozen_file_system
from tests.system.lib.frames import (
    ALL,
    OPEN,
    READ,
    Op,
    Reader,
    create_body,
    create_ttl_body,
    multi_body,
    path_version,
    path_watch,
    session_password,
    set_acl_body,
    set_data_body,
    string,
)
from tests.system.lib.logs import ELECTION, check_no_alarm, events, wait_event
from tests.system.lib.wait import wait_for
from tests.system.takeover.folders import records, zxid_of

COMMIT_LOG = 2000  # of Apache's leader; more than the load writes while one server starts
SHORT_MS, LONG_MS = 500, 3_600_000
INCOMPLETE = "data in version-2 may be incomplete"
# What a member says after such an import.
AWAITS_WRITES = "helps to elect only a leader that has those writes"
# Log patterns of Apache's learner, Apache's leader and our learner. Apache's leader does not log a TRUNC.
MODES = {
    "Getting a diff from the leader": "DIFF",
    "Getting a snapshot from leader": "SNAP",
    "Truncating log to get in sync": "TRUNC",
    "Sending DIFF zxid": "DIFF",
    "Sending snapshot last zxid": "SNAP",
    "truncated the log at the leader's request": "TRUNC",
    'synchronized_by="SNAP"': "SNAP",
    'synchronized_by="DIFF"': "DIFF",
}


def leads(ensemble, identity):
    assert ensemble.wait_settled() == identity


def fence(client):
    """Makes this session see all writes acknowledged so far. It writes, because a sync is not enough on Apache's
    leader."""
    client.create("/fence")
    assert client.set("/fence", b"").err == OK


# --- every kind of transaction, through every member -----------------------------------------------------


def variety(ensemble):
    """Sends every kind of transaction through each member. Checks the responses, and watches across members."""
    fleeting = []
    for identity in ensemble.running():
        client = connect(ensemble[identity])
        top = f"/variety-{ensemble.sequence()}"
        transactions(ensemble, identity, client, top)
        for reader in ensemble.running():
            watcher = connect(ensemble[reader])
            fence(watcher)
            assert watcher.exists(f"{top}/other") is None, f"{top}: the ephemeral of a closed session on {reader}"
            assert watcher.get(f"{top}/m").data == b"n", f"{top}: the data written in a multi on {reader}"
            watcher.ask(Op.GET_DATA, path_watch(top, True))
            assert client.set(top, b"%d" % reader).err == OK
            fence(watcher)
            assert len(watcher.events) == 1, f"{top}: events on {reader} before what caused them is read"
            watcher.end()
        client.end()
        fleeting += [f"{top}/box", f"{top}/ttl"]
    client = connect(ensemble[ensemble.running()[0]])
    ensemble.wait(f"the leader removes {fleeting}", lambda: not any(client.exists(path) for path in fleeting))
    client.end()


def transactions(ensemble, identity, client, top):
    def ask(op, body, due=OK):
        _, err, answer = client.ask(op, body)
        assert err == due, f"{top} through {identity}: the error of opcode {op}"
        return answer

    ask(Op.CREATE, create_body(top, b"top", OPEN, 0))
    ask(Op.CREATE2, create_body(f"{top}/two", None, [(READ, "world", "anyone"), (ALL, "ip", "10.0.0.0/8")], 0))
    ask(Op.CREATE, create_body(f"{top}/n-", b"", OPEN, 2))
    ask(Op.CREATE, create_body(f"{top}/e", b"e", OPEN, 1))
    ask(Op.CREATE, create_body(f"{top}/en-", b"e", OPEN, 3))
    ask(Op.CREATE_CONTAINER, create_body(f"{top}/box", b"", OPEN, 4))
    ask(Op.CREATE, create_body(f"{top}/box/in", b"", OPEN, 0))
    ask(Op.DELETE, path_version(f"{top}/box/in", -1))
    ask(Op.CREATE_TTL, create_ttl_body(f"{top}/ttl", b"", OPEN, 5, SHORT_MS))
    answer = ask(Op.CREATE_TTL, create_ttl_body(f"{top}/ttl-", b"", OPEN, 6, LONG_MS))
    ensemble.hidden_owners[Reader(answer).string()] = ttl_owner(LONG_MS)
    ask(Op.SET_ACL, set_acl_body(top, [(ALL, "world", "anyone"), (READ, "digest", "u:x")], -1))
    ask(Op.SET_DATA, set_data_body(top, b"x" * 5000, 0))
    ask(Op.SET_DATA, set_data_body(top, b"y", 0), BAD_VERSION)
    ask(Op.DELETE, path_version(f"{top}/none", -1), NO_NODE)
    ask(Op.SYNC, string("/"))
    ask(Op.CREATE, create_body(f"{top}/gone", b"", OPEN, 0))
    ask(
        Op.MULTI,
        multi_body(
            [
                (Op.CREATE, create_body(f"{top}/m", b"m", OPEN, 0)),
                (Op.SET_DATA, set_data_body(f"{top}/m", b"n", 0)),
                (Op.CHECK, path_version(top, 1)),
                (Op.DELETE, path_version(f"{top}/gone", -1)),
                (Op.CREATE2, create_body(f"{top}/m/n-", b"", OPEN, 2)),
                (Op.CREATE, create_body(f"{top}/me", b"", OPEN, 1)),
            ]
        ),
    )
    client.ask(Op.MULTI, multi_body([(Op.CREATE, create_body(f"{top}/never", b"", OPEN, 0)), (Op.CHECK, path_version(top, 77))]))
    assert client.exists(f"{top}/never") is None, f"{top}: a znode of a multi that failed"
    # When a session ends, its ephemerals are deleted on every member.
    other = connect(ensemble[identity])
    other.create(f"{top}/other", b"", 1)
    other.end()


# --- the largest records ----------------------------------------------------------------------------------

REQUEST_MAX = 0xFFFFF  # `jute.maxbuffer` of every server here


def filled(op, count, bytes_of_one):
    """Returns as many of these operations as fit into one request."""
    return [op(number) for number in range(min(count, (REQUEST_MAX - 64) // bytes_of_one))]


def largest_records(ensemble, client, top):
    """The largest record that a request can cause, of each kind."""

    def ask(what, op, body, due=OK):
        assert len(body) + 8 <= REQUEST_MAX, f"{what}: a request of {len(body)} bytes is longer than any server accepts"
        assert client.ask(op, body).err == due, f"{top}: the error of {what}"

    data = b"x" * (REQUEST_MAX - 200)
    ask("a create with much data", Op.CREATE, create_body(f"{top}/data", data, OPEN, 0))
    ask("a set of much data", Op.SET_DATA, set_data_body(f"{top}/data", data, -1))
    # The final comparison of all members reads them.
    acl = [(READ, "world", "anyone")] + [(READ, "digest", f"u{number}:" + "x" * 1000) for number in range(1000)]
    ask("a create with a long ACL", Op.CREATE, create_body(f"{top}/acl", b"", acl, 0))
    ask("a long ACL", Op.SET_ACL, set_acl_body(f"{top}/data", acl, -1))
    create = create_body(f"{top}/s", b"", OPEN, 2)
    sequential = filled(lambda _: (Op.CREATE, create), 1 << 20, len(create) + 9)
    ask(f"a multi of {len(sequential)} sequential creates", Op.MULTI, multi_body(sequential))
    # Delete them again, because the comparison of all members reads every znode.
    created = client.children(top)
    while names := [name for name in created if name.startswith("s")]:
        deletes = filled(lambda number: (Op.DELETE, path_version(f"{top}/{names[number]}", -1)), len(names), 60)
        ask(f"a multi of {len(deletes)} deletes", Op.MULTI, multi_body(deletes))
        created = names[len(deletes) :]
    check = path_version(top, -1)
    failing = filled(lambda _: (Op.CHECK, check), 1 << 20, len(check) + 9)[1:] + [(Op.CHECK, path_version(top, 77))]
    ask("a long multi that fails", Op.MULTI, multi_body(failing))


@scenario(full="AAZ", config=MIXED)
def test_largest(ensemble, load):
    """Our leader writes the largest records of each kind; Apache's followers accept them live, from disk and by DIFF"""
    leads(ensemble, 3)
    client = connect(ensemble[3])
    client.create("/largest", b"")
    largest_records(ensemble, client, "/largest")
    # A closeSession record lists the session's ephemerals, up to the size that Apache's servers accept.
    for kilobytes in (900, 1100, 2100, 5000):
        ending = connect(ensemble[3])
        names = [f"/largest/{number}-" + "e" * 60_000 for number in range(kilobytes // 60)]
        for name in names:
            assert ending.ask(Op.CREATE, create_body(name, b"", OPEN, 1)).err == OK
        ending.end()
        for identity in ensemble.ids:
            reader = connect(ensemble[identity])
            fence(reader)
            assert reader.exists(names[0]) is None, f"ephemerals of {kilobytes} KB of names on {identity}"
            reader.end()
            client.ping()  # on a busy machine, this loop outlasts the idle client's session
    load.progress()
    ensemble.kill(1)
    client.create("/while-away", b"")
    largest_records(ensemble, client, "/while-away")
    client.end()
    back(ensemble, load, 1)
    leads(ensemble, 3)
    ensemble.kill(1, 2)
    back(ensemble, load, 1, 2)


# --- leadership ------------------------------------------------------------------------------------------


@scenario(full="AAZ ZZA", start=(2, 3), config=MIXED)
def test_lead(ensemble, load):
    """Server 3 leads by its id, then server 1 by its zxid; all kinds of transactions through each member"""
    leads(ensemble, 3)
    back(ensemble, load, 1)
    leads(ensemble, 3)
    variety(ensemble)
    ensemble.kill(3)
    load.progress()
    ensemble.kill(1, 2)
    # Server 3 lacks transactions that server 1 has. The newer history wins over the higher id.
    ensemble.spawn([1, 3])
    leads(ensemble, 1)
    load.progress()
    back(ensemble, load, 2)
    variety(ensemble)


# --- synchronization ---------------------------------------------------------------------------------------


def sync_mode(ensemble, learner, since):
    """Returns DIFF, TRUNC or SNAP, according to the logs of both servers. `since` holds the earlier lengths of the
    logs."""
    seen = set()
    for identity in (learner, ensemble.leader()):
        for line in ensemble[identity].log(since[identity]).splitlines():
            # Ignore the leader's lines about other learners. For a snapshot, it logs only the starting zxid.
            if identity == learner or "peer sid:" not in line or f"peer sid: {learner}" in line:
                seen.update(mode for words, mode in MODES.items() if words in line)
    # A TRUNC is followed by a DIFF of the later transactions.
    return next((mode for mode in ("TRUNC", "SNAP", "DIFF") if mode in seen), "?")


def catch_up(ensemble, load, learner, due):
    """Starts a server and checks how it synchronizes. Then restarts it, to check that the result is on its disk."""
    since = {identity: ensemble[identity].log_length() for identity in ensemble.ids}
    ensemble.start([learner])
    load.go_on()
    assert sync_mode(ensemble, learner, since) == due
    ensemble.kill(learner)
    back(ensemble, load, learner)


def write_much(ensemble, identity):
    """Writes more than a leader keeps for a DIFF. Our limit is 64 MiB, and Apache's is a number of transactions."""
    client = connect(ensemble[identity])
    client.create("/much", b"")
    for op in ([set_data_body("/much", os.urandom(900_000), -1)] * 80, [set_data_body("/much", b"x", -1)] * (COMMIT_LOG + 200)):
        for _, err, _ in client.ask_all(Op.SET_DATA, op, window=8 if len(op) == 80 else 200):
            assert err == OK
    client.end()


@scenario(
    full="ZZA AAZ", start=(2, 3), config=MIXED | {"commitLogCount": COMMIT_LOG}, load={"pace": 0.02, "leave": 0.0, "session_ms": 60_000}
)
def test_sync(ensemble, load):
    """Led by 3, server 1 gets a DIFF, a SNAP (far behind) and a SNAP (wiped); led by 2, server 3 gets a TRUNC"""
    leads(ensemble, 3)
    back(ensemble, load, 1)
    ensemble.kill(1)
    load.progress()
    catch_up(ensemble, load, 1, "DIFF")
    leads(ensemble, 3)
    ensemble.kill(1)
    load.progress()
    write_much(ensemble, 3)
    catch_up(ensemble, load, 1, "SNAP")
    leads(ensemble, 3)
    ensemble.kill(1)
    load.progress()
    ensemble.wipe(1)
    catch_up(ensemble, load, 1, "SNAP")
    truncate(ensemble, load)


@pytest.mark.full
@pytest.mark.parametrize("victim", [None, 3, 1], ids=["same_leader", "next_leader", "restarted"])
def test_a_fuzzy_snapshot_raises_no_alarm(new_ensemble, tmp_path, victim):
    """Under load, Apache's snapshot has effects of later writes. So the digests of those writes differ in a replay."""
    ensemble = new_ensemble(("zoo", "zoo", "apache"), config=MIXED)
    assert ensemble.start([2, 3]) == 3
    member = ensemble[1]
    (store := tmp_path / "archive").mkdir()
    member.keys |= archiving(store, interval="100ms")
    with writing([ensemble[2]], "--connections", 4, "--outstanding", 4, "--keys", 2000, "--data", 10_000):
        wait_for("the tree is built", lambda: writes(ensemble[2]) > 4000, every=0.1)
        member.spawn()
        if victim:
            # The leader dies before the member has the later writes. The member dies before its own snapshot.
            line = "installed snapshot" if victim == 3 else "synchronized_by="
            wait_for(line, lambda: line in member.log(), every=0.001)
            ensemble.kill(victim)
            ensemble[victim].spawn()
        wait_for("the member serves", member.mode)
    ensemble.wait_settled()
    wait_archived(member, write(member))
    backup("verify", store)
    ensemble.kill(1)
    ensemble.start([1])
    assert "digest differs" not in member.log()


@pytest.mark.apache
def test_an_idle_member_replaces_an_apache_leaders_snapshot(new_ensemble, tmp_path):
    """No write follows the snapshot, so the exact one has the same name."""
    ensemble = new_ensemble(("zoo", "zoo", "apache"), config=MIXED | {"snapshotSizeFactor": -1})
    assert ensemble.start([2, 3]) == 3
    zxid = write(ensemble[3], 600)
    ensemble.start([1])
    wait_for("an exact snapshot", lambda: "snapshot written" in ensemble[1].log())
    assert 'synchronized_by="SNAP"' in ensemble[1].log()
    assert f"{zxid:#x}" in backup("create", ensemble[1].config_file, "--to", tmp_path / "archive")
    backup("verify", tmp_path / "archive")


def truncate(ensemble, load):
    """Leader 3 logs a transaction that no follower receives, dies, and returns to a new leader. Nothing may be written
    in between, because Apache's leader sends SNAP instead of TRUNC across an epoch change."""
    load.hold()
    client = connect(ensemble[3])
    client.create("/marker")
    client.end()
    leads(ensemble, 3)
    marker = b"never acknowledged"
    propose_alone(ensemble, marker)
    ensemble.start([1, 2])
    catch_up(ensemble, load, 3, "TRUNC")
    for identity in ensemble.ids:
        client = connect(ensemble[identity])
        fence(client)
        assert client.get("/marker").data != marker, f"an unacknowledged, truncated write exists on {identity}"
        client.end()


def propose_alone(ensemble, marker):
    """Makes leader 3 log a write while its followers are paused, and kills all three."""
    # A session expiry would also be a transaction, so this session has a long timeout.
    client = connect(ensemble[3], timeout_ms=60_000)
    ensemble.pause(1, 2)
    client.push(Op.SET_DATA, set_data_body("/marker", marker, -1))
    ensemble.wait("the leader logs the write", lambda: ensemble[3].has_on_disk(marker, "log.*"))
    ensemble.kill(1, 2, 3)
    with suppress(Gone):
        assert client.take().err != OK, "a leader without followers has acknowledged a write"
    client.drop()
    assert not any(ensemble[identity].has_on_disk(marker, "log.*") for identity in (1, 2))


# --- closing large sessions -----------------------------------------------------------------------------------


def open_with_ephemerals(ensemble, identity, path, count, **more):
    """Opens a session on this member and creates this many ephemerals below the path."""
    client = connect(ensemble[identity], **more)
    assert client.create(path, b"").err == OK
    bodies = [
        multi_body([(Op.CREATE, create_body(f"{path}/{number}", b"", OPEN, 1)) for number in range(start, start + 1000)])
        for start in range(0, count, 1000)
    ]
    for _, err, _ in client.ask_all(Op.MULTI, bodies, window=4):
        assert err == OK
    return client


@scenario(full="AZZa", config=MIXED)
def test_long_end(ensemble, load):
    """Our leader closes sessions with 5,000 ephemerals on every member and expires one, while others are served"""
    leads(ensemble, max(ensemble.participants))
    for identity in ensemble.ids:
        path = f"/ended-{identity}"
        client = open_with_ephemerals(ensemble, identity, path, 5_000)
        client.end()
        reader = connect(ensemble[identity])
        assert reader.exists(path)["numChildren"] == 0, f"ephemerals of a closed session on {identity}"
        reader.end()
        load.progress()
        path = f"/expired-{identity}"
        open_with_ephemerals(ensemble, identity, path, 5_000, timeout_ms=4_000).drop()
        reader = connect(ensemble[identity])
        ensemble.wait(f"{path} is empty", lambda: reader.exists(path)["numChildren"] == 0)
        reader.end()
    load.progress()


# --- crashes and replacements ------------------------------------------------------------------------------


@scenario(full="AZZ ZAA", load=SESSIONS_SURVIVE, config=MIXED)
def test_kill_each(ensemble, load):
    """kill -9 and restart of every member in turn"""
    for identity in ensemble.ids:
        ensemble.kill(identity)
        load.progress()
        back(ensemble, load, identity)


@scenario(full="AAz ZZa", config=MIXED)
def test_observe(ensemble, load):
    """The observer is killed, wiped, and killed with a voter; it keeps following and serving clients"""
    ensemble.kill(3)
    load.progress()
    back(ensemble, load, 3)
    ensemble.kill(3)
    write_much(ensemble, ensemble.wait_settled())
    ensemble.wipe(3)
    back(ensemble, load, 3)
    for voter in (1, 2):
        ensemble.kill(voter, 3)
        back(ensemble, load, voter, 3)
    variety(ensemble)


def justified_alarms(member):
    """What an import of this stopped member's data may report. The thread that writes the log of Apache 3.8.0 dies if the
    leader goes while records wait for the disk (ZOOKEEPER-4409). That often leaves a gap in the log, but not always."""
    if "Severe unrecoverable error, from thread : SyncThread" not in member.log():
        return []
    logs = sorted(Path(member.data_folder).glob("version-2/log.*"), key=zxid_of)
    zxids = [zxid for log in logs for *_, zxid in records(log)]
    has_gap = any(later != earlier + 1 and later & 0xFFFFFFFF != 1 for earlier, later in pairwise(zxids))
    # The zxids cannot show a gap at the end of an epoch.
    return [INCOMPLETE] if has_gap else ["the end of that epoch may be missing"]


def check_only_justified(member, alarms):
    # Apache's servers know no transfer of the leadership. Ours does not use snapshotSizeFactor.
    check_no_alarm([member], *ELECTION, "snapshotSizeFactor", *alarms, losses=[AWAITS_WRITES] if alarms else [])


def replacement(ensemble, load, kinds, keeps_data=False):
    justified = {}
    for kind in kinds:
        leader = ensemble.leader()
        # Replace the leader last, as an operator would. That causes one leader change instead of three.
        for identity in sorted(ensemble.ids, key=lambda identity: identity == leader):
            ensemble.replace(identity, kind, keeps_data)
            justified[ensemble[identity]] = justified_alarms(ensemble.retired[-1]) if keeps_data else []
            load.progress()
            back(ensemble, load, identity)
            if keeps_data and kind == "zoo":
                assert "imported version-2" in ensemble[identity].log(), "it did not start with its predecessor's data"
        variety(ensemble)
    for member in [*ensemble.members.values(), *ensemble.retired]:
        check_only_justified(member, justified.get(member, []))


@scenario("AAA", load=SESSIONS_SURVIVE, config=MIXED)
def test_rolling_replacement(ensemble, load):
    """Apache, ours, Apache, ours: each server in turn takes over its predecessor's data; no session is lost"""
    variety(ensemble)
    replacement(ensemble, load, ["zoo", "apache", "zoo"], keeps_data=True)


@scenario(full="AZZ", small_disk=1, start=(2, 3), load=SESSIONS_SURVIVE, config=MIXED | {"snapCount": 1_000_000})
def test_gap_in_apaches_log(ensemble, load):
    """Apache's disk hangs while the leader changes, which leaves a gap in its log; its successor says so, and loses nothing"""
    apache, leader = ensemble[1], ensemble.start([1])
    logged = apache.log_length()
    with frozen_file_system(os.path.dirname(apache.data_folder)):
        # Apache's thread may still write one batch of 1,000 records before it dies.
        goal = ensemble.zxid(leader) + 1500
        ensemble.wait("more than a batch waits for Apache's disk", lambda: ensemble.zxid(leader) > goal)
        ensemble.stop(leader)
        ensemble.wait("Apache has left its leader", lambda: "LOOKING" in apache.log(logged))
    back(ensemble, load, leader)
    ensemble.replace(1, "zoo", keeps_data=True)
    alarms = justified_alarms(apache)
    back(ensemble, load, 1)
    reported = events(ensemble[1], INCOMPLETE)
    if "ZOO_APACHE_CP" in os.environ:
        alarms.append(INCOMPLETE)  # Some releases leave no gap, and 3.6 leaves one without a word.
    else:
        assert alarms and reported
    if reported:
        wait_event(ensemble[1], "vote now counts")
    check_only_justified(ensemble[1], alarms)


@scenario(full="AAAAA", load=SESSIONS_SURVIVE, config=MIXED)
def test_rolling_replacement_of_five(ensemble, load):
    """Five servers, each in turn replaced by one with an empty data folder"""
    replacement(ensemble, load, ["zoo", "apache"])


@pytest.mark.apache
@scenario(full="ZZZ", only_ours=True, load=SESSIONS_SURVIVE, config=MIXED)
def test_replacement_by_apache(ensemble, load):
    """Ours, Apache, ours: no session is lost, although clients need new passwords; ours cannot be derived"""
    for identity in ensemble.ids:
        client = connect(ensemble[identity])
        guessed = [other for other in ensemble.ids if is_guessed(ensemble, other, client.session)]
        assert guessed == [], f"members that give the session of a client of {identity} to an attacker"
        client.end()
    replacement(ensemble, load, ["apache", "zoo"])


def is_guessed(ensemble, identity, session):
    """Whether this member gives the session to a client that knows only its id."""
    try:
        Client(ensemble[identity], session=session, password=session_password(session)).drop()
    except Refused:
        return False
    return True
