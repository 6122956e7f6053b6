"""Locations of the SQLite drivers that tests/compat/drivers/install provides."""

import os

# Outside the source tree, which the tests' ordinary user may be unable to read.
PREFIX = "/opt/sluice-tests"
# An interpreter with the modules apsw, sqlcipher3 and turso.
PYTHON = os.path.join(PREFIX, "python", "bin", "python")
