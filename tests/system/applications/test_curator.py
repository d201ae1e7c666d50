"""Curator's published tests of its framework and recipes. A stand-in in java/curator/ starts their servers as processes.

All tests run on our server, and those that fail there run on Apache's. None of them may pass, except for `DIFFERENCES`.
ZOO_TEST_KINDS=A runs all tests on Apache's server instead. ZOO_CURATOR_TESTS=REGEX chooses tests by CLASS#METHOD.
"""

import itertools
import os
import re
from collections import Counter

from tests.system.applications.driver import MARKS
from tests.system.applications.driver.site import JAVA, Site
from tests.system.applications.driver.trial import kind_of
from tests.system.lib import maven
from tests.system.lib.servers import APACHE_MAIN, JVM_FLAGS, Server, private_network, zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = MARKS

VERSION = "5.9.0"
JARS = [
    *(f"org.apache.curator:curator-{part}:{VERSION}{jar}" for part in ("framework", "recipes") for jar in ("", ":tests")),
    f"org.apache.curator:curator-test:{VERSION}",
    "org.apache.zookeeper:zookeeper:3.9.6",
    "org.junit.jupiter:junit-jupiter-engine:5.6.2",
    "org.junit.platform:junit-platform-launcher:1.6.2",
    "org.assertj:assertj-core:3.23.1",
    "org.awaitility:awaitility:4.1.1",
    "org.apache.commons:commons-math:2.2",
    "com.fasterxml.jackson.dataformat:jackson-dataformat-yaml:2.18.1",
    "org.slf4j:slf4j-api:2.0.13",
    "org.slf4j:slf4j-simple:2.0.13",
]
QUIET = "-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper=error"  # leaked clients try to reconnect forever
JVMS = 8  # the tests mostly sleep
TRIES = 3  # as in Curator's own build, because many tests race with their timers
PASSED_MIN = 500  # a broken stand-in would fail alike on both servers
LEFT_OUT = "TestLeaderSelectorEdges#"  # it plugs a Java class of its own into the server
# The tests that may pass only on Apache's server, and why.
DIFFERENCES = {}


def short(test):
    return test.rpartition(".")[2]


class Suite:
    def __init__(self, site, data_folder, note_repeat):
        self.site, self.note_repeat = site, note_repeat
        self.flags = [QUIET, f"-Djava.io.tmpdir={data_folder}"]
        self.faults = []
        self.jars = maven.class_path(*JARS, without=["ch.qos.logback:*"])
        site.run("javac", ["javac", "-proc:none", "-cp", self.jars, "-d", "classes", *JAVA.glob("curator/*.java")])
        site.run("list", site.java(self.jars, "CuratorSuite", "list.txt"))
        self.tests = [test for test in (site.folder / "list.txt").read_text().split() if LEFT_OUT not in test]

    def apache_command(self):
        """Each test starts a JVM. An archive of the loaded classes makes that cheaper."""
        archive = self.site.folder / "apache.jsa"
        with Server(kind_of("A"), jvm_flags=[*JVM_FLAGS, f"-XX:ArchiveClassesAtExit={archive}"]) as server:
            server.check_healthy()
            server.stop()
        flags = [f"-XX:SharedArchiveFile={archive}", f"-Djdk.net.hosts.file={self.site.folder}/hosts"]
        return ["java", *JVM_FLAGS, *flags, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", server.class_path, APACHE_MAIN]

    def run(self, kind, tests):
        """Maps each test to its last outcome."""
        command = [zoo_binary(), "run"] if kind == "zoo" else self.apache_command()
        outcomes = dict.fromkeys(tests, "failed")
        for attempt in range(1, TRIES + 1):
            left, done = [test for test in tests if outcomes[test] == "failed"], 0
            for name, group in self.run_classes(f"{kind}-{attempt}", command, left):
                if kind == "zoo":
                    self.faults += [f"{name}.log: {line}" for line in re.findall("(?:SERVER FAULT|panicked).*", self.site.log(name))]
                lines = (line.split("\t") for line in (self.site.folder / f"{name}.txt").read_text().splitlines())
                results = {test: result for test, *result in lines}
                print(f"{(done := done + len(group))}/{len(left)} {name}", flush=True)
                for test in group:
                    outcomes[test], error = results.get(test, ("failed", "it has not run"))
                    if outcomes[test] == "failed":
                        print(f"    {short(test)}: {error[:200]}", flush=True)
                    elif attempt > 1:
                        self.note_repeat(f"{short(test)} took {attempt} tries on {kind}")
        print(f"{kind}: {len(tests)} tests: {dict(Counter(outcomes.values()))}", flush=True)
        return outcomes

    def run_classes(self, label, command, tests):
        """Yields the name and the tests of each JVM that has ended. Each class needs its own, because it leaves properties set."""
        site, running = self.site, {}
        environment = os.environ | {"SERVER_COMMAND": "\n".join(command)}
        waiting = sorted((list(group) for _, group in itertools.groupby(tests, lambda test: test.partition("#")[0])), key=len)
        while waiting or running:
            while waiting and len(running) < JVMS:
                group = waiting.pop()
                name = f"{label}-{group[0].partition('#')[0].removeprefix('org.apache.curator.framework.')}"
                running[name] = group
                with private_network():  # no other JVM can take the port of a stopped server
                    site.start(name, site.java(self.jars, "CuratorSuite", f"{name}.txt", *group, flags=self.flags), env=environment)
            for name in wait_for("a class ends", lambda: [each for each in running if site.processes[each].poll() is not None], 1800, 0.25):
                site.stop(name)  # for the servers that it has left behind
                yield name, running.pop(name)


def test_curator(cleanup, tmp_path, mount, note_repeat):
    print(f"\nthe logs are in {tmp_path}", flush=True)
    data_folder = mount("tmpfs", 4000)  # the tests do not wait for a member whose disk is busy
    site = Site(tmp_path)
    cleanup.callback(site.close)
    suite = Suite(site, data_folder, note_repeat)
    chosen = os.environ.get("ZOO_CURATOR_TESTS", "")
    kind = "apache" if os.environ.get("ZOO_TEST_KINDS") == "A" else "zoo"
    tests = [test for test in suite.tests if re.search(chosen, test)]
    assert tests, "no test matches ZOO_CURATOR_TESTS"
    outcomes = suite.run(kind, tests)
    assert not suite.faults
    if kind == "zoo" and (failed := [test for test, outcome in outcomes.items() if outcome == "failed"]):
        worse = {short(test) for test, outcome in suite.run("apache", failed).items() if outcome != "failed"}
        print(f"{len(failed) - len(worse)} fail on both servers, and {len(worse)} only on ours: {sorted(worse)}")
        assert not worse - DIFFERENCES.keys()
    assert Counter(outcomes.values())["passed"] >= (min(1, len(outcomes)) if chosen else PASSED_MIN)
