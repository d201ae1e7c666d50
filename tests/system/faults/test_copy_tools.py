"""The programs with which operators copy a data folder get all of it, and do the server no harm."""

import os
import re
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import used_segments
from tests.system.lib.wait import wait_for

TOOLS = {
    "rsync": 'rsync -a --delete "$1/" "$2"',
    "cp": 'rm -rf "$2" && cp -a "$1" "$2"',
    "links": 'rm -rf "$2" && cp -al "$1" "$2"',
    "tar": 'rm -rf "$2" && mkdir "$2" && tar -C "$1" -cf - . | tar -C "$2" -xf -',
    "cpio": 'rm -rf "$2" && mkdir "$2" && cd "$1" && find . | cpio --quiet -pdma "$2"',
}
# A running server writes, renames and removes files meanwhile. One that stops gives its last files the next second.
HARMLESS = re.compile("No such file|vanished|changed as we read|File removed before|was modified while being|s in the future")


def copy(tool, source, target):
    done = subprocess.run(["sh", "-c", TOOLS[tool], "sh", source, target], capture_output=True, text=True, check=False)
    assert all(map(HARMLESS.search, done.stderr.splitlines())) and (done.stderr or done.returncode == 0), done


def check_copy(new_server, folder, paths):
    """Starts a server on a copy of the copy, and writes to it. Links to the original stay links, and must not carry that back."""

    def copy_file(source, target):
        (os.link if os.stat(source).st_nlink > 1 else shutil.copy2)(source, target)

    spare = new_server(SMALL)
    shutil.copytree(folder, spare.data_folder, copy_function=copy_file)
    spare.start()
    with Client(spare) as client:
        assert not {path[1:] for path in paths} - set(client.children("/"))
        assert client.create("/only-in-the-copy").err == OK
    spare.close()


def check_unharmed(server, writer):
    assert not re.findall(".*ERROR.*", server.log())
    server.kill()
    server.start()
    writer.check(server)
    with Client(server) as client:
        assert client.exists("/only-in-the-copy") is None


@pytest.mark.copy_tools
@pytest.mark.parametrize("tool", TOOLS)
def test_every_copy_has_the_earlier_writes(start_server, new_server, temp_folder, tool):
    server = start_server(SMALL)
    writer = Writer(server)
    target = Path(temp_folder, "copy")
    for megabytes in (0, 25, 0):
        # The guide asks for a pause between two runs of a mirror.
        ended = time.time()
        writer.fill(megabytes)
        wait_for("the pause", lambda ended=ended: time.time() > ended + 2)
        with writer.writing():
            earlier = list(writer.acknowledged)
            copy(tool, server.data_folder, target)
        check_copy(new_server, target, earlier)
    for _ in range(3):
        writer.write(3)
        server.stop()
        copy(tool, server.data_folder, target)
        server.start()
        writer.client = Client(server)
        check_copy(new_server, target, writer.acknowledged)
    writer.write()
    check_unharmed(server, writer)


@pytest.mark.copy_tools
@pytest.mark.parametrize("fate", ["idle", "finished", "linked"])
def test_a_mirror_gets_the_write_in_the_second_of_its_last_run(start_server, new_server, temp_folder, fate):
    server = start_server(SMALL)
    writer = Writer(server)
    mirror = Path(temp_folder, "mirror")
    writer.write()
    segment = used_segments(server.data_folder)[-1]
    copied = mirror / "zoo-1" / segment.name
    copy("rsync", server.data_folder, mirror)
    writer.write()
    if fate == "finished":
        writer.fill(25)
    if fate == "linked":
        copy("links", server.data_folder, Path(temp_folder, "links"))
    # As if the last run had come just before the last write, however slow this machine is.
    times = segment.stat()
    os.utime(copied, ns=(times.st_atime_ns, times.st_mtime_ns // 10**9 * 10**9 - (times.st_mtime_ns % 10**9 == 0)))

    def is_mirrored():
        copy("rsync", server.data_folder, mirror)
        return copied.read_bytes() == segment.read_bytes()

    wait_for("the mirror has the segment", is_mirrored, every=0.2)
    check_copy(new_server, mirror, writer.acknowledged)


@pytest.mark.copy_tools
def test_links_to_two_folders_are_a_copy_of_a_running_server(start_server, new_server, temp_folder):
    """The link to dataDir is made later, and so knows of writes that the link to the log lacks."""
    log = Path(temp_folder, "log")
    server, spare = start_server(SMALL | {"dataLogDir": log}), new_server(SMALL | {"dataLogDir": log.with_name("links")})
    writer = Writer(server)
    writer.write(3)
    earlier = list(writer.acknowledged)
    copy("links", log, log.with_name("links"))
    wait_for("the server leaves the links", lambda: writer.write() or used_segments(log)[-1].stat().st_nlink == 1)
    writer.write()
    zxid = writer.client.last_zxid.to_bytes(8)
    wait_for("dataDir knows the write", lambda: server.has_on_disk(zxid, "has-log"))
    copy("links", server.data_folder, spare.data_folder)
    spare.write_config()
    assert "finds nothing wrong" in zoo_server("run", spare.config_file, "--check").stdout
    spare.start()
    writer.acknowledged = earlier
    writer.check(spare)


def test_a_program_that_puts_the_times_back_destroys_nothing(server):
    with Client(server) as client:
        assert client.create("/config").err == OK and client.delete("/config") == OK
    writer = Writer(server)
    for _ in range(3):
        for path in Path(server.data_folder).rglob("*"):
            with suppress(FileNotFoundError):
                times = path.stat()
                os.utime(path, (int(times.st_atime) - 5, int(times.st_mtime) - 5))
        writer.write(20)
    server.stop()
    assert " delete " in zoo_server("backup", "history", server.config_file, "/config").stdout
    server.start()
    check_unharmed(server, writer)


@pytest.mark.parametrize("is_running", [False, True], ids=["stopped", "running"])
def test_a_backup_of_hard_links_stays_as_it_was(start_server, temp_folder, is_running):
    server = start_server(SMALL)
    writer = Writer(server)
    writer.write(5)
    backup = Path(temp_folder, "backup")
    if not is_running:
        server.stop()
    shutil.copytree(server.data_folder, backup, copy_function=os.link, ignore=shutil.ignore_patterns("*.new", "*.tmp"))
    if is_running:
        wait_for("the server leaves the links", lambda: writer.write() or used_segments(server.data_folder)[-1].stat().st_nlink == 1)
    before = {path: path.read_bytes() for path in (backup / "zoo-1").iterdir()}
    if not is_running:
        server.start()
    with Client(server) as client:
        assert {client.delete(path) for path in writer.acknowledged} == {OK}
    server.stop()
    assert [path.name for path, content in before.items() if path.read_bytes() != content] == []
    shutil.rmtree(server.data_folder)
    backup.rename(server.data_folder)
    server.start()
    del writer.acknowledged[5:]
    writer.check(server)
