"""msg_yield_ms tells a busy worker when to leave the write lock to other connections."""
# test-labels: local-only

import support
from support import clock

ATTEMPTS_MS = (0, 1, 3, 8, 18, 33)  # SQLite's busy handler makes these attempts within 50 ms.
BUSY_MS = 500  # A worker is too young for the long pause at this age.


class Yield(support.Case):
    def setUp(self):
        super().setUp()
        self.worker = self.db("worker")
        self.worker.rows("PRAGMA journal_mode = wal")
        self.worker.rows("CREATE TABLE app(x)")
        self.app = self.plain()
        self.enterContext(clock.paused())

    def pauses(self, ms, busy_ms=BUSY_MS, step=lambda: None):
        """Returns what the worker is told in each of the next milliseconds."""
        told = []
        for _ in range(ms):
            clock.shared.elapse(1)
            step()
            told.append(self.worker.one("SELECT msg_yield_ms(?)", busy_ms))
        return told

    def write(self):
        self.app.execute("INSERT INTO app VALUES (1)")

    def test_a_lone_worker_makes_no_short_pauses(self):
        self.assertEqual(set(self.pauses(60, step=lambda: self.worker.enqueue("t"))), {0})

    def test_a_worker_that_keeps_up_does_not_pause(self):
        self.assertEqual(set(self.pauses(60, busy_ms=5, step=self.write)), {0})

    def test_a_waiting_writer_meets_a_pause_whenever_it_begins(self):
        self.pauses(20)
        self.write()
        self.pauses(20)
        told = self.pauses(100)
        for start in range(60):
            self.assertTrue(any(told[start + ms] for ms in ATTEMPTS_MS), start)
        self.assertGreaterEqual(told.count(0), 60)

    def test_inside_a_transaction_a_worker_learns_only_of_the_short_pause(self):
        self.pauses(40, step=self.write)
        self.worker.rows("BEGIN IMMEDIATE")
        told = self.pauses(20)
        longest = max(told)
        self.assertIn(longest, (7, 8))  # It begins early by the 1 ms that a round took.
        self.assertEqual(sorted(told), [0] * (20 - longest) + list(range(1, longest + 1)))

    def test_a_long_backlog_gets_one_long_pause_in_two_seconds(self):
        self.pauses(1)
        self.assertEqual([ms for ms in self.pauses(2000, busy_ms=60000) if ms], [110])

    def test_the_argument_is_checked(self):
        self.assertFails("busy_ms", self.worker.one, "SELECT msg_yield_ms(-1)")


if __name__ == "__main__":
    support.main()
