"""A send refuses a timestamp as its delay, and takes a long delay that has a unit."""

from support import Case, main

DAY_MS = 86_400_000
TEN_YEARS_MS = 3653 * DAY_MS
SENDS = (
    "SELECT msg_enqueue('t', 1, json_object('delay_ms', ?))",
    "SELECT msg_send('t', 1, json_object('delay_ms', ?))",
    "INSERT INTO msg_jobs(topic, delay_ms) VALUES ('t', ?)",
    "INSERT INTO msg_messages(topic, delay_ms) VALUES ('t', ?)",
    "INSERT INTO msg_jobs(topic, options) VALUES ('t', json_object('delay_ms', ?))",
)


class LongDelays(Case):
    def test_a_bare_number_above_ten_years_is_refused(self) -> None:
        db = self.db()
        for sql in SENDS:
            for delay in TEN_YEARS_MS + 1, 1.8e12, "1800000000000", " 1800000000000.0 ":
                self.assertFails("msg: INVALID: option 'delay_ms' is above ten years", db.rows, sql, delay)
        self.assertEqual(db.rows("SELECT id FROM msg_messages"), [])

    def test_ten_years_and_longer_delays_with_a_unit_are_taken(self) -> None:
        db = self.db()
        for sql in SENDS:
            for delay in TEN_YEARS_MS, "36000d", f"{36000 * DAY_MS}ms":
                db.rows(sql, delay)
        days = db.column("SELECT round((deliver_at - timestamp) / ?) FROM msg_messages", float(DAY_MS))
        self.assertCountEqual(days, [3653, 36000, 36000] * len(SENDS))

    def test_a_snooze_takes_a_long_bare_number(self) -> None:
        db = self.db()
        for sql in "SELECT msg_snooze(?, ?)", "INSERT INTO msg_acks(id, delay_ms, action) VALUES (?, ?, 'snooze')":
            id = db.enqueue("t")
            db.claim("t")
            db.rows(sql, id, 36000 * DAY_MS)
            self.assertEqual(db.state(id), "delayed")


if __name__ == "__main__":
    main()
