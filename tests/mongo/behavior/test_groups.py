"""FIFO groups where a local file has nothing like it: a commit that is taken back, the locks of Java
nodes, and processes that have not met a group yet."""
from harness import HOUR_MS, Case, clock, end_sweep_pause, home, java_message, long, main, oid, until


class Groups(Case):
    def setUp(self):
        super().setUp()
        self.n = self.db("c-node", {"use_change_stream": False})

    def send(self, node):
        return [node.one("SELECT msg_enqueue('t', ?, json_object('group', 'g'))", i) for i in range(2)]

    def claimed(self):
        return [m["value"] for m in self.n.claims("t")]

    def claimed_after_repair(self):
        end_sweep_pause()
        return until(self.claimed)

    def test_copies_of_one_millisecond_go_by_their_ids(self):
        self.n.rows("INSERT INTO msg_messages(topic, exclusive, \"group\", timestamp, value, id) "
                    "SELECT 't', 1, 'g', 1000, value, printf('%024x', value) FROM json_each('[1, 3, 2]')")
        self.n.one("SELECT msg_ack(id) FROM msg_claim('t')")
        self.assertEqual(self.claimed(), [2])

    def test_a_new_job_goes_behind_those_of_a_released_sender_whose_clock_is_ahead(self):
        self.n.enqueue("t", "head", group="g")
        ahead = long(clock.now_ms() + HOUR_MS)
        for turn in (1000002, 1000001):
            sq = {"state": "blocked", "group": "g", "turn": long(turn), "sent": ahead}
            fields = {"value": str(turn), "exclusive": True, "processed_by": ["~fifo"], "timestamp": ahead}
            self.insert(java_message("t", ttl_ms=0, sq=sq, **fields), collection=home("t"))
        last = self.n.enqueue("t", "new", group="g")
        # Released nodes choose the next head by this order too.
        stored = self.find(collection=home("t"), sort={"sq.sent": 1, "sq.turn": 1, "_id": 1})
        self.assertEqual(stored[-1]["_id"], oid(last))
        for value in ("head", "1000001", "1000002", "new"):
            self.assertEqual(self.claimed(), [value])
            self.n.one("SELECT msg_ack(id) FROM msg_locks")

    def test_a_failed_send_behind_a_job_from_the_future_is_taken_back(self):
        self.n = self.db("direct", {"use_change_stream": False, "outbox": False})
        clock.advance(HOUR_MS)
        self.n.enqueue("t", 0, group="g")
        clock.reset()
        reader = self.plain()
        self.n.con.executescript("PRAGMA journal_mode = DELETE; PRAGMA busy_timeout = 0; CREATE TABLE own(x)")
        reader.executescript("BEGIN; SELECT * FROM own")
        self.n.con.executescript("BEGIN; INSERT INTO own VALUES (1)")
        self.n.enqueue("t", 1, group="g")
        self.assertRaisesRegex(Exception, "locked", self.n.rows, "COMMIT")
        self.n.rows("ROLLBACK")
        self.assertEqual(self.n.column("SELECT value FROM msg_messages"), [0])

    def test_a_head_whose_ack_is_taken_back_is_first_again(self):
        self.n = self.db("direct", {"use_change_stream": False, "outbox": False})
        self.send(self.n)
        reader = self.plain()
        self.n.con.executescript("PRAGMA journal_mode = DELETE; PRAGMA busy_timeout = 0; CREATE TABLE own(x)")
        reader.executescript("BEGIN; SELECT * FROM own")
        self.assertEqual(self.claimed(), [0])
        for settle in ("msg_ack(id)", "msg_reject(id, 'bad')"):
            self.n.con.executescript("BEGIN; INSERT INTO own VALUES (1); SELECT %s FROM msg_locks" % settle)
            self.assertRaisesRegex(Exception, "locked", self.n.rows, "COMMIT")
            self.n.rows("ROLLBACK")
            self.assertEqual(self.claimed(), [0])

    def test_a_head_whose_commit_fails_stays_claimed_with_the_outbox(self):
        self.send(self.n)
        reader = self.plain()
        self.n.con.executescript("PRAGMA journal_mode = DELETE; PRAGMA busy_timeout = 0; CREATE TABLE own(x)")
        reader.executescript("BEGIN; SELECT * FROM own")
        self.assertEqual(self.claimed(), [0])
        self.n.con.executescript("BEGIN; INSERT INTO own VALUES (1); SELECT msg_ack(id) FROM msg_locks")
        self.assertRaisesRegex(Exception, "locked", self.n.rows, "COMMIT")
        self.n.rows("ROLLBACK")
        self.assertEqual(self.claimed(), [])
        self.assertEqual(self.n.one("SELECT msg_release(id) FROM msg_locks"), 1)
        self.assertEqual(self.claimed(), [0])

    def test_a_redriven_head_waits_for_the_one_that_a_java_node_has_locked(self):
        _, second = self.send(self.n)
        self.n.one("SELECT msg_reject(id, 'bad') FROM msg_claim('t', 1, ?)", 2 * HOUR_MS)
        java, message = self.java("Java_Node"), {"_id": oid(second), "topic": "t"}
        self.assertTrue(java.lock(message))
        self.n.one("SELECT msg_redrive('t')")
        self.assertEqual(self.claimed(), [])
        java.mark(home("t"), message["_id"])
        java.unlock(message)
        self.assertEqual(self.claimed_after_repair(), [0])
        self.n.one("SELECT msg_ack(id) FROM msg_locks")
        self.assertEqual(self.claimed(), [])

    def test_a_group_goes_on_whose_head_the_server_removed_while_nobody_was_there(self):
        sender = self.worker("sender")
        head, _ = self.send(sender)
        sender.kill()
        self.admin.delete(self.database, home("t"), {"_id": oid(head)})
        self.assertEqual(self.claimed_after_repair(), [1])

    def test_a_group_goes_on_whose_head_is_freed_after_a_redrive(self):
        self.assertEqual(self.claimed(), [])
        worker = self.worker("worker", {"lease_ms": 2 * HOUR_MS})  # No lease may end and wake the group.
        self.send(worker)
        worker.one("SELECT msg_reject(id, 'bad') FROM msg_claim('t')")
        worker.one("SELECT msg_claim('t')")
        worker.one("SELECT msg_redrive('t')")
        worker.kill()
        self.n.rows("DELETE FROM msg_locks")
        self.assertEqual(self.claimed_after_repair(), [0])


if __name__ == "__main__":
    main()
