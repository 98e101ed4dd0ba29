"""What the Python worker asks of the file and the store to acknowledge its jobs."""

import sqlite3
from contextlib import closing

import sqlite_msg as msg
from installed import MONGODB
from test_worker import Queue, claim_whole_batches


class OnBothStores:
    def setUp(self):
        super().setUp()
        claim_whole_batches(self)

    def run_batch(self, results):
        """Returns the statements of one batch, and the stored results."""
        ids, statements = self.enqueue(*range(len(results))), []
        self.db.set_trace_callback(statements.append)
        self.assertEqual(self.worker(lambda job: results[job.value], batch=1000).run(), len(results))
        return statements, [msg.status(self.other, id)["result"] for id in ids]

    def test_a_batch_stores_a_hundred_results_in_one_statement(self):
        results = [0.1 + 0.2, {"a": [1]}, None, True, "text", 7] * 25
        statements, stored = self.run_batch(results)
        self.assertEqual(stored, results)
        self.assertEqual(sum(sql.startswith("SELECT msg_ack_results(") for sql in statements), 2)
        self.assertFalse([sql for sql in statements if "msg_acks(id, token" in sql])

    def test_a_result_that_cannot_be_stored_costs_the_others_nothing(self):
        for unstorable in (2**64, "\ud800"):
            first, lost, last = self.run_batch([1, unstorable, 3])[1]
            self.assertEqual((first, list(lost), last), (1, ["$error"], 3))


class Local(OnBothStores, Queue):
    pass


class MongoDB(OnBothStores, Queue):
    target = MONGODB

    def test_jobs_that_write_nothing_need_no_write_lock(self):
        self.enqueue(1, 2)
        with closing(sqlite3.connect(self.folder / "shop.db")) as writer:

            def handler(job):
                if not writer.in_transaction:
                    writer.execute("BEGIN IMMEDIATE")

            self.assertEqual(self.worker(handler, batch=1).run(), 2)
            writer.rollback()
            self.enqueue(1, 2)
            self.assertEqual(self.worker(handler, batch=2).run(), 2)
