"""Fixture of the cluster tests: a temporary directory, nodes with automatic cleanup, and the command line."""

import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import unittest

SUPPORT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "support")
sys.path.insert(0, SUPPORT)

from cluster_nodes import ClusterNode, Etcd, Loopback  # noqa: E402
from connection_process import ConnectionProcess, python_client  # noqa: E402
from nodes import PATIENCE, Node, detach, end_on_signals, settle, settled_position, user_prefix, wait_position, wait_until  # noqa: E402  (the path comes first)
from users import OTHER_USER, ROOT, USER, as_root, as_user, become  # noqa: E402

BINARY = os.environ.get("SLUICE_BINARY", "")

FORWARD = ["--replica-writes", "forward"]

end_on_signals()  # a time-out leaves no mount behind


class ClusterCase(unittest.TestCase):
    """Gives each test a temporary directory. Stops, unmounts and removes its nodes afterwards.

    The test, its threads and its child processes run as `user`, which owns the directory and the mounts. Nodes, the
    command line and cleanups run as root. Use as_root() for an administrator's actions, such as reading a data directory.
    """

    user = USER

    def setUp(self):
        self.assertTrue(os.path.exists(BINARY), "SLUICE_BINARY must name the sluice executable")
        self.assertTrue(os.path.exists("/dev/fuse"), "these tests need /dev/fuse")
        self.root = tempfile.mkdtemp(prefix="sluice-cluster-")
        self.addCleanup(shutil.rmtree, self.root)
        os.chown(self.root, self.user, self.user)
        os.chmod(self.root, 0o755)
        Node.owner = self.user
        become(self.user)

    def doCleanups(self):
        become(ROOT)
        if self._outcome and not self._outcome.success and hasattr(self, "root"):
            subprocess.run("tail --verbose --lines=40 *.log", shell=True, cwd=self.root, timeout=60, check=False)
        return super().doCleanups()

    def assert_elapsed_below(self, elapsed, limit):
        """Bounds on elapsed time depend on the machine's load, so only tests/run --full checks them."""
        if "SLUICE_CHECK_TIMING" in os.environ:
            self.assertLess(elapsed, limit)

    def node(self, name, primary=None, extra=(), start=True):
        node = Node(BINARY, self.root, name, primary.url if primary else None, extra)
        self.addCleanup(node.close)
        if start:
            node.start()
        return node

    def pair(self, replica_extra=()):
        primary = self.node("primary")
        replica = self.node("replica", primary, replica_extra)
        replica.wait_ready()
        return primary, replica

    @staticmethod
    def restart_with_forwarding(node):
        if FORWARD[0] not in node.extra:
            node.stop()
            node.extra += FORWARD
            node.start()
            node.wait_ready()

    def elected_pair(self, extra=(), ttl="10s", node_class=ClusterNode):
        """Returns (primary, replica), both ready, with a lease in the etcd `self.store`. `extra` applies to both."""
        network = Loopback(2)
        self.store = Etcd(network, self.root)
        self.addCleanup(self.store.kill)
        self.store.start()
        primary, replica = (node_class(BINARY, self.root, network, self.store, number, ["--lease-ttl", ttl, *extra])
                            for number in range(2))
        self.addCleanup(primary.close)
        self.addCleanup(replica.close)
        primary.start()
        primary.wait_primary()
        replica.start()
        replica.wait_ready()
        return primary, replica

    def connection_process(self, path, user=None, **options):
        """Returns a ConnectionProcess that has opened `path`, a file name or a URI. `options` go to python_client()."""
        connection = ConnectionProcess(python_client(path, **options), user)
        self.addCleanup(connection.kill)
        connection.execute("PRAGMA busy_timeout")  # unlike any SELECT, it reads no page
        return connection

    def file(self, name, content=""):
        path = os.path.join(self.root, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(content)
        return path

    def database_file(self, name, rows=100, page_size=4096, journal_mode="delete"):
        """An ordinary database outside the mounts."""
        path = os.path.join(self.root, name)
        with connect(path) as db:
            db.execute(f"PRAGMA page_size={page_size}")
            db.execute(f"PRAGMA journal_mode={journal_mode}")
            fill(db, rows)
        db.close()
        return path

    @as_root()
    def sluice(self, *arguments, code=0, environment=None, seconds=60, user=ROOT):
        """Runs the command line as `user`; checks its exit code; (stdout, stderr)."""
        done = subprocess.run([*user_prefix(user), BINARY, *arguments], capture_output=True, text=True, timeout=seconds * PATIENCE,
                              check=False, env={**os.environ, **(environment or {})})
        self.assertEqual(done.returncode, code, f"{arguments}\n{done.stdout}\n{done.stderr}")
        return done.stdout, done.stderr

    @as_root()
    def sluice_to_file(self, path, *arguments):
        """Runs a command that writes the private file `path`, and gives that file to the test's user."""
        self.sluice(*arguments, path)
        os.chown(path, self.user, self.user)


@as_root()
def script_command(name):
    """Returns a command that runs a script of tests/support, even as a user that cannot read the source tree."""
    with open(os.path.join(SUPPORT, name), encoding="utf-8") as script:
        return [sys.executable, "-I", "-c", script.read()]


def connect(path, **options):
    return sqlite3.connect(path, isolation_level=None, timeout=options.pop("timeout", 10), **options)


def fill(db, rows, start=0):
    db.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, text TEXT)")
    db.execute("BEGIN")
    db.executemany("INSERT INTO t VALUES(?, ?)", ((n, f"row {n} " * 10) for n in range(start, start + rows)))
    db.execute("COMMIT")


def count(path):
    db = connect(path)
    try:
        return db.execute("SELECT count(*) FROM t").fetchone()[0]
    finally:
        db.close()


def integrity(path):
    db = connect(path)
    try:
        return db.execute("PRAGMA integrity_check").fetchone()[0]
    finally:
        db.close()


__all__ = ["BINARY", "FORWARD", "OTHER_USER", "ROOT", "USER", "ClusterCase", "Node", "as_root", "as_user",
           "connect", "count", "detach", "fill", "integrity", "script_command", "settle", "settled_position", "wait_position", "wait_until"]
