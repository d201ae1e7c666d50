"""Plants bugs in a copy of the server's code, one at a time. The simulator must notice each."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

ROOT = Path(__file__).resolve().parents[3]
SEEDS = 2000

LEADING = "replica/member/leading/state.rs"
FORWARDING, KEPT = "replica/member/forwarding.rs", "replica/member/kept.rs"
VOLUME = "storage/engine/volume.rs"
STAYS_FULL = "(stays full|has filled|no progress|do not come to one state)"

# The test that must fail, a part of its complaint, and the edits: a file in src/core, the right code, and the wrong code.
# The sabotages in plan.rs cover the other rules for kept connections: a doubled resend, and a silent catch-up.
BUGS = {
    "a member votes although its start has found a loss": (
        "seeds",
        "which was committed",
        [("storage/startup/loaded.rs", "vec![Step::NoteLoss(*loss), Step::Serve(standing)]", "vec![Step::Serve(Standing::Vouched)]")],
    ),
    "a response overtakes the events of a burst": (
        "seeds",
        "client",
        [("shard/commits/mod.rs", "self.send_pending(fan_out, Watcher(reply.connection.slot));", "")],
    ),
    "shared events overtake earlier responses": (
        "seeds",
        "client",
        [("shard/connection/output.rs", "if !self.tail.is_empty() {", "if false {")],
    ),
    "a leader expires the sessions of a silent follower": (
        "seeds",
        "leaves its client connected",
        [("session/holds.rs", "now < self.until", "false")],
    ),
    "a new leader does not wait for the old leases": ("seeds", "leaves its client connected", [("session/holds.rs", ".max(earliest)", "")]),
    "a member without a lease keeps its clients": (
        "seeds",
        "leaves its client connected",
        [
            ("replica/member/lease.rs", "owners.into_iter()", "owners.into_iter().take(0)"),
            ("replica/member/state.rs", "common.now().instant >= self.lease.until()", "false"),
        ],
    ),
    "a leader whose disk hangs never leaves": (
        "seeds",
        "is HungDisk, and still has its followers",
        [("replica/member/leading/state/ending.rs", "= cx.hanging_disk.is_hanging();", "= false;")],
    ),
    "the leader takes a write from the session's former member": (
        "a_late_write_from_the_former_member",
        "request",
        [("session/mod.rs", "*session.owner.get_or_insert(owner) == owner", "true")],
    ),
    "a learner forwards the writes of a former connection": (
        "a_late_write_of_the_former_connection",
        "request",
        [(FORWARDING, "self.has_moved(common, &write)", "false")],
    ),
    "a learner resumes a session without a sync": (
        "a_resumed_session_waits",
        "request",
        [
            (
                FORWARDING,
                "self.waiting.push_resume(session, connection, timeout_ms);\n        request_sync(zab, session);",
                "self.waiting.forget(session); clients::reply_resumed(common, connection, session, timeout_ms);",
            )
        ],
    ),
    "the leader resumes a session without a sync": (
        "a_deposed_leader_does_not_resume",
        "request",
        [(LEADING, "self.on_sync(common);", "")],
    ),
    "a sync does not wait for a quorum": (
        "a_deposed_leader_does_not_resume",
        "request",
        [("zab/leader/broadcast.rs", "let number = self.pings.sent + 1;", "let number = self.pings.confirmed;")],
    ),
    "the leader logs no move": ("a_kept_write_does_not_follow", "request", [(LEADING, "may_be_elsewhere(previous)", "false")]),
    "a member does not send its kept writes again": (
        "a_kept_write_commits_once",
        "is not answered",
        [(KEPT, "self.forwarded.into_writes()", "self.forwarded.into_writes().take(0)")],
    ),
    "a member sends its writes again within an epoch, without a sync": (
        "a_member_that_joins_the_same_leader",
        "the same request",
        [(KEPT, "epoch > self.epoch", "true")],
    ),
    "a replaced leader forgets its unanswered writes": (
        "a_replaced_leader_answers",
        "is not answered",
        [("replica/member/leading/unanswered.rs", "forwarding.push_own(&bodies, write);", "")],
    ),
    "the log takes the floor": ("little_more_than_two", STAYS_FULL, [(VOLUME, "if self.is_stuck {", "if true {")]),
    "a learner logs whatever it has missed": ("catches_up_with_more", STAYS_FULL, [(VOLUME, "self.takes_snapshot(len) &&", "false &&")]),
    "no snapshot is read back": ("outlast_a_damaged", "does not start", [(VOLUME, "&& !self.is_read_back", "&& false")]),
    "no file is given up": ("seeds", STAYS_FULL, [(VOLUME, "is_next.then_some(step)", "(is_next && false).then_some(step)")]),
    "the room causes no snapshot": (
        "seeds",
        STAYS_FULL,
        [(VOLUME, "wants_snapshot: frees_log", "wants_snapshot: false"), (VOLUME, "interval: if can_snapshot", "interval: if false")],
    ),
    "a full disk waits for a snapshot that does not fit": (
        "seeds",
        "no new session is served",
        [(VOLUME, "            RoomState::Full\n", "RoomState::AwaitsSnapshot\n")],
    ),
    "an error for lack of space is no measurement": (
        "seeds",
        STAYS_FULL,
        [("storage/engine/room.rs", "if shown < len {", "if true {"), (VOLUME, "unproven: beside_segment", "unproven: 0_u64")],
    ),
}


@pytest.fixture(scope="module")
def sources():
    """The copy has a fixed place, so that a later run builds only what has changed."""
    copy = ROOT / "target" / "planted-bugs"
    for folder in ("src", "tests", "benches"):
        shutil.rmtree(copy / folder, ignore_errors=True)
        shutil.copytree(ROOT / folder, copy / folder, ignore=shutil.ignore_patterns("target", "__pycache__"))
    for file in ("Cargo.toml", "Cargo.lock", "README.md"):
        shutil.copy2(ROOT / file, copy)
    return copy


def find(sources, test, complaint):
    """Returns the first violation with this complaint. The same tests pass without a bug, in `cargo test --release`."""
    variables, output = {"ZOO_SIM_FROM": "0", "ZOO_SIM_SEEDS": str(SEEDS)}, ""
    with subprocess.Popen(
        ["cargo", "test", "--test", "sim", "--", "--nocapture", "--include-ignored", test],
        cwd=sources,
        env=os.environ | variables,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        process_group=0,
    ) as cargo:
        try:
            for line in cargo.stdout:
                # A seed's violation has its own line, and a scenario's is the left side of an assertion.
                if re.match(rf"(seed \d+:| +left:) .*{complaint}", line):
                    return line.strip()
                output += line
        finally:
            os.killpg(cargo.pid, signal.SIGKILL)
    pytest.fail(f"the simulator has not found the bug:\n{output[-3000:]}")


@pytest.mark.parametrize("bug", BUGS)
def test_the_simulator_finds(sources, bug):
    test, complaint, edits = BUGS[bug]
    files = {name: sources / "src/core" / name for name, _, _ in edits}
    originals = {file: file.read_text() for file in files.values()}
    try:
        for name, right, wrong in edits:
            text = files[name].read_text()
            assert text.count(right) == 1, f"{name} has changed; update this bug"
            files[name].write_text(text.replace(right, wrong))
        print(f"{bug}: {find(sources, test, complaint)}")
    finally:
        for file, text in originals.items():
            file.write_text(text)
