"""One run of the binary, from its start to its end."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO

#: The path of the program `zoo-server`.
BINARY = Path(__file__).absolute().parent / "bin" / "zoo-server"

# Standard input is the janitor's pipe. The janitor cannot act while it is open, so it never misses a pid file.
_LAUNCH = 'echo $$ >"$1" && shift && exec "$@" </dev/null'


class ServerError(RuntimeError):
    """A server did not start, ended by itself, or was not ready in time. The message includes the end of its log."""


def wait_until(condition: Callable[[], object], seconds: float) -> bool:
    """Returns whether `condition()` became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.01)
    return True


def check_config(file: Path) -> None:
    """Raises ServerError for an invalid zoo.cfg, and for unknown keys, which a running server would ignore."""
    done = subprocess.run(
        [BINARY, "run", file, "--check"], env={}, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", errors="replace"
    )
    if done.returncode != 0:
        raise ServerError(f"the server rejects its configuration:\n{done.stderr.rstrip()}")


class Process:
    """Runs `folder`/zoo.cfg, and appends the output to `folder`/log."""

    def __init__(self, folder: Path, janitor_pipe: IO[bytes]) -> None:
        self._pid_file = folder / "pid"
        self._parent = os.getpid()
        self.is_paused = False
        # gevent's Popen runs the fork handlers, and ours closes the original pipe.
        with open(folder / "log", "ab") as log, open(os.dup(janitor_pipe.fileno()), "wb") as pipe:
            # An empty environment hides JVMFLAGS and the like. A new session keeps Ctrl-C away, as in a debugger.
            self._child = subprocess.Popen(
                ["/bin/sh", "-c", _LAUNCH, "sh", self._pid_file, BINARY, "run", folder / "zoo.cfg"],
                env={},
                stdin=pipe,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.pid = self._child.pid

    def exit_code(self) -> int | None:
        """None until the process ends. A negative number is a signal."""
        if os.getpid() != self._parent:
            raise ServerError("a forked child cannot control a server of its parent; control it from the parent")
        code = self._child.poll()
        if code is not None:
            # Another process may get this id now, and the janitor must not kill that one.
            self._pid_file.unlink(missing_ok=True)
        return code

    def end(self, number: signal.Signals, seconds: float) -> int | None:
        """Sends the signal, and returns the exit code. Kills a process that does not end in time, and returns None."""
        self._child.send_signal(number)
        self.resume()
        try:
            wait_until(lambda: self.exit_code() is not None, seconds)
            return self.exit_code()
        finally:
            self._child.kill()
            self._child.wait()
            self.exit_code()

    def pause(self, seconds: float) -> bool:
        """Returns whether all threads have stopped, or the process has ended, in time."""
        self.is_paused = True
        self._child.send_signal(signal.SIGSTOP)
        return wait_until(lambda: self.exit_code() is not None or self._is_frozen(), seconds)

    def _is_frozen(self) -> bool:
        # Not `waitid`, because gevent takes its events.
        try:
            threads = Path(f"/proc/{self.pid}/task").iterdir()
            return all(b"\nState:\tT" in (thread / "status").read_bytes() for thread in threads)
        except FileNotFoundError, ProcessLookupError:
            return False  # a thread has just ended

    def resume(self) -> None:
        self._child.send_signal(signal.SIGCONT)
        self.is_paused = False
