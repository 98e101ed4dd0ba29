"""Options, arguments and columns accept input as people and drivers write it."""

# test-labels: one-layout
import json
import random
import sqlite3
from datetime import datetime, timedelta, timezone

from support import Case, main

JSONB = sqlite3.sqlite_version_info >= (3, 45)
DURATIONS = {
    500000.0: 500000, "500000": 500000, " +500000.0 ": 500000, "90000ms": 90000, "50s": 50000,
    "10m": 600000, "10 min": 600000, "2h": 7200000, "1.5h": 5400000, "1h30m": 5400000,
    "7d": 604800000,
}  # fmt: skip
NOT_DURATIONS = [0.5, "0.5", "5x", "5M", "s", "1h30", "-5s", "0.5ms", "5,000", "5.000", "9" * 18 + "d"]
NOT_TIMES = ["2031-02-29", "2031-13-01", "2031-01-01T24:00", "01/02/2031", "2031-01-01 10:00 CET", "5s"]


class InputForms(Case):
    def stored(self, db, name, value):
        """What two jobs hold that were given the value as an option and as a column."""
        db.rows("DELETE FROM msg_jobs")
        db.enqueue("option", **{name: value})
        db.rows(f"""INSERT INTO msg_jobs(topic, "{name}") VALUES ('column', ?)""", value)
        first, second = db.column(f'SELECT "{name}" FROM msg_jobs')
        self.assertEqual(first, second)
        return first

    def refused(self, db, name, value, error):
        self.assertFails(error, lambda: db.enqueue("t", **{name: value}))
        self.assertFails(error, db.rows, f"INSERT INTO msg_jobs(topic, {name}) VALUES ('t', ?)", value)

    def test_numbers_and_durations(self):
        db = self.db(options={"max_attempts": 3.0, "lease_ms": "1m", "queue": None})
        self.assertEqual(db.one("SELECT msg_config('lease_ms')"), 60000)
        for given, ms in DURATIONS.items():
            with self.subTest(given):
                self.assertEqual(self.stored(db, "ttl_ms", given), ms)
                self.assertEqual(db.one("SELECT msg_config('key_window_ms', ?)", given), ms)
                self.assertTrue(db.claim("option", given) and db.claims("column", "1", given))
                self.assertEqual(db.column("SELECT until - since FROM msg_locks"), [ms, ms])
        for given in NOT_DURATIONS:
            with self.subTest(given):
                self.refused(db, "ttl_ms", given, "ttl_ms")
                self.assertFails("lease_ms", db.claim, "t", given)
        self.refused(db, "priority", "5s", "priority")

    def test_keys_booleans_and_empty_values(self):
        db = self.db()
        self.assertEqual(self.stored(db, "key", 2**63 - 1), str(2**63 - 1))
        self.assertEqual(self.stored(db, "group", 7.0), "7")
        self.assertEqual(self.stored(db, "delete_after_processing", "TRUE"), 1)
        self.assertEqual(self.stored(db, "msg", ""), "")
        for key in (0.5, 2.0**60):
            self.refused(db, "key", key, "takes text")
        for empty in (None, ""):
            self.assertEqual(self.stored(db, "priority", empty), 1000)
            for name in ("key", "group", "ttl_ms", "map"):
                self.assertIsNone(self.stored(db, name, empty))
            self.assertFails("unknown option", db.one, "SELECT msg_send('t', 1, json_object('kye', ?))", empty)
            db.rows("INSERT INTO msg_jobs(topic, node, options) VALUES ('current node', ?1, ?1)", empty)
            self.assertTrue(db.claim("current node"))

    def test_only_a_column_takes_an_empty_recipient(self):
        db = self.db()
        for name in ("recipient", "recipients"):
            self.assertIsNone(self.stored(db, name, None))
            self.assertFails("is empty", db.one, "SELECT msg_enqueue('t', 1, json_object(?, ''))", name)
            db.rows(f"INSERT INTO msg_jobs(topic, {name}) VALUES ('t', '')")
            self.assertEqual(db.column("SELECT recipient FROM msg_jobs WHERE topic = 't'"), [None])

    def test_times(self):
        db, rng = self.db(), random.Random(1)
        for _ in range(10):
            seconds = rng.randrange(4 * 10**9, 2 * 10**11)
            zone = timezone(timedelta(minutes=15 * rng.randrange(-48, 48)))
            local = datetime.fromtimestamp(seconds + 0.25, zone)
            for text, ms in (
                (local.isoformat(), seconds * 1000 + 250),
                (local.strftime("%Y%m%dT%H%M%S%z"), seconds * 1000),
                (db.one("SELECT datetime(?, 'unixepoch')", seconds), seconds * 1000),
                (db.one("SELECT date(?, 'unixepoch')", seconds), seconds // 86400 * 86400000),
            ):
                self.assertEqual(self.stored(db, "deliver_at", text), ms, text)
        db.rows("UPDATE msg_jobs SET deliver_at = '2400-02-29T00:00Z'")
        self.assertEqual(db.one("SELECT deliver_at FROM msg_jobs"), 13574563200000)
        for text in NOT_TIMES:
            self.refused(db, "deliver_at", text, "write a time like")
        self.refused(db, "deliver_at", db.one("SELECT unixepoch() + 3600"), "looks like seconds")
        self.assertFails("looks like seconds", db.rows, "UPDATE msg_jobs SET deliver_at = unixepoch()")
        db.rows("INSERT INTO msg_jobs(topic, timestamp, deliver_at) VALUES ('copy', 17e11, 1700000000)")
        self.assertTrue(db.claim("copy"))

    def test_a_date_as_a_number_is_refused_with_the_cause(self):
        db = self.db()
        db.enqueue("later", deliver_at=4 * 10**12)
        db.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '@yearly', 't')")
        for cause, numbers in {
            "a spreadsheet's date number": (20000, 80000, 47514.0, 47514.375, " 47514", "47514.375", "47514,375"),
            "YYYYMMDD": (20300131, 20280229, 20300131.0, "20300131.0", 99991231),
            "looks like seconds": (1900000000.5,),
        }.items():
            for number in numbers:
                with self.subTest(number):
                    self.refused(db, "deliver_at", number, cause)
                    for sql in (
                        "SELECT msg_send('t', 1, json_object('deliver_at', ?))",
                        "INSERT INTO msg_messages(topic, deliver_at) VALUES ('t', ?)",
                        "UPDATE msg_jobs SET deliver_at = ?",
                        "INSERT INTO msg_schedules(name, schedule, topic, next_at) VALUES ('n', '@yearly', 't', ?)",
                        "UPDATE msg_schedules SET next_at = ?",
                    ):
                        self.assertFails(cause, db.rows, sql, number)
        self.assertEqual(db.rows("SELECT topic, deliver_at FROM msg_messages"), [("later", 4 * 10**12)])

    def test_other_early_times_and_dates_as_text_are_accepted(self):
        db = self.db()
        for number in (1, 19999, 80001, 20300132, 20301301, 20300229, 2030013, 203001311):
            self.assertEqual(self.stored(db, "deliver_at", number), number)
        for text, ms in (("24000229", 13574563200000), ("1970-01-01 00:00:47.514", 47514)):
            self.assertEqual(self.stored(db, "deliver_at", text), ms)
            db.rows("UPDATE msg_jobs SET deliver_at = 1")
            db.rows("UPDATE msg_jobs SET deliver_at = ?", text)
            self.assertEqual(db.column("SELECT deliver_at FROM msg_jobs"), [ms, ms])

    def test_a_copied_or_stored_time_is_never_refused(self):
        db = self.db()
        db.rows("BEGIN")
        for time in (47514, 47514.0, "47514", 20300131):
            db.rows("INSERT INTO msg_jobs(topic, timestamp, deliver_at) VALUES ('t', 17e11, ?)", time)
        db.rows("COMMIT")
        db.rows("UPDATE msg_jobs SET priority = 1, deliver_at = deliver_at")
        db.rows("UPDATE msg_jobs SET priority = p FROM (SELECT 2 AS p)")
        self.assertEqual([job["deliver_at"] for job in db.claims("t")], [47514, 47514, 47514, 20300131])

    def test_json_in_other_encodings(self):
        db = self.db()

        def forms(value):
            text = json.dumps(value, ensure_ascii=False, indent=1).replace("\n", "\r\n")
            yield from (text.encode(name) for name in ("utf-8", "utf-8-sig", "utf-16"))
            yield "\ufeff" + text
            if JSONB:
                yield db.one("SELECT jsonb(?)", text)

        for options, names in zip(forms({"msg": "é"}), forms(["anna"]), strict=True):
            db.rows("SELECT msg_enqueue('t', 1, ?)", options)
            db.rows("INSERT INTO msg_jobs(topic, options, map, recipients) VALUES ('t', ?1, ?1, ?2)", options, names)
        found = db.rows("SELECT DISTINCT msg, map ->> 'msg', recipient FROM msg_jobs ORDER BY 3")
        self.assertEqual(found, [("é", None, None), ("é", "é", "anna")])
        for options in forms({"sender_id": "me"}):
            self.assertEqual(db.one("SELECT msg_open(NULL, ?)", options), "me")
        for i, options in enumerate(forms({"catch_up": 1.0, "node": None})):
            self.assertEqual(db.one("SELECT msg_listen(?, ?)", f"t{i}", options), 1)
        for blob in (b"{", b"\xcc\xff", b"\xff\xfe{", b"{}\0x"):
            self.assertFails("INVALID", db.one, "SELECT msg_send('t', 1, ?)", blob)


if __name__ == "__main__":
    main()
