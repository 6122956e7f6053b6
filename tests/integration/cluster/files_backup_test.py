"""Tests decision 0030: the backup has the ordinary files, and no restore point has a row without its file (I18)."""

import glob
import os
import shutil
import time

from backup_case import FAST, BackupCase, now
from cases import OTHER_USER, as_root, as_user, wait_until
from files_test import MB, SCRIPT, FilesCase, read, rows_without_files, shell, tree, wait_same_tree, write
from forwarding_test import DATABASE, query
from volume_test import members

PACKED = b"content" * 50_000  # too large to be embedded in a point


class FilesBackupCase(BackupCase, FilesCase):
    def restored_tree(self, *options, **expectation):
        directory = self.output() + "-all"
        self.sluice("restore", "--all", "-o", directory, *options, self.url(), **expectation)
        return directory

    @as_root()
    def packs(self):
        return glob.glob(os.path.join(self.directory, ".sluice-files/packs/*"))

    @as_root()
    def pack_bytes(self):
        try:
            return sum(map(os.path.getsize, self.packs()))
        except FileNotFoundError:  # a pack has just expired
            return self.pack_bytes()


class Restore(FilesBackupCase):
    def test_every_way_gives_the_tree_of_its_time(self):
        node = self.backed_up()
        history = []
        for script in (SCRIPT, "echo three >d/hard; mv d other; rm copy; echo more >>moved/large", "rm -r other"):
            shell(node, script)
            self.sync(node)
            history.append((now(), tree(node.mount)))
        for moment, expected in history:
            self.assertEqual(tree(self.restored_tree("--timestamp", moment)), expected)
            shown = tree(node.path(".history/" + moment))
            self.assertEqual(*({path: (entry[0][0], entry[3:]) for path, entry in one.items()} for one in (shown, expected)))
        self.assertEqual(os.readlink(node.path(f".history/{history[0][0]}/d/soft")), "a")
        self.wipe(node)
        node.start()
        self.assertEqual(tree(node.mount), history[-1][1])
        write(node.path("gone"), b"after the recovery")
        self.sync(node)
        self.assertEqual(tree(self.restored_tree()), tree(node.mount))

    def test_no_point_has_a_row_without_its_file(self):
        node = self.backed_up()
        self.create([node])
        uploads = self.uploads(node)
        for _ in range(4):
            uploads.wait(20)
            time.sleep(0.1)
        self.wipe(node)
        uploads.stop()
        points = [point["to"] for point in self.ranges(DATABASE, "--points")][-4:]
        self.assertGreater(len(points), 2)
        with as_root():
            for moment in points:
                self.assertEqual(rows_without_files(self.restored_tree("--timestamp", moment)), [])
        node.start()
        self.assertEqual(rows_without_files(node.mount), [])

    def test_changes_during_an_outage_keep_their_times(self):
        node = self.backed_up()
        shell(node, "echo old >changed; echo old >removed")
        self.sync(node)
        with as_root():
            os.rename(self.directory, self.directory + ".away")
            write(self.directory, b"")
        write(node.path("early"), b"")
        moment, expected = now(), tree(node.mount)
        time.sleep(0.5)
        shell(node, "echo new >changed; rm removed")
        with as_root():
            os.unlink(self.directory)
            os.rename(self.directory + ".away", self.directory)
        self.sync(node)
        self.assertEqual(tree(self.restored_tree("--timestamp", moment)), expected)

    def test_recovery_takes_a_damaged_file_from_another_store_or_reports_it(self):
        node = self.backed_up(extra=[*FAST, "--backup", f"file://{self.root}/second"])
        write(node.path("a"), PACKED)
        self.sync(node)
        for store, expected in ((self.directory, PACKED), (self.root + "/second", None)):
            self.wipe(node)
            with as_root():
                shutil.rmtree(store + "/.sluice-files/packs")
            node.start()
            self.assertEqual((read(node.path("a")), "a" in self.problems(node)), (expected, expected is None))

    def test_history_shows_no_content_that_was_private(self):
        node = self.backed_up()
        shell(node, "echo secret >a; chmod 600 a; mkdir -m 700 d; echo secret >d/b; echo public >c")
        self.sync(node)
        moment = now()
        shell(node, "chmod 644 a; chmod 755 d")
        with as_user(OTHER_USER):
            self.assertEqual(read(node.path(f".history/{moment}/c")), b"public\n")
            for name in ("a", "d/b"):
                self.assertRaises(PermissionError, read, node.path(f".history/{moment}/{name}"))

    def test_existing_files_need_force(self):
        node = self.backed_up()
        shell(node, "echo 1 >a; echo 2 >b")
        self.sync(node)
        directory = self.restored_tree()
        with as_root():
            write(directory + "/a", b"mine")
        self.assertIn("a was not restored", self.sluice("restore", "--all", "-o", directory, self.url(), code=1)[1])
        self.sluice("restore", "--all", "--force", "-o", directory, self.url())
        self.assertEqual(tree(directory), tree(node.mount))

    def test_candidate_takes_the_files_with_the_commits(self):
        primary, replica = self.elected_pair(["--backup", self.url(), *FAST], ttl="3s")
        self.create([primary, replica])
        wait_until(lambda: len(members(primary)) == 2, 20, "both nodes are members")
        replica.stop()
        uploads = self.uploads(primary)
        uploads.wait(10)
        self.assertEqual(uploads.stop(), [])
        self.sync(primary)
        primary.kill()
        primary.detach_dead()
        replica.start()
        wait_until(lambda: replica.request("POST", "/v1/promote?force=1")[0] == 200 or replica.is_primary(), 30, replica.log_tail)
        replica.wait_primary()
        self.assertEqual(query(replica.path(DATABASE), "SELECT count(*) FROM uploads"), [(uploads.done,)])
        self.assertEqual(rows_without_files(replica.mount), [])
        primary.start()
        wait_same_tree(replica, primary)


class Storage(FilesBackupCase):
    def test_content_is_stored_once_and_expires(self):
        node = self.backed_up(extra=["--backup-interval", "1h", "--backup-retention", "1s"])
        content = os.urandom(2 * MB)
        for name in ("a", "copy"):
            write(node.path(name), content)
        for number in range(100):
            write(node.path(f"small{number}"), b"%d" % number)
        self.sync(node)
        write(node.path("a"), b"more", "ab")
        os.rename(node.path("copy"), node.path("moved"))
        self.sync(node)
        self.assertLess(self.pack_bytes(), 2 * MB + 1000)
        self.assertLess(len(self.packs()), 20)
        shell(node, "rm a moved")
        self.sync(node)
        wait_until(lambda: self.pack_bytes() < 1000, 30, node.log_tail, interval=0.1)
        self.assertEqual(tree(self.restored_tree()), tree(node.mount))

    def test_verify_finds_and_repairs_damage(self):
        node = self.backed_up()
        write(node.path("a"), PACKED)
        self.assertIn("(files): restores to", self.sluice("backup", "verify", "--url", node.url)[0])
        with as_root():
            write(self.packs()[0], b"X", "r+b")
        self.restored_tree(code=1)
        self.assertIn("FAILED: a:", self.sluice("backup", "verify", self.url(), code=1)[0])
        self.assertIn("FAILED: a:", self.sluice("backup", "verify", "--url", node.url, code=1)[0])
        self.sluice("backup", "verify", "--url", node.url)
        self.assertEqual(read(self.restored_tree() + "/a"), PACKED)

    def test_other_cluster_does_not_replace_the_files(self):
        first = self.backed_up()
        write(first.path("a"), b"first")
        first.stop()
        second = self.node("second")
        write(second.path("b"), b"second")
        second.stop()
        second.extra += ["--backup", self.url(), *FAST]
        second.start()
        self.assertIn("has files that this node lacks, such as a", self.sync(second, code=1))
        self.assertEqual(os.listdir(self.restored_tree()), ["a"])
        self.sluice("backup", "take-over", "--url", second.url)
        self.assertEqual(os.listdir(self.restored_tree()), ["b"])
