"""After the retention time, a deleted database leaves only its name and position, on every node."""

import concurrent.futures
import contextlib
import os
import pathlib

from cases import ClusterCase, as_root, connect, settled_position, wait_until

RETENTION = ["--retention", "500ms", "--set", "data.retention-monitor-interval=100ms"]
NAME = "tenant.db"
OLD_ROW = "Xq3Vz8Kw5Jr1Tb7N"  # does not compress


def write(node, row, commits=1, name=NAME):
    with contextlib.closing(connect(node.path(name))) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t(x)")
        for _ in range(commits):
            db.execute("INSERT INTO t VALUES(?)", (row,))


def rows(node):
    with contextlib.closing(connect(node.path(NAME))) as db:
        return [row for row, in db.execute("SELECT x FROM t")]


@as_root()
def files_with_the_old_row(node):
    found = []
    # Unlike rglob(), os.walk() skips a directory that the node removes meanwhile.
    for path in (pathlib.Path(directory, name) for directory, _, names in os.walk(node.data) for name in names):
        with contextlib.suppress(OSError):
            if OLD_ROW.encode() in path.read_bytes():
                found.append(path)
    return found


@as_root()
def traces(node):
    names = [os.path.join(directory, name) for directory, subdirectories, files in os.walk(node.data)
             for name in subdirectories + files if "tenant" in name and directory != node.data + "/fs"]
    metrics = [line for line in node.get("/metrics")[1].decode().splitlines() if "tenant" in line]
    descriptors = []
    for link in pathlib.Path(f"/proc/{node.worker()}/fd").iterdir():
        with contextlib.suppress(OSError):
            descriptors.append(os.readlink(link))
    unlinked = [path for path in descriptors if "tenant" in path and path.endswith("(deleted)")]
    return [*files_with_the_old_row(node), *names, *metrics, *unlinked]


class Deletion(ClusterCase):
    def wait_gone(self, *nodes):
        for node in nodes:
            wait_until(lambda: not traces(node), 30, lambda: f"{traces(node)}\n{node.log_tail()}", interval=0.05)

    def retaining_pair(self, *extra):
        primary = self.node("primary", extra=[*RETENTION, *extra])
        replica = self.node("replica", primary, [*RETENTION, "--replica-writes", "forward"])
        replica.wait_ready()
        return primary, replica

    def test_nothing_remains_and_a_new_database_still_waits_for_the_quorum(self):
        primary, replica = self.retaining_pair("--sync", "2", "--sync-timeout", "60s")
        write(primary, OLD_ROW, 5)
        settled_position(primary, replica, NAME)
        write(replica, OLD_ROW)
        connect(primary.path("tenant-without-content.db")).close()
        for name in (NAME, "tenant-without-content.db"):
            os.unlink(primary.path(name))
        self.wait_gone(primary, replica)
        replica.stop()
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            commit = pool.submit(write, primary, "new")
            wait_until(lambda: primary.status()["sync"]["waiting"] == 1, 30, "the first commit waits")
            replica.start()
            commit.result()
        settled_position(primary, replica, NAME)
        self.assertEqual(rows(replica), ["new"])

    def test_replica_that_was_away_deletes_its_copy(self):
        primary, replica = self.retaining_pair()
        write(primary, OLD_ROW)
        settled_position(primary, replica, NAME)
        replica.stop()
        write(primary, OLD_ROW)
        os.unlink(primary.path(NAME))
        self.wait_gone(primary)
        primary.stop()
        primary.start()
        replica.start()
        replica.wait_ready()
        self.wait_gone(primary, replica)
        self.assertEqual(replica.list_data("lost+found"), [])
        write(replica, "new")
        for node in (replica, primary):
            node.kill()
            node.detach_dead()
            node.start()
            self.assertEqual(rows(node), ["new"])
            node.verify(NAME)

    def test_reused_name_keeps_no_old_pages(self):
        primary, replica = self.retaining_pair()
        write(primary, OLD_ROW)
        settled_position(primary, replica, NAME)
        os.unlink(primary.path(NAME))
        write(primary, "new")
        settled_position(primary, replica, NAME)
        for node in (primary, replica):
            wait_until(lambda: not files_with_the_old_row(node), 30, lambda: files_with_the_old_row(node), interval=0.05)

    def test_promotion_takes_over_a_deletion_without_fetching_the_database(self):
        first, second = self.elected_pair()
        second.stop()
        write(first, OLD_ROW, 3)
        last_txid = int(first.position(NAME).split("/")[0], 16)
        os.unlink(first.path(NAME))
        write(first, "kept", name="kept.db")
        wait_until(lambda: all(one["log"]["durable"] == one["txid"] for one in first.status()["databases"]), 30, "the deletion is durable")
        second.start()
        second.wait_ready()
        settled_position(first, second, "kept.db")
        second.promote()
        self.assertEqual(traces(second), [])
        write(second, "new")
        self.assertGreater(int(second.position(NAME).split("/")[0], 16), last_txid)
        settled_position(second, first, NAME)
        self.assertEqual((rows(first), first.list_data("lost+found")), (["new"], []))
