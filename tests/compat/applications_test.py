"""Runs the applications in apps/, which write on the primary and then check the replica."""

import os
import shutil
import subprocess
import sys

from cases import as_root
from compat_case import CompatCase

APPS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "apps")


class Applications(CompatCase):
    def run_on_both_nodes(self, interpreter, name):
        with as_root():
            program = shutil.copyfile(os.path.join(APPS, name), os.path.join(self.root, name))

        def run(role, node):
            done = subprocess.run([interpreter, program, role, node.mount, self.root], capture_output=True, text=True,
                                  errors="replace", timeout=300, check=False)
            self.assertEqual(done.returncode, 0, f"{role}: {done.stdout}{done.stderr}\n{node.log_tail()}")

        primary, replica = self.pair()
        run("write", primary)
        self.assert_same_databases(primary, replica)
        run("read", replica)
        replica.stop()
        primary.stop()

    def test_python(self):
        self.run_on_both_nodes(sys.executable, "python_app.py")

    def test_shell(self):
        self.run_on_both_nodes("/bin/sh", "shell_app.sh")
