"""Runs `sluice volumes serve`, and plays the container engine that talks to it."""

import contextlib
import glob
import http.client
import itertools
import json
import os
import signal
import socket
import subprocess

from nodes import PATIENCE, TestFailure, detach, has_exited, wait_until
from proxy import Proxy


class Refusal(Exception):
    """The service has answered with an error."""


class VolumeHost:
    """One machine. It reaches `store` through a proxy of its own, `link`, unless it gets a `port`. Needs root."""

    def __init__(self, binary, root, name, store, settings="", port=None):
        self.binary, self.name = binary, name
        self.base = os.path.join(root, name)
        self.directory, self.socket, self.config, self.log = (self.base + suffix for suffix in ("-volumes", ".sock", ".yml", ".log"))
        self.link = Proxy(store.port)
        self.process = None
        self.numbers = itertools.count()
        self.containers = {}  # the volume of each bind mount
        self.configure(store.url("volumes", port or self.link.port), settings)

    def configure(self, url, settings=""):
        with open(self.config, "w", encoding="ascii") as file:
            file.write(f'backup:\n  url: "{url}"\nlease.hostname: {self.name}\n{settings}')
            file.write(f"fuse.io: {os.environ.get('SLUICE_TEST_IO') or 'auto'}\n")

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([self.binary, "volumes", "serve", "--config", self.config, "--dir", self.directory, "--socket", self.socket],
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def answers():
            with contextlib.suppress(OSError):
                return self.request("POST", "/Plugin.Activate")
        wait_until(answers, 30, self.log_text)
        return self

    def request(self, method, path, body=None, seconds=120):
        connection = http.client.HTTPConnection("plugin")
        with contextlib.closing(connection):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(seconds)
            connection.sock.connect(self.socket)
            connection.request(method, path, body)
            return connection.getresponse().read().decode()

    def call(self, method, name="", seconds=120, **fields):
        answer = json.loads(self.request("POST", "/VolumeDriver." + method, json.dumps({"Name": name, **fields}), seconds))
        if answer.get("Err"):
            raise Refusal(answer["Err"])
        return answer

    def attach(self, name="data", **options):
        """Does what an engine does when a container starts. Returns the container's view of the volume."""
        self.call("Create", name, Opts=options)
        container = f"{self.base}-container{next(self.numbers)}"
        source = self.call("Mount", name, ID=container)["Mountpoint"]
        os.mkdir(container)
        subprocess.run(["mount", "--bind", source, container], check=True, timeout=30)
        self.containers[container] = name
        return container

    def release(self, container):
        detach(container)
        self.call("Unmount", self.containers.pop(container), ID=container)

    def state(self, name="data"):
        return self.call("Get", name)["Volume"]["Status"]["state"]

    def await_idle(self, name="data"):
        wait_until(lambda: not self.node_processes() and self.state(name).startswith("not in use")
                   and not os.path.exists(f"{self.directory}/{name}/data/volume-active"), 90, self.log_text)

    def command(self, *words):
        done = subprocess.run([self.binary, *words], capture_output=True, text=True, timeout=120 * PATIENCE, check=False)
        if done.returncode != 0:
            raise TestFailure(f"{words}: {done.stdout}{done.stderr}")
        return done.stdout

    def status(self, name="data"):
        return self.command("status", f"{self.directory}/{name}/mount")

    def node_processes(self):
        found = []
        for path in glob.glob("/proc/[0-9]*/cmdline"):
            with contextlib.suppress(OSError), open(path, "rb") as file:
                if b"\0mount\0--config\0" + self.directory.encode() + b"/" in file.read():
                    found.append(int(path.split("/")[2]))
        return found

    def kill_nodes(self):
        def are_gone():
            processes = self.node_processes()
            for number in signal.SIGSTOP, signal.SIGKILL:
                for pid in processes:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, number)
            wait_until(lambda: all(map(has_exited, processes)), 30, "the nodes exit")
            return not processes
        wait_until(are_gone, 30, "no node is left")

    def kill_service(self):
        self.process.kill()
        self.process.wait(30)

    def crash(self):
        """Like a power failure, except that the disk keeps what was not synced."""
        self.kill_service()
        self.kill_nodes()
        for path in glob.glob(self.directory + "/*"):
            detach(path + "/mount")
        for container in self.containers:
            detach(container)

    def log_text(self):
        with open(self.log, encoding="utf-8", errors="replace") as file:
            return file.read()

    def close(self):
        if self.process:
            self.crash()
        self.link.close()
        subprocess.run(["chattr", "-R", "-f", "-i", self.directory], capture_output=True, timeout=60, check=False)
