"""The backup, removal and alert recipes of docs/operations do what their pages say."""

import os
import pathlib
import re
import subprocess

import support
from support import HOUR_MS, MONGODB, SOURCE, clock

ROOT = pathlib.Path(SOURCE)
REMOVE = (ROOT / "sql/remove.sql").read_text("utf-8")
OWN_TABLES = ["msg_store_orders", "msgXstore"]


class Case(support.Case):
    def setUp(self):
        super().setUp()
        self.path = os.path.join(self.directory, "shop.db")

    def follow(self, name):
        """Run the block of the backup page that contains `name`."""
        page = (ROOT / "docs/operations/backup.md").read_text("utf-8")
        [block] = [each for each in re.findall(r"```console\n(.*?)```", page, re.DOTALL) if name in each]
        script = block.replace("$ sqlite3", support.SQLITE3).replace("sql/", f"{SOURCE}/sql/")
        subprocess.run(["bash", "-ec", script], cwd=self.directory, check=True)

    def remove(self):
        return subprocess.run([support.SQLITE3, self.path], input=REMOVE, capture_output=True, text=True, check=False)

    def names(self, path=None):
        db = self.db(path=path, load=False)
        return db.column("SELECT name FROM sqlite_schema WHERE name <> 'sqlite_sequence' ORDER BY rowid")

    def fill(self):
        db = self.db("a")
        for name in OWN_TABLES:
            db.rows(f"CREATE TABLE {name} AS SELECT 1 AS x")
        db.rows("INSERT INTO msg_policies(topic, high_water, keep_ms) VALUES ('work', 100, '1d')")
        db.rows("SELECT msg_sample()")
        db.enqueue("work", 1, part_of="set")
        db.enqueue("work", 2, wait_for="set")
        db.enqueue("work", 3, key="k")
        db.claims("work", lease_ms=HOUR_MS)
        clock.advance(2 * HOUR_MS)
        db.rows("SELECT msg_ack(id) FROM msg_claim('work')")
        db.send("news", 1, ttl_ms=HOUR_MS)
        return db


class Restore(Case):
    @support.stores_differ
    def test_a_restored_file(self):
        db = self.db("a")
        db.rows("PRAGMA journal_mode = wal")
        db.enqueue("done")
        db.enqueue("claimed")
        db.claim("claimed", lease_ms=HOUR_MS)
        self.follow("INTO 'backup.db'")
        db.rows("SELECT msg_ack(id) FROM msg_claim('done')")
        db.rows("INSERT INTO msg_jobs(topic) VALUES ('later')")
        db.close()
        self.follow(".backup")
        db = self.db("a")
        self.assertEqual(db.one("PRAGMA journal_mode"), "wal")
        db.rows("DELETE FROM msg_locks")
        self.assertEqual(sorted(job["topic"] for job in db.claims("*")), ["claimed", "later" if MONGODB else "done"])

    def test_a_missing_backup_changes_nothing(self):
        self.db(load=False).rows("CREATE TABLE orders(item)")
        self.assertRaises(subprocess.CalledProcessError, self.follow, ".backup")
        self.assertEqual(self.names(), ["orders"])

    @support.local_only("A restored file does not change MongoDB.")
    def test_leases_schedules_and_fencing_numbers_go_back(self):
        db = self.db("a")
        db.rows("INSERT INTO msg_schedules(name, schedule, topic) VALUES ('s', '@every 1h', 'tick')")
        db.enqueue("claimed")
        db.claim("claimed", lease_ms=HOUR_MS)
        self.follow("INTO 'backup.db'")
        db.close()
        clock.advance(5 * HOUR_MS)
        db = self.db("a")
        self.assertEqual(db.column("SELECT msg_ack(id) FROM msg_claim('tick', 9)"), [1])
        fence = db.one("SELECT msg_lock('import', '1h')")
        db.close()
        self.follow(".backup")
        db = self.db("b")
        self.assertEqual(len(db.claims("tick")), 1)
        self.assertEqual(db.claim("claimed")["attempts"], 2)
        self.assertEqual(db.one("SELECT msg_lock('import', '1h')"), fence)


class Removal(Case):
    def test_the_script_names_every_table_of_the_source(self):
        source = "".join(path.read_text("utf-8") for path in (ROOT / "src/store/local").rglob("*.[ch]"))
        created = set(re.findall(r"CREATE TABLE (?:IF NOT EXISTS )?@\.(\w+)", source))
        self.assertGreater(len(created), 15)
        self.assertLessEqual(created, set(re.findall(r"DROP TABLE IF EXISTS main\.(\w+)", REMOVE)))

    def test_only_the_tables_of_the_application_remain(self):
        db = self.fill()
        db.rows("DELETE FROM msg_jobs")
        db.close()
        self.assertGreater(len(self.names()), len(OWN_TABLES))
        self.assertEqual(self.remove().stderr, "")
        self.assertEqual(self.names(), OWN_TABLES)

    @support.local_only("Jobs on MongoDB stay there.")
    def test_the_page_saves_jobs_with_their_options(self):
        db = self.fill()
        db.enqueue("work", 4, priority=7, delay_ms=HOUR_MS)
        query = "SELECT id, value, state, priority, deliver_at, key, wait_for FROM {} ORDER BY id"
        jobs = db.rows(query.format("msg_jobs"))
        page = (ROOT / "docs/operations/backup.md").read_text("utf-8")
        steps = re.search(r"CREATE TABLE saved_jobs.*?(?=```)", page, re.DOTALL)[0]
        db.con.executescript(re.sub(r"sqlite>|\.\.\.>", "", steps))
        db.close()
        self.assertEqual(self.remove().stderr, "")
        self.assertEqual(self.db(load=False).rows(query.format("saved_jobs")), jobs)

    def test_a_copy_without_the_queue(self):
        db = self.fill()
        self.follow("copy.db")
        self.assertEqual(self.names(os.path.join(self.directory, "copy.db")), OWN_TABLES)
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), 2)

    def assert_refused(self, reason):
        before = list(self.plain().iterdump())
        done = self.remove()
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(reason, done.stderr)
        self.assertEqual(list(self.plain().iterdump()), before)

    @support.local_only("Jobs on MongoDB are not in the file.")
    def test_a_job_in_any_state_and_queue_stops_it(self):
        db = self.db("a", {"queue": "other"})
        for options in ({}, {"delay_ms": HOUR_MS}, {"ttl_ms": HOUR_MS}, {"recipient": "a"}):
            with self.subTest(options=options):
                db.rows("DELETE FROM msg_jobs")
                job = db.enqueue("work", **options)
                self.assert_refused("the file has jobs")
        db.claim("work", lease_ms=HOUR_MS)
        self.assert_refused("the file has jobs")
        self.assertEqual(db.one("SELECT msg_reject(?, 'broken')", job), 1)
        self.assert_refused("the file has jobs")

    @support.stores_differ
    @support.fresh_database
    def test_a_waiting_outbox_stops_it_and_shows_in_the_alerts(self):
        if not MONGODB:
            self.skipTest("The local store has no outbox.")
        collection = "msg_refused" if support.LAYOUT == "multi" else "msg"
        rule = {"create": collection, "validator": {"topic": {"$ne": "refused"}}}
        self.class_admin().run(support.database_of(self.path), rule)
        db = self.db("a")
        db.rows("INSERT INTO msg_jobs(topic) VALUES ('refused')")
        support.until(lambda: db.one("SELECT state FROM msg_pending") == "refused")
        self.assertEqual(db.rows(alert_query()), [("outbox", "refused")])
        db.close()
        self.assert_refused("the outbox has entries")


def alert_query():
    page = (ROOT / "docs/operations/monitoring.md").read_text("utf-8")
    return re.search(r"SELECT 'stalled'.*?;", page, re.DOTALL)[0]


class Alerts(Case):
    def test_the_query_names_stalled_topics_and_dead_letters(self):
        db = self.db("a")
        db.enqueue("waiting")
        db.enqueue("later", delay_ms=2 * HOUR_MS)
        db.enqueue("broken")
        db.send("news", 1, ttl_ms=2 * HOUR_MS)
        self.assertEqual(db.rows(alert_query()), [])
        db.rows("SELECT msg_reject(id, 'broken') FROM msg_claim('broken')")
        clock.advance(HOUR_MS)
        self.assertEqual(db.rows(alert_query()), [("stalled", "waiting"), ("dead letters", "broken")])


if __name__ == "__main__":
    support.main()
