"""The server moves no byte that it need not. All figures are counts of an emulated cloud volume."""

import collections
import os

import pytest

from tests.system.faults.helpers import MIB
from tests.system.lib.bench import bench, writes, writing
from tests.system.lib.client import OK, Client
from tests.system.lib.wait import holds_for, wait_for

pytestmark = pytest.mark.volume


@pytest.mark.full
def test_large_values_are_moved_about_once(new_volume, start_server):
    """The tree has 100 MB, and the count covers four whole intervals between snapshots."""
    disk, size = new_volume(8192), 100_000
    server = start_server({"dataDir": disk.folder / "data"})
    load = ("--connections", 16, "--outstanding", 4, "--data", size, "--keys", 1000)
    bench([server], "set", *load, "--prepare-only")

    def counts_after(snapshots):
        wait_for(f"{snapshots} snapshots", lambda: int(server.mntr()["zk_cnt_snapshottime"]) >= snapshots, 900, every=0.1)
        return disk.counts(), writes(server)

    with writing([server], *load, "--reuse"):
        (before, first), (after, last) = counts_after(1), counts_after(5)
    moved = after - before
    cost = (moved.written_bytes + moved.read_bytes) / (last - first) / size
    print(f"{cost:.2f} bytes per byte")
    assert cost <= 1.3


@pytest.mark.fallback
def test_without_syncs_writes_do_not_wait_for_the_volume(new_volume, start_server):
    disk = new_volume(256)
    server = start_server({"dataDir": disk.folder / "data", "forceSync": "no"})
    assert "refuses O_DIRECT" not in server.log()
    client, folder = Client(server), disk.folder / "data/zoo-1"

    def write(count):
        assert [client.set("/", b"%d" % number).err for number in range(count)] == [OK] * count

    write(1)
    # Creating a file waits for the journal.
    names = ("log.marker", "has-log", "log.0000000000000002")
    wait_for("the log's files exist", lambda: all((folder / name).exists() for name in names))
    counts = collections.deque(maxlen=10)
    wait_for("the volume is idle", lambda: counts.append(disk.counts()) or counts.count(counts[0]) == 10, every=0.1)
    before = disk.counts()
    write(300)
    assert (disk.counts() - before).writes < 150
    with disk.stalled():
        # Each pause lets the idle log begin a sync.
        for _ in range(3):
            write(20)
            holds_for("the server serves", server.serves, 0.3)
    write(500)
    server.kill()
    server.start()
    assert Client(server).get("/").data == b"499"


def test_a_stop_does_not_read_the_log(new_volume, start_server):
    disk = new_volume(2048)
    server = start_server({"dataDir": disk.folder / "data"})
    with Client(server) as client:
        assert {client.set("/", os.urandom(1_000_000)).err for _ in range(40)} == {OK}
    before = disk.counts()
    assert server.stop()[0] == 0
    assert (disk.counts() - before).read_bytes < 8 * MIB
