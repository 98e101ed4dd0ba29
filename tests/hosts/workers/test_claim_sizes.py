"""With no option set, quick jobs share claims and commits, and slow or endangered ones do not."""
# test-labels: one-layout

import json
import time
from collections import Counter

import support
from support import HOUR_MS, clock, until

JOBS = 400
HANDLE = "SELECT handle(:value, :token)"
RECORD = "INSERT INTO done VALUES (:value)"
ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)"
CLAIM = "SELECT id, token, value, settles_alone FROM msg_claim('t', 100, '1h') WHERE renew = 1 AND slots = ?"


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.app, self.me = self.db("app"), self.db("me")
        self.app.rows("PRAGMA journal_mode = wal")
        self.app.rows("CREATE TABLE done(value)")
        self.app.rows("INSERT INTO msg_policies(topic, backoff_ms, keep_ms) VALUES ('*', '1h', '1h')")
        self.me.con.create_function("handle", 2, self.handle)
        self.handled, self.claims, self.special, self.seen = [], Counter(), None, None

    def fill(self, n=JOBS, topic="t", max_attempts=None):
        sql = "INSERT INTO msg_jobs(topic, value, max_attempts) SELECT ?, value, ? FROM json_each(?)"
        self.app.rows(sql, topic, max_attempts, json.dumps(list(range(n))))

    def handle(self, value, token):
        """The jobs of a claim share their token. So the fifth of a claim has finished jobs before it."""
        self.handled.append(value)
        self.claims[token] += 1
        if self.claims[token] == 5 and self.special is None:
            self.special = value
            self.seen = self.during(value)
        return value

    def during(self, value):
        """A test replaces this to act in the handler of one job in the middle of a claim."""

    def work(self, sql=None, topic="t", function="msg_work", **options):
        return self.me.one(f"SELECT {function}(?, ?, ?)", topic, sql, json.dumps({"idle_ms": 0, **options}))

    def work_quickly(self, *arguments: str | None, **options: object) -> int:
        """No time passes in the handlers, so a busy machine cannot make the claims smaller."""
        with clock.paused():
            return self.work(*arguments, **options)

    def states(self):
        return self.app.rows("SELECT state, count(*), sum(attempts) FROM msg_jobs GROUP BY 1 ORDER BY 1")

    def runs(self):
        self.me.rows("SELECT msg_flush()")
        return self.app.rows("SELECT value, attempt, outcome, result FROM msg_runs ORDER BY value")


class Workers(Case):
    def test_quick_jobs_share_claims_in_their_order(self):
        ways = (f"{RECORD}; {HANDLE}", {}), (HANDLE, {}), (None, {"run": HANDLE, "timeout_ms": HOUR_MS})
        for sql, options in ways:
            with self.subTest(sql):
                self.handled, self.claims = [], Counter()
                self.fill()
                self.assertEqual(self.work_quickly(sql, **options), JOBS)
                self.assertEqual((self.handled, self.states()), (list(range(JOBS)), []))
                self.assertEqual(next(iter(self.claims.values())), 1)
                self.assertLess(len(self.claims), JOBS / 5)
        self.assertEqual(self.runs(), [(n, 1, "done", n) for n in range(JOBS) for _ in ways])

    def test_batch_and_max_are_upper_bounds(self):
        self.fill()
        for batch in 1, 3:
            self.claims.clear()
            self.assertEqual(self.work_quickly(HANDLE, batch=batch, max=50), 50)
            self.assertEqual(max(self.claims.values()), batch)
        self.assertEqual(self.states(), [("ready", JOBS - 100, 0)])

    def test_slow_jobs_are_claimed_one_by_one(self):
        self.me.con.create_function("pause", 0, lambda: time.sleep(0.25))
        self.fill(4)
        self.assertEqual(self.work(f"SELECT pause(); {RECORD}; {HANDLE}"), 4)
        self.assertEqual(list(self.claims.values()), [1] * 4)

    @support.stores_differ
    def test_a_slow_handler_holds_back_no_other_job(self):
        self.during = lambda value: until(lambda: self.states() == [("claimed", 1, 1), ("ready", JOBS - value - 1, 0)])
        ways = [(None, {"run": HANDLE}), (RECORD, {"run": HANDLE})] + [(HANDLE, {})] * bool(support.MONGODB)
        for sql, options in ways:
            with self.subTest(sql):
                self.handled, self.special, self.seen = [], None, None
                self.fill()
                self.assertEqual(self.work(sql, **options), JOBS)
                self.assertEqual((self.handled, self.states()), (list(range(JOBS)), []))
                self.assertTrue(self.seen or (sql == RECORD and self.special is None))  # A commit may be slow.
        self.assertEqual(self.runs(), [(n, 1, "done", n) for n in range(JOBS) for _ in ways])

    def test_a_slow_handler_that_has_the_write_lock_ends_its_claim(self):
        self.during = lambda _: time.sleep(0.05)
        self.fill()
        self.assertEqual(self.work(f"{RECORD}; {HANDLE}"), JOBS)
        self.assertIn(5, self.claims.values())
        self.assertEqual(self.app.column("SELECT value FROM done"), list(range(JOBS)))
        self.assertEqual(self.runs(), [(n, 1, "done", n) for n in range(JOBS)])

    def test_an_urgent_job_waits_for_one_claim_at_most(self):
        self.during = lambda _: self.app.enqueue("t", "urgent", priority=1)
        self.fill()
        self.assertEqual(self.work(run=HANDLE), JOBS + 1)
        self.assertLess(self.handled.index("urgent"), self.special + 100)

    def test_a_failure_of_the_sql_costs_only_its_own_job(self):
        for value, how in (30, "ABORT"), (40, "ROLLBACK"):
            self.app.rows(f"""CREATE TRIGGER refuse_{value} BEFORE INSERT ON done WHEN new.value = {value}
                BEGIN SELECT RAISE({how}, 'no'); END""")
        self.fill()
        self.assertEqual(self.work_quickly(f"{RECORD}; {HANDLE}"), JOBS - 2)
        self.assertEqual(self.app.column("SELECT value FROM done"), [n for n in range(JOBS) if n not in (30, 40)])
        self.assertEqual((self.states(), len(self.claims)), ([("delayed", 2, 2)], 8))

    def test_jobs_that_a_claim_leaves_keep_the_limit_of_their_policy(self):
        self.me.rows("SELECT msg_config('max_attempts', 1)")
        self.app.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t', 2)")
        self.fill(3)
        self.me.rows("SELECT msg_release(id, token) FROM msg_claim('t', 3)")
        self.assertEqual((len(self.me.rows(CLAIM, 3)), self.states()), (1, [("claimed", 1, 2), ("ready", 2, 2)]))

    def test_a_failure_repeats_no_run(self):
        self.during = lambda _: 1 / 0
        self.fill()
        self.assertEqual(self.work(run=HANDLE), JOBS - 1)
        self.assertEqual((self.handled, self.states()), (list(range(JOBS)), [("delayed", 1, 1)]))

    def test_a_worker_that_is_woken_starts_no_further_job(self):
        serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")
        self.during = lambda _: self.app.one("SELECT msg_wake(?)", serial)
        self.fill()
        done = self.work(run=HANDLE)
        self.assertEqual((done, self.states()), (self.special + 1, [("ready", JOBS - done, 0)]))

    def test_an_interrupt_keeps_the_finished_jobs(self):
        self.during = lambda _: self.me.interrupt()
        self.fill()
        self.assertFails("interrupted", lambda: self.work(run=HANDLE))
        [(first, left, attempts)] = self.app.rows("SELECT min(value), count(*), sum(attempts) FROM msg_jobs")
        self.assertIn(first, (self.special, self.special + 1))
        self.assertEqual((left, attempts, self.runs()), (JOBS - first, 0, [(n, 1, "done", n) for n in range(first)]))

    def test_the_finished_jobs_share_a_store_call_after_an_interrupt(self):
        calls, before = "SELECT value FROM msg_stats WHERE name = 'store_calls'", []

        def interrupt(value):
            if value == 80:  # The claims begin with the jobs 0, 1, 5 and 21.
                before.extend([self.me.one(calls), self.app.one("SELECT min(value) FROM msg_jobs")])
                self.me.interrupt()

        self.me.con.create_function("interrupt", 1, interrupt)
        self.fill(85)
        self.assertFails("interrupted", lambda: self.work_quickly(run="SELECT interrupt(:value)"))
        self.assertLess(self.me.one(calls) - before[0], 10)
        self.assertEqual(before[1], 21)
        self.assertIn(len(self.runs()), (80, 81))

    def test_jobs_on_their_last_attempt_are_claimed_alone(self):
        self.fill(30, max_attempts=1)
        self.assertEqual(self.work(HANDLE), 30)
        self.assertEqual(len(self.claims), 30)

    def test_lost_jobs_are_claimed_alone(self):
        self.fill(30)
        self.assertEqual(len(self.app.claims("t", 30, HOUR_MS)), 30)
        clock.advance(HOUR_MS + 1000)
        self.assertEqual(self.work(HANDLE, max=30, idle_ms=HOUR_MS), 30)
        self.assertEqual(len(self.claims), 30)

    def test_no_job_of_a_rate_limit_is_claimed_ahead_and_max_claimed_bounds_a_claim(self):
        self.app.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('t.few', 3)")
        self.app.rows("INSERT INTO msg_policies(topic, rate_per_s) VALUES ('t.rate', 1e6)")
        topics = {}
        self.me.con.create_function("note", 2, lambda token, topic: topics.setdefault(token, []).append(topic))
        self.fill(30, "t.few"), self.fill(10, "t.rate"), self.fill(JOBS, "t.free")
        done = self.work_quickly("SELECT note(:token, :topic)", "t.*", max=JOBS + 40, idle_ms=HOUR_MS)
        self.assertEqual(done, JOBS + 40)
        positions = [n for claim in topics.values() for n, topic in enumerate(claim) if topic == "t.rate"]
        self.assertEqual(positions, [0] * 10)
        self.assertEqual(max(claim.count("t.few") for claim in topics.values()), 3)
        self.assertGreater(max(map(len, topics.values())), 10)

    @support.stores_differ
    def test_the_rates_of_other_topics_do_not_shrink_the_claims_of_a_topic(self):
        self.app.rows("INSERT INTO msg_policies(topic, rate_per_s) VALUES ('t.rate*', 1e6)")
        for n in range(3):
            self.fill(10, f"t.rate{n}")
        self.fill(300, "t.free")
        self.assertEqual(self.work_quickly(f"{HANDLE} WHERE :topic = 't.free'", "t.*", max=330, idle_ms=HOUR_MS), 330)
        self.assertLessEqual(len(self.claims), 7)  # They have at least 3, 15, 63 and then 99 jobs.

    def test_no_job_is_claimed_ahead_of_a_more_urgent_one_that_needs_a_slot(self):
        self.app.rows("INSERT INTO msg_policies(topic, rate_per_s) VALUES ('t.rate', 1e6)")
        for first, topic, priority in (0, "t.free", 1), (10, "t.rate", 2), (20, "t.free", 3):
            for n in range(first, first + 10):
                self.app.enqueue(topic, n, priority=priority)
        self.assertEqual(self.work_quickly(HANDLE, "t.*", max=30, idle_ms=HOUR_MS), 30)
        self.assertEqual(self.handled, list(range(30)))

    @support.stores_differ
    def test_a_claim_ends_once_it_has_a_mebibyte(self):
        self.fill(85)
        self.app.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', ? FROM json_each(?)", "x" * 400_000, str([0] * 9))
        self.assertEqual(self.work_quickly("SELECT handle(length(:value), :token)"), 94)
        self.assertEqual(list(self.claims.values()), [1, 4, 16, 64, 3, 3, 3])

    @support.stores_differ
    def test_a_waiting_worker_takes_offered_jobs_on_their_last_attempt_singly(self):
        waiting = self.me.running("SELECT value FROM msg_claim('t', 9, '1h', '15s') WHERE slots = 9")
        time.sleep(0.5)  # On MongoDB, a claim that is waiting by then gets the jobs from its watch, without a query.
        self.fill(3, max_attempts=1)
        self.assertEqual(support.woken(waiting.result), [(0,)])
        self.assertEqual(self.states(), [("claimed", 1, 1), ("ready", 2, 0)])

    def test_handlers_that_always_change_the_next_job_get_small_claims(self):
        self.fill(200)
        change = "UPDATE msg_jobs SET ttl = '1h' WHERE topic = 't' AND value = :value + 1"
        self.assertEqual(self.work_quickly(change), 200)
        self.assertLess(self.me.one("SELECT value FROM msg_stats WHERE name = 'claimed'"), 3 * 200)

    def test_groups_keep_their_order(self):
        sql = """INSERT INTO msg_jobs(topic, value, "group") SELECT 't', value, value % 20 FROM json_each(?)"""
        self.app.rows(sql, json.dumps(list(range(200))))
        self.assertEqual(self.work_quickly(f"{RECORD}; {HANDLE}", max=200, idle_ms=HOUR_MS), 200)
        for group in range(20):
            self.assertEqual([n for n in self.handled if n % 20 == group], list(range(group, 200, 20)))
        self.assertLess(len(self.claims), 100)

    def test_calls_share_claims(self):
        self.app.rows("BEGIN")
        ids = [self.app.enqueue("t", n, call_timeout_ms=HOUR_MS) for n in range(100)]
        self.app.rows("COMMIT")
        self.assertEqual(self.work_quickly(HANDLE, function="msg_serve"), 100)
        self.assertEqual([self.app.one("SELECT value FROM msg_answers(?, '20s')", id) for id in ids], list(range(100)))
        self.assertLess(len(self.claims), 25)


class Protocol(Case):
    def start(self, job):
        return self.me.one("SELECT msg_claim_timeout(?, ?, '1h')", job["id"], job["token"])

    def finish(self, job):
        return self.me.one("SELECT msg_claim_finish(?, ?, ?)", job["id"], job["token"], job["value"])

    def acknowledge(self, jobs, end="COMMIT"):
        self.me.rows("BEGIN")
        for job in jobs:
            self.me.rows(ACK, job["id"], job["token"], job["value"])
        self.me.rows(end)

    def grow(self, slots=1):
        """Work until a claim has at least four jobs more than slots, and return those.

        Call this with a paused clock. Otherwise the jobs go back about 100 ms later."""
        while len(jobs := self.me.dicts(CLAIM, slots)) < slots + 4:
            self.assertTrue(jobs)
            self.acknowledge([job for job in jobs if self.start(job) and self.finish(job)])
        return jobs

    def test_a_claim_does_not_grow_without_the_timers(self):
        self.fill(12)
        self.assertEqual([len(self.me.dicts(CLAIM, 3)) for _ in range(5)], [3, 3, 3, 3, 0])

    def test_the_extension_settles_for_a_late_worker(self):
        self.fill()
        with clock.paused():
            finished, waiting, ahead, *_ = self.grow(slots=2)
            self.assertEqual((self.start(finished), self.finish(finished)), (1, 1))
        left = [("claimed", 1, 1), ("ready", JOBS - ahead["value"], 0)]
        until(lambda: self.states() == left)
        self.assertEqual((self.start(waiting), self.start(ahead), self.finish(ahead)), (1, 0, 0))
        self.assertEqual(self.me.one("SELECT msg_claim_state(?, ?)", finished["id"], finished["token"]), "held")
        for end in "ROLLBACK", "COMMIT":
            self.acknowledge([finished, waiting], end)
        self.assertEqual(self.runs(), [(n, 1, "done", n) for n in range(ahead["value"])])
        self.assertEqual(self.app.claim("t")["id"], ahead["id"])

    def test_a_job_for_a_free_slot_goes_back_only_while_another_one_runs(self):
        self.fill(2, max_attempts=1)
        [running], [unstarted] = (self.me.dicts(CLAIM, 2) for _ in range(2))
        time.sleep(0.6)
        self.assertEqual((self.states(), self.start(running)), ([("claimed", 2, 2)], 1))
        until(lambda: self.states() == [("claimed", 1, 1), ("ready", 1, 0)])
        self.assertEqual(self.start(unstarted), 0)

    def test_an_empty_claim_of_another_pattern_does_not_end_a_backlog(self):
        self.fill()
        sizes = []
        for _ in range(2):
            jobs = self.me.dicts(CLAIM, 1)
            with clock.paused():
                finished = [job for job in jobs if self.start(job) and self.finish(job)]
            self.acknowledge(finished)
            self.assertEqual(self.me.rows(CLAIM.replace("'t'", "'other'"), 1), [])
            sizes.append(len(jobs))
        self.assertEqual(sizes, [1, 4])

    def test_a_cancelled_job_is_not_acknowledged_for_its_worker(self):
        self.fill(1)
        [job] = self.me.dicts(CLAIM, 1)
        self.assertEqual((self.start(job), self.app.one("SELECT msg_cancel(?)", job["id"])), (1, 1))
        self.finish(job)
        until(lambda: self.me.one("SELECT msg_claim_state(?, ?)", job["id"], job["token"]) == "cancelled")
        self.assertEqual((self.finish(job), self.me.one("SELECT msg_ack(?, ?)", job["id"], job["token"])), (0, 0))

    @support.stores_differ
    def test_a_job_for_a_free_slot_does_not_start_after_its_cancellation(self):
        self.fill(3)
        jobs = self.me.dicts(CLAIM, 3)
        self.app.rows("SELECT msg_cancel(?)", jobs[0]["id"])
        self.app.rows("BEGIN")
        self.app.rows("DELETE FROM msg_jobs WHERE id = ?", jobs[1]["id"])
        self.app.rows("COMMIT")
        self.assertEqual([self.start(job) for job in jobs], [0, 0, 1])

    @support.mongodb_only("a local pause holds the write lock until its commit")
    def test_a_pause_reaches_the_jobs_that_were_claimed_ahead_before_its_commit(self):
        self.fill()
        pauser = self.db("pauser", path=self.path + "-other")
        with clock.paused():
            pauser.rows("BEGIN")
            pauser.rows("SELECT msg_pause_topic('t')")
            first, ahead, *_ = self.grow()
            pauser.rows("COMMIT")
            self.assertEqual((self.start(first), self.start(ahead)), (1, 0))

    @support.stores_differ
    def test_a_cancellation_that_is_rolled_back_loses_neither_a_job_nor_a_result(self):
        self.fill()
        with clock.paused():
            finished, *ahead = self.grow()
            self.assertEqual((self.start(finished), self.finish(finished)), (1, 1))
            self.app.rows("BEGIN")
            cancelled = [self.app.one("SELECT msg_cancel(?)", job["id"]) for job in (finished, ahead[0])]
            self.app.rows("ROLLBACK")
        self.assertEqual(cancelled, [0, 1])
        until(lambda: self.states() == [("ready", JOBS - ahead[0]["value"], 0)])
        self.acknowledge([finished])
        self.assertEqual(self.runs(), [(n, 1, "done", n) for n in range(ahead[0]["value"])])

    @support.local_only("On MongoDB, a rollback does not undo the acknowledgement.")
    def test_an_acknowledgement_that_was_rolled_back_does_not_hide_a_cancellation(self):
        self.fill()
        with clock.paused():
            finished, *_ = self.grow()
            self.assertEqual((self.start(finished), self.finish(finished)), (1, 1))
            for sql in "BEGIN", f"SELECT msg_cancel('{finished['id']}')", "ROLLBACK":
                self.app.rows(sql)
            self.assertEqual(self.worker().one("SELECT msg_cancel(?)", finished["id"]), 1)
            self.assertEqual(self.me.one("SELECT msg_ack(?, ?)", finished["id"], finished["token"]), 0)

    def test_a_query_or_a_change_of_other_jobs_leaves_a_shared_claim_alone(self):
        self.fill()
        with clock.paused():
            jobs = self.grow()
            self.app.rows("SELECT id FROM msg_jobs WHERE state = 'ready'")
            self.app.enqueue("t", "other", key="k", on_duplicate="replace")
            self.app.rows("DELETE FROM msg_jobs WHERE key = 'k'")
            self.app.rows("SELECT msg_cancel(?), msg_purge('u')", self.app.enqueue("u"))
            self.assertEqual([self.start(job) for job in jobs], [1] * len(jobs))

    def test_a_job_that_has_to_run_alone_is_postponed_for_a_minute(self):
        id = self.app.enqueue("t")
        self.assertEqual(self.me.one("SELECT msg_postpone_ms(?, 2)", id), 1000)
        clock.skip(60_000)
        self.assertEqual(self.app.rows("SELECT msg_postpone_ms(?1, 2), msg_postpone_ms(?1, 3)", id), [(None, 1000)])
        self.assertFails("attempt", self.me.one, "SELECT msg_postpone_ms(?, 0)", id)

    def test_a_claim_tells_which_attempt_is_the_last(self):
        self.app.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t', 1)")
        self.fill(1), self.fill(1, max_attempts=2)
        claim = "SELECT id, is_last_attempt FROM msg_claim('t', 9) WHERE slots = 9"
        self.assertEqual([[last for _, last in self.me.rows(claim)] for _ in range(2)], [[1], [0]])

    def test_a_lost_job_is_never_claimed_ahead(self):
        self.fill()
        self.app.rows("UPDATE msg_jobs SET priority = 1 WHERE value IN (300, 301, 302)")
        lost = self.app.claims("t", 3, HOUR_MS)
        with clock.paused():
            self.acknowledge(self.grow(slots=2))
        clock.advance(HOUR_MS + 1000)
        sweep = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not self.app.rows(sweep) and self.app.state(lost[0]["id"]) == "ready")
        claims = [[(job["value"], job["settles_alone"]) for job in self.me.dicts(CLAIM, 2)] for _ in range(2)]
        self.assertEqual((claims[0], claims[1][0], len(claims[1])), ([(300, 1), (301, 1)], (302, 1), 2))


if __name__ == "__main__":
    support.main()
