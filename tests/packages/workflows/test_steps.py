"""Steps, sleeps and progress under Worker. test_steps_tasks.py and django_project have those of tasks."""

import asyncio
import enum
import pickle
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime, timedelta, timezone
from unittest import mock

import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, column, until
from sqlite_msg._work import steps
from test_worker import Queue, claim_whole_batches


class Colour(str, enum.Enum):
    RED = "red"


UNCHANGED = [None, True, False, 0, 2**63 - 1, -(2**63), 2**70, 0.1 + 0.2, 1.0, 1e300]
UNCHANGED += ["", "7", "[1]", "ü\0x", b"", b"\0\xff", [], {}, [1.0, 2**70, 0.1 + 0.2, "\0"]]
UNCHANGED += [{"b": None, "": {"$oid": "x"}, "a.b": {"$date": 1}, "$binary": "AA=="}]
CONVERTED = [((1, (2,)), [1, [2]]), (bytearray(b"a"), b"a"), (Colour.RED, "red")]


class OnBothStores:
    def setUp(self):
        super().setUp()
        self.calls = []

    def write(self, value):
        self.calls.append(value)
        self.db.execute("INSERT INTO done VALUES (?)", [value])
        return value

    def steps_of(self, id):
        return column(self.other, "SELECT name FROM msg_steps WHERE id = ? ORDER BY name", id)

    def make_ready(self):
        self.other.execute("UPDATE msg_jobs SET state = 'ready' WHERE topic = ? AND state = 'delayed'", [self.topic])

    def work(self, handler, **options):
        return (self.async_worker if asyncio.iscoroutinefunction(handler) else self.worker)(handler, **options).run()

    def succeed(self, handler, **options):
        self.assertEqual(self.work(handler, **options), 1, self.left("reason"))

    def test_steps_last_through_a_retry_a_snooze_death_and_a_redrive(self):
        endings = [OSError(), msg.Snooze("1h"), msg.Reject()]

        def handler(job):
            results = []
            for number, ending in enumerate(endings):
                results.append(job.step(f"step {number}", self.write, value=number))
                if ending:
                    self.write("undone")
                    endings[number] = None
                    raise ending
            self.write("last")
            return results

        [id] = self.enqueue(0)
        for count, state in enumerate(["delayed", "delayed", "dead"], 1):
            self.make_ready()
            self.assertEqual(self.work(handler), 0)
            self.assertEqual(self.left("state"), [(state,)])
            self.assertEqual((self.written(), len(self.steps_of(id))), (list(range(count)), count))
        column(self.other, "SELECT msg_redrive(?)", self.topic)
        self.succeed(handler)
        self.assertEqual(self.calls, [0, "undone", 1, "undone", 2, "undone", "last"])
        self.assertEqual((self.written(), msg.result(self.other, id, "60s")), ([0, 1, 2, "last"], [0, 1, 2]))
        self.assertEqual(self.steps_of(id), [])

    def test_the_first_run_and_a_replay_return_the_same_values(self):
        cases = [(value, value) for value in UNCHANGED] + CONVERTED
        self.db.row_factory, self.db.text_factory = sqlite3.Row, bytes

        def handler(job):
            results = [job.step(f"ü{n}", lambda v: None if self.calls else v, case[0]) for n, case in enumerate(cases)]
            self.calls.append(repr(results))
            if len(self.calls) == 1:
                raise msg.Snooze(0)

        self.enqueue(0)
        self.succeed(handler)
        self.assertEqual(self.calls, [repr([expected for _, expected in cases])] * 2)

    def test_a_step_that_fails_is_undone_although_the_handler_goes_on(self):
        def handler(job):
            self.assertRaises(ZeroDivisionError, job.step, "raises", lambda: (self.write("undone"), 1 / 0))
            self.assertIsNone(job.step("cursor", lambda: self.db.execute("INSERT INTO done VALUES ('kept')")))
            self.assertEqual(self.steps_of(job.id), ["cursor", "failed:raises"])

        self.db = self.connect(isolation_level=None)
        self.enqueue(0)
        self.succeed(handler)
        self.assertEqual(self.written(), ["kept"])

    def test_a_refused_step_fails_the_attempt_although_the_handler_catches_it(self):
        def returning(result):
            return lambda job: job.step("x", lambda: (self.write("undone"), result)[1])

        def catch_inner(job):
            with suppress(RuntimeError):
                job.step("inner", self.write, "never")

        unstorable = [object(), {1: 2}, float("nan"), "\ud800", [b""], datetime.now()]
        cases = [("result of the step 'x'", returning(result)) for result in unstorable]
        cases += [("name of a step", lambda job, n=name: job.step(n, int)) for name in ("", "ü" * 128, 1, None, "a\0")]
        cases += [
            ("TOOBIG.*'x'", returning("x" * (2**20 + 1))),
            ("already used", lambda job: job.step("once", self.write, "never")),
            ("already used", lambda job: job.sleep("once", 0)),
            ("marks a recorded failure", lambda job: job.step("failed:once", self.write, "never")),
            ("needs a function", lambda job: job.step("x", 1)),
            ("async handler", lambda job: job.step("x", asyncio.sleep, 0)),
            ("duration of sleep", lambda job: job.sleep("x", "soon")),
            ("inside the step", lambda job: job.step("x", catch_inner, job)),
            ("unread rows", lambda job: [job.step("x", self.write, 1) for _ in self.db.execute("VALUES (1), (2)")]),
            ("uncommitted writes", lambda job: (self.write("undone"), job.step("x", self.write, "never"))),
            ("uncommitted writes", lambda job: (self.write("undone"), job.sleep("x", "1h"))),
        ]

        def handler(job):
            job.step("once", int)
            with suppress(Exception):
                cases[job.value][1](job)
            with suppress(BaseException):
                job.step("later", self.write, "never")

        ids = self.enqueue(*range(len(cases)))
        for _ in ("first run", "replay"):
            self.assertEqual(self.work(handler), 0)
            self.assert_failed({number: reason for number, (reason, _) in enumerate(cases)})
            self.make_ready()
        self.assertEqual((set(self.calls), self.written()), ({"undone"}, []))
        self.assertEqual([self.steps_of(id) for id in ids], [["once"]] * len(cases))

    def test_a_number_needs_a_keyword_that_names_its_unit(self):
        def snooze(*delay, **named):
            raise pickle.loads(pickle.dumps(msg.Snooze(*delay, **named)))

        def handler(job):
            call, number = cases[job.value]
            {
                "Snooze": lambda: snooze(number),
                "sleep": lambda: job.sleep("a", until=number),
                "wait": lambda: job.wait("a", number),
                "delay_ms": lambda: snooze(delay_ms=number),
                "timeout_ms": lambda: job.wait("a", timeout_ms=number),
            }[call]()

        cases = [(call, number) for call in ("Snooze", "sleep", "wait") for number in (30, 0.5, -1, "30", " 1.5")]
        self.enqueue(*range(len(cases)))
        self.work(handler)
        self.assert_failed({index: rf"of {call}\(\) has no unit" for index, (call, _) in enumerate(cases)})
        self.other.execute("DELETE FROM msg_jobs WHERE topic = ?", [self.topic])
        cases = [("delay_ms", 3_600_000), ("timeout_ms", 3_600_000)]
        self.enqueue(0, 1)
        self.work(handler)
        self.assertEqual(self.left("state, attempts"), [("delayed", 0)] * 2)
        self.assertRaisesRegex(TypeError, "not both", msg.Snooze, "1s", delay_ms=1000)

    def test_a_sleep_cannot_take_over_the_name_of_a_step(self):
        self.enqueue(0)
        for handler in lambda job: (job.step("a", str), 1 / 0), lambda job: job.sleep("a", 0):
            self.make_ready()
            self.work(handler)
        self.assert_failed({0: "a name of its own"})

    def test_steps_need_a_running_handler(self):
        self.enqueue(0)
        self.succeed(self.calls.append)
        for job in (self.calls[0], pickle.loads(pickle.dumps(self.calls[0]))):
            self.assertRaisesRegex(RuntimeError, "only while", job.sleep, "late", 1)
            self.assertIsNone(job.progress(1))

    def test_a_step_commits_on_either_connection_but_not_on_both(self):
        def handler(job):
            self.assertEqual(job.step("own", self.complete, job, f"own {job.value}", 1), 1)
            job.step("worker's", self.write, f"worker's {job.value}")
            job.step("both", cases[job.value], job)

        cases = {
            "before": lambda job: (self.write("undone"), job.complete(self.connect())),
            "after": lambda job: (self.complete(job, "kept"), self.write("undone")),
            "same": lambda job: job.complete(self.db),
        }
        ids = self.enqueue(*cases)
        self.assertEqual(self.work(handler), 0)
        self.assert_failed({"before": "would be lost", "after": "left a transaction open", "same": "of your own"})
        self.assertEqual(self.written(), sorted(["kept", *(f"{a} {b}" for a in ("own", "worker's") for b in cases)]))
        self.assertEqual(["both" in self.steps_of(id) for id in ids], [False, True, False])

    def test_a_function_that_commits_by_itself_is_still_recorded(self):
        def function():
            with self.db:
                return self.write("early")

        [id] = self.enqueue(0)
        self.work(lambda job: (job.step("a", function), 1 / 0))
        self.assertEqual((self.written(), self.steps_of(id)), (["early"], ["a"]))

    def test_a_cursor_that_the_function_leaves_open_does_not_hang_the_step(self):
        def function():
            self.rows = self.db.execute("SELECT * FROM done")
            self.other.execute("INSERT INTO done VALUES (4)")

        self.other.execute("INSERT INTO done VALUES (1), (2), (3)")
        self.enqueue(0)
        self.work(lambda job: job.step("a", function))
        self.assert_failed({0: "unread rows"})

    def test_a_step_outlasts_a_locked_file(self):
        def function(job):
            self.calls.append(1)
            self.other.execute("BEGIN IMMEDIATE")

        self.db.execute("PRAGMA busy_timeout = 0")
        self.db.create_function("msg_yield_ms", 1, lambda _: 0)
        self.enqueue(0)
        with mock.patch.object(steps, "time", wraps=time) as clock:
            clock.sleep = lambda _: (self.other.commit(), self.db.execute("PRAGMA busy_timeout = 60000").fetchall())
            self.succeed(lambda job: (job.step("a", function, job), self.calls.extend(self.steps_of(job.id))))
        self.assertEqual(self.calls, [1, "a"])

    def test_a_lost_claim_ends_the_attempt_and_commits_nothing(self):
        def function(job):
            column(self.other, "SELECT msg_retry(?, 'taken', ?)", job.id, job.token)
            self.write("undone")

        def handler(job):
            with suppress(BaseException), suppress(Exception):
                job.step("a", function, job)
            with suppress(BaseException):
                job.step("b", self.write, "never")

        [id] = self.enqueue(0)
        self.assertEqual(self.work(handler), 0)
        self.assertEqual((self.calls, self.written(), self.steps_of(id)), (["undone"], [], []))
        self.assert_failed({0: "taken"})

    def test_after_a_timeout_only_complete_work_is_recorded(self):
        def function(job):
            job._attempt.expire()
            return job.value == "told" and job.cancelled

        ids = self.enqueue("told", "unaware")
        self.work(lambda job: (job.step("a", function, job), job.step("b", self.write, 1)), timeout_ms="1h")
        self.assert_failed({"told": "timeout", "unaware": "timeout"})
        self.assertEqual(([self.steps_of(id) for id in ids], self.calls), ([[], ["a"]], []))

    def test_the_first_result_counts_if_a_record_arrives_during_the_function(self):
        def function(job):
            sql = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 1)"
            self.other.execute(sql, [job.id, job.token])
            return self.write(2)

        self.enqueue(0)
        self.succeed(lambda job: self.assertEqual(job.step("a", function, job), 1))
        self.assertEqual(self.written(), [])

    def test_a_sleep_keeps_its_deadline_and_costs_no_attempt(self):
        moment = datetime.now(timezone.utc).replace(microsecond=0) + timedelta(days=14)

        def handler(job):
            self.calls.append(job.attempts)
            for number, past in enumerate([0, "0", timedelta(days=-1), datetime(2020, 1, 1)]):
                job.sleep(f"past {number}", past)
            with suppress(BaseException):
                with suppress(Exception):
                    job.sleep("wait", moment if len(self.calls) == 1 else "100d")
                self.write("after the sleep")
            if len(self.calls) < 3:
                self.db.execute("INSERT INTO done VALUES ('undone')")
                with suppress(BaseException):
                    job.step("later", self.write, "never")

        [id] = self.enqueue(0)
        deadline = int(moment.timestamp() * 1000)
        for _ in range(2):
            self.assertEqual(self.work(handler), 0)
            stored = column(self.other, "SELECT result FROM msg_steps WHERE id = ? AND name = 'wait'", id)
            self.assertEqual(stored, [deadline])
            [(state, deliver_at)] = self.left("state, deliver_at")
            self.assertEqual(state, "delayed")
            self.assertAlmostEqual(deliver_at, deadline, delta=PATIENCE_S * 1000)
            self.make_ready()
        with mock.patch.object(steps, "_now_ms", return_value=deadline):
            self.succeed(handler)
        self.assertEqual((self.calls, self.written()), ([1, 1, 1, "after the sleep"], ["after the sleep"]))

    def test_a_job_of_a_batch_makes_its_step_without_running_again(self):
        def handler(job):
            runs.append(job.value)
            if job.value == 2:
                job.step("a", self.write, "step")
                self.seen = self.written()
            self.db.execute("INSERT INTO done VALUES (?)", [f"{job.value}:{job.attempts}"])

        runs = []
        claim_whole_batches(self)
        self.enqueue(1, 2, 3)
        self.assertEqual(self.work(handler), 3)
        self.assertEqual((runs, self.calls, self.seen), ([1, 2, 3], ["step"], ["1:1", "step"]))
        self.assertEqual(self.written(), ["1:1", "2:1", "3:1", "step"])

    def test_threads_take_turns_and_cannot_outlive_the_handler(self):
        entered, go = threading.Event(), threading.Event()

        def slow(job):
            entered.set()
            go.wait(PATIENCE_S)
            self.complete(job, "late")

        def handler(job):
            self.assertEqual(pool.submit(job.step, "thread", self.write, 1).result(), 1)
            self.late = pool.submit(job.step, "slow", slow, job)
            entered.wait(PATIENCE_S)
            self.assertRaisesRegex(RuntimeError, "another thread", job.step, "beside", self.write, 2)

        self.db = self.connect(check_same_thread=False)
        [id] = self.enqueue(0)
        with ThreadPoolExecutor() as pool:
            self.work(handler)
            go.set()
        self.assertRaisesRegex(RuntimeError, "only while", self.late.result)
        self.assert_failed({0: "beside it in another thread"})
        self.assertEqual((self.written(), self.steps_of(id)), ([1], ["thread"]))

    def test_a_sync_handler_has_sync_steps_beside_a_loop_that_a_library_has_set(self):
        async def awaits(job):
            return await job.step("b", asyncio.sleep, 0, 2)

        def handler(job):
            with closing(asyncio.new_event_loop()) as loop:
                asyncio._set_running_loop(loop)  # Playwright's sync API does this.
                try:
                    first = job.step("a", self.write, 1)
                finally:
                    asyncio._set_running_loop(None)
            return [first, asyncio.run(awaits(job))]

        [id] = self.enqueue(0)
        self.succeed(handler)
        self.assertEqual((self.written(), msg.result(self.other, id, "60s")), ([1], [1, 2]))

    def test_steps_reuse_the_compiled_statements(self):
        def authorize(action, table, *_):
            compiled.append(table)
            return sqlite3.SQLITE_OK

        def handler(job):
            for number in range(20):
                job.step(str(number), self.write, number)
                counts.append(compiled.count("done"))

        compiled, counts = [], []
        self.enqueue(0)
        self.db.set_authorizer(authorize)
        self.succeed(handler)
        self.assertEqual(counts[5], counts[-1])

    def test_parallel_steps_commit_their_own_rows_and_finish_although_one_fails(self):
        async def function(job, name, turns):
            for _ in range(turns):
                await asyncio.sleep(0)
            if name == "fails" and job.attempts == 1:
                raise OSError
            self.complete(job, f"{job.value} {name}", name)

        async def handler(job):
            parallel = [job.step(name, function, job, name, turns) for name, turns in (("fails", 1), ("slow", 50))]
            self.assertEqual(await asyncio.gather(*parallel), ["fails", "slow"])
            self.assertEqual(await job.step("sync", tuple), [])
            self.assertEqual(await job.step("lambda", lambda: asyncio.sleep(0, 7)), 7)
            await job.sleep("past", 0)

        for concurrency in (1, 2):
            self.other.execute("DELETE FROM done")
            self.enqueue(1, 2)
            self.assertEqual(self.work(handler, concurrency=concurrency), 0)
            self.assertEqual(self.written(), ["1 slow", "2 slow"])
            self.make_ready()
            self.assertEqual(self.work(handler, concurrency=concurrency), 2, self.left("reason"))
            self.assertEqual(self.written(), ["1 fails", "1 slow", "2 fails", "2 slow"])

    def test_a_sleep_in_a_task_group_lets_its_neighbours_finish(self):
        async def handler(job):
            async with asyncio.TaskGroup() as group:
                group.create_task(job.sleep("first", "1h"))
                group.create_task(job.sleep("second", "2h"))
                group.create_task(job.step("step", asyncio.sleep, 0.01))

        [id] = self.enqueue(0)
        self.work(handler)
        self.assertEqual(self.left("state, attempts"), [("delayed", 0)])
        self.assertEqual(self.steps_of(id), ["first", "second", "step"])

    def test_careless_async_handlers_fail(self):
        async def direct(fails):
            self.write("undone")
            assert not fails

        async def in_own_loop(job):
            with suppress(Exception):
                if job.value == "forgot":
                    self.forgotten = job.sleep("a", "1h")
                else:
                    await job.step("a", direct, job.value == "raised")

        ids = self.enqueue("forgot", "wrote", "raised")
        self.assertEqual(self.work(lambda job: asyncio.run(in_own_loop(job))), 0)
        self.forgotten.close()
        self.assert_failed({"forgot": "await job.sleep", "wrote": "job.complete", "raised": "job.complete"})
        self.assertEqual((self.written(), [self.steps_of(id) for id in ids]), ([], [[]] * 3))

    def test_no_step_runs_after_one_that_was_not_awaited(self):
        async def handler(job):
            started = asyncio.create_task(asyncio.wait_for(job.step("started", int), PATIENCE_S))
            await job.step("beside it", int)
            await started
            for step in [job.step(name, int) for name in ("listed", "listed too")]:
                await step
            self.forgotten = job.sleep("cooling-off", "1h")
            await job.step("ship", self.calls.append, "never")

        [id] = self.enqueue(0)
        self.work(handler)
        self.forgotten.close()
        self.assert_failed({0: "'ship' was awaited before the step 'cooling-off'"})
        self.assertEqual((self.calls, self.steps_of(id)), ([], ["beside it", "listed", "listed too", "started"]))

    def test_the_status_shows_the_progress_of_a_running_job(self):
        def handler(job):
            self.assertIsNone(msg.status(self.other, job.id)["progress"])
            self.assertRaisesRegex(TypeError, "progress", job.progress, object())
            self.assertRaisesRegex(sqlite3.DataError, "TOOBIG", job.progress, "x" * 5000)
            for number in range(1000):
                job.progress(number)
            with ThreadPoolExecutor() as pool:
                pool.submit(job.progress, {"done": True}).result()
            until(lambda: msg.status(self.other, job.id)["progress"] == {"done": True})

        [id] = self.enqueue(0)
        self.succeed(handler)
        self.assertIsNone(msg.status(self.other, id)["progress"])


class Local(OnBothStores, Queue):
    def test_a_job_of_many_steps_leaves_the_write_lock_to_others(self):
        def handler(job):
            for number in range(3):
                job.step(str(number), self.write, number)

        self.db.create_function("msg_yield_ms", 1, lambda _: 7 * (self.calls == [0]))
        self.enqueue(0)
        with mock.patch.object(steps, "time", wraps=time) as clock:
            clock.sleep = lambda seconds: self.calls.append((seconds, self.db.in_transaction))
            self.succeed(handler)
        self.assertEqual(self.calls, [0, (0.007, False), 1, 2])


class MongoDB(OnBothStores, Queue):
    target = MONGODB
