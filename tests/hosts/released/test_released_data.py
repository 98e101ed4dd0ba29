"""Data that the released versions wrote (record_released.py) opens whole and can be worked off."""

import json
import os
from contextlib import closing
from datetime import datetime, timezone
from unittest import mock
from zoneinfo import ZoneInfo

import support
from record_released import BATCH, DECADES_MS, FAR_EXPIRY_MS, SUBCLASS, TABLES
from released import dump, package_worker

TYPED = [None, 2**63 - 1, 19.99, "Grüße", b"\x00\xff", "[1,{}]"]
BEFORE_0_9_0 = ("0.1.0", "e213b4c", "e7dbedf", "3d2d655", "79beee4", "ac92d9b", "211da1d", "68be3cf0")


def epoch_ms(*fields, zone):
    return int(datetime(*fields, tzinfo=ZoneInfo(zone)).timestamp()) * 1000


def policy_as_read_today(recorded: dict[str, str]) -> dict[str, str]:
    """An unset limit is 'none', unless the row only keeps history or holds the copies that a pause has made."""
    row = {name: value for name, value in recorded.items() if name not in ("for_pause", "pauses_new")}
    defaults = {"on_full": "'reject'", "fair": "0", "paused": "0", "fair_groups": "0"}
    given = {name for name, value in row.items() if value != defaults.get(name, "NULL")} - {"topic"}
    inherits = given == {"keep_ms"} or recorded.get("for_pause") == "1"
    for name in row.keys() - {"topic", "paused", "keep_ms"}:
        if inherits or (name not in given and name in ("low_water", "on_full", "wait_ms", "fair")):
            row[name] = "NULL"
        elif row[name] == "NULL":
            row[name] = "'none'"
    return row


@support.stores_differ
@support.fresh_database
class ReleasedData(support.Case):
    def work_off(self, db, topic, awaited=0):
        """Claims and acknowledges everything that is or becomes ready. Returns the values.

        It waits for `awaited` jobs, because on MongoDB the sweep of another node may be the one to release them.
        """
        values = []
        while jobs := db.claims(topic, wait_ms=support.PATIENCE_S * 1000 if len(values) < awaited else 0):
            db.rows("BEGIN")
            db.rows("INSERT INTO log VALUES (?)", topic)
            ids = json.dumps([job["id"] for job in jobs])
            self.assertEqual(db.one("SELECT msg_ack(?)", ids), len(jobs))
            db.rows("COMMIT")
            values += [job["value"] for job in jobs]
        return values

    def claim_all(self, db, topic, awaited):
        """Claims what is ready, and waits for `awaited` jobs in all, because another node's sweep may be under way."""
        claimed = []
        while jobs := db.claims(topic, wait_ms=support.PATIENCE_S * 1000 if len(claimed) < awaited else 0):
            claimed += jobs
        return claimed

    def open_release(self, release):
        """Restores the data, checks that every message reads as it did, and returns the two nodes."""
        self.release = release
        recorded = dump.read_lines(release, dump.ROWS)
        # The brief periods of the data must be over, even if this machine's clock is behind that of the recording.
        recorded_at = min(int(row["timestamp"]) for row in recorded)
        support.clock.advance(max(0, recorded_at + support.HOUR_MS - support.clock.now_ms()))
        dump.restore(self, release)
        worker, shop = self.db("worker"), self.db("shop")
        worker.rows("CREATE TABLE log(topic)")
        self.assertEqual(dump.messages(shop, list(recorded[0])), recorded)
        return worker, shop

    def test_0_1_0(self):
        self.check_messages(*self.open_release("0.1.0"))

    def test_e213b4c(self):
        self.check_release("e213b4c", self.checks_since_0_2_0())

    def test_e7dbedf(self):
        self.check_release("e7dbedf", [*self.checks_since_0_3_0(), self.check_expiry_of_runs])

    def test_3d2d655(self):
        self.check_release("3d2d655", [*self.checks_since_0_4_0(), self.check_expiry_of_runs, self.check_sleep_ends])

    def test_79beee4(self):
        self.check_release("79beee4", [*self.checks_since_0_5_0(), *self.checks_after_decades()])

    def test_ac92d9b(self):
        self.check_release("ac92d9b", [*self.checks_since_0_6_0(), *self.checks_after_decades()])

    def test_211da1d(self):
        self.check_release("211da1d", [*self.checks_since_0_7_0(), *self.checks_after_decades()])

    def test_68be3cf0(self):
        checks = [self.check_export, self.check_former_limits, *self.checks_since_0_7_0(), self.check_mended_jobs]
        self.check_release("68be3cf0", [*checks, *self.checks_after_decades()])

    def test_06132a2e(self) -> None:
        checks = [self.check_export_with_steps, self.check_paused_schedules]
        checks += [self.check_java_jobs, self.check_next_layout] if support.MONGODB else []
        checks += [*self.checks_since_0_7_0(), self.check_mended_jobs, self.check_inheriting_policies]
        checks += [self.check_step_failure, self.check_corrected_signal, self.check_lifetimes]
        checks += [self.check_edit_outbox] if support.MONGODB else []
        checks.insert(checks.index(self.check_statuses) + 1, self.check_lost_result)
        self.check_release("06132a2e", [*checks, *self.checks_after_decades(), self.check_wait_outlasts_lifetime])

    def checks_after_decades(self):
        """These checks come last, because they move the clock past every recorded lifetime."""
        return [self.check_expiry_of_runs, self.check_sleep_ends, self.check_wait_ends]

    def checks_since_0_7_0(self):
        checks = [*self.checks_since_0_6_0(), self.check_grouped_events]
        return [*checks, self.check_grouped_event_outbox] if support.MONGODB else checks

    def checks_since_0_6_0(self):
        checks = [*self.checks_since_0_5_0(), self.check_paused_pattern, self.check_event_marks]
        checks += [self.check_subscription_jobs, self.check_subscriptions, self.check_calls]
        return [*checks, self.check_messaging_outbox] if support.MONGODB else checks

    def checks_since_0_5_0(self):
        checks = [self.check_name_of_sleep, *self.checks_since_0_4_0(), self.check_pause, self.check_fair_groups]
        checks += [self.check_signals, self.check_waits]
        return [*checks, self.check_signal_outbox] if support.MONGODB else checks

    def checks_since_0_4_0(self):
        checks = [*self.checks_since_0_3_0(), self.check_progress, self.check_lost_attempts, self.check_intake]
        checks += [self.check_steps, self.check_sleep_lasts]
        return [*checks, self.check_step_outbox] if support.MONGODB else checks

    def checks_since_0_3_0(self):
        checks = [self.check_statuses, self.check_zones, *self.checks_since_0_2_0()]
        checks += [self.check_runs, self.check_sets, self.check_kept_keys]
        return [*checks, self.check_workflow_outbox, self.check_hold] if support.MONGODB else checks

    def checks_since_0_2_0(self):
        checks = [self.check_schedules, self.check_locks, self.check_policies, self.check_samples]
        checks += [self.check_matches, self.check_messages]
        return [*checks, self.check_outboxes] if support.MONGODB else checks

    def check_release(self, release, checks):
        worker, shop = self.open_release(release)
        recorded = dump.read_lines(release, dump.TABLES)
        for name in TABLES[release]:
            with self.subTest(f"{name} reads as it did in the release"):
                rows = [row for table, row in recorded if table == name]
                if name == "msg_policies" and release in BEFORE_0_9_0:
                    rows = [policy_as_read_today(row) for row in rows]
                self.assertEqual(dump.table(shop, name, list(rows[0])), rows)

        for check in checks:
            with self.subTest(check.__name__):
                check(worker, shop)

    def open_outbox(self, name, options=None):
        """Restores a host file, and returns a node on it."""
        path = f"{self.path}.{name}"
        dump.restore_outbox(self, path, dict(dump.read_lines(self.release, dump.OUTBOXES))[name])
        return self.db(options=options, path=path)

    def assert_states(self, db, topic, **expected):
        """Compares the values of a topic's jobs by state."""
        states = {}
        for state, value in db.rows("SELECT state, value FROM msg_jobs WHERE topic = ? ORDER BY value", topic):
            states.setdefault(state, []).append(value)
        self.assertEqual(states, expected)

    def check_schedules(self, worker, shop):
        """All ticks since the recording give one job, and the interval keeps its phase."""
        hourly, now = "SELECT next_at FROM msg_schedules WHERE name = 'hourly'", support.clock.now_ms()
        until_tick_ms = (shop.one(hourly) - now) % support.HOUR_MS
        support.clock.advance(until_tick_ms + 60_000)
        [job] = worker.claims("tick")
        self.assertEqual((job["value"], job["priority"]), (b"\x00\xff", 10))
        self.assertEqual(shop.claims("tick"), [])
        self.assertEqual(shop.one(hourly), now + until_tick_ms + support.HOUR_MS)

        postponed = "SELECT next_at FROM msg_schedules WHERE name = 'postponed'"
        next_at = shop.one(postponed)
        shop.rows(
            "INSERT OR REPLACE INTO msg_schedules(name, schedule, topic) VALUES ('postponed', ?, 'tick')",
            "30 6 * * mon-fri",
        )
        self.assertEqual(shop.one(postponed), next_at)
        self.assertGreater(next_at, DECADES_MS)
        shop.rows("DELETE FROM msg_schedules")
        self.assertEqual(worker.rows("SELECT name FROM msg_schedules"), [])

    def check_locks(self, worker, shop):
        lock = "SELECT msg_lock(?, '1h')"
        self.assertEqual(shop.one(lock, "freed"), 2)
        self.assertIsNone(worker.one(lock, "held"))  # The holder was another process.
        shop.rows("DELETE FROM msg_named_locks WHERE name = 'held'")
        self.assertEqual(worker.one(lock, "held"), 2)

    def check_policies(self, worker, shop):
        self.assertFails("FULL", shop.enqueue, "bounded", 4)  # It has not drained to low_water yet.

        shop.enqueue("sensor.a", 4)
        self.assertEqual(shop.one("SELECT dropped FROM msg_flow WHERE topic = 'sensor.a'"), 2)
        self.assertEqual(self.work_off(worker, "sensor.a"), [3, 4])

        self.assertEqual(worker.claims("paused.1"), [])
        shop.rows("UPDATE msg_policies SET paused = 0 WHERE topic GLOB '/*'")
        self.assertEqual(self.work_off(shop, "paused.1"), [1, 2, 3])

        self.assertEqual(worker.claims("limited"), [])
        self.assertEqual(shop.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'limited'"), 1)
        for topic in ("limited", "throttled"):
            self.assertEqual([job["value"] for job in worker.claims(topic)], [2], topic)
            self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = ?", topic), 1)

        for states in (["dead", "delayed"], ["dead", "dead"]):
            worker.rows("SELECT msg_retry(id, 'failed', token) FROM msg_claim('fragile', 2)")
            self.assertEqual(shop.column("SELECT state FROM msg_jobs WHERE topic = 'fragile' ORDER BY value"), states)
            support.clock.advance(60_000)

    def check_former_limits(self, _worker, shop):
        """Each topic has the limits and the pause of its recorded row, and a new wider row does not change them."""
        lines = dump.read_lines(self.release, dump.TABLES)
        recorded = {row["topic"]: row for table, row in lines if table == "msg_policies"}
        shop.rows("INSERT INTO msg_policies(topic, high_water, on_full, max_claimed) VALUES ('*', 9, 'drop_oldest', 9)")
        topics = {name: name for name in ("bounded", "fragile", "kept", "limited", "mail.eu", "sms.after", "throttled")}
        for topic, name in {**topics, "sensor.a": "sensor.*", "paused.1": "/^paused[.][[:digit:]]+$/"}.items():
            for column, value in recorded[f"'{name}'"].items():
                if column not in ("topic", "keep_ms", "for_pause", "pauses_new"):
                    self.assertEqual(shop.one(f"SELECT msg_policy(?, ?) IS {value}", topic, column), 1, (topic, column))

        findings = "SELECT value, advice FROM msg_doctor WHERE item = 'policy drops limits' AND value GLOB 'fragile*'"
        finding = "fragile: it overrides the policy '*', but does not set high_water, max_claimed"
        shop.con.executescript("SELECT msg_pause_topic('fragile'); SELECT msg_resume_topic('fragile')")
        self.assertEqual(shop.rows(findings), [(finding, None)])
        shop.rows("UPDATE msg_policies SET max_claimed = NULL WHERE topic = 'fragile'")
        self.assertEqual(shop.rows(findings), [])
        limits = "SELECT msg_policy('fragile', 'max_claimed'), msg_policy('fragile', 'high_water')"
        self.assertEqual(shop.rows(limits), [(9, None)])
        shop.rows("DELETE FROM msg_policies WHERE topic = '*'")

    def check_samples(self, _worker, shop):
        """Counting is still on, and new samples continue from the recorded totals."""
        newest = shop.one("SELECT max(time) FROM msg_history")
        shop.enqueue("counted", 4)
        since = "SELECT sum(sent), sum(acked) FROM msg_history WHERE topic = 'counted' AND time > ?"
        support.until(lambda: shop.one("SELECT msg_sample()") and shop.one(since, newest))
        self.assertEqual(shop.rows(since, newest), [(1, 0)])
        self.assertIn('msg_sent_total{queue="msg",topic="counted"} 4\n', shop.one("SELECT msg_metrics()"))

    def check_matches(self, worker, _shop):
        self.assertEqual(worker.values("log"), ["an ERROR here", "disk full"])

    def check_outboxes(self, worker, shop):
        for name in ("delivered", "waiting", "offline"):
            self.assertEqual(self.open_outbox(name).one("SELECT msg_flush(20000)"), 0, name)

        self.assertEqual(self.work_off(worker, "offline"), ["due"])

        urgent = "SELECT msg, map, additional, sender_host FROM msg_jobs WHERE sender = 'waiting' AND priority = 1"
        self.assertEqual(shop.rows(urgent), [("note", '{"a":[1]}', '[2.5,"b"]', "example")])
        expected = ["urgent", *TYPED, "replacement", "head", "addressed", "second"]
        self.assertEqual(self.work_off(worker, "relayed"), expected)
        self.assertEqual(shop.column("SELECT value FROM msg_jobs WHERE topic = 'relayed'"), ["delayed"])

        support.clock.advance(support.HOUR_MS)  # This ends the backoff of the retry.
        attempts = {job["value"]: job["attempts"] for job in self.claim_all(worker, "settled", 2)}
        self.assertEqual(attempts, {"retry": 2, "snooze": 1})
        self.assertEqual(
            shop.rows("SELECT value, state, reason FROM msg_jobs WHERE topic = 'settled' ORDER BY value"),
            [("reject", "dead", "no stock"), ("retry", "claimed", "no route"), ("snooze", "claimed", None)],
        )

    def check_statuses(self, _worker, shop):
        """A later version may add keys to a status."""
        recorded = dump.read_lines(self.release, dump.STATUSES)
        self.assertEqual([{key: status[key] for key in recorded[0]} for status in dump.statuses(shop)], recorded)

    def check_zones(self, _worker, shop):
        """The clock moves to noon on some days of next July, when every recorded tick is past and no other is near."""
        year = datetime.fromtimestamp(support.clock.now_ms() / 1000, timezone.utc).year + 1
        monthly = epoch_ms(year, 7, 31, 18, zone="America/New_York")
        for day in (1, 2):  # The daily tick of the second day adds no job, because that of the first is unfinished.
            node = self.run_ticks_at(epoch_ms(year, 7, day, 12, zone="UTC"))
            self.assertEqual(
                shop.column("SELECT next_at FROM msg_schedules WHERE topic = 'zoned' ORDER BY name"),
                [epoch_ms(year, 7, day + 1, 6, 30, zone="Europe/Berlin"), monthly],
            )
            self.assertEqual(
                shop.rows("SELECT value, key, part_of FROM msg_jobs WHERE topic = 'zoned' ORDER BY value"),
                [("daily", "daily", None), ("monthly", None, "closing")],
            )
        self.assertCountEqual(self.work_off(node, "zoned"), ["daily", "monthly"])
        self.assertEqual(self.work_off(self.run_ticks_at(epoch_ms(year, 7, 3, 12, zone="UTC")), "zoned"), ["daily"])

    def run_ticks_at(self, time_ms):
        """Returns the node that ran them. It is a new one, because an open node notices a step of the clock late."""
        support.clock.advance(time_ms - support.clock.now_ms())
        node = self.db(f"at_{time_ms}")

        def nothing_is_due():
            self.work_off(node, "tick")
            return node.one("SELECT min(next_at) FROM msg_schedules") > time_ms

        support.until(nothing_is_due)
        return node

    def check_runs(self, worker, shop):
        """History is still on, and new runs follow the recorded ones."""
        runs = "SELECT attempt, outcome, result, error FROM msg_runs WHERE id = ?"
        [flaky] = worker.claims("kept")
        worker.rows("INSERT INTO msg_acks(id, result) VALUES (?, 42)", flaky["id"])
        self.assertEqual(
            [run[:3] for run in shop.rows(runs, flaky["id"])],
            [(1, "dead", None), (1, "lost", None), (2, "lost", None), (3, "failed", None), (4, "done", 42)],
        )
        self.assertEqual(shop.one("SELECT msg_status(?) ->> 'result'", flaky["id"]), 42)

        doomed = shop.one("SELECT id FROM msg_jobs WHERE topic = 'kept'")
        shop.rows("DELETE FROM msg_jobs WHERE id = ?", doomed)
        self.assertEqual(shop.rows(runs, doomed), [(1, "dead", None, "no route"), (1, "cancelled", None, None)])

        shop.rows("DELETE FROM msg_runs WHERE outcome = 'cancelled'")
        outcomes = "SELECT outcome, count(*) FROM msg_runs GROUP BY outcome"
        self.assertEqual(dict(shop.rows(outcomes)), {"done": len(TYPED) + 1, "failed": 1, "lost": 2, "dead": 2})

    def check_sets(self, worker, shop):
        self.assertEqual(self.work_off(worker, "waiter"), ["released"])

        # A dead member does not hold back a job with on_failure 'run', and a delayed one keeps its set open.
        self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'member'"), 1)
        self.assertCountEqual(self.work_off(worker, "member", 4), ["behind its group", "ready", "waiting", "survivor"])
        self.assertEqual(self.work_off(worker, "waiter", 1), ["clean-up"])

        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic = 'member' AND state = 'delayed'")
        self.assertEqual(self.work_off(worker, "member", 1), ["delayed"])
        self.assertCountEqual(self.work_off(worker, "waiter", 3), ["head", "behind the head", "expiring"])
        self.assert_states(shop, "waiter", delayed=["delayed"], dead=["died", "died in turn"])

        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic IN ('member', 'waiter') AND state = 'dead'")
        self.assert_states(shop, "waiter", delayed=["delayed"], blocked=["died", "died in turn"])
        self.assertEqual(self.work_off(worker, "member"), ["dead"])
        self.assertEqual(self.work_off(worker, "waiter", 2), ["died", "died in turn"])

    def check_kept_keys(self, worker, shop):
        """Only an unfinished job keeps its key."""
        jobs = dict(shop.rows("SELECT key, id FROM msg_jobs WHERE topic = 'unique'"))
        for key in ("ready", "delayed", "claimed"):
            self.assertEqual(shop.enqueue("unique", "duplicate", key=key, on_duplicate="keep"), jobs[key])
        for key in ("done", "dead"):
            shop.enqueue("unique", f"after {key}", key=key, on_duplicate="keep")
        self.assertEqual(self.work_off(worker, "unique"), ["ready", "after done", "after dead"])
        shop.enqueue("unique", "after ready", key="ready", on_duplicate="keep")
        self.assertEqual(self.work_off(worker, "unique"), ["after ready"])

    def check_workflow_outbox(self, worker, shop):
        topic = "kept.relayed"
        claims = shop.rows("SELECT id, owner, since FROM msg_jobs WHERE topic = ? AND state = 'claimed'", topic)
        self.assertEqual(self.open_outbox("workflow").one("SELECT msg_flush(20000)"), 0)

        started = "SELECT id, node, started_at FROM msg_runs WHERE topic = ? AND attempt = 1"
        self.assertCountEqual(shop.rows(started, topic), claims)
        results = "SELECT result, msg_status(id) ->> 'result_type' FROM msg_runs WHERE topic = ? AND value = 'done'"
        types = ["null", "integer", "real", "text", "blob", "json"]
        self.assertCountEqual(shop.rows(results, topic), zip(TYPED, types, strict=True))
        support.until(lambda: shop.one("SELECT count(*) FROM msg_sets WHERE name = 'doomed' AND waiting = 0"))
        rejected = shop.one("SELECT id FROM msg_jobs WHERE part_of = 'doomed'")
        others = "SELECT value, outcome, error, detail FROM msg_runs WHERE topic = ? AND value <> 'done' ORDER BY value"
        self.assertEqual(
            shop.rows(others, topic),
            [
                ("dies", "dead", f"job {rejected} of the set 'doomed' is dead", None),
                ("parent", "done", None, None),
                ("predecessor", "done", None, None),
                ("reject", "dead", "no route", "Traceback"),
                ("replaced", "cancelled", "replaced", None),
                ("retry", "failed", "no route", "Traceback"),
            ],
        )

        support.clock.advance(support.HOUR_MS)  # This ends the backoff of the retry.
        ready = ["child", "clean-up", "original", "replacement", "retry", "successor"]
        self.assertEqual(sorted(job["value"] for job in self.claim_all(worker, topic, len(ready))), ready)
        waiting = ["after the child", "after the family"]
        self.assert_states(shop, topic, claimed=ready, blocked=waiting, dead=["dies", "reject"])
        self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_jobs WHERE part_of = 'family'"), 1)
        self.assertCountEqual(self.work_off(worker, topic, 2), waiting)

        self.assertEqual(shop.rows("SELECT name, schedule FROM msg_schedules"), [("relayed", "TZ=Asia/Tokyo @yearly")])
        self.assertEqual(shop.rows("SELECT topic FROM msg_policies WHERE topic = 'patient'"), [])

    def check_hold(self, worker, shop):
        """The set has no member on the server, and only the hold keeps it unfinished."""
        shop.enqueue("held", "new", wait_for="held")  # This makes the node decide about the set at once.
        self.assert_states(shop, "held", blocked=["after the hold", "new"])

        node = self.open_outbox("refused")
        support.until(lambda: node.rows("SELECT value, state FROM msg_pending") == [("late", "refused")])
        self.assertEqual(node.one("SELECT msg_flush(20000)"), 0)
        self.assertEqual(shop.rows("SELECT unfinished, waiting, holds FROM msg_sets WHERE name = 'held'"), [(1, 2, 0)])
        self.assertEqual(self.work_off(worker, "held", 3), ["late", "after the hold", "new"])

    def check_progress(self, _worker, shop):
        """Every job has reported progress, but only that of a current claim shows."""
        progress = "SELECT value, msg_status(id) -> 'progress' FROM msg_jobs WHERE topic = 'stepped'"
        self.assertEqual(dict(shop.rows(progress)), {"claimed": '{"Grüße":[3,0.5]}', "retried": None, "dead": None})

    def check_lost_attempts(self, worker, shop):
        self.assertEqual(worker.rows("SELECT value, attempts, was_lost FROM msg_claim('lost', 2)"), [("ready", 2, 1)])
        reason = "SELECT reason FROM msg_jobs WHERE topic = 'lost' AND state = 'dead'"
        self.assertEqual(shop.column(reason), ["max_attempts: the lease ended"])

    def check_intake(self, worker, _shop):
        """Each row becomes one job, and the refused one does so only when its error is cleared."""
        options = {"intake": "outgoing"}
        node = self.open_outbox("intake", options) if support.MONGODB else self.db(options=options)

        def move(left):
            support.until(lambda: not node.claims("intake.none") and node.column("SELECT value FROM outgoing") == left)
            self.assertEqual(node.one("SELECT msg_flush(20000)"), 0)
            return self.work_off(worker, "intake")

        node.rows("UPDATE outgoing SET options = NULL WHERE value = 'invalid'")
        self.assertEqual(move(left=["invalid"]), ["urgent", "moved", *TYPED])
        node.rows("UPDATE outgoing SET error = NULL")
        self.assertEqual(move(left=[]), ["invalid"])

    def assert_replayed(self, db, topic, **attempts):
        """Today's package finishes the jobs. It gets each recorded result, and calls only the step 'last'."""
        ids = db.column("SELECT id FROM msg_jobs WHERE topic = ?", topic)
        expected = [[value, attempt, ["last"]] for value, attempt in attempts.items()]
        self.assertCountEqual(package_worker.run(db.path, topic), expected)
        self.assert_states(db, topic)
        for job in ids:
            self.assertEqual(db.column("SELECT name FROM msg_steps WHERE id = ?", job), [])

    def check_steps(self, worker, shop):
        [claim] = shop.rows("SELECT id, token FROM msg_locks WHERE topic = 'stepped'")
        self.assertFails("EXISTS", worker.rows, "INSERT INTO msg_steps(id, token, name) VALUES (?, ?, 'null')", *claim)
        self.assertEqual(worker.one("SELECT msg_release(?, ?)", *claim), 1)
        self.assertEqual(shop.one("SELECT msg_redrive('stepped')"), 1)
        self.assert_replayed(shop, "stepped", claimed=2, retried=2, dead=1)

    def check_step_outbox(self, worker, shop):
        topic = "stepped.relayed"
        steps = "SELECT count(*) FROM msg_steps WHERE id IN (SELECT id FROM msg_jobs WHERE topic = ?)"
        self.assertEqual(shop.one(steps, topic), 0)
        node = self.open_outbox("steps")
        self.assertEqual(node.one("SELECT msg_flush(20000)"), 0)
        self.assertEqual(self.work_off(worker, "stepped.sent"), ["once"])

        support.clock.advance(24 * support.HOUR_MS)  # This would end a backoff, but the retry has its own delay.
        self.assert_states(shop, topic, claimed=["claimed"], delayed=["retried"])
        shop.rows("SELECT msg_release(id, token) FROM msg_locks WHERE topic = ?", topic)
        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic = ? AND state = 'delayed'", topic)
        self.assert_replayed(shop, topic, claimed=2, retried=2)

    def check_sleep_lasts(self, _worker, shop):
        """A job that is woken early calls no step, and goes back to sleep."""
        self.assert_states(shop, "asleep", delayed=["sleeper"])
        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic = 'asleep'")
        self.assertEqual(package_worker.run(self.path, "asleep"), [["sleeper", 1, []]])
        self.assert_states(shop, "asleep", delayed=["sleeper"])

    def check_sleep_ends(self, _worker, shop):
        """The recorded deadline counts, and the sleep has cost no attempt."""
        began = shop.one("SELECT recorded_at FROM msg_steps WHERE name = 'nap'")
        support.clock.advance(began + package_worker.SLEEP_MS + 2 * support.HOUR_MS - support.clock.now_ms())
        self.assert_replayed(shop, "asleep", sleeper=1)

    def check_pause(self, worker, shop):
        """Resuming removes the copied limits, and those of the pattern apply again."""
        self.assertEqual(worker.claims("mail.eu"), [])
        self.assertEqual(shop.one("SELECT msg_resume_topic('mail.eu')"), '["mail.eu"]')
        self.assertEqual(shop.column("SELECT topic FROM msg_policies WHERE topic GLOB 'mail*'"), ["mail.*"])
        self.assertEqual([job["value"] for job in shop.claims("mail.eu")], ["first"])

    def check_fair_groups(self, worker, _shop):
        """The job 'a2' keeps its recorded turn, and the groups go on taking turns."""
        served = []
        while job := worker.claim("tenants"):
            support.clock.advance(1000)  # Turns that begin at the same time have no order.
            self.assertEqual(worker.one("SELECT msg_ack(?)", job["id"]), 1)
            served.append(job["value"])
        self.assertEqual(served, ["b1", "c1", "a2", "b2", "a3"])

    def assert_waits(self, db, topic, **expected):
        """Compares what the jobs of a topic wait or sleep for, by their values."""
        waits = {}
        for value, until, status in db.rows(
            "SELECT value, deliver_at, msg_status(id) FROM msg_jobs WHERE topic = ?", topic
        ):
            if wait := json.loads(status).get("wait"):
                self.assertEqual(wait.pop("until"), until, value)
                waits[value] = wait
        self.assertEqual(waits, expected)

    def check_name_of_sleep(self, _worker, shop):
        self.assert_waits(shop, "asleep", sleeper={"sleep": "nap"})

    def assert_signal_wakes_only_the_waiting_job(self, worker, shop, topic):
        self.assert_waits(shop, topic, waiting={"signal": "text/ü"}, sleeping={"sleep": "text/ü"})
        for job in shop.column("SELECT id FROM msg_jobs WHERE topic = ?", topic):
            self.assertEqual(shop.one("SELECT msg_signal(?, 'text/ü', 'today')", job), 1)
        self.assertEqual(self.work_off(worker, topic), ["waiting"])

    def check_signals(self, worker, shop):
        topic = "signalled"
        jobs = dict(shop.rows("SELECT value, id FROM msg_jobs WHERE topic = ?", topic))
        self.assertCountEqual(self.work_off(worker, topic), ["signal first", "wait first"])

        # A recorded signal ends a new wait at once, and keeps its value when it is sent again.
        self.assertEqual(shop.one("SELECT msg_redrive(?)", topic), 1)
        self.assertEqual(worker.claim(topic)["value"], "dead")
        for value in ("claimed", "dead"):
            job = jobs[value]
            self.assertEqual(worker.one("SELECT msg_snooze(?, '1h', NULL, NULL, 'text/ü')", job), 1)
            self.assertEqual(shop.state(job), "ready")
            self.assertEqual(shop.one("SELECT msg_signal(?, 'text/ü', 'again')", job), 0)
            self.assertEqual(shop.one("SELECT msg_signal(?, 'text/ü', 'Grüße')", job), 1)
            self.assertEqual(shop.one("SELECT value FROM msg_signals WHERE id = ? AND name = 'text/ü'", job), "Grüße")
            self.assertEqual(self.work_off(worker, topic), [value])
            self.assertEqual(shop.rows("SELECT name FROM msg_signals WHERE id = ?", job), [])

        self.assert_signal_wakes_only_the_waiting_job(worker, shop, topic)
        self.assert_states(shop, topic, delayed=["retried", "sleeping"])

    def check_signal_outbox(self, worker, shop):
        """Another job takes the key of the recorded send first, and therefore gets its signal."""
        topic = "signalled.relayed"
        self.assert_states(shop, topic, claimed=["signal first", "sleeping", "waiting"], delayed=["wait first"])
        woken = shop.one("SELECT id FROM msg_jobs WHERE topic = ? AND state = 'delayed'", topic)
        winner = shop.enqueue(topic, "winner", key="k")
        self.assertEqual(self.open_outbox("signals").one("SELECT msg_flush(20000)"), 0)

        signals = "SELECT name, value, value_type FROM msg_signals WHERE id = ?"
        types = ["integer", "real", "text", "blob", "json", "json", "json"]
        sent = [shop.one(f"SELECT {value}") for value, _ in package_worker.SIGNALS.values()]
        self.assertCountEqual(shop.rows(signals, woken), zip(package_worker.SIGNALS, sent, types, strict=True))
        self.assertEqual(shop.rows(signals, winner), [("by key", 7, "integer")])
        self.assertCountEqual(self.work_off(worker, topic), ["signal first", "wait first", "winner"])
        self.assert_signal_wakes_only_the_waiting_job(worker, shop, topic)

        pause = "SELECT paused, max_claimed, msg_policy(topic, 'max_claimed') FROM msg_policies WHERE topic = 'mail.us'"
        self.assertEqual(shop.rows(pause), [(1, None, 1)])

    def check_waits(self, _worker, shop):
        """Today's package finishes the job that gets its signal. The other one is woken early, and waits again."""
        topic, approval = "awaiting", {"signal": "approval"}
        self.assert_waits(shop, topic, approved=approval, forgotten=approval)
        jobs = dict(shop.rows("SELECT value, id FROM msg_jobs WHERE topic = ?", topic))
        value = json.dumps(package_worker.WAITERS["approved"])
        self.assertEqual(shop.one("SELECT msg_signal(?, 'approval', json(?))", jobs["approved"], value), 1)
        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", jobs["forgotten"])
        self.assertCountEqual(package_worker.run(self.path, topic), [["approved", 1, ["last"]], ["forgotten", 1, []]])
        self.assert_states(shop, topic, delayed=["forgotten"])
        self.assert_waits(shop, topic, forgotten=approval)

    def check_wait_ends(self, _worker, shop):
        """The clock is past the recorded deadline, so the wait returns None. It has cost no attempt."""
        self.assert_replayed(shop, "awaiting", forgotten=1)

    def check_paused_pattern(self, worker, shop):
        """The pause extends to a new policy, and each row that a release before 0.9.0 has paused stays paused."""
        shop.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('sms.today', 1)")
        shop.enqueue("sms.today", "today")
        self.assertEqual(worker.claims("sms.*"), [])
        shop.rows("SELECT msg_resume_topic('sms.*')")
        paused = shop.column("SELECT topic FROM msg_topics WHERE topic GLOB 'sms*' AND paused")
        self.assertEqual(paused, ["sms.after", "sms.before"] if self.release in BEFORE_0_9_0 else [])
        shop.rows("SELECT msg_resume_topic('sms.after'), msg_resume_topic('sms.before')")
        self.assertEqual(
            shop.rows("SELECT topic, max_claimed FROM msg_policies WHERE topic GLOB 'sms*' ORDER BY topic"),
            [("sms.after", 1), ("sms.before", 1), ("sms.today", 1)],
        )
        self.assertCountEqual(self.work_off(worker, "sms.*", 4), ["before", "after", "plain", "today"])

    def check_event_marks(self, worker, shop):
        """A new subscription gets no event that already has jobs. On MongoDB, it gets the event without that mark."""
        shop.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('late', 'order.*'), ('late', 'stock.*')")
        expected = ["unmatched"] if support.MONGODB else []
        self.assertEqual(self.work_off(worker, "late", len(expected)), expected)
        shop.rows("DELETE FROM msg_subscriptions WHERE name = 'late'")

    def check_subscription_jobs(self, worker, shop):
        """Each job still names its event when it is claimed again, and the other subscription keeps its own jobs."""
        self.assert_states(shop, "billing", ready=["ready"], claimed=["claimed"], delayed=["retried"], dead=["dead"])
        events = dict(shop.rows("SELECT value, id FROM msg_messages WHERE topic GLOB 'order.*'"))
        self.assertEqual(worker.one("SELECT msg_release(id, token) FROM msg_locks WHERE topic = 'billing'"), 1)
        self.assertEqual(shop.one("SELECT msg_redrive('billing')"), 1)
        shop.rows("UPDATE msg_jobs SET state = 'ready' WHERE topic = 'billing' AND state = 'delayed'")
        self.assertCountEqual(
            worker.rows("SELECT event_id, event_topic, attempts, msg_ack(id, token) FROM msg_claim('billing', 10)"),
            [
                (events["ready"], "order.paid", 1, 1),
                (events["claimed"], "order.placed", 2, 1),
                (events["retried"], "order.placed", 2, 1),
                (events["dead"], "order.placed", 1, 1),
            ],
        )
        self.assertEqual(self.work_off(worker, "audit"), ["ready", "claimed", "retried", "dead", "done"])

    def check_subscriptions(self, _worker, shop):
        """A new event gives each name one job, which has the longest lifetime among the matching patterns."""
        placed, returned = shop.send("order.placed"), shop.send("rückgabe.neu")
        jobs = "SELECT topic, event_id, iif(timing_out, ttl_ms, NULL) FROM msg_jobs WHERE topic IN ('audit', 'billing')"
        self.assertCountEqual(
            shop.rows(jobs),
            [
                ("billing", placed, None),
                ("audit", placed, DECADES_MS),
                ("audit", returned, DECADES_MS - support.HOUR_MS),
            ],
        )

    def answers(self, db, topic, count):
        """Waits for `count` answers, and returns the call, the value and the error of each."""
        answers, sql = [], "SELECT in_answer_to, value, call_error FROM msg_await(?, ?, 100)"
        while len(answers) < count and (rows := db.rows(sql, topic, support.PATIENCE_S * 1000)):
            answers += rows
        return answers

    def check_calls(self, worker, shop):
        """The caller gets the recorded answers. A recorded call that fails is answered instead of being retried."""
        caller = self.db("caller")
        expected = [*((value, None) for value in TYPED), ("sold out", "sold out")]
        self.assertCountEqual([answer[1:] for answer in self.answers(caller, "price", len(expected))], expected)

        calls = dict(shop.rows("SELECT value, id FROM msg_jobs WHERE topic = 'price'"))
        self.assertEqual(worker.one("SELECT msg_retry(?, 'no route')", calls["claimed"]), 1)
        self.assertEqual(worker.one("""SELECT msg_serve('price', 'SELECT upper(:value)', '{"idle_ms": 0}')"""), 1)
        self.assertCountEqual(
            self.answers(caller, "price", 2),
            [(calls["claimed"], "no route", "no route"), (calls["open"], "OPEN", None)],
        )
        self.assert_states(shop, "price")
        caller.close()

    def check_messaging_outbox(self, worker, shop):
        """The event reaches a subscription on the server and one from its own transaction."""
        topic = "price.relayed"
        self.assert_states(shop, topic, claimed=["answered", "failed"])
        calls = dict(shop.rows("SELECT value, id FROM msg_jobs WHERE topic = ?", topic))
        node = self.open_outbox("messaging", {"sender_id": "messaging"})
        self.assertEqual(node.one("SELECT msg_flush(20000)"), 0)

        subscriptions = dict(shop.rows("SELECT name, ttl_ms FROM msg_subscriptions WHERE topic GLOB 'parcel.*'"))
        self.assertEqual(subscriptions, {"customs": DECADES_MS, "tracking": None})
        for name in subscriptions:
            self.assertEqual(self.work_off(worker, name), ["relayed"], name)

        self.assertCountEqual(
            self.answers(shop, topic, 2), [(calls["answered"], 42, None), (calls["failed"], "sold out", "sold out")]
        )
        [call] = worker.claims(topic)
        self.assertEqual(worker.one("SELECT msg_reject(?, 'closed')", call["id"]), 1)
        self.assertEqual(self.answers(node, topic, 1), [(call["id"], "closed", "closed")])
        self.assert_states(shop, topic)

        pause = "SELECT paused, max_claimed FROM msg_policies WHERE topic = 'push.*'"
        self.assertEqual(shop.rows(pause), [(1, None)])
        node.close()

    def check_grouped_events(self, worker, shop):
        """A new event goes behind the recorded ones of its group. A new subscription gets no copy without the group."""
        shop.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('status', 'memo.*')")
        shop.send("ticket.changed", "a3", group="a")
        self.assertEqual(self.work_off(worker, "status"), ["b1"])
        self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'status'"), 1)
        self.assertEqual(self.work_off(worker, "status", 2), ["a2", "a3"])
        self.assert_states(shop, "status")

    def check_grouped_event_outbox(self, worker, shop):
        self.assert_states(shop, "ledger")
        self.assertEqual(self.open_outbox("events").one("SELECT msg_flush(20000)"), 0)
        jobs = """SELECT value, "group", state FROM msg_jobs WHERE topic = 'ledger' ORDER BY value"""
        self.assertEqual(shop.rows(jobs), [("a1", "a", "ready"), ("a2", "a", "blocked"), ("b1", "b", "ready")])
        self.assertEqual(self.work_off(worker, "ledger", 3), ["a1", "b1", "a2"])

    def check_mended_jobs(self, worker, shop):
        self.assert_states(shop, "misrouted")
        self.assertEqual(shop.one("SELECT map FROM msg_jobs WHERE topic = 'mended' AND state = 'ready'"), '{"b":2}')
        self.assertEqual(shop.one("SELECT msg_redrive('mended')"), 1)
        self.assertCountEqual(self.work_off(worker, "mended"), ['{"n":2}', "moved"])

    def check_export(self, _worker, shop, *flags):
        """Today's package imports the recorded export into a new file, which then has the same jobs as the queue."""
        path, export = f"{self.path}.imported", dump.folder(self.release) / dump.EXPORT
        support.connect(path, load=False).close()
        package_worker.python(["-m", "sqlite_msg", "import", path, str(export), "--target", "local", *flags])
        jobs = """SELECT id, topic, value, msg, map, additional, sender, recipients, priority, key, "group", part_of,
            wait_for, max_attempts, state = 'dead' FROM msg_jobs WHERE topic <> 'swept' ORDER BY id"""
        with closing(support.connect(path)) as imported:
            imported.execute("SELECT msg_open('local')")
            self.assertEqual(imported.execute(jobs).fetchall(), shop.rows(jobs))

    def check_export_with_steps(self, worker: support.Db, shop: support.Db) -> None:
        """The export names every step and signal, which the import drops on request, and has the class of a job."""
        lines = dump.read_lines(self.release, dump.EXPORT)
        stored = "SELECT id, name FROM msg_steps UNION ALL SELECT id, name FROM msg_signals"
        exported = [(job["id"], step.get("name") or step["signal"]) for job in lines for step in job.get("steps", [])]
        self.assertCountEqual(exported, shop.rows(stored))
        classes = [json.loads(job["extra"]) for job in lines if job.get("extra")]
        self.assertEqual(classes, [json.loads(SUBCLASS)] if support.MONGODB else [])
        self.check_export(worker, shop, "--ignore", "steps", *(["--ignore", "extra"] if support.MONGODB else []))

    def check_paused_schedules(self, worker: support.Db, shop: support.Db) -> None:
        """Only the tick that the user has asked for is sent, and both schedules stay paused until they are resumed."""
        self.assertEqual(self.work_off(worker, "rested", 1), ["once"])
        schedules = "SELECT paused, next_at > ? FROM msg_schedules WHERE topic = 'rested'"
        support.until(lambda: shop.rows(schedules, 0) == [(1, None)] * 2)
        shop.rows("UPDATE msg_schedules SET paused = 0 WHERE topic = 'rested'")
        self.assertEqual(shop.rows(schedules, support.clock.now_ms()), [(0, 1)] * 2)
        shop.rows("DELETE FROM msg_schedules WHERE topic = 'rested'")

    def check_lost_result(self, _worker: support.Db, shop: support.Db) -> None:
        job = shop.one("SELECT id FROM msg_runs WHERE topic = 'kept.unstorable' AND outcome = 'done'")
        program = f"""
import sqlite3, sqlite_msg
db = sqlite3.connect({self.path!r})
sqlite_msg.load(db, {support.target_of(self.path)!r})
try:
    sqlite_msg.result(db, {job!r})
except sqlite_msg.ResultLost as error:
    print(error.reason)
db.close()
"""
        self.assertIn("set", package_worker.python(["-c", program]))
        shop.rows("DELETE FROM msg_runs WHERE id = ?", job)  # A later check counts all runs.

    def check_inheriting_policies(self, worker: support.Db, shop: support.Db) -> None:
        """The rows inherit from a recorded and from a new wider row, and a starting worker has nothing to change."""
        shop.rows("INSERT INTO msg_policies(topic, backoff_ms) VALUES ('rep*', 7)")
        limits = "SELECT msg_policy(?1, 'max_claimed'), msg_policy(?1, 'max_attempts'), msg_policy(?1, 'backoff_ms')"
        self.assertEqual(shop.rows(limits, "report.eu"), [(None, 3, 7)])
        self.assertEqual(shop.rows(limits, "report.task"), [(1, 1, 7)])
        self.assertEqual(shop.one("SELECT msg_policy('report.task', 'keep_ms')"), 7 * 24 * support.HOUR_MS)
        declare = "SELECT msg_task_retries(?), msg_task_history(json_array('report.task'))"
        self.assertEqual(shop.rows(declare, json.dumps({"report.task": {"max_attempts": 1}})), [(0, 0)])

        self.assertEqual(worker.one("SELECT sum(msg_ack(id, token)) FROM msg_claim('report.eu', 2)"), 2)
        [job] = worker.claims("report.task")
        worker.rows("SELECT msg_retry(?, 'failed')", job["id"])
        self.assert_states(shop, "report.task", dead=["1"], ready=["2"])

    def check_step_failure(self, _worker: support.Db, shop: support.Db) -> None:
        """The handler catches the recorded error by its class, and the step's function is not called again."""
        self.assertEqual(shop.one("SELECT msg_signal(id, 'resume') FROM msg_jobs WHERE topic = 'fallback'"), 1)
        self.assert_replayed(shop, "fallback", compensated=1)

    def check_corrected_signal(self, worker: support.Db, shop: support.Db) -> None:
        self.assertEqual(shop.one("SELECT msg_redrive('corrected')"), 1)
        job = worker.claim("corrected")["id"]
        self.assertEqual(shop.rows("SELECT name, value FROM msg_signals WHERE id = ?", job), [("approval", "right")])
        self.assertEqual(worker.one("SELECT msg_snooze(?, '1h', NULL, NULL, 'approval')", job), 1)
        self.assertEqual(self.work_off(worker, "corrected"), ["dead"])

    def check_lifetimes(self, worker: support.Db, shop: support.Db) -> None:
        """A released job gets its expiry back, and keeps its id and its lifetime as a dead letter."""
        lifetime = "SELECT id, ttl, delete_at - timestamp FROM msg_messages WHERE topic = 'mortal' AND value = ?"
        [(job, _, _)] = shop.rows(lifetime, "claimed")
        self.assertEqual(worker.one("SELECT msg_release(id, token) FROM msg_locks WHERE id = ?", job), 1)
        self.assertEqual(shop.rows(lifetime, "claimed"), [(job, DECADES_MS, DECADES_MS)])
        self.assertEqual(shop.rows(lifetime, "edited")[0][1], DECADES_MS)
        self.assertEqual([each["value"] for each in worker.claims("mortal")], ["edited", "claimed"])
        worker.rows("SELECT msg_reject(?, 'no stock')", job)
        self.assertEqual(shop.rows(lifetime, "claimed")[0][:2], (job, DECADES_MS))
        self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'mortal'"), 1)

    def check_wait_outlasts_lifetime(self, worker: support.Db, shop: support.Db) -> None:
        """The clock is past the expiry of the job that waits for a signal, so it becomes a dead letter."""
        reason = "SELECT reason FROM msg_jobs WHERE topic = 'mortal' AND value = 'waiting' AND state = 'dead'"
        [expired] = support.until(lambda: not worker.claims("mortal") and shop.column(reason))
        self.assertRegex(expired, "^expired")

    def check_java_jobs(self, worker: support.Db, shop: support.Db) -> None:
        """Both dead letters end up under a new id, by which and by whose first id they are found."""
        self.assertEqual(worker.rows("SELECT extra, msg_ack(id, token) FROM msg_claim('subclass')"), [(SUBCLASS, 1)])
        self.assertEqual(shop.one("SELECT msg_redrive('addressed')"), 1)
        self.assertEqual(self.work_off(worker, "addressed", 1), [None])

        documents = [line["documents"][0] for line in dump.read_lines(self.release, dump.DUMP) if "insert" in line]
        [moved] = [each["sq"]["origin"]["$oid"] for each in documents if "origin" in each.get("sq", {})]
        [moving] = [each["_id"]["$oid"] for each in documents if "moving" in each.get("sq", {})]
        sweep = "SELECT id FROM msg_claim('swept') WHERE value = 'neither'"
        support.until(lambda: not worker.rows(sweep) and not shop.state(moving))
        for first_id in (moved, moving):
            self.assertIsNone(shop.state(first_id))
            self.assertEqual(shop.one("SELECT msg_status(?) ->> 'state'", first_id), "dead")
        self.assertEqual(shop.column("SELECT value FROM msg_jobs WHERE topic = 'swept' AND state = 'dead'"), ["moving"])

        self.assert_states(shop, "java", dead=["moved"], claimed=["claimed"])
        self.assertEqual(worker.one("SELECT msg_ack(id, token) FROM msg_locks WHERE topic = 'java'"), 1)
        self.assertEqual(shop.one("SELECT msg_redrive('java')"), 1)
        self.assertEqual(self.work_off(worker, "java"), ["moved"])

    def check_next_layout(self, _worker: support.Db, _shop: support.Db) -> None:
        """The nodes of the former layout have gone, so a node that names none gets the one that was stored as next."""
        node = self.db(options={"queue": "relaid", "layout": "auto"}, path=f"{self.path}.relaid")
        self.assertEqual(node.one("SELECT msg_config('layout')"), dump.STORE)
        self.assertEqual(node.rows("SELECT value, msg_ack(id, token) FROM msg_claim('relaid')"), [("new", 1)])
        node.close()

    def check_edit_outbox(self, worker: support.Db, shop: support.Db) -> None:
        """The file knows its queue under another address. One job has changed since its edit, and one key is taken."""
        topic, path = "edited", f"{self.path}.edits"
        shop.rows("UPDATE msg_jobs SET value = 'changed' WHERE topic = ? AND value = 'contested'", topic)
        winner = shop.enqueue(topic, "winner", key="k")
        sql = dict(dump.read_lines(self.release, dump.OUTBOXES))["edits"]
        dump.restore_outbox(self, path, sql.replace(dump.PLACEHOLDER, f"former:1/{support.database_of(self.path)}"))
        with closing(support.connect(path)) as file, mock.patch.dict(os.environ):
            del os.environ["MSG_TARGET"]
            self.assertFails("MongoDB", file.execute, "SELECT msg_enqueue('lost', 1)")
        self.assertEqual(self.db(path=path).one("SELECT msg_flush(20000)"), 0)

        runs = "SELECT value, error FROM msg_runs WHERE topic = ? AND outcome = 'cancelled'"
        removed = dict.fromkeys(("deleted under its claim", "cancelled", "member", "withdrawn"))
        removed |= {"replaced": "replaced", "duplicate": f"duplicate of {winner}"}
        self.assertEqual(dict(shop.rows(runs, topic)), removed)
        for value, column, expected in (
            ("preferred", "ttl", DECADES_MS),
            ("postponed", "deliver_at", FAR_EXPIRY_MS),
            ("mended", "map", '{"b":2}'),
            ("subclass", "extra", SUBCLASS),
            ("subclass", "delete_at", FAR_EXPIRY_MS),
        ):
            stored = shop.one(f"SELECT {column} FROM msg_messages WHERE topic = ? AND value = ?", topic, value)
            self.assertEqual(stored, expected, (value, column))

        first = ["preferred", "moved"] if support.LAYOUT == "multi" else ["preferred"]
        done = self.work_off(worker, topic)
        self.assertEqual(done[: len(first)], first)
        self.assertCountEqual(done[len(first) :], ["revived", "mended", "changed", "winner", "subclass"])
        self.assertEqual(self.work_off(worker, "rerouted"), [] if "moved" in first else ["moved"])
        self.assert_states(shop, topic, delayed=["postponed"], dead=["waiter"])

    def check_expiry_of_runs(self, _worker, shop):
        """The recorded runs last for the keep_ms that applied when they ended."""
        recorded = "SELECT finished_at FROM msg_runs WHERE topic = 'kept' AND outcome = 'lost'"
        ends = shop.column(recorded)
        support.clock.advance(min(ends) + DECADES_MS - support.HOUR_MS - support.clock.now_ms())
        self.assertEqual(shop.column(recorded), ends)
        support.clock.advance(2 * support.HOUR_MS)
        self.assertEqual(shop.column(recorded), [])

    def check_messages(self, worker, shop):
        batch = BATCH[self.release]
        with self.subTest("a key still deduplicates"):
            first = shop.one("SELECT id FROM msg_messages WHERE value = 'urgent'")
            self.assertEqual(shop.enqueue("ready", "again", key="k"), first)

        with self.subTest("ready messages keep their order and their types"):
            expected = ["urgent", *TYPED, "expiring", "addressed"]
            self.assertEqual(self.work_off(worker, "ready"), expected)

        with self.subTest("ended leases and delays return, acked and expired messages do not"):
            self.assertEqual(self.work_off(worker, "swept"), ["lease ended"] * batch + ["due"])

        with self.subTest("claims hold until they are settled by token or by name"):
            self.assertEqual(shop.claims("jobs"), [])
            locks = shop.dicts("SELECT id, token FROM msg_locks WHERE topic = 'jobs' ORDER BY id")
            self.assertEqual(shop.one("SELECT msg_release(?)", json.dumps(locks[:1])), 1)
            ids = json.dumps([lock["id"] for lock in locks])
            self.assertEqual(worker.one("SELECT msg_ack(?)", ids), batch)
            self.assertEqual(self.work_off(worker, "jobs"), [0, "second", "third"])

        with self.subTest("dead and delayed messages can be brought back"):
            self.assertEqual(shop.one("SELECT msg_redrive('jobs')"), 1)
            shop.rows("UPDATE msg_messages SET deliver_at = timestamp WHERE topic = 'jobs' AND state = 'delayed'")
            self.assertCountEqual(self.work_off(worker, "jobs"), ["rejected", "retried", "delayed"])

        with self.subTest("listeners get what they have not seen"):
            self.assertCountEqual(worker.values("news"), ["unseen", "direct"])
            self.assertEqual(shop.values("news"), ["answer"])


if __name__ == "__main__":
    support.main()
