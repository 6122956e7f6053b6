"""Runs unit files in place of systemd, and answers the D-Bus calls that Sluice makes on /run/systemd/private.

It knows templates, drop-ins, conditions, Requires= and the commands of a start and a stop. It has no restarts or control groups.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import os
import shlex
import socket
import socketserver
import struct
import subprocess
import threading
from pathlib import Path

from nodes import PATIENCE, TestFailure

LOCAL_UNITS = Path("/etc/systemd/system")
WANTED = LOCAL_UNITS / "multi-user.target.wants"
SECONDS = 60 * PATIENCE

# ---- The wire format: https://dbus.freedesktop.org/doc/dbus-specification.html#message-protocol ----
# A type is a letter, a list with the type of an array's items, or a tuple of a structure's types. A variant is (type, value).

NUMBERS = {"y": "<B", "b": "<I", "i": "<i", "u": "<I", "t": "<Q"}
HEADER = ("y", "y", "y", "y", "u", "u", [("y", "v")])
COMMANDS = [("s", ["s"], "b", "t", "t", "t", "t", "u", "i", "i")]
METHOD_RETURN, ERROR, SIGNAL = 2, 3, 4
PATH, INTERFACE, MEMBER, ERROR_NAME, REPLY_SERIAL, SIGNATURE = 1, 2, 3, 4, 5, 8


class Entry(tuple):
    """The type of a dictionary's entries."""


def signature(kind):
    if isinstance(kind, tuple):
        return ("{%s}" if isinstance(kind, Entry) else "(%s)") % "".join(map(signature, kind))
    return "a" + signature(kind[0]) if isinstance(kind, list) else kind


def padding(offset, kind):
    return -offset % {"(": 8, "{": 8, "t": 8, "y": 1, "g": 1, "v": 1}.get(signature(kind)[0], 4)


def encode(out, kind, value):
    """Appends to the bytearray `out`, and returns it."""
    out += bytes(padding(len(out), kind))
    if isinstance(kind, tuple):
        for part in zip(kind, value, strict=True):
            encode(out, *part)
    elif isinstance(kind, list):
        size_at = len(out)
        out += bytes(4 + padding(size_at + 4, kind[0]))
        start = len(out)
        for item in value:
            encode(out, kind[0], item)
        struct.pack_into("<I", out, size_at, len(out) - start)
    elif kind == "v":
        encode(encode(out, "g", signature(value[0])), *value)
    elif kind in NUMBERS:
        out += struct.pack(NUMBERS[kind], value)
    else:
        encode(out, "y" if kind == "g" else "u", len(value.encode())).extend(value.encode() + b"\0")
    return out


class Decoder:
    def __init__(self, stream):
        self.stream, self.offset = stream, 0

    def take(self, size):
        self.offset += size
        if len(data := self.stream.read(size)) < size:
            raise ConnectionResetError
        return data

    def read(self, kind):
        """Returns only the value of a variant."""
        self.take(padding(self.offset, kind))
        if isinstance(kind, tuple):
            return [self.read(part) for part in kind]
        if isinstance(kind, list):
            size, items = self.read("u"), []
            self.take(padding(self.offset, kind[0]))
            end = self.offset + size
            while self.offset < end:
                items.append(self.read(kind[0]))
            return items
        if kind == "v":
            return self.read(self.read("g"))
        if kind in NUMBERS:
            return struct.unpack(NUMBERS[kind], self.take(struct.calcsize(NUMBERS[kind])))[0]
        return self.take(self.read("y" if kind == "g" else "u") + 1)[:-1].decode()


class BusConnection(socketserver.StreamRequestHandler):
    def send(self, message_type, fields, kinds, values):
        body = encode(bytearray(), kinds, values)
        fields = [*fields, (SIGNATURE, ("g", signature(kinds)[1:-1]))]
        header = encode(bytearray(), HEADER, (ord("l"), message_type, 0, 1, len(body), 1, fields))
        with contextlib.suppress(OSError, ValueError):  # a client need not wait for its job
            self.wfile.write(header + bytes(-len(header) % 8) + body)

    def handle(self):
        with contextlib.suppress(ConnectionError):
            while (words := self.rfile.readline().lstrip(b"\0").split()) not in ([b"BEGIN"], []):
                self.wfile.write(b"DATA\r\n" if words == [b"AUTH", b"EXTERNAL"] else
                                 b"ERROR\r\n" if words == [b"NEGOTIATE_UNIX_FD"] else b"OK " + b"1" * 32 + b"\r\n")
            while True:
                self.answer(Decoder(self.rfile))

    def answer(self, message):
        *_, serial, fields = message.read(HEADER)
        fields = dict(fields)
        letters = iter(fields.get(SIGNATURE, ""))
        arguments = message.read(tuple([next(letters)] if letter == "a" else letter for letter in letters))
        systemd = self.server.systemd

        def reply(kinds=(), values=()):
            self.send(METHOD_RETURN, [(REPLY_SERIAL, ("u", serial))], kinds, values)

        match fields[MEMBER], arguments:
            case "LoadUnit", [name] if "." not in name:
                self.send(ERROR, [(REPLY_SERIAL, ("u", serial)), (ERROR_NAME, ("s", "org.freedesktop.DBus.Error.InvalidArgs"))],
                          ("s",), [f"Unit name {name} is not valid."])
            case "LoadUnit", [name]:
                reply(("o",), ["/unit/x" + name.encode().hex()])
            case "GetAll", _:
                unit = systemd.unit(bytes.fromhex(fields[PATH].removeprefix("/unit/x")).decode())
                reply(([Entry(("s", "v"))],), [unit.properties().items()])
            case "StartUnit" | "StopUnit" | "RestartUnit" as method, [name, _]:
                number = next(systemd.job_numbers)
                job = systemd.unit(name).queue(method.removesuffix("Unit").lower())
                reply(("o",), [f"/job/{number}"])
                source = [(PATH, ("o", "/org/freedesktop/systemd1")), (INTERFACE, ("s", "org.freedesktop.systemd1.Manager")),
                          (MEMBER, ("s", "JobRemoved"))]
                job.add_done_callback(lambda _: self.send(SIGNAL, source, ("u", "o", "s", "s"),
                                                          [number, f"/job/{number}", name, "failed" if job.exception() else "done"]))
            case "EnableUnitFiles", [names, *_]:
                for name in names:
                    systemd.unit(name).enable()
                reply()
            case "Reload" | "ResetFailedUnit", _:
                reply()
            case unknown:
                raise NotImplementedError(unknown)


# ---- Units ----

class Unit:
    def __init__(self, systemd, name):
        self.systemd, self.name = systemd, name
        self.process = None
        self.transition = None  # "activating" or "deactivating"
        self.has_started = threading.Event()
        self.jobs = []
        self.worker = concurrent.futures.ThreadPoolExecutor(1)

    def files(self):
        """The unit's file and its drop-ins, or nothing."""
        prefix, at, _ = self.name.partition("@")
        name = prefix + "@.service" if at else self.name
        found = [path for directory in (LOCAL_UNITS, self.systemd.packaged_units) if (path := directory / name).exists()]
        return found and [found[0], *sorted(LOCAL_UNITS.glob(self.name + ".d/*.conf"))]

    def values(self, key):
        instance = self.name.removesuffix(".service").partition("@")[2]
        return [line.removeprefix(key + "=").replace("%i", instance).replace("$$", "$")
                for path in self.files() for line in path.read_text().splitlines() if line.startswith(key + "=")]

    def state(self):
        return self.transition or ("inactive" if not self.process else "active" if self.process.poll() is None else "failed")

    def properties(self):
        """Maps the names of systemd's properties to variants."""
        # A job that ends meanwhile must not leave an inactive unit without a job.
        has_job = not all(job.done() for job in self.jobs)
        files, state, process = self.files(), self.state(), self.process
        texts = {"Id": self.name, "LoadState": "loaded" if files else "not-found", "ActiveState": state, "Result": "success",
                 "UnitFileState": "enabled" if (WANTED / self.name).is_symlink() else "disabled", "FragmentPath": str(files[0]) if files else ""}
        commands = [(argv[0], argv, *[0] * 8) for argv in map(shlex.split, self.values("ExecStart"))]
        return {**{name: ("s", text) for name, text in texts.items()},
                "Job": (("u", "o"), (int(has_job), "/")), "MainPID": ("u", process.pid if process else 0),
                "DropInPaths": (["s"], list(map(str, files[1:]))), "ExecStart": (COMMANDS, commands)}

    def enable(self):
        WANTED.mkdir(exist_ok=True)
        with contextlib.suppress(FileExistsError):
            (WANTED / self.name).symlink_to(str(self.files()[0]).removeprefix(str(self.systemd.root)))

    def queue(self, action):
        """Returns the future of "start", "stop" or "restart"."""
        self.jobs.append(job := self.worker.submit(getattr(self, action)))
        return job

    def spawn(self, line, **variables):
        with open(self.systemd.log, "ab") as log:
            return subprocess.Popen(shlex.split(line.lstrip("-+")), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/",
                                    env={name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | variables)

    def await_exit(self, process):
        status = process.wait(SECONDS)
        self.systemd.statuses[shlex.join(process.args)].add(status)
        return status

    def run_commands(self, key):
        return all(self.await_exit(self.spawn(line)) == 0 or line.startswith("-") for line in self.values(key))

    @contextlib.contextmanager
    def changing(self, transition):
        self.transition = transition
        try:
            yield
        finally:
            self.transition = None

    def meets_conditions(self):
        paths = self.values("ConditionPathExists")
        alternatives = [os.path.exists(path[1:]) for path in paths if path.startswith("|")]
        return all(os.path.exists(path) for path in paths if not path.startswith("|")) and any(alternatives or [True])

    def start(self):
        for name in self.values("Requires"):
            self.systemd.run("start", name)
        if self.process or not self.meets_conditions():
            return
        with self.changing("activating"), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            if not self.run_commands("ExecCondition"):
                return
            if not all(map(os.path.exists, self.values("AssertPathExists"))) or not self.run_commands("ExecStartPre"):
                raise TestFailure(f"{self.name} cannot start")
            notifications.bind("")  # an unused abstract address
            notifications.settimeout(0.1)
            (command,) = self.values("ExecStart")
            self.process = self.spawn(command, NOTIFY_SOCKET="@" + notifications.getsockname()[1:].decode())
            if self.values("Type") == ["notify"]:
                self.await_ready(notifications)
            elif self.values("Type") == ["oneshot"]:
                status, self.process = self.await_exit(self.process), None
                if status != 0:
                    raise TestFailure(f"{self.name} has failed")
        self.has_started.set()

    def await_ready(self, notifications):
        for _ in range(int(SECONDS / notifications.gettimeout())):
            with contextlib.suppress(TimeoutError):
                if b"READY=1" in notifications.recv(4096):
                    return
            if self.process.poll() is not None:
                break
        raise TestFailure(f"{self.name} has not become ready; its exit status is {self.process.poll()}")

    def stop(self):
        if not self.process:
            return
        with self.changing("deactivating"):
            self.process.terminate()
            self.await_exit(self.process)
            self.process = None
            self.run_commands("ExecStopPost")

    def restart(self):
        self.stop()
        self.start()


class FakeSystemd:
    """Takes the packaged units from below `root`, and appends their output to `log`. /run must be private.

    `statuses` maps each command line that has ended to the set of its exit statuses.
    """

    def __init__(self, root, log):
        self.root, self.log = root, log
        self.packaged_units = root / "usr/lib/systemd/system"
        self.statuses = collections.defaultdict(set)
        self.units = {}
        self.job_numbers = itertools.count(1)
        os.makedirs("/run/systemd/system")
        self.server = socketserver.ThreadingUnixStreamServer("/run/systemd/private", BusConnection)
        self.server.daemon_threads = True
        self.server.systemd = self
        threading.Thread(target=self.server.serve_forever, args=[0.02], daemon=True).start()

    def unit(self, name):
        return self.units.setdefault(name, Unit(self, name))

    def run(self, action, name):
        self.unit(name).queue(action).result()

    def await_first_start(self, name):
        if not self.unit(name).has_started.wait(SECONDS):
            raise TestFailure(f"nothing has started {name}")

    def close(self):
        """The caller must have ended the units' processes."""
        self.server.shutdown()
        self.server.server_close()
        for unit in self.units.values():
            unit.worker.shutdown(cancel_futures=True)
            if unit.process:
                unit.process.wait(SECONDS)
