"""Backups in real S3 servers, and their exchange with the real Litestream."""

import contextlib
import filecmp
import os
import signal
import subprocess
import time

from backup_case import COMPACTING, FAST, NO_COMPACTION, BackupCase, add_rows, dump, execute, now, retention
from cases import BINARY, as_root, connect, settled_position, wait_until
from nodes import DIE_WITH_PARENT
from object_stores import BUCKET, DistantStore, Minio, SeaweedFs, program, use_credentials
from proxy import Proxy

LARGE = "CREATE TABLE big(b); WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < {}) INSERT INTO big SELECT randomblob(1000000) FROM n"


class S3Case(BackupCase):
    server_class = Minio

    def setUp(self):
        super().setUp()
        use_credentials()
        self.server = self.server_class(self.root)
        self.addCleanup(self.server.kill)
        self.port = None
        self.options = ""
        self.prepare_server()
        self.server.start()

    def prepare_server(self):
        pass

    def url(self, name=""):
        return self.server.url(f"prod/{name}", self.port) + self.options

    def proxy(self):
        proxy = Proxy(self.server.port)
        self.addCleanup(proxy.close)
        self.port = proxy.port
        return proxy


class LitestreamCase(S3Case):
    package = "litestream"

    @as_root()
    def litestream_restore(self, url, *options):
        path = self.output()
        done = subprocess.run([program(self.package, "litestream"), "restore", "-o", path, *options, url],
                              capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return path

    def expect_same_as_litestream(self, url, content, moment=None):
        ours = self.output()
        self.sluice("restore", "-o", ours, *(["--timestamp", moment] if moment else []), url)
        theirs = self.litestream_restore(url, *(["-timestamp", moment] if moment else []))
        with as_root():
            self.assertTrue(filecmp.cmp(ours, theirs, shallow=False), moment)
        self.assertEqual(dump(ours), content)

    def test_litestream_restores_our_backup(self):
        urls = [self.url("app.db"), f"file://{self.directory}/app.db"]
        # Compaction intervals start at multiples of their length, so one of 30 s can end at any moment and merge the history.
        no_compaction = ["--set", "backup.compaction-intervals=36500d,36500d,36500d"]
        node = self.backed_up(extra=[*FAST, "--backup", f"file://{self.directory}", *no_compaction])
        execute(node.path("app.db"), LARGE.format(9))  # more than one part
        history = self.write_history(node, pause=0.35)
        time.sleep(0.7)  # Litestream refuses a time after the last upload, which SeaweedFS rounds down to a second
        for _ in range(2):  # compaction then leaves lone uploads between merged ones
            for version in range(30):  # write_history() can take longer than a compaction interval for each upload
                with contextlib.closing(connect(node.path("app.db"))) as db:
                    db.execute(f"PRAGMA user_version={version + 1}")
                time.sleep(0.03)
            self.write_history(node, 2, pause=0.35)

        def check(states):
            latest = dump(node.path("app.db"))
            node.stop()  # Litestream does not plan again if retention removes an object
            for url in urls:
                self.expect_same_as_litestream(url, latest)
                for moment, content in states:
                    self.expect_same_as_litestream(url, content, moment)

        check(history[1:])
        node.extra[-len(no_compaction):] = COMPACTING[2:]
        node.start()
        self.sync(node)  # stores the history, which the new settings thin out
        self.wait_compacted()
        self.assertRegex("".join(point["granularity"][0] for point in self.ranges("app.db", "--points")), "ce+c")
        check(history[1:])
        node.extra += retention("2s")
        node.start()
        self.sluice("backup", "point", "remove", "--expired", "--yes", "--url", node.url)
        wait_until(lambda: self.ranges()[0]["from"] > history[-1][0], 30, "the first snapshot expires", interval=0.1)
        execute(node.path("app.db"), "PRAGMA journal_mode=delete; DROP TABLE big; PRAGMA page_size=1024; VACUUM")
        check([])

    def test_we_restore_and_continue_the_backup_of_litestream(self):
        source = os.path.join(self.root, "app.db")
        add_rows(source)
        config = self.file("litestream.yml", f"""
levels: [{{interval: 2s}}]
dbs:
  - path: {source}
    monitor-interval: 100ms
    replica: {{type: s3, bucket: {BUCKET}, path: prod/app.db, endpoint: "{self.server.endpoint}", region: us-east-1, sync-interval: 100ms}}
""")
        litestream = subprocess.Popen([*DIE_WITH_PARENT, program(self.package, "litestream"), "replicate", "-config", config],
                                      stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(litestream.kill)
        wait_until(lambda: b".ltx" in (self.server.request("GET", "?list-type=2") or b""), 60, "Litestream uploads", interval=0.1)
        history = []
        with contextlib.closing(connect(source)) as db:
            for _ in range(3):
                db.execute("INSERT INTO t VALUES(NULL, randomblob(20000))")
                rows = [line for line in db.iterdump() if "_litestream" not in line]
                wait_until(lambda: [line for line in self.restored() if "_litestream" not in line] == rows, 60, "Litestream uploads", interval=0.1)
                history.append((now(), rows))
        wait_until(lambda: b"/0001/" in self.server.request("GET", "?list-type=2"), 60, "Litestream compacts", interval=0.1)
        litestream.terminate()
        litestream.wait(60)
        for moment, rows in history:
            self.assertEqual([line for line in self.restored("app.db", "--timestamp", moment) if "_litestream" not in line], rows)
        self.expect_same_as_litestream(self.url("app.db"), self.restored())

        node = self.backed_up()
        node.wait_ready()
        content = add_rows(node.path("app.db"))
        self.sync(node)
        self.expect_same_as_litestream(self.url("app.db"), content)
        with as_root():
            self.assertEqual([line for line in dump(node.path(f".history/{history[0][0]}/app.db")) if "_litestream" not in line], history[0][1])


class OldLitestream(LitestreamCase):
    pass


class NewestLitestream(LitestreamCase):
    package = "litestream-newest"


class Seaweed(LitestreamCase):
    server_class = SeaweedFs


class Store(S3Case):
    def test_list_makes_no_request_for_an_idle_database(self):
        node = self.backed_up(extra=[*FAST, *NO_COMPACTION])
        names = [f"{number}.db" for number in range(10, 40)]
        for _ in range(2):
            contents = {name: add_rows(node.path(name), 1) for name in names}
            self.sync(node)
        node.stop()
        counted = DistantStore(self.server.port, delay=0)
        self.port = counted.port
        rows = self.ranges("")
        self.assertLess(counted.counts.total(), 15)
        self.assertEqual([(row["name"], row["granularity"]) for row in rows], [(name, "every upload") for name in names])
        self.assertEqual(self.restored(names[0], "--timestamp", rows[0]["to"]), contents[names[0]])
        self.assertNotEqual(self.restored(names[0], "--timestamp", rows[0]["from"]), contents[names[0]])

    def test_former_versions_go_after_the_retention_and_nothing_returns(self):
        self.server.request("PUT", "?versioning=", "--data", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
        node = self.node("primary", extra=["--backup", self.url(), *FAST, *retention("2s")])
        add_rows(node.path("app.db"))
        node.stop()
        others = "other/gone", "prod/notes.txt", "prod/nested/app.db/0000/gone.ltx"
        for key in "prod/.sluice/gone", *others:
            for method in "PUT", "DELETE":
                self.assertIsNotNone(self.server.request(method, "/" + key, "--data", "secret"))
        self.server.request("PUT", "/prod/nested/.sluice/probe", "--data", "x")
        # More versions of one key than a page of the listing has.
        self.assertIsNotNone(self.server.request("PUT", "/prod/.sluice/busy?[1-1001]=", "--data", "x"))

        def versions(prefix):
            return self.server.request("GET", f"?prefix={prefix.replace('/', '%2F')}&versions=").count(b"<VersionId>")
        self.assertEqual((versions("prod/.sluice/gone"), versions("prod/.sluice/busy")), (2, 1000))
        node.extra[1] += "&remove-former-versions=true"
        node.start()
        content = add_rows(node.path("app.db"))
        wait_until(lambda: (versions("prod/.sluice/gone"), versions("prod/.sluice/busy")) == (0, 1), 30, node.log_tail)
        self.assertEqual([versions(key) for key in others], [2, 2, 2])
        self.sync(node)
        self.assertEqual(self.restored(), content)

    def test_mistakes_are_logged_at_once_with_the_remedy(self):
        node = self.node("primary")
        add_rows(node.path("app.db"))
        node.stop()
        mistakes = [({"AWS_SECRET_ACCESS_KEY": "wrong"}, self.url(), "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
                    ({}, self.url().replace(BUCKET, "typo"), "create the bucket typo"),
                    ({}, self.server.url("prod", 1), "check the address")]
        for environment, url, remedy in mistakes:
            use_credentials()
            os.environ.update(environment)
            node.extra = ["--backup", url, "--set", "backup.stop-timeout=1s"]
            node.start()
            wait_until(lambda: remedy in node.log_tail(5), 10, node.log_tail)
            add_rows(node.path("app.db"))
            node.stop(status=1)
            self.assertIn("may lack the last commits", node.log_tail(5))

    def test_store_that_is_down_does_not_keep_a_stop_from_the_next_one(self):
        node = self.node("primary", extra=["--backup", f"file://{self.directory}", "--backup-interval", "1h"])
        add_rows(node.path("app.db"))
        node.stop()
        node.extra = ["--backup", self.server.url("prod", 1), "--set", "backup.stop-timeout=2s", *node.extra]
        node.start()
        content = add_rows(node.path("app.db"))
        node.stop(status=1)
        self.assertRegex(node.log_tail(5), "s3://.* may lack the last commits.*check the address")
        self.assertNotRegex(node.log_tail(), "file://.* may lack")
        path = self.output()
        self.sluice("restore", "-o", path, f"file://{self.directory}/app.db")
        self.assertEqual(dump(path), content)

    def test_outage_blocks_no_commit_and_outlasts_the_change_log(self):
        proxy = self.proxy()
        node = self.backed_up(extra=[*FAST, "--set", "data.log-segment=64KiB", "--retention-bytes", "64KiB", "--set", "data.retention-monitor-interval=100ms"])
        os.mkdir(node.path("a b"))
        name = "a b/ü+&=%?.db"
        self.write_history(node, 1, name)
        proxy.stall()
        uploaded = int(node.position(name).split("/")[0], 16)

        def log_has_moved_on():
            execute(node.path(name), "REPLACE INTO t VALUES(0, randomblob(100000))")
            return int(node.status()["databases"][0]["log"]["first"], 16) > uploaded + 5

        wait_until(log_has_moved_on, 30, "retention shortens the change log")
        self.assertGreater(self.backup_status(node)["lag_ms"], 0)
        proxy.cut()
        proxy.heal()
        self.wait_stored(node)
        self.assertEqual(self.restored("a b/ü+&=%25%3F.db"), dump(node.path(name)))

    def test_readers_of_the_history_share_one_timeout(self):
        proxy = self.proxy()
        node = self.backed_up()
        (moment, content), = self.write_history(node, 1)
        proxy.stall()
        readers = [subprocess.Popen([*DIE_WITH_PARENT, "cat", node.path(f".history/{moment}/{number}.db")], stderr=subprocess.PIPE) for number in range(20)]
        self.addCleanup(proxy.heal)
        wait_until(lambda: all(reader.poll() == 1 for reader in readers), 100, "all readers fail", interval=0.1)
        for reader in readers:
            self.assertIn(b"Input/output error", reader.communicate()[1])
        proxy.heal()
        wait_until(lambda: os.path.exists(node.path(f".history/{moment}/app.db")), 30, "the history is back", interval=0.1)
        self.assertEqual(dump(node.path(f".history/{moment}/app.db")), content)

    def test_interrupted_restore_resumes(self):
        node = self.node("primary")
        execute(node.path("app.db"), LARGE.format(120))
        node.stop()
        node.extra = ["--backup", self.url()]
        node.start()
        self.sync(node)
        proxy = self.proxy()
        path = self.output()
        progress = os.path.join(self.root, f".{os.path.basename(path)}.restoring.progress")
        with as_root():
            first = subprocess.Popen([*DIE_WITH_PARENT, BINARY, "restore", "--parallelism", "1", "-o", path, self.url("app.db")])
        self.addCleanup(first.kill)
        wait_until(lambda: proxy.forwarded > 50_000_000, 60, "the download is under way", interval=0.001)
        proxy.stall()
        wait_until(lambda: os.path.exists(progress), 60, "the progress is saved")
        first.send_signal(signal.SIGKILL)
        first.wait(30)
        self.assertFalse(os.path.exists(path))
        proxy = self.proxy()
        self.sluice("restore", "-o", path, self.url("app.db"))
        self.assertLess(proxy.forwarded, 100_000_000)
        self.assertTrue(filecmp.cmp(path, node.path("app.db"), shallow=False))
        self.assertEqual([name for name in os.listdir(self.root) if name.startswith(".")], [])

    def test_first_snapshot_in_parts_does_not_replace_another(self):
        proxy = self.proxy()
        slow = self.node("slow")
        execute(slow.path("app.db"), LARGE.format(60))
        slow.stop()
        slow.extra = ["--backup", self.url()]
        self.port = None
        fast = self.backed_up()
        slow.start()
        wait_until(lambda: proxy.forwarded > 1_000_000, 60, "the upload is under way", interval=0.001)
        proxy.stall()
        content = self.write_history(fast, 1)[0][1]
        proxy.heal()
        self.assertIn("another node or cluster", self.sync(slow, code=1))
        self.assertEqual(self.restored(), content)

    def test_bucket_is_also_the_lease_store(self):
        flags = ["--backup", self.url(), *FAST, "--lease", "s3", "--s3-bucket", BUCKET, "--s3-endpoint", self.server.endpoint, "--lease-ttl", "4s"]
        nodes = [self.node(name, extra=[*flags, "--hostname", name], start=False) for name in "ab"]

        def start_all():
            for node in nodes:
                node.start()
            for node in nodes:
                node.wait_ready()
            return sorted(nodes, key=lambda node: node.status()["role"])

        primary, _ = start_all()
        content = self.write_history(primary, 1)[0][1]
        primary.wait_members(2)
        for node in nodes:
            self.wipe(node)
        primary, replica = start_all()
        settled_position(primary, replica, "app.db")
        self.assertEqual(dump(replica.path("app.db")), content)


class Encryption(S3Case):
    @as_root()
    def prepare_server(self):
        certs = os.path.join(self.server.directory, "certs")
        os.makedirs(certs)
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=minio",
                        "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", f"{certs}/private.key", "-out", f"{certs}/public.crt"],
                       check=True, capture_output=True)
        self.server.scheme = "https"
        self.server.environment["MINIO_KMS_SECRET_KEY"] = "backup-key:" + "A" * 43 + "="
        self.trust = f"&ca-file={certs}/public.crt"

    def test_server_side_encryption(self):
        key = self.file("key", "k" * 32)
        options = {"sse=AES256": b"encryption: aes256", "sse-kms-key-id=backup-key": b"encryption: aws:kms", f"sse-customer-key-file={key}": None}
        for number, (option, header) in enumerate(options.items()):
            self.url = lambda name="", prefix=number, more=f"{self.trust}&{option}": self.server.url(f"{prefix}/{name}") + more
            node = self.node(f"node{number}")
            execute(node.path("app.db"), LARGE.format(9))
            node.stop()
            node.extra = ["--backup", self.url()]
            node.start()
            content = self.write_history(node, 2)[-1][1]
            self.assertEqual(self.restored(), content)
            answer = self.server.request("GET", f"/{number}/app.db/0009/{1:016x}-{1:016x}.ltx", "--head")
            self.assertTrue(header in answer.lower() if header else answer is None, answer)
            self.node(f"ephemeral{number}", extra=["--ephemeral", "--backup", self.url(prefix=f"leased{number}")]).wait_primary()
            answer = self.server.request("GET", f"/leased{number}/.sluice/election/lease.json", "--head")
            self.assertTrue(header in answer.lower() if header else answer is None, answer)
