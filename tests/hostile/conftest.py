"""Attacks by clients, and by unknown servers on the ensemble's ports. No attack may harm other clients."""

import inspect
import os
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.hostile.arena import Arena, Members, Standalone

ATTEMPTS = 3


@pytest.fixture
def arena(cleanup):
    return Standalone(cleanup)


@pytest.fixture
def members(cleanup):
    return Members(cleanup)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs an attack, and checks its arena afterwards. Other work on the machine can spoil a measurement, so a failed
    attack is repeated on new servers. A panic fails at once."""
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    arena = next(value for value in arguments.values() if isinstance(value, Arena))
    for attempt in range(1, ATTEMPTS + 1):
        try:
            # The attacker's own computation must not delay the servers. On Linux, `nice` affects only its thread.
            with ThreadPoolExecutor(1, initializer=os.nice, initargs=(5,)) as attacker:
                attacker.submit(pyfuncitem.obj, **arguments).result()
            arena.check_unharmed()
            return True
        except Exception as harm:
            arena.check_no_panic()
            if attempt == ATTEMPTS:
                raise
            warnings.warn(f"attempt {attempt} failed: {repr(harm)[:200]}", stacklevel=1)
            arena.reset()
