"""The doctor names full topics, paused topics and jobs that have been claimed for long."""

import subprocess

import support
from support import HOUR_MS, clock

MINUTE_MS = 60000


class DoctorTopics(support.Case):
    def setUp(self):
        super().setUp()
        self.n = self.db("worker")

    def found(self, item):
        return self.n.column("SELECT value FROM msg_doctor WHERE item = ?", item)

    def advice(self, item):
        return self.n.one("SELECT advice FROM msg_doctor WHERE item = ?", item)

    def test_a_topic_is_full_until_it_has_drained(self):
        self.n.rows("INSERT INTO msg_policies(topic, high_water, low_water) VALUES ('mail.*', 3, 1)")
        for topic in ("mail.in", "mail.out", "mail.out", "other", "other", "other"):
            self.n.enqueue(topic)
        self.assertEqual(self.found("full topic"), [])
        self.n.enqueue("mail.out")
        self.assertIn("sends are refused", self.advice("full topic"))
        for depth in (3, 2):
            finding = f"mail.out: depth {depth}, high_water 3 in the policy 'mail.*'"
            self.assertEqual(self.found("full topic"), [finding])
            self.n.one("SELECT msg_ack(id, token) FROM msg_claim('mail.out')")
        self.assertEqual(self.found("full topic"), [])

    def test_the_advice_for_a_full_topic_follows_its_policy(self):
        self.n.enqueue("t")
        for on_full, effect in ("wait", "sends wait"), ("drop_oldest", "drops the oldest"):
            self.n.rows("INSERT OR REPLACE INTO msg_policies(topic, high_water, on_full) VALUES ('t', 1, ?)", on_full)
            self.assertIn(effect, self.advice("full topic"))

    def test_the_findings_name_the_rows_that_set_the_limit_and_the_pause(self):
        self.n.con.executescript("""
            INSERT INTO msg_policies(topic, high_water, max_claimed) VALUES ('mail.*', 1, 1), ('mail.eu', NULL, 'none');
            INSERT INTO msg_jobs(topic) VALUES ('mail.eu');
            SELECT msg_pause_topic('*')""")
        self.assertEqual(self.found("full topic"), ["mail.eu: depth 1, high_water 1 in the policy 'mail.*'"])
        self.assertEqual(self.found("paused topic"), ["mail.eu: 1 ready, paused by the policy '*'"])
        self.assertEqual(self.found("policy drops limits"), [])

    def test_an_unused_queue_points_to_the_queues_that_have_jobs(self):
        self.assertEqual(self.found("unused queue"), [])
        self.db("shop", {"queue": "shop"}).enqueue("t")
        self.assertEqual(self.found("unused queue"), ["'msg' has no message and no other node, but 'shop' has 1 job"])
        self.assertIn("setting queue", self.advice("unused queue"))
        self.n.enqueue("t")
        self.assertEqual(self.found("unused queue"), [])
        self.n.rows("DELETE FROM msg_jobs")
        self.db("idle")
        self.assertEqual(self.found("unused queue"), [])

    def test_an_untrusted_schema_is_a_warning_only_if_it_uses_the_extension(self):
        self.n.con.executescript("""INSERT INTO msg_policies(topic, high_water) VALUES ('t', 9);
            INSERT INTO msg_jobs(topic, part_of) VALUES ('t', 's'); CREATE VIEW plain AS SELECT 1;
            PRAGMA trusted_schema = off""")
        self.assertEqual((self.found("trusted schema"), self.advice("trusted schema")), (["off"], None))
        self.n.rows("CREATE VIEW waiting AS SELECT * FROM msg_jobs")
        self.assertIn("TEMP triggers", self.advice("trusted schema"))

    @support.local_only("The doctor has advice for a test server.")
    def test_a_healthy_queue_has_no_warning_in_the_shell(self):
        self.n.rows("SELECT msg_close()")
        warnings = "SELECT * FROM msg_doctor WHERE advice NOT NULL"
        steps = ["PRAGMA journal_mode = wal", "SELECT msg_enqueue('t', 1) IS NULL", warnings]
        shell = [support.SQLITE3, "-cmd", f".load '{support.MSG_SO}'", self.path, *steps]
        self.assertEqual(subprocess.run(shell, capture_output=True, text=True, check=True).stdout, "wal\n0\n")

    def test_a_policy_pauses_topics(self):
        self.n.rows("INSERT INTO msg_policies(topic, paused) VALUES ('mail.*', 1), ('mail.urgent', 0), ('empty', 1)")
        self.n.enqueue("mail.out")
        self.n.enqueue("mail.urgent")
        self.assertEqual(self.found("paused topic"), ["mail.out: 1 ready, paused by the policy 'mail.*'",
                                                      "mail.urgent: 1 ready, paused by the policy 'mail.*'",
                                                      "empty: 0 ready, paused by the policy 'empty'"])
        self.assertIn("msg_resume_topic('mail.*')", self.advice("paused topic"))
        self.n.rows("UPDATE msg_policies SET paused = 0")
        self.assertEqual(self.found("paused topic"), [])

    def test_a_claim_is_long_after_an_hour_even_if_it_was_extended(self):
        self.n.enqueue("t", priority=2)
        job = self.n.enqueue("t", priority=1)
        clock.advance(5 * HOUR_MS)
        token = self.n.claim("t", HOUR_MS)["token"]
        clock.advance(50 * MINUTE_MS)
        self.assertEqual(self.n.one("SELECT msg_extend(?, ?, ?)", job, HOUR_MS, token), 1)
        self.n.claim("t", HOUR_MS)
        self.assertEqual(self.found("long claim"), [])
        clock.advance(20 * MINUTE_MS)
        (finding,) = self.found("long claim")
        self.assertRegex(finding, rf"^t: job {job}, claimed by worker for 7\d minutes$")
        self.assertIn("DELETE FROM msg_locks", self.advice("long claim"))
        self.n.rows("DELETE FROM msg_locks WHERE id = ?", job)
        self.assertEqual(self.found("long claim"), [])

    def test_each_finding_names_at_most_ten_topics(self):
        self.n.rows("INSERT INTO msg_jobs(topic) SELECT 't.' || value FROM json_each(?)", str([*range(12)] * 2))
        self.assertEqual(len(self.n.claims("t.*", 24, 3 * HOUR_MS)), 24)
        self.n.rows("INSERT INTO msg_policies(topic, high_water, paused) VALUES ('t.*', 2, 1)")
        clock.advance(2 * HOUR_MS)
        for item in ("full topic", "paused topic", "long claim"):
            self.assertEqual(self.found(item)[10:], ["and 2 more"], item)


if __name__ == "__main__":
    support.main()
