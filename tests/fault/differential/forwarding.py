"""The differential test with `--replica-writes forward`, where each step runs on a random node."""

import os

import files
import limits
import sql
from connection import Connection, State
from machine import CHANGES, LAYOUTS, USERS, Machine, configuration, databases, from_state, name_pairs, names, one_of, replica_runs, \
    step, with_rules
from oracle import expect, expect_soon
from process import Process
from world import World

# These steps name their node themselves, or use that of a connection. Only the primary accepts an import.
WITHOUT_NODE = {"connect", "connect_early", "read_connections", "write_connection", "disconnect", "write_during_read",
                "import_database", "export_and_verify", "restart", "upgrade", "stop_or_start_replica", "promote"}


class ForwardingConnection(Connection):
    """Writes on any node, and never has to reconnect."""

    read_only = False  # SQLite could not open the file for writing

    def open(self):
        super().open()
        self.read_only = self.state is State.CURRENT and not self._process.call(os.access, self._oracle.path(self.name), os.W_OK)

    def write(self, script):
        super().write(script)
        if not self.on_primary:  # a twin would prevent changes of the journal mode that the primary allows
            self._twin.call(sql.close)

    def _keeps_empty_file(self, in_place):
        """The empty file exists on every node. As in a plain directory, a connection stays behind when its name gets another file."""
        return in_place and super()._keeps_empty_file(in_place)

    def _may_reconnect(self):
        return False

    def _may_commit(self):
        return self.state is State.STALE


class ForwardingWorld(World):
    connection_class = ForwardingConnection

    def use(self, node):
        super().use(node)
        for name in self.oracle.contents:
            if not limits.can_write(self._in_wal_mode(name), self._uses_wal(name)):
                self.disconnect(lambda each, name=name: each in self._open_on(node, name))
                if node is self.pair.primary:  # a read-only connection leaves its WAL behind
                    self.oracle.root.call(sql.session, node.path(name))
                self._compare_journal_modes(node)

    def _use_primary_unless(self, replica_can):
        if not replica_can:
            self.use(self.pair.primary)

    def will_write_file(self, name, how):
        self._use_primary_unless(limits.can_write_file(os.path.exists(self.oracle.path(name)), how))

    def _open_on(self, node, name):
        return [each for each in self.connections.values() if each.node is node and name in each.names]

    def _in_wal_mode(self, name):
        return files.in_wal_mode(self.oracle.path(name))

    def _uses_wal(self, name):
        """True if a client on the step's node would use a WAL. Open connections keep the WAL of an earlier mode in use."""
        node = self.oracle.node
        return self._in_wal_mode(name) or bool(self._open_on(node, name) and self.oracle.root.call(files.present, node.path(name), ["-wal"]))

    def _needs_wal(self, name):
        """True if a plain directory could have commits of the database that are only in its WAL."""
        in_use = any(name in each.names for each in self.connections.values())
        return self._uses_wal(name) and (in_use or files.has_content(self.oracle.path(name) + "-wal"))

    # Comparisons

    def catch_up(self):
        """Opens no database, so that the next step finds what a killed writer has left on the replica."""
        if self.pair.replica in self.pair.running:
            self.oracle.compare_names(True)
            for name in self.oracle.contents:
                self.oracle.wait_for_position(name)
            self._compare_journal_modes(self.pair.replica)

    def compare(self, with_replica=True):
        before = self.oracle.contents
        self.oracle.read_plain()
        for name, content in self.oracle.contents.items():
            if content != before.get(name):
                self._compare_main_file(name)
        self._close_denied_connections()
        super().compare(with_replica)
        for node in self.pair.running if with_replica else [self.pair.primary]:
            self._compare_journal_modes(node)

    def compare_other_node(self, name):
        if self.oracle.node is self.pair.primary:
            World.compare(self)
        else:
            self.oracle.read_plain()
            expect(f"{name} on the primary", self.oracle.root.attempt(sql.session, self.pair.primary.path(name)), self.oracle.contents[name])

    def _compare_main_file(self, name):
        """After a step on the replica, cp must find the result there at once."""
        if "copies" in self.oracle.checks and self.oracle.node is self.pair.replica and not self._needs_wal(name):
            expect(f"a copy of the file {name} on the replica, which ran the step",
                   self.oracle.read_main_file(self.pair.replica.path(name)), self.oracle.contents[name])

    def _compare_journal_modes(self, node):
        """The stored mode changes only when a client asks, and a database in rollback mode has no WAL."""
        for name in self.oracle.contents if "journal_modes" in self.oracle.checks else []:
            if self._in_wal_mode(name):
                expect_soon(f"whether {name} is in WAL mode on the {self.pair.role(node)}",
                            lambda name=name: self.oracle.root.attempt(files.in_wal_mode, node.path(name)), True)
            elif not self._open_on(node, name):
                expect_soon(f"whether {name} is in WAL mode or has a WAL on the {self.pair.role(node)}",
                            lambda name=name: self.oracle.root.attempt(files.has_wal, node.path(name)), False)

    # Connections

    def opened_early(self, connection):
        """The replica forwards the creation, so the empty file exists everywhere."""
        self.oracle.shells[connection.user].call(files.open_like_sqlite, self.oracle.path(connection.name))

    def may_keep_reading(self, name):
        """In rollback mode, a reader blocks the writers of a plain directory too."""
        return self._in_wal_mode(name)

    def write(self, connection, script, insert):
        self.use(connection.node)
        if connection not in self.connections.values():
            return
        if connection.state is State.CURRENT and not connection.read_only:
            if self.oracle.may_write(connection.user, connection.name):
                connection.write(script)
        elif connection.state is not State.EARLY:
            connection.write_misdirected(insert)
            # The oracle does not follow the commits to a deleted file.
            self.disconnect(lambda each: connection.state is State.STALE and each.state is State.STALE)

    def journal_pragma(self, name, journal):
        self._use_primary_unless(limits.can_set_journal_mode(self._uses_wal(name), journal))
        if journal is None or self._open_on(self.oracle.node, name):
            return ""
        for connection in self._open_on(self.pair.replica, name):
            connection.end_transaction()
        if journal != "wal":
            self._await_unlocked(name)
        return f"PRAGMA journal_mode = {journal};"

    def _await_unlocked(self, name):
        """The primary keeps a WAL open for two seconds after a replica's last write, unless that replica's last client closes it."""
        if self._in_wal_mode(name) and not self._open_on(self.pair.primary, name):
            path = os.path.join(self.pair.primary.data, "fs", name)
            expect_soon(f"whether {name} is locked on the primary", lambda: self.oracle.root.call(files.is_locked, path), False)

    def prepare_exclusive_lock(self, name, journal):
        self._use_primary_unless(limits.can_lock_exclusively(self._uses_wal(name), journal))
        self.disconnect(lambda each: each in self._open_on(self.oracle.node, name))
        self._await_unlocked(name)

    def prepare_leaving_wal_mode(self, name):
        super().prepare_leaving_wal_mode(name)
        self._await_unlocked(name)

    # Files

    def match_side_files(self, name):
        self.oracle.root.call(files.match_side_files, self.oracle.path(name))
        self.match_other_side_files([name])

    def match_other_side_files(self, names):
        """Clients leave side files on both nodes. The replica itself must adjust its -wal and -shm."""
        self.catch_up()
        for name in names:
            for node in self.pair.running:
                suffixes = files.SIDE_FILES if node is self.pair.primary else ["-journal"]
                self.oracle.root.attempt(files.match_side_files, node.path(name), suffixes)

    def imported(self, name):
        """An import is a transaction, so the database may keep its journal mode."""
        in_wal_mode = self.oracle.root.call(files.in_wal_mode, self.pair.primary.path(name))
        self.oracle.root.call(sql.session, self.oracle.path(name), f"PRAGMA journal_mode = {'wal' if in_wal_mode else 'delete'}")

    def transfer(self, user, tool, *arguments):
        self._use_primary_unless(limits.can_transfer(tool))
        super().transfer(user, tool, *arguments)

    def _transfer_files(self, user, *arguments):
        on_replica = self.oracle.node is self.pair.replica
        self.oracle.on_both(user, files.transfer, *arguments, on_node=files.transfer_main_file if on_replica else None)

    def remove_directory(self, user, name):
        database = f"{name}/a.db"
        wal_is_open = database in self.oracle.contents and self._uses_wal(database) and self._open_on(self.pair.replica, database)
        self._use_primary_unless(limits.can_remove_listed_files(wal_is_open))
        super().remove_directory(user, name)

    def back_up(self, user, method, source, target):
        self._use_primary_unless(limits.can_back_up(self.prepare_page_size(source, target)))
        self.oracle.on_both(self.writer(user, source, target), sql.back_up, method, source, target)


@with_rules
class ForwardingMachine(Machine):
    world_class = ForwardingWorld

    @staticmethod
    def more_strategies(rule_name):
        nodes = from_state(lambda machine: ["primary", "replica", "replica"] if replica_runs(machine) else ["primary"])
        return {} if rule_name in WITHOUT_NODE else {"node": nodes}

    @configuration("forward")
    def configure(self, _padding=None, **config):
        self._configure(config)

    @step(user=USERS, method=one_of(".backup", "VACUUM INTO"), paths=name_pairs, weight=2)
    def back_up(self, user, method, paths):
        self.world.back_up(user, method, *paths)

    @step(user=USERS, tool=one_of("mv -f", "tar", "install -m 664"), name=names, layout=LAYOUTS, weight=2)
    def put_in_place(self, user, tool, name, layout):
        """The source is on another file system, so mv copies it."""
        self.world.use(self.pair.primary)  # see limits.can_transfer()
        backup = self.world.build_backup(self._schema(layout), "closed")
        self.world.prepare_page_size(backup, name)
        self.world.replacing(name)
        self.oracle.on_both(self.world.writer(user, name), files.put_in_place, tool, backup, name)

    @step(when=replica_runs, user=USERS, name=databases, change=CHANGES, uses_replica=True)
    def write_during_read(self, user, name, change):
        """A read transaction on the replica keeps its snapshot, in both journal modes."""
        with Process(self.world.writer(user, name)) as reader:
            reader.call(sql.connect, self.pair.replica.path(name))
            reader.call(sql.begin_reading)
            self.oracle.on_both(reader.user, sql.session, name, self._statement(change))
            self.pair.primary.export(name, os.path.join(self.world.root, "export.db"))  # captures the commit, and gives it time to arrive
            expect(f"a read transaction on {name} on the replica", reader.attempt(sql.read), self.oracle.contents[name])
            reader.call(sql.close)
