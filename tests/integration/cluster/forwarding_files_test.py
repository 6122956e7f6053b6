"""Tests decision 0029: with write forwarding, rollback mode works on a replica as on the primary."""

import concurrent.futures
import contextlib
import errno
import fcntl
import os
import shutil
import sqlite3
import stat
import subprocess
import time

import forwarding_test
from cases import FORWARD, ROOT, as_root, connect, count, fill, integrity, settled_position, wait_until
from forwarding_test import DATABASE, query
from nodes import detach, fill_disk, small_disk
from proxy import Proxy
from users import OTHER_USER, USER

SPILL = "INSERT INTO t(text) SELECT hex(randomblob(2000)) FROM t"  # more than a cache of ten pages holds


def content(path):
    with open(path, "rb") as file:
        return file.read()


class FilesCase(forwarding_test.ForwardingCase):
    def duo(self, journal_mode="delete", extra=()):
        primary = self.node("primary", extra=[*FORWARD, *extra])
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        if journal_mode:
            self.create([primary, replica], journal_mode)
        return primary, replica

    def supervised_duo(self):
        primary = self.node("primary", extra=FORWARD)
        replica = self.node("replica", primary, FORWARD)
        replica.wait_ready()
        self.create([primary, replica], "delete")
        return primary, replica

    @staticmethod
    def restart_worker(node):
        worker = node.worker()
        node.kill_worker()
        node.wait_worker(after=worker)

    def run_program(self, *command):
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, cwd=self.root)
        self.assertEqual(done.returncode, 0, f"{command}: {done.stderr}")

    def rows_in_copy(self, node, database=DATABASE):
        """Copies the file alone. The copy runs in another process, because closing a file drops this one's locks."""
        copy = os.path.join(self.root, "copy.db")
        self.run_program("cp", node.path(database), copy)
        self.assertEqual(integrity(copy), "ok")
        rows = count(copy)
        os.unlink(copy)
        return rows

    def expect_no_wal(self, nodes):
        for node in nodes:
            self.assertFalse(os.path.exists(node.path(DATABASE + "-wal")), node.name)


class Rollback(FilesCase):
    def test_no_node_adds_a_wal(self):
        nodes = self.trio("delete")
        connections = [self.open(node) for node in nodes]
        for rows, (node, db) in enumerate(zip(nodes, connections), 101):
            db.execute("INSERT INTO t(text) VALUES('more')")
            self.assertEqual(self.rows_in_copy(node), rows)
            self.assertEqual(self.rows_in_copy(nodes[0]), rows)
        self.expect_rows(nodes, 103)
        for db in connections:
            self.assertEqual(db.execute("PRAGMA journal_mode").fetchall(), [("delete",)])
            self.assertEqual(db.execute("SELECT count(*) FROM t").fetchall(), [(103,)])
        self.expect_no_wal(nodes)

    def test_each_journal_mode_and_sync_setting_commits(self):
        nodes = self.duo(extra=["--sync", "2"])
        db = self.open(nodes[1])
        for mode in ("delete", "truncate", "persist"):
            for synchronous in ("off", "full"):
                db.executescript(f"PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous}; INSERT INTO t(text) VALUES('x')")
        self.expect_rows(nodes, 106)

    def test_write_without_a_journal_is_refused(self):
        nodes = self.duo()
        db = self.open(nodes[1])
        db.execute("PRAGMA journal_mode=memory")
        self.assertRaises(sqlite3.OperationalError, db.execute, "DELETE FROM t")
        self.expect_rows(nodes, 100)

    def test_transaction_reads_and_rolls_back_its_spilled_pages(self):
        nodes = self.duo()
        db = self.open(nodes[1])
        before = nodes[0].position(DATABASE)
        db.executescript(f"PRAGMA cache_size=10; BEGIN; {SPILL}")
        self.assertEqual(db.execute("PRAGMA integrity_check").fetchall(), [("ok",)])
        db.execute("ROLLBACK")
        self.assertEqual(nodes[0].position(DATABASE), before)
        db.execute(SPILL)
        self.expect_rows(nodes, 200)

    def test_vacuum_shrinks_the_file_on_every_node(self):
        nodes = self.trio("delete")
        self.open(nodes[1]).executescript(f"{SPILL}; DELETE FROM t WHERE id >= 10; VACUUM")
        self.expect_rows(nodes, 10)
        for node in nodes:
            self.assertEqual(os.stat(node.path(DATABASE)).st_size, 2 * 4096, node.name)

    def test_killed_client_leaves_nothing(self):
        nodes = self.duo()
        client = self.connection_process(nodes[1].path(DATABASE))
        client.execute("PRAGMA cache_size=10", "BEGIN", "UPDATE t SET text = 'changed'", SPILL)
        client.kill()
        self.assertEqual(query(f"file:{nodes[1].path(DATABASE)}?mode=ro", "SELECT count(*) FROM t WHERE text != 'changed'", uri=True), [(100,)])
        self.assertEqual(self.rows_in_copy(nodes[1]), 100)
        self.expect_rows(nodes, 100)

    def test_killed_node_recovers_without_the_open_transaction(self):
        primary, replica = self.duo()
        client = self.connection_process(replica.path(DATABASE))
        client.execute("INSERT INTO t(text) VALUES('kept')", "PRAGMA cache_size=10", "BEGIN", SPILL)
        replica.kill()
        client.kill()
        replica.start()
        replica.wait_ready()
        self.expect_rows([primary, replica], 101)
        self.assertEqual(replica.list_data("lost+found"), [])

    def test_commit_fails_after_a_hot_restart_has_lost_its_writes(self):
        primary, replica = self.supervised_duo()
        client = self.connection_process(replica.path(DATABASE))
        client.execute("PRAGMA cache_size=10", "BEGIN", SPILL)
        self.restart_worker(replica)
        self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
        client.execute("INSERT INTO t(text) VALUES('later')")
        self.expect_rows([primary, replica], 101)

    def test_reader_keeps_its_snapshot_and_delays_no_quorum_commit(self):
        primary, replica = self.duo(extra=["--sync", "2"])
        reader = self.connection_process(replica.path(DATABASE))
        self.assertEqual(reader.execute("BEGIN", "SELECT count(*) FROM t"), [(100,)])
        fill(self.open(primary), 500, 100)
        self.assertEqual(reader.execute("PRAGMA integrity_check", "SELECT count(*) FROM t"), [(100,)])
        self.assertEqual(query(replica.path(DATABASE), "SELECT count(*) FROM t", timeout=0), [(100,)])
        reader.execute("COMMIT")
        self.expect_rows([primary, replica], 600)

    def test_reader_needs_no_busy_timeout_for_replicated_commits(self):
        primary, replica = self.duo()
        writer, reader = self.open(primary), self.open(replica, timeout=0)
        for rows in range(101, 131):
            writer.execute("INSERT INTO t(text) VALUES('x')")
            wait_until(lambda: reader.execute("SELECT count(*) FROM t").fetchone()[0] == rows, 30, "the row arrives", interval=0)

    def test_exclusive_migration_on_a_replica_reaches_cached_connections(self):
        nodes = self.trio("delete")
        readers = [self.open(nodes[0]), self.open(nodes[2])]
        migration = self.connection_process(nodes[1].path(DATABASE))
        migration.execute("PRAGMA locking_mode=EXCLUSIVE")
        for step in ("one", "two", "six"):
            migration.execute(f"UPDATE t SET text = '{step}' WHERE id = 50")
            settled_position(nodes[0], nodes[2], DATABASE)
            for db in readers:
                self.assertEqual(db.execute("SELECT text FROM t WHERE id = 50").fetchall(), [(step,)])
        migration.close()
        self.expect_rows(nodes, 100)
        self.expect_no_wal(nodes)

    def migrate_exclusively(self, primary, replica, reader):
        """Only the first of these commits advances the stored change counter."""
        migration = self.connection_process(primary.path(DATABASE))
        migration.execute("PRAGMA locking_mode=EXCLUSIVE")
        for step in ("one", "two", "six"):
            migration.execute(f"UPDATE t SET text = '{step}' WHERE id = 50")
            settled_position(primary, replica, DATABASE)
            self.assertEqual(reader.value("SELECT text FROM t WHERE id = 50"), step)
        migration.close()

    def test_exclusive_migration_on_the_primary_reaches_cached_connections(self):
        primary, replica = self.duo()
        reader = self.connection_process(replica.path(DATABASE))
        self.migrate_exclusively(primary, replica, reader)
        self.expect_no_wal([primary, replica])
        self.assertEqual(self.rows_in_copy(replica), 100)
        self.assertEqual(reader.value("PRAGMA journal_mode=TRUNCATE"), "truncate")
        reader.execute("VACUUM")
        for node in primary, replica:
            self.assertEqual(query(node.path(DATABASE), "PRAGMA journal_mode"), [("delete",)])

    def test_shown_change_counter_wraps(self):
        primary, replica = self.duo()
        header = (2**32 - 3).to_bytes(4, "big")
        whole = content(self.database_file("source.db", 100))
        with open(primary.path(DATABASE), "wb") as file:
            file.write(whole[:24] + header + whole[28:92] + header + whole[96:])
        settled_position(primary, replica, DATABASE)
        idle = self.connection_process(replica.path(DATABASE))
        migration = self.connection_process(primary.path(DATABASE))
        migration.execute("PRAGMA locking_mode=EXCLUSIVE")
        for step in range(4):
            migration.execute(f"UPDATE t SET text = 'step {step}' WHERE id = 50")
            settled_position(primary, replica, DATABASE)
            if step != 2:
                self.assertEqual(idle.value("SELECT text FROM t WHERE id = 50"), f"step {step}")

    def test_change_counter_that_a_replica_has_shown_does_not_return_after_a_hot_restart(self):
        primary, replica = self.supervised_duo()
        idle = self.connection_process(replica.path(DATABASE))
        self.migrate_exclusively(primary, replica, idle)
        self.restart_worker(replica)
        writer = self.connection_process(primary.path(DATABASE))
        for step in ("ten", "end"):  # the stored counter now reaches the one that the connection has cached
            writer.execute(f"UPDATE t SET text = '{step}' WHERE id = 50")
            settled_position(primary, replica, DATABASE)
        self.assertEqual(idle.value("SELECT text FROM t WHERE id = 50"), "end")

    def test_connections_see_each_others_commits_after_a_promotion_with_a_shown_counter(self):
        primary, replica = self.elected_pair()
        self.create([primary, replica], "delete")
        idle, other = (self.connection_process(replica.path(DATABASE)) for _ in range(2))
        self.migrate_exclusively(primary, replica, idle)
        replica.promote()
        for step, writer in enumerate([other, self.connection_process(primary.path(DATABASE)), other, other]):
            writer.execute(f"UPDATE t SET text = 'step {step}' WHERE id = 50")
            self.assertEqual(idle.value("SELECT text FROM t WHERE id = 50"), f"step {step}")
        self.expect_no_wal([primary, replica])

    def test_replica_converts_a_database_to_wal_mode(self):
        nodes = self.trio("delete")
        db = self.open(nodes[1])
        self.assertEqual(db.execute("PRAGMA journal_mode=WAL").fetchall(), [("wal",)])
        db.execute("INSERT INTO t(text) VALUES('x')")
        self.expect_rows(nodes, 101)
        for node in nodes:
            self.assertEqual(query(node.path(DATABASE), "PRAGMA journal_mode"), [("wal",)])

    def test_attached_databases_commit_with_a_super_journal(self):
        nodes = self.duo()
        self.create(nodes, "delete", "other.db")
        db = self.open(nodes[1])
        db.execute("ATTACH ? AS other", (nodes[1].path("other.db"),))
        db.executescript("BEGIN; DELETE FROM main.t WHERE id = 1; DELETE FROM other.t WHERE id < 2; COMMIT")
        self.expect_rows(nodes, 99)
        self.expect_rows(nodes, 98, "other.db")
        self.assertEqual(sorted(os.listdir(nodes[1].path(""))), [DATABASE, "other.db"])

    def test_connections_stay_in_rollback_mode_through_a_handoff(self):
        nodes = self.elected_pair(FORWARD)
        self.create(nodes, "delete")
        clients = [self.connection_process(node.path(DATABASE), timeout=60) for node in nodes]
        for client in clients:
            client.execute("INSERT INTO t(text) VALUES('before')")
        self.sluice("cluster", "promote", "--url", nodes[1].url)
        for client in clients:
            client.execute("PRAGMA journal_mode=DELETE", "INSERT INTO t(text) VALUES('after')")
        self.expect_rows(nodes[::-1], 104)
        self.expect_no_wal(nodes)

    def test_candidate_fetches_a_commit_without_waiting_for_its_backfill(self):
        second, first = self.elected_pair(FORWARD)
        first.promote()  # now both are members
        self.create([first, second], "delete")
        second.stop()
        query(first.path(DATABASE), "INSERT INTO t(text) VALUES('missed')")
        first.stop()
        first.extra += ["--candidate", "false"]
        first.start()
        second.start()
        second.promote()
        self.assertIn("fetching 1 databases", second.log_tail(200))
        self.assertNotIn("nothing was transferred", second.log_tail(200))
        self.expect_rows([second, first], 101)

    def test_promotion_does_not_commit_a_transaction_without_its_pending_writes(self):
        nodes = self.elected_pair(FORWARD)
        self.create(nodes, "delete")
        client = self.connection_process(nodes[1].path(DATABASE))
        client.execute("PRAGMA cache_size=10", "BEGIN", SPILL)
        self.sluice("cluster", "promote", "--url", nodes[1].url)
        self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
        self.open(nodes[1]).execute("INSERT INTO t(text) VALUES('after')")
        self.expect_rows(nodes[::-1], 101)


class Completion(FilesCase):
    def test_closed_database_is_complete_in_both_journal_modes(self):
        _, replica = self.duo(None)
        for mode in ("delete", "wal"):
            with contextlib.closing(connect(replica.path(f"{mode}.db"))) as db:
                db.execute(f"PRAGMA journal_mode={mode}")
                fill(db, 100)
            self.assertEqual(self.rows_in_copy(replica, f"{mode}.db"), 100)

    def test_copy_of_a_wal_database_has_the_commits_of_other_nodes(self):
        primary, replica = self.duo("wal")
        self.assertEqual(self.rows_in_copy(replica), 100)
        query(replica.path(DATABASE), "INSERT INTO t(text) VALUES('forwarded')")
        self.assertEqual(self.rows_in_copy(primary), 101)

    def test_copy_on_the_primary_is_complete_while_a_replica_keeps_the_write_token(self):
        primary, replica = self.duo("wal")
        db = self.open(replica)
        for rows in range(101, 111):  # enough frames for the primary to checkpoint and restart its WAL
            db.execute("INSERT INTO t(text) VALUES(hex(randomblob(600000)))")
            db.execute("BEGIN IMMEDIATE")  # an idle replica would return the token
            self.assertEqual(self.rows_in_copy(primary), rows)
            db.execute("ROLLBACK")
        primary.verify(DATABASE)

    def test_move_out_of_the_mount_keeps_the_commits_of_both_nodes(self):
        primary, replica = self.duo("wal")
        self.open(replica).execute("INSERT INTO t(text) VALUES('forwarded')")
        query(primary.path(DATABASE), "INSERT INTO t(text) VALUES('local')")
        self.run_program("mv", primary.path(DATABASE), "moved.db")
        self.assertEqual(count(os.path.join(self.root, "moved.db")), 102)

    def check_move_from_a_full_disk(self, name):
        data = os.path.join(self.root, f"{name}-data")
        small_disk(data, 64)
        self.addCleanup(detach, data)
        primary, replica = self.duo("wal")
        path = (primary if name == "primary" else replica).path(DATABASE)
        reader = self.connection_process(path)
        reader.execute("BEGIN", "SELECT count(*) FROM t")  # prevents a backfill while there is space
        query(replica.path(DATABASE), "INSERT INTO t(text) VALUES(randomblob(12000000))")
        fill_disk(data)
        reader.kill()
        moved = subprocess.run(["mv", path, path + "-wal", self.root], capture_output=True, text=True, timeout=60, check=False)
        self.assertIn(os.strerror(errno.EIO), moved.stderr)
        copied = subprocess.run(["cp", path, self.root], capture_output=True, timeout=60, check=False)
        self.assertNotEqual(copied.returncode, 0)
        self.assertRaisesRegex(OSError, os.strerror(errno.EIO), shutil.copy, path, self.root)  # uses sendfile(2)
        with open(path, "rb", buffering=0) as file:
            self.assertEqual(file.read(6), b"SQLite")
        # The first connection would need room to rebuild a shared wal-index.
        with contextlib.closing(connect(f"file:{path}?mode=ro&readonly_shm=1", uri=True)) as db:
            self.assertEqual(db.execute("SELECT count(*) FROM t").fetchall(), [(101,)])

    def test_move_from_a_full_primary_keeps_its_source(self):
        self.check_move_from_a_full_disk("primary")

    def test_move_from_a_full_replica_keeps_its_source(self):
        self.check_move_from_a_full_disk("replica")

    def test_move_from_a_lagging_replica_keeps_its_source(self):
        primary = self.node("primary", extra=FORWARD)
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=[*FORWARD, "--primary-url", f"http://127.0.0.1:{link.port}"])
        replica.wait_ready()
        for mode in ("wal", "delete", "empty"):
            name = f"{mode}.db"
            if mode == "empty":
                connect(replica.path(name)).close()
            else:
                self.create([primary, replica], mode, name)
            link.stall_target()
            query(primary.path(name), "CREATE TABLE unseen(x)")
            with subprocess.Popen(["mv", replica.path(name), self.root], stderr=subprocess.PIPE, text=True) as move:
                try:
                    wait_until(lambda name=name: f"{name}: not removed" in primary.log_tail(50), 30, "the primary refuses the removal")
                finally:
                    link.heal()
                self.assertIn(os.strerror(errno.EBUSY), move.communicate(timeout=60)[1])
            settled_position(primary, replica, name)
            self.run_program("mv", replica.path(name), self.root)
            query(os.path.join(self.root, name), "SELECT * FROM unseen")

    def test_file_has_the_database_that_was_renamed_over_it(self):
        nodes = self.duo("wal")
        self.run_program("cp", self.database_file("source.db", 7, journal_mode="wal"), nodes[0].path("new"))
        settled_position(*nodes, "new")
        os.rename(nodes[1].path("new"), nodes[1].path(DATABASE))
        self.assertEqual(self.rows_in_copy(nodes[1]), 7)
        self.expect_rows(nodes, 7)

    def test_former_primary_renames_over_an_open_database(self):
        former, primary = self.elected_pair()
        self.create([former, primary], "wal")
        self.run_program("cp", self.database_file("source.db", 7, 512, "delete"), former.path("new.db"))
        self.connection_process(former.path("new.db")).execute("SELECT count(*) FROM t")
        self.connection_process(former.path(DATABASE)).execute("SELECT count(*) FROM t")
        primary.promote()
        former.wait_ready()
        os.rename(former.path("new.db"), former.path(DATABASE))
        self.expect_rows([primary, former], 7)
        self.expect_no_wal([former])

    def test_rename_does_not_apply_the_wal_of_its_target(self):
        nodes = self.duo("delete")
        source = self.connection_process(os.path.join(self.root, "source.db"))
        source.execute("PRAGMA journal_mode=WAL", "CREATE TABLE t(x)", "INSERT INTO t VALUES(1)")
        source.kill()
        for suffix in ("-wal", ""):
            shutil.copy(os.path.join(self.root, "source.db" + suffix), nodes[0].path("target.db" + suffix))
        wait_until(lambda: os.path.exists(nodes[1].path("target.db")), 30, "the target arrives")
        settled_position(*nodes, "target.db")
        os.rename(nodes[1].path(DATABASE), nodes[1].path("target.db"))
        self.expect_rows(nodes, 100, "target.db")

    def test_rename_rolls_back_the_hot_journal_of_its_source(self):
        nodes = self.duo("delete")
        client = self.connection_process(nodes[0].path(DATABASE))
        client.execute("PRAGMA cache_size=10", "BEGIN", "UPDATE t SET text = 'changed'", SPILL)
        client.kill()
        os.rename(nodes[1].path(DATABASE), nodes[1].path("moved.db"))
        self.expect_rows(nodes, 100, "moved.db")
        self.assertEqual(os.listdir(nodes[0].mount), ["moved.db"])

    def test_inactive_journal_moves_with_its_directory(self):
        nodes = self.duo(None)
        os.mkdir(nodes[1].path("old"))
        self.create(nodes, "delete", "old/" + DATABASE)
        client = self.connection_process(nodes[1].path("old/" + DATABASE))
        client.execute("PRAGMA journal_mode=PERSIST", "INSERT INTO t(text) VALUES('x')")
        client.close()
        os.rename(nodes[1].path("old"), nodes[1].path("new"))
        self.expect_rows(nodes, 101, "new/" + DATABASE)
        self.assertEqual(os.listdir(nodes[1].path("")), ["new"])

    def test_side_files_are_listed_only_while_a_client_uses_them(self):
        primary, replica = self.duo(None)
        os.mkdir(replica.path("d"))
        self.create([primary, replica], "wal", "d/a.db")
        client = self.connection_process(replica.path("d/a.db"))
        client.execute("SELECT count(*) FROM t")
        wait_until(lambda: len(os.listdir(replica.path("d"))) == 3, 30, "the side files appear")
        client.close()
        wait_until(lambda: os.listdir(replica.path("d")) == ["a.db"], 30, "the side files disappear")
        shutil.rmtree(replica.path("d"))
        self.assertEqual(os.listdir(primary.mount), [])

    def test_backups_are_complete_and_can_be_removed_at_once(self):
        primary, replica = self.duo("wal")
        for statement in (f"VACUUM INTO '{replica.path('backup.db')}'", f".backup {replica.path('backup.db')}"):
            self.run_program("sqlite3", "-cmd", ".timeout 10000", replica.path(DATABASE), statement)
            self.assertEqual(self.rows_in_copy(replica, "backup.db"), 100)
            self.expect_rows([primary, replica], 100, "backup.db")
            os.unlink(replica.path("backup.db"))
            self.assertFalse(os.path.exists(primary.path("backup.db")))

    def test_replica_writes_after_a_process_on_the_primary_has_copied_its_own_files(self):
        """Closing the copied files drops that process's locks, but its connection stays in use."""
        nodes = self.duo(None)
        db = self.open(nodes[0])
        db.execute("PRAGMA journal_mode=WAL")
        fill(db, 100)
        for suffix in ("", "-shm"):
            content(nodes[0].path(DATABASE + suffix))
        settled_position(*nodes, DATABASE)
        self.connection_process(nodes[1].path(DATABASE)).execute("INSERT INTO t(text) VALUES('replica')")
        db.execute("INSERT INTO t(text) VALUES('primary')")
        self.expect_rows(nodes, 102)

    def test_replica_shrinks_an_oversized_wal(self):
        primary, replica = self.pair()
        self.create([primary, replica])
        self.open(primary).execute("CREATE TABLE large AS SELECT zeroblob(10000000)")
        settled_position(primary, replica, DATABASE)
        wait_until(lambda: os.stat(replica.path(DATABASE + "-wal")).st_size < 100_000, 30, "the WAL shrinks")
        fill(self.open(primary), 1, 100)
        self.expect_rows([primary, replica], 101)


class Copies(FilesCase):
    def test_replica_refuses_a_copy_and_keeps_the_database(self):
        primary, replica = self.duo()
        source = self.database_file("source.db", 7)
        before = count(primary.path(DATABASE))
        self.assertRaisesRegex(OSError, "Read-only", shutil.copyfile, source, replica.path(DATABASE))
        self.assertRaisesRegex(OSError, "Read-only", os.truncate, replica.path(DATABASE), 0)
        self.assertIn("sluice db import", replica.log_tail())
        self.expect_rows([primary, replica], before)
        shutil.copyfile(source, replica.path("new.db"))  # an ordinary file, until SQLite opens it on the primary
        self.assertEqual(count(primary.path("new.db")), 7)
        settled_position(primary, replica, "new.db")
        self.assertEqual(count(replica.path("new.db")), 7)

    def test_replacement_fences_a_write_transaction_on_a_replica(self):
        primary, replica = self.duo("wal")
        client = self.connection_process(replica.path(DATABASE))
        client.execute("BEGIN IMMEDIATE", "INSERT INTO t(text) VALUES('open')")
        self.run_program("cp", self.database_file("source.db", 7, journal_mode="wal"), primary.path("new.db"))
        self.run_program("mv", primary.path("new.db"), primary.path(DATABASE))
        self.expect_rows([primary, replica], 7)
        self.assertRaises(sqlite3.OperationalError, client.execute, "COMMIT")
        self.open(replica).execute("INSERT INTO t(text) VALUES('new')")
        self.expect_rows([primary, replica], 8)

    def test_files_keep_a_supplementary_group(self):
        primary, replica = self.duo()
        member = ["setpriv", f"--reuid={USER}", f"--regid={USER}", f"--groups={OTHER_USER}"]
        with as_root():
            self.run_program(*member, "chgrp", str(OTHER_USER), replica.path(DATABASE))
        self.assertEqual(os.stat(primary.path(DATABASE)).st_gid, OTHER_USER)

    def test_modes_owners_and_links_are_forwarded(self):
        primary, replica = self.duo()
        os.chmod(replica.path(DATABASE), 0o660)
        os.symlink(DATABASE, replica.path("link"))
        with as_root():
            os.chown(replica.path(DATABASE), ROOT, -1)
        for node in (primary, replica):
            found = os.stat(node.path("link"))
            self.assertEqual((found.st_uid, stat.S_IMODE(found.st_mode)), (ROOT, 0o660), node.name)
