"""The lifetime of a server or an ensemble."""

import abc
import contextlib
from collections.abc import Iterator
from typing import TypeVar

from ._member import Member
from ._process import ServerError
from ._workspace import Workspace

TIMEOUT_SECONDS = 60.0

_Self = TypeVar("_Self", bound="Temporary")


class Temporary(abc.ABC):
    """What `Server` and `Ensemble` share: `with` calls `start` and `close`."""

    _workspace: Workspace
    _peers: list[Member]

    @abc.abstractmethod
    def start(self) -> None:
        """Starts the servers, and waits until they serve clients."""

    def close(self) -> None:
        """Kills the servers, removes their data and frees their ports. Raises `ServerError` if one had ended by itself."""
        if self._workspace.is_open:
            # Every step runs, even if an earlier one raises.
            with contextlib.ExitStack() as steps:
                steps.callback(self._workspace.close)
                for member in self._peers:
                    steps.callback(member._close)

    def __enter__(self: _Self) -> _Self:
        with self._closed_on_error():
            self.start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # A crash replaces an exception that it may have caused, but not Ctrl-C.
        with contextlib.suppress(ServerError) if isinstance(error, KeyboardInterrupt) else contextlib.nullcontext():
            self.close()

    @contextlib.contextmanager
    def _closed_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            # The first error is the cause, and other members often fail in the same way.
            with contextlib.suppress(ServerError):
                self.close()
            raise
