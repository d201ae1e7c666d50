"""A scenario is a test that injects faults into an ensemble while concurrent clients use it.

    @scenario("ZZZz", full="AAZz", network="namespaces")
    def test_leader_cut_off(ensemble, load):
        ...

Each word is one ensemble, and lists its servers by id: Z is ours, A is Apache's, and lower case is an observer.

These invariants are checked after each scenario. Every acknowledged write exists. Each key's history is linearizable.
No session has gone back in time, even across servers. Exactly the live sessions have ephemerals. Sequence numbers are
unique. All members have the same tree (data, ACLs, stat) and digest at one zxid. See tests/system/lib/load.py and history.py.

ZOO_TEST_KINDS replaces the servers of the ensembles that have only ours. For example, `A` validates the scenarios
themselves with Apache's servers, and `ZA` alternates.
"""

import functools
import itertools
import os
import time
from dataclasses import dataclass, field

import pytest

from tests.system.lib.ensemble import CONFIG

# For scenarios in which servers must detect a silent peer.
SOON = {"syncLimit": 4}
SYNC_SECONDS = CONFIG["tickTime"] * SOON["syncLimit"] / 1000
# For ensembles with Apache's servers. With a factor of -1, Apache's leader sends no DIFF from its log files. A learner
# that lags behind the in-memory commit log gets a SNAP.
MIXED = {"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 500, "snapshotSizeFactor": -1}
# For `load`: no client may lose its session.
SESSIONS_SURVIVE = {"sessions_survive": True, "leave": 0.0, "session_ms": 15_000}


@dataclass
class Plan:
    """What the fixtures `ensemble` and `load` set up."""

    word: str
    network: str = "loopback"
    config: dict = field(default_factory=dict)
    load: dict = field(default_factory=dict)  # options of `Load`
    start: tuple = None  # the servers to start first; the scenario starts the others
    initial: tuple = None  # the members of the first configuration
    small_disk: int = None  # this server's data is on a file system of 160 MB


def layout(word):
    """The arguments of `Ensemble` for these servers."""
    return {
        "kinds": [{"Z": "zoo", "A": "apache"}[letter] for letter in word.upper()],
        "observers": {identity for identity, letter in enumerate(word, 1) if letter.islower()},
    }


def with_chosen_kinds(word):
    """Applies ZOO_TEST_KINDS."""
    kinds = itertools.cycle(os.environ.get("ZOO_TEST_KINDS", "Z"))
    return "".join(kind.lower() if letter.islower() else kind for letter, kind in zip(word, kinds))


def scenario(words="", *, full="", only_ours=False, **options):
    """Runs a test with each ensemble in `words`, and in the full suite also with those in `full`. `only_ours`: Apache's
    servers would fail, so ZOO_TEST_KINDS does not apply. `options` go to `Plan`."""

    def parameter(word, is_full):
        if not only_ours and "A" not in word.upper():
            word = with_chosen_kinds(word)
        plan = Plan(word, **options)
        marks = {
            "system": True,  # the load keeps a core busy, and its checks wait for sessions to expire
            "full": is_full,
            "apache": "A" in word.upper(),
            "namespaces": plan.network != "loopback",
            "ext4": plan.small_disk,
            "kazoo": plan.load.get("sessions_survive"),
        }
        return pytest.param(plan, id=word, marks=[getattr(pytest.mark, name) for name, applies in marks.items() if applies])

    def decorate(inject_faults):
        @functools.wraps(inject_faults)
        def test(ensemble, load):
            inject_faults(ensemble, load)
            load.finish()
            for member in [*ensemble.members.values(), *ensemble.retired]:
                member.check_no_panic()

        plans = [parameter(word, False) for word in words.split()] + [parameter(word, True) for word in full.split()]
        return pytest.mark.parametrize("plan", plans)(test)

    return decorate


def others(ensemble, *ids):
    return [identity for identity in ensemble.participants if identity not in ids]


def choose(load, choices):
    """A random choice that depends on the seed."""
    return load.chance.choice(sorted(choices))


def back(ensemble, load, *ids):
    """Restarts these members, and waits until all members serve and all clients make progress."""
    ensemble.start(ids)
    load.progress()


def acknowledges_nothing(ensemble, load):
    """Call this when the quorum is lost. Checks that the members stop serving, and that no later write succeeds."""
    lost_at = time.monotonic()
    ensemble.wait("all members stop serving", lambda: not any(ensemble.modes().values()))
    load.run_for(1.0)
    assert load.acknowledged_since(lost_at) == 0, "writes were acknowledged without a quorum"
