"""The CSI plugin with real nodes and with hostile pods, without Kubernetes (decision 0038)."""

import concurrent.futures
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

import grpc

from cluster_nodes import ClusterNode, Etcd, Loopback
from csi_plugin import Plugin, children, field, in_container, signal_container
from nodes import Node, child_of, is_mounted, wait_until
from object_stores import CREDENTIALS, Minio
from shell import BUILD, PROGRAMS, attempt, run
from users import ROOT, USER

BINARY = "/var/lib/sluice"  # the pods' user may be unable to enter the build directory

POD_LIBRARY = """
import mmap, os, socket, struct, sys, threading, time
def connect():
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    connection.connect("mount.sock")
    return connection
def ask():
    text, descriptors, _, _ = socket.recv_fds(connect(), 1000, 1)
    return descriptors[0] if descriptors else text.decode()
def deadlock():
    "Reads a request of its own and never answers. Even SIGKILL cannot end the requesting thread."
    device = ask()
    os.write(device, struct.pack("=Ii8sII56x", 80, 0, os.read(device, 1 << 20)[8:16], 7, 31))
    threading.Thread(target=os.stat, args=["databases/file"], daemon=True).start()
    os.read(device, 1 << 20)
def page_that_never_arrives():
    "Mounts a file system with one file, and maps it. Prints a line when the kernel asks for the page."
    device = ask()
    def attributes(node):
        return struct.pack("=QQ44xII20x", node, 1 << 20, 0o40777 if node == 1 else 0o100666, 1)
    def serve():
        INIT, LOOKUP, GETATTR, OPEN, READ = 26, 1, 3, 14, 15
        while True:
            opcode, unique, node = struct.unpack_from("=4xIQQ", os.read(device, 1 << 20))
            body = {INIT: struct.pack("=II56x", 7, 31), LOOKUP: struct.pack("=Q8xQQ8x", 2, 600, 600) + attributes(2),
                    GETATTR: struct.pack("=Q8x", 600) + attributes(node), OPEN: bytes(16)}.get(opcode, b"")
            if opcode == READ:
                return print("stalled")
            os.write(device, struct.pack("=IiQ", 16 + len(body), 0 if body else -38, unique) + body)
    if os.fork() == 0:
        serve()
        time.sleep(120)
    return mmap.mmap(os.open("databases/file", os.O_RDONLY), 1 << 20, mmap.MAP_PRIVATE)
"""


def setUpModule():
    os.umask(0o022)
    run("chmod 755 /var/lib; mount --make-rshared /")
    shutil.copy(BUILD / "sluice", BINARY)
    os.chmod(BINARY, 0o755)


def csi_sanity(test, handle):
    """csi-sanity gets its volume IDs from a controller. Neither driver has one, so the test provides it."""
    services = {"Controller": {"ControllerGetCapabilities": field(1, field(1, b"")), "CreateVolume": field(1, field(2, handle)),
                               "DeleteVolume": b"", "ControllerUnpublishVolume": b""},
                "Identity": {"GetPluginInfo": field(1, "controller") + field(2, "1"), "GetPluginCapabilities": b"", "Probe": b""}}
    controller = grpc.server(concurrent.futures.ThreadPoolExecutor(), [grpc.method_handlers_generic_handler(f"csi.v1.{service}", {
        name: grpc.unary_unary_rpc_method_handler(lambda *_, answer=answer: answer) for name, answer in answers.items()
    }) for service, answers in services.items()])
    controller.add_insecure_port(f"unix:{test.root}/controller")
    controller.start()
    test.addCleanup(controller.stop, None)
    return run(f"{PROGRAMS}/csi-sanity/bin/csi-sanity --csi.endpoint {test.plugin.socket} --csi.controllerendpoint {test.root}/controller "
               f"--csi.mountdir {test.root}/pods/target --csi.stagingdir {test.root}/pods/staging "
               "--ginkgo.no-color --ginkgo.focus 'Identity Service|Node Service'")


class PluginCase(unittest.TestCase):
    def setUp(self):
        self.root = tempfile.mkdtemp(dir="/var/lib")
        os.chmod(self.root, 0o755)
        self.plugin = Plugin(self.root)
        self.plugin.start()
        self.addCleanup(self.plugin.kill)

    def volume(self, pod="pod"):
        target = self.plugin.target(pod)
        self.assertEqual(self.plugin.publish(target), "OK")
        # A deadlocked process would keep the sandbox from ending.
        self.addCleanup(attempt, f"umount --force --lazy --no-canonicalize {target}/databases")
        return target

    def pod(self, volume, script, user=USER):
        """Runs the script in a container, which then stays. Returns the process and its first line of output."""
        program = POD_LIBRARY + textwrap.dedent(script) + "\ntime.sleep(120)"
        process = subprocess.Popen([*in_container(user), sys.executable, "-Iuc", program], cwd=volume, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.wait, 30)
        self.addCleanup(signal_container, process)
        with process.stdout:
            return process, process.stdout.readline().strip()

    def mount(self, volume):
        process, answer = self.pod(volume, "print(ask())")
        self.assertRegex(answer, r"^\d+$")
        return process


class Claims(unittest.TestCase):
    """The driver for claims, with the real volume service. kubernetes_volumes_test.py has the rest."""

    def setUp(self):
        self.root = tempfile.mkdtemp(dir="/var/lib")
        store = Minio(self.root)
        self.addCleanup(store.kill)
        store.start()
        Path(self.root, "sluice.yml").write_text(f'backup: {{url: "{store.url("volumes")}"}}\n')
        socket = f"{self.root}/service.sock"
        service = subprocess.Popen([BINARY, "volumes", "serve", "--stop-volumes", f"--config={self.root}/sluice.yml",
                                    f"--dir={self.root}/volumes", f"--socket={socket}"], env={**os.environ, **CREDENTIALS})
        self.addCleanup(service.wait, 90)
        self.addCleanup(service.terminate)
        wait_until(lambda: os.path.exists(socket), 30, "the service listens")
        self.plugin = Plugin(self.root, "sluice-volumes", [f"--volumes-socket={socket}"])
        self.plugin.start()
        self.addCleanup(self.plugin.kill)

    def test_csi_sanity(self):
        self.assertIn("11 Passed | 0 Failed", csi_sanity(self, "namespace_claim:1"))

    def test_pods_share_a_volume_until_the_last_one_leaves(self):
        handle = field(1, f"{'n' * 63}_{'c' * 136}:1")  # the longest name; the last value of a field counts
        writer, reader = self.plugin.target("writer"), self.plugin.target("reader")
        self.assertEqual(self.plugin.publish(writer), "INVALID_ARGUMENT")
        self.assertEqual(self.plugin.publish(writer, handle + field(5, field(3, b"\x08\x05"))), "INVALID_ARGUMENT")  # ReadWriteMany
        owner = field(8, field(1, "owner") + field(2, "7:8"))
        self.assertEqual(self.plugin.publish(writer, handle + owner), "OK")
        self.assertEqual(self.plugin.publish(reader, handle + owner + b"\x30\x01"), "OK")  # readonly
        self.assertEqual((writer.stat().st_uid, writer.stat().st_gid), (7, 8))
        (writer / "file").write_text("text")
        self.assertIn("Read-only", attempt(f"touch {reader}/file")[1])
        self.assertEqual(self.plugin.call("Node/NodeUnpublishVolume", handle + field(2, writer)), "OK")
        self.assertEqual((reader / "file").read_text(), "text")
        self.assertEqual(self.plugin.call("Node/NodeUnpublishVolume", handle + field(2, reader)), "OK")
        wait_until(lambda: self.plugin.mounts() == [], 30, "no mount remains")


class Calls(PluginCase):
    def test_csi_sanity(self):
        self.assertIn("11 Passed | 0 Failed", csi_sanity(self, "id"))

    def test_calls_are_idempotent_across_a_restart_and_leave_nothing(self):
        volume = self.volume()
        self.mount(volume)
        self.plugin.process.terminate()
        self.assertEqual(self.plugin.process.wait(30), 0)
        self.plugin.start()
        self.assertEqual(self.plugin.publish(volume), "OK")
        self.assertEqual(len(self.plugin.mounts()), 3)
        for _ in range(2):
            self.assertEqual(self.plugin.unpublish(volume), "OK")
        self.assertEqual(self.plugin.mounts(), [])
        self.assertFalse(volume.exists())

    def test_target_must_be_in_a_pod(self):
        link = self.plugin.target("pod")
        link.symlink_to(self.root)
        for target in link, f"{link}/inside", f"{self.root}/other", f"{self.root}/pods/pod", f"{self.root}/pods/pod/../../other":
            self.assertNotEqual(self.plugin.publish(target), "OK", target)
            self.assertNotEqual(self.plugin.unpublish(target), "OK", target)
        self.assertEqual(self.plugin.mounts(), [])

    def test_second_plugin_is_refused(self):
        second = subprocess.run(self.plugin.command, capture_output=True, text=True, timeout=30, check=False)
        self.assertIn("another sluice-csi", second.stderr)
        self.volume()


class HostilePods(PluginCase):
    def test_pod_chooses_no_mount_option(self):
        volume = self.plugin.target("pod")
        wanted = field(8, field(1, "mountOptions") + field(2, "suid")) + field(5, field(2, field(1, "ext4") + field(2, "suid,allow_other")))
        self.assertEqual(self.plugin.publish(volume, wanted), "OK")
        self.mount(volume)
        self.assertIn(f"fuse.sluice rw,nosuid,nodev,noatime,user_id={USER},group_id={USER},default_permissions 0", self.plugin.mounts()[-1])

    def test_root_can_neither_change_the_volume_nor_serve_it(self):
        volume = self.volume()
        for command in "rmdir databases", "mv databases other", "ln -s / link", "rm mount.sock":
            self.assertIn("Read-only", attempt(f"mount -o remount,bind,rw {volume}; LC_ALL=C {command}", cwd=volume)[1])
        self.assertIn("root may not", self.pod(volume, "print(ask())", ROOT)[1])

    def test_mount_cannot_be_taken_from_a_running_container(self):
        volume = self.volume()
        first = self.mount(volume)
        self.plugin.kill()
        self.plugin.start()
        self.assertIn("mounted the volume already", self.pod(volume, "print(ask())")[1])
        signal_container(first)
        self.mount(volume)

    def test_hung_server_blocks_neither_root_nor_its_removal(self):
        volume = self.volume()
        self.assertEqual(self.pod(volume, "deadlock(); print('hangs')")[1], "hangs")
        self.assertRaises(PermissionError, os.listdir, volume / "databases")
        self.assertEqual(self.plugin.unpublish(volume), "OK")
        self.assertEqual(self.plugin.mounts(), [])

    def test_deadlocked_container_exits(self):
        volume = self.volume()
        for script in "deadlock(); print('hangs')", "if os.fork() == 0: deadlock(); print('hangs')":
            process, _ = self.pod(volume, script)
            self.plugin.kill()
            signal_container(process)
            self.assertRaises(subprocess.TimeoutExpired, process.wait, 1)
            self.plugin.start()
            process.wait(30)
        self.pod(volume, "deadlock(); print('exits'); os._exit(0)")[0].wait(30)

    def test_flood_with_descriptors_disturbs_no_other_pod(self):
        volume = self.volume()
        _, answer = self.pod(volume, """
            server = socket.create_server(("127.0.0.1", 0))
            for number in range(100):
                slow = socket.create_connection(server.getsockname())  # closing it takes an hour
                slow.setblocking(False)
                slow.send(bytes(1 << 23))
                try:
                    socket.send_fds(connect(), [b"junk"], [slow.fileno()] * 200)
                    slow.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 3600))
                except OSError:
                    pass
                threading.Thread(target=slow.close).start()
                if number == 7:
                    print("floods")""")
        self.assertEqual(answer, "floods")
        other = self.volume("other")
        self.mount(other)
        self.assertLess(len(os.listdir(f"/proc/{self.plugin.process.pid}/fd")), 40)
        self.assertEqual(self.plugin.volume_threads(), 2)
        self.assertEqual([self.plugin.unpublish(one) for one in (volume, other)], ["OK"] * 2)
        wait_until(lambda: not self.plugin.volume_threads(), 30, "the threads of the volumes end")

    def test_request_that_cannot_end_delays_only_its_own_volume(self):
        """One pod gives its connection to another one, which reads a request into a page that never arrives."""
        given, kept = self.volume("giver"), self.volume("keeper")
        address = f"\0{self.root}"
        giver, _ = self.pod(given, f"""
            device = ask()
            server = socket.create_server({address!r}, family=socket.AF_UNIX)
            print("listens")
            socket.send_fds(server.accept()[0], [b"x"], [device])""")
        keeper, answer = self.pod(kept, f"""
            link = socket.socket(socket.AF_UNIX)
            link.connect({address!r})
            os.readv(socket.recv_fds(link, 1, 1)[1][0], [page_that_never_arrives()])""")
        self.assertEqual(answer, "stalled")
        signal_container(giver)
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            removals = [pool.submit(self.plugin.unpublish, given) for _ in range(8)]
            other = self.volume("other")
            self.mount(other)
            self.assertEqual(self.plugin.unpublish(other), "OK")
            self.assertEqual({removal.result() for removal in removals}, {"UNAVAILABLE"})
        self.plugin.kill()  # a thread that waits in umount2() would keep the process from ending
        self.plugin.start()
        signal_container(keeper)
        wait_until(lambda: self.plugin.unpublish(given) == "OK", 30, "the volume is removed")

    def test_volumes_of_a_pod_are_limited(self):
        self.assertEqual([self.plugin.publish(self.plugin.target("pod", name)) for name in "abcde"], ["OK"] * 4 + ["INVALID_ARGUMENT"])
        self.volume("pod2")


def worker_of(node):
    return child_of(child_of(children(node.process.pid)[0], "mount"), "mount")


class Client(subprocess.Popen):
    """One SQLite connection in a container of its own."""

    PROGRAM = """if True:
        import sqlite3, sys
        db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=30)
        for line in sys.stdin:
            try:
                print(*[[row[0] for row in db.execute(statement)] for statement in line.split(";")][-1])
            except sqlite3.Error as error:
                print(error)"""

    def __init__(self, node):
        super().__init__([*in_container(), sys.executable, "-Iuc", self.PROGRAM, node.path("app.db")], text=True,
                         stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def execute(self, statements):
        """Returns the first column of the last result, or the error message."""
        print(statements, file=self.stdin, flush=True)
        return self.stdout.readline().strip()


class Sidecars(PluginCase):
    """As in a pod, the nodes cannot see their clients' processes."""

    def start(self, node):
        node.mount = str(self.volume(node.name) / "databases")
        node.prefix = in_container()
        os.chown(node.data, USER, USER)
        self.addCleanup(lambda: (signal_container(node.process), node.process.wait(30)))
        node.start()
        return node

    def trio(self):
        """Three members with quorum commits, the primary first."""
        network = Loopback(3)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = [ClusterNode(BINARY, self.root, network, store, number, ["--sync=quorum"]) for number in range(3)]
        for node in nodes:
            node.extra += ["--members", ",".join(member.url for member in nodes)]
            self.start(node)
        for node in nodes:
            node.wait_ready()
        return sorted(nodes, key=lambda node: not node.is_primary())

    def test_hot_restart_and_stop_need_no_plugin(self):
        node = self.start(Node(BINARY, self.root, "node"))
        self.plugin.kill()
        with Client(node) as db:
            db.execute("PRAGMA journal_mode=WAL; CREATE TABLE t(x)")
            for _ in range(3):
                os.kill(worker_of(node), signal.SIGKILL)
                db.execute("INSERT INTO t VALUES(1)")
                node.wait_ready()
        signal_container(node.process, signal.SIGTERM)
        self.assertEqual(node.process.wait(30), 0, node.log_tail())
        self.assertNotIn("abort", node.log_tail(100))
        with concurrent.futures.ThreadPoolExecutor() as pool:
            started = pool.submit(node.start)
            wait_until(lambda: "cannot reach the CSI plugin" in node.log_tail(), 30, "the node waits")
            self.plugin.start()
            started.result()
        node.wait_ready()
        with Client(node) as db:
            self.assertEqual(db.execute("SELECT count(*) FROM t"), "3")

    def test_connection_fails_after_its_sidecar_was_killed(self):
        node = self.start(Node(BINARY, self.root, "node"))
        with Client(node) as db:
            db.execute("PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF; CREATE TABLE t(x); INSERT INTO t VALUES(1);"
                       "BEGIN; INSERT INTO t VALUES(2)")
            signal_container(node.process)
            node.process.wait(30)
            wait_until(lambda: not is_mounted(node.mount), 30, "the plugin unmounts")
            self.assertNotEqual(attempt(f"touch {node.path('new.db')}", in_container())[0], 0)
            node.start()
            self.assertEqual(db.execute("COMMIT"), "disk I/O error")
        with Client(node) as db:
            self.assertEqual(db.execute("SELECT x FROM t"), "1")

    def test_application_cannot_lock_its_sidecar_out(self):
        node = self.start(Node(BINARY, self.root, "node"))
        run(f"""cd {node.mount}; mkdir directory; sqlite3 directory/app.db 'CREATE TABLE t(x)'; chmod 444 directory/app.db; chmod 0 directory
                umask 777; echo text | dd of=file conv=fsync""", prefix=in_container())
        signal_container(node.process)
        node.process.wait(30)
        node.start()
        node.wait_ready()
        node.verify("directory/app.db")
        self.assertNotIn("Permission denied", node.log_tail(100))

    def test_wrong_settings_are_explained(self):
        volume = self.volume()
        run(f"install -d -o {USER} {self.root}/data")
        mount = f"exec {BINARY} mount --data {self.root}/data {volume}"
        private = [word.replace("slave", "private") for word in in_container()]
        self.assertIn("use the directory databases", attempt(f"{mount}/other", in_container())[1])
        self.assertIn("only the node's own user", attempt(f"{mount}/databases --allow-other", in_container())[1])
        self.assertIn("HostToContainer", attempt(f"{mount}/databases", private)[1])
        run(f"{BINARY} doctor --data {self.root}/data {volume}/databases", prefix=in_container())

    def test_all_nodes_replace_the_same_files(self):
        mounts = [node.mount for node in self.trio()] * 10
        output = run(f"""for name in a b c d; do (for mount in {' '.join(mounts)}; do echo $mount >$mount/$name; done) & done
                         wait; cat {mounts[0]}/[a-d]""", prefix=in_container())
        self.assertEqual(output.split(), mounts[-1:] * 4)

    def test_kills_lose_no_forwarded_commit(self):
        nodes = self.trio()
        with Client(nodes[1]) as db:
            db.execute("PRAGMA journal_mode=WAL; CREATE TABLE t(x)")
        writer = textwrap.dedent("""
            import sqlite3, sys, uuid
            db = sqlite3.connect(f"file:{sys.argv[1]}?mode=rw", uri=True, isolation_level=None, timeout=60)
            for _ in range(10_000):
                db.execute("INSERT INTO t VALUES(?)", [row := uuid.uuid4().hex])
                print(row)""")
        acknowledged = set()
        for number in range(8):
            writers = [subprocess.Popen([*in_container(), sys.executable, "-Iuc", writer, node.path("app.db")], text=True,
                                        stdout=subprocess.PIPE) for node in nodes]
            for process in writers:
                rows = [line.strip() for line in itertools.islice(process.stdout, 20)]
                self.assertEqual(len(rows), 20, "\n".join(node.log_tail() for node in nodes))
                acknowledged.update(rows)
            victim = next(node for node in nodes if node.is_primary() == (number % 2 == 0))
            if number % 4 < 2:
                signal_container(victim.process)
                victim.process.wait(30)
                victim.start()
            else:
                killed = worker_of(victim)
                os.kill(killed, signal.SIGKILL)
                wait_until(lambda: worker_of(victim) not in (None, killed), 30, "a new worker starts")
            for node, process in zip(nodes, writers):
                node.wait_ready()
                signal_container(process)
                with process:
                    acknowledged.update(process.stdout.read().split())
        for node in nodes:
            with Client(node) as db:
                wait_until(lambda: acknowledged <= set(db.execute("SELECT x FROM t").split()), 30, f"{node.name} has every row")
                self.assertEqual(db.execute("PRAGMA integrity_check"), "ok")
