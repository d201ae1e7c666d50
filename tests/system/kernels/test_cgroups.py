"""The server obeys the limits of cgroup v2, in its own group and in a parent."""

import re

import pytest

from tests.system.faults.helpers import MIB
from tests.system.kernels.server import GuestServer, wait
from tests.system.lib.client import OK, SYSTEM_ERROR

pytestmark = [pytest.mark.kernels, pytest.mark.qemu, pytest.mark.usefixtures("disk")]

PARENT, OWN = "/sys/fs/cgroup/pod", "/sys/fs/cgroup/pod/server"
ANY = "0-3"
# The limits of the parent and of the own group, the number of shards, and the cores of the shards and the log thread.
LAYOUTS = {
    "no_limit": ({}, {}, 2, {"1", "2", "3"}),
    "own_quota": ({"cpu.max": "400000"}, {"cpu.max": "125000 50000"}, 1, {ANY}),
    "parent_quota": ({"cpu.max": "100000"}, {"cpu.max": "300000"}, 1, {ANY}),
    "parent_cpuset": ({"cpuset.cpus": "1-3"}, {}, 1, {"2", "3"}),
    "exclusive_cpuset": ({}, {"cpuset.cpus": "1,3", "cpu.max": "200000"}, 1, {"1", "3"}),
    "shared_cpuset": ({}, {"cpuset.cpus": "1-3", "cpu.max": "200000"}, 1, {"1-3"}),
    "little_memory": ({}, {"memory.max": "120M"}, 1, {ANY}),
}


def start_limited(guest, parent_limits, own_limits):
    guest.run(f"mkdir -p {OWN} && echo +cpu +cpuset +memory >{PARENT}/cgroup.subtree_control")
    for group, limits in (PARENT, parent_limits), (OWN, own_limits):
        for name, value in limits.items():
            guest.run(f"echo {value} >{group}/{name}")
    return GuestServer(guest, group=OWN).wait_serving()


def cores_of_threads(guest, server):
    """The allowed cores of the shards and the log thread. Helper threads may inherit a name, or end meanwhile."""
    text = guest.run(f"grep -hE '^(Name|Pid|Cpus_allowed_list):' /proc/{server.pid}/task/*/status || true")
    threads = re.findall(r"Name:\s(zoo-log|zoo-shard-\d+)\nPid:\s(\d+)\nCpus_allowed_list:\s(\S+)", text)
    oldest_last = sorted(threads, key=lambda thread: -int(thread[1]))
    return {name: cores for name, _, cores in oldest_last}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_threads(guest, layout):
    parent_limits, own_limits, shards, cores = LAYOUTS[layout]
    server = start_limited(guest, parent_limits, own_limits)
    with server.client() as client:
        assert client.create("/a").err == OK
    threads = cores_of_threads(guest, server)
    assert threads.keys() == {"zoo-log", *(f"zoo-shard-{number}" for number in range(shards))}
    assert set(threads.values()) == cores


def test_the_lowest_of_memory_max_and_memory_high_counts(guest):
    server = start_limited(guest, {"memory.max": "600M"}, {"memory.max": "400M", "memory.high": "300M"})
    assert "os.memory.max=300MB" in server.four_letters("envi")


def test_writes_are_rejected_below_memory_max_until_it_is_raised(guest):
    limit, value = 128 * MIB, bytes(500_000)
    server = start_limited(guest, {"memory.max": limit}, {})
    with server.client() as client:
        count = 0
        while (error := client.create(f"/{count}", value).err) == OK:
            count += 1
        assert error == SYSTEM_ERROR and limit / 4 < count * len(value) < limit
        wait("the server gives the reason", lambda: "has reached its memory quota" in server.log())
        assert client.get("/0").data == value

        guest.run(f"echo {4 * limit} >{PARENT}/memory.max")
        # The server must outgrow the old limit, and not only the old quota.
        while server.resident_bytes() < limit:
            count += 1
            wait("the server uses the new limit", lambda: client.create(f"/{count}", value).err == OK)
