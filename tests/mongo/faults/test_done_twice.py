"""An acknowledgement that reaches the server after another worker has done its job is recorded and reported."""

import json

from between import AWAY
from endings import RUNS, keep_history, runs
from harness import HOUR_MS, Case, WithoutTransactions, clock, date, main, now_ms, support, until

DAY_MS = 24 * HOUR_MS
ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)"
BOTH = [(1, "done", "first", None), (2, "done", "second", None)]


class Machines(Case):
    """Each worker has its own file, and `other` stays up."""

    layout, history, settings = "standard", True, {}

    def setUp(self):
        super().setUp()
        self.options = {"layout": self.layout, **self.settings}
        self.other = self.db("other", self.options)
        if self.history:
            keep_history(self.other)
        self.proxy = self.link()

    def claim(self, name, n=1):
        """Returns a new worker and its claims."""
        worker = self.worker(name, self.options, path=f"{self.path}.{name}")
        worker.rows("PRAGMA journal_mode = wal")
        worker.rows("CREATE TABLE app(x)")
        claims = worker.rows("SELECT id, token FROM msg_claim('t', ?, ?)", n, HOUR_MS)
        self.assertEqual(len(claims), n)
        return worker, claims

    def commit_and_die(self, worker, claims, result="first"):
        """Leaves the acknowledgements in the worker's outbox."""
        # A delivery begins with its receipt, or on a server without transactions with its jobs.
        marks = b"outbox:", bytes.fromhex(claims[0][0])
        refusal = self.proxy.refuse(lambda each: each.name == "update" and any(m in each.body for m in marks), AWAY)
        worker.rows("BEGIN")
        worker.rows("INSERT INTO app VALUES (1)")
        for claim in claims:
            worker.rows(ACK, *claim, result)
        worker.start("COMMIT")
        until(lambda: refusal.commands)
        worker.kill()
        refusal.end()

    def stranded(self, n=1, **options):
        """Returns jobs that the machine `first` has done, and whose lease has ended since it died."""
        jobs = [self.other.enqueue("t", f"value {i}", **options) for i in range(n)]
        self.commit_and_die(*self.claim("first", n))
        clock.advance(2 * HOUR_MS)
        return jobs

    def redo(self, n=1):
        claims = self.other.rows("SELECT id, token FROM msg_claim('t', ?, 1000, 20000)", n)
        self.assertEqual(len(claims), n)
        for claim in claims:
            self.other.rows(ACK, *claim, "second")

    def sweep(self):
        """Removes the finished jobs as a sweep would, without waiting for one."""
        clock.advance(2 * HOUR_MS)
        self.admin.delete(self.database, "msg_t" if self.layout == "multi" else "msg", {"sq.state": "done"})

    def restart(self, name="first"):
        heir = self.worker(None, self.options, path=f"{self.path}.{name}")
        self.assertEqual(heir.one("SELECT msg_flush(15000)"), 0)
        heir.close()

    def forget_receipts(self):
        self.admin.delete(self.database, "msg_keys", {"_id": {"$regex": "^outbox:"}})

    def reported(self):
        return self.other.column("SELECT value FROM msg_doctor WHERE item = 'job done twice' AND advice IS NOT NULL")

    def assert_reported(self, job, late="first", other="other"):
        self.assertEqual(self.reported(), [f"{job} of topic 't', by '{late}' and '{other}'"])


class Standard(Machines):
    def check_both_runs(self, job):
        self.assert_reported(job)
        self.assertEqual(runs(self.other, job), BOTH)
        stored = self.other.rows("SELECT node, topic, value, sent_at FROM msg_runs WHERE id = ?", job)
        self.assertEqual(stored, [(node, "t", "value 0", stored[1][3]) for node in ("first", "other")])
        self.assertEqual(self.other.one("SELECT msg_status(?) ->> 'result'", job), "second")

    def test_the_job_is_done(self):
        [job] = self.stranded()
        self.redo()
        self.assertEqual(self.reported(), [])
        self.restart()
        self.check_both_runs(job)

    def test_the_job_is_swept_and_the_report_ends_with_its_runs(self):
        [job] = self.stranded()
        self.redo()
        self.sweep()
        self.restart()
        self.check_both_runs(job)
        clock.advance(7 * DAY_MS - 3 * HOUR_MS)
        self.assertEqual(runs(self.other, job), BOTH[1:])
        self.assert_reported(job)
        clock.advance(2 * HOUR_MS)
        self.assertEqual((self.reported(), runs(self.other, job)), ([], []))

    def test_the_other_acknowledgement_is_in_an_outbox_too(self):
        [job] = self.stranded()
        self.commit_and_die(*self.claim("second"), "second")
        self.restart()
        self.assertEqual(self.reported(), [])
        self.sweep()
        self.restart("second")
        self.assert_reported(job, "second", "first")
        self.assertCountEqual(runs(self.other, job), BOTH)
        self.assertEqual(self.other.one("SELECT msg_status(?) ->> 'result'", job), "first")

    def test_a_worker_that_is_still_running_cannot_commit(self):
        [job] = self.stranded()
        second, [claim] = self.claim("second")
        self.restart()
        second.rows("BEGIN")
        second.rows("INSERT INTO app VALUES (1)")
        self.assertFails("LOCKED", lambda: (second.rows(ACK, *claim, "second"), second.rows("COMMIT")))
        self.assertEqual((self.reported(), runs(self.other, job)), ([], BOTH[:1]))

    def test_a_repeated_delivery_is_not_reported(self):
        [job] = self.stranded()
        outbox = self.db(path=self.path + ".first", load=False)
        outbox.rows("CREATE TABLE copy AS SELECT * FROM msg_store_outbox")
        for before in lambda: None, lambda: None, self.sweep:
            before()
            self.forget_receipts()
            outbox.rows("INSERT OR IGNORE INTO msg_store_outbox SELECT * FROM copy")
            self.restart()
            self.assertTrue(self.find({"_id": {"$regex": "^outbox:"}}, "msg_keys"))
            self.assertEqual((self.reported(), runs(self.other, job)), ([], BOTH[:1]))

    def test_a_cancelled_job_is_not_reported(self):
        [job] = self.stranded()
        self.assertEqual(self.other.one("SELECT msg_cancel(?)", job), 1)
        before = runs(self.other, job)
        self.restart()
        self.assertEqual((self.reported(), runs(self.other, job)), ([], before))


@support.fresh_database
class Dual(Standard):
    layout = "dual"


@support.fresh_database
class Multi(Standard):
    layout = "multi"


class PoppyDb(WithoutTransactions, Standard):
    settings = {"use_change_stream": False}


class WithoutHistory(Machines):
    history = False

    def test_a_job_that_is_still_stored_is_reported_for_a_week(self):
        [job] = self.stranded()
        self.redo()
        self.restart()
        self.assertEqual(self.find(collection=RUNS), [])
        clock.advance(7 * DAY_MS - HOUR_MS)
        self.assert_reported(job)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.reported(), [])

    def test_a_cancelled_job_is_not_reported(self):
        [job] = self.stranded()
        self.assertEqual(self.other.one("SELECT msg_cancel(?)", job), 1)
        self.restart()
        self.assertEqual(self.reported(), [])


class ReusedIds(Machines):
    ID = "0123456789abcdef01234567"

    def do_another(self):
        self.other.enqueue("t", id=self.ID)
        self.redo()

    def test_an_earlier_job_is_not_reported(self):
        self.do_another()
        self.sweep()
        self.stranded(id=self.ID)
        self.other.rows("SELECT msg_cancel(?)", self.ID)
        self.restart()
        self.assertEqual(self.reported(), [])

    def test_a_later_job_is_not_reported(self):
        self.stranded(id=self.ID)
        self.other.rows("SELECT msg_cancel(?)", self.ID)
        self.do_another()
        self.restart()
        self.assertEqual(self.reported(), [])


class Rights(Machines):
    def test_a_user_who_may_not_use_the_runs_delivers_and_reports(self):
        [job] = self.stranded()
        self.redo()
        refusal = self.proxy.refuse(lambda each: each.collection == RUNS, {"code": 13, "errmsg": "not authorized"})
        self.restart()
        self.assertIn("find", [each.name for each in refusal.commands])
        self.assert_reported(job)


class Costs(Machines):
    def test_an_acknowledgement_that_ends_its_job_looks_for_no_other_claim(self):
        [job] = self.stranded()
        self.proxy.commands.clear()
        self.restart()
        self.assertEqual(runs(self.other, job), BOTH[:1])
        named = [each for each in self.proxy.commands if bytes.fromhex(job) in each.body or job.encode() in each.body]
        self.assertEqual([each[:2] for each in named if each.name == "find"], [])

    def test_many_jobs_share_their_commands_and_the_doctor_lists_ten(self):
        jobs = self.stranded(120)
        self.redo(100)
        self.sweep()
        self.proxy.commands.clear()
        self.restart()
        sent = [each[:2] for each in self.proxy.commands if each.collection == RUNS or b"twice:" in each.body]
        self.assertLessEqual(len(sent), 10, sent)
        done = dict(self.other.rows("SELECT id, count(*) FROM msg_runs WHERE outcome = 'done' GROUP BY id"))
        self.assertEqual([done[job] for job in jobs], [2] * 100 + [1] * 20)
        self.assertEqual([value[:24] for value in self.reported()], sorted(jobs[:100], reverse=True)[:10])

    def test_the_doctor_reads_only_the_findings(self):
        [job] = self.stranded()
        self.redo()
        self.restart()
        keys = [{"_id": {"t": "t", "k": str(n)}, "until": date(now_ms() + DAY_MS)} for n in range(500)]
        self.insert(*keys, collection="msg_keys")
        with self.profiling():
            self.assert_reported(job)
        [query] = [each for each in self.profile() if "twice:" in json.dumps(each["command"])]
        self.assertEqual((query["ns"], query["docsExamined"]), (f"{self.database}.msg_keys", 1))
        self.assertLessEqual(query["keysExamined"], 2)


if __name__ == "__main__":
    main()
