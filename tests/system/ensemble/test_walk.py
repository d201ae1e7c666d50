"""An operator restarts, wipes, clones and restores members, attaches foreign volumes, and changes the size. See walk.py."""

from collections import Counter

import pytest

from tests.system.ensemble.walk import NO_QUORUM, Shadow, Site, Walk
from tests.system.lib.compare import same_everywhere


def print_tally(tally):
    print(f"{tally.total()} steps:", *(f"{count:5}  {' | '.join(key)}" for key, count in sorted(tally.items())), sep="\n")


@pytest.fixture
def tally(cleanup):
    """Counts the steps by action and outcome. `-s` shows it."""
    tally = Counter()
    cleanup.callback(print_tally, tally)
    return tally


@pytest.mark.full
@pytest.mark.timeout(4 * 3600)
def test_walk(new_ensemble, seed, tally, pytestconfig):
    walk = Walk(Site(new_ensemble, "zoo"), seed)
    for _ in range(pytestconfig.getoption("walk_steps") or 60):
        step = walk.take_step()
        tally[step.action, str(step)] += 1
    same_everywhere(walk.ensemble)


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.timeout(4 * 3600)
def test_walk_beside_apache(new_ensemble, seed, tally, pytestconfig):
    """Wherever Apache keeps its acknowledged writes and serves, we do too, or one of the guide's exceptions applies"""
    walk = Walk(Site(new_ensemble, "zoo"), seed)
    shadow = Shadow(Site(new_ensemble, "apache"), walk)
    for _ in range(pytestconfig.getoption("walk_steps") or 5):
        step = walk.take_step()
        apache = shadow.repeat(step)
        tally[step.action, str(step), f"Apache {apache}"] += 1
        if apache == Shadow.KEEPS:
            assert step.keeps_writes or step.holder, "Apache keeps writes that none of our members has"
            assert NO_QUORUM not in step.exceptions[:1], "Apache serves, but our members have no quorum"
