"""The Python worker's batches, and the claim that shares the commit of an acknowledgement."""

import asyncio
import json
import subprocess
import sys
import time
from contextlib import contextmanager
from unittest import mock

import sqlite_msg as msg
from installed import LEASE_MS, MONGODB, PATIENCE_S, column, leases, needs, next_renewal, until
from sqlite_msg._work import batch as _batch
from sqlite_msg._work import claimer as _claimer
from test_worker import Queue

STEPS = {
    'SELECT "id"': "claim",
    "INSERT INTO done": "write",
    "INSERT INTO msg_acks(id, token": "ack",
    "SELECT msg_ack(": "ack_all",
    "COMMIT": "commit",
}


class OnBothStores:
    def share(self, after=0):
        """Let no clock end a group, and let jobs that write share it after this many quick ones."""
        self.enterContext(mock.patch.multiple(_batch, _GROUP_S=PATIENCE_S, _OVERDUE_S=PATIENCE_S, _SLOW_S=PATIENCE_S))
        self.enterContext(mock.patch.object(_batch, "_QUICK_NEEDED", after))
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
            self.assertEqual(self.worker(lambda job: None).run(), 2)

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
        worker = self.worker(handler)
        self.assertEqual((worker.run(), seen), (1, [(1, 1), (2, 1)]))
        self.assertEqual(self.left(), [(1, "dead", 1), (3, "ready", 0), (4, "ready", 0)])

    def test_jobs_that_write_nothing_share_one_acknowledgement(self):
        self.share(after=100)
        self.enqueue(1, 2, 3)
        with self.assert_steps("claim ack_all claim commit claim", "claim ack_all commit claim"):
            self.assertEqual(self.worker(lambda job: None, batch=3).run(), 3)

    def test_jobs_that_write_share_a_commit_once_the_handlers_have_been_quick(self):
        self.share(after=2)
        steps = "claim write ack commit write ack write ack write ack"
        for level in ("", None):
            self.db.isolation_level = level
            self.enqueue(1, 2, 3, 4)
            with self.assert_steps(f"{steps} claim commit claim", f"{steps} commit claim"):
                self.assertEqual(self.worker(self.record, batch=4).run(), 4)
            self.assertEqual(self.db.isolation_level, level)

    def test_a_slow_handler_ends_its_group_and_the_sharing(self):
        def handler(job):
            in_transaction.append(self.db.in_transaction)
            self.record(job)
            now[0] += {2: 0.011, 4: 1}.get(job.value, 0)

        in_transaction, now = [], [0]
        self.pause(0)
        self.enqueue(*range(8))
        with (
            mock.patch.object(_batch, "_QUICK_NEEDED", 1),
            mock.patch.object(_batch, "time", perf_counter=lambda: now[0]),
        ):
            self.assertEqual(self.worker(handler, batch=8).run(), 8)
        self.assertEqual(in_transaction, [False, True, True, False, True, False, False, False])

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
        with mock.patch.object(_batch, "_GROUP_S", PATIENCE_S):
            self.assertEqual(self.worker(handler, batch=5).run(), 5)
        self.assertEqual([msg.result(self.other, id) for id in ids], [list(range(n + 1)) for n in range(5)])
        self.assertEqual(self.written(), [0, 3])

    def test_a_cancelled_job_does_not_hold_up_the_acknowledgement_of_the_others(self):
        def handler(job):
            if job.value == 2:
                msg.cancel(self.other, ids[1])

        self.share()
        ids = self.enqueue(0, 1, 2)
        self.assertEqual((self.worker(handler, batch=3).run(), self.left()), (2, []))
        self.assertEqual([msg.status(self.other, id)["state"] for id in ids], ["done", "cancelled", "done"])

    @needs("clock")
    def test_waiting_jobs_are_renewed_and_do_not_start_once_cancelled(self):
        def handler(job):
            seen.append(job.value)
            if job.value == 0:
                msg.cancel(self.other, ids[1])
                time.sleep(0.1)  # The worker does not ask about a claim that is very young by its own clock.
                for _ in range(2):
                    until(next_renewal(self.other, self.topic))
                self.assertIn(ids[2], leases(self.other, self.topic))
                # The store shows a renewal before the renewing thread has read its result.
                until(lambda: column(self.other, "SELECT msg_claim_state(?, ?)", ids[1], job.token) != ["held"])

        seen = []
        ids = self.enqueue(0, 1, 2)
        self.assertEqual((self.worker(handler, batch=3, lease_ms=LEASE_MS).run(), seen), (2, [0, 2]))

    def test_a_stop_leaves_the_other_jobs_in_their_places(self):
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
        self.enqueue("a", "b", "c")
        self.worker(handler, batch=10).run()
        until(lambda: self.worker(handler, batch=10).run() == 0 and not self.left())
        self.assertEqual(([value for value in order if isinstance(value, int)], max(claimed)), ([0, 1, 2], 2))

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

    def test_an_error_that_the_shared_transaction_did_not_cause_does_not_end_the_sharing(self):
        def handler(job):
            seen.append((job.value, self.db.in_transaction))
            self.db.execute("SELECT * FROM missing") if job.value == 1 else self.record(job)

        seen = []
        self.share()
        self.enqueue(0, 1, 2, 3)
        self.assertEqual(self.worker(handler, batch=10).run(), 3)
        self.assertEqual(seen, [(0, False), (1, True), (1, False), (2, False), (3, True)])
        self.assertEqual(self.left(), [(1, "delayed", 1)])


class Local(OnBothStores, Queue):
    def test_a_job_that_kills_its_worker_is_the_only_dead_letter(self):
        program = """if True:
            import os, sqlite3, sys, sqlite_msg
            db = sqlite3.connect("shop.db")
            sqlite_msg.load(db)
            handler = lambda job: job.value == 50 and os._exit(9)
            sqlite_msg.Worker(db, sys.argv[1], handler, batch=100, idle_ms=0).run()"""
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
        for batch in (1, 4):  # A pause also ends the transaction that the jobs of a batch share.
            self.enqueue(1, 2, 3, 4)
            with mock.patch("time.sleep") as sleep:
                self.assertEqual(self.worker(self.record, batch=batch).run(), 4)
            self.assertEqual(sleep.call_args_list, [mock.call(0.007)] * 3)

    def test_only_the_long_pause_follows_a_handler_that_does_more_than_write(self):
        for ms, pauses in ((7, []), (110, [mock.call(0.11)])):
            self.pause(ms)
            self.enqueue(1, 2)
            with mock.patch.object(_claimer, "_WORKS_S", 0), mock.patch("time.sleep") as sleep:
                self.assertEqual(self.worker(self.record).run(), 2)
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
