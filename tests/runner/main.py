"""The program behind tests/run, which describes the options. It runs in the top folder."""

import argparse
import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field

import background
import ctest
import guarantees
import seeds
from failures import print_failures
from parts import BUILD_AT_NIGHT, DISTRIBUTION_CHECK, GATE, NIGHTLY, VERDICT, VERDICT_MINUTES


class OverBudget(KeyboardInterrupt):
    """Stops the running commands as an interrupt does."""


@dataclass
class Outcome:
    """What a call has done with one part. The lists hold the names of tests."""

    state: str = "not run"  # or "passed", "FAILED", "OVER BUDGET", "interrupted"
    seconds: float = 0
    passed: list = field(default_factory=list)
    failed: list = field(default_factory=list)
    skipped: list = field(default_factory=list)
    not_run: list = field(default_factory=list)

    def add(self, test, result):
        self.not_run.remove(test.name)
        getattr(self, result).append(test.name)


def parse_options():
    parser = argparse.ArgumentParser(prog="tests/run", add_help=False, allow_abbrev=False, usage="see tests/run --help")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--full", nargs="*", choices=[part.name for part in VERDICT])
    modes.add_argument("--nightly", nargs="*", choices=[part.name for part in NIGHTLY])
    modes.add_argument("--fresh-seeds", action="store_true")
    parser.add_argument("-R", dest="regex", default="")
    options = parser.parse_args()
    try:
        re.compile(options.regex)
    except re.error as error:
        parser.error(f"-R needs a regular expression: {error}")
    options.is_gate = options.full is None and options.nightly is None and not options.fresh_seeds
    return options


def check_machine(options):
    if not os.path.exists("/dev/fuse"):
        sys.exit("run: /dev/fuse is missing; run 'modprobe fuse', or start the container with --privileged")
    if not run_commands(["$ROOT unshare --net --mount true"]):
        sys.exit("run: the tests mount file systems and create namespaces; run them as root, and in a container with --privileged")
    if not options.is_gate and not run_commands([DISTRIBUTION_CHECK]):
        sys.exit("run: only the gate runs on this distribution: use tests/run without --full or --nightly")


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
    """Unlike in --full, a skipped test does not fail the run."""
    began = time.monotonic()
    if not run_commands(GATE.commands):
        sys.exit("run: the setup or the build has failed; see above")
    built = time.monotonic()
    tests = [test for test in ctest.list_tests(GATE) if test.matches(regex)]
    if not tests:
        sys.exit(f"run: no test of the gate matches '{regex}'; add --full or --nightly to search those")
    has_passed = ctest.run_tests(GATE, tests, lambda test, result: None)
    if not has_passed:
        print_failures(ctest.report_of(GATE))
    print(f"run: setup and build: {built - began:.0f} s; gate {'passed' if has_passed else 'FAILED'}: {time.monotonic() - built:.0f} s")
    return has_passed


@contextlib.contextmanager
def budget(minutes):
    def expire(*_):
        raise OverBudget
    signal.signal(signal.SIGALRM, expire)
    signal.setitimer(signal.ITIMER_REAL, 60 * (minutes or 0))
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def run_tests(part, regex, outcome):
    if not run_commands(part.commands):
        outcome.failed.append("(its commands)")
        return
    if part.build and (tests := [test for test in ctest.list_tests(part) if test.matches(regex)]):
        outcome.not_run = [test.name for test in tests]
        # The bounds on elapsed time do not allow for a sanitizer or an emulator.
        ctest.run_tests(part, tests, outcome.add, checks_timing=part.build == GATE.build)
    elif part.build and not regex:
        outcome.failed.append("(it selects no test)")
    if not regex and not run_commands(part.finally_run):
        outcome.failed.append("(its last commands)")


def run_part(part, regex, outcome, minutes_left, early_build):
    """`minutes_left` is what the earlier parts have left of the whole budget. It applies only to a part with a budget.

    `early_build` is the process that has begun the part's commands, or None.
    """
    print(f"==== {part.name}")
    outcome.state = "interrupted"
    if not run_commands(part.downloads):
        outcome.state, outcome.failed = "FAILED", ["(its downloads)"]
        return
    began = time.monotonic()
    try:
        with budget(part.minutes and max(min(part.minutes, minutes_left), 0.001)):
            if early_build:
                early_build.wait()
            run_tests(part, regex, outcome)
        outcome.state = "FAILED" if outcome.failed or outcome.skipped or outcome.not_run else "passed"
    except OverBudget:
        outcome.state = "OVER BUDGET"
    finally:
        outcome.seconds = time.monotonic() - began


def print_names(title, names, limit=20):
    for name in names[:limit]:
        print(f"      {title}: {name}")
    if len(names) > limit:
        print(f"      {title}: {len(names) - limit} more")


def print_summary(outcomes):
    for part, outcome in outcomes.items():
        if outcome.failed and part.build:
            print_failures(ctest.report_of(part))
    print("\nrun: summary")
    for part, outcome in outcomes.items():
        counts = [f"{len(names)} {title}" for title, names in (
            ("passed", outcome.passed), ("failed", outcome.failed), ("skipped", outcome.skipped), ("not run", outcome.not_run)) if names]
        limit = f" of {part.minutes:2g}" if part.minutes else ""
        print(f"  {part.name:10} {outcome.state:11} {outcome.seconds / 60:5.1f}{limit} min  {', '.join(counts)}".rstrip())
        print_names("failed", outcome.failed)
        print_names("skipped, because this machine lacks something", outcome.skipped)
        print_names("not run", outcome.not_run)
    left = [part.name for part, outcome in outcomes.items() if outcome.state != "passed"]
    minutes = sum(outcome.seconds for outcome in outcomes.values()) / 60
    print(f"run: {minutes:.0f} minutes; " + (f"NOT PASSED: {' '.join(left)}" if left else "no part has failed"))


def run_parts(parts, regex):
    """Returns whether all have passed. A failure does not keep the later parts from running, unless they need that part's build."""
    outcomes = {part: Outcome() for part in parts}
    early_builds = {}
    # Even a build on idle cores slows the gate down, which has the tightest budget.
    last_alone = next((part for part in reversed(parts) if part.name in ("build", "gate")), None)
    with contextlib.ExitStack() as at_end:
        at_end.callback(print_summary, outcomes)
        for part, outcome in outcomes.items():
            run_part(part, regex, outcome, VERDICT_MINUTES - sum(one.seconds for one in outcomes.values()) / 60, early_builds.get(part))
            if part.name == "build" and outcome.state != "passed":
                break
            if part == last_alone:
                early_builds = {later: at_end.enter_context(background.when_idle(later.commands)) for later in parts if later.builds_early}
    if regex and not any(outcome.passed or outcome.failed for outcome in outcomes.values()):
        print(f"run: no test of these parts matches '{regex}'")
        return False
    return all(outcome.state == "passed" for outcome in outcomes.values())


def run_verdict(names, regex):
    """The part `build` always runs, because the others would test a stale program."""
    has_passed = run_parts([part for part in VERDICT if not names or part.name in ("build", *names)], regex)
    if has_passed and not names and not regex:
        for guarantee in guarantees.find_untested([test for part in VERDICT if part.build for test in ctest.list_tests(part)]):
            print(f"run: the verdict has no test of this guarantee: {guarantee}")
            has_passed = False
    return has_passed


def main():
    options = parse_options()
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    check_machine(options)
    try:
        if options.fresh_seeds:
            has_passed = run_commands([BUILD_AT_NIGHT]) and seeds.run_fresh_seed(options.regex)
        elif options.full is not None:
            has_passed = run_verdict(options.full, options.regex)
        elif options.nightly is not None:
            parts = [part for part in NIGHTLY if not options.nightly or part.name in options.nightly]
            has_passed = run_parts([part for part in parts if part.build or not options.regex], options.regex)
        else:
            has_passed = run_gate(options.regex)
    except KeyboardInterrupt:
        print("run: interrupted")
        return 130
    except subprocess.CalledProcessError as error:
        sys.exit(f"run: CTest cannot list the tests: {error}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
