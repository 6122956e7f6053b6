"""Tests that owners, modes, directories and symbolic links are replicated (I13), and that every permitted user can read."""

import contextlib
import errno
import fcntl
import os
import shutil
import stat
import subprocess
import threading

from cases import OTHER_USER, USER, ClusterCase, as_root, as_user, connect, count, fill, settle, settled_position, wait_until
from proxy import Proxy

F2FS_IOC_GET_FEATURES = 0x8004F50C


def attributes(path):
    found = os.lstat(path)
    return found.st_uid, found.st_gid, stat.filemode(found.st_mode)


@as_root()
def tree(node):
    """Describes the mount without status files and side files. None if it changed meanwhile."""
    found = {".": attributes(node.mount)}
    try:
        for directory, directories, files in os.walk(node.mount):
            for name in directories + files:
                path = os.path.join(directory, name)
                if not name.startswith(".") and not name.endswith(("-wal", "-shm")):
                    found[os.path.relpath(path, node.mount)] = (*attributes(path), os.path.islink(path) and os.readlink(path))
    except OSError:
        return None
    return found


def create(node, name, mode=0o644, rows=3):
    os.makedirs(os.path.dirname(node.path(name)), exist_ok=True)
    os.close(os.open(node.path(name), os.O_CREAT | os.O_RDWR, mode))
    with contextlib.closing(connect(node.path(name))) as db:
        fill(db, rows)


def insert(node, name):
    with contextlib.closing(connect(node.path(name))) as db:
        db.execute("INSERT INTO t(text) VALUES('more')")


def populate(node):
    create(node, "tenants/a/app.db", 0o640)
    os.chmod(node.path("tenants/a"), 0o2750)
    os.mkdir(node.path("empty"), 0o700)
    os.symlink("tenants/a/app.db", node.path("current.db"))


def rearrange(node):
    os.rename(node.path("tenants"), node.path("customers"))
    os.rmdir(node.path("empty"))
    os.symlink("customers/a/app.db", node.path("next"))
    os.rename(node.path("next"), node.path("current.db"))
    os.chmod(node.path("customers/a/app.db"), 0o600)


class MetadataCase(ClusterCase):
    user = USER

    def assert_same_tree(self, primary, replica):
        settle(primary, replica)
        wanted = tree(primary)
        self.assertIsNotNone(wanted)
        self.assertEqual(tree(replica), wanted)
        for name in wanted:
            self.assertEqual(replica.position(name), primary.position(name))


class Tree(MetadataCase):
    def test_changes_pass_through_a_chain(self):
        primary, middle = self.pair()
        last = self.node("last", middle)
        for change in (populate, rearrange):
            change(primary)
            self.assert_same_tree(primary, last)
            self.assertEqual(count(last.path("current.db")), 3)

    def test_offline_replica_catches_up_after_both_crashed(self):
        primary, replica = self.pair()
        populate(primary)
        self.assert_same_tree(primary, replica)
        replica.kill()
        rearrange(primary)
        primary.kill()
        primary.start()
        replica.start()
        self.assert_same_tree(primary, replica)

    def test_changes_continue_after_hot_restarts(self):
        primary = self.node("primary")
        replica = self.node("replica", primary)
        populate(primary)
        self.assert_same_tree(primary, replica)
        for node in (primary, replica):
            node.wait_worker(node.kill_worker())
        rearrange(primary)
        self.assert_same_tree(primary, replica)

    def test_name_changes_its_type(self):
        def make(kind, name):
            if kind == "link":
                os.symlink("elsewhere", primary.path(name))
            else:
                create(primary, name if kind == "database" else name + "/inner.db")

        primary, replica = self.pair()
        kinds = ("link", "database", "directory")
        changes = [(old, new) for old in kinds for new in kinds if old != new]
        for state in ("online", "offline"):
            for old, new in changes:
                make(old, f"{state}_{old}_{new}")
            self.assert_same_tree(primary, replica)
            if state == "offline":
                replica.stop()
            for old, new in changes:
                (shutil.rmtree if old == "directory" else os.unlink)(primary.path(f"{state}_{old}_{new}"))
                make(new, f"{state}_{old}_{new}")
            if state == "offline":
                replica.start()
            self.assert_same_tree(primary, replica)

    def test_history_of_a_deleted_database_does_not_displace_its_successor(self):
        primary, replica = self.pair()
        create(primary, "name")
        self.assert_same_tree(primary, replica)
        replica.stop()
        for _ in range(8):
            os.unlink(primary.path("name"))
            create(primary, "name")
        os.unlink(primary.path("name"))
        create(primary, "name/app.db")
        for end in (replica.kill, replica.stop):
            replica.start()
            replica.wait_ready()
            self.assert_same_tree(primary, replica)
            self.assertEqual(count(replica.path("name/app.db")), 3)
            end()

    def test_local_files_stay_with_their_directory(self):
        primary, replica = self.pair()
        create(primary, "tenant/app.db")
        self.assert_same_tree(primary, replica)
        os.mkfifo(replica.path("tenant/notes"))
        shutil.rmtree(primary.path("tenant"))
        settle(primary, replica)
        self.assertTrue(os.listdir(replica.path("tenant")) == ["notes"])
        replica.stop()
        replica.start()
        replica.wait_ready()
        self.assertEqual(set(tree(replica)), {".", "tenant", "tenant/notes"})

    def test_replica_refuses_the_changes_that_it_cannot_replicate(self):
        primary, replica = self.pair()
        populate(primary)
        self.assert_same_tree(primary, replica)
        changes = ((os.rmdir, "empty"), (os.unlink, "current.db"), (lambda path: os.rename(path, path + "2"), "empty"), (os.mkdir, "new"),
                   (lambda path: os.symlink("target", path), "new"), (lambda path: os.chmod(path, 0o501), "empty"),
                   (lambda path: os.chmod(path, 0o601), "current.db"), (lambda path: os.chown(path, 12345, -1), "empty"))
        with as_root():
            for change, name in changes:
                with self.assertRaises(OSError) as raised:
                    change(replica.path(name))
                self.assertEqual(raised.exception.errno, errno.EROFS)
            # An entry point that only repeats what the primary's has done still works.
            subprocess.run("mkdir -p empty && chown --reference empty empty && chmod --reference empty empty", shell=True,
                           cwd=replica.mount, check=True, timeout=30)
        self.assert_same_tree(primary, replica)

    def test_own_owner_of_the_root_wins(self):
        primary, replica = self.pair(["--owner", f"{OTHER_USER}:{OTHER_USER}"])
        os.chmod(primary.mount, 0o711)
        wait_until(lambda: attributes(replica.mount) == (OTHER_USER, OTHER_USER, "drwx--x--x"), 20, "the root's mode")


class Permissions(MetadataCase):
    def assert_files(self, node, name, wanted):
        for suffix in ("", "-wal", "-shm"):
            self.assertEqual(attributes(node.path(name + suffix)), wanted, suffix)

    def test_permissions_arrive_before_content(self):
        primary, replica = self.pair()
        for number in range(10):
            name = f"d{number}/app.db"
            create(primary, name, 0o640)
            settled_position(primary, replica, name)
            self.assert_files(replica, name, (USER, USER, "-rw-r-----"))
            with as_root():
                os.chown(primary.path(name), USER, OTHER_USER)
            os.chmod(primary.path(name), 0o600)
            insert(primary, name)
            settled_position(primary, replica, name)
            self.assert_files(replica, name, (USER, OTHER_USER, "-rw-------"))

    def test_rename_over_a_database_brings_its_mode(self):
        primary, replica = self.pair()
        create(primary, "app.db")
        settled_position(primary, replica, "app.db")
        create(primary, "secret.db", 0o600, rows=5)
        os.rename(primary.path("secret.db"), primary.path("app.db"))
        settled_position(primary, replica, "app.db")
        self.assert_files(replica, "app.db", (USER, USER, "-rw-------"))

    def test_replaced_database_never_gets_the_mode_of_its_successor(self):
        """A failover in the middle of the rename would leave the private database with that mode."""
        primary, replica = self.pair()
        for number in range(20):
            private, public = f"private{number}.db", f"public{number}.db"
            for name, mode, rows in ((private, 0o600, 1), (public, 0o644, 2)):
                create(primary, name, mode, rows=rows)
                settled_position(primary, replica, name)
            renaming = threading.Thread(target=os.rename, args=(primary.path(public), primary.path(private)))
            renaming.start()
            wait_until(lambda name=private: os.stat(replica.path(name)).st_mode & 0o044, 20, "the new mode arrives", interval=0)
            self.assertEqual(count(replica.path(private)), 2)
            renaming.join()

    def test_import_keeps_or_inherits_the_owner(self):
        primary, replica = self.pair()
        create(primary, "old.db", 0o640)
        source = self.database_file("source.db")
        for name in ("old.db", "new.db", "new/nested.db"):
            self.sluice("db", "import", "--replace", "--name", name, source, environment={"SLUICE_URL": primary.url})
            insert(primary, name)
        self.assert_same_tree(primary, replica)
        self.assertEqual(attributes(replica.path("old.db")), (USER, USER, "-rw-r-----"))

    def test_user_writes_after_promotion(self):
        first, second = self.elected_pair(["--replica-writes", "wait"])
        populate(first)
        wanted = tree(first)
        second.promote()
        self.assertEqual(tree(second), wanted)
        with as_root():
            os.chown(second.path("tenants/a/app.db"), USER, OTHER_USER)
        self.assert_files(second, "tenants/a/app.db", (USER, OTHER_USER, "-rw-r-----"))
        insert(second, "current.db")
        rearrange(second)
        self.assert_same_tree(second, first)

    def test_database_whose_deletion_a_promotion_undoes_keeps_its_owner(self):
        primary = self.node("primary")
        link = Proxy(primary.port)
        self.addCleanup(link.close)
        replica = self.node("replica", start=False)
        replica.primary_url = f"http://127.0.0.1:{link.port}"
        replica.start()
        replica.wait_ready()
        link.stall_clients()
        link.recording = bytearray()
        self.file(primary.path("upload"), "the primary merges all updates of the manifest until the replica has this file")
        wait_until(lambda: b"upload" in link.recording, 30, "the primary has sent an update without the database")
        create(primary, "tenant/app.db", 0o640)
        os.chmod(primary.path("tenant"), 0o750)
        wanted = tree(primary)
        with contextlib.closing(connect(primary.path("tenant/app.db"))) as db:
            db.execute("CREATE TABLE large AS SELECT randomblob(3000000)")
        shutil.rmtree(primary.path("tenant"))
        link.bytes_per_s = 100_000
        link.heal()
        wait_until(lambda: "tenant/app.db" in (tree(replica) or {}), 30, replica.log_tail)
        self.assertEqual(tree(replica)["tenant/app.db"][:3], (0, 0, "-rw-------"))
        primary.kill()
        replica.stop()
        replica.primary_url = None
        replica.start()
        self.assertEqual(tree(replica), wanted)
        insert(replica, "tenant/app.db")

    def test_database_that_a_second_failover_brings_back_keeps_its_owner(self):
        second, first = self.elected_pair(ttl="3s")
        first.promote()  # now both are members
        create(first, "shared/old.db")
        self.assert_same_tree(first, second)
        second.stop()
        create(first, "tenant/app.db", 0o640)
        os.chmod(first.path("tenant"), 0o750)
        wanted = tree(first)
        os.chmod(first.path("shared"), 0o700)  # the failover loses this protection
        create(first, "shared/secret.db")
        wanted["shared/secret.db"] = (USER, USER, "-rw-------", False)
        first.position("tenant/app.db")
        first.position("shared/secret.db")
        first.kill()
        first.detach_dead()
        # `second` gets the state of a replica that has a new epoch's manifest, but has not adopted that epoch.
        with as_root():
            epochs = shutil.copy(os.path.join(second.data, "epochs"), self.root)
        second.start()
        wait_until(lambda: second.request("POST", "/v1/promote?force=1")[0] == 200 or second.is_primary(), 30, second.log_tail)
        second.wait_primary()
        os.mkdir(second.path("new"))
        wanted["new"] = tree(second)["new"]
        second.stop(status=1)
        with as_root():
            shutil.copy(epochs, second.data)
        first.extra += ["--candidate", "false"]
        first.start()
        second.start()
        second.wait_primary()
        self.assertEqual(tree(second), wanted)

    def test_elected_node_fetches_newer_metadata(self):
        second, first = self.elected_pair()
        first.promote()  # now both are members
        populate(first)
        self.assert_same_tree(first, second)
        second.stop()
        os.chmod(first.path("tenants/a/app.db"), 0o600)
        os.rename(first.path("empty"), first.path("renamed"))
        wanted = tree(first)
        first.stop()
        first.extra += ["--candidate", "false"]
        first.start()
        second.start()
        second.promote()
        self.assertEqual(tree(second), wanted)


class ReadOnlyUser(MetadataCase):
    def test_reads_new_idle_and_recovered_databases(self):
        primary, replica = self.pair()
        create(primary, "app.db")
        for rows, end in enumerate((replica.stop, replica.kill, replica.stop), 3):
            settled_position(primary, replica, "app.db")
            reader = self.connection_process(replica.path("app.db"), OTHER_USER)
            self.assertEqual(reader.value("SELECT count(*) FROM t"), rows)
            insert(primary, "app.db")
            settled_position(primary, replica, "app.db")
            self.assertEqual(reader.value("SELECT count(*) FROM t"), rows + 1)
            reader.close()
            with as_user(OTHER_USER), self.assertRaises(PermissionError):
                os.open(replica.path("app.db-shm"), os.O_RDWR | os.O_CREAT)
            end()
            replica.start()

    def test_reads_on_a_former_primary(self):
        first, second = self.elected_pair()
        create(first, "app.db")
        second.promote()
        first.wait_ready()
        for rows in (3, 4):
            settled_position(second, first, "app.db")
            with as_user(OTHER_USER):
                self.assertEqual(count(first.path("app.db")), rows)
            insert(second, "app.db")

    def test_reads_on_a_new_primary_before_any_writer(self):
        first, second = self.elected_pair(extra=["--replica-writes", "wait"])
        shutil.copyfile(self.database_file("source.db", rows=3), first.path("app.db"))
        wait_until(lambda: first.position("app.db"), 30, "the primary captures the copy")
        settled_position(first, second, "app.db")
        second.promote()
        with as_user(OTHER_USER):
            self.assertEqual(count(second.path("app.db")), 3)

    def test_idle_connection_does_not_delay_a_halt_or_a_demotion(self):
        first, second = self.elected_pair(["--replica-writes", "forward"])
        names = {"untouched.db": 3, "written.db": 4, "halted.db": 4}
        for name in names:
            create(first, name)
            settled_position(first, second, name)
        second.stop()
        second.start()  # its databases are idle now, so each reader builds a private wal-index
        second.wait_ready()
        readers = {name: self.connection_process(second.path(name), OTHER_USER) for name in names}
        for reader in readers.values():
            reader.execute("SELECT count(*) FROM t")
        second.promote()
        insert(second, "written.db")  # the reader's lock keeps the WAL from being removed
        first.wait_ready()
        self.sluice("cluster", "run", "--url", first.url, "--halt", "halted.db", "--",
                    "sqlite3", first.path("halted.db"), "INSERT INTO t DEFAULT VALUES")
        first.promote()
        second.wait_ready()
        self.assertNotIn("open write transaction", second.log_tail(200))
        for name, rows in names.items():
            self.assertEqual(readers[name].value("SELECT count(*) FROM t"), rows)
            insert(first, name)
            settled_position(first, second, name)
            self.assertEqual(readers[name].value("SELECT count(*) FROM t"), rows + 1)

    def test_reads_while_change_sets_stream_in(self):
        commits = 500
        primary, replica = self.pair()
        writer = self.connection_process(primary.path("app.db"))
        writer.execute("PRAGMA journal_mode=wal", "PRAGMA synchronous=off", "CREATE TABLE t(n, filler)", "INSERT INTO t VALUES(0, 0)")
        settled_position(primary, replica, "app.db")

        def write():
            for _ in range(commits):
                writer.execute("UPDATE t SET n = n + 1, filler = randomblob(9000)")
                primary.position("app.db")  # one change set per commit

        thread = threading.Thread(target=write)
        thread.start()
        self.addCleanup(thread.join)
        with as_user(OTHER_USER), contextlib.closing(connect(replica.path("app.db"))) as reader:
            def read():
                reader.executescript("SELECT n FROM t;" * 1000)
                return reader.execute("SELECT n FROM t").fetchall() == [(commits,)]
            wait_until(read, 120, "the last commit", interval=0)

    def test_client_without_a_read_only_fallback_opens_the_wal_but_cannot_write(self):
        primary, replica = self.pair()
        create(primary, "app.db")
        settled_position(primary, replica, "app.db")
        with open(replica.path("app.db"), "rb") as database:
            self.assertRaises(PermissionError, os.open, replica.path("app.db-wal"), os.O_RDWR)
            self.assertRaises(OSError, fcntl.ioctl, database, F2FS_IOC_GET_FEATURES, bytes(4))
            with open(replica.path("app.db-wal"), "r+b", buffering=0) as wal:
                self.assertRaises(OSError, wal.write, b"x")
                self.assertRaises(OSError, wal.truncate, 0)
                insert(primary, "app.db")
                settled_position(primary, replica, "app.db")
                self.assertIn(b"more", wal.read())
