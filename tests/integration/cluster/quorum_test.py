"""Tests quorum commits (--sync), which succeed only after another node has stored them."""

import contextlib
import fcntl
import os
import sqlite3
import threading

from cases import ClusterCase, connect, integrity, settled_position, wait_until
from nodes import PATIENCE

TABLE = "CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, pad)"


class Writer(threading.Thread):
    """Commits one number per transaction and records each result."""

    def __init__(self, path, journal, synchronous):
        super().__init__(name=f"{journal}-{synchronous}")
        self.path = path
        self.pragmas = [f"PRAGMA journal_mode={journal}", f"PRAGMA synchronous={synchronous}"]
        self.acknowledged = []
        self.refused = []
        self.ending = threading.Event()
        self.between_commits = None  # called once by this thread

    def run(self):
        db = sqlite3.connect(self.path, timeout=20, isolation_level=None)
        n = 0
        try:
            for statement in [*self.pragmas, TABLE]:
                db.execute(statement)
            while not self.ending.is_set():
                if self.between_commits:
                    self.between_commits()
                    self.between_commits = None
                n += 1
                try:
                    db.execute("INSERT INTO t VALUES(?, randomblob(600))", (n,))
                    self.acknowledged.append(n)
                except sqlite3.Error:
                    self.refused.append(n)
                    self.ending.wait(0.01)
        except sqlite3.Error:
            pass  # the node is gone
        finally:
            db.close()


def numbers(path):
    db = sqlite3.connect(path, timeout=20)
    try:
        return {n for n, in db.execute("SELECT n FROM t")}
    finally:
        db.close()


class Quorum(ClusterCase):
    def gated_pair(self, timeout="1s"):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", timeout, "--sync-databases", "free*=async"])
        replica = self.node("replica", primary)
        replica.wait_ready()
        return primary, replica

    def test_commits_fail_and_reads_succeed_without_a_replica(self):
        primary, replica = self.gated_pair()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=wal")
        db.execute(TABLE)
        db.execute("INSERT INTO t VALUES(1, 'kept')")
        db.commit()
        self.assertEqual(numbers(replica.path("a.db")), {1}, "the replica has the acknowledged commit")
        replica.suspend()
        with self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error"):
            db.execute("INSERT INTO t VALUES(2, 'refused')")
            db.commit()
        db.rollback()
        self.assertEqual(numbers(primary.path("a.db")), {1})
        with connect(primary.path("free.db")) as free:
            free.execute(TABLE)
        free.close()
        status = primary.status()
        self.assertEqual(status["sync"]["mode"], "2")
        self.assertGreaterEqual(status["sync"]["refused"], 1)
        replica.resume()
        replica.wait_ready()

        def commit():
            try:
                db.execute("INSERT INTO t VALUES(3, 'next')")
                db.commit()
                return True
            except sqlite3.OperationalError:
                db.rollback()
                return False

        wait_until(commit, 60, "a commit succeeds again")
        settled_position(primary, replica, "a.db")
        self.assertEqual(numbers(replica.path("a.db")), {1, 3})

    def pair_with_a_database(self):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", "60s"])
        replica = self.node("replica", primary)
        replica.wait_ready()
        db = connect(primary.path("app.db"))
        self.addCleanup(db.close)
        db.execute(TABLE)
        settled_position(primary, replica, "app.db")
        return db, replica

    @staticmethod
    def lock_wal_index(file, kind, count):
        """Locks `count` bytes from the WRITE lock on, once the node has released that."""
        def locked():
            with contextlib.suppress(OSError):
                fcntl.lockf(file, kind | fcntl.LOCK_NB, count, 120)
                return True
            return False
        wait_until(locked, 30, "the lock is granted")

    def test_shared_locks_on_a_replica_do_not_stop_commits(self):
        db, replica = self.pair_with_a_database()
        with open(replica.path("app.db-shm"), "rb") as index:
            self.lock_wal_index(index, fcntl.LOCK_SH, 9)
            for n in range(3):
                db.execute("INSERT INTO t VALUES(?, 0)", (n,))
        self.assertEqual(numbers(replica.path("app.db")), {0, 1, 2})

    def test_reader_on_a_replica_does_not_stop_a_change_of_page_size(self):
        db, replica = self.pair_with_a_database()
        reader = self.connection_process(replica.path("app.db"))
        reader.execute("BEGIN", "SELECT * FROM t")
        db.executescript("PRAGMA page_size=8192; VACUUM; INSERT INTO t VALUES(1, 0)")
        self.assertEqual(numbers(replica.path("app.db")), {1})
        self.assertRegex(replica.log_tail(), r"fencing the connections.* by process \d+")
        with self.assertRaises(sqlite3.DatabaseError):
            reader.execute("COMMIT", "SELECT * FROM t")

    def test_replica_names_the_process_whose_write_lock_stops_replication(self):
        db, replica = self.pair_with_a_database()
        writer = Writer(db.execute("PRAGMA database_list").fetchone()[2], "delete", "off")
        holder = f"locked by process {os.getpid()}"
        with open(replica.path("app.db-shm"), "r+b") as index:
            self.lock_wal_index(index, fcntl.LOCK_EX, 1)
            writer.start()
            self.addCleanup(writer.ending.set)
            wait_until(lambda: holder in replica.status()["databases"][0].get("warning", "") and holder in replica.log_tail(),
                       30, replica.log_tail, interval=0.1)
        writer.ending.set()
        writer.join()
        wait_until(lambda: "warning" not in replica.status()["databases"][0], 30, "the warning ends")

    def test_acknowledged_commits_survive_loss_of_primary(self):
        primary, replica = self.gated_pair(f"{PATIENCE:.0f}s")
        modes = [("wal", "normal"), ("wal", "full"), ("wal", "off"), ("delete", "full"), ("truncate", "off"), ("persist", "normal")]
        writers = [Writer(primary.path(f"{journal}-{sync}.db"), journal, sync) for journal, sync in modes]
        for writer in writers:
            writer.start()
            self.addCleanup(writer.join, 60)
            self.addCleanup(writer.ending.set)
        wait_until(lambda: all(len(w.acknowledged) >= 20 for w in writers), 60, "commits are acknowledged")
        replica.suspend()
        wait_until(lambda: all(w.refused for w in writers), 60, "commits are refused while the replica is stopped")
        replica.resume()
        before = [len(w.acknowledged) for w in writers]
        wait_until(lambda: all(len(w.acknowledged) >= n + 20 for w, n in zip(writers, before)), 60, "and acknowledged again")
        primary.kill()
        for writer in writers:
            writer.ending.set()
            writer.join(60)
        primary.detach_dead()
        primary.erase_data()
        for writer in writers:
            copy = replica.path(os.path.basename(writer.path))
            lost = set(writer.acknowledged) - numbers(copy)
            self.assertEqual(lost, set(), f"{writer.name}: acknowledged, and gone")
            self.assertEqual(integrity(copy), "ok")


class HotRestart(ClusterCase):
    def test_commit_keeps_waiting_across_hot_restart(self):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", "60s"])
        replica = self.node("replica", primary)
        replica.wait_ready()

        def suspend_replica():
            replica.suspend()

        for journal in ("wal", "delete"):
            name = f"{journal}.db"
            writer = Writer(primary.path(name), journal, "normal")
            writer.start()
            self.addCleanup(writer.join, 60)
            self.addCleanup(writer.ending.set)
            wait_until(lambda w=writer: len(w.acknowledged) >= 3, 60, "commits are acknowledged")
            self.addCleanup(replica.resume)
            writer.between_commits = suspend_replica  # so that no acknowledgement is in flight
            wait_until(lambda w=writer: not w.between_commits and primary.status()["sync"]["waiting"] == 1, 30, "a commit waits")
            before = len(writer.acknowledged)
            old = primary.kill_worker()
            primary.wait_worker(old)
            wait_until(lambda: primary.status()["sync"]["waiting"] == 1, 30, "it waits again")
            self.assertEqual(len(writer.acknowledged), before)
            replica.resume()
            wait_until(lambda w=writer, n=before: len(w.acknowledged) > n + 3, 60, "it goes on")
            writer.ending.set()
            writer.join(60)
            self.assertEqual(writer.refused, [])
            self.assertEqual(set(writer.acknowledged) - numbers(replica.path(name)), set())
