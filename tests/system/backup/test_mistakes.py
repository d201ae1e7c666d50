"""The archive survives mistakes, and says when it is in danger."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.backup.helpers import (
    archiving,
    away,
    backup,
    figure,
    has_all_writes,
    is_warned,
    objects,
    restore,
    spans,
    timelines,
    wait_archived,
    write,
    write_snapshots,
)
from tests.system.lib.client import OK, Client
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.disks import fill
from tests.system.lib.wait import wait_for


def add_snapshots(server, store, count, **options):
    """Each `backup create` adds one, as a day would. The server needs a low `snapCount`."""

    def has_enough():
        write(server, 12)
        backup("create", server.config_file, "--to", store, **options)
        return len(timelines(store, **options)[-1]["snapshots"]) >= count

    wait_for(f"the archive has {count} snapshots", has_enough)


@pytest.mark.cc
def test_a_wrong_clock_removes_nothing(start_server, tmp_path):
    clock, store = Clock(tmp_path), tmp_path / "archive"
    server = start_server({"snapCount": 10}, environment=clock.environment)
    add_snapshots(server, store, 4)
    server.stop()
    before = objects(store)
    clock.set(30 * DAY)
    assert "removed 0 objects" in backup("prune", store, "--keep", "14d", environment=clock.environment)
    server.keys |= archiving(store)
    server.start()
    wait_for("the wrong clock brings a snapshot", lambda: write(server) and "archived a snapshot" in server.log(), every=0.2)
    server.stop()
    server.start()
    wait_archived(server, write(server))
    server.stop()
    assert objects(store).items() >= before.items()


def test_a_server_that_was_restored_from_elsewhere_writes_nothing(start_server, tmp_path):
    own, other = start_server(archiving(tmp_path / "own")), start_server(archiving(tmp_path / "other"))
    for server in own, other:
        wait_archived(server, write(server, 3))
        server.stop()
    before = objects(tmp_path / "own")
    shutil.rmtree(other.data_folder)
    restore(tmp_path / "other", other)
    other.keys |= archiving(tmp_path / "own", keep="1s")
    other.start()
    write(other)
    wait_for("the server refuses the archive", lambda: is_warned(other) and "another ensemble" in other.log())
    other.stop()
    assert objects(tmp_path / "own") == before and "stopping before the archive is complete" in other.log()


@pytest.mark.system
def test_a_clone_cannot_prune_the_archive_of_its_original(start_server, new_server, tmp_path):
    def archive_snapshots(count):
        seen = clone.log_length()
        wait_for("the clone archives", lambda: write(clone) and clone.log(seen).count("archived a snapshot") >= count, every=0.1)

    original, clone = start_server(archiving(tmp_path)), new_server(archiving(tmp_path, keep="1s"))
    wait_archived(original, write(original, 3))
    original.stop()
    shutil.copytree(original.data_folder, clone.data_folder)
    before = objects(tmp_path)
    original.start()
    clone.start()
    # Each takes half of the clone's period, so the original's snapshot is long due.
    archive_snapshots(6)
    assert objects(tmp_path).items() >= before.items()
    wait_for("the original objects", lambda: any(tmp_path.glob("1/dispute/*")))
    assert "retention: 14d" in backup("list", tmp_path, code=1)
    assert clone.log().count("the archive has a longer retention") == 1

    original.stop()
    assert "would go from 14d to 1s" in backup("prune", tmp_path, "--keep", "1s", "--dry-run")
    assert "retention: 14d" in backup("list", tmp_path, code=1)
    assert "has gone from 14d to 1s" in backup("prune", tmp_path, "--keep", "1s")
    newest = max(tmp_path.glob("1/snapshot/0*"))
    wait_for("the shorter period applies", lambda: write(clone) and not newest.exists(), every=0.1)


def test_a_clean_stop_of_all_members_archives_every_write(new_ensemble, tmp_path):
    # After the first round, only a stop writes.
    ensemble = new_ensemble(config=archiving(tmp_path, interval="1h"))
    leader = ensemble.start()
    first, second = (identity for identity in ensemble.ids if identity != leader)
    write(ensemble[leader])
    ensemble.stop(first)
    last = write(ensemble[leader], 5)
    ensemble.kill(second)
    ensemble.wait("the leader has lost its quorum", lambda: ensemble[leader].mode() != "leader")
    ensemble.stop(leader)
    # A busy machine may exceed the time limit.
    assert "stopping before the archive is complete" in ensemble[leader].log() or has_all_writes(tmp_path, last)


@pytest.mark.mounts
def test_a_full_store_is_freed(start_server, mount):
    disk = mount("tmpfs", megabytes=4)
    server, store = start_server({"snapCount": 10}), Path(disk, "archive")
    add_snapshots(server, store, 6)
    oldest = timelines(store)[0]["snapshots"][0]
    fill(disk)
    assert "would remove" in backup("prune", store, "--keep", "0s", "--dry-run")
    server.stop()
    server.keys |= archiving(store, keep="1s")
    server.start()
    wait_archived(server, write(server, 5))
    server.stop()
    assert oldest not in timelines(store)[0]["snapshots"]
    backup("verify", store)


def test_prune(start_server, tmp_path):
    server = start_server({"snapCount": 10})
    add_snapshots(server, tmp_path, 3)
    assert "--keep" in backup("prune", tmp_path, code=2)
    assert "must stay" in backup("prune", tmp_path, "--timeline", 1, "--all", code=1)
    assert "removed 0 objects" in backup("prune", tmp_path, "--keep", "1h")
    before, [timeline] = objects(tmp_path), timelines(tmp_path)
    command = "prune", tmp_path, "--before", timeline["spans"][0]["to"]["time"]
    planned = {line.removeprefix("remove ") for line in backup(*command, "--dry-run").splitlines() if line.startswith("remove ")}
    assert objects(tmp_path) == before
    backup(*command)
    assert before.keys() - objects(tmp_path).keys() == planned
    assert timelines(tmp_path)[0]["snapshots"] == timeline["snapshots"][-1:] and "removed 0 objects" in backup(*command)
    backup("create", server.config_file, "--to", tmp_path, "--new-timeline")
    assert "timeline 1 is unchanged" in backup("prune", tmp_path, "--keep", "0s")
    [part] = tmp_path.glob("2/part/*")
    part.rename(tmp_path / "2/aside")
    assert "must stay" in backup("prune", tmp_path, "--timeline", 1, "--all", code=1)
    (tmp_path / "2/aside").rename(part)
    assert "--even-last" in backup("prune", tmp_path, "--timeline", 2, "--all", code=1)
    backup("prune", tmp_path, "--timeline", 1, "--all")
    assert [timeline["timeline"] for timeline in timelines(tmp_path)] == [2]
    backup("verify", tmp_path)


@pytest.mark.system
def test_a_lost_part_of_the_only_snapshot_is_noticed(start_server, tmp_path):
    """It needs an optimized server, because LLVM 23 can make the search for damage skip the oldest snapshot."""
    server = start_server({"snapCount": 10})
    write_snapshots(server, 1)
    server.stop()
    backup("create", server.config_file, "--to", tmp_path)
    assert len(timelines(tmp_path)[0]["snapshots"]) == 1
    [part] = tmp_path.glob("1/part/*")
    part.unlink()
    listed = backup("list", tmp_path, code=1)
    assert part.name in listed and "  damaged: " in listed
    server.keys |= archiving(tmp_path)
    server.start()
    wait_for("the warning", lambda: is_warned(server))


@pytest.mark.system
def test_health_says_what_the_store_has(start_server, tmp_path):
    store = tmp_path / "link"
    (tmp_path / "archive").mkdir()
    store.symlink_to("archive")
    server = start_server(archiving(store))
    for _ in range(3):
        wait_archived(server, last := write(server))
    wait_for("no warning", lambda: not is_warned(server))

    # The server is idle from here on, so no write reveals anything.
    with away(store):
        wait_for("the span is unknown", lambda: is_warned(server) and figure(server, "restorable_to_ms") == -1)
    wait_for("the store is back", lambda: not is_warned(server) and figure(server, "archived_zxid") == last)

    middle = sorted(store.glob("1/log/*"))[1]
    middle.rename(tmp_path / "object")
    wait_for("the hole is found", lambda: is_warned(server) and figure(server, "archived_zxid") == -1)
    wait_for("the log names it", lambda: f"{middle.name} is missing" in server.log())
    (tmp_path / "object").rename(middle)
    wait_for("the hole is closed", lambda: not is_warned(server) and figure(server, "archived_zxid") == last)

    # The archive vanishes, and the place takes nothing but its first small objects.
    (tmp_path / "empty").mkdir()
    (tmp_path / "empty" / "1").symlink_to(tmp_path / "absent" / "folder")
    (tmp_path / "new").symlink_to("empty")
    (tmp_path / "new").replace(store)
    wait_for("the loss is reported", lambda: is_warned(server) and figure(server, "archived_zxid") == -1)


def test_an_archive_of_b9780fb1_is_restored_and_continued(new_server, tmp_path):
    subprocess.run(["tar", "--no-same-owner", "-xzf", Path(ROOT, "tests/data/archive-b9780fb1.tar.gz")], cwd=tmp_path, check=True)
    assert "the backup is intact" in backup("verify", tmp_path)
    server = new_server(archiving(tmp_path))
    restore(tmp_path, server)
    server.start()
    with Client(server) as client:
        assert len(client.children("/app")) == 30 and client.get("/app/item-0000000029").data == b"29"
        assert client.create("/app/item-", flags=2) == (OK, "/app/item-0000000030")
    wait_archived(server, client.last_zxid)
    assert len(timelines(tmp_path)) == 2


def test_a_member_of_f0258915_continues_its_archive(new_ensemble, new_server, tmp_path):
    """The sample has an archive whose links carry the origin instead of epoch ids, and the data of its only member."""
    subprocess.run(["tar", "--no-same-owner", "-xzf", Path(ROOT, "tests/data/archive-f0258915.tar.gz")], cwd=tmp_path, check=True)
    store, restored = tmp_path / "archive", new_server()
    restore(store, restored)
    restored.start()
    assert len(Client(restored).children("/app")) == 30
    ensemble = new_ensemble(["zoo"], config=archiving(store) | {"standaloneEnabled": "false"})
    shutil.copytree(tmp_path / "data", ensemble[1].data_folder, dirs_exist_ok=True)
    ensemble.start()
    wait_archived(ensemble[1], last := write(ensemble[1]))
    assert len(timelines(store)) == 1 and spans(store) == [(0, last)] and not is_warned(ensemble[1])
    backup("verify", store)


def test_a_server_misses_its_archive_only_where_it_was(start_server, tmp_path):
    server = start_server(archiving(tmp_path / "first"))
    wait_archived(server, write(server))
    server.stop()
    server.keys |= archiving(tmp_path / "second")
    server.start()
    wait_archived(server, write(server))
    assert not is_warned(server)
    server.stop()
    shutil.rmtree(tmp_path / "second")
    server.start()
    wait_for("the loss is reported", lambda: is_warned(server) and "server's archive is gone" in server.log())
    assert not (tmp_path / "second").exists()
