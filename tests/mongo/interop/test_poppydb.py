"""What is special to PoppyDB. A MongoDB poses as one, unless the tests' server is the real thing."""
import json
import threading
import time

from endings import check_endings, keep_history
from harness import Background, Between, Case, clock, date, home, java_message, locks, main, mongod, now_ms, oid, until
import support


class PoppyDb(Case):
    def setUp(self):
        super().setUp()
        self.real = support.is_poppydb(self.admin)
        host = mongod.shared_uri().partition("://")[2].partition("/")[0]
        self.between = Between(host, {} if self.real else {b"setName\0": b"poppyDB\0"})
        self.target = "mongodb://%s/%s?directConnection=true" % (
            self.enterContext(self.between), self.database)

    def node(self, **options):
        n = self.db(load=False)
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
        self.admin.run(self.database, {"drop": "msg"})
        until(lambda: n.enqueue("t") and {"delete_at_1", "sq_head"} <= self.indexes())

    def test_history(self):
        n = self.node()
        keep_history(n)
        check_endings(self, n, "t")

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
