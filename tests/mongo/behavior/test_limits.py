"""Queues that are larger than what the server takes in one pipeline or one command."""
# test-labels: slow
import json

from harness import HOUR_MS, OwnServer, end_sweep_pause, home, java_message, lane, locks, main, oid, support, until


@support.fresh_database
class ManyCollections(OwnServer):
    N = 1010  # a pipeline has at most 1,000 stages

    def test_the_tables_show_all_topics_and_lanes(self):
        node = self.db("a", {"layout": "multi", "indexes": "lean"})
        ids = []
        for i in range(self.N // 2):
            job = java_message("t%d" % i, exclusive=True, ttl_ms=0)
            direct = java_message(job["topic"], recipients=["n%d" % i], ttl_ms=0)
            self.insert(job, collection=home(job["topic"], "multi"))
            self.insert(direct, collection=lane("n%d" % i, "multi"))
            ids += [job["_id"]["$oid"], direct["_id"]["$oid"]]
        self.insert({"_id": job["_id"], "lock_id": "java"}, collection=locks(job["topic"], "multi"))

        self.assertEqual(node.one("SELECT depth FROM msg_queues"), self.N)
        self.assertEqual(node.one("SELECT count(*) FROM msg_topics WHERE depth = 2"), self.N // 2)
        self.assertEqual(node.one("SELECT count(*) FROM msg_lanes WHERE depth = 1"), self.N // 2)
        self.assertEqual(node.rows("SELECT topic, owner FROM msg_locks"), [(job["topic"], "java")])
        self.assertCountEqual([id for id, in node.rows("SELECT id FROM msg_messages")], ids)

        # So many ids, once for each collection, would be more than 16 MiB.
        self.assertEqual(node.one("SELECT count(*) FROM msg_messages WHERE id IN "
                                  "(SELECT value FROM json_each(?))", json.dumps(ids[1:])), self.N - 1)
        worker = self.worker("b", {"layout": "multi", "indexes": "lean"})
        (id, token), = worker.rows("SELECT id, token FROM msg_claim('t7', 1, 600000)")
        claims = [{"id": one, "token": token} for one in [id] + ["%024d" % (i + 1) for i in range(self.N)]]
        self.assertEqual(node.one("SELECT msg_ack(?)", json.dumps(claims)), 1)


class ManyGroups(OwnServer):
    N = 1500

    @support.fresh_database
    def test_they_are_sent_and_acked_at_once(self):
        node = self.db("a", {"indexes": "lean"})
        for turn in range(2):
            node.rows("BEGIN")
            for i in range(self.N):
                node.one("SELECT msg_enqueue(?, ?, json_object('group', ?))",
                         "t%d" % (i % 2), turn, "g%d" % (i // 2))
            node.rows("COMMIT")
        for turn in range(2):
            ids, values = zip(*node.rows("SELECT id, value FROM msg_claim('t*', ?)", 2 * self.N))
            self.assertEqual(values, (turn,) * self.N)
            self.assertEqual(node.one("SELECT msg_ack(?)", json.dumps(ids)), self.N)

    def test_nothing_overtakes_a_follower_that_is_not_yet_promoted(self):
        node = self.db("a")
        send = "SELECT msg_enqueue('t', ?, json_object('group', 'g'))"
        head = node.one(send, 1)
        node.one(send, 2)
        self.admin.delete(self.database, "msg", {"_id": oid(head)})
        node.one(send, 3)
        self.assertEqual(node.rows("SELECT value FROM msg_claim('t', 9)"), [(2,)])

    def test_a_promotion_that_fails_does_not_fail_what_is_done(self):
        node = self.db("a")
        for value in 1, 2:
            node.enqueue("t", value, group="g")
        head = node.claim("t", 2 * HOUR_MS)  # The end of this lease would promote the next one too.
        self.fail_point("alwaysOn", failCommands=["aggregate"], errorCode=8)
        self.assertEqual(node.one("SELECT msg_ack(?)", head["id"]), 1)
        node.enqueue("t", 3, group="g")
        self.fail_point("off")
        end_sweep_pause()
        self.assertEqual(until(lambda: node.claim("t"))["value"], 2)


@support.fresh_database
class LargeBacklog(OwnServer):
    def send(self, layout, sizes):
        """The ids, and a node that has them all still to read."""
        options = {"layout": layout, "queue": layout, "indexes": "lean"}
        sender = self.db("a" + layout, options)
        ids = [sender.one("SELECT msg_send(?, ?, json_object('ttl_ms', 600000))",
                          "u" if i % 5 == 0 else "t", "x" * size) for i, size in enumerate(sizes)]
        return ids, self.db("b" + layout, options)

    def read(self, node):
        return [id for id, in node.rows("SELECT id FROM msg_await('*', 0, 1000)")]

    def bytes_out(self):
        return self.admin.run("admin", {"serverStatus": 1})["network"]["bytesOut"]

    def test_what_exceeds_the_inbox_is_not_read_again_for_each_message(self):
        sizes = [300000] * 70 + [13000000, 1, 1]
        for layout in "standard", "multi":
            with self.subTest(layout):
                ids, node = self.send(layout, sizes)
                before = self.bytes_out()
                self.assertEqual(self.read(node), ids)
                self.assertLess(self.bytes_out() - before, 8 * sum(sizes))

    def test_it_may_exceed_what_the_server_sorts_in_memory(self):
        known = self.admin.run("admin", {"getParameter": "*"})
        for name, value in (("allowDiskUseByDefault", False),  # as MongoDB 5.0
                            ("internalQueryMaxBlockingSortMemoryUsageBytes", 1000000)):
            if name in known:
                self.admin.run("admin", {"setParameter": 1, name: value})
                self.addCleanup(self.admin.run, "admin", {"setParameter": 1, name: known[name]})
        ids, node = self.send("standard", [100000] * 20)
        self.assertEqual(self.read(node), ids)


@support.fresh_database
class LargeClaim(OwnServer):
    ROUND = 5000  # messages that are marked at once, by one update

    def test_what_was_claimed_before_a_failure_is_handed_out(self):
        node = self.db("a", {"indexes": "lean"})
        node.rows("INSERT INTO msg_messages(topic, value, exclusive) "
                  "SELECT 't', value, 1 FROM json_each(?)", json.dumps([0] * (self.ROUND + 1)))
        self.fail_point({"skip": 1}, failCommands=["update"], errorCode=8,
                        namespace=self.database + ".msg")
        self.assertEqual(node.one("SELECT count(*) FROM msg_claim('t', 9000)"), self.ROUND)
        self.fail_point("off")
        self.assertEqual(node.one("SELECT count(*) FROM msg_claim('t', 9000)"), 1)


class ManyOfOneSecond(OwnServer):
    def returned(self):
        return self.admin.run("admin", {"serverStatus": 1})["metrics"]["document"]["returned"]

    def test_a_row_is_written_without_reading_the_others(self):
        node, n = self.db("a"), 100
        self.insert(*(java_message("t", _id=oid("6%023x" % i), ttl_ms=600000) for i in range(n)))
        for sql in "UPDATE msg_messages SET priority = 1", "DELETE FROM msg_messages WHERE priority = 1":
            before = self.returned()
            node.rows(sql)
            self.assertLess(self.returned() - before, 15 * n)
        self.assertEqual(self.find(), [])

    def test_ids_that_differ_only_in_the_middle_are_separate_rows(self):
        node = self.db("a")
        ids = ["60000000%010x000001" % process for process in (1, 2, 3)]
        self.insert(*(java_message("t", _id=oid(id)) for id in ids))
        node.rows("DELETE FROM msg_messages WHERE id = ?", ids[1])
        self.assertEqual(node.rows("SELECT id FROM msg_messages ORDER BY id"), [(ids[0],), (ids[2],)])
        node.rows("DELETE FROM msg_messages")
        self.assertEqual(self.find(), [])


if __name__ == "__main__":
    main()
