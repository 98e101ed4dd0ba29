"""UPDATE changes the value, the map and the topic of a job in place."""

import unittest

import support
from support import HOUR_MS, MONGODB, clock

MULTI = MONGODB and support.LAYOUT == "multi"
moves = unittest.skipIf(MULTI, "The layout multi refuses a new topic.")
KEPT = "SELECT id, seq, state, attempts, priority, timestamp, deliver_at, reason, sender FROM msg_jobs ORDER BY seq"


class Mending(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db()

    def enqueue(self, count=6, topic="t", **options):
        return [self.me.enqueue(topic, i, **options) for i in range(count)]

    def in_each_state(self):
        """Returns what must not change of six jobs, which have all states but `claimed`."""
        self.enqueue(3)
        self.me.enqueue("t", 3, ttl_ms=HOUR_MS)
        self.me.enqueue("t", 4, delay_ms=HOUR_MS, part_of="s")
        self.me.enqueue("t", 5, wait_for="s")
        dead, retried = self.me.claims("t", 2)
        self.me.one("SELECT msg_reject(?, 'bad')", dead["id"])
        self.me.one("SELECT msg_release(?)", retried["id"])
        return self.me.rows(KEPT)

    def values(self, topic="t"):
        return [job["value"] for job in self.me.claims(topic)]


class Values(Mending):
    def test_a_dead_letter_is_mended_and_retried(self):
        id = self.me.one("SELECT msg_enqueue('t', json_object('to', 'ann@example', 'n', 1))")
        self.me.one("SELECT msg_reject(?, 'bad address')", self.me.claim("t")["id"])
        mend = "UPDATE msg_jobs SET value = json_set(value, '$.to', 'ann@example.org'), state = 'ready' WHERE id = ?"
        self.me.rows(mend, id)
        job = self.me.claim("t")
        self.assertEqual((job["id"], job["value"], job["attempts"]), (id, {"to": "ann@example.org", "n": 1}, 1))

    def test_jobs_keep_everything_else(self):
        before = self.in_each_state()
        self.me.rows("UPDATE msg_jobs SET value = value + 10, map = json_object('was', value)")
        self.assertEqual(self.me.rows(KEPT), before)
        self.assertEqual(self.me.column("SELECT map ->> 'was' FROM msg_jobs ORDER BY seq"), list(range(6)))
        self.assertEqual(self.values(), [11, 12, 13])

    def test_a_value_keeps_its_type_and_bytes(self):
        for count in 1, 6:
            self.enqueue(count)
            for value in "$value", b"\0\xff", 2.0, None, -(2**63), "a\0b", b"", "", "7", 7, '{"$oid": 1}':
                with self.subTest(count=count, value=value):
                    self.me.rows("UPDATE msg_jobs SET value = ?", value)
                    self.assertEqual(repr(self.me.column("SELECT DISTINCT value FROM msg_jobs")), repr([value]))

    def test_json_stays_json_while_it_is_well_formed(self):
        self.me.one("SELECT msg_enqueue('t', json('[1]'))")
        for text, quoted in ("[2]", "[2]"), ("[3", '"[3"'), ("[4]", '"[4]"'):
            self.me.rows("UPDATE msg_jobs SET value = ?", text)
            self.assertEqual(self.me.one("SELECT json_quote(value) FROM msg_jobs"), quoted)

    def test_a_map_is_replaced_or_removed(self):
        self.enqueue(map={"old": {"a": 1}})
        for text, stored in ('{ "old": {"$b": "$c"} }', '{"old":{"$b":"$c"}}'), ("{}", "{}"), (None, None):
            self.me.rows("UPDATE msg_jobs SET map = ?", text)
            self.assertEqual(self.me.column("SELECT DISTINCT map FROM msg_jobs"), [stored])

    def test_a_join_gives_each_job_its_value(self):
        self.enqueue()
        self.me.rows("CREATE TEMP TABLE fix AS SELECT id, 'v' || value AS v FROM msg_jobs")
        self.me.rows("UPDATE msg_jobs SET value = v FROM fix WHERE fix.id = msg_jobs.id")
        self.assertEqual(self.values(), [f"v{i}" for i in range(6)])

    def test_a_job_with_a_group_or_a_key_keeps_them(self):
        first = self.me.enqueue("t", 0, group="g", key="k")
        self.me.enqueue("t", 1, group="g")
        self.me.rows("UPDATE msg_jobs SET value = value + 10")
        self.assertEqual(self.me.enqueue("t", key="k"), first)
        self.assertEqual(self.values(), [10])


@moves
class Topics(Mending):
    def test_jobs_move_and_keep_everything_else(self):
        before = self.in_each_state()
        self.me.rows("UPDATE msg_jobs SET topic = '$mail' WHERE topic = 't'")
        self.assertEqual(self.me.rows(KEPT), before)
        self.assertEqual(self.me.rows("SELECT topic, depth, dead FROM msg_topics WHERE depth"), [("$mail", 5, 1)])
        self.assertEqual(self.values("t"), [])
        self.assertEqual(self.values("$mail"), [1, 2, 3])

    def test_a_moved_job_keeps_its_place(self):
        for i in range(4):
            clock.advance(5)
            self.me.enqueue(("mial", "mail")[i % 2], i)
        self.me.rows("UPDATE msg_jobs SET topic = 'mail' WHERE topic = 'mial'")
        self.assertEqual(self.values("mail"), [0, 1, 2, 3])

    def test_one_statement_moves_mends_and_revives(self):
        self.enqueue()
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t', 5)")
        self.me.rows("UPDATE msg_jobs SET topic = 'u', value = -value, priority = -value, state = 'ready'")
        self.assertEqual(self.values("u"), [-5, -4, -3, -2, -1, 0])

    def test_steps_and_signals_stay(self):
        id = self.me.enqueue("t")
        token = self.me.claim("t")["token"]
        self.me.rows("INSERT INTO msg_steps(id, token, name) VALUES (?, ?, 'charged')", id, token)
        self.me.rows("SELECT msg_signal(?1, 'approved'), msg_snooze(?1, '1h', ?2, NULL, 'paid')", id, token)
        self.me.one("SELECT msg_flush(60000)")
        self.me.rows("UPDATE msg_jobs SET topic = 'u', value = 1")
        self.me.one("SELECT msg_signal(?, 'paid')", id)
        self.assertEqual(self.me.claim("u", wait_ms=10000)["value"], 1)
        self.assertEqual(self.me.column("SELECT name FROM msg_steps WHERE id = ?", id), ["charged"])
        self.assertCountEqual(self.me.column("SELECT name FROM msg_signals WHERE id = ?", id), ["approved", "paid"])

    def test_limits_follow_but_do_not_refuse_a_move(self):
        self.me.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('t', 3), ('u', 2)")
        self.enqueue(3)
        self.enqueue(1, "u")
        self.me.rows("UPDATE msg_jobs SET topic = 'u' WHERE topic = 't'")
        self.assertFails("FULL", self.me.enqueue, "u")
        self.enqueue(3)
        self.assertFails("FULL", self.me.enqueue, "t")
        self.me.rows("DELETE FROM msg_jobs WHERE topic = 'u'")
        self.enqueue(2, "u")

    def test_an_idle_worker_of_the_new_topic_starts_the_job(self):
        self.me.enqueue("mial", 1)
        worker = self.worker()
        worker.start("SELECT value FROM msg_claim('mail', 1, '1h', '1h')")
        self.me.enqueue("mail", 0)
        self.assertEqual(worker.result(), [[0]])
        with clock.paused():
            worker.start("SELECT value FROM msg_claim('mail', 1, '1h', '1h')")
            self.me.rows("UPDATE msg_jobs SET topic = 'mail' WHERE topic = 'mial'")
            self.assertEqual(worker.result(), [[1]])

    def test_a_job_that_is_tied_to_its_topic_stays(self):
        for reason, options in {
            "has a group": {"group": "g"},
            "has a key": {"key": "k"},
            "has a recipient": {"recipient": "you"},
            "is a call": {"call_timeout_ms": HOUR_MS},
        }.items():
            with self.subTest(reason):
                id = self.me.enqueue("t", **options)
                text = f"INVALID: column topic of a message cannot be changed if it {reason}"
                self.assertFails(text, self.me.rows, "UPDATE msg_jobs SET topic = 'u' WHERE id = ?", id)
        self.assertEqual(self.me.column("SELECT DISTINCT topic FROM msg_jobs"), ["t"])


class Refusals(Mending):
    def refused(self, text, change, *parameters):
        content = "SELECT topic, value, map FROM msg_messages ORDER BY seq"
        before = self.me.rows(content)
        self.assertFails(text, self.me.rows, f"UPDATE msg_messages SET {change}", *parameters)
        self.assertEqual(self.me.rows(content), before)

    def test_a_claimed_job_fails_the_whole_statement(self):
        self.enqueue()
        self.me.rows("SELECT id FROM msg_claim('t', 1, '1h') WHERE value = 4")
        for change in "value = -1", "map = '{}'":
            self.refused("MISUSE: update: a worker has taken job", change)
        self.refused("UNSUPPORTED" if MULTI else "MISUSE: update: a worker has taken job", "topic = 'u'")
        self.me.rows("UPDATE msg_jobs SET value = -1 WHERE state <> 'claimed'")
        self.assertEqual(self.me.column("SELECT value FROM msg_jobs ORDER BY seq"), [-1, -1, -1, -1, 4, -1])

    def test_the_checks_of_a_send_apply(self):
        self.enqueue()
        for topic in None, "", 5, "a*", "a\0b", "x" * 1000:
            self.refused("INVALID", "topic = iif(value = 4, ?, ?)", topic, "t" if MULTI else "u")
        for text in "[]", "{", 5:
            self.refused("INVALID", "map = iif(value = 4, ?, '{}')", text)

    def test_broadcasts_and_answers_stay(self):
        request = self.me.send("t", 0, ttl_ms=HOUR_MS)
        ids = [request, self.me.send("t", recipient="you"), self.me.one("SELECT msg_reply(?, 0)", request)]
        for id in ids:
            for change in "value = 1", "map = '{}'", "topic = 'u'":
                self.refused("cannot be changed if it is a broadcast", f"{change} WHERE id = ?", id)

    def test_a_call_keeps_its_map_but_takes_a_value(self):
        self.me.enqueue("t", 0, call_timeout_ms=HOUR_MS)
        self.refused("cannot be changed if it is a call", "map = json_set(map, '$.a', 1)")
        self.me.rows("UPDATE msg_jobs SET value = 1, map = map")
        self.assertEqual(self.me.rows("SELECT value, call_timeout_ms > 0 FROM msg_claim('t')"), [(1, 1)])

    @support.mongodb_only("These are limits of MongoDB.")
    def test_what_mongodb_cannot_store_is_refused(self):
        self.enqueue(1, msg="m" * (8 << 20))
        self.refused("TOOBIG", "value = ?", "v" * (8 << 20))
        self.refused("INVALID: map has an empty key", "map = ?", '{"": 1}')
        self.enqueue()
        if MULTI:
            self.refused("UNSUPPORTED: update: the topic of a job cannot change, because the layout", "topic = 'u'")

    @moves
    def test_a_rollback_undoes_the_change(self):
        self.enqueue(2)
        self.me.con.executescript("BEGIN; UPDATE msg_jobs SET topic = 'u', value = 9; ROLLBACK")
        self.assertEqual(self.values(), [0, 1])


if __name__ == "__main__":
    support.main()
