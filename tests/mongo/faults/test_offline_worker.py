"""msg_work and msg_serve on a node with the setting offline."""

import json

from between import AWAY
from harness import Case, clock, costly, main, until

OFFLINE = {"offline": True}
WRITES = "INSERT INTO app VALUES (msg_enqueue('next', :value))"
SENDS = "SELECT msg_enqueue('next', :value)"
ACKS_FIRST = "SELECT msg_ack(:id, :token); SELECT msg_enqueue('next', :value)"
ACK = "INSERT INTO msg_acks(id, token, action) VALUES (?, ?, ?)"
LEASE_MS = 600_000


def work(sql, **options):
    return "SELECT msg_work('t', ?, ?)", sql, json.dumps({"max": 1, "idle_ms": 0, "lease_ms": LEASE_MS, **options})


class OfflineWorker(Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.reader = self.db(path=self.path + ".reader")

    def check_lapsed_lease(self, sql, moment):
        """A second process claims the job when the first one is about to run the statement `moment`."""
        first, second = self.db(None, OFFLINE), self.worker(None, OFFLINE, timeout=60)
        self.reader.enqueue("t", 7)
        taken = []

        def pause(text):
            if text.removeprefix("-- ") == moment and not taken:
                clock.advance(LEASE_MS + 1)
                second.start(*work(sql))
                attempts = "SELECT attempts FROM msg_jobs WHERE topic = 't'"
                taken.append(until(lambda: self.reader.column(attempts) != [1]))

        first.con.set_trace_callback(pause)
        done = first.one(*work(sql, run="SELECT 'before the transaction'"))
        self.assertEqual((taken, done + second.result()[0][0]), ([True], 1))
        self.assertEqual([each.one("SELECT msg_flush(60000)") for each in (first, second)], [0, 0])
        self.assertEqual(self.reader.rows("SELECT topic, value FROM msg_jobs"), [("next", 7)])
        self.assertEqual(first.one("SELECT count(*) FROM app"), int(sql == WRITES))
        first.rows("DELETE FROM app")
        self.reader.rows("DELETE FROM msg_jobs")

    def test_a_job_commits_once_although_its_lease_lapses(self):
        for sql in WRITES, SENDS, ACKS_FIRST:
            for moment in "SELECT 'before the transaction'", "SAVEPOINT msg_job", "COMMIT":
                with self.subTest(sql=sql, moment=moment):
                    self.check_lapsed_lease(sql, moment)

    def test_a_handler_that_reads_is_not_failed_by_another_writer(self):
        db, other = self.db(None, OFFLINE), self.plain()
        db.con.create_function("write", 0, lambda: other.execute("INSERT INTO app VALUES (1)").rowcount)
        self.reader.enqueue("t", 7)
        self.assertEqual(db.one(*work("SELECT write() FROM (SELECT count(*) FROM app)")), 1)
        self.assertEqual(self.reader.rows("SELECT * FROM msg_jobs"), [])

    def test_the_sends_of_a_handler_do_not_overtake_the_outbox(self):
        link = self.link()
        db = self.db(None, OFFLINE)
        self.reader.enqueue("t", 2)
        delivery = link.refuse(lambda command: command.name == "update" and b"outbox:" in command.body, AWAY, limit=3)
        db.enqueue("next", 1)
        self.assertEqual(db.one(*work(SENDS)), 1)
        self.assertEqual([int(job["value"]) for job in self.find({"topic": "next"})], [1, 2])
        self.assertEqual(len(delivery.commands), 3)

    def test_a_commit_with_the_write_lock_or_by_hand_needs_no_server(self):
        link = self.link()
        db = self.db(None, OFFLINE)
        for begin, action in ("BEGIN IMMEDIATE", "complete"), ("BEGIN", "ack"):
            self.reader.enqueue("t", 7)
            job = db.claim("t", LEASE_MS)
            db.rows("CREATE VIRTUAL TABLE IF NOT EXISTS temp.msg_acks USING msg_acks")
            db.rows(begin)
            db.rows(ACK, job["id"], job["token"], action)
            outage = link.refuse(lambda command: True, AWAY)
            db.rows("COMMIT")
            outage.end()
            self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)
            self.assertEqual(self.reader.rows("SELECT * FROM msg_jobs"), [])

    @costly
    def test_workers_wait_for_a_server_that_is_away_at_their_start(self):
        link = self.link()
        for function in "msg_work", "msg_serve":
            with self.subTest(function):
                self.reader.enqueue("t", 7)
                outage = link.refuse(lambda command: True, AWAY)
                worker = self.worker(None, {**OFFLINE, "write_timeout_ms": 100})
                sql = f"SELECT {function}('t', 'SELECT :value', json_object('max', 1, 'idle_ms', ?))"
                self.assertFails("msg: UNAVAILABLE", worker.rows, sql, 0)
                worker.start(sql, "1h")
                self.assertRaises(TimeoutError, worker.result, 1)
                outage.end()
                self.assertEqual(worker.result(), [[1]])
                worker.close()


if __name__ == "__main__":
    main()
