"""Compares the nodes with the plain directory."""

import os

import files
import sql
from nodes import TestFailure, wait_until
from process import UIDS, Error, Process

NAMES = ("a.db", "b.db", "d/a.db", "e/a.db")
CHECKS = ("names", "permissions")  # these can be turned off; SQL results are always compared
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
        self.plain = os.path.join(root, "plain")
        self.shells = {user: Process(user) for user in UIDS}
        self.root = self.shells["root"]
        self.contents = {}  # name -> sql.read() of the database in the plain directory
        self._on_replica = {}  # name -> the content that the replica last returned, unless the database was replaced since
        self._scratch = os.path.join(root, "scratch.db")
        self._users = users
        self._checks = checks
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

    def on_both(self, user, function, *arguments):
        """Runs the function in the plain directory and on the primary. The results, or the errors, must be equal."""
        expected, actual = (self.shells[user].attempt(files.within, directory, function, *arguments)
                            for directory in (self.plain, self.pair.primary.mount))
        expect(f"{function.__name__}{arguments} by {user} on the primary", actual, expected)

    def replaced(self, name):
        """Allows any result on the replica until the new database arrives, because a copy is not atomic."""
        self._on_replica.pop(name, None)

    def adopt_empty_files(self):
        """Gives the plain directory the empty files that connections created on the primary while it was a replica."""
        for name in set(NAMES) - set(self.contents):
            files.remove(self.path(name), [""])
            info = self.root.attempt(os.stat, self.pair.primary.path(name))
            if not isinstance(info, Error) and info.st_size == 0:
                os.mknod(self.path(name))
                files.copy_permissions(info, self.path(name))

    def compare(self, with_replica):
        """Checks the names on both nodes, and the content on the replica.

        Opens no database on the primary or in the plain directory, since that would clean up after a killed writer.
        """
        for node in self.pair.running:
            if not node.alive():
                raise TestFailure(f"{node.name} ended with status {node.process.returncode}")
        entries = files.tree(self.plain, False)
        self.contents = {name: self._read_copy(name) for name in NAMES if entries.get(name) == "-"}
        with_replica = with_replica and self.pair.replica in self.pair.running
        if "names" in self._checks:
            self._compare_names(with_replica)
        if with_replica:
            for name in self.contents:
                self._compare_replica(name)
            self._on_replica = dict(self.contents)
        else:
            self._on_replica = {}

    def _read_copy(self, name):
        files.transfer("rm+cp", self.path(name), self._scratch, files.SUFFIXES)
        return self.root.call(sql.session, self._scratch, "PRAGMA synchronous = OFF")

    def _compare_names(self, with_replica):
        def tree(directory):
            return self.root.attempt(files.tree, directory, "permissions" in self._checks)
        expected = tree(self.plain)
        expect("the files on the primary", tree(self.pair.primary.mount), expected)
        if with_replica:
            expect_soon("the files on the replica", lambda: tree(self.pair.replica.mount), expected)

    def _compare_replica(self, name):
        path = self.pair.replica.path(name)
        readers = [user for user in self._users if self.may_read(user, name)] or ["root"]
        expect_soon(f"{name} for {readers[-1]} on the replica", lambda: self.shells[readers[-1]].attempt(sql.session, path),
                    self.contents[name], meanwhile=self._on_replica.get(name))
        # Reading a position triggers a capture, so the content had to arrive without it.
        expect_soon(f"whether the positions of {name} are equal",
                    lambda: self.root.attempt(files.same_position, self.pair.primary.path(name), path), True)
        for user in self._users:
            if user in readers:
                expect(f"{name} for {user} on the replica", self.shells[user].attempt(sql.session, path), self.contents[name])
            elif user not in readers and "permissions" in self._checks:
                leaked = [suffix for suffix in files.SUFFIXES if self.shells[user].call(os.access, path + suffix, os.R_OK)]
                expect(f"the files of the private database {name} that {user} can read on the replica", leaked, [])
