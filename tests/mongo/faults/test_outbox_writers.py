"""One server transaction delivers the batches that several processes have committed to one file."""

# test-labels: one-layout
import sqlite3
from collections import Counter

from harness import OwnServer, clock, costly, main, support, until

PATIENT = {"write_timeout_ms": 120000}
# One delivery is held, and the next takes the rest. A relay that takes over can save one, and a late one can add one.
SHARED_DELIVERIES = (1, 2, 3)
CLAIM = "SELECT id, token FROM msg_claim('t', 1, '1h')"


class Writers(OwnServer):
    def setUp(self):
        super().setUp()
        self.file = self.plain()
        self.file.executescript("PRAGMA journal_mode = WAL; CREATE TABLE app(x)")
        self.other = self.db(path=self.path + ".other")
        self.other.enqueue("t", 0)  # This creates the collection and its indexes.

    def transactions(self):
        """Counts the committed transactions: all, those that wrote a receipt, and those that decided about the set."""

        def writing(key):
            write = {"ns": f"{self.database}.msg_keys", "$or": [{"o._id": key}, {"o2._id": key}]}
            return len(self.admin.find("local", "oplog.rs", {"o.applyOps": {"$elemMatch": write}}))

        # The total is read first, so that a decision that commits meanwhile cannot pass for another transaction.
        total = self.admin.run("admin", {"serverStatus": 1})["transactions"]["totalCommitted"]
        receipt = {"$gt": "outbox:", "$lt": "outbox;"}
        return Counter(total=total, deliveries=writing(receipt), decisions=writing({"set": "s"}))

    def assert_transactions(self, before, deliveries, sweeps=0):
        """Bounds all transactions since `before`. The relay and `sweeps` processes may each decide once about a set."""
        new = self.transactions() - before
        self.assertIn(new["deliveries"], deliveries)
        self.assertLessEqual(new["decisions"], 1 + sweeps)
        self.assertLessEqual(new["total"] - new["decisions"], max(deliveries))

    def rows(self):
        return self.file.execute("SELECT count(*) FROM app").fetchall()[0][0]

    def stored(self):
        """Returns the values in the order in which the server received them."""
        return [int(message["value"]) for message in self.find({"topic": "t"})][1:]

    def queue_up(self, count):
        """Lets each of `count` processes commit, behind a delivery that the server holds."""
        workers = [self.worker(None, PATIENT) for _ in range(count)]
        insert = self.hold("insert")
        for value, worker in enumerate(workers, 1):
            worker.rows("PRAGMA busy_timeout = 60000")
            worker.start("INSERT INTO app VALUES (msg_enqueue('t', ?))", value)
            insert.arrived()
            until(lambda value=value: self.rows() == value)
        return workers, insert

    def abandon(self, *commits):
        """Leaves (writer, value) or (writer, value, options) in the file, and kills the writers."""
        self.stall("update", namespace=f"{self.database}.msg_keys")
        workers = {name: self.worker(None, {"offline": True}) for name in {commit[0] for commit in commits}}
        for name, value, *options in commits:
            workers[name].rows("SELECT msg_enqueue('t', ?, ?)", value, *options or ["{}"])
        for worker in workers.values():
            worker.kill()
        self.fail_point("off")
        clock.advance(1000)

    def test_waiting_commits_share_a_transaction(self):
        workers, insert = self.queue_up(6)
        before = self.transactions()
        insert.release()
        for worker in workers:
            worker.result()
        self.assertEqual([worker.one("SELECT msg_flush(60000)") for worker in workers], [0] * 6)
        self.assert_transactions(before, SHARED_DELIVERIES)
        self.assertEqual(self.stored(), [1, 2, 3, 4, 5, 6])

    def claim_from_group_and_set(self, workers):
        """Lets two workers claim the head of a group and the member of a set. One more job waits behind each."""
        self.other.rows(
            """INSERT INTO msg_jobs(topic, "group", part_of, wait_for)
            VALUES ('t', 'g', NULL, NULL), ('t', NULL, 's', NULL), ('t', 'g', NULL, NULL), ('t', NULL, NULL, 's')"""
        )
        return [worker.rows(CLAIM)[0] for worker in workers]

    def queue_up_acknowledgements(self, workers, jobs, arrived):
        for count, (worker, job) in enumerate(zip(workers, jobs, strict=True), 1):
            worker.rows("PRAGMA busy_timeout = 60000")
            worker.start("INSERT INTO app VALUES (msg_ack(?, ?))", *job)
            arrived()
            until(lambda count=count: self.rows() == count)

    @costly
    def test_waiting_acknowledgements_share_a_transaction(self):
        workers = [self.worker(None, PATIENT) for _ in range(6)]
        self.other.rows("DELETE FROM msg_messages")
        for value in range(4):
            self.other.enqueue("t", value)
        # Only the last two workers meet a group or a set, and another one delivers their acknowledgements.
        jobs = [worker.rows(CLAIM)[0] for worker in workers[:4]]
        jobs += self.claim_from_group_and_set(workers[4:])
        update = self.hold("update", "msg_keys")
        self.queue_up_acknowledgements(workers, jobs, update.arrived)
        before = self.transactions()
        update.release()
        for worker in workers:
            worker.result()
        # The relay that has delivered for the others may still be releasing the group and the set.
        self.assertEqual([worker.one("SELECT msg_flush()") for worker in workers], [0] * 6)
        self.assertEqual(self.other.column("SELECT state FROM msg_jobs"), ["ready"] * 2)
        self.assert_transactions(before, SHARED_DELIVERIES, sweeps=len([*workers, self.other]))

    @support.fresh_database
    def test_a_shared_delivery_releases_a_group_and_a_set_that_its_process_has_not_met(self):
        """The workers are dead and the heir's clock stands still, so no periodic check can tell it about either."""
        self.enterContext(clock.paused())
        heir, workers = self.worker(None, PATIENT), [self.worker(None, PATIENT) for _ in range(2)]
        heir.rows("DELETE FROM msg_messages")
        jobs = self.claim_from_group_and_set(workers)
        self.other.close()
        self.queue_up_acknowledgements(workers, jobs, self.stall("update", namespace=f"{self.database}.msg_keys"))
        for worker in workers:
            worker.kill()
        before = self.transactions()
        self.fail_point("off")
        clock.advance(1000)
        self.assertEqual(heir.one("SELECT msg_flush()"), 0)
        self.assertEqual(heir.rows("SELECT state FROM msg_jobs"), [["ready"]] * 2)
        self.assert_transactions(before, deliveries=[1], sweeps=1)

    def test_interleaved_writers_get_one_receipt_each(self):
        self.abandon(("a", 1), ("b", 2), ("a", 3), ("c", 4), ("b", 5))
        last = self.file.execute("SELECT lower(hex(writer)), max(batch) FROM msg_store_outbox GROUP BY 1").fetchall()
        before = self.transactions()
        self.assertEqual(self.db().one("SELECT msg_flush()"), 0)
        self.assert_transactions(before, deliveries=[1])
        self.assertEqual(self.stored(), [1, 2, 3, 4, 5])
        receipts = self.find({"_id": {"$ne": "queue"}}, "msg_keys")
        self.assertCountEqual([(r["_id"], r["batch"]) for r in receipts], [("outbox:" + w, b) for w, b in last])
        self.assertEqual([set(r) for r in receipts], [{"_id", "batch", "at"}] * 3)

    def test_grouped_sends_share_a_transaction_in_the_order_of_the_file(self):
        self.other.rows("DELETE FROM msg_messages")
        self.abandon(*[("ab"[value % 2], value, '{"group": "g"}') for value in range(20)])
        before = self.transactions()
        self.assertEqual(self.db().one("SELECT msg_flush()"), 0)
        self.assertEqual((self.transactions() - before)["deliveries"], 1)
        for value in range(20):
            [job] = self.other.claims("t")
            self.assertEqual(job["value"], value)
            self.other.rows("SELECT msg_ack(?)", job["id"])

    def test_the_commits_order_a_shared_group_whenever_its_sends_were_made(self):
        self.other.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('ledger', 'sale')")
        for function, topic in ("msg_enqueue", "ledger"), ("msg_send", "sale"):
            self.stall("update", namespace=f"{self.database}.msg_keys")
            workers = [self.worker(None, {"offline": True}) for _ in range(3)]
            for value in 2, 1, 0:
                workers[value].rows("BEGIN")
                workers[value].rows(f"SELECT {function}(?, ?, json_object('group', 'g'))", topic, value)
                clock.advance(1000)
            for worker in workers:
                worker.rows("COMMIT")
            for worker in workers:
                worker.kill()
            self.fail_point("off")
            clock.advance(1000)
            before = self.transactions()
            self.assertEqual(self.db().one("SELECT msg_flush()"), 0)
            self.assertEqual((self.transactions() - before)["deliveries"], 1)
            taken = [self.other.rows("SELECT value, msg_ack(id, token) FROM msg_claim('ledger')") for _ in workers]
            self.assertEqual(taken, [[(value, 1)] for value in range(3)])
            self.dbs[-1].close()

    def test_sets_are_delivered_writer_by_writer(self):
        for options in '{"part_of": "s"}', '{"wait_for": "s"}':
            with self.subTest(options):
                self.abandon(("a", 1), ("b", 2, options))
                with self.profiling():
                    heir = self.db()
                    self.assertEqual(heir.one("SELECT msg_flush()"), 0)
                    heir.close()
                inserts = self.profile({"command.insert": "msg"})
                self.assertEqual([insert["ninserted"] for insert in inserts], [1, 1])

    def test_a_set_does_not_keep_the_batches_before_it_from_sharing(self):
        self.abandon(("a", 1), ("b", 2), ("a", 3), ("b", 4, '{"part_of": "s"}'), ("a", 5), ("b", 6))
        with self.profiling():
            self.assertEqual(self.db().one("SELECT msg_flush()"), 0)
        self.assertEqual([insert["ninserted"] for insert in self.profile({"command.insert": "msg"})], [3, 1, 2])
        self.assertEqual(self.stored(), [1, 2, 3, 4, 5, 6])

    def test_a_kill_during_the_shared_transaction_loses_and_repeats_nothing(self):
        for step in "update", "insert", "commitTransaction":
            with self.subTest(step):
                self.abandon(("a", 1), ("b", 2), ("a", 3))
                only = {"namespace": f"{self.database}.msg_keys"} if step == "update" else {}
                reached = self.stall(step, **only)
                relay = self.worker(None, {"offline": True})
                reached()
                relay.kill()
                self.fail_point("off")
                heir = self.db()
                self.assertEqual((heir.one("SELECT msg_flush(60000)"), self.stored()), (0, [1, 2, 3]))
                heir.close()
                self.other.rows("DELETE FROM msg_messages WHERE value > 0")

    @support.fresh_database
    def test_a_refused_batch_holds_back_no_other_writer(self):
        self.admin.run(self.database, {"collMod": "msg", "validator": {"value": {"$nin": [3, "3"]}}})
        workers, insert = self.queue_up(4)
        insert.release()
        for worker in workers:
            worker.result()
        until(lambda: len(self.stored()) >= 3)
        self.assertEqual(self.stored(), [1, 2, 4])
        for worker in workers:
            self.assertEqual(worker.one("SELECT msg_flush()"), 1)
            self.assertEqual(worker.rows("SELECT value, state FROM msg_pending"), [[3, "refused"]])
        self.admin.run(self.database, {"collMod": "msg", "validator": {}})
        self.assertEqual([worker.one("SELECT msg_flush()") for worker in workers], [0] * 4)
        self.assertEqual(self.stored(), [1, 2, 4, 3])

    def test_a_later_writer_that_is_delivered_already_is_not_repeated(self):
        self.abandon(("a", 1), ("b", 2), ("c", 3))
        copy = sqlite3.connect(self.path + ".copy")
        self.file.backup(copy)
        copy.executescript("DELETE FROM msg_store_outbox WHERE seq <> 2")
        copy.close()
        self.assertEqual(self.db(path=self.path + ".copy").one("SELECT msg_flush()"), 0)
        self.assertEqual(self.stored(), [2])
        self.other.rows("DELETE FROM msg_messages WHERE value = 2")
        self.assertEqual((self.db().one("SELECT msg_flush()"), self.stored()), (0, [1, 3]))


if __name__ == "__main__":
    main()
