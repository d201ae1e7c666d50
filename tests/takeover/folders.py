"""Creates real data folders with a given Apache ZooKeeper release, and damages them in various ways.

    from folders import CASES, Made
    made = CASES["torn_tail"].make(release, folder, random.Random(7))       # folder/data/version-2, perhaps folder/log/version-2

Each case starts by killing a server with live sessions (SIGKILL). `quiet` kills it after creating one znode of every
kind, and `busy` kills it under load. Most cases then change the files.
"""

import os
import random
import shutil
import struct
import threading
import time
import zlib
from dataclasses import dataclass, field
from typing import Callable

from tests.lib.client import OK, Client, Disorder, Gone, Refused
from tests.lib.frames import (
    ALL,
    OPEN,
    READ,
    WRITE,
    Op,
    auth_body,
    create_body,
    create_ttl_body,
    multi_body,
    path_version,
    set_acl_body,
    set_data_body,
)
from tests.takeover.apache import START_SECONDS_MAX, Host, version_of

EPHEMERAL, SEQUENTIAL, CONTAINER, TTL, SEQUENTIAL_TTL = 1, 2, 4, 5, 6
# The timeouts differ by far more than the time between two starts, so that a lost timeout is detected.
TIMEOUTS_MS = [300_000, 900_000, 1_800_000, 3_600_000]
NOBODY, SOMEBODY = 65534, 12345
LOG_HEADER = 16
OWN_RANGE = 300             # the number of znode names that a writer uses
WRITERS = 4
LOAD_SECONDS_MAX = 30.0


@dataclass
class Case:
    """`config` is for all servers. `user`: all servers that read the folder run as this user."""
    name: str
    change: Callable
    base: str = "busy"
    config: dict = field(default_factory=dict)
    user: int = None
    may_refuse: bool = False        # Apache ignores this damage; a clear refusal also passes
    repair: Callable = None         # only Apache refuses the folder; ours may match Apache after this repair
    loses_deletes: bool = False     # so a later create can meet a znode that still exists: see `judge`
    since: tuple = (3, 4)
    quick: bool = True
    long: bool = False
    separate_log: bool = False
    other_file_system: bool = False     # for dataLogDir of the server under test

    @property
    def about(self):
        return self.change.__doc__.splitlines()[0].rstrip(".")

    def make(self, release, folder, rng):
        """Fills the folder. The caller may reuse a base: see `make_base`."""
        make_base(self, release, folder, rng)
        self.change(folder, rng)


CASES = {}


def case(**more):
    def add(function):
        CASES[function.__name__] = Case(function.__name__, function, **more)
        return function
    return add


# --- the bases -----------------------------------------------------------------------------------------------

def make_base(made, release, folder, rng):
    os.makedirs(os.path.join(folder, "data"), exist_ok=True)
    if made.separate_log:
        os.makedirs(os.path.join(folder, "log"), exist_ok=True)
    BASES[made.base](release, folder, made.config, rng)


def quiet(release, folder, config, rng):
    """Every kind of znode, then SIGKILL."""
    with_server(release, folder, config, lambda host: every_kind(host, release))


def busy(release, folder, config, rng):
    """The same, then SIGKILL at a random moment under load, during snapshots."""
    def work(host):
        every_kind(host, release)
        under_load(host, rng, 8000)
    with_server(release, folder, {"snapCount": 500} | config, work)


def busy_again(release, folder, config, rng):
    """Kills the server again, on the folder from an earlier kill."""
    with_server(release, folder, {"snapCount": 500} | config, lambda host: under_load(host, rng, 4000))


def million(release, folder, config, rng):
    """1,000,000 znodes of 100 bytes, then SIGKILL."""
    def work(host):
        client = Client(host.host, host.port, timeout_ms=TIMEOUTS_MS[-1])
        for top in range(1000):
            parts = [(Op.CREATE, create_body(f"/m{top}", b"", OPEN, 0))]
            parts += [(Op.CREATE, create_body(f"/m{top}/{number}", b"x" * 100, OPEN, 0)) for number in range(999)]
            client.push(Op.MULTI, multi_body(parts))
            if top % 4 == 3:
                for _ in range(4):
                    must(client.take()[1])
        client.drop()
    with_server(release, folder, config, work)


def unused(release, folder, config, rng):
    with_server(release, folder, config, lambda host: None)


BASES = {"unused": unused, "quiet": quiet, "busy": busy, "million": million}


def with_server(release, folder, config, work):
    host = Host(release, folder, config)
    try:
        host.spawn()
        host.wait_serving(START_SECONDS_MAX)
        work(host)
    finally:
        host.kill()


def must(err, due=OK):
    if err != due:
        raise RuntimeError(f"cannot create the folder: error {err}, {due} was expected")


def every_kind(host, release):
    """At least one znode, session and transaction of every kind that the release has."""
    client = Client(host.host, host.port, timeout_ms=TIMEOUTS_MS[0])
    must(client.ask(Op.AUTH, auth_body("digest", b"ann:secret"))[1])
    for path, data in (("/k", b"top"), ("/k/empty", b""), ("/k/null", None), ("/k/large", os.urandom(900_000)), ("/k/ümläut 日本", b"\0\xff")):
        must(client.create(path, data)[0])
    for number in range(5):
        must(client.set("/k", b"version %d" % number)[0])
    for name in ("a", "b"):
        must(client.create(f"/k/sequence-{name}-", b"", SEQUENTIAL)[0])
    _gone_parents(client)
    _acls(client)
    _quota(client)
    _multis(client)
    if version_of(release) >= (3, 5, 3):
        _containers_and_ttls(client)
    for timeout in TIMEOUTS_MS:
        owner = Client(host.host, host.port, timeout_ms=timeout)
        must(owner.create(f"/k/ephemeral-{timeout}", b"mine", EPHEMERAL)[0])
        must(owner.create("/k/ephemeral-", b"", EPHEMERAL | SEQUENTIAL)[0])
        owner.drop()
    Client(host.host, host.port, timeout_ms=TIMEOUTS_MS[1]).drop()
    closed = Client(host.host, host.port)
    must(closed.create("/k/closed", b"", EPHEMERAL)[0])
    closed.end()
    client.drop()


def _gone_parents(client):
    """Creates parents whose cversion and pzxid reflect deleted children."""
    for _ in range(2):
        for path in ("/k/gone", "/k/gone/parent", "/k/gone/parent/child"):
            client.create(path)
        must(client.delete("/k/gone/parent/child"))
        must(client.delete("/k/gone/parent"))


def _acls(client):
    lists = {"open": OPEN, "read": [(READ, "world", "anyone")], "auth": [(ALL, "auth", "")], "ip": [(WRITE | READ, "ip", "10.0.0.0/8")],
             "many": [(ALL, "digest", "bob:Zm9v"), (READ, "world", "anyone"), (ALL, "ip", "127.0.0.1")]}
    for name, acls in lists.items():
        must(client.create(f"/k/acl-{name}", b"", 0, acls)[0])
    for name in ("read", "open"):
        must(client.ask(Op.SET_ACL, set_acl_body("/k/acl-open", lists[name], -1))[1])


def _quota(client):
    must(client.create("/k/quota", b"12345")[0])
    for path in ("/zookeeper/quota/k", "/zookeeper/quota/k/quota"):
        must(client.create(path)[0])
    must(client.create("/zookeeper/quota/k/quota/zookeeper_limits", b"count=1000,bytes=100000")[0])
    must(client.create("/zookeeper/quota/k/quota/zookeeper_stats", b"count=1,bytes=5")[0])
    must(client.create("/k/quota/child", b"678")[0])


def _multis(client):
    parts = [(Op.CREATE, create_body("/k/multi", b"1", OPEN, 0)), (Op.CREATE, create_body("/k/multi/child", b"2", OPEN, 0)),
             (Op.SET_DATA, set_data_body("/k/multi", b"3", 0)), (Op.CHECK, path_version("/k/multi", 1)),
             (Op.CREATE, create_body("/k/multi/short", b"", OPEN, 0)), (Op.DELETE, path_version("/k/multi/short", -1))]
    must(client.ask(Op.MULTI, multi_body(parts))[1])
    client.ask(Op.MULTI, multi_body([(Op.SET_DATA, set_data_body("/k/multi", b"never", -1)), (Op.CHECK, path_version("/k/multi", 99))]))


def _containers_and_ttls(client):
    must(client.ask(Op.CREATE_CONTAINER, create_body("/k/container", b"", OPEN, CONTAINER))[1])
    must(client.create("/k/container/child")[0])
    for path, flags, ttl in (("/k/ttl", TTL, 3_600_000), ("/k/ttl-", SEQUENTIAL_TTL, 86_400_000)):
        must(client.ask(Op.CREATE_TTL, create_ttl_body(path, b"t", OPEN, flags, ttl))[1])


# --- load ----------------------------------------------------------------------------------------------------

def under_load(host, rng, answers_max):
    """Runs writers with pipelined requests, multis and session churn. The server is killed after a random number of
    responses, not after a time, so that busy and idle machines produce the same folders."""
    answered = [0] * WRITERS
    threads = [threading.Thread(target=write_until_gone, args=(host, number, rng.randrange(1 << 32), answered)) for number in range(WRITERS)]
    for thread in threads:
        thread.start()
    due, deadline = rng.randrange(answers_max // 10, answers_max), time.monotonic() + LOAD_SECONDS_MAX
    while sum(answered) < due and time.monotonic() < deadline:
        time.sleep(0.001)  # the polling interval of a bounded wait
    host.kill()
    for thread in threads:
        thread.join()


def write_until_gone(host, number, seed, answered):
    rng = random.Random(seed)
    top = f"/load-{number}"
    try:
        while True:
            client = Client(host.host, host.port, timeout_ms=rng.choice(TIMEOUTS_MS))
            client.create(top)
            for _ in range(rng.randrange(1, 6)):
                for op, body in (requests := [random_request(rng, top) for _ in range(40)]):
                    client.push(op, body)
                for _ in requests:
                    client.take()
                    answered[number] += 1
            client.end() if rng.random() < 0.7 else client.drop()
    except (Gone, Refused, Disorder, OSError):
        pass  # the server was killed


def random_request(rng, top):
    path = f"{top}/{rng.randrange(OWN_RANGE)}"
    kind = rng.random()
    if kind < 0.35:
        return Op.CREATE, create_body(path, rng.randbytes(rng.randrange(200)), OPEN, rng.choice((0, 0, EPHEMERAL)))
    if kind < 0.55:
        return Op.SET_DATA, set_data_body(path, rng.randbytes(rng.randrange(400)), -1)
    if kind < 0.7:
        return Op.DELETE, path_version(path, -1)
    if kind < 0.75:
        return Op.CREATE, create_body(f"{top}/sequence-", b"", OPEN, rng.choice((SEQUENTIAL, SEQUENTIAL | EPHEMERAL)))
    if kind < 0.8:
        return Op.SET_ACL, set_acl_body(path, [(ALL, "digest", f"user{rng.randrange(30)}:Zm9v"), (READ, "world", "anyone")], -1)
    other = f"{top}/multi-{rng.randrange(OWN_RANGE)}"
    return Op.MULTI, multi_body([(Op.CREATE, create_body(other, b"", OPEN, 0)), (Op.CREATE, create_body(f"{other}/a", b"", OPEN, 0)),
                                 (Op.SET_DATA, set_data_body(other, b"both", -1)), (Op.DELETE, path_version(f"{other}/a", -1)),
                                 *([(Op.DELETE, path_version(other, -1))] if kind < 0.95 else [])])


# --- Apache's files ------------------------------------------------------------------------------------------

def version_2(folder, kind):
    apart = os.path.join(folder, "log", "version-2")
    return apart if kind == "log" and os.path.isdir(apart) else os.path.join(folder, "data", "version-2")


def files(folder, kind):
    """The logs or snapshots, oldest first."""
    place = version_2(folder, kind)
    names = [name for name in os.listdir(place) if name.startswith(f"{kind}.")]
    return [os.path.join(place, name) for name in sorted(names, key=lambda name: int(name.split(".")[1], 16))]


def records(path):
    """(offset, length, zxid) of every whole record of a log: i64 Adler32, i32 length, the record, the byte 0x42."""
    with open(path, "rb") as file:
        data = file.read()
    at, found = LOG_HEADER, []
    while at + 12 <= len(data):
        (size,) = struct.unpack_from(">i", data, at + 8)
        if size <= 0 or at + 13 + size > len(data) or data[at + 12 + size] != 0x42:
            break
        found.append((at, size + 13, struct.unpack_from(">q", data, at + 12 + 12)[0]))
        at += size + 13
    return found


def last_with_records(folder, at_least=1):
    return next(path for path in reversed(files(folder, "log")) if len(records(path)) >= at_least)


def overwrite(path, at, data):
    with open(path, "r+b") as file:
        file.seek(at)
        file.write(data)


def drop_logs_after(folder, path):
    """Deletes the later logs, so that this one is the last."""
    for later in files(folder, "log")[files(folder, "log").index(path) + 1:]:
        os.remove(later)


# --- the cases -----------------------------------------------------------------------------------------------

@case(base="quiet")
def every_kind_of_znode(folder, rng):
    """Every kind of znode, session and transaction; killed while idle"""


@case()
def killed_under_load(folder, rng):
    """Killed at a random moment, during multis, session churn and snapshots"""


@case(base="quiet", config={"preAllocSize": 65536}, quick=False)
def preallocated(folder, rng):
    """Logs of 64 MiB, most of it zeros"""


@case(separate_log=True)
def data_log_dir(folder, rng):
    """Logs in a dataLogDir elsewhere"""


@case(separate_log=True, other_file_system=True, quick=False)
def log_on_another_file_system(folder, rng):
    """dataLogDir on another file system than dataDir"""


@case(base="unused", quick=False)
def never_written(folder, rng):
    """An empty snapshot and no transaction"""


@case(config={"snapshot.compression.method": "gz"}, since=(3, 6))
def gzip(folder, rng):
    """Snapshots compressed with gzip"""


@case(config={"snapshot.compression.method": "snappy"}, since=(3, 6))
def snappy(folder, rng):
    """Snapshots compressed with snappy"""


@case()
def torn_tail(folder, rng):
    """The last log ends in the middle of its last record"""
    path = last_with_records(folder)
    drop_logs_after(folder, path)
    at, size, _ = records(path)[-1]
    os.truncate(path, at + rng.randrange(1, size))


@case()
def torn_tail_of_zeros(folder, rng):
    """The second half of the last record was never written: zeros"""
    path = last_with_records(folder)
    drop_logs_after(folder, path)
    at, size, _ = records(path)[-1]
    half = rng.randrange(13, size)
    overwrite(path, at + half, bytes(size - half))


@case(may_refuse=True)
def corrupted_record(folder, rng):
    """A flipped bit in the middle of the last log, valid records after it"""
    path = last_with_records(folder, at_least=3)
    drop_logs_after(folder, path)
    found = records(path)
    at, size, _ = found[len(found) // 2]
    place = at + rng.randrange(12, size - 1)
    with open(path, "rb") as file:
        file.seek(place)
        byte = file.read(1)[0]
    overwrite(path, place, bytes([byte ^ 1 << rng.randrange(8)]))


@case(base="quiet", quick=False)
def corrupted_last_record(folder, rng):
    """A flipped bit in the last record, which was written to its end"""
    path = last_with_records(folder)
    at, size, _ = records(path)[-1]
    with open(path, "rb") as file:
        file.seek(at + size - 2)
        byte = file.read(1)[0]
    overwrite(path, at + size - 2, bytes([byte ^ 1]))


@case(base="quiet", quick=False)
def record_inside_a_torn_record(folder, rng):
    """The data in a torn record looks like the next record"""
    path = last_with_records(folder)
    at, size, zxid = records(path)[-1]

    def set_data(data):
        payload = struct.pack(">qiqqi", 1, 1, zxid + 1, 0, Op.SET_DATA) + set_data_body("/k", data, 99)
        return struct.pack(">qi", zlib.adler32(payload), len(payload)) + payload + b"B"
    overwrite(path, at + size, set_data(set_data(b"forged") + b"x" * 20_000)[:8192])


def remove_last_log(folder):
    os.remove(files(folder, "log")[-1])


def give_to_nobody(folder):
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)


@case(repair=remove_last_log)
def empty_last_log(folder, rng):
    """The last log is empty"""
    newest = int(last_with_records(folder).rsplit(".", 1)[1], 16) + 100_000
    open(os.path.join(version_2(folder, "log"), f"log.{newest:x}"), "wb").close()


@case(quick=False)
def last_log_has_only_its_header(folder, rng):
    """The last log has a header and zeros"""
    last = last_with_records(folder)
    with open(last, "rb") as file:
        header = file.read(LOG_HEADER)
    with open(os.path.join(version_2(folder, "log"), f"log.{int(last.rsplit('.', 1)[1], 16) + 100_000:x}"), "wb") as file:
        file.write(header + bytes(1 << 20))


@case(may_refuse=True)
def snapshot_without_logs(folder, rng):
    """Snapshots taken under load, and no log"""
    for path in files(folder, "log"):
        os.remove(path)


@case(base="quiet")
def logs_without_snapshot(folder, rng):
    """Logs, and no snapshot"""
    for path in files(folder, "snapshot"):
        os.remove(path)


@case()
def newest_snapshot_cut(folder, rng):
    """The newest snapshot is truncated, so the previous one is used"""
    path = files(folder, "snapshot")[-1]
    os.truncate(path, os.path.getsize(path) // 2)


@case(may_refuse=True, loses_deletes=True, quick=False)
def missing_log(folder, rng):
    """The log after the only snapshot is missing, but later logs exist"""
    snapshots = files(folder, "snapshot")
    kept = snapshots[len(snapshots) // 2]
    for path in set(snapshots) - {kept}:
        os.remove(path)
    first = int(kept.rsplit(".", 1)[1], 16)
    later = [path for path in files(folder, "log") if int(path.rsplit(".", 1)[1], 16) > first]
    os.remove(later[0])


@case(base="quiet", quick=False)
def files_of_another_user(folder, rng):
    """Data of another user; the server runs as root"""
    give(os.path.join(folder, "data"), SOMEBODY, 0o700, 0o600)


@case(base="quiet", user=NOBODY, quick=False)
def not_readable(folder, rng):
    """Data of another user that the server may not read"""
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)
    give(os.path.join(folder, "data", "version-2"), SOMEBODY, 0o700, 0o600)


@case(base="quiet", user=NOBODY, quick=False)
def only_names_readable(folder, rng):
    """The server may list version-2, but not open its files"""
    not_readable(folder, rng)
    os.chmod(os.path.join(folder, "data", "version-2"), 0o744)


@case(base="quiet", user=NOBODY, quick=False)
def read_only(folder, rng):
    """The server may read the whole data folder, but write nothing"""
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), SOMEBODY, 0o555, 0o444)


@case(base="quiet", user=NOBODY, repair=give_to_nobody)
def read_only_version_2(folder, rng):
    """The server may write to dataDir, but only read version-2"""
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)
    give(os.path.join(folder, "data", "version-2"), SOMEBODY, 0o555, 0o444)


@case(base="million", long=True)
def million_znodes(folder, rng):
    """1,000,000 znodes of 100 bytes"""


def give(place, owner, folder_mode, file_mode):
    for parent, _, names in os.walk(place):
        os.chown(parent, owner, owner)
        os.chmod(parent, folder_mode)
        for name in names:
            os.chown(os.path.join(parent, name), owner, owner)
            os.chmod(os.path.join(parent, name), file_mode)


def without_logs_of_the_server(folder):
    """Removes the output that the creating server left next to the data."""
    for name in ("log.txt", "zoo.cfg"):
        path = os.path.join(folder, name)
        if os.path.exists(path):
            os.remove(path)
    shutil.rmtree(os.path.join(folder, "hsperfdata_root"), ignore_errors=True)
