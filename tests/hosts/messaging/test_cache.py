"""Cache synchronisation between nodes of this extension."""
import json

from support import Case, clock, local_only, main


def sync(db, timeout_ms=0):
    return db.one("SELECT msg_cache_sync(?)", timeout_ms)


def fill(db):
    db.rows("INSERT OR IGNORE INTO users VALUES (1), (2), (3)")


def keys(db):
    return db.column("SELECT id FROM users ORDER BY id")


class Cache(Case):
    def setUp(self):
        super().setUp()
        self.sender = self.db("sender")

    def cache(self, schema="temp", **options):
        db = self.db("reader", options)
        db.rows(f"CREATE TABLE {schema}.users(id INTEGER PRIMARY KEY)")
        self.assertEqual(db.one("SELECT msg_cache_register('User', 'users', 'id')"), 1)
        fill(db)
        return db

    def invalidate(self, ids=None, name="User"):
        return self.sender.one("SELECT msg_cache_invalidate(?, ?)", name, ids)

    def test_notices_delete_rows_and_are_answered(self):
        db = self.cache("main")
        cleared = "cache cleared for type: User"
        for answers in False, True:
            db.one("SELECT msg_config('cache_commit_messages', ?)", answers)
            for name, ids, count, left, text in (
                    ("User", 2.0, 1, [1, 3], cleared), ("User", '[1, "3", 9]', 1, [2], cleared),
                    ("User", None, 1, [], cleared), ("Other", 1, 0, [1, 2, 3], "class not found: Other"),
                    ("ALL", None, 1, [], "cache completely cleared")):
                fill(db)
                notice = self.invalidate(ids, name)
                self.assertEqual((sync(db), keys(db), sync(db)), (count, left, 0))
                self.assertEqual(
                    self.sender.rows("SELECT topic, in_answer_to, value, msg FROM msg_await(NULL, 0, 9)"),
                    [("clearCacheAnswer", notice, "reader", text)] if answers or name == "ALL" else [])

    def test_keys_of_every_affinity_and_odd_names(self):
        db, odd = self.db(), 'ü"\\\n\'); --'
        for affinity in "", "TEXT", "INTEGER", "NUMERIC":
            table = f'"a.""{affinity}"'
            db.rows(f'CREATE TABLE {table}("k""" {affinity} UNIQUE)')
            db.one("SELECT msg_cache_register('User', ?, ?)", f'main.a."{affinity}', 'k"')
            db.rows(f"INSERT INTO {table} VALUES (0), (7), ('8'), (9), (?), (?)", odd, 2**63 - 1)
            self.invalidate(json.dumps(["7", 8, "9x", 2**63 - 1]))
            self.invalidate(odd)
            self.assertEqual(sync(db), 2)
            self.assertEqual([str(k) for k in db.column(f"SELECT * FROM {table}")], ["0", "9"])

    def test_triggers_send_with_the_commit_and_never_echo(self):
        a, b = self.cache("main"), self.db()
        b.rows("CREATE TEMP TABLE users(id)")
        b.one("SELECT msg_cache_register('User', 'temp.users', 'id')")
        fill(b)
        for db in a, b:
            db.rows("CREATE TRIGGER t AFTER DELETE ON users BEGIN SELECT msg_cache_invalidate('User', old.id); END")
        waiting = b.running("SELECT msg_cache_sync(600000)")
        a.con.executescript("BEGIN; DELETE FROM users WHERE id = 1; ROLLBACK; DELETE FROM users WHERE id = 2")
        self.assertEqual((waiting.result(), keys(b), sync(a)), ([(1,)], [1, 3], 0))
        self.assertEqual(a.column("SELECT additional ->> 0 FROM msg_messages"), ["2"])

    def test_no_await_or_shared_name_takes_a_notice_away(self):
        a, b = self.cache(), self.cache()
        self.invalidate(1)
        self.assertIsNone(a.wait())
        self.assertEqual(a.values("*"), ["User"])
        self.assertEqual([(sync(db), keys(db)) for db in (a, b)], [(1, [2, 3])] * 2)
        a.close()
        b.close()
        self.assertEqual(self.sender.rows("SELECT * FROM msg_listeners WHERE pattern LIKE 'cache%'"), [])

    def test_a_backlog_is_applied_inside_a_transaction(self):
        db = self.cache("main")
        self.sender.rows("BEGIN")
        self.sender.rows("SELECT msg_cache_invalidate('User', value) FROM json_each(?)", str([*range(1102, 2, -1)]))
        self.sender.rows("COMMIT")
        self.assertEqual(self.sender.one("SELECT msg_flush()"), 0)
        db.rows("BEGIN")
        self.assertEqual(sync(db, 5000), 1100)
        db.rows("COMMIT")
        self.assertEqual((sync(db), keys(db)), (0, [1, 2]))

    def test_a_rollback_a_failure_and_a_restart_empty_the_cache(self):
        db = self.cache("main")
        self.invalidate(1)
        db.con.executescript("BEGIN; SELECT msg_cache_sync(); ROLLBACK")
        self.assertEqual((keys(db), sync(db), keys(db)), ([1, 2, 3], 1, []))
        for body, error in (("RAISE(ABORT, 'refused')", "refused"), ("msg_cache_unregister('User')", "trigger"),
                            ("msg_close()", "running statement")):
            fill(db)
            db.rows(f"CREATE TEMP TRIGGER t AFTER DELETE ON users BEGIN SELECT {body}; END")
            self.invalidate(1)
            self.assertFails(error, sync, db)
            db.rows("DROP TRIGGER t")
            self.assertEqual((sync(db), keys(db)), (1, []))
        fill(db)
        db.close()
        db = self.db("reader")
        db.one("SELECT msg_cache_register('User', 'users', 'id')")
        self.assertEqual((sync(db), keys(db)), (1, []))

    def test_a_pause_empties_the_cache_but_a_wait_does_not(self):
        db = self.cache()
        sync(db)
        db.one("SELECT msg_config('default_ttl_ms', 6000)")  # A pause of more than 5 s now empties the cache.
        self.assertEqual((sync(db, 5100), keys(db)), (0, [1, 2, 3]))
        clock.advance(5100)
        self.assertEqual((sync(db), keys(db)), (1, []))

    @local_only("only the local store counts its notices")
    def test_a_notice_that_expires_unread_empties_the_cache(self):
        db = self.cache()
        self.sender.rows("UPDATE msg_messages SET ttl = 1 WHERE id = ?", self.invalidate(1))
        clock.advance(10)
        self.assertEqual((sync(db), keys(db), sync(db)), (1, [], 0))

    def test_bad_input_changes_nothing(self):
        db = self.cache()
        db.rows("CREATE TEMP VIEW v AS SELECT 1 AS id")
        for call, error in (("register('T', 'none', 'id')", "no such table"), ("register('T', 'v', 'id')", "view"),
                            ("register('T', 'users', 'di')", "no such column"), ("sync(-1)", "timeout_ms"),
                            ("register('T', 'msg_jobs', 'id')", "extension"), ("invalidate('')", "cache type"),
                            ("register('ALL', 'users', 'id')", "every type"), ("invalidate('ALL', 1)", "every type")):
            self.assertFails(error, db.one, "SELECT msg_cache_" + call)
        for ids in "[1, null]", "[[1]]", "[true]", "[1", 1.5, b"x", "a\0":
            self.assertFails("INVALID: msg_cache_invalidate", self.invalidate, ids)
        self.assertIsNone(self.invalidate("[]"))
        self.sender.send("cacheSyncType", "ALL", in_answer_to=self.sender.send("cacheSyncType", None))
        self.assertEqual(db.one("SELECT msg_cache_register('User', 'users', 'id')"), 0)
        self.assertEqual((sync(db), keys(db)), (0, [1, 2, 3]))
        self.assertEqual(db.one("SELECT msg_cache_unregister('User')"), 1)
        self.assertFails("msg_cache_register first", sync, db)


if __name__ == "__main__":
    main()
