"""Steps on MongoDB: their way through the outbox, the check at COMMIT, and the sweep."""

# test-labels: one-layout
from harness import HOUR_MS, OwnServer, clock, main, support

STEPS = "sq.steps.msg"
INSERT = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, ?)"
READ = "SELECT name, result FROM msg_steps WHERE id = ?"


def claim(db, lease_ms=HOUR_MS):
    return tuple(db.rows("SELECT id, token FROM msg_claim('t', 1, ?)", lease_ms)[0])


class Steps(OwnServer):
    def setUp(self):
        super().setUp()
        self.me, self.elsewhere = self.db(), self.db(path=self.path + ".elsewhere")
        self.me.rows("PRAGMA journal_mode = wal")
        self.me.rows("CREATE TABLE done(value)")
        self.id = self.me.enqueue("t")

    def refuse_steps(self, refuses):
        """A validator makes the server refuse every step, so that they stay in the outbox."""
        self.admin.run(
            self.database, {"create" if refuses else "collMod": STEPS, "validator": {"no": 1} if refuses else {}}
        )

    def stored(self):
        return [document["_id"].split("/", 2)[::2] for document in self.find({}, STEPS)]

    def test_commit_checks_the_lease(self):
        for db in self.me, self.db(options={"outbox": False}):
            job = claim(db)
            db.rows("BEGIN")
            db.rows("INSERT INTO done VALUES (1)")
            db.rows(INSERT, *job, "a", 1)
            self.elsewhere.rows("DELETE FROM msg_locks")
            self.assertFails("msg: LOCKED:", db.rows, "COMMIT")
            self.assertEqual((db.rows("SELECT * FROM done"), db.rows(READ, self.id)), ([], []))

    def test_commit_fails_if_another_file_has_recorded_the_step(self):
        job = claim(self.me)
        self.me.rows("BEGIN")
        self.me.rows("INSERT INTO done VALUES (1)")
        self.me.rows(INSERT, *job, "a", "second")
        self.elsewhere.rows(INSERT, *job, "a", "first")
        self.assertFails("msg: EXISTS:", self.me.rows, "COMMIT")
        self.assertEqual((self.me.rows("SELECT * FROM done"), self.me.rows(READ, self.id)), ([], [("a", "first")]))

    def test_a_direct_step_is_undone_if_the_file_cannot_commit(self):
        path = self.path + ".journal"
        db, reader = self.db(options={"outbox": False}, path=path, timeout=0), self.db(path=path)
        db.rows("CREATE TABLE done(value)")
        job = claim(db)
        reader.rows("BEGIN")
        reader.rows("SELECT * FROM done")
        db.rows("BEGIN")
        db.rows("INSERT INTO done VALUES (1)")
        db.rows(INSERT, *job, "a", 1)
        self.assertFails("locked", db.rows, "COMMIT")
        self.assertEqual(self.stored(), [[self.id, "a"]])
        db.rows("ROLLBACK")
        self.assertEqual(self.stored(), [])

    def test_the_file_sees_an_undelivered_step_and_a_retry_delivers_it_first(self):
        self.refuse_steps(True)
        worker = self.worker()
        job = claim(worker)
        worker.rows(INSERT, *job, "a", 1)
        worker.kill()
        self.assertEqual((self.me.rows(READ, self.id), self.elsewhere.rows(READ, self.id)), ([("a", 1)], []))
        self.assertEqual(self.me.rows("SELECT id, operation, value FROM msg_pending"), [(self.id, "step", "a")])
        self.assertIn('"claimed"', self.me.one("SELECT msg_status(?)", self.id))
        self.assertFails("msg: EXISTS:", self.me.rows, INSERT, *job, "a", 2)
        self.refuse_steps(False)
        self.assertEqual(self.me.one("SELECT msg_snooze(?1, 0, ?2)", *job), 1)
        self.assertEqual(self.elsewhere.rows(READ, self.id), [("a", 1)])

    def test_a_step_is_delivered_before_its_settlement_and_holds_none_back(self):
        self.refuse_steps(True)
        job = claim(self.me)
        self.me.rows("BEGIN")
        self.me.enqueue("next")
        self.me.rows(INSERT, *job, "a", 1)
        self.me.rows("INSERT INTO msg_acks(id, token) VALUES (?, ?)", *job)
        self.me.rows("COMMIT")
        tags = self.me.column("SELECT hex(substr(body, 2, 1)) FROM msg_store_outbox GROUP BY batch ORDER BY batch")
        self.assertEqual(tags, ["6E", "01", "02"])
        self.assertEqual(self.elsewhere.column("SELECT topic FROM msg_jobs"), ["next"])

    def test_a_late_step_is_stored_and_the_first_result_wins(self):
        self.refuse_steps(True)
        job = claim(self.me)
        self.me.rows(
            "INSERT INTO msg_steps(id, token, name, result) VALUES (?1, ?2, 'a', 'late'), (?1, ?2, 'b', 'late')", *job
        )
        self.refuse_steps(False)
        clock.advance(2 * HOUR_MS)
        self.elsewhere.rows(INSERT, *claim(self.elsewhere), "a", "first")
        expected = [("b", "late"), ("a", "first")]
        self.assertEqual(self.me.rows(READ, self.id), expected)
        self.assertEqual(self.me.one("SELECT msg_flush(15000)"), 0)
        self.assertEqual(self.elsewhere.rows(READ, self.id), expected)

    def test_a_step_reads_few_documents_however_many_there_are(self):
        job = claim(self.me)
        self.me.rows(
            "INSERT INTO msg_steps(id, token, name) SELECT ?, ?, 'x' || key FROM json_each(?)", *job, str([0] * 200)
        )
        with self.profiling():
            self.assertEqual(self.me.rows(READ + " AND name = 'new'", self.id), [])
            self.me.rows(INSERT, *job, "new", 1)
        commands = self.profile({"ns": f"{self.database}.{STEPS}", "command.sort": {"$exists": False}})
        pipelines = self.profile({"command.pipeline": {"$exists": True}})
        commands += [command for command in pipelines if STEPS in str(command["command"]["pipeline"])]
        self.assertEqual(len(commands), 4)
        self.assertLessEqual(max(command.get("docsExamined", 0) for command in commands), 1)

    def test_the_sweep_removes_only_the_steps_whose_job_has_gone(self):
        for _ in range(2):
            self.me.enqueue("t")
        kept, removed, reused = jobs = [claim(self.me) for _ in range(3)]
        for job in jobs:
            self.me.rows(INSERT, *job, "a", 1)
        multi = self.db(options={"layout": "multi", "implementation_check": "ignore"}, path=self.path + ".multi")
        multi.enqueue("t")
        multi.rows(INSERT, *(foreign := claim(multi)), "a", 1)
        multi.close()
        many = [{"_id": f"{'0' * 23}1/5/{i}", "layout": "standard", "token": "x"} for i in range(2500)]
        self.insert(*many, collection=STEPS)
        gone = [{"$oid": job[0]} for job in (removed, reused)]
        self.admin.run(self.database, {"delete": "msg", "deletes": [{"q": {"_id": {"$in": gone}}, "limit": 0}]})
        self.me.enqueue("t", id=reused[0])
        worker = self.worker()  # A process that has read a step sweeps at once.
        self.assertEqual(worker.rows(READ, kept[0]), [["a", 1]])
        worker.rows("SELECT msg_claim('other')")
        support.until(lambda: self.stored() == sorted([[kept[0], "a"], [foreign[0], "a"]]))


if __name__ == "__main__":
    main()
