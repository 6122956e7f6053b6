"""Latency, replication and memory benchmarks. Each returns a list of Finding."""

import os
import signal
import statistics
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field

from stage import Target, Worker, database_bytes, memory_of, process_cpu_seconds, wait_position
from workloads import DELETE, WAL, WAL_FULL, fixture, verify

MEMORY_LIMIT_MB = 64


def native(options, limit):
    """Returns `limit`, or None on the plain path, where every WAL append is a FUSE request."""
    return None if options.io == "plain" else limit


@dataclass
class Finding:
    name: str
    what: str
    unit: str
    values: list  # one per round
    at_most: float = None
    at_least: float = None
    details: dict = field(default_factory=dict)

    @property
    def value(self):
        return statistics.median(self.values)

    @property
    def target(self):
        if self.at_most is not None:
            return f"<= {self.at_most:g}"
        return f">= {self.at_least:g}" if self.at_least is not None else ""

    @property
    def met(self):
        """Returns whether the target is met, or None if there is no target."""
        if self.at_most is not None:
            return self.value <= self.at_most
        return self.value >= self.at_least if self.at_least is not None else None


def visibility(stage, options, note, name, what, modes, pace_us, limits):
    """Measures the time from the return of COMMIT on the primary until a polling reader on the replica
    sees the row. Two processes on a raw database give the baseline."""
    rounds = {"raw": [], "replica": []}
    for number in range(options.rounds):
        for kind, runs in rounds.items():
            target = stage.target(kind)
            database = f"{name}-{number}.db"
            with Worker(stage, "load", path=target.path(database), **modes, bytes=1, transaction=1, size=100) as worker:
                worker.run()
            target.settle(database)
            seconds = options.seconds * (4 if pace_us else 1)
            reader = target.replica.path(database) if target.replica else target.path(database)
            with Worker(stage, "visibility", path=target.path(database), replica=reader, **modes,
                        seconds=seconds, pace_us=pace_us, poll_us=options.poll_us) as worker:
                runs.append(worker.run())
            verify(stage, target, database, runs[-1]["rows_total"], number == 0)
            target.remove(database)
            note(f"{name} {number + 1}/{options.rounds} {kind}: {runs[-1]['ops']} commits, p50"
                 f" {runs[-1]['visible_p50_us']:.0f} us, p99 {runs[-1]['visible_p99_us']:.0f} us")

    limits = native(options, limits) or {}

    def finding(part, kind, limit=None):
        return Finding(f"{name}.{part}" + (" (raw)" if kind == "raw" else ""), f"{what}: {part}", "ms",
                       [r[f"visible_{part}_us"] / 1000 for r in rounds[kind]], at_most=limit, details={"rounds": rounds[kind]})

    return ([finding(part, "replica", limits.get(part)) for part in ("p50", "p90", "p99", "max")]
            + [finding(part, "raw") for part in ("p50", "p99")])


def visibility_paced(stage, options, note):
    """Replication latency with a commit about every 5 ms, WAL NORMAL."""
    return visibility(stage, options, note, "visible_paced", "replication latency, a commit about every 5 ms, WAL NORMAL",
                      WAL, 5000, {"p50": 1, "p99": 3})


def visibility_paced_delete(stage, options, note):
    """Replication latency with a commit about every 5 ms, DELETE FULL."""
    return visibility(stage, options, note, "visible_delete", "replication latency, a commit about every 5 ms, DELETE FULL", DELETE, 5000, {})


def visibility_back_to_back(stage, options, note):
    """Replication latency with continuous commits, WAL NORMAL."""
    return visibility(stage, options, note, "visible_busy", "replication latency, commits back to back, WAL NORMAL", WAL, 0, {})


def bulk_end_to_end(stage, options, note):
    """Bulk load rate, from the first statement until the replica reaches the primary's position."""
    target = stage.target("replica")
    rates = []
    cpu = {"application": [], "primary": [], "replica": []}
    for number in range(options.rounds):
        database = f"end-to-end-{number}.db"
        size = options.load_mb * 1_000_000
        with Worker(stage, "load", path=target.path(database), **WAL, bytes=size, transaction=min(10_000_000, size // 4)) as worker:
            worker.ready()
            pids = (worker.process.pid, target.primary.worker(), target.replica.worker())
            before = [process_cpu_seconds(pid) for pid in pids]
            worker.go()
            result = worker.result()
            rates.append(result["bytes"] / (target.settle(database) - result["start_ns"]) * 1e3)
            for values, pid, spent in zip(cpu.values(), pids, before):
                values.append((process_cpu_seconds(pid) - spent) * 1e3 / (result["bytes"] / 1e7))
            worker.quit()
        verify(stage, target, database, result["rows_total"], False)
        target.remove(database)
        note(f"bulk_end_to_end {number + 1}/{options.rounds}: {rates[-1]:.0f} MB/s")
    return [Finding("bulk_end_to_end", f"load of {options.load_mb} MB until the replica has applied it", "MB/s", rates,
                    at_least=native(options, 150))] + [
        Finding(f"bulk_end_to_end.{who}", f"bulk load: CPU time of the {who} per 10 MB", "ms", values) for who, values in cpu.items()]


@contextmanager
def paused(node):
    os.kill(node.worker(), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(node.worker(), signal.SIGCONT)


def apply_rate(stage, options, note):
    """Rate at which a paused replica applies its backlog, relative to the primary's write rate."""
    target = stage.target("replica")
    findings = []
    for name, what, command, values in (
            ("bulk", f"{options.load_mb} MB in 10 MB transactions", "load", {"bytes": options.load_mb * 1_000_000, "transaction": 10_000_000}),
            ("small", "autocommit inserts", "insert", {"seconds": options.seconds * 2})):
        ratios = []
        for number in range(options.rounds):
            database = f"apply-{name}-{number}.db"
            with Worker(stage, "load", path=target.path(database), **WAL, bytes=1, transaction=1, size=100) as worker:
                worker.run()
            target.settle(database)
            with Worker(stage, command, path=target.path(database), **WAL, **values) as worker:
                worker.ready()
                target.settle(database)
                with paused(target.replica):
                    worker.go()
                    result = worker.result()
                    target.captured(database)
                began = time.monotonic_ns()
                applied = target.settle(database) - began
                worker.quit()
            ratios.append((result["end_ns"] - result["start_ns"]) / applied)
            verify(stage, target, database, result["rows_total"], False)
            target.remove(database)
            note(f"apply_rate.{name} {number + 1}/{options.rounds}: {ratios[-1]:.2f} of the primary's rate")
        findings.append(Finding(f"apply_rate.{name}", f"apply rate relative to the primary's write rate, {what}", "ratio", ratios,
                                at_least=native(options, 1)))
    return findings


def catch_up(stage, options, note):
    """Catch-up rate of an empty replica, including startup. Uses a new primary without older history."""
    primary = stage.start_node("catch-up-primary")
    target = Target("catch_up", primary.mount, primary, None)
    for name in ("wal", "delete"):
        fixture(stage, target, name, options)
    rates, peaks = [], []
    for number in range(options.rounds):
        sizes = database_bytes(target.primary)
        want = {name: target.captured(name) for name in sizes}
        begin = time.monotonic()
        replica = stage.start_node(f"catch-up-{number}", target.primary)
        for name, position in want.items():
            wait_position(replica, name, position, 300)
        rates.append(sum(sizes.values()) / (time.monotonic() - begin) / 1e6)
        peaks.append(memory_of(replica.worker())["VmHWM"])
        for name in ("wal.db", "delete.db"):
            stage.check(replica.path(name), stage.fixture_rows["catch_up", name], number == 0)
        stage.stop_node(replica)
        note(f"catch_up {number + 1}/{options.rounds}: {sum(sizes.values()) / 1e6:.0f} MB, {rates[-1]:.0f} MB/s")
    stage.stop_node(primary)
    what = f"an empty replica catches up, {options.database_mb} MB WAL and {options.database_mb} MB DELETE, including startup"
    return [Finding("catch_up", what, "MB/s", rates, at_least=native(options, 500)),
            Finding("catch_up.memory", "peak memory of the replica that caught up", "MB", peaks)]


def fresh_pair(stage, name):
    primary = stage.start_node(name + "-primary")
    replica = stage.start_node(name + "-replica", primary)
    return Target(name, primary.mount, primary, replica)


def memory_findings(target, name, what, limit):
    findings = []
    for node, role in ((target.primary, "primary"), (target.replica, "replica")):
        memory = memory_of(node.worker())
        findings.append(Finding(f"{name}.{role}", f"{what}: peak memory of the {role}", "MB", [memory["VmHWM"]],
                                at_most=limit, details=memory))
    return findings


def memory(stage, options, note):
    """Peak memory of two new nodes with ten databases, each with one writer."""
    target = fresh_pair(stage, "memory")
    kinds = [(WAL, 1)] * 4 + [(WAL, 1000)] * 3 + [(WAL_FULL, 1)] + [(DELETE, 1)] * 2
    results = {}
    with ExitStack() as stack:
        workers = {}
        for number, (modes, rows) in enumerate(kinds):
            database = f"load-{number}.db"
            workers[database] = stack.enter_context(Worker(stage, "insert", path=target.path(database), **modes, rows=rows,
                                                           seconds=max(1, options.seconds * 6)))
        for worker in workers.values():
            worker.ready()
        for worker in workers.values():
            worker.go()
        for database, worker in workers.items():
            results[database] = worker.result()
        for database, worker in workers.items():
            target.settle(database)
            worker.quit()
    for database, result in results.items():
        verify(stage, target, database, result["rows_total"], True)
    findings = memory_findings(target, "memory", "10 databases under load", MEMORY_LIMIT_MB)
    note(f"memory: {[round(f.value, 1) for f in findings]} MB after {sum(r['rows'] for r in results.values())} rows")
    for node in (target.replica, target.primary):
        stage.stop_node(node)
    return findings


def big_transaction(stage, options, note):
    """Peak memory of two new nodes during one large transaction. Shows whether they stream it."""
    target = fresh_pair(stage, "big")
    size = options.big_mb * 1_000_000
    with Worker(stage, "load", path=target.path("big.db"), **WAL, bytes=size, transaction=size, size=4000) as worker:
        worker.ready()
        worker.go()
        result = worker.result(1800)
        rate = result["bytes"] / (target.settle("big.db", 1800) - result["start_ns"]) * 1e3
        worker.quit(600)
    verify(stage, target, "big.db", result["rows_total"], False)
    limit = None if options.quick else max(MEMORY_LIMIT_MB, options.big_mb / 16)
    findings = memory_findings(target, "big_transaction", f"one transaction of {options.big_mb} MB", limit)
    findings.append(Finding("big_transaction.rate", "one large transaction, until the replica has applied it", "MB/s", [rate]))
    note(f"big_transaction: {[round(f.value, 1) for f in findings]}")
    for node in (target.replica, target.primary):
        stage.stop_node(node)
    return findings


MEASURES = {
    "visible_paced": visibility_paced,
    "visible_delete": visibility_paced_delete,
    "visible_busy": visibility_back_to_back,
    "bulk_end_to_end": bulk_end_to_end,
    "apply_rate": apply_rate,
    "catch_up": catch_up,
    "memory": memory,
    "big_transaction": big_transaction,
}
