"""Nothing hangs when a mount ends."""

import contextlib
import os
import re
import signal
import sqlite3
import subprocess

from cases import BINARY, FORWARD, ROOT, ClusterCase, connect, count, fill, settled_position, wait_until
from hot_restart_steps_test import count_steps
from nodes import DIE_WITH_PARENT, WITHOUT_HOT_RESTART, child_of, has_exited


class StoppedNode(ClusterCase):
    """SQLite reports `locking protocol` if it has spent ten seconds on the locks of a dead mount."""

    user = ROOT

    def check(self, io):
        flags = [*FORWARD, "--io", io, "--set", "unmount-wait=100ms"]
        primary = self.node("primary", extra=flags)
        replica = self.node("replica", primary, flags)
        with contextlib.closing(connect(primary.path("a.db"))) as db:
            db.execute("PRAGMA journal_mode=WAL")
            fill(db, 1)
        settled_position(primary, replica, "a.db")
        for rows, node in enumerate((replica, primary), start=2):
            client = self.connection_process(node.path("a.db"))
            client.execute("INSERT INTO t(text) VALUES('last')")
            node.stop()
            with self.assertRaisesRegex(sqlite3.OperationalError, "unable to open"):
                client.execute("SELECT count(*) FROM t")
            if node is primary:
                client.kill()  # the next start then finds the poisoned wal-index without an orphan
            node.start()
            node.wait_ready()
            self.assertEqual(count(node.path("a.db")), rows)
        settled_position(primary, replica, "a.db")

    def test_connection_fails_at_once_on_the_plain_path(self):
        self.check("plain")

    def test_connection_fails_at_once_with_passthrough(self):
        self.check("auto")

    def test_connection_in_another_mount_namespace_fails_at_once(self):
        node = self.node("primary", extra=[*FORWARD, "--io", "plain", "--set", "unmount-wait=100ms"])
        client = subprocess.Popen([*DIE_WITH_PARENT, "unshare", "--mount", "sqlite3", node.path("a.db")], text=True,
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.addCleanup(client.kill)
        print("PRAGMA journal_mode=WAL; CREATE TABLE t(x); SELECT 'ready';", file=client.stdin, flush=True)
        self.assertEqual([client.stdout.readline() for _ in range(2)], ["wal\n", "ready\n"])
        node.stop()
        self.assertIn("unable to open", client.communicate("SELECT * FROM t;", timeout=60)[0])


class Container(ClusterCase):
    """The primary is process 1 of a PID namespace. It performs a replica's rename through its own mount, where the rename hangs."""

    user = ROOT

    def check_kill_ends_the_container(self, victim, *flags):
        primary = self.node("primary", start=False)
        steps = count_steps(primary)
        primary.process = subprocess.Popen([*primary.prefix, "unshare", "--pid", "--kill-child", "--mount-proc", BINARY, "mount", *FORWARD, *flags,
                                            "--data", primary.data, "--listen", f"127.0.0.1:{primary.port}", primary.mount],
                                           stderr=subprocess.DEVNULL)
        primary.wait_ready()
        processes = {"init": child_of(primary.process.pid, "mount")}
        processes["supervisor"] = child_of(processes["init"], "mount")
        worker = child_of(processes["supervisor"], "mount")
        abort_file = os.open(f"/proc/{child_of(worker, 'internal-watch')}/fd/3", os.O_WRONLY)
        self.addCleanup(os.close, abort_file)
        self.addCleanup(os.write, abort_file, b"1")  # so that a failure leaves no process behind

        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        os.mkdir(replica.path("old"))
        steps.value = -600_000
        rename = subprocess.Popen(["mv", replica.path("old"), replica.path("new")], stderr=subprocess.DEVNULL)
        self.addCleanup(rename.wait)
        self.addCleanup(replica.close)

        def waits():
            return subprocess.run(f"grep . /proc/{worker}/task/*/wchan", shell=True, capture_output=True, text=True, check=False).stdout
        wait_until(lambda: all(re.search(place, waits()) for place in ("request_wait_answer|fuse_.*(send|request)", "nanosleep")), 30, waits)
        os.kill(processes[victim], signal.SIGKILL)
        wait_until(lambda: has_exited(worker) and has_exited(processes["init"]), 20, "the container exits")

    def test_docker_kill(self):
        self.check_kill_ends_the_container("init")

    def test_docker_kill_without_hot_restart(self):
        self.check_kill_ends_the_container("init", *WITHOUT_HOT_RESTART)

    def test_kill_of_the_supervisor(self):
        self.check_kill_ends_the_container("supervisor")
