"""One database never ends a node or blocks the others, and no command hangs."""

import fcntl
import glob
import os
import pathlib
import shutil
import sqlite3
import unittest

from cases import BINARY, ClusterCase, as_root, connect, count, fill, settled_position, wait_until
from cluster_nodes import ClusterNode, Loopback
from nodes import WITHOUT_HOT_RESTART


def create(node, *names):
    for name in names:
        db = connect(node.path(name))
        fill(db, 10)
        db.close()


def fault(node, name):
    return next(d for d in node.status()["databases"] if d["name"] == name).get("fault", "")


class WithoutImmutableFiles(ClusterNode):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.prefix = [*self.prefix, "--bounding-set", "-linux_immutable", "--inh-caps", "-linux_immutable"]


class LeaseLossWithoutImmutableFiles(ClusterCase):
    NAMES = ("open.db", "exclusive.db", "idle.db")

    def start_writers(self, io, extra=()):
        """Returns the primary, the replica and the primary's connections. Each database has one committed row."""
        old, new = self.elected_pair(extra=["--io", io, "--replica-writes", "wait", *extra], ttl="5s", node_class=WithoutImmutableFiles)
        old.wait_members(2)  # a sole member needs no store
        writers = {name: self.connection_process(old.path(name), timeout=0) for name in self.NAMES}
        writers["exclusive.db"].execute("PRAGMA locking_mode=EXCLUSIVE")
        for writer in writers.values():
            writer.execute("PRAGMA journal_mode=WAL", "PRAGMA synchronous=NORMAL", "CREATE TABLE t(x)",
                           "INSERT INTO t VALUES(1)")
        writers["open.db"].execute("BEGIN", "INSERT INTO t VALUES(2)")
        return old, new, writers

    def lose_lease(self, extra=()):
        old, new, writers = self.start_writers("native", extra)
        new.kill()  # it would vouch for the primary
        self.assertIn("--io native is unsafe", old.log_tail(200))
        self.store.kill()
        wait_until(lambda: "ending the process" in old.log_tail(200), 30, old.log_tail)
        return old, writers

    def assert_cannot_commit(self, writers):
        for name, writer in writers.items():
            with self.assertRaises(sqlite3.OperationalError, msg=name):
                writer.execute("COMMIT" if name == "open.db" else "INSERT INTO t VALUES(2)")
            writer.close()

    def assert_commits_are_kept(self, node):
        node.wait_ready()
        for name in self.NAMES:
            self.assertEqual(count(node.path(name)), 1, name)

    def test_node_survives_the_loss_by_default(self):
        old, new, writers = self.start_writers("auto")
        new.kill()
        self.store.kill()
        wait_until(lambda: "this node is a replica now" in old.log_tail(200), 30, old.log_tail)
        writers["idle.db"].execute("SELECT * FROM t")
        self.assert_cannot_commit(writers)
        self.store.start()
        self.assert_commits_are_kept(old)

    def test_open_transaction_does_not_prevent_a_handoff_by_default(self):
        old, new, writers = self.start_writers("auto")
        self.sluice("cluster", "promote", "--url", new.url)
        self.assert_cannot_commit(writers)
        self.assert_commits_are_kept(new)
        self.assert_commits_are_kept(old)

    def test_clients_of_a_dead_primary_cannot_commit_by_default(self):
        old, _, writers = self.start_writers("auto")
        old.kill()
        self.assert_cannot_commit(writers)

    def test_writers_are_stopped_before_the_node_exits(self):
        old, writers = self.lose_lease(WITHOUT_HOT_RESTART)
        wait_until(lambda: not old.alive(), 30, old.log_tail)
        self.assert_cannot_commit(writers)
        old.kill()
        self.store.start()
        old.start()
        self.assert_commits_are_kept(old)

    def test_writers_stay_stopped_after_a_hot_restart(self):
        old, writers = self.lose_lease()
        wait_until(lambda: "this node is a replica now" in old.log_tail(200), 30, old.log_tail)
        self.store.start()
        self.assert_commits_are_kept(old)
        self.assert_cannot_commit(writers)


class LostFiles(ClusterCase):
    def test_static_primary_does_not_replicate_the_loss(self):
        primary, replica = self.pair()
        create(primary, "a.db")
        os.symlink("a.db", primary.path("link"))
        os.chmod(primary.path("a.db"), 0o600)
        settled_position(primary, replica, "a.db")
        self.assertTrue(os.stat(replica.path("a.db")).st_mode & 0o777 == 0o600)
        primary.stop()
        with as_root():
            shutil.rmtree(os.path.join(primary.data, "fs"))
        for name in ("b.db", "c.db"):
            primary.start()
            self.assertIn("without a complete copy", fault(primary, "a.db"))
            create(primary, name)
            settled_position(primary, replica, name)
            self.assertEqual(count(replica.path("a.db")), 10)
            self.assertEqual(os.stat(replica.path("a.db")).st_mode & 0o777, 0o600)
            self.assertEqual(os.readlink(replica.path("link")), "a.db")
            primary.stop()

    def test_elected_primary_fetches_the_database_again(self):
        old, new = self.elected_pair(ttl="5s")
        create(old, "a.db")
        old.wait_members(2)
        settled_position(old, new, "a.db")
        new.stop()
        old.kill()
        with as_root():
            pathlib.Path(old.data, "life").unlink()  # a killed container leaves no record of its exit
            os.unlink(os.path.join(old.data, "fs", "a.db"))
        old.start()
        new.start()
        for node in (old, new):
            node.wait_ready()
            self.assertEqual(count(node.path("a.db")), 10)
        self.connection_process((old if old.is_primary() else new).path("a.db")).execute("CREATE TABLE later(x)")


class RoleChanges(ClusterCase):
    def test_exclusive_connections_do_not_block_a_demoted_node(self):
        old, new = self.elected_pair()
        create(old, "other.db")
        connections = {}
        for first, then in (("wal", "wal"), ("off", "wal"), ("delete", "delete")):
            name = first + ".db"
            connections[name] = self.connection_process(old.path(name), timeout=0)
            connections[name].execute("PRAGMA locking_mode=EXCLUSIVE", f"PRAGMA journal_mode={first}", "CREATE TABLE t(x)",
                                      f"PRAGMA journal_mode={then}", "INSERT INTO t VALUES(1)")
            settled_position(old, new, name)
        new.promote()
        wait_until(lambda: old.status().get("primary", {}).get("adopted"), 40, old.log_tail)
        self.assertEqual(count(old.path("other.db")), 10)
        for name, connection in connections.items():
            with self.assertRaises(sqlite3.OperationalError, msg=name):
                connection.execute("INSERT INTO t VALUES(2)")
            connection.close()
            self.assertEqual(count(old.path(name)), 1)

    def demote_under_lock(self, lock):
        """Moves the primary while `lock(path)` keeps a.db locked on it. The old primary must catch up from its own copy."""
        old, new = self.elected_pair(extra=["--retention", "1ms", "--set", "data.retention-monitor-interval=20ms", "--set", "data.log-segment=64KiB"])
        writer = self.connection_process(old.path("a.db"))
        writer.execute("PRAGMA journal_mode=PERSIST", "CREATE TABLE t(x)", *["INSERT INTO t VALUES(randomblob(70000))"] * 6)
        writer.close()
        settled_position(old, new, "a.db")
        wait_until(lambda: int(new.status()["databases"][0]["log"]["first"], 16) > 1, 30, "the log loses its start")
        lock(old.path("a.db"))
        new.promote()
        self.connection_process(new.path("a.db")).execute("INSERT INTO t VALUES(1)")
        wait_until(lambda: old.status().get("primary", {}).get("adopted"), 40, old.log_tail)
        settled_position(new, old, "a.db")
        self.assertEqual(count(old.path("a.db")), 7)
        with as_root():
            self.assertEqual(glob.glob(old.data + "/lost+found/*"), [])

    def test_demoted_node_fences_a_reader_that_stays(self):
        self.demote_under_lock(lambda path: self.connection_process(path).execute("BEGIN", "SELECT count(*) FROM t"))

    def test_shared_lock_on_the_whole_file_does_not_block_a_demoted_node(self):
        def lock(path):
            file = os.open(path, os.O_RDONLY)
            self.addCleanup(os.closerange, file, file + 1)  # ignores the error of a fenced file
            fcntl.lockf(file, fcntl.LOCK_SH)
        self.demote_under_lock(lock)

    def test_fenced_files_are_swept_without_retention(self):
        node = self.node("primary", extra=["--set", "data.retention-monitor-interval=0", "--io", "native"])
        orphan = self.connection_process(node.path("a.db"))
        orphan.execute("PRAGMA journal_mode=WAL", "CREATE TABLE t(x)")
        node.kill()
        node.start()
        with as_root():
            self.assertTrue(glob.glob(node.data + "/fenced/*"))
            orphan.kill()
            wait_until(lambda: not glob.glob(node.data + "/fenced/*"), 30, "the fenced files are removed")

    def test_handoff_is_refused_if_a_writer_cannot_be_stopped(self):
        old, new = self.elected_pair(extra=["--io", "native"], node_class=WithoutImmutableFiles)
        writer = self.connection_process(old.path("a.db"))
        writer.execute("PRAGMA journal_mode=WAL", "CREATE TABLE t(x)", "BEGIN", "INSERT INTO t VALUES(1)")
        self.assertIn("keeps a.db locked", self.sluice("cluster", "promote", "--url", new.url, code=1)[1])
        writer.execute("COMMIT")
        self.sluice("cluster", "promote", "--url", new.url)
        old.wait_ready()
        self.assertEqual(count(new.path("a.db")), 1)

    def test_promoted_replica_withholds_an_incomplete_database(self):
        old, new = self.pair()
        create(old, "a.db", "b.db")
        for name in ("a.db", "b.db"):
            settled_position(old, new, name)
        old.stop()
        new.stop()
        with as_root():
            os.unlink(os.path.join(new.data, "fs", "a.db"))
        old.primary_url, new.primary_url = new.url, None
        for name in ("c.db", "d.db"):
            new.start()
            old.start()
            self.assertIn("without a complete copy", fault(new, "a.db"))
            create(new, name)
            settled_position(new, old, name)
            old.wait_ready()
            self.assertEqual(count(old.path("a.db")), 10)
            self.assertEqual(count(new.path("b.db")), 10)
            old.stop()
            new.stop()

    def test_forced_promotion_leads_without_an_incomplete_database(self):
        old, new = self.elected_pair()
        create(old, "a.db", "b.db")
        old.wait_members(2)
        for name in ("a.db", "b.db"):
            settled_position(old, new, name)
        new.stop()
        old.stop()
        with as_root():
            os.unlink(os.path.join(new.data, "fs", "a.db"))
        new.start()
        wait_until(lambda: "promote --force" in new.status()["election"]["waits_for"], 30, new.log_tail)
        self.sluice("cluster", "promote", new.name, "--force", "--url", new.url)
        new.wait_primary()
        self.assertIn("without a complete copy", fault(new, "a.db"))
        self.assertEqual(count(new.path("b.db")), 10)

    def test_replica_starts_although_one_database_cannot_be_recovered(self):
        primary, replica = self.pair()
        create(primary, "a.db")
        settled_position(primary, replica, "a.db")
        replica.stop()
        with as_root(), open(os.path.join(replica.data, "state", "retained-wal-a.db"), "w", encoding="ascii") as marker:
            marker.write("damaged")
        replica.start()
        replica.wait_ready()
        self.assertEqual(count(replica.path("a.db")), 10)


class Commands(ClusterCase):
    def test_run_promotes_a_node_that_has_just_started(self):
        self.elected_pair()
        node = ClusterNode(BINARY, self.root, Loopback(2), self.store, 3)
        self.addCleanup(node.close)
        node.start()
        self.sluice("cluster", "run", "--promote", "--url", node.url, "--", "sqlite3", node.path("a.db"), "CREATE TABLE t(x)")

    def test_command_gives_up_on_a_frozen_node(self):
        node = self.node("primary")
        node.suspend()
        self.assertIn("frozen", self.sluice("db", "check", "a.db", "--url", node.url, code=3)[1])

    def test_unreachable_lease_store_is_reported(self):
        node = self.node("node", extra=["--lease", "etcd", "--etcd", "http://127.0.0.1:1"])
        wait_until(lambda: "cannot use the lease store" in node.log_tail(), 20, node.log_tail)
        status = self.sluice("status", "--url", node.url)[0]
        self.assertIn("primary   none is known", status)
        self.assertIn("the lease store is NOT available", status)

    def test_wildcard_address_is_not_advertised(self):
        for host in ("0.0.0.0", "[::]"):
            _, error = self.sluice("mount", "--data", self.root + "/data", "--listen", host + ":20202", "--insecure",
                                   "--lease", "etcd", "--etcd", "http://127.0.0.1:1", self.root + "/mount", code=2)
            self.assertIn("--advertise-url", error)

    def test_replica_verifies_through_a_long_wal(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA page_size=512")
        fill(db, 10)
        settled_position(primary, replica, "a.db")
        reader = self.connection_process(replica.path("a.db"))
        reader.execute("BEGIN", "SELECT count(*) FROM t")  # keeps every later frame in the WAL
        for change in ("INSERT INTO t VALUES(100, zeroblob(18000000)); DELETE FROM t WHERE id = 100; VACUUM",
                       "INSERT INTO t VALUES(100, randomblob(100000))", "UPDATE t SET text = 'new' WHERE id < 5"):
            db.executescript(change)
            settled_position(primary, replica, "a.db")
            self.sluice("db", "check", "--url", replica.url)


if __name__ == "__main__":
    unittest.main()
