"""Rehearses the promises of the upgrade guide with the earlier release."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.backup.helpers import archiving, backup, restore, timelines, wait_archived, write
from tests.system.ensemble.scenario import SESSIONS_SURVIVE, back
from tests.system.ensemble.test_mixed import variety
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.compression import streams
from tests.system.lib.damage import data_files
from tests.system.lib.load import Load
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch
from tests.system.upgrade.conftest import EARLIER, HAS_NEW_FORMAT
from tests.system.upgrade.test_later_formats import REFUSAL, state

# The tests share the build of the earlier release.
pytestmark = [pytest.mark.release, pytest.mark.xdist_group("earlier"), pytest.mark.kazoo, pytest.mark.timeout(1800)]

KEYS = {"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 500, "snapCount": 1000}


@pytest.fixture
def new_earlier_ensemble(new_ensemble, earlier):
    def new(config):
        ensemble = new_ensemble(config=KEYS | config)
        for member in ensemble.members.values():
            member.binary = earlier
        return ensemble

    return new


@pytest.fixture
def start_load(cleanup, seed, tmp_path):
    def start(ensemble):
        load = Load(ensemble, tmp_path / "history.txt", seed=seed, **SESSIONS_SURVIVE)
        cleanup.callback(load.close)
        load.start()
        return load

    return start


def switch(ensemble, load, identity, binary):
    ensemble.stop(identity)
    load.progress()
    ensemble[identity].binary = binary
    back(ensemble, load, identity)
    assert Path(f"/proc/{ensemble[identity].pid}/exe").samefile(binary)
    variety(ensemble)


def roll(ensemble, load, binary):
    """As in the guide: one member at a time, the leader last."""
    leader = ensemble.leader()
    for identity in sorted(ensemble.ids, key=lambda identity: identity == leader):
        switch(ensemble, load, identity, binary)


@pytest.mark.parametrize("keys", [pytest.param({}, id="static"), pytest.param({"reconfigEnabled": "true"}, id="dynamic")])
def test_up_and_back_and_up_again_under_load(new_earlier_ensemble, start_load, new_server, earlier, tmp_path, keys):
    """No write and no session is lost, and the archive stays one timeline that restores the last state.

    Across a new format, the way back has a test of its own."""
    store = tmp_path / "archive"
    ensemble = new_earlier_ensemble(archiving(store) | keys)
    ensemble.start()
    load = start_load(ensemble)
    for binary in [zoo_binary()] if HAS_NEW_FORMAT else [zoo_binary(), earlier, zoo_binary()]:
        roll(ensemble, load, binary)
    load.finish()
    leader = ensemble[ensemble.leader()]
    wait_archived(leader, write(leader))
    assert [len(timeline["spans"]) for timeline in timelines(store)] == [1]
    backup("verify", store)
    restored = new_server(KEYS)
    restore(store, restored)
    restored.start()
    assert persistent_znodes(restored) == persistent_znodes(leader)


def persistent_znodes(server):
    """Ephemeral znodes are left out, because a restore ends their sessions."""
    with Client(server) as client:
        found, paths = {}, [f"/{name}" for name in client.children("/") if name != "zookeeper"]
        while paths:
            answer = client.get(path := paths.pop())
            if answer.stat and not answer.stat["ephemeralOwner"]:
                found[path] = answer.data, answer.stat["mzxid"]
                paths += [f"{path}/{name}" for name in client.children(path)]
    assert len(found) > 100
    return found


@pytest.mark.parametrize("upgraded", [1, 2])
def test_a_mixed_ensemble_survives_crashes_and_a_lost_disk(new_earlier_ensemble, start_load, earlier, upgraded):
    """Each release leads the other, and sends it a snapshot."""
    ensemble = new_earlier_ensemble({})
    ensemble.start()
    load = start_load(ensemble)
    for identity in ensemble.ids[:upgraded]:
        switch(ensemble, load, identity, zoo_binary())
    unseen = {earlier, zoo_binary()}
    for _ in range(30):
        leader = ensemble[ensemble.leader()]
        if leader.binary in unseen:
            unseen.remove(leader.binary)
            emptied = next(member.identity for member in ensemble.members.values() if member.binary != leader.binary)
            ensemble.kill(emptied)
            ensemble.wipe(emptied)
            back(ensemble, load, emptied)
            variety(ensemble)
        if not unseen:
            break
        # A member that is killed and comes back last does not lead. Of the other two, the higher id usually wins.
        (wanted,) = unseen
        heir = next(member.identity for member in ensemble.members.values() if member.binary == wanted)
        (third,) = set(ensemble.ids) - {heir, leader.identity}
        ensemble.kill(third)
        load.progress()
        ensemble.kill(leader.identity)
        back(ensemble, load, third)
        back(ensemble, load, leader.identity)
    assert not unseen, "one release has never led"
    load.finish()


@pytest.mark.skipif(not HAS_NEW_FORMAT, reason="the earlier release reads these files")
def test_the_earlier_release_refuses_a_folder_after_one_write(new_server, earlier):
    server = new_server()
    for server.binary in (earlier, zoo_binary()):
        server.start()
        assert Client(server).set("/", bytes(50_000)).stat
        server.stop()
    before = state(server.data_folder)
    done = subprocess.run([earlier, "run", server.config_file], capture_output=True, text=True, timeout=30)
    assert done.returncode == 3 and REFUSAL in done.stderr and state(server.data_folder) == before, done


def test_both_releases_continue_and_read_one_archive(new_earlier_ensemble, new_server, earlier, tmp_path):
    """The later release begins the archive with a compressed snapshot. Then the earlier one leads."""
    store, ensemble = tmp_path / "archive", new_earlier_ensemble({"snapCount": 20})
    later = ensemble[2]
    later.binary = zoo_binary()
    assert ensemble.start([1, 2]) == 2
    assert Client(later).create("/text", b"phrase " * 3000).err == 0
    wait_for("a snapshot", lambda: write(later, 120) and data_files(later.data_folder, "snapshot."))
    ensemble.shut_down(1, 2)
    assert any(streams(data_files(later.data_folder, "snapshot.")[-1].read_bytes()))
    for member in ensemble.members.values():
        member.keys.update(archiving(store))
    assert ensemble.start([1, 2]) == 2
    wait_archived(later, write(later))
    wait_for("a snapshot in the archive", lambda: list(store.glob("1/part/*")) and list(store.glob("1/snapshot/*")))
    ensemble.start([3])
    ensemble.stop(2)
    leader = ensemble[ensemble.wait_settled()]
    wait_archived(leader, write(leader))
    last = persistent_znodes(leader)
    assert [len(timeline["spans"]) for timeline in timelines(store)] == [1]
    subprocess.run([earlier, "backup", "verify", store], check=True)
    restored = new_server(KEYS)
    restore(store, restored)
    restored.start()
    assert persistent_znodes(restored) == last


def test_the_way_back_across_a_format_change(new_ensemble, earlier, tmp_path):
    """The later release exports, and the earlier one imports. It never reads zoo-1."""
    ensemble = new_ensemble(config=KEYS | archiving(tmp_path))
    leader = ensemble[ensemble.start()]
    wait_archived(leader, write(leader, 200))
    before = persistent_znodes(leader)
    ensemble.shut_down(*ensemble.ids)
    for member in ensemble.members.values():
        assert zoo_server("export", member.config_file).returncode == 0
        shutil.move(Path(member.data_folder, "zoo-1"), member.folder)
        subprocess.run([earlier, "import", "--use", "version-2", member.config_file], check=True)
        member.binary = earlier
    leader = ensemble[ensemble.start()]
    assert all(persistent_znodes(member) == before for member in ensemble.members.values())
    subprocess.run([earlier, "backup", "create", leader.config_file, "--new-timeline"], check=True)
    wait_archived(leader, write(leader))


def names_for_monitoring(ensemble):
    ensemble.start()
    # Some names contain the name of a top-level znode, so both releases get the same one.
    with Client(ensemble[1]) as client:
        client.create("/app")
        assert client.set("/app", b"x").stat and all(Client(member).sync() == 0 for member in ensemble.members.values())
    names = set()
    for member in ensemble.members.values():
        # Some figures of the archive are absent until the member has read the store.
        wait_archived(member, client.last_zxid)
        names |= {*member.mntr(), *re.findall(r"^# TYPE (.*)", fetch(member, "/metrics").body.decode(), re.MULTILINE)}
    ensemble.shut_down(*ensemble.ids)
    # The leader has names for each follower, and another member may lead next time.
    return {re.sub(r"_[123]_(?=ack|learner)", "_ID_", name) for name in names}


def test_metrics_keep_their_names_and_types(new_earlier_ensemble, tmp_path):
    ensemble = new_earlier_ensemble(archiving(tmp_path))
    for member in ensemble.members.values():
        member.keys.update(admin_keys())
    before = names_for_monitoring(ensemble)
    for member in ensemble.members.values():
        member.binary = None
    assert len(before) > 100 and before - names_for_monitoring(ensemble) == set()


def test_keys_are_still_documented():
    """A unit test ties the guide's keys to the code."""

    def keys(text):
        rows = set(re.findall(r"^\| `([\w.]+)` \|", text, re.MULTILINE))
        # One table has the endings of the keys of all stores.
        endings = re.findall(r"^\| \*\*`(\.\w+)`\*\* \|", text, re.MULTILINE)
        return rows | {row.removesuffix(".location") + ending for row in rows if row.endswith("Store.location") for ending in endings}

    before = subprocess.run(["git", "show", f"{EARLIER}:src/guide/reference/configuration.md"], cwd=ROOT, capture_output=True, text=True)
    if before.returncode != 0:
        pytest.skip(f"needs the commit {EARLIER}: use a clone with its history")
    assert len(keys(before.stdout)) > 100
    assert keys(before.stdout) - keys(Path(ROOT, "src/guide/reference/configuration.md").read_text()) == set()
