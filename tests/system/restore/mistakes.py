"""Random writes of several clients, and ensembles whose leader crashes, for the tests of the commands that read the history."""

import json
import tempfile
from pathlib import Path

from tests.system.backup.helpers import archiving
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, READ, Op, create_body, multi_body, path_version, set_acl_body, set_data_body
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.restore.archives import znodes

EPHEMERAL, SEQUENTIAL = 1, 2
ACLS = [OPEN, [*OPEN, (READ, "ip", "10.0.0.1")], [*OPEN, (READ, "ip", "10.0.0.2")]]
PATHS = ["/app/" + path for path in ("a", "b", "c", "d", "e", "f", "a/a", "a/b", "b/a", "b/b", "c/a", "a/a/a", "a/a/b", "b/a/a")]


class Site:
    """Three members with an archive. Its clients outlive the crash of a leader."""

    def __init__(self, new_ensemble, archive):
        self.archive = archive
        self.ensemble = ensemble = new_ensemble(config=archiving(archive) | {"preAllocSize": 64})
        self.leader = ensemble.start()
        self.survivor = ensemble[self.leader % 3 + 1]
        self.servers = ",".join(ensemble[identity].address for identity in ensemble.ids)
        assert Client(self.survivor).end()
        wait_for("the archive has a snapshot", lambda: zoo_server("backup", "list", str(archive)).stdout.count("restorable from"))

    def crash_leader(self, *clients):
        """Returns the clients with new connections."""
        self.ensemble.kill(self.leader)
        self.ensemble.wait_settled()
        return [Client(self.survivor, **client.ticket()) for client in clients]


def contents(client, top="/app"):
    """The data and the ACL of each znode in the subtree."""
    return {path: (data, acl) for path, (data, acl, _) in znodes(client).items() if (path + "/").startswith(top + "/")}


def random_part(random, flags):
    """An operation that a multi can have, with its path."""
    path, data = random.choice(PATHS), random.randbytes(8)
    return path, random.choice(
        [
            *[(Op.CREATE, create_body(path, data, random.choice(ACLS), random.choice(flags)))] * 2,
            (Op.SET_DATA, set_data_body(path, data, -1)),
            (Op.DELETE, path_version(path, -1)),
        ]
    )


def random_write(client, random, flags=(0,)):
    """Tries one write below /app. Returns the paths that it has changed, except for the numbers of sequential ones."""
    kind = random.randrange(6)
    if kind == 0:
        parts = [random_part(random, flags) for _ in range(2)]
        body = client.ask(Op.MULTI, multi_body([part for _, part in parts])).body
        return [] if body.startswith(b"\xff\xff\xff\xff") else [path for path, _ in parts]
    path, request = random_part(random, flags)
    if kind == 1:
        request = Op.SET_ACL, set_acl_body(path, random.choice(ACLS), -1)
    return [path] if client.ask(*request).err == OK else []


class Running:
    """A command with `--json` that goes on until it is stopped."""

    def __init__(self, cleanup, *words):
        self._out, self._errors = (cleanup.enter_context(tempfile.NamedTemporaryFile("w+")) for _ in range(2))
        self.process = spawn_child([zoo_binary(), *map(str, words), "--json"], stdout=self._out, stderr=self._errors)
        cleanup.callback(self.kill)

    def lines(self):
        return [json.loads(line) for line in Path(self._out.name).read_text().split("\n")[:-1]]

    def errors(self):
        return Path(self._errors.name).read_text()

    def wait(self, what, condition):
        """Waits until `condition` holds for one of the lines."""

        def is_met():
            assert self.process.poll() is None, self.errors()
            return any(map(condition, self.lines()))

        wait_for(what, is_met)

    def ends(self, code):
        assert self.process.wait(WAIT_SECONDS_MAX) == code and "panicked" not in self.errors(), self.errors()
        return self.errors()

    def kill(self):
        self.process.kill()
        self.process.wait()
