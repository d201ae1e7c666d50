"""One interface for the systems that are compared, each with one server or with three.

Servers have the ids 1, 2 and 3. Each has a network namespace of its own where the machine allows that, so that it can
be cut off like a machine without power.
"""

import base64
import http.client
import json
import os
import shutil
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from benches.binaries import bench_binary
from benches.compare.lib.load import Load
from benches.compare.lib.sides import START_SECONDS_MAX, One, Three, resident_bytes, server_binary
from benches.compare.lib.workloads import DATA_BYTES
from tests.system import TEST_ENV
from tests.system.lib.client import OK, Client, Gone, Refused
from tests.system.lib.ensemble import NETWORKS
from tests.system.lib.servers import launched, spawn_child
from tests.system.lib.wait import wait_for

ETCD = shutil.which("etcd") or os.path.join(TEST_ENV, "etcd", "etcd")
# From this many cores on, the load generator and each server get their own.
DIVIDED_CORES_MIN = 8
SNAPSHOTS_KEPT = 3


def place_of(core):
    """Sorts the threads of one physical core, and the cores of one socket, next to each other."""
    files = (Path(f"/sys/devices/system/cpu/cpu{core}/topology", name) for name in ("physical_package_id", "core_id"))
    return [int(file.read_text()) for file in files if file.exists()], core


def divide_cores(count):
    """Returns the cores of the load generator, and those of each of `count` servers."""
    cores = sorted(os.sched_getaffinity(0), key=place_of)
    if len(cores) < DIVIDED_CORES_MIN:
        return cores, [cores] * count
    quarter = len(cores) // 4
    share = (len(cores) - quarter) // count
    return cores[:quarter], [cores[quarter + number * share :][:share] for number in range(count)]


def on_cores(cores):
    return ["--cores", ",".join(map(str, cores))]


class Contender:
    """Subclasses add `hosts`, `pids`, `network`, `leader`, `start`, `kill`, `writer`, `prepare`, `generate` and `close`."""

    def __init__(self, count, keys, data, load_command, cores=None):
        self.ids, self.tree = list(range(1, count + 1)), {"keys": keys, "data": data}
        load_cores, self.cores = (cores, [cores] * count) if cores else divide_cores(count)
        self.threads = len(load_cores) if load_cores not in self.cores else 1
        self.load = Load(server_binary(), os.path.join(os.environ["ZOO_TEST_TMP"], "json"), launched(on_cores(load_cores), load_command))

    def run(self, workload, seconds, warm_up):
        """Returns the result of the load generator."""
        hosts = self.hosts
        if workload.to_follower:
            hosts = [hosts[self.leader() % len(hosts)]]
        options = {"duration": f"{round(seconds * 1000)}ms", "warm_up": f"{round(warm_up * 1000)}ms", **workload.options}
        if workload.command == "create":
            # Deleting the znodes afterwards would count as the creates' CPU time.
            options = {"data": self.tree["data"], "root": f"/created-{time.time_ns()}", "keep_znodes": True} | options
        elif workload.command not in ("lock", "watch"):
            options = self.tree | {"threads": min(self.threads, options["connections"])} | options
        return self.generate(workload.command, hosts, options)

    def resident_bytes(self):
        return max(resident_bytes(pid)[0] for pid in self.pids)


class ZooKeeper(Contender):
    """Apache's server or ours: `kind` is "apache" or "zoo". Only a single server can have a `data_folder`.

    `layout` returns further keys for a server, given its cores. With `cores`, the servers and the load share just those.
    """

    def __init__(
        self, kind, count, keys, data=DATA_BYTES, network="loopback", config=None, data_folder=None, layout=None, cores=None, binary=None
    ):
        super().__init__(count, keys, data, [server_binary(), "bench"], cores)
        if count == 1:
            self.servers = One(kind, (config or {}) | ({"dataDir": str(data_folder)} if data_folder else {}))
            self.members = [self.servers.server]
        else:
            self.servers = Three(kind, config=config, network=network)
            self.members, self.network = list(self.servers.ensemble.members.values()), self.servers.ensemble.network
        for member, cores in zip(self.members, self.cores):
            member.launch, member.binary = on_cores(cores), binary
            member.keys |= layout(cores) if layout else {}
        self.servers.__enter__()

    hosts = property(lambda self: self.servers.hosts)
    pids = property(lambda self: self.servers.pids)

    def prepare(self):
        self.load.prepare(self.hosts, **self.tree)

    def generate(self, command, hosts, options):
        znodes = {"reuse": True} if "keys" in options else {"root": "/recipe"}
        result = self.load.run(command, hosts, name=command, **(znodes | options))
        self.purge()
        return result

    def purge(self):
        """Deletes Apache's old snapshots, which would fill the disk. Apache itself purges once an hour at most."""
        for member in self.members:
            snapshots = sorted(Path(member.data_folder).glob("version-2/snapshot.*"), key=lambda file: int(file.suffix[1:], 16))
            for file in snapshots[:-SNAPSHOTS_KEPT]:
                file.unlink()

    def leader(self):
        return self.servers.ensemble.wait_settled(START_SECONDS_MAX)

    def start(self, identity):
        self.servers.ensemble.spawn([identity])

    def kill(self, identity):
        self.servers.ensemble.kill(identity)

    def writer(self, identity):
        """Yields after each attempt to write through this server whether it has succeeded. It keeps its session."""
        ticket = {}
        while True:
            try:
                client = Client(self.members[identity - 1], connect_seconds=1.0, **ticket)
                try:
                    ticket = client.ticket()
                    client.create("/failover")
                    while client.set("/failover", b"").err == OK:
                        yield True
                finally:
                    client.drop()
            except Refused:
                ticket = {}
            except Gone:
                pass
            yield False

    def close(self):
        self.servers.close()


class Etcd(Contender):
    def __init__(self, count, keys, data=DATA_BYTES, network="loopback", data_folder=None):
        super().__init__(count, keys, data, [bench_binary("etcd", "ZOO_ETCD_BENCH")])
        self.folder = tempfile.mkdtemp(prefix="etcd-", dir=os.environ["ZOO_TEST_TMP"])
        self.data_folder = data_folder or self.folder
        self.network, self.processes = NETWORKS[network](self.ids), {}
        try:
            for identity in self.ids:
                self.start(identity)
            self.leader()
        except BaseException:
            self.close()
            raise

    hosts = property(lambda self: [self.address(identity, 0) for identity in self.ids])
    pids = property(lambda self: [process.pid for process in self.processes.values()])

    def address(self, identity, port):
        return f"{self.network.host(identity)}:{self.network.ports[identity][port]}"

    def start(self, identity):
        clients, peers = (f"http://{self.address(identity, port)}" for port in (0, 1))
        cluster = ",".join(f"{each}=http://{self.address(each, 1)}" for each in self.ids)
        # etcd keeps all old values. This quota holds those of one part, so no measurement pays for a compaction.
        options = {
            "name": identity,
            "data-dir": os.path.join(self.data_folder, str(identity)),
            "initial-cluster": cluster,
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": peers,
            "initial-advertise-peer-urls": peers,
            "quota-backend-bytes": 8 << 30,
            "logger": "zap",
            "log-level": "error",
        }
        command = self.network.wrap(identity, [ETCD, *(f"--{key}={value}" for key, value in options.items())])
        with open(os.path.join(self.folder, f"{identity}.log"), "ab") as log:
            self.processes[identity] = spawn_child(
                launched(on_cores(self.cores[identity - 1]), command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self, identity):
        process = self.processes.pop(identity)
        process.kill()
        process.wait()

    def ask(self, identity, method, request, seconds_max):
        """Calls the JSON gateway. Returns None after a failure."""
        connection = http.client.HTTPConnection(self.address(identity, 0), timeout=seconds_max)
        try:
            with suppress(OSError, http.client.HTTPException):
                connection.request("POST", f"/v3/{method}", json.dumps(request))
                response = connection.getresponse()
                return json.load(response) if response.status == 200 else None
        finally:
            connection.close()

    def leader(self):
        def settled():
            for identity, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"etcd has exited: {Path(self.folder, f'{identity}.log').read_text()[-1000:]}")
            states = {identity: self.ask(identity, "maintenance/status", {}, 2.0) for identity in self.ids}
            if all(states.values()) and len({(state.get("leader"), state.get("raftAppliedIndex")) for state in states.values()}) == 1:
                return next((identity for identity, state in states.items() if state["header"]["member_id"] == state.get("leader")), None)

        return wait_for("all of etcd's servers follow one leader", settled, START_SECONDS_MAX)

    def writer(self, identity):
        # A write that was forwarded to a dead leader waits for 7 s, so the client gives up early.
        key = base64.b64encode(b"/failover").decode()
        while True:
            yield self.ask(identity, "kv/put", {"key": key}, 0.1) is not None

    def prepare(self):
        self.load.start_command("prepare", self.hosts, "prepare", self.tree | {"connections": 8}).result()
        # After large transactions, etcd 3.4 allocates a large buffer for every read, until it restarts.
        for identity in self.ids:
            self.kill(identity)
            self.start(identity)
            self.leader()

    def generate(self, command, hosts, options):
        return self.load.start_command(command, hosts, command, options).result()

    def close(self):
        for identity in list(self.processes):
            self.kill(identity)
        self.network.close()
        shutil.rmtree(self.folder, ignore_errors=True)
