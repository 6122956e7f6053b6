"""Encrypted, checksummed and malformed databases are replicated, refused or reported (I14)."""

import contextlib
import glob
import os
import shutil
import sqlite3
import struct
import subprocess
from pathlib import Path

from cases import BINARY, FORWARD, ClusterCase, as_root, connect, count, fill, wait_until
from cluster_nodes import ClusterNode, Etcd, Loopback
from files_test import read, wait_content

COUNT = "SELECT count(*) FROM t;"
CREATE = "CREATE TABLE t(x);"
SYNC = ("--sync", "2")


def rows(number):
    return (f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {number}) "
            "INSERT INTO t SELECT randomblob(300) FROM n;")


def unlock(key="secret", page_size=1024):
    return f"PRAGMA key='{key}'; PRAGMA kdf_iter=2; PRAGMA cipher_page_size={page_size}; PRAGMA busy_timeout=10000;"


def cipher(path, sql, **settings):
    """Runs the SQLCipher shell and returns its last line of output."""
    # Newer shells ignore journal_mode=OFF in their defensive mode. Older ones lack that mode, and ignore the command.
    done = subprocess.run(["sqlcipher", "-cmd", ".dbconfig defensive off", path, unlock(**settings) + sql], capture_output=True,
                          text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise sqlite3.OperationalError(done.stderr)
    return done.stdout.split()[-1]


def patch(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def wal_checksum(data, first=0, second=0):
    for one, two in struct.iter_unpack("<II", data):
        first = (first + one + second) % 2**32
        second = (second + two + first) % 2**32
    return first, second


def with_page_checksums(content):
    """Returns the file's content as the checksum VFS would write it."""
    pages = (content[at:at + 4088] for at in range(0, len(content), 4096))
    return b"".join(page + struct.pack("<II", *wal_checksum(page)) for page in pages)


def reason(node, name):
    return next((one.get("not_replicated", "") for one in node.status()["databases"] if one["name"] == name), "")


class FormatCase(ClusterCase):
    def start(self, extra=()):
        self.primary = self.node("primary", extra=extra)
        self.replica = self.node("replica", self.primary)
        self.replica.wait_ready()

    def hand_off(self):
        self.replica.promote()
        self.primary, self.replica = self.replica, self.primary
        self.replica.wait_ready()

    def assert_replicated(self, name):
        wait_until(lambda: "" != self.primary.position(name) == self.replica.position(name), 15,
                   lambda: f"{name} is replicated\n{self.primary.log_tail()}\n{self.replica.log_tail()}")
        self.assertEqual(reason(self.primary, name), "")
        self.primary.verify(name)
        self.replica.verify(name)

    def assert_reported(self, name, text):
        wait_until(lambda: text in reason(self.primary, name), 15, lambda: f"{name}: {text}\n{self.primary.log_tail()}")

    def assert_is_ordinary(self, name):
        content, copy = Path(self.primary.path(name)).read_bytes(), Path(self.replica.path(name))
        wait_until(lambda: read(copy) == content, 15, lambda: f"{name} has arrived\n{self.primary.log_tail()}")
        self.assertEqual((self.primary.position(name), reason(self.primary, name)), ("", ""))

    def assert_encrypted_rows(self, name, number, **settings):
        self.assert_replicated(name)
        self.assertEqual(cipher(self.replica.path(name), COUNT, **settings), str(number))
        self.assertEqual(cipher(self.replica.path(name), "PRAGMA integrity_check;", **settings), "ok")

    def encrypted_file(self, name, mode="delete", **settings):
        path = os.path.join(self.root, name)
        cipher(path, f"PRAGMA journal_mode={mode}; {CREATE} {rows(20)}", **settings)
        return path

    def exported(self, node, name):
        code, content = node.get(f"/v1/databases/{name}/export")
        self.assertEqual(code, 200, content)
        return content

    def assert_export_fails(self, node, name, text):
        code, content = node.get(f"/v1/databases/{name}/export")
        self.assertNotEqual(code, 200)
        self.assertIn(text.encode(), content)


class Encrypted(FormatCase):
    def write_shrink_and_rekey(self, modes):
        for mode, size in zip(modes, (1024, 4096, 16384, 65536, 8192, 2048)):
            with self.subTest(mode):
                path, prefix = self.primary.path(mode), f"PRAGMA journal_mode={mode};"
                cipher(path, prefix + CREATE + rows(500), page_size=size)
                self.assert_encrypted_rows(mode, 500, page_size=size)
                cipher(path, prefix + "DELETE FROM t WHERE rowid > 5; VACUUM;", page_size=size)
                self.assert_encrypted_rows(mode, 5, page_size=size)
                cipher(path, prefix + "PRAGMA rekey='other';", page_size=size)
                self.assert_encrypted_rows(mode, 5, key="other", page_size=size)
                self.assertEqual(self.exported(self.replica, mode), Path(path).read_bytes())

    def test_every_journal_mode(self):
        self.start()
        self.write_shrink_and_rekey(("delete", "wal", "truncate", "persist", "memory", "off"))
        self.assertIn("skipped", self.sluice("db", "check", "--integrity", "--url", self.primary.url, "wal")[0])

    def test_quorum_commits(self):
        self.start(SYNC)
        self.write_shrink_and_rekey(("delete", "wal"))
        for mode in ("delete", "wal", "memory"):
            shutil.copy(self.encrypted_file(mode, mode), self.primary.path(f"copied-{mode}"))
        for name in ("copied-delete", "copied-wal"):
            cipher(self.primary.path(name), rows(1))
            self.assert_encrypted_rows(name, 21)
        with self.assertRaisesRegex(sqlite3.OperationalError, "I/O"):
            cipher(self.primary.path("copied-memory"), "PRAGMA journal_mode=memory;" + rows(1))
        self.assertEqual(cipher(self.primary.path("copied-memory"), COUNT), "20")

    def test_copy_is_an_ordinary_file_until_its_first_write(self):
        self.start()
        for mode in ("delete", "wal", "memory"):
            with self.subTest(mode):
                shutil.copy(self.encrypted_file(mode, mode), self.primary.path(mode))
                self.assertEqual(cipher(self.primary.path(mode), COUNT), "20")
                self.assert_is_ordinary(mode)
                cipher(self.primary.path(mode), f"PRAGMA journal_mode={mode};" + rows(1))
                self.assert_encrypted_rows(mode, 21)

    def test_copy_with_its_wal_is_complete_before_it_is_opened(self):
        self.start()
        source = self.encrypted_file("source", "wal")
        subprocess.run(["sqlcipher", source], input=f"{unlock()} {rows(5)}\n.system kill -9 $PPID\n", capture_output=True, text=True,
                       timeout=60, check=False)
        for name, suffixes in (("a.db", ("", "-wal")), ("b.db", ("-wal", "")), ("c", ("", "-wal")), ("d", ("-wal", ""))):
            for suffix in suffixes:
                shutil.copy(source + suffix, self.primary.path(name + suffix))
        for name in ("b.db", "d"):
            self.assert_encrypted_rows(name, 25)
        for name in ("a.db", "a.db-wal", "c", "c-wal"):
            self.assert_is_ordinary(name)
        self.assertEqual(cipher(self.primary.path("c"), COUNT), "25")
        self.assert_encrypted_rows("c", 25)

    def test_replica_refuses_commits_to_a_local_copy(self):
        self.primary, self.replica = self.elected_pair()
        modes = ("delete", "memory", "wal")
        for mode in modes:
            source, path = self.encrypted_file(mode, mode), self.replica.path(mode)
            shutil.copy(source, path)
            self.assertRaises(sqlite3.OperationalError, cipher, path, f"PRAGMA journal_mode={mode};" + rows(1))
            self.assertEqual(Path(path).read_bytes(), Path(source).read_bytes())
        self.hand_off()
        for mode in modes:
            cipher(self.primary.path(mode), f"PRAGMA journal_mode={mode};" + rows(1))
            self.assert_encrypted_rows(mode, 21)

    def test_rename_restore_and_recreation(self):
        self.start()
        path, backup = self.primary.path("b"), os.path.join(self.root, "backup")
        cipher(self.primary.path("a"), CREATE + rows(3))
        os.rename(self.primary.path("a"), path)
        self.assert_encrypted_rows("b", 3)
        shutil.copy(path, backup)
        cipher(path, rows(30))
        shutil.copy(backup, path)
        wait_until(lambda: self.primary.get("/v1/databases/b/export")[1] == Path(backup).read_bytes(), 15, "the restore")
        self.assert_encrypted_rows("b", 3)
        shutil.copy(self.encrypted_file("larger-pages", "wal", page_size=4096), path)
        self.assert_is_ordinary("b")
        cipher(path, rows(1), page_size=4096)
        self.assert_encrypted_rows("b", 21, page_size=4096)
        os.unlink(path)
        cipher(path, "PRAGMA journal_mode=off;" + CREATE + rows(2))
        self.assert_encrypted_rows("b", 2)

    def test_present_before_the_first_start(self):
        self.primary = self.node("primary", start=False)
        source = self.encrypted_file("a.db")
        with as_root():
            os.makedirs(os.path.join(self.primary.data, "fs"))
            os.rename(source, os.path.join(self.primary.data, "fs", "a.db"))
        self.primary.start()
        self.replica = self.node("replica", self.primary)
        self.assert_is_ordinary("a.db")
        cipher(self.primary.path("a.db"), rows(1))
        self.assert_encrypted_rows("a.db", 21)

    def test_crash_during_a_transaction(self):
        self.start()
        for mode in ("delete", "wal"):
            path = self.primary.path(mode)
            script = (f"{unlock()} PRAGMA journal_mode={mode}; {CREATE} {rows(300)} DELETE FROM t WHERE rowid > 50;"
                      f"PRAGMA cache_size=5; BEGIN; {rows(400)}\n.system kill -9 $PPID\n")
            subprocess.run(["sqlcipher", path], input=script, capture_output=True, text=True, timeout=60, check=False)
            self.assertTrue(os.path.exists(path + ("-wal" if mode == "wal" else "-journal")))
        for node in (self.primary, self.replica):
            node.kill()
            node.start()
        for mode in ("delete", "wal"):
            self.assert_encrypted_rows(mode, 50)
            cipher(self.primary.path(mode), rows(1))
            self.assert_encrypted_rows(mode, 51)

    def test_handoff_and_restart(self):
        self.primary, self.replica = self.elected_pair()
        for mode in ("delete", "wal"):
            cipher(self.primary.path(mode), f"PRAGMA journal_mode={mode};" + CREATE)
        self.hand_off()
        for mode in ("delete", "wal"):
            cipher(self.primary.path(mode), rows(10))
            self.assert_encrypted_rows(mode, 10)
        self.primary.stop()
        self.replica.wait_primary()
        self.primary.start()
        self.primary, self.replica = self.replica, self.primary
        for mode in ("delete", "wal"):
            cipher(self.primary.path(mode), rows(10))
            self.assert_encrypted_rows(mode, 20)
        self.assertNotIn("diverged", self.replica.status())

    def test_random_files_are_no_databases(self):
        self.start(SYNC)
        files = {base + suffix: os.urandom(size) for base, size in (("blocks", 8192), ("photo", 5000))
                 for suffix in ("", "-journal", "-wal", "-shm")}
        for name, content in files.items():
            Path(self.primary.path(name)).write_bytes(content)
        patch(self.primary.path("blocks"), 0, files["blocks"][:4096])
        for node in (self.primary, self.replica):
            node.stop()
            node.start()
            self.assertEqual({name: Path(node.path(name)).read_bytes() for name in files}, files)
            self.assertEqual(node.status()["databases"], [])


class ReplacedByEncryptedCopy(FormatCase):
    """The copy is an ordinary file until a commit on the primary reveals its page size."""

    def start_forwarding(self, *extra):
        flags = [*FORWARD, "--write-wait", "0", *extra]
        self.primary = self.node("primary", extra=flags)
        self.replica = self.node("replica", self.primary, flags)
        self.replica.wait_ready()

    def create(self, mode):
        cipher(self.primary.path(mode), f"PRAGMA journal_mode={mode};" + CREATE + rows(50))
        self.assert_encrypted_rows(mode, 50)
        return self.primary.path(mode)

    def assert_write_is_refused(self, name):
        with self.assertRaises(sqlite3.OperationalError):
            cipher(self.replica.path(name), "PRAGMA busy_timeout=0;" + rows(1))

    def assert_primary_must_write_first(self, name):
        self.assert_is_ordinary(name)
        self.assert_write_is_refused(name)
        cipher(self.primary.path(name), rows(1))
        self.assert_encrypted_rows(name, 21)
        cipher(self.replica.path(name), rows(1))
        self.assert_encrypted_rows(name, 22)

    def test_copy(self):
        self.start_forwarding()
        for mode in ("delete", "wal"):
            shutil.copy(self.encrypted_file(mode, mode), self.create(mode))
            self.assert_primary_must_write_first(mode)

    def test_copy_that_is_still_open(self):
        self.start_forwarding()
        with open(self.create("wal"), "wb", buffering=0) as file:
            file.write(Path(self.encrypted_file("wal", "wal")).read_bytes())
            self.assert_write_is_refused("wal")
        self.assert_primary_must_write_first("wal")

    def test_rename_with_sync(self):
        self.start_forwarding(*SYNC)
        path = self.create("wal")
        shutil.copy(self.encrypted_file("wal", "wal"), path + ".tmp")
        os.rename(path + ".tmp", path)
        self.assert_primary_must_write_first("wal")


class Checksummed(FormatCase):
    """Plain SQLite writes the same WAL frames as the checksum VFS, but its checkpoints add no checksums."""

    def write_to_wal(self):
        source = Path(self.database_file("source.db"))
        subprocess.run(["sqlite3", source, ".filectrl reserve_bytes 8", "VACUUM; PRAGMA journal_mode=wal"],
                       capture_output=True, check=True)
        Path(self.primary.path("a.db")).write_bytes(with_page_checksums(source.read_bytes()))
        self.assert_replicated("a.db")
        writer = self.connection_process(self.primary.path("a.db"))
        writer.execute("UPDATE t SET text = upper(text)")
        self.assert_replicated("a.db")
        return writer

    def test_pages_leave_the_wal_with_checksums(self):
        self.primary, self.replica = self.elected_pair()
        self.write_to_wal()
        content = self.exported(self.replica, "a.db")
        self.assertEqual(content, with_page_checksums(content))
        self.hand_off()
        self.assert_replicated("a.db")
        self.hand_off()
        for node in (self.primary, self.replica):
            self.assertEqual(Path(node.path("a.db")).read_bytes(), content)

    def test_checkpoint_without_checksums_is_replicated(self):
        self.start()
        self.write_to_wal().close()
        self.assert_replicated("a.db")
        content = Path(self.primary.path("a.db")).read_bytes()
        self.assertNotEqual(content, with_page_checksums(content))
        self.assertEqual(self.exported(self.replica, "a.db"), content)


class IdleConnections(FormatCase):
    """An update through Sluice's WAL leaves the change counter of a rollback-mode database as it is."""

    def connect_idle(self):
        self.path = self.primary.path("a.db")
        self.idle = self.connection_process(self.path)
        self.idle.execute(CREATE, "INSERT INTO t VALUES('old')", "SELECT x FROM t")
        self.header = Path(self.path).read_bytes()[:100]
        self.assert_replicated("a.db")

    def update_on_another_primary(self):
        self.primary, self.replica = self.elected_pair(["--replica-writes", "wait"])
        self.connect_idle()
        self.hand_off()
        self.connection_process(self.primary.path("a.db")).execute("UPDATE t SET x = 'new'")
        self.hand_off()
        self.assertEqual(Path(self.path).read_bytes()[:100], self.header)
        return self.connection_process(self.path)

    def assert_idle_connection_is_current(self):
        self.assertEqual(self.idle.value("SELECT x FROM t"), "new")
        self.idle.execute("INSERT INTO t VALUES('more')")
        self.assert_replicated("a.db")
        self.assertEqual(count(self.replica.path("a.db")), 2)

    def test_other_connection_closes(self):
        other = self.update_on_another_primary()
        other.execute(COUNT)
        other.close()
        self.assert_idle_connection_is_current()
        self.idle.close()
        self.assertFalse(os.path.exists(self.path + "-wal"))

    def test_other_connection_sets_the_journal_mode(self):
        self.assertEqual(self.update_on_another_primary().value("PRAGMA journal_mode=delete"), "delete")
        self.assert_idle_connection_is_current()

    def test_other_connection_truncates_the_wal(self):
        self.update_on_another_primary().execute(COUNT, "PRAGMA wal_checkpoint(truncate)")
        self.assert_idle_connection_is_current()

    def test_forwarded_update_advances_the_counter(self):
        self.start()
        self.restart_with_forwarding(self.replica)
        self.connect_idle()
        self.sluice("cluster", "run", "--url", self.replica.url, "--halt", "a.db", "--",
                    "sqlite3", self.replica.path("a.db"), "UPDATE t SET x = 'new'")
        self.assertNotEqual(Path(self.path).read_bytes()[:100], self.header)
        self.assert_idle_connection_is_current()


class UntrustedSizes(FormatCase):
    def copy_in(self, source, name, suffixes=("",)):
        for suffix in suffixes:
            shutil.copy(source + suffix, self.primary.path(name + suffix))

    def assert_replica_has_at_most(self, name, size):
        def entry(node):
            return next((one for one in node.status()["databases"] if one["name"] == name), {})

        wait_until(lambda: entry(self.replica).get("txid") == entry(self.primary)["txid"], 15, "the replica has it")
        self.assertLessEqual(entry(self.replica)["bytes"], size)

    def test_header_claims_more_pages(self):
        self.start()
        for mode in ("delete", "wal"):
            source = self.database_file(mode, journal_mode=mode)
            self.copy_in(source, mode)
            patch(self.primary.path(mode), 28, struct.pack(">I", 50_000))
            self.assert_reported(mode, "claims pages")
            self.assert_replica_has_at_most(mode, os.path.getsize(source))
            for node in (self.primary, self.replica):
                self.assert_export_fails(node, mode, "is truncated")
            self.assertIn("is truncated", self.sluice("db", "branch", "--url", self.primary.url, mode, "copy", code=1)[1])

    def test_copy_that_the_timer_and_its_close_both_adopt(self):
        self.start()
        content = read(self.database_file("a.db", journal_mode="wal"))
        with contextlib.ExitStack() as files:
            with self.primary.hold("open-copy") as wait_reached:
                with open(self.primary.path("a.db"), "wb", buffering=0) as copy:
                    copy.write(content)
                    wait_reached()
                writer = files.enter_context(open(self.primary.path("a.db"), "r+b", buffering=0))
                os.pwrite(writer.fileno(), struct.pack(">I", 50_000), 28)
            files.enter_context(open(self.primary.path("log"), "wb", buffering=0)).write(b"the timer has gone on")
            wait_content(self.replica, "log", b"the timer has gone on")
        self.assert_reported("a.db", "claims pages")

    def test_commit_frame_claims_more_pages(self):
        self.start()
        source = self.database_file("a.db", journal_mode="wal")
        header = struct.pack(">6I", 0x377F0682, 3007000, 4096, 0, 1, 2)
        frame, page = struct.pack(">II", 1, 50_000), Path(source).read_bytes()[:4096]
        Path(source + "-wal").write_bytes(header + struct.pack(">II", *wal_checksum(header)) + frame +
                                          struct.pack(">4I", 1, 2, *wal_checksum(header + frame + page)) + page)
        self.copy_in(source, "a.db", ("", "-wal"))
        self.assert_reported("a.db", "claims pages")
        self.assert_replica_has_at_most("a.db", 128 << 10)

    def test_journal_claims_more_pages(self):
        self.start()
        source = self.database_file("a.db")
        patch(source, 28, struct.pack(">I", 50_000))
        header = bytes.fromhex("d9d505f920a163d7") + struct.pack(">5I", 0, 0, 50_000, 512, 4096)
        Path(source + "-journal").write_bytes(header.ljust(1024, b"\0"))
        self.copy_in(source, "a.db", ("-journal", ""))
        self.assert_reported("a.db", "claims pages")
        self.assert_replica_has_at_most("a.db", 128 << 10)

    def test_longer_file_and_read_only_version(self):
        self.start()
        for name, mode, offset in (("read-only", "delete", 18), ("longer", "delete", 50_000), ("much-longer", "wal", 2 << 20)):
            source = self.database_file(name, journal_mode=mode)
            self.copy_in(source, name)
            patch(self.primary.path(name), offset, b"\3")
            self.assert_replicated(name)
            self.assert_replica_has_at_most(name, 128 << 10)
            self.assertEqual(count(self.replica.path(name)), 100)


class Imports(FormatCase):
    def test_private_source_stays_private(self):
        node = self.node("primary")
        for name, mode, options in (("a", 0o600, ()), ("b", 0o600, ("--replace",)), ("c", 0o644, ())):
            source = self.database_file(name)
            os.chmod(source, mode)
            self.sluice("db", "import", "--url", node.url, *options, source)
            self.assertEqual(os.stat(node.path(name)).st_mode & 0o777, mode)

    def test_damaged_target_is_replaced(self):
        node, source = self.node("primary"), self.database_file("a.db")
        command = ("import", "--url", node.url, "--replace", source)
        self.sluice(*command)
        for content in (b"damage" * 100, Path(source).read_bytes()[:4096]):
            patch(node.path("a.db"), 0, content)
            os.truncate(node.path("a.db"), len(content))
            self.sluice(*command)
            self.assertEqual(count(node.path("a.db")), 100)


class Exports(FormatCase):
    def test_transactions_without_a_journal_fail_no_export(self):
        self.primary = self.node("primary")
        writer = self.connection_process(self.primary.path("a.db"))
        writer.execute("PRAGMA journal_mode=memory", "PRAGMA cache_size=5", CREATE, "BEGIN", rows(1000))
        self.assert_reported("a.db", "without a journal")
        copy = Path(self.root, "copy.db")
        copy.write_bytes(self.exported(self.primary, "a.db"))
        self.assertEqual(count(copy), 0)


class Reports(FormatCase):
    def damage(self, name, offset, data):
        db = connect(self.primary.path(name))
        fill(db, 100)
        db.close()
        self.assert_replicated(name)
        patch(self.primary.path(name), offset, data)

    def test_report_lasts_as_long_as_its_cause(self):
        self.start()
        self.damage("a.db", 0, b"damage")
        for _ in range(2):
            self.assert_reported("a.db", "no valid SQLite header")
            self.assertIn("a.db is not replicated", self.sluice("status", "--url", self.primary.url)[0])
            self.assertIn(b'sluice_db_not_replicated{db="a.db"} 1', self.primary.get("/metrics")[1])
            self.assertNotEqual(self.primary.position("a.db"), self.replica.position("a.db"))
            self.primary.stop()
            self.primary.start()
        patch(self.primary.path("a.db"), 0, b"SQLite")
        self.assert_replicated("a.db")
        patch(self.primary.path("a.db"), 0, b"damage")
        self.assert_reported("a.db", "no valid SQLite header")
        os.unlink(self.primary.path("a.db"))
        self.assertEqual(reason(self.primary, "a.db"), "")

    def test_mvcc_log_is_refused_with_sync(self):
        self.start(SYNC)
        source = self.database_file("a.db")
        patch(source, 18, b"\xff\xff")
        shutil.copy(source, self.primary.path("a.db"))
        self.assert_is_ordinary("a.db")
        os.close(os.open(self.primary.path("a.db-wal"), os.O_RDWR | os.O_CREAT))  # as the engine does
        self.assertRaises(OSError, os.open, self.primary.path("a.db-log"), os.O_RDWR | os.O_CREAT)

    def test_role_changes_keep_reported_files(self):
        self.primary, self.replica = self.elected_pair()
        self.damage("damaged.db", 0, b"damage")
        self.damage("mvcc.db", 18, b"\xff\xff")
        shutil.copy(self.encrypted_file("a.db"), self.primary.path("a.db"))
        for name, text in (("damaged.db", "header"), ("mvcc.db", "MVCC")):
            self.assert_reported(name, text)
        self.hand_off()
        self.assert_replicated("damaged.db")
        self.assertEqual(count(self.replica.path("damaged.db")), 100)
        with as_root():
            (saved,) = glob.glob(os.path.join(self.replica.data, "lost+found", "*", "damaged.db"))
            self.assertEqual(Path(saved).read_bytes()[:6], b"damage")
        self.hand_off()
        self.assert_reported("mvcc.db", "MVCC")
        self.assert_is_ordinary("a.db")
        self.assertEqual(cipher(self.primary.path("a.db"), COUNT), "20")

    def test_demoted_node_reports_its_mvcc_log(self):
        self.primary, self.replica = self.elected_pair()
        self.damage("a.db", 18, b"\xff\xff")
        self.assert_reported("a.db", "MVCC")
        self.assert_export_fails(self.primary, "a.db", "MVCC")
        self.assertEqual(self.primary.request("POST", "/v1/databases/a.db/verify?integrity=1")[0], 200)
        log = Path(self.primary.path("a.db-log"))
        log.write_bytes(b"commits")
        self.hand_off()
        self.assertIn("only this node has", reason(self.replica, "a.db"))
        self.assertEqual(log.read_bytes(), b"commits")
        log.unlink()
        self.assertEqual(reason(self.replica, "a.db"), "")

    def test_only_member_leads_despite_a_damaged_file(self):
        network = Loopback(1)
        store = Etcd(network, self.root)
        self.addCleanup(store.kill)
        store.start()
        self.primary = self.replica = node = ClusterNode(BINARY, self.root, network, store, 0)
        self.addCleanup(node.close)
        node.start()
        node.wait_primary()
        for name, damage in (("good.db", b""), ("a.db", b"damage")):
            self.damage(name, 0, damage)
        self.assert_reported("a.db", "header")
        for _ in range(2):
            node.stop()
            node.start()
            node.wait_primary()
            self.assertEqual(count(node.path("good.db")), 100)
        with as_root():
            (saved,) = glob.glob(os.path.join(node.data, "lost+found", "*", "a.db"))
            self.assertEqual(Path(saved).read_bytes()[:6], b"damage")

    def test_cluster_restart_restores_a_damaged_file(self):
        self.primary, self.replica = self.elected_pair()
        self.damage("a.db", 0, b"")
        self.hand_off()  # the change log alone can no longer rebuild the file
        patch(self.primary.path("a.db"), 0, b"damage")
        self.assert_reported("a.db", "header")
        self.replica.stop()
        self.primary.stop()
        self.primary.start()
        self.replica.start()
        for node in (self.primary, self.replica):
            node.wait_ready()
            self.assertEqual(count(node.path("a.db")), 100)
