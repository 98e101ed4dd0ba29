"""A project's tests of a Tasks object on Django's file. `manage.py test` runs them."""

import sqlite_msg
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from django.test import SimpleTestCase, TestCase, TransactionTestCase

tasks = sqlite_msg.Tasks("shop.db")


class WithEvents(TransactionTestCase):
    def check(self, tasks):
        seen = []
        tasks.subscriber("order.*", name="billing")(lambda event: seen.append(event.value))
        self.assertEqual(tasks.drain(), 0)
        sqlite_msg.send(connection, "order.placed", "test")
        job = tasks.task(name="negate")(lambda n: -n).enqueue(connection, 5)
        self.assertEqual((tasks.drain(), seen, tasks.job(job.id).result(0)), (2, ["test"], -5))


class InAFile(WithEvents):
    def test_tasks_on_the_real_file(self):
        self.check(tasks)


class FromTheSettings(WithEvents):
    def test_tasks_that_are_made_during_the_tests(self):
        self.check(sqlite_msg.Tasks(settings.DATABASES["default"]["NAME"]))


class WithoutDatabase(SimpleTestCase):
    def test_tasks_on_the_real_file_warn_and_run_no_jobs(self):
        self.assertWarnsRegex(RuntimeWarning, "real database 'default'", lambda: tasks.connect().close())
        self.assertRaisesRegex(ImproperlyConfigured, "real database 'default'", tasks.drain)

    def test_tasks_on_another_file_keep_it(self):
        sqlite_msg.Tasks("own.db", "local").drain()


class InMemory(WithoutDatabase, TransactionTestCase):
    pass


class InATransaction(WithoutDatabase, TestCase):
    pass
