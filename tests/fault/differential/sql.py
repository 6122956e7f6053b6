"""The SQL that a Process runs. A process has at most one connection, so connections share no locks or caches."""

import contextlib
import sqlite3
import zlib

TABLES = ("posts", "tokens", "users")

# Every row names its table and the step that wrote it, so a row from another table or database is never correct.
STATEMENTS = {
    "insert": "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) "
              "INSERT INTO {table}(tag, body) SELECT '{table}@{step}', printf('%.*c', i * 397 % 3000, 'x') FROM n",
    "update": "UPDATE {table} SET tag = '{table}@{step}' WHERE id <= {rows}",
    "delete": "DELETE FROM {table} WHERE id IN (SELECT id FROM {table} ORDER BY id LIMIT {rows})",
    "create": "CREATE TABLE {table}(id INTEGER PRIMARY KEY, tag, body)",
    "drop": "DROP TABLE {table}",
    "add_column": "ALTER TABLE {table} ADD COLUMN c{step} DEFAULT {step}",
    "index": "CREATE INDEX i{step} ON {table}(tag)",
    "user_version": "PRAGMA user_version = {step}",
    "vacuum": "VACUUM",
    "checkpoint": "PRAGMA wal_checkpoint(TRUNCATE)",
}

# Spills uncommitted changes of existing pages, and new pages, to the disk.
UNFINISHED = """PRAGMA cache_size = 1; BEGIN; CREATE TABLE uncommitted(x); {updates}
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
    INSERT INTO uncommitted SELECT zeroblob(3000) FROM n"""

EMPTY = {"schema": "0 rows", "user_version": 0, "integrity": "ok"}  # read() of an empty file

_connection = None


def statement(kind, table, rows, step):
    return STATEMENTS[kind].format(table=table, rows=rows, step=step)


def schema(tables, page_size, journal, step):
    """Returns a script that fills a new database. The order of `tables` decides their root pages."""
    body = "; ".join(statement(kind, table, 5, step) for kind in ("create", "insert") for table in tables)
    return f"PRAGMA page_size = {page_size}; PRAGMA journal_mode = {journal}; BEGIN; {body}; COMMIT"


def connect(path, mode="rwc"):
    global _connection  # pylint: disable=global-statement
    close()
    _connection = sqlite3.connect(f"file:{path}?mode={mode}", uri=True, isolation_level=None, timeout=10)


def close():
    if _connection is not None:
        _connection.close()


def execute(script):
    _connection.executescript(script)


def execute_without_waiting(script):
    execute("PRAGMA busy_timeout = 0")
    try:
        execute(script)
    finally:
        execute("PRAGMA busy_timeout = 10000")


def leave_unfinished():
    execute(UNFINISHED.format(updates="".join(f"UPDATE {table} SET tag = 'uncommitted';" for table in TABLES if table in read())))


def begin_reading():
    """Starts a read transaction, which the next read() uses and ends."""
    execute("PRAGMA shrink_memory; BEGIN; SELECT count(*) FROM sqlite_master")


def end_transaction(command):
    _connection.execute(command)  # executescript() would commit first


def _summary(query):
    """Returns the number of rows, their checksum and the values of the second column."""
    rows = _connection.execute(query).fetchall()
    if not rows:
        return "0 rows"
    return f"{len(rows)} rows {zlib.crc32(repr(rows).encode()):08x} {','.join(sorted({str(row[1]) for row in rows}))}"


def read():
    """Returns a summary of the whole database, read in one transaction with the connection's cached schema."""
    if not _connection.in_transaction:
        _connection.execute("BEGIN")
    try:
        content = {"schema": _summary("SELECT sql, name FROM sqlite_master ORDER BY name")}
        for table in TABLES:
            try:
                content[table] = _summary(f"SELECT * FROM {table} ORDER BY id")
            except sqlite3.OperationalError as error:
                if "no such table" not in str(error):
                    raise
        content["user_version"] = _connection.execute("PRAGMA user_version").fetchone()[0]
        content["integrity"] = _connection.execute("PRAGMA integrity_check(1)").fetchone()[0]
        if "to get page" in content["integrity"] or "to get the page" in content["integrity"]:
            raise sqlite3.OperationalError(content["integrity"])  # the check returns a failed read as a row
        return content
    finally:
        _connection.rollback()


def back_up(method, source, target):
    """Copies a database with VACUUM INTO or with the backup API, which the shell's .backup uses."""
    connect(source, "rw")
    try:
        if method == "VACUUM INTO":
            _connection.execute("VACUUM INTO ?", [target])
        else:
            with contextlib.closing(sqlite3.connect(target, timeout=10)) as copy:
                _connection.backup(copy)
    finally:
        close()


def session(path, script="", mode="rw"):
    """Runs the script on a short-lived connection, and returns read()."""
    connect(path, mode)
    try:
        execute(script)
        return read()
    finally:
        close()
