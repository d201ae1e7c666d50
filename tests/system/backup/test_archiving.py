"""`backup create`, `list` and `verify`, and continuous archiving into a directory."""

import os
import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import (
    archiving,
    away,
    backup,
    figure,
    has_all_writes,
    objects,
    restore,
    spans,
    timelines,
    wait_archived,
    write,
)
from tests.system.lib.client import Client
from tests.system.lib.wait import wait_for

MIB = 1 << 20


def test_create_backs_up_a_running_and_a_stopped_server(start_server, tmp_path):
    server, store = start_server({"snapCount": 20}), tmp_path / "new" / "archive"
    assert "no committed data" in backup("create", server.config_file, "--to", store, code=3)
    assert "--to" in backup("create", server.config_file, code=2) and not store.exists()
    first = write(server, 50)
    assert f"timeline 1 reaches {first:#x}" in backup("create", server.config_file, "--to", store)
    before = objects(store)
    last = write(server, 50)
    server.kill()
    backup("create", server.config_file, "--to", store)
    assert objects(store).items() > before.items(), "objects are only added"
    [(start, end)] = spans(store)
    assert start <= first and end == last
    assert f"to {last:#x} (20" in backup("list", store) and "the backup is intact" in backup("verify", store)

    damaged = sorted(store.glob("1/log/*"))[-1]
    damaged.write_bytes(damaged.read_bytes()[:-1])
    assert f"1/log/{damaged.name} is damaged" in backup("verify", store, code=1)
    assert f"1/log/{damaged.name} is damaged" in backup("list", store, code=1)


def test_create_continues_its_timeline_after_the_log_was_purged(start_server, tmp_path):
    server = start_server({"snapCount": 2, "preAllocSize": 64})
    write(server)
    backup("create", server.config_file, "--to", tmp_path)
    client, segment = Client(server), Path(server.data_folder, "zoo-1", "log.0000000000000001")
    wait_for("the log is purged", lambda: client.set("/", os.urandom(MIB - 1000)) and not segment.exists())
    assert "timeline 1 reaches" in backup("create", server.config_file, "--to", f"{tmp_path}/")
    assert "has a gap" in backup("list", tmp_path, code=1) and "has a gap" in backup("verify", tmp_path)


def test_bad_input_gets_an_error_and_changes_nothing(start_server, tmp_path):
    own, other = start_server(), start_server()
    write(own, 5)
    write(other, 9)
    for command, code in (("list", 3), ("verify", 1)):
        assert "not an archive" in backup(command, tmp_path / "absent", code=code)
        assert "s3://BUCKET/PREFIX" in backup(command, "https://example.invalid/zk", code=2)
    (tmp_path / "notes.txt").write_text("mine")
    assert "it has notes.txt" in backup("create", own.config_file, "--to", tmp_path, code=1)
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]

    store = tmp_path / "archive"
    backup("create", own.config_file, "--to", store)
    before = objects(store)
    assert "belongs to another ensemble" in backup("create", other.config_file, "--to", store, code=1)
    other.stop()
    other.keys |= archiving(store)
    other.start()
    wait_for("the server reports the foreign archive", lambda: "belongs to another ensemble" in other.log())
    assert objects(store) == before

    backup("create", other.config_file, "--new-timeline")
    last = write(other)
    wait_archived(other, last)
    assert len(timelines(store)) == 2 and spans(store)[-1][1] == last


def test_create_takes_only_what_a_member_knows_to_be_committed(new_ensemble, tmp_path):
    ensemble = new_ensemble()
    ensemble.start()
    last = write(ensemble[1], 5)
    wait_for("all members have the writes", lambda: all(ensemble.zxid(each) == last for each in ensemble.ids))
    backup("create", ensemble[1].config_file, "--to", tmp_path / "running")
    ensemble.stop(2)
    backup("create", ensemble[2].config_file, "--to", tmp_path / "stopped")
    assert has_all_writes(tmp_path / "running", last) and has_all_writes(tmp_path / "stopped", last)
    ensemble.wait_settled()
    last = write(ensemble[3], 5)
    ensemble.kill(1, 3)
    assert "cannot tell if it is committed" in backup("create", ensemble[3].config_file, "--to", tmp_path / "crashed", code=1)
    assert spans(tmp_path / "crashed")[-1][1] < last


def test_a_clean_shutdown_archives_the_last_writes(start_server, tmp_path):
    server = start_server(archiving(tmp_path, interval="1h"))
    last = write(server, 5)
    assert server.stop()[0] == 0
    # A busy machine may exceed the time limit. The server must then say so, and its next start must catch up.
    if "stopping before the archive is complete" in server.log():
        server.start()
        wait_archived(server, last)
    assert spans(tmp_path) == [(0, last)]


@pytest.mark.system
def test_the_archive_outlives_each_member(new_ensemble, tmp_path):
    ensemble = new_ensemble(config=archiving(tmp_path))
    ensemble.start()
    for identity in ensemble.ids:
        ensemble.kill(identity)
        last = write(ensemble[ensemble.wait_settled()], 5)
        for survivor in ensemble.running():
            wait_archived(ensemble[survivor], last)
        ensemble.start([identity])
    assert len(timelines(tmp_path)) == 1 and has_all_writes(tmp_path, last)
    backup("verify", tmp_path)


def test_a_restored_server_begins_a_new_timeline(start_server, tmp_path):
    server = start_server(archiving(tmp_path))
    target = write(server, 2)
    wait_archived(server, write(server, 2))
    server.stop()
    shutil.rmtree(server.data_folder)
    restore(tmp_path, server, "--to-zxid", target)
    server.start()
    last = write(server)
    wait_archived(server, last)
    assert len(timelines(tmp_path)) == 2 and spans(tmp_path)[-1][1] == last
    backup("verify", tmp_path)
    server.stop()
    shutil.rmtree(server.data_folder)
    (tmp_path / "timeline.2").unlink()
    (tmp_path / "2/spare/start").unlink()
    assert "timeline.2 is missing" in restore(tmp_path, server, code=1), "the abandoned timeline is no substitute"


@pytest.mark.system
def test_the_log_is_held_up_to_the_limit_while_the_store_is_away(start_server, tmp_path):
    store = tmp_path / "link"
    (tmp_path / "archive").mkdir()
    store.symlink_to("archive")
    # A segment has just over 20 MiB, so the hold keeps one.
    server = start_server(archiving(store, hold="40m") | {"snapCount": 2, "preAllocSize": 64, "tickTime": 200})
    first_segment = Path(server.data_folder, "zoo-1", "log.0000000000000001")
    client = Client(server)
    client.create("/large")
    large = os.urandom(MIB - 1000)

    def write_until(what, condition, data):
        zxid = 0

        def is_met():
            nonlocal zxid
            zxid = client.set("/large", data).stat["mzxid"]
            return condition()

        wait_for(what, is_met)
        return zxid

    wait_archived(server, 2)
    with away(store):
        # The figure lags, so large writes would exceed the hold meanwhile. Empty ones only cause snapshots.
        for _ in range(first_segment.stat().st_size // len(large) + 1):
            client.set("/large", large)
        last = write_until("a segment is held", lambda: figure(server, "held_bytes") > 0, b"")
        wait_for("a request fails", lambda: figure(server, "failures") > 0)
        assert first_segment.exists()
    wait_archived(server, last)
    wait_for("the held segment is purged", lambda: not first_segment.exists() and figure(server, "held_bytes") == 0)
    wait_for("the log reports the return", lambda: "archiving works again" in server.log())
    assert len(spans(store)) == 1

    # The short session may have expired meanwhile.
    client = Client(server)
    needed = sorted(first_segment.parent.glob("log.0*"))[-1]
    with away(store):
        last = write_until("the log is purged all the same", lambda: not needed.exists(), large)
        assert 0 < wait_for("the figure shows the hold", lambda: figure(server, "held_bytes")) <= 40 * MIB
    wait_archived(server, last)
    wait_for("the gap is reported", lambda: figure(server, "gaps") == 1 and "the archive has a gap" in server.log())
    assert len(spans(store)) == 2 and "gap:" in backup("list", store, code=1)
    backup("verify", store)


@pytest.mark.system
def test_old_objects_are_removed(start_server, tmp_path):
    server = start_server(archiving(tmp_path, keep="1s"))
    wait_archived(server, write(server))
    first = sorted(tmp_path.glob("1/log/*"))[0]
    wait_for("the first log object is removed", lambda: write(server) and not first.exists(), every=0.2)
    server.stop()
    assert spans(tmp_path)[0][0] > 0
    backup("verify", tmp_path)
