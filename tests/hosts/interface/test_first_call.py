"""What works as the first call of a connection: receiving inside BEGIN, and the shell's .import."""

# test-labels: one-layout
import subprocess
import time
from pathlib import Path

from support import MSG_SO, SQLITE3, Background, Case, connect, fresh_database, main


@fresh_database
class InsideBegin(Case):
    def test_a_table_form_waits_for_the_write_lock(self):
        def work(con, form):
            con.execute("BEGIN")
            rows = con.execute(f"SELECT value FROM {form}").fetchall()
            con.execute("INSERT INTO done VALUES (1)")
            con.execute("COMMIT")
            return rows

        db = self.db()
        db.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(x)")
        db.enqueue("t", "job")
        for form, wanted in (("msg_claim('t')", [("job",)]), ("msg_await('t', 1)", [])):
            con = connect(self.path, timeout=20)
            self.addCleanup(con.close)
            db.con.executescript("BEGIN; INSERT INTO done VALUES (0)")
            worker = Background(work, con, form)
            time.sleep(0.2)  # There is no event for a connection that meets the lock.
            db.rows("COMMIT")
            self.assertEqual(worker.result(), wanted)

    def test_a_reply_to_a_message_of_another_node_waits_for_the_write_lock(self):
        db, replier = self.db(), self.db()
        db.con.executescript("PRAGMA journal_mode = wal; CREATE TABLE done(x)")
        question = db.enqueue("t", "job")
        replier.enqueue("other", "opens the node")
        db.con.executescript("BEGIN; INSERT INTO done VALUES (0)")
        worker = Background(replier.con.executescript, f"BEGIN; SELECT msg_reply('{question}', 7); COMMIT")
        time.sleep(0.2)  # There is no event for a connection that meets the lock.
        db.rows("COMMIT")
        worker.result()
        self.assertEqual(db.column("SELECT value FROM msg_messages WHERE in_answer_to = ?", question), [7])

    def test_loading_leaves_a_new_database_configurable(self):
        con = connect(self.path)
        self.addCleanup(con.close)
        con.executescript("PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(x)")
        self.assertEqual(con.execute("PRAGMA encoding").fetchall(), [("UTF-16le",)])


@fresh_database
class Import(Case):
    def shell(self, csv, *commands):
        Path(self.directory, "in.csv").write_bytes(csv.encode("utf-8-sig"))
        command = [SQLITE3, self.path, f".load {MSG_SO}", *commands]
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False).stderr

    def test_jobs_with_options(self):
        errors = self.shell(
            'value,topic,ttl_ms,group\r\n"a,b",t,10m,7\r\nc,t,,\r\n',
            'CREATE VIRTUAL TABLE temp.j USING msg_jobs(value, topic, ttl_ms, "group")',
            ".import --csv --skip 1 in.csv j",
        )
        self.assertEqual(errors, "")
        found = self.db().rows('SELECT topic, value, ttl_ms, "group" FROM msg_jobs ORDER BY value')
        self.assertEqual(found, [("t", "a,b", 600000, "7"), ("t", "c", None, None)])

    def test_an_import_without_columns_fails_and_its_remedy_works(self):
        csv, load = "t,a\nt,b\n", ".import --csv in.csv msg_jobs"
        errors = self.shell(csv, load, "SELECT * FROM msg_topics")
        if "enqueued nothing" not in errors:  # An older shell finds the table, and gives it the topic as the id.
            self.assertIn("'t', no message id", errors)
            errors = self.shell("", 'CREATE TABLE "msg_jobs"(\n"t", "a")', "SELECT * FROM msg_topics")
        remedy = errors.split("enqueued nothing: run ")[1].split(" and import")[0]
        self.assertEqual(self.shell(csv, remedy, load, "SELECT * FROM msg_topics"), "")
        self.assertEqual([job["value"] for job in self.db().claims("t")], ["a", "b"])

    def test_only_a_table_that_the_shell_just_made_is_blamed_on_the_import(self):
        call, imported = "SELECT * FROM msg_topics", 'CREATE TABLE "msg_jobs"(\n"t", "a")'
        self.assertIn("main.msg_messages", self.shell("", imported.replace("jobs", "messages"), call))
        self.assertEqual(self.shell("", call, "CREATE TABLE msg_jobs(x)", call, "DROP TABLE msg_jobs"), "")
        self.assertIn("enqueued nothing", self.shell("", imported, call))
        self.assertIn("rename that table first", self.shell("", call))
        reader = self.db(options={"read_only": True})
        self.assertIn(("ordinary table", "msg_jobs"), reader.rows("SELECT item, value FROM msg_doctor"))


if __name__ == "__main__":
    main()
