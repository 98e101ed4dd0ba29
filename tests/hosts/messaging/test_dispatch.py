"""The setting dispatch = concurrent: what is buffered, handed over, elided, stored and lost."""
import json
import random
import subprocess
import sys

import support
from support import Background, local_only, until

FAST = {"dispatch": "concurrent"}
HELD = {**FAST, "dispatch_delay_ms": 60000}  # Nothing is written until something asks for it.
WAIT = 15000


def stored(db, topic):
    return db.column("SELECT value FROM msg_messages WHERE topic = ? AND state <> 'processed'"
                     " ORDER BY value", topic)


def stat(db, name):
    return db.one("SELECT sum(value) FROM msg_stats WHERE name = ?", name)


class Dispatch(support.Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.other = self.db("other")

    def test_what_is_buffered_and_what_stores_first(self):
        db = self.db("sender", HELD)
        db.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('limited', 1)")
        triggers = {
            "flush": lambda: self.assertEqual(db.one("SELECT msg_flush()"), 0),
            "another connection's flush": lambda: self.other.one("SELECT msg_flush()"),
            "own read": lambda: db.rows("SELECT * FROM msg_topics"),
            "key": lambda: db.enqueue("first", 1, key="k"),
            "group": lambda: db.enqueue("first", 2, group="g"),
            "id": lambda: db.enqueue("first", 3, id="ab" * 12),
            "insert": lambda: db.rows("INSERT INTO app VALUES (msg_enqueue('first', 4))"),
            "transaction": lambda: db.con.executescript(
                "BEGIN; SELECT msg_enqueue('first', 5); COMMIT"),
            "high_water": lambda: db.enqueue("limited", 1),
            "msg_close": lambda: db.one("SELECT msg_close()"),
        }
        for i, (name, trigger) in enumerate(triggers.items()):
            with self.subTest(name):
                db.enqueue(f"t{i}", 1)
                db.send(f"t{i}", 2)
                self.assertEqual(stored(self.other, f"t{i}"), [])
                trigger()
                self.assertEqual(stored(self.other, f"t{i}"), [1, 2])
        self.assertEqual(stored(self.other, "first"), [1, 2, 3, 4, 5])
        self.assertFails("FULL", self.db(None, HELD).enqueue, "limited", 2)

    def test_jobs_and_broadcasts_have_their_own_settings(self):
        db = self.db(None, {**HELD, "dispatch_jobs": "stored"})
        db.enqueue("t", 1)
        db.send("t", 2)
        self.assertEqual(stored(self.other, "t"), [1])
        db.rows("BEGIN IMMEDIATE")
        db.close()
        self.assertEqual(stored(self.other, "t"), [1, 2])
        db = self.db(None, {"dispatch_jobs": "concurrent"})
        db.enqueue("t", 3)
        until(lambda: stored(self.other, "t") == [1, 2, 3])
        self.assertIn("crash", db.one("SELECT advice FROM msg_doctor WHERE item = 'dispatch'"))
        self.assertFails("stored or concurrent", db.open, "x", {"dispatch": "async"})

    def test_a_job_acked_before_its_write_is_never_written(self):
        db = self.db("sender", HELD)
        db.one("SELECT msg_sample()")
        waiting = self.other.running(f"SELECT id, attempts FROM msg_claim('t', 1, 60000, {4 * WAIT})")
        until(lambda: waiting.error or db.one("SELECT sum(waiters) FROM msg_cursors"), 40)
        job = db.enqueue("t", "secret-body")
        self.assertEqual(waiting.result(support.WAKE_S), [(job, 1)])
        self.assertIsNone(self.db("rival").claim("t", wait_ms=20))
        self.assertEqual([self.other.one("SELECT msg_ack(?)", job) for _ in range(2)], [1, 0])
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(stat(db, "writes_elided"), 1)
        self.assertNotIn("secret-body", db.dump())
        db.close()
        self.other.one("SELECT msg_sample()")
        self.assertEqual(self.other.rows(
            "SELECT sum(sent), sum(acked) FROM msg_history WHERE topic = 't'"), [(1, 1)])

    def test_a_claim_is_stored_with_its_job(self):
        db, rival = self.db("sender", HELD), self.worker("rival")
        for options in ({}, {"ttl_ms": 60000}, {"recipient": "other"}):
            with self.subTest(options):
                job = db.enqueue("t", 1, **options)
                token = self.other.claim("t", wait_ms=WAIT)["token"]
                self.assertEqual(self.other.one("SELECT msg_ack(?, ?)", job, "0" * 24), 0)
                self.assertEqual(self.other.state(job), "claimed")
                self.assertIsNone(rival.one("SELECT msg_claim('t')"))
                self.assertEqual(self.other.one("SELECT msg_release(?, ?)", job, token), 1)
                self.assertEqual(self.other.claim("t")["attempts"], 2)
                self.assertEqual(self.other.one("SELECT msg_ack(?)", job), 1)
        job = db.enqueue("t", 1)
        # This claim is served from the buffer, so its short lease races no store. The writer must
        # store the job when that lease ends, which it times by the monotonic clock.
        self.other.claim("t", lease_ms=20, wait_ms=WAIT)
        self.assertEqual(rival.rows("SELECT id, attempts FROM msg_claim('t', 1, 60000, ?)", WAIT),
                         [[job, 2]])
        self.assertEqual(self.other.one("SELECT msg_ack(?)", job), 0)

    def test_an_ack_in_a_transaction_follows_that_transaction(self):
        db = self.db("sender", HELD)
        for i, (end, left) in enumerate({"COMMIT": [], "ROLLBACK": [1],
                                         "ROLLBACK TO s; COMMIT": [1]}.items()):
            with self.subTest(end):
                db.enqueue(f"earlier{i}", 0)
                job = db.enqueue(f"t{i}", 1)
                self.other.claim(f"t{i}", wait_ms=WAIT)
                self.other.con.executescript(
                    "BEGIN; INSERT INTO app VALUES (1); SAVEPOINT s;"
                    f"INSERT INTO msg_acks(id) VALUES ('{job}'); {end}")
                self.assertEqual(db.one("SELECT msg_flush()"), 0)
                self.assertEqual(stored(db, f"t{i}"), left)
                self.assertEqual(stored(db, f"earlier{i}"), [0])
                self.assertEqual(self.other.one("SELECT msg_ack(?)", job), len(left))

    def test_a_release_inside_begin_stores_its_job_before_it_takes_the_lock(self):
        db = self.db("sender", HELD)
        for i, release in enumerate(("msg_release(?)", "msg_retry(?, 'failed')", "msg_snooze(?, 0)")):
            with self.subTest(release):
                job = db.enqueue(f"t{i}", 1)
                self.other.claim(f"t{i}", wait_ms=WAIT)
                # A commit to a record table makes the release read the policies, under the lock.
                self.db(path=self.path + "-apart").rows("DELETE FROM msg_policies")
                self.other.rows("BEGIN")
                self.assertEqual(self.other.one("SELECT " + release, job), 1)
                self.other.rows("COMMIT")
                self.assertIn(self.other.state(job), ("ready", "delayed"))

    def test_a_checked_send_inside_begin_stores_earlier_ones_before_it_takes_the_lock(self):
        db = self.db("sender", {**HELD, "registry_enabled": True})
        db.enqueue("t", 1)
        db.con.executescript("BEGIN; SELECT msg_enqueue('t', 2); COMMIT")
        self.assertEqual(stored(self.other, "t"), [1, 2])

    def test_an_ack_is_never_stored_before_the_sends_that_followed_from_its_job(self):
        first, second = self.db("first", HELD), self.db("second", HELD)
        jobs = [self.other.enqueue("step1", i) for i in range(2)]
        self.assertEqual(len(first.claims("step1")), 2)
        elided = first.enqueue("step2", 1)
        second.claim("step2", wait_ms=WAIT)
        second.enqueue("step3", 1)
        self.assertEqual(second.one("SELECT msg_ack(?)", elided), 1)
        self.assertEqual(stored(self.other, "step3"), [])
        self.assertEqual(first.one("SELECT msg_ack(?)", jobs[0]), 1)
        self.assertEqual(stored(self.other, "step3"), [1])

        first.open("output", HELD)
        first.enqueue("step3", 2)
        first.open("first", HELD)
        self.assertEqual(first.one("SELECT msg_ack(?)", jobs[1]), 1)
        self.assertEqual(stored(self.other, "step3"), [1, 2])

    def test_handoff_obeys_order_delays_recipients_and_policies(self):
        db = self.db("sender", HELD)
        db.rows("INSERT INTO msg_policies(topic, paused, max_claimed)"
                " VALUES ('paused', 1, NULL), ('one', 0, 1)")
        db.enqueue("one", 1)
        db.enqueue("t", "stored", key="k")
        self.assertIsNotNone(self.other.claim("one"))
        db.enqueue("one", 2)
        db.enqueue("paused", 1)
        db.enqueue("t", "later", delay_ms=60000)
        db.enqueue("t", "foreign", recipient="third")
        db.enqueue("t", "normal")
        db.enqueue("t", "urgent", priority=1)
        self.assertEqual([self.other.claim("t", wait_ms=WAIT)["value"] for _ in range(3)],
                         ["stored", "urgent", "normal"])
        for topic in ("t", "one", "paused", "*"):
            self.assertIsNone(self.other.claim(topic, wait_ms=20))

    def test_handoff_isolates_a_job_with_one_attempt(self):
        db = self.db("sender", HELD)
        for value, limit in enumerate((1, None, 2, 1, 1)):
            db.enqueue("t", value, max_attempts=limit)
        claim = "SELECT value FROM msg_claim('t', 10, 60000, ?) WHERE slots = 10"
        for values in [0], [1, 2], [3], [4]:
            self.assertEqual(self.other.column(claim, WAIT), values)

    def test_each_listener_gets_a_broadcast_once(self):
        db, far = self.db("sender", {**HELD, "default_ttl_ms": 600000}), self.worker("far")
        near = [self.other, self.db('a "name"')]
        for node in (db, far, *near):
            node.one("SELECT msg_listen('t')")
        for i in range(3):
            db.send("t", i)
        db.send("t", 3, recipients=["other", "far"])
        self.assertEqual([node.values(None, WAIT) for node in near], [[0, 1, 2, 3], [0, 1, 2]])
        for _ in ("buffered", "stored"):
            self.assertEqual([node.values("t", 50) for node in (db, *near)], [[], [], []])
            db.one("SELECT msg_flush()")
        self.assertEqual(far.rows("SELECT value FROM msg_await('t', 0, 9)"), [[0], [1], [2], [3]])

    def test_a_send_that_stores_first_does_not_overtake(self):
        db = self.db("sender", HELD)
        self.other.one("SELECT msg_listen('t')")
        for i in range(0, 10, 2):
            db.send("t", i)
            db.send("t", i + 1, key=str(i))
        self.assertEqual(self.other.values("t"), list(range(10)))

    def test_the_buffer_is_bounded(self):
        db = self.db(None, {**HELD, "dispatch_max_bytes": 35000})
        for _ in range(10):
            db.enqueue("t", "x" * 10000)
        self.assertEqual(len(stored(self.other, "t")), 9)
        db.enqueue("t", "x" * 40000)
        self.assertEqual(len(stored(self.other, "t")), 11)

    def test_racing_consumers_get_everything_once_and_in_order(self):
        db, count = self.db("sender", {**FAST, "dispatch_delay_ms": 1}), 150
        self.other.one("SELECT msg_listen('news')")
        done, heard = [], []

        def work(node):
            while len(done) < count:
                for job, value in node.rows("SELECT id, value FROM msg_claim('t', 9, 60000, 50)"):
                    self.assertEqual(node.one("SELECT msg_ack(?)", job), 1)
                    done.append(value)

        def listen():
            while len(heard) < count:
                heard.extend(self.other.values("news", WAIT))

        contended = {"busy_timeout_ms": 20000}
        nodes = self.db("a", contended), self.worker("b", contended)
        threads = [Background(work, node) for node in nodes]
        threads.append(Background(listen))
        for i in range(count):
            db.enqueue("t", i)
            db.send("news", i, ttl_ms=600000)
            db.wait("pause", 1)
        for thread in threads:
            thread.result(300)
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(sorted(done), list(range(count)))
        self.assertEqual(heard + self.other.values("news"), list(range(count)))
        self.assertEqual(stored(db, "t"), [])

    def test_a_kill_loses_only_the_newest_unflushed_sends(self):
        send = ("WITH RECURSIVE n(i) AS (SELECT ?2 UNION ALL SELECT i + 1 FROM n WHERE i < ?3)"
                " SELECT count(msg_enqueue(?1, i)) FROM n")
        for seed in range(2):
            topic, least = f"t{seed}", random.Random(seed).randrange(51, 300)
            victim = self.worker(None, {**FAST, "dispatch_max_bytes": 20000})
            victim.one(send, topic, 0, 49)
            self.assertEqual(victim.one("SELECT msg_flush()"), 0)
            victim.start(send, topic, 50, 10**6)
            until(lambda topic=topic, least=least: len(stored(self.other, topic)) >= least)
            victim.kill()
            values = stored(self.other, topic)
            self.assertEqual(values, list(range(len(values))))

        victim = self.worker(None, HELD)
        job = self.other.enqueue("step1", 1)
        victim.one("SELECT msg_claim('step1')")
        victim.one("SELECT msg_enqueue('step2', 'sent before the ack')")
        victim.one("SELECT msg_ack(?)", job)
        victim.one("SELECT msg_enqueue('held', 'claimed and flushed')")
        victim.one("SELECT msg_claim('held', 1, 300, ?)", WAIT)
        victim.one("SELECT msg_flush()")
        victim.one("SELECT msg_enqueue('step2', 'lost')")
        victim.kill()
        self.assertEqual(stored(self.other, "step2"), ["sent before the ack"])
        self.assertEqual(self.other.claim("held", wait_ms=WAIT)["attempts"], 2)

    def test_exit_drains_the_buffer_and_a_forked_child_does_not(self):
        program = ("import ctypes, json, os, sys, support\n"
                   "db = support.Db(sys.argv[1], None, json.loads(sys.argv[2]))\n"
                   "db.enqueue('t', 1)\n"
                   "if os.fork(): assert os.wait()[1] == 0\n"
                   "ctypes.CDLL(None).exit(0)")
        subprocess.run([sys.executable, "-c", program, self.path, json.dumps(HELD)], check=True,
                       cwd=support.SOURCE + "/tests/hosts", timeout=60)
        self.assertEqual(stored(self.other, "t"), [1])

    @local_only("mongo.dispatch has the faults of a server")
    def test_a_refused_write_is_reported_and_blocks_nothing(self):
        db = self.db(None, HELD)
        db.rows("CREATE TRIGGER picky BEFORE INSERT ON msg_store_message WHEN new.value = 3"
                " BEGIN SELECT raise(ABORT, 'not three'); END")
        for call in ("msg_flush", "msg_close"):
            ids = [db.enqueue(call, i) for i in range(6)]
            self.assertIn(ids[3], self.assertFails("not three", db.one, f"SELECT {call}()"))
            self.assertEqual(stored(db, call), [0, 1, 2, 4, 5])
        db.rows("CREATE TRIGGER broken BEFORE INSERT ON msg_store_message BEGIN SELECT nope(); END")
        db.enqueue("kept", 1)  # This error is not about the message.
        self.assertEqual(db.one("SELECT msg_flush(0)"), 1)
        until(lambda: db.one("SELECT count(*) FROM msg_doctor WHERE item = 'dispatch writer'"))
        self.assertFails("not stored yet", db.one, "SELECT msg_flush(500)")
        db.rows("DROP TRIGGER broken")
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(stored(db, "kept"), [1])
        self.assertEqual(stat(db, "writes_failed"), 2)
        self.assertEqual(db.one("SELECT msg_close()"), 1)

    @local_only("it is about the file")
    def test_sends_go_on_when_the_writer_commits_during_a_select(self):
        db = self.db(None, {**HELD, "dispatch_max_bytes": 2000})
        db.con.executescript("INSERT INTO app VALUES " + ", ".join(f"({i})" for i in range(1, 11)))
        db.enqueue("t", 0)
        reading = db.con.execute("SELECT x FROM app")
        self.assertEqual(self.other.one("SELECT msg_flush()"), 0)
        self.assertFails("BUSY", lambda: db.enqueue("t", 0, key="k"))
        for (x,) in reading:
            db.enqueue("t", x)
        self.assertEqual(stored(db, "t"), list(range(11)))

    @local_only("it is about the file")
    def test_other_kinds_of_database(self):
        for path, pragma in ((":memory:", "foreign_keys"), (self.path + "1", "journal_mode"),
                             (self.path + "2", "locking_mode = EXCLUSIVE")):
            with self.subTest(pragma):
                db = self.db(None, {**HELD, "dispatch_max_bytes": 1000}, path=path)
                db.con.executescript("CREATE TABLE n(i); INSERT INTO n VALUES (1), (2), (3), (4)")
                db.enqueue("t", 0)
                db.rows("PRAGMA " + pragma)
                db.enqueue("t", 0)
                db.rows("SELECT msg_enqueue('t', i) FROM n")
                self.assertEqual(db.one("SELECT msg_flush()"), 0)
                self.assertEqual(stored(db, "t"), [0, 0, 1, 2, 3, 4])


if __name__ == "__main__":
    support.main()
