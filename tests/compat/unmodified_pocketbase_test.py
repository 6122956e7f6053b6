"""Runs PocketBase on three nodes, with its whole data directory in the mount. Each record has an uploaded file."""

import hashlib
import io
import json
import os
import zipfile

from drivers import PREFIX
from forwarding_test import query
from unmodified_case import UnmodifiedCase, UnmodifiedTestsWithFiles, http

POCKETBASE = os.path.join(PREFIX, "pocketbase", "bin", "pocketbase")
NOTES = "/api/collections/notes/records"
SUPERUSER = {"identity": "admin@example.com", "password": "long enough"}

CREATE_NOTES = """migrate((app) => {
  app.save(new Collection({type: "base", name: "notes", createRule: "", viewRule: "",
                           fields: [{type: "text", name: "text"}, {type: "file", name: "upload"}]}))
})"""

ADD_FIELD = """migrate((app) => {
  const notes = app.findCollectionByNameOrId("notes")
  notes.fields.add(new NumberField({name: "stars"}))
  app.save(notes)
})"""

FORM_HEADERS = {"Content-Type": "multipart/form-data; boundary=form-boundary"}
FORM = (b'--form-boundary\r\nContent-Disposition: form-data; name="text"\r\n\r\n%b\r\n'
        b'--form-boundary\r\nContent-Disposition: form-data; name="upload"; filename="upload.bin"\r\n\r\n%b\r\n'
        b'--form-boundary--\r\n')


def upload_for(text):
    return hashlib.shake_128(text.encode()).digest(50_000)


class PocketBase(UnmodifiedTestsWithFiles, UnmodifiedCase):
    database = "pb_data/data.db"
    texts_query = "SELECT text FROM notes"

    def pocketbase(self, node, *arguments):
        return [POCKETBASE, "--dir", node.path("pb_data"), "--migrationsDir", os.path.join(self.root, "migrations"),
                "--hooksDir", os.path.join(node.home, "hooks"), *arguments]

    def first_start(self):
        """Servers that migrate at the same time exit, also in a plain directory. One replica therefore migrates first."""
        os.mkdir(os.path.join(self.root, "migrations"))
        self.file("migrations/1800000001_create_notes.js", CREATE_NOTES)
        node = self.replicas()[0]
        self.command(node, *self.pocketbase(node, "migrate", "up"))
        self.command(node, *self.pocketbase(node, "superuser", "upsert", *SUPERUSER.values()))
        self.wait_for_replicas()
        self.start_servers(self.nodes)

    def server_command(self, node):
        return self.pocketbase(node, "serve", "--http", f"127.0.0.1:{node.app_port}")

    def probe(self, node):
        http(node.app_port, "GET", "/api/health")

    def write(self, node, text):
        record = json.loads(http(node.app_port, "POST", NOTES, FORM % (text.encode(), upload_for(text)), FORM_HEADERS))
        self.assertEqual(json.loads(http(node.app_port, "GET", f"{NOTES}/{record['id']}"))["text"], text)
        self.assert_serves_upload(node, record["id"], record["upload"], text)

    def assert_serves_upload(self, node, record, name, text):
        self.assertTrue(http(node.app_port, "GET", f"/api/files/notes/{record}/{name}") == upload_for(text), f"{text} on {node.name}")

    def assert_serves_files(self, node):
        """Also checks the records whose requests failed."""
        for row in query(node.path(self.database), "SELECT id, upload, text FROM notes WHERE text != ''"):
            self.assert_serves_upload(node, *row)

    def migrate(self, node):
        """A server caches the collections, so it knows the new field only after a restart."""
        self.file("migrations/1800000002_add_field.js", ADD_FIELD)
        self.command(node, *self.pocketbase(node, "migrate", "up"))
        self.wait_for_replicas()
        for each in self.nodes:
            self.kill_server(each.app)
            self.start_servers([each])
            self.assertEqual(json.loads(http(each.app_port, "POST", NOTES, {"stars": 5}))["stars"], 5)

    def back_up(self, node):
        port = node.app_port
        headers = {"Authorization": json.loads(http(port, "POST", "/api/collections/_superusers/auth-with-password", SUPERUSER))["token"]}
        http(port, "POST", "/api/backups", {"name": node.name + ".zip"}, headers)
        token = json.loads(http(port, "POST", "/api/files/token", headers=headers))["token"]
        with zipfile.ZipFile(io.BytesIO(http(port, "GET", f"/api/backups/{node.name}.zip?token={token}"))) as archive:
            archive.extractall(os.path.join(node.home, "restored"))
        # The server has closed its database's files after copying them, which released its POSIX locks. The next
        # connection of this test could therefore remove the server's WAL, as it would in a plain directory.
        self.kill_server(node.app)
        self.start_servers([node])
        return os.path.join(node.home, "restored", "data.db")
