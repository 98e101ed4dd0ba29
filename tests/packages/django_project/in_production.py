"""Django's contract for a backend. These cases run outside Django's test runner, on the real queue."""

import asyncio
import json
import logging
import multiprocessing
import os
import sqlite3
import subprocess
import sys
import threading
import unittest
from contextlib import nullcontext
from datetime import datetime, timedelta
from io import StringIO
from pathlib import Path
from unittest.mock import patch

import django

django.setup()

import sqlite_msg  # noqa: E402
from app import tasks  # noqa: E402
from app.models import Note  # noqa: E402
from django.core import mail  # noqa: E402
from django.core.management import CommandError, call_command  # noqa: E402
from django.db import DatabaseError, IntegrityError, connection, transaction  # noqa: E402
from django.tasks import task_backends  # noqa: E402
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist  # noqa: E402
from django.tasks.signals import task_enqueued, task_finished, task_started  # noqa: E402
from django.test import override_settings  # noqa: E402
from django.utils import timezone  # noqa: E402
from sqlite_msg._client.connection import query_messages  # noqa: E402
from sqlite_msg.django import drain, task  # noqa: E402
from sqlite_msg.django._worker import TaskWorker  # noqa: E402

logging.disable()
mail.outbox = []  # The mail backend "locmem" sets this outside tests too.
call_command("migrate", run_syncdb=True, verbosity=0)
backend = task_backends["default"]


def sql(statement, *parameters):
    with connection.cursor() as cursor:
        return [row[0] for row in cursor.execute(statement, parameters or None).fetchall()]


def notes():
    return list(Note.objects.order_by("pk").values_list("text", flat=True))


def summary(result):
    result.refresh()
    return [result.status, result.attempts, *(error.exception_class for error in result.errors)]


class Case(unittest.TestCase):
    def setUp(self):
        Note.objects.all().delete()
        for table in ("msg_jobs", "msg_policies", "msg_schedules"):
            sql(f"DELETE FROM {table}")

    def run_again(self):
        sql("UPDATE msg_jobs SET state = 'ready' WHERE state = 'delayed'")
        return drain()


class Contract(Case):
    def test_a_result_from_enqueue_to_success(self):
        result = tasks.echo.using(priority=5, queue_name="mail").enqueue(1, word=("a", "b"))
        self.assertEqual((result.args, result.kwargs), ([1], {"word": ["a", "b"]}))
        self.assertEqual(tasks.echo.get_result(result.id), result)
        self.assertEqual(summary(result), ["READY", 0])
        self.assertEqual(drain(), 1)
        self.assertEqual(summary(result), ["SUCCESSFUL", 1])
        self.assertEqual(result.return_value, {"word": ["a", "b"]})
        self.assertEqual(tasks.echo.get_result(result.id), result)
        self.assertEqual(result.started_at, result.last_attempted_at)
        self.assertLessEqual(result.started_at, result.finished_at)
        self.assertLess(result.finished_at, timezone.now() + timedelta(minutes=1))

    def test_values_arrive_and_return_unchanged(self):
        values = [None, True, False, 0, 1.0, 0.1, "", "[1]", "a\0b", 2**70, -(2**63), [2**70, 1e300]]
        values += [{"$date": 1, "a.b": {"$oid": "x"}}, {"$binary": "AA=="}, [], {}]
        results = [tasks.echo.enqueue(value) for value in values]
        drain()
        for value, result in zip(values, results, strict=True):
            result = backend.get_result(result.id)
            self.assertEqual(repr((result.args, result.return_value)), repr(([value], value)))

    def test_a_result_outlasts_arguments_that_history_cuts(self):
        result = tasks.echo.enqueue("x" * 2**20, short=1)
        drain()
        self.assertEqual(backend.get_result(result.id).return_value, {"short": 1})

    def test_a_return_value_that_history_cuts_raises(self):
        results = [tasks.echo.enqueue(value) for value in ("x" * 2**21, ["x" * 2**21])]
        drain()
        for result in results:
            self.assertEqual(summary(result), ["SUCCESSFUL", 1])
            for each in (result, backend.get_result(result.id)):
                self.assertRaises(sqlite_msg.ResultTruncated, getattr, each, "return_value")

    def test_bad_calls_are_refused(self):
        for value in datetime.now(), float("nan"), b"text", {7: 2}, "\ud800":
            self.assertRaisesRegex(TypeError, "JSON cannot hold.*'app.tasks.echo'", tasks.echo.enqueue, value)
        self.assertRaises(ValueError, tasks.echo.using, timeout_ms="soon")
        self.assertRaises(InvalidTask, tasks.echo.using, queue_name="unknown")
        self.assertRaises(InvalidTask, task(tasks.not_a_task).enqueue)
        self.assertRaisesRegex(DatabaseError, "max_attempts", tasks.echo.using(max_atempts=2).enqueue)
        self.assertEqual(sql("SELECT id FROM msg_jobs"), [])

    def test_unknown_ids(self):
        [foreign] = sql("SELECT msg_enqueue('not.django', 1)")
        for job_id in ("", "123", "0" * 24, None, foreign):
            self.assertRaises(TaskResultDoesNotExist, backend.get_result, job_id)

    def test_an_exception_fails_the_task_at_once(self):
        result = tasks.fail.enqueue()
        self.assertEqual(drain(), 0)
        self.assertEqual(summary(result), ["FAILED", 1, tasks.Refused])
        self.assertRegex(result.errors[0].traceback, "(?s)KeyError: 'cause'.*in fail.*first line")
        self.assertIsNotNone(result.finished_at)

    def test_a_return_value_that_cannot_be_stored_raises(self):
        def note_finished(task_result, **_):
            finished.append(task_result)

        result, finished = tasks.return_object.enqueue(), []
        task_finished.connect(note_finished)
        self.addCleanup(task_finished.disconnect, note_finished)
        self.assertEqual((drain(), summary(result), len(finished)), (1, ["SUCCESSFUL", 1], 1))
        for each in result, *finished:
            self.assertRaisesRegex(sqlite_msg.ResultLost, "type object", getattr, each, "return_value")

    def test_retries_on_request(self):
        recovers, fails = (tasks.succeed_at.using(max_attempts=2).enqueue(attempt) for attempt in (2, 3))
        sql("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        drain()
        self.assertEqual(summary(recovers), ["READY", 1, ValueError])
        self.run_again()
        self.assertEqual(summary(recovers), ["SUCCESSFUL", 2, ValueError])
        self.assertEqual(recovers.return_value, [recovers.id, "RUNNING", 2])
        self.assertEqual(summary(fails), ["FAILED", 2, ValueError, ValueError])

    def test_a_policy_requests_retries(self):
        sql("INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES ('django.mail', 2, '1h')")
        retried, other = tasks.fail.using(queue_name="mail").enqueue(), tasks.fail.enqueue()
        drain()
        self.assertEqual([summary(retried)[0], summary(other)[0]], ["READY", "FAILED"])

    def test_a_policy_inherits_the_retries_unless_it_lifts_them(self):
        sql("INSERT INTO msg_policies(topic, max_attempts, backoff_ms) VALUES ('*', 3, '1h')")
        sql("INSERT INTO msg_policies(topic, max_claimed) VALUES ('django.mail', 4)")
        sql("INSERT INTO msg_policies(topic, max_attempts) VALUES ('django.default', 'none')")
        retried, other = tasks.fail.using(queue_name="mail").enqueue(), tasks.fail.enqueue()
        drain()
        self.assertEqual([summary(retried)[0], summary(other)[0]], ["READY", "FAILED"])

    def test_reject_skips_the_retries(self):
        result = tasks.reject.using(max_attempts=5).enqueue()
        self.assertEqual(drain(), 0)
        self.assertEqual(summary(result), ["FAILED", 1, sqlite_msg.Reject])

    def test_priorities_hold_across_queues(self):
        for priority, queue in ((0, "default"), (-100, "mail"), (100, "mail"), (1, "default")):
            tasks.note.using(priority=priority, queue_name=queue).enqueue(str(priority))
        drain()
        self.assertEqual(notes(), ["100", "1", "0", "-100"])

    def test_run_after(self):
        for use_tz in (True, False):
            with override_settings(USE_TZ=use_tz):
                hour = timedelta(hours=1)
                later = tasks.echo.using(run_after=timezone.now() + hour).enqueue()
                tasks.echo.using(run_after=timezone.now() - hour).enqueue()
                self.assertEqual(drain(), 1)
                self.assertEqual(backend.get_result(later.id), later)
                [deliver_at] = sql("SELECT deliver_at FROM msg_jobs WHERE id = %s", later.id)
                self.assertAlmostEqual(deliver_at / 1000, later.task.run_after.timestamp(), delta=600)

    def test_enqueue_joins_the_transaction(self):
        with transaction.atomic():
            kept = tasks.note.enqueue("kept")
            self.assertEqual(summary(kept), ["READY", 0])
            with transaction.atomic():
                undone = tasks.note.enqueue("undone")
                transaction.set_rollback(True)
        drain()
        self.assertEqual(notes(), ["kept"])
        self.assertRaises(TaskResultDoesNotExist, undone.refresh)

    def test_a_cancellation_joins_the_transaction(self):
        results = {name: tasks.note.enqueue(name) for name in ("kept", "cancelled")}
        for name, result in results.items():
            with transaction.atomic():
                self.assertTrue(sqlite_msg.cancel(connection, result.id))
                transaction.set_rollback(name == "kept")
        drain()
        self.assertEqual(notes(), ["kept"])

    def test_a_task_that_is_cancelled_before_any_worker_has_run_has_a_result(self):
        for block in nullcontext, transaction.atomic:
            sql("DELETE FROM msg_policies")
            result = tasks.echo.using(queue_name="mail").enqueue(7)
            with block():
                self.assertTrue(sqlite_msg.cancel(connection, result.id))
            self.assertEqual((summary(result), result.args), (["FAILED", 0, sqlite_msg.JobCancelled], [7]))

    def test_cancelling_another_job_adds_no_policy(self):
        self.assertTrue(sqlite_msg.cancel(connection, sqlite_msg.enqueue(connection, "not.django", 1)))
        self.assertEqual(sql("SELECT topic FROM msg_policies"), [])

    def test_a_cancellation_waits_for_another_writer(self):
        result = tasks.echo.enqueue()
        other = sqlite3.connect("shop.db", timeout=60, check_same_thread=False)
        other.execute("BEGIN IMMEDIATE")
        threading.Timer(0.2, other.close).start()
        with transaction.atomic():
            self.assertTrue(sqlite_msg.cancel(connection, result.id))

    def test_a_duplicate_key_gives_the_result_of_the_stored_task(self):
        first = tasks.echo.using(key="report").enqueue(1)
        with transaction.atomic():
            Note.objects.create(text="clicked")
            second = tasks.echo.using(key="report").enqueue(2)
        drain()
        self.assertEqual((second.id, summary(second), second.return_value), (first.id, ["SUCCESSFUL", 1], 1))

    def test_a_key_concerns_only_its_own_task(self):
        for key, same in ("order-7", "order-7"), (7, "7"), (8.0, 8):
            tasks.echo.using(key=key).enqueue()
            tasks.note.using(key=key).enqueue("first")
            tasks.note.using(key=same).enqueue("duplicate")
        keys = [f"app.tasks.{name}:{key}" for name in ("echo", "note") for key in ("order-7", 7, 8)]
        self.assertCountEqual(sql("SELECT key FROM msg_jobs"), keys)
        self.assertNotEqual(*(tasks.echo.using(key="").enqueue().id for _ in range(2)))
        self.assertRaisesRegex(DatabaseError, "key", tasks.echo.using(key=0.5).enqueue)

    def test_an_unknown_option_raises_where_the_task_is_defined(self):
        self.assertRaisesRegex(TypeError, "did you mean 'max_attempts'", task, max_atempts=2)
        for name in "backoff_ms", "backoff_max_ms":
            self.assertRaisesRegex(TypeError, "INTO msg_policies.*'django.mail'", task, queue_name="mail", **{name: 5})

    def test_enqueue_waits_for_another_writer(self):
        connection.close()
        for _ in ("a new connection", "a used one"):
            other = sqlite3.connect("shop.db", timeout=60, check_same_thread=False)
            other.execute("BEGIN IMMEDIATE")
            threading.Timer(0.2, other.close).start()
            with transaction.atomic():
                tasks.echo.enqueue()
            self.assertEqual(drain(), 1)

    def test_async(self):
        result = asyncio.run(tasks.note_async.aenqueue("async"))
        self.assertEqual(drain(), 2)
        asyncio.run(result.arefresh())
        self.assertEqual(asyncio.run(tasks.echo.aget_result(result.return_value)).return_value, "async")

    def test_async_tasks_share_a_loop_and_hooks_wrap_each_task(self):
        def send_topic(topic, headers):
            headers["topic"] = topic
            yield

        def watch(job):
            yield
            seen.append(job.map)

        seen, results = [], []
        self.addCleanup(sqlite_msg.remove_hook, sqlite_msg.around_enqueue(send_topic))
        self.addCleanup(sqlite_msg.remove_hook, sqlite_msg.around_run(watch))
        for _ in range(2):
            results += [each.enqueue() for each in (tasks.name_loop, tasks.run_own_loop, tasks.name_loop)]
            self.assertEqual(drain(), 3)
        values = [result.task.get_result(result.id).return_value for result in results]
        self.assertEqual(values, [results[0].id, "own", results[0].id] * 2)
        self.assertEqual(seen, [{"topic": "django.default"}] * 6)

    def test_signals(self):
        seen = []

        def receive(signal, sender, task_result, **_):
            seen.append((signal, sender, task_result.status, sys.exc_info()[0]))

        for signal in (task_enqueued, task_started, task_finished):
            signal.connect(receive)
        for each, ending, error in ((tasks.echo, "SUCCESSFUL", None), (tasks.fail, "FAILED", tasks.Refused)):
            seen.clear()
            each.enqueue()
            drain()
            sender = type(backend)
            expected = [(task_enqueued, sender, "READY", None), (task_started, sender, "RUNNING", None)]
            self.assertEqual(seen, [*expected, (task_finished, sender, ending, error)])

    def test_only_a_task_runs_and_others_are_retried(self):
        sql("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        names = ["app.tasks.not_a_task", "app.tasks.missing", "missing.tasks.echo", "unittest.__main__.main", "x", "."]
        for value in [*(json.dumps({"task": name}) for name in names), "[]", "text", None]:
            sql("SELECT msg_enqueue('django.default', %s)", value)
        self.assertEqual(drain(), 0)
        self.assertFalse(Path("called").exists())
        self.assertEqual(sql("SELECT state FROM msg_jobs"), ["delayed"] * 9)
        self.assertEqual(sql("SELECT attempts FROM msg_jobs ORDER BY 1"), [0] * 6 + [1] * 3)

    def test_an_unknown_task_fails_after_an_hour(self):
        sql("INSERT INTO msg_policies(topic, max_attempts) VALUES ('*', 1)")
        ids = [sql("SELECT msg_enqueue('django.default', %s)", '{"task": "app.tasks.newer"}')[0] for _ in range(3)]
        with patch("sqlite_msg._tasks.calls.time") as clock:
            clock.monotonic.side_effect = [0, 3599, 3600]
            drain()
        found = [sqlite_msg.status(connection.connection, job_id) for job_id in ids]
        self.assertEqual([each["state"] for each in found], ["delayed", "delayed", "dead"])
        self.assertIn("LookupError", found[2]["error"])

    def test_cancel_and_snooze(self):
        result = tasks.snooze.enqueue()
        drain()
        self.assertEqual(summary(result), ["READY", 0])
        self.assertTrue(sqlite_msg.cancel(connection.connection, result.id))
        self.assertEqual(summary(result), ["FAILED", 0, sqlite_msg.JobCancelled])

    def test_a_forked_child_enqueues(self):
        tasks.note.enqueue("parent")
        child = multiprocessing.get_context("fork").Process(target=tasks.note.enqueue, args=["child"])
        child.start()
        child.join()
        drain()
        self.assertEqual(notes(), ["parent", "child"])

    def test_flush_empties_only_a_local_queue(self):
        tasks.echo.enqueue()
        Note.objects.create(text="flushed")
        call_command("flush", interactive=False, database="other")
        self.assertEqual(len(sql("SELECT id FROM msg_jobs")), 1)
        call_command("flush", interactive=False)
        [store] = sql("SELECT store FROM msg_cursors WHERE is_current")
        self.assertEqual((notes(), drain()), ([], 0 if store.endswith("shop.db") else 1))
        result = tasks.echo.enqueue()
        drain()
        self.assertEqual(summary(result), ["SUCCESSFUL", 1])

    def test_other_commands_ignore_the_queue(self):
        tasks.echo.enqueue()
        Note.objects.create(text="dumped")
        for command in ("inspectdb", "dumpdata"):
            call_command(command, stdout=(output := StringIO()))
            self.assertIn("note", output.getvalue())
            self.assertNotIn("msg", output.getvalue())
        call_command("migrate", run_syncdb=True, verbosity=0)
        self.assertEqual(drain(), 1)


class Command(Case):
    def work(self, *flags):
        command = [sys.executable, "-m", "django", "msg_worker", "--burst", *flags]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stderr

    def test_tasks_use_the_orm_in_several_processes(self):
        results = [tasks.use_the_orm.enqueue() for _ in range(10)]
        results += [tasks.leave_iterator_open.enqueue(), tasks.note_async.enqueue("async")]
        log = self.work("--processes", "2")
        self.assertEqual([summary(result) for result in results], [["SUCCESSFUL", 1]] * 12, log)
        self.assertEqual(Note.objects.get(text="shared").count, 10)
        self.assertEqual(log.count(results[0].id), 1, log)

    def test_endings(self):
        expected = [
            (tasks.close_the_drivers_connection.enqueue(), ["SUCCESSFUL", 1]),
            (tasks.let_another_write.enqueue(), ["SUCCESSFUL", 1]),
            (tasks.note_at_commit.enqueue("committed", False), ["SUCCESSFUL", 1]),
            (tasks.note_at_commit.enqueue("never", True), ["FAILED", 1, ValueError]),
            (tasks.note_at_commit.enqueue("committed", False), ["FAILED", 1, IntegrityError]),
            (tasks.leave_transaction_open.enqueue(), ["FAILED", 1, transaction.TransactionManagementError]),
            (tasks.complete_after_commit.enqueue("once"), ["FAILED", 1, transaction.TransactionManagementError]),
            (tasks.hang_async.enqueue(), ["FAILED", 1, TimeoutError]),
            (tasks.hang.using(timeout_ms=100).enqueue(), ["FAILED", 1, TimeoutError]),
            (tasks.reject.using(max_attempts=5).enqueue(), ["FAILED", 1, sqlite_msg.Reject]),
            (tasks.call_exit.enqueue(), ["FAILED", 1, SystemExit]),
            (tasks.stop_iteration.enqueue(), ["FAILED", 1, RuntimeError]),
            (tasks.crash_once.enqueue(), ["SUCCESSFUL", 2, sqlite_msg.JobFailed]),
        ]
        log = self.work()
        self.assertEqual([summary(result) for result, _ in expected], [ending for _, ending in expected], log)
        self.assertEqual(notes(), ["before", "between", "committed", "once"])

    def test_a_timeout_is_final_although_the_lease_is_shorter_than_the_wait_for_the_kill(self):
        sql("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        for flags in [], ["--threads=2"]:
            result = tasks.hang.using(timeout_ms=100).enqueue()
            with patch.dict(os.environ, MSG_OPTIONS='{"lease_ms": 900}'):
                log = self.work(*flags)
            self.assertEqual(summary(result), ["FAILED", 1, TimeoutError], log)

    def test_threads_and_concurrency(self):
        meetings = [tasks.meet.enqueue(text) for text in "abc"]
        expected = [(result, ["SUCCESSFUL", 1]) for result in (*meetings, *map(tasks.meet_async.enqueue, "de"))]
        expected += [
            (tasks.note_at_commit.enqueue("f", False), ["SUCCESSFUL", 1]),
            (tasks.note_at_commit.enqueue("never", True), ["FAILED", 1, ValueError]),
            (tasks.leave_transaction_open.enqueue(), ["FAILED", 1, transaction.TransactionManagementError]),
            (tasks.use_the_orm.enqueue(), ["SUCCESSFUL", 1]),
            (tasks.fail.enqueue(), ["FAILED", 1, tasks.Refused]),
        ]
        log = self.work("--threads", "3", "--concurrency", "2")
        self.assertEqual([summary(result) for result, _ in expected], [ending for _, ending in expected], log)
        self.assertEqual(sorted(notes()), [*"abcdef", "shared"])
        _, threads, cache_clients = zip(*(result.return_value for result in meetings), strict=True)
        self.assertEqual((len(set(threads)), len(set(cache_clients))), (3, 3))

    def test_tasks_keep_their_cache_client_and_the_projects_busy_timeout(self):
        results = [tasks.count_cache_uses.enqueue() for _ in range(3)]
        self.work()
        [timeout_ms] = sql("PRAGMA busy_timeout")
        found = [backend.get_result(result.id).return_value for result in results]
        self.assertEqual(found, [[uses, timeout_ms] for uses in (1, 2, 3)])

    def test_queues_and_schedules(self):
        sql("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('django.app.tasks.echo', '@yearly', 'x')")
        sql("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('django.newer.task', '@yearly', 'x')")
        for queue in backend.queues:
            tasks.note.using(queue_name=queue).enqueue(queue)
        self.assertIn("'django.newer.task' has no task", self.work("--queue-name", "mail.eu"))
        self.assertEqual(notes(), ["mail.eu"])
        self.assertEqual(
            sql("SELECT name || ': ' || schedule FROM msg_schedules ORDER BY 1"),
            ["django.app.tasks.morning: CRON_TZ=Asia/Tokyo 0 9 * * *", "django.newer.task: @yearly"],
        )
        sql("UPDATE msg_schedules SET next_at = datetime('now', '-1 minute') WHERE topic = 'django.mail'")
        self.work("--queue-name", "mail", "--queue-name", "mail.eu")
        self.assertEqual(sorted(notes()), ["mail", "mail.eu", "morning"])

    def test_a_backend_on_another_database(self):
        sql("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")
        with transaction.atomic():
            result = tasks.echo.using(backend="other").enqueue(7)
            transaction.set_rollback(True)
        self.work("--backend", "other")
        self.assertEqual((summary(result), result.return_value, result.backend), (["SUCCESSFUL", 1], 7, "other"))

    def test_wrong_flags(self):
        self.assertRaisesRegex(CommandError, "'post'", call_command, "msg_worker", "--queue-name", "post")
        self.assertRaisesRegex(CommandError, "'absent'", call_command, "msg_worker", "--backend", "absent")
        self.assertRaisesRegex(CommandError, "1 to 1,000", call_command, "msg_worker", "--batch", "0")


class Batches(Case):
    def count_statements(self):
        """Runs ten tasks in one claim, however slow the machine is. Counts acknowledgements and reads of a status."""

        def claim_without_slots(db, sql, pattern, most, lease_ms, wait_ms, _slots, *rest):
            return query_messages(db, sql, pattern, most, lease_ms, wait_ms, None, *rest)

        results, statements = [tasks.echo.enqueue(n) for n in range(10)], []
        worker = TaskWorker(backend, [], idle_ms=0, handle_signals=False)
        worker.db.set_trace_callback(statements.append)
        self.addCleanup(worker.db.set_trace_callback, None)
        with patch("sqlite_msg._work.claimer.query_messages", claim_without_slots):
            self.assertEqual(worker.run(), 10)
        reads = sum(sql.startswith("SELECT msg_status(") for sql in statements)
        self.assertEqual([summary(result) for result in results], [["SUCCESSFUL", 1]] * 10)
        return sum(sql.startswith(("SELECT msg_ack", "INSERT INTO msg_acks(id, token")) for sql in statements), reads

    def test_tasks_share_a_commit_unless_a_receiver_waits_for_their_end(self):
        def note(task_result, **_):
            states.append(sql("SELECT count(*) FROM msg_jobs")[0])

        states = []
        self.assertEqual(self.count_statements(), (1, 0))
        task_finished.connect(note)
        self.addCleanup(task_finished.disconnect, note)
        self.assertEqual((self.count_statements(), states), ((10, 10), list(reversed(range(10)))))


class Steps(Case):
    def test_the_worker_command_resumes_after_a_sleep_and_shows_progress(self):
        results = [tasks.in_steps.enqueue("50ms"), tasks.in_steps_async.enqueue("50ms"), tasks.show_progress.enqueue()]
        self.assertIsNone(results[2].progress)
        while sql("SELECT id FROM msg_jobs WHERE state <> 'dead'"):
            call_command("msg_worker", "--burst")
        for result in results:
            result.refresh()
            self.assertEqual((result.status, result.errors, result.progress), ("SUCCESSFUL", [], None))
        values = [["sync", "sync again"], [["async a"], ["async b"]], {"percent": 50}]
        self.assertEqual([result.return_value for result in results], values)
        self.assertCountEqual(notes(), ["sync", "sync again", "async a", "async b"])

    def test_a_refused_step_fails_its_task_and_progress_does_not(self):
        refused, reporting = tasks.step_in_block.enqueue(), tasks.report_while_reading.enqueue()
        call_command("msg_worker", "--burst")
        for result in refused, reporting:
            result.refresh()
        self.assertIn("'in a block' cannot begin", refused.errors[0].traceback)
        self.assertEqual((reporting.errors, sorted(notes())), ([], ["b", "c", "new"]))


class Complete(Case):
    def test_the_rows_of_the_block_commit_with_the_job_or_not_at_all(self):
        for flags in [], ["--threads=3", "--concurrency=2"]:
            Note.objects.all().delete()
            done = {how: tasks.complete.enqueue(how) for how in ("plain", "connection", "fails later")}
            done["async"] = tasks.complete_in_thread.enqueue()
            failed = [tasks.complete.enqueue(how) for how in ("outside", "rolled back", "refused")]
            call_command("msg_worker", "--burst", *flags)
            for how, result in done.items():
                self.assertEqual((summary(result), result.return_value), (["SUCCESSFUL", 1], [how]))
            self.assertEqual([summary(result)[:2] for result in failed], [["FAILED", 1]] * 3)
            self.assertIn("transaction.atomic", failed[0].errors[0].traceback)
            self.assertCountEqual(notes(), [*done, "not cancelled"])

    def test_the_rows_of_the_block_commit_with_its_step_or_not_at_all(self):
        for flags in [], ["--threads=3"]:
            Note.objects.all().delete()
            done = {how: tasks.complete_step.enqueue(how) for how in ("plain", "connection", "fails later")}
            failed = [tasks.complete_step.enqueue(how) for how in ("outside", "rolled back", "refused", "left open")]
            call_command("msg_worker", "--burst", *flags)
            for how, result in done.items():
                self.assertEqual((summary(result), result.return_value), (["SUCCESSFUL", 1], [[how], 1]))
            self.assertEqual([summary(result)[:2] for result in failed], [["FAILED", 1]] * 4)
            self.assertEqual(sql("SELECT name FROM msg_steps"), [])
            self.assertCountEqual(notes(), done)

    def test_a_kill_after_the_commit_of_a_step_repeats_no_row(self):
        result = tasks.complete_step.enqueue("killed")
        call_command("msg_worker", "--burst")
        self.assertEqual((summary(result)[0], result.return_value), ("SUCCESSFUL", [["killed"], 2]))
        self.assertEqual(notes(), ["killed"])

    def test_a_block_that_keeps_the_write_lock_is_named(self):
        result = tasks.keep_the_lock.enqueue()
        with open("log", "w") as log:
            subprocess.run([sys.executable, "-m", "django", "msg_worker", "--burst"], stderr=log, check=True)
        self.assertIn(f"app.tasks.keep_the_lock {result.id} has held", Path("log").read_text())


if __name__ == "__main__":
    unittest.main()
