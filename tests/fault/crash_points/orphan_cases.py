"""Cases with orphans: client processes that outlive their mount (I9).

At its next start, the node keeps their commits and fences them, so that later writes have no effect. With
--raw there is no mount, and the cases only run their SQLite steps.
"""

import os

from scene import expect
from nodes import wait_until

CREATE = ("sql PRAGMA journal_mode=WAL", "sql PRAGMA synchronous=NORMAL", "sql CREATE TABLE t(n INTEGER PRIMARY KEY, v TEXT)",
          "sql INSERT INTO t VALUES(0, 'first')")
CANTOPEN = 14


def primary_code(code):
    return code & 0xff


def restart(scene):
    """Kills and restarts the primary while its clients keep running."""
    if scene.primary is not None:
        scene.primary.kill()
        scene.primary.start()


def is_cut_off(scene, orphan):
    """Checks that the orphan can neither read nor write."""
    if scene.primary is None:
        return
    read = orphan.error("sql SELECT count(*) FROM t")
    expect(primary_code(read) == CANTOPEN, f"reading through the old mount gives {read}")
    expect(orphan.error("sql INSERT INTO t VALUES(666, 'orphan')") != 0, "an orphan can still commit")


def orphan_idle(scene):
    """A client commits while the node is down and is idle when the node starts.

    Rule: the node keeps the commit, fences the orphan and serves new clients."""
    orphan = scene.hk(*CREATE)
    scene.synced()
    if scene.primary is not None:
        scene.primary.kill()
    orphan.do("sql INSERT INTO t VALUES(1, 'while no node ran')")
    if scene.primary is not None:
        scene.primary.start()
        status = scene.primary.status()["databases"][0]
        expect([o["pid"] for o in status.get("orphans", [])] == [orphan.process.pid], f"status does not name the orphan: {status}")
    is_cut_off(scene, orphan)
    scene.hk("sql INSERT INTO t VALUES(2, 'after')")
    scene.on_both("SELECT count(*) FROM t", 3)
    is_cut_off(scene, orphan)
    orphan.end()
    scene.on_both("SELECT count(*) FROM t", 3)


def orphan_writing(scene):
    """The node restarts during a write transaction that has spilled pages to the WAL.

    Rule: the COMMIT fails, and new clients can write."""
    orphan = scene.hk(*CREATE, "sql PRAGMA cache_size=5", "sql BEGIN IMMEDIATE",
                      "sql WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM s WHERE i<500)"
                      " INSERT INTO t SELECT 1000+i, randomblob(500) FROM s")
    restart(scene)
    if scene.primary is None:
        return
    expect(orphan.error("sql COMMIT") != 0, "an open transaction could be committed after the start")
    is_cut_off(scene, orphan)
    scene.hk("sql INSERT INTO t VALUES(2, 'after')")
    scene.on_both("SELECT count(*) FROM t", 2)


def orphan_reading(scene):
    """The node restarts during a read transaction.

    Rule: the transaction keeps its snapshot until it ends. Later statements fail."""
    writer = scene.hk(*CREATE)
    orphan = scene.hk("sql BEGIN", "sql SELECT count(*) FROM t")
    writer.do("sql INSERT INTO t VALUES(1, 'later')")
    restart(scene)
    if scene.primary is None:
        return
    scene.hk("sql INSERT INTO t VALUES(2, 'after')")
    expect(orphan.sql("SELECT count(*) FROM t") == ["1"], "the snapshot moved")
    orphan.do("sql COMMIT")
    is_cut_off(scene, orphan)
    is_cut_off(scene, writer)
    scene.on_both("SELECT count(*) FROM t", 3)


def orphan_publishing(scene):
    """The node restarts while a writer is paused between its commit frame and the wal-index update.

    Rule: the COMMIT returns success, so the node keeps it."""
    orphan = scene.hk(*CREATE, "hook 1 wait")
    orphan.stops("sql INSERT INTO t VALUES(1, 'complete, not published')")
    restart(scene)
    expect(orphan.goes_on() == 0, "the commit failed: the test needs another way to make this")
    scene.on_both("SELECT count(*) FROM t", 2)
    if scene.primary is not None:
        expect(orphan.error("sql INSERT INTO t VALUES(666, 'orphan')") != 0, "an orphan can still commit")
    scene.on_both("SELECT count(*) FROM t", 2)


def orphan_unpublished_commit(scene):
    """A writer dies before publishing its commit, another client stays connected, and the node restarts.

    Rule: the node drops the commit, as SQLite does."""
    alive = scene.hk(*CREATE)
    scene.hk("hook 1 die").dies("sql INSERT INTO t VALUES(777, 'unpublished')")
    restart(scene)
    scene.on_both("SELECT count(*) FROM t", 1)
    is_cut_off(scene, alive)


def orphan_failed_commit(scene):
    """With synchronous=FULL, a COMMIT fails at its fsync because the node is down.

    Rule: the restarted node drops the commit although its frames are in the WAL."""
    orphan = scene.hk(*CREATE, "sql PRAGMA synchronous=FULL")
    scene.synced()
    if scene.primary is None:
        return
    scene.primary.kill()
    expect(orphan.error("sql INSERT INTO t VALUES(1, 'failed')") != 0, "the commit did not fail")
    scene.primary.start()
    scene.on_both("SELECT count(*) FROM t", 1)
    is_cut_off(scene, orphan)


def orphan_unsalted_frames(scene):
    """The node restarts while a client that committed unsalted frames (see unsalted_cases.py) is still
    connected.

    Rule: the node keeps the commits, and every frame of the copied WAL has salts."""
    orphan = scene.hk(*CREATE, "sql CREATE TABLE big(n INTEGER PRIMARY KEY, v BLOB)", "sql PRAGMA wal_autocheckpoint=0",
                      "sql PRAGMA cache_size=5")
    orphan.do("sql BEGIN", "sql SAVEPOINT s",
              "sql WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM s WHERE i<200)"
              " INSERT INTO big SELECT i, randomblob(900) FROM s",
              "sql UPDATE big SET v=randomblob(900) WHERE n>150", "sql UPDATE big SET v=randomblob(900) WHERE n>150",
              "sql ROLLBACK TO s", "sql RELEASE s", "sql INSERT INTO t VALUES(999, 'committed')", "sql COMMIT")
    if scene.primary is not None:
        expect(any(f[2] == f[3] == bytes(8) for f in scene.wal_frames()), "SQLite wrote no frame without salts")
    orphan.do("sql INSERT INTO t VALUES(1000, 'behind them')")
    restart(scene)
    if scene.primary is not None:
        expect(all(f[2] != bytes(8) for f in scene.wal_frames()), "the copied WAL has frames without salts")
    scene.on_both("SELECT count(*) FROM t", 3)
    is_cut_off(scene, orphan)


def orphan_exclusive(scene):
    """A client with locking_mode=EXCLUSIVE and a private wal-index commits while the node is down.

    Rule: the node keeps the commits in the WAL checksum chain and fences the orphan."""
    first = scene.hk(*CREATE)
    first.end()
    orphan = scene.hk("sql PRAGMA synchronous=NORMAL", "sql PRAGMA locking_mode=EXCLUSIVE", "sql INSERT INTO t VALUES(1, 'before')")
    scene.synced()
    if scene.primary is not None:
        scene.primary.kill()
    orphan.do("sql INSERT INTO t VALUES(2, 'while no node ran')")
    if scene.primary is None:
        return
    scene.primary.start()
    expect(orphan.error("sql INSERT INTO t VALUES(666, 'orphan')") != 0, "an orphan can still commit")
    scene.hk("sql INSERT INTO t VALUES(3, 'after')")
    scene.on_both("SELECT count(*) FROM t", 4)


def orphan_rollback_transaction(scene):
    """The node restarts during a rollback-mode transaction that has written to the database file.

    Rule: the transaction is rolled back, and the orphan cannot commit."""
    orphan = scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[2:], "sql PRAGMA cache_size=5", "sql BEGIN IMMEDIATE",
                      "sql WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM s WHERE i<500)"
                      " INSERT INTO t SELECT 1000+i, randomblob(500) FROM s")
    if scene.primary is None:
        return
    expect(os.path.exists(scene.backing + "-journal"), "there is no journal")
    restart(scene)
    new = scene.hk()
    wait_until(lambda: new.sql("SELECT count(*) FROM t") == ["1"], 30, "the transaction is rolled back")
    expect(orphan.error("sql COMMIT") != 0, "an open transaction could be committed after the start")
    new.do("sql INSERT INTO t VALUES(2, 'after')")
    expect(orphan.error("sql INSERT INTO t VALUES(666, 'orphan')") != 0, "an orphan can still commit")
    scene.on_both("SELECT count(*) FROM t", 2)


def orphan_finds_new_journal(scene):
    """An idle orphan finds the journal of a new client by its path but cannot see that client's lock.

    Rule: the orphan does not remove the journal."""
    orphan = scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[2:], "sql PRAGMA synchronous=OFF", "sql SELECT count(*) FROM t")
    if scene.primary is None:
        return
    restart(scene)
    new = scene.hk()
    wait_until(lambda: new.error("sql BEGIN IMMEDIATE") == 0, 30, "the database can be written")
    new.do("sql INSERT INTO t VALUES(1, 'new')")
    expect(os.path.exists(scene.backing + "-journal"), "there is no journal")
    orphan.error("sql SELECT count(*) FROM t")
    orphan.error("sql INSERT INTO t VALUES(666, 'orphan')")
    expect(os.path.exists(scene.backing + "-journal"), "the orphan removed the new client's journal")
    new.do("sql COMMIT")
    scene.on_both("SELECT count(*) FROM t", 2)


def orphan_creates_journal(scene):
    """Rollback-mode orphans try to write. The kernel still caches the old mount's pages, and the journal path
    leads into the new mount, so new clients could roll back to stale pages.

    Rule: the write fails and leaves no journal."""
    started = scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[2:], "sql PRAGMA synchronous=OFF", "sql BEGIN IMMEDIATE")
    other = scene.path_of("other.db")
    idle = scene.hk("sql PRAGMA journal_mode=DELETE", *CREATE[2:], "sql PRAGMA synchronous=OFF", "sql SELECT count(*) FROM t", path=other)
    if scene.primary is None:
        return
    restart(scene)
    for orphan, path in ((started, scene.path), (idle, other)):
        new = scene.hk(path=path)
        wait_until(lambda client=new: client.error("sql INSERT INTO t VALUES(1000, 'new')") == 0, 30, "the database can be written")
        new.do("sql INSERT INTO t SELECT n+1, hex(randomblob(5000)) FROM t")
        expect(orphan.error("sql UPDATE t SET v='orphan'") != 0, "an orphan can still write")
        orphan.error("sql COMMIT")
        expect(not os.path.exists(path + "-journal"), "an orphan's journal is among the new clients' files")
        scene.on_both("SELECT count(*) FROM t", 4, os.path.basename(path))


def orphan_unused_connection(scene):
    """A connection that was opened but not used before the restart finds the new mount's WAL by its path.

    Rule: the connection can neither read nor write."""
    scene.hk(*CREATE, "sql PRAGMA wal_checkpoint(TRUNCATE)", "sql SELECT count(*) FROM t")
    with open(scene.path, "rb") as file:
        file.read()  # the kernel has every page
    orphan = scene.hk()
    if scene.primary is None:
        return
    restart(scene)
    scene.hk("sql WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM s WHERE i<100)"
             " INSERT INTO t SELECT i, hex(randomblob(150)) FROM s", "sql PRAGMA wal_checkpoint(TRUNCATE)")
    expect(orphan.error("sql SELECT count(*) FROM t") != 0, "an orphan reads old pages beside a new WAL")
    expect(orphan.error("sql INSERT INTO t VALUES(666, 'orphan')") != 0, "an orphan can still commit")
    scene.on_both("SELECT count(*) FROM t", 101)


def orphan_closes_last(scene):
    """The last connection of the old mount closes, which makes SQLite remove -wal and -shm by their paths.

    Rule: the WAL of the new clients remains."""
    orphan = scene.hk(*CREATE, "sql PRAGMA wal_checkpoint")
    if scene.primary is None:
        return
    restart(scene)
    new = scene.hk("sql INSERT INTO t VALUES(1, 'new')")
    orphan.end()
    expect(os.path.exists(scene.path + "-wal"), "the orphan removed the new clients' WAL")
    new.do("sql INSERT INTO t VALUES(2, 'new')")
    scene.on_both("SELECT count(*) FROM t", 3)


def orphan_repeated_restarts(scene):
    """The node is killed several times, and each mount leaves an orphan.

    Rule: all commits are kept and all orphans are fenced. The fenced files are removed after the orphans
    exit."""
    orphans = []
    for round_number in range(1, 4):
        orphans.append(scene.hk(*(CREATE if round_number == 1 else ()), f"sql INSERT INTO t VALUES({round_number}, 'x')"))
        restart(scene)
        for orphan in orphans:
            is_cut_off(scene, orphan)
    scene.on_both("SELECT count(*) FROM t", 4)
    if scene.primary is None:
        return
    for process in scene.processes:
        process.kill()
    restart(scene)
    expect(os.listdir(os.path.join(scene.primary.data, "fenced")) == [], "the fenced files were not removed")
    scene.on_both("SELECT count(*) FROM t", 4)


def orphan_on_replica(scene):
    """A replica is killed and restarted while a reader is connected.

    Rule: the reader gets an error instead of stale data."""
    writer = scene.hk(*CREATE)
    if scene.replica is None:
        return
    scene.synced()
    reader = scene.hk("sql SELECT count(*) FROM t", path=scene.replica.path(scene.name))
    scene.replica.kill()
    writer.do("sql INSERT INTO t VALUES(1, 'later')")
    scene.replica.start()
    read = reader.error("sql SELECT count(*) FROM t")
    expect(primary_code(read) == CANTOPEN, f"reading through the old mount gives {read}")
    scene.on_both("SELECT count(*) FROM t", 2)


ORPHAN_CASES = {
    "orphan_idle": orphan_idle,
    "orphan_writing": orphan_writing,
    "orphan_reading": orphan_reading,
    "orphan_publishing": orphan_publishing,
    "orphan_unpublished_commit": orphan_unpublished_commit,
    "orphan_failed_commit": orphan_failed_commit,
    "orphan_unsalted_frames": orphan_unsalted_frames,
    "orphan_exclusive": orphan_exclusive,
    "orphan_rollback_transaction": orphan_rollback_transaction,
    "orphan_finds_new_journal": orphan_finds_new_journal,
    "orphan_creates_journal": orphan_creates_journal,
    "orphan_unused_connection": orphan_unused_connection,
    "orphan_closes_last": orphan_closes_last,
    "orphan_repeated_restarts": orphan_repeated_restarts,
    "orphan_on_replica": orphan_on_replica,
}
