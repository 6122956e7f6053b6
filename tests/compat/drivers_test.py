"""Runs one scenario with every driver of docs/reference/compatibility.md, in WAL and rollback-journal mode.

SLUICE_TEST_DRIVERS=NAME,... selects drivers.
"""

import os
import sqlite3
import time

from cases import settled_position
from compat_case import CompatCase
from connection_process import ConnectionProcess, python_client
from drivers import PREFIX, PYTHON

# Each entry returns the command that opens a database.
DRIVERS = {
    "python": python_client,
    "sqlcipher": lambda path: python_client(path, "sqlcipher3", PYTHON),
    "better-sqlite3": lambda path: [f"{PREFIX}/node/node", f"{PREFIX}/node/client.js", path],
    "mattn": lambda path: [f"{PREFIX}/go/mattn", path],
    "modernc": lambda path: [f"{PREFIX}/go/modernc", path],
    "ncruces": lambda path: [f"{PREFIX}/go/ncruces", path],
    "jdbc": lambda path: ["/usr/bin/java", "-XX:-UsePerfData", "-cp", f"/usr/share/java/sqlite-jdbc.jar:{PREFIX}/java", "Client", path],
    "php": lambda path: ["/usr/bin/php", f"{PREFIX}/php/client.php", path],
    "ruby": lambda path: ["/usr/bin/ruby", f"{PREFIX}/ruby/client.rb", path],
}
SELECTED = os.environ.get("SLUICE_TEST_DRIVERS", ",".join(DRIVERS)).split(",")
KEY = f"PRAGMA key=\"x'{'5a' * 32}'\""  # a raw key skips the slow key derivation
BUSY_TIMEOUT = "PRAGMA busy_timeout=10000"
SETTINGS = ("synchronous=NORMAL", "cache_size=-64000", "mmap_size=268435456", "wal_autocheckpoint=1000", "foreign_keys=ON",
            "temp_store=MEMORY")


class Application:
    """One driver with one database, a connection on each node, and the rows that it has committed."""

    def __init__(self, case, driver, mode):
        self.case, self.driver, self.mode = case, driver, mode
        self.database = f"{driver}-{mode}.db"
        self.connections = {}
        self.rows = []

    def open(self, node):
        path = node.path(self.database)
        if self.driver == "ncruces" and "reject" in node.extra and not node.is_primary():
            path = f"file:{path}?mode=ro"  # its VFS, unlike SQLite's, does not retry a refused open as read-only
        db = self.connections[node] = ConnectionProcess(DRIVERS[self.driver](path))
        self.case.addCleanup(db.kill)
        if self.driver == "sqlcipher":
            db.execute(KEY)
        db.execute(BUSY_TIMEOUT, *(f"PRAGMA {setting}" for setting in SETTINGS))
        if self.mode == "wal":
            self.case.assertEqual(db.value("PRAGMA journal_mode=WAL"), "wal")

    def close(self, node):
        self.connections.pop(node).close()

    def insert(self, node, count):
        for _ in range(count):
            body = f"{node.name} {len(self.rows)} " + "x" * (len(self.rows) % 200)
            self.connections[node].execute(f"INSERT INTO events(body) VALUES('{body}')")
            self.rows.append((body,))

    def create(self, node):
        db = self.connections[node]
        db.execute("CREATE TABLE events(id INTEGER PRIMARY KEY, body TEXT NOT NULL)")
        self.case.assertEqual(db.value("PRAGMA journal_mode"), self.mode)
        # To save time, only one application commits enough for an automatic checkpoint.
        commits = 1000 if self.database == "better-sqlite3-wal.db" else 5
        self.insert(node, commits)
        db.execute("BEGIN")
        self.insert(node, max(commits, 150))
        db.execute("COMMIT")
        with open(node.path(self.database), "rb") as file:
            self.case.assertEqual(file.read(6) != b"SQLite", self.driver == "sqlcipher", "only SQLCipher encrypts")

    def write(self, node):
        db = self.connections[node]
        self.insert(node, 2)
        db.execute("BEGIN", "DELETE FROM events", "ROLLBACK")
        db.execute(f"ALTER TABLE events ADD COLUMN added_{len(self.rows)}", "PRAGMA wal_checkpoint(TRUNCATE)")
        self.insert(node, 2)
        self.read(node)

    def read(self, node):
        db = self.connections[node]
        rows = db.execute("SELECT body FROM events ORDER BY id")
        self.case.assertTrue(rows == self.rows, f"the rows differ: {len(rows)} read, {len(self.rows)} committed")
        self.case.assertEqual(db.value("PRAGMA integrity_check"), "ok")

    def follow(self, primary, replica):
        settled_position(primary, replica, self.database)
        self.read(replica)

    def expect_read_only(self, node):
        began = time.monotonic()
        self.case.assertRaisesRegex(sqlite3.OperationalError, "readonly database", self.insert, node, 1)
        self.case.assert_elapsed_below(time.monotonic() - began, 3)

    def expect_busy(self, node):
        self.connections[node].execute("PRAGMA busy_timeout=10")
        self.case.assertRaisesRegex(sqlite3.OperationalError, "database is locked", self.insert, node, 1)
        self.connections[node].execute(BUSY_TIMEOUT)


class Drivers(CompatCase):
    """All applications share one cluster, because elections take most of the time."""

    def each(self, step, *nodes):
        for application in self.applications:
            try:
                step(application, *nodes)
            except Exception as error:
                error.add_note(f"{application.database}: {step.__name__} on {nodes[-1].name}\n{nodes[-1].log_tail(10)}")
                raise

    def start(self, *flags):
        primary, replica = self.elected_pair(flags, ttl="5s")
        self.applications = [Application(self, driver, mode) for driver in SELECTED for mode in ("wal", "delete")]
        self.each(Application.open, primary)
        self.each(Application.create, primary)
        self.assert_same_databases(primary, replica)
        self.each(Application.open, replica)
        self.each(Application.read, replica)
        self.replicate(primary, replica)
        return primary, replica

    def replicate(self, primary, replica):
        self.each(Application.write, primary)
        self.each(Application.follow, primary, replica)

    def fail_over(self, old, new):
        """Simulates the loss of a machine: the node and its applications die together."""
        old.kill()
        for application in self.applications:
            application.connections.pop(old).kill()
        new.wait_primary()
        self.each(Application.read, new)

    def rejoin_and_stop(self, primary, replica):
        replica.start()
        replica.wait_ready()
        self.each(Application.open, replica)
        self.replicate(primary, replica)
        self.assert_same_databases(primary, replica)
        for node in (replica, primary):
            self.each(Application.close, node)
            node.stop()

    def test_replica_writes_reject(self):
        first, second = self.start("--replica-writes", "reject")
        self.each(Application.expect_read_only, second)
        self.fail_over(first, second)
        self.each(Application.expect_read_only, second)
        self.each(Application.close, second)
        self.each(Application.open, second)
        self.each(Application.write, second)
        self.rejoin_and_stop(second, first)

    def test_replica_writes_wait(self):
        first, second = self.start("--replica-writes", "wait")
        self.each(Application.expect_busy, second)
        second.promote()
        self.replicate(second, first)
        self.each(Application.expect_busy, first)
        self.fail_over(second, first)
        self.each(Application.write, first)
        self.rejoin_and_stop(first, second)

    def test_replica_writes_forward(self):
        first, second = self.elected_pair(["--replica-writes", "forward"], ttl="5s")
        self.applications = [Application(self, driver, "wal") for driver in SELECTED]
        self.each(Application.open, second)
        self.each(Application.create, second)
        self.each(Application.open, first)
        self.replicate(first, second)
        self.each(Application.write, second)
        second.promote()
        self.each(Application.write, first)
        self.each(Application.read, second)
        self.assert_same_databases(second, first)
