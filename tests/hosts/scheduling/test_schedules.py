"""msg_schedules: each tick enqueues one job, whatever happens to the nodes."""

import random
import time

import support

HOUR_MS = 3_600_000
ADD = "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, options, next_at) VALUES (?, ?, ?, ?, ?, ?)"
IDLE = "SELECT msg_claim('idle', 1, 1000, 120000)"


def hours_ago(hours):
    return int(time.time() * 1000 - hours * HOUR_MS)


class Schedules(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db(timeout=support.PATIENCE_S)
        self.node.rows("PRAGMA journal_mode = wal")

    def next_at(self):
        return self.node.one("SELECT min(next_at) FROM msg_schedules")

    def test_a_node_without_run_schedules_sends_no_tick_and_sleeps(self):
        self.node.rows(ADD, "s", "@every 1h", "t", None, None, hours_ago(1))
        other = self.db("other", {"run_schedules": False})
        self.assertEqual(other.claims("t", wait_ms=300), [])
        self.assertLess(other.one("SELECT value FROM msg_stats WHERE name = 'store_calls'"), 30)
        self.assertEqual(len(self.node.claims("t")), 1)

    def test_one_missed_tick_runs_even_if_the_schedule_is_declared_again(self):
        first = hours_ago(5.5)
        self.node.rows(ADD, "s", "@every 1h", "t", "old", None, first)
        self.node.rows(ADD, "s", "@every 1h", "t", b"\0\xff", '{"priority": 5}', None)
        self.assertEqual([(j["value"], j["priority"]) for j in self.node.claims("t")], [(b"\0\xff", 5)])
        self.assertEqual(self.next_at(), first + 6 * HOUR_MS)
        self.assertEqual(self.db().claims("t"), [])
        self.node.rows("UPDATE msg_schedules SET next_at = ?, topic = 'u', value = 1", first)
        self.node.rows("BEGIN IMMEDIATE")
        job = self.node.claim("u")
        self.assertEqual((job["value"], job["priority"]), (1, 5))
        self.node.rows("ROLLBACK")
        self.assertEqual(len(self.node.claims("u", wait_ms=15000)), 1)
        self.assertEqual(self.node.one("SELECT count(*) FROM msg_jobs WHERE topic = 'u'"), 1)

    def test_an_update_keeps_a_json_value_json(self):
        insert = "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value) VALUES ('s', '@daily', 't', {})"
        for sql, expected in (
            (insert.format("json_object('a', 1)"), {"a": 1}),
            ("""UPDATE msg_schedules SET value = json('{"a":2}')""", {"a": 2}),
            ("UPDATE msg_schedules SET value = json_set(value, '$.a', 3) WHERE name = 's'", {"a": 3}),
            (insert.format("'[4]'"), "[4]"),
            ("UPDATE msg_schedules SET value = '[5]'", "[5]"),
            (insert.format("json_array(6)"), [6]),
            ("UPDATE msg_schedules SET value = '[7'", "[7"),
        ):
            self.node.rows(sql)
            self.node.rows("UPDATE msg_schedules SET next_at = ?", hours_ago(1))
            self.assertEqual(self.node.claim("t", wait_ms=15000)["value"], expected, sql)

    def tick(self, times):
        for _ in range(times):
            self.node.rows("UPDATE msg_schedules SET next_at = ?", hours_ago(0.5))
            support.until(lambda: not self.node.claims("idle") and self.next_at() > hours_ago(0))
        return dict(self.node.rows("SELECT topic, count(*) FROM msg_jobs GROUP BY topic"))

    def test_one_job_stands_for_the_ticks_of_a_task_that_no_worker_has(self):
        for name, topic in ("tasks.old", "tasks.old"), ("mail", "mail"), ("mine", "tasks.other"):
            self.node.rows(ADD, name, "@every 1h", topic, "tick", None, None)
        self.node.rows("SELECT id FROM msg_claim('/^tasks[.](new|newer)$/') WHERE renew = 1")
        self.node.enqueue("tasks.old", "other arguments")
        self.node.enqueue("tasks.old", "tick", ttl_ms=HOUR_MS)
        self.assertEqual(self.tick(3), {"tasks.old": 3, "mail": 3, "tasks.other": 3})

    def test_a_task_gets_every_tick_while_its_worker_lives(self):
        worker = self.db()
        worker.rows("SELECT id FROM msg_claim('/^tasks[.](old|new)$/') WHERE renew = 1")
        self.node.rows(ADD, "tasks.old", "@every 1h", "tasks.old", "tick", None, None)
        self.assertEqual(self.tick(3), {"tasks.old": 3})
        worker.close()
        self.assertEqual(self.tick(2), {"tasks.old": 3})
        self.node.claim("tasks.old", HOUR_MS)  # A plain claim does not record what it serves.
        self.assertEqual(self.tick(2), {"tasks.old": 5})

    def test_conditions_on_the_name_select_what_they_do_in_an_ordinary_table(self):
        for name in ("a", "A", "b", "7"):
            self.node.rows(ADD, name, "@yearly", "t", 0, None, None)
        self.node.rows("BEGIN")
        self.node.rows("DELETE FROM msg_schedules WHERE name = 'b'")
        self.node.rows(ADD, "c", "@yearly", "t", 0, None, None)
        self.node.rows("CREATE TEMP TABLE plain AS SELECT name FROM msg_schedules")
        self.assertEqual(self.node.column("SELECT name FROM plain ORDER BY 1"), ["7", "A", "a", "c"])
        keys = ("'a'", "'b'", "'c'", "''", "7", "NULL", "x'61'", "'a' || char(0)", "'a' COLLATE NOCASE")
        names = "(SELECT 'c' AS k UNION ALL SELECT 'b' UNION ALL SELECT 'a' UNION ALL SELECT 'c')"
        for query in [f"SELECT name FROM {{}} WHERE name = {key}" for key in keys] + [
            "SELECT name FROM {} WHERE name IN ('a', 'b', 'c')",
            "SELECT name FROM {} WHERE name = 'a' OR name = 'c'",
            f"SELECT name FROM {names} LEFT JOIN {{}} ON name = k",
            f"SELECT (SELECT name FROM {{}} WHERE name = k) FROM {names}",
        ]:
            found, expected = (self.node.rows(query.format(t) + " ORDER BY 1") for t in ("msg_schedules", "plain"))
            self.assertEqual(found, expected, query)
        self.node.rows("COMMIT")

    def test_a_worker_that_already_waits_drives_a_new_schedule(self):
        worker = self.worker()
        worker.rows("SELECT msg_claim('t', 1, 1000, 1)")
        claim = "SELECT value FROM msg_claim('t', 1, 120000, 120000)"
        worker.start(claim)
        self.node.rows(ADD, "s", "@every 200ms", "t", 7, '{"delay_ms": 50, "ttl_ms": "1h"}', None)
        self.assertEqual([worker.result(), worker.rows(claim), worker.rows(claim)], [[[7]]] * 3)

    def test_killed_and_competing_nodes_send_each_tick_once(self):
        rng, count = random.Random(21), 80
        workers = [self.worker(timeout=support.PATIENCE_S) for _ in range(6)]
        self.node.rows("BEGIN")
        for i in range(count):
            self.node.rows(ADD, f"s{i}", "@every 1h", "t", i, None, hours_ago(0.5))
        self.node.rows("COMMIT")
        sent = "SELECT value FROM msg_jobs ORDER BY value"
        for worker in workers[:3]:
            goal = min(count, len(self.node.column(sent)) + rng.randint(1, 5))
            worker.start(IDLE)
            support.until(lambda goal=goal: len(self.node.column(sent)) >= goal, 120)
            worker.kill()
        for worker in workers[3:]:
            worker.start(IDLE)
        support.until(lambda: self.next_at() > hours_ago(0), 300)
        self.assertEqual(self.node.column(sent), list(range(count)))

    @support.mongodb_only("the local store sends and advances in one transaction")
    def test_a_tick_that_was_sent_but_not_advanced_is_not_sent_again(self):
        first = hours_ago(0.5)
        self.node.rows(ADD, "s", "@every 1h", "t", 1, None, first)
        self.node.rows("BEGIN")
        self.node.rows("UPDATE msg_schedules SET value = 2")
        other = self.db(path=self.path + "2")
        other.rows("DELETE FROM msg_jobs WHERE id = ?", other.claim("t")["id"])
        self.node.rows("COMMIT")
        self.assertEqual(self.next_at(), first)
        self.assertIsNone(other.claim("t"))
        self.assertEqual(self.next_at(), first + HOUR_MS)

    def timing(self):
        return self.node.rows("SELECT next_at, paused FROM msg_schedules")

    def test_a_pause_skips_an_overdue_tick_and_outlasts_other_changes(self):
        self.node.rows(ADD, "s", "@every 1h", "t", 1, None, hours_ago(2))
        for sql in (
            "UPDATE msg_schedules SET paused = true",
            "REPLACE INTO msg_schedules(name, schedule, topic) VALUES ('s', '@every 1h', 't')",
            "REPLACE INTO msg_schedules(name, schedule, topic) VALUES ('s', '@every 100ms', 't')",
            "REPLACE INTO msg_schedules SELECT * FROM msg_schedules",
            "UPDATE msg_schedules SET name = 'renamed', schedule = '@yearly', paused = NULL, next_at = NULL",
        ):
            self.node.rows(sql)
            self.assertEqual((self.node.claims("t"), self.timing()), ([], [(None, 1)]), sql)
        self.assertEqual(self.node.rows("SELECT * FROM msg_doctor WHERE item = 'stalled schedule'"), [])
        self.assertRegex(self.node.one("SELECT msg_metrics()"), r'(?m)^msg_schedule_late_seconds.*"renamed"} 0(\.0*)?$')
        self.assertFails("set paused to 0", self.node.rows, "UPDATE msg_schedules SET next_at = ?", hours_ago(-1))
        self.node.rows("UPDATE msg_schedules SET paused = 0")
        self.assertEqual(self.node.claims("t"), [])
        self.assertEqual(self.timing(), [(self.node.one("SELECT msg_schedule_next('@yearly')"), 0)])

    def test_a_paused_schedule_runs_once_by_hand_whatever_changes_before_the_claim(self):
        self.node.rows("INSERT INTO msg_schedules(name, schedule, topic, paused) VALUES ('s', '@every 1h', 't', 1)")
        for change, paused in ("value = 1", 1), ("schedule = '@every 2h'", 1), ("paused = 1", 1), ("paused = 0", 0):
            self.node.rows("UPDATE msg_schedules SET next_at = datetime('now')")
            self.node.rows(f"UPDATE msg_schedules SET {change}")
            self.assertEqual(len(self.node.claims("t", wait_ms=15000)), 1, change)
            [(next_at, is_paused)] = self.timing()
            self.assertEqual((next_at is None, is_paused), (paused, paused), change)

    def test_resuming_can_choose_the_next_tick(self):
        self.node.rows("INSERT INTO msg_schedules(name, schedule, topic, paused) VALUES ('s', '@every 1h', 't', 1)")
        chosen = hours_ago(-5)
        self.node.rows("UPDATE msg_schedules SET paused = 0, next_at = ?", chosen)
        self.assertEqual(self.timing(), [(chosen, 0)])

    @support.mongodb_only("the local store lets no tick pass an open transaction")
    def test_a_tick_during_the_transaction_of_a_pause_does_not_undo_it(self):
        self.node.rows(ADD, "s", "@every 1h", "t", 1, None, hours_ago(0.5))
        self.node.rows("BEGIN")
        self.node.rows("UPDATE msg_schedules SET paused = 1")
        other = self.db(path=self.path + "2")
        self.assertEqual(len(other.claims("t")), 1)
        self.node.rows("COMMIT")
        self.assertEqual((self.node.claims("t"), self.timing()), ([], [(None, 1)]))

    @support.local_only("it edits the store's table")
    def test_a_far_tick_of_an_earlier_release_is_a_pause(self):
        for first_line in ("253370764800000", "253370764800000 0", "9000000000000 0"):
            self.node.rows(ADD, "s", "@every 1h", "t", 1, None, None)
            self.node.rows(
                "UPDATE msg_store_record SET body = ? || substr(body, instr(body, char(10))) WHERE kind = 'schedule'",
                first_line,
            )
            self.assertEqual(self.timing(), [(None, 1)])
            self.node.rows(ADD, "s", "@yearly", "t", 1, None, None)
            self.assertEqual(self.timing(), [(None, 1)])
            self.node.rows("UPDATE msg_schedules SET paused = 0")
            self.assertEqual(self.timing(), [(self.node.one("SELECT msg_schedule_next('@yearly')"), 0)])

    @support.local_only("it edits the store's table")
    def test_a_damaged_schedule_stops_nothing_else(self):
        self.node.rows(ADD, "bad", "@daily", "t", 1, None, None)
        self.node.rows("UPDATE msg_store_record SET body = 'x' WHERE kind = 'schedule'")
        self.node.rows(ADD, "good", "@daily", "t", 2, None, hours_ago(1))
        self.assertEqual(self.node.claim("t")["value"], 2)
        self.node.rows("DELETE FROM msg_schedules WHERE schedule IS NULL")
        self.assertEqual(self.node.column("SELECT name FROM msg_schedules"), ["good"])

    def test_bad_input_and_rollbacks_change_nothing(self):
        row = ("it's ü", "@daily", "t", 0.1, '{"group": "g"}', hours_ago(-1))
        self.node.rows(ADD, *row)
        for column, value, text in [
            ("name", "", "name"),
            ("schedule", "61 * * * *", "the minute"),
            ("schedule", None, "column schedule"),
            ("topic", "a*", "topic"),
            ("value", "x" * 65537, "65536 bytes"),
            ("options", '{"priorty": 1}', "did you mean"),
            ("options", '{"deliver_at": "2030-01-01"}', "single send"),
            ("next_at", 1_800_000_000, "seconds"),
            ("next_at", "9999-01-01", "set paused to 1"),
            ("paused", "maybe", "column paused"),
        ]:
            self.assertFails(text, self.node.rows, f"UPDATE msg_schedules SET {column} = ?", value)
        self.assertFails("exists already", self.node.rows, ADD.replace("OR REPLACE", ""), *row)
        self.node.con.executescript("BEGIN; DELETE FROM msg_schedules; ROLLBACK")
        self.assertEqual(self.db().rows("SELECT * FROM msg_schedules"), [(*row, 0)])
        self.node.rows("UPDATE msg_schedules SET name = 'new', schedule = '@yearly'")
        expected = ("new", "@yearly", *row[2:5], self.node.one("SELECT msg_schedule_next('@yearly')"), 0)
        self.assertEqual(self.node.rows("SELECT * FROM msg_schedules"), [expected])


if __name__ == "__main__":
    support.main()
