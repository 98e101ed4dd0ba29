"""msg_rates counts the runs over time, and says nothing about a time whose runs it has not read."""

# test-labels: one-layout
from itertools import pairwise

import support
from support import HOUR_MS, clock
from test_diagnosis import Queue


class Rates(Queue):
    def setUp(self) -> None:
        super().setUp()
        self.policy("*", keep_ms="1d", backoff_ms="9h")

    def finish(self, topic: str, count: int) -> None:
        self.add(topic, count)
        self.n.rows("INSERT INTO msg_acks(id, token) SELECT id, token FROM msg_claim(?, ?, '1h')", topic, count)

    def totals(self, arguments: str) -> tuple:
        return self.n.rows(f"SELECT sum(acked), sum(failed), sum(dead_lettered) FROM msg_rates({arguments})")[0]

    def test_it_counts_outcomes_by_span_and_topic(self) -> None:
        self.assertEqual(self.n.rows("SELECT * FROM msg_rates"), [])
        self.finish("a", 4)
        clock.advance(2 * HOUR_MS)
        self.finish("b", 1)
        self.add("a", 7)
        for action, count in ("ack", 3), ("retry", 2), ("reject", 1):
            self.settle("a", action, count)
        self.n.rows("DELETE FROM msg_jobs WHERE state = 'ready'")
        clock.advance(5000)
        self.assertEqual(self.totals(""), (4, 2, 1))
        self.assertEqual(self.totals("'1d'"), (8, 2, 1))
        self.assertEqual(self.totals("NULL, 'a'"), (3, 2, 1))
        self.assertEqual(self.totals("'1d', '*'"), (None, None, None))
        self.assertEqual(self.n.one("SELECT sum(acked) FROM msg_rates WHERE topic = 'b'"), 1)
        joined = """SELECT value, sum(acked) FROM json_each('["a", "b"]'), msg_rates('1d', value) GROUP BY 1"""
        self.assertEqual(self.n.rows(joined), [("a", 7), ("b", 1)])
        for arguments in "0", "'soon'", "'1h', 1":
            self.assertFails("msg: INVALID: msg_rates: ", self.totals, arguments)

    def test_the_intervals_adjoin_from_the_first_run_until_now(self) -> None:
        began = clock.now_ms()
        self.finish("a", 2)
        clock.advance(HOUR_MS // 2)
        rows = self.n.dicts("SELECT * FROM msg_rates('1d')")
        self.assertIn(len(rows), range(40, 101))
        self.assertEqual([row["acked"] for row in rows], [2] + [0] * (len(rows) - 1))
        self.assertEqual([b["time"] - b["interval_ms"] - a["time"] for a, b in pairwise(rows)], [0] * (len(rows) - 1))
        self.assertAlmostEqual(rows[0]["time"], began, delta=90_000)
        self.assertAlmostEqual(rows[-1]["time"], clock.now_ms(), delta=20_000)
        self.assertEqual([row["wait_p50_ms"] for row in rows], [655_360] + [None] * (len(rows) - 1))

    def test_only_first_attempts_have_a_waiting_time(self) -> None:
        self.add("a", 1)
        self.settle("a", "retry")
        clock.advance(2 * HOUR_MS)
        self.n.rows("UPDATE msg_jobs SET state = 'ready'")
        self.settle("a", "ack")
        clock.advance(5000)
        self.assertEqual(self.n.rows("SELECT sum(acked), count(wait_p99_ms) FROM msg_rates"), [(1, 0)])

    def test_the_rows_begin_where_the_bound_ends_the_reading(self) -> None:
        self.finish("rare", 1)
        clock.advance(HOUR_MS)
        began = clock.now_ms()
        self.finish("busy", 200)
        clock.advance(60_000)
        for _ in range(10):
            self.finish("busy", 490)
        clock.advance(5000)
        [(start, acked)] = self.n.rows("SELECT min(time - interval_ms), sum(acked) FROM msg_rates('1d')")
        self.assertGreater(start, began - 5000)
        self.assertEqual(acked, self.n.one("SELECT count(*) FROM msg_runs WHERE finished_at > ?", start))
        self.assertIn(acked, range(4900, 5001))
        self.assertEqual(self.totals("'1d', 'rare'"), (1, 0, 0))


if __name__ == "__main__":
    support.main()
