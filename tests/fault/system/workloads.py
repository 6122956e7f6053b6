"""The applications. Each is one subclass of Workload, which has its client and its checks, and is listed in WORKLOADS."""

import contextlib
import dataclasses
import errno
import hashlib
import http.client
import http.server
import itertools
import json
import os
import shutil
import sqlite3
import stat
import tempfile
import threading
import time
import urllib.parse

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
    def leftovers(cls, _records):
        """Returns the files, relative to the mount, that an operator must remove after interrupted operations."""
        return []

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
            self.note("ack", database=database, key=key, number=number, began=began, forwarded=forwarded)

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
    needs = frozenset({"quorum"})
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
    """A web application on each machine, and an HTTP client that uses the proxies of all machines."""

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

    def serve(self, request):
        _, nonce, key = request.path.split("/")
        status, body = 200, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"  # a file that a user has uploaded
        try:
            if request.command != "HEAD":
                with contextlib.closing(self.open("web.db", 2)) as db:
                    if request.command == "POST":
                        self.write("web.db", db, key)
                    body = json.dumps(request.command == "POST" or has_key(db, key)).encode()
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
        elif method == "POST":
            self.written = key, response.headers["Sluice-Position"]
        elif method == "GET" and not json.loads(body):
            self.note("unseen", database="web.db", key=key, how=f"a read through the proxy at {host} had the position {position}")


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


class Names(Workload):
    """Creates, writes, copies, renames and deletes databases and directories.

    Each machine's client works in areas, which are directories that no other client changes. The state of an area maps the
    paths in it to DIRECTORY, or to a database's [identity, version]. Records, each with the `area`:
        maybe    the area may have the new `state` from now on; the operation `creates` a file, or None
        ack      it has that state
        failed   the operation had no effect
    If the outcome is unknown, the client leaves the area alone for the rest of the round. It then has one of two states.
    """

    name = "names"
    AREAS = 3
    NO_EFFECT = (errno.EROFS, errno.EBUSY, errno.ENOENT, errno.ENOTEMPTY)

    def __init__(self, client, rng):
        super().__init__(client, rng)
        self.identities = (f"{client.name}-{number}" for number in itertools.count())
        self.states = {}  # area: state

    def create(self):
        super().create()
        for number in range(len(self.client.hosts)):
            for area in range(self.AREAS):
                os.mkdir(os.path.join(self.folder, f"node{number}.{area}"))

    @classmethod
    def areas(cls, tree):
        states = {path.split("/")[1]: {} for path in tree.directories if path.count("/") == 1}
        for path, value in [*((path, DIRECTORY) for path in tree.directories), *tree.databases.items()]:
            if path.count("/") > 1:
                _, area, rest = path.split("/", 2)
                states.setdefault(area, {})[rest] = value
        return states

    @classmethod
    def replay(cls, records, states):
        """Returns the states that each area can have after these records. The last acknowledged state comes first."""
        possible = {area: [state] for area, state in states.items()}
        for record in records:
            known = possible[record["area"]]
            if record["kind"] == "maybe":
                known.append(record["state"])
            else:
                del known[0 if record["kind"] == "ack" else 1]
        return possible

    def run(self):
        if self.client.is_edge:
            return
        records = [record for record in self.client.earlier_records if record["workload"] == self.name]
        possible = self.replay(records, self.areas(self.client.tree.folder(self.name)))
        self.states = {area: states[0] for area, states in possible.items() if len(states) == 1 and area.startswith(self.client.node + ".")}
        super().run()

    def step(self):
        if not self.states or not (self.client.forwards or self.client.is_primary()):
            return
        area = self.random.choice(sorted(self.states))
        root, state = os.path.join(self.folder, area), self.states[area]
        change = self.choose(root, state)
        if change is None:
            return
        after, perform, creates = change
        if not self.is_as_expected(root, state, after):
            return
        self.note("maybe", area=area, state=after, creates=creates)
        try:
            perform()
        except (OSError, sqlite3.Error) as error:
            if not creates and (has_code(error, sqlite3.SQLITE_BUSY) or getattr(error, "errno", None) in self.NO_EFFECT):
                self.note("failed", area=area, error=str(error))
            else:
                print(f"{self.client.name} leaves {area} after: {error}", flush=True)
                del self.states[area]
            return
        self.states[area] = after
        self.note("ack", area=area)

    def is_as_expected(self, root, state, after):
        """Looks at the files that the operation changes. This node may lag, or a failover may have undone earlier operations."""
        try:
            for path in state.keys() | after.keys():
                full = os.path.join(root, path)
                if state.get(path) == after.get(path):
                    continue
                if os.path.lexists(full) != (path in state):
                    return False
                if state.get(path, DIRECTORY) != DIRECTORY:
                    with contextlib.closing(connect(full, 1)) as db:
                        if self.read(db) != state[path]:
                            return False
                    # Moving a database without its WAL loses commits on any file system.
                    if path not in after and self.client.is_primary() and os.path.exists(full + "-wal") and os.path.getsize(full + "-wal"):
                        return False
        except (OSError, sqlite3.Error):
            return False
        return True

    def choose(self, root, state):
        """Returns the next state, the function that leads there and the file that it creates, or None."""
        def at(path):
            return os.path.join(root, path)

        def moved(old, new):
            return {new + path[len(old):] if (path + "/").startswith(old + "/") else path: value
                    for path, value in state.items() if path != new}

        directories = sorted(path for path in state if state[path] == DIRECTORY)
        databases = sorted(path for path in state if state[path] != DIRECTORY)
        directory, other_directory = self.random.sample(("x", "y", "z"), 2)
        target = os.path.join(self.random.choice(["", *directories]), self.random.choice("abc") + ".db")
        source = self.random.choice(databases) if databases else None
        rest = {path: value for path, value in state.items() if path != source}
        kind = self.random.choice(("create", "create", "copy", "write", "rename", "rename", "rename", "delete", "directory", "directory"))
        if kind in ("create", "copy") and target not in state and len(databases) < 2:
            content = [next(self.identities), 0]
            if kind == "create":
                return {**state, target: content}, lambda: self.create_tenant(at(target), content), target
            if self.client.is_primary():
                return {**state, target: content}, lambda: self.copy_tenant(at(target), content), target
        if kind == "write" and source and state[source]:
            return {**state, source: [state[source][0], state[source][1] + 1]}, lambda: self.write_tenant(at(source)), None
        if kind == "rename" and source and source != target:
            return moved(source, target), lambda: os.rename(at(source), at(target)), None
        if kind == "delete" and len(databases) > 1:
            return rest, lambda: os.unlink(at(source)), None
        if kind == "directory" and directory not in state and len(directories) < 2:
            return {**state, directory: DIRECTORY}, lambda: os.mkdir(at(directory)), None
        if kind == "directory" and directory in state:
            if not any(path.startswith(directory + "/") for path in state):
                return {path: value for path, value in state.items() if path != directory}, lambda: os.rmdir(at(directory)), None
            if other_directory not in state:
                return moved(directory, other_directory), lambda: os.rename(at(directory), at(other_directory)), None
        return None

    def create_tenant(self, path, content):
        with contextlib.closing(connect(path, 2, "rwc")) as db:
            if self.random.random() < 0.5:
                db.execute("PRAGMA journal_mode=wal")
            db.execute("BEGIN IMMEDIATE")
            db.execute("CREATE TABLE tenant(identity, version, content)")
            db.execute("INSERT INTO tenant VALUES(?, ?, randomblob(?))", (*content, self.random.choice((100, 30_000, 300_000))))
            db.execute("COMMIT")

    def copy_tenant(self, path, content):
        with tempfile.NamedTemporaryFile() as template:
            self.create_tenant(template.name, content)
            shutil.copyfile(template.name, path)

    @staticmethod
    def write_tenant(path):
        with contextlib.closing(connect(path, 2)) as db:
            db.execute("BEGIN IMMEDIATE")
            db.execute("UPDATE tenant SET version = version + 1")
            db.execute("COMMIT")

    @classmethod
    def read(cls, db):
        """Returns [identity, version], or [] for a database whose creation has not finished."""
        if not db.execute("SELECT 1 FROM sqlite_master").fetchall():
            return []
        return list(db.execute("SELECT identity, version FROM tenant").fetchall()[0])

    @classmethod
    def leftovers(cls, records):
        last = {record["area"]: record for record in records}
        return [f"{cls.name}/{area}/{record['creates']}" for area, record in last.items() if record.get("creates")]

    @classmethod
    def judge(cls, round_, before, after):
        if round_.may_lose_commits():
            yield from cls.judge_restore(round_, before, after)
            return
        found = cls.areas(after)
        for area, states in cls.replay(round_.records(cls), cls.areas(before)).items():
            if found.get(area) not in states:
                yield f"{cls.name}/{area} has {found.get(area)}, but the client left {' or '.join(map(str, states))}"

    @classmethod
    def judge_restore(cls, round_, before, restored):
        """A database has one name at any moment, unless the client has tried to delete it."""
        def identities(values):
            return [value[0] for value in values if value and value != DIRECTORY]

        found = identities(restored.databases.values())
        yield from (f"the database {identity} has several names" for identity in set(found) if found.count(identity) > 1)
        for area, state in cls.areas(before).items():
            states = [state, *(record["state"] for record in round_.records(cls) if record["area"] == area and "state" in record)]
            kept = set.intersection(*(set(identities(one.values())) for one in states))
            yield from (f"the database {identity} in {cls.name}/{area} has none of its names" for identity in kept - set(found))


WORKLOADS = {workload.name: workload for workload in (Bank, Rollback, Large, Outcomes, Attached, Web, Imports, Names)}
EDGE_FOLDERS = (Bank.name, Rollback.name, Names.name)


@dataclasses.dataclass
class Tree:
    """The content of a mount or a restore. Paths are relative to its root."""

    databases: dict = dataclasses.field(default_factory=dict)  # path: the result of Workload.read()
    directories: set = dataclasses.field(default_factory=set)
    permissions: dict = dataclasses.field(default_factory=dict)  # path: (owner, group, mode)
    errors: list = dataclasses.field(default_factory=list)

    def folder(self, *names):
        """Returns the part that belongs to these workloads."""
        def inside(path):
            return path.split("/")[0] in names
        return Tree({path: value for path, value in self.databases.items() if inside(path)}, set(filter(inside, self.directories)),
                    {path: value for path, value in self.permissions.items() if inside(path)})


def read_database(path, workload):
    with contextlib.closing(connect(path)) as db:
        db.execute("BEGIN")
        result = db.execute("PRAGMA integrity_check").fetchall()
        if result != [("ok",)]:
            raise Violation(f"integrity_check reports {result[:3]}")
        return workload.read(db)


def read_tree(root):
    """Reads and checks every database. Empty files are not replicated, and so do not count."""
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
                    elif status.st_size > 0:
                        tree.databases[path] = read_database(full, workload)
                    else:
                        continue
                    tree.permissions[path] = status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)
                except (Violation, OSError, sqlite3.Error) as error:
                    tree.errors.append(f"{path}: {error}")
    return tree
