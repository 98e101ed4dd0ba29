"""The topics share the queries of msg_backlogs, and each still gets its own diagnosis."""

import json

import support
from support import HOUR_MS, clock

SETTLE = "INSERT INTO msg_acks(id, token, action, error) SELECT id, token, ?, 'broken' FROM msg_claim(?, ?, '9h')"


def add(db, topic, count, **options):
    """Adds jobs that were sent ten minutes ago."""
    sql = "INSERT INTO msg_jobs(topic, options, timestamp, deliver_at) SELECT ?1, ?2, ?3, ?3 FROM json_each(?4)"
    db.rows(sql, topic, json.dumps(options), clock.now_ms() - 600_000, str([0] * count))


def add_every_kind(db, name):
    """Adds topics that together need every query of the diagnosis. Returns a part of each one's explanation."""
    db.rows("REPLACE INTO msg_policies(topic, keep_ms, backoff_ms, backoff_max_ms) VALUES ('*', '1d', '9h', '9h')")
    add(db, f"{name}.idle", 2)
    add(db, f"{name}.retries", 2)
    db.rows(SETTLE, "retry", f"{name}.retries", 2)
    add(db, f"{name}.runs", 5)
    db.rows(SETTLE, "reject", f"{name}.runs", 3)
    db.claim(f"{name}.runs", 9 * HOUR_MS)

    later = "INSERT INTO msg_jobs(topic, deliver_at) SELECT ?, ? FROM json_each(?)"
    db.rows(later, f"{name}.hidden", clock.now_ms() + HOUR_MS, str([0] * 201))
    db.enqueue(f"{name}.hidden")
    db.rows("SELECT msg_snooze(id, '9h', token, 'task') FROM msg_claim(?)", f"{name}.hidden")

    # Each of these two topics also has an older job in the group that holds up the other.
    db.enqueue(f"{name}.signal", group="b", delay_ms="9h")
    signal = db.enqueue(f"{name}.signal", group="a")
    wait = "INSERT INTO msg_acks(id, token, action, signal) SELECT id, token, 'snooze', 'go' FROM msg_claim(?)"
    db.rows(wait, f"{name}.signal")
    db.enqueue(f"{name}.signal", group="a")
    db.enqueue(f"{name}.set", group="a", delay_ms="9h", part_of=name)
    waiter = db.enqueue(f"{name}.set", group="b", wait_for=name)
    db.enqueue(f"{name}.set", group="b")
    return {
        f"{name}.idle": "Nobody claims it",
        f"{name}.retries": "At least 2 jobs have failed",
        f"{name}.runs": "3 of 3 recent attempts",
        f"{name}.hidden": "At least 1 job waits because",
        f"{name}.signal": f"the group 'a' is behind the job {signal}, which waits for the signal 'go'",
        f"{name}.set": f"the group 'b' is behind the job {waiter}, which waits for the set '{name}'",
    }


class ManyBacklogs(support.Case):
    def check(self, db, expected):
        found = dict(db.rows("SELECT topic, explanation FROM msg_backlogs"))
        self.assertEqual(list(found), sorted(expected))
        for topic, words in expected.items():
            self.assertIn(words, found[topic], topic)
            self.assertIn(words, db.one("SELECT explanation FROM msg_backlogs WHERE topic = ?", topic), topic)

    def test_each_topic_keeps_its_cause(self):
        db = self.db("worker")
        expected = add_every_kind(db, "x") | add_every_kind(db, "y")
        clock.advance(11_000)
        self.check(db, expected)

    def test_each_topic_is_judged_by_its_first_200_jobs_and_its_last_200_runs(self):
        db = self.db("worker")
        db.rows("INSERT INTO msg_policies(topic, keep_ms, backoff_ms, backoff_max_ms) VALUES ('*', '1d', '9h', '9h')")
        add(db, "huge", 2001)
        expected = {"huge": "Nobody claims it"}
        for topic, count in ("few", 3), ("many", 230), ("more", 240):
            add(db, f"{topic}.retries", count)
            db.rows(SETTLE, "retry", f"{topic}.retries", count)
            expected[f"{topic}.retries"] = f"At least {min(count, 200)} jobs have failed"
        for topic, count in ("few", 3), ("many", 230):
            add(db, f"{topic}.runs", count + 1)
            db.rows(SETTLE, "reject", f"{topic}.runs", count)
            expected[f"{topic}.runs"] = f"{min(count, 200)} of {min(count, 200)} recent attempts"
        self.check(db, expected)

    def test_jobs_that_wait_for_a_set_do_not_hide_a_group(self):
        db = self.db("worker")
        db.enqueue("member", part_of="batch", delay_ms="9h")
        for topic in "a", "b":
            add(db, topic, 210, wait_for="batch")
            add(db, topic, 2, group="g")
            db.claim(topic, 9 * HOUR_MS)
        self.check(db, dict.fromkeys("ab", "the group 'g' is behind"))


if __name__ == "__main__":
    support.main()
