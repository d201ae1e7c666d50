"""Reads our server's log."""

import re

from tests.system.lib.wait import wait_for

LINE = re.compile(r"^\d{4}-\S+Z +(?:INFO|WARN|ERROR) .*", re.MULTILINE)
FIELD = re.compile(r' (\w+)=(?:"((?:[^"\\]|\\.)*)"|(\S*))')
DEBUG_NOTATION = re.compile(r"\bSome\(|=None\b|(?:Id|Epoch)\(\d")
# These are true whenever other tests keep the machine busy.
DELAYS = ("this process was paused", "slow request", "fsync.warningthresholdms", "overloaded disk")
# An ordinary procedure must not cause these words at any level.
ALARM = re.compile(r"\blost\b|\bloses\b|damage|corrupt|discard|diverge|lacks|disk space")
# What a member rightly warns of when its leader or its quorum goes without notice.
ELECTION = ("stopped following the leader", "stepped down as leader", "the leader cannot be reached", "no answer from a quorum")


def lines(log, *ignored):
    """The lines that have none of the `ignored` texts, and report no delay."""
    return [line for line in LINE.findall(log) if not any(text in line for text in (*DELAYS, *ignored))]


def warnings(log, *expected):
    """The warnings and errors that have none of the `expected` texts."""
    return [line for line in lines(log, *expected) if line.split()[1] != "INFO"]


def check_no_alarm(servers, *expected, losses=()):
    """Fails on any warning of our servers that has none of the `expected` texts, and on any hint of lost data, except for
    the texts of `losses` that the test has caused."""
    for server in (server for server in servers if server.kind == "zoo"):
        log = server.log()
        found = warnings(log, *expected, *losses) + [line for line in lines(log, *losses) if ALARM.search(line)]
        assert not found, "\n".join([f"{server.name} raises an alarm:", *found])


def events(server, *texts, start=0):
    """The fields of each line that has all `texts`."""
    found = (line for line in LINE.findall(server.log(start).rpartition("\n")[0]) if all(text in line for text in texts))
    return [{name: quoted or plain for name, quoted, plain in FIELD.findall(line)} for line in found]


def wait_event(server, *texts, start=0):
    """Waits for a line that has all `texts`, and returns its fields."""
    return wait_for(f"{server.name} logs {texts}", lambda: events(server, *texts, start=start))[0]
