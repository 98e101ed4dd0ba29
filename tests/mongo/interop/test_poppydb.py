"""What is special to PoppyDB. A MongoDB poses as one, unless the tests' server is the real thing."""
import json
import threading
import time

from endings import check_endings, keep_history
from harness import Background, Between, Case, clock, date, home, java_message, locks, main, mongod, now_ms, oid
from poppydb import PROCESS_ID, PoppyDbProxy
import support
import wire


class PoppyDb(Case):
    def setUp(self):
        super().setUp()
        self.real = support.is_poppydb(self.admin)
        host = mongod.shared_uri().partition("://")[2].partition("/")[0]
        self.between = Between(host) if self.real else PoppyDbProxy(host)
        self.target = "mongodb://%s/%s?directConnection=true" % (
            self.enterContext(self.between), self.database)

    def tearDown(self):
        super().tearDown()
        self.assertEqual(getattr(self.between, "mistreated", []), [])

    def node(self, file="", **options):
        n = self.db(path=self.path + file, load=False)
        n.con.enable_load_extension(True)
        n.con.load_extension(support.MSG_SO)
        n.one("SELECT msg_open(?, ?)", self.target, json.dumps(options))
        return n

    def indexes(self):
        listed = self.admin.run(self.database, {"listIndexes": "msg"})["cursor"]["firstBatch"]
        return {index["name"] for index in listed}

    @support.fresh_database
    def test_indexes_come_back(self):
        """As after a restart."""
        n = self.node()
        n.enqueue("t")
        self.between.commands.clear()
        time.sleep(0.3)
        n.enqueue("t")
        self.assertNotIn("listIndexes", [command.name for command in self.between.commands])
        self.admin.run(self.database, {"drop": "msg"})
        process = self.admin.run("admin", {"hello": 1})["poppyCapabilities"]["processId"] if self.real else PROCESS_ID
        self.between.swaps[process.encode()] = process[::-1].encode()
        n.enqueue("t")
        self.assertLessEqual({"delete_at_1", "sq_head"}, self.indexes())

    def test_an_error_without_a_code_is_an_outage(self):
        """PoppyDB answers so while it writes its last dump."""
        n = self.node(write_timeout_ms=300)
        n.enqueue("t")
        self.between.refuse("update", {"errmsg": "The configuration is null."})
        self.assertFails("UNAVAILABLE", n.claim, "t")

    def test_a_map_that_looks_like_an_expression_stays_data(self):
        n, data = self.node(), '{"b":{"$add":["$$NOW",1]},"c":{"$expr":{"$add":["$$NOW",1]}}}'
        id = n.one("SELECT msg_enqueue('t', 1, json_object('map', json(?)))", data)
        n.rows("UPDATE msg_jobs SET map = json_set(map, '$.d', 1) WHERE id = ?", id)
        self.assertEqual(n.one("SELECT map FROM msg_claim('t')"), data[:-1] + ',"d":1}')

    def test_history(self):
        n = self.node()
        keep_history(n)
        check_endings(self, n, "t", may_replace=False)

    def test_a_job_is_found_and_mended(self):
        n = self.node()
        n.rows("SELECT msg_enqueue('t', json_object('a', 1)), msg_enqueue('t', 2)")
        n.rows("""UPDATE msg_jobs SET value = json_set(value, '$.a', '$b'), map = '{"m":1}', topic = 'u'
                  WHERE msg_contains(value, '{"a": 1}')""")
        claim = "SELECT value, map, id FROM msg_claim('u') WHERE value LIKE '%$b%'"
        self.assertEqual([row[:2] for row in n.rows(claim)], [('{"a":"$b"}', '{"m":1}')])

    def test_a_worker_on_multi_takes_the_jobs_for_it_and_those_for_everybody(self):
        n = self.node(layout="multi", sender_id="me")
        for recipients in None, [], ["you", "me"], ["you", "them"]:
            job = java_message("t", exclusive=True, recipients=recipients, value=str(recipients))
            self.insert(job, collection=home("t", "multi"))
        self.assertEqual(sorted(n.column("SELECT value FROM msg_claim('t', 10)")), ["None", "['you', 'me']", "[]"])

    def test_the_outbox_delivers_sends_and_acks(self):
        n = self.node()
        n.rows("CREATE TABLE app AS SELECT msg_enqueue('t', 1) AS x")
        n.rows("INSERT INTO app VALUES (msg_ack(?)), (msg_enqueue('t', 2))", n.claim("t")["id"])
        self.assertEqual(n.one("SELECT msg_flush()"), 0)
        self.assertEqual(n.column("SELECT value FROM msg_messages"), [2])

    def test_groups_and_keys_go_on_after_the_clock_was_set_back(self):
        n = self.node()
        clock.advance(24 * support.HOUR_MS)
        first = n.enqueue("t", 0, group="g", key="k")
        n.enqueue("t", 1, group="g")
        clock.reset()
        self.assertEqual(n.enqueue("t", key="k"), first)
        clock.advance(support.HOUR_MS)
        n.enqueue("t", 2, group="g", key="k")
        for value in range(3):
            job = n.claim("t")
            self.assertEqual(job["value"], value)
            n.one("SELECT msg_ack(?)", job["id"])

    def test_a_connection_was_closed_as_idle(self):
        n = self.node()
        two = "INSERT INTO msg_messages(topic, value) VALUES ('t', 1), ('t', 2)"
        n.rows(two)
        n.rows(two)
        self.between.hang_up()
        n.rows(two)
        self.assertEqual(len(self.find()), 6)

    def test_groups_take_turns_and_a_sleep_has_its_name(self):
        n = self.node()
        n.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('t', 1)")
        last = [n.enqueue("t", group=group) for group in "aab"][-1]
        n.rows("SELECT msg_ack(id, token) FROM msg_claim('t')")
        n.rows("SELECT msg_snooze(id, '1h', token, NULL, NULL, 'rest') FROM msg_claim('t')")
        self.assertEqual(n.one("SELECT msg_status(?) ->> '$.wait.sleep'", last), "rest")

    def test_senders_begin_a_group_together(self):
        """One message becomes the head. There is no transaction to run again for the others."""
        nodes, groups = [self.node() for _ in range(3)], 20
        together = threading.Barrier(len(nodes), timeout=support.PATIENCE_S)
        two = """INSERT INTO msg_messages(topic, exclusive, "group") VALUES ('t', 1, NULL), ('t', 1, ?)"""

        def send(n):
            for group in range(groups):
                together.wait()
                n.rows(two, "g%d" % group)
        for sender in [Background(send, n) for n in nodes]:
            sender.result(120)
        self.assertEqual(len(self.find()), 2 * len(nodes) * groups)
        self.assertEqual(len(self.find({"sq.head": True})), groups)

    def test_delays_leases_and_lifetimes_end(self):
        n = self.node()
        delayed, claimed = n.enqueue("delayed", delay_ms="1h"), n.enqueue("claimed", key="$$NOW")
        n.enqueue("mortal", ttl_ms="1h")
        n.claim("claimed", support.HOUR_MS)
        counts = "SELECT sum(ready), sum(delayed), sum(claimed) FROM msg_topics"
        self.assertEqual(n.rows(counts), [(1, 1, 1)])
        clock.advance(2 * support.HOUR_MS)
        self.assertEqual(n.rows(counts), [(2, 0, 0)])
        self.assertEqual(n.column("SELECT id FROM msg_jobs WHERE key = '$$NOW'"), [claimed])
        self.assertEqual(sorted(job["id"] for job in n.claims("*", 5)), sorted([delayed, claimed]))

    def test_the_server_counts_and_searches(self):
        n = self.node()
        n.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', printf('%d: %.500c', value, 'x') FROM json_each(?)",
               json.dumps(list(range(400))))
        before = self.between.downloaded_bytes
        self.assertEqual(n.rows("SELECT topic, ready FROM msg_topics"), [("t", 400)])
        self.assertEqual(n.one("SELECT count(*) FROM msg_jobs WHERE value LIKE '123:%'"), 1)
        self.assertLess(self.between.downloaded_bytes - before, 400 * 500 / 4)

    def test_a_sorted_query_reads_several_batches(self):
        n = self.node()
        n.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', 'order ' || value FROM json_each(?)", json.dumps(list(range(600))))
        search = "SELECT count(*) FROM (SELECT id FROM msg_jobs WHERE value LIKE '%order%' ORDER BY timestamp LIMIT 5)"
        self.assertEqual(n.one(search), 5)
        for order in "timestamp", "id":
            self.assertCountEqual(n.column(f"SELECT value FROM msg_jobs ORDER BY {order}"), [f"order {i}" for i in range(600)])

    def test_no_heartbeat_ends_the_change_stream(self):
        n = self.node()
        self.assertEqual(n.rows("SELECT * FROM msg_watch('t', 0)"), [])
        before = getattr(self.between, "heartbeats", 0)
        time.sleep(3)  # MongoDB gets a heartbeat each second.
        n.enqueue("t")
        self.assertEqual(n.column("SELECT event FROM msg_watch('t', 15000)"), ["sent"])
        # The pool that has met the server may have sent one before it was closed.
        self.assertLessEqual(getattr(self.between, "heartbeats", 0), before + 1)

    def test_jobs_and_groups_are_not_read_by_a_union(self):
        """PoppyDB reads the whole collection for each one."""
        n = self.node()
        n.rows("""INSERT INTO msg_jobs(topic, "group") SELECT 't', value % 5 FROM json_each('[0,1,2,3,4,5,6,7,8,9]')""")
        self.between.commands.clear()
        self.assertEqual(n.one("""SELECT msg_work('t', 'SELECT 1', '{"idle_ms": 0}')"""), 10)
        unions = [c.body for c in self.between.commands if wire.encode_element("coll", "msg") in c.body]
        self.assertEqual([body for body in unions if b"sq.group" in body or b"sq.token" in body], [])

    def test_a_range_of_text_has_the_order_of_sqlite(self):
        n = self.node()
        keys = ["z", "\uffee", "\U0001f600"]
        for key in keys:
            n.enqueue("t", key=key)
        self.between.commands.clear()
        for at, key in enumerate(keys):
            self.assertEqual(n.column("SELECT key FROM msg_jobs WHERE key > ? ORDER BY key", key), keys[at + 1:])
            self.assertEqual(n.column("SELECT key FROM msg_jobs WHERE key < ? ORDER BY key", key), keys[:at])
        # The stand-in sorts as MongoDB does, so this is what shows that PoppyDB's order has no say.
        self.assertEqual([key for key in keys if any(wire.encode_element("$gt", key) in c.body for c in self.between.commands)], ["z"])

    def before_insert(self, collection, action):
        """Runs the action once, while the next insert into the collection waits."""
        once = threading.Semaphore()

        def observe(_, piece):
            if wire.encode_element("insert", collection) in piece and once.acquire(blocking=False):
                action()
        self.between.observe = observe

    def test_a_rival_sends_one_key_of_a_batch(self):
        first, second = self.node(), self.node(".other")
        for n in first, second:
            n.enqueue("other", key="other")
        for collection in "msg_keys", "msg":
            with self.subTest(collection):
                ids = []
                self.before_insert(collection, lambda c=collection, ids=ids: ids.append(second.enqueue(c, key="b")))
                first.rows("INSERT INTO msg_jobs(topic, key) VALUES (?1, 'a'), (?1, 'b'), (?1, NULL), (?1, 'c')", collection)
                jobs = dict(first.rows("SELECT key, id FROM msg_jobs WHERE topic = ?", collection))
                self.assertEqual(len(self.find({"topic": collection})), 4)
                self.assertEqual((jobs.keys(), [jobs["b"]]), ({"a", "b", "c", None}, ids))
                self.assertEqual([second.enqueue(collection, key=key) for key in "abc"], [jobs[key] for key in "abc"])

    def test_senders_of_one_key_get_one_id(self):
        nodes, keys = [self.node(file) for file in "abc"], [f"k{n}" for n in range(30)]
        together = threading.Barrier(len(nodes), timeout=support.PATIENCE_S)

        def send(n):
            return [(together.wait(), n.enqueue("t", key=key))[1] for key in keys]
        first, *others = [sender.result(120) for sender in [Background(send, n) for n in nodes]]
        self.assertEqual(others, [first, first])
        self.assertEqual(len(self.find()), len(keys))

    def test_a_batch_with_a_taken_id_stores_nothing(self):
        three = "INSERT INTO msg_jobs(topic, key, id) VALUES (?1, NULL, NULL), (?1, 'k', ?2), (?1, NULL, NULL)"
        for topic, outbox in ("queued", True), ("direct", False):
            n = self.node(topic, outbox=outbox)
            taken = n.enqueue("old")
            self.assertFails(f"a message with id {taken} exists", n.rows, three, topic, taken)
            self.assertEqual(self.find({"topic": topic}), [])
            self.assertNotEqual(n.enqueue(topic, key="k"), taken)

    def test_a_lost_race_for_a_key_does_not_hide_a_taken_id(self):
        first, second = self.node(outbox=False), self.node(".other")
        taken = first.enqueue("old", key="old")
        second.enqueue("old", key="old")
        self.before_insert("msg_keys", lambda: second.enqueue("t", key="b"))
        self.assertFails("EXISTS", first.rows, "INSERT INTO msg_jobs(topic, key, id) VALUES ('t', 'a', ?), ('t', 'b', NULL)", taken)
        self.assertEqual(first.column("SELECT key FROM msg_jobs WHERE topic = 't'"), ["b"])

    def test_a_users_unique_index_refuses_a_job_with_a_key_or_a_group(self):
        n = self.node()
        n.enqueue("t", "same")
        index = {"key": {"value": 1}, "name": "users", "unique": True}
        self.admin.run(self.database, {"createIndexes": "msg", "indexes": [index]})
        self.addCleanup(self.admin.run, self.database, {"dropIndexes": "msg", "index": "users"})
        for options in {"key": "k"}, {"group": "g"}:
            self.assertFails("EXISTS", lambda options=options: n.enqueue("t", "same", **options))

    def unlock_wakes(self, layout):
        n = self.node(layout=layout)
        lock = {"_id": oid(n.enqueue("t", "x"))}
        self.insert({**lock, "lock_id": "Java", "delete_at": date(now_ms() + 60000)},
                    collection=locks("t", layout))
        claim = Background(n.claim, "t", 30000, 15000)
        time.sleep(2)  # its first looks are over
        self.assertTrue(claim.thread.is_alive(), (claim.value, claim.error))
        with clock.paused():  # The poll that comes every 10 s must not find the job.
            self.admin.delete(self.database, locks("t", layout), lock)
            self.assertEqual(claim.result()["value"], "x")

    def test_unlock_wakes_on_standard(self):
        if not self.real:
            self.skipTest("MongoDB has no event lock_released")
        self.unlock_wakes("standard")

    def test_unlock_wakes_on_dual(self):
        self.unlock_wakes("dual")

    def test_unlock_wakes_on_multi(self):
        self.unlock_wakes("multi")


if __name__ == "__main__":
    main()
