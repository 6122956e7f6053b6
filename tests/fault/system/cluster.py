"""The system under test: its features, its machines with their disks and clients, and its stores."""

import contextlib
import glob
import json
import os
import re
import signal
import subprocess
import sys
import unittest
import uuid

from cluster_nodes import PORT, ClusterNode, Etcd
from loop_disk import LoopDisk, run
from network import Network
from nodes import DIE_WITH_PARENT, WITHOUT_HOT_RESTART, Node, TestFailure, detach, small_disk, wait_until
from object_stores import Minio, use_credentials
from users import USER
from workloads import APPLICATION_PORT, EDGE_FOLDERS, PROXY_PORT

CLIENT = [sys.executable, "-B", os.path.join(os.path.dirname(os.path.abspath(__file__)), "client.py")]
DISK_MEGABYTES = 256
# A hot restart on a busy machine must fit into the lease's remaining time, which is at least half of this.
LEASE_SECONDS = 4

# Each feature, with the probability that a random subset has it. Cluster.flags() turns them into flags.
FEATURES = {"elections": 0.8, "quorum": 0.5, "forward": 0.5, "hot_restart": 0.6, "tls": 0.5, "proxy": 0.5, "backup": 0.6, "backup_key": 0.5,
            "edge": 0.5, "follower": 0.5}
# "all" leaves these out, because they replace the usual setup. "false_clock" runs the nodes with libfaketime.
# With "response", which `sluice cluster init` chooses, only synced commits and the proxy's responses wait for the quorum.
VARIANTS = {"plain_io": 0.25, "five_members": 0.15, "false_clock": 0.2, "response": 0.5}

# The faults kill with signal 9.
CRASH = re.compile(r"CHECK failed.*|was killed by signal (?!9\b).*|which served .* ended with status.*")

# The object store and the administrator would have their own machines. At the priority of the busy nodes and clients,
# each request of a restore waits for a processor several times, and the restore takes minutes instead of seconds.
HIGH_PRIORITY = ["nice", "-n", "-15"]


class PrioritizedMinio(Minio):
    def command(self):
        return HIGH_PRIORITY + super().command()


class Machine(ClusterNode):
    """A node with its own network namespace, disk, boot ID, clock and client processes."""

    def __init__(self, cluster, number):
        super().__init__(cluster.binary, cluster.directory, cluster.network, cluster.etcd, number)
        self.is_edge = number == cluster.member_count
        self.enter = cluster.network.enter(number)
        self.disk = LoopDisk(os.path.join(cluster.images, self.name + ".img"), self.data, DISK_MEGABYTES)
        self.data = os.path.join(self.disk.path, "data")
        self.owner = USER
        self.clients = {}  # user: process
        self.may_exit = False  # its disk has failed
        self.log_checked = 0  # bytes
        self.boot_id, self.clock = self.mount + ".boot_id", self.mount + ".clock"
        self.new_boot_id()
        self.set_clock(0)
        # libfaketime leaves files in /dev/shm.
        setup = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount -t tmpfs shm /dev/shm && exec "$@"'
        self.prefix = [*self.enter, "unshare", "--mount", "--propagation", "unchanged", "sh", "-c", setup, self.boot_id, *DIE_WITH_PARENT]
        if "false_clock" in cluster.features:
            libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
            if not libraries:
                raise TestFailure("libfaketime is not installed: run deploy/setup --full")
            self.prefix += ["env", "LD_PRELOAD=" + libraries[0], "FAKETIME_TIMESTAMP_FILE=" + self.clock, "FAKETIME_CACHE_DURATION=1",
                            "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1"]

    def new_boot_id(self):
        with open(self.boot_id, "w", encoding="ascii") as file:
            file.write(f"{uuid.uuid4()}\n")

    def set_clock(self, offset_seconds):
        with open(self.clock + ".new", "w", encoding="ascii") as file:
            file.write(f"{offset_seconds:+d}\n")
        os.rename(self.clock + ".new", self.clock)

    def signal_node(self, number):
        """Signals the supervisor and the worker."""
        worker = self.worker()
        self.process.send_signal(number)
        if worker is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(worker, number)

    def signal_crash(self):
        """Kills the clients together with the node. The guarantees do not cover clients of a dead mount."""
        for client in self.clients.values():
            client.kill()
        self.signal_node(signal.SIGKILL)

    def crash(self):
        self.signal_crash()
        self.kill()
        self.wait_for_clients()

    def reboot_disk(self):
        """Gives a crashed machine the disk that it would have after a power cut."""
        self.detach_dead()
        self.disk.unmount()
        self.disk.mount()
        self.new_boot_id()

    def replace_disk(self):
        self.detach_dead()
        self.disk.format()
        os.mkdir(self.data)

    def tell_clients_to_end(self):
        for client in self.clients.values():
            client.stdin.close()

    def wait_for_clients(self):
        self.tell_clients_to_end()
        for user, client in list(self.clients.items()):
            wait_until(lambda client=client: client.poll() is not None, 90, f"the client {client.pid} on {self.name} ends")
            if self.clients.pop(user).returncode not in (0, -signal.SIGKILL) and not self.may_exit:
                raise TestFailure(f"a client on {self.name} ended with {client.returncode}; see clients.log")

    def check_log(self):
        """Fails if a worker has crashed since the last call, which hot restart would hide."""
        with open(self.log_path, "rb") as log:
            log.seek(self.log_checked)
            text = log.read()
        text = text[:text.rfind(b"\n") + 1]
        self.log_checked += len(text)
        crash = CRASH.search(text.decode(errors="replace"))
        if crash and not self.may_exit:
            raise TestFailure(f"the worker of {self.name} crashed: {crash[0]}\n{self.log_tail(12)}")

    def blocked_threads(self):
        """Returns the worker's threads that are in uninterruptible sleep."""
        blocked = set()
        for path in glob.glob(f"/proc/{self.worker()}/task/*/stat"):
            with contextlib.suppress(OSError), open(path, encoding="utf-8") as file:
                thread, _, fields = file.read().rpartition(") ")
                if fields.startswith("D"):
                    blocked.add(thread + ")")
        return blocked


class Cluster:
    """`members` are the voting nodes, and `machines` also has the edge replica. Without elections, the first one leads."""

    def __init__(self, binary, directory, features, cleanup):
        """`cleanup` is an ExitStack that ends every process and removes every mount."""
        self.binary = binary
        self.directory = directory
        self.features = features
        self.member_count = 5 if "five_members" in features else 3
        count = self.member_count + ("edge" in features)
        # Each node has a mount namespace for its boot ID. Mounts below a shared mount appear in all namespaces.
        run("mount", "--bind", "--make-shared", directory, directory)
        cleanup.callback(detach, directory)
        self.images = os.path.join(directory, "images")
        small_disk(self.images, count * DISK_MEGABYTES + 16)
        self.network = Network(count)
        cleanup.callback(self.network.close)
        self.etcd = Etcd(self.network, directory)
        cleanup.callback(self.etcd.kill)
        self.minio, self.backup_url = self.choose_backup_store(cleanup) if "backup" in features else (None, None)
        self.key_file = os.path.join(directory, "backup.key") if {"backup", "backup_key"} <= set(features) else None
        os.environ.pop("SLUICE_BACKUP_KEY_FILE", None)
        if self.key_file:
            run(binary, "backup", "keygen", self.key_file)
            os.environ["SLUICE_BACKUP_KEY_FILE"] = self.key_file
        self.machines = []
        for number in range(count):
            machine = Machine(self, number)
            self.machines.append(machine)
            for step in (machine.disk.close, machine.detach_dead, lambda machine=machine: machine.process and machine.crash(),
                         machine.disk.resume):
                cleanup.callback(step)
        self.members = self.machines[:self.member_count]
        # It has no machine of its own, because it reaches only the backup's store.
        self.follower = None
        if {"backup", "follower"} <= set(features):
            self.follower = Node(binary, directory, "follower", extra=["--follow", self.backup_url, "--follow-interval", "2s", "--allow-other"])
            cleanup.callback(self.follower.close)
        self.certificates = os.path.join(directory, "certificates") if "tls" in features else None

    def choose_backup_store(self, cleanup):
        use_credentials()
        minio = PrioritizedMinio(self.directory, self.etcd.address)
        try:
            minio.command()
        except unittest.SkipTest as missing:
            print(f"the backup goes to a directory, because {missing}", flush=True)
            return None, f"file://{self.directory}/backup"
        cleanup.callback(minio.kill)
        return minio, minio.url("system")

    def flags(self, machine):
        has = self.features.__contains__
        first = self.members[0]
        # Short logs make the nodes expire segments and resynchronise within a run.
        flags = ["--hostname", machine.name, "--retention", "20s", "--set", "data.retention-monitor-interval=2s", "--set", "data.log-segment=1MiB"]
        flags += [] if has("tls") else ["--insecure"]
        flags += ["--io", "plain"] if has("plain_io") else []
        if has("proxy"):
            flags += ["--proxy-listen", f"{machine.host}:{PROXY_PORT}", "--proxy-target", f"127.0.0.1:{APPLICATION_PORT}",
                      "--proxy-primary-timeout", "2s"]
        if machine.is_edge:
            return flags + ["--primary-url", first.url, "--databases", self.edge_patterns()]
        if has("elections"):
            flags += ["--lease", "etcd", "--etcd", self.etcd.url, "--lease-ttl", f"{LEASE_SECONDS}s", "--advertise-url", machine.url,
                      "--members", ",".join(member.url for member in self.members)]
        elif machine is not first:
            flags += ["--primary-url", first.url]
        majority = "quorum" if has("elections") else str(len(self.members) // 2 + 1)
        flags += ["--sync", majority if has("quorum") else "async"]
        flags += ["--sync-wait", "response"] if has("response") else []
        flags += ["--replica-writes", "forward"] if has("forward") else ["--replica-writes", "wait"] if has("elections") else []
        flags += ["--backup", self.backup_url, "--set", "backup.compaction-intervals=10s,30s,90s", "--backup-snapshot-interval", "20s"] if has("backup") else []
        flags += ["--backup-key-file", self.key_file] if self.key_file else []
        return flags

    @staticmethod
    def edge_patterns():
        return ",".join(folder + "/*" for folder in EDGE_FOLDERS)

    def sluice(self, *arguments, on=None):
        """Runs a command as an administrator. On the machine `on`, it must find the node and the credentials by itself.
        Returns its error message, or None after success."""
        prefix = [*on.enter, "env", "--ignore-environment"] if on else HIGH_PRIORITY
        done = subprocess.run([*prefix, self.binary, *arguments], capture_output=True, text=True, timeout=300, check=False)
        return None if done.returncode == 0 else f"sluice {' '.join(arguments)}: {done.stderr.strip() or done.stdout.strip()}"

    def issue_certificates(self):
        run(self.binary, "cluster", "cert", self.certificates, *(member.host for member in self.members))
        for edge in self.machines[self.member_count:]:
            run(self.binary, "cluster", "cert", self.certificates, edge.host, "--name", "edge", "--role", "replica",
                "--databases", self.edge_patterns())
        os.environ.update(SLUICE_TLS_CA=f"{self.certificates}/ca.pem", SLUICE_TLS_CERT=f"{self.certificates}/node.pem",
                          SLUICE_TLS_KEY=f"{self.certificates}/node.key")

    def start(self):
        if "elections" in self.features:
            self.etcd.start()
        if self.minio:
            self.minio.start()
        if self.certificates:
            self.issue_certificates()
        for machine in self.machines:
            machine.extra = []
            if self.certificates:
                machine.use_tls(self.certificates, "edge" if machine.is_edge else "node")
        for machine in self.machines:
            machine.extra += self.flags(machine)
            if "hot_restart" not in self.features:
                machine.extra += WITHOUT_HOT_RESTART
            machine.replace_disk()
            machine.start()
        if self.follower:
            self.follower.start()

    def start_client(self, machine, user, **settings):
        """Starts a process of client.py, which describes the settings."""
        settings.update(user=user, node=machine.name, mount=machine.mount, is_edge=machine.is_edge, api=(machine.host, PORT),
                        features=sorted(self.features), certificates=self.certificates, hosts=[other.host for other in self.machines])
        with open(os.path.join(self.directory, "clients.log"), "ab") as log:
            return subprocess.Popen([*machine.enter, *CLIENT, "work", json.dumps(settings)], stdin=subprocess.PIPE, stdout=log, stderr=log)

    def primary_if_whole(self):
        """Returns the primary if every node is ready and connected and, with elections, the cluster record lists
        every member with its current disk as up to date."""
        states = [machine.status_or_none() for machine in self.machines]
        if not all(state and state["ready"] for state in states):
            return None
        leaders = [number for number, state in enumerate(states) if state["role"] == "primary"]
        if len(leaders) != 1 or not all(state["primary"]["connected"] for state in states if state["role"] != "primary"):
            return None
        if "elections" in self.features:
            election = states[leaders[0]]["election"]
            in_sync = {member["node_id"] for member in election["members"] if member["in_sync"]}
            if election["state"] != "leading" or in_sync != {state["node_id"] for state in states[:self.member_count]}:
                return None
        return self.machines[leaders[0]]

    def problems(self, machine):
        """Returns the messages that `sluice status` shows on this machine."""
        code, body = machine.get("/v1/cluster", seconds=20)
        return {f"{problem.get('node', '')}: {problem['message']}" for problem in json.loads(body)["problems"]} if code == 200 else set()

    def describe(self):
        lines = []
        for machine in self.machines:
            state = machine.status_or_none()
            lines.append(f"{machine.name}: " + (f"{state['role']}, {state.get('election', {}).get('state', 'static')},"
                                                f" {'ready' if state['ready'] else 'not ready'}" if state else "no answer"))
        return "\n  ".join(["", *lines, *sorted(set().union(*(self.problems(member) for member in self.members)))])
