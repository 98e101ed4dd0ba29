"""The policy fair_groups: a job that becomes the first of its group goes behind the ready jobs."""

import support
from support import HOUR_MS, clock


class FairGroups(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db()
        self.me.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('t*', 1), ('together', 0)")

    def send(self, values, topic="t", **options):
        return [self.me.enqueue(topic, value, group=value[0], **options) for value in values.split()]

    def served(self, ending="SELECT msg_ack(?1, ?2)", topic="t"):
        values = []
        while jobs := self.me.rows("SELECT value, id, token FROM msg_claim(?)", topic):
            clock.advance(10)
            values.append(jobs[0][0])
            self.me.rows(ending, *jobs[0][1:])
        return " ".join(values)

    def test_groups_alternate_however_their_jobs_end(self):
        for ending in (
            "SELECT msg_ack(?1, ?2)",
            "INSERT INTO msg_acks(id, token) VALUES (?, ?)",
            "SELECT msg_reject(?1, 'no', ?2)",
            "SELECT msg_cancel(?1), ?2",
        ):
            self.send("a1 a2 a3 a4 b1 b2 c1")
            self.assertEqual(self.served(ending), "a1 b1 c1 a2 b2 a3 a4", ending)

    def test_other_topics_keep_the_order_of_sending(self):
        for topic in "other", "together":
            self.send("a1 a2 b1", topic)
            self.assertEqual(self.served(topic=topic), "a1 a2 b1")

    def test_the_policy_applies_to_an_existing_backlog_and_outlasts_a_pause(self):
        self.me = self.db(options={"queue": "second"})
        self.send("a1 a2 b1")
        self.me.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('t', 1)")
        self.me.rows("SELECT msg_pause_topic('t')")
        self.me.rows("SELECT msg_resume_topic('t')")
        self.assertEqual(self.served(), "a1 b1 a2")

    def test_the_expiry_the_time_of_sending_and_a_later_delivery_time_stay(self):
        first = self.send("a1 b1")
        [mortal], [late] = self.send("a2", ttl_ms=HOUR_MS), self.send("b2", delay_ms=HOUR_MS)
        sql = "SELECT timestamp, delete_at, deliver_at FROM msg_jobs WHERE id = ?"
        [before], late_before = self.me.rows(sql, mortal), self.me.rows(sql, late)
        clock.advance(2000)
        for id in first:
            self.me.rows("SELECT msg_cancel(?)", id)
        [after] = self.me.rows(sql, mortal)
        self.assertEqual((after[:2], self.me.rows(sql, late)), (before[:2], late_before))
        self.assertGreater(after[2], before[2] + 1000)
        self.assertEqual(self.served(), "a2")

    def test_a_released_or_snoozed_job_keeps_its_place(self):
        self.send("a1 a2 b1 b2")
        clock.advance(10)
        self.me.rows("SELECT msg_release(id, token) FROM msg_claim('t')")
        self.me.rows("SELECT msg_snooze(id, '1h', token) FROM msg_claim('t')")
        self.assertEqual(self.served(), "b1 b2")

    def test_a_redriven_job_waits_for_its_turn(self):
        self.send("a1 b1")
        self.me.rows("SELECT msg_reject(id, 'no', token) FROM msg_claim('t')")
        clock.advance(10)
        self.me.rows("SELECT msg_redrive('t')")
        self.assertEqual(self.served(), "b1 a1")

    def test_the_column_is_a_boolean(self):
        self.assertFails("fair_groups must be", self.me.rows, "UPDATE msg_policies SET fair_groups = 2")


if __name__ == "__main__":
    support.main()
