"""Fixture of the backup tests: a node that backs up, and commands that read the backup."""

import contextlib
import datetime
import itertools
import json
import os
import time

from cases import ClusterCase, as_root, connect, fill, wait_until

FAST = ["--backup-interval", "50ms"]
# Compacts within a second, and deletes level 0 soon afterwards.
COMPACTING = [*FAST, "--set", "backup.compaction-intervals=300ms,600ms,900ms", "--set", "backup.l0-retention=1s"]
# For tests that change or count the objects. By default, a node compacts whenever its clock passes a multiple of 30 seconds.
NO_COMPACTION = ["--set", "backup.compaction-intervals=1000h,1000h,1000h"]


def retention(period):
    """The flags for a backup that keeps nothing after `period`, also if a test runs across midnight."""
    return ["--backup-retention", period, *(flag for tier in ("daily", "weekly", "monthly") for flag in ("--set", f"backup.keep-{tier}=0"))]


def now():
    """The current time, strictly between the commits before and after the call."""
    time.sleep(0.01)
    moment = datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    time.sleep(0.01)
    return moment


@as_root()
def dump(path):
    """The SQL content of an intact database."""
    with contextlib.closing(connect(path)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)], path
        return list(db.iterdump())


def execute(path, script):
    with contextlib.closing(connect(path)) as db:
        db.executescript(script)


def add_rows(path, rows=50, journal_mode="wal"):
    """Creates the database if necessary, and returns its content afterwards."""
    with contextlib.closing(connect(path)) as db:
        db.execute(f"PRAGMA journal_mode={journal_mode}")
        fill(db, 0)
        fill(db, rows, db.execute("SELECT coalesce(max(id), 0) + 1 FROM t").fetchone()[0])
    return dump(path)


class BackupCase(ClusterCase):
    """The backup is in the directory `self.directory`, unless a subclass overrides url()."""

    def setUp(self):
        super().setUp()
        self.directory = os.path.join(self.root, "backup")
        self.outputs = itertools.count()

    def url(self, name=""):
        return f"file://{self.directory}/{name}"

    def backed_up(self, name="primary", extra=FAST, start=True):
        return self.node(name, extra=["--backup", self.url(), *extra], start=start)

    def sync(self, node, **options):
        return self.sluice("backup", "flush", "--url", node.url, **options)[0]

    def wait_stored(self, node):
        """Unlike sync(), it leaves the uploads and the restore points to the node."""
        wait_until(lambda: self.backup_status(node)["lag_ms"] == 0, 60, "the backup catches up")

    def output(self):
        return os.path.join(self.root, f"restored{next(self.outputs)}.db")

    def restored(self, name="app.db", *options):
        """Restores a database and returns its content."""
        path = self.output()
        self.sluice("restore", "-o", path, *options, self.url(name))
        return dump(path)

    def ranges(self, name="app.db", *options):
        return json.loads(self.sluice("backup", "list", "--json", *options, self.url(name))[0])

    def wait_compacted(self, name="app.db"):
        """Waits until the restore points have not changed for longer than COMPACTING needs to merge and delete uploads."""
        seen = []

        def is_stable():
            seen.append(self.ranges(name, "--points"))
            return seen[-4:] == [seen[-1]] * 4
        wait_until(is_stable, 30, "compaction has ended", interval=0.6)

    def write_history(self, node, steps=3, name="app.db", pause=0):
        """Returns [(time, content)]. Each state is a restore point. `pause` separates them, in seconds."""
        history = []
        for _ in range(steps):
            content = add_rows(node.path(name))
            self.sync(node)
            history.append((now(), content))
            time.sleep(pause)
        return history

    @staticmethod
    def backup_status(node):
        return node.status()["backups"][0]

    def wipe(self, node):
        node.kill()
        node.detach_dead()
        node.erase_data()
