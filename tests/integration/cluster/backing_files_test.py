"""Tests I23: what another program does to a database's backing files loses no commit."""

import contextlib
import fcntl
import os
import shutil
import signal
import sqlite3
import struct
import subprocess

from backup_case import FAST, BackupCase, add_rows, dump
from cases import FORWARD, ROOT, as_root, connect, count, fill, settled_position, wait_until

COUNT = "SELECT count(*) FROM t"
INSERT = "INSERT INTO t(text) VALUES('new')"


def backing(node, name="app.db"):
    return os.path.join(node.data, "fs", name)


@as_root()
def run_outside(path, sql):
    """Returns what the sqlite3 shell prints."""
    done = subprocess.run(["sqlite3", path, sql], capture_output=True, text=True, timeout=60, check=False)
    return done.stdout + done.stderr


class BackingCase(BackupCase):
    def busy_database(self, node):
        """Returns a connection to app.db, which has 100 rows in its file, and 20 more in its WAL."""
        add_rows(node.path("app.db"), 100)
        db = self.connection_process(node.path("app.db"))
        db.execute(*[INSERT] * 20)
        self.sync(node)
        return db

    def assert_locked(self, node, name="app.db"):
        for sql in COUNT, "DELETE FROM t", "PRAGMA wal_checkpoint(TRUNCATE)":
            self.assertIn("database is locked", run_outside(backing(node, name), sql))

    def assert_backup_equals(self, node, rows):
        self.sync(node)
        self.assertEqual(count(node.path("app.db")), rows)
        self.assertEqual(self.restored(), dump(node.path("app.db")))


class OutsideSqlite(BackingCase):
    def check_query_loses_nothing(self, extra):
        primary = self.backed_up(extra=[*FAST, *extra])
        replica = self.node("replica", primary, extra)
        db = self.busy_database(primary)
        settled_position(primary, replica, "app.db")
        for node in primary, replica:
            self.assert_locked(node)
        self.assertEqual(db.execute(*[INSERT] * 10, COUNT), [(130,)])
        self.assert_backup_equals(primary, 130)
        settled_position(primary, replica, "app.db")
        self.assertEqual(count(replica.path("app.db")), 130)

    def test_query_loses_nothing(self):
        self.check_query_loses_nothing([])

    def test_query_loses_nothing_if_the_node_serves_the_locks(self):
        self.check_query_loses_nothing(FORWARD)

    def test_lock_follows_the_database(self):
        primary, replica = self.pair()
        add_rows(primary.path("new.db"), journal_mode="delete")
        shutil.copyfile(self.database_file("outside.db"), primary.path("copied.db"))
        add_rows(primary.path("replaced.db"))
        os.mkdir(primary.path("d"))
        add_rows(primary.path("d/a.db"))
        os.rename(primary.path("d"), primary.path("e"))
        add_rows(primary.path("next.db"), 7)
        os.rename(primary.path("next.db"), primary.path("replaced.db"))
        names = "new.db", "copied.db", "replaced.db", "e/a.db"
        for _ in "at first", "after a restart":
            settled_position(primary, replica, "replaced.db")
            for node in primary, replica:
                for name in names:
                    self.assertIn("database is locked", run_outside(backing(node, name), COUNT), (node.name, name))
                node.stop()
                node.start()

    def test_removed_database_frees_its_space(self):
        primary, replica = self.pair()
        add_rows(primary.path("app.db"))
        settled_position(primary, replica, "app.db")
        with as_root():
            inodes = [os.stat(backing(node)).st_ino for node in (primary, replica)]

        def locked():
            with open("/proc/locks", encoding="ascii") as locks:
                return [line for line in locks if any(f":{inode} " in line for inode in inodes)]
        self.assertTrue(locked())
        os.unlink(primary.path("app.db"))
        wait_until(lambda: not locked(), 30, locked)

    def test_lock_outlasts_the_worker(self):
        primary = self.backed_up()
        db = self.busy_database(primary)
        worker = primary.worker()
        with as_root():
            primary.process.send_signal(signal.SIGSTOP)  # so that it starts no other worker
            try:
                primary.kill_worker()
                wait_until(lambda: primary.get("/v1/health")[0] != 200, 30, "the worker has ended")
                self.assert_locked(primary)
            finally:
                primary.process.send_signal(signal.SIGCONT)
        primary.wait_worker(worker)
        self.assert_locked(primary)
        db.execute(INSERT)
        self.assert_backup_equals(primary, 121)

    def test_node_does_not_start_beside_an_outside_connection(self):
        primary = self.backed_up()
        add_rows(primary.path("app.db"))
        primary.stop()
        outside = self.connection_process(backing(primary), ROOT)
        outside.execute(COUNT)
        _, error = self.sluice("mount", "--data", primary.data, "--listen", f"127.0.0.1:{primary.port}", primary.mount, code=1)
        self.assertIn(f"process {outside.process.pid} has {backing(primary)} open", error)
        outside.close()
        primary.start()
        self.assertEqual(count(primary.path("app.db")), 50)

    def test_served_lock_of_a_whole_database_still_excludes_others(self):
        primary = self.node("primary", extra=FORWARD)
        add_rows(primary.path("app.db"), journal_mode="delete")
        beyond = struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, 1 << 31, 1, 0)
        whole = struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        with open(primary.path("app.db"), "r+b") as one, open(primary.path("app.db"), "r+b") as other:
            fcntl.fcntl(one, fcntl.F_OFD_SETLK, beyond)
            self.assertRaises(BlockingIOError, fcntl.fcntl, other, fcntl.F_OFD_SETLK, whole)
            fcntl.fcntl(one, fcntl.F_OFD_SETLK, whole)  # so the refused lock has left no part behind
            self.assertRaises(BlockingIOError, fcntl.fcntl, other, fcntl.F_OFD_SETLK, beyond)


class ProgramsWithoutLocks(BackingCase):
    def check_commits_survive(self, damage):
        """After `damage`, each commit fails or is kept, and a restart serves them all."""
        primary = self.backed_up()
        db = self.busy_database(primary)
        with as_root():
            damage(backing(primary))
        rows = 120

        def is_refused():
            nonlocal rows
            try:
                db.execute(INSERT)
            except sqlite3.Error:
                return True
            rows += 1
            return False
        wait_until(is_refused, 30, "the database stops")
        wait_until(lambda: "another program has" in self.sluice("status", "--url", primary.url)[0], 30, "the status names the cause")
        db.kill()
        primary.kill()
        primary.start()
        self.assertIn(count(primary.path("app.db")), (rows, rows + 1))  # the failed one may have taken effect
        self.assert_backup_equals(primary, count(primary.path("app.db")))

    def test_removed_wal(self):
        self.check_commits_survive(lambda path: os.unlink(path + "-wal"))

    def test_emptied_wal(self):
        self.check_commits_survive(lambda path: os.truncate(path + "-wal", 0))

    def test_shortened_wal(self):
        self.check_commits_survive(lambda path: os.truncate(path + "-wal", 10000))

    def test_overwritten_file(self):
        self.check_commits_survive(lambda path: shutil.copyfile(self.database_file("other.db", 300, journal_mode="wal"), path))

    def test_replaced_file(self):
        self.check_commits_survive(lambda path: os.rename(self.database_file("other.db", 3, journal_mode="wal"), path))

    def check_restart_spreads_no_damage(self, damage, is_repaired=True):
        """A client goes on after `damage`, and the operator restarts the node. It has all commits, or serves none."""
        primary = self.backed_up()
        add_rows(primary.path("app.db"), 100, journal_mode="delete")
        older = os.path.join(self.root, "older.db")
        shutil.copyfile(primary.path("app.db"), older)
        db = self.connection_process(primary.path("app.db"))
        db.execute(*[INSERT] * 20)
        self.sync(primary)
        with as_root():
            damage(backing(primary), older)
        self.assertRaises(sqlite3.Error, db.execute, INSERT)
        db.kill()
        self.assertRaises(sqlite3.Error, count, primary.path("app.db"))
        wait_until(lambda: "another program has" in primary.log_tail(), 30, primary.log_tail)
        for _ in range(2):
            primary.kill()
            primary.start()
            if is_repaired:
                self.assert_backup_equals(primary, 120)
            else:
                self.assertRaises(sqlite3.Error, count, primary.path("app.db"))
        self.sluice("restore", "--all", "-o", copy := self.output(), self.url())
        with as_root():
            self.assertEqual(count(os.path.join(copy, "app.db")), 120)

    def test_older_file_beside_a_journal(self):
        self.check_restart_spreads_no_damage(lambda path, older: os.rename(older, path))

    def test_write_without_locks_beside_a_journal(self):
        self.check_restart_spreads_no_damage(lambda path, _: run_outside(f"file:{path}?nolock=1", "DELETE FROM t WHERE rowid < 9"))

    def test_emptied_file(self):
        self.check_restart_spreads_no_damage(lambda path, _: os.truncate(path, 0))

    def test_removed_file(self):
        self.check_restart_spreads_no_damage(lambda path, _: os.unlink(path), is_repaired=False)

    def test_idle_database_is_not_served_without_its_commits(self):
        for number, damage in enumerate((lambda path: os.unlink(path + "-wal"), lambda path: os.truncate(path + "-wal", 0),
                                         lambda path: shutil.copyfile(self.database_file("other.db", 3, journal_mode="wal"), path))):
            self.directory = os.path.join(self.root, f"backup{number}")
            primary = self.backed_up(f"primary{number}")
            self.busy_database(primary).kill()
            with as_root():
                damage(backing(primary))
            with contextlib.suppress(sqlite3.Error):
                self.assertEqual(count(primary.path("app.db")), 120, number)
            primary.kill()
            primary.start()
            self.assert_backup_equals(primary, 120)

    def old_wal(self, primary):
        """Gives app.db 150 rows and no WAL. Returns a copy of the WAL that it had at 120 rows."""
        db = self.busy_database(primary)
        with as_root():
            shutil.copyfile(backing(primary) + "-wal", old := os.path.join(self.root, "old-wal"))
        db.execute(*[INSERT] * 30)
        db.close()
        self.sync(primary)
        return old

    def assert_refused_until_restart(self, primary, rows):
        self.assertRaises(sqlite3.Error, count, primary.path("app.db"))
        wait_until(lambda: "another program has" in self.sluice("status", "--url", primary.url)[0], 30, "the status names the cause")
        primary.kill()
        primary.start()
        self.assert_backup_equals(primary, rows)

    def test_old_wal_beside_an_idle_database(self):
        primary = self.backed_up()
        old = self.old_wal(primary)
        with as_root():
            shutil.copyfile(old, backing(primary) + "-wal")
        self.assert_refused_until_restart(primary, 150)

    def test_old_wal_before_a_clean_stop(self):
        primary = self.backed_up()
        old = self.old_wal(primary)
        with as_root():
            shutil.copyfile(old, backing(primary) + "-wal")
        primary.stop()
        primary.start()
        self.assert_backup_equals(primary, 150)

    def test_old_wal_before_a_rename(self):
        primary = self.backed_up()
        old = self.old_wal(primary)
        with as_root():
            shutil.copyfile(old, backing(primary) + "-wal")
        self.assertRaises(OSError, os.rename, primary.path("app.db"), primary.path("new.db"))
        self.assert_refused_until_restart(primary, 150)

    def test_old_wal_over_a_leftover_one(self):
        primary = self.backed_up()
        old = self.old_wal(primary)
        db = self.connection_process(primary.path("app.db"))
        db.execute(INSERT)
        db.kill()
        self.sync(primary)
        with as_root():
            shutil.copyfile(old, backing(primary) + "-wal")
        self.assert_refused_until_restart(primary, 151)

    def test_old_wal_over_one_in_use(self):
        primary = self.backed_up()
        old = self.old_wal(primary)
        db = self.connection_process(primary.path("app.db"))
        db.execute(INSERT)
        self.sync(primary)
        with as_root(), open(old, "rb") as source, open(backing(primary) + "-wal", "r+b") as wal:
            wal.write(source.read())
        self.assertIn("another program has", self.sluice("db", "check", "--url", primary.url, "app.db", code=1)[1])
        db.kill()
        self.assert_refused_until_restart(primary, 151)

    def test_damaged_frame(self):
        primary = self.backed_up()
        self.busy_database(primary).kill()
        self.sync(primary)
        with as_root(), open(backing(primary) + "-wal", "r+b") as wal:
            wal.seek(20000)
            wal.write(b"damage")
        self.assert_refused_until_restart(primary, 120)

    def test_new_time_of_a_leftover_wal_is_harmless(self):
        primary = self.backed_up()
        self.busy_database(primary).kill()
        self.sync(primary)
        with as_root():
            os.utime(backing(primary) + "-wal", (1, 1))
        self.assert_backup_equals(primary, 120)

    def test_new_time_is_harmless(self):
        primary = self.backed_up()
        db = self.busy_database(primary)
        with as_root():
            os.utime(backing(primary), (1, 1))
        db.execute(INSERT)
        self.assert_backup_equals(primary, 121)

    def test_replica_repairs_its_file(self):
        primary, replica = self.pair(["--set", "data.retention-monitor-interval=100ms"])
        shutil.copyfile(self.database_file("outside.db", 1000), primary.path("app.db"))
        settled_position(primary, replica, "app.db")
        with as_root(), open(backing(replica), "r+b") as file:
            file.seek(5 * 4096)
            file.write(bytes(4096))
        wait_until(lambda: "repair" in replica.log_tail(), 30, replica.log_tail)
        wait_until(lambda: b'"ok":true' in replica.verify("app.db"), 30, "the replica has fetched the page")

    def check_replica_serves_no_other_rows(self, damage):
        primary, replica = self.pair()
        shutil.copyfile(self.database_file("outside.db", 1000), primary.path("app.db"))
        settled_position(primary, replica, "app.db")
        expected = dump(primary.path("app.db"))
        with as_root():
            shutil.copyfile(backing(replica), changed := os.path.join(self.root, "changed.db"))
            run_outside(changed, "UPDATE t SET text = replace(text, 'x', 'y') || '!' WHERE rowid = 500")
        damage(replica, changed)

        def is_served():
            try:
                rows = dump(replica.path("app.db"))
            except sqlite3.Error:
                return False
            self.assertTrue(rows == expected)
            return True
        wait_until(is_served, 30, replica.log_tail)

    def test_replica_with_an_overwritten_file(self):
        @as_root()
        def overwrite(replica, changed):
            with open(changed, "rb") as source, open(backing(replica), "r+b") as file:
                file.write(source.read())
        self.check_replica_serves_no_other_rows(overwrite)

    def test_replica_that_restarts_after_the_change(self):
        def overwrite(replica, changed):
            replica.stop()  # so that the file has all pages
            replica.start()
            with as_root(), open(changed, "rb") as source, open(backing(replica), "r+b") as file:
                size = os.fstat(file.fileno()).st_size
                file.seek(source.seek(4096))
                file.write(source.read(size - 4096))
            replica.stop()
            replica.start()
        self.check_replica_serves_no_other_rows(overwrite)

    def test_replica_with_a_replaced_file(self):
        self.check_replica_serves_no_other_rows(as_root()(lambda replica, changed: os.rename(changed, backing(replica))))

    def test_replica_with_a_file_that_changed_while_it_was_stopped(self):
        def overwrite(replica, changed):
            replica.stop()
            with as_root(), open(changed, "rb") as source, open(backing(replica), "r+b") as file:
                size = os.fstat(file.fileno()).st_size
                file.seek(source.seek(4096))
                file.write(source.read(size - 4096))
            replica.start()
        self.check_replica_serves_no_other_rows(overwrite)

    def test_status_shows_what_a_check_has_found(self):
        primary = self.node("primary")
        add_rows(primary.path("app.db"), 1000, journal_mode="delete")
        with as_root():
            before = os.stat(backing(primary))
            with open(backing(primary), "r+b") as file:
                file.seek(2 * 4096)
                file.write(b"damage")
            os.utime(backing(primary), ns=(before.st_atime_ns, before.st_mtime_ns))  # like a failing disk
        self.sluice("db", "check", "--url", primary.url, "app.db", code=1)
        self.assertIn("found 1 damaged", self.sluice("status", "--url", primary.url)[0])

    def test_own_writes_need_no_comparison(self):
        primary, replica = self.elected_pair(FORWARD)
        for node in primary, replica, primary, replica:
            for mode in "wal", "delete":
                with contextlib.closing(connect(node.path(mode + ".db"))) as db:
                    db.execute(f"PRAGMA journal_mode={mode}")
                    fill(db, 0)
                    db.executescript("INSERT INTO t(text) VALUES(randomblob(5000000)); DELETE FROM t; VACUUM")
                os.utime(node.path(mode + ".db"))
            self.sluice("cluster", "promote", "--url", node.url)
        for node in primary, replica:
            with open(node.log_path, encoding="utf-8") as log:
                self.assertNotIn("backing file has changed", log.read())
