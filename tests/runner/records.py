"""Remembers which tests have passed with which inputs.

A result is stored under a key, which is a digest of everything that the result depends on. Nothing is ever
invalidated: after a change, a test simply has another key. So the records hold for every checkout on the machine.
"""

import hashlib
import os
import re
from pathlib import Path

from parts import CODE, RELEASE_INPUTS

# Variables such as SLUICE_TEST_IO and SLUICE_SEED change what the tests do.
SETTINGS = sorted(item for item in os.environ.items() if item[0].startswith("SLUICE_"))
GENERATED = {"build", ".git", ".cache", ".hypothesis", "__pycache__", "node_modules", "compile_commands.json", "nohup.out"}
MODULE = re.compile(r"\b\w+_test\b")
IMPORTED_MODULE = re.compile(r"(?:from|import) (\w+_test)\b")


def digest(*values):
    return hashlib.sha256(repr(values).encode()).hexdigest()[:32]


def is_code(path):
    """A new folder counts as code, so that it cannot be forgotten. A stray file in the top folder, such as a log, does not."""
    if "/" not in path:
        return path.startswith(("CMake", ".clang"))
    return not path.startswith(("tests/", "docs/", "deploy/", ".github/", ".ci/")) and not path.endswith(".md")


def list_files():
    """Yields the files of the source tree, which is the current folder."""
    for folder, folders, names in os.walk("."):
        folders[:] = [name for name in folders if name not in GENERATED]
        for name in names:
            if name not in GENERATED and not (folder == "." and name.endswith(".log")) and Path(folder, name).is_file():
                yield str(Path(folder, name))


class Inputs:
    """What a part's results depend on, as it is now: its definition, its files, the settings and the system's version."""

    def __init__(self, part, for_release=False):
        prefixes = (*part.inputs, *RELEASE_INPUTS) if for_release else part.inputs
        self.versions = {}  # by path: whether the file is executable, and its digest
        self._imports = {}  # by path: the test modules that the file imports
        for path in sorted(list_files()):
            if path.startswith(prefixes) or (CODE in prefixes and is_code(path)):
                content = Path(path).read_bytes()
                self.versions[path] = os.access(path, os.X_OK), hashlib.sha256(content).hexdigest()
                self._imports[path] = set(IMPORTED_MODULE.findall(content.decode(errors="replace")))
        # A Python test module does not concern the tests of other modules, and a list of cases only selects tests.
        self._modules = {path: Path(path).stem for path in self.versions if path.endswith("_test.py")}
        shared = [path for path in self.versions if path not in self._modules and not path.endswith("_cases")]
        self._shared_imports = set().union(*(self._imports[path] for path in shared))
        debian = Path("/etc/debian_version")
        system = os.uname().release, os.uname().machine, debian.read_text(encoding="ascii") if debian.exists() else ""
        self._shared = digest(part, system, SETTINGS, [(path, self.versions[path]) for path in shared])
        # The key of the part as a whole.
        self.key = digest(self._shared, self.versions)

    def key_of(self, definition):
        """Returns the key of one test. `definition` is a text with its name, command and properties."""
        if "unittest" not in definition:  # it may read any file, as the link check does
            return digest(self.key, definition)
        needed = set()
        names = set(MODULE.findall(definition)) | self._shared_imports
        while found := {path for path, name in self._modules.items() if name in names} - needed:
            needed |= found
            names = set().union(*(self._imports[path] for path in found))
        return digest(self._shared, definition, [(path, self.versions[path]) for path in sorted(needed)])

    def changes_since(self, earlier):
        """Returns the paths of the files that differ."""
        return sorted({path for path, _ in self.versions.items() ^ earlier.versions.items()})


class Records:
    """The results of one part, in a file with one line for each: `passed KEY`, `failed KEY` or `unknown KEY`.

    The last line of a key counts. Each line is appended at once, so that an interrupted run loses nothing.
    """

    def __init__(self, path):
        self._path = path
        path.touch()
        lines = (line.partition(" ") for line in path.read_text(encoding="ascii", errors="replace").splitlines())
        self._results = {key: result for result, _, key in lines}
        self._replaced = {}  # the former results of the keys that add() has received

    def result(self, key):
        return self._results.get(key, "unknown")

    def add(self, result, keys):
        with open(self._path, "a", encoding="ascii") as file:
            for key in keys:
                self._replaced.setdefault(key, self.result(key))
                self._results[key] = result
                file.write(f"{result} {key}\n")

    def undo_additions(self):
        for key, result in list(self._replaced.items()):
            self.add(result, [key])
