"""msg_pause_topic and msg_resume_topic bind all workers, and keep the limits of each topic."""

import json

import support
from support import clock


class PauseTopic(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()
        self.n.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('a.*', 5), ('a.own', 6), ('*.europe', 7)")
        self.n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('a.kept', 9000)")
        self.before = self.policies()

    def policies(self) -> list[tuple]:
        return self.n.rows("SELECT *, keep_ms, fair_groups FROM msg_policies ORDER BY topic")

    def call(self, verb: str, topic: str | None) -> list[str]:
        return json.loads(self.n.one(f"SELECT msg_{verb}_topic(?)", topic))

    def test_a_pause_keeps_the_limits_and_resuming_restores_the_policies(self) -> None:
        limits = {"a.plain": 5, "a.kept": 5, "a.own": 6, "a.europe": 7, "b.europe": 7, "b": None}
        for topic in limits:
            self.n.enqueue(topic)
        sql = "SELECT msg_policy(?1, 'paused') = msg_topic_matches(?2, ?1), msg_policy(?1, 'max_claimed')"
        for name in *limits, "a.*", "*":
            self.assertEqual([self.call("pause", name), self.call("pause", name)], [[name], []])
            for topic, limit in limits.items():
                self.assertEqual(self.n.rows(sql, topic, name), [(1, limit)], (name, topic))
            self.assertEqual([self.call("resume", name), self.call("resume", name)], [[name], []])
            self.assertEqual(self.policies(), self.before)

    def test_every_connection_sees_a_pause_in_msg_topics(self) -> None:
        other = self.db("other")
        for topic in "a.plain", "b":
            self.n.enqueue(topic)
        for verb, paused in ("pause", 1), ("resume", 0):
            self.call(verb, "a.*")
            for table in "msg_topics", "msg_flow":
                shown = dict(other.rows(f"SELECT topic, paused FROM {table} WHERE depth > 0"))
                self.assertEqual(shown, {"a.plain": paused, "b": 0}, table)
            self.assertEqual(other.one("SELECT paused FROM msg_topics WHERE topic = 'a.plain'"), paused)

    def test_a_pattern_that_only_matches_the_text_of_another_spares_no_topic(self) -> None:
        self.n.enqueue("long")
        self.call("pause", "?")
        self.call("pause", "*")
        self.assertEqual(self.n.claims("long"), [])

    def paused(self, *topics: str) -> list[int]:
        return [self.n.one("SELECT msg_policy(?, 'paused')", topic) for topic in topics]

    def test_a_pause_holds_until_it_is_itself_resumed(self) -> None:
        for name in "a.own", "*.europe", "*":
            self.call("pause", name)
        self.n.rows("INSERT INTO msg_policies(topic, max_claimed, paused) VALUES ('a.late', 5, 0)")
        topics = ["a.own", "a.europe", "a.late", "b"]
        for topic in topics:
            self.n.enqueue(topic)
        self.assertEqual(self.n.claims("*"), [])
        self.assertEqual(self.call("resume", "*"), ["*"])
        self.assertCountEqual([job["topic"] for job in self.n.claims("*")], ["a.late", "b"])
        self.assertEqual(self.call("resume", "*"), [])
        self.assertEqual(self.paused(*topics), [1, 1, 0, 0])

    def test_replacing_a_row_keeps_its_pause_unless_the_statement_ends_it(self) -> None:
        for name in "1", "2", "3":
            self.call("pause", name)
        self.n.con.executescript("""
            REPLACE INTO msg_policies(topic, max_attempts) VALUES ('1', 5);
            UPDATE OR REPLACE msg_policies SET topic = '2' WHERE topic = 'a.own';
            REPLACE INTO msg_policies(topic, paused) VALUES ('3', 0)""")
        self.assertEqual(self.paused("1", "2", "3"), [1, 1, 0])

    def test_the_row_that_a_pause_has_made_does_not_keep_out_a_declared_policy(self) -> None:
        topics = ["a.1", "a.2", "a.3", "a.kept", "a.own"]
        for topic in topics:
            self.call("pause", topic)
        self.n.con.executescript("""
            INSERT OR IGNORE INTO msg_policies(topic, max_claimed) VALUES ('a.1', 2), ('a.kept', 2), ('a.own', 2);
            INSERT OR IGNORE INTO msg_policies(topic, keep_ms) VALUES ('a.2', 7);
            INSERT OR IGNORE INTO msg_policies(topic, paused) VALUES ('a.3', 0)""")
        sql = "SELECT msg_policy(value, 'max_claimed'), msg_policy(value, 'keep_ms') FROM json_each(?)"
        for paused in 1, 0:
            self.assertEqual(self.paused(*topics), [paused] * 5)
            self.assertEqual(self.n.rows(sql, json.dumps(topics)), [(2, None), (5, 7), (5, None), (5, 9000), (6, None)])
            for topic in topics:
                self.call("resume", topic)

    def test_replacing_the_paused_row_by_one_for_history_keeps_the_pause(self) -> None:
        self.n.con.executescript("""BEGIN; SELECT msg_pause_topic('*');
            INSERT OR REPLACE INTO msg_policies(topic, keep_ms) VALUES ('*', 5); COMMIT""")
        self.assertEqual(self.paused("b"), [1])
        self.call("resume", "*")
        self.assertEqual(self.n.rows("SELECT msg_policy('b'), msg_policy('b', 'keep_ms')"), [(None, 5)])

    def test_it_binds_another_process(self) -> None:
        self.n.enqueue("a.plain")
        self.call("pause", "a.plain")
        self.assertEqual(self.worker().rows("SELECT topic FROM msg_claim('*')"), [])
        self.call("resume", "a.plain")
        self.assertEqual(self.worker().rows("SELECT topic FROM msg_claim('*')"), [["a.plain"]])

    def test_it_is_part_of_the_transaction(self) -> None:
        paused = "SELECT msg_policy('c.1', 'paused')"
        other = self.db()
        for ending, expected in ("ROLLBACK", 0), ("COMMIT", 1):
            with clock.paused():  # No cache of the policies expires by itself.
                self.n.rows("BEGIN")
                self.assertEqual([self.call("pause", "c.1"), self.call("pause", "c.1")], [["c.1"], []])
                self.n.rows(paused)
                self.assertEqual(other.one(paused), 0)
                self.n.rows(ending)
                self.assertEqual([self.n.one(paused), other.one(paused)], [expected] * 2)

    def test_refusals(self) -> None:
        self.call("pause", "a.*")
        self.assertFails("paused by the policy 'a.*'", self.call, "resume", "a.plain")
        for topic in None, "", "a[":
            self.assertFails("msg: INVALID:", self.call, "pause", topic)
        self.assertFails("msg: READONLY:", self.db(options={"read_only": True}).one, "SELECT msg_pause_topic('b')")

    @support.local_only("The limit is the engine's, and filling a server is slow.")
    def test_the_number_of_policies_is_limited(self) -> None:
        self.n.rows("INSERT INTO msg_policies(topic) SELECT 't' || key FROM json_each(?)", str([0] * 996))
        self.assertFails("at most 1000 policies", self.call, "pause", "t*")
        self.assertEqual(self.call("pause", "t1"), ["t1"])


if __name__ == "__main__":
    support.main()
