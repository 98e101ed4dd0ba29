"""A call ends after write_timeout_ms, but may take longer if each of its steps makes progress."""
from harness import Background, Between, OwnServer, clock, date, java_message, main, now_ms, support, until
from intercept import intercepted
from stepped import STEP_MS, SteppedWorker


class Progress(OwnServer):
    @support.fresh_database
    def test_a_first_send_creates_the_indexes_of_three_collections(self):
        worker = SteppedWorker(self, "n", {"outbox": False})
        holds = [self.hold("createIndexes", reply=True), self.hold("insert")]
        # The key needs a transaction, so a commit follows the second slow command.
        worker.run_through(holds, "SELECT msg_enqueue('work', 1, json_object('key', 'k'))")
        self.assertEqual(len(self.find()), 1)

    @support.fresh_database
    def test_a_send_waits_while_another_thread_creates_the_indexes(self):
        """Each of two steps takes half of the timeout, so the second send lasts only if their progress counts."""
        options, sends, waited = {"outbox": False, "write_timeout_ms": 60_000}, [], []

        def second_send_waits():
            thread = sends[0].thread
            is_waiting = clock.keeps_waiting(thread)
            until(lambda: is_waiting() or not thread.is_alive())
            return thread.is_alive()

        def step():
            if not sends:
                sends.append(Background(second.enqueue, "work", 2))
            waited.append(second_send_waits())
            clock.skip(30_000)
            waited.append(second_send_waits())

        with intercepted(self, "createIndexes", "msg", step), intercepted(self, "createIndexes", "msg_lck", step):
            first, second = self.db("first", options), self.db("second", options)
        first.enqueue("work", 1)
        sends[0].result()
        self.assertEqual(waited, [True] * 4)
        self.assertEqual(len(self.find()), 2)

    @support.fresh_database
    def test_a_statement_writes_to_two_collections(self):
        worker = SteppedWorker(self, "n", {"layout": "multi", "indexes": "lean", "outbox": False})
        holds = [self.hold("insert", "msg_a"), self.hold("insert", "msg_b", reply=True)]
        worker.run_through(holds, "INSERT INTO msg_jobs(topic) VALUES ('a'), ('b')")
        self.assertEqual(worker.rows("SELECT topic FROM msg_jobs ORDER BY 1"), [["a"], ["b"]])

    @support.fresh_database
    def test_a_claim_moves_many_delayed_jobs(self):
        """The moves take 6 s in all, also if the node's thread makes some of them."""
        node = self.db("n", {"layout": "multi", "indexes": "lean"})
        jobs = [node.enqueue("work", recipient="n", delay_ms=support.HOUR_MS) for _ in range(20)]
        self.fail_point("alwaysOn", failCommands=["commitTransaction"], blockConnection=True, blockTimeMS=300)
        self.admin.update(self.database, "msg_delayed", {}, {"$set": {"sq.until": date(1)}}, multi=True)
        self.assertEqual(node.claim("work")["id"], jobs[0])

    def test_a_claim_sweeps_two_batches(self):
        # Another node creates the indexes, because a node that has just swept skips its next sweep.
        other = self.db()
        other.claim("work")
        other.close()
        worker = SteppedWorker(self, "n")
        self.insert(*(java_message("old", delete_at=date(now_ms() - 1000)) for _ in range(512)))
        self.assertEqual(worker.run_slowly("delete", 2, "SELECT msg_claim('work')"), [[None]])
        self.assertLess(len(self.find()), 512)

    @support.fresh_database
    def test_a_claim_by_pattern_reads_many_collections(self):
        options = {"layout": "multi", "indexes": "lean"}
        other = self.db(None, options)
        jobs = [other.enqueue(topic) for topic in "abc"]
        other.close()

        def step():
            worker.elapse(STEP_MS)

        with (intercepted(self, "listIndexes", "msg_a", step), intercepted(self, "listIndexes", "msg_b", step),
              intercepted(self, "listIndexes", "msg_c", step)):
            worker = SteppedWorker(self, "n", options)
        self.assertEqual(worker.rows("SELECT id FROM msg_claim('*')"), [[jobs[0]]])

    def test_a_slow_claim_returns_the_jobs_that_it_has_and_leaves_the_others_ready(self):
        other = self.db()
        jobs = [other.enqueue("work", "x" * 1_500_000, priority=n) for n in (4, 3, 2, 1)][::-1]

        class SlowDownloads(Between):
            def note(self, command):
                if command.name == "find" and b"\x02sq.token\0" in command.body:
                    worker.elapse(STEP_MS)

        self.link(SlowDownloads)
        worker = SteppedWorker(self, "n")
        worker.elapse(0)
        self.assertEqual(worker.rows("SELECT id FROM msg_claim('work', 4)"), [[id] for id in jobs[:2]])
        self.assertEqual(other.rows("SELECT id, attempts FROM msg_claim('work', 4)"), [(id, 1) for id in jobs[2:]])

    def test_a_call_without_progress_ends_at_its_timeout(self):
        """The timeout is below the default, and the worker's clock moves only as far as the timeout."""
        timeout_ms, other = 4000, self.db()
        other.enqueue("work", 1)
        other.enqueue("work", 2)
        job = other.claim("work", support.HOUR_MS)
        other.close()
        calls = {
            "SELECT msg_enqueue('sent', 1)": "insert",
            "SELECT msg_claim('work')": "update",
            f"SELECT msg_ack('{job['id']}', '{job['token']}')": "update",
            "COMMIT": "insert",
        }
        for sql, command in calls.items():
            with self.subTest(sql):
                worker = SteppedWorker(self, None, {"write_timeout_ms": timeout_ms, "outbox": False})
                worker.rows("SELECT msg_enqueue('warm', 1)")
                if sql == "COMMIT":
                    worker.rows("BEGIN")
                    worker.rows("SELECT msg_enqueue('sent', 1)")
                worker.elapse(0)
                before = self.entered()
                self.fail_point("alwaysOn", failCommands=[command], errorCode=262, namespace=self.database + ".msg")
                worker.start(sql)
                until(lambda before=before: self.entered() > before + 2)  # The call is being retried.
                worker.elapse(timeout_ms)
                self.assertFails("msg: UNAVAILABLE", worker.result)
                self.fail_point("off")


if __name__ == "__main__":
    main()
