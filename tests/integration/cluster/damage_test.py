"""Tests files that are damaged or changed offline. Only one database is affected, and no loss is silent."""

import glob
import os
import sqlite3
import unittest

from cases import ClusterCase, as_root, connect, count, fill, integrity, settled_position, wait_until


@as_root()
def log_files(node, name="a.db"):
    return sorted(glob.glob(os.path.join(node.data, "log", name, "*.seg")))


@as_root()
def damage(path, offset=0, size=64):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(b"\x5a" * size)


def database(node, name, rows=50, mode="wal"):
    db = connect(node.path(name))
    db.execute(f"PRAGMA journal_mode={mode}")
    fill(db, rows)
    db.close()


def status_of(node, name="a.db"):
    return next((d for d in node.status()["databases"] if d["name"] == name), {})


class DamagedLog(ClusterCase):
    def test_primary_serves_other_databases_and_replicas_keep_their_copies(self):
        primary = self.node("primary")
        middle = self.node("middle", primary)
        edge = self.node("edge", middle)
        for name in ("a.db", "b.db"):
            database(primary, name)
        primary.position("a.db")
        db = connect(primary.path("a.db"))
        db.execute("PRAGMA user_version=1")  # a second change set, so that a new log is behind
        db.close()
        settled_position(primary, edge, "a.db")
        settled_position(primary, edge, "b.db")
        primary.stop()
        damage(log_files(primary)[-1])
        # The middle node restarts empty and must not conclude that the database is deleted.
        middle.stop()
        middle.erase_data()
        primary.start()
        middle.start()
        fault = status_of(primary)["fault"]
        self.assertIn(log_files(primary)[-1], fault)
        self.assertIn("docs/reference/repairs.md", fault)
        self.assertIn('sluice_db_stopped{db="a.db"} 1', primary.get("/metrics")[1].decode())
        stdout, _ = self.sluice("status", "--url", primary.url)
        self.assertIn("a.db is STOPPED", stdout)
        with self.assertRaises(sqlite3.Error):
            connect(primary.path("a.db")).execute("INSERT INTO t VALUES(1000, 'x')")
        db = connect(primary.path("b.db"))
        db.execute("INSERT INTO t VALUES(1000, 'x')")
        db.close()
        settled_position(primary, edge, "b.db")
        edge.wait_ready()
        self.assertEqual(count(edge.path("a.db")), 50, "the edge has put its copy away")
        # As docs/reference/repairs.md says.
        middle.stop()
        primary.stop()
        with as_root():
            os.rename(os.path.join(primary.data, "log", "a.db"), os.path.join(primary.data, "lost+found", "a.db-log"))
        primary.start()
        self.assertNotIn("fault", status_of(primary))
        middle.start()  # makes the edge reconnect and compare histories
        wait_until(lambda: "refusal" in edge.status()["primary"], 20, "the edge refuses the new log")
        self.sluice("repair", "rejoin", "--force", "--url", edge.url)
        db = connect(primary.path("a.db"))
        db.execute("INSERT INTO t VALUES(1000, 'x')")
        db.close()
        for node in (middle, edge):
            settled_position(primary, node, "a.db")
            self.assertEqual(count(node.path("a.db")), 51)
            node.verify("a.db")

    def test_replica_resynchronizes_the_database(self):
        primary, replica = self.pair()
        for name in ("a.db", "b.db"):
            database(primary, name)
            settled_position(primary, replica, name)
        replica.stop()
        damage(log_files(replica)[-1])
        replica.start()
        replica.wait_ready()
        for name in ("a.db", "b.db"):
            settled_position(primary, replica, name)
            self.assertEqual(integrity(replica.path(name)), "ok")
        with as_root():
            self.assertTrue(glob.glob(os.path.join(replica.data, "lost+found", "a.db-log-1", "*.seg")))
        db = connect(primary.path("a.db"))
        db.execute("INSERT INTO t VALUES(1000, 'x')")
        db.close()
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 51)

    def test_damaged_change_set_is_not_extracted(self):
        primary = self.node("primary")
        database(primary, "a.db")
        primary.position("a.db")
        out = os.path.join(self.root, "1.ltx")
        self.sluice("repair", "log", "extract", "--url", primary.url, "a.db", "1", out)
        os.unlink(out)
        damage(log_files(primary)[0], 192 + 128 + 130, 16)  # behind headers of segment, record and LTX
        _, stderr = self.sluice("repair", "log", "extract", "--url", primary.url, "a.db", "1", out, code=1)
        self.assertIn("damaged", stderr)
        self.assertIn(log_files(primary)[0], stderr)
        self.assertFalse(os.path.exists(out))


class WhileNoNodeRan(ClusterCase):
    def changed_after_a_kill(self, mode):
        primary, replica = self.pair()
        database(primary, "a.db", mode=mode)
        settled_position(primary, replica, "a.db")
        primary.kill()

        @as_root()
        def noted():
            with open(os.path.join(primary.data, "life"), encoding="ascii") as life:
                return life.read() == "ended\n"

        wait_until(noted, 30, "the end of the node is noted")
        with as_root():
            db = connect(os.path.join(primary.data, "fs", "a.db"))
            db.execute("UPDATE t SET text='by hand' WHERE id=7")
            db.close()
            self.assertFalse(os.path.exists(os.path.join(primary.data, "fs", "a.db-wal")))
        primary.start()
        self.sluice("repair", "adopt", "--url", primary.url, "a.db")
        settled_position(primary, replica, "a.db")
        db = connect(f"file:{replica.path('a.db')}?mode=ro", uri=True)
        self.assertEqual(db.execute("SELECT text FROM t WHERE id=7").fetchone()[0], "by hand")
        db.close()

    def test_offline_change_to_wal_database_can_be_adopted(self):
        self.changed_after_a_kill("wal")

    def test_offline_change_to_rollback_database_can_be_adopted(self):
        self.changed_after_a_kill("delete")

    def test_kill_without_changes_causes_no_rescan(self):
        primary = self.node("primary")
        database(primary, "a.db")
        primary.position("a.db")
        primary.kill()
        primary.start()
        self.assertIn("\nsluice_capture_reconciliations_total 0\n", primary.get("/metrics")[1].decode())


if __name__ == "__main__":
    unittest.main()
