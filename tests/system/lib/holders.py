"""Runs lock holders in a separate process, and records when each believes that it holds its lock. Tests use this to
observe the previous holder of a lock.

    with Host() as host:                                    # a process; host.pause() and host.resume() stop and continue all its clients
        holder = host.hold("lock", "127.0.0.1:2181", "/locks/a", 1500)      # kazoo's Lock; see RECIPES
        holder.wait_held()                                  # now it has the lock; holder.ticket() is its session, for client.Client
        ...
        holder.believed(since=when_another_acquired_it)     # for how many seconds it still believed that it has the lock
        host.share(holder, "127.0.0.1:2182")                # a second client with the same session, and the same belief

A holder believes that it has the lock while its client is connected. For kazoo, that is until it reports SUSPENDED or
LOST. The raw client sends a ping and a read 20 times per second. Like kazoo, it stops believing after two thirds of the
session timeout without a response. However, it keeps its connection, and believes again when a response arrives. An
error or a closed connection is final.
"""

import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
import uuid
from contextlib import suppress

HELD_SECONDS_MAX = 30.0
READ_SECONDS = 0.05
GAUGE_SECONDS = 0.02
BUSY_SECONDS = 0.5  # between the writes of a busy holder
EPHEMERAL_SEQUENTIAL = 3
# The pause between two attempts of a client. It is short, so that it does not distort the measurement. kazoo keeps
# each jitter, so without any backoff the pause would dwindle to nothing.
PROMPT = {"max_tries": -1, "delay": 0.05, "backoff": 1.02, "max_jitter": 0.2, "max_delay": 0.1}


def take(client, recipe, path, lead):
    """Joins a kazoo recipe and calls `lead` once the lock is held. Returns when `lead` returns."""
    from kazoo.retry import KazooRetry

    contender = {"lock": client.Lock, "election": client.Election, "read lock": client.ReadLock, "write lock": client.WriteLock}[recipe](
        path
    )
    lock = contender.lock if recipe == "election" else contender
    # By default, kazoo backs off for up to a minute after losing connections.
    lock._retry = KazooRetry(sleep_func=client.handler.sleep_func, **PROMPT)
    if recipe == "election":
        contender.run(lead)
    else:
        with contender:
            lead()


# The recipe of a holder, and that of its successor.
RECIPES = {"lock": "lock", "election": "election", "read lock": "write lock", "write lock": "read lock", "raw": "lock"}


# --- in the test process -------------------------------------------------------------------------------


class Holder:
    """The reported state of one holder."""

    def __init__(self, number, timeout_ms):
        self.number, self.timeout_ms = number, timeout_ms
        self.held, self.over = threading.Event(), threading.Event()
        self.changes = []  # (when, whether it believes from then on)
        self.session = self.error = None
        self.last_served = None  # of a raw holder that is over: when it sent the last request that succeeded

    def learn(self, news):
        if "error" in news:
            self.error = news["error"]
            self.held.set()
        if "session" in news:
            self.session = news["session"], bytes.fromhex(news["password"])
        if "believes" in news:
            self.changes.append((news["at"], news["believes"]))
            if news["believes"]:
                self.held.set()
        if news.get("over"):
            self.last_served = news.get("last_served")
            self.over.set()

    def wait_held(self):
        if not self.held.wait(HELD_SECONDS_MAX) or self.error:
            raise RuntimeError(f"a holder does not get its lock: {self.error or 'nothing came'}")

    def ticket(self):
        """Returns the arguments that `client.Client` needs to connect to the same session."""
        return {"session": self.session[0], "password": self.session[1]}

    def believes(self):
        return bool(self.changes) and self.changes[-1][1]

    def believed(self, since):
        """Returns for how many seconds after `since` the holder believed that it held the lock."""
        ends = [when for when, _ in self.changes[1:]] + [time.monotonic()]
        return sum(max(0.0, end - max(start, since)) for (start, believes), end in zip(list(self.changes), ends) if believes)


class Host:
    """A process with holders. `wrap` changes its command, for example to run it in a network namespace."""

    def __init__(self, wrap=lambda command: command):
        self.lock = threading.Lock()  # protects the following fields and the input
        self.holders = {}
        self.lateness = []  # one for each second
        # Linux may schedule each session as one group. In the test's session, the holders would be late on a busy machine.
        self.process = subprocess.Popen(
            wrap([sys.executable, "-c", f"import {__name__}; {__name__}.main()"]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
            start_new_session=True,
        )
        threading.Thread(target=self._listen, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def _listen(self):
        for line in self.process.stdout:
            news = json.loads(line)
            if "late" in news:
                self.lateness.append(news["late"])
            else:
                self.holders[news["number"]].learn(news)

    def _tell(self, **command):
        self.process.stdin.write(json.dumps(command) + "\n")

    def hold(self, recipe, address, path, timeout_ms, **options):
        """Except for a raw holder, `address` may list servers, which it tries in turn. With `is_busy=True`, it keeps
        writing while it has the lock. `tls` has kazoo's options for TLS."""
        return self._add(recipe=recipe, address=address, path=path, timeout_ms=timeout_ms, **options)

    def share(self, holder, address):
        """Moves the holder's session to a new raw client, which also reads and pings."""
        session, password = holder.session
        return self._add(
            recipe="raw", address=address, path=None, timeout_ms=holder.timeout_ms, session={"session": session, "password": password.hex()}
        )

    def _add(self, timeout_ms, **command):
        with self.lock:
            holder = Holder(len(self.holders), timeout_ms)
            self.holders[holder.number] = holder
            self._tell(hold=holder.number, timeout_ms=timeout_ms, **command)
        return holder

    def drop(self, holder):
        """Makes the holder's client close its session, if it still has one."""
        with self.lock:
            self._tell(drop=holder.number)

    def pause(self):
        os.kill(self.process.pid, signal.SIGSTOP)
        change = os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        assert change.si_code == os.CLD_STOPPED, "the holders' process has ended"

    def resume(self):
        os.kill(self.process.pid, signal.SIGCONT)

    def close(self):
        self.resume()
        self.process.kill()
        self.process.wait()


# --- in the holders' process ---------------------------------------------------------------------------


class Reporter:
    """Writes the lines that `Host` reads."""

    def __init__(self):
        self.lock = threading.Lock()

    def say(self, **news):
        line = json.dumps({"at": time.monotonic(), **news}) + "\n"
        with self.lock:
            sys.stdout.write(line)
            sys.stdout.flush()

    def gauge(self):
        """Reports the longest wake-up delay of its short sleeps once per second."""
        while True:
            worst, end = 0.0, time.monotonic() + 1.0
            while (start := time.monotonic()) < end:
                time.sleep(GAUGE_SECONDS)  # the sleep that is measured
                worst = max(worst, time.monotonic() - start - GAUGE_SECONDS)
            self.say(late=worst)


class KazooHolder:
    def __init__(self, say, recipe, address, path, timeout_ms, is_busy=False, tls=None):
        from kazoo.client import KazooClient

        self.say, self.recipe, self.path, self.is_busy = say, recipe, path, is_busy
        self.leads, self.dropped = False, threading.Event()
        self.client = KazooClient(hosts=address, timeout=timeout_ms / 1000, connection_retry=PROMPT, randomize_hosts=False, **tls or {})
        self.client.add_listener(self.changed)

    def run(self):
        from kazoo.exceptions import KazooException

        self.client.start(HELD_SECONDS_MAX)
        session, password = self.client.client_id
        self.say(session=session, password=password.hex())
        try:
            take(self.client, self.recipe, self.path, self.lead)
        except KazooException:
            # After the session has ended, there is nothing to release.
            if not self.dropped.is_set():
                raise

    def lead(self):
        from kazoo.exceptions import KazooException

        self.leads = True
        self.say(believes=True)
        while not self.dropped.wait(BUSY_SECONDS if self.is_busy else None):
            with suppress(KazooException):
                self.client.set(self.path, b"busy")
        self.leads = False
        self.client.stop()

    def changed(self, state):
        if self.leads:
            is_over = state == "LOST"
            self.say(believes=state == "CONNECTED", over=is_over)
            if is_over:
                # kazoo may connect with a new session before `lead` has returned.
                self.leads = False
                self.drop()

    def drop(self):
        self.dropped.set()


class RawHolder:
    """Takes a lock as kazoo and Curator do, but never gives up its connection."""

    def __init__(self, say, _, address, path, timeout_ms, session=None):
        from tests.system.lib.client import Client

        host, port = address.split(":")
        self.say, self.path, self.is_dropped = say, path, False
        ticket = {"session": session["session"], "password": bytes.fromhex(session["password"])} if session else {}
        self.client = Client(host, int(port), timeout_ms=timeout_ms, **ticket)
        self.doubt_seconds = self.client.timeout_ms / 1000 * 2 / 3

    def run(self):
        from tests.system.lib.client import Gone

        client = self.client
        self.say(session=client.session, password=client.password.hex())
        if self.path:
            self.acquire()
        self.say(believes=True)
        last_served, asked = None, time.monotonic()
        try:
            while not self.is_dropped and self.is_answered():
                time.sleep(READ_SECONDS)  # sets the request rate
                last_served, asked = asked, time.monotonic()
        except Gone:
            pass
        self.say(believes=False)
        client.end() if self.is_dropped else client.drop()
        self.say(over=True, last_served=last_served)

    def acquire(self):
        self.client.create(self.path)
        error, _ = self.client.create(f"{self.path}/{uuid.uuid4().hex}__lock__", flags=EPHEMERAL_SEQUENTIAL)
        if error or len(self.client.children(self.path)) != 1:
            raise RuntimeError(f"no lock: error {error}")

    def is_answered(self):
        """Returns whether a ping and a read succeed. Reports when the holder stops and resumes believing."""
        from tests.system.lib.client import OK, Gone
        from tests.system.lib.frames import SILENT, Op, path_watch

        self.client.ping()
        self.client.push(Op.EXISTS, path_watch("/", False))
        self.client.answer_seconds = self.doubt_seconds
        does_doubt = False
        while True:
            try:
                _, error, _ = self.client.take()
            except Gone as reason:
                if reason.args != (SILENT,) or self.is_dropped:
                    raise
                if not does_doubt:
                    self.say(believes=False)
                does_doubt = True
                continue
            if does_doubt and error == OK:
                self.say(believes=True)
            return error == OK

    def drop(self):
        self.is_dropped = True


def main():
    logging.disable(logging.CRITICAL)
    reporter, holders = Reporter(), {}

    def run(number, recipe, **more):
        def say(**news):
            reporter.say(number=number, **news)

        try:
            holder = (RawHolder if recipe == "raw" else KazooHolder)(say, recipe, **more)
            holders[number] = holder
            holder.run()
        except Exception as error:  # report every error; the test decides whether it matters
            say(error=repr(error))

    threading.Thread(target=reporter.gauge, daemon=True).start()
    for line in sys.stdin:
        command = json.loads(line)
        if "drop" in command:
            if holder := holders.pop(command["drop"], None):
                holder.drop()
        else:
            threading.Thread(target=run, args=(command.pop("hold"),), kwargs=command, daemon=True).start()
    os._exit(0)
