"""With write forwarding, a write waits for a handoff, an upgrade or an election instead of failing (decision 0028)."""

import concurrent.futures
import contextlib
import fcntl
import os
import signal
import sqlite3
import threading
import time

from cases import BINARY, FORWARD, connect, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from forwarding_test import DATABASE, ForwardingCase, query

CHECKPOINT_BYTE = 121
PENDING_BYTE = 1 << 30
INSERT = "INSERT INTO t(text) VALUES('x')"
TRANSACTIONS = ([INSERT], ["BEGIN", "SELECT count(*) FROM t", INSERT, "COMMIT"], ["BEGIN IMMEDIATE", INSERT, "COMMIT"])


class WaitingCase(ForwardingCase):
    @contextlib.contextmanager
    def writers(self, nodes, writing, suffix=".db", journal_mode="wal"):
        """Runs a client without a busy timeout on each node of `writing`, with its own database. The first of `nodes` is the
        primary. Yields a function that waits until each client has made further commits. Checks the rows at the end."""
        names = [node.name + suffix for node in writing]
        for name in names:
            self.create(nodes, journal_mode, name)
        clients = [self.connection_process(node.path(name), timeout=60) for node, name in zip(writing, names)]
        for client in clients:  # the primary has the token at first
            client.execute("BEGIN IMMEDIATE", "COMMIT", "PRAGMA busy_timeout=0")
        commits = [0] * len(clients)
        stopping = threading.Event()

        def write(number):
            while not stopping.wait(0.002):
                clients[number].execute(*TRANSACTIONS[commits[number] % len(TRANSACTIONS)])
                commits[number] += 1

        def await_commits():
            before = list(commits)
            wait_until(lambda: any(writer.done() for writer in running) or
                       all(now > then + len(TRANSACTIONS) for now, then in zip(commits, before)), 60, "every client commits")
            for node, client, writer in zip(writing, clients, running):
                if writer.done():
                    self.fail(f"{node.name}: {client.statement}: {writer.exception()}\n{node.log_tail()}")

        with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
            running = [pool.submit(write, number) for number in range(len(clients))]
            try:
                await_commits()
                yield await_commits
                await_commits()
            finally:
                stopping.set()
            for writer in running:
                writer.result()
        for client, count in zip(clients, commits):
            self.assertEqual(client.value("SELECT count(*) FROM t"), 100 + count)


class WithoutAPrimary(WaitingCase):
    def cut_off_replica(self, write_wait):
        primary, link, replica = self.behind_proxy("--write-wait", write_wait)
        self.create([primary, replica], "delete", "rollback.db")
        link.cut()
        wait_until(lambda: not replica.status()["primary"]["connected"], 30, "the replica notices")
        return primary, link, replica

    def waiting_client(self, replica, database=DATABASE):
        client = self.connection_process(replica.path(database), timeout=0)
        client.execute("BEGIN", "SELECT count(*) FROM t")
        client.send(INSERT)
        wait_until(lambda: f"{database}: a client has to wait" in replica.log_tail(), 30, replica.log_tail)
        return client

    def test_deferred_transaction_waits_and_other_processes_read(self):
        primary, link, replica = self.cut_off_replica("1h")
        client = self.waiting_client(replica)
        self.assertEqual(self.connection_process(replica.path(DATABASE), timeout=0).value("SELECT count(*) FROM t"), 100)
        link.heal()
        client.receive()
        client.execute("COMMIT")
        self.expect_rows([primary, replica], 101)

    def test_deferred_transaction_waits_in_rollback_mode(self):
        primary, link, replica = self.cut_off_replica("1h")
        client = self.waiting_client(replica, "rollback.db")
        link.heal()
        client.receive()
        client.execute("COMMIT")
        self.expect_rows([primary, replica], 101, "rollback.db")

    def test_waiting_client_can_be_killed_and_does_not_delay_the_stop(self):
        _, _, replica = self.cut_off_replica("1h")
        self.waiting_client(replica).kill()
        self.waiting_client(replica, "rollback.db")
        replica.stop()

    def test_attempts_within_a_busy_timeout_share_one_limit(self):
        """SQLite makes 18 attempts. If each of them waited for the limit, receive() would give up."""
        _, _, replica = self.cut_off_replica("2s")
        client = self.connection_process(replica.path(DATABASE), timeout=0.8)
        client.send(INSERT)
        self.assertRaisesRegex(sqlite3.OperationalError, "locked", client.receive, 30)


class Upgrade(WaitingCase):
    def supervised_pair(self):
        nodes = []
        for name in ("primary", "replica"):
            nodes.append(self.node(name, nodes[0] if nodes else None, [*FORWARD, "--write-wait", "60s"]))
            nodes[-1].wait_ready()
        self.create(nodes)
        return nodes

    @contextlib.contextmanager
    def upgrade_during_a_transaction(self, node, replica):
        """The body runs while the transaction on `replica` delays the upgrade of `node`."""
        running = self.connection_process(replica.path(DATABASE), timeout=0)
        running.execute("BEGIN IMMEDIATE", INSERT)
        worker = node.worker()
        node.process.send_signal(signal.SIGUSR2)
        wait_until(lambda: "preparing for the upgrade" in node.log_tail() or node.worker() != worker, 30, node.log_tail)
        yield
        running.execute("COMMIT")
        node.wait_worker(after=worker)

    def test_upgrade_of_a_replica_fails_no_write(self):
        nodes = self.supervised_pair()
        with self.writers(nodes, nodes), self.upgrade_during_a_transaction(nodes[1], nodes[1]):
            for number in range(20):
                self.file(nodes[1].path(f"upload{number}"), "a file that the transaction refers to")
        self.expect_rows(nodes, 101)

    def test_upgrade_of_the_primary_fails_no_write_and_no_mkdir(self):
        nodes = primary, replica = self.supervised_pair()
        os.mkdir(replica.path("tenants"))
        with self.writers(nodes, nodes), concurrent.futures.ThreadPoolExecutor() as pool:
            with self.upgrade_during_a_transaction(primary, replica):
                wait_until(lambda: "it is stepping down" in replica.log_tail(), 30, replica.log_tail)
                made = pool.submit(os.mkdir, replica.path("tenants/new"))
                wait_until(lambda: made.done() or "changes of names have to wait" in replica.log_tail(), 30, replica.log_tail)
            made.result()
        self.assertTrue(os.path.isdir(primary.path("tenants/new")))
        self.expect_rows(nodes, 101)


class Handoff(WaitingCase):
    def test_client_of_the_demoted_node_sees_no_error(self):
        nodes = old, new = self.elected_pair([*FORWARD, "--write-wait", "60s"])
        with self.writers(nodes, [old]):
            new.promote()

    def test_running_transaction_can_open_and_write_another_database(self):
        nodes = old, new = self.elected_pair([*FORWARD, "--write-wait", "60s"])
        for name in (DATABASE, "a.db"):
            self.create(nodes, "wal", name)
        with contextlib.closing(connect(old.path(DATABASE))) as outer, concurrent.futures.ThreadPoolExecutor() as pool:
            outer.execute("BEGIN IMMEDIATE")
            outer.execute(INSERT)
            handoff = pool.submit(new.promote)
            wait_until(lambda: "stepping down" in old.log_tail(), 30, old.log_tail)
            time.sleep(0.1)  # until the node holds back new writers
            query(old.path("a.db"), INSERT)
            outer.execute("COMMIT")
            handoff.result()
        for name in (DATABASE, "a.db"):
            self.expect_rows(nodes[::-1], 101, name)

    def check_handoff_beside(self, suffix, byte):
        """Another connection of the writing process holds `byte`, and needs SQLite's mutex of the wal-index to release it."""
        nodes = old, new = self.elected_pair([*FORWARD, "--write-wait", "60s"])
        self.create(nodes)
        path = old.path(DATABASE)
        writer, other = (sqlite3.connect(path, timeout=60, isolation_level=None, check_same_thread=False) for _ in range(2))
        with contextlib.closing(writer), contextlib.closing(other), concurrent.futures.ThreadPoolExecutor() as pool:
            writer.execute(INSERT)
            other.execute(INSERT)
            with open(path + suffix, "r+b") as file:
                fcntl.lockf(file, fcntl.LOCK_EX, 1, byte)
                handoff = pool.submit(new.promote)
                wait_until(lambda: "stepping down" in old.log_tail(), 30, old.log_tail)
                time.sleep(0.1)  # until the node holds back new writers
                write = pool.submit(writer.execute, INSERT)
                time.sleep(0.1)  # until that request has arrived
                other.execute("SELECT count(*) FROM t").fetchall()
                fcntl.lockf(file, fcntl.LOCK_UN, 1, byte)
                handoff.result()
                write.result()
        self.assertNotIn("cannot be opened yet", old.log_tail(100))
        self.expect_rows(nodes[::-1], 103)

    def test_waiting_write_lets_its_process_finish_a_checkpoint(self):
        self.check_handoff_beside("-shm", CHECKPOINT_BYTE)

    def test_waiting_write_lets_its_process_close_a_connection(self):
        self.check_handoff_beside("", PENDING_BYTE)


class RollingChanges(WaitingCase):
    def check_changes(self, *extra, journal_mode="wal"):
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = [ClusterNode(BINARY, self.root, network, store, number, [*FORWARD, *extra]) for number in range(3)]
        for node in nodes:
            self.addCleanup(node.close)
            node.extra += ["--members", ",".join(member.url for member in nodes)]
            node.start()
        for node in nodes:
            node.wait_ready()
        nodes.sort(key=lambda node: not node.is_primary())
        with self.writers(nodes, nodes, journal_mode=journal_mode) as await_commits:
            for successor in nodes[1:] + nodes[:1]:
                successor.promote()
                await_commits()
                for node in nodes:
                    if node is not successor or "quorum" not in extra:  # a slow restart would cause a failover
                        self.sluice("upgrade", "--url", node.url)
                        await_commits()
        with self.writers(nodes, nodes[1:], "-stop.db", journal_mode):
            nodes[0].stop()

    def test_no_write_fails_during_handoffs_upgrades_and_a_stop(self):
        self.check_changes()

    def test_no_write_fails_during_handoffs_upgrades_and_a_stop_with_a_quorum(self):
        self.check_changes("--sync", "quorum")

    def test_no_write_fails_during_handoffs_upgrades_and_a_stop_in_rollback_mode(self):
        self.check_changes(journal_mode="delete")
