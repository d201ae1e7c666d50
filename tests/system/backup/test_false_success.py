"""A backup that reports success can be restored, and no command takes that away."""

import os
import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, away, backup, spans, wait_archived, write, write_snapshots
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import used_segments
from tests.system.lib.wait import wait_for

SLIPS = {
    '"{0}/a"': "quotes",
    "'{0}/a'": "quotes",
    "“{0}/a”": "quotes",
    "{0}/a  # on NFS": "comment",
    "s3://bucket/zk ; nightly": "comment",
    "~/a": "~",
    "${{BACKUP}}/a": "variable",
    "{0}/$HOSTNAME": "variable",
    "s3://bucket/{{{{ env }}}}": "placeholder",
    "{0}/a\u200b": "invisible",
    "S3:bucket/zk": "s3://BUCKET",
    "s3//bucket/zk": "s3://BUCKET",
    "user:hunter2@host:/a": "s3://BUCKET",
    "AccountName=a;AccountKey=hunter2": "s3://BUCKET",
}


def snapshots(server):
    return sorted(Path(server.data_folder, "zoo-1").glob("snapshot." + "[0-9a-f]" * 16))


def test_a_slip_in_the_store_is_refused(server, tmp_path):
    write(server)
    for form, cause in SLIPS.items():
        store = form.format(tmp_path)
        for words in ["run", server.config_file, f"-Dzoo.backup.store={store}"], ["backup", "create", server.config_file, "--to", store]:
            done = zoo_server(*words, cwd=tmp_path)
            assert done.returncode == 2 and cause in done.stderr and "hunter2" not in done.stderr, done
    assert not os.listdir(tmp_path)


def test_a_relative_store_must_exist_or_begin_with_a_dot(new_server, tmp_path):
    server = new_server()
    server.write_config()
    (tmp_path / "present").mkdir()
    for store, code in {"bucket/zk": 2, "none": 2, "present": 0, "./new": 0}.items():
        assert zoo_server("run", server.config_file, "--check", f"-Dzoo.backup.store={store}", cwd=tmp_path).returncode == code, store


def test_commands_refuse_a_log_that_is_missing_outdated_or_foreign(start_server, tmp_path):
    def assert_refused(log_folder, history_too=True):
        config = tmp_path / "job.cfg"
        config.write_text(Path(server.config_file).read_text().replace(f"dataLogDir={log}", f"dataLogDir={log_folder}"))
        assert "dataLogDir" in backup("create", config, "--to", store, code=3) and not store.exists()
        assert not history_too or "transaction log" in backup("history", config, "/", code=1)

    log, store, outdated = tmp_path / "log", tmp_path / "archive", tmp_path / "outdated"
    keys = {"snapCount": 4, "preAllocSize": 64}
    server, other = start_server(keys | {"dataLogDir": log}), start_server({"dataLogDir": tmp_path / "other"})
    write(server)
    write(other, 100)
    other.stop()
    server.stop()
    shutil.copytree(log, outdated)
    (tmp_path / "unmounted/zoo-1").mkdir(parents=True)
    server.start()
    last = write_snapshots(server, 3)
    for end in server.stop, lambda: None:
        for folder in server.data_folder, tmp_path / "unmounted", tmp_path / "other":
            assert_refused(folder)
        # `history` says how far the files reach.
        assert_refused(outdated, history_too=False)
        end()
    backup("create", server.config_file, "--to", store)
    assert spans(store)[0][1] == last


@pytest.mark.parametrize("is_cut", [True, False], ids=["cut", "flipped"])
def test_create_notices_damage_in_what_it_builds_on(server, tmp_path, is_cut):
    """A long object has a whole header, and only the body is damaged."""
    write(server, 3, 100_000)
    backup("create", server.config_file, "--to", tmp_path)
    [log] = tmp_path.glob("1/log/*")
    whole = log.read_bytes()
    log.write_bytes(whole[:-1] + (b"" if is_cut else bytes([whole[-1] ^ 1])))
    write(server)
    assert f"{log.name} is damaged" in backup("create", server.config_file, "--to", tmp_path, code=1)
    backup("create", server.config_file, "--to", tmp_path, "--new-timeline")


@pytest.mark.system
def test_purge_keeps_what_the_archive_lacks(start_server, tmp_path):
    def purge(*options):
        done = zoo_server("purge", server.config_file, "-n", "3", *options)
        assert done.returncode == 0, done
        return done.stdout

    store = tmp_path / "link"
    (tmp_path / "archive").mkdir()
    store.symlink_to(tmp_path / "archive")
    keys = {"snapCount": 4, "preAllocSize": 64, "autopurge.purgeInterval": 0}
    server = start_server(keys | archiving(store))
    wait_archived(server, write(server))
    with away(store):
        with Client(server) as client:
            wait_for(
                "the first segment is full", lambda: client.set("/", os.urandom(1_000_000)) and len(used_segments(server.data_folder)) > 1
            )
            client.set("/", b"")
        last = write_snapshots(server, 5)
        assert "the archive still needs" in purge()
        server.stop()
        assert "the archive still needs" in purge() and "/log.0" in purge("--even-unarchived", "--dry-run")
    server.start()
    wait_archived(server, last)
    assert [end for _, end in spans(store)] == [last]
    wait_for("purge removes the archived files", lambda: purge() and len(snapshots(server)) == 3)

    server.stop()
    for key in archiving(store):
        del server.keys[key]
    server.start()
    write_snapshots(server, 5)
    server.stop()
    assert "the archive still needs" not in purge() and len(snapshots(server)) == 3
