"""Checkers for watch events. They do no I/O, and keep only a few entries.

One writer advances a *feed* in steps. Step N is one multi, which creates the item N, sets it, deletes the item N - 1, and
gives HEAD the version N. So every event is known in advance, and a read of HEAD or ITEMS tells which ones are due.

A watcher tells its checker about `event`, `ask` (it sends a read) and `read` (the response shows this step).
"""

from collections import Counter, deque

HEAD, ITEMS = "/soak/head", "/soak/items"


def step_operations(step):
    return [
        ("create", f"{ITEMS}/{step}", b"new", -1),
        ("set", f"{ITEMS}/{step}", b"set", -1),
        ("delete", f"{ITEMS}/{step - 1}", b"-", -1),
        ("set", HEAD, b"%d" % step, step - 1),
    ]


class Checker:
    """It serves one session, and raises AssertionError at a violation."""

    def __init__(self, checked=None):
        self.checked = Counter() if checked is None else checked
        self.trace = deque(maxlen=30)

    def require(self, holds, violation):
        if not holds:
            raise AssertionError(f"{violation}; the last entries: {list(self.trace)}")


class OneTime(Checker):
    """A watch that a read has set fires once, only for a change, and before any read shows that change. With the Java
    client, that also holds across connections."""

    def __init__(self, expected, checked=None):
        super().__init__(checked)
        self.expected = expected  # the event, as (kind, path)
        self.armed_at = None  # the step that the read with the watch has shown
        self.has_fired = self.had_fired = self.has_moved = False

    def arm(self, step):
        self.trace.append(("arm", step))
        self.armed_at, self.has_fired, self.has_moved = step, False, False

    def event(self, kind, path):
        self.trace.append((kind, path))
        if kind == "Dropped":
            self.armed_at = None
        elif kind == "Disconnected":
            self.has_moved = True
        else:
            self.require((kind, path) == self.expected and self.armed_at is not None and not self.has_fired, "a spurious event")
            self.has_fired = True

    def ask(self):
        self.had_fired = self.has_fired

    def read(self, step):
        self.trace.append(("read", step))
        if self.armed_at is None:
            return
        if step > self.armed_at:
            self.require(self.has_fired, "an event is lost, or comes after the data")
            self.checked["one-time events"] += 1
            self.checked["one-time events after a reconnect"] += self.has_moved
            self.armed_at = None
        else:
            self.require(not self.had_fired, "an event without a change")


class Persistent(Checker):
    """A recursive watch on ITEMS gets all events of one connection in order, and each before any read shows its change.
    A new connection begins with a catch-up, which may repeat events and has no order, but shows no outdated item."""

    # The place of an event in its step, and how far the step is ahead of the item.
    KINDS = {"NodeCreated": (0, 0), "NodeDataChanged": (1, 0), "NodeDeleted": (2, 1)}

    def __init__(self, checked=None):
        super().__init__(checked)
        self.last = -1  # the number of the newest event: three times its step, plus its place
        self.is_continuous = False  # the connection has lasted since `last`
        self.catches_up_from = None  # the newest known step at a disconnection, until a read on the new connection
        self.asked_after = -1
        self.is_read_valid = False

    def event(self, kind, path):
        self.trace.append((kind, path))
        if kind == "Disconnected":
            # The response to a pending read may be from either connection.
            self.is_continuous = self.is_read_valid = False
            self.catches_up_from = self.last // 3
            return
        parent, _, item = path.rpartition("/")
        self.require(kind in self.KINDS and parent == ITEMS and item.isdigit(), "a spurious event")
        place, ahead = self.KINDS[kind]
        number = 3 * (int(item) + ahead) + place
        if self.catches_up_from is not None:
            self.require(ahead or int(item) >= self.catches_up_from, "a catch-up is out of order with the earlier events")
            self.last = max(self.last, number)
            self.checked["persistent events after a reconnect"] += 1
            return
        self.require(number > self.last, "an event is repeated, out of order, or comes after the data")
        self.require(number == self.last + 1 or not self.is_continuous, "an event is lost")
        self.last, self.is_continuous = number, True
        self.checked["persistent events"] += 1

    def ask(self):
        self.asked_after, self.is_read_valid = self.last, True

    def read(self, step):
        self.trace.append(("read", step))
        due = 3 * step + 2
        self.require(due >= self.asked_after, "an event without a change")
        if self.is_continuous and self.is_read_valid:
            self.require(self.last >= due, "an event is lost, or comes after the data")
        elif self.is_read_valid:
            self.last, self.is_continuous, self.catches_up_from = max(self.last, due), True, None
