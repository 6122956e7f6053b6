"""Tests SQLite's checksum VFS, SQLCipher's options and Turso's engine."""

import os
import sqlite3
import subprocess

from cases import count, settled_position, wait_until
from compat_case import CompatCase
from connection_process import ConnectionProcess, python_client
from drivers import PYTHON

WITH_CHECKSUMS = """
import apsw, apsw.sqlite_extra, sys
apsw.sqlite_extra.load(apsw.Connection(""), "cksumvfs")
db = apsw.Connection(sys.argv[1])
db.set_busy_timeout(10000)
db.reserve_bytes("main", 8)
print(*(row[0] for row in db.execute(sys.argv[2])))
db.close()
"""


class ChecksumVfs(CompatCase):
    def execute(self, path, statements):
        return subprocess.check_output([PYTHON, "-I", "-c", WITH_CHECKSUMS, path, statements], text=True, timeout=60).strip()

    def test_checksums_stay_valid_through_a_handoff(self):
        first, second = self.elected_pair()
        modes = ("wal", "delete")
        for mode in modes:
            self.execute(first.path(f"{mode}.db"), f"CREATE TABLE t(x); VACUUM; PRAGMA journal_mode={mode}")
        for rows, primary, replica in ((1, first, second), (2, second, first)):
            if primary is second:
                primary.promote()
            for mode in modes:
                self.execute(primary.path(f"{mode}.db"), "INSERT INTO t VALUES(randomblob(20000))")
                settled_position(primary, replica, f"{mode}.db")
                for node in (primary, replica):
                    checks = "SELECT count(*) FROM t; PRAGMA checksum_verification; PRAGMA integrity_check"
                    self.assertEqual(self.execute(node.path(f"{mode}.db"), checks), f"{rows} 1 ok", f"{mode} on {node.name}")

    def test_commit_under_the_halt_lock(self):
        primary, replica = self.pair(["--replica-writes", "forward"])
        self.execute(primary.path("a.db"), "CREATE TABLE t(x); VACUUM")
        settled_position(primary, replica, "a.db")
        self.sluice("cluster", "run", "--url", replica.url, "--halt", "a.db", "--", PYTHON, "-I", "-c", WITH_CHECKSUMS,
                    replica.path("a.db"), "INSERT INTO t VALUES(randomblob(20000)); INSERT INTO t VALUES(1)")
        for node in (primary, replica):
            node.verify("a.db")
            wait_until(lambda: self.execute(node.path("a.db"), "SELECT count(*) FROM t") == "2"
                       and os.path.getsize(node.path("a.db")) > 20000, 60, "a checkpoint", 0.5)
            self.assertEqual(self.execute(node.path("a.db"), "PRAGMA integrity_check"), "ok")
            node.verify("a.db")


class SqlCipher(CompatCase):
    def unlocked(self, path, header_bytes):
        db = ConnectionProcess(python_client(path, "sqlcipher3", PYTHON))
        self.addCleanup(db.kill)
        db.execute(f"PRAGMA key=\"x'{'5a' * 48}'\"", f"PRAGMA cipher_plaintext_header_size={header_bytes}")
        return db

    def test_plaintext_header_and_idle_connection(self):
        first, second = self.elected_pair()
        idle = {size: self.unlocked(first.path(f"{size}.db"), size) for size in (0, 16, 32)}
        for db in idle.values():
            db.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES(zeroblob(99999))", "UPDATE t SET x = 'old'", "VACUUM",
                       "SELECT x FROM t")
        for node, statement in ((second, "UPDATE t SET x = 'new'"), (first, "SELECT x FROM t")):
            node.promote()
            for size in idle:
                db = self.unlocked(node.path(f"{size}.db"), size)
                db.execute(statement)
                db.close()
        for size, db in idle.items():
            self.assertEqual(db.value("SELECT x FROM t"), "new")
            self.assertEqual(db.execute("PRAGMA cipher_integrity_check"), [])
            settled_position(first, second, f"{size}.db")


class Turso(CompatCase):
    def turso(self, path):
        return self.connection_process(path, module="turso", python=PYTHON)

    def test_replica_refuses_the_engine_but_serves_sqlite_and_exports(self):
        primary, replica = self.pair()
        waiting = self.node("waiting", primary, ["--replica-writes", "wait"])
        db = self.turso(primary.path("a.db"))
        db.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES(1), (2)")
        db.close()
        for node in (replica, waiting):
            settled_position(primary, node, "a.db")
            self.assertRaisesRegex(sqlite3.OperationalError, "ReadOnly|Permission|Locking", self.turso, node.path("a.db"))
            self.assertEqual(count(node.path("a.db")), 2)
            copy = os.path.join(self.root, f"{node.name}-copy.db")
            node.export("a.db", copy)
            self.assertEqual(self.turso(copy).value("SELECT count(*) FROM t"), 2)

    def test_mvcc_mode_is_reported_as_not_replicated(self):
        node = self.node("primary")
        self.turso(node.path("a.db")).execute("PRAGMA journal_mode=mvcc", "CREATE TABLE t(x)", "INSERT INTO t VALUES(1)")
        wait_until(lambda: "a.db is not replicated" in self.sluice("status", "--url", node.url)[0], 20, "the status reports it")

    def test_leaving_mvcc_mode_resumes_replication(self):
        primary, replica = self.pair()
        db = self.turso(primary.path("a.db"))
        db.execute("PRAGMA journal_mode=mvcc", "CREATE TABLE t(x)", "INSERT INTO t VALUES(1)", "PRAGMA journal_mode=wal",
                   "INSERT INTO t VALUES(2)")
        db.close()
        wait_until(lambda: primary.position("a.db") == replica.position("a.db"), 20, "equal positions")
        self.assertEqual(count(replica.path("a.db")), 2)

    def test_commits_wait_for_the_quorum(self):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", "3s"])
        replica = self.node("replica", primary)
        replica.wait_ready()
        db = self.turso(primary.path("a.db"))
        db.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES(randomblob(20000))")
        self.assertRaises(sqlite3.OperationalError, self.turso(primary.path("b.db")).execute, "PRAGMA journal_mode=mvcc")
        replica.stop()
        self.assertRaises(sqlite3.OperationalError, db.execute, "CREATE TABLE u(x)")
