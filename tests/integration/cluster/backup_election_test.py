"""The backup is a copy in every election (I7, docs/internals/backup.md)."""

import glob
import os
import shutil
import time
import unittest

import backup_s3_test
from backup_case import COMPACTING, NO_COMPACTION, BackupCase, add_rows, dump, execute
from cases import OTHER_USER, as_root, as_user, settled_position, wait_until
from files_test import read, write
from volume_test import members


def start_and_force(node):
    node.start()
    wait_until(lambda: node.request("POST", "/v1/promote?force=1")[0] == 200 or node.is_primary(), 30, node.log_tail)
    node.wait_primary()


class LaggingCandidateCase(BackupCase):
    """The replica is down while the primary commits and uploads. Then the primary fails."""

    BACKUP_FLAGS = COMPACTING

    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.elected_pair(["--backup", self.url(), *self.BACKUP_FLAGS], ttl="3s")
        add_rows(self.primary.path("app.db"), rows=2000)
        add_rows(self.primary.path("gone.db"))
        self.sync(self.primary)
        for name in ("app.db", "gone.db"):
            settled_position(self.primary, self.replica, name)
        wait_until(lambda: len(members(self.primary)) == 2, 20, "both nodes are members")
        self.replica.stop()

    def fail_over(self):
        self.primary.kill()
        start_and_force(self.replica)


class EmptyCluster(BackupCase):
    def test_handoff_keeps_the_members(self):
        """The new primary looks for a backup to recover from. Commits would have one copy if it then led alone."""
        first, second = self.elected_pair(["--backup", self.url(), "--sync", "quorum"])
        wait_until(lambda: len(members(first)) == 2, 20, "both nodes are members")
        second.promote()
        self.assertEqual(len(members(second)), 2)
        self.assertNotIn("adding the member", second.log_tail(1000))


class ReachableStore(LaggingCandidateCase):
    def test_candidate_catches_up_before_it_leads(self):
        for _ in range(3):
            content = add_rows(self.primary.path("app.db"))
            self.sync(self.primary)
        os.mkdir(self.primary.path("tenants"), 0o750)
        new = add_rows(self.primary.path("tenants/new.db"))
        os.chmod(self.primary.path("tenants/new.db"), 0o640)
        self.sync(self.primary)
        self.fail_over()
        self.assertEqual((dump(self.replica.path("app.db")), dump(self.replica.path("tenants/new.db"))), (content, new))
        self.assertEqual([os.stat(self.replica.path(name)).st_mode & 0o777 for name in ("tenants", "tenants/new.db")],
                         [0o750, 0o640])
        content = add_rows(self.replica.path("app.db"))
        self.sync(self.replica)
        self.assertEqual(self.restored(), content)
        self.assertEqual(self.backup_status(self.replica)["kept"], [])
        self.primary.start()
        settled_position(self.replica, self.primary, "app.db")
        for node in (self.primary, self.replica):
            self.assertNotIn("diverged", node.status())

    def test_candidate_catches_up_with_an_epoch_that_it_missed(self):
        self.primary.kill()
        self.primary.start()
        self.primary.wait_primary()
        execute(self.primary.path("app.db"), "PRAGMA journal_mode=delete; PRAGMA page_size=1024; VACUUM")
        content = add_rows(self.primary.path("app.db"))
        self.sync(self.primary)
        self.fail_over()
        self.assertEqual(dump(self.replica.path("app.db")), content)
        self.sync(self.replica)
        self.assertEqual((self.restored(), self.backup_status(self.replica)["kept"]), (content, []))

    def test_candidate_takes_deletions_and_renames(self):
        os.unlink(self.primary.path("gone.db"))
        content = add_rows(self.primary.path("app.db"))
        os.rename(self.primary.path("app.db"), self.primary.path("app.1.db"))
        new = add_rows(self.primary.path("app.db"), rows=3)
        self.sync(self.primary)
        self.fail_over()
        self.assertEqual((dump(self.replica.path("app.1.db")), dump(self.replica.path("app.db"))), (content, new))
        self.assertFalse(os.path.exists(self.replica.path("gone.db")))
        self.sync(self.replica)
        self.assertTrue(self.ranges("gone.db")[-1]["deleted"])
        self.assertEqual(self.backup_status(self.replica)["kept"], [])
        self.primary.start()
        settled_position(self.replica, self.primary, "app.db")
        self.assertNotIn("diverged", self.primary.status())

    def test_candidate_keeps_a_renamed_database_if_it_cannot_download_the_target(self):
        before = dump(self.primary.path("app.db"))
        content = add_rows(self.primary.path("app.db"))
        os.rename(self.primary.path("app.db"), self.primary.path("renamed.db"))
        self.sync(self.primary)
        self.primary.kill()
        with as_root():
            for path in glob.glob(f"{self.directory}/renamed.db/ltx/*/*.ltx"):
                os.truncate(path, 200)
        self.fail_over()
        self.assertEqual(dump(self.replica.path("app.db")), before)
        self.sync(self.replica)
        [point] = [one for one in self.backup_status(self.replica)["kept"] if one["name"] == "app.db"]
        self.assertEqual((self.restored("app.db", "--timestamp", point["time"]), self.restored()), (content, before))


class CandidateAtTheRestorePoint(LaggingCandidateCase):
    BACKUP_FLAGS = NO_COMPACTION

    def test_later_uploads_are_kept_and_reported(self):
        history = self.directory + "/.sluice/history"
        write(self.primary.path("photo"), b"first")
        content = add_rows(self.primary.path("app.db"))
        self.sync(self.primary)
        with as_root():
            shutil.copytree(history, self.root + "/history")
        write(self.primary.path("photo"), b"second")
        later = add_rows(self.primary.path("app.db"))
        self.sync(self.primary)
        self.primary.kill()
        with as_root():
            shutil.rmtree(history)
            os.rename(self.root + "/history", history)
        self.fail_over()
        self.assertEqual((dump(self.replica.path("app.db")), read(self.replica.path("photo"))), (content, b"first"))
        self.sync(self.replica)
        [point] = self.backup_status(self.replica)["kept"]
        self.assertEqual((self.restored("app.db", "--timestamp", point["time"]), self.restored()), (later, content))

    def test_opened_directory_does_not_show_rows_whose_deletion_is_missing(self):
        os.chmod(self.primary.mount, 0o700)
        os.chmod(self.primary.path("app.db"), 0o644)
        self.replica.start()
        before = dump(self.primary.path("app.db"))
        settled_position(self.primary, self.replica, "app.db")
        self.replica.stop()
        self.sync(self.primary)
        with as_root():
            known = set(glob.glob(f"{self.directory}/app.db/ltx/*/*.ltx"))
        execute(self.primary.path("app.db"), "DELETE FROM t")
        os.chmod(self.primary.mount, 0o755)
        write(self.primary.path("public"), b"text")
        self.sync(self.primary)
        self.primary.kill()
        with as_root():
            for path in set(glob.glob(f"{self.directory}/app.db/ltx/*/*.ltx")) - known:
                os.truncate(path, 200)
        self.fail_over()
        self.assertEqual((dump(self.replica.path("app.db")), read(self.replica.path("public"))), (before, b"text"))
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.open, self.replica.path("app.db"), os.O_RDONLY)


class CandidateBetweenRestorePoints(LaggingCandidateCase):
    BACKUP_FLAGS = ["--backup-interval", "1h", *NO_COMPACTION]

    def test_candidate_takes_an_earlier_version_that_was_put_back(self):
        """The last upload omits the pages that equal those of the previous upload. The candidate has other pages there."""
        path, aside = self.primary.path("app.db"), self.primary.path("aside.db")
        self.replica.start()
        os.rename(path, aside)
        execute(path, "CREATE TABLE other AS SELECT randomblob(300000)")
        settled_position(self.primary, self.replica, "app.db")
        self.replica.stop()
        os.unlink(path)
        os.rename(aside, path)
        content = add_rows(path)
        os.unlink(self.primary.path("gone.db"))
        self.sync(self.primary)
        self.fail_over()
        self.assertTrue(dump(self.replica.path("app.db")) == content, "the candidate lacks the backup's content")
        self.assertFalse(os.path.exists(self.replica.path("gone.db")))
        self.sync(self.replica)
        self.assertEqual(self.backup_status(self.replica)["kept"], [])


class SlowStore(LaggingCandidateCase, backup_s3_test.S3Case):
    def prepare_server(self):
        self.link = self.proxy()

    def test_candidate_downloads_for_as_long_as_bytes_arrive(self):
        execute(self.primary.path("app.db"), "CREATE TABLE large AS SELECT randomblob(3000000)")
        content = dump(self.primary.path("app.db"))
        self.sync(self.primary)
        self.link.bytes_per_s = 170_000
        began = time.monotonic()
        self.fail_over()
        self.assertNotIn("leading without", self.replica.log_tail())
        self.assertGreater(time.monotonic() - began, 15)
        self.assertEqual(dump(self.replica.path("app.db")), content)


class HungStore(LaggingCandidateCase, backup_s3_test.S3Case):
    package = backup_s3_test.LitestreamCase.package
    litestream_restore = backup_s3_test.LitestreamCase.litestream_restore

    def prepare_server(self):
        self.link = self.proxy()

    def test_newer_state_is_kept_as_a_restore_point(self):
        lost = {name: add_rows(self.primary.path(name)) for name in ("app.db", "new.db")}
        self.sync(self.primary)
        self.link.stall()
        self.fail_over()
        self.assertIn("the store has not answered in time", self.replica.log_tail())
        self.link.cut()
        self.link.heal()
        content = add_rows(self.replica.path("app.db"), rows=1)
        wait_until(lambda: len(self.backup_status(self.replica)["kept"]) == 2, 60, self.replica.log_tail)
        self.sync(self.replica)
        self.wait_compacted()
        self.replica.kill()
        self.replica.start()
        self.replica.wait_primary()
        wait_until(lambda: len(self.backup_status(self.replica)["kept"]) == 2, 20, "a later primary reports the points too")
        for point in self.backup_status(self.replica)["kept"]:
            self.assertEqual(self.restored(point["name"], "--timestamp", point["time"]), lost[point["name"]])
        self.assertEqual((self.restored(), dump(self.litestream_restore(self.url("app.db")))), (content, content))
        self.assertIn("lost in a failover", self.sluice("status", "--url", self.replica.url)[0])


if __name__ == "__main__":
    unittest.main()
