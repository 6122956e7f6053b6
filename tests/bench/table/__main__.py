"""Times each feature at a small size and at ten times that, beside a peer without Sluice and beside an earlier binary. Needs root.

docs/internals/benchmarks.md describes the method. Exit status: 0 if every result was right, 2 if not, 130 if interrupted.
"""

import argparse
import fnmatch
import os
import random
import sys
import time

import report
from bench import REPOSITORY
from stage import stop_on_signals

from .catalogue import ROWS
from .output import format_table
from .rounds import measure

# The scale of the small inputs, the seconds of a timed load, the least number of rounds, and the seconds that further rounds may fill.
NORMAL = {"scale": 3, "seconds": 0.3, "rounds": 3, "fill_seconds": 1}
QUICK = {"scale": 1, "seconds": 0.05, "rounds": 1, "fill_seconds": 0}


def parse_options():
    build = os.path.join(REPOSITORY, "build", "release")
    parser = argparse.ArgumentParser(prog="tests/bench/all", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=os.path.abspath, default=os.environ.get("SLUICE_BINARY", f"{build}/sluice"))
    parser.add_argument("--previous", metavar="BINARY", type=os.path.abspath, help="an earlier build to compare with")
    parser.add_argument("--only", metavar="PATTERN", nargs="+", default=["*"], help="run only these rows, such as '*.proxy-*' or server.undo")
    parser.add_argument("--list", action="store_true", help="list the selected rows and exit")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="the seed of the inputs (default: random)")
    parser.add_argument("--quick", action="store_true", help="a smoke test with tiny inputs; the times mean nothing")
    parser.add_argument("--scale", type=int, help=f"the megabytes of the small database; all inputs grow with it (default: {NORMAL['scale']})")
    parser.add_argument("--seconds", type=float, help=f"the duration of a load of queries, commits or requests (default: {NORMAL['seconds']})")
    parser.add_argument("--rounds", type=int, help=f"the least number of rounds (default: {NORMAL['rounds']})")
    parser.add_argument("--programs", metavar="DIR", type=os.path.abspath, default=f"{build}/tests/bench", help="has bench_worker and bench_web_app")
    parser.add_argument("--dir", type=os.path.abspath, default=os.environ.get("TMPDIR", "/tmp"), help="a directory on the file system to measure")
    parser.add_argument("--keep", action="store_true", help="do not remove data and logs")
    parser.set_defaults(forward=False, init=None, fill_seconds=None)  # Stage reads the first two
    options = parser.parse_args()

    for name, value in (QUICK if options.quick else NORMAL).items():
        if getattr(options, name) is None:
            setattr(options, name, value)
        elif getattr(options, name) <= 0:
            parser.error(f"--{name} must be above 0")
    for pattern in options.only:
        if not any(fnmatch.fnmatch(row.name, pattern) for row in ROWS):
            parser.error(f"--only {pattern}: no row has that name (see --list)")
    options.worker, options.app = f"{options.programs}/bench_worker", f"{options.programs}/bench_web_app"
    for program in filter(None, (options.binary, options.previous, options.worker, options.app)):
        if not options.list and not os.access(program, os.X_OK):
            parser.error(f"{program} is missing; run deploy/setup --tests, or see --help")
    return options


def main():
    options = parse_options()
    rows = [row for row in ROWS if any(fnmatch.fnmatch(row.name, pattern) for pattern in options.only)]
    if options.list:
        print(report.table(["row", "what it times", "peer"], [[row.name, row.what, row.peer.name] for row in rows]))
        return 0
    machine = ", ".join(f"{name}: {value}" for name, value in report.machine(options.dir, REPOSITORY).items())
    print(f"tests/bench/all --seed {options.seed}\n{machine}", flush=True)
    stop_on_signals()
    began = time.monotonic()
    try:
        results, failures = measure(rows, options)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    if results:
        print("\n" + format_table(results))
    for failure in failures:
        print(f"\nFAILED: {failure}")
    print(f"\n{len(results)} of {len(rows)} rows ran in {time.monotonic() - began:.0f} s, with --seed {options.seed}")
    return 0 if len(results) == len(rows) and not failures else 2


if __name__ == "__main__":
    sys.exit(main())
