"""Tests the subcommands that connect to a running node."""

import concurrent.futures
import json
import os
import re
import threading
import unittest

from cases import ClusterCase, as_root, connect, count, fill, integrity, settled_position, wait_until


class Status(ClusterCase):
    def test_table_and_json(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        fill(db, 10)
        settled_position(primary, replica, "a.db")
        out, _ = self.sluice("status", "--url", primary.url)
        self.assertRegex(out, r"(?m)^role +primary$")
        self.assertRegex(out, r"(?m)^a\.db +\d")
        out, _ = self.sluice("status", environment={"SLUICE_URL": replica.url})
        self.assertRegex(out, r"(?m)^role +replica$")
        self.assertIn("connected, up to date", out)
        out, _ = self.sluice("status", "--json", "--url", replica.url)
        self.assertEqual(json.loads(out)["role"], "replica")

    def test_reports_unreachable_node(self):
        _, err = self.sluice("status", "--url", "http://127.0.0.1:1", code=3)
        self.assertIn("http://127.0.0.1:1", err)


class ImportExport(ClusterCase):
    def test_export_is_consistent_during_writes(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"), check_same_thread=False)
        self.addCleanup(db.close)
        db.execute("PRAGMA journal_mode=wal")
        db.execute("CREATE TABLE pair(a INTEGER, b INTEGER)")
        db.execute("INSERT INTO pair VALUES(0, 0)")
        fill(db, 5000)
        idle = settled_position(primary, replica, "a.db")
        stop = threading.Event()

        def write():
            n = 0
            while not stop.is_set():
                n += 1
                db.execute("BEGIN")
                db.execute("UPDATE pair SET a = ?", (n,))
                db.execute("UPDATE t SET text = ? WHERE id = ?", (f"changed {n}", n % 5000))
                db.execute("UPDATE pair SET b = ?", (n,))
                db.execute("COMMIT")

        writer = self.enterContext(concurrent.futures.ThreadPoolExecutor(1)).submit(write)
        try:
            wait_until(lambda: writer.done() or replica.position("a.db") != idle, 30, "the writer's commits reach the replica")
            for n, node in enumerate((primary, replica, primary, replica)):
                out = os.path.join(self.root, f"out{n}.db")
                self.sluice_to_file(out, "db", "export", "--name", "a.db", "--url", node.url)
                self.assertEqual(integrity(out), "ok")
                copy = connect(out)
                a, b = copy.execute("SELECT a, b FROM pair").fetchone()
                copy.close()
                self.assertEqual(a, b)
        finally:
            stop.set()
            writer.result()

    def test_export_does_not_overwrite(self):
        primary = self.node("primary")
        db = connect(primary.path("a.db"))
        fill(db, 10)
        db.close()
        out = self.file("out.db", "retained")
        _, err = self.sluice("db", "export", "--name", "a.db", "--url", primary.url, out, code=1)
        self.assertIn("--force", err)
        with open(out, encoding="utf-8") as file:
            self.assertEqual(file.read(), "retained")
        os.mkfifo(out + ".fifo")
        _, err = self.sluice("db", "export", "--force", "--name", "a.db", "--url", primary.url, out + ".fifo", code=1)
        self.assertIn("not a regular file", err)
        self.sluice_to_file(out, "db", "export", "--force", "--name", "a.db", "--url", primary.url)
        self.assertEqual(count(out), 10)
        _, err = self.sluice("db", "export", "--name", "none.db", "--url", primary.url, out + "2", code=1)
        self.assertIn("none.db", err)
        self.assertFalse([name for name in os.listdir(self.root) if name.startswith("out.db2")])

    def test_import_new_and_replace(self):
        primary, replica = self.pair()
        first = self.database_file("first.db", rows=300, journal_mode="wal")
        out, _ = self.sluice("db", "import", "--url", primary.url, "--name", "tenants/1.db", first)
        self.assertIn("imported tenants/1.db", out)
        settled_position(primary, replica, "tenants/1.db")
        self.assertEqual(count(replica.path("tenants/1.db")), 300)
        second = self.database_file("second.db", rows=50, page_size=1024)
        _, err = self.sluice("db", "import", "--url", primary.url, "--name", "tenants/1.db", second, code=1)
        self.assertIn("--replace", err)
        self.sluice("db", "import", "--url", primary.url, "--name", "tenants/1.db", "--replace", second)
        settled_position(primary, replica, "tenants/1.db")
        self.assertEqual(count(primary.path("tenants/1.db")), 50)
        self.assertEqual(count(replica.path("tenants/1.db")), 50)
        self.assertEqual(integrity(replica.path("tenants/1.db")), "ok")

    def test_import_fills_an_empty_file_but_keeps_other_files(self):
        node = self.node("primary")
        source = self.database_file("source.db", rows=30)
        early = self.connection_process(node.path("app.db"))
        self.assertEqual(early.value("SELECT count(*) FROM sqlite_master"), 0)
        self.sluice("db", "import", "--url", node.url, "--name", "app.db", source)
        self.assertEqual(early.value("SELECT count(*) FROM t"), 30)
        with open(node.path("note"), "w", encoding="ascii") as note:
            note.write("text")
        _, err = self.sluice("db", "import", "--url", node.url, "--name", "note", "--replace", source, code=1)
        self.assertIn("choose another name", err)

    def test_import_refuses_invalid_or_incomplete_database(self):
        primary, replica = self.pair()
        good = self.database_file("good.db", rows=2000)
        with open(good, "rb") as file:
            image = file.read()
        cut = os.path.join(self.root, "cut.db")
        damaged = os.path.join(self.root, "damaged.db")
        with open(cut, "wb") as file:
            file.write(image[:-5000])
        with open(damaged, "wb") as file:
            file.write(image[:8192] + b"\xff" * 4096 + image[12288:])
        for path, words in ((self.file("text.db", "hello " * 1000), "not a SQLite database"), (cut, "truncated"),
                            (damaged, "damaged"), (self.file("empty.db"), "empty")):
            _, err = self.sluice("db", "import", "--url", primary.url, path, code=1)
            self.assertIn(words, err)
        self.assertEqual(primary.status()["databases"], [])
        _, err = self.sluice("db", "import", "--url", replica.url, good, code=3)
        self.assertIn(primary.url, err)
        _, err = self.sluice("db", "import", "--url", primary.url, "--name", "../x.db", good, code=1)
        self.assertIn("is not a clean relative path", err)


class VerifyAndLog(ClusterCase):
    def test_verify_finds_a_flipped_byte(self):
        primary, replica = self.pair()
        db = connect(primary.path("a.db"))
        fill(db, 3000)
        db.close()
        settled_position(primary, replica, "a.db")
        for node in (primary, replica):
            out, _ = self.sluice("db", "check", "--integrity", "--url", node.url)
            self.assertRegex(out, r"a\.db: ok, \d+ pages at TXID [0-9a-f]{16}, integrity_check: ok")
        with as_root(), open(os.path.join(primary.data, "fs", "a.db"), "r+b", 0) as file:
            before = os.stat(file.fileno())
            file.seek(4096 * 7 + 100)
            byte = file.read(1)
            file.seek(4096 * 7 + 100)
            file.write(bytes([byte[0] ^ 1]))
            os.utime(file.fileno(), ns=(before.st_atime_ns, before.st_mtime_ns))  # a failing disk keeps the time
        out, _ = self.sluice("db", "check", "a.db", "--url", primary.url, code=1)
        self.assertIn("MISMATCH", out)
        self.assertIn("pages that differ: 1 8", out)
        out, _ = self.sluice("db", "check", "a.db", "--json", "--url", primary.url, code=1)
        self.assertEqual(json.loads(out)["bad_pages"], [8])

    def test_log(self):
        primary = self.node("primary")
        db = connect(primary.path("a.db"))
        self.addCleanup(db.close)
        fill(db, 10)
        db.execute("INSERT INTO t VALUES(100, 'x')")
        txid = primary.position("a.db").split("/")[0]
        out, _ = self.sluice("repair", "log", "list", "a.db", "--url", primary.url)
        self.assertIn(txid, out)
        out, _ = self.sluice("repair", "log", "list", "a.db", "--json", "--url", primary.url)
        records = json.loads(out)["records"]
        self.assertEqual(records[0]["min_txid"], "0000000000000001")
        for one, following in zip(records, records[1:]):
            self.assertEqual(int(following["min_txid"], 16), int(one["max_txid"], 16) + 1)
            self.assertEqual(following["pre_checksum"], one["post_checksum"])
        out, _ = self.sluice("repair", "log", "dump", "a.db", txid, "--url", primary.url)
        self.assertIn("(correct)", out)
        self.assertRegex(out, r"(?m)^page +\d+")
        target = os.path.join(self.root, "one.ltx")
        self.sluice_to_file(target, "repair", "log", "extract", "a.db", "1", "--url", primary.url)
        with open(target, "rb") as file:
            self.assertEqual(file.read(4), b"LTX1")
        self.sluice("repair", "log", "dump", "a.db", "99999", "--url", primary.url, code=1)
        self.sluice("repair", "log", "dump", "a.db", "x", "--url", primary.url, code=1)


class Help(ClusterCase):
    def check_help(self, *words):
        """Checks a command and those below it. Returns the names of the latter."""
        short, full = (self.sluice(*words, flag)[0] for flag in ("--help", "--help-all"))
        self.assertLessEqual(max(map(len, (short + full).splitlines())), 100, words)
        heading, *examples = short.split("\n\n")[1].splitlines()
        self.assertEqual(heading, "Examples:", words)
        names = re.findall(r"(?m)^  ([a-z][a-z-]+)  ", short)
        for flag in [] if names else re.findall(r" (--[\w-]+)", " ".join(examples)):
            self.assertRegex(short, rf"(?m)^  {flag}\s")
        for name in names:
            self.check_help(*words, name)
        return names

    def test_help_begins_with_examples_and_fits_100_columns(self):
        commands = self.check_help()
        self.assertEqual(commands[:3], ["protect", "volumes", "mount"])
        self.assertLessEqual(len(commands), 14)
        self.assertEqual([name for name in commands if "internal" in name], [])
        self.assertEqual(len(re.findall(r"(?m)^  --", self.sluice("mount", "--help")[0])), 14)
        self.assertRegex(self.sluice("mount", "--help-all")[0], r"\nCommits:\n  --replica-writes ")

    def test_former_names_are_unknown_commands(self):
        for former in ("init", "cert", "promote", "forget", "sync-mode", "branch", "adopt", "diverged", "log", "point", "verify", "follow",
                       "backup sync", "backup take-over"):
            self.assertIn(f"'{former.split()[-1]}' is not a command", self.sluice(*former.split(), code=2)[1])

    def test_commands_of_litefs_work_but_are_not_listed(self):
        for name, group in ("run", "cluster"), ("import", "db"), ("export", "db"):
            self.assertIn(f"Usage: sluice {group} {name} [OPTIONS]", self.sluice(name, "--help")[0])
            self.assertNotRegex(self.sluice("--help")[0], rf"(?m)^  {name} ")

    def test_mistyped_word_gets_a_suggestion(self):
        for words, meant in ("stauts", "status"), ("backup lsit", "list"), ("mount --backups=secret /x", "--backup"):
            error = self.sluice(*words.split(), code=2)[1]
            self.assertIn(f"did you mean '{meant}'?", error)
            self.assertNotIn("secret", error)
        self.assertNotIn("did you mean", self.sluice("xyzzy", code=2)[1])

    def test_set_takes_only_valid_keys_without_a_flag(self):
        for text, cause in ("colour=red", "KEY=VALUE"), ("unmount-wait", "KEY=VALUE"), ("unmount-wait=x", "duration"), ("sync=2", "--sync"):
            self.assertIn(cause, self.sluice("mount", "--set", text, code=2)[1])

    def test_version_and_usage_errors(self):
        out, _ = self.sluice("version")
        self.assertRegex(out, r"^sluice \d+\.\d+\.\d+")
        self.assertIn("Usage: sluice cluster run", self.sluice("help", "run", "--", "false")[0])
        self.sluice(code=2)
        self.sluice("fly", code=2)
        _, err = self.sluice("status", "--colour", code=2)
        self.assertIn("--colour", err)


if __name__ == "__main__":
    unittest.main()
