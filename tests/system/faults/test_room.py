"""With the default settings, the server's own files never fill a volume that is large enough for its tree."""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.faults.helpers import MIB
from tests.system.lib.bench import bench, writes, writing
from tests.system.lib.client import OK, SYSTEM_ERROR, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import data_files, used_segments
from tests.system.lib.disks import fill
from tests.system.lib.ensemble import SAMPLE_CONFIG
from tests.system.lib.frames import OPEN, Op, create_body, set_data_body, string
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

pytestmark = pytest.mark.mounts

BLOCK = 4096
PATIENCE = 900
HUGE_REQUESTS = {"jute.maxbuffer": 512 * MIB}
full = pytest.mark.full


def overwrite(server, count, size, window=1, znodes=1):
    """Overwrites znodes in turn, with `window` writes in flight. None may be refused."""
    value, paths = os.urandom(size), [f"/value{number}" for number in range(znodes)]
    with Client(server) as client:
        for path in paths:
            client.create(path)
        for start in range(0, count, 200):
            bodies = [set_data_body(paths[number % znodes], value, -1) for number in range(start, min(count, start + 200))]
            assert {response.err for response in client.ask_all(Op.SET_DATA, bodies, window)} == {OK}, f"after {start} writes"


def fill_beside_two_segments(disk):
    wait_for("the next segment", lambda: len(data_files(disk, "log.")) > 1)
    fill(disk)


def wait_caught_up(ensemble, missed):
    """Member 1 shows a write before its log has room for it. Until then, it may still leave its leader for a snapshot."""

    def has_all():
        figures = re.findall(r"(?m)^last_(?:committed_)?log_idx\t(\d+)", ensemble[1].ask("lgif"))
        return len(figures) == 2 and min(map(int, figures)) >= missed and ensemble[1].mode()

    ensemble.wait("the member has caught up", has_all)


def check_never_full(*servers):
    for server in servers:
        assert not re.findall(".*(?:disk is full:|disk space for the retained|no disk space|snapshot failed).*", server.log()), server.name


@pytest.mark.parametrize(
    ("megabytes", "count", "size", "window", "znodes"),
    [
        pytest.param(64, 20_000, 100, 1, 1, id="heartbeats"),
        pytest.param(64, 3000, 100_000, 100, 1, id="pipelined"),
        # The guide's smallest volume: eight snapshots and 64 MiB.
        pytest.param(8 * 24 + 64, 5000, MIB // 8, 100, 8 * 24, id="smallest"),
        pytest.param(512, 2500, 400_000, 1, 1, id="large", marks=full),
    ],
)
def test_writes_of_many_times_the_volume(start_server, mount, megabytes, count, size, window, znodes):
    server = start_server({"dataDir": mount("tmpfs", megabytes)})
    overwrite(server, count, size, window, znodes)
    check_never_full(server)
    server.kill()
    server.start()
    with Client(server) as client:
        assert len(client.get("/value0").data) == size


@pytest.mark.parametrize(("snapshots", "log"), [(200, 4 * 20 + 64), (4 * 20 + 8, 1000)])
def test_log_on_its_own_volume(start_server, mount, snapshots, log):
    """The tree has 20 MiB. The log's volume need not have room for snapshots."""
    server = start_server({"dataDir": mount("tmpfs", snapshots), "dataLogDir": mount("tmpfs", log)})
    overwrite(server, 8 * log * 2, MIB // 8, 100, 8 * 20)
    check_never_full(server)


@pytest.mark.parametrize(
    ("megabytes", "count", "znodes"), [pytest.param(64, 3000, 1, id="tiny"), pytest.param(12 * 23 + 64, 6000, 240, id="large", marks=full)]
)
def test_members_share_a_volume(new_ensemble, mount, megabytes, count, znodes):
    disk = mount("tmpfs", 3 * megabytes)
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={number: f"{disk}/{number}" for number in (1, 2, 3)})
    ensemble.start()
    overwrite(ensemble[ensemble.leader()], count, 100_000, 8, znodes)
    check_never_full(*ensemble.members.values())


@pytest.mark.parametrize("way", ["killed", "paused"])
def test_a_member_that_has_missed_more_than_its_volume_takes_rejoins(new_ensemble, mount, way):
    """The leader still has all those writes in memory."""
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={1: mount("tmpfs", 64)})
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    overwrite(leader, 200, 100_000)
    ensemble.kill(1) if way == "killed" else ensemble.pause(1)
    overwrite(leader, 600, 100_000, 8)
    ensemble.start([1]) if way == "killed" else ensemble.resume(1)
    missed = ensemble.zxid(leader.identity)
    wait_caught_up(ensemble, missed)
    overwrite(ensemble[1], 1000, 100_000)
    check_never_full(ensemble[1])


def test_a_member_that_has_received_more_than_its_volume_takes_rejoins(new_ensemble, mount):
    """Another program has filled the volume, so the records pile up in memory until the member leaves its leader."""
    disk = mount("tmpfs", 64)
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={1: disk})
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    fill(disk)
    wait_for("the member leaves", lambda: overwrite(leader, 100, 100_000, 8) or "stopped following" in ensemble[1].log(), every=0)
    wait_for("the reload", lambda: "reloaded the data from disk" in ensemble[1].log())
    missed = ensemble.zxid(leader.identity)
    assert "disk space is available again" not in ensemble[1].log()
    Path(disk, "ballast").unlink()
    wait_caught_up(ensemble, missed)
    overwrite(ensemble[1], 1000, 100_000)
    with Client(ensemble[1]) as own, Client(leader) as other:
        assert own.get("/value0").data == other.get("/value0").data


def test_the_writes_after_a_snapshot_do_not_fill_the_volume_for_good(new_ensemble, mount):
    """A stall in the middle of a synchronization lets them pile up, and the member takes no snapshot until it serves."""
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={1: mount("tmpfs", 8 * 5 + 64)})
    leader = ensemble[ensemble.start([2, 3])]
    overwrite(leader, 1000, 100_000, 8, 50)
    ensemble[1].spawn()
    wait_for("the snapshot arrives", lambda: "installing snapshot" in ensemble[1].log(), every=0)
    ensemble.pause(1)
    overwrite(leader, 1200, 100_000, 8, 50)
    ensemble.resume(1)
    missed = ensemble.zxid(leader.identity)
    wait_caught_up(ensemble, missed)
    overwrite(ensemble[1], 1000, 100_000, 1, 50)
    assert "no disk space for the leader's snapshot" not in ensemble[1].log()


@pytest.mark.parametrize("znodes", [1, 200], ids=["grown since", "grown before"])
def test_a_member_takes_the_log_if_the_leaders_snapshot_does_not_fit(new_ensemble, mount, znodes):
    """The quorum needs it. Its volume has room for the missed writes, but not for a snapshot of 20 MB."""
    disk = mount("tmpfs", 3000)
    ensemble = new_ensemble(config=SAMPLE_CONFIG | {"preAllocSize": 16384}, folders={1: disk})
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    overwrite(ensemble[1], 560, 100_000, 8, znodes)
    wait_for("the next segment", lambda: len(data_files(disk, "log.")) > len(used_segments(disk)))
    ensemble.stop(1)
    overwrite(leader, 240, 100_000, 8, 200)
    with open(Path(disk, "ballast"), "wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(disk).free - 15 * MIB)
    ensemble.kill(2)
    ensemble.start([1])
    overwrite(leader, 100, 100)


@pytest.mark.parametrize("missed_writes", [300, 1000], ids=["DIFF", "SNAP"])
def test_a_member_gives_up_its_older_snapshots_to_rejoin(new_ensemble, mount, missed_writes):
    """A burst can fill a follower's volume with its own files. Here the ballast takes what they leave, and stays."""
    disk = mount("tmpfs", 8 * 5 + 64)
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={1: disk})
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    for _ in range(10):
        overwrite(ensemble[1], 100, 100_000, 1, 50)
    ensemble.kill(1)
    # The kill may have interrupted a snapshot or a purge. A start would get space from their files.
    assert zoo_server("purge", ensemble[1].config_file, "-n", "3").returncode == 0
    for leftover in [*Path(disk).rglob("*.tmp"), *Path(disk).rglob("*.purged")]:
        leftover.unlink()
    assert len(data_files(disk, "snapshot.")) == 3
    overwrite(leader, missed_writes, 100_000, 8, 50)
    fill(disk)
    ensemble[1].spawn()
    missed = ensemble.zxid(leader.identity)
    wait_caught_up(ensemble, missed)
    assert re.search("WARN .*too little disk space for the retained snapshots", ensemble[1].log())
    with Client(ensemble[1]) as own, Client(leader) as other:
        assert all(own.get(f"/value{number}").data == other.get(f"/value{number}").data for number in range(50))


def test_full_followers_do_not_end_reads(new_ensemble, mount):
    """Their logs are all the space that they have, and the tree has outgrown the free space since their last snapshot."""
    disks = {number: mount("tmpfs", 100) for number in (1, 2)}
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders=disks)
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    term, value = ensemble.term(), os.urandom(500_000)
    with Client(leader) as client:
        for disk in disks.values():
            fill_beside_two_segments(disk)
            os.truncate(Path(disk, "ballast"), Path(disk, "ballast").stat().st_size - MIB)
        assert {client.create(f"/{number}", value).err for number in range(8)} == {OK}
        assert {client.set("/0", value).err for _ in range(40)} == {OK, SYSTEM_ERROR}
    for member in 50 * list(ensemble.members.values()):
        with Client(member) as reader:
            assert reader.get("/7").data == value
    assert ensemble.term() == term


def test_readers_connect_however_long_the_followers_are_full(new_ensemble, mount):
    disks = {number: mount("tmpfs", 100) for number in (1, 2)}
    ensemble = new_ensemble(config=SAMPLE_CONFIG | {"autopurge.purgeInterval": 0}, folders=disks)
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    term, readers = ensemble.term(), [Client(member) for member in ensemble.members.values()]
    for disk in disks.values():
        fill_beside_two_segments(disk)
    wait_for("a refusal", lambda: readers[0].set("/", os.urandom(500_000)).err == SYSTEM_ERROR, every=0)
    for member in 500 * list(ensemble.members.values()):
        with Client(member) as new:
            assert all(reader.exists("/") for reader in [*readers, new])
    assert all(reader.ask(Op.SYNC, string("/")).err == OK for reader in readers)
    idle = [Client(member) for member in ensemble.members.values()]
    for disk in disks.values():
        Path(disk, "ballast").unlink()
    wait_for("a write", lambda: readers[0].set("/", b"").err == OK)
    for client in idle:
        wait_for(
            "the leader knows the session", lambda client=client: f"{client.session:#x}" in leader.ask("dump").partition("Connections")[0]
        )
    assert all(Client(ensemble[2], **client.ticket()).exists("/") for client in idle)
    assert Client(leader).exists("/") and ensemble.term() == term


def test_writes_in_flight_leave_the_followers_room_for_sessions(new_ensemble, mount):
    """The followers have not seen a full disk when the writes arrive. With one shard, fair shares would keep those few."""
    disks = {number: mount("tmpfs", 100) for number in (1, 2)}
    ensemble = new_ensemble(config=SAMPLE_CONFIG | {"zoo.failover": "60s", "zoo.fairShare": 0}, folders=disks)
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    term, value, clients = ensemble.term(), os.urandom(500_000), [Client(leader) for _ in range(50)]
    for disk in disks.values():
        fill_beside_two_segments(disk)
    ensemble.pause(1, 2)
    for number, client in enumerate(clients):
        client.push(Op.CREATE, create_body(f"/{number}", value, OPEN, 0))
    ensemble.resume(1, 2)
    assert {client.take().err for client in clients} == {OK, SYSTEM_ERROR}
    for member in ensemble.members.values():
        with Client(member) as reader:
            assert reader.exists("/")
    assert ensemble.term() == term


@full
@pytest.mark.btrfs
def test_writes_of_many_times_a_quota(start_server, mount):
    """The file system shows far more free space. The tree has 10 MB."""
    disk = mount("btrfs", 4096)
    for command in ("quota", "enable", disk), ("subvolume", "create", f"{disk}/data"), ("qgroup", "limit", "300M", f"{disk}/data"):
        subprocess.run(["btrfs", *command], check=True, capture_output=True)
    server, value = start_server({"dataDir": f"{disk}/data"}), os.urandom(100_000)
    overwrite(server, 100, len(value), 1, 100)
    with Client(server) as client:
        for number in range(6000):
            wait_for("the write", lambda number=number: client.set(f"/value{number % 100}", value).err == OK)


def test_writes_on_a_file_system_without_a_size(start_server, mount):
    """ramfs shows neither a size nor free space. That is no reason for short segments, or for giving up files."""
    disk = mount("ramfs")
    server = start_server({"dataDir": disk})
    overwrite(server, 200, 100_000)
    check_never_full(server)
    assert max(Path(file).stat().st_size for file in data_files(disk, "log.")) == 64 * MIB


def test_members_with_full_disks_are_ready_for_the_chart(new_ensemble, mount):
    """A pod that is not ready leaves its Services, and volumes of one size fill together."""
    probe = re.search('"(/health/ready[^"]*)"', Path(ROOT, "src/deploy/helm/zoo-server/templates/statefulset.yaml").read_text())[1]
    config = SAMPLE_CONFIG | {"autopurge.purgeInterval": 0}
    ensemble = new_ensemble(config=config, folders={number: mount("tmpfs", 24) for number in (1, 2, 3)})
    for member in ensemble.members.values():
        member.keys |= admin_keys()
    with Client(ensemble[ensemble.start()]) as client:
        wait_for("a refusal", lambda: client.set("/", os.urandom(100_000)).err == SYSTEM_ERROR, every=0)
    for member in ensemble.members.values():
        wait_for("the state", lambda member=member: fetch(member, probe).json()["state"] == "disk_full")
        assert fetch(member, probe).status == 200


def test_an_archive_that_is_away_gives_way(start_server, mount, tmp_path):
    """The log is kept for the archive only while there is room."""
    store = tmp_path / "store"
    store.mkdir()
    server = start_server({"dataDir": mount("tmpfs", 256), "zoo.backup.store": store, "zoo.backup.interval": "1s"})
    overwrite(server, 1, 100)
    wait_for("the archive has begun", lambda: any(store.iterdir()))
    store.rename(tmp_path / "away")
    store.touch()
    overwrite(server, 6000, MIB // 8, 100, 8 * 20)
    check_never_full(server)


def test_purging_is_turned_off_and_on(new_server, mount):
    """The operator is told how the log grows. Once the volume is full, removing the key is enough."""
    disk = mount("tmpfs", 64)
    server = new_server({"dataDir": disk, "autopurge.purgeInterval": 0})
    server.start()
    check = zoo_server("run", server.config_file, "--check")
    assert check.returncode == 0 and "340 MiB a day" in check.stdout + check.stderr and "340 MiB a day" in server.log()
    with Client(server) as client:
        wait_for("a refusal", lambda: client.set("/", os.urandom(100_000)).err == SYSTEM_ERROR, every=0)
    assert not data_files(disk, "snapshot."), "without purging, more snapshots would only take space"
    server.stop()
    del server.keys["autopurge.purgeInterval"]
    server.start()

    def accepts_write():
        with Client(server) as client:
            return client.set("/", os.urandom(100_000)).err == OK

    wait_for("a write", accepts_write)
    overwrite(server, 2000, 100_000)


def test_high_limits_reserve_nothing(start_server, mount):
    keys = "globalOutstandingLimit maxCnxns maxClientCnxns commitLogCount snapCount snapSizeLimitInKb maxResponseCacheSize"
    disks = [mount("tmpfs", 4096), mount("tmpfs", 4096)]
    high = HUGE_REQUESTS | dict.fromkeys(keys.split(), 1 << 30)
    servers = [start_server({"dataDir": disks[0]}), start_server({"dataDir": disks[1]} | high)]
    for server, disk in zip(servers, disks):
        overwrite(server, 20, 100)
        wait_for("the next segment", lambda disk=disk: len(data_files(disk, "log.")) == 2)
        assert shutil.disk_usage(disk).used < 129 * MIB
    usual, raised = (int(open(f"/proc/{server.pid}/statm").read().split()[1]) * BLOCK for server in servers)
    assert raised < usual + 16 * MIB


@pytest.mark.parametrize("members", [1, 3])
def test_a_long_write_gets_its_segment_or_is_refused_alone(new_ensemble, start_server, mount, members):
    """Segments have about 8 MiB here. In the ensemble, only the followers have small volumes, and one has the client."""
    if members == 1:
        servers = [start_server(HUGE_REQUESTS | {"dataDir": mount("tmpfs", 128)})]
    else:
        ensemble = new_ensemble(config=SAMPLE_CONFIG | HUGE_REQUESTS, folders={number: mount("tmpfs", 128) for number in (1, 2)})
        assert ensemble.start([2, 3]) == 3
        ensemble.start([1])
        servers = sorted(ensemble.members.values(), key=lambda member: member.mode())
    value = os.urandom(20 * MIB)
    with Client(servers[0]) as client:
        assert client.create("/long", value).err == OK
        assert client.create("/longer", os.urandom(70 * MIB)).err == SYSTEM_ERROR
        assert client.create("/short").err == OK
    assert "half of the free disk space" in servers[-1].log()
    for server in servers:
        server.kill()
        server.start()
        with Client(server) as client:
            client.sync()
            assert client.get("/long").data == value and client.get("/longer").data is None


@full
@pytest.mark.ext4
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("megabytes", "size", "window", "znodes"), [pytest.param(256, 100, 1, 1, id="lone"), pytest.param(2048, MIB // 8, 16, 1024, id="large")]
)
def test_an_ensemble_writes_five_times_its_volumes(new_ensemble, mount, megabytes, size, window, znodes):
    """A follower is paused twice: briefly, and until the leader has dropped it."""
    ensemble = new_ensemble(config=SAMPLE_CONFIG, folders={number: f"{mount('ext4', megabytes)}/data" for number in (1, 2, 3)})
    ensemble.start()
    term, leader = ensemble.term(), ensemble[ensemble.leader()]
    follower = next(number for number in ensemble.ids if number != leader.identity)
    count = 5 * megabytes * MIB // max(size, BLOCK)
    with ThreadPoolExecutor() as pool:
        load = pool.submit(overwrite, leader, count, size, window, znodes)

        def wait(what, condition):
            wait_for(what, lambda: load.done() or condition(), PATIENCE, every=0.1)

        for begin, end in (0.2, 0.22), (0.4, 0.7):
            wait("the writes go on", lambda begin=begin: writes(leader) > begin * count)
            ensemble.pause(follower)
            wait("the writes go on without the follower", lambda end=end: writes(leader) > end * count)
            ensemble.resume(follower)
        load.result()
    ensemble.wait_settled()
    assert ensemble.term() == term
    check_never_full(*ensemble.members.values())


def planned_bytes(row):
    """The last cell of this row of the plan in "Sizing"."""
    guide = Path(ROOT, "src/guide/operate/sizing.md").read_text()
    return float(re.search(rf"^\| {re.escape(row)} \|.* ([\d.]+) GB \|$", guide, re.MULTILINE)[1]) * 1e9


@full
@pytest.mark.quiet
@pytest.mark.parametrize(
    ("row", "connections", "outstanding", "size", "znodes"),
    [
        ("A small tree; one write at a time", 1, 1, 100, 100),
        ("A small tree; pipelined writes", 32, 32, 100, 100),
        ("A million znodes; pipelined writes", 32, 32, 100, 1_000_000),
        ("1,000 znodes of 100 KB", 16, 4, 100_000, 1000),
    ],
)
def test_the_plan_of_the_guide(start_server, mount, row, connections, outstanding, size, znodes):
    """The largest use of the disk is within the plan, and not far below it."""
    disk = mount("tmpfs", 16 << 10)
    server, load = start_server({"dataDir": disk}), ("--connections", connections, "--outstanding", outstanding, "--data", size)
    bench([server], "set", *load, "--keys", znodes, "--prepare-only")
    uses, last = [], int(server.mntr()["zk_cnt_snapshottime"]) + 8

    def has_ended():
        uses.append(shutil.disk_usage(disk).used)
        return int(server.mntr()["zk_cnt_snapshottime"]) >= last and len(uses) > 500

    with writing([server], *load, "--keys", znodes, "--reuse"):
        wait_for("eight snapshots", has_ended, PATIENCE)
    print(f"{row}: at most {max(uses) / 1e9:.2f} GB")
    assert planned_bytes(row) / 2 < max(uses) <= planned_bytes(row)
