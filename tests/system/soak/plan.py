"""Which faults strike when. The seed alone decides that.

A round has one or two faults, which leave a quorum, and sometimes an outage on top, which does not. They begin one after
the other, and end in the reverse order. The kinds are dealt from a shuffled deck, so each strikes equally often.
"""

import random
from typing import NamedTuple

from tests.system.soak.stage import MEMBERS, OBSERVER, SPARED

# The member's process is gone while these last.
DOWN = ("kill", "stop", "disk error", "damage", "wipe")
LOSE_DATA = ("damage", "wipe")
RECONFIGURATIONS = ("demote", "promote", "remove")
OUTAGES = ("split", "power cut")
KINDS = (*DOWN, "pause", "stutter", "cut", "one-way cut", "disk hang", "disk full", "archive away", "transfer", *RECONFIGURATIONS, *OUTAGES)
# A power cut kills these.
MORTAL = tuple(identity for identity in MEMBERS if identity not in SPARED)


class Fault(NamedTuple):
    kind: str
    victim: int = None
    leads: bool = False  # the victim gets the leadership first
    seconds: float = 0.0  # how long it lasts after it has shown its effect, before the next step
    seed: int = 0  # for its details

    def __str__(self):
        return self.kind + (f" {self.victim}" if self.victim else "") + (" (leader)" if self.leads else "")


def fits(kind, earlier):
    """Whether a fault of this kind may begin while the `earlier` ones last."""
    kinds = [fault.kind for fault in earlier]
    if any(each in OUTAGES for each in kinds):
        return False
    if kind == "power cut":
        # Not even SIGKILL ends a wait for a frozen disk, and a full one may prevent the start.
        return all(fault.victim in SPARED or fault.kind not in ("pause", "disk hang", "disk full") for fault in earlier)
    if kind == "split":
        return True
    if len(earlier) == 2:
        return False
    if kind in RECONFIGURATIONS:
        # The test waits until all running members show the new configuration.
        return all(each in DOWN for each in kinds)
    return kind not in LOSE_DATA or not set(kinds) & set(LOSE_DATA)


def draw(kind, earlier, chance):
    """Returns a fault of this kind, or None if it does not fit."""
    victims = {
        "promote": [OBSERVER],
        "archive away": [None],
        **dict.fromkeys(OUTAGES, [None]),
        **dict.fromkeys(DOWN, MORTAL),
        **dict.fromkeys(("demote", "remove", "transfer"), set(MEMBERS) - {OBSERVER}),
    }.get(kind, MEMBERS)
    victims = [each for each in victims if each is None or each not in [fault.victim for fault in earlier]]
    if not victims or not fits(kind, earlier):
        return None
    victim = chance.choice(victims)
    leads = victim not in (None, OBSERVER) and kind not in ("transfer", "disk error") and chance.random() < 0.5
    # Most faults are short. Some outlast the sessions.
    seconds = chance.uniform(8, 14) if chance.random() < 0.25 else chance.uniform(0, 3)
    return Fault(kind, victim, leads, seconds, chance.getrandbits(32))


def decks(seed):
    """Yields lists of rounds without end. Each list has every kind once, and each round is a list of faults."""
    chance = random.Random(seed)
    while True:
        deck, rounds = chance.sample(KINDS, len(KINDS)), []
        while deck:
            faults, size = [], chance.choice((1, 2, 3, 3))
            for kind in list(deck):
                if len(faults) < size and (fault := draw(kind, faults, chance)):
                    faults.append(fault)
                    deck.remove(kind)
            rounds.append(faults)
        yield rounds
