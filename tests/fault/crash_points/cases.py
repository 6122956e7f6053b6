"""Cases in which a SQLite process dies at a chosen point.

Each case verifies that its situation arose (hook reached, frames in the WAL) before it checks its rule.
"""

import os
import sqlite3
import struct

from scene import expect

CREATE = "sql PRAGMA journal_mode=WAL", "sql CREATE TABLE t(n INTEGER PRIMARY KEY, v TEXT)"
SQLITE_IOERR_WRITE = 778


def insert(first, last):
    return (f"sql WITH RECURSIVE s(i) AS (VALUES({first}) UNION ALL SELECT i+1 FROM s WHERE i<{last})"
            " INSERT INTO t SELECT i, printf('row %d', i) FROM s")


def insert_one_by_one(count):
    return f"repeat {count} INSERT INTO t SELECT coalesce(max(n),0)+1, 'row '||(coalesce(max(n),0)+1) FROM t"


def shm_header(scene):
    """(mxFrame, salts, nBackfill, nBackfillAttempted) of the wal-index, as its users see it."""
    with open(scene.path + "-shm", "rb") as shm:
        data = shm.read(136)
    words = struct.unpack("=34I", data)
    return words[4], data[32:40], words[24], words[32]


def unpublished_commit_with_survivor(scene):
    """A writer dies before publishing its commit frame while another client stays connected.

    Rule: the commit is never captured, and the next writer overwrites it."""
    alive = scene.hk(*CREATE, insert(1, 10))
    dying = scene.hk("hook 1 die")
    before = scene.synced()
    frames = len(scene.wal_frames())
    dying.dies("sql INSERT INTO t VALUES(777, 'unpublished')")
    expect(len(scene.wal_frames()) > frames, "the dead process's frames are not in the WAL")
    expect(scene.position() == before, "a commit that was never published was captured")
    expect(alive.sql("SELECT count(*) FROM t WHERE n=777") == ["0"], "SQLite sees the unpublished commit")
    alive.do(insert(11, 12))
    scene.on_both("SELECT count(*) FROM t", 12)
    scene.on_both("SELECT count(*) FROM t WHERE n=777", 0)


def unpublished_commit_without_survivor(scene):
    """The only client dies before publishing its commit frame.

    Rule: SQLite's recovery will find the commit, so the primary captures it."""
    dying = scene.hk(*CREATE, insert(1, 10), "hook 1 die")
    before = scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'resurrected')")
    scene.moved(before)
    scene.synced()
    if scene.replica is not None:
        expect(scene.on_replica("SELECT max(n) FROM t") == 777, "the replica lacks the commit that recovery finds")
    scene.on_both("SELECT max(n) FROM t", 777)


def unpublished_commit_recovered_first(scene):
    """The only client dies before publishing its commit frame. A new client recovers the WAL and writes
    before the test requests a position.

    Rule: the primary captures the recovered commit and the later ones."""
    dying = scene.hk(*CREATE, insert(1, 10), "hook 1 die")
    scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'resurrected')")
    scene.hk(insert(778, 800))
    scene.on_both("SELECT count(*) FROM t WHERE n>=777", 24)


def torn_index_header_with_survivor(scene):
    """A writer dies between the two copies of the wal-index header while another client stays connected.

    Rule: capture uses a valid copy and does not spin."""
    alive = scene.hk(*CREATE, insert(1, 10))
    dying = scene.hk("hook 2 die")
    scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'torn')")
    with open(scene.path + "-shm", "rb") as shm:
        first, second = shm.read(48), shm.read(48)
    expect(first != second, "the header is not torn")
    scene.position()
    count = int(alive.sql("SELECT count(*) FROM t")[0])
    alive.do(insert(1001, 1003))
    scene.on_both("SELECT count(*) FROM t", count + 3)


def torn_index_header_without_survivor(scene):
    """The only client dies between the two copies of the wal-index header.

    Rule: capture does not spin, and both nodes have the commit that recovery finds."""
    dying = scene.hk(*CREATE, insert(1, 10), "hook 2 die")
    scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'torn')")
    scene.position()
    scene.on_both("SELECT count(*) FROM t", 11)
    scene.hk(insert(1001, 1003))
    scene.on_both("SELECT count(*) FROM t", 14)


def wal_restart_without_header(scene):
    """A writer publishes a new WAL generation and dies before writing the WAL header, so recovery returns to
    the old generation.

    Rule: no transaction is lost or captured twice."""
    dying = scene.hk(*CREATE, insert_one_by_one(20), "checkpoint 0", "hook 4 die")
    before = scene.synced()
    with open(scene.backing + "-wal", "rb") as wal:
        salts = wal.read(32)[16:24]
    dying.dies("sql INSERT INTO t VALUES(777, 'never')")
    expect(shm_header(scene)[1] != salts, "the wal-index does not announce another generation than the WAL's header")
    expect(scene.position() == before, "going back to the old generation looked like new transactions")
    scene.hk(insert(21, 30))
    scene.on_both("SELECT count(*) FROM t", 30)
    scene.on_both("SELECT count(*) FROM t WHERE n=777", 0)


def wal_restart_without_frames(scene):
    """A writer dies after writing the header of a new WAL generation and before its first frame.

    Rule: no transaction is lost or captured twice."""
    dying = scene.hk(*CREATE, insert_one_by_one(20), "checkpoint 0", "hook 5 die")
    before = scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'never')")
    expect(scene.position() == before, "an empty generation looked like new transactions")
    scene.hk(insert(21, 30))
    scene.on_both("SELECT count(*) FROM t", 30)


def exclusive_before_first_access(scene):
    """A client sets locking_mode=EXCLUSIVE before its first access, so its wal-index is in heap memory.

    Rule: capture follows the WAL checksum chain and misses no commit."""
    scene.hk(*CREATE, insert(1, 10)).end()
    owner = scene.hk("sql PRAGMA locking_mode=EXCLUSIVE", insert_one_by_one(300))
    expect(not os.path.exists(scene.backing + "-shm") or os.path.getsize(scene.backing + "-shm") == 0
           or shm_header(scene)[0] == 0, "the wal-index is in shared memory")
    scene.synced()
    if scene.replica is not None:
        expect(scene.on_replica("SELECT count(*) FROM t") == 310, "transactions of the heap wal-index are missing")
    owner.do("checkpoint 3", insert_one_by_one(50), "checkpoint 0", insert_one_by_one(50))
    owner.end()
    scene.on_both("SELECT count(*) FROM t", 410)


def exclusive_after_first_access(scene):
    """A client sets locking_mode=EXCLUSIVE after mapping the wal-index, which stays in shared memory.

    Rule: every commit is captured while the client holds the lock."""
    owner = scene.hk(*CREATE, insert(1, 10), "sql PRAGMA locking_mode=EXCLUSIVE", insert_one_by_one(300))
    scene.synced()
    if scene.replica is not None:
        expect(scene.on_replica("SELECT count(*) FROM t") == 310, "transactions of the exclusive owner are missing")
    owner.do("checkpoint 3", insert_one_by_one(50))
    owner.end()
    scene.on_both("SELECT count(*) FROM t", 360)


def stale_shm_then_heap(scene, vfs, exclusive):
    victim = scene.hk(*CREATE, insert_one_by_one(20))
    scene.synced()
    victim.kill()
    frozen = shm_header(scene)
    expect(frozen[0] > 0, "SIGKILL left no valid wal-index")
    owner = scene.hk(*(["sql PRAGMA locking_mode=EXCLUSIVE"] if exclusive else []), insert_one_by_one(300), vfs=vfs)
    expect(shm_header(scene) == frozen, "the wal-index is not frozen")
    scene.synced()
    if scene.replica is not None:
        expect(scene.on_replica("SELECT count(*) FROM t") == 320, "transactions beside a stale wal-index are missing")
    owner.do("checkpoint 3", insert_one_by_one(10))
    owner.end()
    scene.on_both("SELECT count(*) FROM t", 330)


def stale_shm_then_exclusive(scene):
    """A killed client leaves a valid -shm file. A writer with a heap wal-index continues the same WAL
    generation.

    Rule: capture trusts the wal-index header only while a process holds SQLite's DMS lock."""
    stale_shm_then_heap(scene, "", True)


def stale_shm_then_unix_excl(scene):
    """A killed client leaves a valid -shm file. A writer continues with the unix-excl VFS.

    Rule: capture ignores the stale wal-index and misses no commit."""
    stale_shm_then_heap(scene, "unix-excl", False)


def stale_shm_then_unix_none(scene):
    """A killed client leaves a valid -shm file. A writer continues with the unix-none VFS, which takes no
    locks.

    Rule: capture ignores the stale wal-index and misses no commit."""
    stale_shm_then_heap(scene, "unix-none", True)


def stale_checkpoint_after_wal_reset(scene):
    """A checkpointer with a stale header runs on a restarted WAL (SQLite's WAL-reset bug).

    Rule: the primary refuses its write with EIO, and the database stays intact."""
    writer = scene.hk(*CREATE, "sql PRAGMA wal_autocheckpoint=0", insert_one_by_one(64), "checkpoint 0")
    stale = scene.hk("sql SELECT count(*) FROM t", "hook 3 wait")
    stale.stops("checkpoint 0")
    old_frame, _, backfilled, _ = shm_header(scene)
    expect(backfilled == old_frame, "the first checkpoint was not complete")
    writer.do(insert_one_by_one(20))
    expect(0 < shm_header(scene)[0] < old_frame, "the WAL was not restarted")
    code = stale.goes_on()
    if scene.primary is not None:
        expect(code == SQLITE_IOERR_WRITE, f"the stale checkpoint ended with {code}, not SQLITE_IOERR_WRITE")
    writer.do(insert_one_by_one(200), "checkpoint 0", insert_one_by_one(100))
    if scene.primary is None:
        scene.succeeded = True  # without Sluice, SQLite's bug may corrupt the database
        return
    expect(writer.sql("PRAGMA integrity_check") == ["ok"], "the database was damaged")
    scene.on_both("SELECT count(*) FROM t", 384)


def persistent_wal_reused(scene):
    """With PERSIST_WAL and a journal_size_limit of -1, 0 and 20000, SQLite keeps and reuses the WAL file.

    Rule: commits in the reused WAL are captured."""
    for limit in (-1, 0, 20000):
        hk = scene.hk(*CREATE[:1], "sql CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY, v TEXT)",
                      "persist_wal", f"sql PRAGMA journal_size_limit={limit}", insert_one_by_one(30))
        scene.synced()
        hk.end()
        expect(os.path.exists(scene.backing + "-wal"), "the WAL did not persist")
    scene.on_both("SELECT count(*) FROM t", 90)


def unpublished_commit_in_persistent_wal(scene):
    """The unpublished commit of a dead writer remains in a WAL that persists after a clean close.

    Rule: the next recovery finds the commit, so the primary captures it."""
    alive = scene.hk(*CREATE, "persist_wal", "sql PRAGMA wal_autocheckpoint=0", insert(1, 10))
    dying = scene.hk("hook 1 die")
    scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'resurrected')")
    alive.end()
    expect(os.path.exists(scene.backing + "-wal"), "the WAL did not persist")
    scene.on_both("SELECT max(n) FROM t", 777)
    scene.hk(insert(778, 780))
    scene.on_both("SELECT count(*) FROM t", 14)


def unpublished_commit_at_wal_restart(scene):
    """Valid frames of a dead writer follow mxFrame when SQLite restarts the WAL.

    Rule: these frames are never captured."""
    alive = scene.hk(*CREATE, "sql PRAGMA wal_autocheckpoint=0", insert_one_by_one(30))
    dying = scene.hk("hook 1 die")
    scene.synced()
    dying.dies("sql INSERT INTO t VALUES(777, 'unpublished')")
    alive.do("checkpoint 0", "sql INSERT INTO t VALUES(31, 'row 31')")
    frames = scene.wal_frames()
    expect(frames[0][2] != frames[-1][2], "the WAL was not restarted over the dead process's frames")
    expect(alive.sql("SELECT count(*) FROM t WHERE n=777") == ["0"], "SQLite sees the unpublished commit")
    scene.on_both("SELECT count(*) FROM t WHERE n=777", 0)
    scene.on_both("SELECT count(*) FROM t", 31)


# ---- rollback journals ----


def rollback_process_dies(scene, mode):
    """Kills a writer after it has written the database file, while its journal is still hot. The node must
    export the committed content even if no client rolls the journal back."""
    create = (f"sql PRAGMA journal_mode={mode}", *CREATE[1:], insert(1, 10))
    scene.hk(*create).end()
    before = scene.synced()
    dying = scene.hk(f"sql PRAGMA journal_mode={mode}", "sql PRAGMA cache_size=5", "hook 6 die")
    dying.dies(insert(700, 1700))
    with open(scene.backing + "-journal", "rb") as journal:
        expect(journal.read(8) == b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7", "the journal is not hot")
    expect(b"row 1700" in open(scene.backing, "rb").read(), "the transaction's pages are not in the database file")
    expect(scene.position() == before, "a transaction with a hot journal was captured")
    if scene.primary is not None:
        image = os.path.join(scene.directory, "hot.image")
        scene.primary.export(scene.name, image)
        connection = sqlite3.connect(image)
        expect(connection.execute("SELECT count(*) FROM t").fetchone()[0] == 10, "the export has uncommitted pages")
        connection.close()
    scene.on_both("SELECT count(*) FROM t", 10)
    scene.hk(f"sql PRAGMA journal_mode={mode}", insert(11, 20))
    scene.on_both("SELECT count(*) FROM t", 20)


def hot_journal_delete(scene):
    """In DELETE mode, a writer dies after writing the database file and leaves a hot journal.

    Rule: the transaction is not captured, and an export has the previous content."""
    rollback_process_dies(scene, "DELETE")


def hot_journal_truncate(scene):
    """In TRUNCATE mode, a writer dies after writing the database file and leaves a hot journal.

    Rule: the transaction is not captured, and an export has the previous content."""
    rollback_process_dies(scene, "TRUNCATE")


def hot_journal_persist(scene):
    """In PERSIST mode, a writer dies after writing the database file and leaves a hot journal.

    Rule: the transaction is not captured, and an export has the previous content."""
    rollback_process_dies(scene, "PERSIST")


def crash_before_file_truncation(scene):
    """A writer dies after a rollback-mode commit that shrinks the database and before SQLite truncates the
    file.

    Rule: the commit is captured, and pages beyond the new size are ignored."""
    writer = scene.hk("sql PRAGMA auto_vacuum=FULL", "sql PRAGMA journal_mode=DELETE", *CREATE[1:], insert(1, 2000), "hook 7 die")
    writer.dies("sql DELETE FROM t WHERE n > 20")
    with open(scene.backing, "rb") as file:
        header = file.read(100)
    used = int.from_bytes(header[16:18], "big") * int.from_bytes(header[28:32], "big")
    expect(os.path.getsize(scene.backing) > used, "the process did not die before the cut")
    scene.on_both("SELECT count(*) FROM t", 20)
    if scene.primary is not None:
        before = scene.position()
        scene.primary.stop()
        scene.primary.start()
        expect(scene.position() == before, "the pages behind the end were taken for a change")
    scene.hk().do(insert(21, 300))
    scene.on_both("SELECT count(*) FROM t", 300)


def two_databases(scene, *commands):
    other = scene.path_of("other.db")
    scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[1:]).end()
    scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[1:], path=other).end()
    both = scene.hk(f"sql ATTACH '{other}' AS other")
    both.do(*commands, "sql BEGIN", insert(1, 5), insert(1, 5).replace("INTO t", "INTO other.t"))
    return both


def multi_database_commit(scene):
    """A rollback-mode transaction commits in two databases, and no further operation follows.

    Rule: the replica receives the transaction in both databases."""
    both = two_databases(scene)
    both.do("sql COMMIT")
    for name in ("test.db", "other.db"):
        scene.replica_comes_to("SELECT count(*) FROM t", 5, name)


def crash_after_super_journal_removal(scene):
    """A writer dies after removing the super-journal and before removing the two journals.

    Rule: the transaction is committed in both databases."""
    two_databases(scene, "hook 6 die").dies("sql COMMIT")
    expect(os.path.exists(scene.backing + "-journal"), "the process did not die before its journals went")
    for name in ("test.db", "other.db"):
        scene.on_both("SELECT count(*) FROM t", 5, name)


CASES = {
    "unpublished_commit_with_survivor": unpublished_commit_with_survivor,
    "unpublished_commit_without_survivor": unpublished_commit_without_survivor,
    "unpublished_commit_recovered_first": unpublished_commit_recovered_first,
    "torn_index_header_with_survivor": torn_index_header_with_survivor,
    "torn_index_header_without_survivor": torn_index_header_without_survivor,
    "wal_restart_without_header": wal_restart_without_header,
    "wal_restart_without_frames": wal_restart_without_frames,
    "exclusive_before_first_access": exclusive_before_first_access,
    "exclusive_after_first_access": exclusive_after_first_access,
    "stale_shm_then_exclusive": stale_shm_then_exclusive,
    "stale_shm_then_unix_excl": stale_shm_then_unix_excl,
    "stale_shm_then_unix_none": stale_shm_then_unix_none,
    "stale_checkpoint_after_wal_reset": stale_checkpoint_after_wal_reset,
    "persistent_wal_reused": persistent_wal_reused,
    "unpublished_commit_in_persistent_wal": unpublished_commit_in_persistent_wal,
    "unpublished_commit_at_wal_restart": unpublished_commit_at_wal_restart,
    "hot_journal_delete": hot_journal_delete,
    "hot_journal_truncate": hot_journal_truncate,
    "hot_journal_persist": hot_journal_persist,
    "crash_before_file_truncation": crash_before_file_truncation,
    "multi_database_commit": multi_database_commit,
    "crash_after_super_journal_removal": crash_after_super_journal_removal,
}
