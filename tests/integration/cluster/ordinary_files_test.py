"""The mount behaves like an ordinary directory for files that are not databases."""

import contextlib
import fcntl
import os
import pathlib
import random
import socket
import sqlite3
import stat
import subprocess
import tempfile
import unittest

from cases import ClusterCase, as_root, connect, count, fill, wait_until


class OrdinaryFiles(ClusterCase):
    def setUp(self):
        super().setUp()
        self.primary = self.node("primary")
        self.mount = pathlib.Path(self.primary.mount)
        db = connect(self.mount / "app.db")
        fill(db, 3)
        db.close()

    def hot_restart(self):
        self.primary.wait_worker(self.primary.kill_worker())

    def test_recursive_tools(self):
        subprocess.run(["sh", "-pec", """mkdir d; echo text >d/a; ln d/a d/b; ln -s a d/c; mkfifo d/fifo
            chown -R $(id -u) .; chmod -R g+w .; du -s .; tar cf ../all.tar .; cp -a . ../copy
            find . -mindepth 1 -delete; tar xf ../all.tar; rm -rf d; cp -a ../copy/d ."""],
                       cwd=self.mount, check=True, timeout=60, stdout=subprocess.DEVNULL)
        self.assertEqual(count(self.mount / "app.db"), 3)
        self.assertEqual((self.mount / "d/a").stat().st_nlink, 2)

    def test_socket_fifo_and_fallocate(self):
        os.mkfifo(self.mount / "fifo")
        with (socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client,
              open(self.mount / "fifo", "r+b", 0) as fifo, tempfile.TemporaryFile(dir=self.mount) as file):
            server.bind(self.primary.path("socket"))
            server.listen()
            self.hot_restart()
            client.connect(self.primary.path("socket"))
            (self.mount / "fifo").write_bytes(b"x")
            self.assertEqual(fifo.read(1), b"x")
            file.write(b"x")
        subprocess.run(["fallocate", "-l", "8192", self.mount / "space"], check=True, timeout=60)
        self.assertEqual((self.mount / "space").read_bytes(), bytes(8192))

    def test_fifo_and_socket_under_a_removed_name_fail_no_sync(self):
        for name, kind in (("fifo", stat.S_IFIFO), ("socket", stat.S_IFSOCK)):
            (self.mount / name).touch()
            (self.mount / name).unlink()
            os.mknod(self.mount / name, kind | 0o600)
            with open(self.mount / "upload", "wb", 0) as file:
                file.write(b"data")
                os.fsync(file.fileno())

    def test_truncation_does_not_copy_reserved_space(self):
        def written():
            with as_root(), open(f"/proc/{self.primary.worker()}/io", encoding="ascii") as counters:
                return int(counters.read().split()[3])

        before = written()
        with open(self.mount / "block", "wb", 0) as file:
            os.posix_fallocate(file.fileno(), 0, 64 << 20)
            file.write(b"x" * 5000)
            os.fsync(file.fileno())
            file.truncate(5000)
        self.assertLess(written() - before, 4 << 20)

    def test_program_empties_its_own_idle_database(self):
        path = self.mount / "app.db"
        for empty in (lambda: path.write_bytes(b""), lambda: os.truncate(path, 0)):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            with contextlib.closing(connect(path)) as db:
                db.execute("SELECT * FROM t").fetchall()
                empty()
                fill(db, 2)
            self.assertEqual(count(path), 2)
            self.primary.verify("app.db")

    def test_download_of_a_database_does_not_hold_its_directory(self):
        (self.mount / "current").mkdir()
        content = (self.mount / "app.db").read_bytes()
        (self.mount / "current/map.gpkg").write_bytes(content)
        with open(self.mount / "current/map.gpkg", "rb") as download:
            os.rename(self.mount / "current", self.mount / "old")
            self.assertEqual(download.read(), content)

    def test_open_directory_outlives_its_name(self):
        for name in ("old", "new"):
            (self.mount / name).mkdir()
        directory = os.open(self.mount / "old", os.O_RDONLY)
        self.addCleanup(os.close, directory)
        before = os.fstat(directory)
        os.rename(self.mount / "new", self.mount / "old")
        self.assertEqual((os.fstat(directory).st_ino, os.fstat(directory).st_nlink), (before.st_ino, 0))

    def test_hard_links_match_a_plain_directory(self):
        plain = pathlib.Path(self.root, "plain")
        names = ("a", "b", "d/a", "d/b")
        held = {self.mount: [], plain: []}
        for root in held:
            (root / "d").mkdir(parents=True)

        def step(root, action, one, other, text):
            files, error = held[root], None
            try:
                if action == "write":
                    (root / one).write_text(text)
                elif action == "open":
                    files.append(self.enterContext(open(root / one, "rb", 0)))
                elif action == "unlink":
                    (root / one).unlink()
                else:
                    getattr(os, action)(root / one, root / other)
            except OSError as failure:
                error = failure.errno
            return (error, [(os.fstat(f.fileno()).st_nlink, os.pread(f.fileno(), 99, 0)) for f in files],
                    [p.exists() and (p.stat().st_nlink, p.read_text()) for p in (root / name for name in names)])
        choices = random.Random(1)
        for number in range(300):
            action = (choices.choice(("write", "open", "unlink", "link", "link", "rename")), *choices.sample(names, 2), str(number))
            self.assertEqual(step(self.mount, *action), step(plain, *action), action)
            if number % 100 == 50:
                self.hot_restart()

    def test_hard_links_share_locks_and_content_after_a_restart(self):
        (self.mount / "a").write_text("old")
        os.link(self.mount / "a", self.mount / "b")
        self.primary.stop()
        self.primary.start()
        with open(self.mount / "a", "r+b", 0) as a:
            (self.mount / "a").unlink()
            with open(self.mount / "b", "rb", 0) as b:
                self.assertEqual(b.read(), b"old")
                a.write(b"new")
                self.assertEqual(os.pread(b.fileno(), 3, 0), b"new")
                self.assertEqual(os.fstat(b.fileno()).st_nlink, 1)
                fcntl.flock(a, fcntl.LOCK_EX)
                self.assertRaises(BlockingIOError, fcntl.flock, b, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_sqlite_does_not_turn_a_linked_file_into_a_database(self):
        (self.mount / "a").write_bytes(random.Random(1).randbytes(8192))
        os.link(self.mount / "a", self.mount / "b")
        self.assertRaises(sqlite3.DatabaseError, count, self.mount / "a")
        self.assertEqual(self.primary.position("a"), "")
        (self.mount / "b").write_text("still an ordinary file")

    def test_a_database_never_has_two_names(self):
        a, b, database = (self.mount / name for name in ("a", "b", "app.db"))
        a.touch()
        os.link(a, b)
        self.assertRaises(PermissionError, os.link, database, self.mount / "c")
        self.assertRaises(PermissionError, os.link, a, self.mount / "app.db-wal")
        self.assertRaises(PermissionError, os.rename, a, self.mount / "later.db-wal")
        self.assertRaises(PermissionError, (self.mount / "b-journal").touch)
        content = database.read_bytes()
        a.write_bytes(content)
        self.assertEqual((b.read_bytes(), self.primary.position("a")), (content, ""))
        a.unlink()
        b.write_bytes(content)
        self.assertEqual(count(b), 3)
        wait_until(lambda: self.primary.position("b"), 10, "capture after the asynchronous release of the file")


if __name__ == "__main__":
    unittest.main()
