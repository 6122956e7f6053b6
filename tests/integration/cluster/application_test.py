"""Tests `sluice mount ... -- APP`: start when ready, signal forwarding and the exit status."""

import json
import os
import signal
import subprocess
import sys
import time
import unittest

from cases import BINARY, ClusterCase, as_root, connect, fill, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from nodes import WITHOUT_HOT_RESTART, child_of, free_port, is_mounted, user_prefix


class Application(ClusterCase):
    flags = []

    @as_root()
    def run_with(self, *application, extra=()):
        """A primary with an application; (process, node)."""
        node = self.node("app", start=False)
        command = [BINARY, "mount", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", *node.owner_flags(), *extra,
                   *self.flags, node.mount, "--", *application]
        with open(node.log_path, "wb") as log:
            node.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        return node

    def finish(self, node, seconds=60):
        code = node.process.wait(seconds)
        self.assertFalse(is_mounted(node.mount), "the mount is left behind")
        return code

    def test_exit_codes(self):
        for script, code in (("exit 0", 0), ("exit 42", 42), ("kill -9 $$", 137)):
            node = self.run_with("sh", "-c", script)
            self.assertEqual(self.finish(node), code, node.log_tail())

    def test_application_that_cannot_start(self):
        self.assertEqual(self.finish(self.run_with("/no/such/program")), 127)
        self.assertEqual(self.finish(self.run_with(self.file("not-executable"))), 126)

    def test_application_finds_the_mount_ready(self):
        script = ("import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.execute('CREATE TABLE t(x)');"
                  "db.execute('INSERT INTO t VALUES(1)'); db.commit(); db.close()")
        node = self.run_with(*user_prefix(self.user), sys.executable, "-c", script, os.path.join(self.root, "app", "a.db"))
        self.assertEqual(self.finish(node), 0, node.log_tail())
        with as_root():
            self.assertTrue(os.path.exists(os.path.join(node.data, "fs", "a.db")))

    def test_signals_reach_the_application(self):
        ready = os.path.join(self.root, "ready")
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
            script = f"trap 'exit 7' TERM INT QUIT HUP USR1 USR2; : > {ready}; while :; do sleep 0.05; done"
            node = self.run_with("sh", "-c", script)
            wait_until(lambda: os.path.exists(ready), 30, f"the application runs\n{node.log_tail()}")
            node.process.send_signal(number)
            self.assertEqual(self.finish(node), 7, f"{number}\n{node.log_tail()}")
            os.unlink(ready)

    def test_mount_outlasts_the_application_when_the_process_group_is_stopped(self):
        ready = os.path.join(self.root, "ready")
        script = f"trap '' TERM; : > {ready}; while [ -e {ready} ]; do sleep 0.05; done; sleep 0.5; sqlite3 $0/a.db 'CREATE TABLE t(x)'"
        node = self.run_with("sh", "-c", script, os.path.join(self.root, "app"))
        wait_until(lambda: os.path.exists(ready), 30, node.log_tail)
        with as_root():
            os.killpg(node.process.pid, signal.SIGTERM)
        os.unlink(ready)
        self.assertEqual(self.finish(node), 0, node.log_tail())

    def test_stop_signal_to_every_process_of_sluice_reaches_the_application(self):
        ready = os.path.join(self.root, "ready")
        node = self.run_with("sh", "-c", f"trap 'exit 7' TERM; : > {ready}; while :; do sleep 0.05; done")
        wait_until(lambda: os.path.exists(ready), 30, node.log_tail)
        with as_root():
            runner = child_of(node.process.pid, "internal-run")
            for pid, number in (runner, signal.SIGSTOP), (runner, signal.SIGTERM), (node.process.pid, signal.SIGTERM):
                os.kill(pid, number)
            time.sleep(0.1)  # the supervisor passes its signal on while the runner's own is still pending
            os.kill(runner, signal.SIGCONT)
        self.assertEqual(self.finish(node), 7, node.log_tail())

    def test_application_of_a_replica_waits_until_it_has_caught_up(self):
        primary = self.node("primary")
        db = connect(primary.path("a.db"))
        fill(db, 500)
        db.close()
        seen = os.path.join(self.root, "seen")
        script = ("import sqlite3, sys; db = sqlite3.connect(sys.argv[1]);"
                  "open(sys.argv[2], 'w').write(str(db.execute('SELECT count(*) FROM t').fetchone()[0]))")
        node = self.run_with("python3", "-c", script, os.path.join(self.root, "app", "a.db"), seen,
                             extra=("--primary-url", primary.url))
        self.assertEqual(self.finish(node), 0, node.log_tail())
        with open(seen, encoding="ascii") as file:
            self.assertEqual(file.read(), "500")

    def test_sigterm_interrupts_wait_for_primary(self):
        node = self.run_with("sh", "-c", f": > {self.root}/started",
                             extra=("--primary-url", f"http://127.0.0.1:{free_port()}"))
        wait_until(lambda: "waits until this node is ready" in node.log_tail(), 30, "it waits")
        self.assertFalse(os.path.exists(self.root + "/started"))
        node.process.send_signal(signal.SIGTERM)
        self.assertEqual(self.finish(node), 0, node.log_tail())
        self.assertFalse(os.path.exists(self.root + "/started"))

    def test_no_wait_sync(self):
        node = self.run_with("sh", "-c", "exit 5",
                             extra=("--no-wait-sync", "--primary-url", f"http://127.0.0.1:{free_port()}"))
        self.assertEqual(self.finish(node), 5, node.log_tail())

    def test_commands_of_the_configuration_run_in_order(self):
        trace = os.path.join(self.root, "trace")
        mount = os.path.join(self.root, "app")
        config = self.file("sluice.yml", f"""
fuse: {{dir: "{mount}"}}
data: {{dir: "{mount}-data"}}
http: {{addr: "127.0.0.1:{free_port()}"}}
exec:
  - cmd: "sh -c 'echo first >> {trace}'"
    if-candidate: true
  - cmd: "sh -c 'echo second >> {trace}; exit 3'"
""")
        os.makedirs(mount)
        self.sluice("mount", *self.flags, "--config", config, code=3)
        with open(trace, encoding="ascii") as file:
            self.assertEqual(file.read(), "first\nsecond\n")

    def test_external_unmount_stops_the_node(self):
        node = self.node("primary", extra=self.flags)
        with as_root():
            subprocess.run(["umount", node.mount], check=True, timeout=30)
        self.assertEqual(node.process.wait(30), 1)
        self.assertIn("unmounted or aborted externally", node.log_tail())


class WithoutHotRestart(Application):
    flags = WITHOUT_HOT_RESTART


class PromotionAtStart(ClusterCase):
    def test_node_waits_for_the_migration_of_the_primary(self):
        network = Loopback(2)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        nodes = first, second = [ClusterNode(BINARY, self.root, network, store, number) for number in range(2)]
        for node in nodes:
            self.addCleanup(node.close)
            migration = f"sh -c 'until [ -e {self.root}/migrated ]; do sleep 0.02; done; mkdir {node.path(node.name)}'"
            config = {"lease": {"promote": True}, "replica": {"writes": "wait"}, "exec": [{"cmd": migration}, {"cmd": "sleep 600"}]}
            node.extra += ["--config", self.file(node.name + ".yml", json.dumps(config))]
        first.start()
        wait_until(lambda: "started sh" in first.log_tail(100), 60, first.log_tail)
        second.start()
        wait_until(lambda: "lease.promote: waiting" in second.log_tail(100) or second.is_primary(), 60, second.log_tail)
        self.assertTrue(first.is_primary())
        self.file("migrated")
        wait_until(lambda: "started sleep" in second.log_tail(100), 60, second.log_tail)
        self.assertTrue(second.is_primary())
        self.assertEqual(sorted(name for name in os.listdir(second.mount) if name.startswith("node")), ["node0", "node1"])


if __name__ == "__main__":
    unittest.main()
