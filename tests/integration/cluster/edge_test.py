"""Replicas that run an application far from their cluster."""

import concurrent.futures
import pathlib
import sqlite3
import time

from backup_case import execute
from cases import BINARY, connect, count, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from durability_test import RESPONSE, WEBSOCKET, insert
from proxy import Proxy
from proxy_test import ProxiedNode, ProxyCase, cookie_of


class Writes(ProxyCase):
    def pair_with_row(self, *extra):
        primary, replica = self.proxied_pair("--set", "proxy.position-timeout=60s", *extra)
        self.send(replica, "GET", "/rows", cookie_of(self.send(primary, "POST", "/rows")))
        return primary, replica

    def get(self, node, path, after=None):
        response = self.send(node, "GET", path, cookie_of(after) if after else None)
        return response.json["node"], response.json.get("rows")

    def test_get_that_writes_gets_the_answer_of_the_primary(self):
        _, replica = self.pair_with_row()
        for rows, path in enumerate(("/rows?write=1", "/visit"), 2):  # the first fails here, the second hides its error
            written = self.send(replica, "GET", path)
            self.assertEqual((written.json["node"], written.json["rows"]), ("primary", rows))
            self.assertEqual(self.get(replica, "/rows", written), ("replica", rows))
        self.assertEqual(self.get(replica, "/visit?when=never"), ("replica", 3))
        self.assertEqual(self.get(replica, "/upload?name=thumbnail"), ("primary", None))
        self.assertEqual(self.get(replica, "/rows?database=new.db&write=1"), ("primary", 1))
        self.assertNotIn("outside a request", self.sluice("status", "--url", replica.url)[0])

    def test_error_page_is_repeated_on_the_primary(self):
        primary, replica = self.pair_with_row()
        self.assertEqual(self.get(replica, "/locked?on=replica"), ("primary", None))
        self.assertEqual(self.requests_of(primary).count("GET /locked"), 1)

    def test_route_is_learned_while_it_always_writes(self):
        _, replica = self.pair_with_row()
        for _ in range(3):
            self.get(replica, "/visit")
            self.get(replica, "/visit?when=never")
        self.assertNotIn("write_routes", replica.status()["proxy"])
        for _ in range(10):
            self.get(replica, "/visit")
        self.assertEqual((replica.status()["proxy"]["write_routes"], self.requests_of(replica).count("GET /visit")), (["/visit"], 9))
        self.assertEqual([self.get(replica, "/visit?when=never")[0] for _ in range(10)], ["primary"] * 8 + ["replica"] * 2)

    def test_request_with_an_unsafe_method_is_not_repeated(self):
        primary, replica = self.pair_with_row("--proxy-passthrough", "/visit")
        self.assertEqual(self.served_by(replica, "POST", "/visit"), "replica")
        self.assertNotIn("POST /visit", self.requests_of(primary))

    def test_websocket_goes_to_the_primary_unless_it_is_listed(self):
        primary, replica = self.pair_with_row()
        listing = self.proxied("listing", primary.url, ["--proxy-passthrough", "/websocket"])
        for node in replica, listing:
            self.read_until(self.raw(node, WEBSOCKET), b"hello")
        self.assertEqual([self.requests_of(node).count("GET /websocket") for node in (primary, replica, listing)], [1, 0, 1])

    def test_write_outside_a_request_fails_and_is_reported(self):
        _, replica = self.pair_with_row()
        self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error", execute, replica.path("app.db"), "DELETE FROM t")
        self.assertIn("outside a request", self.sluice("status", "--url", replica.url)[0])
        self.assertEqual(self.get(replica, "/rows"), ("replica", 1))

    def test_attempts_leave_the_replica_whole_through_checkpoints_and_an_upgrade(self):
        primary, replica = self.pair_with_row()
        execute(primary.path("app.db"), "CREATE TABLE big(b)")

        def attempt(until):
            db = connect(replica.path("app.db"))
            attempts = 0
            while not until.done():
                self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error|locked", db.executescript, "BEGIN IMMEDIATE; DELETE FROM t; COMMIT")
                db.rollback()
                db.execute("PRAGMA wal_checkpoint(PASSIVE)")
                self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone(), (1,))
                attempts += 1
            db.close()
            return attempts

        def write():
            for step in range(60):
                execute(primary.path("app.db"), "DELETE FROM big; INSERT INTO big VALUES(randomblob(400000))")
                if step == 30:
                    self.sluice("upgrade", "--url", replica.url)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writing = pool.submit(write)
            self.assertGreater(attempt(writing), 0)
            writing.result()
        self.assertEqual(self.get(replica, "/rows", self.send(primary, "POST", "/rows")), ("replica", 2))
        self.sluice("db", "check", "--url", replica.url, "app.db")
        self.assertEqual(replica.status()["primary"]["resyncs"], 0)


class Cluster(ProxyCase):
    def test_replica_follows_the_cluster_and_serves_without_it(self):
        first, second = self.elected_pair(node_class=ProxiedNode)
        for member in first, second:
            self.start_app(member)
        edge = self.proxied("edge", second.url)
        wait_until(lambda: edge.status()["primary"]["url"] == first.url, 30, edge.log_tail)
        self.send(edge, "POST", "/rows")
        first.stop()
        second.wait_primary()
        self.assertEqual(self.send(edge, "GET", "/rows", cookie_of(self.send(edge, "POST", "/rows"))).json["rows"], 2)

        first.start()
        first.wait_ready()
        edge.stop()
        second.stop()  # the only node that its setting names
        first.wait_primary()
        edge.start()
        self.assertEqual(self.send(edge, "GET", "/rows", cookie_of(self.send(edge, "POST", "/rows"))).json["rows"], 3)

        wait_until(lambda: self.send(edge, "GET", "/rows").json["rows"] == 3, 30, edge.log_tail)
        edge.stop()
        first.stop()
        edge.command = ["sh", "-c", 'echo started; exec sleep 600']
        edge.start()
        wait_until(lambda: edge.status()["application"]["state"] == "running", 30, edge.log_tail)
        self.assertEqual([self.send(edge, "GET", path).json["rows"] for path in ("/rows", "/visit")], [3, 3])

    def test_edge_gets_only_confirmed_commits_and_never_waits(self):
        own, access = ["--token-file", self.file("own", "own-token")], ["--access-file", self.file("access", "replica edge-token\n")]
        primary = self.proxied("primary", extra=[*own, *access, "--sync", "2", "--sync-timeout", "60s", *RESPONSE])
        primary.token = "own-token"
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        self.node("member", extra=[*own, "--primary-url", f"http://127.0.0.1:{link.port}"]).wait_ready()
        edge = self.proxied("edge", primary.url, ["--token-file", self.file("edge.token", "edge-token")])
        edge.token = "edge-token"
        self.send(edge, "GET", "/rows", cookie_of(self.send(edge, "POST", "/rows")))
        link.stall()
        insert(primary)
        time.sleep(0.3)  # a commit that is not held back would arrive within this time
        self.assertEqual([self.send(edge, "GET", "/rows").json[field] for field in ("node", "rows")], ["edge", 1])
        link.heal()
        settled_position(primary, edge, "app.db")
        self.assertEqual(self.send(edge, "GET", "/rows").json["rows"], 2)


class Voters(ProxyCase):
    def machines(self, number):
        network = Loopback(number)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = [ClusterNode(BINARY, self.root, network, store, index) for index in range(number)]
        for node in nodes:
            node.has_default_sync = True
            self.addCleanup(node.close)
        nodes[0].start()
        nodes[0].wait_primary()
        execute(nodes[0].path("app.db"), "PRAGMA journal_mode=wal; CREATE TABLE t(x)")
        self.assertEqual(nodes[0].status()["sync"]["mode"], "quorum")
        return nodes

    def test_machines_stop_in_quick_succession(self):
        nodes = self.machines(7)
        reader = nodes[6]
        reader.extra += ["--candidate=false"]
        for node in reversed(nodes[1:]):
            node.start()
            node.wait_ready()
        nodes[0].wait_members(3)
        nodes[1].promote()
        for rows, node in enumerate(nodes[1:5], 1):
            node.stop()
            execute(nodes[0].path("app.db"), "INSERT INTO t VALUES(1)")
            self.assertEqual(count(nodes[0].path("app.db")), rows)
        primary = nodes[0] if nodes[0].is_primary() else nodes[5]
        members = {member["hostname"] for member in primary.status()["election"]["members"]}
        self.assertEqual((len(members), members & {"node0", "node5", "node6"}), (3, {"node0", "node5"}))
        settled_position(primary, reader, "app.db")

    def test_either_of_two_goes_on_alone_with_every_commit(self):
        first, second = self.machines(2)
        for rows, (lost, remaining) in enumerate(((second, first), (first, second))):
            second.start()
            second.wait_ready()
            first.wait_members(2)
            execute(lost.path("app.db"), "INSERT INTO t VALUES(1)")
            lost.kill()
            execute(remaining.path("app.db"), "INSERT INTO t VALUES(1)")
            self.assertEqual(count(remaining.path("app.db")), 2 * rows + 2)
            self.assertIn("on one disk only", self.sluice("status", "--url", remaining.url)[0])

    def test_one_of_two_does_not_lead_alone_without_a_database(self):
        first, second = self.machines(2)
        second.start()
        first.wait_members(2)
        execute(first.path("app.db"), "INSERT INTO t VALUES(1)")
        for node in second, first:
            node.kill()
        for segment in pathlib.Path(second.data, "log", "app.db").glob("*.seg"):
            segment.write_bytes(b"x" * segment.stat().st_size)
        second.start()
        wait_until(lambda: "this node lacks app.db" in second.log_tail(), 30, second.log_tail)
        first.start()
        execute(first.path("app.db"), "INSERT INTO t VALUES(1)")
        self.assertEqual(count(first.path("app.db")), 2)
