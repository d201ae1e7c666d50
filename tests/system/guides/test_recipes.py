"""Each recipe works on after a lost session, and after the leader is killed."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.wait import wait_for

RECIPES = Path(ROOT, "src/guide/develop/recipes")
pytestmark = pytest.mark.system


class Program:
    def __init__(self, process, output):
        self.process, self.output = process, output

    def lines(self):
        assert self.process.poll() is None, "the program has ended"
        return self.output.read_text().split("\n")[:-1]

    def numbers(self):
        return [int(word) for line in self.lines() for word in line.split() if word.isdigit()]

    def shows(self, *last):
        wait_for(lambda: f"{self.lines()} ends with {last}", lambda: tuple(self.lines()[-len(last) :]) == last)

    def next_number(self):
        count = len(self.numbers())
        return wait_for("the program prints a number", lambda: self.numbers()[count:])[0]


class Scene:
    """The programs know only the leader and a stopped member. So the leader's death always costs them their connection."""

    def __init__(self, ensemble, command, cleanup, folder):
        self.ensemble, self.command, self.cleanup, self.folder = ensemble, command, cleanup, folder
        self.leader = ensemble.start()
        self.spare = self.leader % 3 + 1
        ensemble.stop(self.spare)
        self.servers = f"{ensemble[self.leader].address},{ensemble[self.spare].address}"
        self.count = 0

    def start(self, recipe, *arguments):
        self.count += 1
        output = self.folder / f"{recipe}-{self.count}"
        with output.open("w") as file:
            process = subprocess.Popen([*self.command(recipe), *arguments], stdout=file, env=os.environ | {"ZOO_CONNECT": self.servers})
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return Program(process, output)

    def shell(self, *words):
        zoo_server("shell", "--wait-for-connection", "--server", self.servers, *words, check=True)

    def wait_sessions(self, count):
        wait_for(f"{count} sessions exist", lambda: self.ensemble[self.leader].figures().get("zk_global_sessions") == str(count))

    @contextlib.contextmanager
    def expired(self, program):
        """Within the block, the program is frozen and its session has expired."""
        self.wait_sessions(self.count)
        program.process.send_signal(signal.SIGSTOP)
        self.wait_sessions(self.count - 1)
        yield
        program.process.send_signal(signal.SIGCONT)

    def kill_leader(self):
        self.ensemble.kill(self.ensemble.start([self.spare]))
        self.leader = self.ensemble.wait_settled()


@pytest.fixture(scope="module", params=[pytest.param("python", marks=pytest.mark.kazoo), pytest.param("rust", marks=pytest.mark.cargo)])
def command(request):
    if request.param == "python":
        return lambda recipe: [sys.executable, RECIPES / f"{recipe}.py"]
    subprocess.check_call(["cargo", "build", "--locked", "-q", "--examples", "--target-dir", "target"], cwd=ROOT)
    return lambda recipe: [Path(ROOT, "target/debug/examples", recipe)]


@pytest.fixture
def scene(command, new_ensemble, cleanup, tmp_path):
    return Scene(new_ensemble(config={"maxSessionTimeout": 6000}), command, cleanup, tmp_path)


def test_the_pages_show_the_programs():
    """They have copies, because GitHub does not expand mdBook's includes."""
    programs = [file for file in RECIPES.iterdir() if file.suffix in (".py", ".rs")]
    assert len(programs) == 10
    for file in programs:
        assert file.read_text().count("\n") <= 60, file
        assert f"\n{file.read_text()}```\n" in file.with_suffix(".md").read_text(), f"copy {file.name} into its page"


@pytest.mark.full
def test_each_program_waits_for_a_quorum_at_its_start(scene):
    scene.ensemble.kill(scene.leader)
    worker, balancer, reader = scene.start("membership", "a"), scene.start("balancing"), scene.start("configuration")
    holder, candidate = scene.start("lock"), scene.start("election")
    # By default, kazoo gives up after 15 s, and a request in Rust after the session timeout.
    with pytest.raises(subprocess.TimeoutExpired):
        candidate.process.wait(timeout=25)
    scene.ensemble.start([scene.leader])
    worker.shows("workers: a")
    balancer.shows("request to a")
    reader.shows("color: default")
    holder.next_number()
    candidate.next_number()


def test_configuration(scene):
    reader = scene.start("configuration")
    reader.shows("color: default")
    scene.shell("create", "/color", "blue")
    reader.shows("color: blue")
    with scene.expired(reader):
        scene.shell("set", "/color", "green")
    reader.shows("color: green")
    scene.kill_leader()
    scene.shell("set", "/color", "red")
    reader.shows("color: red")
    scene.shell("delete", "/color")
    reader.shows("color: default")


def test_membership(scene):
    a, b = scene.start("membership", "a"), scene.start("membership", "b")
    b.shows("workers: a b")
    with scene.expired(a):
        b.shows("workers: b")
    b.shows("workers: a b")
    scene.kill_leader()
    for worker in a, b, scene.start("membership", "c"):
        worker.shows("workers: a b c")


def delete_holder(client):
    """Returns whether the lock had a holder. That program works on, so only its `check` can stop its write."""
    queue = sorted(client.children("/locks/counter"), key=lambda name: name[-10:])
    return queue and client.delete(f"/locks/counter/{queue[0]}") == OK


def test_lock(scene):
    a, b = scene.start("lock"), scene.start("lock")
    a.next_number()
    with Client(scene.ensemble[scene.leader]) as client:
        for _ in range(3):
            b.next_number()
            wait_for("the holder loses the lock", lambda: delete_holder(client))
    with scene.expired(a):
        taken = b.next_number()
    wait_for("`a` has the lock again", lambda: max(a.numbers()) > taken)
    scene.kill_leader()
    assert a.next_number() < b.next_number()
    numbers = a.numbers() + b.numbers()
    assert len(numbers) == len(set(numbers))


def test_election(scene):
    a = scene.start("election")
    first = a.next_number()
    b = scene.start("election")
    b.shows("standing by")
    assert a.next_number() == a.next_number() == first and not b.numbers()
    with scene.expired(a):
        second = b.next_number()
    a.shows("standing by")
    scene.kill_leader()
    assert b.next_number() == second and set(a.numbers()) == {first}
    b.process.kill()
    assert first < second < a.next_number()


def test_balancing(scene):
    balancer = scene.start("balancing")
    balancer.shows("no workers")
    scene.start("membership", "a")
    balancer.shows("request to a")
    with scene.expired(balancer):
        scene.shell("create", "/workers/b")
    balancer.shows("request to a", "request to b", "request to a")
    scene.kill_leader()
    scene.shell("delete", "/workers/b")
    balancer.shows("request to a", "request to a")
