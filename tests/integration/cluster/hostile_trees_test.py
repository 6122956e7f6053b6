"""Tests I24: what the mount accepts, the backup returns."""

import contextlib
import errno
import os
import random
import shutil
import sqlite3
import stat
import subprocess

from backup_case import BackupCase, add_rows
from cases import as_root, settle
from files_test import write

LONGEST_PATH = 4095
SIDE_SUFFIXES = (b"-wal", b"-shm", b"-journal", b"-mj0123459AB", b"-pos")
ODD_NAMES = (b"notes.db", b"a.sqlite", b"x", b" ", b"-rf", b"a b", b"trailing.", b"new\nline", b"cr\r", b"\x1b[31m", b"\x01", b"\xff\xfe",
             b"%2F", b"%H", b"100%", b"a+b&c=d", b"<\"'>", b"back\\slash", b"?#*", b"$(id)", "e\u0301".encode(), "\uffff".encode(),
             "\ue000".encode(), b"ltx", b"0000", b".sluice", b".history", b"...", b"n" * 251, b"n" * 255, b"%" * 200, "\u20ac".encode() * 85)
# The mount's refusals, and the errors that these operations also meet in a plain directory.
REFUSALS = {errno.ENAMETOOLONG, errno.EILSEQ, errno.EROFS, errno.EACCES, errno.EPERM}
CONFLICTS = {errno.EEXIST, errno.ENOTEMPTY, errno.EISDIR, errno.ENOTDIR, errno.EINVAL, errno.ELOOP}


@contextlib.contextmanager
def opened(top, parts):
    """Yields a descriptor of a directory, whose path may be too long for a system call."""
    directory = os.open(top, os.O_RDONLY)
    try:
        for part in parts:
            below = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
            os.close(directory)
            directory = below
        yield directory
    finally:
        os.close(directory)


def open_in(directory, name, mode):
    return open(name, mode, opener=lambda path, flags: os.open(path, flags | os.O_NOFOLLOW, 0o644, dir_fd=directory))


@as_root()
def read_tree(top, parts=()):
    """Returns None for each directory, the target of each link as a string, and the bytes of each file."""
    tree = {}
    with opened(top, parts) as directory:
        for name in map(os.fsencode, os.listdir(directory)):
            kind = os.stat(name, dir_fd=directory, follow_symlinks=False).st_mode
            if stat.S_ISDIR(kind):
                tree[*parts, name] = None
            elif stat.S_ISLNK(kind):
                tree[*parts, name] = os.fsdecode(os.readlink(name, dir_fd=directory))
            else:
                with open_in(directory, name, "rb") as file:
                    tree[*parts, name] = file.read()
    for path in [path for path, content in tree.items() if content is None]:
        tree.update(read_tree(top, path))
    return tree


def make_directories(top, parts):
    for depth, part in enumerate(parts):
        with opened(top, parts[:depth]) as directory, contextlib.suppress(FileExistsError):
            os.mkdir(part, dir_fd=directory)


def deep(length):
    """The parts of a path of `length` bytes, which begins with a/."""
    parts = [b"a"] + [b"d" * 199] * ((length - 3) // 200)
    return (*parts, b"e" * (length - len(b"/".join(parts)) - 1))


class RandomTree:
    """Changes the directory `top` at random, and keeps what it must have then."""

    def __init__(self, top, seed, database):
        self.top, self.random, self.database = top, random.Random(seed), database
        self.expected = {}
        self.refusals = 0

    def new_path(self):
        directories = sorted(path for path, content in self.expected.items() if content is None)
        parent = self.random.choice([(), *directories[-8:], *sorted(directories, key=len)[-3:]])
        name = self.random.choice([*ODD_NAMES, *(path[-1] for path in self.expected if path[:-1] == parent)])
        if self.random.random() < 0.3:
            name = (name + self.random.choice(SIDE_SUFFIXES))[-255:]
        return (*parent, name)

    def pairs_with_a_database(self, tree):
        """An empty file is a valid side file, which SQLite itself would consume."""
        return any(content == self.database and tree.get((*path[:-1], path[-1] + suffix)) == b""
                   for path, content in tree.items() for suffix in SIDE_SUFFIXES)

    def apply(self, after, change):
        if self.pairs_with_a_database(after):
            return
        try:
            change()
        except OSError as error:
            if error.errno not in REFUSALS | CONFLICTS:
                raise
            self.refusals += error.errno in REFUSALS
        else:
            self.expected = after

    def add(self, content, make, path=None):
        path = path or self.new_path()
        with opened(self.top, path[:-1]) as directory:
            self.apply({**self.expected, path: content}, lambda: make(directory, path[-1]))
        return path

    def write(self):
        content = self.random.choice([b"", self.database, self.database, self.random.randbytes(self.random.choice([1, 700, 8192]))])

        def make(directory, name):
            file = open_in(directory, name, "xb")
            try:
                with file:
                    file.write(content)
            except OSError:  # the creation was an operation of its own
                os.unlink(name, dir_fd=directory)
                raise
        self.add(content, make)

    def make_directory(self, path=None):
        return self.add(None, lambda directory, name: os.mkdir(name, dir_fd=directory), path)

    def descend(self):
        path = self.make_directory()
        for _ in range(self.random.randrange(16)):
            if self.expected.get(path, b"") is None:
                path = self.make_directory((*path, b"d" * self.random.choice([1, 255])))

    def symlink(self):
        target = os.fsdecode(self.random.choice([*ODD_NAMES, b"t" * 4000]))
        self.add(target, lambda directory, name: os.symlink(target, name, dir_fd=directory))

    def rename(self):
        source, target = self.random.choice(sorted(self.expected)), self.new_path()
        after = {path: content for path, content in self.expected.items() if path[:len(source)] != source}
        after.update({target + path[len(source):]: content for path, content in self.expected.items() if path[:len(source)] == source})
        with opened(self.top, source[:-1]) as old, opened(self.top, target[:-1]) as new:
            self.apply(after, lambda: os.rename(source[-1], target[-1], src_dir_fd=old, dst_dir_fd=new))

    def remove(self):
        path = self.random.choice(sorted(self.expected))
        with opened(self.top, path[:-1]) as directory:
            remove = os.rmdir if self.expected[path] is None else os.unlink
            self.apply({other: content for other, content in self.expected.items() if other != path}, lambda: remove(path[-1], dir_fd=directory))

    def step(self):
        additions = [self.write] * 6 + [self.make_directory, self.descend, self.symlink]
        self.random.choice(additions + ([self.rename] * 4 + [self.remove] if self.expected else []))()


class TreeCase(BackupCase):
    def assert_tree(self, top, expected, what):
        found = read_tree(top)
        wrong = [b"/".join(path) for path in sorted({*found, *expected}) if found.get(path, 0) != expected.get(path, 0)]
        self.assertFalse([(len(path), path[-80:]) for path in wrong], what)

    def assert_backup_has(self, node, expected):
        self.sync(node)
        self.sluice("status", "--check", "--url", node.url)
        copy = self.output()
        self.addCleanup(subprocess.run, ["rm", "-rf", copy], check=True)
        self.sluice("restore", "--all", "-o", copy, self.url())
        self.assert_tree(copy, expected, "the restore")


class Names(TreeCase):
    def test_uploads_named_like_side_files_are_backed_up(self):
        primary = self.backed_up()
        add_rows(primary.path("gone.db"))
        os.unlink(primary.path("gone.db"))
        expected = {(b"empty",): b"", (b"text.db",): b"text"}
        for base in b"notes.db", b"notes.sqlite", b"travel", b"gone.db", b"empty", b"text.db":
            expected.update({(base + suffix,): os.urandom(5000) for suffix in SIDE_SUFFIXES})
        expected[b"blank.db-wal",] = b""
        for (name,), content in expected.items():
            with open(primary.path(os.fsdecode(name)), "wb") as file:
                file.write(content)
        self.assert_backup_has(primary, expected)

    def test_names_of_a_database_are_refused_to_other_files(self):
        primary = self.backed_up()
        add_rows(primary.path("travel"), journal_mode="delete")
        write(primary.path("upload"), b"precious")
        for name in (primary.path("travel" + suffix) for suffix in ("-wal", "-shm", "-journal", "-mj0123459AB")):
            self.assertRaises(PermissionError, os.rename, primary.path("upload"), name)
            self.assertRaises(PermissionError, os.mkdir, name)
            self.assertRaises(PermissionError, os.symlink, "upload", name)
        for suffix in "-wal", "-shm", "-journal":
            self.assertRaises(PermissionError, write, primary.path("travel" + suffix), b"precious")
        self.assertIn("SQLite needs this name for the database travel", primary.log_tail())

    def test_database_takes_no_ordinary_file_for_its_own(self):
        primary = self.backed_up()
        top = os.fsencode(primary.mount)
        expected = {(b"a.db-wal",): b"notes", (b"b.db-journal",): b"a diary", (b"c.db-shm",): b"more notes"}
        for (name,), content in expected.items():
            with open(os.path.join(top, name), "wb") as file:
                file.write(content)
        outside = self.database_file("outside.db")
        with open(outside, "rb") as file:
            expected[b"moved.db",] = expected[b"a.db",] = file.read()
        shutil.copyfile(outside, primary.path("a.db"))
        shutil.copyfile(outside, primary.path("moved.db"))
        self.assertRaises(PermissionError, os.rename, primary.path("moved.db"), primary.path("b.db"))
        self.assertIn("rename that first", primary.log_tail())
        self.assertRaises(sqlite3.Error, add_rows, primary.path("c.db"), journal_mode="off")
        os.unlink(primary.path("c.db"))
        self.assert_backup_has(primary, expected)
        primary.stop()
        primary.start()
        self.assert_backup_has(primary, expected)

    def test_longest_path_is_returned_and_a_longer_one_refused(self):
        primary = self.backed_up()
        longest = deep(LONGEST_PATH)
        make_directories(primary.mount, longest[:-1])
        with opened(primary.mount, longest[:-1]) as directory:
            with open_in(directory, longest[-1], "wb") as file:
                file.write(b"precious")
            longer = longest[-1] + b"e"
            for change in (lambda: open_in(directory, longer, "wb"), lambda: os.mkdir(longer, dir_fd=directory),
                           lambda: os.symlink("x", longer, dir_fd=directory), lambda: os.mknod(longer, dir_fd=directory),
                           lambda: os.link(longest[-1], longer, src_dir_fd=directory, dst_dir_fd=directory),
                           lambda: os.rename(longest[-1], longer, src_dir_fd=directory, dst_dir_fd=directory),
                           lambda: os.rename(primary.path("a"), primary.path("ab"))):
                with self.assertRaises(OSError) as refused:
                    change()
                self.assertEqual(refused.exception.errno, errno.ENAMETOOLONG)
        self.assertIn("a path may have 4095 bytes", primary.log_tail())
        primary.stop()
        primary.start()
        self.assert_backup_has(primary, {**{longest[:depth]: None for depth in range(1, len(longest))}, longest: b"precious"})

    def test_directory_with_a_longer_path_is_not_adopted(self):
        node = self.backed_up(start=False)
        with as_root():
            os.mkdir(node.data + "/fs")
            make_directories(node.data + "/fs", deep(LONGEST_PATH + 1))
        _, error = self.sluice("mount", "--data", node.data, "--listen", f"127.0.0.1:{node.port}", node.mount, code=1)
        self.assertIn("a path may have 4095 bytes", error)


class RandomTrees(TreeCase):
    def check_seed(self, seed, steps=120):
        self.directory = os.path.join(self.root, f"backup{seed}")
        primary = self.backed_up(f"primary{seed}")
        replica = self.node(f"replica{seed}", primary)
        with open(self.database_file(f"model{seed}.db", 3), "rb") as file:
            tree = RandomTree(primary.mount, seed, file.read())
        for number in range(steps):
            tree.step()
            if number == steps // 2:
                primary.stop()
                primary.start()
        self.assert_tree(primary.mount, tree.expected, f"the mount, with seed {seed}")
        self.assert_backup_has(primary, tree.expected)
        settle(primary, replica)
        # A replica keeps side files of its own for each database.
        found = {path: content for path, content in read_tree(replica.mount).items() if path in tree.expected}
        self.assertTrue(found == tree.expected, f"the replica, with seed {seed}")
        for node in replica, primary:
            node.stop()
        self.wipe(primary)
        primary.start()
        self.sync(primary)
        self.assert_tree(primary.mount, tree.expected, f"a new server, with seed {seed}")
        primary.stop()
        return tree.refusals

    def test_each_operation_is_refused_or_returned(self):
        self.assertGreater(self.check_seed(1), 0)

    def test_seeded(self):
        first = int(os.environ.get("SLUICE_SEED", "2"))
        for seed in range(first, first + 20):
            self.check_seed(seed)
