"""A node starts threads for concurrent work, and lets them exit afterwards."""

import concurrent.futures
import contextlib
import os

from cases import ClusterCase, as_root, connect, count, fill, settled_position, wait_until

MAX_IDLE_THREADS = 32


@as_root()
def thread_names(node):
    names = []
    for thread in os.listdir(f"/proc/{node.worker()}/task"):
        with contextlib.suppress(OSError), open(f"/proc/{node.worker()}/task/{thread}/comm", encoding="utf-8") as comm:
            names.append(comm.read().strip())
    return sorted(names)


class Threads(ClusterCase):
    def options(self):
        return ["--sync", "2", "--sync-timeout", "120s", "--replica-writes", "forward", "--backup", f"file://{self.root}/backup"]

    def expect_few_threads(self, *nodes):
        for node in nodes:
            wait_until(lambda: len(thread_names(node)) <= MAX_IDLE_THREADS, 60, lambda: thread_names(node), interval=0.2)

    def test_idle_elected_node_has_few_threads(self):
        primary, replica = self.elected_pair(self.options())
        with contextlib.closing(connect(replica.path("forwarded.db"), timeout=120)) as db:
            fill(db, 1)
        self.expect_few_threads(primary, replica)

    def test_idle_node_has_few_threads_after_200_concurrent_quorum_commits(self):
        # An elected primary would step down while its replica is suspended.
        primary = self.node("primary", extra=self.options())
        replica = self.node("replica", primary, self.options())
        replica.wait_ready()
        names = [f"{number}.db" for number in range(200)]

        def begin(name):
            db = connect(primary.path(name), timeout=120, check_same_thread=False)
            # An empty file would count as an ordinary file, and the other commits would first wait for its replication.
            db.execute("CREATE TABLE t(x)")
            db.execute("BEGIN IMMEDIATE")
            db.execute("INSERT INTO t VALUES(1)")
            return db

        def commit(db):
            with contextlib.closing(db):
                db.execute("COMMIT")

        with contextlib.closing(connect(replica.path("forwarded.db"), timeout=120)) as db:
            fill(db, 1)
        transactions = [begin(name) for name in names]
        with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
            replica.suspend()
            try:
                commits = [pool.submit(commit, db) for db in transactions]
                wait_until(lambda: primary.status()["sync"]["waiting"] == len(names), 100, "all commits wait", interval=0.2)
            finally:
                replica.resume()
            for one in commits:
                one.result()
        for name in names:
            settled_position(primary, replica, name)
        self.assertEqual(count(primary.path("forwarded.db")), 1)
        self.expect_few_threads(primary, replica)
