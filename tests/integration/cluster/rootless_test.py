"""Tests unprivileged nodes, which mount with fusermount3 and use the plain path."""

import os
import shutil
import stat
import subprocess

from cases import BINARY, ROOT, ClusterCase, Node, settle, wait_until

USER = 65534
EVERYBODY = stat.S_IROTH | stat.S_IWOTH


class Rootless(ClusterCase):
    user = ROOT  # prepares /dev/fuse, then starts the nodes and clients as USER

    def setUp(self):
        super().setUp()
        if os.stat("/dev/fuse").st_mode & EVERYBODY != EVERYBODY:
            self.open_device()
        # Other users may lack access to the build directory.
        self.binary = shutil.copy(BINARY, os.path.join(self.root, "sluice"))
        os.chmod(self.binary, 0o755)

    def open_device(self):
        """In this mount namespace only."""
        self.assertEqual(os.environ.get("SLUICE_TEST_ISOLATED"), "1", "run this test through tests/support/isolate")
        device = os.path.join(self.root, "fuse")
        os.mknod(device, 0o666 | stat.S_IFCHR, os.stat("/dev/fuse").st_rdev)
        os.chmod(device, 0o666)
        subprocess.run(["mount", "--bind", device, "/dev/fuse"], check=True, timeout=30)
        self.addCleanup(subprocess.run, ["umount", "/dev/fuse"], check=True, timeout=30)

    def node_of(self, user, name, primary=None, extra=()):
        node = Node(self.binary, self.root, name, primary.url if primary else None, extra, user)
        self.addCleanup(node.close)
        return node

    def sqlite(self, path, statements):
        """Only the node's user may look into its mount."""
        done = subprocess.run(["sqlite3", "-batch", "-bail", path, statements], user=USER, group=USER, extra_groups=[],
                              capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.strip()

    def txid(self, node):
        return node.status()["databases"][0]["txid"]

    def test_replica_forwards_owners_that_it_cannot_set(self):
        token = ["--token-file", self.file("token", "secret")]  # the nodes have different users
        primary = self.node("primary", extra=token)
        middle = self.node_of(USER, "middle", primary, token)
        middle.start()
        last = self.node("last", middle, token)
        os.mkdir(primary.path("tenant"), 0o550)
        shutil.copy(self.database_file("source.db"), primary.path("tenant/app.db"))
        os.chown(primary.path("tenant/app.db"), 12, 34)
        os.chmod(primary.path("tenant/app.db"), 0o440)

        def attributes(node):
            found = os.stat(os.path.join(node.data, "fs/tenant/app.db"))
            return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)
        primary.token = middle.token = last.token = "secret"
        settle(primary, middle, last)
        self.assertEqual(attributes(last), (12, 34, 0o440))
        self.assertEqual(attributes(middle), (USER, USER, 0o600))
        self.assertEqual(self.sqlite(middle.path("tenant/app.db"), "SELECT count(*) FROM t"), "100")

    def test_two_nodes(self):
        primary = self.node_of(USER, "primary")
        replica = self.node_of(USER, "replica", primary)
        primary.start()
        replica.start()
        for node in (primary, replica):
            self.assertEqual(node.status()["io"], "plain")
            with open(f"/proc/{node.worker()}/status", encoding="ascii") as file:
                self.assertIn(f"Uid:\t{USER}", file.read())
        database = primary.path("app.db")
        for mode in ("WAL", "DELETE", "WAL"):
            self.sqlite(database, f"PRAGMA journal_mode={mode}; CREATE TABLE IF NOT EXISTS t(x); INSERT INTO t VALUES('{mode}')")
        wait_until(lambda: primary.status()["databases"], 10, "the database is known")
        settle(primary, replica)
        self.assertEqual(self.sqlite(replica.path("app.db"), "SELECT group_concat(x, ' ') FROM t"), "WAL DELETE WAL")
        # A node that was killed leaves a dead mount that its user can take away.
        primary.kill()
        primary.start()
        self.sqlite(database, "INSERT INTO t VALUES('again')")
        settle(primary, replica)
        self.assertEqual(self.sqlite(replica.path("app.db"), "SELECT count(*) FROM t; PRAGMA integrity_check"), "4\nok")
        replica.stop()
        primary.stop()

    def test_defaults_and_doctor(self):
        node = Node(self.binary, self.root, "primary", user=USER)
        self.addCleanup(node.close)
        doctor = subprocess.run([*node.prefix, self.binary, "doctor", "--data", node.data, node.mount], capture_output=True, text=True,
                                timeout=60, check=True)
        self.assertRegex(doctor.stdout, "ok +FUSE")
        self.assertRegex(doctor.stdout, "WARNING +passthrough .*CAP_SYS_ADMIN")
        for _ in range(2):  # the first run leaves the mount point read-only
            node.start()
            self.sqlite(node.path("a.db"), "CREATE TABLE IF NOT EXISTS t(x)")
            node.wait_worker(after=node.kill_worker())
            self.sqlite(node.path("a.db"), "INSERT INTO t VALUES(1)")
            node.stop()
            self.assertEqual(stat.S_IMODE(os.stat(node.mount).st_mode), 0o555)

    def test_native_and_allow_other_report_missing_privileges(self):
        node = self.node_of(USER, "primary")

        def refused(code, *flags):
            done = subprocess.run(node.prefix + [self.binary, "mount", "--data", node.data, "--listen", "127.0.0.1:0", *flags,
                                                 node.mount], capture_output=True, text=True, timeout=60, check=False)
            self.assertEqual(done.returncode, code, done.stderr)
            return done.stderr
        self.assertIn("CAP_SYS_ADMIN", refused(1, "--io", "native"))
        with open("/etc/fuse.conf", encoding="utf-8") as conf:
            permitted = any(line.strip() == "user_allow_other" for line in conf)
        if not permitted:
            self.assertIn("user_allow_other", refused(2, "--allow-other"))
