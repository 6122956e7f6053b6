"""A node serves while it recovers a large backup (decision 0035)."""

import glob
import os
import shutil
import stat
import subprocess

from backup_case import FAST, BackupCase, add_rows, dump, execute
from cases import as_root, count, wait_until
from files_test import read, shell, write
from nodes import DIE_WITH_PARENT

TENANTS = 64


class EarlyRecoveryCase(BackupCase):
    """The backup has many small databases. Those in `self.held` cannot be downloaded until release()."""

    def setUp(self):
        super().setUp()
        original = self.backed_up("original")
        os.mkdir(original.path("tenants"))
        write(original.path("upload"), b"file")
        template = self.database_file("template.db", rows=3)
        for number in range(TENANTS):
            shutil.copyfile(template, original.path(f"tenants/{number}.db"))
        self.held = ["held.db", "tenants/9.db"]
        self.content = add_rows(original.path("held.db"))
        os.chmod(original.path("held.db"), 0o640)
        self.prepare(original)
        self.sync(original)
        self.size = os.stat(original.path("held.db")).st_size
        original.stop()

    def prepare(self, original):
        pass

    def start_held(self, node):
        """Starts the empty `node` with a directory in the place of each held database's download."""
        node.start()
        node.stop()
        self.obstacles = [f"{node.data}/restore/{name.replace('/', '%2F')}.partial" for name in self.held]
        with as_root():
            for path in self.obstacles:
                os.makedirs(path)
        node.extra += ["--backup", self.url(), *FAST]
        node.start()
        return node

    @as_root()
    def release(self):
        for path in self.obstacles:
            os.rmdir(path)

    def wait_pending(self, node, number):
        wait_until(lambda: node.status().get("pending_databases", 0) == number, 60, node.log_tail)

    def run_in(self, node, script):
        process = subprocess.Popen([*DIE_WITH_PARENT, "sh", "-pec", script], cwd=node.mount, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.stdout.close)
        self.addCleanup(process.kill)
        return process


class Static(EarlyRecoveryCase):
    def test_pending_database_is_listed_and_waits_while_the_others_work(self):
        node = self.start_held(self.node("primary", start=False))
        node.wait_ready()
        self.assertEqual((count(node.path("tenants/63.db")), read(node.path("upload"))), (3, b"file"))
        self.wait_pending(node, 2)
        info = os.stat(node.path("held.db"))
        self.assertEqual((stat.filemode(info.st_mode), info.st_uid, info.st_size), ("-rw-r-----", self.user, self.size))
        self.assertEqual(len([entry for entry in os.scandir(node.path("tenants")) if entry.is_file()]), TENANTS)
        clients = [self.run_in(node, script) for script in ("sqlite3 held.db 'SELECT count(*) FROM t'", "chmod 600 tenants/9.db; stat -c %a tenants/9.db")]
        add_rows(node.path("new.db"))
        add_rows(node.path("tenants/1.db"))
        self.sync(node)
        self.assertIn("2 database(s) are still being restored", self.sluice("status", "--url", node.url)[0])
        self.assertIn("is still being restored", self.sluice("db", "export", "--url", node.url, "--name", "held.db", self.output(), code=3)[1])
        replica = self.node("replica", node)
        wait_until(lambda: b"still restoring" in replica.get("/v1/ready")[1], 20, replica.log_tail)
        self.assertEqual([client.poll() for client in clients], [None, None])

        self.release()
        self.assertEqual([client.communicate(timeout=60)[0] for client in clients], ["50\n", "600\n"])
        replica.wait_ready()
        self.assertEqual(dump(replica.path("held.db")), self.content)
        changed = add_rows(node.path("held.db"))
        self.sluice("backup", "verify", "--url", node.url)
        self.assertEqual(self.restored("held.db"), changed)
        self.assertNotIn("restore", node.list_data(""))

    def test_rename_and_removal_wait(self):
        node = self.start_held(self.node("primary", start=False))
        self.wait_pending(node, 2)
        # One after the other, because a waiting client keeps the directory locked.
        for script, obstacle in zip(("rm held.db", "mv tenants moved"), self.obstacles):
            client = self.run_in(node, script)
            self.assertRaises(subprocess.TimeoutExpired, client.wait, 0.3)
            with as_root():
                os.rmdir(obstacle)
            self.assertEqual(client.wait(60), 0)
        self.assertEqual((count(node.path("moved/9.db")), os.path.exists(node.path("held.db"))), (3, False))
        self.sync(node)
        self.assertEqual({one["name"] for one in self.ranges("") if not one["deleted"] and one["name"].startswith("moved")}, {f"moved/{number}.db" for number in range(TENANTS)})

    def test_restarts_continue_and_keep_the_changes(self):
        node = self.node("primary", start=False)
        self.start_held(node)
        shell(node, "rm tenants/5.db")
        changed = add_rows(node.path("tenants/6.db"))
        client = self.run_in(node, "sqlite3 held.db 'SELECT count(*) FROM t'")
        node.wait_worker(node.kill_worker())
        self.wait_pending(node, 2)
        self.assertIsNone(client.poll())
        node.kill()
        self.assertIn("have not been restored yet", self.sluice("mount", "--data", node.data, "--listen", "127.0.0.1:0", self.root + "/other", code=2)[1])
        node.start()
        self.release()
        self.assertEqual((dump(node.path("held.db")), dump(node.path("tenants/6.db"))), (self.content, changed))
        self.wait_pending(node, 0)
        self.assertEqual(len(glob.glob(node.path("tenants/*.db"))), TENANTS - 1)
        self.sluice("backup", "verify", "--url", node.url)

    def test_pending_databases_stay_until_a_primary_streams(self):
        node = self.start_held(self.node("primary", start=False))
        self.wait_pending(node, 2)
        self.assertIn("2 database(s) are still being restored", self.sluice("backup", "verify", "--url", node.url, code=3)[1])
        node.stop()
        other = self.node("other", extra=["--restore-from", self.url()], start=False)
        node.extra += ["--primary-url", other.url]
        node.start()
        node.stop()
        del node.extra[-2:]
        node.start()
        self.wait_pending(node, 2)
        self.release()
        self.assertEqual(dump(node.path("held.db")), self.content)

    def test_pending_database_does_not_go_back(self):
        original = self.backed_up("second")
        self.wait_pending(original, 0)
        content = add_rows(original.path("held.db"))
        self.sync(original)
        original.stop()
        node = self.start_held(self.node("primary", start=False))
        self.wait_pending(node, 2)
        with as_root():
            os.rename(last := max(glob.glob(f"{self.directory}/held.db/ltx/0/*")), self.root + "/aside")
            self.release()
            wait_until(lambda: b"has lost its objects" in node.get("/v1/cluster")[1], 30, node.log_tail)
            os.rename(self.root + "/aside", last)
        self.assertEqual(dump(node.path("held.db")), content)
        self.assertNotIn("lost in a failover", node.log_tail(1000) + original.log_tail(1000))

    def test_sync_succeeds_while_restored_databases_appear(self):
        for number in range(8):
            node = self.backed_up(f"recovered{number}")
            node.wait_ready()
            self.sync(node)
            node.stop()

    def test_damaged_database_is_withheld(self):
        with as_root():
            os.truncate(min(glob.glob(f"{self.directory}/tenants/7.db/ltx/9/*")), 200)
        node = self.backed_up()
        with self.assertRaisesRegex(Exception, "unable to open|I/O"):
            execute(node.path("tenants/7.db"), "CREATE TABLE IF NOT EXISTS t(x)")
        self.node("replica", node).wait_ready()
        self.assertIn("tenants/7.db is STOPPED", self.sluice("status", "--url", node.url)[0])


class Elected(EarlyRecoveryCase):
    def prepare(self, original):
        subprocess.run(["sqlcipher", original.path("secret.db"), "PRAGMA key='k'; CREATE TABLE t(x); INSERT INTO t VALUES(7)"], check=True, stdout=subprocess.DEVNULL)

    def test_damaged_database_stays_withheld_through_a_handoff_and_restarts(self):
        with as_root():
            os.truncate(min(glob.glob(f"{self.directory}/tenants/7.db/ltx/9/*")), 200)
        first, second = self.elected_pair(["--backup", self.url(), *FAST])

        def assert_withheld(node):
            with self.assertRaisesRegex(Exception, "unable to open|I/O"):
                execute(node.path("tenants/7.db"), "CREATE TABLE IF NOT EXISTS t(x)")
            self.assertEqual(count(node.path("tenants/8.db")), 3)

        first.wait_members(2)
        for node in second, first:
            node.promote()
            assert_withheld(node)
        second.stop()
        first.stop()
        for node in first, second:
            node.start()
        first.wait_ready()
        first.promote()
        assert_withheld(first)
        self.sluice("repair", "adopt", "--url", first.url, "--force", "tenants/7.db")
        execute(first.path("tenants/7.db"), "CREATE TABLE t(x)")
        second.wait_ready()
        second.promote()
        self.assertEqual(count(second.path("tenants/7.db")), 0)

    def test_replicas_join_once_everything_is_restored(self):
        primary, replica = self.elected_pair(["--backup", self.url(), *FAST, "--sync", "quorum"])
        self.assertIn("every database has been restored", primary.log_tail(1000))
        shell(replica, "sqlite3 tenants/0.db 'VACUUM INTO \"copy.db\"'")
        primary.wait_members(2)
        replica.promote()
        self.assertEqual(dump(replica.path("held.db")), self.content)
        self.assertEqual(self.run_in(replica, "sqlcipher secret.db \"PRAGMA key='k'; SELECT x FROM t\"").communicate(timeout=60)[0].split()[-1], "7")
        self.sluice("backup", "verify", "--url", replica.url)
