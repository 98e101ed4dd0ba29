"""msg_create_tables(), and stores whose tables a schema tool has dropped or re-created."""

# test-labels: one-layout
import json
import re
import sqlite3
from pathlib import Path

import support

SOURCE = Path(support.SOURCE)
DESTINATION = "msg_store_destination"  # Only a node on MongoDB creates this table, and does so when it opens.
ALL = set(re.findall(r"DROP TABLE IF EXISTS main\.(\w+)", (SOURCE / "sql/remove.sql").read_text("utf-8")))
ALL.remove(DESTINATION)


def create(db):
    return json.loads(db.one("SELECT msg_create_tables()"))


def schema(db):
    return set(db.rows("SELECT type, name, tbl_name, sql FROM main.sqlite_schema WHERE name GLOB 'msg*'"))


def tables(db):
    return {name for kind, name, _, _ in schema(db) if kind == "table"}


class Creating(support.Case):
    @support.stores_differ
    def test_it_lists_what_it_creates_and_can_be_repeated(self):
        db = self.db("a")
        names = create(db)
        self.assertCountEqual(names, [DESTINATION, "msg_store_outbox"] if support.MONGODB else ALL)
        self.assertEqual(tables(db), set(names))
        db.enqueue("work", 1)
        before = schema(db)
        self.assertEqual(create(db), names)
        self.assertEqual(schema(db), before)
        self.assertEqual(db.claim("work")["value"], 1)

    @support.stores_differ
    def test_it_joins_the_transaction(self):
        db = self.db()
        db.rows("BEGIN")
        create(db)
        db.rows("ROLLBACK")
        self.assertEqual(tables(db), {DESTINATION} if support.MONGODB else set())
        db.enqueue("work", 1)
        self.assertEqual(db.claim("work")["value"], 1)

    @support.local_only("A node on MongoDB has only the outbox.")
    def test_it_creates_every_table_of_the_source(self):
        source = "".join(path.read_text("utf-8") for path in (SOURCE / "src/store/local").rglob("*.[ch]"))
        defined = set(re.findall(r"CREATE TABLE (?:IF NOT EXISTS )?@\.(\w+)", source))
        self.assertLessEqual(defined, set(create(self.db())))

    def test_features_add_only_what_would_slow_down_other_jobs(self):
        db = self.db("a")
        create(db)
        before = schema(db)
        db.one("SELECT msg_monitor(3600000)")
        db.one("SELECT msg_sample()")
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('work', ?)", support.HOUR_MS)
        db.one("SELECT msg_lock('import', '1h')")
        db.one("SELECT msg_listen('news')")
        db.send("news", 1)
        db.rows("BEGIN IMMEDIATE")
        db.enqueue("work", 1, key="k")
        db.rows("COMMIT")
        db.one("SELECT msg_flush()")
        db.claim("work", lease_ms=support.HOUR_MS)
        support.clock.advance(2 * support.HOUR_MS)
        self.assertEqual(db.one("SELECT msg_ack(?)", support.until(lambda: db.claim("work"))["id"]), 1)
        self.assertEqual(schema(db), before)

        db.rows("UPDATE msg_policies SET high_water = 5")
        db.enqueue("work", 2, part_of="set")
        db.enqueue("work", 3, key="other", on_duplicate="keep")
        for kind, name, table, _ in schema(db) ^ before:
            self.assertEqual(kind, "trigger", name)
            self.assertIn(table, ("msg_store_message", "msg_store_lane"))


@support.local_only("Schema tools do not reach MongoDB.")
class Damaged(support.Case):
    def damage(self, script, job=False):
        db = self.db()
        create(db)
        if job:
            db.enqueue("work", "kept")
        db.close()
        self.plain().executescript(script)

    def finding(self, db):
        return db.one("SELECT value FROM msg_doctor WHERE item = 'damaged table'")

    def test_an_empty_store_is_completed_by_the_next_write(self):
        for table in ("msg_store", "msg_store_message", "msg_store_ready", "msg_store_node"):
            self.damage(f"DROP TABLE {table}")
            db = self.db()
            self.assertEqual(self.finding(db), table)
            db.rows("INSERT INTO msg_jobs(topic, value) VALUES ('work', 1)")
            self.assertEqual(db.column("SELECT msg_ack(id) FROM msg_claim('work')"), [1])
            self.assertIsNone(self.finding(db))
            db.close()

    def test_a_store_with_a_job_is_left_alone(self):
        self.damage("DROP TABLE msg_store_ready", job=True)
        db = self.db()
        before = db.dump()
        for sql in ("SELECT msg_enqueue('work', 1)", "SELECT msg_claim('work')", "SELECT msg_create_tables()"):
            with self.assertRaisesRegex(sqlite3.DatabaseError, "CORRUPT.*msg_store_ready.*restore a backup"):
                db.rows(sql)
        self.assertEqual(db.dump(), before)

    def test_the_doctor_names_the_damage_beside_a_job(self):
        self.damage("DROP TABLE msg_store_ready", job=True)
        self.assertEqual(self.finding(self.db()), "msg_store_ready")

    def test_a_read_only_connection_finds_no_jobs(self):
        self.damage("DROP TABLE msg_store_message")
        db = self.db(path=f"file:{self.path}?mode=ro", uri=True)
        self.assertEqual(db.rows("SELECT * FROM msg_jobs"), [])
        self.assertEqual(self.finding(db), "msg_store_message")

    def test_copies_are_rebuilt_and_the_outbox_stays(self):
        self.damage("""
            DROP TABLE msg_store_message; DROP TABLE msg_store_lapsed; CREATE TABLE "msg_store_lapsed" (seq);
            INSERT INTO msg_store_outbox VALUES (1, 'elsewhere', x'00', 1, 1, x'00')""")
        db, healthy = self.db(), self.db(path=":memory:")
        for sql in ("SELECT msg_enqueue('work', 1)", "SELECT msg_create_tables() FROM msg_store_outbox"):
            with self.assertRaisesRegex(sqlite3.DatabaseError, r"msg_create_tables\(\) as a statement of its own"):
                db.rows(sql)
        self.assertEqual(create(db), create(healthy))
        self.assertEqual(schema(db), schema(healthy))
        self.assertEqual(db.one("SELECT count(*) FROM msg_store_outbox"), 1)

    def test_two_processes_complete_a_store_at_once(self):
        self.damage("DROP TABLE msg_store_message")
        workers = [self.worker(), self.worker()]
        for n, worker in enumerate(workers):
            worker.start("SELECT msg_enqueue('work', ?)", n)
        for worker in workers:
            worker.result()
        self.assertCountEqual(self.db().column("SELECT value FROM msg_jobs"), [0, 1])

    def test_an_open_node_outlasts_the_loss_of_an_empty_table(self):
        db = self.db("a")
        for table in ("msg_store_message", "msg_store_claim"):
            db.enqueue("work", 1)
            self.assertEqual(db.column("SELECT msg_ack(id) FROM msg_claim('work')"), [1])
            self.plain().execute(f"DROP TABLE {table}")
            self.assertIsNone(db.claim("work"))


if __name__ == "__main__":
    support.main()
