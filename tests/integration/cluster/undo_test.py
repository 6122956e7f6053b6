"""`sluice app`, `sluice undo`, named points and instances (decision 0051). tests/deploy/protect_test.py has the parts that need systemd."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import time
import types

from backup_case import FAST, BackupCase, add_rows, dump, execute, now, retention
from cases import BINARY, ROOT, USER, as_root, as_user, connect, count, settle, wait_until
from nodes import DIE_WITH_PARENT, detach, free_port, has_exited, small_disk
from run_on_test import ON_PRIMARY, SingleAppCase, send

# It logs its starts and its stop signal, and exits with the status in the file `exit`.
SHELL_APP = """echo $$ >>"$0/starts"
for name in TERM INT; do trap "echo $name >>$0/signals; exit 0" $name; done
until [ -e "$0/exit" ]; do sleep 0.05; done
status=$(cat "$0/exit"); [ -e "$0/broken" ] || rm "$0/exit"; echo "giving up" >&2; exit $status"""
# It answers 503 until the file `ready` exists, and no longer answers once `hang` exists.
WEB_APP = """
import http.server, os, sys, time
os.chdir(sys.argv[1])
print(os.getpid(), file=open("starts", "a"), flush=True)
class App(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if os.path.exists("hang"):
            os.unlink("hang")
            time.sleep(600)
        self.send_response(200 if os.path.exists("ready") else 503)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(sys.argv[2])), App).serve_forever()
"""


@contextlib.contextmanager
def interrupted_undo(case, node, *arguments):
    """Kills `sluice undo` after the data has begun to change. The node goes on at the end of the block."""
    with node.hold("before-import") as reached:
        with subprocess.Popen([BINARY, "undo", "--url", node.url, *arguments], stdout=subprocess.PIPE, text=True) as undo:
            try:
                reached()
            finally:
                undo.kill()
            case.assertIn("stopping the application", undo.stdout.read())
        yield


class ApplicationCase(BackupCase):
    user = ROOT

    def server(self, *flags, name="shop", command=None):
        key = f"{self.root}/{name}.key"
        os.makedirs(f"{self.directory}/{name}")
        self.sluice("backup", "keygen", key)
        node = self.node(name, extra=["--backup", self.url(name), "--backup-key-file", key, *FAST, "--set", f"name={name}", *flags], start=False)
        node.command = command or ["sh", "-c", SHELL_APP, self.root]
        node.start()
        self.wait_state(node, "running")
        return node

    def lines(self, name):
        path = pathlib.Path(self.root, name)
        return path.read_text(encoding="ascii").split() if path.exists() else []

    def wait_starts(self, count):
        wait_until(lambda: len(self.lines("starts")) == count, 30, lambda: self.lines("starts"))

    def wait_state(self, node, state):
        wait_until(lambda: node.status()["application"]["state"] == state, 30, node.log_tail)


class Control(ApplicationCase):
    def test_application_stays_stopped_until_it_is_started(self):
        for run_on in "primary", "all":
            with self.subTest(run_on=run_on):
                node = self.server("--run-on", run_on, "--set", "stop-signal=SIGINT", name=run_on)
                self.wait_starts(1)
                self.sluice("app", "stop")
                self.assertEqual((self.lines("signals"), has_exited(int(self.lines("starts")[0]))), (["INT"], True))
                node.stop()
                node.start()
                self.wait_state(node, "stopped")
                self.assertRegex(self.sluice("status")[0], "WARNING .*the application is stopped.*\n.*sluice app start")
                self.assertEqual(len(self.lines("starts")), 1)
                self.sluice("app", "start")
                self.sluice("app", "restart")
                self.assertEqual(len(self.lines("starts")), 3)
                node.stop()
                self.assertEqual(self.lines("signals"), ["INT"] * 3)
                for name in "starts", "signals":
                    os.unlink(f"{self.root}/{name}")

    def test_replacement_server_keeps_the_application_stopped(self):
        node = self.server()
        add_rows(node.path("app.db"))
        self.sluice("app", "stop")
        node.stop()
        shutil.rmtree(node.data)
        node.start()
        self.wait_state(node, "stopped")
        self.assertEqual(len(self.lines("starts")), 1)
        self.sluice("restore", "--all", "--output", self.root + "/copy")
        self.assertEqual(os.listxattr(self.root + "/copy"), [])

    def test_application_that_misses_its_start_timeout_is_failing(self):
        port = free_port()
        node = self.node("slow", extra=["--set", "start-timeout=500ms", "--proxy-listen", f"127.0.0.1:{free_port()}",
                                        "--proxy-target", f"127.0.0.1:{port}", "--restart-app"], start=False)
        node.command = ["sh", "-c", SHELL_APP, self.root]
        node.start()
        self.wait_state(node, "failing")

    def test_node_outlives_a_failing_application(self):
        node = self.server("--restart-app")
        self.file("broken")
        self.file("exit", "7")
        self.assertRegex(self.sluice("app", "restart", code=1)[1], "(?s)giving up.*failing.*status 7")
        os.unlink(self.root + "/exit")
        self.sluice("app", "start")
        self.assertNotIn("exit_status", node.status()["application"])

    def test_restart_that_the_application_asks_for_is_no_failure(self):
        node = self.server("--restart-app")
        for count, status in enumerate(["100", "1"], 2):
            time.sleep(3.2)  # an earlier end is always a failure
            self.file("exit", status)
            self.wait_starts(count)
            self.wait_state(node, "running")
            self.assertEqual(node.status()["application"].get("exit_status"), None if status == "100" else 1)

    def test_start_ends_what_a_kill_of_all_of_sluice_has_left(self):
        command = ["sh", "-c", 'setsid env -i sleep 600 & echo $! >>"$0/children"; echo $$ >>"$0/starts"; exec sleep 600', self.root]
        self.addCleanup(lambda: [os.kill(int(child), signal.SIGKILL) for child in self.lines("children") if not has_exited(int(child))])
        other = self.server(name="other", command=command)
        node = self.server(command=command)
        self.wait_starts(2)
        spared, left = zip(*(map(int, self.lines(name)) for name in ("starts", "children")), strict=True)
        runner = int(re.search(r"PPid:\t(\d+)", pathlib.Path(f"/proc/{left[0]}/status").read_text(encoding="ascii"))[1])
        node.process.send_signal(signal.SIGSTOP)
        os.kill(runner, signal.SIGKILL)
        node.kill()
        self.assertEqual([has_exited(process) for process in left], [False, False])
        node.start()
        self.wait_starts(3)
        self.assertEqual([has_exited(process) for process in left + spared], [True, True, False, False])
        for server in node, other:
            server.stop(status=128 + signal.SIGTERM)

    def test_node_without_an_application_says_so(self):
        self.backed_up()
        self.assertIn("does not run an application", self.sluice("app", "stop", code=1)[1])

    def test_empty_mount_is_a_warning(self):
        node = self.server()
        wait_until(lambda: "has no database and no file" in self.sluice("status")[0], 30, node.log_tail, interval=0.5)
        add_rows(node.path("app.db"))
        wait_until(lambda: "No problems" in self.sluice("status")[0], 30, node.log_tail)

    def test_health_check_holds_requests_and_ends_a_hang(self):
        port, proxy = free_port(), free_port()
        node = self.node("node", start=False, extra=["--restart-app", "--proxy-listen", f"127.0.0.1:{proxy}", "--proxy-target", f"127.0.0.1:{port}",
                                                     "--health-check", "/health", "--set", "health-timeout=2s"])
        node.command = [sys.executable, "-c", WEB_APP, self.root, str(port)]
        node.start()
        wait_until(lambda: "status 503" in node.status()["application"].get("cause", ""), 30, node.log_tail)
        with socket.create_connection(("127.0.0.1", proxy), 30) as client:
            client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            wait_until(lambda: node.status()["proxy"]["waiting"] == 1, 30, node.log_tail)
            self.file("ready")
            self.assertIn(b" 200 ", client.recv(100))
        self.file("hang")
        self.wait_starts(2)
        self.wait_state(node, "running")
        self.assertEqual(node.status()["application"]["exit_status"], 128 + signal.SIGKILL)

    def test_runner_obeys_no_other_user(self):
        path = self.root + "/runner"
        with subprocess.Popen([*DIE_WITH_PARENT, BINARY, "cluster", "run", "--socket", path, "--", "true"], stderr=subprocess.PIPE, text=True) as runner:
            try:
                wait_until(lambda: os.path.exists(path), 30, "the runner listens")
                os.chmod(path, 0o777)
                with as_user(USER), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as stranger:
                    stranger.settimeout(30)
                    wait_until(lambda: stranger.connect_ex(path) == 0, 30, "the runner accepts")
                    self.assertEqual(stranger.recv(100), b"")
            finally:
                runner.terminate()
            self.assertIn(f"refusing a node of user {USER}", runner.stderr.read())


class Undo(ApplicationCase):
    def state(self, node):
        top = pathlib.Path(node.mount)
        return {str(path.relative_to(top)): None if path.is_dir() else dump(path) if path.suffix == ".db" else path.read_bytes()
                for path in top.rglob("*") if not path.name.endswith(("-wal", "-shm"))}

    def install(self, node):
        os.makedirs(node.path("uploads/old"))
        for name, content in ("uploads/old/photo", os.urandom(400_000)), ("config", b"version 1"), ("gone", b"a file"):
            pathlib.Path(node.path(name)).write_bytes(content)
        add_rows(node.path("app.db"))
        add_rows(node.path("dropped.db"))
        self.sync(node)
        return self.state(node)

    def upgrade(self, node):
        add_rows(node.path("app.db"))
        shutil.rmtree(node.path("uploads/old"))
        for name in "gone", "dropped.db":
            os.unlink(node.path(name))
        os.makedirs(node.path("gone/now"))
        add_rows(node.path("gone/now/new.db"))
        pathlib.Path(node.path("config")).write_bytes(b"version 2")
        return self.state(node)

    def test_undo_returns_everything_and_can_be_undone(self):
        node = self.server("--local", "*.log")
        before, moment = self.install(node), now()
        pathlib.Path(node.path("app.log")).write_bytes(b"not in the backup")
        after = self.upgrade(node)
        self.assertIn("begins after", self.sluice("undo", "10", "minutes", "ago", code=1)[1])
        self.assertEqual((self.state(node), len(self.lines("starts"))), (after, 1))

        out = self.sluice("undo", moment)[0]
        self.assertEqual((self.state(node), len(self.lines("starts"))), ({**before, "app.log": b"not in the backup"}, 2))
        self.sluice("app", "stop")
        self.sluice("undo", out.split("sluice undo ")[1].split()[0])
        self.assertEqual(self.state(node), after)
        self.wait_state(node, "stopped")

    def test_node_finishes_an_undo_after_a_crash_without_the_bucket(self):
        node = self.server()
        before, moment = self.install(node), now()
        self.upgrade(node)
        with interrupted_undo(self, node, moment):
            self.assertEqual(node.get("/v1/ready")[0], 503)
            self.assertRaisesRegex(OSError, "busy", open, node.path("config"))
            self.assertIn("finishing an undo", self.sluice("app", "start", code=1)[1])
            node.kill()
        os.rename(self.directory, self.directory + ".away")
        pathlib.Path(self.directory).touch()
        node.start()
        self.wait_state(node, "running")
        self.assertEqual((self.state(node), len(self.lines("starts"))), (before, 2))
        self.assertFalse(os.path.exists(f"{node.data}/tmp/restore/plan"))
        node.kill()

    def test_machine_that_is_lost_in_an_undo_leaves_a_whole_state(self):
        node = self.server()
        before, moment = self.install(node), now()
        after = self.upgrade(node)

        def restored():
            copy = self.output()
            self.sluice("restore", "--all", "--backup-key-file", f"{self.root}/shop.key", "-o", copy, self.url("shop"))
            return self.state(types.SimpleNamespace(mount=copy))
        with interrupted_undo(self, node, moment):
            self.assertIn("until the undo is finished", self.sluice("backup", "flush", "--url", node.url, code=1)[0])
            self.assertEqual(restored(), after)
        self.wait_state(node, "running")
        self.sync(node)
        self.assertEqual(restored(), before)

    def lose_machine_in_an_undo(self):
        """With commits that wait for the bucket, which then has a part of the undo. Returns the states before and after the upgrade."""
        node = self.server("--sync", "backup")
        before, moment = self.install(node), now()
        after = self.upgrade(node)
        with interrupted_undo(self, node, moment):
            node.kill()
        node.detach_dead()
        shutil.rmtree(node.data)
        return node, before, after

    def test_new_machine_finishes_an_undo_whose_uploads_count(self):
        node, before, after = self.lose_machine_in_an_undo()
        copy = self.output()
        self.assertIn("part of an undo", self.sluice("restore", "--all", "--backup-key-file", f"{self.root}/shop.key", "-o", copy, self.url("shop"))[0])
        self.assertEqual(self.state(types.SimpleNamespace(mount=copy)), after)
        clone = self.node("clone", extra=["--restore-from", self.url("shop"), "--backup-key-file", f"{self.root}/shop.key"])
        self.assertEqual(self.state(clone), after)
        node.start()
        self.wait_state(node, "running")
        self.assertEqual((self.state(node), len(self.lines("starts"))), (before, 2))

    def test_accepted_part_of_an_undo_is_never_undone_later(self):
        node, _, _ = self.lose_machine_in_an_undo()
        min(pathlib.Path(self.directory, "shop/dropped.db").rglob("*.ltx")).write_bytes(b"only the undo needs this")
        node.start()
        node.await_refusal("cannot finish an undo")
        self.assertRaisesRegex(OSError, "busy", open, node.path("app.db"))
        os.unlink(f"{node.data}/unfinished-undo")
        wait_until(lambda: "unfinished_undo" not in node.status(), 30, node.log_tail)
        self.sluice("app", "start")
        content = add_rows(node.path("app.db"))
        node.stop()
        node.start()
        self.wait_state(node, "running")
        self.assertEqual(dump(node.path("app.db")), content)

    def test_stop_by_the_operator_outlasts_an_undo_whose_command_was_killed(self):
        node = self.server()
        before, moment = self.install(node), now()
        self.upgrade(node)
        for stops_first in True, False:
            if stops_first:
                self.sluice("app", "stop")
            add_rows(node.path("app.db"))
            with interrupted_undo(self, node, moment):
                if not stops_first:
                    self.sluice("app", "stop")
                self.wait_state(node, "restoring")
            self.wait_state(node, "stopped")
            self.assertEqual(self.state(node), before)
            self.sluice("app", "start")

    def test_undo_that_the_node_cannot_finish_can_be_replaced(self):
        node = self.server()
        before, moment = self.install(node), now()
        self.upgrade(node)
        with interrupted_undo(self, node, moment):
            node.kill()
        for staged in pathlib.Path(node.data, "tmp/restore").glob("database-*"):
            staged.unlink()
        node.start()
        node.await_refusal("cannot finish an undo")
        self.assertIn("not finished an undo", self.sluice("restore", "--in-place", "--timestamp", moment, "uploads", code=1)[1])
        self.sluice("undo", moment)
        self.assertEqual((self.state(node), len(self.lines("starts"))), (before, 2))

    def test_large_database_returns_by_its_changed_pages(self):
        node = self.server()
        for journal_mode in "wal", "delete":
            path = node.path(f"{journal_mode}.db")
            execute(path, f"""PRAGMA journal_mode={journal_mode}; CREATE TABLE t(x); CREATE TABLE gone(y); INSERT INTO gone VALUES(1);
                WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 3000) INSERT INTO t SELECT randomblob(3000) FROM c""")
            self.sync(node)
            before, moment = dump(path), now()
            execute(path, "DELETE FROM t WHERE rowid % 100 = 0; DROP TABLE gone; CREATE TABLE new(z); INSERT INTO new VALUES(randomblob(300000))")
            after = dump(path)
            with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as reader:
                if journal_mode == "delete":  # with a WAL, even a reader has a file open for writing
                    reader.execute("SELECT * FROM new").fetchall()
                out = self.sluice("undo", moment)[0]
                self.assertEqual(reader.execute("SELECT y FROM gone").fetchall(), [(1,)])
            self.assertNotIn("downloading", out)
            self.assertEqual(dump(path), before)
            self.assertNotIn("downloading", self.sluice("undo", out.split("sluice undo ")[1].split()[0])[0])
            self.assertEqual(dump(path), after)
        self.sluice("backup", "verify")

    def test_no_other_program_writes_meanwhile(self):
        node = self.server()
        before, moment = self.install(node), now()
        after = self.upgrade(node)
        with open(node.path("config"), "ab"):
            self.assertIn(f"(process {os.getpid()}) can still write", self.sluice("undo", moment, code=1)[1])
        self.assertEqual(self.state(node), after)
        self.wait_state(node, "running")

        with contextlib.ExitStack() as running:
            with node.hold("before-import") as reached:
                undo = running.enter_context(subprocess.Popen([BINARY, "undo", moment], stdout=subprocess.DEVNULL))
                reached()
                for change in (lambda path: open(path, "ab"), os.unlink, lambda path: os.chmod(path, 0), lambda path: os.mkdir(path + "2")):
                    self.assertRaisesRegex(OSError, "Read-only", change, node.path("config"))
                self.assertIn("another restore", self.sluice("undo", moment, code=1)[1])
        self.assertEqual((undo.returncode, self.state(node)), (0, before))
        os.unlink(node.path("config"))

    def test_everything_returns_exactly_after_it_was_removed(self):
        node = self.server()
        self.install(node)
        os.link(node.path("config"), node.path("uploads/config"))
        os.setxattr(node.path("config"), "user.note", b"kept")
        os.chown(node.mount, 12, 34)
        subprocess.run(["sqlcipher", node.path("secret.db"), "PRAGMA key='k'; CREATE TABLE t AS SELECT 7"], check=True, capture_output=True)
        secret = pathlib.Path(node.path("secret.db")).read_bytes()
        self.sluice("backup", "point", "add", "full")
        subprocess.run("rm -r *; chown 0:0 .", shell=True, cwd=node.mount, check=True)
        self.sluice("backup", "point", "add", "empty")
        self.assertIn("would link uploads/config", self.sluice("undo", "--dry-run", "full")[0])
        self.assertEqual(os.listdir(node.mount), [])
        self.sluice("undo", "full")
        self.assertTrue(os.path.samefile(node.path("config"), node.path("uploads/config")))
        self.assertEqual((os.getxattr(node.path("config"), "user.note"), os.stat(node.mount)[4:6]), (b"kept", (12, 34)))
        self.assertEqual(pathlib.Path(node.path("secret.db")).read_bytes(), secret)
        self.sluice("undo", "empty")
        self.assertEqual(os.listdir(node.mount), [])

    def test_unchanged_databases_stay_untouched_and_a_damaged_point_changes_nothing(self):
        node = self.server()
        self.install(node)
        self.sluice("backup", "point", "add", "good")
        add_rows(node.path("app.db"))
        position = node.position("dropped.db")
        shutil.rmtree(self.directory + "/shop/.sluice-files/packs")  # which only the unchanged photo needs
        self.assertNotIn("dropped.db", self.sluice("undo", "--force", "good")[0])
        self.assertEqual(node.position("dropped.db"), position)

        os.unlink(node.path("uploads/old/photo"))
        add_rows(node.path("app.db"))
        present, starts = self.state(node), len(self.lines("starts"))
        shutil.rmtree(self.directory + "/shop/.sluice-files/packs", ignore_errors=True)
        self.assertIn("nothing was changed", self.sluice("undo", "good", code=1)[1])
        self.assertEqual((self.state(node), len(self.lines("starts"))), (present, starts))

    def test_force_repairs_what_the_disk_has_damaged(self):
        node = self.server()
        before = self.install(node)
        self.sluice("backup", "point", "add", "good")
        node.stop()
        for name in "app.db", "uploads/old/photo":
            damaged = pathlib.Path(node.data, "fs", name)
            times = damaged.stat()
            with damaged.open("r+b") as file:
                os.pwrite(file.fileno(), b"rotten" * 100, 4096)
            os.utime(damaged, ns=(times.st_atime_ns, times.st_mtime_ns))
        node.start()
        self.wait_state(node, "running")
        self.sluice("undo", "--force", "good")
        self.assertEqual(self.state(node), before)

    def test_files_alone_start_without_the_bucket_and_keep_their_inode_numbers(self):
        node = self.server()
        pathlib.Path(node.path("calendar")).write_bytes(b"event")
        inode = os.stat(node.path("calendar")).st_ino
        node.stop()
        os.rename(self.directory, self.root + "/away")
        small_disk(self.root + "/other", 1)  # it takes the mount's device number
        self.addCleanup(detach, self.root + "/other")
        node.start()
        self.wait_state(node, "running")
        self.assertEqual(os.stat(node.path("calendar")).st_ino, inode)
        with open(node.path("calendar"), "rb"):  # a client of the dead mount
            node.kill()
            node.start()
            self.assertNotEqual(os.stat(node.path("calendar")).st_ino, inode)
        os.rename(self.root + "/away", self.directory)

    def test_named_point_outlives_the_retention(self):
        node = self.server(*retention("1s"), "--backup-snapshot-interval", "500ms")
        before, moment = self.install(node), now()
        self.sluice("backup", "point", "add", "before-upgrade")
        self.assertIn("exists", self.sluice("backup", "point", "add", "before-upgrade", code=1)[1])
        self.upgrade(node)

        def has_expired():
            add_rows(node.path("app.db"), rows=1)
            pathlib.Path(node.path("config")).write_bytes(os.urandom(8))
            return subprocess.run([BINARY, "restore", "--timestamp", moment, "-o", self.output(), "config"], capture_output=True, check=False).returncode
        wait_until(has_expired, 60, "the retention has passed", interval=0.3)
        self.sluice("undo", moment, code=1)
        for command in ["status"], ["backup", "list"]:
            self.assertRegex(self.sluice(*command)[0], r"(?s)(Files: 1 |1 file).*\nbefore-upgrade +20")
        self.sluice("undo", "before-upgrade")
        self.assertEqual(self.state(node), before)

        copy = self.output()
        self.sluice("restore", "--point", "before-upgrade", "--backup-key-file", self.root + "/shop.key", "-o", copy, self.url("shop/dropped.db"))
        self.assertEqual(dump(copy), before["dropped.db"])
        self.sluice("backup", "point", "remove", "before-upgrade")
        self.assertNotIn("before-upgrade", self.sluice("status")[0])
        self.assertIn("no point named", self.sluice("undo", "before-upgrade", code=1)[1])
        self.assertEqual([path for path in pathlib.Path(self.directory).rglob("*") if "before-upgrade" in str(path) and path.is_file()], [])

    def test_whole_window_of_the_status_can_be_restored(self):
        node = self.node("shop", start=False)
        os.mkdir(node.data + "/fs")
        content = add_rows(node.data + "/fs/app.db", rows=5000)
        node.extra += ["--backup", self.url()]
        node.start()
        begins = wait_until(lambda: json.loads(node.get("/v1/cluster")[1])["backups"][0]["restorable_from_ms"], 30, node.log_tail)
        add_rows(node.path("app.db"))
        self.sluice("undo", time.strftime("%FT%T", time.gmtime(begins // 1000)) + f".{begins % 1000:03}Z")
        self.assertEqual(dump(node.path("app.db")), content)

    def test_commands_find_an_instance_by_its_name_or_a_path(self):
        shop, blog = self.server(), self.server(name="blog")
        content = add_rows(blog.path("app.db"))
        add_rows(shop.path("app.db"), rows=3)
        self.assertRegex(self.sluice("status")[0], f"(?s)\nblog +{blog.mount} +running.*\nshop +{shop.mount} ")
        self.assertIn("--instance: blog shop", self.sluice("undo", "1s ago", code=1)[1])
        self.assertIn("there are: blog shop", self.sluice("status", "wiki", code=1)[1])
        for chosen in ["blog"], ["--instance", blog.path("app.db")]:
            self.assertEqual(json.loads(self.sluice("status", "--json", *chosen)[0])["mount"], blog.mount)
        self.sluice("backup", "flush", "-i", "blog")
        copy = self.output()
        self.sluice("restore", "--timestamp", "0 seconds ago", "-o", copy, blog.path("app.db"))
        self.assertEqual(dump(copy), content)


class Cluster(SingleAppCase):
    def test_stopped_application_stays_stopped_in_a_failover(self):
        self.start_cluster(*ON_PRIMARY)
        first, second, third = self.nodes
        send(third, "POST", "/one")
        self.assertEqual(self.sluice("app", "stop", "--url", third.url)[1], "")
        second.promote()
        self.assertEqual([node.status()["application"]["state"] for node in self.nodes], ["stopped"] * 3)
        self.assertEqual([os.listxattr(node.mount) for node in self.nodes], [[]] * 3)
        self.sluice("app", "start", "--url", first.url)
        self.assertEqual(send(first, "GET", "/")["node"], "node1")
        self.assertEqual(len(self.instances()), 2)
        self.assert_no_overlap()

    def test_node_that_was_down_or_replaced_learns_of_a_stop_and_a_start(self):
        self.start_cluster(*ON_PRIMARY)
        first, second, third = self.nodes
        third.stop()
        shutil.rmtree(third.data)
        self.sluice("app", "stop", "--url", first.url)
        third.start()
        wait_until(lambda: third.status()["application"]["state"] == "stopped", 30, third.log_tail)
        self.wait_until_whole()
        third.promote()
        second.stop()
        self.assertEqual(len(self.instances()), 1)
        self.sluice("app", "start", "--url", third.url)
        second.start()
        self.wait_until_whole()
        second.promote()
        self.assertEqual(send(first, "GET", "/")["node"], "node1")

    def test_successor_finishes_an_undo_of_quorum_commits(self):
        self.check_successor_finishes_an_undo("quorum")

    def test_successor_finishes_an_undo_of_asynchronous_commits(self):
        self.check_successor_finishes_an_undo("async")

    def test_successor_confirms_no_commit_that_the_undo_would_erase(self):
        self.start_cluster(*ON_PRIMARY, "--sync", "quorum", "--replica-writes", "forward", "--backup", f"file://{self.root}/bucket")
        former = self.nodes[0]
        add_rows(former.path("other.db"))
        send(former, "POST", "/one")
        self.sluice("backup", "point", "add", "good", "--url", former.url)
        send(former, "POST", "/two")
        settle(*self.nodes)
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(contextlib.closing(connect(node.path("other.db")))) for node in self.nodes[1:]]
            for client in clients:
                client.execute("PRAGMA busy_timeout=100")
                client.execute("SELECT count(*) FROM t").fetchall()
            holds = [stack.enter_context(node.hold("before-import")) for node in self.nodes[1:]]
            with as_root(), interrupted_undo(self, former, "good"):
                former.kill()
            holds[self.nodes.index(self.primary()) - 1]()
            for client in clients:
                self.assertRaises(sqlite3.OperationalError, client.execute, "DELETE FROM t")
        self.assertEqual(send(self.nodes[1], "GET", "/")["notes"], ["one"])
        self.assertEqual(count(self.nodes[1].path("other.db")), 50)

    def check_successor_finishes_an_undo(self, sync):
        self.start_cluster(*ON_PRIMARY, "--sync", sync, "--backup", f"file://{self.root}/bucket")
        former = self.nodes[0]
        send(former, "POST", "/one")
        self.sluice("backup", "point", "add", "good", "--url", former.url)
        send(former, "POST", "/two")
        with as_root(), interrupted_undo(self, former, "good"):
            settle(former, *self.nodes[1:])
            former.kill()
        successor = self.primary()
        self.assertEqual(send(successor, "GET", "/")["notes"], ["one"])
        send(successor, "POST", "/three")
        former.start()
        self.assertNotIn("half restored", self.sluice("status", "--url", former.url)[0])
        self.wait_until_whole()
        former.promote()
        self.assertEqual(send(successor, "GET", "/")["notes"], ["one", "three"])
