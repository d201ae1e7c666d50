"""Members whose trees differ at the same zxid. A relay changes a record on its way from the leader, as a faulty network
card can. The quorum protocol has no checksums, so only the tree digest shows it."""

import pytest

from tests.system.ensemble.writes import QUICK, check_serve, with_client, write
from tests.system.lib.frames import OPEN, Op, create_body

SENT, RECEIVED = b"/as-sent-0", b"/altered-0"


def alter_a_record(new_ensemble, followers, can_rejoin=True):
    """Server 3 leads, and these followers log a znode under another name. Returns the ensemble and its earlier znodes."""
    ensemble = new_ensemble(config=QUICK)
    relays = [ensemble.relay(identity, 3) for identity in followers]
    assert ensemble.start([2, 3]) == ensemble.start([1]) == 3
    names = check_serve(ensemble, ensemble.ids, write(ensemble, 3, "base"))
    for relay in relays:
        relay.rewrite = SENT, RECEIVED
        relay.is_silent = not can_rejoin
    # One attempt only: the followers may leave before the leader answers.
    with_client(ensemble, 3, lambda client: client.push(Op.CREATE, create_body(SENT.decode(), b"", OPEN, 0)))
    ensemble.wait("the followers have the record", lambda: all(ensemble[each].has_on_disk(RECEIVED) for each in followers))
    for relay in relays:
        relay.rewrite = None
    ensemble.wait("the followers notice", lambda: all("digest differs" in ensemble[each].log() for each in followers))
    return ensemble, names


def test_follower_differs(new_ensemble):
    """It stops serving, keeps its files and takes a snapshot. The leader stays"""
    ensemble, names = alter_a_record(new_ensemble, [1])
    names = check_serve(ensemble, ensemble.ids, names | {"as-sent-0"})
    assert "installing snapshot from leader" in ensemble[1].log().partition("digest differs")[2]
    assert ensemble[1].has_on_disk(RECEIVED, "*.replaced")
    assert ensemble.term() == (3, 1)
    ensemble.kill(1)
    ensemble.start([1])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.full
def test_follower_differs_and_crashes(new_ensemble):
    """It is killed before it has the snapshot. Its own log must not bring the wrong tree back"""
    ensemble, names = alter_a_record(new_ensemble, [1], can_rejoin=False)
    ensemble.kill(1)
    ensemble.relays[1, 3].is_silent = False
    ensemble.start([1])
    check_serve(ensemble, ensemble.ids, names | {"as-sent-0"})


@pytest.mark.full
def test_leader_differs(new_ensemble):
    """Both followers have the same tree, and the leader has another. The majority's tree wins"""
    ensemble, names = alter_a_record(new_ensemble, [1, 2])
    ensemble.wait_leader(but=[3, None])
    names = check_serve(ensemble, (1, 2), names | {"altered-0"})
    check_serve(ensemble, ensemble.ids, names)
    assert ensemble[3].has_on_disk(SENT, "*.replaced")
