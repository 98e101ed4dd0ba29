"""A step whose error the handler has caught, and StepFailed, which later runs get in its place."""

import asyncio
import errno
import json
import sqlite3
import sys
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pydantic
import sqlite_msg as msg
from installed import MONGODB, column
from test_worker import Queue


class DeclinedError(LookupError):
    def __init__(self, card, reason):
        super().__init__(f"{card} is {reason}")

    @property
    def code(self):
        return "card_declined"


class SealedError(KeyError):
    def __init_subclass__(cls):
        raise TypeError


class ConstructedError(Exception):
    def __new__(cls, argument):
        return super().__new__(cls, argument)


class UnprintableError(Exception):
    def __str__(self):
        raise ValueError


class Local(Queue):
    def setUp(self):
        super().setUp()
        self.calls = []

    def call(self, name, error=None):
        self.calls.append(name)
        if error:
            raise error

    def steps_of(self, id):
        return column(self.other, "SELECT name FROM msg_steps WHERE id = ? ORDER BY name", id)

    def run_again(self, handler):
        """Returns the number of jobs done."""
        self.other.execute("UPDATE msg_jobs SET state = 'ready' WHERE topic = ? AND state != 'ready'", [self.topic])
        return (self.async_worker if asyncio.iscoroutinefunction(handler) else self.worker)(handler).run()

    def test_a_resumed_job_takes_the_fallback_that_it_took_before(self):
        def charge():
            self.call("first", DeclinedError("card", "stolen"))

        def sync(job, step=msg.Job.step):
            try:
                step(job, "charge", charge)
            except DeclinedError as error:
                seen.append((str(error), error.code))
                step(job, "elsewhere", self.call, "second")
            assert len(seen) > 1

        def in_threads(job):
            with ThreadPoolExecutor() as pool:
                sync(job, lambda *arguments: pool.submit(msg.Job.step, *arguments).result())

        async def awaiting(job):
            try:
                await asyncio.wait_for(job.step("charge", charge), 3600)
            except DeclinedError as error:
                seen.append((str(error), error.code))
                await asyncio.gather(job.step("elsewhere", self.call, "second"), job.step("beside", int))
            assert len(seen) > 1

        self.db = self.connect(check_same_thread=False)
        for handler in sync, in_threads, awaiting:
            with self.subTest(handler.__name__):
                seen, self.calls = [], []
                [id] = self.enqueue(0)
                self.assertEqual(self.run_again(handler), 0)
                sql = "SELECT result FROM msg_steps WHERE id = ? AND name = 'failed:charge'"
                [record] = column(self.other, sql, id)
                shared = {"name": "DeclinedError", "message": "card is stolen", "code": "card_declined"}
                self.assertLessEqual(shared.items(), json.loads(record).items())
                self.assertEqual(self.run_again(handler), 1, self.left("reason"))
                self.assertEqual((self.calls, seen), (["first", "second"], [("card is stolen", "card_declined")] * 2))

    def test_a_sleep_or_a_wait_records_the_failure_too(self):
        def handler(job):
            with suppress(OSError):
                job.step("charge", self.call, job.value, OSError())
            job.sleep("rest", "1h") if job.value == "sleep" else job.wait("go")

        self.enqueue("sleep", "wait")
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((self.calls, self.left("state, attempts")), (["sleep", "wait"], [("delayed", 0)] * 2))

    def test_the_later_error_is_caught_like_the_first(self):
        def handler(job):
            class InnerError(ValueError):
                pass

            cases = [
                (InnerError("inner"), InnerError),
                (ConnectionRefusedError(errno.ECONNREFUSED, "refused"), ConnectionRefusedError),
                (KeyError("key"), KeyError),
                (urllib.error.HTTPError("url", 404, "gone", {}, None), urllib.error.HTTPError),
                (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"), UnicodeDecodeError),
                (ValueError("\ud800\0" + "x" * 2**21), ValueError),
                (UnprintableError(), UnprintableError),
                (SealedError("sealed"), KeyError),
                (ConstructedError("argument"), ConstructedError),
            ]
            for number, (error, kind) in enumerate(cases):
                try:
                    job.step(str(number), self.call, number, error)
                except kind as caught:
                    errors.append(caught)
            job.sleep("rest", "1h")

        errors = []
        self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((self.calls, len(errors)), (list(range(9)), 18), self.left("reason"))
        first, later = errors[:9], errors[9:]
        self.assertEqual([isinstance(each, msg.StepFailed) for each in errors], [False] * 9 + [True] * 9)
        self.assertEqual([each.name for each in later], [type(each).__name__ for each in first])
        self.assertEqual([str(each) for each in later[:5]], [str(each) for each in first[:5]])
        self.assertEqual((later[0].code, later[1].errno, later[3].code), (None, errno.ECONNREFUSED, 404))
        self.assertRaisesRegex(AttributeError, "step '3' has no attribute 'url'", getattr, later[3], "url")

    def test_a_later_validation_error_is_one_of_pydantic(self):
        def handler(job):
            try:
                job.step("parse", pydantic.TypeAdapter(int).validate_python, "seven")
            except pydantic.ValidationError as caught:
                errors.append(caught)
            job.sleep("rest", "1h")

        errors = []
        self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual([isinstance(each, msg.StepFailed) for each in errors], [False, True], self.left("reason"))
        self.assertEqual(str(errors[1]), str(errors[0]))
        for name in "errors", "error_count", "json", "title":
            self.assertRaisesRegex(AttributeError, f"step 'parse' has no attribute '{name}'", getattr, errors[1], name)

    def test_a_later_group_has_members_of_the_same_classes(self):
        def handler(job):
            group = ExceptionGroup("all", [OSError(1), OSError(2), ExceptionGroup("", [KeyError()])])
            try:
                job.step("charge", self.call, "charge", group)
            except ExceptionGroup as caught:
                seen.append([caught.subgroup(kind) is not None for kind in (OSError, KeyError, ValueError)])
            job.sleep("rest", "1h")

        seen = []
        self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((self.calls, seen), (["charge"], [[True, True, False]] * 2), self.left("reason"))

    def test_a_snooze_in_a_step_is_no_failure_to_fall_back_from(self):
        def sync(job):
            try:
                job.step("charge", self.call, "first", msg.Snooze("1h"))
            except Exception:
                job.step("elsewhere", self.call, "second")

        async def awaiting(job):
            try:
                await job.step("charge", self.call, "first", msg.Snooze("1h"))
            except Exception:
                await job.step("elsewhere", self.call, "second")

        [id] = self.enqueue(0)
        self.run_again(sync), self.run_again(awaiting)
        self.assertEqual((self.calls, self.steps_of(id)), (["first"] * 2, []))
        self.assertEqual(self.left("state, attempts"), [("delayed", 0)])

    def test_a_record_imports_nothing(self):
        def handler(job):
            record = {"name": "Error", "message": "text", "classes": ["colorsys.Error", "builtins.OSError"]}
            insert = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'failed:a', json(?))"
            self.other.execute(insert, [job.id, job.token, json.dumps(record)])
            self.assertRaisesRegex(OSError, "^text$", job.step, "a", self.call, "never")

        self.enqueue(0)
        self.assertEqual(self.run_again(handler), 1, self.left("reason"))
        self.assertNotIn("colorsys", sys.modules)

    def test_a_failure_that_escapes_makes_a_dead_letter_until_its_record_is_deleted(self):
        def handler(job):
            try:
                job.step("charge", self.call, job.value, errors.pop(job.value, None))
            finally:
                job.step("release", int)

        full = sqlite3.OperationalError("msg: FULL: the topic is full [WOULD_WAIT]")
        errors = {"error": OSError("down"), "full": full}
        ids = self.enqueue(*errors)
        self.run_again(handler)
        self.assertEqual(self.left("value, state")[0], ("error", "delayed"))
        for _ in "retry", "redrive":
            self.run_again(handler)
            self.assertEqual((self.left("state"), len(self.calls)), ([("dead",)] * 2, 2))
        advice = "^StepFailed: .*delete 'failed:charge'.*"
        self.assert_failed({"error": advice + "OSError: down", "full": advice})
        for id in ids:
            self.other.execute("DELETE FROM msg_steps WHERE id = ? AND name = 'failed:charge'", [id])
        self.assertEqual((self.run_again(handler), len(self.calls)), (2, 4))

    def test_only_the_last_of_several_tries_is_retried(self):
        def handler(job):
            for round in range(3):
                with suppress(OSError):
                    return job.step(f"try {round}", self.call, round, OSError())
            raise OSError

        [id] = self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((self.calls, self.steps_of(id)), ([0, 1, 2, 2], ["failed:try 0", "failed:try 1"]))

    def test_a_step_that_cannot_follow_records_nothing(self):
        def handler(job):
            name = "x" * 255 if job.value == "long" else "a"
            with suppress(OSError):
                job.step(name, self.call, job.value, OSError())
            if job.value == "writes":
                self.record(job)
            with suppress(Exception):
                job.step("a" if job.value == "same" else "b", self.call, "never")

        ids = self.enqueue("long", "same", "writes")
        self.run_again(handler)
        self.assert_failed({"long": "recorded failure must be", "same": "already used", "writes": "uncommitted"})
        self.assertEqual((self.calls, self.written()), (["long", "same", "writes"], []))
        self.assertEqual([self.steps_of(id) for id in ids], [[]] * 3)

    def test_each_of_several_parallel_steps_is_retried(self):
        async def fail(name, seconds):
            await asyncio.sleep(seconds)
            self.call(name, OSError())

        async def handler(job):
            await asyncio.gather(job.step("a", fail, "a", 0), job.step("b", fail, "b", 0.05), return_exceptions=True)
            await job.step("report", int)
            raise OSError

        [id] = self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((sorted(self.calls), self.steps_of(id)), (["a", "a", "b", "b"], ["report"]))

    def test_a_branch_takes_the_fallback_that_it_took_beside_another_step(self):
        async def handler(job):
            async def charge():
                await is_reserving.wait()
                has_charged.set()
                self.call("first", OSError())

            async def reserve():
                is_reserving.set()
                await has_charged.wait()

            async def pay():
                try:
                    await job.step("charge", charge)
                except OSError:
                    await asyncio.sleep(0)
                    await asyncio.create_task(pay_elsewhere())

            async def pay_elsewhere():
                await job.step("elsewhere", self.call, "second")

            is_reserving, has_charged = asyncio.Event(), asyncio.Event()
            if job.attempts > 1:
                is_reserving.set()
            await asyncio.gather(pay(), job.step("reserve", reserve))
            assert job.attempts > 1

        self.enqueue(0)
        self.assertEqual((self.run_again(handler), self.run_again(handler)), (0, 1), self.left("reason"))
        self.assertEqual(self.calls, ["first", "second"])

    def test_a_step_of_another_branch_records_no_failure(self):
        async def handler(job):
            async def fail():
                try:
                    await job.step("a", self.call, "a", OSError())
                finally:
                    has_failed.set()

            async def go_on():
                await job.step("b", int)
                await has_failed.wait()
                await job.step("c", int)

            has_failed = asyncio.Event()
            await asyncio.gather(fail(), go_on(), return_exceptions=True)
            raise OSError

        [id] = self.enqueue(0)
        self.run_again(handler), self.run_again(handler)
        self.assertEqual((self.calls, self.steps_of(id)), (["a", "a"], ["b", "c"]))


class MongoDB(Local):
    target = MONGODB
