"""The applications. Each is one subclass of Workload, which has its client and its checks, and is listed in WORKLOADS."""

import collections
import contextlib
import dataclasses
import errno
import fcntl
import functools
import hashlib
import http.client
import http.server
import itertools
import json
import os
import shutil
import sqlite3
import stat
import sys
import tempfile
import threading
import time
import typing
import urllib.parse
import zlib

from users import OTHER_USER, USER

APPLICATION_PORT, PROXY_PORT = 8000, 8080
SIDE_FILES = ("-wal", "-shm", "-journal")


class Violation(Exception):
    """A database breaks an invariant of its application."""


def connect(path, timeout=10, mode="rw"):
    return sqlite3.connect(f"file:{path}?mode={mode}", uri=True, timeout=timeout, isolation_level=None)


def has_code(error, code):
    return getattr(error, "sqlite_errorcode", 0) & 0xFF == code


class Workload:
    """An application that keeps its databases in the folder `name` of the mount.

    An instance is a client, and runs in its own thread of client.py. It writes records to the ledger; the kind "ack" is an
    operation that succeeded, and "wrong" fails the test. The class methods run in the test, or in `client.py read`.
    """

    name = ""
    needs = frozenset()  # features
    users = (USER,)  # each machine has one client for each

    def __init__(self, client, rng):
        self.client = client
        self.random = rng
        self.folder = os.path.join(client.mount, self.name)

    def note(self, kind, **fields):
        self.client.note(workload=self.name, kind=kind, **fields)

    def create(self):
        """Runs once, on the first primary."""
        os.mkdir(self.folder)

    def run(self):
        while not self.client.ending.wait(self.random.choice((0, 0.02, 0.2, 0.4))):
            self.step()

    def step(self):
        raise NotImplementedError

    @classmethod
    def read(cls, db):
        """Returns a value that stands for the content of one database. Raises Violation."""
        raise NotImplementedError

    @classmethod
    def check_tree(cls, _tree):
        """Yields the contradictions between the databases and the ordinary files of a mount or a restore."""
        return []

    @classmethod
    def leftovers(cls, _records):
        """Returns the files, relative to the mount, that an operator must remove after interrupted operations."""
        return []

    @classmethod
    def unfinished_modes(cls, _records):
        """Maps paths to the modes that an operator must set on every member, after interrupted calls of chmod."""
        return {}

    @classmethod
    def judge(cls, _round, _before, _after):
        """Yields the errors of an oracle.Round, given the folder's Tree at its start and after the nodes have converged."""
        return []

    @classmethod
    def judge_restore(cls, _round, before, restored):
        """Yields the errors in a restore of some moment of the round."""
        for path in before.databases.keys() - restored.databases.keys():
            yield f"{path} is missing"


# ---- a bank whose history is a hash chain ----

ACCOUNTS, MONEY = 8, 1000


def next_hash(previous, key, source, target, amount):
    return hashlib.sha256(f"{previous} {key} {source} {target} {amount}".encode()).hexdigest()[:16]


def create_bank(path, journal_mode):
    """Each account has a page of its own, so that a mixture of two transactions changes the total."""
    os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o666))  # SQLite's own mode would keep the other user out
    with contextlib.closing(connect(path, 60)) as db:
        db.execute(f"PRAGMA journal_mode={journal_mode}")
        db.executescript(f"""BEGIN IMMEDIATE;
            CREATE TABLE head(number, hash);
            INSERT INTO head VALUES(0, '');
            CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance, padding);
            WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {ACCOUNTS})
              INSERT INTO accounts SELECT i, {MONEY // ACCOUNTS}, zeroblob(3000) FROM n;
            CREATE TABLE history(number INTEGER PRIMARY KEY, key, source, target, amount, hash);
            CREATE TABLE documents(id INTEGER PRIMARY KEY, content);
            COMMIT""")


def transfer(db, rng, key, schema="main"):
    """Moves money and extends the chain, in the caller's transaction. Returns the number of the new link."""
    number, previous = db.execute(f"SELECT number + 1, hash FROM {schema}.head").fetchall()[0]
    source, target = rng.sample(range(ACCOUNTS), 2)
    amount = rng.randint(1, 50)
    digest = next_hash(previous, key, source, target, amount)
    db.execute(f"UPDATE {schema}.accounts SET balance = balance - ? WHERE id = ?", (amount, source))
    db.execute(f"UPDATE {schema}.accounts SET balance = balance + ? WHERE id = ?", (amount, target))
    db.execute(f"INSERT INTO {schema}.history VALUES(?, ?, ?, ?, ?, ?)", (number, key, source, target, amount, digest))
    db.execute(f"UPDATE {schema}.head SET number = ?, hash = ?", (number, digest))
    return number


def read_head(db):
    """Checks the total and the end of the chain, in the caller's transaction. Returns the last link's number and key."""
    (money,) = db.execute("SELECT sum(balance) FROM accounts").fetchall()[0]
    if money != MONEY:
        raise Violation(f"the accounts hold {money}, not {MONEY}")
    head = db.execute("SELECT number, hash FROM head").fetchall()[0]
    number, digest, key = (db.execute("SELECT number, hash, key FROM history ORDER BY number DESC LIMIT 1").fetchall() or [(0, "", "")])[0]
    if head != (number, digest):
        raise Violation(f"the head is {head}, but the history ends with {(number, digest)}")
    return number, key


def read_last_key(db):
    return (db.execute("SELECT key FROM history ORDER BY number DESC LIMIT 1").fetchall() or [(None,)])[0][0]


def has_key(db, key):
    return bool(db.execute("SELECT 1 FROM history WHERE key = ?", (key,)).fetchall())


class Bank(Workload):
    """Transfers, reads, schema changes and VACUUM, on short- and long-lived connections.

    Records, each with the `database` and the `key` of a transaction:
        maybe    it may take effect from now on
        ack      COMMIT succeeded; with its `number`, the time when it `began`, and whether it was `forwarded`
        absent   the client has learnt that it never takes effect, and `how`
        unseen   a read lacked it although the client had seen it, and `how`
    """

    name = "bank"
    users = (USER, OTHER_USER)
    databases = {"wal.db": ("wal", "normal"), "full.db": ("wal", "full")}  # journal_mode, synchronous

    def __init__(self, client, rng):
        super().__init__(client, rng)
        self.keys = (f"{client.name}-{self.name}-{number}" for number in itertools.count())
        self.connections = {}
        self.seen = {}  # database: (number, key) of the last link that this client saw

    def create(self):
        super().create()
        for database, (journal_mode, _) in self.databases.items():
            create_bank(os.path.join(self.folder, database), journal_mode)

    def run(self):
        super().run()
        for database in list(self.connections):
            self.disconnect(database)

    def open(self, database, timeout):
        db = connect(os.path.join(self.folder, database), timeout)
        try:
            db.execute(f"PRAGMA synchronous={self.databases[database][1]}")
        except sqlite3.Error:
            db.close()
            raise
        return db

    def disconnect(self, database):
        if database in self.connections:
            self.connections.pop(database).close()

    def step(self):
        database = self.random.choice(list(self.databases))
        try:
            if database not in self.connections:
                self.connections[database] = self.open(database, self.random.choice((0, 0.2, 2, 2)))
            action = self.random.choices((self.write, self.look, self.maintain), (70, 27, 3))[0]
            action(database, self.connections[database])
            keep = 0.95
        except Violation as violation:
            self.note("wrong", text=f"{self.name}/{database}: {violation}")
            keep = 0
        except sqlite3.Error:
            keep = 0.5
            try:
                if database in self.connections:
                    self.connections[database].rollback()
            except sqlite3.Error:
                keep = 0
        if self.random.random() >= keep:
            self.disconnect(database)

    def commit(self, db, key, began, numbers):
        """Commits a transaction that has added the links `numbers`, which maps databases to numbers."""
        for database in numbers:
            self.note("maybe", database=database, key=key)
        try:
            db.execute("COMMIT")
        except sqlite3.Error as error:
            if has_code(error, sqlite3.SQLITE_BUSY):
                for database in numbers:
                    self.note("absent", database=database, key=key, how="COMMIT returned SQLITE_BUSY")
            raise
        forwarded = not self.client.is_primary()
        for database, number in numbers.items():
            has_quorum = self.client.holds_responses and self.databases[database][1] == "full"  # decision 0050
            self.note("ack", database=database, key=key, number=number, began=began, forwarded=forwarded, has_quorum=has_quorum)

    def write(self, database, db, key=None, size=None):
        key, began = key or next(self.keys), time.monotonic()
        db.execute("BEGIN IMMEDIATE")
        number = transfer(db, self.random, key)
        db.execute("REPLACE INTO documents VALUES(?, randomblob(?))",
                   (0, size) if size else (number % 20, self.random.choice((10, 100, 1000, 6000))))
        self.commit(db, key, began, {database: number})
        self.seen[database] = number, key

    def commit_once(self, size):
        database = self.random.choice(list(self.databases))
        with contextlib.suppress(sqlite3.Error), contextlib.closing(self.open(database, 30)) as db:
            self.write(database, db, size=size)

    def look(self, database, db):
        db.execute("BEGIN")
        head = read_head(db)
        if self.random.random() < 0.1:
            self.client.ending.wait(0.3)
            if read_head(db) != head:
                raise Violation("the content changed during a read transaction")
        number, key = self.seen.get(database, (0, ""))
        if number and db.execute("SELECT key FROM history WHERE number = ?", (number,)).fetchall() != [(key,)]:
            self.note("unseen", database=database, key=key, how=f"a read on {self.client.node} went back from link {number}")
        db.execute("COMMIT")
        self.seen[database] = head

    def maintain(self, _database, db):
        db.execute(self.random.choice(("VACUUM", "CREATE INDEX IF NOT EXISTS by_amount ON history(amount)",
                                       "DROP INDEX IF EXISTS by_amount", "PRAGMA wal_checkpoint(TRUNCATE)"))).fetchall()

    @classmethod
    def read(cls, db):
        """Replays the history, and returns its keys in order."""
        read_head(db)
        keys, previous, balances = [], "", [MONEY // ACCOUNTS] * ACCOUNTS
        for number, key, source, target, amount, digest in db.execute("SELECT * FROM history ORDER BY number"):
            keys.append(key)
            previous = next_hash(previous, key, source, target, amount)
            if (number, digest) != (len(keys), previous):
                raise Violation(f"the hash chain breaks at link {number}")
            balances[source] -= amount
            balances[target] += amount
        if balances != [balance for (balance,) in db.execute("SELECT balance FROM accounts ORDER BY id")]:
            raise Violation("the balances differ from the sum of the history")
        return keys

    @classmethod
    def judge(cls, round_, before, after):
        for database in cls.databases:
            path = f"{cls.name}/{database}"
            records = [record for record in round_.records(cls) if record.get("database") == database]
            if path not in after.databases:
                yield f"{path} is missing"
                continue
            errors = cls.judge_history(round_, path, records, before.databases[path], after.databases[path])
            yield from (f"{path}: {error}" for error in errors)

    @staticmethod
    def judge_history(round_, path, records, old, keys):
        def of_kind(kind):
            return {record["key"]: record for record in records if record["kind"] == kind}

        if keys[:len(old)] != old:
            yield f"the {len(old)} commits that all nodes had at the last check have changed; there are now {len(keys)}"
            return
        numbers = {key: number for number, key in enumerate(keys, 1)}
        if len(numbers) != len(keys):
            yield "a transaction took effect twice"
        attempted, acked = of_kind("maybe"), of_kind("ack")
        yield from (f"{key} is present, but never reached COMMIT" for key in keys[len(old):] if key not in attempted)
        yield from (f"{key} is present, although {record['how']}" for key, record in of_kind("absent").items() if key in numbers)
        yield from (f"{key} was acknowledged as link {record['number']}, and is link {numbers[key]}"
                    for key, record in acked.items() if numbers.get(key, record["number"]) != record["number"])
        yield from (f"{record['how']}, and lacked the acknowledged {key}"
                    for key, record in of_kind("unseen").items() if key in acked and round_.must_survive(acked[key]))
        yield from round_.judge_lost(path, [record for key, record in acked.items() if key not in numbers])
        for tree in round_.durable_restores:
            restored = tree.databases.get(path, [])
            if keys[:len(restored)] != restored:
                yield f"the cluster lacks {len(set(restored) - set(keys))} commits that the backup had before the failover"

    @classmethod
    def judge_restore(cls, round_, before, restored):
        yield from super().judge_restore(round_, before, restored)
        for path, keys in restored.databases.items():
            if keys[:len(before.databases[path])] != before.databases[path]:
                yield f"{path} lacks commits that the backup had at the last check"


class Rollback(Bank):
    """The bank with a rollback journal."""

    name = "rollback"
    users = (USER,)
    databases = {"delete.db": ("delete", "full")}


class Large(Bank):
    """Commits only when a fault asks for it."""

    name = "large"
    users = ()
    databases = {"large.db": ("wal", "normal")}


class Outcomes(Bank):
    """After a COMMIT with an unknown outcome, looks for the transaction as the guide to high availability says."""

    name = "outcomes"
    needs = frozenset({"waiting_commits"})
    users = (OTHER_USER,)
    databases = {"orders.db": ("wal", "full")}
    unknown = None  # the key of that transaction

    def write(self, database, db, key=None, size=None):
        if self.unknown:
            db.execute("BEGIN IMMEDIATE")
            is_present = has_key(db, self.unknown)
            if not self.client.forwards:
                db.execute("REPLACE INTO documents VALUES(0, randomblob(10))")
            db.execute("COMMIT")
            if not is_present:
                self.note("absent", database=database, key=self.unknown, how=f"a check on {self.client.node} did not find it")
            self.unknown = None
        super().write(database, db, key, size)

    def commit(self, db, key, began, numbers):
        self.unknown = key
        super().commit(db, key, began, numbers)
        self.unknown = None


class Attached(Bank):
    """Transactions over two databases. SQLite makes them atomic only while both have a rollback journal."""

    name = "attached"
    users = (OTHER_USER,)
    databases = {"left.db": ("delete", "full"), "right.db": ("delete", "full")}

    def step(self):
        if not self.client.is_primary():
            return
        with contextlib.suppress(sqlite3.Error), contextlib.closing(self.open("left.db", 2)) as db:
            key, began = next(self.keys), time.monotonic()
            db.execute("ATTACH ? AS other", (f"file:{self.folder}/right.db?mode=rw",))
            db.execute("BEGIN IMMEDIATE")
            if not self.client.is_primary():  # BEGIN has waited for a handoff, and a forwarded transaction is not atomic (decision 0023)
                return
            if all(db.execute(f"PRAGMA {schema}.journal_mode").fetchall() == [("delete",)] for schema in ("main", "other")):
                numbers = {"left.db": transfer(db, self.random, key), "right.db": transfer(db, self.random, key, "other")}
                db.execute("REPLACE INTO other.documents VALUES(0, randomblob(?))", (self.random.choice((100, 250_000)),))
                self.commit(db, key, began, numbers)

    @classmethod
    def judge(cls, round_, before, after):
        yield from super().judge(round_, before, after)
        left, right = (set(after.databases.get(path, [])) - set(before.databases[path]) for path in sorted(before.databases))
        # A failover may split a transaction (decision 0025). If it was acknowledged by a quorum, that counts as a lost commit.
        if left != right and not round_.may_have_failed_over:
            yield f"only one of two attached databases has the transactions {sorted(left ^ right)[:5]}"


class Web(Bank):
    """A web application on each machine, and an HTTP client that uses the proxies of all machines.

    With --sync-wait response, a further record with the `key` of a transaction:
        shown  a response has reflected it, and `how`
    """

    name = "web"
    needs = frozenset({"proxy"})
    users = (USER,)
    databases = {"web.db": ("wal", "normal")}
    written = None  # the key and the Sluice-Position of the last successful POST

    def run(self):
        """Requests that are in progress end with the process. The edge replica has no application, and so forwards them all."""
        workload = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def handle(self):
                with contextlib.suppress(OSError):
                    super().handle()

            def serve(self):
                workload.serve(self)

            do_GET = do_HEAD = do_POST = serve

        if not self.client.is_edge:
            server = http.server.ThreadingHTTPServer(("127.0.0.1", APPLICATION_PORT), Handler)
            threading.Thread(target=server.serve_forever, daemon=True).start()
        threading.Thread(target=super().run, daemon=True).start()

    def stand_by(self):
        """Accepts connections until stdin is closed. A primary whose application stays down would hand over its role."""
        server = http.server.ThreadingHTTPServer(("127.0.0.1", APPLICATION_PORT), http.server.BaseHTTPRequestHandler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sys.stdin.read()

    def serve(self, request):
        _, nonce, key = request.path.split("/")
        status, body = 200, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"  # a file that a user has uploaded
        try:
            if request.command != "HEAD":
                with contextlib.closing(self.open("web.db", 2)) as db:
                    if request.command == "POST":
                        self.write("web.db", db, key)
                    body = json.dumps({"found": request.command == "POST" or has_key(db, key), "last": read_last_key(db)}).encode()
        except sqlite3.Error:
            status = 500
        request.wfile.write(f"HTTP/1.1 {status} Done\r\nNonce: {nonce}\r\nContent-Length: {len(body)}\r\n\r\n".encode())
        if request.command == "HEAD":  # some servers send a body even then
            time.sleep(0.05)
        request.wfile.write(body)

    def step(self):
        method = self.random.choice(("POST", "POST", "GET", "GET", "HEAD")) if self.written else "POST"
        nonce = next(self.keys)
        key, position = (nonce, None) if method == "POST" else self.written
        host = self.random.choice(self.client.hosts)
        try:
            with contextlib.closing(http.client.HTTPConnection(host, PROXY_PORT, timeout=4)) as connection:
                connection.request(method, f"/{nonce}/{key}", headers={"Sluice-Position": position} if position else {})
                response = connection.getresponse()
                body = response.read()
        except (OSError, http.client.HTTPException):
            return
        if response.status == 503 and method == "POST":
            self.note("absent", database="web.db", key=key, how="the proxy answered 503")
        elif response.status != 200:
            return
        elif response.headers["Nonce"] != nonce:
            self.note("wrong", text=f"the proxy at {host} answered the request {nonce} with the response to another request")
        elif method != "HEAD":
            self.check_answer(key, json.loads(body), f"a {method} through the proxy at {host} with the position {position}")
            if method == "POST":
                self.written = key, response.headers["Sluice-Position"]

    def check_answer(self, key, answer, how):
        if not answer["found"]:
            self.note("unseen", database="web.db", key=key, how=how)
        if self.client.holds_responses:
            for shown in {answer["last"], key if answer["found"] else None} - {None}:
                self.note("shown", database="web.db", key=shown, how=how)

    @classmethod
    def judge(cls, round_, before, after):
        yield from super().judge(round_, before, after)
        if round_.has_lost_all_disks:
            return
        kept = set(after.databases.get(f"{cls.name}/web.db", []))
        shown = {record["key"]: record for record in round_.records(cls) if record["kind"] == "shown"}
        yield from (f"{record['how']} showed {key}, which is lost" for key, record in shown.items() if key not in kept)
        yield from (f"{record['how']} lacked {record['key']}, which an earlier response had shown"
                    for record in round_.records(cls) if record["kind"] == "unseen" and record["key"] in shown)


def digest_of(content):
    return hashlib.sha256(content).hexdigest()[:16]


class Uploads(Bank):
    """Writes a file under a temporary name, closes and renames it, and then commits a row that refers to it (I18).

    The key of the transaction is the name of the file, and ends with its digest. A further record, with the `key`:
        dangling  a read found the row without the correct file, and `how`; `via` names the edge replica's upstream node
    """

    name = "uploads"
    databases = {"index.db": ("wal", "normal")}
    # The header of a database with three pages of 1,024 bytes. No upload has that size (decision 0049).
    HEADER = b"SQLite format 3\0\4\0\1\1\0\x40\x20\x20\0\0\0\1\0\0\0\3".ljust(92, b"\0") + b"\0\0\0\1\0\0\0\0"

    def write(self, database, db, key=None, size=None):
        content = self.random.randbytes(self.random.choice((0, 100, 100, 2048, 4096, 5000, 40_000)))
        if self.random.random() < 0.3:  # a database that is cut short, or has bytes after its last page
            content = self.HEADER + content[len(self.HEADER):]
        key = f"{next(self.keys)}.{digest_of(content)}"
        path = os.path.join(self.folder, key)
        try:
            with open(path + ".tmp", "wb") as file:
                file.write(content)
                if self.client.may_lose_closed_files:
                    file.flush()
                    os.fsync(file.fileno())
            os.rename(path + ".tmp", path)
        except OSError:
            return
        began = time.monotonic()
        db.execute("BEGIN IMMEDIATE")
        # An asynchronous failover before the transaction can discard the file, like an earlier commit.
        if not os.path.exists(path):
            db.execute("ROLLBACK")
            return
        number = transfer(db, self.random, key)
        self.commit(db, key, began, {database: number})
        self.seen[database] = number, key

    def step(self):
        super().step()
        with contextlib.suppress(sqlite3.Error, OSError):
            for db in self.connections.values():
                for (key,) in db.execute("SELECT key FROM history ORDER BY number DESC LIMIT 5").fetchall():
                    self.look_at_file(key)

    def look_at_file(self, key):
        try:
            with open(os.path.join(self.folder, key), "rb") as file:
                error = self.file_error(key, digest_of(file.read()))
        except FileNotFoundError:
            os.stat(self.folder)  # fails if the node has stopped
            error = self.file_error(key, None)
        if error:
            self.note("dangling", key=key, via=["node0"] if self.client.is_edge else [],
                      how=f"at {time.strftime('%H:%M:%S', time.gmtime())} on {self.client.node}, {error}")

    @staticmethod
    def file_error(key, digest):
        if digest is None:
            return f"the row {key} has no file"
        return None if key.endswith(digest) else f"the file of the row {key} has the digest {digest}"

    @classmethod
    def check_tree(cls, tree):
        keys = tree.databases.get(f"{cls.name}/index.db", [])
        return filter(None, (cls.file_error(key, tree.files.get(f"{cls.name}/{key}")) for key in keys))

    @classmethod
    def judge(cls, round_, before, after):
        """If a failover discards a row, its file may disappear first. A replica with a full disk may lack a file that it reports,
        and so may the replicas that follow it (I18)."""
        yield from super().judge(round_, before, after)
        kept = set(after.databases.get(f"{cls.name}/index.db", []))
        for record in round_.records(cls):
            if record["kind"] != "dangling" or record["key"] not in kept:
                continue
            if not any(round_.has_lacked_space(node, f"{cls.name}/{record['key']}") for node in (record["node"], *record["via"])):
                yield record["how"]


class Indexes(Bank):
    """Overwrites a number in a large file that stays open, and then commits a row that names the file and the number (I18).

    Each client has its own files. It leaves a file after an error.
    """

    name = "indexes"
    databases = {"rows.db": ("wal", "normal")}
    PADDING = b"x" * 300_000  # a replica overwrites so large a file in place
    MOST_NUMBERS = 100

    def __init__(self, client, rng):
        super().__init__(client, rng)
        self.index, self.index_name, self.number = None, None, 0

    def run(self):
        super().run()
        self.close_index()

    def close_index(self):
        index, self.index = self.index, None
        with contextlib.suppress(OSError):
            if index is not None:
                index.close()

    def write(self, database, db, key=None, size=None):
        began = time.monotonic()
        try:
            if self.index is None or self.number == self.MOST_NUMBERS:
                self.close_index()
                self.index_name, self.number = next(self.keys), 0
                self.index = open(os.path.join(self.folder, self.index_name), "xb", buffering=0)  # pylint: disable=consider-using-with
                self.index.write(self.PADDING + b"000")
            self.number += 1
            db.execute("BEGIN IMMEDIATE")  # first, so that a failover that discards the write also ends the transaction
            os.pwrite(self.index.fileno(), b"%03d" % self.number, len(self.PADDING))
        except OSError:
            self.close_index()
            db.rollback()
            return
        key = f"{self.index_name}.{self.number}"
        number = transfer(db, self.random, key)
        self.commit(db, key, began, {database: number})
        self.seen[database] = number, key

    @classmethod
    @functools.cache
    def numbers_by_digest(cls):
        return {digest_of(cls.PADDING + b"%03d" % number): number for number in range(cls.MOST_NUMBERS + 1)}

    @classmethod
    def check_tree(cls, tree):
        for key in tree.databases.get(f"{cls.name}/rows.db", []):
            name, _, number = key.rpartition(".")
            found = cls.numbers_by_digest().get(tree.files.get(f"{cls.name}/{name}"))
            if found is None or found < int(number):
                yield f"{cls.name}/{name} has the number {found}, but a row has {number}"


class Appends(Workload):
    """Appends numbered records to a log that stays open through the faults, and sometimes syncs, closes or renames it.

    Each client has its own logs. It leaves a log after an error of a write, an open or a rename. Records, each with the `log`:
        ack    an fsync or a close succeeded after `count` records
        stale  an open found another size than the client had closed, and `how`
    """

    name = "appends"
    RECORD_BYTES = 512  # a record lies within one page, so the kernel sends it in one request
    MOST_RECORDS = 200

    def __init__(self, client, rng):
        super().__init__(client, rng)
        self.logs = (f"{client.name}-{number}" for number in itertools.count())
        self.log = self.path = self.descriptor = None
        self.count = 0

    @classmethod
    def record(cls, log, number):
        return f"{log} {number}\n".encode().rjust(cls.RECORD_BYTES)

    def run(self):
        super().run()
        self.close()

    def step(self):
        try:
            if self.descriptor is None:
                self.log, self.count = next(self.logs), 0
                self.path = os.path.join(self.folder, self.log)
                self.descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_EXCL, 0o644)
            os.write(self.descriptor, self.record(self.log, self.count))
            self.count += 1
            self.random.choices((lambda: None, self.sync, self.close_duplicate, self.reopen, self.rename), (80, 5, 8, 4, 3))[0]()
        except OSError:
            self.close(is_whole=False)
        if self.count == self.MOST_RECORDS:
            self.close()

    def confirm(self, call, descriptor, is_durable=False):
        try:
            call(descriptor)
        except OSError:
            return False
        if is_durable or not self.client.may_lose_closed_files:
            self.note("ack", log=self.log, count=self.count)
        return True

    def sync(self):
        self.confirm(os.fsync, self.descriptor, is_durable=True)

    def close_duplicate(self):
        """The first result is lost, as that of a child process would be."""
        with contextlib.suppress(OSError):
            os.close(os.dup(self.descriptor))
        self.confirm(os.close, os.dup(self.descriptor))

    def close(self, is_whole=True):
        descriptor, self.descriptor = self.descriptor, None
        if descriptor is not None and is_whole:
            return self.confirm(os.close, descriptor)
        if descriptor is not None:
            with contextlib.suppress(OSError):
                os.close(descriptor)
        return False

    def reopen(self):
        if not self.close():
            return
        self.descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND)
        size = os.fstat(self.descriptor).st_size
        if size != self.count * self.RECORD_BYTES:
            self.note("stale", log=self.log, how=f"{self.client.node} reopened it with {size} bytes after {self.count} records")
            self.close(is_whole=False)

    def rename(self):
        target = os.path.join(self.folder, f"{self.log}@{self.count}")
        os.rename(self.path, target)
        self.path = target

    @classmethod
    def count_records(cls, log, digest):
        """Returns None unless the digest is that of the log's first records."""
        content = b""
        for count in range(cls.MOST_RECORDS + 1):
            if digest_of(content) == digest:
                return count
            content += cls.record(log, count)
        return None

    @classmethod
    def count_records_before_zeros(cls, log, digest):
        """Like count_records(), for a log whose last records a power failure has turned into NUL bytes."""
        for length in range(1, cls.MOST_RECORDS + 1):
            records = b"".join(cls.record(log, number) for number in range(length))
            for count in range(length):
                if digest_of(records[:count * cls.RECORD_BYTES].ljust(len(records), b"\0")) == digest:
                    return count
        return None

    @classmethod
    def judge(cls, round_, before, after):
        yield from (f"{path} has changed since the last check" for path, digest in before.files.items() if after.files.get(path) != digest)
        counts = collections.defaultdict(int)
        for path in after.files.keys() - before.files.keys():
            log = os.path.basename(path).partition("@")[0]
            count = cls.count_records(log, after.files[path])
            if count is None and round_.may_lose_power:
                round_.meet_limit("A file that was being appended to can have NUL bytes at its end")
                count = cls.count_records_before_zeros(log, after.files[path])
            elif count is None:
                yield f"{path} has a wrong, missing or doubled record"
            counts[log] = max(counts[log], count or 0)
        for record in round_.records(cls):
            if record["kind"] == "ack" and counts[record["log"]] < record["count"] and round_.must_survive(record):
                yield f"{cls.name}/{record['log']} has {counts[record['log']]} records, but {record['node']} acknowledged {record['count']}"
            if record["kind"] == "stale" and not round_.may_lose_commits() and not round_.may_lose_power:
                yield f"{cls.name}/{record['log']}: {record['how']}"


class Counter(Workload):
    """Increments a number in an ordinary file under flock. The record "ack" has the `number` that an fsync has confirmed,
    and the time at which its step `began`. Locks do not cross nodes, so a former primary's fsync can return after its successor's."""

    name = "counter"
    needs = frozenset({"forward"})

    def create(self):
        super().create()
        with open(os.path.join(self.folder, "number"), "wb", buffering=0) as file:
            file.write(b"%08d" % 0)
            os.fsync(file.fileno())

    def step(self):
        began = time.monotonic()
        with contextlib.suppress(OSError, ValueError), open(os.path.join(self.folder, "number"), "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)  # a blocked client could not end during a partition
            number = int(file.read()) + 1
            time.sleep(self.random.choice((0, 0, 0.05)))
            os.pwrite(file.fileno(), b"%08d" % number, 0)
            os.fsync(file.fileno())
            self.note("ack", number=number, began=began)

    @classmethod
    def judge(cls, round_, _before, after):
        confirmed = {}  # number: time
        for record in round_.records(cls):
            reached = max((number for number, at in confirmed.items() if at < record["began"] or number == record["number"]), default=0)
            if record["number"] <= reached:
                yield f"{record['node']} has counted to {record['number']} after another client had reached {reached}"
            if round_.must_survive(record):
                confirmed[record["number"]] = record["at"]
        highest = max(confirmed, default=0)
        if highest and not any(after.files.get("counter/number") == digest_of(b"%08d" % number) for number in range(highest, highest + 10_000)):
            yield f"counter/number is below {highest}"


class Imports(Workload):
    """An administrator who slowly uploads a database through the API, so that requests last across role changes."""

    name = "imports"
    read = Bank.read

    def step(self):
        if not self.client.is_primary():
            return
        with tempfile.NamedTemporaryFile() as file:
            create_bank(file.name, "delete")
            with contextlib.closing(connect(file.name)) as db:
                transfer(db, self.random, self.client.name)
            content = file.read()

        def slowly():
            yield content[:-100]
            self.client.ending.wait(self.random.choice((0, 1, 3)))
            yield content[-100:]

        tls = self.client.tls
        connection = (http.client.HTTPSConnection(*self.client.api, timeout=20, context=tls) if tls else
                      http.client.HTTPConnection(*self.client.api, timeout=20))
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
            connection.request("POST", f"/v1/databases/{urllib.parse.quote('imports/app.db', safe='')}/import?replace=1", slowly(),
                               {"Content-Length": str(len(content))})
            if connection.getresponse().status == 200:
                self.note("ack")

    def create(self):
        super().create()
        create_bank(os.path.join(self.folder, "app.db"), "wal")

    @classmethod
    def judge(cls, round_, before, after):
        return cls.judge_restore(round_, before, after)


# ---- databases and directories that come and go ----

DIRECTORY = "directory"
LASTING = "lasting"  # begins the identity of a database that no client deletes


class Entry(typing.NamedTuple):
    content: object  # DIRECTORY, a database's [identity, version], or [] if its creation has not finished
    mode: int


@dataclasses.dataclass
class Change:
    """An operation in an area. Paths are relative to the area."""

    operation: str
    after: dict  # the next state
    perform: typing.Callable
    creates: str = None
    removes: str = None  # the path whose database is deleted or replaced
    chmod: tuple = None  # (path, mode)
    renames: tuple = None  # (old path, new path)


def identity_of(content):
    return content[0] if content and content != DIRECTORY else None


def without(state, path):
    return {other: entry for other, entry in state.items() if other != path}


def application_id(identity):
    """Stands for the identity in the file's header, where it can be read without SQLite."""
    return zlib.crc32(identity.encode()) >> 1


def renamed(path, old, new):
    """Returns what `path` becomes when the file or directory `old` is renamed to `new`."""
    return new + path[len(old):] if (path + "/").startswith(old + "/") else path


class NameHistory:
    """The names that the clients have tried to give each database in a round. Paths are relative to the mount."""

    def __init__(self, before, records=()):
        self.names = collections.defaultdict(list)  # identity: paths, oldest first
        # Also the paths that a database gets if a failover undoes its rename, and a later rename moves its former path.
        self.possible_names = collections.defaultdict(list)
        self.removed = set()  # identities that a client has tried to delete or replace
        self.forwarding_areas = set()
        self._paths = {}  # area: the (identity, path) pairs of its last state
        for area, state in Names.areas(before).items():
            self._add_state(area, state)
        for record in records:
            self.add(record)

    def _add_state(self, area, state):
        pairs = {(identity_of(content), f"{Names.name}/{area}/{path}") for path, (content, _) in state.items() if identity_of(content)}
        for identity, path in sorted(pairs - self._paths.get(area, set())):
            self.names[identity].append(path)
            self.possible_names[identity].append(path)
        self._paths[area] = pairs

    def _add_rename(self, area, old, new):
        old, new = (f"{Names.name}/{area}/{path}" for path in (old, new))
        for paths in self.possible_names.values():
            paths += sorted({renamed(path, old, new) for path in paths if renamed(path, old, new) != path})

    def add(self, record):
        if record["kind"] == "maybe":
            if record["renames"]:
                self._add_rename(record["area"], *record["renames"])
            self._add_state(record["area"], record["state"])
            self.removed.add(record["removes"])
            if record["forwarded"]:
                self.forwarding_areas.add(record["area"])

    def protected(self, round_, before, with_new):
        """Returns the identities that must have a name until a client removes them. `with_new` adds those of this round."""
        identities = set(map(identity_of, before.databases.values()))
        if with_new:
            identities |= {ack["created"] for ack in round_.acks(Names) if round_.must_survive(ack)}

        def is_exempt(area):
            # Databases that exchange their names cannot both arrive first (decision 0024). After a loss, a replica's client
            # may still see the old names, and replace a database that it takes for renamed.
            return area.endswith(".mixed") or (area.endswith(".rotating") and area in self.forwarding_areas and round_.may_lose_commits())
        return {identity for identity in identities - {None} if not is_exempt(self.names[identity][0].split("/")[1])}

    def missing_from(self, tree, identities):
        """Yields an error for each of these databases that the tree lacks, unless a client has tried to remove it."""
        for identity in sorted(identities - self.removed - set(map(identity_of, tree.databases.values()))):
            yield f"the database {identity} has none of its names; the last ones were {self.names[identity][-3:]}"


class NameWatcher:
    """Follows renamed databases on one node. On the primary it opens no SQLite connection, which would hinder the renames.

    Records, each with the `identity` of a database:
        followed  the node has it under a later name than before
        missing   the node had it, and then had it under none of its `names`
    """

    def __init__(self, workload):
        self.workload = workload
        self.client = workload.client
        self.history = NameHistory(self.client.tree.folder(Names.name))
        self.seen_at = {}  # identity: an index into its names

    def run(self):
        self.read_ledger(self.client.earlier_records)
        for number in itertools.count():
            if self.client.ending.wait(0.05):
                return
            self.read_ledger(self.client.new_records())
            for identity in self.history.names.keys() - self.history.removed:
                # Under its last name, a database moves only if a failover undoes a rename.
                if self.seen_at.get(identity) != len(self.history.names[identity]) - 1 or number % 10 == 0:
                    with contextlib.suppress(OSError, sqlite3.Error):  # for example a failed mount or a fenced file
                        self.follow(identity)

    def read_ledger(self, records):
        for record in records:
            if record["workload"] == Names.name:
                self.history.add(record)

    def is_at(self, identity, path):
        """Raises OSError or sqlite3.Error if it cannot tell."""
        full = os.path.join(self.client.mount, path)
        has_wal = os.path.exists(full + "-wal")
        try:
            with open(full, "rb", buffering=0) as file:
                if file.read(72)[68:] == application_id(identity).to_bytes(4, "big"):
                    return True
        except FileNotFoundError:
            return False
        # A replica replaces a database through its WAL, so the file may still have the header of the previous one.
        if not self.client.is_primary():
            with contextlib.closing(connect(full, 1, "ro")) as db:
                return db.execute("PRAGMA application_id").fetchall() == [(application_id(identity),)]
        if has_wal:
            raise OSError(errno.EBUSY, "the header may be in the WAL")
        return False

    def has_arrived(self, path):
        """False while a replica has only the ordinary file with which a copy begins (decision 0049). That file follows no rename."""
        if self.client.is_primary():
            return True
        with open(os.path.join(self.client.mount, path + "-pos"), encoding="ascii") as file:
            return file.read().strip().partition("/")[2] not in ("0000000000000000", "8000000000000000")

    def has_possible_name(self, identity):
        """Searches in the order of the renames. A walk of the directories would miss a database that moves during the walk."""
        paths, searched = self.history.possible_names[identity], 0
        while searched < len(paths):
            if any(self.is_at(identity, path) for path in paths[searched:]):
                return True
            searched = len(paths)
            self.read_ledger(self.client.new_records())  # can extend `paths`
        return False

    def follow(self, identity):
        """A name appears before the previous one disappears (I17), so a search in the same direction cannot miss the database.

        The search goes forwards for renames, and then backwards for renames that a failover undoes.
        """
        names, previous = list(self.history.names[identity]), self.seen_at.get(identity)
        backwards = [] if previous is None else reversed(range(len(names)))
        for index in itertools.chain(range(previous or 0, len(names)), backwards):
            if self.is_at(identity, names[index]):
                if previous is None and not self.has_arrived(names[index]):
                    return
                if previous is not None and index > previous:
                    self.workload.note("followed", identity=identity)
                self.seen_at[identity] = index
                return
        if previous is None or self.has_possible_name(identity):
            return
        os.stat(self.workload.folder)  # fails if the node has stopped
        if len(names) > 1 and names == self.history.names[identity] and identity not in self.history.removed:
            self.workload.note("missing", identity=identity, names=names[previous:])
            del self.seen_at[identity]


class Names(Workload):
    """Creates, writes, copies, renames and deletes databases and directories, and changes their modes.

    The client of USER on each member works in three areas, which are directories that no other client changes:
        moving    each database has file names of its own, and one database is never deleted
        rotating  current.db becomes old1.db and then old2.db, or new.db replaces it
        mixed     all databases share three file names, so they also replace each other and exchange their names
    A connection that has written often stays open, so that later operations meet a database in use, with commits in its WAL.
    The client of OTHER_USER is a NameWatcher.

    The state of an area maps the paths in it to Entries. Records, each with the `area`:
        maybe    the area may have the new `state` from now on; with the Change's `creates`, `chmod` and `renames`, the
                 identity that it `removes`, and whether it is `forwarded`
        ack      it has that state; with the `operation`, the identity that it has `created`, and the path that it has
                 `vacated` if it has renamed the database that is never deleted
        failed   the operation had no effect
    If the outcome is unknown, the client leaves the area alone for the rest of the round. It then has one of two states.
    """

    name = "names"
    users = (USER, OTHER_USER)
    NO_EFFECT = (errno.EROFS, errno.EBUSY, errno.ENOENT, errno.ENOTEMPTY)

    def __init__(self, client, rng):
        super().__init__(client, rng)
        self.identities = (f"{client.name}-{number}" for number in itertools.count())
        self.states = {}  # area: state
        self.connections = {}  # path: the connection that wrote there last

    def create(self):
        super().create()
        for number in range(len(self.client.hosts)):
            for kind, file in (("moving", f"{LASTING}-{number}.a.db"), ("rotating", "current.db"), ("mixed", "a.db")):
                root = os.path.join(self.folder, f"node{number}.{kind}")
                os.mkdir(root)
                self.create_tenant(os.path.join(root, file), [f"{LASTING}-{number}" if kind == "moving" else next(self.identities), 0])

    @classmethod
    def areas(cls, tree):
        states = {path.split("/")[1]: {} for path in tree.directories if path.count("/") == 1}
        for path, content in [*((path, DIRECTORY) for path in tree.directories), *tree.databases.items()]:
            if path.count("/") > 1:
                _, area, rest = path.split("/", 2)
                states.setdefault(area, {})[rest] = Entry(content, tree.permissions[path][2])
        return states

    @classmethod
    def replay(cls, records, states):
        """Returns the states that each area can have after these records. The last acknowledged state comes first."""
        possible = {area: [state] for area, state in states.items()}
        for record in records:
            if record["kind"] == "maybe":
                possible[record["area"]].append({path: Entry(*entry) for path, entry in record["state"].items()})
            elif record["kind"] in ("ack", "failed"):
                del possible[record["area"]][0 if record["kind"] == "ack" else 1]
        return possible

    def run(self):
        if os.getuid() == OTHER_USER:
            NameWatcher(self).run()
        elif not self.client.is_edge:
            records = [record for record in self.client.earlier_records if record["workload"] == self.name]
            possible = self.replay(records, self.areas(self.client.tree.folder(self.name)))
            self.states = {area: states[0] for area, states in possible.items()
                           if len(states) == 1 and area.startswith(self.client.node + ".")}
            super().run()
            for db in self.connections.values():
                db.close()

    def step(self):
        """Sometimes makes several changes at once, so that they are in flight together."""
        area = self.random.choice(sorted(self.states)) if self.states else None
        for _ in range(self.random.choice((1, 1, 3))):
            if area in self.states and (self.client.forwards or self.client.is_primary()):
                self.change(area)
        if self.connections and self.random.random() < 0.2:
            self.connections.pop(self.random.choice(sorted(self.connections))).close()

    def change(self, area):
        root, state = os.path.join(self.folder, area), self.states[area]
        change = self.choose_rotation(root, state) if area.endswith(".rotating") else self.choose(root, state, area.endswith(".mixed"))
        if change is None or not self.is_as_expected(root, state, change.after):
            return
        self.note("maybe", area=area, state=change.after, creates=change.creates, chmod=change.chmod, renames=change.renames,
                  removes=identity_of(state[change.removes].content) if change.removes in state else None,
                  forwarded=not self.client.is_primary())
        try:
            change.perform()
        except (OSError, sqlite3.Error) as error:
            if not change.creates and (has_code(error, sqlite3.SQLITE_BUSY) or getattr(error, "errno", None) in self.NO_EFFECT):
                self.note("failed", area=area, error=str(error))
            else:
                print(f"{self.client.name} leaves {area} after: {change.operation}: {error}", flush=True)
                del self.states[area]
            return
        self.states[area] = change.after
        self.note("ack", area=area, operation=change.operation, created=change.creates and change.after[change.creates].content[0],
                  vacated=next((f"{self.name}/{area}/{path}" for path in state.keys() - change.after.keys() if LASTING in path), None))

    def is_as_expected(self, root, state, after):
        """Looks at the files that the operation changes. This node may lag, or a failover may have undone earlier operations."""
        try:
            for path in state.keys() | after.keys():
                full = os.path.join(root, path)
                if state.get(path) == after.get(path):
                    continue
                if os.path.lexists(full) != (path in state):
                    return False
                if path in state and state[path].content != DIRECTORY:
                    with contextlib.closing(connect(full, 1)) as db:
                        if self.read(db) != state[path].content:
                            return False
        except (OSError, sqlite3.Error):
            return False
        return True

    def choose(self, root, state, shares_names):
        """Returns a Change, or None."""
        def place_for(identity):
            file = self.random.choice("abc") + ".db"
            return os.path.join(self.random.choice(["", *directories]), file if shares_names else f"{identity}.{file}")

        directories = sorted(path for path in state if state[path].content == DIRECTORY)
        databases = sorted(state.keys() - directories)
        directory, other_directory = self.random.sample(("x", "y", "z"), 2)
        source = self.random.choice(databases) if databases else None
        identity = source and identity_of(state[source].content)
        kind = self.random.choices(("create", "write", "rename", "delete", "directory", "chmod"), (3, 2, 4, 1, 3, 1))[0]
        if kind == "create" and len(databases) < 2:
            new = next(self.identities)
            return self.creation(root, state, place_for(new), new)
        if kind == "write" and identity:
            return self.commit(root, state, source)
        if kind == "rename" and identity and (target := place_for(identity)) != source:
            return self.renaming(root, state, source, target)
        if kind == "delete" and len(databases) > 1 and not (identity or "").startswith(LASTING):
            return Change("unlink", without(state, source), lambda: os.unlink(os.path.join(root, source)), removes=source)
        if kind == "directory" and directory not in state and len(directories) < 2 and identity:
            return Change("mkdir", {**state, directory: Entry(DIRECTORY, 0o755)},
                          lambda: os.mkdir(os.path.join(root, directory), 0o755))
        if kind == "directory" and directory in state:
            if not any(path.startswith(directory + "/") for path in state):
                return Change("rmdir", without(state, directory), lambda: os.rmdir(os.path.join(root, directory)))
            if other_directory not in state:
                for path in [path for path in self.connections if path.startswith(os.path.join(root, directory, ""))]:
                    self.connections.pop(path).close()  # the mount would refuse the rename
                return self.renaming(root, state, directory, other_directory)
        if kind == "chmod" and identity and self.client.is_primary():
            path = self.random.choice(sorted(state))
            mode = state[path].mode ^ self.random.choice((0o020, 0o002))
            return Change("chmod", {**state, path: state[path]._replace(mode=mode)},
                          lambda: os.chmod(os.path.join(root, path), mode), chmod=(path, mode))
        return None

    def choose_rotation(self, root, state):
        if "new.db" in state:
            return self.renaming(root, state, "new.db", "current.db")
        if "current.db" not in state:
            return self.creation(root, state, "current.db", next(self.identities))
        kind = self.random.choice(("write", "replace", "rotate", "rotate", "rotate"))
        if kind == "write":
            return self.commit(root, state, "current.db") if state["current.db"].content else None
        if kind == "replace":
            return self.creation(root, state, "new.db", next(self.identities))
        return self.renaming(root, state, *(("old1.db", "old2.db") if "old1.db" in state else ("current.db", "old1.db")))

    def creation(self, root, state, path, identity):
        if path in state:
            return None
        full, content = os.path.join(root, path), [identity, 0]
        if self.client.is_primary() and self.random.random() < 0.3:
            return Change("copy", {**state, path: Entry(content, 0o666)}, lambda: self.copy_tenant(full, content), creates=path)
        return Change("create", {**state, path: Entry(content, 0o644)}, lambda: self.create_tenant(full, content), creates=path)

    def commit(self, root, state, path):
        (identity, version), mode = state[path]
        return Change("write", {**state, path: Entry([identity, version + 1], mode)}, lambda: self.write_tenant(os.path.join(root, path)))

    @staticmethod
    def renaming(root, state, old, new):
        after = {renamed(path, old, new): entry for path, entry in without(state, new).items()}
        operation = "rename directory" if state[old].content == DIRECTORY else "replace" if new in state else "rename"
        return Change(operation, after, lambda: os.rename(os.path.join(root, old), os.path.join(root, new)), removes=new,
                      renames=(old, new))

    def create_tenant(self, path, content):
        with contextlib.closing(connect(path, 2, "rwc")) as db:
            if self.random.random() < 0.5:
                db.execute("PRAGMA journal_mode=wal")
            db.execute("BEGIN IMMEDIATE")
            db.execute(f"PRAGMA application_id={application_id(content[0])}")
            db.execute("CREATE TABLE tenant(identity, version, content)")
            size = 300_000 if content[0].startswith(LASTING) else self.random.choice((100, 30_000, 300_000))
            db.execute("INSERT INTO tenant VALUES(?, ?, randomblob(?))", (*content, size))
            db.execute("COMMIT")

    def copy_tenant(self, path, content):
        with tempfile.NamedTemporaryFile() as template:
            self.create_tenant(template.name, content)
            shutil.copyfile(template.name, path)
        # A copy does not wait for the quorum, but the next commit does. And if the node has become a replica meanwhile, the
        # copy is only an ordinary file (decision 0049); the commit then fails, so that the creation counts as interrupted.
        if self.client.has_quorum or not self.client.is_primary():
            with contextlib.closing(connect(path, 2)) as db:
                db.execute("PRAGMA user_version=1")

    def write_tenant(self, path):
        with contextlib.ExitStack() as on_error:
            db = on_error.enter_context(contextlib.closing(connect(path, 2)))
            db.execute("BEGIN IMMEDIATE")
            db.execute("UPDATE tenant SET version = version + 1")
            db.execute("COMMIT")
            on_error.pop_all()
        if path in self.connections:
            self.connections[path].close()
        self.connections[path] = db

    @classmethod
    def read(cls, db):
        """Returns [identity, version], or [] for a database whose creation has not finished."""
        if not db.execute("SELECT 1 FROM sqlite_master").fetchall():
            return []
        return list(db.execute("SELECT identity, version FROM tenant").fetchall()[0])

    @classmethod
    def interrupted(cls, records):
        """Returns the records of the operations whose outcome is unknown."""
        last = {record["area"]: record for record in records if "area" in record}
        return [record for record in last.values() if record["kind"] == "maybe"]

    @classmethod
    def leftovers(cls, records):
        return [f"{cls.name}/{record['area']}/{record['creates']}" for record in cls.interrupted(records) if record["creates"]]

    @classmethod
    def unfinished_modes(cls, records):
        return {f"{cls.name}/{record['area']}/{record['chmod'][0]}": record["chmod"][1]
                for record in cls.interrupted(records) if record["chmod"]}

    @classmethod
    def judge(cls, round_, before, after):
        history = NameHistory(before, round_.records(cls))
        protected = history.protected(round_, before, with_new=True)
        if round_.may_lose_commits():
            yield from history.missing_from(after, protected)
        else:
            found = cls.areas(after)
            for area, states in cls.replay(round_.records(cls), cls.areas(before)).items():
                if found.get(area) not in states:
                    yield f"{cls.name}/{area} has {found.get(area)}, but the client left {' or '.join(map(str, states))}"
        for record in round_.records(cls):
            if (record["kind"] == "missing" and record["identity"] in protected
                    and not round_.has_quarantined(record["node"], record["names"])):
                moment = time.gmtime(time.time() - time.monotonic() + record["at"])
                yield (f"at {time.strftime('%H:%M:%S', moment)}, {record['node']} had the database {record['identity']}"
                       f" under none of its names; the next ones were {record['names'][:3]}")

    @classmethod
    def judge_restore(cls, round_, before, restored):
        """The backup keeps the old name until it has the new one. The check after the round requires that only the new one stays."""
        history = NameHistory(before, round_.records(cls))
        yield from history.missing_from(restored, history.protected(round_, before, with_new=False))
        if not round_.may_lose_commits():  # after a loss, a directory can take along a database that the client does not expect
            yield from (f"{path} holds the database {content[0]}, which never had that name"
                        for path, content in restored.databases.items() if content and path not in history.names[content[0]])


WORKLOADS = {workload.name: workload for workload in (Bank, Rollback, Large, Outcomes, Attached, Web, Uploads, Indexes, Appends, Counter, Imports, Names)}
EDGE_FOLDERS = (Bank.name, Rollback.name, Uploads.name, Names.name)


@dataclasses.dataclass
class Tree:
    """The content of a mount or a restore. Paths are relative to its root."""

    databases: dict = dataclasses.field(default_factory=dict)  # path: the result of Workload.read()
    directories: set = dataclasses.field(default_factory=set)
    permissions: dict = dataclasses.field(default_factory=dict)  # path: (owner, group, mode)
    files: dict = dataclasses.field(default_factory=dict)  # path: the digest of an ordinary file
    errors: list = dataclasses.field(default_factory=list)

    def folder(self, *names):
        """Returns the part that belongs to these workloads."""
        def inside(path):
            return path.split("/")[0] in names
        return Tree({path: value for path, value in self.databases.items() if inside(path)}, set(filter(inside, self.directories)),
                    {path: value for path, value in self.permissions.items() if inside(path)},
                    {path: value for path, value in self.files.items() if inside(path)})


def read_database(path, workload):
    with contextlib.closing(connect(path)) as db:
        db.execute("BEGIN")
        result = db.execute("PRAGMA integrity_check").fetchall()
        if result != [("ok",)]:
            raise Violation(f"integrity_check reports {result[:3]}")
        return workload.read(db)


def read_tree(root):
    """Reads and checks every database and every ordinary file. An empty file is an ordinary file."""
    tree = Tree()
    for workload in WORKLOADS.values():
        top = os.path.join(root, workload.name)
        for directory, _, files in os.walk(top):
            names = [name for name in files if not name.endswith(SIDE_FILES) and "-mj" not in name]  # -mj is a super-journal
            for full in [directory, *(os.path.join(directory, name) for name in names)]:
                path = os.path.relpath(full, root)
                try:
                    status = os.stat(full)
                    if full == directory:
                        tree.directories.add(path)
                    elif status.st_size > 0 and path.endswith(".db"):
                        tree.databases[path] = read_database(full, workload)
                    else:
                        with open(full, "rb") as file:
                            tree.files[path] = digest_of(file.read())
                    tree.permissions[path] = status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)
                except (Violation, OSError, sqlite3.Error) as error:
                    tree.errors.append(f"{path}: {error}")
        tree.errors += workload.check_tree(tree)
    return tree
