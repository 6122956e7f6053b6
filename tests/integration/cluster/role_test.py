"""Tests role changes while clients stay connected."""

import contextlib
import fcntl
import os
import sqlite3
import subprocess
import threading
import unittest

from cases import BINARY, ClusterCase, as_root, connect, fill, integrity, script_command, settled_position, wait_until
from nodes import DIE_WITH_PARENT, IO_PATH, Node, TestFailure, detach, fill_disk, is_mounted, small_disk

ROLE_NODE = os.environ.get("SLUICE_ROLE_NODE", "")
CLIENT = script_command("role_client.py")


def close_fenced(file):
    with contextlib.suppress(OSError):
        file.close()


class RoleNode(Node):
    """A node that changes its role when told (role_node.cc)."""

    def __init__(self, root, name, primary_url=None, writes="wait"):
        super().__init__(BINARY, root, name, primary_url)
        self.writes = writes

    @as_root()
    def start(self, seconds=60):
        command = [ROLE_NODE, self.mount, self.data, f"127.0.0.1:{self.port}", IO_PATH or "auto", self.writes]
        if self.primary_url:
            command.append(self.primary_url)
        environment = {**os.environ, "SLUICE_BINARY": BINARY, "SLUICE_TEST_OWNER": f"{self.owner}:{self.owner}"}
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(DIE_WITH_PARENT + command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
                                            text=True, env=environment)

        def serving():
            if self.process.poll() is not None:
                raise TestFailure(f"{self.name} ended with {self.process.returncode}:\n{self.log_tail()}")
            return is_mounted(self.mount) and self.get("/v1/health")[0] == 200

        wait_until(serving, seconds, lambda: f"{self.name} serves\n{self.log_tail()}")

    def tell(self, line):
        """Sends a command and returns its duration in milliseconds. Raises TestFailure if it fails."""
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()
        answer = self.process.stdout.readline().split()
        if not answer or answer[0] != "ok":
            raise TestFailure(f"{self.name}: {line}: {' '.join(answer) or 'ended'}\n{self.log_tail(40)}")
        return int(answer[1])

    def follow(self, primary, epoch):
        return self.tell(f"follow 127.0.0.1:{primary.port} {primary.url} {epoch}")

    def quit(self, seconds=60):
        self.process.stdin.write("quit\n")
        self.process.stdin.close()
        if self.process.wait(seconds) != 0:
            raise TestFailure(f"{self.name} ended with {self.process.returncode}\n{self.log_tail()}")


class Client:
    def __init__(self, case, role, node, database, name):
        self.ledger = os.path.join(case.root, f"{name}.{database}.ledger")
        self.name = name
        self.process = subprocess.Popen(
            DIE_WITH_PARENT + [*CLIENT, role, node.path(database), self.ledger, name])
        case.addCleanup(self.end)

    def done(self):
        """Returns the number of acknowledged commits. Fails the test if the client reported an error."""
        if not os.path.exists(self.ledger):
            return 0
        with open(self.ledger, encoding="utf-8") as file:
            lines = file.read().split("\n")[:-1]
        if lines and lines[-1].startswith("error"):
            raise TestFailure(f"{self.name}: {lines[-1]}")
        return len(lines)

    def wait_more(self, more=20, seconds=60):
        before = self.done()
        wait_until(lambda: self.done() >= before + more, seconds, lambda: f"{self.name} goes on: {before}, now {self.done()}")

    def end(self):
        self.process.kill()
        self.process.wait(30)


class RoleCase(ClusterCase):
    DATABASES = ("wal.db", "delete.db")

    def role_node(self, name, primary=None, writes="wait"):
        node = RoleNode(self.root, name, primary.url if primary else None, writes)
        self.addCleanup(node.close)
        node.start()
        return node

    def role_pair(self, writes="wait"):
        """Two nodes with a database in WAL and one in rollback mode."""
        one = self.role_node("one", writes=writes)
        for database in self.DATABASES:
            db = connect(one.path(database))
            db.execute(f"PRAGMA journal_mode={database.removesuffix('.db')}")
            db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, writer TEXT, seq INTEGER, text TEXT)")
            db.close()
        two = self.role_node("two", one, writes)
        two.wait_ready()
        for database in self.DATABASES:
            settled_position(one, two, database)
        return one, two

    def hand_over(self, old, new, epoch):
        """Performs a handoff between two running nodes, as an election would."""
        took = [old.tell("stop 5000")]
        for database in self.DATABASES:
            settled_position(old, new, database)
        took.append(new.tell(f"lead {epoch}"))
        took.append(old.follow(new, epoch))
        return took

    def rows(self, node, database):
        db = connect(f"file:{node.path(database)}?mode=ro", uri=True, timeout=60)
        try:
            return db.execute("SELECT writer, seq FROM t ORDER BY id").fetchall()
        finally:
            db.close()

    def expect_all(self, nodes, writers):
        """Every acknowledged row is there once, on both; the databases are sound and equal."""
        for database in self.DATABASES:
            settled_position(*nodes, database)
            rows = self.rows(nodes[0], database)
            self.assertEqual(rows, self.rows(nodes[1], database))
            for writer, done in writers.get(database, []):
                mine = [seq for name, seq in rows if name == writer]
                self.assertEqual(mine, list(range(len(mine))))
                self.assertIn(len(mine), (done, done + 1), f"{writer}: {done} acknowledged")
            for node in nodes:
                self.assertEqual(integrity(node.path(database)), "ok")
                node.verify(database)


class Roles(RoleCase):
    def test_full_disk_delays_role_change_without_stopping_clients(self):
        data = os.path.join(self.root, "one-data")
        small_disk(data, 16)
        self.addCleanup(detach, data)
        one, two = self.role_pair()
        reader = connect(one.path("wal.db"))
        self.addCleanup(reader.close)
        reader.execute("SELECT count(*) FROM t").fetchone()  # connected clients can still read
        filler = fill_disk(data)

        def step_down():  # as an election does it
            one.tell("stop 5000")
            two.tell("lead 2")
            one.tell("follow")
            one.follow(two, 2)

        change = threading.Thread(target=step_down)
        change.start()
        wait_until(lambda: "waiting for free disk space" in one.log_tail(), 30, "it says what it waits for")
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone(), (0,))
        with connect(two.path("wal.db")) as writer:
            writer.execute("INSERT INTO t(text) VALUES('meanwhile')")
        writer.close()
        self.assertTrue(change.is_alive())
        with as_root():
            os.unlink(filler)
        change.join(30)
        self.assertFalse(change.is_alive())
        settled_position(two, one, "wal.db")
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone(), (1,))
        filler = fill_disk(data)
        with self.assertRaisesRegex(TestFailure, "is full: this node cannot lead"):
            one.tell("lead 3")
        with as_root():
            os.unlink(filler)
        self.assertEqual(one.status()["role"], "replica")

    def test_roles_switch_back_and_forth_under_load(self):
        one, two = self.role_pair()
        clients = {(node, database, role): Client(self, role, node, database, f"{role}-{node.name}")
                   for node in (one, two) for database in self.DATABASES for role in ("write", "read")}
        old, new = one, two
        for epoch in range(2, 7):
            for database in self.DATABASES:
                clients[old, database, "write"].wait_more()
            print(f"epoch {epoch}: stop, lead, follow took {self.hand_over(old, new, epoch)} ms")
            old, new = new, old
            self.assertEqual(old.status()["role"], "primary")
            self.assertEqual(new.status()["role"], "replica")
            self.assertEqual(old.get("/v1/ready")[0], 200)
            self.assertFalse(os.path.exists(old.path(".primary")))
            with open(new.path(".primary"), encoding="ascii") as file:
                self.assertEqual(file.read().strip(), f"127.0.0.1:{old.port}")
            for database in self.DATABASES:
                clients[old, database, "write"].wait_more()
                for node in (one, two):
                    clients[node, database, "read"].wait_more()
        for client in clients.values():
            client.end()
        self.expect_all((one, two), {database: [(f"write-{node.name}", clients[node, database, "write"].done()) for node in (one, two)]
                                     for database in self.DATABASES})
        two.quit()
        one.quit()

    def test_role_change_fails_transactions_that_stay_open(self):
        one, two = self.role_pair()
        stuck = {}
        for database in self.DATABASES:
            stuck[database] = connect(one.path(database), timeout=0.1)
            self.addCleanup(stuck[database].close)
            stuck[database].execute("BEGIN IMMEDIATE")
            stuck[database].execute("INSERT INTO t(writer, seq) VALUES('stuck', 0)")
        self.assert_elapsed_below(one.tell("stop 1000"), 3000)
        for database, db in stuck.items():
            self.assertEqual(self.rows(one, database), [])  # reading goes on
            with self.assertRaises(sqlite3.OperationalError):
                db.execute("COMMIT")
            if db.in_transaction:
                db.execute("ROLLBACK")
        two.tell("lead 2")
        one.follow(two, 2)
        for database in self.DATABASES:
            writer = Client(self, "write", two, database, "after")
            writer.wait_more()
            writer.end()
            settled_position(one, two, database)
            self.assertEqual(set(name for name, _ in self.rows(one, database)), {"after"})
            self.assertEqual(integrity(one.path(database)), "ok")

    def test_transaction_open_at_node_exit_is_rolled_back(self):
        """The database file has uncommitted pages and a journal. The node rolls back and quarantines
        nothing."""
        one, two = self.role_pair()
        writer = Client(self, "write", one, "delete.db", "before")
        writer.wait_more()
        writer.end()
        stuck = connect(one.path("delete.db"), timeout=10)
        stuck.execute("PRAGMA cache_size=2")
        stuck.execute("BEGIN IMMEDIATE")
        stuck.execute("UPDATE t SET text='never'")
        stuck.execute("INSERT INTO t(text) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
                      " SELECT hex(randomblob(500)) FROM n")
        one.tell("stop 1000")
        two.tell("lead 2")
        one.follow(two, 2)
        one.kill()
        one.detach_dead()
        one.primary_url = two.url
        stuck.close()
        one.start()
        one.wait_ready()
        self.expect_all((one, two), {"delete.db": [("before", writer.done())]})
        with open(one.log_path, encoding="utf-8") as log:
            self.assertNotRegex(log.read(), "snapshot is needed|needs a snapshot")

    def test_long_reader_keeps_snapshot_without_blocking_role_change(self):
        one, two = self.role_pair()
        writer = Client(self, "write", one, "wal.db", "before")
        writer.wait_more(50)
        reader = connect(one.path("wal.db"))
        self.addCleanup(reader.close)
        reader.execute("BEGIN")
        seen = reader.execute("SELECT count(*) FROM t").fetchone()[0]
        writer.wait_more(50)
        self.hand_over(one, two, 2)
        before = writer.done()
        on_two = Client(self, "write", two, "wal.db", "after")
        on_two.wait_more(50)
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], seen)
        on_two.end()
        settled_position(one, two, "wal.db")
        # The reader prevents a full checkpoint, so the former primary's WAL is retained.
        with as_root():
            self.assertTrue(os.path.exists(os.path.join(one.data, "state", "retained-wal-wal.db")))
        one.kill()
        one.detach_dead()
        one.primary_url = two.url
        writer.end()
        reader.close()
        one.start()
        one.wait_ready()
        self.expect_all((one, two), {"wal.db": [("before", before), ("after", on_two.done())]})
        with open(one.log_path, encoding="utf-8") as log:
            self.assertNotRegex(log.read(), "snapshot is needed|needs a snapshot")

    def test_read_locks_on_the_wal_index_do_not_prevent_a_promotion(self):
        one, two = self.role_pair("reject")
        other = self.connection_process(two.path("delete.db"))
        other.execute("SELECT count(*) FROM t")
        locks = {"write.db": 120, "checkpoint.db": 121}
        for database, byte in locks.items():
            db = connect(one.path(database))
            fill(db, 10)
            db.close()
            settled_position(one, two, database)
            index = open(two.path(database + "-shm"), "rb")  # pylint: disable=consider-using-with
            self.addCleanup(close_fenced, index)
            fcntl.lockf(index, fcntl.LOCK_SH, 1, byte)
        with connect(one.path("checkpoint.db")) as db:
            fill(db, 10, start=10)  # the lock keeps these rows in the replica's WAL
        db.close()
        settled_position(one, two, "checkpoint.db")
        one.kill()
        two.tell("lead 2")
        other.execute("SELECT count(*) FROM t")  # connections to other databases are not fenced
        for database, rows in (("write.db", 10), ("checkpoint.db", 20)):
            db = connect(two.path(database))
            self.addCleanup(db.close)
            fill(db, 1, start=rows)
            self.assertEqual(db.execute("SELECT count(*) FROM t").fetchone()[0], rows + 1)
            self.assertEqual(integrity(two.path(database)), "ok")
            two.verify(database)

    def test_promotion_fails_without_space_to_checkpoint_the_wal(self):
        """The node stays a replica and can be promoted once space is freed."""
        one = self.role_node("one")
        db = connect(one.path("a.db"))
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 10)
        two = RoleNode(self.root, "two", one.url)
        small_disk(two.data, 32)
        self.addCleanup(detach, two.data)
        self.addCleanup(two.close)
        two.start()
        settled_position(one, two, "a.db")
        reader = connect(two.path("a.db"))
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM t").fetchone()
        fill(db, 50_000, start=10)  # the open read transaction keeps these rows in the replica's WAL
        settled_position(one, two, "a.db")
        filler = fill_disk(two.data, leave=2 << 20)
        reader.execute("COMMIT")
        with self.assertRaisesRegex(TestFailure, "No space left"):
            two.tell("lead 9")
        self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone()[0], 50_010)
        with as_root():
            os.unlink(filler)
        two.tell("lead 9")
        reader.execute("INSERT INTO t(text) VALUES('here')")
        reader.close()

    def test_role_change_keeps_commits_of_killed_application(self):
        """The killed client leaves a WAL that is not checkpointed. Each node takes both roles twice."""
        one, two = self.role_pair()
        done = {database: [] for database in self.DATABASES}
        old, new = one, two
        for epoch in range(2, 6):
            for database in self.DATABASES:
                writer = Client(self, "write", old, database, f"writer-{epoch}")
                writer.wait_more()
                writer.end()
                done[database].append((writer.name, writer.done()))
            self.hand_over(old, new, epoch)
            old, new = new, old
        self.expect_all((one, two), done)

    def test_replica_writes_reject(self):
        one, two = self.role_pair(writes="reject")
        writer = Client(self, "write", one, "wal.db", "one")
        reader = Client(self, "read", two, "wal.db", "reader")
        writer.wait_more()
        reader.wait_more()
        self.hand_over(one, two, 2)
        done = writer.done()
        reader.wait_more()
        for database in self.DATABASES:
            other = connect(one.path(database))
            self.addCleanup(other.close)
            with self.assertRaisesRegex(sqlite3.OperationalError, "readonly"):
                other.execute("INSERT INTO t(writer) VALUES('none')")
        on_two = Client(self, "write", two, "wal.db", "two")
        on_two.wait_more()
        self.assertLessEqual(writer.done(), done + 1)  # told BUSY, and waits
        self.hand_over(two, one, 3)
        writer.wait_more()
        for client in (writer, reader, on_two):
            client.end()
        self.expect_all((one, two), {"wal.db": [("one", writer.done()), ("two", on_two.done())]})


if __name__ == "__main__":
    unittest.main()
