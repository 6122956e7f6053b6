"""Usage: client.py MOUNT LEDGER NAME SEED

A client on one node. It reads, and writes whenever the node permits, until stdin is closed.

Each transaction takes the next number of its database, transfers money between accounts and appends a
history row. The database therefore reveals a commit that is lost, duplicated or mixed with those of
another primary. The client appends these lines to the ledger:

    "maybe DATABASE NUMBER SEQ"   the commit may take effect from now on
    "ack DATABASE NUMBER SEQ"     COMMIT returned success
    "forwarded DATABASE"          the acknowledged commit ran on a replica
    "wrong DATABASE TEXT"         the client found an inconsistency
"""

import os
import random
import select
import sqlite3
import sys
import time

DATABASES = {"wal.db": ("wal", "normal"), "full.db": ("wal", "full"), "delete.db": ("delete", "full")}
ACCOUNTS = 10
MONEY = 1000

SCHEMA = f"""
CREATE TABLE counter(v INTEGER);
INSERT INTO counter VALUES(0);
CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INTEGER);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ACCOUNTS})
  INSERT INTO accounts SELECT i, {MONEY // ACCOUNTS} FROM n;
CREATE TABLE history(v INTEGER PRIMARY KEY, client TEXT, seq INTEGER, text TEXT);
"""


def connect(path, synchronous, timeout):
    db = sqlite3.connect(path, timeout=timeout, isolation_level=None)
    db.execute(f"PRAGMA synchronous={synchronous}")
    return db


def create(mount):
    """Creates the databases on the first primary."""
    for name, (journal, synchronous) in DATABASES.items():
        db = connect(os.path.join(mount, name), synchronous, 60)
        db.execute(f"PRAGMA journal_mode={journal}")
        db.executescript("BEGIN;" + SCHEMA + "COMMIT;")
        db.close()


def problem(db):
    """Describes an inconsistency visible to this connection, or returns None."""
    db.execute("BEGIN")
    try:
        (count,) = db.execute("SELECT v FROM counter").fetchone()
        (lines, last) = db.execute("SELECT count(*), coalesce(max(v), 0) FROM history").fetchone()
        (money,) = db.execute("SELECT sum(balance) FROM accounts").fetchone()
    finally:
        db.execute("COMMIT")
    if count != lines or last != lines:
        return f"counter {count}, {lines} lines of history up to {last}"
    return f"{money} in all accounts, not {MONEY}" if money != MONEY else None


class Client:
    def __init__(self, mount, ledger, name, seed):
        self.mount = mount
        self.ledger = os.open(ledger, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self.name = name
        self.random = random.Random(seed)
        self.connections = {}
        self.seq = 0

    def note(self, *words):
        os.write(self.ledger, (" ".join(str(word) for word in words) + "\n").encode())

    def forget(self, database):
        db = self.connections.pop(database, None)
        if db is not None:
            try:
                db.close()
            except sqlite3.Error:
                pass

    def write(self, database, db):
        """Runs one transaction. Returns True if it committed."""
        self.seq += 1
        db.execute("BEGIN IMMEDIATE")
        (number,) = db.execute("UPDATE counter SET v = v + 1 RETURNING v").fetchall()[0]
        one, other = self.random.sample(range(1, ACCOUNTS + 1), 2)
        amount = self.random.randint(1, 50)
        db.execute("UPDATE accounts SET balance = balance - ? WHERE id = ?", (amount, one))
        db.execute("UPDATE accounts SET balance = balance + ? WHERE id = ?", (amount, other))
        text = "x" * self.random.choice((10, 100, 1000, 6000))
        db.execute("INSERT INTO history VALUES(?, ?, ?, ?)", (number, self.name, self.seq, text))
        self.note("maybe", database, number, self.seq)
        db.execute("COMMIT")
        self.note("ack", database, number, self.seq)
        if os.path.exists(os.path.join(self.mount, ".primary")):
            self.note("forwarded", database)

    def visit(self, database):
        if database not in self.connections:
            _, synchronous = DATABASES[database]
            self.connections[database] = connect(os.path.join(self.mount, database), synchronous, self.random.choice((0, 0.2, 2)))
        db = self.connections[database]
        try:
            if self.random.random() < 0.2:
                wrong = problem(db)
                if wrong is not None:
                    self.note("wrong", database, wrong)
                return True
            self.write(database, db)
            return True
        except sqlite3.Error:
            if db.in_transaction:
                try:
                    db.execute("ROLLBACK")
                except sqlite3.Error:
                    self.forget(database)
            if self.random.random() < 0.5:
                self.forget(database)
            return False

    def run(self):
        print("ready", flush=True)
        while True:
            went_well = self.visit(self.random.choice(list(DATABASES)))
            pause = self.random.choice((0, 0, 0.002, 0.02)) if went_well else 0.05
            if select.select([sys.stdin], [], [], pause)[0]:
                return


def main():
    mount, ledger, name, seed = sys.argv[1:]
    Client(mount, ledger, name, int(seed)).run()


if __name__ == "__main__":
    main()
