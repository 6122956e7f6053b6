"""A user who chooses the bytes of a page can keep its checksum. Such a change must replicate like any other."""

import contextlib
import os
import pathlib
import shutil
import struct

from backup_case import FAST, BackupCase, dump, execute
from backup_election_test import LaggingCandidateCase, start_and_force
from cases import FORWARD, as_root, connect, settle, settled_position, wait_until
from volume_test import SHORT_LOG

PAGE_SIZE, PAGE, BLOB_SIZE = 4096, 2, 3500
# The low halves of the first two words of XXH3's default secret.
SECRET = 0x396CFEB8, 0x2C81017C


def colliding_blob(number):
    """As the only value on page 2, all of these give that page one checksum.

    XXH3 adds up the words of a block, and the products of their halves after an XOR with the secret. A low half that equals the
    secret's makes the product zero, so two such words can trade any amount between their high halves.
    """
    page = bytearray(PAGE_SIZE)
    struct.pack_into("<II", page, 1024, SECRET[0] + PAGE, 1000 + number)
    struct.pack_into("<II", page, 1024 + 64, SECRET[1] - PAGE, 1000 - number)
    return bytes(page[-BLOB_SIZE:])


def update(number):
    return f"UPDATE t SET x = x'{colliding_blob(number).hex()}'"


def create(path, mode):
    execute(path, f"PRAGMA page_size={PAGE_SIZE}; PRAGMA journal_mode={mode}; CREATE TABLE t(x); "
                  f"INSERT INTO t VALUES(x'{colliding_blob(0).hex()}')")


def number_in(path):
    """The argument of colliding_blob() for the database's value."""
    with contextlib.closing(connect(path)) as db:
        (blob,), = db.execute("SELECT x FROM t")
    return next(number for number in range(10) if blob == colliding_blob(number))


class ForgedCase(BackupCase):
    def nodes(self, extra=()):
        self.primary = self.backed_up(extra=[*FAST, *extra])
        self.replica = self.node("replica", self.primary, extra)

    def assert_everywhere(self, name, number):
        position = settled_position(self.primary, self.replica, name)
        self.sync(self.primary)
        for node in self.primary, self.replica:
            self.assertEqual(number_in(node.path(name)), number, (node.name, name))
        self.assertTrue(self.restored(name) == dump(self.primary.path(name)), name)
        return position.split("/")


class ForgedChecksum(ForgedCase):
    def check_transactions(self, writer, modes):
        for mode in modes:
            name = mode + ".db"
            create(self.primary.path(name), mode)
            before = self.assert_everywhere(name, 0)
            execute(writer.path(name), f"PRAGMA journal_mode={mode}; {update(1)}")
            after = self.assert_everywhere(name, 1)
            if mode == "wal":  # the other modes also change page 1
                self.assertEqual(after[1], before[1], "the blobs do not collide")

    def test_transaction(self):
        self.nodes()
        self.check_transactions(self.primary, ("wal", "delete", "off"))

    def test_forwarded_transaction(self):
        self.nodes(FORWARD)
        self.check_transactions(self.replica, ("wal", "delete"))

    def test_copy_over_the_database(self):
        self.nodes()
        outside = self.file("outside.db")
        create(outside, "delete")
        for number in 0, 1:
            execute(outside, update(number))
            shutil.copyfile(outside, self.primary.path("app.db"))
            self.assert_everywhere("app.db", number)

    def test_copied_wal(self):
        self.nodes()
        create(outside := self.file("outside.db"), "wal")
        shutil.copyfile(outside, self.primary.path("app.db"))
        self.assert_everywhere("app.db", 0)
        with contextlib.closing(connect(outside)) as db:
            db.execute(update(1))
            shutil.copyfile(outside + "-wal", self.primary.path("app.db-wal"))
        self.assert_everywhere("app.db", 1)

    def test_unchanged_pages_are_still_left_out(self):
        self.nodes()
        for mode in "wal", "delete":
            name = mode + ".db"
            create(self.primary.path(name), mode)
            before = self.assert_everywhere(name, 0)
            there_and_back = f"PRAGMA cache_size=0; BEGIN; {update(1)}; CREATE TABLE u(x); DROP TABLE u; ROLLBACK"
            execute(self.primary.path(name), there_and_back if mode == "delete" else f"BEGIN; {update(1)}; {update(0)}; COMMIT")
            self.assertEqual(self.assert_everywhere(name, 0), before)


class WholeCopies(ForgedCase):
    """Two copies meet, and no change set says how they differ."""

    def setUp(self):
        super().setUp()
        self.nodes()
        create(self.primary.path("app.db"), "wal")
        self.assert_everywhere("app.db", 0)

    def test_replica_and_backup_resynchronise(self):
        self.replica.stop()
        self.primary.stop()
        flags, self.primary.extra = self.primary.extra, SHORT_LOG
        self.primary.start()
        execute(self.primary.path("app.db"), f"{update(1)}; CREATE TABLE filler(x)")
        self.primary.position("app.db")
        segments = set(self.primary.list_data("log/app.db"))

        def has_expired():
            execute(self.primary.path("app.db"), "INSERT INTO filler VALUES(randomblob(70000))")
            return not any(name.endswith(".seg") and name in segments for name in self.primary.list_data("log/app.db"))
        wait_until(has_expired, 30, "the log no longer has the change", interval=0.05)
        self.primary.stop()
        self.primary.extra = flags
        self.primary.start()
        self.replica.start()
        self.assert_everywhere("app.db", 1)

    def test_branch(self):
        """The replica fills the branch from its own copy of the source."""
        self.replica.stop()
        self.sluice("db", "branch", "--url", self.primary.url, "app.db", "branch.db")
        execute(self.primary.path("branch.db"), update(1))
        self.replica.start()
        self.assert_everywhere("branch.db", 1)

    def test_former_primary_at_the_same_position(self):
        old, new = self.primary, self.replica
        new.stop()
        execute(old.path("app.db"), update(1))
        position = old.position("app.db")
        old.kill()
        new.primary_url, old.primary_url = None, new.url
        new.start()
        execute(new.path("app.db"), update(2))
        self.assertEqual(new.position("app.db"), position)
        old.start()
        settled_position(new, old, "app.db")
        self.assertEqual(number_in(old.path("app.db")), 2)

    def test_two_static_primaries_with_one_epoch_number(self):
        first, second = self.primary, self.replica
        first.stop()
        second.stop()
        second.primary_url = None
        second.start()
        execute(second.path("app.db"), update(2))
        position = second.position("app.db")
        second.stop()
        first.start()
        execute(first.path("app.db"), update(1))
        self.assertEqual(first.position("app.db"), position)
        second.primary_url = first.url
        second.start()
        self.assert_everywhere("app.db", 1)

    def test_removed_wal(self):
        client = self.connection_process(self.primary.path("app.db"))
        client.execute(update(1))
        self.assert_everywhere("app.db", 1)
        client.kill()
        os.unlink(self.primary.path("app.db-wal"))
        self.assert_everywhere("app.db", 0)

    def test_power_failure_that_loses_the_wal(self):
        client = self.connection_process(self.primary.path("app.db"))
        client.execute(update(1))
        self.assert_everywhere("app.db", 1)
        self.primary.kill()
        client.kill()
        self.primary.detach_dead()
        with as_root():
            for name in "fs/app.db-wal", "fs/app.db-shm", "lock":  # the lock has the boot ID
                os.unlink(f"{self.primary.data}/{name}")
        self.primary.start()
        self.assert_everywhere("app.db", 1)

    def test_file_that_is_renamed_while_it_is_open(self):
        self.sluice("db", "export", "--url", self.primary.url, "--name", "app.db", outside := self.output())
        with as_root():
            execute(outside, update(1))
            content = pathlib.Path(outside).read_bytes()
        with open(self.primary.path("new"), "wb", buffering=0) as file:
            file.write(content)
            os.rename(self.primary.path("new"), self.primary.path("app.db"))
        self.assert_everywhere("app.db", 1)

    def test_undo(self):
        self.sluice("backup", "point", "add", "--url", self.primary.url, "before")
        execute(self.primary.path("app.db"), update(1))
        self.assert_everywhere("app.db", 1)
        self.sluice("undo", "--url", self.primary.url, "before")
        self.assert_everywhere("app.db", 0)

    def test_server_on_an_earlier_restore(self):
        self.sluice("restore", "-o", earlier := self.output(), self.url("app.db"))
        execute(self.primary.path("app.db"), update(1))
        self.sync(self.primary)
        self.primary.stop()
        server = self.backed_up("server", start=False)
        with as_root():
            os.makedirs(server.data + "/fs")
            shutil.copyfile(earlier, server.data + "/fs/app.db")
            os.chmod(server.data + "/fs/app.db", 0o666)
        server.start()
        execute(server.path("app.db"), "CREATE TABLE u(x)")
        self.sync(server)
        self.assertTrue(self.restored() == dump(server.path("app.db")))


class CrashWithoutAJournal(ForgedCase):
    """The primary ends after a crafted write, and its log does not have the former page."""

    def setUp(self):
        super().setUp()
        self.nodes()
        create(self.primary.path("old.db"), "delete")
        self.assert_everywhere("old.db", 0)
        os.rename(self.primary.path("old.db"), self.primary.path("app.db"))
        self.assert_everywhere("app.db", 0)
        self.writer = os.open(self.primary.path("app.db"), os.O_RDWR)
        os.pwrite(self.writer, colliding_blob(1), PAGE * PAGE_SIZE - BLOB_SIZE)

    def test_cold_start(self):
        self.primary.kill()
        with contextlib.suppress(OSError):
            os.close(self.writer)
        self.primary.start()
        self.assert_everywhere("app.db", 1)

    def test_hot_restart(self):
        self.primary.kill_worker()
        os.close(self.writer)
        self.primary.wait_ready()
        self.assert_everywhere("app.db", 1)


class TwoFailovers(ForgedCase):
    """Two primaries have reached one position with different pages, and the first leads again before it has rejoined."""

    def setUp(self):
        super().setUp()
        self.first, self.second = self.elected_pair(ttl="2s")
        create(self.first.path("app.db"), "wal")
        settled_position(self.first, self.second, "app.db")
        self.second.stop()
        execute(self.first.path("app.db"), update(1))
        position = self.first.position("app.db")
        self.first.kill()
        start_and_force(self.second)
        execute(self.second.path("app.db"), update(2))
        self.assertEqual(self.second.position("app.db"), position)
        self.second.kill()  # a stop would report that the first lacks this commit, if the first is still a member
        self.second.extra += ["--candidate", "false"]

    def assert_both_have(self, number):
        settled_position(self.first, self.second, "app.db")
        self.assertEqual([number_in(node.path("app.db")) for node in (self.first, self.second)], [number, number])

    def test_candidate_fetches_the_later_commit(self):
        self.second.start()
        start_and_force(self.first)
        self.assert_both_have(2)

    def test_member_that_missed_the_election_follows_the_winner(self):
        start_and_force(self.first)
        self.second.start()
        self.assert_both_have(1)


class Candidate(LaggingCandidateCase):
    def test_catches_up_from_the_backup(self):
        create(self.primary.path("forged.db"), "wal")
        self.replica.start()
        settled_position(self.primary, self.replica, "forged.db")
        self.replica.stop()
        execute(self.primary.path("forged.db"), update(1))
        self.sync(self.primary)
        self.fail_over()
        self.assertEqual(number_in(self.replica.path("forged.db")), 1)


class NoNeedlessPages(ForgedCase):
    def test_close_of_an_exclusive_connection(self):
        """It has no wal-index, so capture cannot see that its WAL is backfilled."""
        self.nodes()
        create(self.primary.path("app.db"), "wal")
        with contextlib.closing(connect(self.primary.path("app.db"))) as db:
            db.execute("PRAGMA locking_mode=EXCLUSIVE")
            db.execute(update(1))
            before = self.primary.position("app.db")
        self.assertEqual("/".join(self.assert_everywhere("app.db", 1)), before)

    def test_undo_after_a_recovery(self):
        primary = self.backed_up()
        create(primary.path("app.db"), "wal")
        primary.position("app.db")
        execute(primary.path("app.db"), update(1))
        self.sluice("backup", "point", "add", "--url", primary.url, "before")
        primary.stop()
        primary.erase_data()
        primary.start()
        primary.wait_ready()
        self.assertEqual(number_in(primary.path("app.db")), 1)
        settle(primary, backup=True)
        self.assertNotIn("restore the database", self.sluice("undo", "--url", primary.url, "--dry-run", "before")[0])
