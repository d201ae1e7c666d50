"""A server never serves less than it can know was acknowledged, until the operator accepts that. The checks agree with it."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, read_names, start_in_turn, write
from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, flip_bit_in, overwrite, used_length, used_segments
from tests.system.lib.ensemble import copy_folder


def files_of(*folders):
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for folder in folders for path in Path(folder).rglob("*")}


def check_refused(server, cause):
    """Returns the message of the start. The check before it must name the same cause, and change nothing."""
    server.write_config()
    before = files_of(server.data_folder)
    check = zoo_server("run", server.config_file, "--check")
    assert check.returncode == 1 and cause in check.stderr, check
    assert files_of(server.data_folder) == before
    code, said = server.fails_to_start()
    assert code == 3 and cause in said, said
    return said


def check_accepted(server):
    assert zoo_server("run", server.config_file, "--check").returncode == 0
    server.start()


@pytest.mark.parametrize("has_snapshots", [False, True])
def test_an_older_volume_of_the_log(start_server, temp_folder, has_snapshots):
    log, old = Path(temp_folder, "log"), Path(temp_folder, "old")
    server = start_server(SMALL | {"dataLogDir": log} | ({"snapCount": 10} if has_snapshots else {}))
    early = Writer(server)
    early.write(3)
    server.stop()
    copy_folder(log, old)
    server.start()
    late = Writer(server)
    late.write(40)
    server.stop()
    log.rename(log.with_name("new"))
    old.rename(log)
    assert "initialize" in check_refused(server, "the transaction log is an older copy")
    for command in ("repair",), ("backup", "create", "--to", Path(temp_folder, "archive")):
        done = zoo_server(*command, server.config_file)
        assert done.returncode == 3, done

    log.rename(old)
    log.with_name("new").rename(log)
    check_accepted(server)
    late.check(server)
    late.client = Client(server)
    late.write()
    server.stop()

    shutil.rmtree(log)
    old.rename(log)
    Path(server.data_folder, "initialize").touch()
    assert "LOSES WRITES" in zoo_server("run", server.config_file, "--check").stdout
    check_accepted(server)
    assert "starting without the later writes" in server.log()
    early.check(server)
    server.kill()
    check_accepted(server)


def test_a_member_with_an_older_volume_of_the_log_waits_for_the_writes(new_ensemble, temp_folder):
    log, old = Path(temp_folder, "log"), Path(temp_folder, "old")
    ensemble = new_ensemble(config=QUICK)
    ensemble[1].keys["dataLogDir"] = log
    names = write(ensemble, ensemble.start(), "early")
    ensemble.shut_down(1, 2, 3)
    copy_folder(log, old)
    ensemble.start([1, 2])
    names |= write(ensemble, 1, "late")
    ensemble.shut_down(1, 2)
    shutil.rmtree(log)
    old.rename(log)
    assert zoo_server("run", ensemble[1].config_file, "--check").returncode == 1
    ensemble.spawn([1, 3])
    check_wait(ensemble, [1])
    ensemble.start([2])
    check_serve(ensemble, ensemble.ids, names)


def test_empty_members_form_no_new_ensemble_beside_one_with_damaged_files(new_ensemble):
    ensemble = new_ensemble(config=QUICK)
    ensemble.start([2, 3])
    ensemble.start([1])
    write(ensemble, 1, "early", 20)
    write(ensemble, 1, "late", 20)
    ensemble.shut_down(1, 2, 3)
    ensemble.wipe(2)
    ensemble.wipe(3)
    flip_bit_in(used_segments(ensemble[1].data_folder)[-1], b"/early-5")
    start_in_turn(ensemble, ensemble.ids)
    check_wait(ensemble, ensemble.ids)


def test_records_behind_a_hole_in_a_copy(start_server, new_server):
    """The later segment was written before the copy began, so no race with the server explains the hole."""
    server, spare = start_server(SMALL), new_server(SMALL)
    writer = Writer(server)
    writer.fill(25)
    writer.write(5)
    server.kill()
    shutil.copytree(server.data_folder, spare.data_folder, copy_function=shutil.copy)
    first = used_segments(spare.data_folder)[-2]
    hole = 2 * BLOCK
    overwrite(first, hole, bytes(used_length(first) - hole))
    assert zoo_server("log", "verify", spare.data_folder).returncode == 1
    check_refused(spare, first.name)


def separate_copies(server):
    said = check_refused(server, "mixes the files of two copies")
    for name in said.partition("move the earlier files out of zoo-1: ")[2].splitlines()[0].split():
        Path(server.data_folder, "zoo-1", name).unlink()


def test_a_copy_that_was_written_over_an_earlier_one(start_server, new_server):
    """The server has got a new disk between two runs of a job that never deletes."""
    spare = new_server(SMALL)
    for megabytes in (50, 0):
        server = start_server(SMALL)
        writer = Writer(server)
        writer.fill(megabytes)
        server.stop()
        shutil.copytree(server.data_folder, spare.data_folder, dirs_exist_ok=True)
    assert "mixes" in str(zoo_server("log", "verify", spare.data_folder))
    separate_copies(spare)
    check_accepted(spare)
    writer.check(spare)


def test_members_do_not_take_mixed_copies_for_damage(new_ensemble, temp_folder):
    ensemble = new_ensemble(config=SMALL)
    ensemble.start([2, 3])
    ensemble.start([1])
    for megabytes in (50, 0):
        writer = Writer(ensemble[1])
        writer.fill(megabytes)
        ensemble.stop(1)
        shutil.copytree(ensemble[1].data_folder, temp_folder, dirs_exist_ok=True)
        ensemble.wipe(1)
        ensemble.start([1])
    ensemble.kill(*ensemble.ids)
    ensemble.restore(1, temp_folder)
    Path(ensemble[1].data_folder, "myid").write_text("1")
    separate_copies(ensemble[1])
    for identity in (2, 3):
        ensemble.restore(identity, ensemble[1].data_folder)
    ensemble.start()
    writer.check(ensemble[1])


@pytest.mark.parametrize("mistake", ["nested", "no log", "reset", "misplaced"])
def test_the_check_finds_what_a_start_refuses(server, temp_folder, mistake):
    Writer(server).write()
    assert "a server is running" in zoo_server("run", server.config_file, "--check").stdout
    server.stop()
    own = Path(server.data_folder, "zoo-1")
    match mistake:
        case "nested":
            (own / "zoo-1").mkdir()
            check_refused(server, "is a data folder inside the data folder")
        case "no log":
            for segment in own.glob("log.*"):
                segment.unlink()
            check_refused(server, "the transaction log is missing")
        case "misplaced":
            server.keys["dataLogDir"] = temp_folder
            Path(temp_folder, "zoo-1").mkdir()
            for segment in own.glob("log.0*"):
                shutil.move(segment, Path(temp_folder, "zoo-1"))
            check_refused(server, "must be in")
        case "reset":
            shutil.rmtree(own.with_name("version-2"))
            check_refused(server, "version-2")


def test_a_shorter_list_needs_the_former_voters(new_ensemble):
    """Two of five have missed writes, and are then told that they are two of three."""
    ensemble = new_ensemble(["zoo"] * 5, config=QUICK)
    names = write(ensemble, ensemble.start(), "early")
    ensemble.shut_down(1, 2)
    names |= write(ensemble, ensemble.wait_settled(), "late")
    ensemble.kill(3, 4, 5)
    ensemble.edit([1, 2, 3], [1, 2, 3])
    ensemble.spawn([1, 2])
    check_wait(ensemble, [1, 2])
    ensemble.wait("the cause", lambda: any("edited member list" in ensemble[each].ask("mntr") for each in (1, 2)))
    ensemble.start([3])
    check_serve(ensemble, [1, 2, 3], names)


def test_members_that_get_copies_of_different_times(new_ensemble):
    """The guide's way: the newest copy is among the first to start."""
    ensemble = new_ensemble(config=QUICK)
    ensemble.start()
    names, copies = set(), {}
    for identity in ensemble.ids:
        names |= write(ensemble, identity, f"before-{identity}")
        ensemble.stop(identity)
        copies[identity] = ensemble.back_up(identity)
        ensemble.start([identity])
    ensemble.kill(*ensemble.ids)
    for identity, copy in copies.items():
        ensemble.restore(identity, copy)
    ensemble.start([3, 2])
    ensemble.start([1])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.parametrize("sample", ["folders-8ae5066e", "folders-with-voters"])
def test_stored_folders_load_whole(new_server, new_ensemble, temp_folder, sample):
    """Each sample has a member of three, and a standalone server with two folders. In the second, they know more of themselves."""
    subprocess.run(["tar", "--no-same-owner", "-xzf", Path(ROOT, f"tests/data/{sample}.tar.gz")], cwd=temp_folder, check=True)
    names = {f"item-{number}" for number in range(30)}
    server = new_server({"dataDir": Path(temp_folder, "data"), "dataLogDir": Path(temp_folder, "log")})
    server.write_config()
    check_accepted(server)
    assert read_names(Client(server)) == names
    ensemble = new_ensemble(config=QUICK | {"standaloneEnabled": "false"})
    for identity in ensemble.ids:
        ensemble.restore(identity, Path(temp_folder, "member"))
    if sample == "folders-with-voters":
        ensemble.edit([1], [1])
        assert "voters 1, 2, 3" in ensemble[1].fails_to_start()[1]
        ensemble.edit([1], ensemble.ids)
    ensemble.start()
    check_serve(ensemble, ensemble.ids, names)
