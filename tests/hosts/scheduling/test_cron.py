"""Schedule expressions, checked against the independent library croniter."""

# test-labels: local-only
import random
from datetime import datetime, timedelta, timezone
from itertools import groupby

import support
from pypi import provide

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
        provide("croniter==8.0.1")
        from croniter import croniter

        rng = random.Random(21)
        schedules = ["@hourly", "@daily", "@weekly", "@monthly", "@yearly", "@annually", "@midnight"]
        while len(schedules) < support.scaled(500):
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

    def test_numbered_and_last_days_agree_with_the_calendar(self):
        days = [datetime(2027, 1, 1, tzinfo=timezone.utc) + timedelta(n) for n in range(731)]
        months = [list(month) for _, month in groupby(days, lambda day: day.month)]
        cases = {"L * *": [month[-1] for month in months]}
        for number, name in [*enumerate(WEEKDAYS), (7, "sun")]:
            chosen = [[day for day in month if day.isoweekday() % 7 == number % 7] for month in months]
            for weekday in (number, name):
                cases[f"* * {weekday}L"] = [month[-1] for month in chosen]
                for n in range(1, 6):
                    cases[f"? * {weekday}#{n}"] = [month[n - 1] for month in chosen if len(month) >= n]
        for fields, dates in cases.items():
            ticks = [int(date.timestamp()) * 1000 for date in dates]
            starts = ["2026-12-31", *ticks[:-1]]
            self.assertEqual([self.next(f"0 0 {fields}", at) for at in starts], ticks, fields)

    def test_edges_of_the_calendar_and_the_syntax(self):
        for schedule, after, expected in [
            ("0 0 29 2 *", "2096-03-01", "2104-02-29 00:00"),
            ("0 0 29 2 */7", "2088-03-01", "2128-02-29 00:00"),
            ("0 0 31 * *", "2027-01-31", "2027-03-31 00:00"),
            ("0 0 30 2 sat", "2027-01-01", "2027-02-06 00:00"),
            ("0 0 * * 7", "2027-01-01", "2027-01-03 00:00"),
            ("0 0 * * fri-sun", "2027-01-02", "2027-01-03 00:00"),
            ("0 0 L * ?", "2028-02-01", "2028-02-29 00:00"),
            ("0 0 15,l 2 *", "2100-02-15", "2100-02-28 00:00"),
            ("0 0 L * mon", "2027-01-26", "2027-01-31 00:00"),
            ("0 0 ? * mon", "2027-01-01", "2027-01-04 00:00"),
            ("0 0 13 * ?", "2027-01-01", "2027-01-13 00:00"),
            ("0 0 ? 2 mon#5", "2073-01-01", "2112-02-29 00:00"),
            ("0 0 * * MON#2,friL,sat", "2027-01-09", "2027-01-11 00:00"),
            (" 5/20\t* * * * ", "2027-01-01T00:06:00", "2027-01-01 00:25"),
            ("@every 1h30m", "2027-01-01", "2027-01-01 01:30"),
        ]:
            got = datetime.fromtimestamp(self.next(schedule, after) / 1000, timezone.utc)
            self.assertEqual(f"{got:%Y-%m-%d %H:%M}", expected, schedule)
        self.assertIsNone(self.next("@yearly", "9999-06-01"))

    def test_errors_name_the_fault(self):
        for text, schedules in {
            "five fields": ["", "* * * *", "* * * * * *", "@reboot", "CRON_TZ=UTC"],
            "none for seconds": ["0 30 6 * * ?", "0 30 6 * * ? 2030", "CRON_TZ=UTC 0 30 6 * * *"],
            "the minute": ["60 * * * *", "*/0 * * * *", "*/90 * * * *", "5-1 * * * *", "1, * * * *"],
            "the hour": ["* 4294967297 * * *", "* ? * * *", "* L * * *"],
            "the day of the month": ["* * 0 * *", "* * 1L * *", "* * L/2 * *", "* * L-1 * *", "* * 1#2 * *"],
            "the weekday": ["* * * * 8", "* * * * 1#0", "* * * * 1#6", "* * * * 1#", "* * * * 1-2#1", "* * * * L"],
            "never run": ["0 0 30 2 *", "0 0 */31 * mon#2"],
            "with a unit": ["@every", "@every 300", "@every 0s", "@every -1s", "@every 99ms"],
            "longer than": ["1," * 300 + "1 * * * *"],
        }.items():
            for schedule in schedules:
                with self.subTest(schedule):
                    self.assertFails(text, self.next, schedule, 0)


if __name__ == "__main__":
    support.main()
