"""I12: links and special files never lead a node out of its data directory or block it."""

import os
import pathlib
import socket
import stat
import unittest

from cases import OTHER_USER, ROOT, USER, ClusterCase, as_root, as_user, connect, count, fill, settled_position, wait_until


def write(path, rows=3, start=0, mode="delete"):
    db = connect(path)
    db.execute(f"PRAGMA journal_mode={mode}")
    fill(db, rows, start)
    db.close()


def make_socket(path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)


class Confinement(ClusterCase):
    user = ROOT

    def setUp(self):
        super().setUp()
        self.outside = pathlib.Path(self.root, "outside")
        self.outside.mkdir()
        self.secret = self.outside / "app.db"
        write(self.secret, 50)
        self.content = self.secret.read_bytes()
        self.makers = (os.mkfifo, os.mkdir, make_socket, lambda path: os.symlink(self.secret, path))

    def tearDown(self):
        self.assertEqual(os.listdir(self.outside), ["app.db"])
        self.assertEqual(self.secret.read_bytes(), self.content)

    def test_link_in_place_of_a_directory_on_a_replica(self):
        primary, replica = self.pair()
        os.symlink(self.outside, os.path.join(replica.data, "fs/d"))  # as if it were left from a time as the primary
        os.mkdir(primary.path("d"))
        write(primary.path("d/app.db"))
        settled_position(primary, replica, "d/app.db", 10)
        self.assertEqual(count(replica.path("d/app.db")), 3)

    def test_link_in_place_of_a_database_or_its_directory(self):
        primary, replica = self.pair()
        os.mkdir(primary.path("d"))
        for name in ("app.db", "d/app.db"):
            write(primary.path(name))
            settled_position(primary, replica, name, 10)
        os.symlink(self.secret, primary.path("link"))
        os.rename(primary.path("link"), primary.path("app.db"))
        os.unlink(primary.path("d/app.db"))
        os.rmdir(primary.path("d"))
        os.symlink(self.outside, primary.path("d"))

        def deleted():
            return all(d["pages"] == 0 and "fault" not in d for n in (primary, replica) for d in n.status()["databases"])
        wait_until(deleted, 10, "both databases are deleted")
        for node in (primary, replica):
            node.kill()
            node.start()
        replica.wait_ready(10)
        self.assertTrue(deleted())

    def test_special_files_where_a_replica_needs_a_name(self):
        primary, replica = self.pair()
        for number, make in enumerate(self.makers):
            for suffix in ("", "-wal", "-shm", "-journal"):
                name = f"{number}{suffix}.db"
                make(os.path.join(replica.data, "fs", name + suffix))
                write(primary.path(name))
                settled_position(primary, replica, name, 10)
                self.assertEqual(count(replica.path(name)), 3)

    def databases_with_special_side_files(self, primary):
        names = []
        for number, make in enumerate(self.makers):
            for suffix in ("-wal", "-shm", "-journal"):
                names.append(f"{number}{suffix}.db")
                write(primary.path(names[-1]))
                with as_root():  # the mount refuses it beside a database, but an earlier version did not
                    make(os.path.join(primary.data, "fs", names[-1] + suffix))
        return names

    def check_replication(self, primary, replica, names):
        for name in names:
            write(primary.path(name), start=3)
            settled_position(primary, replica, name, 10)
            self.assertEqual(count(replica.path(name)), 6)

    def test_special_side_files_across_a_handoff(self):
        primary, replica = self.elected_pair()
        names = self.databases_with_special_side_files(primary)
        replica.promote()
        self.check_replication(replica, primary, names)

    def test_special_side_files_across_restart_and_demotion(self):
        primary, replica = self.pair()
        names = self.databases_with_special_side_files(primary)
        primary.kill()
        primary.start()
        for name in names:
            settled_position(primary, replica, name, 10)
            primary.verify(name)
            self.assertEqual(count(replica.path(name)), 3)
        primary.stop()
        replica.stop()
        primary.primary_url, replica.primary_url = replica.url, None
        replica.start()
        primary.start()
        self.check_replication(replica, primary, names)

    def test_data_directory_behind_a_link_and_exports_are_private(self):
        node = self.node("primary", start=False)
        os.chmod(node.data, 0o755)
        os.symlink(node.data, node.data + "-link")
        node.data += "-link"
        node.start()
        write(node.path("app.db"), mode="wal")
        copy = os.path.join(self.root, "copy")
        self.sluice("db", "export", "--url", node.url, "--name", "app.db", copy)
        self.assertEqual(count(copy), 3)
        for path in (copy, node.data, node.data + "/log", node.data + "/tmp", node.data + "/lost+found"):
            self.assertEqual(stat.S_IMODE(os.stat(path).st_mode) & 0o077, 0, path)

    def test_import_follows_no_link(self):
        node = self.node("primary")
        os.symlink(self.outside, node.path("d"))
        os.symlink(self.secret, node.path("link.db"))
        source = self.database_file("source.db")
        for name in ("d/app.db", "d/new.db", "d/sub/new.db", "link.db"):
            self.sluice("db", "import", "--url", node.url, "--replace", "--name", name, source, code=1)
        self.sluice("db", "import", "--url", node.url, "--replace", "--name", "plain.db", source)

    def test_import_leaves_a_named_super_journal_alone(self):
        node = self.node("primary")
        write(node.path("app.db"))
        client = self.connection_process(node.path("app.db"))
        client.execute("PRAGMA cache_size=1", "BEGIN", "INSERT INTO t VALUES(9, zeroblob(200000))")
        client.kill()
        name = bytes(self.secret)
        with open(node.path("app.db-journal"), "r+b") as journal:
            magic = journal.read(8)
            journal.seek(0, os.SEEK_END)
            journal.write(bytes(4) + name + len(name).to_bytes(4, "big") + sum(name).to_bytes(4, "big") + magic)
        self.sluice("db", "import", "--url", node.url, "--replace", "--name", "app.db", self.database_file("source.db"))
        self.assertEqual(count(node.path("app.db")), 100)

    def test_import_runs_as_the_owner(self):
        node = self.node("primary", extra=["--owner", f"{USER}:{USER}"])
        source = self.database_file("source.db")
        self.sluice("db", "import", "--url", node.url, "--name", "a/b/app.db", source)
        with as_user(USER):
            write(node.path("a/b/app.db"), start=100)
        os.chown(node.path("a/b/app.db"), OTHER_USER, OTHER_USER)
        self.sluice("db", "import", "--url", node.url, "--replace", "--name", "a/b/app.db", source)
        self.assertEqual(os.stat(node.path("a/b/app.db")).st_uid, OTHER_USER)
        self.assertEqual(count(node.path("a/b/app.db")), 100)


if __name__ == "__main__":
    unittest.main()
