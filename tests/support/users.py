"""Lets a test that was started by root act as an ordinary user, and return to root.

Linux keeps credentials per thread. These functions use raw system calls, which change only the calling thread, so that
one thread can restart a node as root while another runs SQL as a user. New threads inherit their creator's user.
Child processes inherit it too and cannot return to root. Each user has one group, with the same number.
"""

import contextlib
import ctypes
import os

ROOT = 0
USER = 4001  # the application's user; needs no entry in /etc/passwd
OTHER_USER = 4002

_LIBC = ctypes.CDLL(None, use_errno=True)
# The second row is the kernel's generic table, which arm64 and RISC-V use.
_SETGROUPS, _SETRESUID, _SETRESGID = ((116, 117, 119) if os.uname().machine == "x86_64" else
                                      (159, 147, 149))
_CAPABILITY_VERSION_3 = 0x20080522
_CAP_KILL = 5


def _check(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), "cannot change the user; run the tests as root")


def _allow_signals():
    """Raises CAP_KILL, which has no effect on files. Tests signal root's nodes, and so does DIE_WITH_PARENT."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # the effective set comes first
    _check(_LIBC.capget(header, sets))
    sets[0] |= 1 << _CAP_KILL
    _check(_LIBC.capset(header, sets))


def become(user):
    """Sets the calling thread's real and effective user and group. The saved user remains root."""
    if user == os.geteuid():
        return
    _check(_LIBC.syscall(_SETRESUID, ROOT, ROOT, ROOT))
    _check(_LIBC.syscall(_SETGROUPS, 0, None))
    _check(_LIBC.syscall(_SETRESGID, user, user, user))
    _check(_LIBC.syscall(_SETRESUID, user, user, ROOT))
    _allow_signals()


@contextlib.contextmanager
def as_user(user):
    """Runs a block, or a decorated function, as `user`."""
    before = os.geteuid()
    become(user)
    try:
        yield
    finally:
        become(before)


def as_root():
    """Runs a block, or a decorated function, as the user that started the program: root, except in rootless runs."""
    return as_user(os.getresuid()[2])
