"""A power cut of the primary undoes no commit that it has sent, and leaves no part of an open transaction (I2, decision 0007)."""

import contextlib
import glob
import os
import pathlib
import subprocess
import unittest

from cases import ClusterCase, as_root, connect, count, fill, wait_same_position, wait_until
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
        wait_same_position(self.primary, self.replica, name)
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
        client.execute("BEGIN", "INSERT INTO t DEFAULT VALUES")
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


if __name__ == "__main__":
    unittest.main()
