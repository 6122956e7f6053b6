"""A node that is ready can do the primary's work: continue the backup, with the data of its own cluster."""

import os

from backup_case import add_rows, dump
from cases import BINARY, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from ephemeral_test import SYNC_BACKUP, BucketCase, write
from nodes import TestFailure
from proxy import Proxy
from run_on_test import send


class FitnessCase(BucketCase):
    def key(self, name):
        self.sluice("backup", "keygen", f"{self.root}/{name}")
        return ["--backup-key-file", f"{self.root}/{name}"]

    def await_unfit(self, node, cause):
        wait_until(lambda: cause in node.get("/v1/ready")[1].decode(), 30, node.log_tail)
        self.assertEqual(node.get("/v1/ready")[0], 503)

    def await_waiting(self, node):
        """Waits until the node has found the lease free, and has left it alone."""
        wait_until(lambda: "could not continue" in node.status()["election"].get("waits_for", ""), 30, node.log_tail)
        self.assertNotIn("acquired the lease", node.log_tail(1000))


class Ephemeral(FitnessCase):
    def test_release_without_the_key_is_not_healthy_and_leaves_the_lease_to_the_next_one(self):
        key = self.key("key")
        old = self.await_lead(self.server(*key, with_app=True))
        send(old, "POST", "/one")
        self.sluice("backup", "flush", "--url", old.url)
        keyless = self.server(with_app=True)
        self.await_member(keyless, old)
        self.await_unfit(keyless, "encrypted with the key")
        with self.assertRaisesRegex(TestFailure, "503.*cannot use the backup"):
            send(keyless, "GET", "/litefs/health")
        self.assertIn("cannot lead now", self.sluice("cluster", "promote", "--url", keyless.url, code=1)[1])
        send(old, "POST", "/two")
        old.stop()
        self.await_waiting(keyless)
        self.assertEqual(send(self.await_lead(self.server(*key, with_app=True)), "GET", "/")["notes"], ["one", "two"])


class Members(FitnessCase):
    """The lease is in etcd, so that it does not depend on the bucket."""

    def setUp(self):
        super().setUp()
        self.network = Loopback(3)
        self.etcd = Etcd(self.network, self.root)
        self.addCleanup(self.etcd.kill)
        self.etcd.start()

    def member(self, *flags, prepare=lambda link: None):
        link = Proxy(self.store.port)
        self.addCleanup(link.close)
        prepare(link)
        node = ClusterNode(BINARY, self.root, self.network, self.etcd, next(self.numbers),
                           ["--lease-ttl", "3s", "--backup", self.store.url("prod", link.port), "--backup-interval", "10ms", *flags])
        self.addCleanup(node.close)
        node.link = link
        node.start()
        return node

    def primary_with_data(self, *flags):
        primary = self.await_lead(self.member(*flags))
        add_rows(primary.path("app.db"))
        self.sluice("backup", "flush", "--url", primary.url)
        return primary

    @staticmethod
    def forbid_writes(link):
        link.refused_methods = ("PUT",)

    def test_member_with_a_wrong_key_leads_only_if_no_other_can(self):
        key = self.key("right")
        primary = self.primary_with_data(*key)
        wrong = self.member(*self.key("wrong"))
        self.await_member(wrong, primary)
        right = self.member(*key)
        self.await_member(right, primary)
        self.await_unfit(wrong, "encrypted with the key")
        self.assertIn(b"could not continue the backup", wrong.request("POST", "/v1/promote")[1])
        primary.kill()
        self.await_lead(right)
        self.assertNotIn("acquired the lease", wrong.log_tail(1000))
        wait_until(lambda: any(member["hostname"] == wrong.name and member["in_sync"] for member in right.status()["election"]["members"])
                   and right.status()["replicas"], 30, "the other member is in sync")
        right.stop()
        self.await_lead(wrong).wait_ready()

    def test_member_with_a_key_for_a_plain_backup_is_not_ready(self):
        self.primary_with_data()
        self.await_unfit(self.member(*self.key("key")), "not encrypted")

    def test_member_that_cannot_write_waits_if_commits_need_the_backup(self):
        primary = self.primary_with_data(*SYNC_BACKUP)
        reader = self.member(*SYNC_BACKUP, prepare=self.forbid_writes)
        self.await_member(reader, primary)
        self.await_unfit(reader, "AccessDenied")
        primary.stop()
        self.await_waiting(reader)
        reader.link.refused_methods = ()
        add_rows(self.await_lead(reader).path("app.db"))

    def test_node_that_is_no_candidate_needs_no_right_to_write(self):
        self.primary_with_data()
        reader = self.member("--candidate", "false", prepare=self.forbid_writes)
        reader.wait_ready()
        self.assertNotIn("AccessDenied", reader.log_tail(1000))

    def test_outage_stops_a_handoff_only_while_the_primary_is_spared(self):
        first = self.primary_with_data()
        second = self.member(prepare=Proxy.cut)
        self.await_member(second, first)
        wait_until(lambda: "backup to" in second.log_tail(), 30, second.log_tail)
        second.wait_ready()
        self.assertIn(b"could not continue the backup", second.request("POST", "/v1/promote")[1])
        first.link.cut()
        second.promote()
        first.wait_ready()
        wait_until(lambda: all(member["in_sync"] for member in second.status()["election"]["members"]), 30, "both are in sync")
        second.kill()
        add_rows(self.await_lead(first).path("app.db"))


class OtherCluster(FitnessCase):
    def test_new_server_gets_nothing_from_the_cluster_that_has_its_primarys_address(self):
        self.lease_seconds = 20
        address = Proxy(0)
        self.addCleanup(address.close)
        other = self.await_lead(self.server(with_app=True, path="other"))
        send(other, "POST", "/other")
        address.target_port = other.port
        own = self.await_lead(self.server("--advertise-url", f"http://127.0.0.1:{address.port}", with_app=True))
        send(own, "POST", "/own")

        new = self.server("--proxy-primary-timeout", "500ms", with_app=True)
        wait_until(lambda: "does not belong to the sender's cluster" in new.log_tail(), 30, new.log_tail)
        new.wait_ready()
        with self.assertRaisesRegex(TestFailure, "503"):
            send(new, "POST", "/stray")
        self.assertIn("does not belong", self.sluice("cluster", "forget", "--url", new.url, "nobody", code=3)[1])
        self.assertFalse(os.path.exists(new.path("app.db")))
        self.assertEqual(send(other, "GET", "/")["notes"], ["other"])
        own.stop()
        wait_until(lambda: self.leads(new) and new.status()["application"]["state"] == "running", 60, new.log_tail)
        self.assertEqual(send(new, "GET", "/")["notes"], ["own"])


class DistantBucket(FitnessCase):
    def test_first_commit_of_a_term_waits_for_as_long_as_the_store_answers(self):
        """Together, the requests with which a term begins take much longer than the timeout."""
        node = self.server(*SYNC_BACKUP, "--sync-timeout", "1s", ephemeral=False)
        add_rows(node.path("app.db"))
        write(node.path("file"), "content")
        node.stop()
        node.link.request_delay_s = 0.3
        node.start()
        content = add_rows(node.path("app.db"), 1)

        # The retries of a refused upload get answers too.
        node.link.request_delay_s, node.link.refused_methods = 0, ("PUT",)
        with self.assertRaisesRegex(OSError, "Input/output error"):
            write(node.path("file"), "refused")
        node.kill()
        self.assertEqual(dump(self.server(ephemeral=False).path("app.db")), content)


class SlowStore(FitnessCase):
    def test_server_leads_and_commits_although_no_deadline_has_room_for_all_probes(self):
        self.lease_seconds = 30
        node = self.await_lead(self.server(*SYNC_BACKUP))
        add_rows(node.path("app.db"))
        node.stop()
        node.erase_data()
        node.link.request_delay_s = 0.75
        node.start()
        wait_until(lambda: self.leads(node), 180, node.log_tail)
        add_rows(node.path("app.db"), 1)
