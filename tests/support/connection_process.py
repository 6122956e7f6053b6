"""A long-lived SQLite connection in another process, with its own user and its own POSIX locks."""

import json
import os
import select
import sqlite3
import subprocess
import sys

from nodes import DIE_WITH_PARENT, PATIENCE, TestFailure
from users import as_user

# Passed with -c, because the user may lack access to the source tree.
_PYTHON_CLIENT = """
import importlib, json, sys
module, path, options = importlib.import_module(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3])
db = None
for line in sys.stdin:
    try:
        db = db or module.connect(path, **options)
        reply = {"rows": db.execute(line).fetchall()}
    except Exception as error:
        reply = {"error": str(error)}
    print(json.dumps(reply, default=bytes.hex), flush=True)
if db:
    db.close()
"""


# Replaces SQLite's system calls through sqlite3_vfs.xSetSystemCall, which is at index 18 if the struct is read as pointers.
_PAUSE = """
import ctypes, itertools, json, sys
from ctypes import CFUNCTYPE, c_char_p, c_int, c_long, c_void_p
names, pause_at, calls = sys.argv[4].split(), int(sys.argv[5]), itertools.count()
library = ctypes.CDLL("libsqlite3.so.0")
library.sqlite3_vfs_find.restype = ctypes.POINTER(c_void_p)
vfs = library.sqlite3_vfs_find(None)
SystemCall = CFUNCTYPE(c_long, *[c_long] * 6, use_errno=True)
set_call, get_call = CFUNCTYPE(c_int, c_void_p, c_char_p, SystemCall)(vfs[18]), CFUNCTYPE(c_void_p, c_void_p, c_char_p)(vfs[19])

def intercept(name):
    original = SystemCall(get_call(vfs, name.encode()))

    @SystemCall
    def replacement(*arguments):
        if next(calls) == pause_at:
            print(json.dumps({"rows": [["paused"]]}), flush=True)
            sys.stdin.readline()
        return original(*arguments)
    assert set_call(vfs, name.encode(), replacement) == 0
    return replacement
replacements = [intercept(name) for name in names]
"""
PAUSED = [("paused",)]


def python_client(path, module="sqlite3", python=sys.executable, **options):
    """Returns the command of a client that calls module.connect(path, **options) at its first statement."""
    defaults = {"timeout": 10, "uri": True} if module == "sqlite3" else {}
    return [python, "-I", "-c", _PYTHON_CLIENT, module, path, json.dumps({"isolation_level": None, **defaults, **options})]


def pausing_client(path, system_calls, number):
    """Like python_client(), but the client answers PAUSED when SQLite has made `number` of the `system_calls` and begins
    the next one. It continues the statement when it receives any line."""
    command = [_PAUSE + part if part == _PYTHON_CLIENT else part for part in python_client(path)]
    return [*command, " ".join(system_calls), str(number)]


class ConnectionProcess:
    """Runs `command` as `user` (default: the calling thread's). Not thread-safe.

    The program reads one SQL statement per line. It answers each with one line, {"rows": [[VALUE, ...], ...]} or
    {"error": MESSAGE}, and closes its connection at the end of its input.
    """

    def __init__(self, command, user=None):
        self.statement = None
        with as_user(os.geteuid() if user is None else user):
            self.process = subprocess.Popen(DIE_WITH_PARENT + command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                            encoding="utf-8", cwd="/")

    def send(self, statement):
        """Starts a statement without waiting for it. Call receive() before the next one."""
        self.statement = statement
        print(statement.replace("\n", " "), file=self.process.stdin, flush=True)

    def receive(self, seconds=60):
        """Returns the rows as tuples, with blobs in hexadecimal. Raises sqlite3.OperationalError for any SQL error, and
        TestFailure if the process hangs or exits."""
        if not select.select([self.process.stdout], [], [], seconds * PATIENCE)[0]:
            raise TestFailure(f"no answer within {seconds * PATIENCE} s: {self.statement}")
        line = self.process.stdout.readline()
        if not line:
            raise TestFailure(f"the client exited with {self.process.wait(30)}: {self.statement}")
        reply = json.loads(line)
        if "error" in reply:
            raise sqlite3.OperationalError(reply["error"])
        return [tuple(row) for row in reply["rows"]]

    def execute(self, *statements):
        """Runs the statements in order and returns the rows of the last one."""
        rows = []
        for statement in statements:
            self.send(statement)
            rows = self.receive()
        return rows

    def value(self, statement):
        """Returns the first column of the first row."""
        return self.execute(statement)[0][0]

    def close(self):
        """Closes the connection normally and checks that the process exits with status 0."""
        self.process.stdin.close()
        if self.process.wait(60 * PATIENCE) != 0:
            raise TestFailure(f"the client exited with {self.process.returncode}")

    def kill(self):
        """Ends the process like a crash. Also valid after close()."""
        self.process.kill()
        self.process.wait(30)
        self.process.stdout.close()
        self.process.stdin.close()
