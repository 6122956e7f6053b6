"""Checks that the verdict has a test of each guarantee."""

import re
from pathlib import Path

PAGE = Path("docs/internals/guarantee-tests.md")


def is_run(path, tests):
    """Whether one of `tests` comes from the file or the folder `path`."""
    if path.endswith("_test.py"):
        return any(Path(path).stem + "." in case + "." for test in tests for case in test.cases)
    # A C++ file is a part of its folder's programs, and a model is run by its folder's script.
    folder = path if path.endswith("/") else str(Path(path).parent) + "/"
    return any(folder in test.command for test in tests)


def find_untested(tests):
    """Returns the guarantees of which `tests` has no test."""
    untested = []
    for row in PAGE.read_text(encoding="utf-8").splitlines():
        cells = row.split(" | ")
        paths = re.findall(r"`(tests/[^`]+)`", cells[-1]) if row.startswith("| ") else []
        if paths and not any(is_run(path, tests) for path in paths):
            untested.append(cells[0].removeprefix("| "))
    return untested
