"""File operations succeed although the kernel's cached name or link count is about to change."""

import concurrent.futures
import os
import pathlib
import sqlite3
import unittest

from cases import ClusterCase, connect, count, fill, settled_position


class HardLinks(ClusterCase):
    ROUNDS = 600

    def run_together(self, task, arguments):
        with concurrent.futures.ThreadPoolExecutor(len(arguments)) as pool:
            list(pool.map(task, arguments))

    def directories(self, node):
        """The kernel serialises the changes within one directory."""
        paths = [pathlib.Path(node.path(name)) for name in "abcd"]
        for path in paths:
            path.mkdir()
        return paths

    def test_file_can_be_linked_while_its_other_names_are_removed(self):
        node = self.node("primary")
        source = pathlib.Path(node.path("source"))
        source.write_bytes(b"text")

        def link_and_unlink(directory):
            for _ in range(self.ROUNDS):
                os.link(source, directory / "name")
                os.unlink(directory / "name")
                self.assertGreater(source.stat().st_nlink, 0)

        self.run_together(link_and_unlink, self.directories(node))
        self.assertEqual(source.stat().st_nlink, 1)

    def test_file_can_be_read_while_its_other_names_change(self):
        directories = self.directories(self.node("primary"))
        (directories[0] / "x").write_bytes(b"text")
        for directory in directories[1:]:
            os.link(directories[0] / "x", directory / "x")

        def change_names(directory):
            for _ in range(self.ROUNDS):
                os.link(directory / "x", directory / "y")
                os.unlink(directory / "x")
                os.rename(directory / "y", directory / "x")
                self.assertEqual((directory / "x").read_bytes(), b"text")

        self.run_together(change_names, directories)
        self.assertEqual((directories[0] / "x").stat().st_nlink, len(directories))


class Truncation(ClusterCase):
    def test_read_write_copy_over_a_database_that_was_just_replaced(self):
        primary, replica = self.pair()
        db = connect(primary.path("backup.db"))
        fill(db, 7)
        db.close()
        content = pathlib.Path(primary.path("backup.db")).read_bytes()
        for mode in ("delete", "wal"):
            name = mode + ".db"
            old = self.connection_process(primary.path("new-" + name))
            old.execute(f"PRAGMA journal_mode={mode}", "CREATE TABLE t(x)", "PRAGMA wal_checkpoint(TRUNCATE)")
            os.rename(primary.path("new-" + name), primary.path(name))
            with open(primary.path(name), "w+b") as target:
                target.write(content)
            self.assertRaises(sqlite3.Error, old.execute, "INSERT INTO t VALUES(1)")
            self.assertEqual(count(primary.path(name)), 7)
            settled_position(primary, replica, name)
            self.assertEqual(count(replica.path(name)), 7)


if __name__ == "__main__":
    unittest.main()
