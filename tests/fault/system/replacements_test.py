"""A server without a lasting disk is replaced again and again under load, each time by one with a new address and an empty disk."""

import collections
import contextlib
import json
import os
import random
import shutil
import threading
import time

from cases import connect, wait_until
from ephemeral_test import SYNC_BACKUP, BucketCase, read
from run_on_test import send
from unmodified_case import Load

EVENTS = int(os.environ.get("SLUICE_EVENTS", "50"))
SEED = int(os.environ.get("SLUICE_SEED", 1000))


class Balancer:
    """Stands for a platform's load balancer, which sends each request to the server `target`."""

    target = None

    def __init__(self, name):
        self.name = name


def upload_of(note):
    return note * 500


class Replacements(BucketCase):
    def test_nothing_acknowledged_is_lost_with_sync_backup(self):
        self.flags = SYNC_BACKUP
        self.replace([self.overlap, self.overlap_unreachable, self.stop, self.kill, self.kill_beside_standby, self.freeze_and_wake, self.stall,
                      self.stop_after_unanswered_upload], EVENTS)

    def test_planned_deploys_lose_nothing_without_it(self):
        self.sluice("backup", "keygen", self.root + "/key")
        self.flags = ["--backup-key-file", self.root + "/key"]
        self.replace([self.overlap, self.overlap_unreachable, self.stop, self.release_without_key, self.stop_after_unanswered_upload,
                      self.stop_during_overload], EVENTS // 3)

    def replace(self, kinds, number_of_events):
        print(f"SLUICE_SEED={SEED}")
        self.random, self.servers = random.Random(SEED), []
        events = self.random.sample((kinds * number_of_events)[:number_of_events], number_of_events)
        Balancer.target = self.await_lead(self.next_server())
        clients = [Balancer("a"), Balancer("b")]
        acknowledged, pauses = set(), []
        for number, event in enumerate(events):
            old, times = Balancer.target, []

            def post(_client, note, times=times):
                send(Balancer.target, "POST", "/" + note, body=upload_of(note), seconds=20)
                times.append(time.monotonic())
            with Load(clients, post, number) as load:
                load.wait_for_writes(clients)
                event(old)
                self.await_lead(Balancer.target)
                load.wait_for_writes(clients)
            while len(self.servers) > 1:
                server = self.servers.pop(0)
                server.close()
                server.link.close()
                shutil.rmtree(server.data)
            acknowledged.update(*load.acknowledged.values())
            self.check(acknowledged, f"event {number}, {event.__name__} of {old.name}")
            if event == self.overlap:
                self.assertEqual(load.failures, [], f"event {number}")
                pauses.append(max(later - earlier for earlier, later in zip(times, times[1:])))
        Balancer.target.stop()
        Balancer.target = self.await_lead(self.next_server())
        self.check(acknowledged, "the last recovery")
        # The backup's own records must not grow with the number of servers. Two lists of restore points each have a recent part,
        # and the election has a lease, a cluster record and a probe.
        records = collections.Counter(key.split("/")[2] for key in self.keys("prod/.sluice/"))
        del records["kept"]
        for kind, number in records.items():
            self.assertLessEqual(number, {"recovered": 16, "history": 4, "election": 3}.get(kind, 1), records)
        print(f"{len(acknowledged)} notes,", dict(collections.Counter(event.__name__ for event in events)),
              f"longest pause of a planned deploy, with the application's start: {max(pauses):.2f} s")

    def check(self, acknowledged, what):
        server = Balancer.target
        self.assertEqual(acknowledged - set(send(server, "GET", "/")["notes"]), set(), what)
        with contextlib.closing(connect(server.path("app.db"))) as db:
            self.assertEqual(acknowledged - {note for note, in db.execute("SELECT text FROM notes")}, set(), what)
            self.assertEqual(db.execute("PRAGMA integrity_check").fetchall(), [("ok",)], what)
        for note in acknowledged:
            self.assertEqual(json.loads(read(server.path("upload-" + note))), upload_of(note), what)
        self.assert_no_overlap()

    def next_server(self, *flags):
        self.servers.append(self.server(*self.flags, *flags, with_app=True))
        return self.servers[-1]

    def overlap(self, old):
        new = self.next_server()
        new.wait_ready()
        Balancer.target = new
        old.stop()

    def overlap_unreachable(self, old):
        """The first new server advertises the old one's address, so it reaches no server, and the second one does not reach it."""
        hidden = self.next_server("--advertise-url", old.url)
        hidden.wait_ready()
        old.stop()
        Balancer.target = self.await_lead(hidden)
        self.overlap(hidden)

    def release_without_key(self, old):
        """The platform stops the old server although the new one is not healthy. The next release has the key again."""
        self.sluice("backup", "flush", "--url", old.url)  # the backup records its key with its first data
        keyless = self.server(with_app=True)
        self.servers.append(keyless)
        wait_until(lambda: b"encrypted with the key" in keyless.get("/v1/ready")[1], 30, keyless.log_tail)
        self.stop(old)

    def stop(self, old):
        old.stop()
        Balancer.target = self.next_server()

    def stop_after_unanswered_upload(self, old):
        before = old.link.turned_away
        old.link.ignore_next = rb"PUT \S*/(app.db|.sluice-files)/"
        wait_until(lambda: old.link.turned_away > before, 30, "an upload gets no answer")
        self.stop(old)

    def stop_during_overload(self, old):
        """The store answers 503 for longer than the retries of one request last, but not until the lease ends."""
        old.link.overloaded = True
        healer = threading.Timer(0.8, setattr, (old.link, "overloaded", False))
        healer.start()
        self.stop(old)
        healer.join()

    def kill(self, old):
        old.kill()
        Balancer.target = self.next_server()

    def kill_beside_standby(self, old):
        """The standby may have received all, some or none of the data."""
        new = self.next_server()
        time.sleep(self.random.random() ** 3)
        old.kill()
        Balancer.target = new

    def freeze_and_wake(self, old):
        self.freeze(old)
        Balancer.target = self.await_lead(self.next_server())
        time.sleep(self.random.random())
        self.thaw(old)
        time.sleep(1)
        old.kill()

    def stall(self, old):
        """The bucket answers nobody for longer than the lease. The primary sleeps through a part of that, and wakes up with requests
        on their way. Either server may lead afterwards."""
        new = self.next_server()
        for node in (old, new):
            node.link.stall()
        time.sleep(0.3)
        self.freeze(old)
        time.sleep(self.lease_seconds + 1)
        new.link.heal()
        if self.random.random() < 0.7:
            Balancer.target = self.await_lead(new)
        old.link.heal()
        self.thaw(old)
        Balancer.target = new
        wait_until(lambda: send(new, "GET", "/"), 60, "a server answers")
        old.kill()
