"""Tests file watchers on a replica, and the settings that a replica refuses (decision 0019)."""

import contextlib
import ctypes
import os
import sqlite3
import struct

from cases import ClusterCase, connect, count, fill, settled_position, wait_until

IN_MODIFY = 2
EVENT = struct.Struct("iIII")  # struct inotify_event, without the name


class Watch:
    def __init__(self, case, path):
        libc = ctypes.CDLL(None)
        self.descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        case.addCleanup(os.close, self.descriptor)
        case.assertGreater(libc.inotify_add_watch(self.descriptor, os.fsencode(path), IN_MODIFY), 0)

    def modified(self):
        """Returns the names that were modified since the last call. The watched file itself has the name ''."""
        names = set()
        with contextlib.suppress(BlockingIOError):
            events = os.read(self.descriptor, 1 << 20)
            while events:
                _, mask, _, length = EVENT.unpack_from(events)
                if mask & IN_MODIFY:
                    names.add(events[EVENT.size:EVENT.size + length].rstrip(b"\0").decode())
                events = events[EVENT.size + length:]
        return names


class Watchers(ClusterCase):
    def writer(self, node, name, mode="wal"):
        db = connect(node.path(name))
        self.addCleanup(db.close)
        db.execute(f"PRAGMA journal_mode={mode}")
        fill(db, 1)
        return db

    def test_watcher_that_reads_after_each_event_sees_the_last_commit(self):
        primary, replica = self.pair()
        os.mkdir(primary.path("sub"))
        for mode in ("wal", "delete"):
            name = f"sub/{mode}.db"
            db = self.writer(primary, name, mode)
            settled_position(primary, replica, name)
            watches = {"": Watch(self, replica.path(name + "-pos")), f"{mode}.db-pos": Watch(self, replica.path("sub"))}
            for rows in (6, 11, 16):
                for _ in range(5):
                    db.execute("INSERT INTO t(text) VALUES('new')")
                for event, watch in watches.items():
                    wait_until(lambda: event in watch.modified() and count(replica.path(name)) == rows, 20, f"an event for {rows} rows")

    def test_former_primary_reports_a_new_database(self):
        old, new = self.elected_pair()
        watch = Watch(self, old.mount)
        new.promote()
        self.sluice("db", "import", "--url", new.url, "--name", "a.db", self.database_file("source.db"))
        wait_until(lambda: "a.db-pos" in watch.modified(), 20, "an event")
        self.assertEqual(count(old.path("a.db")), 100)

    def test_application_file_with_the_name_of_a_position_file_is_not_touched(self):
        primary, replica = self.pair()
        os.utime(self.file(primary.path("a.db-pos"), "text"), (1, 1))
        own_file = replica.path("a.db-pos")
        watch = Watch(self, replica.mount)
        self.writer(primary, "a.db")
        wait_until(lambda: os.path.exists(replica.path("a.db")), 20, "a.db arrives")
        self.writer(primary, "b.db")
        wait_until(lambda: "b.db-pos" in watch.modified(), 20, "the event that is queued after that of a.db")
        self.assertEqual(os.stat(own_file).st_mtime, 1)


class RollbackSettings(ClusterCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.pair()
        self.db = connect(self.primary.path("a.db"))
        self.addCleanup(self.db.close)
        fill(self.db, 10)
        settled_position(self.primary, self.replica, "a.db")

    def test_connection_follows_the_primary_after_a_refused_journal_mode(self):
        for rows, mode in enumerate(("DELETE", "TRUNCATE", "PERSIST"), 11):
            reader = self.connection_process(self.replica.path("a.db"), timeout=0.1)
            self.assertRaises(sqlite3.OperationalError, reader.execute, f"PRAGMA journal_mode={mode}")
            self.db.execute("INSERT INTO t(text) VALUES('new')")
            settled_position(self.primary, self.replica, "a.db")
            self.assertEqual(reader.value("SELECT count(*) FROM t"), rows)

    def test_single_process_settings_fail_on_the_replica_and_work_on_an_export(self):
        copy = os.path.join(self.root, "copy.db")
        self.replica.export("a.db", copy)
        for option, locking in (("", "EXCLUSIVE"), ("nolock=1", "NORMAL")):
            statements = (f"PRAGMA locking_mode={locking}", "SELECT count(*) FROM t")
            with self.assertRaises(sqlite3.OperationalError):
                self.connection_process(f"file:{self.replica.path('a.db')}?{option}", timeout=0.1).execute(*statements)
            self.assertEqual(self.connection_process(f"file:{copy}?{option}").execute(*statements), [(10,)])
        fill(self.db, 10, 10)
        settled_position(self.primary, self.replica, "a.db")
        self.assertEqual(count(self.replica.path("a.db")), 20)
