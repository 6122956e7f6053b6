"""The barrier of the API: once a node has answered for a token, its clients see everything that the token covers."""

import concurrent.futures
import contextlib
import json
import os
import random
import shutil
import stat
import threading
from unittest import mock

from cases import FORWARD, OTHER_USER, ROOT, USER, ClusterCase, as_root, connect, fill, settle, wait_until
from files_test import MB, read, write
from nodes import detach, fill_disk, small_disk

NAMES = [directory + name for directory in ("", "d/", "e/") for name in ("a", "b", "c")]
DIRECTORIES = ("d", "e")


def look(node):
    """What a client sees under each name. It also looks up the names that are not listed, which the kernel may have cached."""
    seen = {}
    for name in ("", *DIRECTORIES, *NAMES):
        path = node.path(name)
        try:
            info = os.lstat(path)
        except FileNotFoundError:
            continue
        if stat.S_ISDIR(info.st_mode):
            content = sorted(entry for entry in os.listdir(path) if len(entry) == 1)
        elif stat.S_ISLNK(info.st_mode):
            content = os.readlink(path)
        elif is_database(path):
            with contextlib.closing(connect(path)) as db:
                content = db.execute("SELECT * FROM t").fetchall()
        else:
            content = info.st_size, info.st_nlink, read(path)
        seen[name] = stat.filemode(info.st_mode), info.st_uid, content, may_read(path)
    return seen


def may_read(path):
    """Whether the kernel lets USER read it. The kernel decides from its cache, which stat() does not show."""
    os.seteuid(USER)
    try:
        return os.access(path, os.R_OK, effective_ids=True, follow_symlinks=False)
    finally:
        os.seteuid(ROOT)


def is_database(path):
    return not os.path.islink(path) and (read(path) or b"").startswith(b"SQLite format 3")


def change(node, choose):
    """Makes one random change, and describes it."""
    names = [name for name in NAMES if os.path.isdir(os.path.dirname(node.path(name)))]
    path, other = map(node.path, choose.sample(names, 2))
    directory, other_directory = map(node.path, choose.sample(DIRECTORIES, 2))
    text = choose.randbytes(choose.choice((1, 100, 100_000)))

    def commit():
        with contextlib.closing(connect(path)) as db:
            db.execute("PRAGMA journal_mode=" + choose.choice(("wal", "delete")))
            db.executescript(f"CREATE TABLE IF NOT EXISTS t(x); INSERT INTO t VALUES({choose.randrange(10**9)})")

    if not os.path.lexists(path):
        changes = {"create": lambda: write(path, text), "create a database": commit, "symlink": lambda: os.symlink(f"nowhere{len(text)}", path)}
    else:
        changes = {"unlink": lambda: os.unlink(path), "rename": lambda: os.rename(path, other)}
    if os.path.isfile(path):
        changes["chmod"] = lambda: os.chmod(path, choose.choice((0o600, 0o640, 0o644)))
        changes["chown"] = lambda: os.chown(path, choose.choice((USER, OTHER_USER)), -1)
    if is_database(path):
        changes["commit"] = commit
    elif os.path.isfile(path):
        changes |= {"replace": lambda: write(path, text), "append": lambda: write(path, text, "ab"), "overwrite": lambda: write(path, text, "r+b")}
        if not os.path.lexists(other):
            changes["link"] = lambda: os.link(path, other)
    if not os.path.exists(directory):
        changes["mkdir"] = lambda: os.mkdir(directory)
    elif choose.random() < 0.4:
        changes["rmtree"] = lambda: shutil.rmtree(directory)
        if not os.path.exists(other_directory):
            changes["move"] = lambda: os.rename(directory, other_directory)
    what = choose.choice(sorted(changes))
    changes[what]()
    return f"{what} with {path}, {other} or {directory}"


class BarrierCase(ClusterCase):
    def chain(self, extra=()):
        primary = self.node("primary", extra=extra)
        middle = self.node("middle", primary, extra)
        return primary, middle, self.node("last", middle, extra)

    def token(self, primary):
        code, body = primary.request("POST", "/v1/barrier")
        self.assertEqual(code, 200, body)
        return json.loads(body)["token"]

    def keep_syncing(self, primary, replica):
        """A replica does not wait for its kernel while a client's fsync is running there. This keeps a client in that call."""
        write(primary.path("synced"), b"text")
        settle(primary, replica)
        file = self.enterContext(open(replica.path("synced"), "rb"))
        done = threading.Event()

        def sync():
            while not done.wait(0.002):
                os.fsync(file.fileno())
        thread = threading.Thread(target=sync)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(done.set)


class FirstLook(BarrierCase):
    user = ROOT  # it gives files to other users

    def check_random_changes(self, number, seed):
        with mock.patch.dict(os.environ, SLUICE_TEST_DELAY_MS="200"):
            primary, _, last = self.chain([*FORWARD, "--allow-other"])
        self.keep_syncing(primary, last)
        choose = random.Random(seed)
        for step in range(number):
            what = change(primary, choose)
            settle(primary, last)
            self.assertEqual(look(last), look(primary), f"step {step}: {what}")

    def test_after_random_changes(self):
        self.check_random_changes(40, seed=1)

    def test_after_the_mode_or_owner_of_a_hard_link_has_changed(self):
        primary, _, replica = self.chain(["--allow-other"])
        path = primary.path("a")
        write(path, b"secret")
        os.link(path, primary.path("b"))
        for mode, owner in ((0o644, OTHER_USER), (0o600, OTHER_USER), (0o600, USER), (0o600, OTHER_USER)):
            os.chmod(path, mode)
            os.chown(path, owner, -1)
            settle(primary, replica)
            self.assertEqual(may_read(replica.path("b")), mode == 0o644 or owner == USER, (mode, owner))
            self.assertEqual(look(replica), look(primary))

    def test_after_a_write_through_a_hard_link_that_the_replica_has_not_looked_up(self):
        primary, replica = self.pair()
        write(primary.path("a"), b"x" * 300_000)
        settle(primary, replica)
        with open(replica.path("a"), "rb") as reader:
            reader.read()
            os.link(primary.path("a"), primary.path("b"))
            os.unlink(primary.path("a"))
            settle(primary, replica)
            write(primary.path("b"), b"new", "r+b")
            settle(primary, replica)
            self.assertEqual(read(replica.path("b"))[:4], b"newx")

    def test_after_a_thousand_seeded_changes(self):
        self.check_random_changes(1000, int(os.environ.get("SLUICE_SEED", 1000)))


class Answers(BarrierCase):
    def test_node_answers_only_after_its_own_update(self):
        primary, middle, last = self.chain()
        settle(primary, middle, last)
        with last.hold("manifest-update") as wait_reached:
            os.mkdir(primary.path("d"))
            token = self.token(primary)
            wait_reached()
            wait_until(lambda: middle.get("/v1/barrier/" + token)[0] == 200, 30, middle.log_tail)
            self.assertEqual(last.get("/v1/barrier/" + token)[0], 503)
        wait_until(lambda: last.get("/v1/barrier/" + token)[0] == 200, 30, last.log_tail)
        self.assertTrue(os.path.isdir(last.path("d")))

    def test_node_answers_only_after_its_kernel_has_dropped_a_name(self):
        primary, replica = self.pair(FORWARD)
        os.symlink("old", primary.path("link"))
        self.keep_syncing(primary, replica)
        self.assertEqual(os.readlink(replica.path("link")), "old")
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            with replica.hold("entry-invalidation") as wait_reached:
                os.unlink(primary.path("link"))
                os.mkdir(primary.path("later"))
                settled = pool.submit(settle, primary, replica)
                wait_reached()
                wait_until(lambda: os.path.exists(replica.path("later")), 30, "the replica goes on")
                self.assertRaises(TimeoutError, settled.result, 0.5)
            settled.result()
        self.assertFalse(os.path.lexists(replica.path("link")))

    def test_token_covers_open_files_and_commits_that_nothing_has_captured(self):
        primary, replica = self.pair()
        with contextlib.closing(connect(primary.path("a.db"))) as db, open(primary.path("log"), "wb", 0) as log:
            db.executescript("PRAGMA journal_mode=wal; PRAGMA synchronous=OFF")
            fill(db, 10)
            log.write(b"line")
            settle(primary, replica)
            self.assertEqual(read(replica.path("log")), b"line")
            with contextlib.closing(connect(replica.path("a.db"))) as reader:
                self.assertEqual(reader.execute("SELECT count(*) FROM t").fetchone(), (10,))

    def test_no_node_answers_at_or_below_one_that_cannot_store_a_change(self):
        primary = self.node("primary")
        middle = self.node("middle", primary, start=False)
        small_disk(middle.data, 16)
        self.addCleanup(detach, middle.data)
        middle.start()
        last = self.node("last", middle)
        changes = {"large": (MB, lambda path: write(path, b"x" * 4 * MB), read, b"large: this node cannot store it"),
                   "link": (0, lambda path: os.symlink("x" * 300, path), os.readlink, b"")}
        for name, (room, make, content, reason) in changes.items():
            settle(primary, middle, last)
            filler = fill_disk(middle.data, leave=room)
            make(primary.path(name))
            token = self.token(primary)
            os.mkdir(primary.path("after-" + name))  # it arrives behind the token
            wait_until(lambda: os.path.exists(last.path("after-" + name)), 30, middle.log_tail)
            self.assertEqual([node.get("/v1/barrier/" + token)[0] for node in (middle, last)], [503, 503])
            self.assertIn(reason, middle.get("/v1/barrier/" + token)[1])
            with as_root():
                os.unlink(filler)
            wait_until(lambda: last.get("/v1/barrier/" + token)[0] == 200, 60, middle.log_tail)
            self.assertEqual(content(last.path(name)), content(primary.path(name)))

    def test_tokens_of_primaries_with_the_same_epoch_number_differ(self):
        primary, replica = self.pair()
        with contextlib.closing(connect(primary.path("a.db"))) as db:
            fill(db, 1)  # keeps the replica from following an empty primary
        settle(primary, replica)
        old = self.token(primary)
        primary.stop()
        with as_root():
            shutil.rmtree(primary.data)
        primary.start()
        self.assertEqual(primary.get("/v1/barrier/" + old)[0], 409)
        self.assertEqual(replica.get("/v1/barrier/" + self.token(primary))[0], 409)

    def test_token_of_a_former_primary_is_refused(self):
        old, new = self.elected_pair()
        token = self.token(old)
        self.assertEqual(new.request("POST", "/v1/barrier")[0], 503)
        wait_until(lambda: new.get("/v1/barrier/" + token)[0] == 200, 30, new.log_tail)
        new.promote()
        settle(old, new)
        self.assertEqual([node.get("/v1/barrier/" + token)[0] for node in (old, new)], [409, 409])

    def test_replica_answers_again_after_its_restart(self):
        primary, replica = self.pair()
        write(primary.path("a"), b"text")
        token = self.token(primary)
        replica.kill()
        replica.start()
        wait_until(lambda: replica.get("/v1/barrier/" + token)[0] == 200, 30, replica.log_tail)
        self.assertEqual(read(replica.path("a")), b"text")
