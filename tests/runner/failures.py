"""Prints the failed tests once more at the end of a run, because CI systems often keep only the end of a long log."""

import re
import xml.etree.ElementTree as xml

LINES = 25
LONGEST = 300
FRAME = re.compile(r"\[[-=]+\]|\[ +(RUN|OK|PASSED|FAILED) +\]|Running main\(\)|Note: Google Test filter| *\d+ FAILED TESTS?$|$")


def print_failures(report):
    """Prints the end of each failed test's output. `report` is CTest's JUnit file, which an interrupted run lacks."""
    try:
        cases = xml.parse(report).getroot().iter("testcase")
    except (OSError, xml.ParseError):
        return
    for case in cases:
        if case.get("status") != "fail":
            continue
        why = case.find("failure")
        reason = why.get("message") if why is not None else ""
        print(f"---- FAILED: {case.get('name')} after {float(case.get('time', 0)):.0f} s {reason}")
        lines = [line for line in (case.findtext("system-out") or "").splitlines() if not FRAME.match(line)]
        for line in lines[-LINES:]:
            print("     " + line[:LONGEST])
