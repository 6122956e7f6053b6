"""Tests decision 0030: the backup has the ordinary files, and no restore point has a row without its file (I18)."""

import contextlib
import glob
import itertools
import os
import shutil
import sqlite3
import subprocess
import time

from backup_case import FAST, BackupCase, add_rows, now, retention
from cases import BINARY, FORWARD, OTHER_USER, as_root, as_user, count, settle, settled_position, wait_until
from files_test import MB, SCRIPT, FilesCase, assert_content, assert_same_tree, discarded, read, rows_without_files, shell, tree, wait_content, write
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


class Contents(FilesBackupCase):
    """Tests decision 0049: a closed file keeps its bytes on every node and in the backup, whatever they are."""

    def setUp(self):
        super().setUp()
        self.whole = read(self.database_file("whole.db", 500))
        in_wal_mode = read(self.database_file("wal.db", 500, journal_mode="wal"))
        self.odd = {"header": self.whole[:16] + os.urandom(5000), "magic": self.whole[:16], "short": self.whole[:10_000],
                    "pages": self.whole[:8192], "short-in-wal-mode": in_wal_mode[:8192], "longer": self.whole + b"more",
                    "extra-page": self.whole + os.urandom(4096), "other-engine": self.whole[:18] + b"\xff\xff" + self.whole[20:],
                    "random": os.urandom(8192), "zeros": bytes(4096), "text": b"text"}

    def start(self, *extra):
        self.primary = self.backed_up(extra=[*FAST, *extra])
        self.replica = self.node("replica", self.primary, [flag for flag in extra if flag in FORWARD])
        self.replica.wait_ready()

    def expect(self, files):
        for name, content in files.items():
            wait_content(self.replica, name, content)
        self.sluice("backup", "verify", "--url", self.primary.url)
        restored = self.restored_tree()
        with as_root():
            self.assertEqual([name for name, content in files.items() if read(os.path.join(restored, name)) != content], [])
        self.assertEqual([one for one in self.primary.status()["databases"] if "not_replicated" in one], [])
        self.assertEqual(discarded(self.replica), {})

    def restart(self):
        for node in (self.primary, self.replica):
            node.stop()
        for node in (self.primary, self.replica):
            node.start()
        self.replica.wait_ready()

    def test_new_files_on_either_node_and_after_a_restart(self):
        self.start(*FORWARD)
        files = {}
        for node in (self.primary, self.replica):
            for name, content in {**self.odd, "whole": self.whole}.items():
                for path, mode in ((f"{node.name}-{name}.db", "wb"), (f"{node.name}-{name}", "w+b")):
                    write(node.path(path), content, mode)
                    files[path] = content
        self.expect(files)
        self.restart()
        self.expect(files)

    def replace_databases(self, node, ways):
        files = {f"{way}-{name}": content for way in ways for name, content in self.odd.items()}
        for name in files:
            write(self.primary.path(name), self.whole)
        for name, content in files.items():
            settled_position(self.primary, self.replica, name)
            path = node.path(name)
            if name.startswith("unlink"):
                os.unlink(path)
            if name.startswith(("rename", "local")):
                temporary = node.path("new.tmp" if name.startswith("local") else "new")
                write(temporary, content)
                os.rename(temporary, path)
            else:
                write(path, content, "w+b" if "+" in name else "wb")
        return files

    def test_files_replace_databases(self):
        self.start("--local", "*.tmp")
        files = self.replace_databases(self.primary, ("truncate", "truncate+", "unlink", "unlink+", "rename", "local"))
        self.expect(files)
        self.restart()
        self.expect(files)

    def test_files_replace_databases_with_a_quorum(self):
        self.start(*FORWARD, "--sync", "2", "--local", "*.tmp")
        self.expect(self.replace_databases(self.primary, ("truncate", "truncate+", "unlink+", "local")))

    def test_files_of_a_replica_replace_databases(self):
        self.start(*FORWARD)
        self.expect(self.replace_databases(self.replica, ("unlink", "rename")))

    def test_files_under_former_names_of_databases_change_across_handoffs_and_crashes(self):
        self.primary, self.replica = self.elected_pair()
        files = self.replace_databases(self.replica, ("unlink",))
        for event in (lambda: None, self.replica.promote, self.primary.promote, self.crash_replica):
            event()
            nodes = (self.primary, self.replica)
            leader = next(node for node in nodes if node.is_primary())
            for name in files:
                files[name] += b"!"
                write(leader.path(name), b"!", "ab")
            for node, (name, content) in itertools.product(nodes, files.items()):
                wait_content(node, name, content)
        shell(self.primary, "rm *")
        settle(self.primary, self.replica)
        self.assertFalse(os.listdir(self.replica.mount))
        self.assertEqual([node.list_data("lost+found") for node in nodes], [[], []])

    def crash_replica(self):
        self.replica.kill()
        self.replica.start()

    def test_resumed_upload_becomes_a_database_only_while_it_is_one(self):
        self.start()
        path, sent = self.primary.path("map.gpkg"), b""
        for piece in (self.whole[:10], self.whole[10:8192], self.whole[8192:], b"more"):
            write(path, piece, "ab")
            sent += piece
            self.expect({"map.gpkg": sent})
            self.assertEqual(self.primary.position("map.gpkg") != "", sent == self.whole)
            self.restart()

    def test_sqlite_changes_no_file_by_reading_it(self):
        self.start()
        for name, content in self.odd.items():
            write(self.primary.path(name), content)
            with contextlib.suppress(sqlite3.Error):
                count(self.primary.path(name))
        self.expect(self.odd)
        for name in self.odd:
            write(self.primary.path(name), b"!", "ab")
        self.expect({name: content + b"!" for name, content in self.odd.items()})

    def test_commit_makes_a_file_a_database(self):
        self.start("--sync", "2")
        for mode in ("delete", "wal"):
            write(self.primary.path(mode), read(self.database_file(mode, journal_mode=mode)) + bytes(8192))
            add_rows(self.primary.path(mode), 1, mode)
            settled_position(self.primary, self.replica, mode)
            self.assertEqual(count(self.replica.path(mode)), 101)

    def test_replica_keeps_a_file_until_its_database_arrives(self):
        primary, replica = self.pair()
        content = read(self.database_file("large.db", 20_000))
        write(primary.path("upload"), content[:-1])
        assert_content(primary, replica, "upload", content[:-1])
        write(primary.path("upload"), content[-1:], "ab")
        wait_until(lambda: self.assertIsNotNone(read(replica.path("upload"))) or replica.position("upload"), 20, "the database", 0.001)
        wait_content(replica, "upload", content)
        self.assertEqual(replica.list_data("lost+found"), [])

    def test_close_of_a_whole_database_waits_for_the_quorum(self):
        self.start("--sync", "2")
        other = self.database_file("other.db", 7)
        for name, content in (("new", self.whole), ("replaced", self.whole), ("replaced", read(other))):
            write(self.primary.path(name), content)
        self.primary.kill()
        wait_content(self.replica, "new", self.whole)
        wait_content(self.replica, "replaced", read(other))

    def test_damaged_upload_fails_no_verification(self):
        self.start()
        damaged = self.whole[:4096] + os.urandom(len(self.whole) - 4096)
        write(self.primary.path("new"), damaged)
        os.rename(self.primary.path("new"), self.primary.path("a.sqlite"))
        self.expect({"a.sqlite": damaged})
        self.assertIn("since it was copied in", self.sluice("backup", "verify", self.url())[0])

    def test_every_content_leaves_local_by_a_rename(self):
        self.start("--local", "*.tmp")
        files = {name + ".db": content for name, content in {**self.odd, "whole": self.whole}.items()}
        for name, content in files.items():
            write(self.primary.path("new.tmp"), content)
            os.rename(self.primary.path("new.tmp"), self.primary.path(name))
        self.expect(files)
        settled_position(self.primary, self.replica, "whole.db")

    def test_journal_beside_an_empty_file_is_a_file(self):
        self.start()
        files = {"work": b"", "work-journal": b"Dear diary", "work-wal": b""}
        for name, content in files.items():
            write(self.primary.path(name), content)
        self.expect(files)
        self.restart()
        write(self.primary.path("work"), b"text")
        self.expect({**files, "work": b"text"})


class Restore(FilesBackupCase):
    def test_directories_and_databases_keep_their_times(self):
        node = self.backed_up()
        shell(node, "mkdir -p a/b empty; echo text >a/b/file")
        add_rows(node.path("a/app.db"))
        self.sync(node)
        times = {"a/app.db": 10**18 + 1, "a/b/file": -10**17 - 1, "a/b": -10**17, "a": 2 * 10**17, "empty": 3 * 10**17}
        for name, time_ns in times.items():
            os.utime(node.path(name), ns=(time_ns, time_ns))
        self.sync(node)
        restored = self.restored_tree()
        with as_root():
            self.assertEqual({name: os.stat(os.path.join(restored, name)).st_mtime_ns for name in times}, times)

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

    def test_time_during_an_outage_has_no_later_change(self):
        node = self.backed_up()
        shell(node, "echo old >changed; echo old >removed")
        self.sync(node)
        expected = tree(node.mount)
        with as_root():
            os.rename(self.directory, self.directory + ".away")
            write(self.directory, b"")
        write(node.path("early"), b"")
        moment = now()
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
        for stores, expected in (([self.directory], PACKED), ([self.directory, self.root + "/second"], None)):
            self.sync(node)  # ends the repair of the first store, which the node begins by itself
            self.wipe(node)
            with as_root():
                for store in stores:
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

    def test_owner_that_cannot_be_set_fails_the_restore_but_leaves_the_content(self):
        node = self.backed_up()
        shell(node, "echo 1 >a")
        self.sync(node)
        directory = os.path.join(self.root, "restored")
        with as_root():
            os.mkdir(directory)
            write(directory + "/other", b"")  # so that the directory itself keeps its owner
            done = subprocess.run(["setpriv", "--bounding-set=-chown", BINARY, "restore", "--all", "-o", directory, self.url()],
                                  capture_output=True, text=True, timeout=60, check=False)
            self.assertEqual((done.returncode, read(directory + "/a")), (1, b"1\n"), done.stderr)
        self.assertIn("a: its content is restored, but not its owner", done.stderr)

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
        assert_same_tree(replica, primary)


class Storage(FilesBackupCase):
    def test_content_is_stored_once_and_expires(self):
        node = self.backed_up(extra=["--backup-interval", "1h", *retention("1s")])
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
        second.await_refusal("accepts no writes")
        self.assertEqual(os.listdir(self.restored_tree()), ["a"])
        self.sluice("repair", "backup", "--url", second.url)
        self.assertEqual(os.listdir(self.restored_tree()), ["b"])
