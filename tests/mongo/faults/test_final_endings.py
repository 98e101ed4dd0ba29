"""A job that anybody can see as done, dead or cancelled stays so, despite lost replies and late writes."""

import contextlib
import sqlite3
import threading

from endings import keep_history, runs
from harness import HOUR_MS, Background, OwnServer, clock, costly, java_message, main, support, until
from intercept import intercepted

ACK = "SELECT msg_ack(?, ?)"
REJECT = "SELECT msg_reject(?, 'bad', ?)"
IMPATIENT = {"write_timeout_ms": 2000}
UNCONFIRMED = {"code": 64, "errmsg": "replication timed out"}


class EndingsCase(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.other = self.db("other", path=self.path + ".other")
        keep_history(self.other)

    def status(self, job, db=None):
        return (db or self.other).one("SELECT msg_status(?) ->> 'state'", job)

    def claimed(self, db, topic="t", **options):
        job = self.other.enqueue(topic, **options)
        [[token]] = db.rows("SELECT token FROM msg_claim(?, 1, ?)", topic, HOUR_MS)
        return job, token

    def values(self, topic):
        return self.other.column("SELECT value FROM msg_jobs WHERE topic = ?", topic)


class FailedCommits(EndingsCase):
    """The server applies the transaction, but its COMMIT fails."""

    def commit_unconfirmed(self, db):
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], writeConcernError=UNCONFIRMED)
        self.assertFails("UNAVAILABLE", db.rows, "COMMIT")
        self.fail_point("off")

    def test_without_rows_an_ending_stands_with_its_sends(self):
        cases = [("file", self.path, "BEGIN"), ("memory", ":memory:", "BEGIN IMMEDIATE"),
                 ("no outbox", self.path, "BEGIN IMMEDIATE")]  # fmt: skip
        for name, path, begin in cases:
            for state, sql in ("done", ACK), ("dead", REJECT):
                with self.subTest(name, state=state):
                    db, topic = self.in_queue(path, outbox=name != "no outbox"), f"{name} {state}"
                    job, token = self.claimed(db)
                    db.rows(begin)
                    db.enqueue(topic, "successor")
                    db.rows(sql, job, token)
                    self.commit_unconfirmed(db)
                    self.await_compensation(db)
                    self.assertEqual((self.status(job), self.values(topic)), (state, ["successor"]))
                    self.assertEqual([run[1] for run in runs(self.other, job)], [state])

    def in_queue(self, path, **options):
        """Opens a node of the test's queue, also on a database in memory."""
        db = self.db(path=path, load=False)
        db.con.enable_load_extension(True)
        db.con.load_extension(support.MSG_SO)
        db.path = self.path
        db.open(None, {**IMPATIENT, **options})
        job, token = self.claimed(db, "warm-up")
        db.rows(ACK, job, token)
        return db

    def await_compensation(self, db):
        """A later send that fails in the same way is removed. Whatever was to be undone before is undone by then."""
        self.fail_point({"times": 1}, failCommands=["insert"], writeConcernError=UNCONFIRMED)
        self.assertFails("UNAVAILABLE", db.enqueue, "sentinel")
        until(lambda: not self.values("sentinel"))

    def test_a_kept_job_stays_because_another_send_may_have_returned_it(self):
        db, keep = self.in_queue(self.path), {"key": "k", "on_duplicate": "keep"}
        db.enqueue("warm-up", **keep)
        db.rows("BEGIN")
        db.enqueue("transaction", "first", **keep)
        db.enqueue("transaction", "without a key")
        self.commit_unconfirmed(db)
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], writeConcernError=UNCONFIRMED)
        self.assertFails("UNAVAILABLE", lambda: db.enqueue("call", "first", **keep))
        self.await_compensation(db)
        until(lambda: "without a key" not in self.values("transaction"))
        for topic in "transaction", "call":
            job = self.other.enqueue(topic, "second", **keep)
            self.assertEqual((self.status(job), self.values(topic)), ("ready", ["first"]))

    def test_rows_that_are_rolled_back_without_an_outbox_revive_the_job(self):
        for name, path, options in ("memory", ":memory:", {}), ("no outbox", self.path, {"outbox": False}):
            with self.subTest(name):
                db = self.in_queue(path, **options)
                db.rows("CREATE TABLE IF NOT EXISTS app(x)")
                job, token = self.claimed(db, name)
                db.rows("BEGIN")
                db.rows("INSERT INTO app VALUES (1)")
                db.enqueue("next")
                db.rows(ACK, job, token)
                self.commit_unconfirmed(db)
                until(lambda job=job: self.status(job) == "ready")
                self.assertEqual((runs(self.other, job), self.values("next")), ([], []))
                self.assertEqual(db.rows("SELECT * FROM app"), [])

    def test_an_ending_stands_when_a_reader_fails_the_commit_of_an_unchanged_file(self):
        path = self.path + ".journal"
        db, reader = self.in_queue(path, outbox=False), self.db(path=path, load=False)
        db.con.executescript("CREATE TABLE app(x); PRAGMA busy_timeout = 0")
        job, token = self.claimed(db)
        reader.rows("BEGIN")
        reader.rows("SELECT * FROM app")
        self.assertFails("locked", db.rows, "INSERT INTO msg_acks(id, token) VALUES (?, ?)", job, token)
        self.assertEqual(self.status(job), "done")

    def test_a_commit_that_fails_with_its_rows_counts_as_an_attempt(self):
        path = self.path + ".journal"
        db, reader = self.in_queue(path, outbox=False, max_attempts=2), self.db(path=path, load=False)
        db.con.executescript("CREATE TABLE app(x); PRAGMA busy_timeout = 0")
        reader.rows("BEGIN")
        reader.rows("SELECT * FROM app")
        for ending, options in (ACK, {}), (REJECT, {"group": "g"}), (ACK, {"max_attempts": 3}):
            job, attempts = self.other.enqueue("t", **options), []
            while len(attempts) < 5 and (claim := db.claim("t", HOUR_MS)):
                attempts.append(claim["attempts"])
                db.con.executescript("BEGIN IMMEDIATE; INSERT INTO app VALUES (1)")
                db.rows(ending, job, claim["token"])
                self.assertFails("locked", db.rows, "COMMIT")
                db.rows("ROLLBACK")
            self.assertEqual((attempts, self.status(job)), ([1, 2, 3][: options.get("max_attempts", 2)], "dead"))

    def two_queues(self):
        """Returns a connection whose current node is on the test's queue, and whose node "second" is on another."""
        db = self.db("second", {**IMPATIENT, "queue": "second"})
        db.enqueue("warm-up")
        db.open("first", IMPATIENT)
        return db

    def test_a_send_that_another_queue_refuses_comes_before_the_ending(self):
        db = self.two_queues()
        job, token = self.claimed(db)
        db.rows("BEGIN")
        db.rows(ACK, job, token)
        db.enqueue("next", node="second")
        self.fail_point("alwaysOn", failCommands=["insert"], errorCode=2, namespace=f"{self.database}.mmsg_second")
        self.assertRaises(sqlite3.Error, db.rows, "COMMIT")
        self.assertEqual(self.status(job), "claimed")

    def test_an_ending_keeps_the_sends_to_another_queue(self):
        db = self.two_queues()
        job, token = self.claimed(db)
        db.rows("BEGIN")
        db.rows(ACK, job, token)
        db.enqueue("next", "successor", node="second")
        self.commit_unconfirmed(db)
        self.await_compensation(db)
        self.assertEqual(self.status(job), "done")
        sent = db.column("SELECT value FROM msg_jobs WHERE node = 'second' AND topic = 'next'")
        self.assertEqual(sent, ["successor"])


class UndeliveredAcks(EndingsCase):
    """A worker has committed its rows with an acknowledgement, which waits in the outbox."""

    @contextlib.contextmanager
    def waiting(self, sql=ACK, **options):
        """Yields the job and a node on the worker's file. Only the relay's receipts are held up."""
        worker, db = self.worker(), self.db(None, IMPATIENT)
        job, token = self.claimed(worker, **options)
        worker.rows("BEGIN IMMEDIATE")
        worker.rows("INSERT INTO app VALUES (?)", job)
        worker.rows(sql, job, token)
        reached = self.stall("update", namespace=f"{self.database}.msg_keys")
        worker.start("COMMIT")
        reached()
        worker.kill()
        self.token = token
        yield job, db
        self.fail_point("off")
        self.assertEqual(db.one("SELECT msg_flush(15000)"), 0)

    def end_lease(self, job, state):
        clock.advance(2 * HOUR_MS)
        self.other.claim("nothing")
        until(lambda: self.status(job) == state)

    def assertDone(self, job):
        self.assertEqual((self.status(job), runs(self.other, job)), ("done", [(1, "done", None, None)]))

    def test_no_edit_from_the_same_file_reaches_the_job(self):
        with self.waiting() as (job, db):
            self.assertEqual(db.one("SELECT msg_cancel(?)", job), 0)
            for sql in "DELETE FROM msg_jobs", "DELETE FROM msg_messages", "UPDATE msg_jobs SET priority = 1":
                self.assertFails("still wait in the outbox", db.rows, sql + " WHERE id = ?", job)
            self.assertEqual(self.other.rows("SELECT state, priority FROM msg_jobs"), [("claimed", 1000)])
            self.assertEqual(self.status(job, db), "done")
        self.assertDone(job)

    @costly
    def test_a_write_that_could_end_the_job_waits_for_the_outbox(self):
        for sql in REJECT, "SELECT msg_retry(?, 'timeout', ?)":
            with self.subTest(sql):
                with self.waiting(max_attempts=1) as (job, db):
                    self.assertFails("still wait in the outbox", db.rows, sql, job, self.token)
                    self.assertEqual(self.status(job), "claimed")
                self.assertDone(job)

    def test_a_purge_or_replacement_after_the_lease_waits_for_the_outbox(self):
        with self.waiting(key="k") as (job, db):
            self.end_lease(job, "ready")
            self.assertFails("still wait in the outbox", db.rows, "SELECT msg_purge('t')")
            self.assertFails("still wait in the outbox", lambda: db.enqueue("t", key="k", on_duplicate="replace"))
        self.assertDone(job)

    def test_a_redrive_does_not_run_the_job_again(self):
        with self.waiting(max_attempts=1) as (job, db):
            self.end_lease(job, "dead")
            self.assertFails("still wait in the outbox", db.rows, "SELECT msg_redrive('t')")
            self.assertFails("still wait in the outbox", db.rows, "UPDATE msg_jobs SET state = 'ready'")
            self.assertEqual(self.status(job), "dead")
        self.assertDone(job)

    def test_a_cancellation_waits_for_a_rejection(self):
        with self.waiting(REJECT) as (job, db):
            self.assertFails("still wait in the outbox", db.rows, "SELECT msg_cancel(?)", job)
        self.assertEqual((db.one("SELECT msg_cancel(?)", job), self.status(job)), (0, "dead"))

    def test_a_cancellation_from_another_file_stands(self):
        with self.waiting() as (job, db):
            self.assertEqual(self.other.one("SELECT msg_cancel(?)", job), 1)
        self.assertEqual(self.status(job, db), "cancelled")
        self.assertEqual(db.column("SELECT x FROM app"), [job])

    def test_a_claim_that_fails_for_the_outbox_costs_no_attempt(self):
        with self.waiting() as (_, db):
            job, token = self.claimed(self.other, "redelivered")
            self.other.rows("SELECT msg_release(?, ?)", job, token)
            self.assertFails("still wait in the outbox", db.claim, "redelivered", HOUR_MS)
            until(lambda: self.status(job) == "ready")
        self.assertEqual(db.claim("redelivered")["attempts"], 2)

    def test_a_cancellation_reaches_a_job_that_is_still_in_the_outbox(self):
        db = self.db(None, {"offline": True})
        db.claim("warm-up")
        held = self.hold("commitTransaction")
        job = db.enqueue("t")
        held.arrived()
        self.assertEqual(self.status(job, db), "pending")
        cancelling = Background(db.one, "SELECT msg_cancel(?)", job)
        held.release()
        self.assertEqual((cancelling.result(), self.status(job)), (1, "cancelled"))

    def test_an_offline_node_records_what_it_cancels_in_a_transaction(self):
        for sql in "SELECT msg_cancel(?)", "DELETE FROM msg_jobs WHERE id = ?":
            with self.subTest(sql):
                db, job = self.db(None, {"offline": True}), self.other.enqueue("t")
                db.rows("BEGIN IMMEDIATE")
                db.rows(sql, job)
                db.rows("COMMIT")
                self.assertEqual(self.status(job), "cancelled")

    def test_no_acknowledgement_commits_during_a_cancellation(self):
        worker = self.db(timeout=0)
        job, token = self.claimed(worker)
        refusals = []

        def acknowledge():
            sql = "INSERT INTO app VALUES (msg_ack(?, ?))"
            refusals.append(self.assertFails("locked", worker.rows, sql, job, token))

        with intercepted(self, "findAndModify", "msg", acknowledge):
            db = self.db()
        self.assertEqual((db.one("SELECT msg_cancel(?)", job), len(refusals)), (1, 1))
        worker.rows("INSERT INTO app VALUES (1)")  # The lock is free again.

    def test_a_cancellation_reports_a_locked_file(self):
        db, writer = self.db(None, {"busy_timeout_ms": 50}, timeout=0.05), self.plain()
        job = self.other.enqueue("t")
        writer.execute("BEGIN IMMEDIATE")
        self.assertFails("BUSY", db.rows, "SELECT msg_cancel(?)", job)
        self.assertEqual(self.status(job), "ready")


class Races(EndingsCase):
    """A job ends while a statement is about to change it."""

    STATEMENTS = (
        "DELETE FROM msg_jobs",
        "DELETE FROM msg_messages",
        "UPDATE msg_jobs SET state = 'ready', priority = 1",
    )

    def after_the_scan(self, statement, job, action):
        db = self.db()
        db.con.create_function("meanwhile", 0, lambda: bool(action()))
        db.rows(f"{statement} WHERE id = ? AND state <> 'expired' AND meanwhile()", job)

    def test_a_statement_skips_a_job_that_has_ended_since_its_scan(self):
        for statement in self.STATEMENTS:
            for state, sql in ("done", ACK), ("dead", REJECT):
                with self.subTest(statement, state=state):
                    job, token = self.claimed(self.other)
                    edit = (self.after_the_scan, statement, job, lambda s=sql, j=job, t=token: self.other.one(s, j, t))
                    if statement.startswith("UPDATE"):  # An UPDATE by one id reports that.
                        self.assertFails("msg: LOCKED", *edit)
                    else:
                        edit[0](*edit[1:])
                    self.assertEqual([run[1] for run in runs(self.other, job)], [state])
                    self.assertEqual(self.status(job), state)
                    self.assertEqual(self.document(job, exact=False)["priority"], 1000)

    def test_a_delete_of_dead_letters_skips_one_that_was_revived(self):
        job, token = self.claimed(self.other)
        self.other.rows(REJECT, job, token)
        self.after_the_scan("DELETE FROM msg_jobs", job, lambda: self.other.one("SELECT msg_redrive('t')"))
        self.assertEqual(self.status(job), "ready")

    def before_the_write(self, command, action):
        """Returns a node whose first such command on the messages is preceded by the action."""
        once = threading.Lock()
        with intercepted(self, command, "msg", lambda: once.acquire(blocking=False) and action()):
            return self.db()

    def test_a_job_that_ends_just_before_the_write_stays_with_its_key(self):
        for state, sql in ("done", ACK), ("dead", REJECT):
            with self.subTest(state):
                job, token = self.claimed(self.other, state, key="k")
                db = self.before_the_write("findAndModify", lambda s=sql, j=job, t=token: self.other.one(s, j, t))
                self.assertEqual((db.one("SELECT msg_cancel(?)", job), self.status(job)), (0, state))
                self.assertEqual(self.other.enqueue(state, key="k"), job)

    def test_a_job_that_java_finishes_just_before_the_write_is_not_cancelled(self):
        job = self.other.enqueue("t")
        db = self.before_the_write("findAndModify", lambda: self.update(job, {"$push": {"processed_by": "java"}}))
        self.assertEqual((db.one("SELECT msg_cancel(?)", job), self.other.state(job)), (0, "processed"))

    def test_a_job_that_dies_between_the_read_and_the_write_stays_with_its_key(self):
        job, token = self.claimed(self.other, key="k")
        proxy = self.link()
        # If the removal without a read finds nothing, the job is read and then deleted.
        missed = proxy.refuse("findAndModify", {"ok": 1, "value": None}, limit=1)

        def reject_first(command):
            if command[:2] == ("delete", "msg"):
                self.other.one(REJECT, job, token)
            return False

        proxy.refuse(reject_first, None)
        self.assertEqual((self.db().one("SELECT msg_cancel(?)", job), self.status(job)), (0, "dead"))
        self.assertEqual(len(missed.commands), 1)
        self.assertEqual(self.other.enqueue("t", key="k"), job)

    def test_a_job_that_java_is_running_can_be_cancelled(self):
        message = java_message("t", exclusive=True, processed_by=["java"])
        self.insert(message)
        self.insert({"_id": message["_id"], "lock_id": "java", "delete_at": message["delete_at"]}, collection="msg_lck")
        self.assertEqual(self.other.one("SELECT msg_cancel(?)", message["_id"]["$oid"]), 1)

    def test_a_cancellation_whose_reply_is_lost_still_says_so(self):
        self.other.rows("DELETE FROM msg_policies")
        for command in "findAndModify", "commitTransaction":
            with self.subTest(command):
                job = self.other.enqueue("t")
                self.fail_point({"times": 1}, failCommands=[command], writeConcernError={"code": 91, "errmsg": "lost"})
                self.assertEqual((self.other.one("SELECT msg_cancel(?)", job), self.other.state(job)), (1, None))

    def test_a_late_worker_does_not_take_back_an_expired_job(self):
        job, token = self.claimed(self.other, ttl_ms=HOUR_MS)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(self.status(job), "dead")
        self.assertEqual(self.other.one("SELECT msg_extend(?, 1000, ?)", job, token), 0)


class UnconfirmedEndings(EndingsCase):
    """The primary has an ending, but the point up to which a majority has all writes stands still."""

    @contextlib.contextmanager
    def without_majority(self):
        def stop_snapshots(mode):
            self.admin.run("admin", {"configureFailPoint": "disableSnapshotting", "mode": mode})

        stop_snapshots("alwaysOn")
        try:
            yield
        finally:
            stop_snapshots("off")
            self.admin.insert(self.database, "advance", {})  # A write moves that point again.

    def check_endings(self, layout):
        options = {"layout": layout, "queue": layout, "write_timeout_ms": 60000}
        self.other = self.db(None, options, path=self.path + ".other")
        worker = self.db(None, options)
        keep_history(self.other, "kept")
        for topic, sql, state in [("kept", ACK, "done"), ("kept", REJECT, "dead"), ("unkept", ACK, None),
                                  ("kept", "SELECT msg_cancel(?) WHERE ? NOTNULL", "cancelled")]:  # fmt: skip
            with self.subTest(layout=layout, state=state):
                worker.rows(ACK, *self.claimed(worker, "kept"))
                job, token = self.claimed(worker, topic)
                with self.without_majority():
                    ending = Background(worker.one, sql, job, token)
                    until(lambda job=job: self.other.state(job) != "claimed")
                    self.assertEqual(self.other.one("SELECT msg_status(?, 100) ->> 'state'", job), "claimed")
                self.assertEqual((ending.result(), self.status(job)), (1, state))

    @costly
    @support.fresh_database
    def test_the_status_is_the_earlier_state_until_a_majority_has_the_ending(self):
        for layout in "standard", "multi":
            self.check_endings(layout)

    def test_a_cancellation_does_not_return_0_for_an_ending_that_no_majority_has(self):
        worker = self.db(None, {"write_timeout_ms": 60000})
        db = self.db(None, IMPATIENT, path=self.path + ".other")
        for sql in ACK, REJECT, "SELECT msg_cancel(?) WHERE ? NOTNULL":
            with self.subTest(sql):
                worker.rows(ACK, *self.claimed(worker))
                job, token = self.claimed(worker)
                with self.without_majority():
                    ending = Background(worker.one, sql, job, token)
                    until(lambda job=job: self.other.state(job) != "claimed")
                    self.assertFails("no majority", db.rows, "SELECT msg_cancel(?)", job)
                self.assertEqual((ending.result(), db.one("SELECT msg_cancel(?)", job)), (1, 0))

    def test_a_job_that_no_majority_has_seen_at_all_is_not_unknown(self):
        self.other.rows(REJECT, *self.claimed(self.other))
        message = java_message("t", exclusive=True, ttl_ms=0, processed_by=["dead"], sq={"state": "dead"})
        job = message["_id"]["$oid"]
        with self.without_majority():
            self.admin.run(self.database, {"insert": "msg", "documents": [message], "writeConcern": {"w": 1}})
            self.assertEqual((self.other.state(job), self.status(job)), ("dead", "ready"))
        self.assertEqual(self.status(job), "dead")


class FailedClaims(EndingsCase):
    def test_a_claim_whose_outcome_is_unknown_costs_no_attempt(self):
        db = self.db(None, IMPATIENT)
        for count, command in (1, "update"), (12, "commitTransaction"):
            with self.subTest(count=count):
                jobs = [self.other.enqueue(command, max_attempts=1) for _ in range(count)]
                self.assertEqual(db.claims("nothing"), [])
                self.fail_point("alwaysOn", failCommands=[command], writeConcernError=UNCONFIRMED)
                self.assertFails("UNAVAILABLE", db.claims, command, count, HOUR_MS)
                self.fail_point("off")
                until(lambda jobs=jobs: all(self.status(job) == "ready" for job in jobs))
                self.assertEqual([claim["attempts"] for claim in db.claims(command)], [1] * count)
        self.assertEqual(self.other.rows("SELECT * FROM msg_runs"), [])

    def test_a_claim_that_cannot_join_its_transaction_costs_no_attempt(self):
        db, job = self.db(), self.other.enqueue("t")
        db.claim("nothing")
        db.con.set_authorizer(lambda _, table, *rest: sqlite3.SQLITE_DENY * (table == "msg_outbox"))
        db.rows("BEGIN")
        self.assertFails("not authorized", db.claim, "t", HOUR_MS)
        self.assertEqual(db.one("SELECT value FROM msg_stats WHERE name = 'claimed'"), 1)
        until(lambda: self.status(job) == "ready")
        self.assertEqual(self.other.claim("t")["attempts"], 1)


if __name__ == "__main__":
    main()
