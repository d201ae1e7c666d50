"""The cores and the limits decide which threads exist, and where they run."""

import os

import pytest

from tests.system import IS_LARGE
from tests.system.choices.imitations import written
from tests.system.faults.helpers import MIB, NO_PROC, NO_SYS, limit, serves_and_keeps, threads_of

pytestmark = pytest.mark.mounts

# Overrides ZOO_TEST_LARGE and ZOO_TEST_SHARDS.
OWN_CHOICE = dict.fromkeys(["zoo.shards", "zoo.shard.cores", "zoo.replica.core", "zoo.log.core"])
PAIR = sorted(os.sched_getaffinity(0))[:2]
ON_PAIR = ["--cores", ",".join(map(str, PAIR))]
POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
IS_ON_HOST = os.readlink("/proc/self/ns/pid") == "pid:[4026531836]"


@pytest.fixture(autouse=True)
def outside_of_kubernetes(monkeypatch):
    monkeypatch.delenv(*POD, raising=False)


def machine(cores, quota=None, memory="max"):
    """The options of launch.py for a machine with so many cores. Its limits replace those of the real control groups."""
    files = {"/sys/devices/system/cpu/online": f"0-{cores - 1}"}
    for group in ("/sys/fs/cgroup", "/sys/fs/cgroup/cpu", "/sys/fs/cgroup/cpu,cpuacct", "/sys/fs/cgroup/memory"):
        files |= {f"{group}/cpu.max": f"{quota * 100_000 if quota else 'max'} 100000", f"{group}/memory.max": memory}
    return NO_SYS + written(files)


def whole_machine(cores, **limits):
    """A server that cannot ask for its own cores uses all of the machine."""
    return [*machine(cores, **limits), "--refuse", "sched_getaffinity", "ENOSYS"]


def layout(server):
    """The number of shards, and whether the replica has its own thread."""
    names = threads_of(server)
    return sum(name.startswith("zoo-shard") for name in names), "zoo-replica" in names


def cores_per_thread(server):
    return {len(cores) for cores in threads_of(server).values()}


@pytest.mark.fallback
@pytest.mark.two_cores
def test_threads_of_this_step(new_server, monkeypatch):
    """Shows that ZOO_TEST_LARGE has its effect."""
    monkeypatch.delenv("ZOO_TEST_SHARDS", raising=False)
    server = new_server(launch=[] if IS_LARGE else ON_PAIR)
    server.start()
    assert layout(server) == ((8, True) if IS_LARGE else (1, False))


@pytest.mark.seccomp
@pytest.mark.parametrize("cores, shards", [(1, 1), (2, 1), (3, 1), (4, 2), (5, 3), (16, 14)])
def test_threads_follow_the_cores(start_server, cores, shards):
    server = start_server(OWN_CHOICE, launch=whole_machine(cores))
    serves_and_keeps(server)
    assert layout(server) == (shards, cores > 2)


@pytest.mark.seccomp
@pytest.mark.parametrize(
    "launch, shards",
    [(whole_machine(64, quota=8), 6), (whole_machine(64, memory=512 * MIB), 8), (whole_machine(64) + limit("NOFILE", 512), 4)],
    ids=["quota", "memory", "files"],
)
def test_small_container_on_a_large_machine(start_server, launch, shards):
    assert layout(start_server(OWN_CHOICE, launch=launch)) == (shards, True)


@pytest.mark.seccomp
def test_configured_memory_on_a_large_machine(start_server):
    assert layout(start_server(OWN_CHOICE | {"zoo.memory": "512m"}, launch=whole_machine(64))) == (8, True)


@pytest.mark.two_cores
@pytest.mark.parametrize(
    "launch, environment, is_pinned",
    [
        pytest.param(machine(2), {}, True, id="host", marks=pytest.mark.skipif(not IS_ON_HOST, reason="needs a host, not a container")),
        pytest.param(machine(2) + NO_PROC, {}, False, id="container"),
        pytest.param(machine(2, quota=2), {}, False, id="quota"),
        pytest.param(machine(64), {}, True, id="cpuset"),
        pytest.param(machine(64), POD, False, id="pod_on_shared_cores"),
        pytest.param(machine(64, quota=2), POD, True, id="pod_on_own_cores"),
    ],
)
def test_only_exclusive_cores_are_pinned(start_server, launch, environment, is_pinned):
    server = start_server(OWN_CHOICE, launch=ON_PAIR + launch, environment=environment)
    assert cores_per_thread(server) == {1 if is_pinned else 2}


@pytest.mark.two_cores
def test_members_on_one_host_are_not_pinned(new_ensemble):
    ensemble = new_ensemble(config=OWN_CHOICE)
    ensemble[1].launch = ON_PAIR + machine(64)
    ensemble.start()
    assert cores_per_thread(ensemble[1]) == {2}


@pytest.mark.two_cores
@pytest.mark.parametrize("queues, log_core", [(1, PAIR[-1]), (2, PAIR[0])], ids=["one_queue", "two_queues"])
def test_log_runs_where_its_disk_interrupts(new_server, queues, log_core):
    server = new_server(OWN_CHOICE | {"zoo.pin": "true"})
    number = os.stat(server.folder).st_dev
    disk = f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"
    files = {f"{disk}/mq/{queue}": "" for queue in range(queues)}
    files |= {f"{disk}/device/msi_irqs/40": "msix", "/proc/interrupts": "40: 0 99", "/proc/irq/40/effective_affinity_list": PAIR[-1]}
    server.launch = ON_PAIR + NO_SYS + NO_PROC + written(files)
    server.start()
    assert threads_of(server)["zoo-log"] == {log_core}


@pytest.mark.parametrize("group", ["pod", "pod/server"])
def test_memory_high_is_a_limit(start_server, group):
    """Above it, the kernel makes each allocation sleep."""
    files = {"/proc/self/cgroup": "0::/pod/server", "/sys/fs/cgroup/pod/server/memory.max": 400 * MIB}
    server = start_server(launch=NO_SYS + NO_PROC + written(files | {f"/sys/fs/cgroup/{group}/memory.high": 300 * MIB}))
    assert "os.memory.max=300MB" in server.four_letters("envi")
