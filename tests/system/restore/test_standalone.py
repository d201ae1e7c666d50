"""Apache's usual emergency procedure: a survivor runs without the other members, which return later."""

import shlex

import pytest

from tests.system.ensemble.writes import QUICK, check_serve, check_serve_and_store, read_names, start_in_turn, wait_diverged, write
from tests.system.lib.client import Client
from tests.system.restore.archives import fails, succeeds

pytestmark = pytest.mark.system


def lose_quorum(ensemble):
    """Kills all members. Member 1 has been a follower, and has the returned znodes."""
    names = write(ensemble, ensemble.start([2, 3]), "before")
    ensemble.start([1])
    names = check_serve_and_store(ensemble, [1], names)
    ensemble.kill(1, 2, 3)
    return names


def check_refuses(server):
    code, said = server.fails_to_start()
    assert code == 3 and "belongs to a member of an ensemble" in said and "`zoo-server recover ZOO_CFG`" in said, said


def follow_advice(server):
    _, *words = shlex.split(succeeds("recover", server.config_file).splitlines()[-1])
    assert "zoo-server discard" in succeeds(*words, input="yes\n")


def write_standalone(ensemble):
    """Member 1 serves alone for a while, and then gets its member list back. Returns the znodes before and after."""
    before = lose_quorum(ensemble)
    ensemble[1].extra_lines = []
    check_refuses(ensemble[1])
    follow_advice(ensemble[1])
    ensemble[1].start()
    after = check_serve(ensemble, [1], before) | write(ensemble, 1, "alone", 20)
    ensemble.kill(1)
    ensemble.edit([1], ensemble.ids)
    return before, after


def check_later_writes_stay(ensemble):
    """Member 1 writes standalone, and rejoins after the others have elected a leader without those writes."""
    ensemble[1].extra_lines = []
    ensemble[1].start()
    write(ensemble, 1, "later", 20)
    ensemble.kill(1)
    ensemble.edit([1], ensemble.ids)
    ensemble.start([2, 3])
    ensemble.spawn([1])
    wait_diverged(ensemble, 1)
    assert ensemble[1].has_on_disk(b"/later-19", "log.*[0-9a-f]")


@pytest.mark.parametrize("others", ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def test_a_refused_member_can_rejoin(new_ensemble, others):
    """An Apache leader gives no lineage, so only the epochs show whose data this is."""
    ensemble = new_ensemble(["zoo", others, others], config=QUICK)
    names = lose_quorum(ensemble)
    ensemble.edit([1], [1])
    check_refuses(ensemble[1])
    fails(2, "put the server.N lines back", "recover", ensemble[1].config_file, "--accept", "0x1", "--member-list", "1,2")
    ensemble.edit([1], ensemble.ids)
    ensemble.start([1, 2])
    check_serve(ensemble, [1, 2], names)


def test_standalone_writes_reach_the_returning_members(new_ensemble):
    ensemble = new_ensemble(config=QUICK)
    _, names = write_standalone(ensemble)
    for identity in 2, 3:
        ensemble.discard(identity)
    start_in_turn(ensemble, ensemble.ids)
    check_serve(ensemble, ensemble.ids, names)


def test_members_that_return_with_their_data_overwrite_nothing(new_ensemble):
    ensemble = new_ensemble(config=QUICK)
    before, _ = write_standalone(ensemble)
    ensemble.start([2, 3])
    check_serve(ensemble, [2, 3], before)
    ensemble.spawn([1])
    wait_diverged(ensemble, 1)
    assert ensemble[1].has_on_disk(b"/alone-19", "log.*[0-9a-f]")


def test_members_with_an_earlier_copy_truncate_nothing(new_ensemble):
    """The later standalone writes look like an uncommitted tail of the copy's epoch."""
    ensemble = new_ensemble(config=QUICK)
    write_standalone(ensemble)
    for identity in 2, 3:
        ensemble.restore(identity, ensemble.back_up(1))
    check_later_writes_stay(ensemble)


@pytest.mark.apache
@pytest.mark.full
def test_standalone_writes_to_the_data_of_an_apache_member_stay(new_ensemble):
    ensemble = new_ensemble(["apache"] * 3, config=QUICK)
    lose_quorum(ensemble)
    for identity in ensemble.ids:
        ensemble.replace(identity, "zoo", keeps_data=True)
    check_later_writes_stay(ensemble)


def test_the_only_voter_needs_the_command(new_ensemble):
    """With standaloneEnabled=false, as in the Helm chart, a single member would lead without the others' last writes."""
    ensemble = new_ensemble(config=QUICK | {"standaloneEnabled": "false"})
    names = lose_quorum(ensemble)
    ensemble.edit([1], [1])
    code, said = ensemble[1].fails_to_start()
    assert code == 3 and "now the only voter" in said and "`zoo-server recover ZOO_CFG`" in said, said
    fails(1, "now the only voter", "run", ensemble[1].config_file, "--check")
    follow_advice(ensemble[1])
    ensemble.start([1])
    check_serve(ensemble, [1], names)


def test_a_copy_of_a_members_data_can_be_read(new_ensemble, new_server):
    ensemble = new_ensemble(config=QUICK)
    names = lose_quorum(ensemble)
    copy = new_server({"dataDir": ensemble.back_up(1)})
    check_refuses(copy)
    follow_advice(copy)
    copy.start()
    assert read_names(Client(copy)) == names
    copy.stop()
    fails(2, "needs no quorum", "recover", copy.config_file)
