"""Backups and leases in emulators of Google Cloud Storage and Azure Blob Storage (decision 0032)."""

import base64
import http.server
import json
import os
import subprocess
import threading
import time
import urllib.parse

from backup_case import COMPACTING, BackupCase, add_rows, dump, execute, retention
from backup_s3_test import LARGE
from cases import as_root, settled_position, wait_until
from files_test import read, write
from object_stores import BUCKET, Azurite, FakeGcs, program
from proxy import Proxy


class TokenServer(http.server.ThreadingHTTPServer):
    """Answers every request with `token`, and keeps its parameters and headers in `requests`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            text = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode() or urllib.parse.urlsplit(self.path).query
            self.server.requests.append({**dict(urllib.parse.parse_qsl(text)), **self.headers, "path": self.path.split("?")[0]})
            body = json.dumps({"access_token": self.server.token, "expires_in": 3600}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_):
            pass

    def __init__(self, token):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.token, self.requests = token, []
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class CloudCase(BackupCase):
    server_class = None

    def setUp(self):
        super().setUp()
        self.server = self.server_class(self.root)
        self.addCleanup(self.server.kill)
        self.port = None
        self.server.start()
        os.environ.update(self.server.credentials)

    def url(self, name=""):
        return self.server.url(f"prod/{name}", self.port)

    def token_server(self, token):
        server = TokenServer(token)
        self.addCleanup(server.shutdown)
        return server


class EveryCloud:
    def test_backup_history_and_recovery(self):
        node = self.backed_up(extra=[*COMPACTING, *retention("6s")])
        os.mkdir(node.path("a b."))
        name = "a b./ü\\+&=%?.db"
        execute(node.path("large.db"), LARGE.format(20))  # three parts
        write(node.path("upload"), b"x" * 9_000_000)
        history = self.write_history(node, 4, name)
        self.assertEqual(dump(node.path(f".history/{history[-1][0]}/{name}")), history[-1][1])
        wait_until(lambda: self.ranges("a b./ü\\+&=%25%3F.db")[0]["from"] > history[0][0], 60, "the first snapshot expires", interval=0.2)
        self.sluice("backup", "verify", "--url", node.url)
        large = read(node.path("large.db"))
        self.wipe(node)
        node.start()
        node.wait_ready()
        self.assertEqual(dump(node.path(name)), history[-1][1])
        self.assertTrue(read(node.path("large.db")) == large and read(node.path("upload")) == b"x" * 9_000_000)

    def test_first_snapshot_in_parts_does_not_replace_another(self):
        proxy = Proxy(self.server.port)
        self.addCleanup(proxy.close)
        slow = self.node("slow")
        execute(slow.path("app.db"), LARGE.format(60))
        slow.stop()
        slow.extra = ["--backup", self.server.url("prod", proxy.port)]
        fast = self.backed_up()
        slow.start()
        wait_until(lambda: proxy.forwarded > 1_000_000, 60, "the upload is under way", interval=0.001)
        proxy.stall()
        content = self.write_history(fast, 1)[0][1]
        proxy.heal()
        wait_until(lambda: "another node or cluster" in slow.log_tail(), 60, slow.log_tail)
        self.assertEqual(self.restored(), content)

    def test_bucket_is_also_the_lease_store(self):
        flags = ["--backup", self.url(), "--lease", self.url().split(":")[0], "--lease-ttl", "4s"]
        self.assertIn("conditional writes work", self.sluice("doctor", "--data", self.root + "/d", "--listen", "127.0.0.1:20299", *flags, self.root + "/m")[0])
        nodes = [self.node(name, extra=[*flags, "--hostname", name]) for name in "abc"]
        for node in nodes:
            node.wait_ready()
        primary, *replicas = sorted(nodes, key=lambda node: node.status()["role"])
        content = add_rows(primary.path("app.db"))
        wait_until(lambda: [member["in_sync"] for member in primary.status()["election"]["members"]] == [True] * 3, 30, "three members")
        for replica in replicas:
            settled_position(primary, replica, "app.db")
        primary.kill()
        successor = wait_until(lambda: next((node for node in replicas if node.status()["role"] == "primary"), None), 60, "a failover")
        self.assertEqual(dump(successor.path("app.db")), content)

    def test_missing_bucket_is_not_an_empty_backup(self):
        url = self.url("app.db").replace(BUCKET, "typo")
        self.assertRegex(self.sluice("restore", "--if-replica-exists", "-o", self.output(), url, code=1)[1], "create the (bucket|container) typo")

    def test_litestream_restores_our_backup(self):
        node = self.backed_up()
        content = self.write_history(node)[-1][1]
        config = self.file("litestream.yml", f"dbs: [{{path: /app.db, replica: {self.server.litestream_replica('prod/app.db')}}}]")
        with as_root():
            subprocess.run([program("litestream", "litestream"), "restore", "-config", config, "-o", path := self.output(), "/app.db"], check=True, timeout=60)
        self.assertEqual(dump(path), content)


class Gcs(EveryCloud, CloudCase):
    server_class = FakeGcs

    def test_credentials(self):
        """The emulator accepts any token, so this checks the requests for it."""
        self.write_history(self.backed_up(), 1)
        tokens = self.token_server("token")
        del os.environ["STORAGE_EMULATOR_HOST"]
        self.sluice("backup", "list", self.url(), environment={"GCE_METADATA_HOST": tokens.address})
        self.assertEqual([request["Metadata-Flavor"] for request in tokens.requests], ["Google"])
        self.assertIn("set GOOGLE_APPLICATION_CREDENTIALS", self.sluice("backup", "list", self.url(), environment={"GCE_METADATA_HOST": "127.0.0.1:1"}, code=3)[1])

        key = self.file("key.pem", subprocess.check_output(["openssl", "genrsa", "2048"], text=True))
        account = {"type": "service_account", "client_email": "a@b", "private_key": read(key).decode(), "token_uri": f"http://{tokens.address}/t"}
        self.sluice("backup", "list", self.url(), environment={"GOOGLE_APPLICATION_CREDENTIALS": self.file("a.json", json.dumps(account))})
        header, claims, signature = tokens.requests[-1]["assertion"].split(".")
        write(self.root + "/signature", base64.urlsafe_b64decode(signature + "=="))
        subprocess.run(["openssl", "dgst", "-sha256", "-prverify", key, "-signature", self.root + "/signature"], input=f"{header}.{claims}".encode(), check=True)
        claims = json.loads(base64.urlsafe_b64decode(claims + "=="))
        self.assertEqual((claims["iss"], claims["aud"], claims["exp"] - claims["iat"]), ("a@b", account["token_uri"], 3600))

        login = {"type": "authorized_user", "refresh_token": "r", "token_uri": account["token_uri"]}
        self.sluice("backup", "list", self.url(), environment={"GOOGLE_APPLICATION_CREDENTIALS": self.file("u.json", json.dumps(login))})
        self.assertEqual(tokens.requests[-1]["refresh_token"], "r")


class Azure(EveryCloud, CloudCase):
    server_class = Azurite

    def test_wrong_key_and_shared_access_signature(self):
        wrong = {"AZURE_STORAGE_KEY": base64.b64encode(b"wrong").decode()}
        self.assertIn("check the account's name, AZURE_STORAGE_KEY", self.sluice("backup", "list", self.url(), environment=wrong, code=1)[1])
        del os.environ["AZURE_STORAGE_KEY"]
        os.environ["AZURE_STORAGE_SAS_TOKEN"] = "?" + self.server.signature()
        content = self.write_history(self.backed_up(), 2)[-1][1]
        self.assertEqual(self.restored(), content)
        os.environ["AZURE_STORAGE_SAS_TOKEN"] = self.server.signature("r")
        error = self.sluice("backup", "list", self.url(), code=1)[1]
        self.assertIn("AZURE_STORAGE_SAS_TOKEN must be valid", error)
        self.assertNotIn("sig=", error)

    def test_identities(self):
        self.server.kill()
        self.server.use_oauth()
        self.server.start()
        claims = {"aud": "https://storage.azure.com", "iss": "https://sts.windows.net/tenant/", "iat": 1, "nbf": 1, "exp": int(time.time()) + 3600}
        tokens = self.token_server(".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in ({"alg": "none"}, claims)) + ".")
        del os.environ["AZURE_STORAGE_KEY"]
        os.environ.update(AZURE_POD_IDENTITY_AUTHORITY_HOST=f"http://{tokens.address}", AZURE_CLIENT_ID="client")
        content = self.write_history(self.backed_up(), 2)[-1][1]
        self.assertEqual((tokens.requests[0]["Metadata"], tokens.requests[0]["client_id"]), ("true", "client"))
        os.environ.update(AZURE_AUTHORITY_HOST=f"http://{tokens.address}/", AZURE_TENANT_ID="tenant", AZURE_FEDERATED_TOKEN_FILE=self.file("token", "proof\n"))
        self.assertEqual(self.restored(), content)
        self.assertEqual((tokens.requests[-1]["path"], tokens.requests[-1]["client_assertion"]), ("/tenant/oauth2/v2.0/token", "proof"))
        tokens.token = "invalid"
        self.assertIn("Storage Blob Data Contributor", self.sluice("backup", "list", self.url(), environment={"AZURE_CLIENT_SECRET": "secret"}, code=1)[1])
        self.assertEqual(tokens.requests[-1]["client_secret"], "secret")
