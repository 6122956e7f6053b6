"""A planned stop or handoff loses nothing, even if the last commit takes long to reach another node."""

import concurrent.futures
import contextlib
import os
import signal
import subprocess

from cases import ClusterCase, as_root, connect, count, fill, settled_position, wait_until

# The last commit takes about eight seconds, which is longer than the lease.
RATE = "4mbit"
LAST_COMMIT_BYTES = 4_000_000
TTL = "5s"


@as_root()
def tc(*words):
    subprocess.run(["tc", *words], check=True, timeout=30)


class HandoffCase(ClusterCase):
    def lag(self, primary, replica):
        """Commits the second row of app.db, on a link that is too slow to deliver it soon."""
        with contextlib.closing(connect(primary.path("app.db"))) as db:
            db.execute("PRAGMA journal_mode=wal")
            fill(db, 1)
            settled_position(primary, replica, "app.db")
            wait_until(lambda: self.counts_on_replica(primary), 30, "the primary knows that the replica has caught up")
            tc("qdisc", "add", "dev", "lo", "root", "handle", "1:", "htb")
            self.addCleanup(self.free_link)
            self.is_slow = True
            tc("class", "add", "dev", "lo", "parent", "1:", "classid", "1:2", "htb", "rate", RATE, "burst", "128k", "quantum", "60000")
            tc("filter", "add", "dev", "lo", "parent", "1:", "protocol", "ip", "u32", "match", "ip", "src", primary.host,
               "match", "ip", "sport", str(primary.port), "0xffff", "flowid", "1:2")
            db.execute("INSERT INTO t VALUES(1, randomblob(?))", (LAST_COMMIT_BYTES,))

    def free_link(self):
        if self.is_slow:
            tc("qdisc", "del", "dev", "lo", "root")
        self.is_slow = False

    @staticmethod
    def counts_on_replica(primary):
        status = primary.status()
        if "election" in status:
            return [member["in_sync"] for member in status["election"]["members"]] == [True, True]
        return "caught up to the start of epoch" in primary.log_tail(100)


class FormerPrimary(ClusterCase):
    def test_becomes_ready_although_a_client_has_an_empty_file_of_a_deleted_name_open(self):
        primary, replica = self.elected_pair()
        with contextlib.closing(connect(primary.path("a.db"))) as db:
            fill(db, 1)
        os.unlink(primary.path("a.db"))
        client = self.connection_process(primary.path("a.db"))
        for statement in ("PRAGMA cache_size=2", "BEGIN", "CREATE TABLE t AS SELECT randomblob(100000)", "ROLLBACK"):
            client.execute(statement)
        wait_until(lambda: HandoffCase.counts_on_replica(primary), 30, "the replica is in sync")
        self.sluice("cluster", "promote", "--url", replica.url)
        primary.wait_ready(20)
        self.assertFalse(primary.is_primary())


class Elected(HandoffCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.elected_pair(ttl=TTL)
        self.lag(self.primary, self.replica)

    def assert_replica_leads_with_the_last_commit(self):
        self.replica.wait_primary()
        self.assertEqual(count(self.replica.path("app.db")), 2)

    def assert_replica_waits_for_the_former_primary(self):
        self.free_link()
        wait_until(lambda: self.replica.status()["election"]["state"] == "stale", 60, self.replica.log_tail)
        self.assertIn(self.primary.name, self.replica.status()["election"]["waits_for"])
        self.primary.start()
        wait_until(lambda: self.primary.is_primary() or self.replica.is_primary(), 60, self.primary.log_tail)
        wait_until(lambda: count(self.replica.path("app.db")) == 2, 30, "the replica shows the commit")

    def test_stop_waits_for_the_last_commit(self):
        self.primary.stop()
        self.assert_replica_leads_with_the_last_commit()

    def test_stop_waits_for_a_member_that_is_no_longer_in_sync(self):
        with contextlib.closing(connect(self.primary.path("app.db"))) as db:  # makes the transfer outlast the wait below
            db.execute("INSERT INTO t VALUES(2, randomblob(?))", (3 * LAST_COMMIT_BYTES,))
        wait_until(lambda: not self.counts_on_replica(self.primary), 30, "the lag shows")
        self.primary.stop(seconds=120)
        self.replica.wait_primary()
        self.assertEqual(count(self.replica.path("app.db")), 3)

    def test_promote_waits_for_the_last_commit(self):
        self.sluice("cluster", "promote", "--url", self.replica.url)
        self.assert_replica_leads_with_the_last_commit()

    def test_stop_that_cannot_hand_over_names_the_database_and_fails(self):
        self.replica.suspend()
        self.primary.stop(status=1)
        self.assertIn("lacks the last commits of app.db", self.primary.log_tail())
        self.replica.resume()
        self.assert_replica_waits_for_the_former_primary()

    def test_stop_fails_if_the_only_other_member_has_been_down_for_a_while(self):
        self.replica.kill()
        self.replica.detach_dead()
        wait_until(lambda: not self.counts_on_replica(self.primary), 30, "the record shows the absence")
        self.primary.stop(status=1)
        self.replica.start()
        self.assert_replica_waits_for_the_former_primary()

    def test_primary_leads_again_after_a_failed_promotion(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            promotion = pool.submit(self.sluice, "cluster", "promote", "--url", self.primary.url, self.replica.name, code=3)
            wait_until(lambda: "handing over" in self.primary.log_tail() or promotion.done(), 30, self.primary.log_tail)
            self.assertIn("handing over", self.primary.log_tail(), promotion.done() and promotion.result())
            self.replica.suspend()
            promotion.result()
        self.replica.resume()
        self.primary.wait_primary()
        self.assertEqual(count(self.primary.path("app.db")), 2)

    def test_lagging_member_does_not_lead_if_the_stop_is_cut_short(self):
        self.replica.suspend()  # otherwise the transfer can end before the status has crossed the slow link
        self.primary.process.send_signal(signal.SIGTERM)
        wait_until(lambda: not self.counts_on_replica(self.primary), 30, "the record shows the lag")
        self.assertEqual(self.primary.status()["election"]["state"], "stepping down")
        self.primary.kill()
        self.primary.detach_dead()
        self.replica.resume()
        self.assert_replica_waits_for_the_former_primary()


class Static(HandoffCase):
    def setUp(self):
        super().setUp()
        self.primary, self.replica = self.pair()
        self.lag(self.primary, self.replica)

    def test_stop_waits_for_the_last_commit(self):
        self.primary.stop()
        wait_until(lambda: count(self.replica.path("app.db")) == 2, 30, "the replica shows the commit")

    def test_stop_that_cannot_hand_over_names_the_database_and_fails(self):
        self.replica.suspend()
        self.primary.stop(status=1)
        self.replica.resume()
        self.assertIn("lacks the last commits of app.db", self.primary.log_tail())
