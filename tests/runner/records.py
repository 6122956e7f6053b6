"""Remembers which tests have passed with which inputs.

A result is stored under a key, which is a digest of everything that the result depends on. Nothing is ever
invalidated: after a change, a test simply has another key. So the records hold for every checkout on the machine.
"""

import hashlib
import os
import re
from pathlib import Path

from parts import CODE

GENERATED = {"build", ".git", ".cache", ".hypothesis", "__pycache__", "node_modules", "compile_commands.json"}
MODULE = re.compile(r"\b\w+_test\b")
IMPORTED_MODULE = re.compile(r"(?:from|import) (\w+_test)\b")


def digest(*values):
    return hashlib.sha256(repr(values).encode()).hexdigest()[:32]


def is_code(path):
    """A new folder counts as code, so that it cannot be forgotten."""
    return not path.startswith(("tests/", "docs/", "deploy/", ".github/", ".ci/")) and not path.endswith(".md")


def list_files(top):
    for folder, folders, names in os.walk(top):
        folders[:] = [name for name in folders if name not in GENERATED]
        for name in names:
            if name not in GENERATED and Path(folder, name).is_file():
                yield str(Path(folder, name).relative_to(top))


class Inputs:
    """What a part's results depend on, as it is now: the part's definition, its files and the system's version."""

    def __init__(self, top, part, with_code=False):
        prefixes = (*part.inputs, CODE) if with_code else part.inputs
        paths = sorted(path for path in list_files(top) if path.startswith(prefixes) or (CODE in prefixes and is_code(path)))
        # A Python test module concerns only the tests that import it, and a list of cases only selects tests.
        shared, case_lists = [], []
        self._modules = {}  # by name: the digests of the files, and the modules that they import
        self._shared_imports = set()
        for path in paths:
            file = Path(top, path)
            content = file.read_bytes()
            version = path, os.access(file, os.X_OK), hashlib.sha256(content).hexdigest()
            imports = set(IMPORTED_MODULE.findall(content.decode(errors="replace")))
            if path.endswith("_test.py"):
                versions, imported = self._modules.setdefault(file.stem, ([], set()))
                versions.append(version)
                imported |= imports
            elif path.endswith("_cases"):
                case_lists.append(version)
            else:
                shared.append(version)
                self._shared_imports |= imports
        debian = Path("/etc/debian_version")
        system = os.uname().release, os.uname().machine, debian.read_text(encoding="ascii") if debian.exists() else ""
        self._shared = digest(part, system, shared)
        # The key of the part as a whole.
        self.key = digest(self._shared, case_lists, [versions for versions, _ in self._modules.values()])

    def key_of(self, definition):
        """Returns the key of one test. `definition` is a text with its name, command and properties."""
        needed = set()
        pending = set(MODULE.findall(definition)) | self._shared_imports
        while pending:
            name = pending.pop()
            if name in self._modules and name not in needed:
                needed.add(name)
                pending |= self._modules[name][1]
        return digest(self._shared, definition, [self._modules[name][0] for name in sorted(needed)])


class Records:
    """The results of one part, in a file with one line for each: `passed KEY` or `failed KEY`.

    Each line is written at once, so that an interrupted run loses nothing.
    """

    def __init__(self, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        self._path = path
        self._size_before = path.stat().st_size
        lines = (line.partition(" ") for line in path.read_text(encoding="ascii", errors="replace").splitlines())
        self._earlier = {key: result for result, _, key in lines}  # the last result counts

    def earlier_result(self, key):
        """Returns "passed", "failed" or None. It does not include what add() has added."""
        return self._earlier.get(key)

    def add(self, result, keys):
        with open(self._path, "a", encoding="ascii") as file:
            file.writelines(f"{result} {key}\n" for key in keys)

    def forget_additions(self):
        os.truncate(self._path, self._size_before)
