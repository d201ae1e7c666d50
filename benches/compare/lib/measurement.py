"""A measurement of benches/compare/targets is a function that takes a `Run`, and yields rows."""

import collections
import re
import statistics
from contextlib import ExitStack
from pathlib import Path

from benches.compare.lib.figures import with_unit
from benches.compare.lib.sides import in_turns
from tests.system.lib.disks import temporary_folder
from tests.system.lib.ensemble import Ensemble
from tests.system.lib.servers import Server

MET, MISSED = "met", "MISSED"

Row = collections.namedtuple("Row", "name result target verdict")


def row(name, value, unit="", *, at_least=None, at_most=None):
    """A figure, with its target if it has one."""
    target = ", ".join(f"{sign} {with_unit(bound, unit)}" for sign, bound in (("≥", at_least), ("≤", at_most)) if bound is not None)
    is_met = (at_least is None or value >= at_least) and (at_most is None or value <= at_most)
    return Row(name, with_unit(value, unit), target, target and (MET if is_met else MISSED))


class Run(ExitStack):
    """Owns the servers and folders of a measurement, or of one of its rounds."""

    def __init__(self, is_quick, other_builds=(), rows=""):
        super().__init__()
        self.is_quick, self.other_builds, self.rows = is_quick, other_builds, rows

    def is_wanted(self, name: str) -> bool:
        return re.search(self.rows, name) is not None

    def size(self, usual, quick=1):
        return quick if self.is_quick else usual

    def folder(self):
        return Path(self.enter_context(temporary_folder()))

    def server(self, config=None, kind="zoo", **options):
        return self.enter_context(Server(kind, config, **options))

    def ensemble(self, config, members=3):
        ensemble = self.enter_context(Ensemble(["zoo"] * members, config=config))
        ensemble.start()
        return ensemble

    def medians(self, measure, sides, rounds):
        """Calls `measure(run, side)` for the sides in turns. It returns a list of figures. Returns their medians for each side."""
        found = {side: [] for side in sides}
        for side in in_turns(sides, self.size(rounds)):
            with Run(self.is_quick) as run:
                found[side].append(measure(run, side))
        return [[statistics.median(column) for column in zip(*runs)] for runs in found.values()]
