"""Adds latency between nodes by relaying their packets through this process.

This works on kernels that cannot delay packets. The minimum delay is about 0.1 ms in each direction.
"""

import collections
import fcntl
import os
import struct
import threading
import time

from network import ip

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 1, 0x1000


class SlowLink:
    """Delays packets between the nodes `one` and `other` by `seconds` in each direction."""

    def __init__(self, network, one, other, seconds):
        self.seconds = seconds
        self.ended = False
        self.ends = [self._open(network, one, other), self._open(network, other, one)]
        self.threads = []
        for source, target in (self.ends, self.ends[::-1]):
            packets = collections.deque()
            arrived = threading.Semaphore(0)
            self.threads += [threading.Thread(target=self._receive, args=(source, packets, arrived), daemon=True),
                             threading.Thread(target=self._deliver, args=(target, packets, arrived), daemon=True)]
        for thread in self.threads:
            thread.start()

    @staticmethod
    def _open(network, place, peer):
        device, namespace = f"slow{place}to{peer}", network.names[place]
        end = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
        fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TUN | IFF_NO_PI))
        ip("link", "set", device, "netns", namespace)
        ip("link", "set", device, "up", namespace=namespace)
        ip("route", "replace", f"{network.address(peer)}/32", "dev", device, "src", network.address(place), namespace=namespace)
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
