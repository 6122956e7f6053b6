"""Tests decision 0046: turns of writers, locks on ordinary files, conflicts, and first starts."""

import collections
import concurrent.futures
import contextlib
import errno
import fcntl
import glob
import os
import sqlite3
import struct
import subprocess
import sys
import threading
import time

from cases import FORWARD, as_root, connect, wait_until
from files_test import FilesCase, read, wait_content, write
from forwarding_test import DATABASE, in_parallel, query

WRITER = """import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
print(flush=True)
input()
for _ in range(40):
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO turns VALUES(?)", (sys.argv[2],))
    db.execute("COMMIT")
"""


def is_locked(path, operation=fcntl.LOCK_EX):
    with open(path, "rb") as file:
        try:
            fcntl.flock(file, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        fcntl.flock(file, fcntl.LOCK_UN)
        return False


def lock_range(file, kind, start, length, command=fcntl.F_OFD_SETLK):
    """Returns the type of lock in the kernel's answer."""
    return struct.unpack("hhqqi4x", fcntl.fcntl(file, command, struct.pack("hhqqi4x", kind, os.SEEK_SET, start, length, 0)))[0]


class Turns(FilesCase):
    def test_writers_of_one_node_take_turns(self):
        nodes = self.trio()
        query(nodes[0].path(DATABASE), "CREATE TABLE turns(writer)")
        for node in nodes[:2]:
            query(node.path(DATABASE), "DELETE FROM turns", timeout=30)
            with contextlib.ExitStack() as stack:
                writers = [stack.enter_context(subprocess.Popen([sys.executable, "-c", WRITER, node.path(DATABASE), str(number)],
                                                                stdin=subprocess.PIPE, stdout=subprocess.PIPE)) for number in range(4)]
                for writer in writers:
                    stack.callback(writer.kill)
                    writer.stdout.readline()
                for writer in writers:
                    os.write(writer.stdin.fileno(), b"\n")
                self.assertEqual([writer.wait(120) for writer in writers], [0] * 4)
            turns = query(node.path(DATABASE), "SELECT writer FROM turns ORDER BY rowid")
            # With SQLite's busy handler alone, a writer keeps the lock for most of its 40 commits.
            self.assertGreater(sum(one != other for one, other in zip(turns, turns[1:])), 60, turns)

    def test_long_transaction_is_reported_as_busy(self):
        primary, one, _ = self.trio()
        with contextlib.closing(connect(one.path(DATABASE))) as db:
            db.execute("BEGIN IMMEDIATE")
            for node in (one, primary):
                done = subprocess.run(["sqlite3", node.path(DATABASE), ".timeout 2000", "BEGIN IMMEDIATE"], capture_output=True, timeout=20, check=False)
                self.assertIn(b"locked", done.stderr)
            db.execute("COMMIT")

    def test_silent_holder_loses_the_token_before_its_connection(self):
        primary, one, two = self.trio()
        with contextlib.closing(connect(one.path(DATABASE))) as db:
            db.executescript("BEGIN IMMEDIATE; CREATE TABLE silent(x)")
            one.suspend()
            try:
                query(two.path(DATABASE), "CREATE TABLE other(x)", timeout=30)
            finally:
                one.resume()
            self.assertIn("taking the write token from", primary.log_tail())
            self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")
        self.assertEqual(query(primary.path(DATABASE), "SELECT name FROM sqlite_master WHERE name IN ('silent', 'other')"), [("other",)])

    def test_file_in_a_transaction_survives_a_handoff(self):
        """Django locks each upload."""
        nodes = self.elected_trio("--sync", "quorum")
        self.create(nodes)
        for writer, successor in ((nodes[0], nodes[1]), (nodes[0], nodes[2])):
            with contextlib.closing(connect(writer.path(DATABASE), timeout=30)) as db, concurrent.futures.ThreadPoolExecutor() as pool:
                db.executescript(f"BEGIN IMMEDIATE; CREATE TABLE {successor.name}(x)")
                handoff = pool.submit(successor.promote)
                time.sleep(0.2)  # the primary waits for the transaction
                os.mkdir(writer.path(successor.name))
                with open(writer.path(successor.name + "/upload"), "xb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX)
                    file.write(b"picture")
                db.execute("COMMIT")
                handoff.result()
            self.assertEqual(query(successor.path(DATABASE), f"SELECT * FROM {successor.name}"), [])
            self.assertEqual(read(successor.path(successor.name + "/upload")), b"picture")


class Locks(FilesCase):
    def with_file(self, nodes, content=b"0"):
        write(nodes[0].path("file"), content)
        for node in nodes:
            wait_content(node, "file", content)
        return nodes

    def test_counter_under_each_kind_of_lock(self):
        """Two of the files stay open, so each lock has to bring them up to date."""
        nodes = self.with_file(self.trio(None))
        for lock, unlock in ((lambda file: fcntl.flock(file, fcntl.LOCK_EX), lambda file: fcntl.flock(file, fcntl.LOCK_UN)),
                             (lambda file: fcntl.lockf(file, fcntl.LOCK_EX), lambda file: fcntl.lockf(file, fcntl.LOCK_UN))):
            def increment(node, lock=lock, unlock=unlock):
                with open(node.path("file"), "r+b", buffering=0) as file, open(node.path("log"), "ab", buffering=0) as log:
                    for _ in range(20):
                        lock(file)
                        os.pwrite(file.fileno(), b"%d" % (int(os.pread(file.fileno(), 9, 0)) + 1), 0)
                        write(node.path("other"), b"x", "ab")
                        log.write(b"x")
                        unlock(file)
            in_parallel(increment, nodes)
        for node in nodes:
            wait_content(node, "file", b"120")
            for name in ("other", "log"):
                wait_content(node, name, b"x" * 120)
        self.assertEqual(nodes[0].status()["files"]["conflicts"], [])

    def test_lock_of_another_file_undoes_no_append_to_a_replaced_log(self):
        """Each lock brings the replaced log up to date, also while the log's own version is being published."""
        nodes = self.with_file(self.trio(None))
        for writer, other in ((nodes[1], nodes[0]), (nodes[0], nodes[1])):
            name, ended = f"{writer.name}.log", threading.Event()

            def keep_locking(writer=writer, ended=ended):
                while not ended.is_set():
                    is_locked(writer.path("file"))

            with open(writer.path(name), "ab", buffering=0) as log, concurrent.futures.ThreadPoolExecutor(1) as pool:
                os.fsync(log.fileno())
                write(other.path(name), b"first\n")
                wait_content(writer, name, b"first\n")
                is_locked(writer.path("file"))
                locking = pool.submit(keep_locking)
                try:
                    for number in range(200):
                        log.write(b"%d\n" % number)
                        os.fsync(log.fileno())
                finally:
                    ended.set()
                locking.result()
            self.assertEqual(read(nodes[0].path(name)).decode().split(), ["first", *map(str, range(200))])
        self.assertEqual(nodes[0].status()["files"]["conflicts"], [])

    def test_append_overwrites_nothing_while_a_lock_brings_its_file_up_to_date(self):
        primary, replica, _ = self.with_file(self.trio(None))
        write(primary.path("log"), b"")
        with open(replica.path("log"), "a+b", buffering=0) as log, concurrent.futures.ThreadPoolExecutor(1) as pool:
            for number in range(20):
                content = b"%d" % (number % 10) * 4_000_000
                write(primary.path("log"), content)
                wait_content(replica, "log", content)
                locking = pool.submit(is_locked, replica.path("file"))
                time.sleep(number / 4000)
                log.write(b"x")
                locking.result()
                os.fsync(log.fileno())
                self.assertNotIn(b"x"[0], set(read(primary.path("log")).rstrip(b"x")))

    def test_shared_locks_and_ranges_exclude_as_in_one_directory(self):
        primary, one, two = self.with_file(self.trio(None))
        with open(one.path("file"), "r+b") as first, open(two.path("file"), "r+b") as second:
            for file in (first, second):
                fcntl.flock(file, fcntl.LOCK_SH)
            self.assertEqual([is_locked(primary.path("file"), kind) for kind in (fcntl.LOCK_SH, fcntl.LOCK_EX)], [False, True])
            lock_range(first, fcntl.F_WRLCK, 0, 100)
            lock_range(second, fcntl.F_RDLCK, 100, 0)
            self.expect_error(errno.EAGAIN, lock_range, second, fcntl.F_WRLCK, 200, 1)  # one node writes at a time
            self.expect_error(errno.EAGAIN, lock_range, second, fcntl.F_RDLCK, 50, 1)
            self.assertEqual(lock_range(second, fcntl.F_RDLCK, 50, 1, fcntl.F_OFD_GETLK), fcntl.F_WRLCK)
            lock_range(first, fcntl.F_UNLCK, 40, 20)
            lock_range(second, fcntl.F_RDLCK, 50, 1)
            self.expect_error(errno.EAGAIN, lock_range, second, fcntl.F_RDLCK, 60, 1)
        wait_until(lambda: not is_locked(primary.path("file")), 20, "the closes release the locks")

    def test_flock_on_a_database_or_a_local_file_excludes_on_its_node(self):
        primary = self.node("primary", extra=[*FORWARD, "--local", "local"])
        self.create([primary])
        write(primary.path("local"), b"")
        for path in map(primary.path, ("local", DATABASE)):
            with open(path, "rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                self.assertTrue(is_locked(path))
            wait_until(lambda path=path: not is_locked(path), 20, "the close releases the lock")

    def test_lock_outlasts_handoffs_and_restarts(self):
        primary, one, two = nodes = self.with_file(self.elected_trio("--sync", "quorum"))
        with open(primary.path("file"), "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            for change in (one.promote, lambda: primary.wait_worker(primary.kill_worker()), lambda: one.wait_worker(one.kill_worker())):
                change()
                self.assertTrue(is_locked(two.path("file")))
            file.write(b"1")
        for node in nodes:
            wait_content(node, "file", b"1")

    def test_lock_files_that_are_created_during_handoffs_exclude(self):
        nodes = self.elected_trio("--sync", "quorum")
        holders, overlaps = collections.defaultdict(list), []

        def hold(node, name):
            with contextlib.suppress(OSError), open(os.open(node.path(name), os.O_RDWR | os.O_CREAT), "rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                holders[name].append(node.name)
                time.sleep(0.1)
                if len(holders[name]) > 1:
                    overlaps.append((name, *holders[name]))
                holders[name].remove(node.name)
        with concurrent.futures.ThreadPoolExecutor(100) as pool:
            for successor in (*nodes[1:], nodes[0]):
                calls = []
                for number in range(20):
                    if number == 3:
                        calls.append(pool.submit(successor.promote))
                    calls += [pool.submit(hold, node, f"{successor.name}-{number}") for node in nodes]
                    time.sleep(0.01)
                for call in calls:
                    call.result(120)
                in_parallel(lambda pair: hold(*pair), [(node, name) for name in holders for node in nodes])
        self.assertEqual(overlaps, [])
        self.assertGreater(len(holders), 50)

    def test_holder_that_has_lost_its_lock_gets_errors(self):
        primary, link, replica = self.linked_pair(FORWARD)
        self.with_file([primary, replica])
        with open(replica.path("file"), "r+b", buffering=0) as lost:
            fcntl.flock(lost, fcntl.LOCK_EX)
            link.cut()
            lost.write(b"stale")
            with open(primary.path("file"), "r+b", buffering=0) as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                link.heal()
                self.expect_error(errno.EIO, os.fsync, lost.fileno())
                self.expect_error(errno.EIO, lost.write, b"more")
                self.expect_error(errno.EIO, lost.close)
                self.assertEqual(file.read(), b"0")
        wait_content(replica, "file", b"0")


class Conflicts(FilesCase):
    @as_root()
    def saved(self, primary, name):
        return [read(path) for path in sorted(glob.glob(f"{primary.data}/lost+found/conflicts/{name}/*"))]

    def test_losing_version_is_saved_and_named(self):
        primary, one, two = self.trio(None)
        for name, first, second in (("a", one, two), ("b", primary, one), ("c", one, primary)):
            for node in (first, second, first):  # one after the other is no conflict
                write(node.path(name), node.name.encode())
            self.assertEqual(self.saved(primary, name), [])
            with open(second.path(name), "r+b", buffering=0) as late:
                write(first.path(name), b"the loser")
                late.write(b"the winner")
            wait_content(first, name, b"the winner")
            self.assertEqual(self.saved(primary, name), [b"the loser"])
        self.assertEqual(primary.status()["files"]["conflicts"], ["a", "b", "c"])
        with as_root():
            report = subprocess.run([primary.binary, "status", "--url", primary.url], capture_output=True, text=True, timeout=60, check=False).stdout
        self.assertIn("the file a was changed on two nodes", report)
        self.assertIn("--local", report)

    def test_new_files_of_a_replica_keep_their_content_while_the_primary_commits(self):
        """A commit publishes the empty file that the primary has just created for the replica. That version must not come back."""
        primary = self.node("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        names, ended = [f"upload{number}" for number in range(1200)], threading.Event()

        def commit(number):
            with contextlib.closing(connect(primary.path(f"{number}.db"))) as db:
                db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF; CREATE TABLE t(x)")
                while not ended.wait(0.0005):
                    db.execute("INSERT INTO t VALUES(1)")

        for _ in os.sched_getaffinity(0):  # busy processors delay the primary's background work
            spinner = subprocess.Popen([sys.executable, "-I", "-S", "-c", "while True: pass"])
            self.addCleanup(spinner.wait)
            self.addCleanup(spinner.kill)
        with concurrent.futures.ThreadPoolExecutor(11) as pool:
            commits = [pool.submit(commit, number) for number in range(3)]
            try:
                list(pool.map(lambda name: write(replica.path(name), b"content"), names))
            finally:
                ended.set()
            for one in commits:
                one.result()
        self.assertEqual([name for name in names if read(primary.path(name)) != b"content"], [])

    def test_log_that_all_nodes_hold_open_is_not_sent_again_and_again(self):
        nodes = self.trio(None)
        with contextlib.ExitStack() as stack:
            logs = [stack.enter_context(open(node.path("log"), "ab", buffering=0)) for node in nodes]
            for _ in range(100):
                for number, log in enumerate(logs):
                    log.write(b"%d" % number * 1000)
                time.sleep(0.1)
            self.assertIn(len(self.saved(nodes[0], "log")), (1, 2, 3, 4))
        versions = [read(nodes[0].path("log")), *self.saved(nodes[0], "log")]
        self.assertEqual([max(version.count(b"%d" % number) for version in versions) for number in range(3)], [100_000] * 3)


class FirstStart(FilesCase):
    def test_application_of_the_primary_starts_first(self):
        primary = self.node("primary", extra=FORWARD, start=False)
        replica = self.node("replica", primary, FORWARD, start=False)
        for node in (primary, replica):
            node.command = ["sh", "-c", f"cd {node.mount}; test -e ready || {{ mkdir data && sleep 2 && touch ready; }} && touch {node.name} && exec sleep 600"]
            node.start()
        wait_content(primary, "replica", b"")
