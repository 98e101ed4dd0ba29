"""msg_contains follows the rule of PostgreSQL's @>, as a function and as a condition of a claim."""

import json
import sqlite3

import support
from support import HOUR_MS


class Function(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db()

    def check(self, expected, *pairs):
        for value, part in pairs:
            with self.subTest(value=value, part=part):
                self.assertEqual(self.me.one("SELECT msg_contains(?, ?)", value, part), expected)

    def members(self, expected, *pairs):
        self.check(expected, *((f'{{"a": {value}, "z": 0}}', f'{{"a": {part}}}') for value, part in pairs))

    def test_objects_and_arrays_contain_their_parts(self):
        self.check(1, ("{}", "{}"), (' {"a" : 1, "b": 2}\n', '{"b":2}'), ('{"b": 2, "a": 1}', '{"a": 1, "b": 2}'))
        self.check(0, ('{"a": 1}', '{"a": 1, "b": 2}'), ('{"x": {"a": 1}}', '{"a": 1}'), ('[{"a": 1}]', '{"a": 1}'))
        self.members(1, ("[1, 2, 3]", "[3, 1, 1]"), ("[1]", "[]"), ('{"b": 1}', "{}"), ("[1, [2, 3]]", "[[3]]"))
        self.members(1, ('[{"b": 1, "c": 2}, {"d": 3}]', '[{"d": 3}, {"c": 2}]'), ("null", "null"), ("true", "true"))
        self.members(0, ("[1, 2]", "1"), ("1", "[1]"), ("[1, [2]]", "[2]"), ("{}", "[]"), ("[]", "{}"))
        self.members(0, ('[{"b": 1}, {"c": 2}]', '[{"b": 1, "c": 2}]'), ("true", "1"), ("false", "null"), ('"1"', "1"))
        self.check(0, ("{}", '{"a": null}'))

    def test_numbers_are_compared_exactly_in_any_spelling(self):
        self.members(1, ("4711", "4711.00"), ("4.711E+3", "4711"), ("-0.0", "0e9"), ("0.05", "500e-4"), ("100", "1e2"))
        self.members(0, ("9007199254740993", "9007199254740992"), ("1e400", "1e401"), ("10", "1"), ("-1", "1"))
        self.members(0, ("0.1", "0.10000000000000000001"), ("47.11", "4711"), ("101", "11"))

    def test_strings_are_compared_by_their_characters(self):
        self.members(1, (r'"M\u00FCller"', '"Müller"'), ('"😀"', r'"\ud83d\ude00"'), (r'"\/\n"', r'"/\u000a"'))
        self.members(0, ('"ab"', '"a"'), ('"a"', '"A"'), (r'"a\u0000b"', r'"a\u0000c"'), (r'"\\n"', r'"\n"'))
        self.check(1, (r'{"\u0061": 1}', '{"a": 1}'), ('{"": 1, "a.b": 2}', '{"a.b": 2, "": 1}'))

    def test_the_last_of_two_equal_keys_counts(self):
        self.check(1, ('{"a": 1, "a": 2}', '{"a": 2}'), ('{"a": 2}', '{"a": 1, "a": 2}'))
        self.check(0, ('{"a": 1, "a": 2}', '{"a": 1}'), ('{"a": 1}', '{"a": 1, "a": 2}'))

    def test_a_value_that_is_not_json_contains_nothing(self):
        broken = ["", "x", "{", '{"a": 1,}', "{a: 1}", '{"a": 01}', '{"a": 1.}', '{"a": NaN}', "{}x", "{}\0", "{}{}"]
        broken += [r'{"a": "\x"}', r'{"a": "\u12"}', '{"a": "\n"}', '{"a": "\\', '{"a" 1}', '{"a": [1}}', '{"a": tru}']
        deep = '{"a":' * 1001 + "1" + "}" * 1001
        self.check(0, *((value, "{}") for value in [None, 1, 1.5, b"", b"\xff\xfe\0", b"\xcc\xff", deep, *broken]))
        self.check(1, (deep[5:-1], deep[5:-1]))

    def test_json_in_a_blob_counts(self):
        self.check(1, (b'{"a": 1}', '{"a": 1}'), ('{"a": 1}', b'\xef\xbb\xbf{"a": 1}'))
        if sqlite3.sqlite_version_info >= (3, 45):
            self.assertEqual(self.me.one("SELECT msg_contains(jsonb_object('a', 1), jsonb_object('a', 1))"), 1)

    def test_the_argument_must_be_an_object_even_without_rows(self):
        for bad in None, 1, "", "[]", '"a"', "{a: 1}", b"\xff":
            for sql in (
                "SELECT msg_contains(NULL, ?)",
                *(
                    f"SELECT id FROM {table} WHERE msg_contains(value, ?)"
                    for table in ("msg_jobs", "msg_messages", "msg_runs", "msg_claim('t')")
                ),
            ):
                with self.subTest(sql, bad=bad):
                    self.assertFails("INVALID: msg_contains: the second argument", self.me.rows, sql, bad)

    def test_it_is_an_ordinary_function(self):
        self.me.con.executescript("""
            PRAGMA trusted_schema = OFF;
            CREATE TABLE orders(body);
            CREATE INDEX paid ON orders(body) WHERE msg_contains(body, '{"paid": true}');
            INSERT INTO orders VALUES ('{"paid": true}'), ('text');""")
        self.assertEqual(self.me.column("SELECT msg_contains(body, '{\"paid\": true}') FROM orders"), [1, 0])


class Tables(support.Case):
    def setUp(self):
        super().setUp()
        self.me = self.db()
        self.me.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        for value in "not JSON", '{"kind": "sms"}', None, '{"kind": "mail"}', '{"kind": "Mäil"}':
            self.me.enqueue("t", value, map={"of": value})

    def test_a_claim_leaves_the_other_jobs_alone(self):
        # A job that SQLite drops after its lease would use up the count of 1.
        for attempts, count in enumerate((9, 1), start=1):
            sql = f"SELECT value, id FROM msg_claim('t', {count}, '1h') WHERE MSG_CONTAINS({{}}, ?) LIMIT 1"
            self.assertEqual(self.me.column(sql.format("value"), '{"kind": "mail"}'), ['{"kind": "mail"}'])
            self.assertEqual(self.me.column(sql.format("map"), '{"of": null}'), [None])
            counted = self.me.column("SELECT attempts FROM msg_jobs ORDER BY seq")
            self.assertEqual(counted, [0, 0, attempts, attempts, 0])
            self.me.rows("DELETE FROM msg_locks")

    def test_each_table_passes_the_terms_to_the_store(self):
        self.me.rows("SELECT msg_reject(id, 'bad', token) FROM msg_claim('t', 9, ?)", HOUR_MS)
        terms = {"contains": "msg_contains(value, ?)", "like": "value LIKE ?", "glob": "value GLOB ?"}
        for table in "msg_jobs", "msg_messages", "msg_runs":
            for word, term in terms.items():
                sql = f"SELECT value FROM {table} WHERE topic = 't' AND {term}"
                self.assertEqual(self.me.column(sql, '{"kind": "sms"}'), ['{"kind": "sms"}'])
                self.assertIn(f"value~{word}", self.me.rows(f"EXPLAIN QUERY PLAN {sql}", "{}")[0][3])

    def test_a_replaced_like_sees_every_value(self):
        self.me.con.create_function("like", 2, lambda pattern, text: pattern in str(text).replace("ä", "a"))
        self.assertEqual(self.me.column("SELECT value FROM msg_jobs WHERE value LIKE 'Mail'"), ['{"kind": "Mäil"}'])
        self.assertEqual(self.me.one("SELECT count(id) FROM msg_claim('t', 9) WHERE value LIKE 'Mail'"), 1)

    def test_a_join_may_supply_the_argument(self):
        wanted = json.dumps([{"kind": "mail"}, {"kind": "fax"}, {"kind": "sms"}])
        sql = "SELECT j.value ->> 'kind' FROM json_each(?) w CROSS JOIN msg_jobs j ON msg_contains(j.value, w.value)"
        self.assertEqual(self.me.column(sql, wanted), ["mail", "sms"])


if __name__ == "__main__":
    support.main()
