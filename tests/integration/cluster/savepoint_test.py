"""SQLite's savepoint bug (docs/internals/formats.md) with quorum commits and write forwarding."""

import contextlib
import ctypes
import platform

# Python may bring a SQLite without the bug. It uses the system's if that is loaded first.
ctypes.CDLL(f"/usr/lib/{platform.machine()}-linux-gnu/libsqlite3.so.0")

import sqlite3  # noqa: E402

from cases import ClusterCase, connect, settled_position  # noqa: E402

FILL = "WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM s WHERE i < {0}) INSERT INTO big SELECT randomblob(3000) FROM s"
OVERWRITE = "UPDATE big SET x = randomblob(3000) WHERE rowid > {0}"
HAS_BUG = sqlite3.sqlite_version_info < (3, 50, 2)


class SavepointCase(ClusterCase):
    flags, writer = (), None

    def setUp(self):
        super().setUp()
        self.primary = self.node("primary", extra=self.flags)
        self.replica = self.node("replica", self.primary, self.flags)
        self.replica.wait_ready()
        with contextlib.closing(connect(self.primary.path("app.db"))) as db:
            db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE big(x); CREATE TABLE t(x)")
        settled_position(self.primary, self.replica, "app.db")
        self.node_of_writer = getattr(self, self.writer)
        self.db = self.enterContext(contextlib.closing(connect(self.node_of_writer.path("app.db"))))
        self.db.execute("PRAGMA cache_size=5")

    def commit(self, value, before="", after=""):
        """Commits `value`, after rolling back a savepoint that has overwritten its own frames."""
        self.db.executescript(f"BEGIN; {before}; SAVEPOINT s; {FILL.format(300)}; {OVERWRITE.format(60)}; ROLLBACK TO s; {after};"
                              f"INSERT INTO t VALUES('{value}'); COMMIT")

    def expect_rows(self, *values):
        settled_position(self.primary, self.replica, "app.db")
        for node in (self.primary, self.replica):
            with contextlib.closing(connect(node.path("app.db"))) as db:
                self.assertEqual(db.execute("SELECT x FROM t").fetchall(), [(value,) for value in values], node.name)
                self.assertEqual(db.execute("PRAGMA integrity_check").fetchall(), [("ok",)])

    def test_commit_without_checksums_is_refused_and_the_remedy_works(self):
        if not HAS_BUG:
            self.skipTest("this SQLite does not have the bug")
        self.assertRaises(sqlite3.OperationalError, self.commit, "at the start of the WAL")
        self.db.execute("INSERT INTO t VALUES('small')")
        self.assertRaises(sqlite3.OperationalError, self.commit, "after a commit")
        self.assertRaises(sqlite3.OperationalError, self.commit, "after its own frames", before=FILL.format(20))
        self.db.execute("PRAGMA cache_size=90")  # the larger commit overwrites no frame, so SQLite rewrites only its later headers
        self.assertRaises(sqlite3.OperationalError, self.commit, "partly rewritten", after="INSERT INTO t VALUES(randomblob(300000))")
        self.assertIn("cache_spill=OFF", self.node_of_writer.log_tail())
        self.db.execute("PRAGMA cache_spill=OFF")
        self.commit("accepted")
        self.expect_rows("small", "accepted")

    def test_commits_whose_headers_sqlite_rewrites_succeed(self):
        self.commit("overwritten before", before=f"{FILL.format(20)}; {OVERWRITE.format(0)}")
        self.db.executescript(f"BEGIN; {OVERWRITE.format(0)}; {OVERWRITE.format(0)}; INSERT INTO t VALUES('no savepoint'); COMMIT")
        self.db.execute("INSERT INTO t VALUES('small')")
        self.expect_rows("overwritten before", "no savepoint", "small")

    def test_commit_succeeds_if_the_rollback_has_restored_its_overwritten_frames(self):
        """Every frame then matches its checksum again, so only the order of the writes shows that SQLite will rewrite them."""
        self.db.executescript(f"""BEGIN; INSERT INTO big VALUES(randomblob(200000)); INSERT INTO t VALUES('restored'); SAVEPOINT s;
                                  {OVERWRITE.format(0)}; {FILL.format(200)}; ROLLBACK TO s; COMMIT""")
        self.expect_rows("restored")


class Quorum(SavepointCase):
    flags, writer = ["--sync", "2"], "primary"

    def test_commit_succeeds_if_the_previous_worker_has_seen_its_overwrites(self):
        self.db.executescript(f"""BEGIN; {FILL.format(20)}; {OVERWRITE.format(0)}; INSERT INTO t VALUES('kept');
                                  SAVEPOINT s; INSERT INTO t VALUES(randomblob(200000)); ROLLBACK TO s""")
        self.sluice("upgrade", "--url", self.primary.url)
        self.db.execute("COMMIT")
        self.expect_rows("kept")


class Forwarded(SavepointCase):
    flags, writer = ["--replica-writes", "forward"], "replica"
