"""Each case fails if SQLite changes a behaviour that we rely on, although SQLite does not promise it.

The gate also runs this file on the oldest and the newest SQLite. docs/internals/protocols.md lists the assumptions.
"""

# test-labels: one-layout
import sqlite3
import unittest

import support

LOCAL = "Only the local store writes the host's file."


@support.local_only(LOCAL)
class Bytecode(support.Case):
    def with_rows(self) -> support.Db:
        db = self.db()
        db.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE app(x); INSERT INTO app VALUES (1), (2), (3)")
        return db

    def has_temp_tables(self, db: support.Db) -> bool:
        return bool(db.rows("SELECT 1 FROM temp.sqlite_schema WHERE name = 'msg_messages'"))

    def test_the_temp_tables_wait_for_a_statement_that_has_yet_to_open_a_table(self) -> None:
        db = self.with_rows()
        rows = db.con.execute("SELECT 0 UNION ALL SELECT 0 UNION ALL SELECT x FROM app")
        db.enqueue("t")
        self.assertFalse(self.has_temp_tables(db))
        self.assertEqual([x for x, in rows], [0, 0, 1, 2, 3])
        db.enqueue("t")
        self.assertTrue(self.has_temp_tables(db))

    def test_a_statement_that_has_returned_a_row_does_not_start_again(self) -> None:
        db = self.with_rows()
        self.assertEqual(db.column("SELECT 'first' UNION ALL SELECT value FROM msg_claim('t')"), ["first"])

    def test_a_query_that_cancels_finds_a_job_that_was_claimed_ahead(self) -> None:
        db = self.db()
        db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        db.rows("INSERT INTO msg_jobs(topic, value) SELECT 't', value FROM json_each('[1, 2, 3, 4, 5, 6]')")
        handler = "SELECT count(msg_cancel(id)) FROM msg_jobs WHERE :value = 3 AND value = 4 AND state = 'ready'"
        with support.clock.paused():  # The jobs take no time, so the second claim has several.
            db.one("SELECT msg_work('t', ?, json_object('idle_ms', 0))", handler)
        self.assertEqual(db.column("SELECT value FROM msg_runs WHERE outcome = 'cancelled'"), [4])

    def test_a_send_leaves_a_stale_snapshot_only_if_no_statement_reads_the_file(self) -> None:
        db, other = self.with_rows(), self.db()
        db.con.executescript("SELECT msg_open(); CREATE TEMP TABLE elsewhere AS SELECT * FROM app")
        rows = db.con.execute("SELECT x FROM app")
        other.enqueue("t", 1)
        self.assertFails("BUSY", db.enqueue, "t", 2)
        rows.close()
        rows = db.con.execute("SELECT x FROM elsewhere")
        db.rows("SELECT x FROM app")
        other.enqueue("t", 3)
        db.enqueue("t", 4)
        rows.close()
        self.assertEqual(other.column("SELECT value FROM msg_jobs ORDER BY seq"), [1, 3, 4])


@support.local_only(LOCAL)
class Restart(support.Case):
    INSERT = "INSERT INTO msg_messages(topic, value) SELECT 't', id FROM orders"

    def sender_and_writer(self, mode: str, timeout_ms: int) -> tuple[support.Db, support.Db]:
        path = f"{self.path}.{mode}"
        writer = self.db(path=path, load=False, timeout=0)
        writer.con.executescript(f"PRAGMA journal_mode = {mode}; CREATE TABLE orders AS SELECT 1 AS id")
        sender = self.db("a", {"busy_timeout_ms": timeout_ms}, path=path, timeout=0)
        writer.con.executescript("BEGIN IMMEDIATE; INSERT INTO orders VALUES (2)")
        return sender, writer

    def test_an_insert_that_reads_the_file_starts_again_after_another_commit(self) -> None:
        sender, writer = self.sender_and_writer("wal", 1000 * support.PATIENCE_S)

        def commit_when_the_sender_waits(sql: str) -> None:
            if "busy_timeout" in sql and writer.con.in_transaction:
                writer.rows("COMMIT")

        sender.con.set_trace_callback(commit_when_the_sender_waits)
        sender.rows(self.INSERT)
        self.assertEqual(sender.column("SELECT value FROM msg_messages ORDER BY seq"), [1, 2])

    def test_the_wait_ends_before_sqlite_stops_starting_again(self) -> None:
        for mode in "wal", "delete":
            sender, _ = self.sender_and_writer(mode, 400)
            self.assertFails("msg: BUSY", sender.rows, self.INSERT)


@support.mongodb_only("Only the outbox asks whether a file has changed.")
@unittest.skipIf(sqlite3.sqlite_version_info < (3, 39), "This SQLite cannot list its files, so we never ask.")
class ChangedFile(support.Case):
    def test_the_outbox_is_in_the_file_whose_rows_have_changed(self) -> None:
        for mode in "wal", "delete", "off":
            with self.subTest(mode):
                db = self.db(path=f"{self.path}.{mode}")
                # In the exclusive mode, the journal stays open after a commit, so only the pragma can tell.
                db.con.executescript(f"""
                    ATTACH '{db.path}.shop' AS shop; PRAGMA journal_mode = {mode}; PRAGMA locking_mode = exclusive;
                    CREATE TABLE app(x); CREATE TABLE shop.orders(x);
                    BEGIN IMMEDIATE; INSERT INTO orders VALUES (1); SELECT msg_enqueue('t', 1); COMMIT""")
                self.assertEqual(db.column("SELECT schema FROM pragma_table_list('msg_store_outbox')"), ["shop"])
                self.assertEqual([db.one(f"PRAGMA {name}.journal_mode") for name in ("main", "shop")], [mode, mode])
                db.close()


if __name__ == "__main__":
    support.main()
