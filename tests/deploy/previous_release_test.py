"""Upgrades a machine from the real package of the previous release, as the changelog says. tests/compat/upgrade_test.py has the clusters."""

import json
import shutil

from containers import package
from nodes import wait_until
from protect_test import IDLE
from shell import PROGRAMS
from volumes_test import VolumesCase

PREVIOUS = "0.2.0"


class PreviousReleaseCase(VolumesCase):
    names = ("node1",)

    def setUp(self):
        super().setUp()
        shutil.copy(PROGRAMS / f"sluice-{PREVIOUS}/sluice.deb", self.root_of("node1") / "root/previous.deb")
        self.sh("apt-get purge -y sluice; apt-get install -y ./previous.deb")

    def install_this_release(self):
        self.sh(f"apt-get install -y -o Dpkg::Options::=--force-confold ./{package().name}; apt-get autoremove -y")

    def running_version(self, instance):
        return json.loads(self.sh(f"sluice status --json {instance}"))["version"]

    def now(self):
        return self.sh("sleep 1; date --utc +%FT%T.%3NZ; sleep 1")


class Server(PreviousReleaseCase):
    def note(self, text=None):
        change = f"DROP TABLE IF EXISTS note; CREATE TABLE note AS SELECT '{text}';" if text else ""
        if text:
            self.sh(f"echo {text} >/var/lib/idle/upload; sqlite3 /var/lib/idle/app.db \"{change}\"; sluice backup sync")
        return self.sh("sqlite3 /var/lib/idle/app.db 'SELECT * FROM note'; cat /var/lib/idle/upload").split()

    def test_protected_service_keeps_its_data_and_its_past(self):
        self.sh(IDLE.format("/var/lib/idle") + f"\nsluice protect /var/lib/idle --service idle --backup {self.backup('idle')}")
        self.note("named")
        self.sh("sluice point add old")
        self.note("earlier")
        earlier = self.now()
        self.note("latest")

        process = self.sh("systemctl show --value --property MainPID idle")
        self.install_this_release()
        self.assertEqual(self.running_version("idle"), PREVIOUS)
        self.assertEqual(self.sh("systemctl show --value --property ExecCondition idle"), "")
        self.refused("sluice upgrade")
        self.assertEqual(self.sh("systemctl show --value --property MainPID idle"), process)
        self.assertIn("its backup is verified", self.sh("sluice protect idle"))
        self.assertNotEqual(self.running_version("idle"), PREVIOUS)
        self.assertEqual(self.note(), ["latest"] * 2)
        self.wait_for("sluice status --check", "^Protected|^OK")

        self.sh("sluice backup point add upgraded")
        for point, text in (earlier, "earlier"), ("old", "named"), ("upgraded", "latest"):
            self.sh(f"sluice undo {point}")
            self.assertEqual(self.note(), [text] * 2, point)
        self.reboot()
        self.wait_for("systemctl is-active idle", "^active")
        self.sh("sluice unprotect idle")
        self.assertEqual(self.note(), ["latest"] * 2)


class Volume(PreviousReleaseCase):
    def write(self, text):
        self.sh(f"docker exec app sh -c 'echo {text} >/data/note'; sluice backup sync --instance notes")

    def test_container_keeps_running_and_gets_the_new_version_at_its_next_start(self):
        self.sh(f"""sluice volumes install --backup {self.backup('volumes')}; docker volume create --driver sluice notes
                    docker run --detach --name app --network none --stop-timeout 1 --volume notes:/data busybox sleep 9999""")
        self.write("earlier")
        earlier = self.now()

        started = self.sh("docker inspect --format '{{.State.StartedAt}}' app")
        self.install_this_release()
        self.write("latest")
        self.assertEqual(self.running_version("notes"), PREVIOUS)
        self.assertEqual(self.sh("docker inspect --format '{{.State.StartedAt}}' app"), started)
        self.sh("docker stop app")
        wait_until(lambda: "notes/mount" not in self.sh("cat /proc/mounts"), 60, self.logs, interval=0.5)
        self.sh("docker start app")
        self.assertNotEqual(self.running_version("notes"), PREVIOUS)
        self.assertEqual(self.sh("docker exec app cat /data/note"), "latest")
        self.wait_for("sluice status", "No problems")

        self.sh(f"docker stop app; sluice undo --instance notes {earlier}; docker start app")
        self.assertEqual(self.sh("docker exec app cat /data/note"), "earlier")
