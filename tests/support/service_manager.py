#!/usr/bin/env python3
"""Usage: service_manager.py COMMAND...

Strictly emulates systemd for one service with Type=notify, NotifyAccess=main, FileDescriptorStoreMax=4096,
Restart=always, RestartSec=0 and KillMode=process. It stores descriptors as in sd_notify(3) (FDSTORE,
FDSTOREREMOVE, FDNAME, FDPOLL) and passes them on as in sd_listen_fds_with_names(3). Any undocumented use
causes exit status 70.

SIGTERM acts as `systemctl stop`. SIGUSR1 corrupts the stored hot restart state.
"""

import array
import ctypes
import fcntl
import os
import select
import signal
import socket
import sys
import tempfile

STORE_MAX = 4096
KCMP_FILE, SYS_KCMP = 0, 312
KNOWN = {"READY=1", "STOPPING=1", "WATCHDOG=1", "FDSTORE=1", "FDSTOREREMOVE=1", "FDPOLL=0"}
LIBC = ctypes.CDLL(None, use_errno=True)


def same_file(one, other):
    me = os.getpid()
    return LIBC.syscall(SYS_KCMP, me, me, KCMP_FILE, one, other) == 0


class ServiceManager:
    def __init__(self, command, directory):
        self.command = command
        self.address = os.path.join(directory, "notify")
        self.notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.notify.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self.notify.bind(self.address)
        self.notify.setblocking(False)
        self.store = []  # (name, descriptor)
        self.epoll = select.epoll()
        self.epoll.register(self.notify, select.EPOLLIN)
        self.main = self.ended = None
        self.stopping = False

    def start(self):
        self.main = os.fork()
        if self.main == 0:
            # Move the descriptors above the target range first, so that none is overwritten.
            moved = [fcntl.fcntl(fd, fcntl.F_DUPFD, 3 + len(self.store)) for _, fd in self.store]
            for i, fd in enumerate(moved):
                os.dup2(fd, 3 + i)
            os.closerange(3 + len(moved), max([*moved, *(fd for _, fd in self.store), 64]) + 1)
            environment = {**os.environ, "NOTIFY_SOCKET": self.address}
            if moved:
                names = ":".join(name for name, _ in self.store)
                environment |= {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": str(len(moved)), "LISTEN_FDNAMES": names}
            signal.pthread_sigmask(signal.SIG_SETMASK, [])
            os.execve(self.command[0], self.command, environment)
        self.ended = os.pidfd_open(self.main)
        self.epoll.register(self.ended, select.EPOLLIN)

    def drop(self, descriptor):
        self.store = [kept for kept in self.store if kept[1] != descriptor]
        try:
            self.epoll.unregister(descriptor)
        except (FileNotFoundError, PermissionError):
            pass  # it was not polled
        os.close(descriptor)

    def read_notifications(self):
        while True:
            try:
                text, control, flags, _ = self.notify.recvmsg(4096, socket.CMSG_SPACE(12) + socket.CMSG_SPACE(4 * 253))
            except BlockingIOError:
                return
            fds, sender = array.array("i"), None
            for _, kind, data in control:
                if kind == socket.SCM_RIGHTS:
                    fds.frombytes(data)
                else:
                    sender = array.array("i", data)[0]
            if flags & (socket.MSG_TRUNC | socket.MSG_CTRUNC):
                sys.exit("a truncated notification")
            if sender != self.main:
                print(f"service manager: notification from {sender}, which is not the main process", flush=True)
                for fd in fds:
                    os.close(fd)
                continue
            self.handle(text.decode().rstrip("\n").split("\n"), list(fds))

    def handle(self, lines, fds):
        name = next((line[7:] for line in lines if line.startswith("FDNAME=")), None)
        unknown = [line for line in lines if line not in KNOWN and not line.startswith("FDNAME=")]
        if unknown or (fds and "FDSTORE=1" not in lines) or (name is not None and (":" in name or not 0 < len(name) < 256)):
            print(f"service manager: {lines} with {len(fds)} descriptors is invalid", flush=True)
            sys.exit(70)
        if "FDSTOREREMOVE=1" in lines:
            for _, fd in [kept for kept in self.store if kept[0] == name]:
                self.drop(fd)
        for fd in fds:
            if len(self.store) >= STORE_MAX or any(same_file(fd, kept) for _, kept in self.store):
                os.close(fd)
                continue
            self.store.append((name or "stored", fd))
            if "FDPOLL=0" not in lines:
                try:
                    # Epoll always reports hang-ups and errors, which remove the descriptor.
                    self.epoll.register(fd, 0)
                except PermissionError:
                    pass  # cannot be polled

    def look_at_signals(self, number):
        if number == signal.SIGTERM:
            self.stopping = True
            os.kill(self.main, signal.SIGTERM)
        elif number == signal.SIGUSR1:
            state = next(fd for name, fd in self.store if name == "hot-restart-state")
            os.pwrite(state, b"\xff", 8)
            print("service manager: the state is damaged", flush=True)

    def run(self):
        signals = [signal.SIGTERM, signal.SIGUSR1]
        signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        self.start()
        while True:
            events = [fd for fd, _ in self.epoll.poll(0.05)]
            self.read_notifications()  # before handling the exit of their sender
            for fd in [fd for _, fd in self.store if fd in events]:
                self.drop(fd)
            received = signal.sigtimedwait(signals, 0)
            if received:
                self.look_at_signals(received.si_signo)
            if self.ended in events:
                status = self.reap()
                if self.stopping or status == 2:  # RestartPreventExitStatus=2
                    return status
                self.start()

    def reap(self):
        _, status = os.waitpid(self.main, 0)
        self.read_notifications()
        self.epoll.unregister(self.ended)
        os.close(self.ended)
        return os.waitstatus_to_exitcode(status)


def main():
    with tempfile.TemporaryDirectory(prefix="sluice-notify-") as directory:
        status = ServiceManager(sys.argv[1:], directory).run()
    sys.exit(status if status >= 0 else 128 - status)


if __name__ == "__main__":
    main()
