"""Runs the runner with real CTest on a small project, whose tests append their names to a file."""

import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import unittest.mock
from pathlib import Path

from parts import PARTS

TOP = Path(__file__).resolve().parents[2]

# Replaces the real parts.
PROGRAM = """
import sys, main
from parts import CODE, Part
main.PARTS = (Part("quick", (CODE, "tests/"), ("true",), "build", "quick"),
              Part("script", ("script",), ("echo script >>build/ran", "test ! -e build/script_fails")),
              Part("rare", ("rare",), ("true",), "build", "rare", ignores_code_until_release=True))
main.DISTRIBUTION_CHECK = "true"
sys.exit(main.main())
"""

TESTS = """
foreach(name first_test second_test third_test)
  add_test(${name} sh -c "echo ${name} >>ran; test ! -e ${name}.sh || . ./${name}.sh" unittest)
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
        self.write("tests/first_test.py", "")
        self.write("tests/second_test.py", "from first_test import helper")
        self.write("tests/third_test.py", "")

    def write(self, path, text):
        (self.top / path).parent.mkdir(exist_ok=True)
        (self.top / path).write_text(text)

    def start(self, *options):
        self.write("build/ran", "")
        return subprocess.Popen([sys.executable, "-c", PROGRAM, *options], cwd=self.top, stdout=subprocess.PIPE, text=True,
                                env={**os.environ, "XDG_CACHE_HOME": str(self.top / ".cache")})

    def finish(self, process, ran, status):
        """Checks what has run and the exit status. Returns the summary."""
        output = process.communicate(timeout=120)[0]
        self.assertEqual(((self.top / "build/ran").read_text().split(), process.returncode), (ran, status), output)
        return output.partition("run: summary")[2]

    def expect(self, options, ran, status=0):
        return self.finish(self.start(*options.split()), ran, status)

    def test_only_changed_inputs_make_a_test_run_again(self):
        self.assertIn("all parts have passed", self.expect("--full", [*QUICK, "script", "rare", "rare_test"]))
        self.write("page.md", "no input")
        self.expect("--release", [])
        self.write("tests/first_test.py", "changed")
        self.expect("--full", ["first_test", "second_test"])
        self.write("new_folder/code.cc", "")
        self.expect("--full", QUICK)
        self.write("rare/rare_test.py", "changed")
        self.expect("--full", ["rare_test"])
        self.expect("--release", ["rare"])
        self.expect("--only quick --again -R third", ["third_test"])
        with unittest.mock.patch.dict(os.environ, SLUICE_SEED="7"):
            self.expect("--only quick", QUICK)

    def test_failed_and_skipped_tests_are_listed_and_run_again(self):
        self.write("build/first_test.sh", "exit 1")
        self.write("build/second_test.sh", "exit 77")
        self.write("build/script_fails", "")
        summary = self.expect("--only quick script", [*QUICK, "script"], status=1)
        for text in "failed: first_test", "lacks something: second_test", "left for a complete run: quick script rare":
            self.assertIn(text, summary)
        self.write("build/first_test.sh", "")
        self.assertIn("find out why: first_test", self.expect("--only quick", ["first_test", "second_test"], status=1))
        self.expect("--full -R no_such_test", [], status=1)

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

    def test_interrupted_run_stops_its_test_and_resumes(self):
        self.write("build/second_test.sh", "echo $$ >pid; exec sleep 600")
        process = self.start("--full")
        self.addCleanup(process.kill)
        while not process.stdout.readline().strip().endswith("Start 2: second_test"):
            self.assertIsNone(process.poll())
        pid = self.top / "build/pid"
        self.wait_until(lambda: pid.exists() and pid.read_text())
        process.send_signal(signal.SIGTERM)
        self.assertIn("not run: third_test", self.finish(process, QUICK[:2], 130))
        command_line = Path("/proc", pid.read_text().strip(), "cmdline")
        self.wait_until(lambda: subprocess.run(["grep", "-qs", "sleep", command_line], check=False).returncode)
        self.write("build/second_test.sh", "")
        self.expect("--only quick", QUICK[1:])

    def test_results_do_not_count_if_an_input_changes_during_the_run(self):
        self.write("build/third_test.sh", "touch ../tests/new")
        self.expect("--only quick", QUICK, status=1)
        (self.top / "tests/new").unlink()
        self.write("build/third_test.sh", "")
        self.expect("--only quick", QUICK)

    def wait_until(self, condition):
        deadline = time.monotonic() + 60
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)


class RealParts(unittest.TestCase):
    def test_inputs_exist(self):
        """A renamed input would silently stop counting."""
        for part in PARTS:
            for path in part.inputs:
                self.assertTrue(path.startswith("<") or (TOP / path).exists(), f"{part.name}: {path}")

    def test_help_workflow_and_guide_name_every_part(self):
        for path in "tests/run", ".github/workflows/test.yml", "docs/internals/testing.md":
            for part in PARTS:
                self.assertRegex((TOP / path).read_text(encoding="utf-8"), rf"[ \[`]{part.name}[,\]`\n]", path)
