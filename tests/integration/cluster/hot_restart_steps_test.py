"""Kills a worker before each step of forwarded and quorum operations (kill_at_step.cc).

Each operation must take effect whole or not at all, on both nodes, and connections that were open must keep working.
"""

import contextlib
import ctypes
import errno
import itertools
import mmap
import os
import shutil
import sqlite3
import subprocess
import unittest

from cases import BINARY, ClusterCase, as_root, connect, count, integrity, settled_position, wait_until
from files_test import discarded, read
from nodes import WITHOUT_HOT_RESTART, Node

FLAGS = ["--replica-writes", "forward", "--sync", "2", "--sync-timeout", "60s"]
BANK = "bank.db"
ACCOUNTS = "abc"
BALANCES = "SELECT a.n, b.n, c.n FROM a, b, c"


def sqlcipher(path, script):
    """Returns the words of the output."""
    return subprocess.check_output(["sqlcipher", path, f"PRAGMA key='k'; PRAGMA kdf_iter=1; {script}"], text=True, timeout=60).split()


def count_steps(node, environment=()):
    """Preloads kill_at_step.cc into a node that has not started yet. Returns the counter, which is zero."""
    path = node.mount + ".steps"
    node.prefix = [*node.prefix, "env", *environment, "LD_PRELOAD=" + os.environ["SLUICE_KILL_AT_STEP"], "SLUICE_STEP_COUNTER=" + path]
    with open(path, "w+b") as file:
        file.truncate(8)
        return ctypes.c_int64.from_buffer(mmap.mmap(file.fileno(), 8))


class StepCase(ClusterCase):
    def setUp(self):
        super().setUp()
        self.counters = {}
        self.primary = self.start("primary", None)
        self.replica = self.start("replica", self.primary.url)
        self.nodes = (self.primary, self.replica)
        self.replica.wait_ready()

    def start(self, name, primary_url, environment=(), flags=FLAGS):
        node = Node(BINARY, self.root, name, primary_url, flags)
        self.counters[name] = count_steps(node, environment)
        self.addCleanup(node.close)
        node.start()
        return node

    def sweep(self, victim, operation, check, stride=1, last_step=None):
        """Runs operation(step) with a kill before that step, and then check(step), until an operation has fewer steps."""
        counter = self.counters[victim.name]
        for step in itertools.count(1, stride):
            self.assertLess(step, 2000, "the operation has no end")
            worker = victim.worker()
            counter.value = step
            try:
                operation(step)
                killed = counter.value <= 0
                counter.value = 0
                if killed:
                    victim.wait_worker(after=worker)
                check(step)
            except Exception as error:
                logs = "\n".join(node.log_tail(15) for node in self.nodes)
                raise AssertionError(f"after a kill of the {victim.name} before step {step}: {error}\n{logs}") from error
            if not killed or step == last_step:
                self.assertGreater(step, 4, "the library has not counted the steps")
                return

    def open_bank(self, journal_mode="wal"):
        """Each account has its own page, so a torn transfer changes the total."""
        with contextlib.closing(connect(self.primary.path(BANK), timeout=60)) as db:
            db.execute(f"PRAGMA journal_mode={journal_mode}")
            db.executescript("BEGIN;" + "".join(f"CREATE TABLE {name} AS SELECT 1000 AS n;" for name in ACCOUNTS) + "COMMIT")
        settled_position(self.primary, self.replica, BANK)

    def client(self, node):
        return self.connection_process(node.path(BANK), timeout=60)

    @staticmethod
    def transfer(client, source, target):
        """Returns the error, or None if the transfer has committed."""
        try:
            client.execute("BEGIN IMMEDIATE", f"UPDATE {source} SET n = n - 1", f"UPDATE {target} SET n = n + 1", "COMMIT")
        except sqlite3.OperationalError as error:
            with contextlib.suppress(sqlite3.OperationalError):
                client.execute("ROLLBACK")
            return error
        return None

    def sweep_transfers(self, victim, writer, readers, may_fail, stride=1):
        """`writer` returns a connection. A second transfer follows the first at once, and shares one page with it."""
        outcomes = []

        def operation(_step):
            with writer() as client:
                outcomes.extend([self.transfer(client, "a", "b"), self.transfer(client, "b", "c")])

        def check(_step):
            if not may_fail:
                self.assertEqual([error for error in outcomes if error], [])
            with writer() as client:  # also shows that the nodes grant the write token again
                self.assertIsNone(self.transfer(client, "c", "a"))
                self.assertIsNone(self.transfer(client, "a", "c"))
                [(a, b, c)] = client.execute(BALANCES)
            self.assertEqual(a + b + c, 3000)
            for moved, attempts in ((1000 - a, outcomes[0::2]), (c - 1000, outcomes[1::2])):
                self.assertTrue(attempts.count(None) <= moved <= len(attempts), (a, b, c, outcomes))
            settled_position(self.primary, self.replica, BANK)
            for reader in readers:
                self.assertEqual(reader.execute(BALANCES), [(a, b, c)])
            for node in self.nodes:
                node.verify(BANK)

        self.sweep(victim, operation, check, stride)

    def sweep_open_writer(self, victim, node, journal_mode="wal", stride=1):
        self.open_bank(journal_mode)
        client = self.client(node)
        readers = [self.client(one) for one in self.nodes]
        for reader in readers:
            reader.execute(BALANCES)
        self.sweep_transfers(victim, lambda: contextlib.nullcontext(client), readers, node is self.replica, stride)


class AtSomeSteps(StepCase):
    def test_forwarded_commit_on_the_primary(self):
        self.sweep_open_writer(self.primary, self.replica, stride=3)


class FenceCase(StepCase):
    """I11: the connections that an operation fences must not commit after it, wherever the worker has died."""

    def setUp(self):
        ClusterCase.setUp(self)
        self.counters = {}

    def sweep_fences(self, operation, rows, flags=(), last_step=None):
        """operation(folder) changes folder/old/a.db, which has one row. `rows` maps the resulting names to their numbers of rows."""
        primary = self.start("primary", None, flags=flags)
        replica = self.start("replica", primary.url, flags=flags)
        self.nodes, clients = (primary, replica), []
        replica.wait_ready()

        def prepare(step):
            os.makedirs(primary.path(f"{step}/old"))
            clients[:] = idle, writing = [self.connection_process(primary.path(f"{step}/old/a.db")) for _ in range(2)]
            idle.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(x)", "INSERT INTO t VALUES(1)")
            # Without a sync, a commit on the native path sends no request that the node could refuse.
            idle.execute("PRAGMA synchronous=NORMAL")
            writing.execute("PRAGMA synchronous=NORMAL", "BEGIN", "INSERT INTO t VALUES(2)")
            settled_position(primary, replica, f"{step}/old/a.db")

        def check(step):
            idle, writing = clients
            for client, statement in ((writing, "COMMIT"), (idle, "INSERT INTO t VALUES(3)")):
                self.assertRaisesRegex(sqlite3.OperationalError, "^(?!database is locked)", client.execute, statement)
            self.assertEqual(os.path.exists(primary.path(f"{step}/old/a.db")), "old/a.db" in rows)
            for name, expected in rows.items():
                name = f"{step}/{name}"
                self.assertEqual((count(primary.path(name)), integrity(primary.path(name))), (expected, "ok"))
                settled_position(primary, replica, name)
                self.assertEqual(count(replica.path(name)), expected)
            for client in clients:
                client.kill()
            prepare(step + 1)

        prepare(1)
        self.sweep(primary, lambda step: operation(primary.path(str(step))), check, last_step=last_step)
        self.assertIn("completing the interrupted fence", primary.log_tail(10000))

    def sweep_renames(self, **options):
        self.sweep_fences(lambda folder: os.rename(f"{folder}/old/a.db", f"{folder}/old/b.db"), {"old/b.db": 1}, **options)


class FenceAtSomeSteps(FenceCase):
    def test_rename(self):
        self.sweep_renames(last_step=24)  # the fence comes early


class FenceAtEveryStep(FenceCase):
    def test_rename(self):
        self.sweep_renames()

    def test_rename_on_the_plain_path(self):
        self.sweep_renames(flags=["--io", "plain"])

    def test_rename_with_a_quorum(self):
        self.sweep_renames(flags=FLAGS)

    def test_removal(self):
        self.sweep_fences(lambda folder: os.unlink(f"{folder}/old/a.db"), {})

    def test_removal_of_the_wal(self):
        def is_removed(path):
            try:
                os.unlink(path)
            except OSError as error:  # the next worker may have to compare the files before it can checkpoint
                self.assertEqual(error.errno, errno.EBUSY)
            return not os.path.exists(path)

        self.sweep_fences(lambda folder: wait_until(lambda: is_removed(f"{folder}/old/a.db-wal"), 30, "the removal"), {"old/a.db": 1})

    def test_removal_and_copy(self):
        def replace(folder):
            os.unlink(f"{folder}/old/a.db")
            shutil.copyfile(original, f"{folder}/old/a.db")

        original = self.database_file("original.db", rows=50, journal_mode="wal")
        self.sweep_fences(replace, {"old/a.db": 50})


class StuckWorker(ClusterCase):
    def test_commit_survives_a_worker_that_waits_for_a_directory_lock(self):
        """The journal's removal waits for the quorum and holds the directory's lock, which the forwarded mkdir needs."""
        flags = ["--replica-writes", "forward", "--sync", "3", "--sync-timeout", "60s"]
        primary = self.node("primary", None, flags)
        replica, slow = (self.node(name, primary, flags) for name in ("replica", "slow"))
        for node in (replica, slow):
            node.wait_ready()
        writer = self.connection_process(primary.path(BANK), timeout=60)
        writer.execute("PRAGMA synchronous=OFF", "CREATE TABLE t(x)")
        before = settled_position(primary, replica, BANK)
        slow.stop()
        writer.send("INSERT INTO t VALUES(1)")
        wait_until(lambda: replica.position(BANK) != before, 30, "the commit waits for its quorum")
        mkdir = subprocess.Popen(["mkdir", replica.path("new")], stderr=subprocess.DEVNULL)
        self.addCleanup(mkdir.wait, 60)
        worker = primary.worker()
        wait_until(lambda: has_blocked_thread(worker, "name-change"), 30, "the mkdir waits")
        primary.wait_worker(after=primary.kill_worker())
        slow.start()
        writer.receive()
        self.assertEqual(writer.value("SELECT count(*) FROM t"), 1)
        wait_until(lambda: not os.path.exists(f"/proc/{worker}"), 30, "the supervisor reaps the dead worker")
        os.mkdir(replica.path("other"))
        primary.stop()


class PrivateWalIndex(ClusterCase):
    def test_commit_replaces_one_that_was_refused_across_a_hot_restart(self):
        """Both commits end at the same frame, and no shared wal-index shows that the first one has failed."""
        flags = ["--replica-writes", "forward", "--sync", "2", "--sync-timeout", "2s"]
        primary = self.node("primary", None, flags)
        replica = self.node("replica", primary, flags)
        replica.wait_ready()
        writer = self.connection_process(primary.path(BANK), timeout=60)
        writer.execute("PRAGMA locking_mode=EXCLUSIVE", "PRAGMA journal_mode=WAL", "CREATE TABLE a(x)", "CREATE TABLE b(x)")
        before = settled_position(primary, replica, BANK)
        replica.stop()
        writer.send("INSERT INTO a VALUES('refused')")
        wait_until(lambda: primary.position(BANK) != before, 30, "the commit waits for its quorum")
        self.sluice("upgrade", "--url", primary.url)
        self.assertRaises(sqlite3.OperationalError, writer.receive)
        replica.start()
        replica.wait_ready()
        writer.execute("INSERT INTO b VALUES('acknowledged')")
        # Asking for the primary's position would make it capture the commit late.
        with contextlib.closing(connect(replica.path(BANK))) as db:
            wait_until(lambda: db.execute("SELECT x FROM a UNION ALL SELECT x FROM b").fetchall() == [("acknowledged",)], 10,
                       "the replica has the acknowledged commit, and not the refused one")


class AtEveryStep(StepCase):
    def test_forwarded_commit_on_the_primary(self):
        self.sweep_open_writer(self.primary, self.replica)

    def test_forwarded_commit_to_a_rollback_database_on_the_primary(self):
        self.sweep_open_writer(self.primary, self.replica, "delete")

    def test_forwarded_commit_without_local_connections_on_the_primary(self):
        self.open_bank()
        client = self.client(self.replica)
        self.sweep_transfers(self.primary, lambda: contextlib.nullcontext(client), [], may_fail=True)

    def test_forwarded_commit_on_the_replica(self):
        self.sweep_open_writer(self.replica, self.replica)

    def test_quorum_commit(self):
        self.sweep_open_writer(self.primary, self.primary)

    def test_quorum_commit_with_a_journal(self):
        self.sweep_open_writer(self.primary, self.primary, "delete")

    def test_quorum_commit_on_the_acknowledging_replica(self):
        self.sweep_open_writer(self.replica, self.primary)

    def sweep_new_connections(self, pragma):
        @contextlib.contextmanager
        def writer():
            client = self.client(self.primary)
            client.execute(pragma)
            yield client
            client.close()
        self.open_bank()
        self.sweep_transfers(self.primary, writer, [self.client(self.replica)], may_fail=False)

    def test_quorum_commit_in_a_new_wal(self):
        self.sweep_new_connections("PRAGMA locking_mode=NORMAL")

    def test_quorum_commit_with_a_private_wal_index(self):
        self.sweep_new_connections("PRAGMA locking_mode=EXCLUSIVE")

    def sweep_creations(self, victim):
        def create(step):
            with contextlib.closing(connect(self.replica.path(f"{step}.db"), timeout=60)) as db:
                # Only a write transaction shows whether an attempt with an unknown outcome has taken effect.
                db.executescript("BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t AS SELECT 1 AS x; COMMIT")

        def try_create(step):
            with contextlib.suppress(sqlite3.OperationalError):
                create(step)
                return True
            return False

        def check(step):
            # If the primary has committed it, replication replaces the interrupted local file and fences its connections.
            wait_until(lambda: try_create(step), 30, "the creation succeeds")
            settled_position(self.primary, self.replica, f"{step}.db")
            for node in self.nodes:
                self.assertEqual(integrity(node.path(f"{step}.db")), "ok")
                with contextlib.closing(connect(node.path(f"{step}.db"))) as db:
                    self.assertEqual(db.execute("SELECT x FROM t").fetchall(), [(1,)])

        self.sweep(victim, try_create, check)

    def test_forwarded_creation_on_the_primary(self):
        self.sweep_creations(self.primary)

    def test_forwarded_creation_on_the_replica(self):
        self.sweep_creations(self.replica)

    def sweep_file_writes(self, victim, node):
        """The file is opened outside the sweep, because a forwarded creation may report an unknown outcome."""
        def open_file(step):
            return os.open(node.path(f"file{step}"), os.O_CREAT | os.O_WRONLY | os.O_APPEND)

        def operation(step):
            os.write(files[step], b"one")
            os.fsync(files[step])
            os.write(files[step], b"two")
            self.assertEqual(read(node.path(f"file{step}")), b"onetwo")
            os.close(files.pop(step))

        def check(step):
            self.assertEqual([(read(one.path(f"file{step}")), discarded(one)) for one in self.nodes], [(b"onetwo", {})] * 2)
            files[step + 1] = open_file(step + 1)

        files = {1: open_file(1)}
        self.addCleanup(lambda: [os.close(file) for file in files.values()])
        self.sweep(victim, operation, check)

    def test_file_writes(self):
        self.sweep_file_writes(self.primary, self.primary)

    def test_forwarded_file_writes_on_the_primary(self):
        self.sweep_file_writes(self.primary, self.replica)

    def test_forwarded_file_writes_on_the_replica(self):
        self.sweep_file_writes(self.replica, self.replica)

    def sweep_renames_of_an_open_file(self, victim):
        def open_file():
            os.mkdir(self.replica.path("new"))
            files.append(os.open(self.replica.path("new/file"), os.O_CREAT | os.O_WRONLY))
            os.write(files[-1], b"one")

        def check(step):
            os.write(files[-1], b"two")
            os.close(files.pop())
            self.assertEqual([read(node.path(f"{step}/file")) for node in self.nodes], [b"onetwo"] * 2)
            open_file()

        files = []
        self.addCleanup(lambda: [os.close(file) for file in files])
        open_file()
        self.sweep(victim, lambda step: os.rename(self.primary.path("new"), self.primary.path(str(step))), check)

    def test_rename_of_a_replicas_open_file_on_the_primary(self):
        self.sweep_renames_of_an_open_file(self.primary)

    def test_rename_of_a_replicas_open_file_on_the_replica(self):
        self.sweep_renames_of_an_open_file(self.replica)

    def sweep_renames(self, victim):
        self.open_bank()
        names = [BANK, "renamed.db"]
        successes = []

        def listed(node):
            return [name for name in names if os.path.exists(node.path(name))]

        def operation(step):
            with contextlib.suppress(OSError):
                os.rename(self.replica.path(names[0]), self.replica.path(names[1]))
                successes.append(step)

        def check(step):
            os.mkdir(self.replica.path(str(step)))  # the primary performs it after the rename
            [name] = listed(self.primary)
            wait_until(lambda: listed(self.replica) == [name], 60, "the replica has the same name")
            settled_position(self.primary, self.replica, name)
            for node in self.nodes:
                with contextlib.closing(connect(node.path(name))) as db:
                    self.assertEqual(db.execute(BALANCES).fetchall(), [(1000, 1000, 1000)])
            if name != names[0]:
                names.reverse()

        self.sweep(victim, operation, check)
        self.assertTrue(successes, "every rename has failed")

    def test_forwarded_rename_on_the_primary(self):
        self.sweep_renames(self.primary)

    def test_forwarded_rename_on_the_replica(self):
        self.sweep_renames(self.replica)

    def sweep_renames_with_a_wal(self, kills_client):
        """Before each rename, a client commits a transfer that is only in the WAL."""
        clients = []

        def prepare(name):
            clients.append(self.connection_process(self.primary.path(name), timeout=60))
            self.assertIsNone(self.transfer(clients[-1], "a", "b"))
            if kills_client:
                clients[-1].kill()

        def operation(step):
            os.rename(self.primary.path(f"{step - 1}.db"), self.primary.path(f"{step}.db"))

        def check(step):
            name = f"{step}.db"
            clients[-1].kill()
            settled_position(self.primary, self.replica, name)
            for node in self.nodes:
                with contextlib.closing(connect(node.path(name))) as db:
                    self.assertEqual(db.execute(BALANCES).fetchall(), [(1000 - step, 1000 + step, 1000)], node.name)
                node.verify(name)
            prepare(name)

        self.open_bank()
        os.rename(self.primary.path(BANK), self.primary.path("0.db"))
        prepare("0.db")
        self.sweep(self.primary, operation, check)

    def test_rename_of_an_open_database(self):
        self.sweep_renames_with_a_wal(kills_client=False)

    def test_rename_of_a_database_whose_client_was_killed(self):
        self.sweep_renames_with_a_wal(kills_client=True)

    def prepare_replacement(self, node, step, is_encrypted_copy):
        """Creates STEP.new, and STEP.db with a table that is only in its WAL. Returns the connection to STEP.db."""
        script = "PRAGMA journal_mode=wal; CREATE TABLE t(new)"
        if is_encrypted_copy:  # it is an ordinary file until SQLite opens it
            original = node.path(f"{step}.original")
            sqlcipher(original, script)
            shutil.copyfile(original, node.path(f"{step}.new"))
        else:
            with contextlib.closing(connect(node.path(f"{step}.new"), timeout=60)) as db:
                db.executescript(script)
        client = self.connection_process(node.path(f"{step}.db"), timeout=60)
        client.execute("PRAGMA journal_mode=wal", "CREATE TABLE t(old)")
        return client

    def check_replacement(self, primary, step, is_encrypted_copy):
        name, column = f"{step}.db", "old" if os.path.exists(primary.path(f"{step}.new")) else "new"
        if is_encrypted_copy and column == "new":
            sqlcipher(primary.path(name), "INSERT INTO t(new) VALUES(1)")
            settled_position(primary, self.replica, name)
            for node in (primary, self.replica):
                self.assertEqual(sqlcipher(node.path(name), "SELECT new FROM t; PRAGMA integrity_check")[-2:], ["1", "ok"])
            return
        with contextlib.closing(connect(primary.path(name), timeout=60)) as db:
            db.execute(f"INSERT INTO t({column}) VALUES(1)")
        settled_position(primary, self.replica, name)
        for node in (primary, self.replica):
            self.assertEqual((count(node.path(name)), integrity(node.path(name))), (1, "ok"))
            node.verify(name)

    def sweep_replacements(self, kills_client, is_encrypted_copy=False):
        clients = []

        def prepare(step):
            clients.append(self.prepare_replacement(self.primary, step, is_encrypted_copy))
            if kills_client:
                clients[-1].kill()

        def check(step):
            self.assertFalse(os.path.exists(self.primary.path(f"{step}.new")))
            self.check_replacement(self.primary, step, is_encrypted_copy)
            clients[-1].kill()
            prepare(step + 1)

        prepare(1)
        self.sweep(self.primary, lambda step: os.rename(self.primary.path(f"{step}.new"), self.primary.path(f"{step}.db")), check)

    def test_rename_over_an_open_database(self):
        self.sweep_replacements(kills_client=False)

    def test_rename_over_a_database_whose_client_was_killed(self):
        self.sweep_replacements(kills_client=True)

    def test_rename_of_an_encrypted_copy_over_a_database(self):
        self.sweep_replacements(kills_client=True, is_encrypted_copy=True)

    def test_rename_over_an_open_database_without_hot_restart(self):
        self.sweep_replacements_without_hot_restart(is_encrypted_copy=False)

    def test_rename_of_an_encrypted_copy_over_a_database_without_hot_restart(self):
        self.sweep_replacements_without_hot_restart(is_encrypted_copy=True)

    def sweep_replacements_without_hot_restart(self, is_encrypted_copy):
        node = self.start("cold", None, ["SLUICE_STEP_WITHOUT_SUPERVISOR=1"], [*FLAGS, *WITHOUT_HOT_RESTART])
        self.replica = self.start("cold-replica", node.url)
        counter = self.counters[node.name]
        for step in range(1, 200):
            client = self.prepare_replacement(node, step, is_encrypted_copy)
            counter.value = step
            with contextlib.suppress(OSError):
                os.rename(node.path(f"{step}.new"), node.path(f"{step}.db"))
            client.kill()
            node.kill()
            counter.value, was_interrupted = 0, counter.value <= 0
            node.start()
            self.check_replacement(node, step, is_encrypted_copy)
            if not was_interrupted:
                self.assertGreater(step, 4, "the library has not counted the steps")
                return
        self.fail("the rename has no end")

    def test_rename_without_a_quorum(self):
        """The rename takes effect and reports an error, so the kernel keeps the old name until a worker invalidates it."""
        node = self.start("alone", None, flags=["--sync", "2", "--sync-timeout", "100ms"])
        self.assertRaises(OSError, os.mkdir, node.path("1"))
        self.sweep(node, lambda step: self.assertRaises(OSError, os.rename, node.path(str(step)), node.path(str(step + 1))),
                   lambda step: wait_until(lambda: not os.path.exists(node.path(str(step))), 10, "the old name is gone"))

    def test_rename_on_a_replica_without_hot_restart(self):
        """A replica that needs a snapshot after the kill would lose the database if it became the primary."""
        self.open_bank()
        node = self.start("cold", self.primary.url, ["SLUICE_STEP_WITHOUT_SUPERVISOR=1"], [*FLAGS, *WITHOUT_HOT_RESTART])
        counter, name = self.counters[node.name], BANK
        settled_position(self.primary, node, name)
        for step in itertools.count(1):
            self.assertLess(step, 200, "the rename has no end")
            counter.value = step
            os.rename(self.primary.path(name), self.primary.path(name := f"{step % 2}.db"))
            with as_root():
                moved = f"{node.data}/fs/{name}"
                wait_until(lambda: counter.value <= 0 or os.path.exists(moved), 30, "the rename or the kill")
                node.kill()
                counter.value, has_moved = 0, os.path.exists(moved)
            node.start()
            settled_position(self.primary, node, name)
            self.assertNotRegex(node.log_tail(30), "snapshot is needed|needs a snapshot", f"after a kill before step {step}")
            if has_moved:
                self.assertGreater(step, 1, "the library has not counted the steps")
                return


@as_root()
def has_blocked_thread(process, name):
    """True if a thread whose name begins with `name` is in an uninterruptible wait for a lock."""
    for thread in os.listdir(f"/proc/{process}/task"):
        with contextlib.suppress(OSError), open(f"/proc/{process}/task/{thread}/stat", encoding="utf-8") as file:
            text = file.read()
            if "(" + name in text and text.rpartition(")")[2].split()[0] == "D":
                return True
    return False


if __name__ == "__main__":
    unittest.main()
