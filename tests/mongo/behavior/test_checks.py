"""What the diagnosis, the doctor and the metrics report only on MongoDB."""

import socket

from harness import HOUR_MS, Case, clock, date, java_message, long, main, now_ms, support


class Checks(Case):
    def warnings(self, db):
        return dict(db.rows("SELECT item, value FROM msg_doctor WHERE advice NOT NULL"))

    def test_jobs_under_old_locks_of_java_nodes_are_a_backlog(self):
        db = self.db()
        for topic, age_ms, marks in ("fresh", 0, ["J"]), ("marked", HOUR_MS, ["J"]), ("unmarked", 120000, []):
            sent = long(now_ms() - age_ms)
            jobs = [java_message(topic, ttl_ms=0, exclusive=True, timestamp=sent, processed_by=marks) for _ in range(6)]
            self.insert(*jobs)
            end = date(now_ms() + HOUR_MS)
            self.insert(*[{"_id": job["_id"], "lock_id": "J", "delete_at": end} for job in jobs], collection="msg_lck")
        rows = db.rows("SELECT topic, cause, explanation, advice FROM msg_backlogs")
        self.assertEqual([row[:2] for row in rows], [("marked", "stale_claim"), ("unmarked", "stale_claim")])
        self.assertRegex(rows[0][2], "^6 jobs .* due for 1h.* Java node 'J' holds it for another (59m|1h)")
        self.assertEqual(db.column("SELECT topic FROM msg_backlogs WHERE topic = 'marked'"), ["marked"])
        stalled = db.column("SELECT value FROM msg_doctor WHERE item = 'stalled topic' AND advice NOT NULL")
        self.assertEqual([value.partition(":")[0] for value in stalled], ["marked", "unmarked"])
        db.rows(rows[0][3].partition("run ")[2])
        self.assertEqual(len(db.claims("marked")), 6)

    def test_the_doctor_reports_the_jobs_and_schedules_that_are_left_in_the_file(self):
        db = self.db()
        self.assertEqual([item for item in self.warnings(db) if "left" in item], [])
        db.con.executescript("""
            SELECT msg_open('local'); INSERT INTO msg_jobs(topic) VALUES ('t'), ('t'); SELECT msg_send('news', 1);
            INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '@yearly', 't')""")
        found = self.warnings(self.db())
        self.assertEqual(found["jobs left in the file"], "2 in the local queue 'msg'")
        self.assertEqual(found["schedules left in the file"], "1 in the local queue 'msg'")
        db.con.executescript("DELETE FROM msg_jobs; DELETE FROM msg_schedules")
        self.assertEqual([item for item in self.warnings(self.db()) if "left" in item], [])

    def test_the_metrics_count_the_outbox_entries_of_every_destination(self):
        def others(db):
            lines = [line.split() for line in db.execute("SELECT msg_metrics()").fetchone()[0].splitlines()]
            return {line[0]: float(line[1]) for line in lines if line[0].startswith("msg_outbox_other")}

        db, local = self.db(), support.connect(self.path)
        self.addCleanup(local.close)
        local.execute("SELECT msg_open('local')")
        db.con.executescript("CREATE TABLE app(x); INSERT INTO app VALUES (msg_enqueue('t', 1))")
        self.assertEqual(others(db.con), {})
        db.open(options={"queue": "second"})  # The delivered entry is still in the file, but its receipt is known.
        self.assertEqual([*others(db.con).values()], [0, 0])
        db.close()

        db = self.db()
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            host = f"127.0.0.1:{closed.getsockname()[1]}"
            former = self.worker()
            former.rows("SELECT msg_open(?, json_object('offline', 1))", f"mongodb://user:hunter2@{host}/app")
            former.rows("INSERT INTO msg_jobs(topic) VALUES ('a'), ('b')")
            former.kill()
        clock.advance(HOUR_MS)
        attaching = support.connect(":memory:")
        self.addCleanup(attaching.close)
        attaching.execute("ATTACH ? AS \"a'b\"", [self.path])
        attaching.execute("SELECT msg_open('local')")
        for each in db.con, local, attaching:
            (entries, count), (age, seconds) = [item for item in others(each).items() if host in item[0]]
            self.assertRegex(entries, rf'^msg_outbox_other_entries{{queue="msg",destination="{host}/app#\w+#msg"}}')
            self.assertEqual(age, entries.replace("_entries", "_oldest_age_seconds"))
            self.assertEqual((count, seconds >= 3600), (2, True))

    def test_a_refused_login_does_not_hide_the_outbox(self):
        db = self.db()
        target = support.target_of(self.path).replace("://", "://nobody:hunter2@")
        db.rows("SELECT msg_open(?, json_object('offline', 1))", target)
        db.enqueue("t", 1)
        lines = db.one("SELECT msg_metrics()").splitlines()
        self.assertIn('msg_store_up{queue="msg"} 0', lines)
        self.assertIn('msg_outbox_entries{queue="msg",state="waiting"} 1', lines)
        facts = dict(db.rows("SELECT item, value FROM msg_doctor"))
        self.assertEqual((facts["store"], facts["outbox backlog"][:9]), ("login refused", "1 entries"))
        self.assertNotIn("hunter2", db.one("SELECT msg_doctor()"))

    def test_in_an_outage_the_metrics_show_the_outbox_and_no_counts(self):
        lines = self.db().one("SELECT msg_metrics()").splitlines()
        self.assertIn('msg_store_up{queue="msg"} 1', lines)
        self.assertIn('msg_outbox_entries{queue="msg",state="waiting"} 0', lines)
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            db = self.db(path=self.path + ".offline")
            target = f"mongodb://127.0.0.1:{closed.getsockname()[1]}/app"
            db.rows("SELECT msg_open(?, json_object('offline', json('true'), 'write_timeout_ms', 200))", target)
            db.rows("INSERT INTO msg_jobs(topic) VALUES ('a'), ('b')")
            clock.advance(HOUR_MS)
            lines = db.one("SELECT msg_metrics()").splitlines()
        samples = {name: float(value) for name, value in (line.split() for line in lines if line[0] != "#")}
        self.assertGreaterEqual(samples.pop('msg_outbox_oldest_age_seconds{queue="msg"}'), 3600)
        expected = {
            'msg_store_up{queue="msg"}': 0,
            'msg_outbox_entries{queue="msg",state="waiting"}': 2,
            'msg_outbox_entries{queue="msg",state="refused"}': 0,
        }
        self.assertEqual(samples, expected)

    def test_journal_mode_applies_to_the_file_but_never_fails_the_open(self):
        self.assertEqual(self.db(options={"journal_mode": "wal"}).one("PRAGMA journal_mode"), "wal")
        db = self.db(path=self.path + ".busy", load=False)
        db.con.enable_load_extension(True)
        db.con.load_extension(support.MSG_SO)
        db.con.executescript("CREATE TABLE app(x); BEGIN; INSERT INTO app VALUES (1)")
        db.open(options={"journal_mode": "wal"})
        db.enqueue("t")
        db.rows("COMMIT")
        found = db.rows("SELECT journal_mode, x, topic FROM pragma_journal_mode, app, msg_jobs")
        self.assertEqual(found, [("delete", 1, "t")])


if __name__ == "__main__":
    main()
