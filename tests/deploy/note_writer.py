"""Posts notes to the Django example or to PocketBase, and records those that it acknowledges."""

import http.client
import itertools
import json
import threading
import time
import urllib.request


def request(url, data=None, seconds=40):
    """Returns the decoded response, or the exception. The proxy holds a write for up to 30 s."""
    try:
        with urllib.request.urlopen(url, data, timeout=seconds) as response:
            return json.load(response)
    except (OSError, http.client.HTTPException, ValueError) as error:
        return error


class NoteWriter(threading.Thread):
    def __init__(self, address, path="/notes"):
        super().__init__(daemon=True)
        self.url = f"http://{address}{path}"
        self.acknowledged = []  # (id, text)
        self.errors = []
        self.longest_wait = 0.0  # for a response, in seconds
        self.stopping = threading.Event()

    def run(self):
        for number in itertools.count():
            if self.stopping.wait(0.1):
                return
            began = time.monotonic()
            note = request(self.url, f"text=note-{number}".encode())
            self.longest_wait = max(self.longest_wait, time.monotonic() - began)
            if isinstance(note, dict):
                self.acknowledged.append((note["id"], note["text"]))
            else:
                self.errors.append(repr(note))

    def stop(self):
        self.stopping.set()
        self.join(60)
