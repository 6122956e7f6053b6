"""Compares Sluice with the underlying file system. docs/internals/benchmarks.md describes the method.

Exit status: 0 on success, 1 if a target is missed (never with --quick), 2 on a failure or a wrong result,
130 if interrupted.
"""

import argparse
import fnmatch
import json
import os
import subprocess
import sys
import time

import report
from measures import MEASURES
from stage import Stage, TestFailure, stop_on_signals, use_io_path
from workloads import run_rounds, workloads

REPOSITORY = os.path.realpath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
TARGETS = ("raw", "mount", "replica")
# (seconds per run, rounds, read database in MB, bulk load in MB, large transaction in MB)
SIZES = {"quick": (0.1, 1, 8, 8, 16), "normal": (0.5, 3, 200, 200, 256), "full": (1.0, 5, 200, 200, 2000)}


def parse(arguments):
    parser = argparse.ArgumentParser(prog="tests/bench/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--quick", dest="size", action="store_const", const="quick", default="normal",
                      help="smoke test that takes less than a minute; the results are not meaningful")
    size.add_argument("--full", dest="size", action="store_const", const="full", help="run 5 rounds of 1 s and a 2 GB transaction")
    parser.add_argument("--only", metavar="NAME", action="append", default=[], help="run only these benchmarks (NAME,NAME or a pattern such as point_*)")
    parser.add_argument("--list", action="store_true", help="list the benchmarks and exit")
    parser.add_argument("--targets", default=",".join(TARGETS), help="subset of raw,mount,replica (default: all)")
    parser.add_argument("--seconds", type=float, help="duration of one run")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--database-mb", type=int, help="database size for the read and catch-up benchmarks")
    parser.add_argument("--load-mb", type=int, help="size of a bulk load")
    parser.add_argument("--big-mb", type=int, help="size of the big transaction")
    parser.add_argument("--poll-us", type=int, default=0, help="polling interval of the latency reader (default: 0)")
    parser.add_argument("--io", choices=("native", "plain", "auto"), default="", help="the I/O path of the nodes")
    parser.add_argument("--forward", action="store_true", help="run the nodes with --replica-writes forward")
    parser.add_argument("--init", nargs="?", const="primary", choices=["primary", "all", "single"],
                        help="the target replica is what `sluice cluster init` writes: a cluster with this run-on, or a single server; only for throughput")
    parser.add_argument("--dir", default=os.environ.get("TMPDIR", "/tmp"), help="working directory on the file system to measure")
    parser.add_argument("--binary", default=os.path.join(REPOSITORY, "build", "release", "sluice"))
    parser.add_argument("--worker", help="path of bench_worker (default: in the binary's build directory)")
    parser.add_argument("--json", metavar="FILE", help="write the results of all rounds to FILE")
    parser.add_argument("--keep", action="store_true", help="do not remove data and logs")
    options = parser.parse_args(arguments)
    if options.io:
        use_io_path(options.io)
    for name, value in zip(("seconds", "rounds", "database_mb", "load_mb", "big_mb"), SIZES[options.size]):
        if getattr(options, name) is None:
            setattr(options, name, value)
        if getattr(options, name) <= 0:
            parser.error(f"--{name.replace('_', '-')} must be above 0")
    options.quick = options.size == "quick"
    options.targets = options.targets.split(",")
    if not options.targets or not set(options.targets) <= set(TARGETS):
        parser.error("--targets takes raw, mount, replica")
    options.binary = os.path.abspath(options.binary)
    if options.worker is None:
        options.worker = os.path.join(os.path.dirname(options.binary), "tests", "bench", "bench_worker")
    names = [workload.name for workload in workloads(options)] + list(MEASURES)
    options.patterns = [pattern for word in options.only for pattern in word.split(",")]
    for pattern in options.patterns:
        if not fnmatch.filter(names, pattern):
            parser.error(f"--only {pattern}: no such name (see --list)")
    return options


def wanted(options, name):
    return not options.patterns or any(fnmatch.fnmatch(name, pattern) for pattern in options.patterns)


def make_sure_it_is_built(options):
    """Builds the release preset if its programs are needed and missing."""
    need_binary = set(options.targets) != {"raw"}
    missing = [path for path in ([options.binary] if need_binary else []) + [options.worker] if not os.path.exists(path)]
    build = os.path.join(REPOSITORY, "build", "release")
    if missing and all(path.startswith(build + os.sep) for path in missing):
        targets = ["bench_worker"] + (["sluice"] if need_binary else [])
        for command in (["cmake", "--preset", "release", "-DSLUICE_BUILD_TESTS=ON"], ["cmake", "--build", build, "--target", *targets]):
            subprocess.run(command, cwd=REPOSITORY, check=True, stdout=sys.stderr)
        missing = [path for path in missing if not os.path.exists(path)]
    if missing:
        raise TestFailure("not built: " + ", ".join(missing))
    if os.geteuid() != 0:
        raise TestFailure("must run as root: passthrough needs CAP_SYS_ADMIN, and some benchmarks switch to another user")


def note(text):
    print(f"[{time.strftime('%H:%M:%S')}] {text}", file=sys.stderr, flush=True)


def measure(options):
    rows, findings = [], []
    with Stage(options) as stage:
        for name in options.targets:
            stage.target(name)
        for workload in workloads(options):
            if wanted(options, workload.name):
                rows.append(report.Row(workload, run_rounds(stage, workload, options, note)))
        if "replica" in options.targets and not options.init:
            for name, function in MEASURES.items():
                if wanted(options, name):
                    findings += function(stage, options, note)
    return rows, findings


def print_report(options, machine, rows, findings):
    judged = not options.quick
    print(f"tests/bench/run, {options.rounds} rounds of {options.seconds:g} s. " + ", ".join(f"{k}: {v}" for k, v in machine.items()))
    if rows:
        print("\n" + report.throughput_table(rows, judged))
        print("\nValues are medians; ratio: median of the per-round ratios to raw; req/op: FUSE requests on that node's mount; ~ noisy (raw"
              " varies by more than 30 %,\nor other processes used more than 5 % of the CPUs)")
    if findings:
        print("\n" + report.findings_table(findings, judged))


def main():
    options = parse(sys.argv[1:])
    if options.list:
        for workload in workloads(options):
            print(f"{workload.name:22} {workload.what}")
        for name, function in MEASURES.items():
            print(f"{name:22} {function.__doc__ or ''}")
        return 0
    stop_on_signals()
    machine = report.machine(options.dir, REPOSITORY)
    try:
        make_sure_it_is_built(options)
        rows, findings = measure(options)
    except (TestFailure, subprocess.SubprocessError) as failure:
        print(f"FAILED: {failure}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    print_report(options, machine, rows, findings)
    if options.json:
        with open(options.json, "w", encoding="utf-8") as file:
            json.dump({"machine": machine, "size": options.size, "rounds": options.rounds, "seconds": options.seconds,
                       "workloads": [row.summary() for row in rows], "measures": [vars(f) | {"value": f.value, "met": f.met} for f in findings]},
                      file, indent=1)
    missed = [row.workload.name for row in rows if row.met is False] + [f.name for f in findings if f.met is False]
    if missed and not options.quick:
        print(f"\nmissed: {', '.join(missed)}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
