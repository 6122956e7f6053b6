"""Checks the guarantees (docs/reference/guarantees.md) after all faults have ended."""

import contextlib
import os
import sqlite3

from client import DATABASES, problem


def read_ledgers(directory):
    """Returns the acknowledged and the attempted commits, each as {(client, seq): number} per database,
    the inconsistencies that clients reported, and the number of commits on replicas."""
    acked = {name: {} for name in DATABASES}
    indeterminate = {name: {} for name in DATABASES}
    wrong = []
    forwarded = 0
    for entry in sorted(os.listdir(directory)):
        with open(os.path.join(directory, entry), encoding="ascii") as file:
            for line in file:
                kind, database, *rest = line.split()
                if kind == "wrong":
                    wrong.append(f"{entry}: {database}: {' '.join(rest)}")
                elif kind == "forwarded":
                    forwarded += 1
                else:
                    {"ack": acked, "maybe": indeterminate}[kind][database][entry, int(rest[1])] = int(rest[0])
    return acked, indeterminate, wrong, forwarded


def history(path):
    """Returns the commits of an unused database file as {(client, seq): number}, and any inconsistency."""
    with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
        found = problem(db)
        if found is None and db.execute("PRAGMA integrity_check").fetchone()[0] != "ok":
            found = "integrity_check fails"
        return {(client, seq): number for number, client, seq in db.execute("SELECT v, client, seq FROM history")}, found


def judge(survived, saved, acked, indeterminate, quorum):
    """Returns the errors of one database. `survived` is the cluster's history, and `saved` lists the
    histories in lost+found."""
    errors = []
    for key, number in survived.items():
        promised = acked.get(key)
        if promised is not None and promised != number:
            errors.append(f"{key} was acknowledged as number {promised} and is number {number}")
        if promised is None and key not in indeterminate:
            errors.append(f"{key}, number {number}, was never committed")
    lost = {key: number for key, number in acked.items() if key not in survived}
    if quorum and lost:
        errors.append(f"{len(lost)} acknowledged commits are lost: {sorted(lost.items(), key=lambda item: item[1])[:5]}")
    unsaved = {key: number for key, number in lost.items() if not any(one.get(key) == number for one in saved)}
    if unsaved:
        errors.append(f"{len(unsaved)} acknowledged commits are neither in the cluster nor in lost+found:"
                      f" {sorted(unsaved.items(), key=lambda item: item[1])[:5]}")
    return errors, len(lost)
