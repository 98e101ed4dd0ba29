"""A function acts once for each row that a statement shows, or the statement fails before it changes anything."""
# test-labels: one-layout

import contextlib
import random
import sqlite3

from support import Case, connect, local_only, main, stores_differ

# SQLite 3.38 merges even a MATERIALIZED expression into the query, unless it has an OFFSET.
KEPT = " LIMIT -1 OFFSET 0" if sqlite3.sqlite_version_info < (3, 39) else ""
ORDERS = """CREATE TABLE orders(id INTEGER PRIMARY KEY, total); CREATE TABLE sent(id PRIMARY KEY, job);
    INSERT INTO orders(total) VALUES (5), (3), (9), (1), (7);"""
ACTING = """send enqueue call request reply await claim ack ack_results release extend reject retry snooze cancel signal
    work serve answers listen unlisten pause_topic resume_topic purge redrive cache_invalidate cache_sync lock unlock"""


class Shop(Case):
    def setUp(self):
        super().setUp()
        self.shop = self.db()
        self.shop.con.executescript(ORDERS)

    def take_values(self):
        values = self.shop.column("SELECT value FROM msg_jobs ORDER BY value")
        self.shop.rows("DELETE FROM msg_jobs")
        return values

    def assertRefused(self, sql, advice):
        error = self.assertFails("MISUSE", self.shop.rows, sql)
        self.assertIn(advice, error)
        self.assertEqual(self.take_values(), [])


class SortedLimit(Shop):
    def test_a_call_under_a_sort_with_a_limit_is_refused(self):
        for sql in (
            "SELECT msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 2",
            "SELECT msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 2 OFFSET 1",
            "SELECT id FROM orders WHERE msg_enqueue('t', id) NOTNULL ORDER BY total LIMIT 2",
            "SELECT (SELECT msg_enqueue('t', id) FROM orders ORDER BY total)",
            "SELECT msg_enqueue('t', total) FROM orders GROUP BY total ORDER BY count(*) LIMIT 1",
            "INSERT INTO sent SELECT id, msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 2",
            "SELECT * FROM (SELECT msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 2)",
        ):
            with self.subTest(sql):
                self.assertRefused(sql, "SELECT msg_enqueue(...) FROM (SELECT ... ORDER BY ... LIMIT ...)")

    def test_an_earlier_call_of_the_statement_does_not_act_either(self):
        self.assertRefused(
            "SELECT msg_enqueue('t', 0) UNION ALL SELECT (SELECT msg_cancel(id) FROM orders ORDER BY total)",
            "msg_cancel",
        )

    def test_views_and_triggers_are_checked(self):
        bad = "SELECT msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 2"
        self.shop.rows(f"CREATE VIEW cheapest AS {bad}")
        self.shop.rows(f"CREATE TRIGGER announce AFTER INSERT ON sent BEGIN INSERT INTO orders(total) {bad}; END")
        self.assertRefused("SELECT * FROM cheapest", "ORDER BY")
        self.assertRefused("SELECT 1 IN cheapest", "ORDER BY")
        self.assertRefused("INSERT INTO sent VALUES (1, 1)", "ORDER BY")

    def test_a_trigger_sorts_in_a_subquery(self):
        """SQLite ignores the ORDER BY of a SELECT that stands alone in a trigger, and its program shows no sort."""
        self.shop.rows(
            """CREATE TRIGGER announce AFTER INSERT ON sent BEGIN
            SELECT msg_enqueue('t', id) FROM (SELECT id FROM orders ORDER BY total LIMIT 2); END"""
        )
        self.shop.rows("INSERT INTO sent VALUES (1, 1)")
        self.assertEqual(self.take_values(), [2, 4])

    def test_every_function_that_acts_is_checked_and_no_other(self):
        refused = set()
        for name, count in self.shop.rows(
            "SELECT name, max(narg) FROM pragma_function_list WHERE name GLOB 'msg_*' GROUP BY name"
        ):
            # The first call reaches the check, and the other one is only compiled.
            sql = f"""SELECT msg_cancel('{"f" * 24}') UNION ALL
                SELECT (SELECT {name}({", ".join(["id"] * count)}) FROM orders WHERE id < 0 ORDER BY total)"""
            try:
                self.shop.rows(sql)
            except sqlite3.OperationalError as error:
                self.assertIn(f"MISUSE: {name}: ", str(error))
                refused.add(name.removeprefix("msg_"))
        self.assertEqual(refused, set(ACTING.split()))

    def test_rows_that_are_chosen_first_are_acted_on(self):
        cheapest = "SELECT id FROM orders ORDER BY total LIMIT 2"
        for sql, values in (
            (f"SELECT msg_enqueue('t', id) FROM ({cheapest})", [2, 4]),
            (f"SELECT msg_enqueue('t', id) FROM ({cheapest}) ORDER BY id", [2, 4]),
            (f"SELECT msg_enqueue('t', id) FROM orders WHERE id IN ({cheapest})", [2, 4]),
            (f"WITH chosen AS ({cheapest}) SELECT msg_enqueue('t', id) FROM chosen", [2, 4]),
            (f"INSERT INTO sent SELECT id, msg_enqueue('t', id) FROM ({cheapest})", [2, 4]),
            (f"SELECT msg_enqueue('t', ({cheapest}))", [4]),
            ("SELECT msg_enqueue('t', id) FROM orders ORDER BY id DESC LIMIT 2", [4, 5]),
            ("SELECT msg_enqueue('t', id) FROM orders LIMIT 2 OFFSET 1", [2, 3]),
            ("SELECT msg_enqueue('t', id) FROM orders ORDER BY total", [1, 2, 3, 4, 5]),
        ):
            with self.subTest(sql):
                self.shop.rows(sql)
                self.assertEqual(self.take_values(), values)

    def test_the_newest_jobs_are_cancelled_by_a_subquery(self):
        self.shop.rows("SELECT msg_enqueue('t', id) FROM orders")
        newest = "FROM msg_jobs ORDER BY value DESC LIMIT 2"
        self.assertFails("MISUSE", self.shop.rows, f"SELECT msg_cancel(id) {newest}")
        self.assertEqual(self.shop.column(f"SELECT msg_cancel(id) FROM (SELECT id {newest})"), [1, 1])
        self.assertEqual(self.take_values(), [1, 2, 3])


class CopiedCalls(Shop):
    def test_a_copied_call_is_refused(self):
        jobs = "(SELECT id, msg_enqueue('t', id) AS job FROM orders)"
        for sql in (
            "SELECT msg_enqueue('t', id) AS job FROM orders WHERE job IS NOT NULL",
            "SELECT msg_enqueue('t', 1) job WHERE job NOTNULL",
            "SELECT MSG_ENQUEUE /* a comment */ ('t', id) AS job FROM orders WHERE job <> 'msg_enqueue()'",
            "SELECT \"msg_enqueue\"('t', id) AS msg_enqueue FROM orders WHERE msg_enqueue > '' -- msg_enqueue()",
            f"SELECT job, msg_status(job) FROM {jobs}",
            f"SELECT min(job), max(job) FROM {jobs}",
            f"INSERT INTO sent SELECT id, job FROM {jobs} WHERE job NOTNULL",
        ):
            with self.subTest(sql):
                self.assertRefused(sql, f"AS MATERIALIZED (SELECT msg_enqueue(...) AS result FROM ...{KEPT})")

    def test_calls_that_act_once_for_each_row_work(self):
        both = "(SELECT id FROM orders WHERE id = 1 UNION ALL SELECT total FROM orders WHERE id = 2)"
        upsert = "INSERT INTO sent VALUES (1, 1) ON CONFLICT DO UPDATE SET job = 2 RETURNING msg_enqueue('t', job)"
        for sql, values in (
            (
                f"""WITH calls AS MATERIALIZED (SELECT msg_enqueue('t', id) AS result FROM orders{KEPT})
                SELECT result, msg_status(result) FROM calls WHERE result NOTNULL""",
                [1, 2, 3, 4, 5],
            ),
            ("SELECT msg_enqueue('t', 1), [msg_enqueue]('t', 2), `Msg_Enqueue` ('t', 3)", [1, 2, 3]),
            ("SELECT 'it''s', \"a'b\", msg_enqueue('t', 1), msg_enqueue('t', 2) FROM (SELECT 1 \"a'b\")", [1, 2]),
            ("SELECT msg_enqueue('t', id) AS job FROM orders ORDER BY job", [1, 2, 3, 4, 5]),
            (f"SELECT msg_enqueue('t', id) FROM {both}", [1, 3]),
            (f"SELECT msg_enqueue('t', id) FROM {both} ORDER BY id", [1, 3]),
            (f"INSERT INTO msg_jobs(topic, value) SELECT 't', msg_enqueue('t', id) > '' FROM {both}", [1, 1, 1, 3]),
            ("SELECT json_group_array(msg_enqueue('t', id)) OVER (ORDER BY total) FROM orders", [1, 2, 3, 4, 5]),
            (upsert, [1]),
            (upsert, [2]),
        ):
            with self.subTest(sql):
                self.shop.rows(sql)
                self.assertEqual(self.take_values(), values)

    def test_the_calls_of_a_trigger_do_not_count_against_the_text(self):
        self.shop.rows(
            "CREATE TRIGGER announce AFTER INSERT ON sent BEGIN SELECT msg_enqueue('t', 2), msg_enqueue('t', 3); END"
        )
        self.shop.rows("INSERT INTO sent VALUES (1, msg_enqueue('t', 1))")
        self.assertEqual(self.take_values(), [1, 2, 3])

    @local_only("The check does not depend on the store.")
    def test_a_random_query_is_refused_exactly_if_it_would_send_too_much(self):
        sources = {
            "orders": 5,
            "(SELECT * FROM orders ORDER BY total LIMIT 3)": 3,
            "(SELECT orders.* FROM orders JOIN sent USING (id))": 2,
        }
        self.shop.rows(sent := "INSERT INTO sent(id) VALUES (1), (4)")
        tails = "", "ORDER BY total", "ORDER BY job", "WHERE job NOTNULL", "GROUP BY job", "GROUP BY id"
        uses = "*", "job, job", "DISTINCT job", "count(job)", "min(job), max(job)", "job, row_number() OVER ()"
        model, calls = connect(":memory:", load=False), []
        self.addCleanup(model.close)
        model.executescript(ORDERS + sent)
        model.create_function("msg_enqueue", 2, lambda topic, value: calls.append(value) or value)
        pick = random.Random(1).choice
        for _ in range(150):
            source = pick(list(sources))
            inner = f"SELECT id, msg_enqueue('t', id) AS job FROM {source} {pick(tails)}"
            sql = f"SELECT {pick(uses)} FROM ({inner}) {pick(('', 'WHERE job NOTNULL', 'ORDER BY length(job)'))}"
            calls.clear()
            model.execute(sql).fetchall()
            with self.subTest(sql):
                if len(calls) > sources[source]:
                    self.assertRefused(sql, "msg_enqueue")
                else:
                    self.shop.rows(sql)
                    self.assertEqual(self.take_values(), sorted(calls))


class CallsInWhere(Shop):
    def test_a_call_before_another_condition_or_a_join_is_refused(self):
        for sql in (
            "SELECT id FROM orders WHERE msg_enqueue('t', id) NOTNULL AND total > 5",
            "SELECT id FROM orders WHERE msg_enqueue('t', id) <> '' AND total IN (SELECT id FROM sent)",
            "SELECT o.id FROM orders o CROSS JOIN sent s ON s.id = o.id WHERE msg_enqueue('t', o.id) NOTNULL",
            "SELECT o.id FROM orders o CROSS JOIN orders p ON p.id = o.total WHERE msg_enqueue('t', o.id) NOTNULL",
            "SELECT id FROM orders WHERE msg_enqueue('t', id) NOTNULL AND msg_purge('other') = 0",
            "SELECT id FROM orders WHERE length(msg_enqueue('t', id)) AND total > 5",
            "SELECT job FROM (SELECT total, msg_enqueue('t', id) AS job FROM orders LIMIT 9) WHERE total > 5",
        ):
            with self.subTest(sql):
                self.assertRefused(sql, "call it in the select list")

    def test_a_claim_keeps_the_jobs_that_a_join_would_drop(self):
        self.shop.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', id FROM orders")
        error = self.assertFails("MISUSE", self.shop.rows, """
            SELECT j.value FROM msg_claim('t', 10) j JOIN orders o ON o.id = j.value
            WHERE o.total > 5 AND msg_ack(j.id, j.token)""")
        self.assertIn("msg_ack", error)
        self.assertEqual(self.shop.column("SELECT state FROM msg_jobs"), ["ready"] * 5)

    def test_a_call_that_is_tested_last_works(self):
        for sql in (
            "SELECT id FROM orders WHERE total > 5 AND msg_enqueue('t', id) NOTNULL",
            "SELECT (SELECT job FROM sent WHERE job > total) FROM orders "
            "WHERE total > 5 AND msg_enqueue('t', id) NOTNULL",
            "SELECT CASE WHEN msg_enqueue('t', id) NOTNULL AND total > 8 THEN 1 END FROM orders WHERE total > 5",
            "SELECT DISTINCT total > 0 FROM orders WHERE total > 5 AND msg_enqueue('t', id) NOTNULL",
            "INSERT INTO sent SELECT id, 1 FROM orders WHERE total > 5 AND msg_enqueue('t', id) NOTNULL",
        ):
            with self.subTest(sql):
                self.shop.rows(sql)
                self.assertEqual(self.take_values(), [3, 5])


@stores_differ
class RowsWithJobs(Shop):
    """An order arrives three times, and the program goes on after each error."""

    VALUES = "INSERT INTO sent VALUES (7, msg_enqueue('t', 7))"

    def deliver(self, sql):
        for _ in range(3):
            self.shop.rows("BEGIN")
            with contextlib.suppress(sqlite3.IntegrityError):
                self.shop.rows(sql)
            self.shop.rows("COMMIT")

    def assertOneJob(self):
        self.assertEqual(self.shop.column("SELECT id FROM sent"), [7])
        self.assertEqual(self.take_values(), [7])
        self.shop.rows("DELETE FROM sent")

    def test_each_advised_spelling_makes_one_job(self):
        for sql in (
            "INSERT INTO sent SELECT 7, msg_enqueue('t', 7)",
            "INSERT INTO sent SELECT 7, msg_enqueue('t', 7) WHERE NOT EXISTS (SELECT 1 FROM sent WHERE id = 7)",
            f"{self.VALUES} RETURNING id",
            "INSERT OR IGNORE INTO sent(id) VALUES (7) RETURNING msg_enqueue('t', id)",
        ):
            with self.subTest(sql):
                self.deliver(sql)
                self.assertOneJob()

    def test_a_send_for_a_row_that_may_be_skipped_is_refused(self):
        for sql in (
            self.VALUES.replace("INSERT", "INSERT OR IGNORE"),
            f"{self.VALUES} ON CONFLICT DO NOTHING",
            "INSERT OR FAIL INTO sent SELECT id, msg_enqueue('t', id) FROM orders",
            "DELETE FROM orders WHERE msg_enqueue('t', id) NOTNULL AND total > 5",
        ):
            with self.subTest(sql):
                self.assertRefused(sql, "INSERT INTO ... SELECT ..., msg_enqueue(...) WHERE NOT EXISTS (...)")

    def test_values_that_may_be_a_duplicate_are_refused_only_inside_a_transaction(self):
        for _ in range(2):
            self.shop.rows(self.VALUES)
            self.assertFails("UNIQUE", self.shop.rows, self.VALUES)
            self.assertOneJob()
            self.shop.rows("BEGIN")
            self.assertRefused(self.VALUES, "INSERT INTO ... SELECT ..., msg_enqueue(...) instead of VALUES")
            self.shop.rows("COMMIT")

    def test_values_that_cannot_be_a_duplicate_run_inside_a_transaction(self):
        self.deliver("INSERT INTO orders VALUES (NULL, msg_enqueue('t', 7))")
        self.assertEqual(self.take_values(), [7, 7, 7])

    def test_a_handler_may_insert_values_because_its_failure_rolls_back(self):
        for _ in range(3):
            self.shop.enqueue("webhook", max_attempts=1)
        self.shop.rows("SELECT msg_work('webhook', ?, json_object('max', 3))", self.VALUES)
        self.assertEqual(self.shop.one("SELECT msg_purge('webhook')"), 2)
        self.assertOneJob()

    def test_a_view_passes_its_rows_to_its_trigger(self):
        self.shop.con.executescript("""
            CREATE VIEW open_orders AS SELECT id, NULL AS job FROM orders WHERE total > 5;
            CREATE TRIGGER note INSTEAD OF UPDATE ON open_orders BEGIN INSERT INTO sent VALUES (new.id, new.job); END;
            UPDATE open_orders SET job = msg_enqueue('t', id)""")
        self.assertEqual(self.take_values(), [3, 5])


class Verdicts(Shop):
    SORTED = "SELECT msg_enqueue('t', id) FROM orders ORDER BY total LIMIT 1"

    def count_compilations(self):
        """Returns a list that gets an item whenever a call of msg_enqueue is compiled."""
        compiled = []

        def authorize(action, _, name, *rest):
            if action == sqlite3.SQLITE_FUNCTION and name == "msg_enqueue":
                compiled.append(name)
            return sqlite3.SQLITE_OK

        self.shop.con.set_authorizer(authorize)
        return compiled

    def test_a_statement_is_read_once(self):
        self.shop.enqueue("t")
        compiled = self.count_compilations()
        for sql in "VALUES (msg_enqueue('t', 1))", "SELECT msg_enqueue('t', id) FROM orders":
            self.shop.rows(sql)
            compiled.clear()
            for _ in range(3):
                self.shop.rows(sql)
            self.assertEqual(len(compiled), 3, sql)

    def test_a_plain_send_is_not_read(self):
        self.shop.enqueue("t")
        compiled = self.count_compilations()
        self.shop.rows("SELECT msg_enqueue('t', 'from where')")
        self.assertEqual(len(compiled), 1)

    def test_a_long_statement_is_read_once_for_all_its_calls(self):
        self.shop.enqueue("t")
        compiled = self.count_compilations()
        self.shop.rows(f"SELECT msg_enqueue('t', id) FROM orders /* {'x' * 100000} */")
        self.assertEqual(len(compiled), 2)

    def test_a_dropped_index_ends_the_verdict(self):
        self.shop.rows("CREATE INDEX by_total ON orders(total)")
        self.shop.rows(self.SORTED)
        self.assertEqual(self.take_values(), [4])
        self.plain().execute("DROP INDEX by_total")
        self.assertRefused(self.SORTED, "ORDER BY")

    def test_a_new_trigger_ends_the_verdict(self):
        insert = "INSERT INTO sent(job) VALUES (msg_enqueue('t', 0))"
        self.shop.rows(insert)
        self.assertEqual(self.take_values(), [0])
        body = f"INSERT INTO orders(total) {self.SORTED}"
        self.shop.rows(f"CREATE TRIGGER announce AFTER INSERT ON sent BEGIN {body}; END")
        self.assertRefused(insert, "ORDER BY")

    def test_many_statements_do_not_hide_a_wrong_one(self):
        for n in range(100):
            self.shop.rows(f"SELECT msg_cancel('{n + 1:024x}')")
        self.assertRefused(self.SORTED, "ORDER BY")

    def test_a_statement_that_cannot_be_read_runs(self):
        self.shop.enqueue("t", 0)
        answers = iter([sqlite3.SQLITE_OK])
        self.shop.con.set_authorizer(
            lambda action, _, name, *rest: (
                next(answers, sqlite3.SQLITE_DENY) if name == "msg_enqueue" else sqlite3.SQLITE_OK
            )
        )
        self.shop.rows("VALUES (msg_enqueue('t', 1))")
        self.assertEqual(self.take_values(), [0, 1])

    def test_an_open_pragma_does_not_act_again(self):
        unfinished = self.shop.con.execute("PRAGMA busy_timeout = 1111")
        self.addCleanup(unfinished.close)
        self.shop.rows("PRAGMA busy_timeout = 2222")
        self.shop.enqueue("t")
        self.assertEqual(self.shop.one("PRAGMA busy_timeout"), 2222)


if __name__ == "__main__":
    main()
