"""A job that waits for many members runs once and never early, while workers are killed."""

import json
import random
import sys
import time

import support
from support import until

# Every tenth member adds another. The waiting job notes how many members have run before it.
HANDLER = """
INSERT INTO log SELECT :topic, :value, julianday('now') * 86400000,
    CASE :topic WHEN 'job.zip' THEN (SELECT count(*) FROM log) END;
INSERT INTO msg_jobs(topic, value, part_of, max_attempts)
    SELECT 'job.extra', -:value, 'album', 1000 WHERE :value > 0 AND :value % 10 = 0"""


class Kill(support.Case):
    members, kills, patience_s = 200, 3, 60

    def start_worker(self):
        worker = self.worker(timeout=self.patience_s)
        options = json.dumps({"batch": 10, "lease_ms": 2000})
        worker.start("SELECT msg_work('job.*', ?, ?)", HANDLER, options)
        return worker

    def test_the_waiting_job_runs_once_and_last(self):
        db, rng = self.db(timeout=self.patience_s), random.Random(1)
        total = self.members + self.members // 10
        db.rows("PRAGMA journal_mode = wal")
        db.rows("CREATE TABLE log(topic, value, at_ms, earlier)")
        workers = [self.start_worker() for _ in range(3)]

        # The waiting job comes first, so that the outbox delivers it before most of its members.
        db.rows("BEGIN IMMEDIATE")
        db.enqueue("job.zip", 0, wait_for="album", priority=1)
        db.rows(
            "INSERT INTO msg_jobs(topic, value, part_of, max_attempts)"
            " SELECT 'job.resize', value, 'album', 1000 FROM json_each(?)",
            json.dumps(list(range(1, self.members + 1))),
        )
        db.rows("COMMIT")

        for progress in sorted(rng.sample(range(total), self.kills)):
            until(lambda n=progress: db.one("SELECT max(rowid) >= ? FROM log", n), self.patience_s)
            time.sleep(rng.random() / 100)
            workers.pop(rng.randrange(len(workers))).kill()
            workers.append(self.start_worker())
        until(lambda: db.one("SELECT max(rowid) > ? FROM log", total), self.patience_s)
        until(lambda: not db.one("SELECT 1 FROM msg_jobs"), self.patience_s)

        self.assertEqual(db.column("SELECT earlier FROM log WHERE topic = 'job.zip'"), [total])
        counts = db.rows("SELECT count(*), count(DISTINCT value) FROM log")
        self.assertEqual(counts, [(total + 1, total + 1)])
        self.assertEqual(db.rows("SELECT * FROM msg_sets"), [])
        waiting_ms, last_ms = db.column("SELECT at_ms FROM log ORDER BY rowid DESC LIMIT 2")
        print(f"it started {waiting_ms - last_ms:.0f} ms after the last member", file=sys.stderr)


if __name__ == "__main__":
    support.main()
