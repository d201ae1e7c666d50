"""Members start on damaged files."""

import itertools
import os
import time
from pathlib import Path

import pytest

from tests.system.ensemble.scenario import choose, others, scenario
from tests.system.ensemble.test_disks import write_until_snapshot
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, wait_diverged, wait_listening, write
from tests.system.lib import compare
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, damaged_files, data_files, flip_bit, flip_bit_in, overwrite, read, used_length, used_segments
from tests.system.lib.frames import OPEN, Op, create_body

# The files of a dataDir that a case damages.
TARGETS = {
    "last segment": lambda folder: used_segments(folder)[-1:],
    "prepared segment": lambda folder: data_files(folder, "log.")[-1:],
    "newest snapshot": lambda folder: data_files(folder, "snapshot.")[-1:],
    "all snapshots": lambda folder: data_files(folder, "snapshot."),
    "epoch file": lambda folder: [Path(folder, "zoo-1", "epochs.1")],
    "marker": lambda folder: [Path(folder, "zoo-1", "log.marker")],
}
# The kinds of tests/deterministic/damage.rs. `at` is the offset of a block with data, and `donor` is another file.
KINDS = {
    "missing": lambda path, at, donor: path.unlink(),
    "cut": lambda path, at, donor: os.truncate(path, at + 20),
    "flipped bit": lambda path, at, donor: flip_bit(path, at + 20),
    "zeroed block": lambda path, at, donor: overwrite(path, at, bytes(BLOCK)),
    "zeroed sector": lambda path, at, donor: overwrite(path, at, bytes(512)),
    "block from elsewhere": lambda path, at, donor: overwrite(path, at, read(donor, 0, BLOCK)),
    "another file's content": lambda path, at, donor: path.write_bytes(donor.read_bytes()),
}


def survive(ensemble, load, victim, target, kind):
    """Damages a member and restarts it. Returns whether it has set its files aside."""
    member = ensemble[victim]
    if "snapshot" in target:
        client = compare.connect(member)
        write_until_snapshot(ensemble, client, victim)
        client.end()
    load.progress()
    ensemble.stop(victim)
    ensemble.note(f"{target} of {member.name}: {kind}")
    paths = TARGETS[target](member.data_folder)
    assert paths, f"found no {target}"
    for path in paths:
        before = path.read_bytes()
        donor = Path(member.data_folder, "zoo-1", "log.marker" if target == "epoch file" else "epochs.2")
        KINDS[kind](path, used_length(path) // 2 // BLOCK * BLOCK, donor)
        assert not path.exists() or path.read_bytes() != before, f"{path} is unharmed"
    ensemble.spawn([victim])
    ensemble.wait(f"{member.name} votes again", lambda: member.mode() and member.trust() == "complete")
    ensemble.wait_settled()
    load.progress()
    return "data files are damaged" in member.log(member.log_start)


@scenario("ZZZ", only_ours=True)
def test_damaged_member(ensemble, load):
    """A follower, then the leader, starts with a damaged log, keeps the files and takes the leader's state"""
    for victim, kind in [(choose(load, others(ensemble, ensemble.leader())), "flipped bit"), (ensemble.leader(), "missing")]:
        is_set_aside = survive(ensemble, load, victim, "last segment", kind)
        assert is_set_aside and {"epochs", "log.marker"} < damaged_files(ensemble[victim].data_folder)


@scenario(full="ZZZ AAZ", only_ours=True, config={"snapCount": 2_000})
def test_every_damage(ensemble, load):
    """Every kind of damage to every kind of file of one member: no refused start, no lost write, and it votes again"""
    # The kind matters only to the member's own recovery, so one is enough beside Apache's servers.
    kinds = KINDS if ensemble[1].kind == "zoo" else ["flipped bit"]
    for target, kind in itertools.product(TARGETS, kinds):
        if target == "prepared segment" and kind.startswith("zeroed"):
            continue  # it has only zeros
        is_set_aside = survive(ensemble, load, 3, target, kind)
        assert is_set_aside or target != "last segment", kind


@pytest.mark.system
def test_damaged_majority(new_ensemble):
    """The two members that have the last writes are damaged in different places. Nobody leads without those writes, and one
    member's files repair the other's"""
    ensemble = new_ensemble(["zoo"] * 3, config=QUICK)
    leader = ensemble.start()
    follower, lagging = others(ensemble, leader)
    ensemble.stop(lagging)
    names = write(ensemble, leader, "first", 1) | write(ensemble, leader, "second", 1) | write(ensemble, leader, "third", 1)
    ensemble.shut_down(leader, follower)
    for identity, name in [(leader, b"/first-0"), (follower, b"/third-0")]:
        flip_bit_in(used_segments(ensemble[identity].data_folder)[-1], name)
    ensemble.spawn()
    wait_listening(ensemble, ensemble.ids)
    check_wait(ensemble, ensemble.ids)
    figures = ensemble[leader].figures()
    assert figures["zk_trust_state"] == "recovering" and "zoo-server repair" in figures["zk_wait_remedy"]

    def repair(source):
        return zoo_server("repair", ensemble[leader].config_file, "--from", ensemble[source].data_folder)

    assert "running server" in repair(follower).stderr
    ensemble.stop(leader)
    assert "run `zoo-server repair` on it first" in zoo_server("recover", ensemble[leader].config_file).stdout
    done = repair(lagging)
    assert done.returncode != 0 and "nothing was changed" in done.stderr, done
    done = repair(follower)
    assert done.returncode == 0 and "the data is intact" in done.stdout, done
    ensemble.start([leader])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.full
def test_damaged_epochs(new_ensemble):
    """A member that has lost both epoch files stays down for 3 x initLimit by itself, and then rejoins"""
    ensemble = new_ensemble(["zoo"] * 3, config=QUICK | {"initLimit": 10})
    leader = ensemble.start()
    names = write(ensemble, leader, "before")
    victim = others(ensemble, leader)[0]
    ensemble.stop(victim)
    for name in ("epochs.1", "epochs.2"):
        flip_bit(Path(ensemble[victim].data_folder, "zoo-1", name), 13)
    begin = time.monotonic()
    ensemble.start([victim])
    assert time.monotonic() - begin >= 3 * 10 * QUICK["tickTime"] / 1000
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.full
def test_deleted_epochs_and_a_write_that_never_committed(new_ensemble):
    """That write could be a standalone server's, so the member waits for the operator. See "Trust" in the guide."""
    ensemble = new_ensemble(["zoo"] * 3, config=QUICK | {"snapCount": 20, "zoo.failover": 0})
    leader = ensemble.start()
    names, folder, rest = write(ensemble, leader, "before", 50), ensemble[leader].data_folder, others(ensemble, leader)
    ensemble.wait("a snapshot", lambda: data_files(folder, "snapshot."))
    client = Client(ensemble[leader])
    ensemble.pause(*rest)
    client.push(Op.CREATE, create_body("/never", b"", OPEN, 0))
    ensemble.wait("the write is logged", lambda: b"/never" in used_segments(folder)[-1].read_bytes())
    ensemble.kill(*ensemble.ids)
    ensemble.start(rest)
    names |= write(ensemble, rest[0], "after")
    for name in ("epochs.1", "epochs.2"):
        Path(folder, "zoo-1", name).unlink()
    ensemble.spawn([leader])
    wait_diverged(ensemble, leader)
    ensemble.discard(leader)
    ensemble.start([leader])
    check_serve(ensemble, ensemble.ids, names)
