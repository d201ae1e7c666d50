"""Slow, lossy and full links without netem, which a kernel may lack. See `Wan` in ensemble.py.

A thread passes IP packets between TUN devices. So TCP's own retransmissions and congestion control apply.
"""

import fcntl
import itertools
import os
import random
import select
import struct
import threading
import time
from collections import deque
from dataclasses import dataclass, field

TUN = "/dev/net/tun"
# From linux/if_tun.h. With the offloads, one packet carries many segments of TCP. That saves most of the CPU time.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
IP_AT = 10  # behind the header for the offloads
TARGET_AT = IP_AT + 19  # the last byte of the target's address
PACKET_LEN_MAX = IP_AT + (64 << 10)
BUFFER_SECONDS = 0.3  # a full link drops what would wait for longer
LOOK_SECONDS = 0.02  # how soon an idle router notices a change


@dataclass(slots=True)
class Link:
    """One direction between two hosts. The first four fields may change at any time."""

    round_trip_ms: float = 0
    megabits: float = float("inf")  # per second
    loss: float = 0  # the share of packets
    is_held: bool = False  # packets wait, and none is lost
    free_at: float = 0
    packets: deque = field(default_factory=deque)  # each with the time of its arrival

    def send(self, packet, now):
        if random.random() >= self.loss and self.free_at < now + BUFFER_SECONDS:
            self.free_at = max(self.free_at, now) + len(packet) * 8 / (self.megabits * 1e6)
            self.packets.append((self.free_at + self.round_trip_ms / 2000, packet))

    def deliver(self, device, now):
        """Writes the packets that have arrived. Returns when to call it again."""
        while self.packets and not self.is_held:
            if (arrival := self.packets[0][0]) > now:
                return arrival
            os.write(device, self.packets.popleft()[1])
        return now + LOOK_SECONDS


def _new_device(name):
    device = os.open(TUN, os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


class Router:
    def __init__(self, names):
        """Creates a device for each host. `names` maps the last byte of its address to the name of the device."""
        self.links = {way: Link() for way in itertools.permutations(names, 2)}
        self._devices = {host: _new_device(name) for host, name in names.items()}
        self._is_over = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self):
        """Call it when all devices are up."""
        self._thread.start()

    def close(self):
        self._is_over = True
        if self._thread.is_alive():
            self._thread.join()
        while self._devices:
            os.close(self._devices.popitem()[1])

    def _run(self):
        hosts = {device: host for host, device in self._devices.items()}
        while not self._is_over:
            now = time.monotonic()
            due = [link.deliver(self._devices[target], now) for (_, target), link in self.links.items() if link.packets]
            seconds = min([now + LOOK_SECONDS, *due]) - time.monotonic()
            # Unlike `poll`, `select` can wait for less than a millisecond.
            for device in select.select(hosts, [], [], max(seconds, 0))[0]:
                packet = os.read(device, PACKET_LEN_MAX)
                is_ipv4 = packet[IP_AT] >> 4 == 4
                if is_ipv4 and (link := self.links.get((hosts[device], packet[TARGET_AT]))):
                    link.send(packet, time.monotonic())
