"""The layer that the commands and the dashboard share."""

import json
import os
import re
import shutil
import sqlite3
import time
import unittest
import uuid
from contextlib import closing
from unittest import mock
from urllib.parse import urlsplit

import sqlite_msg
from installed import MONGODB, Case, column, needs, until
from proxy import Proxy
from sqlite_msg import _admin as admin
from sqlite_msg._admin import AdminError, Filter, actions, filters, listings, scanning

# isort: split
import mongod  # The module `installed` puts its folder on the path.

POLICIES = "SELECT *, keep_ms, fair_groups FROM msg_policies ORDER BY topic"


class Queue(Case):
    def setUp(self):
        super().setUp()
        self.path = self.folder / "shop ?#%.db"
        self.settings = {"queue": f"q{uuid.uuid4().hex}", "write_timeout_ms": 60_000}
        self.app = self.enterContext(closing(sqlite3.connect(self.path, isolation_level=None)))
        self.app.executescript("PRAGMA journal_mode = wal; PRAGMA synchronous = off")
        sqlite_msg.load(self.app, self.target, **self.settings)

    def open(self, write=False):
        return self.enterContext(admin.Database(self.path, self.target, self.settings, write=write))

    def sql(self, sql, *parameters):
        return self.app.execute(sql, parameters).fetchall()

    def add(self, topic, n, **options):
        sql = "INSERT INTO msg_jobs(topic, value, options) SELECT ?, value, ? FROM json_each(?)"
        self.sql(sql, topic, json.dumps(options), json.dumps(list(range(n))))

    def settle(self, topic, n, reason=None):
        claims = json.dumps(column(self.app, "SELECT id FROM msg_claim(?, ?, '1h')", topic, n))
        if reason is None:
            self.sql("SELECT msg_ack(?)", claims)
        else:
            self.sql("SELECT msg_reject(?, ?, NULL, 'Traceback')", claims, reason)

    def keep_history(self):
        self.sql("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")


def pages(listing, db, *which, limit=7):
    page = listing(db, *which, limit=limit)
    rows, positions = page.rows, set()
    while page.next:
        assert page.next not in positions, "The pages go round in a circle."
        positions.add(page.next)
        page = listing(db, *which, after=page.next, limit=limit)
        rows += page.rows
    return rows


def act(db, action, which, progress=None):
    return admin.apply(db, admin.select(db, action, which), progress)


def read_everything(db):
    names = "topics samples jobs runs dead_letters sets schedules workers listeners locks named_locks lanes outbox"
    names += " policies doctor metrics samples_are_on history_is_on"
    return {name: getattr(admin, name)(db) for name in names.split()}


class Local(Queue):
    def test_looking_changes_nothing_and_leaves_no_transaction(self):
        self.keep_history()
        self.add("a", 3, part_of="s")
        self.settle("a", 1, "bad")
        before = self.sql("SELECT node FROM msg_participants"), self.sql("PRAGMA data_version")
        db = self.open()
        self.assertEqual(len(read_everything(db)["jobs"].rows), 3)
        self.assertIsNotNone(admin.jobs(db, limit=1).next)
        self.assertEqual((self.sql("SELECT node FROM msg_participants"), self.sql("PRAGMA data_version")), before)
        self.sql("CREATE TABLE later(x)")
        self.assertEqual(self.sql("PRAGMA wal_checkpoint(truncate)"), [(0, 0, 0)])
        with self.assertRaisesRegex(AdminError, "read-only"):
            act(db, "cancel", Filter())

    def test_pages_have_every_chosen_job_once(self):
        self.add("a.1", 20)
        self.add("b", 3, delay_ms="1h")
        self.add("a.2", 20)
        self.settle("a.1", 5, "bad")
        self.settle("a.2", 9, "worse")
        self.sql("SELECT msg_send('a.1', 'no job')")
        db = self.open()
        for limit in (0, 1000):
            for which, condition in (
                (Filter(), "1"),
                (Filter(topic="a.*"), "topic <> 'b'"),
                (Filter(topic="/1$/", state="ready"), "topic = 'a.1' AND state = 'ready'"),
                (Filter(topic="/[[:punct:]]1$/", state="ready"), "topic = 'a.1' AND state = 'ready'"),
                (Filter(state="dead", error="bad"), "reason = 'bad'"),
                (Filter(error="", since=5), "reason IS NULL"),
                (Filter(until=5), "0"),
            ):
                limits = mock.patch.multiple(scanning, SORT_LIMIT=limit, SCAN_LIMIT=2)
                with self.subTest(which), limits, mock.patch.object(filters, "TOPICS_LIMIT", limit):
                    expected = column(self.app, f"SELECT id FROM msg_jobs WHERE {condition} ORDER BY seq DESC")
                    self.assertEqual([row["id"] for row in pages(admin.jobs, db, which)], expected)

    def test_pages_have_every_chosen_run_once_even_within_a_millisecond(self):
        self.keep_history()
        for topic in ("a.1", "b", "a.2"):
            self.add(topic, 30)
            self.settle(topic, 10)
            self.settle(topic, 5, topic)
        self.sql("SELECT msg_purge('*')")
        db = self.open()
        for which, condition in (
            (Filter(), "1"),
            (Filter(topic="b"), "topic = 'b'"),
            (Filter(topic="a.*", state="done"), "topic <> 'b' AND +outcome = 'done'"),
            (Filter(error="a.1"), "error = 'a.1'"),
            (Filter(until=5), "0"),
        ):
            with self.subTest(which), mock.patch.object(scanning, "SCAN_LIMIT", 2):
                rows = pages(admin.runs, db, which)
                expected = self.sql(f"SELECT id, outcome FROM msg_runs WHERE {condition}")
                self.assertCountEqual([(row["id"], row["outcome"]) for row in rows], expected)
                times = [row["finished_at"] for row in rows]
                self.assertEqual(times, sorted(times, reverse=True))

    def test_a_job_has_its_attempts_and_result(self):
        self.keep_history()
        [(id,)] = self.sql("SELECT msg_enqueue('a', CAST(x'41ff' AS TEXT))")
        self.settle("a", 1, "bad")
        db = self.open(write=True)
        job = admin.job(db, id.upper())
        self.assertEqual((job["state"], job["error"], job["detail"]), ("dead", "bad", "Traceback"))
        self.assertEqual(act(db, "retry", Filter(ids=[id])), 1)
        self.sql("INSERT INTO msg_acks(id, token, result) SELECT id, token, x'00' FROM msg_claim('a')")
        job = admin.job(db, id)
        self.assertEqual((job["state"], job["result"], admin.format_value(job["value"])), ("done", b"\0", r"A\xff"))
        self.assertEqual([run["outcome"] for run in job["runs"]], ["dead", "done"])
        self.assertIsNone(admin.job(db, "0" * 24))

    def test_dead_letters_are_grouped_and_say_when_they_are_cut(self):
        self.add("a", 5)
        self.settle("a", 3, "bad")
        self.settle("a", 2, "worse")
        found = admin.dead_letters(self.open())
        self.assertEqual([(group["error"], group["count"]) for group in found.groups], [("bad", 3), ("worse", 2)])
        self.assertTrue(found.complete)
        with mock.patch.object(listings, "DEAD_LETTER_LIMIT", 4):
            found = admin.dead_letters(self.open())
        self.assertEqual((found.counted, found.complete), (4, False))

    def test_topics_have_samples_and_outlast_their_messages(self):
        self.add("a", 2)
        db = self.open()
        self.assertFalse(admin.samples_are_on(db) or admin.history_is_on(db))
        self.assertIsNone(admin.topics(db)[0]["sent_per_s"])
        self.sql("SELECT msg_sample()")
        self.sql("SELECT msg_purge('a')")
        self.sql("SELECT msg_sample()")
        self.assertTrue(admin.samples_are_on(db))
        [topic] = admin.topics(db)
        self.assertEqual((topic["topic"], topic["depth"], topic["acked_per_s"]), ("a", 0, 0))
        self.assertEqual(max(point["depth"] for point in admin.samples(db)), 2)

    def test_sets_are_paged_by_name(self):
        for name in ("c", "a", "b"):
            self.add("t", 2, part_of=name)
        self.add("u", 1, wait_for="b")
        self.settle("t", 1, "bad")
        found = [tuple(row.values())[:4] for row in pages(admin.sets, self.open(), limit=2)]
        self.assertEqual(found, [("a", 2, 0, 0), ("b", 2, 0, 1), ("c", 1, 1, 0)])

    def test_actions_count_first_and_work_in_batches(self):
        self.add("a", 20)
        self.settle("a", 17, "bad")
        self.settle("a", 2, "worse")
        self.add("a", 1, delay_ms="1h")
        db, batches = self.open(write=True), []
        self.assertEqual(len(admin.select(db, "retry", Filter(topic="a")).jobs), 19)
        self.assertEqual(len(admin.select(db, "retry", Filter(error="bad")).jobs), 17)
        self.assertEqual(act(db, "retry", Filter(error="bad"), batches.append), 17)
        self.assertEqual(batches, [16, 1])
        self.assertEqual(act(db, "retry", Filter(state="delayed")), 1)
        self.assertEqual(len(admin.select(db, "cancel", Filter(state="ready")).jobs), 19)
        self.assertEqual(act(db, "cancel", Filter(state="ready")), 19)
        self.assertEqual(act(db, "cancel", Filter(ids=[])), 0)
        self.assertEqual(self.sql("SELECT reason FROM msg_jobs"), [("worse",)] * 2)

    def test_batches_grow_although_the_round_trips_of_the_smallest_are_slow(self):
        self.add("a", 500)
        db, batches, time = self.open(write=True), [], mock.Mock()
        time.monotonic.return_value = 0

        def change(db, action, ids, states):
            time.monotonic.return_value += 0.4 + 0.005 * len(ids)
            return len(ids)

        with mock.patch.multiple(actions, time=time, _change=change):
            act(db, "cancel", Filter(), batches.append)
        self.assertEqual(batches, [16, 32, 64, 128, 64, 128, 64, 4])

    def test_batches_respect_dependencies(self):
        self.sql("BEGIN")
        self.add("waiting", 1, wait_for="s")
        self.add("member", 3, part_of="s")
        self.sql("COMMIT")
        self.settle("member", 3, "bad")
        db, states = self.open(write=True), []
        waiting = "SELECT state FROM msg_jobs WHERE topic = 'waiting'"
        with mock.patch.multiple(actions, FIRST_BATCH=1, LARGEST_BATCH=1):
            self.assertEqual(act(db, "retry", Filter()), 4)
            self.assertEqual(self.sql(waiting), [("blocked",)])
            self.assertEqual(act(db, "cancel", Filter(), lambda _: states.extend(self.sql(waiting))), 4)
        self.assertEqual(states, [])

    def test_a_pause_keeps_the_limits_and_a_resume_restores_the_policies(self):
        self.sql(
            "INSERT INTO msg_policies(topic, max_claimed, rate_per_s, keep_ms) VALUES ('*', 9, 0.5, '1d'),"
            " ('/^a/', 5, NULL, NULL), ('a.same', 5, NULL, NULL), ('a.kept', NULL, NULL, 0), ('a.b.*', 2, NULL, NULL),"
            " ('*.europe', 3, NULL, NULL)"
        )
        topics = ["a.plain", "a.same", "a.kept", "a.b.c", "a.europe", "other"]
        for topic in topics:
            self.add(topic, 1)
        topics.append("a.empty")
        db, before = self.open(write=True), self.sql(POLICIES)

        def effective(columns):
            sql = "SELECT " + ", ".join(f"msg_policy(?1, '{name}')" for name in columns.split(", "))
            return {topic: self.sql(sql, topic)[0] for topic in topics}

        limits = effective("max_claimed, rate_per_s")
        cases = {**{topic: [topic] for topic in topics}, "a.*": topics[:5] + topics[6:], "*": topics, "?": []}
        for name, expected in cases.items():
            with self.subTest(name):
                self.assertEqual(admin.to_pause(db, name), admin.pause(db, name))
                self.assertEqual(admin.pause(db, name), [])
                self.assertEqual([topic for topic, (paused,) in effective("paused").items() if paused], expected)
                self.assertEqual(effective("max_claimed, rate_per_s"), limits)
                self.assertEqual(admin.topics(db, "a.same")[0]["paused"], "a.same" in expected)
                self.assertTrue(admin.resume(db, name))
                self.assertEqual(self.sql(POLICIES), before)

    def test_a_resume_keeps_an_edit_and_names_a_pattern_that_pauses(self):
        db = self.open(write=True)
        admin.pause(db, "a")
        self.sql("UPDATE msg_policies SET max_claimed = 4")
        self.assertEqual((admin.resume(db, "a"), admin.resume(db, "a")), (["a"], []))
        self.assertEqual(self.sql("SELECT topic, paused, max_claimed FROM msg_policies"), [("a", 0, 4)])
        admin.pause(db, "b*")
        self.sql("INSERT INTO msg_policies(topic, max_claimed) VALUES ('b1', 2)")
        [row] = admin.topics(db, "b1")
        self.assertEqual((row["policy"], row["paused"], row["paused_by"]), ("b1", True, "b*"))
        with self.assertRaisesRegex(AdminError, r"paused by the policy 'b\*'"):
            admin.resume(db, "b1")

    def test_an_export_reads_only_the_steps_of_its_jobs(self):
        for topic in "a", "b":
            self.add(topic, 1)
            [claim] = self.sql("SELECT id, token FROM msg_claim(?, 1, '1h')", topic)
            self.sql("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 's', ?)", *claim, f"of {topic}")
        db, texts = self.open(), []
        db.connection.text_factory = lambda data: texts.append(data) or data.decode()
        [(job, _)] = admin.job_copies(db, Filter(topic="a"))
        self.assertEqual([step["result"] for step in job["steps"]], ["of a"])
        self.assertNotIn(b"of b", texts)

    def test_a_schedule_runs_now(self):
        self.sql("INSERT INTO msg_schedules(name, schedule, topic, value) VALUES ('s', '@every 1d', 'a', 7)")
        db = self.open(write=True)
        admin.run_schedule(db, "s")
        self.assertEqual(self.sql("SELECT value FROM msg_claim('a', 1, '1h', '2m')"), [(7,)])
        with self.assertRaisesRegex(AdminError, "no schedule named 'x'"):
            admin.run_schedule(db, "x")

    def test_a_table_of_the_user_does_not_take_the_place_of_ours(self):
        self.add("a", 1)
        self.app.executescript("CREATE TABLE msg_jobs(id); INSERT INTO msg_jobs VALUES (1), (2)")
        with self.assertRaisesRegex(AdminError, "rename that table first"):
            self.open(write=True)
        self.assertEqual(self.open().value("SELECT count(*) FROM msg_jobs"), 1)
        self.assertIn("ordinary table", [row["item"] for row in admin.doctor(self.open())])
        self.assertEqual(self.sql("SELECT count(*) FROM main.msg_jobs"), [(2,)])
        self.sql("CREATE TABLE msg_steps(x)")
        self.assertEqual(admin.steps(self.open(), "0" * 24), [])


class MongoDB(Local):
    target = MONGODB

    def test_a_cancellation_that_stays_in_the_outbox_is_reported(self):
        proxy = Proxy(self)
        self.add("t", 10)
        with admin.Database(self.path, proxy.target, {"queue": self.settings["queue"]}, write=True) as db:
            selection = admin.select(db, "cancel", Filter(topic="t"))
            proxy.countdown = [b"\x02delete\0"] * 2  # The statement's own command only checks the right.
            self.assertRaisesRegex(AdminError, "has not confirmed 10 of the changes", admin.apply, db, selection)
            proxy.down.clear()
            until(lambda: db.value("SELECT msg_flush()") == 0)
        self.assertEqual(self.sql("SELECT id FROM msg_jobs"), [])

    @needs("slow")
    def test_a_pause_without_an_outbox_may_have_taken_effect_in_an_outage(self):
        proxy = Proxy(self)
        with admin.Database(proxy.target, None, {"queue": self.settings["queue"]}, write=True) as db:
            proxy.countdown = [b"commitTransaction"]
            self.assertRaisesRegex(AdminError, "may have taken effect", admin.pause, db, "t")

    def test_beside_a_java_node_a_rate_of_zero_is_unknown(self):
        self.add("a", 1)
        self.sql("SELECT msg_sample()")
        self.add("a", 1)
        until(lambda: self.sql("SELECT msg_sample()") and admin.topics(self.open())[0]["sent_per_s"])
        self.assertEqual(admin.topics(self.open())[0]["acked_per_s"], 0)
        with mongod.Admin(self.target) as server:
            database, queue = urlsplit(self.target).path[1:], self.settings["queue"]
            node = {"_id": "java", "implementation": "StandardMessaging", "last_seen": admin.now_ms() + 3_600_000}
            server.insert(database, f"mmsg_{queue}_participants", node)
        [topic] = admin.topics(self.open())
        self.assertEqual((topic["acked_per_s"], topic["listeners"], topic["sent_per_s"] > 0), (None, None, True))

    def test_a_target_can_take_the_place_of_the_file_and_is_never_shown(self):
        self.add("a", 1)
        with mock.patch.dict(os.environ, SHOP=MONGODB, MSG_TARGET=MONGODB):
            for file in (MONGODB, "env:SHOP", self.path):
                with admin.Database(file, None, self.settings) as db:
                    self.assertEqual(len(admin.jobs(db).rows), 1)
                    self.assertNotIn("mongodb://", db.name + str(read_everything(db)))


class Cost(Queue):
    """A page costs the same, counted in SQLite's steps, when the queue is twice as long."""

    def steps(self, read):
        db, counted = self.open(), []
        db.connection.set_progress_handler(lambda: counted.append(1), 10)
        read(db)
        return 10 * len(counted)

    def test_no_page_reads_the_whole_queue(self):
        self.keep_history()
        self.add("rare", 12)
        self.settle("rare", 6, "rare")
        costs = []
        for _ in range(2):
            self.add("big", 1000)
            self.add("ended", 1000)
            self.settle("ended", 500)
            self.settle("ended", 500, "common")
            self.add("rare", 1)
            db = self.open()
            deep_job, deep_run = admin.jobs(db, limit=900).next, admin.runs(db, Filter(topic="rare"), limit=2).next
            reads = [
                lambda db: pages(admin.jobs, db, Filter(topic="rare")),
                lambda db: admin.jobs(db, Filter(topic="big", state="ready")),
                lambda db: admin.jobs(db, Filter(state="dead", error="rare")),
                lambda db, after=deep_job: admin.jobs(db, after=after),
                lambda db, after=deep_run: admin.runs(db, after=after),
                lambda db: admin.runs(db, Filter(state="lost")),
                lambda db: admin.runs(db, Filter(since=0, until=5)),
                lambda db: admin.runs(db, Filter(error="rare")),
                admin.runs,
                admin.dead_letters,
            ]
            limits = mock.patch.multiple(scanning, SORT_LIMIT=100, SCAN_LIMIT=100)
            with limits, mock.patch.object(listings, "DEAD_LETTER_LIMIT", 100):
                costs.append([self.steps(read) for read in reads])
        for i, (few, many) in enumerate(zip(*costs)):
            self.assertLess(many - few, 1500, f"read {i}")  # Each further row would take 3 steps or more.


class Opening(Case):
    def test_what_is_no_database_is_an_error_and_stays_as_it_is(self):
        (self.folder / "text").write_text("no database, " * 50)
        for name, error in (("missing", "No such file"), ("text", "not a database"), (".", "not a file")):
            for write in (False, True):
                with self.assertRaisesRegex(AdminError, error):
                    admin.Database(self.folder / name, write=write)
        self.assertEqual(os.listdir(self.folder), ["text"])

    def test_a_file_without_a_queue_is_empty_and_stays_so(self):
        path = self.folder / "empty.db"
        path.touch()
        with admin.Database(path) as db:
            found = read_everything(db)
        self.assertEqual((found["topics"], found["jobs"].rows, found["runs"].rows), ([], [], []))
        self.assertEqual((os.listdir(self.folder), path.stat().st_size), (["empty.db"], 0))

    def test_a_file_can_be_read_after_its_writer_was_killed(self):
        db = self.connect(isolation_level=None)
        db.execute("INSERT INTO msg_jobs(topic, value) VALUES ('t', 'committed')")
        db.executescript("PRAGMA cache_size = 1; BEGIN; INSERT INTO msg_jobs(topic, value) VALUES ('t', zeroblob(1e6))")
        for suffix in ("", "-journal"):
            shutil.copy(self.folder / f"shop.db{suffix}", self.folder / f"killed.db{suffix}")
        path, connect = self.folder / "killed.db", sqlite3.connect
        without_access = mock.patch.object(sqlite3, "connect", lambda url, **how: connect(url[:-2] + "ro", **how))
        with without_access, self.assertRaisesRegex(AdminError, "without write access"):
            admin.Database(path)
        with admin.Database(path) as reader:
            self.assertEqual([job["value"] for job in admin.jobs(reader).rows], ["committed"])
            self.assertRaisesRegex(AdminError, "readonly", reader.value, "CREATE TABLE t(a)")

    def test_the_advice_for_a_mistyped_url_is_whole(self):
        for url, advice in (("mongodb://a:b@@", "mongodb://[user:password@]host"), ("mongodb://h", "host/database")):
            with self.assertRaisesRegex(AdminError, re.escape(advice)):
                admin.Database(url)

    def test_a_mistyped_url_is_not_repeated(self):
        for url in ("mongodb:/me:secret@host", "mongo://me:secret@host", "mongodb://me:secret@@", "me:secret@host"):
            with self.assertRaises(AdminError) as raised:
                admin.Database(url)
            self.assertNotIn("secret", str(raised.exception))


class Formatting(unittest.TestCase):
    def test_durations(self):
        shown = [admin.format_duration(ms) for ms in (None, 250, 1550, 59_999, 200_000, 172_800_000)]
        self.assertEqual(shown, ["", "250ms", "1.5s", "59s", "3m 20s", "2d"])

    def test_values(self):
        self.assertEqual(admin.format_value("a\x1b[0m\n\u202e\x9b"), r"a\x1b[0m\n\u202e\x9b")
        self.assertEqual(admin.format_value("a\r\n\tb\r", multiline=True), "a\n\tb\\r")
        self.assertEqual([admin.format_value(v, 5) for v in ("x" * 5, "x" * 6, b"\1" * 9)], ["xxxxx", "xxxx…", "x'01…"])
        self.assertEqual(admin.json_value([b"\0", "\udcff", 1e999]), [{"$binary": "AA=="}, "\ufffd", "inf"])

    def test_times(self):
        self.assertEqual(admin.parse_time("2030-01-31T00:00Z"), 1_896_048_000_000)
        self.assertEqual(admin.format_time(admin.parse_time("2030-01-31 09:00")), "2030-01-31 09:00:00")
        with mock.patch.object(time, "time", return_value=100_000):
            self.assertEqual(admin.parse_time("1d"), 13_600_000)
        for text in ("5", "yesterday", "2030-13-01", "01/02/2030", "-1d", ""):
            self.assertRaises(AdminError, admin.parse_time, text)
