"""A volume moves between three machines again and again, under writes of rows and uploads, and with a fault before most moves."""

import contextlib
import itertools
import os
import random
import signal
import sqlite3
import threading

from cases import wait_until
from container_volumes_test import VolumeCase, open_database
from nodes import PATIENCE, child_of

EVENTS = int(os.environ.get("SLUICE_EVENTS", "30"))
SEED = int(os.environ.get("SLUICE_SEED", 1000))


def upload_of(number):
    return b"%d " % number * 300


class Container:
    """Writes an upload and then its row, until it is stopped. It ignores errors, as an application that has lost its volume might."""

    def __init__(self, host, options, numbers, confirmed):
        self.host, self.volume, self.numbers, self.confirmed = host, host.attach(**options), numbers, confirmed
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)

    def write(self):
        with contextlib.suppress(OSError, sqlite3.Error), contextlib.closing(open_database(self.volume)) as db:
            while not self.stopping.wait(0.005):
                number = next(self.numbers)
                with contextlib.suppress(OSError, sqlite3.Error):
                    with open(f"{self.volume}/{number}.upload", "wb", buffering=0) as file:
                        file.write(upload_of(number))
                        os.fsync(file.fileno())
                    db.execute("INSERT INTO t VALUES(?)", [number])
                    self.confirmed.append(number)

    def stop(self):
        self.stopping.set()
        if self.thread.is_alive():
            self.thread.join(120)

    def crash(self):
        """Ends with its machine. If it outlived the mounts, it would write uploads into the bare directory, and rows through its open connection."""
        self.host.kill_service()
        self.host.kill_nodes()
        self.stop()
        self.host.crash()


class Moves(VolumeCase):
    settings = f"lease.ttl: {4 * PATIENCE:.0f}s\n"

    def test_nothing_confirmed_is_lost_with_sync_backup(self):
        self.move_around([self.stop, self.kill_service, self.kill_worker, self.restart_machine, self.lose_machine, self.cut_off], sync="backup")

    def test_planned_moves_lose_nothing_without_it(self):
        self.move_around([self.stop, self.kill_service, self.kill_worker, self.restart_machine, self.stop_during_outage])

    def move_around(self, events, **options):
        print("seed", SEED)
        self.random = random.Random(SEED)
        self.hosts = [self.one, self.host("two"), self.host("three")]
        self.options, self.numbers, self.confirmed = options, itertools.count(), []
        self.container = self.run_on(self.one)
        for event in events + self.random.choices(events, k=max(EVENTS - len(events), 0)):
            print(event.__name__, "on", self.container.host.name, flush=True)
            event(self.container)
        self.stop(self.container)
        self.container.stop()

    def run_on(self, host):
        self.container = Container(host, self.options, self.numbers, self.confirmed)
        self.addCleanup(self.container.stopping.set)
        volume, confirmed = self.container.volume, set(self.confirmed)
        with contextlib.closing(open_database(volume)) as db:
            self.assertEqual(db.execute("PRAGMA integrity_check").fetchone(), ("ok",))
            rows = {number for number, in db.execute("SELECT x FROM t")}
        self.assertEqual(confirmed - rows, set())
        for number in rows:
            with open(f"{volume}/{number}.upload", "rb") as file:
                self.assertEqual(file.read(), upload_of(number))
        self.container.thread.start()
        self.await_writes()
        return self.container

    def await_writes(self):
        wanted = len(self.confirmed) + self.random.randint(3, 20)
        wait_until(lambda: len(self.confirmed) >= wanted, 60, self.container.host.log_text)

    def run_elsewhere(self, old):
        self.run_on(self.random.choice([host for host in self.hosts if host is not old.host]))

    def stop(self, old):
        old.stop()
        old.host.release(old.volume)
        self.run_elsewhere(old)

    def stop_during_outage(self, old):
        old.host.link.cut()
        self.await_writes()
        old.stop()
        old.host.release(old.volume)
        old.host.link.heal()
        old.host.await_idle()
        self.run_elsewhere(old)

    def kill_service(self, old):
        old.host.kill_service()
        self.await_writes()
        old.host.start()
        self.stop(old)

    def kill_worker(self, old):
        workers = [child_of(pid, "mount") for pid in old.host.node_processes()]
        os.kill(next(pid for pid in workers if pid), signal.SIGKILL)
        self.await_writes()
        self.stop(old)

    def restart_machine(self, old):
        old.crash()
        self.run_on(old.host.start())

    def lose_machine(self, old):
        old.crash()
        self.run_elsewhere(old)
        old.host.start()

    def cut_off(self, old):
        """The old container keeps trying to write until its machine has noticed the loss."""
        old.host.link.stall()
        self.run_elsewhere(old)
        old.host.link.heal()
        wait_until(lambda: not old.host.node_processes(), 60, old.host.log_text)
        old.stop()
        old.host.release(old.volume)
