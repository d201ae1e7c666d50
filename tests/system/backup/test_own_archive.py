"""An archive is the server's own, and complete, or the server and the commands say otherwise."""

import re
import shutil

import pytest

from tests.system.backup.helpers import archiving, backup, figure, is_warned, restore, spans, wait_archived, write
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import copy_folder
from tests.system.lib.wait import holds_for, wait_for


def test_nothing_is_archived_onto_a_bare_mount_point(start_server, tmp_path):
    store, volume = tmp_path / "mounted", tmp_path / "unmounted"
    server = start_server(archiving(store, interval="100ms"))
    wait_archived(server, write(server))
    server.stop()
    store.rename(volume)
    store.mkdir()
    server.start()
    last = write(server)
    wait_for("the warning", lambda: is_warned(server))
    assert "--new-timeline" in backup("create", server.config_file, code=1)
    assert "archive is gone" in zoo_server("run", server.config_file, "--check").stderr
    holds_for("the warning", lambda: is_warned(server), 40 * 0.1)
    assert not any(store.iterdir())
    volume.replace(store)
    wait_for("the archive goes on", lambda: not is_warned(server) and figure(server, "archived_zxid") == last)
    assert spans(store) == [(0, last)]

    store.rename(volume)
    wait_for("the warning", lambda: is_warned(server))
    assert "warning" not in backup("create", server.config_file, "--new-timeline")
    wait_archived(server, write(server))
    wait_for("no warning", lambda: not is_warned(server))


def test_another_store_may_be_emptied_before_each_backup(server, tmp_path):
    for _ in range(2):
        write(server)
        backup("create", server.config_file, "--to", tmp_path / "nightly")
        shutil.rmtree(tmp_path / "nightly")


@pytest.mark.parametrize("members", [1, 3])
def test_a_restore_does_not_take_a_clone_for_its_idle_original(new_ensemble, new_server, tmp_path, members):
    config = archiving(tmp_path) | {"standaloneEnabled": "false"}
    original, clone = (new_ensemble(["zoo"] * members, config=config) for _ in range(2))
    with Client(original[original.start()]) as client:
        assert client.create("/app").err == OK
    original.shut_down(*original.ids)
    leader = original[original.start()]
    wait_archived(leader, last := write(leader))
    for identity in original.ids:
        wait_archived(original[identity], last)
        copy_folder(original[identity].data_folder, clone[identity].data_folder)
    with Client(clone[clone.start()]) as client:
        assert client.delete("/app") == OK
    wait_archived(clone[1], client.last_zxid)
    clone.kill(*clone.ids)

    wait_for("the original objects", lambda: is_warned(leader) and "two servers with different data" in leader.log())
    original.kill(*original.ids)
    for command in ("list", "verify"):
        assert "two servers with different data" in backup(command, tmp_path, code=1)
    restored = new_server()
    shared = re.search("only up to (0x[0-9a-f]+)", restore(tmp_path, restored, code=1))[1]
    assert int(shared, 16) == last
    restore(tmp_path, restored, "--to-zxid", shared)
    restored.start()
    with Client(restored) as client:
        assert client.exists("/app")
