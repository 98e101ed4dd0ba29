"""Schedules and policies commit through the outbox, together with the application's rows."""

import sqlite3

from harness import OwnServer, main, support

SCHEDULE = "INSERT INTO msg_schedules(name, schedule, topic, value) VALUES (?, '@yearly', 'bill', 7)"
POLICY = "INSERT INTO msg_policies(topic, paused) VALUES ('mail', 1)"


def declared(db):
    return db.rows("SELECT name, value FROM msg_schedules UNION ALL SELECT topic, paused FROM msg_policies ORDER BY 1")


class Changes(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().execute("CREATE TABLE app(x)")
        self.other = self.db(path=self.path + ".other")

    def refuse_schedules(self, refuses=True):
        validator = {"_id": {"$not": {"$regex": "^schedule/"}}} if refuses else {}
        self.admin.run(self.database, {"collMod": "sq.records.msg", "validator": validator})

    def test_a_failed_commit_changes_nothing(self):
        self.other.rows(SCHEDULE, "kept")
        self.other.rows(SCHEDULE, "renamed")
        before = declared(self.other)
        for outbox in (True, False):
            with self.subTest(outbox=outbox):
                db = self.db(None, {"outbox": outbox}, timeout=0)
                reader = self.plain()
                reader.execute("BEGIN")
                reader.execute("SELECT * FROM app").fetchall()  # With a rollback journal, COMMIT is now busy.
                db.rows("BEGIN")
                db.rows("INSERT INTO app VALUES (1)")
                db.rows(SCHEDULE, "new")
                db.rows(POLICY)
                db.rows("UPDATE msg_schedules SET value = 8")
                db.rows("UPDATE msg_schedules SET name = 'other' WHERE name = 'renamed'")
                db.rows("DELETE FROM msg_schedules WHERE name = 'kept'")
                self.assertEqual(declared(db), [("mail", 1), ("new", 8), ("other", 8)])
                self.assertRaisesRegex(sqlite3.OperationalError, "locked", db.rows, "COMMIT")
                if outbox:
                    self.assertEqual(declared(self.other), before)
                db.rows("ROLLBACK")
                self.assertEqual(declared(self.other), before)
                reader.close()
                db.close()

    @support.fresh_database
    def test_a_change_survives_a_kill_after_the_commit(self):
        worker = self.worker()
        for sql in ("BEGIN", "INSERT INTO app VALUES (1)", POLICY, "SELECT msg_enqueue('mail', 1)"):
            worker.rows(sql)
        worker.rows(SCHEDULE, "s")
        reached = self.stall("commitTransaction")
        worker.start("COMMIT")
        reached()
        worker.kill()
        self.assertEqual(declared(self.other), [])
        batches = self.plain().execute("SELECT count(*) FROM msg_store_outbox GROUP BY batch ORDER BY batch")
        self.assertEqual(batches.fetchall(), [(2,), (1,)])  # The changes have their own batch, before the job.
        self.fail_point("off")
        self.assertEqual(self.db().one("SELECT msg_flush(60000)"), 0)
        self.assertEqual(declared(self.other), [("mail", 1), ("s", 7)])
        self.assertEqual(self.other.column("SELECT value FROM msg_jobs"), [1])

    @support.fresh_database
    def test_a_delete_does_not_miss_a_pending_insert(self):
        self.other.rows(POLICY)
        self.refuse_schedules()
        db = self.db()
        for sql in ("BEGIN", "SELECT msg_enqueue('t', 1)"):
            db.rows(sql)
        db.rows(SCHEDULE, "s")
        db.rows("COMMIT")
        self.assertEqual(db.one("SELECT msg_flush(60000)"), 1)
        self.assertEqual(self.other.column("SELECT value FROM msg_jobs"), [1])
        pending = db.rows("SELECT operation, value, state, id, topic FROM msg_pending")
        self.assertEqual(pending, [("set schedule", "s", "refused", None, None)])
        for writer in (db, self.db(), self.worker()):
            for sql in ("DELETE FROM msg_schedules", "UPDATE msg_schedules SET value = 8"):
                self.assertFails("earlier change of the schedule 's' still waits", writer.rows, sql)

        self.refuse_schedules(False)
        db.rows("DELETE FROM msg_schedules")
        self.assertEqual(db.one("SELECT changes()"), 1)
        self.assertEqual(db.one("SELECT msg_flush()"), 0)
        self.assertEqual(declared(self.other), [("mail", 1)])

    def test_an_offline_node_waits_for_its_changes(self):
        db = self.db(None, {"offline": True})
        for n in range(20):
            db.rows("INSERT OR REPLACE INTO msg_policies(topic, high_water) VALUES ('t', ?)", n + 1)
            self.assertEqual(self.other.one("SELECT high_water FROM msg_policies"), n + 1)

    def test_a_commit_fails_if_the_server_forbids_the_change(self):
        db = self.db()
        db.enqueue("t", 0)
        records = f"{self.database}.sq.records.msg"
        self.fail_point("alwaysOn", failCommands=["update"], errorCode=13, namespace=records)
        self.assertFails("AUTH", db.rows, POLICY)
        self.assertEqual(db.rows("SELECT * FROM msg_pending"), [])  # It would block every later job.


if __name__ == "__main__":
    main()
