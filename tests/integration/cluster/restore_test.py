"""Tests backups and restores of a database that has a WAL from a promotion or a halt, or that SQLite cannot read."""

import itertools
import os
import pathlib
import shutil
import sqlite3
import subprocess
import sys
import unittest

from cases import BINARY, ROOT, USER, ClusterCase, connect, count, settled_position, wait_until
from file_sets_test import CHANGED, FileSetCase, content, copy_by_rename, read


def change(rows):
    return f"UPDATE t SET text = 'changed' || hex(randomblob(500)) WHERE id < {rows}"


class RestoreCase(FileSetCase):
    def replicated(self, name, mode):
        self.create(self.primary.path(name), mode)
        settled_position(self.primary, self.replica, name)

    def read_copy(self, name):
        return read(shutil.copyfile(self.primary.path(name), self.outside(f"copy{next(self.exports)}")))


class AfterPromotion(RestoreCase):
    def start_nodes(self):
        return self.elected_pair(["--replica-writes", "wait"])

    def promote_with_reader(self, mode):
        self.replicated("a.db", mode)
        reader = self.connection_process(self.replica.path("a.db"))
        reader.execute(CHANGED)
        self.replica.promote()
        self.primary, self.replica = self.replica, self.primary
        self.replica.wait_ready()
        return reader, self.connection_process(self.primary.path("a.db"))

    def test_restore_after_a_hot_restart(self):
        reader, writer = self.promote_with_reader("wal")
        writer.execute(change(40))
        writer.close()
        reader.close()
        self.expect("a.db", 40)
        self.primary.wait_worker(self.primary.kill_worker())
        self.primary.wait_primary()
        shutil.copyfile(self.create(self.outside("backup.db"), "wal"), self.primary.path("a.db"))
        self.expect("a.db", 0)
        self.expect_writable("a.db")

    def test_copy_has_every_commit_while_connections_are_open(self):
        reader, writer = self.promote_with_reader("delete")
        for rows, then in ((40, "SELECT 1"), (80, "PRAGMA wal_checkpoint"), (120, "VACUUM"), (160, "BEGIN")):
            writer.execute(change(rows), then)
            self.assertEqual(self.read_copy("a.db"), (300, rows))
            self.assertEqual(reader.value("PRAGMA integrity_check"), "ok")
        self.expect("a.db", 160)

    def test_copy_leaves_an_older_snapshot_intact(self):
        reader, writer = self.promote_with_reader("delete")
        for before, after in ((0, 40), (40, 200)):  # a snapshot without WAL frames, and one with them
            reader.execute("PRAGMA shrink_memory", "BEGIN", "SELECT count(*) FROM sqlite_master")
            writer.execute(change(after))
            self.assertEqual(self.read_copy("a.db"), (300, before))
            self.assertEqual(reader.value("SELECT count(*) FROM t WHERE text LIKE 'changed%'"), before)
            reader.execute("COMMIT")
            self.assertEqual(self.read_copy("a.db"), (300, after))
        self.assertIn("may lack recent commits", self.primary.log_tail(200))


class AfterHalt(RestoreCase):
    def change_under_halt(self, name):
        self.restart_with_forwarding(self.replica)
        program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2])"
        self.sluice("cluster", "run", "--url", self.replica.url, "--halt", name, "--", sys.executable, "-c", program,
                    self.replica.path(name), change(40))

    def test_restore_after_a_crash(self):
        ways = {"cp.db": shutil.copyfile, "mv.db": copy_by_rename}
        for name in ways:
            self.replicated(name, "wal")
            self.change_under_halt(name)
            self.expect(name, 40)
        self.primary.kill()
        self.primary.start()
        backup = self.create(self.outside("backup.db"), "wal")
        for name, restore in ways.items():
            restore(backup, self.primary.path(name))
            self.expect(name, 0)
            self.expect_writable(name)

    def test_copy_has_every_commit(self):
        self.replicated("a.db", "delete")
        self.change_under_halt("a.db")
        self.connection_process(self.primary.path("a.db")).execute(change(80))
        self.assertEqual(self.read_copy("a.db"), (300, 80))


class UnreadableDestination(RestoreCase):
    def restore(self, name, backup):
        self.sluice("db", "import", "--url", self.primary.url, "--name", name, backup, code=1)
        self.sluice("db", "import", "--url", self.primary.url, "--replace", "--name", name, backup)
        self.expect(name, 50)
        self.expect_writable(name)

    def test_import_replaces_it(self):
        backup = self.with_wal(self.outside("backup.db"))
        damages = (content(backup)[:9000], b"text\n", os.urandom(8192))
        for number, (mode, damage) in enumerate(itertools.product(("delete", "wal"), damages)):
            name = f"{number}.db"
            self.replicated(name, mode)
            path = pathlib.Path(self.primary.path(name))
            path.chmod(0o640)
            path.write_bytes(damage)
            client = self.connection_process(str(path))
            with self.assertRaises(sqlite3.Error):
                client.execute(CHANGED)
            self.restore(name, backup)
            self.assertEqual((path.stat().st_uid, path.stat().st_mode & 0o777), (os.geteuid(), 0o640))

    def test_import_keeps_a_linked_file_with_a_former_database_name(self):
        self.replicated("former", "delete")
        path = pathlib.Path(self.primary.path("former"))
        path.unlink()
        notes = pathlib.Path(self.primary.path("notes"))
        notes.write_text("text", encoding="utf-8")
        os.link(notes, path)
        backup = self.with_wal(self.outside("backup.db"))
        _, error = self.sluice("db", "import", "--url", self.primary.url, "--replace", "--name", "former", backup, code=1)
        self.assertIn("choose another name", error)
        self.assertEqual(notes.read_text(encoding="utf-8"), "text")

    def test_import_discards_its_wal(self):
        with open(self.with_wal(self.primary.path("a.db"), 1), "r+b") as file:  # page 1 is not in the WAL
            file.write(b"damage" * 20)
        self.restore("a.db", self.with_wal(self.outside("backup.db")))


class OtherPageSize(RestoreCase):
    def test_import_names_the_page_size_while_connections_are_open(self):
        self.replicated("a.db", "wal")
        self.connection_process(self.primary.path("a.db")).execute(CHANGED)
        backup = self.database_file("backup.db", page_size=8192)
        _, error = self.sluice("db", "import", "--url", self.primary.url, "--replace", "--name", "a.db", backup, code=1)
        self.assertIn("PRAGMA page_size=4096", error)
        self.assertEqual(error.count("sluice:"), 1)
        self.expect("a.db", 0)

    def test_wal_of_the_previous_file_is_reported_until_it_is_removed(self):
        path = self.with_wal(self.primary.path("a.db"))
        self.expect("a.db", 50)
        shutil.copyfile(self.database_file("backup.db", rows=300, page_size=1024, journal_mode="wal"), path)

        def status():
            return self.sluice("status", "--url", self.primary.url)[0]

        wait_until(lambda: "another page size" in status(), 20, status)
        _, error = self.sluice("db", "check", "--url", self.primary.url, "a.db", code=1)
        self.assertIn("not replicated", error)
        _, error = self.sluice("db", "import", "--url", self.primary.url, "--replace", "--name", "a.db", self.database_file("other.db"), code=1)
        self.assertIn("belongs to another database", error)
        os.unlink(path + "-wal")
        self.expect("a.db", 0)
        self.assertNotIn("another page size", status())


class ImportHelper(ClusterCase):
    user = ROOT

    def test_helper_of_a_stopped_node_leaves_the_mount_point_empty(self):
        node = self.node("primary")
        node.stop()
        with open(self.database_file("new.db"), "rb") as source:
            helper = subprocess.run([BINARY, "internal-restore", node.mount, "dir/a.db"], stdin=source, capture_output=True, check=False)
        self.assertIn(b"no longer mounted", helper.stderr)
        self.assertEqual(os.listdir(node.mount), [])

    def test_helper_is_not_root_if_the_owner_cannot_write(self):
        node = self.node("primary", extra=["--allow-other"])
        path = shutil.copyfile(self.database_file("old.db", rows=5), node.path("a.db"))
        os.chown(path, USER, USER)
        os.chmod(path, 0o400)
        blocker = connect(path)
        blocker.execute("BEGIN IMMEDIATE")
        with open(self.database_file("new.db"), "rb") as source, \
                subprocess.Popen([BINARY, "internal-restore", node.mount, "a.db"], stdin=source) as helper:
            status = pathlib.Path(f"/proc/{helper.pid}/status")
            wanted = ("Uid:" + f"\t{USER}" * 4, "CapPrm:\t0000000000000002", "NoNewPrivs:\t1")
            wait_until(lambda: all(line in status.read_text("ascii") for line in wanted), 10, "the helper drops root")
            blocker.close()
        self.assertEqual((helper.returncode, count(path)), (0, 100))


if __name__ == "__main__":
    unittest.main()
