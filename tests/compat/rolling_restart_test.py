"""Restarts the cluster of `sluice cluster init` node by node, as an upgrade does, while clients write rows and uploads."""

import contextlib
import socket
import sys
from pathlib import Path

from cases import BINARY, ROOT, ClusterCase, connect, integrity, wait_until
from init_cluster import HOSTS, create_init_cluster, wait_for_members
from run_on_test import send
from unmodified_case import Load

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
http.server.ThreadingHTTPServer((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
"""


def notes_in(directory):
    """Returns the texts of all rows, after checking the database and each row's upload."""
    assert integrity(f"{directory}/app.db") == "ok", directory
    with contextlib.closing(connect(f"{directory}/app.db")) as db:
        texts = {text for text, in db.execute("SELECT text FROM notes")}
    for text in texts:
        assert Path(directory, "uploads", text).read_text() == text * 500, f"{directory}: the upload {text}"
    return texts


def listens(node):
    with socket.socket() as client:
        return client.connect_ex((node.host, node.app_port)) == 0


class Failover(ClusterCase):
    user = ROOT
    hosts = HOSTS
    run_on = "primary"

    def test_no_write_is_lost(self):
        application = self.file("app.py", APPLICATION)
        nodes = create_init_cluster(BINARY, self.root, self.enterContext(contextlib.ExitStack()),
                                    lambda node: [sys.executable, application, node.mount, node.host, str(node.app_port)],
                                    ["--proxy-target", "127.0.0.1:1", "--run-on", self.run_on], self.hosts)
        for node in nodes:
            node.extra += ["--proxy-listen", f"{node.host}:{node.proxy_port}", "--proxy-target", f"{node.host}:{node.app_port}"]
            node.start()
        nodes = wait_for_members(nodes)
        for node in nodes if self.run_on == "all" else nodes[:1]:
            wait_until(lambda node=node: listens(node), 60, f"the application of {node.name} listens")
        send(nodes[0], "POST", "/first")  # creates the database
        confirmed = set()
        for step, node in enumerate(reversed(nodes)):
            others = [other for other in nodes if other is not node]
            with Load(others, lambda other, text: send(other, "POST", "/" + text), step) as load:
                load.wait_for_writes(others)
                node.stop()
                node.start()
                primary, *_ = wait_for_members(nodes)
                load.wait_for_writes(others)
            if len(nodes) > 2:  # two members need each other while one of them stops
                self.assertEqual(load.failures, [])
            confirmed.update(*load.acknowledged.values())
        texts = notes_in(primary.mount)
        self.assertEqual(confirmed - texts, set())
        for node in nodes:
            wait_until(lambda node=node: notes_in(node.mount) == texts, 30, f"{node.name} has every note")


class EveryNode(Failover):
    run_on = "all"


class TwoMachines(Failover):
    hosts = HOSTS[:2]
