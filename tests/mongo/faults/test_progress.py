"""A call may take longer than write_timeout_ms if each of its steps makes progress."""
from harness import OwnServer, before_timeout, date, java_message, main, now_ms, patiently, support


class Progress(OwnServer):
    def delay(self, command, ms):
        self.fail_point("alwaysOn", failCommands=[command], blockConnection=True, blockTimeMS=int(ms))

    @support.stretching(2000)
    def test_a_first_send_creates_the_indexes_of_three_collections(self, ms):
        node = patiently(self.db, "n", {"write_timeout_ms": ms, "outbox": False})
        self.delay("createIndexes", 0.4 * ms)
        with before_timeout():
            node.enqueue("work", 1)
        self.assertEqual(len(self.find()), 1)

    @support.stretching(2000)
    def test_a_claim_sweeps_two_batches(self, ms):
        node = patiently(self.db, "n", {"write_timeout_ms": ms})
        patiently(node.claim, "work")
        self.insert(*(java_message("old", delete_at=date(now_ms() - 1000)) for _ in range(512)))
        self.delay("delete", 0.55 * ms)
        with before_timeout():
            self.assertIsNone(node.claim("work"))
        self.assertLess(len(self.find()), 512)


if __name__ == "__main__":
    main()
