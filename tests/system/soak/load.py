"""All clients of the soak test, and the checks between two rounds."""

import functools
import itertools
import threading
from collections import Counter, deque
from contextlib import suppress

from tests.system.lib import compare
from tests.system.lib.client import NO_NODE, NODE_EXISTS, OK, Client, Gone
from tests.system.lib.frames import OPEN, Op, create_body, path_version
from tests.system.soak import bulk, watches, workers
from tests.system.soak.locks import STANDOFF_PATHS, STANDOFFS, Standoffs
from tests.system.soak.rounds import FIRST_VALUE, ROUNDS, Round
from tests.system.soak.sessions import JavaSession, KazooSession, start_java
from tests.system.soak.stage import PATIENCE, SPARED

# Each must be above zero at the end. Otherwise a check had nothing to check.
EVIDENCE = (
    "register operations",
    "reads after sync",
    "successful CAS",
    "refused CAS",
    "writes without a response",
    "creates",
    "multis",
    "fenced locks",
    "locks that a rival took over",
    "one-time events",
    "one-time events after a reconnect",
    "persistent events",
    "persistent events after a reconnect",
    "ephemerals of living sessions",
    "ephemerals of ended sessions",
    "bulk writes",
)


class Load:
    """`output` is the folder for logs and histories."""

    def __init__(self, stage, stack, seed, output):
        self.stage, self.seed, self.output = stage, seed, output
        self.is_over = threading.Event()
        self.checked, self.problems = Counter(), []
        self.latencies = deque(maxlen=10_000)  # of the latest writes, in seconds
        self.owners = set()  # the sessions whose ephemeral znode was acknowledged
        self.ended_sessions = deque()
        self.numbers = itertools.count()
        self.round, self.unchecked, self.last_operations = None, deque(), []
        self.standoffs = Standoffs(stage, stack, self.checked)
        port = start_java(stage, stack, stack.enter_context(open(output / "java.log", "w")))
        self.libraries = {"kazoo": functools.partial(KazooSession, stage), "java": functools.partial(JavaSession, stage, port)}
        self.bulk = bulk.Bulk(self)
        self.workers = [self.bulk, *self._workers()]
        stack.callback(self.is_over.set)

    def _workers(self):
        for library, new in self.libraries.items():
            for number in (1, 2):
                yield workers.Writer(self, f"{library}-writer-{number}", new)
                yield workers.Contender(self, f"{library}-contender-{number}", new, library)
            yield workers.DataWatcher(self, f"{library}-data-watcher", new)
            yield workers.ChildWatcher(self, f"{library}-child-watcher", new)
        for number in (1, 2):
            yield workers.SubtreeWatcher(self, f"java-subtree-watcher-{number}", self.libraries["java"])
        yield workers.Feeder(self, "kazoo-feeder", self.libraries["kazoo"])

    def start(self):
        self._create(
            [
                "/soak",
                ROUNDS,
                STANDOFFS,
                workers.EPHEMERALS,
                workers.LOCKS,
                workers.GUARDED,
                watches.HEAD,
                watches.ITEMS,
                f"{watches.ITEMS}/0",
                bulk.BULK,
                *(f"{workers.LOCKS}/{library}" for library in self.libraries),
            ]
        )
        self._create(list(STANDOFF_PATHS.values()))
        self._create([f"{workers.GUARDED}/{library}" for library in self.libraries], b"-1")
        self._create(bulk.KEYS, bytes(bulk.VALUE_LEN))
        self._next_round()
        for worker in self.workers:
            worker.start()
        self._wait_progress()

    def checkpoint(self):
        """Call it when all faults have healed. A round is checked one round late, so its writes must survive more faults."""
        self._wait_progress()
        self._complain(self.standoffs.end())
        self._wait_ephemerals_gone()
        while len(self.unchecked) > 1:
            self._check_oldest_round()
        self._next_round()

    def finish(self):
        self.is_over.set()
        for worker in self.workers:
            worker.join(PATIENCE)
            assert not worker.is_alive(), f"{worker.name} does not end"
        self._complain(self.problems)
        self._wait_ephemerals_gone()
        while self.unchecked:
            self._check_oldest_round()

    def save_histories(self):
        for round_ in self.unchecked:
            (self.output / f"history-{round_.folder.rpartition('/')[2]}.txt").write_text(round_.text())

    def _complain(self, complaints):
        if complaints:
            raise AssertionError(f"{len(complaints)} violations:\n" + "\n".join(each[:4000] for each in complaints[:6]))

    def _with_client(self, what, action):
        """Repeats `action` until it returns a true value. Even without a fault, a busy machine can cause an election."""

        def attempt():
            with suppress(Gone, compare.Moving), Client(self.stage.ensemble[SPARED[0]]) as client:
                return client.sync() == OK and action(client)

        return self.stage.wait(what, attempt)

    def _create(self, paths, value=FIRST_VALUE):
        bodies = [create_body(path, value, OPEN, 0) for path in paths]
        self._with_client(
            f"{paths[0]} is created", lambda client: {answer.err for answer in client.ask_all(Op.CREATE, bodies)} <= {OK, NODE_EXISTS}
        )

    def _next_round(self):
        round_ = Round(next(self.numbers), [worker.name for worker in self.workers if isinstance(worker, workers.Writer)])
        self._create(round_.paths())
        self.unchecked.append(round_)
        self.round = round_

    def _wait_progress(self):
        """The first step may have begun before the call."""
        goals = {worker: worker.steps + 2 for worker in self.workers}

        def stuck():
            self._complain(self.problems)
            return [worker.name for worker, goal in goals.items() if worker.steps < goal]

        self.stage.wait(lambda: f"these clients make progress: {stuck()}", lambda: not stuck())

    def _wait_ephemerals_gone(self):
        ended = {self.ended_sessions.popleft() for _ in range(len(self.ended_sessions))}
        self._with_client(
            f"the ephemerals of these ended sessions are gone: {ended}",
            lambda client: ended.isdisjoint(map(int, client.children(workers.EPHEMERALS))),
        )
        self.checked["ephemerals of ended sessions"] += len(ended & self.owners)
        self.owners -= ended

    def _check_oldest_round(self):
        round_ = self.unchecked[0]
        tree = self._with_client(f"{round_.folder} is read", lambda client: compare.read_tree(client, round_.folder))
        self._complain(round_.complaints(tree, self.last_operations))
        self.checked.update(round_.counts())
        self.last_operations = self.unchecked.popleft().last_operations()
        bodies = [path_version(path, -1) for path in reversed(tree)]
        self._with_client(
            f"{round_.folder} is deleted", lambda client: {answer.err for answer in client.ask_all(Op.DELETE, bodies)} <= {OK, NO_NODE}
        )
