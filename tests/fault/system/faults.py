"""The faults. Each is one function with the decorator @fault, which takes an Injector."""

import contextlib
import dataclasses
import datetime
import enum
import glob
import itertools
import json
import os
import re
import select
import shutil
import signal
import subprocess
import sys
import threading
import time
import typing
import urllib.parse

from cluster import LEASE_SECONDS
from cluster_nodes import PORT
from nodes import PATIENCE, TestFailure, is_mounted, user_prefix, wait_until
from oracle import STALL_SECONDS, Loss, fail_if_any
from users import USER
from workloads import SIDE_FILES, WORKLOADS, Bank, Large, Names, Rollback, Uploads

READER = 4003  # a user who runs no workload
SILENT_OUTAGE_SECONDS = 20


class Impact(enum.IntEnum):
    """The most that a fault can do to the primary. A round has faults up to one impact, which decides what it may lose."""

    NONE = 0  # the primary stays
    HANDOFF = 1  # a planned change of the primary, which loses nothing
    FAILOVER = 2  # with async, commits can move to lost+found
    DISK_LOSS = 3  # with async, commits can vanish
    RECOVERY = 4  # only the backup remains


@dataclasses.dataclass(frozen=True)
class Fault:
    name: str
    inject: typing.Callable
    impact: Impact
    weight: int  # how often it occurs in a pass through all faults
    needs: frozenset  # features
    alone: bool  # it begins only when all other faults have ended and the cluster has healed


class NotApplicable(Exception):
    """A fault raises this before it has changed anything, for example if there is no primary to kill."""


FAULTS = {}


def fault(impact, weight=1, needs=(), alone=False):
    def register(function):
        FAULTS[function.__name__] = Fault(function.__name__, function, impact, weight, frozenset(needs), alone)
        return function
    return register


class Injector:
    """Injects faults into a system.System, and ends them."""

    def __init__(self, system):
        self.system = system
        self.cluster = system.cluster
        self.network = system.cluster.network
        self.random = system.random
        self.pending = []  # (monotonic time, the function that ends a fault, its machine or None)
        self.slow_until = None
        self.is_alone = False  # the current fault has met a healthy cluster

    def has(self, feature):
        return feature in self.cluster.features

    # ---- the course of a fault ----

    def play(self, chosen, overlaps):
        """Returns False if the fault did not apply."""
        self.is_alone = chosen.alone or not overlaps
        if self.is_alone:
            self.finish()
            self.wait(self.cluster.primary_if_whole, "the cluster heals")
            self.expect_writes()
        if self.slow_until is None and self.random.random() < 0.7:
            self.slow_down()
        self.pause(self.random.uniform(0.3, 1.5))
        self.system.say(chosen.name + ("" if self.is_alone else ", on top of earlier faults"))
        try:
            chosen.inject(self)
        except NotApplicable:
            self.system.say("  does not apply now")
            return False
        self.allow(chosen.impact)
        return True

    def allow(self, impact):
        self.system.round.may_have_failed_over |= impact >= Impact.FAILOVER
        if not self.has("waiting_commits") and impact == Impact.DISK_LOSS:
            self.system.round.excuse(Loss.GONE, despite_quorum=False)
        if not self.has("waiting_commits") and impact == Impact.FAILOVER and self.has("elections"):
            self.system.round.excuse(Loss.SAVED, despite_quorum=False)

    def slow_down(self, megabits=None):
        """Widens the windows of races, which a fast machine hides."""
        self.slow_until = time.monotonic() + 8
        if megabits or self.random.random() < 0.7:
            megabits = megabits or self.random.choice((1, 4, 16))
            self.system.say(f"slow links: {megabits} Mbit/s")
            for sender, receiver in itertools.permutations(self.cluster.members, 2):
                self.network.limit(sender.number, receiver.number, megabits)
        for machine in self.available():
            if self.random.random() < 0.3:
                self.system.say(f"slow disk: {machine.name}")
                machine.disk.slow_down(self.random.choice((0.03, 0.15)))

    def speed_up(self):
        self.slow_until = None
        self.network.remove_limits()
        for machine in self.cluster.machines:
            if not self.is_affected(machine):
                machine.disk.resume()

    def end_later(self, end, machine=None, seconds=(0, 1, 3, 6)):
        """Calls `end` after one of these times. Until then, no other fault chooses `machine`, and no client starts there."""
        self.pending.append((time.monotonic() + self.random.choice(seconds), end, machine))

    def end_after_failover(self, end, machine=None, without=None, always=False):
        """Like end_later(), but sometimes keeps the fault until the members other than `machine` or `without` commit again."""
        if self.is_alone and self.has("elections") and (always or self.random.random() < 0.5):
            entry = (float("inf"), end, machine)
            self.pending.append(entry)
            self.pause(2 if always else 0)  # a disk that has just filled up can still take a commit
            self.expect_writes(machine or without)
            self.pending.remove(entry)
            self.end_later(end, machine, (0,))
        else:
            self.end_later(end, machine)

    def tick(self):
        now = time.monotonic()
        if self.slow_until is not None and self.slow_until <= now:
            self.speed_up()
        for entry in [entry for entry in self.pending if entry[0] <= now]:
            entry[1]()
            self.pending.remove(entry)
            if entry[2] is not None:
                entry[2].disk.resume()
        self.system.supervise()

    def finish(self):
        """Waits until every fault has lasted its time."""
        self.wait(lambda: not self.pending, "the faults end")
        self.speed_up()

    def wait(self, condition, what):
        """Returns the first true value of condition(). The time limit begins when slow links and disks have ended."""
        deadline = time.monotonic() + STALL_SECONDS * PATIENCE
        while not (value := condition()):
            if self.slow_until is not None:
                deadline = time.monotonic() + STALL_SECONDS * PATIENCE
            if time.monotonic() > deadline:
                what = what() if callable(what) else what
                raise TestFailure(f"not within {STALL_SECONDS * PATIENCE:.0f} s: {what}{self.cluster.describe()}")
            time.sleep(0.1)
            self.tick()
        return value

    def pause(self, seconds):
        end = time.monotonic() + seconds
        self.wait(lambda: time.monotonic() >= end, "a pause ends")

    def expect_writes(self, without=None):
        """Waits until a client on another member than `without` commits. If that takes long, the status must name a problem."""
        began = time.monotonic()
        others = [member for member in self.cluster.members if member is not without]
        problems = set()

        def has_committed():
            if any(ack["began"] > began and ack["node"] in (member.name for member in others) for ack in self.system.round.acks(Bank)):
                return True
            if not self.has("quorum") and self.lacks_member_in_sync(others):
                return True
            if not problems and time.monotonic() > began + SILENT_OUTAGE_SECONDS * PATIENCE:
                problems.update(problem for problem in self.cluster.problems(others[0]) if "lost+found" not in problem)
                if not problems:
                    raise TestFailure(f"no commit has succeeded for {time.monotonic() - began:.0f} s, and the status names no problem")
            return False
        self.wait(has_committed, "a commit succeeds" + (f" without {without.name}" if without else ""))

    @staticmethod
    def lacks_member_in_sync(members):
        """After slow links, an asynchronous cluster rightly waits for the former primary."""
        election = (members[0].status_or_none() or {}).get("election", {})
        names = {member.name for member in members}
        return election.get("state") == "stale" and not any(one["in_sync"] and one["hostname"] in names for one in election["members"])

    def commit(self, machine, size=100, workload=Large):
        """Commits about `size` bytes on this machine. Returns True if a commit of the workload has succeeded meanwhile."""
        before = len(self.system.round.acks(workload))
        self.system.call(machine, [workload], "commit_once", size)
        return len(self.system.round.acks(workload)) > before

    # ---- choosing a machine ----

    def is_affected(self, machine):
        return any(entry[2] is machine for entry in self.pending)

    def available(self):
        return [machine for machine in self.cluster.machines if not self.is_affected(machine)]

    def choose(self, machines):
        if not machines:
            raise NotApplicable
        machine = self.random.choice(machines)
        self.system.say(f"  {machine.name}")
        return machine

    def primary(self):
        """Waits for an election for as long as earlier faults last."""
        def leaders():
            return [machine for machine in self.available() if machine.is_primary()]
        self.wait(lambda: leaders() or not self.pending, "the faults end")
        return self.choose(leaders())

    def replica(self, or_edge=False):
        return self.choose([machine for machine in self.available() if (or_edge or not machine.is_edge) and not machine.is_primary()])


# ---- processes ----

@fault(Impact.FAILOVER, 3)
def kill_primary(injector):
    machine = injector.primary()
    machine.crash()
    injector.end_after_failover(machine.start, machine)


@fault(Impact.NONE, 2)
def kill_replica(injector):
    machine = injector.replica(or_edge=True)
    machine.crash()
    injector.end_later(machine.start, machine)


@fault(Impact.FAILOVER)
def kill_all(injector):
    for machine in injector.available():
        machine.crash()
        injector.end_later(machine.start, machine)


@fault(Impact.FAILOVER, 2)
def freeze_primary(injector):
    machine = injector.primary()
    machine.signal_node(signal.SIGSTOP)
    injector.end_after_failover(lambda: machine.signal_node(signal.SIGCONT), machine)


@fault(Impact.NONE)
def freeze_replica(injector):
    machine = injector.replica(or_edge=True)
    machine.signal_node(signal.SIGSTOP)
    injector.end_later(lambda: machine.signal_node(signal.SIGCONT), machine)


HOLD_LOCKS = """
import contextlib, fcntl, sqlite3, sys
db = sqlite3.connect(f"file:{sys.argv[1]}?mode=ro", uri=True)
db.execute("SELECT * FROM head").fetchall()
index = open(sys.argv[1] + "-shm", "rb")
for byte in range(120, 128):
    with contextlib.suppress(OSError):
        fcntl.lockf(index, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, byte)
print("locked", flush=True)
sys.stdin.read()
"""


@fault(Impact.NONE, needs={"quorum"}, alone=True)
def lock_as_reader(injector):
    """On every replica, a user without write access takes all the shared locks that it can get. The primary must still commit."""
    primary = injector.primary()
    injector.speed_up()
    with contextlib.ExitStack() as stack:
        for machine in injector.cluster.members:
            if machine is not primary:
                command = [*user_prefix(READER), sys.executable, "-c", HOLD_LOCKS, machine.path("large/large.db")]
                reader = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
                stack.callback(reader.kill)
                if not (select.select([reader.stdout], [], [], STALL_SECONDS * PATIENCE)[0] and reader.stdout.readline()):
                    raise TestFailure(f"a user with read permission cannot read on {machine.name}")
        injector.wait(lambda: injector.commit(primary) and injector.commit(primary),
                      "the primary commits twice while a reader holds locks on the replicas")


# ---- hot restarts ----

def hot_restart(injector, machine):
    worker = machine.wait_worker(seconds=STALL_SECONDS)
    if injector.random.random() < 0.5:
        machine.kill_worker()
    else:
        def has_begun():  # the supervisor refuses until the worker has finished its start
            machine.request("POST", "/v1/upgrade", seconds=10)
            time.sleep(0.3)
            return machine.worker() != worker
        wait_until(has_begun, STALL_SECONDS, f"{machine.name} begins an upgrade")
    machine.wait_worker(after=worker, seconds=STALL_SECONDS)


@fault(Impact.NONE, 3, needs={"hot_restart"})
def hot_restart_primary(injector):
    machine = injector.primary()
    for _ in range(injector.random.randint(1, 6)):
        hot_restart(injector, machine)
        injector.pause(injector.random.uniform(0.2, 1))
        pauses = re.findall(r"(\d+) ms after the previous worker exited", machine.log_tail(200))
        if injector.has("quorum") and injector.has("elections") and pauses and int(pauses[-1]) > 1250:
            injector.allow(Impact.FAILOVER)  # the members replace a primary that is silent for so long


@fault(Impact.NONE, 2, needs={"hot_restart"})
def hot_restart_replica(injector):
    hot_restart(injector, injector.replica(or_edge=True))


@fault(Impact.FAILOVER, 2, needs={"hot_restart", "elections"})
def kill_workers_in_a_handoff(injector):
    old, new = injector.primary(), injector.replica()
    handoff = threading.Thread(target=new.request, args=("POST", "/v1/promote"), kwargs={"seconds": 30}, daemon=True)
    handoff.start()
    time.sleep(injector.random.uniform(0, 0.15))
    for machine in injector.random.choice(((old,), (new,), (old, new))):
        machine.kill_worker()
    handoff.join()


@fault(Impact.FAILOVER, needs={"hot_restart", "elections"})
def hang_primarys_worker(injector):
    """The supervisor must notice that the lease runs out. Its next worker may win the election."""
    machine = injector.primary()
    hung = machine.kill_worker(signal.SIGSTOP)
    if injector.is_alone and injector.random.random() < 0.5:
        injector.wait(lambda: machine.worker() not in (None, hung), f"the supervisor of {machine.name} replaces the hung worker")
        injector.expect_writes()
    else:
        injector.end_later(machine.resume, machine)


# ---- planned stops and handoffs ----

def stop(injector, machine):
    """Stops the node together with its applications. On a healthy cluster, it must hand everything over."""
    machine.tell_clients_to_end()
    machine.process.terminate()
    wait_until(lambda: machine.process.poll() is not None, 2 * STALL_SECONDS, f"{machine.name} ends after SIGTERM")
    if machine.process.returncode not in ((0,) if injector.is_alone else (0, 1)) or is_mounted(machine.mount):
        raise TestFailure(f"{machine.name} ended with {machine.process.returncode} after SIGTERM, or left its mount\n{machine.log_tail()}")
    machine.wait_for_clients()


def hand_over(injector):
    old, new = injector.primary(), injector.replica()
    if not injector.is_alone:
        new.request("POST", "/v1/promote", seconds=30)  # other faults can make it fail
        return
    epoch = old.status()["epoch"]

    def has_new_primary():
        states = [member.status_or_none() for member in injector.cluster.members]
        return any(state and state["role"] == "primary" and state["epoch"] > epoch for state in states)
    injector.wait(lambda: has_new_primary() or new.request("POST", "/v1/promote")[0] == 200, f"{new.name} may take over")
    injector.wait(has_new_primary, "the handoff ends")
    injector.expect_writes()


@fault(Impact.HANDOFF, 2)
def stop_primary(injector):
    machine = injector.primary()
    stop(injector, machine)
    injector.end_after_failover(machine.start, machine)


@fault(Impact.NONE)
def stop_replica(injector):
    machine = injector.replica(or_edge=True)
    stop(injector, machine)
    injector.end_later(machine.start, machine)


@fault(Impact.HANDOFF, 3, needs={"elections"})
def promote(injector):
    hand_over(injector)


@fault(Impact.HANDOFF, needs={"elections"})
def promote_storm(injector):
    for _ in range(12):
        injector.random.choice(injector.cluster.members).request("POST", "/v1/promote", seconds=2)
        injector.pause(injector.random.choice((0, 0.1, 0.5)))


def commit_ahead_of_replicas(injector):
    """Makes a commit that takes seconds to reach some replicas, or all with async.

    The workloads can write more than a slow link carries, so the links recover some time after that commit could have arrived.
    """
    primary = injector.primary()
    injector.speed_up()
    replicas = [member for member in injector.cluster.members if member is not primary]
    slow = injector.random.sample(replicas, len(replicas) // 2) if injector.has("quorum") else replicas
    for sender, receiver in itertools.product(injector.cluster.members, slow):
        if sender is not receiver:
            injector.network.limit(sender.number, receiver.number, 4)
    size = injector.random.choice((1, 4, 6)) * 1_000_000
    injector.system.say(f"  {size} bytes at 4 Mbit/s to {', '.join(member.name for member in slow)}")
    injector.commit(primary, size)
    injector.slow_until = time.monotonic() + size * 8 / 4_000_000 + 2 * LEASE_SECONDS
    return primary


@fault(Impact.NONE, alone=True)
def large_transactions(injector):
    """Size alone fails nothing. The bytes are random, so that they do not compress."""
    primary = injector.primary()
    injector.speed_up()
    injector.wait(lambda: injector.commit(primary), "the primary commits")
    if not injector.commit(primary, 12_000_000):
        raise TestFailure("a commit of 12 MB has failed")
    copy = primary.path("large/copy.db")
    command = [*user_prefix(USER), "sqlite3", "-cmd", ".timeout 20000", primary.path("large/large.db"), f"VACUUM INTO '{copy}'"]
    if subprocess.run(command, timeout=300, check=False).returncode != 0:
        raise TestFailure("a database's first commit of 12 MB has failed")
    os.unlink(copy)
    injector.commit(primary, 100)


@fault(Impact.HANDOFF, 2, needs={"elections"}, alone=True)
def stop_after_large_commit(injector):
    machine = commit_ahead_of_replicas(injector)
    stop(injector, machine)
    injector.end_after_failover(machine.start, machine, always=True)


@fault(Impact.HANDOFF, 2, needs={"elections"}, alone=True)
def promote_after_large_commit(injector):
    commit_ahead_of_replicas(injector)
    hand_over(injector)


@fault(Impact.FAILOVER, needs={"elections", "quorum"}, alone=True)
def kill_after_large_commit(injector):
    machine = commit_ahead_of_replicas(injector)
    machine.crash()
    injector.end_after_failover(machine.start, machine, always=True)


def lasting_renames(injector):
    """Returns the records of the round's successful renames that moved a database which no client deletes."""
    return [ack for ack in injector.system.round.acks(Names) if ack["vacated"]]


@fault(Impact.FAILOVER, 2, needs={"elections"}, alone=True)
def kill_primary_after_rename(injector):
    """Mostly waits until the old name has left the replicas. A copy under the new name would then still be on its way."""
    if Names not in injector.system.round.workloads:
        raise NotApplicable
    machine = injector.primary()
    replicas = [member for member in injector.cluster.members if member is not machine]
    waits_for_replicas = injector.random.random() < 0.7
    injector.slow_down(megabits=2)
    began = time.monotonic()

    def has_renamed():
        return any(ack["at"] > began and not (waits_for_replicas and any(os.path.exists(one.path(ack["vacated"])) for one in replicas))
                   for ack in lasting_renames(injector))
    injector.wait(lambda: has_renamed() or injector.slow_until is None, "a rename succeeds")
    injector.network.isolate(machine.number)  # the kernel would still send the content of the dead node's sockets
    machine.crash()
    injector.speed_up()

    def restart():
        injector.network.heal()
        machine.start()
    if injector.has("quorum"):
        injector.end_after_failover(restart, machine, always=True)
    else:  # the slow links may have left no replica in sync, and then none may lead
        injector.end_later(restart, machine, (2 * LEASE_SECONDS,))


# ---- the network ----

@fault(Impact.FAILOVER, 2)
def isolate_primary(injector):
    machine = injector.primary()
    injector.network.isolate(machine.number)
    injector.end_after_failover(injector.network.heal, without=machine)


@fault(Impact.NONE, 2)
def isolate_replica(injector):
    injector.network.isolate(injector.replica(or_edge=True).number)
    injector.end_later(injector.network.heal)


@fault(Impact.FAILOVER, 2, needs={"elections"})
def cut_stores_from_primary(injector):
    machine = injector.primary()
    injector.network.cut(machine.number, injector.network.store)
    injector.end_later(injector.network.heal, seconds=(1, 6, 9))


@fault(Impact.NONE, needs={"elections"}, alone=True)
def outlast_lease_store(injector):
    """The members vouch for the primary for longer than its lease lasts."""
    machine = injector.primary()
    injector.speed_up()
    epoch = machine.status()["epoch"]
    injector.cluster.etcd.process.send_signal(signal.SIGSTOP)
    try:
        injector.pause(2 * LEASE_SECONDS)
        injector.expect_writes()
    finally:
        injector.cluster.etcd.process.send_signal(signal.SIGCONT)
    if injector.wait(injector.cluster.primary_if_whole, "the cluster heals").status()["epoch"] != epoch:
        raise TestFailure(f"an outage of the lease store has ended epoch {epoch}\n{machine.log_tail()}")


@fault(Impact.HANDOFF, needs={"elections", "quorum"}, alone=True)
def change_sync_mode(injector):
    """Later faults must lose none of the commits that had the other mode. Without forwarding, `async` would turn passthrough on."""
    for mode in ("async" if injector.has("forward") else str(len(injector.cluster.members)), "quorum"):
        injector.wait(lambda mode=mode: injector.cluster.sluice("cluster", "sync-mode", mode, on=injector.replica()) is None, f"the mode is {mode}")
        injector.expect_writes()


@fault(Impact.NONE, needs={"elections"}, alone=True)
def forget_and_rejoin(injector):
    """The cluster shrinks by one running member, which joins again after a stop."""
    primary, machine = injector.primary(), injector.replica()
    injector.wait(lambda: injector.cluster.sluice("cluster", "forget", machine.name, on=primary) is None, "the member is removed")
    stop(injector, machine)
    injector.end_later(machine.start, machine, (12,))


@fault(Impact.FAILOVER, 3)
def cut_primary_one_way(injector):
    machine = injector.primary()
    direction = injector.random.choice((1, -1))
    for other in range(injector.network.store + 1):
        if other != machine.number:
            injector.network.cut(*(machine.number, other)[::direction], one_way=True)
    injector.end_after_failover(injector.network.heal, without=machine)


@fault(Impact.FAILOVER, 2)
def split(injector):
    """Splits the network in two. The stores are in one half."""
    places = injector.random.sample(range(injector.network.store + 1), injector.network.store + 1)
    for one, other in itertools.product(places[:len(places) // 2], places[len(places) // 2:]):
        injector.network.cut(one, other)
    injector.end_later(injector.network.heal, seconds=(3, 6, 9))


@fault(Impact.FAILOVER, alone=True)
def lose_packets(injector):
    machine = injector.choose(injector.cluster.members)
    for _ in range(12):
        injector.network.isolate(machine.number, with_store=False)
        time.sleep(0.15)
        injector.network.heal()
        time.sleep(0.05)


@fault(Impact.FAILOVER)
def close_port(injector):
    injector.network.close_port(injector.primary().number, PORT)
    injector.end_later(injector.network.heal, seconds=(3, 6, 9))


@fault(Impact.FAILOVER, needs={"elections", "quorum"}, alone=True)
def close_port_until_failover(injector):
    """A replica needs no open port, so it can win an election."""
    machine = injector.choose(injector.cluster.members)
    injector.network.close_port(machine.number, PORT)
    machine.request("POST", "/v1/promote")
    injector.pause(2)
    injector.end_after_failover(injector.network.heal, without=machine, always=True)


# ---- disks ----

def fill(injector, machine):
    machine.disk.fill(leave=injector.random.choice((0, 16384, 200_000)))
    return machine.disk.free


def hang(_injector, machine):
    machine.disk.hang()
    return machine.disk.resume


def fail(_injector, machine):
    def repair():
        machine.crash()
        machine.check_log()
        machine.reboot_disk()
        machine.may_exit = False
        machine.start()
    machine.may_exit = True
    machine.disk.fail()
    return repair


@fault(Impact.FAILOVER, 2)
def fill_disk(injector):
    machine = injector.choose(injector.available())
    injector.end_later(fill(injector, machine), machine, (1, 4, 8))


@fault(Impact.FAILOVER)
def hang_disk(injector):
    machine = injector.choose(injector.available())
    injector.end_later(hang(injector, machine), machine, (1, 4, 8))


@fault(Impact.DISK_LOSS)
def fail_disk(injector):
    machine = injector.choose(injector.available())
    injector.end_later(fail(injector, machine), machine, (1, 4))


@fault(Impact.DISK_LOSS, 3, needs={"elections"}, alone=True)
def break_disk_until_failover(injector):
    machine = injector.primary()
    # A full disk can hold more asynchronous commits than its reserve can log. That primary keeps the lease.
    kind = injector.random.choice((fill, hang, fail) if injector.has("waiting_commits") else (hang, fail))
    injector.system.say(f"  {kind.__name__}")
    injector.end_after_failover(kind(injector, machine), machine, always=True)


def cut_power(injector, machines):
    for machine in machines:
        machine.disk.resume()  # a slow disk keeps flushing
    for machine in machines:
        machine.signal_crash()
    for machine in machines:
        machine.disk.fail()
    for machine in machines:
        machine.crash()
        machine.reboot_disk()
        injector.end_later(machine.start, machine)


@fault(Impact.DISK_LOSS, 2)
def cut_power_of_primary(injector):
    cut_power(injector, [injector.primary()])


@fault(Impact.DISK_LOSS, 2, alone=True)
def cut_power_after_commit(injector):
    """On a busy node, the syncs of other databases would soon cover up a missing one."""
    machine = injector.primary()
    injector.speed_up()
    injector.system.end_clients()
    injector.commit(machine, workload=injector.random.choice([one for one in (Bank, Rollback) if one in injector.system.round.workloads]))
    cut_power(injector, injector.random.choice(([machine], injector.cluster.machines)))


@fault(Impact.NONE)
def cut_power_of_replica(injector):
    cut_power(injector, [injector.replica(or_edge=True)])


@fault(Impact.DISK_LOSS, 2)
def cut_power_of_all(injector):
    cut_power(injector, injector.available())


@fault(Impact.DISK_LOSS, 2, needs={"forward"}, alone=True)
def cut_power_after_uploads(injector):
    """Every member writes a file and commits its row, and then all machines lose power."""
    if Uploads not in injector.system.round.workloads:
        raise NotApplicable
    injector.speed_up()
    injector.system.end_clients()
    for machine in injector.cluster.members:
        injector.commit(machine, workload=Uploads)
    cut_power(injector, injector.cluster.machines)


@fault(Impact.NONE, alone=True)
def wipe_replica(injector):
    """The cluster tolerates the loss of one disk at a time."""
    machine = injector.replica(or_edge=True)
    injector.system.oracle.collect_saved(injector.system.round, machine)
    machine.crash()
    machine.replace_disk()
    machine.start()


def flip_bit(injector, path):
    """Keeps the file's size and times. Returns a function that is true while the file has the damage."""
    before = os.stat(path)
    offset = injector.random.randrange(before.st_size)

    def surroundings():
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            return os.pread(file.fileno(), 64, max(offset - 32, 0))
    with open(path, "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1 << injector.random.randrange(8)]), offset)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    injector.system.say(f"  byte {offset} of {path}")
    damaged = surroundings()
    return lambda: surroundings() == damaged


def flip_bits_on(injector, machine):
    """Damages a database, an ordinary file and one of the node's own files. Returns a test for their repair."""
    def files_below(*folders):
        paths = (path for folder in folders for path in glob.glob(os.path.join(machine.data, folder), recursive=True))
        return sorted(path for path in paths if os.path.isfile(path) and os.path.getsize(path) > 0 and not path.endswith(SIDE_FILES))

    def has_sound_databases():
        for name, position in injector.system.oracle.positions(machine).items():
            code, report = machine.request("POST", f"/v1/databases/{urllib.parse.quote(name, safe='')}/verify")
            if code != 200 and injector.system.oracle.positions(machine).get(name) != position:
                continue  # the other nodes' clients rename and remove databases faster than one pass can verify them
            if code != 200 or not json.loads(report)["ok"]:
                return False
        return True
    databases = {os.path.join(machine.data, "fs", name) for name in injector.system.oracle.positions(machine)}
    stop(injector, machine)
    for paths in ([path for path in files_below("fs/**") if path in databases], files_below("log/**", "checksums/**", "manifest")):
        flip_bit(injector, injector.random.choice(paths))
    ordinary = [path for path in files_below(f"fs/{Uploads.name}/**") if path not in databases]
    is_damaged = flip_bit(injector, injector.random.choice(ordinary)) if ordinary else lambda: False
    usual, machine.extra = machine.extra, [*machine.extra, "--scrub-interval", "2s"]
    machine.start()
    machine.extra = usual
    return lambda: not is_damaged() and injector.cluster.primary_if_whole() and has_sound_databases()


@fault(Impact.NONE, 2, alone=True)
def flip_bits(injector):
    """A minority of the disks returns wrong bits. Those replicas must repair themselves while the others take commits.
    They have no clients until then, because a program reads the wrong bits as it would in any directory."""
    primary = injector.primary()
    replicas = [member for member in injector.cluster.members if member is not primary]
    injector.speed_up()
    entries = [(float("inf"), None, machine) for machine in injector.random.sample(replicas, len(replicas) // 2)]
    injector.pending += entries
    repairs = [flip_bits_on(injector, machine) for _, _, machine in entries]
    injector.wait(lambda: all(is_repaired() for is_repaired in repairs), "the replicas repair their flipped bits")
    for entry in entries:
        injector.pending.remove(entry)


# ---- the stores and the backup ----

@fault(Impact.FAILOVER, 2, needs={"elections"})
def restart_lease_store(injector):
    if not injector.cluster.etcd.healthy():
        raise NotApplicable
    injector.cluster.etcd.kill()
    injector.end_later(injector.cluster.etcd.start)


@fault(Impact.NONE, needs={"backup"})
def freeze_backup_store(injector):
    """Commits must continue, also while administrators wait for the backup and give up."""
    minio = injector.cluster.minio
    if minio is None:
        raise NotApplicable
    machine = injector.primary()
    minio.process.send_signal(signal.SIGSTOP)
    for _ in range(4):
        machine.request("POST", "/v1/backup/sync", seconds=0.3)
    if injector.is_alone:
        injector.expect_writes()
    injector.end_later(lambda: minio.process.send_signal(signal.SIGCONT))


def restore(injector, *options):
    """Restores while the clients write. Returns the Tree."""
    round_ = injector.system.round
    tree, error = injector.system.oracle.restore(*options)
    if error:
        raise TestFailure(error)
    fail_if_any(f"the restore {' '.join(options) or 'of the latest state'} is wrong",
                (error for workload in WORKLOADS.values()
                 for error in workload.judge_restore(round_, round_.before.folder(workload.name), tree.folder(workload.name))))
    return tree


@fault(Impact.NONE, 2, needs={"backup"}, alone=True)
def restore_recent_moment(injector):
    """Restores a random moment of the round, and the moments of its last renames."""
    if injector.has("false_clock"):  # the backup's times are those of the primary
        restore(injector)
        return
    moments = [injector.random.uniform(injector.system.round.began, time.time())]
    moments += [time.time() - time.monotonic() + ack["at"] for ack in lasting_renames(injector)[-2:]]
    for seconds in moments:
        restore(injector, "--timestamp", rfc3339(seconds))


def rfc3339(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@fault(Impact.NONE, needs={"backup"}, alone=True)
def remove_directory_and_restore_it(injector):
    """An application replaces a picture several times, and its directory is removed. The operator brings it back as of some time."""
    if injector.has("false_clock"):
        raise NotApplicable
    primary = injector.primary()
    name = f"gallery{time.monotonic_ns()}"
    folder = primary.path(name)
    os.mkdir(folder, 0o751)
    times = []
    for number in range(5):
        subprocess.run(["sh", "-ec", f"""umask 027; echo picture >{number}.png
            sqlite3 -cmd '.timeout 30000' rows.db 'CREATE TABLE IF NOT EXISTS t(number); INSERT INTO t VALUES({number})'
            sleep 0.2; rm -f ./{number - 1}.png"""], cwd=folder, check=True, timeout=120)
        if number == 0:
            sync_backup(injector, primary)
        times.append(time.time())
    shutil.rmtree(folder)
    sync_backup(injector, primary)
    moment = rfc3339(injector.random.choice(times))
    if error := injector.cluster.sluice("restore", "--in-place", "--url", primary.url, "--timestamp", moment,
                                        f"{injector.cluster.backup_url}/{name}"):
        raise TestFailure(error)
    number = subprocess.check_output(["sqlite3", "rows.db", "SELECT max(number) FROM t"], cwd=folder, text=True, timeout=60).strip()
    modes = {path: os.stat(path).st_mode & 0o777 for path in (folder, f"{folder}/{number}.png") if os.path.exists(path)}
    if list(modes.values()) != [0o751, 0o640]:
        raise TestFailure(f"at {moment}, the row names picture {number}, but the directory has {os.listdir(folder)} and the modes {modes}")
    shutil.rmtree(folder)
    sync_backup(injector, primary)


def sync_backup(injector, primary):
    injector.wait(lambda: injector.cluster.sluice("backup", "flush", on=primary) is None, "the backup catches up")


@fault(Impact.FAILOVER, needs={"backup", "elections"}, alone=True)
def kill_primary_after_backup(injector):
    """The replicas lag behind the backup when the primary dies. The failover must keep what the backup has."""
    if injector.has("response"):  # the backup also gets commits that no quorum has, and a failover may discard those
        raise NotApplicable
    machine = injector.primary()
    injector.network.isolate(machine.number, with_store=False)
    if not injector.has("quorum"):
        injector.commit(machine)  # the replicas may hold the write tokens of the other databases
    injector.pause(0.5)
    injector.cluster.sluice("backup", "flush", "--url", machine.url)  # with a quorum, the node may have stepped down
    machine.crash()
    injector.network.heal()
    injector.system.round.durable_restores.append(restore(injector))
    injector.end_after_failover(machine.start, machine, always=True)


@fault(Impact.RECOVERY, needs={"backup"}, alone=True)
def lose_all_disks(injector):
    round_, primary = injector.system.round, injector.primary()
    for machine in injector.cluster.members:
        injector.system.oracle.collect_saved(round_, machine)
    synced = time.monotonic()
    sync_backup(injector, primary)
    injector.pause(injector.random.uniform(0, 2))
    for machine in injector.cluster.machines:
        machine.signal_crash()
    for machine in injector.cluster.machines:
        machine.crash()
        machine.replace_disk()
        injector.end_later(machine.start, machine, (0, 1))
    round_.excuse(Loss.GONE, since=synced, until=time.monotonic())
    round_.has_lost_all_disks = True


# ---- clocks ----

@fault(Impact.NONE, 4, needs={"false_clock"})
def jump_clock(injector):
    """Moves a wall clock, by less than the 15 minutes that S3 tolerates."""
    machine = injector.choose(injector.available())
    machine.set_clock(injector.random.choice((-300, -20, 20, 300)))
    injector.end_later(lambda: machine.set_clock(0), seconds=(3, 6))
