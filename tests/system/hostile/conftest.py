"""Attacks by clients, and by unknown servers on the ensemble's ports. No attack may harm other clients."""

import os
import shutil

import pytest

from tests.system.hostile.arena import Arena, Members, Standalone

TMPFS = "/dev/shm"


@pytest.fixture
def data_in_memory(monkeypatch):
    """Other tests can stall the disk for seconds, and with it the victims' writes. A container's tmpfs may be too small."""
    if os.access(TMPFS, os.W_OK) and shutil.disk_usage(TMPFS).total > 3 << 30:
        monkeypatch.setenv("ZOO_TEST_TMP", TMPFS)


@pytest.fixture
def arena(data_in_memory, cleanup):
    return Standalone(cleanup)


@pytest.fixture
def arena_on_disk(cleanup):
    """For an attack that keeps the disk busy. Its test must be `quiet`."""
    return Standalone(cleanup)


@pytest.fixture
def members(data_in_memory, cleanup):
    return Members(cleanup)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem):
    """Checks the arena after each attack. A failure in a fixture's teardown would not show the servers' logs."""
    result = yield
    next(value for value in pyfuncitem.funcargs.values() if isinstance(value, Arena)).check_unharmed()
    return result
