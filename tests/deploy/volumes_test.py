"""The guide to volumes, word for word, with the real dockerd, Compose, Swarm and Podman on machines with systemd."""

import base64
import itertools
import json
import os
import re
import shutil
import statistics
import threading
import time
import urllib.error
import urllib.parse
import urllib.request

from containers import CONTAINERS_CONF
from lan import NUMBERS
from nodes import wait_until
from protect_test import ProtectCase
from proxy import Proxy
from shell import PROGRAMS, attempt, code_blocks, run

PAGE = "volumes.md"
# It stands in for Gitea's own image, which also starts as root, and keeps everything in /data.
ENTRYPOINT = f"""#!/bin/sh -e
export PATH={PROGRAMS}/gitea/bin:$PATH HOME=/data/git GITEA_WORK_DIR=/data/gitea
as_git="setpriv --reuid 1000 --regid 1000 --clear-groups"
gitea="gitea --config /data/gitea/app.ini"
grep -q ^git: /etc/passwd || echo git:x:1000:1000::/data/git:/bin/sh >>/etc/passwd
if [ ! -e /data/gitea/installed ]; then
  install -d -o 1000 -g 1000 /data/git /data/gitea
  printf '%s\\n' RUN_USER=git [server] DISABLE_SSH=true [database] DB_TYPE=sqlite3 SQLITE_JOURNAL_MODE=WAL SQLITE_TIMEOUT=30000 \\
    [security] INSTALL_LOCK=true [attachment] 'ALLOWED_TYPES=*/*' | $as_git tee /data/gitea/app.ini
  $as_git $gitea migrate
  $as_git $gitea admin user create --username alice --password 'a long password' --email alice@example.com --must-change-password=false
  touch /data/gitea/installed
fi
exec $as_git $gitea web
"""
# As in Gitea's documentation, except that the machines cannot create bridges.
COMPOSE = """
services:
  server:
    image: gitea
    restart: unless-stopped
    network_mode: host
    volumes:
      - data:/data
"""
API = "http://10.88.0.{}:3000/api/v1/"


def import_busybox(root, engine):
    """Copies BusyBox into the machine with this root directory, and returns the script that makes it an image."""
    shutil.copy(shutil.which("busybox"), root / "opt")
    return f"""mkdir -p /opt/image/bin; cp /opt/busybox /opt/image/bin; for tool in sh cp cat ls sleep; do ln -s busybox /opt/image/bin/$tool; done
               tar -C /opt/image -c . | {engine} import --change 'ENV PATH=/bin' - busybox"""


class Writer:
    """Adds issues with attachments, and remembers those that Gitea has confirmed."""

    def __init__(self):
        self.machine = self.token = None
        self.issues, self.uploads = {}, {}
        self.numbers = itertools.count()
        self.stopping = threading.Event()

    def request(self, path, body=None, content_type="application/json"):
        authorization = f"token {self.token}" if self.token else "Basic " + base64.b64encode(b"alice:a long password").decode()
        request = urllib.request.Request(urllib.parse.urljoin(API.format(NUMBERS[self.machine]), path), json.dumps(body).encode() if isinstance(body, dict) else body,
                                         {"Authorization": authorization, "Content-Type": content_type})
        with urllib.request.urlopen(request, timeout=10) as response:
            return response.read()

    def answers(self):
        try:
            return self.request("version")
        except OSError:
            return False

    def set_up(self):
        self.token = json.loads(self.request("users/alice/tokens", {"name": "test", "scopes": ["all"]}))["sha1"]
        self.request("user/repos", {"name": "notes", "auto_init": True})

    def write_until_stopped(self):
        while not self.stopping.is_set():
            text = f"note {next(self.numbers)}"
            form = f'--x\r\nContent-Disposition: form-data; name="attachment"; filename="a.txt"\r\n\r\n{text * 1000}\r\n--x--\r\n'.encode()
            try:
                number = json.loads(self.request("repos/alice/notes/issues", {"title": text}))["number"]
                if number == 0:  # while it stops, Gitea can answer a request with success and an empty issue
                    continue
                self.issues[number] = text
                self.uploads[json.loads(self.request(f"repos/alice/notes/issues/{number}/assets", form, "multipart/form-data; boundary=x"))["uuid"]] = text
            except (OSError, ValueError):
                pass
            self.stopping.wait(0.05)

    def has(self, path, text):
        try:
            return text.encode() in self.request(path)
        except urllib.error.HTTPError:
            return False

    def missing(self):
        return ([f"issue {number} of {len(self.issues)}" for number, text in self.issues.items() if not self.has(f"repos/alice/notes/issues/{number}", f'"{text}"')]
                + [f"upload of {text}" for uuid, text in self.uploads.items() if not self.has("/attachments/" + uuid, text * 1000)])


class VolumesCase(ProtectCase):
    names = "node1", "node2"
    engine = "docker"

    def setUp(self):
        super().setUp()
        for name in self.names:
            self.install_engine(name)
            self.sh(import_busybox(self.root_of(name), self.engine), name)

    def install_engine(self, name):
        self.machines[name].install_docker()
        self.sh("""printf '#!/bin/sh\\n[ "$1" != compose ] || { shift; exec docker-compose "$@"; }\\nexec /usr/bin/docker "$@"\\n' >/usr/sbin/docker
                   chmod +x /usr/sbin/docker""", name)

    def install_gitea(self, name, options=""):
        root = self.root_of(name)
        shutil.copy(PROGRAMS / "debian/base.tar", root / "srv/disk/gitea.tar")
        (root / "opt/entrypoint").write_text(ENTRYPOINT)
        self.sh(f"""chmod +x /opt/entrypoint; tar -rf /srv/disk/gitea.tar -C / opt/entrypoint .{PROGRAMS}/gitea
                    {self.engine} import --change 'CMD ["/opt/entrypoint"]' --change 'ENV PATH=/usr/bin' /srv/disk/gitea.tar gitea; rm /srv/disk/gitea.tar
                    mkdir /root/gitea""", name)
        (root / "root/gitea/docker-compose.yml").write_text(COMPOSE + code_blocks(PAGE, "Use it")[0] + options)

    def follow_in_project(self, heading, name="node1"):
        return self.sh("cd /root/gitea\n" + "".join(code_blocks(PAGE, heading, "sh")), name)

    def copy_key(self):
        run(f"cp {self.root_of('node1')}/etc/sluice/volumes.key {self.root_of('node2')}/root")

    def install_failover(self):
        self.sh('sluice volumes install --backup "$BACKUP" --failover')
        self.copy_key()
        self.follow(PAGE, "Move between machines automatically", self.shell_on("node2"))

    def start_gitea(self, writer, name):
        writer.machine = name
        self.sh("cd gitea; docker compose up --detach", name)
        wait_until(writer.answers, 120, lambda: self.sh("cd gitea; docker compose logs --tail 30", name) + self.logs(), interval=0.2)

    def return_after_power_failure(self, name):
        """Its engine tries to start the container while it boots, and must not get the volume."""
        machine = self.machines[name]
        machine.boot(states=("starting", "running", "degraded"))
        self.plug_in(name, machine)
        self.sh("systemctl is-system-running --wait || true; cd gitea; docker compose stop", name)

    def logs(self):
        return "\n\n".join(attempt("journalctl --no-pager -o cat -u sluice-volumes -n 40; journalctl --no-pager -n 10", prefix=machine.prefix)[1]
                           for machine in self.machines.values())


class OneMachine(VolumesCase):
    def test_guide(self):
        self.install_gitea("node1")
        self.follow(PAGE, "Install the driver", self.shell_on("node1"))
        writer = Writer()
        self.start_gitea(writer, "node1")
        writer.set_up()
        self.assertIn("No problems", self.sh("sluice status"))
        self.sh("sluice doctor")
        self.survive_upgrade_and_reboot(writer)
        self.undo_and_copy(writer)
        self.sh("docker run --rm --network none -v wiki_old:/old busybox sh -c 'echo page >/old/file'")
        self.follow(PAGE, "Bring existing data along", self.shell_on("node1"))
        self.assertEqual(self.sh("docker run --rm --network none -v wiki_new:/new busybox cat /new/file"), "page")
        self.wait_for("sluice status", r"(?s)No problems.*\ngitea_data .*\nwiki_new .*not in use here")  # its node stays for a moment
        self.assertIn("A volume of Sluice is in use", attempt("dpkg --remove sluice", prefix=self.shell_on("node1"))[1])
        self.replace_the_machine(writer)

    def survive_upgrade_and_reboot(self, writer):
        container = self.sh("docker inspect --format '{{.State.Pid}}' $(docker ps --quiet)")
        self.sh("dpkg --install sluice_*.deb; sluice upgrade; systemctl kill --kill-whom main --signal KILL sluice-volumes")
        writer.request("repos/alice/notes/issues", {"title": "first"})
        writer.issues[1] = "first"
        self.assertEqual(self.sh("docker inspect --format '{{.State.Pid}}' $(docker ps --quiet)"), container)
        self.wait_for("systemctl is-active sluice-volumes", "^active")
        run("ip link set node1 down")  # the shutdown cannot upload the next issue
        self.sh(f"curl -fsS -H 'Authorization: token {writer.token}' --json '{{\"title\": \"second\"}}' http://127.0.0.1:3000/api/v1/repos/alice/notes/issues")
        writer.issues[2] = "second"
        self.machines["node1"].reboot()  # without a network, so also without the bucket
        self.wait_for("curl -fsS http://127.0.0.1:3000/api/v1/version", "version")
        self.plug_in("node1", self.machines["node1"])
        wait_until(writer.answers, 60, self.logs)
        self.assertEqual(writer.missing(), [])
        self.wait_for("sluice status", "No problems")

    def undo_and_copy(self, writer):
        point, undo, rehearsal = ("cd gitea\n" + block for block in code_blocks(PAGE, "Undo a mistake"))
        self.sh(point)
        writer.request("repos/alice/notes/issues", {"title": "mistake"})
        self.assertIn("stop it first", self.refused("sluice undo before-import"))
        self.sh(undo)
        wait_until(writer.answers, 120, self.logs)
        self.assertEqual([issue["title"] for issue in json.loads(writer.request("repos/alice/notes/issues"))], ["second", "first"])
        self.sh(rehearsal + "test -e rehearsal/gitea/app.ini")
        self.follow(PAGE, "Copy a volume", self.shell_on("node1"))
        self.assertIn("sqlite3", self.sh("docker run --rm --network none -v trial:/data busybox cat /data/gitea/app.ini; docker volume rm trial"))

    def replace_the_machine(self, writer):
        self.install_gitea("node2")
        self.assertIn("has the volumes of another machine", self.refused('sluice volumes install --backup "$BACKUP"', "node2"))
        self.copy_key()
        self.sh("cd gitea; docker compose stop")
        self.follow(PAGE, "Replace the machine", self.shell_on("node2"))
        self.start_gitea(writer, "node2")
        self.assertEqual(writer.missing(), [])
        self.assertIn("No problems", self.sh("sluice status", "node2"))
        self.assertIn("has the volume", self.refused("cd gitea; docker compose up --detach"))
        self.sh("cd gitea; docker compose down --volumes", "node2")
        self.sh("docker volume create --driver sluice gitea_data; docker run --rm --network none -v gitea_data:/data busybox sh -c '! test -e /data/gitea'", "node2")


class Moves(VolumesCase):
    def test_gitea_moves_ten_times_by_stop_and_by_kill(self):
        self.install_failover()
        for name in self.names:
            self.install_gitea(name, "    driver_opts: {sync: backup}\n")
        writer = Writer()
        self.start_gitea(writer, "node1")
        writer.set_up()
        for number, is_killed in enumerate((False, False, True, True, False, False, False, True, False, True)):
            old, new = self.names[number % 2], self.names[1 - number % 2]
            uploads = len(writer.uploads)
            writer.stopping.clear()
            thread = threading.Thread(target=writer.write_until_stopped)
            thread.start()
            try:
                wait_until(lambda: len(writer.uploads) >= uploads + 5, 120, self.logs)
                began = time.monotonic()
                if is_killed:
                    self.machines[old].close()
                else:
                    self.sh("cd gitea; docker compose stop", old)
            finally:
                writer.stopping.set()
                thread.join()
            self.start_gitea(writer, new)
            print(f"{'kill' if is_killed else 'stop'}: Gitea answers after {time.monotonic() - began:.1f} s, with {len(writer.uploads)} uploads")
            if missing := writer.missing():
                self.fail(f"{missing}\n{self.logs()}")
            self.assertNotIn("ERROR", self.sh("sluice status", new))
            if is_killed:
                self.return_after_power_failure(old)


class SlowLink(VolumesCase):
    def test_twenty_planned_moves_lose_nothing(self):
        self.follow(PAGE, "Install the driver", self.shell_on("node1"))
        self.copy_key()
        self.sh('sluice volumes install --backup "$BACKUP" --backup-key-file /root/volumes.key', "node2")
        for name in self.names:
            limit = "root tbf rate 10mbit burst 32k latency 200ms"
            run(f"tc qdisc add dev {name} {limit}; nsenter --net --target {self.machines[name].init} tc qdisc add dev eth0 {limit}")
            self.sh("docker volume create --driver sluice data", name)
        here = "cd /var/lib/sluice-volumes/data/mount"
        content = f"{here}; md5sum *.bin; sqlite3 app.db 'SELECT count(*), sum(length(x)) FROM t'"
        for number in range(20):
            old, new = self.names[number % 2], self.names[1 - number % 2]
            if number == 0:
                self.sh("docker run --detach --name app --network none --stop-timeout 0 -v data:/data busybox sleep 9999")
            written = self.sh(f"""{here}; head -c 15M /dev/urandom >{number % 3}.bin
                                  for row in $(seq 50); do sqlite3 app.db 'PRAGMA journal_mode=wal; CREATE TABLE IF NOT EXISTS t(x); INSERT INTO t VALUES(randomblob(9000))' >/dev/null; done
                                  {content}; cd /; docker rm --force app >/dev/null""", old)
            self.sh("sluice volumes take-over data; docker run --detach --name app --network none --stop-timeout 0 -v data:/data busybox sleep 9999", new)
            self.assertEqual(self.sh(content, new), written)
            for name in self.names:
                self.assertNotRegex(self.sh("sluice status", name), "ERROR|missing")


class ShortRuns(VolumesCase):
    names = ("node1",)

    def test_hundredth_run_takes_few_requests(self):
        bucket = Proxy(self.store.port, host=self.store.host)
        self.addCleanup(bucket.close)
        bucket.request_delay_s = 0.05
        self.sh(f"apt-get install -y procps; sluice volumes install --backup '{self.store.url('volumes', bucket.port)}'; docker volume create --driver sluice data")

        def measure(volume):
            bucket.recording, began = bytearray(), time.monotonic()
            self.sh(f"docker run --rm --network none -v {volume}:/data busybox sh -c 'echo run >>/data/lines'")
            return time.monotonic() - began

        def requests():
            return len(re.findall(rb"[A-Z]+ /\S* HTTP/1.1", bucket.recording))

        def await_stop():
            self.wait_for("pgrep -fc '^[^ ]*sluice mount'", "^0$")
        plain = statistics.median(measure("plain") for _ in range(9))
        for _ in range(99):
            measure("data")
        print(f"plain: {plain:.2f} s; the hundredth run in a row: {measure('data'):.2f} s and {requests()} requests")
        self.assertLessEqual(requests(), 20)
        for number in range(1, 1 + int(os.environ.get("SLUICE_TEST_COLD_RUNS", "10"))):
            await_stop()
            seconds = measure("data")
            await_stop()
            print(f"run {number} after a pause: {seconds:.2f} s, and {requests()} requests until the node has stopped")


class PodmanMoves(Moves):
    engine = "podman"

    def install_engine(self, name):
        root = self.root_of(name)
        self.sh("apt-get install -y --no-install-recommends podman crun docker-compose", name)
        (root / "etc/containers/containers.conf").write_text(CONTAINERS_CONF.split("[network]")[0])
        (root / "etc/containers/storage.conf").write_text('[storage]\ndriver = "overlay"\ngraphroot = "/var/lib/docker"\nrunroot = "/run/containers"\n')
        self.sh("""printf '#!/bin/sh\\nshift; DOCKER_HOST=unix:///run/podman/podman.sock exec docker-compose "$@"\\n' >/usr/sbin/docker
                   chmod +x /usr/sbin/docker; systemctl enable --now podman.socket""", name)


class Swarm(VolumesCase):
    def test_service_follows_a_drain(self):
        self.install_failover()
        token = self.sh("docker swarm init --advertise-addr 10.88.0.1 >/dev/null; docker swarm join-token --quiet worker")
        self.sh(f"docker swarm join --token {token} 10.88.0.1:2377", "node2")
        self.sh("""timeout 120 docker service create --name counter --network host --no-resolve-image --mount type=volume,source=count,target=/data,volume-driver=sluice \
                     busybox sh -c 'trap exit TERM; echo started >>/data/lines; sleep 1000 & wait'""")
        for starts in 2, 3:
            old = next(name for name in self.names if self.sh("docker ps --quiet", name))
            node = self.sh("docker info --format '{{.Swarm.NodeID}}'", old)
            self.sh(f"docker node update --availability drain {node}")
            new = next(name for name in self.names if name != old)
            self.wait_for("docker exec $(docker ps --quiet) cat /data/lines | wc -l", f"^{starts}$", new)
            self.sh(f"docker node update --availability active {node}")
