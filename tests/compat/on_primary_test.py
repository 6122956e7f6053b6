"""Node-RED, Gitea and PocketBase with `--run-on primary` and all their data in the mount: a handoff, upgrades and a killed primary."""

import itertools
import json
import os
import subprocess
import threading

import unmodified_gitea_test as gitea
import unmodified_pocketbase_test as pocketbase
from cases import USER, wait_until
from drivers import PREFIX
from nodes import TestFailure, user_prefix
from run_on_test import ON_PRIMARY, SingleAppCase
from unmodified_case import COMMAND_SECONDS, Load, http


def request(node, *arguments, **options):
    return http(node.proxy_port, *arguments, host=node.host, **options)


class SingleInstanceTests:
    """A mixin for a SingleAppCase that provides these methods:

    server_command(node)  returns the server's command line
    first_start(primary)  prepares the running application for write()
    write(node, text)     stores the text through the node's proxy, or raises TestFailure
    stored_texts(node)    returns the texts that the application serves
    """

    handoffs = 1

    def as_app(self, *command):
        path = f"{PREFIX}/gitea/bin:/usr/bin:/bin"  # for git
        return [*user_prefix(USER), "env", "-i", "PATH=" + path, "LANG=C.UTF-8", "USER=app", f"HOME={self.root}/home", *command]

    def run_app(self, node):
        node.extra += ["--owner", f"{USER}:{USER}"]
        node.command = self.as_app(*self.server_command(node))

    def test_life_cycle(self):
        os.mkdir(self.root + "/home")
        os.chown(self.root + "/home", USER, USER)
        self.start_cluster(*ON_PRIMARY, "--sync", "quorum")
        wait_until(lambda: self.primary().status()["application"]["state"] == "running", COMMAND_SECONDS, "the application starts")
        self.first_start(self.primary())
        acknowledged = set()
        for number, event in enumerate([self.hand_off] * self.handoffs + [self.upgrade, self.restart, self.kill]):
            primary = self.primary()
            standbys = [node for node in self.nodes if node is not primary]
            with Load(standbys if event == self.restart else self.nodes, self.write, f"{event.__name__}{number}") as load:
                load.wait_for_writes(standbys)
                event(primary, standbys)
                self.wait_until_whole()
                load.wait_for_writes(standbys)
            acknowledged.update(*load.acknowledged.values())
            self.assertEqual(acknowledged - self.stored_texts(standbys[0]), set(), event.__name__)
            if event != self.kill:
                self.assertEqual(load.failures, [])
            self.assertEqual(sorted(node.status()["application"]["state"] for node in self.nodes), ["running", "standby", "standby"])
        print(f"{len(acknowledged)} acknowledged writes")

    @staticmethod
    def hand_off(_primary, standbys):
        standbys[0].promote()

    def upgrade(self, _primary, _standbys):
        for node in self.nodes:
            self.sluice("upgrade", "--url", node.url)
            self.wait_until_whole()

    @staticmethod
    def restart(primary, _standbys):
        primary.stop()
        primary.start()

    @staticmethod
    def kill(primary, _standbys):
        primary.kill()
        primary.start()


class NodeRed(SingleInstanceTests, SingleAppCase):
    """Each write calls a flow's HTTP endpoint, and adds a flow. Node-RED keeps all flows in memory, and rewrites their file."""

    handoffs = 5  # its endpoints appear only after it has begun to listen

    def server_command(self, node):
        return [f"{PREFIX}/node-red/node", f"{PREFIX}/node-red/node_modules/node-red/red.js", "--userDir", node.path("node-red"),
                "--port", str(node.app_port), "-D", "uiHost=" + node.host, "--no-telemetry"]

    def first_start(self, primary):
        self.one_at_a_time = threading.Lock()
        self.numbers = itertools.count()
        nodes = [{"id": "in", "type": "http in", "url": "/echo", "method": "post", "wires": [["out"]]}, {"id": "out", "type": "http response"}]
        request(primary, "POST", "/flow", {"label": "echo", "nodes": nodes})

    def write(self, node, text):
        self.assertEqual(json.loads(request(node, "POST", "/echo", {"text": text})), {"text": text})
        with self.one_at_a_time:
            request(node, "POST", "/flow", {"label": text, "nodes": [{"id": f"comment-{next(self.numbers)}", "type": "comment"}]})

    def stored_texts(self, node):
        return {flow.get("label") for flow in json.loads(request(node, "GET", "/flows"))}


class Gitea(SingleInstanceTests, SingleAppCase):
    """Each write creates an issue and commits a file. Unlike with `--run-on all`, Gitea's queues are in the mount too."""

    def gitea(self, node, *arguments):
        home, common = f"{self.root}/{node.name}-etc", self.root + "/etc"
        return [*gitea.WITH_BIND_MOUNT, home, common, gitea.GITEA, "--work-path", node.mount, "--config", common + "/app.ini", *arguments]

    def server_command(self, node):
        for directory in "etc", node.name + "-etc":
            os.makedirs(f"{self.root}/{directory}", exist_ok=True)
        config = self.file(node.name + "-etc/app.ini", gitea.CONFIGURATION.format(node=node).replace("127.0.0.1", node.host))
        for path in config, os.path.dirname(config):
            os.chown(path, USER, USER)
        return self.gitea(node, "web")

    def first_start(self, primary):
        command = self.gitea(primary, "admin", "user", "create", "--username=alice", "--email=alice@example.com", "--password=long enough",
                             "--must-change-password=false", "--access-token")
        output = subprocess.run(self.as_app(*command), check=True, capture_output=True, text=True, timeout=COMMAND_SECONDS, cwd=self.root).stdout
        token, = (line.split()[-1] for line in output.splitlines() if line.startswith("Access token"))
        self.headers = {"Authorization": "token " + token}
        request(primary, "POST", "/api/v1/user/repos", {"name": "notes", "auto_init": True}, self.headers)

    def write(self, node, text):
        request(node, "POST", gitea.ISSUES, {"title": text}, self.headers)
        request(node, "POST", "/api/v1/repos/alice/notes/contents/note", {"content": "", "new_branch": text}, self.headers)

    def names(self, node, path, field):
        pages = (json.loads(request(node, "GET", f"{path}?page={page}", headers=self.headers)) for page in itertools.count(1))
        return {item[field] for page in itertools.takewhile(bool, pages) for item in page}

    def stored_texts(self, node):
        return self.names(node, gitea.ISSUES, "title") & self.names(node, "/api/v1/repos/alice/notes/branches", "name")


class PocketBase(SingleInstanceTests, SingleAppCase):
    """Each write creates a record with an uploaded file."""

    def server_command(self, node):
        os.makedirs(self.root + "/migrations", exist_ok=True)
        self.file("migrations/1800000001_create_notes.js", pocketbase.CREATE_NOTES.replace("viewRule", 'listRule: "", viewRule'))
        return [pocketbase.POCKETBASE, "--dir", node.path("pb_data"), "--migrationsDir", self.root + "/migrations",
                "serve", "--http", f"{node.host}:{node.app_port}"]

    def first_start(self, primary):
        pass

    def write(self, node, text):
        request(node, "POST", pocketbase.NOTES, pocketbase.FORM % (text.encode(), pocketbase.upload_for(text)), pocketbase.FORM_HEADERS)

    def stored_texts(self, node):
        pages = (json.loads(request(node, "GET", f"{pocketbase.NOTES}?perPage=500&page={page}"))["items"] for page in itertools.count(1))
        records = list(itertools.chain(*itertools.takewhile(bool, pages)))
        for record in records:
            if request(node, "GET", f"/api/files/notes/{record['id']}/{record['upload']}") != pocketbase.upload_for(record["text"]):
                raise TestFailure(f"the file of {record['text']} differs")
        return {record["text"] for record in records}
