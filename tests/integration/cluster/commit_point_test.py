"""In rollback mode, COMMIT must fail unless the quorum or the primary has the transaction, and no other request may commit it."""

import contextlib
import ctypes
import itertools
import os
import sqlite3
import subprocess

from cases import FORWARD, ClusterCase, as_root, connect, settled_position, wait_until

QUORUM = ["--sync", "2", "--sync-timeout", "2s"]
BOTH = "BEGIN; INSERT INTO main.t VALUES(1); INSERT INTO other.t VALUES(1);"


@contextlib.contextmanager
def before_super_journal_removal(action):
    """Makes this process's SQLite run `action` before it removes its next super-journal."""
    sqlite, libc, actions = ctypes.CDLL("libsqlite3.so.0"), ctypes.CDLL(None, use_errno=True), [action]
    sqlite.sqlite3_vfs_find.restype = ctypes.POINTER(ctypes.c_void_p)
    vfs = sqlite.sqlite3_vfs_find(None)
    set_system_call = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)(vfs[18])  # sqlite3_vfs.xSetSystemCall

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, use_errno=True)
    def unlink(path):
        if b".db-mj" in path and actions:
            actions.pop()()
        return libc.unlink(path)

    set_system_call(vfs, b"unlink", unlink)
    try:
        yield
    finally:
        set_system_call(vfs, b"unlink", None)


class CommitPointCase(ClusterCase):
    def open(self, path):
        return self.enterContext(contextlib.closing(connect(path)))

    def create(self, primary, replica, *names):
        for name in names:
            with contextlib.closing(connect(primary.path(name))) as db:
                db.execute("CREATE TABLE t(x)")
            settled_position(primary, replica, name)

    def static_pair(self, flags):
        primary = self.node("primary", None, flags)
        replica = self.node("replica", primary, flags)
        replica.wait_ready()
        self.create(primary, replica, "a.db")
        return primary, replica

    def rows(self, path):
        return self.connection_process(path, timeout=60).value("SELECT count(*) FROM t")


class Quorum(CommitPointCase):
    def test_sync_by_another_program_does_not_commit(self):
        primary, replica = self.static_pair(QUORUM)
        db = self.open(primary.path("a.db"))
        db.execute("INSERT INTO t VALUES(randomblob(200000))")
        before = primary.position("a.db")
        db.executescript("PRAGMA cache_size=5; BEGIN; UPDATE t SET x = randomblob(200000)")
        replica.stop()
        subprocess.run(["sync", primary.path("a.db")], check=True, timeout=60)
        primary.wait_worker(after=primary.kill_worker())  # the next worker must know which handle is the writer's
        subprocess.run(["sync", primary.path("a.db")], check=True, timeout=60)
        self.assertEqual(primary.position("a.db"), before)
        self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")

    def test_sync_by_an_earlier_writer_does_not_commit(self):
        primary, replica = self.static_pair(QUORUM)
        db = self.open(primary.path("a.db"))
        db.execute("INSERT INTO t VALUES(0)")
        [descriptor] = (int(fd) for fd in os.listdir("/proc/self/fd") if os.path.realpath(f"/proc/self/fd/{fd}") == primary.path("a.db"))
        writer = self.connection_process(primary.path("a.db"), timeout=60)
        writer.execute("PRAGMA synchronous=OFF", "BEGIN", "INSERT INTO t VALUES(1)")
        replica.stop()
        primary.wait_worker(after=primary.kill_worker())
        os.fsync(descriptor)
        self.assertRaises(sqlite3.OperationalError, writer.execute, "COMMIT")

    def test_leftover_journal_does_not_admit_a_writer_without_one(self):
        primary, _ = self.static_pair(QUORUM)
        db = self.open(primary.path("a.db"))
        db.executescript("PRAGMA journal_mode=MEMORY; PRAGMA synchronous=OFF")
        killed = self.connection_process(primary.path("a.db"))
        killed.execute("BEGIN", "INSERT INTO t VALUES(0)")
        killed.kill()
        self.assertRaises(sqlite3.OperationalError, db.execute, "INSERT INTO t VALUES(1)")


class SuperJournal(CommitPointCase):
    def test_main_database_must_be_replicated(self):
        """The node cannot refuse the removal of any other super-journal, and SQLite ignores later errors."""
        nodes = self.static_pair([*FORWARD, *QUORUM, "--local", "local.db"])
        commits = 0
        for node, mode in itertools.product(nodes, ("DELETE", "PERSIST")):
            for main in (os.path.join(self.root, "outside.db"), node.path("local.db")):
                with contextlib.closing(connect(main)) as db:
                    db.executescript(f"CREATE TABLE IF NOT EXISTS t(x); ATTACH '{node.path('a.db')}' AS other; PRAGMA journal_mode={mode}; {BOTH}")
                    self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")
                    self.assertIn(f"its main database, {main}, is not", node.log_tail())
                    db.execute("INSERT INTO other.t VALUES(2)")  # a transaction in one database has no super-journal
                commits += 1
                self.assertEqual([self.rows(main), self.rows(nodes[0].path("a.db"))], [0, commits])

    def test_asynchronous_primary_accepts_any_main_database(self):
        primary, replica = self.static_pair([])
        self.open(os.path.join(self.root, "outside.db")).executescript(f"CREATE TABLE t(x); ATTACH '{primary.path('a.db')}' AS other; {BOTH} COMMIT")
        settled_position(primary, replica, "a.db")
        self.assertEqual(self.rows(replica.path("a.db")), 1)

    def test_rollback_does_not_corrupt_a_database_that_has_shrunk(self):
        """The primary commits a.db, and then refuses b.db because of its reader."""
        primary, replica = self.static_pair(FORWARD)
        self.create(primary, replica, "b.db")
        db = self.open(replica.path("a.db"))
        db.executescript(f"""PRAGMA auto_vacuum=FULL; VACUUM; INSERT INTO t VALUES(randomblob(90000)); ATTACH '{replica.path('b.db')}' AS other;
                             PRAGMA secure_delete=OFF; BEGIN; DELETE FROM main.t; INSERT INTO other.t VALUES(1)""")
        reader = self.connection_process(primary.path("b.db"))
        reader.execute("BEGIN", "SELECT * FROM t")
        self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")
        reader.execute("COMMIT")
        db.execute("INSERT INTO main.t VALUES(1)")
        for node in (primary, replica):
            self.assertEqual(self.connection_process(node.path("a.db"), timeout=60).value("PRAGMA integrity_check"), "ok")

    def test_database_that_a_hot_restart_rejects_fails_the_commit(self):
        primary, replica = self.static_pair(QUORUM)
        self.create(primary, replica, "b.db")
        db = self.open(primary.path("a.db"))
        db.executescript(f"ATTACH '{primary.path('b.db')}' AS other; {BOTH}")

        def restart_after_a_failed_sync():
            with as_root():
                os.mknod(os.path.join(primary.data, "state", "sync-failed-b.db"))
            primary.wait_worker(after=primary.kill_worker())

        with before_super_journal_removal(restart_after_a_failed_sync):
            self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")
        db.close()
        primary.kill()
        primary.start()
        self.assertEqual([self.rows(primary.path(name)) for name in ("a.db", "b.db")], [0, 0])

    def commit_across_a_handoff(self, writer):
        """Returns whether COMMIT has succeeded on the node with the number `writer`, and the rows on the new primary."""
        old, new = nodes = self.elected_pair([*FORWARD, "--sync", "2"])
        self.create(old, new, "a.db", "b.db")
        paths = [nodes[writer].path(name) for name in ("a.db", "b.db")]
        db = self.open(paths[0])
        steps = []

        def hand_over():
            self.sluice("cluster", "promote", "--url", new.url)
            wait_until(lambda: not any(name.endswith("-journal") for name in nodes[writer].list_data("fs")), 60, "the node discards the journals")
            for node in nodes:
                node.wait_ready()
            steps.append("handoff")

        with before_super_journal_removal(hand_over), contextlib.suppress(sqlite3.OperationalError):
            db.executescript(f"ATTACH '{paths[1]}' AS other; {BOTH} COMMIT")
            steps.append("commit")
        db.close()
        self.assertIn("handoff", steps)
        return "commit" in steps, [self.rows(new.path(name)) for name in ("a.db", "b.db")]

    def test_demotion_fails_the_commit(self):
        self.assertEqual(self.commit_across_a_handoff(0), (False, [0, 0]))

    def test_promotion_fails_the_commit(self):
        self.assertEqual(self.commit_across_a_handoff(1), (False, [0, 0]))
