"""Ages count only the time since a message was due, and metrics follow the current topics and listeners."""

import json

import support
from support import HOUR_MS, clock, until

DAY_MS = 24 * HOUR_MS


def series(db, name):
    """Returns the values of one metric by their labels after the queue."""
    lines = [line.rpartition(" ") for line in db.one("SELECT msg_metrics()").splitlines()]
    prefix = name + '{queue="msg",'
    return {key[len(prefix) : -1]: float(value) for key, _, value in lines if key.startswith(prefix)}


def hours(ms):
    return None if ms is None else ms // HOUR_MS


class Ages(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db("n")

    def assert_age(self, expected):
        """The queue's only topic has this age, in whole hours, wherever it is shown."""
        at = self.n.one("SELECT msg_sample()")
        for table in ("msg_topics", "msg_queues", f"msg_history WHERE time = {at}"):
            ages = self.n.column(f"SELECT oldest_age_ms FROM {table}")
            self.assertEqual([hours(age) for age in ages], [expected], table)
        self.assertEqual(series(self.n, "msg_oldest_age_seconds")['topic="t"'] // 3600, expected or 0)

    def test_a_job_is_as_old_as_its_wait_since_it_was_due(self):
        for options in ({}, {"ttl_ms": 30 * DAY_MS}, {"group": "g"}, {"recipient": "n"}):
            with self.subTest(**options):
                job = self.n.enqueue("t", delay_ms=7 * DAY_MS, **options)
                clock.advance(DAY_MS)
                self.assert_age(None)
                clock.advance(6 * DAY_MS + 2 * HOUR_MS)
                self.assertEqual(hours(self.n.one("SELECT oldest_age_ms FROM msg_topics")), 2)
                self.assert_age(2)  # The sample has swept the job.
                self.assertEqual(self.n.claim("t", HOUR_MS)["id"], job)
                self.assert_age(2)
                self.assertEqual(self.n.one("SELECT msg_ack(?)", job), 1)

    def test_a_broadcast_is_as_old_as_its_wait_since_it_was_due(self):
        self.n.send("t", delay_ms=DAY_MS, ttl_ms=DAY_MS)
        clock.advance(HOUR_MS)
        self.assert_age(None)
        clock.advance(DAY_MS)
        self.assert_age(1)

    def test_a_job_that_waits_for_its_retry_has_no_age(self):
        job = self.n.enqueue("t")
        clock.advance(DAY_MS)
        token = self.n.claim("t", HOUR_MS)["token"]
        self.assertEqual(self.n.one("SELECT msg_release(?, ?, ?)", job, token, DAY_MS), 1)
        self.assert_age(None)
        clock.advance(DAY_MS + HOUR_MS)
        self.assert_age(1)

    def test_a_blocked_job_counts_only_when_it_is_due(self):
        self.n.enqueue("t", group="g", delay_ms=7 * DAY_MS)
        self.n.enqueue("t", group="g", delay_ms=DAY_MS)
        clock.advance(HOUR_MS)
        self.assert_age(None)
        clock.advance(DAY_MS)
        self.assert_age(1)

    def test_the_longest_wait_is_found_among_early_and_backdated_jobs(self):
        for options in ({}, {"ttl_ms": 30 * DAY_MS}):
            with self.subTest(**options):
                self.n.enqueue("t", delay_ms=DAY_MS, priority=1, **options)
                clock.advance(DAY_MS - 3 * HOUR_MS)
                self.n.enqueue("t", priority=2, **options)
                clock.advance(4 * HOUR_MS)
                self.assert_age(4)
                self.n.enqueue("t", deliver_at=clock.now_ms() - 100 * DAY_MS, **options)
                self.assert_age(4)
                self.n.one("SELECT msg_purge('t')")

    def test_an_expired_message_has_no_age(self):
        self.n.enqueue("t", ttl_ms=HOUR_MS)
        self.n.enqueue("t", ttl_ms=HOUR_MS, recipient="n")
        self.n.send("t", ttl_ms=HOUR_MS)
        self.n.enqueue("t", ttl_ms=DAY_MS, delay_ms=DAY_MS)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.n.rows("SELECT depth, ready, oldest_age_ms FROM msg_topics"), [(1, 0, None)])

    def test_a_lane_is_as_old_as_its_wait_since_it_was_due(self):
        age = "SELECT oldest_age_ms FROM msg_lanes WHERE owner = 'n'"
        self.n.enqueue("t", recipient="n", delay_ms=DAY_MS)
        clock.advance(HOUR_MS)
        self.assertIsNone(self.n.one(age))
        clock.advance(DAY_MS)
        self.n.enqueue("t", recipient="n", deliver_at=clock.now_ms() - 100 * DAY_MS)
        self.n.one("SELECT msg_sample()")
        self.assertEqual(hours(self.n.one(age)), 1)


class Series(support.Case):
    def test_an_emptied_topic_keeps_gauges_of_zero(self):
        n = self.db("n")
        n.enqueue("before")
        n.one("SELECT msg_sample()")
        n.enqueue("t")
        n.one("SELECT msg_purge('t')")
        self.assertEqual(series(n, "msg_messages")['topic="t",state="ready"'], 0)
        self.assertIn('topic="before"', series(n, "msg_acked_total"))

    def test_a_new_topic_gets_gauges_after_a_thousand_have_gone(self):
        if support.LAYOUT == "multi":
            self.skipTest("a thousand collections take too long")
        n = self.db("n")
        n.one("SELECT msg_sample()")
        n.rows("INSERT INTO msg_jobs(topic) SELECT 'export.' || value FROM json_each(?)", json.dumps([*range(1000)]))
        before = series(n, "msg_sent_total")
        self.assertEqual(n.one("SELECT msg_purge('export.*')"), 1000)
        n.one("SELECT msg_sample()")
        n.enqueue("orders")
        clock.advance(HOUR_MS)

        self.assertEqual({key: value for key, value in series(n, "msg_messages").items() if value},
                         {'topic="orders",state="ready"': 1})
        self.assertEqual(series(n, "msg_oldest_age_seconds")['topic="orders"'] // 3600, 1)
        self.assertEqual(series(n, "msg_sent_total"), {**before, 'topic="*"': 1})
        at = n.one("SELECT msg_sample()")
        self.assertEqual(n.rows("SELECT topic, depth FROM msg_history WHERE time = ? AND depth", at), [("orders", 1)])

    def test_idle_topics_give_up_their_places_while_others_sample_and_send(self) -> None:
        if support.LAYOUT == "multi":
            self.skipTest("a thousand collections take too long")
        n, other = self.db("n"), self.worker("other")
        n.one("SELECT msg_sample()")
        n.rows("INSERT INTO msg_jobs(topic) SELECT 'room.' || value FROM json_each(?)", json.dumps([*range(1000)]))
        n.one("SELECT msg_purge('room.*')")
        for _ in range(55):
            n.one("SELECT msg_sample()")
        other.one("SELECT msg_monitor(10)")
        for sent in range(1001, 1011):
            n.enqueue("orders")
            n.one("SELECT msg_sample()")
            self.assertEqual(sum(series(n, "msg_sent_total").values()), sent)
        other.one("SELECT msg_monitor(0)")
        n.enqueue("room.17")
        at = n.one("SELECT msg_sample()")

        totals = series(n, "msg_sent_total")
        self.assertEqual(set(totals), {'topic="*"', 'topic="orders"', 'topic="room.17"'})
        self.assertEqual((totals['topic="room.17"'], sum(totals.values())), (1, 1011))
        self.assertEqual(n.one("SELECT msg_metrics()").count("room.18"), 0)
        self.assertEqual(n.one("SELECT sum(sent) FROM msg_history"), 1011)
        self.assertEqual(n.rows("SELECT topic, sent FROM msg_history WHERE time = ? AND sent", at), [("room.17", 1)])

    def test_a_listener_that_has_exited_has_no_series(self):
        n = self.db("n")
        for name, end in ("closed", "close"), ("killed", "kill"), (None, "close"), (None, "kill"):
            with self.subTest(name=name, end=end):
                listener = self.worker(name)
                listener.one("SELECT msg_listen('news')")
                self.assertEqual(len(series(n, "msg_listener_backlog")), 1)
                getattr(listener, end)()
                until(lambda: not series(n, "msg_listener_backlog"))
                self.assertEqual(series(n, "msg_listener_missed_total"), {})


if __name__ == "__main__":
    support.main()
