"""Commits without a journal and encrypted copies are replicated, refused or reported (I14)."""

import itertools
import os
import sqlite3
from pathlib import Path

from cases import as_root, connect, count, settle
from formats_test import CREATE, SYNC, FormatCase, cipher, rows

SETTINGS = [f"PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous}; PRAGMA cache_size=2;"
            for mode in ("MEMORY", "OFF") for synchronous in ("OFF", "FULL")]
LOCKS = ("vfs=unix", "nolock=1", "vfs=unix-dotfile")
# The update spills the last page, so the commit does not write it.
SPILLS_LAST_PAGE = f"BEGIN; {CREATE} {rows(900)} UPDATE t SET x = randomblob(300) WHERE rowid < 600; COMMIT;"


class FirstCommit(FormatCase):
    def open(self, name, locks, settings):
        db = connect(f"file:{self.primary.path(name)}?{locks}", uri=True)
        self.addCleanup(db.close)
        db.executescript(settings)
        return db

    def start_alone(self):
        self.primary = self.node("primary", extra=(*SYNC, "--sync-timeout", "100ms"))

    def test_fails_without_the_quorum(self):
        self.start_alone()
        for number, (settings, locks, sql) in enumerate(itertools.product(SETTINGS, LOCKS, (CREATE, SPILLS_LAST_PAGE))):
            with self.subTest(settings=settings, locks=locks, sql=sql):
                db = self.open(str(number), locks, settings)
                self.assertRaisesRegex(sqlite3.OperationalError, "I/O error", db.executescript, sql)
                if "MEMORY" in settings:
                    self.assertEqual(os.path.getsize(self.primary.path(str(number))), 0)
                self.assertRaises(sqlite3.DatabaseError, db.execute, "CREATE TABLE other(x)")

    def test_encrypted_database_needs_a_journal(self):
        self.start(SYNC)
        for number, (settings, locks) in enumerate(itertools.product(SETTINGS, LOCKS)):
            with self.subTest(settings=settings, locks=locks):
                uri = f"file:{self.primary.path(str(number))}?{locks}"
                for page_size in (4096, 65536):
                    sql = f"PRAGMA cipher_page_size={page_size}; {settings} {CREATE}"
                    self.assertRaisesRegex(sqlite3.OperationalError, "I/O error", cipher, uri, sql)
                cipher(uri, CREATE + rows(2))
                self.assert_encrypted_rows(str(number), 2)

    def test_only_the_first_commit_succeeds(self):
        self.start(SYNC)
        for number, (settings, locks) in enumerate(itertools.product(SETTINGS, LOCKS)):
            with self.subTest(settings=settings, locks=locks):
                db = self.open(str(number), locks, settings)
                db.executescript(f"BEGIN; {CREATE} {rows(3)} COMMIT;")
                self.assertRaisesRegex(sqlite3.OperationalError, "I/O error", db.executescript, rows(1))
                self.assert_replicated(str(number))
                self.assertEqual(count(self.replica.path(str(number))), 3)

    def test_close_of_a_copy_waits_for_the_quorum_also_after_a_hot_restart(self):
        self.start_alone()
        content = Path(self.database_file("source.db")).read_bytes()
        for name, mode in itertools.product(("a.db", "a.db", "b.db"), ("wb", "w+b")):
            with self.assertRaises(OSError), open(self.primary.path(name), mode, buffering=0) as file:
                file.write(content[:4096])
                if name == "b.db":
                    self.primary.wait_worker(after=self.primary.kill_worker())
                file.write(content[4096:])


class LocalFiles(FormatCase):
    def test_replica_refuses_a_new_encrypted_database(self):
        self.start()
        cipher(self.primary.path("former"), CREATE)
        self.assert_encrypted_rows("former", 0)
        os.unlink(self.primary.path("former"))
        settle(self.primary, self.replica)
        self.assertFalse(os.path.exists(self.replica.path("former")))
        for name, settings, locks in itertools.product(("new", "former"), SETTINGS, LOCKS):
            with self.subTest(name=name, settings=settings, locks=locks):
                path = self.replica.path(name)
                for _ in range(2):
                    self.assertRaises(sqlite3.OperationalError, cipher, f"file:{path}?{locks}", settings + CREATE)
                self.assertEqual(Path(path).read_bytes(), b"")
                os.unlink(path)
        self.assertRaises(sqlite3.OperationalError, cipher, self.replica.path("new"), SETTINGS[0] + CREATE)
        cipher(self.primary.path("new"), CREATE + rows(2))
        self.assert_encrypted_rows("new", 2)


class FailedJournalSync(FormatCase):
    def test_replicated_commit_is_not_rolled_back(self):
        """A failed sync of a finished journal can leave it hot on the disk, although its commit was replicated."""
        self.start()
        path = self.primary.path("a.db")
        db = connect(path)
        db.executescript(f"PRAGMA journal_mode=PERSIST; PRAGMA synchronous=OFF; {CREATE} {rows(3)} BEGIN; {rows(1)}")
        header = Path(path + "-journal").read_bytes()[:28]
        db.execute("COMMIT")
        db.close()
        self.assert_replicated("a.db")
        self.assertEqual(count(self.replica.path("a.db")), 4)
        self.primary.kill()
        with as_root(), open(os.path.join(self.primary.data, "fs", "a.db-journal"), "r+b") as journal:
            journal.write(header)
        self.primary.start()
        self.assert_replicated("a.db")
        self.assertEqual([count(node.path("a.db")) for node in (self.replica, self.primary)], [4, 4])
        self.assertNotIn("diverged", self.replica.status())
