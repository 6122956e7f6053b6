"""Runs the CSI plugin without Kubernetes. The test takes the place of the kubelet and the container runtime."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import grpc

from nodes import wait_until
from shell import BUILD
from users import USER


def field(number, value):
    """Encodes a string or a message as a protobuf field, independently of the plugin's own definitions."""
    data = value if isinstance(value, bytes) else str(value).encode()
    size = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *size]) + data


def in_container(user=USER):
    """Returns a command prefix for new PID and mount namespaces, with the propagation HostToContainer."""
    return ["unshare", "--pid", "--kill-child", "--mount-proc", "--propagation=slave",
            "setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "--no-new-privs"]


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def signal_container(process, number=signal.SIGKILL):
    """Signals the first process in the container that `process`, a command of in_container(), has started."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for pid in children(process.pid):
            os.kill(pid, number)


class Plugin:
    def __init__(self, root, driver="sluice-csi", options=()):
        self.root = Path(root)
        self.socket = self.root / f"plugins_registry/{driver}.sock"
        self.socket.parent.mkdir()
        (self.root / "pods").mkdir()
        self.command = [BUILD / "sluice-csi", "--node-name=test", f"--kubelet-dir={root}", *options]
        self.process = None

    def start(self):
        self.process = subprocess.Popen(["unshare", "--mount", "--propagation=unchanged", *self.command])
        wait_until(lambda: self.call("Identity/Probe", b"") == "OK", 30, "the plugin answers", interval=0.1)

    def kill(self):
        self.process.kill()
        self.process.wait(30)

    def call(self, method, request):
        """Returns the name of the status code."""
        with grpc.insecure_channel(f"unix:{self.socket}") as channel:
            try:
                channel.unary_unary(f"/csi.v1.{method}")(request, timeout=20)
            except grpc.RpcError as error:
                return error.code().name
        return "OK"

    def target(self, pod, name="volume"):
        directory = self.root / "pods" / pod / "volumes/kubernetes.io~csi" / name
        directory.mkdir(parents=True, exist_ok=True)
        return directory / "mount"

    def publish(self, target, more=b""):
        return self.call("Node/NodePublishVolume", field(1, "id") + field(4, target) + field(5, field(2, b"")) + more)

    def unpublish(self, target):
        return self.call("Node/NodeUnpublishVolume", field(1, "id") + field(2, target))

    def volume_threads(self):
        names = []
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                names.append((task / "comm").read_text().strip())
        return names.count("csi-volume")

    def mounts(self):
        return [line for line in Path("/proc/self/mounts").read_text().splitlines() if f" {self.root}/" in line]
