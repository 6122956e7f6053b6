"""What a client on a replica cannot do with write forwarding. Such a step runs on the primary instead.

docs/internals/testing.md has the same list. Every other difference between a replica and the plain directory is a failure.
"""


def can_set_journal_mode(uses_wal, journal):
    """To leave WAL mode, SQLite must be the only user of the WAL, but the replica uses it too.

    Without a journal on disk, the replica could not report a failed commit, so it refuses the write.
    """
    return journal in (None, "wal") or not (uses_wal or journal in ("memory", "off"))


def can_write(in_wal_mode, uses_wal):
    """Connections keep their WAL when the primary leaves WAL mode, and VACUUM or .backup would store that mode again.

    The test closes these connections instead.
    """
    return in_wal_mode or not uses_wal


def can_lock_exclusively(uses_wal, journal):
    """With locking_mode = EXCLUSIVE, SQLite must be the only user of the WAL too."""
    return journal != "wal" and not uses_wal


def can_back_up(changes_page_size):
    """A transaction cannot change the page size."""
    return not changes_page_size


def can_transfer(tool):
    """A client cannot copy a database into the mount. It can rename one, without its side files."""
    return tool == "mv"


def can_remove_listed_files(wal_is_open):
    """The -wal and -shm of an open database vanish with it, so a program that has listed them gets ENOENT."""
    return not wal_is_open


def can_write_file(exists, how):
    """A replica creates and replaces ordinary files, but never modifies one."""
    return not exists or how in ("wb", "xb")
