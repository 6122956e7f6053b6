"""Tests the whole-system test's NameWatcher in a plain directory, with a change before each step of its search."""

import itertools
import os
import sys
import tempfile
import types
import unittest

from workloads import NameWatcher, Tree, application_id


class UndoneRename(unittest.TestCase):
    """A failover has undone the rename of x/a.db to b.db. The client, which does not know that, then renames x to y and z."""

    before_access = None

    @classmethod
    def setUpClass(cls):
        sys.addaudithook(lambda event, _: event in ("open", "os.scandir") and cls.before_access and cls.before_access())

    def watch(self, step, change):
        """Calls change(area) before the watcher's access number `step`. Returns the kinds of the watcher's records."""
        def record(path, renames=None):
            ledger.append({"workload": "names", "kind": "maybe", "area": "area", "state": {path: (["one", 0], 0o644)},
                           "renames": renames, "removes": None, "forwarded": False})

        def before_access():
            if next(accesses) == step:
                record("b.db", ("y", "z"))
                change(area)

        ledger, notes, accesses = [], [], itertools.count()
        mount = self.enterContext(tempfile.TemporaryDirectory())
        area = f"{mount}/names/area"
        os.makedirs(f"{area}/y")
        with open(f"{area}/y/a.db", "wb") as file:
            file.write(application_id("one").to_bytes(72, "big"))
        client = types.SimpleNamespace(mount=mount, tree=Tree(), is_primary=lambda: True,
                                       new_records=lambda: [ledger.pop(0) for _ in range(len(ledger))])
        watcher = NameWatcher(types.SimpleNamespace(client=client, folder=area, note=lambda kind, **_: notes.append(kind)))
        record("x/a.db")
        record("b.db", ("x/a.db", "b.db"))
        record("b.db", ("x", "y"))
        watcher.read_ledger(client.new_records())
        watcher.seen_at["one"] = 0
        UndoneRename.before_access = before_access
        try:
            for _ in range(step + 1):
                watcher.follow("one")
        finally:
            UndoneRename.before_access = None
        return notes

    def test_finds_a_database_whose_directory_moves(self):
        for step in range(12):
            self.assertEqual(self.watch(step, lambda area: os.rename(f"{area}/y", f"{area}/z")), [], step)

    def test_reports_a_database_that_vanishes(self):
        for step in range(12):
            self.assertEqual(self.watch(step, lambda area: os.unlink(f"{area}/y/a.db")), ["missing"], step)
