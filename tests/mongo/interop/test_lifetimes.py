"""Java nodes delete nothing early: a listener goes by timestamp + ttl, and a sender by the job's first id."""

import threading

from between import Between
from harness import (
    HOUR_MS,
    LAYOUT,
    Case,
    WithoutTransactions,
    clock,
    costly,
    date,
    home,
    java_message,
    lane,
    long,
    main,
    now_ms,
    oid,
    until,
)

FOREVER_MS = 253402300799999
LEASE_MS = 600000
REFUSAL = {"ok": 0, "code": 8000, "errmsg": "refused by the test"}


class LateCommit(Between):
    """Calls `meanwhile` once, after the server has made the next commit and before its client learns of that."""

    meanwhile = committer = None

    def admit(self, client, message, command, is_held):
        if self.meanwhile and command and command.name == "commitTransaction":
            self.committer = client
        return super().admit(client, message, command, is_held)

    def replies(self, server, client):
        for piece in super().replies(server, client):
            if client is self.committer:
                meanwhile, self.meanwhile, self.committer = self.meanwhile, None, None
                meanwhile()
            yield piece


class JavaJobs(Case):
    def node(self, name="n", **options):
        node = self.db(name, {"use_change_stream": False, **options})
        node.claim("t")
        return node

    def java_job(self, collection=None, **fields):
        message = java_message("t", **{"exclusive": True, "ttl_ms": HOUR_MS, "value": "work", **fields})
        self.insert(message, collection=collection or home("t"))
        return message["_id"]["$oid"]

    def change(self, id, fields):
        self.assertTrue(self.admin.update(self.database, home("t"), {"_id": oid(id)}, {"$set": fields}))

    def sender_deletes(self, id, collection=None):
        self.admin.delete(self.database, collection or home("t"), {"_id": oid(id)})

    def dead_letter(self, node, first):
        """Returns the id of the only dead letter, which the sender of `first` has failed to delete."""
        self.sender_deletes(first)
        [id] = node.column("SELECT id FROM msg_jobs WHERE state = 'dead'")
        return id


class Rule(JavaJobs):
    def check(self, node, id, ttl_ms, is_marked=True):
        [job] = self.find({"_id": oid(id)}, home("t"))
        ours = job.get("sq", {})
        self.assertGreaterEqual(job["timestamp"] + job["ttl"], (ours.get("life") or job["delete_at"])["$date"])
        self.assertIn("$numberLong", self.find({"_id": oid(id)}, home("t"), exact=True)[0]["ttl"])
        self.assertEqual(node.one("SELECT ttl FROM msg_messages WHERE id = ?", id), ttl_ms)
        self.assertEqual("own" in ours, is_marked)

    def overdue(self, node, **options):
        return node.enqueue("t", ttl_ms=HOUR_MS, deliver_at=now_ms() - 5 * HOUR_MS, **options)

    def test_sends_and_copies(self):
        n = self.node()
        self.check(n, self.overdue(n), HOUR_MS)
        self.check(n, n.send("t", ttl_ms=HOUR_MS, deliver_at=now_ms() - 5 * HOUR_MS), HOUR_MS, False)
        n.rows("BEGIN")
        id = self.overdue(n, key="k", group="g")
        n.rows("COMMIT")
        self.check(n, id, HOUR_MS)
        n.rows("INSERT INTO msg_messages(id, topic, exclusive, sender, timestamp, ttl, delete_at)"
               " VALUES (?, 't', 1, 'old', ?, 1000, ?)", id := "%024x" % 1, now_ms() - HOUR_MS, now_ms() + HOUR_MS)
        self.check(n, id, 1000)

    def test_settlements(self):
        n = self.node()
        id = self.overdue(n)
        for sql in ("SELECT msg_extend(?1, '1h'), msg_release(?1)", "DELETE FROM msg_locks WHERE id = ?",
                    "SELECT msg_snooze(?, 1)", "SELECT msg_retry(?, 'no')"):
            self.assertEqual(n.claim("t", LEASE_MS, 20000)["id"], id)
            self.check(n, id, HOUR_MS)
            n.rows(sql, id)
            self.check(n, id, HOUR_MS)

    def test_a_signal_that_ends_a_long_wait(self):
        n = self.node()
        id = self.overdue(n)
        n.claim("t")
        n.rows("SELECT msg_snooze(?, '9h', NULL, NULL, 'go')", id)
        n.rows("UPDATE msg_jobs SET ttl = '1m', deliver_at = ? WHERE id = ?", now_ms() + 2 * HOUR_MS, id)
        n.rows("SELECT msg_signal(?, 'go')", id)
        self.assertEqual(n.state(id), "ready")
        self.check(n, id, 60000)

    def test_updates(self):
        n = self.node()
        id = n.enqueue("t", deliver_at=now_ms() - 5 * HOUR_MS)
        for change in ("ttl = '1h'", f"deliver_at = {now_ms() + 3 * HOUR_MS}", "state = 'ready'",
                       f"deliver_at = {now_ms() - 9 * HOUR_MS}", "priority = 1"):
            n.rows(f"UPDATE msg_jobs SET {change} WHERE id = ?", id)
            self.check(n, id, HOUR_MS)
        n.claim("t")
        n.rows("UPDATE msg_jobs SET ttl = '2h' WHERE id = ?", id)
        self.check(n, id, 2 * HOUR_MS)
        java = self.java_job()
        n.rows("UPDATE msg_jobs SET deliver_at = ? WHERE id = ?", now_ms() - 9 * HOUR_MS, java)
        self.check(n, java, HOUR_MS, False)

    def test_revivals_keep_the_lifetime_that_the_user_gave(self):
        n = self.node()
        id = self.overdue(n)
        for sql in "SELECT msg_redrive('t')", "UPDATE msg_jobs SET state = 'ready' WHERE topic = 't'":
            n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
            self.admin.update(self.database, home("t"), {}, {"$unset": {"sq.own": 1}})  # This is what 0.8.0 left.
            n.rows(sql)
            self.check(n, id, HOUR_MS)
            self.assertLess(n.one("SELECT delete_at FROM msg_jobs"), now_ms() + 2 * HOUR_MS)

    def test_the_end_of_a_dependency(self):
        n = self.node()
        n.enqueue("member", part_of="s")
        id = self.overdue(n, wait_for="s")
        n.rows("SELECT msg_ack(id) FROM msg_claim('member')")
        self.assertEqual(n.state(id), "ready")
        self.check(n, id, HOUR_MS)

    def test_an_update_cannot_keep_a_java_job_beyond_its_expiry(self):
        n, id = self.node(), self.java_job()
        for change in "ttl = '2h'", "ttl = NULL", f"deliver_at = {now_ms() + 2 * HOUR_MS}":
            self.assertFails("enqueue it anew", n.rows, f"UPDATE msg_jobs SET {change} WHERE id = ?", id)
        n.rows("UPDATE msg_jobs SET ttl = '10m' WHERE id = ?", id)
        self.check(n, id, 600000, False)
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        n.rows("UPDATE msg_jobs SET ttl = '2h', state = 'ready' WHERE topic = 't'")
        self.check(n, n.one("SELECT id FROM msg_jobs"), 2 * HOUR_MS)

    def test_the_server_and_the_engine_agree_on_what_a_call_is(self):
        n = self.node()
        call = {"max_attempts": 1, "ttl_ms": HOUR_MS, "delete_after_processing": True, "map": {"_call": True}}
        for other in {}, {"max_attempts": 2}, {"delete_after_processing": False}, {"map": {"_call": 1}}:
            id = n.enqueue("t", **{**call, **other})
            by_engine = n.one("SELECT call_timeout_ms IS NOT NULL FROM msg_claim('t')")
            by_server = self.find({"_id": oid(id)}, home("t"))[0]["delete_at"]["$date"] < FOREVER_MS
            self.assertEqual((by_engine, by_server), (not other, not other), other)

    def test_the_server_and_the_engine_agree_on_the_reason_of_an_expiry(self):
        n, past = self.node(), date(now_ms() - 1000)
        for waits, error in (False, None), (True, None), (False, "no"), (True, "no"):
            id = n.enqueue("t", ttl_ms=HOUR_MS)
            n.claim("t")
            if waits:
                n.rows("SELECT msg_snooze(?, '9h', NULL, NULL, 'go')", id)
            self.change(id, {"sq.life": past, "sq.until": past, **({"sq.reason": error} if error else {})})
            foreseen = n.one("SELECT msg_status(?) ->> 'error'", id)
            n.claim("t")
            self.assertEqual(n.one("SELECT reason FROM msg_jobs WHERE id = ? AND state = 'dead'", id), foreseen)


class Moves(JavaJobs):
    def test_every_death_moves_the_job(self):
        n = self.node()

        def in_transaction(id):
            for sql in "BEGIN", "CREATE TABLE log(x)", f"SELECT msg_reject('{id}', 'no')", "COMMIT":
                n.rows(sql)

        def lease_ends(id):
            self.change(id, {"sq.until": date(now_ms() - 1000), "sq.limit": 1})
            n.claim("t")

        def has_no_attempt_left(id):
            n.rows("SELECT msg_release(?)", id)
            self.change(id, {"sq.attempts": 1000})
            self.java_job()
            n.rows("SELECT msg_ack(id) FROM msg_claim('t')")

        def fails(id):
            self.change(id, {"sq.max_attempts": 1})
            n.rows("SELECT msg_retry(?, 'no')", id)

        def sleeps(id):
            n.rows("SELECT msg_snooze(?, '2h', NULL, NULL, NULL, 'rest')", id)

        def waits(id):
            n.rows("SELECT msg_snooze(?, '2h', NULL, NULL, 'go')", id)

        def another_process_rejects(id):
            token = n.one("SELECT token FROM msg_locks")
            self.assertEqual(self.worker("other").one("SELECT msg_reject(?, 'no', ?)", id, token), 1)

        for dies in in_transaction, lease_ends, has_no_attempt_left, fails, sleeps, waits, another_process_rejects:
            with self.subTest(dies.__name__):
                first = self.java_job()
                n.claim("t", LEASE_MS)
                dies(first)
                self.dead_letter(n, first)
                self.assertEqual(n.one("SELECT msg_status(?) ->> 'state'", first), "dead")
            n.rows("DELETE FROM msg_jobs WHERE topic = 't'")

    def test_a_wait_that_ends_in_time_kills_nothing(self):
        n, id = self.node(), self.java_job()
        n.claim("t")
        n.rows("SELECT msg_snooze(?, '10m', NULL, NULL, 'go')", id)
        self.assertEqual(n.state(id), "delayed")
        n.rows("SELECT msg_signal(?, 'go')", id)
        n.claim("t")
        n.rows("SELECT msg_snooze(?, '2h', NULL, NULL, 'go')", id)
        self.assertEqual(n.state(id), "ready")

    def test_steps_signals_runs_and_the_key_follow_and_the_answer_has_the_first_id(self):
        n = self.node()
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        first = n.enqueue("t", ttl_ms=HOUR_MS, key="k")
        self.admin.update(self.database, home("t"), {}, {"$unset": {"sq.own": 1}, "$set": {"sender": "asker"}})
        asker = self.db("asker")
        token = n.claim("t")["token"]
        n.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 7)", first, token)
        n.rows("SELECT msg_signal(?, 'go', 8)", first)
        n.rows("SELECT msg_reject(?, 'no')", first)
        id = self.dead_letter(n, first)
        self.assertEqual(n.rows("SELECT id, result FROM msg_steps"), [(id, 7)])
        self.assertEqual(n.rows("SELECT id, value FROM msg_signals"), [(id, 8)])
        self.assertEqual(n.rows("SELECT id, outcome FROM msg_runs"), [(id, "dead")])
        self.assertEqual(n.enqueue("t", key="k"), id)
        self.db("operator").rows("SELECT msg_reply(?, 'from the store')", id)
        n.rows("SELECT msg_redrive('t')")
        n.rows("SELECT msg_reply(id, 'from memory'), msg_reject(id, 'again') FROM msg_claim('t')")
        self.assertEqual(asker.column("SELECT in_answer_to FROM msg_messages WHERE NOT exclusive"), [first, first])
        self.assertEqual(self.dead_letter(n, first), id)

    def test_a_revived_job_does_not_get_its_senders_lifetime_again(self):
        n = self.node()
        for sql in "SELECT msg_redrive('t')", "UPDATE msg_jobs SET state = 'ready' WHERE topic = 't'":
            first = self.java_job()
            n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
            id = self.dead_letter(n, first)
            n.rows(sql)
            [job] = self.find({"_id": oid(id)}, home("t"))
            self.assertEqual((job["timing_out"], job["ttl"], job["delete_at"]), (False, 0, None), sql)
            self.assertEqual(n.one("SELECT msg_ack(id) FROM msg_claim('t')"), 1)

    def test_the_group_goes_on(self):
        n = self.node()
        first, second = (n.enqueue("t", ttl_ms=HOUR_MS, group="g") for _ in range(2))
        self.admin.update(self.database, home("t"), {"_id": oid(first)}, {"$unset": {"sq.own": 1}})
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        id = self.dead_letter(n, first)
        self.assertEqual(n.state(second), "ready")
        n.rows("SELECT msg_redrive('t')")
        self.assertEqual([job["id"] for job in n.claims("t")], [id])

    def test_our_jobs_and_those_in_transit_keep_their_ids(self):
        n = self.node()
        ids = {n.enqueue("t", ttl_ms=HOUR_MS), self.java_job(ttl_ms=0)}
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t', 9)")
        ids.add(moving := self.java_job())
        n.rows("SELECT msg_reject(id, 'migrate: in transit') FROM msg_claim('t')")
        n.claim("t")
        self.assertEqual(set(n.column("SELECT id FROM msg_jobs WHERE state = 'dead'")), ids)
        n.rows("SELECT msg_redrive('t')")
        self.assertFails("enqueue it anew", n.rows, "UPDATE msg_jobs SET ttl = NULL WHERE id = ?", moving)

    def unmoved(self, node, proxy):
        first = self.java_job()
        node.claim("t")
        refusal = proxy.refuse("insert", REFUSAL)
        node.rows("SELECT msg_reject(?, 'no')", first)
        refusal.end()
        self.assertEqual(len(self.find({"_id": oid(first), "sq.moving": True}, home("t"))), 1)
        return first

    def test_a_sweep_or_a_revival_completes_the_move(self):
        proxy = self.link()
        n = self.node()
        for sql, state in (("SELECT msg_claim('t')", "dead"), ("SELECT msg_redrive('t')", "ready"),
                           ("UPDATE msg_jobs SET state = 'ready' WHERE topic = 't'", "ready")):
            first = self.unmoved(n, proxy)
            n.rows(sql)
            self.sender_deletes(first)
            self.assertEqual(n.column("SELECT state FROM msg_jobs"), [state], sql)
            n.rows("DELETE FROM msg_jobs WHERE topic = 't'")

    def test_a_dead_letter_whose_new_id_is_taken_stays(self):
        n, first = self.node(), self.java_job()
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        self.java_job(_id=oid(first), value="second", timestamp=long(now_ms() - 5000))
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        self.assertIsNone(n.claim("t"))
        self.assertEqual(sorted(n.column("SELECT value FROM msg_jobs WHERE state = 'dead'")), ["second", "work"])
        self.java_job(value="third")
        n.rows("UPDATE msg_jobs SET priority = 1 WHERE topic = 't' AND value <> 'work'")
        self.assertEqual(sorted(n.column("SELECT value FROM msg_jobs WHERE priority = 1")), ["second", "third"])

    def test_a_late_acknowledgement_replaces_the_moved_dead_letter(self):
        other = self.worker("other", path=self.path + ".elsewhere")
        proxy = self.link()
        n = self.node()
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        n.rows("CREATE TABLE log(x)")
        first = self.java_job()
        n.claim("t", LEASE_MS)
        refusal = proxy.refuse(lambda command: command.in_transaction and command.collection == "msg_keys", REFUSAL)
        for sql in "BEGIN", "INSERT INTO log VALUES (1)", f"SELECT msg_ack('{first}')", "COMMIT":
            n.rows(sql)
        self.change(first, {"sq.until": date(now_ms() - 1000), "sq.limit": 1})
        other.one("SELECT msg_claim('t')")
        id = other.one("SELECT id FROM msg_jobs WHERE state = 'dead'")
        self.assertNotIn(id, (None, first))
        refusal.end()
        until(lambda: n.one("SELECT msg_flush()") == 0)
        self.assertEqual((n.rows("SELECT id FROM msg_jobs"), n.rows("SELECT id, outcome FROM msg_runs")),
                         ([], [(id, "done")]))

    def test_a_dead_letter_leaves_its_lane(self):
        if LAYOUT == "standard":
            self.skipTest("this layout has no lanes")
        n = self.node()
        first = self.java_job(lane("n"), recipients=["n"])
        n.rows("SELECT msg_reject(id, 'no') FROM msg_claim('t')")
        self.assertEqual(self.find({"topic": "t"}, lane("n")), [])
        id = self.dead_letter(n, first)
        n.rows("SELECT msg_redrive('t')")
        self.assertEqual(n.claim("t")["id"], id)


class Interrupted(WithoutTransactions, JavaJobs):
    def test_the_sweep_completes_a_move_that_ended_at_any_write(self):
        n = self.node()
        for command, collection in (("insert", "msg"), ("update", "sq.steps.msg"), ("delete", "sq.steps.msg"),
                                    ("update", "msg_keys"), ("delete", "msg")):
            first = n.enqueue("t", ttl_ms=HOUR_MS, key="k")
            self.update(first, {"$unset": {"sq.own": 1}})
            n.rows("INSERT INTO msg_steps(id, token, name) SELECT id, token, 'a' FROM msg_claim('t')")
            self.fail_point("alwaysOn", failCommands=[command], namespace=f"{self.database}.{collection}", errorCode=2)
            n.rows("SELECT msg_reject(?, 'no')", first)
            self.assertIsNotNone(self.document(first))
            self.fail_point("off")
            n.claim("t")
            self.assertIsNone(self.document(first))
            id = self.dead_letter(n, first)
            self.assertEqual((n.column("SELECT id FROM msg_steps"), n.enqueue("t", key="k")), ([id], id))
            n.rows("DELETE FROM msg_jobs WHERE topic = 't'")


class RunningJobs(JavaJobs):
    def running(self, node, where=""):
        """Returns the id and token of a claimed job whose lifetime has ended."""
        id = self.java_job()
        token = node.one(f"SELECT token FROM msg_claim('t', 1, ?) {where}", LEASE_MS)
        self.change(id, {"sq.life": date(now_ms() - 1000)})
        self.assertEqual(node.state(id), "claimed")
        return id, token

    def test_a_worker_finishes_a_job_that_its_sender_has_deleted(self):
        n = self.node()
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        n.rows("CREATE TABLE log(x)")
        ack = "INSERT INTO msg_acks(id, token) VALUES ('{0}', '{1}')"
        for statements in ([ack], ["BEGIN", ack, "COMMIT"], ["BEGIN", "INSERT INTO log VALUES (1)", ack, "COMMIT"],
                           ["INSERT INTO msg_steps(id, token, name) VALUES ('{0}', '{1}', 'a')", ack]):
            for deleted_before in range(len(statements)):
                id, token = self.running(n)
                for i, sql in enumerate(statements):
                    if i == deleted_before:
                        self.sender_deletes(id)
                    n.rows(sql.format(id, token))
                self.assertEqual(n.column("SELECT outcome FROM msg_runs WHERE id = ?", id), ["done"])
                self.sender_deletes(id)
                self.assertEqual(n.one("SELECT msg_ack(?, ?)", id, token), 0)

    def test_a_job_that_fails_after_that_is_a_dead_letter(self):
        n = self.node()
        id, _ = self.running(n)
        self.sender_deletes(id)
        self.assertEqual(n.one("SELECT msg_retry(?, 'no')", id), 1)
        self.assertEqual(n.rows("SELECT value, state, reason FROM msg_jobs"), [("work", "dead", "expired: no")])

    @costly
    def test_the_sender_cannot_delete_a_job_between_its_death_and_its_move(self):
        proxy = self.link()
        n = self.node()
        n.rows("CREATE TABLE log(x)")
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        reject, delete, commands = "SELECT msg_reject('{}', 'no')", None, []

        def note(command):
            commands.append(command)
            if delete and len(commands) == deleted_before:
                delete.start()
                delete.join(0.1)  # The server keeps it waiting if a transaction has changed the job.

        proxy.note = note
        for statements in [reject], ["BEGIN", "INSERT INTO log VALUES (1)", reject, "COMMIT", "SELECT msg_flush()"]:
            for deleted_before in range(1, 100):
                id, _ = self.running(n)
                commands.clear()
                delete = deleting = threading.Thread(target=self.sender_deletes, args=[id])
                for sql in statements:
                    n.rows(sql.format(id))
                delete = None
                if deleting.ident:
                    deleting.join()
                dead = self.dead_letter(n, id)
                self.assertEqual(n.column("SELECT outcome FROM msg_runs WHERE id = ?", dead), ["dead"], deleted_before)
                n.rows("DELETE FROM msg_jobs WHERE topic = 't'")
                if not deleting.ident:
                    break

    def test_the_renewal_brings_the_job_back(self):
        n = self.node()
        id, token = self.running(n, "WHERE renew = 1")
        events = n.column("SELECT event FROM msg_watch('t', 0)")
        self.sender_deletes(id)
        until(lambda: clock.advance(1000) or self.find({"_id": oid(id)}, home("t")))
        self.assertEqual(n.one("SELECT msg_claim_state(?, ?)", id, token), "held")
        n.rows("SELECT msg_ack(?, ?)", id, token)
        until(lambda: events.extend(n.column("SELECT event FROM msg_watch('t', '1s')")) or "done" in events)
        self.assertEqual(events, ["removed", "claimed", "done"])

    def test_a_renewal_does_not_bring_back_a_job_that_is_being_acknowledged(self):
        proxy = self.link(LateCommit)
        n, renewer = self.node(), self.db("renewer", path=self.path + ".elsewhere")
        n.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1d')")
        n.rows("CREATE TABLE log(x)")
        ack, renewals = "SELECT msg_ack('{}', '{}')", []
        n.rows(ack.format(*self.running(n)))  # The commit that creates the collection of runs has to be repeated.

        def delete_and_renew():
            self.sender_deletes(id)
            renewals.append(renewer.one("SELECT msg_extend(?, '1h', ?)", id, token))

        for statements in [ack], ["BEGIN", "INSERT INTO log VALUES (1)", ack, "COMMIT", "SELECT msg_flush()"]:
            id, token = self.running(n)
            renewals.clear()
            proxy.meanwhile = delete_and_renew
            for sql in statements:
                n.rows(sql.format(id, token))
            self.assertEqual((renewals, n.state(id)), ([0], None), statements)
            self.assertEqual(n.column("SELECT outcome FROM msg_runs WHERE id = ?", id), ["done"])

    def test_a_job_that_was_cancelled_or_freed_stays_gone(self):
        n, operator = self.node(), self.worker("operator")
        for sql in ("SELECT msg_cancel(?)", "DELETE FROM msg_jobs WHERE id = ?", "DELETE FROM msg_locks WHERE id = ?"):
            id = self.java_job()
            n.claim("t", LEASE_MS)
            self.change(id, {"sq.life": date(now_ms() - 1000)})
            n.state(id)
            if "msg_locks" in sql:  # The job must survive the release, so that no dead letter tells of it.
                self.change(id, {"sq.life": date(now_ms() + HOUR_MS)})
            operator.one(sql, id)
            self.sender_deletes(id)
            self.assertEqual((n.one("SELECT msg_ack(?)", id), n.state(id)), (0, None), sql)

    def test_a_job_stays_gone_before_its_expiry_and_after_its_lease(self):
        n, early = self.node(), self.java_job()
        n.claim("t", LEASE_MS)
        late, _ = self.running(n)
        n.rows("SELECT msg_extend(?, 1)", late)
        until(lambda: n.state(late) != "claimed")
        for id in early, late:
            self.sender_deletes(id)
            self.assertEqual((n.one("SELECT msg_ack(?)", id), n.state(id)), (0, None))


if __name__ == "__main__":
    main()
