"""Measures repeatable counts, and compares them with the committed baseline (benches/counts.baseline).

    benches/counts                    all of them, about 3 minutes; fails beyond the tolerance
    benches/counts --quick            without the server and strace: allocations and instructions
    benches/counts --update           writes the measured counts to the baseline

| count | how | tolerance |
|---|---|---|
| allocations a request | a counting allocator in the bench (benches/counted) around the product's pure parts | 1 %, or 0.02 |
| instructions a request | the same work under callgrind, without its preparation | 2 % |
| system calls a request, by name | strace on a real server; fixed bursts (benches/counted/load.rs) | 40 %, or 0.005; lone writes 15 % |
| syncs per thousand writes | fdatasync in the same, and what the server counts itself (mntr) | the same |

A count below the baseline passes. If it is lower by more than the tolerance, the script suggests updating the baseline.
Instruction counts depend on the compiler, the C library and valgrind. The baseline records their versions. With other
versions, the script shows the instructions, and fails because it cannot check them. System calls depend on how the kernel
wakes threads, so they have a wide tolerance.

`ZOO_SERVER` and `ZOO_COUNTED` name existing binaries of the server and of benches/counted. Otherwise the script builds them.

Debian packages: valgrind, strace (tests/system/lib/setup --bench installs them).
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from benches.binaries import bench_binary, choose_server
from tests.system import ROOT
from tests.system.lib.servers import Server, four_letters

BASELINE = os.path.join(ROOT, "benches", "counts.baseline")
# Workloads of benches/counted under callgrind: name, workload, measured function, iterations.
INSTRUCTIONS = [
    ("getData", "getData", "counted_turns", 4000),
    ("exists", "exists", "counted_turns", 4000),
    ("setData, alone", "setData-alone", "Writes>::submit", 1000),
    ("setData, of 32", "setData-of-32", "Writes>::submit", 100),
    ("watch, one-shot: event and renewal", "watch-one-shot", "counted_turns", 4000),
    ("watch, persistent: event", "watch-persistent", "counted_turns", 4000),
    ("watch, recursive: event", "watch-recursive", "counted_turns", 4000),
    ("setData, of 32: standalone replica", "one-setData-of-32", "lead_turn", 100),
    ("setData, of 32: leader", "three-setData-of-32", "lead_turn", 100),
    ("setData, of 32: both followers", "three-setData-of-32", "follow_turn", 100),
    ("setData, alone: leader", "three-setData-alone", "lead_turn", 300),
    ("setData, alone: both followers", "three-setData-alone", "follow_turn", 300),
    ("create, of 32: standalone replica", "one-create-of-32", "lead_turn", 100),
    ("create, of 32: leader", "three-create-of-32", "lead_turn", 30),
    ("create, of 32: both followers", "three-create-of-32", "follow_turn", 30),
    ("insert, of 32: standalone replica", "one-insert-of-32", "lead_turn", 30),
    ("insert, of 32: leader", "three-insert-of-32", "lead_turn", 10),
    ("insert, of 32: both followers", "three-insert-of-32", "follow_turn", 10),
]
# Loads of the real server: name, kind, connections, requests of a burst, bursts, relative tolerance.
LOADS = [
    ("pipelined reads", "get", 32, 32, 40, 0.40),
    ("pipelined writes", "set", 32, 32, 40, 0.40),
    ("lone writes", "set", 1, 1, 500, 0.15),
]
# These calls are listed individually if they occur. Others count only towards the total.
CALLS = ("io_uring_enter", "fdatasync", "write", "sendto", "sendmsg", "recvfrom", "read", "futex", "poll", "epoll_wait")
STRACE_ATTACH_SECONDS_MAX = 30


def version(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()[0].strip()


def tools():
    # Without the distribution's patch level, or each security update would end the nightly check of instructions.
    return f"{version('rustc', '--version')}; {version('valgrind', '--version')}; {version('getconf', 'GNU_LIBC_VERSION')}"


def allocations(binary):
    counts = {}
    for line in subprocess.run([binary, "allocations"], check=True, capture_output=True, text=True).stdout.splitlines()[1:]:
        name, number, size = line.split()
        counts[f"allocations: {name}"] = float(number)
        counts[f"allocated bytes: {name}"] = float(size)
    return counts


def callgrind(binary, work, function, turns):
    """Counts the instructions of the function and its callees, during the warm-up and this many iterations."""
    with tempfile.TemporaryDirectory() as folder:
        out = os.path.join(folder, "callgrind")
        # Turn ASLR off, because addresses affect pointer hashes and alignment affects copies.
        command = [
            "setarch",
            os.uname().machine,
            "-R",
            "valgrind",
            "--tool=callgrind",
            f"--callgrind-out-file={out}",
            f"--toggle-collect=*{function}*",
            binary,
            "turns",
            "--work",
            work,
            "--turns",
            str(turns),
        ]
        run = subprocess.run(command, capture_output=True, text=True)
        if run.returncode != 0:
            sys.exit(f"benches/counts: {' '.join(command)} failed:\n{run.stdout}{run.stderr}")
        with open(out) as file:
            return next(int(line.split()[1]) for line in file if line.startswith(("summary:", "totals:")))


def instructions(binary):
    listed = subprocess.run([binary, "list"], check=True, capture_output=True, text=True).stdout.splitlines()
    requests = {name: int(count) for name, count in (line.split() for line in listed)}
    counts = {}
    for name, work, function, turns in INSTRUCTIONS:
        total = callgrind(binary, work, function, turns)
        if function != "counted_turns":
            # The count also includes the calls during the warm-up.
            total -= callgrind(binary, work, function, 0)
        if total <= 0:
            sys.exit(f"benches/counts: callgrind counted no instructions of {function} in {work}: is it inlined?")
        counts[f"instructions: {name}"] = total / (turns * requests[work])
    return counts


def own_syncs(server):
    """Returns the number of syncs that the server reports."""
    answer = four_letters(server.host, server.port, b"mntr").decode()
    return int(next((line.split("\t")[1] for line in answer.splitlines() if line.startswith("zk_cnt_fsynctime")), 0))


def one_load(binary, name, kind, connections, outstanding, bursts):
    requests = connections * outstanding * bursts
    # Avoid periodic work: no session expires and nothing is purged. Use a real file system, because /tmp may be tmpfs.
    os.makedirs(os.path.join(ROOT, "target"), exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=os.path.join(ROOT, "target"), prefix="counts-") as folder,
        Server("zoo", {"maxClientCnxns": 0}, folder=folder) as server,
    ):
        command = [
            binary,
            "load",
            "--server",
            server.address,
            "--kind",
            kind,
            "--connections",
            str(connections),
            "--outstanding",
            str(outstanding),
            "--bursts",
            str(bursts),
        ]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
            expect(load, "ready")
            syncs = own_syncs(server)
            report = os.path.join(folder, "strace")
            strace = subprocess.Popen(["strace", "-c", "-f", "-o", report, "-p", str(server.pid)], stderr=subprocess.PIPE, text=True)
            attached(strace, server.pid)
            load.stdin.write("\n")
            load.stdin.flush()
            expect(load, "done")
            strace.send_signal(signal.SIGINT)
            strace.wait(30)
            syncs = own_syncs(server) - syncs
            load.stdin.write("\n")
            load.stdin.flush()
            load.wait(30)
        with open(report) as file:
            calls = parse_strace(file.read())
    counts = {f"calls: {name}: all": sum(calls.values()) / requests}
    for call in CALLS:
        if calls.get(call, 0) / requests >= 0.001:
            counts[f"calls: {name}: {call}"] = calls[call] / requests
    if kind == "set":
        counts[f"syncs per thousand: {name}: fdatasync"] = 1000 * calls.get("fdatasync", 0) / requests
        counts[f"syncs per thousand: {name}: the server's count"] = 1000 * syncs / requests
    return counts


def expect(load, word):
    line = load.stdout.readline().strip()
    if line != word:
        sys.exit(f"benches/counts: the load printed {line!r} where {word!r} was expected")


def attached(strace, pid):
    """Waits until strace has attached to every thread."""
    deadline = time.monotonic() + STRACE_ATTACH_SECONDS_MAX
    while time.monotonic() < deadline:
        traced = 0
        threads = os.listdir(f"/proc/{pid}/task")
        for thread in threads:
            with open(f"/proc/{pid}/task/{thread}/status") as file:
                traced += any(re.match(r"TracerPid:\s*[1-9]", line) for line in file)
        if traced == len(threads):
            return
        if strace.poll() is not None:
            sys.exit(f"benches/counts: strace ended: {strace.stderr.read()}")
        time.sleep(0.05)  # the polling interval of a bounded wait
    sys.exit("benches/counts: strace did not attach")


def parse_strace(text):
    calls = {}
    for line in text.splitlines():
        words = line.split()
        # % time, seconds, usecs/call, calls, [errors], syscall
        if len(words) >= 5 and words[0].replace(".", "").isdigit() and words[-1] != "total":
            calls[words[-1]] = int(words[3])
    if not calls:
        sys.exit(f"benches/counts: strace's summary has no calls:\n{text}")
    return calls


def tolerance(name):
    """Returns how far a count may exceed its baseline: a fraction, and an absolute amount for small counts."""
    if name.startswith("allocations"):
        return 0.01, 0.02
    if name.startswith("allocated bytes"):
        return 0.02, 1.0
    if name.startswith("instructions"):
        return 0.02, 0.0
    share = next(share for load, *_, share in LOADS if f": {load}" in name)
    return share, 2.0 if name.startswith("syncs") else 0.005


def read_baseline():
    counts, machine = {}, None
    if not os.path.exists(BASELINE):
        return counts, machine
    with open(BASELINE) as file:
        for line in file:
            if line.startswith("# tools: "):
                machine = line.removeprefix("# tools: ").strip()
            elif line.strip() and not line.startswith("#"):
                name, number = line.rsplit(None, 1)
                counts[name.strip()] = float(number)
    return counts, machine


def write_baseline(counts):
    with open(BASELINE, "w") as file:
        file.write("# What benches/counts counted, a request; benches/counts --update writes this file.\n")
        file.write(f"# tools: {tools()}\n")
        for name, number in counts.items():
            file.write(f"{name:<62} {number:.4f}\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="allocations and instructions only")
    parser.add_argument("--update", action="store_true", help="write the baseline")
    args = parser.parse_args()
    needed = ["valgrind", "setarch"] if args.quick else ["valgrind", "setarch", "strace"]
    if not all(shutil.which(tool) for tool in needed):
        subprocess.run([os.path.join(ROOT, "tests/system/lib/setup"), "--bench"], check=True)
    binary = bench_binary("counted", "ZOO_COUNTED")
    choose_server(builds=not args.quick)
    baseline, machine = read_baseline()
    same_tools = machine == tools()
    counts = allocations(binary)
    counts.update(instructions(binary))
    if not args.quick:
        for *load, _ in LOADS:
            counts.update(one_load(binary, *load))

    failed, better = [], []
    print(f"{'a request':<62} {'counted':>12} {'baseline':>12}")
    for name, number in counts.items():
        known = baseline.get(name)
        note = ""
        if known is None:
            note = "new"
        else:
            share, least = tolerance(name)
            room = max(known * share, least)
            if name.startswith("instructions") and not same_tools:
                note = f"{(number / known - 1) * 100:+.1f} % with other tools" if known else ""
            elif number > known + room:
                note = f"MORE than {share:.0%} above"
                failed.append(name)
            elif number < known - room:
                note = "less"
                better.append(name)
        print(f"{name:<62} {number:>12.3f} {known if known is not None else '':>12} {note}")
    missing = [name for name in baseline if name not in counts and not (args.quick and not name.startswith(("alloc", "instr")))]
    # A system call that no longer occurs does not count as a missing result.
    missing = [name for name in missing if not name.startswith("calls")]
    if args.update:
        if args.quick:
            counts = {**{name: number for name, number in baseline.items()}, **counts}
        write_baseline(counts)
        print(f"written: {BASELINE}")
        return
    if baseline and not same_tools:
        print(f"the baseline was counted with: {machine}\nhere it is:                    {tools()}")
    if better:
        print(f"less than the baseline: {', '.join(better)}: update it with benches/counts --update")
    if not baseline:
        sys.exit("there is no baseline: benches/counts --update writes it")
    if missing:
        sys.exit(f"not counted any more: {', '.join(missing)}")
    if failed:
        sys.exit(f"more than the baseline allows: {', '.join(failed)}")
    if not same_tools:
        sys.exit("the instructions are not checked, because the tools differ: use the baseline's, or run benches/counts --update")
    print(f"{len(counts)} counts within the tolerance")


if __name__ == "__main__":
    main()
