"""Objects that vanish from a backup, or never reach it, are an error. Nobody gets an older or an empty state instead."""

import contextlib
import glob
import os
import shutil

from backup_case import FAST, NO_COMPACTION, add_rows, dump, now, retention
from backup_trust_test import TrustCase
from cases import as_root, connect, wait_until
from files_test import read, write
from follower_test import FollowerCase


class LossCase(TrustCase, FollowerCase):
    def backed_up(self, name="primary", extra=(*FAST, *NO_COMPACTION), start=True):
        return super().backed_up(name, extra, start)

    @as_root()
    def objects(self, pattern):
        return sorted(glob.glob(f"{self.directory}/{pattern}"))

    @contextlib.contextmanager
    def without(self, *paths):
        """Takes objects or directories out of the backup for a while."""
        aside = {path: f"{self.root}/aside{next(self.outputs)}" for path in paths}
        with as_root():
            for path, place in aside.items():
                os.rename(path, place)
        yield
        with as_root():
            for path, place in aside.items():
                os.rename(place, path)

    def verify_lost_points(self, node):
        """A verification fails until the primary has recorded which restore points are lost."""
        self.assertIn("are lost", self.sluice("backup", "verify", self.url(), code=1)[0])
        self.assertIn("are lost", "".join(self.sluice("backup", "verify", "--url", node.url, code=1)))

    def refused_restore(self, name, *options):
        """Returns the error of a restore that must write nothing."""
        output = self.output()
        error = self.sluice("restore", "-o", output, *options, self.url(name), code=1)[1]
        self.assertFalse(os.path.exists(output))
        return error


class Restore(LossCase):
    def test_missing_or_damaged_upload_fails_every_way_to_its_time(self):
        node = self.backed_up()
        history = self.write_history(node, 4)
        moment, content = history[2]
        upload = self.objects("app.db/ltx/0/*")[-2]
        self.assertEqual(self.restored("app.db", "--timestamp", moment), content)
        with self.without(upload):
            self.assertIn("is missing", self.refused_restore("app.db", "--timestamp", moment))
            self.assertRaisesRegex(OSError, "Input/output", os.stat, node.path(f".history/{moment}/app.db"))
            self.assertIn("is missing", self.sluice("db", "branch", "--url", node.url, "--timestamp", moment, "app.db", "b.db", code=1)[1])
            self.assertEqual(self.restored("app.db", "--timestamp", history[0][0]), history[0][1])
        with as_root(), open(upload, "r+b") as file:
            file.seek(34)  # in the timestamp, so that the upload seems to be from a later century
            file.write(b"\x7f")
        self.assertIn("is corrupt", self.refused_restore("app.db", "--timestamp", moment))

    def test_missing_point_of_files_fails_its_time_but_not_the_databases(self):
        node = self.backed_up()
        content = add_rows(node.path("app.db"))
        moments = []
        for version in (b"1", b"2", b"3"):
            write(node.path("f"), version)
            self.sync(node)
            moments.append(now())
        for point, moment in zip(self.objects(".sluice-files/points/*/*")[-2:], moments[1:]):
            with self.without(point):
                self.assertRaisesRegex(OSError, "Input/output", os.stat, node.path(f".history/{moment}/f"))
                self.assertRaisesRegex(OSError, "Input/output", os.listdir, node.path(f".history/{moment}"))
                self.assertEqual(dump(node.path(f".history/{moment}/app.db")), content)
                self.refused_restore("f", "--timestamp", moment)

    def test_repair_does_not_hide_the_lost_times(self):
        node = self.backed_up()
        for version in (b"1", b"2", b"3"):
            earlier_points = self.objects(".sluice-files/points/*/*")
            write(node.path("f"), version)
            moment = self.write_history(node, 1)[0][0]
        # The very last point may have only modification times.
        lost = [self.objects("app.db/ltx/0/*")[-1], *self.objects(".sluice-files/points/*/*")[len(earlier_points):]]
        with as_root():
            for path in lost:
                os.remove(path)
        write(node.path("f"), b"4")
        content = self.write_history(node, 1)[0][1]
        for name, cause in (("app.db", "is missing"), ("f", "has lost")):
            self.assertIn(cause, self.refused_restore(name, "--timestamp", moment))
        self.assertEqual(self.restored("app.db", "--timestamp", now()), content)
        self.verify_lost_points(node)
        self.sluice("backup", "verify", self.url())

    def test_database_that_was_uploaded_again_is_not_left_out_of_earlier_times(self):
        node = self.backed_up()
        add_rows(node.path("other.db"))
        moment = self.write_history(node, 2)[0][0]
        with as_root():
            shutil.rmtree(self.directory + "/app.db")
        self.sync(node)
        error = self.sluice("restore", "--all", "--timestamp", moment, "-o", self.output(), self.url(), code=1)[1]
        self.assertIn("app.db was not restored", error)

    def test_copy_without_the_hidden_directories_is_named(self):
        node = self.backed_up()
        self.write_history(node, 1)
        node.stop()
        with self.without(self.directory + "/.sluice", self.directory + "/.sluice-files"):
            for command in (["backup", "verify"], ["restore", "--all", "-o", self.output()]):
                self.assertIn("copy those directories too", self.sluice(*command, self.url())[1])

    def test_loss_of_the_last_upload_or_of_a_database_fails(self):
        node = self.backed_up()
        add_rows(node.path("other.db"))
        self.write_history(node, 2)
        node.stop()
        for lost, cause in ((self.objects("app.db/ltx/0/*")[-1], "is missing"), (self.directory + "/app.db", "has lost objects")):
            with self.without(lost):
                self.assertIn(cause, self.refused_restore("app.db", "--if-replica-exists"))
                self.assertIn(cause, self.sluice("restore", "--all", "-o", self.output(), self.url(), code=1)[1])
                self.assertIn(cause, self.sluice("backup", "verify", self.url(), code=1)[0])
                self.assertIn(cause, self.sluice("backup", "list", self.url(), code=1)[1])


class Recovery(LossCase):
    def leave_later_uploads(self, node, *stores):
        """Stops `node` as if it had died between a commit's upload to app.db and its restore point."""
        node.stop()
        with as_root():
            for store in stores:
                shutil.copytree(f"{store}/.sluice", f"{store}.earlier")
        node.start()
        add_rows(node.path("app.db"))
        node.stop()
        with as_root():
            for store in stores:
                shutil.rmtree(f"{store}/.sluice/history")
                os.rename(f"{store}.earlier/history", f"{store}/.sluice/history")

    def test_last_point_shows_a_loss_that_the_heartbeat_is_too_old_for(self):
        node = self.backed_up()
        self.write_history(node, 1)
        heartbeat = self.directory + "/.sluice/heartbeat"
        with as_root():
            earlier = read(heartbeat)
        self.write_history(node, 1)
        node.stop()
        with as_root():
            write(heartbeat, earlier)
            os.remove(self.objects("app.db/ltx/0/*")[-1])
        self.assertIn("is missing", self.refused_restore("app.db"))
        self.assertIn("is missing", self.sluice("restore", "--all", "-o", self.output(), self.url(), code=1)[1])
        self.assert_waits("is missing", "--backup", self.url())

    def test_later_uploads_of_one_database_let_the_others_be_deferred(self):
        node = self.backed_up()
        content = add_rows(node.path("app.db"))
        for number in range(64):
            shutil.copyfile(node.path("app.db"), node.path(f"{number}.db"))
        self.leave_later_uploads(node, self.directory)
        self.wipe(node)
        node.start()
        self.assertEqual([dump(node.path(name)) for name in ("app.db", "63.db")], [content] * 2)
        wait_until(lambda: "every database has been restored" in node.log_tail(100), 30, "the deferred ones have followed")

    def test_other_store_replaces_one_whose_last_point_is_damaged(self):
        second = self.root + "/second"
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION, "--backup", f"file://{second}"])
        add_rows(node.path("app.db"))
        contents = {name: add_rows(node.path(name)) for name in ("a.db", "b.db")}
        self.leave_later_uploads(node, self.directory, second)
        self.wipe(node)
        with as_root():
            for damaged in f"{self.directory}/a.db", f"{second}/b.db":
                for path in glob.glob(damaged + "/ltx/*/*"):
                    os.truncate(path, 200)
        node.start()
        self.assertEqual({name: dump(node.path(name)) for name in contents}, contents)

    def test_node_does_not_start_empty_on_a_backup_whose_data_has_vanished(self):
        node = self.backed_up()
        write(node.path("f"), b"content")
        content = self.write_history(node, 1)[0][1]
        self.wipe(node)
        database, files = self.directory + "/app.db", self.directory + "/.sluice-files"
        for lost in ([database, files], [database], [files]):
            with self.without(*lost):
                self.assert_waits("has lost objects", "--backup", self.url())
        with self.without(files):
            with as_root():
                os.remove(self.directory + "/.sluice/heartbeat")  # the remedy that the error names
            node.start()
            self.assertEqual((dump(node.path("app.db")), read(node.path("f"))), (content, None))
            node.kill()
            node.detach_dead()
            with as_root():
                shutil.rmtree(files, ignore_errors=True)

    def test_deleted_database_is_not_missed_after_its_retention(self):
        node = self.backed_up(extra=[*FAST, *retention("1s")])
        for name in ("app.db", "deleted.db"):
            add_rows(node.path(name))
        self.sync(node)
        os.remove(node.path("deleted.db"))
        wait_until(lambda: not self.objects("deleted.db/ltx/*/*"), 60, "the objects have expired", interval=0.1)
        self.wipe(node)
        node.start()
        self.sluice("backup", "verify", "--url", node.url)

    def test_other_store_replaces_one_with_a_damaged_version_or_a_lost_upload(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION, "--backup", f"file://{self.root}/second"])
        for damage in (lambda path: write_at(path, 80, b"\x09"), os.remove):
            content = self.write_history(node, 2)[-1][1]
            self.wipe(node)
            with as_root():
                damage(self.objects("app.db/ltx/0/*")[-1])
            node.start()
            self.assertEqual(dump(node.path("app.db")), content)
        self.sync(node)
        self.assertEqual(self.restored(), content)

    def test_interrupted_start_from_another_backup_is_repeated_or_refused(self):
        production = self.backed_up()
        contents = {name: add_rows(production.path(name)) for name in ("a.db", "b.db")}
        production.stop()
        own = self.root + "/staging"
        flags = ["--restore-from", self.url(), "--backup", f"file://{own}", *FAST]

        def start_and_interrupt(*blocked):
            """A directory in the place of a database's first object fails its uploads."""
            with as_root():
                os.makedirs(own, exist_ok=True)
                for name in blocked:
                    os.makedirs(f"{own}/{name}/ltx/9/0000000000000001-0000000000000001.ltx/blocked")
            staging = self.node(f"staging{next(self.outputs)}", extra=flags)
            self.assertEqual({name: dump(staging.path(name)) for name in contents}, contents)
            self.sync(staging, code=1)
            self.wipe(staging)
            with as_root():
                for name in blocked:
                    shutil.rmtree(f"{own}/{name}")

        start_and_interrupt("a.db", "b.db")
        start_and_interrupt("b.db")
        self.assert_waits("lacks b.db, because the first start with --restore-from was interrupted", *flags)


def write_at(path, offset, content):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(content)


class Follower(LossCase):
    def test_keeps_its_copies_and_reports_the_loss(self):
        primary = self.backed_up()
        history, earlier = self.directory + "/.sluice/history", self.root + "/earlier"
        self.write_history(primary, 1)
        primary.stop()
        with as_root():
            shutil.copytree(history, earlier)
        primary.start()
        write(primary.path("f"), b"new")
        content = self.write_history(primary, 1)[0][1]
        primary.stop()
        follower = self.follower()
        follower.wait_ready()
        with as_root():
            shutil.rmtree(history)
        for cause in "no restore point", "has lost its restore point":
            follower.stop()
            if "lost" in cause:
                with as_root():
                    os.rename(earlier, history)
            follower.start()
            wait_until(lambda cause=cause: cause.encode() in follower.get("/v1/ready")[1], 30, follower.log_tail)
            self.assertEqual((dump(follower.path("app.db")), read(follower.path("f"))), (content, b"new"))


class Success(LossCase):
    def test_sync_and_verify_fail_while_a_database_is_not_replicated(self):
        node = self.backed_up()
        add_rows(node.path("app.db"), journal_mode="delete")
        add_rows(node.path("other.db"))
        self.sync(node)  # an upload that is still due would wait a minute for the lock below
        with contextlib.closing(connect(node.path("app.db"))) as db:
            db.executescript("PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=MEMORY; PRAGMA synchronous=OFF; DELETE FROM t")
            for arguments in (["flush"], ["verify"], ["flush", "app.db"], ["verify", "app.db"]):
                output = self.sluice("backup", *arguments, "--url", node.url, code=1)[0]
                self.assertIn("app.db: FAILED: the backup lacks its current content", output)
            self.sluice("backup", "flush", "--url", node.url, "other.db")
        self.sluice("backup", "verify", "--url", node.url)
        self.assertEqual(self.restored(), dump(node.path("app.db")))

    def test_sync_uploads_a_lost_pack_again(self):
        node = self.backed_up()
        write(node.path("f"), b"content" * 50_000)
        self.sync(node)
        with as_root():
            shutil.rmtree(self.directory + "/.sluice-files/packs")
        self.sync(node)
        self.verify_lost_points(node)
        self.sluice("backup", "verify", self.url())

    def test_refused_node_leaves_no_record_in_a_backup_without_one(self):
        owner = self.backed_up()
        self.write_history(owner, 1)
        owner.stop()
        other = self.node("other")
        write(other.path("f"), b"content")
        add_rows(other.path("app.db"), 3)
        other.stop()
        other.extra += ["--backup", self.url(), *FAST]
        with as_root():
            os.remove(self.directory + "/.sluice/heartbeat")  # as in a backup of Litestream
        other.start()
        self.assertIn("has other data", self.sluice("backup", "flush", "--url", other.url, code=1)[1])
        self.assertEqual(self.objects(".sluice/heartbeat"), [])
        other.stop(status=1)

    def test_verify_of_an_empty_node_fails(self):
        node = self.backed_up()
        self.assertIn("nothing to verify", self.sluice("backup", "verify", "--url", node.url, code=1)[1])

    def test_replica_reports_a_wrong_key(self):
        keys = [f"{self.root}/{name}.key" for name in ("right", "wrong")]
        for key in keys:
            self.sluice("backup", "keygen", key)
        flags = ["--backup", self.url(), "--backup-interval", "5ms", "--backup-key-file"]
        primary = self.node("primary", extra=[*flags, keys[0]])
        right, wrong = (self.node(name, primary, [*flags, key]) for name, key in zip(("right", "wrong"), keys))
        self.write_history(primary, 1)  # only now does the backup record its key
        problem = b"could not continue the backup"
        wait_until(lambda: problem in wrong.get("/v1/cluster")[1], 30, wrong.log_tail)
        self.assertNotIn("encrypted with the key", right.log_tail(10_000))
