"""Mutual TLS between nodes, and the reloading of certificates and tokens."""

import concurrent.futures
import contextlib
import http.client
import os
import shutil
import signal
import socket
import ssl
import subprocess

from cases import BINARY, ROOT, ClusterCase, connect, count, fill, settled_position, wait_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from nodes import WITHOUT_HOT_RESTART, Node, tls_context, tls_flags
from proxy import Proxy


class TlsCase(ClusterCase):
    user = ROOT  # an administrator handles the keys

    def setUp(self):
        super().setUp()
        self.tls = self.root + "/tls"
        self.sluice("cluster", "cert", self.tls, "127.0.0.1")

    def tls_node(self, name, primary=None, certificate="node", extra=()):
        node = self.node(name, primary, extra, start=False)
        node.use_tls(self.tls, certificate)
        node.start()
        return node

    def expect_log(self, node, text):
        wait_until(lambda: text in node.log_tail(1000), 30, lambda: f"{node.name} logs '{text}'\n{node.log_tail()}")

    def write_and_replicate(self, primary, replica, name):
        db = connect(primary.path(name))
        fill(db, 500)
        db.close()
        wait_position(primary, replica, name)  # the test may have no credential for the barrier


class Certificates(TlsCase):
    def expect_refusal(self, certificate, cause):
        """Checks the messages on both sides, with the bad certificate on a replica, a primary and the command line."""
        good = self.tls_node("good")
        bad_replica = self.tls_node_without_check("bad-replica", good, certificate)
        self.expect_log(bad_replica, "the client's certificate " + cause)
        self.expect_log(good, "the client's certificate " + cause)
        self.assertIn(cause, self.sluice("status", "--url", good.url, *tls_flags(self.tls, certificate), code=1)[1])
        self.assertEqual(good.status()["replicas"], [])

        bad_primary = self.tls_node_without_check("bad-primary", None, certificate)
        replica = self.node("replica", start=False)
        replica.primary_url = f"https://127.0.0.1:{bad_primary.port}"
        replica.use_tls(self.tls)
        replica.start()
        self.expect_log(replica, "the peer's certificate " + cause)
        self.expect_log(bad_primary, "the peer rejected this node's certificate, which " + cause)
        self.expect_log(bad_primary, "other nodes will reject")

    def tls_node_without_check(self, name, primary, certificate):
        """The test probes this node over plain HTTP."""
        node = self.node(name, primary, tls_flags(self.tls, certificate), start=False)
        node.start()
        return node

    def test_expired_certificate(self):
        shutil.copy(self.tls + "/node.key", self.tls + "/expired.key")
        for arguments in ("req -new -key node.key -subj /CN=expired -addext subjectAltName=IP:127.0.0.1 -out expired.csr",
                          "x509 -req -in expired.csr -copy_extensions copy -CA ca.pem -CAkey ca.key -days 0 -out expired.pem"):
            subprocess.run(["openssl", *arguments.split()], cwd=self.tls, check=True, capture_output=True, timeout=30)
        wait_until(lambda: subprocess.run(["openssl", "verify", "-CAfile", "ca.pem", "expired.pem"], cwd=self.tls, capture_output=True,
                                          timeout=30, check=False).returncode != 0, 30, "the certificate expires")
        self.expect_refusal("expired", "has expired")

    def test_foreign_certificate(self):
        self.sluice("cluster", "cert", self.tls + "/other", "127.0.0.1")
        self.expect_refusal("other/node", "is not signed by a trusted authority")

    def test_missing_certificate(self):
        primary = self.tls_node("primary")
        error = self.sluice("status", "--url", primary.url, "--tls-ca", self.tls + "/ca.pem", code=1)[1]
        self.assertIn("sent no certificate", error)
        self.expect_log(primary, "sent no certificate")
        browser = http.client.HTTPSConnection(primary.host, primary.port, context=ssl.create_default_context(cafile=self.tls + "/ca.pem"), timeout=30)
        with contextlib.closing(browser):
            browser.request("GET", "/v1/cluster")
            self.assertIsNone(browser.getresponse().getheader("WWW-Authenticate"), "the status page would ask for a token")
        plain = self.node("plain", start=False)
        plain.primary_url = f"http://127.0.0.1:{primary.port}"
        plain.start()
        self.expect_log(plain, "requires TLS")
        self.expect_log(primary, "requires TLS")

        replica = self.node("replica", start=False)
        replica.primary_url = f"https://127.0.0.1:{plain.port}"
        replica.use_tls(self.tls)
        replica.start()
        self.expect_log(replica, "does not use TLS")
        self.expect_log(plain, "this node has no certificate")

    def test_wrong_host_name(self):
        primary = self.node("primary", start=False)
        primary.host = "127.0.0.9"
        primary.extra += tls_flags(self.tls)
        primary.start()
        replica = self.node("replica", start=False)
        replica.primary_url = f"https://127.0.0.9:{primary.port}"
        replica.use_tls(self.tls)
        replica.start()
        self.expect_log(replica, "is not valid for this host name")
        self.expect_log(primary, "may not list the host name")
        self.assertIn("subject name matches", self.sluice("status", "--url", replica.primary_url, *tls_flags(self.tls), code=3)[1])

    def test_doctor_and_status_report_a_certificate_without_the_advertised_host(self):
        node = self.tls_node("primary", extra=["--advertise-url", "https://node1:20202"])
        doctor = ("doctor", "--data", node.data, *node.extra, node.mount)
        problem = "lacks the advertised host node1"
        self.assertRegex(self.sluice(*doctor, code=1)[0], "ERROR +security .*" + problem)
        self.assertIn(problem.encode(), node.get("/v1/cluster")[1])
        self.sluice("cluster", "cert", self.tls, "127.0.0.1", "node1", "--force")
        node.process.send_signal(signal.SIGHUP)
        self.sluice(*doctor)
        wait_until(lambda: problem.encode() not in node.get("/v1/cluster")[1], 30, "the node uses the new certificate")

    def test_member_with_another_nodes_certificate_is_told_so_and_no_node_advises_force(self):
        network = Loopback(2)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        right, wrong = nodes = [ClusterNode(BINARY, self.root, network, store, number) for number in range(2)]
        self.sluice("cluster", "cert", "--force", self.tls, right.host)
        for node in nodes:
            self.addCleanup(node.close)
            node.use_tls(self.tls)
            node.tls.check_hostname = False
        for node in wrong, right:
            node.extra += ["--members", f"{right.url},{wrong.url}"]
            node.start()
        problem = f"lacks the advertised host {wrong.host}; if it is another node's certificate"
        self.assertIn(problem, self.sluice("doctor", "--data", wrong.data, *wrong.extra, wrong.mount, code=1)[0])
        self.expect_log(wrong, problem)
        for node, text in (wrong, problem), (right, f"{wrong.url} runs, but its certificate is not valid"):
            wait_until(lambda node=node, text=text: text.encode() in node.get("/v1/cluster")[1], 30, node.log_tail)
            self.assertNotIn("--force", node.get("/v1/cluster")[1].decode() + node.log_tail(1000))
        self.sluice("cluster", "cert", "--force", self.tls, right.host, wrong.host)
        for node in nodes:
            node.wait_ready()

    def test_replica_certificate_does_not_make_a_primary(self):
        self.sluice("cluster", "cert", self.tls, "127.0.0.1", "--role", "replica")
        primary = self.tls_node("primary")
        edge = self.tls_node("edge", primary, "replica")
        self.expect_log(self.tls_node("member", edge), "a member does not follow it")
        self.tls_node("other-edge", edge, "replica").wait_ready()
        edge.stop()
        self.assertIn("--primary-url", self.sluice("mount", "--data", edge.data, *tls_flags(self.tls, "replica"), edge.mount, code=2)[1])

    def test_old_tls_versions_are_refused(self):
        primary = self.tls_node("primary")
        context = tls_context(self.tls, "node")
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        with socket.create_connection((primary.host, primary.port), timeout=30) as plain, self.assertRaises(ssl.SSLError):
            context.wrap_socket(plain, server_hostname="localhost").close()

    def test_cert_command_protects_keys(self):
        self.assertEqual({name: os.stat(f"{self.tls}/{name}").st_mode & 0o777 for name in os.listdir(self.tls)},
                         {"ca.pem": 0o644, "ca.key": 0o600, "node.pem": 0o644, "node.key": 0o600})
        self.assertIn("--force", self.sluice("cluster", "cert", self.tls, "a", code=1)[1])
        os.remove(self.tls + "/ca.key")
        self.assertIn("ca.key is missing", self.sluice("cluster", "cert", self.tls, "a", "--force", code=1)[1])


class Traffic(TlsCase):
    def test_traffic_is_encrypted(self):
        for scheme, flags, is_readable in (("http", [], True), ("https", tls_flags(self.tls), False)):
            primary = self.node(scheme + "-primary", extra=flags)
            link = Proxy(primary.port)
            self.addCleanup(link.close)
            link.recording = bytearray()
            replica = self.node(scheme + "-replica", extra=flags, start=False)
            replica.primary_url = f"{scheme}://localhost:{link.port}"
            replica.start()
            self.write_and_replicate(primary, replica, "confidential.db")
            self.assertEqual(b"confidential" in link.recording, is_readable)

    def test_commands_use_tls(self):
        primary = self.tls_node("primary")
        replica = self.tls_node("replica", primary)
        environment = {"SLUICE_TLS_CA": self.tls + "/ca.pem", "SLUICE_TLS_CERT": self.tls + "/node.pem", "SLUICE_TLS_KEY": self.tls + "/node.key"}
        self.sluice("db", "import", "--url", primary.url, self.database_file("app.db", rows=20_000), environment=environment)
        settled_position(primary, replica, "app.db")
        self.sluice("db", "export", "--url", replica.url, "--name", "app.db", self.root + "/out.db", *tls_flags(self.tls))
        self.assertEqual(os.path.getsize(self.root + "/out.db"), os.path.getsize(self.root + "/app.db"))

    def test_token_without_tls_warns(self):
        node = self.node("primary", extra=["--token-file", self.file("token", "secret")], start=False)
        node.host = "0.0.0.0"
        node.start()
        self.expect_log(node, "the token and the data cross the network unencrypted")


class ChangeToTls(TlsCase):
    def restart(self, node, optional, meanwhile=lambda: None):
        node.stop()
        meanwhile()
        if optional:
            node.extra += ["--tls-optional", *tls_flags(self.tls)]
        else:
            del node.extra[node.extra.index("--tls-optional"):]
            node.use_tls(self.tls)
            node.primary_url = node.primary_url and node.primary_url.replace("http:", "https:")
        node.start()
        node.wait_ready()

    def test_static_cluster_replicates_after_each_restart(self):
        token = ["--token-file", self.file("token", "secret")]
        primary = self.node("primary", extra=token)
        replica = self.node("replica", primary, token)
        for optional in True, False:
            for node in replica, primary:
                self.restart(node, optional)
                self.write_and_replicate(primary, replica, f"{node.name}-{optional}.db")
                self.sluice("status", "--url", node.url)
                plain = subprocess.check_output(["curl", "-s", f"http://{node.host}:{node.port}/v1/status"], text=True, timeout=30)
                self.assertIn("missing token" if optional else "requires TLS", plain)

    def elected_trio(self):
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = [ClusterNode(BINARY, self.root, network, store, number, ["--sync", "quorum"]) for number in range(3)]
        self.sluice("cluster", "cert", "--force", self.tls, *(node.host for node in nodes))
        for node in nodes:
            self.addCleanup(node.close)
            node.start()
            node.wait_ready()
        nodes[0].wait_members(3)
        return nodes

    def test_member_counts_in_an_election_right_after_its_change(self):
        nodes = self.elected_trio()
        for node in nodes:
            self.restart(node, True)
        nodes[0].promote()
        self.write_and_replicate(nodes[0], nodes[1], "app.db")
        self.restart(nodes[1], False, meanwhile=nodes[0].kill)
        nodes[2].wait_ready()
        self.write_and_replicate(nodes[1], nodes[2], "later.db")

    def test_quorum_commits_continue_through_both_rounds(self):
        nodes = self.elected_trio()

        def is_settled():
            primary = next((node for node in nodes if node.is_primary()), None)
            return primary and {one["url"] for one in primary.status()["election"]["members"] if one["in_sync"]} == {one.url for one in nodes}

        rows = 0
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            for optional in True, False:
                for node, other in zip(nodes, nodes[1:] + nodes[:1]):
                    wait_until(is_settled, 30, node.log_tail)
                    node.promote()
                    with contextlib.closing(self.connection_process(other.path("app.db"))) as writer:
                        writer.execute("PRAGMA busy_timeout=30000", "CREATE TABLE IF NOT EXISTS t(x)")
                        restart = pool.submit(self.restart, node, optional)
                        while not concurrent.futures.wait([restart], 0.02).done:
                            writer.execute("INSERT INTO t VALUES(1)")
                            rows += 1
                        restart.result()
            wait_until(lambda: is_settled() and {count(node.path("app.db")) for node in nodes} == {rows}, 30, "every node has every row")


class Reloading(TlsCase):
    def test_reload_keeps_streams(self):
        primary = self.tls_node("primary")
        replica = self.tls_node("replica", primary)
        replica.wait_ready()
        connection = primary.status()["replicas"][0]["address"]
        expires = primary.status()["certificate_expires"]
        self.sluice("cluster", "cert", self.tls, "127.0.0.1", "--days", "7", "--force")
        for node in (primary, replica):
            wait_until(lambda: node.status()["certificate_expires"] != expires, 30, "the node uses the new files")
        self.write_and_replicate(primary, replica, "app.db")
        self.assertEqual([one["address"] for one in primary.status()["replicas"]], [connection])

    def test_removing_the_authority_closes_its_streams(self):
        primary = self.tls_node("primary")
        for name in ("first", "second"):
            replica = self.node(name, primary, start=False)
            replica.use_tls(shutil.copytree(self.tls, f"{self.root}/{name}.tls"))
            replica.start()
            replica.wait_ready()
        for directory, remaining in ((self.root + "/first.tls", 1), (self.tls, 0)):  # either end closes a stream
            new = f"new{remaining}"
            self.sluice("cluster", "cert", f"{self.root}/{new}", "127.0.0.1")
            for name in ("ca.pem", "node.key", "node.pem"):
                os.rename(f"{self.root}/{new}/{name}", f"{directory}/{name}")
            primary.tls = tls_context(self.tls, "node")
            wait_until(lambda: primary.get("/v1/status")[0] == 200 and len(primary.status()["replicas"]) == remaining, 30, "a stream closes")

    def test_broken_files_keep_the_previous_secrets(self):
        access = self.file("access", "monitor first\n")
        primary = Node(BINARY, self.root, "primary", extra=["--access-file", access])
        self.addCleanup(primary.close)
        primary.use_tls(self.tls)
        primary.start()
        primary.tls, primary.token = tls_context(self.tls), "first"
        self.file("access", "monitr second\n")
        self.expect_log(primary, "line 1")
        self.sluice("upgrade", "--url", primary.url, *tls_flags(self.tls), code=1)
        self.expect_log(primary, "no upgrade")
        self.file("access", "monitor second\n")
        os.rename(self.tls + "/node.key", self.tls + "/moved.key")
        self.expect_log(primary, "node.key: No such file")
        self.assertEqual(primary.get("/v1/status")[0], 200)
        os.rename(self.tls + "/moved.key", self.tls + "/node.key")
        wait_until(lambda: primary.get("/v1/status")[0] == 401, 30, "the first token is revoked")
        primary.token = "second"
        self.sluice("cluster", "cert", self.root + "/foreign", "127.0.0.1")
        for name in ("node.key", "node.pem"):
            os.rename(f"{self.root}/foreign/{name}", f"{self.tls}/{name}")
        self.expect_log(primary, "other nodes will reject")
        self.assertEqual(primary.get("/v1/status")[0], 200)

    def test_sighup_reloads_and_stops_neither_the_node_nor_its_application(self):
        for node in (self.node("cold", extra=WITHOUT_HOT_RESTART, start=False), self.node("hot", start=False)):
            node.use_tls(self.tls)
            started = f"{self.root}/{node.name}.started"
            node.extra += ["--config", self.file("sluice.yml", f"exec: sh -c 'trap \"exit 0\" TERM; touch {started}; while sleep 0.1; do true; done'")]
            node.start()
            wait_until(lambda: os.path.exists(started), 30, "the application runs")
            node.process.send_signal(signal.SIGHUP)
            self.expect_log(node, "reloaded the certificates")
            self.assertEqual(node.get("/v1/status")[0], 200)
            node.stop()
