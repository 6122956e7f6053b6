"""A power cut of the primary undoes no commit that it has sent, and leaves no part of an open transaction (I2, decision 0007).
A power cut of any node destroys no copy of an ordinary file (I5)."""

import contextlib
import glob
import os
import pathlib
import subprocess
import unittest

from cases import FORWARD, ClusterCase, as_root, connect, count, fill, settled_position, wait_until
from files_test import FilesCase, assert_same_tree, discarded, read, shell, wait_content, write
from loop_disk import LoopDisk
from volume_test import SHORT_LOG


class PowerCut(ClusterCase):
    """The primary has its own ext4 file system, and its commits wait for the replica."""

    def start_nodes(self, *flags, sync=2):
        data = os.path.join(self.root, "primary-data")
        with as_root():
            os.mkdir(data)
            self.disk = LoopDisk(data + ".img", data, 64)
            self.addCleanup(as_root()(self.disk.close))
            self.disk.format()
        self.primary = self.node("primary", extra=["--sync", str(sync), *flags])
        self.replica = self.node("replica", self.primary)
        self.replica.wait_ready()

    @as_root()
    def cut_power(self, *clients):
        self.disk.fail()
        for client in clients:
            client.kill()
        self.primary.kill()
        self.primary.detach_dead()
        self.disk.unmount()
        self.disk.mount()
        os.unlink(f"{self.primary.data}/lock")  # it has the boot ID, so the node will assume a reboot

    def assert_restarts_with(self, name, expected):
        self.primary.start()
        self.assertEqual(count(self.primary.path(name)), expected, name)
        settled_position(self.primary, self.replica, name)
        self.assertEqual(count(self.replica.path(name)), expected, name)

    def test_commit_survives_with_a_rescan_marker(self):
        """A database has that marker just after a copy. The next start then trusts the files instead of the change log."""
        self.start_nodes()
        for mode, synchronous in (("delete", "FULL"), ("truncate", "NORMAL"), ("persist", "OFF")):
            with self.subTest(mode):
                name = f"{mode}.db"
                client = self.connection_process(self.primary.path(name))
                client.execute(f"PRAGMA journal_mode={mode}", f"PRAGMA synchronous={synchronous}", "CREATE TABLE t(x)",
                               "INSERT INTO t VALUES(1)")
                self.cut_power(client)
                with as_root():
                    pathlib.Path(f"{self.primary.data}/state/rescan-{name}").touch()
                self.assert_restarts_with(name, 1)

    def test_wal_commit_makes_an_uncaptured_copy_durable(self):
        """The open descriptor delays the capture of the copy, and the stopped replica delays the end of the commit."""
        self.start_nodes("--sync-timeout", "60s", sync=3)
        stopped = self.node("stopped", self.primary)
        stopped.wait_ready()
        template = pathlib.Path(self.root, "template.db")
        with contextlib.closing(connect(str(template))) as db:
            db.execute("PRAGMA journal_mode=wal")
            fill(db, 100)
        copier = subprocess.Popen(["dd", "status=none", "bs=1M", "of=" + self.primary.path("a.db")], stdin=subprocess.PIPE)
        self.enterContext(copier)
        copier.stdin.write(template.read_bytes())
        copier.stdin.flush()
        copy = pathlib.Path(self.primary.path("a.db"))
        wait_until(lambda: copy.exists() and copy.stat().st_size == template.stat().st_size, 20, "the copy is complete")
        client = self.connection_process(str(copy))
        # SQLite's first sync of a WAL also syncs the directory, which could wait for the stopped replica before the commit is written.
        client.execute("PRAGMA synchronous=OFF", "BEGIN", "INSERT INTO t DEFAULT VALUES")
        stopped.suspend()
        client.send("COMMIT")
        replicated = pathlib.Path(self.replica.path("a.db"))
        wait_until(lambda: replicated.exists() and replicated.stat().st_size and count(str(replicated)) == 101, 20, "the commit arrives")
        self.cut_power(client, copier)
        stopped.resume()
        self.assert_restarts_with("a.db", 101)

    def start_with_expired_log(self):
        """Returns a client of a.db. Without the log's beginning, the node cannot rebuild the page checksums from the log."""
        self.start_nodes(*SHORT_LOG)
        client = self.connection_process(self.primary.path("a.db"))
        client.execute("CREATE TABLE t(x)", "CREATE TABLE filler(x)")
        with as_root():
            first_segment, = glob.glob(f"{self.primary.data}/log/a.db/*.seg")
        client.execute(*["INSERT INTO filler VALUES(randomblob(70000))"] * 3)
        wait_until(as_root()(lambda: not os.path.exists(first_segment)), 20, "the first change sets expire")
        return client

    @as_root()
    def write_back(self):
        subprocess.run(["sync", "--file-system", self.primary.data], check=True, timeout=60)

    def test_open_transaction_in_free_pages_is_rolled_back_without_page_checksums(self):
        client = self.start_with_expired_log()
        client.execute("PRAGMA secure_delete=OFF", "DELETE FROM filler", "INSERT INTO t VALUES(1)", "PRAGMA cache_size=1", "BEGIN",
                       "INSERT INTO t VALUES(randomblob(150000))")
        self.write_back()
        self.cut_power(client)
        with as_root():
            os.unlink(f"{self.primary.data}/checksums/a.db")
        self.assert_restarts_with("a.db", 1)

    def test_journal_that_has_lost_records_leaves_no_part_of_its_transaction(self):
        self.start_nodes()
        client = self.connection_process(self.primary.path("a.db"))
        client.execute("CREATE TABLE t(x, pad)", "INSERT INTO t VALUES" + ",".join(["('old', randomblob(3000))"] * 50))
        client.execute("PRAGMA synchronous=OFF", "PRAGMA cache_size=1", "BEGIN", "UPDATE t SET x = 'new'")
        self.write_back()
        self.cut_power(client)
        with as_root():
            os.truncate(f"{self.primary.data}/fs/a.db-journal", 16384)
        self.assert_restarts_with("a.db", 50)
        for node in (self.primary, self.replica):
            self.assertEqual(self.connection_process(node.path("a.db")).execute("SELECT DISTINCT x FROM t"), [("old",)])

    def test_old_journal_is_ignored_without_page_checksums(self):
        client = self.start_with_expired_log()
        # The small cache makes SQLite complete the journal before the commit.
        client.execute("PRAGMA cache_size=1", "BEGIN", "INSERT INTO t VALUES(1)", "UPDATE filler SET x = randomblob(70000)")
        journal = pathlib.Path(self.primary.path("a.db-journal")).read_bytes()
        client.execute("COMMIT")
        self.cut_power(client)
        with as_root():
            os.unlink(f"{self.primary.data}/checksums/a.db")
            pathlib.Path(f"{self.primary.data}/fs/a.db-journal").write_bytes(journal)
            os.chmod(f"{self.primary.data}/fs/a.db-journal", 0o666)
        self.assert_restarts_with("a.db", 1)


class FilesOnDisk(FilesCase):
    def node_on_disk(self, name, primary=None, extra=()):
        """Returns a running node with its own ext4 file system."""
        data = os.path.join(self.root, name + "-data")
        with as_root():
            os.mkdir(data)
            disk = LoopDisk(data + ".img", data, 64)
            self.addCleanup(as_root()(disk.close))
            disk.format()
        node = self.node(name, primary, extra)
        node.disk = disk
        node.wait_ready()
        return node

    @as_root()
    def cut_power(self, node):
        node.disk.fail()
        node.kill()
        node.detach_dead()
        node.disk.unmount()
        node.disk.mount()
        os.unlink(f"{node.data}/lock")  # it has the boot ID, so the node will assume a reboot

    @staticmethod
    @as_root()
    def on_disk(node, name):
        return read(f"{node.data}/fs/{name}")

    def test_replica_acknowledges_its_own_writers_file_only_from_its_disk(self):
        primary = self.node("primary", extra=[*FORWARD, "--sync", "2"])
        replica = self.node_on_disk("replica", primary, FORWARD)
        with open(replica.path("upload"), "wb", 0) as file:
            file.write(b"photo" * 4000)
            file.write(b"!")
        self.cut_power(replica)
        self.assertEqual(self.on_disk(replica, "upload"), b"photo" * 4000 + b"!")

    def test_fsync_on_an_asynchronous_replica_reaches_the_disk_of_the_primary(self):
        primary = self.node_on_disk("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        with open(replica.path("upload"), "wb", 0) as file:
            file.write(b"photo")
            os.fsync(file.fileno())
        self.cut_power(primary)
        primary.start()
        self.assertEqual(read(primary.path("upload")), b"photo")

    def test_commit_after_a_crash_syncs_the_files_of_the_previous_process(self):
        node = self.node_on_disk("primary")
        self.create([node])
        node.position("app.db")
        write(node.path("upload"), b"photo")
        node.wait_worker(after=node.kill_worker())
        with contextlib.closing(connect(node.path("app.db"))) as db:
            fill(db, 1, start=100)
        node.position("app.db")
        replica = self.node("replica", node)
        settled_position(node, replica, "app.db")  # I2: the commit is durable
        self.cut_power(node)
        self.assertEqual(self.on_disk(node, "upload"), b"photo")

    def test_single_server_keeps_what_its_application_has_synced(self):
        node = self.node_on_disk("primary")
        shell(node, "echo old >overwritten; echo old >replaced; sync overwritten replaced")
        with contextlib.suppress(OSError), open(node.path("overwritten"), "r+b", 0) as file:
            file.write(b"new")
            os.fsync(file.fileno())
            shell(node, "echo new >temporary; sync temporary; mv temporary replaced")
            with as_root():  # the rename reaches the disk, but its entry in the manifest does not
                subprocess.run(["sync", node.data + "/fs"], check=True, timeout=60)
            self.cut_power(node)
        node.start()
        replica = self.node("replica", node)
        for name in ("overwritten", "replaced"):
            wait_content(replica, name, b"new\n")
        self.assertEqual(self.problems(node), {})


class DamagedFiles(FilesCase):
    """A missing lock file makes a node assume a reboot."""

    @as_root()
    def damage(self, node, contents):
        node.kill()
        node.detach_dead()
        os.unlink(f"{node.data}/lock")
        for name, content in contents.items():
            write(f"{node.data}/fs/{name}", content)

    def test_static_primary_reports_the_file_and_publishes_nothing(self):
        primary, replica = self.pair()
        shell(primary, "for name in emptied torn grown hidden; do echo good >$name; done")
        assert_same_tree(primary, replica)
        self.damage(primary, {"emptied": b"", "torn": b"go\0\0\0", "grown": b"good\nmore", "hidden": bytes(5)})
        with as_root():  # only its place after the manifest's last sync makes this file suspect
            os.utime(f"{primary.data}/fs/hidden", ns=(0, os.stat(replica.path("hidden")).st_mtime_ns))
        for _ in range(2):
            primary.start()
            self.assertCountEqual(self.problems(primary), ["emptied", "torn", "hidden"])
            wait_content(replica, "grown", b"good\nmore")
            primary.stop()
        primary.start()
        self.assertEqual(([read(replica.path(name)) for name in ("emptied", "torn", "hidden")], discarded(replica)), ([b"good\n"] * 3, {}))
        shell(primary, f"cp {replica.path('emptied')} {replica.path('hidden')} .; touch torn")
        assert_same_tree(primary, replica)
        self.assertEqual((self.problems(primary), discarded(replica)), ({}, {"torn": b"good\n"}))

    def test_change_after_a_clean_stop_is_a_new_version_despite_a_reboot(self):
        primary, replica = self.pair()
        write(primary.path("file"), b"old")
        primary.stop()
        self.damage(primary, {"file": b"new"})
        primary.start()
        wait_content(replica, "file", b"new")
        self.assertEqual(self.problems(primary), {})

    def test_every_node_gets_each_file_from_the_one_that_still_has_it(self):
        """Two members hold an election. The winner needs the other one's file, and reports that of the late member."""
        nodes = self.elected_trio("--sync", "quorum", "--lease-ttl", "3s")
        nodes[0].wait_members(3)
        for node in nodes:
            write(node.path(node.name), b"good")
        assert_same_tree(nodes[2], *nodes[:2])
        for node in nodes:
            node.suspend()
        for node in nodes:
            self.damage(node, {other.name: b"" for other in nodes if other is not node})
        late, *early = nodes
        for node in early:
            node.start()
        for node in early:
            node.wait_ready()
            self.assertEqual(([read(node.path(other.name)) for other in early], list(self.problems(node))), ([b"good"] * 2, [late.name]))
        late.start()
        late.wait_ready()
        late.promote()
        assert_same_tree(late, *early)
        for node in nodes:
            node.wait_ready()
            self.assertEqual([read(node.path(other.name)) for other in nodes], [b"good"] * 3, node.name)
            self.assertEqual((self.problems(node), discarded(node)), ({}, {}))


if __name__ == "__main__":
    unittest.main()
