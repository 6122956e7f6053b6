"""Runs the programs that the rows time."""

import subprocess
import time
from typing import NamedTuple

from nodes import TestFailure

TIMEOUT_SECONDS = 300


class Outcome(NamedTuple):
    seconds: float
    output: str


def run(*command, cwd=None):
    """Raises TestFailure unless the program succeeds."""
    words = [str(word) for word in command]
    began = time.monotonic()
    done = subprocess.run(words, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    seconds = time.monotonic() - began
    expect(done.returncode == 0, f"{' '.join(words)[:500]} exited with {done.returncode}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return Outcome(seconds, done.stdout)


def expect(condition, problem):
    if not condition:
        raise TestFailure(problem)
