"""The places where a row runs: a plain directory, and the setups of the README. Each has the inputs and runs the web application."""

import itertools
import os
import re
import subprocess
from pathlib import Path

from init_cluster import wait_for_members
from nodes import DIE_WITH_PARENT, free_port, settle, tls_flags
from stage import seconds_of
from web_cluster import DATABASE, create_web_cluster, wait_for_page

from .programs import expect, run

# What web_app.cc answers to a GET begins with this.
PAGE = "Lorem ipsum"
# The members' port is fixed, so each cluster gets its own addresses.
SUBNETS = itertools.count()


class Site:
    """`on_replica` selects a replica instead of the primary. A plain directory stands for both."""

    def __init__(self, inputs, name):
        self.inputs = inputs
        self.root = Path(inputs.stage.root, name)
        self.scratch = self.root / "scratch"  # a plain directory, which is empty at the start of each measurement
        self.scratch.mkdir(parents=True)

    def directory(self, on_replica=False):
        raise NotImplementedError

    def copies(self):
        """Returns the directory of each node."""
        raise NotImplementedError

    def address(self, on_replica=False):
        """Returns the host and the port for the application's clients."""
        raise NotImplementedError

    def secure(self):
        """Waits until all changes are as safe as this site makes them: on the disk, in the backup or on the replicas."""
        raise NotImplementedError

    def rest(self):
        """Finishes the work that a measurement has left, which would otherwise slow down the next site."""
        self.secure()

    def wait_for_page(self):
        page = wait_for_page("{}:{}".format(*self.address())).decode()
        expect(page.startswith(PAGE), f"the application answers {page!r}")

    def copy_in(self, source, name):
        """Returns the seconds until the copy is secure."""
        return run("cp", "-rT", source, self.directory() / name).seconds + seconds_of(self.secure)

    def write_new_database(self):
        """Commits a tenth of the rows of app.db to new.db, and returns the worker's result."""
        return self.inputs.load(self.directory() / "new.db", self.inputs.megabytes * 100_000)

    def remove(self, name):
        run("rm", "-rf", *(self.directory() / (name + suffix) for suffix in ("", "-wal", "-shm")))


class Plain(Site):
    def __init__(self, inputs, name, app):
        super().__init__(inputs, name)
        self.port = free_port()
        self.command = [*DIE_WITH_PARENT, app, "sqlite", str(self.port), self.directory() / DATABASE]
        self.copy_in(inputs.directory, ".")
        self.application = None
        inputs.stage.cleanup.callback(self.stop_application)
        self.start_application()

    def directory(self, on_replica=False):
        return self.root / "data"

    def copies(self):
        return [self.directory()]

    def address(self, on_replica=False):
        return "127.0.0.1", self.port

    def secure(self):
        run("sync", "--file-system", self.root)

    def start_application(self):
        self.application = subprocess.Popen(self.command, stdin=subprocess.DEVNULL)
        self.wait_for_page()

    def stop_application(self):
        if self.application:
            self.application.terminate()
            self.application.wait(30)


class Deployment(Site):
    """Nodes with the settings of `sluice protect` or `sluice cluster init`, and their own MinIO. The first of `nodes` is the primary."""

    def __init__(self, inputs, name, app, binary, run_on, hosts, init_flags=()):
        super().__init__(inputs, name)
        self.binary = binary
        self.nodes = create_web_cluster(binary, str(self.root), inputs.stage.cleanup, app, run_on, hosts, init_flags)
        self.settings = self.root / "cluster"  # has a directory for each host
        self.backup_key = self.settings / hosts[0] / "backup.key"
        self.backup_url = re.search(r'url: "(s3:.*)"', (self.settings / hosts[0] / "sluice.yml").read_text())[1]
        for node in self.nodes:
            node.start()
        self.find_primary()
        self.wait_for_page()
        self.copy_in(inputs.directory, ".")
        self.rest()

    def find_primary(self):
        """Waits until all nodes are in service."""
        raise NotImplementedError

    def node(self, on_replica=False):
        return self.nodes[-1 if on_replica else 0]

    def directory(self, on_replica=False):
        return Path(self.node(on_replica).mount)

    def copies(self):
        return [Path(node.mount) for node in self.nodes]

    def sluice(self, command, *arguments, on_replica=False):
        """Runs a command, such as "db export", against a node."""
        node = self.node(on_replica)
        credentials = tls_flags(self.settings / node.host) if node.tls else []
        return run(self.binary, *command.split(), "--url", node.url, *credentials, *arguments)

    def restore_from_bucket(self, name, output):
        """Asks no node, so it gets only what the backup has already."""
        run(self.binary, "restore", "--backup-key-file", self.backup_key, "-o", output, self.backup_url.replace("?", f"/{name}?"))

    def flush(self):
        self.sluice("backup flush")

    def rest(self):
        settle(*self.nodes)
        self.flush()
        os.sync()


class Server(Deployment):
    """One server with a backup."""

    def __init__(self, inputs, name, app, binary):
        super().__init__(inputs, name, app, binary, "primary", ["localhost"])

    def find_primary(self):
        self.node().wait_ready()

    def address(self, on_replica=False):
        return "127.0.0.1", self.node().app_port

    def secure(self):
        self.flush()


class Cluster(Deployment):
    """Three nodes with the proxy. Only the primary runs the application."""

    run_on = "primary"

    def __init__(self, inputs, name, app, binary):
        subnet = f"127.0.{next(SUBNETS)}"
        super().__init__(inputs, name, app, binary, self.run_on, [f"{subnet}.{number}" for number in (2, 3, 4)], ["--health-check", "/"])

    def find_primary(self):
        self.nodes = wait_for_members(self.nodes)

    def address(self, on_replica=False):
        node = self.node(on_replica)
        return node.host, node.proxy_port

    def secure(self):
        settle(*self.nodes)


class EveryNode(Cluster):
    """The same, with the application on every node."""

    run_on = "all"


SETUPS = {"server": Server, "cluster": Cluster, "every-node": EveryNode}
