"""Policies beside Java nodes, with the outbox, and when a worker is killed inside a claim."""
from harness import OwnServer, clock, date, java_message, main, now_ms, until

VALUES = "SELECT value FROM msg_messages ORDER BY value"


class Limits(OwnServer):
    def test_java_messages_count_and_locked_ones_stay(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_policies(topic, high_water) VALUES('t', 2)")
        jobs = [java_message("t", value=f"java {i}", exclusive=True) for i in range(3)]
        self.insert(*jobs)
        self.insert({"_id": jobs[0]["_id"], "lock_id": "java", "delete_at": date(now_ms() + 600000)},
                    collection="msg_lck")
        self.assertFails("msg: FULL", db.enqueue, "t")
        db.rows("UPDATE msg_policies SET on_full = 'drop_oldest'")
        db.enqueue("t", "ours")
        self.assertEqual(db.column(VALUES), ["java 0", "ours"])

    def test_the_outbox_delivers_to_a_full_topic(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_policies(topic, high_water) VALUES('t', 1)")
        offline = self.db("b", {"offline": True})
        for value in (1, 2):
            offline.enqueue("t", value)
        until(lambda: db.column(VALUES) == [1, 2])
        self.assertFails("msg: FULL", db.enqueue, "t")

    def test_a_worker_killed_inside_a_claim_frees_the_topic(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES('t', 2)")
        db.rows("INSERT INTO msg_jobs(topic, value) VALUES('t', 1), ('t', 2), ('t', 3)")
        # The victim repeats its refused write for this long, so it is still inside the claim when it dies.
        timeout_ms = 60000
        victim = self.worker("victim", {"write_timeout_ms": timeout_ms})
        self.fail_point("alwaysOn", failCommands=["update", "findAndModify"], errorCode=9001,
                        namespace=self.database + ".msg")
        entered = self.entered()
        victim.start("SELECT * FROM msg_claim('t', 9)")
        until(lambda: self.entered() > entered)
        victim.kill()
        self.assertTrue(self.find({"_id": "throttle/t"}, collection="sq.records.msg"))
        self.fail_point("off")
        clock.advance(2 * timeout_ms)
        self.assertEqual(len(db.claims("t", wait_ms=15000)), 2)
        self.assertEqual(db.claims("t"), [])


if __name__ == "__main__":
    main()
