"""The evidence behind the status, and who is told when it is missing (decision 0056)."""

import contextlib
import json
import os
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import container_volumes_test
from backup_case import FAST, add_rows, dump
from cases import BINARY, OTHER_USER, ROOT, ClusterCase, wait_until
from heartbeats import SECRET, Heartbeats
from init_cluster import create_init_cluster, wait_for_members
from nodes import DIE_WITH_PARENT, detach, fill_disk, free_port, small_disk
from object_stores import Minio, program, use_credentials


class AlertCase(ClusterCase):
    user = ROOT

    def setUp(self):
        super().setUp()
        self.heartbeats = Heartbeats()
        self.addCleanup(self.heartbeats.close)
        self.reports = Path(self.file("reports"))
        self.settings = ["--set", f"heartbeat-url={self.heartbeats.url}", "--set", "heartbeat-interval=1s"]
        self.backup = self.root + "/backup"

    def server(self, *flags, start=True):
        return self.node("server", extra=["--backup", "file://" + self.backup, *FAST, *self.settings,
                                          "--set", f"alert-command=cat >>{self.reports}", *flags], start=start)

    def await_kinds(self, node, *wanted):
        """Returns the overview."""
        seen = {}

        def has_them():
            seen.update(json.loads(node.get("/v1/cluster")[1]))
            return {problem["kind"] for problem in seen["problems"]} == set(wanted)
        wait_until(has_them, 60, lambda: f"{wanted} in {seen['problems']}", interval=0.1)
        return seen


class Evidence(AlertCase):
    def test_each_fault_of_an_idle_server_is_a_problem(self):
        small_disk(self.root + "/disk", 32)
        self.addCleanup(detach, self.root + "/disk")
        node = self.server(start=False)
        node.data = self.root + "/disk/data"
        node.start()
        add_rows(node.path("app.db"))
        self.assertRegex(self.await_kinds(node)["summary"], r"^Protected if file:.* up to \d+ s ago$")
        self.assertRegex(self.sluice("status", "--check", "--url", node.url)[0], r"\AProtected.*\nNo problems.\n\Z")

        os.mkdir(self.root + "/elsewhere")
        os.symlink("/etc", node.path("settings"))
        os.symlink("app.db", node.path("alias.db"))
        for target in "../elsewhere/other.db", self.root + "/elsewhere":
            os.symlink(target, node.path("link"))
            self.assertIn("At risk", self.await_kinds(node, "outside_data")["summary"])
            os.unlink(node.path("link"))
            self.await_kinds(node)

        os.mkdir(node.path("inner"))
        subprocess.run(["mount", "-t", "tmpfs", "inner", node.path("inner")], check=True, timeout=30)
        self.await_kinds(node, "outside_data")
        subprocess.run(["umount", "--lazy", node.path("inner")], check=True, timeout=30)

        subprocess.run(["mount", "-t", "tmpfs", "cover", node.mount], check=True, timeout=30)
        self.await_kinds(node, "mount")
        subprocess.run(["umount", "--lazy", node.mount], check=True, timeout=30)

        subprocess.run(["mount", "-o", "bind,ro", self.backup, self.backup], check=True, timeout=30)
        self.addCleanup(detach, self.backup)
        self.assertIn("At risk", self.heartbeats.await_failure("Read-only file system"))
        detach(self.backup)
        self.await_kinds(node)

        filler = fill_disk(self.root + "/disk")
        self.heartbeats.await_failure("At risk: the node cannot write to its disk")
        os.unlink(filler)
        self.await_kinds(node)

        os.rename(node.data, node.data + ".moved")
        self.assertIn("has been removed", self.sluice("status", "--check", "--url", node.url, code=2)[0])
        os.rename(node.data + ".moved", node.data)

    def test_emptied_bucket_is_noticed_and_filled_again(self):
        node = self.server()
        rows = add_rows(node.path("app.db"))
        add_rows(node.path("deleted.db"))
        self.sluice("backup", "point", "add", "old", "--url", node.url)
        os.unlink(node.path("deleted.db"))
        self.sluice("backup", "flush", "--url", node.url)
        os.rename(self.backup, self.backup + ".gone")
        os.makedirs(self.backup, exist_ok=True)
        self.heartbeats.await_failure("are lost, including old")
        overview = self.await_kinds(node, "restore_points_lost")
        self.assertGreater(overview["backups"][0]["restorable_from_ms"], overview["backups"][0]["named_points"][0]["time_ms"])
        self.sluice("restore", "-o", self.root + "/copy.db", f"file://{self.backup}/app.db")
        self.assertEqual(dump(self.root + "/copy.db"), rows)

    def test_application_that_cannot_write(self):
        node = self.server("--restart-app", "--owner", f"{OTHER_USER}:{OTHER_USER}", start=False)
        node.command = ["setpriv", "--reuid", str(OTHER_USER), "--", "sleep", "600"]
        node.start()
        add_rows(node.path("app.db"))
        self.await_kinds(node, "permissions")
        os.chown(node.path("app.db"), OTHER_USER, OTHER_USER)
        self.await_kinds(node)
        add_rows(node.path("second.db"))
        self.assertIn("At risk", self.await_kinds(node, "permissions")["summary"])
        os.chmod(node.path("second.db"), 0o444)
        self.await_kinds(node)

    def test_files_from_before_a_restart_are_not_protected_until_they_are_uploaded(self):
        use_credentials()
        store = Minio(self.root)
        self.addCleanup(store.kill)
        store.start()
        node = self.node("server", extra=["--backup", store.url("slow") + "&limit-upload=100", *FAST])
        add_rows(node.path("app.db"))
        self.await_kinds(node)
        with open(node.path("video"), "wb") as video:
            video.write(os.urandom(15 << 20))
            os.fsync(video.fileno())
        node.kill()
        node.start()
        self.assertIn("still uploading", self.await_kinds(node, "backup_unconfirmed")["problems"][0]["message"])


class Receivers(AlertCase):
    def test_command_hears_of_a_problem_and_of_its_end_by_a_restart(self):
        node = self.server()
        add_rows(node.path("app.db"))
        self.heartbeats.await_success()
        os.symlink("/elsewhere/other.db", node.path("other.db"))
        wait_until(lambda: "other.db is a link" in self.reports.read_text(), 60, node.log_tail)
        wait_until(Path(node.data, "reported-problems").exists, 60, node.log_tail)
        node.stop()
        os.unlink(node.data + "/fs/other.db")
        self.reports.write_text("")
        node.start()
        wait_until(lambda: "No problems" in self.reports.read_text(), 60, node.log_tail)

    def test_mistyped_url_stops_nothing(self):
        node = self.server("--set", "heartbeat-url=example.com/" + SECRET)
        add_rows(node.path("app.db"))
        self.assertNotIn(SECRET, str(self.await_kinds(node, "alerts")))

    def test_failing_receiver_is_a_problem_that_shows_no_secret(self):
        node = self.server()
        self.heartbeats.status = 404
        self.assertIn("status 404", self.await_kinds(node, "alerts")["problems"][0]["message"])
        self.heartbeats.status = 200
        self.await_kinds(node)
        self.heartbeats.close()
        self.await_kinds(node, "alerts")
        for path in "/v1/cluster", "/v1/status", "/metrics":
            self.assertNotIn(SECRET.encode(), node.get(path)[1])
        self.assertNotIn(SECRET, node.log_tail(1000).split("\n", 1)[1])  # the test has logged the command line

    def test_status_200_is_no_delivery_if_its_body_says_otherwise(self):
        node = self.server()
        answers = {b"OK (not found)": "knows no check", b"OK (rate limited)": "has ignored", b'{"ok":false}': "does not confirm",
                   b"<!DOCTYPE html>": "a web page"}
        for answer, cause in answers.items():
            self.heartbeats.answer = answer
            wait_until(lambda cause=cause: cause in node.get("/v1/cluster")[1].decode(), 30, cause)
        self.heartbeats.answer = b'{"ok":true}'
        self.await_kinds(node)

    def test_ntfy_gets_the_report(self):
        address = f"127.0.0.1:{free_port()}"
        ntfy = subprocess.Popen([*DIE_WITH_PARENT, program("ntfy", "ntfy"), "serve", "--listen-http", address, "--log-level", "error"])
        self.addCleanup(ntfy.wait)
        self.addCleanup(ntfy.kill)
        node = self.server("--set", f"alert-command=curl -fsS --data-binary @- http://{address}/topic")
        os.symlink("/elsewhere/other.db", node.path("other.db"))

        def messages():
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/topic/json?poll=1", timeout=30) as answer:
                return answer.read().decode()
            return ""
        wait_until(lambda: "other.db is a link" in messages(), 60, node.log_tail, interval=0.5)
        os.unlink(node.path("other.db"))
        wait_until(lambda: "No problems" in messages(), 60, node.log_tail, interval=0.5)

    def test_page_needs_its_link(self):
        node = self.server()
        add_rows(node.path("app.db"))
        with subprocess.Popen([*DIE_WITH_PARENT, BINARY, "status", "--page", "--url", node.url], stdout=subprocess.PIPE, text=True) as page:
            try:
                base, token = next(line for line in page.stdout if "http://" in line).split()[-1].split("#")

                def get(given):
                    request = urllib.request.Request(base + "v1/machine", headers={"Authorization": "Bearer " + given})
                    with urllib.request.urlopen(request, timeout=60) as answer:
                        return answer.read()
                self.assertIn(b"app.db", wait_until(lambda: b"app.db" in (body := get(token)) and body, 60, "the database is listed"))
                for wrong in "", token[:-1]:
                    self.assertRaises(urllib.error.HTTPError, get, wrong)
            finally:
                page.kill()


class Cluster(AlertCase):
    def start_cluster(self, interval):
        cleanup = contextlib.ExitStack()
        self.addCleanup(cleanup.close)
        nodes = create_init_cluster(BINARY, self.root, cleanup, lambda _: ["sleep", "7200"], ["--heartbeat-url", self.heartbeats.url])
        for node in nodes:
            node.extra += ["--set", f"heartbeat-interval={interval}"]
            node.start()
        nodes = wait_for_members(nodes)
        add_rows(nodes[0].path("app.db"))
        self.await_kinds(nodes[0])
        return nodes

    def test_no_healthy_member_hides_a_dead_one(self):
        primary, standby, _ = self.start_cluster("1s")
        self.heartbeats.await_success()
        standby.kill()
        self.heartbeats.await_failure("the node is unreachable")
        first = len(self.heartbeats.signals)
        for _ in range(2):
            self.heartbeats.await_failure("the node is unreachable")
        self.assertNotIn(None, self.heartbeats.signals[first:])
        standby.start()
        self.heartbeats.await_success()
        primary.kill()
        self.heartbeats.await_failure(primary.host + ": the node is unreachable")

    def test_deploys_and_handoffs_raise_no_alarm(self):
        """SLUICE_TEST_MINUTES=60 makes it last an hour."""
        nodes = self.start_cluster("1m")
        end = time.monotonic() + 60 * float(os.environ.get("SLUICE_TEST_MINUTES", 1.5))
        events = [lambda: self.sluice("app", "restart", "--url", nodes[0].url), lambda: self.sluice("cluster", "promote", "--url", nodes[1].url),
                  lambda: (nodes[2].stop(), nodes[2].start()), lambda: (nodes[0].stop(), nodes[0].start())]
        count = 0
        while time.monotonic() < end:
            add_rows(nodes[0].path("app.db"))
            events[count % len(events)]()
            count += 1
            nodes = wait_for_members(nodes)
            self.sluice("status", "--check", "--url", nodes[count % 3].url)
            time.sleep(15)  # the cluster is idle
        print(f"{count} events, and {len(self.heartbeats.signals)} heartbeats")
        self.assertEqual(set(self.heartbeats.signals[:]), {None})


class Volumes(container_volumes_test.VolumeCase):
    def test_one_heartbeat_covers_all_volumes(self):
        heartbeats = Heartbeats()
        self.addCleanup(heartbeats.close)
        host = self.host("watched", f"heartbeat-url: {heartbeats.url}\nheartbeat-interval: 1s\n")
        healthy, other = host.attach("healthy"), host.attach("other")
        container_volumes_test.add(healthy, "a")
        heartbeats.await_success()
        os.symlink("../elsewhere.db", other + "/app.db")
        heartbeats.await_failure("other: app.db is a link")
        first = len(heartbeats.signals)
        for _ in range(2):
            heartbeats.await_failure("(other)")
        self.assertNotIn(None, heartbeats.signals[first:])
        os.unlink(other + "/app.db")
        heartbeats.await_success()
        self.assertRaises(container_volumes_test.Refusal, host.attach, "broken", **{"from": "nothing"})
        heartbeats.await_failure("the volume broken could not start")
        host.kill_nodes()
        heartbeats.await_failure("these containers have lost the volume")
