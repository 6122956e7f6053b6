"""A relay in front of a real S3 server, which spoils the answer to one chosen request."""

import contextlib
import dataclasses
import http.client
import http.server
import threading

PREAMBLE = b'<?xml version="1.0" encoding="UTF-8"?>'
STORE_HEADERS = [("x-amz-request-id", "1")]


def _error(status, code):
    return status, STORE_HEADERS, PREAMBLE + f"<Error><Code>{code}</Code></Error>".encode()


# The store never sees a request that gets one of these answers.
REFUSALS = {
    "400": _error(400, "ExpiredToken"),
    "403": _error(403, "AccessDenied"),
    "404": _error(404, "NoSuchBucket"),
    "404 of a proxy": (404, [], b"<html>Not Found</html>"),
    "429": _error(429, "SlowDown"),
    "500": _error(500, "InternalError"),
    "empty 200": (200, [], b""),
    "200 with a preamble": (200, STORE_HEADERS, PREAMBLE),
}
# The store executes these. A cut body ends with the connection, and a short one has a Content-Length that fits.
KINDS = [*REFUSALS, "cut body", "short body"]


@dataclasses.dataclass
class Fault:
    """Hits the request with the number `index`, from 0, among those whose description has `text`."""

    kind: str
    index: int = 0
    text: str = ""
    is_lasting: bool = False  # it also hits all later ones
    seen: int = 0
    hit: str = ""  # the description of that request

    def takes(self, description):
        if self.text not in description:
            return False
        self.seen += 1
        if self.seen - 1 == self.index or (self.is_lasting and self.hit):
            self.hit = description
            return True
        return False


class FaultyStore(http.server.ThreadingHTTPServer):
    """`requests` has a description of each request: its method, its target and its range."""

    request_queue_size = 128

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def relay(self):
            length = int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(length)
            if len(body) < length:
                return
            kind = self.server.choose_fault(f"{self.command} {self.path} {self.headers.get('Range', '')};")
            status, headers, answer = REFUSALS.get(kind) or self.ask_store(body)
            # A store that takes a bucket's name for a key says that of requests that read no object.
            if kind == "404" and ("?" in self.path or self.command == "PUT"):
                status, headers, answer = _error(404, "NoSuchKey")
            sent = answer[:len(answer) // 2] if kind in ("cut body", "short body") else answer
            lines = [f"HTTP/1.1 {status} Answer", f"Content-Length: {len(answer if kind == 'cut body' else sent)}"]
            lines += [f"{name}: {value}" for name, value in headers if name.lower() not in ("content-length", "transfer-encoding", "connection")]
            self.close_connection = kind == "cut body"
            if answer or kind != "cut body":
                self.wfile.write("\r\n".join([*lines, "", ""]).encode() + sent)

        do_GET = do_PUT = do_POST = do_DELETE = relay

        def ask_store(self, body):
            self.store.request(self.command, self.path, body, {name: value for name, value in self.headers.items() if name.lower() != "expect"})
            answer = self.store.getresponse()
            content = answer.read()
            if answer.status >= 400:  # MinIO may close the connection then, without announcing it
                self.store.close()
            return answer.status, answer.getheaders(), content

        def handle(self):
            self.store = http.client.HTTPConnection("127.0.0.1", self.server.store_port, timeout=60)
            # A client that fails abandons its other requests.
            with contextlib.closing(self.store), contextlib.suppress(ConnectionError):
                super().handle()

        def log_message(self, *_):
            pass

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.store_port = store_port
        self.requests = []
        self._fault = None
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()

    def choose_fault(self, description):
        with self._lock:
            self.requests.append(description)
            return self._fault.kind if self._fault and self._fault.takes(description) else None

    @contextlib.contextmanager
    def injecting(self, fault):
        """Also begins a new list of `requests`. `fault` may be None."""
        with self._lock:
            self._fault, self.requests = fault, []
        try:
            yield
        finally:
            with self._lock:
                self._fault = None
