"""Starts of the application and of nodes. Each function checks its result, and returns its seconds."""

from stage import seconds_of

from .programs import expect, run


def start_node(site):
    seconds = seconds_of(site.node().start) + seconds_of(site.wait_for_page)
    site.inputs.check_all(site.directory())
    return seconds


def start(site):
    site.node().stop()
    return start_node(site)


def start_from_backup(site):
    site.node().stop()
    site.node().erase_data()
    return start_node(site)


def new_replica(site):
    replica = site.node(on_replica=True)
    replica.stop()
    replica.erase_data()
    seconds = seconds_of(replica.start) + seconds_of(site.secure)
    site.inputs.check_all(site.directory(on_replica=True))
    site.find_primary()
    return seconds


def restart_application(site):
    def processes():
        return run("pgrep", "--full", "--exact", " ".join(site.node().command)).output.split()
    before = processes()
    seconds = site.sluice("app restart").seconds + seconds_of(site.wait_for_page)
    expect(before and set(processes()).isdisjoint(before), "the application has not restarted")
    return seconds


def upgrade(site):
    before = site.node().worker()
    seconds = site.sluice("upgrade").seconds + seconds_of(site.wait_for_page)
    expect(site.node().worker() not in (before, None), "the node has no new worker")
    site.inputs.check_database(site.directory() / "app.db")
    return seconds


def promote(site):
    successor = site.node(on_replica=True)
    seconds = site.sluice("cluster promote", on_replica=True).seconds + seconds_of(site.wait_for_page)
    site.find_primary()
    expect(site.node() is successor, f"{successor.name} has not become the primary")
    site.inputs.check_database(site.directory() / "app.db")
    return seconds
