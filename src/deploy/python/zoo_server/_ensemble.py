"""A temporary ensemble."""

from collections.abc import Mapping

from ._config import HOST, with_defaults
from ._member import Member, settle
from ._process import ServerError
from ._temporary import TIMEOUT_SECONDS, Temporary
from ._workspace import Workspace


class Ensemble(Temporary):
    """A temporary ensemble on 127.0.0.1. Use it in `with`, or call `start` and `close`.

    `config` holds further keys of zoo.cfg for all members. `timeout` is the limit of every wait, in seconds.
    """

    #: The voters, and then the observers.
    members: tuple[Member, ...]
    #: The connection string with all members.
    hosts: str

    def __init__(
        self, voters: int = 3, *, observers: int = 0, config: Mapping[str, object] | None = None, timeout: float = TIMEOUT_SECONDS
    ) -> None:
        if voters < 1 or observers < 0:
            raise ValueError(f"an ensemble needs voters >= 1 and observers >= 0, not {voters} and {observers}")
        config = {**with_defaults(config), "standaloneEnabled": False}
        self._workspace, self._peers = Workspace(servers=voters + observers), []
        with self._closed_on_error():
            kinds = [False] * voters + [True] * observers
            self.members = tuple(Member(self._workspace, self._peers, timeout, is_observer) for is_observer in kinds)
            self.hosts = ",".join(member.hosts for member in self.members)
            for member in self.members:
                ports = f"{self._workspace.reserve_port()}:{self._workspace.reserve_port()}"
                config[f"server.{member.id}"] = f"{HOST}:{ports}:{_role(member)};{member.hosts}"
            for member in self.members:
                (member.data_dir / "myid").write_text(f"{member.id}\n")
                member._configure({**config, "peerType": _role(member)})

    def __repr__(self) -> str:
        return f"<ensemble at {self.hosts}>"

    def start(self) -> None:
        """Starts or resumes every member that needs it, and waits until all serve clients."""
        for member in self.members:
            member._launch()
        settle(self.members)

    def leader(self) -> Member:
        """Waits until all running members serve clients, and returns their leader. Raises `ServerError` without a quorum."""
        leader = settle(self.members)
        if not leader:
            raise ServerError(f"{self} has no leader, because no majority of its voters runs; start or resume a member")
        return leader

    def followers(self) -> list[Member]:
        """Waits like `leader`, and returns the other voters that run and are not paused."""
        leader = self.leader()
        return [member for member in self.members if member._is_awake() and not member.is_observer and member is not leader]

    def end_session(self, session_id: int, *, login: str | None = None) -> None:
        """Waits like `leader`, and ends a session of any member. See `Member.end_session`."""
        leader = self.leader()
        # The first byte names the member that has created the session. No other knows a local session.
        creators = [member for member in self.members if member.id == session_id >> 56 & 0xFF and member._is_awake()]
        (creators[0] if creators else leader).end_session(session_id, login=login)


def _role(member: Member) -> str:
    return "observer" if member.is_observer else "participant"
