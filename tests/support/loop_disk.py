"""An ext4 file system on a loop device that can be slow, hang, fail, fill up or lose power. Requires root."""

import contextlib
import fcntl
import os
import random
import stat
import struct
import subprocess
import threading

from nodes import is_mounted, wait_until

LOOP_CTL_GET_FREE = 0x4C82
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2


def run(*command):
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(command)} exited with {result.returncode}: {result.stderr}")
    return result.stdout


class LoopDisk:
    """The file system in the file `image`, mounted at `path`. One thread at a time may call the methods."""

    def __init__(self, image, path, megabytes):
        self.image = image
        self.path = path
        self.megabytes = megabytes
        self.pauses = None  # (the thread that freezes the file system, the event that ends it)
        # Not even SIGKILL ends a process that waits for a frozen file system, so this thaws it if the test dies.
        self.guard = subprocess.Popen(["sh", "-c", 'read -r _; mountpoint -q "$0" && fsfreeze --unfreeze "$0"', path],
                                      stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True)

    def format(self):
        """Mounts a new, empty file system."""
        self.unmount()
        # A mount namespace that is being destroyed can still write the old file system into the old image.
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self.image)
        with open(self.image, "wb") as image:
            image.truncate(self.megabytes << 20)
        run("mkfs.ext4", "-q", "-m0", "-b4096", "-I256", "-E", "lazy_itable_init=1,lazy_journal_init=1", self.image)
        self.mount()

    def mount(self):
        # A mount namespace that is being destroyed can keep the old file system alive, and mount would reuse it, even after fail().
        wait_until(lambda: not run("losetup", "--associated", self.image), 60, f"the kernel releases {self.image}", interval=0.1)
        # In a container, /dev lacks the devices that the kernel has added since its start.
        with open("/dev/loop-control", "rb") as control, contextlib.suppress(FileExistsError):
            number = fcntl.ioctl(control, LOOP_CTL_GET_FREE)
            with open(f"/sys/block/loop{number}/dev", encoding="ascii") as numbers:
                os.mknod(f"/dev/loop{number}", stat.S_IFBLK | 0o660, os.makedev(*map(int, numbers.read().split(":"))))
        run("mount", "-o", "loop,noinit_itable", self.image, self.path)

    def unmount(self):
        """Waits until no process uses the file system. A lazy unmount would let the next mount reuse its cache."""
        self.resume()

        def unmounted():
            subprocess.run(["umount", self.path], check=False, capture_output=True, timeout=120)
            return not is_mounted(self.path)
        if is_mounted(self.path):
            wait_until(unmounted, 60, f"{self.path} can be unmounted", interval=0.1)

    def _control(self, request, argument=0):
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, request, argument)
        finally:
            os.close(descriptor)

    def fail(self):
        """Discards what has not reached the device. Every access then fails until the next mount."""
        self.resume()
        self._control(EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))

    def slow_down(self, longest_pause):
        """Blocks all writes again and again, for up to `longest_pause` seconds, until resume()."""
        self._pause_writes(lambda: random.uniform(0, longest_pause))

    def hang(self):
        """Blocks all writes until resume()."""
        self._pause_writes(lambda: None)

    def _pause_writes(self, seconds):
        self.resume()
        ended, frozen = threading.Event(), threading.Event()

        def repeat():
            while True:
                self._control(FIFREEZE)
                frozen.set()
                ended.wait(seconds())
                self._control(FITHAW)
                if ended.wait(seconds()):
                    return
        self.pauses = threading.Thread(target=repeat, daemon=True), ended
        self.pauses[0].start()
        wait_until(frozen.is_set, 60, f"{self.path} freezes")

    def resume(self):
        if self.pauses is not None:
            thread, ended = self.pauses
            ended.set()
            thread.join()
            self.pauses = None

    def fill(self, leave):
        """Takes all free space except `leave` bytes, until free()."""
        with open(os.path.join(self.path, "filler"), "wb") as filler:
            size = 0
            for step in (1 << 24, 1 << 20, 1 << 16, 1 << 12):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(filler.fileno(), size, step)
                        size += step
            filler.truncate(max(size - leave, 0))

    def free(self):
        os.unlink(os.path.join(self.path, "filler"))

    def close(self):
        try:
            self.unmount()
        finally:
            self.guard.communicate()
