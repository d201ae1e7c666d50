"""Temporary ZooKeeper-compatible servers and ensembles for tests.

    with zoo_server.Server() as server:
        client = KazooClient(server.hosts)

pytest also gets the fixtures `zoo_server` and `zoo_ensemble`.
"""

from ._ensemble import Ensemble
from ._member import Member
from ._process import BINARY, ServerError
from ._server import Server

__all__ = ["BINARY", "Ensemble", "Member", "Server", "ServerError"]
