"""Real Consul agents and a real Kubernetes API server on loopback. tests/support/install_servers installs them."""

import contextlib
import json
import os
import pathlib
import shutil
import ssl
import subprocess
import urllib.request

from nodes import DIE_WITH_PARENT, TestFailure, free_port, wait_until
from object_stores import program
from users import as_root


class Server:
    """Subclasses provide command() and is_ready()."""

    headers = {}
    context = None

    def __init__(self, root, name, scheme="http", host="127.0.0.1"):
        self.directory = os.path.join(root, name)
        self.host = host
        self.port = free_port()
        self.url = f"{scheme}://{host}:{self.port}"
        self.process = None

    def request(self, method, path, body=None):
        """Returns the response's body, or None after an error."""
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(),
                                         {"Content-Type": "application/json", **self.headers}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=10, context=self.context) as response:
                return response.read()
        except OSError:
            return None

    @as_root()
    def start(self):
        os.makedirs(self.directory, exist_ok=True)
        with open(self.directory + ".log", "ab") as log:
            self.process = subprocess.Popen(DIE_WITH_PARENT + self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                            cwd=self.directory)

        def is_ready():
            if self.process.poll() is not None:
                raise TestFailure(f"the server ended; see {self.directory}.log")
            return self.is_ready()

        wait_until(is_ready, 120, f"{self.directory} is ready", interval=0.1)

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
            self.process.wait(30)


class Consul(Server):
    """A server or, with `server`, a client agent. With `token`, every request needs that token."""

    def __init__(self, root, name="consul", server=None, token=None, host="127.0.0.1"):
        super().__init__(root, name, host=host)
        self.gossip_port = free_port()
        self.options = ["-node", name, "-server-port", str(free_port())]
        self.options += ["-retry-join", f"127.0.0.1:{server.gossip_port}"] if server else ["-server", "-bootstrap-expect", "1"]
        if token:
            self.headers = {"X-Consul-Token": token}
            self.options += ["-hcl", f'primary_datacenter="dc1" acl{{enabled=true default_policy="deny" tokens{{master="{token}"}}}}']

    def command(self):
        return [program("consul", "consul"), "agent", "-bind", "127.0.0.1", "-client", self.host, "-data-dir", "data",
                "-http-port", str(self.port), "-serf-lan-port", str(self.gossip_port), "-serf-wan-port", "-1", "-dns-port", "-1",
                "-hcl", "disable_update_check=true", "-hcl", "performance{raft_multiplier=1}", *self.options]

    def is_ready(self):
        return self.request("PUT", "/v1/kv/ready", "x")


class KubernetesApi(Server):
    token = "admintoken"
    headers = {"Authorization": "Bearer " + token}
    context = ssl._create_unverified_context()  # pylint: disable=protected-access

    def __init__(self, root, etcd, host="127.0.0.1"):
        super().__init__(root, "kubernetes", "https", host)
        self.etcd = etcd
        self.ca_file = self.directory + "/certs/apiserver.crt"

    def command(self):
        subprocess.run(["openssl", "genrsa", "-out", self.directory + "/sa.key", "2048"], check=True, capture_output=True, timeout=60)
        with open(self.directory + "/tokens.csv", "w", encoding="ascii") as tokens:
            tokens.write(f"{self.token},admin,1,system:masters\n")
        return [program("kubernetes-server", "kube-apiserver"), "--etcd-servers", self.etcd.url, "--cert-dir", "certs",
                "--bind-address", self.host, "--secure-port", str(self.port), "--advertise-address", "10.99.0.1",
                "--endpoint-reconciler-type", "none", "--token-auth-file", "tokens.csv", "--service-account-key-file", "sa.key",
                "--service-account-signing-key-file", "sa.key", "--service-account-issuer", "https://kubernetes.default.svc",
                "--service-cluster-ip-range", "10.96.0.0/24"]

    def is_ready(self):
        return self.request("GET", "/readyz") and self.request("GET", "/api/v1/namespaces/default")

    @contextlib.contextmanager
    def as_in_a_pod(self):
        """Lets child processes find the server as they do in a pod. The caller must have its own mount namespace."""
        subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "tmpfs", "/run/secrets"], check=True, timeout=30)
        try:
            account = pathlib.Path("/run/secrets/kubernetes.io/serviceaccount")
            account.mkdir(parents=True)
            shutil.copy(self.ca_file, account / "ca.crt")
            (account / "token").write_text(self.token, encoding="ascii")
            (account / "namespace").write_text("default", encoding="ascii")
            os.environ.update(KUBERNETES_SERVICE_HOST=self.host, KUBERNETES_SERVICE_PORT=str(self.port))
            yield
        finally:
            subprocess.run(["umount", "-l", "/run/secrets"], check=True, timeout=30)
