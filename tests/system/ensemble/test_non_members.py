"""Servers that the leader's configuration does not list."""

import socket
import struct
from contextlib import ExitStack

from tests.system.ensemble.scenario import back, others, scenario

OBSERVER_INFO = 16


def call(address, server):
    """Connects to a quorum port as an observer with this id. Returns what the leader sends before it waits or
    closes."""
    data = struct.pack(">qiq", server, 0x10000, 0)
    with socket.create_connection(address, timeout=10.0) as non_member:
        non_member.sendall(struct.pack(">iqi", OBSERVER_INFO, 0, len(data)) + data + struct.pack(">i", -1))
        return non_member.recv(1 << 16)


# Without this limit, silent connections would outlast the scenario's timeout.
@scenario("ZZZ", only_ours=True, config={"initLimit": 100})
def test_non_members(ensemble, load):
    """Silent connections fill the leader's peer ports: a killed follower rejoins, an unlisted server is admitted"""
    term = leader, _ = ensemble.term()
    host, quorum, election = ensemble.peer_address(leader).rsplit(":", 2)
    follower = others(ensemble, leader)[0]
    ensemble.kill(follower)
    with ExitStack() as silent:
        for number in range(700):
            port = quorum if number < 600 else election
            connection = silent.enter_context(socket.create_connection((host, int(port)), timeout=10.0))
            # Some begin with the first bytes of a packet.
            connection.sendall(b"\0" * (number % 3))
        back(ensemble, load, follower)
        assert ensemble.term() == term, "the leader has changed"
        assert call((host, int(quorum)), 77), "the leader did not respond to a server that is in no configuration"


@scenario(full="ZZZZZ", initial=(1, 2, 3), start=(1, 2, 3))
def test_grow_rolling(ensemble, load):
    """Three members become five without reconfig: the new ones start, then the old ones restart, the leader last"""
    leader = ensemble.leader()
    ensemble.edit(ensemble.ids, ensemble.ids)
    back(ensemble, load, 4, 5)
    if ensemble[leader].kind == "zoo":
        assert "not in this leader's configuration" in ensemble[leader].log()
    for identity in [*others(ensemble, leader, 4, 5), leader]:
        ensemble.stop(identity)
        load.progress()
        back(ensemble, load, identity)
