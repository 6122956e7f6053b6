"""An empty, old or cloned disk never replaces newer data (I7, decision 0018)."""

import contextlib
import fcntl
import itertools
import os
import pathlib
import shutil
import sqlite3
import socket
import subprocess
import unittest

from cases import BINARY, ROOT, ClusterCase, as_root, connect, count, fill, settle, settled_position, wait_until
from cluster_nodes import ClusterNode, Loopback

SHORT_LOG = ["--retention", "1ms", "--set", "data.retention-monitor-interval=20ms", "--set", "data.log-segment=64KiB"]


def write(node, start, transactions=1, rows=10):
    db = connect(node.path("a.db"))
    try:
        for n in range(transactions):
            fill(db, rows, start + n * rows)
    finally:
        db.close()


@as_root()
def wipe(directory):
    shutil.rmtree(directory, ignore_errors=True)
    os.mkdir(directory)


@as_root()
def copy_files(source, target):
    """Copies as `cp -a` does. A running node may rename a temporary file meanwhile."""
    done = subprocess.run(["cp", "-a", source + "/.", target], capture_output=True, text=True, timeout=60, check=False)
    if "replaced while being copied" in done.stderr:
        return copy_files(source, target)
    assert all(".tmp'" in line for line in done.stderr.splitlines()), done.stderr


@as_root()
def copy_blocks(source, target):
    """Stands for a block-level copy: without the stamp, the directory does not show that it is a copy."""
    wipe(target)
    copy_files(source, target)
    os.unlink(os.path.join(target, "volume"))


def mode(node):
    return os.stat(node.path("a.db")).st_mode & 0o777


def node_id(node):
    return node.status()["node_id"]


def members(node):
    return {member["url"]: member["node_id"] for member in node.status()["election"]["members"] if member["in_sync"]}


class StaticLease(ClusterCase):
    def setUp(self):
        super().setUp()
        self.primary = self.node("primary", extra=SHORT_LOG)
        self.replica = self.node("replica", self.primary)
        write(self.primary, 0)
        settled_position(self.primary, self.replica, "a.db")

    def assert_refuses(self, node, rows):
        wait_until(lambda: "refusal" in node.status()["primary"], 20, node.log_tail)
        self.assertEqual(count(node.path("a.db")), rows)
        self.assertEqual(node.get("/v1/ready")[0], 200)
        self.assertIn("sluice repair rejoin --force", self.sluice("status", "--url", node.url)[0])
        self.assertIn("sluice repair rejoin --force", node.log_tail())
        self.assertIn(b"sluice_primary_refused 1\n", node.get("/metrics")[1])

    def assert_override_saves(self, rows):
        self.sluice("repair", "rejoin", "--force", "--url", self.replica.url)
        settled_position(self.primary, self.replica, "a.db")
        (report,) = self.replica.status()["diverged"]
        saved = os.path.join(self.root, "saved.db")
        self.sluice("repair", "diverged", "export", "--url", self.replica.url, "a.db", report["id"], saved)
        with as_root():
            self.assertEqual(count(saved), rows)

    def restore_older_primary(self):
        """Leaves the replica stopped with 20 rows, and the primary running with 10 and its old id."""
        backup = os.path.join(self.root, "backup")
        copy_blocks(self.primary.data, backup)
        write(self.primary, 10)
        settled_position(self.primary, self.replica, "a.db")
        self.replica.stop()
        self.primary.stop()
        wipe(self.primary.data)
        copy_files(backup, self.primary.data)
        self.primary.start()

    def outgrow_log(self):
        write(self.primary, 1000, transactions=8, rows=5000)
        self.primary.stop()  # checkpoints the checksums, which releases the log
        self.primary.start()
        wait_until(lambda: int(self.primary.status()["databases"][0]["log"]["first"], 16) > 5, 20, "the log is cut")

    def test_chain_keeps_serving_after_primary_restarts_empty(self):
        edge = self.node("edge", self.replica)
        settled_position(self.primary, edge, "a.db")
        self.primary.stop()
        wipe(self.primary.data)
        self.primary.start()
        self.assert_refuses(self.replica, 10)
        for node in (self.replica, edge):
            node.kill()
            node.start()
            node.wait_ready()
        self.assert_refuses(self.replica, 10)
        self.assertEqual(count(edge.path("a.db")), 10)

    def test_primary_of_another_cluster_with_more_transactions_is_refused(self):
        self.replica.stop()
        self.primary = self.node("other", extra=SHORT_LOG)
        self.outgrow_log()
        self.replica.primary_url = self.primary.url
        self.replica.start()
        self.assert_refuses(self.replica, 10)
        self.sluice("repair", "rejoin", "--url", self.replica.url, code=2)
        self.assert_override_saves(10)
        self.sluice("repair", "rejoin", "--force", "--url", self.replica.url, code=1)

    def test_restored_primary_is_refused_however_much_it_writes(self):
        self.restore_older_primary()
        for advance in (lambda: None, lambda: write(self.primary, 100, transactions=2), self.outgrow_log):
            self.replica.kill()
            advance()
            self.replica.start()
            self.assert_refuses(self.replica, 20)
        self.assert_override_saves(20)

    def test_replica_that_missed_restarts_and_the_log_follows(self):
        self.replica.stop()
        self.primary.kill()
        self.primary.start()
        self.outgrow_log()
        self.replica.start()
        settled_position(self.primary, self.replica, "a.db")
        self.assertNotIn("diverged", self.replica.status())

    def test_refusal_ends_when_the_right_disk_returns(self):
        self.primary.stop()
        right, self.primary.data = self.primary.data, self.primary.data + "-empty"
        self.primary.start()
        self.assert_refuses(self.replica, 10)
        self.primary.stop()
        self.primary.data = right
        self.primary.start()
        write(self.primary, 10)
        settled_position(self.primary, self.replica, "a.db")
        self.assertNotIn("refusal", self.replica.status()["primary"])

    def lose_metadata(self, copy, restart):
        backup = os.path.join(self.root, "backup")
        wait_until(lambda: self.replica.status()["primary"].get("adopted"), 20, "the replica has caught up")
        copy(self.primary.data, backup)
        if restart:
            self.primary.stop()
            self.primary.start()
        os.chmod(self.primary.path("a.db"), 0o600)
        wait_until(lambda: mode(self.replica) == 0o600, 20, "the mode is replicated")
        self.primary.stop()
        self.primary.data = backup
        self.primary.start()
        self.assert_refuses(self.replica, 10)
        self.assertEqual(mode(self.replica), 0o600)
        self.sluice("repair", "rejoin", "--force", "--url", self.replica.url)
        wait_until(lambda: mode(self.replica) != 0o600, 20, "the replica takes the old mode")

    def test_copy_that_lacks_only_metadata_is_refused(self):
        self.lose_metadata(copy_files, restart=False)

    def test_snapshot_that_lacks_only_metadata_is_refused(self):
        self.lose_metadata(copy_blocks, restart=True)

    def test_manual_failover_needs_no_override(self):
        behind = self.node("behind", self.primary)
        settled_position(self.primary, behind, "a.db")
        behind.stop()
        write(self.primary, 10)
        settled_position(self.primary, self.replica, "a.db")
        self.replica.stop()
        self.primary.kill()
        self.primary.start()  # begins an epoch that the replicas never see
        write(self.primary, 20)
        self.primary.kill()
        self.replica.primary_url = None
        self.replica.start()
        write(self.replica, 100, rows=1)
        for node in (behind, self.primary):
            node.primary_url = self.replica.url
            node.start()
            settled_position(self.replica, node, "a.db")
            self.assertEqual(count(node.path("a.db")), 21)

    def test_manual_failover_to_a_lower_epoch_number(self):
        self.replica.stop()
        for _ in range(3):
            self.primary.stop()
            self.primary.start()
        write(self.primary, 10)
        self.primary.stop()
        self.replica.primary_url = None
        self.replica.start()
        self.primary.primary_url = self.replica.url
        self.primary.start()
        for start in (100, 200):
            write(self.replica, start, rows=1)
            settled_position(self.replica, self.primary, "a.db")
        self.assertEqual(len(self.primary.status()["diverged"]), 1)
        wait_until(lambda: self.primary.status()["adopted"] == self.replica.status()["epoch"] == 2, 20, self.primary.log_tail)

    def test_former_primary_refuses_a_restored_primary(self):
        restored = self.node("restored", start=False)
        self.replica.stop()
        wipe(restored.data)
        copy_files(self.replica.data, restored.data)
        write(self.primary, 10)
        self.primary.stop()
        os.makedirs(restored.path(""), exist_ok=True)
        with socket.create_server(("127.0.0.1", 0)) as taken:  # a failed start must not hide the copy
            self.sluice("mount", "--data", restored.data, "--listen", f"127.0.0.1:{taken.getsockname()[1]}", restored.path(""), code=1)
        restored.start()
        self.primary.primary_url = restored.url
        self.primary.start()
        self.assert_refuses(self.primary, 20)

    def test_backup_of_a_running_node_is_detected_after_a_crash(self):
        @as_root()
        def stamp(directory):
            return pathlib.Path(directory, "volume").read_bytes()

        before = node_id(self.replica)
        backup = os.path.join(self.root, "backup")
        copy_files(self.replica.data, backup)
        write(self.primary, 10)
        wait_until(lambda: stamp(self.replica.data) != stamp(backup), 20, "the replica replaces its stamp")
        self.replica.kill()
        copy_files(backup, self.replica.data)
        self.replica.start()
        self.assertNotEqual(node_id(self.replica), before)

    def test_clones_join_with_new_ids(self):
        nodes = [self.primary, self.replica]
        before = [node_id(node) for node in nodes]
        for original, upstream in ((a, b) for a in nodes[:2] for b in nodes[:2]):
            clone = self.node(f"clone{len(nodes)}", upstream, start=False)
            copy_blocks(original.data, clone.data)
            clone.start()
            nodes.append(clone)
        wait_until(lambda: len({node_id(node) for node in nodes}) == 6, 20, "every node has its own id")
        self.assertEqual([node_id(node) for node in nodes[:2]], before)
        write(self.primary, 10)
        for node in nodes[1:]:
            settled_position(self.primary, node, "a.db")

    def test_restore_over_existing_files_changes_the_id_but_a_restart_does_not(self):
        before = node_id(self.primary)
        backup = os.path.join(self.root, "backup")
        self.primary.stop()
        copy_files(self.primary.data, backup)
        self.primary.extra += ["--hostname", "renamed"]
        self.primary.start()
        self.assertEqual(node_id(self.primary), before)
        self.primary.stop()
        copy_files(backup, self.primary.data)
        self.primary.start()
        self.assertNotEqual(node_id(self.primary), before)


class BackingTree(ClusterCase):
    """Only the primary's DATA/fs changes. The replica has 20 rows, and the tree `old` has 10."""

    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.pair()
        self.tree = os.path.join(self.primary.data, "fs")
        self.old, self.new = (os.path.join(self.root, name) for name in ("old", "new"))
        for start, permissions, copy in ((0, 0o644, self.old), (10, 0o600, self.new)):
            write(self.primary, start)
            os.chmod(self.primary.path("a.db"), permissions)
            settled_position(self.primary, self.replica, "a.db")
            copy_files(self.tree, copy)

    def start_with(self, tree):
        wipe(self.tree)
        copy_files(tree, self.tree)
        self.primary.start()

    def assert_withheld(self):
        self.assertIn("without a complete copy", self.primary.status()["databases"][0].get("fault", ""))
        os.mkdir(self.primary.path("later"))
        wait_until(lambda: os.path.isdir(self.replica.path("later")), 20, "the replica follows")
        self.assertEqual((count(self.replica.path("a.db")), mode(self.replica)), (20, 0o600))
        self.primary.stop()

    def assert_resumes(self):
        self.start_with(self.new)
        write(self.primary, 20)
        settled_position(self.primary, self.replica, "a.db")
        self.assertEqual(count(self.replica.path("a.db")), 30)

    def edit(self, tree):
        """Gives the database a content that the log has never had."""
        with as_root():
            db = connect(os.path.join(tree, "a.db"))
            db.execute("PRAGMA user_version=1")
            db.close()

    def assert_rolled_forward(self):
        self.assertEqual(count(self.primary.path("a.db")), 20)
        write(self.primary, 20)
        settled_position(self.primary, self.replica, "a.db")
        self.assertEqual(count(self.replica.path("a.db")), 30)
        self.primary.verify("a.db")

    def end_without_a_trace(self, *files):
        self.primary.kill()
        with as_root():
            for name in files:
                os.unlink(os.path.join(self.primary.data, name))

    def test_older_files_are_rolled_forward(self):
        self.primary.stop()
        self.start_with(self.old)
        self.assert_rolled_forward()

    def test_older_files_are_rolled_forward_after_the_container_was_killed(self):
        self.end_without_a_trace("life")
        with as_root():
            os.utime(os.path.join(self.old, "a.db"))  # only the content shows its age
        self.start_with(self.old)
        self.assert_rolled_forward()

    def test_older_files_are_rolled_forward_after_a_power_failure(self):
        self.end_without_a_trace("life", "lock")  # `lock` names the boot
        self.start_with(self.old)
        self.assert_rolled_forward()

    def test_commits_survive_the_removal_of_their_wal_after_a_crash(self):
        writer = self.connection_process(self.primary.path("a.db"))
        writer.execute("PRAGMA journal_mode=wal", "UPDATE t SET text = 'new'")
        settled_position(self.primary, self.replica, "a.db")
        writer.kill()
        self.end_without_a_trace("fs/a.db-wal", "fs/a.db-shm")
        self.primary.start()
        self.assertEqual(self.connection_process(self.primary.path("a.db")).execute("SELECT DISTINCT text FROM t"), [("new",)])
        self.assert_rolled_forward()

    def test_old_journal_does_not_undo_later_commits(self):
        writer = self.connection_process(self.primary.path("a.db"))
        writer.execute("PRAGMA synchronous=OFF", "BEGIN", "UPDATE t SET text = 'old'")
        with open(self.primary.path("a.db-journal"), "rb") as file:
            journal = file.read()
        writer.execute("ROLLBACK", "UPDATE t SET text = 'new'")
        settled_position(self.primary, self.replica, "a.db")
        writer.close()
        self.end_without_a_trace()
        with as_root(), open(os.path.join(self.tree, "a.db-journal"), "wb") as file:
            file.write(journal)
        self.primary.start()
        self.assertEqual(self.connection_process(self.primary.path("a.db")).execute("SELECT DISTINCT text FROM t"), [("new",)])
        self.assert_rolled_forward()

    def test_wal_that_appears_after_a_clean_stop_is_withheld(self):
        with contextlib.closing(connect(self.primary.path("a.db"))) as db:
            db.execute("PRAGMA journal_mode=wal")
        self.primary.stop()
        editor = self.connection_process(os.path.join(self.tree, "a.db"), user=ROOT)
        editor.execute("DELETE FROM t")
        editor.kill()
        self.primary.start()
        self.assert_withheld()

    def test_edited_files_are_withheld_until_an_export_replaces_them(self):
        self.primary.stop()
        self.edit(self.old)
        self.start_with(self.old)
        self.assert_withheld()
        export = os.path.join(self.root, "export.db")
        self.sluice("db", "export", "--url", self.replica.url, "--name", "a.db", export)
        with as_root():
            shutil.copyfile(export, os.path.join(self.new, "a.db"))
        self.assert_resumes()

    def test_operator_adopts_edited_files(self):
        self.end_without_a_trace("life")
        self.edit(self.old)
        self.start_with(self.old)
        self.assert_withheld()
        self.primary.start()
        self.assertRaises(sqlite3.OperationalError, count, self.primary.path("a.db"))
        self.assertIn("is not withheld", self.sluice("repair", "adopt", "--url", self.primary.url, "other.db", code=1)[1])
        self.sluice("repair", "adopt", "--url", self.primary.url, "a.db")
        settled_position(self.primary, self.replica, "a.db")
        self.assertEqual(count(self.replica.path("a.db")), 10)
        write(self.primary, 20)
        settled_position(self.primary, self.replica, "a.db")
        self.assertEqual((count(self.replica.path("a.db")), mode(self.replica)), (20, mode(self.primary)))

    def test_adopting_a_missing_file_needs_force(self):
        self.end_without_a_trace("fs/a.db")
        self.primary.start()
        self.assertIn("--force", self.sluice("repair", "adopt", "--url", self.primary.url, "a.db", code=1)[1])
        self.sluice("repair", "adopt", "--force", "--url", self.primary.url, "a.db")
        settle(self.primary, self.replica)
        self.assertFalse(os.path.exists(self.replica.path("a.db")))

    def test_file_lost_in_a_power_failure_is_withheld_until_it_returns(self):
        self.primary.kill()
        with as_root():
            os.unlink(os.path.join(self.primary.data, "lock"))  # names the boot
            os.unlink(os.path.join(self.tree, "a.db"))
        self.primary.start()
        self.assert_withheld()
        self.assert_resumes()


class Elections(ClusterCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.elected_pair(ttl="3s")
        write(self.primary, 0)
        settled_position(self.primary, self.replica, "a.db")
        wait_until(lambda: len(members(self.primary)) == 2, 20, "both nodes are members")

    def clone(self, original, number=3):
        node = ClusterNode(BINARY, self.root, Loopback(2), self.store, number, ["--lease-ttl", "3s"])
        self.addCleanup(node.close)
        copy_blocks(original.data, node.data)
        return node

    def test_clones_become_new_members(self):
        before = members(self.primary)
        for number, original in enumerate((self.primary, self.replica), 3):
            clone = self.clone(original, number)
            clone.start()
            clone.await_log("continues as the new node")
        wait_until(lambda: len(members(self.primary)) == 3, 30, lambda: members(self.primary))
        self.assertLessEqual(before.items(), members(self.primary).items())

    def test_old_clone_does_not_lead_for_its_dead_original(self):
        clone = self.clone(self.primary)
        write(self.primary, 10)
        settled_position(self.primary, self.replica, "a.db")
        self.replica.kill()
        self.primary.kill()
        clone.start()
        wait_until(lambda: "may be a clone" in clone.status()["election"]["waits_for"], 30, clone.log_tail)
        self.replica.start()
        for node in (self.replica, clone):
            node.wait_ready()
            self.assertEqual(count(node.path("a.db")), 20)

    def test_snapshot_from_an_earlier_epoch_does_not_lead_alone(self):
        restored, other = self.replica, self.primary
        snapshot = os.path.join(self.root, "snapshot")
        copy_blocks(restored.data, snapshot)
        restored.promote()
        write(restored, 10)
        settled_position(restored, other, "a.db")
        self.sluice("cluster", "run", "--promote", "--url", other.url, "--", "true")
        other.kill()
        restored.kill()
        restored.data = snapshot
        restored.start()
        wait_until(lambda: "old copy of its disk" in restored.status()["election"]["waits_for"], 30, restored.log_tail)
        other.start()
        for node in (other, restored):
            node.wait_ready()
            wait_until(lambda node=node: count(node.path("a.db")) == 20, 20, node.log_tail)

    def recorded_counter(self):
        return next(member["counter"] for member in self.primary.status()["election"]["members"] if member["url"] == self.replica.url)

    @as_root()
    def take_snapshot(self):
        """Returns a copy of the replica's disk, and the counter in it."""
        snapshot = os.path.join(self.root, "snapshot")
        self.replica.suspend()
        copy_blocks(self.replica.data, snapshot)
        self.replica.resume()
        return snapshot, int.from_bytes(pathlib.Path(snapshot, "epochs").read_bytes()[40:48], "little")

    def test_snapshot_from_the_current_epoch_does_not_lead_alone(self):
        snapshot, counter = self.take_snapshot()
        write(self.primary, 10)
        settled_position(self.primary, self.replica, "a.db")
        wait_until(lambda: self.recorded_counter() > counter, 20, "the record has a later counter")
        self.assert_does_not_lead_alone(snapshot)

    def test_snapshot_of_a_member_that_lags_in_one_database_does_not_lead_alone(self):
        def lock(index):
            with contextlib.suppress(OSError):
                fcntl.lockf(index, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 120)  # SQLite's write lock
                return True
            return False

        self.replica.stop()
        self.replica.extra += ["--replica-writes", "reject"]  # the node then leaves the write lock free
        self.replica.start()
        self.replica.wait_ready()
        with contextlib.closing(connect(self.primary.path("lagging.db"))) as db:
            fill(db, 1)
            held = settled_position(self.primary, self.replica, "lagging.db")
            with open(self.replica.path("lagging.db-shm"), "r+b") as index:
                wait_until(lambda: lock(index), 30, "the lock is granted")
                fill(db, 1, 1)
                wait_until(lambda: len(members(self.primary)) == 1, 30, "the replica is out of sync")
                snapshot, counter = self.take_snapshot()
                write(self.primary, 10)
                # No barrier can pass while the other database lags.
                wait_until(lambda: self.replica.position("a.db") == self.primary.position("a.db"), 60, self.replica.log_tail)
                wait_until(lambda: self.recorded_counter() > counter, 20, "the record has a later counter")
                self.assertEqual(self.replica.position("lagging.db"), held)
        self.assert_does_not_lead_alone(snapshot)

    def assert_does_not_lead_alone(self, snapshot):
        self.primary.kill()
        self.replica.kill()
        self.replica.data = snapshot
        self.replica.start()
        wait_until(lambda: "old copy of its disk" in self.replica.status()["election"]["waits_for"], 30, self.replica.log_tail)
        self.primary.start()
        for node in (self.primary, self.replica):
            node.wait_ready()
            wait_until(lambda node=node: count(node.path("a.db")) == 20, 20, node.log_tail)

    def test_member_keeps_its_id_at_a_new_address(self):
        before = node_id(self.replica)
        self.replica.stop()
        moved = self.clone(self.replica)
        moved.data = self.replica.data
        moved.start()
        self.sluice("cluster", "run", "--promote", "--url", moved.url, "--", "true")
        self.assertEqual(members(moved)[moved.url], before)
        self.assertEqual(len(moved.status()["election"]["members"]), 2)

    def test_whole_cluster_moves_to_new_addresses(self):
        before = {node_id(self.primary), node_id(self.replica)}
        self.replica.stop()
        self.primary.stop()
        moved = [self.clone(self.primary, 3), self.clone(self.replica, 4)]
        for node in moved:
            node.extra += ["--members", ",".join(other.url for other in moved)]
            node.start()
        for node in moved:
            node.wait_ready()
        self.assertEqual({node_id(node) for node in moved}, before)


class Quorum(ClusterCase):
    def test_member_that_cannot_store_its_counter_stops_acknowledging(self):
        primary, replica = self.elected_pair(["--sync", "2", "--sync-timeout", "1s"])

        def commits():
            with contextlib.closing(connect(primary.path("a.db"))) as db, contextlib.suppress(sqlite3.OperationalError):
                db.execute(f"PRAGMA user_version={next(versions)}")
                return True
            return False

        @as_root()
        def chattr(flag):
            subprocess.run(["chattr", flag, os.path.join(replica.data, "epochs")], check=True, timeout=30)

        versions = itertools.count(1)
        wait_until(commits, 30, "the replica counts")
        chattr("+i")
        self.addCleanup(chattr, "-i")
        wait_until(lambda: not commits(), 30, "a commit fails", interval=0.1)
        self.assertIn("until it can store its counter", replica.log_tail())
        chattr("-i")
        wait_until(commits, 30, "the replica counts again")

    def test_clone_acknowledges_commits_only_after_it_is_recorded(self):
        options = ["--sync", "2", "--sync-timeout", "30s"]
        primary, replica = self.elected_pair(extra=options)
        write(primary, 0)
        clone = ClusterNode(BINARY, self.root, Loopback(2), self.store, 3, options)
        self.addCleanup(clone.close)
        replica.stop()
        copy_blocks(replica.data, clone.data)
        clone.start()
        write(primary, 10)
        self.assertEqual(set(members(primary)), {primary.url, clone.url})


if __name__ == "__main__":
    unittest.main()
