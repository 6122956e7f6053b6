"""Kills the primary's worker in the middle of an operation, and lets the lease expire before the next worker starts.

That worker finds every WAL immutable (I6). It must recover the operation and become a replica without losing a commit.
"""

import concurrent.futures
import contextlib
import os
import signal
import sqlite3
import time
import unittest

from cases import connect, count, wait_until
from elected_hot_restart_test import ElectedCase
from hot_restart_steps_test import count_steps

LEASE_SECONDS = 2


class ExpiryCase(ElectedCase):
    """A scenario prepares a new folder of the primary. It returns an operation, and the folder's content before and after it.
    The content maps each database to its number of rows."""

    def start_cluster(self, sync):
        self.counters, self.connections = {}, []
        self.cluster(sync, ttl=f"{LEASE_SECONDS}s", replica_writes="forward" if sync == "quorum" else "wait")

    def step_environment(self, _node):
        return []

    def start_node(self, node):
        self.counters[node] = count_steps(node, ["SLUICE_STEP_SUSPENDS_SUPERVISOR=1", *self.step_environment(node)])
        node.start()

    def open_database(self, path, rows):
        """Returns a connection whose commits are only in the WAL."""
        client = self.connection_process(path, timeout=60)
        client.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", *["INSERT INTO t VALUES(1)"] * rows)
        self.connections.append(client)
        return client

    def rename(self, folder):
        self.open_database(f"{folder}/a.db", 1)
        return lambda: os.rename(f"{folder}/a.db", f"{folder}/b.db"), {"a.db": 1}, {"b.db": 1}

    def replacement(self, folder):
        self.open_database(f"{folder}/b.db", 2)
        operation, before, after = self.rename(folder)
        return operation, {**before, "b.db": 2}, after

    def directory_rename(self, folder):
        os.mkdir(f"{folder}/old")
        self.open_database(f"{folder}/old/a.db", 1)
        return lambda: os.rename(f"{folder}/old", f"{folder}/new"), {"old/a.db": 1}, {"new/a.db": 1}

    def removal(self, folder):
        self.open_database(f"{folder}/a.db", 1)
        return lambda: os.unlink(f"{folder}/a.db"), {"a.db": 1}, {}

    def commit(self, folder):
        client = self.open_database(f"{folder}/a.db", 1)
        return lambda: client.execute("INSERT INTO t VALUES(2)"), {"a.db": 1}, {"a.db": 2}

    def last_close(self, folder):
        return self.open_database(f"{folder}/a.db", 1).close, {"a.db": 1}, {"a.db": 1}

    def interrupt(self, node, operation, step):
        """Returns whether the worker was killed, and whether the operation has succeeded."""
        counter, worker = self.counters[node], node.worker()
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            counter.value = step
            result = pool.submit(operation)
            try:
                wait_until(lambda: counter.value <= 0 or result.done(), 60, "the kill, or the end of the operation", interval=0.001)
                # Heartbeats are steps too, so the kill always comes. Resetting the counter would race with it.
                was_interrupted = not result.done()
                wait_until(lambda: counter.value <= 0, 60, "the kill")
                time.sleep(LEASE_SECONDS)
                node.process.send_signal(signal.SIGCONT)
                node.wait_worker(after=worker)
                error = result.exception(60)
            except BaseException:
                node.kill()  # ends the operation, for which the pool waits
                raise
        self.assertIsInstance(error, (type(None), OSError, sqlite3.OperationalError))
        return was_interrupted, error is None

    def agreed_content(self, folder):
        """Waits until all nodes have the same databases in the folder, and returns its content."""
        def names(node):
            top = node.path(folder)
            return sorted(os.path.relpath(f"{path}/{name}", top) for path, _, files in os.walk(top) for name in files if name.endswith(".db"))

        primary = wait_until(self.primary, 60, "all nodes are ready")
        wait_until(lambda: all(names(node) == names(primary) for node in self.nodes), 60, lambda: f"equal names: {[*map(names, self.nodes)]}")
        self.expect_equal([f"{folder}/{name}" for name in names(primary)])
        return {name: count(primary.path(f"{folder}/{name}")) for name in names(primary)}

    def run_step(self, scenario, step, sync):
        """Returns False if the operation has ended before that step."""
        node, folder = wait_until(self.primary, 60, "all nodes are ready"), str(step)
        epoch = self.epoch(node)
        os.mkdir(node.path(folder))
        operation, before, after = scenario(node.path(folder))
        wait_until(lambda: all(len({one.position(f"{folder}/{name}") for one in self.nodes}) == 1 for name in before), 60, "replication")

        was_interrupted, has_succeeded = self.interrupt(node, operation, step)
        wait_until(lambda: all(one.status()["adopted"] > epoch for one in self.nodes), 60, "all nodes adopt the next epoch")
        content = self.agreed_content(folder)
        self.assertIn(content, [after] if has_succeeded and sync == "quorum" else [before, after])
        self.assertNotRegex(node.log_tail(200), "ended with status|killed by signal (?!9)|cannot become a replica|cannot make the WALs immutable")

        primary = wait_until(self.primary, 60, "all nodes are ready")
        for name in content:  # the former primary must apply this commit to a WAL that was immutable
            with contextlib.closing(connect(primary.path(f"{folder}/{name}"), timeout=60)) as db:
                db.execute("INSERT INTO t VALUES(3)")
        self.assertEqual(self.agreed_content(folder), {name: rows + 1 for name, rows in content.items()})
        while self.connections:
            self.connections.pop().kill()
        return was_interrupted


class AfterTheFileHasMoved(ExpiryCase):
    def step_environment(self, node):
        return [f"SLUICE_STEP_UNLESS_EXISTS={node.data}/fs/1/a.db"]

    def test_replacement(self):
        """Recovery has to merge the WAL of the source, and to set that of the target aside."""
        self.start_cluster("quorum")
        self.assertTrue(self.run_step(self.replacement, 1, "quorum"))


class AtEveryStep(ExpiryCase):
    def sweep(self, scenario, sync="quorum"):
        self.start_cluster(sync)
        for step in range(1, 200):
            print(f"a kill before step {step}", flush=True)
            if not self.run_step(scenario, step, sync):
                self.assertGreater(step, 4, "the library has not counted the steps")
                return
        self.fail("the operation has no end")

    def test_rename(self):
        self.sweep(self.rename)

    def test_replacement(self):
        self.sweep(self.replacement)

    def test_replacement_without_a_quorum(self):
        self.sweep(self.replacement, "async")

    def test_directory_rename(self):
        self.sweep(self.directory_rename)

    def test_removal(self):
        self.sweep(self.removal)

    def test_commit(self):
        self.sweep(self.commit)

    def test_last_close(self):
        self.sweep(self.last_close)


if __name__ == "__main__":
    unittest.main()
