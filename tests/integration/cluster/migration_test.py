"""A static cluster moves to elections node by node, in any order, with its data (I7, decision 0009)."""

import os
import unittest

from cases import BINARY, ClusterCase, count, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from volume_test import copy_blocks, members, write


class Asynchronous(ClusterCase):
    SYNC = []

    def setUp(self):
        super().setUp()
        network = Loopback(4)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        *self.nodes, self.spare = (ClusterNode(BINARY, self.root, network, store, number) for number in range(4))
        self.primary, self.first, self.second = self.nodes
        self.lease = ["--lease", "etcd", "--etcd", store.url, "--lease-ttl", "3s", *self.SYNC,
                      "--members", ",".join(node.url for node in self.nodes)]
        for node in (*self.nodes, self.spare):
            self.addCleanup(node.close)
            del node.extra[node.extra.index("--lease"):]
        for node in self.nodes:
            node.primary_url = None if node is self.primary else self.primary.url
            node.start()
        write(self.primary, 0)
        for node in self.nodes[1:]:
            settled_position(self.primary, node, "a.db")

    def move(self, *nodes):
        for node in nodes:
            if node.process is not None and node.process.poll() is None:
                node.stop()
            node.primary_url = None
            node.extra += self.lease
            node.start()

    def leader(self, nodes):
        def leading():
            return [node for node in nodes if node.status()["election"]["state"] == "leading"]

        wait_until(leading, 60, lambda: [node.status()["election"] for node in nodes])
        return leading()[0]

    def assert_waits(self, nodes, reason):
        wait_until(lambda: any(reason in node.status()["election"]["waits_for"] for node in nodes), 30, nodes[0].log_tail)
        self.assertEqual([node.status()["election"]["elections_won"] for node in nodes], [0] * len(nodes))

    def assert_all_are_members(self, rows, diverged=()):
        leader = self.leader(self.nodes)
        wait_until(lambda: len(members(leader)) == 3, 60, lambda: [node.status()["election"] for node in self.nodes])
        write(leader, 1000, rows=1)
        for node in self.nodes:
            settled_position(leader, node, "a.db")
            self.assertEqual(count(node.path("a.db")), rows + 1)
            self.assertEqual("diverged" in node.status(), node in diverged, node.name)

    def test_primary_moves_first(self):
        self.move(self.primary, self.first)
        leader = self.leader(self.nodes[:2])
        write(leader, 10)
        settled_position(leader, self.second, "a.db")  # as a static replica
        self.move(self.second)
        self.assert_all_are_members(20)

    def test_replicas_wait_for_the_running_primary(self):
        self.move(self.first, self.second)
        self.assert_waits(self.nodes[1:], "is still a static primary")
        write(self.primary, 10)
        self.move(self.primary)
        self.assert_all_are_members(20)

    def test_replicas_wait_for_the_stopped_primary(self):
        self.first.stop()
        self.second.stop()
        self.primary.stop()
        self.primary.start()
        write(self.primary, 10)
        self.primary.stop()
        self.move(self.first, self.second)
        self.assert_waits(self.nodes[1:], "must take part in the election")
        self.move(self.primary)
        self.assert_all_are_members(20)

    def test_static_replica_supplies_what_an_old_disk_lacks(self):
        old = os.path.join(self.root, "old")
        self.first.stop()
        copy_blocks(self.primary.data, old)
        write(self.primary, 10)
        settled_position(self.primary, self.second, "a.db")
        self.primary.stop()
        self.primary.data = old
        self.primary.start()  # takes a higher epoch than the replica has
        self.move(self.primary, self.first)
        self.leader(self.nodes[:2])
        self.move(self.second)
        self.assert_all_are_members(20)

    def test_primary_that_a_forced_election_left_out_saves_its_commits(self):
        self.move(self.first, self.second)
        for _ in range(3):
            self.primary.stop()
            self.primary.start()
        self.sluice("cluster", "promote", "--force", "--url", self.first.url)
        self.leader(self.nodes[1:])
        write(self.primary, 10)
        self.move(self.primary)
        self.assert_all_are_members(10, diverged=[self.primary])

    def test_empty_node_does_not_found_another_cluster(self):
        self.move(self.spare)
        self.assert_waits([self.spare], "is still a static primary")
        self.spare.stop()
        self.move(*self.nodes)
        self.assert_all_are_members(10)

    def test_empty_node_without_the_list_of_members_waits_for_a_candidate_with_data(self):
        self.move(self.first)
        self.assert_waits([self.first], "is still a static primary")
        self.spare.extra += self.lease[:self.lease.index("--members")]
        self.spare.start()
        self.assert_waits([self.spare], "static primary")
        self.spare.stop()
        self.move(self.primary, self.second)
        self.assert_all_are_members(10)


class Quorum(Asynchronous):
    SYNC = ["--sync", "quorum", "--sync-timeout", "30s"]


if __name__ == "__main__":
    unittest.main()
