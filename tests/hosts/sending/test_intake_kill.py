"""Workers with the setting intake, in several processes that are killed with SIGKILL."""
# test-labels: one-layout slow

import random
import time

from support import MONGODB, database_of, fresh_database, main, until
from test_intake import INTAKE, IntakeCase


class Kill(IntakeCase):
    def start(self):
        worker = self.worker(options=INTAKE)
        worker.start("SELECT msg_claim('other', 1, 60000, 600000)")
        return worker

    @fresh_database
    def test_each_row_becomes_one_job_in_the_order_of_its_id(self):
        rng, rounds, each = random.Random(1), 8, 400
        workers = [self.start(), self.start()]
        for first in range(0, rounds * each, each):
            self.insert("t", *range(first, first + each))
            workers.append(self.start())
            time.sleep(rng.random() / 100)  # The new worker is now about to move the rows, or is moving them.
            workers.pop(rng.choice([0, 2, 2])).kill()
            if rng.random() < 0.5:
                until(lambda: not self.left(), 120)  # The next rows get the same ids again.
        until(lambda: not self.left(), 120)
        db = self.db()
        until(lambda: db.one("SELECT msg_flush()") == 0, 120)
        expected = list(range(rounds * each))
        if MONGODB:  # A claim orders what two processes have sent in one millisecond by id, so ask the server.
            stored = self.class_admin().find(database_of(self.path), "msg")
            self.assertEqual([int(job["value"]) for job in stored if job["topic"] == "t"], expected)
        # One claim of all jobs could outlast write_timeout_ms on a busy machine.
        taken = [value for _ in range(rounds + 1) for value in self.take(db, count=each)]
        self.assertEqual(sorted(taken) if MONGODB else taken, expected)


if __name__ == "__main__":
    main()
