"""What a user without Sluice does instead of a command or a start. Each function runs on the plain site, and returns its seconds."""

from stage import seconds_of

from .programs import expect, run


def list_files(site):
    return run("ls", "-lR", site.directory()).seconds


def copy_all(site):
    return run("cp", "-r", site.directory(), site.scratch).seconds + seconds_of(site.secure)


def copy_database(site):
    return run("cp", site.directory() / "app.db", site.scratch).seconds + seconds_of(site.secure)


def back_up_database(site, name="app.db"):
    return run("sqlite3", site.directory() / name, ".backup copy.db", cwd=site.scratch).seconds


def commit_and_back_up(site):
    seconds = site.write_new_database()["seconds"] + back_up_database(site, "new.db")
    site.remove("new.db")
    return seconds


def quick_check(site, name="app.db"):
    seconds, output = run("sqlite3", site.directory() / name, "PRAGMA quick_check")
    expect(output == "ok\n", f"quick_check of {name}: {output}")
    return seconds


def copy_and_check(site):
    return copy_all(site) + quick_check(site, "app.db") + quick_check(site, "busy.db")


def start_application(site):
    site.stop_application()
    return seconds_of(site.start_application)


def copy_and_start(site):
    return copy_all(site) + start_application(site)
