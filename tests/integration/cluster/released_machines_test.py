"""Installs this build on the machines that each released version has set up, and starts their units (tests/golden/README.md)."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path

from backup_case import add_rows, dump
from cases import BINARY, ROOT, ClusterCase
from nodes import PATIENCE
from object_stores import BUCKET, Minio, use_credentials
from released_formats_test import GOLDEN, describe
from volume_hosts import VolumeHost

sys.path.insert(0, str(GOLDEN))
from fake_systemd import FakeSystemd

PROGRAM = "/usr/bin/sluice"
PRIVATE_DIRECTORIES = ["etc/sluice", "etc/systemd/system", "etc/containers", "etc/ledger", "var/lib", "srv"]
# The application `ledger` is a protected service, and `notes` is a volume.
NODE_UNIT, VOLUMES_UNIT = "sluice@ledger.service", "sluice-volumes.service"
LEDGER = "/var/lib/ledger"
PROTECT = ["protect", LEDGER, "--service", "ledger", "--backup", "file:///srv/backup"]
SETTINGS = "/etc/ledger"
BUCKET_PORT = 9000


def bucket_url(path):
    return f"s3://{BUCKET}/{path}?endpoint=http://127.0.0.1:{BUCKET_PORT}"


class Engine:
    """Talks to sluice-volumes.service as Docker does."""

    socket = "/run/docker/plugins/sluice.sock"
    request, call = VolumeHost.request, VolumeHost.call

    @contextlib.contextmanager
    def mounted(self, name):
        yield self.call("Mount", name, ID="container")["Mountpoint"]
        self.call("Unmount", name, ID="container")


class MachineCase(ClusterCase):
    """A machine with the program at PROGRAM, whose directories are those below `self.machine`. tests/golden/record_machine uses it too."""

    user = ROOT
    maxDiff = None

    def setUp(self):
        super().setUp()
        self.assertIn("SLUICE_TEST_ISOLATED", os.environ, "run this through tests/support/isolate")
        self.machine = Path(self.root, "machine")
        use_credentials()

    def mount(self, *arguments):
        subprocess.run(["mount", *arguments], check=True, timeout=30)
        self.addCleanup(subprocess.run, ["umount", "--lazy", arguments[-1]], check=True, timeout=30)

    def boot(self):
        """Hides the real machine's directories, and starts no unit yet."""
        # The nodes make their mount points immutable.
        self.addCleanup(subprocess.run, ["chattr", "-R", "-f", "-i", self.machine], capture_output=True, timeout=30)
        self.mount("-t", "tmpfs", "tmpfs", "/run")
        for directory in "/etc", "/usr/bin":
            for layer in "upper", "work":
                os.makedirs(f"/run/{layer}{directory}")
            self.mount("-t", "overlay", "overlay", "-o", f"lowerdir={directory},upperdir=/run/upper{directory},workdir=/run/work{directory}",
                       directory)
        Path(PROGRAM).touch()
        self.mount("--bind", BINARY, PROGRAM)
        Path("/etc/hosts").unlink(missing_ok=True)  # it may be a link out of the overlay
        Path("/etc/hosts").write_text("127.0.0.1 localhost server bucket node1 node2 node3 edge\n")
        for directory in PRIVATE_DIRECTORIES:
            for top in self.machine, Path("/"):
                (top / directory).mkdir(parents=True, exist_ok=True)
            self.mount("--bind", self.machine / directory, "/" + directory)
        os.unshare(os.CLONE_NEWUTS)
        socket.sethostname("server")
        self.systemd = FakeSystemd(self.machine, f"{self.root}/units.log")
        self.addCleanup(self.systemd.close)
        self.addCleanup(self.kill_processes, os.readlink("/proc/thread-self/ns/uts"))

    @staticmethod
    def kill_processes(namespace):
        """Only the descendants of this test are in its UTS namespace. A volume's node outlives its unit."""
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if int(process.name) != os.getpid() and os.readlink(process / "ns/uts") == namespace:
                    os.kill(int(process.name), signal.SIGKILL)

    def start_bucket(self):
        store = Minio(self.root)
        store.port = BUCKET_PORT
        self.addCleanup(store.kill)
        store.start()
        return store

    def command(self, *arguments):
        done = subprocess.run([PROGRAM, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60 * PATIENCE, check=False)
        self.assertEqual(done.returncode, 0, f"{arguments}\n{done.stdout}\n{done.stderr}")
        return done.stdout

    def updates(self):
        self.command("backup", "flush", "--instance", "ledger")
        with urllib.request.urlopen("http://127.0.0.1:20202/v1/cluster", timeout=30) as response:
            return [[update["name"], update["time_ms"]] for update in json.load(response)["backups"][0].get("updates", [])]


class Machine01(MachineCase):
    version = "0.1"

    def setUp(self):
        super().setUp()
        subprocess.run(["tar", "-xf", GOLDEN / self.version / "machine.tar.xz", "--xattrs", "--warning=no-timestamp", "-C", self.root], check=True)
        self.expected = json.loads(Path(self.root, "expected.json").read_text())
        self.boot()

    def check_commands(self, unit):
        """Each of the unit's command lines that calls Sluice has run, and has always succeeded."""
        lines = [line.lstrip("-+").replace('"', "") for key in ("ExecCondition", "ExecStart", "ExecStopPost")
                 for line in self.systemd.unit(unit).values(key) if PROGRAM in line]
        self.assertEqual({line: self.systemd.statuses[line] for line in lines}, {line: {0} for line in lines})

    def test_every_configuration_is_valid(self):
        files = sorted(Path(self.root).rglob("sluice.yml"))
        self.assertGreaterEqual(len(files), 7)
        for path in files:
            with self.subTest(str(path.relative_to(self.root))), subprocess.Popen(
                    [PROGRAM, "doctor", "--config", path], stdout=subprocess.PIPE, text=True, env=os.environ | {"HOSTNAME": "node1"}) as doctor:
                findings = []
                for line in doctor.stdout:
                    level, subject, message = line.split(maxsplit=2)
                    if subject == "configuration":
                        findings.append((level, message.strip()))
                    elif findings:
                        break
                doctor.kill()  # its other checks would wait for the bucket and the other nodes
                self.assertEqual(findings, [("ok", f"{path} is valid")])

    def test_configuration_without_a_name_mounts(self):
        """Runs the command line of the stored sluice.service, with the packaged file and with that of `init` for one host."""
        for source in None, "init/single/server":
            if source:
                shutil.copytree(f"{self.root}/{source}", "/etc/sluice", dirs_exist_ok=True)
                shutil.copy(f"{self.root}/init/single/backup.key", "/etc/sluice")  # version 0.1 leaves this to the operator
            self.systemd.run("start", "sluice.service")
            content = add_rows("/srv/databases/app.db")
            if source:
                self.command("backup", "flush", "--url", "http://127.0.0.1:20202")
            self.systemd.run("stop", "sluice.service")
        self.check_commands("sluice.service")
        self.command("restore", "-o", f"{self.root}/app.db", "--backup-key-file", "/etc/sluice/backup.key", "file:///srv/single/app.db")
        self.assertEqual(dump(f"{self.root}/app.db"), content)


class Machine02(Machine01):
    """Version 0.2 has added `protect`, volumes, named points and arguments.json."""

    version = "0.2"

    def restored(self, *arguments):
        shutil.rmtree(output := f"{self.root}/restored", ignore_errors=True)
        self.command("restore", "--all", "-o", output, *arguments)
        return describe(output)

    def check_backup(self, expected, key_file, url):
        self.command("backup", "verify", "--backup-key-file", key_file, url)
        self.assertEqual(self.restored("--backup-key-file", key_file, url), expected["tree"])
        for name, tree in expected["points"].items():
            self.assertEqual(self.restored("--point", name, "--backup-key-file", key_file, url), tree, name)

    def upgrade_package(self):
        """Replaces the packaged units, and does what deploy/package/postinst does to the drop-ins."""
        shutil.rmtree(self.systemd.packaged_units)
        shutil.copytree(GOLDEN.parents[1] / "deploy/systemd", self.systemd.packaged_units)
        self.command("internal-renew-drop-ins")

    def start_ledger(self):
        self.systemd.run("start", NODE_UNIT)
        self.systemd.await_first_start("ledger.service")
        self.assertEqual(self.systemd.unit("ledger.service").state(), "active")
        self.assertEqual(describe(LEDGER), self.expected["ledger"]["tree"])

    def test_stored_units_start_and_stop_the_service(self):
        self.start_ledger()
        self.systemd.run("stop", NODE_UNIT)
        self.assertEqual(self.systemd.unit("ledger.service").state(), "inactive")
        self.check_commands(NODE_UNIT)

    def test_service_keeps_its_named_points(self):
        backup = "/etc/sluice/ledger/backup.key", "file:///srv/backup"
        self.check_backup(self.expected["ledger"], *backup)
        self.upgrade_package()
        self.start_ledger()
        add_rows(LEDGER + "/app.db")
        self.command("backup", "flush", "--instance", "ledger")
        self.check_backup(self.expected["ledger"] | {"tree": describe(LEDGER)}, *backup)
        self.command("app", "stop", "ledger")  # otherwise, the undo watches its new start for three seconds
        self.command("undo", "--instance", "ledger", "first")
        self.assertEqual(describe(LEDGER), self.expected["ledger"]["points"]["first"])
        self.systemd.run("stop", NODE_UNIT)

    def test_init_remembers_its_arguments(self):
        def settings(path):
            return {line for line in path.read_text().splitlines() if not line.startswith("#")}

        cluster = Path(self.root, "init/cluster")
        member = settings(cluster / "node1/sluice.yml")
        for path in cluster.glob("*/sluice.yml"):  # otherwise, the command could copy these
            path.unlink()
        self.command("cluster", "init", cluster)
        self.assertEqual(member - settings(cluster / "node1/sluice.yml"), set())
        self.assertEqual(sorted(path.parent.name for path in cluster.glob("*/sluice.yml")), ["edge", "node1", "node2", "node3"])

        self.command("cluster", "init", f"{self.root}/grown", "node1", "node2", "--from", "ledger", "--backup", bucket_url("grown"))
        self.assertLessEqual({'name: "ledger"', f'  dir: "{LEDGER}"', 'service: "ledger.service"'},
                             settings(Path(self.root, "grown/node1/sluice.yml")))

    def test_volume_mounts_and_continues_its_backup(self):
        store, expected = self.start_bucket(), self.expected["volume"]
        for key, metadata in self.expected["objects"].items():
            headers = [word for header in metadata for word in ("--header", header)]
            self.assertIsNotNone(store.request("PUT", "/" + urllib.parse.quote(key), "--upload-file", f"{self.root}/bucket/{key}", *headers))
        backup = "/etc/sluice/volumes.key", bucket_url("volumes/notes/1")
        self.check_backup(expected, *backup)

        self.systemd.run("start", VOLUMES_UNIT)
        engine = Engine()
        with engine.mounted("notes") as directory:
            self.assertEqual(describe(directory), expected["tree"])
            self.assertEqual(os.stat(directory).st_uid, 1234, "the volume has the option `owner`")
            add_rows(directory + "/app.db")
            self.command("backup", "flush", "--instance", "notes")
            self.check_backup(expected | {"tree": describe(directory)}, *backup)
        engine.call("Create", "copy", Opts={"from": "notes", "at": "first"})
        with engine.mounted("copy") as directory:
            self.assertEqual(describe(directory), expected["points"]["first"])
        self.systemd.run("stop", VOLUMES_UNIT)
        self.check_commands(VOLUMES_UNIT)
        self.assertEqual(list(Path("/var/lib/sluice-volumes/notes/data").glob("lost+found/*")), [])


class Machine03(Machine02):
    """Version 0.3 has added updates and settings."""

    version = "0.3"

    def test_stored_drop_in_records_an_update(self):
        with open("/srv/ledger", "a", encoding="ascii") as program:
            program.write("# A later version\n")
        self.start_ledger()
        self.check_commands("ledger.service")
        self.assertEqual(self.updates()[:-1], self.expected["updates"])
        self.systemd.run("stop", NODE_UNIT)

    def test_update_is_listed_and_undone(self):
        self.upgrade_package()
        self.start_ledger()
        self.assertEqual(self.updates(), self.expected["updates"])
        self.command("undo", "--instance", "ledger", "--yes", "update")
        self.assertEqual(describe(LEDGER), self.expected["before_update"]["tree"])
        self.assertEqual(Path(f"/var/lib/sluice-ledger/former-settings{SETTINGS}/app.ini").read_text(), self.expected["before_update"]["app.ini"])
        self.assertEqual(describe(SETTINGS), self.expected["settings"])
        self.systemd.run("stop", NODE_UNIT)

    def test_new_machine_gets_the_data_and_the_settings(self):
        key_file = shutil.copy("/etc/sluice/ledger/backup.key", self.root)
        for directory in ("/etc/sluice/ledger", "/var/lib/sluice-ledger", LEDGER, *Path("/etc/systemd/system").glob("*ledger*.d")):
            shutil.rmtree(directory)
        for path in Path(SETTINGS).iterdir():
            path.unlink()
        self.upgrade_package()
        self.command(*PROTECT, "--settings", SETTINGS, "--backup-key-file", key_file)
        self.assertEqual(describe(LEDGER), self.expected["ledger"]["tree"])
        self.assertEqual(describe(SETTINGS), self.expected["settings"])
        self.assertEqual(self.updates(), self.expected["updates"])
        self.systemd.run("stop", NODE_UNIT)
