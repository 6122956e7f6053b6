"""Injects random faults into a real cluster whose features are on together, while applications run on every node.

The seed determines the features and the order of the faults, but the outcome also depends on timing. See
docs/internals/testing.md.
"""

import argparse
import collections
import contextlib
import datetime
import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.append(os.path.join(HERE, "..", "..", "support"))
from cluster import FEATURES, VARIANTS, Cluster  # noqa: E402
from faults import FAULTS, Impact, Injector  # noqa: E402
from nodes import IO_PATH, TestFailure, end_on_signals  # noqa: E402
from oracle import Oracle, Round, WrongData, fail_if_any  # noqa: E402
from users import USER  # noqa: E402
from workloads import WORKLOADS, Bank, Names, Tree, Web  # noqa: E402

FAILURES = (TestFailure, OSError, subprocess.SubprocessError, KeyboardInterrupt)


def plan_rounds(options):
    """Yields the faults and the workloads of each round, without end.

    A round has up to three faults of one impact, and one of a lower impact. Rounds without a failover must lose nothing,
    even with async. Every fault occurs before the next pass begins.
    """
    rng = random.Random(f"{options.seed} plan")
    faults = [FAULTS[name] for name in options.faults if FAULTS[name].needs <= options.features]
    workloads = [WORKLOADS[name] for name in options.workloads if WORKLOADS[name].needs <= options.features]
    if not faults:
        raise TestFailure("none of the faults is possible with these features")
    while True:
        deck = [fault for fault in faults for _ in range(fault.weight)]
        rng.shuffle(deck)
        while deck:
            impact = deck[0].impact
            chosen = [fault for fault in deck if fault.impact == impact][:3]
            for fault in chosen:
                deck.remove(fault)
            if lower := [fault for fault in faults if fault.impact < impact]:
                chosen.insert(rng.randint(0, len(chosen)), rng.choice(lower))
            yield chosen, workloads


class System:
    """One run. It alternates between rounds of faults and checks of the healed cluster."""

    def __init__(self, options, directory, cleanup):
        self.options = options
        self.directory = directory
        self.random = random.Random(options.seed)
        self.started = time.monotonic()
        self.cluster = Cluster(options.binary, directory, options.features, cleanup)
        self.oracle = Oracle(self.cluster, self.check_processes)
        self.injector = Injector(self)
        self.round = Round(directory, 0, [], Tree())
        self.client_numbers = itertools.count()
        self.faults = collections.Counter()
        self.operations = collections.Counter()
        self.limits_met = collections.Counter()

    def say(self, text):
        """Prints a line and appends it to timeline.log, with a time that is comparable to those in the nodes' logs."""
        line = f"{datetime.datetime.now(datetime.timezone.utc):%H:%M:%S.%f}"[:-3] + f" [{time.monotonic() - self.started:6.1f}] {text}"
        print(line, flush=True)
        with open(os.path.join(self.directory, "timeline.log"), "a", encoding="utf-8") as file:
            print(line, file=file)

    def start_client(self, machine, user, workloads, **settings):
        return self.cluster.start_client(machine, user, name=f"{machine.name}.{next(self.client_numbers)}",
                                         seed=self.random.getrandbits(32), workloads=[workload.name for workload in workloads],
                                         ledger=self.round.ledger, tree=self.round.tree_file,
                                         may_lose_power=self.round.may_lose_power, **settings)

    def call(self, machine, workloads, method, *arguments):
        """Calls a method of these workloads in a new client on the machine, and waits for it."""
        with self.start_client(machine, USER, workloads, call=[method, *arguments]) as client:
            try:
                if client.wait(300) != 0:
                    raise TestFailure(f"{method} fails on {machine.name}; see clients.log")
            finally:
                client.kill()

    def end_clients(self):
        """The next call of supervise() starts new ones."""
        for machine in self.cluster.machines:
            machine.tell_clients_to_end()
        for machine in self.cluster.machines:
            machine.wait_for_clients()

    def check_processes(self):
        for machine in self.cluster.machines:
            machine.check_log()
            if not machine.alive() and not self.injector.is_affected(machine):
                raise TestFailure(f"{machine.name} ended by itself with {machine.process.returncode}\n{machine.log_tail()}")
        if self.cluster.follower and not self.cluster.follower.alive():
            raise TestFailure(f"the follower ended by itself\n{self.cluster.follower.log_tail()}")
        fail_if_any("a client saw an inconsistency",
                    (f"{record['node']}: {record['text']}" for record in self.round.records() if record["kind"] == "wrong"))

    def supervise(self):
        """Fails after a crash or an inconsistency, and starts the clients of the machines that have come back."""
        self.check_processes()
        for machine in self.injector.available():
            if any(client.poll() is not None for client in machine.clients.values()):
                machine.wait_for_clients()
            for user in {user for workload in self.round.workloads for user in workload.users} - machine.clients.keys():
                machine.clients[user] = self.start_client(machine, user, [one for one in self.round.workloads if user in one.users])

    def create_databases(self):
        primary = self.injector.wait(self.cluster.primary_if_whole, "the cluster starts")
        workloads = [workload for workload in WORKLOADS.values() if workload.needs <= self.cluster.features]
        self.call(primary, workloads, "create")

    def idle_workloads(self):
        idle = [workload.name for workload in self.round.workloads if workload.users and not self.round.acks(workload)]
        if "forward" in self.cluster.features and not any(ack["forwarded"] for ack in self.round.acks(Bank)):
            idle.append("forwarding")
        if Names in self.round.workloads and not any(record["kind"] == "followed" for record in self.round.records(Names)):
            idle.append("following a rename")
        return idle

    def play_round(self, faults):
        self.round.may_lose_power = any(fault.impact == Impact.DISK_LOSS for fault in faults)
        if self.round.may_lose_power:  # the clients of earlier rounds have not synced their files
            subprocess.run(["sync", "--file-system", *(machine.data for machine in self.cluster.machines)], check=True, timeout=120)
        self.injector.wait(lambda: not self.idle_workloads(), lambda: f"these succeed once: {self.idle_workloads()}")
        may_overlap = False
        for fault in faults:
            overlaps = may_overlap and self.random.random() < 0.5
            if (overlaps and self.injector.play(fault, overlaps=True)) or self.injector.play(fault, overlaps=False):
                self.faults[fault.name] += 1
                may_overlap = may_overlap or Impact.FAILOVER <= fault.impact < Impact.RECOVERY
        self.injector.finish()
        self.end_clients()

    def check_round(self):
        """Returns the content of the cluster. The check expects the primary to stay, so the proxies keep an application meanwhile."""
        for machine in self.cluster.members if Web.needs <= self.cluster.features else ():
            machine.clients[USER] = self.start_client(machine, USER, [Web], call=["stand_by"])
        tree = self.oracle.check(self.round)
        self.end_clients()
        return tree

    def run(self):
        self.say(f"seed {self.options.seed}, in {self.directory}, with {', '.join(sorted(self.cluster.features)) or 'no features'}")
        self.cluster.start()
        self.create_databases()
        tree = self.check_round()
        end = time.monotonic() + self.options.seconds
        for number, (faults, workloads) in enumerate(plan_rounds(self.options), 1):
            self.say(f"round {number}, with {', '.join(workload.name for workload in workloads if workload.users)}")
            self.round = Round(self.directory, number, workloads, tree)
            self.play_round(faults)
            self.say("checking")
            tree = self.check_round()
            acks = collections.Counter(record.get("operation", record["workload"]) for record in self.round.records()
                                       if record["kind"] == "ack")
            self.operations += acks
            self.limits_met += self.round.limits_met
            self.say(f"round {number} passed: {acks.total()} acknowledged operations, {self.round.lost} lost as allowed")
            if number == self.options.rounds or (not self.options.rounds and time.monotonic() >= end):
                break
        for machine in sorted(self.cluster.machines, key=lambda one: one.is_primary()):
            machine.stop()
            machine.check_log()
        for title, counts in (("faults", self.faults), ("operations", self.operations), ("limits met", self.limits_met)):
            self.say(f"{title}: " + ", ".join(f"{name} {count}" for name, count in sorted(counts.items())))

    def save_evidence(self, with_stacks):
        """Saves the state of the nodes and a copy of their disks, which are in memory."""
        for machine in self.cluster.machines:
            machine.disk.resume()
        if with_stacks:
            for machine in self.cluster.machines:
                machine.save_status()
            for machine in self.cluster.machines:
                machine.save_stacks()
        for machine in self.cluster.machines:
            subprocess.run(["cp", "-a", machine.data, machine.mount + "-kept"], check=False, capture_output=True, timeout=120)


def choose_features(text, seed):
    rng = random.Random(f"{seed} features")
    features = {"plain_io"} if IO_PATH == "plain" else set()
    for word in text.split(","):
        if word == "all":
            features |= FEATURES.keys()
        elif word == "random":
            features |= {name for name, probability in {**FEATURES, **VARIANTS}.items() if rng.random() < probability}
        elif word in FEATURES or word in VARIANTS:
            features.add(word)
        elif word.startswith("no_") and word[3:] in {**FEATURES, **VARIANTS}:
            features.discard(word[3:])
        else:
            raise ValueError(word)
    if "response" in features:
        features |= {"elections", "quorum", "proxy"}
    elif "quorum" in features:
        features.add("waiting_commits")
    return features


def parse_arguments():
    def names_of(table):
        def names(text):
            if not set(text.split(",")) <= table.keys():
                raise ValueError(text)
            return text.split(",")
        return {"type": names, "default": list(table), "metavar": "NAME,...", "help": "only some of: " + ", ".join(table)}

    parser = argparse.ArgumentParser(prog="tests/fault/system/run", description=__doc__)
    parser.add_argument("--seed", type=int, default=time.time_ns() % 1_000_000_000, help="always printed (default: from the clock)")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=120, help="begin no round after this time (default: 120)")
    length.add_argument("--rounds", type=int, help="run this many rounds instead, however slow the machine is")
    parser.add_argument("--features", default="all", metavar="WORD,...",
                        help=f"all (default): {', '.join(FEATURES)}; random: a subset of these and of {', '.join(VARIANTS)};"
                             " NAME adds one, and no_NAME removes one")
    parser.add_argument("--faults", **names_of(FAULTS))
    parser.add_argument("--workloads", **names_of(WORKLOADS))
    parser.add_argument("--binary", default=os.environ.get("SLUICE_BINARY", os.path.join(HERE, "../../../build/release/sluice")),
                        help="default: SLUICE_BINARY, or the release build")
    parser.add_argument("--keep", action="store_true", help="keep the directory even after success")
    options = parser.parse_args()
    try:
        options.features = choose_features(options.features, options.seed)
    except ValueError as error:
        parser.error(f"unknown feature: {error}")
    options.workloads = list(dict.fromkeys([Bank.name, *options.workloads]))  # its commits show that the cluster works
    options.binary = os.path.abspath(options.binary)
    if not os.access(options.binary, os.X_OK):
        parser.error(f"{options.binary} is not built")
    return options


def main():
    options = parse_arguments()
    end_on_signals()
    directory = tempfile.mkdtemp(prefix="sluice-system-")
    os.chmod(directory, 0o755)
    has_failed = False
    try:
        with contextlib.ExitStack() as cleanup:
            system = System(options, directory, cleanup)
            try:
                system.run()
            except FAILURES as error:
                has_failed = True
                system.say(f"FAILED: {str(error) or type(error).__name__}")
                system.save_evidence(with_stacks=not isinstance(error, WrongData))
    except FAILURES as error:
        has_failed = True
        print(f"FAILED while setting up or cleaning up: {error}")
    if has_failed:
        print(f"seed {options.seed}; data, logs and ledgers are in {directory}")
        return 1
    print("passed")
    if not options.keep:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
