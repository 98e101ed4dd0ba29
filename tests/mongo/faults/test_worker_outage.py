"""msg_work when the server fails or a claim is lost."""
# test-labels: slow

import time

from harness import OwnServer, patiently, support


class Worker(OwnServer):
    @support.stretching(1000)
    def test_a_worker_outlasts_an_outage_in_the_middle_of_a_job(self, ms):
        db, calls = patiently(self.db, "worker", {"write_timeout_ms": ms}), []

        def step():
            if not calls:
                self.fail_point("alwaysOn", failCommands=["find", "aggregate"], closeConnection=True)
            calls.append(time.monotonic())

        db.con.create_function("step", 0, step)
        db.rows("CREATE TABLE done(value)")
        self.db("sender", {"write_timeout_ms": 30000}).enqueue("t", 7)  # This creates the indexes.
        running = db.running("""SELECT msg_work('t', 'SELECT step(); INSERT INTO done VALUES (:value)',
            '{"max":2, "lease_ms":%d}')""" % (3 * ms))
        support.until(lambda: calls)
        time.sleep(5 * ms / 1000)  # The acknowledgement and several claims fail meanwhile.
        self.fail_point("off")
        result = running.result(60)
        # A COMMIT waits only 100 ms for the relay to notice the end of an outage.
        if result == [(0,)] and len(calls) == 2 and time.monotonic() - calls[1] >= 0.1:
            raise support.TooSlow("the second delivery timed out")
        self.assertEqual(result, [(1,)])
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
