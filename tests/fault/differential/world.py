"""The state of one example: two new nodes, a plain directory and the open connections."""

import os

import files
import sql
from connection import Connection, State
from oracle import Oracle
from pair import Pair
from process import GROUP, UIDS, Process


class World:
    """Keeps the steps within the uses of SQLite that have a defined result in a plain directory."""

    def __init__(self, options, root, etcd, hot_restart, flags):
        self.root = root
        self.pair = Pair(options.binary, root, etcd, hot_restart, flags)
        self.oracle = Oracle(root, self.pair, options.users, options.checks)
        self.connections = {}  # by the number of the step that opened them

    def start(self):
        self.pair.start()
        for directory in (self.oracle.plain, *(node.mount for node in self.pair.nodes)):
            # The replica may refuse, and take the attributes from the primary.
            self.oracle.root.attempt(os.chown, directory, UIDS["alice"], GROUP)
            self.oracle.root.attempt(os.chmod, directory, 0o775)

    def close(self):
        self.pair.close()
        for connection in self.connections.values():
            connection.kill()
        self.oracle.close()

    def compare(self, with_replica=True):
        """Compares the nodes with the plain directory, and updates the connections."""
        self.oracle.compare(with_replica)
        for connection in self.connections.values():
            connection.update()
        self.disconnect(lambda each: each.state is State.CURRENT and not self.may_connect(each.node, each.user, each.name))

    def may_connect(self, node, user, name):
        """A read-only user of a plain directory creates WAL files that lock out the writers. On a replica, it must not."""
        if node is self.pair.primary or name not in self.oracle.contents:
            return self.oracle.may_write(user, name)
        return self.oracle.may_read(user, name)

    def writer(self, user, *names):
        """Returns `user` if that user may write all the databases, and otherwise a user that may."""
        return next((each for each in (user, *UIDS) if all(self.oracle.may_write(each, name) for name in names)), "root")

    def connect(self, key, node, user, name):
        if not self.may_connect(node, user, name):
            user = self.writer(user, name)
        connection = self.connections[key] = Connection(self.oracle, node, user, name)
        connection.open()
        return connection

    def disconnect(self, condition, kill=False):
        for key, connection in list(self.connections.items()):
            if condition(connection):
                if kill:
                    connection.kill()
                else:
                    connection.close()
                del self.connections[key]

    def open_on_primary(self, name):
        return [each for each in self.connections.values() if each.on_primary and name in each.names]

    def journal_pragma(self, name, journal):
        """Returns SQL that sets the journal mode, unless an open connection could prevent the change."""
        return "" if journal is None or self.open_on_primary(name) else f"PRAGMA journal_mode = {journal};"

    def replacing(self, name, moved_to=None):
        """Call before a database is replaced, moved or deleted."""
        self.oracle.replaced(name)
        for connection in self.connections.values():
            if name in connection.names:
                connection.replaced()
                if moved_to is not None and connection.state is State.STALE:
                    connection.names.add(moved_to)

    def prepare_page_size(self, source, name):
        """Returns True if a copy of `source` would change the page size. Ends the read transactions that would delay that."""
        if name not in self.oracle.contents or files.page_size(self.oracle.path(source)) == files.page_size(self.oracle.path(name)):
            return False
        for connection in self.connections.values():
            if connection.name == name:
                connection.end_transaction()
        return True

    def transfer(self, user, tool, source, target, order):
        """Copies or moves a database on the primary. `source` is a name, or an absolute path outside the mount."""
        user = self.writer(user, target) if os.path.isabs(source) else self.writer(user, source, target)
        if tool == "cp" and os.path.exists(self.oracle.path(target)):
            user = "root"  # the file keeps its owner, and only root can give that owner the side files
        self.prepare_page_size(source, target)
        self.replacing(target)
        if tool == "mv":
            self.replacing(source, moved_to=target)
        self.oracle.on_both(user, files.transfer, tool, source, target, order)

    def build_backup(self, script, ending):
        """Creates a database outside the mount, and returns its path."""
        path = os.path.join(self.root, "backup.db")
        files.remove(path, files.SUFFIXES)
        run_writer("root", path, script, ending)
        return path


def run_writer(user, path, script, ending):
    """Runs the script in a new process, which ends as `ending` says. Returns None or an Error."""
    with Process(user) as process:
        process.call(sql.connect, path)
        result = process.attempt(sql.execute, script)
        if ending == "closed":
            process.call(sql.close)
        elif ending == "killed in a transaction":
            process.call(sql.leave_unfinished)
        return result
