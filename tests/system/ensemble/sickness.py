"""An ensemble of three in which the roles are known in advance, and the faults that make one member sick."""

import os
import time
from contextlib import suppress

from tests.system.ensemble.scenario import layout, others
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.disks import frozen_file_system, mounted
from tests.system.lib.ensemble import SAMPLE_CONFIG, Ensemble

FOLLOWER, OTHER, LEADER = 1, 2, 3
# The smallest log segments, and more writes than fit into those that the server has prepared.
SMALL_LOG = {"preAllocSize": 16 << 10}
SMALL_LOG_MIB = 48
VALUE = os.urandom(256 << 10)


def start(stack, word="ZZZ", config=None, *, network="namespaces", disks=(), megabytes=400):
    """Starts an ensemble with the default timeouts, which ends with `stack`. The members `disks` get a disk of their own."""
    folders = {identity: os.path.join(stack.enter_context(mounted("ext4", megabytes)), "data") for identity in disks}
    config = SAMPLE_CONFIG | ({"zoo.sessionPasswords": "apache"} if "A" in word else {}) | (config or {})
    # Apache keeps the latest writes in memory, and all that its disk has not taken.
    ensemble = stack.enter_context(Ensemble(**layout(word), config=config, network=network, folders=folders, jvm_flags=["-Xmx512m"]))
    # Of two empty members, the higher id wins.
    ensemble.start([OTHER, LEADER])
    assert ensemble.start([FOLLOWER]) == LEADER
    return ensemble


def frozen_disk(member):
    """A context manager. Leave it before the member stops, because not even SIGKILL ends a wait for the disk."""
    return frozen_file_system(os.path.dirname(member.data_folder))


def write_mebibytes(client, count, pause=0.0):
    """Writes large values one by one. Returns the longest wait for a response."""
    client.create("/large")
    longest = 0.0
    for _ in range((count << 20) // len(VALUE)):
        began = time.monotonic()
        assert client.set("/large", VALUE).err == OK
        longest = max(longest, time.monotonic() - began)
        time.sleep(pause)  # sets the rate
    return longest


def hang_disk(ensemble, sick, stack):
    """Freezes the disk, and uses up the member's prepared log."""
    client = Client(ensemble[others(ensemble, sick)[0]], answer_seconds=10.0)
    stack.callback(client.drop)
    stack.enter_context(frozen_disk(ensemble[sick]))
    # The writes may stall, or an election may close the connection. What that costs shows in the lock holders.
    with suppress(Gone):
        write_mebibytes(client, SMALL_LOG_MIB, pause=0.02)


# Each takes the ensemble, the id of the sick member, and an `ExitStack`. Only a dead machine is cut off from clients.
FAULTS = {
    "reset": lambda ensemble, sick, _: ensemble.reset(sick),
    "silent cut": lambda ensemble, sick, _: ensemble.cut({sick}, others(ensemble, sick)),
    "outgoing cut": lambda ensemble, sick, _: ensemble.cut({sick}, others(ensemble, sick), one_way=True),
    "incoming cut": lambda ensemble, sick, _: ensemble.cut(others(ensemble, sick), {sick}, one_way=True),
    "SIGSTOP": lambda ensemble, sick, _: ensemble.pause(sick),
    "hanging disk": hang_disk,
    "dead machine": lambda ensemble, sick, _: ensemble.vanish(sick),
}
