"""Runs Debian's Redmine with Puma on three nodes, behind the proxy. Its database uses a rollback journal.

Rails 6.1 begins transactions with a plain BEGIN, so concurrent writers fail also in a plain directory. The proxy therefore
sends all writing requests to the primary's server, which has one thread. Rake tasks use write forwarding.
"""

import json
import os
import subprocess

from cases import as_root, detach
from nodes import free_port
from unmodified_case import UnmodifiedCase, UnmodifiedTests, http

REDMINE = "/usr/share/redmine"
INSTANCES = "/var/lib/redmine"  # Debian's package has no setting for this path
REVERSIBLE_MIGRATION = "20211213122101"

GEMFILE = f"""
eval_gemfile "{REDMINE}/Gemfile"
gem "puma"
"""

DATABASE_YML = """
production:
  adapter: sqlite3
  database: {database}
  timeout: 30000
"""

# Prints the administrator's API key. Mail is off, because Redmine would prepare it in a second thread.
SET_UP = """
Redmine::DefaultData::Loader.load("en")
Setting.rest_api_enabled = "1"
Setting.notified_events = []
Project.create!(name: "Notes", identifier: "notes")
admin = User.find_by_login("admin")
admin.update!(must_change_passwd: false)
puts admin.api_key
"""


class Redmine(UnmodifiedTests, UnmodifiedCase):
    database = "redmine.db"
    texts_query = "SELECT subject FROM issues"

    def node_flags(self, node):
        node.proxy_port = free_port()
        return [*super().node_flags(node), "--proxy-listen", f"127.0.0.1:{node.proxy_port}", "--proxy-target", f"127.0.0.1:{node.app_port}"]

    def environment(self, node):
        return {**super().environment(node), "RAILS_ENV": "production", "REDMINE_INSTANCE": node.name, "SCHEMA": "/dev/null",
                "BUNDLE_GEMFILE": os.path.join(self.root, "Gemfile"), "SECRET_KEY_BASE": "the same on every node"}

    def create_instances(self):
        """Gives each node a Redmine instance, in a directory that hides the system's instances from this test."""
        self.assertIn("SLUICE_TEST_ISOLATED", os.environ, "run this test with tests/support/isolate")
        instances = os.path.join(self.root, "instances")
        for node in self.nodes:
            for directory in ("config", "files", "log", "tmp", "public/plugin_assets"):
                os.makedirs(os.path.join(instances, node.name, directory))
            self.file(f"instances/{node.name}/config/database.yml", DATABASE_YML.format(database=node.path(self.database)))
        self.file("Gemfile", GEMFILE)
        with as_root():
            subprocess.run(["mount", "--bind", instances, INSTANCES], check=True, timeout=30)
        self.addCleanup(detach, INSTANCES)

    @staticmethod
    def bundled(*words):
        return ["env", "--chdir", REDMINE, "bundle", "exec", *words]

    def first_start(self):
        """Rails takes no lock for the migrations of an SQLite database, so only one node runs them."""
        self.create_instances()
        one, other = self.replicas()
        self.command(one, *self.bundled("rake", "db:migrate"))
        self.wait_for_replicas()
        self.headers = {"X-Redmine-API-Key": self.command(other, *self.bundled("ruby", "bin/rails", "runner", SET_UP)).split()[-1]}
        self.wait_for_replicas()
        self.start_servers(self.nodes)

    def server_command(self, node):
        return self.bundled("puma", "--threads", "1:1", "--bind", f"tcp://127.0.0.1:{node.app_port}")

    def probe(self, node):
        http(node.app_port, "GET", "/projects.json")

    def write(self, node, text):
        issue = json.loads(http(node.proxy_port, "POST", "/projects/notes/issues.json", {"issue": {"subject": text}}, self.headers))
        self.assertEqual(issue["issue"]["subject"], text)

    def migrate(self, node):
        self.command(node, *self.bundled("rake", "db:migrate:redo", "VERSION=" + REVERSIBLE_MIGRATION))

    def back_up(self, node):
        """Redmine has no backup command. Its users copy the file."""
        self.command(node, "cp", node.path(self.database), "restored.db")
        return os.path.join(node.home, "restored.db")
