"""Databases with long names and unusual bytes."""

import errno
import json
import os
import shutil
import unittest

from cases import ClusterCase, as_root, connect, count, fill, settled_position, wait_until

LONG = "d" * 200 + "/" + "%" * 247
NAMES = (LONG, "e" * 255 + "/a", "n" * 220, "a %2F?x=1#y+", "line\nbreak\t\x1b[1m", "\udcff", "\udcfe", "-dash", ".dot", "x-pos")


def write(node, name, start=0):
    os.makedirs(os.path.dirname(node.path(name)), exist_ok=True)
    db = connect(node.path(name))
    db.execute("PRAGMA journal_mode=wal")
    fill(db, 3, start)
    return db


class Names(ClusterCase):
    def test_replication_across_restarts(self):
        primary = self.node("p")
        replica = self.node("r", primary)

        def check(rows):
            for name in NAMES:
                settled_position(primary, replica, name, 10)
                self.assertEqual(count(replica.path(name)), rows)
        connections = [write(primary, name) for name in NAMES]
        check(3)
        for node in (primary, replica):
            node.wait_worker(node.kill_worker())
        for db in connections:
            fill(db, 3, 3)
            db.close()
        check(6)
        positions = [primary.position(name) for name in NAMES]
        for node in (primary, replica):
            node.stop()
            node.start()
            self.assertEqual([node.position(name) for name in NAMES], positions)

    def test_commands_and_output(self):
        node = self.node("p")
        source, copy = self.database_file("source.db"), os.path.join(self.root, "copy")
        output = ""
        for name in NAMES:
            output += self.sluice("db", "import", "--url", node.url, "--name=" + name, source)[0]
            output += self.sluice("db", "export", "--url", node.url, "--force", "--name=" + name, copy)[0]
            output += self.sluice("db", "check", "--url", node.url, "--integrity", "--", name)[0]
        output += self.sluice("db", "check", "--url", node.url, "no\nbreak", code=1)[1]
        output += self.sluice("status", "--url", node.url)[0] + node.log_tail(1000)
        self.assertNotRegex(output, "\x1b|\nbreak")
        series = [line.rsplit(" ", 1)[0] for line in node.get("/metrics")[1].decode().split("\n")
                  if line.startswith("sluice_db_pages{")]
        self.assertEqual(len(set(series)), len(NAMES))

    def test_diverged_transactions_of_a_long_name(self):
        old, new = self.pair()
        write(old, LONG).close()
        settled_position(old, new, LONG, 10)
        new.stop()
        write(old, LONG, 3).close()
        old.stop()
        old.primary_url, new.primary_url = new.url, None
        new.start()
        write(new, LONG, 10).close()
        old.start()
        settled_position(new, old, LONG, 10)
        reports = wait_until(lambda: json.loads(old.get("/v1/diverged")[1]), 10, "a report")
        copy = os.path.join(self.root, "copy")
        self.sluice("repair", "diverged", "export", "--url", old.url, LONG, reports[0]["id"], copy)
        with as_root():
            self.assertEqual(count(copy), 6)

    def test_names_beyond_the_limit(self):
        node = self.node("p")
        write(node, "d/app.db").close()
        deep = node.path("/".join(["x" * 250] * 5))
        os.makedirs(deep)
        source = self.database_file("source.db")
        for action, origin, target in ((os.rename, node.path("d/app.db"), node.path("n" * 252)),
                                       (os.rename, node.path("d"), deep + "/d")):
            with self.assertRaises(OSError) as refused:
                action(origin, target)
            self.assertEqual(refused.exception.errno, errno.ENAMETOOLONG)
        shutil.rmtree(node.path("x" * 250))
        node.stop()
        with as_root():
            shutil.copy(source, os.path.join(node.data, "fs", "n" * 255))
        node.start()
        self.assertIn("choose a shorter one", self.sluice("status", "--url", node.url)[0])
        shutil.move(node.path("n" * 255), node.path("short.db"))
        wait_until(lambda: node.position("short.db"), 10, "the moved database is captured")
        self.assertNotIn("choose a shorter one", self.sluice("status", "--url", node.url)[0])


if __name__ == "__main__":
    unittest.main()
