"""A call may take longer than write_timeout_ms if each of its steps makes progress."""
from harness import OwnServer, date, java_message, main, now_ms, support
from stepped import STEP_MS, SteppedWorker


class Progress(OwnServer):
    @support.fresh_database
    def test_a_first_send_creates_the_indexes_of_three_collections(self):
        worker = SteppedWorker(self, "n", {"outbox": False})
        holds = [self.hold("createIndexes", reply=True), self.hold("insert")]
        # The key needs a transaction, so a commit follows the second slow command.
        worker.start("SELECT msg_enqueue('work', 1, json_object('key', 'k'))")
        for held in holds:
            held.arrived()
            worker.elapse(STEP_MS)
            held.release()
        worker.result()
        self.assertEqual(len(self.find()), 1)

    def test_a_claim_sweeps_two_batches(self):
        # Another node creates the indexes, because a node that has just swept skips its next sweep.
        other = self.db()
        other.claim("work")
        other.close()
        worker = SteppedWorker(self, "n")
        self.insert(*(java_message("old", delete_at=date(now_ms() - 1000)) for _ in range(512)))
        self.assertEqual(worker.run_slowly("delete", 2, "SELECT msg_claim('work')"), [[None]])
        self.assertLess(len(self.find()), 512)


if __name__ == "__main__":
    main()
