"""--sync-wait response and --sync backup (decisions 0036 and 0050)."""

import concurrent.futures
import contextlib
import itertools
import os
import select
import sqlite3
import subprocess
import time

from backup_case import BackupCase, add_rows, dump, execute
from cases import FORWARD, connect, count, settle, settled_position, wait_until
from files_test import read, write
from nodes import WITHOUT_HOT_RESTART
from object_stores import Minio, use_credentials
from proxy import Proxy
from proxy_test import ProxiedNode, ProxyCase

RESPONSE = ["--sync-wait", "response"]
JOURNAL_MODES = ("wal", "delete", "truncate", "persist", "memory", "off")
UNSYNCED_ROWS = "/rows?synchronous=off"  # with NORMAL, the close would sync
WEBSOCKET = b"GET /websocket HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


def insert(node, name="app.db"):
    """Does not wait for a quorum."""
    execute(node.path(name), "PRAGMA synchronous=off; INSERT INTO t DEFAULT VALUES")


class HeldCase(ProxyCase):
    def setUp(self):
        super().setUp()
        self.pool = concurrent.futures.ThreadPoolExecutor(4)
        self.addCleanup(self.pool.shutdown, wait=False)

    def begin(self, node, method, path, status=200):
        """Returns the response as a future, once the application on some node has the request."""
        before = len(self.requests_of(node))
        response = self.pool.submit(self.send, node, method, path, status=status)
        wait_until(lambda: len(self.requests_of(node)) > before, 30, "the application has the request")
        return response

    def assert_held(self, *waiting):
        """Takes futures and sockets. A response that is not held would arrive within this time."""
        time.sleep(0.3)
        for one in waiting:
            self.assertFalse(one.done() if isinstance(one, concurrent.futures.Future) else select.select([one], [], [], 0)[0], one)


class StaticCase(HeldCase):
    """A static primary that needs one replica."""

    def held_pair(self, timeout="60s", extra=()):
        primary, replica = self.proxied_pair("--sync", "2", "--sync-timeout", timeout, *RESPONSE, *extra)
        self.send(primary, "POST", "/rows")
        return primary, replica


class Synced(StaticCase):
    """What SQLite or a program syncs waits for the quorum."""

    def open(self, node, script, name="app.db"):
        db = connect(node.path(name), check_same_thread=False)
        self.addCleanup(db.close)
        db.executescript(script)
        return db

    def assert_waits(self, link, call, *arguments):
        link.stall()
        waiting = self.pool.submit(call, *arguments)
        self.assert_held(waiting)
        link.heal()
        return waiting.result(30)

    def test_synced_commits_wait_in_every_mode(self):
        primary, replica = self.held_pair()
        for number, (mode, level) in enumerate([("journal_mode=wal", "full"), ("journal_mode=wal", "extra"), ("journal_mode=delete", "normal"),
                                                ("journal_mode=persist", "full"), ("journal_mode=memory", "full"),
                                                ("locking_mode=exclusive; PRAGMA journal_mode=wal", "full")]):
            with self.subTest(mode=mode, level=level):
                name = f"{number}.db"
                db = self.open(primary, f"PRAGMA {mode}; PRAGMA synchronous={level}; CREATE TABLE t(x)", name)
                self.assert_waits(self.link, db.execute, "INSERT INTO t VALUES(1)")
                self.assertEqual(count(replica.path(name)), 1)

    def test_commits_that_overwrite_a_failed_one_wait(self):
        primary, replica = self.held_pair("1s")
        db = self.open(primary, "INSERT INTO t VALUES(1)")
        for failing in "(1)", "(2)", "(zeroblob(20000))":
            self.link.stall()
            with self.assertRaisesRegex(sqlite3.OperationalError, "I/O error"):
                db.execute("INSERT INTO t VALUES" + failing)
            self.link.heal()
            settled_position(primary, replica, "app.db")
            db.execute("INSERT INTO t VALUES(3)")
            self.assertEqual(count(replica.path("app.db")), count(primary.path("app.db")))

    def test_sync_without_a_shared_index_outlasts_the_timeout(self):
        primary, replica = self.held_pair("200ms")
        db = self.open(primary, "PRAGMA locking_mode=exclusive; PRAGMA journal_mode=wal; CREATE TABLE t(x)", "alone.db")
        self.link.stall()
        waiting = self.pool.submit(db.execute, "INSERT INTO t VALUES(1)")
        time.sleep(1)
        self.assertFalse(waiting.done())
        self.link.heal()
        waiting.result(30)
        self.assertEqual(count(replica.path("alone.db")), 1)

    def test_sync_that_a_hot_restart_repeats_still_waits(self):
        primary, replica = self.held_pair()
        for mode in "delete", "memory", "wal":
            db = self.open(primary, f"PRAGMA journal_mode={mode}; CREATE TABLE t(x)", mode + ".db")
            self.link.stall()
            waiting = self.pool.submit(db.execute, "INSERT INTO t VALUES(1)")
            wait_until(lambda: primary.status()["sync"]["waiting"], 30, "the commit waits")
            self.assert_held(waiting)
            primary.wait_worker(after=primary.kill_worker())
            self.assert_held(waiting)
            self.link.heal()
            waiting.result(30)
            self.assertEqual(count(replica.path(mode + ".db")), 1)

    def test_normal_commit_returns_and_its_checkpoint_waits(self):
        primary, replica = self.held_pair()
        db = self.open(primary, "PRAGMA synchronous=normal; INSERT INTO t VALUES(1)")

        def commit_and_checkpoint():
            db.execute("INSERT INTO t VALUES(1)")
            self.file("committed")
            return db.execute("PRAGMA wal_checkpoint").fetchone()[0]
        self.link.stall()
        waiting = self.pool.submit(commit_and_checkpoint)
        wait_until(lambda: os.path.exists(self.root + "/committed"), 30, "the commit returns")
        self.assert_held(waiting)
        self.link.heal()
        self.assertEqual((waiting.result(30), count(replica.path("app.db"))), (0, 3))

    def test_large_first_commits_reach_their_quorum(self):
        primary, replica = self.held_pair("5s")
        with contextlib.closing(connect(self.root + "/photos.db")) as db, contextlib.closing(connect(primary.path("backup.db"))) as copy:
            db.execute("CREATE TABLE t AS SELECT randomblob(12000000)")
            db.execute("VACUUM INTO ?", (primary.path("vacuum.db"),))
            db.backup(copy)
        self.sluice("db", "import", "--url", primary.url, self.root + "/photos.db")
        for name in "vacuum.db", "backup.db", "photos.db":
            settled_position(primary, replica, name)

    def test_fsync_of_a_file_waits(self):
        primary, replica = self.held_pair()
        with open(primary.path("upload"), "wb", 0) as file:
            file.write(b"photo")
            self.assert_waits(self.link, os.fsync, file.fileno())
            self.assertEqual(read(replica.path("upload")), b"photo")

    def test_commit_without_a_quorum_fails_and_is_reverted(self):
        primary, replica = self.held_pair("1s")
        db = self.open(primary, "INSERT INTO t VALUES(1)")
        self.link.stall()
        with self.assertRaisesRegex(sqlite3.OperationalError, "I/O error"):
            db.execute("INSERT INTO t VALUES(1)")
        self.link.heal()
        wait_until(lambda: "reverting it" in primary.log_tail(), 30, primary.log_tail)
        settled_position(primary, replica, "app.db")
        self.assertEqual([count(node.path("app.db")) for node in (primary, replica)], [2, 2])
        db.execute("INSERT INTO t VALUES(1)")
        self.assertEqual(count(replica.path("app.db")), 3)

    def test_waiting_commit_survives_a_crash_of_the_worker(self):
        primary, replica = self.held_pair()
        db = self.open(primary, "INSERT INTO t VALUES(1)")
        self.link.stall()
        waiting = self.pool.submit(db.execute, "INSERT INTO t VALUES(1)")
        wait_until(lambda: primary.status()["sync"]["waiting"], 30, "the commit waits")
        primary.wait_worker(after=primary.kill_worker())
        self.assert_held(waiting)
        self.link.heal()
        waiting.result(60)
        self.assertEqual([count(node.path("app.db")) for node in (primary, replica)], [3, 3])

    def test_forwarded_commit_waits_only_if_it_is_synced(self):
        flags = ["--sync", "3", "--sync-timeout", "60s", *RESPONSE, *FORWARD]
        primary = self.proxied("primary", extra=flags)
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.proxied("replica", primary.url, flags)
        third = self.node("third", extra=["--primary-url", f"http://127.0.0.1:{link.port}"])
        third.wait_ready()
        self.send(primary, "POST", "/rows")
        execute(primary.path("journal.db"), "CREATE TABLE t(x)")
        wal, journal = (self.open(replica, "INSERT INTO t VALUES(1)", name) for name in ("app.db", "journal.db"))
        link.stall()
        wal.executescript("PRAGMA synchronous=normal; INSERT INTO t VALUES(1); PRAGMA synchronous=full")
        for db in wal, journal:
            self.assert_waits(link, db.execute, "INSERT INTO t VALUES(1)")
        self.assertEqual(count(third.path("app.db")), 4)
        with open(replica.path("upload"), "wb", 0) as file:
            file.write(b"photo")
            self.assert_waits(link, os.fsync, file.fileno())


class Response(StaticCase):
    def test_commits_return_while_writes_and_reads_wait(self):
        primary, _ = self.held_pair()
        self.link.stall()
        self.assertEqual(self.send(primary, "GET", "/rows").json["rows"], 1, "a read of durable data needs no replica")
        written = self.begin(primary, "POST", f"{UNSYNCED_ROWS}&until={self.root}")
        wait_until(lambda: "counted" in self.requests_of(primary), 30, "the commit returns")
        shown = self.begin(primary, "GET", UNSYNCED_ROWS)
        self.assert_held(written, shown)
        self.link.heal()
        self.assertEqual([one.result(30).json["rows"] for one in (written, shown)], [2, 2])
        self.assertEqual(primary.status()["sync"]["wait"], "response")

    def test_every_kind_of_change_holds_a_response(self):
        primary, _ = self.held_pair()
        add_rows(primary.path("journal.db"), journal_mode="delete")
        idle = connect(primary.path("idle.db"))
        self.addCleanup(idle.close)
        idle.executescript("PRAGMA journal_mode=wal; PRAGMA synchronous=normal; CREATE TABLE t(x)")
        changes = [lambda: idle.execute("INSERT INTO t VALUES(1)"),
                   lambda: insert(primary, "journal.db"),
                   lambda: execute(primary.path("journal.db"), "PRAGMA journal_mode=off; PRAGMA synchronous=off; DELETE FROM t"),
                   lambda: write(primary.path("upload"), b"file"),
                   lambda: os.rename(primary.path("upload"), primary.path("renamed")),
                   lambda: os.unlink(primary.path("renamed"))]
        for number, change in enumerate(changes):
            self.send(primary, "GET", "/")
            self.link.stall()
            if number == 0:
                time.sleep(0.3)  # until capture has stopped polling the idle database
            change()
            response = self.begin(primary, "GET", "/")
            self.assert_held(response)
            self.link.heal()
            response.result(30)

    def test_failed_wait_gives_an_error_without_the_body(self):
        primary, _ = self.held_pair("2s")
        self.link.cut()
        for method in "POST", "GET":
            self.assertIsNone(self.send(primary, method, UNSYNCED_ROWS, status=504).json)
        self.send(primary, "GET", "/litefs/health", status=503)
        self.link.heal()
        wait_until(lambda: not self.pool.submit(self.send, primary, "GET", "/litefs/health").exception(), 30, "it is healthy again")
        wait_until(lambda: not self.pool.submit(self.send, primary, "GET", "/rows").exception(), 30, "responses succeed again")

    def test_streams_and_websockets_wait(self):
        primary, _ = self.held_pair()
        trigger = os.path.join(self.root, "trigger")
        events = self.raw(primary, f"GET /ticks?after={trigger} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        self.read_until(events, b"data: first\n\n\r\n")
        websocket = self.raw(primary, WEBSOCKET)
        self.read_until(websocket, b"hello")
        self.link.stall()
        insert(primary)
        self.file("trigger")
        websocket.sendall(b"echo")
        self.assert_held(events, websocket)
        self.link.heal()
        self.read_until(events, b"data: second\n\n")
        self.read_until(websocket, b"echo")

    def test_replicas_wait_for_the_quorum_of_what_they_show(self):
        """Three nodes are needed, and the edge is no member. It also lacks the setting."""
        flags = ["--sync", "3", "--sync-timeout", "60s", *RESPONSE]
        primary = self.proxied("primary", extra=flags)
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.proxied("replica", primary.url, flags)
        self.node("third", extra=["--primary-url", f"http://127.0.0.1:{link.port}"]).wait_ready()
        edge = self.proxied("edge", replica.url)
        self.send(edge, "POST", "/rows")
        link.stall()
        insert(primary)
        settled_position(primary, edge, "app.db")
        responses = [self.begin(node, "GET", UNSYNCED_ROWS) for node in (replica, edge)]
        self.assert_held(*responses)
        link.heal()
        self.assertEqual([(one.result(30).json["node"], one.result().json["rows"]) for one in responses], [("replica", 2), ("edge", 2)])

    def test_database_that_came_and_went_without_the_replica_holds_nothing(self):
        primary, _ = self.held_pair()
        self.link.cut()
        execute(primary.path("brief.db"), "PRAGMA synchronous=off; CREATE TABLE t(x)")
        removal = self.pool.submit(os.unlink, primary.path("brief.db"))
        wait_until(lambda: primary.status()["sync"]["waiting"], 30, "the removal waits")
        response = self.begin(primary, "GET", "/")
        self.link.heal()
        for waiting in removal, response:
            waiting.result(30)

    def test_unfinished_copy_of_a_new_database_holds_nothing(self):
        primary, _ = self.held_pair("1s")
        with open(primary.path("copy.db"), "wb", buffering=0) as file:
            file.write(read(self.database_file("source.db", 2000))[:8192])
            self.send(primary, "POST", "/rows")

    def test_copy_over_a_database_holds_nothing(self):
        primary, _ = self.held_pair("1s")
        content = read(self.database_file("source.db", 2000))
        for mode in "wb", "w+b":
            write(primary.path("copy.db"), content)
            with open(primary.path("copy.db"), mode, buffering=0) as file:
                file.write(content[:8192])
                self.send(primary, "POST", "/rows")

    def test_open_transaction_holds_nothing(self):
        primary, _ = self.held_pair("1s")
        for mode, synchronous, locking in itertools.product(JOURNAL_MODES, ("off", "normal"), ("normal", "exclusive")):
            name = f"{mode}-{synchronous}-{locking}.db"
            add_rows(primary.path(name), journal_mode="delete")
            with self.subTest(name), contextlib.closing(connect(primary.path(name))) as db:
                db.executescript(f"""PRAGMA locking_mode={locking}; PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous};
                                     PRAGMA cache_size=5; BEGIN; CREATE TABLE spilled AS SELECT randomblob(500000)""")
                self.send(primary, "POST", "/rows")

    def test_idle_exclusive_connection_fails_no_response(self):
        primary, _ = self.held_pair("5s")
        for mode, synchronous in itertools.product(JOURNAL_MODES, ("off", "normal")):
            db = connect(primary.path(f"{mode}-{synchronous}.db"))
            self.addCleanup(db.close)
            db.executescript(f"""PRAGMA locking_mode=exclusive; PRAGMA journal_mode={mode}; PRAGMA synchronous={synchronous};
                                 CREATE TABLE t(x); INSERT INTO t VALUES(1)""")
        self.send(primary, "POST", "/rows")
        self.send(primary, "GET", "/litefs/health")

    def test_responses_and_heartbeats_leave_a_half_saved_file_back(self):
        primary, replica = self.held_pair()
        write(primary.path("index"), b"old" * 1000)
        settle(primary, replica)
        with open(primary.path("index"), "r+b", buffering=0) as index:
            index.write(b"new")
            for path in "/", "/litefs/health":
                self.send(primary, "GET", path)
            self.send(primary, "POST", "/")  # it issues a watermark
            time.sleep(1.2)  # at least one heartbeat
            self.assertEqual(read(replica.path("index"))[:3], b"old")
            settle(primary, replica)
            self.assertEqual(read(replica.path("index"))[:3], b"new")

    def test_closed_file_is_awaited_although_its_next_save_has_begun(self):
        primary, replica = self.held_pair("1s")
        write(primary.path("counter"), b"1")
        settle(primary, replica)
        self.link.cut()
        write(primary.path("counter"), b"2")
        with open(primary.path("counter"), "r+b", buffering=0) as counter:
            counter.write(b"3")
            self.send(primary, "GET", "/", status=504)

    def test_only_commits_that_cannot_be_replicated_fail_responses(self):
        primary, replica = self.held_pair()
        write(primary.path("upload.db"), b"SQLite format 3\0" + b"\xff" * 8000)
        self.send(primary, "GET", "/")
        add_rows(primary.path("damaged.db"), journal_mode="delete")
        with open(primary.path("damaged.db"), "r+b") as file:
            file.write(b"damage")
        wait_until(lambda: "damaged.db: not replicated" in primary.log_tail(), 30, primary.log_tail)
        self.send(primary, "GET", "/", status=504)
        self.assertIn("withholds responses: damaged.db", self.sluice("status", "--url", primary.url)[0])
        for node in primary, replica:
            wait_until(lambda node=node: self.pool.submit(self.send, node, "GET", "/litefs/health").exception(), 30, "its health check fails")
        os.unlink(primary.path("damaged.db"))
        self.send(primary, "GET", "/")

    def test_settings_that_would_not_wait_are_refused(self):
        proxy = ["--proxy-listen", "127.0.0.1:1", "--proxy-target", "127.0.0.1:2"]
        for flags, message in ((["--sync", "2", *RESPONSE], "needs --proxy-listen"), ([*RESPONSE, *proxy], "nothing to wait for"),
                               (["--sync", "backup"], "needs --backup"),
                               (["--sync", "backup", "--backup", "file:///b", "--sync-databases", "a=2"], "cannot be combined")):
            self.assertIn(message, self.sluice("mount", "--data", self.root + "/data", *flags, self.root + "/mount", code=2)[1])


class Elected(HeldCase):
    def held_pair(self, extra=(), sync="quorum"):
        nodes = self.elected_pair(["--sync", sync, *RESPONSE, *extra], node_class=ProxiedNode)
        nodes[0].wait_members(2)
        for node in nodes:
            self.start_app(node)
        self.send(nodes[0], "POST", "/rows")
        return nodes

    def replace(self, primary, stopped_replica):
        """The primary must run without hot restart. Its supervisor would replace the suspended worker when the lease expires."""
        primary.suspend()
        try:
            stopped_replica.start()
            wait_until(lambda: stopped_replica.status()["election"]["state"] == "stale", 60, stopped_replica.log_tail)
            self.sluice("cluster", "promote", "--force", "--url", stopped_replica.url)
        finally:
            primary.resume()

    def test_handoffs_fail_no_request_and_keep_websockets(self):
        nodes = self.held_pair()
        websockets = [self.raw(node, WEBSOCKET) for node in nodes]
        for websocket in websockets:
            self.read_until(websocket, b"hello")
        ended = []

        def request(node, method):
            while not ended:
                self.send(node, method, "/rows")

        clients = [self.pool.submit(request, node, method) for node in nodes for method in ("POST", "GET")]
        try:
            for number in range(1, 4):
                nodes[number % 2].promote()
        finally:
            ended.append(True)
        for client in clients:
            client.result(60)
        for websocket in websockets:
            websocket.sendall(b"echo")
            self.read_until(websocket, b"echo")

    def test_read_of_a_discarded_commit_is_repeated(self):
        """The application counts the rows before a failover, and responds after its node has recovered."""
        primary, replica = self.held_pair(WITHOUT_HOT_RESTART, sync="2")
        replica.stop()
        insert(primary)
        trigger = os.path.join(self.root, "trigger")
        response = self.begin(primary, "GET", f"{UNSYNCED_ROWS}&until={trigger}")
        wait_until(lambda: "counted" in self.requests_of(primary), 30, "the application has read")
        self.replace(primary, replica)
        wait_until(lambda: not primary.is_primary() and primary.position("app.db") == replica.position("app.db"), 60, primary.log_tail)
        primary.wait_ready()
        self.file("trigger")
        self.assertEqual(response.result(60).json["rows"], 1)

    def test_reader_that_keeps_a_discarded_commit_in_place_stops_local_reads(self):
        primary, replica = self.held_pair(WITHOUT_HOT_RESTART, sync="2")
        add_rows(primary.path("journal.db"), 1, journal_mode="delete")
        self.send(primary, "GET", "/")
        replica.stop()
        insert(primary, "journal.db")
        # In its own process, because a child of this one would close the file, and so wait for the suspended node.
        reader = subprocess.Popen(["sqlite3", primary.path("journal.db")], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.addCleanup(reader.wait)
        self.addCleanup(reader.stdout.close)
        self.addCleanup(reader.stdin.close)
        reader.stdin.write(b"BEGIN; SELECT count(*) FROM t;\n")
        self.assertEqual(reader.stdout.readline(), b"2\n")
        self.replace(primary, replica)
        wait_until(lambda: "lost+found" in self.sluice("status", "--url", primary.url)[0], 60, primary.log_tail)
        before = len(self.requests_of(primary))
        self.send(primary, "GET", "/")
        self.assertEqual((count(primary.path("journal.db")), len(self.requests_of(primary))), (2, before), "the new primary has answered")
        reader.stdin.close()
        primary.wait_ready()
        self.assertEqual(count(primary.path("journal.db")), 1)


class Backup(HeldCase, BackupCase):
    """The uploads would otherwise wait for an hour."""

    SETTINGS = ["--sync", "backup", "--backup-interval", "1h"]

    def recovered(self, node):
        self.wipe(node)
        node.start()
        node.wait_ready()
        return node

    def test_acknowledged_changes_survive_the_disk(self):
        node = self.backed_up(extra=self.SETTINGS)
        for mode in "wal", "delete":
            for _ in range(2):
                content = add_rows(node.path(f"{mode}.db"), journal_mode=mode)
            self.assertEqual(self.restored(f"{mode}.db"), content)
        add_rows(node.path("deleted.db"))
        os.unlink(node.path("deleted.db"))
        os.mkdir(node.path("files"))
        write(node.path("files/upload"), b"file")
        os.rename(node.path("delete.db"), node.path("files/renamed.db"))
        self.recovered(node)
        self.assertEqual((dump(node.path("files/renamed.db")), read(node.path("files/upload"))), (content, b"file"))
        self.assertEqual(sorted(name for name in os.listdir(node.mount) if name.endswith(".db")), ["wal.db"])
        content = add_rows(node.path("wal.db"))
        self.assertEqual(dump(self.recovered(node).path("wal.db")), content)

    def test_rename_of_an_asynchronous_database_is_uploaded_at_once(self):
        node = self.backed_up(extra=[*self.SETTINGS, "--sync-databases", "*.tmp=async"])
        add_rows(node.path("app.tmp"))
        self.sluice("backup", "flush", "--url", node.url)
        content = add_rows(node.path("app.tmp"))
        os.rename(node.path("app.tmp"), node.path("app.db"))
        self.assertEqual(dump(self.recovered(node).path("app.db")), content)

    def test_responses_survive_the_disk(self):
        node = self.proxied("primary", extra=["--backup", self.url(), *self.SETTINGS, *RESPONSE])
        self.send(node, "POST", "/upload?name=upload")
        for _ in range(5):
            self.send(node, "POST", "/rows")
        self.recovered(node)
        self.assertEqual((count(node.path("app.db")), read(node.path("upload"))), (5, b"uploaded"))

    def test_excluded_database_does_not_wait(self):
        node = self.backed_up(extra=[*self.SETTINGS, "--backup-exclude", "cache.db"])
        add_rows(node.path("cache.db"))
        os.rename(node.path("cache.db"), node.path("app.db"))
        self.assertEqual(self.restored(), dump(node.path("app.db")))

    def test_unreachable_store_fails_the_commit_after_the_timeout(self):
        use_credentials()
        server = Minio(self.root)
        self.addCleanup(server.kill)
        server.start()
        link = Proxy(server.port)
        self.addCleanup(link.close)
        node = self.node("primary", extra=["--backup", server.url("app", link.port), *self.SETTINGS, "--sync-timeout", "2s"])
        content = add_rows(node.path("app.db"))
        link.cut()
        with self.assertRaisesRegex(sqlite3.OperationalError, "I/O error"):
            add_rows(node.path("app.db"))
        self.assertIn("the backup has not stored commit", node.log_tail())
        with self.assertRaisesRegex(OSError, "Input/output error"):
            os.chmod(node.path("app.db"), 0o600)
        self.assertIn("writes fail, because the backup", self.sluice("status", "--url", node.url)[0])
        self.assertEqual(dump(node.path("app.db")), content)
        link.heal()

        def commits():
            with contextlib.suppress(sqlite3.OperationalError):
                return add_rows(node.path("app.db"), 1)
        content = wait_until(commits, 60, "a commit succeeds again")
        self.assertEqual(dump(self.recovered(node).path("app.db")), content)
