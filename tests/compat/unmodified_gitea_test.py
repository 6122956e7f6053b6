"""Runs conda-forge's Gitea on three nodes. The Git repositories are in a shared directory outside the mount."""

import contextlib
import json
import os
import zipfile

from cases import connect
from drivers import PREFIX
from unmodified_case import UnmodifiedCase, UnmodifiedTests, http

GITEA = os.path.join(PREFIX, "gitea", "bin", "gitea")
ISSUES = "/api/v1/repos/alice/notes/issues"

CONFIGURATION = """
RUN_USER = app
WORK_PATH = {node.home}

[database]
DB_TYPE = sqlite3
PATH = {database}
; In Gitea's shared cache, one connection's query makes the others skip the busy timeout. Gitea appends this value to the URI.
SQLITE_JOURNAL_MODE = WAL&cache=private
SQLITE_TIMEOUT = 30000
; The servers race to create the same indexes at the first start, and the loser begins again.
DB_RETRIES = 200

[repository]
ROOT = {repositories}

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


class Gitea(UnmodifiedTests, UnmodifiedCase):
    database = "gitea.db"
    texts_query = "SELECT name FROM issue"

    def environment(self, node):
        environment = super().environment(node)
        return {**environment, "PATH": f"{os.path.dirname(GITEA)}:{environment['PATH']}"}  # for git

    def gitea(self, node, *arguments):
        return [GITEA, "--work-path", node.home, "--config", os.path.join(node.home, "app.ini"), *arguments]

    def first_start(self):
        for node in self.nodes:
            self.file(os.path.join(node.home, "app.ini"),
                      CONFIGURATION.format(node=node, database=node.path(self.database), repositories=os.path.join(self.root, "git")))
        self.start_servers(self.nodes)
        node = self.replicas()[0]
        output = self.command(node, *self.gitea(node, "admin", "user", "create", "--username=alice", "--email=alice@example.com",
                                                "--password=long enough", "--must-change-password=false", "--access-token"))
        token, = (line.split()[-1] for line in output.splitlines() if line.startswith("Access token"))
        self.headers = {"Authorization": "token " + token}
        http(node.app_port, "POST", "/api/v1/user/repos", {"name": "notes", "auto_init": True}, self.headers)

    def server_command(self, node):
        return self.gitea(node, "web")

    def probe(self, node):
        http(node.app_port, "GET", "/api/healthz")

    def write(self, node, text):
        number = json.loads(http(node.app_port, "POST", ISSUES, {"title": text}, self.headers))["number"]
        self.assertEqual(json.loads(http(node.app_port, "GET", f"{ISSUES}/{number}", headers=self.headers))["title"], text)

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
