"""Tests hot restart with an elected primary. Killing a worker must not affect clients or other nodes."""

import concurrent.futures
import errno
import json
import pathlib
import signal
import sqlite3
import threading
import time
import unittest

from cases import BINARY, as_root, connect, count, fill, integrity, wait_until
from cluster_nodes import PORT, ClusterNode, Etcd, Loopback
from hot_restart_test import SECONDS, SEED, HotRestartCase
from nodes import PATIENCE

# The members' wait for a silent primary grows with the lease time. Under a sanitizer, a worker starts too slowly for the default.
LEASE_TTL = f"{10 * PATIENCE:.0f}s"
DATABASES = ("wal.db", "wal-full.db", "delete.db")


class NativeWriter(threading.Thread):
    """Commits without FUSE requests for as long as possible and records the time of the last commit."""

    def __init__(self, path):
        super().__init__(daemon=True)
        self.path = path
        self.commits = []
        self.errors = []
        self.ending = False

    def run(self):
        db = connect(self.path, timeout=0)
        db.execute("PRAGMA synchronous=OFF")
        db.execute("PRAGMA wal_autocheckpoint=0")
        while not self.ending:
            try:
                db.execute("INSERT INTO t(text) VALUES('native')")
                self.commits.append(time.monotonic())
            except sqlite3.OperationalError as error:
                self.errors.append(str(error))
            time.sleep(0.002)
        db.close()

    def end(self):
        self.ending = True
        self.join(60)


class ElectedCase(HotRestartCase):
    def cluster(self, sync="async", ttl=LEASE_TTL, nodes=3, extra=(), replica_writes="wait"):
        network = Loopback(nodes)
        self.store = Etcd(network, self.root)
        self.addCleanup(self.store.kill)
        self.store.start()
        members = ",".join(f"http://{network.address(number)}:{PORT}" for number in range(nodes))
        extra = ["--members", members, "--sync", sync, "--lease-ttl", ttl, "--replica-writes", replica_writes, *extra]
        self.nodes = [ClusterNode(BINARY, self.root, network, self.store, number, extra) for number in range(nodes)]
        for node in self.nodes:
            self.addCleanup(node.close)
            self.start_node(node)
        primary = wait_until(self.primary, 60, "a first primary")
        return primary, [node for node in self.nodes if node is not primary]

    def start_node(self, node):
        node.start()

    def primary(self):
        """Returns the primary if there is exactly one and all nodes are ready."""
        found = [node for node in self.nodes if node.is_primary()]
        ready = all(node.get("/v1/ready")[0] == 200 for node in self.nodes)
        return found[0] if len(found) == 1 and ready else None

    def epoch(self, node):
        return node.status()["election"]["epoch"]

    def leads_after(self, node, epoch):
        """True if the node responds and is the primary of an epoch after `epoch`."""
        code, body = node.get("/v1/status", seconds=5)
        status = json.loads(body) if code == 200 else {"role": "none"}
        return status["role"] == "primary" and status["election"]["epoch"] > epoch

    def expect_equal(self, databases):
        """Checks that all nodes have the primary's content."""
        primary = wait_until(self.primary, 60, lambda: "one primary\n" + "\n".join(node.log_tail() for node in self.nodes))
        for name in databases:
            wait_until(lambda n=name: len({node.position(n) for node in self.nodes}) == 1, 60,
                       lambda n=name: f"{n}: {[node.position(n) for node in self.nodes]}")
            self.assertEqual(len({count(node.path(name)) for node in self.nodes}), 1)
            for node in self.nodes:
                self.assertEqual(integrity(node.path(name)), "ok")
                node.verify(name)
        return primary

    def promote(self, node):
        wait_until(lambda: node.request("POST", "/v1/promote")[0] == 200 or node.is_primary(), 30, f"{node.name} is promoted")
        wait_until(lambda: self.primary() is node, 30, lambda: f"{node.name} leads\n{node.log_tail()}")


class Primary(ElectedCase):
    def kill_under_load(self, sync):
        primary, _ = self.cluster(sync)
        epoch = self.epoch(primary)
        finish = self.clients(primary.mount, "wal", "wal-full", "delete", "files", "ping", "read")
        self.wait_for_first_rows(primary)
        kills = self.kill_for(primary, SECONDS, seed=SEED)
        reports = finish()
        print(f"{sync}: {kills} kills; done, longest ms: { {role: (r['done'], r.get('longest_ms')) for role, r in reports.items()} };"
              f" ping: {reports['ping'].get('pauses_ms', [])[-20:]}")
        self.expect_clean(reports, primary)
        self.assertGreater(kills, 3)
        self.assertIs(self.expect_equal(DATABASES), primary, "the lease was taken over, too")
        self.assertEqual(self.epoch(primary), epoch, "one epoch")
        for node in self.nodes:
            self.assertEqual(node.status().get("diverged", []), [])

    def test_kills_under_load(self):
        self.kill_under_load("async")

    def test_kills_under_load_with_a_quorum(self):
        self.kill_under_load("quorum")

    def test_lease_is_renewed_after_hot_restart(self):
        primary, _ = self.cluster(ttl="2s", nodes=2)
        epoch = self.epoch(primary)
        before = primary.kill_worker()
        primary.wait_worker(after=before)
        time.sleep(3)
        out, _ = self.sluice("upgrade", "--url", primary.url)
        self.assertIn("took over from", out)
        time.sleep(3)
        self.assertTrue(primary.is_primary())
        self.assertEqual(self.epoch(primary), epoch)


class Replica(ElectedCase):
    def test_hot_restart_resumes_the_current_role(self):
        """Each node has had both roles. A new worker must resume the latest one."""
        primary, others = self.cluster("quorum")
        writer = connect(primary.path("wal.db"), timeout=60)
        writer.execute("PRAGMA journal_mode=WAL")
        fill(writer, 10)
        self.expect_equal(["wal.db"])  # an earlier open on a replica would create a local file
        rows = 10
        for node in (others[0], primary, others[1]):
            readers = [connect(one.path("wal.db"), timeout=60) for one in self.nodes]
            self.promote(node)
            for one in self.nodes:
                before = one.kill_worker()
                one.wait_worker(after=before)
            db = connect(node.path("wal.db"), timeout=60)
            fill(db, 10, start=rows)
            db.close()
            rows += 10
            self.assertIs(self.expect_equal(["wal.db"]), node)
            for reader in readers:
                self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], rows)
                reader.close()
        self.promote(primary)
        fill(writer, 10, start=rows)  # connected since the beginning
        writer.close()
        self.expect_equal(["wal.db"])

    def test_kills_while_roles_change(self):
        primary, _ = self.cluster("quorum")
        db = connect(primary.path("wal.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 100)
        db.close()
        db = connect(primary.path("delete.db"))
        fill(db, 100)
        db.close()
        self.expect_equal(["wal.db", "delete.db"])
        connected = [connect(node.path(name), timeout=60) for node in self.nodes for name in ("wal.db", "delete.db")]
        for db in connected:
            self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        leaders = set()
        # Only a slow machine needs the long delays, because all the earlier kills may precede the handoff.
        for delay in (*range(0, 120, 10), 250, 1000, 4000, 16000):
            old = wait_until(self.primary, 60, lambda: "one primary\n" + "\n".join(node.log_tail() for node in self.nodes))
            leaders.add(old)
            if delay > 120 and len(leaders) > 1:
                break
            new = self.nodes[(self.nodes.index(old) + 1) % len(self.nodes)]
            handover = threading.Thread(target=new.request, args=("POST", "/v1/promote"))
            handover.start()
            time.sleep(delay / 1000)
            for node in (old, new):
                node.kill_worker()
            handover.join(60)
            for db in connected:
                self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        leaders.add(self.expect_equal(["wal.db", "delete.db"]))
        self.assertGreater(len(leaders), 1, "no role has changed")
        for db in connected:
            db.close()


class LeaseEnds(ElectedCase):
    """I6, where clients write their WAL without asking the node (sync: async)."""

    def writing_primary(self):
        primary, _ = self.cluster(ttl="2s", extra=["--io", "native"])
        db = connect(primary.path("wal.db"))
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 10)
        db.close()
        self.expect_equal(["wal.db"])
        writer = NativeWriter(primary.path("wal.db"))
        writer.start()
        self.addCleanup(writer.end)
        wait_until(lambda: len(writer.commits) > 20, 30, "commits")
        return primary, writer

    def expect_handed_over(self, old, epoch, writer):
        """Checks that the next epoch begins after the old primary's last commit, unless that node is
        re-elected."""
        nodes = [node for node in self.nodes if node is not old] + [old]  # which may not answer
        new = wait_until(lambda: next((node for node in nodes if self.leads_after(node, epoch)), None), 30,
                         "the next epoch")
        led = time.monotonic()
        if new is not old:
            time.sleep(1)
            self.assertEqual([when for when in writer.commits if when > led], [], "commits on two nodes")
        self.assertNotEqual(writer.errors, [])

    def test_fails_over_when_no_worker_can_restart(self):
        primary, writer = self.writing_primary()
        epoch = self.epoch(primary)
        identity = pathlib.Path(primary.data, "node.json")
        with as_root():
            intact = identity.read_bytes()
            identity.write_bytes(b"no worker can start with this")
        worker = primary.kill_worker()
        killed = time.monotonic()
        self.expect_handed_over(primary, epoch, writer)
        self.assertGreater(writer.commits[-1], killed, "it went on as long as the lease was good")
        with as_root():
            identity.write_bytes(intact)
        primary.wait_worker(after=worker)
        writer.end()
        self.expect_equal(["wal.db"])
        kept = sum(entry["database"] == "wal.db" for entry in primary.status()["diverged"])
        self.assertEqual(kept, 1, "the diverged commits are saved")

    def test_pending_commit_converges_after_worker_death_and_lease_expiry(self):
        """The other nodes eventually hold the commit, so this node must too, even if it is the first in a
        restarted WAL."""
        primary, others = self.cluster("quorum", ttl="2s")
        names = ("again.db", "on.db")
        writers = [connect(primary.path(name), timeout=60, check_same_thread=False) for name in names]
        for name, db in zip(names, writers):
            db.execute("PRAGMA journal_mode=WAL")
            db.execute("PRAGMA wal_autocheckpoint=0")
            fill(db, 100)
            if name == "again.db":
                self.assertEqual(db.execute("PRAGMA wal_checkpoint(RESTART)").fetchone()[0], 0)
        self.expect_equal(names)
        epoch = self.epoch(primary)

        def commit(db):
            try:
                db.execute("INSERT INTO t VALUES(1000, 'indeterminate')")
            except sqlite3.OperationalError:
                pass

        for node in others:
            node.suspend()
        threads = [threading.Thread(target=commit, args=(db,)) for db in writers]
        for thread in threads:
            thread.start()
        wait_until(lambda: primary.status()["sync"]["waiting"] == 2, 5, "two commits wait")
        primary.process.send_signal(signal.SIGSTOP)
        primary.kill_worker()
        time.sleep(2.5)
        primary.process.send_signal(signal.SIGCONT)
        for node in others:
            node.resume()
        for thread in threads:
            thread.join(60)
        wait_until(lambda: any(self.leads_after(node, epoch) for node in self.nodes), 60, "a primary of a later epoch")
        wait_until(lambda: all(node.status()["adopted"] > epoch for node in self.nodes), 60, "all nodes adopt that epoch")
        self.expect_equal(names)
        for db in writers:
            db.close()

    def test_renames_that_the_dead_worker_has_made_are_not_reported_as_refused(self):
        """The next worker steps down at once. Many requests make sure that it reads some of them only afterwards."""
        primary, others = self.cluster("quorum", ttl="2s")
        folders = [pathlib.Path(primary.path(f"folder{number}")) for number in range(40)]
        for folder in folders:
            (folder / "old").mkdir(parents=True)
        with concurrent.futures.ThreadPoolExecutor(len(folders)) as pool:
            for node in others:
                node.suspend()
            renames = [pool.submit((folder / "old").rename, folder / "new") for folder in folders]
            wait_until(lambda: primary.status()["sync"]["waiting"] == len(folders), 30, "the renames wait")
            primary.process.send_signal(signal.SIGSTOP)
            primary.kill_worker()
            time.sleep(2.5)  # the lease expires
            primary.process.send_signal(signal.SIGCONT)
            self.assertEqual({rename.exception().errno for rename in renames}, {errno.EIO})
        for node in others:
            node.resume()

    def test_node_does_not_ask_itself_to_hand_over(self):
        """After a restart the store still names it as the primary, until its lease has run out."""
        primary, _ = self.cluster(ttl="10s", nodes=2)
        primary.kill()
        primary.start()
        began = time.monotonic()
        self.assertEqual(primary.request("POST", "/v1/promote")[0], 503)
        self.assert_elapsed_below(time.monotonic() - began, 5)

    def test_frozen_worker_is_replaced(self):
        primary, writer = self.writing_primary()
        epoch = self.epoch(primary)
        worker = primary.kill_worker(signal.SIGSTOP)
        self.expect_handed_over(primary, epoch, writer)
        primary.wait_worker(after=worker)
        writer.end()
        self.expect_equal(["wal.db"])


class Members(ElectedCase):
    def test_lost_member_can_be_removed_and_rejoin(self):
        primary, others = self.cluster("quorum", ttl="2s")
        gone, other = others
        url = ("--url", other.url)  # any node will do

        def members():
            return {member["hostname"] for member in primary.status()["election"]["members"]}

        wait_until(lambda: len(members()) == 3, 60, "all have joined")
        gone.stop()
        time.sleep(11)  # a node that was connected more recently is kept from joining again
        self.sluice("cluster", "forget", gone.name, *url)
        self.assertEqual(members(), {primary.name, other.name})
        gone.start()  # a removed member can join again
        wait_until(lambda: len(members()) == 3, 60, "it has joined again")

        self.sluice("cluster", "forget", gone.name, *url)
        for node in (gone, other, primary):
            node.kill()
        for node in (gone, other, primary):
            node.start()
        wait_until(lambda: len(members()) == 3, 60, "a primary that does not know the time of the removal has admitted it")


if __name__ == "__main__":
    unittest.main()
