"""A loopback TCP proxy that can drop connections, stall them and corrupt bytes."""

import random
import re
import socket
import threading
import time

from users import as_root

FORBIDDEN = b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 40\r\n\r\n<Error><Code>AccessDenied</Code></Error>"


class Proxy:
    """Forwards connections on `port` to `target_port`. Thread-safe; close() ends its threads."""

    def __init__(self, target_port, seed=1, host="127.0.0.1"):
        self.host = host  # of both ports
        self.stream_delay_s = 0  # applies to the primary's data on replication connections, not to API responses
        self.bytes_per_s = None  # limits the target's data on each connection
        self.drop_after = None  # drops each connection after this many bytes from the target
        self.request_delay_s = 0  # applies to each HTTP request
        self.recorded = None  # a list gets the first line of each HTTP request
        self.refused_methods = ()  # HTTP requests with these get 403
        self.ignore_next = None  # the next request that matches this pattern is neither forwarded nor answered
        self.ignore_all = None  # the same for every such request, so that no retry gets through
        self.overloaded = False  # answers every request with 503
        self.turned_away = 0  # by these three
        self.target_port = target_port
        self.random = random.Random(seed)
        self.lock = threading.Lock()
        self.open_gate = threading.Event()
        self.open_gate.set()
        self.stalls_clients = self.stalls_target = True
        self.refusing = False
        self.corrupt_after = None
        self.closed = False
        self.sockets = set()
        self.forwarded = 0
        self.streams = set()  # the clients' sockets of replication connections
        self.recording = None  # a bytearray collects the data of both directions
        self.corrupted = 0
        self.listener = socket.create_server((host, 0), backlog=64)
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self):
        """Drops all connections immediately and refuses new ones until the fault is cleared."""
        with self.lock:
            self.refusing = True
        self._drop()

    def stall(self):
        """Stops forwarding, but keeps the connections open, until the fault is cleared."""
        self.stalls_clients = self.stalls_target = True
        self.open_gate.clear()

    def stall_target(self):
        """Like stall(), but the clients' data still reaches the target."""
        self.stalls_clients, self.stalls_target = False, True
        self.open_gate.clear()

    def stall_clients(self):
        """Like stall(), but the target's data still reaches the clients."""
        self.stalls_clients, self.stalls_target = True, False
        self.open_gate.clear()

    def heal(self):
        with self.lock:
            self.refusing = False
        self.open_gate.set()

    def corrupt_one_byte(self, after):
        """Flips a bit of one byte, `after` more bytes from the primary."""
        with self.lock:
            self.corrupt_after = after

    def close(self):
        self.closed = True
        self.listener.close()
        self.open_gate.set()
        self._drop()

    def _drop(self):
        with self.lock:
            doomed, self.sockets = self.sockets, set()
        for s in doomed:
            try:
                s.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            s.close()

    def _accept(self):
        while not self.closed:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            with self.lock:
                refuse = self.refusing
            try:
                if refuse:
                    client.close()
                    continue
                with as_root():  # a node without secrets serves only root and its own user
                    server = socket.create_connection((self.host, self.target_port), timeout=5)
                server.settimeout(None)
            except OSError:
                client.close()
                continue
            for s in (client, server):
                s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self.lock:
                self.sockets |= {client, server}
            threading.Thread(target=self._pump, args=(client, server, False), daemon=True).start()
            threading.Thread(target=self._pump, args=(server, client, True), daemon=True).start()

    def _pump(self, source, sink, from_primary):
        received = 0
        try:
            while data := source.recv(1 << 16 if self.bytes_per_s else 1 << 18):
                if not from_primary and self._turns_away(source, data):
                    while source.recv(1 << 16):
                        pass
                    break
                if self.stalls_target if from_primary else self.stalls_clients:
                    self.open_gate.wait()
                if not from_primary and data.startswith(b"GET /v1/stream"):
                    self.streams.add(source)
                if request := None if from_primary else re.match(rb"([A-Z]+) /\S* HTTP/1.1\r\n", data):
                    if self.recorded is not None:
                        self.recorded.append(request[0])
                    time.sleep(self.request_delay_s)
                    if request[1].decode() in self.refused_methods:
                        source.sendall(FORBIDDEN)
                        while source.recv(1 << 18):  # the body, until the client closes
                            pass
                        break
                if sink in self.streams and self.stream_delay_s:
                    time.sleep(self.stream_delay_s)
                if from_primary:
                    received += len(data)
                    if self.drop_after and received > self.drop_after:
                        break
                    if rate := self.bytes_per_s:
                        time.sleep(len(data) / rate)
                    data = self._maybe_corrupt(data)
                if self.recording is not None:
                    self.recording += data
                sink.sendall(data)
                self.forwarded += len(data)
        except OSError:
            pass
        for s in (source, sink):
            try:
                s.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def _turns_away(self, client, data):
        with self.lock:
            if self.overloaded and re.match(rb"[A-Z]+ /\S* HTTP/", data):
                client.sendall(b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            elif self.ignore_next and re.match(self.ignore_next, data):
                self.ignore_next = None
            elif not (self.ignore_all and re.match(self.ignore_all, data)):
                return False
            self.turned_away += 1
            return True

    def _maybe_corrupt(self, data):
        with self.lock:
            if self.corrupt_after is None:
                return data
            if self.corrupt_after >= len(data):
                self.corrupt_after -= len(data)
                return data
            at, self.corrupt_after = self.corrupt_after, None
            self.corrupted += 1
            bit = 1 << self.random.randrange(8)
        return data[:at] + bytes([data[at] ^ bit]) + data[at + 1:]
