"""The clocks that these tests control, and that the shipped extension has none of it."""
# test-labels: one-layout

import os
from unittest import mock

from support import HOUR_MS, SOURCE, Background, Case, clock, main


class Clock(Case):
    def test_a_step_ends_a_lease_in_a_process_that_is_already_running(self):
        worker = self.worker()
        worker.rows("SELECT msg_enqueue('t', 1)")
        claim = f"SELECT attempts FROM msg_claim('t', 1, {HOUR_MS})"
        self.assertEqual([worker.one(claim), worker.one(claim)], [1, None])
        clock.advance(HOUR_MS - 600000)
        self.assertIsNone(worker.one(claim))
        clock.advance(600001)
        self.assertEqual(worker.one(claim), 2)

    def test_a_pause_holds_a_timeout_but_not_the_time_of_messages(self):
        db = self.db()
        db.enqueue("other", 1)
        with clock.paused():
            waiting = Background(db.claim, "t", HOUR_MS, 1)
            waiting.thread.join(0.5)
            self.assertTrue(waiting.thread.is_alive())
            sender, before_ms = self.db(), clock.now_ms()
            stamp = sender.one("SELECT timestamp FROM msg_messages WHERE id = ?", sender.enqueue("other", 2))
            self.assertGreaterEqual(stamp, before_ms)
        self.assertIsNone(waiting.result())

    def test_the_shipped_extension_keeps_the_real_time(self):
        shipped = os.path.join(os.environ.get("MSG_BUILD") or os.path.join(SOURCE, "build"), "msg.so")
        with mock.patch.dict(os.environ, MSG_SO=shipped):
            worker = self.worker()
        worker.rows("SELECT msg_enqueue('t', 1, json_object('delay_ms', ?))", HOUR_MS)
        clock.advance(2 * HOUR_MS)
        self.assertIsNone(worker.one("SELECT msg_claim('t')"))
        self.assertEqual(self.db().claim("t")["value"], 1)


if __name__ == "__main__":
    main()
