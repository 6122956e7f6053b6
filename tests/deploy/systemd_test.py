"""The package's single unit sluice.service under real systemd. The guides no longer teach it, but existing installations use it."""

import json
import unittest

from containers import use_podman
from nodes import wait_until
from shell import attempt, code_blocks
from systemd_machine import SystemdMachine

INSTALL = """
apt-get update
apt-get install -y ./sluice_*.deb sqlite3
cat >/etc/sluice/sluice.yml <<END
fuse:
  dir: /srv/databases
  owner: www-data    # the application's user
data:
  dir: /var/lib/sluice
END
sluice doctor
systemctl enable --now sluice
sluice status
runuser -u www-data -- sqlite3 /srv/databases/app.db 'PRAGMA journal_mode=WAL; CREATE TABLE posts(body TEXT)'
"""
START_AFTER_THE_MOUNT = """
mkdir -p /etc/systemd/system/my-app.service.d
cat >/etc/systemd/system/my-app.service.d/sluice.conf <<END
[Unit]
Requires=sluice.service
After=sluice.service
[Service]
Restart=on-failure
RestartSec=1
END
systemctl daemon-reload
systemctl restart my-app
"""
REMOVE = """
apt-get purge -y sluice
chattr -i /srv/databases
"""
# The application commits on one connection, logs each commit, and fails at its first error.
APPLICATION = """
cat >/usr/local/bin/my-app <<'END'
#!/bin/sh
while sleep 0.05; do echo 'INSERT INTO posts VALUES(1); SELECT last_insert_rowid();' || exit; done |
  stdbuf -oL sqlite3 -bail -cmd '.timeout 10000' /srv/databases/app.db
END
chmod 755 /usr/local/bin/my-app
cat >/etc/systemd/system/my-app.service <<END
[Service]
User=www-data
ExecStart=/usr/local/bin/my-app
StandardOutput=append:/var/log/commits
StandardError=journal
END
touch /var/log/commits
"""


def setUpModule():
    use_podman()


class Systemd(unittest.TestCase):
    def setUp(self):
        self.machine = SystemdMachine()
        self.addCleanup(self.machine.close)
        self.machine.boot()
        self.sh = self.machine.run
        self.sh(INSTALL)
        self.sh(APPLICATION)
        self.sh(START_AFTER_THE_MOUNT)
        self.wait_for_commits()

    def journal(self):
        return self.sh("journalctl --no-pager --lines 60 --unit sluice --unit my-app")

    def wait_for_commits(self):
        """Waits for three more commits, and checks that the database has every commit so far."""
        def commits():
            return self.sh("cat /var/log/commits").split()
        before = len(commits())
        wait_until(lambda: len(commits()) >= before + 3, 30, lambda: f"the application commits:\n{self.journal()}", interval=0.1)
        acknowledged = commits()
        self.assertEqual(len(set(acknowledged)), len(acknowledged), "a row ID was used twice")
        stored = self.sh("sqlite3 -cmd '.timeout 10000' /srv/databases/app.db 'SELECT rowid FROM posts'").split()
        self.assertLessEqual(set(acknowledged), set(stored))

    def main_pid(self, unit):
        return self.sh(f"systemctl show --property MainPID --value {unit}")

    def worker(self):
        def ask():
            code, output = attempt("sluice status --json", prefix=self.machine.prefix)
            return code == 0 and json.loads(output)["process"]
        return wait_until(ask, 30, lambda: f"the node answers:\n{self.journal()}", interval=0.1)

    def check_connection_survives_crash_and_upgrade(self):
        application = self.main_pid("my-app")
        self.sh(f"kill -KILL {self.worker()}")
        self.wait_for_commits()

        old_binary = self.sh("stat --format %i /usr/bin/sluice")
        self.sh(code_blocks("operations.md", "Upgrade")[0])
        self.assertNotEqual(self.sh("stat --format %i /usr/bin/sluice"), old_binary)
        self.assertEqual(self.sh(f"readlink /proc/{self.worker()}/exe"), "/usr/bin/sluice")  # without " (deleted)"
        self.wait_for_commits()

        self.sh("systemctl reload sluice")
        self.wait_for_commits()
        self.assertEqual(self.main_pid("my-app"), application)

    def check_removal(self):
        self.sh(REMOVE)
        self.assertNotIn("/srv/databases", self.sh("cat /proc/mounts"))
        self.assertNotIn("sluice", self.sh("cat /proc/[0-9]*/comm || true").split())
        self.assertEqual(self.sh("sqlite3 /var/lib/sluice/fs/app.db 'PRAGMA integrity_check'"), "ok")

    def test_node_restarts_after_any_exit_of_its_own_application(self):
        # The application exits with 0, 1 and 2, and then stays. A panic in Go gives 2, as does an invalid sluice.yml.
        self.sh("""systemctl stop sluice; install -m 666 /dev/null /var/log/starts
                   echo 'n=$(wc -l </var/log/starts); echo >>/var/log/starts; [ $n = 3 ] || exit $n; exec sleep 600' >/opt/app
                   chmod 644 /opt/app; echo 'exec: sh /opt/app' >>/etc/sluice/sluice.yml; systemctl start sluice""")
        wait_until(lambda: self.sh("wc -l </var/log/starts") == "4", 60, self.journal, interval=0.2)

    def test_invalid_configuration_fails_the_start(self):
        self.sh("systemctl stop sluice; echo 'unknown-key: 1' >>/etc/sluice/sluice.yml")
        self.assertEqual(attempt("timeout 30 systemctl start sluice", prefix=self.machine.prefix)[0], 1)
        wait_until(lambda: "unknown-key" in self.journal(), 30, self.journal, interval=0.2)

    def test_with_the_supervisor(self):
        self.check_connection_survives_crash_and_upgrade()

        application = self.main_pid("my-app")
        self.sh("systemctl restart sluice")
        self.wait_for_commits()
        self.assertNotEqual(self.main_pid("my-app"), application)

        self.sh("systemctl stop sluice; ! sqlite3 /srv/databases/app.db 'CREATE TABLE lost(x)' && systemctl start my-app")
        self.wait_for_commits()

        # systemd replaces a killed supervisor, which leaves a dead mount.
        application = self.main_pid("my-app")
        self.sh("systemctl kill --signal KILL sluice")
        wait_until(lambda: self.main_pid("my-app") not in (application, "0"), 60, self.journal, interval=0.1)
        self.wait_for_commits()
        self.check_removal()
