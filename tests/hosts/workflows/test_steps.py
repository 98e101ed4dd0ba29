"""msg_steps: a step commits with the host's rows, belongs to one claim, and lasts as long as its job."""

import json
import sqlite3

import support
from support import HOUR_MS, MONGODB, clock, local_only

MIB = 1 << 20


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.me, self.other = self.db(), self.db()
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.rows("CREATE TABLE done(value)")

    def claim(self, lease_ms=HOUR_MS, renew=0):
        [job] = self.me.rows("SELECT id, token FROM msg_claim('t', 1, ?) WHERE renew = ?", lease_ms, renew)
        return job

    def start(self, **options):
        self.me.enqueue("t", 1, **options)
        return self.claim()

    def record(self, job, name, result=None, db=None):
        (db or self.me).rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ?)", *job, name, result)

    def steps(self, job, db=None):
        return (db or self.other).rows("SELECT name, result FROM msg_steps WHERE id = ?", job[0])

    def assertRefused(self, code, job, name="a", result=None, db=None):
        self.assertFails(f"msg: {code}:", self.record, job, name, result, db, kind=sqlite3.IntegrityError)


class Recording(Case):
    def test_a_step_commits_and_rolls_back_with_the_transaction(self):
        job = self.start()
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO done VALUES ('undone')")
        self.record(job, "a", 1)
        self.assertEqual((self.steps(job, self.me), self.steps(job)), ([("a", 1)], []))
        self.me.rows("ROLLBACK")
        self.assertEqual(self.steps(job, self.me), [])

        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO done VALUES ('kept')")
        self.record(job, "a", 2)
        self.me.rows("SAVEPOINT s")
        self.record(job, "b", 3)
        self.me.rows("ROLLBACK TO s")
        self.me.rows("COMMIT")
        self.assertEqual((self.steps(job), self.other.column("SELECT * FROM done")), ([("a", 2)], ["kept"]))

    def test_a_statement_that_fails_records_none_of_its_steps(self):
        job = self.start()
        self.me.rows("BEGIN")
        self.record(job, "a")
        sql = "INSERT OR IGNORE INTO msg_steps(id, token, name) VALUES (?1, ?2, 'b'), (?1, ?2, 'a')"
        self.assertFails("already has the step 'a'", self.me.rows, sql, *job)
        self.me.rows("COMMIT")
        self.assertEqual(self.steps(job), [("a", None)])

    def test_the_first_result_stays(self):
        job = self.start()
        self.record(job, "a", 1)
        self.assertRefused("EXISTS", job, result=2)
        self.me.rows("SELECT msg_release(?1, ?2)", *job)
        self.assertRefused("EXISTS", self.claim(), result=3, db=self.other)
        self.assertEqual(self.steps(job), [("a", 1)])

    def test_a_step_needs_the_claim(self):
        job = self.start()
        self.assertRefused("LOCKED", (job[0], "1" * 24))
        self.assertRefused("LOCKED", ("1" * 24, job[1]))
        clock.advance(2 * HOUR_MS)
        later = self.claim()
        self.assertRefused("LOCKED", job)
        lapsed = "INSERT OR IGNORE INTO msg_steps(id, token, name) VALUES (?, ?, 'a')"
        self.assertFails("msg: LOCKED:", self.me.rows, lapsed, *job)
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO msg_acks(id, token, action) VALUES (?, ?, 'release')", *later)
        self.assertRefused("LOCKED", later)
        self.me.rows("COMMIT")
        last = self.claim()
        self.other.rows("SELECT msg_cancel(?)", job[0])
        self.assertRefused("LOCKED", last)

    def test_a_lapsed_claim_counts(self):
        for renew in 0, 1:
            self.me.enqueue("t")
            job = self.claim(renew=renew)
            clock.advance(2 * HOUR_MS)
            self.other.rows("SELECT msg_claim('another')")  # This returns the job to its queue.
            self.record(job, "a", None)
            self.assertEqual(self.steps(job), [("a", None)])
            self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)

    def test_a_job_that_is_still_in_the_dispatch_buffer_takes_steps(self):
        db = self.db("fast", {"dispatch": "concurrent"})
        for _ in range(20):
            db.enqueue("t")
            [job] = db.rows("SELECT id, token FROM msg_claim('t', 1, ?, 9000)", HOUR_MS)
            self.record(job, "a", 1, db)
            self.assertEqual(self.steps(job), [("a", 1)])

    def test_results_keep_their_type(self):
        job = self.start()
        values = [None, 0, -(2**63), 0.1, 2.0, float("inf"), "", "5", "ä\0$x", b"", b"\0\xff", "x" * MIB, b"y" * MIB]
        read = "SELECT result, result_type FROM msg_steps WHERE id = ? AND name = ?"
        for i, value in enumerate(values):
            expected = repr([(value, self.me.one("SELECT typeof(?)", value))])
            self.me.rows("BEGIN")
            self.record(job, str(i), value)
            self.assertEqual(repr(self.me.rows(read, job[0], str(i))), expected)
            self.me.rows("COMMIT")
            self.assertEqual(repr(self.other.rows(read, job[0], str(i))), expected)
        self.me.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'j', json('[1]'))", *job)
        self.assertEqual(self.other.rows(read, job[0], "j"), [("[1]", "json")])
        self.assertEqual(self.other.one("SELECT json_array(result) FROM msg_steps WHERE name = 'j'"), "[[1]]")

    def test_bad_input_is_refused_and_stores_nothing(self):
        job = self.start()
        for text, name, result in [
            ("has 1048577 bytes, and the limit is 1048576", "a", "x" * (MIB + 1)),
            ("msg: TOOBIG:", "a", b"x" * (MIB + 1)),
            ("give 1 to 255 bytes", "", 1),
            ("give 1 to 255 bytes", "ä" * 128, 1),
            ("column name is null", None, 1),
            ("column name is integer", 5, 1),
            ("NUL", "a\0b", 1),
        ]:
            self.assertFails(text, self.record, job, name, result)
        self.assertFails("column token is null", self.record, (job[0], None), "a")
        insert = "INSERT INTO msg_steps(id, token, name, recorded_at) VALUES (?, ?, {}, {})"
        self.assertFails("UTF-8", self.me.rows, insert.format("CAST(x'ff' AS TEXT)", "NULL"), *job)
        self.assertFails("leave them NULL", self.me.rows, insert.format("'a'", 5), *job)
        self.assertEqual(self.steps(job), [])
        self.record(job, "a")
        self.assertFails("not a dead letter", self.me.rows, "DELETE FROM msg_steps")
        self.assertFails("takes no UPDATE", self.me.rows, "UPDATE msg_steps SET result = 1")


class Reading(Case):
    def test_steps_are_found_by_job_and_name_and_come_in_order(self):
        names = ["z", "$set", "a/b", "a", "ä" * 127, "'; --", "~"]
        first, second = self.start(), self.start()
        for i, name in enumerate(names):
            self.record(first, name, i)
            clock.advance(5)
        self.record(second, "a", "other")
        self.assertEqual(self.steps(first), [(name, i) for i, name in enumerate(names)])
        for i, name in enumerate(names):
            self.assertEqual(
                self.other.column("SELECT result FROM msg_steps WHERE id = ? AND name = ?", first[0], name), [i]
            )
        self.assertEqual(self.other.column("SELECT result FROM msg_steps WHERE name = 'a'"), [3, "other"])
        self.assertEqual(self.other.one("SELECT count(*) FROM msg_steps WHERE id IN (?, ?)", first[0], second[0]), 8)
        counts = "SELECT count(s.name) FROM msg_jobs j LEFT JOIN msg_steps s ON s.id = j.id GROUP BY j.id ORDER BY 1"
        self.assertEqual(self.other.column(counts), [1, 7])
        [(token, at)] = self.other.rows("SELECT token, recorded_at FROM msg_steps WHERE id = ?", second[0])
        self.assertEqual(token, second[1])
        self.assertAlmostEqual(at, clock.now_ms(), delta=60_000)
        for id in None, 5, "nonsense", "0" * 24:
            self.assertEqual(self.steps((id,)), [])

    def test_another_queue_does_not_see_them(self):
        job = self.start()
        self.record(job, "a")
        elsewhere = self.db(options={"queue": "elsewhere"})
        self.assertEqual((self.steps(job, elsewhere), elsewhere.rows("SELECT * FROM msg_steps")), ([], []))
        self.assertRefused("LOCKED", job, "b", db=elsewhere)

    @support.fresh_database
    def test_a_queue_without_steps_stores_nothing_for_them(self):
        job = self.start()
        self.assertEqual(self.steps(job) + self.me.rows("SELECT * FROM msg_steps"), [])
        self.me.rows("SELECT msg_status(?)", job[0])
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)
        self.assertNotRegex(self.me.dump(), "step|progress")

    def test_a_table_of_the_user_comes_first(self):
        self.start()
        self.me.rows("CREATE TABLE msg_steps AS SELECT 'mine'")
        self.assertEqual(self.me.rows("SELECT * FROM msg_steps"), [("mine",)])

    @local_only("The mongo tests count the documents that a step reads.")
    def test_the_cost_of_a_step_does_not_grow_with_their_number(self):
        job, costs, ticks = self.start(), {}, []
        self.me.con.set_progress_handler(lambda: ticks.append(1), 1)
        self.me.rows("BEGIN")
        for i in range(2000):
            ticks.clear()
            self.assertEqual(self.me.rows("SELECT result FROM msg_steps WHERE id = ? AND name = ?", job[0], str(i)), [])
            self.record(job, str(i))
            costs[i] = len(ticks)
        self.me.rows("COMMIT")
        self.assertLess(costs[1999], 2 * costs[10])


class Lifetime(Case):
    def test_steps_last_through_every_ending_but_the_last(self):
        self.me.enqueue("t", "member", part_of="s")
        self.me.enqueue("t", "waiter", wait_for="s")
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *self.claim())
        self.me.enqueue("t", group="g")
        self.me.enqueue("t", recipient=self.me.one("SELECT msg_config('sender_id')"))
        self.me.enqueue("t")
        endings = [
            ["SELECT msg_retry(?1, 'boom', ?2)"],
            [
                "SELECT msg_snooze(?1, '1m', ?2)",
                "UPDATE msg_jobs SET deliver_at = 1, priority = 5 WHERE id = ?1 AND ?2 NOT NULL",
            ],
            ["SELECT ?1, ?2"],  # The lease ends.
            ["SELECT msg_reject(?1, 'no', ?2)"],
            ["SELECT msg_release(?1, ?2)"],
        ]
        for i, statements in enumerate(endings):
            jobs = [self.claim() for _ in range(4)]
            for job in jobs:
                self.record(job, str(i), i)
                for sql in statements:
                    self.me.rows(sql, *job)
                self.assertEqual(self.steps(job), [(str(k), k) for k in range(i + 1)])
            self.me.rows("SELECT msg_redrive('t')")
            clock.advance(2 * HOUR_MS)
        for _ in range(4):
            job = self.claim()
            self.assertEqual(len(self.steps(job)), len(endings))
            self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)
            self.assertEqual(self.steps(job), [])

    @support.stores_differ
    def test_steps_go_with_their_job_and_a_new_job_with_its_id_has_none(self):
        for i, removal in enumerate(
            [
                "SELECT msg_cancel(?)",
                "DELETE FROM msg_jobs WHERE id = ?",
                "SELECT msg_release(?), msg_purge('t')",
            ]
        ):
            job = self.start(id=f"{i + 1:024}")
            self.record(job, "a", "old")
            self.me.rows(removal, job[0])
            self.assertEqual(self.other.rows("SELECT * FROM msg_steps"), [])
            self.assertTrue(MONGODB or self.me.one("SELECT count(*) FROM msg_store_step") == 0)
            clock.advance(5)
            job = self.start(id=job[0])
            self.assertEqual(self.steps(job), [])
            self.record(job, "a", "new")
            self.assertEqual(self.steps(job), [("a", "new")])
            self.me.rows("SELECT msg_cancel(?)", job[0])

    def test_a_step_and_the_acknowledgement_can_share_a_transaction(self):
        job = self.start()
        self.me.rows("BEGIN")
        self.record(job, "a")
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)
        self.me.rows("COMMIT")
        self.assertEqual((self.other.rows("SELECT * FROM msg_jobs"), self.steps(job)), ([], []))

    @local_only("The tables belong to the local store.")
    def test_tables_from_a_migration_get_their_trigger_at_first_use(self):
        self.assertLessEqual(
            {"msg_store_step", "msg_store_progress"}, set(json.loads(self.me.one("SELECT msg_create_tables()")))
        )
        job = self.start()
        self.record(job, "a")
        self.plain().execute("DELETE FROM msg_store_message")
        self.assertEqual(self.me.rows("SELECT * FROM msg_store_step"), [])


if __name__ == "__main__":
    support.main()
