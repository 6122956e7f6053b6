"""A client process on one machine. It starts as root, opens its files and then becomes an ordinary user.

    client.py work SETTINGS        runs workloads, each in a thread, until stdin is closed; SETTINGS is a JSON object
    client.py read USER DIRECTORY  checks the databases and files in a mount or a restore, and writes a pickled Tree to stdout
"""

import json
import os
import pickle
import random
import sys
import threading
import time
import traceback

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "support"))
from nodes import tls_context  # noqa: E402
from workloads import WORKLOADS, read_tree  # noqa: E402


class Client:
    """What a workload knows about its process. Thread-safe."""

    def __init__(self, settings):
        self.name = settings["name"]  # unique in the run
        self.node = settings["node"]
        self.mount = settings["mount"]
        self.is_edge = settings["is_edge"]
        self.forwards = "forward" in settings["features"]
        self.has_quorum = "waiting_commits" in settings["features"]
        self.holds_responses = "response" in settings["features"]
        # As in a plain directory, a close makes no file durable, unless it waits for the quorum.
        self.may_lose_closed_files = settings["may_lose_power"] and "waiting_commits" not in settings["features"]
        self.api = settings["api"]  # (host, port)
        self.hosts = settings["hosts"]  # of all machines
        self.tls = tls_context(settings["certificates"], "node") if settings["certificates"] else None
        self.ending = threading.Event()
        self.ledger = os.open(settings["ledger"], os.O_WRONLY | os.O_APPEND)
        self._unread = open(settings["ledger"], "rb")  # pylint: disable=consider-using-with
        self.earlier_records = self.new_records()  # a client that replaces a killed one continues its work
        with open(settings["tree"], "rb") as file:
            self.tree = pickle.load(file)  # the content at the start of the round

    def is_primary(self):
        return not os.path.exists(os.path.join(self.mount, ".primary"))

    def new_records(self):
        """Returns the records of all clients since the last call. Only one thread of the process may call it."""
        complete, newline, rest = self._unread.read().rpartition(b"\n")
        self._unread.seek(-len(rest), os.SEEK_CUR)
        return [json.loads(line) for line in (complete + newline).splitlines()]

    def note(self, **fields):
        """Appends a record to the round's ledger, which all clients share and which survives their death."""
        os.write(self.ledger, json.dumps({"at": time.monotonic(), "node": self.node, **fields}).encode() + b"\n")


def become(user):
    os.umask(0)
    os.setgroups([])
    os.setgid(user)
    os.setuid(user)


def exit_after_exception(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)  # pylint: disable=protected-access


def work(settings):
    """With the setting `call`, a method's name and arguments, calls that method of each workload and exits."""
    client = Client(settings)
    workloads = [WORKLOADS[name](client, random.Random(f"{settings['seed']} {name}")) for name in settings["workloads"]]
    become(settings["user"])
    if "call" in settings:
        method, *arguments = settings["call"]
        for workload in workloads:
            getattr(workload, method)(*arguments)
        return
    threading.excepthook = exit_after_exception
    threads = [threading.Thread(target=workload.run) for workload in workloads]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    client.ending.set()


def main():
    if sys.argv[1] == "work":
        work(json.loads(sys.argv[2]))
    else:
        become(int(sys.argv[2]))
        pickle.dump(read_tree(sys.argv[3]), sys.stdout.buffer)


if __name__ == "__main__":
    main()
