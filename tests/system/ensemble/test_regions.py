"""Members in distant regions, with the default settings. ZOO_TEST_KINDS=A runs Apache's servers."""

import os
import time

import pytest

from tests.system.ensemble.crowd import READER, WRITER, Crowd
from tests.system.ensemble.scenario import layout, with_chosen_kinds
from tests.system.lib.client import OK, Client
from tests.system.lib.ensemble import SAMPLE_CONFIG

# Other tests could add delays of their own.
pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.tun]

# Long enough for a session of 6 s to matter, and well below syncLimit.
LAG_SECONDS = 6


def test_an_observer_behind_a_full_link_serves(new_ensemble, cleanup):
    """It falls behind, but hears its leader all the time. A reader gives up after two thirds of its timeout without a response."""
    ensemble, observer = new_ensemble(**layout(with_chosen_kinds("ZZZz")), config=SAMPLE_CONFIG, network="wan"), 4
    ensemble.network.shape({observer}, round_trip_ms=150, megabits=2)
    writer = Client(ensemble[ensemble.start()])
    crowd = cleanup.enter_context(Crowd(ensemble, [observer], [READER], timeouts_ms=(6000, 10_000, 18_000, 30_000)))
    assert writer.create("/bulk").err == OK
    written, begin = {}, time.monotonic()

    def lag():
        seen = max(user.client.last_zxid for user in crowd.users)
        return max((time.monotonic() - when for zxid, when in written.items() if zxid > seen), default=0)

    while lag() < LAG_SECONDS:
        assert len(written) < 200, "the observer does not fall behind"
        zxid = writer.set("/bulk", os.urandom(100_000)).stat["mzxid"]
        written[zxid] = time.monotonic()
        time.sleep(max(0, begin + len(written) / 3 - time.monotonic()))  # a fifth more than the link carries
    ensemble.wait("the observer catches up", lambda: not lag())
    assert not crowd.take_losses()


def test_a_near_member_succeeds_a_leader_that_stops(new_ensemble):
    """Two regions have two members each. The far member only breaks ties, and has no clients."""
    ensemble = new_ensemble(**layout(with_chosen_kinds("ZZZZZ")), config=SAMPLE_CONFIG, network="wan")
    far, *near = ensemble.ids
    ensemble.network.shape(round_trip_ms=1)
    ensemble.network.shape(near[:2], near[2:], round_trip_ms=10)
    ensemble.network.shape({far}, round_trip_ms=80)
    ensemble.start(near)
    leader = ensemble.start([far])
    with Crowd(ensemble, near, [WRITER], every=1) as crowd:
        for _ in range(3):
            ensemble.stop(leader)
            assert ensemble.wait_settled() != far
            leader = ensemble.start([leader])
            crowd.wait_served()
