"""Runs the tests that take a seed with other seeds than their default. As a program, it repeats those of tests/fixed_seeds."""

import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ctest
from parts import Part

FIXED_SEEDS = Path("tests/fixed_seeds")
# A test that reads SLUICE_SEED says so in its name.
SEEDED = "seeded|ManySeeds"
ALL_TESTS = Part("seeds", build="build/release")


def run_with_seed(tests, seed):
    """Returns the names of the tests that have not passed."""
    print(f"run: SLUICE_SEED={seed}", flush=True)
    left = {test.name for test in tests}
    ctest.run_tests(ALL_TESTS, tests, lambda test, result: result == "passed" and left.remove(test.name), SLUICE_SEED=str(seed))
    return sorted(left)


def run_fresh_seed(regex):
    """Runs the seeded tests with a random seed, and adds each failure to the fixed seeds. Returns whether all have passed."""
    tests = [test for test in ctest.list_tests(ALL_TESTS) if test.matches(SEEDED) and test.matches(regex)]
    if not tests:
        sys.exit(f"run: no test with a seed matches '{regex}'")
    seed = random.randrange(10**6, 10**9)
    failed = run_with_seed(tests, seed)
    with open(FIXED_SEEDS, "a", encoding="ascii") as file:
        for name in failed:
            print(f"run: adding '{name} {seed}' to {FIXED_SEEDS}; commit that line together with its fix")
            file.write(f"{name} {seed}\n")
    return not failed


def run_fixed_seeds():
    """Returns whether all have passed."""
    tests = {test.name: test for test in ctest.list_tests(ALL_TESTS)}
    lines = [line.split() for line in FIXED_SEEDS.read_text(encoding="ascii").splitlines() if line and not line.startswith("#")]
    if unknown := [name for name, _ in lines if name not in tests]:
        sys.exit(f"run: {FIXED_SEEDS} names the test {unknown[0]}, which does not exist")
    # The simulator keeps its own time, so only its runs may share the machine.
    simulated = [line for line in lines if line[0].startswith("sim.")]

    def fails(line):
        return " ".join(line) if run_with_seed([tests[line[0]]], line[1]) else None
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        outcomes = list(pool.map(fails, simulated))
    failed = [line for line in outcomes + [fails(line) for line in lines if line not in simulated] if line]
    for line in failed:
        print(f"run: failed: {line}")
    return not failed


if __name__ == "__main__":
    sys.exit(not run_fixed_seeds())
