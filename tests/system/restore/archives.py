"""Runs the commands that read an archive, and reads the trees that they produce."""

import json
import re
import struct
import zlib
from pathlib import Path

from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, Op, string

DAY_MS = 86_400_000


def archiving(folder):
    """The keys for an archive in `folder`. No session expires, so only the test writes records."""
    return {
        "zoo.backup.store": str(folder),
        "zoo.backup.interval": "1s",
        "preAllocSize": 64,
        "minSessionTimeout": DAY_MS,
        "maxSessionTimeout": DAY_MS,
    }


def succeeds(*arguments, **options):
    done = zoo_server(*map(str, arguments), **options)
    assert done.returncode == 0, done
    return done.stdout


def fails(code, words, *arguments):
    done = zoo_server(*map(str, arguments))
    assert done.returncode == code and words in done.stderr and "panicked" not in done.stderr, done


def first_zxid(output):
    return int(re.search(r"new timeline begins at (0x\w+)", output).group(1), 16)


def restore(archive, server, *options):
    """Runs `backup restore` for a server that may never have run. Returns the first zxid of the new timeline."""
    Path(server.data_folder).mkdir(exist_ok=True)
    if hasattr(server, "identity"):
        Path(server.data_folder, "myid").write_text(str(server.identity))
    server.write_config()
    return first_zxid(succeeds("backup", "restore", archive, server.config_file, *options))


def put_snapshot(server, znodes):
    """Gives a server that has never run an Apache snapshot. A znode can have `data`, `acl`, `owner` and `counter`."""

    def acl_of(entries):
        return struct.pack(">i", len(entries)) + b"".join(struct.pack(">i", it[0]) + string(it[1]) + string(it[2]) for it in entries)

    znodes = [*({"": {}, "/zookeeper": {}, "/zookeeper/quota": {}} | znodes).items()]
    body = b"ZKSN" + struct.pack(">iqii", 2, -1, 0, len(znodes))
    body += b"".join(struct.pack(">q", number) + acl_of(znode.get("acl", OPEN)) for number, (_, znode) in enumerate(znodes, 1))
    for number, (path, znode) in enumerate(znodes, 1):
        data = znode.get("data", b"")
        body += string(path) + struct.pack(">i", len(data)) + data
        body += struct.pack(">5q3i2q", number, 1, 1, 0, 0, 0, znode.get("counter", 0), 0, znode.get("owner", 0), 1)
    body += string("/")
    folder = Path(server.data_folder, "version-2")
    folder.mkdir(parents=True)
    (folder / "snapshot.1").write_bytes(body + struct.pack(">q", zlib.adler32(body)) + string("/"))
    server.write_config()


def dump(kind, folder, *options):
    return [json.loads(line) for line in succeeds(kind, "dump", "--json", *options, folder).splitlines()]


def files(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def znodes(client):
    """The data, the ACL and the stat of every znode outside /zookeeper."""
    client.sync()
    found, paths = {}, ["/" + name for name in client.children("/") if name != "zookeeper"]
    for path in paths:
        _, data, stat = client.get(path)
        found[path] = data, client.ask(Op.GET_ACL, string(path)).body[:-68], stat
        paths += [f"{path}/{name}" for name in client.children(path)] if stat["numChildren"] else []
    return found


def znodes_of(server):
    with Client(server) as client:
        return znodes(client)
