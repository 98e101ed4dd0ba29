"""The package's functions on Django's connections. These cases run outside Django's test runner, on the real queue."""

import asyncio
import logging
import unittest
from contextlib import closing, suppress

import django

django.setup()

import sqlite_msg as msg  # noqa: E402
from app.models import Note  # noqa: E402
from asgiref.sync import async_to_sync  # noqa: E402
from django.core.exceptions import SynchronousOnlyOperation  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import DatabaseError, OperationalError, connection, connections, transaction  # noqa: E402

LONG = "2m"

logging.disable()
call_command("migrate", run_syncdb=True, verbosity=0)


def values(topic, on=connection):
    with on.cursor() as cursor:
        cursor.execute("SELECT value FROM msg_messages WHERE topic = %s ORDER BY value", [topic])
        return [value for (value,) in cursor.fetchall()]


class Bus(unittest.TestCase):
    def setUp(self):
        connections.close_all()  # A view finds its connection closed.
        self.tasks = msg.Tasks("shop.db")

    def test_an_event_commits_and_rolls_back_with_its_block(self):
        for db in connection, connections["default"], connections["other"]:
            topic = f"placed.{type(db).__name__}.{db.alias}"
            msg.send(db, topic, 1)
            with transaction.atomic(using=db.alias):
                msg.send(db, topic, 2)
                transaction.set_rollback(True, using=db.alias)
            with transaction.atomic(using=db.alias):
                msg.send(db, topic, 3)
                with suppress(KeyError), transaction.atomic(using=db.alias):
                    msg.send(db, topic, 4)
                    raise KeyError
            self.assertEqual(values(topic, db), [1, 3])

    def test_a_copy_of_the_connection_has_its_own_transaction(self):
        with closing(connection.copy()) as own:
            own.set_autocommit(False)
            msg.send(own, "copied", 1)
            own.rollback()
        self.assertEqual(values("copied"), [])

    def test_send_async_joins_the_block_around_its_view(self):
        for value in 1, 2:
            with transaction.atomic():
                async_to_sync(msg.send_async)(connection, "joined", value)
                transaction.set_rollback(value == 2)
        self.assertEqual(values("joined"), [1])

    def test_an_async_view(self):
        async def view():
            for db in connection, connections["default"]:
                async with await msg.listen(db, "news.*") as events:
                    await msg.send_async(db, "news.shop", "open")
                    self.assertEqual((await anext(events)).value, "open")
                self.assertEqual((await msg.call_async(db, "double", 2, LONG)).value, 4)
                job = await negate.enqueue_async(db, 5)
                self.assertEqual(await msg.result_async(db, job.id, LONG), -5)
                self.assertTrue(await msg.signal_async(db, await msg.enqueue_async(db, "waits", 1), "go"))
                self.assertRaises(SynchronousOnlyOperation, msg.send, db, "news.shop", 1)

        self.tasks.responder("double")(lambda request: 2 * request.value)
        negate = self.tasks.task(name="negate")(lambda n: -n)
        with self.tasks.worker():
            asyncio.run(asyncio.wait_for(view(), 120))

    def test_the_other_functions(self):
        self.tasks.responder("triple")(lambda request: 3 * request.value)
        negate = self.tasks.task(name="negate")(lambda n: -n)
        with self.tasks.worker():
            self.assertEqual(msg.call(connection, "triple", 1, LONG).value, 3)
            self.assertEqual(msg.result(connection, negate.enqueue(connection, 5).id, LONG), -5)
        job = msg.enqueue(connection, "plain", 1)
        self.assertEqual((msg.status(connection, job)["state"], msg.cancel(connection, job)), ("ready", True))
        msg.enqueue_many(connection, "plain", [2, 3])
        self.assertEqual(msg.work(connection, "plain", "SELECT 1"), 2)
        asked = msg.enqueue(connection, "asked", 1)
        self.assertEqual(msg.serve(connection, "asked", "SELECT 7"), 1)
        with connection.cursor() as cursor:
            self.assertEqual(cursor.execute("SELECT msg_answers(%s, %s)", [asked, LONG]).fetchall(), [(7,)])
        msg.schedule(connection, "yearly", "0 0 1 1 *", "plain", 1)
        self.assertTrue(msg.unschedule(connection, "yearly"))
        self.assertTrue(msg.lock(connection, "one", LONG) and msg.unlock(connection, "one"))

    def test_a_subscriber_completes_its_job_with_its_rows(self):
        @self.tasks.subscriber("noted", name="notes")
        def note(event):
            if event.value == "outside":
                return self.tasks.current_job.complete(connection)
            with transaction.atomic():
                Note.objects.create(text=event.value)
                if event.value == "refused":
                    self.tasks.current_job._attempt.expire()
                    self.assertTrue(self.tasks.current_job.cancelled)
                with suppress(TimeoutError), transaction.atomic():
                    self.tasks.current_job.complete(connection)
            if event.value == "refused":
                raise msg.Reject("The call has failed, so the outer block must not have committed.")

        self.tasks.drain()
        for value in "kept", "refused", "outside":
            msg.send(connection, "noted", value)
        self.assertEqual(self.tasks.drain(), 1)
        self.assertEqual(list(Note.objects.values_list("text", flat=True)), ["kept"])

    def test_a_responder_and_its_step_commit_their_rows(self):
        def note(text, result):
            with transaction.atomic():
                Note.objects.create(text=text)
                self.tasks.current_job.complete(connection, result)
                transaction.set_rollback(text == "undone")

        @self.tasks.responder("note")
        def respond(request):
            try:
                note(request.value, self.tasks.current_job.step("first", note, f"before {request.value}", 7))
            finally:
                connection.close()

        self.addCleanup(Note.objects.all().delete)
        with self.tasks.worker():
            self.assertEqual(msg.call(connection, "note", "answered", LONG).value, 7)
            self.assertRaisesRegex(msg.RemoteError, "has committed", msg.call, connection, "note", "undone", LONG)
        texts = Note.objects.values_list("text", flat=True)
        self.assertCountEqual(texts, ["before answered", "answered", "before undone"])

    def test_mistakes_are_refused(self):
        self.assertRaisesRegex(OperationalError, "INVALID", msg.send, connection, "t", 1, no_such_option=1)
        self.assertRaisesRegex(TypeError, "INSTALLED_APPS", msg.load, connection)
        self.assertRaisesRegex(TypeError, "msg_worker", msg.Worker, connection, "t", print)
        with transaction.atomic():
            transaction.set_rollback(True)
            self.assertRaises(transaction.TransactionManagementError, msg.send, connection, "t", 1)
        with closing(connection.copy()) as other:
            other.vendor = "postgresql"
            self.assertRaisesRegex(TypeError, "does not use SQLite", msg.send, other, "t", 1)


class Local(unittest.TestCase):
    def test_a_call_in_a_block_that_has_written_is_refused(self):
        with transaction.atomic():
            msg.send(connection, "t", 1)
            self.assertRaisesRegex(DatabaseError, "commit first", msg.call, connection, "t", 1, LONG)


if __name__ == "__main__":
    unittest.main()
