"""Starts servers on copies of a data folder, and compares everything that clients and operators can see.

`outcome` returns a State, or a Refusal if the server does not start. It reads the last zxid and the sessions before it
opens its own session. The folder's sessions must live until then, because an expiry is a new transaction.
"""

import calendar
import re
import statistics
import subprocess
import time
from dataclasses import dataclass, field

from tests.system.lib.client import NO_NODE, Client, Gone, Refused
from tests.system.lib.compare import HASH_EVERY, LOCAL, Different, read_acls, read_tree
from tests.system.lib.frames import Op, path_version, session_password
from tests.system.lib.servers import four_letters
from tests.system.takeover.apache import START_SECONDS_MAX, spawned

READER_SESSION_MS = 600_000
# A restarted server restarts every session timeout, rounded up to a tick.
EXPIRY_TOLERANCE_S = 8.0
RECONNECTS = 3
# ZOOKEEPER-3306: a snapshot may refer to an ACL that is missing from its ACL table. Apache's server cannot load such a
# snapshot.
OWN_FAULT = "Failed to fetch acls for"


@dataclass
class Refusal:
    """The server does not start. `reason` is its last error, `log` the end of its log."""

    reason: str
    log: str = field(repr=False)


@dataclass
class State:
    zxid: int
    sessions: dict  # id to the seconds until it expires
    ephemerals: dict  # session to its paths, as `dump` has them
    tree: dict  # path to (data, stat)
    acls: dict  # path to the bytes of its ACL
    reconnects: dict  # session to whether Apache's password resumes it
    start_seconds: float  # the session timeouts restart at some point during startup
    # From `hash`; it also covers the hidden owners of container and TTL znodes (None before 3.6).
    digest: str

    def __str__(self):
        return f"{len(self.tree)} znodes, {len(self.sessions)} sessions, zxid {self.zxid:#x}"


def copy_folder(source, target):
    """Copies a folder with its owners, modes and times. Sparse files stay sparse."""
    subprocess.run(["cp", "-a", "--sparse=always", "--reflink=auto", source, target], check=True)


def outcome(kind, folder, config=None, *, user=None, top="/"):
    """Starts `kind` ("zoo" or a release) directly on `folder`, reads its state and the znodes from `top` down, and stops it."""
    with spawned(kind, folder, config, user=user) as host:
        begin = time.monotonic()
        try:
            host.wait_serving(START_SECONDS_MAX)
        except RuntimeError:  # it has exited
            host.wait_ended()  # an exit is a refusal, but a crash fails the test
            log = host.log_tail(200_000)
            return Refusal(last_error(log), log[-4000:])
        try:
            return read_state(host, begin, top)
        except Different:
            # Without a log to replay, Apache starts from such a snapshot, and fails only when a client reads the znode.
            log = host.log_tail(200_000)
            if kind == "zoo" or OWN_FAULT not in log:
                raise
            return Refusal(f"{OWN_FAULT} a znode", log[-4000:])


def lacks_an_acl(apache):
    """Whether this outcome of an Apache server is the refusal of OWN_FAULT."""
    return isinstance(apache, Refusal) and OWN_FAULT in apache.reason


def last_error(log):
    """Returns our server's last message, Apache's innermost exception, or the last line that reports an error."""
    log = log.partition("exiting abnormally")[2] or log
    if ours := re.search(r"^zoo-server: (.+)$", log, re.M):
        return ours[1][:300]
    causes = re.findall(r"^(?:Caused by: )?[\w.$]+(?:Exception|Error)(?:: .+)?$", log, re.M)
    errors = re.findall(r"^.*\b(?:ERROR|error|FATAL)\b.*$", log, re.M)
    lines = causes or errors or log.strip().splitlines() or ["no output"]
    return lines[-1].strip()[:300]


def read_state(host, begin, top):
    zxid = int(re.search(rb"Zxid: 0x([0-9a-f]+)", four_letters(host.host, host.port, b"srvr"))[1], 16)
    sessions, ephemerals = read_dump(four_letters(host.host, host.port, b"dump").decode())
    start_seconds = time.monotonic() - begin
    client = Client(host, timeout_ms=READER_SESSION_MS)
    tree = read_tree(client, top)
    acls = read_acls(client, list(tree))
    digest = read_digest(host, client)
    client.end()
    return State(
        zxid,
        sessions,
        ephemerals,
        tree,
        acls,
        {session: reconnects(host, session) for session in sorted(sessions)[:RECONNECTS]},
        start_seconds,
        digest,
    )


def read_dump(text):
    """(session to seconds until it expires, session to its ephemerals)."""
    tracker, _, rest = text.partition("ephemeral nodes dump:")
    sessions, ephemerals, remaining = {}, {}, 0.0
    for line in tracker.splitlines():
        if match := re.search(r"expire at \w+ (\w+ \d+ [\d:]+) \S+ (\d+)", line):
            remaining = calendar.timegm(time.strptime(f"{match[1]} {match[2]}", "%b %d %H:%M:%S %Y")) - time.time()
        elif match := re.match(r"\s+0x([0-9a-f]+)\s*$", line):
            sessions[int(match[1], 16)] = remaining
    owner = None
    for line in rest.partition("Connections dump:")[0].splitlines():
        if match := re.match(r"0x([0-9a-f]+):", line):
            owner = int(match[1], 16)
        elif owner is not None and line.startswith("\t"):
            ephemerals.setdefault(owner, []).append(line[1:])
    return sessions, {session: sorted(paths) for session, paths in ephemerals.items()}


def reconnects(host, session):
    """Returns whether a client can resume the session after the restart."""
    signed = session - (1 << 64) if session >> 63 else session
    try:
        Client(host, session=signed, password=session_password(signed), timeout_ms=READER_SESSION_MS).drop()
        return True
    except Gone, Refused:
        return False


def read_digest(host, client):
    """Servers record the digest at every 128th zxid. Failing requests consume the zxids up to the next one."""
    if host.release and host.release.version < (3, 6):
        return None
    zxid, error, _ = client.ask(Op.DELETE, path_version("/no-such-znode", -1))
    assert error == NO_NODE, error
    if zxid % HASH_EVERY:
        zxid = client.ask_all(Op.DELETE, [path_version("/no-such-znode", -1)] * (HASH_EVERY - zxid % HASH_EVERY))[-1][0]
    kept = dict(re.findall(r"^([0-9a-f]+): (-?\d+)", four_letters(host.host, host.port, b"hash").decode(), re.M))
    value = kept.get(f"{zxid:x}")
    return None if value is None else f"{int(value) & (1 << 64) - 1:x}"


def differences(first, other):
    """Describes the differences between two outcomes, one per line. The wording of refusals is not compared."""
    if isinstance(first, Refusal) or isinstance(other, Refusal):
        if isinstance(first, Refusal) and isinstance(other, Refusal):
            return []
        return [f"{which} refuses: {one.reason}" for which, one in (("the first", first), ("the other", other)) if isinstance(one, Refusal)]
    lines = []
    if first.zxid != other.zxid:
        lines.append(f"the last zxid is {first.zxid:#x} and {other.zxid:#x}")
    lines += _of_sessions(first, other) + _of_trees(first, other)
    if first.digest and other.digest and first.digest != other.digest and first.zxid == other.zxid:
        lines.append(f"the digest of the tree is {first.digest} and {other.digest}")
    return lines


def _of_sessions(first, other):
    lines = []
    # Each server restarts all session timeouts at the same time. The median gives the offset between the two servers.
    both = set(first.sessions) & set(other.sessions)
    apart = statistics.median([first.sessions[session] - other.sessions[session] for session in both] or [0.0])
    if abs(apart) > max(first.start_seconds, other.start_seconds) + EXPIRY_TOLERANCE_S:
        lines.append(f"all sessions expire {apart:.0f} s later in the first")
    for session in sorted(set(first.sessions) | set(other.sessions)):
        here, there = first.sessions.get(session), other.sessions.get(session)
        if here is None or there is None:
            lines.append(f"session {session:#x} is only in the {'other' if here is None else 'first'}")
        elif abs(here - there - apart) > EXPIRY_TOLERANCE_S:
            lines.append(f"session {session:#x} expires in {here:.0f} s and in {there:.0f} s")
    for what, here, there in (("ephemerals", first.ephemerals, other.ephemerals), ("can reconnect", first.reconnects, other.reconnects)):
        lines += [
            f"session {session:#x}, {what}: {here.get(session)} and {there.get(session)}"
            for session in sorted(set(here) | set(there))
            if here.get(session) != there.get(session)
        ]
    return lines


def _of_trees(first, other):
    lines = []
    for path in sorted(set(first.tree) | set(other.tree)):
        if path not in first.tree or path not in other.tree:
            lines.append(f"{path} is only in the {'first' if path in first.tree else 'other'}")
            continue
        (value, stat), (value2, stat2) = first.tree[path], other.tree[path]
        if value != value2:
            lines.append(f"{path} holds {_short(value)} and {_short(value2)}")
        lines += [
            f"{path}: {name} is {stat[name]:#x} and {stat2[name]:#x}"
            for name in stat
            if stat[name] != stat2[name] and name not in LOCAL.get(path, ())
        ]
        if first.acls[path] != other.acls[path]:
            lines.append(f"{path}: its ACL is {first.acls[path]!r} and {other.acls[path]!r}")
    return lines


def _short(value):
    return repr(value) if value is None or len(value) < 60 else f"{value[:40]!r}... ({len(value)} bytes)"
