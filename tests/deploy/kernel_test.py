"""Sluice on Debian 12's own kernel, which has neither FUSE passthrough nor what a hot restart needs."""

import os
import re
import time
import unittest

from containers import package
from nodes import wait_until
from shell import BUILD, SCRATCH, TOP, run
from virtual_machine import VirtualMachine

# It syncs a file, commits a row with its digest, and only then tells the host. The two databases differ in their journal mode.
APPLICATION = """
import hashlib, os, sqlite3
record = open("/dev/virtio-ports/record", "wb", buffering=0)
os.setgid(33)
os.setuid(33)
databases = {mode: sqlite3.connect(mode + ".db", isolation_level=None, timeout=60) for mode in ("wal", "delete")}
for mode, database in databases.items():
    database.executescript(f"PRAGMA journal_mode={mode}; PRAGMA synchronous=EXTRA; CREATE TABLE IF NOT EXISTS notes(digest)")
os.makedirs("files", exist_ok=True)
folder = os.open("files", os.O_RDONLY)
os.fsync(os.open(".", os.O_RDONLY))
while True:
    for mode, database in databases.items():
        content = os.urandom(5000)
        digest = hashlib.md5(content).hexdigest()
        with open("files/" + digest, "wb", buffering=0) as file:
            file.write(content)
            os.fsync(file.fileno())
        os.fsync(folder)
        database.execute("INSERT INTO notes VALUES(?)", [digest])
        record.write(f"{mode}:{digest}\\n".encode())
"""
INSTALL = """
dpkg --install sluice_*.deb
install -d -o www-data -g www-data /var/lib/notes; mkdir -p /var/backups/notes
cat >/etc/systemd/system/notes.service <<END
[Unit]
After=agent.service
[Service]
WorkingDirectory=/var/lib/notes
ExecStart=python3 /root/notes.py
Restart=always
[Install]
WantedBy=multi-user.target
END
systemctl enable --now notes; sync
"""
# The whole sample is too slow under emulation. These modules depend most on the kernel's caches, locks and notifications.
MODULES_NEAR_THE_KERNEL = """commit_point confinement containment dead_mount file_changes files foreign_writers forwarding_files full_disk
    handoff identity metadata name_races orphan plain_path power_cut quorum replica_clients role rootless undo write_wait writers""".split()
NEEDS_HOT_RESTART = "|".join("""HotRestart hot_restart restart_calls lease_expiry_steps dead_worker survives_a_crash_and_a_promotion idle_server_stops
    test_replication_across_restarts hard_links_match one_instance_moves runner_follows_its_node""".split())


class MachineCase(unittest.TestCase):
    def boot(self, *files):
        self.machine = VirtualMachine(*files)
        self.addCleanup(self.machine.cut_power)
        self.machine.boot()
        self.sh = self.machine.run
        self.assertRegex(self.sh("uname -r"), r"^6\.1\.")
        self.assertEqual(self.sh("ls /sys/class/net"), "lo")


class Service(MachineCase):
    def recorded(self):
        return set(re.findall(r"(?:wal|delete):[0-9a-f]{32}", self.machine.record.read_text()))

    def wait_for_commits(self, count=20):
        goal = len(self.recorded()) + count
        wait_until(lambda: len(self.recorded()) >= goal, 300, self.machine.journal, interval=0.05)

    def stored(self, directory="/var/lib/notes"):
        """Returns the rows of both databases, after checking that each row has its file."""
        rows = set()
        for mode in "wal", "delete":
            check, *digests = self.sh(f"sqlite3 -cmd '.timeout 60000' {directory}/{mode}.db 'PRAGMA integrity_check' 'SELECT * FROM notes'").split()
            self.assertEqual(check, "ok")
            rows |= {f"{mode}:{digest}" for digest in digests}
        files = dict(line.split()[::-1] for line in self.sh(f"cd {directory}/files; find . -type f -printf '%f\\n' | xargs md5sum").splitlines())
        self.assertEqual([row for row in rows if files.get(row[-32:]) != row[-32:]], [])
        return rows

    def stop_and_check(self, undone=frozenset()):
        """Checks the mount and the backup against the host's record, and returns the rows."""
        self.sh("sluice app stop notes")
        rows = self.stored()
        self.assertEqual(self.recorded() - undone - rows, set(), "commits are lost")
        self.sh("sluice backup flush; rm -rf copy; sluice restore -o copy")
        self.assertEqual(self.stored("/root/copy"), rows)
        print(f"the mount and the backup have all {len(self.recorded() - undone)} recorded commits", flush=True)
        return rows

    def test_protect_power_cuts_undo_and_upgrade(self):
        (SCRATCH / "notes.py").write_text(APPLICATION)
        run(f"""dpkg-deb --raw-extract {package()} next; sed -i '/^Version:/s/$/+next/' next/DEBIAN/control
                dpkg-deb -Znone --build next next.deb""", cwd=SCRATCH)
        self.boot(package(), SCRATCH / "notes.py", SCRATCH / "next.deb")
        self.sh(INSTALL)
        self.wait_for_commits()
        self.assertIn("its backup is verified", self.sh("sluice protect /var/lib/notes --service notes --backup file:///var/backups/notes"))
        self.assertIn("plain I/O", self.sh("sluice status"))

        for commits in 20, 51, 150:
            self.wait_for_commits(commits)
            self.machine.cut_power()
            self.machine.boot()
        self.wait_for_commits()
        before = self.stop_and_check()

        self.sh("sluice backup point add before; sluice app start notes")
        self.wait_for_commits()
        self.sh("sluice app stop notes; sluice undo before; sluice app stop notes")
        self.assertEqual(self.stored(), before)
        undone = self.recorded() - before
        self.sh("sluice app start notes")
        self.wait_for_commits()

        # Without hot restart, the old process runs on until the unit restarts.
        self.assertIn("still runs the previous version", self.sh("dpkg --install next.deb"))
        status, output = self.machine.attempt("sluice upgrade")
        self.assertNotEqual(status, 0)
        self.assertIn("restart", output)
        self.wait_for_commits()
        self.sh("systemctl restart sluice@notes")
        self.wait_for_commits()
        self.assertEqual(self.sh("readlink /proc/$(systemctl show --value --property MainPID sluice@notes)/exe"), "/usr/bin/sluice")
        self.stop_and_check(undone)


class ClusterCases(MachineCase):
    """The cases run in the host's root directory, so that they have its tools. They keep their data on the machine's own disk."""

    def test_sample(self):
        folder = TOP / "tests/integration/cluster"
        cases = re.findall(r"(?m)^\w\S+", (folder / "repeated_cases").read_text())
        pattern = os.environ.get("SLUICE_KERNEL_CASES", f"^({'|'.join(MODULES_NEAR_THE_KERNEL)})_test")
        cases = [case for case in cases if re.search(pattern, case) and not re.search(NEEDS_HOT_RESTART, case)]
        self.assertTrue(cases)
        self.boot()
        self.sh(f"""modprobe -a fuse loop; mkdir /host /changes /work; install -d -m 1777 /scratch; mkdir /lower
                    mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /lower
                    mount -t overlay -o lowerdir=/lower,upperdir=/changes,workdir=/work overlay /host
                    for name in dev proc sys run; do mount --rbind /$name /host/$name; done
                    mount --bind /scratch /host/tmp; cp /etc/hosts /host/etc/hosts""")
        programs = BUILD / "tests/integration/cluster"
        variables = (f"SLUICE_BINARY={BUILD}/sluice SLUICE_ROLE_NODE={programs}/role_node SLUICE_KILL_AT_STEP={programs}/libkill_at_step.so "
                     f"SLUICE_LEASE_TESTS={BUILD}/tests/unit/cluster/test_lease_stores PYTHONPATH={folder} "
                     "SLUICE_TEST_IO=plain SLUICE_TEST_PATIENCE=6")
        for case in cases:
            with self.subTest(case):
                began = time.monotonic()
                # Unlike chroot, pivot_root lets a case create namespaces.
                status, output = self.machine.attempt(
                    f"unshare --mount --pid --fork sh -ec 'cd /host; pivot_root . mnt; mount -t proc proc /proc; cd /tmp\n"
                    f"{variables} timeout -k 10 600 {TOP}/tests/support/isolate python3 -m unittest {case}; exit'", seconds=700)
                print(f"{time.monotonic() - began:4.0f} s  {case}: {output[-8000:] if status else 'passed'}", flush=True)
                self.assertEqual(status, 0)
