"""Attacks by clients, and by unknown servers on the ensemble's ports. No attack may harm other clients."""

import inspect
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.hostile.arena import Arena, Members, Standalone, TooSlow
from tests.system.lib.servers import check_no_deaths

ATTEMPTS = 3


@pytest.fixture(autouse=True)
def may_repeat(note_repeat):
    """Makes `note_repeat` available to the hook below."""


@pytest.fixture
def arena(cleanup):
    return Standalone(cleanup)


@pytest.fixture
def members(cleanup):
    return Members(cleanup)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs an attack, and checks its arena afterwards. Other work on the machine can spoil a measurement, so an attack
    that misses a latency bound is repeated on new servers. Any other harm fails at once, in any attempt."""
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    arena = next(value for value in arguments.values() if isinstance(value, Arena))
    for attempt in range(1, ATTEMPTS + 1):
        try:
            # The attacker's own computation must not delay the servers. On Linux, `nice` affects only its thread.
            with ThreadPoolExecutor(1, initializer=os.nice, initargs=(5,)) as attacker:
                attacker.submit(pyfuncitem.obj, **arguments).result()
            arena.check_unharmed()
            return True
        except TooSlow as miss:
            # The delay may be only the first sign of worse harm.
            arena.check_unharmed()
            check_no_deaths()
            if attempt == ATTEMPTS:
                raise
            pyfuncitem.funcargs["note_repeat"](miss)
            arena.reset()
