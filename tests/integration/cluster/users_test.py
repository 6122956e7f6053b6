"""Checks that the fixture runs applications without privileges, and nodes as root."""

import concurrent.futures
import os
import sqlite3
import subprocess

from cases import OTHER_USER, ROOT, USER, ClusterCase, as_root, connect, count, fill, settled_position


class DefaultUser(ClusterCase):
    def test_application_is_unprivileged_and_the_node_is_root(self):
        primary, replica = self.pair()
        with open(f"/proc/{primary.worker()}/status", encoding="ascii") as status:
            self.assertIn("Uid:\t0\t0\t0\t0", status.read())
        path = primary.path("a.db")
        db = connect(path)
        fill(db, 3)
        db.close()
        self.assertEqual((os.stat(path).st_uid, os.stat(path).st_gid), (USER, USER))
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 3)
        self.assertRaises(PermissionError, os.chown, path, OTHER_USER, OTHER_USER)

        with as_root():
            os.chown(path, ROOT, ROOT)
            os.chmod(path, 0o660)
        self.assertFalse(os.access(path, os.R_OK))
        self.assertRaises(PermissionError, os.open, path, os.O_RDONLY)
        self.assertRaisesRegex(sqlite3.OperationalError, "unable to open", count, path)
        self.assertRaisesRegex(sqlite3.OperationalError, "unable to open", self.connection_process, path)
        self.assertEqual(self.connection_process(path, ROOT).value("SELECT count(*) FROM t"), 3)

    def test_threads_and_child_processes_are_unprivileged(self):
        status = subprocess.check_output("cat /proc/self/status", shell=True, text=True, timeout=60)
        self.assertIn("Uid:" + f"\t{USER}" * 4, status)
        self.assertIn("CapPrm:\t" + "0" * 16, status)
        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            self.assertEqual(thread.submit(os.geteuid).result(), USER)
            with as_root():
                self.assertEqual((os.geteuid(), thread.submit(os.geteuid).result()), (ROOT, USER))
