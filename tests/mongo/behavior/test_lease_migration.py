"""The batch leases of version 0.1.0 are converted before a writable node reads or changes a claim."""

import json

from batch_leases import write_lease
from between import AWAY
from harness import HOUR_MS, Case, OwnServer, clock, costly, date, main, now_ms, support, until

STEPS = ("find", "msg_leases"), ("delete", "msg"), ("update", "msg"), ("delete", "msg_leases")


class Migrating(Case):
    def stored(self, collection="msg"):
        """Maps the value of each stored job to whether it has the flag of a batch lease."""
        return {job["value"]: "lease" in job.get("sq", {}) for job in self.find(collection=collection)}

    def leases(self, collection="msg_leases"):
        return self.find(collection=collection)

    def write_both(self, **how):
        write_lease(self, ["done 1", "done 2"], done=True, **how)
        return write_lease(self, ["open 1", "open 2"], **how)

    def assert_migrated(self):
        self.assertEqual((self.stored(), self.leases()), ({"open 1": False, "open 2": False}, []))


@support.fresh_database
class FirstCalls(Migrating):
    def test_no_first_call_sees_a_finished_job(self):
        calls = [
            ("SELECT count(*) FROM msg_jobs", 1),
            ("SELECT count(*) FROM msg_jobs WHERE id = :done", 0),
            ("SELECT msg_status(:done)", None),
            ("SELECT claimed FROM msg_topics", 1),
            ("SELECT claimed FROM msg_queues WHERE queue = :queue", 1),
            ("SELECT count(*) FROM msg_locks", 1),
            ("SELECT count(*) FROM msg_claim('work')", 0),
            ("SELECT msg_release(:done, :token)", 0),
            ("SELECT msg_extend(:done, 1000, :token)", 0),
            ("SELECT msg_cancel(:done)", 0),
            ("SELECT msg_purge('work')", 0),
            ("SELECT msg_enqueue('work', 'new', json_object('key', 'done', 'on_duplicate', 'keep')) = :done", 0),
        ]
        for number, (sql, expected) in enumerate(calls):
            with self.subTest(sql):
                queue = f"q{number}"
                where = {"messages": f"mmsg_{queue}", "leases": f"mmsg_{queue}_leases"}
                [done], token = write_lease(self, ["done"], done=True, **where)
                write_lease(self, ["open"], **where)
                db = self.db(options={"queue": queue})
                self.assertEqual(len(self.leases(where["leases"])), 2)
                [(result,)] = db.con.execute(sql, {"done": done, "token": token, "queue": queue})
                self.assertEqual(result, expected)
                stored = self.stored(where["messages"])
                self.assertEqual(stored, {"open": False, **({"new": False} if "msg_enqueue" in sql else {})})
                self.assertEqual(self.leases(where["leases"]), [])
                db.close()

    def test_a_lease_is_found_in_the_collection_of_its_topic(self):
        self.write_both(messages="msg_work")
        self.assertEqual(self.db(options={"layout": "multi"}).rows("SELECT claimed FROM msg_topics"), [(2,)])
        self.assertEqual((self.stored("msg_work"), self.leases()), ({"open 1": False, "open 2": False}, []))


@support.fresh_database
class Guarantees(Migrating):
    def test_an_open_lease_becomes_a_claim_that_its_token_settles(self):
        ids, token = self.write_both()
        db = self.db()
        db.rows("BEGIN")
        self.assertEqual(db.one("SELECT msg_ack(?, ?)", ids[0], token), 1)
        db.rows("COMMIT")
        self.assertEqual(db.claims("work"), [])
        clock.advance(2 * HOUR_MS)
        self.assertEqual(db.claim("work", wait_ms=20000)["value"], "open 2")
        self.assertEqual(db.claims("work"), [])

    def test_the_sweep_of_an_idle_node_returns_only_the_unfinished_jobs(self):
        self.write_both(lease_ms=-1000)
        self.db("idle").send("news")
        until(lambda: self.find({"topic": "work", "processed_by": []}))
        self.assertCountEqual([job["value"] for job in self.find({"topic": "work"})], ["open 1", "open 2"])

    def test_a_finished_lease_leaves_the_jobs_that_it_names_but_did_not_get(self):
        other = self.worker("other")
        claimed, ready = (other.one("SELECT msg_enqueue('work', ?)", value) for value in ("claimed", "ready"))
        self.assertEqual(other.one("SELECT id FROM msg_claim('work', 1, '1h')"), claimed)
        [rival], _ = write_lease(self, ["rival"])
        self.admin.delete(self.database, "msg_leases", {})  # The rival keeps its flag, so only its token protects it.
        write_lease(self, ["done"], done=True, also_ids=[claimed, ready, rival])
        self.assertEqual(
            self.db().rows("SELECT value, state FROM msg_jobs ORDER BY value"),
            [("claimed", "claimed"), ("ready", "ready"), ("rival", "claimed")],
        )
        self.assertEqual(self.leases(), [])

    def test_a_job_that_an_operator_has_requeued_runs_again(self):
        ids, _ = write_lease(self, ["requeued", "done"], done=True)
        self.update(ids[0], {"$set": {"processed_by": []}})
        self.assertEqual([job["value"] for job in self.db().claims("work")], ["requeued"])
        self.assertEqual(self.stored(), {"requeued": False})

    def test_a_flag_without_its_lease_is_an_ordinary_claim(self):
        ids, token = write_lease(self, ["acknowledged", "returns"])
        self.admin.run(self.database, {"drop": "msg_leases"})
        db = self.db()
        self.assertEqual(db.one("SELECT msg_ack(?, ?)", ids[0], token), 1)
        clock.advance(2 * HOUR_MS)
        self.assertEqual(db.claim("work", wait_ms=20000)["value"], "returns")

    def test_an_advisory_lock_is_left_alone(self):
        lock = {"_id": {"in": "msg", "what": "claim", "topics": "work"}, "holder": "old", "until": date(now_ms())}
        self.insert(lock, collection="msg_leases")
        self.write_both()
        self.assertEqual(self.db().one("SELECT count(*) FROM msg_jobs"), 2)
        self.assertEqual([each["_id"] for each in self.leases()], [lock["_id"]])

    def test_a_read_only_node_changes_nothing_and_leaves_the_migration_to_a_writer(self):
        self.write_both()
        before = self.find(), self.leases()
        reader = self.db("reader", {"read_only": True})
        self.assertEqual(reader.rows("SELECT claimed, (SELECT count(*) FROM msg_jobs) FROM msg_topics"), [(4, 4)])
        self.assertEqual((self.find(), self.leases()), before)
        self.assertEqual(self.db("writer").one("SELECT count(*) FROM msg_jobs"), 2)
        self.assertEqual(reader.one("SELECT count(*) FROM msg_jobs"), 2)

    def test_a_queue_without_leases_costs_no_command_of_its_own(self):
        proxy = self.link()

        def commands():
            return [each[:2] for each in proxy.commands if b"msg_leases" in each.body]

        a, b = self.db("a"), self.db("b")
        for value in range(3):
            a.enqueue("work", value, key=str(value))
        for db in a, b:
            self.assertEqual(db.one("SELECT msg_ack(id, token) FROM msg_claim('work')"), 1)
            db.rows("SELECT * FROM msg_topics, msg_jobs")
        self.assertEqual(set(commands()), {("aggregate", "msg_keys")})
        self.assertEqual(len(commands()), 1)
        self.assertNotIn("msg_leases", self.admin.collections(self.database))


@support.fresh_database
class Interruptions(Migrating, OwnServer):
    def reset(self):
        for collection in "msg", "msg_leases":
            self.admin.delete(self.database, collection, {})
        self.write_both()

    @costly
    def test_a_call_fails_during_an_outage_and_the_next_one_migrates(self):
        proxy = self.link()
        for step in STEPS:
            with self.subTest(step):
                self.reset()
                node = self.worker(options={"write_timeout_ms": 1000})
                refusal = proxy.refuse(lambda command, step=step: command[:2] == step, AWAY)
                self.assertFails("msg: UNAVAILABLE", node.rows, "SELECT id FROM msg_claim('work')")
                self.assertTrue(refusal.commands)
                self.assertEqual(len(self.leases()), 2)
                refusal.end()
                self.assertEqual(until(lambda node=node: self.count_unless_unavailable(node)), 2)
                self.assert_migrated()
                node.close()

    @staticmethod
    def count_unless_unavailable(node):
        try:
            return node.one("SELECT count(*) FROM msg_jobs")
        except support.sqlite3.Error as error:
            if "msg: UNAVAILABLE" not in str(error):
                raise
            return None

    def test_a_node_that_is_killed_after_any_step_loses_and_repeats_no_job(self):
        for step in STEPS:
            with self.subTest(step):
                self.reset()
                killed, survivor = self.worker(), self.worker()
                held = self.hold(*step, reply=True)
                killed.start("SELECT count(*) FROM msg_jobs")
                held.arrived()
                killed.kill()
                held.release()
                self.assertTrue(self.leases())
                self.assertEqual(survivor.one("SELECT count(*) FROM msg_jobs"), 2)
                self.assert_migrated()
                survivor.close()

    def test_a_slow_node_leaves_alone_what_a_second_node_has_claimed_since(self):
        write_lease(self, ["done"], done=True)
        ids, token = write_lease(self, ["open"])
        fast, claims = self.worker("fast"), []

        def overtake(command):
            if command[:2] == ("delete", "msg") and not claims:
                fast.rows("SELECT msg_release(?, ?)", ids[0], token)
                claims.extend(fast.rows("SELECT id, token FROM msg_claim('work', 9, '1h')"))
            return False

        self.link().refuse(overtake, AWAY)
        slow = self.db("slow", {"write_timeout_ms": 60000})
        self.assertEqual(json.dumps(slow.rows("SELECT id, token FROM msg_locks")), json.dumps(claims))
        self.assertEqual((len(claims), self.stored(), self.leases()), (1, {"open": False}, []))


if __name__ == "__main__":
    main()
