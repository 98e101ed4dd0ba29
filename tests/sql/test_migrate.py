"""Moving from one file to another by sql/migrate_*.sql; tests/mongo/behavior/test_migrate.py has the other pairs."""
import os
import sys

SOURCE = os.environ.get("MSG_SOURCE") or os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path.insert(1, os.path.join(SOURCE, "tests", "support"))
import move  # noqa: E402
import support  # noqa: E402


class LocalToLocal(move.Moves, support.Case):
    def setUp(self):
        super().setUp()
        self.old = move.Side("local", path=os.path.join(self.directory, "old.db"))
        self.new = move.Side("local", path=os.path.join(self.directory, "new.db"))

    def test_paused_jobs_stay_if_a_policy_of_the_new_side_would_let_them_run(self):
        db, there = self.side("old", "shop"), self.side("new", "till")
        held = db.enqueue("sms")
        db.enqueue("mail")
        db.rows("SELECT msg_pause_topic('sms'), msg_pause_topic('empty'), msg_pause_topic('m*')")
        there.rows("INSERT INTO msg_policies(topic, max_attempts) VALUES ('sms', 5)")
        db.rows("INSERT INTO msg_schedules(name, schedule, topic, next_at) VALUES ('due', '@daily', 'empty', '2020-01-01')")
        there.rows("INSERT INTO msg_policies(topic) VALUES ('empty')")
        listed, *notes, summary = self.mover().run(".read '%s'\n" % move.BIG_BANG)
        self.assertEqual((listed["example"], summary["moved"], summary["left"]), (held, 1, 1))
        self.assertEqual([note.get("topic") or note["name"] for note in notes], ["empty", "sms", "due"])
        self.assertEqual(there.claims("*"), [])
        there.rows("SELECT msg_pause_topic('*')")
        [summary] = self.mover().run(".read '%s'\n" % move.BIG_BANG)
        self.assertEqual((summary["left"], there.claims("*")), (0, []))
        self.assertEqual(there.column("SELECT name FROM msg_schedules"), ["due"])

    def test_a_dead_letter_with_an_empty_reason_stays_dead(self):
        db = self.side("old", "shop")
        db.rows("INSERT INTO msg_jobs(topic, timestamp, reason) VALUES ('t', 1800000000000, 'bad')")
        db.rows("UPDATE msg_store_message SET reason = ''")  # Version 0.7.0 could store this.
        self.mover().big_bang()
        self.assertEqual(self.side("new", "till").column("SELECT state FROM msg_jobs"), ["dead"])

    def test_the_bridge_passes_the_jobs_that_a_policy_holds_back(self):
        db, there = self.side("old", "shop"), self.side("new", "till")
        for topic, count in ("paused", 1000), ("full", 1000), ("slow", 1000), ("limited", 2), ("mail", 3):
            db.rows("INSERT INTO msg_jobs(topic) SELECT ? FROM json_each(?)", topic, str([0] * count))
        db.rows("INSERT INTO msg_policies(topic, max_claimed, rate_per_s) "
                "VALUES ('full', 1, NULL), ('slow', NULL, 0.0001), ('limited', 5, NULL)")
        db.rows("SELECT msg_pause_topic('paus*')")
        db.claim("full", support.HOUR_MS)
        db.claim("slow", support.HOUR_MS)
        self.mover().run(".read '%s'\n" % move.BRIDGE)
        self.assertEqual(there.rows("SELECT topic, ready FROM msg_topics"), [("limited", 2), ("mail", 3)])


if __name__ == "__main__":
    support.main()
