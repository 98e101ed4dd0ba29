"""Messages that wait in the outbox while the sender's clock is corrected."""
# test-labels: one-layout
from harness import OwnServer, clock, main

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS


class FastClock(OwnServer):
    def setUp(self):
        super().setUp()
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=50)
        self.sender = self.db(None, {"offline": True})
        self.began_ms = clock.now_ms()

    def deliver(self):
        """Returns the stored messages by value. A new node relays them, as after a restart."""
        self.sender.close()
        db = self.db(None, {"offline": True})
        self.assertGreaterEqual(db.one("SELECT min(age_ms) FROM msg_pending"), 0)
        self.fail_point("off")
        self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)
        return db, {m["value"]: m for m in db.dicts("SELECT * FROM msg_messages")}

    def assertAfter(self, time_ms, period_ms):
        """The time is `period_ms` after some moment of the test, on the correct clock."""
        self.assertTrue(self.began_ms - 1000 <= time_ms - period_ms <= clock.now_ms() + 1000,
                        f"it is {time_ms - self.began_ms} ms after the start, not {period_ms} ms")

    def test_periods_do_not_grow_and_given_times_stay(self):
        self.sender.enqueue("t", "before", delay_ms=HOUR_MS)
        clock.advance(DAY_MS)
        self.sender.enqueue("t", "now", ttl_ms=HOUR_MS)
        self.sender.enqueue("t", "delay", delay_ms=HOUR_MS, ttl_ms=HOUR_MS)
        self.sender.rows("INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('t', 'column', '1h')")
        given = {"seems due": self.began_ms + HOUR_MS, "later": self.began_ms + 2 * DAY_MS}
        for value, time_ms in given.items():
            self.sender.enqueue("t", value, deliver_at=time_ms, ttl_ms=HOUR_MS)
        clock.advance(-DAY_MS)
        db, stored = self.deliver()
        for value in "before", "delay", "column":
            self.assertAfter(stored[value]["deliver_at"], HOUR_MS)
        self.assertAfter(stored["now"]["delete_at"], HOUR_MS)
        self.assertAfter(stored["delay"]["delete_at"], 2 * HOUR_MS)
        for value, time_ms in given.items():
            self.assertEqual((stored[value]["deliver_at"], stored[value]["delete_at"]),
                             (time_ms, time_ms + HOUR_MS))
        self.assertEqual([m["value"] for m in db.claims("t", 10)], ["now"])

    def test_key_windows_keep_their_length(self):
        clock.advance(DAY_MS)
        for value, pause_ms in ("first", MINUTE_MS), ("repeat", HOUR_MS), ("second", 0):
            self.sender.enqueue("t", value, key="k")
            clock.advance(pause_ms)
        clock.reset()
        _, stored = self.deliver()
        self.assertEqual(sorted(stored), ["first", "second"])
        [key] = self.find({"_id.k": "k"}, "msg_keys")
        self.assertAfter(key["until"]["$date"], 5 * MINUTE_MS)


if __name__ == "__main__":
    main()
