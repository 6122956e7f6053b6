"""Backup, restore, recovery and .history with a backup in a directory."""

import contextlib
import errno
import glob
import os
import pty
import re
import shutil
import signal
import sqlite3
import stat
import subprocess
import tempfile
import threading
import time
import urllib.parse

from backup_case import COMPACTING, FAST, NO_COMPACTION, BackupCase, add_rows, dump, execute, now, retention
from cases import BINARY, OTHER_USER, USER, as_root, as_user, connect, count, settled_position, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from nodes import detach, fill_disk, small_disk


def attributes(path):
    st = os.lstat(path)
    return st.st_uid, st.st_gid, stat.S_IMODE(st.st_mode)


class RollbackWithoutQuorum(BackupCase):
    """A rollback can need a change set of its own. If that one misses its quorum, it is still the database's content."""

    def setUp(self):
        super().setUp()
        flags = ["--sync", "2", "--sync-timeout", "2s", "--replica-writes", "forward"]
        self.primary = self.node("primary", extra=[*flags, "--backup", self.url(), "--backup-interval", "10ms"])
        self.replica = self.node("replica", self.primary, flags)
        self.replica.wait_ready()
        self.path = self.primary.path("app.db")
        execute(self.path, "PRAGMA secure_delete=OFF; BEGIN; CREATE TABLE t(x); INSERT INTO t VALUES(zeroblob(200000)); DELETE FROM t; COMMIT")
        self.content = dump(self.path)
        self.sync(self.primary)
        self.points = len(self.ranges("app.db", "--points"))
        self.replica.stop()

    def check_backup_and_forwarded_write(self):
        self.replica.start()
        self.replica.wait_ready()
        # No client opens the database, so the node must finish the rollback by itself.
        wait_until(lambda: len(self.ranges("app.db", "--points")) > self.points, 30, "the backup has the rollback", interval=0.1)
        for point in self.ranges("app.db", "--points"):
            self.assertEqual(self.restored("app.db", "--txid", point["last_txid"]), self.content)
        self.assertEqual(dump(self.path), self.content)
        execute(self.replica.path("app.db"), "INSERT INTO t VALUES('accepted')")

    def test_transaction_that_has_overwritten_free_pages(self):
        """The small cache makes SQLite write before the commit. Without secure_delete, it does not journal the free pages."""
        with contextlib.suppress(sqlite3.OperationalError):  # SQLite may report the missed quorum
            execute(self.path, "PRAGMA secure_delete=OFF; PRAGMA cache_size=5; BEGIN; INSERT INTO t VALUES(randomblob(150000)); ROLLBACK")
        self.check_backup_and_forwarded_write()

    def test_commit_that_a_dead_worker_has_logged(self):
        before = self.primary.position("app.db")
        writer = subprocess.Popen(["sqlite3", self.path, "INSERT INTO t VALUES('refused')"], stderr=subprocess.DEVNULL)
        self.addCleanup(writer.kill)
        wait_until(lambda: self.primary.position("app.db") != before, 30, "the commit waits for its quorum")
        self.primary.wait_worker(after=self.primary.kill_worker())
        self.assertNotEqual(writer.wait(60), 0)
        self.check_backup_and_forwarded_write()


class Restore(BackupCase):
    def test_every_point_survives_compaction(self):
        node = self.backed_up(extra=COMPACTING)
        history = self.write_history(node, pause=0.35)
        for _ in range(2):
            for moment, content in history:
                self.assertEqual(self.restored("app.db", "--timestamp", moment), content)
            self.wait_compacted()
        self.assertEqual([self.restored("app.db", "--txid", point["last_txid"]) for point in self.ranges("app.db", "--points")][-1],
                         history[-1][1])
        self.assertIn("begins at", self.sluice("restore", "-o", self.output(), "--timestamp", "2001-01-01T00:00:00Z", self.url("app.db"), code=1)[1])

    def test_rename_deletion_and_a_new_page_size(self):
        node = self.backed_up()
        name = "sub dir/größe 100%.db"
        os.mkdir(node.path("sub dir"))
        first = add_rows(node.path("app.db"), journal_mode="delete")
        self.sync(node)
        before = now()
        execute(node.path("app.db"), "PRAGMA page_size=65536; VACUUM; INSERT INTO t VALUES(NULL, randomblob(200000))")
        second = dump(node.path("app.db"))
        os.rename(node.path("app.db"), node.path(name))
        self.sync(node)
        self.assertEqual(self.restored(name), second)
        self.assertEqual(self.restored("app.db"), second)
        self.assertTrue(self.ranges()[-1]["deleted"])
        everything = os.path.join(self.root, "all")
        self.sluice("restore", "--all", "-o", everything, self.url())
        self.assertEqual(os.listdir(everything), ["sub dir"])
        self.assertEqual(attributes(os.path.join(everything, name)), attributes(node.path(name)))
        third = add_rows(node.path("app.db"), 7)
        self.sync(node)
        self.assertEqual(self.restored("app.db"), third)
        self.assertEqual(self.restored("app.db", "--timestamp", before), first)

    def test_recovery_has_a_renamed_database_whose_new_name_was_not_uploaded(self):
        node = self.backed_up()
        os.mkdir(node.path("trial"))
        content = add_rows(node.path("trial/app.db"))
        self.sync(node)
        with as_root(), open(f"{self.directory}/paid", "w", encoding="utf-8"):  # the store cannot create this directory
            pass
        os.rename(node.path("trial"), node.path("paid"))
        self.assertIn("it was renamed to paid/app.db", self.sync(node, code=1))
        self.wipe(node)
        with as_root():
            os.unlink(f"{self.directory}/paid")
        node.start()
        self.assertEqual(dump(node.path("trial/app.db")), content)

    def test_output_is_never_overwritten_or_left_partial(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        content = self.write_history(node, 2)[-1][1]
        node.stop()
        folder = os.path.join(self.root, "out")
        os.mkdir(folder)
        path = self.file("out/app.db", "an existing file")
        self.assertIn("--force", self.sluice("restore", "-o", path, self.url("app.db"), code=1)[1])
        self.sluice("restore", "-o", path, "--if-db-not-exists", "file:///missing/app.db")
        self.sluice("restore", "-o", path + "2", "--if-replica-exists", self.url("other.db"))
        self.sluice("restore", "-o", path + "2", "--if-replica-exists", "file:///not/mounted/app.db", code=3)
        self.assertIn("no backup", self.sluice("restore", "-o", path + "2", self.url("other.db"), code=1)[1])
        self.assertIn("--all", self.sluice("restore", "-o", path + "2", self.url(), code=1)[1])
        self.file("out/app.db-wal", "stale")
        self.sluice("restore", "-o", path, "--force", self.url("app.db"))
        self.assertEqual(os.listdir(folder), ["app.db"])
        self.assertEqual(dump(path), content)
        with as_root():
            damaged = max(glob.glob(f"{self.directory}/app.db/ltx/0/*"))
            os.truncate(damaged, os.path.getsize(damaged) - 1)
        self.assertIn(damaged, self.sluice("restore", "-o", path, "--force", self.url("app.db"), code=1)[1])
        self.assertEqual(dump(path), content)
        self.assertEqual(os.listdir(folder), ["app.db"])

    def test_in_place_rewinds_the_cluster_and_can_be_undone(self):
        primary = self.backed_up()
        replica = self.node("replica", primary)
        (moment, content), = self.write_history(primary, 1)
        replica.wait_ready()
        settled_position(primary, replica, "app.db")
        reader = self.connection_process(replica.path("app.db"))
        execute(primary.path("app.db"), "DELETE FROM t WHERE id > 5")
        out, _ = self.sluice("restore", "--in-place", "--url", replica.url, "--timestamp", moment, self.url("app.db"))
        self.assertEqual(dump(primary.path("app.db")), content)
        settled_position(primary, replica, "app.db")
        self.assertEqual(reader.value("SELECT count(*) FROM t"), 50)
        self.sluice("restore", "--in-place", "--url", primary.url, "--timestamp", out.split("--timestamp ")[1].split()[0], self.url("app.db"))
        self.assertEqual(count(primary.path("app.db")), 5)

    def test_in_place_needs_force_for_a_file_that_is_not_replicated(self):
        node = self.backed_up()
        content = add_rows(node.path("app.db"))
        self.sync(node)
        with open(node.path("app.db"), "r+b") as file:
            file.write(b"damage")
        command = ("restore", "--in-place", "--url", node.url, self.url("app.db"))
        self.assertIn("--force", self.sluice(*command, code=1)[1])
        self.sluice(*command, "--force")
        self.assertEqual(dump(node.path("app.db")), content)

    def test_deleted_database_returns_in_place_with_its_owner(self):
        node = self.backed_up()
        os.mkdir(node.path("private"), 0o700)
        path = node.path("private/app.db")
        content = add_rows(path)
        with as_root():
            os.chown(path, OTHER_USER, OTHER_USER)
            os.chmod(path, 0o664)
            self.sync(node)
            shutil.rmtree(node.path("private"))
            self.assertIn("--in-place", self.sluice("restore", "-o", node.path("app.db"), self.url("private/app.db"), code=1)[1])
            self.sluice("restore", "--in-place", "--url", node.url, self.url("private/app.db"))
            self.assertEqual(attributes(path), (OTHER_USER, OTHER_USER, 0o664))
            self.assertEqual(attributes(node.path("private")), (OTHER_USER, OTHER_USER, 0o700))
        self.assertEqual(dump(path), content)

    def test_new_or_empty_output_directory_gets_the_owner_and_mode(self):
        node = self.backed_up()
        os.chmod(node.mount, 0o750)
        os.mkdir(node.path("sub"), 0o710)
        self.write_history(node, 1, "sub/app.db")
        for name in ("", "sub"):
            for flags in (["--all"], []) if name else (["--all"],):
                new, empty, volume, used, shared = (self.output() for _ in range(5))
                with as_root():
                    for path in (empty, volume + "/lost+found", used + "/other", shared):
                        os.makedirs(path)
                    os.chmod(shared, 0o1777)
                for output in (new, empty, volume, used, shared):
                    expected = attributes(output if output in (used, shared) else node.path(name))
                    errors = self.sluice("restore", *flags, "-o", output, self.url(name))[1]
                    self.assertEqual((attributes(output), "chown" in errors), (expected, output == used), (name, flags))
                add_rows(os.path.join(new, "app.db" if name else "sub/app.db"))
        node.stop()  # its next heartbeat would be private again
        with as_root():
            subprocess.run(["chmod", "-R", "a+rX", self.directory], check=True, timeout=60)
        output = shared + "/own"
        self.sluice("restore", "--all", "-o", output, self.url(), user=OTHER_USER)
        self.assertEqual(attributes(output), (OTHER_USER, OTHER_USER, 0o750))

    def test_all_follows_no_link_in_the_output(self):
        node = self.backed_up()
        os.mkdir(node.path("sub"))
        self.write_history(node, 1, "sub/app.db")
        output, victim = (os.path.join(self.root, name) for name in ("out", "victim"))
        os.mkdir(output)
        os.mkdir(victim)
        os.symlink(victim, os.path.join(output, "sub"))
        self.assertIn("is a link", self.sluice("restore", "--all", "--force", "-o", output, self.url(), code=1)[1])
        self.assertEqual(os.listdir(victim), [])

    def test_terminal_shows_a_progress_bar(self):
        self.write_history(self.backed_up(), 1)
        with as_root():
            ours, theirs = pty.openpty()
            self.addCleanup(os.close, ours)
            self.addCleanup(os.close, theirs)
            subprocess.run([BINARY, "restore", "-o", self.output(), self.url("app.db")], stderr=theirs, stdout=subprocess.DEVNULL, check=True, timeout=60)
        self.assertRegex(os.read(ours, 4096).decode(), r"app\.db: reading \[#+ *\] +\d+ %")


class Uploads(BackupCase):
    def test_clean_stop_uploads_the_rest_to_every_store(self):
        second = os.path.join(self.root, "second")
        node = self.backed_up(extra=["--backup", f"file://{second}", "--backup-interval", "1h"])
        self.write_history(node, 1)
        content = add_rows(node.path("app.db"))
        source = self.database_file("source.db", rows=5000)
        shutil.copyfile(source, node.path("copy.db"))
        node.stop()
        for self.directory in (self.directory, second):
            self.assertEqual(self.restored(), content)
            self.assertEqual(self.restored("copy.db"), dump(source))

    def test_commit_is_uploaded_unasked_and_idle_databases_make_no_requests(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        self.write_history(node, 1)
        writer = self.connection_process(node.path("app.db"))
        writer.execute("DELETE FROM t WHERE id > 1")
        wait_until(lambda: len(self.ranges("app.db", "--points")) > 1 and self.restored() == dump(node.path("app.db")), 30, "the commit is uploaded")
        self.sync(node)
        heartbeat = f"{self.directory}/.sluice/heartbeat"
        with as_root():
            wait_until(lambda: os.path.exists(heartbeat), 30, "the first heartbeat")
            with open(heartbeat) as file:
                written_ms, interval_ms = map(int, file.read().split()[:2])
        before = self.backup_status(node)["requests"]
        time.sleep(0.5)
        requests = self.backup_status(node)["requests"] - before
        due_heartbeats = (time.time() * 1000 - written_ms) // interval_ms  # none, unless the machine is slow
        self.assertLessEqual(requests, due_heartbeats)
        self.assertEqual(self.backup_status(node)["lag_ms"], 0)

    def test_retention_removes_old_points_and_deleted_databases(self):
        node = self.backed_up(extra=[*COMPACTING, *retention("2s"), "--backup-snapshot-interval", "500ms"])
        add_rows(node.path("gone.db"))
        (first, _), (_, content) = self.write_history(node, 2, pause=0.6)
        os.unlink(node.path("gone.db"))
        self.sync(node)
        self.restored("gone.db")
        with as_root():
            wait_until(lambda: not os.path.exists(f"{self.directory}/gone.db"), 30, "the deleted database expires")
        wait_until(lambda: self.ranges()[0]["from"] > first, 30, "the first snapshot expires")
        self.assertEqual(self.restored(), content)
        self.assertIn("begins after that time", self.sluice("restore", "--all", "-o", self.output(), "--timestamp", "2001-01-01T00:00:00Z", self.url(), code=1)[1])

    def test_full_store_and_full_disk_do_not_block_commits(self):
        small_disk(self.directory, 1)
        self.addCleanup(detach, self.directory)
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        self.write_history(node, 1)
        filler = fill_disk(self.directory)
        content = add_rows(node.path("app.db"), 3000)
        self.assertIn("No space left", self.sync(node, code=1))
        self.assertIn("FAILING", self.sluice("status", "--url", node.url)[0])
        self.assertRegex(node.get("/metrics")[1].decode(), r'sluice_backup_failing\{.*\} [1-9]')
        self.assertGreater(self.backup_status(node)["lag_ms"], 0)
        with as_root():
            os.unlink(filler)
        self.wait_stored(node)
        self.assertEqual(self.restored(), content)
        # A stop that cannot upload the last commits fails.
        fill_disk(self.directory)
        add_rows(node.path("app.db"), 3000)
        node.stop(status=1)
        self.assertIn("may lack the last commits", node.log_tail())

    def test_snapshot_leaves_room_on_the_local_disk(self):
        node = self.node("primary", start=False)
        small_disk(node.data, 64)
        self.addCleanup(detach, node.data)
        node.start()
        execute(node.path("app.db"), "CREATE TABLE t(id INTEGER PRIMARY KEY, text); INSERT INTO t VALUES(1, randomblob(8000000))")
        node.stop()
        filler = fill_disk(node.data, leave=7 << 20)
        node.extra += ["--backup", self.url()]
        node.start()
        self.assertIn("no room", self.sync(node, code=1))
        with as_root():
            os.unlink(filler)
        self.sync(node)
        self.assertEqual(self.restored(), dump(node.path("app.db")))

    def test_damage_is_named_and_followed_by_a_snapshot(self):
        node = self.backed_up(extra=[*FAST, "--set", "backup.verify-interval=300ms", *NO_COMPACTION])
        content = self.write_history(node)[-1][1]
        wait_until(lambda: self.backup_status(node)["verified"], 30, "the node verifies its backup")
        self.sluice("backup", "verify", "--url", node.url)  # the first verification can precede the first commit
        for damage, report in ((os.unlink, "app.db lacks objects"), (lambda path: os.truncate(path, 200), "{victim}")):
            recoveries = node.log_tail(1000).count("works again")
            with as_root():
                victim = max(glob.glob(f"{self.directory}/app.db/ltx/9/*"))
                damage(victim)
            wait_until(lambda: node.log_tail(1000).count("works again") > recoveries, 30, node.log_tail)
            self.assertIn(report.format(victim=victim), node.log_tail(1000))
            self.sync(node)
            self.assertEqual(self.restored(), content)
            self.sluice("backup", "verify", self.url())
            self.sluice("backup", "verify", "--url", node.url)

    def test_sync_notices_an_emptied_store(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        content = self.write_history(node, 2)[-1][1]
        with as_root():
            shutil.rmtree(f"{self.directory}/app.db")
        self.sync(node)
        self.assertEqual(self.restored(), content)

    def test_refused_commit_is_never_a_restore_point(self):
        primary = self.backed_up(extra=["--backup-interval", "10ms", "--sync", "2", "--sync-timeout", "2s"])
        replica = self.node("replica", primary)
        replica.wait_ready()
        for name in ("wal", "delete"):
            add_rows(primary.path(name), journal_mode=name)
        replica.stop()
        for name in ("wal", "delete"):
            self.assertRaises(sqlite3.OperationalError, execute, primary.path(name), "INSERT INTO t VALUES(NULL, 'refused')")
        replica.start()
        replica.wait_ready()
        for name in ("wal", "delete"):
            execute(primary.path(name), "INSERT INTO t VALUES(NULL, 'accepted')")
            self.sync(primary)
            states = ["".join(self.restored(name, "--txid", point["last_txid"])) for point in self.ranges(name, "--points")]
            self.assertIn("accepted", states[-1])
            self.assertNotIn("refused", "".join(states))

    def test_other_cluster_cannot_write_until_it_takes_over(self):
        ours = self.backed_up()
        content = self.write_history(ours, 1)[0][1]
        theirs = self.node("other")
        other_content = add_rows(theirs.path("app.db"), 3)
        theirs.stop()
        theirs.extra += ["--backup", self.url()]
        theirs.start()
        self.assertIn("sluice repair backup", theirs.status()["overlap"])
        self.assertEqual(self.restored(), content)
        ours.stop()
        self.sluice("repair", "backup", "--url", theirs.url)
        self.assertEqual(self.restored(), other_content)
        ours.start()
        self.assertIn("has other data", ours.status()["overlap"])
        ours.stop(status=1)

    def test_remedy_pasted_into_a_shell_repairs_the_database_that_it_names(self):
        names = ("my notes;touch marker;.db", "--force", "`touch marker`\t'.db")
        ours, theirs = self.backed_up(), self.node("other")
        for name in names:
            add_rows(ours.path(name))
        self.sync(ours)
        ours.stop()
        contents = [add_rows(theirs.path(name), 3) for name in names]
        add_rows(theirs.path("first.db"))
        theirs.stop()
        theirs.extra += ["--backup", f"file://{self.root}/own", "--backup", self.url()]  # only the first store ends the writes
        theirs.start()
        self.sluice("repair", "backup", "first.db", "--url", theirs.url)
        self.sync(theirs, code=1)
        commands = set(re.findall(r"`(sluice repair backup [^`]+)`", self.sluice("backup", "verify", "--url", theirs.url, code=1)[0]))
        self.assertEqual(len(commands), len(names), commands)
        with as_root(), tempfile.TemporaryDirectory() as shell:
            for command in commands:
                subprocess.run(["bash", "-c", 'sluice() { "$0" "$@"; }; ' + command, BINARY], check=True, cwd=shell,
                               env={**os.environ, "SLUICE_URL": theirs.url}, stdout=subprocess.DEVNULL, timeout=60)
            self.assertEqual(os.listdir(shell), [])
        self.sync(theirs)
        self.assertEqual([self.restored(urllib.parse.quote(name)) for name in names], contents)

    def test_failover_continues_one_history(self):
        first, second = self.elected_pair(extra=["--backup", self.url(), *FAST], ttl="3s")
        history = self.write_history(first, 2)
        second.promote()
        history += self.write_history(second, 1)
        first.wait_ready()
        settled_position(second, first, "app.db")
        first.promote()
        second.wait_ready()
        second.kill()
        lost = self.write_history(first, 1)
        first.kill()
        second.start()
        wait_until(lambda: second.request("POST", "/v1/promote?force=1")[0] == 200 or second.is_primary(), 60, "a forced promotion")
        second.wait_primary()
        execute(second.path("app.db"), "INSERT INTO t VALUES(NULL, 'new primary')")
        self.sync(second)
        for moment, content in history + lost + [(now(), dump(second.path("app.db")))]:
            self.assertEqual(self.restored("app.db", "--timestamp", moment), content)


class Recovery(BackupCase):
    def test_empty_primary_restores_everything_before_the_application_starts(self):
        node = self.backed_up()
        os.mkdir(node.path("tenants"), 0o750)
        os.symlink("tenants/1.db", node.path("current"))
        names = ["app.db", "tenants/1.db"]
        contents = [add_rows(node.path(name), 10 + len(name)) for name in names]
        add_rows(node.path("deleted.db"))
        self.sync(node)
        os.chmod(node.path("tenants/1.db"), 0o600)
        os.unlink(node.path("deleted.db"))
        os.chmod(node.mount, 0o751)
        before = [attributes(node.path(name)) for name in ["", "tenants", "current", *names]]
        self.sync(node)
        self.wipe(node)
        out, _ = self.sluice("mount", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", *node.extra, node.mount, "--",
                             "sqlite3", node.path("current"), "SELECT count(*) FROM t")
        self.assertEqual(out, "22\n")
        node.start()
        self.assertEqual(sorted(os.listdir(node.mount)), ["app.db", "current", "tenants"])
        self.assertEqual([attributes(node.path(name)) for name in ["", "tenants", "current", *names]], before)
        self.assertEqual([dump(node.path(name)) for name in names], contents)
        content = add_rows(node.path("app.db"))
        self.sync(node)
        self.assertEqual(self.restored(), content)

    def test_unreachable_store_keeps_the_node_from_starting_empty(self):
        disk = os.path.join(self.root, "disk")
        self.directory = os.path.join(disk, "backup")
        os.makedirs(self.directory)
        node = self.backed_up()
        content = self.write_history(node, 1)[0][1]
        self.wipe(node)
        os.rename(disk, disk + ".away")
        os.mkdir(disk)  # as if it were not mounted
        for extra in (["--hot-restart=false"], []):
            with as_root():
                waiting = subprocess.Popen([*node.prefix, BINARY, "mount", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", *extra,
                                            *node.extra, node.mount], stderr=subprocess.DEVNULL)
            self.addCleanup(waiting.kill)
            wait_until(lambda: b"waits for its backup" in node.get("/v1/ready")[1], 30, "the probe gives the reason")
            self.assertIn(self.directory, self.sluice("status", "--url", node.url)[0])
            self.assertFalse(os.path.ismount(node.mount))
            waiting.send_signal(signal.SIGTERM)
            self.assertEqual(waiting.wait(30), 0)
        threading.Timer(0.7, os.rename, (disk + ".away", disk)).start()
        node.start()
        node.wait_ready()
        self.assertEqual(dump(node.path("app.db")), content)

    def test_quorum_cluster_recovers_only_once_the_members_have_answered(self):
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        flags = ["--backup", self.url(), *FAST, "--lease-ttl", "2s", "--sync", "quorum"]
        nodes = [ClusterNode(BINARY, self.root, network, store, number, flags) for number in range(3)]
        for node in nodes:
            self.addCleanup(node.close)

        def start_first_alone():
            nodes[0].start()
            wait_until(lambda: nodes[0].status()["election"]["state"] == "stale", 60, nodes[0].log_tail)

        nodes[0].extra += ["--members", ",".join(node.url for node in nodes)]
        for recovering in (False, True):
            start_first_alone()
            for node in nodes[1:]:
                node.start()
            primary = wait_until(lambda: next((node for node in nodes if node.is_primary()), None), 60, nodes[0].log_tail)
            primary.wait_members(3)
            add_rows(primary.path("app.db"))
            self.assertEqual(count(primary.path("app.db")), 100 if recovering else 50)
            self.sync(primary)
            for node in nodes:
                self.wipe(node)

    def test_encrypted_databases_are_replicated_after_a_recovery(self):
        def sqlcipher(path, script):
            return subprocess.check_output(["sqlcipher", path, f"PRAGMA key='secret'; {script}"], text=True, timeout=60).split()[-1:]

        nodes = self.elected_pair(extra=["--backup", self.url(), *FAST], ttl="2s")
        modes = ("wal", "delete")
        for mode in modes:
            sqlcipher(nodes[0].path(mode), f"PRAGMA journal_mode={mode}; CREATE TABLE t(x); INSERT INTO t VALUES(7)")
        self.sync(nodes[0])
        for node in nodes:
            self.wipe(node)
        for node in nodes:
            node.start()
        primary = wait_until(lambda: next((node for node in nodes if node.is_primary()), None), 60, nodes[0].log_tail)
        replica, = (node for node in nodes if node is not primary)
        for mode in modes:
            settled_position(primary, replica, mode)
            self.assertEqual(sqlcipher(replica.path(mode), "SELECT x FROM t"), ["7"])
            sqlcipher(primary.path(mode), "UPDATE t SET x = 8")
            self.sync(primary)
            output = self.output()
            self.sluice("restore", "-o", output, self.url(mode))
            self.assertEqual(sqlcipher(output, "SELECT x FROM t"), ["8"])

    def test_second_store_replaces_a_corrupt_one(self):
        second = os.path.join(self.root, "second")
        node = self.backed_up(extra=[*FAST, "--backup", f"file://{second}"])
        content = self.write_history(node, 1)[0][1]
        self.wipe(node)
        with as_root():
            os.truncate(glob.glob(f"{self.directory}/app.db/ltx/9/*")[0], 300)
        node.start()
        self.assertEqual(dump(node.path("app.db")), content)

    def test_elected_cluster_recovers_after_losing_every_disk(self):
        nodes = self.elected_pair(extra=["--backup", self.url(), *FAST], ttl="3s")
        content = self.write_history(nodes[0], 1)[0][1]
        nodes[1].promote()  # now both are members
        for node in nodes:
            self.wipe(node)
        for node in nodes:
            node.start()
        primary = wait_until(lambda: next((node for node in nodes if node.is_primary()), None), 60, lambda: nodes[0].log_tail())
        for node in nodes:
            node.wait_ready()
            settled_position(primary, node, "app.db")
            self.assertEqual(dump(node.path("app.db")), content)
        content = add_rows(primary.path("app.db"))
        self.sync(primary)
        self.assertEqual(self.restored(), content)

    def test_elected_nodes_are_ready_only_with_the_restored_databases(self):
        nodes = self.elected_pair(extra=["--backup", self.url(), *FAST], ttl="3s")
        execute(nodes[0].path("large.db"), "CREATE TABLE t AS SELECT zeroblob(30000000)")  # slow to capture
        self.sync(nodes[0])
        for node in reversed(nodes):
            self.wipe(node)
        for node in nodes:
            node.start()

        def all_are_ready():
            ready = [status for status in (node.status() for node in nodes) if status["ready"]]
            for status in ready:
                self.assertEqual([database["name"] for database in status["databases"]], ["large.db"], status["role"])
            return len(ready) == len(nodes)

        wait_until(all_are_ready, 60, nodes[0].log_tail)


class History(BackupCase):
    def test_deleted_rows_are_copied_back(self):
        primary = self.backed_up()
        replica = self.node("replica", primary, ["--backup", self.url()])
        modes = ("wal", "delete")
        for mode in modes:
            add_rows(primary.path(mode), 500, mode)
        self.sync(primary)
        past = ".history/" + now()
        for mode in modes:
            with contextlib.closing(connect(primary.path(mode))) as db:
                db.execute("DELETE FROM t WHERE id > 1")
                self.sync(primary)
                self.assertEqual(count(replica.path(f"{past}/{mode}")), 500)
                db.execute("ATTACH ? AS old", (primary.path(f"{past}/{mode}"),))
                db.execute("INSERT INTO t SELECT * FROM old.t WHERE id > 1")
                self.assertRaisesRegex(sqlite3.OperationalError, "readonly", db.execute, "DELETE FROM old.t")
            self.assertEqual(dump(primary.path(f"{past}/{mode}")), dump(primary.path(mode)))
        self.assertEqual(sorted(os.listdir(primary.path(past))), sorted(modes))

    def test_permissions_and_visibility(self):
        node = self.backed_up()
        os.mkdir(node.path("private"), 0o700)
        names = ("app.db", "private/app.db")
        for name in names:
            add_rows(node.path(name))
        self.sync(node)
        past = node.path(".history/" + now())
        os.chmod(node.path("app.db"), 0o600)
        shutil.rmtree(node.path("private"))
        for name in names:
            self.assertEqual(count(f"{past}/{name}"), 50)
            self.assertEqual(os.stat(f"{past}/{name}").st_uid, USER)
            with as_user(OTHER_USER):
                self.assertRaises(PermissionError, open, f"{past}/{name}", "rb")
        self.assertEqual(os.listdir(node.mount), ["app.db"])
        self.assertEqual(os.listdir(node.path(".history")), [])
        for missing in ("yesterday", "2999-01-01T00:00:00Z", "2001-01-01T00:00:00Z/app.db", now() + "/other.db"):
            self.assertFalse(os.path.exists(node.path(".history/" + missing)), missing)
        with as_root():
            for change in (lambda: os.unlink(f"{past}/app.db"), lambda: os.truncate(f"{past}/app.db", 0), lambda: os.mkdir(f"{past}/new"),
                           lambda: os.rmdir(node.path(".history")), lambda: os.rename(node.path("app.db"), f"{past}/app.db")):
                with self.assertRaises(OSError) as raised:
                    change()
                self.assertEqual(raised.exception.errno, errno.EROFS)

    def test_new_database_of_the_same_name_does_not_open_the_past(self):
        node = self.backed_up()
        os.chmod(node.mount, 0o1777)
        owners = {"mine": USER, "theirs": OTHER_USER}
        for directory in owners:
            os.mkdir(node.path(directory), 0o700)
            add_rows(node.path(directory + "/app.db"))
        add_rows(node.path("kept.db"))
        self.sync(node)
        past = node.path(".history/" + now())
        for directory, owner in owners.items():
            os.rename(node.path(directory), node.path(directory + ".old"))
            with as_user(owner):
                os.mkdir(node.path(directory), 0o755)
                add_rows(node.path(directory + "/app.db"), 1)
        self.sync(node)
        for directory in owners:
            self.assertEqual(count(f"{past}/{directory}/app.db"), 50)
            with as_user(OTHER_USER):
                self.assertRaises(PermissionError, open, f"{past}/{directory}/app.db", "rb")
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.listdir, past + "/theirs")
            self.assertEqual(count(past + "/kept.db"), 50)

    def test_hot_restart_keeps_backup_and_history(self):
        node = self.node("primary", extra=["--backup", self.url(), *FAST])
        (moment, content), = self.write_history(node, 1)
        past = node.path(f".history/{moment}/app.db")
        self.assertEqual(dump(past), content)
        self.sluice("upgrade", "--url", node.url)
        self.assertEqual(dump(past), content)
        content = self.write_history(node, 1)[0][1]
        self.assertEqual(self.restored(), content)
