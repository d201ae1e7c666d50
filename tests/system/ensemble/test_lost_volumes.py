"""Members that start without one of their volumes, or without any data beside their archive."""

import os
import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.ensemble.scenario import others
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, write
from tests.system.lib.commands import zoo_server
from tests.system.restore.archives import archiving

# The path is relative to each member's own folder.
TWO_VOLUMES = QUICK | {"dataLogDir": "log", "snapCount": 20, "preAllocSize": 64}


def log_of(member):
    return os.path.join(member.folder, "log")


def write_beyond_a_snapshot(ensemble, leader):
    """Afterwards, every member has a snapshot, and a later write in its log."""
    names = set()

    def have_snapshots():
        names.update(write(ensemble, leader, f"filler-{ensemble.sequence()}", 10))
        return all(any(Path(ensemble[each].data_folder).glob("zoo-1/snapshot." + "?" * 16)) for each in ensemble.ids)

    ensemble.wait("every member has a snapshot", have_snapshots)
    return check_serve(ensemble, ensemble.ids, names)


def test_member_without_one_volume_rejoins(new_ensemble):
    """A follower and an observer lose dataLogDir. Then the follower loses dataDir, and its log has no beginning"""
    ensemble = new_ensemble(["zoo"] * 4, observers=[4], config=TWO_VOLUMES)
    leader = ensemble.start()
    follower = min(others(ensemble, leader))
    names = write_beyond_a_snapshot(ensemble, leader)
    for identity in (follower, 4):
        ensemble.stop(identity)
        shutil.rmtree(log_of(ensemble[identity]))
    ensemble.start([follower, 4])
    names = check_serve(ensemble, ensemble.ids, names)
    assert "the transaction log is missing" in ensemble[follower].log()

    ensemble.stop(follower)
    ensemble.wipe(follower)
    ensemble.start([follower])
    check_serve(ensemble, ensemble.ids, names)
    ensemble.wait("the follower counts again", lambda: ensemble[follower].trust() == "complete")


@pytest.mark.apache
def test_imported_member_without_its_data_volume_rejoins(new_ensemble):
    """Apache's old logs remain in dataLogDir, without their snapshot"""
    ensemble = new_ensemble(["apache", "zoo", "zoo"], config=TWO_VOLUMES)
    log = log_of(ensemble[1])
    names = check_serve(ensemble, ensemble.ids, write(ensemble, ensemble.start(), "apache"))
    ensemble.replace(1, "zoo", keeps_data=True)
    ensemble[1].keys["dataLogDir"] = log
    for wipes in False, True, False:
        if wipes:
            ensemble.wipe(1)
        ensemble.start([1])
        names = check_serve(ensemble, ensemble.ids, names)
        ensemble.stop(1)
    assert any(Path(log).glob("version-2.until-*/log.*"))


@pytest.mark.system
def test_members_that_all_lack_apaches_log_wait_until_it_is_mounted(new_ensemble):
    ensemble = new_ensemble(config=TWO_VOLUMES)
    names = write_beyond_a_snapshot(ensemble, ensemble.start())
    ensemble.shut_down(1, 2, 3)
    members = [ensemble[identity] for identity in ensemble.ids]
    for member in members:
        assert zoo_server("export", member.config_file, cwd=member.folder).returncode == 0
        for folder in (member.data_folder, log_of(member)):
            shutil.rmtree(f"{folder}/zoo-1")
            os.unlink(f"{folder}/zoo-1.guarded")
        os.rename(log_of(member), f"{log_of(member)}-away")
    for _ in range(2):
        ensemble.spawn()
        check_wait(ensemble, ensemble.ids)
        ensemble.kill(1, 2, 3)
    for member in members:
        shutil.rmtree(log_of(member))
        os.rename(f"{log_of(member)}-away", log_of(member))
    ensemble.start()
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.parametrize("remedy", ["mount", pytest.param("initialize", marks=pytest.mark.full)])
@pytest.mark.system
def test_members_that_have_all_lost_their_logs_wait(new_ensemble, remedy):
    """Their snapshots lack acknowledged writes. They serve once the logs are back, or the operator gives those up"""
    ensemble = new_ensemble(config=TWO_VOLUMES)
    names = write_beyond_a_snapshot(ensemble, ensemble.start())
    ensemble.kill(1, 2, 3)
    logs = [log_of(ensemble[identity]) for identity in ensemble.ids]
    for log in logs:
        os.rename(log, f"{log}-away")
    ensemble.spawn()
    check_wait(ensemble, ensemble.ids)
    if remedy == "initialize":
        for identity in ensemble.ids:
            ensemble.initialize(identity)
        write(ensemble, ensemble.start(), "later")
        return
    ensemble.kill(1, 2, 3)
    for log in logs:
        shutil.rmtree(log)
        os.rename(f"{log}-away", log)
    ensemble.start()
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.system
def test_empty_members_beside_their_archive_need_a_leader_with_data(new_ensemble, tmp_path):
    """One wiped member rejoins. If all are wiped, they found no empty ensemble until the operator says so"""
    ensemble = new_ensemble(config=QUICK | archiving(tmp_path / "archive"))
    leader = ensemble.start()
    names = write(ensemble, leader, "base")
    wait_archived(ensemble[leader], ensemble.zxid(leader))
    follower = others(ensemble, leader)[0]
    ensemble.stop(follower)
    ensemble.wipe(follower)
    ensemble.start([follower])
    check_serve(ensemble, ensemble.ids, names)

    ensemble.kill(1, 2, 3)
    for identity in ensemble.ids:
        ensemble.wipe(identity)
    ensemble.spawn()
    check_wait(ensemble, ensemble.ids)
    assert "backup restore" in ensemble[1].figures()["zk_wait_remedy"]
    for identity in ensemble.ids:
        ensemble.initialize(identity)
    ensemble.start()
    check_serve(ensemble, ensemble.ids, set())
