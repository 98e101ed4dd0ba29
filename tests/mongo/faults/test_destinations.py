"""A file remembers its queue on MongoDB, and its outbox follows that queue to another address."""

# test-labels: one-layout
import json
import os
import sqlite3
from unittest import mock

from between import Between
from harness import Case, clock, main, mongod, support, until

REFUSAL = "MISUSE: the queue of this file is on MongoDB"
DENIED = {"code": 6, "errmsg": "host unreachable"}
RECORDS = "SELECT destination, queue_id FROM msg_store_destination ORDER BY rowid"


@support.fresh_database
class Memory(Case):
    def without_target(self, **how):
        """Returns a connection that has the extension, in a process that lacks MSG_TARGET."""
        self.enterContext(mock.patch.dict(os.environ, MSG_TARGET=""))
        con = support.connect(self.path, **how)
        self.addCleanup(con.close)
        return con

    def tables(self):
        return [name for (name,) in self.plain().execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]

    def test_opening_records_the_queue_and_nothing_else(self):
        self.db()
        (document,) = self.find({"_id": "queue"}, "msg_keys")
        ((destination, queue_id),) = self.plain().execute(RECORDS)
        self.assertRegex(destination, rf"^[\w.:,]+/{self.database}#standard#msg$")
        self.assertEqual(queue_id, document["id"])
        self.assertEqual(self.tables(), ["msg_store_destination"])

    def test_every_call_without_a_target_is_refused(self):
        self.db().close()
        con = self.without_target()
        for sql in (
            "SELECT count(*) FROM msg_jobs",
            "SELECT msg_enqueue('t', 1)",
            "INSERT INTO msg_jobs(topic) VALUES ('t')",
            "SELECT msg_pause_topic('t')",
            "SELECT * FROM msg_claim('t')",
            "SELECT msg_open()",
            """SELECT msg_open('', '{"queue": "other", "read_only": true}')""",
            "SELECT msg_create_tables()",
        ):
            with self.subTest(sql):
                self.assertFails(REFUSAL, con.execute, sql)
        con.execute("BEGIN IMMEDIATE")
        self.assertIn(f"/{self.database}, but", self.assertFails(REFUSAL, con.execute, "SELECT msg_enqueue('t', 1)"))
        con.execute("ROLLBACK")
        self.assertEqual(self.tables(), ["msg_store_destination"])

    def test_a_connection_that_is_older_than_the_record_is_refused(self):
        for mode in "delete", "wal":
            with self.subTest(mode):
                con = self.without_target()
                con.executescript(f"PRAGMA journal_mode = {mode}; DROP TABLE IF EXISTS msg_store_destination")
                con.execute("CREATE TABLE IF NOT EXISTS app(x)")
                self.db().close()
                self.assertFails(REFUSAL, con.execute, "SELECT msg_enqueue('t', 1)")
                con.close()

    def test_an_explicit_local_target_works_and_does_not_lift_the_refusal(self):
        self.db().close()
        con = self.without_target()
        con.execute("SELECT msg_open('local'), msg_enqueue('t', 1)").fetchall()
        self.assertFails(REFUSAL, self.without_target().execute, "SELECT count(*) FROM msg_jobs")
        con = self.without_target()
        os.environ["MSG_TARGET"] = "local"
        self.assertEqual(con.execute("SELECT count(*) FROM msg_jobs").fetchall(), [(1,)])

    def test_the_file_can_forget(self):
        db = self.db()
        db.con.executescript("CREATE TABLE app(x); INSERT INTO app VALUES (msg_enqueue('t', 1))")
        db.close()
        con = self.without_target()
        con.execute("DELETE FROM msg_store_destination")
        self.assertEqual(con.execute("SELECT count(*) FROM msg_jobs").fetchall(), [(0,)])

    def test_an_older_file_is_refused_if_it_has_only_an_outbox(self):
        db = self.db()
        db.rows("SELECT msg_create_tables()")
        db.close()
        self.plain().execute("DROP TABLE msg_store_destination")
        self.assertFails(REFUSAL, self.without_target().execute, "SELECT count(*) FROM msg_jobs")
        self.without_target().execute("SELECT msg_open('local'), msg_enqueue('t', 1)").fetchall()
        self.assertEqual(self.without_target().execute("SELECT count(*) FROM msg_jobs").fetchall(), [(1,)])

    def test_a_locked_file_gets_its_record_with_the_next_rows(self):
        writer = self.plain()
        writer.executescript("CREATE TABLE app(x); BEGIN IMMEDIATE")
        db = self.db()
        writer.execute("COMMIT")
        self.assertEqual(self.tables(), ["app"])
        db.rows("INSERT INTO app(rowid, x) VALUES (7, msg_enqueue('t', 1))")
        self.assertEqual(db.one("SELECT last_insert_rowid()"), 7)
        self.assertEqual(len(db.rows(RECORDS)), 1)

    def test_a_file_with_one_connection_is_recorded(self):
        con = support.connect(self.path)
        con.executescript("PRAGMA locking_mode = exclusive; SELECT msg_open()")
        self.assertEqual(len(con.execute(RECORDS).fetchall()), 1)
        con.close()

    def test_a_node_that_may_not_write_the_file_records_nothing(self):
        self.db(None, {"outbox": False}).enqueue("t")
        self.db(None, {"read_only": True})
        con = support.connect(self.path)
        self.addCleanup(con.close)
        con.executescript("PRAGMA query_only = 1; SELECT count(*) FROM msg_jobs; PRAGMA query_only = 0")
        con.set_authorizer(lambda _, name, *__: sqlite3.SQLITE_DENY if name == "msg_store_destination" else 0)
        con.execute("SELECT msg_open()").fetchall()
        self.assertEqual(self.tables(), [])


@support.fresh_database
class Addresses(Case):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE app(x)")
        self.server = mongod.shared_uri().partition("://")[2].partition("/")[0]

    def address(self, database=None):
        """Returns another spelling of the server's address, and its proxy."""
        proxy = Between(self.server)
        return f"mongodb://{self.enterContext(proxy)}/{database or self.database}?directConnection=true", proxy

    def process(self, target, **options):
        worker = self.worker(None, {"read_only": True})
        worker.rows("SELECT msg_open(?, ?)", target, json.dumps(options))
        return worker

    def connection(self, target, **options):
        con = support.connect(self.path)
        self.addCleanup(con.close)
        con.execute("SELECT msg_open(?, ?)", [target, json.dumps(options)]).fetchall()
        return con

    def strand(self, *values):
        """Leaves committed jobs of one group in the outbox, under an address that is then given up."""
        target, proxy = self.address()
        proxy.refuse(lambda command: b"outbox:" in command.body, DENIED)
        worker = self.process(target, offline=True)
        worker.rows("SELECT count(*) FROM msg_jobs")  # The node learns the id, but no commit waits for the server.
        for value in values:
            worker.rows("""INSERT INTO app VALUES (msg_enqueue('t', ?, '{"group": "g"}'))""", value)
        worker.kill()
        clock.advance(2000)

    def stored(self, collection="msg"):
        return [int(message["value"]) for message in self.find({"topic": "t"}, collection)]

    def stranded(self, con):
        return con.execute("SELECT value FROM msg_doctor WHERE item = 'outbox of another queue'").fetchall()

    def test_the_rows_of_former_addresses_arrive_once_and_in_order(self):
        self.strand(1, 2)
        self.strand(3)
        db = self.db()
        db.rows("""INSERT INTO app VALUES (msg_enqueue('t', 4, '{"group": "g"}'))""")
        self.assertEqual((db.one("SELECT msg_flush()"), self.stored()), (0, [1, 2, 3, 4]))
        db.close()
        self.assertEqual(self.plain().execute("SELECT count(*) FROM msg_store_outbox").fetchall(), [(0,)])

    def test_the_file_forgets_old_addresses_that_have_no_rows(self):
        self.db(None, {"queue": "other"}).close()
        self.strand(1)
        plain = self.plain()
        other, stranded = plain.execute(RECORDS)
        unused = [(f"host{i}/{self.database}#standard#msg", stranded[1]) for i in range(4)]
        plain.executemany("INSERT INTO msg_store_destination VALUES (?, ?)", unused)
        db = self.db()
        self.assertEqual(db.rows(RECORDS)[:-1], [other, stranded, *unused[2:]])
        self.assertEqual((db.one("SELECT msg_flush()"), self.stored()), (0, [1]))

    def test_a_reader_shows_them_as_its_own(self):
        self.strand(1, 2)
        reader = self.db(None, {"read_only": True})
        self.assertEqual(reader.one("SELECT count(*) FROM msg_pending"), 2)
        self.assertEqual(self.stranded(reader.con), [])

    def test_an_offline_node_delivers_them_before_its_own(self):
        self.strand(1, 2)
        target, proxy = self.address()
        outage = proxy.refuse("aggregate", DENIED)
        con = self.connection(target, offline=True)
        con.execute("""INSERT INTO app VALUES (msg_enqueue('t', 3, '{"group": "g"}'))""")
        self.assertEqual(self.stored(), [])
        outage.end()
        until(lambda: con.execute("SELECT msg_flush()").fetchall() == [(0,)])
        self.assertEqual(self.stored(), [1, 2, 3])

    def test_an_offline_node_without_rows_of_its_own_asks_for_them(self):
        self.strand(1, 2)
        target, proxy = self.address()
        outage = proxy.refuse("aggregate", DENIED)
        con = self.connection(target, offline=True)
        # They count as one entry until the server has told whose they are.
        self.assertEqual(con.execute("SELECT msg_flush(50), count(*) FROM msg_pending").fetchall(), [(1, 0)])
        outage.end()
        until(lambda: self.stored() == [1, 2])

    def test_another_queue_of_the_same_name_does_not_get_them(self):
        self.strand(1)
        self.admin.update(self.database, "msg_keys", {"_id": "queue"}, {"$set": {"id": 7}})
        con = self.connection(self.address()[0])
        self.assertEqual((con.execute("SELECT msg_flush()").fetchall(), self.stored()), ([(0,)], []))
        self.assertEqual(len(self.stranded(con)), 1)

    def test_another_layout_does_not_get_them(self):
        self.strand(1)
        con = self.connection(self.address()[0], layout="multi")
        self.assertEqual(con.execute("SELECT msg_flush()").fetchall(), [(0,)])
        self.assertEqual((self.stored(), self.stored("msg_t"), len(self.stranded(con))), ([], [], 1))

    def test_a_job_commits_once_through_two_spellings(self):
        other = self.connection(self.address()[0])
        other.execute("SELECT msg_enqueue('t', 1)").fetchall()
        (claim,) = other.execute("SELECT id, token FROM msg_claim('t', 1, '1h')")
        target, proxy = self.address()
        first = self.process(target)
        proxy.refuse(lambda command: b"outbox:" in command.body, DENIED)
        first.start("INSERT INTO app VALUES (msg_ack(?, ?))", *claim)
        until(lambda: self.plain().execute("SELECT x FROM app").fetchall())
        first.kill()
        clock.advance(2000)
        with self.assertRaisesRegex(sqlite3.Error, "LOCKED"):
            other.executescript("BEGIN; INSERT INTO app VALUES (2)")
            other.execute("INSERT INTO msg_acks(id, token) VALUES (?, ?)", claim)
            other.execute("COMMIT")
        other.rollback()
        self.assertEqual(other.execute("SELECT x FROM app").fetchall(), [(1,)])

    def test_an_offline_node_takes_its_layout_from_the_file(self):
        self.connection(self.address()[0], layout="multi").close()
        con = self.connection(self.address()[0], offline=True)
        self.assertEqual(con.execute("SELECT msg_config('layout')").fetchall(), [("multi",)])

    def test_a_queue_that_is_created_again_takes_its_layout_from_the_file(self):
        self.connection(self.address()[0], layout="multi").close()
        self.admin.delete(self.database, "msg_keys", {})
        self.connection(self.address()[0])
        self.assertEqual(self.find({"_id": "queue"}, "msg_keys")[0]["layout"], "multi")

    def test_an_offline_node_that_has_guessed_wrongly_loses_nothing(self):
        self.db(None, {"layout": "multi"}, self.path + ".other")
        target, _ = self.address()
        guesser = self.process(target, offline=True)
        guesser.rows("SELECT msg_enqueue('t', 1)")
        error = until(lambda: guesser.rows("SELECT last_error FROM msg_pending")[0][0])
        self.assertIn("open it again with the setting layout 'multi'", error)
        guesser.kill()
        clock.advance(2000)
        con = self.connection(target, offline=True, layout="multi")
        self.assertEqual(con.execute("SELECT msg_flush(20000)").fetchall(), [(0,)])
        self.assertEqual((self.stored(), self.stored("msg_t")), ([], [1]))

    def test_an_offline_node_records_the_id_when_it_closes(self):
        target, proxy = self.address()
        outage = proxy.refuse("aggregate", DENIED)
        con = self.connection(target, offline=True)
        con.execute("SELECT msg_enqueue('t', 1)").fetchall()
        self.assertIsNone(con.execute(RECORDS).fetchall()[0][1])
        outage.end()
        until(lambda: con.execute("SELECT msg_flush()").fetchall() == [(0,)])
        con.close()
        (document,) = self.find({"_id": "queue"}, "msg_keys")
        self.assertEqual(self.plain().execute(RECORDS).fetchall()[0][1], document["id"])


if __name__ == "__main__":
    main()
