"""The server stops a write when the client no longer waits for it, and the outcome counts as unknown."""

import collections
import struct

from harness import HOLD_POINTS, Hold, OwnServer, clock, main, support, until
from poppydb import PoppyDbProxy

WRITES = {"insert", "update", "delete", "findAndModify", "commitTransaction", "createIndexes", "drop",
          "renameCollection"}
Write = collections.namedtuple("Write", "name limit_ms body")


def writes_of(link):
    for command in link.commands:
        _, found, rest = command.body.partition(b"maxTimeMS\0")
        if command.name in WRITES:
            yield Write(command.name, struct.unpack_from("<i", rest)[0] if found else None, command.body)


class TimeLimits(OwnServer):
    def use_every_kind_of_write(self, layout):
        options = {"layout": layout, "queue": layout}
        a, b = self.db("a_" + layout, options), self.db(None, options)
        a.rows("SELECT msg_sample(), msg_listen('news')")
        b.send("news", 1)
        b.send("news", 2, delay_ms=1000)
        b.send("news", 3, ttl_ms=500, priority=5000)
        clock.advance(1000)
        self.assertEqual([a.wait("news", 10000)["value"] for _ in range(2)], [1, 2])
        b.enqueue("work", 1, key="k", group="g")
        b.enqueue("work", 2, group="g")
        b.rows("CREATE TABLE IF NOT EXISTS app(x)")
        b.rows("INSERT INTO app VALUES (msg_enqueue('work', 3)), (msg_ack(?))", b.claim("work")["id"])
        self.assertEqual(a.one("SELECT msg_release(?)", a.claim("work")["id"]), 1)
        a.rows("SELECT msg_sample(), msg_purge('work'), msg_monitor(0, 0)")
        b.close()
        a.close()

    def assert_limited(self, link, names):
        self.assertEqual([write.body for write in writes_of(link) if not write.limit_ms], [])
        self.assertLessEqual(names, {write.name for write in writes_of(link)})

    @support.fresh_database
    def test_every_write_has_a_limit(self):
        link = self.link()
        for layout in ("standard", "dual", "multi"):
            self.use_every_kind_of_write(layout)
        self.assert_limited(link, WRITES)

    @support.fresh_database
    def test_every_write_to_poppydb_has_a_limit(self):
        link = self.link(PoppyDbProxy)
        self.use_every_kind_of_write("standard")
        self.assert_limited(link, {"insert", "update", "delete", "findAndModify"})

    def test_the_limit_is_the_time_that_the_call_has_left(self):
        link = self.link()
        n = self.db("n", {"write_timeout_ms": 7000})
        link.commands.clear()
        with clock.paused():
            n.enqueue("work")
        self.assertEqual([write.limit_ms for write in writes_of(link) if write.name == "insert"], [7000])

    def test_a_blocked_write_ends_on_the_server(self):
        n = self.db("n")
        job = n.enqueue("work")
        token = n.claim("work", 600000)["token"]
        namespace = self.database + ".msg"
        held = Hold(self.admin, HOLD_POINTS["update"], {"nss": namespace, "shouldCheckForInterrupt": True})
        self.addCleanup(held.release)
        self.assertFails("msg: UNAVAILABLE", n.one, "SELECT msg_ack(?, ?)", job, token)
        held.arrived()
        until(lambda: not self.admin.run("admin", {"currentOp": 1, "op": "update", "ns": namespace})["inprog"])
        held.release()
        self.assertEqual(n.state(job), "claimed")

    def test_a_record_change_is_retried_after_a_failover(self):
        n = self.db("n")
        n.one("SELECT msg_sample()")
        before = self.entered()
        self.fail_point({"times": 1}, failCommands=["findAndModify"], errorLabels=["RetryableWriteError"],
                        writeConcernError={"code": 91, "errmsg": "shutting down"})
        n.one("SELECT msg_monitor(0, 0)")
        self.assertEqual(self.entered(), before + 1)
        self.assertEqual(self.find(collection="sq.records.msg"), [])

    def unconfirmed(self, command):
        """The next such command on the messages is applied, and then reported as out of time."""
        self.fail_point({"times": 1}, failCommands=[command], namespace=self.database + ".msg",
                        writeConcernError={"code": 50, "errmsg": "operation exceeded time limit"})

    def test_an_expired_send_is_taken_back_with_a_longer_limit(self):
        link = self.link()
        n = self.db("n")
        self.unconfirmed("insert")
        self.assertFails("msg: UNAVAILABLE", n.enqueue, "work")
        until(lambda: not self.find({"topic": "work"}))
        target = b"\x02delete\0\x04\0\0\0msg\0"
        self.assertEqual({write.limit_ms for write in writes_of(link) if target in write.body}, {60000})

    def test_an_expired_claim_is_given_back(self):
        n = self.db("n")
        job = n.enqueue("work")
        self.unconfirmed("update")
        self.assertFails("msg: UNAVAILABLE", n.claim, "work", 600000)
        self.assertEqual(n.claim("work", wait_ms=10000)["id"], job)


if __name__ == "__main__":
    main()
