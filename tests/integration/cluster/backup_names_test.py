"""The names of databases, folders and stores stay what they are on their way through a backup."""

import os
import re
from pathlib import Path

from backup_case import COMPACTING, FAST, BackupCase, add_rows, dump, execute, retention
from backup_clouds_test import CloudCase
from backup_s3_test import S3Case
from cases import ROOT, wait_until
from object_stores import BUCKET, Azurite, FakeGcs, Garage, Rclone, SeaweedFs

# A key's escapes depend on the whole name, so the first two databases do not share their directory in the store.
NAMES = ["ü/plain.db", os.fsdecode(b"\xc3\xbc/\xff.db"), "a +%2B&<\r\n\x01.db", "dot./\u0081\ue000.db", "%u0081%5C"]
NOT_IN_XML = ["tenant\uffff.db", "\ufffe/a.db"]
NOT_IN_S3 = ["back\\slash.db"]


class EveryName:
    user = ROOT
    names = (*NAMES, *NOT_IN_XML)

    def test_names_survive_an_undo_a_restore_and_a_recovery(self):
        node = self.backed_up()
        contents = {}
        for name in self.names:
            os.makedirs(os.path.dirname(node.path(name)), exist_ok=True)
            contents[name] = add_rows(node.path(name), 1)
        self.sluice("backup", "point", "add", "--url", node.url, "before")
        for name in self.names:
            execute(node.path(name), "DELETE FROM t")
        self.sluice("undo", "--url", node.url, "before")
        self.assertEqual({name: dump(node.path(name)) for name in self.names}, contents)
        self.sync(node)
        self.wipe(node)
        copy = self.output()
        self.sluice("restore", "--all", "-o", copy, self.url())
        self.assertEqual({name: dump(f"{copy}/{name}") for name in self.names}, contents)
        node.start()
        node.wait_ready()
        self.assertEqual({name: dump(node.path(name)) for name in self.names}, contents)


class InDirectory(EveryName, BackupCase):
    names = (*NAMES, *NOT_IN_XML, *NOT_IN_S3)

    def test_listing_finds_databases_below_a_former_one(self):
        node = self.backed_up()
        add_rows(node.path("a"), 1)
        self.sync(node)
        for path in Path(node.mount).glob("a*"):
            path.unlink()
        os.makedirs(node.path("a/ltx"))
        os.makedirs(node.path("a/0001"))
        names = ["a/0001/b", "a/ltx/c"]
        for name in names:
            add_rows(node.path(name), 1)
        node.stop()
        os.unlink(f"{self.directory}/.sluice/heartbeat")  # it has the names too
        self.assertEqual(sorted({one["name"] for one in self.ranges("")}), ["a", *names])


class InMinio(EveryName, S3Case):
    def test_objects_expire_although_xml_cannot_name_them(self):
        node = self.backed_up(extra=[*COMPACTING, *retention("3s")])
        self.write_history(node, 1, NOT_IN_XML[0])

        def snapshots():
            listing = self.server.request("GET", "?encoding-type=url&list-type=2&prefix=prod%2Ftenant%EF%BF%BF.db%2F0009%2F")
            return set(re.findall(rb"<Key>([^<]+)", listing))

        first = snapshots()
        self.assertEqual(len(first), 1)

        def first_snapshot_has_gone():
            add_rows(node.path(NOT_IN_XML[0]), 1)
            return not first & snapshots()

        wait_until(first_snapshot_has_gone, 60, "the first snapshot expires", interval=0.1)

    def test_pasted_url_is_refused_and_its_folder_stays_reachable(self):
        mount = ["mount", "--data", self.root + "/data", self.root + "/mount", "--backup"]
        for url, cause in (f"{self.url()}/{BUCKET}", "name of the bucket"), (f"s3://{BUCKET}/a ", "%20"), (f"s3://{BUCKET}/a\r", "%0D"):
            self.assertIn(cause, self.sluice(*mount, url, code=2)[1])
        self.assertIn("ends with the bucket", self.sluice("backup", "list", f"{self.url()}%2F{BUCKET}", code=1)[1])
        node = self.node("primary", extra=["--backup", self.server.url("a%20"), *FAST])
        self.write_history(node, 1)
        self.assertIsNotNone(self.server.request("GET", "/a%20/.sluice/heartbeat"))

    def test_stores_with_the_same_bucket_and_folder_have_their_own_metrics(self):
        node = self.backed_up(extra=[*FAST, "--backup", self.server.url("prod", 1), "--backup", f"file://{self.directory}"], start=False)
        extra, node.extra = node.extra, []
        node.start()
        add_rows(node.path("app.db"))  # an empty node would wait for all stores
        node.stop()
        node.extra = [*extra, "--set", "backup.stop-timeout=0s"]
        node.start()

        def failing():
            samples = re.findall(r"^sluice_backup_failing{(.*)} (.*)", node.get("/metrics")[1].decode(), re.MULTILINE)
            return {labels: value != "0" for labels, value in samples}

        url = f'url="s3://{BUCKET}/prod"'
        expected = {url + ',store="1"': False, url + ',store="2"': True, f'url="file://{self.directory}"': False}
        wait_until(lambda: failing() == expected, 30, failing)
        node.kill()


class OtherGarage(EveryName, CloudCase):
    server_class = Garage


class OtherGcs(EveryName, CloudCase):
    server_class = FakeGcs
    names = InDirectory.names


class OtherAzure(EveryName, CloudCase):
    server_class = Azurite
    names = (*NAMES, *NOT_IN_S3)


class OtherRclone(EveryName, S3Case):
    server_class = Rclone


class OtherSeaweed(EveryName, S3Case):
    server_class = SeaweedFs
