"""Repeatedly kills a server under load with SIGKILL, and checks the state that it recovers.

    tests/py crash                            40 rounds against ours
    tests/py crash --rounds 200               the long acceptance run
    tests/py crash --server apache --rounds 10      against Debian's server, to validate the checker itself
    tests/py crash --seed 7 --keep            repeat a load, keep the data folder and print its path
    tests/py crash --sabotage                 test the checker: restore an older copy of the data folder, which the
                                               checker must detect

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

import argparse
import os
import random
import selectors
import shutil
import socket
import struct
import subprocess
import sys
import time
import zlib
from collections import Counter, deque

from tests.crash.model import OK, VERSION, Model
from tests.lib.frames import (
    OPEN,
    Op,
    acl,
    connect_request,
    create_body,
    frame,
    multi_body,
    path_version,
    path_watch,
    request,
    set_acl_body,
    set_data_body,
    string,
    vector,
)
from tests.lib.servers import Server, four_letters

TOP = "/crash"
SHARED = "/crash/shared"
NAMES = 24                   # the number of znode names that a writer uses
WINDOW = 32                  # requests in flight per writer
SHARED_MAX = 400             # above this size, a round first empties the shared folder
SESSION_MS = 40_000          # longer than a restart takes, so that no session expires on its own
HASH_EVERY = 128             # a server records its digest at multiples of this zxid
OTHER_ACL = [(31, "world", "anyone"), (1, "ip", "10.0.0.0/8")]
ANSWER_SECONDS_MAX = 20.0

STAT = struct.Struct(">qqqqiiiqiiq")
STAT_NAMES = ("czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion", "ephemeralOwner", "dataLength",
              "numChildren", "pzxid")


class Wrong(Exception):
    """The server has violated a guarantee."""


class Connection:
    """A session on a socket, with pipelined requests."""

    def __init__(self, address, session=0, password=bytes(16)):
        self.sock = socket.create_connection(address, timeout=ANSWER_SECONDS_MAX)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received = bytearray()
        self.sock.sendall(frame(connect_request(timeout=SESSION_MS, session=session, password=password, read_only=False)))
        answer = self.wait_frame()
        _, timeout, self.session = struct.unpack_from(">iiq", answer)
        self.password = answer[20:36]
        self.refused = timeout <= 0
        self.next_xid = 1

    def encode(self, op, body):
        self.next_xid += 1
        return frame(request(self.next_xid - 1, op, body))

    def frames(self):
        """Returns the complete frames that have arrived."""
        at, data = 0, self.received
        while len(data) - at >= 4:
            end = at + 4 + int.from_bytes(data[at:at + 4], "big")
            if len(data) < end:
                break
            yield bytes(data[at + 4:end])
            at = end
        del data[:at]

    def wait_frame(self):
        while True:
            if len(self.received) >= 4:
                end = 4 + int.from_bytes(self.received[:4], "big")
                if len(self.received) >= end:
                    payload = bytes(self.received[4:end])
                    del self.received[:end]
                    return payload
            chunk = self.sock.recv(1 << 16)
            if not chunk:
                raise ConnectionError("the server closed the connection")
            self.received += chunk

    def ask(self, op, bodies):
        """Sends all requests, then reads all responses as (zxid, err, body)."""
        answers = []
        for start in range(0, len(bodies), 500):
            part = bodies[start:start + 500]
            self.sock.sendall(b"".join(self.encode(op, body) for body in part))
            for _ in part:
                payload = self.wait_frame()
                _, zxid, err = struct.unpack_from(">iqi", payload)
                answers.append((zxid, err, payload[16:]))
        return answers

    def close(self):
        try:
            self.ask(Op.CLOSE_SESSION, [b""])
        except OSError:
            pass
        self.sock.close()


def read_stat(body, at=0):
    return dict(zip(STAT_NAMES, STAT.unpack_from(body, at)))


def read_strings(body, at=0):
    count = struct.unpack_from(">i", body, at)[0]
    at += 4
    words = []
    for _ in range(count):
        length = struct.unpack_from(">i", body, at)[0]
        words.append(body[at + 4:at + 4 + length].decode())
        at += 4 + length
    return words, at


# --- one writer ----------------------------------------------------------------------------------------

class Writer:
    """Sends random requests within its folder, and predicts the result of each."""

    def __init__(self, number, chance):
        self.number = number
        self.chance = chance
        self.folder = f"{TOP}/w{number}"
        self.acked = Model(self.folder)       # the state after the acknowledged requests
        self.planned = None                   # the same, including the requests in flight
        self.on_its_way = deque()             # (request, expected error, expected response)
        self.connection = None
        self.session, self.password = 0, bytes(16)
        self.may_be_closed = False
        self.values = 0
        self.zxid_max = 0
        self.answered = Counter()

    def connect(self, address):
        """Resumes the session if it may still exist, otherwise opens a new one."""
        self.on_its_way.clear()
        if self.session:
            connection = Connection(address, self.session, self.password)
            if not connection.refused:
                if self.may_be_closed == "surely":
                    raise Wrong(f"writer {self.number}: its session 0x{self.session:x} was closed, but still exists")
                self.connection = connection
                self.may_be_closed = False
                self.planned = self.acked.copy()
                return
            connection.sock.close()
            if not self.may_be_closed:
                raise Wrong(f"writer {self.number}: its session 0x{self.session:x} is lost")
        self.connection = Connection(address)
        assert not self.connection.refused
        self.session, self.password = self.connection.session, self.connection.password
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
            return self.connection.encode(Op.MULTI, multi_body([encode_one(part) for part in what[1]]))
        if kind == "close":
            return self.connection.encode(Op.CLOSE_SESSION, b"")
        if kind == "shared":
            return self.connection.encode(Op.CREATE, create_body(f"{SHARED}/n-", what[1].encode(), OPEN, 2))
        return self.connection.encode(*encode_one(what))

    def take(self, payload):
        """Checks a response against the prediction, and records what it acknowledges."""
        if not self.on_its_way:
            raise Wrong(f"writer {self.number}: a response without a request")
        what, err_due, due = self.on_its_way.popleft()
        _, zxid, err = struct.unpack_from(">iqi", payload)
        body = payload[16:]
        self.acked.apply(what, self.session, zxid)
        if zxid <= self.zxid_max and what[0] != "check":
            raise Wrong(f"writer {self.number}: zxid 0x{zxid:x} after 0x{self.zxid_max:x} for {what}")
        self.zxid_max = zxid
        self.answered["refused" if err_due else what[0]] += 1
        came = self.read(what[0], err, body)
        if what[0] == "shared" and err == OK:
            self.acked.shared[what[1]] = came[1]
            return
        if came != (err_due, due):
            raise Wrong(f"writer {self.number}: {what} was answered {came}, expected {(err_due, due)}")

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
            raise Wrong(f"writer {self.number}, with {len(self.on_its_way)} requests in flight: no prefix of them explains "
                        f"the state. With none: {first_difference}. With all: {difference}. In flight: "
                        f"{[what for what, _, _ in self.on_its_way][:8]}")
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
            answers.append(body[at + 4:at + 4 + length].decode())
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

def read_tree(connection):
    """Returns a map from path to (value, stat) for all znodes."""
    tree = {}
    level = ["/"]
    while level:
        datas = connection.ask(Op.GET_DATA, [path_watch(path, False) for path in level])
        parents = []
        for path, (_, err, body) in zip(level, datas):
            if err != OK:
                raise Wrong(f"reading {path}: error {err}")
            length = struct.unpack_from(">i", body)[0]
            value = None if length < 0 else body[4:4 + length]
            stat = read_stat(body, 4 + max(length, 0))
            tree[path] = (value, stat)
            if stat["numChildren"]:
                parents.append(path)
        level = []
        for path, (_, err, body) in zip(parents, connection.ask(Op.GET_CHILDREN, [path_watch(p, False) for p in parents])):
            names, _ = read_strings(body)
            if len(names) != tree[path][1]["numChildren"]:
                raise Wrong(f"{path} lists {len(names)} children, its stat says {tree[path][1]['numChildren']}")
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
        crc = zlib.crc32(struct.pack(">qqqqqiiiq", stat["czxid"], stat["mzxid"], stat["pzxid"], stat["ctime"], stat["mtime"],
                                     stat["version"], creates, stat["aversion"], stat["ephemeralOwner"]), crc)
        total += crc
    return total & ((1 << 64) - 1)


def check_digest(server, connection, tree):
    """Consumes zxids with failing requests until the server records its digest, then compares the digests."""
    zxid = 0
    while zxid % HASH_EVERY or not zxid:
        missing = 1 if not zxid else HASH_EVERY - zxid % HASH_EVERY
        zxid = connection.ask(Op.DELETE, [path_version("/no-such-znode", -1)] * missing)[-1][0]
    lines = four_letters(server.host, server.port, b"hash").decode().split("\n")
    kept = dict(line.split(": ") for line in lines if ": " in line)
    found = kept.get(f"{zxid:x}")
    due = digest(tree)
    if found is None:
        raise Wrong(f"`hash` has nothing for zxid {zxid:x}: {lines[-5:]}")
    if int(found) & ((1 << 64) - 1) != due:
        raise Wrong(f"at zxid {zxid:x} the server's digest is {int(found) & ((1 << 64) - 1):x}, that of its znodes is {due:x}")


# --- rounds --------------------------------------------------------------------------------------------

class Crash:
    def __init__(self, options):
        self.options = options
        self.chance = random.Random(options.seed)
        self.writers = [Writer(number, random.Random(f"{options.seed}/{number}")) for number in range(options.writers)]
        config = {"tickTime": 2000, "maxSessionTimeout": SESSION_MS, "snapCount": options.snap_count, "preAllocSize": 64,
                  "autopurge.snapRetainCount": 3, "autopurge.purgeInterval": 1}
        self.server = Server(options.server, config)
        self.figures = Counter()
        self.zxid_max = 0
        self.start_seconds = []

    @property
    def address(self):
        return self.server.host, self.server.port

    def run(self):
        for number in range(self.options.rounds):
            try:
                self.round(number)
            except Wrong as wrong:
                raise Wrong(f"round {number}, seed {self.options.seed}: {wrong}\nserver's log:\n{self.server.log_tail()}")
            except (OSError, RuntimeError, struct.error) as error:
                raise Wrong(f"round {number}, seed {self.options.seed}: {error!r}\nserver's log:\n{self.server.log_tail()}")
        try:
            self.start_seconds.append(self.server.start())
            self.verify()
            self.server.stop()
        except (Wrong, OSError, RuntimeError, struct.error) as error:
            raise Wrong(f"after the last round, seed {self.options.seed}: {error}\n{self.server.log_tail()}")
        for _, _, names in os.walk(self.server.data_folder):
            self.figures.update(f"{name.partition('.')[0]} files at the end" for name in names if name[:3] in ("log", "sna"))

    def round(self, number):
        chance = self.chance
        while number and chance.random() < 0.2:
            # Kill it during recovery, which must be as crash-safe as normal operation.
            self.server.spawn()
            time.sleep(chance.random() * (0.3 if self.options.server == "zoo" else 2.0))  # chooses the time of the kill
            self.server.kill()
            self.figures["killed while starting"] += 1
        self.start_seconds.append(self.server.start())
        if number == 0:
            connection = Connection(self.address)
            connection.ask(Op.CREATE, [create_body(TOP, b"", OPEN, 0), create_body(SHARED, b"", OPEN, 0)])
            connection.close()
        else:
            self.verify()
        for writer in self.writers:
            writer.connect(self.address)
        sabotage = self.options.sabotage and number == self.options.rounds - 1
        if sabotage:
            before = self.server.data_folder + "-before"
            self.server.kill()
            shutil.copytree(self.server.data_folder, before)
            self.server.start()
            for writer in self.writers:
                writer.connection.sock.close()
                writer.connect(self.address)
        self.load(chance.uniform(0.02, self.options.load_seconds) if not sabotage else self.options.load_seconds)
        if sabotage:
            shutil.rmtree(self.server.data_folder)
            os.rename(before, self.server.data_folder)

    def verify(self):
        connection = Connection(self.address)
        tree = read_tree(connection)
        shared = {}
        for path, (value, _) in tree.items():
            if path.startswith(SHARED + "/"):
                if value.decode() in shared:
                    raise Wrong(f"{value!r} was created twice")
                shared[value.decode()] = path
        folders = {writer.folder: {} for writer in self.writers}
        for path, found in tree.items():
            parts = path.split("/")
            if path.startswith(TOP + "/w"):
                folders["/".join(parts[:3])][path] = found
            elif path not in ("/", TOP, SHARED) and not path.startswith((SHARED + "/", "/zookeeper")):
                raise Wrong(f"{path} was never created")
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
        for path, (_, err, body) in zip(changed, connection.ask(Op.GET_ACL, [string(path) for path in changed])):
            if err != OK or body[:-STAT.size] != vector(OTHER_ACL, acl):
                raise Wrong(f"{path} has a different ACL than it was created with: {body!r}")
        newest = connection.ask(Op.EXISTS, [path_watch("/", False)])[0][0]
        if newest < floor:
            raise Wrong(f"the server is at zxid 0x{newest:x}, and had acknowledged 0x{floor:x}")
        check_digest(self.server, connection, tree)
        if len(shared) > SHARED_MAX:
            for _, err, _ in connection.ask(Op.DELETE, [path_version(path, -1) for path in shared.values()]):
                if err != OK:
                    raise Wrong(f"emptying the shared folder: error {err}")
            for writer in self.writers:
                writer.acked.shared.clear()
        connection.close()

    def load(self, seconds):
        """Runs all writers until the kill, then reads the responses that the server had already sent."""
        selector = selectors.DefaultSelector()
        for writer in self.writers:
            writer.connection.sock.setblocking(False)
            selector.register(writer.connection.sock, selectors.EVENT_READ, writer)
        unsent = {writer: writer.push() for writer in self.writers}
        death = time.monotonic() + seconds
        killed = False
        while selector.get_map():
            if not killed and time.monotonic() >= death:
                self.server.kill()
                killed = True
            for writer in self.writers:
                if unsent[writer] and not killed:
                    unsent[writer] = self.send(writer, unsent[writer])
            for key, _ in selector.select(timeout=0.005 if not killed else 1.0):
                writer = key.data
                try:
                    chunk = writer.connection.sock.recv(1 << 18)
                except BlockingIOError:
                    continue
                except OSError:
                    chunk = b""
                writer.connection.received += chunk
                for payload in writer.connection.frames():
                    writer.take(payload)
                if not chunk:
                    selector.unregister(writer.connection.sock)
                    writer.connection.sock.close()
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
            return data[writer.connection.sock.send(data):]
        except BlockingIOError:
            return data
        except OSError:
            return b""

    def reopen(self, writer, selector):
        """Handles a connection that the server closed. This is allowed only after a closeSession."""
        if not writer.may_be_closed or writer.on_its_way:
            raise Wrong(f"writer {writer.number}: the server closed the connection with {len(writer.on_its_way)} requests in flight")
        writer.may_be_closed = "surely"
        writer.connect(self.address)
        writer.connection.sock.setblocking(False)
        selector.register(writer.connection.sock, selectors.EVENT_READ, writer)


def offline_checks(server):
    """Checks the data folder with the server's own tools."""
    complaints = []
    for words in (["log", "verify"], ["snapshot", "verify"]):
        binary = server.command()[0]
        done = subprocess.run([binary, *words, server.data_folder], capture_output=True, timeout=120)
        if done.returncode != 0:
            complaints.append(f"{' '.join(words)} ended with {done.returncode}: {(done.stdout + done.stderr)[-1000:].decode()}")
    return complaints


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["zoo", "apache"], default="zoo")
    parser.add_argument("--rounds", type=int, default=int(os.environ.get("ZOO_CRASH_ROUNDS", "40")))
    parser.add_argument("--writers", type=int, default=6)
    parser.add_argument("--load-seconds", type=float, default=0.6, help="the maximum duration of a load")
    parser.add_argument("--snap-count", type=int, default=500)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--sabotage", action="store_true", help="only the checker's own test")
    parser.add_argument("--no-self-test", action="store_true", help="skip the checker's self-test, which normally runs first")
    parser.add_argument("--keep", action="store_true", help="keep the data folder")
    options = parser.parse_args()
    if not options.sabotage and not options.no_self_test:
        self_test = subprocess.run([sys.executable, "-m", __package__, "--server", options.server, "--rounds", "3", "--sabotage"])
        if self_test.returncode != 0:
            print("WRONG the checker misses an injected loss, so its results are unreliable")
            return 1
    print(f"seed {options.seed}", flush=True)
    begin = time.monotonic()
    crash = Crash(options)
    complaints = []
    try:
        crash.run()
        if options.server == "zoo":
            complaints = offline_checks(crash.server)
    except Wrong as wrong:
        complaints = [str(wrong)]
    finally:
        if options.keep or (complaints and not options.sabotage):
            crash.server.kill()
            print(f"the data is in {crash.server.folder}")
        else:
            crash.server.close()
    if options.sabotage:
        # Only the last state was restored, so an earlier complaint has another cause.
        found = bool(complaints) and complaints[0].startswith("after the last round")
        print(f"the loss was {'found out' if found else 'NOT found out'}: {' '.join(complaints)[:300]}")
        return 0 if found else 1
    for complaint in complaints:
        print(f"WRONG {complaint}")
    counts = ", ".join(f"{count} {name}" for name, count in sorted(crash.figures.items()))
    starts = sorted(crash.start_seconds) or [0.0]
    print(f"acknowledged by kind and other counts: {counts}")
    print(f"FIGURE crash, {options.server}: {options.rounds} rounds of kill -9, {len(complaints)} violations, "
          f"{sum(crash.figures[k] for k in KINDS)} acknowledged, start {starts[len(starts) // 2]:.2f} s (at most "
          f"{starts[-1]:.2f}), {time.monotonic() - begin:.0f} s")
    return 1 if complaints else 0


KINDS = ("create", "ephemeral", "sequential", "set", "delete", "multi", "shared", "acl", "close", "refused")

if __name__ == "__main__":
    sys.exit(main())
