"""Fixture of the compatibility tests."""

import glob
import os

from cases import ClusterCase, settled_position, wait_until
from drivers import PREFIX
from nodes import first_difference


def databases(node):
    return sorted(glob.glob("**/*.db", root_dir=node.mount, recursive=True))


class CompatCase(ClusterCase):
    def setUp(self):
        self.assertTrue(os.path.isdir(PREFIX), "the drivers are not installed; run deploy/setup --nightly")
        super().setUp()

    def assert_same_databases(self, primary, replica):
        """Waits for the replica, then compares the exports of all databases byte by byte."""
        names = databases(primary)
        self.assertTrue(names)
        wait_until(lambda: databases(replica) == names, 60, "the replica has the same databases")
        images = [os.path.join(self.root, node.name + ".image") for node in (primary, replica)]
        for name in names:
            settled_position(primary, replica, name)
            primary.export(name, images[0])
            replica.export(name, images[1])
            self.assertIsNone(first_difference(*images), name)
