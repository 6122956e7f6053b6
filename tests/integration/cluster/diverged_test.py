"""Tests a former primary that rejoins with unreplicated commits, and the effect of promises on
replication."""

import os
import subprocess
import sys
import unittest

from cases import ClusterCase, connect, count, fill, integrity, wait_same_position


class Diverged(ClusterCase):
    def fail_over(self, modes):
        """Kills the primary with 50 unreplicated rows per database. The replica becomes the primary and
        diverges."""
        primary, replica = self.pair()
        for mode in modes:
            db = connect(primary.path(mode + ".db"))
            db.execute(f"PRAGMA journal_mode={mode}")
            fill(db, 20_000)
            db.close()
            wait_same_position(primary, replica, mode + ".db")
            replica.export(mode + ".db", os.path.join(self.root, mode + "-common.db"))
        replica.stop()
        for mode in modes:
            db = connect(primary.path(mode + ".db"))
            for n in range(50):
                db.execute("INSERT INTO t VALUES(?, 'lost')", (100_000 + n,))
            db.close()
        alone = connect(primary.path("alone.db"))
        fill(alone, 10)
        alone.close()
        primary.position("alone.db")
        primary.kill()
        replica.primary_url = None
        replica.start()
        for mode in modes:
            db = connect(replica.path(mode + ".db"))
            for n in range(3):
                db.execute("INSERT INTO t VALUES(?, 'new')", (200_000 + n,))
            db.close()
        primary.primary_url = replica.url
        primary.start()
        primary.wait_ready()
        return replica, primary

    def test_unreplicated_commits_of_former_primary_are_saved(self):
        modes = ("wal", "delete", "persist")
        now, before = self.fail_over(modes)
        for mode in modes:
            wait_same_position(now, before, mode + ".db")
            self.assertEqual(count(before.path(mode + ".db")), 20_003)
            self.assertEqual(integrity(before.path(mode + ".db")), "ok")
        # Only the differing pages were transferred.
        size = sum(os.path.getsize(now.path(mode + ".db")) for mode in modes)
        self.assertLess(before.bytes_received(), size / 4)

        reports = {report["database"]: report for report in before.status()["diverged"]}
        self.assertEqual(set(reports), {mode + ".db" for mode in modes} | {"alone.db"})
        url = ("--url", before.url)
        listed = self.sluice("diverged", "list", *url)[0]
        self.assertIn("diverged show", self.sluice("status", *url)[0])
        self.assertIn(b"sluice_diverged 4", before.get("/metrics")[1])
        for name, report in reports.items():
            self.assertIn(report["id"], listed)
            old = os.path.join(self.root, "old-" + name)
            self.sluice_to_file(old, "diverged", "export", *url, name, report["id"])
            self.assertEqual(integrity(old), "ok")
            if name == "alone.db":
                self.assertEqual(count(old), 10)
                continue
            self.assertEqual(count(old), 20_050)
            self.assertGreater(report["change_sets"], 0)
            self.assertIn(report["pos"]["txid"], self.sluice("diverged", "show", *url, name, report["id"])[0])
            # The same from the change sets alone.
            rebuilt = os.path.join(self.root, "rebuilt-" + name)
            common = os.path.join(self.root, name.replace(".db", "-common.db"))
            self.sluice_to_file(rebuilt, "diverged", "export", *url, "--base", common, name, report["id"])
            self.assertEqual(count(rebuilt), 20_050)
            self.assertEqual(integrity(rebuilt), "ok")
            _, err = self.sluice("diverged", "export", *url, "--force", "--base", old, name, report["id"], rebuilt, code=1)
            self.assertIn("the ancestor position", err)

    def test_cleanly_stopped_primary_does_not_diverge(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"))
        fill(db, 100)
        db.close()
        wait_same_position(primary, replica, "a.db")
        primary.stop()
        replica.stop()
        replica.primary_url = None
        replica.start()
        primary.primary_url = replica.url
        primary.start()
        primary.wait_ready()
        wait_same_position(replica, primary, "a.db")
        self.assertEqual(primary.status()["primary"]["resyncs"], 0)
        self.assertNotIn("diverged", primary.status())
        self.assertEqual(primary.list_data("lost+found"), [])

    def test_commits_made_after_replica_crash_are_saved(self):
        """A waiting client gets the write lock when the node dies. On the native path, its COMMIT needs no
        request and succeeds."""
        primary, replica = self.pair(["--replica-writes", "wait"])
        names = ("ended.db", "running.db", "idle.db", "was_wal.db")
        for name in names:
            db = connect(primary.path(name))
            if name == "was_wal.db":
                db.execute("PRAGMA journal_mode=WAL")
            fill(db, 2000)
            db.close()
            wait_same_position(primary, replica, name)
        writers = {name: Waiting(self, replica.path(name)) for name in names if name != "idle.db"}
        # These readers hold back the backfill after an idle second. It would drop cached pages, which a dead mount cannot read.
        readers = [self.connection_process(replica.path(name)) for name in writers]
        for reader in readers:
            reader.execute("BEGIN", "SELECT count(*) FROM t")
        for db in (connect(primary.path(name)) for name in names):  # frames of the node's own are there, too
            db.execute("UPDATE t SET text = 'from the primary' WHERE id % 10 = 0")
            db.close()
        for name in names:
            wait_same_position(primary, replica, name)
        replica.kill()
        for reader in readers:
            reader.kill()
        for name, writer in writers.items():
            self.assertEqual(writer.result(), "committed", name)
            if name != "running.db":
                writer.end()
        replica.start()
        replica.wait_ready()
        reports = {report["database"]: report for report in replica.status()["diverged"]}
        self.assertEqual(set(reports), set(writers))
        for name in names:
            wait_same_position(primary, replica, name)
            self.assertEqual(count(replica.path(name)), 2000)
            self.assertEqual(integrity(replica.path(name)), "ok")
            if name not in reports:
                continue
            old = os.path.join(self.root, "old-" + name)
            self.sluice_to_file(old, "diverged", "export", "--url", replica.url, name, reports[name]["id"])
            self.assertEqual(integrity(old), "ok")
            self.assertEqual(count(old), 2001, name)
        for name in names:
            self.sluice("verify", name, "--url", replica.url)
        replica.kill()
        replica.start()
        self.assertEqual(len(replica.status()["diverged"]), len(writers), "nothing was found twice")


WAITING = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=120)
db.execute('PRAGMA synchronous=NORMAL')  # no sync goes through a dead mount
db.execute('SELECT count(*) FROM t').fetchone()
print('connected', flush=True)
db.execute("INSERT INTO t VALUES(1000000, 'after the end')")
print('committed', flush=True)
sys.stdin.readline()
"""


class Waiting:
    """A process that wants to write on a replica, and waits."""

    def __init__(self, case, path):
        self.process = subprocess.Popen([sys.executable, "-c", WAITING, path], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        case.addCleanup(self.end)
        case.assertEqual(self.process.stdout.readline(), "connected\n")

    def result(self):
        return self.process.stdout.readline().strip()

    def end(self):
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()


if __name__ == "__main__":
    unittest.main()
