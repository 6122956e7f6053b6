"""Runs random SQL, file operations and operator commands on two nodes, and compares them with a plain directory."""

import argparse
import ast
import collections
import contextlib
import itertools
import os
import random
import shutil
import sys
import tempfile
import time

import hypothesis
from hypothesis.configuration import set_hypothesis_home_dir
from hypothesis.stateful import run_state_machine_as_test

import nodes
from cluster_nodes import Etcd, Loopback
from forwarding import ForwardingMachine
from machine import RULES, Machine
from oracle import CHECKS
from process import UIDS


class Finished(BaseException):
    """Ends the search. Hypothesis would treat an Exception as a failure to shrink."""


class Example:
    """One sequence of steps on new nodes. Records the steps and their failure."""

    def __init__(self, search):
        self.options = search.options
        self.steps = []
        self.step_number = 0
        self.failure = None
        self.world = None
        self._search = search

    def create_world(self, world_class, lease, hot_restart, flags):
        root = tempfile.mkdtemp(prefix="example-", dir=self._search.root)
        os.chmod(root, 0o755)
        self.world = world_class(self.options, root, self._search.etcd if lease == "etcd" else None, hot_restart, flags)
        return self.world

    @contextlib.contextmanager
    def step(self, name, arguments):
        self.step_number += 1
        self.steps.append(f"{self.step_number} {name} {dict(sorted(arguments.items()))}")
        if self.options.verbose:
            print(self.steps[-1], flush=True)
        started = time.monotonic()
        try:
            yield
        except Exception as failure:
            self.failure = failure
            raise
        self._search.durations[name].append(time.monotonic() - started)

    def finish(self, final_check):
        """Runs the final check unless a step failed, and stops all processes."""
        if self.world is None:
            return
        try:
            if self.failure is None and len(self.steps) > 1:
                with self.step("finish", {}):
                    final_check()
        finally:
            self.world.close()
            self._search.record(self)

    def report(self):
        path = os.path.join(self.world.root, "steps")
        steps = "\n".join(self.steps) + "\n"
        with open(path, "w", encoding="utf-8") as file:
            file.write(steps)
        for node in self.world.pair.nodes:
            print(f"---- {node.log_path}\n{node.log_tail(40)}")
        print(f"---- steps\n{steps}\nFAILED: {self.failure}\nTo repeat the steps, add: --replay {path}")


class Search:
    """Runs examples until one fails or the limit is reached."""

    def __init__(self, options):
        self.options = options
        self.root = tempfile.mkdtemp(prefix="sluice-differential-")
        os.chmod(self.root, 0o755)
        self.etcd = Etcd(Loopback(0), self.root)
        self.durations = collections.defaultdict(list)  # rule -> seconds of each successful step
        self.failed = None  # the shortest example that failed
        self._machine_class = ForwardingMachine if options.replica_writes == "forward" else Machine
        self._deadline = time.monotonic() + options.seconds

    def record(self, example):
        """Keeps the files of the shortest failed example only."""
        if example.failure is not None and (self.failed is None or len(example.steps) <= len(self.failed.steps)):
            example, self.failed = self.failed, example
            print(f"an example failed at step {len(self.failed.steps)}", flush=True)
        if example is not None:
            shutil.rmtree(example.world.root)

    def _is_finished(self):
        if self.failed is not None:
            return not self.options.shrink
        if self.options.examples is not None:
            return len(self.durations["finish"]) >= self.options.examples
        return time.monotonic() > self._deadline

    def explore(self):
        def new_machine():
            if self._is_finished():
                raise Finished
            return self._machine_class(Example(self))

        set_hypothesis_home_dir(os.path.join(self.root, "hypothesis"))
        settings = hypothesis.settings(
            max_examples=10, stateful_step_count=self.options.steps, deadline=None, database=None, report_multiple_bugs=False,
            phases=[hypothesis.Phase.generate, hypothesis.Phase.shrink], suppress_health_check=list(hypothesis.HealthCheck),
            verbosity=hypothesis.Verbosity.quiet)
        # After ten examples Hypothesis mostly varies earlier ones. New batches cover more in the same time.
        for batch in itertools.count():
            try:
                run_state_machine_as_test(hypothesis.seed(f"{self.options.seed}/{batch}")(new_machine), settings=settings)
            except (Finished, hypothesis.errors.Flaky):  # Hypothesis can report Finished as Flaky
                if self.failed is None and not self._is_finished():
                    raise
                return

    def replay(self, lines):
        machine = self._machine_class(Example(self))
        try:
            for number, name, arguments in (line.split(" ", 2) for line in lines if line.strip()):
                machine.example.step_number = int(number) - 1  # deleting lines does not change the other steps
                if name != "finish":
                    getattr(machine, name)(**ast.literal_eval(arguments))
        finally:
            machine.teardown()


def parse_options():
    parser = argparse.ArgumentParser(prog="run", description=__doc__,
                                     epilog=f"Rules: {' '.join(RULES)}. Checks: {' '.join(CHECKS)}.")
    parser.add_argument("--binary", default=os.path.join(os.path.dirname(__file__), "../../../build/release/sluice"))
    parser.add_argument("--io", choices=["native", "plain"], default=nodes.IO_PATH, help="the I/O path of both nodes")
    parser.add_argument("--replica-writes", choices=["forward"], help="run each step on a random node; default: on the primary")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="default: a fresh seed")
    limit = parser.add_mutually_exclusive_group()
    limit.add_argument("--seconds", type=float, default=60, help="start no example after this time (default 60)")
    limit.add_argument("--examples", type=int, help="run this many examples")
    parser.add_argument("--steps", type=int, default=50, help="the most steps in an example (default 50)")
    parser.add_argument("--rules", nargs="+", choices=RULES, default=RULES, metavar="RULE", help="use only these rules")
    parser.add_argument("--without", nargs="+", choices=[*RULES, *CHECKS], default=[], metavar="NAME", help="omit rules or checks")
    parser.add_argument("--users", nargs="+", choices=UIDS, default=["alice", "bob"], help="default: alice bob")
    parser.add_argument("--shrink", action="store_true", help="spend up to five minutes on shortening a failure")
    parser.add_argument("--replay", type=argparse.FileType(), metavar="FILE", help="run the steps that a failure printed")
    parser.add_argument("--verbose", action="store_true", help="print every step, and the time that each rule took")
    options = parser.parse_args()
    options.binary = os.path.realpath(options.binary)
    options.rules = set(options.rules) - set(options.without)
    options.checks = set(CHECKS) - set(options.without)
    return options


def main():
    options = parse_options()
    nodes.use_io_path(options.io)
    os.umask(0o002)
    print(f"seed {options.seed}", flush=True)
    search = Search(options)
    try:
        search.etcd.start()
        if options.replay:
            search.replay(options.replay)
        else:
            search.explore()
    except nodes.TestFailure:
        if search.failed is None:
            raise
    finally:
        search.etcd.kill()
        shutil.rmtree(search.etcd.data, ignore_errors=True)
    if options.verbose:
        for name, seconds in sorted(search.durations.items()):
            print(f"{name:24}{len(seconds):6} steps{sum(seconds):8.1f} s")
    print(f"{len(search.durations['finish'])} examples and {sum(len(search.durations[name]) for name in RULES)} steps passed")
    if search.failed is not None:
        search.failed.report()
        if not isinstance(search.failed.failure, nodes.TestFailure):
            raise search.failed.failure
        return 1
    shutil.rmtree(search.root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
