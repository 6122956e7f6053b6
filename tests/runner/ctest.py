"""Lists and runs the tests of a build folder with CTest."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

# Most tests wait for timers or other processes, so several share a core. CPU_BOUND in cmake/Testing.cmake takes several slots.
SLOTS_PER_CORE = 3

AS_ROOT = () if os.geteuid() == 0 else ("sudo", "--preserve-env", "env", "PATH=" + os.environ["PATH"])
RESULT = re.compile(r" *\d+/\d+ +Test +#(?P<number>\d+): (?P<name>\S+) \.* *(?:\*\*\*)?(?P<result>\w+)")


@dataclass(frozen=True)
class Test:
    number: int  # CTest counts from 1
    name: str
    command: str
    cases: tuple  # the Python cases that it runs

    def matches(self, regex):
        return any(re.search(regex, name) for name in (self.name, *self.cases))


def command(part, *options):
    return [*AS_ROOT, *part.launcher, "ctest", "--test-dir", part.build, *options]


def list_tests(part):
    """Returns the tests of the part, which must be built. Raises CalledProcessError if CTest fails, and exits if the part names an unknown test."""
    output = subprocess.run(command(part, "--show-only=json-v1"), stdout=subprocess.PIPE, text=True, check=True).stdout
    tests = []
    for number, entry in enumerate(json.loads(output[output.index("{"):])["tests"], start=1):
        properties = {item["name"]: item["value"] for item in entry.get("properties", [])}
        labels, name, words = properties.get("LABELS") or ["gate"], entry["name"], entry.get("command", [])
        is_included = not part.included or any(re.fullmatch(regex, name) for regex in part.included)
        if is_included and (not part.labels or set(labels) & set(part.labels)) and not (part.excluded and re.search(part.excluded, name)):
            tests.append(Test(number, name, " ".join(words), tuple(word for word in words if re.fullmatch(r"\w+_test(\.[\w.]+)?", word))))
    if unknown := [regex for regex in part.included if not any(re.fullmatch(regex, test.name) for test in tests)]:
        sys.exit(f"run: the part {part.name} names the test {unknown[0]}, which does not exist")
    return tests


def report_of(part):
    return Path(part.build, f"{part.name}.xml")


def run_tests(part, tests, on_result, checks_timing=False, **variables):
    """Runs the tests, shows CTest's output, and calls on_result(test, result) as each one ends.

    The result is "passed", "failed" or "skipped". Returns whether CTest reports success.
    """
    by_number = {test.number: test for test in tests}
    report_of(part).unlink(missing_ok=True)
    options = ["--output-on-failure", "--output-junit", report_of(part).name, f"-j{SLOTS_PER_CORE * len(os.sched_getaffinity(0))}",
               "-I", "0,0,0," + ",".join(map(str, by_number))]
    environment = {**os.environ, **variables, **({"SLUICE_CHECK_TIMING": "1"} if checks_timing else {})}
    with subprocess.Popen(command(part, *options), env=environment, stdout=subprocess.PIPE, text=True, errors="replace") as process:
        try:
            for line in process.stdout:
                print(line, end="", flush=True)
                match = RESULT.match(line)
                test = match and by_number.get(int(match["number"]))
                if test and test.name == match["name"]:
                    on_result(test, {"Passed": "passed", "Skipped": "skipped"}.get(match["result"], "failed"))
        except KeyboardInterrupt:
            stop(process.pid)
            raise
    return process.returncode == 0


def stop(pid):
    """Sends SIGTERM to a process and its descendants. CTest would leave its tests running."""
    with contextlib.suppress(OSError):
        children = [child for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGTERM)
        for child in children:
            stop(int(child))
