"""Compares zoo-server with Apache ZooKeeper and etcd on this machine, and writes one HTML report.

    benches/compare/run                          all parts; about 100 minutes
    benches/compare/run --folder /mnt/nvme/b     with all data on that disk, which needs 25 GiB
    benches/compare/run --only large             runs one part, and keeps the last results of the others
    benches/compare/run --quick                  a smoke test of 6 minutes, whose figures mean nothing

It installs and builds what is missing. It runs the etcd on PATH, or else Debian's. The report is target/compare/report.html.
The exit code is 1 if something could not be measured; the report then says what. Only root can measure the pause after a
dead machine, and the capped volume.
"""

import argparse
import json
import os
import resource
import shutil
import sys
import tempfile

from benches.binaries import bench_binary
from benches.compare.lib import machine
from benches.compare.lib.begin import set_up
from benches.compare.lib.contenders import ETCD
from benches.compare.lib.pages import RESULTS, results_folder
from benches.compare.lib.parts import PARTS, Part
from benches.compare.lib.report import Report
from benches.compare.lib.sides import server_binary
from tests.system.lib.releases import NEWEST, fetch

# The programs in benches/, and the variables that name their binaries.
BENCHES = {"etcd": "ZOO_ETCD_BENCH", "log": "ZOO_LOG_BENCH"}
FREE_GIB_MIN = 25
# 10,000 clients, and some files.
DESCRIPTORS_MIN = 11_000


def positive(kind):
    def parse(text):
        if (value := kind(text)) < 1:
            raise argparse.ArgumentTypeError("must be at least 1")
        return value

    parse.__name__ = kind.__name__
    return parse


def parse():
    parser = argparse.ArgumentParser(prog="benches/compare/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--folder", type=os.path.abspath, default=os.environ["ZOO_TEST_TMP"], help="for all data (default: target/compare/data)"
    )
    parser.add_argument("--rounds", type=positive(int), default=3, help="default: 3")
    parser.add_argument("--seconds", type=positive(int), help="of every measurement (default: up to 30, by workload)")
    parser.add_argument("--keys", type=positive(int), default=1_000_000, help="the number of znodes (default: a million)")
    parser.add_argument(
        "--only",
        action="append",
        choices=PARTS,
        help="one server, three, large values, a capped volume, CPU time or the log; may be repeated",
    )
    parser.add_argument("--quick", action="store_true", help="a smoke test")
    parser.add_argument(
        "--no-set-up",
        action="store_true",
        help=f"skip the packages and the server's build. ZOO_SERVER, {' and '.join(BENCHES.values())} may name binaries",
    )
    parser.add_argument(
        "--readme",
        action="store_true",
        help="measure nothing, but write the last results to both README files; with `--only capped`, only that section",
    )
    options = parser.parse_args()
    if options.readme and options.only not in (None, ["capped"]):
        parser.error("--readme writes all parts, or only the part `capped`")
    if options.quick:
        vars(options).update(rounds=1, seconds=2, keys=10_000)
    return options


def check_machine(folder):
    try:
        os.makedirs(folder, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError as error:
        sys.exit(f"benches/compare/run: cannot write to {folder}: {error.strerror}")
    if (free := shutil.disk_usage(folder).free >> 30) < FREE_GIB_MIN:
        sys.exit(f"benches/compare/run: {folder} has {free} GiB free, but needs {FREE_GIB_MIN}; choose another with --folder")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < DESCRIPTORS_MIN:
        sys.exit(f"benches/compare/run: a process may open only {most} files; raise `ulimit -Hn` to {DESCRIPTORS_MIN}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def saved_parts(folder):
    return {name: json.loads(file.read_text()) for name in PARTS if (file := folder / f"{name}.json").exists()}


def write_readmes(names):
    parts = saved_parts(RESULTS)
    if lacking := [name for name in names if name not in parts or not parts[name]["is_finished"]]:
        sys.exit(f"benches/compare/run: --readme lacks results; first run with --only {' --only '.join(lacking)}")
    Report({name: parts[name] for name in names}).write_readmes()


def prepare(options):
    check_machine(options.folder)
    benches = {bench: variable for bench, variable in BENCHES.items() if bench != "log" or "fio" in (options.only or PARTS)}
    set_up(not options.no_set_up, benches)
    for program in (server_binary(), ETCD):
        if not os.access(program, os.X_OK):
            sys.exit(f"benches/compare/run: cannot run {program}; omit --no-set-up, and unset ZOO_SERVER")
    for bench, variable in benches.items():
        os.environ[variable] = bench_binary(bench, variable)
    os.environ |= {"ZOO_TEST_TMP": options.folder, "ZOO_APACHE_CP": fetch(NEWEST).class_path}


def main():
    options = parse()
    if options.readme:
        return write_readmes(options.only or PARTS)
    prepare(options)
    out = results_folder(options.quick)
    facts, is_complete = machine.describe(options.folder, server_binary(), ETCD), True
    for name in options.only or PARTS:
        is_complete &= Part(name, options, facts, out / f"{name}.json").run()
    report = Report(saved_parts(out))
    (out / "report.html").write_text(report.page())
    print(f"{report.text()}\n\nThe report with all plots: {out / 'report.html'}")
    return int(not is_complete)


if __name__ == "__main__":
    sys.exit(main())
