"""Busy workers do not pause for each other, and still notice every commit of an application."""
# test-labels: local-only

import os

import support
from support import HOUR_MS, clock, until

BUSY_MS = 500  # A worker is too young for the long pause at this age.
ACK = "INSERT INTO msg_acks(id, token) SELECT id, token FROM msg_claim('t', 1, ?)"
ACK_BY_FUNCTION = "SELECT msg_ack(id, token) FROM msg_claim('t', 1, ?)"


class Workers(support.Case):
    def start(self, journal_mode="wal"):
        self.app = self.plain()
        self.app.execute(f"PRAGMA journal_mode = {journal_mode}")
        self.app.execute("PRAGMA synchronous = off")
        self.app.execute("CREATE TABLE app(x)")
        self.workers = [self.db(name) for name in "abc"]
        self.workers[0].rows("INSERT INTO msg_jobs(topic) SELECT 't' FROM json_each(?)", str([0] * 500))
        for worker in self.workers:
            worker.rows("PRAGMA synchronous = off")
        self.enterContext(clock.paused())
        for _ in range(2):
            self.pausing()  # The workers meet.

    def settle(self, worker, sql=ACK, end="COMMIT"):
        worker.rows("BEGIN IMMEDIATE")
        worker.rows(sql, HOUR_MS)
        worker.rows(end)

    def pausing(self, sql=ACK, workers=None):
        """Lets the workers take turns for 90 ms, and tells for each whether it has to pause in the last 30."""
        workers, told = workers or self.workers, []
        for _ in range(18):
            clock.shared.elapse(5)
            told.append([])
            for worker in workers:
                self.settle(worker, sql)
                told[-1].append(worker.one("SELECT msg_yield_ms(?)", BUSY_MS))
        return [any(pauses) for pauses in zip(*told[12:], strict=True)]

    def write(self):
        self.app.execute("INSERT INTO app VALUES (1)")

    def test_workers_do_not_pause_for_each_other(self):
        self.start()
        self.assertEqual(self.pausing(), [False] * 3)
        self.assertEqual(self.pausing(ACK_BY_FUNCTION), [False] * 3)

    def test_the_record_of_a_commit_wakes_nobody_and_scans_no_schema(self) -> None:
        self.start()
        worker, statements, signals = self.workers[0], [], 0
        worker.rows("PRAGMA wal_autocheckpoint = 0")
        worker.con.set_trace_callback(statements.append)
        for _ in range(10):
            os.utime(self.path, (0, 0))  # A signal to the waiters sets the file's time.
            self.settle(worker)
            signals += os.path.getmtime(self.path) != 0
        writes = sum("INSERT INTO" in sql and "msg_store_record" in sql for sql in statements)
        scans = sum("sqlite_schema" in sql for sql in statements)
        self.assertEqual((writes, signals, scans), (10, 0, 0))
        worker.enqueue("t")
        self.assertNotEqual(os.path.getmtime(self.path), 0)

    def test_all_workers_notice_one_commit_of_an_application(self):
        self.start()
        self.pausing()
        self.write()
        self.assertEqual(self.pausing(), [True] * 3)

    def test_one_slow_job_causes_no_pauses(self):
        self.start()
        self.workers[0].one("SELECT msg_yield_ms(0)")
        self.assertEqual(self.pausing(), [False] * 3)

    def test_a_worker_does_not_pause_for_the_commit_of_its_renewal_thread(self) -> None:
        self.start()
        alone = self.workers[:1]
        clock.shared.elapse(6000)  # The other workers have stopped.
        alone[0].one("SELECT msg_yield_ms(0)")
        self.assertEqual(self.pausing(workers=alone), [False])
        [job] = alone[0].rows("SELECT id, token FROM msg_claim('t', 1, ?) WHERE renew = 1", HOUR_MS)
        alone[0].one("SELECT msg_claim_finish(?, ?)", *job)
        clock.shared.elapse(150)
        until(lambda: alone[0].rows("SELECT 1 FROM msg_jobs WHERE id = ?", job[0]) == [])
        self.assertEqual(self.pausing(workers=alone), [False])
        self.write()
        self.assertEqual(self.pausing(workers=alone), [True])

    def test_a_settlement_that_was_rolled_back_hides_no_commit(self):
        self.start()
        self.pausing()
        self.settle(self.workers[0], end="ROLLBACK")
        self.write()
        self.assertEqual(self.pausing(), [True] * 3)

    def test_a_consumer_that_never_pauses_counts_as_an_application(self):
        self.start()
        self.pausing()
        self.settle(self.db("consumer"))
        self.assertEqual(self.pausing(), [True] * 3)

    def test_a_worker_that_was_kept_out_for_long_counts_as_an_application(self):
        self.start()
        *others, starved = self.workers
        for _ in range(2):
            clock.shared.elapse(850)
            self.assertEqual(self.pausing(workers=others), [False] * 2)
        self.settle(starved)
        self.assertEqual(self.pausing(workers=others), [True] * 2)

    def test_without_wal_every_commit_counts_as_an_application(self):
        self.start("delete")
        self.assertEqual(self.pausing(), [True] * 3)
        self.assertEqual(self.app.execute("SELECT 1 FROM sqlite_schema WHERE name = 'msg_store_record'").fetchall(), [])


if __name__ == "__main__":
    support.main()
