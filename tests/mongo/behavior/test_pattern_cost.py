"""What claims and listeners make the server examine beside unrelated messages, by its profiler."""

import json

from harness import HOUR_MS, Case, clock, costly, home, java_message, main, support, until

MANY = 600
PATTERNS = "task.*", r"/^task\./", r"/^(task\.(.*)|call|room)$/"
SEND = "INSERT INTO {}(topic, ttl_ms) SELECT ? || value, '1h' FROM json_each(?)"


@support.fresh_database
class Unrelated(Case):
    def setUp(self):
        super().setUp()
        self.other = self.db("other", path=self.path + ".elsewhere")
        self.fill("msg_messages", "room.", range(MANY))

    def fill(self, table, prefix, suffixes):
        self.other.rows(SEND.format(table), prefix, json.dumps(list(suffixes)))
        self.assertEqual(self.other.one("SELECT msg_flush(60000)"), 0)

    def assert_cheap(self):
        reads = self.profile({"keysExamined": {"$exists": True}, "op": {"$ne": "getmore"}})
        self.assertTrue(reads)
        for figure in "keysExamined", "docsExamined":
            self.assertLess(sum(read[figure] for read in reads), MANY / 3, max(reads, key=lambda read: read[figure]))

    def test_a_claim_reads_neither_other_topics_nor_its_backlog(self):
        self.fill("msg_jobs", "task.mail", [""] * MANY)
        me = self.db("me")
        for pattern in PATTERNS:
            with self.subTest(pattern):
                with self.profiling():
                    self.assertEqual(me.claim(pattern, HOUR_MS)["topic"], "task.mail")
                self.assert_cheap()

    def test_a_listener_reads_no_other_topics(self):
        for patterns in *zip(PATTERNS), ("news.*", "task.*", "/^log/"):
            with self.subTest(patterns):
                me = self.db()
                for pattern in patterns:
                    me.rows("SELECT msg_listen(?)", pattern)
                self.other.send("task.done", "x")
                with self.profiling():
                    self.assertEqual(me.values(patterns[0] if len(patterns) == 1 else None), ["x"])
                self.assert_cheap()

    def test_a_subscription_reads_no_other_topics(self):
        me = self.db("me")
        me.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('audit', 'order.*'), ('audit', '/^user/')")
        self.insert(java_message("order.new"), java_message("user.new"))
        clock.skip(2000)
        with self.profiling():
            self.assertEqual(len(me.claims("audit")), 2)
        self.assert_cheap()

    def test_the_change_stream_brings_no_other_topics(self):
        link, me = self.link(), self.db("me")
        me.rows("SELECT msg_listen('task.*')")
        self.assertIsNone(me.claim("/^(call|job)/", wait_ms=1))
        until(lambda: "running" in me.column("SELECT state FROM msg_cursors"))
        waiting = me.running("SELECT value FROM msg_await(NULL, 60000) LIMIT 1")
        before = link.downloaded_bytes
        self.fill("msg_messages", "room.", range(MANY))
        self.fill("msg_jobs", "mail.", range(MANY))
        self.other.send("task.done", "x")
        self.assertEqual(waiting.result(), [("x",)])
        self.assertLess(link.downloaded_bytes - before, 50 * MANY)

    def test_a_pattern_finds_the_messages_that_have_only_a_name(self):
        for pattern in PATTERNS:
            old = java_message("task.old", exclusive=True)
            del old["topic"]
            self.insert(old)
            self.assertEqual(self.db().claim(pattern, HOUR_MS)["topic"], "task.old")


class Idle(Case):
    layout = "standard"

    @costly
    def test_short_waits_do_not_query_again_and_again(self):
        me, waits = self.db("me", {"layout": self.layout}), 20
        other = self.db("other", {"layout": self.layout}, path=self.path + ".elsewhere")
        me.rows("SELECT msg_listen('price')")
        other.send("price", "old", ttl_ms=HOUR_MS)
        self.assertEqual(me.values("price", 60000), ["old"])
        with self.profiling():
            for _ in range(waits):
                self.assertIsNone(me.wait("price", 400))
        # The first waits query, and so does one that ends while the stream is late.
        scans = self.profile({"command.filter.$or.topic.$in": "price", "docsExamined": {"$gt": 0}})
        self.assertLess(len(scans), waits * 3 / 4)

        for value in "abcde":  # A wait still finds what was stored before it began.
            self.insert(java_message("price", value=value), collection=home("price", self.layout))
            self.assertEqual(me.wait("price", 40)["value"], value)
            self.assertIsNone(me.wait("price", 40))


class IdleWithLanes(Idle):
    layout = "multi"


if __name__ == "__main__":
    main()
