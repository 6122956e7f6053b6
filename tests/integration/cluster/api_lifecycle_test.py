"""API and file requests that last while the node changes its role or its worker."""

import concurrent.futures
import contextlib
import http.client
import os
import threading

from cases import ClusterCase, as_root, connect, wait_until
from nodes import child_of, has_exited


class HotRestart(ClusterCase):
    def test_import_that_has_failed_does_not_erase_later_commits(self):
        node = self.node("primary")
        source = self.database_file("source.db")
        writer = self.connection_process(node.path("app.db"))
        writer.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", "BEGIN", "INSERT INTO t VALUES('kept')")
        upload = http.client.HTTPConnection(node.host, node.port, timeout=60)
        self.addCleanup(upload.close)
        with as_root(), open(source, "rb") as file:
            upload.request("POST", "/v1/databases/app.db/import?replace=1", file.read())
        helper = wait_until(lambda: child_of(node.worker(), "internal-restore"), 30, "the import begins")
        node.wait_worker(after=node.kill_worker())
        self.assertRaises(OSError, upload.getresponse)
        writer.execute("COMMIT")
        wait_until(lambda: has_exited(helper), 30, "the import's process ends")
        self.assertEqual(writer.execute("SELECT * FROM t"), [("kept",)])


class Handoff(ClusterCase):
    @as_root()
    def test_import_that_spans_a_handoff_is_refused(self):
        old, new = self.elected_pair(["--replica-writes", "forward"])
        with open(self.database_file("source.db"), "rb") as source:
            content = source.read()
        process = old.status()["process"]
        upload = http.client.HTTPConnection(old.host, old.port, timeout=60)
        self.addCleanup(upload.close)
        upload.request("POST", "/v1/databases/app.db/import", headers={"Content-Length": len(content), "Expect": "100-continue"})
        self.assertIn(b" 100 ", upload.sock.recv(4096))
        upload.send(content[:-1])
        new.promote()
        wait_until(lambda: old.status()["role"] == "replica", 30, "the former primary is a replica")
        upload.send(content[-1:])
        with upload.getresponse() as response:
            self.assertEqual((response.status, b"changed its role" in response.read()), (503, True))
        self.assertEqual((old.status()["process"], new.status()["databases"]), (process, []))

    def test_successor_gets_the_last_commits_while_clients_make_directories(self):
        old, new = self.elected_pair(["--replica-writes", "forward"])
        done = threading.Event()
        changes = []

        def make_directories():
            while not done.is_set():
                for change in (os.mkdir, os.rmdir):
                    with contextlib.suppress(OSError):
                        change(old.path("directory"))
                        changes.append(change)

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            pool.submit(make_directories)
            try:
                wait_until(lambda: len(changes) > 2, 30, "directories come and go")
                with contextlib.closing(connect(old.path("app.db"))) as db:
                    db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t(x); INSERT INTO t VALUES(randomblob(4000000))")
                    new.promote()
            finally:
                done.set()
        with contextlib.closing(connect(new.path("app.db"))) as db:
            self.assertEqual(db.execute("SELECT length(x) FROM t").fetchall(), [(4000000,)])
        # The lease is free only when the former primary can answer.
        self.assertIn("this node is a replica now", old.log_tail(1000))

    def test_primary_keeps_its_lease_while_a_transaction_delays_its_demotion(self):
        old, new = self.elected_pair(ttl="3s")
        with contextlib.closing(connect(old.path("app.db"))) as db:
            db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t(x)")
            db.execute("BEGIN IMMEDIATE")
            new.promote()
            self.assertIn("this node is a replica now", old.log_tail(1000))
