"""Workers in several processes, which are killed with SIGKILL."""
# test-labels: one-layout slow-on-mongodb

import json
import random
import time

import support
from support import HOUR_MS, clock, until
from test_workers import ENDLESS, RECORD, Case, fill, jobs, work


class Kill(Case):
    def start(self, function, sql, **options):
        worker = self.worker()
        worker.start(f"SELECT {function}('t', ?, ?)", sql, json.dumps(options))
        return worker

    def test_every_job_is_written_and_answered_once(self):
        db, rng, rounds, each = self.me, random.Random(1), 6, 20
        db.rows("PRAGMA journal_mode = wal")
        db.rows("UPDATE msg_policies SET backoff_ms = 1")
        sql = f"""{RECORD}; INSERT INTO done SELECT 'bad' WHERE :value % 7 = 0 AND :attempts = 1;
            SELECT length(randomblob(1000000)); SELECT :value"""
        workers = [self.start("msg_serve", sql, batch=4, lease_ms=1500)]
        for first in range(0, rounds * each, each):
            workers.append(self.start("msg_serve", sql, batch=4, lease_ms=1500))
            fill(db, "t", range(first, first + each))
            until(lambda n=first: db.one("SELECT 1 FROM done WHERE value >= ?", n), 120)
            time.sleep(rng.random() / 100)
            workers.pop(rng.randrange(2)).kill()
        until(lambda: not jobs(db, "t"), 240)
        self.assertEqual(self.take_done(), list(range(rounds * each)))
        answers = "SELECT value FROM msg_messages WHERE in_answer_to NOT NULL ORDER BY value"
        self.assertEqual(db.column(answers), list(range(rounds * each)))

    def test_a_job_that_kills_its_workers_becomes_a_dead_letter(self):
        db = self.me
        db.rows("PRAGMA journal_mode = wal")
        db.enqueue("t", 1, max_attempts=2)
        for attempt in (1, 2):
            worker = self.start("msg_work", f"{RECORD}; {ENDLESS}", lease_ms=HOUR_MS)
            until(lambda n=attempt: jobs(db, "t")[0][2] >= n)
            worker.kill()
            if support.MONGODB:  # There, only the end of a lease reveals that its worker has died.
                clock.advance(HOUR_MS)
        until(lambda: work(db, "t", RECORD) or jobs(db, "t")[0][1] == "dead")
        cause = "the lease ended" if support.MONGODB else "the worker's process ended"
        self.assertEqual((jobs(db, "t"), self.take_done()), ([(1, "dead", 2, f"max_attempts: {cause}")], []))


if __name__ == "__main__":
    support.main()
