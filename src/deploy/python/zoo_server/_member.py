"""A server that a test can start, stop, kill and pause."""

import contextlib
import http.client
import json
import re
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from ._config import HOST, SUPER_LOGIN, render
from ._process import Process, ServerError, check_config, wait_until
from ._workspace import Workspace

_LOG_TAIL_LINES = 40
_PROBE_SECONDS = 2.0

#: These functions are called with every new server. The pytest plugin adds one.
listeners: list[Callable[[Member], None]] = []


class Member:
    """One server of an `Ensemble`. It keeps its port and its data across restarts.

    If the server has ended by itself, the next call that controls it raises `ServerError`.
    """

    #: The server id, from 1.
    id: int
    #: The client port on 127.0.0.1.
    port: int
    #: The connection string for this server alone, as in "127.0.0.1:40123".
    hosts: str
    #: The server's `dataDir`.
    data_dir: Path
    #: Whether the server was created as an observer.
    is_observer: bool

    def __init__(self, workspace: Workspace, peers: list[Member], timeout: float, is_observer: bool = False) -> None:
        """Adds the new server to `peers`. Only `Server` and `Ensemble` call this."""
        self._workspace, self._peers, self._timeout = workspace, peers, timeout
        self.id, self.is_observer = len(peers) + 1, is_observer
        self.port = workspace.reserve_port()
        self.hosts = f"{HOST}:{self.port}"
        self._folder = workspace.folder / str(self.id)
        self.data_dir = self._folder / "data"
        self._process: Process | None = None
        self._final_log: str | None = None
        self.data_dir.mkdir(parents=True)
        peers.append(self)
        for listener in listeners:
            listener(self)

    def __repr__(self) -> str:
        return f"<server {self.id} at {self.hosts}>"

    @property
    def pid(self) -> int | None:
        """The process id, or None if the server is neither running nor paused."""
        process = self._process
        return process.pid if process and process.exit_code() is None else None

    def start(self) -> None:
        """Starts or resumes the server if it needs that, and waits until all running members serve clients.

        Without a quorum, it waits only until they answer four-letter commands.
        """
        self._launch()
        settle(self._peers)

    def stop(self) -> None:
        """Shuts the server down with SIGTERM, if it runs. A leader first passes its leadership on."""
        self._end(signal.SIGTERM, expected_code=0)

    def kill(self) -> None:
        """Ends the server with SIGKILL, if it runs. Acknowledged writes survive."""
        self._end(signal.SIGKILL, expected_code=-signal.SIGKILL)

    def restart(self) -> None:
        """Calls `stop`, and then `start`."""
        self.stop()
        self.start()

    def pause(self) -> None:
        """Freezes the server with SIGSTOP. Its connections stay open, but it does not answer."""
        if not self._running().pause(self._timeout):
            raise self._error(f"did not pause within {self._timeout:g} s")
        self._check()

    def resume(self) -> None:
        """Continues after `pause`, and waits like `start`."""
        self._running().resume()
        settle(self._peers)

    def command(self, word: str) -> str:
        """Returns the response to a four-letter command, such as "mntr". Raises OSError if there is none."""
        self._check()
        return self._ask(word, self._timeout)

    def end_session(self, session_id: int, *, login: str | None = None) -> None:
        """Ends a session as if it had expired. Its client is disconnected, and then its ephemeral znodes are deleted.

        If the configuration has its own super user, pass "USER:PASSWORD" as `login`. Raises `ServerError` if that fails.
        """
        self._running()
        address = json.loads(self.command("admp")).get("address")
        if not address:
            raise ServerError(f"{self} cannot end a session without its admin port; remove admin.enableServer from config")
        body, headers = json.dumps({"session": str(session_id)}), {"Authorization": f"digest {login or SUPER_LOGIN}"}
        with contextlib.closing(http.client.HTTPConnection(address, timeout=self._timeout)) as connection:
            connection.request("POST", "/commands/end_session", body, headers)
            error = json.load(connection.getresponse())["error"]
        if error:
            raise ServerError(f"{self} cannot end the session {session_id % 2**64:#x}: {error}")

    def log(self) -> str:
        """Returns the output of all runs of this server. It also works after `close`."""
        if self._final_log is not None:
            return self._final_log
        try:
            return (self._folder / "log").read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return ""

    def _configure(self, config: Mapping[str, object]) -> None:
        file = self._folder / "zoo.cfg"
        file.write_text(render({**config, "dataDir": self.data_dir}), encoding="utf-8")
        # The members differ only in values that we choose.
        if self.id == 1:
            check_config(file)

    def _launch(self) -> None:
        if not self._workspace.is_open:
            raise ServerError(f"{self} is closed, or belongs to the parent process; create a new one")
        self._check()
        if self._process:
            self._process.resume()
        else:
            self._process = Process(self._folder, self._workspace.janitor_pipe)

    def _is_awake(self) -> bool:
        process = self._process
        return process is not None and not process.is_paused

    def _running(self) -> Process:
        self._check()
        if not self._process:
            raise ServerError(f"{self} is not running; call start() first")
        return self._process

    def _end(self, number: signal.Signals, expected_code: int) -> None:
        self._check()
        process, self._process = self._process, None
        if process and (code := process.end(number, self._timeout)) != expected_code:
            raise self._error(f"did not stop within {self._timeout:g} s, and was killed" if code is None else _ended(code))

    def _check(self) -> None:
        """Reports once that the server has ended by itself."""
        process = self._process
        # The last condition is false if another thread has stopped the server meanwhile.
        if process and self._workspace.is_open and (code := process.exit_code()) is not None and self._process is process:
            self._process = None
            raise self._error(_ended(code))

    def _close(self) -> None:
        try:
            self.kill()
        finally:
            self._final_log = self.log()

    def _error(self, problem: str) -> ServerError:
        return ServerError(f"{self} {problem}. Its log ends with:\n{log_tail(self)}")

    def _ask(self, word: str, seconds: float) -> str:
        with socket.create_connection((HOST, self.port), seconds) as connection:
            connection.sendall(word.encode())
            return b"".join(iter(lambda: connection.recv(1 << 16), b"")).decode(errors="replace")

    def _mode(self) -> str:
        """The role of a server that accepts writes. Otherwise its state, such as "memory_full", "looking" or "silent"."""
        try:
            response = self._ask("srvr", _PROBE_SECONDS)
        except OSError:
            return "silent"
        fields = dict(re.findall(r"^(Health|Mode): (.+)$", response, re.MULTILINE))
        return str(fields.get("Health") or fields.get("Mode") or ("looking" if response else "silent"))


def _ended(code: int) -> str:
    return f"ended unexpectedly with {f'signal {-code} ({signal.strsignal(-code)})' if code < 0 else f'exit code {code}'}"


def log_tail(member: Member) -> str:
    return "\n".join(member.log().splitlines()[-_LOG_TAIL_LINES:])


def settle(members: Sequence[Member]) -> Member | None:
    """Waits until all running members serve, and returns their leader. Returns None once they answer without a quorum."""
    modes: dict[Member, str] = {}
    leaders: list[Member] = []

    def is_settled() -> bool:
        nonlocal modes, leaders
        for member in members:
            member._check()
        modes = {member: member._mode() for member in members if member._is_awake()}
        if 2 * sum(not member.is_observer for member in modes) <= sum(not member.is_observer for member in members):
            leaders = []
            return "silent" not in modes.values()
        leaders = [member for member, mode in modes.items() if mode in ("leader", "standalone")]
        return len(leaders) == 1 and all(modes[member] in ("follower", "observer") for member in modes.keys() - leaders)

    if not wait_until(is_settled, timeout := members[0]._timeout):
        states = "".join(f"\n{member._error(f'is in the state {mode}')}" for member, mode in modes.items())
        raise ServerError(f"the servers were not ready within the timeout of {timeout:g} s{states}")
    return leaders[0] if leaders else None
