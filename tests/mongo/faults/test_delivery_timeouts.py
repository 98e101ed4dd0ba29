"""A delivery that times out although the server answers is not repeated unchanged, nor is one after an outage."""

import struct

from between import AWAY
from harness import Between, OwnServer, clock, costly, main, until

JOB_BYTES = 10000
HELD = {"dispatch": "concurrent", "dispatch_delay_ms": 60000}


class Narrow(Between):
    """An insert of more than `most_jobs` never arrives. By default, it takes longer than any timeout."""

    most_jobs, delay_ms = 1000, 100000

    def __init__(self, host):
        super().__init__(host)
        self.sizes, self.limits_ms = [], []

    def note(self, command):
        if (command.name, command.collection) != ("insert", "msg") or command.size < JOB_BYTES:
            return
        self.limits_ms.append(struct.unpack_from("<i", command.body.partition(b"maxTimeMS\0")[2])[0])
        self.sizes.append(command.size // JOB_BYTES)
        if self.sizes[-1] > self.most_jobs:
            clock.skip(self.delay_ms)
            raise OSError("The link drops this connection.")


class DeliveryTimeouts(OwnServer):
    def setUp(self):
        super().setUp()
        self.narrow = self.link(Narrow)

    def enqueue(self, node, numbers):
        for n in numbers:
            node.enqueue("t", f"{n:<{JOB_BYTES}}")

    def assert_stored(self, count):
        until(lambda: len(self.find()) >= count)
        self.assertEqual(sorted(int(job["value"]) for job in self.find()), list(range(count)))

    def deliver_one_and_then_eight(self, node):
        first = self.hold("insert")
        self.enqueue(node, [0])
        first.arrived()
        self.enqueue(node, range(1, 9))
        first.release()
        self.assert_stored(9)

    def test_the_relay_merges_fewer_batches_and_remembers_the_longer_timeout(self):
        node = self.db("n", {"offline": True})
        self.narrow.most_jobs = 4
        self.deliver_one_and_then_eight(node)
        self.enqueue(node, [9])
        self.assert_stored(10)
        self.assertEqual(self.narrow.sizes, [1, 8, 4, 4, 1])
        self.assertEqual([ms > 5000 for ms in self.narrow.limits_ms], [False, False, True, True, True])

    @costly
    def test_after_an_outage_the_relay_begins_small_and_grows(self):
        node = self.db("n", {"offline": True, "write_timeout_ms": 300})
        self.enqueue(node, [0])
        self.assertEqual(node.one("SELECT msg_flush(600000)"), 0)
        outage = self.narrow.refuse(lambda command: True, AWAY)
        self.enqueue(node, range(1, 41))
        until(lambda: node.one("SELECT max(attempts) FROM msg_pending") >= 2)
        self.narrow.sizes.clear()
        outage.end()
        self.assert_stored(41)
        self.assertEqual(self.narrow.sizes, [1, 4, 10, 22, 3])

    def test_an_upload_that_loses_its_connection_is_not_repeated_whole(self):
        node = self.db("n", {"offline": True, "write_timeout_ms": 600000})
        self.narrow.most_jobs, self.narrow.delay_ms = 4, 0
        self.deliver_one_and_then_eight(node)
        self.assertEqual(self.narrow.sizes, [1, 8, 1, 4, 3])

    def test_a_new_relay_does_not_take_a_whole_backlog_at_once(self):
        outage = self.narrow.refuse(lambda command: True, AWAY)
        writer = self.worker("n", {"offline": True})
        for n in range(70):
            writer.rows("SELECT msg_enqueue('t', ?)", f"{n:<{JOB_BYTES}}")
        writer.kill()
        outage.end()
        self.assertEqual(self.db().one("SELECT msg_flush(600000)"), 0)
        self.assert_stored(70)
        self.assertEqual(len(self.narrow.sizes), 2)

    def test_a_stored_batch_is_never_split_and_its_remedy_is_named(self):
        node = self.db("n", {"offline": True})
        self.narrow.most_jobs = 1
        node.rows("BEGIN")
        self.enqueue(node, range(2))
        node.rows("COMMIT")
        until(lambda: len(self.narrow.sizes) >= 3)
        last = self.hold("insert")
        self.narrow.most_jobs = 2
        last.arrived()
        [(state, error)] = node.rows("SELECT DISTINCT state, last_error FROM msg_pending")
        self.assertEqual(state, "waiting")
        self.assertIn("raise write_timeout_ms", error)
        self.assertIn(error, node.one("SELECT advice FROM msg_doctor WHERE item = 'outbox backlog'"))
        last.release()
        self.assert_stored(2)
        self.assertEqual(set(self.narrow.sizes), {2})

    def test_the_store_does_not_count_as_down(self):
        node = self.db("n", {"offline": True})
        self.enqueue(node, [0])
        self.assert_stored(1)
        self.narrow.most_jobs = 0
        # No probe can end, so an outage that the delivery had reported would last.
        probe = self.hold("find", "msg_keys", reply=True)
        self.enqueue(node, [1])
        probe.arrived()
        self.narrow.most_jobs = 1
        node.rows("BEGIN IMMEDIATE")
        self.assertEqual(node.one("SELECT msg_lock('report', 1000) > 0"), 1)
        node.rows("ROLLBACK")
        probe.release()
        self.assert_stored(2)

    def test_the_dispatch_writer_halves_its_batch(self):
        node = self.db("n", HELD)
        self.narrow.most_jobs = 4
        self.enqueue(node, range(8))
        self.assertEqual(node.one("SELECT msg_flush(600000)"), 0)
        self.assert_stored(8)
        self.assertEqual(self.narrow.sizes, [8, 4, 4])

    def test_the_dispatch_writer_repeats_no_half_of_a_batch_that_has_arrived(self):
        node = self.db("n", HELD)
        self.enqueue(node, range(8))
        self.fail_point("alwaysOn", failCommands=["commitTransaction"],
                        writeConcernError={"code": 64, "errmsg": "late"})
        self.assertEqual(node.one("SELECT msg_flush(600000)"), 0)
        self.fail_point("off")
        self.enqueue(node, [8])
        self.assertEqual(node.one("SELECT msg_flush(600000)"), 0)
        self.assert_stored(9)
        self.assertEqual(self.narrow.sizes, [8, 1])


if __name__ == "__main__":
    main()
