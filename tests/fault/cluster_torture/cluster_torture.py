"""Injects machine and network faults into a cluster with an elected primary and clients on every node.

The seed determines the random choices, but the outcome also depends on process timing. See
docs/internals/testing.md.
"""

import argparse
import datetime
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(HERE, "..", "..", "support")]
from client import DATABASES, create  # noqa: E402
from cluster_nodes import PORT, ClusterNode, Etcd, SupervisedClusterNode  # noqa: E402
from faults import DECK, HOT_RESTART_DECK, Faults  # noqa: E402
from network import Network, own_network  # noqa: E402
from nodes import DIE_WITH_PARENT, TestFailure, detach, end_on_signals, is_mounted, small_disk, use_io_path, wait_until  # noqa: E402
from oracle import history, judge, read_ledgers  # noqa: E402

CHECK_EVERY_SECONDS = 25
SETTLE_SECONDS = 120
DISK_MEGABYTES = 200


class ClusterTorture:
    def __init__(self, options, directory):
        self.options = options
        self.directory = directory
        self.random = random.Random(options.seed)
        self.started = time.monotonic()
        self.quorum = options.sync != "async"
        self.network = Network(options.nodes)
        self.store = Etcd(self.network, directory)
        members = ",".join(f"http://{self.network.address(number)}:{PORT}" for number in range(options.nodes))
        extra = ["--members", members, "--sync", options.sync, "--sync-members", str(options.nodes), "--lease-ttl", "2s",
                 "--replica-writes", options.replica_writes]
        kind = SupervisedClusterNode if options.hot_restart else ClusterNode
        self.nodes = [kind(options.binary, directory, self.network, self.store, number, extra) for number in range(options.nodes)]
        if not options.hot_restart:  # hot restart needs immutable files
            for node in self.nodes:  # a separate file system that the test can fill
                small_disk(node.data, DISK_MEGABYTES)
                if "--io" not in node.extra:  # on tmpfs, auto would choose the plain path
                    node.extra += ["--io", "native"]
        self.saved_before = {}
        self.clients = {}
        self.generation = 0
        self.counts = {}
        self.checks = self.lost = self.forwarded = 0
        self.ledgers = os.path.join(directory, "ledgers")
        os.makedirs(self.ledgers)

    def say(self, text):
        print(f"[{time.monotonic() - self.started:7.2f}] {text}", flush=True)

    def note_fault(self, name, began):
        """Appends the fault to faults.log, with a timestamp comparable to the node logs."""
        with open(os.path.join(self.directory, "faults.log"), "a", encoding="utf-8") as file:
            at = datetime.datetime.fromtimestamp(began, datetime.timezone.utc).strftime("%H:%M:%S.%f")[:-3]
            file.write(f"{at} {name} ({time.time() - began:.3f} s)\n")

    # ---- clients ----

    def start_client(self, node):
        self.generation += 1
        name = f"c{node.number}-{self.generation}"
        command = [sys.executable, "-B", os.path.join(HERE, "client.py"), node.mount, os.path.join(self.ledgers, name), name,
                   str(self.random.randrange(1 << 30))]
        with open(os.path.join(self.directory, "clients.log"), "ab") as log:
            process = subprocess.Popen(DIE_WITH_PARENT + command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=log)
        self.clients[node.number] = process

    def end_client(self, node, kill=False):
        process = self.clients.pop(node.number, None)
        if process is None:
            return
        if kill:
            process.kill()
        process.stdin.close()
        try:
            process.wait(60)
        except subprocess.TimeoutExpired as late:
            process.kill()
            raise TestFailure(f"the client of {node.name} hangs") from late

    # ---- the cluster ----

    def primaries(self):
        return [node for node in self.nodes if node.alive() and node.is_primary()]

    def settled(self):
        """Checks that there is exactly one primary and that all nodes have reached its positions."""
        primaries = self.primaries()
        if len(primaries) != 1:
            return None
        wanted = {name: primaries[0].position(name) for name in DATABASES}
        same = all(wanted.values()) and all(node.position(name) == position for node in self.nodes for name, position in wanted.items())
        return primaries[0] if same and self.primaries() == primaries else None

    def everybody_counts(self):
        """Checks that the cluster record lists every node, with its current disk, as an up-to-date member."""
        primaries = self.primaries()
        if len(primaries) != 1:
            return False
        try:
            members = primaries[0].status()["election"]["members"]
            here = {node.status()["node_id"] for node in self.nodes}
        except TestFailure:  # a node does not answer
            return False
        return here == {member["node_id"] for member in members if member["in_sync"]}

    def describe(self):
        return "; ".join(f"{node.name} {'primary' if node.is_primary() else 'replica'}"
                         f" {[node.position(name)[:16] for name in DATABASES]}" for node in self.nodes if node.alive())

    def remember_saved(self, node):
        """Records the node's diverged histories before its disk is wiped."""
        for database in DATABASES:
            self.saved_before.setdefault(database, []).extend(self.saved_histories(database, [node]))

    def saved_histories(self, database, nodes):
        """Returns the diverged histories that these nodes saved in lost+found."""
        found = []
        for node in nodes:
            for number, entry in enumerate(node.diverged(database)):
                target = os.path.join(self.directory, f"diverged-{node.number}-{number}")
                node.export_diverged(database, entry, target)
                found.append(history(target)[0])
                os.unlink(target)
        return found

    def check(self):
        began = time.monotonic()
        for node in self.nodes:
            self.end_client(node)
        primary = wait_until(self.settled, SETTLE_SECONDS, lambda: "one primary and equal replicas: " + self.describe(), interval=0.2)
        acked, indeterminate, wrong, self.forwarded = read_ledgers(self.ledgers)
        errors = list(wrong)
        total = 0
        for database in DATABASES:
            images = []
            for node in self.nodes:
                images.append(os.path.join(self.directory, f"export-{node.number}"))
                node.export(database, images[-1])
            with open(images[0], "rb") as file:
                content = file.read()
            for node, image in zip(self.nodes[1:], images[1:]):
                with open(image, "rb") as file:
                    if file.read() != content:
                        errors.append(f"{database}: {node.name} differs from {self.nodes[0].name}")
            survived, problem = history(images[0])
            if problem is not None:
                errors.append(f"{database}: {problem}")
            saved = [] if self.quorum else self.saved_histories(database, self.nodes) + self.saved_before.get(database, [])
            found, lost = judge(survived, saved, acked[database], indeterminate[database], self.quorum)
            errors += [f"{database}: {text}" for text in found]
            self.lost += lost
            total += len(survived)
        if errors:
            raise TestFailure("\n  ".join([f"check {self.checks + 1}:", *errors[:20]]))
        self.checks += 1
        self.say(f"check {self.checks} passed in {time.monotonic() - began:.1f} s: {primary.name} is the primary, {total} commits,"
                 f" {self.forwarded} of them forwarded")

    # ---- the run ----

    def start(self):
        self.store.start()
        for node in self.nodes:
            node.start()
        primary = wait_until(lambda: next(iter(self.primaries()), None), 60, "a first primary")
        create(primary.mount)
        wait_until(self.settled, SETTLE_SECONDS, lambda: "all nodes have the databases: " + self.describe(), interval=0.2)
        self.say(f"{primary.name} is the first primary")

    def warm_up(self, faults):
        """Starts the clients. With forwarding, waits for a commit on a replica, which an early fault could prevent."""
        self.supervise(faults)
        if self.options.replica_writes == "forward":
            wait_until(lambda: read_ledgers(self.ledgers)[3] > 0, 60, "a client commits on a replica", interval=0.2)

    def supervise(self, faults):
        for node in self.nodes:
            if node.process is not None and not node.alive() and node not in faults.down:
                raise TestFailure(f"{node.name} ended by itself with {node.process.returncode}\n{node.log_tail()}")
            client = self.clients.get(node.number)
            if node.alive() and node not in faults.down and (client is None or client.poll() is not None):
                self.start_client(node)

    def run(self):
        self.start()
        faults = Faults(self)
        self.warm_up(faults)
        end = time.monotonic() + self.options.seconds
        next_check = time.monotonic() + CHECK_EVERY_SECONDS
        deck = []
        while time.monotonic() < end:
            self.supervise(faults)
            if time.monotonic() >= next_check:
                faults.heal()
                self.check()
                next_check = time.monotonic() + CHECK_EVERY_SECONDS
                continue
            if not deck:
                deck = [name for name, count in DECK + (HOT_RESTART_DECK if self.options.hot_restart else []) for _ in range(count)]
                self.random.shuffle(deck)
            name = deck.pop()
            began = time.time()
            if faults.play(name):
                self.counts[name] = self.counts.get(name, 0) + 1
                self.note_fault(name, began)
            time.sleep(self.random.uniform(0.2, 3))
        faults.heal()
        self.check()
        for node in self.nodes:
            node.stop()

    def summary(self):
        self.say(f"seed {self.options.seed}, {self.options.nodes} nodes, {self.options.sync}: {self.checks} checks, {self.lost} acknowledged"
                 f" commits found in lost+found")
        self.say("faults: " + (", ".join(f"{name} {count}" for name, count in sorted(self.counts.items())) or "none"))

    def keep_disk(self, node):
        """Copies the node's file system to an ordinary directory for later diagnosis."""
        if not is_mounted(node.data):
            return
        kept = node.data + "-kept"
        shutil.copytree(node.data, kept, symlinks=True)
        detach(node.data)
        os.rmdir(node.data)
        os.rename(kept, node.data)

    def close(self):
        first = None
        steps = [lambda node=node: self.end_client(node, kill=True) for node in self.nodes]
        steps += [node.close for node in self.nodes] + [self.store.kill, self.network.close]
        steps += [lambda node=node: self.keep_disk(node) for node in self.nodes]
        for step in steps:
            try:
                step()
            except (TestFailure, OSError, subprocess.SubprocessError) as error:
                first = first or error
        if first is not None:
            raise first


def parse_arguments():
    top = os.path.normpath(os.path.join(HERE, "..", "..", ".."))
    parser = argparse.ArgumentParser(prog="tests/fault/cluster_torture/run", description=__doc__)
    parser.add_argument("--seed", type=int, default=None, help="random seed, always printed (default: from the clock)")
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--sync", default="quorum", help="async, quorum, or a number of nodes")
    parser.add_argument("--replica-writes", choices=("wait", "forward"), default="wait", help="forward: the clients of all nodes write")
    parser.add_argument("--binary", default=os.path.join(top, "build/release/sluice"))
    parser.add_argument("--io", choices=("native", "plain", "auto"), default="", help="the I/O path of all nodes")
    parser.add_argument("--hot-restart", action="store_true", help="run supervised nodes and also kill their workers")
    parser.add_argument("--keep", action="store_true", help="keep the directory even after success")
    options = parser.parse_args()
    if options.io:
        use_io_path(options.io)
    if options.seed is None:
        options.seed = time.time_ns() % 1_000_000_000
    if not os.access(options.binary, os.X_OK):
        parser.error(f"{options.binary} is not built")
    return options


def main():
    options = parse_arguments()
    own_network()
    end_on_signals()
    directory = tempfile.mkdtemp(prefix="sluice-cluster-torture-")
    torture = ClusterTorture(options, directory)
    torture.say(f"seed {options.seed}, {options.seconds:.0f} s, in {directory}")
    failure = None
    try:
        torture.run()
    except (TestFailure, OSError, subprocess.SubprocessError, KeyboardInterrupt) as error:
        failure = error
        torture.say(f"FAILED: {type(error).__name__}: {error}")
        for node in torture.nodes:
            node.diagnose()
    torture.summary()
    try:
        torture.close()
    except (TestFailure, OSError, subprocess.SubprocessError) as error:
        torture.say(f"FAILED while cleaning up: {error}")
        failure = failure or error
    if failure is not None:
        torture.say(f"seed {options.seed}; data, logs and ledgers are in {directory}")
        return 1
    torture.say("passed")
    if not options.keep:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
