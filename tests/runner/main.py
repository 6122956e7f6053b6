"""The program behind tests/run, which describes the options. It runs in the top folder."""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import ctest
import seeds
from failures import print_failures
from parts import DISTRIBUTION_CHECK, GATE, INSTALL_AND_BUILD, PARTS
from records import Inputs, Records

RECORDS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "sluice", "test-results")


@dataclass
class Outcome:
    """What one call has done with one part. The lists hold the names of tests."""

    # "passed", "passed earlier", "FAILED", "FAILED earlier", "incomplete", "outdated" or "not run"
    state: str = "not run"
    seconds: float = 0
    passed: list = field(default_factory=list)
    passed_earlier: list = field(default_factory=list)
    failed: list = field(default_factory=list)
    skipped: list = field(default_factory=list)
    not_run: list = field(default_factory=list)
    # Tests that have passed now, but had failed with the same inputs.
    intermittent: list = field(default_factory=list)


def parse_options():
    parser = argparse.ArgumentParser(prog="tests/run", add_help=False, allow_abbrev=False, usage="see tests/run --help")
    for flag in "--full", "--release", "--fresh-seeds", "--again", "--list":
        parser.add_argument(flag, action="store_true")
    parser.add_argument("--only", nargs="+", action="extend", choices=[part.name for part in PARTS])
    parser.add_argument("-R", dest="regex", default="")
    options = parser.parse_args()
    try:
        re.compile(options.regex)
    except re.error as error:
        parser.error(f"-R needs a regular expression: {error}")
    if options.release and "SLUICE_SEED" in os.environ:
        parser.error("a release is tested with the fixed seeds; unset SLUICE_SEED")
    options.is_gate = not (options.full or options.release or options.fresh_seeds or options.only or options.list)
    return options


def check_machine(options):
    if not os.path.exists("/dev/fuse"):
        sys.exit("run: /dev/fuse is missing; run 'modprobe fuse', or start the container with --privileged")
    if not run_commands(["$ROOT unshare --net --mount true"]):
        sys.exit("run: the tests mount file systems and create namespaces; run them as root, and in a container with --privileged")
    if not options.is_gate and not run_commands([DISTRIBUTION_CHECK]):
        sys.exit("run: only the gate runs on this distribution: use tests/run without --full, --release or --only")


def run_commands(commands):
    """Runs shell commands until one fails. Returns whether all have succeeded."""
    sys.stdout.flush()
    script = " && ".join(commands).replace("$ROOT", shlex.join(ctest.AS_ROOT))
    with subprocess.Popen(script, shell=True) as process:
        try:
            return process.wait() == 0
        except KeyboardInterrupt:
            ctest.stop(process.pid)
            raise


def run_gate(regex):
    """Runs the gate without the records, so that it always tests everything. Unlike in --full, a skipped test does not fail the run."""
    began = time.monotonic()
    if not run_commands(GATE.commands):
        sys.exit("run: the setup or the build has failed; see above")
    built = time.monotonic()
    tests = [test for test in ctest.list_tests(GATE) if test.matches(regex)]
    if not tests:
        sys.exit(f"run: no test of the gate matches '{regex}'; add --full to search all parts")
    has_passed = ctest.run_tests(GATE, tests, lambda test, result: None)
    if not has_passed:
        print_failures(ctest.report_of(GATE))
    print(f"run: setup and build: {built - began:.0f} s; gate {'passed' if has_passed else 'FAILED'}: {time.monotonic() - built:.0f} s")
    return has_passed


class PartRun:
    """Runs those tests of one part that have not passed with their present inputs, and records the results."""

    def __init__(self, part, options):
        self.part = part
        self.options = options
        self.records = Records(RECORDS / part.name)
        self.outcome = Outcome()
        self.inputs = []

    def read_inputs(self):
        """Results are recorded under all of the returned inputs, but looked up only under the first."""
        own = Inputs(self.part)
        if not self.part.ignores_code_until_release:
            return [own]
        for_release = Inputs(self.part, for_release=True)
        return [for_release, own] if self.options.release else [own, for_release]

    def recorded_result(self):
        """Returns the result of the whole part with the files as they are now."""
        return self.records.result(self.read_inputs()[0].key)

    def run(self):
        began = time.monotonic()
        self.inputs = self.read_inputs()
        self.outcome.state = "incomplete"
        try:
            if self.part.build:
                self.run_tests()
            else:
                self.run_script()
        finally:
            self.outcome.seconds = time.monotonic() - began
            if changes := [path for now, before in zip(self.read_inputs(), self.inputs) for path in now.changes_since(before)]:
                print(f"run: {changes[0]} has changed while the part {self.part.name} ran, so its results are not recorded")
                self.records.undo_additions()

    def run_script(self):
        has_passed = run_commands(self.part.commands)
        self.outcome.state = "passed" if has_passed else "FAILED"
        self.records.add("passed" if has_passed else "failed", [inputs.key for inputs in self.inputs])

    def run_tests(self):
        if not run_commands(self.part.commands):
            self.outcome.state = "FAILED"
            self.outcome.failed.append("(the setup or the build)")
            return
        tests = ctest.list_tests(self.part)
        pending = []
        for test in tests:
            is_selected = test.matches(self.options.regex)
            if self.result_of(test, self.inputs[0]) == "passed" and not (self.options.again and is_selected):
                self.outcome.passed_earlier.append(test.name)
                continue
            self.outcome.not_run.append(test.name)
            if is_selected:
                pending.append(test)
        if pending:
            # The bounds on elapsed time do not allow for a sanitizer or an emulator.
            ctest.run_tests(self.part, pending, self.record_test, checks_timing=self.part.build == GATE.build)
        complete = [inputs for inputs in self.inputs if tests and all(self.result_of(test, inputs) == "passed" for test in tests)]
        self.records.add("passed", [inputs.key for inputs in complete])
        if self.inputs[0] in complete and not self.outcome.not_run:
            self.outcome.state = "passed"

    def result_of(self, test, inputs):
        return self.records.result(inputs.key_of(test.definition))

    def record_test(self, test, result):
        if result == "passed" and self.result_of(test, self.inputs[0]) == "failed":
            self.outcome.intermittent.append(test.name)
        self.records.add(result, [inputs.key_of(test.definition) for inputs in self.inputs])
        self.outcome.not_run.remove(test.name)
        {"passed": self.outcome.passed, "failed": self.outcome.failed, "skipped": self.outcome.skipped}[result].append(test.name)
        if result == "failed":
            self.outcome.state = "FAILED"
            self.records.add("failed", [inputs.key for inputs in self.inputs])


def print_names(title, names, limit=20):
    for name in names[:limit]:
        print(f"      {title}: {name}")
    if len(names) > limit:
        print(f"      {title}: {len(names) - limit} more")


def print_summary(runs):
    for run in runs:
        if run.outcome.failed and run.part.build:
            print_failures(ctest.report_of(run.part))
    print("\nrun: summary")
    for run in runs:
        outcome = run.outcome
        counts = [f"{len(names)} {title}" for title, names in (
            ("passed", outcome.passed), ("passed earlier", outcome.passed_earlier), ("failed", outcome.failed),
            ("skipped", outcome.skipped), ("not run", outcome.not_run)) if names]
        seconds = f"{outcome.seconds:5.0f} s" if outcome.seconds else ""
        print(f"  {run.part.name:9} {outcome.state:14} {seconds}  {', '.join(counts)}".rstrip())
        print_names("failed", outcome.failed)
        print_names("skipped, because this machine lacks something", outcome.skipped)
        print_names("not run", outcome.not_run)
        print_names("passed now, but has failed with the same inputs; find out why", outcome.intermittent)
    left = [run.part.name for run in runs if not run.outcome.state.startswith("passed")]
    if seconds := sum(run.outcome.seconds for run in runs):
        print(f"run: this call has taken {seconds / 60:.0f} minutes")
    print("run: " + (f"left for a complete run: {' '.join(left)}" if left else "all parts have passed"))


def run_parts(parts, options):
    """Returns whether everything that the options select has passed."""
    try:
        RECORDS.mkdir(parents=True, exist_ok=True)
        runs = [PartRun(part, options) for part in parts]
    except OSError as error:
        sys.exit(f"run: cannot keep the results: {error}; set XDG_CACHE_HOME to a folder that you can write")
    selected = [run for run in runs if run.part.name in (options.only or [run.part.name])]
    if options.regex:
        selected = [run for run in selected if run.part.build]
    for run in runs:
        run.outcome.state = {"passed": "passed earlier", "failed": "FAILED earlier"}.get(run.recorded_result(), "not run")
    if options.list:
        print_summary(runs)
        return True

    try:
        for run in selected:
            if options.again or run.recorded_result() != "passed":
                print(f"==== {run.part.name}")
                run.run()
    finally:
        for run in runs:
            if run.outcome.state.startswith("passed") and run.recorded_result() != "passed":
                run.outcome.state = "outdated"  # an input has changed during this call
        print_summary(runs)

    outcomes = [run.outcome for run in selected]
    if not options.regex:
        return all(outcome.state.startswith("passed") for outcome in outcomes)
    if not any(outcome.passed or outcome.failed for outcome in outcomes):
        print(f"run: no test that matches '{options.regex}' has run. Without --again, tests that have passed do not run.\n"
              "     The parts seeds, lint, site, fuzz and debian13 have no named tests, and run only without -R.")
        return False
    return not any(outcome.failed for outcome in outcomes)


def main():
    options = parse_options()
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    if not options.list:
        check_machine(options)
    try:
        if options.fresh_seeds:
            has_passed = run_commands([INSTALL_AND_BUILD]) and seeds.run_fresh_seed(options.regex)
        else:
            has_passed = run_gate(options.regex) if options.is_gate else run_parts(PARTS, options)
    except KeyboardInterrupt:
        print("run: interrupted" + ("" if options.is_gate else "; the tests that have passed are recorded"))
        return 130
    except subprocess.CalledProcessError as error:
        sys.exit(f"run: CTest cannot list the tests: {error}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
