"""The diagnosis of backlogs takes the same commands for any number of topics."""

import collections

from harness import HOUR_MS, Case, clock, costly, date, java_message, main, now_ms, oid
from monitoring.test_many_backlogs import SETTLE, add, add_every_kind
from poppydb import PoppyDbProxy

BACKLOGS = "SELECT topic FROM msg_backlogs"
# These are the reads of `sqlite-msg status` and of the dashboard's overview.
STATUS = ("SELECT * FROM msg_topics", "SELECT * FROM msg_history", "SELECT * FROM msg_policies", BACKLOGS)


class Standard(Case):
    layout, plain_most, status_most, mixed_most = "standard", 16, 23, 25

    def setUp(self):
        super().setUp()
        self.worker = self.db("worker", {"layout": self.layout})
        self.proxy = self.link()
        self.reader = self.db(None, {"layout": self.layout, "read_only": True}, path=self.path + ".reader")

    def count(self, *statements):
        """Returns how often each command is sent for the statements, once the node has met the queue."""
        with clock.paused():  # No cache ends.
            for _ in range(2):
                self.proxy.commands.clear()
                for sql in statements:
                    self.reader.rows(sql)
        return collections.Counter(command.name for command in self.proxy.commands)

    def test_topics_without_workers(self):
        for first, end in (0, 10), (10, 30):
            for i in range(first, end):
                add(self.worker, f"t{i}", 2 if i % 5 else 250)
            self.assertEqual(len(self.reader.rows(BACKLOGS)), end)
            for statements, most in ([BACKLOGS], self.plain_most), (STATUS, self.status_most):
                sent = self.count(*statements)
                self.assertLessEqual(sent.total(), most, sent)

    def test_topics_of_every_kind(self):
        doctor = []
        for names in "a", "bcd":
            for name in names:
                add_every_kind(self.worker, name)
            clock.advance(11_000)
            sent = self.count(BACKLOGS)
            doctor.append(self.count("SELECT * FROM msg_doctor").total())
            self.assertLessEqual(sent.total(), self.mixed_most, sent)
        if self.layout != "multi":  # There, the doctor checks the indexes of each collection.
            self.assertEqual(*doctor)


class Dual(Standard):
    layout, plain_most, status_most, mixed_most = "dual", 22, 32, 37


class Multi(Standard):
    layout, plain_most, status_most, mixed_most = "multi", 22, 32, 37


class Work(Case):
    @costly
    def test_the_server_reads_each_job_twice_and_sends_200_of_a_topic(self):
        db = self.db("worker")
        for i in range(20):
            add(db, f"t{i}", 250)
        with self.profiling():
            self.assertEqual(len(db.rows(BACKLOGS)), 20)
        reads = self.profile({"ns": f"{self.database}.msg", "command.aggregate": "msg"})
        # Before MongoDB 6.0, the plan for ready jobs fetches each of them three times.
        passes = 2 if self.admin.run("admin", {"buildInfo": 1})["versionArray"] >= [6] else 4
        self.assertLess(sum(row["docsExamined"] for row in reads), (passes + 0.1) * 20 * 250)
        self.assertEqual(max(row["nreturned"] for row in reads), 20 * 200)

    @costly
    def test_the_server_reads_only_the_newest_runs_of_each_topic(self):
        db = self.db("worker")
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        for topic in "a", "b", "c":
            add(db, topic, 501)
            db.rows(SETTLE, "reject", topic, 500)
        with self.profiling():
            self.assertEqual(len(db.rows(BACKLOGS)), 3)
        [read] = self.profile({"command.aggregate": "sq.runs.msg"})
        self.assertLess(read["docsExamined"], 3 * 250)

    def test_locked_jobs_do_not_hide_the_ready_ones_behind_them(self):
        db = self.db("worker")
        for topic in "a", "b":
            jobs = [java_message(topic, ttl_ms=0, exclusive=True, timestamp=now_ms() - 20_000) for _ in range(211)]
            self.insert(*jobs)
            ids = sorted(job["_id"]["$oid"] for job in jobs)[:-1]
            locks = [{"_id": oid(id), "lock_id": "java", "delete_at": date(now_ms() + HOUR_MS)} for id in ids]
            self.insert(*locks, collection="msg_lck")
            db.send(topic, ttl_ms="9h")  # With a broadcast, the counts alone do not show that a job is overdue.
        self.assertEqual(db.column(BACKLOGS), ["a", "b"])


class PoppyDb(Case):
    def test_each_topic_keeps_its_cause(self):
        self.link(PoppyDbProxy)
        db = self.db("worker")
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        for topic, runs in ("a", 2), ("b", 3):
            add(db, topic, 210)
            db.rows(SETTLE, "reject", topic, runs)
        self.assertIn("PoppyDB", str(db.rows("SELECT value FROM msg_doctor")))
        found = db.column("SELECT explanation FROM msg_backlogs")
        self.assertEqual(found, [f"Its jobs fail: {n} of {n} recent attempts did." for n in (2, 3)])


if __name__ == "__main__":
    main()
