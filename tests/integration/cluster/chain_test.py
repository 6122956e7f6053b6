"""Tests cascading replication. Positions, lag and the primary's name propagate, and cycles are refused."""

import os
import unittest

from cases import ClusterCase, connect, count, fill, integrity, settled_position, wait_until


def lag_ms(node):
    with open(node.path(".lag"), encoding="ascii") as file:
        return int(file.read())


class Chain(ClusterCase):
    def chain(self):
        primary = self.node("primary", extra=["--hostname", "the-primary"])
        middle = self.node("middle", primary, extra=["--hostname", "the-middle"])
        edge = self.node("edge", middle, extra=["--hostname", "the-edge"])
        edge.wait_ready()
        return primary, middle, edge

    def database(self, primary, name, rows=50):
        db = connect(primary.path(name))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, rows)
        return db

    def test_replicates_through_three_nodes(self):
        primary, middle, edge = self.chain()
        db = self.database(primary, "a.db")
        settled_position(primary, edge, "a.db")
        self.assertEqual(count(edge.path("a.db")), 50)
        for node in (middle, edge):
            with open(node.path(".primary"), encoding="ascii") as file:
                self.assertEqual(file.read().strip(), "the-primary")
        self.assertEqual(edge.status()["primary"]["via"], "the-middle")
        self.assertNotIn("via", middle.status()["primary"])
        for n in range(20):
            db.execute("INSERT INTO t VALUES(?, 'x')", (1000 + n,))
        position = settled_position(primary, edge, "a.db")
        # At each link, the acknowledged position is the durable position of the downstream node.
        for above, below in ((primary, middle), (middle, edge)):
            def acknowledged(node=above, name=below.status()["hostname"]):
                return [d["durable"] for r in node.status()["replicas"] if r["hostname"] == name
                        for d in r["databases"] if d["name"] == "a.db"] == [position.split("/")[0]]
            wait_until(acknowledged, 20, f"{above.name} knows what {below.name} has on disk")

    def test_late_edge_node_syncs_from_intermediate_node(self):
        primary = self.node("primary")
        middle = self.node("middle", primary)
        for n in range(5):
            os.makedirs(primary.path(f"tenants/{n % 2}"), exist_ok=True)
            self.database(primary, f"tenants/{n % 2}/{n}.db")
        middle.wait_ready()
        for n in range(5):
            settled_position(primary, middle, f"tenants/{n % 2}/{n}.db")
        edge = self.node("edge", middle)
        edge.wait_ready()
        for n in range(5):
            settled_position(primary, edge, f"tenants/{n % 2}/{n}.db")
            self.assertEqual(integrity(edge.path(f"tenants/{n % 2}/{n}.db")), "ok")

    def test_lag_covers_the_whole_chain(self):
        primary, middle, edge = self.chain()
        self.database(primary, "a.db")
        settled_position(primary, edge, "a.db")
        wait_until(lambda: lag_ms(edge) < 3000, 20, lambda: f"the edge's lag is {lag_ms(edge)} ms")
        primary.suspend()
        try:
            # Only the middle node can detect the silent primary. The edge node's connection is healthy.
            wait_until(lambda: lag_ms(edge) > 4000, 30, lambda: f"the edge's lag is {lag_ms(edge)} ms")
            self.assertTrue(edge.status()["primary"]["connected"])
        finally:
            primary.resume()
        wait_until(lambda: lag_ms(edge) < 3000, 30, lambda: f"the edge's lag is {lag_ms(edge)} ms")

    def test_recovers_after_intermediate_node_restarts(self):
        primary, middle, edge = self.chain()
        db = self.database(primary, "a.db")
        settled_position(primary, edge, "a.db")
        for n in range(3):
            db.execute("INSERT INTO t VALUES(?, 'before')", (1000 + n,))
            middle.kill()
            db.execute("INSERT INTO t VALUES(?, 'meanwhile')", (2000 + n,))
            middle.start()
            settled_position(primary, edge, "a.db")
        self.assertEqual(count(edge.path("a.db")), 56)

    def test_recovers_after_intermediate_node_loses_its_data(self):
        primary, middle, edge = self.chain()
        db = self.database(primary, "a.db")
        settled_position(primary, edge, "a.db")
        middle.stop()
        middle.erase_data()
        db.execute("INSERT INTO t VALUES(1000, 'meanwhile')")
        middle.start()
        settled_position(primary, edge, "a.db")
        self.assertEqual(count(edge.path("a.db")), 51)
        self.assertEqual(integrity(edge.path("a.db")), "ok")

    def test_database_unknown_to_primary_is_removed_along_the_chain(self):
        primary, middle, edge = self.chain()
        self.database(primary, "old.db").close()
        settled_position(primary, edge, "old.db")
        primary.stop()
        primary.erase_data()
        primary.start()
        db = self.database(primary, "new.db")
        wait_until(lambda: "refusal" in middle.status()["primary"], 20, "the middle node refuses the empty primary")
        self.sluice("repair", "rejoin", "--force", "--url", middle.url)
        settled_position(primary, edge, "new.db")
        self.assertFalse(os.path.exists(edge.path("old.db")))
        self.assertTrue(edge.list_data("lost+found"))
        db.execute("INSERT INTO t VALUES(1000, 'after')")
        self.database(primary, "old.db", rows=7)
        for name in ("new.db", "old.db"):
            settled_position(primary, edge, name)
        self.assertEqual(count(edge.path("old.db")), 7)


class Circles(ClusterCase):
    def test_replication_cycles_are_refused(self):
        for size in (2, 3):
            nodes = [self.node(f"c{size}-{n}", start=False) for n in range(size)]
            for n, node in enumerate(nodes):
                node.primary_url = nodes[(n + 1) % size].url
            for node in nodes:
                node.start()

            def told():
                return any("circle" in node.status()["primary"]["last_error"] for node in nodes)
            wait_until(told, 30, lambda: [node.status()["primary"] for node in nodes])
            for node in nodes:
                self.assertEqual(node.get("/v1/ready")[0], 503)
            # Pointed to a primary, one of them serves the rest.
            primary = self.node(f"primary{size}")
            nodes[0].stop()
            nodes[0].primary_url = primary.url
            nodes[0].start()
            db = connect(primary.path("a.db"))
            fill(db, 10)
            db.close()
            for node in nodes:
                settled_position(primary, node, "a.db", 60)
            for node in nodes:
                node.stop()
            primary.stop()


if __name__ == "__main__":
    unittest.main()
