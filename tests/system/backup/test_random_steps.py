"""Applications work while members fail, clocks step, the store fails or fills, and an operator extracts and restores.

After each step, `verify`, the health report and a trial restore must agree with each other and with the model.
"""

import base64
import contextlib
import random
import re
import shutil
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, away, backup, restore, spans
from tests.system.lib.client import OK, Client, Refused
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import fill, give_room
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import dump

EPHEMERAL_SEQUENTIAL, SEQUENTIAL = 3, 2
SESSION_MS = 86_400_000
STEPS = {"write": 4, "queue": 4, "lock": 4, "change_leader": 2, "step_clock": 2, "change_store": 3, "extract": 1, "restore": 1}


class Site:
    def __init__(self, ensemble, trial, disk, store, clocks, chance):
        self.ensemble, self.trial, self.disk, self.store, self.clocks, self.chance = ensemble, trial, disk, store, clocks, chance
        self.fault, self.stack = None, contextlib.ExitStack()
        self.states = {}  # by zxid: the value of /data, the queue's items, and the highest number given out
        self.targets = set()  # the zxids of transactions after which the queue exists
        self.value, self.items, self.highest = b"", frozenset(), -1
        self.contenders = {}  # the ticket of each session that has asked for the lock, by its znode
        with self.client() as client:
            for path in "/data", "/queue", "/lock":
                client.create(path)
            self.note(client)

    def client(self, **ticket):
        client = Client(self.ensemble[self.chance.choice(self.ensemble.ids)], **{"timeout_ms": SESSION_MS} | ticket)
        client.sync()
        return client

    def note(self, client, is_target=True):
        self.states[client.last_zxid] = self.value, self.items, self.highest
        self.targets |= {client.last_zxid} if is_target else set()

    def state_at(self, zxid):
        return self.states[max(each for each in self.states if each <= zxid)]

    def write(self):
        with self.client() as client:
            for _ in range(self.chance.randint(1, 20)):
                self.value = self.chance.randbytes(self.chance.randrange(3000))
                assert client.set("/data", self.value).err == OK
                self.note(client)

    def queue(self):
        with self.client() as client:
            for _ in range(self.chance.randint(1, 5)):
                path = client.create("/queue/item-", flags=SEQUENTIAL).path
                assert int(path[-10:]) > self.highest, f"the number of {path} was given out before"
                self.items, self.highest = self.items | {path}, int(path[-10:])
                self.note(client)
            for path in sorted(self.items)[: self.chance.randint(0, 8)]:
                assert client.delete(path) == OK
                self.items -= {path}
                self.note(client)

    def lock(self):
        """A new client asks for the lock, and the holder may release it."""
        client = self.client()
        self.contenders[client.create("/lock/c-", flags=EPHEMERAL_SEQUENTIAL).path] = client.ticket()
        client.drop()
        if self.chance.random() < 0.7:
            assert self.client(**self.contenders.pop(min(self.contenders))).end()

    def change_leader(self):
        leader = self.ensemble.wait_settled()
        self.chance.choice([self.ensemble.kill, self.ensemble.stop])(leader)
        self.ensemble.wait_settled()
        self.ensemble.start([leader])

    def step_clock(self):
        self.chance.choice(self.clocks).set(self.chance.choice([0, 0, 60, -60, 30 * DAY, -30 * DAY]))

    def change_store(self, faults=(None, None, "away", "full")):
        self.stack.close()
        self.fault = self.chance.choice(faults)
        if self.fault == "away":
            self.stack.enter_context(away(self.store))
        elif self.fault == "full":
            fill(self.disk, is_exact=False)
            self.stack.callback(give_room, self.disk)

    def extract(self):
        self.change_store([None])
        self.queue()
        self.check()
        before, items = max(self.states), self.items
        with self.client() as client:
            for path in [*sorted(items), "/queue"]:
                assert client.delete(path) == OK
                self.items -= {path}
                self.note(client, is_target=False)
        backup("extract", self.store, "/queue", "--to-zxid", before, "--server", self.ensemble[1].address)
        with self.client() as client:
            assert {f"/queue/{name}" for name in client.children("/queue")} == items
            self.items = items
            self.note(client)
        self.queue()

    def restore(self):
        self.change_store([None])
        self.lock()
        self.check()
        self.ensemble.shut_down(*self.ensemble.ids)
        first, last = spans(self.store)[-1]
        targets = [zxid for zxid in self.states if first <= zxid <= last and zxid in self.targets]
        target = self.chance.choice(targets) if targets else last
        for identity in self.ensemble.ids:
            self.ensemble.wipe(identity)
            Path(self.ensemble[identity].data_folder, "myid").write_text(str(identity))
            printed = restore(self.store, self.ensemble[identity], "--to-zxid", target)
        self.value, self.items, self.highest = state = self.state_at(target)
        self.states = {int(re.search(r"begins at (0x\w+)", printed)[1], 16): state}
        self.ensemble.start()
        # Whoever has held the lock, or was next, must learn that it is lost before a new client gets it.
        for ticket in self.contenders.values():
            with pytest.raises(Refused):
                self.client(**ticket)
        self.contenders = {}
        with self.client() as client:
            assert client.children("/lock") == []
            client.set("/data", self.value)
            self.note(client)

    def reports(self):
        """Of each member: whether it warns, and the newest zxid that it calls restorable."""
        found = [self.ensemble[identity].mntr() for identity in self.ensemble.ids]
        return [("backup_late" in each.get("zk_health_warnings", ""), int(each.get("zk_backup_archived_zxid", -1))) for each in found]

    def check(self):
        last = max(self.states)

        def is_settled():
            reports = self.reports()
            is_complete = all(zxid >= last for _, zxid in reports)
            settled = {
                None: is_complete and not any(warns for warns, _ in reports),
                "full": is_complete or any(warns for warns, _ in reports) and all(zxid >= 0 for _, zxid in reports),
                "away": reports == [(True, -1)] * len(reports),
            }
            return settled[self.fault] and reports

        promised = max(zxid for _, zxid in wait_for(f"the health reports fit a store that is {self.fault or 'well'}", is_settled))
        is_whole = zoo_server("backup", "verify", str(self.store)).returncode == 0
        shutil.rmtree(self.trial.data_folder, ignore_errors=True)
        printed = restore(self.store, self.trial, code=int(promised < 0))
        assert is_whole == (promised >= 0), backup("verify", self.store, code=int(not is_whole))
        if is_whole:
            zxid = int(re.search(r"as of (0x\w+)", printed)[1], 16)
            tree = {
                item["path"]: base64.b64decode(item["data"] or "")
                for item in dump("snapshot", self.trial.data_folder, "--values")
                if item["item"] == "znode"
            }
            found = tree["/data"], {path for path in tree if path.startswith("/queue/")}
            assert zxid >= promised and found == self.state_at(zxid)[:2]


@pytest.mark.cc
@pytest.mark.mounts
@pytest.mark.parametrize("count", [len(STEPS), pytest.param(100, marks=pytest.mark.full)])
def test_verify_health_and_restore_agree(new_ensemble, new_server, mount, tmp_path, seed, count):
    chance, disk, store = random.Random(seed), mount("tmpfs", megabytes=32), tmp_path / "store"
    Path(disk, "archive").mkdir()
    store.symlink_to(Path(disk, "archive"))
    keys = {"preAllocSize": 64, "maxSessionTimeout": SESSION_MS}
    ensemble = new_ensemble(config=archiving(store, keep="20s" if count < 100 else "6s") | keys | {"snapCount": 200})
    clocks = [Clock(tmp_path, f"clock-{identity}") for identity in ensemble.ids]
    for identity, clock in zip(ensemble.ids, clocks):
        ensemble[identity].environment = clock.environment
    ensemble.start()
    site = Site(ensemble, new_server(keys), disk, store, clocks, chance)
    steps = [*STEPS, *chance.choices(list(STEPS), STEPS.values(), k=count - len(STEPS))]
    chance.shuffle(steps)
    with site.stack:
        site.check()
        for step in steps:
            ensemble.note(step)
            getattr(site, step)()
            site.check()
