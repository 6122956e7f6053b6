"""What an application does: queries, commits, requests and files. The same code runs on Sluice and on its peer.

Each function checks its result, and returns the seconds of one operation.
"""

from stage import seconds_of
from web_cluster import DATABASE

from .programs import expect, run
from .sites import PAGE

CONNECTIONS = 4
FORM_BYTES = 100
UPLOAD_BYTES = 100_000


def seconds_each(result):
    return result["seconds"] / result["ops"]


def query(site, kind, on_replica=False):
    """The worker checks each answer."""
    path = site.directory(on_replica) / "app.db"
    return seconds_each(site.inputs.work("read", path=path, kind=kind, readonly=int(on_replica), seed=site.inputs.seed))


def open_and_query(site):
    return seconds_each(site.inputs.work("open-close", path=site.directory() / "app.db", held=1))


def check_rows(site, name, rows):
    site.secure()
    for directory in site.copies():
        site.inputs.stage.check(directory / name, rows)


def commit(site, modes, on_replica=False):
    result = site.inputs.work("insert", path=site.directory(on_replica) / "busy.db", **modes)
    check_rows(site, "busy.db", result["rows_total"])
    return seconds_each(result)


def bulk_load(site):
    seconds = site.inputs.load(site.directory() / "new.db", site.inputs.megabytes * 1_000_000)["seconds"] + seconds_of(site.secure)
    for directory in site.copies():
        site.inputs.check_database(directory / "new.db")
    site.remove("new.db")
    return seconds


def send_requests(site, on_replica, connections, body):
    host, port = site.address(on_replica)
    return site.inputs.work("requests", host=host, port=port, connections=connections, body=body)


def get(site, on_replica=False):
    result = send_requests(site, on_replica, CONNECTIONS * site.inputs.factor, body=0)
    expect(result["distinct_bodies"] == 1 and result["last_body"].startswith(PAGE), f"a GET got a wrong page: {result}")
    return seconds_each(result)


def send_posts(site, on_replica, connections, body):
    """Each POST inserts a row, and its response has that row's id."""
    def count(directory):
        return int(run("sqlite3", directory / DATABASE, "SELECT count(*) FROM posts").output)
    before = count(site.directory())
    result = send_requests(site, on_replica, connections, body)
    expect(result["distinct_bodies"] == result["responses"], f"two POSTs got the same response: {result}")
    site.secure()
    for directory in site.copies():
        added = count(directory) - before
        expect(added == result["responses"], f"{directory} has {added} new rows after {result['responses']} POSTs")
    return seconds_each(result)


def post(site, on_replica=False):
    return send_posts(site, on_replica, CONNECTIONS * site.inputs.factor, FORM_BYTES)


def upload(site, on_replica=False):
    return send_posts(site, on_replica, 1, UPLOAD_BYTES * site.inputs.factor)


def write_files(site, folder):
    seconds = site.copy_in(site.inputs.directory / folder, "new")
    for directory in site.copies():
        site.inputs.check_files(directory / "new", folder)
    site.remove("new")
    return seconds


def read_files(site, folder):
    source = site.inputs.directory / folder
    files = sorted(path.relative_to(source) for path in source.rglob("*") if path.is_file())
    seconds, checksums = run("cksum", *files, cwd=site.directory() / folder)
    expect(checksums == run("cksum", *files, cwd=source).output, f"the files in {folder} have wrong checksums")
    return seconds
