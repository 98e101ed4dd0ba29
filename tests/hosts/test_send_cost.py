"""What a send costs on the local store, counted in statements, and what a first send leaves out."""
# test-labels: local-only
import support

SENDS = ("INSERT INTO msg_jobs(topic, value) VALUES ('t', 1)", "SELECT msg_enqueue('t', 1)")


def statements(db, *sqls):
    traced = []
    db.con.set_trace_callback(traced.append)
    for sql in sqls:
        db.rows(sql)
    db.con.set_trace_callback(None)
    return traced


class NewFile(support.Case):
    def test_the_first_call_inside_begin_waits_for_another_writer(self):
        calls = (*SENDS, "SELECT msg_send('t', 1)", "SELECT msg_listen('t')", "SELECT msg_open()")
        for journal in ("wal", "delete"):
            for i, call in enumerate(calls):
                for other in ("INSERT INTO app VALUES (1)", SENDS[0]):
                    with self.subTest(journal=journal, call=call, other=other):
                        self.wait_for(f"{self.path}.{journal}{i}{len(other)}", journal, call, other)

    def wait_for(self, path, journal, call, other):
        writer = self.db(path=path)
        writer.con.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE app(x)")
        db = self.db(path=path, timeout=0)
        writer.con.executescript(f"BEGIN IMMEDIATE; {other}")
        attempts = []

        def commit_at_the_third_attempt(sql):
            attempts.append("SAVEPOINT" in sql)
            if sum(attempts) == 3 and writer.con.in_transaction:
                writer.rows("COMMIT")

        if call == SENDS[0]:  # SQLite itself takes the lock for this one, by its busy timeout.
            writer.rows("COMMIT")
        db.con.set_trace_callback(commit_at_the_third_attempt)
        db.con.executescript(f"BEGIN; {call}; COMMIT")
        self.assertEqual(db.one("SELECT count(*) FROM msg_jobs"), (call in SENDS) + (other in SENDS))
        self.assertFalse(writer.con.in_transaction)


class Sends(support.Case):
    def test_an_insert_tries_no_savepoint(self):
        db = self.db("me")
        db.rows(SENDS[0])
        self.assertEqual([sql for sql in statements(db, SENDS[0]) if "SAVEPOINT" in sql], [])


if __name__ == "__main__":
    support.main()
