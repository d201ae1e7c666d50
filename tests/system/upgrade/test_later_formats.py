"""What meets the data of a later release refuses it, and changes nothing. The same change without a new CRC is damage."""

import struct
import zlib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, backup, objects, restore, wait_archived, write
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, data_files, overwrite, read, used_segments
from tests.system.lib.ensemble import copy_folder
from tests.system.lib.wait import wait_for

REFUSAL = "has the format of a later release"

# The offset of the version, the offset of the CRC, and the parts of the first block that the CRC covers.
HEADERS = {
    b"zoosegmt": (8, 76, [slice(76)]),
    b"zoomarkr": (8, 60, [slice(60)]),
    b"zooepoch": (8, 24, [slice(24), slice(28, BLOCK)]),
    b"zoorigin": (8, 76, [slice(76)]),
    b"zooarchv": (8, 96, [slice(96)]),
    b"zsnp": (56, 4, [slice(8, BLOCK)]),
}


def raise_version(path, seals=True):
    """Returns the earlier content of the first block."""
    block = bytearray(before := read(path, 0, BLOCK))
    version, crc, covered = next(layout for magic, layout in HEADERS.items() if block.startswith(magic))
    block[version + 3] += 1
    if seals:
        struct.pack_into(">I", block, crc, zlib.crc32(b"".join(block[part] for part in covered)))
    overwrite(path, 0, block)
    return before


def state(folder):
    """Reading the preallocated logs would take long, and every write changes the time."""
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in [Path(folder), *Path(folder).rglob("*")]}


def add_snapshots(server):
    def has_two():
        write(server, 12)
        return len(data_files(server.data_folder, "snapshot.")) >= 2

    wait_for("two snapshots", has_two)


def each_kind_of_file(server):
    """A newer snapshot and one copy of the epochs could be taken for damage that recovery can bridge."""
    folder = Path(server.data_folder, "zoo-1")
    snapshots = data_files(server.data_folder, "snapshot.")
    small = [folder / name for name in ("epochs.1", "epochs.2", "log.marker", "origin")]
    return [snapshots[0], snapshots[-1], used_segments(server.data_folder)[-1], *filter(Path.exists, small)]


def check_refusals(server, commands, kinds):
    files = each_kind_of_file(server)
    assert {path.name.partition(".")[0] for path in files} == kinds
    for path in files:
        header = raise_version(path)
        before = state(server.data_folder)
        for command in commands:
            done = zoo_server(*command.replace("CFG", server.config_file).split(), timeout=30)
            assert done.returncode == 3 and f"{path.name} {REFUSAL}" in done.stderr, done
            assert "use the release that wrote it" in done.stderr, done
            assert state(server.data_folder) == before, f"`{command}` with a later {path.name}"
        for kind in ("log", "snapshot"):
            done = zoo_server(kind, "verify", server.data_folder)
            assert done.returncode != 0 and f"{path.name} {REFUSAL}" in done.stderr and "damage" not in done.stdout, done
        assert f"{path.name} {REFUSAL}" in backup("history", server.config_file, "/", code=1)
        overwrite(path, 0, header)


@pytest.mark.system
def test_a_standalone_server_refuses_later_files(start_server, tmp_path):
    server = start_server({"snapCount": 10})
    add_snapshots(server)
    server.stop()
    assert zoo_server("export", server.config_file).returncode == 0
    Path(server.data_folder, "initialize").touch()
    commands = [
        "run CFG",
        "export CFG",
        "import --use version-2 CFG",
        "purge CFG -n 3",
        f"repair CFG --from {server.data_folder}",
        f"backup create CFG --to {tmp_path}",
    ]
    check_refusals(
        server, commands, {"snapshot", "log", "origin"} | {path.stem for path in Path(server.data_folder).glob("zoo-1/epochs.*")}
    )
    server.start()
    server.check_healthy()


def test_repair_refuses_a_later_copy(start_server, tmp_path):
    archive, copy = tmp_path / "archive", tmp_path / "copy"
    server = start_server(archiving(archive))
    wait_archived(server, write(server, 20))
    server.stop()
    copy_folder(server.data_folder, copy)
    raise_version(used_segments(copy)[-1])
    raise_version(max(archive.glob("1/log/*")))
    for source in (archive, copy):
        done = zoo_server("repair", server.config_file, "--from", str(source), "--accept-loss")
        assert done.returncode == 3 and REFUSAL in done.stderr, done


@pytest.mark.system
def test_a_member_refuses_later_files_but_replaces_damaged_ones(new_ensemble):
    ensemble = new_ensemble(config={"snapCount": 10})
    member = ensemble[min(set(ensemble.ids) - {ensemble.start()})]
    add_snapshots(member)
    member.stop()
    check_refusals(member, ["run CFG", "discard CFG", "recover CFG"], {"snapshot", "log", "epochs"})
    for path in each_kind_of_file(member):
        if path.name != "epochs.2":
            raise_version(path, seals=False)
    ensemble.start([member.identity])


@pytest.mark.parametrize("pattern", ["archive.json", "timeline.1", "1/log/*", "1/snapshot/*"])
def test_a_later_archive_is_neither_read_in_part_nor_continued(start_server, new_server, tmp_path, pattern):
    server = start_server(archiving(tmp_path) | {"snapCount": 10})
    add_snapshots(server)
    wait_archived(server, write(server))
    wait_for("a snapshot in the archive", lambda: list(tmp_path.glob("1/snapshot/*")))
    # That snapshot may cover all writes so far, and the archive then has no log.
    wait_archived(server, write(server))
    server.stop()
    newest = max(tmp_path.glob(pattern))
    if pattern == "archive.json":
        newest.write_text(newest.read_text().replace("1", "2"))
    else:
        raise_version(newest)
    before, now = objects(tmp_path), datetime.now(UTC).isoformat()
    assert REFUSAL in restore(tmp_path, new_server(), code=1)
    for command in (["verify", tmp_path], ["prune", tmp_path, "--before", now], ["create", server.config_file, "--to", tmp_path]):
        assert REFUSAL in backup(*command, code=1), command
    server.start()
    write(server)
    wait_for("the archiver's complaint", lambda: REFUSAL in server.log())
    server.stop()
    assert objects(tmp_path) == before
