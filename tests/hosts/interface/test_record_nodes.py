"""The hidden column node chooses the queue of policies, schedules and subscriptions."""

import support

TABLES = {
    "msg_policies": ("topic", "max_attempts", "(topic, max_attempts, node) VALUES (?, ?, ?)"),
    "msg_schedules": ("name", "value", "(name, value, node, schedule, topic) VALUES (?, ?, ?, '@yearly', 't')"),
    "msg_subscriptions": ("name", "ttl_ms", "(name, ttl_ms, node, topic) VALUES (?, ?, ?, 't')"),
}


class RecordNodes(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db("far", {"queue": "far"})
        self.n.open("near")
        for table, (_, _, insert) in TABLES.items():
            for row in ("a", 1, None), ("b", 2, "near"), ("a", 3, "far"), ("b", 4, "far"):
                self.n.rows(f"INSERT INTO {table}{insert}", *row)

    def rows(self, table):
        key, column, _ = TABLES[table]
        return self.n.rows(f"SELECT node, {key}, {column} FROM {table} WHERE node IN ('far', 'near') ORDER BY 1, 2")

    def test_reads_and_writes_go_through_the_named_node(self):
        for table, (key, column, _) in TABLES.items():
            with self.subTest(table):
                self.assertEqual(self.n.rows(f"SELECT node, {column} FROM {table}"), [("near", 1), ("near", 2)])
                self.assertEqual(self.n.column(f"SELECT {column} FROM {table} WHERE node = 'far' AND {key} = 'b'"), [4])
                self.n.rows(f"UPDATE {table} SET {column} = 5 WHERE node = 'far' AND {key} = 'a'")
                self.n.rows(f"DELETE FROM {table} WHERE node = 'far' AND {key} = 'b'")
                self.n.rows(f"DELETE FROM {table} WHERE {key} = 'a'")
                self.assertEqual(self.rows(table), [("far", "a", 5), ("near", "b", 2)])
        self.assertEqual(self.n.one("SELECT msg_policy('a', 'max_attempts', 'far')"), 5)

    def test_a_write_whose_node_is_unclear_changes_nothing(self):
        for table, (key, _, insert) in TABLES.items():
            before = self.rows(table)
            refusals = {
                f"DELETE FROM {table} WHERE node IN ('far', 'near')": "two nodes",
                f"DELETE FROM {table} WHERE node = 'far' AND {key} IN (SELECT {key} FROM {table})": "two nodes",
                f"UPDATE {table} SET node = 'far'": "cannot be changed",
                f"DELETE FROM {table} WHERE node = 'other'": "is not open",
            }
            for sql, text in refusals.items():
                self.assertFails(text, self.n.rows, sql)
            self.assertFails("is not open", self.n.rows, f"INSERT INTO {table}{insert}", "c", 1, "other")
            self.assertEqual(self.rows(table), before)

    def test_a_change_of_the_jobs_of_two_nodes_is_refused(self):
        for node in "far", "near":
            self.n.enqueue("t", node=node)
        for nodes in "node IN ('far', 'near')", "node = 'far' OR node = 'near'":
            for change in "DELETE FROM msg_jobs", "UPDATE msg_messages SET priority = 1":
                self.assertFails("two nodes", self.n.rows, f"{change} WHERE {nodes}")
        self.assertEqual(self.n.column("SELECT priority FROM msg_jobs WHERE node IN ('far', 'near')"), [1000, 1000])


if __name__ == "__main__":
    support.main()
