"""Tests I11: an open connection stays correct or gets an error when its database is created, replaced or deleted."""

import contextlib
import errno
import fcntl
import glob
import itertools
import os
import shutil
import sqlite3
import subprocess
import sys
import threading
import time

from cases import OTHER_USER, ROOT, ClusterCase, as_root, as_user, connect, settle, settled_position, wait_position, wait_until
from connection_process import PAUSED, ConnectionProcess, pausing_client, python_client
from files_test import wait_content, write
from proxy import Proxy

RESERVED_BYTE = 0x40000001
READ = "SELECT x FROM a"
WRITE = "INSERT INTO a VALUES('added')"
RECONNECT = """
import contextlib, sqlite3, sys
for _ in range(10**8):
    with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(f"file:{sys.argv[1]}?mode=ro", uri=True)) as db:
        db.execute("SELECT * FROM a").fetchall()
"""


def build(path, label, tables="ab", mode="delete", page_size=4096):
    """Each table gets one row with its name and `label`. The order of `tables` decides their root pages."""
    db = connect(path)
    db.executescript(f"PRAGMA page_size={page_size}; PRAGMA journal_mode={mode}; PRAGMA synchronous=OFF")
    for table in tables:
        db.executescript(f"CREATE TABLE {table}(x); INSERT INTO {table} VALUES('{table} {label}')")
    db.close()
    return path


def values(db):
    return [row[0] for row in db.execute(READ)]


def read(path):
    """The rows that a new connection sees, or its error."""
    db = None
    try:
        db = connect(f"file:{path}?mode=rw", uri=True)
        return values(db)
    except sqlite3.Error as error:
        return error
    finally:
        if db:
            db.close()


def content_behind(descriptor):
    """The bytes that the holder of a descriptor can read, directly or by opening it again."""
    content = b""
    with contextlib.suppress(OSError):
        content += os.pread(descriptor, 1 << 20, 0)
    with as_root(), contextlib.suppress(OSError), open(f"/proc/self/fd/{descriptor}", "rb") as file:
        content += file.read()
    return content


def rename_over(source, path):
    shutil.copyfile(source, path + ".new")
    os.rename(path + ".new", path)


def copy_over(source, path):
    subprocess.run(["cp", source, path], check=True, timeout=60)


def remove_and_copy(source, path):
    os.unlink(path)
    copy_over(source, path)


def remove_all_and_copy(source, path):
    for file in sorted(glob.glob(path + "*"), reverse=True):
        os.unlink(file)
    copy_over(source, path)


def remove_side_files_and_copy(source, path):
    """The removal of a WAL ends the connections. In rollback mode, the database itself has to go."""
    side_files = glob.glob(path + "-wal") + glob.glob(path + "-shm")
    for file in side_files or [path]:
        os.unlink(file)
    copy_over(source, path)


def move_away_and_copy(source, path):
    os.rename(path, path + ".old")
    copy_over(source, path)


RESTORES = (rename_over, remove_and_copy, remove_all_and_copy, remove_side_files_and_copy, move_away_and_copy)


class IdentityCase(ClusterCase):
    def open(self, path, *statements):
        db = connect(path, timeout=0.2)
        self.addCleanup(db.close)
        for statement in statements:
            db.execute(statement).fetchall()
        return db

    def backup(self, tables="ba", **options):
        return build(os.path.join(self.root, f"backup-{len(os.listdir(self.root))}"), "new", tables, **options)

    def converged(self, primary, replica, name, rows):
        self.assertEqual(read(primary.path(name)), rows)
        settled_position(primary, replica, name)
        self.assertEqual(read(replica.path(name)), rows)
        primary.verify(name)
        replica.verify(name)

    def assert_fenced(self, *connections):
        for db in connections:
            for statement in (READ, WRITE, READ):
                with self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error|unable to open|readonly"):
                    db.execute(statement)

    def replicated(self, primary, replica, name="a.db", **options):
        build(primary.path(name), "old", **options)
        settled_position(primary, replica, name)


class Restore(IdentityCase):
    def restore_in_every_way(self, mode, replica_extra=()):
        """Old and new connections share a process, as in a pool."""
        primary, replica = self.pair(replica_extra)
        backup = self.backup(mode=mode)
        for restore in RESTORES:
            with self.subTest(restore.__name__):
                os.mkdir(primary.path(restore.__name__))
                name = restore.__name__ + "/a.db"
                self.replicated(primary, replica, name, mode=mode)
                old = [self.open(primary.path(name), f"PRAGMA journal_mode={mode}", WRITE), self.open(primary.path(name)),
                       self.open(replica.path(name), READ), self.open(replica.path(name))]
                restore(backup, primary.path(name))
                writer = self.open(primary.path(name), WRITE)
                self.converged(primary, replica, name, ["a new", "added"])
                writer.executescript(f"PRAGMA synchronous=OFF; BEGIN; {WRITE}")  # its journal looks hot to the old ones
                self.assert_fenced(*old)
                for db in old:
                    db.close()
                writer.execute("COMMIT")
                self.converged(primary, replica, name, ["a new", "added", "added"])

    def test_wal(self):
        self.restore_in_every_way("wal")

    def test_rollback_journal(self):
        self.restore_in_every_way("delete")

    def test_replica_with_writable_connections(self):
        self.restore_in_every_way("wal", ["--replica-writes", "wait"])

    def interrupt_transaction(self, mode, *settings):
        primary, replica = self.pair()
        backup = self.backup(mode=mode)
        for restore in RESTORES[:4]:
            with self.subTest(restore.__name__):
                name = restore.__name__
                self.replicated(primary, replica, name, mode=mode)
                old = self.open(primary.path(name), *settings, "PRAGMA synchronous=OFF", WRITE, "BEGIN", WRITE)
                restore(backup, primary.path(name))
                self.assertRaises(sqlite3.OperationalError, old.execute, "COMMIT")
                self.assertRaises(sqlite3.DatabaseError, old.execute, WRITE)
                self.open(primary.path(name), WRITE)
                old.close()
                self.converged(primary, replica, name, ["a new", "added"])

    def test_open_wal_transaction_cannot_commit(self):
        self.interrupt_transaction("wal")

    def test_open_journal_transaction_cannot_commit(self):
        self.interrupt_transaction("delete")

    def test_connection_with_private_wal_index_cannot_commit(self):
        self.interrupt_transaction("wal", "PRAGMA locking_mode=EXCLUSIVE")

    def test_writer_that_has_passed_its_checks_leaves_no_journal(self):
        """Performs SQLite's system calls by hand, to stop between them."""
        primary = self.node("primary")
        path = build(primary.path("a.db"), "old")

        def open_journal():
            os.close(os.open(path + "-journal", os.O_RDWR | os.O_CREAT, 0o644))

        with open(path, "r+b") as old:
            fcntl.lockf(old, fcntl.LOCK_EX, 1, RESERVED_BYTE)
            open_journal()
            rename_over(self.backup(), path)
            self.assertRaises(OSError, open_journal)
            new = self.open(path, READ)
            self.assertRaises(OSError, open_journal)
            self.assertFalse(os.path.exists(path + "-journal"))
            new.execute(WRITE)

    def test_writer_that_stalls_for_seconds_leaves_no_journal(self):
        primary = self.node("primary")
        path = build(primary.path("a.db"), "old")
        with open(path, "r+b") as old:
            fcntl.lockf(old, fcntl.LOCK_EX, 1, RESERVED_BYTE)
            rename_over(self.backup(), path)
            time.sleep(6)  # longer than the mount checks every writer
            self.assertRaises(OSError, os.open, path + "-journal", os.O_RDWR | os.O_CREAT)  # with the flags of SQLite
            self.open(path, WRITE)

    def test_fence_survives_hot_restart(self):
        nodes = []
        for name in ("primary", "replica"):
            nodes.append(self.node(name, nodes[0] if nodes else None))
        primary, replica = nodes

        def restart():
            for node in nodes:
                worker = node.worker()
                node.kill_worker()
                node.wait_worker(worker)
                node.wait_ready()

        self.replicated(primary, replica, mode="wal")
        old = [self.open(primary.path("a.db"), WRITE), self.open(replica.path("a.db"), READ), self.open(primary.path("a.db"))]
        restart()
        remove_and_copy(self.backup(mode="wal"), primary.path("a.db"))
        self.converged(primary, replica, "a.db", ["a new"])
        writer, reader = (self.open(node.path("a.db"), READ) for node in nodes)
        restart()
        self.assert_fenced(*old)
        writer.execute(WRITE)
        self.converged(primary, replica, "a.db", ["a new", "added"])
        self.assertEqual(values(reader), ["a new", "added"])


class Move(IdentityCase):
    def test_commits_move_with_the_wal(self):
        primary, replica = self.pair()
        for n, order in enumerate((("", "-shm", "-wal"), ("", "-wal", "-shm"))):
            with self.subTest(order):
                old = self.open(build(primary.path(f"{n}.db"), "old", mode="wal"), WRITE)
                for suffix in order:
                    os.rename(primary.path(f"{n}.db{suffix}"), primary.path(f"moved{n}.db{suffix}"))
                self.assert_fenced(old)
                self.open(primary.path(f"moved{n}.db"), WRITE)
                old.close()
                self.converged(primary, replica, f"moved{n}.db", ["a old", "added", "added"])

    def test_database_that_returns_keeps_its_wal(self):
        primary, replica = self.pair()
        old = self.open(build(primary.path("a.db"), "old", mode="wal"), WRITE)
        os.rename(primary.path("a.db"), primary.path("b.db"))
        os.rename(primary.path("b.db"), primary.path("a.db"))
        self.open(primary.path("a.db"), WRITE)
        old.close()
        self.converged(primary, replica, "a.db", ["a old", "added", "added"])

    def test_index_that_was_opened_before_its_database_hides_no_commit(self):
        primary, replica = self.pair()
        path = build(primary.path("a.db"), "old", mode="wal")
        os.rename(path, primary.path("b.db"))
        with open(path + "-shm", "wb"):
            os.rename(primary.path("b.db"), path)
            with contextlib.suppress(sqlite3.OperationalError):  # refused where a -shm needs passthrough
                self.open(path, WRITE)
                self.converged(primary, replica, "a.db", ["a old", "added"])

    def test_database_that_is_moved_away_keeps_the_commits_of_its_wal(self):
        primary = self.node("primary")
        self.open(build(primary.path("a.db"), "old", mode="wal"), WRITE)
        move_away_and_copy(self.backup(), primary.path("a.db"))
        self.assertEqual(read(primary.path("a.db.old")), ["a old", "added"])

    def test_wal_of_replaced_database_is_saved(self):
        primary = self.node("primary")
        self.open(build(primary.path("a.db"), "old", mode="wal"), WRITE)
        saved = shutil.move(primary.path("a.db"), os.path.join(self.root, "saved"))
        shutil.copyfile(self.backup(), primary.path("a.db"))
        with as_root():
            wal, = glob.glob(os.path.join(primary.data, "lost+found", "a.db-wal-replaced-*"))
            shutil.copyfile(wal, saved + "-wal")
            self.assertEqual(read(saved), ["a old", "added"])
        self.assertFalse(primary.status().get("diverged"))

    def test_rename_rolls_back_a_half_written_database(self):
        primary, replica = self.pair()
        for mode in "delete", "persist":
            old, new = mode + ".db", mode + "-moved.db"
            db = self.open(build(primary.path(old), "old"), f"PRAGMA journal_mode={mode}", "PRAGMA cache_size=1", "BEGIN", WRITE,
                           "INSERT INTO b VALUES(zeroblob(200000))")
            os.rename(primary.path(old), primary.path(new))
            self.assertRaises(sqlite3.Error, db.execute, "COMMIT")
            self.assertFalse(os.path.exists(primary.path(old + "-journal")))
            self.converged(primary, replica, new, ["a old"])

    def test_plain_reader_finishes(self):
        primary = self.node("primary")
        for change in (os.unlink, lambda path: os.rename(path, path + ".old")):
            size = os.path.getsize(build(primary.path("a.db"), "old"))
            with open(primary.path("a.db"), "rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                change(primary.path("a.db"))
                self.assertEqual(len(file.read()), size)


class InUse(IdentityCase):
    """The operations that SQLite calls unsafe for an open database."""

    def test_unsafe_operations_are_refused_and_change_nothing(self):
        primary, replica = self.pair()
        backup = self.backup()
        scripts = ('cp "$1" a.db', 'dd if="$1" of=a.db conv=notrunc', "python3 -c \"open('a.db', 'w+b')\"",
                   "python3 -c \"import os; os.truncate('a.db', 512)\"", ": >a.db-wal", "truncate -s 0 a.db",
                   'cp "$1" a.db-journal',
                   'cp "$1" new && mv new a.db-wal')
        for mode in "wal", "delete":
            os.mkdir(primary.path(mode))
            name = mode + "/a.db"
            self.replicated(primary, replica, name, mode=mode)
            db = self.open(primary.path(name), WRITE)
            for script in scripts + (("mv a.db-wal moved", "mv a.db-shm moved") if mode == "wal" else ()):
                done = subprocess.run(["sh", "-c", script, "sh", backup], cwd=primary.path(mode), capture_output=True, text=True, check=False)
                self.assertIn("busy", done.stderr, script)
            open(primary.path(name), "ab").close()  # as programs do to create a missing file
            db.execute(WRITE)
            self.converged(primary, replica, name, ["a old", "added", "added"])
        self.assertIn("sluice db import --replace", primary.log_tail())

    def test_they_work_right_after_the_last_connection_has_closed(self):
        primary, replica = self.pair()
        backup = self.backup(mode="wal")
        os.mkdir(primary.path("0"))
        for number in range(20):
            build(primary.path(f"{number}/{number}.db"), "old", mode="wal")
            shutil.copyfile(backup, primary.path(f"{number}/{number}.db"))
            self.assertEqual(read(primary.path(f"{number}/{number}.db")), ["a new"])
            os.rename(primary.path(str(number)), primary.path(str(number + 1)))
        self.converged(primary, replica, "20/19.db", ["a new"])

    def test_recursive_removal_works(self):
        primary, replica = self.pair()
        os.mkdir(primary.path("d"))
        for number in range(6):
            self.replicated(primary, replica, f"d/{number}.db", mode="wal")
            self.open(primary.path(f"d/{number}.db"), WRITE)
        subprocess.run(["rm", "-r", primary.path("d")], check=True, timeout=60)
        settle(primary, replica)
        self.assertFalse(os.path.exists(replica.path("d")))


class WalIndex(IdentityCase):
    def test_removal_of_side_files_fences_connections_and_keeps_their_commits(self):
        for sync in "async", "2":
            primary = self.node("primary-" + sync, extra=["--sync", sync])
            replica = self.node("replica-" + sync, primary)
            replica.wait_ready()
            orders = ["-shm"], ["-wal"], ["-shm", "-wal"], ["-wal", "-shm"]
            for number, (locking, suffixes) in enumerate([("NORMAL", order) for order in orders] + [("EXCLUSIVE", ["-wal"])]):
                with self.subTest(sync=sync, locking=locking, suffixes=suffixes):
                    name = f"{number}.db"
                    self.replicated(primary, replica, name, mode="wal")
                    old = self.open(primary.path(name), "PRAGMA locking_mode=" + locking, WRITE, "BEGIN", WRITE)
                    for suffix in suffixes:
                        os.unlink(primary.path(name + suffix))
                    self.assertRaises(sqlite3.DatabaseError, old.execute, "COMMIT")
                    self.open(primary.path(name), WRITE)
                    self.converged(primary, replica, name, ["a old", "added", "added"])

    def test_replica_refuses_removal_and_keeps_its_readers(self):
        primary, replica = self.pair()
        self.replicated(primary, replica, mode="wal")
        reader = self.open(replica.path("a.db"), READ)
        with self.assertRaisesRegex(OSError, "Read-only"):
            os.unlink(replica.path("a.db-shm"))
        self.assertEqual(values(reader), ["a old"])

    def test_readers_survive_the_creation_of_the_index(self):
        """On the plain I/O path, a reader that maps the -shm while the replica grows it must not get SIGBUS."""
        primary, replica = self.pair()
        self.replicated(primary, replica)
        backup = self.backup()
        readers = [ConnectionProcess([sys.executable, "-I", "-c", RECONNECT, replica.path("a.db")]) for _ in range(2)]
        for reader in readers:
            self.addCleanup(reader.kill)
        for _ in range(100):
            remove_and_copy(backup, primary.path("a.db"))
            with contextlib.closing(connect(primary.path("a.db"))) as db:
                db.execute(WRITE)
            settled_position(primary, replica, "a.db")
            self.assertEqual([reader.process.poll() for reader in readers], [None, None])

    def test_exclusive_connection_is_replicated_after_the_removal_of_its_index(self):
        for sync in ("async", "2"):
            primary = self.node("primary-" + sync, extra=["--sync", sync])
            replica = self.node("replica-" + sync, primary)
            replica.wait_ready()
            client = self.connection_process(primary.path("a.db"))
            client.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", "PRAGMA locking_mode=EXCLUSIVE", "INSERT INTO t VALUES(1)")
            os.unlink(primary.path("a.db-shm"))
            client.execute("INSERT INTO t VALUES(randomblob(30000))")
            settled_position(primary, replica, "a.db")
            self.assertEqual(self.connection_process(replica.path("a.db")).value("SELECT count(*) FROM t"), 2)
            client.close()
            settled_position(primary, replica, "a.db")
            for node in (primary, replica):
                node.verify("a.db")

    def test_truncation_is_refused_while_it_is_mapped(self):
        primary, replica = self.pair()
        self.replicated(primary, replica, mode="wal")
        writer, reader = (self.open(node.path("a.db"), READ) for node in (primary, replica))
        for node, script in itertools.product((primary, replica), (': > "$0"', 'truncate -s 3 "$0"')):
            done = subprocess.run(["sh", "-c", script, node.path("a.db-shm")], capture_output=True, text=True, check=False)
            self.assertIn("busy", done.stderr)
        writer.execute(WRITE)
        self.converged(primary, replica, "a.db", ["a old", "added"])
        self.assertEqual(values(reader), ["a old", "added"])


class Schema(IdentityCase):
    def test_replica_reader_follows_a_safe_schema(self):
        primary, replica = self.pair()
        for name, backup in (("equal", self.backup("ab")), ("newer", self.backup("cba")), ("resized", self.backup("ab", page_size=1024))):
            self.replicated(primary, replica, name)
            reader = self.open(replica.path(name), READ)
            rename_over(backup, primary.path(name))
            self.converged(primary, replica, name, ["a new"])
            self.assertEqual(values(reader), ["a new"])

    def test_lower_cookie_fences_readers_of_a_chained_replica(self):
        primary, replica = self.pair()
        chained = self.node("chained", replica)
        self.replicated(primary, chained, tables="abc")
        reader = self.open(chained.path("a.db"), READ)
        rename_over(self.backup(page_size=1024), primary.path("a.db"))
        self.open(primary.path("a.db"), "CREATE TABLE c(x)")
        self.converged(primary, chained, "a.db", ["a new"])
        self.assert_fenced(reader)

    def test_replacement_while_the_primary_is_stopped(self):
        primary, replica = self.pair()
        self.replicated(primary, replica)
        reader = self.open(replica.path("a.db"), READ)
        primary.stop()
        with as_root():
            shutil.copyfile(self.backup(), os.path.join(primary.data, "fs", "a.db"))
        primary.start()
        self.sluice("repair", "adopt", "--url", primary.url, "a.db")
        self.converged(primary, replica, "a.db", ["a new"])
        self.assert_fenced(reader)
        reader.close()
        replica.kill()
        replica.start()
        self.converged(primary, replica, "a.db", ["a new"])

    def test_resynchronisation_fences_only_on_a_schema_conflict(self):
        primary, replica = self.pair()
        behind = self.node("behind", primary)
        for name in ("rows.db", "schema.db"):
            self.replicated(primary, behind, name, tables="ac" if name == "rows.db" else "c")
        behind.stop()
        self.open(primary.path("rows.db"), WRITE).close()
        self.replicated(primary, replica, "schema.db")
        settled_position(primary, replica, "rows.db")
        kept, fenced = (self.open(replica.path(name), READ) for name in ("rows.db", "schema.db"))
        primary.stop()
        behind.primary_url = None
        behind.start()
        build(behind.path("schema.db"), "new", "ba")
        behind.stop()
        behind.port = primary.port
        behind.start()
        wait_until(lambda: "sluice repair rejoin" in replica.log_tail(), 20, "the refusal of the older primary")
        self.sluice("repair", "rejoin", "--force", "--url", replica.url)
        self.converged(behind, replica, "schema.db", ["a new"])
        self.converged(behind, replica, "rows.db", ["a old"])
        self.assertEqual(values(kept), ["a old"])
        self.assert_fenced(fenced)

    def test_new_connections_never_find_the_database_missing_or_mixed(self):
        primary, replica = self.pair()
        self.replicated(primary, replica)
        seen, done = set(), threading.Event()

        def poll():
            while not done.is_set():
                seen.add(str(read(replica.path("a.db"))))

        thread = threading.Thread(target=poll)
        thread.start()
        try:
            for backup in [self.backup("ba"), self.backup("ab")] * 10:
                rename_over(backup, primary.path("a.db"))
                settled_position(primary, replica, "a.db")
        finally:
            done.set()
            thread.join()
        self.assertIn("['a new']", seen)
        # SQLite reports READONLY if the fence comes between its two attempts to open the -wal or the -shm.
        fenced = {"disk I/O error", "unable to open database file", "attempt to write a readonly database"}
        self.assertLessEqual(seen - fenced, {"['a old']", "['a new']"})


class ReplacementBetweenSystemCalls(IdentityCase):
    """A client opens, reads, writes and closes a database. A rename replaces it between two of SQLite's system calls."""

    EVERY_CALL = ("open", "stat", "fstat", "fcntl", "mmap", "pread64", "pwrite64", "ftruncate", "unlink")

    def assert_rows_or_error(self, client, statement, rows, errors):
        """Returns False after an error."""
        try:
            self.assertEqual(client.execute(statement), rows)
            return True
        except sqlite3.OperationalError as error:
            self.assertRegex(str(error), errors)
            return False

    def replace_before_each(self, system_calls, primary, replica, node, mode):
        backup = self.backup(mode=mode)
        errors = "disk I/O error|unable to open|readonly"
        if node is primary and mode == "wal":
            errors += "|malformed|locking protocol"  # SQLite's reports of the revoked WAL and the poisoned index
        writes = ["UPDATE b SET x = 'b changed'"] if node is primary else []
        for number in range(200):
            name = f"{mode}-{number}.db"
            with contextlib.closing(connect(build(primary.path(name), "outdated", mode=mode))) as old:
                old.execute("UPDATE a SET x = 'a old'")
            settle(primary, replica)
            self.assertEqual(read(replica.path(name)), ["a old"])
            client = ConnectionProcess(pausing_client(":memory:", system_calls, number))
            self.addCleanup(client.kill)
            statements = [f"ATTACH '{node.path(name)}' AS db", READ, *writes, "DETACH db"]
            paused = next((one for one in statements if client.execute(one) == PAUSED), None)
            if paused is None:
                return self.assertGreater(number, 0)
            rename_over(backup, primary.path(name))
            with self.subTest(name, paused=paused), contextlib.closing(connect(primary.path(name))) as new:
                new.execute("UPDATE a SET x = 'a newer'")
                self.converged(primary, replica, name, ["a newer"])
                if paused in writes and system_calls == ["unlink"]:
                    new.executescript("BEGIN; DELETE FROM b")  # creates the journal
                succeeded = self.assert_rows_or_error(client, "continue", [("a old",)] if paused == READ else [], errors)
                if paused in (READ, *writes) or (paused == statements[0] and succeeded):
                    self.assert_rows_or_error(client, READ, [("a newer",)], errors)
                client.close()
                new.execute(WRITE)
                new.commit()
                self.converged(primary, replica, name, ["a newer", "added"])
        self.fail("the client makes too many system calls")

    def test_reader_does_not_open_the_next_wal_index(self):
        primary, replica = self.pair()
        self.replace_before_each(["open"], primary, replica, replica, "wal")

    def test_client_does_not_unlink_the_next_side_files(self):
        primary, replica = self.pair()
        for mode in ("wal", "delete"):
            self.replace_before_each(["unlink"], primary, replica, primary, mode)

    def test_every_system_call_on_the_primary(self):
        primary, replica = self.pair()
        for mode in ("wal", "delete"):
            self.replace_before_each(self.EVERY_CALL, primary, replica, primary, mode)

    def test_every_system_call_on_a_replica(self):
        primary, replica = self.pair()
        for mode in ("wal", "delete"):
            self.replace_before_each(self.EVERY_CALL, primary, replica, replica, mode)


class EarlyConnection(IdentityCase):
    def early_connections(self, path):
        unused, used, configured = self.open(path), self.open(path, "SELECT * FROM sqlite_schema"), self.open(path)
        self.assertRaises(sqlite3.OperationalError, configured.execute, "PRAGMA journal_mode=WAL")
        return unused, used, configured

    def see_database_arrive(self, replica_extra=()):
        primary, replica = self.pair(replica_extra)
        for mode, page_size in (("wal", 4096), ("delete", 1024)):  # the second round follows a deletion
            early = self.early_connections(replica.path("a.db"))
            self.replicated(primary, replica, mode=mode, page_size=page_size)
            for db in early:
                self.assertEqual(values(db), ["a old"])
                self.assertRaisesRegex(sqlite3.OperationalError, "readonly|locked", db.execute, WRITE)
                db.close()
            self.open(primary.path("a.db"), WRITE).close()
            self.converged(primary, replica, "a.db", ["a old", "added"])
            os.unlink(primary.path("a.db"))
            wait_until(lambda: not glob.glob(replica.path("a.db*")), 20, "the deletion")

    def test_sees_the_database(self):
        self.see_database_arrive()

    def test_sees_the_database_if_writers_wait(self):
        self.see_database_arrive(["--replica-writes", "wait"])

    def test_open_transaction_does_not_block_the_arrival(self):
        primary, replica = self.pair()
        early = self.open(replica.path("a.db"), "BEGIN", "SELECT * FROM sqlite_schema")
        self.replicated(primary, replica)
        early.execute("COMMIT")
        self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O", early.execute, "SELECT * FROM sqlite_schema")
        self.converged(primary, replica, "a.db", ["a old"])

    def test_private_database_reaches_only_its_owner(self):
        primary, replica = self.pair()
        early = self.open(replica.path("a.db"))
        self.open(replica.path("watched.db"))
        with as_user(OTHER_USER):
            stranger = os.open(replica.path("watched.db"), os.O_RDONLY)
        self.addCleanup(os.close, stranger)
        for name in ("a.db", "watched.db"):
            os.close(os.open(primary.path(name), os.O_CREAT, 0o600))
            self.replicated(primary, replica, name)
            self.assertEqual(read(replica.path(name)), ["a old"])
        self.assertEqual(values(early), ["a old"])
        self.assertFalse(any(os.pread(stranger, 4096, 0)))

    def test_early_descriptor_gets_no_rights_that_the_database_does_not_grant(self):
        primary, replica = self.pair()
        os.chmod(primary.mount, 0o777)
        settle(primary, replica)
        self.assertTrue(os.stat(replica.mount).st_mode & 0o777 == 0o777)
        os.mkdir(primary.path("private"))
        os.chmod(primary.path("private"), 0o777)
        settle(primary, replica)
        self.assertTrue(os.path.exists(replica.path("private")) and os.stat(replica.path("private")).st_mode & 2)
        with as_user(OTHER_USER):
            writer = os.open(replica.path("public.db"), os.O_RDWR | os.O_CREAT)
            for name in ("private/read.db", "private/path.db"):
                os.close(os.open(replica.path(name), os.O_RDWR | os.O_CREAT))
            reader = os.open(replica.path("private/read.db"), os.O_RDONLY)
            path = os.open(replica.path("private/path.db"), os.O_PATH)
        for descriptor in (writer, reader, path):
            self.addCleanup(os.close, descriptor)
        os.chmod(primary.path("private"), 0o700)
        for name in ("public.db", "private/read.db", "private/path.db"):
            self.replicated(primary, replica, name)
        for descriptor in (writer, reader, path):
            self.assertNotIn(b"a old", content_behind(descriptor))

    def check_private_successor(self, primary, replica, while_renaming):
        self.replicated(primary, replica)
        with as_user(OTHER_USER):
            descriptors = [os.open(replica.path("a.db" + suffix), os.O_RDONLY) for suffix in ("", "-wal")]
        for descriptor in descriptors:
            self.addCleanup(os.close, descriptor)
        os.close(os.open(primary.path("next"), os.O_CREAT, 0o600))
        build(primary.path("next"), "secret")
        with while_renaming:
            os.rename(primary.path("next"), primary.path("a.db"))
        self.converged(primary, replica, "a.db", ["a secret"])
        for descriptor in descriptors:
            self.assertNotIn(b"secret", content_behind(descriptor))

    def test_old_descriptor_does_not_read_a_private_successor(self):
        self.check_private_successor(*self.pair(), contextlib.nullcontext())

    def test_old_descriptor_does_not_read_a_private_successor_after_a_reconnection(self):
        """The replica then learns of the new mode only together with the rename."""
        primary = self.node("primary")
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=["--primary-url", f"http://127.0.0.1:{link.port}"])
        replica.wait_ready()

        @contextlib.contextmanager
        def disconnected():
            link.cut()
            yield
            link.heal()

        self.check_private_successor(primary, replica, disconnected())

    def test_private_side_file_does_not_join_a_database_of_another_user(self):
        primary, replica = self.pair()
        os.mkdir(primary.path("d"))
        os.chmod(primary.path("d"), 0o777)
        os.close(os.open(primary.path("d/a.db"), os.O_CREAT, 0o600))
        self.open(primary.path("d/a.db"), "PRAGMA journal_mode=WAL", "CREATE TABLE a(x)", "INSERT INTO a VALUES('secret')")
        os.close(os.open(primary.path("d/b.db-journal"), os.O_CREAT, 0o600))
        with as_user(OTHER_USER):
            own = build(primary.path("d/own.db"), "own", mode="wal")
            for name in (primary.path("d/a.db"), primary.path("d/b.db")):
                self.assertRaises(PermissionError, os.rename, own, name)
            os.rename(primary.path("d/a.db"), primary.path("d/moved.db"))
            self.assertRaises(PermissionError, os.rename, primary.path("d/a.db-wal"), own + "-wal")
            self.assertRaises(PermissionError, shutil.copyfile, own, primary.path("d/a.db"))
            self.assertRaises(PermissionError, os.mknod, primary.path("d/a.db"))
            os.rename(primary.path("d/a.db-wal"), primary.path("d/moved.db-wal"))  # it may follow its own database
        settle(primary, replica)
        self.assertEqual(read(replica.path("d/moved.db")), ["secret"])

    def test_owner_and_group_keep_their_connections_to_a_private_database(self):
        primary = self.node("primary")
        replica = self.node("replica", primary)
        os.close(os.open(primary.path("a.db"), os.O_CREAT, 0o640))
        self.replicated(primary, replica)
        in_group = ["setpriv", f"--reuid={OTHER_USER}", f"--regid={OTHER_USER}", f"--groups={self.user}"]
        member = ConnectionProcess(in_group + python_client(replica.path("a.db")), ROOT)
        self.addCleanup(member.kill)
        readers = [self.connection_process(replica.path("a.db")), member]
        for reader in readers:
            reader.execute("SELECT * FROM a")
        replica.wait_worker(after=replica.kill_worker())
        os.close(os.open(primary.path("next"), os.O_CREAT, 0o640))
        os.rename(build(primary.path("next"), "new"), primary.path("a.db"))
        self.converged(primary, replica, "a.db", ["a new"])
        for reader in readers:
            self.assertEqual(len(reader.execute("SELECT * FROM a")), 1)

    def test_stays_correct_after_promotion(self):
        primary, replica = self.elected_pair(["--replica-writes", "wait"])
        early = self.early_connections(replica.path("a.db"))
        self.replicated(primary, replica, mode="wal")
        replica.promote()
        self.connection_process(replica.path("a.db")).execute(WRITE)
        for db in early:
            self.assertEqual(values(db), ["a old", "added"])
            db.close()
        self.converged(replica, primary, "a.db", ["a old", "added"])

    def test_empty_file_is_replaced_on_the_primary(self):
        primary, replica = self.pair()
        backup = self.backup(mode="wal")
        for restore in (rename_over, remove_and_copy, move_away_and_copy):
            name = restore.__name__
            early = self.open(primary.path(name))
            restore(backup, primary.path(name))
            self.open(primary.path(name), WRITE)
            self.assert_fenced(early)
            self.converged(primary, replica, name, ["a new", "added"])


class ReusedName(IdentityCase):
    """I13: a replica has the manifest with another user's names, but not yet the deletion of the private database "d/a.db"."""

    def set_up(self, directory_mode, database_mode):
        self.primary = self.node("primary")
        self.link = Proxy(self.primary.port)
        self.addCleanup(self.link.close)
        self.replica = self.node("replica", start=False)
        self.replica.primary_url = f"http://127.0.0.1:{self.link.port}"
        self.replica.start()
        os.chmod(self.primary.mount, 0o777)
        os.mkdir(self.primary.path("d"))
        os.chmod(self.primary.path("d"), directory_mode)
        os.close(os.open(self.primary.path("d/a.db"), os.O_CREAT, database_mode))
        self.replicated(self.primary, self.replica, "d/a.db")

    def commit_and_delay(self, name):
        """The replica will get one small commit, and then be stuck in a large one."""
        with contextlib.closing(connect(self.primary.path(name))) as db:
            db.execute(WRITE)
            self.stuck_at = name, self.primary.position(name)
            db.execute("CREATE TABLE large AS SELECT randomblob(3000000)")
        self.primary.position(name)

    @contextlib.contextmanager
    def lagging(self, is_stopped=False, is_erased=False):
        """Deletes the database before the block. Afterwards, the replica has the block's manifest, but not the deletion."""
        self.link.cut()
        if is_stopped:
            self.replica.stop()
        if is_erased:
            self.replica.erase_data()
        self.commit_and_delay("d/a.db")
        os.unlink(self.primary.path("d/a.db"))
        yield
        self.link.bytes_per_s = 200_000
        self.link.heal()
        if is_stopped:
            self.replica.start()
        with as_root():
            wait_position(self.primary, self.replica, self.stuck_at[0], earlier=self.stuck_at[1])
        self.link.stall()
        self.assert_private(self.replica)

    @as_user(OTHER_USER)
    def reuse(self, name):
        os.makedirs(os.path.dirname(self.primary.path(name)), exist_ok=True)
        build(self.primary.path(name), "new")
        self.primary.position(name)

    def assert_private(self, node):
        with as_root():
            self.assertEqual(read(node.path("d/a.db"))[0], "a old")
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.open, node.path("d/a.db"), os.O_RDONLY)
            self.assertRaises((PermissionError, FileNotFoundError), os.open, node.path("d/a.db-wal"), os.O_RDONLY)

    def catch_up(self, name):
        self.link.bytes_per_s = None
        self.link.heal()
        settle(self.primary, self.replica)
        self.assertEqual(os.stat(self.replica.path(name)).st_uid, OTHER_USER)
        self.assertEqual(read(self.replica.path(name))[0], "a new")

    def fail_over(self):
        """The database returns to its owner, also on a new replica that reaches the promotion's position by an ordinary commit."""
        self.primary.kill()
        self.link.cut()
        self.replica.stop()
        self.replica.primary_url = None
        self.replica.start()
        follower = self.node("follower", self.replica)
        settle(self.replica, follower)
        for node in (self.replica, follower):
            self.assert_private(node)
            self.assertEqual(read(node.path("d/a.db")), ["a old", "added"])

    def test_lagging_replica_keeps_the_deleted_database_private(self):
        self.set_up(0o777, 0o600)
        with self.lagging():
            self.reuse("d/a.db")
        self.catch_up("d/a.db")

    def test_new_replica_keeps_it_private_while_it_replays_the_log(self):
        self.set_up(0o777, 0o600)
        with self.lagging(is_stopped=True, is_erased=True):
            self.reuse("d/a.db")
        self.catch_up("d/a.db")

    def test_it_stays_private_if_its_successor_is_renamed(self):
        self.set_up(0o777, 0o600)
        with self.lagging():
            self.reuse("d/a.db")
            os.rename(self.primary.path("d/a.db"), self.primary.path("d/b.db"))
        self.catch_up("d/b.db")

    def test_it_stays_private_if_a_rename_brings_its_successor_into_a_new_directory(self):
        self.set_up(0o700, 0o644)
        self.reuse("e/a.db")
        settle(self.primary, self.replica)
        with self.lagging():
            os.rmdir(self.primary.path("d"))
            with as_user(OTHER_USER):
                self.commit_and_delay("e/a.db")  # the rename has restarted the log of "d/a.db"
            os.rename(self.primary.path("e"), self.primary.path("d"))
        self.catch_up("d/a.db")

    def test_returning_replica_keeps_it_private_through_a_failover(self):
        self.set_up(0o777, 0o600)
        with self.lagging(is_stopped=True):
            self.reuse("d/a.db")
        self.fail_over()

    def test_database_that_a_failover_has_lost_stays_private(self):
        """Its successor has the first TXID."""
        self.set_up(0o777, 0o600)
        old, new = self.primary, self.replica
        new.stop()
        build(old.path("d/lost.db"), "old")
        os.chmod(old.path("d/lost.db"), 0o600)
        old.position("d/lost.db")
        old.kill()
        new.primary_url = None
        new.start()
        with as_user(OTHER_USER), contextlib.closing(connect(new.path("d/lost.db"))) as db:
            db.execute("CREATE TABLE large AS SELECT randomblob(3000000)")
        new.position("d/lost.db")
        write(new.path("listed"), b"listed")
        link = Proxy(new.port)
        self.addCleanup(link.close)
        link.bytes_per_s = 200_000
        old.primary_url = f"http://127.0.0.1:{link.port}"
        old.start()
        wait_content(old, "listed", b"listed")
        link.stall()
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.open, old.path("d/lost.db"), os.O_RDONLY)

    def test_reused_directory_does_not_expose_it_through_a_failover(self):
        self.set_up(0o700, 0o644)
        with self.lagging(is_stopped=True):
            os.rmdir(self.primary.path("d"))
            self.reuse("d/b.db")
        self.fail_over()


class RestoreAfterPromotion(IdentityCase):
    def test_replicated_frames_are_not_applied_to_the_restored_file(self):
        first, second = self.elected_pair()
        self.replicated(first, second)
        reader = self.open(second.path("a.db"), READ)
        self.open(first.path("a.db"), WRITE).close()
        self.converged(first, second, "a.db", ["a old", "added"])
        second.promote()
        reader.close()
        copy_over(build(os.path.join(self.root, "backup.db"), "new"), second.path("a.db"))
        self.assertEqual(read(second.path("a.db")), ["a new"])
        self.converged(second, first, "a.db", ["a new"])
