"""A claim keeps only the jobs whose id or token the statement reads."""

import sqlite3

from support import HOUR_MS, Case, clock, main, until

CLAIM = f"msg_claim('mail', 10, {HOUR_MS})"
READY, CLAIMED = ("ready", 0), ("claimed", 1)


class Mail(Case):
    def setUp(self):
        super().setUp()
        self.worker = self.db()
        self.worker.rows("PRAGMA journal_mode = wal")
        self.worker.con.executescript("CREATE TABLE kinds(kind); INSERT INTO kinds VALUES ('bill')")
        for n, kind in enumerate(("welcome", "bill", "news", "bill")):
            self.worker.rows(
                "INSERT INTO msg_jobs(topic, value, key) VALUES ('mail', json_object('kind', ?), ?)", kind, str(n)
            )

    def jobs(self):
        return self.worker.rows("SELECT state, attempts FROM msg_jobs ORDER BY key")

    def release_all(self):
        self.worker.rows("SELECT msg_release(id, NULL, NULL, 1) FROM msg_jobs WHERE state = 'claimed'")

    def assertUntouched(self):
        """The local store remembers attempts that were rolled back, so only another claim shows them."""
        self.assertEqual(self.jobs(), [READY] * 4)
        self.assertEqual(self.worker.rows(f"SELECT key, attempts FROM {CLAIM}"), [(str(n), 1) for n in range(4)])
        self.release_all()


class RejectedJobs(Mail):
    def test_jobs_that_a_condition_rejects_return_to_their_place(self):
        for rest in (
            "WHERE value ->> 'kind' = 'bill'",
            "WHERE key = '1' OR value LIKE '%bill%'",
            "WHERE key NOT IN ('0', '2')",
            "JOIN kinds ON kind = value ->> 'kind'",
            "WHERE renew = 1 AND value ->> 'kind' = 'bill' ORDER BY key",
        ):
            for column in "id", "token":
                with self.subTest(rest=rest, column=column):
                    self.assertEqual(self.worker.column(f"SELECT key, {column} FROM {CLAIM} {rest}"), ["1", "3"])
                    self.assertEqual(self.jobs(), [READY, CLAIMED, READY, CLAIMED])
                    self.release_all()
                    self.assertUntouched()

    def test_the_token_decides_if_a_condition_compares_the_id(self):
        self.worker.rows("CREATE TABLE orders AS SELECT id AS job, value ->> 'kind' AS kind FROM msg_jobs")
        for rest in (
            "JOIN orders ON job = id WHERE kind = 'bill'",
            "WHERE id IN (SELECT job FROM orders) AND value ->> 'kind' = 'bill'",
        ):
            with self.subTest(rest):
                self.assertEqual(self.worker.column(f"SELECT key, id, token FROM {CLAIM} {rest}"), ["1", "3"])
                self.assertEqual(self.jobs(), [READY, CLAIMED, READY, CLAIMED])
                self.release_all()

    def test_a_claim_with_a_subquery_survives_the_commits_of_others(self):
        other = self.db()
        self.worker.con.create_function("commit_elsewhere", 0, lambda: len(other.enqueue("other")))
        bills = "SELECT id FROM msg_jobs WHERE value ->> 'kind' = 'bill' AND commit_elsewhere()"
        self.assertEqual(self.worker.column(f"SELECT key, token FROM {CLAIM} WHERE id IN ({bills})"), ["1", "3"])

    def test_the_release_survives_the_commits_of_others(self):
        other = self.db()
        self.worker.con.create_function("commit_elsewhere", 0, lambda: len(other.enqueue("other", key="z")))
        sql = f"SELECT key, token, commit_elsewhere() FROM {CLAIM} JOIN kinds ON kind = value ->> 'kind'"
        self.assertEqual(self.worker.column(sql), ["1", "3"])
        self.assertEqual(self.jobs()[:4], [READY, CLAIMED, READY, CLAIMED])

    def test_a_job_on_its_last_attempt_does_not_die(self):
        self.worker.enqueue("once", "{}", max_attempts=1)
        for _ in range(3):
            self.assertFails("INVALID", self.worker.rows, "SELECT id FROM msg_claim('once') WHERE value ->> 'kind'")
        self.assertEqual(self.worker.claim("once")["attempts"], 1)

    def test_offset_and_limit_keep_only_their_rows(self):
        self.assertEqual(self.worker.column(f"SELECT key, id FROM {CLAIM} LIMIT 2 OFFSET 1"), ["1", "2"])
        self.assertEqual(self.jobs(), [READY, CLAIMED, CLAIMED, READY])

    def test_rows_that_nobody_fetches_are_released(self):
        self.worker.con.execute(f"SELECT id FROM {CLAIM}").close()
        self.assertEqual(self.jobs(), [CLAIMED, READY, READY, READY])

    def test_a_statement_that_uses_neither_id_nor_token_may_not_reject_jobs(self):
        for columns in "key", "value", "count(*)":
            for rest in (
                "WHERE key = '2'",
                "WHERE key + 0 = 2",
                "WHERE key BETWEEN '0' AND '9' AND key + 0 = 2",
                "WHERE value ->> 'kind' = 'bill'",
                "WHERE priority > 0 AND value ->> 'kind' = 'bill'",
                "WHERE key NOT IN ('0', '2')",
                "JOIN kinds ON kinds.rowid = value ->> 'kind'",
            ):
                with self.subTest(columns=columns, rest=rest):
                    error = self.assertFails("MISUSE", self.worker.rows, f"SELECT {columns} FROM {CLAIM} {rest}")
                    self.assertIn("select id or token", error)
        self.assertUntouched()

    def test_conditions_that_are_tested_before_leasing_lease_only_their_rows(self):
        for condition in (
            "key IN ('1', '3')",
            "key = '1' OR key = '3'",
            "key BETWEEN '1' AND '3' AND key <> '2'",
            "value LIKE '%bill%' AND renew = 1",
        ):
            for claim in CLAIM, f"msg_claim('mail', 2, {HOUR_MS})":  # A job that is dropped later would use up the 2.
                self.assertEqual(self.worker.column(f"SELECT key, id FROM {claim} WHERE {condition}"), ["1", "3"])
                self.assertEqual(self.jobs(), [READY, CLAIMED, READY, CLAIMED])
                self.release_all()

    def test_a_released_job_is_not_renewed(self):
        self.worker.con.executescript("CREATE TEMP TABLE seen(id, token)")
        self.worker.rows(f"INSERT INTO seen SELECT id, token FROM {CLAIM} WHERE renew = 1 AND key || '' = '1'")
        states = """SELECT msg_claim_timeout(j.id, seen.token, 60000) FROM seen, msg_jobs j ORDER BY key"""
        self.assertEqual(self.worker.column(states), [0, 1, 0, 0])

    def test_a_rollback_counts_only_the_attempts_that_were_read(self):
        self.worker.rows("BEGIN IMMEDIATE")
        self.worker.rows(f"SELECT id FROM {CLAIM} WHERE value ->> 'kind' = 'bill'")
        self.worker.rows("ROLLBACK")
        attempts = self.worker.column(f"SELECT attempts FROM {CLAIM} ORDER BY key")
        self.assertEqual(attempts, [1, 2, 1, 2])

    def test_another_worker_gets_the_rejected_jobs_after_the_commit(self):
        self.worker.rows(f"CREATE TABLE mine AS SELECT id, token FROM {CLAIM} WHERE value ->> 'kind' = 'bill'")
        self.assertEqual(self.db().column(f"SELECT key FROM {CLAIM}"), ["0", "2"])
        self.assertEqual(self.worker.column("SELECT msg_ack(id, token) FROM mine"), [1, 1])

    def test_a_cursor_may_outlive_its_node_and_its_connection(self):
        for end in lambda db: db.rows("SELECT msg_close()"), lambda db: db.close():
            db = self.db()
            rows = db.con.execute(f"SELECT id FROM msg_claim('mail', 2, {HOUR_MS}) WHERE key IN ('0', '1') OR 1")
            before = self.jobs().count(CLAIMED)
            end(db)
            del rows
            self.assertIn(self.jobs().count(CLAIMED), (before - 1, before))


class NothingRead(Mail):
    NONE = f"SELECT id, token FROM {CLAIM} WHERE value ->> 'kind' = 'none'"

    def assertRejectsAll(self, sql):
        error = self.assertFails("INVALID", self.worker.rows, sql)
        self.assertIn("msg_contains", error)
        self.assertIn("id IN (SELECT", error)

    def test_the_error_costs_no_attempt(self):
        self.worker.rows("CREATE TABLE mine(id, token)")
        for sql in self.NONE, f"INSERT INTO mine {self.NONE}", f"CREATE TEMP TABLE job AS {self.NONE}":
            for end in None, "COMMIT", "ROLLBACK":
                with self.subTest(sql=sql, end=end):
                    if end:
                        self.worker.rows("BEGIN IMMEDIATE")
                    self.assertRejectsAll(sql)
                    if end:
                        self.worker.rows(end)
                    self.assertUntouched()

    def test_the_advice_works(self):
        self.assertRejectsAll("SELECT id FROM msg_claim('mail') WHERE value ->> 'kind' = 'bill'")
        bills = "id IN (SELECT id FROM msg_jobs WHERE value ->> 'kind' = 'bill')"
        for condition, key in ("""msg_contains(value, '{"kind": "bill"}')""", "1"), (bills, "3"):
            self.assertEqual(self.worker.column(f"SELECT key, id FROM msg_claim('mail') WHERE {condition}"), [key])

    def test_an_empty_claim_is_no_error(self):
        self.assertEqual(self.worker.rows("SELECT id FROM msg_claim('other') WHERE value ->> 'kind' = 'bill'"), [])

    def test_a_statement_that_has_read_a_job_does_not_fail(self):
        self.assertEqual(len(self.worker.rows(f"SELECT id, token FROM msg_claim('mail') UNION ALL {self.NONE}")), 1)
        self.assertEqual(self.jobs(), [CLAIMED, READY, READY, READY])

    def test_a_subquery_that_has_read_a_job_does_not_fail(self):
        self.worker.rows("INSERT INTO kinds VALUES ('none')")
        ids = self.worker.column(f"SELECT (SELECT id FROM {CLAIM} WHERE value ->> 'kind' = kind) FROM kinds")
        self.assertEqual([id is None for id in ids], [False, True])
        self.assertEqual(self.jobs(), [READY, CLAIMED, READY, READY])


class RefusedClaims(Mail):
    def test_a_claim_under_a_sort_with_a_limit_is_refused(self):
        for columns in "id, token", "value":
            error = self.assertFails("MISUSE", self.worker.rows, f"SELECT {columns} FROM {CLAIM} ORDER BY key LIMIT 1")
            self.assertIn("WHERE id IN (SELECT id FROM msg_jobs", error)
        self.assertUntouched()

    def test_a_copied_claim_is_refused(self):
        twice = "WITH j AS {} (SELECT * FROM msg_claim('mail', 2){}) SELECT id, (SELECT count(*) FROM j) FROM j"
        error = self.assertFails("MISUSE", self.worker.rows, twice.format("NOT MATERIALIZED", ""))
        self.assertUntouched()
        offset = " LIMIT -1 OFFSET 0" if "OFFSET" in error else ""
        self.assertEqual(len(self.worker.rows(twice.format("MATERIALIZED", offset))), 2)
        self.assertEqual(self.jobs(), [CLAIMED, CLAIMED, READY, READY])

    def test_a_subquery_chooses_the_jobs(self):
        last = "SELECT id FROM msg_jobs WHERE topic = 'mail' AND state = 'ready' ORDER BY key DESC LIMIT 2"
        keys = self.worker.column(f"SELECT key, id FROM {CLAIM} WHERE id IN ({last}) ORDER BY key DESC")
        self.assertEqual(keys, ["3", "2"])
        self.assertEqual(self.jobs(), [READY, READY, CLAIMED, CLAIMED])


class Interrupts(Mail):
    def test_the_jobs_of_an_interrupted_claim_are_not_renewed(self):
        leased = []
        self.worker.con.create_function("cancel", 2, lambda *claim: (leased.append(claim), self.worker.interrupt())[1])
        with self.assertRaisesRegex(sqlite3.OperationalError, "interrupted"):
            self.worker.rows(f"SELECT cancel(id, token) FROM {CLAIM} WHERE renew = 1")
        self.assertEqual(self.worker.one("SELECT msg_claim_timeout(?, ?, 60000)", *leased[0]), 0)
        clock.advance(HOUR_MS + 1000)
        other, keys = self.db(), []
        until(lambda: keys.extend(other.column(f"SELECT key FROM {CLAIM}")) or len(keys) == 4)


if __name__ == "__main__":
    main()
