"""Checks that our server recovers the same state from Apache's data folders as Apache itself.

    tests/py takeover                                   a quick set: less than a minute
    tests/py takeover --all                             every case with every release
    tests/py takeover --releases 3.6,3.9 --cases torn   these releases, the cases whose names contain this word
    tests/py takeover --kills 50                        50 more kills at random times, reusing the folders
    tests/py takeover --other 3.9                       another Apache release replaces our server, to validate the
    tests
    tests/py takeover --long                            also a folder with 1,000,000 znodes

For each case and release, Apache writes the folder and is killed. The same release then starts on one copy, and
`zoo-server run zoo.cfg` on another. Both must refuse to start, or agree on all znodes (data, stat, ACL), the digest,
the sessions and the last zxid. Our server must not change any content, name, mode or time below `version-2`. The exit
code is 1 if anything differs. `ZOO_SERVER` names the binary, and tests/py takeover.releases fetches Apache releases.
"""

import argparse
import hashlib
import os
import random
import shutil
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext

from tests.takeover.apache import chosen_releases, version_of
from tests.takeover.folders import CASES, busy_again, make_base, without_logs_of_the_server
from tests.takeover.oracle import OWN_FAULT, Refusal, copy_folder, differences, outcome, shown

AT_A_TIME = 2
# The quick set runs these cases with every release, and its other cases only with the newest.
EVERYWHERE = ("every_kind_of_znode",)


class Bases:
    """Caches the folders as the kill left them, so that cases with the same base share one."""

    def __init__(self, place, seed):
        self.place, self.seed, self.made, self.lock = place, seed, {}, threading.Lock()

    def copy(self, case, release, target):
        key = (release, case.base, case.separate_log, tuple(sorted(case.config.items())))
        with self.lock:
            lock, folder = self.made.setdefault(key, (threading.Lock(), os.path.join(self.place, f"base-{len(self.made)}")))
        with lock:
            if not os.path.exists(folder):
                make_base(case, release, f"{folder}-new", random.Random(f"{self.seed}/{key}"))
                without_logs_of_the_server(f"{folder}-new")
                os.rename(f"{folder}-new", folder)
        copy_folder(folder, target)


def fingerprint(folder):
    """Everything below each `version-2`: names, kinds, owners, modes, times, and the bytes."""
    found = {}
    for parent, folders, names in os.walk(folder, followlinks=True):
        if "version-2" not in os.path.relpath(parent, folder).split(os.sep):
            continue
        for path in [parent, *(os.path.join(parent, name) for name in names)]:
            info = os.lstat(path)
            content = b""
            if os.path.isfile(path):
                with open(path, "rb") as file:
                    content = hashlib.file_digest(file, "sha256").digest()
            found[os.path.relpath(path, folder)] = (info.st_mode, info.st_uid, info.st_gid, info.st_size, info.st_mtime_ns, content)
    return found


def changes(before, after):
    return [f"{path} was {'changed' if path in before and path in after else 'removed' if path in before else 'added'}"
            for path in sorted(set(before) | set(after)) if before.get(path) != after.get(path)]


@contextmanager
def log_on_another_file_system(folder):
    """Moves `folder`/log to another file system and leaves a symbolic link."""
    others = [place for place in ("/dev/shm", "/var/tmp") if os.stat(place).st_dev != os.stat(folder).st_dev]
    with tempfile.TemporaryDirectory(prefix="zoo-import-", dir=others[0]) as place:
        log = os.path.join(folder, "log")
        os.symlink(shutil.move(log, place), log)
        yield


def judge(case, release, other, made, place):
    """Returns (result for the table, lines that describe the failures)."""
    copy = os.path.join(place, "other")
    copy_folder(made, copy)
    with log_on_another_file_system(copy) if case.other_file_system else nullcontext():
        before = fingerprint(copy)
        found = outcome(other, copy, case.config, user=case.user)
        wrong = changes(before, fingerprint(copy)) if other == "zoo" else []
    shutil.rmtree(copy)
    due = by_apache(case, release, made, place)
    if isinstance(due, Refusal) and isinstance(found, Refusal):
        return f"both refuse. Apache: {due.reason} | the other: {found.reason}", wrong
    if isinstance(found, Refusal) and case.may_refuse:
        return f"refused: {found.reason} | Apache serves {due}", wrong
    result = str(due)
    if isinstance(due, Refusal) and case.repair:
        result = f"served, Apache refuses: {due.reason}"
        due = by_apache(case, release, made, place, case.repair)
    if isinstance(due, Refusal) and OWN_FAULT in due.reason:
        return f"served {found}, Apache refuses its own folder: {due.reason}", wrong
    lines = differences(due, found)
    if case.loses_deletes and version_of(release) <= (3, 9, 3):
        # These releases ignore such a create. Our server applies its ACL, as later releases do (ZOOKEEPER-4846).
        acls = [line for line in lines if ": its ACL is " in line]
        lines = [line for line in lines if line not in acls]
        result += f"; {len(acls)} ACLs differ (ZOOKEEPER-4846)" if acls else ""
    wrong += lines
    if isinstance(found, Refusal):
        wrong.append(f"the end of its log:\n{found.log}")
    return result, wrong


def by_apache(case, release, made, place, repair=None):
    copy = os.path.join(place, "apache")
    copy_folder(made, copy)
    if repair:
        repair(copy)
    try:
        return outcome(release, copy, case.config, user=case.user)
    finally:
        shutil.rmtree(copy)


class Table:
    """Prints each result when it arrives, and all of them again at the end."""

    def __init__(self):
        self.lines, self.failed = [], 0

    def add(self, release, name, begin, result, wrong):
        self.failed += bool(wrong)
        self.lines.append(f"TABLE import {release:7} {name:30} {'same' if not wrong else 'FAILED' if result == 'failed' else 'DIFFERS':8} {result} ({time.monotonic() - begin:.0f} s)")
        print(self.lines[-1].removeprefix("TABLE ") + (f"\n{shown(wrong)}" if wrong else ""), flush=True)


def run_case(case, release, bases, options, table):
    begin = time.monotonic()
    place = os.path.join(bases.place, f"{case.name}-{release}")
    made = os.path.join(place, "made")
    try:
        os.mkdir(place)
        bases.copy(case, release, made)
        case.change(made, random.Random(f"{options.seed}/{release}/{case.name}"))
        result, wrong = judge(case, release, options.other, made, place)
    except Exception:  # the other cases still run
        result, wrong = "failed", [traceback.format_exc()]
    table.add(release, case.name, begin, result, wrong)
    discard(place, made, wrong, options)


def discard(place, made, wrong, options):
    if wrong and options.keep and os.path.isdir(made):
        kept = tempfile.mkdtemp(prefix="zoo-import-kept-", dir=os.environ.get("ZOO_TEST_TMP"))
        shutil.move(made, kept)
        print(f"    the folder is kept in {kept}/made", flush=True)
    shutil.rmtree(place, ignore_errors=True)


def run_kills(release, bases, options, table):
    """Kills Apache repeatedly on one folder. Each time, both servers must recover the same state."""
    case, rng = CASES["killed_under_load"], random.Random(f"{options.seed}/{release}/kills")
    place = os.path.join(bases.place, f"kills-{release}")
    made = os.path.join(place, "made")
    wrong = []
    try:
        os.mkdir(place)
        bases.copy(case, release, made)
        for number in range(options.kills):
            begin = time.monotonic()
            busy_again(release, made, case.config, rng)
            without_logs_of_the_server(made)
            result, wrong = judge(case, release, options.other, made, place)
            table.add(release, f"kill {number + 1}", begin, result, wrong)
            if wrong:
                break
    except Exception:
        wrong = [traceback.format_exc()]
        table.add(release, "kills", time.monotonic(), "failed", wrong)
    discard(place, made, wrong, options)


def chosen_cases(options, there):
    """Lists (case, release) pairs, grouped by their base."""
    for release in there:
        for case in sorted(CASES.values(), key=lambda case: (case.base, case.separate_log, str(case.config))):
            wanted = any(word in case.name for word in options.cases.split(",")) if options.cases else (
                (options.long or not case.long) and (options.all or case.quick and release == there[-1] or case.name in EVERYWHERE))
            if wanted and version_of(release) >= case.since:
                yield case, release


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--releases", help="Apache releases, as in 3.8,3.9 (default: all installed)")
    parser.add_argument("--cases", help="only the cases whose names contain one of these words")
    parser.add_argument("--kills", type=int, default=0, metavar="N", help="the number of extra kills at random times, per release")
    parser.add_argument("--all", action="store_true", help="every case with every release")
    parser.add_argument("--long", action="store_true", help="also the cases that take minutes")
    parser.add_argument("--other", default="zoo", help="what is compared with Apache: zoo, or a release")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--keep", action="store_true", help="keep the folders of cases that differ")
    parser.add_argument("--list", action="store_true")
    return parser.parse_args()


def main():
    options = arguments()
    if options.list:
        for case in CASES.values():
            print(f"{case.name:30} {'(--long) ' if case.long else ''}{case.about}")
        return 0
    there = chosen_releases(options.releases)
    if options.other != "zoo":
        options.other = chosen_releases(options.other)[0]
    print(f"releases {', '.join(there)}; seed {options.seed}", flush=True)
    table, begin = Table(), time.monotonic()
    place = tempfile.mkdtemp(prefix="zoo-import-", dir=os.environ.get("ZOO_TEST_TMP"))
    os.chmod(place, 0o755)
    bases = Bases(place, options.seed)
    try:
        with ThreadPoolExecutor(AT_A_TIME) as pool:
            due = [pool.submit(run_kills, release, bases, options, table) for release in there if options.kills]
            due += [pool.submit(run_case, case, release, bases, options, table) for case, release in chosen_cases(options, there)]
            for each in due:
                each.result()
    finally:
        shutil.rmtree(place, ignore_errors=True)
    print("\n".join(sorted(table.lines)))
    print(f"FIGURE import: {len(table.lines) - table.failed} passed, {table.failed} failed, {time.monotonic() - begin:.0f} s")
    return 1 if table.failed or not table.lines else 0


if __name__ == "__main__":
    sys.exit(main())
