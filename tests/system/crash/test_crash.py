"""Repeatedly kills a server under load with SIGKILL, and checks the state that it recovers.

ZOO_TEST_SEED repeats a load. ZOO_CRASH_ROUNDS sets the length of `test_crash[zoo]`; a long run needs `--timeout 0`.

Each round starts the server, compares all znodes with the acknowledged writes, resumes the sessions, runs a load, and
sends kill -9 at a random time. Some rounds also kill the server during recovery. The load has several concurrent,
pipelining writers with unique values. They create, set, delete and list znodes (also sequential and ephemeral ones),
send multis that succeed or fail, and close sessions. All rounds share one data folder with a small snapCount, so that
snapshots, purges and recoveries accumulate.

Every acknowledged write must exist, with its zxid. Of each writer's requests in flight at the crash, a prefix must have
taken effect (see model.py). Multis must be atomic, and nothing else may exist. The checker then computes the digest of
all znodes and compares it with the server's (`hash`). At the end, our server's data must also pass `zoo-server log
verify` and `zoo-server snapshot verify`.
"""

import os
import random
import selectors
import shutil
import struct
import time
import zlib
from collections import Counter, deque

import pytest

from tests.system.crash.model import VERSION, Model
from tests.system.lib.client import OK, SESSION_MS, STAT, Client, Refused, read_data, read_stat, read_strings
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import (
    OPEN,
    SILENT,
    Op,
    acl,
    create_body,
    multi_body,
    path_version,
    path_watch,
    set_acl_body,
    set_data_body,
    string,
    vector,
)
from tests.system.lib.wait import WAIT_SECONDS_MAX

TOP = "/crash"
SHARED = "/crash/shared"
NAMES = 24  # the number of znode names that a writer uses
WINDOW = 32  # requests in flight per writer
SHARED_MAX = 400  # above this size, a round first empties the shared folder
HASH_EVERY = 128  # a server records its digest at multiples of this zxid
OTHER_ACL = [(31, "world", "anyone"), (1, "ip", "10.0.0.0/8")]
WRITERS = 6
LOAD_SECONDS_MAX = 0.6
CONFIG = {
    "maxSessionTimeout": SESSION_MS,
    "snapCount": 500,
    "preAllocSize": 64,
    "autopurge.snapRetainCount": 3,
    "autopurge.purgeInterval": 1,
}

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("two_shards")]


# --- one writer ----------------------------------------------------------------------------------------


class Writer:
    """Sends random requests within its folder, and predicts the result of each."""

    def __init__(self, number, chance):
        self.number = number
        self.chance = chance
        self.folder = f"{TOP}/w{number}"
        self.acked = Model(self.folder)  # the state after the acknowledged requests
        self.planned = None  # the same, including the requests in flight
        self.on_its_way = deque()  # (request, expected error, expected response)
        self.client, self.session = None, 0
        self.may_be_closed = False
        self.values = 0
        self.zxid_max = 0
        self.answered = Counter()

    def connect(self, server):
        """Resumes the session if it may still exist, otherwise opens a new one."""
        self.on_its_way.clear()
        try:
            self.client = Client(server, **self.client.ticket() if self.client else {})
            assert self.may_be_closed != "surely", f"writer {self.number}: its closed session {self.session:#x} still exists"
        except Refused:
            assert self.may_be_closed, f"writer {self.number}: its session {self.session:#x} is lost"
            self.client = Client(server)
        self.client.socket.sock.setblocking(False)
        self.session = self.client.session
        self.may_be_closed = False
        self.planned = self.acked.copy()

    def value(self):
        self.values += 1
        padding = b"." * self.chance.choice((10, 100, 1000, 20_000)) if self.chance.random() < 0.2 else b""
        return b"%d-%d-" % (self.number, self.values) + padding

    def name(self):
        return f"{self.folder}/k{self.chance.randrange(NAMES)}"

    def one(self):
        """Returns a request that is also valid inside a multi."""
        chance, nodes = self.chance, self.planned.nodes
        path = self.name()
        node = nodes.get(path)
        version = -1 if node is None or chance.random() < 0.5 else node[VERSION] + (chance.random() < 0.1)
        draw = chance.random()
        if node is None or draw < 0.1:
            return (("ephemeral" if chance.random() < 0.3 else "create"), path, self.value())
        if draw < 0.65:
            return ("set", path, self.value(), version)
        if draw < 0.9:
            return ("delete", path, version)
        return ("sequential", f"{self.folder}/s-", self.value())

    def draw(self):
        """The next request."""
        chance = self.chance
        if self.folder not in self.planned.nodes:
            return ("create", self.folder, b"")
        numbered = [path for path in self.planned.nodes if path.startswith(f"{self.folder}/s-")]
        if len(numbered) > 40:
            return ("delete", chance.choice(numbered), -1)
        draw = chance.random()
        if draw < 0.72:
            return self.one()
        if draw < 0.85:
            parts = [self.one() for _ in range(chance.randrange(1, 6))]
            if chance.random() < 0.3:
                parts.insert(chance.randrange(len(parts) + 1), ("check", self.name(), chance.randrange(3)))
            return ("multi", parts)
        if draw < 0.95:
            return ("shared", self.value().decode())
        if draw < 0.995 or self.chance.random() < 0.5:
            return ("acl", self.name())
        return ("close",)

    def push(self):
        """Fills the window; returns the bytes to send."""
        out = []
        while len(self.on_its_way) < WINDOW and not self.may_be_closed:
            what = self.draw()
            err, answer = self.planned.apply(what, self.session)
            self.on_its_way.append((what, err, answer))
            out.append(self.encode(what))
            if what[0] == "close":
                self.may_be_closed = True
        return b"".join(out)

    def encode(self, what):
        kind = what[0]
        if kind == "multi":
            return self.client.encode(Op.MULTI, multi_body([encode_one(part) for part in what[1]]))
        if kind == "close":
            return self.client.encode(Op.CLOSE_SESSION)
        if kind == "shared":
            return self.client.encode(Op.CREATE, create_body(f"{SHARED}/n-", what[1].encode(), OPEN, 2))
        return self.client.encode(*encode_one(what))

    def take(self, payload):
        """Checks a response against the prediction, and records what it acknowledges."""
        zxid, err, body = self.client.decode(payload)
        what, err_due, due = self.on_its_way.popleft()
        self.acked.apply(what, self.session, zxid)
        assert zxid > self.zxid_max or what[0] == "check", (self.number, what)
        self.zxid_max = zxid
        self.answered["refused" if err_due else what[0]] += 1
        came = self.read(what[0], err, body)
        if what[0] == "shared" and err == OK:
            self.acked.shared[what[1]] = came[1]
            return
        assert came == (err_due, due), (self.number, what)

    @staticmethod
    def read(kind, err, body):
        if kind == "multi":
            return read_multi(err, body)
        if err != OK:
            return err, None
        if kind in ("create", "ephemeral", "sequential", "shared"):
            return OK, body[4:].decode()
        if kind == "set":
            return OK, read_stat(body)["version"]
        if kind == "acl":
            return OK, read_stat(body)["aversion"]
        return OK, None

    def settle(self, actual, shared, zxid_floor):
        """After a crash, finds and returns how many of the requests in flight took effect."""
        state = self.acked.copy()
        closed = False
        difference = state.difference(actual, shared, zxid_floor)
        first_difference, done = difference, 0
        for what, _, _ in self.on_its_way if difference else ():
            state.apply(what, self.session)
            closed |= what[0] == "close"
            done += 1
            difference = state.difference(actual, shared, zxid_floor)
            if difference is None:
                break
        if difference is not None:
            raise AssertionError(
                f"writer {self.number}, with {len(self.on_its_way)} requests in flight: no prefix of them explains "
                f"the state. With none: {first_difference}. With all: {difference}. In flight: "
                f"{[what for what, _, _ in self.on_its_way][:8]}"
            )
        state.learn(actual, shared)
        self.acked = state
        if closed:
            self.may_be_closed = "surely"
        return done


def encode_one(what):
    kind, path = what[0], what[1]
    if kind in ("create", "ephemeral", "sequential"):
        return Op.CREATE, create_body(path, what[2], OPEN, {"create": 0, "ephemeral": 1, "sequential": 2}[kind])
    if kind == "set":
        return Op.SET_DATA, set_data_body(path, what[2], what[3])
    if kind == "delete":
        return Op.DELETE, path_version(path, what[2])
    if kind == "check":
        return Op.CHECK, path_version(path, what[2])
    if kind == "acl":
        return Op.SET_ACL, set_acl_body(path, OTHER_ACL, -1)
    raise AssertionError(kind)


def read_multi(err, body):
    """Returns (error, results) in the form of Model. The errors come from the individual results."""
    if not body:
        return err, None
    answers, at, errors = [], 0, False
    while True:
        kind, done, _ = struct.unpack_from(">i?i", body, at)
        at += 9
        if done:
            break
        if kind == Op.ERROR:
            errors = True
            answers.append(struct.unpack_from(">i", body, at)[0])
            at += 4
        elif kind == Op.CREATE:
            length = struct.unpack_from(">i", body, at)[0]
            answers.append(body[at + 4 : at + 4 + length].decode())
            at += 4 + length
        elif kind == Op.SET_DATA:
            answers.append(read_stat(body, at)["version"])
            at += STAT.size
        else:
            answers.append(None)
    if not errors:
        return OK, answers
    return next(answer for answer in answers if answer != OK), answers


# --- the whole tree ------------------------------------------------------------------------------------


def read_tree(client):
    """Returns a map from path to (value, stat) for all znodes."""
    tree = {}
    level = ["/"]
    while level:
        datas = client.ask_all(Op.GET_DATA, [path_watch(path, False) for path in level])
        parents = []
        for path, (_, err, body) in zip(level, datas):
            assert err == OK, f"reading {path}: error {err}"
            value, stat = tree[path] = read_data(body)
            if stat["numChildren"]:
                parents.append(path)
        level = []
        for path, (_, _, body) in zip(parents, client.ask_all(Op.GET_CHILDREN, [path_watch(p, False) for p in parents])):
            names, _ = read_strings(body)
            assert len(names) == tree[path][1]["numChildren"], path
            level += [f"{path}/{name}" if path != "/" else f"/{name}" for name in names]
    return tree


def digest(tree):
    """Computes the AdHash of all znodes outside /zookeeper, like ZooKeeper's DigestCalculator."""
    total = 0
    for path, (value, stat) in tree.items():
        if path.startswith("/zookeeper/"):
            continue
        creates = (stat["cversion"] + stat["numChildren"]) // 2
        crc = zlib.crc32(b"" if path == "/" else path.encode())
        crc = zlib.crc32(value or b"", crc)
        crc = zlib.crc32(
            struct.pack(
                ">qqqqqiiiq",
                stat["czxid"],
                stat["mzxid"],
                stat["pzxid"],
                stat["ctime"],
                stat["mtime"],
                stat["version"],
                creates,
                stat["aversion"],
                stat["ephemeralOwner"],
            ),
            crc,
        )
        total += crc
    return total & ((1 << 64) - 1)


def check_digest(server, client, tree):
    """Consumes zxids with failing requests until the server records its digest, then compares the digests."""
    zxid = 0
    while zxid % HASH_EVERY or not zxid:
        missing = 1 if not zxid else HASH_EVERY - zxid % HASH_EVERY
        zxid = client.ask_all(Op.DELETE, [path_version("/no-such-znode", -1)] * missing)[-1].zxid
    lines = server.four_letters("hash").split("\n")
    kept = dict(line.split(": ") for line in lines if ": " in line)
    found = kept.get(f"{zxid:x}")
    assert found is not None, f"`hash` has nothing for zxid {zxid:x}: {lines[-5:]}"
    assert int(found) & ((1 << 64) - 1) == digest(tree), f"the digest at zxid {zxid:x} is not that of the znodes"


# --- rounds --------------------------------------------------------------------------------------------


class Crash:
    def __init__(self, server, seed):
        print(f"data in {server.folder}")
        self.server = server
        self.chance = random.Random(seed)
        self.writers = [Writer(number, random.Random(f"{seed}/{number}")) for number in range(WRITERS)]
        self.figures = Counter()
        server.start()
        with Client(server) as client:
            assert client.create(TOP).err == client.create(SHARED).err == OK

    def round(self):
        self.load(self.chance.uniform(0.02, LOAD_SECONDS_MAX))
        while self.chance.random() < 0.2:
            # Kill it during recovery, which must be as crash-safe as normal operation.
            self.server.spawn()
            time.sleep(self.chance.random() * (0.3 if self.server.kind == "zoo" else 2.0))  # chooses the time of the kill
            self.server.kill()
            self.figures["killed while starting"] += 1
        self.server.start()
        self.verify()
        self.figures["rounds"] += 1

    def verify(self):
        client = Client(self.server)
        tree = read_tree(client)
        shared = {}
        for path, (value, _) in tree.items():
            if path.startswith(SHARED + "/"):
                assert value.decode() not in shared, f"{value!r} was created twice"
                shared[value.decode()] = path
        folders = {writer.folder: {} for writer in self.writers}
        for path, found in tree.items():
            parts = path.split("/")
            if path.startswith(TOP + "/w"):
                folders["/".join(parts[:3])][path] = found
            elif path not in ("/", TOP, SHARED) and not path.startswith((SHARED + "/", "/zookeeper")):
                raise AssertionError(f"{path} was never created")
        shared_by = {writer.number: {} for writer in self.writers}
        for value, path in shared.items():
            shared_by[int(value.split("-")[0])][value] = path
        floor = max(writer.zxid_max for writer in self.writers) if all(w.zxid_max for w in self.writers) else 0
        # A request in flight may precede another writer's newest response. Only a writer's own responses give a lower
        # bound.
        for writer in self.writers:
            self.figures["in flight"] += len(writer.on_its_way)
            done = writer.settle(folders[writer.folder], shared_by[writer.number], writer.zxid_max)
            self.figures["in flight and applied"] += done
            writer.on_its_way.clear()
        changed = [path for path, (_, stat) in tree.items() if stat["aversion"] and path.startswith(TOP)]
        for path, (_, err, body) in zip(changed, client.ask_all(Op.GET_ACL, [string(path) for path in changed])):
            assert err == OK and body[: -STAT.size] == vector(OTHER_ACL, acl), path
        newest = client.ask(Op.EXISTS, path_watch("/", False)).zxid
        assert newest >= floor, f"the server is at zxid 0x{newest:x}, and had acknowledged 0x{floor:x}"
        check_digest(self.server, client, tree)
        if len(shared) > SHARED_MAX:
            for _, err, _ in client.ask_all(Op.DELETE, [path_version(path, -1) for path in shared.values()]):
                assert err == OK, f"emptying the shared folder: error {err}"
            for writer in self.writers:
                writer.acked.shared.clear()
        client.end()

    def load(self, seconds):
        """Runs all writers until the kill, then reads the responses that the server had already sent."""
        selector = selectors.DefaultSelector()
        for writer in self.writers:
            writer.connect(self.server)
            selector.register(writer.client.socket.sock, selectors.EVENT_READ, writer)
        unsent = {writer: writer.push() for writer in self.writers}
        death = time.monotonic() + seconds
        killed = False
        while selector.get_map():
            if not killed and time.monotonic() >= death:
                assert time.monotonic() < death + WAIT_SECONDS_MAX, "a writer gets no response"
                # Otherwise, on a busy machine, the server might have nothing to lose.
                if all(writer.answered for writer in self.writers):
                    self.server.kill()
                    killed = True
            for writer in self.writers:
                if unsent[writer] and not killed:
                    unsent[writer] = self.send(writer, unsent[writer])
            for key, _ in selector.select(timeout=0.005 if not killed else 1.0):
                writer = key.data
                try:
                    chunk = writer.client.socket.sock.recv(1 << 18)
                except BlockingIOError:
                    continue
                except OSError:
                    chunk = b""
                writer.client.socket.pending += chunk
                while (payload := writer.client.socket.receive(0)) is not SILENT:
                    writer.take(payload)
                if not chunk:
                    selector.unregister(writer.client.socket.sock)
                    writer.client.drop()
                    if not killed:
                        self.reopen(writer, selector)
                        unsent[writer] = writer.push()
                elif not killed and len(writer.on_its_way) <= WINDOW // 2:
                    unsent[writer] += writer.push()
        for writer in self.writers:
            self.figures.update(writer.answered)
            writer.answered.clear()

    @staticmethod
    def send(writer, data):
        try:
            return data[writer.client.socket.sock.send(data) :]
        except BlockingIOError:
            return data
        except OSError:
            return b""

    def reopen(self, writer, selector):
        """Handles a connection that the server closed. This is allowed only after a closeSession."""
        assert writer.may_be_closed and not writer.on_its_way, f"writer {writer.number}: the server closed the connection"
        writer.may_be_closed = "surely"
        writer.connect(self.server)
        selector.register(writer.client.socket.sock, selectors.EVENT_READ, writer)


@pytest.fixture
def new_crash(new_server, tmp_path, seed):
    """pytest keeps the `tmp_path` of a failed test."""
    return lambda kind="zoo": Crash(new_server(CONFIG, kind, folder=str(tmp_path)), seed)


@pytest.mark.parametrize(
    "kind, rounds",
    [
        pytest.param("zoo", int(os.environ.get("ZOO_CRASH_ROUNDS", "15")), id="zoo", marks=pytest.mark.fallback),
        # Validates the checker.
        pytest.param("apache", 4, id="apache", marks=[pytest.mark.full, pytest.mark.apache]),
    ],
)
def test_crash(new_crash, kind, rounds):
    crash = new_crash(kind)
    for _ in range(rounds):
        crash.round()
    print(dict(crash.figures))
    crash.server.stop()
    for files in ("log", "snapshot") if kind == "zoo" else ():
        done = zoo_server(files, "verify", crash.server.data_folder)
        assert done.returncode == 0, done


def test_checker_finds_a_loss(new_crash):
    """The data folder is replaced with an older copy."""
    crash = new_crash()
    server, older = crash.server, f"{crash.server.data_folder}-older"
    crash.round()
    server.kill()
    shutil.copytree(server.data_folder, older)
    server.start()
    crash.load(LOAD_SECONDS_MAX)
    shutil.rmtree(server.data_folder)
    os.rename(older, server.data_folder)
    server.start()
    with pytest.raises(AssertionError, match="no prefix of them explains|had acknowledged"):
        crash.verify()
