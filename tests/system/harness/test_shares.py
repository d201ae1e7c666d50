"""The parts of `tests/run full` have each test once."""

from tests.system.shares import deal


def test_each_unit_has_one_share_and_long_ones_do_not_meet():
    durations = {"long": 200, "in another step": 90, "medium": 50, "other": 40}
    dealt = deal(["a", "b", "long", "medium", "other", "c"], 3, durations)
    assert dealt == {"long": 0, "in another step": 1, "medium": 2, "other": 2, "a": 1, "b": 2, "c": 1}
