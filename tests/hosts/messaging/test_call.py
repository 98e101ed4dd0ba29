"""A call ends with its answer, with the handler's error or with NO_ANSWER, and leaves nothing behind."""

import contextlib
import json
import sqlite3
import threading

import support
from support import HOUR_MS, Background, clock, until

REJECTED = "message rejected by listener"
RECORD = "INSERT INTO done VALUES (:value) RETURNING value"


class CallCase(support.Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE done(value CHECK (value <> 'bad'))")
        self.caller, self.responder = self.db(), self.db()

    def call(self, value=None, timeout="1h", **options):
        sql = "SELECT msg_call('t', ?, ?, ?)"
        return Background(self.caller.one, sql, value, timeout, json.dumps(options)).result()

    def send(self, *values, timeout="1h"):
        return [self.caller.enqueue("t", value, call_timeout_ms=timeout) for value in values]

    def serve(self, sql, count=1, **options):
        return Background(self.responder.one, "SELECT msg_serve('t', ?, ?)", sql, json.dumps({"max": count, **options}))

    def errors(self, ids):
        """Returns the call_error of each call's only answer."""
        rows = self.caller.rows("SELECT in_answer_to, call_error FROM msg_await('t', 0, 2000) LIMIT 2000")
        self.assertCountEqual([row[0] for row in rows], ids)
        return [dict(rows)[each] for each in ids]

    def assert_nothing_stays(self):
        sql = "SELECT id FROM msg_messages WHERE state <> 'expired' AND topic <> 'morphium.status_info'"
        until(lambda: not self.caller.rows(sql))


class Calling(CallCase):
    def test_answers_keep_their_type(self):
        values = [7, 2.5, "text", b"\x00\xff", None, REJECTED]
        served = self.serve("SELECT :value", len(values))
        self.assertEqual([self.call(value) for value in values], values)
        self.assertEqual(served.result(), len(values))
        self.assert_nothing_stays()

    def test_a_failed_handler_is_undone_and_reported(self):
        served = self.serve("INSERT INTO done VALUES (1); SELECT msg_enqueue('other', 1); " + RECORD)
        self.assertFails("msg: REMOTE: the handler of 't' failed: CHECK constraint", support.woken, self.call, "bad")
        self.assertEqual((served.result(), self.caller.rows("SELECT * FROM done")), (0, []))
        self.assert_nothing_stays()

    def test_a_handler_that_rejects_its_call_is_undone(self):
        def reject_quietly(id):
            with contextlib.suppress(sqlite3.Error):
                self.responder.rows("SELECT msg_reject(?, 'sold out')", id)

        self.responder.con.create_function("reject_quietly", 1, reject_quietly)
        for rejection in (
            "SELECT msg_reject(:id, 'sold out')",
            "SELECT msg_retry(:id, 'sold out')",
            "INSERT INTO msg_acks(id, action, error) VALUES (:id, 'reject', 'sold out')",
            "SELECT reject_quietly(:id)",
        ):
            ids = self.send(1)
            self.assertEqual(self.serve(f"{RECORD}; SELECT msg_enqueue('other', 1); {rejection}").result(), 0)
            self.assertEqual((self.errors(ids), self.caller.rows("SELECT * FROM done")), (["sold out"], []))
            self.assert_nothing_stays()

    def test_an_error_has_only_the_code_of_the_call(self):
        served = self.serve("SELECT msg_send('no*', 1)")
        self.assertEqual(self.assertFails("INVALID: topic", self.call).count("msg: "), 1)
        served.result()

    def test_a_call_that_nobody_claims_expires(self):
        self.caller.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('t', 2)")
        for _ in range(5):
            self.assertFails("msg: NO_ANSWER: the call to 't' got no answer within 50 ms", self.call, 1, 50)
            clock.advance(1000)
        self.assertIsNone(self.responder.claim("t"))
        self.assert_nothing_stays()

    def test_answers_that_nobody_collects_expire(self):
        self.send(1, "bad")
        self.serve(RECORD, 2).result()
        self.assertEqual(self.caller.column("SELECT msg FROM msg_messages ORDER BY 1"), [None, REJECTED])
        clock.advance(2 * HOUR_MS)
        self.assert_nothing_stays()

    def test_a_call_waits_for_room_only_until_its_timeout(self):
        self.caller.rows("INSERT INTO msg_policies(topic, high_water, on_full, wait_ms) VALUES ('t', 1, 'wait', '1h')")
        self.send(1)
        self.assertFails("msg: FULL", support.woken, self.call, 2, 1000)

    def test_a_call_in_a_transaction_does_not_wait_for_room(self):
        self.caller.rows("INSERT INTO msg_policies(topic, high_water, on_full, wait_ms) VALUES ('t', 2, 'wait', '1h')")
        self.send(1, 2)
        self.caller.rows("BEGIN")
        self.assertFails("msg: FULL", lambda: Background(self.send, 3).result())
        self.caller.rows("ROLLBACK")

    def test_a_handler_that_meets_a_full_topic_fails_its_call(self):
        self.caller.rows("INSERT INTO msg_policies(topic, high_water, on_full) VALUES ('full', 1, 'wait')")
        self.responder.enqueue("full")
        served = self.serve("SELECT msg_enqueue('full', 1)")
        self.assertFails("msg: REMOTE: the handler of 't' failed: FULL", self.call)
        served.result()

    def test_a_statement_or_transaction_can_make_several_calls(self):
        served = self.serve("SELECT 2 * :value", 4)
        self.caller.rows("INSERT INTO done VALUES (1), (2)")
        self.assertEqual(self.caller.column("SELECT msg_call('t', value, '1h') FROM done"), [2, 4])
        self.caller.rows("BEGIN")
        self.assertEqual([self.call(3), self.call(4)], [6, 8])
        self.caller.rows("ROLLBACK")
        served.result()
        self.assert_nothing_stays()

    def test_the_stored_form(self):
        sql = "SELECT exclusive, max_attempts, ttl_ms, delete_after_processing, map FROM msg_jobs"
        for given in None, {}, {"_call": True}, {"a": {"_call": False}, 'b"_call': '\\"{'}:
            calling = Background(lambda given=given: self.call(map=given, max_attempts=1, ttl_ms="1h"))
            [(*fields, stored)] = until(lambda: self.responder.rows(sql))
            self.assertEqual((fields, json.loads(stored)), ([1, 1, HOUR_MS, 1], {**(given or {}), "_call": True}))
            self.serve("SELECT msg_reject(:id, 'no')").result()
            self.assertFails("msg: REMOTE", calling.result)

    def test_columns_win_over_the_options(self):
        self.caller.rows(
            "INSERT INTO msg_jobs(topic, call_timeout_ms, map, options) VALUES ('t', '1h', ' { \"a\" : 1 } ', ?)",
            '{"call_timeout_ms": "1m"}',
        )
        self.assertEqual(self.caller.rows("SELECT ttl_ms, map FROM msg_jobs"), [(HOUR_MS, '{"_call":true,"a":1}')])

    @support.stores_differ
    def test_contradicting_options_are_refused(self):
        for name, value in {
            "exclusive": False,
            "max_attempts": 2,
            "ttl_ms": 5,
            "timing_out": False,
            "delete_after_processing": False,
            "delete_after_processing_ms": 5,
            "delay_ms": 5,
            "deliver_at": "2090-01-01",
            "wait_for": "s",
            "key": "k",
            "msg": REJECTED,
            "map": {"_call": 1},
        }.items():
            for sql, argument in {
                "SELECT msg_call('t', 1, 9, ?)": json.dumps({name: value}),
                "SELECT msg_send('t', 1, ?)": json.dumps({name: value, "call_timeout_ms": 9}),
                f"INSERT INTO msg_messages(topic, call_timeout_ms, {name}) SELECT 't', 9, ?->>'$'": json.dumps(value),
            }.items():
                self.assertFails(f"msg: INVALID: option '{name}'", self.caller.rows, sql, argument)
        self.assertFails("'answers' is not for msg_call", lambda: self.call(answers=2))
        for timeout in None, 0, -1, "soon":
            self.assertFails("msg: INVALID: msg_call: timeout_ms", self.call, 1, timeout)
        self.assertEqual(self.caller.rows("SELECT id FROM msg_messages"), [])


class Answering(CallCase):
    def test_a_failure_ends_no_other_call_of_its_batch(self):
        self.responder.rows(
            "CREATE TRIGGER undo BEFORE INSERT ON done WHEN new.value = 'undo' BEGIN SELECT raise(ROLLBACK, 'no'); END"
        )
        ids = self.send(1, "bad", 2, "undo", 3)
        self.assertEqual(self.serve(RECORD, 5, batch=5).result(), 3)
        self.assertEqual(self.errors(ids), [None, "CHECK constraint failed: value <> 'bad'", None, "no", None])
        self.assertEqual(self.caller.column("SELECT value FROM done"), [1, 2, 3])
        self.assert_nothing_stays()

    @support.local_only("A thread renews the leases on MongoDB.")
    def test_a_batch_keeps_its_calls_until_they_expire(self):
        self.send(1)
        self.serve("SELECT until - since >= ttl_ms FROM msg_jobs WHERE id = :id").result()
        self.assertEqual(self.caller.values("t"), [1])

    def test_a_claim_tells_how_long_the_caller_still_waits(self):
        self.send(1)
        self.caller.enqueue("t", 2, ttl_ms="1h", map={"_call": True})
        clock.advance(HOUR_MS // 2)
        left = dict(self.responder.rows("SELECT value, call_timeout_ms FROM msg_claim('t', 2)"))
        self.assertTrue(HOUR_MS // 4 < left.pop(1) <= HOUR_MS // 2 + 1000)
        self.assertEqual(left, {2: None})

    def test_a_call_that_expires_in_a_batch_does_not_start(self):
        self.responder.con.create_function("slow", 0, lambda: clock.advance(120000))
        ids = self.send(0, 1) + self.send(2, timeout="1m")
        with clock.paused():  # The first call seems quick, so the others share a claim.
            self.serve("SELECT slow() WHERE :value = 1; " + RECORD, 3, lease_ms="1h").result()
        self.assertEqual(self.errors(ids), [None, None, "the call expired before its handler could start"])
        self.assertEqual(self.caller.column("SELECT value FROM done"), [0, 1])

    def test_answers_do_not_wait_for_the_end_of_a_slow_batch(self):
        committed = []

        def work(ms):
            committed.append(self.caller.one("SELECT count(*) FROM done"))
            clock.shared.elapse(ms)

        self.responder.con.create_function("work", 1, work)
        ids = self.send(0, 0, 60, 0)
        with clock.paused():
            self.assertEqual(self.serve("SELECT work(:value); " + RECORD, 4).result(), 4)
        self.assertEqual((committed, self.errors(ids)), ([0, 1, 1, 3], [None] * 4))

    def test_calls_share_an_isolating_claim(self):
        ids = self.send(1, 2, 3)
        claimed = self.responder.rows("SELECT id, settles_alone FROM msg_claim('t', 9) WHERE slots = 9")
        self.assertEqual(claimed, [(id, 0) for id in ids])

    def test_any_worker_reports_a_failure_by_settling(self):
        for settler in self.responder, self.db():
            for sql in (
                "SELECT msg_retry(?, 'why', ?)",
                "SELECT msg_reject(?, 'why', ?)",
                "INSERT INTO msg_acks(id, token, action, error, delay_ms) VALUES (?, ?, 'retry', 'why', 5)",
            ):
                ids, claim = self.send(1), self.responder.claim("t")
                self.assertEqual(settler.one("SELECT msg_reject(?, 'stranger', ?)", claim["id"], "1" * 24), 0)
                for end in "ROLLBACK", "COMMIT":
                    settler.rows("BEGIN")
                    settler.rows(sql, claim["id"], claim["token"])
                    settler.rows(end)
                self.assertEqual(self.errors(ids), ["why"])
        self.assert_nothing_stays()

    def test_other_requests_get_no_error_and_stay(self):
        fields = {"max_attempts": 1, "ttl_ms": "1h", "delete_after_processing": True, "map": {"_call": True}}
        calls, jobs = [], []
        for change in *({name: None} for name in fields), {"map": {"a": {"_call": True}}}:
            calls.append(self.caller.enqueue("t", **fields))
            jobs.append(self.caller.enqueue("t", **{**fields, **change}))
        claimed = json.dumps(self.responder.column("SELECT id FROM msg_claim('t', 99)"))
        self.assertEqual(self.responder.one("SELECT msg_reject(?, 'why')", claimed), 10)
        self.assertEqual(self.errors(calls), ["why"] * 5)
        self.assertCountEqual(self.caller.column("SELECT id FROM msg_jobs WHERE state = 'dead'"), jobs)

    def test_a_caller_that_has_left_does_not_stop_the_responder(self):
        gone = self.db("gone")
        gone.enqueue("t", 1, call_timeout_ms="1h")
        gone.rows("SELECT msg_close()")
        self.responder.open("responder", {"registry_enabled": True, "registry_check_recipients": "throw"})
        ids = self.send(2, 3)
        self.assertEqual(self.serve(RECORD, 3, batch=3).result(), 2)
        self.assertEqual(self.errors(ids), [None, None])
        self.assert_nothing_stays()

    def test_the_history_has_the_error_as_the_result(self):
        self.caller.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        self.send(1)
        self.assertEqual(self.serve("SELECT msg_reject(:id, 'why')").result(), 0)
        self.assertEqual(self.caller.rows("SELECT outcome, result FROM msg_runs"), [("done", "why")])

    def test_a_reply_without_a_lifetime_is_removed_once_it_is_collected(self):
        request = self.caller.enqueue("t")
        self.responder.claim("t")
        self.responder.rows("SELECT msg_reply(?1, 'removed'), msg_ack(?1)", request)
        self.responder.rows("SELECT msg_reply(?, 'kept', ?)", request, '{"delete_after_processing": false}')
        self.assertEqual(self.caller.values("t"), ["removed", "kept"])
        until(lambda: self.caller.column("SELECT value FROM msg_messages") == ["kept"])


@support.local_only("Only there does a call need the file's lock.")
class LockedFile(CallCase):
    def setUp(self):
        super().setUp()
        self.caller = self.db(None, {"busy_timeout_ms": 15000}, timeout=15)

    def test_calls_end_while_a_slow_handler_holds_the_lock(self):
        started, finish, newcomer = threading.Event(), threading.Event(), self.db(timeout=15)
        self.addCleanup(finish.set)
        self.responder.con.create_function("slow", 0, lambda: started.set() or finish.wait())
        served = self.serve("SELECT slow()")
        calling = Background(self.call)
        until(started.is_set)
        clock.advance(2 * HOUR_MS)
        clock.skip(2 * HOUR_MS)
        self.assertFails("its handler may have run", calling.result, support.WAKE_S)
        for db in self.caller, newcomer:
            error = self.assertFails("msg: NO_ANSWER", support.woken, db.one, "SELECT msg_call('t', 1, 1000)")
            self.assertIn("the file stayed locked", error)
        finish.set()
        served.result()

    def test_a_handler_is_told_that_it_cannot_call(self):
        served = self.serve("SELECT msg_call('other', 1, '1h')")
        self.assertFails("a handler holds the file's write lock", self.call)
        served.result()

    def test_an_answer_is_returned_although_the_file_stays_locked(self):
        def answer_and_lock(sql):
            if "msg_store_message_answer" in sql and not self.responder.con.in_transaction:
                self.serve("SELECT 42").result()
                self.responder.rows("BEGIN IMMEDIATE")

        self.caller.con.set_trace_callback(answer_and_lock)
        self.assertEqual(support.woken(self.call), 42)
        self.assertTrue(self.responder.con.in_transaction)

    def test_a_reader_of_a_rollback_journal_also_causes_no_answer(self):
        caller, reader = (self.db(None, {"busy_timeout_ms": 20}, self.path + "2", timeout=0) for _ in range(2))
        reader.con.executescript("BEGIN; SELECT * FROM sqlite_schema")
        self.assertFails("msg: NO_ANSWER", caller.one, "SELECT msg_call('t', 1, 100)")
        reader.rows("COMMIT")
        self.assertEqual(caller.rows("SELECT id FROM msg_messages"), [])


if __name__ == "__main__":
    support.main()
