"""docs/guides/production.md on three machines with real systemd, and MinIO."""

import json
import os
import shlex
import time
import unittest
from pathlib import Path

from containers import package, use_podman
from nodes import wait_until
from object_stores import CREDENTIALS, Minio
from shell import BUILD, SCRATCH, attempt, code_blocks, run
from systemd_machine import SystemdMachine

NODES = {"node1": 1, "node2": 2, "node3": 3}
# Each name has two addresses, as on most networks.
HOSTS = "127.0.0.1 localhost\n" + "".join(f"10.88.0.{number} {name}\nfd88::{number} {name}\n" for name, number in NODES.items())
# These two enter the machine's namespaces instead of its SSH server.
SSH = '#!/bin/sh\nnode=${1#root@}; shift; exec "enter-$node" HOME=/root bash -c "$*"\n'
SCP = """#!/bin/bash -e
[ "$1" != -p ] || shift
target=${!#}
for file in "${@:1:$#-1}"; do ssh "${target%:*}" "install -m $(stat -c %a "$file") /dev/stdin ${target#*:}${file##*/}" <"$file"; done
"""


def add_program(name, text):
    path = SCRATCH / "bin" / name
    path.write_text(text)
    path.chmod(0o755)


class Production(unittest.TestCase):
    def setUp(self):
        use_podman()
        (SCRATCH / "hosts").write_text(HOSTS)
        run(f"""mkdir bin workstation; cp {package()} workstation; ln -s {BUILD}/sluice bin; mount --bind hosts /etc/hosts
                ip link add lan type bridge; ip address add 10.88.0.254/24 dev lan; ip link set lan address 02:88:00:00:00:fe up""", cwd=SCRATCH)
        add_program("ssh", SSH)
        add_program("scp", SCP)
        store = Minio(str(SCRATCH), "10.88.0.254")
        self.addCleanup(store.kill)
        store.start()
        os.environ.update(CREDENTIALS, BACKUP=store.url("prod"), PATH=f"{SCRATCH}/bin:{os.environ['PATH']}", no_proxy="*")
        self.machines = {name: self.boot(name, number) for name, number in NODES.items()}

    def boot(self, name, number):
        machine = SystemdMachine()
        self.addCleanup(machine.close)
        machine.boot()
        run(f"ip link add {name} type veth peer name eth0 netns {machine.init}; ip link set {name} master lan up")
        run(f"ip address add 10.88.0.{number}/24 dev eth0; ip link set eth0 up", prefix=["nsenter", "--net", "--target", machine.init])
        Path(f"/proc/{machine.init}/root/etc/hosts").write_text(HOSTS)
        add_program("enter-" + name, f'#!/bin/sh\nexec {shlex.join(machine.prefix)} "$@"\n')
        return machine

    def journals(self):
        return "\n\n".join(machine.run("journalctl --no-pager --lines 40 --unit sluice") for machine in self.machines.values())

    def follow(self, heading):
        began = time.monotonic()
        status, output = attempt("".join(code_blocks("production.md", heading)), cwd=SCRATCH / "workstation", seconds=600)
        self.assertEqual(status, 0, f"{heading}:\n{output[-5000:]}\n{self.journals()}")
        print(f"== {heading}, in {time.monotonic() - began:.1f} s\n{output[-2000:]}")
        return output

    def wait_for_entries(self):
        for name in NODES:
            wait_until(lambda name=name: attempt(f"curl -fs http://{name}:8080/litefs/health >/dev/null; curl -fs http://{name}:8080/")
                       == (0, "hello\nstill here"), 90, self.journals, interval=0.5)

    def epoch(self):
        return json.loads(self.machines["node2"].run("sluice status --json"))["election"]["epoch"]

    def test_page_word_for_word(self):
        for heading in "Write the application", "Create the cluster's files", "Start the nodes":
            self.follow(heading)
        before = self.epoch()
        self.assertIn("hello\nstill here", self.follow("Rehearse a failover"))
        self.assertGreater(self.epoch(), before)
        self.assertIn("hello\nstill here", self.follow("Rehearse a restore"))
        self.wait_for_entries()

        self.assertIn("encrypted", attempt('sluice restore "$BACKUP/guestbook.db"', cwd=SCRATCH)[1])
        self.assertIn("requires TLS", run("curl -s http://node1:20202/v1/status"))
        self.assertEqual(self.machines["node3"].run("stat -c %U /srv/databases/guestbook.db"), "www-data")
        self.machines["node3"].run("for key in node.key backup.key access sluice.yml; do runuser -u www-data -- test ! -r /etc/sluice/$key; done")

        for machine in self.machines.values():
            machine.run("systemctl restart sluice")
            self.wait_for_entries()

        for step in "systemctl stop sluice", "find /var/lib/sluice -mindepth 1 -delete", "systemctl start sluice":
            for machine in self.machines.values():
                machine.run(step)
        self.wait_for_entries()
