"""Chroma and LevelDB keep their files open and change them in place. Neither may lose a record that it has acknowledged (I18)."""

import os
import random
import subprocess
import time

from cases import wait_until
from drivers import PREFIX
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
        self.sluice("backup", "sync", "--url", self.primary().url)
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
