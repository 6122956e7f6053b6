"""A long-lived connection, and the results that it may return."""

import enum

import sql
from nodes import TestFailure
from oracle import expect
from process import Error, Process


class State(enum.Enum):
    EARLY = "opened before its database existed"  # empty or an error; sees the database when it arrives
    CURRENT = "open on the current database"  # the same results as in the plain directory
    STALE = "open on a replaced, moved or deleted database"  # the old content, a newer content or an error


class Connection:
    """A process with a connection on `node`.

    Its writes are repeated by a twin in the plain directory. A stale connection has no twin, because there it could damage
    the database that now has its name. On a node it must not, so Oracle.compare() makes no exception for it.
    """

    def __init__(self, oracle, node, user, name):
        self.node = node
        self.user = user
        self.name = name
        self.state = State.CURRENT if name in oracle.contents else State.EARLY
        self.names = {name}  # includes the names to which the database was moved
        self._oracle = oracle
        self._history = [sql.EMPTY]  # the contents that a stale connection may return; EMPTY means "no such table"
        self._snapshot = None  # the content that the open read transaction sees
        self._was_on_replica = False
        self._process = Process(user)
        self._twin = None

    def __str__(self):
        return f"{self.user}'s connection to {self.name} on the {'primary' if self.on_primary else 'replica'}, {self.state.value}"

    @property
    def on_primary(self):
        return self.node is self._oracle.pair.primary

    def open(self):
        self._process.call(sql.connect, self.node.path(self.name))
        self._was_on_replica = not self.on_primary

    def close(self):
        for process in filter(None, (self._process, self._twin)):
            process.call(sql.close)
        self.kill()

    def kill(self):
        self._process.kill()
        self._kill_twin()

    def _kill_twin(self):
        if self._twin is not None:
            self._twin.kill()
            self._twin = None

    def _keeps_empty_file(self, _in_place):
        """The empty file of an early connection is local to the replica, so a step on the primary leaves it alone."""
        return not self.on_primary and self.node is not self._oracle.node

    def replaced(self, in_place):
        """Call before the database is replaced, moved or deleted. `in_place`: the step writes to the existing file."""
        if self.state is State.EARLY and self._keeps_empty_file(in_place):
            return
        self.state = State.STALE
        self._kill_twin()
        self.update()

    def update(self):
        """Call after every step."""
        contents = self._oracle.contents
        if not self.on_primary:
            self._was_on_replica = True
            self._kill_twin()
        else:
            self.end_transaction()  # after a promotion, the transaction would delay writers
        if self.state is State.EARLY and self.name in contents:
            self.state = State.CURRENT
        elif self.state is State.STALE:
            self._history += [contents[name] for name in self.names if name in contents and contents[name] not in self._history]

    def begin(self):
        """Starts a read transaction on a replica. It lasts until the next use of the connection."""
        self._process.call(sql.begin_reading)
        self._snapshot = self._oracle.contents[self.name]

    def end_transaction(self):
        if self._snapshot is not None:
            self.read()

    def read(self):
        snapshot, self._snapshot = self._snapshot, None
        actual = self._process.attempt(sql.read)
        if self.state is State.CURRENT:
            expect(self, actual, snapshot or self._oracle.contents[self.name])
        elif not isinstance(actual, Error):
            expect(self, actual, *([snapshot] if snapshot else self._history))

    def write(self, script):
        """Runs the script on a current connection that can write."""
        if self._twin is None:
            self._twin = Process(self.user)
            self._twin.call(sql.connect, self._oracle.path(self.name))
        self.read()  # SQLite reports some errors from its cached schema, so both connections must have the current one
        self._twin.call(sql.read)
        expected = self._twin.attempt(sql.execute, script)
        actual = self._process.attempt(sql.execute, script)
        if actual == Error("SQLITE_READONLY") and self._may_reconnect():
            self.open()
            actual = self._process.attempt(sql.execute, script)
        expect(f"{script} on {self}", actual, expected)

    def _may_reconnect(self):
        """A replica opens databases read-only, so a pool reconnects after a promotion."""
        return self._was_on_replica

    def _may_commit(self):
        return self.on_primary

    def write_misdirected(self, script):
        """Runs a script that changes the database on a connection that cannot write, or on a stale connection."""
        self.end_transaction()
        if isinstance(self._process.attempt(sql.execute_without_waiting, script), Error):
            return
        if not self._may_commit():
            raise TestFailure(f"a commit succeeded on {self}")
        # The commit went to a deleted file, as in a plain directory, or it is a correct commit to an existing database.
        oracle = self._oracle
        for name in sorted(self.names & set(oracle.contents)):
            actual = oracle.root.call(sql.session, self.node.path(name))
            if actual != oracle.contents[name]:
                expect(f"{name} after a commit on {self}", actual, oracle.root.call(sql.session, oracle.path(name), script))
