"""A temporary standalone server."""

from collections.abc import Mapping

from ._config import HOST, with_defaults
from ._member import Member
from ._temporary import TIMEOUT_SECONDS, Temporary
from ._workspace import Workspace


class Server(Member, Temporary):
    """A temporary standalone server on 127.0.0.1. Use it in `with`, or call `start` and `close`.

    `config` holds further keys of zoo.cfg. `timeout` is the limit of every wait, in seconds.
    """

    def __init__(self, *, config: Mapping[str, object] | None = None, timeout: float = TIMEOUT_SECONDS) -> None:
        config = with_defaults(config)
        self._workspace, self._peers = Workspace(servers=1), []
        with self._closed_on_error():
            super().__init__(self._workspace, self._peers, timeout)
            self._configure({**config, "clientPort": self.port, "clientPortAddress": HOST})
