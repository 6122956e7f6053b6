"""The data of one size, which follows from the seed, and the checks that a copy of it is right."""

import contextlib
import random
import sqlite3
from pathlib import Path

from file_trees import SMALL_FILE, write_large, write_tree
from stage import Worker
from workloads import WAL, seconds_of

from .programs import expect, run

# Each unit of the scale adds a megabyte to each of the two large databases and to the large file, and one small database.
FILES_PER_SCALE = 20
SMALL_DATABASE_BYTES = 50_000


class Inputs:
    """`directory` has what every site starts with:

    app.db       a row that changes it also restores it
    busy.db      takes the commits
    tenants/     small databases
    uploads/     small files
    media/       one large file
    """

    def __init__(self, stage, options, factor):
        self.stage = stage
        self.factor = factor
        self.megabytes = options.scale * factor
        self.files = FILES_PER_SCALE * self.megabytes
        self.tenants = [f"tenants/{number}.db" for number in range(self.megabytes)]
        self.load_seconds = options.seconds
        self.seed = options.seed
        self.directory = Path(stage.root, "inputs")
        self.database = self.directory / "app.db"

        random_bytes = random.Random(self.seed).randbytes
        write_tree(self.directory / "uploads", self.files, SMALL_FILE, random_bytes)
        write_large(self.directory / "media", self.megabytes, random_bytes)
        self.load(self.database, self.megabytes * 1_000_000)
        run("cp", self.database, self.directory / "busy.db")
        (self.directory / "tenants").mkdir()
        for name in self.tenants:
            self.load(self.directory / name, SMALL_DATABASE_BYTES)

    def work(self, command, **values):
        """Runs a command of bench_worker, and returns its result, with the `seconds` of its timed part."""
        with Worker(self.stage, command, text_seed=self.seed, seconds=self.load_seconds, **values) as worker:
            result = worker.run()
        return result | {"seconds": seconds_of(result)}

    def load(self, path, size_bytes):
        return self.work("load", path=path, **WAL, bytes=size_bytes, transaction=1_000_000, size=400)

    def check_database(self, path, name="app.db"):
        """Checks that `path` has the rows of the input `name`, and no others."""
        expect(Path(path).exists(), f"{path} is missing")
        with contextlib.closing(sqlite3.connect(f"file:{path}", uri=True)) as db:
            db.execute("ATTACH ? AS input", [f"file:{self.directory / name}?immutable=1"])
            wanted, found, equal = (db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0]
                                    for rows in ("input.t", "main.t", "main.t AS a JOIN input.t AS b USING (id, body)"))
        expect(wanted == found == equal, f"{path} has {found} rows, and {equal} of the {wanted} that it should have")

    def check_files(self, path, name):
        run("diff", "--recursive", "--brief", self.directory / name, path)

    def check_all(self, directory):
        """Checks a copy of all inputs but busy.db."""
        for name in "app.db", *self.tenants:
            self.check_database(directory / name, name)
        for name in "uploads", "media":
            self.check_files(directory / name, name)
