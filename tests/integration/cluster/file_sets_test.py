"""Tests that a database is its file together with its WAL or journal (I3), and that the node leaves an application's
journal and locks alone (I10). Opening a database recovers it, so most tests read only the replica and an export."""

import concurrent.futures
import contextlib
import glob
import itertools
import os
import shutil
import sqlite3
import struct
import subprocess
import sys
import time

from cases import ClusterCase, connect, fill, settle, settled_position, wait_position, wait_until
from users import as_root

CHANGED = "SELECT count(*), count(*) FILTER (WHERE text LIKE 'changed%') FROM t"
# Spills to the file, and reuses free pages, which SQLite does not journal.
SPILL = ("PRAGMA cache_size=2", "BEGIN", "UPDATE t SET text = 'changed' || text || text")
LOCKLESS = ("vfs=unix-dotfile", "vfs=unix-none", "nolock=1")


def read(path):
    """Returns (rows, changed rows), or a description of the failure."""
    try:
        db = connect(f"file:{path}?mode=ro", uri=True)
        try:
            check = db.execute("PRAGMA integrity_check").fetchone()[0]
            return db.execute(CHANGED).fetchone() if check == "ok" else check
        finally:
            db.close()
    except sqlite3.Error as error:
        return str(error)


def content(path):
    with open(path, "rb") as file:
        return file.read()


def copy_read_write(source, target):
    """Copies as Go's os.Create() does, with the access mode that SQLite uses."""
    with open(target, "w+b") as file:
        file.write(content(source))


def copy_by_rename(source, target):
    """Copies as rsync does."""
    copy_read_write(source, target + ".part")
    os.rename(target + ".part", target)


class FileSetCase(ClusterCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.start_nodes()
        self.exports = itertools.count()

    def start_nodes(self):
        return self.pair()

    def create(self, path, mode="delete"):
        """Creates 300 rows and some free pages."""
        db = connect(path)
        db.execute(f"PRAGMA journal_mode={mode}")
        fill(db, 600)
        db.execute("DELETE FROM t WHERE id >= 300")
        db.close()
        return path

    def die_after(self, path, *statements):
        client = self.connection_process(path)
        for statement in statements:
            client.execute(statement)
        client.kill()
        return path

    def with_wal(self, path, changed=50):
        return self.die_after(self.create(path, "wal"), f"UPDATE t SET text = 'changed' WHERE id < {changed}")

    def with_hot_journal(self, path):
        return self.die_after(self.create(path), *SPILL)

    def outside(self, name):
        return os.path.join(self.root, name)

    def expect(self, name, changed):
        """The replica must get there without a position request, which would trigger a capture."""
        path = self.replica.path(name)
        wait_until(lambda: read(path) == (300, changed), 20,
                   lambda: f"{name}: {changed} changed rows, not {read(path)}\n{self.primary.log_tail()}")
        image = self.outside(f"export{next(self.exports)}")
        self.primary.export(name, image)
        self.assertEqual(read(image), (300, changed))
        wait_position(self.primary, self.replica, name)  # another database may be in the middle of a change
        self.assertEqual(read(path), (300, changed))
        self.primary.verify(name)
        self.replica.verify(name)

    def expect_writable(self, name):
        db = connect(self.primary.path(name), timeout=0)
        changed = db.execute(CHANGED).fetchone()[1]
        self.assertEqual(read(self.replica.path(name)), (300, changed))
        db.execute("UPDATE t SET text = 'changed' WHERE id = 299")
        db.close()
        self.expect(name, changed + 1)


class LeftoverWal(FileSetCase):
    def test_wal_does_not_bring_back_a_removed_database(self):
        uses = {"moved.db": lambda path: os.rename(path + "-shm", path + ".old"), "read.db": lambda path: content(path + "-wal")}
        for name, use in uses.items():
            with self.subTest(name):
                path = self.die_after(self.create(self.primary.path(name), "wal"), "VACUUM")  # the WAL has every page
                self.expect(name, 0)
                os.unlink(path)
                use(path)
                self.create(self.primary.path("after-" + name))
                self.expect("after-" + name, 0)
                settle(self.primary, self.replica)
                self.assertFalse(os.path.exists(self.replica.path(name)))

    def test_wal_of_a_dead_client_is_not_applied_to_a_renamed_file(self):
        path = self.with_wal(self.primary.path("a.db"))
        self.expect("a.db", 50)
        os.rename(self.create(self.primary.path("new.db"), "wal"), path)
        self.expect("a.db", 0)
        self.assertEqual(read(path), (300, 0))
        with as_root():
            self.assertEqual(len(glob.glob(os.path.join(self.primary.data, "lost+found", "a.db-wal-replaced-*"))), 1)

    def test_wal_of_a_dead_client_is_known_in_a_renamed_directory(self):
        os.mkdir(self.primary.path("x"))
        self.with_wal(self.primary.path("x/a.db"))
        os.rename(self.primary.path("x"), self.primary.path("y"))
        self.expect("y/a.db", 50)
        os.rename(self.create(self.primary.path("new.db"), "wal"), self.primary.path("y/a.db"))
        self.expect("y/a.db", 0)

    def test_wal_that_was_moved_first_stays_with_its_database(self):
        path = self.with_wal(self.primary.path("a.db"))
        source = self.with_wal(self.primary.path("new.db"), 20)
        for suffix in ("-wal", ""):
            os.rename(source + suffix, path + suffix)
        self.expect("a.db", 20)

    def test_wal_without_a_commit_can_be_removed_while_the_database_is_open(self):
        path = self.die_after(self.create(self.primary.path("a.db"), "wal"), *SPILL)
        self.connection_process(path).execute("SELECT count(*) FROM t")
        os.unlink(path + "-wal")
        self.expect_writable("a.db")


class Journals(FileSetCase):
    def test_hot_journal_is_read_and_left_alone(self):
        path = self.with_hot_journal(self.primary.path("a.db"))
        before = content(path), content(path + "-journal")
        self.expect("a.db", 0)
        self.primary.kill()
        self.primary.start()
        self.replica = self.node("late", self.primary)
        self.expect("a.db", 0)
        self.assertTrue((content(path), content(path + "-journal")) == before)
        self.expect_writable("a.db")

    def test_rename_replicates_no_uncommitted_pages(self):
        path = self.with_hot_journal(self.primary.path("a.db"))
        self.expect("a.db", 0)
        content(path)  # fills the kernel's cache
        os.rename(path, self.primary.path("b.db"))
        self.expect("b.db", 0)
        self.assertEqual(read(self.primary.path("b.db")), (300, 0))
        os.rename(path + "-journal", self.primary.path("b.db-journal"))
        self.expect("b.db", 0)
        self.expect_writable("b.db")

    def test_rename_does_not_apply_the_journal_of_another_database(self):
        live = self.die_after(self.create(self.primary.path("live.db")), "UPDATE t SET text = 'changed' WHERE id < 50")
        new = self.with_hot_journal(self.primary.path("new.db"))
        os.rename(new + "-journal", live + "-journal")
        self.primary.stop()
        self.primary.start()
        os.rename(live, self.primary.path("old.db"))
        os.rename(new, live)
        self.expect("old.db", 50)
        self.expect("live.db", 0)

    def test_transaction_without_posix_locks_stays_whole(self):
        for number, option in enumerate(LOCKLESS):
            name = f"{number}.db"
            uri = f"file:{self.create(self.primary.path(name))}?{option}"
            before = self.primary.position(name)
            client = self.connection_process(uri)
            client.execute(*SPILL)
            connect(uri, uri=True).close()
            self.assertEqual(self.primary.position(name), before)
            client.execute("COMMIT")
            self.expect(name, 300)

    def test_halt_merges_the_files_of_a_dead_client(self):
        self.restart_with_forwarding(self.replica)
        program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2])"
        for name, make, changed in (("j.db", self.with_hot_journal, 0), ("w.db", self.with_wal, 50)):
            make(self.primary.path(name))
            self.expect(name, changed)
            self.sluice("cluster", "run", "--url", self.replica.url, "--halt", name, "--", sys.executable, "-c", program,
                        self.replica.path(name), "UPDATE t SET text = 'changed' WHERE id = 200")
            self.expect(name, changed + 1)
            self.expect_writable(name)

    def test_outside_main_database_with_the_same_name(self):
        super_journal = self.file("a.db-mj123456901", self.primary.path("a.db-journal\0"))
        with open(self.with_hot_journal(self.primary.path("a.db")) + "-journal", "ab") as journal:
            journal.write(super_journal_record(super_journal))
        self.expect("a.db", 0)
        self.expect_writable("a.db")

    def test_super_journal_decides_the_outcome(self):
        path = self.create(self.outside("a.db"))
        db = connect(path)
        db.executescript("PRAGMA synchronous=OFF; BEGIN; UPDATE t SET text = upper(text); "
                         "UPDATE t SET text = 'changed' WHERE id < 7; PRAGMA user_version=1")
        journal = content(path + "-journal")
        db.execute("COMMIT")
        db.close()
        target = self.primary.path("a.db")
        for suffix, data in (("-journal", journal + super_journal_record(target + "-mj123456901")), ("", content(path))):
            with open(target + "-mj123456901", "w", encoding="utf-8") as names, open(target + suffix, "wb") as file:
                names.write(target + "-journal\0")
                file.write(data)
        self.expect("a.db", 0)
        os.unlink(target + "-mj123456901")
        self.expect("a.db", 7)
        self.expect_writable("a.db")


def super_journal_record(path):
    name = path.encode()
    lock_page = (1 << 30) // 4096 + 1
    return struct.pack(f">I{len(name)}sIIQ", lock_page, name, len(name), sum(name), 0xd9d505f920a163d7)


class Copies(FileSetCase):
    def check_every_order(self, copy):
        sets = ((self.with_wal(self.outside("w.db")), ("", "-wal", "-shm"), 50),
                (self.with_hot_journal(self.outside("j.db")), ("", "-journal"), 0))
        for source, suffixes, changed in sets:
            for order in itertools.permutations(suffixes):
                name = "_".join(order) + ".db"
                for suffix in order:
                    copy(source + suffix, self.primary.path(name) + suffix)
                    self.primary.position(name)  # captures the incomplete set
                self.expect(name, changed)
                self.expect_writable(name)

    def test_cp(self):
        self.check_every_order(shutil.copyfile)

    def test_read_write_copy(self):
        self.check_every_order(copy_read_write)

    def test_temporary_names(self):
        self.check_every_order(copy_by_rename)

    def test_copy_with_a_hot_journal_replaces_a_database(self):
        """The transaction has grown the file beyond the size in its header, so the file alone is an ordinary one."""
        source = self.die_after(self.create(self.outside("j.db")), *SPILL, "UPDATE t SET text = text || zeroblob(2000)")
        ways = itertools.product((shutil.copyfile, copy_read_write, copy_by_rename), (("", "-journal"), ("-journal", "")))
        for number, (copy, order) in enumerate(ways):
            with self.subTest(copy=copy.__name__, order=order):
                path = self.create(self.primary.path(f"{number}.db"))
                for suffix in order:
                    copy(source + suffix, path + suffix)
                with contextlib.closing(connect(path)) as db:
                    self.assertEqual(db.execute(CHANGED).fetchone(), (300, 0))
                self.expect(f"{number}.db", 0)
                self.expect_writable(f"{number}.db")

    def test_copy_over_a_set(self):
        path = self.with_wal(self.primary.path("a.db"))
        ways = itertools.product((shutil.copyfile, copy_read_write, copy_by_rename), (("", "-wal"), ("-wal", "")))
        for changed, (copy, order) in enumerate(ways, 60):
            source = self.with_wal(self.outside(f"{changed}.db"), changed)
            for suffix in order:
                copy(source + suffix, path + suffix)
            self.expect("a.db", changed)
        self.expect_writable("a.db")

    def test_move_of_files_and_directories(self):
        for directory in ("one", "two"):
            os.mkdir(self.primary.path(directory))
        self.with_wal(self.primary.path("one/w.db"))
        self.with_hot_journal(self.primary.path("one/j.db"))
        for directory, command in (("two", "mv one/* two"), ("one", "mv $(ls -r two/*) one"), ("three", "mv one three"),
                                   ("two", "tar -cC three . | tar -xC two")):
            subprocess.run(command, shell=True, check=True, cwd=self.primary.mount, timeout=60)
            self.expect(f"{directory}/w.db", 50)
            self.expect(f"{directory}/j.db", 0)

    def test_wal_is_lost(self):
        source = self.with_wal(self.outside("a.db"))
        ways = (os.unlink, lambda wal: os.truncate(wal, 0), lambda wal: os.truncate(wal, 100),
                lambda wal: open(wal, "wb").close(), lambda wal: os.rename(wal, wal + ".old"))
        for number, lose in enumerate(ways):
            name = f"{number}.db"
            for suffix in ("-wal", ""):
                shutil.copyfile(source + suffix, self.primary.path(name) + suffix)
            self.expect(name, 50)
            lose(self.primary.path(name) + "-wal")
            self.expect(name, 0)

    def test_file_is_renamed_before_it_is_closed(self):
        data = content(self.create(self.outside("source.db")))
        for number in range(10):
            with open(self.primary.path("new"), "wb", buffering=0) as file:
                file.write(data[:8192])
                os.rename(self.primary.path("new"), self.primary.path(f"{number}.db"))
                file.write(data[8192:])
            self.expect(f"{number}.db", 0)
        shutil.copyfile(self.outside("source.db"), self.primary.path("new"))
        self.expect("new", 0)

    def test_every_new_database_has_a_position_at_once(self):
        source = self.create(self.outside("source.db"))
        for number in range(10):
            copy_read_write(source, self.primary.path(f"{number}.db"))
            self.assertNotEqual(self.primary.position(f"{number}.db"), "")

    def test_every_new_database_can_be_verified(self):
        source = self.create(self.outside("source.db"))
        for number in range(30):
            copy_by_rename(source, self.primary.path(f"{number}.db"))
            self.primary.verify(f"{number}.db")

    def test_replica_refuses_a_journal(self):
        self.create(self.primary.path("a.db"))
        self.expect("a.db", 0)
        own, journal = self.replica.path("own"), self.replica.path("a.db-journal")
        os.mkfifo(own)  # a replica cannot create an ordinary file
        self.assertRaises(PermissionError, os.rename, own, journal)
        self.assertRaises(PermissionError, open, journal, "wb")


class Quorum(FileSetCase):
    def start_nodes(self):
        primary = self.node("primary", extra=["--sync", "2"])
        return primary, self.node("replica", primary)

    test_cp = Copies.test_cp
    test_copy_with_a_hot_journal_replaces_a_database = Copies.test_copy_with_a_hot_journal_replaces_a_database
    check_every_order = Copies.check_every_order

    def test_backups_into_the_mount(self):
        source = connect(self.create(self.outside("source.db")))
        self.addCleanup(source.close)
        for number, (mode, synchronous, cache) in enumerate(itertools.product(("MEMORY", "OFF"), ("OFF", "FULL"), (2, 999))):
            target = connect(self.primary.path(f"backup{number}"))
            for db in (source, target):
                db.executescript(f"PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous}; PRAGMA cache_size={cache}")
            source.backup(target)
            target.close()
            source.execute("VACUUM INTO ?", (self.primary.path(f"vacuum{number}"),))
            self.expect(f"backup{number}", 0)
            self.expect(f"vacuum{number}", 0)

    def test_only_the_first_commit_may_lack_a_journal(self):
        source = self.connection_process(self.create(self.outside("source.db")))
        source.execute("PRAGMA cache_size=2", f"VACUUM INTO '{self.primary.path('copy.db')}'")
        self.expect("copy.db", 0)
        for synchronous in ("OFF", "NORMAL"):
            client = self.connection_process(self.primary.path(f"{synchronous}.db"))
            client.execute("PRAGMA locking_mode=EXCLUSIVE", "PRAGMA journal_mode=MEMORY",
                           f"PRAGMA synchronous={synchronous}", "CREATE TABLE t(x)")
            with self.assertRaisesRegex(sqlite3.OperationalError, "I/O error"):
                client.execute("INSERT INTO t VALUES(1)")


class FirstCommit(FileSetCase):
    """A new database's first commit needs the quorum even if it has no journal."""

    def start_nodes(self):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", "200ms"])
        return primary, self.node("replica", primary, start=False)

    def test_fails_without_the_quorum(self):
        small, spilled = "CREATE TABLE t(x)", "CREATE TABLE t AS SELECT randomblob(200000)"
        cases = [*itertools.product(("MEMORY", "OFF"), ("OFF", "FULL"), [""], (small, spilled, "PRAGMA user_version=1")),
                 ("MEMORY", "FULL", "nolock=1", small)]
        for number, (mode, synchronous, option, statement) in enumerate(cases):
            with self.subTest(cases[number]):
                path = self.primary.path(f"{number}.db")
                db = connect(f"file:{path}?{option}", uri=True)
                self.addCleanup(db.close)
                db.executescript(f"PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous}; PRAGMA cache_size=2")
                self.assertRaisesRegex(sqlite3.OperationalError, "I/O error", db.execute, statement)
                self.assertEqual(db.execute("PRAGMA integrity_check").fetchone(), ("ok",))
                db.close()
                if mode == "MEMORY":
                    self.assertEqual(content(path), b"")
        self.primary.stop()
        self.primary.extra[-1] = "20s"
        for node in (self.primary, self.replica):
            node.start()
        for number in range(len(cases)):
            shutil.copyfile(self.create(self.outside(f"{number}.db")), self.primary.path(f"{number}.db"))
            self.expect(f"{number}.db", 0)


class HotRestart(FileSetCase):
    def start_nodes(self):
        primary = self.node("primary")
        return primary, self.node("replica", primary)

    def test_unfinished_changes_continue(self):
        self.with_hot_journal(self.primary.path("dead.db"))
        clients = {}
        for mode, option in (("DELETE", "nolock=1"), ("MEMORY", "")):
            client = self.connection_process(f"file:{self.create(self.primary.path(mode))}?{option}")
            before = self.primary.position(mode).split("/")[0]
            client.execute(f"PRAGMA journal_mode={mode}", *SPILL)
            clients[mode] = client, before
        source = self.with_wal(self.outside("w.db"))
        shutil.copyfile(source, self.primary.path("w.db"))
        with open(self.primary.path("w.db-wal"), "wb") as wal:
            self.primary.wait_worker(self.primary.kill_worker())
            self.expect("dead.db", 0)
            wal.write(content(source + "-wal"))
        self.expect("w.db", 50)
        for name, (client, before) in clients.items():
            self.assertEqual(self.primary.position(name).split("/")[0], before, name)
            client.execute("COMMIT")
            self.expect(name, 300)


class Handoff(FileSetCase):
    def start_nodes(self):
        return self.elected_pair(["--replica-writes", "wait"])  # these tests need the WAL that a promotion leaves

    def hand_off(self):
        self.replica.promote()
        self.primary, self.replica = self.replica, self.primary

    def test_stopping_primary_sends_its_last_copies(self):
        self.hand_off()  # now both nodes are members
        self.replica.wait_ready()
        source = self.create(self.outside("source.db"))
        names = [f"{number}.db" for number in range(40)]
        with contextlib.ExitStack() as copies:  # they all end just before the stop
            for name in names:
                copies.enter_context(open(self.primary.path(name), "wb", buffering=0)).write(content(source))
        self.primary.stop()
        self.primary.start()
        self.primary.wait_ready()
        self.replica.wait_ready()
        self.assertEqual([read(self.replica.path(name)) for name in names], [(300, 0)] * len(names),
                         self.primary.log_tail(200) + self.replica.log_tail(100))

    def test_handoff_waits_for_a_copy_to_be_closed(self):
        self.hand_off()
        self.replica.wait_ready()
        with open(self.primary.path("copy.db"), "wb", buffering=0) as copy:
            copy.write(content(self.create(self.outside("source.db"))))
            stopping = self.enterContext(concurrent.futures.ThreadPoolExecutor(1)).submit(self.primary.stop)
            wait_until(lambda: "handing over" in self.primary.log_tail(20), 30, "the handoff begins")
            time.sleep(0.3)  # stands for the delay with which the kernel reports the close
        stopping.result()
        self.replica.wait_primary()
        self.assertEqual(read(self.replica.path("copy.db")), (300, 0))

    def test_files_of_dead_clients_are_merged(self):
        victim = self.file("victim", "not a journal")
        self.with_wal(self.primary.path("w.db"))
        self.with_hot_journal(self.primary.path("j.db"))
        with open(self.with_hot_journal(self.primary.path("s.db")) + "-journal", "ab") as journal:
            journal.write(super_journal_record(victim))
        names = {"w.db": 50, "j.db": 0, "s.db": 0}
        for name, changed in names.items():
            self.expect(name, changed)
        self.hand_off()
        self.replica.wait_ready()
        for name, changed in names.items():
            self.expect(name, changed)
            self.expect_writable(name)
            self.assertEqual(self.replica.diverged(name), [])
        self.assertTrue(os.path.exists(victim))

    def test_leftover_wal_does_not_affect_the_single_file(self):
        backup = self.create(self.outside("backup.db"))

        def move(path):
            os.rename(path, path + "2")
            self.expect(os.path.basename(path) + "2", 40)
            shutil.copyfile(backup, path)

        def remove(path):
            os.unlink(path)
            shutil.copyfile(backup, path)

        def copy_out_and_overwrite(path):
            wait_until(lambda: read(shutil.copyfile(path, self.outside(f"copy{next(self.exports)}"))) == (300, 40), 20,
                       "the file has every commit")
            subprocess.run(["dd", f"if={backup}", f"of={path}", "bs=64k", "conv=notrunc", "status=none"], check=True)

        ways = (move, remove, lambda path: copy_by_rename(backup, path))
        overwrites = (lambda path: shutil.copyfile(backup, path), copy_out_and_overwrite)  # only of a closed database
        cases = [*itertools.product((*ways, *overwrites), ("delete", "wal"), [True]),
                 *itertools.product(ways, ["delete"], [False])]
        readers = []
        for number, (_, mode, _) in enumerate(cases):
            self.create(self.primary.path(f"{number}.db"), mode)
            settled_position(self.primary, self.replica, f"{number}.db")
            readers.append(self.connection_process(self.replica.path(f"{number}.db")))
            readers[-1].execute(CHANGED)
        self.hand_off()
        self.replica.wait_ready()
        for number, (restore, _, closed) in enumerate(cases):
            path = self.primary.path(f"{number}.db")
            db = connect(path)
            db.execute("UPDATE t SET text = 'changed' WHERE id < 40")
            db.close()
            self.expect(f"{number}.db", 40)
            if closed:
                readers[number].close()
            restore(path)
            self.expect(f"{number}.db", 0)
            self.expect_writable(f"{number}.db")

    def test_open_leftover_wal_moves_to_another_file_system(self):
        self.create(self.primary.path("a.db"))
        settled_position(self.primary, self.replica, "a.db")
        self.connection_process(self.replica.path("a.db")).execute(CHANGED)
        self.hand_off()
        path, target = self.primary.path("a.db"), self.outside("a.db")
        self.connection_process(path).execute("UPDATE t SET text = 'changed' WHERE id < 40")
        subprocess.run(["mv", path, path + "-wal", os.path.dirname(target)], check=True)
        self.assertEqual(read(target), (300, 40))

    def test_open_journal_without_posix_locks_is_not_rolled_back(self):
        path = self.create(self.primary.path("a.db"))
        client = self.connection_process(f"file:{path}?vfs=unix-dotfile")
        client.execute(*SPILL)
        self.hand_off()
        with self.assertRaises(sqlite3.OperationalError):
            client.execute("COMMIT")
        client.kill()
        self.replica.wait_ready()
        self.expect("a.db", 0)
        self.expect_writable("a.db")


class WithoutJournal(FileSetCase):
    def clients(self, synchronous):
        """Yields connections whose locks do not show the end of a transaction."""
        for number, (option, mode) in enumerate((("", "MEMORY"), ("", "OFF"), *((o, "MEMORY") for o in LOCKLESS))):
            name = f"{number}.db"
            client = self.connection_process(f"file:{self.create(self.primary.path(name))}?{option}")
            client.execute(f"PRAGMA locking_mode={'NORMAL' if option else 'EXCLUSIVE'}", f"PRAGMA journal_mode={mode}",
                           f"PRAGMA synchronous={synchronous}")
            yield name, client

    def test_synced_commits_are_replicated_whole(self):
        for name, client in self.clients("NORMAL"):
            client.execute("UPDATE t SET text = 'changed' WHERE id < 5")
            self.expect(name, 5)
            txid = self.primary.position(name).split("/")[0]
            client.execute(*SPILL)
            self.assertEqual(self.primary.position(name).split("/")[0], txid)
            client.execute("COMMIT")
            self.expect(name, 300)

    def test_unsynced_commits_are_reported_until_the_close(self):
        for name, client in self.clients("OFF"):
            self.expect(name, 0)
            client.execute("UPDATE t SET text = 'changed' WHERE id < 5")
            self.assertNotEqual(self.primary.position(name), self.replica.position(name))
            self.assertIn("has not synced", str(self.primary.status()))
            client.close()
            self.expect(name, 5)
            self.assertNotIn("has not synced", str(self.primary.status()))

    def test_switch_to_wal_captures_earlier_commits(self):
        name, client = next(self.clients("OFF"))
        client.execute("UPDATE t SET text = 'changed' WHERE id < 5", "PRAGMA journal_mode=WAL",
                       "UPDATE t SET text = 'changed' WHERE id = 290")
        self.expect(name, 6)

    def test_only_client_is_never_locked_out(self):
        client = self.connection_process(self.create(self.primary.path("a.db")), timeout=0)
        client.execute("PRAGMA journal_mode=MEMORY", "PRAGMA synchronous=OFF")
        pool = self.enterContext(concurrent.futures.ThreadPoolExecutor(1))
        for row in range(200):
            capture = pool.submit(content, self.primary.path("a.db-pos"))
            client.execute(f"UPDATE t SET text = 'changed' WHERE id = {row}")
            self.assertTrue(capture.result())
        self.expect("a.db", 200)


class Import(FileSetCase):
    def run_import(self, path, name, code=0):
        return self.sluice("db", "import", "--url", self.primary.url, "--name", name, path, code=code)[1]

    def test_side_files_are_included_and_unchanged(self):
        for name, make, suffix, changed in (("w.db", self.with_wal, "-wal", 50), ("j.db", self.with_hot_journal, "-journal", 0)):
            source = make(self.outside(name))
            before = content(source), content(source + suffix)
            os.symlink(source, source + ".link")
            self.run_import(source + ".link", name)
            self.expect(name, changed)
            self.assertTrue((content(source), content(source + suffix)) == before)

    def test_linked_temporary_directory_and_fifo(self):
        source = self.create(self.outside("a.db"))
        os.mkfifo(source + "-wal")
        os.symlink(self.root, self.outside("link"))
        self.sluice("db", "import", "--url", self.primary.url, source, environment={"TMPDIR": self.outside("link")})
        self.expect("a.db", 0)

    def test_source_in_use(self):
        source = self.create(self.outside("a.db"), "wal")
        client = self.connection_process(source)
        client.execute("UPDATE t SET text = 'changed' WHERE id < 5", *SPILL)
        self.run_import(source, "a.db")
        client.execute("COMMIT")
        self.expect("a.db", 5)

    def test_encrypted_and_checksummed_files_are_refused(self):
        path = self.outside("a.db")
        subprocess.run(["sqlite3", path, ".filectrl reserve_bytes 8", "CREATE TABLE t(x); VACUUM"], check=True, capture_output=True)
        for offset in (4088, 0):
            with open(path, "r+b") as file:
                file.seek(offset)
                file.write(b"12345678")
            self.assertIn("copy it into", self.run_import(path, "a.db", code=1))
