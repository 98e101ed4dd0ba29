"""Time: how long messages live, that expired ones are never handed out, and waits that end without a commit."""
import time

import support
from support import HOUR_MS, clock

PERIOD_MS = 600000  # A lifetime or delay of this length ends only when the test advances the clock.


class Life(support.Case):
    def life(self, db, id):
        return db.one("SELECT delete_at - timestamp FROM msg_messages WHERE id = ?", id)

    def test_broadcasts_live_30_s_by_default(self):
        a = self.db("a")
        self.assertEqual(self.life(a, a.send("news", 1)), 30000)

    def test_the_default_is_a_setting(self):
        a = self.db("a", {"default_ttl_ms": 123456})
        self.assertEqual(self.life(a, a.send("news", 1)), 123456)

    def test_ttl_of_one_message(self):
        a = self.db("a")
        self.assertEqual(self.life(a, a.send("news", 1, ttl_ms=77001)), 77001)
        self.assertEqual(self.life(a, a.enqueue("work", 1, ttl_ms=78001)), 78001)

    def test_exclusive_messages_live_until_done(self):
        a = self.db("a")
        self.assertIsNone(self.life(a, a.enqueue("work", 1)))

    def test_a_broadcast_without_time_limit(self):
        a = self.db("a")
        id = a.send("news", 1, timing_out=False)
        self.assertEqual(a.rows("SELECT ttl, timing_out, delete_at FROM msg_messages WHERE id = ?", id),
                         [(0, 0, None)])

    def test_ttl_can_be_changed(self):
        a = self.db("a")
        before = clock.now_ms()
        id = a.send("news", 1)
        a.rows("UPDATE msg_messages SET ttl = 60000 WHERE id = ?", id)
        delete_at = a.one("SELECT delete_at FROM msg_messages WHERE id = ?", id)
        self.assertIn(delete_at - 60000, range(before, clock.now_ms() + 1))


class Expiry(support.Case):
    def test_an_expired_broadcast_is_never_handed_out(self):
        a, b = self.db("a"), self.db("b")
        a.one("SELECT msg_listen('news')")
        id = b.send("news", 1, ttl_ms=PERIOD_MS)
        clock.advance(PERIOD_MS)
        self.assertEqual(a.values("news"), [])
        self.assertIn(a.state(id), (None, "expired"))

    def test_an_expired_direct_message_is_never_handed_out(self):
        a, b = self.db("a"), self.db("b")
        b.send("private", 1, recipient="a", ttl_ms=PERIOD_MS)
        clock.advance(PERIOD_MS)
        self.assertEqual(a.values(), [])

    def test_an_expired_exclusive_message_is_never_claimed(self):
        a = self.db("a")
        a.enqueue("work", 1, ttl_ms=PERIOD_MS)
        a.enqueue("work", 2, ttl_ms=HOUR_MS)
        clock.advance(PERIOD_MS)
        self.assertEqual([m["value"] for m in a.claims("work")], [2])

    def test_more_expired_ones_than_one_sweep_takes_are_not_handed_out_either(self):
        a, b = self.db("a"), self.db("b")
        a.one("SELECT msg_listen('*')")
        b.rows("""INSERT INTO msg_messages(topic, value, exclusive, ttl)
                  WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n WHERE i < 999)
                  SELECT 't', i, i % 2, ? FROM n""", PERIOD_MS)
        b.enqueue("t", "claim me", ttl_ms=HOUR_MS)
        b.send("t", "await me", ttl_ms=HOUR_MS)
        clock.advance(PERIOD_MS)
        self.assertEqual(a.values(), ["await me"])
        self.assertEqual([m["value"] for m in a.claims("t")], ["claim me"])

        def swept():
            a.claim("t")
            return a.one("SELECT count(*) FROM msg_messages") == 2
        support.until(swept)

    def test_a_claimed_message_does_not_expire_under_its_owner(self):
        a = self.db("a")
        id = a.enqueue("work", 1, ttl_ms=PERIOD_MS)
        got = a.claim("work", HOUR_MS)
        clock.advance(PERIOD_MS)
        self.db("b").claim("work")
        self.assertEqual(a.state(id), "claimed")
        self.assertEqual(a.one("SELECT msg_ack(?, ?)", id, got["token"]), 1)

    def test_what_is_past_its_delay_shows_as_ready_before_it_is_swept(self):
        a = self.db("a", {"default_ttl_ms": 3600000})
        for options in ({}, {"recipients": ["x", "y"]}):
            a.send("t", 1, delay_ms=PERIOD_MS, **options)
            a.enqueue("t", 1, delay_ms=PERIOD_MS, **options)
        a.enqueue("t", 1, delay_ms=PERIOD_MS, group="g")
        a.enqueue("t", 1, group="g")
        a.enqueue("t", 1, delay_ms=3600000)
        if support.LAYOUT == "multi":
            # The sender's thread would sweep, and a query can miss a message that moves between collections.
            a.close()
            a = self.db("inspector", {"read_only": True})
        clock.advance(PERIOD_MS)
        self.assertEqual(a.rows("SELECT state, count(*) FROM msg_messages GROUP BY state"),
                         [("blocked", 1), ("delayed", 1), ("ready", 5)])
        for state, n in (("ready", 5), ("delayed", 1), ("blocked", 1)):
            for where in ("", " AND topic = 't'", " AND seq > 0", " AND id > '0'", " AND priority = 1000"):
                self.assertEqual(a.one("SELECT count(*) FROM msg_messages WHERE state = ?" + where, state), n, where)
        self.assertEqual(a.rows("SELECT ready, delayed, blocked FROM msg_topics"), [(5, 1, 1)])
        self.assertEqual(a.rows("SELECT ready, delayed, blocked FROM msg_queues"), [(5, 1, 1)])

    def test_expired_shows_as_state(self):
        a = self.db("a")
        id = a.enqueue("work", 1, ttl_ms=PERIOD_MS)
        clock.advance(PERIOD_MS)
        self.assertIn(a.state(id), ("expired", None))
        self.assertEqual(a.rows("SELECT id FROM msg_messages WHERE state = 'ready'"), [])


class Sleepers(support.Case):
    """A waiter wakes for what no commit tells of. Each test waits up to 15 s for what is due after 0.2 s."""

    def test_for_a_delay_that_ends(self):
        a = self.db("a")
        a.enqueue("work", 1, delay_ms=200)
        self.assertEqual(support.woken(a.claim, "work", 30000, 15000)["value"], 1)

    def test_for_a_delayed_broadcast(self):
        a, b = self.db("a"), self.db("b")
        a.one("SELECT msg_listen('news')")
        b.send("news", 1, delay_ms=200)
        self.assertEqual(support.woken(a.wait, "news", 15000)["value"], 1)

    def test_for_a_lease_that_ends(self):
        a, b = self.db("a"), self.db("b")
        a.enqueue("work", 1)
        self.assertEqual(b.one("SELECT msg_extend(id, 200, token) FROM msg_claim('work')"), 1)
        self.assertEqual(support.woken(a.claim, "work", 30000, 15000)["attempts"], 2)

    def test_for_a_delay_that_another_process_commits_during_the_wait(self):
        a, w = self.db("a"), self.worker("w")
        waiting = support.Background(a.claim, "work", 30000, 15000)
        observer = self.db()
        support.until(lambda: observer.one("SELECT sum(waiters) FROM msg_cursors"))
        w.rows("""SELECT msg_enqueue('work', 1, '{"delay_ms":200}')""")
        self.assertEqual(waiting.result(support.WAKE_S)["value"], 1)

    def test_for_the_end_of_a_group_head(self):
        a, b = self.db("a"), self.db("b")
        a.enqueue("work", 0, group="g", ttl_ms=PERIOD_MS)
        a.enqueue("work", 1, group="g")
        a.enqueue("work", 2, recipient="nobody")
        self.assertEqual(b.claim("work", PERIOD_MS)["value"], 0)
        clock.advance(b.one("SELECT until FROM msg_locks") - clock.now_ms() - 200)
        self.assertEqual(support.woken(a.claim, "work", 30000, 15000)["value"], 1)  # the head expires with its lease


class Clocks(support.Case):
    def test_times_far_off_are_what_they_say(self):
        """What a sender with a wrong clock gave is not stuck in front of others."""
        a = self.db("a")
        now, day = int(time.time() * 1000), 86400000
        for value, at in (("future", now + day), ("past", now - day)):
            a.rows("INSERT INTO msg_messages(topic, value, exclusive, deliver_at) VALUES ('work', ?, 1, ?)", value, at)
        a.enqueue("work", "now")
        self.assertEqual([row["value"] for row in a.claims("work")], ["past", "now"])
        self.assertEqual(a.column("SELECT state FROM msg_messages WHERE value = 'future'"), ["delayed"])


if __name__ == "__main__":
    support.main()
