"""Adds latency between nodes by relaying their packets through this process.

This works on kernels that cannot delay packets. The minimum delay is about 0.1 ms in each direction.
"""

import collections
import fcntl
import os
import struct
import subprocess
import threading
import time

from network import STORE_TABLE, ip

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 1, 0x1000


class SlowLink:
    """Delays packets between `one` and `other`, which are nodes or the lease store, by `seconds` in each direction.
    `megabits` limits the rate of each direction."""

    def __init__(self, network, one, other, seconds, megabits=None):
        self.seconds = seconds
        self.ended = False
        self.ends = [self._open(network, one, other, megabits), self._open(network, other, one, megabits)]
        self.threads = []
        for source, target in (self.ends, self.ends[::-1]):
            packets = collections.deque()
            arrived = threading.Semaphore(0)
            self.threads += [threading.Thread(target=self._receive, args=(source, packets, arrived), daemon=True),
                             threading.Thread(target=self._deliver, args=(target, packets, arrived), daemon=True)]
        for thread in self.threads:
            thread.start()

    @staticmethod
    def _open(network, place, peer, megabits):
        is_store = place == network.store
        device, namespace = f"slow{place}to{peer}", None if is_store else network.names[place]
        end = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
        fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TUN | IFF_NO_PI))
        if not is_store:
            ip("link", "set", device, "netns", namespace)
        ip("link", "set", device, "up", namespace=namespace)
        ip("route", "replace", f"{network.address(peer)}/32", "dev", device, "src", network.address(place),
           *(["table", STORE_TABLE] if is_store else []), namespace=namespace)
        if megabits:
            subprocess.run(["tc", *([] if is_store else ["-n", namespace]), "qdisc", "add", "dev", device, "root", "tbf",
                            "rate", f"{megabits}mbit", "burst", "16k", "latency", "100ms"], check=True, timeout=30)
        return end

    def _receive(self, source, packets, arrived):
        while not self.ended:
            try:
                packet = os.read(source, 65536)
            except OSError:
                return
            packets.append((time.monotonic() + self.seconds, packet))
            arrived.release()

    def _deliver(self, target, packets, arrived):
        while True:
            arrived.acquire()
            if self.ended:
                return
            due, packet = packets.popleft()
            time.sleep(max(due - time.monotonic(), 0))
            try:
                os.write(target, packet)
            except OSError:
                return
