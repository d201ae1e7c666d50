"""Runs ensembles of real servers, in any mix of Debian's Apache ZooKeeper ("apache") and ours ("zoo").

    with Ensemble(["zoo", "apache", "zoo"], observers={3}) as ensemble:     # ids 1, 2, 3; on loopback
        ensemble.start()                                  # all of them; waits until they serve and one leads
        ensemble.leader()                                 # its id
        ensemble.kill(2); ensemble.start([2])             # SIGKILL; the data stays
        ensemble.pause(1); ensemble.resume(1)             # SIGSTOP, SIGCONT
        ensemble.replace(2, "zoo")                        # the same myid and ports, another kind, an empty data folder
        ensemble.wipe(3)                                  # its data is gone (of a server that does not run)
        ensemble.restore(3, ensemble.back_up(2))          # it gets a copy of the data of 2
    with Ensemble([...], network="namespaces") as ensemble:                 # each server in a network namespace of its own
        ensemble.cut({1}, {2, 3})                         # nothing goes from 1 to 2 and 3, and back; clients reach all
        ensemble.cut({1}, {2, 3}, one_way=True)           # only what 1 sends is lost
        ensemble.heal()
        ensemble.reset(1)                                 # its connections to the others are reset, and it gets no new ones
        ensemble.vanish(1)                                # all its packets are lost, also those of clients
    with Ensemble([...], network="wan") as ensemble:                        # namespaces, with a router between the servers
        ensemble.network.shape({1}, round_trip_ms=80)     # the links of 1; router.py has the other settings

All servers get the same ordinary zoo.cfg, except for dataDir and address. This module kills only the processes that it
started, by pid. The names of its namespaces, bridges and mounts contain the pid of this process.

A partition drops packets silently, like a broken switch. The receiver's routing rules discard packets from the sender's
address (`ip rule ... blackhole`). This needs neither iptables nor tc, which a kernel may lack.
"""

import atexit
import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

from tests.system.lib import servers
from tests.system.lib.commands import zoo_server
from tests.system.lib.dns import NameServer
from tests.system.lib.relay import Relay
from tests.system.lib.router import Router
from tests.system.lib.servers import Server, four_letters, free_port, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

# Several JVMs share a small machine. slf4j-simple sends Apache's log to standard error.
JVM_FLAGS = [
    "-Xmx256m",
    "-Xms32m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Xshare:auto",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS",
]
APACHE_CLASS_PATH = f"{os.environ.get('ZOO_APACHE_CP', servers.NETTY_CLASS_PATH)}:/usr/share/java/slf4j-simple.jar"

# A busy machine may stall a server for a second or two. Tests that wait for a timeout set a shorter syncLimit.
CONFIG = {
    "tickTime": 500,
    "initLimit": 40,
    "syncLimit": 12,
    "maxClientCnxns": 0,
    "minSessionTimeout": 1000,
    "maxSessionTimeout": 60_000,
    "preAllocSize": 64,
    "snapCount": 10_000,
}
# For `Ensemble(config=...)`: replaces the values above with those of ZooKeeper's sample configuration and the defaults.
SAMPLE_CONFIG = {
    "tickTime": 2000,
    "initLimit": 10,
    "syncLimit": 5,
    "preAllocSize": None,
    "snapCount": None,
    "minSessionTimeout": None,
    "maxSessionTimeout": None,
}


class NotPermitted(Exception):
    """The machine forbids creating network namespaces or mounts. The message gives the reason."""


# --- networks ------------------------------------------------------------------------------------------


class Loopback:
    """All servers run on 127.0.0.1, with different ports."""

    def __init__(self, ids):
        # Hold each port until all are chosen, so that they are distinct.
        taken = set()
        self.ports = {}
        for identity in ids:
            self.ports[identity] = tuple(self._port(taken) for _ in range(3))

    @staticmethod
    def _port(taken):
        while (port := free_port()) in taken:
            pass
        taken.add(port)
        return port

    def host(self, _):
        return "127.0.0.1"

    def peer_host(self, identity, reader):
        """The host in the server.N line of `identity`, in the configuration of server `reader`."""
        return self.host(identity)

    def wrap(self, _, command):
        return command

    def close(self):
        pass


class Namespaces:
    """Each server runs in its own network namespace. One bridge connects the servers and the tests."""

    _number = 0

    def __init__(self, ids):
        Namespaces._number += 1
        self.tag = f"{os.getpid()}{chr(96 + Namespaces._number % 26)}"
        self.ids = list(ids)
        self.ports = {identity: (2181, 2888, 3888) for identity in ids}
        self.bridge = f"zb{self.tag}"
        self.made = []
        self.rules = {identity: set() for identity in ids}
        atexit.register(self.close)
        self.subnet = self._free_subnet()
        try:
            self._ip("link", "add", self.bridge, "type", "bridge")
            self.made.append(("link", self.bridge))
            self._ip("addr", "add", f"{self.subnet}.254/24", "dev", self.bridge)
            self._ip("link", "set", self.bridge, "up")
            for identity in ids:
                self.join(identity)
        except NotPermitted:
            self.close()
            raise

    @staticmethod
    def _free_subnet():
        with open("/proc/net/fib_trie") as file:
            used = file.read()
        for third in range(os.getpid() % 256, os.getpid() % 256 + 256):
            subnet = f"10.231.{third % 256}"
            if f"{subnet}." not in used and servers.claim(f"subnet-{subnet}"):
                return subnet
        raise NotPermitted("all of 10.231.0.0/16 is in use")

    @staticmethod
    def _ip(*words):
        try:
            done = subprocess.run(["ip", *words], capture_output=True, text=True, timeout=20)
        except FileNotFoundError:
            raise NotPermitted("there is no `ip` (Debian: iproute2)") from None
        if done.returncode != 0:
            raise NotPermitted(f"ip {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout

    def name(self, identity):
        return f"zoo-{self.tag}-{identity}"

    def host(self, identity):
        return f"{self.subnet}.{identity}"

    def peer_host(self, identity, reader):
        return self.host(identity)

    def join(self, identity):
        """Creates the namespace `identity`. Tests add namespaces for clients that they want to cut off."""
        self.rules.setdefault(identity, set())
        name, outer = self.name(identity), f"zv{self.tag}{identity}"
        self._ip("netns", "add", name)
        self.made.append(("netns", name))
        self._ip("link", "add", outer, "type", "veth", "peer", "name", "eth0", "netns", name)
        self._ip("link", "set", outer, "master", self.bridge, "up")
        self._ip("-n", name, "addr", "add", f"{self.host(identity)}/24", "dev", "eth0")
        self._ip("-n", name, "link", "set", "lo", "up")
        self._ip("-n", name, "link", "set", "eth0", "up")
        # The rule for local addresses has the highest priority. Move it after the rules that drop packets.
        self._ip("-n", name, "rule", "add", "pref", "1000", "lookup", "local")
        self._ip("-n", name, "rule", "del", "pref", "0", "lookup", "local")

    def wrap(self, identity, command):
        return ["nsenter", f"--net=/run/netns/{self.name(identity)}", *command]

    def drop(self, source, target):
        """Starts dropping the packets from `source` to `target`."""
        if source not in self.rules[target]:
            self.rules[target].add(source)
            self._ip("-n", self.name(target), "rule", "add", "pref", "10", "from", self.host(source), "blackhole")
            self._ip("-n", self.name(target), "route", "flush", "cache")

    def check_drops(self, source, target):
        """Asks the kernel what it does with such a packet. For a black hole, it answers with an error."""
        route = ["route", "get", self.host(target), "from", self.host(source), "iif", "eth0"]
        done = subprocess.run(["ip", "-n", self.name(target), *route], capture_output=True, text=True, timeout=20)
        assert "RTNETLINK answers" in done.stderr, f"packets from {source} still reach {target}: {done}"

    def pass_again(self, source, target):
        if source in self.rules[target]:
            self.rules[target].remove(source)
            self._ip("-n", self.name(target), "rule", "del", "pref", "10", "from", self.host(source), "blackhole")
            self._ip("-n", self.name(target), "route", "flush", "cache")

    def _inside(self, identity, commands):
        return self._ip("netns", "exec", self.name(identity), "sh", "-ec", "; ".join(commands))

    def unplug(self, identity):
        """Drops all that `identity` receives, and addresses all that it sends to a network card that does not exist. The
        link stays up, so no sender gets an error."""
        hosts = [self.host(other) for other in self.rules if other != identity] + [f"{self.subnet}.254"]
        self._inside(
            identity,
            [
                "ip rule add pref 10 iif eth0 blackhole",
                *(f"ip neigh replace {host} lladdr 02:00:00:00:00:ff dev eth0 nud permanent" for host in hosts),
            ],
        )
        self.check_drops(254, identity)

    def plug_in(self, identity):
        """Undoes `unplug`."""
        self._inside(identity, ["ip rule del pref 10 iif eth0 blackhole", "ip neigh flush dev eth0 nud permanent"])

    def reset(self, identity, peers):
        """Resets the connections between `identity` and `peers`. Its new attempts fail at once, and theirs get no answer."""
        hosts = [self.host(peer) for peer in peers]
        to_peers = " or ".join(f"dst {host}" for host in hosts)
        kill = f"ss --kill --tcp {to_peers}"
        # The resets need a way out, so the way in closes first. Otherwise a quick server would connect again in between.
        self._inside(
            identity,
            [
                *(f"ip rule add pref 10 from {host} blackhole" for host in hosts),
                kill,
                *(f"ip route add unreachable {host}" for host in hosts),
                kill,
            ],
        )
        left = self._inside(identity, [f"ss --no-header --tcp --numeric state established {to_peers}"])
        assert not left, f"these connections were not reset:\n{left}"

    def close(self):
        atexit.unregister(self.close)
        for kind, name in reversed(self.made):
            words = ["netns", "del", name] if kind == "netns" else ["link", "del", name]
            done = subprocess.run(["ip", *words], capture_output=True, text=True, timeout=20)
            if done.returncode != 0:
                print(f"could not remove {kind} {name}: {done.stderr.strip()}")
        self.made.clear()


class Pods(Namespaces):
    """Like Kubernetes: the servers know each other by name. A server's own name is in its /etc/hosts, and the others
    come from `dns`. A server's address can change."""

    def __init__(self, ids):
        self.moved = set()
        self.nameless = set()  # servers whose own name is not in their /etc/hosts
        self.dns = None
        self.files = tempfile.TemporaryDirectory(prefix="zoo-test-pods-")
        super().__init__(ids)
        self.dns = NameServer(f"{self.subnet}.254")
        for identity in ids:
            self.publish(identity)

    def host(self, identity):
        return f"{self.subnet}.{identity + 100 * (identity in self.moved)}"

    def host_name(self, identity):
        return f"zk{identity}.test"

    def peer_host(self, identity, reader):
        return self.host_name(identity)

    def publish(self, identity):
        self.dns.records[self.host_name(identity)] = self.host(identity)

    def move(self, identity):
        """Gives a server another address. DNS has the old one until `publish`."""
        self._ip("-n", self.name(identity), "-4", "addr", "flush", "dev", "eth0")
        self.moved ^= {identity}
        self._ip("-n", self.name(identity), "addr", "add", f"{self.host(identity)}/24", "dev", "eth0")

    def wrap(self, identity, command):
        hosts, resolver = (os.path.join(self.files.name, f"{name}-{identity}") for name in ("hosts", "resolv.conf"))
        with open(hosts, "w") as file:
            file.write(f"127.0.0.1 localhost {socket.gethostname()}\n")
            if identity not in self.nameless:
                file.write(f"{self.host(identity)} {self.host_name(identity)}\n")
        with open(resolver, "w") as file:
            file.write(f"nameserver {self.subnet}.254\n")
        script = f'mount --bind {hosts} /etc/hosts; mount --bind {resolver} /etc/resolv.conf; exec "$@"'
        return super().wrap(identity, ["unshare", "--mount", "sh", "-ec", script, "-", *command])

    def close(self):
        if self.dns:
            self.dns.close()
        self.files.cleanup()
        super().close()


class WildcardPods(Pods):
    """As in many Compose files, each server has a wildcard as the host in its own server.N line."""

    def peer_host(self, identity, reader):
        return ("[::]", "0.0.0.0")[identity % 2] if identity == reader else self.host_name(identity)


class Wan(Namespaces):
    """The packets between servers pass a `Router`. Clients still use the bridge, so they are next to every server."""

    def __init__(self, ids):
        self.router = None
        super().__init__(ids)
        devices = {identity: f"zt{self.tag}{identity}" for identity in ids}
        self.router = Router(devices)
        for identity, device in devices.items():
            self._ip("link", "set", device, "netns", self.name(identity))
            # CUBIC is Linux's default, but not every machine's.
            way = f"dev {device} src {self.host(identity)} congctl cubic"
            routes = [f"ip route add {self.host(other)} {way}" for other in ids if other != identity]
            self._inside(identity, [f"ip link set {device} txqueuelen 10000 up", *routes])
        self.router.start()

    def shape(self, some=None, others=None, **settings):
        """Sets fields of each `Link` between `some` and `others`, in both directions. The default for each is all servers."""
        pairs = set(itertools.product(some or self.ids, others or self.ids))
        for way, link in self.router.links.items():
            if way in pairs or way[::-1] in pairs:
                for name, value in settings.items():
                    setattr(link, name, value)

    def unplug(self, identity):
        self.shape({identity}, loss=1)
        super().unplug(identity)

    def plug_in(self, identity):
        super().plug_in(identity)
        self.shape({identity}, loss=0)

    def close(self):
        if self.router:
            self.router.close()
        super().close()


class SeparateHosts(Loopback):
    """Like separate machines: each member has its own address, and all use the same ports."""

    def __init__(self, ids):
        super().__init__([0])
        self.ports = dict.fromkeys(ids, self.ports[0])

    def host(self, identity):
        return f"127.0.0.{10 + identity}"


NETWORKS = {"loopback": Loopback, "hosts": SeparateHosts, "namespaces": Namespaces, "pods": Pods, "wildcards": WildcardPods, "wan": Wan}


def namespaces_permitted():
    """Returns None if namespaces are permitted, otherwise the reason."""
    try:
        Namespaces([1]).close()
        return None
    except NotPermitted as why:
        return str(why)


def resets_permitted():
    """Whether `ss --kill` works. It needs a kernel with CONFIG_INET_DIAG_DESTROY, and fails silently without."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as near:
        subprocess.run(["ss", "--kill", "--tcp", "dst", f"127.0.0.1:{listener.getsockname()[1]}"], capture_output=True, timeout=20)
        return near.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0


# --- members -------------------------------------------------------------------------------------------


def copy_folder(source, target):
    # Logs are preallocated, so most of their bytes are zero.
    subprocess.run(["cp", "-a", "--sparse=always", f"{source}/.", target], check=True)


class Member(Server):
    """One server of an ensemble."""

    def __init__(self, kind, identity, ensemble, folder, data_folder=None):
        self.identity = identity
        self.ensemble = ensemble
        super().__init__(kind, folder=folder, jvm_flags=ensemble.jvm_flags)
        os.makedirs(folder, exist_ok=True)
        self.name = f"server {identity} ({self.kind})"
        self.host = ensemble.network.host(identity)
        self.port = ensemble.network.ports[identity][0]
        if kind == "apache":
            self.class_path = APACHE_CLASS_PATH
        self.data_folder = data_folder or os.path.join(folder, "data")
        self.paused = self.vanished = False
        self.keys.update({"dataDir": self.data_folder, "clientPort": self.port, "clientPortAddress": self.host})
        self.keys.update(CONFIG)
        if self.kind == "apache":
            # Since 3.9, Apache writes its padding into the records of a batch that is longer than this, and corrupts them.
            self.keys["preAllocSize"] = 16 << 10
        self.keys.update(ensemble.config)
        if identity in ensemble.observers:
            self.keys["peerType"] = "observer"
        self.keys = {key: value for key, value in self.keys.items() if value is not None}
        self.extra_lines = ensemble.member_lines(identity)
        self.keeps_config = ensemble.config.get("reconfigEnabled") == "true"

    def command(self):
        return self.ensemble.network.wrap(self.identity, super().command())

    def spawn(self):
        os.makedirs(self.data_folder, exist_ok=True)
        with open(os.path.join(self.data_folder, "myid"), "w") as file:
            file.write(f"{self.identity}\n")
        self.paused = False
        super().spawn()

    def is_reachable(self):
        return self.alive() and not self.paused and not self.vanished

    def ask(self, word, seconds_max=2.0):
        """Returns the response to a four-letter command, or "" if none arrives."""
        if not self.is_reachable():
            return ""
        try:
            return four_letters(self.host, self.port, word.encode(), timeout=seconds_max).decode(errors="replace")
        except OSError:
            return ""

    def mode(self):
        """leader, follower, observer, standalone, read-only; None while it does not serve."""
        found = re.search(r"^Mode: (\S+)", self.ask("srvr"), re.MULTILINE)
        return found.group(1) if found else None

    def figures(self):
        """Returns the output of `mntr` as a map from name to text."""
        return dict(line.split("\t", 1) for line in self.ask("mntr").splitlines() if "\t" in line)

    def trust(self):
        """The trust state, or None without a response. A member may serve before it is complete. Apache's always are."""
        if self.kind != "zoo":
            return "complete"
        figures, names = self.figures(), {"0": "complete", "1": "empty", "2": "recovering", "3": "diverged"}
        # The earlier release has no code, and a healthy member has no name.
        return figures.get("zk_trust_state") or names.get(figures.get("zk_trust_code"))

    def kill(self):
        self.paused = False
        super().kill()


class Ensemble:
    """See the top of the file. Ids are 1, 2, ... in the order of `kinds`."""

    def __init__(
        self,
        kinds,
        *,
        observers=(),
        config=None,
        network="loopback",
        jvm_flags=(),
        plain_jvm_flags=None,
        folders=None,
        label="ensemble",
        initial=None,
    ):
        """`initial` lists the members of the first configuration (default: all). The others join by reconfiguration."""
        self.observers = set(observers)
        self.initial = initial
        self.config = dict(config or {})
        self.jvm_flags = [*JVM_FLAGS, *jvm_flags] if plain_jvm_flags is None else list(plain_jvm_flags)
        self.ids = list(range(1, len(kinds) + 1))
        self.network = NETWORKS[network](self.ids)
        self.folder = tempfile.mkdtemp(prefix=f"zoo-test-{label}-", dir=os.environ.get("ZOO_TEST_TMP"))
        self.started = time.monotonic()
        self.story = []
        self.generation = dict.fromkeys(self.ids, 1)
        self.retired = []
        self.may_end = set()  # servers that are allowed to exit
        self.hidden_owners = {}  # path to the owner of a remaining TTL znode, see compare.digest
        self.relays = {}  # by the ids of the learner and the leader
        self._numbers = itertools.count(1)
        self.data_folders = dict(folders or {})  # id to a custom data folder, for example on a small disk
        self.members = {identity: self._member(identity, kind) for identity, kind in zip(self.ids, kinds)}

    def _member(self, identity, kind):
        folder = os.path.join(self.folder, f"{identity}-{kind.partition('@')[0]}-{self.generation[identity]}")
        return Member(kind, identity, self, folder, self.data_folders.get(identity))

    def member_lines(self, own):
        """Returns the first configuration of server `own`. A server that joins later appears only in its own
        configuration, as an observer."""
        lines = []
        for identity in self.initial or self.ids:
            role = "observer" if identity in self.observers else "participant"
            lines.append(f"server.{identity}={self.peer_address(identity, own)}:{role}")
        if self.initial and own not in self.initial:
            lines.append(f"server.{own}={self.peer_address(own, own)}:observer")
        return lines

    def peer_address(self, identity, reader=None):
        _, quorum, election = self.network.ports[identity]
        if (reader, identity) in self.relays:
            quorum = self.relays[reader, identity].port
        return f"{self.network.peer_host(identity, reader)}:{quorum}:{election}"

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        if error:
            print(self.report())
        self.close()

    def __getitem__(self, identity):
        return self.members[identity]

    def close(self):
        """Stops all servers and removes everything that the ensemble created."""
        for member in [*self.members.values(), *self.retired]:
            member.close()
        for relay in self.relays.values():
            relay.close()
        self.network.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def note(self, what):
        """Records an action for the failure report."""
        self.story.append(f"{time.monotonic() - self.started:7.2f} s  {what}")

    def report(self, bytes_max=6000):
        """Returns the recorded actions and the tail of each log."""
        parts = ["actions:", *self.story]
        for member in self.members.values():
            state = "paused" if member.paused else "runs" if member.alive() else "does not run"
            parts.append(f"--- {member.name}, {state}, {member.log_file}:\n{member.log_tail(bytes_max)}")
        return "\n".join(parts)

    # --- state -----------------------------------------------------------------------------------------

    @property
    def participants(self):
        return [identity for identity in self.ids if identity not in self.observers]

    def running(self):
        return [identity for identity, member in self.members.items() if member.is_reachable()]

    def modes(self):
        return {identity: self.members[identity].mode() for identity in self.running()}

    def leader(self):
        """Returns the leader's id. Waits if no server reports that it leads, because a busy one may respond late."""
        return self.wait_leader()

    def term(self):
        """Returns the leader's id and its epoch. The result changes with every election."""
        leader = self.leader()
        return leader, self.zxid(leader) >> 32

    def zxid(self, identity):
        """Returns a member's last zxid. Waits until the member serves."""

        def found():
            return re.search(r"^Zxid: 0x(\w+)", self.members[identity].ask("srvr"), re.MULTILINE)

        return int(self.wait(f"server {identity} reports its zxid", found).group(1), 16)

    def _leader_now(self):
        """Returns the id of the current leader, or None. If two servers claim to lead, returns the one with
        followers."""
        leading = [identity for identity, mode in self.modes().items() if mode == "leader"]
        if len(leading) < 2:
            return leading[0] if leading else None
        return max(leading, key=lambda identity: int(self.members[identity].figures().get("zk_synced_followers", "0")))

    def addresses(self):
        return {identity: (member.host, member.port) for identity, member in self.members.items()}

    # --- waiting ---------------------------------------------------------------------------------------

    def wait(self, what, condition, seconds_max=WAIT_SECONDS_MAX):
        """Like `wait_for`, but fails at once if a member exits."""

        def is_met():
            if value := condition():
                return value
            for identity, member in self.members.items():
                if identity not in self.may_end and member.process is not None:
                    assert member.alive(), f"{member.name} has ended with {member.process.returncode} by itself"

        return wait_for(what, is_met, seconds_max)

    def wait_leader(self, but=(), seconds_max=WAIT_SECONDS_MAX):
        """Waits for a leader that is not in `but`, and returns its id."""

        def found():
            leader = self._leader_now()
            return leader if leader not in but else None

        return self.wait(f"a leader other than {list(but)}", found, seconds_max)

    def wait_settled(self, seconds_max=WAIT_SECONDS_MAX, but=()):
        """Waits until all running members that are not in `but` serve clients and agree on one leader, and until all
        their votes count. Returns the leader's id."""

        def settled():
            modes = {identity: self.members[identity].mode() for identity in self.running() if identity not in but}
            leading = [identity for identity, mode in modes.items() if mode == "leader"]
            if len(leading) != 1 or None in modes.values() or not all(self.members[each].is_started() for each in modes):
                return None
            if any(self.members[each].trust() != "complete" for each in modes):
                return None
            due = {identity: "observer" if identity in self.observers else "follower" for identity in modes}
            due[leading[0]] = "leader"
            if modes != due:
                return None
            followers = sum(mode == "follower" for mode in modes.values())
            figures = self.members[leading[0]].figures()
            synced = int(figures.get("zk_synced_followers", "-1").split(".")[0])
            return leading[0] if synced >= followers else None

        leader = self.wait("all serve, one leads, the others follow it", settled, seconds_max)
        self.note(f"settled: {self.members[leader].name} leads")
        return leader

    def allow_end(self, identity):
        """Allows this server to exit. Returns a function that reports whether it has exited."""
        self.may_end.add(identity)
        self.members[identity].may_exit = True
        return lambda: not self.members[identity].alive()

    def forbid_end(self, identity):
        self.may_end.discard(identity)
        if self.members[identity].alive():
            self.members[identity].may_exit = False

    def sequence(self):
        """Returns a new unique number."""
        return next(self._numbers)

    # --- actions ---------------------------------------------------------------------------------------

    def spawn(self, ids=None):
        for identity in ids or self.ids:
            self.note(f"start {self.members[identity].name}")
            self.members[identity].spawn()

    def start(self, ids=None, seconds_max=WAIT_SECONDS_MAX):
        """Starts these members (default: all) and waits until the ensemble serves. Returns the leader's id."""
        self.spawn(ids)
        return self.wait_settled(seconds_max)

    def kill(self, *ids):
        assert ids, "nobody to kill"
        for identity in ids:
            self.note(f"kill -9 {self.members[identity].name}")
        # Signal all before waiting for any, so that they die at the same time.
        for identity in ids:
            self.members[identity].send_signal(signal.SIGKILL)
        for identity in ids:
            self.members[identity].kill()

    def stop(self, identity):
        """Stops members with SIGTERM, as an operator does."""
        self.note(f"stop {self.members[identity].name}")
        return self.members[identity].stop()

    def shut_down(self, *ids):
        """Stops these members cleanly. The leader comes last, so that they start no further epoch."""
        for identity in sorted(ids, key=lambda identity: self.members[identity].mode() == "leader"):
            self.stop(identity)

    def pause(self, *ids):
        assert ids, "nobody to pause"
        for identity in ids:
            self.note(f"SIGSTOP {self.members[identity].name}")
            self.members[identity].pause()
            assert self.members[identity].alive(), f"{self.members[identity].name} has ended"
            self.members[identity].paused = True

    def resume(self, *ids):
        for identity in ids:
            self.note(f"SIGCONT {self.members[identity].name}")
            os.kill(self.members[identity].pid, signal.SIGCONT)
            self.members[identity].paused = False

    def replace(self, identity, kind, keeps_data=False):
        """Stops a server cleanly and replaces it with one of another kind, without starting it. The new server is
        empty, unless `keeps_data` is set."""
        old = self.members[identity]
        if old.process is not None:
            self.stop(identity)
        self.generation[identity] += 1
        self.data_folders.pop(identity, None)
        if keeps_data:
            self.data_folders[identity] = old.data_folder
            if (old.kind, kind) == ("zoo", "apache"):
                subprocess.run([zoo_binary(), "export", old.config_file], check=True, stdout=subprocess.DEVNULL)
        self.retired.append(old)
        self.members[identity] = self._member(identity, kind)
        self.note(f"{old.name} becomes {self.members[identity].name}")

    def wipe(self, identity):
        """Deletes all data of a member, as if its disk were replaced."""
        assert os.listdir(self.members[identity].data_folder), f"{self.members[identity].name} has no data to lose"
        self._empty(identity)

    def _empty(self, identity):
        member = self.members[identity]
        assert not member.alive(), f"{member.name} runs"
        self.note(f"wipe {member.name}")
        os.makedirs(member.data_folder, exist_ok=True)
        for name in os.listdir(member.data_folder):
            path = os.path.join(member.data_folder, name)
            shutil.rmtree(path) if os.path.isdir(path) else os.remove(path)

    def back_up(self, identity):
        """Copies the data of a stopped member, and returns the copy's path. The copy ends with the ensemble."""
        member = self.members[identity]
        assert not member.alive(), f"{member.name} runs"
        copy = os.path.join(self.folder, f"copy-{self.sequence()}")
        self.note(f"copy the data of {member.name} to {copy}")
        copy_folder(member.data_folder, copy)
        return copy

    def restore(self, identity, copy):
        """Replaces the data of a stopped member with a copy, which may be from any member of any ensemble."""
        self._empty(identity)
        self.note(f"{self.members[identity].name} gets {copy}")
        copy_folder(copy, self.members[identity].data_folder)

    def discard(self, identity):
        """Stops a member, and runs `zoo-server discard` on its data."""
        self.stop(identity)
        self.note(f"discard the data of {self.members[identity].name}")
        done = zoo_server("discard", self.members[identity].config_file)
        assert done.returncode == 0, done

    def initialize(self, identity):
        """Stops a member, and declares its data valid."""
        self.stop(identity)
        self.note(f"initialize {self.members[identity].name}")
        Path(self.members[identity].data_folder, "initialize").touch()

    def edit(self, ids, members):
        """Gives the servers `ids` a new zoo.cfg that lists `members`. The others among them get an observer's line."""
        self.note(f"the zoo.cfg of {sorted(ids)} lists {sorted(members)}")
        self.initial = sorted(members)
        for identity in ids:
            self.members[identity].extra_lines = self.member_lines(identity)
            self.members[identity].write_config()

    def relay(self, learner, leader):
        """Puts a relay on the way from one member to another's quorum port, and returns it. Call it before the start."""
        self.relays[learner, leader] = Relay(self.network.ports[leader][1])
        self.members[learner].extra_lines = self.member_lines(learner)
        return self.relays[learner, leader]

    def move(self, identity):
        """Gives a stopped member a new address, on the network "pods"."""
        member = self.members[identity]
        self.network.move(identity)
        member.host = member.keys["clientPortAddress"] = self.network.host(identity)
        self.note(f"{member.name} moves to {member.host}")

    def cut(self, some, others, one_way=False):
        """Drops all packets from `some` to `others`, and in the opposite direction unless `one_way` is set."""
        self.note(f"cut {sorted(some)} {'->' if one_way else '|'} {sorted(others)}")
        ways = [way for pair in itertools.product(some, others) for way in ([pair] if one_way else [pair, pair[::-1]])]
        assert ways, "nothing to cut"
        for way in ways:
            self.network.drop(*way)
        for way in ways:
            self.network.check_drops(*way)

    def reset(self, identity):
        """Resets a member's connections to the other members, and allows no new ones. `heal` does not undo this."""
        self.note(f"reset the links of {self.members[identity].name}")
        self.network.reset(identity, set(self.ids) - {identity})

    def vanish(self, identity):
        """Drops all packets from and to a member, as if its machine had lost power. `heal` does not undo this."""
        self.note(f"{self.members[identity].name} vanishes")
        self.network.unplug(identity)
        self.members[identity].vanished = True

    def heal(self):
        self.note("heal")
        for target, sources in self.network.rules.items():
            for source in list(sources):
                self.network.pass_again(source, target)
