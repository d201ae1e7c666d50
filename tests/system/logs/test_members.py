"""The default log explains each change of the quorum, and ordinary procedures raise no alarm."""

import re
import signal
import struct
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving
from tests.system.ensemble.scenario import others
from tests.system.ensemble.writes import QUICK, check_serve, write
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.logs import ELECTION, check_no_alarm, events, wait_event

pytestmark = pytest.mark.system

# A stall of this busy machine must cause no election, whose warnings would be true.
PATIENT = QUICK | {"zoo.failover": 0, "initLimit": 100, "syncLimit": 100}


def test_a_slow_first_start_a_rolling_restart_and_a_full_stop(new_ensemble):
    ensemble = new_ensemble(config=PATIENT | {"tickTime": 1000})
    members = ensemble.members.values()
    ensemble.spawn([1])
    assert wait_event(ensemble[1], "has no data yet")["missing"] == "2, 3"
    with pytest.raises(Gone):
        Client(ensemble[1])
    wait_event(ensemble[1], "not serving clients", "has no leader")
    names = write(ensemble, ensemble.start([2]), "early")
    leader = ensemble.start([3])
    for identity in others(ensemble, leader):
        start = ensemble[leader].log_length()
        ensemble.stop(identity)
        assert wait_event(ensemble[leader], "member left", start=start)["server"] == str(identity)
        ensemble.start([identity])
        joined = wait_event(ensemble[leader], "member joined", "took_ms=", start=start)
        assert (joined["server"], joined["synchronized_by"]) == (str(identity), "DIFF")
    ensemble.stop(leader)
    assert events(ensemble[leader], "this server is stopping")
    ensemble.wait_settled()
    ensemble.start([leader])
    check_no_alarm(members)
    for member in members:
        member.send_signal(signal.SIGTERM)
    assert [member.wait_ended() for member in members] == [0] * 3
    ensemble.start()
    check_serve(ensemble, ensemble.ids, names)
    check_no_alarm(members, *ELECTION)


def test_a_leader_that_stops_without_a_successor(new_ensemble):
    ensemble = new_ensemble(config=PATIENT)
    leader = ensemble.start()
    ensemble.pause(*others(ensemble, leader))
    ensemble.stop(leader)
    assert events(ensemble[leader], "stopping without a transfer")
    check_no_alarm([ensemble[leader]], *ELECTION)


def test_a_paused_leader_blames_its_pause(new_ensemble):
    ensemble = new_ensemble(config={"tickTime": 2000})
    leader = ensemble.start()
    write(ensemble, leader, "before")
    start = ensemble[leader].log_length()
    ensemble.pause(leader)
    wait_event(ensemble[ensemble.wait_settled()], "stopped following the leader", f"leader={leader}")
    ensemble.resume(leader)
    assert wait_event(ensemble[leader], "stepped down as leader", start=start)["why"].startswith("this process was paused for")
    assert events(ensemble[leader], "paused_ms=", start=start)


def test_a_silent_follower_is_named(new_ensemble):
    ensemble = new_ensemble(config=PATIENT | {"syncLimit": 20})
    leader = ensemble.start()
    follower = others(ensemble, leader)[0]
    ensemble.pause(follower)
    assert int(wait_event(ensemble[leader], "WARN", "member left", f"server={follower}", "syncLimit")["silent_ms"]) >= 4000


@pytest.mark.apache
@pytest.mark.full
def test_an_apache_leader_that_has_not_applied_its_commits(new_ensemble):
    """That moment is too short to hit, so a relay turns the leader's DIFF into the TRUNC that it would then send."""
    diff, trunc = 13, 14
    # If Apache opens its quorum port late, the first election is repeated only after initLimit.
    ensemble = new_ensemble(["zoo", "zoo", "apache"], config=PATIENT | {"tickTime": 2000, "initLimit": 10})
    relay = ensemble.relay(1, 3)
    ensemble.start([2, 3])
    assert ensemble.start([1]) == 3
    names = write(ensemble, 1, "before")
    zxid = ensemble.zxid(1)
    ensemble.wait("the leader applies the writes", lambda: ensemble.zxid(3) == zxid)
    relay.rewrite = struct.pack(">iq", diff, zxid), struct.pack(">iq", trunc, zxid - 1)
    relay.reset()
    wait_event(ensemble[1], "the Apache leader has not applied")
    relay.rewrite = None
    assert "discard" not in ensemble[1].ask("mntr")
    check_serve(ensemble, ensemble.ids, names)
    check_no_alarm(ensemble.members.values(), *ELECTION, "member list differs")  # by the relay's port


@pytest.mark.apache
def test_an_import(start_server):
    apache = start_server(kind="apache")
    client = Client(apache)
    assert client.create("/lock", flags=1).err == OK
    apache.stop()
    # Apache was stopped while it wrote a snapshot.
    folder = Path(apache.data_folder, "version-2")
    (folder / f"snapshot.{client.last_zxid:x}").write_bytes((folder / "snapshot.0").read_bytes()[:100])
    ours = start_server({"dataDir": apache.data_folder})
    ours.check_healthy()
    ours.stop()
    assert events(ours, "imported version-2") and events(ours, "skipped what Apache was writing")
    check_no_alarm([ours])


@pytest.mark.apache
@pytest.mark.full
def test_an_idle_migration_with_a_backup(new_ensemble, tmp_path):
    ensemble = new_ensemble(["apache"] * 3, config=PATIENT)
    leader = ensemble.start()
    write(ensemble, leader, "before")
    for identity, text in zip(others(ensemble, leader), ["archived a snapshot", "before the next write"]):
        ensemble.replace(identity, "zoo", keeps_data=True)
        ensemble[identity].keys |= archiving(tmp_path, interval="1s")
        ensemble.start([identity])
        wait_event(ensemble[identity], text)
    write(ensemble, leader, "after")
    wait_event(ensemble[identity], "archiving timeline=1")
    check_no_alarm(ensemble.members.values())


def test_another_member_list_is_reported_although_it_prevents_the_election(new_ensemble):
    ensemble = new_ensemble()
    ensemble[2].extra_lines = [*ensemble[2].extra_lines, *(f"server.{each}=127.0.0.1:{each}:{each + 10}" for each in (4, 5))]
    ensemble.spawn([1, 2])
    for identity in (1, 2):
        ensemble.wait("the warning", lambda: f"all servers server={3 - identity} " in ensemble[identity].log())
        assert ensemble[identity].log().count("member list differs") == 1
    ensemble.wait("the start", lambda: re.search(r'server started .* id=2 members="1=\S+,5=127.0.0.1:5"', ensemble[2].log()))
    assert not ensemble[2].mode()
