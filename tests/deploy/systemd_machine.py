"""Boots a minimal Debian with systemd-nspawn."""

import os
import subprocess
import tempfile
from pathlib import Path

from containers import MIRROR, package
from nodes import wait_until
from shell import PROGRAMS, SCRATCH, attempt, run

BOOT = """
echo $$ >{group}/cgroup.procs
exec unshare --cgroup --mount --pid --mount-proc --kill-child sh -ec '
  umount --recursive /sys/fs/cgroup
  mount -t cgroup2 none /sys/fs/cgroup
  mount -t tmpfs tmpfs /run
  export LD_LIBRARY_PATH=$(echo {tools}/usr/lib/*-linux-gnu*/systemd)
  exec {tools}/usr/bin/systemd-nspawn --directory {root} --machine node --boot --register=no --keep-unit --private-network \
    --console=pipe --link-journal=no --bind /dev/fuse --bind {directory}/data:/var/lib/sluice \
    --bind {directory}/disk:/srv/disk --bind {directory}/docker:/var/lib/docker --bind-ro {programs}/gitea \
    --capability=all --system-call-filter="add_key keyctl bpf" \
    --bind-ro {mirror}:/mirror --bind-ro {package}:/root/{package.name}'
"""


def children(pid):
    return attempt(f"pgrep --parent {pid}")[1].split()


class SystemdMachine:
    """The package is in /root. The data directory is outside the overlay file system, for FUSE passthrough. So is /srv/disk.

    `system` is a name from tests/deploy/prepare_systems. The default is a Debian 12 that can install packages from the mirror.
    """

    def __init__(self, system=None):
        self.directory = Path(tempfile.mkdtemp(dir=SCRATCH))
        self.group = self.process = self.init = self.prefix = None
        self.root = self.tools = run("podman mount $(podman create systemd true)")
        if system:
            self.root = self.directory / "root"
            run(f"cp -a {PROGRAMS}/systems/{system} {self.root}")
        run("mkdir -m 755 data disk docker cgroups; mount -t cgroup2 none cgroups", cwd=self.directory)

    def boot(self, states=("running", "degraded")):
        own_group = Path("/proc/self/cgroup").read_text().split("0::/")[1].strip()
        self.group = tempfile.mkdtemp(prefix="sluice-", dir=self.directory / "cgroups" / own_group)
        os.chmod(self.group, 0o755)
        script = BOOT.format(group=self.group, root=self.root, tools=self.tools, programs=PROGRAMS, directory=self.directory, mirror=MIRROR, package=package())
        log = self.directory / "console"
        with open(log, "wb") as console:
            self.process = subprocess.Popen(["sh", "-ec", script], stdin=subprocess.DEVNULL, stdout=console, stderr=console)

        def booted():
            for init in (pid for nspawn in children(self.process.pid) for pid in children(nspawn)):
                self.init = init
                self.prefix = ["nsenter", "--all", "--target", init, "env", "--ignore-environment", "--chdir=/root",
                               "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND=noninteractive"]
                if attempt("systemctl is-system-running", prefix=self.prefix)[1] in states:
                    return True
            return False

        wait_until(booted, 60, lambda: f"systemd boots:\n{log.read_text()}{attempt('systemctl list-jobs; journalctl -n 40', prefix=self.prefix or ['true'])[1]}", interval=0.2)

    def run(self, script):
        return run(script, prefix=self.prefix)

    def reboot(self):
        attempt("systemctl poweroff", prefix=self.prefix)
        self.process.wait(300)
        self.close()
        self.boot()

    def install_docker(self):
        """The machine cannot create bridges or limit resources."""
        self.run("""mkdir -p /etc/docker; cat >/etc/docker/daemon.json <<END
{"iptables": false, "bridge": "none", "oom-score-adjust": 0, "exec-opts": ["native.cgroupdriver=cgroupfs"],
 "default-runtime": "crun", "runtimes": {"crun": {"path": "/usr/bin/crun", "runtimeArgs": ["--cgroup-manager=disabled"]}}}
END
                    apt-get install -y --no-install-recommends docker.io docker-compose crun; systemctl start docker""")

    def close(self):
        """Like a power failure, except that the disk keeps what was not synced."""
        if self.process:
            self.process.kill()
            self.process.wait(30)
        if self.group:
            wait_until(lambda: "populated 0" in Path(self.group, "cgroup.events").read_text(), 60, "the machine's processes end")
            run(f"find {self.group} -depth -type d -delete")
            self.group = None
