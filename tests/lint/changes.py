"""Asks git what is new. The linters leave older files and lines as they are."""

import os
import re
import subprocess
import sys
from pathlib import Path

# Release 0.3.0. Everything after it is new.
LAST_UNLINTED = "780a7469"
HUNK = re.compile(r"@@ -\S+ \+(?P<first>\d+)(?:,(?P<count>\d+))? @@")


def git(*arguments):
    # The tests run as root, also in another user's checkout.
    command = ["git", "-c", "safe.directory=*", "-c", "core.quotePath=false", *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, errors="replace", check=True).stdout


def require_history(commit):
    """Ends the program unless the checkout has `commit`. An archive of the sources has no changes, and passes."""
    if not Path(".git").exists() and os.environ.get("CI") != "true":
        print("lint: this does not apply, because the sources are not a git checkout")
        sys.exit(0)
    try:
        git("merge-base", "--is-ancestor", commit, "HEAD")
    except subprocess.CalledProcessError:
        sys.exit(f"lint: the history lacks the commit {commit}; in a shallow clone, run git fetch --unshallow")


def untracked_files():
    return git("ls-files", "-z", "--others", "--exclude-standard").split("\0")[:-1]


def new_files(commit):
    """Returns the regular files of the working tree that `commit` has under no name."""
    added = git("diff", "-z", "--name-only", "--find-renames", "--diff-filter=A", commit).split("\0")[:-1]
    return sorted(path for path in added + untracked_files() if Path(path).is_file() and not Path(path).is_symlink())


def changed_lines(commit, suffixes):
    """Returns the ranges [first, last] of the lines that were added or changed since `commit`, for each file."""
    ranges = {path: [[1, sys.maxsize >> 32]] for path in untracked_files() if path.endswith(suffixes)}
    patterns = [f"*{suffix}" for suffix in suffixes]
    difference = git("diff", "--find-renames", "--unified=0", "--no-prefix", "--no-ext-diff", "--no-color", commit, "--", *patterns)
    path, previous = "", ""
    for line in difference.splitlines():
        if line.startswith("+++ ") and previous.startswith("--- "):
            path = line.removeprefix("+++ ").rstrip("\t")
        elif (hunk := HUNK.match(line)) and hunk["count"] != "0":
            first = int(hunk["first"])
            ranges.setdefault(path, []).append([first, first + int(hunk["count"] or 1) - 1])
        previous = line
    return ranges
