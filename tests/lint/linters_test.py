"""Runs the linters of new code on a small project with a history."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

LINT = Path(__file__).resolve().parent
TOP = LINT.parents[1]
PROJECT = """
cmake_minimum_required(VERSION 4.4)
project(small CXX)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
add_library(small ${CMAKE_SOURCE_DIR}/base/old.cc ${CMAKE_SOURCE_DIR}/tests/old_test.cc)
set_target_properties(small PROPERTIES UNITY_BUILD ON)
add_custom_command(OUTPUT generated/proto/stream.pb.h generated/proto/history.pb.h generated/proto/claim.pb.h COMMAND true)
add_custom_target(headers DEPENDS generated/proto/stream.pb.h generated/proto/history.pb.h generated/proto/claim.pb.h)
"""


def with_finding(name):
    return f"inline double {name}(int a, int b) {{ return 1.0 * (a / b); }}\n"


class Linters(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="sluice-lint-")))
        for name in ".clang-tidy", "CMakePresets.json", ".gitignore":
            shutil.copy(TOP / name, self.top)
        self.append("CMakeLists.txt", PROJECT)
        self.append("base/old.cc", with_finding("old"))
        self.append("tests/old_test.cc", "")
        self.append("old.py", "import os\n")
        self.append("old", "#!/bin/sh\nrm $1\n")
        self.git("init")
        self.first = self.commit()
        self.append("tests/lint/tidy_passed", self.first)

    def append(self, path, text):
        (self.top / path).parent.mkdir(exist_ok=True, parents=True)
        with (self.top / path).open("a") as file:
            file.write(text)

    def git(self, *arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.run(command, cwd=self.top, capture_output=True, text=True, check=True).stdout.strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--message=change")
        return self.git("rev-parse", "HEAD")

    def lint(self, program, *arguments, status):
        result = subprocess.run([LINT / program, *arguments], cwd=self.top, capture_output=True, text=True, check=False,
                                env={**os.environ, "NO_COLOR": "1"})
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def test_tidy_reports_only_changed_lines(self):
        self.append("base/old.cc", "int fine();\n")
        self.commit()
        self.lint("tidy", "--record", status=0)
        self.assertEqual((self.top / "tests/lint/tidy_passed").read_text().strip(), self.git("rev-parse", "HEAD"))
        self.append("base/old.cc", with_finding("appended"))
        self.append("tests/old_test.cc", with_finding("tested"))
        self.commit()
        self.append("base/untracked.h", with_finding("untracked"))
        output = self.lint("tidy", status=1)
        self.assertEqual(output.count("[bugprone-integer-division"), 3, output)
        for place in "base/old.cc:3:", "tests/old_test.cc:1:", "base/untracked.h:1:":
            self.assertIn(place, output)

    def test_only_new_scripts_are_checked(self):
        self.append("old.py", "import sys\n")
        self.git("mv", "old", "renamed")
        self.append("tests/untyped.py", "def double(number):\n    return 2 * number\n")
        self.lint("scripts", self.first, status=0)
        for path, text, finding in (("tests/unused.py", "import os\n", "F401"),
                                    ("tests/unquoted", '#!/usr/bin/env bash\necho "removing"\nrm -r -- $HOME\n', "SC2086"),
                                    ("deploy/untyped", "#!/usr/bin/env python3\ndef half(number):\n    return number / 2\n", "no-untyped-def")):
            self.append(path, text)
            self.assertIn(finding, self.lint("scripts", self.first, status=1))
            (self.top / path).unlink()

    def test_missing_history_is_an_error(self):
        self.assertIn("--unshallow", self.lint("scripts", "0" * 40, status=1))
