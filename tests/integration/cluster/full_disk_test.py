"""Tests a full disk on either node. The node loses no data, reports the condition and resumes by itself."""

import contextlib
import os
import sqlite3
import unittest

from cases import ClusterCase, as_root, connect, count, detach, fill, integrity, settled_position, wait_until
from nodes import TestFailure, fill_disk, small_disk

MEGABYTE = 1 << 20


class FullDisk(ClusterCase):
    def small_node(self, name, primary=None, megabytes=12):
        """A node whose data directory is a file system of so many megabytes."""
        data = os.path.join(self.root, name + "-data")
        small_disk(data, megabytes)
        self.addCleanup(detach, data)
        return self.node(name, primary)

    def waiting(self, node, name):
        return [d["waiting"] for d in node.status()["databases"] if d["name"] == name and "waiting" in d]

    def metric(self, node, line):
        return line in node.get("/metrics")[1].decode()

    def test_replica_reports_full_disk_and_catches_up(self):
        primary = self.node("primary")
        replica = self.small_node("replica", primary)
        replica.wait_ready()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=wal")
        fill(db, 100)
        settled_position(primary, replica, "a.db")
        filler = fill_disk(replica.data, leave=64 * 1024)
        for n in range(1, 6):
            fill(db, 3000, start=n * 10000)
        wait_until(lambda: self.waiting(replica, "a.db"), 30, "the replica says that its disk is full")
        self.assertTrue(self.metric(replica, 'sluice_db_waiting{db="a.db"} 1'))
        self.assertEqual(integrity(replica.path("a.db")), "ok")
        self.assertGreaterEqual(count(replica.path("a.db")), 100)
        self.assertLess(count(replica.path("a.db")), 15100)
        stdout, _ = self.sluice("status", "--url", replica.url)
        self.assertIn("a.db is WAITING for space", stdout)
        with as_root():
            os.unlink(filler)
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 15100)
        wait_until(lambda: not self.waiting(replica, "a.db"), 10, "it no longer waits")
        self.assertEqual(replica.log_tail(100000).count("waits for space"), 1, "said once")

    def full_primary(self, mode):
        primary = self.small_node("primary")
        replica = self.node("replica", primary)
        replica.wait_ready()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        db.execute(f"PRAGMA journal_mode={mode}")
        fill(db, 100)
        settled_position(primary, replica, "a.db")
        filler = fill_disk(primary.data, leave=300 * 1024)
        committed = 100
        with self.assertRaises(sqlite3.Error) as full:
            for n in range(1, 1000):
                fill(db, 500, start=n * 1000)
                committed += 500
        self.assertIn("full", str(full.exception))
        if db.in_transaction:
            db.execute("ROLLBACK")
        self.assertEqual(count(primary.path("a.db")), committed)
        with as_root():
            os.unlink(filler)
        fill(db, 500, start=2000000)
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), committed + 500)
        self.assertEqual(integrity(primary.path("a.db")), "ok")
        self.assertEqual(integrity(replica.path("a.db")), "ok")
        self.assertEqual([d for d in primary.status()["databases"] if "fault" in d or "waiting" in d], [])

    def test_application_on_a_full_primary_wal(self):
        self.full_primary("wal")

    def test_application_on_a_full_primary_delete(self):
        self.full_primary("delete")

    def test_application_on_a_full_primary_persist(self):
        self.full_primary("persist")

    def try_everything(self, primary, n):
        """Runs operations with different space requirements. Any of them may fail."""
        db = connect(primary.path("a.db"))
        try:
            for step in (f"INSERT INTO t VALUES ({n}, 'x')", f"PRAGMA page_size={(1024, 2048, 4096)[n % 3]}", "VACUUM", f"DELETE FROM t WHERE id={n}"):
                try:
                    db.execute(step)
                except sqlite3.Error:
                    pass
        finally:
            db.close()
        os.unlink(primary.path(f"gone{n}.db"))
        try:
            os.rename(primary.path(f"moved{n}.db"), primary.path("target.db"))
        except OSError:
            pass

    def any_rest(self, small):
        """Checks that, for any amount of free space, the nodes converge without a restart once space is
        freed."""
        primary = self.small_node("primary") if small == "primary" else self.node("primary")
        replica = self.small_node("replica", primary) if small == "replica" else self.node("replica", primary)
        replica.wait_ready()
        full = primary if small == "primary" else replica
        for n, leave in enumerate((0, 4096, 20000, 100000)):
            for name in ("a", f"gone{n}", f"moved{n}"):
                db = connect(primary.path(name + ".db"))
                fill(db, 100, start=n * 100)
                db.close()
                settled_position(primary, replica, name + ".db")
            filler = fill_disk(full.data, leave)
            self.try_everything(primary, n)
            with as_root():
                os.unlink(filler)
            for name in ("a.db", "target.db"):
                wait_until(lambda: os.path.exists(replica.path(name)), 30, f"{name} is on the replica after {leave} bytes")
                settled_position(primary, replica, name)
                for node in (primary, replica):
                    node.verify(name)
                    self.assertEqual(integrity(node.path(name)), "ok")
                self.assertEqual(count(replica.path(name)), count(primary.path(name)))
            wait_until(lambda: not os.path.exists(replica.path(f"gone{n}.db")), 30, f"a removal arrives after {leave} bytes")
        self.assertEqual([d for node in (primary, replica) for d in node.status()["databases"] if "fault" in d or "waiting" in d], [])

    def test_primary_handles_any_amount_of_free_space(self):
        self.any_rest("primary")

    def test_replica_handles_any_amount_of_free_space(self):
        self.any_rest("replica")

    def test_primary_restarts_while_the_disk_is_full(self):
        primary = self.small_node("primary")
        db = connect(primary.path("a.db"))
        fill(db, 100)
        db.close()
        fill_disk(primary.data)
        primary.stop()
        primary.start()
        self.assertEqual(count(primary.path("a.db")), 100)

    def test_idle_replica_starts_while_the_disk_is_full(self):
        primary = self.node("primary")
        replica = self.small_node("replica", primary)
        replica.wait_ready()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        fill(db, 100)
        settled_position(primary, replica, "a.db")
        files = [os.path.join(node.data, "fs", "a.db") for node in (primary, replica)]
        with as_root():
            wait_until(lambda: os.stat(files[1]).st_blocks * 512 >= os.path.getsize(files[0]), 30, "all of it is in the file")
        filler = fill_disk(replica.data)
        replica.stop()
        self.fill_rest(replica)
        replica.start()
        self.assertEqual(count(replica.path("a.db")), 100)
        with as_root():
            os.unlink(filler)
        fill(db, 100, start=1000)
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 200)

    def restart_full_replica(self, end):
        """The replica serves its current data, reports the full disk and resumes without another restart."""
        primary = self.node("primary")
        replica = self.small_node("replica", primary)
        replica.wait_ready()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=wal")
        fill(db, 100)
        settled_position(primary, replica, "a.db")
        reader = connect(replica.path("a.db"))  # pins the WAL, so new commits are not checkpointed
        reader.execute("BEGIN")
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        fill(db, 3000, start=1000)
        settled_position(primary, replica, "a.db")
        filler = fill_disk(replica.data)
        fill(db, 3000, start=10000)
        wait_until(lambda: self.waiting(replica, "a.db"), 30, "the replica says that its disk is full")
        reader.close()
        end(replica)
        self.fill_rest(replica)
        # The wal-index is lost with the mount, so the node reports an error and exits.
        if os.environ.get("SLUICE_TEST_IO") == "plain":
            with self.assertRaisesRegex(TestFailure, "No space left on device"):
                replica.start()
            with as_root():
                os.unlink(filler)
            replica.start()
            return self.caught_up(primary, replica)
        replica.start()
        self.assertEqual(count(replica.path("a.db")), 3100)
        self.assertEqual(integrity(replica.path("a.db")), "ok")
        wait_until(lambda: self.waiting(replica, "a.db"), 30, "the replica says that its disk is full")
        with as_root():
            os.unlink(filler)
        return self.caught_up(primary, replica)

    def caught_up(self, primary, replica):
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 6100)
        self.assertEqual(integrity(replica.path("a.db")), "ok")
        replica.verify("a.db")

    @as_root()
    def fill_rest(self, node):
        with contextlib.suppress(OSError), open(os.path.join(node.data, "rest"), "wb", buffering=0) as rest:
            while rest.write(b"x" * 4096):
                pass

    def test_wal_stays_until_its_commits_fit_into_the_database(self):
        node = self.small_node("primary")
        client = self.connection_process(node.path("a.db"))
        client.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", "INSERT INTO t VALUES(randomblob(100000))")
        node.position("a.db")
        with as_root():
            self.fill_rest(node)
        for _ in range(2):  # the second attempt finds no connection
            self.assertRaisesRegex(OSError, "No space", os.unlink, node.path("a.db-wal"))
        with as_root():
            os.unlink(os.path.join(node.data, "rest"))
        os.unlink(node.path("a.db-wal"))
        self.assertEqual((count(node.path("a.db")), integrity(node.path("a.db"))), (1, "ok"))

    def test_stopped_replica_starts_while_the_disk_is_full(self):
        self.restart_full_replica(lambda replica: replica.stop())

    def test_killed_replica_starts_while_the_disk_is_full(self):
        self.restart_full_replica(lambda replica: replica.kill())


if __name__ == "__main__":
    unittest.main()
