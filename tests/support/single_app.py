"""A web application that expects to be alone: single_app.py HOST PORT MOUNT DIRECTORY.

It reads its notes once, and rewrites their file after each change, so a second instance would drop notes. It also stores each note as a
row, and a request's body as the file upload-NOTE. It saves its count of GET requests only when it stops. It and a detached child append
"NODE INSTANCE TIME" to DIRECTORY/ticks 50 times a second. It exits with status 3 at its start if DIRECTORY/broken-NODE exists, and ignores
SIGTERM if DIRECTORY/stubborn exists.
"""

import contextlib
import http.server
import json
import os
import signal
import sqlite3
import sys
import threading
import time

HOST, PORT, MOUNT, DIRECTORY = sys.argv[1:]
NODE, INSTANCE = os.path.basename(MOUNT), os.getpid()


def tick_forever():
    with open(f"{DIRECTORY}/ticks", "ab", buffering=0) as ticks:
        while True:
            ticks.write(f"{NODE} {INSTANCE} {time.monotonic()}\n".encode())
            time.sleep(0.02)


def load(name, default):
    with contextlib.suppress(FileNotFoundError), open(f"{MOUNT}/{name}", encoding="ascii") as file:
        return json.load(file)
    return default


def save(name, value):
    with open(f"{MOUNT}/{name}.new", "w", encoding="ascii") as file:
        json.dump(value, file)
        file.flush()
        os.fsync(file.fileno())
    os.replace(f"{MOUNT}/{name}.new", f"{MOUNT}/{name}")


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        upload = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            if upload:
                save("upload-" + self.path[1:], upload.decode())
            db.execute("INSERT INTO notes VALUES(?)", (self.path[1:],))
            state["notes"].append(self.path[1:])
            save("notes.json", state["notes"])
        self.reply({"node": NODE})

    def do_GET(self):
        """/slow creates DIRECTORY/slow, and delays its body by a second. /endless sends the start of a body without a length."""
        if self.path == "/endless":
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\nstart")
            threading.Event().wait()
        with lock:
            state["reads"] += 1
            answer = {"node": NODE, "instance": INSTANCE, **state}
        if self.path == "/slow":
            os.close(os.open(f"{DIRECTORY}/slow", os.O_CREAT))
        self.reply(answer, 1 if self.path == "/slow" else 0)

    def reply(self, answer, seconds=0):
        body = json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        time.sleep(seconds)
        self.wfile.write(body)


def stop(*_):
    with lock:
        time.sleep(0.1)  # a successor that does not wait would miss this file
        save("reads.json", state["reads"])
        os._exit(0)


if os.path.exists(f"{DIRECTORY}/broken-{NODE}"):
    print(f"cannot start on {NODE}", file=sys.stderr)
    sys.exit(3)
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        tick_forever()
    os._exit(0)
threading.Thread(target=tick_forever, daemon=True).start()
lock = threading.Lock()
state = {"notes": load("notes.json", []), "reads": load("reads.json", 0)}
signal.signal(signal.SIGTERM, signal.SIG_IGN if os.path.exists(f"{DIRECTORY}/stubborn") else stop)
db = sqlite3.connect(f"{MOUNT}/app.db", timeout=20, isolation_level=None, check_same_thread=False)
db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS notes(text)")
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer((HOST, int(PORT)), Handler).serve_forever()
