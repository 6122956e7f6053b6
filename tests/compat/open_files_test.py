"""Chroma and LevelDB keep their files open and change them in place. Neither may lose a record that it has acknowledged (I18)."""

import contextlib
import os
import random
import subprocess
import time

from cases import BINARY, wait_until
from drivers import PREFIX
from init_cluster import create_init_cluster, wait_for_members
from nodes import DIE_WITH_PARENT
from run_on_test import ON_PRIMARY, SingleAppCase

KILLS = 10
# The programs take the engine's directory and the file of acknowledged keys. Each first checks those keys, and then,
# if it has a third argument, goes on adding records.
PRELUDE = """
import itertools, os, random, sys
directory, ledger = sys.argv[1], open(sys.argv[2], "a+", buffering=1)
ledger.seek(0)
keys = ledger.read().split()
"""
LOOP = """
missing = lacking(keys)
with open(sys.argv[2] + ".checks", "a") as checks:
    print(len(keys), len(missing), file=checks)
for number in itertools.count() if len(sys.argv) > 3 else ():
    batch = [f"{os.getpid()}-{number}-{one}" for one in range(20)]
    add(batch)
    ledger.write(" ".join(batch) + "\\n")
"""


class OpenFilesTests:
    """A mixin for a SingleAppCase with the attributes `python`, and `program`, which defines add(keys) and lacking(keys)."""

    def command(self, directory):
        return [self.python, self.file("program.py", PRELUDE + self.program + LOOP), directory, self.root + "/ledger"]

    def run_app(self, node):
        node.extra += ["--owner", "0:0"]
        node.command = self.command(node.path("data")) + ["write"]

    def checks(self):
        """The numbers of acknowledged and of missing keys at each start."""
        with open(self.root + "/ledger.checks", "a+", encoding="ascii") as file:
            file.seek(0)
            return [tuple(map(int, line.split())) for line in file]

    def wait_for_records(self, starts, size):
        wait_until(lambda: len(self.checks()) > starts and os.path.getsize(self.root + "/ledger") > size, 120, lambda: self.primary().log_tail())

    def test_records_survive_kills_of_the_primary_and_a_restore(self):
        url = f"file://{self.root}/backup"
        self.start_cluster(*ON_PRIMARY, "--sync", "quorum", "--backup", url, lease_seconds=5)
        self.wait_for_records(0, 0)
        for _ in range(KILLS):
            time.sleep(1 + random.random())
            primary, starts = self.primary(), len(self.checks())
            primary.kill()
            size = os.path.getsize(self.root + "/ledger")
            primary.start()
            self.wait_for_records(starts, size)
            self.wait_until_whole()
        with open(self.root + "/ledger", encoding="ascii") as ledger:
            acknowledged = ledger.read()
        self.sluice("backup", "flush", "--url", self.primary().url)
        for node in self.nodes:
            node.kill()
        self.file("ledger", acknowledged)
        self.sluice("restore", "--all", "-o", self.root + "/restored", url)
        subprocess.run(self.command(self.root + "/restored/data"), check=True, timeout=300)
        self.assertEqual([missing for _, missing in self.checks() if missing], [])
        self.assertEqual(self.checks()[-1][0], len(acknowledged.split()))
        print(f"{self.checks()[-1][0]} acknowledged records")


class Chroma(OpenFilesTests, SingleAppCase):
    """The vectors are in an index beside the SQLite database, which forgets them once the index has been written."""

    python = f"{PREFIX}/chroma/bin/python"
    program = """
import chromadb
client = chromadb.PersistentClient(directory, chromadb.Settings(anonymized_telemetry=False))
records = client.get_or_create_collection("records", embedding_function=None, configuration={"hnsw": {"sync_threshold": 100}})
def vector(key):
    return [float(number) for number in random.Random(key).randbytes(32)]
def add(batch):
    records.add(batch, [vector(key) for key in batch])
def lacking(keys):
    found = {}
    for start in range(0, len(keys), 1000):
        some = records.get(keys[start:start + 1000], include=["embeddings"])
        found.update(zip(some["ids"], map(list, some["embeddings"])))
    return [key for key in keys if found.get(key) != vector(key)]
"""


class ChromaIngest(SingleAppCase):
    """Chroma saves its index in thousands of small writes, and cannot read a half-saved one. That is rare in a plain directory."""

    FAILOVERS, MOST_BROKEN = 30, 3
    program = Chroma.program.replace('"sync_threshold": 100', '"sync_threshold": 1000').replace("randbytes(32)", "randbytes(8)")
    # Each start works in a new directory, and first checks the previous one, in a child that may crash.
    START = """
import os, subprocess, sys
python, program, mount, root = sys.argv[1:]
rounds = sorted(int(name[5:]) for name in os.listdir(root) if name.startswith("round") and name[5:].isdigit())
if rounds:
    check = subprocess.run([python, program, f"{mount}/{rounds[-1]}", f"{root}/round{rounds[-1]}"], check=False)
    with open(root + "/outcomes", "a") as outcomes:
        print(check.returncode, file=outcomes)
os.execv(python, [python, program, f"{mount}/{len(rounds)}", f"{root}/round{len(rounds)}", "write"])
"""

    def checked_program(self):
        return PRELUDE + self.program + LOOP.replace("range(20)", "range(500)") + "sys.exit(bool(missing))"

    def run_app(self, node):
        node.extra += ["--owner", "0:0"]
        program = self.file("program.py", self.checked_program())
        node.command = [Chroma.python, self.file("start.py", self.START), Chroma.python, program, node.mount, self.root]

    def wait_for_ingest(self, number):
        ledger = f"{self.root}/round{number}"
        wait_until(lambda: os.path.exists(ledger) and os.path.getsize(ledger) > 100_000, 120, lambda: self.primary().log_tail())

    def test_failovers_rarely_break_the_index(self):
        self.start_cluster(*ON_PRIMARY, "--sync", "quorum", lease_seconds=5)
        for number in range(self.FAILOVERS):
            self.wait_for_ingest(number)
            time.sleep(3 * random.random())
            former = self.primary()
            former.kill()
            self.primary()
            former.start()
            self.wait_until_whole()
        self.wait_for_ingest(self.FAILOVERS)
        with open(self.root + "/outcomes", encoding="ascii") as file:
            outcomes = file.read().split()
        broken = len(outcomes) - outcomes.count("0")
        print(f"{broken} of {len(outcomes)} failovers have broken the index")
        self.assertEqual(len(outcomes), self.FAILOVERS)
        self.assertLessEqual(broken, self.MOST_BROKEN)


class ChromaServer(ChromaIngest):
    """The same with the files of `sluice cluster init`: Chroma's server runs behind the proxy, and clients ingest and query through it."""

    START = ChromaIngest.START.replace("mount, root = ", "mount, root, port = ").rpartition("os.execv")[0] + """
open(f"{root}/round{len(rounds)}", "x").close()
os.execv(python, [python, os.path.dirname(python) + "/chroma", "run", "--path", f"{mount}/{len(rounds)}", "--host", "127.0.0.1", "--port", port])
"""
    # A collection's id belongs to one round, so a request that a failover has held fails in the next one.
    CLIENT = """
import chromadb, glob, itertools, random, sys, time
role, root, *proxies = sys.argv[1:]
def vector(key):
    return [float(number) for number in random.Random(key).randbytes(8)]
for attempt in itertools.count():
    try:
        host, port = random.choice(proxies).split(":")
        client = chromadb.HttpClient(host, int(port), settings=chromadb.Settings(anonymized_telemetry=False))
        ledgers = glob.glob(root + "/round*[0-9]")
        records = client.get_or_create_collection("records", embedding_function=None, configuration={"hnsw": {"sync_threshold": 1000}})
        if ledgers != glob.glob(root + "/round*[0-9]"):
            continue
        for number in itertools.count():
            batch = [f"{role}-{attempt}-{number}-{one}" for one in range(500)]
            if role == "query":
                records.query([vector(batch[0])])
                continue
            records.add(batch, [vector(key) for key in batch])
            with open(f"{root}/round{len(ledgers) - 1}", "a") as ledger:
                ledger.write(" ".join(batch) + "\\n")
    except Exception:
        time.sleep(0.1)
"""

    def start_cluster(self, *_, **__):
        program, start = self.file("program.py", self.checked_program()), self.file("start.py", self.START)
        self.nodes = create_init_cluster(BINARY, self.root, self.enterContext(contextlib.ExitStack()),
                                         lambda node: [Chroma.python, start, Chroma.python, program, node.mount, self.root, str(node.app_port)],
                                         ["--proxy-target", "127.0.0.1:1", "--health-check", "/api/v2/heartbeat"])
        for node in self.nodes:
            node.extra += ["--proxy-listen", f"{node.host}:{node.proxy_port}", "--proxy-target", f"127.0.0.1:{node.app_port}"]
            node.start()
        self.wait_until_whole()
        for role in "ingest", "query":
            client = subprocess.Popen([*DIE_WITH_PARENT, Chroma.python, "-c", self.CLIENT, role, self.root,
                                       *(f"{node.host}:{node.proxy_port}" for node in self.nodes)])
            self.addCleanup(client.wait)
            self.addCleanup(client.kill)

    def wait_until_whole(self):
        wait_for_members(self.nodes)

    def primary(self):
        def leads(node):
            return node.alive() and node.status()["role"] == "primary"
        return wait_until(lambda: next(filter(leads, self.nodes), None), 60, "a node leads")


class LevelDb(OpenFilesTests, SingleAppCase):
    """Its small write buffer makes it replace its log and its tables often."""

    python = "/usr/bin/python3"
    program = """
import plyvel
db = plyvel.DB(directory, create_if_missing=True, paranoid_checks=True, write_buffer_size=100_000)
def value(key):
    return random.Random(key).randbytes(100)
def add(batch):
    with db.write_batch(sync=True) as writes:
        for key in batch:
            writes.put(key.encode(), value(key))
def lacking(keys):
    return [key for key in keys if db.get(key.encode()) != value(key)]
"""
