"""Other programs remove or change the files of a running server: `zoo-server purge`, cleanup jobs and operators."""

import contextlib
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, data_files, used_segments
from tests.system.lib.wait import wait_for

# Segments of the shortest possible length, about 20 MiB. The server ticks every 50 ms.
SMALL = {"preAllocSize": 64, "tickTime": 200, "maxSessionTimeout": 60_000}
LARGE_VALUE = os.urandom(900_000)
RESTORED = "restored the lost data files"


def files(folder, prefix):
    return [str(path) for path in data_files(folder, prefix)]


class Writer:
    """Creates znodes one at a time, and remembers the acknowledged ones."""

    def __init__(self, server):
        self.client, self.acknowledged = Client(server), []
        self.prefix = f"/{self.client.session:x}-"

    def write(self, count=1):
        for _ in range(count):
            path = f"{self.prefix}{len(self.acknowledged)}"
            assert self.client.create(path, path.encode()).err == OK
            self.acknowledged.append(path)

    def fill(self, megabytes):
        """Makes the log grow, but not the tree."""
        self.write()
        self.client.create("/large")
        for _ in range(megabytes):
            assert self.client.set("/large", LARGE_VALUE).err == OK

    @contextlib.contextmanager
    def writing(self):
        """Writes in the background until the block ends. The block may kill the server."""
        stop = threading.Event()

        def work():
            with contextlib.suppress(Gone):
                while not stop.is_set():
                    self.write()

        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(work)
            try:
                self.progress()
                yield
            finally:
                stop.set()
        result.result()

    def progress(self):
        """Waits for the acknowledgment of a write that is sent after this call."""
        goal = len(self.acknowledged) + 2
        wait_for("writes are acknowledged", lambda: len(self.acknowledged) >= goal, every=0.001)

    def check(self, server):
        with Client(server) as client:
            lost = [path for path in self.acknowledged if client.get(path).data != path.encode()]
        assert not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost, the first is {lost[0]}"


def purge(*words):
    done = zoo_server("purge", *words)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.system
def test_purge_command(start_server, temp_folder):
    """`zoo-server purge` keeps the newest snapshots and their log, beside a running server and on a stopped one."""
    server = start_server({**SMALL, "dataLogDir": temp_folder, "snapCount": 20, "autopurge.purgeInterval": 0})
    writer = Writer(server)
    writer.fill(30)

    def snapshots():
        return files(server.data_folder, "snapshot.")

    def grow():
        goal = len(snapshots()) + 6
        wait_for("more snapshots", lambda: writer.write(5) or len(snapshots()) >= goal)

    grow()
    first = files(temp_folder, "log.")[0]
    assert purge(server.config_file, "-n", "2")[0] == 2
    code, said = purge(server.config_file, "-n", "3", "--dry-run")
    assert code == 0 and f"would remove {first}" in said and os.path.exists(first)
    code, said = purge(server.data_folder, "-n", "3")
    assert code == 1 and "check dataLogDir" in said and "removed" not in said
    code, said = purge(server.config_file, "-n", "3", "-D", "datadir=other")
    assert code == 2 and "does not use the key" in said
    code, said = purge(server.config_file, "-n", "3")
    assert code == 0 and f"removed {first}" in said and not os.path.exists(first)
    grow()
    assert " ERROR " not in server.log()
    server.kill()

    newest = snapshots()[-4:]
    code, said = purge(temp_folder, server.data_folder, "--snapshots", "4")
    assert code == 0 and snapshots() == newest
    # The oldest snapshot that was kept must still have its log.
    for path in newest[1:]:
        os.remove(path)
    server.start()
    writer.check(server)


def lost_files(server):
    return int(server.mntr()["zk_lost_data_files_count"])


def restores(server):
    return server.log().count(RESTORED)


def rename_folder(folder):
    """Takes `zoo-1` away in one step, so that the server cannot restore files while they are being deleted."""
    os.rename(os.path.join(folder, "zoo-1"), os.path.join(folder, "moved"))
    shutil.rmtree(os.path.join(folder, "moved"))


def replace_with_copy(path):
    shutil.copy(path, f"{path}-copy")
    os.rename(f"{path}-copy", path)


def delete_snapshots(folder):
    snapshots = files(folder, "snapshot.")
    assert snapshots, "there is no snapshot to delete"
    for path in snapshots:
        os.remove(path)


def current_segment(folder):
    return str(used_segments(folder)[-1])


@pytest.mark.system
def test_lost_next_segment(start_server):
    """A cleanup job deletes the preallocated segment, because it looks old. Later writes must not go into it."""
    server = start_server(SMALL)
    writer = Writer(server)
    os.remove(wait_for("the next segment", lambda: files(server.data_folder, "log.")[1:])[0])
    writer.fill(30)
    writer.write()
    assert lost_files(server) == 1 and "log.0000000000000002 (deleted or renamed)" in server.log()
    server.kill()
    server.start()
    writer.check(server)


@pytest.mark.system
def test_lost_files_standalone(new_server, temp_folder):
    """Needed files are lost under load, on an idle server and just before SIGTERM. Every acknowledged write survives."""
    server = new_server({**SMALL, "dataLogDir": temp_folder, "snapCount": 20})
    data_dir = server.data_folder
    harms = {
        "delete the segment": lambda: os.remove(current_segment(temp_folder)),
        "replace the segment": lambda: replace_with_copy(current_segment(temp_folder)),
        "truncate the segment": lambda: os.truncate(current_segment(temp_folder), 0),
        "delete the snapshots": lambda: delete_snapshots(data_dir),
        "remove both folders": lambda: [rename_folder(folder) for folder in (data_dir, temp_folder)],
    }
    server.start()
    first = Writer(server)
    first.fill(30)
    # The first of the next two snapshots may have begun before the log left its first segment.
    older = files(data_dir, "snapshot.")
    wait_for("two snapshots", lambda: first.write(5) or len({*files(data_dir, "snapshot.")} - {*older}) >= 2)
    server.stop()
    # Without the first segment, recovery needs a snapshot. No later snapshot may hide a missing restore.
    for path in used_segments(temp_folder)[:-1]:
        os.remove(path)
    assert not current_segment(temp_folder).endswith("log.0000000000000001")
    server.keys["snapCount"] = 1_000_000
    server.start()
    for name, harm in harms.items():
        for moment in ("load", "idle", "stop"):
            print(f"  {name}, {moment}", flush=True)
            writer, before = Writer(server), restores(server)
            writer.write(3)
            if moment == "load":
                with writer.writing():
                    harm()
                    writer.progress()
                    server.kill()
            elif moment == "idle":
                harm()
                wait_for("the server restores its files", lambda: restores(server) > before)
                assert lost_files(server) > 0
                server.kill()
            else:
                harm()
                assert server.stop()[0] == 0 and restores(server) > before
            server.start()
            writer.check(server)
    first.check(server)
    server.check_healthy()


def test_lost_lock_file(new_server):
    """A server whose lock file was deleted locks its folder again, so that a second server cannot use it."""
    server = new_server(SMALL)
    second = new_server({**SMALL, "dataDir": server.data_folder})
    server.start()
    os.remove(os.path.join(server.data_folder, "zoo-1", ".zoo-server.lock"))
    wait_for("the server restores its files", lambda: restores(server))
    code, said = second.fails_to_start()
    assert code == 3 and "is in use by" in said


def accepts_a_write(member):
    with contextlib.suppress(Gone), Client(member) as client:
        return client.create(f"/{client.session:x}").err == OK


@pytest.mark.system
def test_lost_files_ensemble(new_ensemble):
    """All members lose their files at once, as with one cron job on every machine. They keep their data and epochs."""

    def epochs(member):
        with open(os.path.join(member.data_folder, "zoo-1", "epochs.1"), "rb") as file:
            return file.read()

    ensemble = new_ensemble()
    members = list(ensemble.members.values())
    leader = ensemble[ensemble.start()]
    for harm in (rename_folder, lambda folder: os.truncate(current_segment(folder), 0)):
        writer, before = Writer(leader), [(restores(member) + 1, epochs(member)) for member in members]
        with writer.writing():
            for member in members:
                harm(member.data_folder)
            wait_for("all members restore their files", lambda: all(restores(member) >= goal for member, (goal, _) in zip(members, before)))
            if harm is rename_folder:
                writer.progress()
                assert [epochs(member) for member in members] == [saved for _, saved in before]
            else:
                # A follower's tree lacks its uncommitted records. If a quorum waits for them, only an election helps.
                wait_for("the ensemble accepts writes", lambda: accepts_a_write(leader))
            ensemble.kill(*ensemble.ids)
        leader = ensemble[ensemble.start()]
        for member in members:
            writer.check(member)


def test_overwritten_file_of_a_needed_follower(new_ensemble):
    """The quorum waits for a follower, whose log waits for a snapshot. Writes go on although no timeout expires."""
    ensemble = new_ensemble(config={"syncLimit": 1000})
    leader = ensemble[ensemble.start()]
    follower, other = (member for member in ensemble.members.values() if member is not leader)
    other.kill()
    writer = Writer(leader)

    def overwrite():
        with open(current_segment(follower.data_folder), "r+b") as file:
            file.seek(BLOCK)
            file.write(b"overwritten")

    with writer.writing():
        wait_for("the follower notices", lambda: "(modified)" in follower.log() or overwrite())
        wait_for("the follower restores its files", lambda: restores(follower))
        wait_for("the ensemble accepts writes", lambda: accepts_a_write(leader))
    ensemble.kill(*ensemble.ids)
    ensemble.start()
    writer.check(follower)
