"""A primary and a replica, and the operator's commands for them."""

import os
import subprocess

from nodes import PATIENCE, WITHOUT_HOT_RESTART, Node, TestFailure, wait_until


class Pair:
    """`etcd` is the lease store, or None for a static lease. `flags` apply to both nodes."""

    def __init__(self, binary, root, etcd, hot_restart, flags):
        if not hot_restart:
            flags = [*flags, *WITHOUT_HOT_RESTART]
        self.nodes = [Node(binary, root, name, extra=["--allow-other", "--hostname", name, *flags])
                      for name in ("node0", "node1")]
        self.primary, self.replica = self.nodes
        self.running = []
        for node in self.nodes:
            if etcd is not None:
                node.extra += ["--lease", "etcd", "--etcd", etcd.url, "--lease-key", os.path.basename(root), "--lease-ttl", "30s",
                               "--advertise-url", node.url, "--members", f"{self.primary.url},{self.replica.url}"]
        if etcd is None:
            self.replica.primary_url = self.primary.url

    def role(self, node):
        return "primary" if node is self.primary else "replica"

    def start(self):
        """Starts the nodes that are not running, and gives each its previous role."""
        for node in (self.primary, self.replica):
            if node not in self.running:
                node.start()
                self.running.append(node)
        self._establish_roles()

    def stop(self, node, crash):
        self.running.remove(node)
        if crash:
            node.kill()
        else:
            node.stop()

    def promote(self):
        self.primary, self.replica = self.replica, self.primary
        self._establish_roles()

    def upgrade(self, node):
        self.command(node, "upgrade")
        self._wait_ready()

    def _establish_roles(self):
        self._wait_ready()
        if self.primary.status()["role"] != "primary":
            self.command(self.primary, "cluster promote")
            wait_until(lambda: self.replica.status()["role"] == "replica", 30, "the old primary becomes a replica")
            self._wait_ready()

    def _wait_ready(self):
        for node in self.running:
            node.wait_ready(30)

    @staticmethod
    def command(node, name, *arguments):
        """Runs `sluice NAME`. Raises TestFailure if it fails or hangs."""
        what = f"sluice {name} {' '.join(arguments)} on {node.name}"
        try:
            subprocess.run([node.binary, *name.split(), "--url", node.url, *arguments], capture_output=True, text=True,
                           timeout=30 * PATIENCE, check=True)
        except subprocess.TimeoutExpired:
            raise TestFailure(f"{what} hangs") from None
        except subprocess.CalledProcessError as error:
            raise TestFailure(f"{what} fails: {error.stdout}{error.stderr}") from None

    def close(self):
        for node in self.nodes:
            node.close()
