"""Runs `zoo-server backup`, and watches servers that archive."""

import contextlib
import json
import os
from pathlib import Path

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, Op, create_body
from tests.system.lib.wait import wait_for


def archiving(store, **keys):
    """The keys for an archive. `keys` are the last words of further `zoo.backup.` keys."""
    keys = {"store": store, "interval": "200ms"} | keys
    return {f"zoo.backup.{key}": value for key, value in keys.items()}


def start_without_store(server):
    """An empty server would wait for a store that is away."""
    Path(server.data_folder).mkdir(exist_ok=True)
    Path(server.data_folder, "initialize").touch()
    server.start()
    return server


def backup(*arguments, code=0, environment=None, **options):
    """Runs a subcommand, checks its exit code, and returns all its output."""
    done = zoo_server("backup", *map(str, arguments), env=os.environ | (environment or {}), **options)
    assert done.returncode == code and "panicked" not in done.stderr, done
    return done.stdout + done.stderr


def timelines(store, environment=None):
    done = zoo_server("backup", "list", str(store), "--json", env=os.environ | (environment or {}))
    found = [json.loads(line) for line in done.stdout.splitlines()]
    has_gap = any(len(each["spans"]) > 1 or not each["spans"][0]["from"] for each in found)
    assert done.returncode == int(has_gap), done
    return found


def spans(store, **options):
    """The first and the last restorable zxid of each span of the last timeline. The first is None without a snapshot."""
    found = timelines(store, **options)[-1]["spans"]
    return [(span["from"] and int(span["from"]["zxid"], 16), int(span["to"]["zxid"], 16)) for span in found]


def has_all_writes(store, last, **options):
    """For an ensemble. A member that starts late gets a snapshot of the empty tree, so the archive may begin with an epoch,
    or with its first transaction, which sets the key for sessions."""
    [(first, end)] = spans(store, **options)
    return first is not None and first & 0xFFFF_FFFF <= 1 and end == last


def figure(server, name):
    """A `zk_backup_` figure of `mntr`, or -1 if it has none."""
    return int(server.mntr().get(f"zk_backup_{name}", "-1"), 0)


def is_warned(server):
    return "backup_late" in server.mntr().get("zk_health_warnings", "")


def wait_archived(server, zxid, **options):
    wait_for(f"{server.name} sees {zxid:#x} in the archive", lambda: figure(server, "archived_zxid") >= zxid, **options)


def write(server, count=1, size=100):
    """Creates znodes in a session of their own, and ends it. Returns the last zxid."""
    client = Client(server)
    bodies = [create_body(f"/{client.session:x}-{index}", os.urandom(size), OPEN, 0) for index in range(count)]
    assert {answer.err for answer in client.ask_all(Op.CREATE, bodies, window=20)} == {OK}
    zxid = client.ask(Op.CLOSE_SESSION).zxid
    client.drop()
    return zxid


def write_snapshots(server, count):
    """The server needs a low `snapCount`. Returns the last zxid."""
    seen = server.log_length()
    wait_for("the snapshots", lambda: write(server, 5) and server.log(seen).count("snapshot written") >= count)
    return write(server)


def objects(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def restore(store, server, *arguments, **options):
    """Runs `backup restore` for a server that has no data."""
    Path(server.data_folder).mkdir(exist_ok=True)
    server.write_config()
    return backup("restore", store, server.config_file, *arguments, **options)


@contextlib.contextmanager
def away(link):
    """Makes every request fail. `link` is a symbolic link to the archive."""

    def point(target):
        link.with_suffix(".new").symlink_to(target)
        link.with_suffix(".new").replace(link)

    target = link.readlink()
    assert link.is_dir()
    point("/dev/null")
    assert not link.is_dir()
    yield
    point(target)


def log_bytes(server):
    """The size of the log segments on the disk, including those that are being purged."""

    def size(path):
        try:
            return path.stat().st_blocks * 512
        except FileNotFoundError:
            return 0

    return sum(map(size, Path(server.data_folder, "zoo-1").glob("log.0*")))
