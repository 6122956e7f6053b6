"""A backup says "ok" only when that is true, and one bad object costs only itself."""

import contextlib
import glob
import os
import shutil
import sqlite3
import subprocess
import time

from backup_case import FAST, NO_COMPACTION, BackupCase, add_rows, dump, execute, retention
from cases import BINARY, as_root, connect, wait_until
from nodes import detach, fill_disk, small_disk


class TrustCase(BackupCase):
    def failing(self, node):
        return {one["name"]: one["error"] for one in self.backup_status(node)["failing"]}

    def assert_waits(self, reason, *flags):
        """Starts an empty node, which must give `reason` and not mount."""
        node = self.node(f"empty{next(self.outputs)}", start=False)
        with as_root():
            waiting = subprocess.Popen([*node.prefix, BINARY, "mount", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", *flags,
                                        node.mount], stderr=subprocess.DEVNULL)
        try:
            wait_until(lambda: reason in node.get("/v1/ready")[1].decode(), 30, lambda: f"{reason} is not in {node.get('/v1/ready')}")
            self.assertFalse(os.path.ismount(node.mount))
        finally:
            waiting.terminate()
            waiting.wait(30)

    @as_root()
    def put(self, key, content=b"x"):
        os.makedirs(os.path.dirname(f"{self.directory}/{key}"), exist_ok=True)
        with open(f"{self.directory}/{key}", "wb") as file:
            file.write(content)


class UnknownObjects(TrustCase):
    def test_litestream_03_and_unrelated_objects_are_not_taken_for_no_backup(self):
        for key, reason in (("photos/cat.jpg", "such as photos/cat.jpg"),
                            ("app.db/generations/0123456789abcdef/snapshots/00000000.snapshot.lz4", "Litestream 0.3")):
            self.put(key)
            self.assert_waits(reason, "--backup", self.url())
            self.assertIn(reason, self.sluice("restore", "--all", "--if-replica-exists", "-o", self.output(), self.url(), code=1)[1])

    def test_url_above_or_below_a_backup_is_refused(self):
        self.directory += "/prod"
        os.makedirs(self.directory)
        self.write_history(self.backed_up(), 1)
        self.assert_waits("is the backup of a cluster", "--backup", self.url().removesuffix("/prod/"))
        self.assert_waits("is the backup of one database", "--backup", self.url("app.db"))

    def test_link_in_a_directory_store_is_named(self):
        os.makedirs(self.directory)
        os.symlink(self.root, f"{self.directory}/app.db")
        self.assert_waits("is a symbolic link", "--backup", self.url())

    def test_backup_with_the_layout_of_a_bucket_is_recovered_and_continued(self):
        node = self.backed_up()
        content = self.write_history(node)[-1][1]
        self.wipe(node)
        with as_root():
            for level in glob.glob(f"{self.directory}/app.db/ltx/*"):
                os.rename(level, f"{self.directory}/app.db/000{level[-1]}")
        node.start()
        self.assertEqual(dump(node.path("app.db")), content)
        self.assertEqual(self.write_history(node, 1)[0][1], self.restored())
        self.sluice("backup", "verify", "--url", node.url)


class Verification(TrustCase):
    def test_backup_with_another_cluster_s_content_fails_until_it_is_taken_over(self):
        node = self.backed_up()
        content = self.write_history(node, 1)[0][1]
        node.stop()
        staging = self.backed_up("staging")
        execute(staging.path("app.db"), "CREATE TABLE staged(a)")
        staging.stop()
        with as_root():
            shutil.rmtree(f"{self.directory}/.sluice/owner")  # as in a backup of 0.3
        node.start()
        node.await_refusal("another node or cluster")
        self.assertIn("another node or cluster", self.sluice("backup", "verify", "--url", node.url, code=1)[1])
        self.sluice("repair", "backup", "--url", node.url)
        wait_until(lambda: not self.failing(node), 60, "a repeated verification succeeds")
        self.assertEqual(self.restored(), content)

    def test_database_that_was_damaged_before_its_upload_fails(self):
        node = self.backed_up()
        add_rows(node.path("good.db"))
        add_rows(node.path("bad.db"), 500)
        execute(node.path("bad.db"), "PRAGMA writable_schema=ON; DELETE FROM sqlite_master WHERE name = 't'")
        for source in (["--url", node.url], [self.url()]):
            report = self.sluice("backup", "verify", *source, code=1)[0]
            self.assertRegex(report, "bad.db: FAILED.*quick_check")
            self.assertIn("good.db: restores to", report)
        self.assertEqual(list(self.failing(node)), ["bad.db"])

    def test_application_s_collations_and_functions_fail_nothing(self):
        node = self.backed_up()
        with contextlib.closing(connect(node.path("app.db"))) as db:
            db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
            db.create_function("valid", 1, bool, deterministic=True)
            db.executescript("CREATE TABLE t(a COLLATE backwards UNIQUE CHECK(valid(a))); INSERT INTO t VALUES('a'), ('b')")
        self.sluice("backup", "verify", "--url", node.url)


class Containment(TrustCase):
    def test_recovery_serves_the_other_databases_and_the_remedy_works(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        good = add_rows(node.path("good.db"))
        history = self.write_history(node)
        self.wipe(node)
        with as_root():
            os.truncate(max(glob.glob(f"{self.directory}/app.db/ltx/0/*")), 150)
        node.start()
        node.wait_ready()
        self.assertEqual(dump(node.path("good.db")), good)
        node.stop()
        node.start()
        self.assertRaises(sqlite3.OperationalError, connect, node.path("app.db"))
        self.assertIn("app.db: FAILED", self.sluice("backup", "verify", "--url", node.url, code=1)[0])
        self.sluice("restore", "--in-place", "--force", "--timestamp", history[0][0], "--url", node.url, self.url("app.db"))
        self.sluice("repair", "backup", "--url", node.url, "app.db")
        self.assertEqual((dump(node.path("app.db")), self.restored()), (history[0][1], history[0][1]))

    def test_name_of_an_unrestorable_database_fails_until_it_is_taken_over_and_delays_no_file(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        for name in ("good.db", "reused.db", "app.db"):
            self.write_history(node, 2, name)
        self.wipe(node)
        for name in ("reused.db", "app.db"):
            with as_root():
                for path in glob.glob(f"{self.directory}/{name}/ltx/*/*"):
                    os.truncate(path, 50)
        node.start()
        for name in ("reused.db", "app.db"):
            self.sluice("repair", "adopt", "--force", "--url", node.url, name)
        content = add_rows(node.path("reused.db"), 3)
        with open(node.path("upload"), "w", encoding="ascii") as file:
            file.write("content")
        report = self.sluice("backup", "verify", "--url", node.url, code=1)[0]
        for line in ("app.db: FAILED.*repair backup", "reused.db: FAILED.*repair backup", r"\(files\): restores to"):
            self.assertRegex(report, line)
        self.sluice("repair", "backup", "--url", node.url)
        wait_until(lambda: not self.failing(node), 60, lambda: str(self.failing(node)))
        self.wipe(node)
        node.start()
        self.assertEqual((dump(node.path("reused.db")), os.path.exists(node.path("app.db"))), (content, False))
        self.sluice("backup", "verify", "--url", node.url)

    def test_lost_file_is_restored_in_place(self):
        node = self.backed_up()
        add_rows(node.path("other.db"))
        content = self.write_history(node, 1)[0][1]
        node.stop()
        with as_root():
            for path in glob.glob(f"{node.data}/fs/app.db*"):
                os.unlink(path)
        node.start()
        self.sluice("restore", "--in-place", "--force", "--url", node.url, self.url("app.db"))
        self.assertEqual(dump(node.path("app.db")), content)

    def test_full_store_frees_itself(self):
        small_disk(self.directory, 4)
        self.addCleanup(detach, self.directory)
        flags = [*FAST, "--backup-snapshot-interval", "200ms", "--set", "backup.compaction-intervals=200ms,1h,1h"]
        node = self.backed_up(extra=flags)
        execute(node.path("app.db"), "CREATE TABLE t(b); INSERT INTO t VALUES(1)")
        for _ in range(2):
            execute(node.path("app.db"), "UPDATE t SET b = randomblob(100000)")
            self.sync(node)
            wait_until(self.has_snapshot_of_the_head, 30, "a snapshot")
        node.kill()
        fill_disk(self.directory)
        node.extra += retention("200ms")
        node.start()
        execute(node.path("app.db"), "UPDATE t SET b = 1")
        self.assertIn("No space left", self.sluice("backup", "point", "remove", "--expired", "--yes", "--url", node.url, code=1)[1])
        wait_until(lambda: node.request("POST", "/v1/backup/sync")[1].count(b'"error"') == 0, 30, node.log_tail, interval=0.2)
        self.assertEqual(self.restored(), dump(node.path("app.db")))

    @as_root()
    def has_snapshot_of_the_head(self):
        ends = [(path[-20:], "/9/" in path) for path in glob.glob(f"{self.directory}/app.db/ltx/*/*")]
        return max(ends)[1]

    def test_recovery_fits_on_a_disk_that_the_database_fills_by_more_than_half(self):
        node = self.backed_up()
        execute(node.path("app.db"), "CREATE TABLE t(b); INSERT INTO t VALUES(randomblob(15000000))")
        node.stop()
        small = self.backed_up("small", start=False)
        small_disk(small.data, 25)
        self.addCleanup(detach, small.data)
        small.start()
        execute(small.path("app.db"), "INSERT INTO t VALUES(1)")
        self.sync(small)
        small.stop()


class Clock(TrustCase):
    """Runs only with --full, which installs libfaketime."""

    def test_restore_by_time_has_what_was_written_while_the_clock_was_ahead(self):
        node = self.backed_up()
        before = self.write_history(node, 1)[0]
        node.stop()
        [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        usual = node.prefix
        node.prefix = [*usual, "env", "LD_PRELOAD=" + library, "FAKETIME=+10m", "NO_FAKE_STAT=1", "DONT_FAKE_MONOTONIC=1"]
        node.start()
        self.write_history(node, 6)
        idle = add_rows(node.path("idle.db"))
        with open(node.path("upload"), "w", encoding="ascii") as file:
            file.write("content")
        self.sync(node)
        node.kill()
        node.prefix = usual
        node.start()
        time.sleep(0.1)
        history = [before, *self.write_history(node, 2)]
        execute(node.path("app.db"), "DELETE FROM t")
        self.sync(node)
        for moment, content in history:
            self.assertEqual(self.restored("app.db", "--timestamp", moment), content, moment)
        self.sluice("restore", "--all", "--timestamp", history[-1][0], "-o", tree := self.output(), self.url())
        self.assertEqual(dump(tree + "/idle.db"), idle)
        with as_root():
            self.assertEqual(os.path.getsize(tree + "/upload"), len("content"))
