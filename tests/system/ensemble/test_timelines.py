"""Members with different histories meet, after a restore or with a foreign volume. See S3 to S5 in the protocol guide."""

from pathlib import Path

import pytest

from tests.system.admin.backup import KEYS, restored, snapshot
from tests.system.admin.oracle import add_admin_ports
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, new_epochs, start_in_turn, wait_diverged, write
from tests.system.lib.commands import zoo_server

full = pytest.mark.full
# An earlier installation's position, compared with the ensemble's: its further epochs and its writes.
POSITIONS = {"higher-epoch": (3, 3), "longer-log": (0, 300), "shorter-log": (0, 1)}


@pytest.fixture
def three(new_ensemble):
    return new_ensemble(config=QUICK)


@pytest.fixture
def foreign_volume(new_ensemble):
    """Runs another installation, and returns a copy of a member's data."""

    def make(position, kind="zoo"):
        epochs, writes = POSITIONS[position]
        other = new_ensemble([kind] * 2, config=QUICK, label="foreign")
        other.start()
        new_epochs(other, epochs)
        write(other, 1, "foreign", writes)
        other.shut_down(1, 2)
        return other.back_up(1)

    return make


def check_stays_out(ensemble, identity, names):
    """Starts a member of another timeline. It must diverge, and must not disturb the leader."""
    ids, term = ensemble.running(), ensemble.term()
    ensemble.spawn([identity])
    wait_diverged(ensemble, identity)
    names = check_serve(ensemble, ids, names)
    assert ensemble.term() == term, "the leader has changed"
    return names


def check_stays_out_after_restart(ensemble, identity, names):
    """Restarts all members. The diverged one starts first, and would win the election with its vote."""
    ids = [each for each in ensemble.running() if each != identity]
    ensemble.kill(identity, *ids)
    start_in_turn(ensemble, [identity, *ids])
    names = check_serve(ensemble, ids, names)
    wait_diverged(ensemble, identity)
    return names


def check_is_not_exported(ensemble, identity):
    """Apache's files would drop the state `diverged`."""
    ensemble.stop(identity)
    done = zoo_server("export", ensemble[identity].config_file)
    assert done.returncode == 3 and "has diverged" in done.stderr, done
    assert not list(Path(ensemble[identity].data_folder).glob("*version-2*/snapshot.*"))


def check_joins_after_discard(ensemble, identity, names):
    ensemble.discard(identity)
    ensemble.start([identity])
    return check_serve(ensemble, ensemble.running(), names)


def roll_back(ensemble, ids, epochs):
    """Starts the ensemble, and later restores these members from copies. They then serve and take writes, while the
    others are down. Returns the znodes of the abandoned timeline, and those of the new one."""
    base = write(ensemble, ensemble.start(), "base")
    ensemble.shut_down(*ensemble.ids)
    copies = {identity: ensemble.back_up(identity) for identity in ids}
    ensemble.start()
    new_epochs(ensemble, epochs)
    abandoned = check_serve(ensemble, ensemble.ids, base | write(ensemble, 1, "abandoned"))
    ensemble.shut_down(*ensemble.ids)
    for identity, copy in copies.items():
        ensemble.restore(identity, copy)
    # More records than the abandoned timeline has, so that its zxids exist in both.
    return abandoned, base | write(ensemble, ensemble.start(ids), "new", 30)


@pytest.mark.parametrize("epochs", [pytest.param(3, id="higher-epoch"), pytest.param(0, id="same-zxids", marks=full)])
@pytest.mark.system
def test_member_from_before_a_restore(three, epochs):
    """It stays out, also after a restart of all. It keeps its files, and joins once the operator discards them"""
    _, names = roll_back(three, (1, 2), epochs)
    names = check_stays_out(three, 3, names)
    names = check_stays_out_after_restart(three, 3, names)
    assert three[3].has_on_disk(b"/abandoned-0", "log.*") and not list(Path(three[3].data_folder).rglob("*.replaced"))
    check_is_not_exported(three, 3)
    check_joins_after_discard(three, 3, names)


@full
@pytest.mark.parametrize("epochs", [pytest.param(3, id="higher-epoch"), pytest.param(0, id="same-zxids")])
def test_observer_from_before_a_restore(new_ensemble, epochs):
    ensemble = new_ensemble(["zoo"] * 4, observers={4}, config=QUICK)
    _, names = roll_back(ensemble, (1, 2, 3), epochs)
    check_joins_after_discard(ensemble, 4, check_stays_out(ensemble, 4, names))


@full
def test_diverged_member_is_no_part_of_a_quorum(three):
    _, names = roll_back(three, (1, 2), 0)
    names = check_stays_out(three, 3, names)
    three.shut_down(1, 2, 3)
    three.spawn([1, 3])
    check_wait(three, (1, 3))
    three.spawn([2])
    check_serve(three, (1, 2), names)


@full
def test_operator_keeps_the_diverged_data(three):
    abandoned, names = roll_back(three, (1, 2), 0)
    check_stays_out(three, 3, names)
    three.discard(1)
    three.discard(2)
    three.initialize(3)
    start_in_turn(three, (3, 2, 1))
    three.wait_settled()
    check_serve(three, three.ids, abandoned)


@full
def test_later_data_wins_if_all_start_together(three):
    names = write(three, three.start(), "base")
    three.shut_down(1, 2, 3)
    copy = three.back_up(2)
    names = check_serve(three, three.ids, names | write(three, three.start(), "later"))
    three.shut_down(1, 2, 3)
    three.restore(2, copy)
    three.restore(3, copy)
    start_in_turn(three, (1, 2, 3))
    check_serve(three, three.ids, names)


def test_member_from_before_a_new_installation(three):
    """The ensemble is created anew while one member is down. That member has the longer log at every election"""
    write(three, three.start(), "old", 300)
    three.shut_down(1, 2, 3)
    three.wipe(1)
    three.wipe(2)
    names = check_stays_out(three, 3, write(three, three.start([1, 2]), "new"))
    check_stays_out_after_restart(three, 3, names)


@full
@pytest.mark.parametrize(
    "position, kind",
    [
        *((position, "zoo") for position in POSITIONS),
        # Apache's volumes have no ids, so only a position beyond the leader's shows that they are foreign.
        *(pytest.param(position, "apache", marks=pytest.mark.apache) for position in ("higher-epoch", "longer-log")),
    ],
)
def test_foreign_volume_meets_a_leader(three, foreign_volume, position, kind):
    volume = foreign_volume(position, kind)
    names = write(three, three.start([1, 2]), "own", 20)
    three.restore(3, volume)
    names = check_stays_out(three, 3, names)
    names = check_stays_out_after_restart(three, 3, names)
    check_joins_after_discard(three, 3, names)


@full
@pytest.mark.parametrize("position", POSITIONS)
def test_foreign_volume_starts_with_the_others(three, foreign_volume, position):
    """Two members that disagree wait. The third decides, even if the foreign member is the best candidate"""
    volume = foreign_volume(position)
    names = write(three, three.start(), "own", 20)
    three.shut_down(1, 2, 3)
    three.restore(3, volume)
    three.spawn([3, 2])
    check_wait(three, (2, 3))
    assert any("lacks committed" in three[each].log(three[each].log_start) for each in (2, 3))
    assert three[2].trust() == three[3].trust() == "complete", "no leader was established"
    three.spawn([1])
    names = check_serve(three, (1, 2), names)
    wait_diverged(three, 3)
    check_joins_after_discard(three, 3, names)


@full
@pytest.mark.apache
def test_apache_volume_starts_with_the_others(three, foreign_volume):
    """It has no ids and the best position. The two members that share their ids elect one of their own"""
    volume = foreign_volume("higher-epoch", "apache")
    names = write(three, three.start(), "own", 20)
    three.shut_down(1, 2, 3)
    three.restore(3, volume)
    start_in_turn(three, (3, 2, 1))
    check_serve(three, (1, 2), names)
    wait_diverged(three, 3)


@full
def test_member_that_missed_a_second_restore_gets_the_file(new_ensemble):
    ensemble = add_admin_ports(new_ensemble(config=KEYS | QUICK))
    names = write(ensemble, ensemble.start(), "base")
    backup = snapshot(ensemble[1])
    for identity in ensemble.ids:
        restored(ensemble[identity], *backup)
    ensemble.wait_settled()
    check_serve(ensemble, ensemble.ids, names | write(ensemble, 1, "abandoned"))
    ensemble.stop(3)
    for identity in (1, 2):
        restored(ensemble[identity], *backup)
    names |= write(ensemble, ensemble.wait_settled(), "new")
    check_stays_out(ensemble, 3, names)
    restored(ensemble[3], *backup)
    ensemble.wait_settled()
    assert ensemble[3].trust() == "complete"


def test_empty_member_gets_the_restored_tree_during_its_own_upload(new_ensemble):
    """The tree that it had when the upload began differs from the file, but not because of writes after a restore"""
    ensemble = add_admin_ports(new_ensemble(config=KEYS | QUICK))
    names = write(ensemble, ensemble.start(), "base")
    body, zxid = snapshot(ensemble[ensemble.leader()])
    ensemble.kill(1, 2, 3)
    ensemble.wipe(1)
    ensemble.wipe(2)
    ensemble.start([1, 2])

    def slow_upload():
        yield body[:10]
        ensemble.wait("the upload has begun", lambda: any(Path(ensemble[2].data_folder).rglob("restore.upload")))
        restored(ensemble[1], body, zxid)
        ensemble.wait_settled()
        yield body[10:]

    restored(ensemble[2], slow_upload(), zxid)
    ensemble.wait_settled()
    check_serve(ensemble, [1, 2], names)


@pytest.mark.parametrize("epochs", [pytest.param(0, id="same-zxids"), pytest.param(3, id="higher-epoch", marks=full)])
def test_second_restore_of_one_file(new_ensemble, epochs):
    """Two members lose their disks and get the same file again. The third has records from after the first restore"""
    ensemble = add_admin_ports(new_ensemble(config=KEYS | QUICK))

    def restore(ids):
        for identity in ids:
            restored(ensemble[identity], *backup)
        return ensemble.wait_settled()

    leader = ensemble.start()
    base = write(ensemble, leader, "base")
    backup = snapshot(ensemble[leader])
    restore(ensemble.ids)
    new_epochs(ensemble, epochs)
    check_serve(ensemble, ensemble.ids, base | write(ensemble, 3, "abandoned"))
    ensemble.kill(1, 2, 3)
    ensemble.wipe(1)
    ensemble.wipe(2)
    ensemble.start([1, 2])
    names = base | write(ensemble, restore([1, 2]), "new", 30)
    check_joins_after_discard(ensemble, 3, check_stays_out(ensemble, 3, names))
