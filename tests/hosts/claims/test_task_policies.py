"""msg_task_retries and msg_task_history store what the code of tasks declares, and write nothing else."""

import json

import support

WEEK_MS = 7 * 86_400_000


class TaskPolicies(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db()

    def retries(self, tasks):
        return self.n.one("SELECT msg_task_retries(?)", json.dumps(tasks))

    def history(self, *topics):
        return self.n.one("SELECT msg_task_history(?)", json.dumps(topics))

    def rows(self, columns="max_attempts, backoff_ms, backoff_max_ms, keep_ms"):
        return {topic: values for topic, *values in self.n.rows(f"SELECT topic, {columns} FROM msg_policies")}

    def test_the_own_row_follows_the_options_and_is_removed_when_it_is_empty(self):
        tasks = {"über": {"max_attempts": 2, "backoff_ms": "1m", "backoff_max_ms": None}, "plain": {}}
        self.assertEqual([self.retries(tasks), self.retries(tasks)], [1, 0])
        self.assertEqual(self.rows(), {"[ü]ber": [2, 60000, None, None]})
        self.assertEqual(self.db("other").one("SELECT msg_policy('über', 'max_attempts')"), 2)
        self.assertEqual([self.retries({}), self.retries({"über": {"backoff_max_ms": 5}})], [0, 1])
        self.assertEqual(self.rows(), {"[ü]ber": [None, None, 5, None]})
        self.assertEqual((self.retries({"über": {}}), self.rows()), (1, {}))

    def test_a_row_keeps_its_other_columns(self):
        self.n.rows("INSERT INTO msg_policies(topic, paused, rate_per_s, max_attempts) VALUES ('[a]', 1, 0.5, 9)")
        self.assertEqual([self.history("a"), self.retries({"a": {}})], [1, 1])
        self.assertEqual(self.rows("paused, rate_per_s, max_attempts, keep_ms"), {"[a]": [1, 0.5, None, WEEK_MS]})

    def test_a_none_in_the_exact_row_gives_way_only_to_a_declared_option(self):
        self.n.rows("INSERT INTO msg_policies(topic, max_attempts, backoff_ms, backoff_max_ms)"
                    " VALUES ('a', 'none', 7, 'none')")
        self.assertEqual(self.retries({"a": {"max_attempts": 2, "backoff_ms": 1}}), 2)
        self.assertEqual(self.rows(), {"a": [None, 7, "none", None], "[a]": [2, 1, None, None]})

    def test_the_history_is_only_a_default(self):
        self.n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('off*', 0)")
        topics = ["tasks.a", "tasks.b", "django.default", "tasks", "off"]
        self.assertEqual([self.history(*topics), self.history(*topics), self.history()], [3, 0, 0])
        self.assertEqual(self.rows().keys(), {"tasks.**", "django.**", "[t]asks", "off*"})
        sql = "SELECT msg_policy(value, 'keep_ms') FROM json_each(?)"
        self.assertEqual(self.n.column(sql, json.dumps(topics)), [WEEK_MS] * 4 + [0])
        self.n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', 5)")
        self.assertEqual(self.n.column(sql, json.dumps(topics)), [5] * 4 + [0])

    def test_a_rollback_undoes_both(self):
        self.n.rows("BEGIN")
        self.assertEqual([self.retries({"a": {"max_attempts": 2}}), self.history("a")], [1, 1])
        self.assertEqual(self.rows(), {"[a]": [2, None, None, WEEK_MS]})
        self.n.rows("ROLLBACK")
        self.assertEqual((self.rows(), self.n.one("SELECT msg_policy('a', 'keep_ms')")), ({}, None))

    def test_bad_input_changes_nothing(self):
        for text, bad in {
            "unknown option 'paused'": {"b": {"paused": 1}},
            "max_attempts is no whole number": {"b": {"max_attempts": True}},
            "backoff_ms is no whole number": {"b": {"backoff_ms": "soon"}},
            "must be an integer from 1": {"b": {"max_attempts": 0}},
            "must not be below": {"b": {"backoff_ms": 2, "backoff_max_ms": 1}},
            "as a JSON object": {"b": 3},
            "is a pattern": {"b.*": {}},
            "INVALID": {"": {}},
        }.items():
            self.assertFails(text, self.retries, {"a": {"max_attempts": 1}, **bad})
        self.assertFails("as a JSON string", self.history, "a", 1)
        self.assertFails("is a pattern", self.history, "a", "b.*")
        self.assertEqual(self.rows(), {})

    def test_the_limit_counts_the_rows_that_remain(self):
        tasks = {f"t{number}": {"max_attempts": 1} for number in range(1000)}
        self.assertFails("at most 1000 policies", self.retries, {**tasks, "more": {"max_attempts": 1}})
        self.assertEqual(self.retries(tasks), 1000)
        self.assertEqual(self.retries({"more": {"max_attempts": 1}, "t0": {}}), 2)
        self.assertFails("'[t]0': a queue has at most 1000 policies", self.history, "t0", "t1")


if __name__ == "__main__":
    support.main()
