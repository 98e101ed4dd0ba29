"""A run commits with its settlement exactly once, whatever happens to the process or the reply."""

import sqlite3

from endings import RUNS, ack, keep_history, runs
from harness import HOUR_MS, OwnServer, clock, main, support, until
from test_outage_locks import error_of

DONE = [(1, "done", 42, None)]
ACK = "INSERT INTO msg_acks(id, token, result) VALUES (?, ?, 42)"


class Faults(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.other = self.db("other", path=self.path + ".other")
        keep_history(self.other)

    def claim_in_worker(self, **options):
        job = self.other.enqueue("t", **options)
        worker = self.worker("worker")
        [[token]] = worker.rows("SELECT token FROM msg_claim('t', 1, ?)", HOUR_MS)
        return worker, job, token

    def kill_at(self, command, worker, *statement, collection=None):
        only = {"namespace": f"{self.database}.{collection}"} if collection else {}
        reached = self.stall(command, **only)
        worker.start(*statement)
        reached()
        worker.kill()
        self.fail_point("off")
        self.admin.run("admin", {"killAllSessions": []})  # The worker has left its transaction open.

    def test_a_connection_that_cannot_read_the_policies_does_not_drop_the_run(self):
        _, job, token = self.claim_in_worker()
        clock.skip(1000)  # The policies that the process's other nodes have read are then too old.
        db = self.db("fresh", {"write_timeout_ms": 1000})
        self.stall("find", namespace=f"{self.database}.sq.records.msg")
        db.rows("BEGIN IMMEDIATE")
        with self.assertRaisesRegex(sqlite3.OperationalError, "UNAVAILABLE"):
            db.rows(ACK, job, token)
            self.fail_point("off")
            db.rows("COMMIT")
        db.con.rollback()
        self.fail_point("off")
        until(lambda: not error_of(db.rows, "SELECT msg_ping()"))
        db.rows(ACK, job, token)
        self.assertEqual(runs(self.other, job), DONE)

    def test_an_offline_connection_that_has_not_claimed_records_the_run(self):
        _, job, token = self.claim_in_worker()
        db = self.db("fresh", {"offline": True})
        db.rows("BEGIN IMMEDIATE")
        db.rows(ACK, job, token)
        db.rows("COMMIT")
        db.rows("SELECT msg_flush()")
        self.assertEqual(runs(self.other, job), DONE)

    def kill_after_commit(self, worker, job, token, command="update", collection="msg_keys"):
        worker.rows("BEGIN")
        worker.rows("INSERT INTO app VALUES (1)")
        worker.rows(ACK, job, token)
        self.kill_at(command, worker, "COMMIT", collection=collection)

    def recover(self):
        heir = self.db()
        self.assertEqual(heir.one("SELECT msg_flush(15000)"), 0)
        heir.close()

    def test_a_kill_before_the_commit_leaves_neither_ack_nor_run(self):
        worker, job, token = self.claim_in_worker()
        self.kill_at("commitTransaction", worker, "SELECT msg_ack(?, ?)", job, token)
        self.assertEqual((self.other.state(job), runs(self.other, job)), ("claimed", []))

    def test_the_outbox_delivers_one_run_after_a_kill_at_each_step(self):
        for step in ("update", "msg_keys"), ("insert", RUNS), ("commitTransaction", None):
            with self.subTest(step):
                worker, job, token = self.claim_in_worker()
                self.kill_after_commit(worker, job, token, *step)
                self.assertEqual(runs(self.other, job), [])
                self.recover()
                self.assertEqual(runs(self.other, job), DONE)

    def test_a_replayed_row_adds_no_run(self):
        worker, job, token = self.claim_in_worker()
        worker.rows("INSERT INTO app VALUES (msg_ack(?, ?))", job, token)
        worker.kill()  # Its delivered row is still in the file.
        self.assertEqual(self.plain().execute("SELECT count(*) FROM msg_store_outbox").fetchone(), (1,))
        self.assertEqual(runs(self.other, job), [(1, "done", None, None)])
        self.other.rows("DELETE FROM msg_runs")
        self.recover()
        self.assertEqual(runs(self.other, job), [])

    def test_a_late_ack_ends_in_one_done_run_with_its_own_attempt(self):
        lost = [(2, "lost", None, "an operator freed the lock")]
        for case, earlier in {"swept": [], "dead": [], "claimed again": [], "lost again": lost}.items():
            with self.subTest(case):
                worker, job, token = self.claim_in_worker(max_attempts=1 if case == "dead" else 5)
                started = self.document(job, exact=False)["sq"]["since"]["$date"]
                self.kill_after_commit(worker, job, token)
                clock.advance(2 * HOUR_MS)
                self.other.claim("t" if "again" in case else "nothing")
                until(lambda job=job: runs(self.other, job))
                if earlier:
                    self.other.rows("DELETE FROM msg_locks WHERE id = ?", job)
                self.recover()
                self.assertEqual(runs(self.other, job), earlier + DONE)
                done = "SELECT node, started_at FROM msg_runs WHERE id = ? AND outcome = 'done'"
                self.assertEqual(self.other.rows(done, job), [("worker", started)])
                self.assertEqual(self.other.one("SELECT msg_status(?) ->> 'state'", job), "done")

    def test_a_lost_reply_or_an_aborted_transaction_records_once(self):
        faults = [
            {"failCommands": ["commitTransaction"], "writeConcernError": {"code": 91, "errmsg": "lost"}},
            {"failCommands": ["commitTransaction"], "closeConnection": True},
            {"failCommands": ["insert"], "errorCode": 189},
            {"failCommands": ["findAndModify"], "closeConnection": True},
        ]
        for fault in faults:
            with self.subTest(fault):
                job = self.other.enqueue("t")
                claim, before = self.other.claim("t"), self.entered()
                self.fail_point({"times": 1}, **fault)
                self.assertEqual(self.other.one("SELECT msg_ack(?, ?)", job, claim["token"]), 1)
                self.assertEqual(self.entered(), before + 1)
                self.assertEqual(runs(self.other, job), [(1, "done", None, None)])

    @support.fresh_database
    def test_an_undone_ack_loses_its_run(self):
        db = self.db("direct", {"outbox": False, "write_timeout_ms": 2000})
        db.enqueue("t")
        ack(db, db.claim("t"))
        job = db.enqueue("t")
        claim = db.claim("t", HOUR_MS)
        db.rows("BEGIN")
        db.rows("INSERT INTO app VALUES (1)")
        ack(db, claim, 42)
        unconfirmed = {"code": 64, "errmsg": "replication timed out"}
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], writeConcernError=unconfirmed)
        self.assertRaises(sqlite3.Error, db.rows, "COMMIT")
        self.fail_point("off")
        until(lambda: self.other.state(job) == "ready")
        self.assertEqual(runs(self.other, job), [])


if __name__ == "__main__":
    main()
