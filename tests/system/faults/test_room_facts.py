"""The rule for room acts only on facts that still hold."""

import errno
import itertools
import os
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, away, spans, wait_archived, write
from tests.system.faults.helpers import MIB
from tests.system.faults.test_room import check_never_full, overwrite
from tests.system.lib.client import OK, SYSTEM_ERROR, Client
from tests.system.lib.damage import data_files, flip_bit
from tests.system.lib.disks import SMALL_SEGMENTS, Promises, fill, give_room
from tests.system.lib.frames import OPEN, Op, create_body
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.mounts


def limit_inodes(folder, count):
    subprocess.run(["mount", "-o", f"remount,nr_inodes={count}", folder], check=True)


def use_up_inodes(folder):
    for number in itertools.count():
        try:
            Path(folder, f"other-{number}").touch()
        except OSError as error:
            assert error.errno == errno.ENOSPC
            return


def write_in_time(server, count):
    """Like `overwrite`, but repeats a write that is refused."""
    value = os.urandom(100_000)
    with Client(server) as client:
        for _ in range(count):
            wait_for("the write", lambda: client.set("/value0", value).err == OK)


def test_older_snapshots_stay_if_the_newest_has_rotted_since_the_start(start_server, mount):
    disk = mount("tmpfs", 200)
    server = start_server({"dataDir": disk, "snapCount": 200})
    wait_for("three snapshots", lambda: overwrite(server, 100, 10_000, 10, 100) or len(data_files(disk, "snapshot.")) >= 3)
    server.stop()
    server.keys["snapCount"] = 100_000
    server.start()
    flip_bit(newest := data_files(disk, "snapshot.")[-1], 500_000)

    def is_settled():
        """While the disk fills, a new snapshot may still fit, and replace the damaged one before that is read."""
        return newest.name in server.log(server.log_start).partition("ERROR")[2] or data_files(disk, "snapshot.")[-1] > newest

    wait_for("the damage is found or replaced", lambda: fill(disk, is_exact=False) or is_settled())
    server.kill()
    give_room(disk)
    server.start()
    with Client(server) as client:
        assert len(client.get("/value99").data) == 10_000


def test_a_shortage_that_has_passed_costs_no_part_of_the_archive(start_server, mount, tmp_path):
    disk, store = mount("tmpfs", 600), tmp_path / "link"
    (tmp_path / "archive").mkdir()
    store.symlink_to("archive")
    server = start_server(SMALL_SEGMENTS | archiving(store) | {"dataDir": disk})
    with Client(server) as client:
        assert client.create("/value0").err == OK
        limit_inodes(disk, 100)
        wait_for("a refusal", lambda: use_up_inodes(disk) or client.set("/value0", os.urandom(900_000)).err == SYSTEM_ERROR, every=0)
    wait_for("the cause is named", lambda: "inodes_low" in server.mntr().get("zk_health_warnings", "") and "df -i" in server.log())
    limit_inodes(disk, 10_000)
    write_in_time(server, 10)
    wait_archived(server, write(server))
    with away(store):
        overwrite(server, 200, 900_000)
    wait_archived(server, write(server))
    assert len(spans(store)) == 1
    wait_for("the warning ends", lambda: "inodes_low" not in server.mntr().get("zk_health_warnings", ""))


@pytest.mark.full
@pytest.mark.btrfs
def test_two_folders_of_one_pool_share_its_space(start_server, mount):
    """The tree has 40 MB, and the pool has room for almost six snapshots."""
    disk = mount("btrfs", 230)
    for name in ("data", "log"):
        subprocess.run(["btrfs", "subvolume", "create", f"{disk}/{name}"], check=True, capture_output=True)
    server = start_server({"dataDir": f"{disk}/data", "dataLogDir": f"{disk}/log"})
    overwrite(server, 400, 100_000, 1, 400)
    write_in_time(server, 5600)


def test_a_tree_of_acls_has_room_for_its_snapshots(start_server, mount):
    """The volume has the guide's smallest size, and the ACLs are nearly all of a snapshot's 16 MiB."""
    server = start_server({"dataDir": mount("tmpfs", 8 * 16 + 64)})

    def znode(number):
        return create_body(f"/{number}", b"", [(31, "digest", f"{user}-{number}:{'A' * 500}") for user in range(30)] + OPEN, 0)

    with Client(server) as client:
        assert {answer.err for answer in client.ask_all(Op.CREATE, list(map(znode, range(1000))), 20)} == {OK}
    overwrite(server, 4000, MIB // 8, 100)
    check_never_full(server)


def test_readers_connect_however_long_the_disk_is_full(start_server, mount):
    disk = mount("tmpfs", 64)
    server = start_server(SMALL_SEGMENTS | {"dataDir": disk})
    server.data_folder = disk
    promises, writer = Promises(), Client(server)
    assert promises.write(writer) == OK
    fill(disk)
    promises.write_until_refused(writer)
    for _ in range(1500):
        with Client(server) as reader:
            assert reader.exists("/n1")
    late, idle = Client(server), Client(server)
    assert late.create("/lock", flags=1).err == SYSTEM_ERROR
    give_room(disk)
    wait_for("the late session writes", lambda: late.create("/lock", flags=1).err == OK)
    wait_for(
        "the idle session is logged", lambda: server.has_on_disk(idle.session.to_bytes(8, signed=True)) and promises.write(writer) == OK
    )
    server.kill()
    server.start()
    assert Client(server, **idle.ticket()).exists("/n1")
    with Client(server, **late.ticket()) as again:
        assert again.exists("/lock")["ephemeralOwner"] == late.session
    promises.check(server)
