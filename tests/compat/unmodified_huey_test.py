"""Runs the task queue huey with its SQLite storage, and a consumer on each of three nodes."""

import os

from drivers import PYTHON
from nodes import TestFailure
from unmodified_case import UnmodifiedCase, UnmodifiedTests

TASKS = """
import os
from huey import SqliteHuey

huey = SqliteHuey(filename=os.environ["DATABASE_PATH"], timeout=30)

@huey.task()
def upper(text):
    return text.upper()
"""

# Any node's consumer can run the task. huey loses a task whose consumer is killed, so the client stores the text last.
CLIENT = """
import sys
from tasks import huey, upper

text = sys.argv[1]
assert upper(text).get(blocking=True, timeout=30) == text.upper()
huey.put(text, True)
"""


class Huey(UnmodifiedTests, UnmodifiedCase):
    database = "huey.db"
    texts_query = "SELECT key FROM kv"

    def environment(self, node):
        return {**super().environment(node), "DATABASE_PATH": node.path(self.database), "PYTHONPATH": self.root}

    def first_start(self):
        self.file("tasks.py", TASKS)
        self.start_servers(self.nodes)

    def server_command(self, _node):
        return [PYTHON, "-m", "huey.bin.huey_consumer", "tasks.huey", "--workers=2", "--max-delay=0.2"]

    def probe(self, node):
        if "Huey consumer started" not in self.application_log(node):
            raise TestFailure("the consumer has not started")

    def start_servers(self, nodes):
        for node in nodes:
            if os.path.exists(node.app_log):
                os.unlink(node.app_log)  # probe() must not find the message of an earlier consumer
        super().start_servers(nodes)

    def write(self, node, text):
        self.command(node, PYTHON, "-c", CLIENT, text)

    # huey has neither migrations nor a backup command, so its users take the sqlite3 shell.

    def shell(self, node, statement):
        self.command(node, "sqlite3", "-bail", "-cmd", ".timeout 30000", node.path(self.database), statement)

    def migrate(self, node):
        self.shell(node, "CREATE INDEX kv_key ON kv(key)")

    def back_up(self, node):
        self.shell(node, ".backup restored.db")
        return os.path.join(node.home, "restored.db")
