"""Subscriptions by content: the option `match` of msg_listen."""
import json
import locale
import random
import re
import subprocess

from support import LAYOUT, MSG_SO, SQLITE3, Case, local_only, main, stores_differ, target_of, until

# No search can decide this pattern on this topic within the match limit.
EXTREME_PATTERN, LONG_TOPIC = "/((a?){30}){30}[bc]/", "a" * 100


def listen(db, topic, match):
    return db.one("SELECT msg_listen(?, ?)", topic, json.dumps({"match": match}))


def publish(db, topic, *values):
    db.rows("INSERT INTO msg_messages(topic, value, ttl_ms) SELECT ?, value, '1h' FROM json_each(?)",
            topic, json.dumps(values))


class Match(Case):
    def test_each_receiver_gets_its_matches_once_and_in_order(self):
        rng, sender = random.Random(1), self.db()
        receivers = {regex: self.db() for regex in ("ab+c", "^(a|ü)/", "c{4}$", ".", "never")}
        for regex, db in receivers.items():
            listen(db, "t", regex)
        values = ["".join(rng.choices("abcü/", k=6)) for _ in range(1200)] + ["cccc"]
        publish(sender, "t", *values)
        for regex, db in receivers.items():
            expected = [value for value in values if re.search(regex, value)]
            while expected:
                most = rng.choice((1, 2, 7, 300))
                batch = f"SELECT value FROM msg_await(?, 0, {most}) LIMIT {most}"
                self.assertEqual(db.column(batch, rng.choice(("t", None))), expected[:most], regex)
                del expected[:most]
            self.assertIsNone(db.wait("t"))

    def test_msg_topic_matches_selects_the_topics_that_a_claim_takes(self):
        db, topics = self.db(), ["a.1", "a.b", "ä-2", "b"]
        for pattern, selected in (("a.1", ["a.1"]), ("a.*", ["a.1", "a.b"]), ("?-[0-9]", ["ä-2"]),
                                  ("/[[:digit:]]$/", ["a.1", "ä-2"]), ("/^c/", [])):
            for topic in topics:
                db.enqueue(topic, "x")
            self.assertEqual([t for t in topics if db.one("SELECT msg_topic_matches(?, ?)", pattern, t)], selected)
            self.assertEqual(sorted(db.column("SELECT topic FROM msg_claim(?, 10)", pattern)), selected)
            db.one("SELECT msg_purge('*')")
        self.assertFails("INVALID", db.one, "SELECT msg_topic_matches('/(/', 'a')")
        self.assertFails("topic", db.one, "SELECT msg_topic_matches('a', NULL)")

    def test_what_a_match_applies_to(self):
        sender, db, other = self.db(), self.db("reader"), self.db()
        listen(db, "t", "^7|7$")
        listen(other, "t", "once")
        for value in 7, 7.5, b"7", None, "", "x7\0" + "7x", "7", "x\0" + "7":
            sender.send("t", value)
        sender.send("t", "once", delete_after_processing=True)
        self.assertEqual(db.values("t"), ["7", "x\0" + "7"])
        sender.send("t", "direct", recipient="reader")
        self.assertEqual(db.values("t"), ["direct"])
        sender.enqueue("t", "job")
        self.assertEqual(db.claim("t")["value"], "job")
        db.rows("SELECT processed_by FROM msg_messages")  # This waits for the receipts.
        self.assertEqual(other.values("t"), ["once"])

    def test_a_match_reads_utf8_in_the_c_locale(self):
        self.addCleanup(locale.setlocale, locale.LC_CTYPE, locale.setlocale(locale.LC_CTYPE))
        locale.setlocale(locale.LC_CTYPE, "C")
        sender, db = self.db(), self.db()
        listen(db, "t", r"^[äö]|^.!$|^[\]\w\s\\d")
        publish(sender, "t", "ü", "ä", "€!", r"\x \d")
        self.assertEqual(db.values("t"), ["ä", "€!", r"\x \d"])

    def test_topic_patterns_read_utf8_in_the_c_locale(self):
        self.addCleanup(locale.setlocale, locale.LC_CTYPE, locale.setlocale(locale.LC_CTYPE))
        locale.setlocale(locale.LC_CTYPE, "C")
        db = self.db()
        for topic in "ü.1", "ä.1", "ä.€":
            db.enqueue(topic, 1)
        self.assertEqual(db.column("SELECT topic FROM msg_claim('/^[äö][.].$/', 5)"), ["ä.1", "ä.€"])

    def test_backslash_d_is_a_digit_in_topics_policies_and_values(self):
        sender, db = self.db(), self.db()
        db.rows(r"INSERT INTO msg_policies(topic, paused) VALUES ('/^shard\d\d$/', 1)")
        for topic in "shard7", "shardd", "shard77":
            db.enqueue(topic, 1)
        self.assertEqual(db.column(r"SELECT topic FROM msg_claim('/^shard\d+$/', 5)"), ["shard7"])
        listen(db, r"/^t\d$/", r"id=\d")
        publish(sender, "td", "id=1")
        publish(sender, "t1", "id=d", "id=2")
        self.assertEqual(db.values(None), ["id=2"])

    def test_a_value_that_is_not_utf8_is_searched(self):
        sender, db = self.db(), self.db()
        listen(db, "t", "a.b")
        for value in b"a\xffb", b"\xffa-b\xc3":
            sender.one("SELECT msg_send('t', CAST(? AS TEXT))", value)
        self.assertEqual(db.column("SELECT CAST(value AS BLOB) FROM msg_await('t', 0, 5)"), [b"\xffa-b\xc3"])

    @stores_differ
    def test_a_value_over_the_match_limit_is_delivered_and_counted(self):
        sender, db, costly = self.db(), self.db("reader"), "a" * 60
        listen(db, "t", "^(a+)+[bc]")
        publish(sender, "t", "aa", costly, "ab")
        self.assertEqual(db.values("t"), [costly, "ab"])
        self.assertEqual(db.one("SELECT sum(value) FROM msg_stats WHERE name = 'match_limit_exceeded'"), 1)
        self.assertEqual(db.one("SELECT value FROM msg_doctor WHERE item = 'match limit exceeded'"), "1")

    @stores_differ
    def test_the_log_names_what_exceeds_the_match_limit(self):
        sender, db = self.db(), self.db("reader")
        listen(db, "t", "^(a+)+[bc]")
        message = sender.send("t", "a" * 60)
        sender.enqueue(LONG_TOPIC, 1)
        db.close()
        options = json.dumps({"sender_id": "reader", "layout": LAYOUT})
        script = f""".log stderr
.load {MSG_SO}
            SELECT msg_open('{target_of(self.path)}', '{options}');
            SELECT msg_await('t', 0), msg_claim('{EXTREME_PATTERN}');"""
        log = subprocess.run([SQLITE3, "-bail", self.path], input=script, capture_output=True, text=True, check=True)
        self.assertIn(f"message {message} exceeds the match limit", log.stderr)
        self.assertIn(f"simplify pattern '{EXTREME_PATTERN}'", log.stderr)

    @stores_differ
    def test_a_topic_over_the_match_limit_is_not_claimed_and_stays_paused(self):
        db = self.db()
        db.enqueue(LONG_TOPIC, 1)
        self.assertIsNone(db.claim(EXTREME_PATTERN))
        self.assertEqual(db.one("SELECT msg_purge(?)", EXTREME_PATTERN), 0)
        db.rows("INSERT INTO msg_policies(topic, paused) VALUES (?, 1)", EXTREME_PATTERN)
        self.assertIsNone(db.claim("*"))
        db.rows("DELETE FROM msg_policies")
        self.assertEqual(db.claim("/^(a+)+[bc]|a$/")["topic"], LONG_TOPIC)

    def test_changes_overlaps_and_restarts(self):
        sender, db = self.db(), self.db("reader")

        def received(topic):
            publish(sender, "t.x", "a", "b", "c")
            return "".join(db.values(topic))

        self.assertEqual([listen(db, "t.*", match) for match in "bba"], [1, 0, 1])
        self.assertEqual([received(topic) for topic in ("t.*", "t.x", "*")], ["a"] * 3)
        db.close()
        db = self.db("reader")
        self.assertEqual(received("t.*"), "a")
        listen(db, "t.x", "c")
        self.assertEqual(received(None), "ac")
        self.assertEqual(listen(db, "t.x", None), 1)
        self.assertEqual(received(None), "abc")
        db.one("SELECT msg_unlisten('t.x')")
        self.assertEqual(received(None), "a")
        db.one("SELECT msg_unlisten('t.*')")
        self.assertEqual(received("t.*"), "abc")

    def test_a_wait_inside_begin_skips_without_blocking_senders(self):
        sender, db = self.db(), self.db("reader")
        listen(db, "t", "yes")
        db.rows("BEGIN")
        waiting = db.running("SELECT value FROM msg_await('t', 600000, 1)")
        skipped = sender.send("t", "no")
        until(lambda: "reader" in sender.one("SELECT processed_by FROM msg_messages WHERE id = ?", skipped))
        sender.send("t", "yes")
        self.assertEqual(waiting.result(), [("yes",)])
        db.rows("COMMIT")

    @stores_differ
    def test_only_matching_broadcasts_count_as_backlog_or_missed(self):
        sender, db, plain = self.db(), self.db("a"), self.db("b")
        listen(db, "t*", "7")
        self.assertIsNone(db.wait("t"))
        listen(plain, "t", None)
        publish(sender, "t", "7", "x")
        sender.rows("INSERT INTO msg_messages(topic, value, ttl_ms) SELECT 't', value, 1 FROM json_each(?)",
                    json.dumps(["7", "77", 7, "x", None]))
        lag = "SELECT match, backlog, missed FROM msg_listeners ORDER BY node, pattern"
        expected = [(None, 1, 2), ("7", 1, 2), (None, 2, 5)]
        until(lambda: sender.rows(lag) == expected)
        until(lambda: sender.rows("SELECT msg_sample()") and sender.one("SELECT count(*) FROM msg_messages") == 2)
        until(lambda: sender.rows(lag) == expected)

    def test_a_bad_match_subscribes_to_nothing(self):
        db = self.db()
        for match, error in (("(", "no extended regular"), (r"(a)\1", "back-reference"), (5, "one text"),
                             ("((a{999}){999}){999}", "too large"), ("a" * 513, "512"),
                             (r"\yid", r"\y is not a known escape"), (r"[]\w-]", r"\w between brackets")):
            self.assertFails(error, listen, db, "t", match)
        self.assertEqual(db.rows("SELECT * FROM msg_listeners"), [])

    @local_only("subscriptions on MongoDB are not part of a transaction")
    def test_a_rollback_restores_the_match(self):
        sender, db = self.db(), self.db()
        listen(db, "t", "a")
        db.rows("BEGIN")
        listen(db, "t", "b")
        db.rows("ROLLBACK")
        publish(sender, "t", "a", "b")
        self.assertEqual(db.values("t"), ["a"])

    def test_only_matches_of_departed_automatic_nodes_are_removed(self):
        gone, named, alive = self.db(), self.db("named"), self.db()
        for db, match in (gone, "first-match"), (named, "second-match"), (alive, "third-match"):
            listen(db, "t", match)
        gone.one("SELECT msg_close()")
        named.one("SELECT msg_close()")
        listen(self.db(), "t", "x")
        self.assertEqual(sorted(re.findall("(first|second|third)-match", alive.dump())), ["second", "third"])


if __name__ == "__main__":
    main()
