"""Tests hot restart by killing supervised workers under clients that tolerate no errors."""

import contextlib
import ctypes
import json
import os
import random
import shutil
import signal
import socket
import sqlite3
import subprocess
import threading
import time
import unittest

from cases import BINARY, FORWARD, ClusterCase, as_root, connect, count, fill, integrity, script_command, settle, settled_position, wait_until
from nodes import WITHOUT_HOT_RESTART, Node, child_of, detach, has_exited, is_mounted, pidfd_open

CLIENT = script_command("hot_restart_client.py")
SECONDS = float(os.environ.get("SLUICE_HOT_RESTART_SECONDS", "6"))
SEED = int(os.environ.get("SLUICE_HOT_RESTART_SEED", "1"))


@as_root()
def packet_sockets(process):
    """Duplicates of that process's SOCK_SEQPACKET sockets."""
    pidfd_getfd = 438
    handle = pidfd_open(process)
    found = []
    for name in os.listdir(f"/proc/{process}/fd"):
        # No files: closing one gives up the locks that this process's connections have on it.
        try:
            if not os.readlink(f"/proc/{process}/fd/{name}").startswith("socket:"):
                continue
            one = socket.socket(fileno=ctypes.CDLL(None).syscall(pidfd_getfd, handle, int(name), 0))
        except (FileNotFoundError, ValueError):  # the process has closed it meanwhile
            continue
        if one.type == socket.SOCK_SEQPACKET:
            found.append(one)
        else:
            one.close()
    os.close(handle)
    assert found
    return found


class HotRestartCase(ClusterCase):
    def supervised_node(self, name, primary=None, extra=()):
        node = self.node(name, primary, extra)
        return node

    def clients(self, directory, *roles):
        """Starts them; returns a function that stops them and gives their reports by role."""
        stop = os.path.join(self.root, "stop")
        running = {}
        for role in roles:
            process = subprocess.Popen([*CLIENT, role, directory, stop], stdout=subprocess.PIPE,
                                       stderr=subprocess.PIPE, text=True)
            running[role] = process
            self.addCleanup(process.wait, 30)
            self.addCleanup(process.kill)

        def finish():
            self.file("stop")
            reports = {}
            for role, process in running.items():
                out, err = process.communicate(timeout=90)
                reports[role] = json.loads(out) if out else {"errors": [err], "done": 0}
            return reports
        return finish

    def kill_for(self, node, seconds, seed, between=(0.1, 0.3), number=signal.SIGKILL):
        chance = random.Random(seed)
        end = time.monotonic() + seconds
        kills = 0
        # A slow machine gets more time for the number of kills that the callers expect.
        while time.monotonic() < (end if kills > 3 else end + 60):
            time.sleep(chance.uniform(*between))
            pid = node.kill_worker(number)
            kills += pid is not None
            if pid is not None and chance.random() < 0.7:  # the others are killed while they start
                node.wait_worker(after=pid)
        return kills

    @staticmethod
    def wait_for_first_rows(primary):
        """On a slow machine, the kills could otherwise leave no time to create the reader's table."""
        wait_until(lambda: int((primary.position("wal.db") or "0").split("/")[0], 16) > 3, 60, "the first rows")

    def expect_clean(self, reports, node):
        errors = [error for report in reports.values() for error in report["errors"]]
        self.assertEqual(errors, [], node.log_tail(60))
        self.assertTrue(all(report["done"] > 0 for report in reports.values()), reports)


class Primary(HotRestartCase):
    def test_kills_under_load(self):
        primary = self.supervised_node("primary")
        replica = self.node("replica", primary)
        replica.wait_ready()
        finish = self.clients(primary.mount, "wal", "wal-full", "delete", "files", "ping", "read")
        self.wait_for_first_rows(primary)
        kills = self.kill_for(primary, SECONDS, seed=SEED)
        reports = finish()
        summary = {role: (r["done"], r.get("longest_ms")) for role, r in reports.items()}
        print(f"{kills} kills; done, longest ms: {summary}; ping: {reports['ping'].get('pauses_ms', [])[-40:]}")
        self.expect_clean(reports, primary)
        self.assertGreater(kills, 3)
        for database in ("wal.db", "wal-full.db", "delete.db"):
            settled_position(primary, replica, database)
            self.assertEqual(count(replica.path(database)), count(primary.path(database)))
            self.assertEqual(integrity(replica.path(database)), "ok")
            primary.verify(database)
        primary.stop()
        self.assertEqual(primary.list_data("unlinked"), [])
        for database in ("wal.db", "delete.db"):
            with as_root():
                self.assertEqual(integrity(os.path.join(primary.data, "fs", database)), "ok")


class ReplicaCase(HotRestartCase):
    def run_with(self, extra):
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary, extra)
        replica.wait_ready()
        finish_writers = self.clients(primary.mount, "wal", "delete")
        # The position is zero until the first change set is in place.
        wait_until(lambda: all(int((replica.position(name) or "0").split("/")[0], 16) for name in ("wal.db", "delete.db")), 30,
                   "the databases are there")
        return primary, replica, finish_writers

    def check(self, primary, replica):
        for database in ("wal.db", "delete.db"):
            settled_position(primary, replica, database)
            self.assertEqual(count(replica.path(database)), count(primary.path(database)))
            self.assertEqual(integrity(replica.path(database)), "ok")
            replica.verify(database)
        with open(replica.log_path, encoding="utf-8") as log:
            text = log.read()
        self.assertNotRegex(text, "snapshot is needed|needs a snapshot")
        self.assertNotIn("recovering it", text)
        replica.stop()

    def start_readers(self, replica):
        stop = os.path.join(self.root, "stop")
        process = subprocess.Popen([*CLIENT, "read", replica.mount, stop], stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.wait, 30)
        self.addCleanup(process.kill)
        return lambda: json.loads(process.communicate(timeout=60)[0])

    def test_readers_survive_hot_restarts(self):
        primary, replica, finish = self.run_with([])
        readers = self.start_readers(replica)
        kills = self.kill_for(replica, SECONDS, seed=SEED)
        reports = finish()
        reports["reader"] = readers()
        print(f"{kills} kills; {[(role, r['done'], r.get('longest_ms')) for role, r in reports.items()]}")
        self.expect_clean(reports, replica)
        self.assertGreater(kills, 3)
        self.check(primary, replica)


class Replica(ReplicaCase):
    def test_deleted_database_remains_readable_while_open(self):
        """The deleted file must outlive the worker. Otherwise, a new database with the same name could
        reuse its inode and its cached pages."""
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary)
        for rows in (300, 20, 700):
            db = connect(primary.path("a.db"))
            db.execute("PRAGMA journal_mode=WAL")
            fill(db, rows)
            db.close()
            settled_position(primary, replica, "a.db")
            self.assertEqual(count(replica.path("a.db")), rows)
            reader = connect(replica.path("a.db"))
            reader.execute("PRAGMA cache_size=1")
            self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], rows)
            with open(replica.path("a.db"), "rb") as file:
                os.unlink(primary.path("a.db"))
                settle(primary, replica)
                self.assertFalse(os.path.exists(replica.path("a.db")))
                before = replica.worker()
                replica.kill_worker()
                replica.wait_worker(after=before)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # bypass the page cache
                self.assertRaises(sqlite3.OperationalError, reader.execute, "SELECT count(*) FROM t")  # I11
                self.assertEqual(file.read(16), b"SQLite format 3\0")
            reader.close()
        wait_until(lambda: replica.list_data("unlinked") == [], 30, "closed files are removed")
        replica.stop()

    def test_replaced_file_remains_usable_while_open(self):
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary)
        self.file(primary.path("a.db"), "an ordinary file")
        settle(primary, replica)
        self.assertTrue(os.path.exists(replica.path("a.db")))
        with open(replica.path("a.db"), "rb") as file:
            os.unlink(primary.path("a.db"))
            db = connect(primary.path("a.db"))
            fill(db, 10)
            db.close()
            settled_position(primary, replica, "a.db")
            before = replica.worker()
            replica.kill_worker()
            replica.wait_worker(after=before)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            self.assertEqual(os.pread(file.fileno(), 100, 0), b"an ordinary file")
        self.assertEqual(count(replica.path("a.db")), 10)
        replica.stop()

    def test_new_worker_waits_for_previous_wal_index_process(self):
        """On the plain path, a separate process writes the wal-indexes and may outlive its worker."""
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary, ["--io", "plain"])
        db = connect(primary.path("a.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 10)
        settled_position(primary, replica, "a.db")
        reader = connect(replica.path("a.db"))
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 10)
        held = packet_sockets(replica.worker())  # the process sees EOF only when the last copy is closed
        self.assertIsNotNone(child_of(replica.worker(), "internal-wal-index"))
        before = replica.kill_worker()
        fill(db, 10, start=10)
        replica.wait_worker(after=before)
        for one in held:
            one.close()
        self.assertIn("wal-index process has not exited; killing it", replica.log_tail())
        settled_position(primary, replica, "a.db")
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 20)
        reader.close()
        db.close()
        replica.stop()

    def test_writers_stay_locked_out(self):
        """With replica-writes: wait, the write locks remain held between two workers."""
        primary, replica, finish = self.run_with(["--replica-writes", "wait"])
        db = connect(replica.path("wal.db"), timeout=0)
        end = time.monotonic() + 3
        while time.monotonic() < end:
            replica.kill_worker()
            until = time.monotonic() + 0.3
            while time.monotonic() < until:
                with self.assertRaises(sqlite3.OperationalError) as refused:
                    db.execute("BEGIN IMMEDIATE")
                self.assertIn("locked", str(refused.exception))
        db.close()
        self.expect_clean(finish(), replica)
        self.check(primary, replica)


    def test_new_databases_are_locked_before_writers_can_open_them(self):
        """replica-writes: wait. Workers die while they put new databases in place, and clients are there at once."""
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary, ["--replica-writes", "wait"])
        replica.wait_ready()
        for i in range(8):
            name = f"new{i}.db"
            db = connect(primary.path(name))
            db.execute("PRAGMA journal_mode=WAL")
            fill(db, 10)
            db.close()
            wait_until(lambda path=replica.path(name): os.path.exists(path), 30, f"{name} is placed")
            client = connect(replica.path(name), timeout=0)
            before = replica.kill_worker()
            while replica.worker() in (None, before) or replica.get("/v1/health")[0] != 200:
                with self.assertRaises(sqlite3.OperationalError):
                    client.execute("PRAGMA user_version=7")  # on a read-only connection BEGIN IMMEDIATE only reads
            settled_position(primary, replica, name)
            with self.assertRaises(sqlite3.OperationalError):
                client.execute("PRAGMA user_version=7")  # on a read-only connection BEGIN IMMEDIATE only reads
            client.close()
            self.assertEqual(count(replica.path(name)), 10)
        replica.stop()


    def test_writers_cannot_commit_when_supervisor_gives_up(self):
        """The locks are released when the supervisor exits. A commit by a waiting client would never be
        captured."""
        primary = self.node("primary")
        replica = self.supervised_node("replica", primary, ["--replica-writes", "wait"])
        db = connect(primary.path("a.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 10)
        settled_position(primary, replica, "a.db")
        outcomes = []
        client = connect(replica.path("a.db"), timeout=30, check_same_thread=False)
        client.execute("PRAGMA synchronous=OFF")  # no request: nothing but the lock keeps it from the commit
        self.assertEqual(client.execute("SELECT count(*) FROM t").fetchone()[0], 10)

        def write():
            try:
                client.execute("INSERT INTO t(text) VALUES('unheard of')")
                outcomes.append("committed")
            except sqlite3.OperationalError as error:
                outcomes.append(str(error))

        writer = threading.Thread(target=write)
        connection = os.minor(os.stat(replica.mount).st_dev)
        control = os.path.join(self.root, "fusectl")
        os.mkdir(control)
        with as_root():
            subprocess.run(["mount", "-t", "fusectl", "none", control], check=True)
        self.addCleanup(detach, control)
        writer.start()
        time.sleep(0.3)  # no observable event shows that the client is waiting for the lock
        replica.process.send_signal(signal.SIGSTOP)
        replica.kill_worker()
        with as_root(), open(f"{control}/{connection}/abort", "w", encoding="ascii") as abort:
            abort.write("1")
        self.assertEqual(outcomes, [])
        replica.process.send_signal(signal.SIGCONT)
        self.assertNotEqual(replica.process.wait(30), 0)
        writer.join(60)
        self.assertEqual(len(outcomes), 1)
        self.assertNotEqual(outcomes, ["committed"])
        replica.start()
        fill(db, 10, start=10)
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 20)


class Ends(HotRestartCase):
    def write(self, node, rows=10):
        db = connect(node.path("a.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, rows)
        return db

    def test_crash_triggers_hot_restart(self):
        node = self.supervised_node("primary")
        db = self.write(node)
        for number in (signal.SIGSEGV, signal.SIGABRT):
            before = node.worker()
            node.kill_worker(number)
            fill(db, 10, start=count(node.path("a.db")))
            node.wait_worker(after=before)
        self.assertEqual(count(node.path("a.db")), 30)
        self.assertIn("was killed by signal 11", node.log_tail(60))
        db.close()
        node.stop()

    def test_client_locks_mappings_and_transactions_survive(self):
        """Locks, mappings and open transactions."""
        node = self.supervised_node("primary")
        db = self.write(node)
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO t VALUES(1000, 'in the middle')")
        other = connect(node.path("a.db"), timeout=0)
        node.kill_worker()
        with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
            other.execute("BEGIN IMMEDIATE")
        db.execute("COMMIT")
        self.assertEqual(other.execute("SELECT count(*) FROM t").fetchone()[0], 11)
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        other.close()
        db.close()
        node.stop()
        with as_root():
            self.assertEqual(count(os.path.join(node.data, "fs", "a.db")), 11)

    def test_mount_path_may_contain_a_symlink(self):
        node = self.supervised_node("primary")
        node.stop()
        real = node.mount
        os.symlink(self.root, os.path.join(self.root, "link"))
        node.mount = os.path.join(self.root, "link", "primary")
        command = [BINARY, "mount", "--hot-restart", "--data", node.data, "--listen", f"127.0.0.1:{node.port}",
                   *node.owner_flags(), node.mount]
        with as_root(), open(node.log_path, "ab") as log:
            node.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: node.get("/v1/health")[0] == 200, 30, node.log_tail)
        db = self.write(node)
        before = node.worker()
        node.kill_worker()
        self.assertEqual(count(os.path.join(real, "a.db")), 10, node.log_tail())
        node.wait_worker(after=before)
        db.close()
        node.mount = real
        node.stop()

    def test_receive_buffers_are_resident(self):
        """A kill during a page fault in read(2) fails the request. That is rare, so check the prevention
        instead."""
        node = self.supervised_node("primary")
        before = node.worker()
        for _ in range(2):
            self.write_files(node)
            with open(f"/proc/{node.worker()}/status", encoding="ascii") as status:
                locked = [int(line.split()[1]) for line in status if line.startswith("VmLck:")]
            self.assertGreaterEqual(locked[0], 1024, "kB, of one worker thread at least")
            node.kill_worker()
            before = node.wait_worker(after=before)
        node.stop()

    def write_files(self, node):
        for i in range(20):
            with open(node.path(f"file{i}"), "wb") as file:
                file.write(b"x" * 100000)
            os.unlink(node.path(f"file{i}"))

    def test_connection_watch_is_restarted(self):
        """Without the watch, a killed node cannot exit while one of its threads waits for its own mount."""
        nodes = [self.node("cold", extra=WITHOUT_HOT_RESTART), self.node("hot")]
        for node, pid in [(node, node.worker()) for node in nodes]:
            for _ in range(2):
                watch = wait_until(lambda of=pid: child_of(of, "internal-watch"), 30, "a watch")
                os.kill(watch, signal.SIGKILL)
                wait_until(lambda of=pid, old=watch: child_of(of, "internal-watch") not in (None, old), 30, "another watch")
            node.stop()

    def test_second_node_cannot_start_between_two_workers(self):
        node = self.supervised_node("primary")
        db = self.write(node)
        self.addCleanup(db.close)
        with as_root():
            second = subprocess.Popen([BINARY, "mount", "--data", node.data, "--listen", "127.0.0.1:0", node.mount + "2"],
                                      stderr=subprocess.PIPE, text=True)
        self.addCleanup(second.wait, 60)
        self.addCleanup(second.terminate)
        time.sleep(0.1)  # it now waits for the data directory
        worker = node.kill_worker()
        self.assertIn("is in use by process", second.communicate(timeout=30)[1])
        node.wait_worker(after=worker)
        db.execute("DELETE FROM t")

    def test_start_frees_a_killed_worker_that_waits_for_its_own_mount(self):
        flags = FORWARD + ["--sync", "2"]
        primary = self.supervised_node("primary", extra=flags)
        replica = self.node("replica", primary, flags)

        def write_until_error(db):
            with contextlib.suppress(sqlite3.Error):
                for _ in range(1000):
                    db.execute("UPDATE t SET text = randomblob(20000)")

        for attempt in range(40):  # the kill has to hit the primary's write for the replica
            replica.wait_ready()
            with contextlib.closing(connect(replica.path(f"{attempt}.db"), check_same_thread=False)) as db:
                db.execute("PRAGMA journal_mode=wal")
                fill(db, 10)
                worker = primary.worker()
                watch = wait_until(lambda of=worker: child_of(of, "internal-watch"), 30, "a watch")
                writer = threading.Thread(target=write_until_error, args=(db,))
                writer.start()
                time.sleep(0.1)
                for pid in (watch, primary.process.pid, worker):
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
                primary.process.wait(30)
                time.sleep(0.3)
                was_stuck = not has_exited(worker)
                primary.start()
                self.assertTrue(has_exited(worker))
                writer.join()
            self.assertEqual(integrity(primary.path(f"{attempt}.db")), "ok")
            if was_stuck:
                return
        self.fail("no kill left the worker waiting")

    def test_application_survives_hot_restart(self):
        node = self.node("app", start=False)
        pid_file = os.path.join(self.root, "pid")
        script = f"echo $$ > {pid_file}.t; mv {pid_file}.t {pid_file}; trap 'exit 7' TERM; while :; do sleep 0.05; done"
        command = [BINARY, "mount", "--hot-restart", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", node.mount,
                   "--", "sh", "-c", script]
        with as_root(), open(node.log_path, "wb") as log:
            node.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(lambda: os.path.exists(pid_file), 30, lambda: f"the application starts\n{node.log_tail()}")
        with open(pid_file, encoding="ascii") as file:
            pid = int(file.read())
        before = node.worker()
        node.kill_worker()
        node.wait_worker(after=before)
        os.kill(pid, 0)  # it lives
        node.process.send_signal(signal.SIGTERM)
        self.assertEqual(node.process.wait(30), 7, node.log_tail())
        self.assertFalse(is_mounted(node.mount))


class Upgrade(HotRestartCase):
    def setUp(self):
        super().setUp()
        self.program = os.path.join(self.root, "sluice")
        with as_root():
            shutil.copy(BINARY, self.program)

    def replace_program(self, by):
        with as_root():
            shutil.copy(by, self.program + ".new")
            os.rename(self.program + ".new", self.program)

    def test_upgrade_switches_to_new_binary(self):
        node = Node(self.program, self.root, "primary")
        self.addCleanup(node.close)
        node.start()
        db = connect(node.path("a.db"))
        fill(db, 10)
        before = node.worker()
        self.replace_program(BINARY)
        out, _ = self.sluice("upgrade", "--url", node.url)
        self.assertIn(f"took over from {before}", out)
        with as_root():
            self.assertEqual(os.readlink(f"/proc/{node.worker()}/exe"), self.program)
        fill(db, 10, start=10)
        db.close()
        # If the new binary cannot resume the mount after SIGUSR2, the previous binary continues.
        before = node.worker()
        self.replace_program("/bin/false")
        node.process.send_signal(signal.SIGUSR2)
        wait_until(lambda: "no upgrade" in node.log_tail(), 30, node.log_tail)
        self.assertIn("cannot take over", self.sluice("upgrade", "--url", node.url, code=1)[1])
        self.assertEqual(node.worker(), before)
        self.assertEqual(count(node.path("a.db")), 20)
        node.kill_worker()  # and is started again, although its path has another program now
        self.assertEqual(count(node.path("a.db")), 20)
        node.wait_worker(after=before)
        node.stop()

    def test_reverted_upgrade_is_reported(self):
        node = Node(self.program, self.root, "primary")
        self.addCleanup(node.close)
        node.start()
        broken = os.path.join(self.root, "broken")
        with as_root(), open(BINARY, "rb") as original, open(broken, "wb") as copy:
            copy.write(original.read().replace(b"SLUICE_SUPERVISOR", b"SLUICE_SUPERVISOX"))  # it fails only as a worker
            os.chmod(broken, 0o755)
        self.replace_program(broken)
        self.assertIn("cannot take over", self.sluice("upgrade", "--url", node.url, code=1)[1])
        self.assertIn("reverting to the previous program", node.log_tail())
        self.replace_program(BINARY)
        self.assertIn("took over", self.sluice("upgrade", "--url", node.url)[0])
        node.stop()


if __name__ == "__main__":
    unittest.main()
