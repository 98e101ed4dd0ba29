"""An idle process sends few commands and bytes, and still notices every job."""

import json
import os
import time
from unittest import mock

from harness import HOUR_MS, Background, Case, clock, costly, date, java_message, main, until
from idle import idle_rates

WORKER_WAIT_MS = 500  # The workers of the packages claim anew after this time.


def is_candidate_query(command):
    return command.name == "find" and b"recipients" in command.body and b"sort" in command.body


def is_periodic_query(command):
    return command.name == "aggregate" and b"$unionWith" in command.body and b"recipients" not in command.body


class Idle(Case):
    def setUp(self):
        super().setUp()
        self.other = self.worker("other", path=self.path + ".other")
        self.proxy = self.link()

    def commands(self):
        return list(self.proxy.commands)

    def wait(self, db, topic="mail"):
        return db.claim(topic, HOUR_MS, WORKER_WAIT_MS)

    def settled(self, **options):
        """Returns a node whose next wait continues the last one."""
        db = self.db(None, options)

        def asks_nothing():
            self.proxy.commands.clear()
            self.assertIsNone(self.wait(db))
            return not any(map(is_candidate_query, self.commands()))

        self.wait(db)
        until(asks_nothing)
        return db


class Counts(Idle):
    def setUp(self):
        super().setUp()
        uri = os.environ["MSG_TEST_MONGODB_URI"] + "&heartbeatFrequencyMS=60000"
        self.enterContext(mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=uri))

    def test_a_worker_sends_five_commands_a_second(self):
        commands, moved_bytes, summary = idle_rates(self.proxy, self.settled(), WORKER_WAIT_MS)
        self.assertLessEqual(commands, 5, summary)
        self.assertLessEqual(moved_bytes * 30 * 86400, 10e9, summary)

    @costly
    def test_empty_collections_of_other_topics_cost_no_commands(self):
        for i in range(5):
            self.admin.run(self.database, {"create": f"msg_other{i}"})
        options = {"layout": "multi", "implementation_check": "warn"}
        db = self.db(None, {**options, "registry_update_interval_s": 3600})  # A heartbeat asks them all.
        for count in 4, 2:  # So does the start.
            self.proxy.commands.clear()
            until(lambda n=count: self.wait(db) is None and sum(map(is_periodic_query, self.commands())) >= n)
        self.assertEqual([command.collection for command in self.commands() if command.name == "distinct"], [])

    def test_an_explicit_heartbeat_frequency_quiets_a_sender(self):
        db = self.db(None, {"offline": True})
        db.enqueue("mail")
        self.assertEqual(db.one("SELECT msg_flush(60000)"), 0)

        def is_quiet():
            before = self.proxy.uploaded_bytes + self.proxy.downloaded_bytes
            time.sleep(3)
            return self.proxy.uploaded_bytes + self.proxy.downloaded_bytes - before < 3 * 200

        until(is_quiet)


class Continuing(Idle):
    def enqueue(self, value, topic="mail"):
        return self.other.one("SELECT msg_enqueue(?, ?)", topic, value)

    @costly
    def test_a_job_from_between_two_waits_is_found(self):
        db = self.settled()
        for i in range(3):
            self.wait(db)
            with clock.paused():  # However long this takes, the next wait follows directly.
                events = self.proxy.downloaded_bytes
                self.enqueue("x" * 5000 + str(i))
                until(lambda events=events: self.proxy.downloaded_bytes > events + 5000)
                time.sleep(0.05)
                self.proxy.commands.clear()
                self.assertEqual(db.claim("mail", HOUR_MS, HOUR_MS)["value"][-1], str(i))

    def test_a_job_during_a_continued_wait_needs_no_query(self):
        db = self.settled()
        self.proxy.commands.clear()
        waiting = Background(db.claim, "mail", HOUR_MS, HOUR_MS)
        until(lambda: any(command.name == "getMore" for command in self.commands()))
        self.assertFalse(any(map(is_candidate_query, self.commands())))
        self.enqueue(1)
        self.assertEqual(waiting.result()["value"], 1)

    @costly
    def test_other_claims_ask_the_server(self):
        for sql in (
            "SELECT id FROM msg_claim('mail')",
            "SELECT id FROM msg_claim('mail', 1, '1h', 20)",
            "SELECT id FROM msg_claim('other', 1, '1h', 500)",
        ):
            with self.subTest(sql):
                db = self.settled()
                self.proxy.commands.clear()
                self.assertEqual(db.rows(sql), [])
                self.assertTrue(any(map(is_candidate_query, self.commands())))

    @costly
    def test_a_claim_with_a_condition_says_nothing_about_other_jobs(self):
        db = self.settled()
        self.enqueue(1)
        for _ in range(3):
            self.assertEqual(db.rows("SELECT id FROM msg_claim('mail', 1, '1h', 500) WHERE value = 2"), [])
        self.proxy.commands.clear()
        self.assertEqual(self.wait(db)["value"], 1)

    def test_a_pause_and_its_end_take_effect(self):
        db = self.settled()
        self.other.rows("SELECT msg_pause_topic('mail')")
        clock.skip(1000)
        self.enqueue(1)
        self.assertIsNone(self.wait(db))
        self.other.rows("SELECT msg_resume_topic('mail')")
        clock.skip(1000)
        self.assertEqual(self.wait(db)["value"], 1)


class Unreported(Idle):
    """The change stream reports none of these changes."""

    def check_noticed(self, change):
        db = self.db()
        waiting = Background(db.claim, "mail", HOUR_MS, HOUR_MS)
        until(lambda: sum(map(is_periodic_query, self.commands())) >= 2)
        change()
        self.proxy.commands.clear()
        self.assertEqual(waiting.result()["value"], "1")
        rounds = [command for command in self.commands() if command.name == "getMore"]
        self.assertLessEqual(len(rounds), 8)  # A round takes half a second, unless an event ends it.

    def test_a_shortened_lease(self):
        self.other.one("SELECT msg_enqueue('mail', '1')")
        (job,) = self.other.rows("SELECT id, token FROM msg_claim('mail', 1, '1h')")
        self.check_noticed(lambda: self.update(job[0], {"$set": {"sq.until": date(clock.now_ms() - 1)}}))

    def test_a_lock_that_a_java_node_has_freed(self):
        job = java_message("mail", exclusive=True, ttl_ms=0, value="1")
        self.insert({"_id": job["_id"], "lock_id": "java"}, collection="msg_lck")
        self.insert(job)
        self.check_noticed(lambda: self.admin.delete(self.database, "msg_lck", {}))


class Subscriptions(Idle):
    def subscribe(self, name, topic):
        self.other.rows("INSERT INTO msg_subscriptions(name, topic) VALUES (?, ?)", name, topic)

    def download(self, db, **options):
        """Returns the bytes that the smallest of three sends downloads, each after the subscriptions are due again."""
        sizes = []
        for _ in range(4):
            clock.skip(1100)
            before = self.proxy.downloaded_bytes
            db.send("sale.made", 1, **options)
            sizes.append(self.proxy.downloaded_bytes - before)
        return min(sizes[1:])

    def test_a_send_does_not_download_unchanged_subscriptions(self):
        db = self.db()
        alone = self.download(db), self.download(db, group="g")
        sql = "INSERT INTO msg_subscriptions(name, topic) SELECT 'prices.' || value, 'price.changed' FROM json_each(?)"
        self.other.rows(sql, json.dumps([*range(300)]))
        self.assertLessEqual(self.download(db), alone[0] + 1000)
        self.assertLessEqual(self.download(db, group="g"), alone[1] + 1000)

    def check_changes_take_effect(self):
        db = self.db()

        def receivers():
            clock.skip(1100)
            db.send("sale.made")
            topics = db.column("SELECT topic FROM msg_jobs ORDER BY 1")
            db.rows("DELETE FROM msg_jobs")
            return topics

        self.subscribe("a", "sale.*")
        self.assertEqual(receivers(), ["a"])
        self.subscribe("b", "sale.*")
        self.assertEqual(receivers(), ["a", "b"])
        change = {"q": {"_id": "subscription/a [sale.*]"}, "u": {"$set": {"body": "since=0 ttl_ms=0"}}}
        self.admin.run(self.database, {"update": "sq.records.msg", "updates": [change]})  # The version stays.
        self.assertEqual(receivers(), ["b"])
        self.other.rows("DELETE FROM msg_subscriptions WHERE name = 'b'")
        self.assertEqual(receivers(), [])

    def test_each_change_takes_effect(self):
        self.check_changes_take_effect()

    def test_a_server_without_the_hash_sends_them_all(self):
        error = {"code": 8000, "errmsg": "$toHashedIndexKey is not allowed in this atlas tier"}
        refusal = self.proxy.refuse(lambda command: b"$toHashedIndexKey" in command.body, error)
        self.check_changes_take_effect()
        self.assertEqual(len(refusal.commands), 1)


if __name__ == "__main__":
    main()
