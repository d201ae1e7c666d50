"""A member's disk is wiped, restored from a copy, full or slow."""

import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.system.ensemble.scenario import back, choose, others, scenario
from tests.system.lib import compare
from tests.system.lib.client import OK, Client, Gone, Refused
from tests.system.lib.disks import fill, give_room
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.servers import zoo_binary


@scenario("ZZZ")
def test_wiped(ensemble, load):
    """A follower, then the leader, comes back with an empty data folder"""
    for role in ("follower", "leader"):
        leader = ensemble.leader()
        victim = leader if role == "leader" else choose(load, others(ensemble, leader))
        ensemble.kill(victim)
        load.progress()
        ensemble.wipe(victim)
        known = ensemble[victim].log_length()
        back(ensemble, load, victim)
        if ensemble[victim].kind == "zoo":
            assert "its vote does not count" in ensemble[victim].log(known)


@scenario("ZZZ", only_ours=True, load={"leave": 0.0})
def test_restored_log(ensemble, load):
    """A member with an older copy of its log but a newer epoch must not win against a longer log (seed 166211)"""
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
    assert client.create("/acknowledged").err == OK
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
    assert client.exists("/acknowledged"), f"an acknowledged write is lost: {leader} leads, but only {holder} had the write"
    client.end()
    load.go_on()


# The path is relative to each member's own folder.
@scenario("ZZZ", only_ours=True, config={"dataLogDir": "log"}, load={"leave": 0.0})
def test_restored_data_dir(ensemble, load):
    """A member whose dataDir is a copy from an earlier epoch than its dataLogDir rejoins, and loses no write"""
    # Stop the load, so that the killed leader rejoins in the new epoch without a snapshot and keeps its log.
    load.hold()
    restored = ensemble.leader()
    # A snapshot proves that both folders belong to the same member.
    client = compare.connect(ensemble[restored])
    write_until_snapshot(ensemble, client, restored)
    client.end()
    ensemble.wait_settled()
    ensemble.kill(restored)
    backup = ensemble.back_up(restored)
    leader = ensemble.wait_leader(but=[restored, None])
    ensemble.start([restored])
    load.go_on()
    # With only two members running, both must log the write.
    ensemble.kill(*others(ensemble, restored, leader))
    client = compare.connect(ensemble[leader])
    assert client.create("/acknowledged").err == OK
    client.end()
    ensemble.kill(restored, leader)
    ensemble.restore(restored, backup)
    known = ensemble[restored].log_length()
    back(ensemble, load, *ensemble.ids)
    assert "dataDir is an older copy than dataLogDir" in ensemble[restored].log(known)
    client = compare.connect(ensemble[restored])
    assert client.exists("/acknowledged"), f"{restored} has lost an acknowledged write"
    client.end()


def log_files(member):
    files = list(Path(member.data_folder).glob("*/log.*"))
    assert files, f"{member.name} has no log"
    return files


def write_until_snapshot(ensemble, client, identity):
    """Writes until this member has saved a new snapshot. The next one is then thousands of writes away."""
    # The member may already have a snapshot, which the leader sent when the member joined.
    start = ensemble.zxid(identity)

    def is_saved():
        client.ask_all(Op.SET_DATA, [set_data_body("/", b"", -1)] * 250)
        snapshots = Path(ensemble[identity].data_folder).glob("*/snapshot." + "[0-9a-f]" * 16)
        return any(int(file.suffix[1:], 16) > start for file in snapshots)

    ensemble.wait(f"server {identity} saves a snapshot", is_saved)


@scenario(full="ZZZ", small_disk=1)
def test_full_disk(ensemble, load):
    """One member's disk is full and the others serve; it rejoins once there is space, after a restart if necessary"""
    with_full_disk(ensemble, load, 1)


@scenario(full="ZZZ", small_disk=3, start=(2, 3))
def test_full_disk_of_leader(ensemble, load):
    """The leader's disk is full, and another member takes over"""
    assert ensemble.start([1]) == 3
    with_full_disk(ensemble, load, 3)


@pytest.mark.fault_injection
@pytest.mark.fallback
@scenario(full="ZZZ", only_ours=True, config={"fsync.warningthresholdms": 3000})
def test_hanging_disk(ensemble, load):
    """A follower's disk hangs for four seconds under load; the others serve, and it resumes when the disk does"""
    leader = ensemble.leader()
    follower = choose(load, others(ensemble, leader))
    # Otherwise the hang could be over before the heavy load begins.
    load.hold()
    ensemble.stop(follower)
    ensemble[follower].environment["ZOO_FAULT"] = "hang:300"
    ensemble.start([follower])
    # The follower receives many batches from the leader, and single requests from many of its own clients.
    with (
        writing(ensemble[leader], connections=64, outstanding=1, data=100),
        writing(ensemble[follower], connections=1500, outstanding=1, data=100, rate=3000),
    ):
        load.go_on()
        ensemble.wait("the disk has hung", lambda: int(ensemble[follower].figures().get("zk_fsync_threshold_exceed_count", 0)))
        wait_for_writes(ensemble, leader, 5_000)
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

    def has_given_way():
        # A member that has dropped out purges its older snapshots, and may then have space again.
        fill(disk)
        grow(ensemble, 1)
        return ended() or "disk_full" in ensemble[identity].ask("mntr") and ensemble.wait_leader(but=[None]) != identity

    ensemble.wait(f"server {identity} notices, and does not lead", has_given_way)
    ensemble.wait_leader(but=[identity, None])
    load.progress()
    give_room(disk)
    ensemble.note("disk space is freed")
    ensemble.forbid_end(identity)
    if ended():
        ensemble.kill(identity)
        ensemble.spawn([identity])
    # A follower may still serve, and only then leave to take the leader's snapshot.
    missed = ensemble.zxid(ensemble.wait_leader(but=[None]))
    ensemble.wait(f"server {identity} catches up", lambda: ensemble.zxid(identity) >= missed)
    ensemble.wait_settled()
    load.progress()


def grow(ensemble, megabytes):
    """Writes this much data through any serving member, and deletes it again."""
    made = 0
    while made < megabytes * 16:
        leader = ensemble.wait_leader(but=[None])
        try:
            client = Client(ensemble[leader], answer_seconds=5.0)
            while made < megabytes * 16:
                path = f"/ballast-{ensemble.sequence()}"
                if client.create(path, os.urandom(64 << 10)).err != OK or client.delete(path) != OK:
                    break
                made += 1
            client.end()
        except Gone, Refused:
            pass


# The follower is paused for 20,000 writes, which may take long on a slow machine.
@scenario(full="ZZZ", config={"initLimit": 120, "syncLimit": 120})
def test_wiped_under_full_load(ensemble, load):
    """An empty follower rejoins under full write load, and catches up on all writes before it serves"""
    leader = ensemble.leader()
    follower = choose(load, others(ensemble, leader))
    ensemble.kill(follower)
    ensemble.wipe(follower)
    with writing(ensemble[leader], data=10_000) as is_writing:
        wait_for_writes(ensemble, leader, 2_000)
        known, snapshots = ensemble[follower].log_length(), snapshots_sent(ensemble, leader)
        ensemble.spawn([follower])
        ensemble.wait(
            "the leader's state",
            lambda: "installing snapshot from leader" in ensemble[follower].log(known) or ensemble[follower].mode() == "follower",
        )
        # Simulates a large state on a slow disk: about 200 MB of writes queue up for the follower.
        ensemble.pause(follower)
        wait_for_writes(ensemble, leader, 20_000)
        ensemble.resume(follower)
        wait_for_join(ensemble, follower, known, is_writing)
    assert snapshots_sent(ensemble, leader) == snapshots + 1
    load.progress()
    slowdowns = int(ensemble.wait("the leader's figures", lambda: ensemble[leader].figures().get("zk_write_slowdown_count")))
    assert slowdowns == ensemble[leader].log(ensemble[leader].log_start).count("slowing down writes")
    print(f"the leader slowed down writes {slowdowns} times")


@pytest.mark.fault_injection
@scenario(full="ZZZ", only_ours=True, config={"tickTime": 500, "initLimit": 2, "syncLimit": 12})
def test_slow_installation(ensemble, load):
    """An empty follower joins at the first attempt under load, although its snapshot takes far longer than initLimit"""
    leader = ensemble.leader()
    follower = choose(load, others(ensemble, leader))
    ensemble.kill(follower)
    ensemble.wipe(follower)
    # One sync of the snapshot takes four seconds, and initLimit is one second.
    ensemble[follower].environment["ZOO_FAULT"] = "hang:10"
    with writing(ensemble[leader], keys=5_000, data=10_000, rate=500) as is_writing:
        wait_for_writes(ensemble, leader, 6_500)
        known, snapshots = ensemble[follower].log_length(), snapshots_sent(ensemble, leader)
        begin = time.monotonic()
        ensemble.spawn([follower])
        wait_for_join(ensemble, follower, known, is_writing)
        assert time.monotonic() - begin >= 4, "the disk did not hang"
    assert snapshots_sent(ensemble, leader) == snapshots + 1
    load.progress()


def snapshots_sent(ensemble, leader):
    return int(ensemble.wait("the leader's figures", lambda: ensemble[leader].figures().get("zk_snap_count")))


def wait_for_join(ensemble, follower, log_start, is_writing):
    """Waits until an empty follower serves. It must get there while the load still runs."""
    ensemble.wait("the follower is back", lambda: ensemble[follower].mode() == "follower" or not is_writing())
    assert is_writing(), f"{follower} did not come back before the load was over"
    # A busy disk can make the handshake exceed a short initLimit. That retry is harmless, because no data was sent yet.
    assert "stopped following" not in ensemble[follower].log(log_start).partition("installing snapshot from leader")[2]


def wait_for_writes(ensemble, leader, count):
    """Waits until this many more writes are committed."""
    due = ensemble.zxid(leader) + count
    ensemble.wait(f"{count} writes", lambda: ensemble.zxid(leader) >= due)


@contextmanager
def writing(member, **options):
    """Runs `zoo-server bench` until the block ends. Yields a function that reports whether it is still running."""
    options = {"connections": 8, "outstanding": 64, "keys": 1000, "duration": "900s", **options}
    words = [
        "set",
        "--server",
        member.address,
        "--keep-znodes",
        *(word for key, value in options.items() for word in (f"--{key}", str(value))),
    ]
    process = subprocess.Popen([zoo_binary(), "bench", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield lambda: process.poll() is None
    finally:
        process.kill()
        process.wait()
