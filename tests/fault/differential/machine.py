"""The steps that Hypothesis combines. Their arguments are literals, so a printed list of steps can be replayed."""

import json
import os
import pathlib

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

import files
import sql
from oracle import FILE_NAMES, NAMES, expect
from process import GROUP, OTHER_GROUP, UIDS, Error, Process
from world import World, run_writer

DIRECTORIES = ("d", "e")
LINK = "current.db"
DISK_JOURNALS = ("wal", "delete", "truncate", "persist")
RULES = {}  # name -> a function that returns one copy of the rule per unit of weight


def one_of(*values):
    return st.sampled_from(values)


def from_state(choices):
    """Draws one of choices(machine)."""
    return st.runner().flatmap(lambda machine: st.sampled_from(choices(machine)))


# Each of these functions lists the choices that the machine's state offers.

def databases(machine):
    return list(machine.oracle.contents)


def directories(machine):
    return [name for name in DIRECTORIES if os.path.isdir(machine.oracle.path(name))]


def free_directories(machine):
    return [name for name in DIRECTORIES if name not in directories(machine)]


def names(machine):
    return [name for name in NAMES if os.path.dirname(name) not in free_directories(machine)]


def free_names(machine):
    return [name for name in names(machine) if name not in databases(machine)]


def free_top_names(machine):
    return [name for name in free_names(machine) if "/" not in name]


def name_pairs(machine):
    return [(source, target) for source in databases(machine) for target in names(machine) if source != target]


def file_names(machine):
    return [name for name in FILE_NAMES if os.path.dirname(name) not in free_directories(machine)]


def ordinary_files(machine):
    return [name for name in FILE_NAMES if os.path.exists(machine.oracle.path(name))]


def file_pairs(machine):
    return [(source, target) for source in ordinary_files(machine) for target in file_names(machine) if source != target]


def entries(machine):
    return databases(machine) + ordinary_files(machine) + directories(machine)


def connections(machine):
    return list(machine.world.connections)


def journals(machine):
    """None keeps the mode. With `sync`, the primary refuses commits that have no journal on disk."""
    return [None, None, "wal", *DISK_JOURNALS] + (["memory", "off"] if machine.config["sync"] == "async" else [])


def roles(machine):
    return ["primary", "replica"] if replica_runs(machine) else ["primary"]


def replica_runs(machine):
    return machine.pair.replica in machine.pair.running


USERS = from_state(lambda machine: machine.example.options.users)
LAYOUTS = st.tuples(st.permutations(sql.TABLES), one_of(4096, 4096, 512, 16384), one_of("wal", *DISK_JOURNALS))
CHANGES = st.tuples(one_of("insert", "insert", *sql.STATEMENTS), one_of(*sql.TABLES), one_of(1, 5, 60))
KILLS = ("killed after a commit", "killed in a transaction")
ORDERS = st.permutations(files.SUFFIXES)
COPY_TOOLS = one_of("cp", "rm+cp", "rsync")
FILE_SIZES = one_of(10, 0, 5000, 300_000)

# Hypothesis limits its first examples to ten times the size of the smallest one. That would start two nodes for two steps.
PADDING = st.binary(min_size=800, max_size=800)


def step(when=lambda machine: True, weight=1, uses_replica=False, **arguments):
    """Declares a rule that is recorded, and followed by a comparison.

    An argument is a strategy or a function that lists choices. The rule is available if each such list has an entry.
    `weight` is its relative frequency. With `uses_replica`, the replica catches up first.
    """
    lists = {name: value for name, value in arguments.items() if not isinstance(value, st.SearchStrategy)}
    strategies = arguments | {name: from_state(choices) for name, choices in lists.items()}

    def declare(method):
        def available(machine):
            return method.__name__ in machine.example.options.rules and all(each(machine) for each in (when, *lists.values()))

        def make_rule(number, more_strategies):
            def run(machine, **values):
                with machine.example.step(method.__name__, values):
                    machine.prepare(uses_replica, values.pop("node", "primary"))
                    method(machine, **values)
                    machine.world.compare(machine.config["wait_for_replica"])
            run.__name__ = f"{method.__name__}_{number}"
            return precondition(available)(rule(**strategies, **more_strategies)(run))

        RULES[method.__name__] = lambda **more_strategies: [make_rule(number, more_strategies) for number in range(weight)]
        return method
    return declare


def with_rules(machine_class):
    """Turns the steps into rules. Adds further copies of a rule, because Hypothesis has no weights."""
    for name, make_copies in RULES.items():
        first, *others = make_copies(**machine_class.more_strategies(name))
        setattr(machine_class, name, first)
        for copy in others:
            setattr(machine_class, copy.__name__, copy)
    return machine_class


def configuration(*replica_writes):
    return initialize(lease=one_of("static", "etcd", "etcd"), sync=one_of("async", "async", "2"), replica_writes=one_of(*replica_writes),
                      hot_restart=one_of(True, True, False), wait_for_replica=st.booleans(), _padding=PADDING)


@with_rules
class Machine(RuleBasedStateMachine):
    world_class = World

    @staticmethod
    def more_strategies(_rule_name):
        return {}

    def __init__(self, example):
        super().__init__()
        self.example = example
        self.config = self.world = self.oracle = self.pair = None

    @configuration("reject", "wait")
    def configure(self, _padding=None, **config):
        self._configure(config)

    def _configure(self, config):
        with self.example.step("configure", config):
            self.config = config
            self.world = self.example.create_world(self.world_class, config["lease"], config["hot_restart"],
                                                   ["--sync", config["sync"], "--replica-writes", config["replica_writes"]])
            self.oracle, self.pair = self.world.oracle, self.world.pair

    def prepare(self, uses_replica, role):
        if not self.pair.running:
            self.world.start()  # not in configure(), because Hypothesis tries many examples without a step
        if (uses_replica or role == "replica") and not self.config["wait_for_replica"]:
            self.world.catch_up()
        self.world.use(getattr(self.pair, role))

    def teardown(self):
        self.example.finish(self._check_everything)

    def _check_everything(self):
        self.pair.start()
        self.world.use(self.pair.primary)
        self.world.compare()
        for connection in self.world.connections.values():
            connection.read()
        self.world.disconnect(lambda _: True)
        for name in databases(self):
            self.oracle.on_both("root", sql.session, name)
        self.world.compare()

    def _statement(self, change):
        return sql.statement(*change, self.example.step_number)

    def _schema(self, layout):
        return sql.schema(*layout, self.example.step_number)

    # Short-lived connections

    @step(user=USERS, name=free_names, layout=LAYOUTS, weight=2)
    def create(self, user, name, layout):
        self.oracle.on_both(self.world.writer(user, name), sql.session, name, self._schema(layout), "rwc")

    @step(user=USERS, name=databases, journal=journals, change=CHANGES, weight=3)
    def write(self, user, name, journal, change):
        script = self.world.journal_pragma(name, journal) + self._statement(change)
        self.oracle.on_both(self.world.writer(user, name), sql.session, name, script)

    @step(user=USERS, name=databases)
    def read(self, user, name):
        # SQLite needs write permission to create a WAL or to recover.
        if any(self.oracle.root.call(files.may_need_writer, place.path(name)) for place in (self.oracle, self.oracle.node)):
            user = self.world.writer(user, name)
        self.oracle.on_both(user, sql.session, name)

    @step(user=USERS, name=databases, journal=one_of(None, *DISK_JOURNALS), change=CHANGES, ending=one_of(*KILLS), weight=3)
    def kill_writer(self, user, name, journal, change, ending):
        script = self.world.journal_pragma(name, journal) + self._statement(change)
        user = self.world.writer(user, name)
        expect(script, run_writer(user, self.oracle.node.path(name), script, ending),
               run_writer(user, self.oracle.path(name), script, ending))

    @step(user=USERS, name=databases, journal=journals, change=CHANGES)
    def write_exclusively(self, user, name, journal, change):
        """The commit must reach the other node while the connection still holds its lock."""
        self.world.prepare_exclusive_lock(name, journal)
        script = "PRAGMA locking_mode = EXCLUSIVE;" + self.world.journal_pragma(name, journal) + self._statement(change)
        with Process(self.world.writer(user, name)) as process:
            process.call(sql.connect, self.oracle.node.path(name))
            expect(script, process.attempt(sql.execute, script), run_writer(process.user, self.oracle.path(name), script, "closed"))
            self.world.compare_other_node(name)
            process.call(sql.close)

    # Long-lived connections

    @step(role=roles, user=USERS, name=databases, then=one_of("read", "read", "begin", "idle"), weight=4, uses_replica=True)
    def connect(self, role, user, name, then):
        connection = self.world.connect(self.example.step_number, getattr(self.pair, role), user, name)
        if then != "idle":
            connection.read()
        if then == "begin" and role == "replica" and self.world.may_keep_reading(name):
            connection.begin()

    @step(when=replica_runs, user=USERS, name=free_top_names, uses_replica=True)
    def connect_early(self, user, name):
        self.world.connect(self.example.step_number, self.pair.replica, user, name).read()

    @step(when=connections, weight=2, uses_replica=True)
    def read_connections(self):
        for connection in self.world.connections.values():
            connection.read()

    @step(key=connections, change=CHANGES, weight=4, uses_replica=True)
    def write_connection(self, key, change):
        self.world.write(self.world.connections[key], self._statement(change), self._statement(("insert", *change[1:])))

    @step(key=connections, kill=st.booleans())
    def disconnect(self, key, kill):
        connection = self.world.connections[key]
        self.world.disconnect(lambda each: each is connection, kill)

    # Files

    @step(user=USERS, tool=COPY_TOOLS, paths=name_pairs, order=ORDERS, weight=2)
    def cp(self, user, tool, paths, order):
        self.world.transfer(user, tool, *paths, order)

    @step(user=USERS, paths=name_pairs, order=ORDERS, weight=2)
    def mv(self, user, paths, order):
        self.world.transfer(user, "mv", *paths, order)

    @step(user=USERS, tool=COPY_TOOLS, name=names, layout=LAYOUTS, ending=one_of("closed", *KILLS), order=ORDERS, weight=2)
    def restore(self, user, tool, name, layout, ending, order):
        self.world.transfer(user, tool, self.world.build_backup(self._schema(layout), ending), name, order)

    @step(user=USERS, tool=COPY_TOOLS, name=databases, layout=LAYOUTS, order=ORDERS, end=one_of("COMMIT", "ROLLBACK"))
    def restore_during_transaction(self, user, tool, name, layout, order, end):
        """The transaction may fail or succeed, but must not change the restored database."""
        with Process(self.world.writer(user, name)) as process:
            process.call(sql.connect, self.oracle.node.path(name))
            process.call(sql.leave_unfinished)
            self.world.transfer_during_transaction(user, tool, self.world.build_backup(self._schema(layout), "killed after a commit"), name, order)
            process.attempt(sql.end_transaction, end)
            process.call(sql.close)

    @step(user=USERS, name=databases, order=ORDERS)
    def rm(self, user, name, order):
        self.world.replacing(name)
        self.oracle.on_both(self.world.writer(user, name), files.remove, name, order)

    @step(user=USERS, name=free_directories, mode=one_of("775", "755", "700"))
    def mkdir(self, user, name, mode):
        self.oracle.on_both(user, os.mkdir, name, int(mode, 8))

    @step(user=USERS, source=directories, name=free_directories)
    def mv_directory(self, user, source, name):
        self.world.rename_directory(user, source, name)

    @step(user=USERS, name=directories)
    def rm_directory(self, user, name):
        self.world.remove_directory(user, name)

    @step(user=USERS, name=entries, mode=one_of("664", "644", "660", "640", "600", "666"))
    def chmod(self, user, name, mode):
        bits = int(mode, 8)
        if name in DIRECTORIES:
            bits |= (bits & 0o444) >> 2  # readers may search
        self.oracle.on_both(user, os.chmod, name, bits)
        self.world.match_side_files(name)

    @step(name=entries, owner=USERS, group=one_of(GROUP, OTHER_GROUP))
    def chown(self, name, owner, group):
        self.oracle.on_both("root", os.chown, name, UIDS[owner], group)
        self.world.match_side_files(name)

    @step(when=databases, owner=USERS)
    def chown_recursively(self, owner):
        self.oracle.on_both("root", files.command, "chown", "-R", f"{UIDS[owner]}:{GROUP}", ".")
        self.world.match_other_side_files(databases(self))

    @step(user=USERS, name=databases, change=CHANGES)
    def symlink(self, user, name, change):
        self.oracle.on_both(user, files.symlink, name, LINK)
        self.oracle.on_both(self.world.writer(user, name), sql.session, LINK, self._statement(change))

    @step(user=USERS, name=databases, layout=LAYOUTS)
    def symlink_outside(self, user, name, layout):
        """Replaces a database with a link to a private file of root, which the nodes must neither replicate nor change."""
        secret = pathlib.Path(self.world.build_backup(self._schema(layout), "closed"))
        secret.chmod(0o600)
        before = secret.stat().st_ctime_ns
        user = self.world.writer(user, name)
        self.world.replacing(name)
        self.oracle.on_both(user, files.remove, name, files.SIDE_FILES)
        self.oracle.on_both(user, files.symlink, str(secret), name)
        self.world.compare()
        self.oracle.on_both(user, os.unlink, name)
        self.world.compare()
        expect("the change time of root's file", secret.stat().st_ctime_ns, before)

    @step(when=databases, user=USERS, kind=one_of("fifo", "socket", "fallocate"))
    def special_file(self, user, kind):
        self.oracle.on_both(user, files.use_special_file, kind)

    # Ordinary files. The steps chmod and chown, and those for directories, also apply to them.

    @step(user=USERS, name=file_names, how=one_of("wb", "ab", "xb"), size=FILE_SIZES, weight=2)
    def write_file(self, user, name, how, size):
        self.world.will_write_file(name, how)
        self.oracle.on_both(user, files.write, name, how, size, self.example.step_number)

    @step(user=USERS, name=ordinary_files, how=one_of("ab", "r+b", "truncate"), size=FILE_SIZES, weight=2)
    def change_file(self, user, name, how, size):
        self.world.will_write_file(name, "wb" if (how, size) == ("truncate", 0) else how)
        if how == "truncate":
            self.oracle.on_both(user, os.truncate, name, size)
        else:
            self.oracle.on_both(user, files.write, name, how, size, self.example.step_number)

    @step(user=USERS, call=one_of("rename", "link"), paths=file_pairs, weight=2)
    def name_file(self, user, call, paths):
        self.oracle.on_both(user, getattr(os, call), *paths)

    @step(user=USERS, name=ordinary_files)
    def rm_file(self, user, name):
        self.oracle.on_both(user, os.unlink, name)

    @step(when=lambda machine: replica_runs(machine) and machine.config["replica_writes"] != "forward",
          name=file_names, how=one_of("wb", "ab"), uses_replica=True)
    def write_file_on_replica(self, name, how):
        result = self.oracle.root.attempt(files.write, self.pair.replica.path(name), how, 10, self.example.step_number)
        expect(f"a write to {name} on the replica", result, Error("EROFS"))

    # The operator's commands

    @step(name=names, layout=LAYOUTS, ending=one_of("closed", *KILLS))
    def import_database(self, name, layout, ending):
        backup = self.world.build_backup(self._schema(layout), ending)
        path = self.oracle.path(name)
        existed = os.path.exists(path)
        if self.world.prepare_page_size(backup, name):
            self.world.prepare_leaving_wal_mode(name)
        self.world.replacing(name)
        files.transfer("cp", backup, path, files.SUFFIXES)
        self.oracle.root.call(sql.session, path)
        self.pair.command(self.pair.primary, "import", "--replace", "--name", name, backup)
        if not existed:  # a plain directory does not define the owner of an imported database
            files.copy_permissions(self.oracle.root.call(os.stat, self.pair.primary.path(name)), path)
            files.match_side_files(path)
        self.world.imported(name)

    @step(role=roles, name=databases, uses_replica=True)
    def export_and_verify(self, role, name):
        node = getattr(self.pair, role)
        path = os.path.join(self.world.root, "export.db")
        node.export(name, path, seconds=20)
        expect(f"the export of {name} from the {role}", self.oracle.root.attempt(sql.session, path), self.oracle.contents[name])
        report = json.loads(node.verify(name))
        expect(f"the verification of {name} on the {role}: {report}", report["ok"], True)

    @step(when=lambda machine: databases(machine) and replica_runs(machine), role=roles, crash=st.booleans())
    def restart(self, role, crash):
        node = getattr(self.pair, role)
        self.world.disconnect(lambda each: each.node is node, kill=crash)
        # The crash of an elected primary would cost the lifetime of its lease. The whole-system test covers it.
        self.pair.stop(node, crash and (role == "replica" or self.config["lease"] == "static"))
        self.pair.start()
        self.oracle.adopt_local_files()  # the replica may have led meanwhile

    @step(when=lambda machine: databases(machine) and machine.config["hot_restart"], role=roles)
    def upgrade(self, role):
        self.pair.upgrade(getattr(self.pair, role))

    @step(when=lambda machine: databases(machine) and machine.config["sync"] == "async", crash=st.booleans())
    def stop_or_start_replica(self, crash):
        if replica_runs(self):
            self.world.disconnect(lambda each: not each.on_primary, kill=crash)
            self.pair.stop(self.pair.replica, crash)
        else:
            self.pair.start()

    @step(when=lambda machine: databases(machine) and replica_runs(machine) and machine.config["lease"] == "etcd", weight=3)
    def promote(self):
        self.pair.promote()
        self.world.use(self.pair.primary)
        self.oracle.adopt_local_files()
