"""Small changes cross the network as deltas (decision 0037)."""

import contextlib
import os

from backup_case import dump
from cases import ClusterCase, as_root, connect, settled_position
from proxy import Proxy

ROWS, UPDATES = 2000, 40


class Deltas(ClusterCase):
    """The rows are random, so a whole page takes about 4,000 bytes."""

    def linked(self, name, upstream):
        link = Proxy(upstream.port)
        self.addCleanup(link.close)
        node = self.node(name, extra=["--primary-url", f"http://127.0.0.1:{link.port}"])
        node.wait_ready()
        return node, link

    def fill(self, primary, journal_mode="wal", page_size=4096):
        db = connect(primary.path("app.db"))
        self.addCleanup(db.close)
        db.executescript(f"""PRAGMA page_size={page_size}; PRAGMA journal_mode={journal_mode}; CREATE TABLE t(id INTEGER PRIMARY KEY, n, content);
            WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {ROWS})
            INSERT INTO t SELECT i, 1000, randomblob(200) FROM s""")
        return db

    @staticmethod
    def update(db, primary):
        for number in range(UPDATES):
            db.execute("UPDATE t SET n = n + 1 WHERE id = ?", (1 + number * ROWS // UPDATES,))
            primary.position("app.db")  # captures it

    def test_chain_carries_deltas_in_both_journal_modes(self):
        primary = self.node("primary")
        replica, first = self.linked("replica", primary)
        edge, second = self.linked("edge", replica)
        db = self.fill(primary)
        for journal_mode in "wal", "delete":
            db.execute(f"PRAGMA journal_mode={journal_mode}")
            settled_position(primary, edge, "app.db")
            first.forwarded = second.forwarded = 0
            self.update(db, primary)
            settled_position(primary, edge, "app.db")
            self.assertLess(max(first.forwarded, second.forwarded), UPDATES * 600, journal_mode)
        self.assertEqual(dump(edge.path("app.db")), dump(primary.path("app.db")))

    def test_databases_that_began_alike_keep_their_own_rows(self):
        """A first key lies at the same offset in its table page and its index page, so it would cancel out in a sum of CRCs."""
        primary, replica = self.pair()
        names = ["a.db", "b.db", "c.db"]
        for name in names:
            with contextlib.closing(connect(primary.path(name))) as db:
                for statement in ("CREATE TABLE t(key TEXT PRIMARY KEY)", f"INSERT INTO t VALUES('{name * 8}')"):
                    db.execute(statement)
                    settled_position(primary, replica, name)
            self.assertEqual(dump(replica.path(name)), dump(primary.path(name)))
        self.assertEqual(len({primary.position(name) for name in names}), len(names))

    def test_update_that_keeps_the_crc_of_its_page_is_replicated(self):
        """The two values differ by the polynomial of CRC-64/ISO."""
        primary, replica = self.pair()
        with contextlib.closing(connect(primary.path("app.db"))) as db:
            db.executescript("PRAGMA journal_mode=wal; CREATE TABLE t(content); INSERT INTO t VALUES(zeroblob(9))")
            settled_position(primary, replica, "app.db")
            db.execute("UPDATE t SET content = x'01000000000000b001'")
            settled_position(primary, replica, "app.db")
            self.assertEqual(dump(replica.path("app.db")), dump(primary.path("app.db")))

    def test_largest_pages_have_small_deltas(self):
        primary = self.node("primary")
        replica, link = self.linked("replica", primary)
        db = self.fill(primary, page_size=65536)
        settled_position(primary, replica, "app.db")
        link.forwarded = 0
        self.update(db, primary)
        settled_position(primary, replica, "app.db")
        self.assertLess(link.forwarded, UPDATES * 65536 // 10)

    def test_returning_replica_catches_up_with_deltas(self):
        primary = self.node("primary")
        replica, link = self.linked("replica", primary)
        db = self.fill(primary)
        settled_position(primary, replica, "app.db")
        replica.stop()
        self.update(db, primary)
        link.forwarded = 0
        replica.start()
        settled_position(primary, replica, "app.db")
        self.assertLess(link.forwarded, UPDATES * 600)

    def test_damaged_previous_page_is_replaced_by_a_whole_one(self):
        primary = self.node("primary")
        replica, _ = self.linked("replica", primary)
        db = self.fill(primary)
        settled_position(primary, replica, "app.db")
        (content,) = db.execute("SELECT content FROM t WHERE id = 1").fetchone()
        replica.stop()
        with as_root(), open(os.path.join(replica.data, "fs", "app.db"), "r+b") as file:
            os.pwrite(file.fileno(), bytes(200), file.read().index(content))
            os.utime(os.path.join(replica.data, "files-stopped"))  # a failing disk leaves no later time
        replica.start()
        db.execute("UPDATE t SET n = 1 WHERE id = ?", (ROWS,))  # a stream can begin with a whole change set
        settled_position(primary, replica, "app.db")
        db.execute("UPDATE t SET n = 1 WHERE id = 1")
        settled_position(primary, replica, "app.db")
        self.assertIn("resynchronising", replica.log_tail())
        with contextlib.closing(connect(replica.path("app.db"))) as copy:
            self.assertEqual(copy.execute("SELECT n, content FROM t WHERE id = 1").fetchone(), (1, content))
