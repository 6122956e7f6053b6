"""A network of machines that the guides' `ssh` and `scp` commands reach from a workstation, and a MinIO bucket."""

import os
import shlex
import time
import unittest

from object_stores import CREDENTIALS, Minio
from shell import BUILD, SCRATCH, attempt, code_blocks, run

NODES = "node1", "node2", "node3"
NUMBERS = {name: number for number, name in enumerate((*NODES, "edge1"), 1)}
# Each name has two addresses, as on most networks.
HOSTS = "127.0.0.1 localhost\n" + "".join(f"10.88.0.{number} {name}\nfd88::{number} {name}\n" for name, number in NUMBERS.items())
WORKSTATION = SCRATCH / "workstation"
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


class LanCase(unittest.TestCase):
    """Changes the sandbox for good, so each test needs a sandbox of its own. A subclass provides logs()."""

    def setUp(self):
        (SCRATCH / "hosts").write_text(HOSTS)
        run(f"""mkdir bin workstation; ln -s {BUILD}/sluice bin; mount --bind hosts /etc/hosts
                ip link add lan type bridge; ip address add 10.88.0.254/24 dev lan; ip link set lan address 02:88:00:00:00:fe up""", cwd=SCRATCH)
        add_program("ssh", SSH)
        add_program("scp", SCP)
        store = self.store = Minio(str(SCRATCH), "10.88.0.254")
        self.addCleanup(store.kill)
        store.start()
        self.bucket_variables = {**CREDENTIALS, "BACKUP": store.url("prod")}
        os.environ.update(self.bucket_variables, PATH=f"{SCRATCH}/bin:{os.environ['PATH']}", no_proxy="*")

    @staticmethod
    def connect(name, pid, prefix):
        """Plugs in the network namespace of the process `pid`. `prefix` ends with `env`, and runs a command on that machine."""
        run(f"ip link add {name} type veth peer name eth0 netns {pid}; ip link set {name} master lan up")
        run(f"ip address add 10.88.0.{NUMBERS[name]}/24 dev eth0; ip link set eth0 up; ip link set lo up", prefix=["nsenter", "--net", "--target", pid])
        add_program("enter-" + name, f'#!/bin/sh\nexec {shlex.join(prefix)} "$@"\n')

    def follow(self, page, heading, prefix=()):
        """Runs the shell commands in one section of a page, and returns their output."""
        return self.run_section(heading, "".join(code_blocks(page, heading, "sh")), prefix)

    def run_section(self, heading, script, prefix=()):
        """Like follow(), for a section's commands that the test has adapted as the page tells its reader to."""
        began = time.monotonic()
        status, output = attempt(script, cwd=WORKSTATION, prefix=prefix, seconds=600)
        self.assertEqual(status, 0, f"{heading}:\n{output[-5000:]}\n{self.logs() if status else ''}")
        print(f"== {heading}, in {time.monotonic() - began:.1f} s\n{output[-2000:]}")
        return output
