"""Files beside the data that a server needs, folders that cannot be renamed, and a store that is away at the first start."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, away, wait_archived, write
from tests.system.lib import reconfig
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.logs import wait_event
from tests.system.lib.wait import holds_for, wait_for
from tests.system.surroundings.test_data import SMALL, command, create, outcome

WAITING = "waiting for the store"


def is_warned(server):
    return "data_damaged" in server.mntr().get("zk_health_warnings", "")


def test_a_member_restores_what_its_next_start_needs(new_ensemble):
    ensemble = new_ensemble(config=reconfig.CONFIG)
    leader = ensemble.start()
    member = ensemble[next(identity for identity in ensemble.ids if identity != leader)]
    reconfig.reconfig(ensemble, joining={leader: "participant"})
    version = re.search("version=(.*)", reconfig.shown(ensemble, leader))[1]
    wait_for("zoo.cfg names the file", lambda: f"dynamic.{version}" in Path(member.config_file).read_text())
    # A write is logged after the configuration is saved.
    write(member)
    files = [Path(member.data_folder, "myid"), Path(f"{member.config_file}.dynamic.{version}"), Path(member.data_folder, "zoo-1.guarded")]
    wait_for("the member has logged a write", files[-1].exists)
    contents = [file.read_bytes() for file in files]
    for file in files:
        file.unlink()
    wait_for("the files are back", lambda: all(file.exists() for file in files))
    assert [file.read_bytes() for file in files] == contents and not is_warned(member)


def test_a_file_that_cannot_be_restored_forbids_the_stop(new_ensemble):
    ensemble = new_ensemble()
    ensemble.start()
    # A folder at the temporary name fails the write, also for root.
    obstacle = Path(ensemble[1].data_folder, ".incomplete.myid")
    obstacle.mkdir()
    Path(ensemble[1].data_folder, "myid").unlink()
    wait_for("the warning", lambda: is_warned(ensemble[1]))
    done = zoo_server("status", "--server", ",".join(ensemble[each].address for each in ensemble.ids), "--can-stop", "1")
    assert done.returncode != 0 and "may not start again" in done.stdout, done
    obstacle.rmdir()
    wait_for("the warning ends", lambda: not is_warned(ensemble[1]))


def test_a_reset_of_a_running_server_is_reported(start_server):
    server = start_server({"tickTime": 100})
    assert Client(server).create("/newest").err == OK
    Path(server.data_folder, "version-2").rename(Path(server.folder, "removed"))
    marker = wait_event(server, "version-2 was removed")["marker"]
    wait_for("the warning", lambda: is_warned(server))
    os.unlink(marker)
    wait_for("the warning ends", lambda: not is_warned(server))
    server.stop()
    assert outcome(server) == "current"


def test_the_guard_does_not_age(new_server):
    server = new_server({"tickTime": 100})
    create(server, "/newest")
    guards = [*Path(server.data_folder, "version-2").iterdir()]
    for guard in guards:
        os.utime(guard, (0, 0))
    server.start()
    wait_for("new times", lambda: guards and all(guard.stat().st_mtime > 0 for guard in guards))


def test_members_with_copies_of_version_2_elect_no_empty_leader(new_ensemble):
    ensemble = new_ensemble()
    ensemble.start()
    for identity in ensemble.ids:
        write(ensemble[identity])
        wait_for("the guard", Path(ensemble[identity].data_folder, "zoo-1.guarded").exists)
    ensemble.kill(*ensemble.ids)
    kept = Path(ensemble[3].data_folder, "zoo-1").rename(Path(ensemble.folder, "kept"))
    for identity in (1, 2):
        shutil.rmtree(Path(ensemble[identity].data_folder, "zoo-1"))
    for _ in range(2):
        ensemble.spawn()
        for identity in ensemble.ids:
            wait_event(ensemble[identity], "this member has no data, but", start=ensemble[identity].log_start)
        holds_for("nobody serves", lambda: not any(ensemble.modes().values()), 1)
        ensemble.kill(*ensemble.ids)
    shutil.rmtree(Path(ensemble[3].data_folder, "zoo-1"))
    kept.rename(Path(ensemble[3].data_folder, "zoo-1"))
    assert ensemble.start() == 3


@pytest.fixture
def store(tmp_path):
    (tmp_path / "archive").mkdir()
    (tmp_path / "store").symlink_to(tmp_path / "archive")
    return tmp_path / "store"


@pytest.mark.system
@pytest.mark.parametrize("end", ["an archive", "no archive", "initialize"])
def test_an_empty_server_waits_for_its_store(new_server, store, end):
    server = new_server(archiving(store))
    if end == "an archive":
        server.start()
        wait_archived(server, write(server))
        server.stop()
        shutil.rmtree(server.data_folder)
    with away(store):
        server.spawn()
        server.may_exit = True
        wait_event(server, WAITING, start=server.log_start)
        assert server.alive() and not server.serves()
        if end == "initialize":
            Path(server.data_folder, "initialize").touch()
            server.wait_serving()
            assert not Path(server.data_folder, "initialize").exists()
    if end == "an archive":
        assert server.wait_ended() == 3 and "its archive has" in server.log_tail()
    else:
        server.wait_serving()


@pytest.mark.system
@pytest.mark.parametrize("end", ["no archive", "initialize"])
def test_new_members_wait_for_their_store_but_a_replaced_one_joins(new_ensemble, store, end):
    ensemble = new_ensemble(config=archiving(store))
    with away(store):
        ensemble.spawn()
        for identity in ensemble.ids:
            wait_event(ensemble[identity], "server started")
        holds_for("nobody serves", lambda: not any(ensemble.modes().values()), 1)
        if end == "initialize":
            for identity in ensemble.ids:
                Path(ensemble[identity].data_folder, "initialize").touch()
            ensemble.wait_settled()
    write(ensemble[ensemble.wait_settled()])
    if end == "no archive":
        with away(store):
            ensemble.kill(1)
            ensemble.wipe(1)
            ensemble.start([1])


def apaches_folder(new_server):
    server = new_server(SMALL)
    create(server, "/old")
    command("export")(server)
    return Path(server.data_folder, "version-2")


@pytest.mark.mounts
def test_version_2_in_a_lower_layer_of_an_image(new_server, temp_folder, cleanup):
    layers = {name: Path(temp_folder, name) for name in ("lowerdir", "upperdir", "workdir", "merged")}
    for layer in layers.values():
        layer.mkdir()
    shutil.copytree(apaches_folder(new_server), layers["lowerdir"] / "version-2")
    merged = layers.pop("merged")
    options = ",".join(f"{name}={path}" for name, path in layers.items())
    subprocess.run(["mount", "-t", "overlay", "none", "-o", f"{options},redirect_dir=off", merged], check=True)
    cleanup.callback(subprocess.run, ["umount", "--lazy", merged], check=True)
    server = new_server(SMALL | {"dataDir": merged})
    create(server, "/newest")
    command("export")(server)
    shutil.rmtree(merged / "zoo-1")
    assert outcome(server) == "current"


@pytest.mark.mounts
def test_a_volume_at_version_2_would_not_hold_the_data(new_server, cleanup):
    volume, server = apaches_folder(new_server), new_server(SMALL)
    (point := Path(server.data_folder, "version-2")).mkdir(parents=True)
    subprocess.run(["mount", "--bind", volume, point], check=True)
    cleanup.callback(subprocess.run, ["umount", "--lazy", point], check=True)
    assert outcome(server) == "refused" and "mount it one level higher" in server.log()
    point.with_name("zoo-1").mkdir()
    create(server, "/newest")
    assert not any(volume.glob("snapshot.*"))
    command("export")(server)
    shutil.rmtree(volume.with_name("zoo-1"))
    assert outcome(new_server(SMALL | {"dataDir": volume.parent})) == "current"


def test_a_byte_order_mark_does_not_lead_to_an_empty_folder(new_server):
    """Without the mark, the name is read as ISO-8859-1."""
    server = new_server(SMALL)
    server.keys["dataDir"], server.keeps_config = f"{server.folder}/d\xe4ta", True
    create(server, "/newest")
    config = Path(server.config_file)
    config.write_bytes(b"\xef\xbb\xbf" + config.read_bytes())
    assert outcome(server) == "refused" and "byte order mark" in server.log(server.log_start)


@pytest.mark.mounts
def test_a_link_to_another_volume_would_not_hold_the_data(new_server, mount):
    volume, server = Path(mount("tmpfs", 64)), new_server(SMALL)
    shutil.copytree(apaches_folder(new_server), volume / "apache")
    os.mkdir(server.data_folder)
    Path(server.data_folder, "version-2").symlink_to(volume / "apache")
    assert outcome(server) == "refused" and "as a link to one" in server.log()
    (volume / "ours").mkdir()
    Path(server.data_folder, "zoo-1").symlink_to(volume / "ours")
    create(server, "/newest")
    assert outcome(server) == "current"
