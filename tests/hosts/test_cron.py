"""Schedule expressions, checked against the independent library croniter."""

# test-labels: local-only
import random
from datetime import datetime, timezone

import support
from croniter import croniter

MONTHS = ["", "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]


def random_field(rng, low, high, names=None):
    def element():
        first, last = sorted(rng.sample(range(low, high + 1), 2))
        if names and rng.random() < 0.3:
            first, last = names[first], names[last]
        return rng.choice([f"{last}", f"{first}", f"{first}-{last}", f"{first}-{last}/{rng.randint(2, 5)}"])

    return rng.choice(["*", f"*/{rng.randint(2, high)}", element(), f"{element()},{element()}"])


class Cron(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db()

    def next(self, schedule, after):
        return self.node.one("SELECT msg_schedule_next(?, ?)", schedule, after)

    def test_random_schedules_agree_with_croniter(self):
        rng = random.Random(21)
        schedules = ["@hourly", "@daily", "@weekly", "@monthly", "@yearly", "@annually", "@midnight"]
        while len(schedules) < 500:
            # Neither list can cover its whole field, which croniter would read as an asterisk.
            day, weekday = random_field(rng, 1, 28), random_field(rng, 0, 5, WEEKDAYS)
            month = random_field(rng, 1, 12, MONTHS)
            schedules.append(f"{random_field(rng, 0, 59)} {random_field(rng, 0, 23)} {day} {month} {weekday}")
        for schedule in schedules:
            at = rng.randrange(4_500_000_000)
            either = not any(field.startswith("*") for field in schedule.split()[2::2])
            reference = croniter(schedule, datetime.fromtimestamp(at, timezone.utc), day_or=either)
            for _ in range(4):
                expected = int(reference.get_next(float))
                self.assertEqual(self.next(schedule, at * 1000), expected * 1000, (schedule, at))
                at = expected

    def test_edges_of_the_calendar_and_the_syntax(self):
        for schedule, after, expected in [
            ("0 0 29 2 *", "2096-03-01", "2104-02-29 00:00"),
            ("0 0 29 2 */7", "2088-03-01", "2128-02-29 00:00"),
            ("0 0 31 * *", "2027-01-31", "2027-03-31 00:00"),
            ("0 0 30 2 sat", "2027-01-01", "2027-02-06 00:00"),
            ("0 0 * * 7", "2027-01-01", "2027-01-03 00:00"),
            ("0 0 * * fri-sun", "2027-01-02", "2027-01-03 00:00"),
            (" 5/20\t* * * * ", "2027-01-01T00:06:00", "2027-01-01 00:25"),
            ("@every 1h30m", "2027-01-01", "2027-01-01 01:30"),
        ]:
            got = datetime.fromtimestamp(self.next(schedule, after) / 1000, timezone.utc)
            self.assertEqual(f"{got:%Y-%m-%d %H:%M}", expected, schedule)
        self.assertIsNone(self.next("@yearly", "9999-06-01"))

    def test_errors_name_the_fault(self):
        for text, schedules in {
            "five fields": ["", "* * * *", "* * * * * *", "@reboot"],
            "the minute": ["60 * * * *", "*/0 * * * *", "*/90 * * * *", "5-1 * * * *", "1, * * * *"],
            "the hour": ["* 4294967297 * * *"],
            "the day of the month": ["* * 0 * *", "* * L * *"],
            "the weekday": ["* * * * 8", "* * * * 1#2"],
            "never run": ["0 0 30 2 *"],
            "with a unit": ["@every", "@every 300", "@every 0s", "@every -1s", "@every 99ms"],
            "longer than": ["1," * 300 + "1 * * * *"],
        }.items():
            for schedule in schedules:
                with self.subTest(schedule):
                    self.assertFails(text, self.next, schedule, 0)


if __name__ == "__main__":
    support.main()
