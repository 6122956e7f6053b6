"""Tests `sluice cluster run --halt` with a primary that does not forward: a replica keeps one database's write token (decision 0023)."""

import glob
import json
import os
import signal
import sqlite3
import subprocess
import sys
import time
import unittest
import urllib.parse

from cases import BINARY, FORWARD, OTHER_USER, ClusterCase, as_root, connect, count, fill, integrity, settle, settled_position, wait_until
from nodes import DIE_WITH_PARENT, TestFailure, user_prefix
from proxy import Proxy
from role_test import RoleCase

# Commits rows until stopped. Prints each commit and the final result.
WRITER = """
import sqlite3, sys, time
path, first, rows, pause = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4])
db = sqlite3.connect(path, isolation_level=None, timeout=10)
if len(sys.argv) > 5:
    db.execute(f"PRAGMA synchronous={sys.argv[5]}")
for n in range(first, first + rows):
    try:
        db.execute("INSERT INTO t VALUES(?, ?)", (n, f"halted {n} " * 20))
    except sqlite3.Error as error:
        print("error", error, flush=True)
        sys.exit(3)
    print(n, flush=True)
    time.sleep(pause)
"""

# Keeps a transaction open until it receives a signal.
DAWDLER = """
import os, signal, sqlite3, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=30)
db.execute("BEGIN IMMEDIATE")
db.execute("DELETE FROM t")
print(os.getpid(), flush=True)
signal.sigwait({signal.SIGUSR1})
try:
    db.execute("COMMIT")
except sqlite3.Error as error:
    print("error", error, flush=True)
    sys.exit(3)
"""

IDLER = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print(os.getpid(), flush=True)
signal.sigwait({signal.SIGUSR1})
"""


class Halted:
    """`sluice cluster run --halt DATABASE -- writer` beside a node."""

    def __init__(self, case, node, database, first=0, rows=0, pause=0.0, synchronous="NORMAL", program=WRITER):
        self.log = os.path.join(case.root, f"halted-{first}.log")
        with as_root(), open(self.log, "wb") as out:
            self.process = subprocess.Popen(
                DIE_WITH_PARENT + [BINARY, "cluster", "run", "--url", node.url, "--halt", database, "--", *user_prefix(case.user),
                                   sys.executable, "-c", program, node.path(database), str(first), str(rows), str(pause), synchronous],
                stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT)
        case.addCleanup(self.kill)

    def lines(self):
        with open(self.log, encoding="utf-8") as file:
            return file.read().split("\n")[:-1]

    def done(self):
        return sum(line.isdigit() for line in self.lines())

    def wait_rows(self, rows, seconds=60):
        def there():
            if self.process.poll() not in (None, 0):
                raise TestFailure(f"ended with {self.process.returncode}: {self.lines()[-3:]}")
            return self.done() >= rows
        wait_until(there, seconds, lambda: f"{rows} commits, {self.lines()[-3:]}")

    def wait(self, seconds=60):
        return self.process.wait(seconds)

    def kill(self):
        self.process.kill()
        self.process.wait(30)


class HaltCase(ClusterCase):
    def make(self, node, database, journal_mode="wal", rows=100):
        db = connect(node.path(database))
        db.execute(f"PRAGMA journal_mode={journal_mode}")
        fill(db, rows)
        db.close()

    def trio(self, database="app.db", journal_mode="wal"):
        """A primary and two replicas, which have the database."""
        primary = self.node("primary")
        self.make(primary, database, journal_mode)
        replicas = [self.node(name, primary, FORWARD) for name in ("holder", "other")]
        for replica in replicas:
            replica.wait_ready()
            settled_position(primary, replica, database)
        return primary, *replicas

    def expect_equal(self, nodes, database, rows):
        for node in nodes[1:]:
            settled_position(nodes[0], node, database)
        for node in nodes:
            self.assertEqual(count(node.path(database)), rows, node.name)
            self.assertEqual(integrity(node.path(database)), "ok", node.name)
            node.verify(database)

    def halt(self, where, method="POST", **parameters):
        code, body = where.request(method, "/v1/halt?" + urllib.parse.urlencode(parameters))
        return code, json.loads(body)


class Commits(HaltCase):
    def check_commits(self, journal_mode):
        primary, holder, other = self.trio("app.db", journal_mode)
        reader = connect(f"file:{holder.path('app.db')}?mode=ro", uri=True)  # stays connected throughout
        self.addCleanup(reader.close)
        idle = connect(primary.path("app.db"))  # stays connected but idle
        self.addCleanup(idle.close)
        for connection in (reader, idle):
            self.assertEqual(connection.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        rows = 100
        for synchronous in ("OFF", "NORMAL", "FULL"):
            halted = Halted(self, holder, "app.db", rows, 30, synchronous=synchronous)
            self.assertEqual(halted.wait(), 0, halted.lines()[-3:])
            rows += 30
            self.assertEqual(count(primary.path("app.db")), rows)  # all acknowledged rows
            self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], rows)
        self.expect_equal((primary, holder, other), "app.db", rows)
        self.assertEqual(idle.execute("SELECT count(*) FROM t").fetchone()[0], rows)
        db = connect(primary.path("app.db"))  # the primary's clients can write again
        fill(db, 50, rows)
        db.close()
        self.expect_equal((primary, holder, other), "app.db", rows + 50)

    def test_wal(self):
        self.check_commits("wal")

    def test_rollback_journal(self):
        self.check_commits("delete")

    def test_large_transactions_schema_changes_and_vacuum(self):
        primary, holder, other = self.trio()
        script = ("CREATE TABLE big AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000)"
                  " SELECT i, hex(randomblob(100)) AS text FROM n; CREATE INDEX big_text ON big(text); DELETE FROM big WHERE i % 2;"
                  " UPDATE t SET id = id; VACUUM; SELECT count(*) FROM big;")
        program = (f"import sqlite3; db = sqlite3.connect({holder.path('app.db')!r}, isolation_level=None);"
                   f" db.execute('PRAGMA cache_size=50'); db.executescript({script!r});"
                   " print(db.execute('SELECT count(*) FROM big').fetchone()[0])")
        out, _ = self.sluice("cluster", "run", "--url", holder.url, "--halt", "app.db", "--", sys.executable, "-c", program, seconds=120)
        self.assertEqual(out.strip(), "10000")
        self.expect_equal((primary, holder, other), "app.db", 100)


class Writers(HaltCase):
    def test_side_files_of_a_halt_have_the_attributes_of_the_database(self):
        primary, holder, _ = self.trio()
        os.chmod(primary.path("app.db"), 0o600)
        Halted(self, holder, "app.db", program=IDLER).wait_rows(1)
        # The kernel checks permissions against its cached attributes.
        shown = subprocess.check_output(["stat", "--cached=always", "--format=%u:%g %a", "app.db", "app.db-wal",
                                         "app.db-shm"], cwd=primary.path(""), text=True).splitlines()
        self.assertEqual(shown, shown[:1] * 3)

    def test_halt_blocks_primary_writers_of_that_database_only(self):
        primary, holder, other = self.trio()
        self.make(primary, "free.db")
        halted = Halted(self, holder, "app.db", 1000, 40, 0.05)
        halted.wait_rows(3)
        with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
            connect(primary.path("app.db"), timeout=0.1).execute("DELETE FROM t")
        self.assertGreaterEqual(count(primary.path("app.db")), 103)  # readers go on
        with connect(primary.path("free.db"), timeout=0.1) as db:
            fill(db, 10, 100)
        patient = connect(primary.path("app.db"), timeout=60)
        self.addCleanup(patient.close)
        patient.execute("INSERT INTO t VALUES(5000, 'waited')")
        self.assertEqual(halted.wait(), 0)
        self.assertEqual(halted.done(), 40)
        self.expect_equal((primary, holder, other), "app.db", 141)

    def test_other_programs_of_the_node_may_write_and_a_second_halt_waits(self):
        primary, holder, other = self.trio()
        halted = Halted(self, holder, "app.db", 1000, 60, 0.05)
        halted.wait_rows(1)
        beside = connect(holder.path("app.db"), timeout=30)
        for n in range(20):
            beside.execute("INSERT INTO t VALUES(?, 'beside')", (2000 + n,))
        beside.close()
        _, error = self.sluice("cluster", "run", "--url", holder.url, "--halt", "app.db", "--", "true", code=1)
        self.assertIn("another program", error)
        self.sluice("cluster", "run", "--url", other.url, "--halt", "app.db", "--", "true")
        self.assertEqual(halted.done(), 60)
        self.assertEqual(halted.wait(), 0)
        self.expect_equal((primary, holder, other), "app.db", 180)

    def test_repeated_halts_with_writers_on_both_nodes(self):
        primary, holder, other = self.trio()
        first = Halted(self, holder, "app.db", program=IDLER)
        first.wait_rows(1)
        writers = []
        for name, node, start in (("there", primary, 100000), ("here", holder, 200000)):  # connected all the time, and wait for each other
            with open(os.path.join(self.root, name), "wb") as out:
                writers.append(subprocess.Popen(DIE_WITH_PARENT + [sys.executable, "-c", WRITER, node.path("app.db"), str(start), "150", "0.01"],
                                                stdout=out, stderr=out))
            self.addCleanup(writers[-1].wait, 30)
            self.addCleanup(writers[-1].kill)
        wait_until(lambda: os.path.getsize(os.path.join(self.root, "here")), 30, "a client of the holder writes")
        os.kill(int(first.lines()[0]), signal.SIGUSR1)
        self.assertEqual(first.wait(), 0)
        rounds = 0
        while rounds < 15 or any(writer.poll() is None for writer in writers):
            halted = Halted(self, holder, "app.db", 1000 + 5 * rounds, 5, 0.02)
            self.assertEqual(halted.wait(), 0, halted.lines()[-3:])
            rounds += 1
            self.assertLess(rounds, 500)
        for name, writer in zip(("there", "here"), writers):
            with open(os.path.join(self.root, name), encoding="utf-8") as out:
                self.assertEqual(writer.wait(30), 0, out.read()[-300:])
        self.expect_equal((primary, holder, other), "app.db", 100 + 300 + 5 * rounds)



class Ends(HaltCase):
    def test_halt_expires_without_renewal(self):
        primary, holder, other = self.trio()
        halted = Halted(self, holder, "app.db", program=IDLER)
        halted.wait_rows(1)
        halted.process.send_signal(signal.SIGSTOP)
        with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
            connect(primary.path("app.db"), timeout=0.1).execute("DELETE FROM t")
        self.connection_process(primary.path("app.db"), timeout=60).execute("INSERT INTO t VALUES(900, 'after')")
        halted.process.send_signal(signal.SIGCONT)
        wait_until(lambda: len(halted.lines()) == 2, 30, "the command reports the loss")
        self.expect_equal((primary, holder, other), "app.db", 101)

    def test_halt_ends_when_holder_is_killed(self):
        primary, holder, other = self.trio()
        halted = Halted(self, holder, "app.db", 1000, 100000, 0.01)
        halted.wait_rows(20)
        holder.kill()
        halted.wait()
        done = halted.done()
        patient = connect(primary.path("app.db"), timeout=60)
        self.addCleanup(patient.close)
        began = time.monotonic()
        patient.execute("INSERT INTO t VALUES(900, 'after')")
        self.assert_elapsed_below(time.monotonic() - began, 20)
        rows = count(primary.path("app.db"))
        self.assertIn(rows, (101 + done, 102 + done))  # one may have been under way
        holder.detach_dead()
        holder.start()
        holder.wait_ready()
        self.assertNotIn("diverged", holder.status())
        self.expect_equal((primary, holder, other), "app.db", rows)

    def test_halt_ends_when_holder_stops(self):
        primary, holder, _ = self.trio()
        halted = Halted(self, holder, "app.db", 1000, 100000, 0.01)
        halted.wait_rows(5)
        halted.kill()  # does not release the halt
        holder.stop()
        with connect(primary.path("app.db"), timeout=3) as db:
            db.execute("INSERT INTO t VALUES(900, 'after')")

    def pair_with_proxy(self):
        primary = self.node("primary")
        self.make(primary, "app.db")
        proxy = Proxy(primary.port)
        self.addCleanup(proxy.close)
        holder = self.node("holder", extra=FORWARD, start=False)
        holder.primary_url = f"http://127.0.0.1:{proxy.port}"
        holder.start()
        holder.wait_ready()
        settled_position(primary, holder, "app.db")
        return primary, proxy, holder

    def test_broken_connection_ends_the_halt(self):
        primary, proxy, holder = self.pair_with_proxy()
        halted = Halted(self, holder, "app.db", program=DAWDLER)
        halted.wait_rows(1)
        proxy.cut()
        proxy.heal()
        self.connection_process(primary.path("app.db"), timeout=60).execute("INSERT INTO t VALUES(900, 'after')")
        os.kill(int(halted.lines()[0]), signal.SIGUSR1)
        self.assertEqual(halted.wait(), 3)
        self.expect_equal((primary, holder), "app.db", 101)

    def test_requests_require_the_halt_id(self):
        primary, holder, _ = self.trio()
        code, halt = self.halt(holder, database="app.db")
        self.assertEqual(code, 200)
        self.assertEqual(self.halt(holder, database="app.db", id="0" * 32)[0], 404)
        self.assertEqual(self.halt(holder, "DELETE", database="app.db", id="0" * 32)[0], 404)
        self.assertEqual(self.halt(holder, "DELETE", database="app.db")[0], 404)
        self.assertEqual(self.halt(holder, database="app.db")[0], 409)
        self.assertEqual(self.halt(primary, database="app.db")[0], 400)
        self.assertEqual(self.halt(holder, database="app.db", id=halt["id"])[0], 200)
        self.assertEqual(self.halt(holder, "DELETE", database="app.db", id=halt["id"])[0], 200)
        connect(primary.path("app.db"), timeout=1).execute("DELETE FROM t WHERE id = 1")

    def test_halt_needs_write_forwarding(self):
        nodes = self.pair()
        self.make(nodes[0], "app.db")
        for node in nodes:
            out, error = self.sluice("cluster", "run", "--url", node.url, "--halt", "app.db", "--", "echo", "there", code=1)
            self.assertEqual(out, "")
            self.assertIn("--replica-writes forward", error)


class HotRestart(HaltCase):
    """A worker dies, its supervisor starts another one; clients stay connected."""

    def supervised_node(self, name, primary=None):
        node = self.node(name, primary, FORWARD if primary else ())
        return node

    def check_holder(self, program):
        primary = self.node("primary")
        self.make(primary, "app.db")
        holder = self.supervised_node("holder", primary)
        holder.wait_ready()
        settled_position(primary, holder, "app.db")
        reader = connect(f"file:{holder.path('app.db')}?mode=ro", uri=True)
        self.addCleanup(reader.close)
        halted = Halted(self, holder, "app.db", 1000, 100000, program=program)
        halted.wait_rows(1)
        holder.wait_worker(after=holder.kill_worker())
        return primary, holder, reader, halted

    def test_holder_worker_is_killed_during_transaction(self):
        primary, holder, reader, halted = self.check_holder(DAWDLER)
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        os.kill(int(halted.lines()[0]), signal.SIGUSR1)
        self.assertEqual(halted.wait(), 3)
        with connect(primary.path("app.db"), timeout=60) as patient:
            patient.execute("INSERT INTO t VALUES(900, 'after')")
        self.expect_equal((primary, holder), "app.db", 101)

    def test_primary_worker_is_killed(self):
        primary = self.supervised_node("primary")
        self.make(primary, "app.db")
        holder = self.node("holder", primary, FORWARD)
        holder.wait_ready()
        settled_position(primary, holder, "app.db")
        halted = Halted(self, holder, "app.db", program=DAWDLER)
        halted.wait_rows(1)
        primary.wait_worker(after=primary.kill_worker())
        os.kill(int(halted.lines()[0]), signal.SIGUSR1)
        self.assertEqual(halted.wait(), 3)
        db = connect(primary.path("app.db"))  # nothing is locked any more
        self.assertEqual(db.execute("PRAGMA journal_mode=DELETE").fetchone()[0], "delete")
        db.close()
        self.expect_equal((primary, holder), "app.db", 100)


class Failover(RoleCase):
    """A new epoch ends every halt."""

    def pair(self):  # pylint: disable=arguments-differ
        one = self.role_node("one", writes="forward")
        for database in self.DATABASES:
            db = connect(one.path(database))
            db.execute(f"PRAGMA journal_mode={database.removesuffix('.db')}")
            fill(db, 100)
            db.close()
        two = self.role_node("two", one, "forward")
        two.wait_ready()
        for database in self.DATABASES:
            settled_position(one, two, database)
        return one, two

    def expect_rows(self, nodes, database, halted):
        settled_position(*nodes, database)
        rows = count(nodes[0].path(database))
        self.assertIn(rows - 100 - halted.done(), (0, 1))  # one may have been under way
        for node in nodes:
            self.assertEqual(count(node.path(database)), rows)
            self.assertEqual(integrity(node.path(database)), "ok")
            node.verify(database)

    def test_holder_becomes_the_primary(self):
        one, two = self.pair()
        halted = {database: Halted(self, two, database, first, 100000, 0.005) for database, first in zip(self.DATABASES, (1000, 300000))}
        for program in halted.values():
            program.wait_rows(30)
        one.kill()
        two.tell("lead 2")
        for database in self.DATABASES:
            connect(two.path(database), timeout=30).execute("SELECT count(*) FROM t")
        for program in halted.values():  # its commits may go on: it writes on the primary now
            program.kill()
        one.detach_dead()
        one.primary_url = two.url
        one.start()
        one.wait_ready()
        for database, program in halted.items():
            self.expect_rows((two, one), database, program)

    def test_open_transaction_does_not_prevent_a_promotion(self):
        one, two = self.pair()
        halted = Halted(self, two, "wal.db", program=IDLER)
        halted.wait_rows(1)
        writer = self.connection_process(two.path("wal.db"))
        writer.execute("INSERT INTO t VALUES(900, 'forwarded')", "BEGIN", "DELETE FROM t")
        one.kill()
        two.tell("lead 2")
        with self.assertRaises(sqlite3.OperationalError):
            writer.execute("COMMIT")
        db = connect(two.path("wal.db"))
        self.addCleanup(db.close)
        db.execute("INSERT INTO t VALUES(901, 'promoted')")
        writer.close()
        self.assertEqual(count(two.path("wal.db")), 102)
        self.assertEqual(integrity(two.path("wal.db")), "ok")
        two.verify("wal.db")

    def test_promotion_with_an_open_transaction_keeps_a_retained_wal(self):
        one, two = self.pair()
        writer = self.connection_process(one.path("wal.db"))
        writer.execute("SELECT count(*) FROM t")
        reader = self.connection_process(one.path("wal.db"), OTHER_USER)
        reader.execute("BEGIN", "SELECT count(*) FROM t")
        writer.execute("INSERT INTO t VALUES(900, 'retained')")
        writer.close()
        self.hand_over(one, two, 2)
        settle(one, two)
        halted = Halted(self, one, "wal.db", program=DAWDLER)
        halted.wait_rows(1)
        two.kill()
        with as_root():
            self.assertTrue(glob.glob(one.data + "/**/retained-wal-*", recursive=True))
        one.tell("lead 3")
        self.assertEqual(count(one.path("wal.db")), 101)
        self.assertEqual(integrity(one.path("wal.db")), "ok")
        one.verify("wal.db")

    def test_halt_ends_when_primary_starts_new_epoch(self):
        one, two = self.pair()
        Halted(self, two, "wal.db", program=IDLER).wait_rows(1)
        one.tell("lead 2")
        two.follow(one, 2)
        connect(one.path("wal.db"), timeout=5).execute("DELETE FROM t WHERE id = 1")
        settled_position(one, two, "wal.db")


if __name__ == "__main__":
    unittest.main()
