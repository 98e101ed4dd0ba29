"""History: keep_ms, msg_runs, results, details and msg_status."""

import contextlib
import itertools
import json
import socket
import sqlite3

import support
from support import HOUR_MS, MONGODB, clock, until, woken

ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)"
UNKNOWN = "0123456789abcdef01234567"
MIB = 1 << 20


class History(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db("me")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '7d')")

    def claimed(self, value=None, topic="t", **options):
        self.me.enqueue(topic, value, **options)
        return self.me.claim(topic, HOUR_MS)

    def finish(self, result=None, **how):
        job = self.claimed(**how)
        self.me.rows(ACK, job["id"], job["token"], result)
        return job["id"]

    def runs(self, id, columns="attempt, outcome, error"):
        return self.me.rows(f"SELECT {columns} FROM msg_runs WHERE id = ?", id)

    def status(self, id, *keys, db=None, timeout=0):
        status = json.loads((db or self.me).one("SELECT msg_status(?, ?)", id, timeout) or "null")
        return tuple(status[key] for key in keys) if status and keys else status

    def end_lease(self, id, state):
        clock.advance(HOUR_MS + 1000)
        until(lambda: self.me.claim("none") is None and self.me.state(id) == state)


class Policy(History):
    def test_the_most_specific_keep_ms_applies_and_changes_no_limit(self):
        self.me.rows("INSERT INTO msg_policies(topic, paused) VALUES ('mail.*', 1)")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('mail.a', '1h'), ('off', 0)")
        self.me.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('t', 3)")
        self.me.enqueue("mail.a")
        self.assertIsNone(self.me.claim("mail.a"))
        self.assertEqual(self.runs(self.finish(topic="t")), [(1, "done", None)])
        self.assertEqual(self.runs(self.finish(topic="off")), [])

    def test_keep_ms_is_hidden_checked_and_kept_by_an_update(self):
        self.assertNotIn("keep_ms", self.me.dicts("SELECT * FROM msg_policies")[0])
        self.assertFails("keep_ms", self.me.rows, "UPDATE msg_policies SET keep_ms = 'long'")
        self.me.rows("UPDATE msg_policies SET max_attempts = 2")
        self.assertEqual(self.me.one("SELECT keep_ms FROM msg_policies"), 7 * 24 * HOUR_MS)

    def test_without_keep_ms_nothing_is_kept_or_read(self):
        self.me.rows("DELETE FROM msg_policies")
        job = self.claimed()
        reads = "SELECT value FROM msg_stats WHERE name = 'policy_reads'"
        before = self.me.one(reads)
        with clock.paused():
            clock.shared.elapse(1100)
            self.me.rows(ACK, job["id"], job["token"], 1)
        self.assertEqual(self.me.one(reads), before)
        self.assertIsNone(self.status(job["id"]))
        self.assertEqual(self.me.rows("SELECT * FROM msg_runs"), [])
        self.assertNotIn("msg_store_run", self.me.column("SELECT name FROM sqlite_schema"))

    def test_a_process_that_only_acknowledges_learns_of_the_policy(self):
        job = self.claimed()
        self.worker("other").rows(ACK, job["id"], job["token"], 5)
        self.assertEqual(self.runs(job["id"], "node, result"), [("me", 5)])

    def test_runs_expire(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('short', '1h')")
        kept, short = self.finish(), self.finish(topic="short")
        clock.advance(HOUR_MS + 1000)
        self.assertEqual(self.me.column("SELECT id FROM msg_runs"), [kept])
        self.assertIsNone(self.status(short))


class Endings(History):
    def test_each_attempt_has_a_run(self):
        job = self.claimed("v")
        id = job["id"]
        self.me.one("SELECT msg_retry(?, 'boom', NULL, 'trace')", id)
        self.assertEqual(self.status(id, "error", "detail"), ("boom", "trace"))
        self.me.rows("UPDATE msg_jobs SET state = 'ready'")
        self.me.one("SELECT msg_snooze(?, 0)", self.me.claim("t")["id"])
        self.me.one("SELECT msg_release(?)", self.me.claim("t")["id"])
        self.me.claim("t", HOUR_MS)
        self.end_lease(id, "ready")
        self.me.rows(ACK, id, self.me.claim("t")["token"], 42)
        self.assertEqual(
            self.runs(id, "attempt, outcome, result, error, detail"),
            [
                (1, "failed", None, "boom", "trace"),
                (3, "lost", None, "the lease ended", None),
                (4, "done", 42, None, None),
            ],
        )
        for run in self.me.dicts("SELECT * FROM msg_runs"):
            self.assertEqual((run["topic"], run["value"], run["node"]), ("t", "v", "me"))
            self.assertEqual(run["sent_at"], job["timestamp"])
            self.assertLessEqual(run["started_at"], run["finished_at"])
        self.assertEqual(self.status(id, "state", "attempts", "error"), ("done", 4, None))

    def test_every_death_has_one_run(self):
        for call, error in (
            ("msg_reject(?, 'bad', NULL, 'trace')", "bad"),
            ("msg_retry(?, 'boom', NULL, 'trace')", "boom"),
            ("msg_release(?)", "max_attempts"),
            (None, "max_attempts: the lease ended"),
        ):
            with self.subTest(call):
                id = self.claimed(max_attempts=1)["id"]
                if call:
                    self.me.one("SELECT " + call, id)
                else:
                    self.end_lease(id, "dead")
                self.assertEqual(self.runs(id), [(1, "dead", error)])
                self.assertEqual(
                    self.status(id, "state", "error", "detail", "finished_at", timeout="15s"),
                    ("dead", error, *self.runs(id, "detail, finished_at")[0]),
                )

    def test_a_claim_beyond_the_limit_is_a_death(self):
        for limit in (
            "SELECT msg_config('max_attempts', 1)",
            "INSERT INTO msg_policies(topic, max_attempts) VALUES ('t', 1)",
        ):
            with self.subTest(limit):
                self.me.one("SELECT msg_config('max_attempts', 9)")
                id = self.claimed()["id"]
                self.me.one("SELECT msg_release(?)", id)
                self.me.rows(limit)
                self.assertIsNone(self.me.claim("t*"))
                self.assertEqual(self.runs(id), [(1, "dead", "max_attempts")])

    def test_a_redrive_keeps_the_earlier_runs(self):
        id = self.claimed()["id"]
        self.me.one("SELECT msg_reject(?, 'bad', NULL, 'trace')", id)
        self.me.one("SELECT msg_redrive('t')")
        self.assertEqual(self.status(id, "state", "detail", "finished_at"), ("ready", None, None))
        self.me.one("SELECT msg_ack(?)", self.me.claim("t")["id"])
        self.assertEqual(self.runs(id), [(1, "dead", "bad"), (1, "done", None)])

    def test_a_freed_lock_is_lost(self):
        id = self.claimed()["id"]
        self.me.rows("DELETE FROM msg_locks")
        self.assertEqual(self.runs(id), [(1, "lost", "an operator freed the lock")])

    def test_a_late_acknowledgement_replaces_the_lost_run(self):
        job = self.claimed()
        self.end_lease(job["id"], "ready")
        late = "INSERT INTO msg_acks(id, token) VALUES (?, ?)"
        self.me.rows(late, job["id"], job["token"])
        self.assertEqual(self.runs(job["id"]), [(1, "done", None)])

    @support.stores_differ
    def test_a_job_that_its_own_transaction_replaces_is_cancelled(self):
        cases = ({}, {"group": "g"}, {"delay_ms": HOUR_MS}, {"recipient": "me"})
        for topic, options in zip("abcd", cases):
            with self.subTest(options):
                self.me.rows("BEGIN")
                first = self.me.enqueue(topic, key="k", **options)
                second = self.me.enqueue(topic, key="k", on_duplicate="replace", **options)
                group = options.get("group")
                last = self.me.enqueue(topic, key="k", on_duplicate="replace", group=group)
                self.me.rows("COMMIT")
                for id in (first, second):
                    self.assertEqual(self.runs(id), [(0, "cancelled", "replaced")])
                self.assertEqual([job["id"] for job in self.me.claims(topic)], [last])
                stored = self.me.column("SELECT id FROM msg_jobs WHERE topic = ?", topic)
                self.assertEqual(stored, [last])

    def test_cancellations(self):
        self.me.rows("INSERT INTO msg_policies(topic, high_water, on_full)"
                     " VALUES ('full', 1, 'drop_oldest')")  # fmt: skip
        held, dead = self.claimed(), self.claimed(topic="p")
        self.me.one("SELECT msg_reject(?, 'bad')", dead["id"])
        expected = {held["id"]: None, self.me.enqueue("t"): None, dead["id"]: "purged"}
        for options in ({}, {"delay_ms": HOUR_MS}, {"ttl_ms": HOUR_MS}, {"recipient": "x"}):
            expected[self.me.enqueue("p", **options)] = "purged"
        for topic, error, options in (
            ("full", "dropped", {}),
            ("r", "replaced", {"key": "k", "on_duplicate": "replace"}),
        ):
            expected[self.me.enqueue(topic, **options)] = error
            self.me.enqueue(topic, **options)
        self.me.send("p")
        self.me.rows("DELETE FROM msg_jobs WHERE topic = 't'")
        self.me.one("SELECT msg_purge('p')")
        cancelled = "SELECT id, error FROM msg_runs WHERE outcome = 'cancelled'"
        self.assertCountEqual(self.me.rows(cancelled), expected.items())
        for id, error in expected.items():
            self.assertEqual(self.status(id, "state", "error"), ("cancelled", error))
        self.assertEqual(self.runs(held["id"], "attempt, node"), [(1, "me")])
        self.assertEqual(self.me.one("SELECT msg_extend(?, 1000)", held["id"]), 0)
        self.assertFails("lease", self.me.rows, ACK, held["id"], held["token"], 1)

    @support.local_only("the server may remove an expired job first")
    def test_expiry_cancels_also_in_another_queue(self):
        ids = [self.me.enqueue("t", ttl_ms=HOUR_MS, **more) for more in ({}, {"group": "g"})]
        clock.advance(HOUR_MS + 1000)
        self.assertEqual(self.status(ids[0], "state", "error"), ("cancelled", "expired"))
        self.db("other", {"queue": "other"}).claim("t")
        for id in ids:
            self.assertEqual(self.runs(id, "outcome, error, node, started_at"),
                             [("cancelled", "expired", None, None)])  # fmt: skip

    @support.local_only("MongoDB waits for the end of the lease")
    def test_a_killed_worker_loses_its_run(self):
        id = self.me.enqueue("t")
        worker = self.worker("victim")
        worker.one("SELECT msg_claim('t', 1, ?)", HOUR_MS)
        worker.kill()
        self.me.claim("t")
        self.assertEqual(
            self.runs(id, "outcome, node, error"),
            [("lost", "victim", "the worker's process ended")],
        )

    def test_a_run_rolls_back_with_its_settlement(self):
        self.me.rows("CREATE TABLE orders(x)")
        for end, state, runs in (("ROLLBACK", None, []), ("COMMIT", "done", [(7,)])):
            job = self.claimed(topic=end)
            self.me.rows("BEGIN")
            self.me.rows("INSERT INTO orders VALUES (1)")
            self.me.rows(ACK, job["id"], job["token"], 7)
            self.assertEqual(self.status(job["id"], "state", "result"), ("done", 7))
            self.me.rows(end)
            self.assertEqual(self.runs(job["id"], "result"), runs)
            self.assertEqual(self.status(job["id"], "state") == ("done",), state == "done")

    def test_a_batch_records_each_job_by_its_topic(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('b', 0)")
        self.me.rows("INSERT INTO msg_jobs(topic, value) SELECT iif(value % 3, 'a', 'b'), value"
                     " FROM json_each(?)", json.dumps(list(range(30))))  # fmt: skip
        self.me.one("SELECT msg_ack(json_group_array(id)) FROM msg_claim('*', 30) WHERE value <> 4")
        self.assertCountEqual(
            self.me.column("SELECT value FROM msg_runs"), [i for i in range(30) if i % 3 and i != 4]
        )

    def test_a_concurrent_send_is_recorded(self):
        fast = self.db("fast", {"dispatch": "concurrent", "dispatch_delay_ms": 200})
        with clock.paused():
            id = fast.enqueue("t")
            self.assertEqual(self.status(id, "state"), ("pending",))
        fast.one("SELECT msg_ack(?)", fast.claim("t", wait_ms=15000)["id"])
        self.assertEqual(self.runs(id), [(1, "done", None)])

    def test_msg_work_records_results_and_errors(self):
        ids = [self.me.enqueue("t", value) for value in (1, 2, "[")]
        handler = "SELECT 'unused'; SELECT json_array(json(:value))"
        self.me.one("SELECT msg_work('t', ?, json_object('max', 3, 'batch', 3))", handler)
        self.assertEqual([self.status(id, "result")[0] for id in ids], [[1], [2], None])
        self.assertEqual(self.runs(ids[2]), [(1, "failed", "malformed JSON")])


class Results(History):
    def test_a_result_keeps_its_type(self):
        for result, name in (
            (None, "null"),
            (-(2**63), "integer"),
            (0.1 + 0.2, "real"),
            (float("inf"), "real"),
            ("", "text"),
            ('{"a":1}', "text"),
            ("a\0é", "text"),
            (b"", "blob"),
            (b"\0\xff", "blob"),
        ):
            with self.subTest(result):
                id = self.finish(result, value=result)
                self.assertEqual(self.runs(id, "typeof(result), result, value"),
                                 [(name, result, result)])  # fmt: skip
                shown = {b"": {"$binary": ""}, b"\0\xff": {"$binary": "AP8="}}.get(result, result)
                self.assertEqual(self.status(id, "result", "result_type"), (shown, name))

    def test_json_nests(self):
        job = self.claimed()
        self.me.rows("INSERT INTO msg_acks(id, result) VALUES (?, json('{\"a\":[1]}'))", job["id"])
        self.assertEqual(self.status(job["id"], "result", "result_type"), ({"a": [1]}, "json"))
        self.assertEqual(self.runs(job["id"], "json_array(result)"), [('[{"a":[1]}]',)])

    def test_oversized_fields_are_cut_and_marked(self):
        job = self.claimed(b"v" * 2 * MIB)
        self.me.one("SELECT msg_retry(?, 'boom', NULL, ?)", job["id"], "d" * 17 * MIB)
        self.me.rows("UPDATE msg_jobs SET state = 'ready'")
        self.me.rows(ACK, job["id"], self.me.claim("t")["token"], "é" * 9 * MIB)
        (_, _, detail), (value, result, _) = self.runs(job["id"], "value, result, detail")
        for field, size in ((value, 2), (result.encode(), 18), (detail.encode(), 17)):
            self.assertTrue(field.endswith(b"[truncated from %d bytes]" % (size * MIB)))
            self.assertIn(len(field), (MIB - 1, MIB))
        self.assertEqual(self.status(job["id"], "truncated"), (True,))
        self.assertEqual(self.status(self.finish("x" * MIB), "truncated"), (False,))

    def test_a_cut_detail_keeps_both_ends(self):
        id = self.claimed()["id"]
        self.me.con.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 4 * MIB)  # The local store then cuts a second time.
        self.me.one("SELECT msg_reject(?, 'boom', NULL, ?)", id, f"first{'é' * MIB}last")
        self.assertRegex(self.runs(id, "detail")[0][0], r"^firsté+\n\[cut\]\né+last\[truncated from \d+ bytes\]$")

    def test_no_detail_fails_its_settlement(self):
        for detail in (7, b"", b"\xff\0", "a\0b"):
            self.assertEqual(
                self.me.one("SELECT msg_reject(?, 'bad', NULL, ?)", self.claimed()["id"], detail), 1
            )
        self.assertEqual(self.me.one("SELECT count(*) FROM msg_runs"), 4)
        self.assertIn(b"a\\0b", self.me.column("SELECT CAST(detail AS BLOB) FROM msg_runs"))


class Table(History):
    def test_conditions_select_what_a_scan_selects(self):
        for topic in "abab":
            id = self.finish(topic=topic)
            clock.advance(1000)
        self.me.rows("CREATE TEMP TABLE copy AS SELECT * FROM msg_runs")
        time = sorted(self.me.column("SELECT finished_at FROM copy"))[1]
        conditions = [f"finished_at {op} {value}" for op in ("<", "<=", "=", ">=", ">")
                      for value in (time, time + 0.5, f"'{time}'", "'1e20'", "NULL", -1)]  # fmt: skip
        conditions += [f"topic = 'b' AND finished_at BETWEEN {time} AND {time}", "topic = ''",
                       "topic = 'A' COLLATE NOCASE", "topic IN ('a', 'b', 3)", "id = 'x'",
                       f"id = '{id}' AND topic = 'a'", f"id = '{id}' OR topic = 'a'",
                       f"id = upper('{id}')", "id IN (SELECT id FROM copy)"]  # fmt: skip
        for condition in conditions:
            self.assertCountEqual(
                self.me.rows(f"SELECT * FROM msg_runs WHERE {condition}"),
                self.me.rows(f"SELECT * FROM copy WHERE {condition}"),
                condition,
            )

    def test_rows_can_only_be_deleted(self):
        first, second = self.finish(), self.finish()
        self.assertFails("takes no INSERT", self.me.rows, "UPDATE msg_runs SET result = 1")
        self.assertFails("takes no INSERT", self.me.rows, "INSERT INTO msg_runs(id) VALUES (1)")
        self.assertEqual(self.db("other", {"queue": "other"}).rows("SELECT * FROM msg_runs"), [])
        reader = self.db("reader", {"read_only": True})
        self.assertFails("read", reader.rows, "DELETE FROM msg_runs")
        self.assertEqual(self.status(first, "state", db=reader, timeout="15s"), ("done",))
        self.me.rows("DELETE FROM msg_runs WHERE id = ?", first)
        self.assertEqual(self.me.column("SELECT id FROM msg_runs"), [second])
        self.me.rows("DELETE FROM msg_runs")
        self.assertIsNone(self.status(second))


class Status(History):
    def test_states_are_those_of_msg_jobs(self):
        self.claimed(group="g")
        self.me.enqueue("t", group="g")
        self.me.enqueue("t")
        self.me.enqueue("t", delay_ms=HOUR_MS)
        rows = self.me.rows("SELECT state, msg_status(id) ->> 'state' FROM msg_jobs")
        self.assertCountEqual(rows, [(s, s) for s in ("claimed", "blocked", "ready", "delayed")])

    def test_other_ids(self):
        for id in (UNKNOWN, "0" * 24, None, self.me.send("t")):
            self.assertIsNone(self.status(id))
        self.assertFails("24 hex digits", self.status, "x")
        self.assertFails("timeout_ms", self.me.one, "SELECT msg_status(?, -1)", UNKNOWN)

    def test_a_timeout_returns_the_current_state(self):
        self.assertIsNone(self.status(UNKNOWN, timeout=20))
        self.assertEqual(self.status(self.me.enqueue("t"), "state", timeout=20), ("ready",))

    def test_a_wait_ends_with_a_job_that_is_sent_later(self):
        self.me.rows("PRAGMA journal_mode = WAL")
        self.me.rows("CREATE TABLE orders AS SELECT 1 AS x UNION SELECT 2")
        for n, source in enumerate(("", "FROM orders WHERE x = 1")):
            id = UNKNOWN[:-1] + str(n)
            waiting = self.db().running(f"SELECT msg_status('{id}', '15s') ->> 'result' {source}")
            self.me.rows("INSERT INTO msg_jobs(id, topic) VALUES (?, 't')", id)
            self.me.rows(ACK, id, self.me.claim("t")["token"], 42)
            self.assertEqual(woken(waiting.result), [(42,)])

    def test_an_interrupt_ends_a_wait(self):
        waiting = self.me.running(f"SELECT msg_status('{UNKNOWN}', '15s')")
        self.me.interrupt()
        self.assertFails("interrupt", woken, waiting.result)

    @support.local_only("only this store compiles its statements on the host")
    def test_an_interrupt_during_any_nested_compilation_is_reported_as_such(self):
        def is_interrupted(nth):
            calls = itertools.count()
            with contextlib.closing(support.Db(self.path, "node")) as db:
                db.con.set_authorizer(lambda *_: (next(calls) == nth and db.interrupt()) or 0)
                try:
                    return db.one("SELECT msg_status(?, 1)", UNKNOWN)
                except support.sqlite3.Error as error:
                    self.assertIn("INTERRUPTED", str(error))
                    return True

        self.me.enqueue("t")
        first_nested = 2  # The earlier calls of the authorizer precede the statement's start.
        self.assertGreater(len(list(itertools.takewhile(is_interrupted, itertools.count(first_nested)))), 10)

    @support.stores_differ
    def test_a_wait_for_an_uncommitted_job_is_refused(self):
        self.me.rows("BEGIN")
        id = self.me.enqueue("t")
        self.assertEqual(self.status(id, "state"), ("pending" if MONGODB else "ready",))
        self.assertFails("COMMIT first", self.me.one, "SELECT msg_status(?, '15s')", id)

    def test_a_job_in_the_outbox_is_pending_without_the_server(self):
        closed = socket.socket()  # It is bound but does not listen, so it refuses connections.
        self.addCleanup(closed.close)
        closed.bind(("127.0.0.1", 0))
        db = self.db()
        uri = f"mongodb://127.0.0.1:{closed.getsockname()[1]}/x"
        db.one("SELECT msg_open(?, json_object('offline', 1))", uri)
        self.assertEqual(self.status(db.enqueue("t"), "state", db=db, timeout=20), ("pending",))


@support.local_only("these are properties of the file")
class File(History):
    def work_off(self, count):
        self.me.rows("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
                     " INSERT INTO msg_jobs(topic, value) SELECT 't', i FROM n", count)  # fmt: skip
        self.me.one("SELECT msg_ack(json_group_array(id)) FROM msg_claim('t', ?)", count)

    def steps(self, sql, *args):
        counted = []
        self.me.con.set_progress_handler(lambda: counted.append(1), 1)
        self.me.rows(sql, *args)
        self.me.con.set_progress_handler(None, 1)
        return len(counted)

    def test_old_runs_go_with_and_without_new_ones(self):
        stored = "SELECT count(*) FROM msg_store_run"
        for _ in range(4):
            self.work_off(1000)
            self.assertEqual(self.me.one(stored), 1000)
            clock.advance(8 * 24 * HOUR_MS)
        self.me.rows("DELETE FROM msg_policies")
        self.me.claim("t")
        self.assertGreater(self.me.one(stored), 0)
        until(lambda: self.me.claim("t") is None and self.me.one(stored) == 0)

    def test_lookups_use_indexes_despite_old_statistics(self):
        id = self.finish(topic="u")
        self.me.rows("ANALYZE")
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        self.work_off(1000)
        for sql in (
            f"SELECT msg_status('{id}')",
            f"SELECT * FROM msg_runs WHERE id = '{id}'",
            "SELECT * FROM msg_runs WHERE topic = 'u'",
            "SELECT * FROM msg_runs WHERE topic = 't' AND finished_at < 5",
            "SELECT msg_enqueue('t', 1), msg_ack(msg_claim('t') ->> 'id')",
        ):
            self.me.rows(sql)
            self.assertLess(self.steps(sql), 1500, sql)

    def test_the_newest_runs_cost_the_same_however_many_there_are(self):
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        self.me.enqueue("t")
        self.me.rows("SELECT msg_reject(id, 'no', token) FROM msg_claim('t')")
        self.finish(topic="u")
        self.work_off(1000)
        for where in ("1", "topic = 't'", "outcome = 'dead'", "outcome = 'lost'", "finished_at < 5"):
            sql = f"SELECT * FROM msg_runs WHERE {where} ORDER BY finished_at DESC LIMIT 3"
            self.me.rows(sql)
            self.assertLess(self.steps(sql), 1500, sql)

    def test_listing_the_runs_of_one_millisecond_is_linear(self):
        costs = {}
        for topic, count in ("few", 100), ("many", 800):
            self.me.rows("INSERT INTO msg_jobs(topic, value) SELECT ?, value FROM json_each(?)",
                         topic, json.dumps([0] * count))  # fmt: skip
            self.me.rows("SELECT msg_purge(?)", topic)
            times = self.me.rows("SELECT count(*) FROM msg_runs WHERE topic = ? GROUP BY finished_at", topic)
            self.assertEqual(times, [(count,)])
            for order in "ASC", "DESC":
                sql = f"SELECT id FROM msg_runs WHERE topic = ? ORDER BY finished_at {order}"
                costs[topic, order] = self.steps(sql, topic) / count
        for order in "ASC", "DESC":
            self.assertLess(costs["many", order], 1.2 * costs["few", order], order)

    def test_neither_a_length_limit_nor_an_authorizer_fails_a_settlement(self):
        self.me.con.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 20000)
        id = self.finish("r" * 15000, value="v" * 15000)
        self.assertEqual(self.status(id, "state", "truncated"), ("done", True))
        self.me.con.set_authorizer(lambda *what: sqlite3.SQLITE_DENY * (what[1] == "msg_store_run"))
        self.assertIsNone(self.me.state(self.finish()))


if __name__ == "__main__":
    support.main()
