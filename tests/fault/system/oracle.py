"""Checks the guarantees (docs/reference/guarantees.md) that hold for every workload."""

import collections
import contextlib
import enum
import filecmp
import glob
import json
import os
import pickle
import re
import shutil
import subprocess
import time

from cluster import CLIENT
from nodes import PATIENCE, TestFailure, wait_until
from users import ROOT, USER
from workloads import EDGE_FOLDERS, SIDE_FILES, WORKLOADS, Violation, read_database

STALL_SECONDS = 60


class WrongData(TestFailure):
    """A failure that the nodes' stacks would not explain."""


def fail_if_any(title, errors):
    errors = list(errors)
    if errors:
        raise WrongData("\n  ".join([title + ":", *errors[:20]]))


class Loss(enum.IntEnum):
    """What may happen to an acknowledged commit."""

    NONE = 0
    SAVED = 1  # it may move to lost+found
    GONE = 2


class Round:
    """The records of the clients between two checks, and the losses that the faults in that time excuse."""

    def __init__(self, directory, number, workloads, before):
        self.workloads = workloads  # those that have clients
        self.before = before  # the Tree of the last check
        self.began = time.time()
        self.ledger = os.path.join(directory, f"round{number}.ledger")
        self.tree_file = os.path.join(directory, "tree.pickle")
        self.durable_restores = []  # Trees from the backup, which no failover may take back
        self.may_have_failed_over = False
        self.has_lost_all_disks = False
        self.may_lose_power = False  # the primary's disk may lose what it has not synced
        self.saved = {}  # path: the keys in the copies of that database in lost+found
        self.lost = 0
        self.limits_met = collections.Counter()
        self._excuses = []
        self._records = []
        self._read_bytes = 0
        with open(self.ledger, "wb"), open(self.tree_file, "wb") as file:
            pickle.dump(before, file)

    def meet_limit(self, quote):
        """Counts an exception that a check makes. `quote` is from docs/limits.md or docs/reference/rare-cases.md."""
        self.limits_met[quote] += 1

    def records(self, workload=None):
        """Returns the records so far, in order."""
        with open(self.ledger, "rb") as ledger:
            ledger.seek(self._read_bytes)
            # A client's write can be visible in part. Iterating over the file would return its rest as a line.
            complete, newline, _ = ledger.read().rpartition(b"\n")
        self._read_bytes += len(complete + newline)
        self._records += map(json.loads, complete.splitlines())
        return [record for record in self._records if workload is None or record["workload"] == workload.name]

    def acks(self, workload):
        return [record for record in self.records(workload) if record["kind"] == "ack"]

    def has_quarantined(self, node, paths):
        """True if the node has moved its copy of one of these databases to lost+found in this round, to fetch it again."""
        return self._has_logged(node, paths, "its copy was moved to ")

    def has_lacked_space(self, node, path):
        """True if the node has reported in this round that its disk has no space for this ordinary file."""
        return self._has_logged(node, [path], "this node cannot store it: .*No space left")

    def _has_logged(self, node, paths, pattern):
        began = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(self.began))
        with open(os.path.join(os.path.dirname(self.ledger), f"{node}.log"), encoding="utf-8", errors="replace") as log:
            return any(line >= began and f" {path}: " in line and re.search(pattern, line) for line in log for path in paths)

    def excuse(self, loss, since=0, until=float("inf"), despite_quorum=True):
        """Allows this loss for the commits that are acknowledged between two monotonic times."""
        self._excuses.append((loss, since, until, despite_quorum))

    def may_lose_commits(self):
        return bool(self._excuses)

    def allowed_loss(self, ack):
        return max((loss for loss, since, until, despite_quorum in self._excuses
                    if since <= ack["at"] <= until and (despite_quorum or not ack.get("has_quorum"))), default=Loss.NONE)

    def must_survive(self, ack):
        return self.allowed_loss(ack) == Loss.NONE

    def judge_lost(self, path, acks):
        """Yields the errors for acknowledged commits that the cluster lacks."""
        self.lost += len(acks)
        lost = [ack["key"] for ack in acks if self.must_survive(ack)]
        if lost:
            yield f"{len(lost)} acknowledged commits are lost: {lost[:5]}"
        unsaved = [ack["key"] for ack in acks if self.allowed_loss(ack) == Loss.SAVED and ack["key"] not in self.saved.get(path, ())]
        if unsaved:
            yield f"{len(unsaved)} acknowledged commits are neither in the cluster nor in lost+found: {unsaved[:5]}"


def differences(one, other):
    """Yields the ways in which two Trees differ."""
    def brief(value):
        return "nothing" if value is None else f"{len(value)} values up to {value[-2:]}"

    for path in sorted(one.databases.keys() | other.databases.keys()):
        if one.databases.get(path) != other.databases.get(path):
            yield f"{path}: {brief(one.databases.get(path))} and {brief(other.databases.get(path))}"
    for path in sorted(one.files.keys() | other.files.keys()):
        if one.files.get(path) != other.files.get(path):
            yield f"{path}: the digests are {one.files.get(path)} and {other.files.get(path)}"
    yield from (f"only one has the directory {path}" for path in sorted(one.directories ^ other.directories))
    for path in sorted(one.permissions.keys() & other.permissions.keys()):
        if one.permissions[path] != other.permissions[path]:
            yield f"{path}: the owners and modes are {one.permissions[path]} and {other.permissions[path]}"


class Oracle:
    def __init__(self, cluster, supervise):
        """`supervise` is called during waits, and raises TestFailure if a node has crashed."""
        self.cluster = cluster
        self.supervise = supervise
        self.scratch = os.path.join(cluster.directory, "scratch")
        os.mkdir(self.scratch)

    def positions(self, machine):
        state = machine.status_or_none() or {"databases": []}
        return {entry["name"]: (entry.get("applied_txid", entry["txid"]), entry.get("applied_checksum", entry["checksum"]))
                for entry in state["databases"] if entry["pages"] > 0}

    def converge(self, what, find_obstacles):
        """Waits until find_obstacles() returns nothing, for as long as the position of some database keeps changing."""
        progress = deadline = None
        while obstacles := list(find_obstacles()):
            self.supervise()
            now = [self.positions(machine) for machine in self.cluster.machines]
            if now != progress:
                progress, deadline = now, time.monotonic() + STALL_SECONDS * PATIENCE
            if time.monotonic() > deadline:
                lines = [f"{what}, after {STALL_SECONDS * PATIENCE:.0f} s without progress:", *obstacles[:15]]
                raise TestFailure("\n  ".join(lines) + self.cluster.describe())
            time.sleep(0.3)

    @staticmethod
    def read_trees(roots, user):
        """Reads in other processes, so that a mount that hangs fails the test."""
        readers = [subprocess.Popen([*CLIENT, "read", str(user), root], stdout=subprocess.PIPE) for root in roots]
        try:
            outputs = [reader.communicate(timeout=120 * PATIENCE)[0] for reader in readers]
        finally:
            for reader in readers:
                reader.kill()
        if any(reader.returncode != 0 for reader in readers):
            raise TestFailure(f"a reader of {roots} failed")
        return [pickle.loads(output) for output in outputs]

    def restore(self, *options):
        """Restores the whole tree and checks it by itself. Returns (Tree, None), or (None, the error of the command)."""
        target = os.path.join(self.scratch, "restore")
        shutil.rmtree(target, ignore_errors=True)
        if error := self.cluster.sluice("restore", "--all", "-o", target, *options, self.cluster.backup_url):
            return None, error
        (tree,) = self.read_trees([target], ROOT)
        fail_if_any("a restored database is inconsistent", tree.errors)
        return tree, None

    def collect_saved(self, round_, machine):
        """Reads the commits in the machine's lost+found, and empties it as an operator would."""
        target = os.path.join(self.scratch, "diverged.db")
        for entry in machine.status().get("diverged", []):
            path = entry["database"]
            workload = WORKLOADS[path.split("/")[0]]
            if any("key" in ack and round_.allowed_loss(ack) == Loss.SAVED for ack in round_.acks(workload)):
                machine.export_diverged(path, entry["id"], target)
                try:
                    round_.saved.setdefault(path, set()).update(read_database(target, workload))
                except Violation as violation:
                    raise TestFailure(f"the copy of {path} in lost+found of {machine.name} is inconsistent: {violation}") from violation
        for path in glob.glob(os.path.join(machine.data, "lost+found", "*")):
            (shutil.rmtree if os.path.isdir(path) else os.unlink)(path)

    def lagging_nodes(self):
        primary = self.cluster.primary_if_whole()
        if primary is None:
            yield "there is no primary with all nodes ready and in sync"
            return
        for path in self.positions(primary):
            primary.position(path)  # captures the last commits
        wanted = self.positions(primary)
        for machine in self.cluster.machines:
            own = self.positions(machine)
            for path in sorted(own.keys() | wanted.keys()):
                if own.get(path) != wanted.get(path) and (not machine.is_edge or path.split("/")[0] in EDGE_FOLDERS):
                    yield f"{path}: {machine.name} is at {own.get(path)}, the primary {primary.name} at {wanted.get(path)}"

    def remove_leftovers(self, round_):
        """Removes them through the primary. The file of an interrupted creation can also be local to any other node, where
        it keeps a directory that the primary has removed."""
        paths = [path for workload in round_.workloads for path in workload.leftovers(round_.records(workload))]
        if not paths:
            return
        primary = wait_until(self.cluster.primary_if_whole, STALL_SECONDS, self.cluster.describe, interval=0.3)
        for machine in sorted(self.cluster.members, key=lambda member: member is not primary):
            for path in paths:
                for suffix in ("", *SIDE_FILES):
                    with contextlib.suppress(OSError):
                        os.unlink(machine.path(path) + suffix)
            for directory in {os.path.dirname(path) for path in paths}:
                with contextlib.suppress(OSError):
                    if os.path.basename(directory) not in os.listdir(primary.path(os.path.dirname(directory))):
                        os.rmdir(machine.path(directory))

    def finish_modes(self, round_):
        """A chmod that overlaps a demotion may have had only a local effect."""
        for workload in round_.workloads:
            for path, mode in workload.unfinished_modes(round_.records(workload)).items():
                for machine in self.cluster.members:
                    with contextlib.suppress(OSError):
                        os.chmod(machine.path(path), mode)

    def converged_tree(self):
        """Returns the content that an ordinary user reads on every node. Directories and files have no position to wait for."""
        trees = []

        def obstacles():
            if lagging := list(self.lagging_nodes()):
                return lagging
            trees[:] = self.read_trees([machine.mount for machine in self.cluster.machines], USER)
            fail_if_any("a database is inconsistent",
                        (f"{machine.name}: {error}" for machine, tree in zip(self.cluster.machines, trees) for error in tree.errors))
            return [f"node0 and {machine.name} differ: {difference}" for machine, tree in zip(self.cluster.machines[1:], trees[1:])
                    for difference in differences(trees[0].folder(*(EDGE_FOLDERS if machine.is_edge else WORKLOADS)), tree)]
        self.converge("the nodes do not converge", obstacles)
        return trees[0]

    def page_errors(self, tree):
        """Compares every node's pages with their checksums, and with the pages of the first node."""
        first, other = (os.path.join(self.scratch, name) for name in ("first.db", "other.db"))
        for path in tree.databases:
            for machine in self.cluster.machines:
                if machine.is_edge and path.split("/")[0] not in EDGE_FOLDERS:
                    continue
                machine.export(path, other if machine.number else first)
                if machine.number and not filecmp.cmp(first, other, shallow=False):
                    yield f"{path}: the exports of node0 and {machine.name} differ"
                filecmp.clear_cache()
                if not (report := json.loads(machine.verify(path)))["ok"]:
                    yield f"{path}: verify on {machine.name} reports {report}"

    def backup_obstacles(self, tree):
        primary = self.cluster.primary_if_whole()
        if primary is None:
            return ["there is no primary with all nodes ready and in sync"]
        if error := self.cluster.sluice("backup", "flush", on=primary):
            return [error]
        restored, error = self.restore()
        return [error] if error else differences(tree, restored)

    def follower_obstacles(self, tree):
        follower = self.cluster.follower
        state = follower.status()
        if not state["ready"] or state["follower"]["problems"]:
            return [f"the follower reports {state['primary']['last_error']} {state['follower']['problems']}"]
        (followed,) = self.read_trees([follower.mount], USER)
        # The follower may apply the removal of check_branch()'s database just while the reader lists it. The next look must be clean.
        vanished = [error for error in followed.errors if ".branch: [Errno 2]" in error]
        fail_if_any("a database of the follower is inconsistent", [error for error in followed.errors if error not in vanished])
        return vanished or differences(tree, followed)

    def check_branch(self, tree):
        """Every member must have the branch of a database that has been through the round's faults."""
        source = min(tree.databases)
        primary = wait_until(self.cluster.primary_if_whole, STALL_SECONDS, self.cluster.describe, interval=0.3)
        if error := self.cluster.sluice("db", "branch", "--url", primary.url, source, source + ".branch"):
            raise TestFailure(error)
        self.converge("the branch does not arrive", self.lagging_nodes)
        checksums = {self.positions(member)[path][1] for member in self.cluster.members for path in (source, source + ".branch")}
        fail_if_any("the branch differs from its source", list(checksums)[1:])
        for suffix in ("", *SIDE_FILES):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(primary.path(source + ".branch" + suffix))
        self.converge("the branch does not go", self.lagging_nodes)

    def check_threads(self):
        for machine in self.cluster.machines:
            blocked = machine.blocked_threads()

            def have_all_run(machine=machine, blocked=blocked):
                blocked.intersection_update(machine.blocked_threads())
                return not blocked
            wait_until(have_all_run, STALL_SECONDS, f"these threads of {machine.name} leave state D: {blocked}", interval=0.1)

    def check(self, round_):
        """Checks a round after its faults and its clients have ended. Returns the content of the cluster."""
        self.converge("the cluster does not heal", self.lagging_nodes)
        self.remove_leftovers(round_)
        self.finish_modes(round_)
        tree = self.converged_tree()
        for machine in self.cluster.members:
            self.collect_saved(round_, machine)
        if round_.before.databases:
            fail_if_any("the databases contradict the clients' records",
                        (error for workload in WORKLOADS.values() if workload.needs <= self.cluster.features
                         for error in workload.judge(round_, round_.before.folder(workload.name), tree.folder(workload.name))))
        fail_if_any("pages are damaged", self.page_errors(tree))
        self.check_branch(tree)
        if self.cluster.backup_url:
            self.converge("the cluster and its restored backup differ", lambda: self.backup_obstacles(tree))
        if self.cluster.follower:
            self.converge("the cluster and its follower differ", lambda: self.follower_obstacles(tree))
        self.check_threads()
        self.supervise()
        return tree
