"""A rollback journal that outlives its commit does not undo that commit after a power cut (I2, decision 0007)."""

import glob
import os
import pathlib
import unittest

from cases import ClusterCase, as_root, count, wait_same_position, wait_until
from loop_disk import LoopDisk
from volume_test import SHORT_LOG


class PowerCut(ClusterCase):
    """The primary has its own ext4 file system, and its commits wait for the replica."""

    def start_nodes(self, *flags):
        data = os.path.join(self.root, "primary-data")
        with as_root():
            os.mkdir(data)
            self.disk = LoopDisk(data + ".img", data, 64)
            self.addCleanup(as_root()(self.disk.close))
            self.disk.format()
        self.primary = self.node("primary", extra=["--sync", "2", *flags])
        self.replica = self.node("replica", self.primary)
        self.replica.wait_ready()

    @as_root()
    def cut_power(self, client):
        self.disk.fail()
        client.kill()
        self.primary.kill()
        self.primary.detach_dead()
        self.disk.unmount()
        self.disk.mount()
        os.unlink(f"{self.primary.data}/lock")  # names the boot

    def assert_restarts_with(self, name, rows):
        self.primary.start()
        self.assertEqual(count(self.primary.path(name)), rows, name)
        wait_same_position(self.primary, self.replica, name)
        self.assertEqual(count(self.replica.path(name)), rows, name)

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

    def test_old_journal_is_ignored_without_page_checksums(self):
        """A node can rebuild the page checksums from its change log only while it has the log's beginning."""
        self.start_nodes(*SHORT_LOG)
        client = self.connection_process(self.primary.path("a.db"))
        client.execute("CREATE TABLE t(x)", "CREATE TABLE filler(x)")
        with as_root():
            first_segment, = glob.glob(f"{self.primary.data}/log/a.db/*.seg")
        client.execute(*["INSERT INTO filler VALUES(randomblob(70000))"] * 3)
        wait_until(as_root()(lambda: not os.path.exists(first_segment)), 20, "the first change sets expire")
        client.execute("PRAGMA synchronous=OFF", "BEGIN", "INSERT INTO t VALUES(1)")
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
