"""A table of the extension never hides a user's table or view of the same name."""

# test-labels: local-only
from support import Case, main

# Version 0.1 reserved these names. The list must not grow.
RESERVED = {
    "msg_messages", "msg_await", "msg_claim", "msg_request", "msg_queues", "msg_topics",
    "msg_locks", "msg_lanes", "msg_listeners", "msg_participants", "msg_cursors", "msg_stats",
    "msg_settings", "msg_doctor", "msg_outbox", "msg_owner", "msg_queue",
}  # fmt: skip


class TableNames(Case):
    def names(self, db):
        names = set(db.column("SELECT name FROM pragma_module_list WHERE name GLOB 'msg_*'"))
        self.assertIn("msg_jobs", names)
        return sorted(names - RESERVED)

    def test_user_objects_win_in_every_schema(self):
        for schema in ("main", "temp", "other"):
            for kind in ("TABLE", "VIEW"):
                for later in (False, True):
                    with self.subTest(schema=schema, kind=kind, later=later):
                        self.check(schema, kind, later)

    def check(self, schema, kind, later):
        db = self.db(path=":memory:")
        db.rows("ATTACH ':memory:' AS other")
        db.open()  # An ordinary table msg_jobs would keep the node from opening.
        for name in self.names(db):
            if later:
                request = db.enqueue("t")
                arguments = {"msg_answers": f"('{request}', 0)", "msg_watch": "('*', 0)"}.get(name, "")
                db.rows(f"SELECT * FROM {name}{arguments}")
                self.assertTrue(db.rows(f"PRAGMA table_xinfo({name})"))
            db.rows(f"CREATE {kind} IF NOT EXISTS {schema}.{name} AS SELECT 7 AS mine")
        db.enqueue("t")
        self.assertTrue(db.claims("t"))
        for name in self.names(db):
            self.assertEqual(db.dicts(f"SELECT * FROM {name}"), [{"mine": 7}])

    def test_a_table_created_by_another_connection_wins(self):
        db = self.db()
        db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'job')")
        self.plain().execute("CREATE TABLE msg_jobs(topic, value)")
        db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'row')")
        self.assertEqual(db.column("SELECT value FROM msg_jobs"), ["row"])
        db.rows("CREATE VIRTUAL TABLE temp.work USING msg_jobs")
        self.assertEqual(db.column("SELECT value FROM work"), ["job"])


if __name__ == "__main__":
    main()
