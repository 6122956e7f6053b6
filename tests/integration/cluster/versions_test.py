"""The restore point before an update, and the application's settings (decision 0057)."""

import json
import os
import urllib.parse
from datetime import datetime, timezone
from pathlib import Path

from backup_case import FAST, BackupCase, add_rows, dump
from cases import ROOT, wait_until


def start_version(node, version):
    """Does what the hook of a service does before a start."""
    record = urllib.parse.quote(f"before\napp.service\tapp={version}\tapp={version}\tdpkg\n")
    status, body = node.request("POST", "/v1/application/version?record=" + record)
    assert status == 200, body


class Versions(BackupCase):
    user = ROOT

    def updates(self, node):
        return json.loads(node.get("/v1/cluster")[1])["backups"][0].get("updates", [])

    def test_point_is_exact_although_the_bucket_is_down(self):
        node = self.backed_up()
        start_version(node, 1)
        add_rows(node.path("app.db"))
        self.sync(node)
        start_version(node, 1)
        os.rename(self.directory, self.directory + ".away")
        Path(self.directory).touch()
        before = add_rows(node.path("app.db"))
        Path(node.path("format")).write_text("1", encoding="ascii")
        start_version(node, 2)
        add_rows(node.path("app.db"))
        Path(node.path("new-format")).write_text("2", encoding="ascii")
        os.unlink(self.directory)
        os.rename(self.directory + ".away", self.directory)
        update, = wait_until(lambda: self.updates(node), 60, node.log_tail)
        self.assertEqual(update["name"], "app.service from app=1 to app=2")

        node.stop()
        node.start()
        self.assertEqual(wait_until(lambda: self.updates(node), 60, node.log_tail), [update])
        moment = datetime.fromtimestamp(update["time_ms"] // 1000, timezone.utc).strftime(f"%FT%T.{update['time_ms'] % 1000:03}Z")
        output = self.sluice("undo", "--url", node.url, moment)[0]
        self.assertEqual(dump(node.path("app.db")), before)
        self.assertEqual([name for name in os.listdir(node.mount) if "format" in name], ["format"])

        self.sluice("undo", "--url", node.url, output.partition("run: sluice undo ")[2].splitlines()[0].split()[-1])
        start_version(node, 2)
        add_rows(node.path("app.db"))
        self.sync(node)
        self.assertEqual(self.updates(node), [update], "the data of version 2 is no point before an update to it")

    def test_settings_are_hidden_from_the_mount_and_never_overwritten(self):
        settings = Path(self.root, "etc/app.ini")
        settings.parent.mkdir()
        settings.write_text("key = first", encoding="ascii")
        os.symlink("/etc/shadow", settings.parent / "planted")
        node = self.backed_up(extra=[*FAST, "--set", f"settings={settings.parent}"])
        start_version(node, 1)
        add_rows(node.path("app.db"))
        self.sluice("backup", "point", "add", "first", "--url", node.url)
        self.assertEqual(os.listxattr(node.mount), [])
        for attribute in "user.sluice-settings", "user.sluice-version":
            self.assertRaises(OSError, os.getxattr, node.mount, attribute)
            self.assertRaises(OSError, os.setxattr, node.mount, attribute, b"planted")
            self.assertRaises(OSError, os.removexattr, node.mount, attribute)

        settings.write_text("key = second", encoding="ascii")
        os.unlink(settings.parent / "planted")
        add_rows(node.path("app.db"))
        self.assertIn(f"{settings} has changed since then", self.sluice("undo", "first", "--url", node.url)[0])
        self.assertEqual(settings.read_text(encoding="ascii"), "key = second")
        copies = Path(f"{node.data}/former-settings{settings.parent}")
        self.assertEqual(((copies / "app.ini").read_text(encoding="ascii"), os.readlink(copies / "planted")), ("key = first", "/etc/shadow"))
