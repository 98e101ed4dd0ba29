"""The claims and commits that the quick jobs of a Python worker share."""

import asyncio
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, clock, column, needs, until
from sqlite_msg._client.connection import query_messages
from sqlite_msg._work import claimer as _claimer
from sqlite_msg._work import run as _run
from sqlite_msg._work.attempt import Attempt
from test_threads import Threaded
from test_worker import Queue, claim_whole_batches

BACKLOG = 200
MODES = {}, {"threads": 3}, {"concurrency": 3}, {"threads": 2, "concurrency": 2}
STEPS = {
    'SELECT "id"': "claim",
    "INSERT INTO done": "write",
    "INSERT INTO msg_acks(id, token": "ack",
    "SELECT msg_ack(": "ack_all",
    "COMMIT": "commit",
}


class OnBothStores:
    def share(self):
        claim_whole_batches(self)
        self.pause(0)

    def pause(self, ms):
        self.enterContext(mock.patch.object(_claimer, "_WORKS_S", PATIENCE_S))
        self.db.create_function("msg_yield_ms", 1, lambda busy_ms: ms)

    @contextmanager
    def assert_steps(self, local, mongodb):
        statements = []
        self.db.set_trace_callback(statements.append)
        yield
        self.db.set_trace_callback(None)
        steps = [step for sql in statements for start, step in STEPS.items() if sql.startswith(start)]
        self.assertEqual(" ".join(steps), local if self.target == "local" else mongodb)

    def refuse_orphans(self):
        self.db.executescript(
            "PRAGMA foreign_keys = on; CREATE TABLE parent(id PRIMARY KEY);"
            "CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"
        )

    def test_a_single_job_is_claimed_in_the_commit_of_the_one_before(self):
        self.pause(0)
        self.enqueue(1, 2)
        with self.assert_steps("claim ack claim commit ack claim commit claim", "claim ack commit " * 2 + "claim"):
            self.assertEqual(self.worker(lambda job: None, batch=1).run(), 2)

    def test_a_refused_commit_and_a_stop_cost_the_next_job_nothing(self):
        def handler(job):
            seen.append((job.value, job.attempts))
            if job.value == 1:
                self.db.execute("INSERT INTO child VALUES (1)")
            else:
                self.db.set_trace_callback(lambda sql: sql == "COMMIT" and worker.stop())

        seen = []
        self.refuse_orphans()
        self.enqueue(1, 2, 3, 4, max_attempts=1)
        worker = self.worker(handler, batch=1)
        self.assertEqual((worker.run(), seen), (1, [(1, 1), (2, 1)]))
        self.assertEqual(self.left(), [(1, "dead", 1), (3, "ready", 0), (4, "ready", 0)])

    def test_jobs_that_write_nothing_share_one_acknowledgement(self):
        self.share()
        self.enqueue(1, 2, 3)
        with self.assert_steps("claim ack_all claim commit claim", "claim ack_all commit claim"):
            self.assertEqual(self.worker(lambda job: None, batch=3).run(), 3)

    def test_jobs_that_write_share_a_claim_and_commit_singly(self):
        self.share()
        steps = "claim write ack commit write ack commit write ack"
        for level in ("", None):
            self.db.isolation_level = level
            self.enqueue(1, 2, 3)
            with self.assert_steps(f"{steps} claim commit claim", f"{steps} commit claim"):
                self.assertEqual(self.worker(self.record).run(), 3)
            self.assertEqual(self.db.isolation_level, level)

    def test_a_lone_job_is_committed_before_the_worker_waits_for_another(self):
        self.pause(0)
        self.enqueue(1)
        with self.assert_steps("claim ack claim commit claim", "claim ack commit claim"):
            self.assertEqual(self.worker(lambda job: None).run(), 1)

    def test_a_failure_and_the_jobs_before_it_are_settled_before_the_next_job_starts(self):
        def handler(job):
            seen.append(self.left("value, state"))
            return 1 / job.value

        seen = []
        self.share()
        self.enqueue(-1, 0, 1)
        self.assertEqual(self.worker(handler).run(), 2)
        self.assertEqual(seen[2], [(0, "delayed"), (1, "claimed")])

    def test_last_attempts_and_lost_jobs_are_settled_before_the_next_job_starts(self):
        def handler(job):
            unfinished[job.value] = [value for (value,) in self.left("value")]

        unfinished = {}
        claim_whole_batches(self, slots=5)
        self.enqueue(0, 1)
        for claim in self.other.execute("SELECT id, token FROM msg_claim(?, 2, '1h')", [self.topic]).fetchall():
            column(self.other, "SELECT msg_extend(?, 1, ?)", *claim)
        time.sleep(0.01)  # Their leases end.
        self.enqueue(2, 3, max_attempts=1)
        self.enqueue(4)
        self.assertEqual(self.worker(handler, idle_ms=100).run(), 5)
        order = list(unfinished)
        self.assertEqual(unfinished, {value: sorted(order[n:]) for n, value in enumerate(order)})

    def test_an_urgent_job_waits_for_one_claim_at_most(self):
        def handler(job):
            tokens.append(job.token)
            if len(tokens) == 50:
                msg.enqueue(self.other, self.topic, "urgent", priority=1)
            if job.value == "urgent":
                worker.stop()

        tokens, worker = [], self.worker(handler)
        self.enqueue(*range(BACKLOG))
        worker.run()
        self.assertEqual(set(tokens[49:-1]), {tokens[49]})

    def test_a_job_that_the_engine_has_given_back_is_skipped_with_those_behind_it(self):
        def handler(job):
            seen.append((job.value, job.attempts))

        def set_clock(attempt, timeout_ms):
            return (attempt.job.value != 1 or next(answers, True)) and original(attempt, timeout_ms)

        seen, answers, original, statements = [], iter([False]), Attempt._set_clock, []
        self.share()
        self.enqueue(0, 1, 2, 3)
        self.db.set_trace_callback(statements.append)
        with mock.patch.object(Attempt, "_set_clock", set_clock), self.assertNoLogs("sqlite_msg"):
            self.assertEqual(self.worker(handler).run(), 4)
        self.assertEqual(seen, [(value, 1) for value in range(4)])
        self.assertEqual(sum(sql.startswith("SELECT msg_release(") for sql in statements), 1)

    def test_finished_jobs_do_not_wait_for_a_slow_handler(self):
        def handler(job):
            result.append(job.value)
            if job.value == 0:
                self.record(job)
            if job.value == 3:
                until(lambda: self.left("value") == [(3,), (4,)])
                self.other.execute("INSERT INTO done VALUES (3)")
            return result

        result = []
        ids = self.enqueue(*range(5))
        self.share()
        self.assertEqual(self.worker(handler, batch=5).run(), 5)
        self.assertEqual([msg.result(self.other, id) for id in ids], [list(range(n + 1)) for n in range(5)])
        self.assertEqual(self.written(), [0, 3])

    def assert_cancels_finished_job(self, states):
        def handler(job):
            if job.value == 2:
                msg.cancel(self.other, ids[1])

        self.share()
        ids = self.enqueue(0, 1, 2)
        self.assertEqual((self.worker(handler, batch=3).run(), self.left()), (states.count("done"), []))
        self.assertEqual([msg.status(self.other, id)["state"] for id in ids], states)

    def test_its_own_process_cannot_cancel_a_finished_job(self):
        self.assert_cancels_finished_job(["done", "done", "done"])

    def test_a_cancelled_job_does_not_hold_up_the_acknowledgement_of_the_others(self):
        # The engine does not learn that the job has finished, and so acts like that of another process.
        self.enterContext(mock.patch.object(Attempt, "_finish_claim", return_value=True))
        self.assert_cancels_finished_job(["done", "cancelled", "done"])

    @needs("clock")
    def test_waiting_jobs_do_not_start_once_cancelled(self):
        def handler(job):
            seen.append(job.value)
            if job.value == 0:
                msg.cancel(self.other, ids[1])
                time.sleep(0.1)  # The worker does not ask about a claim that is very young by its own clock.
                until(lambda: column(self.other, "SELECT msg_claim_state(?, ?)", ids[1], job.token) != ["held"])

        seen = []
        self.share()
        ids = self.enqueue(0, 1, 2)
        self.assertEqual((self.worker(handler, batch=3, lease_ms=LEASE_MS).run(), seen), (2, [0, 2]))

    def test_a_stop_leaves_the_other_jobs_in_their_places(self):
        self.share()
        self.enqueue(*range(5))
        worker = self.worker(lambda job: worker.stop(), batch=3)
        self.assertEqual(worker.run(), 1)
        rest = self.other.execute("SELECT value, attempts FROM msg_claim(?, 9)", [self.topic]).fetchall()
        self.assertEqual(rest, [(1, 1), (2, 1), (3, 1), (4, 1)])

    def test_a_timeout_undoes_only_its_job(self):
        def handler(job):
            self.record(job)
            while job.value == 1 and not job.cancelled:
                time.sleep(0.01)

        self.share()
        self.enqueue(0, 1, 2)
        worker = self.worker(handler, batch=3)
        worker._timeout_of = lambda job: 20 if job.value == 1 else None
        self.assertEqual((worker.run(), self.written()), (2, [0, 2]))
        self.assert_failed({1: "timeout of 20 ms"})

    def test_async_handlers_share_the_claim(self):
        async def handler(job):
            await asyncio.sleep(0)
            tokens.add(job.token)
            self.complete(job, job.value, 1 / job.value)

        tokens = set()
        self.share()
        self.enqueue(-1, 0, 1)
        self.assertEqual(self.async_worker(handler, batch=3).run(), 2)
        self.assertEqual((self.written(), len(tokens)), ([-1, 1], 1))

    def test_groups_and_limits_hold(self):
        def handler(job):
            claimed.append(column(self.other, "SELECT count(*) FROM msg_locks WHERE topic = ?", self.topic)[0])
            order.append(job.value)

        claimed, order = [], []
        self.other.execute("INSERT INTO msg_policies(topic, max_claimed) VALUES (?, 2)", [self.topic])
        self.enqueue(0, 1, 2, group="g")
        self.enqueue(*"abcdefghij")
        until(lambda: self.worker(handler).run() == 0 and not self.left())
        self.assertEqual(([value for value in order if isinstance(value, int)], max(claimed) <= 2), ([0, 1, 2], True))

    def test_a_group_stays_in_order_within_a_backlog(self):
        order = []
        self.enqueue(*[None] * 30)
        for value in range(20):
            self.enqueue(value, group=f"g{value % 2}")
        until(lambda: self.worker(lambda job: order.append(job.value)).run() == 0 and not self.left())
        for group in (0, 1):
            self.assertEqual([n for n in order if n is not None and n % 2 == group], list(range(group, 20, 2)))

    def test_a_batch_survives_handlers_that_end_its_transaction(self):
        def handler(job):
            self.record(job)
            if job.value == "commit":
                self.db.commit()
            elif job.value == "abort":
                self.db.execute("INSERT OR ROLLBACK INTO parent VALUES (1), (1)")
            elif job.value == "violate":
                self.db.execute("INSERT INTO child VALUES (2)")

        self.share()
        self.refuse_orphans()
        self.enqueue(1, "commit")
        self.assertEqual(self.worker(handler, batch=10).run(), 2)
        self.enqueue(2, "abort", 3, "violate", 4)
        self.assertEqual(self.worker(handler, batch=10).run(), 3)
        self.assertEqual(self.written(), [1, 2, 3, 4, "commit"])
        self.assertEqual(self.left(), [("abort", "delayed", 1), ("violate", "delayed", 1)])

    def test_a_rollback_does_not_repeat_what_an_earlier_handler_has_committed(self):
        def handler(job):
            with self.db:
                self.record(job)
                if job.value in (1, 13):
                    raise ValueError("boom")
            if job.value >= 10:
                self.db.execute("UPDATE done SET value = value")

        self.share()
        for first in (0, 10):
            self.enqueue(*range(first, first + 4))
            self.assertEqual(self.worker(handler, batch=10).run(), 3)
        self.assertEqual(self.written(), [0, 2, 3, 10, 11, 12])

    def test_a_handler_may_begin_its_transaction_or_write_on_another_connection(self):
        def begins(job):
            self.db.execute("BEGIN IMMEDIATE")
            self.record(job)

        def writes_elsewhere(job):
            (self.other if job.value % 2 else self.db).execute("INSERT INTO done VALUES (?)", [job.value])

        self.share()
        self.other.execute("PRAGMA busy_timeout = 200")
        for first, handler in ((0, begins), (4, writes_elsewhere)):
            self.enqueue(*range(first, first + 4))
            self.assertEqual((self.worker(handler, batch=10).run(), self.left()), (4, []))
        self.assertEqual(self.written(), list(range(8)))


class Local(OnBothStores, Queue):
    def test_a_job_that_kills_its_worker_is_the_only_dead_letter(self):
        program = """if True:
            import os, sqlite3, sys, sqlite_msg
            db = sqlite3.connect("shop.db")
            sqlite_msg.load(db)
            handler = lambda job: job.value == 50 and os._exit(9)
            sqlite_msg.Worker(db, sys.argv[1], handler, idle_ms=0).run()"""
        for limit in (1, 2):
            self.enqueue(*range(100), max_attempts=limit)
            command = [sys.executable, "-c", program, self.topic]
            codes = [subprocess.run(command, cwd=self.folder, check=False).returncode for _ in range(limit + 1)]
            self.assertEqual((codes, self.left()), ([9] * limit + [0], [(50, "dead", limit)]))
            column(self.other, "SELECT msg_purge(?)", self.topic)

    def test_finished_jobs_whose_leases_have_lapsed_are_not_claimed_again(self):
        def handler(job):
            seen.append(job.value)
            if len(seen) == 3:
                column(self.other, "SELECT msg_extend(?, 1, ?)", json.dumps(ids), job.token)
                time.sleep(0.01)

        self.share()
        seen, ids = [], self.enqueue(0, 1, 2)
        self.assertEqual((self.worker(handler, batch=3, lease_ms="1h").run(), seen), (3, [0, 1, 2]))

    def test_a_handler_that_writes_nothing_leaves_the_write_lock_free(self):
        def handler(job):
            self.other.execute("BEGIN IMMEDIATE")
            self.other.execute("ROLLBACK")
            if job.value % 2:
                self.record(job)

        self.share()
        self.enqueue(*range(6))
        self.assertEqual((self.worker(handler).run(), self.written()), (6, [1, 3, 5]))

    def test_a_statement_left_running_fails_only_its_own_job(self):
        def handler(job):
            if job.value % 2:
                self.record(job)
            else:
                cursor.execute("INSERT INTO done VALUES (8), (9) RETURNING value").fetchone()

        self.share()
        cursor = self.db.cursor()
        self.enqueue(0, 1, 3, 4, 5)
        self.assertEqual((self.worker(handler, batch=5).run(), self.written()), (3, [1, 3, 5]))
        self.assert_failed({0: "in progress", 4: "in progress"})

    def test_a_backlog_pauses_for_as_long_as_the_extension_says(self):
        self.share()
        self.pause(7)
        for batch in (1, 4):
            self.enqueue(1, 2, 3, 4)
            with mock.patch("time.sleep") as sleep:
                self.assertEqual(self.worker(self.record, batch=batch).run(), 4)
            self.assertEqual(sleep.call_args_list, [mock.call(0.007)] * 3)

    def test_only_the_long_pause_follows_a_handler_that_does_more_than_write(self):
        for ms, pauses in ((7, []), (110, [mock.call(0.11)])):
            self.pause(ms)
            self.enqueue(1, 2)
            with mock.patch.object(_claimer, "_WORKS_S", 0), mock.patch("time.sleep") as sleep:
                self.assertEqual(self.worker(self.record, batch=1).run(), 2)
            self.assertEqual(sleep.call_args_list, pauses)

    def test_a_batch_gives_back_the_lock_that_it_got_during_a_pause_but_not_for_ever(self):
        self.share()
        self.db.create_function("msg_yield_ms", 1, lambda busy_ms: 7 * self.db.in_transaction)
        self.enqueue(1, 2)
        locked = []
        with mock.patch("time.sleep", lambda _: locked.append(self.db.in_transaction)):
            self.assertEqual(self.worker(lambda job: None, batch=2).run(), 2)
        self.assertEqual(locked, [False] * 3)


class MongoDB(OnBothStores, Queue):
    target = MONGODB

    def test_a_finished_job_is_done_for_other_threads_while_its_acknowledgement_is_under_way(self):
        calls = {
            "cancel": lambda: msg.cancel(self.other, ids[0]),
            "keep": lambda: msg.enqueue(self.other, self.topic, 3, key="0", on_duplicate="keep", delay_ms="1h") in ids,
        }
        self.share()
        for name, call in calls.items():
            with self.subTest(name):
                ids, answers = [self.enqueue(n, key=str(n), on_duplicate="keep")[0] for n in range(3)], []

                def trace(sql, call=call, answers=answers):
                    if sql == "COMMIT" and not answers:
                        answers.append(call())

                self.db.set_trace_callback(trace)
                self.assertEqual((self.worker(lambda _: None, batch=3).run(), answers), (3, [False]))
                self.db.set_trace_callback(None)
                self.assertEqual([msg.status(self.other, id)["state"] for id in ids], ["done"] * 3)
        self.assertEqual(self.left("value"), [(3,)])


class Tasks(Threaded):
    def both_kinds(self, function, **options):
        async def awaited(*arguments):
            return function(*arguments)

        return self.task(function, **options), self.task(awaited, **options)

    def backlog(self, tasks, values):
        with self.db:
            return [tasks[n % len(tasks)].enqueue(self.db, value) for n, value in enumerate(values)]

    def share(self):
        """Lets no clock divide the claims and the commits."""
        claim_whole_batches(self)
        self.enterContext(mock.patch.object(_run, "_DEFER_S", PATIENCE_S))

    def test_every_kind_of_worker_lets_the_engine_choose_up_to_a_batch_for_each_free_slot(self):
        tasks = self.both_kinds(lambda _: None, timeout_ms="10m")
        for mode, first_slots in zip(MODES, (1, 1, 1, 2), strict=True):  # The first claim must fit both kinds.
            self.backlog(tasks, range(20))
            with self.subTest(**mode), mock.patch.object(_claimer, "query_messages", wraps=query_messages) as claim:
                self.assertEqual(self.drain(**mode), 20)
                sizes = [(call.args[3], call.args[6]) for call in claim.mock_calls]
                self.assertEqual((sizes[0][1], {most / slots for most, slots in sizes}), (first_slots, {100}))

    def test_every_kind_of_worker_commits_the_jobs_of_a_claim_together(self):
        tasks = self.both_kinds(lambda n: calls.append(n) or n, timeout_ms="10m")
        self.share()
        for mode in MODES:
            with self.subTest(**mode):
                calls, self.statements = [], []
                jobs = self.backlog(tasks, range(BACKLOG))
                self.assertEqual((self.drain(**mode), sorted(calls)), (BACKLOG, list(range(BACKLOG))))
                self.assertLess(self.statements.count("COMMIT"), BACKLOG / 5)
                self.assertEqual([job.result(0) for job in jobs[::37]], list(range(0, BACKLOG, 37)))

    def test_a_slow_responder_holds_back_no_answer(self):
        @self.tasks.responder("price")
        def price(request):
            if request.value >= 2:
                self.assertTrue(are_answered.wait(PATIENCE_S))
            return request.value

        async def call_all(mode):
            calls = [asyncio.create_task(msg.call_async(self.db, "price", n, PATIENCE_S * 1000)) for n in range(6)]
            while len(column(self.db, "SELECT id FROM msg_jobs WHERE topic = 'price'")) < 6:
                await asyncio.sleep(0.01)
            with self.tasks.worker(**mode):
                try:
                    await asyncio.gather(*calls[:2])
                finally:
                    are_answered.set()
                return [answer.value for answer in await asyncio.gather(*calls)]

        claim_whole_batches(self)
        for mode in {}, {"threads": 2}:
            are_answered = threading.Event()
            self.assertEqual(asyncio.run(call_all(mode)), list(range(6)))

    @needs("clock")
    def test_batch_is_an_upper_bound(self):
        task = self.task(lambda _: tokens.update([self.tasks.current_job.token]))
        for batch in (1, 5):
            tokens = Counter()
            self.backlog([task], range(60))
            with clock.paused():  # All jobs count as quick.
                self.assertEqual((self.drain(batch=batch), max(tokens.values())), (60, batch))

    def test_slow_jobs_are_claimed_singly(self):
        tokens = set()
        task = self.task(lambda _: tokens.add(self.tasks.current_job.token) or time.sleep(0.41))
        self.backlog([task], range(3))
        self.assertEqual((self.drain(), len(tokens)), (3, 3))

    def test_slow_jobs_hold_back_no_other_job(self):
        def act(n):
            order.append(n)
            if 30 <= n < 30 + slots:
                with closing(self.tasks.connect()) as db:
                    sql = "SELECT state, attempts, count(*) FROM msg_jobs WHERE topic = ? GROUP BY 1, 2"
                    rest = [("claimed", 1, slots), ("ready", 0, 30 - slots)]
                    until(lambda: db.execute(sql, [task.topic]).fetchall() == rest)
                meeting.wait()

        task = self.task(act)
        for slots in (1, 3):
            order, meeting = [], threading.Barrier(slots, timeout=PATIENCE_S)
            jobs = self.backlog([task], range(60))
            self.assertEqual((self.drain(threads=slots), self.summary(jobs)), (60, [("done", 1)] * 60))
            self.assertEqual(order if slots == 1 else sorted(order), list(range(60)))

    def test_hooks_neither_overlap_in_a_thread_nor_end_in_another(self):
        def hook(job):
            self.assertFalse(hasattr(local, "job"))
            local.job = job
            yield
            ended.append(local.job is job)
            del local.job

        local, task = threading.local(), self.task(lambda _: None)
        self.add(msg.around_run, hook)
        self.share()
        for mode in {}, {"threads": 3}:
            ended, self.statements = [], []
            self.backlog([task], range(BACKLOG))
            self.assertEqual((self.drain(**mode), ended), (BACKLOG, [True] * BACKLOG))
            self.assertLess(self.statements.count("COMMIT"), BACKLOG / 5)


class TasksOnMongoDB(Tasks):
    target = MONGODB
