"""The cluster that `sluice cluster init` writes, on one machine: three nodes with TLS, quorum commits, and a lease and an encrypted backup in MinIO."""

import pathlib
import subprocess

from nodes import Node, free_port, tls_context, wait_until
from object_stores import Minio, use_credentials

HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")


def write_single_server(binary, directory, backup):
    """Writes the settings of `sluice protect`, which itself needs systemd."""
    directory.mkdir(parents=True)
    subprocess.run([binary, "backup", "keygen", directory / "backup.key"], check=True, stdout=subprocess.DEVNULL)
    (directory / "sluice.yml").write_text(f'backup:\n  url: "{backup}"\n  key-file: {directory}/backup.key\nrun-on: primary\nrestart-app: true\n')


def create_init_cluster(binary, root, cleanup, command_of, init_flags=(), hosts=HOSTS):
    """Returns the nodes, not yet started. Only their paths, addresses and commands differ from the generated settings.

    `cleanup` is an ExitStack. `command_of(node)` returns the application, which listens at node.host and node.app_port. One host is a single server.
    """
    use_credentials()
    store = Minio(root)
    cleanup.callback(store.kill)
    store.start()
    files = pathlib.Path(root, "cluster")
    if len(hosts) == 1:
        write_single_server(binary, files / hosts[0], store.url("bench"))
    else:
        subprocess.run([binary, "cluster", "init", files, *hosts, "--name", "app", "--backup", store.url("bench"), "--owner", "0:0", *init_flags,
                        "--", "true"], check=True, stdout=subprocess.DEVNULL)
    nodes = []
    for number, host in enumerate(hosts):
        config = files / host / "sluice.yml"
        # Commands would take the nodes of one machine with the same name for one node.
        config.write_text(config.read_text().replace('name: "app"\n', "").replace("/etc/sluice/app", str(config.parent)))
        node = Node(binary, root, f"node{number}", extra=["--config", str(config), "--allow-other"])
        if len(hosts) > 1:
            node.host, node.port, node.tls = host, 20202, tls_context(config.parent, "node")
        node.proxy_port, node.app_port = free_port(), free_port()
        node.command = command_of(node)
        cleanup.callback(node.close)
        nodes.append(node)
    return nodes


def wait_for_members(nodes):
    """Returns the nodes, the primary first, once all are members in sync."""
    def primary():
        statuses = {node: node.status() for node in nodes}
        return all(status["ready"] for status in statuses.values()) and next(
            (node for node, status in statuses.items() if status["role"] == "primary" and len(status["replicas"]) == len(nodes) - 1
             and [member["in_sync"] for member in status["election"]["members"]] == [True] * len(nodes)), None)
    leader = wait_until(primary, 90, lambda: f"all nodes are members\n{nodes[0].log_tail()}")
    return sorted(nodes, key=lambda node: node is not leader)
