"""Tests `--replica-writes forward`, which lets the clients of every node write (decision 0023)."""

import concurrent.futures
import contextlib
import fcntl
import os
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
import threading
import time
import unittest

from cases import BINARY, FORWARD, OTHER_USER, USER, ClusterCase, as_root, as_user, connect, count, fill, integrity, settle, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from halt_test import IDLER, Halted
from nodes import DIE_WITH_PARENT, child_of, detach, fill_disk, small_disk
from proxy import Proxy

DATABASE = "app.db"


def query(path, statement, **options):
    with contextlib.closing(connect(path, **options)) as db:
        return db.execute(statement).fetchall()


def in_parallel(function, items):
    with concurrent.futures.ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


class ForwardingCase(ClusterCase):
    def trio(self, journal_mode="wal", extra=()):
        """Returns a primary and two replicas. Unless `journal_mode` is None, they have 100 rows in DATABASE."""
        primary = self.node("primary", extra=[*FORWARD, *extra])
        nodes = [primary, *(self.node(name, primary, FORWARD) for name in ("one", "two"))]
        for node in nodes:
            node.wait_ready()
        if journal_mode:
            self.create(nodes, journal_mode)
        return nodes

    def elected_trio(self, *extra, add_flags=lambda node: [], writes=FORWARD):
        """Returns three nodes, the primary first. add_flags(node) returns the flags that differ between the nodes."""
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = [ClusterNode(BINARY, self.root, network, store, number, [*writes, *extra]) for number in range(3)]
        for node in nodes:
            self.addCleanup(node.close)
            node.extra += ["--members", ",".join(member.url for member in nodes), *add_flags(node)]
            node.start()
        for node in nodes:
            node.wait_ready()
        return sorted(nodes, key=lambda node: not node.is_primary())

    def behind_proxy(self, *replica_extra):
        primary = self.node("primary", extra=FORWARD)
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=[*FORWARD, "--primary-url", f"http://127.0.0.1:{link.port}", *replica_extra])
        replica.wait_ready()
        self.create([primary, replica])
        return primary, link, replica

    def create(self, nodes, journal_mode="wal", database=DATABASE):
        with contextlib.closing(connect(nodes[0].path(database))) as db:
            db.execute(f"PRAGMA journal_mode={journal_mode}")
            fill(db, 100)
        for node in nodes[1:]:
            settled_position(nodes[0], node, database)

    def open(self, node, database=DATABASE, **options):
        db = connect(node.path(database), check_same_thread=False, **options)
        self.addCleanup(db.close)
        return db

    def expect_rows(self, nodes, rows, database=DATABASE):
        """The first node is the primary."""
        for node in nodes:
            settled_position(nodes[0], node, database)
            self.assertEqual(count(node.path(database)), rows, node.name)
            self.assertEqual(integrity(node.path(database)), "ok", node.name)
            node.verify(database)
            self.assertNotIn("diverged", node.status())

    def increment_everywhere(self, nodes, times):
        """Increments row 0 from a connection on each node. Returns the values that the transactions wrote."""
        def increment(db):
            values = []
            for _ in range(times):
                db.execute("BEGIN IMMEDIATE")
                values.append(db.execute("SELECT CAST(text AS INTEGER) + 1 FROM t WHERE id = 0").fetchone()[0])
                db.execute("UPDATE t SET text = ? WHERE id = 0", values[-1:])
                db.execute("COMMIT")
            return values
        return in_parallel(increment, [self.open(node, timeout=60) for node in nodes])


class Transactions(ForwardingCase):
    def check_serializable(self, journal_mode):
        nodes = self.trio(journal_mode)
        values = self.increment_everywhere(nodes, 100)
        self.assertEqual(sorted(sum(values, [])), list(range(1, 301)))
        self.expect_rows(nodes, 100)

    def test_increments_from_all_nodes_are_serializable(self):
        self.check_serializable("wal")

    def test_increments_in_a_rollback_database_are_serializable(self):
        self.check_serializable("delete")

    def test_every_connection_of_the_node_reads_a_commit_at_once(self):
        primary, replica, _ = self.trio()
        writer = self.open(replica)
        reader = self.connection_process(f"file:{replica.path(DATABASE)}?mode=ro", OTHER_USER)
        for rows, synchronous in enumerate(("OFF", "NORMAL", "FULL") * 10, 101):
            writer.execute(f"PRAGMA synchronous={synchronous}")
            writer.execute("INSERT INTO t VALUES(?, 'new')", (rows,))
            self.assertEqual(reader.value("SELECT count(*) FROM t"), rows)
            self.assertEqual(replica.position(DATABASE), primary.position(DATABASE))

    def test_client_can_write_while_it_iterates_over_a_query(self):
        nodes = self.trio()
        db = self.open(nodes[1])
        db.execute("CREATE TABLE copy(id)")
        for row in db.execute("SELECT id FROM t"):
            db.execute("INSERT INTO copy VALUES(?)", row)
        self.assertEqual(query(nodes[0].path(DATABASE), "SELECT count(*) FROM copy"), [(100,)])

    def test_large_transactions_rollbacks_schema_changes_and_vacuum(self):
        nodes = self.trio()
        db = self.open(nodes[1])
        db.executescript("""
            PRAGMA cache_size=20;
            CREATE TABLE big AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8000)
              SELECT i, randomblob(1000) AS data FROM n;
            BEGIN; DELETE FROM big; ROLLBACK;
            CREATE INDEX big_i ON big(i); DELETE FROM big WHERE i % 2; UPDATE t SET id = id; VACUUM;""")
        self.open(nodes[2]).execute("INSERT INTO t SELECT 1000 + count(*), 'seen' FROM big")
        self.expect_rows(nodes, 101)
        self.assertEqual(query(nodes[0].path(DATABASE), "SELECT max(id) FROM t"), [(5000,)])

    def test_wals_stay_bounded(self):
        nodes = self.trio()
        db = self.open(nodes[1])
        largest = 0
        for _ in range(500):
            db.execute("UPDATE t SET text = randomblob(100000) WHERE id = 0")
            largest = max(largest, *(os.path.getsize(node.path(DATABASE) + "-wal") for node in nodes[:2]))
        self.assertLess(largest, 15_000_000)  # of 50 MB
        self.expect_rows(nodes, 100)

    def test_transaction_writes_attached_databases(self):
        nodes = self.trio()
        self.create(nodes, "delete", "other.db")
        db = self.open(nodes[1])
        db.execute("ATTACH ? AS other", (nodes[1].path("other.db"),))
        db.executescript("BEGIN IMMEDIATE; DELETE FROM main.t WHERE id < 10; DELETE FROM other.t WHERE id < 20; COMMIT")
        self.expect_rows(nodes, 90)
        self.expect_rows(nodes, 80, "other.db")

    def test_replica_forwards_to_a_primary_with_the_kernel_locks(self):
        primary = self.node("primary")
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        self.create([primary, replica])
        values = self.increment_everywhere([primary, replica], 50)
        self.assertEqual(sorted(sum(values, [])), list(range(1, 101)))
        self.expect_rows([primary, replica], 100)


class Contention(ForwardingCase):
    def test_open_transaction_makes_other_nodes_busy_in_that_database_only(self):
        nodes = self.trio()
        self.create(nodes, database="free.db")
        for holder in nodes[:2]:
            db = self.open(holder)
            db.execute("BEGIN IMMEDIATE")
            others = [node for node in nodes if node is not holder]
            for other in others:
                with self.assertRaisesRegex(sqlite3.OperationalError, "database is locked"):
                    query(other.path(DATABASE), "DELETE FROM t", timeout=0.05)
                self.assertEqual(count(other.path(DATABASE)), 100)
                query(other.path("free.db"), "UPDATE t SET text = random()")
            token, = (token for token in nodes[0].status()["write_tokens"] if token["database"] == DATABASE)
            self.assertEqual(len(token["waiting"]), 2)
            self.assertRegex(self.sluice("status", "--url", nodes[0].url)[0], rf"WRITE TOKEN.*\n{DATABASE} +{token['holder']} +\S+, \S+\n")
            self.assertIn(b'sluice_write_token_waiting{db="app.db",holder=', nodes[0].get("/metrics")[1])
            db.execute("ROLLBACK")
        self.expect_rows(nodes, 100)

    def test_busy_nodes_take_turns(self):
        nodes = self.trio()
        commits = [0] * len(nodes)
        deadline = time.monotonic() + 60

        def write(number):
            db = self.open(nodes[number], timeout=60)
            while min(commits) < 100 and time.monotonic() < deadline:  # a starved node keeps the others going
                db.execute("INSERT INTO t(text) VALUES('turn')")
                commits[number] += 1
        in_parallel(write, range(len(nodes)))
        self.assertGreaterEqual(min(commits), 100)
        self.expect_rows(nodes, 100 + sum(commits))

    def test_killed_client_releases_its_locks(self):
        nodes = self.trio()
        for node in nodes[:2]:
            client = self.connection_process(node.path(DATABASE))
            client.execute("PRAGMA cache_size=1", "BEGIN IMMEDIATE", "UPDATE t SET text = randomblob(5000)")
            client.kill()
            for other in nodes:
                query(other.path(DATABASE), "INSERT INTO t(text) VALUES('after')")
        self.expect_rows(nodes, 106)

    def test_halt_keeps_the_token_between_transactions(self):
        self.check_halt(1, "wal")

    def test_halt_on_the_primary_keeps_replicas_from_writing(self):
        self.check_halt(0, "wal")

    def test_halt_on_the_primary_works_in_rollback_mode(self):
        self.check_halt(0, "delete")

    def check_halt(self, number, journal_mode):
        nodes = self.trio(journal_mode)
        halted = Halted(self, nodes[number], DATABASE, program=IDLER)
        halted.wait_rows(1)
        for _ in range(2):
            query(nodes[number].path(DATABASE), "INSERT INTO t(text) VALUES('halted')")
            with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
                query(nodes[1 - number].path(DATABASE), "DELETE FROM t", timeout=0.2)
        os.kill(int(halted.lines()[0]), signal.SIGUSR1)
        self.assertEqual(halted.wait(), 0)
        query(nodes[2].path(DATABASE), "INSERT INTO t(text) VALUES('after')")
        self.expect_rows(nodes, 103)


class FirstClientOfThePrimary(ForwardingCase):
    """It connects while a forwarded commit is in the WAL, but not yet in the wal-index."""

    def check_commit(self, *flags):
        flags = [*FORWARD, "--io", "plain", *flags]  # a child process then updates the wal-index
        primary = self.node("primary", extra=flags)
        replica = self.node("replica", primary, flags)
        replica.wait_ready()
        writer = self.connection_process(replica.path(DATABASE), timeout=30)
        writer.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", "BEGIN IMMEDIATE", "INSERT INTO t VALUES(1)")
        reader = self.connection_process(primary.path(DATABASE), timeout=30)
        index_process = child_of(primary.worker(), "internal-wal-index")
        with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            os.kill(index_process, signal.SIGSTOP)
            stack.callback(os.kill, index_process, signal.SIGCONT)
            committed = pool.submit(writer.execute, "COMMIT")
            time.sleep(0.3)
            for suffix in ("", "-wal"):  # as a client does before it opens the -shm
                stack.callback(os.close, os.open(primary.path(DATABASE + suffix), os.O_RDWR))
            time.sleep(0.3)
            read = pool.submit(reader.execute, "SELECT * FROM t")
            time.sleep(0.3)
        committed.result()
        read.result()
        self.assertEqual([count(node.path(DATABASE)) for node in (primary, replica)], [1, 1])

    def test_asynchronous_commit_succeeds(self):
        self.check_commit()

    def test_quorum_commit_succeeds(self):
        self.check_commit("--sync", "2")


class Faults(ForwardingCase):
    def test_writes_are_busy_without_a_primary_and_then_resume(self):
        primary, link, replica = self.behind_proxy("--write-wait", "0")
        db = self.open(replica, timeout=0.1)
        link.cut()
        wait_until(lambda: not replica.status()["primary"]["connected"], 30, "the replica notices")
        with self.assertRaisesRegex(sqlite3.OperationalError, "database is locked"):
            db.execute("DELETE FROM t")
        self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone()[0], 100)
        self.assertIn("not connected to a primary", replica.log_tail())
        link.heal()
        db.execute("PRAGMA busy_timeout=30000")
        db.execute("DELETE FROM t WHERE id = 1")
        self.expect_rows([primary, replica], 99)

    def test_primary_takes_the_token_from_a_silent_replica(self):
        primary, link, replica = self.behind_proxy()
        db = self.open(replica, timeout=60)
        db.execute("BEGIN IMMEDIATE")
        db.execute("DELETE FROM t")
        link.stall()
        query(primary.path(DATABASE), "INSERT INTO t VALUES(500, 'primary')", timeout=60)
        link.heal()
        with self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error"):
            db.execute("COMMIT")
        db.execute("INSERT INTO t VALUES(501, 'replica')")
        self.expect_rows([primary, replica], 102)

    def test_commit_takes_effect_once_if_its_reply_is_lost(self):
        primary, link, replica = self.behind_proxy()
        db = self.open(replica, timeout=60)
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO t(text) VALUES('once')")
        link.stream_delay_s = 3
        with concurrent.futures.ThreadPoolExecutor() as pool:
            commit = pool.submit(db.execute, "COMMIT")
            wait_until(lambda: count(primary.path(DATABASE)) == 101, 30, "the primary commits")
            link.cut()
            self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error", commit.result)
        link.stream_delay_s = 0
        link.heal()
        db.execute("INSERT INTO t(text) VALUES('next')")
        self.expect_rows([primary, replica], 102)

    def test_killed_replica_recovers_without_a_report_of_lost_commits(self):
        nodes = self.trio()
        client = self.connection_process(nodes[1].path(DATABASE))
        client.execute(*["INSERT INTO t(text) VALUES('before')"] * 10, "BEGIN IMMEDIATE", "DELETE FROM t")
        nodes[1].kill()
        query(nodes[2].path(DATABASE), "INSERT INTO t(text) VALUES('after')")
        self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
        nodes[1].start()
        query(nodes[1].path(DATABASE), "INSERT INTO t(text) VALUES('again')")
        self.expect_rows(nodes, 112)

    def test_replica_with_a_full_disk_returns_the_token(self):
        primary = self.node("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD, start=False)
        with as_root():
            small_disk(replica.data, 20)
        self.addCleanup(detach, replica.data)
        self.addCleanup(replica.close)
        replica.start()
        self.create([primary, replica])
        with as_root():
            fill_disk(replica.data, leave=450_000)  # for the WAL, but not for the log too
        with self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error"):
            query(replica.path(DATABASE), "INSERT INTO t(text) VALUES(randomblob(300000))")
        self.assertIn("the primary has committed it, but this node could not log it", replica.log_tail())
        query(primary.path(DATABASE), "INSERT INTO t(text) VALUES('after')")
        with as_root():
            os.unlink(os.path.join(replica.data, "filler"))
        self.expect_rows([primary, replica], 102)

    def test_chained_replica_cannot_write_and_logs_the_reason(self):
        primary = self.node("primary", extra=FORWARD)
        middle = self.node("middle", primary, FORWARD)
        leaf = self.node("leaf", middle, FORWARD)
        leaf.wait_ready()
        self.create([primary, leaf])
        with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
            query(leaf.path(DATABASE), "DELETE FROM t", timeout=0.5)
        self.assertIn("only nodes that connect to the primary can write", leaf.log_tail())
        with self.assertRaisesRegex(OSError, "Read-only"):
            os.unlink(leaf.path(DATABASE))
        self.expect_rows([primary, middle, leaf], 100)

    def test_wal_of_a_forwarded_write_is_known_after_a_rename(self):
        nodes = self.trio(None)
        path = nodes[0].path
        os.mkdir(path("x"))
        names = ("x/replaced.db", "x/moved.db", "open.db")
        for name in names:
            shutil.copy(self.database_file(os.path.basename(name), 100, journal_mode="wal"), path(name))
            self.expect_rows(nodes, 100, name)
        for name in names:
            query(nodes[1].path(name), "INSERT INTO t(text) VALUES('in the WAL')")
        os.rename(path("x"), path("y"))
        # The primary still has this file open for the replica, so the next client cannot remove its WAL.
        os.rename(path("open.db"), path("renamed.db"))
        query(path("renamed.db"), "INSERT INTO t(text) VALUES('under the new name')")
        os.rename(path("renamed.db"), path("again.db"))
        os.rename(path("y/moved.db"), path("moved.db"))
        os.rename(shutil.copy(self.database_file("new.db", 7, journal_mode="wal"), path("new.db")), path("y/replaced.db"))
        for name, rows in (("again.db", 102), ("moved.db", 101), ("y/replaced.db", 7)):
            with self.subTest(name):
                self.expect_rows(nodes, rows, name)

    def test_primary_replaces_a_database_that_a_replica_is_writing(self):
        nodes = self.trio()
        source = self.database_file("source.db", 7, journal_mode="wal")

        def remove_and_create(path):
            os.unlink(path)
            with contextlib.closing(connect(path)) as db:
                db.execute("PRAGMA journal_mode=wal")
                fill(db, 7)

        def move(path):
            os.rename(shutil.copy(source, path + ".new"), path)

        for replace in (remove_and_create, move):
            client = self.connection_process(nodes[1].path(DATABASE))
            client.execute("INSERT INTO t(text) VALUES('in the WAL')", "BEGIN IMMEDIATE", "INSERT INTO t(text) VALUES('open')")
            replace(nodes[0].path(DATABASE))
            self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
            client.close()
            self.expect_rows(nodes, 7)
            query(nodes[2].path(DATABASE), "INSERT INTO t(text) VALUES('new file')")
            self.expect_rows(nodes, 8)


class HotRestart(ForwardingCase):
    def supervised_pair(self):
        nodes = []
        for name in ("primary", "replica"):
            nodes.append(self.node(name, nodes[0] if nodes else None, FORWARD))
            nodes[-1].wait_ready()
        self.create(nodes)
        return nodes

    def test_open_connections_keep_writing(self):
        nodes = self.supervised_pair()
        clients = [self.connection_process(node.path(DATABASE), timeout=60) for node in nodes]
        for restarted in (None, *nodes, *nodes):
            if restarted:
                restarted.wait_worker(after=restarted.kill_worker())
            for client in clients:
                client.execute("INSERT INTO t(text) VALUES('x')")
        self.expect_rows(nodes, 110)

    def test_new_worker_ignores_changes_to_the_configuration_file(self):
        node = self.node("node", extra=["--config", self.file("sluice.yml", "replica: {writes: wait}")])
        db = self.open(node)
        for number, text in enumerate(("replica: {writes: forward}", "not: [valid")):
            self.file("sluice.yml", text)
            self.sluice("upgrade", "--url", node.url)
            fill(db, 1, start=number)
        self.assertEqual(count(node.path(DATABASE)), 2)

    def test_locks_survive(self):
        nodes = self.supervised_pair()
        holder = self.connection_process(nodes[0].path(DATABASE))
        holder.execute("BEGIN IMMEDIATE", "DELETE FROM t WHERE id < 10")
        nodes[0].wait_worker(after=nodes[0].kill_worker())
        for node in nodes:
            with self.assertRaisesRegex(sqlite3.OperationalError, "locked"):
                query(node.path(DATABASE), "DELETE FROM t", timeout=0.5)
        holder.execute("COMMIT")
        query(nodes[1].path(DATABASE), "DELETE FROM t WHERE id < 20", timeout=60)
        self.expect_rows(nodes, 80)

    def test_transaction_on_the_restarted_replica_fails(self):
        nodes = self.supervised_pair()
        client = self.connection_process(nodes[1].path(DATABASE), timeout=60)
        client.execute("INSERT INTO t(text) VALUES('x')", "BEGIN IMMEDIATE", "DELETE FROM t")
        nodes[1].kill_worker()
        self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
        client.execute("INSERT INTO t(text) VALUES('x')")
        self.expect_rows(nodes, 102)


class Elected(ForwardingCase):
    def check_handoffs(self, journal_mode, *extra):
        nodes = self.elected_trio(*extra)
        self.create(nodes, journal_mode)
        stopping = threading.Event()
        commits = [0] * len(nodes)

        def write(number):
            db = self.open(nodes[number], timeout=60)
            while not stopping.wait(0.002):
                db.execute("INSERT INTO t(text) VALUES('x')")
                commits[number] += 1

        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, number) for number in range(len(nodes))]
            try:
                for node in nodes[1:] + nodes[:1]:
                    node.promote()
                    before = list(commits)
                    wait_until(lambda: any(writer.done() for writer in writers) or
                               all(now > then + 5 for now, then in zip(commits, before)), 60, "every node commits")
            finally:
                stopping.set()
            for writer in writers:
                writer.result()
        self.expect_rows(nodes, 100 + sum(commits))

    def test_no_commit_fails_during_handoffs(self):
        self.check_handoffs("wal")

    def test_no_commit_fails_during_handoffs_with_a_quorum(self):
        self.check_handoffs("delete", "--sync", "quorum")

    def test_quorum_includes_the_writing_replica(self):
        nodes = self.elected_trio("--sync", "quorum")
        nodes[2].stop()
        with contextlib.closing(connect(nodes[1].path(DATABASE), timeout=60)) as db:
            fill(db, 100)
        self.expect_rows(nodes[:2], 100)

    def test_replica_in_the_quorum_creates_many_databases_at_once(self):
        nodes = self.elected_trio("--sync", "3")
        names = [f"{number}/app.db" for number in range(20)]
        for name in names:
            os.mkdir(nodes[1].path(os.path.dirname(name)))
        in_parallel(lambda name: query(nodes[1].path(name), "CREATE TABLE t(x)", timeout=60), names)
        for name in names:
            self.expect_rows(nodes, 0, name)

    def test_commit_without_a_quorum_is_reverted(self):
        nodes = self.elected_trio("--sync", "3", "--sync-timeout", "1s")
        self.create(nodes)
        db = self.open(nodes[1], timeout=60)
        nodes[2].suspend()
        with self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error"):
            db.execute("DELETE FROM t")
        self.assertEqual(count(nodes[0].path(DATABASE)), 100)
        nodes[2].resume()
        settled_position(nodes[0], nodes[2], DATABASE)
        db.execute("INSERT INTO t(text) VALUES('after')")
        self.expect_rows(nodes, 101)

    def check_answer_waits_for_the_quorum(self, journal_mode):
        """The third member may get the refused commit, but not its reversal."""
        nodes = self.elected_trio("--sync", "3", "--sync-timeout", "1s", "--write-wait", "0")
        self.create(nodes, journal_mode)
        check = "BEGIN IMMEDIATE; COMMIT"
        db = self.open(nodes[0], timeout=60)
        db.executescript(check)
        nodes[2].suspend()
        self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error", db.execute, "DELETE FROM t")
        for node in nodes[:2]:
            self.assertRaisesRegex(sqlite3.OperationalError, "locked", self.open(node, timeout=0).executescript, check)
        nodes[2].resume()
        for node in nodes:
            self.open(node, timeout=60).executescript(check)
        self.expect_rows(nodes, 100)

    def test_no_write_transaction_begins_until_a_quorum_has_the_reversal_of_a_refused_commit(self):
        self.check_answer_waits_for_the_quorum("wal")

    def test_no_write_transaction_begins_while_a_primary_without_a_quorum_steps_down(self):
        nodes = self.elected_trio("--sync", "3", "--sync-timeout", "1s", "--write-wait", "0")
        self.create(nodes)
        db = self.open(nodes[0], timeout=60)
        db.execute("INSERT INTO t(text) VALUES('on the quorum')")
        nodes[2].suspend()
        self.assertRaisesRegex(sqlite3.OperationalError, "disk I/O error", db.execute, "DELETE FROM t")
        db.execute("PRAGMA busy_timeout=0")

        def is_refused_until_demoted():
            self.assertRaisesRegex(sqlite3.OperationalError, "locked", db.execute, "BEGIN IMMEDIATE")
            return os.path.exists(nodes[0].path(".primary"))

        wait_until(is_refused_until_demoted, 60, "the primary steps down", interval=0.001)
        nodes[2].resume()

    def test_no_write_transaction_begins_until_a_quorum_has_the_rollback_of_a_refused_commit(self):
        self.check_answer_waits_for_the_quorum("delete")


class Names(ForwardingCase):
    def test_replica_creates_a_database_with_its_settings(self):
        nodes = self.trio(None)
        for mode in ("wal", "delete", "truncate", "persist"):
            name = f"{mode}.db"
            os.close(os.open(nodes[1].path(name), os.O_CREAT | os.O_WRONLY, 0o640))
            db = self.open(nodes[1], name)
            db.executescript(f"PRAGMA page_size=1024; PRAGMA auto_vacuum=FULL; PRAGMA journal_mode={mode}")
            fill(db, 100)
            self.expect_rows(nodes, 100, name)
            self.assertEqual(query(nodes[0].path(name), "SELECT * FROM pragma_page_size, pragma_auto_vacuum"), [(1024, 1)])
            for node in nodes:
                attributes = os.stat(node.path(name))
                self.assertEqual((attributes.st_uid, stat.S_IMODE(attributes.st_mode)), (USER, 0o640))

    def test_application_starts_on_three_empty_nodes_at_once(self):
        nodes = self.trio(None)
        for attempt in range(5):
            start = threading.Barrier(len(nodes))

            def run(node, directory=f"tenants/{attempt}", start=start):
                start.wait()
                os.makedirs(node.path(directory), exist_ok=True)
                with contextlib.closing(connect(node.path(f"{directory}/app.db"), timeout=60)) as db:
                    db.execute("PRAGMA journal_mode=WAL")
                    db.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, text)")
                    db.execute("INSERT INTO t(text) VALUES(?)", (node.name,))
            in_parallel(run, nodes)
            self.expect_rows(nodes, 3, f"tenants/{attempt}/app.db")

    def test_client_that_opens_a_database_while_it_arrives_gets_no_error(self):
        """The clients drift apart, so that a replica's client creates some files just as they arrive."""
        nodes = self.trio(None)
        program = ("import sqlite3, sys\n"
                   "for number in range(150):\n"
                   "    db = sqlite3.connect(f'{sys.argv[1]}/{number}.db', timeout=60)\n"
                   "    db.executescript('BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t(x); INSERT INTO t VALUES(1); COMMIT')\n"
                   "    db.close()\n")
        clients = [subprocess.Popen([sys.executable, "-c", program, node.mount]) for node in nodes]
        for client in clients:
            self.addCleanup(client.wait)
            self.addCleanup(client.kill)
        wait_until(lambda: any(client.poll() for client in clients) or all(client.poll() == 0 for client in clients), 120, "the clients end")
        self.assertEqual([client.poll() for client in clients], [0, 0, 0])

    def test_new_replica_creates_a_database_whose_name_was_used_before(self):
        primary = self.node("primary", extra=FORWARD)
        self.create([primary], "delete")
        os.unlink(primary.path(DATABASE))
        wait_until(lambda: all(entry["pages"] == 0 for entry in primary.status()["databases"]), 30, "the deletion")
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        fill(self.open(replica), 7)
        self.expect_rows([primary, replica], 7)

    def test_process_that_keeps_its_read_lock_after_creating_a_database_does_not_keep_the_token(self):
        """A process keeps SHARED if another of its connections begins to read during the first commit."""
        primary, replica, _ = self.trio(None)
        db = self.open(primary)
        cursor = db.execute("SELECT 1 FROM sqlite_schema UNION ALL VALUES(1), (2), (3)")
        db.execute("CREATE TABLE t(x)")
        wait_until(lambda: "write_tokens" not in primary.status(), 30, "the primary returns the token")
        cursor.close()
        query(replica.path(DATABASE), "INSERT INTO t VALUES(1)")
        self.expect_rows([primary, replica], 1)

    def test_second_commit_succeeds_while_the_creator_keeps_its_read_lock(self):
        primary, replica, _ = self.trio(None)
        db = self.open(replica)
        cursor = db.execute("SELECT 1 FROM sqlite_schema UNION ALL VALUES(1), (2), (3)")
        db.execute("CREATE TABLE t(x)")
        db.execute("INSERT INTO t VALUES(1)")
        cursor.close()
        self.expect_rows([primary, replica], 1)

    def test_reading_or_rolling_back_creates_only_an_empty_file(self):
        primary, replica, _ = self.trio(None)
        db = self.open(replica)
        self.assertEqual(db.execute("SELECT * FROM sqlite_schema").fetchall(), [])
        db.executescript("PRAGMA cache_size=1; BEGIN; CREATE TABLE t AS SELECT randomblob(100000); ROLLBACK")
        self.assertEqual((os.listdir(primary.mount), os.path.getsize(primary.path(DATABASE))), ([DATABASE], 0))
        fill(db, 10)
        self.expect_rows([primary, replica], 10)

    def test_first_commit_without_a_journal_is_refused(self):
        primary, replica, _ = self.trio(None)
        with self.assertRaises(sqlite3.OperationalError):
            self.open(replica).executescript("PRAGMA journal_mode=OFF; CREATE TABLE t(x)")
        self.assertIn("needs a journal on disk", replica.log_tail())
        self.assertEqual(os.path.getsize(primary.path(DATABASE)), 0)

    def test_replica_renames_a_database_with_the_commits_in_its_wal(self):
        nodes = self.trio()
        self.create(nodes, database="old.db")
        self.connection_process(nodes[0].path(DATABASE)).execute("INSERT INTO t(text) VALUES('in the WAL')")
        for source, target in ((DATABASE, "new.db"), ("new.db", "old.db")):
            os.rename(nodes[1].path(source), nodes[1].path(target))
            self.assertFalse(os.path.exists(nodes[1].path(source)))
            self.assertFalse(os.path.exists(nodes[0].path(source)))
            self.assertTrue(os.path.exists(nodes[1].path(target)))
            self.expect_rows(nodes, 101, target)

    def test_rename_succeeds_while_the_replica_checkpoints(self):
        nodes = self.trio()
        replica = nodes[1]
        with contextlib.closing(connect(replica.path("made.db"))) as db:
            db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t(x); INSERT INTO t VALUES(zeroblob(100000))")
        os.rename(replica.path("made.db"), replica.path("moved.db"))  # the idle checkpoint must grow the file
        self.assertFalse(os.path.exists(replica.path("made.db")))
        with contextlib.closing(connect(replica.path("moved.db"))) as db:
            self.assertEqual(db.execute("SELECT length(x) FROM t").fetchall(), [(100000,)])

    def test_replica_deletes_and_recreates_a_database(self):
        nodes = self.trio()
        os.unlink(nodes[1].path(DATABASE))
        self.assertEqual(os.listdir(nodes[1].mount), [])
        self.assertEqual(os.listdir(nodes[0].mount), [])
        for rows in range(1, 31):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(nodes[1].path(DATABASE))
            with contextlib.closing(connect(nodes[1].path(DATABASE))) as db:
                db.execute("PRAGMA journal_mode=" + ("WAL" if rows % 2 else "DELETE"))
                fill(db, rows)
        self.expect_rows(nodes, 30)

    def test_replica_creates_a_database_whose_creation_was_interrupted_on_the_primary(self):
        nodes = self.trio(None)
        client = self.connection_process(nodes[0].path(DATABASE))
        client.execute("PRAGMA cache_size=1", "BEGIN", "CREATE TABLE t AS SELECT randomblob(500000)")
        client.kill()
        self.assertGreater(os.path.getsize(nodes[0].path(DATABASE)), 0)
        fill(self.open(nodes[1]), 10)
        self.expect_rows(nodes, 10)

    def test_creation_in_a_directory_that_only_local_files_keep(self):
        primary, replica, _ = self.trio(None)
        os.mkdir(replica.path("d"))
        os.mkfifo(replica.path("d/fifo"))
        os.rmdir(primary.path("d"))
        os.mkdir(replica.path("later"))  # the removal has arrived when this returns
        query(replica.path("d/app.db"), "CREATE TABLE t(x)")
        self.expect_rows([primary, replica], 0, "d/app.db")

    def test_replica_makes_renames_and_removes_directories(self):
        nodes = self.trio(None)
        primary, replica, _ = nodes
        os.makedirs(replica.path("a/b"), 0o750)
        attributes = os.stat(primary.path("a/b"))
        self.assertEqual((attributes.st_uid, stat.S_IMODE(attributes.st_mode)), (USER, 0o750))
        with contextlib.closing(connect(replica.path("a/b/app.db"))) as db:
            fill(db, 10)
        with self.assertRaisesRegex(OSError, "not empty"):
            os.rmdir(replica.path("a/b"))
        with as_user(OTHER_USER), self.assertRaises(PermissionError):
            os.mkdir(replica.path("a/c"))
        os.rename(replica.path("a"), replica.path("z"))
        self.expect_rows(nodes, 10, "z/b/app.db")
        subprocess.run(["rm", "-rf", replica.path("z")], check=True, timeout=60)
        self.assertEqual(os.listdir(replica.mount), [])
        self.assertEqual(os.listdir(primary.mount), [])

    def test_primary_checks_the_rights_of_a_replicas_client(self):
        primary, replica, _ = self.trio(None)
        os.chmod(primary.mount, 0o1777)
        settle(primary, replica)
        self.assertTrue(os.stat(replica.mount).st_mode & stat.S_ISVTX)
        private = ("filled.db", "replaced.db", "other.db-journal")
        for name in private:
            os.close(os.open(primary.path(name), os.O_CREAT, 0o600))
        with as_user(OTHER_USER):
            for name in ("filled.db", "other.db"):
                self.assertRaises(sqlite3.OperationalError, query, replica.path(name), "CREATE TABLE t(x)")
            query(replica.path("own.db"), "CREATE TABLE t(x)")
            settled_position(primary, replica, "own.db")
            self.assertRaises(PermissionError, os.rename, replica.path("own.db"), replica.path("replaced.db"))
        for name in private:
            st = os.stat(primary.path(name))
            self.assertEqual((st.st_uid, st.st_size), (USER, 0), name)

    def test_forwarded_operation_leaves_side_files_of_another_user_alone(self):
        primary, replica, _ = self.trio(None)
        os.chmod(primary.mount, 0o1777)
        settle(primary, replica)
        self.assertTrue(os.stat(replica.mount).st_mode & stat.S_ISVTX)
        with as_user(OTHER_USER):
            query(replica.path("own.db"), "CREATE TABLE t(x)")
        settled_position(primary, replica, "own.db")
        foreign = ("a.db-wal", "b.db-shm", "c.db-journal", "own.db-journal")
        for name in foreign:
            with open(primary.path(name), "wb") as file:
                os.fchmod(file.fileno(), 0o644)
                file.write(b"\0\0\0\0kept")
        with as_user(OTHER_USER):
            for name in ("a.db", "b.db", "c.db"):
                self.assertRaises(PermissionError, os.rename, replica.path("own.db"), replica.path(name))
                self.assertRaises(sqlite3.OperationalError, query, replica.path(name), "CREATE TABLE t(x)")
            os.unlink(replica.path("own.db"))
        for name in foreign:
            with open(primary.path(name), "rb") as file:
                self.assertEqual(file.read(), b"\0\0\0\0kept", name)

    def test_rename_straight_after_the_first_commit_is_forwarded(self):
        primary, replica, _ = self.trio(None)
        for name in ("a.db", "b.db", "c.db"):
            query(replica.path("new-" + name), "CREATE TABLE t(x)")
            os.rename(replica.path("new-" + name), replica.path(name))
            self.assertEqual(query(primary.path(name), "SELECT name FROM sqlite_master"), [("t",)])

    def test_supplementary_group_gives_rights_to_a_directory(self):
        primary, replica, _ = self.trio(None)
        os.mkdir(primary.path("team"))
        os.chmod(primary.path("team"), 0o770)
        settle(primary, replica)
        self.assertTrue(os.path.exists(replica.path("team")) and os.stat(replica.path("team")).st_mode & stat.S_IWGRP)

        @as_root()
        def as_member(script):
            subprocess.run(["sh", "-ec", script], cwd=replica.path("team"), user=OTHER_USER, group=OTHER_USER, extra_groups=[USER],
                           check=True, timeout=60)

        as_member("mkdir a; sqlite3 -cmd '.timeout 30000' a/a.db 'CREATE TABLE t(x)'")
        settled_position(primary, replica, "team/a/a.db")
        as_member("mv a/a.db b.db; rmdir a")
        self.assertEqual(os.stat(primary.path("team/b.db")).st_uid, OTHER_USER)

    def test_reader_of_an_empty_file_does_not_keep_the_token(self):
        primary, replica, _ = self.trio(None)
        with open(replica.path(DATABASE), "wb"), open(replica.path(DATABASE), "rb") as reader:
            fcntl.lockf(reader, fcntl.LOCK_SH, 1, 0x40000000)
            query(primary.path(DATABASE), "CREATE TABLE t(x)")

    def test_local_files_stay_where_they_are(self):
        primary, replica, _ = self.trio()
        os.mkdir(replica.path("d"))
        os.mkfifo(replica.path("d/fifo"))
        self.assertRaises(OSError, os.rmdir, replica.path("d"))
        self.assertRaises(OSError, os.rename, replica.path("d"), replica.path("e"))
        self.assertEqual(sorted(name for name in os.listdir(primary.mount) if "db-" not in name), [DATABASE, "d"])


class OrdinaryLocks(ForwardingCase):
    """The node serves the POSIX locks of all files, not only SQLite's."""

    WAITER = "import fcntl, sys; file = open(sys.argv[1], 'r+'); print(flush=True); fcntl.lockf(file, fcntl.LOCK_EX)"

    def start_waiter(self, path):
        waiter = subprocess.Popen([*DIE_WITH_PARENT, sys.executable, "-c", self.WAITER, path], stdout=subprocess.PIPE)
        self.addCleanup(waiter.stdout.close)
        self.addCleanup(waiter.kill)
        waiter.stdout.readline()
        self.assertRaises(subprocess.TimeoutExpired, waiter.wait, 0.2)
        return waiter

    def test_blocked_lock_ends_with_a_signal_or_when_the_holder_closes_the_file(self):
        node = self.node("node", extra=FORWARD)
        with open(node.path("job.lock"), "w", encoding="utf-8") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            killed, patient = self.start_waiter(file.name), self.start_waiter(file.name)
            node.wait_worker(after=node.kill_worker())
            killed.kill()
            self.assertEqual(killed.wait(30), -signal.SIGKILL)
            self.assertIsNone(patient.poll())
        self.assertEqual(patient.wait(30), 0)

    def test_lock_of_an_open_file_ends_with_that_file(self):
        node = self.node("node", extra=FORWARD)
        whole_file = bytes([fcntl.F_WRLCK]) + bytes(31)

        def lock(file):
            try:
                return fcntl.fcntl(file, fcntl.F_OFD_SETLK, whole_file)
            except BlockingIOError:
                return None

        with open(node.path("job.lock"), "wb") as second:
            with open(node.path("job.lock"), "wb") as first:
                self.assertTrue(lock(first))
                open(node.path("job.lock"), "wb").close()
                self.assertFalse(lock(second))
            wait_until(lambda: lock(second), 30, "the lock is released")


if __name__ == "__main__":
    unittest.main()
