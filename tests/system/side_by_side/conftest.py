"""Runs each scenario against Debian's Apache ZooKeeper and against our server, and compares every response.

A scenario is a test that takes `w`, a `World` (world.py). It asserts nothing itself. It is called once for each server,
and fails if the two traces differ. `-vv -rP` prints the traces. The marker `config` selects one of configs.py.

accepted.txt lists the accepted differences with their reasons. later.json holds the responses of a later Apache release
where they differ from Debian's, and a field also passes if it matches that release. To update later.json from the newest
release, set ZOO_TEST_RECORD_LATER=1, and run with `-k debian` and without `-n`.

`full` also runs each scenario against the newest release itself, without later.json.
"""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.system.lib.releases import NEWEST, fetch
from tests.system.lib.servers import Server
from tests.system.side_by_side.compare import complaints, record_later, summary
from tests.system.side_by_side.configs import CONFIGS
from tests.system.side_by_side.world import World

LATER = os.environ.get("ZOO_TEST_RECORD_LATER")


class Servers:
    """Apache's server and ours. Consecutive scenarios with one configuration share them: each has its own znodes, and
    both servers have seen the same requests."""

    def __init__(self):
        self.stack, self.config, self.both = ExitStack(), None, []

    def start(self, kind, config, unused=False):
        if (kind, config) == self.config and not unused:
            return
        self.close()
        # Two shards, to check the order between them.
        shards = {"zoo.shards": os.environ.get("ZOO_TEST_SHARDS", 2)}
        other = Server(fetch(NEWEST).kind, CONFIGS[config]) if LATER else Server("zoo", CONFIGS[config] | shards)
        self.both = [self.stack.enter_context(closing(server)) for server in (Server(kind, CONFIGS[config]), other)]
        for server in self.both:
            server.start()
        self.config = kind, config

    def close(self):
        self.stack.close()
        self.config = None


@pytest.fixture(scope="package")
def shared_servers():
    with closing(Servers()) as servers:
        yield servers


@pytest.fixture(params=["debian", pytest.param("newest", marks=[pytest.mark.full, pytest.mark.maven])])
def w(request, shared_servers):
    """Holds the servers. `pytest_pyfunc_call` passes a `World` instead."""
    marker = config_of(request.node)
    shared_servers.start(fetch(NEWEST).kind if is_newest(request.node) else "apache", *marker.args, **marker.kwargs)
    return shared_servers


def config_of(item):
    return item.get_closest_marker("config", pytest.mark.config("base").mark)


def is_newest(item):
    return item.callspec.params["w"] == "newest"


def is_scenario(item):
    return Path(__file__).parent == item.path.parent and "w" in item.fixturenames


def trace_of(scenario, name, server):
    world = World(server, name)
    try:
        scenario(world)
    finally:
        world.finish()
    assert server.alive(), f"{server.name} has exited"
    server.check_no_panic()
    # Round-trip through JSON, so that fresh and recorded traces compare equal.
    return json.loads(json.dumps(world.trace))


def pytest_configure(config):
    config.addinivalue_line("markers", "config(name, unused=False): the servers of a side-by-side scenario; `unused` restarts them")


def pytest_itemcollected(item):
    if is_scenario(item):
        item.add_marker("apache")
        item.add_marker(pytest.mark.xdist_group(f"side_by_side_{config_of(item).args[0]}"))


def pytest_collection_modifyitems(items):
    """Sorts the scenarios by release and configuration, to save restarts."""
    by_config = iter(sorted(filter(is_scenario, items), key=lambda item: (is_newest(item), config_of(item).args)))
    items[:] = [next(by_config) if is_scenario(item) else item for item in items]


def pytest_pyfunc_call(pyfuncitem):
    if not is_scenario(pyfuncitem):
        return None
    servers, name = pyfuncitem.funcargs["w"], f"{pyfuncitem.path.stem}.{pyfuncitem.originalname}".replace("test_", "")
    # After a failure, the servers may be in different states, so the next scenario gets new ones.
    config, servers.config = servers.config, None
    with ThreadPoolExecutor() as pool:
        left, right = pool.map(lambda server: trace_of(pyfuncitem.function, name, server), servers.both)
    if pyfuncitem.config.get_verbosity() > 1:
        print(*(f"{step['step']}\n    {summary(step['frames'])}" for step in right), sep="\n")
    if LATER:
        assert not is_newest(pyfuncitem), "record with `-k debian`"
        record_later(name, left, right)
    elif lines := complaints(name, left, right, is_newest(pyfuncitem)):
        pytest.fail("\n".join(lines), pytrace=False)
    servers.config = config
    return True
