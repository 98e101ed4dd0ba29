"""What a transaction has received is seen only once it commits, and comes again after a rollback."""

import json

import support

SEND = "INSERT INTO msg_messages(topic, value, ttl_ms) SELECT 't', value, '1h' FROM json_each(?)"
READERS = "SELECT processed_by FROM msg_messages WHERE topic = 't' ORDER BY value"


class Receiving(support.Case):
    def setUp(self):
        super().setUp()
        self.sender = self.db("sender")
        self.sender.rows("PRAGMA journal_mode = wal")
        self.reader = self.db("reader")
        self.reader.one("SELECT msg_listen('t')")

    def send(self, *values):
        self.sender.rows(SEND, json.dumps(values))

    def readers(self):
        return [json.loads(names) for names in self.sender.column(READERS)]


class Rollback(Receiving):
    def test_every_form_gives_its_messages_back(self):
        self.send(1, 2)
        self.sender.send("t", 3, recipient="reader", ttl_ms="1h", delete_after_processing=True)
        forms = ["SELECT value FROM msg_await('t', 0)", "SELECT value FROM msg_await('t', '1m', 9) LIMIT 9",
                 "SELECT msg_await('t', '1m') ->> 'value' FROM json_each('[1, 2, 3]')"]
        for form in forms:
            self.reader.rows("BEGIN")
            self.assertEqual(self.reader.column(form), [1, 2, 3], form)
            self.assertEqual(self.reader.values("t"), [], form)
            self.assertEqual(self.readers(), [[], [], []], form)
            self.reader.rows("ROLLBACK")
        self.reader.rows("BEGIN")
        self.assertEqual(self.reader.values("t"), [1, 2, 3])
        self.reader.rows("COMMIT")
        self.assertEqual(self.reader.values("t"), [])
        self.assertEqual(self.readers(), [["reader"], ["reader"]])

    def test_a_savepoint_gives_back_only_its_own_messages(self):
        self.send(1, 2, 3, 4)
        self.reader.rows("BEGIN")
        self.assertEqual(self.reader.values("t", most=1), [1])
        self.reader.rows("SAVEPOINT outer")
        self.assertEqual(self.reader.values("t", most=1), [2])
        self.reader.rows("SAVEPOINT inner")
        self.assertEqual(self.reader.values("t", most=1), [3])
        self.reader.rows("RELEASE inner")
        self.reader.rows("ROLLBACK TO outer")
        self.assertEqual(self.reader.values("t", most=1), [2])
        self.reader.rows("COMMIT")
        self.assertEqual(self.readers(), [["reader"], ["reader"], [], []])
        self.assertEqual(self.reader.values("t"), [3, 4])

    def test_a_failed_statement_gives_its_messages_back(self):
        self.reader.rows("CREATE TABLE inbox(value CHECK (value < 3))")
        self.send(1, 2, 3)
        store = "INSERT INTO inbox SELECT value FROM msg_await('t', 0)"
        self.assertFails("CHECK", self.reader.rows, store)
        self.reader.rows("BEGIN")
        self.assertEqual(self.reader.values("t", most=1), [1])
        self.assertFails("CHECK", self.reader.rows, store)
        self.reader.rows("COMMIT")
        self.assertEqual(self.reader.values("t"), [2, 3])

    def test_answers_come_again(self):
        request = self.reader.send("question", ttl_ms="1h", recipient="sender")
        self.sender.one("SELECT msg_reply(id, 'yes') FROM msg_await('question', '1m')")
        for ending in ("ROLLBACK", "COMMIT"):
            self.reader.rows("BEGIN")
            self.assertEqual(self.reader.one("SELECT msg_answers(?, '15s')", request), "yes")
            self.reader.rows(ending)
        self.assertIsNone(self.reader.one("SELECT msg_answers(?, 0)", request))

    def test_an_update_of_processed_by_follows_its_transaction(self):
        self.send(1, 2)
        mark = "UPDATE msg_messages SET processed_by = '[\"reader\"]' WHERE topic = 't' AND value = ?"
        for value, ending in (1, "ROLLBACK"), (2, "COMMIT"):
            self.sender.rows("BEGIN")
            self.sender.rows(mark, value)
            self.sender.rows(ending)
        self.assertEqual(self.readers(), [[], ["reader"]])
        self.assertEqual(self.reader.values("t"), [1])


class Endings(Receiving):
    def test_closing_the_connection_gives_the_messages_back(self):
        self.send(1)
        closing = self.db("reader")
        closing.rows("BEGIN")
        self.assertEqual(closing.values("t"), [1])
        closing.close()
        self.assertEqual(self.reader.values("t"), [1])

    def test_the_transaction_decides_after_its_node_is_closed(self):
        self.send(1)
        for ending, readers in ("ROLLBACK", []), ("COMMIT", ["reader"]):
            self.reader.open("reader")
            self.reader.rows("BEGIN")
            self.assertEqual(self.reader.values("t"), [1])
            self.reader.one("SELECT msg_close()")
            self.reader.rows(ending)
            self.assertEqual(self.readers(), [readers])

    def test_a_process_that_is_killed_before_its_commit_has_seen_nothing(self):
        killed = self.worker("killed")
        killed.one("SELECT msg_listen('t')")
        self.send(1)
        killed.rows("BEGIN")
        self.assertEqual(killed.rows("SELECT value FROM msg_await('t', '15s')"), [[1]])
        killed.rows(READERS)  # This read waits until the server has every mark that is due.
        killed.kill()
        self.assertEqual(self.db("killed").values("t"), [1])

    def test_a_rollback_wakes_another_connection_of_the_node(self):
        other = self.db("reader")
        other.values("t")
        self.send(1)
        self.reader.rows("BEGIN")
        self.assertEqual(self.reader.values("t"), [1])
        waiting = other.running("SELECT msg_await('t', '15s') ->> 'value'")
        self.assertEqual(self.readers(), [[]])
        self.reader.rows("ROLLBACK")
        self.assertEqual(waiting.result(support.WAKE_S), [(1,)])

    def test_the_answer_to_a_call_does_not_come_again(self):
        serving = self.sender.running("""SELECT msg_serve('double', 'SELECT 2 * :value', '{"max": 1}')""")
        self.reader.rows("BEGIN")
        self.assertEqual(self.reader.one("SELECT msg_call('double', 21, '15s')"), 42)
        self.reader.rows("ROLLBACK")
        serving.result()
        self.assertEqual(self.reader.values(), [])

    def test_a_transaction_takes_more_messages_than_may_wait_for_their_marks(self):
        values = list(range(7000))
        self.send(*values)
        take = "SELECT value FROM msg_await('t', 0, 1000) LIMIT 1000"
        for ending in ("ROLLBACK", "COMMIT"):
            self.reader.rows("BEGIN")
            taken = [value for batch in iter(lambda: self.reader.column(take), []) for value in batch]
            self.assertEqual(taken, values)
            self.reader.rows(ending)
        self.assertEqual(self.reader.column(take), [])


if __name__ == "__main__":
    support.main()
