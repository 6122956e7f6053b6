"""Tests GET /v1/events, the resumable stream of database events."""

import http.client
import json
import urllib.parse

from cases import ClusterCase, as_root, connect, fill, settled_position


class Listener:
    """One client. A line that does not come within `seconds` is an error of the test."""

    @as_root()
    def __init__(self, node, after=None, seconds=60):
        query = urllib.parse.urlencode({f"after.{name}": txid for name, txid in (after or {}).items()})
        self.connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=seconds)
        self.connection.request("GET", "/v1/events?" + query)
        self.answer = self.connection.getresponse()

    def next(self):
        while True:
            line = self.answer.readline().strip()
            if line:
                return json.loads(line)

    def until(self, position):
        """All events up to the one at this position."""
        txid, checksum = position.split("/")
        events = [self.next()]
        while events[-1]["data"].get("txID") != txid:
            events.append(self.next())
        assert events[-1]["data"]["postApplyChecksum"] == checksum, (events[-1], position)
        return events

    def close(self):
        self.connection.close()


class Events(ClusterCase):
    def listen(self, node, after=None):
        listener = Listener(node, after)
        self.addCleanup(listener.close)
        return listener

    def test_both_nodes_emit_an_event_for_every_change_set(self):
        primary, replica = self.pair()
        listeners = [self.listen(node) for node in (primary, replica)]
        first = [listener.next() for listener in listeners]
        self.assertEqual([event["type"] for event in first], ["init", "init"])
        self.assertEqual([event["data"]["isPrimary"] for event in first], [True, False])
        db = connect(primary.path("a.db"))
        for start in (0, 10, 20):
            fill(db, 10, start)
        position = settled_position(primary, replica, "a.db")
        for listener in listeners:
            events = listener.until(position)
            self.assertEqual([int(event["data"]["txID"], 16) for event in events], list(range(1, len(events) + 1)))
            self.assertEqual({(event["type"], event["db"], event["data"]["pageSize"]) for event in events}, {("tx", "a.db", 4096)})
        db.close()

    def test_reconnecting_client_resumes_at_its_position(self):
        node = self.node("primary")
        db = connect(node.path("tenants.db"))
        for start in range(0, 50, 10):
            fill(db, 10, start)
        position = node.position("tenants.db")
        last = int(position.split("/")[0], 16)
        listener = self.listen(node, {"tenants.db": "0000000000000002"})
        self.assertEqual(listener.next()["data"]["databases"]["tenants.db"]["txID"], position.split("/")[0])
        self.assertEqual([int(event["data"]["txID"], 16) for event in listener.until(position)], list(range(3, last + 1)))
        # For an unknown TXID, the node reports only its current position.
        ahead = self.listen(node, {"tenants.db": str(last + 100)})
        ahead.next()
        self.assertEqual(ahead.next()["type"], "resync")
        db.close()
