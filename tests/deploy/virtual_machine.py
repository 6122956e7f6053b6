"""Boots Debian 12 with its own kernel in QEMU. The processor is emulated, so the host needs no KVM. The machine has no network card."""

import base64
import socket
import subprocess
import tempfile
from pathlib import Path

from nodes import PATIENCE, TestFailure, wait_until
from shell import PROGRAMS, SCRATCH, run

SYSTEM = PROGRAMS / "systems/kernel"
# Each line on the port is a script. Each answer is a line with the exit status and the output.
AGENT = """#!/bin/bash
until [ -e /dev/virtio-ports/agent ]; do sleep 0.2; done
exec 3<>/dev/virtio-ports/agent
echo ready >&3
while read -r script <&3; do
  bash -eo pipefail -c "$(base64 -d <<<"$script")" </dev/null >/run/output 2>&1 3>&-
  echo "$? $(base64 -w 0 /run/output)" >&3
done
"""
AGENT_UNIT = "[Service]\nExecStart=/usr/local/bin/agent\nWorkingDirectory=/root\nEnvironment=HOME=/root\n"


class VirtualMachine:
    """What the machine writes to /dev/virtio-ports/record arrives in the host's file `record`. It can read the host's files with 9p."""

    def __init__(self, *files):
        """Copies the files to /root."""
        self.directory = Path(tempfile.mkdtemp(dir=SCRATCH))
        self.record = self.directory / "record"
        self.process = self.agent = None
        root = self.directory / "root"
        run(f"cp -a {SYSTEM} {root}")
        (root / "usr/local/bin/agent").write_text(AGENT)
        (root / "etc/systemd/system/agent.service").write_text(AGENT_UNIT)
        (root / "etc/hosts").write_text("127.0.0.1 localhost machine\n")
        (root / "etc/hostname").write_text("machine\n")
        for file in files:
            run(f"cp {file} {root}/root")
        run("""chmod 755 root/usr/local/bin/agent; ln -s ../agent.service root/etc/systemd/system/multi-user.target.wants
               mke2fs -q -t ext4 -d root disk 16G; rm -r root""", cwd=self.directory)

    def boot(self):
        with socket.socket(socket.AF_UNIX) as listener:
            path = self.directory / "agent"
            path.unlink(missing_ok=True)
            listener.bind(str(path))
            listener.listen()
            listener.settimeout(60)
            self.process = subprocess.Popen([
                "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-smp", "2", "-m", "3G", "-nodefaults", "-display", "none", "-nic", "none",
                "-no-reboot", "-kernel", next(SYSTEM.glob("boot/vmlinuz-*")), "-initrd", next(SYSTEM.glob("boot/initrd.img-*")),
                "-append", "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off", "-serial", "file:console",
                "-drive", "file=disk,format=raw,if=virtio", "-device", "virtio-rng", "-device", "virtio-serial",
                "-chardev", "socket,id=agent,path=agent", "-device", "virtserialport,chardev=agent,name=agent",
                "-chardev", "file,id=record,path=record,append=on", "-device", "virtserialport,chardev=record,name=record",
                "-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"],
                cwd=self.directory, stdin=subprocess.DEVNULL)
            self.agent = listener.accept()[0]
        self.read_line(300)

    def read_line(self, seconds):
        self.agent.settimeout(seconds * PATIENCE)
        line = b""
        try:
            while not line.endswith(b"\n"):
                line += (piece := self.agent.recv(65536))
                if not piece:
                    raise ConnectionError("QEMU has ended")
        except OSError as error:
            raise TestFailure(f"the machine does not answer: {error}\n{self.console()[-6000:]}") from error
        return line

    def console(self):
        return (self.directory / "console").read_text(errors="replace")

    def attempt(self, script, seconds=600):
        """Runs the script until its first error. Returns the exit status and all output."""
        self.agent.sendall(base64.b64encode(script.encode()) + b"\n")
        status, output = self.read_line(seconds).split(b" ")
        return int(status), base64.b64decode(output).decode(errors="replace").strip()

    def run(self, script):
        status, output = self.attempt(script)
        if status != 0:
            raise TestFailure(f"exit status {status}:\n{script}\n{output[-6000:]}\n{self.journal()}")
        return output

    def wait_for(self, script):
        wait_until(lambda: self.attempt(script)[0] == 0, 300, lambda: f"{script}\n{self.attempt(script)[1]}\n{self.journal()}", interval=1)

    def journal(self):
        return self.attempt("journalctl --no-pager --lines 60")[1]

    def cut_power(self):
        """The machine loses its page cache. Its disk keeps every write that has reached it, even without a flush."""
        if self.process:
            self.process.kill()
            self.process.wait(30)
        if self.agent:
            self.agent.close()
