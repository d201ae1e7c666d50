"""The bounded wait of all tests."""

import time

WAIT_SECONDS_MAX = 60.0     # generous, because the machine may be busy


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
