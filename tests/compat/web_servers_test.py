"""Real application servers behind the proxy, with an application that ignores request bodies and sends bodies where HTTP has none.

nginx with its default settings is the control: it must pass the same checks, or they ask for too much.
"""

import contextlib
import glob
import http.client
import os
import shutil
import subprocess

from cases import as_root, wait_until
from nodes import DIE_WITH_PARENT, free_port
from proxy_test import ProxyCase, accepts_connections, add_proxy

APPS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "apps")
FORGED_LENGTH = 44
SMUGGLED = b"GET /account/smuggled HTTP/1.1\r\nHost: a\r\n\r\n"
ATTACKS = (("HEAD", f"/200/{FORGED_LENGTH}", None), ("GET", f"/204/{FORGED_LENGTH}", None), ("GET", f"/304/{FORGED_LENGTH}", None),
           ("GET", "/200/0", None), ("GET", "/account/unread", SMUGGLED), ("POST", "/account/unread", SMUGGLED * 20_000))
NGINX = """daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path proxy; uwsgi_temp_path proxy; scgi_temp_path proxy;
  server { listen 127.0.0.1:%d; location / { proxy_pass http://127.0.0.1:%d; } } }
"""


class Servers(ProxyCase):
    def spawn(self, port, *command):
        process = subprocess.Popen([*DIE_WITH_PARENT, *command], cwd=self.root, env={**os.environ, "PORT": str(port), "HOME": self.root},
                                   stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        wait_until(lambda: accepts_connections("127.0.0.1", port), 60, command[0] + " listens")

    @staticmethod
    def fetch(port, method, path, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read()

    def check(self, command):
        with as_root():
            for path in glob.glob(APPS + "/careless.*"):
                shutil.copy(path, self.root)
        port, control = free_port(), free_port()
        self.spawn(port, *command.format(port=port).split())
        self.spawn(control, "/usr/sbin/nginx", "-p", self.root, "-e", "stderr", "-c", self.file("nginx.conf", NGINX % (control, port)))
        primary = self.node("primary", start=False)
        replica = self.node("replica", primary, ["--proxy-always-forward", "*"], start=False)
        for node in (primary, replica):
            add_proxy(node, port)
            node.start()
            node.wait_ready()
        for name, front in (("nginx", control), ("primary", primary.proxy_port), ("replica", replica.proxy_port)):
            for number, (method, path, body) in enumerate(ATTACKS * 20):
                with contextlib.suppress(OSError, http.client.HTTPException):  # only the next client matters
                    self.fetch(front, method, path, body)
                self.assertEqual(self.fetch(front, "GET", f"/account/{number}"), (200, b"%d" % number), (name, method, path))

    def test_gunicorn(self):
        self.check("gunicorn --threads 4 --bind 127.0.0.1:{port} careless:wsgi")

    def test_uvicorn(self):
        self.check("uvicorn --lifespan off --port {port} careless:asgi")

    def test_node(self):
        self.check("node careless.js")

    def test_puma(self):
        self.check("puma --bind tcp://127.0.0.1:{port} careless.ru")
