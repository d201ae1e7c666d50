"""Reconfigures an ensemble of real servers through a client, and checks the configuration on every member.

    reconfig(ensemble, joining={4: "participant"}, leaving=[2])       # waits until all running members agree
    members(ensemble)                                                 # id to role, as all members report

The first configuration has no client ports, because each zoo.cfg sets its own. The line of a server that joins or
changes its role includes its client port.
"""

import re

from tests.system.lib.client import OK, Client, Gone, Refused
from tests.system.lib.frames import Op, Reader, path_watch, string

RECONFIG = 16
NEW_CONFIG_NO_QUORUM, RECONFIG_IN_PROGRESS = -13, -14
LINE = re.compile(r"^server\.(\d+)=\S+?:(participant|observer)\b", re.MULTILINE)

# `reconfig` needs a superuser, or ACL checks must be off. Authorization is not tested here.
CONFIG = {"reconfigEnabled": "true", "skipACL": "yes"}


def line(ensemble, identity, role):
    host, port = ensemble.addresses()[identity]
    return f"server.{identity}={ensemble.peer_address(identity)}:{role};{host}:{port}"


def body(joining, leaving, everyone, version):
    return string(joining) + string(leaving) + string(everyone) + version.to_bytes(8, "big", signed=True)


def ask(ensemble, through, joining=None, leaving=None, everyone=None, version=-1):
    """Sends one request. Returns (error, configuration text)."""
    client = Client(ensemble[through], timeout_ms=20_000, answer_seconds=20.0)
    try:
        _, err, answer = client.ask(RECONFIG, body(joining, leaving, everyone, version))
        return err, Reader(answer).buffer().decode() if err == OK else None
    finally:
        client.drop()


def shown(ensemble, identity):
    """Returns the configuration that a member reports, or None."""
    try:
        client = Client(ensemble[identity], connect_seconds=3.0, answer_seconds=5.0)
    except Gone, Refused:
        return None
    try:
        _, err, answer = client.ask(Op.GET_DATA, path_watch("/zookeeper/config", False))
        return Reader(answer).buffer().decode() if err == OK else None
    except Gone:
        return None
    finally:
        client.drop()


def members(ensemble):
    """Returns the map from id to role that all running members report, or None while they disagree."""
    texts = [shown(ensemble, identity) for identity in ensemble.running()]
    # Apache orders the lines by a hash table, whose size differs between a reconfiguration and a later synchronization.
    if None in texts or len({frozenset(text.splitlines()) for text in texts}) != 1:
        return None
    return {int(identity): role for identity, role in LINE.findall(texts[0])}


def agreed_members(ensemble):
    return ensemble.wait("all members report the same configuration", lambda: members(ensemble))


def reconfig(ensemble, joining=None, leaving=(), through=None, ports=None):
    """Reconfigures, and waits until all members report the result. It retries, because another reconfiguration may be
    running or a joining server may not be synced yet. `ports` sets new client ports for joining servers."""
    due = dict(agreed_members(ensemble))
    for identity, port in (ports or {}).items():
        ensemble[identity].port = port
    due.update(joining or {})
    for identity in leaving:
        due.pop(identity, None)
    lines = ",".join(line(ensemble, identity, role) for identity, role in (joining or {}).items()) or None
    gone = ",".join(map(str, leaving)) or None
    ensemble.note(f"reconfig: joining {lines}, leaving {gone}")

    def done():
        try:
            err, _ = ask(ensemble, through or ensemble.wait_leader(), lines, gone)
        except Gone, Refused:
            # The outcome is unknown, so ask the members.
            return members(ensemble) == due
        assert err in (OK, NEW_CONFIG_NO_QUORUM, RECONFIG_IN_PROGRESS), f"reconfig joining {lines}, leaving {gone}: error {err}"
        return err == OK

    ensemble.wait(f"a reconfiguration to {due} is acknowledged", done)
    for identity in ensemble.ids:
        (ensemble.observers.add if due.get(identity) == "observer" else ensemble.observers.discard)(identity)
    ensemble.wait(
        lambda: f"all show {due}: {[shown(ensemble, identity) for identity in ensemble.running()]}", lambda: members(ensemble) == due
    )
    return due
