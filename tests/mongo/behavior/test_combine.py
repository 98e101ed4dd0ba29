"""Single sends of many threads share inserts: while one is under way the others gather."""
import time

from harness import Background, OwnServer, main, until
import support

SENDERS, WRITE_TIMEOUT_S = 12, 5


class Combine(OwnServer):
    def setUp(self):
        super().setUp()
        self.senders = self.nodes("sender-%d")

    def nodes(self, name, options=None):
        """Opens nodes that have sent before. `observer` shares them, to read their counters."""
        nodes = [self.db(name % i, options) for i in range(SENDERS)]
        self.observer = self.db(name % 0, options)
        for i, node in enumerate(nodes):
            node.send("warm", "up")
            self.observer.open(name % i, options)
        return nodes

    def inserts(self):
        status = self.admin.run("admin", {"serverStatus": 1})
        return status["metrics"]["commands"]["insert"]["total"]

    def gather(self, sends):
        """Starts the sends, which are (node, topic), and returns once each has called the store or ended."""

        def calls():
            return self.observer.one("SELECT total(value) FROM msg_stats WHERE name = 'store_calls'")

        before = calls()
        threads = [Background(node.send, topic, "x") for node, topic in sends]
        until(lambda: calls() >= before + sum(send.thread.is_alive() for send in threads))
        time.sleep(0.2)  # No counter shows the few instructions from that call to the batch.
        return threads

    def test_what_comes_meanwhile_goes_with_the_next(self):
        held, before = self.hold("insert"), self.inserts()
        sends = [Background(self.senders[0].send, "news", "x")]
        held.arrived()
        sends += self.gather([(s, "news") for s in self.senders[1:]])
        held.release()
        for send in sends:
            send.result()
        self.assertEqual(self.inserts() - before, 2)
        self.assertEqual(len(self.find({"topic": "news"})), SENDERS)

    @support.costly
    def test_so_many_that_two_batches_are_under_way(self):
        """One gathers, and another may leave it nothing."""
        many, rounds = [self.db("many-%d" % i) for i in range(64)], 50
        sql = """SELECT count(msg_send('news', value)) FROM
                 (WITH c(value) AS (SELECT 1 UNION ALL SELECT value + 1 FROM c WHERE value < ?)
                  SELECT value FROM c)"""  # without Python between two of them
        for b in [Background(n.one, sql, rounds) for n in many]:
            b.result(120)
        self.assertEqual(len(self.find({"topic": "news"})), len(many) * rounds)

    def test_behind_a_batch_that_hangs_each_waits_for_its_own_time(self):
        held = self.hold("insert")
        first = Background(self.senders[0].send, "news", "x")
        held.arrived()
        others = [Background(n.send, "news", "x") for n in self.senders[1:3]]
        for b in [first, *others]:
            self.assertRaises(support.sqlite3.Error, b.result)
        held.release()
        self.assertLess(max(b.seconds for b in others), WRITE_TIMEOUT_S * 1.8)  # not two timeouts
        until(lambda: not self.find({"topic": "news"}))

    def test_topics_of_one_collection_do_not_go_together(self):
        """It is refused to the later one, whoever leads."""
        nodes = self.nodes("multi-%d", {"layout": "multi", "implementation_check": "ignore"})
        held = self.hold("insert", "msg_a_b")
        sends = [Background(nodes[0].send, "a.b", "x")]
        held.arrived()
        sends += self.gather([(n, "a_b" if i % 2 else "a.b") for i, n in enumerate(nodes[1:])])
        held.release()
        for i, b in enumerate(sends):
            if i > 0 and (i - 1) % 2:
                self.assertRaisesRegex(support.sqlite3.Error, "'a_b' and 'a.b'", b.result)
            else:
                b.result()
        self.assertEqual({m["topic"] for m in self.find({}, "msg_a_b")}, {"a.b"})


if __name__ == "__main__":
    main()
