"""A private network in which each node has a namespace and links to the other nodes and to the test.

A link can be cut in one or both directions. It then drops packets silently, as in a real partition.
Its bandwidth can be limited, and a port can be closed to the other nodes.
Requires root. own_network() gives each test its own namespace, so that addresses do not collide.
"""

import atexit
import os
import subprocess
import sys

SUBNET = "10.77"
NOWHERE = "02:00:00:00:00:01"  # no interface has this address
STORE_TABLE = 100


def own_network():
    """Runs the program again in network and mount namespaces of its own, unless it is in them."""
    if os.environ.pop("SLUICE_OWN_NETWORK", None):
        return
    os.environ["SLUICE_OWN_NETWORK"] = "yes"
    os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, "-B", *sys.argv])


def ip(*arguments, namespace=None):
    command = ["ip"] + (["-n", namespace] if namespace else []) + [str(word) for word in arguments]
    subprocess.run(command, check=True, capture_output=True, timeout=30)


def mac(owner, link):
    return f"02:53:00:00:{owner:02x}:{link:02x}"


class Network:
    """Indexes 0 to `nodes` - 1 are nodes. Index `nodes` is the lease store, which runs in the test's
    namespace and whose links can also be cut. The test reaches the nodes over separate links that are
    never cut."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.names = [f"sluice-{os.getpid()}-{number}" for number in range(nodes)]
        self.cuts = set()  # (from, to)
        self.limits = set()  # (from, to)
        self.closed_ports = set()  # (node, port)
        atexit.register(self.close)
        self._remove_stale()
        ip("link", "set", "lo", "up")
        for number, name in enumerate(self.names):
            ip("netns", "add", name)
            ip("link", "set", "lo", "up", namespace=name)
            ip("addr", "add", f"{self.address(number)}/32", "dev", "lo", namespace=name)
        ip("addr", "add", f"{self.address(nodes)}/32", "dev", "lo")      # the store
        ip("addr", "add", f"{self.address(nodes + 1)}/32", "dev", "lo")  # the test
        # The store and the test share a namespace, so the source address selects the link.
        ip("rule", "add", "from", self.address(nodes), "table", STORE_TABLE)
        for one in range(nodes):
            for other in range(one + 1, nodes + 2):
                self._link(one, other)

    @staticmethod
    def _remove_stale():
        """Removes the namespaces that killed tests left behind."""
        if not os.path.isdir("/run/netns"):
            return
        for name in os.listdir("/run/netns"):
            parts = name.split("-")
            if len(parts) == 3 and parts[0] == "sluice" and parts[1].isdigit() and not os.path.exists(f"/proc/{parts[1]}"):
                subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True, timeout=30)

    @staticmethod
    def address(place):
        return f"{SUBNET}.0.{place + 1}"

    def _namespace(self, place):
        return self.names[place] if place < self.nodes else None

    def _link(self, one, other):
        """Creates a link with static neighbour entries, so that a wrong hardware address drops packets."""
        here, there = f"to{other}", f"from{one}to{other}"
        ip("link", "add", there, "address", mac(other, one), "type", "veth", "peer", "name", here, "address", mac(one, other))
        ip("link", "set", here, "netns", self.names[one])
        if other < self.nodes:
            ip("link", "set", there, "netns", self.names[other])
        for place, device, peer in ((one, here, other), (other, there, one)):
            namespace = self._namespace(place)
            ip("link", "set", device, "up", namespace=namespace)
            self._believe(place, peer, mac(peer, place))
            table = ["table", STORE_TABLE] if place == self.store else []
            ip("route", "replace", f"{self.address(peer)}/32", "dev", device, "src", self.address(place), *table, namespace=namespace)

    def _device(self, place, peer):
        return f"to{peer}" if place < peer else f"from{peer}to{place}"

    def _believe(self, place, peer, address):
        ip("neigh", "replace", self.address(peer), "lladdr", address, "dev", self._device(place, peer), "nud", "permanent",
           namespace=self._namespace(place))

    @property
    def store(self):
        return self.nodes

    def test_address(self):
        return self.address(self.nodes + 1)

    def enter(self, node):
        """Returns a command prefix that enters only the node's network namespace."""
        return ["nsenter", f"--net=/run/netns/{self.names[node]}"]

    def cut(self, one, other, one_way=False):
        """Drops packets from `one` to `other` and, unless `one_way` is set, in the opposite direction."""
        for sender, receiver in ((one, other),) if one_way else ((one, other), (other, one)):
            self._believe(sender, receiver, NOWHERE)
            self.cuts.add((sender, receiver))

    def isolate(self, node, with_store=True):
        for other in range(self.nodes + (1 if with_store else 0)):
            if other != node:
                self.cut(node, other)

    def close_port(self, node, port):
        """Drops the packets that other nodes send to this port, also on open connections."""
        if (node, port) not in self.closed_ports:
            self._port_rule("add", node, port)
            self.closed_ports.add((node, port))

    def _port_rule(self, verb, node, port):
        for namespace in self.names[:node] + self.names[node + 1:]:
            ip("rule", verb, "to", self.address(node), "ipproto", "tcp", "dport", port, "blackhole", namespace=namespace)

    def heal(self):
        """Ends all cuts and opens all ports."""
        for sender, receiver in self.cuts:
            self._believe(sender, receiver, mac(receiver, sender))
        for node, port in self.closed_ports:
            self._port_rule("del", node, port)
        self.cuts = set()
        self.closed_ports = set()

    def limit(self, sender, receiver, megabits):
        """Limits what the node `sender` sends to `receiver` to this many megabits per second."""
        self._qdisc("replace", sender, receiver, "tbf", "rate", f"{megabits}mbit", "burst", "16k", "latency", "100ms")
        self.limits.add((sender, receiver))

    def drop_large_packets(self, sender, receiver):
        """Drops the packets over 1,000 bytes from `sender` to `receiver`, until remove_limits()."""
        self._qdisc("replace", sender, receiver, "tbf", "rate", "1gbit", "burst", "1000", "limit", "1000000")
        self.limits.add((sender, receiver))

    def remove_limits(self):
        for sender, receiver in self.limits:
            self._qdisc("del", sender, receiver)
        self.limits = set()

    def _qdisc(self, verb, sender, receiver, *options):
        subprocess.run(["tc", "-n", self.names[sender], "qdisc", verb, "dev", self._device(sender, receiver), "root", *options],
                       check=True, capture_output=True, timeout=30)

    def close(self):
        names, self.names = self.names, []
        for name in names:
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True, timeout=30)
