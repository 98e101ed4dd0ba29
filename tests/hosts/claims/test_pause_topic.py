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
        return self.n.rows("SELECT *, keep_ms, for_pause FROM msg_policies ORDER BY topic")

    def call(self, verb: str, topic: str | None) -> list[str]:
        return json.loads(self.n.one(f"SELECT msg_{verb}_topic(?)", topic))

    def test_a_pause_keeps_the_limits_and_resuming_restores_the_policies(self) -> None:
        limits = {"a.plain": 5, "a.kept": 5, "a.own": 6, "a.europe": 7, "b.europe": 7, "b": None}
        for topic in limits:
            self.n.enqueue(topic)
        cases = {topic: [topic] for topic in limits}
        cases |= {"a.*": ["a.*", "a.europe", "a.own"], "*": ["*", "*.europe", "a.*", "a.own"]}
        sql = "SELECT msg_policy(?1, 'paused') = msg_topic_matches(?2, ?1), msg_policy(?1, 'max_claimed')"
        for name, changed in cases.items():
            self.assertEqual([self.call("pause", name), self.call("pause", name)], [changed, []])
            for topic, limit in limits.items():
                self.assertEqual(self.n.rows(sql, topic, name), [(1, limit)], (name, topic))
            self.assertEqual([self.call("resume", name), self.call("resume", name)], [changed, []])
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

    def test_a_policy_that_is_declared_during_a_pause_is_paused_until_the_pause_ends(self) -> None:
        self.call("pause", "a.*")
        self.db().con.executescript("""
            INSERT OR IGNORE INTO msg_policies(topic) VALUES ('a.new'), ('a.kept'), ('a.sub.*'), ('b');
            UPDATE msg_policies SET max_attempts = 5 WHERE topic IN ('a.new', 'a.kept');
            INSERT OR REPLACE INTO msg_policies(topic, max_attempts) VALUES ('a.own', 5), ('a.*', 5), ('a.late', 5);
            INSERT INTO msg_policies(topic) VALUES ('renamed');
            UPDATE msg_policies SET topic = 'a.renamed' WHERE topic = 'renamed';
            INSERT INTO msg_policies(topic, paused) VALUES ('a.free', 0);
            UPDATE msg_policies SET max_attempts = 5 WHERE topic = 'a.free';
            INSERT INTO msg_policies(topic, keep_ms) VALUES ('a.history', 5)""")
        paused = ["a.*", "a.kept", "a.late", "a.new", "a.own", "a.renamed", "a.sub.*"]
        self.assertEqual(self.n.column("SELECT topic FROM msg_policies WHERE paused"), paused)
        self.assertEqual(self.paused("a.history", "a.free", "b"), [1, 0, 0])
        self.assertEqual(self.call("resume", "a.*"), paused)
        self.n.rows("INSERT INTO msg_policies(topic) VALUES ('a.after')")
        self.assertEqual(self.n.rows("SELECT topic FROM msg_policies WHERE paused OR pauses_new"), [])
        self.assertEqual(self.n.one("SELECT count(*) FROM msg_policies WHERE max_attempts = 5"), 6)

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
            self.call("resume", "*")

    def test_replacing_the_paused_row_by_one_for_history_keeps_the_pause(self) -> None:
        self.n.con.executescript("""BEGIN; SELECT msg_pause_topic('*');
            INSERT OR REPLACE INTO msg_policies(topic, keep_ms) VALUES ('*', 5); COMMIT""")
        self.assertEqual(self.paused("b"), [1])
        self.call("resume", "*")
        self.assertEqual(self.n.rows("SELECT msg_policy('b'), msg_policy('b', 'keep_ms')"), [(None, 5)])

    def test_only_the_function_marks_a_pause_and_any_end_of_it_removes_the_mark(self) -> None:
        self.n.con.executescript("""INSERT INTO msg_policies(topic, paused, for_pause) VALUES ('c.*', 1, 1);
            INSERT INTO msg_policies(topic) VALUES ('c.1')""")
        self.assertEqual(self.paused("c.1"), [0])
        self.assertEqual(self.call("pause", "c.*"), ["c.1"])
        self.assertEqual(self.n.rows("SELECT for_pause, pauses_new FROM msg_policies WHERE topic = 'c.*'"), [(1, 1)])
        self.n.con.executescript("""UPDATE msg_policies SET paused = NULL WHERE topic = 'c.*';
            INSERT INTO msg_policies(topic) VALUES ('c.2')""")
        self.assertEqual(self.paused("c.2", "c.3"), [0, 0])

    def test_it_binds_another_process(self) -> None:
        self.n.enqueue("a.plain")
        self.call("pause", "a.plain")
        self.assertEqual(self.worker().rows("SELECT topic FROM msg_claim('*')"), [])
        self.call("resume", "a.plain")
        self.assertEqual(self.worker().rows("SELECT topic FROM msg_claim('*')"), [["a.plain"]])

    def test_it_resumes_what_version_0_4_has_paused(self) -> None:
        self.n.rows(
            "INSERT OR REPLACE INTO msg_policies(topic, max_claimed, keep_ms, paused, for_pause)"
            " VALUES ('a.plain', 5, NULL, 1, 1), ('a.kept', 5, 9000, 1, 1), ('a.own', 6, NULL, 1, 0)"
        )
        released = self.policies()
        names = self.call("resume", "*")
        self.assertEqual(self.policies(), self.before)
        for name in names:
            self.call("pause", name)
        self.assertEqual(self.policies(), released)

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
