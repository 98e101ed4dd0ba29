"""Concurrent dispatch when the server fails, and the settings write_concern and journal."""
# test-labels: one-layout
from harness import OwnServer, java_message, main, support
from stepped import WRITE_TIMEOUT_MS, SteppedWorker

HELD = {"dispatch": "concurrent", "dispatch_delay_ms": 60000}


class Dispatch(OwnServer):
    def test_a_failed_write_is_reported_and_then_stored_once(self):
        self.db().enqueue("t", "first", key="k")  # This creates the indexes.
        db = self.db(None, HELD)
        faults = ({"failCommands": ["insert"], "errorCode": 14031},  # OutOfDiskSpace
                  {"failCommands": ["commitTransaction"],
                   "writeConcernError": {"code": 64, "errmsg": "timed out"}})
        db.enqueue("t", "a")
        self.fail_point("alwaysOn", **faults[0])
        self.assertFails("1 concurrent sends are not stored yet", db.one, "SELECT msg_close()")
        self.fail_point("off")
        self.assertEqual(db.one("SELECT msg_flush(20000)"), 0)
        # This commit takes effect, but the writer learns that only from its receipt.
        self.fail_point("alwaysOn", **faults[1])
        db.enqueue("t", "b")
        self.assertEqual(db.one("SELECT msg_flush(20000)"), 0)
        self.assertEqual(sorted(d["value"] for d in self.find()), ["a", "b", "first"])

    def test_a_batch_that_takes_longer_than_the_timeout_is_stored(self):
        self.db().enqueue("t", "first")
        worker = SteppedWorker(self, None, HELD)
        worker.rows("SELECT msg_enqueue('t', 'slow')")
        # The first attempt fails as a timeout does. The second one must get more time.
        self.fail_point({"times": 1}, failCommands=["insert"], errorCode=50, namespace=self.database + ".msg")
        insert = self.hold("insert")
        worker.start("SELECT msg_flush(20000)")
        insert.arrived()
        worker.elapse(WRITE_TIMEOUT_MS + 1)
        insert.release()
        self.assertEqual(worker.result(), [[0]])
        self.assertEqual(sorted(d["value"] for d in self.find()), ["first", "slow"])

    @support.fresh_database
    def test_a_refused_message_is_named_and_the_others_arrive(self):
        self.admin.run(self.database, {"create": "msg", "validator": {"value": {"$ne": "c"}}})
        db = self.db(None, HELD)
        ids = [db.enqueue("t", value) for value in "abcde"]
        self.assertFails(ids[2], db.one, "SELECT msg_flush(20000)")
        self.assertEqual(sorted(d["value"] for d in self.find()), list("abde"))
        self.assertEqual(db.one("SELECT msg_flush()"), 0)

    @support.fresh_database
    def test_a_message_that_violates_a_unique_index_is_not_taken_for_stored(self):
        index = {"key": {"value": 1}, "name": "once", "unique": True}
        self.admin.run(self.database, {"createIndexes": "msg", "indexes": [index]})
        db = self.db(None, HELD)
        self.insert(java_message("t", value="a"))
        self.assertFails(db.enqueue("t", "a"), db.one, "SELECT msg_flush(20000)")

    def test_only_the_sends_of_that_node_take_its_write_concern(self):
        quick, safe = self.db("quick", {"write_concern": 1, "journal": False}), self.db("safe")
        with self.profiling():
            quick.enqueue("t", 1)
            safe.enqueue("t", 2)
        inserts = self.profile({"command.insert": "msg"})
        concerns = [entry["command"]["writeConcern"] for entry in inserts]
        self.assertEqual([(c["w"], c["j"]) for c in concerns], [(1, False), ("majority", True)])
        # One server cannot satisfy this concern, so a claim or an ack that used it would fail.
        strict = self.db("strict", {"write_concern": 3})
        self.assertEqual(strict.one("SELECT msg_ack(?)", strict.claim("t")["id"]), 1)

        risks = ("SELECT count(*) FROM msg_doctor"
                 " WHERE item IN ('write_concern', 'journal') AND advice LIKE '%can lose%'")
        self.assertEqual([quick.one(risks), safe.one(risks)], [2, 0])
        self.assertEqual(safe.one("SELECT msg_config('write_concern')"), "majority")
        for bad in (0, 51, "all", True):
            self.assertFails("write_concern", safe.open, "bad", {"write_concern": bad})


if __name__ == "__main__":
    main()
