"""The file operations that a Process runs. Relative paths start at the directory given to within()."""

import contextlib
import fcntl
import hashlib
import os
import random
import shutil
import socket
import stat
import subprocess
import tempfile

SIDE_FILES = ("-wal", "-journal", "-shm")
SUFFIXES = ("", *SIDE_FILES)
STATUS_FILES = (".primary", ".lag")
DATABASE, EMPTY = " database", " empty"  # tree() ends the description of a file named *.db with one of these


def within(directory, function, *arguments):
    with contextlib.chdir(directory):
        return function(*arguments)


def present(name, suffixes=SUFFIXES):
    return [suffix for suffix in suffixes if os.path.lexists(name + suffix)]


def remove(name, suffixes):
    """rm -f"""
    for suffix in suffixes:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name + suffix)


def transfer(tool, source, target, suffixes, match=True):
    """Copies or moves the files of a database in the order of `suffixes`.

    The target's side files are removed first, because SQLite would apply them to the new database.
    """
    remove(target, [suffix for suffix in suffixes if suffix or tool == "rm+cp"])
    for suffix in present(source, suffixes):
        if tool == "mv":
            os.rename(source + suffix, target + suffix)
        elif tool == "rsync":
            temporary = os.path.join(os.path.dirname(target), ".partial")
            shutil.copyfile(source + suffix, temporary)
            os.rename(temporary, target + suffix)
        else:
            shutil.copyfile(source + suffix, target + suffix)
    if tool == "cp" and match:
        match_side_files(target)


def transfer_main_file(tool, source, target, suffixes):
    """Like transfer(), but leaves out the source's side files."""
    remove(target, [suffix for suffix in suffixes if suffix])
    transfer(tool, source, target, [""], match=False)


def put_in_place(tool, source, target):
    """Replaces `target` with a private copy of the closed database `source`, by running a real tool."""
    remove(target, SIDE_FILES)
    with tempfile.TemporaryDirectory() as outside:
        copy = shutil.copyfile(source, os.path.join(outside, os.path.basename(target)))
        os.chmod(copy, 0o640)
        if tool != "tar":
            return command(*tool.split(), copy, target)
        subprocess.run(["tar", "-C", outside, "-cf", copy + ".tar", os.path.basename(target)], check=True)
        return command("tar", "-C", os.path.dirname(target) or ".", "-xf", copy + ".tar")


def copy_permissions(info, name):
    os.chown(name, info.st_uid, info.st_gid)
    os.chmod(name, stat.S_IMODE(info.st_mode))


def match_side_files(name, suffixes=SIDE_FILES):
    for suffix in present(name, suffixes):
        copy_permissions(os.stat(name), name + suffix)


def symlink(target, name):
    """Replaces `name` with a symbolic link atomically."""
    os.symlink(target, name + ".new")
    os.rename(name + ".new", name)


def may_write(name):
    """True if SQLite can write or create the database and its side files."""
    return os.access(os.path.dirname(name), os.W_OK) and (os.access(name, os.W_OK) or not os.path.exists(name))


def in_wal_mode(name):
    with open(name, "rb") as file:
        return file.read(20)[18:] == b"\2\2"


def is_locked(path):
    """Leaves out the end of SQLite's SHARED range, where a node guards its backing files."""
    with open(path, "r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 0x40000000 + 256)
        except OSError:
            return True
    return False


def has_wal(name):
    return in_wal_mode(name) or os.path.exists(name + "-wal")


def may_need_writer(name):
    """True if the database is in WAL mode or has a journal."""
    return in_wal_mode(name) or os.path.exists(name + "-journal")


def has_content(side_file):
    """True if the WAL or journal exists and begins with a header. SQLite zeroes the header of a finished journal."""
    with contextlib.suppress(FileNotFoundError), open(side_file, "rb") as file:
        return any(file.read(8))
    return False


def page_size(name):
    with open(name, "rb") as file:
        return int.from_bytes(file.read(18)[16:], "big")


def same_position(one, other):
    with open(one + "-pos", "rb") as first, open(other + "-pos", "rb") as second:
        return first.read() == second.read()


def command(*words):
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


def use_special_file(kind):
    """Creates and removes a FIFO, a socket or a preallocated file. Returns its attributes."""
    try:
        with open("note", "wb") as note, socket.socket(socket.AF_UNIX) as listener:
            if kind == "fifo":
                os.mkfifo("note2")
            elif kind == "socket":
                listener.bind("note2")
            else:
                os.posix_fallocate(note.fileno(), 0, 10000)
                os.rename("note", "note2")
        info = os.stat("note2")
        return stat.filemode(info.st_mode), info.st_uid, info.st_nlink, info.st_size
    finally:
        remove("note", ["", "2"])


def write(name, how, size, seed):
    """`how` is a mode of open(). With "r+b", the content goes into the middle of the file."""
    with open(name, how) as file:
        if how == "r+b":
            file.seek(os.path.getsize(name) // 2)
        file.write(random.Random(seed).randbytes(size))


def open_like_sqlite(name):
    os.close(os.open(name, os.O_RDWR | os.O_CREAT, 0o644))


def describe_content(path, info):
    if path.endswith(".db"):
        return DATABASE if info.st_size else EMPTY
    with open(path, "rb") as file:
        return f" {info.st_size} bytes, {info.st_nlink} links, {hashlib.sha256(file.read()).hexdigest()[:12]}"


def tree(directory, with_permissions):
    """Describes every entry by its relative path. Omits side files, which are local to a node."""
    entries = {}
    for name in os.listdir(directory):
        if name.endswith(SIDE_FILES) or name in STATUS_FILES:
            continue
        path = os.path.join(directory, name)
        info = os.lstat(path)
        mode = stat.filemode(info.st_mode)
        entries[name] = f"{mode} {info.st_uid}:{info.st_gid}" if with_permissions else mode[0]
        if stat.S_ISREG(info.st_mode):
            entries[name] += describe_content(path, info)
        elif stat.S_ISLNK(info.st_mode):
            entries[name] += " -> " + os.readlink(path)
        elif stat.S_ISDIR(info.st_mode):
            entries.update({f"{name}/{child}": text for child, text in tree(path, with_permissions).items()})
    return entries
