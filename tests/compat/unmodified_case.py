"""The test that each unmodified application passes on three elected nodes with write forwarding and quorum commits."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request

from cases import integrity, settled_position, wait_until
from forwarding_test import ForwardingCase, query
from nodes import DIE_WITH_PARENT, PATIENCE, TestFailure, free_port

HANDOFFS = 5
WRITES_PER_STEP = 3  # by each client, between two changes of the cluster
COMMAND_SECONDS = 300


def http(port, method, path, body=None, headers=None, host="127.0.0.1"):
    """Sends `body`, as JSON unless it is bytes, and returns the response's body. Raises TestFailure unless the status is 2xx."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{host}:{port}{path}", data,
                                     {"Content-Type": "application/json", **(headers or {})}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=90 * PATIENCE) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        raise TestFailure(f"{method} {path} returned {error.code}: {error.read()[:300]}") from None
    except OSError as error:
        raise TestFailure(f"{method} {path} got no response: {error}") from None


class Load:
    """One client per node, which writes unique texts until the `with` block ends. No request is repeated."""

    def __init__(self, nodes, write, prefix):
        self.acknowledged = {node: [] for node in nodes}
        self.failures = []
        self._write = write
        self._prefix = prefix
        self._stopping = threading.Event()
        self._pool = concurrent.futures.ThreadPoolExecutor(len(nodes))
        self._clients = [self._pool.submit(self._run_client, node) for node in nodes]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def _run_client(self, node):
        for number in itertools.count():
            text = f"{self._prefix}-{node.name}-{number}"
            try:
                self._write(node, text)
                self.acknowledged[node].append(text)
            except TestFailure as failure:
                self.failures.append(f"{text}: {failure}")
                self._stopping.wait(0.2)  # a refused connection fails at once
            if self._stopping.is_set():
                return

    def wait_for_writes(self, nodes):
        goals = {node: len(self.acknowledged[node]) + WRITES_PER_STEP for node in nodes}
        wait_until(lambda: all(len(self.acknowledged[node]) >= goal for node, goal in goals.items()), 180,
                   lambda: f"every client writes; the last failures: {self.failures[-3:]}", interval=0.05)


class UnmodifiedCase(ForwardingCase):
    """The fixture. Each node has a directory `home` outside the mount, and its application listens on `app_port`."""

    database = None  # the path in the mount
    texts_query = None  # selects the texts that write() has stored

    def setUp(self):
        super().setUp()
        self.acknowledged = []
        self.nodes = self.elected_trio("--sync", "quorum", add_flags=self.node_flags)
        self.addCleanup(self.print_logs)
        for node in self.nodes:
            node.home = os.path.join(self.root, node.name + "-home")
            node.app_log = os.path.join(node.home, "output.log")
            os.mkdir(node.home)

    def node_flags(self, node):
        node.app_port = free_port()
        return []

    def environment(self, node):
        return {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "HOME": node.home, "USER": "app"}

    def print_logs(self):
        """CTest shows them if the test fails."""
        for node in self.nodes:
            print(f"---- {node.name}\n{node.log_tail(25)}\n---- its application\n{self.application_log(node)}", file=sys.stderr)

    @staticmethod
    def application_log(node):
        with contextlib.suppress(FileNotFoundError), open(node.app_log, encoding="utf-8", errors="replace") as log:
            return "".join(log.readlines()[-25:])
        return ""

    def primary(self):
        return wait_until(lambda: next((node for node in self.nodes if node.is_primary()), None), 60, "a node is the primary")

    def replicas(self):
        primary = self.primary()
        return [node for node in self.nodes if node is not primary]

    def command(self, node, *words, **options):
        """Runs a program as the application's user, and returns its output. Raises TestFailure if it fails."""
        done = subprocess.run([*DIE_WITH_PARENT, *words], cwd=node.home, env=self.environment(node), text=True, check=False,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=COMMAND_SECONDS * PATIENCE, **options)
        if done.returncode != 0:
            raise TestFailure(f"{' '.join(words)} on {node.name} ended with {done.returncode}: {done.stdout[-3000:]}")
        return done.stdout

    def start_servers(self, nodes):
        """Starts the servers at the same time, and waits until they serve. None may exit."""
        self.assertNotEqual(os.geteuid(), 0)
        for node in nodes:
            with open(node.app_log, "ab") as log:
                node.app = subprocess.Popen([*DIE_WITH_PARENT, *self.server_command(node)], cwd=node.home, env=self.environment(node),
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
            self.addCleanup(self.kill_server, node.app)

        def serves(node):
            self.assert_servers_run(nodes)
            with contextlib.suppress(TestFailure):
                self.probe(node)
                return True
            return False

        for node in nodes:
            wait_until(lambda node=node: serves(node), COMMAND_SECONDS, f"the application on {node.name} serves", interval=0.2)

    @staticmethod
    def kill_server(process):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(30)

    def assert_servers_run(self, nodes):
        for node in nodes:
            self.assertIsNone(node.app.poll(), f"the application on {node.name} has exited:\n{self.application_log(node)}")

    def wait_for_replicas(self):
        primary = self.primary()
        for node in self.nodes:
            settled_position(primary, node, self.database)

    def assert_has_writes(self, path):
        """The database is intact, and has each acknowledged write exactly once."""
        acknowledged = set(self.acknowledged)
        self.assertTrue(acknowledged)
        self.assertEqual(integrity(path), "ok", path)
        self.assertCountEqual([text for text, in query(path, self.texts_query) if text in acknowledged], acknowledged, path)

    def assert_nodes_have_writes(self):
        self.wait_for_replicas()
        for node in self.nodes:
            self.assert_has_writes(node.path(self.database))
            node.verify(self.database)

    @contextlib.contextmanager
    def load(self, prefix, may_fail=False):
        with Load(self.nodes, self.write, prefix) as load:
            load.wait_for_writes(self.nodes)
            yield load
        self.acknowledged += itertools.chain(*load.acknowledged.values())
        if not may_fail:
            self.assertEqual(load.failures, [])
            self.assert_servers_run(self.nodes)

    def write_on_every_node(self, prefix):
        with self.load(prefix):
            pass
        self.assert_nodes_have_writes()


class UnmodifiedTests:
    """A mixin for an UnmodifiedCase that provides these methods:

    first_start()         creates the database on the empty nodes, and starts the servers
    server_command(node)  returns the server's command line
    probe(node)           raises TestFailure until the server is ready
    write(node, text)     stores the text through the application, or raises TestFailure
    migrate(node)         changes the schema
    back_up(node)         runs the application's backup, and returns the path of a database restored from it
    """

    def test_life_cycle(self):
        self.first_start()
        self.wait_for_replicas()
        self.write_on_every_node("first")
        self.check_migration()
        self.check_backups()
        self.check_killed_primary()
        self.check_handoffs()
        self.check_upgrades()

    def check_migration(self):
        def versions():
            self.wait_for_replicas()
            return {query(node.path(self.database), "PRAGMA schema_version")[0][0] for node in self.nodes}
        before, = versions()
        self.migrate(self.replicas()[0])
        after, = versions()
        self.assertGreater(after, before)
        self.write_on_every_node("migrated")

    def check_backups(self):
        for node in self.nodes:
            self.wait_for_replicas()
            self.assert_has_writes(self.back_up(node))

    def check_killed_primary(self):
        victim, survivors = self.primary(), self.replicas()
        with self.load("killed", may_fail=True) as load:
            victim.kill()
            self.kill_server(victim.app)
            load.wait_for_writes(survivors)
        victim.start()
        victim.wait_ready()
        self.assert_nodes_have_writes()
        self.start_servers([victim])
        self.write_on_every_node("rejoined")

    def check_handoffs(self):
        with self.load("handoff") as load:
            for _ in range(HANDOFFS):
                self.nodes[(self.nodes.index(self.primary()) + 1) % len(self.nodes)].promote()
                load.wait_for_writes(self.nodes)
        self.assert_nodes_have_writes()

    def check_upgrades(self):
        with self.load("upgrade") as load:
            for node in (*self.replicas(), self.primary()):
                worker = node.worker()
                self.sluice("upgrade", "--url", node.url)
                node.wait_worker(after=worker)
                load.wait_for_writes(self.nodes)
        self.assert_nodes_have_writes()


class UnmodifiedTestsWithFiles(UnmodifiedTests):
    """The mixin for an application whose write() also stores ordinary files in the mount. The case provides one more method:

    assert_serves_files(node)  checks that the node's server returns the files of all acknowledged writes
    """

    local = ()  # the patterns of --local

    def node_flags(self, node):
        flags = [*super().node_flags(node), "--backup", f"file://{self.root}/backup"]
        return [*flags, "--local", ",".join(self.local)] if self.local else flags

    def test_life_cycle(self):
        super().test_life_cycle()
        self.assert_nodes_serve_files()
        self.check_loss_of_every_disk()

    def write_on_every_node(self, prefix):
        super().write_on_every_node(prefix)
        self.assert_nodes_serve_files()

    def assert_nodes_serve_files(self):
        """A node that has the last commit must have the earlier files, so this check does not wait for them."""
        for node in self.nodes:
            self.assert_serves_files(node)
            self.assertEqual(node.status()["files"]["problems"], [], node.name)

    def check_loss_of_every_disk(self):
        for node in self.nodes:
            self.kill_server(node.app)
        self.sluice("backup", "flush", "--url", self.primary().url)
        for node in (*self.replicas(), self.primary()):
            node.close()
            node.erase_data()
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_ready()
        self.assert_nodes_have_writes()
        self.start_servers(self.nodes)
        self.write_on_every_node("recovered")
