"""A comparison of a state or an outcome with a word that it never has fails, and a join with other words works."""

# test-labels: one-layout
import re

import support

STATES = "'ready', 'delayed', 'claimed', 'blocked', 'processed', 'dead' or 'expired'"
OUTCOMES = "'done', 'failed', 'lost', 'dead' or 'cancelled'"
COLUMNS = [("msg_jobs", "state", STATES), ("msg_messages", "state", STATES), ("msg_runs", "outcome", OUTCOMES)]
COLUMNS += [("temp.work", "state", STATES), ("msg_pending", "state", "'waiting' or 'refused'")]
TERMS = ["@ = $", "$ = @", "@ <> $", "$ != @", "@ IS $", "@ IS NOT $", "@ IN ($)", "@ IN (NULL, $)"]
TERMS += ["@ IN (SELECT $)", "@ COLLATE NOCASE = $", "@ COLLATE NOCASE IN ($, NULL)", "@ IS NOT NULL AND @ <> $"]


class StateWords(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()
        self.n.con.executescript("""
            CREATE VIRTUAL TABLE temp.work USING msg_jobs(value, state);
            CREATE TABLE orders(id TEXT, status TEXT);
            INSERT INTO orders VALUES ('3', 'paid'), ('4', 'ready');
            INSERT INTO msg_policies(topic, keep_ms) VALUES ('mail', '1d');
            INSERT INTO msg_jobs(topic, value, key) SELECT 'mail', value, value FROM json_each('[1, 2, 3, 4]');
            SELECT msg_ack(id, token) FROM msg_claim('mail');
            SELECT msg_reject(id, 'bad', token) FROM msg_claim('mail');
            SELECT id FROM msg_claim('mail', 1, '1h')""")

    def values(self, source: str, *args: object) -> list[int]:
        return sorted(self.n.column(f"SELECT value FROM {source}", *args))

    def test_a_wrong_word_fails_in_every_spelling(self) -> None:
        for table, column, valid in COLUMNS:
            for term in TERMS:
                sql = f"SELECT * FROM {table} WHERE {term.replace('@', column)} LIMIT 1"
                error = f"msg: INVALID: column {column} is compared with 'running', but it is always {valid}:"
                with self.subTest(sql):
                    self.assertFails(error, self.n.rows, sql.replace("$", "'running'"))
                    self.assertFails(error, self.n.rows, sql.replace("$", "?"), "running")

    def test_other_values_that_never_match_fail(self) -> None:
        for table, column, _ in COLUMNS:
            for value, shown in ("DEAD", "'DEAD'"), ("", "''"), ("dead\0", ""), (5, "a number"), (b"dead", "a blob"):
                for operator in "=", "<>":
                    sql = f"SELECT * FROM {table} WHERE {column} {operator} ?"
                    self.assertFails(f"is compared with {shown}", self.n.rows, sql, value)

    def test_a_refused_statement_changes_nothing(self) -> None:
        before = self.n.rows("SELECT * FROM msg_jobs"), self.n.rows("SELECT * FROM msg_runs")
        for sql in (
            "DELETE FROM msg_jobs WHERE topic = 'mail' AND state <> 'running'",
            "DELETE FROM msg_jobs WHERE state = 'ready' OR state = 'running'",
            "UPDATE msg_jobs SET priority = 1 WHERE state IS NOT 'running'",
            "SELECT msg_cancel(id) FROM msg_jobs WHERE state IN ('ready', 'running')",
            "SELECT msg_cancel(id) FROM msg_runs WHERE outcome IN ('dead', 'running')",
            "DELETE FROM msg_runs WHERE outcome <> 'running'",
        ):
            self.assertFails("'running'", self.n.rows, sql)
        self.assertEqual((self.n.rows("SELECT * FROM msg_jobs"), self.n.rows("SELECT * FROM msg_runs")), before)

    def test_valid_words_and_null_work(self) -> None:
        for term, word, jobs, runs in (
            ("@ = $", "dead", [2], [2]),
            ("@ IS $", "dead", [2], [2]),
            ("@ <> $", "dead", [3, 4], [1]),
            ("@ IS NOT $", "dead", [3, 4], [1]),
            ("@ NOT IN ($)", "dead", [3, 4], [1]),
            ("@ IN ($, NULL)", "dead", [2], [2]),
            ("@ IN (SELECT $ WHERE 0)", "dead", [], []),
            ("@ = $ COLLATE NOCASE", "DEAD", [2], [2]),
            ("@ COLLATE NOCASE = $", "DEAD", [2], [2]),
            ("@ COLLATE NOCASE <> $", "DEAD", [3, 4], [1]),
            ("@ COLLATE NOCASE IN ($, 'dead')", "DEAD", [2], [2]),
            ("@ LIKE $", "DEAD", [2], [2]),
            ("@ > $", "do", [4], [1]),
            ("+@ <> $", "running", [2, 3, 4], [1, 2]),
            ("($ = 'all' OR @ = $)", "all", [2, 3, 4], [1, 2]),
            ("@ = $", None, [], []),
            ("@ IS NOT $", None, [2, 3, 4], [1, 2]),
        ):
            for table, column, expected in ("msg_jobs", "state", jobs), ("msg_runs", "outcome", runs):
                source = f"{table} WHERE {term.replace('@', column)}"
                with self.subTest(source, word=word):
                    self.assertEqual(self.values(source.replace("$", "?1"), word), expected)
                    self.assertEqual(self.values(source.replace("$", self.n.one("SELECT quote(?)", word))), expected)

    @support.stores_differ
    def test_a_view_of_jobs_and_runs_takes_the_words_of_both(self) -> None:
        both = "SELECT value, state FROM msg_jobs UNION ALL SELECT value, outcome FROM msg_runs"
        self.n.rows(f"CREATE TEMP VIEW every_job AS {both}")
        rows = self.n.rows("SELECT value, state FROM every_job")
        self.n.rows("CREATE TABLE copy AS SELECT * FROM every_job")
        self.assertCountEqual(rows, [(1, "done"), (2, "dead"), (2, "dead"), (3, "claimed"), (4, "ready")])
        for term in (*TERMS, "@ NOT IN ($, 'dead')", "@ IN ($, 'done', 'ready')"):
            where = f"WHERE {term.replace('@', 'state')}"
            for word in re.findall(r"'(\w+)'", STATES + OUTCOMES):
                with self.subTest(term, word=word):
                    expected = self.values(f"copy {where}".replace("$", "?"), word)
                    self.assertEqual(self.values(f"every_job {where}".replace("$", "?"), word), expected)
                    self.assertEqual(self.values(f"every_job {where}".replace("$", f"'{word}'")), expected)
        self.assertFails("compared with 'running'", self.values, "every_job WHERE state = 'running'")

    @support.stores_differ
    def test_a_word_of_the_other_table_matches_nothing_in_an_edit(self) -> None:
        for sql, word, count in (
            ("UPDATE msg_jobs SET priority = 1 WHERE state = ?", "done", 0),
            ("UPDATE msg_jobs SET priority = 1 WHERE state <> ?", "done", 3),
            ("DELETE FROM msg_runs WHERE outcome = ?", "ready", 0),
            ("DELETE FROM msg_runs WHERE outcome IN (?, 'done')", "ready", 1),
            ("DELETE FROM msg_jobs WHERE state IN (?, 'lost')", "done", 0),
            ("DELETE FROM msg_jobs WHERE state IN (?, 'dead')", "done", 1),
        ):
            self.assertEqual(self.n.con.execute(sql, [word]).rowcount, count, sql)
        self.assertEqual(self.values("msg_jobs"), [3, 4])

    def test_a_list_of_outcomes_keeps_the_other_terms_and_the_order(self) -> None:
        source = "msg_runs WHERE outcome IN ('dead', 'lost', 'done') AND topic = lower(?) AND finished_at > 5"
        self.assertEqual(self.values(source, "MAIL"), [1, 2])
        more = " AND value LIKE '2%' AND sent_at > 5 AND outcome <> ?"
        self.assertEqual(self.values(source + more, "MAIL", "done"), [2])
        self.assertEqual(self.values(source, "OTHER"), [])
        times = self.n.column(f"SELECT finished_at FROM {source} ORDER BY finished_at DESC", "MAIL")
        self.assertEqual(times, sorted(self.n.column("SELECT finished_at FROM msg_runs"), reverse=True))

    def test_a_join_may_compare_with_the_words_of_an_application(self) -> None:
        for source, expected in (
            ("orders JOIN msg_jobs ON state = status", [4]),
            ("orders CROSS JOIN msg_jobs ON state IS status", [4]),
            ("orders CROSS JOIN msg_jobs ON key = orders.id AND state <> status", [3]),
            ("orders JOIN msg_jobs ON state = status WHERE status = 'paid'", []),
            ("orders LEFT JOIN msg_jobs ON state = status WHERE value NOT NULL", [4]),
            ("msg_jobs WHERE EXISTS (SELECT 1 FROM orders WHERE status = state)", [4]),
            ("msg_jobs WHERE +state IN (SELECT status FROM orders)", [4]),
            ("orders CROSS JOIN msg_runs ON outcome = status", []),
            ("orders CROSS JOIN msg_runs ON outcome <> status", [1, 1, 2, 2]),
            ("orders CROSS JOIN msg_pending ON state = status", []),
        ):
            with self.subTest(source):
                self.assertEqual(self.values(source), expected)


if __name__ == "__main__":
    support.main()
