"""Tests storage/tree/start_repairs.h: each test leaves on a killed node's disk what a crash can leave."""

import os
import shutil
import stat

from cases import as_root, settle
from files_test import FilesCase, assert_same_tree, read, shell, write

ID = "user.sluice.id"


def backing(node, name):
    return os.path.join(node.data, "fs", name)


@as_root()
def place_twin(node, original, name, content):
    """Gives `name` a new inode with the id of `original`, as the first step of a new version does."""
    staged = os.path.join(node.data, "staged")
    write(staged, content)
    os.setxattr(staged, ID, os.getxattr(backing(node, original), ID))
    os.rename(staged, backing(node, name))


@as_root()
def unacknowledged(node):
    return [read(os.path.join(top, name)) for top, _, names in os.walk(node.data + "/lost+found/unacknowledged") for name in names]


class ManifestWins(FilesCase):
    def killed_pair(self, script):
        nodes = self.pair()
        shell(nodes[0], script)
        settle(*nodes)
        for node in reversed(nodes):
            node.kill()
        return nodes

    def assert_linked(self, node, content):
        self.assertTrue(os.path.samefile(node.path("a"), node.path("d/b")))
        self.assertEqual(read(node.path("a")), content)

    def test_hard_links_stay_one_file(self):
        primary, replica = self.killed_pair("mkdir d; echo old >a; ln a d/b")
        place_twin(replica, "a", "a", b"newer\n")
        place_twin(primary, "a", "d/b", b"newer\n")
        for node in replica, primary:
            node.start()
            self.assert_linked(node, b"old\n")
            self.assertEqual(unacknowledged(node), [b"newer\n"])
        shell(primary, "echo more >>a")
        assert_same_tree(primary, replica)
        self.assert_linked(replica, b"old\nmore\n")

    def test_hard_links_survive_a_copy_of_the_data_directory_without_them(self):
        primary, _ = self.killed_pair("mkdir d; echo old >a; ln a d/b")
        with as_root():
            os.unlink(backing(primary, "a"))
            shutil.copy2(backing(primary, "d/b"), backing(primary, "a"))
            os.removexattr(backing(primary, "a"), ID)
        primary.start()
        self.assert_linked(primary, b"old\n")
        self.assertEqual(unacknowledged(primary), [])

    def test_file_that_was_put_in_place_of_a_link_stays(self):
        primary, _ = self.killed_pair("mkdir d; echo old >a; ln a d/b")
        with as_root():
            os.unlink(backing(primary, "a"))
            write(backing(primary, "a"), b"edited\n")
        primary.start()
        self.assertEqual([read(primary.path(name)) for name in ("a", "d/b")], [b"edited\n", b"old\n"])

    def test_half_renamed_file_has_one_name(self):
        _, replica = self.killed_pair("echo old >a")
        place_twin(replica, "a", "b", b"newer\n")
        replica.start()
        self.assertEqual((os.listdir(replica.mount), read(replica.path("a"))), (["a"], b"old\n"))

    def test_mode_returns_even_if_the_id_is_lost(self):
        _, replica = self.killed_pair("echo secret >a; chmod 600 a")
        with as_root():
            os.chmod(backing(replica, "a"), 0o644)
            os.removexattr(backing(replica, "a"), ID)
        replica.start()
        self.assertEqual(stat.S_IMODE(os.stat(replica.path("a")).st_mode), 0o600)

    def test_newer_private_file_does_not_get_the_mode_of_the_listed_one(self):
        _, replica = self.killed_pair("echo public >a")
        with as_root():
            os.unlink(backing(replica, "a"))
            write(backing(replica, "a"), b"a secret\n")
            os.chmod(backing(replica, "a"), 0o600)
        replica.start()
        self.assertEqual(stat.S_IMODE(os.stat(replica.path("a")).st_mode), 0o600)
