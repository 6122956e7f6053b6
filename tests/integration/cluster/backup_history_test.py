"""The history of a backup: its retention, named points, large uploads, and what keeps it safe."""

import json
import os
import re
import subprocess
from pathlib import Path

from backup_case import FAST, NO_COMPACTION, BackupCase, add_rows, dump, execute, now
from backup_s3_test import S3Case
from cases import as_root, wait_until
from object_stores import BUCKET, Garage, Rclone, program

GUIDES = Path(__file__).resolve().parents[3] / "docs/guides"


class HistoryCase(BackupCase):
    def save(self, node, text):
        """Changes a database and a file. Returns both as restored_all() does."""
        Path(node.path("notes.txt")).write_text(text, encoding="ascii")
        return add_rows(node.path("app.db")), text

    @as_root()
    def restored_all(self, *options, url=None):
        directory = self.output()
        self.sluice("restore", "--all", "-o", directory, *options, url or self.url())
        return dump(f"{directory}/app.db"), Path(directory, "notes.txt").read_text(encoding="ascii")

    def point(self, node, *arguments, **options):
        return "".join(self.sluice("backup", "point", *arguments, "--url", node.url, **options))

    def listing(self):
        return self.sluice("backup", "list", self.url())[0]

    def warnings(self, node):
        return self.sluice("status", "--url", node.url)[0]

    @as_root()
    def objects(self, pattern="**/*"):
        """The size of each object, by its path."""
        return {path: path.stat().st_size for path in Path(self.directory).glob(pattern) if path.is_file()}


class Points(HistoryCase):
    def test_flush_of_one_database_reaches_a_new_server(self):
        node = self.backed_up(extra=["--backup-interval", "1h"])
        self.save(node, "one")
        self.sync(node)
        content, _ = self.save(node, "two")
        self.sluice("backup", "flush", "--url", node.url, "app.db")
        self.wipe(node)
        node.start()
        self.assertEqual(dump(node.path("app.db")), content)
        self.assertNotIn("later-commits", self.listing())

    def test_database_that_cannot_be_uploaded_delays_no_point(self):
        os.makedirs(f"{self.directory}/refused.db/ltx/9/0000000000000001-0000000000000001.ltx/obstacle")
        node = self.backed_up(extra=["--backup-interval", "1h"])
        self.save(node, "one")
        for _ in range(4):
            add_rows(node.path("refused.db"))
            self.sync(node, code=1)
        add_rows(node.path("refused.db"))
        content, _ = self.save(node, "two")
        self.sluice("backup", "flush", "--url", node.url, "app.db")
        out, error = self.sluice("restore", "--all", "-o", directory := self.output(), self.url(), code=1)
        self.assertIn("refused.db was not restored", error)
        self.assertIn("using the restore point", out)
        self.assertEqual(dump(f"{directory}/app.db"), content)

    def test_confirmed_commits_count_at_once_after_a_change_to_sync_backup(self):
        node = self.backed_up()
        self.save(node, "one")
        node.stop()
        node.extra[-1:] = ["1h", "--sync", "backup"]
        node.start()
        for text in "two", "three":
            saved = self.save(node, text)
        self.wipe(node)
        self.assertEqual(self.restored_all(), saved)
        node.start()
        self.assertEqual(dump(node.path("app.db")), saved[0])

    def test_named_point_copies_nothing_and_is_a_directory(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        Path(node.path("photo")).write_bytes(os.urandom(2_000_000))
        named = self.save(node, "one")
        self.sync(node)
        before = self.objects()
        self.point(node, "add", "release")
        self.assertLess(sum(size for path, size in self.objects().items() if path not in before), 10_000)
        self.save(node, "two")
        self.sync(node)
        self.assertEqual(self.restored_all("--point", "release"), named)
        self.assertEqual(os.listdir(node.path(".history")), ["release"])
        self.assertEqual(Path(node.path(".history/release/notes.txt")).read_text(encoding="ascii"), "one")
        self.point(node, "remove", "release")
        self.assertNotIn("release", self.listing())

    def test_replacement_adopts_the_retention_and_only_a_confirmation_shortens_it(self):
        node = self.backed_up(extra=[*FAST, "--set", "backup.keep-monthly=24"])
        self.save(node, "one")
        self.sync(node)
        self.wipe(node)
        node.extra[-1] = "backup.keep-daily=2"
        node.start()
        node.wait_ready()
        self.save(node, "two")
        self.sync(node)
        stored = "--keep-daily 30 --keep-weekly 13 --keep-monthly 24"
        self.assertIn(stored, self.listing())
        self.assertIn("keeps more than this node's settings", self.warnings(node))
        self.assertIn("nothing was changed", self.point(node, "remove", "--expired", code=1))
        self.assertIn(stored, self.listing())
        self.point(node, "remove", "--expired", "--yes")
        self.assertIn("--keep-daily 2 --keep-weekly 13 --keep-monthly 24", self.listing())

    def test_verification_names_a_lost_point(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        self.save(node, "x" * 5000)
        Path(node.path("photo")).write_bytes(os.urandom(2_000_000))
        self.point(node, "add", "release")
        os.remove(node.path("photo"))
        latest = self.save(node, "two")
        self.sync(node)
        with as_root():
            packs = self.objects("**/packs/*")
            max(packs, key=packs.get).unlink()
        self.assertIn("release", "".join(self.sluice("backup", "verify", "--url", node.url, code=1)))
        self.assertRegex(self.warnings(node), r"(?s)WARNING.*lost, including release.*release +\S+ +LOST")
        self.sluice("restore", "--all", "--point", "release", "-o", self.output(), self.url(), code=1)
        self.sync(node)
        self.assertEqual(self.restored_all(), latest)
        self.assertRegex(self.sluice("backup", "verify", "--url", node.url)[1], "lacks restore points.*release")

    def test_loss_of_the_newest_list_is_reported(self):
        node = self.backed_up()
        self.save(node, "one")
        self.point(node, "add", "release")
        node.stop()
        with as_root():
            max(path for path in self.objects(".sluice/history/*") if not path.name.endswith("recent")).write_bytes(b"damaged")
        self.assertIn("may be lost", self.sluice("backup", "verify", self.url(), code=1)[0])
        node.start()
        self.sync(node)
        self.assertIn("may be lost", self.warnings(node))

    def test_directory_refuses_the_options_of_a_bucket(self):
        self.assertIn("has no options", self.sluice("backup", "list", self.url() + "?limit-upload=500", code=1)[1])


class LargeUpload(HistoryCase, S3Case):
    def test_commits_do_not_wait_for_a_large_upload(self):
        node = self.node("primary", extra=["--backup", self.url() + "&limit-upload=100", *FAST])
        complete = self.save(node, "one")
        self.sync(node)
        Path(node.path("photo")).write_bytes(os.urandom(30_000_000))  # five minutes at that rate
        newest = add_rows(node.path("app.db"))
        self.wait_restorable(newest, node)
        self.assertGreater(self.backup_status(node)["bytes_left"], 0)
        directory = self.output()
        self.assertIn("has newer commits", "".join(self.sluice("restore", "--all", "-o", directory, self.url())))
        self.assertEqual(dump(f"{directory}/app.db"), complete[0])

        node.kill()
        node.detach_dead()
        node.extra[1] = self.url()
        node.start()
        self.sync(node)
        self.assertEqual(self.restored_all(), (newest, "one"))

    def test_replacement_takes_the_last_point_and_keeps_the_later_commits(self):
        node = self.node("primary", extra=["--backup", self.url() + "&limit-upload=100", *FAST])
        complete = self.save(node, "one")
        self.sync(node)
        Path(node.path("photo")).write_bytes(os.urandom(30_000_000))
        newest = add_rows(node.path("app.db"))
        self.wait_restorable(newest, node)
        self.wipe(node)
        node.extra[1] = self.url()
        for _ in range(2):
            node.start()
            self.assertEqual(dump(node.path("app.db")), complete[0])
            self.sync(node)
            self.assertEqual(self.restored_all(), complete)
            self.assertIn("lost in a failover or a recovery", self.sluice("status", "--url", node.url)[0])
            (kept,) = set(re.findall(r"later-commits-\d+", self.sluice("backup", "list", self.url())[0]))
            self.assertEqual(self.restored("app.db", "--point", kept), newest)
            self.wipe(node)

    def wait_restorable(self, content, node):
        wait_until(lambda: self.restored() == content, 60, node.log_tail, interval=0.2)

    def test_restore_does_not_mix_a_database_that_is_behind_with_newer_files(self):
        proxy = self.proxy()
        node = self.node("primary", extra=["--backup", self.url(), *FAST])
        complete = self.save(node, "one")
        self.sync(node)
        proxy.ignore_all = rb"(POST|PUT) \S*/app.db/"  # so the database's upload hangs
        execute(node.path("app.db"), "CREATE TABLE large AS SELECT randomblob(20000000)")
        wait_until(lambda: proxy.turned_away, 60, node.log_tail)
        Path(node.path("notes.txt")).write_text("two", encoding="ascii")

        @as_root()
        def latest_notes():
            self.sluice("restore", "-o", output := self.output(), self.url("notes.txt"))
            return Path(output).read_text(encoding="ascii")
        wait_until(lambda: latest_notes() == "two", 60, node.log_tail, interval=0.2)
        self.assertEqual(self.restored_all(), complete)


class RealStores(HistoryCase, S3Case):
    server_class = Rclone

    def test_every_state_comes_back(self):
        os.environ.update(getattr(self.server, "credentials", {}))
        node = self.backed_up()
        photo = os.urandom(20_000_000)
        Path(node.path("photo")).write_bytes(photo)
        named = self.save(node, "one")
        self.point(node, "add", "release")
        latest = self.save(node, "two")
        self.sync(node)
        self.sluice("backup", "verify", "--url", node.url)
        self.assertEqual(self.restored_all("--point", "release"), named)
        self.wipe(node)
        node.start()
        node.wait_ready()
        self.assertEqual(dump(node.path("app.db")), latest[0])
        self.assertTrue(Path(node.path("photo")).read_bytes() == photo)


class RealGarage(RealStores):
    server_class = Garage


class RealVersionedBucket(HistoryCase, S3Case):
    @as_root()
    def mc(self, *arguments):
        hosts = {f"MC_HOST_{alias}": self.server.endpoint.replace("//", f"//{key}@")
                 for alias, key in (("admin", "testkey:testsecret"), ("server", "server:serversecret"))}
        return subprocess.run([program("minio-client", "mc"), "--config-dir", f"{self.root}/mc", *arguments], env={**os.environ, **hosts},
                              capture_output=True, timeout=60, check=False).returncode

    def doctor(self):
        return self.sluice("doctor", "--data", f"{self.root}/other-data", "--backup", self.url(), f"{self.root}/other")[0]

    def test_backup_survives_a_wipe_with_the_key_of_the_guide(self):
        self.assertIn("could destroy it", self.doctor())
        self.assertEqual(self.mc("version", "enable", f"admin/{BUCKET}"), 0)
        self.assertIn("could destroy it", self.doctor())
        policy = re.search(r"```json(.*?)```", (GUIDES / "backup-security.md").read_text(encoding="utf-8"), re.S)[1]
        policy_file = self.file("policy.json", json.dumps(json.loads(policy.replace("my-bucket", BUCKET))))
        for arguments in (["policy", "create", "admin", "sluice", policy_file], ["user", "add", "admin", "server", "serversecret"],
                          ["policy", "attach", "admin", "sluice", "--user", "server"]):
            self.assertEqual(self.mc("admin", *arguments), 0, arguments)
        os.environ.update(AWS_ACCESS_KEY_ID="server", AWS_SECRET_ACCESS_KEY="serversecret")
        self.assertIn("can neither delete former versions", self.doctor())

        node = self.backed_up()
        state = self.save(node, "one")
        self.sync(node)
        node.stop()
        before_attack = now()
        self.assertNotEqual(self.mc("rm", "--recursive", "--force", "--versions", f"server/{BUCKET}"), 0)
        self.assertEqual(self.mc("rm", "--recursive", "--force", f"server/{BUCKET}"), 0)
        self.sluice("restore", "--all", "-o", self.output(), self.url(), code=1)

        rescued = f"{self.root}/rescued"
        with as_root():
            subprocess.run([program("rclone", "rclone"), "copy", "--s3-version-at", before_attack, "--exclude", "/.sluice/election/**",
                            "--s3-provider", "Minio", "--s3-endpoint", self.server.endpoint, "--s3-access-key-id", "testkey",
                            "--s3-secret-access-key", "testsecret", f":s3:{BUCKET}/prod", rescued], check=True, capture_output=True, timeout=60)
        self.sluice("backup", "verify", f"file://{rescued}")
        self.assertEqual(self.restored_all(url=f"file://{rescued}"), state)
