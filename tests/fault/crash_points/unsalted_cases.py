"""Cases with unsalted WAL frames, caused by a savepoint bug in SQLite 3.40.

The sequence SAVEPOINT, cache spill, overwrite in place, ROLLBACK TO, further writes, COMMIT leaves
committed frames without salts or a checksum. They are valid while a connection remains open, but SQLite's
next recovery stops before them. The node keeps the captured commits if it starts before that recovery.
"""

import os
import struct

from scene import expect
from nodes import wait_until

CREATE = ("sql PRAGMA journal_mode=WAL", "sql PRAGMA synchronous=NORMAL", "sql CREATE TABLE t(n INTEGER PRIMARY KEY, v TEXT)",
          "sql CREATE TABLE big(n INTEGER PRIMARY KEY, v BLOB)", "sql INSERT INTO t VALUES(1, 'first')",
          "sql PRAGMA wal_autocheckpoint=0", "sql PRAGMA cache_size=5")


def commit_unsalted(scene):
    """Returns a running client that has committed the row n=999 in unsalted frames."""
    writer = scene.hk(*CREATE)
    scene.synced()
    writer.do("sql BEGIN", "sql SAVEPOINT s",
              "sql WITH RECURSIVE s(i) AS (VALUES(1) UNION ALL SELECT i+1 FROM s WHERE i<200)"
              " INSERT INTO big SELECT i, randomblob(900) FROM s",
              "sql UPDATE big SET v=randomblob(900) WHERE n>150", "sql UPDATE big SET v=randomblob(900) WHERE n>150",
              "sql ROLLBACK TO s", "sql RELEASE s", "sql INSERT INTO t VALUES(999, 'committed')", "sql COMMIT")
    with open(scene.path + "-shm", "rb") as shm:
        last = struct.unpack("=34I", shm.read(136))[4]
    unsalted = [frame for frame in scene.wal_frames()[:last] if frame[2] == frame[3] == bytes(8)]
    expect(unsalted, "SQLite wrote no frame without salts: the test needs another way to make it")
    return writer


def is_kept(scene, rows):
    """Checks after a restart that both nodes have every commit and that new commits replicate."""
    scene.on_both("SELECT count(*) FROM t", rows)
    scene.hk("sql INSERT INTO t VALUES(5000, 'later')").end()
    scene.on_both("SELECT count(*) FROM t", rows + 1)


def unsalted_lost_in_recovery(scene):
    """The only client dies after committing unsalted frames, and a new client recovers the WAL.

    Rule: the commit is captured at first. When SQLite's recovery drops it, both nodes drop it."""
    writer = commit_unsalted(scene)
    before = scene.synced()
    if scene.replica is not None:
        expect(scene.on_replica("SELECT max(n) FROM t") == 999, "the committed transaction was not captured")
    writer.kill()
    lost = scene.hk().sql("SELECT count(*) FROM t WHERE n=999") == ["0"]
    expect(lost, "this SQLite did not lose the commit")
    scene.moved(before)
    scene.on_both("SELECT count(*) FROM t WHERE n=999", 0)
    scene.hk("sql INSERT INTO t VALUES(2001, 'later')")
    scene.on_both("SELECT count(*) FROM t", 2)


def unsalted_node_killed_first(scene):
    """After an unsalted commit, the node is killed and then the client.

    Rule: the restarted node keeps every commit, including those made while it was down (native path)."""
    writer = commit_unsalted(scene)
    writer.do("sql INSERT INTO t VALUES(1000, 'behind it')")
    before = scene.synced()
    if scene.primary is None:
        return
    scene.primary.kill()
    native = os.environ.get("SLUICE_TEST_IO") != "plain"
    if native:
        writer.do("sql INSERT INTO t VALUES(1001, 'while no node ran')")
    writer.kill()
    scene.primary.start()
    if not native:
        expect(scene.position() == before, "the position is not that of before")
    is_kept(scene, 4 if native else 3)


def unsalted_client_killed_first(scene):
    """After an unsalted commit, the client is killed and then the node. No client recovers the WAL in
    between.

    Rule: the node keeps the commit and its position."""
    writer = commit_unsalted(scene)
    before = scene.synced()
    writer.kill()
    if scene.primary is None:
        return
    for _ in range(3):  # each asks for a capture
        expect(scene.position() == before, "the position moved although no client has recovered the WAL")
    scene.primary.kill()
    scene.primary.start()
    expect(scene.position() == before, "the position is not that of before")
    is_kept(scene, 2)


def unsalted_node_stopped_after_client(scene):
    """After an unsalted commit, the client is killed and the node is restarted cleanly.

    Rule: the node keeps the commit and its position."""
    writer = commit_unsalted(scene)
    before = scene.synced()
    writer.kill()
    if scene.primary is None:
        return
    scene.primary.stop()
    scene.primary.start()
    expect(scene.position() == before, "the position is not that of before")
    is_kept(scene, 2)


def unsalted_node_stopped_before_client(scene):
    """After an unsalted commit, the node stops cleanly. The client dies before the next start.

    Rule: the node keeps the commit and its position."""
    writer = commit_unsalted(scene)
    before = scene.synced()
    if scene.primary is None:
        return
    scene.primary.stop()
    writer.kill()
    scene.primary.start()
    expect(scene.position() == before, "the position is not that of before")
    is_kept(scene, 2)


def unsalted_node_killed_repeatedly(scene):
    """The node repairs unsalted frames at startup and is killed again, twice, before any new commit.

    Rule: the node keeps the commit and its position without a rescan."""
    writer = commit_unsalted(scene)
    before = scene.synced()
    if scene.primary is None:
        return
    scene.primary.kill()
    writer.kill()
    for _ in range(2):
        scene.primary.start()
        wait_until(lambda: scene.position() == before, 30, lambda: f"the position is {before}, it is {scene.position()}")
        metrics = scene.primary.get("/metrics")[1].decode()
        expect("\nsluice_capture_reconciliations_total 0\n" in metrics, "the whole database was compared")
        scene.primary.kill()
    scene.primary.start()
    is_kept(scene, 2)


UNSALTED_CASES = {
    "unsalted_lost_in_recovery": unsalted_lost_in_recovery,
    "unsalted_node_killed_first": unsalted_node_killed_first,
    "unsalted_client_killed_first": unsalted_client_killed_first,
    "unsalted_node_killed_repeatedly": unsalted_node_killed_repeatedly,
    "unsalted_node_stopped_after_client": unsalted_node_stopped_after_client,
    "unsalted_node_stopped_before_client": unsalted_node_stopped_before_client,
}
