"""Elections through real etcd, Consul, MinIO and Kubernetes API servers."""

import contextlib
import json
import os
import signal
import subprocess
import time

from cases import BINARY, ROOT, ClusterCase, connect, count, fill, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from lease_stores import Consul, KubernetesApi
from object_stores import BUCKET, Minio, use_credentials

TTL_S = 4


class StoreNode(ClusterNode):
    def __init__(self, root, number, flags):
        network = Loopback(3)
        super().__init__(BINARY, root, network, Etcd(network, root), number)
        self.extra[self.extra.index("--lease"):] = ["--lease-ttl", f"{TTL_S}s", *flags]
        self.prefix = ["env", f"POD_IP=10.1.0.{number + 1}", *self.prefix]


class StoreCase(ClusterCase):
    """Subclasses start `self.store` and set `self.flags` for the nodes, and `self.settings` for the conformance suite."""

    user = ROOT

    def started(self, server):
        self.addCleanup(server.kill)
        server.start()
        return server

    def member(self, number, flags=None):
        node = StoreNode(self.root, number, flags or self.flags)
        self.addCleanup(node.close)
        node.start()
        return node

    def cluster(self, first_flags=None):
        nodes = [self.member(0, first_flags)]
        nodes[0].wait_primary()
        with contextlib.closing(connect(nodes[0].path("a.db"))) as db:
            fill(db, 10)
        nodes += [self.member(1), self.member(2)]
        wait_until(lambda: [member["in_sync"] for member in nodes[0].status()["election"]["members"]] == [True] * 3, 60, "three members")
        return nodes

    def expect_complaint(self, number, flags, text):
        began = time.monotonic()
        node = self.member(number, flags)
        wait_until(lambda: text in node.log_tail(), 30, node.log_tail)
        self.assert_elapsed_below(time.monotonic() - began, 10)
        self.assertEqual(node.get("/v1/ready")[0], 503)


class Conformance:
    def test_conformance(self):
        settings = {f"SLUICE_STORE_{name}": value for name, value in self.settings.items()}
        done = subprocess.run([os.environ["SLUICE_LEASE_TESTS"], "--gtest_filter=Real/*"], env={**os.environ, **settings},
                              capture_output=True, text=True, timeout=240, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertRegex(done.stdout, r"PASSED  \] [1-9]\d tests")


class EveryStore:
    def test_handoffs_in_a_row_and_failover(self):
        nodes = self.cluster()
        for turn in range(1, 10):
            try:
                self.sluice("cluster", "promote", "--url", nodes[turn % 3].url, seconds=90)
            except AssertionError as error:
                self.fail("\n".join([str(error), *(node.log_tail(40) for node in nodes)]))
        for node in nodes[1:]:
            settled_position(nodes[0], node, "a.db")
        wait_until(lambda: all(member["in_sync"] for member in nodes[0].status()["election"]["members"]), 60, "all are in sync")
        nodes[0].kill()
        began = time.monotonic()
        successor = wait_until(lambda: next((node for node in nodes[1:] if node.is_primary()), None), 60, "a failover")
        elapsed = time.monotonic() - began
        print(f"failover after {elapsed:.1f} s at a TTL of {TTL_S} s")
        self.assert_elapsed_below(elapsed, TTL_S + 2)
        self.assertEqual(count(successor.path("a.db")), 10)

    def test_primary_commits_during_an_outage_and_keeps_its_epoch(self):
        nodes = self.cluster()
        epoch = nodes[0].status()["epoch"]
        self.store.kill()
        time.sleep(TTL_S + 1)
        with contextlib.closing(connect(nodes[0].path("a.db"))) as db:
            fill(db, 10, start=10)
        for node in nodes:
            wait_until(lambda: "cannot use the lease store" in node.log_tail(1000), 15, node.log_tail)
            self.assertEqual(node.get("/v1/ready")[0], 200)
            wait_until(lambda: count(node.path("a.db")) == 20, 30, node.log_tail)
        self.store.start()
        wait_until(lambda: "renewed the lease" in nodes[0].log_tail(1000), 60, nodes[0].log_tail)
        self.assertEqual((nodes[0].status()["role"], nodes[0].status()["epoch"]), ("primary", epoch))

    def test_nodes_serve_reads_during_an_outage_without_a_primary(self):
        def promotions():
            return sum(node.log_tail(10000).count("this node is the primary now") for node in nodes)

        nodes = self.cluster()
        self.store.kill()
        before = promotions()
        self.assertGreater(before, 0)
        nodes[2].stop()  # an asynchronous cluster needs every member
        wait_until(lambda: not nodes[0].is_primary(), 30, "the primary steps down")
        nodes[2].start()
        for node in nodes:
            node.wait_ready()
            self.assertEqual(count(node.path("a.db")), 10)
            self.assertTrue(os.path.exists(node.path(".primary")))
        self.assertEqual(promotions(), before)
        self.store.start()
        wait_until(lambda: any(node.is_primary() for node in nodes), 60, "an election")


class OnEtcd(EveryStore, StoreCase):
    """The unit tests run the conformance suite against etcd."""

    def setUp(self):
        super().setUp()
        self.store = self.started(Etcd(Loopback(3), self.root))
        self.flags = ["--lease", "etcd", "--etcd", self.store.url]

    def test_store_that_hangs_is_reported_and_nodes_become_ready_again(self):
        nodes = self.cluster()
        self.store.process.send_signal(signal.SIGSTOP)
        for node in nodes:
            wait_until(lambda: node.status()["election"]["store_error"], 10, node.log_tail)
            self.assertEqual(node.get("/v1/ready")[0], 200)
        self.assertIn("the lease store is NOT available", self.sluice("status", "--url", nodes[1].url)[0])
        self.store.process.send_signal(signal.SIGCONT)
        wait_until(lambda: "No problems." in self.sluice("status", "--url", nodes[1].url)[0], 60, "the store is back", interval=0.2)


class OnConsul(Conformance, EveryStore, StoreCase):
    def setUp(self):
        super().setUp()
        self.store = self.started(Consul(self.root))
        self.flags = ["--lease", "consul", "--consul", self.store.url]
        self.settings = {"TYPE": "consul", "URL": self.store.url}

    def test_primary_outlasts_its_agent(self):
        agent = self.started(Consul(self.root, "agent", self.store))
        nodes = self.cluster(["--lease", "consul", "--consul", agent.url])
        with contextlib.closing(connect(nodes[0].path("a.db"), timeout=0)) as db:
            agent.request("PUT", "/v1/agent/leave")  # a new agent sometimes logs SIGTERM and keeps running
            wait_until(lambda: not agent.is_ready(), 30, "the agent leaves")
            time.sleep(TTL_S + 1)
            db.execute("INSERT INTO t VALUES(100, 'without the store')")
            self.assertEqual([node.is_primary() for node in nodes], [True, False, False])
        nodes[0].stop()
        successor = wait_until(lambda: next((node for node in nodes[1:] if node.is_primary()), None), 60, "a failover")
        self.assertEqual(count(successor.path("a.db")), 11)

    def test_token_from_the_environment(self):
        flags = ["--lease", "consul", "--consul", self.started(Consul(self.root, "guarded", token="secret")).url]
        self.expect_complaint(0, flags, "CONSUL_HTTP_TOKEN")
        os.environ["CONSUL_HTTP_TOKEN"] = "secret"
        self.addCleanup(os.environ.pop, "CONSUL_HTTP_TOKEN")
        self.member(1, flags).wait_primary()


class OnMinio(Conformance, EveryStore, StoreCase):
    def setUp(self):
        super().setUp()
        use_credentials()
        self.store = self.started(Minio(self.root))
        self.flags = ["--lease", "s3", "--s3-endpoint", self.store.endpoint, "--s3-bucket", BUCKET]
        self.settings = {"TYPE": "s3", "URL": self.store.endpoint, "BUCKET": BUCKET}

    def test_backup_url_is_enough_for_a_cluster(self):
        self.flags = ["--lease", "s3", "--backup", self.store.url("app")]
        nodes = self.cluster()
        nodes[1].promote()
        self.sluice("backup", "flush", "--url", nodes[1].url)
        self.sluice("backup", "verify", "--url", nodes[1].url)
        report = self.sluice("doctor", "--data", self.root + "/other", "--listen", "127.0.0.1:20299", *self.flags, self.root + "/mount")[0]
        self.assertIn("conditional writes work", report)

    def test_wrong_settings_are_logged_at_once(self):
        self.expect_complaint(0, [*self.flags[:-1], "missing"], "NoSuchBucket")
        self.expect_complaint(1, ["--lease", "s3", "--s3-endpoint", "http://127.0.0.1:1", "--s3-bucket", BUCKET], "check the address")
        os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
        self.expect_complaint(2, self.flags, "SignatureDoesNotMatch")


class OnKubernetes(Conformance, EveryStore, StoreCase):
    def setUp(self):
        super().setUp()
        self.store = self.started(KubernetesApi(self.root, self.started(Etcd(Loopback(3), self.root))))
        self.flags = ["--lease", "kubernetes"]
        self.settings = {"TYPE": "kubernetes", "URL": self.store.url, "TOKEN": self.store.token, "CA_FILE": self.store.ca_file}
        self.enterContext(self.store.as_in_a_pod())

    def test_primary_points_its_service_at_itself(self):
        slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
        self.assertTrue(self.store.request("POST", slices, {"metadata": {"name": "primary"}, "addressType": "IPv4", "endpoints": []}))
        self.flags += ["--kubernetes-primary-service", "primary"]
        for node in reversed(self.cluster()):
            node.promote()
            endpoints = json.loads(self.store.request("GET", slices + "/primary"))["endpoints"]
            self.assertEqual([endpoint["addresses"] for endpoint in endpoints], [[f"10.1.0.{node.number + 1}"]])
