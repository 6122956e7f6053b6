"""The state of one example: two new nodes, a plain directory and the open connections."""

import os
import shutil

import files
import sql
from connection import Connection, State
from oracle import Oracle
from pair import Pair
from process import GROUP, UIDS, Process


class World:
    """Keeps the steps within the uses of SQLite that have a defined result in a plain directory."""

    connection_class = Connection

    def __init__(self, options, root, etcd, hot_restart, flags):
        self.root = root
        self.pair = Pair(options.binary, root, etcd, hot_restart, flags)
        self.oracle = Oracle(root, self.pair, options.users, options.checks)
        self.connections = {}  # by the number of the step that opened them
        self.in_transaction = None  # a database that a step itself has open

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

    def use(self, node):
        """Selects the node that runs the step."""
        self.oracle.node = node

    def catch_up(self):
        """Waits until the replica has the primary's changes."""
        self.compare()

    def will_write_file(self, name, how):
        """Call before a step writes the ordinary file `name`. `how` is a mode of open(), or "truncate"."""

    def compare_other_node(self, _name):
        """Compares while a client on the step's node has locked the database."""
        self.compare()

    def compare(self, with_replica=True):
        """Compares the nodes with the plain directory, and updates the connections."""
        self.oracle.compare(with_replica)
        self._close_denied_connections()
        for connection in self.connections.values():
            connection.update()
        self.disconnect(lambda each: each.state is State.CURRENT and not self.may_connect(each.node, each.user, each.name))

    def _close_denied_connections(self):
        """The replica fences an empty file if one of its users may not write the database that arrives (docs/internals/identity.md)."""
        denied = {each.name for each in self.connections.values()
                  if each.state is State.EARLY and each.name in self.oracle.contents and not self.oracle.may_write(each.user, each.name)}
        self.disconnect(lambda each: each.state is State.EARLY and each.name in denied)

    def may_connect(self, node, user, name):
        """A read-only user of a plain directory creates WAL files that lock out the writers. On a replica, it must not."""
        if node is self.pair.primary or name not in self.oracle.contents:
            return self.oracle.may_write(user, name)
        return self.oracle.may_read(user, name)

    def may_keep_reading(self, _name):
        """True if a read transaction on the replica may last while other steps write the database."""
        return True

    def writer(self, user, *names):
        """Returns `user` if that user may write all the databases, and otherwise a user that may."""
        return next((each for each in (user, *UIDS) if all(self.oracle.may_write(each, name) for name in names)), "root")

    def connect(self, key, node, user, name):
        if not self.may_connect(node, user, name):
            user = self.writer(user, name)
        connection = self.connections[key] = self.connection_class(self.oracle, node, user, name)
        connection.open()
        if connection.state is State.EARLY:
            self.opened_early(connection)
        return connection

    def opened_early(self, connection):
        """Call after SQLite has opened a missing database on the replica, which creates an empty file."""
        self.oracle.allow_local_file(connection.name)

    def write(self, connection, script, insert):
        """Runs `script` on the connection, or `insert` if the connection must not be able to change the database."""
        if connection.on_primary and connection.state is State.CURRENT:
            connection.write(script)
        elif not connection.on_primary or connection.state is State.STALE:
            connection.write_misdirected(insert)
            # The oracle does not follow the commits to a deleted file.
            self.disconnect(lambda each: connection.on_primary and each.on_primary and each.state is State.STALE)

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

    def prepare_exclusive_lock(self, name, _journal):
        self.disconnect(lambda each: each in self.open_on_primary(name))

    def match_side_files(self, name):
        """Gives the side files the database's owner and mode, as an administrator must after chmod or chown."""
        self.oracle.on_both("root", files.match_side_files, name)

    def match_other_side_files(self, names):
        """Does the same on the node that did not run the step. Without forwarding, clients create no side files there."""

    def imported(self, name):
        """Call after `sluice db import`."""

    def replacing(self, name, moved_to=None, in_place=False):
        """Call before a database is replaced, moved or deleted."""
        self.oracle.replaced(name)
        for connection in self.connections.values():
            if name in connection.names:
                connection.replaced(in_place)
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

    def prepare_leaving_wal_mode(self, name):
        self.disconnect(lambda each: each in self.open_on_primary(name))

    def transfer(self, user, tool, source, target, order):
        """Copies or moves a database. `source` is a name, or an absolute path outside the mount."""
        if self.is_open(target) or (tool == "mv" and self.is_open(source)):
            # Sluice refuses to overwrite an open database, and to move its side files ahead of it.
            tool, order = "rm+cp" if tool == "cp" else tool, ["", *filter(None, order)]
        user = self.writer(user, target) if os.path.isabs(source) else self.writer(user, source, target)
        if tool == "cp" and os.path.exists(self.oracle.path(target)):
            user = "root"  # the file keeps its owner, and only root can give that owner the side files
        self.prepare_page_size(source, target)
        self.replacing(target, in_place=tool == "cp")
        if tool == "mv":
            self.replacing(source, moved_to=target)
        self._transfer_files(user, tool, source, target, order)
        if tool == "rsync" and files.has_content(self.oracle.path(target) + "-journal"):
            self.oracle.on_both("root", sql.session, target)  # until then, both are ordinary files (decision 0049)

    def is_open(self, name):
        return name == self.in_transaction or any(name in each.names for each in self.connections.values())

    def transfer_during_transaction(self, user, tool, source, target, order):
        self.in_transaction = target
        self.transfer(user, tool, source, target, order)
        self.in_transaction = None

    def rename_directory(self, user, source, name):
        """Sluice refuses that while a database below is open on the step's node or on the primary."""
        self.disconnect(lambda each: f"{source}/a.db" in each.names and each.node in (self.oracle.node, self.pair.primary))
        self.replacing(f"{source}/a.db", moved_to=f"{name}/a.db")
        self.oracle.on_both(user, os.rename, source, name)

    def _transfer_files(self, user, *arguments):
        self.oracle.on_both(user, files.transfer, *arguments)

    def remove_directory(self, user, name):
        self.replacing(f"{name}/a.db")
        self.oracle.on_both(self.writer(user, f"{name}/a.db"), shutil.rmtree, name)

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
