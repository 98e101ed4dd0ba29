"""Cache notices and answers that a MessagingCacheSynchronizer of Morphium 6.3.6 wrote."""
from harness import LAYOUT, OURS, Case, golden, home, kind, lane, main, oid

VARYING = {"_id", "sender", "sender_host", "timestamp", "delete_at", "processed_by"}


class GoldenCache(Case):
    def assert_alike(self, ours, theirs):
        self.assertEqual({k: kind(v) if k in VARYING else v for k, v in ours.items() if k not in OURS},
                         {k: kind(v) if k in VARYING else v for k, v in theirs.items()})

    def test_their_notices_are_applied_and_answered_as_they_do(self):
        db = self.db("c-node", {"cache_commit_messages": True})
        db.rows("CREATE TABLE users(id INTEGER PRIMARY KEY)")
        db.one("SELECT msg_cache_register('shop.User', 'users', 'id')")
        for name, change, left, answer in (
                ("record", {}, [1], "type"), ("type", {}, [], "type"), ("all", {}, [], "all"),
                ("type", {"_id": oid(), "value": "shop.Other"}, [1, 3], "unknown")):
            db.rows("INSERT OR IGNORE INTO users VALUES (1), (3)")
            notice = golden("cache/" + name) | change
            self.insert(notice, collection=home(notice["topic"]))
            db.one("SELECT msg_cache_sync()")
            self.assertEqual(db.column("SELECT id FROM users"), left)
            reply = {"in_answer_to": notice["_id"]}
            [ours] = self.find(reply, "msg" if LAYOUT == "standard" else lane("Node_A1"), exact=True)
            self.assert_alike(ours, golden("cache/answer_" + answer) | reply
                              | {"value": "c-node", "recipients": ["Node_A1"]})

    def test_our_notices_are_like_theirs(self):
        db = self.db()
        for name, ids in ("record", 3), ("type", None), ("all", None):
            theirs = golden("cache/" + name) | {"msg": "invalidate"}
            sent = db.one("SELECT msg_cache_invalidate(?, ?)", theirs["value"], ids)
            [ours] = self.find({"_id": oid(sent)}, home(theirs["topic"]), exact=True)
            self.assert_alike(ours, theirs)


if __name__ == "__main__":
    main()
