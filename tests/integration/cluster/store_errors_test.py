"""An error of the store never changes a result.

Each sweep puts each kind of error at each request of one operation. The only oracle: the exact result, or a failure.
"""

import collections
import itertools
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

from backup_case import NO_COMPACTION, BackupCase, add_rows, dump, execute
from cases import BINARY, ROOT
from faulty_store import KINDS, Fault, FaultyStore
from nodes import PATIENCE, wait_until
from object_stores import Minio, use_credentials

# Only a flush uploads, so that an operation makes its own requests.
ON_REQUEST = ["--backup-interval", "1h", "--set", "backup.verify-interval=0", *NO_COMPACTION]
# A flush would hide a false confirmation, because it compares the backup with the node and repairs it.
CONFIRMING = ["--sync", "backup", "--sync-timeout", "60s", *ON_REQUEST]
TWO_PARTS = 8_500_000


def content_of(path):
    return dump(path) if path.suffix == ".db" else path.read_bytes()


def state_of(directory):
    """The content of each database and ordinary file."""
    paths = [path for path in Path(directory).rglob("*") if path.is_file() and not path.name.endswith(("-wal", "-shm"))]
    return {str(path.relative_to(directory)): content_of(path) for path in paths}


def succeeds(*arguments):
    done = subprocess.run([BINARY, *arguments], capture_output=True, timeout=120 * PATIENCE, check=False)
    assert done.returncode in (0, 1, 3), done  # a crash is no orderly failure
    return done.returncode == 0


def commits_two_parts(path):
    try:
        execute(path, f"CREATE TABLE large AS SELECT randomblob({TWO_PARTS})")
    except sqlite3.OperationalError:
        return False
    return True


class FaultyStoreCase(BackupCase):
    """Nodes and the operations under test use the relay. The checks afterwards use the store itself."""

    user = ROOT

    @classmethod
    def setUpClass(cls):
        """The cases share the server, because its start costs more than most of them."""
        use_credentials()
        cls.server = Minio(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="sluice-store-")))
        cls.addClassCleanup(cls.server.kill)
        cls.server.start()

    def setUp(self):
        super().setUp()
        self.folder = os.path.basename(self.root)
        self.relay = FaultyStore(self.server.port)
        self.addCleanup(self.relay.close)
        self.port = self.relay.server_port
        self.changes = itertools.count()

    def url(self, name=""):
        return self.server.url(f"{self.folder}/{name}", self.port)

    def change(self, node):
        """Returns the new state."""
        number = next(self.changes)
        os.makedirs(node.path("dir"), exist_ok=True)
        for name in "app.db", "dir/other.db":
            execute(node.path(name), f"CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, n); REPLACE INTO t VALUES({number % 5}, {number})")
        Path(node.path("dir/note")).write_text(f"note {number}", encoding="ascii")
        return state_of(node.mount)

    def backup_with_point(self):
        """Returns the node, its state at the point `before`, and its latest state."""
        node = self.backed_up(extra=ON_REQUEST)
        Path(node.path("photo")).write_bytes(os.urandom(300_000))  # it needs a pack
        self.change(node)
        self.sync(node)
        before = self.change(node)
        self.sluice("backup", "point", "add", "--url", node.url, "before")
        latest = self.change(node)
        self.sync(node)
        return node, before, latest

    def try_restore(self, url, *options):
        """Returns the restored state, or None after a failure. The output of a single path is called `one.db` or `one`."""
        directory = Path(self.root, "copy")
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        output = directory if "--all" in options else directory / ("one.db" if ".db?" in url else "one")
        return state_of(directory) if succeeds("restore", "-o", output, *options, url) else None

    def stored(self, name, *options):
        return self.try_restore(self.server.url(f"{self.folder}/{name}"), *options)

    def await_flush(self, node):
        """A node repeats its last error for a moment."""
        wait_until(lambda: succeeds("backup", "flush", "--url", node.url), 60, node.log_tail, interval=0.2)

    def remove_last_upload(self):
        txid = self.ranges()[-1]["last_txid"]
        key = f"/{self.folder}/app.db/0000/{txid}-{txid}.ltx"
        self.assertIsNotNone(self.server.request("GET", key))
        self.assertIsNotNone(self.server.request("DELETE", key))


class SweepCase(FaultyStoreCase):
    """Tries every `stride`th pair of a request and a kind of error."""

    kinds = KINDS
    stride = 1

    def kinds_at(self, position):
        return [kind for offset, kind in enumerate(self.kinds) if (position * len(self.kinds) + offset) % self.stride == 0]

    def conclude(self, positions, outcomes, least):
        """`outcomes` counts only the runs whose fault was injected."""
        print(f"{self.id()}: {positions} positions, {outcomes[True]} exact results, {outcomes[False]} failures", file=sys.stderr)
        self.assertGreaterEqual(positions, least)
        self.assertGreaterEqual(outcomes.total(), least * len(self.kinds) // self.stride)

    def sweep_command(self, run, expected, least):
        """For a command that only reads, and so makes the same requests each time. `run()` returns None after a failure."""
        with self.relay.injecting(None):
            self.assertEqual(run(), expected)
        positions = [(text, index) for text, count in sorted(collections.Counter(self.relay.requests).items()) for index in range(count)]
        outcomes = collections.Counter()
        for position, (text, index) in enumerate(positions):
            for fault in (Fault(kind, index, text) for kind in self.kinds_at(position)):
                with self.subTest(fault=repr(fault)):
                    with self.relay.injecting(fault):
                        result = run()
                    self.assertTrue(fault.hit, "the fault was not injected")
                    self.assertIn(result, [expected, None])
                    outcomes[result is not None] += 1
        self.conclude(len(positions), outcomes, least)

    def sweep_node(self, attempt, least, text=""):
        """For an operation of a node, whose requests vary. Goes on until it ends before the fault's position.

        `attempt(fault)` runs it, checks the result, and returns whether it has succeeded.
        """
        outcomes = collections.Counter()
        for position in range(1000):
            faults = [Fault(kind, position, text) for kind in self.kinds_at(position)]
            for fault in faults:
                with self.subTest(fault=repr(fault)):
                    has_succeeded = attempt(fault)
                    outcomes[has_succeeded] += bool(fault.hit)
            if faults and not any(fault.hit for fault in faults):
                return self.conclude(position, outcomes, least)
        return self.fail("the operation makes ever more requests")

    def flushes(self, node, fault):
        with self.relay.injecting(fault):
            return succeeds("backup", "flush", "--url", node.url)

    def test_first_upload(self):
        node = self.node("primary")
        Path(node.path("photo")).write_bytes(os.urandom(300_000))
        expected = self.change(node)
        node.stop()

        def attempt(fault):
            folder = f"new{next(self.changes)}"
            node.extra = ["--backup", self.url(folder), *ON_REQUEST]
            with self.relay.injecting(fault):
                node.start()
                is_flushed = succeeds("backup", "flush", "--url", node.url)
                node.kill()  # a stop would upload what the flush has left out
            self.assertIn(self.stored(folder, "--all"), [expected] if is_flushed else [expected, None])
            return is_flushed

        self.sweep_node(attempt, least=15)

    def test_later_upload(self):
        node, _, _ = self.backup_with_point()

        def attempt(fault):
            Path(node.path("photo")).write_bytes(os.urandom(300_000))
            expected = self.change(node)
            is_flushed = self.flushes(node, fault)
            if not is_flushed:
                self.await_flush(node)
            self.assertEqual(self.stored("", "--all"), expected)
            return is_flushed

        self.sweep_node(attempt, least=5)

    def test_restore_of_one_database(self):
        node, before, latest = self.backup_with_point()
        node.stop()
        self.sweep_command(lambda: self.try_restore(self.url("dir/other.db")), {"one.db": latest["dir/other.db"]}, least=8)
        self.sweep_command(lambda: self.try_restore(self.url("app.db"), "--point", "before"), {"one.db": before["app.db"]}, least=8)

    def test_restore_of_everything(self):
        node, before, latest = self.backup_with_point()
        node.stop()
        self.sweep_command(lambda: self.try_restore(self.url(), "--all"), latest, least=30)
        self.sweep_command(lambda: self.try_restore(self.url(), "--all", "--point", "before"), before, least=30)

    def test_restore_of_a_directory(self):
        node, _, latest = self.backup_with_point()
        node.stop()
        expected = {name.removeprefix("dir/"): content for name, content in latest.items() if name.startswith("dir/")}
        self.sweep_command(lambda: self.try_restore(self.url("dir"), "--all"), expected, least=15)

    def test_restore_without_the_last_upload(self):
        node, _, _ = self.backup_with_point()
        node.stop()
        self.remove_last_upload()
        self.sweep_command(lambda: self.try_restore(self.url("app.db")), None, least=5)

    def test_undo(self):
        node, before, _ = self.backup_with_point()

        def attempt(fault):
            present = self.change(node)
            with self.relay.injecting(fault):
                is_undone = succeeds("undo", "--url", node.url, "before")
            self.assertIn(state_of(node.mount), [before] if is_undone else [before, present])
            if not is_undone:
                self.await_flush(node)
            return is_undone

        self.sweep_node(attempt, least=30)

    def test_verification_by_the_node(self):
        node, before, latest = self.backup_with_point()

        def attempt(fault):
            with self.relay.injecting(fault):
                is_verified = succeeds("backup", "verify", "--url", node.url)
            self.assertEqual(self.backup_status(node)["repairs"], 0)
            self.assertNotIn("lost", node.log_tail(1000))
            return is_verified

        self.sweep_node(attempt, least=20)
        self.assertEqual([self.stored("", "--all", "--point", "before"), self.stored("", "--all")], [before, latest])

    def test_verification_of_a_damaged_backup(self):
        node, _, _ = self.backup_with_point()
        node.stop()
        self.remove_last_upload()
        self.sweep_command(lambda: succeeds("backup", "verify", self.url()) or None, None, least=20)


class Sample(SweepCase):
    stride = 151  # it shares no factor with the number of kinds, so they take turns


class CompleteSweepCase(SweepCase):
    """Each subclass takes two kinds, so that no case runs for too long."""

    def sweep_parts(self, node, name, store):
        """`store(path)` writes the path, and returns whether the node reports it as stored."""
        self.change(node)
        self.sync(node)

        def attempt(fault):
            path = Path(node.path(f"{next(self.changes)}{name}"))
            with self.relay.injecting(fault):
                is_confirmed = store(path)
            if not is_confirmed:
                self.await_flush(node)
            self.assertTrue(list((self.stored(path.name) or {}).values()) == [content_of(path)])
            path.unlink()
            return is_confirmed

        self.sweep_node(attempt, least=4, text="upload")  # the beginning, two parts and the completion

    def test_file_in_parts(self):
        node = self.backed_up(extra=ON_REQUEST)  # with CONFIRMING, it would upload each write on its own

        def store(path):
            path.write_bytes(os.urandom(TWO_PARTS))
            return succeeds("backup", "flush", "--url", node.url)

        self.sweep_parts(node, "video", store)

    def test_database_in_parts(self):
        self.sweep_parts(self.backed_up(extra=CONFIRMING), "large.db", commits_two_parts)


class EveryRefusal(CompleteSweepCase):
    kinds = KINDS[:2]


class EveryNotFound(CompleteSweepCase):
    kinds = KINDS[2:4]


class EveryTemporaryError(CompleteSweepCase):
    kinds = KINDS[4:6]


class EveryEmptySuccess(CompleteSweepCase):
    kinds = KINDS[6:8]


class EveryBrokenBody(CompleteSweepCase):
    kinds = KINDS[8:]


class KnownCases(FaultyStoreCase):
    def test_refused_header_does_not_give_an_older_state(self):
        node, _, latest = self.backup_with_point()
        node.stop()
        for kind, expected in ("400", None), ("403", None), ("500", latest):
            fault = Fault(kind, text=".ltx bytes=0-")
            with self.relay.injecting(fault):
                self.assertEqual(self.try_restore(self.url(), "--all"), expected, kind)
            self.assertTrue(fault.hit)

    def test_aborted_completion_is_repeated(self):
        node = self.backed_up(extra=CONFIRMING)
        self.change(node)
        fault = Fault("200 with a preamble", text="?uploadId=")
        with self.relay.injecting(fault):
            self.assertTrue(commits_two_parts(node.path("app.db")))
        self.assertRegex(fault.hit, "^POST")
        self.assertTrue(self.stored("app.db") == {"one.db": dump(node.path("app.db"))})

    def test_restore_of_everything_misses_a_database_that_the_store_has_never_taken(self):
        node, _, latest = self.backup_with_point()
        with self.relay.injecting(Fault("400", text=f"PUT /backups/{self.folder}/new.db/", is_lasting=True)):
            content = add_rows(node.path("new.db"))
            self.sync(node, code=1)
            self.assertRegex(self.sluice("restore", "--all", "-o", self.output(), self.url(), code=1)[1], "new.db is missing")
        self.await_flush(node)
        self.assertEqual(self.stored("", "--all"), {**latest, "new.db": content})

    def test_key_that_reaches_only_a_directory_restores_its_databases_but_not_all_of_it(self):
        node, _, latest = self.backup_with_point()
        node.stop()
        with self.relay.injecting(Fault("403", text=f"prefix={self.folder}%2F ", is_lasting=True)):
            self.assertEqual(self.try_restore(self.url("app.db")), {"one.db": latest["app.db"]})
            self.assertIsNone(self.try_restore(self.url("dir"), "--all"))
