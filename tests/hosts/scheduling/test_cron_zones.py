"""Schedules in a time zone, checked against Python's zoneinfo."""

# test-labels: local-only
import os
import random
import struct
import time
import zoneinfo
from bisect import bisect_left, bisect_right
from datetime import datetime, timedelta, timezone
from pathlib import Path
from unittest import mock

import support

# Some builds of Python bring other zone files than those that the extension reads.
zoneinfo.reset_tzpath([os.environ.get("TZDIR") or "/usr/share/zoneinfo"])

DAY_S = 86400
# Each schedule is given with its minutes and hours. A range of hours stands for a wildcard.
SCHEDULES = {
    "30 2 * * *": ([30], [2]),
    "@daily": ([0], [0]),
    "15,45 0-3,23 * * *": ([15, 45], [0, 1, 2, 3, 23]),
    "10 * * * *": ([10], range(24)),
    "0,40 */2 * * *": ([0, 40], range(0, 24, 2)),
}
BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"


def seconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=timezone.utc).timestamp())


def changes(zone, year):
    """Returns the times in a year at which the offset changes."""

    def offset(at):
        return datetime.fromtimestamp(at, zone).utcoffset()

    start = seconds(f"{year}-01-01")
    return [
        at + bisect_left(range(at, at + 7 * DAY_S), True, key=lambda t, at=at: offset(t) != offset(at))
        for at in range(start, start + 365 * DAY_S, 7 * DAY_S)
        if offset(at) != offset(at + 7 * DAY_S)
    ]


def expected_ticks(zone, schedule, around):
    """Converts each matching local time of a week to UTC, as the manual describes it."""
    minutes, hours = SCHEDULES[schedule]
    midnight = datetime.fromtimestamp(around, zone).replace(hour=0, minute=0, second=0, tzinfo=None)
    ticks = set()
    for local in (midnight + timedelta(d, hours=h, minutes=m) for d in range(-2, 5) for h in hours for m in minutes):
        first, second = (int(local.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1))
        if first > second:  # The clock skips this time.
            gap = range(second, first + 1)
            ticks.add(gap[bisect_left(gap, local, key=lambda t: datetime.fromtimestamp(t, zone).replace(tzinfo=None))])
        else:
            ticks.update([first, second] if isinstance(hours, range) else [first])
    return sorted(ticks)


def tzif(version, offsets, transitions=(), footer="", leaps=()):
    """Builds a slim zone file. A transition is a time and an index into the offsets."""

    def block(code, offsets, transitions, leaps):
        counts = (0, 0, len(leaps), len(transitions), len(offsets), 4)
        return b"".join(
            [struct.pack(">4sc15x6l", b"TZif", b"\0" if version == 1 else b"%d" % version, *counts)]
            + [struct.pack(f">{code}", at) for at, _ in transitions]
            + [bytes(index for _, index in transitions)]
            + [struct.pack(">lBB", offset, 0, 0) for offset in offsets]
            + [b"ABC\0"]
            + [struct.pack(f">{code}l", *leap) for leap in leaps]
        )

    if version == 1:
        return block("l", offsets, transitions, leaps)
    return block("l", [0], (), ()) + block("q", offsets, transitions, leaps) + f"\n{footer}\n".encode()


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.node = self.db()
        self.rng = random.Random(9636)

    def next(self, name, schedule, after):
        return self.node.one("SELECT msg_schedule_next(?, ?)", f"CRON_TZ={name} {schedule}", after * 1000) / 1000

    def check_around(self, name, zone, around, schedules=SCHEDULES):
        for schedule in schedules:
            ticks = expected_ticks(zone, schedule, around)
            starts = [tick for tick in ticks if abs(tick - around) < DAY_S]
            starts += [around - 1, around, around + self.rng.randrange(-7200, 7200)]
            expected = [ticks[bisect_right(ticks, at)] for at in starts]
            self.assertEqual([self.next(name, schedule, at) for at in starts], expected, (name, schedule, around))


class SystemZones(Case):
    def test_every_zone_agrees_with_zoneinfo(self):
        names = sorted(zoneinfo.available_timezones() - {"localtime"})
        self.assertGreater(len(names), 300)
        for name in support.sampled(names):
            zone = zoneinfo.ZoneInfo(name)
            for year in (self.rng.randrange(1974, 2038), self.rng.randrange(2038, 9999)):
                for at in changes(zone, year) or [seconds(f"{year}-06-01")]:
                    self.check_around(name, zone, at, [self.rng.choice(list(SCHEDULES))])

    def test_unusual_zones_agree_with_zoneinfo(self):
        for name, year in [
            ("Europe/Dublin", 2050),  # Its daylight saving time is negative.
            ("Australia/Lord_Howe", 2050),  # It moves by half an hour.
            ("Antarctica/Troll", 2050),  # It moves by two hours.
            ("Asia/Gaza", 2100),  # It changes at 50:00.
            ("America/Nuuk", 2050),  # It changes at -1:00.
            ("America/Havana", 2050),  # It skips and repeats midnight.
            ("Pacific/Apia", 2011),  # It skipped a day.
            ("Africa/Monrovia", 1972),  # Its offset had seconds.
        ]:
            zone = zoneinfo.ZoneInfo(name)
            self.assertTrue(changes(zone, year), name)
            for at in changes(zone, year):
                self.check_around(name, zone, at)

    def test_known_ticks(self):
        for schedule, times in [
            ("30 2 * * *", ["2027-03-27 01:30", "2027-03-28 01:00", "2027-03-29 00:30"]),
            ("30 2 * * *", ["2027-10-30 00:30", "2027-10-31 00:30", "2027-11-01 01:30"]),
            ("30 2 * * *", ["2027-10-31 01:10", "2027-11-01 01:30"]),
            ("30 * * * *", ["2027-03-28 00:30", "2027-03-28 01:00", "2027-03-28 01:30"]),
            ("@hourly", ["2027-10-30 23:00", "2027-10-31 00:00", "2027-10-31 01:00", "2027-10-31 02:00"]),
            ("0 0-23 * * *", ["2027-10-31 00:00", "2027-10-31 01:00"]),
            ("30 2 ? 3 sunL", ["2027-01-01 00:00", "2027-03-28 01:00", "2028-03-26 01:00"]),
            ("0 0 L * *", ["2027-01-01 00:00", "2027-01-30 23:00"]),
            ("0 0 29 2 */7", ["2088-03-01 00:00", "2128-02-28 23:00"]),
            ("@every 24h", ["2027-03-27 12:00", "2027-03-28 12:00"]),
        ]:
            ticks = [seconds(text) for text in times]
            self.assertEqual([self.next("Europe/Berlin", schedule, at) for at in ticks[:-1]], ticks[1:], schedule)
        self.assertEqual(self.next("America/New_York", "30 20 31 12 *", 0), 5400)
        self.assertEqual(self.node.one("SELECT msg_schedule_next(' tz=Etc/GMT+1\t@daily', 0)"), 3_600_000)

    def test_the_zone_of_the_process_neither_counts_nor_changes(self):
        self.addCleanup(time.tzset)
        with mock.patch.dict(os.environ, TZ="Asia/Tokyo"):
            time.tzset()
            self.assertEqual(self.next("Europe/Berlin", "@daily", 0), 23 * 3600)
            self.assertEqual(time.localtime(0).tm_hour, 9)


class OwnFiles(Case):
    def setUp(self):
        super().setUp()
        self.folder = Path(self.path + ".zones")
        self.folder.mkdir()
        self.enterContext(mock.patch.dict(os.environ, TZDIR=str(self.folder)))
        self.file = self.folder / "Own"

    def test_each_version_and_footer_agrees_with_zoneinfo(self):
        spring, autumn = seconds("2027-03-28 01:00"), seconds("2027-10-31 01:00")
        files = [tzif(version, [3600, 7200], [(spring, 1), (autumn, 0)]) for version in (1, 2, 3, 4)]
        files.append(tzif(2, [0, 3600, 7200], [(-(2**59), 1), (spring, 2)], BERLIN))
        files += [
            tzif(3, [0], footer=footer)
            for footer in [
                "IST-1GMT0,M10.5.0,M3.5.0/1",
                "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
                "AAA+3:15:20BBB,M2.5.1/-99,M11.5.6/99",
                "AAA5BBB,J60/0:30,J300/25",
            ]
        ]
        for content in files:
            self.file.write_bytes(content)
            with self.file.open("rb") as file:
                zone = zoneinfo.ZoneInfo.from_file(file)
            self.assertEqual(len(changes(zone, 2027)), 2)
            for at in changes(zone, 2027) + changes(zone, 2028):
                self.check_around("Own", zone, at)

    def test_rare_forms_have_the_ticks_that_the_format_defines(self):
        spring = seconds("2027-03-28 01:00")
        for content, start, expected in [
            # Days count from 0 and include 29 February.
            (tzif(2, [0], footer="AAA0BBB,59,300"), "2028-02-28 12:00", "2028-02-29 02:00"),
            # The hour of a change has three digits.
            (tzif(3, [0], footer="AAA0BBB,J1/-166,J180/167"), "2027-12-24 12:00", "2027-12-25 02:00"),
            # Daylight saving time lasts all year.
            (tzif(3, [0], footer="EST5EDT,0/0,J365/25"), "2027-12-31 12:00", "2028-01-01 06:30"),
            # The times include leap seconds.
            (tzif(4, [3600, 7200], [(spring + 27, 1)], BERLIN, [(1483228826, 27)]), "2027-03-28", "2027-03-28 01:00"),
        ]:
            self.file.write_bytes(content)
            self.assertEqual(self.next("Own", "30 2 * * *", seconds(start)), seconds(expected))

    def test_damaged_files_are_refused(self):
        good = tzif(2, [3600, 7200], [(100, 1), (200, 0)], BERLIN)
        footers = ["CET", "CET-25", "<CET-1", "CET-1CEST", BERLIN + "x", "A0B,M13.1.0,J1", "A0B,J0,1", "A" * 300 + "0"]
        for content in [
            *(good[:size] for size in range(len(good))),
            *(tzif(2, [0], footer=footer) for footer in footers),
            good[:32] + b"\xff" * 4 + good[36:],
            tzif(2, []),
            tzif(2, [100_000]),
            tzif(2, [0], [(100, 1)]),
            tzif(2, [0], [(200, 0), (100, 0)]),
        ]:
            self.file.write_bytes(content)
            self.assertFails("not a valid zone file", self.next, "Own", "@daily", 0)

    def test_only_regular_files_in_the_folder_are_zones(self):
        outside = Path(self.path + ".outside")
        for file in (outside, self.file, self.folder / "localtime"):
            file.write_bytes(tzif(1, [3600]))
        (self.folder / "Folder").mkdir()
        (self.folder / "Link").symlink_to("Own")
        os.mkfifo(self.folder / "Pipe")
        above = f"../{outside.name}"
        for name in ("", outside, above, f"Folder/../{above}", "localtime", "Own\n", "A" * 128):
            self.assertFails("not the name of a time zone", self.next, name, "@daily", 0)
        for name in ("Europe/Berlin", "Folder", "Pipe", "Own/x"):
            self.assertFails(f"unknown time zone '{name}'", self.next, name, "@daily", 0)
        self.assertEqual([self.next(name, "@daily", 0) for name in ("Link", "UTC")], [DAY_S - 3600, DAY_S])


if __name__ == "__main__":
    support.main()
