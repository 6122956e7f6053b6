"""Tests a former primary that rejoins with unreplicated commits, and the effect of promises on
replication."""

import concurrent.futures
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import unittest

from cases import ClusterCase, as_root, connect, count, fill, integrity, settle, settled_position, wait_until
from costs_test import fuse_requests
from files_test import FilesCase, assert_same_tree, read, write


class Diverged(ClusterCase):
    def fail_over(self, modes):
        """Kills the primary with 50 unreplicated rows per database. The replica becomes the primary and
        diverges."""
        primary, replica = self.pair()
        for mode in modes:
            db = connect(primary.path(mode + ".db"))
            db.execute(f"PRAGMA journal_mode={mode}")
            fill(db, 20_000)
            db.close()
            settled_position(primary, replica, mode + ".db")
            replica.export(mode + ".db", os.path.join(self.root, mode + "-common.db"))
        replica.stop()
        for mode in modes:
            db = connect(primary.path(mode + ".db"))
            for n in range(50):
                db.execute("INSERT INTO t VALUES(?, 'lost')", (100_000 + n,))
            db.close()
        alone = connect(primary.path("alone.db"))
        fill(alone, 10)
        alone.close()
        primary.position("alone.db")
        primary.kill()
        replica.primary_url = None
        replica.start()
        for mode in modes:
            db = connect(replica.path(mode + ".db"))
            for n in range(3):
                db.execute("INSERT INTO t VALUES(?, 'new')", (200_000 + n,))
            db.close()
        primary.primary_url = replica.url
        primary.start()
        primary.wait_ready()
        return replica, primary

    def test_unreplicated_commits_of_former_primary_are_saved(self):
        modes = ("wal", "delete", "persist")
        now, before = self.fail_over(modes)
        for mode in modes:
            settled_position(now, before, mode + ".db")
            self.assertEqual(count(before.path(mode + ".db")), 20_003)
            self.assertEqual(integrity(before.path(mode + ".db")), "ok")
        # Only the differing pages were transferred.
        size = sum(os.path.getsize(now.path(mode + ".db")) for mode in modes)
        self.assertLess(before.bytes_received(), size / 4)

        reports = {report["database"]: report for report in before.status()["diverged"]}
        self.assertEqual(set(reports), {mode + ".db" for mode in modes} | {"alone.db"})
        url = ("--url", before.url)
        listed = self.sluice("repair", "diverged", "list", *url)[0]
        self.assertIn("diverged show", self.sluice("status", *url)[0])
        self.assertIn(b"sluice_diverged 4", before.get("/metrics")[1])
        for name, report in reports.items():
            self.assertIn(report["id"], listed)
            old = os.path.join(self.root, "old-" + name)
            self.sluice_to_file(old, "repair", "diverged", "export", *url, name, report["id"])
            self.assertEqual(integrity(old), "ok")
            if name == "alone.db":
                self.assertEqual(count(old), 10)
                continue
            self.assertEqual(count(old), 20_050)
            self.assertGreater(report["change_sets"], 0)
            self.assertIn(report["pos"]["txid"], self.sluice("repair", "diverged", "show", *url, name, report["id"])[0])
            # The same from the change sets alone.
            rebuilt = os.path.join(self.root, "rebuilt-" + name)
            common = os.path.join(self.root, name.replace(".db", "-common.db"))
            self.sluice_to_file(rebuilt, "repair", "diverged", "export", *url, "--base", common, name, report["id"])
            self.assertEqual(count(rebuilt), 20_050)
            self.assertEqual(integrity(rebuilt), "ok")
            _, err = self.sluice("repair", "diverged", "export", *url, "--force", "--base", old, name, report["id"], rebuilt, code=1)
            self.assertIn("the ancestor position", err)

    def test_cleanly_stopped_primary_does_not_diverge(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"))
        fill(db, 100)
        db.close()
        settled_position(primary, replica, "a.db")
        primary.stop()
        replica.stop()
        replica.primary_url = None
        replica.start()
        primary.primary_url = replica.url
        primary.start()
        primary.wait_ready()
        settled_position(replica, primary, "a.db")
        self.assertEqual(primary.status()["primary"]["resyncs"], 0)
        self.assertNotIn("diverged", primary.status())
        self.assertEqual(primary.list_data("lost+found"), [])

    def test_commits_made_after_replica_crash_are_saved(self):
        """A waiting client gets the write lock when the node dies. On the native path, its COMMIT needs no
        request and succeeds."""
        primary, replica = self.pair(["--replica-writes", "wait"])
        names = ("ended.db", "running.db", "idle.db", "was_wal.db")
        for name in names:
            db = connect(primary.path(name))
            if name == "was_wal.db":
                db.execute("PRAGMA journal_mode=WAL")
            fill(db, 2000)
            db.close()
            settled_position(primary, replica, name)
        # A backfill drops cached pages, which a dead mount cannot read. The stop leaves nothing to backfill, and the readers hold back
        # the later frames.
        replica.stop()
        replica.start()
        replica.wait_ready()
        writers = {name: Waiting(self, replica.path(name)) for name in names if name != "idle.db"}
        readers = [self.connection_process(replica.path(name)) for name in writers]
        for reader in readers:
            reader.execute("BEGIN", "SELECT count(*) FROM t")
        for db in (connect(primary.path(name)) for name in names):  # frames of the node's own are there, too
            db.execute("UPDATE t SET text = 'from the primary' WHERE id % 10 = 0")
            db.close()
        for name in names:
            settled_position(primary, replica, name)
        replica.kill()
        for reader in readers:
            reader.kill()
        for name, writer in writers.items():
            self.assertEqual(writer.result(), "committed", name)
            if name != "running.db":
                writer.end()
        replica.start()
        replica.wait_ready()
        reports = {report["database"]: report for report in replica.status()["diverged"]}
        self.assertEqual(set(reports), set(writers))
        for name in names:
            settled_position(primary, replica, name)
            self.assertEqual(count(replica.path(name)), 2000)
            self.assertEqual(integrity(replica.path(name)), "ok")
            if name not in reports:
                continue
            old = os.path.join(self.root, "old-" + name)
            self.sluice_to_file(old, "repair", "diverged", "export", "--url", replica.url, name, reports[name]["id"])
            self.assertEqual(integrity(old), "ok")
            self.assertEqual(count(old), 2001, name)
        for name in names:
            self.sluice("db", "check", name, "--url", replica.url)
        replica.kill()
        replica.start()
        self.assertEqual(len(replica.status()["diverged"]), len(writers), "nothing was found twice")


WAITING = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=120)
db.execute('PRAGMA synchronous=NORMAL')  # no sync goes through a dead mount
db.execute('SELECT count(*) FROM t').fetchone()
print('connected', flush=True)
db.execute("INSERT INTO t VALUES(1000000, 'after the end')")
print('committed', flush=True)
sys.stdin.readline()
"""


class Waiting:
    """A process that wants to write on a replica, and waits."""

    def __init__(self, case, path):
        self.process = subprocess.Popen([sys.executable, "-c", WAITING, path], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        case.addCleanup(self.end)
        case.assertEqual(self.process.stdout.readline(), "connected\n")

    def result(self):
        return self.process.stdout.readline().strip()

    def end(self):
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()


LOAD = """
import itertools, os, sqlite3, sys
mount, name, mode = sys.argv[1:]
os.chdir(mount)
log = open(f"{name}-{mode}.log", "ab", 0)
db = sqlite3.connect(mode + ".db", isolation_level=None, timeout=60)
try:
    for number in itertools.count():
        with open(f"{name}-{mode}.tmp", "wb") as file:
            file.write(os.urandom(5000))
        os.rename(f"{name}-{mode}.tmp", f"{name}-{mode}-{number}")
        db.execute("INSERT INTO t(text) VALUES(?)", [name])
        log.write(b"line")
        if number == 2:
            print("running")
except (OSError, sqlite3.Error):
    os._exit(0)
"""


class QuorumFailover(FilesCase):
    """The status warns of lost+found only if a write has succeeded for its client and is lost."""

    def start_cluster(self):
        self.old, *self.others = self.elected_trio("--sync", "quorum", "--sync-timeout", "60s", "--lease-ttl", "4s")
        self.old.wait_members(3)

    def fail_over(self, force=False):
        """The other members have been killed. They elect a primary without the old one, which then returns."""
        self.old.kill()
        self.old.detach_dead()
        for node in self.others:
            node.start()
        if force:
            wait_until(lambda: self.others[0].request("POST", "/v1/promote?force=1")[0] == 200, 60, self.others[0].log_tail)
        new = wait_until(lambda: next((node for node in self.others if node.is_primary()), None), 60, "another node leads")
        new.wait_ready()
        self.old.start()
        self.old.wait_ready()
        assert_same_tree(new, self.old)

    def warnings(self):
        problems = json.loads(self.old.get("/v1/cluster")[1])["problems"]
        return sorted(problem["message"].split(":")[0] for problem in problems if "lost+found" in problem["message"])

    def test_unfinished_writes_leave_no_warning(self):
        self.start_cluster()
        names = {"delete.db": "delete", "wal.db": "wal"}
        for name, mode in names.items():
            self.create([self.old, *self.others], mode, name)
        clients = [self.connection_process(self.old.path(name)) for name in names]
        upload = open(self.old.path("upload"), "wb", 0)
        # SQLite syncs the directory for each journal, and for a connection's first commit to a WAL. That call waits until a quorum
        # has the files, so the commit with the journal comes before the upload's bytes.
        for client in clients:
            client.execute("PRAGMA user_version=1")
        before = self.txids()
        for node in self.others:
            node.kill()
        for name, client, content in zip(names, clients, (b"", b"never closed")):
            upload.write(content)
            client.send("DELETE FROM t")
            wait_until(lambda name=name: self.txids()[name] != before[name], 30, f"the old primary logs the commit to {name}")
        self.old.kill()
        for client in clients:
            client.kill()
        with contextlib.suppress(OSError):
            upload.close()
        self.fail_over()
        self.assertEqual([count(self.old.path(name)) for name in names], [100] * 2)
        self.assertFalse(read(self.old.path("upload")))
        self.assertEqual(self.warnings(), [])
        self.assertEqual(self.sluice("repair", "diverged", "list", "--url", self.old.url)[0].count("never acknowledged"), 2)
        self.assertIn("unacknowledged", self.old.list_data("lost+found"))

    def test_unfinished_copy_leaves_a_warning(self):
        # A copy and a commit that both lack their quorum hold each other back, so one test cannot have both.
        self.start_cluster()
        self.create([self.old, *self.others], "delete", "copied.db")
        source = self.database_file("source.db", rows=7)
        before = self.txids()
        for node in self.others:
            node.kill()
        copier = concurrent.futures.ThreadPoolExecutor(1)
        self.addCleanup(copier.shutdown)
        copier.submit(shutil.copyfile, source, self.old.path("copied.db"))  # its close waits for the quorum
        wait_until(lambda: self.txids() != before, 30, "the old primary logs the copy")
        self.fail_over()
        self.assertEqual(count(self.old.path("copied.db")), 100)
        self.assertEqual(self.warnings(), ["copied.db"])

    def txids(self):
        return {entry["name"]: entry["txid"] for entry in self.old.status()["databases"]}

    def test_failovers_under_load_leave_no_warning(self):
        self.start_cluster()
        nodes = [self.old, *self.others]
        for mode in ("wal", "delete"):
            self.create(nodes, mode, mode + ".db")
        for number in range(6):
            writers = [subprocess.Popen([sys.executable, "-Iuc", LOAD, node.mount, f"{node.name}-{number}", mode], stdout=subprocess.PIPE)
                       for node in nodes for mode in ("wal", "delete")]
            for writer in writers:
                self.addCleanup(writer.communicate)
                self.addCleanup(writer.kill)
            for writer in writers:
                self.assertTrue(writer.stdout.readline())
            primary = next(node for node in nodes if node.is_primary())
            primary.kill()
            wait_until(lambda: any(node.is_primary() for node in nodes if node.alive()), 60, "another node leads")
            for writer in writers:
                writer.kill()
                writer.wait(60)
            primary.start()
            for node in nodes:
                node.wait_ready()
        self.assertEqual(self.warnings(), [])

    def test_forced_promotion_leaves_warnings(self):
        self.start_cluster()
        self.create([self.old, *self.others])
        self.others[0].kill()
        with contextlib.closing(connect(self.old.path("app.db"))) as db:
            db.execute("DELETE FROM t")
        write(self.old.path("upload"), b"closed")
        self.others.pop().kill()
        self.fail_over(force=True)
        self.assertEqual(self.warnings(), ["app.db", "lost+found has files that the cluster lacks"])


# It is a process of its own, because each fork of the test would close a duplicate of the descriptor, and so publish the file.
WRITER = """
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY)
print(flush=True)
input()
os.ftruncate(file, 0)
os.write(file, sys.argv[2].encode())
print(flush=True)
input()
os.close(file)
"""


class FormerPrimaryWithoutForwarding(FilesCase):
    """A program has a file open on the primary while a failover loses its last version."""

    def lose_version(self, text):
        """Puts `text` into the file `a` on a primary that is alone, and freezes that node until it has a successor."""
        self.old, *others = self.elected_trio("--sync", "quorum", "--lease-ttl", "4s", writes=["--replica-writes", "reject"])
        self.old.wait_members(3)
        write(self.old.path("a"), b"old")
        settle(self.old, *others)
        self.writer = self.enterContext(subprocess.Popen([sys.executable, "-Ic", WRITER, self.old.path("a"), text], bufsize=0,
                                                         stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        self.addCleanup(self.writer.kill)
        self.writer.stdout.readline()
        for node in others:
            node.kill()
        self.writer.stdin.write(b"\n")
        self.writer.stdout.readline()
        self.assertEqual(self.old.request("POST", "/v1/barrier")[0], 200)  # publishes the open file
        self.signal_old_primary(signal.SIGSTOP)
        self.addCleanup(self.signal_old_primary, signal.SIGCONT)
        for node in others:
            node.start()
        self.new = wait_until(lambda: next((node for node in others if node.is_primary()), None), 60, "another node leads")

    @as_root()
    def signal_old_primary(self, number):
        """Includes the supervisor, which would replace a frozen worker."""
        self.old.process.send_signal(number)
        self.old.kill_worker(number)

    def assert_close_fails(self):
        self.assertIn(b"Input/output error", self.writer.communicate(b"\n", 60)[1])
        settle(self.new, self.old)
        self.assertEqual([read(node.path("a")) for node in (self.new, self.old)], [b"old", b"old"])

    def test_close_fails_if_the_emptying_was_lost(self):
        self.lose_version("")
        self.signal_old_primary(signal.SIGCONT)
        settle(self.new, self.old)
        self.assert_close_fails()

    def test_rename_that_waits_does_not_block_the_replacement_of_its_file(self):
        self.lose_version("new")
        pool = concurrent.futures.ThreadPoolExecutor(1)
        self.addCleanup(pool.shutdown, wait=False)
        with self.old.hold("manifest-update") as wait_reached:
            self.signal_old_primary(signal.SIGCONT)
            wait_reached()
            rename = pool.submit(os.rename, self.old.path("a"), self.old.path("b"))
            wait_until(lambda: fuse_requests(self.old)["RENAME"], 30, "the rename has locked the directory")
        settle(self.new, self.old)
        self.assertIsInstance(rename.exception(60), OSError)
        self.assert_close_fails()


if __name__ == "__main__":
    unittest.main()
