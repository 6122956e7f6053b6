"""Receives heartbeats as Healthchecks does."""

import http.server
import threading

from nodes import wait_until

SECRET = "7f3c9a1e-secret"


class Heartbeats:
    """`signals` has None for each success, and the report for each failure."""

    def __init__(self, host="127.0.0.1"):
        self.signals = []
        self.status = 200
        self.answer = b"OK"
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                is_known = self.path in (f"/{SECRET}", f"/{SECRET}/fail")
                if is_known:
                    receiver.signals.append(body if self.path.endswith("/fail") else None)
                self.send_response(receiver.status if is_known else 404)
                self.end_headers()
                self.wfile.write(receiver.answer)

            do_POST = do_GET

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer((host, 0), Handler)
        self.url = f"http://{host}:{self.server.server_port}/{SECRET}"
        threading.Thread(target=self.server.serve_forever, args=[0.05], daemon=True).start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()

    def await_success(self, seconds=60):
        first = len(self.signals)
        wait_until(lambda: None in self.signals[first:], seconds, lambda: f"a success after {self.signals[-3:]}")

    def await_failure(self, text, seconds=60):
        """Returns the next report that has `text`."""
        first = len(self.signals)
        return wait_until(lambda: next((one for one in self.signals[first:] if one and text in one), None), seconds,
                          lambda: f"a failure with {text!r} after {self.signals[-3:]}")
