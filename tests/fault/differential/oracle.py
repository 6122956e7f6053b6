"""Compares the nodes with the plain directory."""

import os
import shutil

import files
import sql
from nodes import TestFailure, wait_until
from process import UIDS, Error, Process

NAMES = ("a.db", "b.db", "d/a.db", "e/a.db")
FILE_NAMES = ("a.txt", "b.txt", "d/a.txt", "e/a.txt")  # of ordinary files
# These can be turned off; SQL results are always compared. The last two apply to write forwarding.
CHECKS = ("names", "permissions", "copies", "journal_modes")
REPLICATION_SECONDS = 10


def mismatch(what, actual, allowed):
    return f"{what}\n  actual:   {actual}" + "".join(f"\n  expected: {each}" for each in allowed)


def expect(what, actual, *allowed):
    if actual not in allowed:
        raise TestFailure(mismatch(what, actual, allowed))


def expect_soon(what, observe, expected, meanwhile=None):
    """Waits until observe() returns `expected`. If `meanwhile` is given, it is the only other result allowed."""
    def arrived():
        actual = observe()
        if meanwhile is not None:
            expect(what, actual, expected, meanwhile)
        return actual == expected
    wait_until(arrived, REPLICATION_SECONDS, lambda: mismatch(what, observe(), [expected]), interval=0.005)


class Oracle:
    """Owns the plain directory, and one process per user for file operations and short-lived connections."""

    def __init__(self, root, pair, users, checks):
        self.pair = pair
        self.node = pair.primary  # runs the current step
        self.plain = os.path.join(root, "plain")
        self.shells = {user: Process(user) for user in UIDS}
        self.root = self.shells["root"]
        self.contents = {}  # name -> sql.read() of the database in the plain directory
        self._on_replica = {}  # name -> the content that the replica last returned, unless the database was replaced since
        self._scratch = os.path.join(root, "scratch.db")
        self._users = users
        self.checks = checks
        self._local_names = set()  # the names under which a replica may have created an empty file of its own
        os.mkdir(self.plain)

    def close(self):
        for shell in self.shells.values():
            shell.kill()

    def path(self, name):
        return os.path.join(self.plain, name)

    def may_read(self, user, name):
        return self.shells[user].call(os.access, self.path(name), os.R_OK)

    def may_write(self, user, name):
        return self.shells[user].call(files.may_write, self.path(name))

    def on_both(self, user, function, *arguments, on_node=None):
        """Runs the function in the plain directory and on the step's node. The results, or the errors, must be equal.

        The node runs `on_node` instead of the function, if that is given.
        """
        expected = self.shells[user].attempt(files.within, self.plain, function, *arguments)
        actual = self.shells[user].attempt(files.within, self.node.mount, on_node or function, *arguments)
        expect(f"{function.__name__}{arguments} by {user} on the {self.pair.role(self.node)}", actual, expected)

    def replaced(self, name):
        """Allows any result on the replica until the new database arrives, because a copy is not atomic."""
        self._on_replica.pop(name, None)

    def allow_local_file(self, name):
        """Call when SQLite opens a missing database on a replica that does not forward writes."""
        self._local_names.add(name)

    def adopt_local_files(self):
        """Gives the plain directory the empty files that the primary created while it was a replica."""
        for name in self._local_names:
            info = self.root.attempt(os.stat, self.pair.primary.path(name))
            if not os.path.lexists(self.path(name)) and not isinstance(info, Error) and info.st_size == 0:
                os.mknod(self.path(name))
                files.copy_permissions(info, self.path(name))

    def compare(self, with_replica):
        """Checks the names on both nodes, and the content on the replica.

        Opens no database on the primary or in the plain directory, since that would clean up after a killed writer.
        """
        for node in self.pair.running:
            if not node.alive():
                raise TestFailure(f"{node.name} ended with status {node.process.returncode}")
        self.read_plain()
        with_replica = with_replica and self.pair.replica in self.pair.running
        self.compare_names(with_replica)
        if with_replica:
            for name in self.contents:
                self._compare_replica(name)
            self._on_replica = dict(self.contents)
        else:
            self._on_replica = {}

    def read_plain(self):
        entries = files.tree(self.plain, False)
        self.contents = {name: self._read_copy(name) for name in NAMES if entries.get(name) == "-" + files.DATABASE}

    def _read_copy(self, name):
        files.transfer("rm+cp", self.path(name), self._scratch, files.SUFFIXES)
        return self.root.call(sql.session, self._scratch, "PRAGMA synchronous = OFF")

    def read_main_file(self, path):
        """Returns the content of a copy of the database that lacks the side files."""
        files.remove(self._scratch, files.SUFFIXES)
        self.root.call(shutil.copyfile, path, self._scratch)
        return self.root.attempt(sql.session, self._scratch, "PRAGMA synchronous = OFF")

    def compare_names(self, with_replica):
        """The primary and the step's node must already have the names. Waits for any other node."""
        def tree(directory):
            return self.root.attempt(files.tree, directory, "permissions" in self.checks)

        def without_local_files(entries):
            if isinstance(entries, Error):
                return entries
            return {name: text for name, text in entries.items()
                    if name in expected or name not in self._local_names or not text.endswith(files.EMPTY)}
        if "names" not in self.checks:
            return
        expected = tree(self.plain)
        expect("the files on the primary", tree(self.pair.primary.mount), expected)
        if self.node is not self.pair.primary:
            expect("the files on the replica, which ran the step", tree(self.node.mount), expected)
        if with_replica:
            expect_soon("the files on the replica", lambda: without_local_files(tree(self.pair.replica.mount)), expected)

    def wait_for_position(self, name):
        paths = self.pair.primary.path(name), self.pair.replica.path(name)
        expect_soon(f"whether the positions of {name} are equal", lambda: self.root.attempt(files.same_position, *paths), True)

    def _compare_replica(self, name):
        path = self.pair.replica.path(name)
        readers = [user for user in self._users if self.may_read(user, name)] or ["root"]
        expect_soon(f"{name} for {readers[-1]} on the replica", lambda: self.shells[readers[-1]].attempt(sql.session, path),
                    self.contents[name], meanwhile=self._on_replica.get(name))
        self.wait_for_position(name)  # reading a position triggers a capture, so the content had to arrive without it
        for user in self._users:
            if user in readers:
                expect(f"{name} for {user} on the replica", self.shells[user].attempt(sql.session, path), self.contents[name])
            elif user not in readers and "permissions" in self.checks:
                # SQLite gives a journal the group of its writer, also in the plain directory.
                leaked = [suffix for suffix in files.SUFFIXES
                          if self.shells[user].call(os.access, path + suffix, os.R_OK) and not self.may_read(user, name + suffix)]
                expect(f"the files of the private database {name} that {user} can read on the replica", leaked, [])
