"""Tests the process that writes a replica's wal-indexes on the plain I/O path."""

import glob
import os
import shutil
import signal
import sqlite3

from cases import ClusterCase, as_root, connect, fill, settled_position, wait_until

PLAIN = ("--io", "plain")


def helpers_of(node):
    """Returns the pids of the node's wal-index processes."""
    found = []
    for path in glob.glob("/proc/[0-9]*/cmdline"):
        try:
            with open(path, "rb") as file:
                words = file.read().split(b"\0")
            with open(os.path.join(os.path.dirname(path), "status"), encoding="ascii", errors="replace") as file:
                parent = next(line.split()[1] for line in file if line.startswith("PPid:"))
        except (OSError, StopIteration):
            continue
        if b"internal-wal-index" in words and int(parent) == node.worker():
            found.append(int(path.split("/")[2]))
    return found


class PlainPath(ClusterCase):
    def pair_with_data(self):
        primary = self.node("primary", extra=PLAIN)
        replica = self.node("replica", primary, PLAIN)
        db = connect(primary.path("app.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 100)
        settled_position(primary, replica, "app.db")
        return primary, replica, db

    def test_wal_index_process_is_replaced_after_a_crash(self):
        primary, replica, db = self.pair_with_data()
        self.assertEqual(primary.status()["io"], "plain")
        self.assertEqual(helpers_of(primary), [])
        reader = sqlite3.connect(f"file:{replica.path('app.db')}?mode=ro", uri=True, isolation_level=None)
        self.addCleanup(reader.close)
        seen = reader.execute("SELECT count(*) FROM t").fetchone()[0]
        for round_number in range(20):
            helpers = helpers_of(replica)
            self.assertEqual(len(helpers), 1)
            os.kill(helpers[0], signal.SIGKILL)
            db.execute("INSERT INTO t(text) VALUES(?)", (f"after kill {round_number}",))
            seen += 1
            wait_until(lambda want=seen: reader.execute("SELECT count(*) FROM t").fetchone()[0] == want, 20, "the reader sees it")
        settled_position(primary, replica, "app.db")
        self.assertEqual(replica.status()["primary"]["resyncs"], 0)
        self.assertEqual(reader.execute("PRAGMA integrity_check").fetchone()[0], "ok")
        replica.verify("app.db")

    def test_wal_index_process_exits_with_the_node(self):
        primary, replica, db = self.pair_with_data()
        reader = sqlite3.connect(f"file:{replica.path('app.db')}?mode=ro", uri=True, isolation_level=None)
        self.addCleanup(reader.close)
        reader.execute("SELECT count(*) FROM t").fetchone()
        helper = helpers_of(replica)[0]
        replica.kill()
        with as_root():
            wait_until(lambda: not os.path.exists(f"/proc/{helper}/exe"), 20, "the helper ends")
        db.execute("INSERT INTO t(text) VALUES('meanwhile')")
        replica.start()
        settled_position(primary, replica, "app.db")
        replica.verify("app.db")
        reader.close()
        db.close()
        replica.stop()
        primary.stop()

    def test_unchanged_databases_become_idle(self):
        """Uses more databases than the replica keeps open. An idle one has no wal-index until a reader
        creates it."""
        count, read = 300, range(0, 300, 25)
        primary = self.node("primary", extra=PLAIN, start=False)
        template = self.database_file("template.db", rows=10, journal_mode="wal")
        with as_root():
            os.makedirs(os.path.join(primary.data, "fs"))
            for number in range(count):
                os.chown(shutil.copy(template, os.path.join(primary.data, "fs", f"{number}.db")), self.user, self.user)
        primary.start()
        replica = self.node("replica", primary, PLAIN)
        replica.wait_ready()
        wait_until(lambda: len(replica.status()["databases"]) == count, 60, "all are there")
        replica.stop()
        replica.start()
        replica.wait_ready()
        with as_root():
            self.assertLess(len(os.listdir(f"/proc/{replica.worker()}/fd")), 1500, "nothing is open but what the pool keeps")
        readers = [sqlite3.connect(f"file:{replica.path(f'{number}.db')}?mode=ro", uri=True, isolation_level=None)
                   for number in read]
        for reader in readers:
            self.addCleanup(reader.close)
            self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 10)
        for round_number in range(1, 4):
            for number in range(count):
                db = connect(primary.path(f"{number}.db"))
                db.execute("INSERT INTO t(text) VALUES(?)", (f"round {round_number}",))
                db.close()
            for reader in readers:
                wait_until(lambda r=reader, n=round_number: r.execute("SELECT count(*) FROM t").fetchone()[0] == 10 + n, 60,
                           "readers that stay see it")
            for number in range(0, count, 7):
                settled_position(primary, replica, f"{number}.db")
                reader = sqlite3.connect(f"file:{replica.path(f'{number}.db')}?mode=ro", uri=True)
                self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 10 + round_number)
                self.assertEqual(reader.execute("PRAGMA integrity_check").fetchone()[0], "ok")
                reader.close()
        self.assertEqual(replica.status()["primary"]["resyncs"], 0)
