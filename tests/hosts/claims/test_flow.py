"""Flow control: high_water, low_water, on_full and fair."""
import random
import sqlite3

import support
from support import clock, until

SERIES = "WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < ?) "
INSERT_MANY = SERIES + "INSERT INTO msg_jobs(topic, value) SELECT ?, i FROM n"


def limit(db, topic, **columns):
    marks = ", ?" * len(columns)
    db.rows(f"REPLACE INTO msg_policies(topic, {', '.join(columns)}) VALUES(?{marks})", topic, *columns.values())


def fill(db, topic, most=100):
    """Enqueues until the topic is full, and returns the number sent."""
    for sent in range(most):
        try:
            db.one("SELECT msg_enqueue(?, ?)", topic, sent)
        except sqlite3.OperationalError as error:
            if not str(error).startswith("msg: FULL"):
                raise
            return sent
    return most


def drain(db, topic, count):
    jobs = db.claims(topic, count)
    for job in jobs:
        db.one("SELECT msg_ack(?)", job["id"])
    return [job["value"] for job in jobs]


def flow(db, topic, column):
    return db.one(f"SELECT {column} FROM msg_flow WHERE topic = ?", topic)


class Watermarks(support.Case):
    def test_a_topic_is_full_from_the_high_mark_to_the_low_one(self):
        a, b = self.db("a"), self.db("b")
        limit(a, "t", high_water=25, low_water=20)
        a.rows(INSERT_MANY, 25, "t")
        drain(b, "t", 4)
        self.assertEqual((fill(b, "t"), fill(a, "t"), flow(b, "t", "is_full")), (0, 0, 1))
        self.assertFails("msg: FULL: topic 't'", a.send, "t")
        drain(b, "t", 1)
        self.assertEqual(flow(b, "t", "is_full"), 0)
        self.assertFails("msg: FULL", a.rows, INSERT_MANY, 6, "t")
        self.assertEqual(fill(a, "t"), 5)

        a.rows("UPDATE msg_policies SET high_water = 27")
        self.assertEqual(fill(a, "t"), 2)
        job = b.claim("t")
        b.con.executescript("BEGIN; DELETE FROM msg_policies; ROLLBACK")
        self.assertEqual(fill(b, "t"), 0)
        self.assertTrue(b.one("SELECT msg_reply(?, 'answers are exempt')", job["id"]))
        a.rows("DELETE FROM msg_policies")
        self.assertEqual(fill(a, "t", 3), 3)
        self.assertEqual(a.rows("SELECT name FROM sqlite_schema WHERE name = 'msg_store_depth_insert'"), [])

    def test_a_new_limit_finds_a_topic_full(self):
        db = self.db("a")
        db.rows(INSERT_MANY, 5, "t")
        limit(db, "t*", high_water=4, low_water=1)
        drain(db, "t", 3)
        self.assertEqual((flow(db, "t", "is_full"), fill(db, "t")), (1, 0))

    @support.stores_differ
    def test_a_deep_topic_at_its_limit_is_not_counted_for_every_send(self):
        db = self.db("a")
        db.rows(INSERT_MANY, 1000, "t")
        self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)
        limit(db, "t", high_water=1001)
        with clock.paused():  # A count of 1,000 messages is valid for only 1.5 s.
            self.assertEqual(fill(db, "t"), 10 if support.MONGODB else 1)

    def test_the_most_specific_policy_limits_each_topic(self):
        db = self.db("a")
        db.enqueue("x")
        for pattern, high_water in {"*": 2, "o.*": 3, r"/^o\.eu/": 4, "o.eu.1": "none"}.items():
            limit(db, pattern, high_water=high_water)
        self.assertEqual([fill(db, topic, 5) for topic in ("x", "y", "o.us", "o.eu", "o.eu.1")], [1, 2, 3, 4, 5])
        self.assertEqual(flow(db, "o.us", "policy"), "o.*")

        job = db.claim("x")
        db.con.executescript(f"BEGIN; SELECT msg_ack('{job['id']}'); SELECT msg_enqueue('x', 'next'); COMMIT")
        self.assertEqual(flow(db, "x", "depth"), 2)

    @support.stores_differ
    def test_the_limit_holds_across_processes(self):
        db = self.db("a")
        senders = [self.worker(f"s{i}") for i in range(3)]
        fill(senders[0], "early", 1)
        limit(db, "t", high_water=50)
        limit(db, "capped", high_water=20, on_full="drop_oldest")
        limit(db, "early", high_water=1)
        until(lambda: fill(senders[0], "early", 1) == 0)

        sent = sum(run.result(300) for run in [support.Background(fill, sender, "t") for sender in senders])
        self.assertEqual(flow(db, "t", "depth"), sent)
        self.assertIn(sent - 50, range(3 * 5 + 1) if support.MONGODB else [0])

        for run in [support.Background(fill, sender, "capped", 20) for sender in senders]:
            self.assertEqual(run.result(300), 20)
        self.assertIn(flow(db, "capped", "depth") - 20, range(3 * 2 + 1) if support.MONGODB else [0])
        self.assertEqual(flow(db, "capped", "depth + dropped"), 60)

    @support.stores_differ
    def test_a_sender_waits_only_where_it_blocks_nobody(self):
        a, b = self.db("a"), self.db("b")
        limit(a, "t", high_water=2, on_full="wait", wait_ms=30)
        self.assertEqual(fill(a, "t"), 2)
        self.assertFails("within wait_ms", a.enqueue, "t")

        a.rows("UPDATE msg_policies SET wait_ms = '1m'")
        self.assertFails("would block the consumers", a.rows, INSERT_MANY, 1, "t")
        a.rows("BEGIN IMMEDIATE" if support.MONGODB else "BEGIN")
        self.assertFails("would block the consumers", a.enqueue, "t")
        a.rows("ROLLBACK")

        waiting = a.running("SELECT msg_enqueue('t', 'never')")
        a.interrupt()
        self.assertFails("interrupt", waiting.result)

        a.con.executescript("CREATE TEMP TABLE source(n); INSERT INTO source VALUES(2), (3), (4)")
        if not support.MONGODB:
            a.rows("PRAGMA journal_mode = WAL")
            self.assertFails("would block the consumers", a.rows, "SELECT msg_enqueue('t', name) FROM sqlite_schema")
        waiting, received = a.running("SELECT msg_enqueue('t', n) FROM source"), []
        until(lambda: received.extend(drain(b, "t", 1)) or len(received) == 5 or waiting.error, 60)
        waiting.result()
        self.assertEqual(received, [0, 1, 2, 3, 4])

    @support.stores_differ
    def test_an_insert_that_locks_no_file_waits(self):
        if not support.MONGODB:
            self.skipTest("A local INSERT always locks the file.")
        a, b = self.db("a"), self.db("b")
        limit(a, "t", high_water=2, on_full="wait", wait_ms="1m")
        a.rows("CREATE VIRTUAL TABLE temp.msg_jobs USING msg_jobs")
        self.assertFails("this transaction alone", a.rows, INSERT_MANY, 3, "t")
        a.rows(INSERT_MANY, 2, "t")
        waiting = a.running("INSERT INTO msg_jobs(topic, value) VALUES('t', 3), ('t', 4)")
        self.assertEqual(drain(b, "t", 2), [1, 2])
        waiting.result()
        self.assertEqual(drain(b, "t", 9), [3, 4])

    def test_a_job_that_waits_for_room_loses_no_attempt(self):
        db = self.db("a")
        limit(db, "in", max_attempts=1, backoff_ms=0)
        limit(db, "out", high_water=1, on_full="wait", wait_ms="1h")
        db.rows(INSERT_MANY, 3, "in")
        work = ("SELECT msg_work('in', ?, ?)", "SELECT msg_enqueue('out', :value)", '{"max":6, "idle_ms":100}')
        left = "SELECT state = 'dead', attempts, substr(reason, 1, 9) FROM msg_jobs WHERE topic = 'in'"
        self.assertEqual(db.one(*work), 1)
        self.assertEqual(db.rows(left), [(0, 0, "msg: FULL")] * 2)
        self.assertEqual(drain(db, "out", 9), [1])
        limit(db, "out", high_water=1, on_full="reject")
        self.assertEqual(db.one(*work), 1)
        self.assertEqual(db.rows(left), [(1, 1, "msg: FULL")])

    def test_a_schedule_keeps_to_the_cap_of_its_topic(self):
        db = self.db("a")
        limit(db, "t", high_water=2, on_full="drop_oldest")
        db.rows(INSERT_MANY, 2, "t")
        db.rows("INSERT INTO msg_schedules(name, schedule, topic, value) VALUES('s', '@yearly', 't', 'tick')")
        db.rows("UPDATE msg_schedules SET next_at = datetime('now', '-1 minute')")
        self.assertEqual(db.claims("other"), [])
        self.assertEqual(drain(db, "t", 9), [2, "tick"])
        self.assertEqual(flow(db, "t", "dropped"), 1)

    def test_a_cap_on_all_topics_drops_no_cache_notice(self):
        reader, writer = self.db("a"), self.db("b")
        limit(writer, "*", high_water=1, on_full="drop_oldest")
        reader.con.executescript("""CREATE TEMP TABLE cache(id); SELECT msg_cache_register('T', 'cache', 'id');
            INSERT INTO cache VALUES(1), (2), (3)""")
        for key in (1, 2):
            writer.rows("SELECT msg_cache_invalidate('T', ?)", key)
        until(lambda: reader.one("SELECT msg_cache_sync(100)") and 2 not in reader.column("SELECT id FROM cache"))
        self.assertEqual(reader.column("SELECT id FROM cache"), [3])

    def test_a_capped_topic_drops_its_oldest_unclaimed_messages(self):
        db = self.db("a")
        limit(db, "*", high_water=3, on_full="drop_oldest")
        claimed = db.enqueue("t", "claimed", key="k")
        db.claim("t", 600000)
        db.rows(INSERT_MANY, 4, "t")
        db.enqueue("t", 5)
        db.con.executescript("BEGIN; SELECT msg_enqueue('t', 'undone'); ROLLBACK")
        self.assertEqual(db.enqueue("t", "duplicate", key="k"), claimed)
        self.assertEqual([job["value"] for job in db.claims("t")], [4, 5])
        self.assertEqual((db.state(claimed), flow(db, "t", "dropped")), ("claimed", 3))
        self.assertFails("cannot be dropped", db.enqueue, "t")

        quiet = self.db("quiet")
        limit(db, "f", high_water=3, on_full="drop_oldest", fair=1)
        quiet.enqueue("f", "kept")
        fill(db, "f", 5)
        self.assertEqual(drain(db, "f", 9), ["kept", 3, 4])

    def test_a_flood_does_not_hold_back_quiet_senders(self):
        flood = self.db("flood")
        quiet = [self.db(f"q{i}") for i in range(9)]
        limit(flood, "t", high_water=30, fair=1)
        self.assertEqual(fill(flood, "t"), 30)
        self.assertEqual([fill(sender, "t", 1) for sender in quiet], [1] * 9)
        self.assertEqual(flood.rows("SELECT * FROM msg_senders ORDER BY sender LIMIT 2"),
                         [("t", "flood", 30, 30 / 39, 3), ("t", "q0", 1, 1 / 39, 3)])
        for _ in range(3):
            drain(flood, "t", 15)
            self.assertLess(fill(flood, "t"), 15)
            self.assertEqual([fill(sender, "t", 1) for sender in quiet], [1] * 9)
            self.assertLessEqual(flow(flood, "t", "depth"), 45)

        limit(flood, "small", high_water=2, fair=1)
        self.assertEqual(sum(fill(sender, "small") for sender in quiet), 4)

    def test_other_topics_pay_no_store_call(self):
        db = self.db("a")
        limit(db, "t", high_water=1, max_claimed=1)
        calls = "SELECT value FROM msg_stats WHERE name = 'store_calls'"
        before = db.one(calls)
        db.enqueue("free")
        db.claim("free")
        self.assertEqual(db.one(calls) - before, 2)

    @support.local_only("only the local store keeps counters")
    def test_the_counters_follow_every_operation(self):
        rng = random.Random(19)
        nodes = [self.db(name) for name in "abc"]
        for db in nodes:
            db.rows("PRAGMA synchronous = OFF")
        limit(nodes[0], "t", high_water=15, on_full="drop_oldest")
        options = [{}, {"ttl_ms": 600000}, {"delay_ms": 1}, {"delay_ms": 600000}, {"recipients": ["a", "b"]},
                   {"recipients": ["c"], "delay_ms": 1}]
        some = "(SELECT id FROM msg_messages LIMIT 1 OFFSET 3)"
        statements = [
            "SELECT msg_enqueue('t', 1, '{\"group\":\"g\"}')",
            "SELECT msg_ack(id) FROM msg_claim('t', 2)",
            "SELECT msg_release(id) FROM msg_claim('t', 2)",
            "SELECT msg_reject(id, 'no') FROM msg_claim('t', 1)",
            "SELECT * FROM msg_await('t', 0, 3)",
            "SELECT msg_redrive('t')",
            f"UPDATE msg_messages SET priority = priority + 1 WHERE id = {some}",
            f"DELETE FROM msg_messages WHERE id = {some}",
        ]
        for step in range(400):
            db = rng.choice(nodes)
            db.rows("BEGIN")
            rng.choice([db.send, db.enqueue])("t", step, **rng.choice(options))
            db.rows(rng.choice(statements) if step % 97 else "SELECT msg_purge('t')")
            db.rows("COMMIT" if step % 7 else "ROLLBACK")
            shares = db.rows("SELECT sender, depth FROM msg_senders")
            self.assertEqual(db.rows("SELECT sender, depth FROM msg_store_depth_sender"), shares, step)
            depth = db.one("SELECT depth FROM msg_topics") or 0
            self.assertEqual(db.rows("SELECT depth, senders FROM msg_store_depth"), [(depth, len(shares))], step)


if __name__ == "__main__":
    support.main()
