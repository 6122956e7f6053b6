"""Every backup has one owner (I25)."""

import concurrent.futures
import os
import pathlib
import shutil
import sqlite3

from backup_case import FAST, BackupCase, add_rows, dump, execute
from cases import ROOT, as_root


class Owner(BackupCase):
    user = ROOT

    def production(self):
        node = self.backed_up("old")
        content = add_rows(node.path("app.db"))
        self.sync(node)
        return node, content

    def assert_refuses_writes(self, node, cause, error="readonly"):
        self.assertEqual(node.get("/v1/ready")[0], 503)
        self.assertRegex(node.status()["overlap"], f"accepts no writes, because .*{cause}.*empty data directory.*sluice repair backup")
        with self.assertRaisesRegex(sqlite3.OperationalError, error):
            execute(node.path("app.db"), "DELETE FROM t")

    def test_new_server_waits_while_the_owner_runs(self):
        old, _ = self.production()
        new = self.backed_up("new", start=False)

        def go_on_and_stop():
            try:
                new.await_refusal("is running, and owns the backup")
                self.assertNotIn("no backup", self.sluice("status", "--url", new.url)[0])
                return add_rows(old.path("app.db"))
            finally:
                old.stop()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            stopped = pool.submit(go_on_and_stop)
            new.start()
        content = stopped.result()
        self.assertEqual(dump(new.path("app.db")), content)

    def test_replaced_server_stops_its_writes_and_remembers_that(self):
        old, _ = self.production()
        with old.frozen():
            new = self.backed_up("new")
            content = add_rows(new.path("app.db"))
            self.sync(new)
        old.await_refusal("accepts no writes")
        self.assert_refuses_writes(old, "owns the backup")
        self.assertIn("is running", self.sluice("repair", "backup", "--url", old.url, code=1)[1])
        self.sluice("upgrade", "--url", old.url)
        self.assert_refuses_writes(old, "owns the backup")
        old.stop(status=1)
        new.stop()
        self.assertEqual(self.restored(), content)

        os.rename(self.directory, self.directory + ".away")
        pathlib.Path(self.directory).touch()  # the store cannot answer
        old.start()
        self.assert_refuses_writes(old, "owns the backup")
        old.stop(status=1)
        old.extra[1] = self.url()[:-1] + "-new"
        old.start()
        add_rows(old.path("app.db"))
        self.sync(old)

    def test_replaced_cluster_stops_its_writes_until_it_takes_the_backup_back(self):
        # The lease outlasts the freeze, because its supervisor would otherwise kill the frozen primary.
        members = self.elected_pair(["--backup", self.url(), *FAST, "--sync", "backup", "--write-wait", "10ms"], ttl="20s")
        content = add_rows(members[0].path("app.db"))
        self.sync(members[0])
        with members[1].frozen(), members[0].frozen():
            new = self.backed_up("new")
            add_rows(new.path("app.db"))
            add_rows(new.path("other.db"))
            self.sync(new)
        for member in members:
            member.await_refusal("accepts no writes")
        self.sluice("upgrade", "--url", members[0].url)
        for member in members:
            self.assert_refuses_writes(member, "owns the backup", "locked")  # a member's writer waits for a primary
        self.assertIn("is running", self.sluice("repair", "backup", "--url", members[1].url, code=1)[1])
        new.stop()
        self.sluice("repair", "backup", "--url", members[1].url)
        self.assertEqual(self.restored(), content)
        for member in members:
            member.wait_ready()
            self.assertFalse(os.path.exists(member.path("other.db")))
        members[0].promote()
        content = add_rows(members[0].path("app.db"))
        self.sync(members[0])
        self.assertEqual(self.restored(), content)

    def test_owner_of_a_second_store_stops_the_writes_too(self):
        old = self.node("old", extra=["--backup", f"file://{self.root}/first", "--backup", self.url(), *FAST])
        add_rows(old.path("app.db"))
        self.sync(old)
        old.stop()
        new = self.backed_up("new")
        add_rows(new.path("app.db"))
        self.sync(new)
        new.stop()
        old.start()
        self.assert_refuses_writes(old, "owns the backup")
        self.sluice("repair", "backup", "--url", old.url)
        content = add_rows(old.path("app.db"))
        self.sync(old)
        self.assertEqual(self.restored(), content)

    def test_store_that_has_missed_the_replacement_stops_no_writes(self):
        second = ["--backup", f"file://{self.root}/second"]
        old = self.backed_up("old", start=False)
        old.extra += second
        old.start()
        add_rows(old.path("app.db"))
        self.sync(old)
        old.stop()
        new = self.backed_up("new")
        add_rows(new.path("app.db"))
        new.stop()
        new.extra += second
        new.start()
        self.assertIn("sluice repair backup", self.sluice("backup", "flush", "--url", new.url, code=1)[0])
        content = add_rows(new.path("app.db"))
        self.assertEqual(new.get("/v1/ready")[0], 200)
        self.sluice("repair", "backup", "--url", new.url)
        self.sluice("restore", "-o", f"{self.root}/second.db", f"{second[1]}/app.db")
        self.assertEqual(dump(f"{self.root}/second.db"), content)

    def test_trial_that_has_written_nothing_gives_the_backup_back(self):
        old, _ = self.production()
        old.stop()
        self.backed_up("trial").stop()
        old.start()
        content = add_rows(old.path("app.db"))
        self.sync(old)
        self.assertEqual(self.restored(), content)

    def test_copy_of_the_data_directory_leaves_the_running_original_alone(self):
        old, _ = self.production()
        old.stop()
        copy = self.backed_up("copy", start=False)
        shutil.copytree(old.data, copy.data, dirs_exist_ok=True)
        old.start()
        self.sync(old)
        copy.extra[1] = self.url("unreachable/below/a/file").replace(self.directory, old.log_path)
        copy.start()  # from now on, it no longer looks like a copy
        copy.kill()
        copy.extra[1] = self.url()
        for _ in range(2):
            copy.start()
            self.assert_refuses_writes(copy, "is running")
            copy.stop(status=1)
        content = add_rows(old.path("app.db"))
        self.sync(old)
        self.assertEqual(self.restored(), content)

    def test_replica_that_is_promoted_by_hand_needs_the_end_of_its_primary(self):
        old, content = self.production()
        replica = self.node("replica", old, old.extra)
        replica.wait_ready()
        replica.stop()
        replica.primary_url = None
        replica.start()
        self.assert_refuses_writes(replica, "is running")
        replica.stop(status=1)
        old.kill()
        replica.start()
        self.assertEqual(dump(replica.path("app.db")), content)
        content = add_rows(replica.path("app.db"))
        self.sync(replica)
        self.assertEqual(self.restored(), content)

    def test_server_on_an_older_disk_confirms_nothing_until_it_is_told_to(self):
        for change in lambda node: add_rows(node.path("app.db")), lambda node: pathlib.Path(node.path("file")).write_bytes(b"newer"):
            node = self.backed_up(f"node{next(self.outputs)}")
            content = add_rows(node.path("app.db"))
            node.stop()
            shutil.copytree(node.data, node.data + ".snapshot")
            node.start()
            change(node)
            node.stop()
            with as_root():
                shutil.rmtree(node.data)
                os.rename(node.data + ".snapshot", node.data)
            node.start()
            self.assert_refuses_writes(node, "that this node lacks")
            self.assertEqual(dump(node.path("app.db")), content)
            self.sluice("repair", "backup", "--url", node.url)
            self.assertEqual(self.restored(), content)
            content = add_rows(node.path("app.db"))
            node.stop()
            self.assertEqual(self.restored(), content)

    def test_server_that_finds_a_newer_state_after_its_start_steps_down(self):
        old, _ = self.production()
        old.stop()
        new = self.backed_up("new")
        content = add_rows(new.path("app.db"))
        new.stop()
        os.rename(self.directory, self.directory + ".away")
        pathlib.Path(self.directory).touch()
        old.start()
        add_rows(old.path("only here.db"))
        os.unlink(self.directory)
        os.rename(self.directory + ".away", self.directory)
        old.await_refusal("accepts no writes")
        self.assert_refuses_writes(old, "which has other data")
        self.assertEqual(self.restored(), content)
        self.assertFalse(os.path.exists(f"{self.directory}/only here.db"))
        old.stop(status=1)
