"""Measures log efficiency: it alternates our log's appends with fio's writes of the same length on one file system.

    fio-profiles/run                              all profiles, about 8 minutes
    fio-profiles/run --only latency               what to expect from a disk; builds nothing
    fio-profiles/run --only methods               a commit through io_uring beside blocking ones; builds nothing
    fio-profiles/run --only efficiency --rounds 5 --seconds 2
    fio-profiles/run --folder /mnt/nvme/bench     on that device (default: target/ of this clone)

Installs fio if it is missing (tests/system/lib/setup --bench) and builds the bench `log`, unless ZOO_LOG_BENCH names its binary.

*Log efficiency* is our durable frames per second divided by fio's durable writes per second. Both write one block of
the same length at a time, to previously written blocks. fio uses its faster method (write and fdatasync, or DSYNC). Our
figure covers the production log core and ring: building the batch, merging, CRCs, the O_DIRECT write and the sync. The
target is at least 0.9.

Both run with real-time priority if that is allowed. Otherwise, on a busy machine, a thread that waits for the disk gets
its core back milliseconds late. Each round runs every measurement once. The result compares the medians, and the spread
is that of the per-round ratios.
"""

import argparse
import configparser
import ctypes
import io
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys

from benches.binaries import bench_binary
from benches.compare.lib.figures import number, plain, with_unit
from tests.system import ROOT
from tests.system.lib.disks import disk_queue

SIZES = [4 << 10, 8 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20]
TARGET = 0.9
SNAPSHOT_MIB = 256
SECTIONS = ("latency", "methods", "efficiency", "forms", "snapshot", "read")
PERCENTILES = (50, 99, 99.9)
# A batch of this length holds at least this many writes of 100 bytes, with their paths and headers.
BATCH, BATCH_WRITES = 64 << 10, 256
# The jobs of append-written.fio that commit as a server may.
METHODS = {"ring-dsync": "io_uring with DSYNC", "dsync": "blocking write with DSYNC", "fdatasync": "blocking write, then fdatasync"}
IO_URING_SETUP = 425


def name_of(size):
    return f"{size >> 20} MiB" if size >= 1 << 20 else f"{size >> 10} KiB"


def file_size(size):
    """Returns the size of a prepared file or segment, enough for a few seconds of writes."""
    return 1 << 30 if size >= 256 << 10 else 256 << 20


def milliseconds(seconds):
    return f"{round(seconds * 1000)}ms"


def on_written(size):
    """The options of a job that uses the shared file, in blocks of this size."""
    return {"filename": "written", "unlink": 0, "bs": size, "size": file_size(size)}


def has_io_uring():
    ring = ctypes.CDLL(None).syscall(IO_URING_SETUP, 1, ctypes.create_string_buffer(120))
    if ring >= 0:
        os.close(ring)
    return ring >= 0


class Bench:
    def __init__(self, args):
        self.folder = os.path.abspath(args.folder)
        self.seconds, self.tables = args.seconds, []
        os.makedirs(self.folder, exist_ok=True)
        self.chrt = ["chrt", "-f", "50"]
        if subprocess.run(self.chrt + ["true"], capture_output=True).returncode != 0:
            self.chrt = []
        self.binary = None

    def path(self, name):
        return os.path.join(self.folder, name)

    def show(self, title, header, rows):
        self.tables.append((title, header, rows))
        print(f"\n{title}\n{plain(header, rows)}", flush=True)

    def prepare(self):
        """Builds the log's benchmark, and writes every block of a file that the runs of fio share."""
        free = shutil.disk_usage(self.folder).free
        if free < 8 << 30:
            sys.exit(f"fio-profiles/run: 8 GiB are needed in {self.folder}, {free >> 30} are free")
        self.binary = bench_binary("log", "ZOO_LOG_BENCH")
        subprocess.run(
            ["dd", "if=/dev/zero", f"of={self.path('written')}", "bs=1M", "count=1024", "oflag=direct", "conv=fsync", "status=none"],
            check=True,
        )

    def fio(self, profile, **jobs):
        """Runs these jobs of a profile, each with its changed options. Returns their results by name."""
        # A job file has no defaults for variables, and it overrides the command line. So fio gets a changed copy.
        config, text = configparser.ConfigParser(interpolation=None, allow_no_value=True), io.StringIO()
        config.read(os.path.join(ROOT, "fio-profiles", profile))
        config.read_dict({"global": {"runtime": milliseconds(self.seconds)}, **jobs})
        config.write(text, space_around_delimiters=False)
        command = [*self.chrt, "fio", "--output-format=json", *(f"--section={name}" for name in jobs), "-"]
        run = subprocess.run(command, input=text.getvalue(), cwd=self.folder, capture_output=True, text=True)
        if run.returncode != 0:
            sys.exit(f"fio-profiles/run: fio {profile} {' '.join(jobs)} failed:\n{run.stdout}{run.stderr}")
        # fio may print notes before the JSON.
        return {job["jobname"]: job for job in json.loads(run.stdout[run.stdout.index("{") :])["jobs"]}

    def appends(self, profile, section, size):
        return self.fio(profile, **{section: on_written(size)})[section]["write"]["iops"]

    def written(self, section, size):
        """Rate, and median microseconds of one durable append."""
        job = self.fio("append-written.fio", **{section: on_written(size)})[section]
        sync = job["sync"]["lat_ns"].get("percentile", {}).get("50.000000", 0)
        return job["write"]["iops"], (job["write"]["clat_ns"]["percentile"]["50.000000"] + sync) / 1000

    def reserved(self, section, size):
        return self.fio("append-reserved.fio", **{section: {"bs": size, "size": "4g"}})[section]["write"]["iops"]

    def ours(self, *arguments):
        folder = self.path("ours")
        shutil.rmtree(folder, ignore_errors=True)
        command = self.chrt + [self.binary, *map(str, arguments), "--folder", folder, "--seconds", str(self.seconds)]
        run = subprocess.run(command, capture_output=True, text=True)
        shutil.rmtree(folder, ignore_errors=True)
        if run.returncode != 0:
            sys.exit(f"fio-profiles/run: {' '.join(command)} failed:\n{run.stdout}{run.stderr}")
        return json.loads(run.stdout)

    def disk_says(self, name):
        queue = disk_queue(self.folder)
        return (queue / name).read_text().strip() if queue and (queue / name).exists() else "?"

    def method_of_server(self):
        """The key in METHODS of a small commit on this disk. It repeats the rule of `Durability::of_device`."""
        if self.disk_says("fua") != "1" and self.disk_says("write_cache") != "write through":
            return "fdatasync"
        return "ring-dsync" if has_io_uring() else "dsync"

    def machine(self):
        with open("/proc/cpuinfo") as file:
            model = next((line.split(":")[1].strip() for line in file if line.startswith("model name")), "?")
        kind = subprocess.check_output(["df", "--output=fstype", self.folder], text=True).split()[-1]
        fio = subprocess.run(["fio", "--version"], capture_output=True, text=True).stdout.strip()
        priority = "real-time priority" if self.chrt else "no real-time priority: not allowed here"
        return (
            f"{os.cpu_count()} cores ({model}), Linux {os.uname().release}, {kind}, write cache: {self.disk_says('write_cache')}, "
            f"FUA: {self.disk_says('fua')}, {fio}, {priority}, load average {os.getloadavg()[0]:.1f}"
        )


def middle(rates):
    return statistics.median(rates)


def percentile(writes, percent):
    """Formats a percentile of a job's writes, unless they are too few to have one."""
    if writes["total_ios"] * (100 - percent) < 100:
        return "unknown"
    return with_unit(writes["clat_ns"]["percentile"][f"{percent:f}"] / 1000, "us")


def latency(bench, rounds):
    """Shows the latency of durable appends. Returns what a server can expect from this disk, in one line."""
    # Percentiles cannot be added or averaged. So this is one long run with DSYNC, where an append is a single call.
    runtime = milliseconds(3 * rounds * bench.seconds)
    found = {size: bench.fio("append-written.fio", dsync={"bs": size, "runtime": runtime})["dsync"]["write"] for size in (4096, BATCH)}
    rows = [
        [name_of(size), f"{writes['iops']:,.0f} /s", *(percentile(writes, each) for each in PERCENTILES)] for size, writes in found.items()
    ]
    bench.show("Latency of one durable append by fio", ["Append", "Rate", *(f"p{each}" for each in PERCENTILES)], rows)
    if any("unknown" in row for row in rows):
        print("There were too few appends for some percentiles: raise --seconds.")
    _, lone, p50, p99, p999 = rows[0]
    return (
        f"Expect from this disk a commit latency of {p50} (p99 {p99}, p99.9 {p999}), and a write rate of up to {lone} "
        f"for a single writer, or {number(found[BATCH]['iops'] * BATCH_WRITES)} /s in batches of {BATCH_WRITES}, "
        "before the costs of CPU and network."
    )


def methods(bench, rounds):
    """Shows the mean time of a commit with each method. fio times a write and its fdatasync apart, so there are no percentiles."""
    sizes, used = (4096, BATCH), bench.method_of_server()
    rates = {job: {size: [] for size in sizes} for job in METHODS if job != "ring-dsync" or has_io_uring()}
    for _, size, job in itertools.product(range(rounds), sizes, rates):
        rates[job][size].append(bench.fio("append-written.fio", **{job: {"bs": size}})[job]["write"]["iops"])

    def time(job, size):
        return with_unit(1e6 / middle(rates[job][size]), "us") if job in rates else "not available"

    rows = [[name, *(time(job, size) for size in sizes), "yes" if job == used else "no"] for job, name in METHODS.items()]
    bench.show("Mean time of one commit by fio", ["Method", *map(name_of, sizes), "The server uses it here"], rows)
    return rates


def efficiency(bench, rounds):
    names = ("fdatasync", "dsync", "ours", "lone")
    rates = {size: {name: [] for name in names} for size in SIZES}
    times = {size: {name: [] for name in names} for size in SIZES}
    form = None
    for turn in range(rounds):
        # Reverse the order of the sizes in every other round, so that drift affects all sizes equally.
        for size in SIZES if turn % 2 == 0 else reversed(SIZES):

            def note(name, rate, time):
                rates[size][name].append(rate)
                times[size][name].append(time)

            def ours(name, *arguments):
                measured = bench.ours("append", "--frame", size, *arguments)
                note(name, measured["frames_per_second"], measured["us_p50"])
                return measured["durability"]

            prepared = ("--prepared", "--segment", file_size(size))
            note("fdatasync", *bench.written("fdatasync", size))
            form = ours("ours", *prepared)
            note("dsync", *bench.written("dsync", size))
            ours("lone", *prepared, "--ahead", 0)
    rows, short = [], []
    busy = os.getloadavg()[0] > os.cpu_count()
    for size in SIZES:
        of = rates[size]
        best = max(("fdatasync", "dsync"), key=lambda name: middle(of[name]))
        quickest = min(middle(times[size][name]) for name in ("fdatasync", "dsync"))

        def ratio(name):
            return middle(of[name]) / middle(of[best])

        each = sorted(ours / fio for ours, fio in zip(of["ours"], of[best]))
        spread = f" ({each[0]:.2f} to {each[-1]:.2f})" if rounds > 1 else ""
        by_times = quickest / middle(times[size]["ours"])
        rows.append(
            [
                name_of(size),
                *(f"{middle(of[name]):,.0f} /s" for name in names[:3]),
                f"{ratio('ours'):.2f}{spread}",
                *(f"{value:.2f}" for value in (by_times, ratio("lone"))),
            ]
        )
        if (by_times if busy else ratio("ours")) < TARGET:
            short.append(name_of(size))
    bench.show(
        "Log efficiency: our durable appends divided by fio's",
        ["Frame", "fio: write, fdatasync", "fio: DSYNC", "Ours", "Ratio", "By median times", "A lone writer"],
        rows,
    )
    print(f"The log writes with {form}." + (" The machine is busy: the target applies to the median times." if busy else ""))
    return {"rates": rates, "median_us": times}, short


def forms(bench, rounds):
    columns = [
        ("written, fdatasync", lambda size: bench.appends("append-written.fio", "fdatasync", size)),
        ("written, DSYNC", lambda size: bench.appends("append-written.fio", "dsync", size)),
        ("ring: fdatasync", lambda size: bench.appends("append-written.fio", "ring-fdatasync", size)),
        ("ring: DSYNC", lambda size: bench.appends("append-written.fio", "ring-dsync", size)),
        ("reserved only, fdatasync", lambda size: bench.reserved("fdatasync", size)),
        ("reserved only, DSYNC", lambda size: bench.reserved("dsync", size)),
    ]
    rates = {size: {name: [] for name, _ in columns} for size in SIZES}
    for _ in range(rounds):
        for size in SIZES:
            for name, run in columns:
                rates[size][name].append(run(size))
    bench.show(
        "Microseconds for one durable append by fio",
        ["Append", *(name for name, _ in columns)],
        [[name_of(size), *(f"{1e6 / middle(rates[size][name]):,.0f}" for name, _ in columns)] for size in SIZES],
    )
    return rates


def snapshot(bench, rounds):
    names = ("fio alone", "fio beside", "ours alone", "ours beside")
    rates = {name: [] for name in names}
    for _ in range(rounds):
        rates["fio alone"].append(bench.appends("append-written.fio", "fdatasync", 4096))
        rates["fio beside"].append(
            bench.fio("snapshot-beside-log.fio", log=on_written(4096), snapshot={"size": SNAPSHOT_MIB << 20})["log"]["write"]["iops"]
        )
        rates["ours alone"].append(bench.ours("append", "--frame", 4096)["frames_per_second"])
        beside = bench.ours("append", "--frame", 4096, "--snapshot-mib", SNAPSHOT_MIB)
        rates["ours beside"].append(beside["frames_per_second"])
    rows = []
    for who in ("fio", "ours"):
        alone, beside = middle(rates[f"{who} alone"]), middle(rates[f"{who} beside"])
        rows.append([who, f"{alone:,.0f} /s", f"{beside:,.0f} /s", f"{beside / alone:.2f}"])
    bench.show("Durable appends of 4 KiB beside a snapshot", ["Writer", "Alone", "Beside a snapshot", "Ratio"], rows)
    return rates


def read(bench, rounds):
    rates = {"fio": [], "ours": []}
    for _ in range(rounds):
        rates["fio"].append(bench.fio("recovery-read.fio", read=on_written(1 << 20) | {"size": "256m"})["read"]["read"]["bw_bytes"])
        rates["ours"].append(bench.ours("read")["bytes_per_second"])
    fio, ours = middle(rates["fio"]), middle(rates["ours"])
    bench.show(
        "Recovery's reads, 1 MiB at a time with O_DIRECT",
        ["fio", "Ours", "Ratio"],
        [[f"{fio / 1e6:,.0f} MB/s", f"{ours / 1e6:,.0f} MB/s", f"{ours / fio:.2f}"]],
    )
    return rates


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--folder", default=os.path.join(ROOT, "target", "fio-profiles"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="a run")
    parser.add_argument("--only", choices=SECTIONS, action="append")
    args = parser.parse_args()
    if not shutil.which("fio"):
        subprocess.run([os.path.join(ROOT, "tests/system/lib/setup"), "--bench"], check=True)
    bench = Bench(args)
    print(bench.machine(), flush=True)
    result, short = {"machine": bench.machine(), "tables": bench.tables}, []
    sections = args.only or SECTIONS
    try:
        if "latency" in sections:
            result["expectation"] = latency(bench, args.rounds)
            print(f"\n{result['expectation']}", flush=True)
        if "methods" in sections:
            result["methods"] = methods(bench, args.rounds)
        if set(sections) - {"latency", "methods"}:
            bench.prepare()
        if "efficiency" in sections:
            result["efficiency"], short = efficiency(bench, args.rounds)
        for name, section in (("forms", forms), ("snapshot", snapshot), ("read", read)):
            if name in sections:
                result[name] = section(bench, args.rounds)
    finally:
        if os.path.exists(bench.path("written")):
            os.remove(bench.path("written"))
    with open(bench.path("result.json"), "w") as file:
        json.dump(result, file, indent=1)
    print(f"\nEvery round's figures: {bench.path('result.json')}")
    if short:
        sys.exit(f"log efficiency below {TARGET} at {', '.join(short)}")


if __name__ == "__main__":
    main()
