"""Prints measurements and reads the resource usage of a process."""

import os
import shutil
import threading

from nodes import TestFailure

TICKS = os.sysconf("SC_CLK_TCK")


class DiskUse:
    """Tracks the peak usage of a whole file system, which includes SQLite's unlinked temporary files."""

    def __init__(self, path):
        self.path = path
        self.before = self.least = shutil.disk_usage(path).free
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self._watch, daemon=True)
        self.thread.start()

    def _watch(self):
        while not self.ended.wait(0.2):
            self.least = min(self.least, shutil.disk_usage(self.path).free)

    def most(self):
        """Returns the peak usage since the previous call, in GiB."""
        now = shutil.disk_usage(self.path).free
        most, self.least = self.before - min(self.least, now), now
        return most / (1 << 30)

    def end(self):
        self.ended.set()
        self.thread.join()


class Figures:
    def __init__(self, limits):
        self.limits = limits
        self.beyond = []

    def show(self, name, value, unit, limit=None):
        print(f"{name:46s} {value:10.2f} {unit}" + (f"   (limit {limit})" if limit is not None else ""), flush=True)
        if limit is not None and value > limit:
            self.beyond.append(f"{name}: {value:.2f} {unit}, the limit is {limit}")

    def end(self):
        if self.limits and self.beyond:
            raise TestFailure("; ".join(self.beyond))


def memory_mb(node, key="VmRSS"):
    with open(f"/proc/{node.worker()}/status", encoding="ascii") as file:
        for line in file:
            if line.startswith(key + ":"):
                return int(line.split()[1]) / 1024
    return 0.0


def descriptors(node):
    return len(os.listdir(f"/proc/{node.worker()}/fd"))


def threads(node):
    return len(os.listdir(f"/proc/{node.worker()}/task"))


def cpu_seconds(node):
    with open(f"/proc/{node.worker()}/stat", encoding="ascii") as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS
