"""With --sync, changes of names, owners and modes succeed only after another node has stored them."""

import concurrent.futures
import contextlib
import errno
import os
import shutil
import stat
import time

from cases import FORWARD, OTHER_USER, ClusterCase, as_root, connect, count, fill, settled_position, wait_until
from nodes import detach, fill_disk, small_disk
from proxy import Proxy

ROWS = 20


def create(path):
    with contextlib.closing(connect(path)) as db:
        fill(db, ROWS)


def populate(node):
    for name in ("empty", "full"):
        os.mkdir(node.path(name))
    for name in ("a.db", "b.db", "full/c.db", "free.db"):
        create(node.path(name))
    os.symlink("a.db", node.path("link"))


def mode(path):
    return stat.S_IMODE(os.lstat(path).st_mode)


def moved(source, target):
    return lambda p: not os.path.lexists(p(source)) and os.path.lexists(p(target))


# Each change, and a test of its effect. Both take a function that gives a name's path on one node.
CHANGES = {
    "mkdir": (lambda p: os.mkdir(p("new")), lambda p: os.path.isdir(p("new"))),
    "symlink": (lambda p: os.symlink("b.db", p("new-link")), lambda p: os.path.islink(p("new-link"))),
    "chmod": (lambda p: os.chmod(p("a.db"), 0o600), lambda p: mode(p("a.db")) == 0o600),
    "chmod_directory": (lambda p: os.chmod(p("full"), 0o700), lambda p: mode(p("full")) == 0o700),
    "chown": (lambda p: os.chown(p("full"), -1, OTHER_USER), lambda p: os.stat(p("full")).st_gid == OTHER_USER),
    "rename_link": (lambda p: os.rename(p("link"), p("link2")), moved("link", "link2")),
    "unlink_link": (lambda p: os.unlink(p("link2")), lambda p: not os.path.lexists(p("link2"))),
    "rmdir": (lambda p: os.rmdir(p("empty")), lambda p: not os.path.exists(p("empty"))),
    "unlink": (lambda p: os.unlink(p("b.db")), lambda p: not os.path.exists(p("b.db"))),
    "rename": (lambda p: os.rename(p("a.db"), p("a2.db")), moved("a.db", "a2.db")),
    "rename_directory": (lambda p: os.rename(p("full"), p("full2")), moved("full/c.db", "full2/c.db")),
}


def make(name, node):
    with as_root() if name == "chown" else contextlib.nullcontext():
        CHANGES[name][0](node.path)


def shows(name, node):
    return CHANGES[name][1](node.path)


class TreeCase(ClusterCase):
    @staticmethod
    def flags(timeout):
        return ["--sync", "2", "--sync-timeout", timeout, "--sync-databases", "free*=async"]

    def linked_pair(self, timeout, extra=(), primary=None):
        """Returns the primary, the proxy between the nodes, and the replica."""
        primary = primary or self.node("primary", extra=[*self.flags(timeout), *extra])
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", extra=[*extra, "--primary-url", f"http://127.0.0.1:{link.port}"])
        replica.wait_ready()
        populate(primary)
        return primary, link, replica

    def assert_fails(self, number, function, *arguments):
        with self.assertRaises(OSError) as raised:
            function(*arguments)
        self.assertEqual(raised.exception.errno, number)

    @staticmethod
    def wait_waiting(primary):
        wait_until(lambda: primary.status()["sync"]["waiting"] == 1, 30, "the change waits")


class Failover(TreeCase):
    """The primary is lost right after a change that crossed a slow link. The operator promotes the replica."""

    def check(self, change, has_arrived, databases=()):
        primary, link, replica = self.linked_pair("30s")
        link.stream_delay_s = 0.3
        change(primary)
        link.cut()
        primary.kill()
        replica.kill()
        replica.extra = replica.extra[2:]  # without --primary-url
        replica.start()
        replica.wait_ready()
        self.assertTrue(has_arrived(replica), replica.log_tail())
        for name in databases:
            self.assertEqual(count(replica.path(name)), ROWS)

    def check_named(self, name, *databases):
        self.check(lambda node: make(name, node), lambda node: shows(name, node), databases)

    def test_removal_of_a_database(self):
        self.check_named("unlink")

    def test_rename_of_a_database(self):
        self.check_named("rename", "a2.db")

    def test_rename_of_a_directory(self):
        self.check_named("rename_directory", "full2/c.db")

    def test_rename_of_a_fresh_copy_from_an_asynchronous_name_over_a_database(self):
        source = self.database_file("source.db", rows=500)

        def replace(node):
            shutil.copyfile(source, node.path("free.part"))
            os.rename(node.path("free.part"), node.path("a.db"))

        self.check(replace, lambda node: count(node.path("a.db")) == 500)

    def test_chmod_that_opens_a_database_during_a_commit(self):
        def commit(path):
            with contextlib.closing(connect(path)) as db:
                db.execute("CREATE TABLE large AS SELECT randomblob(2000000)")

        def change(node):
            os.chmod(node.path("a.db"), 0o600)
            self.enterContext(concurrent.futures.ThreadPoolExecutor(1)).submit(commit, node.path("a.db"))
            self.wait_waiting(node)
            os.chmod(node.path("a.db"), 0o644)

        self.check(change, lambda node: mode(node.path("a.db")) == 0o644)

    def test_changes_of_the_manifest(self):
        """A later change would carry an earlier one along, so the replica must show each one at once."""
        primary, link, replica = self.linked_pair("30s")
        link.stream_delay_s = 0.3
        for name in list(CHANGES)[:-3]:
            make(name, primary)
            self.assertTrue(shows(name, replica), name)


class WithoutQuorum(TreeCase):
    def test_changes_fail_and_both_nodes_show_them_afterwards(self):
        primary, link, replica = self.linked_pair("2s")
        link.cut()
        for name in list(CHANGES)[:5]:
            self.assertFalse(shows(name, primary))  # the kernel caches this
            self.assert_fails(errno.EIO, make, name, primary)
            wait_until(lambda n=name: shows(n, primary), 10, f"the primary shows the {name}")
        self.assert_fails(errno.EIO, make, "chmod", primary)  # a repetition changes nothing, but has no quorum either
        self.assertIn("a failover can undo it", primary.log_tail())
        link.heal()
        wait_until(lambda: shows("chown", replica), 60, "the replica catches up")

    def test_removals_and_renames_fail_and_the_primary_shows_them(self):
        primary, link, _ = self.linked_pair("2s")
        link.cut()
        for name in list(CHANGES)[5:]:
            shows(name, primary)  # the kernel caches this
            self.assert_fails(errno.EIO, make, name, primary)
            wait_until(lambda n=name: shows(n, primary), 10, f"the primary shows the {name}")
        self.assertEqual(sorted(os.listdir(primary.mount)), ["a2.db", "free.db", "full2"])

    def test_rename_changes_nothing_if_the_quorum_lacks_its_source(self):
        primary = self.node("primary", extra=self.flags("300ms"))
        create(primary.path("free.db"))
        self.assert_fails(errno.EIO, shutil.copyfile, self.database_file("source.db"), primary.path("copy.db"))
        for source, target in (("free.db", "a.db"), ("copy.db", "a.db"), ("copy.db", "free2.db")):
            self.assert_fails(errno.EIO, os.rename, primary.path(source), primary.path(target))
        self.assertEqual(sorted(os.listdir(primary.mount)), ["copy.db", "free.db"])

    def test_rename_of_an_unfinished_copy_is_refused(self):
        primary, _, _ = self.linked_pair("2s")
        create(primary.path("copy.db"))
        with open(self.database_file("source.db"), "rb") as source, open(primary.path("copy.db"), "wb", 0) as copy:
            copy.write(source.read())
            self.assert_fails(errno.EBUSY, os.rename, primary.path("copy.db"), primary.path("new.db"))
        os.rename(primary.path("copy.db"), primary.path("new.db"))

    def test_other_operations_do_not_wait(self):
        primary = self.node("primary")
        path = primary.path
        shutil.copyfile(self.database_file("source.db", journal_mode="wal"), path("copy.db"))
        primary.stop()
        primary.extra += self.flags("300ms")
        primary.start()
        wait_until(lambda: primary.position("copy.db"), 30, "the copy is captured")
        os.chmod(path("copy.db"), mode(path("copy.db")))
        os.chmod(primary.mount, mode(primary.mount))
        with as_root():  # SQLite then calls fchown on the WAL
            self.assertEqual(count(path("copy.db")), 100)
        os.mkfifo(path("fifo"))
        os.mkdir(path("free"))
        create(path("free/a.db"))
        os.chmod(path("free/a.db"), 0o600)
        os.unlink(self.file(path("free/notes"), "text"))
        os.rename(path("free"), path("free2"))
        os.unlink(path("free2/a.db"))
        os.rmdir(path("free2"))

    def test_replica_that_cannot_save_the_manifest_does_not_count(self):
        primary = self.node("primary", extra=self.flags("2s"))
        replica = self.node("replica", primary, start=False)
        small_disk(replica.data, 16)
        self.addCleanup(detach, replica.data)
        self.addCleanup(replica.close)
        replica.start()
        replica.wait_ready()
        os.mkdir(primary.path("first"))
        filler = fill_disk(replica.data)
        self.assert_fails(errno.EIO, os.symlink, "x" * 4090, primary.path("link"))  # more than the file's last block holds
        with as_root():
            os.unlink(filler)
        os.mkdir(primary.path("second"))

    def test_stop_cancels_the_wait(self):
        primary = self.node("primary", extra=self.flags("10m"))
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            self.addCleanup(primary.kill)
            change = pool.submit(make, "mkdir", primary)
            self.wait_waiting(primary)
            primary.stop()
            self.assert_fails(errno.EIO, change.result)


class SlowLink(TreeCase):
    def test_rename_waits_for_its_source_while_the_transfer_proceeds(self):
        primary, link, replica = self.linked_pair("2s")
        link.stream_delay_s = 0.15  # for at most 256 KiB
        with contextlib.closing(connect(primary.path("free.db"))) as db:
            db.execute("CREATE TABLE large AS SELECT randomblob(6000000)")
        began = time.monotonic()
        os.rename(primary.path("free.db"), primary.path("large.db"))
        self.assertGreater(time.monotonic() - began, 2)
        settled_position(primary, replica, "large.db")


class Forwarded(TreeCase):
    NAMES = ("mkdir", "rmdir", "unlink", "rename", "rename_directory")

    def test_the_forwarding_replica_completes_the_quorum(self):
        primary, _, replica = self.linked_pair("20s", FORWARD)
        for name in self.NAMES:
            make(name, replica)
            self.assertTrue(shows(name, primary) and shows(name, replica), name)
        os.rename(replica.path("free.db"), replica.path("a2.db"))
        self.assertEqual(count(replica.path("a2.db")), ROWS)

    def test_removal_during_a_checkpoint_of_the_replica(self):
        primary, _, replica = self.linked_pair("5s", FORWARD)
        for number in range(5):
            name = f"{number}.db"
            create(primary.path(name))
            with contextlib.closing(connect(primary.path(name))) as db:
                db.execute("CREATE TABLE large AS SELECT zeroblob(6000000)")  # the replica starts a checkpoint
            os.unlink(replica.path(name))

    def test_changes_fail_without_a_quorum(self):
        flags = [*FORWARD, "--sync", "3", "--sync-timeout", "2s"]
        primary = self.node("primary", extra=flags)
        replica, other = (self.node(name, primary, flags) for name in ("replica", "other"))
        for node in (replica, other):
            node.wait_ready()
        populate(primary)
        other.stop()
        for name in self.NAMES:
            self.assert_fails(errno.EIO, make, name, replica)
            wait_until(lambda n=name: shows(n, replica), 10, f"the replica shows the {name}")


class HotRestart(TreeCase):
    def test_changes_keep_waiting(self):
        primary = self.node("primary", extra=self.flags("60s"))
        _, link, replica = self.linked_pair("60s", primary=primary)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            for name in ("mkdir", "chmod", "rename_link", "unlink_link", "rmdir", "unlink", "rename", "rename_directory"):
                link.stall()
                change = pool.submit(make, name, primary)
                self.wait_waiting(primary)
                primary.wait_worker(primary.kill_worker())
                self.wait_waiting(primary)
                self.assertFalse(change.done(), name)
                link.heal()
                change.result()
                self.assertTrue(shows(name, primary), name)
                wait_until(lambda n=name: shows(n, replica), 30, f"the replica shows the {name}")

    def test_start_does_not_wait_for_the_directory_of_a_waiting_change(self):
        """The new worker inherits the files of a forwarded commit, and invalidates their entries."""
        primary = self.node("primary", extra=[*self.flags("20s"), *FORWARD])
        _, link, replica = self.linked_pair("20s", FORWARD, primary)
        with contextlib.closing(connect(primary.path("forwarded.db"))) as db:
            db.execute("PRAGMA journal_mode=wal")
            fill(db, 1)
        settled_position(primary, replica, "forwarded.db")
        with contextlib.closing(connect(replica.path("forwarded.db"))) as db, concurrent.futures.ThreadPoolExecutor(1) as pool:
            fill(db, 1, start=1)
            link.stall()
            change = pool.submit(os.mkdir, primary.path("waits"))
            self.wait_waiting(primary)
            primary.kill_worker()
            link.heal()
            change.result()
