"""Every kind of call must give the same answer after a hot restart as without one.

Each test builds the same scene twice. It uses one before the restart, and the other after it.
"""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import stat
import subprocess

from cases import FORWARD, as_root, connect, settle
from files_test import FilesCase, read, wait_content, write

LIBC = ctypes.CDLL(None, use_errno=True)
AT_STATX_FORCE_SYNC, AT_EMPTY_PATH = 0x2000, 0x1000


def ask_for_attributes(descriptor):
    """Like fstat(2), but it bypasses the kernel's cache."""
    if LIBC.statx(descriptor, b"", AT_EMPTY_PATH | AT_STATX_FORCE_SYNC, 0x7ff, ctypes.create_string_buffer(256)) != 0:
        raise OSError(ctypes.get_errno(), "statx")
    info = os.fstat(descriptor)
    return stat.filemode(info.st_mode), info.st_nlink, info.st_uid, stat.S_ISREG(info.st_mode) and info.st_size


def read_uncached(descriptor):
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(descriptor, 16, 0)


def read_mapping(descriptor):
    with mmap.mmap(descriptor, 0, prot=mmap.PROT_READ) as mapping:
        return mapping[:16]


def path_of(descriptor):
    return f"/proc/self/fd/{descriptor}"


# In this order, each on the descriptor of a scene.
READING_CALLS = {
    "fstat": ask_for_attributes,
    "read": read_uncached,
    "mmap": read_mapping,
    "readdir": lambda descriptor: sorted(os.listdir(descriptor)),
    "readlink": lambda descriptor: os.readlink("", dir_fd=descriptor),
    "statfs": lambda descriptor: os.fstatvfs(descriptor).f_namemax,
    "getxattr": lambda descriptor: os.getxattr(path_of(descriptor), "user.old"),
    "listxattr": lambda descriptor: os.listxattr(path_of(descriptor)),
    "shared lock": lambda descriptor: fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB),
    "ioctl": lambda descriptor: fcntl.ioctl(descriptor, 0x8004f50c, b"1234"),
}
WRITING_CALLS = {
    "flock": lambda descriptor: fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB),
    "lockf": lambda descriptor: fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB),
    "setxattr": lambda descriptor: os.setxattr(path_of(descriptor), "user.new", b"value"),
    "removexattr": lambda descriptor: os.removexattr(path_of(descriptor), "user.old"),
    "chmod": lambda descriptor: os.chmod(path_of(descriptor), 0o750),
    "utime": lambda descriptor: os.utime(path_of(descriptor), (7, 7)),
    "write": lambda descriptor: os.pwrite(descriptor, b"new", 1),
    "fallocate": lambda descriptor: os.posix_fallocate(descriptor, 0, 100),
    "truncate": lambda descriptor: os.ftruncate(descriptor, 50),
    "fsync": os.fsync,
    "create below": lambda descriptor: os.close(os.open("child", os.O_WRONLY | os.O_CREAT, dir_fd=descriptor)),
    "fstat again": ask_for_attributes,
    "read again": read_uncached,
    "close": lambda descriptor: os.close(os.dup(descriptor)),
}


def outcome(call, descriptor):
    try:
        return call(descriptor)
    except OSError as error:
        return errno.errorcode[error.errno]
    except ValueError:  # an empty file cannot be mapped
        return "empty"


class EveryCall(FilesCase):
    def build_scene(self, primary, node, folder):
        """Returns a descriptor of `node` for each kind of inode and handle, by its name."""
        scene = {}

        def hold(name, flags, content=None):
            scene[name] = descriptor = os.open(node.path(f"{folder}/{name}"), flags, 0o644)
            self.addCleanup(lambda: outcome(os.close, descriptor))
            if content is not None:
                os.write(descriptor, content)

        def on_primary(name):
            return primary.path(f"{folder}/{name}")

        os.makedirs(on_primary("directory"))
        os.setxattr(on_primary("directory"), "user.old", b"value")
        os.symlink("target", on_primary("link"))
        with contextlib.closing(connect(on_primary("app.db"))) as db:
            db.execute("CREATE TABLE t(x)")
        for name in ("not open", "read", "existing", "appended", "emptied", "removed", "renamed", "linked", "replaced", "outdated"):
            write(on_primary(name), b"old")
            os.setxattr(on_primary(name), "user.old", b"value")
        os.link(on_primary("linked"), on_primary("second name"))
        settle(*self.pair_of_nodes)

        for name in ("not open", "link"):
            hold(name, os.O_PATH | os.O_NOFOLLOW)
        for name in ("directory", "read", "app.db"):
            hold(name, os.O_RDONLY)
        for name in ("existing", "removed", "renamed", "linked", "outdated"):
            hold(name, os.O_RDWR)
        hold("appended", os.O_RDWR | os.O_APPEND)
        for name in ("emptied", "replaced"):
            hold(name, os.O_RDWR | os.O_TRUNC, b"own")
        for name in ("created", "own.local"):
            hold(name, os.O_RDWR | os.O_CREAT, b"own")
        hold("log", os.O_RDWR | os.O_CREAT | os.O_APPEND, b"own")
        os.mkfifo(node.path(folder + "/fifo"))
        hold("fifo", os.O_PATH)
        os.unlink(on_primary("removed"))
        os.rename(on_primary("renamed"), on_primary("new name"))
        other = next(one for one in self.pair_of_nodes if one is not node)
        for name in ("replaced", "outdated"):
            write(other.path(f"{folder}/{name}"), b"other")
            wait_content(node, f"{folder}/{name}", b"other")
        return scene

    @staticmethod
    def use(node, folder, scene):
        answers = {}
        for name, descriptor in scene.items():
            calls = READING_CALLS if name == "app.db" else READING_CALLS | WRITING_CALLS
            answers |= {(name, call): outcome(function, descriptor) for call, function in calls.items()}
        for name in sorted(os.listdir(node.path(folder))):
            if not name.startswith(("app.db", "fifo")):
                answers[name, "content"] = read(node.path(f"{folder}/{name}"))
        return answers

    def compare(self, on_replica):
        flags = [*FORWARD, "--local", "*.local"]
        primary = self.node("primary", extra=flags)
        replica = self.node("replica", primary, flags)
        replica.wait_ready()
        self.pair_of_nodes = primary, replica  # pylint: disable=attribute-defined-outside-init
        node = replica if on_replica else primary
        expected = self.use(node, "before", self.build_scene(primary, node, "before"))
        self.assertGreater(len(set(map(str, expected.values()))), 15)
        # It starts first, because a child process would inherit the descriptors, and close them.
        with as_root():
            upgrade = subprocess.Popen(["sh", "-pc", 'read _ && exec "$0" upgrade --url "$1"', node.binary, node.url],
                                       stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        with upgrade:
            scene = self.build_scene(primary, node, "after")
            upgrade.communicate(b"\n", timeout=60)
        self.assertEqual(upgrade.returncode, 0)
        found = self.use(node, "after", scene)
        self.assertEqual({key: (answer, found.get(key)) for key, answer in expected.items() if found.get(key) != answer}, {})

    def test_on_the_primary(self):
        self.compare(on_replica=False)

    def test_on_a_replica(self):
        self.compare(on_replica=True)
