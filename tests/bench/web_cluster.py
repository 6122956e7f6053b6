"""Runs the application of web_app.cc on the nodes that `sluice cluster init` writes."""

import contextlib
import urllib.request

from init_cluster import HOSTS, create_init_cluster
from nodes import wait_until

DATABASE = "web.db"


def create_web_cluster(binary, root, cleanup, app, run_on, hosts=HOSTS, init_flags=()):
    """Returns the nodes, not yet started. Each has its proxy at node.host and node.proxy_port, but a single server has none."""
    def application(node):
        return [app, "sqlite", str(node.app_port), node.path(DATABASE)]
    if len(hosts) == 1:
        return create_init_cluster(binary, root, cleanup, application, init_flags, hosts)
    nodes = create_init_cluster(binary, root, cleanup, application, ["--proxy-target", "127.0.0.1:1", "--run-on", run_on, *init_flags], hosts)
    for node in nodes:
        node.extra += ["--proxy-listen", f"{node.host}:{node.proxy_port}", "--proxy-target", f"127.0.0.1:{node.app_port}"]
    return nodes


def wait_for_page(address):
    """Returns the body of the first successful response from HOST:PORT. It asks often, so that callers can time the wait."""
    def page():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/", timeout=30) as response:
            return response.read()
        return None
    return wait_until(page, 60, f"{address} answers", interval=0.002)
