"""Runs the runner with real CTest on a small project, whose tests append their names to a file."""

import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from parts import NIGHTLY, VERDICT

TOP = Path(__file__).resolve().parents[2]

# Replaces the real parts.
PROGRAM = """
import os, sys, main
from parts import Part
main.VERDICT = (Part("build", ("echo build >>build/ran", "test ! -e build/build_fails")),
                Part("quick", (), "build", ("quick",), minutes=float(os.environ.get("MINUTES", 10))),
                Part("sample", (), "build", included=(os.environ.get("SAMPLE", "rare"),)))
if "EARLY" in os.environ:
    main.VERDICT += (Part("early", (os.environ["EARLY"],), builds_early=True),)
main.NIGHTLY = (Part("script", ("echo script >>build/ran", "false")), Part("rare", (), "build", ("rare",)))
main.VERDICT_MINUTES = float(os.environ.get("VERDICT_MINUTES", 75))
main.DISTRIBUTION_CHECK = "true"
sys.exit(main.main())
"""

TESTS = """
foreach(name first_test second_test third_test)
  add_test(${name} sh -c "echo ${name} >>ran; test ! -e ${name}.sh || . ./${name}.sh" ${name})
  set_tests_properties(${name} PROPERTIES LABELS quick RUN_SERIAL TRUE SKIP_RETURN_CODE 77)
endforeach()
set_tests_properties(first_test PROPERTIES COST 3000)  # CTest starts with the highest cost
set_tests_properties(second_test PROPERTIES COST 2000)
add_test(rare sh -c "echo rare >>ran" unittest)
add_test(rare_test sh -c "echo rare_test >>ran" unittest)
set_tests_properties(rare PROPERTIES COST 1000 RUN_SERIAL TRUE)
set_tests_properties(rare rare_test PROPERTIES LABELS rare)
"""
QUICK = ["first_test", "second_test", "third_test"]


class Runner(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="sluice-runner-")))
        self.write("build/CTestTestfile.cmake", TESTS)
        self.write("docs/internals/guarantee-tests.md", "| Nothing is lost. | `tests/rare_test.py`, `tests/first_test.py` |\n")

    def write(self, path, text):
        (self.top / path).parent.mkdir(parents=True, exist_ok=True)
        (self.top / path).write_text(text)

    def start(self, *options, **variables):
        self.write("build/ran", "")
        return subprocess.Popen([sys.executable, "-c", PROGRAM, *options], cwd=self.top, stdout=subprocess.PIPE, text=True,
                                env={**os.environ, **variables})

    def finish(self, process, ran, status):
        """Checks what has run and the exit status. Returns the summary."""
        output = process.communicate(timeout=120)[0]
        self.assertEqual(((self.top / "build/ran").read_text().split(), process.returncode), (ran, status), output)
        return output.partition("run: summary")[2]

    def expect(self, options, ran, status=0, **variables):
        return self.finish(self.start(*options.split(), **variables), ran, status)

    def test_options_select_parts_and_tests(self):
        self.assertIn("no part has failed", self.expect("--full", ["build", *QUICK, "rare"]))
        self.expect("--full quick -R third", ["build", "third_test"])
        self.expect("--full -R no_such_test", ["build"], status=1)
        self.expect("--nightly rare", ["rare", "rare_test"])
        self.expect("--release", [], status=2)

    def test_failure_stops_the_later_parts_only_if_it_is_the_build(self):
        self.assertIn("NOT PASSED: script\n", self.expect("--nightly", ["script", "rare", "rare_test"], status=1))
        self.write("build/build_fails", "")
        self.assertIn("NOT PASSED: build quick sample", self.expect("--full", ["build"], status=1))

    def test_failed_and_skipped_tests_fail_the_verdict(self):
        for script, text in ("exit 1", "failed: first_test"), ("exit 77", "lacks something: first_test"):
            self.write("build/first_test.sh", script)
            self.assertIn(text, self.expect("--full", ["build", *QUICK, "rare"], status=1))

    def test_part_is_stopped_at_its_budget(self):
        self.write("build/first_test.sh", "exec sleep 600")
        summary = self.expect("--full", ["build", "first_test", "rare"], status=1, MINUTES="0.1")
        self.assertIn("OVER BUDGET", summary)
        self.assertIn("not run: third_test", summary)

    def test_part_is_stopped_at_the_budget_of_the_whole(self):
        self.write("build/first_test.sh", "exec sleep 600")
        self.assertIn("OVER BUDGET", self.expect("--full", ["build", "first_test", "rare"], status=1, VERDICT_MINUTES="0.1"))

    def test_early_build_runs_beside_the_tests_and_is_repeated(self):
        self.write("build/first_test.sh", "timeout 60 sh -c 'until test -s policies; do sleep 0.05; done'")
        self.expect("--full quick early", ["build", *QUICK], EARLY="chrt -p $$ | grep -o 'SCHED_.*' >>build/policies")
        self.assertEqual((self.top / "build/policies").read_text().split(), ["SCHED_IDLE", "SCHED_OTHER"])
        self.assertIn("NOT PASSED: early", self.expect("--full early", ["build"], status=1, EARLY="false"))

    def test_verdict_loses_no_test_unnoticed(self):
        self.expect("--full sample", ["build"], status=1, SAMPLE="renamed")
        self.write("docs/internals/guarantee-tests.md", "| Nothing is lost. | `tests/rare_test.py` |\n")
        self.assertIn("no test of this guarantee: Nothing is lost.", self.expect("--full", ["build", *QUICK, "rare"], status=1))

    def test_failure_with_a_fresh_seed_becomes_a_fixed_seed(self):
        self.write("build/release/CTestTestfile.cmake", """
            add_test(good_seeded true)
            add_test(bad_seeded sh -c "echo $SLUICE_SEED >>seeds; test -e fixed")""")
        self.write("tests/fixed_seeds", "")

        def passes(call):
            return subprocess.run([sys.executable, "-c", f"import seeds; exit(not seeds.{call})"], cwd=self.top, timeout=120, check=False).returncode == 0
        self.assertFalse(passes("run_fresh_seed('')"))
        name, seed = (self.top / "tests/fixed_seeds").read_text().split()
        self.assertEqual(name, "bad_seeded")
        self.assertFalse(passes("run_fixed_seeds()"))
        self.write("build/release/fixed", "")
        self.assertTrue(passes("run_fixed_seeds()"))
        self.assertEqual((self.top / "build/release/seeds").read_text().split(), [seed] * 3)

    def test_interrupted_run_stops_its_test(self):
        self.write("build/second_test.sh", "echo $$ >pid; exec sleep 600")
        process = self.start("--full")
        self.addCleanup(process.kill)
        while not process.stdout.readline().strip().endswith("Start 2: second_test"):
            self.assertIsNone(process.poll())
        pid = self.top / "build/pid"
        self.wait_until(lambda: pid.exists() and pid.read_text())
        process.send_signal(signal.SIGTERM)
        self.assertIn("not run: third_test", self.finish(process, ["build", *QUICK[:2]], 130))
        command_line = Path("/proc", pid.read_text().strip(), "cmdline")
        self.wait_until(lambda: subprocess.run(["grep", "-qs", "sleep", command_line], check=False).returncode)

    def wait_until(self, condition):
        deadline = time.monotonic() + 60
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)


class RealParts(unittest.TestCase):
    def test_guide_has_the_budget_of_each_part(self):
        guide = (TOP / "docs/internals/testing.md").read_text(encoding="utf-8")
        for part in VERDICT:
            self.assertIn(f"| `{part.name}` | {part.minutes} |", guide)

    def test_help_workflow_and_guide_name_every_part(self):
        everything = VERDICT + NIGHTLY
        for path, parts in ("tests/run", everything), (".github/workflows/test.yml", NIGHTLY), ("docs/internals/testing.md", everything):
            for part in parts:
                self.assertRegex((TOP / path).read_text(encoding="utf-8"), rf"[ \[`]{part.name}[,\]`\n]", path)
