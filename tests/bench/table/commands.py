"""The everyday commands. Each function checks its result, and returns the seconds of the command."""

import contextlib
import itertools

from stage import seconds_of

from .inputs import FILES_PER_SCALE
from .programs import expect, run

POINT_NUMBERS = itertools.count()


def expect_output(outcome, *parts):
    for part in parts:
        expect(part in outcome.output, f"the output lacks {part!r}:\n{outcome.output}")
    return outcome.seconds


@contextlib.contextmanager
def named_point(site):
    """Yields the name of a new point, and the seconds that it took to add."""
    name = f"point-{next(POINT_NUMBERS)}"
    yield name, site.sluice("backup point add", name).seconds
    site.sluice("backup point remove", name)


def make_mistake(site):
    """Overwrites one row in a hundred, and removes a file."""
    run("sqlite3", site.directory() / "app.db", f"UPDATE t SET body = upper(body) WHERE id % 100 = {site.inputs.seed % 100}")
    (site.directory() / f"uploads/0/file{site.inputs.seed % FILES_PER_SCALE}").unlink()
    site.rest()


def status(site):
    databases = len(list(site.directory().rglob("*.db")))
    return expect_output(site.sluice("status"), "primary", f" {databases} database", f" {site.inputs.files + 1} file")


def doctor(site):
    node = site.node()
    outcome = run(site.binary, "doctor", "--data", node.data, "--listen", f"{node.host}:{node.port}", *node.extra, node.mount, "--", *node.command)
    return expect_output(outcome, "can be listed and written")


def undo(site):
    with named_point(site) as (point, _):
        make_mistake(site)
        seconds = site.sluice("undo", point).seconds + seconds_of(site.wait_for_page)
    site.secure()
    for directory in site.copies():
        site.inputs.check_all(directory)
    return seconds


def restore(site):
    seconds = site.sluice("restore", "-o", site.scratch / "copy.db", site.directory() / "app.db").seconds
    site.inputs.check_database(site.scratch / "copy.db")
    return seconds


def restore_all(site):
    seconds = site.sluice("restore", "--all", "-o", site.scratch / "copy").seconds
    site.inputs.check_all(site.scratch / "copy")
    return seconds


def copy_from_history(site):
    with named_point(site) as (point, _):
        seconds = run("cp", site.directory() / ".history" / point / "app.db", site.scratch / "copy.db").seconds
    site.inputs.check_database(site.scratch / "copy.db")
    return seconds


def backup_list(site):
    return expect_output(site.sluice("backup list"), "app.db", "busy.db", *site.inputs.tenants)


def backup_verify(site):
    return expect_output(site.sluice("backup verify"), "app.db", "busy.db", *site.inputs.tenants)


def backup_point(site):
    with named_point(site) as (point, seconds):
        site.inputs.check_database(site.directory() / ".history" / point / "tenants/0.db", "tenants/0.db")
    return seconds


def backup_flush(site):
    """The upload starts with the first commit, so the time includes the commits."""
    result = site.write_new_database()
    seconds = result["seconds"] + seconds_of(site.flush)
    site.restore_from_bucket("new.db", site.scratch / "copy.db")
    site.inputs.stage.check(site.scratch / "copy.db", result["rows_total"])
    site.remove("new.db")
    return seconds


def add_database(site, command, *arguments):
    seconds = site.sluice(command, *arguments).seconds
    site.inputs.check_database(site.directory() / "new.db")
    site.remove("new.db")
    return seconds


def db_import(site):
    return add_database(site, "db import", "--name", "new.db", site.inputs.database)


def db_branch(site):
    return add_database(site, "db branch", "app.db", "new.db")


def db_export(site):
    seconds = site.sluice("db export", "--name", "app.db", site.scratch / "copy.db").seconds
    site.inputs.check_database(site.scratch / "copy.db")
    return seconds


def db_check(site):
    return expect_output(site.sluice("db check", "app.db"), "app.db: ok")
