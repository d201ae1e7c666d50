"""What the real clients do. Each worker is a thread with one session at a time."""

import itertools
import random
import threading
import time
import traceback

from tests.system.lib.client import BAD_VERSION
from tests.system.lib.history import DONE, REFUSED, UNKNOWN, Add, Operation
from tests.system.soak import watches
from tests.system.soak.locks import Hold
from tests.system.soak.sessions import EPHEMERAL, SEQUENTIAL, Over, Rejected, Unknown

EPHEMERALS, LOCKS, GUARDED = "/soak/ephemerals", "/soak/locks", "/soak/guarded"


class Worker(threading.Thread):
    """Subclasses have a `step`, which returns True if it proves progress."""

    PAUSE = 0.1  # the mean time between two steps, in seconds
    LIFE = 120.0  # the mean life of a session

    def __init__(self, load, name, new_session):
        super().__init__(name=name, daemon=True)
        self.load, self.new_session = load, new_session
        self.chance = random.Random(f"{load.seed}/{name}")
        self.session, self.steps = None, 0

    def run(self):
        try:
            while not self.load.is_over.is_set():
                self.session = self.new_session()
                is_abandoned = self.chance.random() < 0.5
                try:
                    if self.session.id:
                        self.live()
                except Over:
                    self.load.checked["sessions given up"] += 1
                finally:
                    self.session.close(is_abandoned)
                self.load.ended_sessions.append(self.session.id)
        except Exception:
            self.load.problems.append(f"{self.name}, session {self.session and self.session.id:#x}: {traceback.format_exc()}")

    def live(self):
        end = time.monotonic() + self.chance.expovariate(1 / self.LIFE)
        try:
            self.begin()
        except Unknown:
            return
        while time.monotonic() < end and not self.load.is_over.wait(self.chance.uniform(0, 2 * self.PAUSE)):
            try:
                self.steps += bool(self.step())
            except Unknown:
                self.reconnect()

    def begin(self):
        """Prepares a new session."""

    def reconnect(self):
        """Waits for a connection. Each further write without a response would only widen the checker's search."""
        while not self.load.is_over.wait(0.1):
            try:
                return self.session.sync()
            except Unknown:
                pass


class Writer(Worker):
    """Uses the znodes of the current round, and owns an ephemeral znode."""

    PAUSE, LIFE = 0.08, 20.0

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.values = (b"%s-%d" % (self.name.encode(), number) for number in itertools.count())
        self.ephemeral = None

    def begin(self):
        self.ephemeral = self.session.create(f"{EPHEMERALS}/{self.session.id}", b"-", EPHEMERAL)
        self.load.owners.add(self.session.id)

    def step(self):
        steps = {
            self.write: 4,
            self.swap: 4,
            self.read: 2,
            self.synced_read: 4,
            self.add: 2,
            self.remove: 1,
            self.write_pair: 1,
            self.check_ephemeral: 1,
        }
        return self.chance.choices(list(steps), steps.values())[0](self.load.round)

    def record(self, round_, kind, key, request, value=None, expected=None):
        operation = Operation(self.name, self.session.id, kind, key, time.monotonic(), value, expected)
        round_.operations.append(operation)
        try:
            znode = request()
            operation.value, operation.version, operation.mzxid = value or znode.value, znode.version, znode.mzxid
            operation.outcome = DONE
        except Rejected as rejected:
            if (kind, *rejected.args) != ("cas", BAD_VERSION):
                raise
            operation.outcome = REFUSED
        finally:
            if value:
                self.load.latencies.append(time.monotonic() - operation.invoked)
        operation.completed, operation.zxid = time.monotonic(), self.session.zxid
        return operation

    def write(self, round_):
        key, value = self.chance.choice(round_.keys), next(self.values)
        return self.record(round_, "write", key, lambda: self.session.set(key, value), value)

    def swap(self, round_):
        key, value = self.chance.choice(round_.keys), next(self.values)
        version = self.record(round_, "read", key, lambda: self.session.get(key)).version
        time.sleep(self.chance.uniform(0, self.PAUSE))  # gives the others a chance to interfere
        self.record(round_, "cas", key, lambda: self.session.set(key, value, version), value, version)

    def read(self, round_):
        key = self.chance.choice(round_.keys)
        self.record(round_, "read", key, lambda: self.session.get(key))

    def synced_read(self, round_):
        key = self.chance.choice(round_.keys)
        self.record(round_, "sure read", key, lambda: self.session.sync() or self.session.get(key))

    def add(self, round_):
        value, is_sequential = next(self.values), self.chance.random() < 0.5
        add = Add(self.name, f"{round_.numbered}/n-" if is_sequential else f"{round_.plain}/{value.decode()}", value, is_sequential)
        round_.adds[self.name].append(add)
        add.created = self.session.create(add.path, value, SEQUENTIAL * is_sequential)
        add.outcome = DONE

    def remove(self, round_):
        if mine := [add for add in round_.adds[self.name] if add.outcome == DONE and add.removal is None]:
            add = self.chance.choice(mine)
            add.removal = UNKNOWN
            self.session.delete(add.created)
            add.removal = DONE

    def write_pair(self, round_):
        pair = round_.pairs[self.name]
        pair.tried += 1
        self.session.multi([("set", path, b"%d" % pair.tried, -1) for path in pair.paths])
        pair.acknowledged = pair.tried

    def check_ephemeral(self, round_):
        """A member may still answer a session that has just ended (S9). Only a later write proves that it lived."""
        try:
            owner = self.session.get(self.ephemeral).owner
        except Rejected:
            owner = None
        self.write(round_)
        assert owner == self.session.id, f"{self.ephemeral} has the owner {owner}, but its session lives"
        self.load.checked["ephemerals of living sessions"] += 1


class Contender(Worker):
    """See "Fencing" in locks.py."""

    PAUSE = 0.4

    def __init__(self, load, name, new_session, lock):
        super().__init__(load, name, new_session)
        self.lock, self.guarded = f"{LOCKS}/{lock}", f"{GUARDED}/{lock}"

    def step(self):
        try:
            if not (node := self.session.lock(self.lock)):
                raise Unknown
            znode = self.session.get(self.guarded)
            hold = Hold(self.lock, int(node[-10:]), int(znode.value), [znode.version])
            self.load.round.holds.append(hold)
            self.write(hold)
            time.sleep(self.chance.uniform(0, self.PAUSE))  # the time for which it holds the lock
            self.write(hold)
            self.session.unlock()
        except Unknown:
            # Its place in the queue may be left, and would block the others.
            raise Over from None
        return True

    def write(self, hold):
        hold.versions.append(self.session.set(self.guarded, b"%d" % hold.token).version)


class Feeder(Worker):
    """Advances the feed of watches.py."""

    PAUSE = 0.15

    def step(self):
        self.session.sync()
        try:
            self.session.multi(watches.step_operations(self.session.get(watches.HEAD).version + 1))
        except Rejected:
            # A step of its previous session has arrived late.
            return False
        return True


class Watcher(Worker):
    """Reads the feed, and passes everything to a checker."""

    checker = None

    def look(self, watch=False):
        return self.session.get(watches.HEAD, watch).version

    def drain(self):
        for event in self.session.events():
            self.checker.event(*event)

    def poll(self):
        self.drain()
        self.checker.ask()
        step = self.look()
        self.drain()
        self.checker.read(step)


class DataWatcher(Watcher):
    EVENT = ("NodeDataChanged", watches.HEAD)

    def begin(self):
        self.checker = watches.OneTime(self.EVENT, self.load.checked)

    def step(self):
        if self.checker.armed_at is not None:
            return self.poll()
        self.drain()
        self.checker.arm(self.look(watch=True))
        return True


class ChildWatcher(DataWatcher):
    EVENT = ("NodeChildrenChanged", watches.ITEMS)

    def look(self, watch=False):
        items = self.session.children(watches.ITEMS, watch)
        assert len(items) == 1, f"a read shows a part of a multi: {items}"
        return int(items[0])


class SubtreeWatcher(Watcher):
    def begin(self):
        self.checker = watches.Persistent(self.load.checked)
        self.session.watch_subtree(watches.ITEMS)

    def step(self):
        before = self.checker.last
        self.poll()
        return self.checker.last > before
