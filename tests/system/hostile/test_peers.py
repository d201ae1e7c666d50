"""Attacks by unauthenticated peers on the quorum and election ports of an ensemble.

No `server.N` line names server 77. As in Apache, such a server may follow, and so read and write all data. But it must
not count towards a quorum, use up the epochs or the memory, or keep a member out.
"""

import contextlib
import struct
import threading

import pytest

from tests.system.hostile.arena import Members
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import SILENT, Op, Reader, Short, Socket, buffer, i32, i64, set_data_body, string, vector
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

pytestmark = pytest.mark.system

PROPOSAL, ACK, PING, NEWLEADER, FOLLOWERINFO, UPTODATE, SNAP, OBSERVERINFO, ACKEPOCH = 2, 3, 5, 10, 11, 12, 15, 16, 18
PROTOCOL = 0x10000
SNAPSHOT_END = string("BenWasHere")
UNNAMED = 77
PATIENCE = 1.0  # how long a non-member waits for data that it should not get


def packet(kind, zxid, data=None, identities=None):
    return i32(kind) + i64(zxid) + buffer(data) + vector(identities, lambda identity: string(identity[0]) + string(identity[1]))


def learner_info(server, protocol=PROTOCOL, config=0):
    """Announces support for the session key. For a server without it, the leader would make all clients reconnect."""
    return i64(server) + i32(protocol) + i64(config) + b"zooc" + i32(0b11000)


def notification(state, leader, zxid, election_epoch, epoch, config=b""):
    return i32(state) + i64(leader) + i64(zxid) + i64(election_epoch) + i64(epoch) + i32(2) + buffer(config)


def hello(server, address=b"127.0.0.1:1"):
    return i64(-65536) + i64(server) + buffer(address)


class Learner:
    """Poses as a learner, and follows the protocol as far as the leader allows."""

    def __init__(self, members, server=UNNAMED, kind=OBSERVERINFO, epoch=0, patience=WAIT_SECONDS_MAX):
        self.patience = patience
        _, port, _ = members.ensemble.network.ports[members.leader.identity]
        self.socket = Socket(members.leader.host, port)
        self.pending = b""
        self.socket.send(packet(kind, epoch << 32, learner_info(server)))

    def more(self):
        """Receives more bytes. Returns False on a timeout or a closed connection."""
        self.socket.sock.settimeout(self.patience)
        try:
            part = self.socket.sock.recv(1 << 16)
        except OSError:
            part = b""
        self.pending += part
        return bool(part)

    def read(self):
        """The next packet as (kind, zxid, data), or None."""
        while True:
            reader = Reader(self.pending)
            try:
                kind, zxid, data = reader.i32(), reader.i64(), reader.buffer()
                for _ in range(reader.i32()):
                    reader.string(), reader.string()
                self.pending = reader.rest()
                return kind, zxid, data
            except Short, struct.error:
                if not self.more():
                    return None

    def join(self):
        """Returns whether the leader has accepted it as a learner."""
        while heard := self.read():
            kind, zxid, _ = heard
            if kind == 17:  # LEADERINFO
                self.epoch = zxid
                self.socket.send(packet(ACKEPOCH, 0, i32(-1)))
            elif kind == SNAP:
                while SNAPSHOT_END not in self.pending and self.more():
                    pass
                self.pending = self.pending.partition(SNAPSHOT_END)[2]
            elif kind in (NEWLEADER, UPTODATE):
                self.socket.send(packet(ACK, self.epoch))
                if kind == UPTODATE:
                    return True
        return False

    def close(self):
        self.socket.close()


def test_unknown_servers_that_do_not_read(members):
    """20 unknown servers request the tree and do not read while 50 MB are written: the leader does not keep 20 copies."""
    client = Client(members.leader)
    client.create("/written")

    def strike():
        learners = [Learner(members, UNNAMED + number) for number in range(20)]
        greeted = [learner for learner in learners if learner.read()]  # LEADERINFO
        assert greeted, "the leader has rejected all of them"
        for learner in greeted:
            learner.socket.send(packet(ACKEPOCH, 0, i32(-1)))
        for _ in range(60):
            assert client.set("/written", bytes(900_000)).err == OK
        for learner in learners:
            learner.close()

    members.check_memory(strike, 54, server=members.leader)


def test_acknowledgements_of_a_non_member(members):
    """With both followers stopped a non-member acknowledges every proposal: no write is confirmed without a quorum of members."""
    client = Client(members.leader)
    client.create("/quorum")
    non_members = [Learner(members, server, FOLLOWERINFO) for server in (UNNAMED, UNNAMED + 1)]
    assert all(non_member.join() for non_member in non_members), "the leader has rejected a non-member"
    followers = [follower.identity for follower in members.followers]
    with members.without_victims():
        members.ensemble.pause(*followers)
        try:
            client.push(Op.SET_DATA, set_data_body("/quorum", b"unconfirmed", -1))
            for non_member in non_members:
                packets = iter(non_member.read, None)
                zxid = next(zxid for kind, zxid, data in packets if kind == PROPOSAL and b"unconfirmed" in data)
                assert non_member.socket.send(packet(ACK, zxid))
            answer = client.socket.receive(PATIENCE)
        finally:
            members.ensemble.resume(*followers)
        assert answer is SILENT, f"a write was answered while no other member could acknowledge it: {answer!r}"
        for non_member in non_members:
            non_member.close()
        assert client.take().err == OK, "the write was not done when the followers were back"


@contextlib.contextmanager
def repeated(action):
    """`action()` again and again, on a thread of its own."""
    stop = threading.Event()

    def work():
        while not stop.wait(0.03):  # the pace of the attacker
            action()

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(20.0)


@pytest.mark.quiet  # the election must succeed between two rounds of the attacker
def test_epochs_of_a_non_member(members):
    """Learners promise the highest possible epochs, before and after a leader has a quorum: members keep a low epoch."""
    epochs = (0x7FFFFFFE, 0x7FFFFFFD, 0x10000000)
    ensemble = members.ensemble

    def strike():
        for server in (UNNAMED, -1):
            for epoch in (*epochs, 1000, 2):
                learner = Learner(members, server, FOLLOWERINFO, epoch, PATIENCE)
                learner.join()
                learner.close()

    members.check_latency(strike)
    assert ensemble.wait_settled() == members.leader.identity, "another server leads"

    promised = set()

    def promise():
        """Sends the promise, with the members' ids, to every server that may become leader. Only a leader listens."""
        for identity, (_, quorum, _) in ensemble.network.ports.items():
            for server, epoch in zip(ensemble.ids, epochs):
                with contextlib.suppress(OSError), contextlib.closing(Socket("127.0.0.1", quorum)) as talker:
                    if talker.send(packet(FOLLOWERINFO, epoch << 32, learner_info(server))):
                        promised.add(identity)
                    talker.sock.settimeout(0.01)
                    talker.sock.recv(100)

    members.may_elect = True
    with members.without_victims():
        with repeated(promise):
            wait_for("the promises reach the leader", lambda: members.leader.identity in promised)
            ensemble.kill(members.leader.identity)
            ensemble.wait_leader(but=[members.leader.identity])
            wait_for("the promises reach the next leader", lambda: len(promised) > 1)
            ensemble.spawn([members.leader.identity])
        leader = ensemble.wait_settled()
        epoch = int(ensemble[leader].ask("srvr").split("Zxid: 0x")[1].split()[0], 16) >> 32
        assert epoch < 1 << 20, f"a non-member has raised the epoch to {epoch:#x}; there is none after {1 << 31:#x}"


@contextlib.contextmanager
def held(places, count):
    """Holds this many silent connections to each (host, port), and reopens those that the server closes."""
    stop = threading.Event()

    def hold(host, port, is_full):
        silent = []
        while not stop.is_set():
            with contextlib.suppress(OSError):
                for one in silent:
                    one.sock.setblocking(False)
                    with contextlib.suppress(BlockingIOError):
                        one.ended = one.ended or not one.sock.recv(1)
            for one in [one for one in silent if one.ended]:
                one.close()
                silent.remove(one)
            with contextlib.suppress(OSError):
                while len(silent) < count:
                    silent.append(Socket(host, port))
                is_full.set()
            stop.wait(0.1)  # the attacker's retry interval
        for one in silent:
            one.close()

    full = [threading.Event() for _ in places]
    threads = [threading.Thread(target=hold, args=(*place, is_full), daemon=True) for place, is_full in zip(places, full)]
    for thread in threads:
        thread.start()
    try:
        wait_for("the connections are open", lambda: all(is_full.is_set() for is_full in full))
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join(20.0)


class PatientMembers(Members):
    """No silent connection times out, so a member that waited for that would never join."""

    def keys(self):
        return {"initLimit": 1000, "syncLimit": 1000}


@pytest.fixture
def patient_members(data_in_memory, cleanup):
    return PatientMembers(cleanup)


@pytest.mark.full
@pytest.mark.quiet  # it opens thousands of connections per second
def test_silence_at_the_ports_of_members(patient_members):
    """600 silent connections to the leader's quorum port and to each election port do not keep out a follower that restarts."""
    members = patient_members
    ensemble, follower = members.ensemble, members.followers[1].identity
    ports = ensemble.network.ports
    places = [("127.0.0.1", ports[members.leader.identity][1])] + [("127.0.0.1", election) for _, _, election in ports.values()]
    with held(places, 600):
        ensemble.kill(follower)
        ensemble.start([follower])


def test_garbage_at_the_ports_of_members(members):
    """Garbage, truncated, doubled and replayed packets and votes at each open port of the members: the leader stays, nobody waits."""
    greeting = packet(FOLLOWERINFO, 0, learner_info(UNNAMED))
    vote = notification(0, UNNAMED, 1 << 60, 1 << 40, 1 << 30)
    to_quorum = [
        b"",
        bytes(1000),
        b"\xff" * 1000,
        greeting[:10],
        greeting[:-1],
        greeting * 50,
        packet(ACK, 1 << 32) * 50,
        i32(FOLLOWERINFO) + i64(0) + i32(1 << 30),
        i32(FOLLOWERINFO) + i64(0) + i32(-2),
        packet(99, 0),
        packet(FOLLOWERINFO, -1, b""),
        packet(FOLLOWERINFO, 0, learner_info(UNNAMED), [("a", "b")] * 1000),
        greeting + packet(ACKEPOCH, -1, b"") * 10,
        greeting[:-4] + i32((1 << 31) - 1),
        packet(FOLLOWERINFO, 0, learner_info(members.leader.identity)),
        b"GET / HTTP/1.0\r\n\r\n",
    ]
    to_election = [
        b"",
        bytes(1000),
        b"\xff" * 1000,
        hello(UNNAMED)[:12],
        hello(UNNAMED) + i32(len(vote)) + vote,
        hello(UNNAMED) + i32(-1),
        hello(UNNAMED) + i32(1 << 30) + bytes(1000),
        hello(UNNAMED) + (i32(len(vote)) + vote) * 1000,
        i64(-65536) + i64(1) + i32(1 << 30),
        hello(UNNAMED, b"x" * 2000),
        hello(-1),
        hello(UNNAMED, b"127.0.0.1:1|" * 150),
        hello(UNNAMED) + buffer(vote[:20]),
        hello(UNNAMED) + buffer(notification(2, UNNAMED, -1, -1, -1, b"server.1=x\n" * 1000)),
        i64(-65535) + hello(UNNAMED)[8:],
    ]

    ports = members.ensemble.network.ports
    targets = [(ports[members.leader.identity][1], to_quorum)] + [(election, to_election) for _, _, election in ports.values()]

    def strike():
        for port, said in targets:
            for one in said * 3:
                with contextlib.closing(Socket("127.0.0.1", port, WAIT_SECONDS_MAX)) as talker:
                    talker.send(one)

    members.check_latency(strike)
    members.check_memory(strike, kept_mb=48)


@pytest.mark.full
def test_votes_of_a_non_member(members):
    """Votes for other leaders arrive with the ids of all members and of non-members, in every state: the leader stays, nobody waits."""
    identities = [UNNAMED, *members.ensemble.ids]

    def strike():
        for _, _, election in members.ensemble.network.ports.values():
            for sender in identities:
                with contextlib.closing(Socket("127.0.0.1", election)) as talker:
                    votes = [
                        notification(state, leader, 1 << 50, clock, 1 << 20)
                        for state in range(4)
                        for leader in identities
                        for clock in (1, 1 << 40)
                    ]
                    talker.send(hello(sender) + b"".join(map(buffer, votes)))

    members.check_latency(strike)
    assert members.ensemble.wait_settled() == members.leader.identity, "another server leads"
    with members.without_victims():
        follower = members.followers[1].identity
        members.ensemble.kill(follower)
        leader = members.ensemble.start([follower])
        assert leader == members.leader.identity, "another server leads after a follower's restart"
