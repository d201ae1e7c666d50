"""Copies of a standalone server's files: a server starts on a slow one, and `zoo-server repair` takes records from one."""

import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, damaged_files, data_files, flip_bit_in, overwrite, used_length, used_segments
from tests.system.lib.wait import wait_for


def write_and_wait_for_marker(server, writer):
    """The server writes `log.marker` when it is idle. Its slots hold the last zxid at offset 48."""
    writer.write(5)
    zxid = writer.client.exists(writer.acknowledged[-1])["czxid"].to_bytes(8, "big")
    marker = Path(server.data_folder, "zoo-1", "log.marker")
    wait_for("the marker", lambda: marker.exists() and zxid in (marker.read_bytes()[at + 48 : at + 56] for at in (0, BLOCK)))


def test_hot_copy(start_server, new_server):
    """The files are copied in the order of their names, as rsync does, while a client writes (exhibitor#304)."""
    live, spare = start_server(SMALL), new_server(SMALL)
    writer = Writer(live)
    write_and_wait_for_marker(live, writer)
    # Until then, a file has a temporary name.
    wait_for("the next segment", lambda: data_files(live.data_folder, "log.")[1:])
    earlier = list(writer.acknowledged)
    target = Path(spare.data_folder, "zoo-1")
    target.mkdir(parents=True)
    for path in sorted(Path(live.data_folder, "zoo-1").iterdir()):
        shutil.copy2(path, target)
        write_and_wait_for_marker(live, writer)
    assert zoo_server("log", "verify", spare.data_folder).returncode == 0
    spare.start()
    assert "copied from a running server" in spare.log()
    writer.acknowledged = earlier
    writer.check(spare)
    later = Writer(spare)
    later.write()
    spare.kill()
    spare.start()
    later.check(spare)


def test_lost_tail_on_the_original_disk(start_server):
    server = start_server(SMALL)
    write_and_wait_for_marker(server, Writer(server))
    server.kill()
    segment = used_segments(server.data_folder)[-1]
    overwrite(segment, (used_length(segment) - 1) // BLOCK * BLOCK, bytes(BLOCK))
    code, said = server.fails_to_start()
    assert code == 3 and "log.marker says that the log was durable" in said


def test_damage_in_the_copy_of_a_crashed_server(start_server, new_server):
    """The transactions after the hole are older than the copy, so no copying has missed the hole"""
    server = start_server(SMALL)
    writer = Writer(server)
    writer.write(20)
    write_and_wait_for_marker(server, writer)
    writer.write()
    server.kill()
    overwrite(used_segments(server.data_folder)[-1], 5 * BLOCK, bytes(BLOCK))
    for copy in shutil.copy2, shutil.copy:
        spare = new_server(SMALL)
        shutil.copytree(server.data_folder, spare.data_folder, copy_function=copy)
        code, said = spare.fails_to_start()
        assert code == 3 and "followed by a valid frame" in said


@pytest.mark.system
def test_a_purge_leaves_an_open_file_whole(start_server):
    """A slow copying program keeps reading a file that the server removes"""
    server = start_server({**SMALL, "snapCount": 4})
    writer = Writer(server)
    writer.fill(10)
    first = used_segments(server.data_folder)[0]
    with open(first, "rb") as file:
        before = file.read().rstrip(b"\0")
        wait_for("the segment is purged", lambda: writer.fill(2) or not any(first.parent.glob(first.name + "*")), 300)
        file.seek(0)
        assert file.read(len(before)) == before


def test_repair_command(start_server, temp_folder, tmp_path):
    server = start_server({**SMALL, "dataLogDir": temp_folder})
    writer = Writer(server)
    writer.write(5)
    shutil.copytree(temp_folder, tmp_path / "early")
    writer.write(5)
    shutil.copytree(temp_folder, tmp_path / "late")
    writer.write(5)
    server.stop()

    def repair(*words):
        done = zoo_server("repair", server.config_file, *words)
        return done.returncode, done.stdout + done.stderr

    assert repair("--log-level", "warn") == (0, "nothing to repair: the server can recover its data\n")
    segment = used_segments(temp_folder)[-1]
    flip_bit_in(segment, writer.acknowledged[7].encode())
    code, said = server.fails_to_start()
    assert code == 3 and "zoo-server repair" in said
    for words, expected in [((), 3), (("--from", tmp_path / "early"), 3), (("--from", tmp_path / "nothing"), 2)]:
        code, said = repair(*words)
        assert code == expected and "nothing was changed" in said and not damaged_files(temp_folder), said
    code, said = repair("--from", tmp_path / "early", "--from", tmp_path / "late")
    assert code == 0 and "the data is intact" in said and segment.name in damaged_files(temp_folder), said
    server.start()
    writer.check(server)

    later = Writer(server)
    later.write(3)
    server.stop()
    flip_bit_in(used_segments(temp_folder)[-1], later.acknowledged[1].encode())
    code, said = repair("--accept-loss")
    assert code == 0 and "LOST" in said, said
    server.start()
    writer.acknowledged.append(later.acknowledged[0])
    writer.check(server)


def test_repair_from_an_archive(start_server, tmp_path):
    server = start_server({**SMALL, "zoo.backup.store": tmp_path / "archive", "zoo.backup.interval": "1s"})
    writer = Writer(server)
    writer.write(5)
    wait_archived(server, writer.client.last_zxid)
    writer.write()
    server.kill()
    flip_bit_in(used_segments(server.data_folder)[-1], writer.acknowledged[3].encode())
    done = zoo_server("repair", server.config_file, "--from", tmp_path / "archive")
    assert done.returncode == 0 and "the data is intact" in done.stdout, done
    server.start()
    writer.check(server)
    later = Writer(server)
    later.write()
    wait_archived(server, later.client.last_zxid)
