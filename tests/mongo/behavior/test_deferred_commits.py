"""A transaction that changes rows and otherwise only sends does not wait for MongoDB. Its process still sees it."""

import os
import subprocess
import sys
import threading
import time

from between import AWAY
from harness import HOUR_MS, Background, Between, Case, clock, main, support, until

ROW = "INSERT INTO app VALUES (1)"
SEND = "SELECT msg_enqueue('t', 1)"
DAY_MS = 24 * HOUR_MS
DENIED = {"ok": 0, "code": 13, "codeName": "Unauthorized", "errmsg": "not authorized"}


def commit(db, *statements):
    for sql in ("BEGIN IMMEDIATE", *statements, "COMMIT"):
        db.rows(sql)


class Gate(Between):
    """Holds the commit of each delivery while `is_open` is clear. Otherwise it delays it, so that a call that does not
    wait for a delivery comes first."""

    def __init__(self, host):
        super().__init__(host)
        self.is_open, self.is_reached = threading.Event(), threading.Event()
        self.is_open.set()

    def observe(self, source, piece):
        if b"commitTransaction\0" in piece:
            self.is_reached.set()
            self.is_open.wait()
            time.sleep(0.1)

    def close(self):
        self.is_open.clear()
        self.is_reached.clear()


class GateCase(Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.gate = self.link(Gate)
        os.environ["MSG_TARGET"] = support.target_of(self.path)
        self.addCleanup(self.gate.is_open.set)

    def node(self, path=None, **options):
        """A commit of this node that waits for a closed gate never returns."""
        db = self.db(None, {"write_timeout_ms": DAY_MS, **options}, path=path)
        self.addCleanup(self.gate.is_open.set)
        return db

    def stored(self):
        return len(self.find({"topic": "t"}))


class Committing(GateCase):
    def test_commits_return_before_their_delivery_and_share_it(self):
        db = self.node()
        self.gate.close()
        Background(lambda: [commit(db, ROW, f"SELECT msg_enqueue('t', {n})") for n in range(50)]).result()
        self.assertEqual(self.stored(), 0)
        self.gate.is_open.set()
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(self.stored(), 50)
        self.assertLessEqual(sum(c.name == "commitTransaction" for c in self.gate.commands), 2)
        self.assertEqual([job["value"] for job in db.claims("t")], list(range(50)))

    def test_a_commit_sends_no_command(self):
        self.enterContext(clock.paused())  # The cursor thread then looks for sets in msg_keys only once.
        db = self.node()
        self.gate.close()
        commit(db, ROW, SEND)
        self.assertTrue(self.gate.is_reached.wait(support.PATIENCE_S))
        until(lambda: any(c.collection == "msg_keys" and b"sets\0" in c.body for c in self.gate.commands))
        self.gate.commands.clear()
        commit(db, ROW, SEND)
        self.assertEqual([c for c in self.gate.commands if c.collection == "msg_keys"], [])

    @support.fresh_database
    def test_the_first_commit_does_not_wait_for_the_indexes(self):
        db = self.node()
        refusal = self.gate.refuse("createIndexes", AWAY)
        Background(commit, db, ROW, SEND).result()
        until(lambda: refusal.commands)
        refusal.end()
        until(lambda: self.stored() == 1)

    def test_the_delivery_starts_without_another_call(self):
        db, worker = self.node(), self.worker(path=self.path + ".other")
        with clock.paused():  # The relay must not need a timer.
            commit(db, ROW, SEND)
            until(lambda: self.stored() == 1)
        self.assertEqual(worker.rows("SELECT value FROM msg_claim('t')"), [[1]])

    def test_a_connection_for_each_request_waits_for_nothing_beside_an_open_one(self):
        def request():
            db = self.node()
            commit(db, ROW, SEND)
            db.close()

        db = self.node()
        self.gate.close()
        Background(lambda: [request() for _ in range(3)]).result()
        self.gate.is_open.set()
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), 3)

    def test_other_transactions_wait(self):
        db = self.node()
        db.enqueue("claimed"), db.enqueue("edited")
        job = db.claim("claimed", HOUR_MS)
        for count, statements in enumerate([
            (),
            (ROW, f"SELECT msg_ack('{job['id']}', '{job['token']}')"),
            (ROW, "UPDATE msg_jobs SET priority = 1 WHERE topic = 'edited'"),
            (ROW, "SELECT msg_enqueue('chosen', 1, json_object('id', printf('%024d', 1)))"),
            (ROW, "INSERT INTO msg_policies(topic, max_attempts) VALUES ('other', 2)"),
        ], 1):
            with self.subTest(statements):
                commit(db, *statements, SEND)
                self.assertEqual(self.stored(), count)

    def test_a_file_that_no_other_process_can_open_waits(self):
        db = self.node()
        db.rows("ATTACH ? AS locked", self.path + ".locked")
        db.con.executescript("PRAGMA locked.locking_mode = EXCLUSIVE; CREATE TABLE locked.own(x)")
        db.rows("INSERT INTO own VALUES (msg_enqueue('t', 1))")
        self.assertEqual(self.stored(), 1)


class Seeing(GateCase):
    def check(self, other):
        db = self.node()
        for sql, expected in [
            ("SELECT count(*) FROM msg_jobs WHERE topic = 't'", 1),
            ("SELECT ready FROM msg_topics WHERE topic = 't'", 1),
            ("SELECT count(*) FROM msg_claim('t')", 1),
            ("SELECT msg_status(:id) ->> 'state'", "ready"),
            ("SELECT msg_cancel(:id)", 1),
            ("SELECT msg_purge('t')", 1),
        ]:
            for begin, end in [("", "")] + [("BEGIN", "COMMIT")] * ("purge" not in sql):
                with self.subTest(sql=sql, begin=begin):
                    id = db.one("INSERT INTO app VALUES (msg_enqueue('t', 1)) RETURNING x")
                    other.rows(begin)
                    found = other.con.execute(sql, {"id": id}).fetchall()
                    other.rows(end)
                    self.admin.delete(self.database, "msg", {"topic": "t"})
                    self.assertEqual(found, [(expected,)])

    def test_another_connection_sees_the_commit(self):
        self.check(self.node())

    def test_a_connection_to_another_file_sees_the_commit(self):
        self.check(self.node(self.path + ".other", outbox=False))

    def test_later_writes_do_not_overtake_the_commit(self):
        db, other = self.node(), self.node(self.path + ".other")
        other.rows("CREATE TABLE app(x)")
        other.enqueue("claimed")
        job = other.claim("claimed", HOUR_MS)
        for count, write in enumerate([
            lambda: db.enqueue("direct"),
            lambda: [db.rows(sql) for sql in ("BEGIN", "SELECT msg_enqueue('direct', 1)", "COMMIT")],
            lambda: db.rows("SELECT msg_ack(?, ?)", job["id"], job["token"]),
            lambda: commit(other, ROW, "SELECT msg_enqueue('elsewhere', 1)"),
        ], 1):
            commit(db, ROW, SEND)
            write()
            self.assertEqual(self.stored(), count)

    def test_a_direct_job_is_claimed_after_the_committed_one(self):
        db = self.node()
        commit(db, ROW, SEND)
        self.assertTrue(self.gate.is_reached.wait(support.PATIENCE_S))
        commit(db, ROW, "SELECT msg_enqueue('t', 2)")  # It gets its time only after the first delivery.
        db.enqueue("t", 3)
        self.assertEqual([job["value"] for job in db.claims("t")], [1, 2, 3])

    def test_an_unlock_follows_the_sends_of_its_transaction(self):
        db = self.node()
        self.assertTrue(db.one("SELECT msg_lock('report', 60000)"))
        commit(db, ROW, SEND, "SELECT msg_unlock('report')")
        self.assertEqual(self.stored(), 1)

    def test_a_delivery_that_is_stuck_delays_only_one_call(self):
        db = self.node(write_timeout_ms=1000)
        db.enqueue("other")
        refusal = self.gate.refuse(lambda c: c.in_transaction and c.name == "insert", DENIED)
        commit(db, ROW, SEND)
        self.assertIsNone(db.claim("t"))
        with clock.paused():  # Another wait could not time out.
            self.assertTrue(Background(db.claim, "other").result())
        refusal.end()
        until(lambda: db.one("SELECT msg_flush()") == 0)
        self.assertEqual(self.stored(), 1)


class Checking(GateCase):
    def test_a_key_finds_the_undelivered_job(self):
        db = self.node()
        insert = "INSERT INTO app VALUES (msg_enqueue('t', 1, json_object('key', 'k'))) RETURNING x"
        self.assertEqual(db.one(insert), db.one(insert))
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), 1)

    def test_high_water_counts_the_undelivered_jobs(self):
        db = self.node()
        db.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('t', 3, 'reject')")
        insert = "INSERT INTO app VALUES (msg_enqueue('t', 1))"
        for _ in range(3):
            db.rows(insert)
        self.assertFails("FULL", db.rows, insert)

    def test_a_capped_topic_drops_its_oldest_job(self):
        db = self.node()
        db.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('t', 2, 'drop_oldest')")
        for n in range(4):
            db.rows("INSERT INTO app VALUES (msg_enqueue('t', ?))", n)
        self.assertEqual(db.column("SELECT value FROM msg_jobs ORDER BY value"), [2, 3])

    def test_the_registry_is_asked(self):
        db = self.node(registry_enabled=True, registry_check_topics="throw")
        self.assertFails("nobody alive listens", db.rows, "INSERT INTO app VALUES (msg_send('t', 1))")

    def test_a_topic_that_the_layout_refuses_fails_the_commit(self):
        db = self.node(layout="multi", queue="q")
        db.enqueue("a-b")
        self.assertFails("INVALID", db.rows, "INSERT INTO app VALUES (msg_enqueue('ab', 1))")

    def test_a_failed_login_shows_at_the_open(self):
        target = support.target_of(self.path).replace("://", "://nobody:wrong@")
        db = support.connect(self.path)
        self.addCleanup(db.close)
        self.assertFails("AUTH", db.execute, "SELECT msg_open(?)", (target,))

    def test_a_withdrawn_right_fails_a_later_commit(self):
        db = self.node()
        db.enqueue("t", key="k")  # This creates the indexes.
        self.gate.refuse(lambda c: c.collection == "msg_keys", DENIED)
        commit(db, ROW, SEND)
        until(lambda: db.one("SELECT last_error FROM msg_pending"))
        self.assertFails("AUTH", db.rows, "INSERT INTO app VALUES (msg_enqueue('t', 2))")


PROGRAM = """
import ctypes, os, signal, sqlite3, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Without a handler, no commit is deferred.
def connect():
    db = sqlite3.connect(sys.argv[1], isolation_level=None)
    db.enable_load_extension(True)
    db.load_extension(sys.argv[2])
    db.execute("INSERT INTO app VALUES (msg_enqueue('t', 1))")
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(db))  # Python must not close it.
    return db
"""


class Ending(GateCase):
    def check(self, *command):
        """The server is slower than the second for which an offline node would wait."""
        self.gate.close()
        with subprocess.Popen(command) as process:
            self.assertTrue(self.gate.is_reached.wait(support.PATIENCE_S))
            self.assertRaises(subprocess.TimeoutExpired, process.wait, 1.3)
            self.gate.is_open.set()
        self.assertEqual((process.returncode, self.stored()), (0, 1))

    def python(self, code):
        return sys.executable, "-Wignore", "-c", PROGRAM + code, self.path, support.MSG_SO

    def test_the_last_close_waits(self):
        self.check(*self.python("connect().close(); os._exit(0)"))

    def test_the_shell_waits(self):
        insert = "INSERT INTO app VALUES (msg_enqueue('t', 1))"
        self.check(support.SQLITE3, self.path, f".load {support.MSG_SO}", insert)

    def test_an_exit_with_an_open_connection_waits(self):
        self.check(*self.python("connect()"))

    def test_a_quick_exit_waits(self):
        if sys.platform != "linux":
            self.skipTest("Bun calls quick_exit only on Linux.")
        self.check(*self.python("connect(); ctypes.CDLL(None).quick_exit(0)"))

    def test_msg_flush_waits_before_an_exit_without_handlers(self):
        self.check(*self.python("connect().execute('SELECT msg_flush()'); os._exit(0)"))

    def test_a_forked_child_waits_for_its_own_commit(self):
        self.check(*self.python("sys.exit(os.wait()[1]) if os.fork() else connect()"))

    def test_a_fork_waits_while_the_relay_is_inside_the_driver(self):
        self.gate.close()
        command = self.python("connect(); input(); os.fork(); os._exit(0)")
        with clock.paused(), subprocess.Popen(command, stdin=subprocess.PIPE) as process:
            self.assertTrue(self.gate.is_reached.wait(support.PATIENCE_S))
            self.assertRaises(subprocess.TimeoutExpired, process.communicate, b"\n", 0.5)
            self.gate.is_open.set()
        self.assertEqual((process.returncode, self.stored()), (0, 1))

    def test_a_forked_child_does_not_wait_for_its_parent(self):
        self.gate.close()
        code = "connect(); pid = os.fork(); pid or sys.exit(); os._exit(os.wait()[1])"
        environment = {**os.environ, "MSG_OPTIONS": f'{{"write_timeout_ms": {DAY_MS}}}'}
        subprocess.run(self.python(code), env=environment, check=True, timeout=support.PATIENCE_S)

    def test_another_process_delivers_what_a_killed_one_has_committed(self):
        self.gate.refuse(lambda c: c.in_transaction, DENIED)
        subprocess.run(self.python("connect(); os._exit(0)"), check=True)
        self.gate.refusals.clear()
        self.assertEqual(self.node().one("SELECT count(*) FROM msg_jobs"), 1)


if __name__ == "__main__":
    main()
