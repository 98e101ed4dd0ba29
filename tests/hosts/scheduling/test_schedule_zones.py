"""Stored schedules in a time zone, also on nodes that cannot read that zone."""

# test-labels: one-layout
import os
from datetime import datetime, timezone
from unittest import mock

import support
from support import HOUR_MS, clock

ADD = "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic, value, next_at) VALUES (?1, ?2, 't', ?1, ?3)"
STALLED = "SELECT value, advice FROM msg_doctor WHERE item = 'stalled schedule'"
NIGHTLY = "CRON_TZ=Europe/Berlin 30 2 * * *"


def ms(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=timezone.utc).timestamp()) * 1000


class ScheduleZones(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db()

    def without_zones(self):
        return mock.patch.dict(os.environ, TZDIR=self.path + ".missing")

    def ticks(self):
        """Returns the values of the due jobs. A new node reads the schedules at its first claim."""
        node = self.db()
        values = [job["value"] for job in node.claims("t")]
        node.rows("DELETE FROM msg_jobs")
        node.close()
        return values

    def test_ticks_follow_the_zone_through_gaps_missed_ticks_and_clock_corrections(self):
        clock.advance(ms("2060-03-27 12:00") - clock.now_ms())
        self.node.rows(ADD, "s", NIGHTLY, None)
        for now, jobs, next_at in [
            ("2060-03-28 00:45", 0, "2060-03-28 01:00"),
            ("2060-03-28 01:01", 1, "2060-03-29 00:30"),
            ("2060-10-30 12:00", 1, "2060-10-31 00:30"),
            ("2060-10-31 00:31", 1, "2060-11-01 01:30"),
            ("2060-10-31 01:31", 0, "2060-11-01 01:30"),
            ("2060-07-01 12:00", 0, "2060-07-02 00:30"),
            ("2060-07-02 00:31", 1, "2060-07-03 00:30"),
        ]:
            clock.advance(ms(now) - clock.now_ms())
            self.assertEqual(self.ticks(), ["s"] * jobs, now)
            self.assertEqual(self.node.one("SELECT next_at FROM msg_schedules"), ms(next_at), now)

    def test_an_unknown_zone_is_refused_and_changes_nothing(self):
        self.node.rows(ADD, "s", NIGHTLY, None)
        for schedule in ("CRON_TZ=Mars/Olympus 0 6 * * *", "CRON_TZ=Mars/Olympus @every 1h"):
            for next_at in (None, clock.now_ms()):
                self.assertFails("unknown time zone 'Mars/Olympus'", self.node.rows, ADD, "s", schedule, next_at)
            self.assertFails("unknown time zone", self.node.rows, "UPDATE msg_schedules SET schedule = ?", schedule)
        self.assertEqual(self.node.column("SELECT schedule FROM msg_schedules"), [NIGHTLY])

    def test_a_node_without_the_zone_leaves_the_tick_to_others(self):
        due = clock.now_ms() - HOUR_MS
        self.node.rows(ADD, "local", NIGHTLY, due)
        self.node.rows(ADD, "utc", "@yearly", due)
        with self.without_zones():
            self.assertEqual(self.ticks(), ["utc"])
            stored = self.node.rows("SELECT schedule, next_at FROM msg_schedules WHERE name = 'local'")
            self.assertEqual(stored, [(NIGHTLY, due)])
            [(name, advice)] = self.node.rows(STALLED)
            self.assertEqual(name, "local")
            self.assertIn("unknown time zone 'Europe/Berlin'", advice)
        [(name, advice)] = self.node.rows(STALLED)
        self.assertEqual(name, "local")
        self.assertIn("overdue", advice)
        self.assertEqual(self.ticks(), ["local"])
        self.assertEqual(self.node.rows(STALLED), [])

    def test_the_doctor_names_ten_schedules_before_they_are_due_and_they_can_be_deleted(self):
        for i in range(12):
            self.node.rows(ADD, f"s{i:02}", NIGHTLY, None)
        with self.without_zones():
            self.assertEqual(self.node.column(STALLED), [f"s{i:02}" for i in range(10)] + ["and 2 more"])
            self.node.rows("DELETE FROM msg_schedules")
            self.assertEqual(self.node.rows(STALLED), [])


if __name__ == "__main__":
    support.main()
