"""An application that expects to be alone goes through random handoffs, stops, upgrades, kills, freezes and partitions under load."""

import collections
import contextlib
import os
import random
import signal
import time

from cases import connect, wait_until
from network import Network
from run_on_test import ON_PRIMARY, SingleAppCase, send
from unmodified_case import Load

EVENTS = int(os.environ.get("SLUICE_EVENTS", "50"))
SEED = int(os.environ.get("SLUICE_SEED", 1000))


class SingleInstance(SingleAppCase):
    def test_no_note_is_lost_and_no_instances_overlap(self):
        print(f"SLUICE_SEED={SEED}")
        self.random = random.Random(SEED)
        network = Network(3)
        self.addCleanup(network.close)
        self.start_cluster(*ON_PRIMARY, "--sync", "quorum", "--sync-wait", "response", network=network)
        planned, unplanned = [self.hand_off, self.restart, self.upgrade], [self.kill, self.freeze, self.partition, self.cut_one_way]
        deck = (planned + [self.hand_off] + unplanned) * EVENTS
        events = self.random.sample(deck[:EVENTS], EVENTS)
        acknowledged = set()
        for number, event in enumerate(events):
            primary = self.primary()
            standbys = [node for node in self.nodes if node is not primary]
            instances = len(self.instances())
            reads = send(primary, "GET", "/")["reads"]
            with Load(standbys if event == self.restart else self.nodes, lambda node, text: send(node, "POST", "/" + text), number) as load:
                load.wait_for_writes(standbys)
                event(primary, standbys)
                self.wait_until_whole()
                load.wait_for_writes(standbys)
            acknowledged.update(*load.acknowledged.values())
            state = send(standbys[0], "GET", "/")
            what = f"event {number}, {event.__name__} of {primary.name}"
            self.assertEqual(acknowledged - set(state["notes"]), set(), what)
            self.assert_no_overlap()
            if event in planned:
                self.assertEqual(load.failures, [], what)
                self.assertEqual(state["reads"], reads + 1, f"{what}: the application saves this count when it stops")
                self.assertEqual(len(self.instances()), instances + (event != self.upgrade), what)

        def has_all_rows(node):
            with contextlib.closing(connect(node.path("app.db"))) as db:
                return acknowledged <= {text for text, in db.execute("SELECT text FROM notes")}
        for node in self.nodes:
            wait_until(lambda node=node: has_all_rows(node), 30, f"{node.name} has every row")
        print(f"{len(acknowledged)} notes, {len(self.instances())} instances,", dict(collections.Counter(event.__name__ for event in events)))

    def wait_for_successor(self, standbys):
        """Returns once a standby's application serves."""
        wait_until(lambda: any(node.is_primary() and node.status()["application"]["state"] == "running" for node in standbys), 60, "a failover")

    def hand_off(self, _primary, standbys):
        self.random.choice(standbys).promote()

    @staticmethod
    def restart(primary, _standbys):
        primary.stop()
        primary.start()

    def upgrade(self, primary, _standbys):
        self.sluice("upgrade", "--url", primary.url)

    def kill(self, primary, standbys):
        primary.kill()
        if self.random.random() < 0.5:
            self.wait_for_successor(standbys)
        primary.start()

    def freeze(self, primary, standbys):
        os.kill(primary.process.pid, signal.SIGSTOP)
        primary.suspend()
        self.wait_for_successor(standbys)
        primary.resume()
        os.kill(primary.process.pid, signal.SIGCONT)

    def partition(self, primary, standbys):
        self.network.isolate(primary.number, with_store=self.random.random() < 0.5)
        self.wait_for_successor(standbys)
        time.sleep(self.random.random())
        self.network.heal()

    def cut_one_way(self, primary, standbys):
        for node in standbys:
            self.network.cut(primary.number, node.number, one_way=True)
        self.wait_for_successor(standbys)
        self.network.heal()
