"""A user who chooses the bytes of a page can keep its checksum. Such a change must replicate like any other."""

import contextlib
import shutil
import struct

from backup_case import FAST, BackupCase, dump, execute
from cases import FORWARD, connect, settled_position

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


class ForgedChecksum(BackupCase):
    def nodes(self, extra=()):
        self.primary = self.backed_up(extra=[*FAST, *extra])
        self.replica = self.node("replica", self.primary, extra)

    def assert_everywhere(self, name, number):
        position = settled_position(self.primary, self.replica, name)
        self.sync(self.primary)
        for node in self.primary, self.replica:
            with contextlib.closing(connect(node.path(name))) as db:
                self.assertTrue(db.execute("SELECT x FROM t").fetchall() == [(colliding_blob(number),)], (node.name, name))
        self.assertTrue(self.restored(name) == dump(self.primary.path(name)), name)
        return position.split("/")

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
