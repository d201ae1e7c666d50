"""The rule for "does not grow in the second half".

Elections, snapshots and faults make every figure swing, but a leak also lifts its low values. So the *level* of a period is
the lower quartile of its samples. For memory it is the upper quartile, because a member that loads another tree empties its
history and its list of recent changes. Those dips would hide a leak, or feign one. So they must be much shorter than a quarter
of the run: the load of bulk.py fills both again in two minutes.

The level of the last quarter of a run may exceed that of the third quarter only by the tolerance.
In an hour, the rule finds a steady leak of four tolerances per hour.
"""

import statistics

# A shorter run is still filling its caches in the second half.
JUDGED_SECONDS_MIN = 30 * 60
# An absolute part, and a share of the level.
TOLERANCES = {
    "memory": (2.0, 0.02),  # MiB; the allocator keeps freed memory in varying amounts
    "descriptors": (2.0, 0.0),  # a segment and a snapshot may be open or not
    "disk": (24.0, 0.0),  # MiB; a segment and a snapshot
    "archive": (20.0, 0.0),  # MiB; it shrinks in steps, by a snapshot and the log of half a minute
}


def levels(quantity, samples, seconds):
    """The levels of the third and the last quarter. `samples` has (second, value), with None while a member is down."""

    def level(start, end):
        lower, _, upper = statistics.quantiles([value for at, value in samples if start <= at < end and value is not None], n=4)
        return upper if quantity == "memory" else lower

    return level(seconds / 2, seconds * 3 / 4), level(seconds * 3 / 4, seconds)


def grows(quantity, samples, seconds):
    before, after = levels(quantity, samples, seconds)
    absolute, share = TOLERANCES[quantity]
    return after - before > absolute + share * before
