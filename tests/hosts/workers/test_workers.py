"""msg_work, msg_serve, retries and msg_answers."""

import json
import sqlite3
import threading
import time
from contextlib import ExitStack
from unittest import mock

import support
from support import HOUR_MS, Background, clock, until

RECORD = "INSERT INTO done VALUES (:value)"
ENDLESS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n) SELECT count(*) FROM n"


def work(db, topic, sql, function="msg_work", **options):
    return db.one(f"SELECT {function}(?, ?, ?)", topic, sql, json.dumps({"idle_ms": 0, **options}))


def jobs(db, topic):
    sql = "SELECT value, state, attempts, reason FROM msg_jobs WHERE topic = ? ORDER BY value"
    return db.rows(sql, topic)


def fill(db, topic, values):
    sql = "INSERT INTO msg_jobs(topic, value) SELECT ?, value FROM json_each(?)"
    db.rows(sql, topic, json.dumps(list(values)))


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db("me")
        self.me.rows("CREATE TABLE done(value CHECK (value IS NOT 'bad'))")
        self.me.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')")

    def take_done(self):
        return sorted(self.me.column("DELETE FROM done RETURNING value"))


class Handlers(Case):
    def test_parameters_are_bound_and_max_is_kept(self):
        db = self.me
        values = ["'); DROP TABLE done; --", "", b"", b"\0\xff", 2**62, 0.1, None]
        ids = [db.enqueue("t", value, msg="m", map={"a": 1}) for value in [*values, "left"]]
        db.rows("CREATE TABLE got(a, b, c, d, e, f, g)")
        sql = """-- a comment; and more
            insert into got VALUES (:id, :topic, :value, :sender, :attempts, :msg, :map ->> 'a');;
            /* ; */ SELECT ';'; -- the end"""
        self.assertEqual(work(db, "t", sql, max=7, batch=4), 7)
        expected = [(ids[i], "t", value, "me", 1, "m", 1) for i, value in enumerate(values)]
        self.assertEqual(db.rows("SELECT * FROM got"), expected)
        self.assertEqual(jobs(db, "t"), [("left", "ready", 0, None)])

    def test_a_handler_is_not_compiled_again_for_each_job(self):
        db, updates = self.me, []
        db.rows("CREATE TABLE stock(item, sold)")
        db.rows("INSERT INTO stock VALUES ('tea', 0)")
        fill(db, "t", ["tea"] * 20)
        # SQLite asks the authorizer whenever it compiles.
        db.con.set_authorizer(lambda *what: updates.append(what[:3]) or sqlite3.SQLITE_OK)
        oldest = "SELECT rowid FROM stock WHERE item = :value ORDER BY rowid"
        self.assertEqual(work(db, "t", f"UPDATE stock SET sold = sold + 1 WHERE rowid = ({oldest})"), 20)
        self.assertEqual(db.one("SELECT sold FROM stock"), 20)
        self.assertEqual(updates.count((sqlite3.SQLITE_UPDATE, "stock", "sold")), 1)

    def test_a_failure_undoes_that_job_alone(self):
        db = self.me
        db.con.executescript("""PRAGMA foreign_keys = ON;
            CREATE TABLE parent(id PRIMARY KEY);
            CREATE TABLE child(id REFERENCES parent DEFERRABLE INITIALLY DEFERRED)""")
        taken = db.enqueue("other")
        for topic, failing, reason in (
            ("abort", "INSERT INTO done SELECT 'bad'", "CHECK constraint failed"),
            ("rollback", "INSERT OR ROLLBACK INTO done SELECT 'bad'", "CHECK constraint failed"),
            ("deferred", "INSERT INTO child SELECT 1", "FOREIGN KEY"),
            ("commit", f"SELECT msg_enqueue('other', 1, json_object('id', '{taken}'))", "EXISTS"),
            ("bytes", "SELECT json_extract('1', CAST(x'ff' AS TEXT))", "'?'"),
            ("nested", "SELECT msg_work('other', 'SELECT 1')", "MISUSE"),
            ("close", "SELECT msg_close()", "MISUSE"),
            ("delete", "DELETE FROM msg_jobs WHERE id = :id AND :value = 2; SELECT 1", "its own job"),
        ):
            with self.subTest(topic):
                fill(db, topic, [1, 2, 3])
                sql = f"{RECORD}; SELECT msg_enqueue(:topic || '.next', :value); {failing}"
                self.assertEqual(work(db, topic, sql + " WHERE :value = 2", batch=3), 2)
                self.assertEqual(self.take_done(), [1, 3])
                self.assertEqual([job[0] for job in jobs(db, topic + ".next")], [1, 3])
                [failed] = jobs(db, topic)
                self.assertEqual(failed[:3], (2, "delayed", 1))
                self.assertIn(reason, failed[3])

    def test_a_row_that_an_fts5_index_lacks_fails_its_job_alone(self):
        db = self.me
        db.con.executescript("""CREATE TABLE note(id INTEGER PRIMARY KEY, body);
            INSERT INTO note VALUES (2, 'This row is older than the index.');
            CREATE VIRTUAL TABLE words USING fts5(body, content=note, content_rowid=id)""")
        for function in ("msg_work", "msg_serve"):
            fill(db, function, [1, 2, 3])
            sql = f"{RECORD}; DELETE FROM words WHERE rowid = :value; SELECT 1"
            self.assertEqual(work(db, function, sql, function, batch=3), 2)
            self.assertEqual(self.take_done(), [1, 3])
            self.assertEqual(jobs(db, function), [(2, "delayed", 1, "database disk image is malformed")])

    def test_a_job_that_fills_the_file_does_not_block_a_restarted_worker(self):
        db = self.me
        db.rows("INSERT INTO msg_jobs(topic, value, deliver_at) VALUES ('t', 1, 1), ('t', 9e6, 2), ('t', 3, 3)")
        db.rows("PRAGMA max_page_count = 500")
        for done in ([1], [3]):
            with self.assertRaisesRegex(sqlite3.OperationalError, "full"):
                work(db, "t", "INSERT INTO done VALUES (zeroblob(:value))", batch=3)
            self.assertEqual([len(blob) for blob in self.take_done()], done)
        self.assertEqual(jobs(db, "t"), [(9e6, "ready", 0, None)])

    def test_a_delay_of_0_ms_puts_a_job_behind_others_but_not_in_its_group(self):
        db = self.me
        db.rows("UPDATE msg_policies SET backoff_ms = 0")
        for settle in ("msg_snooze(:id, 0)", "msg_release(:id, NULL, 0)", "msg_retry(:id, 'not yet')"):
            for value, group in ((1, "g"), (2, "g"), (3, None)):
                db.enqueue("t", value, group=group, deliver_at=value)
            sql = f"{RECORD}; SELECT {settle} WHERE (SELECT count(*) FROM done) = 1"
            self.assertEqual(work(db, "t", sql), 3)
            self.assertEqual(db.column("SELECT value FROM done ORDER BY rowid"), [1, 3, 1, 2], settle)
            self.take_done()

    def test_a_handler_may_settle_its_job(self):
        fill(self.me, "t", [1, 2, 3, 4])
        sql = f"""{RECORD}; SELECT CASE :value WHEN 1 THEN msg_reject(:id, 'no')
            WHEN 2 THEN msg_snooze(:id, '1h') WHEN 3 THEN msg_ack(:id) END"""
        self.assertEqual(work(self.me, "t", sql, batch=4), 2)
        self.assertEqual(self.take_done(), [1, 2, 3, 4])
        self.assertEqual(jobs(self.me, "t"), [(1, "dead", 1, "no"), (2, "delayed", 0, None)])

    def test_bad_input_claims_nothing(self):
        db = self.me
        db.enqueue("t", 1)
        for sql, options, text in (
            (" ; -- nothing", {}, "is empty"),
            ("SELECT 1; SELECT * FROM nowhere", {}, "statement 2 of the handler does not compile"),
            ("SELECT 1; COMMIT", {}, "is 'COMMIT'"),
            ("PRAGMA query_only = 1", {}, "use SELECT"),
            ("SELECT :vaule", {}, "':vaule'"),
            ("SELECT ?", {}, "'?'"),
            ("SELECT 1", {"bacth": 1}, "unknown option 'bacth'"),
            ("SELECT 1", {"batch": 1001}, "1 to 1000"),
            ("SELECT 1", {"lease_ms": "soon"}, "lease_ms"),
            ("SELECT 1, 2", {"function": "msg_serve"}, "2 columns"),
            (RECORD, {"function": "msg_serve"}, "0 columns"),
        ):
            with self.subTest(sql), self.assertRaises(sqlite3.Error) as caught:
                work(db, "t", sql, **options)
            self.assertIn(text, str(caught.exception))
        for function in ("msg_work", "msg_serve"):
            call = f"SELECT {function}('t', 'SELECT 1', '{{\"max\":1}}')"
            db.rows(f"CREATE VIEW v_{function} AS {call}")
            self.assertFails("unsafe use", db.rows, f"SELECT * FROM v_{function}")
            self.assertFails("reads no table", db.rows, call + " FROM msg_jobs")
            db.rows("BEGIN")
            self.assertFails("COMMIT first", db.rows, call)
            db.rows("COMMIT")
        self.assertFails("needs one owner", lambda: db.send("t", max_attempts=1))
        self.assertFails("max_attempts", lambda: db.enqueue("t", max_attempts=0))
        self.assertFails("delay_ms", db.rows, "SELECT msg_snooze(?, NULL)", "a" * 24)
        self.assertFails("no message id", db.rows, "SELECT msg_answers('x')")
        self.assertEqual(jobs(db, "t"), [(1, "ready", 0, None)])

    @support.stores_differ
    def test_a_statement_may_outlast_the_lease(self):
        observer, lease_ms = self.db(), 9000
        lease_end = "SELECT min(until) FROM msg_locks"

        def outlast():
            self.assertEqual(observer.column("SELECT value FROM msg_jobs WHERE state = 'claimed' ORDER BY 1"), [1, 2])
            if support.MONGODB:
                paused.close()
                until(lambda: jobs(observer, "t")[1] == (2, "ready", 0, None))
                # The renewal comes after a third of the lease. With this step it extends the lease by half.
                first_end = observer.one(lease_end)
                clock.advance(lease_ms // 6)
                until(lambda: observer.one(lease_end) > first_end)
                clock.advance(max(0, first_end - clock.now_ms()) + 1)
            else:
                clock.advance(lease_ms + 1)

        self.me.con.create_function("outlast", 0, outlast)
        fill(self.me, "t", [0, 1, 2])
        # The write lock protects the waiting job too. On MongoDB, that job has been released and is free to take.
        rival = "SELECT id FROM msg_claim('t')" + (" WHERE id = :id" if support.MONGODB else " WHERE :value = 1")
        sql = f"SELECT outlast() WHERE :value = 1; {rival}; INSERT INTO done VALUES (:value || '/' || :attempts)"
        with ExitStack() as paused:
            paused.enter_context(clock.paused())  # All jobs seem quick, so the second claim has the last two.
            self.assertEqual(work(self.me, "t", sql, max=3, lease_ms=lease_ms), 3)
        self.assertEqual((self.take_done(), jobs(self.me, "t")), (["0/1", "1/1", "2/1"], []))

    def test_an_interrupt_gives_the_open_batch_back(self):
        db, entered = self.me, threading.Event()
        db.con.create_function("enter", 0, entered.set)
        fill(db, "t", [1, 2, 3, 4])
        sql = f"{RECORD}; SELECT enter(), ({ENDLESS}) WHERE :value = 3"
        with clock.paused():  # All jobs seem quick, so the second claim has the last three.
            running = Background(lambda: work(db, "t", sql))
            until(entered.is_set)
        db.interrupt()
        self.assertFails("interrupted; messages done: 1", running.result)
        self.assertFalse(db.con.in_transaction)
        self.assertEqual(jobs(self.db(), "t"), [(value, "ready", 0, None) for value in (2, 3, 4)])
        self.assertEqual(self.take_done(), [1])

    @support.local_only("the loop is the same, and on MongoDB each claim frees the file anyway")
    def test_a_worker_with_a_backlog_lets_others_write(self):
        db, entered = self.me, threading.Event()
        db.rows("PRAGMA journal_mode = wal")
        db.con.create_function("step", 0, lambda: entered.set() or time.sleep(0.2))
        fill(db, "t", range(1000))
        running = Background(work, db, "t", "SELECT step()")
        until(entered.is_set)
        self.plain(timeout=support.PATIENCE_S).execute("INSERT INTO done VALUES (1)")
        db.interrupt()
        self.assertFails("interrupted", running.result)
        self.assertEqual(self.take_done(), [1])

    @support.stores_differ
    def test_a_locked_file_costs_no_attempt(self):
        path = f"{self.path}.rollback"
        db, locker = self.db(path=path, timeout=0), support.connect(path, load=False)
        self.addCleanup(locker.close)
        db.rows("CREATE TABLE stock AS SELECT 7 AS kg")
        request, runs = db.enqueue("t", max_attempts=1), []

        def step():  # Only on MongoDB does a handler of SELECTs run without a lock on the file.
            runs.append(1)
            if support.MONGODB and len(runs) < 3:
                locker.execute("COMMIT" if locker.in_transaction else "BEGIN EXCLUSIVE")

        db.con.create_function("step", 0, step)
        self.assertEqual(work(db, "t", "SELECT step(); SELECT kg FROM stock", "msg_serve"), 1)
        self.assertEqual(db.one("SELECT msg_answers(?, 15000)", request), 7)

    @support.local_only("on MongoDB a worker starts without writing to the file")
    def test_a_worker_waits_for_a_file_that_is_locked_at_its_start(self):
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.enqueue("t", 1)
        self.enterContext(mock.patch.dict("os.environ", MSG_OPTIONS='{"busy_timeout_ms": 1}'))
        db = self.db(timeout=0)  # Its node opens inside the call.
        self.me.rows("BEGIN IMMEDIATE")
        running = db.running("""SELECT msg_work('t', 'SELECT 1', '{"max":1}')""")
        time.sleep(0.1)  # Its busy timeout passes.
        self.me.rows("COMMIT")
        self.assertEqual(running.result(), [(1,)])


class Retries(Case):
    def test_the_backoff_doubles_with_jitter_up_to_its_cap(self):
        db = self.me
        db.rows("UPDATE msg_policies SET backoff_max_ms = '5h', max_attempts = 5")
        fill(db, "t", range(4))
        retry = "SELECT msg_retry(json_group_array(id), ?) FROM msg_claim('t', 4)"
        for attempt, hours in enumerate((1, 2, 4, 5), 1):
            before = time.time() * 1000
            self.assertEqual(db.one(retry, f"$e{attempt}"), 4)
            times = db.column("SELECT deliver_at FROM msg_jobs")
            self.assertGreater(min(times), before + hours * HOUR_MS / 2 - 1000)
            self.assertLess(max(times), time.time() * 1000 + hours * HOUR_MS + 1000)
            self.assertGreater(max(times) - min(times), 2000)
            self.assertEqual(jobs(db, "t")[0], (0, "delayed", attempt, f"$e{attempt}"))
            db.rows("UPDATE msg_jobs SET deliver_at = 0")
        self.assertEqual(db.one(retry, "last"), 4)
        self.assertEqual(jobs(db, "t"), [(i, "dead", 5, "last") for i in range(4)])
        self.assertEqual(db.one("SELECT sum(msg_retry(id, 'late')) FROM msg_jobs"), 0)

    def test_a_job_that_is_retried_past_its_lifetime_leaves_a_dead_letter(self):
        db = self.me
        db.enqueue("t", "bad", ttl_ms=HOUR_MS // 4)
        self.assertEqual(work(db, "t", RECORD), 0)
        self.assertEqual(db.rows("SELECT state, attempts FROM msg_jobs"), [("dead", 1)])
        clock.advance(2 * HOUR_MS)
        self.assertIsNone(db.claim("t"))
        self.assertEqual(db.one("SELECT msg_redrive('t')"), 1)

    def test_the_limit_is_the_sends_then_the_policys_then_the_workers(self):
        db = self.me
        db.rows("SELECT msg_config('max_attempts', 2)")
        db.rows("""INSERT INTO msg_policies(topic, max_attempts, backoff_ms)
            VALUES ('t.low', 1, 0), ('t.high', 3, 0), ('t.none', NULL, 0)""")
        db.rows("""INSERT INTO msg_jobs(topic, value, max_attempts) VALUES ('t.low', 1, NULL),
            ('t.high', 3, NULL), ('t.none', 2, NULL), ('t.low', 4, 4), ('t.high', 1, 1)""")

        def settle(expression, *topics):
            for topic in topics:
                db.rows(f"SELECT {expression} FROM msg_claim(?, 9)", topic)

        for name, fail in {
            "handler": lambda: work(db, "t.*", "INSERT INTO done VALUES ('bad')", batch=9),
            "release": lambda: settle("msg_release(id)", "t.low", "t.high", "t.none"),
            "lease": lambda: settle("msg_extend(id, 1)", "t.*"),
        }.items():
            with self.subTest(name):
                until(lambda f=fail: f() or db.one("SELECT min(state = 'dead') FROM msg_jobs"), 120)
                wrong = "SELECT topic, value, attempts FROM msg_jobs WHERE attempts <> value"
                self.assertEqual(db.rows(wrong), [])
                self.assertEqual(db.one("SELECT msg_redrive('t.*')"), 5)
        for _ in range(3):
            settle("msg_snooze(id, 0, token)", "t.*")
        self.assertEqual(db.rows("SELECT DISTINCT state, attempts FROM msg_jobs"), [("ready", 0)])
        self.assertEqual(db.one("SELECT sum(max_attempts) FROM msg_jobs"), 5)


class Requests(Case):
    def test_a_waiting_responder_answers_every_kind(self):
        server = self.worker("server")
        server.rows("SELECT msg_listen('q')")
        sql = f"{RECORD}; SELECT json_array(:value) WHERE :value > 0"
        server.start("SELECT msg_serve('q', ?, '{\"max\":8}')", sql)
        unanswered = self.me.send("q", "bad")
        for options in ({}, {"exclusive": True}, {"recipient": "server"}) * 2:
            ask = "SELECT json_array(msg_request('q', 7, 15000, ?))"
            self.assertEqual(support.woken(self.me.one, ask, json.dumps(options)), "[[7]]")
        self.me.rows("CREATE VIRTUAL TABLE temp.answers USING msg_answers")
        collect = "SELECT value FROM answers(?, ?)"
        self.assertEqual(self.me.column(collect, self.me.send("q", 0), 15000), [None])
        self.assertEqual(server.result(), [[7]])
        self.assertEqual(self.me.column(collect, unanswered, 10), [])

    @support.stores_differ
    def test_answers_wait_for_a_later_process_and_come_once(self):
        count = 50 if support.MONGODB else 2000
        fill(self.me, "q", range(count))
        self.me.rows("CREATE TABLE asked AS SELECT id, value FROM msg_jobs")
        self.assertEqual(work(self.me, "q", "SELECT :value * 2", "msg_serve", batch=40), count)
        self.me.close()
        later = self.worker("me")
        sql = "SELECT total(a.value = 2 * q.value) FROM asked AS q, msg_answers(q.id, 0) AS a"
        for expected in (count, 0):
            later.start(sql)
            self.assertEqual(later.result(180), [[expected]])

    def test_with_a_rollback_journal_only_a_temp_table_waits_for_answers(self):
        me, other = (self.db(node, path=f"{self.path}.rollback") for node in "ab")
        self.assertEqual(me.one("PRAGMA journal_mode"), "delete")
        request = me.send("q", ttl_ms=HOUR_MS)
        collect = "SELECT value FROM msg_answers(?, 15000, ?)"
        self.assertFails("temp.answers", me.rows, collect, request, 1)
        other.rows("SELECT msg_reply(?, 1)", request)
        self.assertFails("temp.answers", me.rows, collect, request, 2)
        me.rows("CREATE VIRTUAL TABLE temp.answers USING msg_answers")
        waiting = me.running(f"SELECT value FROM answers('{request}', 15000, 2)")
        other.rows("SELECT msg_reply(?, 2)", request)
        self.assertEqual(waiting.result(support.WAKE_S), [(1,), (2,)])

    def test_max_waits_for_that_many_answers(self):
        self.me.rows("PRAGMA journal_mode = WAL")
        request, other = self.me.send("q", ttl_ms=HOUR_MS), self.db("other")
        reply = "SELECT msg_reply(?, ?)"
        other.rows(reply, request, 1)
        waiting = self.me.running(f"SELECT value FROM msg_answers('{request}', 15000, 2)")
        other.rows(reply, request, 2)
        self.assertEqual(waiting.result(support.WAKE_S), [(1,), (2,)])
        other.rows(reply, request, 3)
        self.assertEqual(work(self.me, "q", "SELECT 0", "msg_serve", idle_ms=20), 0)
        self.assertEqual(self.me.one("SELECT msg_answers(?)", request), 3)
        self.assertIsNone(self.me.one("SELECT msg_answers(?, 0)", request))


if __name__ == "__main__":
    support.main()
