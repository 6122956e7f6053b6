"""The rows of the table. To add a feature, write a function that times and checks it, and list it here."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from workloads import DELETE, WAL, WAL_FULL

from . import commands, loads, peers, starts


@dataclass(frozen=True)
class Peer:
    name: str
    measure: Callable


@dataclass(frozen=True)
class Row:
    name: str  # SETUP.FEATURE, with a setup of sites.py
    what: str
    size: Callable  # describes what grows, given the inputs
    measure: Callable  # returns the seconds of one operation, given a site
    peer: Peer

    @property
    def setup(self):
        return self.name.partition(".")[0]


def megabytes(inputs):
    return f"{inputs.megabytes} MB"


def new_megabytes(inputs):
    return f"{inputs.megabytes / 10:g} MB"


def files(inputs):
    return f"{inputs.files} files"


def all_data(inputs):
    return f"{3 * inputs.megabytes} MB, {files(inputs)}"


def connections(inputs):
    return f"{loads.CONNECTIONS * inputs.factor} clients"


def upload_size(inputs):
    return f"{loads.UPLOAD_BYTES * inputs.factor // 1000} kB"


def load(name, what, size, function, peer_name="plain directory", **arguments):
    """A row whose peer runs the same code."""
    measure = partial(function, **arguments)
    return Row(name, what, size, measure, Peer(peer_name, measure))


def requests(name, what, size, function, **arguments):
    return load(name, what, size, function, "no proxy", **arguments)


LIST = Peer("ls -lR", peers.list_files)
COPY = Peer("cp, sync", peers.copy_database)
COPY_ALL = Peer("cp -r, sync", peers.copy_all)
BACKUP = Peer(".backup", peers.back_up_database)
START = Peer("app's start", peers.start_application)
COPY_AND_START = Peer("cp -r, start", peers.copy_and_start)

# The rows of a setup run in this order. Those whose time depends on all data come before those that add to it.
ROWS = [
    Row("server.status", "sluice status", all_data, commands.status, LIST),
    Row("server.doctor", "sluice doctor", all_data, commands.doctor, LIST),
    Row("server.backup-list", "sluice backup list", all_data, commands.backup_list, LIST),
    Row("server.backup-verify", "sluice backup verify", all_data, commands.backup_verify, Peer("cp -r, check", peers.copy_and_check)),
    Row("server.backup-point", "sluice backup point add", all_data, commands.backup_point, COPY_ALL),
    Row("server.restore", "sluice restore, of one database", megabytes, commands.restore, BACKUP),
    Row("server.restore-all", "sluice restore --all", all_data, commands.restore_all, COPY_ALL),
    Row("server.history", "cp of a database from .history", megabytes, commands.copy_from_history, COPY),
    Row("server.db-export", "sluice db export", megabytes, commands.db_export, BACKUP),
    Row("server.db-check", "sluice db check", megabytes, commands.db_check, Peer("quick_check", peers.quick_check)),
    Row("server.app-restart", "sluice app restart, until the first page", all_data, starts.restart_application, START),
    Row("server.upgrade", "sluice upgrade, to the same binary", all_data, starts.upgrade, START),
    Row("server.start", "a node's start, until the first page", all_data, starts.start, START),
    Row("server.start-from-backup", "the same with an empty disk", all_data, starts.start_from_backup, COPY_AND_START),
    Row("server.undo", "sluice undo of 1% of the rows and a file, until the first page", all_data, commands.undo, COPY_AND_START),
    Row("server.backup-flush", "commits, and then sluice backup flush", new_megabytes, commands.backup_flush,
        Peer("commit, .backup", peers.commit_and_back_up)),
    Row("server.db-import", "sluice db import", megabytes, commands.db_import, BACKUP),
    Row("server.db-branch", "sluice db branch", megabytes, commands.db_branch, BACKUP),
    load("server.query", "a query for one row", megabytes, loads.query, kind="point"),
    load("server.scan", "a query for all rows", megabytes, loads.query, kind="scan"),
    load("server.open", "open, query, close", megabytes, loads.open_and_query),
    load("server.read-files", "cksum of small files", files, loads.read_files, folder="uploads"),
    load("server.read-large-file", "cksum of a large file", megabytes, loads.read_files, folder="media"),
    load("server.write-files", "cp of small files, until the backup has them", files, loads.write_files, folder="uploads"),
    load("server.write-large-file", "the same for a large file", megabytes, loads.write_files, folder="media"),
    load("server.commit", "a commit of one row, WAL, NORMAL", megabytes, loads.commit, modes=WAL),
    load("server.commit-full", "the same with FULL", megabytes, loads.commit, modes=WAL_FULL),
    load("server.commit-journal", "the same with a rollback journal", megabytes, loads.commit, modes=DELETE),

    Row("cluster.status", "sluice status", all_data, commands.status, LIST),
    Row("cluster.new-replica", "a member's start with an empty disk, until it has all data", all_data, starts.new_replica, COPY_ALL),
    Row("cluster.promote", "sluice cluster promote, until the first page", all_data, starts.promote, START),
    requests("cluster.proxy-get", "a GET at the primary's proxy", connections, loads.get),
    requests("cluster.proxy-get-replica", "a GET at a replica's proxy", connections, loads.get, on_replica=True),
    requests("cluster.proxy-post", "a POST that inserts a row, at the primary's proxy", connections, loads.post),
    requests("cluster.proxy-post-replica", "the same at a replica's proxy", connections, loads.post, on_replica=True),
    requests("cluster.proxy-upload", "a POST with a large body, at a replica's proxy", upload_size, loads.upload, on_replica=True),
    load("cluster.query-replica", "a query for one row, on a replica", megabytes, loads.query, kind="point", on_replica=True),
    load("cluster.write-files", "cp of small files, until all nodes have them", files, loads.write_files, folder="uploads"),
    load("cluster.write-large-file", "the same for a large file", megabytes, loads.write_files, folder="media"),
    load("cluster.bulk-load", "commits of 1 MB each, until all nodes have them", megabytes, loads.bulk_load),
    load("cluster.commit", "a commit of one row, WAL, NORMAL", megabytes, loads.commit, modes=WAL),
    load("cluster.commit-full", "the same with FULL, which waits for a replica", megabytes, loads.commit, modes=WAL_FULL),

    requests("every-node.proxy-get-replica", "a GET that a replica serves itself", connections, loads.get, on_replica=True),
    requests("every-node.proxy-post-replica", "a POST at a replica's proxy", connections, loads.post, on_replica=True),
    load("every-node.query-replica", "a query for one row, on a replica", megabytes, loads.query, kind="point", on_replica=True),
    load("every-node.commit-replica", "a commit on a replica, which forwards it", megabytes, loads.commit, modes=WAL, on_replica=True),
]
