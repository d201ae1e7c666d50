"""The bounded waits of all tests."""

import time

WAIT_SECONDS_MAX = 60.0  # generous, because the machine may be busy


def wait_for(what, condition, seconds_max=WAIT_SECONDS_MAX, every=0.02):
    """Waits until `condition()` returns a true value, and returns that value. `what` describes the condition. If it is
    a function, it is called only after a timeout."""
    __tracebackhide__ = True
    deadline = time.monotonic() + seconds_max
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {seconds_max:g} s: {what() if callable(what) else what}")
        time.sleep(every)
    return value


def holds_for(what, condition, seconds, every=0.05):
    """Checks that `condition()` stays true for this long. It shows that something does not happen, so a slow machine
    cannot make it fail."""
    __tracebackhide__ = True
    deadline = time.monotonic() + seconds
    while condition():
        if time.monotonic() > deadline:
            return
        time.sleep(every)
    raise AssertionError(f"no longer true: {what}")
