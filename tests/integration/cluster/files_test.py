"""Tests decision 0030: ordinary files are replicated, and arrive before the commits that follow them (I18)."""

import concurrent.futures
import contextlib
import ctypes
import errno
import glob
import hashlib
import itertools
import os
import select
import shutil
import signal
import socket
import sqlite3
import stat
import struct
import subprocess
import sys
import threading
import time
import traceback

from cases import FORWARD, as_root, connect, count, fill, settle, settled_position, wait_until
from forwarding_test import DATABASE, ForwardingCase, in_parallel, query
from loop_disk import LoopDisk
from nodes import detach, fill_disk, small_disk
from proxy import Proxy

MB = 1 << 20


def write(path, content, mode="wb"):
    with open(path, mode) as file:
        file.write(content)


def read(path):
    try:
        with open(path, "rb") as file:
            return file.read()
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return None


def tree(root):
    """Maps each path below `root` to its type, mode and owner, and for a file to its time and digest."""
    found = {}
    for directory, directories, files in os.walk(root):
        for path in (os.path.join(directory, name) for name in directories + files if ".db" not in name):
            with contextlib.suppress(FileNotFoundError):
                info = os.lstat(path)
                more = (info.st_mtime_ns, hashlib.sha256(read(path) or b"").hexdigest()) if stat.S_ISREG(info.st_mode) else ()
                found[os.path.relpath(path, root)] = (stat.filemode(info.st_mode), info.st_uid, *more)
    return found


def assert_content(primary, node, name, content):
    settle(primary, node)
    found = read(node.path(name))
    assert found == content, f"after the barrier, {node.name} has {repr(found)[:100]} in {name}\n{node.log_tail()}"


def wait_content(node, name, content):
    """For a change that must arrive without a barrier, which would publish it, and for one whose primary cannot give a barrier."""
    wait_until(lambda: read(node.path(name)) == content, 20, lambda: f"{name} has not reached {node.name}\n{node.log_tail()}")


def assert_same_tree(first, *others):
    """One of the nodes must be the primary."""
    settle(first, *others)
    wanted = tree(first.mount)
    for other in others:
        found = tree(other.mount)
        assert found == wanted, f"after the barrier, {other.name} differs in {set(found.items()) ^ set(wanted.items())}"


def shell(node, script):
    subprocess.run(["sh", "-pec", script], cwd=node.mount, check=True, timeout=120, stdout=subprocess.DEVNULL)


@as_root()
def discarded(node):
    """The contents in lost+found, by path."""
    paths = glob.glob(os.path.join(node.data, "lost+found/files/*/**"), recursive=True)
    return {path.split("/files/")[1].split("/", 1)[1]: read(path) for path in paths if os.path.isfile(path)}


class Uploads:
    """Writes a file and then commits its digest, again and again, as an application stores uploads."""

    def __init__(self, node, name="u"):
        self.errors = []
        self.done = 0
        self._stop = threading.Event()
        os.makedirs(node.path("uploads"), exist_ok=True)
        query(node.path(DATABASE), "CREATE TABLE IF NOT EXISTS uploads(name, digest)")
        self._thread = threading.Thread(target=self._run, args=(node, name))
        self._thread.start()

    def _run(self, node, name):
        try:
            with contextlib.closing(connect(node.path(DATABASE), timeout=30)) as db:
                while not self._stop.is_set():
                    path, content = f"uploads/{name}{self.done}", os.urandom(self.done % 7 * 30_000)
                    write(node.path(path + ".tmp"), content)
                    os.rename(node.path(path + ".tmp"), node.path(path))
                    db.execute("INSERT INTO uploads VALUES(?, ?)", (path, hashlib.sha256(content).hexdigest()))
                    self.done += 1
                    time.sleep(0.002)
        except (OSError, sqlite3.Error):
            self.errors.append(traceback.format_exc())

    def wait(self, more):
        goal = self.done + more
        wait_until(lambda: self.done >= goal or self.errors, 60, "the uploads continue")
        assert not self.errors, "".join(self.errors)

    def stop(self):
        self._stop.set()
        self._thread.join()
        return self.errors


def rows_without_files(directory, last=-1):
    rows = query(os.path.join(directory, DATABASE), f"SELECT name, digest FROM uploads ORDER BY rowid DESC LIMIT {last}")
    contents = ((name, digest, read(os.path.join(directory, name))) for name, digest in rows)
    return [name for name, digest, content in contents if content is None or hashlib.sha256(content).hexdigest() != digest]


class FilesCase(ForwardingCase):
    def linked_pair(self, extra=()):
        """Returns (primary, link, replica). The link counts and limits the bytes."""
        primary = self.node("primary", extra=extra)
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=[*extra, "--primary-url", f"http://127.0.0.1:{link.port}"])
        replica.wait_ready()
        return primary, link, replica

    def expect_error(self, number, function, *arguments):
        with self.assertRaises(OSError) as caught:
            function(*arguments)
        self.assertEqual(caught.exception.errno, number)

    def uploads(self, node, name="u"):
        uploads = Uploads(node, name)
        self.addCleanup(uploads.stop)
        return uploads

    @staticmethod
    def problems(node):
        return {problem["path"]: problem["reason"] for problem in node.status()["files"]["problems"]}

    @staticmethod
    def bytes_sent(primary):
        """The status has the count as of the last heartbeat."""
        time.sleep(1.1)
        return sum(replica["bytes_sent"] for replica in primary.status()["replicas"])


SCRIPT = """mkdir -p d/e empty; echo one >d/a; : >d/nothing; head -c 3000000 /dev/urandom >d/e/large; ln d/a d/hard; ln -s a d/soft
    chmod 640 d/a; touch -d 2020-01-02 d/e/large; printf 'one\\ntwo\\n' >d/hard; echo new >d/tmp; mv d/tmp d/nothing; cp -p d/a copy
    mv d/e moved; truncate -s 1000 sparse; echo x >swap; mv swap gone; rm gone; mkdir gone; echo y >gone/y; rm -r gone; echo z >gone"""


class Replication(FilesCase):
    def test_tree_reaches_present_new_and_chained_replicas(self):
        primary, replica = self.pair()
        shell(primary, SCRIPT)
        chained = self.node("chained", replica)
        assert_same_tree(primary, replica, chained)
        self.assertEqual(read(chained.path("d/a")), b"one\ntwo\n")
        self.assertTrue(os.path.samefile(replica.path("d/a"), replica.path("d/hard")))
        shell(primary, "echo three >d/hard; mv d other; rm copy")
        assert_same_tree(primary, replica, chained)
        self.assertEqual((discarded(replica), self.problems(replica)), ({}, {}))

    def test_file_that_gets_the_inode_number_of_an_appended_one_has_its_own_size(self):
        primary, replica = self.pair()
        for _ in range(3):
            for content, mode, expected in ((b"1", "wb", b"1"), (b"2345", "ab", b"12345"), (b"ab", "wb", b"ab"), (b"xyz", "wb", b"xyz")):
                write(primary.path("a"), content, mode)
                wait_content(replica, "a", expected)

    def test_replica_without_forwarding_refuses_changes(self):
        primary, replica = self.pair()
        write(primary.path("a"), b"text")
        assert_content(primary, replica, "a", b"text")
        path = replica.path("a")
        for change in [(write, path, b"x"), (write, path, b"x", "ab"), (write, replica.path("new"), b"x"), (os.unlink, path),
                       (os.rename, path, path + "2"), (os.link, path, path + "2"), (os.chmod, path, 0o600), (os.truncate, path, 1),
                       (os.utime, path, (1, 1))]:
            self.expect_error(errno.EROFS, *change)
        self.assertEqual(tree(replica.mount), tree(primary.mount))

    def test_readers_see_whole_versions(self):
        primary, replica = self.pair()
        write(primary.path("a"), bytes(300_000))
        assert_content(primary, replica, "a", bytes(300_000))
        with open(replica.path("a"), "rb") as early:
            def overwrite():
                for number in range(1, 200):
                    write(primary.path("a"), bytes([number]) * (300_000 + number), "r+b" if number % 2 else "wb")
            writer = threading.Thread(target=overwrite)
            writer.start()
            self.addCleanup(writer.join)
            while (content := read(replica.path("a")))[0] != 199:
                self.assertEqual(content, content[:1] * (300_000 + content[0]))
                self.assertTrue(writer.is_alive() or read(primary.path("a"))[0] == 199)
            self.assertEqual(early.read(), bytes(300_000))

    def test_open_log_is_published_and_followed(self):
        primary, replica = self.pair()
        with open(primary.path("log"), "ab", 0) as log:
            log.write(b"first\n")
            wait_content(replica, "log", b"first\n")
            with open(replica.path("log"), "rb", 0) as follower:
                self.assertEqual(follower.read(), b"first\n")
                log.write(b"second\n")
                wait_content(replica, "log", b"first\nsecond\n")
                self.assertEqual(follower.read(), b"second\n")

    def test_content_is_sent_once(self):
        primary, replica = self.pair()
        os.mkdir(primary.path("d"))
        write(primary.path("d/a"), os.urandom(4 * MB))
        for number in range(400):
            write(primary.path(f"small{number}"), os.urandom(100))
        assert_same_tree(primary, replica)
        before = self.bytes_sent(primary)
        shell(primary, "echo more >>d/a; mv d/a d/b; mv d e; ln e/b c; chmod 600 c; touch c")
        assert_same_tree(primary, replica)
        self.assertLess(self.bytes_sent(primary) - before, 20_000)
        replica.stop()
        shell(primary, "echo more >>c; mv c f; rm small1")
        replica.start()
        assert_same_tree(primary, replica)
        self.assertLess(self.bytes_sent(primary), 20_000)  # the whole manifest has 45,000 bytes

    def test_inotify_reports_changes(self):
        primary, replica = self.pair()
        libc = ctypes.CDLL(None)
        watcher = libc.inotify_init()
        self.addCleanup(os.close, watcher)
        self.assertGreater(libc.inotify_add_watch(watcher, replica.mount.encode(), 2), 0)  # IN_MODIFY

        def wait_event(name):
            while select.select([watcher], [], [], 20)[0]:
                event = os.read(watcher, 4096)
                if event[16:16 + struct.unpack_from("I", event, 12)[0]].rstrip(b"\0") == name:
                    return
            self.fail(f"no event for {name}")
        write(primary.path("a"), b"one")
        wait_event(b"a")
        assert_same_tree(primary, replica)
        os.unlink(primary.path("a"))
        wait_event(b"")

    def test_file_becomes_a_database_and_back(self):
        primary, replica = self.pair()
        write(primary.path("x"), b"text")
        assert_content(primary, replica, "x", b"text")
        shutil.copyfile(self.database_file("source.db"), primary.path("x"))
        settled_position(primary, replica, "x")
        self.assertEqual(count(replica.path("x")), 100)
        write(primary.path("new"), b"text again")
        os.rename(primary.path("new"), primary.path("x"))
        assert_content(primary, replica, "x", b"text again")
        write(primary.path("x"), b" and more", "ab")
        assert_content(primary, replica, "x", b"text again and more")
        self.assertEqual(discarded(replica), {})

    def test_file_that_replaces_a_database_survives_the_primary(self):
        primary, replica = self.pair()
        shutil.copyfile(self.database_file("source.db"), primary.path("x.db"))
        settled_position(primary, replica, "x.db")
        write(primary.path("new"), b"text")
        assert_content(primary, replica, "new", b"text")
        os.rename(primary.path("new"), primary.path("x.db"))
        write(primary.path("later"), b"later")
        assert_content(primary, replica, "later", b"later")
        wait_until(lambda: not replica.position("x.db"), 10, "the deletion of the database")
        primary.kill()
        wait_content(replica, "x.db", b"text")

    def test_append_to_a_damaged_file_destroys_no_copy(self):
        primary, replica = self.pair()
        write(primary.path("a"), b"good")
        assert_content(primary, replica, "a", b"good")
        with as_root():
            write(os.path.join(primary.data, "fs/a"), b"b", "r+b")
        write(primary.path("a"), b"!", "ab")
        assert_content(primary, replica, "a", b"bood!")
        self.assertEqual(discarded(replica), {"a": b"good"})

    def test_damage_to_a_stopped_primary_destroys_no_copy(self):
        primary, replica = self.pair()
        shell(primary, "mkdir d; echo 1 >d/removed; echo 2 >changed; echo 3 >grown")
        assert_same_tree(primary, replica)
        primary.stop()
        time.sleep(0.02)  # file times advance in steps of up to 10 ms
        with as_root():
            shutil.rmtree(os.path.join(primary.data, "fs/d"))
            write(os.path.join(primary.data, "fs/changed"), b"")
            for name in ("grown", "new"):
                write(os.path.join(primary.data, "fs", name), b"more", "ab")
        primary.start()
        wait_content(replica, "new", b"more")
        wait_content(replica, "grown", b"3\nmore")
        wait_content(replica, "changed", b"")
        self.assertEqual((read(replica.path("d/removed")), list(self.problems(primary))), (b"1\n", ["d/removed"]))
        self.assertEqual(discarded(replica), {"changed": b"2\n"})
        shell(primary, ": >d/removed; rm d/removed")
        assert_same_tree(primary, replica)
        self.assertEqual(self.problems(primary), {})

    def test_report_of_a_missing_file_ends_with_its_directory(self):
        primary = self.node("primary")
        shell(primary, "mkdir renamed removed kept; for d in *; do echo 1 >$d/file; done")
        primary.stop()
        with as_root():
            for name in "renamed", "removed", "kept":
                os.unlink(os.path.join(primary.data, "fs", name, "file"))
        primary.start()
        self.assertEqual(len(self.problems(primary)), 3)
        shell(primary, "mv renamed other; rmdir removed")
        self.assertEqual(list(self.problems(primary)), ["kept/file"])


class Order(FilesCase):
    def test_late_database_does_not_stay_in_the_empty_file_that_has_replaced_it(self):
        primary, link, replica = self.linked_pair()
        link.stall()
        write(primary.path("upload"), b"the primary merges all updates of the manifest until the replica has this file")
        shell(primary, "sqlite3 name 'CREATE TABLE t(x)'; cat name-pos >/dev/null; rm name; touch name")
        link.heal()
        wait_until(lambda: ("name", 0, True) in [(one["name"], one["pages"], int(one["txid"], 16) > 1) for one in replica.status()["databases"]],
                   30, "the replica has logged the deletion")
        assert_same_tree(primary, replica)

    def test_stat_gets_no_stale_handle_while_a_file_replaces_a_database(self):
        primary, link, replica = self.linked_pair()
        for name in map(str, range(40)):
            link.stall()
            write(primary.path("upload"), name.encode())
            shell(primary, f"sqlite3 {name} 'CREATE TABLE t(x)'; cat {name}-pos >/dev/null; rm {name}; touch {name}")
            link.heal()
            end = time.monotonic() + 0.2
            while time.monotonic() < end:
                with contextlib.suppress(FileNotFoundError):
                    os.lstat(replica.path(name))
                with contextlib.suppress(OSError):  # a database's readers do get ESTALE
                    read(replica.path(name))

    def test_file_takes_the_name_of_a_database_that_the_replica_is_still_renaming(self):
        primary, _, replica = self.linked_pair()
        for stem in map(str, range(24)):
            with contextlib.closing(connect(primary.path(stem + ".db"))) as db:
                fill(db, 1)
            write(primary.path(stem + ".txt"), stem.encode())
        assert_content(primary, replica, "23.txt", b"23")
        for stem in map(str, range(24)):
            for source, target in ((".db", ".old"), (".txt", ".db"), (".old", ".txt")):
                os.rename(primary.path(stem + source), primary.path(stem + target))
        for stem in map(str, range(24)):
            settled_position(primary, replica, stem + ".txt")
            wait_content(replica, stem + ".db", stem.encode())
        self.assertNotIn("cannot store", replica.log_tail(500))

    def test_row_never_arrives_before_its_file(self):
        primary, link, replica = self.linked_pair()
        self.create([primary, replica])
        uploads = self.uploads(primary)
        settle(primary, replica)
        self.assertTrue(query(replica.path(DATABASE), "SELECT 1 FROM sqlite_master WHERE name = 'uploads'"))
        for disturb in (link.cut, link.heal, replica.kill, lambda: (replica.detach_dead(), replica.start())):
            disturb()
            goal = uploads.done + 60
            while uploads.done < goal and not uploads.errors:
                if replica.alive():
                    self.assertEqual(rows_without_files(replica.mount, 5), [])
        self.assertEqual(uploads.stop(), [])
        settled_position(primary, replica, DATABASE)
        self.assertEqual(rows_without_files(replica.mount), [])

    def test_interrupted_transfer_resumes(self):
        primary, link, replica = self.linked_pair()
        self.create([primary, replica])
        link.cut()
        content = os.urandom(24 * MB)
        write(primary.path("large"), content)
        query(primary.path(DATABASE), "DELETE FROM t")
        link.bytes_per_s = 4 * MB
        link.heal()
        wait_until(lambda: link.forwarded > 6 * MB, 30, "the transfer is running")
        link.cut()
        self.assertEqual((read(replica.path("large")), count(replica.path(DATABASE))), (None, 100))
        link.bytes_per_s = None
        link.heal()
        wait_until(lambda: count(replica.path(DATABASE)) == 0, 30, "the later commit arrives")
        self.assertEqual(read(replica.path("large")), content)
        self.assertLess(self.bytes_sent(primary), 20 * MB)  # of the second connection

    def test_fsync_and_close_wait_for_the_quorum(self):
        primary, link, replica = self.linked_pair(["--sync", "2", "--sync-timeout", "1s"])
        with open(primary.path("a"), "wb", 0) as file:
            link.bytes_per_s = 2 * MB
            file.write(bytes(5 * MB))  # takes longer than the timeout
            os.fsync(file.fileno())
            self.assertEqual(read(replica.path("a")), bytes(5 * MB))
            link.cut()
            file.write(b"more")
            self.expect_error(errno.EIO, os.fsync, file.fileno())
            self.expect_error(errno.EIO, file.close)
        self.expect_error(errno.EIO, write, primary.path("b"), b"text")

    def test_close_of_every_descriptor_waits_for_the_quorum(self):
        """A shell's redirection or a child process closes one descriptor and ignores the result."""
        flags = [*FORWARD, "--sync", "3", "--sync-timeout", "1s"]
        primary, link, _ = self.linked_pair(flags)
        writer = self.node("writer", primary, flags)
        writer.wait_ready()
        for node in (primary, writer):
            with open(node.path(node.name), "wb", 0) as file, concurrent.futures.ThreadPoolExecutor(1) as pool:
                link.cut()
                file.write(b"text")
                first = pool.submit(os.close, os.dup(file.fileno()))
                wait_content(writer if node is primary else primary, node.name, b"text")
                self.expect_error(errno.EIO, os.close, os.dup(file.fileno()))  # during the first close
                self.expect_error(errno.EIO, first.result)
                self.expect_error(errno.EIO, os.close, os.dup(file.fileno()))  # after it has failed
                link.heal()
                wait_until(lambda: len(primary.status()["replicas"]) == 2, 20, primary.log_tail)

    def test_rename_that_a_crashed_replica_had_not_recorded_is_no_loss(self):
        primary, replica = self.pair()
        files = {"empty": b"", "upload": b"content"}
        for name, content in files.items():
            write(primary.path(f"{name}.tmp"), content)
            assert_content(primary, replica, f"{name}.tmp", content)
        replica.stop()
        primary.stop()
        with as_root():
            for name in files:
                os.rename(f"{replica.data}/fs/{name}.tmp", f"{replica.data}/fs/{name}")
        replica.primary_url, primary.primary_url = None, replica.url
        replica.start()
        self.assertCountEqual(os.listdir(replica.mount), files)
        self.assertNotIn("it is missing", replica.log_tail(100))
        primary.start()
        for name, content in files.items():
            wait_content(primary, name, content)
        wait_until(lambda: sorted(os.listdir(primary.mount)) == sorted(files), 30, "the old names go")

    def test_new_epoch_with_an_open_file_is_no_refusal_of_the_primary(self):
        """The replica summarizes a large manifest in its greeting. The new epoch then changes the open file's entry."""
        primary, replica = self.pair()
        shell(primary, "seq -f %0200g 100 | xargs touch")
        log = os.open(primary.path("log"), os.O_CREAT | os.O_WRONLY | os.O_APPEND)
        os.write(log, b"line")
        wait_content(replica, "log", b"line")
        primary.kill()
        with contextlib.suppress(OSError):
            os.close(log)
        primary.detach_dead()
        primary.start()
        write(primary.path("later"), b"text")
        assert_content(primary, replica, "later", b"text")
        self.assertNotIn("rejoin --force", replica.log_tail(100))

    def check_close_on_a_former_primary(self, extra):
        primary, replica = self.elected_pair([*extra, "--sync", "quorum", "--write-wait", "3s"], ttl="3s")
        with open(primary.path("handed-over"), "wb", 0) as file:
            file.write(b"text")
            replica.promote()
        self.assertEqual(read(replica.path("handed-over")), b"text")
        with open(replica.path("unconfirmed"), "wb", 0) as file:
            primary.kill()
            file.write(b"text")
            self.store.kill()
            wait_until(lambda: "this node is a replica now" in replica.log_tail(30), 30, replica.log_tail)
            self.expect_error(errno.EIO, file.close)

    def test_close_on_a_former_primary_needs_the_next_one(self):
        self.check_close_on_a_former_primary([])

    def test_close_on_a_former_primary_needs_the_next_one_with_forwarding(self):
        self.check_close_on_a_former_primary(FORWARD)

    def test_failover_moves_discarded_files_to_lost_and_found(self):
        primary, replica = self.elected_pair(ttl="3s")
        shell(primary, "echo 1 >kept; echo 1 >changed; echo 1 >removed")
        assert_same_tree(primary, replica)
        replica.stop()
        shell(primary, "echo 2 >changed; echo 2 >new")
        primary.kill()
        primary.detach_dead()
        replica.start()
        wait_until(lambda: replica.request("POST", "/v1/promote?force=1")[0] == 200 or replica.is_primary(), 30, replica.log_tail)
        replica.wait_primary()
        os.unlink(replica.path("removed"))
        primary.start()
        assert_same_tree(replica, primary)
        self.assertEqual(discarded(primary), {"changed": b"2\n", "new": b"2\n"})


class Faults(FilesCase):
    def test_worker_that_dies_before_it_saves_the_manifest_leaves_no_name_behind(self):
        primary = self.node("primary")
        replica = self.node("replica", primary)
        manifest = os.path.join(replica.data, "manifest")
        shell(primary, "for n in $(seq 9); do echo $n >file$n; done")
        with as_root():
            wait_until(lambda: b"file9" in (read(manifest) or b""), 20, "the replica saves the manifest")
            saved = read(manifest)
        shell(primary, "touch gone kept; ln file1 kept-link; for n in $(seq 9); do ln file$n gone$n; done")
        assert_same_tree(primary, replica)
        replica.kill_worker(signal.SIGSTOP)
        with as_root():
            write(manifest, saved)
        shell(primary, "rm gone*")
        replica.wait_worker(after=replica.kill_worker())
        assert_same_tree(primary, replica)

    def test_full_disk_stops_only_that_file(self):
        primary = self.node("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD, start=False)
        with as_root():
            small_disk(replica.data, 16)
        self.addCleanup(detach, replica.data)
        self.addCleanup(replica.close)
        replica.start()
        self.create([primary, replica])
        upload = os.open(replica.path("upload"), os.O_CREAT | os.O_WRONLY)
        filler = fill_disk(replica.data, leave=4 * MB)
        write(primary.path("large"), b"x" * 6 * MB)
        write(primary.path("small"), b"text")
        query(primary.path(DATABASE), "DELETE FROM t")
        wait_content(replica, "small", b"text")
        wait_until(lambda: count(replica.path(DATABASE)) == 0, 20, replica.log_tail)
        self.assertIn("No space", self.problems(replica)["large"])
        os.write(upload, b"content")
        os.close(upload)
        self.assertEqual(read(primary.path("upload")), b"content")
        with as_root():
            os.unlink(filler)
        wait_content(replica, "large", b"x" * 6 * MB)
        wait_until(lambda: not self.problems(replica), 20, "the report ends")

    def test_failed_disk_sends_no_row_without_its_file(self):
        self.fail_disk_after_commit(overwrite=False)

    def test_failed_disk_sends_no_row_without_its_overwritten_file(self):
        self.fail_disk_after_commit(overwrite=True)

    def fail_disk_after_commit(self, overwrite):
        data = os.path.join(self.root, "primary-data")
        with as_root():
            os.mkdir(data)
            disk = LoopDisk(data + ".img", data, 128)
            self.addCleanup(as_root()(disk.close))
            disk.format()
        primary, link, replica = self.linked_pair()
        self.addCleanup(detach, data)  # the node would otherwise be checked at its end
        self.addCleanup(primary.kill)
        self.create([primary, replica])
        with contextlib.closing(connect(primary.path(DATABASE))) as db:
            db.execute("INSERT INTO t DEFAULT VALUES")  # after this one, the primary sends deltas from its memory
            settled_position(primary, replica, DATABASE)
            rows = count(replica.path(DATABASE))
            link.stall()
            write(primary.path("upload"), os.urandom(MB))
            db.execute("INSERT INTO t DEFAULT VALUES")
            primary.position(DATABASE)
            with contextlib.suppress(OSError), open(primary.path("upload"), "r+b", buffering=0) as upload:
                with as_root():
                    disk.fail()
                if overwrite:
                    upload.write(b"too late")
            link.heal()
            cause = "a file is being overwritten" if overwrite else "upload: it cannot be read"
            wait_until(lambda: cause in primary.log_tail(), 20, primary.log_tail)
            time.sleep(2)
        self.assertEqual(count(replica.path(DATABASE)), rows)

    def test_scrub_repairs_a_replica_and_reports_on_the_primary(self):
        scrub = ["--scrub-interval", "200ms"]
        primary = self.node("primary", extra=scrub)
        replica = self.node("replica", primary, scrub)
        shell(primary, "echo good >a; echo good >b")
        assert_same_tree(primary, replica)
        with as_root():
            write(os.path.join(replica.data, "fs/a"), b"evil", "r+b")
            write(os.path.join(primary.data, "fs/b"), b"evil", "r+b")
        wait_until(lambda: discarded(replica) == {"a": b"evil\n"}, 20, replica.log_tail)
        wait_content(replica, "a", b"good\n")
        wait_until(lambda: "b" in self.problems(primary), 20, primary.log_tail)
        late = self.node("late", primary)
        wait_content(late, "a", b"good\n")
        self.assertEqual((read(late.path("b")), list(self.problems(late))), (None, ["b"]))


class Local(FilesCase):
    def test_matching_names_stay_on_their_node(self):
        flags = ["--local", "cache,*.pid", "--local", "data/sessions.db"]
        primary = self.node("primary", extra=flags)
        replica = self.node("replica", primary, flags)
        os.mkdir(primary.path("data"))
        assert_same_tree(primary, replica)
        for rows, node in enumerate((primary, replica), 1):
            shell(node, f"mkdir cache; echo {node.name} >cache/a; echo {node.name} >data/app.pid")
            with contextlib.closing(connect(node.path("data/sessions.db"))) as db, socket.socket(socket.AF_UNIX) as server:
                db.execute("PRAGMA journal_mode=wal")
                fill(db, rows)
                server.bind(node.path("socket"))
        os.rename(primary.path("cache/a"), primary.path("shared"))
        assert_content(primary, replica, "shared", b"primary\n")
        self.assertEqual([read(replica.path(name)) for name in ("cache/a", "data/app.pid")], [b"replica\n"] * 2)
        self.assertEqual([count(node.path("data/sessions.db")) for node in (primary, replica)], [1, 2])
        self.assertEqual((primary.status()["files"]["count"], primary.status()["databases"]), (1, []))

    def test_pattern_for_side_files_does_not_hide_a_first_commit(self):
        flags = ["--sync", "2", "--local", "*-journal,*-wal,*-shm"]
        primary = self.node("primary", extra=flags)
        replica = self.node("replica", primary, flags)
        replica.wait_ready()
        for name in ("new.db", "new"):
            query(primary.path(name), "CREATE TABLE t(x)")
            wait_until(lambda name=name: replica.position(name), 20, f"{name} reaches the replica")
        write(primary.path("system-journal"), b"text")
        self.assertEqual(primary.status()["files"]["count"], 0)

    def test_rename_of_a_directory_changes_no_locality_below_it(self):
        primary = self.node("primary", extra=["--local", "kept/*/tmp"])
        replica = self.node("replica", primary)
        shell(primary, "mkdir -p kept/a/tmp open/b/tmp open/c; echo local >kept/a/tmp/f; echo shared >open/b/tmp/f; echo c >open/c/f")
        self.expect_error(errno.EXDEV, os.rename, primary.path("kept/a"), primary.path("open/a"))
        self.expect_error(errno.EXDEV, os.rename, primary.path("open/b"), primary.path("kept/b"))
        self.expect_error(errno.EXDEV, os.rename, primary.path("kept"), primary.path("other"))
        os.rename(primary.path("open/c"), primary.path("kept/c"))
        os.rename(primary.path("kept/a"), primary.path("kept/d"))
        shell(primary, "mv kept/d open/d")
        assert_content(primary, replica, "open/d/tmp/f", b"local\n")
        self.assertEqual([read(replica.path(name)) for name in ("open/b/tmp/f", "kept/c/f")], [b"shared\n", b"c\n"])


class Forwarding(FilesCase):
    def test_replica_changes_the_tree(self):
        primary, one, two = self.trio(None)
        shell(one, SCRIPT)
        self.assertEqual(tree(one.mount), tree(primary.mount))
        assert_same_tree(primary, two)
        plain = os.path.join(self.root, "plain")
        os.mkdir(plain)
        subprocess.run(["sh", "-pec", SCRIPT], cwd=plain, check=True, timeout=60)
        self.assertEqual(*({path: entry[:2] for path, entry in tree(root).items()} for root in (plain, primary.mount)))
        self.assertEqual([read(primary.path(name)) for name in ("d/a", "d/nothing", "gone")], [b"one\ntwo\n", b"new\n", b"z\n"])
        self.assertEqual(os.stat(two.path("moved/large")).st_mtime, os.stat(plain + "/moved/large").st_mtime)

    def test_replica_writes_paths_as_long_as_the_manifest_allows(self):
        primary, replica, _ = self.trio(journal_mode=None)
        directory = "/".join(["d" * 250] * 8)
        os.makedirs(replica.path(directory))
        write(replica.path(directory + "/new"), b"text")
        os.rename(replica.path(directory + "/new"), replica.path(directory + "/file"))
        self.assertEqual(read(primary.path(directory + "/file")), b"text")
        inside = os.open(replica.path(directory), os.O_RDONLY)
        self.addCleanup(os.close, inside)
        with self.assertRaises(OSError) as caught:
            for depth in range(1, 10):
                os.mkdir("/".join(["e" * 250] * depth), dir_fd=inside)
        self.assertEqual(caught.exception.errno, errno.ENAMETOOLONG)

    def test_waiting_request_does_not_block_the_arrival_of_an_existing_directory(self):
        primary, link, replica = self.linked_pair(FORWARD)
        os.mkdir(replica.path("uploads"))
        with as_root():
            os.mkdir(os.path.join(replica.data, "fs", "kept"))  # as for a database whose rename is still on its way
        link.stall_target()
        os.symlink("target", primary.path("uploads/link"))  # the replica's invalidation needs the lock of `uploads`
        primary.status()
        os.mkdir(primary.path("kept"))
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            request = pool.submit(os.mkdir, replica.path("uploads/new"))
            wait_until(lambda: os.path.isdir(primary.path("uploads/new")), 30, "the primary makes the directory")
            link.heal()
            request.result()

    def test_close_fails_unless_replication_brings_the_version_back(self):
        primary, link, replica = self.linked_pair([*FORWARD, "--write-wait", "1s"])
        successor = self.node("successor", primary, FORWARD)
        file = os.open(replica.path("upload"), os.O_CREAT | os.O_WRONLY)
        wait_content(successor, "upload", b"")
        link.bytes_per_s = MB // 4
        write(primary.path("large"), os.urandom(60 * MB))  # it delays the manifest, but not the primary's answers
        assert_same_tree(primary, successor)
        successor.stop()
        link.bytes_per_s = 2 * MB

        def fail_primary():
            wait_until(lambda: read(primary.path("upload")) == b"content", 30, "the primary has the version")
            self.assertLess(len(read(replica.path("large")) or b""), 30 * MB)
            answered = link.forwarded + 12 * MB  # more than the queues hold
            wait_until(lambda: link.forwarded > answered, 60, "the answer has passed")
            link.cut()

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            failure = pool.submit(fail_primary)
            os.write(file, b"content")
            self.assertRaises(OSError, os.close, file)
            failure.result()
        # The successor lists the same empty version as the replica, so it sends no update for the file.
        primary.kill()
        successor.primary_url = None
        successor.start()
        link.target_port, link.bytes_per_s = successor.port, None
        link.heal()
        # The replica sends its version again in the background. The barrier covers only what the primary has.
        wait_content(successor, "upload", b"content")
        assert_same_tree(successor, replica)

    def test_writers_follow_renames_that_a_crashed_primary_had_not_recorded(self):
        """The primary has renamed files that look alike, and has not saved its manifest."""
        primary, link, replica = self.linked_pair(FORWARD)
        renames = {"a": "z", "b": "y", "c": "x"}
        shell(primary, "touch -d 2020-01-02 a b c")
        assert_same_tree(primary, replica)
        # Another process has them open, because each child of this one would close them, and so wait for the primary.
        program = 'a, b = (open(name, "wb", 0) for name in "ab"); input("."); a.write(b"text"); input("."); b.write(b"later"); b.close(); a.close()'
        with subprocess.Popen([sys.executable, "-c", program], cwd=replica.mount, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as writer:
            self.assertEqual(writer.stdout.read(1), b".")
            primary.stop()
            link.cut()
            with as_root():
                for old, new in renames.items():
                    os.rename(f"{primary.data}/fs/{old}", f"{primary.data}/fs/{new}")
            primary.start()
            writer.stdin.write(b"\n")
            self.assertEqual(writer.stdout.read(1), b".")
            link.heal()
            wait_until(lambda: sorted(set(os.listdir(replica.mount)) - {".primary"}) == ["x", "y", "z"], 20, replica.log_tail)
            writer.stdin.write(b"\n")
        self.assertEqual(writer.returncode, 0)
        self.assertEqual([read(primary.path(name)) for name in "xyz"], [b"", b"later", b"text"])

    def test_close_leaves_the_file_alone_that_has_taken_the_name_during_a_disconnection(self):
        primary, link, replica = self.linked_pair(FORWARD)
        with open(replica.path("log"), "ab", 0) as log:
            link.cut()
            shell(primary, "echo other >new; mv new log")
            log.write(b"text")
            link.heal()
            wait_content(replica, "log", b"other\n")
        self.assertEqual([read(node.path("log")) for node in (primary, replica)], [b"other\n"] * 2)

    def test_writer_follows_a_rename_that_arrives_during_its_close(self):
        primary, link, replica = self.linked_pair(FORWARD)
        names = [str(number) for number in range(10)]
        files = [os.open(replica.path(name), os.O_CREAT | os.O_WRONLY) for name in names]
        link.cut()
        for name, file in zip(names, files):
            os.rename(primary.path(name), primary.path(name + ".old"))
            if int(name) % 2:  # the new file arrives first, and takes the name from the writer's file
                write(primary.path(name), b"next")
                write(primary.path(name + ".old"), b"")
            os.write(file, b"text")
        with concurrent.futures.ThreadPoolExecutor(len(files)) as pool:
            closes = pool.map(os.close, files)
            link.heal()
            list(closes)
        self.assertEqual([read(primary.path(name + ".old")) for name in names], [b"text"] * len(names))
        assert_same_tree(primary, replica)

    def test_waiting_rename_sends_the_bytes_of_an_open_file_that_was_replaced_meanwhile(self):
        primary, link, replica = self.linked_pair(FORWARD)
        folders = [str(number) for number in range(10)]  # a rename locks its folder
        for folder in folders:
            os.mkdir(replica.path(folder))
        logs = [self.enterContext(open(replica.path(folder + "/log"), "wb", 0)) for folder in folders]
        link.cut()
        for folder, log in zip(folders, logs):
            write(primary.path(folder + "/log"), b"older")
            log.write(b"newer text")
        with concurrent.futures.ThreadPoolExecutor(len(folders)) as pool:
            renames = [pool.submit(os.rename, replica.path(folder + "/log"), replica.path(folder + "/log.1")) for folder in folders]
            self.assertFalse(concurrent.futures.wait(renames, 0.3).done)
            link.heal()
        for folder, log, rename in zip(folders, logs, renames):
            rename.result()
            log.close()
            self.assertEqual(read(primary.path(folder + "/log.1")), b"newer text")

    def test_new_names_of_a_file_with_unsent_writes_share_its_inode(self):
        primary, link, replica = self.linked_pair([*FORWARD, "--write-wait", "1s"])
        files = {name: self.enterContext(open(replica.path(name), "wb", 0)) for name in ("linked", "moved")}
        link.cut()
        for name, file in files.items():
            file.write(b"text")
            self.expect_error(errno.EIO, os.fsync, file.fileno())  # the replica has taken a version that the primary lacks
            os.link(primary.path(name), primary.path(name + "1"))
        os.rename(primary.path("moved"), primary.path("moved2"))
        link.heal()

        def can_forward():
            with contextlib.suppress(OSError):
                os.makedirs(replica.path("connected"), exist_ok=True)
                return True
            return False

        wait_until(can_forward, 20, replica.log_tail)
        for name, names in (("linked", ("linked", "linked1")), ("moved", ("moved1", "moved2"))):
            self.assertEqual({os.stat(replica.path(one)).st_ino for one in names}, {os.fstat(files[name].fileno()).st_ino})
            files[name].close()
            self.assertEqual([read(primary.path(one)) for one in names], [b"text"] * 2)

    def test_removed_file_stays_writable(self):
        primary, _, replica = self.linked_pair(FORWARD)
        for remover in (primary, replica):
            with open(replica.path("temporary"), "w+b", 0) as file:
                os.unlink(remover.path("temporary"))
                wait_content(replica, "temporary", None)
                file.write(b"one")
                os.fsync(file.fileno())
                file.write(b"two")
                self.assertEqual(os.pread(file.fileno(), 10, 0), b"onetwo")
        self.assertEqual(tree(primary.mount), {})

    def test_lock_files_exclude_other_nodes(self):
        """Git changes a reference in this way."""
        nodes = self.trio(None)
        write(nodes[0].path("counter"), b"0")

        def increment(node):
            for _ in range(25):
                for attempt in itertools.count():
                    self.assertLess(attempt, 10_000)
                    with contextlib.suppress(FileExistsError):
                        lock = os.open(node.path("counter.lock"), os.O_WRONLY | os.O_CREAT | os.O_EXCL)
                        break
                    time.sleep(0.001)
                os.write(lock, b"%d" % (int(read(node.path("counter"))) + 1))
                os.close(lock)
                write(node.path("history"), (read(node.path("history")) or b"") + b"x")
                os.rename(node.path("counter.lock"), node.path("counter"))
        in_parallel(increment, nodes)
        self.assertEqual((read(nodes[0].path("counter")), read(nodes[0].path("history"))), (b"75", b"x" * 75))

    def test_open_succeeds_while_another_node_creates_and_removes_the_name(self):
        def churn(node):
            for _ in range(100):
                write(node.path("a"), b"x")
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(node.path("a"))
        in_parallel(churn, self.trio(None)[:2])

    def test_write_does_not_bring_back_a_directory_whose_database_is_still_moving(self):
        primary, replica, _ = self.trio(None)
        for old, new in ((f"old{number}", f"new{number}") for number in range(5)):
            os.mkdir(primary.path(old))
            with contextlib.closing(connect(primary.path(old + "/app.db"))) as db:
                fill(db, 1)
            write(primary.path(old + "/log"), b"x")
            assert_content(primary, replica, old + "/log", b"x")
            settled_position(primary, replica, old + "/app.db")
            os.rename(primary.path(old), primary.path(new))
            with contextlib.suppress(FileNotFoundError):
                write(replica.path(old + "/log"), b"y")
            self.assertFalse(os.path.exists(primary.path(old)))

    def test_database_follows_rapid_renames_of_its_directory(self):
        primary, *replicas = self.trio(None)
        os.mkdir(primary.path("0"))
        with contextlib.closing(connect(primary.path("0/app.db"))) as db:
            fill(db, 1)
        for number in range(1, 60):
            write(primary.path(f"{number - 1}/log"), b"x", "ab")
            os.rename(primary.path(str(number - 1)), primary.path(str(number)))
        for replica in replicas:
            wait_until(lambda: glob.glob(replica.path("*/app.db")) == [replica.path("59/app.db")], 30, replica.log_tail)

    def test_replacement_reaches_every_name_of_a_file_with_hard_links(self):
        nodes = self.trio(None)
        write(nodes[0].path("a"), b"")
        os.link(nodes[0].path("a"), nodes[0].path("b"))
        assert_same_tree(*nodes)
        for number in range(30):
            node = nodes[number % 3]
            write(node.path("ab"[number % 2]), content := b"%d" % number * number)
            self.assertEqual([read(node.path(name)) for name in "ab"], [content] * 2)

    def test_permission_check_of_a_replaced_file_with_hard_links_fetches_the_last_version(self):
        """The kernel repeats an open(2) only once. If this check has caused that, the open cannot fetch the file itself."""
        primary, link, replica = self.linked_pair(FORWARD)
        write(primary.path("a"), b"1")
        os.link(primary.path("a"), primary.path("b"))
        assert_same_tree(primary, replica)
        os.stat(replica.path("b"))
        replaced = os.open(replica.path("a"), os.O_PATH)
        self.addCleanup(os.close, replaced)
        write(primary.path("a"), b"22")
        assert_content(primary, replica, "b", b"22")
        link.stall_target()
        write(primary.path("a"), b"333")
        threading.Timer(0.5, link.heal).start()
        self.expect_error(errno.ESTALE, os.fstat, replaced)
        self.assertEqual(read(replica.path("a")), b"333")

    def test_writer_fetches_the_last_version_after_a_stale_stat(self):
        primary, link, replica = self.linked_pair(FORWARD)
        os.mkdir(primary.path("uncached"))
        for name in ("uncached/a", "removed"):
            write(primary.path(name), b"old")
        assert_content(primary, replica, "removed", b"old")
        removed = os.open(replica.path("removed"), os.O_PATH)
        self.addCleanup(os.close, removed)
        os.unlink(primary.path("removed"))
        settle(primary, replica)
        self.assertTrue("removed" not in os.listdir(replica.path("")))
        link.stall_target()
        shell(primary, "mv uncached/a uncached/kept; echo newer >uncached/a")
        with contextlib.suppress(OSError):
            os.fstat(removed)
        threading.Timer(0.1, link.heal).start()
        write(replica.path("uncached/a"), b"!")
        self.assertEqual([read(primary.path("uncached/" + name)) for name in ("a", "kept")], [b"!", b"old"])

    def test_writer_leaves_a_file_alone_that_has_lost_the_name(self):
        primary, link, replica = self.linked_pair(FORWARD)
        for number, (is_linked, opens) in enumerate(itertools.product((False, True), repeat=2)):
            name = str(number)
            path = primary.path(name)
            write(path, b"old")
            if is_linked:
                os.link(path, path + ".kept")
            assert_same_tree(primary, replica)
            link.stall_target()
            os.unlink(path) if is_linked else os.rename(path, path + ".kept")
            write(path, b"new")
            threading.Timer(0.2, link.heal).start()
            write(replica.path(name), b"") if opens else os.truncate(replica.path(name), 0)
            self.assertEqual((read(path), read(path + ".kept")), (b"", b"old"))

    def test_new_time_from_a_lagging_replica_does_not_bring_back_old_content(self):
        primary, link, replica = self.linked_pair(FORWARD)
        changes = ((os.utime, b"newer"), (lambda path: os.utime(path, (7, 7)), b"newer"))
        for old, has_reader, (change, expected) in itertools.product((b"", b"older"), (False, True), changes):
            write(primary.path("a"), old)
            assert_content(primary, replica, "a", old)
            with open(replica.path("a") if has_reader else os.devnull, "rb"):
                link.stall_target()
                write(primary.path("a"), b"newer")
                healing = threading.Timer(0.1, link.heal)
                healing.start()
                change(replica.path("a"))
                healing.join()
            self.assertEqual([read(node.path("a")) for node in (primary, replica)], [expected] * 2)
        self.assertEqual([os.stat(node.path("a")).st_mtime for node in (primary, replica)], [7, 7])

    def test_close_after_a_new_time_alone_replaces_no_version(self):
        nodes = self.linked_pair(FORWARD)[::2]
        for (toucher, writer), touches_first in itertools.product(itertools.permutations(nodes), (True, False)):
            write(toucher.path("a"), b"older")
            with open(toucher.path("a"), "r+b") as file:
                if touches_first:
                    os.utime(file.fileno())
                write(writer.path("a"), b"newer")
                wait_content(toucher, "a", b"newer")
                os.utime(file.fileno())
            self.assertEqual([read(node.path("a")) for node in nodes], [b"newer"] * 2)

    def test_git_works_on_every_node(self):
        nodes = self.trio(None)
        git = "export HOME=/nonexistent; git -c user.name=a -c user.email=a@b -c core.logAllRefUpdates=false"
        shell(nodes[1], f"{git} init -q -b main repository")
        for number, node in enumerate(nodes * 2):
            assert_same_tree(*nodes)
            shell(node, f"cd repository; echo {number} >file; {git} add file; {git} commit -qm {number}; {git} gc -q")
        assert_same_tree(*nodes)
        for node in nodes:
            shell(node, f"cd repository; {git} fsck --strict; test $(git rev-list --count main) = 6")

    def test_handoffs_fail_no_upload(self):
        nodes = self.elected_trio("--sync", "quorum")
        self.create(nodes)
        uploads = [self.uploads(node, node.name) for node in nodes]
        with open(nodes[0].path("log"), "ab", 0) as log:
            for node in nodes[1:] + nodes[:1]:
                log.write(b"x")
                for one in uploads:
                    one.wait(3)
                node.promote()
                self.sluice("upgrade", "--url", node.url)
        errors = [error for one in uploads for error in one.stop()]
        self.assertFalse(errors, "".join(errors))
        assert_same_tree(*nodes)
        self.assertEqual(read(nodes[1].path("log")), b"xxx")
        self.assertEqual([(rows_without_files(node.mount), discarded(node)) for node in nodes], [([], {})] * 3)


class HotRestart(FilesCase):
    """No test starts a process while it has a file open, because the child's close would publish the file."""

    def supervised_pair(self, *extra):
        primary = self.node("primary", extra=[*FORWARD, *extra])
        replica = self.node("replica", primary, [*FORWARD, *extra])
        replica.wait_ready()
        return primary, replica

    def restart(self, node, nodes):
        """Returns once the replica has a manifest update from after the restart."""
        node.wait_worker(worker := node.kill_worker())
        write(nodes[0].path(str(worker)), b"mark")
        wait_content(nodes[1], str(worker), b"mark")

    def test_writer_keeps_its_file(self):
        nodes = primary, replica = self.supervised_pair()
        write(primary.path("old"), b"old")
        assert_content(primary, replica, "old", b"old")
        with open(replica.path("new"), "wb", 0) as new, open(replica.path("old"), "wb", 0) as old:
            for content in (b"onetwo", b"onetwo" * 2):
                for file in (new, old):
                    file.write(b"one")
                self.restart(replica, nodes)
                for file in (new, old):
                    file.write(b"two")
                    os.fchmod(file.fileno(), 0o600 + len(content))
                    self.assertEqual(read(file.name), content)
        self.assertEqual([read(node.path(name)) for node in nodes for name in ("new", "old")], [content] * 4)
        self.assertEqual(discarded(replica), {})

    def test_last_close_wins_unless_its_writes_were_synced(self):
        nodes = self.supervised_pair()
        for node, other in itertools.permutations(nodes):
            with contextlib.ExitStack() as stack:
                files = {name: stack.enter_context(open(node.path(name), "wb", 0)) for name in ("early", "late", "synced")}
                for file in files.values():
                    file.write(b"own")
                    os.fsync(file.fileno())
                for name in files:
                    write(other.path(name), b"other")
                    wait_content(node, name, b"other")
                files["early"].write(b"!")
                self.restart(node, nodes)
                files["late"].write(b"!")
            self.assertEqual([read(node.path(name)) for name in files], [b"own!", b"own!", b"other"])
            assert_same_tree(*nodes)

    def test_close_on_the_primary_waits_for_the_quorum(self):
        primary, replica = self.supervised_pair("--sync", "2", "--sync-timeout", "2s")
        with open(primary.path("kept"), "wb", 0) as kept, open(primary.path("replaced"), "wb", 0) as replaced:
            os.fsync(replaced.fileno())
            write(replica.path("replaced"), b"other")
            for file in (kept, replaced):
                file.write(b"own")
            self.addCleanup(replica.kill_worker, signal.SIGCONT)
            replica.suspend()
            primary.wait_worker(primary.kill_worker())
            for file in (kept, replaced):
                self.expect_error(errno.EIO, file.close)

    def test_writer_keeps_its_file_if_the_answer_to_a_periodic_publication_is_lost(self):
        primary, link, replica = self.linked_pair(FORWARD)
        with open(replica.path("log"), "ab", 0) as log:
            link.stall_target()
            log.write(b"one")
            wait_content(primary, "log", b"one")
            log.write(b"two")
            replica.wait_worker(replica.kill_worker())
            link.heal()
            wait_content(primary, "log", b"onetwo")
            log.write(b"three")
            self.assertEqual(read(log.name), b"onetwothree")

    def test_closes_during_the_restart_publish_their_files(self):
        primary, replica = self.supervised_pair()
        with concurrent.futures.ThreadPoolExecutor(20) as pool:
            for round_ in range(10):
                names = [f"{round_}-{i}" for i in range(20)]
                files = [os.open(replica.path(name), os.O_CREAT | os.O_WRONLY) for name in names]
                for file in files:
                    os.write(file, b"content")
                replica.suspend()
                closes = pool.map(os.close, files)
                replica.kill_worker()
                list(closes)
                self.assertEqual(({read(primary.path(name)) for name in names}, discarded(replica)), ({b"content"}, {}))
