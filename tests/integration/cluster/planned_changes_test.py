"""A handoff, an upgrade and long work do not stop writes."""

import contextlib
import os
import signal
import time

from cases import FORWARD, connect, wait_until
from cluster_nodes import Loopback
from healing_test import HealingCase
from hot_restart_steps_test import count_steps
from network import Network
from nodes import PATIENCE, has_exited


class UnreachableMember(HealingCase):
    def setUp(self):
        super().setUp()
        network = Network(3)
        self.addCleanup(network.close)
        self.begin(network, "--sync", "quorum")
        self.grow(3)
        wait_until(lambda: all(member["in_sync"] for member in self.first.status()["election"]["members"]), 60, "all are in sync")

    def test_is_neither_promoted_nor_ready_for_a_rolling_restart(self):
        moved = self.nodes[1]
        self.network.close_port(1, moved.port)
        _, refusal = self.sluice("cluster", "promote", "--url", self.first.url, moved.name, code=1)
        self.assertIn("node0 cannot connect to node1", refusal)
        wait_until(lambda: b"cannot connect to node1" in moved.get("/v1/ready?reachable=1")[1], 30, "the probe names the obstacle")
        self.assertEqual(moved.get("/v1/ready")[0], 200)

        self.network.heal()
        self.network.cut(1, 2)
        _, refusal = self.sluice("cluster", "promote", "--url", self.first.url, moved.name, code=1)
        self.assertIn("node2 cannot connect to node1", refusal)
        self.expect_no_interruption()

        self.network.heal()
        wait_until(lambda: moved.get("/v1/ready?reachable=1")[0] == 200, 30, "the members reach the node")
        moved.promote()


class MovedMember(HealingCase):
    def test_stopping_primary_records_the_new_address_that_its_successor_needs(self):
        self.begin(Loopback(3), "--sync", "quorum")
        self.grow(3)
        self.writer.end()
        moved = self.nodes[1]
        moved.stop()
        former_url = moved.url
        moved.port += 1
        moved.extra[moved.extra.index(former_url)] = moved.url
        moved.start()
        moved.wait_ready()
        self.first.stop()
        wait_until(lambda: any(node.is_primary() for node in self.nodes[1:]), 30, self.nodes[2].log_tail)


class Upgrade(HealingCase):
    def test_members_wait_for_an_announced_restart_but_not_for_the_next_crash(self):
        ttl = 24 * PATIENCE
        self.begin(Loopback(3), "--sync", "quorum", "--lease-ttl", f"{ttl:.0f}s")
        self.grow(3)
        self.writer.end()
        worker, supervisor = self.first.worker(), self.first.process.pid
        # The upgrade waits for a replica's transaction, and a suspended supervisor starts no next worker.
        with contextlib.closing(connect(self.nodes[1].path("a.db"))) as db:
            db.execute("BEGIN IMMEDIATE")
            self.assertEqual(self.first.request("POST", "/v1/upgrade")[0], 200)
            wait_until(lambda: "preparing for the upgrade" in self.first.log_tail(), 30, self.first.log_tail)
            os.kill(supervisor, signal.SIGSTOP)
        wait_until(lambda: has_exited(worker) or self.first.worker() is None, 30, "the worker ends")
        time.sleep(ttl / 8 * 1.5)  # the members replace a silent primary after an eighth of the lease time
        os.kill(supervisor, signal.SIGCONT)
        self.first.wait_worker(after=worker)
        with contextlib.closing(connect(self.nodes[2].path("a.db"))) as db:
            db.execute("INSERT INTO t(text) VALUES('upgraded')")
        self.assertEqual([node.status()["epoch"] for node in self.nodes], [self.epoch] * 3)

        time.sleep(ttl / 8 / 4)  # the members ask for the new process twelve times per eighth
        self.first.kill()
        wait_until(lambda: any("taking over its lease" in node.log_tail(1000) for node in self.nodes[1:]), 60, "a takeover")


class SlowReplica(HealingCase):
    """Each rename takes the replica a tenth of a second, so that a few files stand for a large directory."""

    FILES = 80

    def test_rename_of_a_large_directory_fails_nothing(self):
        primary = self.node("primary", extra=["--sync", "2", "--sync-timeout", "3s", *FORWARD])
        replica = self.node("replica", primary, FORWARD, start=False)
        steps = count_steps(replica)
        replica.start()
        replica.wait_ready()
        os.mkdir(primary.path("old"))
        for number in range(self.FILES):
            self.file(f"primary/old/{number}", str(number))
        steps.value = -100
        os.rename(primary.path("old"), primary.path("new"))  # waits for the replica, for longer than the timeout
        self.assertEqual(len(os.listdir(replica.path("new"))), self.FILES)
