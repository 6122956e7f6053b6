"""Faults injected into the cluster. A fault may persist until heal() ends all of them."""

import os
import shutil
import signal
import threading
import time

from nodes import detach, fill_disk, is_mounted, make_mutable

DECK = [("kill_primary", 4), ("kill_replica", 3), ("kill_all", 1), ("freeze_primary", 3), ("freeze_replica", 1), ("isolate_primary", 3),
        ("isolate_replica", 2), ("cut_store_from_primary", 3), ("deaf_primary", 2), ("mute_primary", 2), ("split", 2), ("slow_link", 2),
        ("restart_store", 2), ("promote", 5), ("stop_primary", 2), ("wipe_replica", 1), ("fill_disk", 2),
        ("heal_network", 6)]
HOT_RESTART_DECK = [("kill_primarys_worker", 8), ("kill_replicas_worker", 4), ("kill_workers_in_a_handover", 5), ("hang_primarys_worker", 2)]


class Faults:
    def __init__(self, torture):
        self.torture = torture
        self.random = torture.random
        self.network = torture.network
        self.down = {}  # node: when to start it again
        self.frozen = {}  # node: when to resume it
        self.full = {}  # node: when to free space on its disk
        self.slow = None

    def play(self, name):
        """Injects the named fault. Returns False if it is not applicable now."""
        self.tick()
        return getattr(self, name)() is not False

    # ---- persistent faults ----

    def tick(self):
        now = time.monotonic()
        for node in [node for node, until in self.frozen.items() if until <= now]:
            del self.frozen[node]
            node.resume()
        for node in [node for node, until in self.full.items() if until <= now or self.down.get(node, now + 1) <= now]:
            self.free_disk(node)  # also before a start, which may fail on a full disk
        for node in [node for node, until in self.down.items() if until <= now]:
            node.start()
            del self.down[node]

    def heal(self):
        self.heal_network()
        for node in self.frozen:
            self.frozen[node] = 0
        for node in self.full:
            self.full[node] = 0
        for node in self.down:
            self.down[node] = 0
        self.tick()

    def heal_network(self):
        if self.slow is not None:
            self.slow.set()
            self.slow = None
        self.network.heal()

    # ---- node selection ----

    def up(self):
        return [node for node in self.torture.nodes if node not in self.down and node not in self.frozen]

    def primary(self):
        return next((node for node in self.up() if node.is_primary()), None)

    def replica(self):
        others = [node for node in self.up() if not node.is_primary()]
        return self.random.choice(others) if others else None

    # ---- machines ----

    def take_down(self, node, seconds):
        self.torture.end_client(node, kill=True)
        self.down[node] = time.monotonic() + seconds

    def kill(self, node):
        if node is None:
            return False
        node.kill()
        self.take_down(node, self.random.choice((0, 1, 4, 8)))
        return True

    def kill_primary(self):
        return self.kill(self.primary())

    def kill_replica(self):
        return self.kill(self.replica())

    def kill_all(self):
        nodes = self.up()
        for node in nodes:
            node.kill()
        for node in nodes:
            self.take_down(node, self.random.uniform(0, 8))

    def stop_primary(self):
        node = self.primary()
        if node is None:
            return False
        if node in self.full:
            self.free_disk(node)
        self.torture.end_client(node)
        self.down[node] = time.monotonic() + self.random.uniform(0, 4)
        node.stop()
        return True

    def freeze(self, node):
        if node is None:
            return False
        node.suspend()
        self.frozen[node] = time.monotonic() + self.random.choice((0.5, 3, 6))
        return True

    def freeze_primary(self):
        return self.freeze(self.primary())

    def freeze_replica(self):
        return self.freeze(self.replica())

    def wipe_replica(self):
        """Replaces a replica's disk. The cluster tolerates one such loss at a time, so this requires that
        no other fault is active and all members are up to date."""
        node = self.replica()
        if node is None or self.down or self.frozen or self.network.cuts:
            return False
        if not self.torture.everybody_counts():
            return False
        self.torture.remember_saved(node)
        node.kill()
        self.take_down(node, 0)
        detach(node.mount)
        make_mutable(node.data)
        for name in os.listdir(node.data):
            path = os.path.join(node.data, name)
            if os.path.isdir(path):
                shutil.rmtree(path)
            else:
                os.unlink(path)
        return True

    def fill_disk(self):
        node = self.random.choice(self.torture.nodes)
        if node in self.full or node in self.down or not is_mounted(node.data):
            return False
        fill_disk(node.data, leave=self.random.choice((0, 16384, 200_000)))
        self.full[node] = time.monotonic() + self.random.choice((1, 4, 8))
        return True

    def free_disk(self, node):
        self.full.pop(node)
        os.unlink(os.path.join(node.data, "filler"))

    # ---- hot restarts ----

    def kill_worker(self, node):
        return node is not None and node.kill_worker() is not None

    def kill_primarys_worker(self):
        return self.kill_worker(self.primary())

    def kill_replicas_worker(self):
        return self.kill_worker(self.replica())

    def kill_workers_in_a_handover(self):
        old, new = self.primary(), self.replica()
        if old is None or new is None:
            return False
        handover = threading.Thread(target=new.request, args=("POST", "/v1/promote"), kwargs={"seconds": 30}, daemon=True)
        handover.start()
        time.sleep(self.random.uniform(0, 0.15))
        for node in self.random.choice(((old,), (new,), (old, new))):
            node.kill_worker()
        handover.join()
        return True

    def hang_primarys_worker(self):
        """Suspends the worker indefinitely. Its supervisor must detect the hang."""
        node = self.primary()
        return node is not None and node.kill_worker(signal.SIGSTOP) is not None

    # ---- the network ----

    def isolate(self, node):
        if node is None:
            return False
        self.network.isolate(node.number)
        return True

    def isolate_primary(self):
        return self.isolate(self.primary())

    def isolate_replica(self):
        return self.isolate(self.replica())

    def cut_store_from_primary(self):
        node = self.primary()
        if node is None:
            return False
        self.network.cut(node.number, self.network.store)
        return True

    def one_way(self, deaf):
        node = self.primary()
        if node is None:
            return False
        for other in range(self.network.nodes + 1):
            if other != node.number:
                pair = (other, node.number) if deaf else (node.number, other)
                self.network.cut(*pair, one_way=True)
        return True

    def deaf_primary(self):
        """Drops packets to the primary but delivers packets from it."""
        return self.one_way(True)

    def mute_primary(self):
        return self.one_way(False)

    def split(self):
        """Splits the network in two. The lease store is in one partition."""
        places = list(range(self.network.nodes + 1))
        self.random.shuffle(places)
        half = len(places) // 2
        for one in places[:half]:
            for other in places[half:]:
                self.network.cut(one, other)

    def slow_link(self):
        """Most of what a node sends is lost at first, so it comes late."""
        node = self.random.choice(self.torture.nodes)
        if self.slow is not None or self.network.cuts:
            return False
        self.slow = stop = threading.Event()

        def toggle():
            while not stop.wait(0.05):
                self.network.isolate(node.number, with_store=False)
                stop.wait(0.15)
                self.network.heal()
        thread = threading.Thread(target=toggle, daemon=True)
        thread.start()
        time.sleep(3)
        stop.set()
        thread.join()
        self.slow = None
        self.network.heal()
        return True

    # ---- the lease store and operator actions ----

    def restart_store(self):
        self.torture.store.kill()
        time.sleep(self.random.choice((0, 1, 4)))
        self.torture.store.start()

    def promote(self):
        node = self.replica()
        if node is None:
            return False
        node.request("POST", "/v1/promote", seconds=30)  # the promotion may fail
        return True
