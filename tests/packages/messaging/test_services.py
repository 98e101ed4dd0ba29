"""call(), call_async(), and the handlers, responders and subscribers of Tasks."""

import asyncio
import pickle
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import aiosqlite
import pydantic
import sqlite_msg as msg
from installed import MONGODB, PATIENCE_S, Case, column, costly, stores_differ, until
from proxy import Proxy
from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

LONG = PATIENCE_S * 1000


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, PATIENCE_S))


class Bus(Case):
    def setUp(self):
        super().setUp()
        self.queue = f"q{uuid.uuid4().hex[:8]}"
        self.tasks = self.new_tasks()
        self.db = self.enterContext(closing(self.tasks.connect()))
        self.db.executescript("PRAGMA busy_timeout = 60000; CREATE TABLE done(value)")

    def new_tasks(self, **options):
        return msg.Tasks(self.folder / "shop.db", self.target, journal_mode="wal", queue=self.queue, **options)

    def gather(self, *calls):
        """Makes these calls at once, and returns the value of each answer or the error."""

        async def main():
            opened = (msg.call_async(self.db, topic, value, LONG, **dict(options)) for topic, value, *options in calls)
            return [getattr(each, "value", each) for each in await asyncio.gather(*opened, return_exceptions=True)]

        return run(main())

    def send(self, topic, value, **options):
        with self.db:
            return msg.send(self.db, topic, value, **options)

    def done(self):
        return sorted(column(self.db, "SELECT value FROM done"))


class Calls(Bus):
    def test_answers_keep_their_type_and_find_their_caller(self):
        self.tasks.responder("echo")(lambda request: request.value)
        self.tasks.responder("json")(lambda each: {"got": each.json(), "msg": each.msg, "map": each.map["a"]})
        values = [7, 2.5, "text", b"\x00\xff", None, "message rejected by listener", "x" * 2_000_000, *range(300)]
        for options in {}, {"threads": 5}, {"batch": 1}:
            with self.subTest(options), self.tasks.worker(**options):
                some = values if options else values[:20]
                self.assertEqual(self.gather(*(("echo", value) for value in some)), some)
                answer = msg.call(self.db, "json", [1], LONG, msg="m", map={"a": 2})
                self.assertEqual((answer.topic, answer.json()), ("json", {"got": [1], "msg": "m", "map": 2}))
        self.assertEqual(column(self.db, "SELECT count(*) FROM msg_runs"), [0])
        until(lambda: not column(self.db, "SELECT 1 FROM msg_messages WHERE topic IN ('echo', 'json')"))

    def test_threads_and_event_loops_share_one_node(self):
        def ask(value):
            with closing(self.tasks.connect()) as db:
                return (msg.call(db, "who", 1, LONG) if value % 2 else run(msg.call_async(db, "who", 1, LONG))).value

        self.tasks.responder("who")(lambda request: request.sender)
        with self.tasks.worker(threads=4), ThreadPoolExecutor(10) as pool:
            self.assertEqual(len(set(pool.map(ask, range(20)))), 1)

    def test_answers_without_writes_commit_together(self):
        @self.tasks.responder("t")
        async def wait_for_all(request):
            started.append(request)
            if len(started) == 20:
                everyone.set()
            await everyone.wait()
            return request.value

        started, everyone, statements = [], asyncio.Event(), []
        self.tasks._on_connect = lambda db: db.set_trace_callback(statements.append)
        with self.tasks.worker(concurrency=20):
            self.assertEqual(self.gather(*(("t", value) for value in range(20))), list(range(20)))
        replies = [i for i, sql in enumerate(statements) if sql.startswith("SELECT msg_reply")]
        self.assertEqual(len(replies), 20)
        self.assertLess(statements[replies[0] : replies[-1]].count("COMMIT"), 10)

    def test_rows_and_answer_commit_together_and_a_failure_reaches_its_caller(self):
        @self.tasks.responder("t", timeout_ms=LONG)
        def respond(request):
            how = request.value
            with closing(self.tasks.connect()) as db, db:
                db.isolation_level = None if how == "autocommit" else ""
                if how != "autocommit":
                    db.execute("INSERT INTO done VALUES (?)", [how])
                if how == "commit":
                    db.execute("INSERT INTO child VALUES (1)")
                self.tasks.current_job.complete(db, unsendable.get(how, True))
                if how == "raises":
                    raise msg.Reject("sold out")
                if how == "rolls back":
                    db.rollback()
            if how == "fails later":
                raise ValueError("late")

        self.db.executescript(
            "CREATE TABLE parent(id PRIMARY KEY);"
            "CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"
        )
        self.tasks._on_connect = lambda db: db.execute("PRAGMA foreign_keys = 1")
        unsendable = {"object": object(), "huge": 2**70, "nan": [float("nan")]}
        reasons = {
            "raises": "sold out",
            "rolls back": "no transaction with that call has committed",
            "autocommit": "autocommit",
            "commit": "FOREIGN KEY",
            "object": "type object",
            "huge": "too large",
            "nan": "not a finite number",
        }
        for options in {}, {"threads": 4}, {"batch": 1}:
            with self.subTest(options), self.assertLogs("sqlite_msg"), self.tasks.worker(**options):
                *errors, first, second = self.gather(*(("t", value) for value in (*reasons, "ok", "fails later")))
                for error, reason in zip(errors, reasons.values(), strict=True):
                    self.assertIn(reason, pickle.loads(pickle.dumps(error)).reason)
                    self.assertIn("The handler of 't' failed", str(error))
                self.assertEqual((first, second), ("true", "true"))
        self.assertEqual(self.done(), ["fails later"] * 3 + ["ok"] * 3)
        until(lambda: not column(self.db, "SELECT 1 FROM msg_jobs"))

    def test_a_returned_answer_that_cannot_be_sent_fails_the_call(self):
        values = {"type object": object(), "too large": 2**70, "not a finite number": [float("nan")]}
        self.tasks.responder("t")(lambda request: values[request.value])
        with self.assertLogs("sqlite_msg"), self.tasks.worker():
            for reason, error in zip(values, self.gather(*(("t", reason) for reason in values)), strict=True):
                self.assertIn(reason, error.reason)

    def test_each_host_commits_its_rows_with_one_answer(self):
        @self.tasks.responder("session")
        def in_session(request):
            with Session(engine) as session:
                self.tasks.current_job.complete(session, "rolled back")
            with Session(engine) as session, session.begin():
                session.connection().exec_driver_sql("INSERT INTO done VALUES ('session')")
                self.tasks.current_job.complete(session, {"id": 1})
            with self.assertRaisesRegex(sqlite3.Error, "completed already"), Session(engine) as session:
                self.tasks.current_job.complete(session, "a second answer")

        @self.tasks.responder("async")
        async def in_aiosqlite(request):
            async with aiosqlite.connect(self.tasks.path, timeout=PATIENCE_S) as db:
                await self.tasks.current_job.complete_async(db, b"\0")
                await db.execute("INSERT INTO done VALUES ('async')")
                await db.commit()

        engine = create_engine(f"sqlite:///{self.tasks.path}", poolclass=NullPool, connect_args={"timeout": PATIENCE_S})
        with self.db:
            ids = [msg.enqueue(self.db, topic, 1, call_timeout_ms=LONG) for topic in ("session", "async")]
        with self.assertNoLogs("sqlite_msg", "WARNING"), self.tasks.worker(threads=2, concurrency=2):
            answers = [column(self.db, "SELECT msg_answers(?, ?)", id, LONG) for id in ids]
        self.assertEqual((answers, self.done()), ([['{"id":1}'], [b"\0"]], ["async", "session"]))
        self.assertEqual([column(self.db, "SELECT msg_answers(?, 100)", id) for id in ids], [[None], [None]])

    def test_a_kill_keeps_rows_answer_and_acknowledgement_together(self):
        program = f"""if True:
            import os, sqlite_msg
            tasks = sqlite_msg.Tasks("shop.db", {self.target!r}, queue={self.queue!r})
            @tasks.responder("t")
            def respond(request):
                with tasks.connect() as db:
                    db.execute("INSERT INTO done VALUES (?)", [request.value])
                    tasks.current_job.complete(db, request.value)
                    if request.value == "before":
                        os._exit(9)
                os._exit(9)
            tasks.drain()"""
        for when, answer, jobs in ("after", "after", []), ("before", None, ["before"]):
            with self.db:
                id = msg.enqueue(self.db, "t", when, call_timeout_ms=LONG)
            self.assertEqual(column(self.db, "SELECT msg_flush(?)", LONG), [0])
            self.run_program(sys.executable, "-c", program, fails=True)
            self.assertEqual(column(self.db, "SELECT msg_flush(?)", LONG), [0])
            self.assertEqual(column(self.db, "SELECT msg_answers(?, ?)", id, LONG if answer else 100), [answer])
            self.assertEqual((self.done(), column(self.db, "SELECT value FROM msg_jobs")), (["after"], jobs))

    def test_an_unsendable_answer_fails_no_other_of_its_group(self):
        @self.tasks.responder("t")
        async def respond(request):
            return request.value or "\ud800"

        with self.assertLogs("sqlite_msg"), self.tasks.worker(concurrency=10):
            error, *answers = self.gather(*(("t", value) for value in range(10)))
        self.assertEqual((type(error), answers), (msg.RemoteError, list(range(1, 10))))

    def test_pydantic_converts_the_answer(self):
        class Price(pydantic.BaseModel):
            cents: int

        @self.tasks.responder("t", pydantic=True)
        def respond(request) -> Price:
            if request.value > 1:
                with closing(self.tasks.connect()) as db, db:
                    self.tasks.current_job.complete(db, Price(cents=2) if request.value == 2 else "free")
            return Price(cents=1) if request.value else "free"

        with self.assertLogs("sqlite_msg"), self.tasks.worker():
            returned, completed, *errors = self.gather(("t", 1), ("t", 2), ("t", 0), ("t", 3))
        self.assertEqual((returned, completed), ('{"cents":1}', '{"cents":2}'))
        self.assertEqual(["does not fit" in error.reason for error in errors], [True, True])

    def test_unanswered_and_refused_calls_delay_no_others(self):
        async def main():
            unanswered = [asyncio.ensure_future(msg.call_async(self.db, "nobody", i, "1h")) for i in range(50)]
            unanswered += [asyncio.ensure_future(msg.call_async(self.db, "full", 0, "1h"))]
            while len(column(self.db, "SELECT 1 FROM msg_jobs")) < 51:
                await asyncio.sleep(0.01)
            found = await asyncio.gather(
                msg.call_async(self.db, "full", 1, "1h"),
                msg.call_async(self.db, "no*", 1, "1h"),
                msg.call_async(self.db, "echo", 1, "1h", key="k"),
                msg.call_async(self.db, "echo", object(), "1h"),
                msg.call_async(self.db, "nobody", 1, 300),
                msg.call_async(self.db, "echo", 2, "1h"),
                return_exceptions=True,
            )
            self.assertFalse(any(each.done() for each in unanswered))
            return found

        self.tasks.responder("echo")(lambda request: request.value)
        with self.db:
            columns = "topic, high_water, on_full, wait_ms"
            self.db.execute(f"INSERT INTO msg_policies({columns}) VALUES ('full', 1, 'wait', '1h')")
        with self.tasks.worker():
            *errors, answer = run(main())
        for error, text in zip(errors, ("FULL", "INVALID", "contradicts", "JSON", "got no answer"), strict=True):
            self.assertIn(text, str(error))
        self.assertEqual((type(errors[-1]), answer.value), (TimeoutError, 2))

    def test_a_late_answer_reaches_no_other_call(self):
        @self.tasks.responder("t")
        def respond(request):
            started.set()
            may_end.wait(PATIENCE_S)
            return request.value

        async def leave():
            calling = asyncio.ensure_future(msg.call_async(self.db, "t", "late", LONG))
            await asyncio.to_thread(started.wait, PATIENCE_S)
            calling.cancel()

        started, may_end = threading.Event(), threading.Event()
        with self.tasks.worker():
            run(leave())
            may_end.set()
            self.assertEqual(msg.call(self.db, "t", "mine", LONG).value, "mine")

    def test_no_worker_starts_a_call_whose_caller_has_left(self):
        def handle(job):
            ran.append(job.value)
            time.sleep(max(0, expires - time.monotonic()))

        with self.db:
            msg.enqueue(self.db, "t", "first", call_timeout_ms=LONG)
            msg.enqueue(self.db, "t", "call", call_timeout_ms=2000)
            msg.enqueue(self.db, "t", "last", call_timeout_ms=LONG)
        ran, expires = [], time.monotonic() + 2.5
        msg.Worker(self.db, "t", handle, batch=3, idle_ms=0).run()
        self.assertEqual(ran, ["first", "last"])

    def test_an_enqueued_request_is_retried_and_answered(self):
        @self.tasks.responder("t")
        def respond(request):
            return request.map["n"] / (self.tasks.current_job.attempts - 1)

        with self.db:
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms, keep_ms) VALUES ('t', 1, '1h')")
            id = msg.enqueue(self.db, "t", "", map={"n": 3})
        with self.assertLogs("sqlite_msg"), self.tasks.worker():
            self.assertEqual(column(self.db, "SELECT msg_answers(?, ?)", id, LONG), [3])
        until(lambda: column(self.db, "SELECT result FROM msg_runs WHERE outcome = 'done'") == [3])

    def test_a_call_goes_ahead_of_a_backlog(self):
        ran = []
        self.tasks.subscriber("e", name="billing")(lambda event: ran.append(event.value))
        self.tasks.responder("t")(lambda request: ran.append(request.value))
        with self.db:
            msg.enqueue_many(self.db, "billing", ["job"] * 2)
            msg.enqueue(self.db, "t", "last", call_timeout_ms=LONG, priority=1001)
            msg.enqueue(self.db, "t", "call", call_timeout_ms=LONG)
        self.tasks.drain()
        self.assertEqual(ran, ["call", "job", "job", "last"])

    def test_a_reused_buffer_is_sent_as_it_was(self):
        async def ask(byte):
            buffer[0] = byte
            return (await msg.call_async(self.db, "t", buffer, LONG)).value

        async def main():
            return await asyncio.gather(*map(ask, b"abc"))

        buffer = bytearray(1)
        self.tasks.responder("t")(lambda request: request.value)
        with self.tasks.worker():
            self.assertEqual(run(main()), [b"a", b"b", b"c"])

    def test_a_child_inherits_no_open_file_from_an_earlier_call(self):
        program = f"""if True:
            import os, sqlite3, warnings, sqlite_msg as msg
            warnings.simplefilter("ignore", DeprecationWarning)
            db = msg.Tasks("forks.db", {self.target!r}, queue={self.queue!r}).connect()
            db.executescript("PRAGMA journal_mode = wal; CREATE TABLE t(x)")
            try:
                msg.call(db, "nobody", 1, 1000)
            except TimeoutError:
                db.close()
            if not os.fork():
                # The last connection to a file removes its log when it closes.
                os._exit(os.path.exists("forks.db-wal"))
            print(os.wait()[1])"""
        self.assertEqual(self.run_program(sys.executable, "-c", program), "0\n")

    def test_the_enqueue_hooks_enclose_a_call(self):
        @msg.around_enqueue
        def trace(_topic, headers):
            headers["trace"] = "t1"
            yield

        self.addCleanup(msg.remove_hook, trace)
        self.tasks.responder("t")(lambda request: request.map["trace"])
        with self.tasks.worker():
            self.assertEqual(self.gather(("t", 1)), ["t1"])


class Handlers(Bus):
    def test_a_function_gets_each_job_of_its_topic_as_a_message(self):
        @self.tasks.handler("invoices")
        def invoice(message):
            seen.append(message)
            return message.map.get("number")

        @self.tasks.handler("mails")
        async def mail(message):
            return await asyncio.sleep(0, message.json()["args"])

        seen = []
        with self.db:
            ids = [msg.enqueue(self.db, "invoices", b"\xff", msg="m", map={"number": 7})]
            ids.append(msg.enqueue(self.db, "mails", {"args": 1, "timeout_ms": "no"}))
            for topic in "invoices.old", "tasks.mail":
                msg.enqueue(self.db, topic, 1)
        self.assertEqual(self.tasks.drain(), 2)
        [message] = seen
        self.assertEqual((message.id, message.topic, message.value, message.msg), (ids[0], "invoices", b"\xff", "m"))
        self.assertEqual([self.tasks.job(id).result(timeout_ms=LONG) for id in ids], [7, 1])
        self.assertEqual(column(self.db, "SELECT attempts FROM msg_jobs"), [0, 0])
        self.assertEqual(column(self.db, "SELECT name FROM msg_subscriptions"), [])

    def test_a_handler_has_retries_timeouts_steps_and_complete(self):
        @self.tasks.handler("invoices", timeout_ms="2s")
        async def invoice(message):
            job = self.tasks.current_job
            await job.step("charge", charged.append, message.value)
            async with aiosqlite.connect(self.tasks.path, timeout=PATIENCE_S) as db:
                await db.execute("INSERT INTO done VALUES (?)", [job.attempts])
                await job.complete_async(db)
                if job.attempts == 1:
                    await asyncio.sleep(PATIENCE_S)
                await db.commit()

        charged = []
        with self.db:
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('invoices', 1)")
            msg.enqueue(self.db, "invoices", "tea")
        with self.assertLogs("sqlite_msg", "ERROR") as logs, self.tasks.worker(concurrency=2):
            until(self.done)
        self.assertEqual((charged, len(self.done()), 1 in self.done()), (["tea"], 1, False))
        self.assertIn("timeout of 2000 ms", logs.output[0])


class Subscribers(Bus):
    def test_each_subscriber_gets_each_event_with_its_own_id_and_topic(self):
        seen = {"billing": [], "shipping": []}
        self.tasks.subscriber("order.*", name="billing")(seen["billing"].append)
        self.tasks.subscriber(["order.placed", "*.placed"], name="shipping")(seen["shipping"].append)
        self.assertEqual(self.tasks.drain(), 0)
        placed = self.send("order.placed", {"args": 1, "timeout_ms": "no"}, msg="m", map={"a": 1})
        paid = self.send("order.paid", b"\xff")
        with self.db:
            plain = msg.enqueue(self.db, "shipping", 3)
        self.assertEqual(self.tasks.drain(), 4)
        found = {name: [(each.id, each.topic) for each in events] for name, events in seen.items()}
        self.assertEqual(found["billing"], [(placed, "order.placed"), (paid, "order.paid")])
        self.assertEqual(found["shipping"], [(placed, "order.placed"), (plain, "shipping")])
        first = seen["billing"][0]
        self.assertEqual((first.json()["args"], first.msg, first.map), (1, "m", {"a": 1}))
        until(lambda: column(self.db, "SELECT count(*) FROM msg_runs") == [4])

    def test_a_subscriber_has_retries_steps_and_complete(self):
        @self.tasks.subscriber("order.*", name="billing")
        def bill(event):
            job = self.tasks.current_job
            job.step("charge", charged.append, event.id)
            if job.attempts == 1:
                raise ConnectionError("try again")
            with closing(self.tasks.connect()) as db, db:
                db.execute("INSERT INTO done VALUES (?)", [event.value])
                job.complete(db)

        charged = []
        with self.db:
            self.db.execute("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('billing', 1)")
        with self.assertLogs("sqlite_msg"), self.tasks.worker(threads=2):
            event = self.send("order.placed", "tea")
            until(self.done)
        self.assertEqual((charged, self.done()), ([event], ["tea"]))

    def test_a_start_keeps_what_others_have_stored(self):
        with self.db:
            self.db.execute("INSERT INTO msg_subscriptions VALUES ('billing', 'old', NULL), ('billing', 'new', 60000)")
            msg.schedule(self.db, "billing", "0 0 1 1 *", "other", 1)
        self.tasks.subscriber("new", name="billing")(lambda _: None)
        with self.assertLogs("sqlite_msg") as logs:
            self.tasks.drain()
        self.assertEqual(["'old'" in line for line in logs.output], [True])
        stored = self.db.execute("SELECT topic, ttl_ms FROM msg_subscriptions ORDER BY 1").fetchall()
        self.assertEqual(stored, [("new", 60000), ("old", None)])
        self.assertEqual(column(self.db, "SELECT name FROM msg_schedules"), ["billing"])

    def test_a_worker_claims_only_its_own_topics(self):
        ran = []
        names = [f"service.with.a.long.name.{i}" for i in range(60)]
        with self.db:
            for topic in "tasks.mail", "a.b", "aXb", names[0], names[-1], names[-1] + "x":
                msg.enqueue(self.db, topic, {})
        self.tasks.subscriber("e", name="a.b")(lambda event: ran.append(event.topic))
        self.tasks.responder("price")(lambda _: None)
        self.assertEqual((self.tasks.drain(), ran), (1, ["a.b"]))
        for name in names:
            self.tasks.responder(name)(lambda request: ran.append(request.topic))
        self.tasks.task(name="mail")(lambda: ran.append("mail"))
        with self.tasks.worker(only=["mail", names[0]]):
            until(lambda: len(ran) == 3)
        self.assertEqual((self.tasks.drain(), sorted(ran)), (1, ["a.b", "mail", names[0], names[-1]]))
        until(lambda: sorted(column(self.db, "SELECT topic FROM msg_jobs")) == ["aXb", names[-1] + "x"])

    @costly
    @stores_differ
    def test_the_worker_command_serves_each_kind(self):
        (self.folder / "shop.py").write_text(
            "import sqlite_msg\n"
            f"tasks = sqlite_msg.Tasks('shop.db', {self.target!r}, queue={self.queue!r})\n"
            "@tasks.responder('price')\n"
            "async def price(request): return 120\n"
            "@tasks.subscriber('order.*', name='billing')\n"
            "@tasks.handler('invoices')\n"
            "def bill(event):\n"
            "    with tasks.connect() as db: db.execute('INSERT INTO done VALUES (?)', [event.topic])\n"
        )
        command = [sys.executable, "-m", "sqlite_msg", "worker", "shop:tasks", "--threads=2", "--concurrency=2"]
        with subprocess.Popen(command, cwd=self.folder, stderr=subprocess.PIPE, text=True) as worker:
            try:
                self.assertEqual(msg.call(self.db, "price", None, LONG).value, 120)
                time.sleep(1.1 * (self.target != "local"))  # Another process takes a second to notice a subscription.
                self.send("order.placed", 1)
                self.assertEqual(until(self.done), ["order.placed"])
                with self.db:
                    msg.enqueue(self.db, "invoices", 1)
                until(lambda: self.done() == ["invoices", "order.placed"])
            finally:
                worker.send_signal(signal.SIGTERM)
            self.assertIn("these tasks: price, invoices, billing", worker.communicate()[1])


class OnlyLocal(Bus):
    @contextmanager
    def locked(self):
        self.db.execute("BEGIN IMMEDIATE")
        with self.db:
            yield

    def test_a_call_behind_a_writer_ends_in_time_and_is_never_sent(self):
        ran = []
        self.tasks.responder("t")(lambda request: ran.append(request.value))
        with self.tasks.worker():
            with self.locked():
                self.assertRaisesRegex(sqlite3.ProgrammingError, "commit first", msg.call, self.db, "t", 1, "1h")
                self.assertRaisesRegex(TimeoutError, "not sent.*locked", run, msg.call_async(self.db, "t", 2, 200))
            msg.call(self.db, "t", 3, LONG)
        self.assertEqual(ran, [3])

    def test_a_call_outlasts_the_busy_timeout(self):
        async def main():
            with self.locked(), self.assertLogs("sqlite_msg") as logs:
                calling = asyncio.ensure_future(msg.call_async(impatient, "t", 1, LONG))
                while not logs.output:
                    await asyncio.sleep(0.01)
            with self.tasks.worker():
                return (await calling).value

        self.tasks.responder("t")(lambda request: request.value)
        impatient = self.enterContext(closing(self.new_tasks(busy_timeout_ms=10).connect()))
        self.assertEqual(run(main()), 1)

    def test_mistakes_in_a_definition_are_refused(self):
        def handler(_message):
            return "direct"

        self.assertEqual(self.tasks.responder("t")(handler)(None), "direct")
        for error, text, define in (
            (ValueError, "exists", lambda: self.tasks.subscriber("e", name="t")(handler)),
            (ValueError, "cannot be the topic", lambda: self.tasks.responder("price.*")(handler)),
            (ValueError, "cannot be the topic", lambda: self.tasks.subscriber("e", name="tasks.bill")(handler)),
            (TypeError, "needs its topic", lambda: self.tasks.responder(handler)),
            (TypeError, r"tasks.handler\(", lambda: self.tasks.handler(handler)),
            (ValueError, "exists", lambda: self.tasks.handler("t")(handler)),
            (ValueError, "topic of a handler's jobs", lambda: self.tasks.handler("invoices.*")(handler)),
            (TypeError, "one argument", lambda: self.tasks.responder("u")(lambda: None)),
            (TypeError, "needs a topic", lambda: self.tasks.subscriber([], name="s")),
            (ValueError, "timeout_ms", lambda: msg.call(self.db, "t", 1, None)),
        ):
            self.assertRaisesRegex(error, text, define)
        self.tasks.subscriber("/(/", name="broken")(handler)
        self.assertRaisesRegex(sqlite3.OperationalError, "INVALID.*'broken'", self.tasks.drain)


class CallsOnMongoDB(Calls):
    target = MONGODB

    def test_a_call_in_an_outage_ends_and_later_ones_work(self):
        proxy = Proxy(self)
        db = self.enterContext(closing(sqlite3.connect(":memory:")))
        msg.load(db, proxy.target, queue=self.queue, write_timeout_ms=2000)
        self.tasks.responder("t")(lambda request: request.value)
        with self.tasks.worker():
            self.assertEqual(msg.call(db, "t", 1, LONG).value, 1)
            proxy.down.set()
            with self.assertRaisesRegex((TimeoutError, sqlite3.OperationalError), "no answer|UNAVAILABLE"):
                run(msg.call_async(db, "t", 2, 300))
            proxy.down.clear()
            until(lambda: self.pings(db))
            self.assertEqual(msg.call(db, "t", 3, LONG).value, 3)

    def pings(self, db):
        try:
            return column(db, "SELECT msg_ping()")
        except sqlite3.OperationalError:
            return False


class SubscribersOnMongoDB(Subscribers):
    target = MONGODB


class HandlersOnMongoDB(Handlers):
    target = MONGODB
