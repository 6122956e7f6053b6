"""Child processes that act for a user. The driver never touches a mount itself, so it can report a hang."""

import dataclasses
import errno
import multiprocessing
import os
import sqlite3

from nodes import PATIENCE, TestFailure

UIDS = {"alice": 1001, "bob": 1002, "root": 0}
GROUP = 2000  # the group of every process
OTHER_GROUP = 2001  # has no members


@dataclasses.dataclass(frozen=True)
class Error:
    """The result of a failed call. `code` is a name such as EACCES or SQLITE_BUSY."""
    code: str
    message: str = dataclasses.field(default="", compare=False)


class Process:
    """Runs module-level functions as `user`."""

    def __init__(self, user):
        self.user = user
        self._pipe, child_end = multiprocessing.Pipe()
        self._child = multiprocessing.get_context("fork").Process(target=self._serve, args=[child_end], daemon=True)
        self._child.start()
        child_end.close()

    def _serve(self, pipe):
        self._pipe.close()
        os.chdir("/")  # files.within() returns to this directory, and the checkout may be private
        os.setgroups([])
        os.setgid(GROUP)
        os.setuid(UIDS[self.user])
        while True:
            try:
                function, arguments = pipe.recv()
                result = function(*arguments)
            except EOFError:
                return
            except sqlite3.Error as error:
                result = Error(getattr(error, "sqlite_errorname", type(error).__name__), str(error))
            except OSError as error:
                result = Error(errno.errorcode[error.errno], str(error))
            pipe.send(result)

    def attempt(self, function, *arguments):
        """Returns the function's result or an Error. Raises TestFailure if the process hangs or dies."""
        self._pipe.send((function, arguments))
        if not self._pipe.poll(30 * PATIENCE):
            raise TestFailure(f"{function.__name__}{arguments} hangs for {self.user}")
        try:
            return self._pipe.recv()
        except EOFError:
            raise TestFailure(f"{self.user}'s process died in {function.__name__}{arguments}") from None

    def call(self, function, *arguments):
        """Like attempt(), but an Error raises TestFailure."""
        result = self.attempt(function, *arguments)
        if isinstance(result, Error):
            raise TestFailure(f"{function.__name__}{arguments} fails for {self.user}: {result}")
        return result

    def kill(self):
        self._child.kill()
        self._child.join(5)  # a process that waits for a hung node ends with that node
        self._pipe.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
