"""Runs unmodified web applications behind the proxy, as an ordinary user, on nodes with mutual TLS.

The clients keep their connections and cookies, send each request to a random node, and never repeat a request.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import http.cookies
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading

from cases import BINARY, as_root, connect, integrity, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from compat_case import CompatCase
from drivers import PREFIX
from nodes import DIE_WITH_PARENT, PATIENCE, free_port
from proxy import Proxy

HERE = os.path.dirname(os.path.abspath(__file__))
DATABASE = "notes.db"
CLIENTS = 8
READS = 10_000
HANDOFFS = 20
KILLS = 3


class Client:
    """A browser behind a load balancer: it has one cookie jar for all nodes."""

    def __init__(self):
        self.cookies = http.cookies.SimpleCookie()
        self.connections = {}

    def request(self, port, method, path, body=None):
        """Returns (status, body), with status 0 if there is no response."""
        if port not in self.connections:
            self.connections[port] = http.client.HTTPConnection("127.0.0.1", port, timeout=90 * PATIENCE)
        connection = self.connections[port]
        headers = {"Content-Type": "application/x-www-form-urlencoded"} if body else {}
        if self.cookies:
            headers["Cookie"] = "; ".join(f"{name}={cookie.value}" for name, cookie in self.cookies.items())
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            for cookie in response.headers.get_all("Set-Cookie", []):
                self.cookies.load(cookie)
            return response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return 0, repr(error).encode()

    def write(self, port, text):
        return self.request(port, "POST", "/notes", f"text={text}".encode())

    def read(self, port, note):
        """Returns "fresh" if the node has the note, "stale" if it does not, and otherwise the failed response."""
        status, body = self.request(port, "GET", f"/notes/{note['id']}")
        if status not in (200, 404):
            return status, body
        return "fresh" if status == 200 and json.loads(body) == note else "stale"

    def close(self):
        for connection in self.connections.values():
            connection.close()


class Load:
    """Concurrent clients that each write a note with a unique text and then read it, until the `with` block ends."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.statuses = {}  # of the writes, by text
        self.fresh, self.stale, self.failed = [], [], []
        self.stopping = threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(CLIENTS)
        self.clients = [self.pool.submit(self.run_client, number) for number in range(CLIENTS)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.pool.shutdown()
        for client in self.clients:
            client.result()

    def run_client(self, number):
        choose = random.Random(number).choice
        with contextlib.closing(Client()) as client:
            for sequence in itertools.count():
                if self.stopping.is_set():
                    return
                text, writer, reader = f"{number}-{sequence}", choose(self.nodes), choose(self.nodes)
                status, body = client.write(writer.proxy_port, text)
                self.statuses[text] = status
                if status != 201:
                    self.failed.append((writer.name, "write", text, status, body))
                    continue
                result = client.read(reader.proxy_port, {"id": json.loads(body)["id"], "text": text})
                outcomes = self.fresh if result == "fresh" else self.stale if result == "stale" else self.failed
                outcomes.append((reader.name, "read", text, result))

    def wait_for_reads(self, count, seconds=120):
        """Waits for `count` more reads that follow a successful write."""
        goal = len(self.fresh) + len(self.stale) + count
        wait_until(lambda: len(self.fresh) + len(self.stale) >= goal, seconds,
                   lambda: f"{count} more reads; the last failures: {self.failed[-5:]}", interval=0.05)


class WebTests:
    """The tests for each application. A subclass provides install(), migrate() and server_command()."""

    def setUp(self):
        super().setUp()
        self.nodes = []
        self.tls = os.path.join(self.root, "tls")
        with as_root():
            self.install()

    def tearDown(self):
        """Prints the logs, which CTest shows if the test fails."""
        for node in self.nodes:
            print(f"---- {node.name} and its application\n{node.log_tail(25)}", file=sys.stderr)

    def add_proxy_and_tls(self, node):
        node.proxy_port, node.app_port = free_port(), free_port()
        node.extra += ["--proxy-listen", f"127.0.0.1:{node.proxy_port}", "--proxy-target", f"127.0.0.1:{node.app_port}"]
        self.sluice("cluster", "cert", "--name", node.name, self.tls, node.host)
        node.use_tls(self.tls, node.name)
        self.nodes.append(node)
        return node

    def environment(self, node):
        return {**os.environ, "DATABASE_PATH": node.path(DATABASE), "PORT": str(node.app_port), "SECRET_KEY": "test",
                "NODE_PATH": os.path.join(PREFIX, "node", "node_modules")}

    def start_application(self, node):
        self.assertNotEqual(os.geteuid(), 0)
        with as_root():
            log = open(node.log_path, "ab")
        with log:
            node.app = subprocess.Popen(DIE_WITH_PARENT + self.server_command(node), cwd=self.root, env=self.environment(node),
                                        stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self.addCleanup(self.kill_application, node.app)
        with contextlib.closing(Client()) as client:
            wait_until(lambda: client.request(node.app_port, "GET", "/notes/0")[0] == 404, 60,
                       f"the application on {node.name} answers", interval=0.05)

    @staticmethod
    def kill_application(process):
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(30)

    def start_applications(self, primary):
        self.migrate(primary)
        self.start_application(primary)
        for node in self.nodes:
            if node is not primary:
                settled_position(primary, node, DATABASE)
                self.start_application(node)

    def start_cluster(self, *flags):
        """Starts three nodes with a lease in etcd, and an application on each."""
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        for number in range(3):
            node = ClusterNode(BINARY, self.root, network, store, number, flags)
            node.extra.remove("--insecure")
            self.addCleanup(node.close)
            self.add_proxy_and_tls(node)
        for node in self.nodes:
            node.extra += ["--members", ",".join(member.url for member in self.nodes)]
            node.start()
        for node in self.nodes:
            node.wait_ready()
        self.start_applications(self.primary())

    def primary(self):
        return wait_until(lambda: next((node for node in self.nodes if node.is_primary()), None), 60, "a node is the primary")

    def assert_none(self, items, description):
        self.assertEqual(len(items), 0, f"{description}, such as {items[:5]}")

    def assert_each_write_stored_once(self, load):
        """A write with status 201 must be on every node, and one with status 503 on none. The others may be missing."""
        primary = self.primary()
        for node in self.nodes:
            settled_position(primary, node, DATABASE)
            with contextlib.closing(connect(node.path(DATABASE))) as db:
                stored = collections.Counter(text for text, in db.execute("SELECT text FROM notes"))
            self.assert_none([text for text, status in load.statuses.items() if status == 201 and text not in stored],
                             f"{node.name} lacks acknowledged writes")
            self.assert_none([text for text, count in stored.items() if count > 1], f"{node.name} has duplicate writes")
            self.assert_none([text for text in stored if load.statuses[text] == 503], f"{node.name} has refused writes")
            self.assertEqual(integrity(node.path(DATABASE)), "ok")

    def test_clients_read_their_own_writes(self):
        self.start_cluster()
        with Load(self.nodes) as load:
            for _ in range(10):
                load.wait_for_reads(READS // 10)
        self.assert_none(load.stale, "stale reads")
        self.assert_none(load.failed, "failed requests")
        self.assert_each_write_stored_once(load)
        for node in self.nodes:
            reads = sum(name == node.name for name, *_ in load.fresh)
            self.assertGreater(node.status()["proxy"]["local"], reads / 2, f"{node.name} forwards most reads")

    def test_only_the_cookie_prevents_a_stale_read_on_a_delayed_replica(self):
        """Shows that Client.read() detects stale reads."""
        primary = self.add_proxy_and_tls(self.node("primary", start=False))
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.add_proxy_and_tls(self.node("replica", start=False, extra=[
            "--primary-url", f"https://127.0.0.1:{link.port}", "--proxy-max-lag", "0", "--set", "proxy.position-timeout=10m"]))
        primary.start()
        replica.start()
        self.start_applications(primary)

        link.stall()
        with contextlib.closing(Client()) as author, contextlib.closing(Client()) as without_cookie:
            note = json.loads(author.write(primary.proxy_port, "delayed")[1])
            self.assertEqual(without_cookie.read(replica.proxy_port, note), "stale")
            with concurrent.futures.ThreadPoolExecutor() as pool:
                read = pool.submit(author.read, replica.proxy_port, note)
                wait_until(lambda: read.done() or replica.status()["proxy"]["waiting"], 30, "the proxy holds the read")
                link.heal()
                self.assertEqual(read.result(), "fresh")

    def test_no_request_fails_during_handoffs(self):
        self.start_cluster()
        choose = random.Random(1).choice
        with Load(self.nodes) as load:
            load.wait_for_reads(100)
            for _ in range(HANDOFFS):
                primary = self.primary()
                choose([node for node in self.nodes if node is not primary]).promote()
                load.wait_for_reads(100)
        self.assert_none(load.failed, "failed requests")
        self.assert_none(load.stale, "stale reads")
        self.assert_each_write_stored_once(load)

    def test_no_write_is_lost_or_doubled_when_the_primary_is_killed(self):
        self.start_cluster("--sync", "quorum", "--lease-ttl", "5s")
        with Load(self.nodes) as load:
            for _ in range(KILLS):
                load.wait_for_reads(200)
                killed = self.primary()
                killed.kill()
                self.primary()
                load.wait_for_reads(100)
                # The application has outlived its node until now, with its database connections open.
                self.kill_application(killed.app)
                killed.start()
                killed.wait_ready()
                self.start_application(killed)
            load.wait_for_reads(200)
        self.assert_none(load.stale, "stale reads")
        self.assert_each_write_stored_once(load)


class Django(WebTests, CompatCase):
    def install(self):
        shutil.copytree(os.path.join(HERE, "..", "..", "deploy", "examples", "django", "notes"), os.path.join(self.root, "notes"))

    def migrate(self, node):
        subprocess.run([sys.executable, "-m", "django", "migrate", "--settings", "notes.settings", "--verbosity", "0"],
                       cwd=self.root, env=self.environment(node), timeout=120, check=True)

    def server_command(self, node):
        return [sys.executable, "-m", "gunicorn", "--threads", "4", "--bind", f"127.0.0.1:{node.app_port}", "notes.wsgi"]


class Express(WebTests, CompatCase):
    def install(self):
        shutil.copy(os.path.join(HERE, "apps", "express_app.js"), self.root)

    def migrate(self, node):
        """The application creates its table when it starts."""

    def server_command(self, _node):
        return [os.path.join(PREFIX, "node", "node"), "express_app.js"]
