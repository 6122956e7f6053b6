"""Replicas that follow a backup, and clusters that start from another one's backup."""

import contextlib
import glob
import hashlib
import json
import os
import shutil
import sqlite3
import threading

from backup_case import COMPACTING, FAST, NO_COMPACTION, BackupCase, add_rows, dump, execute, retention
from cases import OTHER_USER, as_root, as_user, connect, count, settle, settled_position, wait_until
from files_test import discarded, read, shell, tree, write
from nodes import TestFailure


@as_root()
def objects(directory):
    """Everything about the files below `directory` that a write would change."""
    return {path: os.stat(path).st_ctime_ns for root, _, names in os.walk(directory) for path in [root, *(f"{root}/{name}" for name in names)]}


class FollowerCase(BackupCase):
    def follower(self, *extra, name="follower"):
        return self.node(name, extra=["--follow", self.url(), "--follow-interval", "50ms", *extra])

    def assert_follows(self, primary, follower):
        settle(primary, follower, backup=True)
        self.assertEqual(tree(follower.mount), tree(primary.mount))


class Follower(FollowerCase):
    def test_databases_files_and_names(self):
        primary = self.backed_up()
        shell(primary, "mkdir -m 750 d; echo one >d/f; ln d/f hard; ln -s d/f link")
        contents = {"wal.db": add_rows(primary.path("wal.db")), "d/journal.db": add_rows(primary.path("d/journal.db"), journal_mode="delete")}
        self.sync(primary)
        follower = self.follower()
        follower.wait_ready()
        self.assertEqual({name: dump(follower.path(name)) for name in contents}, contents)
        self.assert_follows(primary, follower)
        with self.assertRaisesRegex(sqlite3.OperationalError, "readonly"):
            execute(follower.path("wal.db"), "DELETE FROM t")

        shell(primary, "echo two >>d/f; mv d e; chmod 600 wal.db")
        self.assert_follows(primary, follower)
        self.assertEqual(dump(follower.path("e/journal.db")), contents["d/journal.db"])
        self.assertEqual(os.stat(follower.path("wal.db")).st_mode & 0o777, 0o600)
        shell(primary, "rm -r wal.db e; mkdir wal.db; echo file >e")
        inner = add_rows(primary.path("wal.db/inner.db"))
        self.assert_follows(primary, follower)
        self.assertEqual(dump(follower.path("wal.db/inner.db")), inner)
        self.assertEqual((discarded(follower), follower.list_data("lost+found")), ({}, []))
        self.assertIn("No problems", self.sluice("status", "--url", follower.url)[0])

    def test_file_takes_the_name_of_a_removed_database_s_side_file(self):
        primary = self.backed_up()
        add_rows(primary.path("work"))
        follower = self.node("follower", extra=["--follow", self.url(), "--follow-interval", "1h"])
        settle(primary, follower, backup=True)
        shell(primary, "rm -f work work-wal work-shm; echo 'Dear diary' >work-journal")
        self.assert_follows(primary, follower)
        self.assertEqual(read(follower.path("work-journal")), b"Dear diary\n")

    def test_deleted_database_stays_private_until_its_successor_has_arrived(self):
        def replace(path):
            os.unlink(path)
            with as_user(OTHER_USER):
                add_rows(path, rows=500)
        self.check_private_until_the_change_has_arrived(replace)

    def test_older_content_stays_private_when_the_database_is_opened(self):
        def write_and_open(path):
            add_rows(path, rows=500)
            os.chmod(path, 0o644)
        self.check_private_until_the_change_has_arrived(write_and_open)

    def test_older_content_stays_private_when_its_directory_is_opened(self):
        def delete_and_open(path):
            execute(path, "DELETE FROM t")
            os.chmod(os.path.dirname(path), 0o755)
        self.check_private_until_the_change_has_arrived(delete_and_open, directory_mode=0o700, mode=0o644)

    def check_private_until_the_change_has_arrived(self, change, directory_mode=0o777, mode=0o600):
        primary = self.backed_up()
        os.chmod(primary.mount, directory_mode)
        old = add_rows(primary.path("a.db"))
        os.chmod(primary.path("a.db"), mode)
        follower = self.follower()
        self.assert_follows(primary, follower)
        follower.stop()
        with as_root():
            known = set(glob.glob(f"{self.directory}/a.db/ltx/*/*.ltx"))
        change(primary.path("a.db"))
        new, info = dump(primary.path("a.db")), os.stat(primary.path("a.db"))
        self.sync(primary)
        primary.stop()
        with as_root():
            uploads = {path: read(path) for path in set(glob.glob(f"{self.directory}/a.db/ltx/*/*.ltx")) - known}
            for path, content in uploads.items():
                write(path, content[:200] + bytes(len(content[200:])))
        follower.start()
        follower.wait_ready()
        self.assertEqual(dump(follower.path("a.db")), old)
        with as_user(OTHER_USER):
            self.assertRaises(PermissionError, os.open, follower.path("a.db"), os.O_RDONLY)
        follower.stop()
        with as_root():
            for path, content in uploads.items():
                write(path, content)
        follower.start()
        follower.wait_ready()
        arrived = os.stat(follower.path("a.db"))
        self.assertEqual((arrived.st_uid, arrived.st_mode, dump(follower.path("a.db"))), (info.st_uid, info.st_mode, new))

    def test_uploads_count_only_with_their_restore_point(self):
        primary = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        write(primary.path("f"), b"old")
        contents = {name: add_rows(primary.path(name)) for name in ("a.db", "b.db")}
        primary.stop()
        with as_root():
            shutil.copytree(self.directory + "/.sluice/history", self.root + "/history")
        primary.start()
        write(primary.path("f"), b"new")
        later = add_rows(primary.path("a.db"))
        primary.stop()
        with as_root():
            shutil.rmtree(self.directory + "/.sluice/history")
            os.rename(self.root + "/history", self.directory + "/.sluice/history")
        follower = self.follower()
        follower.wait_ready()
        self.sluice("restore", "--all", "-o", restored := self.output(), self.url())
        with as_root():
            shutil.copytree(self.directory, self.root + "/saved")
        self.wipe(primary)
        primary.start()
        for root in follower.mount, restored, primary.mount:
            with self.subTest(root), as_root():
                self.assertEqual(({name: dump(f"{root}/{name}") for name in contents}, read(f"{root}/f")), (contents, b"old"))
        primary.stop()
        self.wipe(primary)
        with as_root():
            shutil.rmtree(self.directory)
            os.rename(self.root + "/saved", self.directory)
            write(primary.data + "/.takes-later-uploads", b"")  # as `sluice protect` does if the user wants them
        primary.start()
        self.assertEqual((dump(primary.path("a.db")), read(primary.path("f"))), (later, b"new"))

    def test_idle_databases_cost_no_request(self):
        primary = self.backed_up()
        for number in range(30):
            add_rows(primary.path(f"{number}.db"), 1)
        self.sync(primary)
        follower = self.node("follower", extra=["--follow", self.url(), "--follow-interval", "1h"])
        follower.wait_ready()
        before = follower.status()["follower"]["requests"]
        content = add_rows(primary.path("7.db"))
        settle(primary, follower, backup=True)
        self.assertEqual(dump(follower.path("7.db")), content)
        self.assertLess(follower.status()["follower"]["requests"] - before, 20)

    def test_barrier_waits_for_no_interval(self):
        primary = self.backed_up(extra=["--backup-interval", "1h"])
        add_rows(primary.path("app.db"))
        self.sync(primary)
        follower = self.node("follower", extra=["--follow", self.url(), "--follow-interval", "1h"])
        follower.wait_ready()
        with open(primary.path("log"), "wb", buffering=0) as log:
            for number in range(5):
                content = add_rows(primary.path("app.db"))
                log.write(b"x")
                settle(primary, follower, backup=True)
                self.assertEqual((dump(follower.path("app.db")), read(follower.path("log"))), (content, b"x" * (number + 1)))
                self.assertEqual(self.restored(), content)

    @staticmethod
    def final_answer(follower, token):
        """The status once the follower has read its backup."""
        def answer():
            code, body = follower.get("/v1/barrier/" + token)
            return b"has not read the backup yet" not in body and code
        return wait_until(answer, 20, follower.log_tail)

    def test_barrier_of_another_backup_or_primary(self):
        primary = self.backed_up()
        self.write_history(primary, 1)
        with as_root():
            shutil.copytree(self.directory, self.directory + "-copy")
        stale = self.node("stale", extra=["--follow", f"file://{self.directory}-copy"])
        follower = self.follower()
        add_rows(primary.path("app.db"))
        token = json.loads(primary.request("POST", "/v1/backup/barrier")[1])["token"]
        self.assertEqual([self.final_answer(node, token) for node in (stale, follower)], [503, 200])
        primary.stop()
        primary.start()
        settle(primary, follower, backup=True)
        self.assertEqual(self.final_answer(follower, token), 409)

    def test_barrier_and_named_point_repair_an_emptied_backup(self):
        primary = self.backed_up()
        for action in "barrier", "add-point?name=new":
            self.write_history(primary, 1)
            with as_root():
                shutil.rmtree(self.directory + "/app.db")
            content = add_rows(primary.path("app.db"))
            self.assertEqual(primary.request("POST", "/v1/backup/" + action)[0], 200)
            self.assertEqual(self.restored(), content)

    def test_barrier_needs_the_backup(self):
        primary = self.backed_up()
        self.write_history(primary, 1)
        follower = self.follower()
        follower.wait_ready()
        plain = json.loads(primary.request("POST", "/v1/barrier")[1])["token"]
        self.assertEqual(self.final_answer(follower, plain), 503)
        with as_root():
            os.rename(self.directory, self.directory + ".away")
            write(self.directory, b"")
        add_rows(primary.path("app.db"))
        self.assertEqual(primary.request("POST", "/v1/backup/barrier")[0], 503)
        self.assertIn(b"has no backup", self.node("alone").request("POST", "/v1/backup/barrier")[1])

    def test_open_reader_through_compaction_retention_and_a_handoff(self):
        nodes = self.elected_pair(["--backup", self.url(), *COMPACTING, *retention("2s")])
        add_rows(nodes[0].path("app.db"), 1)
        self.sync(nodes[0])
        follower = self.follower()
        follower.wait_ready()
        reader = self.enterContext(contextlib.closing(connect(follower.path("app.db"))))
        held = self.enterContext(contextlib.closing(connect(follower.path("app.db"))))
        held.execute("BEGIN")
        self.assertEqual(held.execute("SELECT count(*) FROM t").fetchall(), [(1,)])
        first = self.ranges()[0]["first_txid"]
        rows = 1

        def insert(node):
            nonlocal rows
            execute(node.path("app.db"), "INSERT INTO t VALUES(NULL, randomblob(3000))")
            rows += 1
            settle(node, follower, backup=True)
            self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchall(), [(rows,)])

        insert(nodes[0])
        nodes[0].wait_members(2)
        nodes[1].promote()
        insert(nodes[1])
        follower.suspend()
        missed = self.ranges()[-1]["last_txid"]

        def has_expired():
            nonlocal rows
            execute(nodes[1].path("app.db"), "INSERT INTO t VALUES(NULL, randomblob(3000))")
            rows += 1
            return self.ranges()[0]["first_txid"] > max(first, missed)

        wait_until(has_expired, 60, "retention passes the follower", interval=0.05)
        follower.resume()
        insert(nodes[1])
        self.assertEqual(held.execute("SELECT count(*) FROM t").fetchall(), [(1,)])
        self.assertEqual(reader.execute("PRAGMA integrity_check").fetchall(), [("ok",)])

    def test_row_never_precedes_its_file(self):
        primary = self.backed_up()
        execute(primary.path("app.db"), "PRAGMA journal_mode=wal; CREATE TABLE uploads(name)")
        self.sync(primary)
        follower = self.follower()
        follower.wait_ready()

        def upload():
            for _ in range(300):
                content = os.urandom(20_000)
                write(primary.path(name := hashlib.sha256(content).hexdigest()), content)
                execute(primary.path("app.db"), f"INSERT INTO uploads VALUES('{name}')")

        def has_all():
            with contextlib.closing(connect(follower.path("app.db"))) as db:
                names = [name for name, in db.execute("SELECT name FROM uploads")]
            for name in names[-3:]:
                self.assertEqual(hashlib.sha256(read(follower.path(name)) or b"").hexdigest(), name)
            return len(names) == 300

        writer = threading.Thread(target=upload)
        writer.start()
        self.addCleanup(writer.join)
        wait_until(has_all, 60, follower.log_tail, interval=0.002)

    def test_only_reads_and_resumes_after_a_restart(self):
        key = ["--backup-key-file", os.path.join(self.root, "key")]
        self.sluice("backup", "keygen", key[1])
        primary = self.backed_up(extra=[*FAST, *key])
        add_rows(primary.path("other.db"))
        (moment, old), (_, content) = self.write_history(primary, 2)
        primary.stop()
        before = objects(self.directory)
        follower = self.follower("--databases", "app*", *key)
        follower.wait_ready()
        self.assertEqual((dump(follower.path("app.db")), dump(follower.path(f".history/{moment}/app.db"))), (content, old))
        self.assertFalse(os.path.exists(follower.path("other.db")))
        follower.kill()
        self.assertEqual(objects(self.directory), before)

        primary.start()
        content = self.write_history(primary, 1)[0][1]
        with as_root():  # the follower must not need what it has
            os.truncate(min(glob.glob(f"{self.directory}/app.db/ltx/9/*")), 200)
        follower.start()
        follower.wait_ready()
        self.assertEqual(dump(follower.path("app.db")), content)

    def test_hot_restart_keeps_readers(self):
        primary = self.backed_up()
        self.write_history(primary, 1)
        follower = self.node("follower", extra=["--follow", self.url(), "--follow-interval", "50ms"])
        follower.wait_ready()
        with contextlib.closing(connect(follower.path("app.db"))) as reader:
            for rows in (100, 150, 200):
                add_rows(primary.path("app.db"))
                follower.wait_worker(follower.kill_worker())
                settle(primary, follower, backup=True)
                self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchall(), [(rows,)])

    def test_another_backup_takes_the_place_of_the_followed_one(self):
        clusters = {name: self.node(name, extra=["--backup", f"file://{self.root}/{name}-backup"]) for name in ("old", "new")}
        for name, node in clusters.items():
            write(node.path(name), b"content")
            self.sync(node)
            node.stop()
        with as_root():
            os.rename(self.root + "/old-backup", self.directory)
            follower = self.follower()
            follower.wait_ready()
            follower.suspend()
            os.rename(self.directory, self.root + "/old-backup")
            os.rename(self.root + "/new-backup", self.directory)
            follower.resume()
        wait_until(lambda: os.listdir(follower.path("")) == ["new"], 30, follower.log_tail)

    def test_wrong_url_deletes_nothing(self):
        primary = self.backed_up()
        content = self.write_history(primary, 1)[0][1]
        follower = self.follower()
        follower.wait_ready()
        follower.stop()
        os.mkdir(self.root + "/empty")
        follower.extra[1] = f"file://{self.root}/empty"
        follower.start()
        wait_until(lambda: b"there is no backup at this URL" in follower.get("/v1/ready")[1], 20, follower.log_tail)
        self.assertEqual(dump(follower.path("app.db")), content)

    def test_damaged_database_costs_only_itself_and_local_damage_is_repaired(self):
        primary = self.backed_up()
        add_rows(primary.path("broken.db"))
        content = self.write_history(primary, 1)[0][1]
        primary.stop()
        with as_root():
            os.truncate(min(glob.glob(f"{self.directory}/broken.db/ltx/9/*")), 200)
        follower = self.follower()
        follower.wait_ready()
        self.assertIn("broken.db is not up to date", self.sluice("status", "--url", follower.url)[0])
        follower.stop()
        with as_root(), open(f"{follower.data}/fs/app.db", "r+b") as file:
            file.seek(5000)
            file.write(b"damage")
        follower.start()
        follower.wait_ready()
        self.sluice("db", "check", "--repair", "--url", follower.url, "app.db")
        self.assertEqual(dump(follower.path("app.db")), content)

    def test_refuses_the_data_directory_of_a_member_and_settings_that_write(self):
        primary = self.backed_up()
        self.write_history(primary, 1)
        primary.stop()
        command = ["mount", "--data", primary.data, "--listen", "127.0.0.1:0", "--follow", self.url(), primary.mount]
        self.assertIn("belongs to a node of a cluster", self.sluice(*command, code=2)[1])
        self.assertIn("remove --replica-writes", self.sluice(*command, "--replica-writes", "forward", code=2)[1])

    def test_reports_a_silent_primary_and_a_lost_store(self):
        primary = self.backed_up(extra=["--backup-interval", "10ms"])
        self.write_history(primary, 1)
        follower = self.follower()
        follower.wait_ready()
        with as_root():
            wait_until(lambda: os.path.exists(self.directory + "/.sluice/heartbeat"), 20, "a heartbeat")
        primary.kill()
        wait_until(lambda: "no primary has written" in str(follower.status()["follower"]["problems"]), 30, follower.log_tail, interval=0.1)
        self.assertGreater(int(read(follower.path(".lag"))), 5000)
        self.assertEqual(follower.get("/v1/ready")[0], 200)
        primary.start()
        wait_until(lambda: not follower.status()["follower"]["problems"], 30, follower.log_tail)
        primary.stop()
        with as_root():
            os.rename(self.directory, self.directory + ".away")
        wait_until(lambda: follower.get("/v1/ready")[0] == 503, 60, follower.log_tail, interval=0.1)
        self.assertEqual(count(follower.path("app.db")), 50)
        with as_root():
            os.rename(self.directory + ".away", self.directory)
        follower.wait_ready()


class Staging(BackupCase):
    def test_cluster_starts_from_another_backup_and_then_uses_its_own(self):
        production = self.backed_up("production")
        write(production.path("upload"), b"file")
        content = self.write_history(production, 1)[0][1]
        production.stop()
        before = objects(self.directory)
        nodes = self.elected_pair(["--restore-from", self.url(), "--backup", f"file://{self.root}/staging", *FAST])
        settled_position(*nodes, "app.db")
        self.assertEqual([(dump(node.path("app.db")), read(node.path("upload"))) for node in nodes], [(content, b"file")] * 2)
        changed = add_rows(nodes[1].path("app.db"))
        self.sluice("backup", "verify", "--url", nodes[0].url)
        nodes[0].wait_members(2)
        for node in nodes:
            self.wipe(node)
        again = self.node("again", extra=["--restore-from", self.url(), "--backup", f"file://{self.root}/staging"])
        again.wait_ready()
        self.assertEqual(dump(again.path("app.db")), changed)
        self.assertEqual(objects(self.directory), before)

    def test_node_without_a_backup_restores_once_and_never_starts_empty(self):
        os.mkdir(self.directory)
        staging = self.node("staging", extra=["--restore-from", self.url()], start=False)
        with self.assertRaises(TestFailure):
            staging.start(seconds=0.1)
        wait_until(lambda: b"there is no backup at" in staging.get("/v1/ready")[1], 20, staging.log_tail)
        production = self.node("production", extra=["--backup", f"file://{self.root}/next"])
        self.write_history(production, 1)
        with as_root():
            os.rename(self.root + "/next", self.directory)
        staging.wait_ready()
        changed = add_rows(staging.path("app.db"))
        self.assertEqual(count(staging.path("app.db")), 100)
        staging.stop()
        staging.start()
        self.assertEqual(dump(staging.path("app.db")), changed)

    def test_backup_must_not_be_the_source(self):
        error = self.sluice("mount", "--data", self.root + "/d", "--restore-from", self.url(), "--backup", self.url("x"), self.root + "/m", code=2)[1]
        self.assertIn("give this cluster a backup URL of its own", error)
        os.mkdir(self.directory)
        os.symlink(self.directory, self.root + "/link")
        error = self.sluice("mount", "--data", self.root + "/d", "--restore-from", self.url(), "--backup", f"file://{self.root}/link", self.root + "/m", code=2)[1]
        self.assertIn("give this cluster a backup URL of its own", error)

    def test_backup_without_data_counts_as_none(self):
        production, staging = self.backed_up(), self.node("first", extra=["--backup", f"file://{self.root}/staging"])
        for node in production, staging:
            self.sync(node)
        staging.stop()
        staging = self.node("again", extra=["--restore-from", self.url(), "--backup", f"file://{self.root}/staging"], start=False)
        with self.assertRaises(TestFailure):
            staging.start(seconds=0.1)
        wait_until(lambda: b"there is no backup at" in staging.get("/v1/ready")[1], 20, staging.log_tail)
        content = add_rows(production.path("app.db"))
        staging.wait_ready()
        self.assertEqual(dump(staging.path("app.db")), content)
        self.sync(staging)

    def test_recovery_leaves_out_a_backup_inside_its_own(self):
        production = self.backed_up()
        os.makedirs(production.path("own/.sluice-files/points"))
        add_rows(production.path("own/.sluice-files/points/app.db"))
        self.sync(production)
        staging = self.node("staging", extra=["--backup", self.url("staging")])
        add_rows(staging.path("app.db"))
        self.sync(staging)
        self.wipe(production)
        production.start()
        self.assertEqual(os.listdir(production.path("")), ["own"])
        self.assertEqual(count(production.path("own/.sluice-files/points/app.db")), 50)


class Exclusion(FollowerCase):
    def test_database_that_is_excluded_later_is_reported(self):
        primary = self.backed_up()
        add_rows(primary.path("app.db"))
        write(primary.path("f"), b"file")
        follower = self.follower()
        self.assert_follows(primary, follower)
        primary.stop()
        primary.extra += ["--backup-exclude", "*.db"]
        primary.start()
        self.assertIn("app.db: not backed up", self.sluice("backup", "verify", "--url", primary.url)[0])
        settle(primary, follower, backup=True)
        self.assertFalse(os.path.exists(follower.path("app.db")))
        self.wipe(primary)
        primary.start()
        self.assertIn("app.db is not restored", primary.log_tail())

    def test_excluded_databases_replicate_without_a_backup(self):
        primary = self.backed_up(extra=[*FAST, "--backup-exclude", "previews"])
        replica = self.node("replica", primary)
        os.mkdir(primary.path("previews"))
        contents = [add_rows(primary.path(name), rows) for name, rows in (("previews/a.db", 1), ("previews/b.db", 2), ("c.db", 3))]
        settled_position(primary, replica, "previews/a.db")
        self.sync(primary)
        shell(primary, "mv previews/b.db b.db; mv c.db previews/c.db")
        self.sluice("backup", "verify", "--url", primary.url)
        self.assertIn("--backup-exclude", "".join(self.sluice("backup", "flush", "--url", primary.url, "previews/a.db", code=1)))
        self.assertEqual({one["name"]: one["deleted"] for one in self.ranges("")}, {"b.db": False, "c.db": True})
        self.wipe(primary)
        primary.start()
        self.assertEqual((dump(primary.path("b.db")), os.listdir(primary.path("previews"))), (contents[1], []))
