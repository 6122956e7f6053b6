"""Upgrades from the previous release under load, with its real binary and the configuration that its `sluice init` writes."""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

from backup_case import now
from cases import BINARY, ROOT, USER, ClusterCase, connect, integrity, wait_until
from cluster_nodes import PORT, ClusterNode
from network import Network
from nodes import DIE_WITH_PARENT, Node, tls_context
from object_stores import Minio, program, use_credentials
from run_on_test import send
from unmodified_case import Load

PREVIOUS = "0.2.0"
# POST /TEXT stores an upload, and then a row that refers to it.
APPLICATION = """
import contextlib, http.server, os, signal, sqlite3, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        text = self.path[1:]
        os.makedirs(f"{sys.argv[1]}/uploads", exist_ok=True)
        with open(f"{sys.argv[1]}/uploads/{text}", "w") as upload:
            upload.write(text * 500)
        with contextlib.closing(sqlite3.connect(f"{sys.argv[1]}/app.db", timeout=20, isolation_level=None)) as db:
            db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; CREATE TABLE IF NOT EXISTS notes(text)")
            db.execute("INSERT INTO notes VALUES(?)", (text,))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass

signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""


def notes_in(directory):
    """Returns the texts of all rows, after checking the database and each row's upload."""
    assert integrity(f"{directory}/app.db") == "ok", directory
    with contextlib.closing(connect(f"{directory}/app.db")) as db:
        texts = {text for text, in db.execute("SELECT text FROM notes")}
    for text in texts:
        assert Path(directory, "uploads", text).read_text() == text * 500, f"{directory}: the upload {text}"
    return texts


class Machine(ClusterNode):
    """A node with its own copy of the binary, and with the files that `sluice init` has written for `host`."""

    proxy_port = 8080

    def __init__(self, root, name, host, network_prefix):
        Node.__init__(self, f"{root}/{name}-sluice", root, name)
        self.host, self.port = host, PORT
        self.prefix = [*network_prefix, *DIE_WITH_PARENT]
        files = Path(root, "cluster", host)
        shutil.copy(files.parent / "backup.key", files)
        config = files / "sluice.yml"
        config.write_text(config.read_text().replace("/etc/sluice", str(files)).replace("/srv/databases", self.mount))
        self.extra += ["--config", str(config)]
        if (files / "node.pem").exists():
            self.tls = tls_context(files, "node")

    def install(self, binary):
        shutil.copy(binary, self.binary + ".new")
        os.rename(self.binary + ".new", self.binary)

    def is_upgraded(self):
        return self.status()["version"] != PREVIOUS


class UpgradeCase(ClusterCase):
    user = ROOT

    def start_previous_release(self, store_host, places, *init_options):
        """Sets self.nodes. `places` has the address of each machine, and the command that enters its network."""
        self.previous = program("sluice-" + PREVIOUS, "sluice")
        self.enterContext(mock.patch.dict(os.environ))
        os.environ.pop("SLUICE_LOCK_ORDER", None)  # that release has other mutexes
        Node.owner = None  # the configuration names it
        use_credentials()
        store = Minio(self.root, store_host)
        self.addCleanup(store.kill)
        store.start()
        self.backup = store.url("prod")
        subprocess.run([self.previous, "init", f"{self.root}/cluster", *places, "--backup", self.backup, "--owner", f"{USER}:{USER}",
                        "--proxy-target", "127.0.0.1:8000", *init_options, "--", sys.executable, self.file("app.py", APPLICATION), "/srv/databases"],
                       check=True, stdout=subprocess.DEVNULL, timeout=60)
        self.nodes = [Machine(self.root, f"node{number}", host, prefix) for number, (host, prefix) in enumerate(places.items())]
        self.confirmed, self.history, self.steps = set(), {}, itertools.count()
        self.has_new_version_led = False
        for node in self.nodes:
            self.addCleanup(node.close)
            node.install(self.previous)
            node.start()
        self.wait_until_whole()
        wait_until(lambda: subprocess.run(["curl", "-fs", "--data", "", f"{self.nodes[0].host}:8080/first"], check=False).returncode == 0, 60, "a first write")

    def primary(self):
        return wait_until(lambda: next((node for node in self.nodes if node.alive() and node.is_primary()), None), 60, "a node leads")

    def wait_until_whole(self):
        for node in self.nodes:
            node.wait_ready()
        if len(self.nodes) > 1:
            wait_until(lambda: [member["in_sync"] for member in self.primary().status()["election"]["members"]] == [True] * len(self.nodes),
                       90, "every node is a member in sync")

    @contextlib.contextmanager
    def load(self, nodes, may_fail=False):
        """Clients write through `nodes` during the block. Afterwards, all nodes must have every confirmed write, and the time is recorded."""
        with Load(nodes, lambda node, text: send(node, "POST", "/" + text), next(self.steps)) as load:
            load.wait_for_writes(nodes)
            yield load
            self.wait_until_whole()
            load.wait_for_writes(nodes)
        self.confirmed.update(*load.acknowledged.values())
        if not may_fail:
            self.assertEqual(load.failures, [])
        primary = self.primary()
        self.has_new_version_led |= primary.is_upgraded()
        texts = notes_in(primary.mount)
        # The previous release refuses to continue a backup that this one has written (docs/reference/versions.md).
        if primary.is_upgraded() or not self.has_new_version_led:
            self.assertEqual(primary.request("POST", "/v1/backup/sync")[0], 200)
            self.history[now()] = texts
        self.assertEqual(self.confirmed - texts, set())
        for node in self.nodes:
            wait_until(lambda node=node: notes_in(node.mount) == texts, 30, f"{node.name} has every note")

    def upgrade(self, node):
        node.install(BINARY)
        node.stop()
        node.start()
        self.assertTrue(node.is_upgraded())

    def check_backup(self):
        """Restores each recorded time, and then starts all nodes on empty disks."""
        key = "--backup-key-file", f"{self.root}/cluster/backup.key"
        for node in self.nodes:
            node.verify("app.db")
            self.assertEqual(node.status()["files"]["problems"], [])
        self.sluice("backup", "verify", *key, self.backup)
        for moment, texts in self.history.items():
            self.sluice("restore", "--all", "--timestamp", moment, "-o", f"{self.root}/{moment}", *key, self.backup)
            self.assertEqual(notes_in(f"{self.root}/{moment}"), texts, moment)
        for node in sorted(self.nodes, key=lambda node: node.is_primary()):
            node.close()
            node.erase_data()
        for node in self.nodes:
            node.start()
        self.wait_until_whole()
        with self.load(self.nodes, may_fail=True):
            pass
        print(f"{len(self.confirmed)} confirmed notes, {len(self.history) - 1} times restored")


class OneServer(UpgradeCase):
    def test_upgrade_keeps_the_data_and_the_history(self):
        self.start_previous_release("127.0.0.1", {"127.0.0.1": []})
        node, = self.nodes
        with self.load(self.nodes):
            pass
        with self.load(self.nodes):
            node.install(BINARY)
            self.sluice("upgrade", code=1)
            self.assertIn("stop the node and start the new program", node.log_tail())
            self.assertFalse(node.is_upgraded())
        with self.load(self.nodes, may_fail=True):
            self.upgrade(node)
        with self.load(self.nodes):
            self.sluice("upgrade")
        self.assertEqual(list(Path(node.data).glob("lost+found/*")), [])

        old_time, old_texts = next(iter(self.history.items()))
        self.sluice("backup", "point", "add", "upgraded")
        self.sluice("undo", old_time)
        self.assertEqual(notes_in(node.mount), old_texts)
        self.sluice("undo", "upgraded")
        with self.load(self.nodes, may_fail=True):
            pass
        self.check_backup()

    def test_server_that_crashes_returns_with_the_new_version(self):
        self.start_previous_release("127.0.0.1", {"127.0.0.1": []})
        node, = self.nodes
        with self.load(self.nodes, may_fail=True):
            node.kill()
            node.install(BINARY)
            node.start()
        self.check_backup()


class Failover(UpgradeCase):
    size = 3
    init_options = ()

    def others(self, node):
        return [other for other in self.nodes if other is not node]

    def upgrade_under_load(self, node):
        with self.load(self.others(node), may_fail=self.size == 2):  # two members need each other while one of them stops
            self.upgrade(node)

    def kill_under_load(self, primary):
        """Returns the successor."""
        primary.promote()
        self.has_new_version_led |= primary.is_upgraded()
        self.wait_until_whole()
        with self.load(self.others(primary), may_fail=True) as load:
            primary.kill()
            wait_until(lambda: any(node.is_primary() for node in self.others(primary)), 60, "a failover")
            load.wait_for_writes(self.others(primary))
            primary.start()
        return self.primary()

    def test_cluster_is_upgraded_node_by_node_and_fails_over_meanwhile(self):
        network = Network(self.size)
        self.addCleanup(network.close)
        places = {network.address(number): network.enter(number) for number in range(self.size)}
        self.start_previous_release(network.address(network.store), places, *self.init_options)
        last = self.primary()
        first, *middle = self.others(last)
        with self.load(self.nodes):
            pass

        self.upgrade_under_load(first)
        # Two members need the backup to lead, and the previous release cannot read this one's (docs/reference/versions.md).
        can_go_back = self.size > 2
        if can_go_back:
            self.assertFalse(self.kill_under_load(first).is_upgraded())
        for node in middle:
            last.promote()
            self.upgrade_under_load(node)
        self.assertTrue(self.kill_under_load(last).is_upgraded())
        with self.load(self.nodes):
            if can_go_back:
                last.promote()
        self.upgrade_under_load(last)

        with self.load(self.nodes, may_fail=True):
            subprocess.run([*last.prefix, BINARY, "app", "restart", "--url", last.url], check=True, timeout=300)
        wait_until(lambda: not [problem for problem in json.loads(last.get("/v1/cluster")[1])["problems"] if problem["severity"] == "error"],
                   60, lambda: last.get("/v1/cluster")[1])
        self.check_backup()


class EveryNode(Failover):
    init_options = "--run-on", "all"


class TwoMachines(Failover):
    size = 2
