"""What the server did for each verb, by its profiler: every query goes by an index, none sorts in
memory, and a claim reads as little with many waiting as with few. Counted, not timed.
"""
# test-labels: slow
import json

from harness import HOUR_MS, Case, clock, home, java_message, long, main, now_ms, oid, support, until

MANY = 5000
SHOWN = ("op", "ns", "planSummary", "keysExamined", "docsExamined", "command")
SMALL = ("msg_participants", "msg_listeners")  # a document a node


@support.fresh_database
class Profiled(Case):
    def fill(self, topic, **fields):
        for _ in range(MANY // 500):
            self.insert(*[java_message(topic, ttl_ms=0, **fields) for _ in range(500)])

    def profiled(self, fn):
        """The profiler's rows of what fn() made the server do in our collections."""
        with self.profiling():
            fn()
        rows = self.profile()
        return [r for r in rows if r.get("ns", "").startswith((self.database + ".msg", self.database + ".dm_"))]


class Plans(Profiled):
    indexes = "full"

    def setUp(self):
        super().setUp()
        self.n = self.db("c-node", {"use_change_stream": False, "indexes": self.indexes})
        self.n.one("SELECT msg_listen('cast')")
        self.n.enqueue("t", "warm")
        self.fill("t", exclusive=True)

    def check(self, fn, most, sorts=False):
        """Index scans only, and at most `most` documents or keys read by any command."""
        rows = self.profiled(fn)
        self.assertTrue(rows)
        for row in rows:
            if row["ns"].partition(".")[2] in SMALL or row.get("op") == "insert":
                continue
            what = {k: row.get(k) for k in SHOWN}
            self.assertNotIn("COLLSCAN", row.get("planSummary", ""), what)
            self.assertTrue(sorts or not row.get("hasSortStage"), what)
            self.assertLessEqual(max(row.get("keysExamined", 0), row.get("docsExamined", 0)), most,
                                 what)
        return rows

    def claim_and_ack(self, pattern, count):
        rows = self.n.claims(pattern, count)
        self.assertEqual(len(rows), count)
        for row in rows:
            self.n.one("SELECT msg_ack(?, ?)", row["id"], row["token"])

    def test_a_claim_of_one(self):
        self.check(lambda: self.claim_and_ack("t", 1), 300)

    def test_a_claim_of_a_hundred(self):
        self.check(lambda: self.claim_and_ack("t", 100), 1000)

    def test_a_group_costs_the_same_however_many_wait_in_it(self):
        sender = self.db("sender", {"indexes": self.indexes})
        clock.advance(HOUR_MS)  # Later sends then have to find the end of their group.
        sender.rows("INSERT INTO msg_messages(topic, exclusive, options) SELECT 'fifo', 1, "
                    "json_object('group', 'g' || (value % 2)) FROM json_each(?)", str(list(range(2000))))
        clock.reset()

        def work():
            heads = self.n.claims("fifo", 2)
            self.n.enqueue("fifo", 1, group="g0")
            self.n.rows("BEGIN")
            for head in heads:
                self.n.one("SELECT msg_ack(?)", head["id"])
            self.n.enqueue("fifo", 1, group="g0")
            self.n.rows("COMMIT")
            self.claim_and_ack("fifo", 2)

        # The repair of groups reads them all, but takes only a small share of the time.
        rows = [r for r in self.profiled(work) if r["command"].get("hint") != "sq_group"]
        most = max(rows, key=lambda r: r.get("docsExamined", 0))
        self.assertLess(most["docsExamined"], 50, most["command"])

    def test_a_commit_that_acks_and_sends_makes_no_call_for_each_group(self):
        n = self.db("sender", {"indexes": self.indexes})
        send = ("INSERT INTO msg_messages(topic, exclusive, options) SELECT 'fifo', 1, "
                "json_object('group', 'g' || (value % ?)) FROM json_each(?)")
        n.rows(send, 20, str(list(range(800))))
        n.rows("BEGIN")
        n.rows("SELECT msg_ack(json_group_array(id)) FROM msg_claim('fifo', 20)")
        n.rows(send, 21, str(list(range(21))))
        rows = self.profiled(lambda: n.rows("COMMIT"))
        self.assertLess(sum(r["op"] == "query" and "txnNumber" in r["command"] for r in rows), 10)
        self.assertEqual(len(n.claims("fifo", 30)), 21)

    def test_an_ack_in_a_transaction_does_not_read_the_locks(self):
        jobs = self.n.claims("t", 5)

        def commit():
            self.n.rows("BEGIN")
            self.n.rows("CREATE TABLE done(id)")
            for job in jobs:
                self.n.rows("INSERT INTO msg_acks VALUES (?, ?)", job["id"], job["token"])
            self.n.rows("COMMIT")

        reads = [row for row in self.profiled(commit) if row["op"] in ("query", "command")]
        self.assertEqual([row for row in reads if row["ns"].endswith("_lck")], [])
        # Each row is read once, and the commit checks all leases together.
        ids = [json.dumps(row["command"].get("filter")).count("$oid") for row in reads]
        self.assertEqual([n for n in ids if n], [1] * 5 + [5])

    def test_writes_by_ids_are_not_planned(self):
        rows = self.profiled(lambda: self.claim_and_ack("t", 20))
        plans = {(r["planSummary"], r.get("fromMultiPlanner")) for r in rows
                 if r["op"] == "update" and r["ns"].endswith(".msg")}
        self.assertEqual(plans, {("IXSCAN { _id: 1 }", None)})

    def test_a_claim_by_a_pattern(self):
        self.fill("t2", exclusive=True)
        self.check(lambda: self.claim_and_ack("[t]*", 10), 1000)

    def test_a_claim_where_none_waits(self):
        self.check(lambda: self.n.claim("nothing"), 300)

    def test_a_claim_behind_many_that_are_marked(self):
        self.fill("u", exclusive=True, processed_by=["somebody"])
        self.n.enqueue("u", "free")
        self.check(lambda: self.claim_and_ack("u", 1), 300)

    def test_a_claim_of_what_bears_no_mark_at_all(self):
        self.insert(java_message("v", exclusive=True, processed_by=None, ttl_ms=0))
        bare = java_message("v", exclusive=True, ttl_ms=0)
        del bare["processed_by"]
        self.insert(bare)
        self.check(lambda: self.claim_and_ack("v", 2), 300)

    def test_a_claim_behind_many_that_are_delayed(self):
        self.n.rows("""
            WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 2000)
            INSERT INTO msg_messages(topic, value, exclusive, deliver_at)
            SELECT 'd', i, 1, (unixepoch() + 3600) * 1000 FROM s""")
        self.n.enqueue("d", "now")
        self.check(lambda: self.claim_and_ack("d", 1), 600)

    def test_an_await(self):
        self.insert(java_message("cast", value="x"))
        self.check(lambda: self.assertEqual(self.n.wait("cast")["value"], "x"), 600, sorts=True)

    def test_an_await_behind_many_exclusive_ones(self):
        self.n.one("SELECT msg_listen('t')")
        self.insert(java_message("t", value="x"))
        self.check(lambda: self.assertEqual(self.n.wait("t")["value"], "x"), 600, sorts=True)

    def test_by_id(self):
        id = self.n.enqueue("t", "x")
        self.check(lambda: self.n.rows("SELECT * FROM msg_messages WHERE id = ?", id), 1)

    def test_sends(self):
        self.check(lambda: (self.n.enqueue("t", "x"), self.n.send("cast", "x")), 300)


class Lean(Plans):
    indexes = "lean"


class Listening(Profiled):
    """A new listener looks for recent broadcasts. Delayed messages have recent timestamps too."""

    settings = {"layout": "standard"}
    PATTERNS = ("room.a", "room.*", "*", "/a$/", "/^(room|hall)/", "hall.*")
    DELAYED = 1000

    def setUp(self):
        super().setUp()
        self.sender = self.db("sender", self.settings)
        for topic, exclusive in (("room.a", 1), ("room.a", 0), ("other", 1)):
            self.sender.rows("INSERT INTO msg_messages(topic, exclusive, options) SELECT ?, ?, "
                             "json_object('delay_ms', '1d') FROM json_each(?)",
                             topic, exclusive, str(list(range(self.DELAYED))))

    def broadcast_ahead(self, count, **fields):
        """These come from a clock that is ahead, so they stay recent however slow the test is."""
        messages = [{**java_message("room.a", timestamp=long(now_ms() + HOUR_MS)), **fields} for _ in range(count)]
        self.insert(*messages, collection=home("room.a", self.settings["layout"]))

    def listen(self, pattern):
        listener = self.db(None, self.settings)
        listener.one("SELECT msg_listen(?, json_object('catch_up', json('false')))", pattern)
        return listener

    def check(self):
        for pattern in self.PATTERNS:
            with self.subTest(pattern):
                rows = self.profiled(lambda: self.assertIsNone(self.listen(pattern).wait(pattern, 20)))
                most = max(rows, key=lambda r: max(r.get("keysExamined", 0), r.get("docsExamined", 0)))
                self.assertLess(max(most["keysExamined"], most["docsExamined"]), self.DELAYED / 2,
                                {k: most.get(k) for k in SHOWN})

    def test_it_reads_no_delayed_messages(self):
        self.check()

    def test_it_reads_none_behind_more_broadcasts_than_the_server_tries_a_plan_on(self):
        self.broadcast_ahead(150)
        self.check()

    def test_a_pattern_still_starts_after_the_broadcasts_that_exist(self):
        self.broadcast_ahead(1)
        self.broadcast_ahead(1, topic=None)  # An old Java node writes only the name.
        listener = self.listen("room.*")
        self.sender.send("room.a", "new")
        self.assertEqual(listener.values("room.*"), ["new"])


class ListeningLean(Listening):
    settings = {"layout": "standard", "indexes": "lean"}


class ListeningDual(Listening):
    settings = {"layout": "dual"}


class ListeningMulti(Listening):
    settings = {"layout": "multi"}


class Wide(Profiled):
    """Many collections: what is due next in any of them is asked by one command."""

    def test_a_broadcast_is_not_searched_for_in_every_collection(self):
        n = self.db("c-node", {"layout": "multi"})
        # Ids that end alike push each other out of the memory of where messages are.
        self.insert(*[java_message("t", _id=oid("6%017d000001" % i)) for i in range(5)], collection="msg_t")
        rows = self.profiled(lambda: self.assertEqual(len([n.wait("t")["id"] for _ in range(5)]), 5))
        self.assertEqual([r for r in rows if "'_id': {'$in'" in str(r["command"].get("pipeline"))], [])

    def test_the_next_deadline(self):
        n = self.db("c-node", {"layout": "dual"})
        for i in range(30):
            n.send("t", "x", recipient="to-%d" % i)
        n.enqueue("t", "warm")
        n.claim("t")
        self.fill("t", exclusive=False)
        rows = self.profiled(lambda: (n.claim("nothing"), until(self.looks)))
        self.assertFalse([r for r in rows if r["op"] == "query" and "_dm_to-" in r["ns"]])
        looks = [r for r in rows if self.is_look(r)]
        self.assertLessEqual(max(r["docsExamined"] for r in looks), 300)
        self.assertLessEqual(max(r["keysExamined"] for r in looks), 300)

    def looks(self):
        return [r for r in self.profile() if self.is_look(r)]

    @staticmethod
    def is_look(row):
        pipeline = row.get("command", {}).get("pipeline", [])
        return "$unionWith" in str(pipeline) and "sq.until" in str(pipeline[0])


if __name__ == "__main__":
    main()
