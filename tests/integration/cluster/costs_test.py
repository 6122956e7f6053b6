"""The costs of the main operations, as counts that do not depend on the machine's speed.

Each limit is the present figure, plus a margin for periodic work. Raise one only together with a benchmark that shows the effect.
"""

import collections
import contextlib
import re
import subprocess
import sys
import tempfile

from cases import ROOT, USER, ClusterCase, as_root, as_user, connect, settled_position
from proxy_test import ProxyCase

REPEATS = 200
SYNCS = ("fsync", "fdatasync")
OPEN_QUERY_CLOSE = f"""
import sqlite3, sys
for _ in range({REPEATS}):
    db = sqlite3.connect(sys.argv[1])
    db.execute("SELECT * FROM t").fetchall()
    db.close()
"""


def fuse_requests(node):
    found = re.findall(r'sluice_fuse_requests_total\{opcode="(\w+)"\} (\d+)', node.get("/metrics")[1].decode())
    return collections.Counter({opcode: int(count) for opcode, count in found})


class CostCase(ClusterCase):
    def native(self, node):
        if node.status()["io"] != "native":
            self.skipTest("the counts are those of FUSE passthrough")
        return node

    @contextlib.contextmanager
    def requests(self, node, **limits):
        """Checks the FUSE requests of each repeat. A kind without a limit must not occur."""
        before = fuse_requests(node)
        yield
        counts = {opcode: round(count / REPEATS) for opcode, count in (fuse_requests(node) - before).items()}
        self.assertEqual({opcode: count for opcode, count in counts.items() if count > limits.get(opcode, 0)}, {}, counts)

    @contextlib.contextmanager
    def system_calls(self, node, names, most, thread=None):
        """Checks how often the node's worker, or its thread of this name, makes any of these calls in each repeat."""
        with as_root():
            threads = dict(line.rsplit(maxsplit=1) for line in subprocess.check_output(["ps", "-Lo", "comm=,tid=", str(node.worker())], text=True).splitlines())
            target = ["--attach", threads[thread]] if thread else ["--follow-forks", "--attach", str(node.worker())]
            trace = self.enterContext(tempfile.NamedTemporaryFile("r", errors="replace"))
            tracer = subprocess.Popen(["strace", "--output", trace.name, "--trace=" + ",".join(names), *target], stderr=subprocess.PIPE, text=True)
        with tracer:
            try:
                self.assertIn("attached", tracer.stderr.readline())
                yield
            finally:
                # After SIGTERM, strace would wait for a thread that uses the mount, while it keeps the mount's threads stopped.
                with as_root():
                    tracer.kill()
        calls = collections.Counter(re.findall(r"^\d* *(\w+)\(", trace.read(), re.MULTILINE))
        self.assertLessEqual(calls.total() / REPEATS, most, calls)

    def database(self, node, synchronous):
        db = connect(node.path("app.db"))
        self.addCleanup(db.close)
        db.executescript(f"PRAGMA journal_mode=wal; PRAGMA synchronous={synchronous}; CREATE TABLE t(x); INSERT INTO t VALUES(1)")
        return db

    @staticmethod
    def repeat(db, statement):
        for _ in range(REPEATS):
            db.execute(statement).fetchall()


class OneNode(CostCase):
    def test_reads_and_unsynced_commits_do_not_reach_the_node(self):
        node = self.native(self.node("primary"))
        db = self.database(node, "normal")
        with self.requests(node):
            self.repeat(db, "SELECT count(*) FROM t")
            self.repeat(db, "INSERT INTO t VALUES(1)")

    def test_open_query_close(self):
        node = self.native(self.node("primary"))
        self.database(node, "normal")
        # RequestRun::part_of() must know each of these kinds, or the worker no longer follows the client's processor.
        for user, chowns in (USER, 0), (ROOT, 2):
            with self.subTest(user=user), self.requests(node, GETATTR=2, OPEN=3, RELEASE=3, SETATTR=chowns, GETXATTR=chowns), as_user(user):
                subprocess.run([sys.executable, "-c", OPEN_QUERY_CLOSE, node.path("app.db")], check=True)


class Quorum(CostCase, ProxyCase):
    def check_waiting_commits(self, wait, synchronous, **limits):
        primary, replica = self.proxied_pair("--sync", "2", "--sync-wait", wait)
        db = self.database(self.native(primary), synchronous)
        settled_position(primary, replica, "app.db")
        with self.requests(primary, **limits), self.system_calls(primary, SYNCS, 2.5), self.system_calls(replica, SYNCS, 1.5):
            self.repeat(db, "INSERT INTO t VALUES(1)")

    def test_synced_commit_is_one_request(self):
        self.check_waiting_commits("response", "full", FSYNC=1)

    def test_commit_that_always_waits(self):
        self.check_waiting_commits("commit", "normal", WRITE=3)

    def test_read_through_the_proxy_needs_no_connection_and_no_other_thread(self):
        primary, replica = self.proxied_pair("--sync", "2", "--sync-wait", "response", "--proxy-always-forward", "/write",
                                             "--set", "proxy.target-idle-timeout=60s", "--set", "proxy.threads=1")
        self.database(self.native(primary), "normal")
        for entry, calls, most in (primary, ["connect"], 1 / REPEATS), (replica, ["connect"], 1 / REPEATS), (primary, ["futex"], 0.5):
            connection = self.connection(entry)
            with self.system_calls(primary, calls, most, "proxy"):
                for _ in range(REPEATS):
                    connection.request("GET", "/" if entry is primary else "/write")
                    connection.getresponse().read()
