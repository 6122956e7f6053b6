"""The cluster's overview in `sluice status`, and the progress bars."""

import contextlib
import http.server
import json
import os
import pty
import re
import subprocess
import threading

from backup_case import add_rows
from cases import BINARY, ClusterCase, as_root, connect, fill, settled_position, wait_until
from nodes import DIE_WITH_PARENT


class Overview(ClusterCase):
    def status(self, node, *flags):
        return self.sluice("status", "--url", node.url, *flags)[0]

    def wait_for(self, node, pattern):
        """Returns the first status that matches."""
        return wait_until(lambda: re.search(pattern, output := self.status(node)) and output, 30,
                          lambda: f"{pattern}:\n{self.status(node)}", interval=0.1)

    def test_every_node_shows_a_failover_and_its_loss(self):
        first, second = self.elected_pair(ttl="2s")
        add_rows(first.path("a.db"))
        settled_position(first, second, "a.db")
        for node in (first, second):
            self.wait_for(node, r"\AReplicated, without a backup.*\nNo problems.\n\nData: 1 database.*\n\nNODE.*\nnode0.* primary +ready.*\nnode1.* replica +ready")

        second.promote()
        self.wait_for(first, r"PRIMARY CHANGED.*\n\S+ +node0 +node1 +0\n")

        # The primary commits without its replica, and dies.
        first.kill()
        add_rows(second.path("a.db"))
        self.assertRegex(self.wait_for(second, "node0: the node is unreachable"), r"\AAt risk.*\nERROR.*\n +-> start it")
        wait_until(lambda: sum(member["in_sync"] for member in second.status()["election"]["members"]) == 1, 30, "node0 is out of sync")
        second.kill()
        first.start()
        self.assertIn("no primary", self.status(first).splitlines()[0])
        wait_until(lambda: first.request("POST", "/v1/promote?force=1")[0] == 200 or first.is_primary(), 30, "the forced promotion")
        first.wait_primary()
        second.start()
        self.wait_for(first, "node1: a.db: lost.found has 1 change set that")

    def test_primary_with_a_static_lease_reports_a_lost_replica(self):
        primary, replica = self.pair()
        self.assertRegex(self.wait_for(replica, "No problems."), r"primary +ready")
        self.assertRegex(self.wait_for(primary, "No problems."), r"replica +connected")
        replica.stop()
        self.wait_for(primary, "the replica has disconnected")
        replica.start()
        self.wait_for(primary, "No problems.")

    def test_edge_replica_learns_no_other_databases_and_gets_no_token(self):
        requests = []

        class Trap(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                requests.append(self.headers)

        trap = http.server.HTTPServer(("127.0.0.1", 0), Trap)
        self.addCleanup(trap.server_close)
        threading.Thread(target=trap.serve_forever).start()
        self.addCleanup(trap.shutdown)
        primary = self.node("primary", extra=["--token-file", self.file("admin", "admin"), "--access-file", self.file("access", "replica edge a.db")])
        edge = self.node("edge", primary, ["--token-file", self.file("edge-token", "edge"), "--databases", "a.db",
                                           "--advertise-url", f"http://127.0.0.1:{trap.server_port}"])
        primary.token, edge.token = "admin", "edge"
        add_rows(primary.path("secret.db"))
        edge.wait_ready()
        self.assertEqual(len(json.loads(primary.get("/v1/cluster")[1])["nodes"]), 2)
        self.assertEqual(requests, [])
        overview = edge.get("/v1/cluster")[1]
        self.assertNotIn(b"secret", overview)
        self.assertEqual(json.loads(overview)["problems"], [])

    def test_many_databases_are_summed_up(self):
        node = self.node("primary")
        for number in range(15):
            add_rows(node.path(f"tenant{number}.db"), rows=1, journal_mode="delete")
        self.assertEqual(self.wait_for(node, "15 databases").count("tenant"), 10)
        self.assertEqual(self.status(node, "--all").count("tenant"), 15)

    @as_root()
    def test_watch_continues_while_the_node_restarts(self):
        node = self.node("primary")
        with subprocess.Popen([*DIE_WITH_PARENT, "timeout", "60", BINARY, "status", "--watch", "--url", node.url], text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as watch:
            try:
                for text, then in (("At risk", node.stop), ("no connection", node.start), ("At risk", node.stop)):
                    self.assertTrue(any(text in line for line in watch.stdout), text)
                    then()
            finally:
                watch.terminate()


class Progress(ClusterCase):
    @as_root()
    def on_terminal(self, *arguments, meanwhile=lambda shown: None):
        """Runs the command line with a terminal as its standard error, and returns the output there."""
        ours, theirs = pty.openpty()
        shown = b""
        with subprocess.Popen(["timeout", "60", BINARY, *arguments], stdout=subprocess.DEVNULL, stderr=theirs) as process:
            os.close(theirs)
            with open(ours, "rb", buffering=0) as terminal, contextlib.suppress(OSError):  # EIO after the last close
                while piece := terminal.read(4096):
                    shown += piece
                    meanwhile(shown.decode())
        self.assertEqual(process.returncode, 0, shown)
        self.assertTrue(shown.endswith(b"\r\x1b[K"), "the bar is erased")
        return shown.decode()

    def test_bars_appear_only_on_a_terminal(self):
        node = self.node("primary")
        url = ("--url", node.url)
        source = self.database_file("a.db", rows=5000)
        self.assertRegex(self.on_terminal("import", *url, source), r"a\.db: uploading \[#* *\] +\d+ % of \S+ KiB")
        self.assertRegex(self.on_terminal("export", *url, "--name", "a.db", self.root + "/copy.db"), r"downloading \[#* *\] +\d+ % of")
        self.assertEqual(self.sluice("db", "import", *url, "--replace", source)[1], "")

        # A transaction that has written to the file holds the verification up until the bar has appeared.
        db = connect(node.path("a.db"))
        self.addCleanup(db.close)
        fill(db, 1, start=5000)
        db.executescript("PRAGMA cache_size=1; BEGIN; UPDATE t SET text = upper(text)")
        shown = self.on_terminal("db", "check", *url, meanwhile=lambda text: "checking [" in text and db.rollback())
        self.assertIn("a.db: checking [", shown)
