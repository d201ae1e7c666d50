"""Fixtures for pytest, which loads this module by its entry point. A failed test shows the logs of its servers."""

from collections.abc import Generator, Iterator, Mapping
from typing import Any

import pytest

from ._ensemble import Ensemble
from ._member import Member, listeners, log_tail
from ._server import Server

# The servers that were open during the current test, also those from `with` and from the user's own fixtures.
_servers: list[Member] = []


@pytest.fixture
def zoo_config() -> Mapping[str, object]:
    """Further keys of zoo.cfg for `zoo_server` and `zoo_ensemble`. Override or parametrize this fixture."""
    return {}


@pytest.fixture
def zoo_server(zoo_config: Mapping[str, object]) -> Iterator[Server]:
    """A running standalone server for this test."""
    with Server(config=zoo_config) as server:
        yield server


@pytest.fixture
def zoo_ensemble(zoo_config: Mapping[str, object]) -> Iterator[Ensemble]:
    """A running ensemble of three voters for this test."""
    with Ensemble(config=zoo_config) as ensemble:
        yield ensemble


def pytest_configure(config: pytest.Config) -> None:
    if _servers.append not in listeners:
        listeners.append(_servers.append)
        config.add_cleanup(lambda: listeners.remove(_servers.append))


# The newer `wrapper=True` would need pluggy 1.1.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport() -> Generator[None, Any]:
    report = (yield).get_result()
    if report.failed:
        report.sections += [(f"Captured log of {server}", tail) for server in _servers if (tail := log_tail(server))]
    if report.when == "teardown":
        _servers[:] = [server for server in _servers if server._workspace.is_open]
