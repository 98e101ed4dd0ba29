"""What was handed out is marked behind it: what comes again, and what does not."""
import json

from harness import OwnServer, clock, costly, home, main, support, until

ALL = "SELECT value FROM msg_await('news', ?, 1000)"


class Seen(OwnServer):
    def setUp(self):
        super().setUp()
        self.sender = self.db("sender")

    def send(self, n, life_ms=600000):
        self.sender.rows("""INSERT INTO msg_messages(topic, value, ttl) WITH RECURSIVE c(i) AS
                            (SELECT 0 UNION ALL SELECT i + 1 FROM c WHERE i < ? - 1)
                            SELECT 'news', i, ? FROM c""", n, life_ms)

    def reader(self, node):
        worker = self.worker(node)
        worker.one("SELECT msg_listen('news')")
        return worker

    @staticmethod
    def values(worker, wait_ms=0):
        return [value for (value,) in worker.rows(ALL, wait_ms)]

    def no_marks(self):
        self.fail_point("alwaysOn", failCommands=["update"], errorCode=2)

    def processed_by(self):
        return [m["processed_by"] for m in self.find({"topic": "news"})]

    def test_no_table_counts_what_was_just_handed_out(self):
        reader = self.db("reader")
        for waiting in ("total(depth) FROM msg_queues", "total(depth) FROM msg_topics",
                        "count(*) FROM msg_messages WHERE state = 'ready'"):
            self.sender.send("news", 1, recipient="reader")
            self.assertEqual(self.values(reader, 10000), [1])
            self.assertEqual(reader.one("SELECT " + waiting), 0, waiting)

    def test_again_after_a_kill(self):
        reader = self.reader("reader")
        self.no_marks()
        self.send(3)
        self.assertEqual(self.values(reader, 10000), [0, 1, 2])
        self.assertEqual(self.values(reader), [])
        reader.kill()
        self.fail_point("off")
        self.assertEqual(self.values(self.reader("reader")), [0, 1, 2])

    def test_not_again_after_an_orderly_close(self):
        for close in (lambda w: w.close(), lambda w: w.one("SELECT msg_close('reader')")):
            reader = self.reader("reader")
            self.send(20)
            self.assertEqual(self.values(reader, 10000), list(range(20)))
            close(reader)
            self.assertEqual(self.values(self.reader("reader")), [])
            self.admin.delete(self.database, "msg", {})

    def test_processes_that_share_an_id(self):
        """Each may get what the other gets at the same time; what is marked, nobody."""
        readers = [self.reader("shared") for _ in range(2)]
        self.send(60)
        got = [self.values(r, 10000) for r in readers]
        self.assertEqual(sorted({v for values in got for v in values}), list(range(60)))
        for values in got:
            self.assertEqual(len(values), len(set(values)))
        until(lambda: self.processed_by() == [["shared"]] * 60)
        self.assertEqual(self.values(self.reader("shared")), [])

    def test_one_mark_for_all_nodes_of_a_process(self):
        nodes = [self.db("n-%02d" % i) for i in range(10)]
        for n in nodes:
            n.one("SELECT msg_listen('news')")
        self.no_marks()
        self.send(2)
        for n in nodes:
            self.assertEqual([n.wait("news", 10000)["value"] for _ in range(2)], [0, 1])
        self.fail_point("off")
        until(lambda: [sorted(by) for by in self.processed_by()] ==
              [["n-%02d" % i for i in range(10)]] * 2)

    def test_a_mark_whose_outcome_is_unknown(self):
        n = self.db("n")
        n.one("SELECT msg_listen('news')")
        for how in ({"writeConcernError": {"code": 64, "errmsg": "slow"}}, {"errorCode": 91},
                    {"closeConnection": True}):
            self.fail_point({"times": 1}, failCommands=["update"], **how)
            self.send(1)
            self.assertEqual(n.wait("news", 10000)["value"], 0)
            until(lambda: self.processed_by() == [["n"]])
            self.assertIsNone(n.wait("news", 500))
            self.admin.delete(self.database, "msg", {})

    def test_a_steady_stream_does_not_hold_up_the_marks_of_other_collections(self):
        topics = ["quiet1", "busy", "quiet2"]
        sender = self.db("multi-sender", {"layout": "multi", "implementation_check": "warn"})
        link = self.link()
        reader = self.db("reader", {"layout": "multi", "implementation_check": "warn"})

        def hand_out(topic, value):
            sender.send(topic, value, ttl_ms=600000)
            self.assertEqual(reader.wait(topic, 10000)["value"], value)

        def stream_during_each_write(command):
            if command.name == "update" and command.collection in [home(t, "multi") for t in topics]:
                hand_out("busy", "more")

        for topic in topics:
            reader.one("SELECT msg_listen(?)", topic)
        with clock.paused():  # No pause of the marker ends by itself.
            for topic in topics:
                hand_out(topic, "watched")
            link.note = stream_during_each_write
            clock.shared.elapse(2000)
            marked = {"value": "watched", "processed_by": "reader"}
            until(lambda: all(self.find(marked, home(topic, "multi")) for topic in topics))
            del link.note

    @costly
    def test_so_many_without_a_mark_that_a_look_waits(self):
        count = 6500
        self.sender.wait("other")  # This creates the indexes while the collection is empty.
        self.send(count)
        reader, got = self.reader("reader"), []
        self.no_marks()
        with self.assertRaisesRegex(support.sqlite3.Error, "cannot be written"):
            # A call that reads several windows would return the first ones instead of the error.
            while rows := reader.rows("SELECT value FROM msg_await('news', 0, 100)"):
                got += [value for (value,) in rows]
        self.assertLess(len(got), count)
        self.fail_point("off")
        while values := self.values(reader):
            got += values
        self.assertEqual(sorted(got), list(range(count)))


if __name__ == "__main__":
    main()
