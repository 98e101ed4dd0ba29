"""Everyday operations take the round trips that docs/operations/speed.md lists, and few under the write lock."""

import collections
import contextlib
import json
import sqlite3
import threading
import time

from between import is_sweep
from harness import HOUR_MS, Between, Case, OwnServer, clock, main, support, until

TIMES = 30
# The cursor thread's commands pass the proxy too. One more command for each operation would exceed this allowance.
BACKGROUND = TIMES // 2
CLAIMS = 2 * TIMES + 4 * 2  # The first four claims also query up to two collections.
COMPLETE = "INSERT INTO msg_acks(id, token, action) VALUES (?, ?, 'complete')"
INSERT = "INSERT INTO done VALUES (:value)"


class Link(Between):
    """Also lists the commands that were sent under the write lock of `file`, and counts our `hello`."""

    def __init__(self, host):
        super().__init__(host)
        self.file, self.locked, self.hellos = None, [], 0
        self.probing = threading.Lock()  # The lock guards the connection `file`.

    def observe(self, source, piece):
        self.hellos += b"\x10hello\0" in piece and b"lsid" in piece  # The driver's monitors have no session.

    def note(self, command):
        super().note(command)
        with self.probing:
            try:
                if self.file:
                    self.file.executescript("BEGIN IMMEDIATE; ROLLBACK")
            except sqlite3.OperationalError:
                self.locked.append(command)

    def watch(self, file):
        with self.probing:
            self.file = file


class Counting(Case):
    layout = "standard"

    def setUp(self):
        super().setUp()
        self.file = self.plain()
        self.file.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value NOT NULL)")
        self.other = self.db("other", {"layout": self.layout}, path=self.path + ".elsewhere")
        self.other.enqueue("first")  # This creates the indexes.
        self.proxy = self.link(Link)

    def node(self, name=None, **settings):
        return self.db(name, {"layout": self.layout, **settings})

    def start(self, name=None, **settings):
        """Opens a node that has done each thing once, and stops the periodic work."""
        me = self.node(name, **settings)
        me.rows("INSERT INTO done VALUES (msg_enqueue('t', 0))")
        self.work(me, "UPDATE done SET value = 0", max=1)
        me.rows("DELETE FROM done")
        until(lambda: any(command.name == "getMore" for command in self.proxy.commands))
        self.enterContext(clock.paused())
        return me

    def unannounced(self, **settings):
        db = support.connect(self.path)
        self.addCleanup(db.close)
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO done VALUES (1)")
        options = json.dumps({"layout": self.layout, **settings})
        db.execute("SELECT msg_open(?, ?, 0)", (support.target_of(self.path), options)).fetchall()
        return db

    def enqueue(self, values):
        insert = "INSERT INTO msg_jobs(topic, value) SELECT 't', value FROM json_each(?)"
        self.other.rows(insert, json.dumps(list(values)))

    def claim(self, db, topic="t"):
        """Claims a job as a worker does, whose process then knows the claim."""
        return db.rows("SELECT id, token FROM msg_claim(?, 1, '1h') WHERE renew = 1", topic)[0]

    def work(self, db, sql, **options):
        return db.one("SELECT msg_work('t', ?, ?)", sql, json.dumps({"idle_ms": 0, "lease_ms": HOUR_MS, **options}))

    def done(self):
        return [value for value, in self.file.execute("SELECT value FROM done ORDER BY 1")]

    def jobs(self):
        return self.other.rows("SELECT state, count(*) FROM msg_jobs WHERE topic = 't' GROUP BY 1")

    def participants(self):
        return set(self.other.column("SELECT node FROM msg_participants"))

    @contextlib.contextmanager
    def counted(self, commands, locked):
        """Asserts upper bounds, without the sweeps, which have a test of their own."""
        self.proxy.commands.clear()
        self.proxy.locked.clear()
        self.proxy.watch(self.plain(timeout=0))
        try:
            yield
        finally:
            self.proxy.watch(None)
        for most, sent in (commands, self.proxy.commands), (locked, self.proxy.locked):
            names = [command[:2] for command in sent if command.name != "getMore" and not is_sweep(command)]
            if most is not None:
                self.assertLessEqual(len(names), most + BACKGROUND, collections.Counter(names))


class Jobs(Counting):
    def test_a_claim(self):
        me = self.start()
        self.enqueue(range(TIMES))
        with self.counted(CLAIMS, 0):
            self.assertEqual([me.claim("t", HOUR_MS)["value"] for _ in range(TIMES)], list(range(TIMES)))

    def test_a_job_of_msg_work(self):
        me = self.start()
        self.enqueue(range(TIMES))
        with self.counted(CLAIMS + TIMES, 0):
            self.assertEqual(self.work(me, "SELECT 1", max=TIMES, batch=1), TIMES)
        self.assertEqual(self.jobs(), [])

    def test_a_job_of_msg_work_does_not_pay_for_the_history_of_another_topic(self):
        self.other.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('kept', '1d')")
        self.test_a_job_of_msg_work()

    def test_a_task(self):
        """These are the statements of a package's worker, for a topic that keeps history."""
        self.other.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        me = self.start()
        self.enqueue(range(TIMES))
        with self.counted(CLAIMS + 4 * TIMES, 0):
            for _ in range(TIMES):
                job = self.claim(me)
                me.rows("BEGIN")
                me.rows("SELECT msg_ack_results(?, ?, 'result')", *job)
                me.rows("COMMIT")
        self.assertEqual(me.one("SELECT count(*) FROM msg_runs WHERE result = 'result'"), TIMES)

    def test_a_job_of_msg_work_that_writes(self):
        me = self.start()
        self.enqueue(range(TIMES))
        with self.counted(CLAIMS + 4 * TIMES, TIMES):
            self.assertEqual(self.work(me, INSERT, max=TIMES, batch=1), TIMES)
        self.assertEqual((self.done(), self.jobs()), (list(range(TIMES)), []))

    def test_a_batch_of_failing_jobs(self):
        me = self.start()
        self.other.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('t', '1h')")
        self.enqueue([1] + [None] * 99)
        with self.counted(None, 1):
            self.assertEqual(self.work(me, INSERT, batch=100, max=100), 1)
        self.assertEqual((self.done(), self.jobs()), ([1], [("delayed", 99)]))

    def test_a_batch_of_failing_calls(self):
        me = self.start()
        calls = [self.other.enqueue("t", None, call_timeout_ms=HOUR_MS) for _ in range(TIMES)]
        with self.counted(None, 1):
            me.rows("SELECT msg_serve('t', ?, json_object('batch', ?2, 'max', ?2))", INSERT + " RETURNING 1", TIMES)
        answers = self.other.rows("SELECT in_answer_to, call_error FROM msg_await('t', '1m', ?)", TIMES)
        self.assertCountEqual([call for call, error in answers if error], calls)

    def test_a_completion_on_a_new_connection(self):
        me = self.start()
        self.enqueue(range(TIMES))
        before = self.participants(), self.admin.collections(self.database)
        with self.counted(CLAIMS + 5 * TIMES, 2 * TIMES):
            for _ in range(TIMES):
                job = self.claim(me)
                with contextlib.closing(self.unannounced()) as db:
                    db.execute(COMPLETE, job)
                    db.execute("COMMIT")
                    self.assertEqual(self.participants(), before[0])
                    self.assertCountEqual(self.admin.collections(self.database), before[1])
        self.assertEqual((self.done(), self.jobs()), ([1] * TIMES, []))

    def test_a_claim_that_has_moved_is_still_found(self):
        me = self.start()
        job = self.other.enqueue("t", id="0123456789abcdef01234567")
        me.claim("t", HOUR_MS)
        self.other.rows("DELETE FROM msg_messages WHERE id = ?", job)
        self.other.enqueue("elsewhere", id=job)
        token = self.other.claim("elsewhere", HOUR_MS)["token"]
        me.rows("BEGIN")
        self.assertEqual(me.one("SELECT msg_ack(?, ?)", job, token), 1)
        me.rows("INSERT INTO done VALUES (1)")
        me.rows("COMMIT")
        self.assertEqual(me.one("SELECT msg_flush(60000)"), 0)
        self.assertEqual(self.other.rows("SELECT state FROM msg_jobs WHERE id = ?", job), [])


class Dual(Jobs):
    layout, fresh_database = "dual", True


class Multi(Dual):
    layout = "multi"


class Joins(Counting):
    def test_a_join_by_id_reads_the_queue_sooner_if_the_server_is_far_away(self):
        me = self.node(use_change_stream=False)
        self.enqueue(range(500))
        me.rows("INSERT INTO done SELECT id FROM msg_jobs WHERE topic = 't'")
        self.proxy.delay_s = 0.04
        with self.counted(30, None):
            self.assertEqual(me.one("SELECT count(state) FROM done LEFT JOIN msg_jobs ON id = done.value"), 500)


class LostClaims(Counting):
    """COMMIT alone checks the claims of msg_work."""

    def lose(self, db, lost):
        """Adds the function run(id, value), which counts the runs and cancels the jobs with the values `lost`."""
        runs = collections.Counter()

        def run(id, value):
            runs[value] += 1
            if value in lost:
                self.other.rows("SELECT msg_cancel(?)", id)
            return value if value >= 0 else None

        db.con.create_function("run", 2, run)
        return runs

    def test_a_batch_commits_without_its_lost_jobs(self):
        me = self.start()
        self.other.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('t', '1h')")
        first = range(100, 185)  # Claims of 1, 4, 16 and 64 jobs come before the one of 100.
        self.enqueue([*first, *range(-2, 98)])
        lost = {-2, *range(40, 98)}
        runs = self.lose(me, lost)
        with self.counted(None, 4 + 4), clock.paused():  # All jobs seem quick.
            self.assertEqual(self.work(me, "INSERT INTO done VALUES (run(:id, :value))", max=185), 40 + len(first))
        self.assertEqual((self.done(), self.jobs()), ([*range(40), *first], [("delayed", 1)]))
        self.assertEqual(runs, {value: 2 if 0 <= value < 40 else 1 for value in (*first, *range(-2, 98))})

    def test_a_lost_job_commits_no_row_and_no_send(self):
        handlers = "INSERT INTO done VALUES (run(:id, :value))", "SELECT msg_enqueue('next', run(:id, :value))"
        for settings in {}, {"offline": True}, {"outbox": False}:
            for handler in (*handlers, "SELECT run(:id, :value)"):
                with self.subTest(handler, **settings), contextlib.closing(self.node(**settings)) as me:
                    self.enqueue([1])
                    runs = self.lose(me, {1})
                    self.assertEqual((self.work(me, handler, max=1), runs), (0, {1: 1}))
                    self.assertEqual(me.one("SELECT msg_flush()"), 0)
                    self.assertEqual((self.done(), self.other.claim("next")), ([], None))


class Connections(Counting):
    def test_a_web_request_beside_an_open_connection(self):
        me = self.start()
        with self.counted(6 * TIMES, TIMES):
            for _ in range(TIMES):
                with contextlib.closing(self.node()) as db:
                    db.con.executescript("BEGIN IMMEDIATE; INSERT INTO done VALUES (msg_enqueue('t', 0)); COMMIT")
            self.assertEqual(me.one("SELECT msg_flush()"), 0)
        self.assertEqual((self.jobs(), len(self.participants())), ([("ready", TIMES)], 2))

    def own_commands(self):
        # The cursor thread opens and closes its change stream meanwhile. These texts identify its commands.
        background = b"getMore", b"killCursors", b"$changeStream", b"singleBatch", b"monitor/", b"sq.until", b"sq.head"
        count = b"claimed_since"  # The count of msg_topics has some of those texts too.
        sent = [c for c in self.proxy.commands if count in c.body or not any(text in c.body for text in background)]
        return [each[:2] for each in sent if b"sets\0" not in each.body or each.collection != "msg_keys"]

    def test_short_connections_without_an_open_one(self):
        self.enterContext(clock.paused())
        # The first connection also reads the queue's identity for the pool.
        for sql, most in ("SELECT * FROM msg_topics", 7 + 1), ("SELECT msg_send('news', 'x')", 9):
            self.proxy.commands.clear()
            with self.subTest(sql), contextlib.closing(self.node()) as db:
                db.rows(sql)
            self.assertLessEqual(len(self.own_commands()), most, self.own_commands())

    def test_a_new_process_that_reads_the_topics(self):
        self.enterContext(clock.paused())
        for layout in "auto", "standard":
            with self.subTest(layout):
                self.proxy.commands.clear()
                self.proxy.hellos = 0
                shell = self.worker(None, {"layout": layout})
                self.assertEqual(shell.rows("SELECT * FROM msg_topics")[0][0], "first")
                shell.close()
                self.assertEqual(self.own_commands()[-1], ("delete", "msg_participants"))
                self.assertLessEqual(self.proxy.hellos + len(self.own_commands()), 9, self.own_commands())

    def test_one_hello_serves_the_pool(self):
        began = time.monotonic()
        for _ in range(10):
            self.node().close()
        # The clock is measured every 5 s, and three times if a reply has taken over 500 ms.
        elapsed_s = time.monotonic() - began
        self.assertIn(self.proxy.hellos, range(1, 2 + int(elapsed_s / 5) + 2 * (elapsed_s > 0.5)))

    def test_a_new_connection_inherits_policies_for_a_second(self):
        self.start()
        clock.skip(1000)
        self.node().enqueue("t")
        self.worker(path=self.path + ".elsewhere").rows("INSERT INTO msg_policies(topic, high_water) VALUES ('t', 1)")
        self.node().enqueue("t")
        clock.skip(1000)
        self.assertFails("FULL", self.node().enqueue, "t")

    @support.fresh_database
    def test_indexes_are_checked_again_once_the_process_has_forgotten_the_queue(self):
        for _ in range(2):
            clock.skip(support.LINGER_MS)
            self.admin.run(self.database, {"drop": "msg"})
            with contextlib.closing(self.node()) as db:
                db.enqueue("t")
            self.assertIn("sq_claim", json.dumps(self.admin.run(self.database, {"listIndexes": "msg"})))

    def test_a_new_connection_detects_the_first_set(self):
        self.start()
        elsewhere = self.worker(path=self.path + ".elsewhere")
        elsewhere.rows("INSERT INTO msg_jobs(topic, part_of, wait_for) VALUES ('m', 's', NULL), ('t', NULL, 's')")
        [member] = elsewhere.rows("SELECT id, token FROM msg_claim('m', 1, '1h')")
        elsewhere.kill()
        self.assertEqual(self.node().one("SELECT msg_ack(?, ?)", *member), 1)
        self.assertEqual(self.jobs(), [("ready", 1)])

    def test_a_distant_worker_sweeps_once_a_second(self):
        me = self.node()
        self.enqueue(range(12))
        me.claim("t", HOUR_MS)
        self.proxy.delay_s = 0.06
        self.proxy.commands.clear()
        began = time.monotonic()
        for _ in range(10):
            me.claim("t", HOUR_MS)
        self.assertLessEqual(sum(map(is_sweep, self.proxy.commands)), 2 + time.monotonic() - began)


class Announcements(Counting):
    def test_under_the_write_lock_only_a_named_node_or_the_first_one_announces(self):
        for options, announces in ("{}", True), ("{}", False), ('{"sender_id": "named"}', True):
            with self.subTest(options), contextlib.closing(support.connect(self.path)) as db:
                db.execute("BEGIN IMMEDIATE")
                [(node,)] = db.execute("SELECT msg_open(?, ?)", [support.target_of(self.path), options])
                self.assertEqual(node in self.participants(), announces)

    def test_an_unannounced_node_is_announced_by_another_call(self):
        me = self.start()
        self.enqueue([1])
        before = self.participants()
        db = self.unannounced()
        db.execute(COMPLETE, self.claim(me))
        db.execute("SELECT msg_listen('next')").fetchall()
        self.assertEqual(len(self.participants() - before), 1)

    def test_the_last_connection_of_a_named_worker_withdraws_it(self):
        me = self.start("worker")
        self.enqueue([1])
        db = self.unannounced(sender_id="worker")
        job = self.claim(me)
        self.proxy.commands.clear()
        db.execute(COMPLETE, job)
        db.execute("COMMIT")
        self.assertNotIn(b"$nin", b"".join(c.body for c in self.proxy.commands if c.collection == "msg_participants"))
        me.close()
        self.assertIn("worker", self.participants())
        db.close()
        self.assertEqual(self.participants(), {"other"})

    def test_a_node_of_another_layout_does_not_undo_finished_work(self):
        me = self.start()
        self.enqueue([1])
        job = self.claim(me)
        self.java("Java").announce("MultiCollectionMessaging")
        db = self.unannounced()
        db.execute(COMPLETE, job)
        db.execute("COMMIT")
        self.assertEqual((self.jobs(), len(self.participants())), ([], 3))


class Deliveries(Counting, OwnServer):
    def test_a_completion_does_not_wait_for_the_delivery_of_the_one_before(self):
        me = self.start()  # No timeout ends a wait, because the clock is paused.
        self.enqueue(range(5))
        jobs = [self.claim(me) for _ in range(5)]
        held = self.hold("update", "msg_keys")

        def complete(job):
            db = self.unannounced()
            db.execute(COMPLETE, job)
            db.execute("COMMIT")

        commits = []
        for job in jobs:
            commits.append(support.Background(complete, job))
            until(lambda: len(self.done()) == len(commits))
        held.release()
        for commit in commits:
            commit.result()
        self.assertEqual(self.jobs(), [])


if __name__ == "__main__":
    main()
