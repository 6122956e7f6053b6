"""Builds for a later part on the cores that the running tests leave idle. Most tests wait for timers or other processes."""

import contextlib
import subprocess

import ctest

# Linux shares the processor between sessions first, and only then by each process's policy.
LOWER_SESSION = "test ! -e /proc/self/autogroup || echo 19 >/proc/self/autogroup"


@contextlib.contextmanager
def when_idle(commands):
    """Runs shell commands until one fails, and yields their process. They print nothing, so repeat them to see the outcome."""
    script = f"{LOWER_SESSION}; {' && '.join(commands)}"
    with subprocess.Popen(["chrt", "--idle", "0", "sh", "-c", script], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                          stderr=subprocess.DEVNULL, start_new_session=True) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                ctest.stop(process.pid)
