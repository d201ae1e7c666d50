"""Reconfigures an ensemble of real servers through a client, and checks the configuration on every member.

    reconfig(ensemble, joining={4: "participant"}, leaving=[2])       # waits until all running members agree
    members(ensemble)                                                 # id to role, as all members report

The first configuration has no client ports, because each zoo.cfg sets its own. The line of a server that joins or
changes its role includes its client port.
"""

import os
import re
import socket

from tests.lib.client import OK, Client, Gone, Refused
from tests.lib.frames import Op, Reader, path_watch, string
from tests.lib.servers import free_port

RECONFIG = 16
NEW_CONFIG_NO_QUORUM, RECONFIG_IN_PROGRESS = -13, -14
LINE = re.compile(r"^server\.(\d+)=\S+?:(participant|observer)\b", re.MULTILINE)

# `reconfig` needs a superuser, or ACL checks must be off. Authorization is not tested here.
CONFIG = {"reconfigEnabled": "true", "skipACL": "yes"}


class Unexpected(Exception):
    """A reconfiguration failed, or did not reach all members."""


def line(ensemble, identity, role):
    host, port = ensemble.addresses()[identity]
    return f"server.{identity}={ensemble.peer_address(identity)}:{role};{host}:{port}"


def body(joining, leaving, everyone, version):
    return string(joining) + string(leaving) + string(everyone) + version.to_bytes(8, "big", signed=True)


def ask(ensemble, through, joining=None, leaving=None, everyone=None, version=-1):
    """Sends one request. Returns (error, configuration text)."""
    host, port = ensemble.addresses()[through]
    client = Client(host, port, timeout_ms=20_000, answer_seconds=20.0)
    try:
        _, err, answer = client.ask(RECONFIG, body(joining, leaving, everyone, version))
        return err, Reader(answer).buffer().decode() if err == OK else None
    finally:
        client.drop()


def shown(ensemble, identity):
    """Returns the configuration that a member reports, or None."""
    host, port = ensemble.addresses()[identity]
    try:
        client = Client(host, port, connect_seconds=3.0, answer_seconds=5.0)
    except (Gone, Refused):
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
    texts = {shown(ensemble, identity) for identity in ensemble.running()}
    if len(texts) != 1 or None in texts:
        return None
    return {int(identity): role for identity, role in LINE.findall(texts.pop())}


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
        except (Gone, Refused):
            # The outcome is unknown, so ask the members.
            return members(ensemble) == due
        if err not in (OK, NEW_CONFIG_NO_QUORUM, RECONFIG_IN_PROGRESS):
            raise Unexpected(f"reconfig joining {lines}, leaving {gone}: error {err}\n{ensemble.report()}")
        return err == OK
    ensemble.wait(f"a reconfiguration to {due} is acknowledged", done)
    for identity in ensemble.ids:
        (ensemble.observers.add if due.get(identity) == "observer" else ensemble.observers.discard)(identity)
    ensemble.wait(f"all show {due}", lambda: members(ensemble) == due)
    return due


def is_open(host, port):
    try:
        socket.create_connection((host, port), timeout=5.0).close()
        return True
    except OSError:
        return False


def growing_and_shrinking(ensemble, load):
    """The scenario for every mix of kinds. The ensemble starts with members 1, 2 and 3, and server 4 waits to join."""
    wait = ensemble.wait
    ensemble.spawn([4])
    wait("server 4 follows", lambda: ensemble[4].mode() in ("follower", "observer"))
    reconfig(ensemble, {4: "participant"})
    ensemble.wait_settled()
    load.progress()
    # The quorum is now three of four. With one follower down, it needs the vote of server 4.
    leader = ensemble.leader()
    silent = next(identity for identity in (1, 2, 3) if identity != leader)
    ensemble.kill(silent)
    load.progress()
    ensemble.start([silent])
    load.progress()

    # Server 4 moves to another client port and closes the old one. Its existing clients stay connected.
    host, port = ensemble.addresses()[4]
    client = Client(host, port, timeout_ms=20_000)
    reconfig(ensemble, {4: "participant"}, ports={4: free_port()})
    if client.create("/moved")[0] != OK:
        raise Unexpected("a client of the old port is no longer served")
    client.end()
    wait("the old port is closed", lambda: not is_open(host, port))
    load.progress()

    # Remove the leader. Another member takes over, and the old leader follows without a vote.
    leader = ensemble.leader()
    reconfig(ensemble, leaving=[leader])
    successor = ensemble.wait_leader(but=[leader, None])
    ensemble.note(f"{successor} leads instead of {leader}")
    ensemble.wait_settled()
    load.progress()
    # The ensemble works without the removed server.
    ensemble.kill(leader)
    load.progress()

    # A voter becomes an observer, through a request to a follower. Then the leader becomes one.
    rest = [identity for identity in ensemble.ids if identity != leader]
    voter = next(identity for identity in rest if identity != ensemble.leader())
    through = next(identity for identity in rest if identity not in (ensemble.leader(), voter))
    reconfig(ensemble, {voter: "observer"}, through=through)
    ensemble.wait_settled()
    load.progress()
    reconfig(ensemble, {voter: "participant"})
    ensemble.wait_settled()
    demoted = ensemble.leader()
    reconfig(ensemble, {demoted: "observer"})
    ensemble.wait_settled()
    load.progress()
    reconfig(ensemble, {demoted: "participant"})
    ensemble.wait_settled()
    load.progress()

    # All servers stop at once, and restart with the configuration in their files.
    due = agreed_members(ensemble)
    ensemble.kill(*rest)
    ensemble.start(rest)
    load.progress()
    if agreed_members(ensemble) != due:
        raise Unexpected(f"after a restart of all: {members(ensemble)} instead of {due}\n{ensemble.report()}")

    # The removed server returns with its initial configuration, learns the current one, and joins again. (It would not
    # start with its last known configuration, in which it is not a member.)
    os.remove(ensemble[leader].config_file)
    ensemble.spawn([leader])
    wait("the removed server follows", lambda: ensemble[leader].mode() in ("follower", "observer"))
    reconfig(ensemble, {leader: "participant"})
    ensemble.wait_settled()
    load.progress()
    return f"{len(due)} members and one back"


# Invalid requests as (joining, leaving, everyone, version), with the error that Apache returns. The errors also reveal
# the order of Apache's checks. `{4}` stands for the ports of a fourth server on its own host, and `{1}` for the first
# server's line.
REFUSED = [
    (("some thing", None, None, -1), -8),
    (("server.4=h:1:2:participant", None, None, -1), -8),       # no client port
    (("server.4=h:1;3", None, None, -1), -8),
    (("server.4=h:1:1;3", None, None, -1), -8),
    (("server.4=h:1:2:voter;3", None, None, -1), -8),
    (("server.4=h:1:x;3", None, None, -1), -8),
    (("server.4=h:1:2=3;3", None, None, -1), -8),
    (("server.x=h:1:2;3", None, None, -1), -5),
    ((None, "x", None, -1), -5),
    ((None, "2,3", None, -1), -8),                              # one voter
    ((None, None, "", -1), -8),
    ((None, None, "server.1=h:1:2", -1), -8),
    ((None, None, "server.1=h:1:2:observer", -1), -5),
    ((None, None, "server.1=h:1:2\nserver.2=h:3:4\ntickTime=5", -1), -8),
    ((None, None, "server.x=h:1:2", -1), -5),
    ((None, "x", None, 7), -103),                               # the version is checked first
    (("some thing", None, None, 0), -103),
    # A quorum of the new configuration must be connected.
    (("server.7=10.9.9.7:1:2;3,server.8=10.9.9.8:1:2;3,server.9=10.9.9.9:1:2;3", None, None, -1), -13),
    ((None, None, "server.7=10.9.9.7:1:2;3,server.8=10.9.9.8:1:2;3", -1), -13),
    # Two servers at one address.
    (("server.7=10.9.9.7:1:2:observer;3,server.8=10.9.9.7:1:4:observer;5", None, None, -1), -8),
]


def refusals(ensemble, load):
    """Sends every invalid request to the leader and to a follower."""
    before = agreed_members(ensemble)
    leader = ensemble.leader()
    follower = next(identity for identity in ensemble.ids if identity != leader)
    wrong = []
    for through in (leader, follower):
        for (joining, leaving, everyone, version), due in REFUSED:
            err, _ = ask(ensemble, through, joining, leaving, everyone, version)
            if err != due:
                wrong.append(f"through {'the leader' if through == leader else 'a follower'}: {joining!r}, {leaving!r}, "
                             f"{everyone!r}, {version}: {err}, it should be {due}")
    if wrong:
        raise Unexpected("\n".join(wrong))
    if agreed_members(ensemble) != before:
        raise Unexpected(f"a rejected request has changed {before} into {members(ensemble)}")
    # Two valid requests. The response is the configuration, and its version is the transaction's zxid. An observer that
    # does not exist is harmless.
    for through in (leader, follower):
        err, text = ask(ensemble, through, joining="server.9=0.0.0.0:1:2:observer;0.0.0.0:3")
        if err != OK or "server.9=0.0.0.0:1:2:observer;0.0.0.0:3\n" not in text:
            raise Unexpected(f"a phantom observer: {err}, {text}")
        version = int(text.rpartition("version=")[2], 16)
        if ask(ensemble, through, leaving="9", version=version + 1)[0] != -103:
            raise Unexpected("a wrong version was accepted")
        err, text = ask(ensemble, through, leaving=" 9 ,, 77", version=version)
        if err != OK or "server.9" in text or int(text.rpartition("version=")[2], 16) <= version:
            raise Unexpected(f"it leaves: {err}, {text}")
    ensemble.wait(f"all show {before}", lambda: members(ensemble) == before)
    load.progress()
    return f"{len(REFUSED)} refusals"
