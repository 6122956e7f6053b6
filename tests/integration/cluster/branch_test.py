"""`sluice db branch` (decision 0034)."""

import contextlib
import os
import shutil
import subprocess
import threading

from backup_case import BackupCase, add_rows, dump, execute
from backup_s3_test import LARGE
from cases import as_root, connect, count, settled_position, wait_until
from files_test import shell, write
from loop_disk import run
from nodes import detach


class Branch(BackupCase):
    def branch(self, node, *arguments, **options):
        return "".join(self.sluice("db", "branch", "--url", node.url, *arguments, **options))

    def test_every_node_copies_locally(self):
        primary, replica = self.pair()
        edge = self.node("edge", replica)
        partial = self.node("partial", primary, ["--databases", "previews/*"])
        os.mkdir(primary.path("previews"))
        for mode in ("wal", "delete"):
            source, name = f"{mode}.db", f"previews/{mode}.db"
            add_rows(primary.path(source), journal_mode=mode)
            execute(primary.path(source), LARGE.format(3))
            os.chmod(primary.path(source), 0o640)
            settled_position(primary, edge, source)
            before = [node.bytes_received() for node in (replica, edge)]
            self.assertIn(f"created {name} from {source}", self.branch(replica, source, name))
            for node in (replica, edge, partial):
                settled_position(primary, node, name)
                info = os.stat(node.path(name))
                self.assertEqual((info.st_uid, info.st_mode & 0o777, count(node.path(name))), (self.user, 0o640, 50))
            self.assertLess(max(node.bytes_received() - bytes_before for node, bytes_before in zip((replica, edge), before)), 20_000)
            content = add_rows(primary.path(name), journal_mode=mode)
            execute(primary.path(source), "DELETE FROM t")
            settled_position(primary, edge, name)
            self.assertEqual(dump(edge.path(name)), content)

    def test_branch_of_a_busy_database_is_one_commit_and_survives_the_primary(self):
        primary, replica = self.elected_pair(["--sync", "2"])
        primary.wait_members(2)
        execute(primary.path("app.db"), "PRAGMA journal_mode=wal; CREATE TABLE a(n); CREATE TABLE b(n);" + LARGE.format(10))
        committed, done = threading.Event(), threading.Event()
        errors = []

        def insert():
            with contextlib.closing(connect(primary.path("app.db"), timeout=0)) as db:
                while not done.is_set() and not errors:
                    try:
                        db.executescript("BEGIN IMMEDIATE; INSERT INTO a VALUES(randomblob(2000)); INSERT INTO b VALUES(1); COMMIT")
                        committed.set()
                    except Exception as error:
                        errors.append(error)

        writer = threading.Thread(target=insert)
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(done.set)
        wait_until(lambda: errors or committed.is_set(), 30, "the writer commits")
        for number in range(4):
            self.branch(primary, "app.db", f"{number}.db")
        done.set()
        writer.join()
        self.branch(primary, "app.db", "4.db")
        primary.kill()
        self.assertEqual(errors, [])
        for number in range(5):
            with contextlib.closing(connect(replica.path(f"{number}.db"))) as db:
                self.assertEqual(db.execute("SELECT (SELECT count(*) FROM a) - count(*) FROM b").fetchall(), [(0,)])
                self.assertEqual(db.execute("PRAGMA integrity_check").fetchall(), [("ok",)])

    def test_past_state_and_reused_name(self):
        primary = self.backed_up()
        replica = self.node("replica", primary)
        history = self.write_history(primary)
        for moment, content in history:
            self.branch(primary, "app.db", "past.db", "--timestamp", moment)
            settled_position(primary, replica, "past.db")
            self.sync(primary)
            self.assertEqual((dump(replica.path("past.db")), self.restored("past.db")), (content, content))
            shell(primary, "rm past.db*")
        os.unlink(primary.path("app.db"))
        self.branch(primary, "app.db", "app.db", "--timestamp", history[0][0])
        self.assertEqual(dump(primary.path("app.db")), history[0][1])
        self.assertIn("begins at", self.branch(primary, "app.db", "early.db", "--timestamp", "2020-01-01T00:00:00Z", code=1))

    def test_mistakes_change_nothing(self):
        primary = self.node("primary", extra=["--local", "cache*"])
        add_rows(primary.path("app.db"))
        write(primary.path("file"), b"text")
        write(primary.path("stale.db-wal"), b"frames")
        os.symlink(self.root, primary.path("outside"))
        before = sorted(os.listdir(primary.mount))
        for arguments, message in ((["app.db", "app.db"], "exists"), (["app.db", "file"], "exists"), (["app.db", "stale.db"], "stale.db-wal' exists"),
                                   (["app.db", "no/b.db"], "create it first"), (["app.db", "outside/b.db"], "create it first"),
                                   (["app.db", "../b.db"], "is not a clean relative path"),
                                   (["app.db", "app.db-wal"], "reserved"), (["app.db", "cache.db"], "--local"),
                                   (["file", "b.db"], "there is no database"), (["missing.db", "b.db"], "there is no database"),
                                   (["app.db", "b.db", "--timestamp", "2020-01-01T00:00:00Z"], "only a backup has past states"),
                                   (["app.db", "b.db", "--timestamp", "2999-01-01T00:00:00Z"], "not a past time")):
            self.assertIn(message, self.branch(primary, *arguments, code=1))
        self.assertEqual((sorted(os.listdir(primary.mount)), primary.list_data("tmp")), (before, []))

    def test_reflinks_share_the_blocks(self):
        if shutil.which("mkfs.xfs", path="/usr/sbin:/sbin") is None:
            self.skipTest("mkfs.xfs is missing; run deploy/setup --full")
        disk, image = self.root + "/xfs", self.root + "/xfs.img"
        with as_root():
            os.mkdir(disk)
            run("truncate", "-s", "512M", image)
            run("mkfs.xfs", "-q", image)
            run("mount", "-o", "loop", image, disk)
        self.addCleanup(detach, disk)
        self.root = disk
        primary, replica = self.pair()
        add_rows(primary.path("app.db"))
        execute(primary.path("app.db"), LARGE.format(20))
        settled_position(primary, replica, "app.db")
        for node in (replica, primary):  # completes the replica's file
            node.stop()
            node.start()
        subprocess.run(["sync", "-f", disk], check=True)
        free = shutil.disk_usage(disk).free
        self.branch(primary, "app.db", "b.db")
        settled_position(primary, replica, "b.db")
        self.assertLess(free - shutil.disk_usage(disk).free, 5_000_000)
        add_rows(primary.path("b.db"))
        settled_position(primary, replica, "b.db")
        self.assertEqual([count(node.path(name)) for node in (primary, replica) for name in ("app.db", "b.db")], [50, 100] * 2)
