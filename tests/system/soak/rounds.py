"""The history of one round. Each round has znodes of its own, so it can be checked and forgotten."""

import time
from collections import Counter, defaultdict

from tests.system.lib import history
from tests.system.lib.history import DONE, UNKNOWN, Operation, Pair
from tests.system.soak.locks import fencing_complaints

ROUNDS = "/soak/rounds"
FIRST_VALUE = b"0"


class Round:
    def __init__(self, number, writers):
        self.folder = f"{ROUNDS}/{number}"
        self.keys = [f"{self.folder}/r{index}" for index in range(3)]
        self.plain, self.numbered = f"{self.folder}/plain", f"{self.folder}/numbered"
        self.pairs = {writer: Pair((f"{self.folder}/{writer}-a", f"{self.folder}/{writer}-b")) for writer in writers}
        self.operations, self.holds = [], []
        self.adds = defaultdict(list)  # by worker

    def paths(self):
        """The znodes that must exist at the start, with FIRST_VALUE."""
        return [self.folder, self.plain, self.numbered, *self.keys, *(path for pair in self.pairs.values() for path in pair.paths)]

    def complaints(self, tree, earlier=()):
        """`tree` has the round's znodes, read after a sync and after all operations. `earlier` is the round before's
        `last_operations`, because sessions outlast rounds."""
        now = time.monotonic()
        last_reads = [
            Operation(
                "judge",
                0,
                "sure read",
                key,
                now,
                tree[key][0],
                completed=now,
                outcome=DONE,
                version=tree[key][1]["version"],
                mzxid=tree[key][1]["mzxid"],
            )
            for key in self.keys
        ]
        operations = self.operations + last_reads
        return [
            *history.register_complaints(operations, dict.fromkeys(self.keys, (0, FIRST_VALUE))),
            *history.order_complaints([*earlier, *operations]),
            *history.add_complaints(self.all_adds(), tree, (self.plain, self.numbered)),
            *history.pair_complaints(self.pairs.values(), tree),
            *fencing_complaints(self.holds),
        ]

    def all_adds(self):
        return [add for adds in self.adds.values() for add in adds]

    def last_operations(self):
        return list({operation.session: operation for operation in self.operations if operation.zxid is not None}.values())

    def counts(self):
        counts = Counter(f"{operation.kind} {operation.outcome}" for operation in self.operations)
        return {
            "register operations": len(self.operations),
            "reads after sync": counts["sure read done"],
            "successful CAS": counts["cas done"],
            "refused CAS": counts["cas refused"],
            "writes without a response": counts[f"write {UNKNOWN}"] + counts[f"cas {UNKNOWN}"],
            "creates": sum(add.outcome == DONE for add in self.all_adds()),
            "multis": sum(pair.acknowledged for pair in self.pairs.values()),
            "fenced locks": len(self.holds),
        }

    def text(self):
        return "".join(f"{entry}\n" for entry in [*self.operations, *self.all_adds(), *self.pairs.values(), *self.holds])
