"""A member that keeps joining and leaving holds no other member's sessions. ZOO_TEST_KINDS=A runs Apache's servers."""

import random
import time
from contextlib import suppress

import pytest

from tests.system.ensemble.scenario import with_chosen_kinds
from tests.system.ensemble.sickness import FOLLOWER, LEADER, OTHER, start
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.frames import Op

pytestmark = pytest.mark.full

EPHEMERAL = 1
SESSION_MS = 16_000


def test_a_dead_client_loses_its_lock_beside_a_crash_loop(cleanup, seed):
    """The holders are idle through a change of leader, so the new leader may not know their members."""
    ensemble, chance = start(cleanup, with_chosen_kinds("ZZZ"), network="loopback"), random.Random(seed)
    holders = {f"/lock-{identity}": Client(ensemble[identity], timeout_ms=SESSION_MS) for identity in (FOLLOWER, OTHER)}
    for path, holder in holders.items():
        assert holder.create(path, flags=EPHEMERAL).err == OK
    ensemble.stop(LEADER)
    ensemble.wait_settled()
    for holder in holders.values():
        with suppress(Gone):  # Apache closes its connections in an election
            holder.ask(Op.PING)
        holder.drop()
    witness = Client(ensemble[FOLLOWER])
    assert all(map(witness.exists, holders))

    def is_free_after_a_crash():
        ensemble.spawn([LEADER])
        ensemble.wait("the former leader joins", ensemble[LEADER].mode)
        ensemble.kill(LEADER)
        time.sleep(chance.uniform(0.5, 1.5))  # it returns anywhere between two pings of the leader
        return not any(map(witness.exists, holders))

    ensemble.wait("the locks are free", is_free_after_a_crash)
