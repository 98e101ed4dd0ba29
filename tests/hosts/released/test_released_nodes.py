"""Nodes of a released version and of this one work on one queue."""
# test-labels: slow

import json

import support
from released.build import released_worker
from released.package_worker import SIGNALS, STEPS

WAIT_MS = support.PATIENCE_S * 1000


def enqueue(node, topic, values, **options):
    """Sends in a transaction that also writes a row, as an application does."""
    node.rows("BEGIN IMMEDIATE")
    node.rows("INSERT INTO log VALUES (?)", topic)
    sql = "SELECT msg_enqueue(?, value, ?) FROM json_each(?)"
    rows = node.rows(sql, topic, json.dumps(options), json.dumps(list(values)))
    node.rows("COMMIT")
    return [row[0] for row in rows]


def claim(node, topic, count=1, wait_ms=WAIT_MS):
    sql = "SELECT id, token, value, attempts FROM msg_claim(?, ?, 600000, ?)"
    names = ("id", "token", "value", "attempts")
    return [dict(zip(names, row, strict=True)) for row in node.rows(sql, topic, count, wait_ms)]


def ack(node, jobs):
    node.rows("BEGIN IMMEDIATE")
    node.rows("INSERT INTO log VALUES ('ack')")
    done = node.one("SELECT msg_ack(?)", json.dumps(jobs))
    node.rows("COMMIT")
    return done


@support.fresh_database
class MixedVersions(support.Case):
    release = "0.1.0"

    def released(self, node):
        return released_worker(self, node, release=self.release)

    def test_the_released_node_creates_the_queue(self):
        self.check_all(self.released("a"), lambda: self.worker("b"))

    def test_the_new_node_creates_the_queue(self):
        self.check_all(self.worker("a"), lambda: self.released("b"))

    def test_a_released_node_respects_the_lease_of_a_process_that_has_exited(self):
        new, old = self.worker("a"), self.released("b")
        new.rows("SELECT msg_enqueue('t', 1)")
        jobs = claim(new, "t")
        new.close()
        self.assertEqual(claim(old, "t", wait_ms=0), [])
        self.assertEqual(old.one("SELECT msg_ack(?)", json.dumps(jobs)), 1)

    def check_all(self, a, start_b):
        a.rows("PRAGMA journal_mode = wal")
        a.rows("CREATE TABLE log(topic)")
        enqueue(a, "first", [1])
        b = start_b()
        self.assertEqual(ack(b, claim(b, "first")), 1)
        for check in (
            self.values,
            self.keys_and_groups,
            self.batch_leases,
            self.dead_letters,
            self.broadcasts_and_requests,
            self.competition,
        ):
            with self.subTest(check.__name__):
                check(a, b)
        return b

    def values(self, a, b):
        options = json.dumps({"map": {"a": [1, None]}, "additional": [2.5], "delay_ms": 1})
        for value in ("NULL", "9223372036854775807", "0.1 + 0.2", "'ü'", "x'00ff'", "json('[1]')"):
            a.rows(f"SELECT msg_enqueue('values', {value}, ?)", options)
            sql = f"SELECT value IS {value}, map, additional FROM msg_claim('values', 1, 600000, ?)"
            self.assertEqual(b.rows(sql, WAIT_MS), [[1, '{"a":[1,null]}', "[2.5]"]], value)

    def keys_and_groups(self, a, b):
        [first] = enqueue(a, "fifo", [0], key="k", group="g")
        self.assertEqual(b.one("""SELECT msg_enqueue('fifo', 9, '{"key":"k"}')"""), first)
        enqueue(b, "fifo", [1], group="g")
        enqueue(a, "fifo", [2], group="g")
        for value, (node, other) in enumerate(((b, a), (a, b), (b, a))):
            jobs = claim(node, "fifo", 10)
            self.assertEqual([job["value"] for job in jobs], [value])
            self.assertEqual(claim(other, "fifo", wait_ms=0), [])
            self.assertEqual(ack(node, jobs), 1)

    def batch_leases(self, a, b):
        enqueue(a, "batch", range(80))
        self.assertEqual(ack(a, claim(a, "batch", 40)), 40)
        jobs = claim(a, "batch", 40)
        self.assertEqual(b.one("SELECT count(*) FROM msg_locks WHERE topic = 'batch'"), 40)
        self.assertEqual(ack(b, jobs[:10]), 10)
        self.assertEqual(b.one("SELECT msg_extend(?, 1)", json.dumps(jobs[10:11])), 1)
        again = claim(b, "batch", 80)
        self.assertEqual([(job["value"], job["attempts"]) for job in again], [(50, 2)])
        self.assertEqual(ack(a, jobs), 29)
        self.assertEqual(ack(b, again), 1)

    def dead_letters(self, a, b):
        [job] = enqueue(a, "poison", [1])
        for attempts, node in enumerate([a, b] * 10, 1):
            self.assertEqual(claim(node, "poison")[0]["attempts"], attempts)
            token = node.one("SELECT token FROM msg_messages WHERE id = ?", job)
            self.assertEqual((b if node is a else a).one("SELECT msg_release(?, ?)", job, token), 1)
        self.assertEqual(claim(a, "poison", wait_ms=0), [])
        self.assertEqual(b.one("SELECT reason FROM msg_messages WHERE id = ?", job), "max_attempts")
        self.assertEqual(b.one("SELECT msg_redrive('poison')"), 1)
        self.assertEqual(claim(a, "poison")[0]["attempts"], 1)

    def broadcasts_and_requests(self, a, b):
        b.rows("SELECT msg_listen('ask')")
        for number, options in enumerate(("{}", '{"recipient":"b"}')):
            a.start("SELECT msg_request('ask', ?, ?, ?)", number, WAIT_MS, options)
            b.rows("SELECT msg_reply(id, value + 10) FROM msg_await('ask', ?, 1)", WAIT_MS)
            self.assertEqual(a.result(), [[number + 10]])
        self.assertEqual(b.rows("SELECT id FROM msg_await('ask', 0)"), [])

    def competition(self, a, b):
        sent = enqueue(a, "race", range(100)) + enqueue(b, "race", range(100))
        done = []

        def claim_at_once():
            for node in (a, b):
                node.start("SELECT id, msg_ack(id, token) FROM msg_claim('race', 7)")
            done.extend(a.result() + b.result())
            return len(done) >= len(sent)

        support.until(claim_at_once, 120)
        self.assertCountEqual(done, [[job, 1] for job in sent])


class MixedVersionsWithRecords(MixedVersions):
    """This release also has policies, schedules and named locks."""

    release = "e213b4c"

    def check_all(self, a, start_b):
        a.rows("PRAGMA journal_mode = wal")
        a.rows("INSERT INTO msg_policies(topic, high_water) VALUES ('bounded', 1)")
        a.rows("SELECT msg_enqueue('bounded', 1)")
        a.rows("INSERT INTO msg_schedules(name, schedule, topic, value) VALUES ('s', '@every 1h', 'tick', 7)")
        b = super().check_all(a, start_b)

        self.assertFails("FULL", b.rows, "SELECT msg_enqueue('bounded', 2)")

        a.rows("UPDATE msg_schedules SET next_at = datetime('now')")
        self.assertEqual([job["value"] for job in claim(b, "tick", 10)], [7])
        self.assertEqual(claim(a, "tick", wait_ms=0), [])
        self.assertEqual([node.one("SELECT schedule FROM msg_schedules") for node in (a, b)], ["@every 1h"] * 2)

        lock = "SELECT msg_lock('import', '1h')"
        self.assertEqual([a.one(lock), b.one(lock)], [1, None])
        self.assertEqual(a.one("SELECT msg_unlock('import')"), 1)
        self.assertEqual([b.one(lock), a.one(lock)], [2, None])
        return b


class MixedVersionsWithWorkflows(MixedVersionsWithRecords):
    """This release also has history, sets, kept keys and time zones."""

    release = "e7dbedf"

    def check_all(self, a, start_b):
        a.rows("PRAGMA journal_mode = wal")
        a.rows("INSERT INTO msg_policies(topic, keep_ms, backoff_ms) VALUES ('kept', '1d', 0)")
        b = super().check_all(a, start_b)
        for check in (self.history, self.sets, self.kept_keys, self.zones):
            with self.subTest(check.__name__):
                check(a, b)
        return b

    def history(self, a, b):
        [job] = enqueue(a, "kept", [1])
        claim(a, "kept")
        a.rows("SELECT msg_retry(?, 'timeout', NULL, 'Traceback')", job)
        claim(b, "kept")
        b.rows("INSERT INTO msg_acks(id, result) VALUES (?, json('[42]'))", job)
        for node in (a, b):
            status = json.loads(node.one("SELECT msg_status(?, ?)", job, WAIT_MS))
            self.assertEqual((status["state"], status["result"]), ("done", [42]))
            self.assertEqual(
                node.rows("SELECT attempt, node, outcome, result, error, detail FROM msg_runs WHERE id = ?", job),
                [[1, "a", "failed", None, "timeout", "Traceback"], [2, "b", "done", "[42]", None, None]],
            )

    def sets(self, a, b):
        enqueue(a, "steps", ["first", "second"], part_of="s")
        [fails] = enqueue(b, "steps", ["fails"], wait_for="s")
        enqueue(a, "steps", ["runs"], wait_for="s", on_failure="run")
        first, second = claim(b, "steps", 10)
        self.assertEqual(b.one("SELECT msg_reject(?, 'no stock')", first["id"]), 1)
        self.assertEqual(a.one("SELECT msg_status(?, ?) ->> 'state'", fails, WAIT_MS), "dead")
        for node in (a, b):
            self.assertEqual(node.rows("SELECT name, unfinished, dead, waiting FROM msg_sets"), [["s", 1, 1, 1]])
        self.assertEqual(ack(a, [second]), 1)
        self.assertEqual([job["value"] for job in claim(b, "steps", 10)], ["runs"])

    def kept_keys(self, a, b):
        keep = {"key": "k", "on_duplicate": "keep"}
        send = "SELECT msg_enqueue('steps', 'other', ?)"
        [first] = enqueue(a, "steps", ["unique"], **keep)
        self.assertEqual(b.one(send, json.dumps(keep)), first)
        self.assertEqual(ack(a, claim(a, "steps")), 1)
        second = b.one(send, json.dumps(keep))
        self.assertNotEqual(second, first)
        self.assertEqual(a.one(send, json.dumps(keep)), second)

    def zones(self, a, b):
        schedule = "CRON_TZ=Asia/Tokyo 0 0 L 2 ?"
        a.rows("INSERT INTO msg_schedules VALUES ('zoned', ?, 'tick', 8, NULL, '2020-01-01')", schedule)
        self.assertEqual([job["value"] for job in claim(b, "tick", 10)], [8])
        # The last day of February begins in Tokyo nine hours before it does in UTC.
        tick = "SELECT strftime('%m-%d %H', next_at / 1000, 'unixepoch', '+33 hours') FROM msg_schedules WHERE name = ?"
        self.assertEqual(a.one(tick, "zoned"), "03-01 00")


class MixedVersionsWithSteps(MixedVersionsWithWorkflows):
    """This release also has steps and progress, and shows what a worker serves."""

    release = "3d2d655"

    def check_all(self, a, start_b):
        b = super().check_all(a, start_b)
        for check in (self.steps, self.progress_and_serves):
            with self.subTest(check.__name__):
                check(a, b)
        return b

    def steps(self, a, b):
        insert = "INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, ?, {})"
        read = "SELECT name, quote(result), result_type, token, recorded_at FROM msg_steps WHERE id = ? ORDER BY name"
        [job] = enqueue(a, "stepped", [1])
        [first] = claim(a, "stepped")
        for name, (result, _) in STEPS.items():
            a.rows(insert.format(result), job, first["token"], name)
        recorded = a.rows(read, job)
        self.assertEqual([row[0] for row in recorded], sorted(STEPS))
        self.assertEqual(a.one("SELECT msg_reject(?, 'no stock')", job), 1)

        self.assertEqual(b.one("SELECT msg_redrive('stepped')"), 1)
        [second] = claim(b, "stepped")
        self.assertEqual(b.rows(read, job), recorded)
        self.assertFails("EXISTS", b.rows, insert.format(1), job, second["token"], "null")
        self.assertFails("LOCKED", a.rows, insert.format(1), job, first["token"], "late")
        self.assertEqual(ack(b, [second]), 1)
        self.assertEqual(a.rows(read, job), [])

    def progress_and_serves(self, a, b):
        enqueue(a, "long", [1])
        renewed = "SELECT id, token FROM msg_claim('long', 1, 600000, ?) WHERE renew = 1"
        [[job, token]] = a.rows(renewed, WAIT_MS)
        self.assertEqual(a.one("SELECT msg_progress(?, ?, json('[3,10]'))", job, token), 1)
        self.assertEqual(support.until(lambda: b.one("SELECT msg_status(?) -> 'progress'", job)), "[3,10]")

        def serves():
            a.rows(renewed, 0)  # A claim that finds the file locked does not record its pattern.
            return b.one("SELECT serves FROM msg_participants WHERE node = 'a'")

        self.assertEqual(support.until(serves), '["long"]')
        self.assertEqual(b.one("SELECT msg_cancel(?)", job), 1)
        support.until(lambda: a.one("SELECT msg_claim_state(?, ?)", job, token) == "cancelled")


class MixedVersionsWithSignals(MixedVersionsWithSteps):
    """This release also has signals, fair groups and msg_pause_topic."""

    release = "79beee4"

    def check_all(self, a, start_b):
        a.rows("PRAGMA journal_mode = wal")
        a.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('tenants*', 1)")
        a.rows("SELECT msg_pause_topic('tenants')")
        b = super().check_all(a, start_b)
        for check in (self.signals, self.pause_and_fair_groups):
            with self.subTest(check.__name__):
                check(a, b)
        return b

    def signals(self, a, b):
        wait = "SELECT msg_snooze(?, '1h', NULL, NULL, ?, ?)"
        read = "SELECT name, quote(value), value_type, sent_at FROM msg_signals WHERE id = ? ORDER BY name"
        [job] = enqueue(a, "stepped", [1])
        claim(a, "stepped")
        self.assertEqual(a.one(wait, job, "go", None), 1)
        for name, (value, _) in SIGNALS.items():
            self.assertEqual(b.one(f"SELECT msg_signal(?, ?, {value})", job, name), 1)
        sent = b.rows(read, job)
        self.assertEqual([row[0] for row in sent], sorted(SIGNALS))
        self.assertEqual(a.rows(read, job), sent)
        self.assertEqual(b.one("SELECT msg_status(?) ->> '$.wait.signal'", job), "go")

        self.assertEqual(b.one("SELECT msg_signal(?, 'go')", job), 1)
        self.assertEqual([each["attempts"] for each in claim(a, "stepped")], [1])
        self.assertEqual(a.one(wait, job, "text/ü", None), 1)  # This signal has come before its wait.
        self.assertEqual([each["attempts"] for each in claim(a, "stepped")], [1])

        self.assertEqual(a.one(wait, job, None, "nap"), 1)
        self.assertEqual(b.one("SELECT msg_signal(?, 'nap')", job), 1)
        self.assertEqual(b.one("SELECT msg_status(?) ->> '$.wait.sleep'", job), "nap")
        self.assertEqual(a.one("SELECT msg_cancel(?)", job), 1)
        self.assertEqual(b.rows(read, job), [])

    def pause_and_fair_groups(self, a, b):
        enqueue(a, "tenants", ["x1", "x2"], group="x")
        enqueue(a, "tenants", ["y1"], group="y")
        self.assertEqual(claim(b, "tenants", wait_ms=100), [])  # The wait also makes the next turn later than 'y1'.
        self.assertEqual(b.one("SELECT msg_resume_topic('tenants')"), '["tenants"]')
        self.assertEqual(a.rows("SELECT topic FROM msg_policies WHERE topic GLOB 'tenants*'"), [["tenants*"]])
        for node, value in ((b, "x1"), (a, "y1"), (a, "x2")):
            jobs = claim(node, "tenants")
            self.assertEqual([job["value"] for job in jobs], [value])
            self.assertEqual(ack(node, jobs), 1)


class MixedVersionsWithSubscriptions(MixedVersionsWithSignals):
    """This release also has durable subscriptions and calls, and its paused patterns extend to new policies."""

    release = "ac92d9b"

    def check_all(self, a, start_b):
        a.rows("PRAGMA journal_mode = wal")
        a.rows("INSERT INTO msg_subscriptions(name, topic, ttl_ms) VALUES ('billing', 'order.*', '1h')")
        a.rows("SELECT msg_pause_topic('sms.*')")
        b = super().check_all(a, start_b)
        for check in (self.subscriptions, self.calls, self.paused_pattern):
            with self.subTest(check.__name__):
                check(a, b)
        return b

    def subscriptions(self, a, b):
        read = "SELECT name, topic, ttl_ms FROM msg_subscriptions"
        self.assertEqual(b.rows(read), [["billing", "order.*", support.HOUR_MS]])
        event = b.one("SELECT msg_send('order.placed', 'tea')")
        self.assertEqual(a.rows("SELECT ttl_ms FROM msg_jobs WHERE topic = 'billing'"), [[support.HOUR_MS]])
        # On MongoDB, this change makes the next claim look for events without jobs. It must not copy this one again.
        a.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('billing', 'refund')")
        take = "SELECT event_id, event_topic, value, {}(id, token) FROM msg_claim('billing', 10, 600000, ?)"
        for node, settle in ((a, "msg_release"), (b, "msg_ack")):
            jobs = node.rows(take.format(settle), WAIT_MS)
            self.assertEqual(jobs, [[event, "order.placed", "tea", 1]])
        b.rows("DELETE FROM msg_subscriptions WHERE topic = 'order.*'")
        self.assertEqual(a.rows(read), [["billing", "refund", None]])

    def calls(self, a, b):
        call, serve = "SELECT msg_call('ask', 21, ?)", """SELECT msg_serve('ask', ?, '{"max": 1}')"""
        a.start(call, WAIT_MS)
        self.assertEqual(b.one(serve, "SELECT 2 * :value"), 1)
        self.assertEqual(a.result(), [[42]])

        a.start(call, WAIT_MS)
        self.assertEqual(b.one(serve, "SELECT msg_reject(:id, 'sold out')"), 0)
        self.assertIn("sold out", self.assertFails("REMOTE", a.result))
        self.assertEqual(a.rows("SELECT state FROM msg_jobs WHERE topic = 'ask'"), [])

    def paused_pattern(self, a, b):
        b.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('sms.eu', 1)")
        enqueue(b, "sms.eu", [1, 2])
        self.assertEqual([claim(node, "sms.eu", wait_ms=0) for node in (a, b)], [[], []])
        self.assertCountEqual(json.loads(b.one("SELECT msg_resume_topic('sms.*')")), ["sms.*", "sms.eu"])
        self.assertEqual(a.rows("SELECT topic, paused FROM msg_policies WHERE topic GLOB 'sms*'"), [["sms.eu", 0]])
        self.assertEqual([job["value"] for job in claim(a, "sms.eu", 10)], [1])


class MixedVersionsWithGroupedEvents(MixedVersionsWithSubscriptions):
    """This release also keeps the events of a group in order."""

    release = "211da1d"

    def check_all(self, a, start_b):
        b = super().check_all(a, start_b)
        a.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('status', 'ticket.*')")
        for value, node in enumerate((a, b, a)):
            node.rows("SELECT msg_send('ticket.changed', ?, json_object('group', 'g'))", value)
        for value, node in enumerate((b, a, b)):
            jobs = claim(node, "status", 10)
            self.assertEqual([job["value"] for job in jobs], [value])
            self.assertEqual(ack(node, jobs), 1)
        return b


@support.fresh_database
class NewerFeatures(support.Case):
    """A released node leaves alone what it does not know."""

    def test_a_released_node_counts_and_samples_after_idle_topics_were_folded(self) -> None:
        if support.LAYOUT == "multi":
            self.skipTest("a thousand collections take too long")
        new, old = self.db("new"), released_worker(self, "old", release="ac92d9b")
        new.one("SELECT msg_sample()")
        new.rows("INSERT INTO msg_jobs(topic) SELECT 'room.' || value FROM json_each(?)", json.dumps([*range(1000)]))
        new.one("SELECT msg_purge('room.*')")
        for _ in range(62):
            new.one("SELECT msg_sample()")
        for topic in "room.17", "orders":
            old.one("SELECT msg_enqueue(?, 1)", topic)
        for node in old, new:
            node.one("SELECT msg_sample()")
            sent = [line.split("topic=")[1] for line in node.one("SELECT msg_metrics()").splitlines()
                    if line.startswith("msg_sent_total")]
            self.assertEqual(sent, ['"*"} 1000', '"orders"} 1', '"room.17"} 1'])
            self.assertEqual(node.one("SELECT sum(sent) FROM msg_history"), 1002)

    def test_a_released_node_answers_a_call(self):
        new = self.db("new")
        for release in "0.1.0", "79beee4":
            old = released_worker(self, "old", release=release)
            calling = support.Background(new.one, "SELECT msg_call('double', 21, '1h')")
            [call] = claim(old, "double")
            old.rows("SELECT msg_reply(?, ?)", call["id"], 2 * call["value"])
            self.assertEqual((old.one("SELECT msg_ack(?)", call["id"]), calling.result()), (1, 42))
            old.close()
        support.until(lambda: not new.rows("SELECT id FROM msg_messages"))

    def test_a_released_node_does_not_claim_a_waiting_job(self):
        new, old = self.worker("a"), released_worker(self, "b", release="e213b4c")
        new.rows("CREATE TABLE log(topic)")
        enqueue(new, "member", [0], part_of="s")
        enqueue(new, "t", ["head"], group="g")
        enqueue(new, "t", [1], wait_for="s", group="g")
        enqueue(new, "t", [2], wait_for="s")
        enqueue(new, "t", [3], wait_for="s", delay_ms=1)
        head = claim(old, "t", 10)
        self.assertEqual([job["value"] for job in head], ["head"])
        self.assertEqual(ack(old, head), 1)
        self.assertEqual(claim(old, "t", 10, wait_ms=200), [])

        self.assertEqual(ack(old, claim(old, "member")), 1)
        values = []
        while len(values) < 3 and (jobs := claim(new, "t", 10)):
            values += [job["value"] for job in jobs]
        self.assertCountEqual(values, [1, 2, 3])

    def test_version_0_4_0_sees_no_signal_and_its_backoff_is_no_wait(self):
        new, old = self.worker("a"), released_worker(self, "b", release="3d2d655")
        new.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('t', 1)")
        job = new.one("SELECT msg_enqueue('t', 1, json_object('group', 'g'))")
        claim(new, "t")
        new.rows("SELECT msg_snooze(?1, '1h', NULL, NULL, 'go'), msg_signal(?1, 'other')", job)
        old.rows("UPDATE msg_jobs SET state = 'ready'")
        claim(old, "t")
        self.assertEqual(old.rows("SELECT * FROM msg_steps"), [])
        self.assertEqual(old.one("SELECT msg_release(?, NULL, '2h')", job), 1)
        self.assertEqual(new.one("SELECT msg_signal(?, 'go')", job), 1)
        self.assertEqual(new.one("SELECT msg_status(?) ->> 'state'", job), "delayed")

    def test_a_released_node_leaves_a_schedule_with_newer_syntax_to_the_others(self):
        new, old = self.worker("a"), released_worker(self, "b", release="e213b4c")
        schedules = ["@yearly", "CRON_TZ=Europe/Berlin @yearly", "0 0 L 1 ?", "0 0 * 1 mon#2"]
        for i, schedule in enumerate(schedules):
            new.rows("INSERT INTO msg_schedules VALUES (?1, ?1, 't', ?2, NULL, '2020-01-01')", schedule, i)
        self.assertEqual([job["value"] for job in claim(old, "t", 10)], [0])
        self.assertEqual(old.rows("SELECT count(*), count(schedule) FROM msg_schedules"), [[4, 1]])
        values = []
        while len(values) < 3 and (jobs := claim(new, "t", 10)):
            values += [job["value"] for job in jobs]
        self.assertCountEqual(values, [1, 2, 3])


if __name__ == "__main__":
    support.main()
