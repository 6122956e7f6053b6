"""API requests that last while the node changes its role."""

import http.client

from cases import ClusterCase, as_root, wait_until


class Handoff(ClusterCase):
    @as_root()
    def test_import_that_spans_a_handoff_is_refused(self):
        old, new = self.elected_pair(["--replica-writes", "forward"])
        with open(self.database_file("source.db"), "rb") as source:
            content = source.read()
        process = old.status()["process"]
        upload = http.client.HTTPConnection(old.host, old.port, timeout=60)
        self.addCleanup(upload.close)
        upload.request("POST", "/v1/databases/app.db/import", headers={"Content-Length": len(content), "Expect": "100-continue"})
        self.assertIn(b" 100 ", upload.sock.recv(4096))
        upload.send(content[:-1])
        new.promote()
        wait_until(lambda: old.status()["role"] == "replica", 30, "the former primary is a replica")
        upload.send(content[-1:])
        with upload.getresponse() as response:
            self.assertEqual((response.status, b"changed its role" in response.read()), (503, True))
        self.assertEqual((old.status()["process"], new.status()["databases"]), (process, []))
