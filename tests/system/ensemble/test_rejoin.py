"""A member with a large tree always comes back: by a DIFF from the leader's log, or without holding two trees."""

import random
import re
import signal
import subprocess
import time

import pytest

from tests.system.ensemble.writes import DAY_MS, with_client
from tests.system.faults.helpers import MIB
from tests.system.lib import damage
from tests.system.lib.client import OK, Client
from tests.system.lib.compression import streams
from tests.system.lib.frames import OPEN, Op, create_body, set_data_body
from tests.system.lib.servers import zoo_binary

pytestmark = pytest.mark.system

CONFIG = {
    "tickTime": 2000,
    "initLimit": 10,
    "syncLimit": 5,
    "preAllocSize": None,
    "snapCount": None,
    "minSessionTimeout": DAY_MS,
    "maxSessionTimeout": DAY_MS,
}
FORCED = CONFIG | {"forceSnapshotSync": "true"}
# A leader sends a snapshot if its disk takes more than half a tick to measure the log.
PATIENT = CONFIG | {"tickTime": 20_000}
VALUE_BYTES = 100_000
# The leader's ring of 64 MiB holds fewer values.
BEYOND_RING = 750
LONG_SECONDS = 600


def value(number, version):
    """It does not compress, so that the log has the length of its values."""
    name = f"value {number} in version {version};".encode()
    return name + random.Random(name).randbytes(VALUE_BYTES - len(name))


def put(ensemble, identity, count, version):
    """Creates `count` large znodes in version 0, or overwrites them."""
    if version:
        op, bodies = Op.SET_DATA, [set_data_body(f"/{number}", value(number, version), -1) for number in range(count)]
    else:
        op, bodies = Op.CREATE, [create_body(f"/{number}", value(number, 0), OPEN, 0) for number in range(count)]
    with Client(ensemble[identity]) as client:
        assert {response.err for response in client.ask_all(op, bodies, window=20)} == {OK}


def check_values(ensemble, identity, count, version):
    def read(client):
        client.sync()
        return [number for number in range(count) if client.get(f"/{number}").data != value(number, version)]

    assert with_client(ensemble, identity, read) == [], f"server {identity} has wrong values"


def bench(ensemble, ids, *arguments):
    hosts = ",".join(ensemble[identity].address for identity in ids)
    subprocess.run([zoo_binary(), "bench", *arguments, "--server", hosts, "--quiet", "--keep-znodes"], check=True, timeout=LONG_SECONDS)


def wait_caught_up(ensemble, identity):
    zxid = ensemble.zxid(ensemble.leader())
    ensemble.wait(f"server {identity} has all writes", lambda: ensemble.zxid(identity) >= zxid)


def returns_by(ensemble, identity):
    """Starts a member, and returns how it has synchronized."""
    member, begin = ensemble[identity], time.monotonic()
    ensemble.start([identity], LONG_SECONDS)
    way = ensemble.wait("it logs the way", lambda: re.findall(r'synchronized_by="(\w+)"', member.log(member.log_start)))[-1]
    print(f"back by {way} after {time.monotonic() - begin:.1f} s, with a peak of {member.memory('VmHWM'):.0f} MiB")
    return way


def miss_writes(ensemble, count):
    """Starts the ensemble with `count` values. Server 3 then misses more writes than the ring holds."""
    leader = ensemble.start([1, 2])
    ensemble.start([3])
    put(ensemble, leader, count, 0)
    wait_caught_up(ensemble, 3)
    ensemble.kill(3)
    put(ensemble, leader, BEYOND_RING, 1)
    return leader


@pytest.mark.parametrize("observers", [pytest.param((), id="new_leader"), pytest.param((3,), id="observer", marks=pytest.mark.full)])
def test_diff_from_the_log(observers, new_ensemble):
    ensemble = new_ensemble(config=PATIENT, observers=observers)
    miss_writes(ensemble, 1500)
    ensemble.shut_down(1, 2)
    ensemble.start([1, 2])
    assert returns_by(ensemble, 3) == "DIFF"
    check_values(ensemble, 3, BEYOND_RING, 1)


@pytest.mark.full
def test_a_long_diff_keeps_no_old_values(new_ensemble):
    ensemble = new_ensemble(config=PATIENT)
    leader = miss_writes(ensemble, 10_000)
    put(ensemble, leader, 8000, 2)
    assert returns_by(ensemble, 3) == "DIFF"
    # The leader shows what the allocator needs for this tree. The old values would add 0.8 times the data.
    assert ensemble[3].memory("VmHWM") < ensemble[leader].memory() + 0.3 * 10_000 * VALUE_BYTES / MIB
    check_values(ensemble, 3, 8000, 2)


@pytest.mark.full
def test_a_damaged_segment_leads_to_a_snapshot(new_ensemble):
    ensemble = new_ensemble(config=PATIENT | {"zoo.scrub.interval": 0})
    leader = miss_writes(ensemble, 1500)
    content = value(10, 1)[:40]
    (segment,) = (path for path in damage.used_segments(ensemble[leader].data_folder) if content in open(path, "rb").read())
    damage.flip_bit_in(segment, content)
    assert returns_by(ensemble, 3) == "SNAP"
    assert "cannot read the transaction log" in ensemble[leader].log()
    check_values(ensemble, 3, BEYOND_RING, 1)


@pytest.mark.full
@pytest.mark.apache
def test_an_apache_follower_gets_a_diff_from_the_log(new_ensemble):
    ensemble = new_ensemble(kinds=["zoo", "zoo", "apache"], config=PATIENT, jvm_flags=["-Xmx2g"])
    leader = miss_writes(ensemble, 4000)
    before = ensemble[leader].figures()
    ensemble.start([3], LONG_SECONDS)
    after = ensemble[leader].figures()
    assert [float(after[key]) - float(before[key]) for key in ("zk_diff_count", "zk_snap_count")] == [1, 0]
    assert "choosing between log and snapshot" in ensemble[leader].log()
    check_values(ensemble, 3, BEYOND_RING, 1)


@pytest.mark.full
def test_a_diff_of_many_small_writes(new_ensemble):
    ensemble = new_ensemble(config=PATIENT)
    leader, keys = ensemble.start([1, 2]), ["--keys", "1000000", "--data", "100"]
    ensemble.start([3])
    bench(ensemble, [leader], "set", *keys, "--prepare-only")
    wait_caught_up(ensemble, 3)
    last, before = ensemble.zxid(3), ensemble[3].memory()
    ensemble.kill(3)
    while ensemble.zxid(leader) - last < 500_000:
        bench(ensemble, [leader], "set", *keys, "--reuse", "--rate", "100000", "--warm-up", "0s", "--duration", "1s")
    print(f"missed {ensemble.zxid(leader) - last} writes, and had {before:.0f} MiB")
    assert returns_by(ensemble, 3) == "DIFF"
    assert "choosing between log and snapshot" in ensemble[leader].log(), "the ring still had the writes"
    wait_caught_up(ensemble, 3)
    assert ensemble[3].ask("hash").split()[-1:] == ensemble[leader].ask("hash").split()[-1:] != []


def fill(ensemble, leader, shape):
    if shape == "small_znodes":
        bench(ensemble, [leader], "set", "--keys", "2000000", "--data", "40", "--prepare-only")
    put(ensemble, leader, {"few_values": 1500, "values": 7000, "small_znodes": 10}[shape], 0)


@pytest.fixture
def tight(shape, kind, new_ensemble, cgroup, cleanup):
    """Returns a function that starts an ensemble with a large tree, and gives server 3 a limit of which it uses 70 %. The
    limit applies from that server's next start. Without a limit, only its peak is checked."""
    checks = []

    def start(config, first):
        ensemble = new_ensemble(config=config)
        member, relay = ensemble[3], ensemble.relay(3, 2)
        leader = ensemble.start(first)
        ensemble.start([identity for identity in ensemble.ids if identity not in first])
        fill(ensemble, leader, shape)
        wait_caught_up(ensemble, 3)
        used = member.memory()
        print(f"server 3 has {used:.0f} MiB")
        if kind == "key":
            member.keys["zoo.memory"] = f"{used / 0.7:.0f}m"
        elif kind == "group":
            member.launch = cgroup(int(used / 0.7 * MIB))
            cleanup.callback(member.kill)  # before its group is removed
        checks.append(lambda: member.memory("VmHWM") < used / 0.7)
        return ensemble, relay

    yield start
    assert all(check() for check in checks), "server 3 has needed too much memory"


@pytest.mark.parametrize("shape, kind", [("few_values", None), pytest.param("small_znodes", "key", marks=pytest.mark.full)])
def test_a_snapshot_replaces_the_tree_and_a_cut_loses_nothing(tight):
    ensemble, relay = tight(FORCED, [1, 2])
    member = ensemble[3]
    ensemble.kill(3)
    assert returns_by(ensemble, 3) == "SNAP"
    assert int(member.four_letters("lgif").split()[-1]) >= 1 << 32, "lgif names the snapshot from before"
    count = int(member.figures()["zk_znode_count"])
    relay.bytes_max = 0.9 * int(member.figures()["zk_approximate_data_size"])
    ensemble.kill(3)
    ensemble.spawn([3])
    ensemble.wait("the transfer fails", lambda: "reloading the old data" in member.log(member.log_start), LONG_SECONDS)
    assert relay.has_cut_short
    # Server 3 has the highest id, so it now leads, and sends its reloaded tree to server 1.
    ensemble.kill(2)
    assert ensemble.wait_settled(LONG_SECONDS) == 3
    assert int(ensemble[1].figures()["zk_znode_count"]) == count
    check_values(ensemble, 1, 10, 0)
    assert "still reads the old tree" not in member.log()


@pytest.mark.full
@pytest.mark.cgroups
def test_a_start_without_enough_memory_says_so_and_harms_nothing(cgroup, start_server):
    server = start_server(CONFIG)
    put([server], 0, 3000, 0)
    server.stop()
    server.launch = cgroup(260 * MIB)
    server.spawn()
    server.signals.add(signal.SIGKILL)  # the kernel sends it
    server.wait_ended()
    assert "raise its memory limit" in server.log(server.log_start)
    server.launch = ()
    server.start()
    with Client(server) as client:
        assert client.get("/2999").data == value(2999, 0)


@pytest.mark.full
@pytest.mark.cgroups
@pytest.mark.parametrize("shape, kind", [("values", "group")])
def test_a_truncation_replaces_the_tree(tight):
    ensemble, _ = tight(CONFIG, [1, 3])
    member = ensemble[3]
    for identity in (1, 2):
        wait_caught_up(ensemble, identity)
    with Client(member) as client:
        ensemble.pause(1, 2)
        client.push(Op.CREATE, create_body("/never-committed", b"", OPEN, 0))
        ensemble.wait("the leader logs the write", lambda: member.has_on_disk(b"/never-committed", "log.*"))
        ensemble.kill(1, 2, 3)
        client.drop()
    ensemble.start([1, 2], LONG_SECONDS)
    returns_by(ensemble, 3)
    assert "truncated the log at the leader's request" in member.log(member.log_start)
    assert not with_client(ensemble, 3, lambda client: client.exists("/never-committed"))
    check_values(ensemble, 3, 10, 0)
    assert "still reads the old tree" not in member.log()


def test_an_empty_member_stores_the_leaders_compressed_frames_and_starts_from_them(new_ensemble):
    ensemble = new_ensemble(config=CONFIG)
    leader = ensemble[ensemble.start([1, 2])]
    values = {f"/{number}": b"value %d " % number * (number % 40) for number in range(5000)}
    with Client(leader) as owner:
        assert all(answer.err == OK for answer in owner.ask_all(Op.CREATE, [create_body(*each, OPEN, 0) for each in values.items()]))
        assert owner.create("/ephemeral", flags=1).err == OK
        ensemble.start([3])
        member = ensemble[3]
        (snapshot,) = damage.data_files(member.data_folder, "snapshot.")
        # A snapshot that hurries leaves such short records plain, if this member encodes them itself.
        assert any(streams(snapshot.read_bytes()))
        ensemble.kill(3)
        ensemble.start([3])
        assert damage.data_files(member.data_folder, "snapshot.") == [snapshot] and member.log().count("installing snapshot") == 1
        with Client(member) as client:
            assert {path: client.get(path).data for path in list(values)[::50]} == dict(list(values.items())[::50])
            assert client.exists("/ephemeral") and member.mntr()["zk_znode_count"] == leader.mntr()["zk_znode_count"]
