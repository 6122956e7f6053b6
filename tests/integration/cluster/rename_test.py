"""A rename moves a database on every node without sending its pages, and no failure loses it (decision 0024)."""

import concurrent.futures
import contextlib
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import time

from cases import FORWARD, OTHER_USER, ClusterCase, as_root, as_user, connect, count, fill, integrity, settle, settled_position, wait_until
from connection_process import PAUSED, ConnectionProcess, pausing_client
from handoff_test import HandoffCase, tc
from proxy import Proxy

ROWS = 20_000  # about 2.5 MB
NO_PAGES = 10_000  # bytes


class RenameCase(ClusterCase):
    def create(self, node, name, rows=ROWS, journal_mode="wal"):
        os.makedirs(os.path.dirname(node.path(name)), exist_ok=True)
        with contextlib.closing(connect(node.path(name))) as db:
            db.execute(f"PRAGMA journal_mode={journal_mode}")
            fill(db, rows)

    @staticmethod
    def insert(node, name):
        with contextlib.closing(connect(node.path(name))) as db:
            db.execute("INSERT INTO t(text) VALUES(randomblob(100))")

    @staticmethod
    def rename(node, *names):
        """Takes pairs of an old and a new name."""
        for old, new in zip(names[0::2], names[1::2]):
            os.rename(node.path(old), node.path(new))

    @staticmethod
    def databases(node):
        found = (os.path.join(directory, name) for directory, _, names in os.walk(node.path("")) for name in names)
        return sorted(os.path.relpath(path, node.path("")) for path in found if path.endswith(".db"))

    def assert_has(self, node, rows):
        """`rows` maps each database that the node must have to its number of rows."""
        wait_until(lambda: self.databases(node) == sorted(rows), 30, lambda: f"{self.databases(node)}\n{node.log_tail()}")
        self.assertEqual({name: count(node.path(name)) for name in rows}, rows)
        for name in rows:
            self.assertEqual(integrity(node.path(name)), "ok")
            node.verify(name)

    def assert_replicated(self, primary, replica, rows):
        for name in rows:
            settled_position(primary, replica, name)
        self.assert_has(primary, rows)
        self.assert_has(replica, rows)
        self.assertEqual(replica.list_data("lost+found"), [])

    @contextlib.contextmanager
    def without_pages(self, replica):
        """The replica must install every new name from its own files."""
        def received():
            seen = replica.status()["primary"]["bytes_received"]  # grows with each heartbeat
            wait_until(lambda: replica.status()["primary"]["bytes_received"] != seen, 30, "a heartbeat")
            return replica.status()["primary"]["bytes_received"]
        before = received()
        yield
        self.assertLess(received() - before, NO_PAGES, replica.log_tail())

    def slow_link(self, primary):
        """A copy of a database then takes minutes."""
        tc("qdisc", "add", "dev", "lo", "root", "handle", "1:", "htb")
        self.addCleanup(tc, "qdisc", "del", "dev", "lo", "root")
        tc("class", "add", "dev", "lo", "parent", "1:", "classid", "1:2", "htb", "rate", "64kbit", "burst", "16k", "quantum", "60000")
        tc("filter", "add", "dev", "lo", "parent", "1:", "protocol", "ip", "u32", "match", "ip", "src", primary.host,
           "match", "ip", "sport", str(primary.port), "0xffff", "flowid", "1:2")


class Connected(RenameCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.pair()
        self.create(self.primary, "a.db")
        self.create(self.primary, "b.db", ROWS + 1, "delete")
        self.assert_replicated(self.primary, self.replica, {"a.db": ROWS, "b.db": ROWS + 1})

    def check(self, names, rows):
        with self.without_pages(self.replica):
            self.rename(self.primary, *names)
            self.assert_replicated(self.primary, self.replica, rows)
        for name in rows:
            self.insert(self.primary, name)
        self.assert_replicated(self.primary, self.replica, {name: n + 1 for name, n in rows.items()})

    def test_position_and_file_move_with_the_database(self):
        position = self.primary.position("a.db")
        with as_root():
            inode = os.stat(os.path.join(self.replica.data, "fs", "a.db")).st_ino
        self.rename(self.primary, "a.db", "c.db")
        self.assertEqual(self.primary.position("c.db"), position)
        self.assert_replicated(self.primary, self.replica, {"b.db": ROWS + 1, "c.db": ROWS})
        with as_root():
            self.assertEqual(os.stat(os.path.join(self.replica.data, "fs", "c.db")).st_ino, inode)

    def test_chain(self):
        self.check(["a.db", "c.db", "c.db", "d.db", "d.db", "a.db", "a.db", "e.db"], {"b.db": ROWS + 1, "e.db": ROWS})

    def test_replacement(self):
        self.check(["a.db", "b.db"], {"b.db": ROWS})

    def test_exchange(self):
        self.check(["a.db", "t.db", "b.db", "a.db", "t.db", "b.db"], {"a.db": ROWS + 1, "b.db": ROWS})

    def test_directory_with_the_wal_of_a_killed_client(self):
        os.mkdir(self.primary.path("trial"))
        self.rename(self.primary, "a.db", "trial/a.db", "b.db", "trial/b.db")
        client = self.connection_process(self.primary.path("trial/a.db"))
        client.execute("INSERT INTO t(text) VALUES(1)")
        client.kill()
        self.assert_replicated(self.primary, self.replica, {"trial/a.db": ROWS + 1, "trial/b.db": ROWS + 1})
        self.check(["trial", "paid"], {"paid/a.db": ROWS + 1, "paid/b.db": ROWS + 1})
        self.assertEqual(os.listdir(self.replica.path("")), ["paid"])

    def test_reader_that_holds_the_old_wal_delays_nothing(self):
        reader = self.connection_process(self.replica.path("a.db"))
        reader.execute("BEGIN", "SELECT count(*) FROM t")
        self.insert(self.primary, "a.db")
        self.check(["a.db", "c.db"], {"b.db": ROWS + 1, "c.db": ROWS + 1})

    def test_replica_always_has_one_of_the_names(self):
        names = [f"{n}.db" for n in range(21)]
        self.rename(self.primary, "a.db", names[0])
        settled_position(self.primary, self.replica, names[0])
        for old, new in zip(names, names[1:]):
            self.insert(self.primary, old)
            self.rename(self.primary, old, new)
            while os.path.exists(self.replica.path(old)):
                self.assertTrue(self.replica.alive())
            self.assertTrue(os.path.exists(self.replica.path(new)), new)

    def test_chained_replica_renames_its_own_file(self):
        edge = self.node("edge", self.replica)
        self.assert_replicated(self.primary, edge, {"a.db": ROWS, "b.db": ROWS + 1})
        with self.without_pages(edge):
            self.rename(self.primary, "a.db", "c.db", "b.db", "a.db")
            self.assert_replicated(self.primary, edge, {"a.db": ROWS + 1, "c.db": ROWS})

    def test_partial_replica_gets_and_loses_a_database_that_crosses_its_filter(self):
        edge = self.node("edge", self.primary, ["--databases", "[ac].db"])
        settled_position(self.primary, edge, "a.db")
        self.rename(self.primary, "a.db", "x.db", "b.db", "c.db")
        settled_position(self.primary, edge, "c.db")
        self.assert_has(edge, {"c.db": ROWS + 1})

    def test_replica_that_was_stopped_catches_up_without_pages(self):
        self.replica.stop()
        self.insert(self.primary, "a.db")
        self.rename(self.primary, "a.db", "c.db", "c.db", "d.db")
        self.create(self.primary, "a.db", 1)
        self.replica.start()
        self.assert_replicated(self.primary, self.replica, {"a.db": 1, "b.db": ROWS + 1, "d.db": ROWS + 1})
        self.assertNotIn("d.db: installed the snapshot", self.replica.log_tail(200))

    def test_exchange_that_the_logs_no_longer_explain(self):
        self.replica.stop()
        self.insert(self.primary, "a.db")
        self.insert(self.primary, "b.db")
        self.rename(self.primary, "a.db", "t.db", "b.db", "a.db", "t.db", "b.db")
        self.replica.start()
        rows = {"a.db": ROWS + 2, "b.db": ROWS + 1}
        self.assert_replicated(self.primary, self.replica, rows)
        self.assert_replicated(self.primary, self.node("new", self.primary), rows)

    def test_old_name_stays_until_the_snapshot_of_the_new_one_has_arrived(self):
        self.replica.stop()
        self.insert(self.primary, "a.db")
        self.rename(self.primary, "a.db", "c.db", "b.db", "a.db")  # restarts the log that has the last commit
        self.slow_link(self.primary)
        self.replica.start()
        wait_until(lambda: "c.db" in str(self.replica.list_data("install")), 30, self.replica.log_tail)  # the snapshot has begun
        self.replica.kill()
        self.replica.detach_dead()
        self.replica.primary_url = None
        self.replica.start()
        self.assert_has(self.replica, {"a.db": ROWS, "b.db": ROWS + 1})

    def test_new_directory_under_the_old_name_does_not_reveal_the_databases(self):
        os.chmod(self.primary.path(""), 0o777)
        os.mkdir(self.primary.path("private"), 0o700)
        self.rename(self.primary, "a.db", "private/a.db")
        settled_position(self.primary, self.replica, "private/a.db")
        self.replica.stop()
        self.insert(self.primary, "private/a.db")
        self.rename(self.primary, "private/a.db", "private/c.db", "b.db", "private/a.db")  # the replica needs a snapshot
        with as_user(OTHER_USER):
            self.rename(self.primary, "private", "moved")
            os.mkdir(self.primary.path("private"))
        self.slow_link(self.primary)
        self.replica.start()
        wait_until(lambda: os.stat(self.replica.path("private")).st_uid == OTHER_USER, 30, "the new directory arrives")
        with as_user(OTHER_USER), self.assertRaises(PermissionError):
            os.open(self.replica.path("private/a.db"), os.O_RDONLY)


class Failover(RenameCase):
    def test_new_primary_has_the_new_names_despite_a_slow_link(self):
        primary, replica = self.elected_pair(ttl="2s")
        self.create(primary, "trial/a.db")
        self.create(primary, "b.db", ROWS + 1)
        self.assert_replicated(primary, replica, {"trial/a.db": ROWS, "b.db": ROWS + 1})
        wait_until(lambda: HandoffCase.counts_on_replica(primary), 30, "the replica is in sync")
        self.slow_link(primary)
        self.rename(primary, "trial", "paid", "b.db", "c.db")
        rows = {"paid/a.db": ROWS, "c.db": ROWS + 1}
        self.assert_has(replica, rows)
        primary.kill()
        replica.wait_primary()
        self.assert_has(replica, rows)

    def test_names_of_wal_databases_change_during_a_demotion(self):
        self.change_names_during_a_demotion("wal")

    def test_names_of_rollback_databases_change_during_a_demotion(self):
        self.change_names_during_a_demotion("delete")

    def test_names_of_closed_databases_change_during_a_demotion(self):
        self.change_names_during_a_demotion("wal", close=True)

    def change_names_during_a_demotion(self, journal_mode, close=False):
        """The demotion locks the idle databases first. Their names can change while it waits for a transaction."""
        primary, replica = self.elected_pair(["--replica-writes", "wait"])
        rows = {"replaced.db": 1, "new.db": 2, "moved.db": 3, "dir/inside.db": 4, "removed.db": 5, "busy.db": 6}
        for name in rows:
            self.create(primary, name, rows[name], journal_mode)
        self.assert_replicated(primary, replica, rows)
        connections = {name: connect(primary.path(name), timeout=10 if name == "busy.db" else 0) for name in rows}
        for name, db in connections.items():
            self.addCleanup(db.close)
            # The WAL of a database that is replaced under its client would go to lost+found.
            db.execute("SELECT * FROM t" if name == "replaced.db" else "INSERT INTO t(text) VALUES('in the WAL')").fetchall()
        connections.pop("dir/inside.db").close()  # a directory with an open database cannot be renamed
        connections["busy.db"].execute("BEGIN IMMEDIATE")

        def is_locked(name):
            with contextlib.suppress(sqlite3.OperationalError):
                connections[name].executescript("BEGIN IMMEDIATE; ROLLBACK")
                return False
            return True

        with concurrent.futures.ThreadPoolExecutor() as pool:
            promotion = pool.submit(self.sluice, "cluster", "promote", "--url", replica.url)
            wait_until(lambda: all(is_locked(name) for name in connections if name != "busy.db"), 30, "the demotion takes the locks")
            for name in connections if close else []:
                if name != "busy.db":
                    connections[name].close()
            self.rename(primary, "new.db", "replaced.db", "moved.db", "arrived.db", "dir", "other")
            os.unlink(primary.path("removed.db"))
            connections["busy.db"].execute("COMMIT")
            promotion.result()
        rows = {"replaced.db": 4, "arrived.db": 5, "other/inside.db": 6, "busy.db": 8}
        for name in rows:
            self.insert(replica, name)
        for name in ("moved.db", "dir/inside.db", "removed.db"):
            self.create(replica, name, 10)
            rows[name] = 10
        self.assert_replicated(replica, primary, rows)
        self.assertNotIn(" error ", primary.log_tail(1000))

    def test_former_primary_keeps_a_lost_rename_until_it_has_the_old_name_again(self):
        self.undo_a_lost_rename(*self.pair())

    def test_former_primary_undoes_a_lost_rename_between_names_that_an_earlier_one_used(self):
        primary, replica = self.pair()
        self.create(primary, "a.db", 1)
        self.rename(primary, "a.db", "c.db")
        settled_position(primary, replica, "c.db")
        os.unlink(primary.path("c.db"))
        self.assert_has(replica, {})
        self.undo_a_lost_rename(primary, replica)

    def undo_a_lost_rename(self, primary, replica):
        self.create(primary, "a.db")
        settled_position(primary, replica, "a.db")
        replica.stop()
        self.rename(primary, "a.db", "c.db")
        primary.stop()
        replica.primary_url = None
        replica.start()
        primary.primary_url = replica.url
        primary.start()
        while os.path.exists(primary.path("c.db")):
            self.assertTrue(primary.alive())
        self.assertTrue(os.path.exists(primary.path("a.db")), primary.log_tail())
        self.assert_has(primary, {"a.db": ROWS})

    def promote_with_the_manifest_alone(self, *names):
        """The replica has stored the renames, but performed none of them."""
        primary, replica = self.pair()
        self.create(primary, "a.db")
        self.create(primary, "b.db", ROWS + 1)
        self.assert_replicated(primary, replica, {"a.db": ROWS, "b.db": ROWS + 1})
        replica.stop()
        for name in names:
            if isinstance(name, tuple):
                self.rename(primary, *name)
            else:
                self.insert(primary, name)
        primary.stop()
        with as_root():
            shutil.copy(os.path.join(primary.data, "manifest"), replica.data)
        replica.primary_url = None
        replica.start()
        return replica

    def test_promotion_completes_the_renames_of_the_manifest(self):
        promoted = self.promote_with_the_manifest_alone(("a.db", "c.db"), ("c.db", "b.db"))
        self.assert_has(promoted, {"b.db": ROWS})

    def test_directory_moves_in_one_update_with_its_databases(self):
        """A new primary may have only the first update that shows the new name."""
        primary = self.node("primary")
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=["--primary-url", f"http://127.0.0.1:{link.port}"])
        self.create(primary, "tenant0/a.db", 1)
        settled_position(primary, replica, "tenant0/a.db")
        link.recording = bytearray()
        for old, new in ((f"tenant{n}", f"tenant{n + 1}") for n in range(9)):
            self.rename(primary, old, new)
            settled_position(primary, replica, f"{new}/a.db")
            updates = bytes(link.recording).split(b"SLM1")[1:]
            first = next(update for update in updates if re.search(new.encode() + b"[^/]", update))
            self.assertIn(f"{old}/a.db{new}/a.db".encode(), first)  # the two names of a listed rename

    def test_promotion_does_not_overwrite_a_database_whose_rename_it_has_lost(self):
        promoted = self.promote_with_the_manifest_alone("b.db", ("b.db", "c.db"), ("a.db", "b.db"))
        self.assert_has(promoted, {"a.db": ROWS, "b.db": ROWS + 1})

    def test_lost_rename_leaves_the_permissions_of_its_target(self):
        primary, replica = self.pair()
        self.create(primary, "a.db")
        self.create(primary, "b.db", ROWS + 1)
        with as_root():
            os.chown(primary.path("a.db"), OTHER_USER, OTHER_USER)
        settled_position(primary, replica, "a.db")
        settled_position(primary, replica, "b.db")
        before = os.stat(replica.path("b.db"))
        replica.stop()
        with as_root():
            self.insert(primary, "a.db")
        self.rename(primary, "a.db", "b.db")
        primary.stop()
        with as_root():
            shutil.copy(os.path.join(primary.data, "manifest"), replica.data)
        replica.start()  # applies the manifest
        replica.stop()
        replica.primary_url = None
        replica.start()
        after = os.stat(replica.path("b.db"))
        self.assertEqual((after.st_uid, after.st_mode), (before.st_uid, before.st_mode))
        self.assertEqual(count(replica.path("b.db")), ROWS + 1)


class LeftoverWal(RenameCase):
    def test_renamed_database_keeps_the_commits_of_its_open_wal(self):
        primary, replica = self.pair()
        self.create(primary, "a.db", 1)
        self.connection_process(primary.path("a.db")).execute("SELECT count(*) FROM t")
        self.insert(primary, "a.db")
        self.rename(primary, "a.db", "b.db")
        self.assert_replicated(primary, replica, {"b.db": 2})

    def test_restored_wal_is_kept_although_the_leftover_had_its_size_and_time(self):
        primary, replica = self.pair()
        self.create(primary, "a.db", 1)
        client = self.connection_process(primary.path("a.db"))
        client.execute("INSERT INTO t(text) VALUES('only in the WAL')")
        copies = [shutil.copy2(primary.path(name), self.root) for name in ("a.db-wal", "a.db")]
        os.unlink(primary.path("a.db"))
        client.kill()
        self.assertNotEqual(int(os.path.getmtime(copies[0])), int(os.path.getmtime(primary.path("a.db-wal"))), "rsync would skip it")
        for copy in copies:
            shutil.copy2(copy, primary.mount)
        self.assertEqual(count(primary.path("a.db")), 2)
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 2)

    def test_wal_of_a_removed_database_is_not_applied_to_its_successor(self):
        primary = self.node("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        names = [f"{how}-{mode}.db" for how in ("moved", "created", "orphaned") for mode in ("wal", "delete")]
        os.mkdir(primary.path("old"))
        for name in names:
            self.create(primary, "old/" + name, 1, "wal")
            client = self.connection_process(primary.path("old/" + name))
            client.execute("CREATE TABLE old(x)")
            if name.startswith("orphaned"):  # the mount does not mark a WAL that nobody has open
                client.kill()
            os.unlink(primary.path("old/" + name))
            client.kill()
            self.assertGreater(os.path.getsize(primary.path(f"old/{name}-wal")), 32)
        self.rename(primary, "old", "new")
        primary.stop()
        primary.start()
        wait_until(lambda: os.path.isdir(replica.path("new")) and replica.status()["primary"]["connected"], 30, "the replica follows")
        for name in names:
            how, mode = name[:-3].split("-")
            if how == "moved":
                self.create(primary, "fresh.db", 300, mode)
                self.rename(primary, "fresh.db", "new/" + name)
            else:
                self.create(replica, "new/" + name, 300, mode)
        for name in names:
            settled_position(primary, replica, "new/" + name)
        for node in (primary, replica):
            self.assert_has(node, {"new/" + name: 300 for name in names})


class Forwarded(RenameCase):
    def test_renames_are_complete_on_the_replica_when_they_return(self):
        primary = self.node("primary", extra=FORWARD + ["--sync", "2"])
        replica = self.node("replica", primary, FORWARD + ["--sync", "2"])
        replica.wait_ready()
        self.create(primary, "trial/a.db")
        self.create(primary, "b.db", ROWS + 1)
        with self.without_pages(replica):
            for old, new, names in [("b.db", "c.db", ["c.db", "trial/a.db"]), ("trial", "paid", ["c.db", "paid/a.db"]),
                                    ("paid/a.db", "c.db", ["c.db"])]:
                self.rename(replica, old, new)
                self.assertEqual(self.databases(replica), names)
        for number in range(10):  # each step meets a database that is just arriving
            self.create(replica, "new.db", number + 1)
            self.rename(replica, "c.db", "old.db", "new.db", "c.db", "old.db", "c.db")
        self.connection_process(primary.path("c.db")).execute("SELECT count(*) FROM t")
        self.rename(replica, "c.db", "old.db")
        self.create(replica, "c.db", 1)  # beside a fenced connection
        self.rename(replica, "old.db", "c.db")
        self.insert(replica, "c.db")
        self.assert_replicated(primary, replica, {"c.db": ROWS + 1})


class AfterRestart(RenameCase):
    def test_wal_stays_with_its_own_database(self):
        primary, replica = self.pair()
        self.create(primary, "live.db", 500)
        for name in ("crashed.db", "new.db"):
            self.create(primary, name, 1)
            client = self.connection_process(primary.path(name))
            client.execute("INSERT INTO t(text) VALUES('only in the WAL')")
            client.kill()
        self.rename(primary, "new.db-wal", "live.db-wal")
        primary.kill()
        primary.start()
        self.rename(primary, "live.db", "old.db", "new.db", "live.db", "crashed.db", "moved.db")
        self.assert_replicated(primary, replica, {"old.db": 500, "live.db": 2, "moved.db": 2})

    def test_wal_stays_with_its_database_when_the_index_is_replaced(self):
        primary, replica = self.pair()
        for name in ("a.db", "other.db"):
            self.create(primary, name, 1)
            client = self.connection_process(primary.path(name))
            client.execute("INSERT INTO t(text) VALUES('only in the WAL')")
            client.kill()
        self.rename(primary, "other.db-shm", "a.db-shm", "a.db", "b.db")
        self.assert_replicated(primary, replica, {"b.db": 2, "other.db": 2})

    def test_returning_replica_reports_no_divergence_for_a_reused_name(self):
        primary, replica = self.pair()
        for name, rows in (("live.db", 5), ("new.db", 1)):
            self.create(primary, name, rows)
            settled_position(primary, replica, name)
        replica.stop()
        primary.kill()
        primary.start()
        self.rename(primary, "live.db", "old.db", "new.db", "live.db")
        replica.start()
        self.assert_replicated(primary, replica, {"old.db": 5, "live.db": 1})


class DuringCommits(RenameCase):
    """A client of the primary renames a database while another client commits to it with a quorum."""

    ROUNDS = 12

    def setUp(self):
        super().setUp()
        self.primary = self.node("primary", extra=FORWARD + ["--sync", "2"])
        self.replica = self.node("replica", self.primary, FORWARD + ["--sync", "2"])
        self.replica.wait_ready()

    def commit_during_renames(self, node, name, delay, renames):
        """Returns the number of acknowledged commits. The renames begin `delay` seconds after the first one."""
        def rename_later():
            time.sleep(delay)
            self.rename(self.primary, *renames)

        with contextlib.closing(connect(node.path(name))) as db, concurrent.futures.ThreadPoolExecutor() as pool:
            db.execute("INSERT INTO t(text) VALUES('new')")
            db.execute("PRAGMA busy_timeout=10")
            acknowledged = 1
            renamed = pool.submit(rename_later)
            with contextlib.suppress(sqlite3.Error):  # the mount fences the connection
                while not renamed.done():
                    db.execute("INSERT INTO t(text) VALUES(randomblob(5000))")
                    acknowledged += 1
            renamed.result()
        return acknowledged

    def assert_usable(self, name, allowed_rows):
        self.insert(self.primary, name)
        settled_position(self.primary, self.replica, name)
        for node in (self.primary, self.replica):
            self.assertIn(count(node.path(name)) - 1, allowed_rows, name)
            self.assertEqual(integrity(node.path(name)), "ok")
            node.verify(name)

    def run_rounds(self, journal_mode, renames, moved_to):
        """`renames` put new/a.db in the place of live/a.db, which gets the name `moved_to` unless that is None."""
        for number in range(self.ROUNDS):
            live = f"{number}/live/a.db"
            self.create(self.primary, live, 1, journal_mode)
            self.create(self.primary, f"{number}/new/a.db", 500, journal_mode)
            settled_position(self.primary, self.replica, live)
            writer = (self.primary, self.replica)[number % 2]
            rows = 1 + self.commit_during_renames(writer, live, number % 12 * 0.0003, [f"{number}/{name}" for name in renames])
            if moved_to:
                self.assert_usable(f"{number}/{moved_to}", (rows, rows + 1))  # the failed commit may have taken effect
            self.assert_usable(live, (500,) if moved_to else range(500, 501 + rows))  # a replica's connection can continue

    def test_exchange_of_files(self):
        self.run_rounds("wal", ["live/a.db", "old.db", "new/a.db", "live/a.db"], "old.db")

    def test_rename_over_the_database(self):
        self.run_rounds("wal", ["new/a.db", "live/a.db"], None)

    def test_first_commit_in_a_wal_moves_with_the_file(self):
        for number in range(self.ROUNDS):
            old, new = f"old{number}.db", f"new{number}.db"
            self.create(self.primary, old, 1)
            rows = 1
            with contextlib.closing(connect(self.primary.path(old))) as db, concurrent.futures.ThreadPoolExecutor() as pool:
                db.executescript("PRAGMA synchronous=OFF; BEGIN; INSERT INTO t(text) VALUES('new')")
                renamed = pool.submit(self.rename, self.primary, old, new)
                time.sleep(number % 12 * 0.0002)
                with contextlib.suppress(sqlite3.Error):
                    db.execute("COMMIT")
                    rows += 1
                renamed.result()
            self.assert_usable(new, (rows, 2))


class WhileWritten(RenameCase):
    """shutil.move copies and removes what it cannot rename, so a refusal would lose the commits in between."""

    WRITER = """if True:
        import contextlib, sqlite3, sys
        db, commits = sqlite3.connect(sys.argv[1], timeout=10, isolation_level=None), 0
        with contextlib.suppress(sqlite3.Error):
            for _ in range(100000):
                db.execute("INSERT INTO t(text) VALUES(zeroblob(5000))")
                commits += 1
                if commits == 3:
                    print(flush=True)
        print(commits)
        """

    def check_moves(self, writer_node, nodes, moves, rounds=4):
        for number, (mode, moved) in enumerate([(mode, moved) for mode in ("wal", "delete") for moved in moves] * rounds):
            old = f"old{number}/a.db"
            new = f"new{number}/a.db" if moved == "directory" else f"old{number}/b.db"
            self.create(nodes[0], old, 1)
            with contextlib.closing(connect(nodes[0].path(old))) as db:
                db.execute("PRAGMA journal_mode=" + mode)
            settle(*nodes)
            with subprocess.Popen([sys.executable, "-I", "-S", "-c", self.WRITER, writer_node.path(old)], stdout=subprocess.PIPE) as writer:
                writer.stdout.readline()
                time.sleep(number % 7 * 0.001)
                paths = [writer_node.path(name if moved == "file" else os.path.dirname(name)) for name in (old, new)]
                shutil.move(*paths, copy_function=lambda *_: self.fail("the rename was refused"))
                commits = int(writer.communicate(timeout=60)[0])
            rows = count(nodes[0].path(new))
            self.assertIn(rows, (1 + commits, 2 + commits), (mode, moved))  # the failed commit may have taken effect
            settle(*nodes)
            for node in nodes:
                self.assertEqual((count(node.path(new)), integrity(node.path(new))), (rows, "ok"), (node.name, mode, moved))
                self.assertIn(b'"ok":true', node.verify(new))

    def test_move_keeps_every_commit(self):
        nodes = self.pair()
        self.check_moves(nodes[0], nodes, ("directory", "file"))

    def test_failed_move_leaves_the_connections_alone(self):
        primary, _ = self.pair()
        for name in "app/a.db", "other/b.db":
            self.create(primary, name, 1)
        with contextlib.closing(connect(primary.path("app/a.db"))) as db:
            db.execute("INSERT INTO t(text) VALUES('before')")
            self.assertRaisesRegex(OSError, "not empty", os.rename, primary.path("app"), primary.path("other"))
            db.execute("INSERT INTO t(text) VALUES('after')")
        self.assertEqual(count(primary.path("app/a.db")), 3)

    def test_move_keeps_every_quorum_commit(self):
        nodes = self.elected_pair(["--sync", "2"])
        self.check_moves(nodes[0], nodes, ("directory", "file"))

    def test_move_on_a_replica_keeps_every_forwarded_commit(self):
        nodes = self.elected_pair(FORWARD)
        self.check_moves(nodes[1], nodes, ("directory",))


class DuringCloses(RenameCase):
    WRITER = """if True:
        import contextlib, sqlite3, sys
        print(flush=True)
        for _ in range(20):
            with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(sys.argv[1], timeout=0.1, isolation_level=None)) as db:
                db.execute("INSERT INTO t(text) VALUES('new')")
        """

    def test_removal_of_a_wal_does_not_deadlock_with_the_rename_of_its_directory(self):
        primary = self.node("primary")
        for number in range(100):
            old, new = f"old{number}", f"new{number}"
            self.create(primary, old + "/a.db", 1)
            command = [sys.executable, "-I", "-S", "-c", self.WRITER, primary.path(old + "/a.db")]
            writers = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(2)]
            for writer in writers:
                writer.stdout.readline()
            time.sleep(number % 10 * 0.001)
            self.rename(primary, old, new)
            try:
                for writer in writers:
                    writer.communicate(timeout=60)
            except subprocess.TimeoutExpired:
                with as_root():  # aborts the requests, or no signal could end the node
                    subprocess.run(["umount", "--force", "--no-canonicalize", primary.mount], timeout=30, check=False)
                raise
            self.assertEqual(integrity(primary.path(new + "/a.db")), "ok")
            primary.verify(new + "/a.db")
