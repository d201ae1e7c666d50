"""The members restart while their files and their data list different members."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system.ensemble.writes import QUICK, check_serve, write
from tests.system.lib.reconfig import CONFIG, agreed_members, ask, line, reconfig

full = pytest.mark.full
OLD, NEW = (1, 2, 3), (4, 5)


@pytest.fixture
def five(new_ensemble):
    """Three voters, and two servers that can join them."""
    return new_ensemble(["zoo"] * 5, initial=OLD, config=QUICK | CONFIG | {"standaloneEnabled": "false"})


def start_all(ensemble):
    """Returns the znodes that all five have."""
    names = write(ensemble, ensemble.start(OLD), "base")
    ensemble.spawn(NEW)
    return check_serve(ensemble, ensemble.ids, names)


def grow(ensemble):
    names = start_all(ensemble)
    for identity in NEW:
        reconfig(ensemble, {identity: "participant"})
    ensemble.wait_settled()
    return check_serve(ensemble, ensemble.ids, names)


def check_two_of_three_serve(ensemble, ids, names):
    ensemble.start(ids)
    assert agreed_members(ensemble).keys() == set(ids)
    ensemble.stop(ensemble.leader())
    check_serve(ensemble, ensemble.running(), names)


def test_edit_after_reconfig(five):
    """The ensemble has grown to five. The operator retires two, and lists the other three in zoo.cfg"""
    names = grow(five)
    five.shut_down(*five.ids)
    five.edit(OLD, OLD)
    check_two_of_three_serve(five, OLD, names)


@full
def test_earlier_files_after_reconfig(five):
    """The operator puts back the configuration files from before the growth. They have a version, but an older one"""
    names = start_all(five)
    folders = [Path(five[each].config_file).parent for each in OLD]
    earlier = {path: path.read_bytes() for folder in folders for path in folder.glob("zoo.cfg*")}
    for identity in NEW:
        reconfig(five, {identity: "participant"})
    names = check_serve(five, five.ids, names)
    five.kill(*five.ids)
    for folder in folders:
        for path in folder.glob("zoo.cfg*"):
            path.unlink()
    for path, content in earlier.items():
        path.write_bytes(content)
    check_two_of_three_serve(five, OLD, names)


@full
@pytest.mark.mounts
def test_edit_of_a_read_only_file(mount, five):
    """As in a ConfigMap. An unchanged zoo.cfg yields to the saved configuration, and an edited one wins"""
    folder = mount("tmpfs")

    def edit(ids, members):
        subprocess.run(["mount", "-o", "remount,rw", folder], check=True)
        five.edit(ids, members)
        subprocess.run(["mount", "-o", "remount,ro", folder], check=True)

    for identity, member in five.members.items():
        member.config_file = os.path.join(folder, f"zoo-{identity}.cfg")
    edit(five.ids, OLD)
    names = grow(five)
    five.shut_down(*five.ids)
    five.start()
    assert agreed_members(five) == dict.fromkeys(five.ids, "participant")
    five.shut_down(*five.ids)
    edit((1, 2, 4), (1, 2, 4))
    check_two_of_three_serve(five, (1, 2, 4), names)


@pytest.mark.parametrize("returning", [pytest.param(NEW, id="all", marks=full), pytest.param(NEW[:1], id="quorum")])
def test_pending_reconfig_with_empty_voters(five, cleanup, returning):
    """The old voters have logged a configuration whose quorum needs a new voter. All restart, the new ones empty"""
    names = start_all(five)
    leader = five.leader()
    # The leader still takes the paused servers for synchronized, so it proposes the change but cannot commit it.
    five.pause(*NEW)
    everyone = "\n".join(line(five, identity, "participant") for identity in (leader, *NEW))
    request = cleanup.enter_context(ThreadPoolExecutor(1)).submit(ask, five, leader, everyone=everyone)

    def is_pending(member):
        proposed = Path(f"{member.config_file}.dynamic.next")
        return proposed.exists() and "server.5=" in proposed.read_text() and member.has_on_disk(b"server.5=", "log.*")

    five.wait("the old voters have the proposal", lambda: request.done() or all(is_pending(five[each]) for each in OLD))
    assert not request.done(), request.result()
    five.kill(*five.ids)
    for identity in NEW:
        five.wipe(identity)
    five.edit(NEW, OLD)
    five.spawn([*OLD, *returning])
    check_serve(five, (leader, *returning), names)
    assert agreed_members(five).keys() == {leader, *NEW}
