"""Runs conda-forge's Gitea on three nodes, with its whole data directory in the mount. The clients create issues and push branches."""

import contextlib
import json
import os
import tempfile
import zipfile

from cases import connect
from drivers import PREFIX
from unmodified_case import WRITES_PER_STEP, UnmodifiedCase, UnmodifiedTestsWithFiles, http

GITEA = os.path.join(PREFIX, "gitea", "bin", "gitea")
ISSUES = "/api/v1/repos/alice/notes/issues"

CONFIGURATION = """
RUN_USER = app
WORK_PATH = {node.mount}

[database]
DB_TYPE = sqlite3
; In Gitea's shared cache, one connection's query makes the others skip the busy timeout. Gitea appends this value to the URI.
SQLITE_JOURNAL_MODE = WAL&cache=private
SQLITE_TIMEOUT = 30000
; The servers race to create the same indexes at the first start, and the loser begins again.
DB_RETRIES = 200

[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {node.app_port}
DISABLE_SSH = true

[indexer]
ISSUE_INDEXER_TYPE = db

[oauth2]
; The servers would race to insert these rows, and the loser would exit.
DEFAULT_APPLICATIONS =

[security]
INSTALL_LOCK = true
SECRET_KEY = the same on every node

[log]
LEVEL = Warn
"""

# The hooks of a repository contain the path of app.ini, so each node needs its own file at the same path.
WITH_BIND_MOUNT = ["unshare", "--map-current-user", "--keep-caps", "--mount", "sh", "-ec",
                   'mount --bind "$1" "$2"; shift 2; exec setpriv --inh-caps=-all --ambient-caps=-all "$@"', "sh"]


class Gitea(UnmodifiedTestsWithFiles, UnmodifiedCase):
    database = "data/gitea.db"
    local = ("data/queues", "data/tmp", "data/home")
    texts_query = "SELECT name FROM issue"

    def environment(self, node):
        environment = super().environment(node)
        return {**environment, "PATH": f"{os.path.dirname(GITEA)}:{environment['PATH']}"}  # for git

    def gitea(self, node, *arguments):
        common = os.path.join(self.root, "etc")
        return [*WITH_BIND_MOUNT, node.home, common, GITEA, "--work-path", node.mount, "--config", f"{common}/app.ini", *arguments]

    def git(self, node, directory, *arguments):
        return self.command(node, "git", "-C", directory, "-c", "user.name=Alice", "-c", "user.email=alice@example.com",
                            "-c", "http.extraHeader=Authorization: " + self.headers["Authorization"], *arguments)

    @staticmethod
    def remote(node):
        return f"http://127.0.0.1:{node.app_port}/alice/notes.git"

    def first_start(self):
        self.pushed = []
        os.mkdir(os.path.join(self.root, "etc"))
        for node in self.nodes:
            self.file(os.path.join(node.home, "app.ini"), CONFIGURATION.format(node=node))
        self.start_servers(self.nodes)
        node = self.replicas()[0]
        output = self.command(node, *self.gitea(node, "admin", "user", "create", "--username=alice", "--email=alice@example.com",
                                                "--password=long enough", "--must-change-password=false", "--access-token"))
        token, = (line.split()[-1] for line in output.splitlines() if line.startswith("Access token"))
        self.headers = {"Authorization": "token " + token}
        http(node.app_port, "POST", "/api/v1/user/repos", {"name": "notes", "auto_init": True}, self.headers)
        self.wait_for_replicas()
        for node in self.nodes:
            self.git(node, ".", "clone", self.remote(node), "work")

    def server_command(self, node):
        return self.gitea(node, "web")

    def probe(self, node):
        http(node.app_port, "GET", "/api/healthz")

    def write(self, node, text):
        number = json.loads(http(node.app_port, "POST", ISSUES, {"title": text}, self.headers))["number"]
        self.assertEqual(json.loads(http(node.app_port, "GET", f"{ISSUES}/{number}", headers=self.headers))["title"], text)
        if int(text.rpartition("-")[2]) % WRITES_PER_STEP == 0:  # a push is slow, so each client makes one per step
            self.push(node, text)

    def push(self, node, text):
        """Pushes a new branch, named `text`, whose file `note` contains the text."""
        self.file(os.path.join(node.home, "work", "note"), text)
        self.git(node, "work", "add", "note")
        self.git(node, "work", "commit", "--message", text)
        self.git(node, "work", "push", "origin", "HEAD:refs/heads/" + text)
        self.pushed.append(text)

    def assert_serves_files(self, node):
        self.git(node, node.path("data/gitea-repositories/alice/notes.git"), "fsck", "--strict")
        with tempfile.TemporaryDirectory(dir=node.home) as clone:
            self.git(node, clone, "clone", "--mirror", self.remote(node), ".")
            self.git(node, clone, "fsck", "--strict")
            self.assertEqual(self.git(node, clone, "show", *(text + ":note" for text in self.pushed)), "".join(self.pushed))

    def migrate(self, node):
        """The schema is already the newest, so the second command provides the change."""
        self.command(node, *self.gitea(node, "migrate"))
        self.command(node, *self.gitea(node, "doctor", "recreate-table", "issue"))

    def back_up(self, node):
        archive, restored = os.path.join(self.root, node.name + ".zip"), os.path.join(node.home, "restored.db")
        self.command(node, *self.gitea(node, "dump", "--file", archive))
        with zipfile.ZipFile(archive) as dump, contextlib.closing(connect(restored)) as db:
            db.executescript(f"BEGIN; {dump.read('gitea-db.sql').decode()}; COMMIT")
        return restored
