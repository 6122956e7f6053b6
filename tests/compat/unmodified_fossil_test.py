"""Runs Debian's Fossil on three nodes. Its repositories use a rollback journal."""

import os
import re
import shutil

from cases import settled_position
from forwarding_test import in_parallel
from nodes import TestFailure
from unmodified_case import UnmodifiedCase, UnmodifiedTests, http

# The exit status of a failed push is 0 too, so any further line counts as an error.
SUCCESSFUL_PUSH = re.compile(r"Push to .*\n(Round-trips: [\w :]*\n+)+Push done, .*\n")


class Fossil(UnmodifiedTests, UnmodifiedCase):
    texts_query = "SELECT substr(tagname, 6) FROM tag WHERE tagname GLOB 'wiki-*'"

    def fossil(self, node, *arguments, **options):
        return self.command(node, "fossil", *arguments, **options)

    def first_start(self):
        """Each node creates a repository. The test continues with that of a replica."""
        in_parallel(lambda node: self.fossil(node, "init", "--admin-user", "app", node.path(node.name + ".fossil")), self.nodes)
        creator, other = self.replicas()
        self.database = creator.name + ".fossil"
        settled_position(self.primary(), other, self.database)
        repository = other.path(self.database)
        self.fossil(other, "user", "password", "app", "secret", "-R", repository)
        # The backoffice is a detached process, which would outlive the test.
        self.fossil(other, "settings", "backoffice-disable", "1", "-R", repository)
        self.wait_for_replicas()
        self.start_servers(self.nodes)
        for node in self.nodes:
            self.fossil(node, "clone", "--save-http-password", f"http://app:secret@127.0.0.1:{node.app_port}/", "clone.fossil")

    def server_command(self, node):
        return ["fossil", "server", "--port", f"127.0.0.1:{node.app_port}", node.path(self.database)]

    def probe(self, node):
        http(node.app_port, "GET", "/timeline")

    def write(self, node, text):
        """Creates a wiki page in a clone outside the mount, and pushes it to the node's server."""
        self.fossil(node, "wiki", "create", text, "-R", "clone.fossil", input=text)
        output = self.fossil(node, "push", "-R", "clone.fossil")
        if not SUCCESSFUL_PUSH.fullmatch(output):
            raise TestFailure(output)

    def migrate(self, node):
        self.fossil(node, "rebuild", node.path(self.database))

    def back_up(self, node):
        backup = node.path(f"backup-{node.name}.fossil")
        self.fossil(node, "backup", "-R", node.path(self.database), backup)
        restored = shutil.move(backup, os.path.join(node.home, "restored.fossil"))
        self.assertIn(" 0 errors", self.fossil(node, "test-integrity", "-R", restored))
        return restored
