"""Tests as a project would write them. `manage.py test` runs them, and each must find an empty queue."""

import time
from unittest.mock import patch

from app import tasks
from app.models import Note
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase
from sqlite_msg.django import drain


class Cases:
    def setUp(self):
        with connection.cursor() as cursor:
            self.assertEqual(cursor.execute("SELECT count(*) FROM msg_jobs").fetchall(), [(0,)])
            settings = "msg_config('queue'), msg_config('sender_id'), msg_config('intake'), msg_config('dispatch')"
            self.assertEqual(cursor.execute(f"SELECT {settings}").fetchall(), [("msg", None, None, "stored")])
            # If the previous test's policy were still cached, this test's results would not always be kept.
            self.assertEqual(cursor.execute("SELECT msg_policy('django.default', 'keep_ms')").fetchall(), [(None,)])
            cursor.execute("INSERT INTO msg_jobs(topic, value) VALUES ('left.behind', 1)")

    def test_a_view_enqueues(self):
        job_id = self.client.get("/tea").content.decode()
        self.assertEqual(drain(), 1)
        self.assertEqual(tasks.echo.get_result(job_id).return_value, "tea")

    def test_the_command_runs_tasks_here(self):
        tasks.close_old.enqueue()
        tasks.note_async.enqueue("async")
        tasks.note_at_commit.enqueue("at commit", False)
        failed = [tasks.fail.enqueue(), tasks.call_exit.enqueue(), tasks.note.enqueue("async")]
        with self.assertLogs(level="ERROR"):
            call_command("msg_worker", "--burst")
        self.assertEqual(Note.objects.count(), 2)
        for result, error in zip(failed, (tasks.Refused, SystemExit, IntegrityError), strict=True):
            self.assertEqual(result.task.get_result(result.id).errors[0].exception_class, error)
        self.assertRaisesRegex(CommandError, "--burst", call_command, "msg_worker")

    def test_steps(self):
        results = [tasks.in_steps.enqueue("14d"), tasks.in_steps_async.enqueue("14d")]
        self.assertEqual((drain(), Note.objects.count()), (0, 3))
        with connection.cursor() as cursor:
            cursor.execute("UPDATE msg_jobs SET state = 'ready' WHERE state = 'delayed'")
        with patch("time.time", return_value=time.time() + 15 * 86_400):
            self.assertEqual((drain(), Note.objects.count()), (2, 4))
        self.assertEqual(tasks.in_steps.get_result(results[0].id).return_value, ["sync", "sync again"])

    def test_signals(self):
        result = tasks.wait_for_approval.enqueue()
        for rolls_back in True, False:
            self.assertEqual(drain(), 0)
            with transaction.atomic():
                self.assertTrue(async_to_sync(result.task.get_backend().asignal)(result.id, "approval", [rolls_back]))
                transaction.set_rollback(rolls_back)
        self.assertEqual((drain(), result.task.get_result(result.id).return_value), (1, [False]))

    def test_complete(self):
        results = [tasks.complete.enqueue(how) for how in ("plain", "fails later", "outside", "rolled back")]
        with self.assertLogs(level="ERROR"):
            self.assertEqual(drain(), 2)
        for result in results:
            result.refresh()
        self.assertEqual([result.status for result in results], ["SUCCESSFUL"] * 2 + ["FAILED"] * 2)
        self.assertEqual(results[1].return_value, ["fails later"])
        self.assertCountEqual(Note.objects.values_list("text", flat=True), ["plain", "fails later"])

    def test_complete_in_a_step(self):
        results = [tasks.complete_step.enqueue(how) for how in ("plain", "fails later", "outside", "rolled back")]
        with self.assertLogs(level="ERROR"):
            self.assertEqual(drain(), 2)
        for result in results:
            result.refresh()
        self.assertEqual([result.status for result in results], ["SUCCESSFUL"] * 2 + ["FAILED"] * 2)
        self.assertEqual(results[1].return_value, [["fails later"], 1])
        self.assertCountEqual(Note.objects.values_list("text", flat=True), ["plain", "fails later"])


class InTransaction(Cases, TestCase):
    databases = {"default", "other"}


class Committing(Cases, TransactionTestCase):
    databases = {"default", "other"}

    def test_dependencies(self):
        with transaction.atomic():
            tasks.note.using(wait_for="set", priority=1).enqueue("last")
            tasks.note.using(part_of="set").enqueue("first")
        drain()
        self.assertEqual(list(Note.objects.order_by("pk").values_list("text", flat=True)), ["first", "last"])


class WithoutTheDatabase(TestCase):
    def test_a_database_that_is_not_listed_is_refused(self):
        self.assertRaises((ImproperlyConfigured, AssertionError), tasks.echo.using(backend="other").enqueue)
