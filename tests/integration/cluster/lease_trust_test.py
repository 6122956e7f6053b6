"""An attacker with write access to the bucket that holds the lease gets no connection from a node (SECURITY.md)."""

import select
import socket

from cases import ROOT, ClusterCase, wait_until
from lease_stores_test import StoreNode
from object_stores import Minio, use_credentials

LEASE, RECORD = (f"/prod/.sluice/election/{name}" for name in ("lease.json", "record"))
OLD_TOKEN, NEW_TOKEN = "the-old-token", "the-new-token"


class Bucket(ClusterCase):
    user = ROOT

    def setUp(self):
        super().setUp()
        use_credentials()
        self.store = Minio(self.root)
        self.addCleanup(self.store.kill)
        self.store.start()
        self.thief = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.thief.close)

    def member(self, number, *flags, token=None):
        node = StoreNode(self.root, number, ["--lease", "s3", "--backup", self.store.url("prod"), *flags])
        node.token = token
        self.addCleanup(node.close)
        node.start()
        node.wait_ready()
        return node

    def forge(self, name, node):
        """Replaces the URL of `node` in the document by the thief's."""
        text = self.store.request("GET", name).decode()
        self.assertIn(node.url, text)
        forged = text.replace(node.url, f"http://127.0.0.1:{self.thief.getsockname()[1]}")
        self.assertIsNotNone(self.store.request("PUT", name, "--data-binary", "@" + self.file("forged", forged)))

    def check_forgeries(self, *flags, token=None):
        primary, replica = (self.member(number, *flags, token=token) for number in range(2))
        replica.wait_members(2)
        primary.stop()
        replica.stop()
        for name, noun in (RECORD, "record"), (LEASE, "lease"):
            self.forge(name, replica if name == RECORD or replica.url.encode() in self.store.request("GET", name) else primary)
            primary.start()
            wait_until(lambda noun=noun: f"the {noun} in backups/prod/.sluice/election/ is not signed" in primary.log_tail(), 30, primary.log_tail)
            self.assertEqual(primary.get("/v1/cluster")[0], 200)  # asks every member that the node knows
            primary.kill()
        self.assertEqual(select.select([self.thief], [], [], 0)[0], [])

        # The remedy of the troubleshooting guide.
        for name in LEASE, RECORD:
            self.store.request("DELETE", name)
        for node in primary, replica:
            node.start()
        for node in primary, replica:
            node.wait_ready()

    def test_node_with_a_token_refuses_forged_documents(self):
        self.check_forgeries("--token-file", self.file("token", OLD_TOKEN), token=OLD_TOKEN)

    def test_node_with_only_a_backup_key_refuses_forged_documents(self):
        self.sluice("backup", "keygen", self.root + "/key")
        self.check_forgeries("--backup-key-file", self.root + "/key")

    def test_rotation_of_the_token_signs_the_record_again(self):
        node = self.member(0, "--token-file", self.file("token", OLD_TOKEN),
                           "--access-file", self.file("access", f"admin {OLD_TOKEN}\nadmin {NEW_TOKEN}\n"), token=NEW_TOKEN)

        def signatures():
            return [self.store.request("GET", name).split()[-1] for name in (LEASE, RECORD)]

        wait_until(lambda: b'"adopted"' in self.store.request("GET", RECORD), 30, "the primary has recorded its epoch")
        before = signatures()
        self.file("token", NEW_TOKEN)
        wait_until(lambda: "reloaded" in node.log_tail(), 30, node.log_tail)
        reloaded = signatures()
        wait_until(lambda: signatures()[0] != reloaded[0] and signatures()[1] != before[1], 30, "the primary writes both documents")
        node.kill()  # a stop would write them too
        self.file("access", "")
        node.start()
        node.wait_primary()
