"""msg_work when the server fails or a claim is lost."""
# test-labels: slow

import contextlib

from harness import OwnServer, clock, support


class Worker(OwnServer):
    def test_a_worker_outlasts_an_outage_in_the_middle_of_a_job(self):
        db, observer, calls = self.db("worker"), self.db("worker", path=self.path + "2"), []
        reads = ["find", "aggregate"]

        def store_calls():
            return observer.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")

        def step():
            if calls:
                # A COMMIT waits only 100 ms for the relay to notice the end of an outage.
                stack.enter_context(clock.paused())
            else:
                self.fail_point("alwaysOn", failCommands=reads, closeConnection=True)
            calls.append(store_calls())

        db.con.create_function("step", 0, step)
        db.rows("CREATE TABLE done(value)")
        db.enqueue("t", 7)
        with contextlib.ExitStack() as stack:
            running = db.running("""SELECT msg_work('t', 'SELECT step(); INSERT INTO done VALUES (:value)',
                '{"max":2, "lease_ms":600000}')""")
            support.until(lambda: calls and running.rolled_back.is_set())  # The acknowledgement has failed.
            # With this error a claim fails at once, instead of after its timeout.
            self.fail_point("alwaysOn", failCommands=reads, errorCode=50)
            before = store_calls()
            support.until(lambda: store_calls() >= before + 5)
            self.assertEqual(len(calls), 1)
            clock.advance(600000)
            self.fail_point("off")
            self.assertEqual(running.result(), [(1,)])
        self.assertEqual(db.column("SELECT value FROM done"), [7])

    def test_the_writes_for_a_job_that_another_worker_took_are_undone(self):
        db, other = self.db("worker"), self.db("other", path=self.path + "2")

        def take():
            other.rows("DELETE FROM msg_locks WHERE id = ?", ids[1])
            other.claim("t")

        db.con.create_function("take", 0, take)
        db.rows("CREATE TABLE done(value)")
        ids = [db.enqueue("t", value) for value in (1, 2)]
        sql = "INSERT INTO done VALUES (:value); SELECT take() WHERE :value = 2"
        self.assertEqual(db.one("""SELECT msg_work('t', ?, '{"max":2, "batch":2}')""", sql), 1)
        self.assertEqual(db.column("SELECT value FROM done"), [1])
        self.assertEqual(db.rows("SELECT value, owner FROM msg_jobs"), [(2, "other")])


if __name__ == "__main__":
    support.main()
