"""A clock that ran ahead is put right: groups keep their order, and nothing waits for the wrong time."""

import json

import support
from support import HOUR_MS, clock

DAY_MS = 24 * HOUR_MS
AHEAD_MS = 2 * DAY_MS
ENQUEUE_EACH = "SELECT msg_enqueue('t', value, json_object('group', ?)) FROM json_each(?)"


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db("node", {"use_change_stream": False})  # A stream would push what a query misses.

    def work_off(self, topic="t"):
        """Claims and acknowledges until nothing is ready, and returns the values."""
        values = []
        while jobs := self.node.claims(topic, lease_ms=HOUR_MS):
            values += [job["value"] for job in jobs]
            self.node.rows("SELECT msg_ack(?)", json.dumps([job["id"] for job in jobs]))
        return values


class Groups(Case):
    def test_each_route_adds_to_the_end_whatever_the_clock_says(self):
        self.node.rows("CREATE TABLE own(x)")
        other = self.worker("other", {"dispatch": "concurrent"})

        def commit(node, values):
            node.rows("BEGIN IMMEDIATE")
            node.rows("INSERT INTO own VALUES (1)")
            node.rows(ENQUEUE_EACH, "g", json.dumps(values))
            node.rows("COMMIT")

        def send(node, values):
            for value in values:
                node.rows("SELECT msg_enqueue('t', ?, json_object('group', 'g'))", value)

        clock.advance(AHEAD_MS)
        values = iter(range(16))
        for route in (send, commit, commit, send):
            for node in (self.node, other):
                route(node, [next(values), next(values)])
                clock.advance(-HOUR_MS)
        self.assertEqual(self.work_off(), list(range(16)))

    def test_each_group_of_a_large_commit_has_its_own_end(self):
        send = "SELECT msg_enqueue('t', value + ?, json_object('group', value)) FROM json_each(?)"
        groups = json.dumps(list(range(120)))
        clock.advance(AHEAD_MS)
        self.node.rows("BEGIN")
        self.node.rows(send, 0, groups)
        self.node.rows(send, 1000, groups)
        self.node.rows("COMMIT")
        clock.reset()
        self.node.rows("BEGIN")
        self.node.rows(send, 2000, groups)
        self.node.rows(ENQUEUE_EACH, "new", "[-1]")
        self.node.rows("COMMIT")
        sent_ms = self.node.one("SELECT timestamp FROM msg_messages WHERE \"group\" = 'new'")
        self.assertLess(sent_ms, clock.now_ms() + HOUR_MS)
        rounds = [value // 1000 for value in self.work_off() if value >= 0]
        self.assertEqual(rounds, [0] * 120 + [1] * 120 + [2] * 120)

    def test_a_redriven_job_goes_before_later_ones(self):
        clock.advance(AHEAD_MS)
        self.node.enqueue("t", 0, group="g")
        self.node.rows("SELECT msg_reject(id, 'bad') FROM msg_claim('t')")
        clock.reset()
        self.node.enqueue("t", 1, group="g")
        self.node.rows("SELECT msg_redrive('t')")
        self.assertEqual(self.work_off(), [0, 1])

    def test_a_delay_behind_a_job_from_the_future_lasts_as_long_as_given(self):
        clock.advance(AHEAD_MS)
        self.node.enqueue("t", 0, group="g")
        clock.reset()
        self.node.enqueue("t", 1, group="g", delay_ms=HOUR_MS)
        self.assertEqual(self.work_off(), [0])
        clock.advance(HOUR_MS + 1000)
        self.assertEqual(self.work_off(), [1])


class Messages(Case):
    def test_a_job_without_a_delay_is_ready_after_a_release_and_a_redrive(self):
        clock.advance(AHEAD_MS)
        self.node.enqueue("t", 1)
        clock.reset()
        self.assertEqual(self.node.one("SELECT msg_release(id) FROM msg_claim('t')"), 1)
        self.assertEqual(self.node.one("SELECT msg_reject(id, 'bad') FROM msg_claim('t')"), 1)
        self.node.rows("SELECT msg_redrive('t')")
        self.assertEqual(self.work_off(), [1])

    def test_leases_locks_and_delivery_times_are_not_shortened(self):
        clock.advance(AHEAD_MS)
        self.node.enqueue("t", "leased")
        self.node.claim("t", HOUR_MS)
        self.node.enqueue("t", "first", group="g")
        self.node.enqueue("t", "follower", group="g", deliver_at=clock.now_ms() - HOUR_MS)
        self.node.enqueue("t", "later", deliver_at=clock.now_ms() + HOUR_MS)
        self.node.rows("SELECT msg_lock('l', '1h')")
        clock.advance(-DAY_MS)
        self.assertEqual(self.work_off(), ["first"])
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.work_off(), [])
        self.assertIsNone(self.db("other").one("SELECT msg_lock('l', '1h')"))

    def test_a_listener_from_before_the_correction_gets_new_broadcasts(self):
        listener = self.db(options={"use_change_stream": False})
        clock.advance(AHEAD_MS)
        listener.rows("SELECT msg_listen('news.*')")
        clock.reset()
        self.node.send("news.a", 1, ttl_ms=HOUR_MS)
        self.assertEqual(listener.values("news.a"), [1])

    def test_many_broadcasts_from_the_future_hide_none_from_a_new_listener(self):
        listener = self.db(options={"use_change_stream": False})
        clock.advance(AHEAD_MS)
        many = json.dumps([0] * 300)
        self.node.rows("INSERT INTO msg_messages(topic, value) SELECT 'news', value FROM json_each(?)", many)
        clock.reset()
        listener.rows("SELECT msg_listen('news')")
        self.node.send("news", 1, ttl_ms=HOUR_MS)
        self.assertIn(1, listener.values("news"))

    def test_a_rate_limit_goes_on(self):
        self.node.rows("INSERT INTO msg_policies(topic, rate_per_s) VALUES ('t', 0.001)")
        self.node.rows("SELECT msg_enqueue('t', value) FROM json_each('[1, 2, 3]')")
        clock.advance(AHEAD_MS)
        self.assertEqual(self.work_off(), [1])
        clock.reset()
        self.assertEqual(self.work_off(), [2])
        clock.advance(HOUR_MS)
        self.assertEqual(self.work_off(), [3])


class Keys(Case):
    def test_a_window_from_the_future_starts_again(self):
        node = self.db("hourly", {"key_window_ms": HOUR_MS})
        clock.advance(AHEAD_MS)
        first = node.enqueue("t", 1, key="k")
        clock.reset()
        for _ in range(2):
            self.assertEqual(node.enqueue("t", 2, key="k"), first)
            clock.advance(HOUR_MS * 2 // 3)
        self.assertNotEqual(node.enqueue("t", 3, key="k"), first)

    def test_the_longer_window_of_another_node_stays(self):
        first = self.db("daily", {"key_window_ms": DAY_MS}).enqueue("t", 1, key="k")
        for _ in range(2):
            self.assertEqual(self.node.enqueue("t", 2, key="k"), first)
            clock.advance(HOUR_MS)


class Schedules(Case):
    def declare(self, schedule, next_at=None):
        sql = "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, next_at) VALUES ('s', ?, 't', 1, ?)"
        self.node.rows(sql, schedule, next_at)

    def next_at(self):
        return self.node.one("SELECT next_at FROM msg_schedules")

    def ticks_at(self, at_ms):
        """Sets the clock, and counts the jobs that a new node enqueues. It reads the schedules at once."""
        clock.advance(at_ms - clock.now_ms())
        self.node = self.db(f"node{len(self.dbs)}")
        return len(self.work_off())

    def ticks_far_ahead(self):
        """Stops halfway between two hourly ticks, so that the next one cannot come while we count."""
        return self.ticks_at(self.next_at() + AHEAD_MS + HOUR_MS // 2)

    def check_goes_on_without_an_extra_tick(self, schedule):
        start_ms = clock.now_ms()
        self.declare(schedule)
        self.assertEqual(self.ticks_far_ahead(), 1)
        self.declare(schedule)
        self.assertEqual(self.ticks_at(start_ms // HOUR_MS * HOUR_MS), 0)
        self.assertEqual([self.ticks_at(self.next_at() + 1000) for _ in range(2)], [1, 1])
        self.assertLess(clock.now_ms(), start_ms + 3 * HOUR_MS)

    def test_an_interval_goes_on(self):
        self.check_goes_on_without_an_extra_tick("@every 1h")

    def test_a_cron_schedule_goes_on(self):
        self.check_goes_on_without_an_extra_tick("30 * * * *")

    def test_a_schedule_that_was_declared_under_the_wrong_clock_starts(self):
        clock.advance(AHEAD_MS)
        self.declare("@every 1h")
        self.assertEqual(self.ticks_at(clock.now_ms() - AHEAD_MS), 0)
        self.assertEqual(self.ticks_at(clock.now_ms() + HOUR_MS + 1000), 1)

    def test_a_new_expression_skips_no_tick(self):
        for restarted in (False, True):
            with self.subTest(restarted=restarted):
                start_ms = clock.now_ms()
                self.declare("@every 1h")
                self.assertEqual(self.ticks_far_ahead(), 1)
                clock.advance(start_ms - clock.now_ms())
                if restarted:
                    self.assertEqual(self.ticks_at(start_ms), 0)
                self.declare("@every 2h")
                self.assertEqual(self.ticks_at(self.next_at() + 1000), 1)

    def test_a_small_step_repeats_no_tick(self):
        self.declare("@daily")
        tick_ms = self.next_at()
        steps = (1000, -HOUR_MS, 1000, DAY_MS + 1000)
        self.assertEqual([self.ticks_at(tick_ms + step_ms) for step_ms in steps], [1, 0, 0, 1])

    def test_a_time_that_the_user_chose_stays(self):
        clock.advance(AHEAD_MS)
        self.declare("@every 1h")
        chosen_ms = clock.now_ms() + 2 * HOUR_MS
        self.node.rows("UPDATE msg_schedules SET next_at = ?", chosen_ms)
        self.assertEqual(self.ticks_at(clock.now_ms() - AHEAD_MS), 0)
        self.assertEqual(self.next_at(), chosen_ms)


class History(Case):
    def test_samples_return_to_the_right_time(self):
        def sample():
            clock.advance(60000)
            self.node.enqueue("t", 1)
            return self.node.one("SELECT msg_sample()")

        keep = "SELECT msg_monitor(0, '7d')"
        self.node.rows(keep)
        times = [sample()]
        clock.advance(AHEAD_MS)
        sample(), sample()
        clock.advance(-AHEAD_MS)
        times += [sample(), sample()]
        self.assertLess(times[-1], clock.now_ms() + 1000)
        clock.advance(AHEAD_MS)
        times.append(sample())
        rows = self.node.rows("SELECT time, interval_ms IS NULL FROM msg_history WHERE topic = 't' ORDER BY time")
        self.assertEqual(rows, list(zip(times, [0, 1, 0, 0], strict=True)))


if __name__ == "__main__":
    support.main()
