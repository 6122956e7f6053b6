"""One build on systems with an older, the same and a newer C library, none of which has the libraries that Sluice needs."""

import ctypes
import http.server
import json
import shutil
import socketserver
import ssl
import threading
import unittest
from pathlib import Path

from containers import bundle, use_podman
from nodes import wait_until
from object_stores import CREDENTIALS, Minio
from shell import BUILD, SCRATCH, attempt, run
from systemd_machine import SystemdMachine

CLONE_NEWNET = 0x40000000
AUTHORITIES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/pki/tls/certs/ca-bundle.crt",
               "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem")
# It commits on one connection, and ends at its first error.
APPLICATION = """
install -d -o www-data -g www-data /var/lib/notes; mkdir -p /var/backups/notes
runuser -u www-data sqlite3 /var/lib/notes/app.db 'PRAGMA journal_mode=WAL; CREATE TABLE ticks(x); CREATE TABLE notes AS SELECT 42'
cat >/usr/local/bin/notes <<'END'
#!/bin/sh
while sleep 0.1; do echo 'INSERT INTO ticks VALUES(1);' || exit; done | sqlite3 -bail -cmd '.timeout 10000' app.db
END
chmod 755 /usr/local/bin/notes
printf '[Service]\\nUser=www-data\\nWorkingDirectory=/var/lib/notes\\nExecStart=/usr/local/bin/notes\\n' >/etc/systemd/system/notes.service
systemctl start notes
"""


def setUpModule():
    use_podman()


class NameServer(socketserver.BaseRequestHandler):
    """Gives every name the address 127.0.0.1."""

    def handle(self):
        query, connection = self.request
        question = query[12:query.index(0, 12) + 5]
        answer = bytes.fromhex("c00c 0001 0001 00000000 0004 7f000001") if question[-4:-2] == b"\0\1" else b""
        connection.sendto(query[:2] + bytes.fromhex(f"8180 0001 000{int(bool(answer))} 0000 0000") + question + answer, self.client_address)


class Store(http.server.BaseHTTPRequestHandler):
    """Refuses every request, in words that a client can show only after a TLS handshake."""

    def do_GET(self):
        body = b"<Error><Code>AccessDenied</Code><Message>reached the store</Message></Error>"
        self.wfile.write(b"HTTP/1.0 403 Forbidden\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


class DistributionCase(unittest.TestCase):
    system = None

    def setUp(self):
        self.machine = SystemdMachine(self.system)
        self.addCleanup(self.machine.close)
        self.machine.boot()
        self.root = Path(f"/proc/{self.machine.init}/root")
        self.sh = self.machine.run
        # The test's servers listen in the machine's network.
        with open(f"/proc/{self.machine.init}/ns/net", "rb") as network:
            self.assertEqual(ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET), 0)
        for extension in "rpm", "tar.gz":
            shutil.copy(bundle(extension), self.root / "root")

    def refused(self, script):
        status, output = attempt(script, prefix=self.machine.prefix)
        self.assertNotEqual(status, 0, output)
        return output

    def query(self, sql):
        return self.sh(f"runuser -u www-data -- sqlite3 -cmd '.timeout 10000' /var/lib/notes/app.db '{sql}'")

    def wait_for_commits(self):
        before = int(self.query("SELECT count(*) FROM ticks"))
        wait_until(lambda: int(self.query("SELECT count(*) FROM ticks")) > before + 2, 30, lambda: self.sh("journalctl --no-pager --lines 40"))

    def worker(self):
        def ask():
            status, output = attempt("sluice status --json", prefix=self.machine.prefix)
            return status == 0 and json.loads(output)["process"]
        return wait_until(ask, 30, "the node answers")

    def protect(self):
        self.sh(APPLICATION)
        self.assertIn("its backup is verified", self.sh("sluice protect /var/lib/notes --service notes --backup file:///var/backups/notes"))
        self.assertIn("ExecStopPost=/usr/bin/sluice ", self.sh("systemctl cat sluice@notes"))

    def check_status_and_undo(self):
        self.assertIn("1 database", self.sh("sluice status"))
        self.sh("sluice backup point add before")
        self.query("DELETE FROM notes")
        self.sh("sluice undo before")
        self.assertEqual(self.query("SELECT * FROM notes"), "42")
        self.wait_for_commits()

    def check_upgrade(self, install):
        """The application keeps its connection, even if the old program must start a worker after its libraries were replaced."""
        application = self.sh("systemctl show --property MainPID notes")
        self.assertIn("still runs the previous version", self.sh(install))
        self.wait_for_commits()
        self.sh(f"kill -KILL {self.worker()}")
        self.wait_for_commits()
        self.assertEqual(self.sh(f"readlink /proc/{self.worker()}/exe"), "/usr/bin/sluice (deleted)")
        self.sh("sluice upgrade")
        self.assertEqual(self.sh(f"readlink /proc/{self.worker()}/exe"), "/usr/bin/sluice")
        libraries = self.sh(f"grep -o '/.*[.]so.*' /proc/{self.worker()}/maps").splitlines()
        self.assertEqual([path for path in libraries if not path.startswith("/opt/sluice/lib/") or "deleted" in path], [])
        self.wait_for_commits()
        self.assertEqual(self.sh("systemctl show --property MainPID notes"), application)

    def check_users(self):
        """The package has the first module, and only the system has the second."""
        self.sh("""sed -i -E 's/^(passwd|group):.*/\\1: files systemd extrausers/' /etc/nsswitch.conf
                   echo from-extrausers:x:4000:4000::/:/bin/sh >/var/lib/extrausers/passwd
                   echo from-extrausers:x:4001: >/var/lib/extrausers/group
                   systemd-run --property DynamicUser=yes --property User=from-systemd --service-type exec sleep infinity""")
        for module in "systemd", "extrausers":
            self.sh(f"""mkdir /srv/{module}; sluice mount --data /var/lib/sluice/{module} --listen 127.0.0.1:20300 \
                          --owner from-{module}:from-{module} /srv/{module} -- sh -c 'test $(stat --format %U:%G /srv/{module}) = from-{module}:from-{module}'""")

    def serve(self, kind, address, handler):
        server = kind(address, handler)
        self.addCleanup(server.server_close)
        return server

    def check_host_names_and_tls(self):
        self.sh("""sluice cluster cert certs store.test own-name; hostname own-name; rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf
                   test -e /usr/lib/ssl/openssl.cnf; rm -f /etc/ssl/certs/*""")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.root / "root/certs/node.pem", self.root / "root/certs/node.key")
        store = self.serve(socketserver.TCPServer, ("", 443), Store)
        store.socket = context.wrap_socket(store.socket, server_side=True)
        for server in store, self.serve(socketserver.UDPServer, ("127.0.0.1", 53), NameServer):
            threading.Thread(target=server.serve_forever, daemon=True).start()
            self.addCleanup(server.shutdown)

        def ask(variables="", host="store.test"):
            return self.refused(f"AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b {variables} sluice backup list 's3://bucket/a?endpoint=https://{host}'")

        self.assertIn("certificate", ask())
        self.assertIn("reached the store", ask("SSL_CERT_FILE=certs/ca.pem"))
        for path in AUTHORITIES:
            self.sh(f"rm -f {' '.join(AUTHORITIES)}; install -D certs/ca.pem {path}")
            self.assertIn("reached the store", ask(), path)
        self.sh("sluice cluster cert other other")
        self.assertIn("certificate", ask("SSL_CERT_FILE=other/ca.pem"))

        self.sh("sed -i 's/^hosts:.*/hosts: files myhostname/' /etc/nsswitch.conf")
        self.assertIn("reached the store", ask(host="own-name"))
        # This provider is a module of the system's OpenSSL, if it has one.
        self.sh("""printf '%s\\n' openssl_conf=init [init] providers=list [list] default=on legacy=old [on] activate=1 [old] activate=1 \
                     >/usr/lib/ssl/openssl.cnf""")
        self.assertIn("reached the store", ask(host="own-name"))
        self.sh(": >/usr/lib/ssl/openssl.cnf")

    def check_removal(self, remove):
        self.assertIn("sluice unprotect", self.refused(remove))
        self.sh(f"sluice unprotect notes; {remove}")
        self.assertEqual(self.sh("find /opt /usr -xdev -name 'sluice*' ! -name sluice-tests"), "")
        self.assertEqual(self.query("SELECT * FROM notes"), "42")
        self.wait_for_commits()


class Debian12(DistributionCase):
    system = "12"

    def test_package(self):
        self.sh("apt-get install -y ./sluice_*.deb")
        self.check_users()
        self.check_host_names_and_tls()
        self.protect()
        self.check_status_and_undo()
        self.check_upgrade("dpkg --install sluice_*.deb")
        self.check_removal("apt-get purge -y sluice")


class Debian13(Debian12):
    system = "13"


class Archive(DistributionCase):
    system = "11"

    def test_installer(self):
        self.assertIn("2.31", self.sh("getconf GNU_LIBC_VERSION"))
        install = "tar -xf sluice-*.tar.gz && sluice/install"
        self.sh(f"umask 077; {install}; runuser -u www-data sluice --version")
        self.check_users()
        self.check_host_names_and_tls()
        self.protect()
        self.check_status_and_undo()
        self.check_upgrade(install)
        self.check_volumes()
        self.check_removal("/opt/sluice/install --uninstall")

    def check_volumes(self):
        """Makes the requests of a container engine."""
        store = Minio(str(SCRATCH))
        self.addCleanup(store.kill)
        store.start()
        variables = " ".join(f"{name}={value}" for name, value in CREDENTIALS.items())
        self.sh(f"{variables} sluice volumes install --backup '{store.url('volumes')}'")

        def call(method):
            answer = json.loads(run(f"""curl -sS --unix-socket {self.root}/run/docker/plugins/sluice.sock http://plugin/VolumeDriver.{method} \
                                          --data '{{"Name": "data", "ID": "container"}}'"""))
            self.assertFalse(answer.get("Err"))
            return answer

        call("Create")
        for sql in "CREATE TABLE t AS SELECT 7; SELECT * FROM t", "SELECT * FROM t":
            path = call("Mount")["Mountpoint"]
            self.assertEqual(self.sh(f"grep -q fuse.sluice <(findmnt --target {path}); sqlite3 {path}/app.db '{sql}'"), "7")
            call("Unmount")
        wait_until(lambda: "sluice-volumes" not in self.sh("cat /proc/mounts"), 90, "the volume stops")


class Rpm(DistributionCase):
    system = "12"

    def test_package(self):
        # Debian's database of RPM packages is empty, so it lacks the shell for the package's scripts.
        self.assertEqual({line for line in self.sh("rpm --query --requires --package sluice-*.rpm").splitlines() if "rpmlib" not in line}, {"/bin/sh"})
        self.sh("rpm --upgrade --replacepkgs --nodeps sluice-*.rpm; rpm --verify --nodeps sluice")
        self.assertIn("package manager", self.refused("tar -xf sluice-*.tar.gz; sluice/install"))
        self.protect()
        self.check_status_and_undo()
        self.check_upgrade("rpm --upgrade --replacepkgs --nodeps sluice-*.rpm")
        self.check_removal("rpm --erase sluice")


class SystemLibraries(DistributionCase):
    def test_package_that_depends_on_the_libraries_of_the_system(self):
        run(f"""cpack --config {BUILD}/CPackConfig.cmake -G DEB -D CPACK_SLUICE_BUNDLE_LIBRARIES=OFF -B .
                dpkg-deb --field sluice_*.deb Depends | grep libcurl4; cp sluice_*.deb {self.root}/root/unbundled.deb""", cwd=SCRATCH)
        self.sh("apt-get update; apt-get install -y ./unbundled.deb sqlite3; test ! -e /opt/sluice")
        self.protect()
        self.check_status_and_undo()
        self.check_removal("apt-get purge -y sluice")
