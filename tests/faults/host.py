"""The server adapts to its host: CPU quotas, hidden files in /proc and /sys, and data on tmpfs."""

import glob
import os
import socket

from tests.lib.web import admin_keys, fetch
from tests.faults.common import SYSTEM_ERROR, Client, Skip, case, mounted, new_server, wait_for
from tests.faults.memory import CONFIG, fill_memory, group, refuses_and_resumes
from tests.faults.surroundings import serves_and_keeps
from tests.lib.servers import four_letters

MIB = 1 << 20
NO_PROC, NO_SYS = ["--mount", "tmpfs", "", "/proc"], ["--mount", "tmpfs", "", "/sys"]
# systemd's ProcSubset=pid.
ONLY_PIDS = ["--mount", "proc", "subset=pid", "/proc"]


def need_root():
    if os.geteuid() != 0:
        raise Skip("mounting needs root")


def threads(launch, keys=None):
    """Starts a server, and returns the allowed cores of its log, replica and shard threads, by name."""
    with new_server({"zoo.shards": None} | (keys or {}), launch=launch) as server:
        server.start()
        server.check_healthy()
        found = {}
        for folder in glob.glob(f"/proc/{server.pid}/task/*"):
            with open(f"{folder}/comm") as file:
                name = file.read().strip()
            if name in ("zoo-log", "zoo-replica") or name.startswith("zoo-shard"):
                # A helper thread may have inherited the name.
                cores = os.sched_getaffinity(int(os.path.basename(folder)))
                found[name] = found.get(name, cores) & cores
        return found


@case
def cpu_quota():
    """Under a parent group's quota of one core, it runs one shard and pins no thread, unless it is asked to."""
    everywhere = os.sched_getaffinity(0)
    if len(everywhere) < 2:
        raise Skip("one core cannot show pinning")
    unpinned = {"zoo-log": everywhere, "zoo-shard-0": everywhere}
    with group(100_000, "cpu") as folder:
        assert (found := threads(["--group", folder])) == unpinned, found
        last = max(everywhere)
        assert (found := threads(["--group", folder], {"zoo.log.core": last}))["zoo-log"] == {last}, found
    assert all(len(cores) == 1 for cores in threads([], {"zoo.pin": "true"}).values())
    assert all(cores == everywhere for cores in threads([], {"zoo.pin": "false"}).values())
    # A machine has only one version of control groups, so imitate version 2. Pinning to one core reveals the quota.
    version_2 = [*NO_PROC, "--mount", "tmpfs", "", "/sys/fs/cgroup", "--write", "/proc/self/cgroup", "0::/pod/server\n",
                 "--write", "/sys/fs/cgroup/pod/cpu.max", "50000 100000\n", "--write", "/sys/fs/cgroup/pod/server/cpu.max", "max 100000\n"]
    assert (found := threads(version_2, {"zoo.pin": "true"})) == dict.fromkeys(unpinned, {min(everywhere)}), found


@case
def hidden_proc_and_sys():
    """With /proc, /sys or both hidden, it serves on IPv4 and IPv6, answers every kind of query, and logs no warning."""
    need_root()
    for launch in (ONLY_PIDS, NO_PROC, NO_SYS, NO_PROC + NO_SYS):
        with new_server(admin_keys() | {"clientPortAddress": None}, launch=launch) as server:
            server.start()
            serves_and_keeps(server)
            if os.path.exists("/proc/net/if_inet6") and "0" * 31 + "1" in open("/proc/net/if_inet6").read():
                assert four_letters("::1", server.port, b"ruok") == b"imok"
            wait_for("the admin port is ready", lambda: fetch(server, "/health/ready").status == 200)
            environment = fetch(server, "/commands/envi").json()
            assert environment["host.name"] == socket.gethostname() and environment["os.memory.max"] != "0MB", environment
            for path in ("/metrics", "/commands/monitor", "/commands/dump", "/console/api/overview", "/health/ready"):
                assert fetch(server, path).status == 200, (launch, path)
            assert "WARN" not in server.log() and "ERROR" not in server.log(), server.log_tail()


@case
def memory_limit_with_hidden_proc():
    """Without /proc/meminfo, and without any /proc, creates are rejected before the kernel kills the server."""
    need_root()
    with group(256 * MIB) as folder:
        # A container sees its own limit at the top of /sys/fs/cgroup.
        container = [*NO_PROC, "--mount", "tmpfs", "", "/sys/fs/cgroup", "--write", "/sys/fs/cgroup/memory.max", str(256 * MIB)]
        for launch in (ONLY_PIDS, container):
            with new_server(CONFIG, launch=["--group", folder, *launch]) as server:
                server.start()
                assert (count := refuses_and_resumes(server)) > 200, count
    with new_server(CONFIG, launch=[*NO_PROC, "--limit", "AS", str(768 * MIB), str(768 * MIB)]) as server:
        server.start()
        refuses_and_resumes(server)


@case
def data_on_tmpfs_counts_as_memory():
    """256 MiB and a larger tmpfs: neither new data nor overwrites get the server killed, and it restarts with its data."""
    keys = {"tickTime": 200, "maxSessionTimeout": CONFIG["maxSessionTimeout"]}
    with group(256 * MIB) as folder, mounted("tmpfs", 2048) as disk, new_server(keys | {"dataDir": f"{disk}/data"}, launch=["--group", folder]) as server:
        server.start()
        client = Client(server)
        assert (count := fill_memory(server, client)) > 60, count
        overwrites = [client.set("/n0", bytes(500_000)) for _ in range(600)]
        assert set(overwrites) <= {0, SYSTEM_ERROR}, set(overwrites)
        assert len(client.get(f"/n{count - 1}")) == 500_000
        server.kill()
        server.start()
        with Client(server) as client:
            assert len(client.get(f"/n{count - 1}")) == 500_000
        print(f"FIGURE memory: 256 MiB with data on tmpfs took {count} znodes of 500 KB and {overwrites.count(0)} overwrites")
