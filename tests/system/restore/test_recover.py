"""`zoo-server recover`: the survivors continue after a quorum is lost for good. tests/cli covers power cuts and bad input."""

import re
import shlex
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.ensemble.writes import QUICK, check_serve, check_serve_and_store, check_wait, wait_diverged, write
from tests.system.lib.client import OK, Client, Refused
from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import holds_for
from tests.system.restore.archives import archiving, fails, succeeds

RECONFIG = {"reconfigEnabled": "true"}


def position(ensemble, identity):
    """The epoch and the last zxid that `recover` shows."""
    ensemble[identity].keeps_config = True
    shown = re.match(rf"server {identity} +epoch (\d+) +last (0x\w+) .* intact\n", succeeds("recover", ensemble[identity].config_file))
    return int(shown.group(1)), int(shown.group(2), 16)


def recover(ensemble, survivors, *options):
    """Follows the guide. Returns the chosen survivor."""
    (_, last), chosen = max((position(ensemble, identity), identity) for identity in survivors)
    printed = succeeds("recover", ensemble[chosen].config_file, *options, "--accept", hex(last), input="yes\n")
    for identity in set(survivors) - {chosen}:
        _, _, _, *words = shlex.split(printed.splitlines()[-1])
        succeeds("recover", ensemble[identity].config_file, *words)
    return chosen


def lose_three_of_five(ensemble):
    """Member 1 gets further than member 2. Returns its znodes, and a client that has seen later ones."""
    names = write(ensemble, ensemble.start(), "all")
    ensemble.kill(2)
    ensemble.wait_settled()
    client = Client(ensemble[1])
    names = check_serve_and_store(ensemble, [1], names | write(ensemble, 1, "most"))
    assert client.sync() == OK
    ensemble.kill(1)
    client = Client(ensemble[ensemble.wait_settled()], **client.ticket())
    assert client.create("/lost").err == OK
    ensemble.kill(3, 4, 5)
    return names, client


@pytest.mark.parametrize("keys", [pytest.param({}, id="static"), pytest.param(RECONFIG, id="dynamic", marks=pytest.mark.full)])
@pytest.mark.system
def test_three_of_five_are_destroyed(new_ensemble, keys):
    ensemble = new_ensemble(["zoo"] * 5, config=QUICK | keys)
    names, client = lose_three_of_five(ensemble)
    before = Path(ensemble[1].config_file).read_text()
    assert recover(ensemble, (1, 2), "--member-list", "1,2") == 1
    assert keys or Path(ensemble[1].config_file + ".bak").read_text() == before
    ensemble.start([1, 2])
    names = check_serve(ensemble, (1, 2), names)
    for identity in 1, 2:
        with pytest.raises(Refused):
            Client(ensemble[identity], **client.ticket())
    assert Client(ensemble[2], last_zxid=client.last_zxid).exists("/lost") is None, "a client that has seen more can connect"

    term = ensemble.term()
    ensemble.spawn([3, 4])
    holds_for("no old member rejoins", lambda: not ensemble[3].mode() and not ensemble[4].mode(), 3)
    check_serve(ensemble, (1, 2), names)
    assert ensemble.term() == term and ensemble[3].has_on_disk(b"/lost", "log.*")


@pytest.mark.system
def test_the_list_stays(new_ensemble):
    """The lost servers are replaced. They form no empty ensemble, and an old volume does not rejoin"""
    ensemble = new_ensemble(config=QUICK)
    names = write(ensemble, ensemble.start(), "all")
    client = Client(ensemble[1])
    names = check_serve_and_store(ensemble, ensemble.ids, names)
    assert client.sync() == OK
    fails(3, "in use", "recover", ensemble[1].config_file)
    ensemble.kill(1, 2, 3)
    old = ensemble.back_up(3)
    for identity in 2, 3:
        ensemble.wipe(identity)
        Path(ensemble[identity].data_folder, "myid").write_text(str(identity))
    _, last = position(ensemble, 1)
    first = succeeds("recover", ensemble[1].config_file, "--accept", hex(last), "--yes", "--keep-sessions").split()[-1]
    assert f"--join {first}" in succeeds("recover", ensemble[1].config_file), "the command can be shown again"
    for identity in 2, 3:
        succeeds("recover", ensemble[identity].config_file, "--join", first)
    ensemble.spawn([2, 3])
    check_wait(ensemble, (2, 3))
    ensemble.start([1])
    check_serve(ensemble, ensemble.ids, names)
    assert Client(ensemble[2], **client.ticket()).sync() == OK, "the session is kept on all members"
    ensemble.kill(3)
    ensemble.restore(3, old)
    ensemble.spawn([3])
    wait_diverged(ensemble, 3)


@pytest.mark.system
def test_one_survivor_and_a_backup_that_reaches_further(new_ensemble, tmp_path):
    ensemble = new_ensemble(config=QUICK | archiving(tmp_path))
    names = check_serve_and_store(ensemble, ensemble.ids, write(ensemble, ensemble.start(), "all"))
    assert Client(ensemble[1]).sync() == OK
    ensemble.kill(1)
    # As if it had never reached the store.
    Path(ensemble[1].data_folder, "zoo-1.archived").unlink(missing_ok=True)
    leader = ensemble.wait_settled()
    write(ensemble, leader, "later")
    wait_archived(ensemble[leader], ensemble.zxid(leader))
    ensemble.kill(2, 3)
    assert "zoo-server backup restore" in succeeds("recover", ensemble[1].config_file)
    recover(ensemble, [1], "--member-list", "1")
    ensemble.spawn([1])
    check_serve(ensemble, [1], names)
    wait_archived(ensemble[1], ensemble.zxid(1))


def test_a_list_that_takes_the_own_client_port_changes_nothing(new_server):
    lines = [f"server.{identity}=127.0.0.1:288{identity}:388{identity};218{identity}" for identity in (1, 2, 3)]
    server = new_server({"clientPort": None, "clientPortAddress": None, "initLimit": 5, "syncLimit": 2}, extra_lines=lines)
    Path(server.data_folder).mkdir()
    Path(server.data_folder, "myid").write_text("1")
    server.write_config()
    before = Path(server.config_file).read_text()
    done = zoo_server("recover", server.config_file, "--join", "0x200000000", "--member-list", "2,1=127.0.0.1:2881:3881", "--yes")
    assert done.returncode == 2 and "server 1 would lose its client port" in done.stderr, done
    assert Path(server.config_file).read_text() == before
