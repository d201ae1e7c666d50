"""Injects faults into an ensemble of real servers while concurrent clients use it.

    tests/py ensemble                                     three of ours (five, or with observers, where a scenario says so)
    tests/py ensemble --kinds apache,apache,apache        Debian's servers, to validate the tests themselves
    tests/py ensemble --kinds zoo,apache,zoo              mixed
    tests/py ensemble --only kill --only pause            the scenarios whose names contain one of the words
    tests/py ensemble --long --rounds 20                  all scenarios, 20 times
    tests/py ensemble --parallel 2                        two scenarios at a time
    tests/py ensemble --list

These invariants are checked after each scenario. Every acknowledged write exists. Each key's history is linearizable.
No session has gone back in time, even across servers. Exactly the live sessions have ephemerals. Sequence numbers are
unique. All members have the same tree (data, ACLs, stat) and digest at one zxid. See tests/lib/load.py and history.py.

Partitions need network namespaces (root). Without them, the test prints a warning and runs the other scenarios.
"""

import os
import shutil
import socket
import struct
import subprocess
import sys
import time
import unittest
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.ensemble import names
from tests.faults import common
from tests.faults.disk_full import fill, give_room
from tests.lib import compare, history_test, reconfig
from tests.lib.client import Gone
from tests.lib.ensemble import CONFIG
from tests.lib.frames import CLOSED, SILENT, Op, frame, path_watch, request, set_data_body
from tests.lib.scenario import Skip, Wrong, arguments, run, scenario
from tests.lib.servers import free_port, zoo_binary

SCENARIOS = []
EPHEMERAL = 1
OBSERVER_INFO = 16
# For scenarios in which servers must detect a silent peer.
SOON = {"syncLimit": 4}
SYNC_SECONDS = CONFIG["tickTime"] * SOON["syncLimit"] / 1000


def case(**more):
    return scenario(SCENARIOS, **more)


def others(ensemble, *ids):
    return [identity for identity in ensemble.participants if identity not in ids]


def back(ensemble, load, *ids):
    """Restarts these members, and waits until all members serve and all clients make progress."""
    ensemble.start(ids)
    load.progress()


# --- crashes -------------------------------------------------------------------------------------------

@case()
def kill_leader(ensemble, load):
    """kill -9 of the leader, twice"""
    for _ in range(2):
        leader = ensemble.leader()
        ensemble.kill(leader)
        ensemble.wait_leader(but=[leader, None])
        load.progress()
        back(ensemble, load, leader)


@case()
def kill_follower(ensemble, load):
    """kill -9 of a follower, twice; the others keep serving"""
    for _ in range(2):
        term = leader, _ = ensemble.term()
        follower = load_choice(load, others(ensemble, leader))
        ensemble.kill(follower)
        load.progress()
        if ensemble.term() != term:
            raise Wrong(f"{leader} stepped down although it had a quorum:\n{ensemble.report()}")
        back(ensemble, load, follower)


def load_choice(load, choices):
    return load.workers[0].chance.choice(sorted(choices))


@case()
def kill_all(ensemble, load):
    """kill -9 of all at once, twice"""
    for _ in range(2):
        ensemble.kill(*ensemble.ids)
        back(ensemble, load, *ensemble.ids)


@case()
def kill_quorum(ensemble, load):
    """kill -9 of all members but one, which must acknowledge nothing; then they restart"""
    survivor = load_choice(load, ensemble.participants)
    ensemble.kill(*others(ensemble, survivor))
    acknowledges_nothing(ensemble, load)
    back(ensemble, load, *others(ensemble, survivor))


def acknowledges_nothing(ensemble, load):
    """Call this when the quorum is lost. Checks that the members stop serving, and that no later write succeeds."""
    lost_at = time.monotonic()
    ensemble.wait("all members stop serving", lambda: not any(ensemble.modes().values()))
    load.run_for(1.0)
    if count := load.acknowledged_since(lost_at):
        raise Wrong(f"{count} writes were acknowledged without a quorum")


@case(size=5)
def five(ensemble, load):
    """Five members: kill -9 of the leader and a follower at once, then of two followers of the next leader"""
    leader = ensemble.leader()
    ensemble.kill(leader, others(ensemble, leader)[0])
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    back(ensemble, load, leader, others(ensemble, leader)[0])
    leader = ensemble.leader()
    pair = others(ensemble, leader)[:2]
    ensemble.kill(*pair)
    load.progress()
    back(ensemble, load, *pair)


@case(size=4, observers={4})
def observer(ensemble, load):
    """An observer is killed and wiped; it keeps following and serving after the leader and a follower are killed"""
    ensemble.kill(4)
    load.progress()
    back(ensemble, load, 4)
    leader = ensemble.leader()
    ensemble.kill(leader)
    load.progress()
    ensemble.kill(4)
    ensemble.wipe(4)
    back(ensemble, load, leader, 4)
    ensemble.kill(4)
    # Two of the three voters remain. The observer does not affect the quorum.
    follower = others(ensemble, ensemble.leader())[0]
    ensemble.kill(follower)
    load.progress()
    back(ensemble, load, 4, follower)


# --- strangers -----------------------------------------------------------------------------------------

def call(address, server):
    """Connects to a quorum port as an observer with this id. Returns what the leader sends before it waits or
    closes."""
    data = struct.pack(">qiq", server, 0x10000, 0)
    with socket.create_connection(address, timeout=10.0) as stranger:
        stranger.sendall(struct.pack(">iqi", OBSERVER_INFO, 0, len(data)) + data + struct.pack(">i", -1))
        return stranger.recv(1 << 16)


# Without this limit, silent connections would outlast the scenario's timeout.
@case(config={"initLimit": 100})
def strangers(ensemble, load):
    """Silent connections fill the leader's peer ports: a killed follower rejoins, an unlisted server is admitted"""
    term = leader, _ = ensemble.term()
    if ensemble[leader].kind != "zoo":
        raise Skip("silent connections block an Apache leader's port")
    host, quorum, election = ensemble.peer_address(leader).rsplit(":", 2)
    follower = others(ensemble, leader)[0]
    ensemble.kill(follower)
    with ExitStack() as silent:
        for number in range(700):
            port = quorum if number < 600 else election
            connection = silent.enter_context(socket.create_connection((host, int(port)), timeout=10.0))
            # Some begin with the first bytes of a packet.
            connection.sendall(b"\0" * (number % 3))
        back(ensemble, load, follower)
        if ensemble.term() != term:
            raise Wrong("the leader has changed")
        if not call((host, int(quorum)), 77):
            raise Wrong("the leader did not respond to a server that is in no configuration")


@case(size=5, initial=(1, 2, 3), start=(1, 2, 3))
def grow_rolling(ensemble, load):
    """Three members become five without reconfig: the new ones start, then the old ones restart, the leader last"""
    leader = ensemble.leader()
    ensemble.initial = None
    for identity, member in ensemble.members.items():
        member.extra_lines = ensemble.member_lines(identity)
    back(ensemble, load, 4, 5)
    if ensemble[leader].kind == "zoo" and "not in this leader's configuration" not in ensemble[leader].log():
        raise Wrong("the leader did not warn about the unknown servers")
    for identity in [*others(ensemble, leader, 4, 5), leader]:
        ensemble.stop(identity)
        load.progress()
        back(ensemble, load, identity)


# --- pauses --------------------------------------------------------------------------------------------

@case(sure_sync=False, config=SOON)
def pause_leader(ensemble, load):
    """SIGSTOP of the leader until well after another member leads, then SIGCONT; twice"""
    for _ in range(2):
        leader = ensemble.leader()
        ensemble.pause(leader)
        ensemble.wait_leader(but=[leader, None])
        load.progress()
        load.run_for(SYNC_SECONDS / 2)
        ensemble.resume(leader)
        ensemble.wait_settled()
        load.progress()


@case(config=SOON)
def pause_follower(ensemble, load):
    """SIGSTOP of a follower for less than syncLimit, then for more"""
    leader = ensemble.leader()
    follower = load_choice(load, others(ensemble, leader))
    for seconds in (SYNC_SECONDS / 3, SYNC_SECONDS * 1.7):
        ensemble.pause(follower)
        load.progress()
        load.run_for(seconds)
        ensemble.resume(follower)
        ensemble.wait_settled()
        load.progress()


@case(sure_sync=False, quick=False, config=SOON)
def pause_all(ensemble, load):
    """SIGSTOP of all members for longer than every timeout, like a suspended machine; they resume one by one"""
    ensemble.pause(*ensemble.ids)
    load.run_for(2 * SYNC_SECONDS)
    for identity in ensemble.ids:
        ensemble.resume(identity)
        load.run_for(0.2)
    ensemble.wait_settled()
    load.progress()


@case(size=4, observers={4}, config=SOON)
def asleep(ensemble, load):
    """A member of any role is paused (SIGSTOP) until its clients' sessions expire; it must not answer them"""
    late = {}
    leader = ensemble.leader()
    for role, victim in (("follower", others(ensemble, leader)[0]), ("observer", 4), ("leader", leader)):
        clients, paths = ensemble.wait("eight short sessions", lambda: short_sessions(ensemble, victim))
        ensemble.pause(victim)
        ensemble.wait("all of its threads are stopped", lambda: stands_still(ensemble[victim].pid))
        other = next(identity for identity in others(ensemble, leader, victim))
        ensemble.wait("the sessions have expired", lambda: are_over(ensemble[other], clients, paths))
        ensemble.resume(victim)
        late[f"{role} ({ensemble[victim].kind})"] = answers_until_closed(ensemble, clients)
        leader = ensemble.wait_settled()
        load.progress()
    told = f"responses to expired sessions, and milliseconds until the last one: {late}"
    # Apache's servers keep responding for a few hundred milliseconds.
    if any(count for server, (count, _) in late.items() if "zoo" in server):
        raise Wrong(told)
    return told


def short_sessions(ensemble, identity):
    """Opens eight sessions with an ephemeral znode each. Returns the clients and the paths. Returns None if a session
    expires meanwhile, which can happen on a busy machine."""
    clients = [compare.connect(ensemble[identity], timeout_ms=1500) for _ in range(8)]
    paths = [f"/asleep-{ensemble.sequence()}" for _ in clients]
    try:
        if all(client.create(path, flags=EPHEMERAL)[0] == 0 for client, path in zip(clients, paths)):
            return clients, paths
    except Gone:
        pass
    return None


def stands_still(pid):
    """Whether SIGSTOP has reached every thread."""
    def state(thread):
        try:
            with open(f"/proc/{pid}/task/{thread}/stat") as file:
                return file.read().rpartition(")")[2].split()[0]
        except (FileNotFoundError, ProcessLookupError):
            return "gone"
    return all(state(thread) in ("T", "gone") for thread in os.listdir(f"/proc/{pid}/task"))


def are_over(member, clients, paths):
    """Returns whether all these ephemerals are gone from this member. The clients send a request in any case."""
    for client in clients:
        ask(client)
    try:
        witness = compare.connect(member)
        left = [path for path in paths if witness.exists(path)]
        witness.end()
        return not left
    except Gone:
        return False


def ask(client):
    """Sends a ping and a read without waiting for the responses."""
    client.ping()
    client.socket.send(frame(request(1, Op.EXISTS, path_watch("/", False))))


def answers_until_closed(ensemble, clients):
    """Reads until all these clients are disconnected. Returns the number of successful responses, and the time of the
    last one in milliseconds."""
    begin, count, last_ms, left = time.monotonic(), 0, 0, list(clients)

    def are_closed():
        nonlocal count, last_ms
        for client in list(left):
            ask(client)
            while (answer := client.socket.receive(0.0005)) not in (CLOSED, SILENT):
                if answer[12:16] == bytes(4):
                    count, last_ms = count + 1, round(1000 * (time.monotonic() - begin))
            if answer == CLOSED:
                left.remove(client)
        return not left

    ensemble.wait("the connections are closed", are_closed)
    return count, last_ms


# --- disks ---------------------------------------------------------------------------------------------

@case()
def wiped(ensemble, load):
    """A follower, then the leader, comes back with an empty data folder"""
    for role in ("follower", "leader"):
        leader = ensemble.leader()
        victim = leader if role == "leader" else load_choice(load, others(ensemble, leader))
        ensemble.kill(victim)
        load.progress()
        ensemble.wipe(victim)
        known = ensemble[victim].log_length()
        back(ensemble, load, victim)
        if ensemble[victim].kind == "zoo" and "its vote does not count" not in ensemble[victim].log(known):
            raise Wrong(f"{victim} did not notice that it had lost its data")


@case(load={"leave": 0.0})
def restored_log(ensemble, load):
    """A member with an older copy of its log but a newer epoch must not win against a longer log (seed 166211)"""
    if any(member.kind != "zoo" for member in ensemble.members.values()):
        raise Skip("only our server detects an older copy of its log")
    # The second epoch must acknowledge no writes, because both of its members lose their logs.
    load.hold()
    holder = ensemble.leader()
    restored, emptied = others(ensemble, holder)
    ensemble.kill(restored)
    backup = {file: file.read_bytes() for file in log_files(ensemble[restored])}
    ensemble.start([restored])
    # A member detects an older copy only if the copy ends before its newest snapshot.
    client = compare.connect(ensemble[holder])
    write_until_snapshot(ensemble, client, restored)
    # The write comes after the snapshot. With only two members running, both must log it.
    ensemble.kill(emptied)
    if error := client.create("/acknowledged")[0]:
        raise Wrong(f"creating /acknowledged: error {error}")
    client.end()
    # The other two members start the second epoch. The holder stays in the first.
    ensemble.kill(holder)
    ensemble.start([emptied])
    ensemble.kill(restored, emptied)
    # Only the holder keeps the write.
    ensemble.wipe(emptied)
    ensemble.note(f"restore the log of server {restored}")
    for file in log_files(ensemble[restored]):
        file.unlink()
    for file, content in backup.items():
        file.write_bytes(content)
    leader = ensemble.start()
    client = compare.connect(ensemble[leader])
    if not client.exists("/acknowledged"):
        raise Wrong(f"an acknowledged write is lost: {leader} leads, but only {holder} had the write")
    client.end()
    load.go_on()


# The path is relative to each member's own folder.
@case(config={"dataLogDir": "log"}, load={"leave": 0.0})
def restored_data_dir(ensemble, load):
    """A member whose dataDir is a copy from an earlier epoch than its dataLogDir rejoins, and loses no write"""
    if any(member.kind != "zoo" for member in ensemble.members.values()):
        raise Skip("only our server starts with an older copy of its dataDir")
    # Stop the load, so that the killed leader rejoins in the new epoch without a snapshot and keeps its log.
    load.hold()
    restored = ensemble.leader()
    # A snapshot proves that both folders belong to the same member.
    client = compare.connect(ensemble[restored])
    write_until_snapshot(ensemble, client, restored)
    client.end()
    ensemble.wait_settled()
    ensemble.kill(restored)
    folder = ensemble[restored].data_folder
    backup = shutil.copytree(folder, f"{folder}-backup")
    leader = ensemble.wait_leader(but=[restored, None])
    ensemble.start([restored])
    load.go_on()
    # With only two members running, both must log the write.
    ensemble.kill(*others(ensemble, restored, leader))
    client = compare.connect(ensemble[leader])
    if error := client.create("/acknowledged")[0]:
        raise Wrong(f"creating /acknowledged: error {error}")
    client.end()
    ensemble.kill(restored, leader)
    ensemble.note(f"restore the dataDir of server {restored}")
    shutil.rmtree(folder)
    os.rename(backup, folder)
    known = ensemble[restored].log_length()
    back(ensemble, load, *ensemble.ids)
    if "dataDir is an older copy than dataLogDir" not in ensemble[restored].log(known):
        raise Wrong(f"{restored} did not notice that its dataDir is an older copy")
    client = compare.connect(ensemble[restored])
    if not client.exists("/acknowledged"):
        raise Wrong(f"{restored} has lost an acknowledged write")
    client.end()


# The leader's patience with a member that cannot join is initLimit, here three seconds.
@case(config={"initLimit": 6}, load={"leave": 0.0, "session_ms": 60_000})
def stale_member(ensemble, load):
    """Two members are restored from copies; the third returns from a later epoch, stays out and says what to do"""
    if any(member.kind != "zoo" for member in ensemble.members.values()):
        raise Skip("only our server tells the operator what to do")
    load.hold()
    restored, stale = (1, 2), 3
    ensemble.kill(*ensemble.ids)
    backups = {each: shutil.copytree(ensemble[each].data_folder, f"{ensemble[each].data_folder}-backup") for each in restored}
    # The restored members may need more than one election, so leave them some epochs.
    for _ in range(4):
        ensemble.start()
        ensemble.kill(*ensemble.ids)
    for each, backup in backups.items():
        ensemble.note(f"restore the data of server {each}")
        shutil.rmtree(ensemble[each].data_folder)
        os.rename(backup, ensemble[each].data_folder)
    ensemble.start(restored)
    term = ensemble.term()
    load.go_on()
    load.run_for(3.0)
    known = ensemble[stale].log_length()
    ensemble.spawn([stale])
    ensemble.wait("the stale member reacts", lambda: "stop this member" in ensemble[stale].log(known) or ensemble[stale].mode())
    load.progress()
    if ensemble.term() != term or ensemble[stale].mode():
        raise Wrong(f"the leader has changed, or the stale member serves: {ensemble.modes()}")
    ensemble.kill(stale)
    ensemble.wipe(stale)
    back(ensemble, load, stale)


def log_files(member):
    return list(Path(member.data_folder).glob("*/log.*"))


def write_until_snapshot(ensemble, client, identity):
    """Writes until this member has saved a new snapshot. The next one is then thousands of writes away."""
    # The member may already have a snapshot, which the leader sent when the member joined.
    start = ensemble.zxid(identity)

    def is_saved():
        client.ask_all(Op.SET_DATA, [set_data_body("/", b"", -1)] * 250)
        snapshots = Path(ensemble[identity].data_folder).glob("*/snapshot." + "[0-9a-f]" * 16)
        return any(int(file.suffix[1:], 16) > start for file in snapshots)

    ensemble.wait(f"server {identity} saves a snapshot", is_saved)


class SmallDisk:
    """A server's data on a file system of 160 MB."""

    def __init__(self, identity):
        self.context = common.mounted("ext4")
        try:
            self.point = self.context.__enter__()
        except common.Skip as reason:
            raise Skip(str(reason)) from None
        self.folders = {identity: os.path.join(self.point, "data")}

    def close(self):
        self.context.__exit__(None, None, None)


@case(prepare=lambda: SmallDisk(1))
def full_disk(ensemble, load):
    """One member's disk is full and the others serve; it rejoins once there is space, after a restart if necessary"""
    return with_full_disk(ensemble, load, 1)


@case(prepare=lambda: SmallDisk(3))
def full_disk_of_leader(ensemble, load):
    """The leader's disk is full, and another member takes over"""
    while (leader := ensemble.leader()) != 3:
        ensemble.kill(leader)
        ensemble.wait_leader(but=[leader, None])
        back(ensemble, load, leader)
    return with_full_disk(ensemble, load, 3)


@case()
def hanging_disk(ensemble, load):
    """A follower's disk hangs for four seconds under load; the others serve, and it resumes when the disk does"""
    if ensemble[1].kind != "zoo":
        raise Skip("only our server supports disk fault injection")
    leader = ensemble.leader()
    follower = load_choice(load, others(ensemble, leader))
    ensemble.stop(follower)
    ensemble[follower].fault = "hang:300"
    back(ensemble, load, follower)
    addresses = ["{}:{}".format(*ensemble.addresses()[identity]) for identity in (leader, follower)]
    # The follower receives many batches from the leader, and single requests from many of its own clients.
    with (writing(addresses[0], connections=64, outstanding=1, data=100),
          writing(addresses[1], connections=1500, outstanding=1, data=100, rate=3000)):
        wait_for_writes(ensemble, leader, 100_000)
        ensemble.wait("the follower serves", lambda: ensemble[follower].mode() == "follower")
    load.progress()


def with_full_disk(ensemble, load, identity):
    disk = os.path.dirname(ensemble[identity].data_folder)
    fill(disk)
    ensemble.note(f"the disk of server {identity} is full")
    ended = ensemble.allow_end(identity)
    # Write more than the server has preallocated.
    for _ in range(2):
        grow(ensemble, 20 if ensemble[identity].kind == "zoo" else 2)
        load.progress()
    ensemble.wait_leader(but=[identity, None])
    load.progress()
    what = "it ended" if ended() else "it kept running"
    give_room(disk)
    ensemble.note("disk space is freed")
    ensemble.forbid_end(identity)
    if ended():
        ensemble.kill(identity)
        ensemble.spawn([identity])
    ensemble.wait_settled()
    load.progress()
    return what


def grow(ensemble, megabytes):
    """Writes this much data through any serving member, and deletes it again."""
    from tests.lib.client import Client, Gone, Refused
    made = 0
    while made < megabytes * 16:
        leader = ensemble.wait_leader(but=[None])
        host, port = ensemble.addresses()[leader]
        try:
            client = Client(host, port, answer_seconds=5.0)
            while made < megabytes * 16:
                path = f"/ballast-{ensemble.sequence()}"
                if client.create(path, os.urandom(64 << 10))[0] != 0 or client.delete(path) != 0:
                    break
                made += 1
            client.end()
        except (Gone, Refused):
            pass


# The follower is paused for 20,000 writes, which may take long on a slow machine.
@case(config={"initLimit": 120})
def wiped_under_full_load(ensemble, load):
    """An empty follower rejoins under full write load, and catches up on all writes before it serves"""
    leader = ensemble.leader()
    follower = load_choice(load, others(ensemble, leader))
    ensemble.kill(follower)
    ensemble.wipe(follower)
    host, port = ensemble.addresses()[leader]
    with writing(f"{host}:{port}", data=10_000) as is_writing:
        wait_for_writes(ensemble, leader, 2_000)
        known, snapshots = ensemble[follower].log_length(), snapshots_sent(ensemble, leader)
        ensemble.spawn([follower])
        ensemble.wait("the leader's state", lambda: "installing snapshot from leader" in ensemble[follower].log(known)
                      or ensemble[follower].mode() == "follower")
        # Simulates a large state on a slow disk: about 200 MB of writes queue up for the follower.
        ensemble.pause(follower)
        wait_for_writes(ensemble, leader, 20_000)
        ensemble.resume(follower)
        wait_for_join(ensemble, follower, known, is_writing)
    if (sent := snapshots_sent(ensemble, leader) - snapshots) != 1:
        raise Wrong(f"the leader has sent {sent} snapshots")
    load.progress()
    slowdowns = int(ensemble.wait("the leader's figures", lambda: ensemble[leader].figures().get("zk_write_slowdown_count")))
    if slowdowns != (logged := ensemble[leader].log(ensemble[leader].log_start).count("slowing down writes")):
        raise Wrong(f"the leader has counted {slowdowns} slowdowns, but logged {logged}")
    return "the leader slowed down writes" if slowdowns else None


@case(config={"tickTime": 500, "initLimit": 2, "syncLimit": 12})
def slow_installation(ensemble, load):
    """An empty follower joins at the first attempt under load, although its snapshot takes far longer than initLimit"""
    if ensemble[1].kind != "zoo":
        raise Skip("an Apache leader does not wait longer than initLimit")
    leader = ensemble.leader()
    follower = load_choice(load, others(ensemble, leader))
    ensemble.kill(follower)
    ensemble.wipe(follower)
    # One sync of the snapshot takes four seconds, and initLimit is one second.
    ensemble[follower].fault = "hang:10"
    host, port = ensemble.addresses()[leader]
    with writing(f"{host}:{port}", keys=5_000, data=10_000, rate=500) as is_writing:
        wait_for_writes(ensemble, leader, 6_500)
        known, snapshots = ensemble[follower].log_length(), snapshots_sent(ensemble, leader)
        ensemble.spawn([follower])
        wait_for_join(ensemble, follower, known, is_writing)
    if (sent := snapshots_sent(ensemble, leader) - snapshots) != 1:
        raise Wrong(f"the leader has sent {sent} snapshots")
    load.progress()


def snapshots_sent(ensemble, leader):
    return int(ensemble.wait("the leader's figures", lambda: ensemble[leader].figures().get("zk_snap_count")))


def wait_for_join(ensemble, follower, log_start, is_writing):
    """Waits until an empty follower serves. It must get there while the load still runs."""
    ensemble.wait("the follower is back", lambda: ensemble[follower].mode() == "follower" or not is_writing())
    if not is_writing():
        raise Wrong(f"{follower} did not come back before the load was over")
    # A busy disk can make the handshake exceed a short initLimit. That retry is harmless, because no data was sent yet.
    if "stopped following" in ensemble[follower].log(log_start).partition("installing snapshot from leader")[2]:
        raise Wrong(f"{follower} lost its connection after it had received the snapshot")


def wait_for_writes(ensemble, leader, count):
    """Waits until this many more writes are committed."""
    due = ensemble.zxid(leader) + count
    ensemble.wait(f"{count} writes", lambda: ensemble.zxid(leader) >= due)


@contextmanager
def writing(address, **options):
    """Runs `zoo-server bench` until the block ends, for at most a minute. Yields a function that reports whether it is
    still running."""
    options = {"connections": 8, "outstanding": 64, "keys": 1000, "duration": "60s", **options}
    words = ["set", "--hosts", address, "--keep", *(word for key, value in options.items() for word in (f"--{key}", str(value)))]
    process = subprocess.Popen([zoo_binary(), "bench", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield lambda: process.poll() is None
    finally:
        process.kill()
        process.wait()


# --- restarts ------------------------------------------------------------------------------------------

@case(sessions_survive=True, load={"leave": 0.0, "session_ms": 15_000})
def rolling_restart(ensemble, load):
    """Each member, including the leader, is stopped (SIGTERM) and restarted in turn; no client loses its session"""
    for identity in ensemble.ids:
        ensemble.stop(identity)
        load.progress()
        back(ensemble, load, identity)


@case(sessions_survive=True, load={"leave": 0.0, "session_ms": 15_000}, quick=False)
def rolling_kill(ensemble, load):
    """Each member killed (-9) and started in turn; no client loses its session"""
    for identity in ensemble.ids:
        ensemble.kill(identity)
        load.progress()
        back(ensemble, load, identity)


# --- reconfigurations ------------------------------------------------------------------------------------

@case(size=4, start=(1, 2, 3), initial=(1, 2, 3), config=reconfig.CONFIG)
def reconfigured(ensemble, load):
    """A fourth joins; the leader is removed, then demoted; a follower observes; all restart; the first rejoins"""
    return reconfig.growing_and_shrinking(ensemble, load)


@case(config=reconfig.CONFIG)
def leader_moves(ensemble, load):
    """The leader gets another quorum port while a follower is down, so the new configuration needs the leader"""
    leader = ensemble.leader()
    absent = others(ensemble, leader)[0]
    ensemble.kill(absent)
    client_port, _, election_port = ensemble.network.ports[leader]
    ensemble.network.ports[leader] = (client_port, free_port(), election_port)
    reconfig.reconfig(ensemble, {leader: "participant"})
    load.progress()
    back(ensemble, load, absent)
    for member in ensemble.members.values():
        if member.kind == "zoo" and "is ahead of the leader" in member.log():
            raise Wrong(f"{member.name} was chosen as leader, although a member that it needs was ahead of it")


@case(config=reconfig.CONFIG, load={"leave": 0.0})
def leader_removed(ensemble, load):
    """A reconfig that removes the leader is answered, through the leader and through a follower"""
    if any(member.kind != "zoo" for member in ensemble.members.values()):
        raise Skip("an Apache server may close the connection before it answers")
    # The response races with the role change that closes the connection, so one attempt is not enough.
    for role in ("leader", "follower") * 2:
        leader = ensemble.leader()
        through = leader if role == "leader" else load_choice(load, others(ensemble, leader))
        ensemble.note(f"reconfig through {through}: leaving {leader}")
        try:
            error, text = reconfig.ask(ensemble, through, leaving=str(leader))
        except Gone as reason:
            raise Wrong(f"the {role} did not answer the reconfig that removes the leader: {reason}") from None
        if error or f"server.{leader}=" in text:
            raise Wrong(f"removing {leader} through the {role}: error {error}, configuration {text!r}")
        ensemble.wait_leader(but=[leader, None])
        reconfig.reconfig(ensemble, {leader: "participant"})
        ensemble.wait_settled()
    load.progress()


# --- partitions ----------------------------------------------------------------------------------------

@case(network="namespaces", sure_sync=False, config=SOON)
def leader_cut_off(ensemble, load):
    """The leader is cut off from the other members, but not from clients; then the partition heals"""
    leader = ensemble.leader()
    ensemble.cut({leader}, others(ensemble, leader))
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    ensemble.wait("the old leader steps down", lambda: ensemble[leader].mode() is None)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@case(network="namespaces", config=SOON)
def follower_cut_off(ensemble, load):
    """A follower is cut off from the other members; then the partition heals"""
    leader = ensemble.leader()
    follower = load_choice(load, others(ensemble, leader))
    ensemble.cut({follower}, others(ensemble, follower))
    ensemble.wait("the follower stops serving", lambda: ensemble[follower].mode() is None)
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@case(network="namespaces", sure_sync=False, config=SOON)
def leader_is_not_heard(ensemble, load):
    """One-way partition: only the packets from the leader are lost"""
    leader = ensemble.leader()
    ensemble.cut({leader}, others(ensemble, leader), one_way=True)
    ensemble.wait_leader(but=[leader, None])
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@case(network="namespaces", sure_sync=False, config=SOON)
def leader_does_not_hear(ensemble, load):
    """One-way partition: only the packets to the leader are lost"""
    leader = ensemble.leader()
    ensemble.cut(others(ensemble, leader), {leader}, one_way=True)
    ensemble.wait("the leader steps down", lambda: ensemble[leader].mode() != "leader")
    load.run_for(SYNC_SECONDS)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@case(network="namespaces", sure_sync=False, config=SOON)
def all_cut_off(ensemble, load):
    """All members are cut off from each other and acknowledge nothing; then the partition heals"""
    for identity in ensemble.ids:
        ensemble.cut({identity}, [other for other in ensemble.ids if other > identity])
    acknowledges_nothing(ensemble, load)
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


@case(network="namespaces", size=5, sure_sync=False, config=SOON)
def split(ensemble, load):
    """Five members split into two with the leader and three without, which continue; then the other way around"""
    for _ in range(2):
        leader = ensemble.leader()
        minority = {leader, others(ensemble, leader)[0]}
        ensemble.cut(minority, others(ensemble, *minority))
        ensemble.wait_leader(but=[*minority, None])
        load.progress()
        ensemble.wait("the minority stops serving", lambda: not any(ensemble[identity].mode() for identity in minority))
        ensemble.heal()
        ensemble.wait_settled()
        load.progress()


@case(network="namespaces", sure_sync=False, quick=False, config=SOON)
def bridge(ensemble, load):
    """Two members that reach only the third"""
    leader = ensemble.leader()
    middle = load_choice(load, others(ensemble, leader))
    third = others(ensemble, leader, middle)[0]
    ensemble.cut({leader}, {third})
    load.run_for(2 * SYNC_SECONDS)
    load.progress()
    ensemble.heal()
    ensemble.wait_settled()
    load.progress()


def self_test():
    suite = unittest.defaultTestLoader.loadTestsFromModule(history_test)
    return unittest.TextTestRunner(verbosity=0, stream=sys.stdout).run(suite).wasSuccessful()


def main():
    options = arguments(__doc__).parse_args()
    if not options.list and not options.one and not self_test():
        print("WRONG the checkers miss an injected violation, so their results are unreliable")
        return 1
    return run("ensemble", SCENARIOS + names.SCENARIOS, __doc__, options)


if __name__ == "__main__":
    sys.exit(main())
