"""Hooks, headers, each job's context and the fields of its log line, and the manual's recipes on them."""

import asyncio
import contextvars
import copy
import logging
import pickle
import re
import sqlite3
import uuid
from contextlib import closing, contextmanager, suppress
from functools import partial
from unittest.mock import patch

import sqlite_msg as msg
from installed import MONGODB, SOURCE, Case, until

USER = contextvars.ContextVar("user", default="nobody")
MODES = ({}, {"batch": 1}, {"concurrency": 4}, {"threads": 4})


class WithTasks(Case):
    def setUp(self):
        super().setUp()
        self.tasks = msg.Tasks(self.folder / "shop.db", self.target, queue=f"q{uuid.uuid4().hex}", journal_mode="wal")
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.logs = []
        handler, logger = logging.Handler(), logging.getLogger("sqlite_msg")
        handler.emit = self.logs.append
        logger.addHandler(handler)
        self.addCleanup(logger.removeHandler, handler)
        self.addCleanup(logger.setLevel, logger.level)
        logger.setLevel(logging.INFO)

    def enqueue(self, task, *args):
        with self.db:
            return task.enqueue(self.db, *args)

    def work_on(self, jobs, **options):
        """Run a worker until each job has logged an attempt."""
        with self.tasks.worker(**options):
            until(lambda: {job.id for job in jobs} <= {getattr(record, "job_id", None) for record in self.logs})

    def add(self, register, hook):
        self.addCleanup(msg.remove_hook, register(hook))


class Local(WithTasks):
    def test_headers_join_the_map_of_each_kind_of_enqueue(self):
        def sign(topic, headers):
            headers["topic"] = topic
            yield

        def handler(job):
            maps.append(job.map)
            self.assertEqual([each.map for each in (pickle.loads(pickle.dumps(job)), copy.copy(job))], [job.map] * 2)

        maps, given = [], {"mine": "ü"}
        msg.enqueue(self.db, "t", 0)
        self.add(msg.around_enqueue, sign)
        msg.enqueue(self.db, "t", 1, map=given)
        msg.enqueue_many(self.db, "t", [2])
        self.assertRaisesRegex(sqlite3.Error, "map", msg.enqueue, self.db, "t", 3, map=5)
        self.db.commit()
        self.assertEqual(msg.Worker(self.db, "t", handler, idle_ms=0).run(), 3)
        self.assertEqual(maps, [{}, {"mine": "ü", "topic": "t"}, {"topic": "t"}])
        self.assertEqual(given, {"mine": "ü"})
        self.assertEqual(msg.Job("id", "token", "t", 1, "shop", 1, None, None).map, {})

    def test_an_enqueue_hook_neither_hides_an_error_nor_fails_a_finished_enqueue(self):
        def careless(topic, headers):
            if topic == "refused":
                raise PermissionError
            with suppress(Exception):
                yield
            if topic == "late":
                raise KeyError

        self.add(msg.around_enqueue, careless)
        self.assertRaises(PermissionError, msg.enqueue, self.db, "refused", 1)
        self.assertRaisesRegex(sqlite3.Error, "typo", msg.enqueue, self.db, "t", 1, typo=1)
        with self.db:
            id = msg.enqueue(self.db, "late", 1)
        self.assertEqual(self.db.execute("SELECT id FROM msg_jobs").fetchall(), [(id,)])
        self.assertEqual([record.exc_info[0] for record in self.logs], [KeyError])

    def test_a_run_hook_sees_each_ending_in_the_jobs_own_context(self):
        def act(how):
            before = USER.get()
            USER.set(how)
            if how in errors:
                raise errors[how]
            return before

        async def act_async(how):
            await asyncio.sleep(0)
            return act(how)

        @contextmanager
        def watch(job):
            [how] = job.json()["args"]
            USER.set(f"{USER.get()} in {how}")
            try:
                yield
                seen.append((how, self.tasks.job(job.id).status()["state"]))
            except Exception as error:
                seen.append((how, type(error).__name__, USER.get().endswith(how)))

        errors = {"fails": ValueError(), "snoozes": msg.Snooze("1h")}
        self.add(msg.around_run, watch)
        self.addCleanup(USER.reset, USER.set("worker"))
        for task in (self.tasks.task(max_attempts=1)(function) for function in (act, act_async)):
            for mode in MODES:
                with self.subTest(task=task.name, **mode):
                    seen = []
                    jobs = [self.enqueue(task, how) for how in ("a", "fails", "snoozes", "b")]
                    self.work_on(jobs, **mode)
                    states = [job.status()["state"] for job in jobs]
                    self.assertEqual(states, ["done", "dead", "delayed", "done"])
                    self.assertEqual([jobs[0].result(), jobs[3].result()], ["worker in a", "worker in b"])
                    expected = [("a", "done"), ("b", "done")]
                    expected += [("fails", "ValueError", True), ("snoozes", "Snooze", True)]
                    self.assertCountEqual(seen, expected)
        self.assertEqual(USER.get(), "worker")

    def test_a_plain_worker_gives_each_job_its_own_context(self):
        def handler(job):
            seen.append(USER.get())
            USER.set(job.value)

        seen = []
        with self.db:
            msg.enqueue_many(self.db, "t", ["a", "b"])
        msg.Worker(self.db, "t", handler, idle_ms=0).run()
        self.assertEqual((seen, USER.get()), (["nobody", "nobody"], "nobody"))

    def test_a_broken_run_hook_fails_the_attempt_only_before_its_yield(self):
        def broken(job):
            if job.json()["args"] == ["early"]:
                raise KeyError("early")
            yield
            raise SystemExit("late")

        self.add(msg.around_run, broken)
        task = self.tasks.task(name="echo", max_attempts=1)(lambda value: value)
        early, late = self.enqueue(task, "early"), self.enqueue(task, "late")
        self.assertEqual(self.tasks.drain(), 1)
        self.assertEqual((early.status()["error"], late.result()), ("KeyError: 'early'", "late"))
        self.assertEqual([record.exc_info[1].args for record in self.logs if record.exc_info], [("early",), ("late",)])

    def test_what_cannot_be_a_hook_is_refused(self):
        async def waits(job):
            yield

        self.assertRaisesRegex(TypeError, "must not be async", msg.around_run, waits)
        self.add(msg.around_enqueue, lambda topic, headers: None)
        self.assertRaisesRegex(TypeError, "Add a `yield`", msg.enqueue, self.db, "t", 1)

    def test_log_records_have_the_jobs_fields(self):
        self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('tasks.*', 0)")
        task = self.tasks.task(name="divide", max_attempts=2)(lambda n: 1 / n)
        good, bad = self.enqueue(task, 1), self.enqueue(task, 0)
        self.tasks.drain()
        found = [(r.levelname, r.job_id, r.job_task, r.job_attempt, r.job_outcome, r.job_final) for r in self.logs]
        expected = [("INFO", good.id, "divide", 1, "done", False), ("ERROR", bad.id, "divide", 1, "failed", False)]
        self.assertEqual(found, [*expected, ("ERROR", bad.id, "divide", 2, "failed", True)])
        self.assertTrue(all(record.job_duration_ms >= 0 for record in self.logs))

    def test_a_snooze_beyond_the_lifetime_is_logged_as_a_final_failure(self):
        @self.tasks.task(name="nap")
        def nap(delay_ms):
            raise msg.Snooze(delay_ms=delay_ms)

        _, late = self.enqueue(nap, 600_000), self.enqueue(nap, 7_200_000)
        with self.db:
            self.db.execute("UPDATE msg_jobs SET ttl = 3600000")
        self.tasks.drain()
        found = [(r.levelname, r.job_outcome, r.job_final) for r in self.logs]
        self.assertEqual(found, [("INFO", "snoozed", False), ("ERROR", "failed", True)])
        self.assertEqual(late.status()["state"], "dead")


class MongoDB(Local):
    target = MONGODB


class Recipes(WithTasks):
    """Each test runs the manual's recipe with the real SDK."""

    def load_recipe(self, title):
        names = {}
        page = (SOURCE / "docs/python/tracing.md").read_text("utf-8")
        exec(re.search(rf"## {title}\n.*?```python\n(.*?)```", page, re.DOTALL)[1], names)  # noqa: S102
        for hook in ("trace_enqueue", "trace_run"):
            self.addCleanup(msg.remove_hook, names[hook])
        return names

    def each_kind_of_worker(self, function):
        async def awaited(how):
            await asyncio.sleep(0)
            return function(how)

        for task in (self.tasks.task(max_attempts=1)(each) for each in (function, awaited)):
            for mode in MODES:
                yield task, mode

    def test_opentelemetry(self):
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import SimpleSpanProcessor
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

        def act(how):
            with tracer.start_as_current_span("inner"):
                pass
            if how != "works":
                raise ValueError if how == "fails" else msg.Snooze("1h")

        provider, exporter = TracerProvider(), InMemorySpanExporter()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        tracer = self.load_recipe("OpenTelemetry")["tracer"] = provider.get_tracer("test")
        for task, mode in self.each_kind_of_worker(act):
            with self.subTest(task=task.name, **mode):
                exporter.clear()
                jobs = []
                for how in ("works", "fails", "snoozes"):
                    with tracer.start_as_current_span(how):
                        jobs.append(self.enqueue(task, how))
                self.work_on(jobs, **mode)
                spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
                found = []
                for inner in (span for span in spans.values() if span.name == "inner"):
                    run = spans[inner.parent.span_id]
                    send = spans[run.parent.span_id]
                    found.append((spans[send.parent.span_id].name, send.name, run.name, run.status.is_ok))
                names = (f"send {task.topic}", f"process {task.topic}")
                expected = [("works", *names, True), ("fails", *names, False), ("snoozes", *names, True)]
                self.assertCountEqual(found, expected)

    def test_sentry(self):
        import sentry_sdk

        class InMemory(sentry_sdk.Transport):
            def capture_envelope(self, envelope):
                events.extend(item.payload.json for item in envelope.items if item.type == "event")
                for item in envelope.items:
                    spans.extend(item.payload.json["items"] if item.type == "span" else [])

        def act(user):
            if user:
                sentry_sdk.set_user({"id": user})
            raise ValueError(user)

        events, spans = [], []
        options = {"dsn": "http://key@127.0.0.1:1/1", "transport": InMemory, "auto_enabling_integrations": False}
        with patch("sentry_sdk.init", partial(sentry_sdk.init, **options)):
            self.load_recipe("Sentry")
        self.addCleanup(sentry_sdk.get_global_scope().set_client, None)
        self.addCleanup(sentry_sdk.get_client().close)
        for task, mode in self.each_kind_of_worker(act):
            with self.subTest(task=task.name, **mode):
                events.clear()
                spans.clear()
                jobs, expected = [], []
                for user in ("ann", None):
                    sentry_sdk.new_trace()
                    with sentry_sdk.start_span(name="request") as request:
                        jobs.append(self.enqueue(task, user))
                    expected.append((request.trace_id, jobs[-1].id, user))
                sentry_sdk.new_trace()
                self.work_on(jobs, **mode)
                sentry_sdk.flush()
                found = [
                    (each["contexts"]["trace"]["trace_id"], each["extra"]["job_id"], each.get("user", {}).get("id"))
                    for each in events
                ]
                self.assertCountEqual(found, expected)
                runs = [(span["trace_id"], span["status"]) for span in spans if span["name"].startswith("process")]
                self.assertCountEqual(runs, [(trace_id, "error") for trace_id, _, _ in expected])
