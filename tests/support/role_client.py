#!/usr/bin/env python3
"""Usage: role_client.py write|read DATABASE LEDGER NAME

A client that stays connected during role changes and runs until it is killed. On any error, it appends
"error ..." to LEDGER and exits.

    write  commits the rows (NAME, 0), (NAME, 1), ... and records each acknowledged row in LEDGER;
           waits up to ten minutes for a lock
    read   checks repeatedly that the row count never decreases
"""

import sqlite3
import sys
import time
import traceback


def write(db, name, note):
    done = 0
    while True:
        db.execute("INSERT INTO t(writer, seq, text) VALUES(?, ?, ?)", (name, done, "x" * (done * 37 % 900)))
        note(done)
        done += 1
        time.sleep(0.001)


def read(db, _name, note):
    before = looks = 0
    while True:
        rows = db.execute("SELECT count(*) FROM t").fetchone()[0]
        if rows < before:
            raise AssertionError(f"{rows} rows after {before}")
        before = rows
        note(looks)
        looks += 1
        time.sleep(0.002)


def main():
    role, path, ledger, name = sys.argv[1:5]
    with open(ledger, "w", encoding="utf-8", buffering=1) as out:
        def note(what):
            out.write(f"{what}\n")
        try:
            mode = "ro" if role == "read" else "rw"
            db = sqlite3.connect(f"file:{path}?mode={mode}", uri=True, isolation_level=None, timeout=600)
            {"write": write, "read": read}[role](db, name, note)
        except Exception:  # pylint: disable=broad-exception-caught  (whatever an application would have seen)
            note("error " + traceback.format_exc(limit=3).replace("\n", " | "))


if __name__ == "__main__":
    main()
