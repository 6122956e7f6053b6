"""Tests decision 0046: turns of writers, and first starts."""

import concurrent.futures
import contextlib
import fcntl
import os
import sqlite3
import subprocess
import sys
import time

from cases import FORWARD, as_root, connect, wait_until
from files_test import FilesCase, read, wait_content, write
from forwarding_test import DATABASE, in_parallel, query

WRITER = """import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
print(flush=True)
input()
for _ in range(40):
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO turns VALUES(?)", (sys.argv[2],))
    db.execute("COMMIT")
"""


class Turns(FilesCase):
    def test_writers_of_one_node_take_turns(self):
        nodes = self.trio()
        query(nodes[0].path(DATABASE), "CREATE TABLE turns(writer)")
        for node in nodes[:2]:
            query(node.path(DATABASE), "DELETE FROM turns", timeout=30)
            with contextlib.ExitStack() as stack:
                writers = [stack.enter_context(subprocess.Popen([sys.executable, "-c", WRITER, node.path(DATABASE), str(number)],
                                                                stdin=subprocess.PIPE, stdout=subprocess.PIPE)) for number in range(4)]
                for writer in writers:
                    stack.callback(writer.kill)
                    writer.stdout.readline()
                for writer in writers:
                    os.write(writer.stdin.fileno(), b"\n")
                self.assertEqual([writer.wait(120) for writer in writers], [0] * 4)
            turns = query(node.path(DATABASE), "SELECT writer FROM turns ORDER BY rowid")
            # With SQLite's busy handler alone, a writer keeps the lock for most of its 40 commits.
            self.assertGreater(sum(one != other for one, other in zip(turns, turns[1:])), 60, turns)

    def test_long_transaction_is_reported_as_busy(self):
        primary, one, _ = self.trio()
        with contextlib.closing(connect(one.path(DATABASE))) as db:
            db.execute("BEGIN IMMEDIATE")
            for node in (one, primary):
                done = subprocess.run(["sqlite3", node.path(DATABASE), ".timeout 2000", "BEGIN IMMEDIATE"], capture_output=True, timeout=20, check=False)
                self.assertIn(b"locked", done.stderr)
            db.execute("COMMIT")

    def test_silent_holder_loses_the_token_before_its_connection(self):
        primary, one, two = self.trio()
        with contextlib.closing(connect(one.path(DATABASE))) as db:
            db.executescript("BEGIN IMMEDIATE; CREATE TABLE silent(x)")
            one.suspend()
            try:
                query(two.path(DATABASE), "CREATE TABLE other(x)", timeout=30)
            finally:
                one.resume()
            self.assertIn("taking the write token from", primary.log_tail())
            self.assertRaises(sqlite3.OperationalError, db.execute, "COMMIT")
        self.assertEqual(query(primary.path(DATABASE), "SELECT name FROM sqlite_master WHERE name IN ('silent', 'other')"), [("other",)])

    def test_file_in_a_transaction_survives_a_handoff(self):
        """Django locks each upload."""
        nodes = self.elected_trio("--sync", "quorum")
        self.create(nodes)
        for writer, successor in ((nodes[0], nodes[1]), (nodes[0], nodes[2])):
            with contextlib.closing(connect(writer.path(DATABASE), timeout=30)) as db, concurrent.futures.ThreadPoolExecutor() as pool:
                db.executescript(f"BEGIN IMMEDIATE; CREATE TABLE {successor.name}(x)")
                handoff = pool.submit(successor.promote)
                time.sleep(0.2)  # the primary waits for the transaction
                os.mkdir(writer.path(successor.name))
                with open(writer.path(successor.name + "/upload"), "xb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX)
                    file.write(b"picture")
                db.execute("COMMIT")
                handoff.result()
            self.assertEqual(query(successor.path(DATABASE), f"SELECT * FROM {successor.name}"), [])
            self.assertEqual(read(successor.path(successor.name + "/upload")), b"picture")


class FirstStart(FilesCase):
    def test_application_of_the_primary_starts_first(self):
        primary = self.node("primary", extra=FORWARD, start=False)
        replica = self.node("replica", primary, FORWARD, start=False)
        for node in (primary, replica):
            node.command = ["sh", "-c", f"cd {node.mount}; test -e ready || {{ mkdir data && sleep 2 && touch ready; }} && touch {node.name} && exec sleep 600"]
            node.start()
        wait_content(primary, "replica", b"")
