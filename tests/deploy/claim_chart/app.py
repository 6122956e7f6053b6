"""POST /notes stores a row and an upload. GET /notes lists the notes that have both."""

import http.server
import json
import os
import signal
import sqlite3
import sys
from pathlib import Path

database = sqlite3.connect("/data/notes.db")
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text)")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with database:
            number = database.execute("INSERT INTO notes (text) VALUES (?)", [text]).lastrowid
            Path(f"/uploads/{number}").write_text(text * 100)
        self.answer({"id": number, "text": text})

    def do_GET(self):
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        self.answer([(number, text) for number, text in database.execute("SELECT * FROM notes")
                     if os.path.exists(f"/uploads/{number}") and Path(f"/uploads/{number}").read_text() == text * 100])

    def answer(self, value):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_request(self, *_):
        pass


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
http.server.HTTPServer(("", 8000), Handler).serve_forever()
