"""Creates real data folders with a given Apache ZooKeeper release, and reads and damages their files.

A base fills a folder and kills the server with live sessions (SIGKILL). `quiet` kills it after creating one znode of
every kind, and `busy` kills it under load. The files are in folder/data/version-2, perhaps also in folder/log/version-2.
"""

import os
import random
import shutil
import struct
import threading
from contextlib import contextmanager

from tests.system.lib.client import OK, Client, Disorder, Gone, Refused
from tests.system.lib.frames import (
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
from tests.system.lib.releases import version_of
from tests.system.lib.wait import wait_for
from tests.system.takeover.apache import START_SECONDS_MAX, spawned

EPHEMERAL, SEQUENTIAL, CONTAINER, TTL, SEQUENTIAL_TTL = 1, 2, 4, 5, 6
# The timeouts differ by far more than the time between two starts, so that a lost timeout is detected.
TIMEOUTS_MS = [300_000, 900_000, 1_800_000, 3_600_000]
LOG_HEADER = 16
OWN_RANGE = 300  # the number of znode names that a writer uses
WRITERS = 4
FREQUENT_SNAPSHOTS = {"snapCount": 500}


# --- the bases -----------------------------------------------------------------------------------------------


@contextmanager
def serving(kind, folder, config):
    """Runs a server on the folder, and kills it at the end of the block. Only its data remains."""
    with spawned(kind, folder, config) as host:
        host.wait_serving(START_SECONDS_MAX)
        yield host
    os.remove(host.log_file)
    shutil.rmtree(os.path.join(folder, "hsperfdata_root"), ignore_errors=True)


def unused(release, folder, config, rng):
    with serving(release, folder, config):
        pass


def quiet(release, folder, config, rng):
    """Every kind of znode, then SIGKILL."""
    with serving(release, folder, config) as host:
        every_kind(host, release)


def busy(release, folder, config, rng):
    """The same, then SIGKILL at a random moment under load, during snapshots."""
    with serving(release, folder, FREQUENT_SNAPSHOTS | config) as host:
        every_kind(host, release)
        under_load(host, rng, 5000)


def million(release, folder, config, rng):
    """1,000,000 znodes of 100 bytes, then SIGKILL."""
    with serving(release, folder, config) as host:
        client = Client(host, timeout_ms=TIMEOUTS_MS[-1])
        # Python is slow, so the request is encoded only once.
        paths = ["/m000", *(f"/m000/{number}" for number in range(999))]
        body = multi_body([(Op.CREATE, create_body(path, b"x" * 100, OPEN, 0)) for path in paths])
        for top in range(1000):
            must(client.ask(Op.MULTI, body.replace(b"/m000", b"/m%03d" % top)).err)
        assert int(host.mntr()["zk_znode_count"]) > 1_000_000
        client.drop()


def must(err):
    assert err == OK, "cannot create the folder"


def every_kind(host, release):
    """At least one znode, session and transaction of every kind that the release has."""
    client = Client(host, timeout_ms=TIMEOUTS_MS[0])
    must(client.ask(Op.AUTH, auth_body("digest", b"ann:secret")).err)
    for path, data in (
        ("/k", b"top"),
        ("/k/empty", b""),
        ("/k/null", None),
        ("/k/large", os.urandom(900_000)),
        ("/k/ümläut 日本", b"\0\xff"),
    ):
        must(client.create(path, data).err)
    for number in range(5):
        must(client.set("/k", b"version %d" % number).err)
    for name in ("a", "b"):
        must(client.create(f"/k/sequence-{name}-", b"", SEQUENTIAL).err)
    _gone_parents(client)
    _acls(client)
    _quota(client)
    _multis(client)
    if version_of(release) >= (3, 5, 3):
        _containers_and_ttls(client)
    for timeout in TIMEOUTS_MS:
        owner = Client(host, timeout_ms=timeout)
        must(owner.create(f"/k/ephemeral-{timeout}", b"mine", EPHEMERAL).err)
        must(owner.create("/k/ephemeral-", b"", EPHEMERAL | SEQUENTIAL).err)
        owner.drop()
    Client(host, timeout_ms=TIMEOUTS_MS[1]).drop()
    closed = Client(host)
    must(closed.create("/k/closed", b"", EPHEMERAL).err)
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
    lists = {
        "open": OPEN,
        "read": [(READ, "world", "anyone")],
        "auth": [(ALL, "auth", "")],
        "ip": [(WRITE | READ, "ip", "10.0.0.0/8")],
        "many": [(ALL, "digest", "bob:Zm9v"), (READ, "world", "anyone"), (ALL, "ip", "127.0.0.1")],
    }
    for name, acls in lists.items():
        must(client.create(f"/k/acl-{name}", b"", 0, acls).err)
    for name in ("read", "open"):
        must(client.ask(Op.SET_ACL, set_acl_body("/k/acl-open", lists[name], -1)).err)


def _quota(client):
    must(client.create("/k/quota", b"12345").err)
    for path in ("/zookeeper/quota/k", "/zookeeper/quota/k/quota"):
        must(client.create(path).err)
    must(client.create("/zookeeper/quota/k/quota/zookeeper_limits", b"count=1000,bytes=100000").err)
    must(client.create("/zookeeper/quota/k/quota/zookeeper_stats", b"count=1,bytes=5").err)
    must(client.create("/k/quota/child", b"678").err)


def _multis(client):
    parts = [
        (Op.CREATE, create_body("/k/multi", b"1", OPEN, 0)),
        (Op.CREATE, create_body("/k/multi/child", b"2", OPEN, 0)),
        (Op.SET_DATA, set_data_body("/k/multi", b"3", 0)),
        (Op.CHECK, path_version("/k/multi", 1)),
        (Op.CREATE, create_body("/k/multi/short", b"", OPEN, 0)),
        (Op.DELETE, path_version("/k/multi/short", -1)),
    ]
    must(client.ask(Op.MULTI, multi_body(parts)).err)
    client.ask(Op.MULTI, multi_body([(Op.SET_DATA, set_data_body("/k/multi", b"never", -1)), (Op.CHECK, path_version("/k/multi", 99))]))


def _containers_and_ttls(client):
    must(client.ask(Op.CREATE_CONTAINER, create_body("/k/container", b"", OPEN, CONTAINER)).err)
    must(client.create("/k/container/child").err)
    for path, flags, ttl in (("/k/ttl", TTL, 3_600_000), ("/k/ttl-", SEQUENTIAL_TTL, 86_400_000)):
        must(client.ask(Op.CREATE_TTL, create_ttl_body(path, b"t", OPEN, flags, ttl)).err)


# --- load ----------------------------------------------------------------------------------------------------


def under_load(host, rng, answers_max):
    """Runs writers with pipelined requests, multis and session churn. The server is killed after a random number of
    responses, not after a time, so that busy and idle machines produce the same folders."""
    answered = [0] * WRITERS
    threads = [
        threading.Thread(target=write_until_gone, args=(host, number, rng.randrange(1 << 32), answered)) for number in range(WRITERS)
    ]
    for thread in threads:
        thread.start()
    due = rng.randrange(answers_max // 2, answers_max)
    wait_for(f"{due} responses", lambda: sum(answered) >= due, every=0.001)
    host.kill()
    for thread in threads:
        thread.join()
    # Apache does not start again if it was killed before it wrote a new log's header. `test_empty_last_log` covers that.
    if host.release and os.path.getsize(last := files(host.folder, "log")[-1]) == 0:
        os.remove(last)


def write_until_gone(host, number, seed, answered):
    rng = random.Random(seed)
    top = f"/load-{number}"
    try:
        while True:
            client = Client(host, timeout_ms=rng.choice(TIMEOUTS_MS))
            client.create(top)
            for _ in range(rng.randrange(1, 6)):
                for op, body in (requests := [random_request(rng, top) for _ in range(40)]):
                    client.push(op, body)
                for _ in requests:
                    client.take()
                    answered[number] += 1
            client.end() if rng.random() < 0.7 else client.drop()
    except Gone, Refused, Disorder, OSError:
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
    return Op.MULTI, multi_body(
        [
            (Op.CREATE, create_body(other, b"", OPEN, 0)),
            (Op.CREATE, create_body(f"{other}/a", b"", OPEN, 0)),
            (Op.SET_DATA, set_data_body(other, b"both", -1)),
            (Op.DELETE, path_version(f"{other}/a", -1)),
            *([(Op.DELETE, path_version(other, -1))] if kind < 0.95 else []),
        ]
    )


# --- Apache's files ------------------------------------------------------------------------------------------


def version_2(folder, kind):
    apart = os.path.join(folder, "log", "version-2")
    return apart if kind == "log" and os.path.isdir(apart) else os.path.join(folder, "data", "version-2")


def files(folder, kind):
    """The logs or snapshots, oldest first."""
    place = version_2(folder, kind)
    names = [name for name in os.listdir(place) if name.startswith(f"{kind}.")]
    return [os.path.join(place, name) for name in sorted(names, key=zxid_of)]


def zxid_of(path):
    """The zxid in the name of a log or a snapshot."""
    return int(os.path.basename(path).split(".")[1], 16)


def remove_all(paths):
    assert paths, "there is nothing to remove"
    for path in paths:
        os.remove(path)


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
        assert os.pread(file.fileno(), len(data), at) != data, "this would change nothing"
        file.seek(at)
        file.write(data)


def drop_logs_after(folder, path):
    """Deletes the later logs, so that this one is the last."""
    for later in files(folder, "log")[files(folder, "log").index(path) + 1 :]:
        os.remove(later)


def flip(path, at, bit):
    with open(path, "rb") as file:
        file.seek(at)
        overwrite(path, at, bytes([file.read(1)[0] ^ 1 << bit]))


def give(place, owner, folder_mode, file_mode):
    assert os.listdir(place)
    for parent, _, names in os.walk(place):
        os.chown(parent, owner, owner)
        os.chmod(parent, folder_mode)
        for name in names:
            os.chown(os.path.join(parent, name), owner, owner)
            os.chmod(os.path.join(parent, name), file_mode)
