"""An UPDATE may assign a column the value that its edit gives that column anyway."""

# test-labels: one-layout
import support
from support import HOUR_MS

LATER = 4102444800000  # This is the start of the year 2100.


@support.stores_differ
class Effects(support.Case):
    def setUp(self) -> None:
        super().setUp()
        self.n = self.db()

    def dead_letter(self, topic: str = "mail") -> str:
        id = self.n.enqueue(topic, 1)
        self.n.one("SELECT msg_reject(id, 'bad address', token) FROM msg_claim(?)", topic)
        return id

    def job(self, id: str) -> dict[str, object]:
        return self.n.dicts("SELECT *, ttl_ms FROM msg_messages WHERE id = ?", id)[0]

    def test_a_revival_may_reset_the_attempts_and_the_reason(self) -> None:
        revive = "UPDATE msg_jobs SET attempts = 0, state = 'ready', reason = NULL"
        for i, script in enumerate((
            f"{revive} WHERE state = 'dead'",
            f"BEGIN; {revive} WHERE state = 'dead'; COMMIT",
            f"BEGIN; UPDATE msg_jobs SET value = 2 WHERE state = 'dead'; {revive}; COMMIT",
            f"{revive} FROM (SELECT 'dead' AS wanted) WHERE state = wanted",
            f"{revive}, priority = 7, value = 3",
        )):
            with self.subTest(script):
                id = self.dead_letter(f"mail{i}")
                self.n.con.executescript(script)
                job = self.job(id)
                self.assertEqual((job["state"], job["attempts"], job["reason"]), ("ready", 0, None))

    def test_every_change_that_an_edit_makes_may_be_named(self) -> None:
        for i, (is_dead, edit) in enumerate((
            (True, {"state": "ready"}),
            (True, {"state": "ready", "deliver_at": LATER, "ttl": HOUR_MS}),
            (False, {"deliver_at": LATER}),
            (False, {"deliver_at": LATER, "ttl": 5000}),
            (False, {"ttl": 0}),
        )):
            with self.subTest(edit):
                plain, named = (
                    self.dead_letter(topic) if is_dead else self.n.enqueue(topic, 1, ttl_ms=HOUR_MS)
                    for topic in (f"plain{i}", f"named{i}")
                )
                before = self.job(plain)
                self.update(plain, edit)
                effects = {column: value for column, value in self.job(plain).items() if value != before[column]}
                self.assertTrue(effects.keys() - edit.keys())
                self.update(named, effects | edit)
                self.assertEqual({column: self.job(named)[column] for column in effects}, effects)

    def update(self, id: str, values: dict[str, object]) -> None:
        assignments = ", ".join(f"{column} = ?" for column in values)
        self.n.rows(f"UPDATE msg_messages SET {assignments} WHERE id = ?", *values.values(), id)

    def test_any_other_value_is_refused_and_changes_nothing(self) -> None:
        dead = self.dead_letter()
        retried = self.n.enqueue("mail", 2)
        self.n.one("SELECT msg_retry(id, 'later', token) FROM msg_claim('mail')")
        before = self.job(dead), self.job(retried)
        for column, change in (
            ("attempts", "attempts = 0"),
            ("attempts", "state = 'ready', attempts = 5"),
            ("attempts", "state = 'ready', attempts = 0"),  # Only the dead letter would start anew.
            ("reason", "state = 'ready', reason = 'mended'"),
            ("state", f"state = 'delayed', deliver_at = {LATER}"),
            ("state", "state = NULL"),
            ("timing_out", "ttl = 0, timing_out = 1"),
        ):
            with self.subTest(change):
                self.assertFails(f"column {column} of a message cannot", self.n.rows, f"UPDATE msg_jobs SET {change}")
                self.assertEqual((self.job(dead), self.job(retried)), before)


if __name__ == "__main__":
    support.main()
