"""Real S3 servers, emulators of other stores, and Litestream, as tests/support/install_servers installs them."""

import asyncio
import base64
import collections
import contextlib
import hmac
import os
import re
import subprocess
import threading
import unittest
import urllib.parse

from nodes import DIE_WITH_PARENT, TestFailure, free_port, wait_until
from users import as_root

PREFIX = "/opt/sluice-tests"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret"}
BUCKET = "backups"


def program(package, name):
    """Returns the program's path. Skips the test if it is not installed; deploy/setup decides whether it may be missing."""
    path = f"{PREFIX}/{package}/bin/{name}"
    if not os.path.exists(path):
        raise unittest.SkipTest(f"{path} is missing; run deploy/setup --tests with micromamba installed")
    return path


def use_credentials():
    """Gives the credentials to every process that is started afterwards, and removes other AWS settings."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(CREDENTIALS)


class S3Server:
    """An S3 server with the bucket BUCKET. Subclasses provide command()."""

    def __init__(self, root, host="127.0.0.1"):
        self.directory = os.path.join(root, type(self).__name__.lower())
        self.host = host
        self.port = free_port()
        self.process = None
        self.environment = {}
        self.scheme = "http"

    def command(self):
        raise NotImplementedError

    @property
    def endpoint(self):
        return f"{self.scheme}://{self.host}:{self.port}"

    def url(self, path, port=None):
        """The backup URL of `path` in the bucket. `port` is that of a proxy."""
        return f"s3://{BUCKET}/{path}?endpoint={self.scheme}://{self.host}:{port or self.port}"

    def request(self, method, path, *options):
        """Returns the body, or None after an error."""
        done = subprocess.run(["curl", "-fsk", "--max-time", "20", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "testkey:testsecret",
                               "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-X", method, *options,
                               f"{self.endpoint}/{BUCKET}{path}"], capture_output=True, check=False)
        return done.stdout if done.returncode == 0 else None

    @as_root()
    def start(self):
        command = self.command()
        os.makedirs(self.directory, exist_ok=True)
        with open(self.directory + ".log", "ab") as log:
            self.process = subprocess.Popen(DIE_WITH_PARENT + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                            env={**os.environ, **CREDENTIALS, **self.environment}, cwd=self.directory)

        def stores_objects():
            if self.process.poll() is not None:
                raise TestFailure(f"{command[0]} ended; see {self.directory}.log")
            self.request("PUT", "")
            return self.request("PUT", "/ready", "--data", "x") is not None

        wait_until(stores_objects, 120, "the S3 server stores an object", interval=0.1)

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait(30)


class Minio(S3Server):
    def command(self):
        self.environment.update(MINIO_ROOT_USER="testkey", MINIO_ROOT_PASSWORD="testsecret", MINIO_UPDATE="off", MINIO_BROWSER="off")
        return [program("minio-server", "minio"), "server", f"{self.directory}/data", "--address", f"{self.host}:{self.port}",
                "--certs-dir", f"{self.directory}/certs"]


class SeaweedFs(S3Server):
    def command(self):
        ports = [f"-{part}.port{kind}={free_port()}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
        return [program("seaweedfs", "weed"), "server", f"-dir={self.directory}", f"-ip={self.host}", f"-ip.bind={self.host}",
                "-s3", f"-s3.port={self.port}", f"-s3.port.grpc={free_port()}", "-s3.port.iceberg=0", *ports,
                "-master.volumeSizeLimitMB=64", "-volume.max=30", f"-filer.localSocket={self.directory}/f.sock",
                f"-s3.localSocket={self.directory}/s.sock"]


class Rclone(S3Server):
    """Serves a local directory as S3, as it would serve SFTP."""

    def command(self):
        os.makedirs(f"{self.directory}/{BUCKET}", exist_ok=True)
        return [program("rclone", "rclone"), "serve", "s3", "--auth-key", "testkey,testsecret", "--addr", f"{self.host}:{self.port}", self.directory]

    def url(self, path, port=None):
        return super().url(path, port) + "&conditional-writes=false"


class Garage(S3Server):
    """One node of Garage, which demands a certain form of access keys."""

    credentials = {"AWS_ACCESS_KEY_ID": "GK" + "1" * 24, "AWS_SECRET_ACCESS_KEY": "2" * 64}

    def command(self):
        os.makedirs(self.directory, exist_ok=True)
        with open(f"{self.directory}/garage.toml", "w", encoding="ascii") as config:
            config.write(f'metadata_dir = "meta"\ndata_dir = "data"\nreplication_factor = 1\nrpc_secret = "{"3" * 64}"\n'
                         f'rpc_bind_addr = "{self.host}:{free_port()}"\n'
                         f'[s3_api]\ns3_region = "garage"\napi_bind_addr = "{self.host}:{self.port}"\n')
        return [program("garage", "garage"), "-c", "garage.toml", "server"]

    def url(self, path, port=None):
        return super().url(path, port) + "&region=garage&conditional-writes=false"

    def run(self, *arguments):
        done = subprocess.run([program("garage", "garage"), "-c", "garage.toml", *arguments], cwd=self.directory, capture_output=True, text=True, check=False)
        return done.stdout.strip() if done.returncode == 0 else None

    def request(self, method, path, *options):
        """Only creates the bucket and its key. Returns None until they exist."""
        if not path and (node := self.run("node", "id", "--quiet")):
            key, secret = self.credentials.values()
            for arguments in (["layout", "assign", "-z", "one", "-c", "1G", node.split("@")[0]], ["layout", "apply", "--version", "1"],
                              ["bucket", "create", BUCKET], ["key", "import", "--yes", key, secret]):
                self.run(*arguments)
        return self.run("bucket", "allow", "--read", "--write", BUCKET, "--key", self.credentials["AWS_ACCESS_KEY_ID"])


class FakeGcs(S3Server):
    """Emulates Google Cloud Storage. It checks no credentials."""

    @property
    def credentials(self):
        return {"STORAGE_EMULATOR_HOST": self.endpoint}

    def command(self):
        # Its other back end does not keep generations, and so cannot hold a lease.
        return [program("fake-gcs-server", "fake-gcs-server"), "-scheme", "http", "-host", self.host, "-port", str(self.port),
                "-backend", "memory", "-public-host", f"{self.host}:{self.port}", "-log-level", "warn"]

    def url(self, path, port=None):
        return super().url(path, port).replace("s3://", "gs://")

    def litestream_replica(self, path):
        return f"{{type: gs, bucket: {BUCKET}, path: {path}}}"

    def request(self, method, path, *options):
        """Only creates the bucket and objects."""
        target = f"/upload/storage/v1/b/{BUCKET}/o?uploadType=media&name={path[1:]}" if path else "/storage/v1/b"
        done = subprocess.run(["curl", "-fs", "--max-time", "20", *(options or ["--json", f'{{"name": "{BUCKET}"}}']), self.endpoint + target],
                              capture_output=True, check=False)
        return done.stdout if done.returncode == 0 else None


class Azurite(S3Server):
    """Microsoft's emulator of Azure Blob Storage. It checks signatures."""

    ACCOUNT = "account"
    KEY = base64.b64encode(b"testsecret").decode()
    credentials = {"AZURE_STORAGE_KEY": KEY}
    oauth = ()

    def command(self):
        self.environment["AZURITE_ACCOUNTS"] = f"{self.ACCOUNT}:{self.KEY}"
        return [program("azurite", "azurite-blob"), "--blobHost", self.host, "--blobPort", str(self.port), "--inMemoryPersistence",
                "--silent", "--disableTelemetry", "--skipApiVersionCheck", *self.oauth]

    @as_root()
    def use_oauth(self):
        """Makes the next start accept tokens, which needs TLS."""
        key, certificate = self.directory + "/key.pem", self.directory + "/certificate.pem"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=azurite", "-addext",
                        f"subjectAltName=IP:{self.host}", "-keyout", key, "-out", certificate], check=True, capture_output=True)
        self.scheme, self.oauth = "https", ("--oauth", "basic", "--key", key, "--cert", certificate)

    def url(self, path, port=None):
        return super().url(path, port).replace("s3://", f"abs://{self.ACCOUNT}@") + (f"&ca-file={self.oauth[-1]}" if self.oauth else "")

    def litestream_replica(self, path):
        return f"{{type: abs, account-name: {self.ACCOUNT}, account-key: '{self.KEY}', endpoint: '{self.endpoint}/{self.ACCOUNT}', bucket: {BUCKET}, path: {path}}}"

    def signature(self, permissions="rwdlc"):
        """A shared access signature for the account."""
        fields = {"sp": permissions, "ss": "b", "srt": "sco", "st": "", "se": "2999-01-01T00:00:00Z", "sip": "", "spr": "", "sv": "2019-12-12"}
        digest = hmac.digest(b"testsecret", "\n".join([self.ACCOUNT, *fields.values(), ""]).encode(), "sha256")
        return urllib.parse.urlencode({**{name: value for name, value in fields.items() if value}, "sig": base64.b64encode(digest)})

    def request(self, method, path, *options):
        """Only creates the container and blobs."""
        url = f"{self.endpoint}/{self.ACCOUNT}/{BUCKET}{path}?{'' if path else 'restype=container&'}{self.signature()}"
        done = subprocess.run(["curl", "-fsk", "--max-time", "20", "-X", method, "-H", "x-ms-blob-type: BlockBlob", "-H", "Content-Type: text/plain",
                               *options, url], capture_output=True, check=False)
        return done.stdout if done.returncode == 0 else None


class DistantStore:
    """A proxy that delays each request by `delay` seconds, and counts them by their price class in `counts`. Of those,
    the ones in `lease_counts` concern the lease, and `large_reads` ask for at least 1 MiB of a pack. `received` counts the bytes from the store."""

    def __init__(self, target_port, delay=0.025):
        self.target_port, self.port, self.delay = target_port, free_port(), delay
        self.reset()
        threading.Thread(target=asyncio.run, args=[self.serve()], daemon=True).start()

    def reset(self):
        self.counts, self.lease_counts = collections.Counter(), collections.Counter()
        self.received = self.large_reads = 0

    async def serve(self):
        await (await asyncio.start_server(self.relay, "127.0.0.1", self.port, backlog=512)).serve_forever()

    async def relay(self, reader, writer):
        upstream = await asyncio.open_connection("127.0.0.1", self.target_port, limit=1 << 20)
        await asyncio.gather(self.pump(reader, upstream[1]), self.pump_responses(upstream[0], writer), return_exceptions=True)

    async def pump_responses(self, reader, writer):
        with contextlib.closing(writer):
            while data := await reader.read(1 << 20):
                self.received += len(data)
                writer.write(data)
                await writer.drain()

    async def pump(self, reader, writer):
        with contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if request := re.match(rb"(GET|PUT|POST|DELETE) (/\S*) HTTP/1.1\r\n", data):
                    method, target = request[1].decode(), request[2]
                    kind = "LIST" if b"list-type" in target else "DELETE" if b"?delete" in target else method.replace("POST", "PUT")
                    self.counts[kind] += 1
                    self.lease_counts[kind] += b"election" in target
                    if b"/packs/" in target and (wanted := re.search(rb"(?i)range: bytes=(\d+)-(\d+)", data)):
                        self.large_reads += int(wanted[2]) - int(wanted[1]) >= 1 << 20
                    await asyncio.sleep(self.delay)
                writer.write(data)
                await writer.drain()
