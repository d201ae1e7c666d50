"""The faults of plan.py. Each is a generator: it strikes, waits until it has seen its effect, yields, and heals."""

import random
import time
from collections import Counter
from contextlib import ExitStack, contextmanager

from tests.system.backup.helpers import away
from tests.system.lib.damage import data_files, flip_bit, used_length, used_segments
from tests.system.lib.disks import fill, frozen_file_system, give_room
from tests.system.lib.reconfig import reconfig
from tests.system.soak.plan import MORTAL
from tests.system.soak.stage import CONFIG, MEMBERS, PATIENCE

# The protocol guide's assumption A2: a member that has lost its epochs stays down for this long.
WIPED_SECONDS = 3 * CONFIG["initLimit"] * CONFIG["tickTime"] / 1000


class Faults:
    def __init__(self, stage, bulk):
        self.stage, self.ensemble, self.bulk = stage, stage.ensemble, bulk
        self.struck = Counter()  # by kind, once the effect was seen
        self.spans = []  # (fault, start, end)

    def run(self, faults):
        """Runs one round, and waits until all members serve again."""
        with ExitStack() as stack:
            for fault in faults:
                stack.enter_context(self._lasting(fault))
                time.sleep(fault.seconds)  # the length of the fault
        self.ensemble.wait_settled(PATIENCE)

    @contextmanager
    def _lasting(self, fault):
        self.ensemble.note(f"--- {fault}")
        if fault.leads:
            self._make_leader(fault.victim)
        strike = getattr(self, fault.kind.replace(" ", "_").replace("-", "_"))
        start = time.monotonic()
        try:
            with contextmanager(strike)(fault.victim, random.Random(fault.seed)):
                yield
        finally:
            self.spans.append((fault, start, time.monotonic()))
        self.struck[fault.kind] += 1

    def _make_leader(self, identity):
        member = self.ensemble[identity]
        # The command fails while the members still recover from an earlier fault.
        self.stage.wait(
            f"{member.name} takes the leadership", lambda: member.mode() == "leader" or self.stage.transfer(member, "--to-member")
        )

    def _wait_replaced(self, victim):
        """L4: the others serve without the victim."""
        self.ensemble.wait_leader(but=[victim], seconds_max=PATIENCE)

    def _wait_out(self, *ids):
        self.stage.wait(f"{ids} stop serving", lambda: not any(self.ensemble[each].mode() for each in ids))

    def _health(self, identity):
        figures = self.ensemble[identity].figures()
        return f"{figures.get('zk_health_state')} {figures.get('zk_health_warnings')}"

    # --- processes -------------------------------------------------------------------------------------

    def kill(self, victim, _):
        self.ensemble.kill(victim)
        self._wait_replaced(victim)
        yield
        self.ensemble.spawn([victim])

    def stop(self, victim, _):
        self.ensemble.stop(victim)
        self._wait_replaced(victim)
        yield
        self.ensemble.spawn([victim])

    def pause(self, victim, _):
        with self._paused(victim):
            self._wait_replaced(victim)
            yield

    def stutter(self, victim, chance):
        """Pauses around the time after which followers leave a leader."""
        for _ in range(4):
            with self._paused(victim):
                time.sleep(chance.uniform(0.1, 2.5))  # the length of the pause
            time.sleep(chance.uniform(0.0, 1.0))
        yield

    @contextmanager
    def _paused(self, victim):
        self.ensemble.pause(victim)
        yield
        self.ensemble.resume(victim)

    def power_cut(self, *_):
        victims = [identity for identity in MORTAL if self.ensemble[identity].alive()]
        self.ensemble.kill(*victims)
        self._wait_out(*MEMBERS)
        yield
        self.ensemble.spawn(victims)

    # --- the network -----------------------------------------------------------------------------------

    def cut(self, victim, _):
        yield from self._isolate(victim, [victim], set(MEMBERS) - {victim})

    def one_way_cut(self, victim, chance):
        yield from self._isolate(victim, *chance.sample([[victim], set(MEMBERS) - {victim}], 2), one_way=True)

    def _isolate(self, victim, *sides, **options):
        self.ensemble.cut(*sides, **options)
        self._wait_out(victim)
        self._wait_replaced(victim)
        yield
        self.ensemble.heal()

    def split(self, _, chance):
        """Three pairs, so that no side has a quorum."""
        ids = chance.sample(MEMBERS, len(MEMBERS))
        self.ensemble.cut(ids[:2], ids[2:])
        self.ensemble.cut(ids[2:4], ids[4:])
        self._wait_out(*MEMBERS)
        yield
        self.ensemble.heal()

    # --- disks -----------------------------------------------------------------------------------------

    def disk_hang(self, victim, _):
        self.ensemble.note(f"freeze the disk of server {victim}")
        with frozen_file_system(self.stage.disks[victim]):
            self.stage.wait(f"server {victim} reports its disk", lambda: "disk_hanging" in self._health(victim))
            self._wait_replaced(victim)
            yield
        self.ensemble.note(f"thaw the disk of server {victim}")

    def disk_full(self, victim, _):
        disk = self.stage.disks[victim]

        def is_reported():
            # The server frees space by purging.
            fill(disk)
            return "disk_full" in self._health(victim)

        self.ensemble.note(f"fill the disk of server {victim}")
        with self.bulk.surge():
            self.stage.wait(f"server {victim} reports a full disk", is_reported)
        yield
        self.ensemble.note(f"free the disk of server {victim}")
        give_room(disk)

    def disk_error(self, victim, chance):
        member = self.ensemble[victim]
        self.ensemble.kill(victim)
        member.environment["ZOO_FAULT"] = f"{chance.choice(['write', 'sync'])}:{chance.randint(1, 300)}"
        self.ensemble.note(f"ZOO_FAULT={member.environment['ZOO_FAULT']}")
        self.ensemble.spawn([victim])
        self.stage.wait(f"{member.name} exits", self.ensemble.allow_end(victim))
        assert member.wait_ended() > 0 and "injected by a test" in member.log(member.log_start), member.log_tail()
        self.ensemble.forbid_end(victim)
        del member.environment["ZOO_FAULT"]
        yield
        self.ensemble.spawn([victim])

    def damage(self, victim, chance):
        """No recovery can avoid all of these files."""
        member = self.ensemble[victim]
        self.ensemble.kill(victim)
        for path in data_files(member.data_folder, "snapshot.") + used_segments(member.data_folder)[:1]:
            self.ensemble.note(f"flip a bit in {path}")
            flip_bit(path, chance.randrange(used_length(path) // 2))
        yield
        self.ensemble.spawn([victim])
        self.stage.wait(f"{member.name} finds the damage", lambda: "data files are damaged" in member.log(member.log_start))

    def wipe(self, victim, _):
        member = self.ensemble[victim]
        self.ensemble.kill(victim)
        due = time.monotonic() + WIPED_SECONDS
        self.ensemble.wipe(victim)
        yield
        time.sleep(max(due - time.monotonic(), 0))
        self.ensemble.spawn([victim])
        self.stage.wait(f"{member.name} gets a snapshot", lambda: "installing snapshot from leader" in member.log(member.log_start))

    def archive_away(self, *_):
        def failures():
            return {identity: self.stage.figure(identity, "zk_backup_failures") for identity in self.ensemble.running()}

        before = failures()
        with away(self.stage.archive_link):
            self.stage.wait("archiving fails", lambda: any(count > before[each] for each, count in failures().items()))
            yield

    # --- roles -----------------------------------------------------------------------------------------

    def transfer(self, victim, _):
        """To the victim, or away from it if it leads."""
        member = self.ensemble[victim]
        if member.mode() == "leader":
            self.stage.wait(f"{member.name} yields", lambda: self.stage.transfer(member, "--from-member") or member.mode() == "follower")
        else:
            self._make_leader(victim)
        yield

    def demote(self, victim, _):
        yield from self._change_role(victim, "observer", "participant")

    def promote(self, victim, _):
        yield from self._change_role(victim, "participant", "observer")

    def _change_role(self, victim, role, usual):
        reconfig(self.ensemble, {victim: role})
        self.stage.wait(
            f"server {victim} serves as {role}",
            lambda: self.ensemble[victim].mode() in (["observer"] if role == "observer" else ["leader", "follower"]),
        )
        yield
        reconfig(self.ensemble, {victim: usual})

    def remove(self, victim, _):
        """The server returns at once. After a failed election, it might need an operator (see the guide)."""
        reconfig(self.ensemble, leaving=[victim])
        reconfig(self.ensemble, {victim: "participant"})
        yield
