"""`sluice doctor`."""

import os
import socket
import subprocess

from backup_case import add_rows
from cases import BINARY, ClusterCase, as_root, count, settled_position
from cluster_nodes import ClusterNode, Etcd, Loopback
from nodes import detach, free_port, small_disk, tls_flags
from object_stores import Minio, use_credentials


class Doctor(ClusterCase):
    def doctor(self, *flags, code=0, **options):
        return self.sluice("doctor", "--data", self.root + "/data", "--listen", f"127.0.0.1:{free_port()}", *flags, self.root + "/mount",
                           code=code, **options)[0]

    def test_healthy_machine_passes_and_nothing_is_created(self):
        store = Etcd(Loopback(1), self.root)
        self.addCleanup(store.kill)
        store.start()
        before = os.listdir(self.root)
        report = self.doctor("--lease", "etcd", "--etcd", store.url, "--owner", "1000:1000", environment={"TMPDIR": self.root})
        for subject in ("FUSE", "passthrough", "hot restart", "configuration", "data directory", "fencing", "mount point", "lease store"):
            self.assertRegex(report, f"(?m)^ok +{subject} ")
        self.assertRegex(report, "WARNING +backup .*--backup")
        self.assertEqual(os.listdir(self.root), before)

    def test_running_node_is_not_disturbed_and_its_death_is_noticed(self):
        primary, replica = self.pair()
        arguments = ("doctor", "--data", replica.data, "--listen", f"127.0.0.1:{replica.port}", "--primary-url", primary.url, replica.mount)
        self.assertRegex(self.sluice(*arguments)[0], "(?s)the node is running.*accepts this node")
        add_rows(primary.path("a.db"))
        settled_position(primary, replica, "a.db")
        self.assertEqual(count(replica.path("a.db")), 50)
        replica.kill()
        self.assertRegex(self.sluice(*arguments)[0], "WARNING +mount point .*has died")

    def test_second_node_must_share_nothing_with_the_first(self):
        first = self.node("first")
        for data, port, mount, subject in ((first.data, free_port(), self.root + "/mount", "data directory"),
                                           (self.root + "/data", first.port, self.root + "/mount", "port"),
                                           (self.root + "/data", free_port(), first.mount, "mount point")):
            self.assertRegex(self.sluice("doctor", "--data", data, "--listen", f"127.0.0.1:{port}", mount, code=1)[0], "ERROR +" + subject)

    def test_unusable_directory_and_application(self):
        report = self.sluice("doctor", "--data", "/proc/data", self.root + "/mount", "--", "no-such-program", code=1)[0]
        self.assertRegex(report, "(?s)ERROR +data directory.*ERROR +application")

    def test_every_mistake_is_reported_in_one_run(self):
        for directory in ("data", "mount"):
            os.mkdir(f"{self.root}/{directory}")
            self.file(directory + "/photo.jpg")
        with socket.create_server(("127.0.0.1", 0)) as taken:
            report = self.doctor("--lease", "etcd", "--etcd", "http://127.0.0.1:1", "--backup", "file:///proc/backup", "--proxy-target", "127.0.0.1:1",
                                 "--proxy-listen", f"127.0.0.1:{taken.getsockname()[1]}", code=1)
        for finding in ("data directory .*not a Sluice data directory", "mount point .*not empty", "port .*in use", "lease store .*check the address",
                        "backup .*/proc/backup"):
            self.assertRegex(report, "ERROR +" + finding)

    def test_configuration_errors_name_their_lines(self):
        report = self.doctor("--config", self.file("sluice.yml", "colour: red\nsync: sometimes\n"), code=1)
        self.assertRegex(report, r"ERROR +configuration .*sluice.yml:1: colour.*\nERROR +configuration .*sluice.yml:2: sync")

    def test_wrong_token_for_the_primary(self):
        primary = self.node("primary", extra=["--token-file", self.file("token", "right")])
        self.assertRegex(self.doctor("--primary-url", primary.url, "--token-file", self.file("other", "wrong"), code=1), "ERROR +primary .*token")

    @as_root()
    def test_lease_holder_is_an_error_only_if_it_answers_and_refuses(self):
        ours, foreign = self.root + "/ours", self.root + "/foreign"
        network = Loopback(1)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        holder = ClusterNode(BINARY, self.root, network, store, 0, ["--lease-ttl", "120s"])
        self.addCleanup(holder.close)
        for directory in (ours, foreign):
            self.sluice("cluster", "cert", directory, holder.host)
        holder.use_tls(ours)
        holder.start()
        holder.wait_primary()
        lease = ("--lease", "etcd", "--etcd", store.url)
        self.assertRegex(self.doctor(*lease, *tls_flags(ours)), "ok +primary")
        self.assertRegex(self.doctor(*lease, *tls_flags(foreign), code=1), "ERROR +primary .*certificate")
        holder.kill()
        self.assertRegex(self.doctor(*lease, *tls_flags(ours)), "WARNING +primary .*does not answer")

    def test_small_volatile_data_directory(self):
        small_disk(self.root + "/data", 8)
        self.addCleanup(detach, self.root + "/data")
        self.assertRegex(self.doctor(), "WARNING +file system .*reboot")

    @as_root()
    def test_container_without_capabilities(self):
        done = subprocess.run(["setpriv", "--bounding-set=-sys_admin,-linux_immutable", BINARY, "doctor", "--data", self.root + "/data",
                               self.root + "/mount"], capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(done.returncode, 1, done)
        self.assertRegex(done.stdout, "ERROR +FUSE .*CAP_SYS_ADMIN")
        self.assertRegex(done.stdout, "WARNING +fencing .*CAP_LINUX_IMMUTABLE")

    def test_s3_credentials(self):
        use_credentials()
        server = Minio(self.root)
        self.addCleanup(server.kill)
        server.start()
        self.assertRegex(self.doctor("--backup", server.url("app")), "ok +backup")
        report = self.doctor("--backup", server.url("app"), code=1, environment={"AWS_SECRET_ACCESS_KEY": "wrong"})
        self.assertRegex(report, "ERROR +backup .*SignatureDoesNotMatch")
