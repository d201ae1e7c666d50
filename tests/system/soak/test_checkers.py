"""The soak test's checkers accept a correct history, and find each planted violation. ensemble/test_history.py tests the
checkers of lib/history.py themselves."""

import itertools
import random

import pytest

from tests.system.lib.history import DONE, UNKNOWN, Add, Operation
from tests.system.soak import growth, plan
from tests.system.soak.locks import Hold, fencing_complaints, overlap
from tests.system.soak.rounds import FIRST_VALUE, Round
from tests.system.soak.stage import OBSERVER, SPARED
from tests.system.soak.watches import HEAD, ITEMS, OneTime, Persistent

# --- watches -------------------------------------------------------------------------------------------

CHANGED = ("NodeDataChanged", HEAD)
EVENTS = {"changed": CHANGED, "other": ("NodeDeleted", HEAD), "disconnect": ("Disconnected", ""), "drop": ("Dropped", "")}
ITEM_EVENTS = {"+": "NodeCreated", "=": "NodeDataChanged", "-": "NodeDeleted"}


def play(checker, script):
    """`w5` is a read that sets a watch and shows step 5. `?` sends a read, and `r5` is its response. `+5` is an item's event."""
    for word in script.split():
        if word in EVENTS:
            checker.event(*EVENTS[word])
        elif word[0] in ITEM_EVENTS:
            checker.event(ITEM_EVENTS[word[0]], f"{ITEMS}/{word[1:]}")
        elif word == "?":
            checker.ask()
        else:
            (checker.arm if word[0] == "w" else checker.read)(int(word[1:]))
    return checker.checked


def test_correct_events():
    checked = play(OneTime(CHANGED), "w1 ? r1 ? changed r1 ? r2 w2 disconnect changed ? r4 w4 drop ? r5")
    assert checked == {"one-time events": 2, "one-time events after a reconnect": 1}
    checked = play(Persistent(), "? r1 +2 =2 ? -1 +3 r2 ? disconnect r3 ? r7 +8 disconnect -8 -7 +9 ? +10 r9 =10")
    assert checked == {"persistent events": 6, "persistent events after a reconnect": 4}


@pytest.mark.parametrize(
    "script, violation",
    [
        ("w1 ? r2", "lost"),
        ("w1 disconnect ? r2", "lost"),
        ("w1 changed ? r1", "without a change"),
        ("w1 changed changed", "spurious"),
        ("w1 other", "spurious"),
        ("w1 changed ? r2 changed", "spurious"),
    ],
)
def test_wrong_one_time_events(script, violation):
    with pytest.raises(AssertionError, match=violation):
        play(OneTime(CHANGED), script)


@pytest.mark.parametrize(
    "script, violation",
    [
        ("? r1 =2", "lost"),
        ("+2 -1", "lost"),
        ("? r1 ? +2 =2 r2", "lost"),
        ("? r1 disconnect ? r5 ? r6", "lost"),
        ("+2 +2", "repeated"),
        ("+3 disconnect +2", "out of order"),
        ("+3 disconnect -2 +3 ? r3 -2", "repeated"),
        ("+3 disconnect +5 ? r4", "without a change"),
        ("? r2 -1", "after the data"),
        ("+2 ? r1", "without a change"),
        ("changed", "spurious"),
    ],
)
def test_wrong_persistent_events(script, violation):
    with pytest.raises(AssertionError, match=violation):
        play(Persistent(), script)


# --- locks ---------------------------------------------------------------------------------------------


def test_fencing():
    first = Hold("a", 5, 4, [10, 11, 12])
    assert not fencing_complaints([Hold("a", 7, 5, [12]), first, Hold("b", 5, 4, [10, 11]), Hold("a", 8, 7, [13, 14])])
    assert "has written while" in fencing_complaints([Hold("a", 5, 4, [10, 11, 13])])[0]
    assert "later holder" in fencing_complaints([Hold("a", 5, 6, [10])])[0]
    assert "two holders" in fencing_complaints([first, Hold("a", 6, 5, [11])])[0]
    assert "two holders" in fencing_complaints([first, Hold("a", 5, 4, [12])])[0]


def test_overlap():
    rival = [(5, True)]
    assert overlap([(1, True), (4, False)], rival, now=9) == 0
    assert overlap([(1, True), (6, False)], rival, now=9) == 1
    assert overlap([(1, True), (4, False), (7, True)], rival, now=9) == 2


# --- rounds --------------------------------------------------------------------------------------------


def znode(value, version=0, mzxid=1):
    return value, {"version": version, "mzxid": mzxid, "czxid": 1}


def operation(kind, key, at, value, version, mzxid, zxid, session=7):
    return Operation("w", session, kind, key, at - 100, value, None, at - 99, DONE, version, mzxid, zxid)


@pytest.fixture
def correct():
    """A round and its final tree. The second write had no response, and took effect."""
    round_ = Round(1, ["w"])
    key = round_.keys[0]
    round_.operations += [operation("write", key, 0, b"a", 1, 20, 20), Operation("w", 7, "write", key, -98, b"b", outcome=UNKNOWN)]
    round_.adds["w"].append(Add("w", f"{round_.plain}/c", b"c", outcome=DONE, created=f"{round_.plain}/c"))
    tree = dict.fromkeys(round_.paths(), znode(FIRST_VALUE)) | {key: znode(b"b", 2, 21), f"{round_.plain}/c": znode(b"c")}
    assert not round_.complaints(tree)
    return round_, tree


@pytest.mark.parametrize(
    "plant, violation",
    [
        (lambda round_, tree: tree.update({round_.keys[0]: znode(FIRST_VALUE)}), "not linearisable"),
        (
            lambda round_, _: round_.operations.append(operation("sure read", round_.keys[0], 5, FIRST_VALUE, 0, 1, 1, 8)),
            "not linearisable",
        ),
        (lambda round_, _: round_.operations.append(operation("read", round_.keys[0], 5, FIRST_VALUE, 0, 1, 20)), "saw version 1"),
        (lambda round_, tree: tree.pop(f"{round_.plain}/c"), "lost"),
        (lambda round_, tree: tree.update({round_.pairs["w"].paths[0]: znode(b"1")}), "always written together"),
        (lambda round_, _: round_.holds.append(Hold("a", 5, 6, [10])), "later holder"),
    ],
    ids=["lost write", "stale read after sync", "session goes back", "lost create", "half a multi", "lock"],
)
def test_wrong_rounds(correct, plant, violation):
    plant(*correct)
    assert violation in correct[0].complaints(correct[1])[0]


def test_a_session_goes_back_between_rounds(correct):
    before = Round(0, [])
    before.operations += [operation("write", before.keys[0], -9, b"x", 1, 10, 10), operation("write", before.keys[0], -5, b"y", 2, 30, 30)]
    assert "saw zxid 0x1e, then 0x14" in correct[0].complaints(correct[1], before.last_operations())[0]


# --- growth and the plan -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "quantity, level, swing, leak", [("memory", 100, 30, 25), ("descriptors", 40, 3, 15), ("disk", 100, 40, 130), ("archive", 50, 20, 100)]
)
def test_growth(quantity, level, swing, leak):
    """An hour with a warm-up, swings, spikes and a time without samples. `leak` is per hour."""

    def samples(leak):
        return [
            (
                at,
                None
                if 3000 < at < 3060
                else level * min(at / 900, 1) + swing * (at % 70) / 70 + 500 * (3300 < at < 3400) + leak * at / 3600,
            )
            for at in range(0, 3600, 2)
        ]

    assert not growth.grows(quantity, samples(0), 3600)
    assert growth.grows(quantity, samples(leak), 3600)


def test_an_emptied_history_neither_feigns_nor_hides_a_leak():
    def samples(leak, start):
        return [(at, 100 - 60 * (start < at < start + 400) + leak * at / 3600) for at in range(0, 3600, 2)]

    assert not growth.grows("memory", samples(0, 2000), 3600)
    assert growth.grows("memory", samples(25, 2900), 3600)


def test_plans_stay_within_the_promises():
    seed = random.randrange(1 << 32)
    decks = list(itertools.islice(plan.decks(seed), 100))
    assert decks[0] == next(plan.decks(seed))
    for deck in decks:
        assert sorted(fault.kind for faults in deck for fault in faults) == sorted(plan.KINDS), seed
    for faults in itertools.chain(*decks):
        victims = [fault.victim for fault in faults if fault.victim]
        assert len(set(victims)) == len(victims) <= 2 and sum(fault.kind in plan.LOSE_DATA for fault in faults) <= 1, seed
        assert not any(
            fault.victim in SPARED and fault.kind in plan.DOWN or fault.victim == OBSERVER and fault.leads for fault in faults
        ), seed
