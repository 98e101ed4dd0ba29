"""What the change stream pushes: answers without a find, no message lost or twice whatever becomes of
the stream, one process at a time for an exclusive message.
"""
import json
import select
import threading
import time

from harness import STATUS_TOPIC, OwnServer, Background, clock, date, java_message, main, now_ms, until
import support

IS_FOLLOWING = "SELECT count(*) FROM msg_cursors WHERE state = 'running'"


class Push(OwnServer):
    def finds(self):
        """Leaves out the records, where every node reads the policies once a second."""
        totals = self.admin.run("admin", {"top": 1})["totals"]
        return sum(of["queries"]["count"] for name, of in totals.items()
                   if name.startswith(self.database + ".msg"))

    def calls(self, n):
        return n.one("SELECT value FROM msg_stats WHERE name = 'store_calls'")

    def process(self, node):
        worker = support.Worker(self.path, node)
        self.addCleanup(worker.close)
        return worker

    def answering(self):
        """Another process that answers what it is asked."""
        worker, stop = self.process("answerer"), threading.Event()
        worker.one("SELECT msg_listen('ask')")
        until(lambda: worker.one(IS_FOLLOWING))

        def answer():
            while not stop.is_set():
                got = worker.one("SELECT msg_await('ask', 3000)")
                if got:
                    worker.one("SELECT msg_reply(?, 'yes')", json.loads(got)["id"])
        thread = Background(answer)
        self.addCleanup(thread.result)
        self.addCleanup(stop.set)

    @support.costly
    def test_what_was_there_before_costs_few_looks(self):
        """Each sorts all that waits: not one for each window of a hundred."""
        self.db("sender").rows("""
            WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 3000)
            INSERT INTO msg_messages(topic, value) SELECT 't', i FROM s""")
        n = self.db("n", {"catch_up": True})
        n.one("SELECT msg_listen('t')")
        calls = self.calls(n)
        got = [v for (v,) in n.rows("SELECT value FROM msg_await('t', 1000, 3000)")]
        self.assertEqual(got, list(range(1, 3001)))
        self.assertLess(self.calls(n) - calls, 15)

    @support.costly
    def test_an_answer_costs_no_find(self):
        n = self.db("asker")
        self.answering()
        until(lambda: n.one(IS_FOLLOWING))

        def ask(times):
            return [n.one("SELECT msg_request('ask', 'x', 10000)") for _ in range(times)]

        self.assertEqual(ask(5), ["yes"] * 5)
        with clock.paused():  # A node that was idle for five seconds would query again.
            calls, finds = self.calls(n), self.finds()
            self.assertEqual(Background(ask, 20).result(), ["yes"] * 20)
            # A request is one call, and the marks of the answers go together.
            self.assertLessEqual(self.calls(n) - calls, 20 + 2)
            self.assertLess(self.finds() - finds, 10)

    def test_an_answer_is_the_waiters_before_it_is_marked(self):
        for layout, collection in ("standard", "msg"), ("dual", "msg_dm_dual"):
            n = self.db(layout, {"layout": layout})
            n.wait("ask", 100)
            asked = Background(n.one, "SELECT msg_request('ask', 'q', 15000)")
            (request,) = until(lambda: self.find({"sender": layout}))
            self.fail_point("alwaysOn", failCommands=["update"], errorCode=2,
                            namespace="%s.%s" % (self.database, collection))
            self.insert(java_message("ask", value="a", recipients=[layout], in_answer_to=request["_id"]),
                        collection=collection)
            self.assertEqual(asked.result(), "a")
            self.assertEqual(self.find({"processed_by": layout}, collection), [])
            self.fail_point("off")
            until(lambda: self.find({"processed_by": layout}, collection))
            n.close()

    def test_without_a_stream_it_polls_by_its_pause(self):
        n = self.db("n", {"use_change_stream": False, "poll_pause_ms": 200})
        n.wait("news", 100)
        began, poll = time.monotonic(), {"command.pipeline.0.$collStats": {"$exists": True}}
        with self.profiling():
            waiting = Background(n.wait, "news", 15000)
            until(lambda: len(self.profile(poll)) >= 5, support.WAKE_S)
            self.insert(java_message("news", value="x"))
            self.assertEqual(waiting.result()["value"], "x")
        polls = self.profile(poll)
        self.assertIn(len(polls), range(5, int((time.monotonic() - began) / 0.2) + 4))
        self.assertEqual(self.profile({"op": "getmore"}), [])
        self.assertEqual(n.column("SELECT how FROM msg_cursors"), ["poll"])

    def collect(self, n, count):
        got = []
        while len(got) < count:
            message = n.wait("news", 10000)
            self.assertIsNotNone(message, "%d of %d" % (len(got), count))
            got.append(message["value"])
        self.assertIsNone(n.wait("news", 300))
        return got

    def test_streams_that_break_lose_and_double_nothing(self):
        n, sender = self.db("listener"), self.process("sender")
        n.one("SELECT msg_listen('news')")
        listening = Background(self.collect, n, 150)
        for i in range(150):
            if i % 50 == 20:
                self.fail_point({"times": 1}, failCommands=["getMore"], errorCode=280)
            sender.one("SELECT msg_send('news', ?, '{\"ttl_ms\": 600000}')", i)
        self.assertEqual(sorted(listening.result(60)), list(range(150)))

    def test_a_replaced_document_wakes_a_claim_and_the_stream_goes_on(self):
        n, looker = self.db("n"), self.db("looker")
        message = java_message("work", exclusive=True, value="again", processed_by=["Java_1"])
        self.insert(message)
        self.assertIsNone(n.claim("work", wait_ms=300))
        claim = Background(lambda: n.claim("work", wait_ms=15000))
        until(lambda: looker.one("SELECT waiters FROM msg_cursors WHERE state = 'running'"))
        time.sleep(0.2)  # its first look is over
        with clock.paused():  # The poll that comes every 10 s must not find the message.
            self.update(message["_id"]["$oid"], dict(message, processed_by=[]))
            self.assertEqual(claim.result()["value"], "again")
        self.assertEqual(n.rows("SELECT state, how, restarts, last_error, token_age_ms < 5000 FROM msg_cursors"),
                         [("running", "change stream", 0, None, 1)])

    def test_the_stream_is_read_though_something_falls_due_during_every_sweep(self):
        n = self.db("n")
        n.wait("news", 100)
        self.fail_point("alwaysOn", failCommands=["delete"], blockConnection=True, blockTimeMS=60)
        self.insert(*[java_message("work", exclusive=True, processed_by=["w"],
                                   sq={"state": "done", "at": date(1), "until": date(now_ms() + 50 * i)})
                      for i in range(1200)])  # They fall due for longer than `until` waits.
        until(lambda: len(self.find(projection={"_id": 1})) < 1200)
        id = self.java("Java_1").send(STATUS_TOPIC, msg="status", value="PING")
        until(lambda: self.find({"in_answer_to": {"$oid": id}}))

    @support.costly
    def test_what_was_removed_or_ended_is_not_handed_out(self):
        """Though it was pushed before, or is on its way."""
        n, sender = self.db("listener"), self.db("sender")
        n.one("SELECT msg_listen('news')")
        ways = ["DELETE FROM msg_messages WHERE id = ?",
                "UPDATE msg_messages SET ttl = 1 WHERE id = ?"]
        for i in range(30):
            sender.send("news", "first")
            second = sender.send("news", "second", ttl_ms=600000)
            self.assertEqual(n.wait("news", 10000)["value"], "first")
            sender.rows(ways[i % 2], second)
            clock.advance(20)  # a life counts from its UPDATE
            self.assertIsNone(n.wait("news", 50), ways[i % 2])
        sender.rows("SELECT msg_send('news', 'purged') FROM json_each('[1,2,3]')")
        self.assertEqual(n.wait("news", 10000)["value"], "purged")
        sender.one("SELECT msg_purge('news')")
        self.assertIsNone(n.wait("news", 300))

    def test_a_burst_larger_than_the_window(self):
        n, sender = self.db("listener", {"window_size": 10}), self.process("sender")
        n.one("SELECT msg_listen('news')")
        listening = Background(self.collect, n, 500)
        sender.rows("INSERT INTO msg_messages(topic, value, ttl) WITH RECURSIVE c(i) AS "
                    "(SELECT 0 UNION ALL SELECT i + 1 FROM c WHERE i < 499) "
                    "SELECT 'news', i, 600000 FROM c")
        got = listening.result(60)
        self.assertEqual(sorted(got), list(range(500)))

    def test_claims_in_several_processes_take_turns(self):
        workers = [self.process("worker-%d" % i) for i in range(3)]
        sender = self.db("sender")
        for w in workers:
            w.start("SELECT msg_claim('work', 1, 600000, 120000)")
        until(lambda: len(self.find({"sq.claims": True}, "msg_participants")) == 3)
        got = []
        for i in range(12):
            sender.enqueue("work", i)
            ready = until(lambda: [w for w in workers if self.has_answer(w)])
            for w in ready:
                message = json.loads(w.result()[0][0])
                got.append(message["value"])
                w.start("SELECT msg_claim('work', 1, 600000, 120000)")
        self.assertEqual(sorted(got), list(range(12)))
        sender.rows("SELECT msg_enqueue('work', 'end') FROM json_each('[1,2,3]')")
        for w in workers:
            self.assertEqual(json.loads(w.result()[0][0])["value"], "end")

    @staticmethod
    def has_answer(worker):
        return bool(worker.buffer) or bool(select.select([worker.process.stdout], [], [], 0)[0])


if __name__ == "__main__":
    main()
