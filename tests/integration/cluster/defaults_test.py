"""Nodes that get no flags beyond the necessary ones."""

import os
import sqlite3
import subprocess

from cases import ClusterCase, as_root, connect, count, fill, settled_position, wait_until


class Defaults(ClusterCase):
    def default_node(self, *prefix):
        node = self.node("primary", start=False)
        node.prefix = [*node.prefix, *prefix]
        node.start()
        return node

    def test_connection_writes_on_a_replica_and_survives_a_crash_and_a_promotion(self):
        primary, replica = self.elected_pair()
        db = connect(primary.path("a.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 10)
        db.close()
        settled_position(primary, replica, "a.db")
        pooled = connect(replica.path("a.db"), timeout=10)
        self.addCleanup(pooled.close)
        fill(pooled, 5, start=10)
        replica.wait_worker(after=replica.kill_worker())
        replica.promote()
        fill(pooled, 5, start=15)
        settled_position(replica, primary, "a.db")
        self.assertEqual(count(primary.path("a.db")), 20)

    def test_promoting_the_primary_changes_nothing(self):
        primary, _ = self.elected_pair()
        self.assertEqual(primary.status()["io"], "native")  # an elected node keeps it if it can make files immutable
        wait_until(lambda: [member["in_sync"] for member in primary.status()["election"]["members"]] == [True, True], 30, "two members")
        self.assertEqual(primary.request("POST", "/v1/promote")[0], 200)
        self.assertEqual(primary.status()["election"]["handoffs"], 0)

    def test_old_kernel_gets_no_hot_restart(self):
        node = self.default_node("setarch", "--uname-2.6")
        node.kill_worker()
        self.assertEqual(node.process.wait(30), 128 + 9)

    def test_sigkill_ends_the_whole_node(self):
        node = self.default_node()
        self.assertNotEqual(node.status()["process"], node.process.pid)
        node.process.kill()
        node.process.wait(30)
        node.start()
        self.assertEqual(node.status()["process"], node.worker())


class MountPoint(ClusterCase):
    def test_application_cannot_create_a_database_while_sluice_is_down(self):
        node = self.node("primary", start=False)
        with as_root():
            os.chown(node.mount, self.user, self.user)
            os.chmod(node.mount, 0o777)
        node.start()
        node.stop()
        self.assertRaisesRegex(sqlite3.OperationalError, "unable to open", connect, node.path("a.db"))
        node.start()
        connect(node.path("a.db")).close()

    @as_root()
    def test_immutable_mount_point_stops_root(self):
        node = self.node("primary", extra=["--immutable-mount-point"], start=False)
        self.addCleanup(subprocess.run, ["chattr", "-i", node.mount], check=True, timeout=30)
        self.addCleanup(node.close)
        for _ in range(2):
            node.start()
            connect(node.path("a.db")).close()
            node.stop()
            self.assertRaises(PermissionError, os.mkdir, node.path("directory"))
        self.assertNotIn("may create files", node.log_tail())
