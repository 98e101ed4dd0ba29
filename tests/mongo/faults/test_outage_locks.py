"""How long calls keep the file's write lock while they need the server."""

import sqlite3

from harness import OwnServer, clock, costly, main, until

KNOWN = "msg: UNAVAILABLE: .*the server is still unreachable"
ACK = "INSERT INTO msg_acks(id, token) VALUES (:id, :token)"
STEP = "INSERT INTO msg_steps(id, token, name) VALUES (:id, :token, hex(randomblob(8)))"
# COMMIT needs the server to check a chosen id.
CHECKED_SEND = "SELECT msg_enqueue('t', 2, json_object('id', lower(hex(randomblob(12)))))"
# A call that waited for its own timeout would hang the test, or fail with another text.
PATIENT = {"write_timeout_ms": 3_600_000}


def locked(db, sql, job=(), end="ROLLBACK"):
    db.rows("BEGIN IMMEDIATE")
    try:
        db.rows("INSERT INTO app VALUES (1)")
        rows = db.con.execute(sql, job).fetchall()
        db.rows(end)
        return rows
    finally:
        db.con.rollback()


def error_of(function, *arguments):
    try:
        function(*arguments)
    except sqlite3.Error as error:
        return str(error)
    return ""


def knows_outage(db):
    return "still unreachable" in error_of(locked, db, "SELECT count(*) FROM msg_jobs")


class OutageCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")

    def claimed(self, db):
        db.enqueue("t", 1)
        return db.claim("t", lease_ms=3_600_000)


class Outage(OutageCase):
    @costly
    def test_after_one_timeout_no_call_waits_under_a_write_lock(self):
        first, db = self.db("first"), self.db("second", PATIENT)
        direct = self.db("direct", {**PATIENT, "outbox": False})
        offline = self.db("offline", {**PATIENT, "offline": True})
        buffered = self.db("buffered", {"dispatch": "concurrent"})
        job = self.claimed(db)
        for each in first, direct, offline, buffered:
            each.enqueue("u", 0)
        buffered.rows("SELECT msg_flush()")
        server = self.cluster.nodes[0]
        server.kill()
        try:
            buffered.enqueue("u", 1)
            self.assertIn("msg: UNAVAILABLE", error_of(locked, first, ACK, job))
            until(lambda: knows_outage(first))
            [(waiting,)] = locked(offline, "SELECT msg_enqueue('u', 2)", end="COMMIT")
            for sql in (
                ACK,
                STEP,
                "SELECT msg_ping()",
                "SELECT msg_flush()",
                "SELECT msg_retry(:id, 'failed', :token)",
                "SELECT msg_extend(:id, 60000, :token)",
                "SELECT msg_status(:id, '1h')",
                "SELECT msg_cancel(:id)",
                f"SELECT msg_cancel('{waiting}')",
                "SELECT msg_claim('t', 1, 1000, '1h')",
                "SELECT msg_await('news', '1h')",
                "SELECT msg_lock('report', 1000)",
                "DELETE FROM msg_jobs",
                "SELECT * FROM msg_topics",
                "SELECT * FROM msg_steps",
                "SELECT * FROM msg_participants",
                "INSERT INTO msg_policies(topic, paused) VALUES ('t', 1)",
            ):
                with self.subTest(sql):
                    self.assertRegex(error_of(locked, db, sql, job), KNOWN)
            for each in db, direct, buffered:
                self.assertRegex(error_of(locked, each, CHECKED_SEND, (), "COMMIT"), KNOWN)
            # A cancellation takes the write lock by itself.
            self.assertRegex(error_of(db.rows, "SELECT msg_cancel(?)", job["id"]), KNOWN)

            self.assertEqual(locked(db, "SELECT id FROM msg_pending"), [(waiting,)])
            self.assertEqual(locked(db, "SELECT msg_status(?) ->> 'id'", [waiting]), [(waiting,)])
            self.assertEqual(locked(db, "SELECT length(msg_enqueue('u', 4))"), [(24,)])
        finally:
            server.start()
        until(lambda: not error_of(db.rows, "SELECT msg_ping()"))
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        locked(db, ACK, job, "COMMIT")
        self.assertEqual(db.rows("SELECT topic, value FROM msg_jobs WHERE value ORDER BY 2"), [("u", 1), ("u", 2)])
        self.assertEqual(db.one("SELECT count(*) FROM app"), 2)

    def test_a_call_without_the_lock_still_asks_the_server(self):
        db = self.db()
        job = self.claimed(db)
        self.stall("find", namespace=f"{self.database}.msg_keys")  # The probes read this collection.
        self.assertIn("UNAVAILABLE", error_of(locked, db, CHECKED_SEND, (), "COMMIT"))
        self.assertTrue(knows_outage(db))
        self.assertEqual(db.one("SELECT msg_ack(?)", job["id"]), 1)
        db.close()  # A close does not ask, because each connection of a stopping worker would wait.
        self.assertEqual(len(self.find(collection="msg_participants")), 1)

    def test_nodes_that_close_during_an_outage_stop_their_heartbeats(self):
        often = {"registry_update_interval_s": 1}
        db, unnamed, named = self.db("stays", often), self.db(None, often), self.db("named", often)
        unnamed.rows("SELECT msg_listen('news')")
        self.stall("find", namespace=f"{self.database}.msg_keys")
        self.assertIn("UNAVAILABLE", error_of(locked, db, CHECKED_SEND, (), "COMMIT"))
        self.assertTrue(knows_outage(db))
        unnamed.close()
        named.close()
        self.fail_point("off")
        until(lambda: not self.find({"sq.automatic": True}, "msg_participants"))
        until(lambda: not error_of(db.rows, "SELECT msg_ping()"))
        self.assertEqual(db.column("SELECT node FROM msg_listeners WHERE pattern = 'news'"), [])
        clock.advance(3_600_000)
        until(lambda: [each["_id"] for each in self.find(collection="msg_participants")] == ["stays"])

    def test_the_next_connection_repeats_a_failed_withdrawal(self):
        db = self.db(None)
        db.rows("SELECT msg_listen('news')")
        self.stall("find", namespace=f"{self.database}.msg_keys")
        self.assertIn("UNAVAILABLE", error_of(locked, db, CHECKED_SEND, (), "COMMIT"))
        db.close()
        self.fail_point("off")
        self.assertEqual(len(self.find(collection="msg_participants")), 1)
        db = self.db("next")
        until(lambda: not error_of(db.rows, "SELECT msg_ping()"))  # The process still knows of the outage.
        db.open("next")
        self.assertEqual([each["_id"] for each in self.find(collection="msg_participants")], ["next"])

    def test_a_sql_handler_without_writes_runs_once(self):
        db, failures = self.db(), []
        db.con.create_function("charge", 0, lambda: failures.append(self.stall("update")))
        db.enqueue("t", 1)
        running = db.running("""SELECT msg_work('t', 'SELECT charge()', '{"max": 1}')""")
        until(lambda: failures and running.rolled_back.is_set())
        self.fail_point("off")
        self.assertEqual((running.result(), len(failures)), ([(1,)], 1))
        self.assertEqual(db.rows("SELECT * FROM msg_jobs"), [])


class Healthy(OutageCase):
    def test_an_acknowledgement_and_a_step_each_make_two_round_trips_under_the_lock(self):
        db = self.db()
        with clock.paused():
            locked(db, ACK, self.claimed(db), "COMMIT")
            job = self.claimed(db)
            self.fresh_database = True
            for sql in STEP, STEP, ACK:
                with self.profiling():
                    locked(db, sql, job, "COMMIT")
                reads = {"op": {"$ne": "update"}, "command.txnNumber": None}  # The relay runs without the lock.
                reads["command.projection"] = {"$ne": {"timestamp": 1, "sq": 1}}  # So does the sweep of steps.
                commands = self.profile(reads)
                ours = [each for each in commands if job["id"] in str(each) or "outbox" in str(each["command"])]
                self.assertEqual(len(ours), 2, ours)
                self.assertEqual([each for each in ours if each["docsExamined"] > 1], [])


if __name__ == "__main__":
    main()
