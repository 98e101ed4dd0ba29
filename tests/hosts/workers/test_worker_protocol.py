"""The worker protocol: the actions of msg_acks, renewal, timeouts and the state of a claim."""

import os
import sqlite3
import sys
import time
import unittest
from contextlib import closing

import support
from support import HOUR_MS, clock, until


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.me, self.other = self.db(), self.db()
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.rows("CREATE TABLE done(value)")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES ('t', '7d', '1h')")

    def claim(self, lease_ms=HOUR_MS, renew=1, db=None, **options):
        db = db or self.me
        db.enqueue("t", 1, **options)
        [job] = db.dicts("SELECT id, token FROM msg_claim('t', 1, ?) WHERE renew = ?", lease_ms, renew)
        return job

    def settle(self, job, db=None, **columns):
        row = job | columns
        sql = f"INSERT INTO msg_acks({', '.join(row)}) VALUES ({', '.join('?' * len(row))})"
        (db or self.me).rows(sql, *row.values())

    def left(self, job):
        return self.other.rows("SELECT state, attempts, reason FROM msg_jobs WHERE id = ?", job["id"])

    def state(self, job, db=None):
        return (db or self.me).one("SELECT msg_claim_state(?, ?)", job["id"], job["token"])

    def timeout(self, job, duration):
        return self.me.one("SELECT msg_claim_timeout(?, ?, ?)", job["id"], job["token"], duration)

    def pause(self, job, paused):
        return self.me.one("SELECT msg_claim_pause(?, ?, ?)", job["id"], job["token"], paused)

    def stat(self, name):
        return self.me.one("SELECT value FROM msg_stats WHERE name = ?", name)

    def end_of(self, job):
        return self.other.one("SELECT max(until) FROM msg_locks WHERE id = ?", job["id"]) or 0

    def await_renewal(self, job):
        before = self.end_of(job)
        until(lambda: self.end_of(job) > before)

    def sweep(self, job):
        nothing = "SELECT id FROM msg_claim('t') WHERE value = 'none'"
        until(lambda: not self.other.rows(nothing) and self.other.state(job["id"]) != "claimed")


ENDINGS = [
    ({}, []),
    ({"action": "ack", "result": 1}, []),
    ({"action": "retry", "error": "boom", "detail": "trace"}, [("delayed", 1, "boom")]),
    ({"action": "retry", "delay_ms": 0}, [("ready", 1, "unknown error")]),
    ({"action": "reject", "error": "declined"}, [("dead", 1, "declined")]),
    ({"action": "snooze", "delay_ms": "1h"}, [("delayed", 0, None)]),
    ({"action": "snooze"}, [("ready", 0, None)]),
    ({"action": "release"}, [("ready", 1, None)]),
    ({"action": "release", "refund": 1, "delay_ms": 60_000}, [("delayed", 0, None)]),
]


class Completions(Case):
    def completion(self, job, forget=0):
        return self.me.one("SELECT msg_completion_state(?, ?, ?)", job["id"], job["token"], forget)

    def complete(self, job, db=None):
        self.settle(job, db or self.other, action="complete", result=7)

    def test_the_state_follows_the_transaction_also_without_history_or_renewal(self):
        self.me.rows("DELETE FROM msg_policies")
        for renew in (1, 0):
            job = self.claim(renew=renew)
            for begin, undo in (("BEGIN", "ROLLBACK"), ("BEGIN", None), ("SAVEPOINT s", "ROLLBACK TO s")):
                self.other.rows(begin)
                self.other.rows("INSERT INTO done VALUES (1)")
                if undo:
                    self.complete(job)
                    self.assertEqual(self.completion(job), "pending")
                    self.other.rows(undo)
                self.assertIsNone(self.completion(job))
            self.complete(job)
            self.other.rows("COMMIT")
            self.assertIsNone(self.completion(job | {"token": "1" * 24}))
            self.assertEqual((self.state(job), self.left(job)), ("lost", []))
            self.assertEqual([self.completion(job, forget) for forget in (0, 1, 0)], ["committed", "committed", None])

    def test_a_lapsed_lease_counts_until_another_worker_takes_the_job(self):
        for is_taken in (False, True):
            job = self.claim(renew=0)
            clock.advance(2 * HOUR_MS)
            if is_taken:
                until(lambda: self.me.rows("SELECT id FROM msg_claim('t')"))
            self.other.rows("BEGIN")
            if is_taken:
                self.assertFails("LOCKED", self.complete, job)
            else:
                self.complete(job)
            self.other.rows("COMMIT")
            self.assertEqual(self.completion(job), None if is_taken else "committed")

    def test_refusals_leave_the_claim_held(self):
        job, elsewhere = self.claim(), self.db(options={"queue": "elsewhere"})
        self.assertFails("MISUSE: complete: the connection is in autocommit", self.complete, job)
        elsewhere.rows("BEGIN")
        self.assertFails("MISUSE: complete: the job belongs to another file or queue", self.complete, job, elsewhere)
        elsewhere.rows("ROLLBACK")
        self.other.rows("BEGIN")
        self.assertFails("INVALID: complete: column token", self.complete, job | {"token": None})
        self.complete(job)
        self.assertFails("MISUSE: complete: the job has been completed", self.complete, job)
        self.other.rows("ROLLBACK")
        self.assertEqual((self.state(job), self.completion(job)), ("held", None))

    def test_a_job_can_be_completed_after_its_timeout(self):
        job = self.claim()
        self.timeout(job, 1)
        until(lambda: self.state(job) == "timed_out")
        self.other.rows("BEGIN")
        self.complete(job)
        self.other.rows("COMMIT")
        self.assertEqual(self.completion(job), "committed")


class Actions(Case):
    def test_each_action_commits_or_rolls_back_also_after_its_lease(self):
        for columns, expected in ENDINGS:
            for lapsed in (False, True):
                with self.subTest(columns=columns, lapsed=lapsed):
                    self.me.rows("DELETE FROM msg_jobs")
                    job = self.claim(renew=0)
                    if lapsed:
                        clock.advance(HOUR_MS + 1000)
                        self.sweep(job)
                    for end in ("ROLLBACK", "COMMIT"):
                        self.me.rows("BEGIN")
                        self.settle(job, **columns)
                        self.me.rows(end)
                    self.assertEqual(self.left(job), expected)
                    with self.assertRaises(sqlite3.IntegrityError):
                        self.settle(job, **columns)

    def test_any_error_and_detail_are_stored(self):
        job = self.claim()
        self.settle(job, action="reject", error=b"a\0b\xff", detail=b"trace\xc3")
        self.assertEqual(self.me.rows("SELECT outcome, error, detail FROM msg_runs"), [("dead", "a\\0b?", "trace?")])

    def test_bad_input_leaves_the_claim(self):
        job = self.claim()
        for text, columns in (
            ("give ack, retry", {"action": "nack"}),
            ("error does not apply to the action 'ack'", {"error": "boom"}),
            ("delay_ms does not apply", {"action": "reject", "delay_ms": 1}),
            ("result does not apply", {"action": "retry", "result": 1}),
            ("column delay_ms", {"action": "snooze", "delay_ms": "1m30"}),
        ):
            self.assertFails(text, lambda c=columns: self.settle(job, **c))
        self.assertFails("not a valid claim token", self.state, job | {"token": "x"})
        for term in ("renew", "renew IS 1", "renew IS TRUE", "renew > 0"):
            self.assertFails("write WHERE renew = 1", self.me.rows, f"SELECT id FROM msg_claim('t') WHERE {term}")
        self.assertFails("timeout_ms", self.timeout, job, "soon")
        self.assertEqual((self.state(job), self.left(job)), ("held", [("claimed", 1, None)]))


class Renewal(Case):
    def test_it_lasts_until_the_settlement_commits(self):
        job = self.claim(300)
        self.await_renewal(job)
        self.me.rows("BEGIN")
        self.me.rows("SAVEPOINT s")
        self.settle(job)
        self.me.rows("ROLLBACK TO s")
        self.me.rows("COMMIT")
        self.await_renewal(job)
        self.me.rows("BEGIN")
        self.me.rows("SELECT msg_ack(?)", job["id"])
        self.me.rows("ROLLBACK")
        self.await_renewal(job)
        self.assertEqual(self.timeout(job, None), 1)
        self.settle(job, self.other)
        self.assertEqual((self.timeout(job, None), self.left(job)), (0, []))

    def test_an_outer_savepoint_undoes_a_settlement_and_a_send_in_either_order(self):
        job = self.claim(300)
        steps = [lambda: self.settle(job), lambda: self.me.enqueue("sent")]
        for first, second in (steps, steps[::-1]):
            self.me.con.executescript("BEGIN; SAVEPOINT a; SAVEPOINT b")
            first()
            self.me.rows("RELEASE b")
            second()
            self.me.rows("ROLLBACK TO a")
            self.me.rows("COMMIT")
            self.assertEqual(self.other.column("SELECT topic FROM msg_jobs"), ["t"])
            self.await_renewal(job)

    def test_a_claim_in_a_transaction_is_renewed_unless_it_is_rolled_back(self):
        self.me.enqueue("t", 1)
        for end, renewed in (("ROLLBACK", 0), ("COMMIT", 1)):
            self.me.rows("BEGIN")
            [job] = self.me.dicts("SELECT id, token FROM msg_claim('t', 1, 600) WHERE renew = 1 AND prefetch = 1")
            time.sleep(1.2 * renewed)
            self.me.rows(end)
            self.assertEqual(self.timeout(job, None), renewed)
        self.await_renewal(job)
        self.assertEqual(self.state(job), "held")

    def test_it_ends_with_the_connection_and_another_can_resume_it(self):
        db = self.db()
        job = self.claim(300, db=db)
        db.close()
        self.assertEqual(self.timeout(job, None), 0)
        self.sweep(job)
        renew = """SELECT msg_extend(?, 300, ?, '{"renew": true}')"""
        self.assertFails("needs the token", self.me.rows, renew, job["id"], None)
        self.assertEqual(self.me.one(renew, job["id"], job["token"]), 1)
        self.await_renewal(job)

    def test_a_lapsed_lease_is_renewed_and_settled(self):
        job = self.claim(300)
        clock.advance(HOUR_MS)
        self.await_renewal(job)
        job = self.claim(max_attempts=2)
        clock.advance(2 * HOUR_MS)
        self.settle(job)
        self.assertEqual(self.left(job), [])

    def test_a_quick_job_costs_no_store_call(self):
        def calls(renew):
            before = self.stat("store_calls")
            for _ in range(20):
                self.settle(self.claim(renew=renew))
            return self.stat("store_calls") - before

        with clock.paused():  # A job that lasts for a second is read, to notice a cancellation.
            calls(0)
            self.assertEqual(calls(1), calls(0))

    def test_every_job_of_a_large_claim_is_renewed(self):
        self.me.rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * 600))
        [(first_end,)] = self.me.rows("SELECT max(until) FROM msg_claim('t', 600, 3000) WHERE renew = 1")
        until(lambda: self.other.one("SELECT count(*) FROM msg_locks WHERE until > ?", first_end) == 600)

    @support.local_only("Only a local renewal needs the write lock.")
    def test_nothing_waits_for_a_renewal_while_the_file_is_locked(self):
        db = self.db(options={"busy_timeout_ms": HOUR_MS})
        job = self.claim(150, db=db)
        self.me.rows("BEGIN IMMEDIATE")
        time.sleep(0.4)
        self.assertEqual(self.state(job, self.other), "held")
        self.me.rows("COMMIT")
        self.await_renewal(job)
        self.me.rows("BEGIN IMMEDIATE")
        time.sleep(0.2)
        db.close()
        self.me.rows("COMMIT")

    @support.local_only("Only a local renewal needs the write lock.")
    def test_a_settlement_renews_the_other_jobs_in_its_transaction(self):
        first, second = self.claim(), self.claim(3000)
        self.me.rows("BEGIN IMMEDIATE")
        before = self.end_of(second)
        time.sleep(1.2)
        self.settle(first)
        self.assertGreater(self.me.one("SELECT until FROM msg_locks"), before)
        self.me.rows("COMMIT")

    @support.local_only("The messages are in memory.")
    def test_without_a_second_connection_the_workers_calls_renew(self):
        db = self.db(path=":memory:")
        job = self.claim(db=db)
        clock.skip(2 * HOUR_MS)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(db.rows("SELECT id FROM msg_claim('t') WHERE renew = 1"), [])
        db.rows("SELECT msg_cancel(?)", job["id"])
        until(lambda: self.state(job, db) != "held")

    @unittest.skipUnless(sys.platform == "linux", "The test reads /proc.")
    def test_a_node_has_one_thread_and_a_child_none(self):
        def threads():
            names = []
            for task in os.listdir("/proc/self/task"):
                try:
                    with open(f"/proc/self/task/{task}/comm") as name:
                        names.append(name.read())
                except OSError:
                    pass  # The thread has ended.
            return names.count("msg-renew\n")

        first, second = self.db("shared"), self.db("shared")
        self.assertEqual(threads(), 0)
        for db in (first, second):
            self.await_renewal(self.claim(300, db=db))
        self.assertEqual((threads(), self.in_child(threads)), (1, "fine: 0"))
        first.close()
        second.close()
        until(lambda: threads() == 0)


class State(Case):
    def test_any_connection_learns_of_a_cancellation(self):
        job = self.claim()
        with closing(support.connect(":memory:")) as pooled:
            state = "SELECT msg_claim_state(:id, :token)"
            self.assertEqual(pooled.execute(state, job).fetchall(), [("held",)])
            self.me.rows("BEGIN")
            self.me.rows("SELECT * FROM done")
            self.other.rows("SELECT msg_cancel(?)", job["id"])
            until(lambda: self.state(job) == "cancelled")
            self.assertEqual(pooled.execute(state, job).fetchall(), [("cancelled",)])
            self.me.rows("COMMIT")

    def test_a_job_that_another_worker_took_is_lost(self):
        job = self.claim()
        self.other.rows("DELETE FROM msg_locks")
        self.assertEqual(self.other.rows("SELECT was_lost FROM msg_claim('t', 1, '1h')"), [(1,)])
        until(lambda: self.state(job) == "lost")

    def test_the_store_answers_for_a_claim_without_renew(self):
        job = self.claim(renew=0)
        self.assertEqual((self.state(job), self.timeout(job, 1)), ("held", 0))
        self.settle(job)
        self.assertEqual(self.state(job), "lost")

    def test_a_timeout_is_final_and_retries_a_hung_job(self):
        stopped, hung = self.claim(), self.claim(900)
        self.timeout(stopped, "1h")
        self.assertEqual(self.timeout(hung, "50ms"), 1)
        self.timeout(stopped, None)
        until(lambda: self.state(hung) == "timed_out")
        self.timeout(hung, None)
        until(lambda: self.left(hung) == [("delayed", 1, "The handler exceeded its timeout of 50 ms.")])
        self.assertEqual((self.state(stopped), self.state(hung)), ("held", "timed_out"))

    def test_a_clock_resumes_with_the_time_that_has_elapsed(self):
        job = self.claim()
        for elapsed, state in ("1h", "held"), ("2h", "timed_out"):
            self.me.rows("SELECT msg_claim_timeout(?, ?, '2h', ?)", job["id"], job["token"], elapsed)
            self.assertEqual(self.state(job), state)

    def test_a_clock_stands_until_the_last_of_its_pauses_ends(self):
        job = self.claim(100 * HOUR_MS)
        self.timeout(job, "2h")
        clock.skip(HOUR_MS // 2)
        self.assertEqual([self.pause(job, paused) for paused in (1, 1, 0)], [None] * 3)
        clock.skip(3 * HOUR_MS)
        for _ in range(2):  # An end without a pause changes nothing.
            self.assertTrue(HOUR_MS < self.pause(job, 0) <= 1.5 * HOUR_MS)
        clock.skip(2 * HOUR_MS)
        self.assertEqual((self.pause(job, 1), self.state(job)), (0, "timed_out"))

    def test_stopping_a_clock_ends_its_pauses(self):
        job = self.claim()
        self.timeout(job, "1h")
        self.pause(job, 1)
        self.timeout(job, None)
        self.assertEqual([self.pause(job, 0), self.pause(self.claim(renew=0), 1)], [None, None])

    def test_a_timeout_of_zero_lets_the_lease_end(self):
        job = self.claim(300)
        self.assertEqual((self.timeout(job, 0), self.state(job)), (1, "lost"))
        self.sweep(job)
        self.assertEqual(self.left(job), [("ready", 1, None)])


class Hangs(Case):
    LEASE_MS = 30 * HOUR_MS

    def claim_many(self, count, db=None, release_on_hang=1):
        for _ in range(count):
            self.me.enqueue("t", 1)
        sql = "SELECT id, token FROM msg_claim('t', ?, ?) WHERE renew = 1 AND release_on_hang = ?"
        return (db or self.me).dicts(sql, count, self.LEASE_MS, release_on_hang)

    def pass_a_third(self, *kept):
        """Lets a third of the lease pass, and waits until the thread has renewed the `kept` jobs."""
        before = [self.end_of(job) for job in kept]
        clock.advance(1000)
        clock.skip(self.LEASE_MS // 3)
        until(lambda: all(self.end_of(job) > end for job, end in zip(kept, before, strict=True)))
        self.assertEqual([self.state(job) for job in kept], ["held"] * len(kept))

    def await_release(self, *jobs):
        until(lambda: all(self.left(job) == [("ready", 0, None)] for job in jobs))

    def test_only_jobs_whose_clock_stands_are_released_to_their_places(self):
        hung, running, finished, unstarted = self.claim_many(4)
        [elsewhere], [plain] = self.claim_many(1, self.db()), self.claim_many(1, release_on_hang=0)
        later = self.me.enqueue("t", 1)
        self.timeout(running, 2147483647)
        self.timeout(finished, "1h")
        self.timeout(finished, None)
        self.pass_a_third(hung, running, finished, unstarted, elsewhere, plain)
        self.timeout(hung, 1)
        released = finished, unstarted, elsewhere
        self.await_release(*released)
        self.pass_a_third(running, plain)
        self.assertEqual([(self.timeout(job, "1h"), self.state(job)) for job in released], [(0, "lost")] * 3)
        self.assertEqual(self.me.rows("SELECT id FROM msg_runs WHERE id <> ?", hung["id"]), [])
        self.assertFails("not yours", self.settle, finished)
        again = self.other.column("SELECT id FROM msg_claim('t', 9)")
        self.assertEqual(again, [job["id"] for job in released] + [later])

    def test_a_job_that_has_begun_its_last_attempt_is_not_released(self):
        self.me.enqueue("t", 1, max_attempts=1)
        sql = "SELECT id, token FROM msg_claim('t', 1, ?) WHERE renew = 1 AND release_on_hang = 1 AND slots = 1"
        [last] = self.me.dicts(sql, self.LEASE_MS)
        hung, finished = self.claim_many(2)
        for job in last, finished:
            self.timeout(job, "1h")
            self.timeout(job, None)
        self.timeout(hung, 1)
        self.pass_a_third(last)
        self.await_release(finished)
        self.pass_a_third(last)
        self.settle(last)

    def test_a_job_whose_clock_is_paused_counts_as_running(self):
        hung, timed, untimed, unstarted = self.claim_many(4)
        self.timeout(timed, "1h")
        for job in timed, untimed:
            self.pause(job, 1)
        self.pass_a_third(hung, timed, untimed, unstarted)
        self.timeout(hung, 1)
        self.await_release(unstarted)
        self.pass_a_third(timed, untimed)
        self.pause(untimed, 0)
        self.pass_a_third()
        self.await_release(untimed)

    def test_a_job_that_has_just_finished_or_been_claimed_is_spared(self):
        hung, old, finished = self.claim_many(3)
        self.timeout(finished, 2147483647)
        self.pass_a_third(hung, old, finished)
        self.timeout(finished, None)
        [new] = self.claim_many(1)
        self.timeout(hung, 1)
        self.await_release(old)
        self.assertEqual([self.state(finished), self.state(new)], ["held", "held"])
        self.pass_a_third()
        self.await_release(finished, new)

    def test_a_hang_outlasts_the_retry_until_the_worker_settles_or_gives_up(self):
        retry = "SELECT msg_retry(:id, 'late', :token)"
        for end in retry, "SELECT msg_claim_timeout(:id, :token, 0)":
            [hung] = self.claim_many(1)
            self.timeout(hung, 1)
            clock.skip(self.LEASE_MS)
            until(lambda job=hung: self.left(job)[0][0] == "delayed")
            for _ in range(2):
                [stuck] = self.claim_many(1)
                self.pass_a_third()
                self.await_release(stuck)
                self.me.rows("DELETE FROM msg_jobs")
            self.me.con.execute(end, hung).fetchall()
            [healthy] = self.claim_many(1)
            self.pass_a_third(healthy)
            self.settle(healthy)

    def test_a_handler_hangs_although_its_job_was_cancelled(self):
        hung, stuck = self.claim_many(2)
        self.timeout(hung, "1h")
        self.other.rows("SELECT msg_cancel(?)", hung["id"])
        until(lambda: self.state(hung) == "cancelled")
        self.pass_a_third()
        self.await_release(stuck)

    def test_a_hang_on_another_queue_releases_nothing(self):
        hung, [healthy] = self.claim(db=self.db(options={"queue": "elsewhere"})), self.claim_many(1)
        self.timeout(hung, 1)
        self.pass_a_third(healthy)

    def test_a_released_job_is_still_known_as_lost(self):
        lost = self.claim(renew=0)
        clock.advance(HOUR_MS + 1000)
        self.sweep(lost)
        sql = "SELECT was_lost, attempts FROM msg_claim('t', 1, ?) WHERE renew = 1 AND release_on_hang = 1"
        self.assertEqual(self.me.rows(sql, self.LEASE_MS), [(1, 2)])
        self.timeout(self.claim(), 1)
        self.pass_a_third()
        until(lambda: self.left(lost) == [("ready", 1, None)])
        self.assertEqual(self.other.rows(sql, self.LEASE_MS), [(1, 2)])

    @support.local_only("Only a local release needs the write lock.")
    def test_a_job_cannot_start_while_its_release_waits_for_the_lock(self):
        hung, stuck = self.claim_many(2)
        self.timeout(hung, 1)
        self.other.rows("BEGIN IMMEDIATE")
        clock.skip(self.LEASE_MS // 3)
        until(lambda: self.state(stuck) == "lost")
        self.assertEqual([self.timeout(stuck, ms) for ms in ("1h", 0)], [0, 0])
        clock.advance(2 * self.LEASE_MS)
        self.other.rows("COMMIT")
        self.await_release(stuck)

    def test_a_wrong_term_claims_nothing(self):
        job, sql = {"id": self.me.enqueue("t", 1)}, "SELECT id FROM msg_claim('t') WHERE renew = 1 AND release_on_hang"
        self.assertFails("write WHERE release_on_hang = 1", self.me.rows, sql)
        self.assertFails("release_on_hang is not a boolean", self.me.rows, f"{sql} = 'x'")
        self.assertEqual(self.left(job), [("ready", 0, None)])


class Lost(Case):
    @support.stores_differ
    def test_postponing_a_lost_job_is_free_and_keeps_it_lost(self):
        lost = self.claim(renew=0, max_attempts=2)
        clock.advance(HOUR_MS + 1000)
        self.sweep(lost)
        claim = "SELECT id, token, was_lost, attempts FROM msg_claim('t', 5, '1h') WHERE renew = 1 AND slots = 5"
        ways = "msg_snooze(?1, 1000, ?2)", "msg_snooze(?1, 0, ?2)", "msg_release(?1, ?2, NULL, 1)"
        for way in (*ways, "msg_release(?1, ?2, 1000, 1)") * 2 + ("msg_ack(?1, ?2)",):
            self.assertEqual(self.me.rows("SELECT attempt, outcome FROM msg_runs"), [(1, "lost")])
            [(id, token, was_lost, attempts)] = until(lambda: self.me.rows(claim))
            self.assertEqual((was_lost, attempts, self.me.one(f"SELECT {way}", id, token)), (1, 2, 1), way)
            clock.advance(2000)

    def test_was_lost_tells_a_crash_from_a_failure_and_outlasts_isolation(self):
        jobs = [self.claim(renew=0) for _ in range(3)]
        self.settle(jobs[0], action="release")
        clock.advance(HOUR_MS + 1000)
        self.sweep(jobs[2])
        claim = "SELECT id, token, was_lost FROM msg_claim('t', 3, '1h') WHERE slots = 1"
        claimed = [self.me.dicts(claim)[0] for _ in jobs]
        self.assertEqual([job.pop("was_lost") for job in claimed], [0, 1, 1])
        self.settle(claimed[1], action="retry", delay_ms=0)
        self.assertEqual(self.me.dicts(claim)[0]["was_lost"], 0)

    def test_isolating_only_lost_jobs_lets_ordinary_retries_share_a_claim(self):
        jobs = [self.claim(renew=0, max_attempts=3) for _ in range(4)]
        for n in (0, 1, 3):
            self.settle(jobs[n], action="release")
        clock.advance(HOUR_MS + 1000)
        self.sweep(jobs[2])
        ids = [job["id"] for job in jobs] + [self.me.enqueue("t", 1, max_attempts=most) for most in (2, 1, None)]
        claim = "SELECT id FROM msg_claim('t', 10, '1h') WHERE slots = 10"
        claims = [[ids.index(id) for id in self.me.column(claim)] for _ in range(6)]
        self.assertEqual(claims, [[0, 1], [2], [3, 4], [5], [6], []])

    def test_a_lost_job_is_suspect_from_its_third_attempt_or_with_fewer_than_three_left(self):
        def lose_all(claimed):
            clock.advance(HOUR_MS + 1000)
            for job in claimed:
                self.sweep(job)
            sql = "SELECT id, runs_alone FROM msg_claim('t', 9, '1h') WHERE slots = 9"
            claims = list(iter(lambda: self.me.rows(sql), []))
            return sorted([(ids.index(id), alone) for id, alone in claim] for claim in claims)

        jobs = [self.claim(renew=0, max_attempts=most) for most in (None, 4, 3)]
        ids = [job["id"] for job in jobs]
        self.assertEqual(lose_all(jobs), [[(0, 0), (1, 0)], [(2, 1)]])
        self.assertEqual(lose_all(jobs), [[(0, 1)], [(1, 1)], [(2, 1)]])

    def test_a_dead_letter_says_that_its_lease_ended(self):
        job = self.claim(renew=0, max_attempts=1)
        clock.advance(HOUR_MS + 1000)
        self.sweep(job)
        self.assertEqual(self.left(job), [("dead", 1, "max_attempts: the lease ended")])


class ForPrograms(Case):
    def test_the_state_in_which_an_attempt_has_left_its_job(self):
        def state(job, attempt=1):
            return self.other.one("SELECT msg_attempt_state(?, ?)", job["id"], attempt)

        for action, most, expected in ("ack", 2, "done"), ("retry", 2, "delayed"), ("retry", 1, "dead"):
            job = self.claim(max_attempts=most)
            self.assertEqual(state(job), "claimed")
            self.settle(job, action=action)
            self.assertEqual(state(job), expected)
        job = self.claim()
        self.settle(job, action="release")
        self.me.rows("SELECT msg_reject(id, 'no', token) FROM msg_claim('t')")
        self.assertEqual([state(job), state(job, 2)], ["superseded", "dead"])
        job = self.claim()
        self.me.rows("SELECT msg_cancel(?)", job["id"])
        self.assertEqual([state(job), state({"id": "1" * 24}), state({"id": None})], ["cancelled", None, None])
        for bad in (0, None, "first"):
            self.assertFails("INVALID: msg_attempt_state: attempt", state, job, bad)

    def test_the_state_of_the_connection(self):
        with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
            db.enable_load_extension(True)
            db.load_extension(support.MSG_SO)

            def state():
                varying = "'serial', 'data_version', 'library'"
                sql = f"SELECT value FROM json_each(msg_connection_state()) WHERE key NOT IN ({varying})"
                return db.execute(sql).fetchall()

            self.assertEqual(state(), [(0,), (0,)])
            cursors = [db.execute("VALUES (1), (2), (3)") for _ in range(2)]
            self.assertEqual(state(), [(0,), (2,)])
            db.execute("BEGIN")
            cursors[0].close()
            self.assertEqual(state(), [(1,), (1,)])
            self.assertEqual(cursors[1].fetchall(), [(1,), (2,), (3,)])
            self.assertEqual(state(), [(1,), (0,)])
            self.assertEqual(db.execute("SELECT msg_node_serial()").fetchall(), [(None,)])

    def test_the_write_transaction_of_another_connection(self):
        def look():
            return self.other.one("SELECT msg_write_transaction(?)", serial)

        serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")
        self.assertNotEqual(serial, self.other.one("SELECT msg_connection_state() ->> 'serial'"))
        seen = []
        for value in range(2):
            self.me.rows("BEGIN")
            self.me.rows("SELECT * FROM done")
            self.assertEqual(look(), 0)
            self.me.rows("INSERT INTO done VALUES (?)", value)
            seen.append(look())
            self.me.rows("INSERT INTO done VALUES (?)", value)
            self.assertEqual(look(), seen[-1])
            self.me.rows("COMMIT")
        self.assertEqual(len({0, *seen}), 3)
        self.assertEqual(self.other.rows("SELECT msg_write_transaction(1 << 50)"), [(0,)])
        self.assertFails("INVALID", self.other.rows, "SELECT msg_write_transaction('mine')")

    def test_the_switch_of_deferred_commits_opens_no_node(self) -> None:
        with closing(support.connect(":memory:")) as db:
            sql = "SELECT msg_defer_commits(0), msg_defer_commits(1), msg_node_serial()"
            self.assertEqual(db.execute(sql).fetchall(), [(None, None, None)])
        for wrong in (None, 2, "soon"):
            self.assertFails("INVALID", self.other.rows, "SELECT msg_defer_commits(?)", wrong)

    def test_the_data_version_tells_one_transaction_from_the_next(self):
        def version():
            return self.me.one("SELECT msg_connection_state() ->> 'data_version'")

        self.me.rows("BEGIN IMMEDIATE")
        first = version()
        self.me.rows("INSERT INTO done VALUES (1)")
        self.assertEqual(version(), first)
        self.me.rows("COMMIT")
        self.me.rows("BEGIN IMMEDIATE")
        self.assertNotEqual(version(), first)
        self.me.rows("COMMIT")

    def test_waking_another_connection(self):
        serial = self.me.one("SELECT msg_connection_state() ->> 'serial'")
        for sql in ("SELECT msg_claim('t', 1, '1m', '1d')", "SELECT msg_await('t', '1d')"):
            waiting = self.me.running(sql)
            self.assertEqual(self.other.one("SELECT msg_wake(?)", serial), 1)
            self.assertEqual(waiting.result(), [(None,)])
            self.other.one("SELECT msg_wake(?)", serial)  # This one comes before the wait.
            self.assertIsNone(self.me.one(sql))
        waiting = self.me.running("SELECT value FROM msg_claim('t', 1, '1m', '1d')")
        self.other.enqueue("t", 7)
        self.assertEqual(waiting.result(), [(7,)])
        self.assertEqual(self.other.one("SELECT msg_wake(1 << 50)"), 0)
        self.assertFails("INVALID", self.other.rows, "SELECT msg_wake('mine')")

    def test_the_faults_of_the_file(self):
        def confirmed():
            return [name for name, code in codes.items() if self.me.one("SELECT msg_file_fault(?)", code)]

        codes = {"error": 1, "read-only": 8, "write": 778, "damaged": 11, "full": 13, "table": 267}
        self.assertEqual(confirmed(), [])
        self.me.rows("PRAGMA query_only = 1")
        self.assertEqual(confirmed(), ["read-only"])
        self.me.rows("PRAGMA query_only = 0")
        self.me.rows("PRAGMA max_page_count = 500")
        self.assertEqual(confirmed(), ["write", "full"])
        self.me.rows("PRAGMA max_page_count = 100000")
        self.me.rows("CREATE TABLE checked(x CHECK (x > 0))")
        self.me.rows("PRAGMA ignore_check_constraints = 1")
        self.me.rows("INSERT INTO checked VALUES (0)")
        self.me.rows("PRAGMA ignore_check_constraints = 0")
        self.assertEqual(confirmed(), ["write", "damaged"])

    def test_durations(self):
        self.assertEqual(
            self.me.rows("SELECT msg_duration_ms('1m30s'), msg_duration_ms('250'), msg_duration_ms(NULL)"),
            [(90_000, 250, None)],
        )
        # The packages convert their own timeouts with it, and accept any length for those.
        self.assertEqual(self.me.one("SELECT msg_duration_ms('999999d')"), 999_999 * 86_400_000)
        for bad in ("1m30", -1, "", b"1"):
            self.assertFails("INVALID", self.me.rows, "SELECT msg_duration_ms(?)", bad)

    def test_effective_policy_values(self):
        self.me.rows("INSERT INTO msg_policies(topic, max_attempts, keep_ms) VALUES ('a*', 3, 5), ('ac', NULL, 0)")
        self.me.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('ab', 4)")
        sql = "SELECT msg_policy(?1, 'max_attempts'), msg_policy(?1, 'keep_ms'), msg_policy(?1, 'max_claimed')"
        found = [self.me.rows(sql, topic)[0] for topic in ("aa", "ab", "ac", "b")]
        self.assertEqual(found, [(3, 5, None), (3, 5, 4), (3, 0, None), (None, None, None)])
        self.assertFails("name a column", self.me.rows, "SELECT msg_policy('a', 'retries')")

    def test_only_a_full_topic_that_would_wait_is_marked(self):
        for on_full in ("wait", "reject"):
            sql = "INSERT INTO msg_policies(topic, high_water, on_full, wait_ms) VALUES (?1, 1, ?1, ?2)"
            self.me.rows(sql, on_full, 0 if on_full == "wait" else None)
            self.me.enqueue(on_full)
            with self.assertRaisesRegex(sqlite3.Error, "^msg: FULL: ") as raised:
                self.me.enqueue(on_full)
            self.assertEqual(str(raised.exception).endswith(" [WOULD_WAIT]"), on_full == "wait")


if __name__ == "__main__":
    support.main()
