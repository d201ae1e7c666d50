"""Our server recovers the same state from Apache's data folders as Apache itself.

Apache writes the folder and is killed. Most tests then change the files. The same release starts on one copy, and
`zoo-server run zoo.cfg` on another. Both must refuse to start, or agree on all znodes (data, stat, ACL), the digest,
the sessions and the last zxid. Our server may move Apache's files aside, but must not change any content, name, mode or time.
"""

import hashlib
import os
import random
import shutil
import struct
import tempfile
import zlib
from contextlib import contextmanager, nullcontext

import pytest

from tests.system.lib.disks import temporary_folder
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.releases import version_of
from tests.system.takeover.conftest import also_newest_release, every_release
from tests.system.takeover.folders import (
    FREQUENT_SNAPSHOTS,
    LOG_HEADER,
    busy,
    drop_logs_after,
    files,
    flip,
    give,
    last_with_records,
    million,
    overwrite,
    quiet,
    records,
    remove_all,
    serving,
    under_load,
    unused,
    version_2,
    zxid_of,
)
from tests.system.takeover.oracle import Refusal, copy_folder, differences, lacks_an_acl, outcome

NOBODY, SOMEBODY = 65534, 12345
KILLS = 3
RESTORE_LEAP = 4096
GUARDS = {"log.7fffffffffffffff.", "README.zoo-server"}


def fingerprint(folder):
    """Apache's files in each `version-2` and `version-2.until-ZXID`: names, kinds, owners, modes, times, and the bytes."""
    found = {}
    for parent, _, names in os.walk(folder, followlinks=True):
        place, is_apaches, _ = os.path.relpath(parent, folder).partition("version-2")
        for name in set(names) - GUARDS if is_apaches else ():
            info = os.lstat(path := os.path.join(parent, name))
            with open(path, "rb") as file:
                content = hashlib.file_digest(file, "sha256").digest()
            found[place, name] = (info.st_mode, info.st_uid, info.st_gid, info.st_size, info.st_mtime_ns, content)
    return found


def trailer_zxid(snapshot, release):
    """The zxid at the end of a snapshot: the last processed one since 3.9, that of the digest since 3.6, or else 0."""
    if version_of(release) < (3, 6):
        return 0
    checksum_len, trailer_len = 13, 8 if version_of(release) >= (3, 9) else 20
    with open(snapshot, "rb") as file:
        file.seek(-checksum_len - trailer_len, os.SEEK_END)
        return int.from_bytes(file.read(8))


def end_sessions(state, restored):
    """Changes `state` as a restore does. Only the zxid of the deletions is taken from the `restored` state."""
    state.sessions, state.ephemerals, state.reconnects = {}, {}, {}
    for path in [path for path, (_, stat) in state.tree.items() if stat["ephemeralOwner"]]:
        del state.tree[path]
        parent = os.path.dirname(path)
        stat, pzxid = state.tree[parent][1], restored.tree[parent][1]["pzxid"]
        assert pzxid >= stat["pzxid"]
        stat.update(numChildren=stat["numChildren"] - 1, cversion=stat["cversion"] + 1, pzxid=pzxid)
        state.digest = None


@contextmanager
def log_on_another_file_system(folder):
    """Moves `folder`/log to another file system and leaves a symbolic link."""
    others = [place for place in ("/dev/shm", "/var/tmp") if os.stat(place).st_dev != os.stat(folder).st_dev]
    with tempfile.TemporaryDirectory(prefix="zoo-import-", dir=others[0]) as place:
        log = os.path.join(folder, "log")
        os.symlink(shutil.move(log, place), log)
        yield


@contextmanager
def accepted_loss(folder):
    """Our server refuses the folder, until the operator accepts the loss."""
    assert isinstance(outcome("zoo", folder), Refusal)
    open(os.path.join(folder, "data", "initialize"), "w").close()
    yield


class Takeover:
    """One of Apache's folders, and the comparison of the two servers that start on it."""

    def __init__(self, release, place, bases, seed):
        self.release, self.bases, self.seed = release, bases, seed
        self.folder, self.copy, self.config = os.path.join(place, "made"), os.path.join(place, "copy"), {}

    def make(self, base, config=None, separate_log=False):
        """Returns the folder as the kill left it. Tests with the same arguments get copies of one folder."""
        self.config = config or {}
        name = f"{self.release}-{base.__name__}-{separate_log}-{sorted(self.config.items())}"
        if os.path.exists(cached := os.path.join(self.bases, name)):
            copy_folder(cached, self.folder)
        else:
            for part in ("data", "log") if separate_log else ("data",):
                os.makedirs(os.path.join(self.folder, part))
            base(self.release, self.folder, self.config, random.Random(f"{self.seed}/{name}"))
            copy_folder(self.folder, cached)
        return self.folder

    @contextmanager
    def copied(self):
        copy_folder(self.folder, self.copy)
        yield self.copy
        shutil.rmtree(self.copy)

    def check(self, *, user=None, may_refuse=False, repair=None, ignored=None, ours_with=nullcontext, is_backup=None):
        """`user`: both servers run as this user. `may_refuse`: Apache ignores this damage, and a clear refusal also passes.
        `repair`: only Apache refuses the folder, and ours may match Apache after this repair. `ignored`: words in the
        differences that do not count. `ours_with(folder)` is the context in which our server runs.
        `is_backup(Apache's state)`: whether our server must restore the folder, and so skip epochs and end the sessions."""
        with self.copied() as copy, ours_with(copy):
            before = fingerprint(copy)
            ours = outcome("zoo", copy, self.config, user=user)
            assert fingerprint(copy) == before
        with self.copied() as copy:
            apache = outcome(self.release, copy, self.config, user=user)
        print(f"Apache: {apache}\nours: {ours}")
        if isinstance(ours, Refusal):
            assert isinstance(apache, Refusal) or may_refuse, f"only our server refuses:\n{ours.log}"
            return
        if isinstance(apache, Refusal) and repair:
            with self.copied() as copy:
                repair(copy)
                apache = outcome(self.release, copy, self.config, user=user)
        if lacks_an_acl(apache):
            return
        if is_backup and not isinstance(apache, Refusal) and is_backup(apache):
            assert ours.zxid >> 32 == (apache.zxid >> 32) + RESTORE_LEAP
            ours.zxid = apache.zxid
            end_sessions(apache, ours)
        assert [line for line in differences(apache, ours) if not ignored or ignored not in line] == []


@pytest.fixture(scope="module")
def bases():
    with temporary_folder() as folder:
        yield folder


@pytest.fixture
def takeover(release, place, bases, seed):
    return Takeover(release, place, bases, seed)


# --- intact folders ------------------------------------------------------------------------------------------


@every_release
def test_every_kind_of_znode(takeover):
    """Every kind of znode, session and transaction; killed while idle"""
    takeover.make(quiet)
    takeover.check()


@pytest.mark.full
@every_release
def test_killed_under_load(takeover):
    """Killed at a random moment, during multis, session churn and snapshots"""
    takeover.make(busy)
    takeover.check()


@pytest.mark.full
def test_killed_repeatedly(takeover, rng):
    """Each time, Apache continues with the folder of the last kill"""
    folder = takeover.make(busy)
    for _ in range(KILLS):
        with serving(takeover.release, folder, FREQUENT_SNAPSHOTS) as host:
            under_load(host, rng, 3000)
        takeover.check()


@pytest.mark.full
def test_preallocated(takeover):
    """Logs of 64 MiB, most of it zeros"""
    takeover.make(quiet, {"preAllocSize": 65536})
    takeover.check()


@pytest.mark.full
def test_log_on_another_file_system(takeover):
    """dataLogDir on another file system than dataDir"""
    takeover.make(busy, separate_log=True)
    takeover.check(ours_with=log_on_another_file_system)


@pytest.mark.full
@also_newest_release
def test_never_written(takeover):
    """An empty snapshot and no transaction"""
    takeover.make(unused)
    takeover.check()


@pytest.mark.parametrize(
    "method, separate_log", [pytest.param("gz", False, id="gzip", marks=pytest.mark.full), pytest.param("snappy", True, id="snappy")]
)
@also_newest_release
def test_compressed_snapshots(takeover, method, separate_log):
    """Killed under load. One case also has a dataLogDir, to save a test."""
    takeover.make(busy, {"snapshot.compression.method": method}, separate_log)
    takeover.check()


@pytest.mark.full
def test_million_znodes(takeover):
    """The digests cover all znodes. Reading them would take minutes, so only the last thousand are read."""
    folder = takeover.make(million)
    with takeover.copied() as copy:
        ours = outcome("zoo", copy, top="/m999")
    apache = outcome(takeover.release, folder, top="/m999")
    assert differences(apache, ours) == [] and len(ours.tree) == 1000 and apache.digest and ours.digest


# --- damaged folders -----------------------------------------------------------------------------------------


@pytest.mark.full
def test_torn_tail(takeover, rng):
    """The last log ends in the middle of its last record"""
    folder = takeover.make(busy)
    path = last_with_records(folder)
    drop_logs_after(folder, path)
    at, size, _ = records(path)[-1]
    os.truncate(path, at + rng.randrange(1, size))
    takeover.check()


@pytest.mark.full
def test_torn_tail_of_zeros(takeover, rng):
    """The second half of the last record was never written: zeros"""
    folder = takeover.make(busy)
    path = last_with_records(folder)
    drop_logs_after(folder, path)
    at, size, _ = records(path)[-1]
    half = rng.randrange(13, size)
    overwrite(path, at + half, bytes(size - half))
    takeover.check()


@pytest.mark.full
@also_newest_release
def test_corrupted_record(takeover, rng):
    """A flipped bit in the middle of the last log, valid records after it"""
    folder = takeover.make(busy)
    path = last_with_records(folder, at_least=3)
    drop_logs_after(folder, path)
    found = records(path)
    at, size, _ = found[len(found) // 2]
    flip(path, at + rng.randrange(12, size - 1), rng.randrange(8))
    takeover.check(may_refuse=True)


@pytest.mark.full
def test_corrupted_last_record(takeover):
    """A flipped bit in the last record, which was written to its end"""
    folder = takeover.make(quiet)
    path = last_with_records(folder)
    at, size, _ = records(path)[-1]
    flip(path, at + size - 2, 0)
    takeover.check()


@pytest.mark.full
def test_record_inside_a_torn_record(takeover):
    """The data in a torn record looks like the next record"""
    folder = takeover.make(quiet)
    path = last_with_records(folder)
    at, size, zxid = records(path)[-1]

    def set_data(data):
        payload = struct.pack(">qiqqi", 1, 1, zxid + 1, 0, Op.SET_DATA) + set_data_body("/k", data, 99)
        return struct.pack(">qi", zlib.adler32(payload), len(payload)) + payload + b"B"

    overwrite(path, at + size, set_data(set_data(b"forged") + b"x" * 20_000)[:8192])
    takeover.check()


@pytest.mark.full
@also_newest_release
def test_empty_last_log(takeover):
    """The last log is empty"""
    folder = takeover.make(busy)
    newest = zxid_of(last_with_records(folder)) + 100_000
    open(os.path.join(version_2(folder, "log"), f"log.{newest:x}"), "wb").close()
    takeover.check(repair=lambda copy: os.remove(files(copy, "log")[-1]))


@pytest.mark.full
def test_last_log_has_only_its_header(takeover):
    """The last log has a header and zeros"""
    folder = takeover.make(busy)
    last = last_with_records(folder)
    with open(last, "rb") as file:
        header = file.read(LOG_HEADER)
    with open(os.path.join(version_2(folder, "log"), f"log.{zxid_of(last) + 100_000:x}"), "wb") as file:
        file.write(header + bytes(1 << 20))
    takeover.check()


@pytest.mark.full
@every_release
def test_snapshot_without_logs(takeover):
    """Snapshots taken under load, and no log. Apache continues at the snapshot's name, and so gives out zxids again."""
    folder = takeover.make(busy)
    remove_all(files(folder, "log"))
    newest = files(folder, "snapshot")[-1]

    def is_later_than_its_name(apache):
        if apache.zxid != zxid_of(newest):
            return False  # The kill has cut the file short.
        zxids = [stat[name] for _, stat in apache.tree.values() for name in ("czxid", "mzxid", "pzxid")]
        return max(*zxids, trailer_zxid(newest, takeover.release)) > apache.zxid

    takeover.check(may_refuse=True, is_backup=is_later_than_its_name, ours_with=accepted_loss)


@pytest.mark.full
def test_logs_without_snapshot(takeover):
    """Logs, and no snapshot"""
    folder = takeover.make(quiet)
    remove_all(files(folder, "snapshot"))
    takeover.check()


@pytest.mark.full
def test_newest_snapshot_cut(takeover):
    """The newest snapshot is truncated, so the previous one is used"""
    folder = takeover.make(busy)
    path = files(folder, "snapshot")[-1]
    os.truncate(path, os.path.getsize(path) // 2)
    takeover.check()


@pytest.mark.full
@also_newest_release
def test_missing_log(takeover):
    """The log after the only snapshot is missing, but later logs exist"""
    folder = takeover.make(busy)
    snapshots, logs = files(folder, "snapshot"), [path for path in files(folder, "log") if records(path)]
    early = [path for path in snapshots if zxid_of(path) < zxid_of(logs[-2])]
    kept = early[len(early) // 2]
    remove_all(set(snapshots) - {kept})
    missing = next(path for path in logs if zxid_of(path) > zxid_of(kept))
    remove_all(logs[: logs.index(missing) + 1])
    # The log's deletes are lost, so a later create can meet a znode that still exists. Releases up to 3.9.3 ignore such
    # a create. Our server applies its ACL, as later releases do (ZOOKEEPER-4846).
    # The gap may also hold an ACL that the snapshot refers to. We then deny all access. Apache takes the next new ACL.
    denied = struct.pack(">iii5si6s", 1, 0, 5, b"world", 6, b"anyone")
    ignored = ": its ACL is " if version_of(takeover.release) <= (3, 9, 3) else f" and {denied!r}"
    takeover.check(ignored=ignored, ours_with=accepted_loss)


@pytest.mark.full
@also_newest_release
def test_gap_between_logs(takeover):
    """A log is missing between two others. Releases up to 3.9.3 ignore that."""
    folder = takeover.make(busy, {"snapCount": 200})
    remove_all(files(folder, "snapshot")[1:])
    logs = [path for path in files(folder, "log") if records(path)]
    assert len(logs) >= 3
    os.remove(logs[len(logs) // 2])
    takeover.check(may_refuse=version_of(takeover.release) <= (3, 9, 3))


# --- permissions ---------------------------------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.root
def test_files_of_another_user(takeover):
    """Data of another user; the server runs as root"""
    folder = takeover.make(quiet)
    give(os.path.join(folder, "data"), SOMEBODY, 0o700, 0o600)
    takeover.check()


@pytest.mark.full
@pytest.mark.root
def test_not_readable(takeover):
    """Data of another user that the server may not read"""
    folder = takeover.make(quiet)
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)
    give(os.path.join(folder, "data", "version-2"), SOMEBODY, 0o700, 0o600)
    takeover.check(user=NOBODY)


@pytest.mark.full
@pytest.mark.root
def test_only_names_readable(takeover):
    """The server may list version-2, but not open its files"""
    folder = takeover.make(quiet)
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)
    give(os.path.join(folder, "data", "version-2"), SOMEBODY, 0o744, 0o600)
    takeover.check(user=NOBODY)


@pytest.mark.full
@pytest.mark.root
def test_read_only(takeover):
    """The server may read the whole data folder, but write nothing"""
    folder = takeover.make(quiet)
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), SOMEBODY, 0o555, 0o444)
    takeover.check(user=NOBODY)


@pytest.mark.full
@pytest.mark.root
def test_read_only_version_2(takeover):
    """The server may write to dataDir, but only read version-2"""
    folder = takeover.make(quiet)
    os.chmod(folder, 0o777)
    give(os.path.join(folder, "data"), NOBODY, 0o755, 0o644)
    give(os.path.join(folder, "data", "version-2"), SOMEBODY, 0o555, 0o444)
    takeover.check(user=NOBODY, repair=lambda copy: give(os.path.join(copy, "data"), NOBODY, 0o755, 0o644))
