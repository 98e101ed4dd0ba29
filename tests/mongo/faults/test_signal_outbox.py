"""Signals on MongoDB: their way through the outbox, kills, and the nodes that may not send them."""

# test-labels: one-layout
import json

from harness import HOUR_MS, OwnServer, clock, costly, main, until
from intercept import intercepted

SIGNAL = "SELECT msg_signal(?1, 'go', 7), ?2"
WAIT = "INSERT INTO msg_acks(id, token, action, signal) VALUES (?, ?, 'snooze', 'go')"
BATCH = 1000  # An outbox batch ends after this many records.


class TwoFiles(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.elsewhere = self.db(path=self.path + ".elsewhere")

    def values(self, id):
        return self.elsewhere.column("SELECT value FROM msg_signals WHERE id = ?", id)


class Signals(TwoFiles):
    def start(self, topic="t"):
        self.elsewhere.enqueue(topic)
        return tuple(self.elsewhere.rows("SELECT id, token FROM msg_claim(?, 1, '1h')", topic)[0])

    def test_a_kill_of_either_side_loses_no_wake_up(self):
        for killed, other in (SIGNAL, WAIT), (WAIT, SIGNAL):
            job, worker = self.start(), self.worker()
            worker.rows("BEGIN IMMEDIATE")
            worker.rows(killed, *job)
            reached = self.stall("commitTransaction")
            worker.start("COMMIT")
            reached()
            worker.kill()
            self.fail_point("off")
            self.admin.run("admin", {"killAllSessions": []})  # The killed relay has left its transaction open.
            self.elsewhere.rows(other, *job)
            self.assertIsNone(self.elsewhere.claim("t"))
            heir = self.db()
            self.assertEqual(heir.one("SELECT msg_flush(15000)"), 0)
            self.assertEqual((self.elsewhere.claim("t")["id"], self.values(job[0])), (job[0], [7]))
            heir.close()

    def test_a_signal_wakes_a_claim_of_another_process(self):
        self.elsewhere.rows(WAIT, *(job := self.start()))
        worker = self.worker(None, {"poll_pause_ms": 60000})
        worker.rows("SELECT msg_claim('t', 1, '1h', 50)")
        worker.start("SELECT id FROM msg_claim('t', 1, '1h', '15s')")
        self.elsewhere.rows(SIGNAL, *job)
        self.assertEqual(worker.result(), [[job[0]]])

    def test_a_signal_is_refused_and_delivered_with_its_job(self):
        me = self.db()
        me.enqueue("other")
        self.admin.run(self.database, {"collMod": "msg", "validator": {"topic": {"$ne": "t"}}})
        me.rows("BEGIN IMMEDIATE")
        me.rows(SIGNAL, id := me.enqueue("t"), None)
        me.rows("COMMIT")
        refused = "SELECT operation FROM msg_pending WHERE state = 'refused' AND id = ?"
        until(lambda: me.column(refused, id) == ["enqueue", "signal"])
        self.assertFails("the server has refused it", me.rows, SIGNAL, id, None)
        self.admin.run(self.database, {"collMod": "msg", "validator": {}})
        self.assertEqual((me.one("SELECT msg_flush(15000)"), self.values(id)), (0, [7]))

    def test_a_signal_follows_a_send_that_is_still_in_the_outbox(self):
        sender, worker = self.worker(None, {"offline": True}), self.worker()
        reached = self.stall("insert")
        [[id]] = sender.rows("SELECT msg_enqueue('t', 1)")
        reached()
        sender.kill()
        self.fail_point("off")
        self.admin.run("admin", {"killAllSessions": []})
        self.assertEqual((worker.rows(SIGNAL, id, None), self.values(id)), ([[1, None]], [7]))

    def test_a_signal_goes_to_the_job_that_takes_its_key_before_the_commit(self):
        me = self.db()
        for topic, options in ("window", {}), ("keep", {"on_duplicate": "keep"}):
            me.rows("BEGIN IMMEDIATE")
            id = me.enqueue(topic, key="k", **options)
            for number in range(100):  # Some of these share a hash bucket with the key.
                me.rows("SELECT msg_signal(?, ?, 7)", id, f"go{number}")
                self.assertEqual(me.enqueue(topic, key="k", **options), id)
            winner = self.elsewhere.enqueue(topic, key="k", **options)
            me.rows("COMMIT")
            self.assertEqual(me.column("SELECT id FROM msg_jobs WHERE topic = ?", topic), [winner])
            self.assertEqual(self.values(winner), [7] * 100)

    def test_a_signal_for_a_stored_job_never_goes_to_the_next_job_with_its_key(self):
        me = self.db()
        first = me.enqueue("t", key="k", on_duplicate="keep")
        me.rows("BEGIN IMMEDIATE")
        me.rows(SIGNAL, first, None)
        self.elsewhere.rows("SELECT msg_cancel(?)", first)
        second = self.elsewhere.enqueue("t", key="k", on_duplicate="keep")
        me.rows("COMMIT")
        self.assertEqual((second != first, self.values(second)), (True, []))

    def test_a_revival_during_a_delete_keeps_its_rows(self):
        job, revives, operator = self.start(), [], self.worker(path=self.path + ".operator")
        self.elsewhere.rows(SIGNAL, *job)
        self.elsewhere.rows("INSERT INTO msg_steps(id, token, name) VALUES (?, ?, 'a')", *job)

        def revive():
            while revives:
                revives.pop()
                operator.rows("SELECT msg_redrive('t')")

        with intercepted(self, "update", "msg", revive):
            worker = self.worker()
            worker.rows("SELECT * FROM msg_signals")
            for table in "msg_signals", "msg_steps":
                self.elsewhere.rows("SELECT msg_reject(?1, 'no', ?2)", *job)
                revives.append(True)  # The DELETE has seen the job dead when it sends its update.
                self.assertFails("not a dead letter", worker.rows, f"DELETE FROM {table}")
                self.assertEqual(self.elsewhere.column(f"SELECT id FROM {table}"), [job[0]])
                [job] = self.elsewhere.rows("SELECT id, token FROM msg_claim('t', 1, '1h')")

    def test_a_signal_in_the_outbox_counts_and_cannot_be_deleted(self):
        job, me = self.start(), self.db()
        self.elsewhere.rows("SELECT msg_signal(?1, 'first'), msg_reject(?1, 'no', ?2)", *job)
        self.admin.run(self.database, {"collMod": "sq.steps.msg", "validator": {"result": {"$ne": "7"}}})
        me.rows("BEGIN IMMEDIATE")
        me.rows("INSERT INTO done VALUES (msg_signal(?, 'go', 7))", job[0])
        me.rows("COMMIT")
        until(lambda: me.column("SELECT state FROM msg_pending") == ["refused"])
        self.assertEqual(me.one("SELECT msg_signal(?, 'go', 8)", job[0]), 0)
        self.assertFails("'go' is still in the outbox", me.rows, "DELETE FROM msg_signals")
        self.assertEqual(self.values(job[0]), ["true"])

    def test_nodes_that_could_lose_a_signal_or_its_rows_are_refused(self):
        job = self.start()
        self.assertFails("UNSUPPORTED: an offline node", self.db(options={"offline": True}).rows, SIGNAL, *job)
        direct = self.db(options={"outbox": False})
        direct.rows("BEGIN")
        self.assertFails("UNSUPPORTED: a signal needs the outbox", direct.rows, SIGNAL, *job)
        direct.rows("COMMIT")
        self.assertEqual(self.values(job[0]), [])
        direct.rows(SIGNAL, *job)
        self.assertEqual(self.values(job[0]), [7])

    def test_a_queue_without_signals_and_fair_groups_pays_nothing(self):
        for _ in range(3):
            self.elsewhere.enqueue("t", group="g")
        worker = self.worker()
        [job] = worker.rows("SELECT id, token FROM msg_claim('t', 1, '1h')")
        with self.profiling():
            worker.rows("SELECT msg_ack(?, ?)", *job)
        policies = {"command.filter._id.$gte": {"$regex": "^policy"}, "command.sort": {"$exists": False}}
        self.assertEqual(self.profile({"$or": [policies, {"ns": f"{self.database}.sq.steps.msg"}]}), [])
        worker.rows("SELECT msg_snooze(id, '1h', token) FROM msg_claim('t')")
        self.assertEqual([each for each in self.find() if {"wait", "signals"} & set(each["sq"])], [])


class Keys(TwoFiles):
    """One transaction sends a job with a key, and a signal for that job."""

    def begin(self, topic="t", others=BATCH, **options):
        """With a full batch of other sends, the relay delivers the job and its signal separately."""
        sender = self.worker()
        sender.rows("BEGIN IMMEDIATE")
        [[id]] = sender.rows("SELECT msg_enqueue(?, 1, ?)", topic, json.dumps({"key": "k", **options}))
        sender.rows("SELECT count(msg_enqueue('other', 1)) FROM json_each(?)", str([0] * others))
        self.assertEqual(sender.rows(SIGNAL, id, None), [[1, None]])
        return sender, id

    def kill_before_signal(self, sender):
        """The steps of the clock order the commit among the other file's sends."""
        clock.advance(5000)
        held = self.hold("update")
        sender.start("COMMIT")
        self.kill_at_signal(sender, held)
        clock.advance(5000)

    def kill_at_signal(self, worker, held):
        signal = {"currentOp": 1, "ns": f"{self.database}.msg", "op": "update"}
        until(lambda: "sq.signals" in str(self.admin.run("admin", signal)["inprog"]))
        worker.kill()
        held.release()
        self.admin.run("admin", {"killAllSessions": []})

    def recover(self):
        heir = self.db()
        self.assertEqual(heir.one("SELECT msg_flush(60000)"), 0)
        heir.close()

    def replace(self, id, topic="t", **options):
        self.assertEqual(self.elsewhere.one("SELECT msg_cancel(?)", id), 1)
        later = self.elsewhere.enqueue(topic, key="k", **options)
        self.assertEqual(self.elsewhere.state(later), "ready")
        return later

    def expire_key(self):
        """The server's TTL index does not follow the tests' clock."""
        clock.advance(HOUR_MS)
        self.admin.delete(self.database, "msg_keys", {"_id.k": "k"})

    def test_a_separated_signal_reaches_the_job_that_took_the_key(self):
        for mode in "ignore", "keep":
            sender, _ = self.begin(mode, on_duplicate=mode)
            winner = self.elsewhere.enqueue(mode, key="k", on_duplicate=mode)
            self.kill_before_signal(sender)
            self.recover()
            self.assertEqual(self.values(winner), [7])

    def test_a_separated_signal_never_reaches_a_later_job(self):
        for mode, dropped in ("ignore", False), ("ignore", True), ("keep", False), ("keep", True):
            with self.subTest(topic := f"{mode}{dropped}"):
                sender, id = self.begin(topic, on_duplicate=mode)
                first = self.elsewhere.enqueue(topic, key="k", on_duplicate=mode) if dropped else id
                self.kill_before_signal(sender)
                later = self.replace(first, topic, on_duplicate=mode)
                self.recover()
                self.assertEqual(self.values(later), [])

    def test_a_later_job_does_not_seem_older_after_the_clock_is_set_back(self):
        clock.advance(HOUR_MS)
        sender, id = self.begin()
        self.kill_before_signal(sender)
        clock.reset()
        later = self.replace(id)
        self.recover()
        self.assertEqual(self.values(later), [])

    def test_a_signal_follows_its_send_after_the_clock_is_set_back(self):
        clock.advance(HOUR_MS)
        sender, _ = self.begin(others=0)
        clock.reset()
        winner = self.elsewhere.enqueue("t", key="k")
        clock.advance(HOUR_MS)
        self.kill_before_signal(sender)
        # The send's corrected time is within the winner's window, which ends before the delivery.
        clock.reset()
        held = self.hold("update")
        offline = self.worker(None, {"offline": True})
        offline.rows("SELECT msg_enqueue('other', 1)")  # This row tells the relay that the clock went back.
        self.kill_at_signal(offline, held)
        clock.advance(2 * HOUR_MS)
        self.recover()
        self.assertEqual(self.elsewhere.column("SELECT id FROM msg_jobs WHERE topic = 't'"), [winner])
        self.assertEqual(self.values(winner), [7])

    def test_a_full_delivery_does_not_end_between_the_sends_and_their_signals(self):
        sender, id = self.begin(others=BATCH - 1)
        winner = self.elsewhere.enqueue("t", key="k")
        self.kill_before_signal(sender)
        self.expire_key()
        self.recover()
        self.assertEqual((self.values(id), self.values(winner)), ([7], []))

    def test_a_separated_signal_is_dropped_once_the_key_has_expired(self):
        sender, id = self.begin()
        winner = self.elsewhere.enqueue("t", key="k")
        self.kill_before_signal(sender)
        self.expire_key()
        self.recover()
        self.assertEqual((self.elsewhere.state(id), self.values(winner)), (None, []))

    def test_a_job_that_takes_the_key_after_the_commit_gets_the_signal(self):
        sender, _ = self.begin(others=0)
        self.kill_before_signal(sender)
        winner = self.elsewhere.enqueue("t", key="k")
        self.recover()
        self.assertEqual(self.values(winner), [7])

    def test_a_separated_signal_is_dropped_if_the_key_was_taken_after_the_commit(self):
        sender, id = self.begin()
        reached = self.stall("commitTransaction")
        sender.start("COMMIT")
        reached()
        sender.kill()
        self.fail_point("off")
        self.admin.run("admin", {"killAllSessions": []})
        clock.advance(5000)
        winner = self.elsewhere.enqueue("t", key="k")
        self.recover()
        self.assertEqual(self.elsewhere.one("SELECT count(*) FROM msg_jobs WHERE topic = 'other'"), BATCH)
        self.assertEqual((self.elsewhere.state(id), self.values(winner)), (None, []))

    @costly
    def test_a_redirected_signal_is_kept_beyond_the_limit(self):
        sender, _ = self.begin(others=0)
        self.elsewhere.rows("BEGIN IMMEDIATE")
        winner = self.elsewhere.enqueue("t", key="k")
        self.elsewhere.rows("SELECT msg_signal(?, 's' || key, 7) FROM json_each(?)", winner, str([0] * 1000))
        self.elsewhere.rows("COMMIT")
        self.assertEqual(self.elsewhere.one("SELECT msg_flush(60000)"), 0)
        sender.rows("COMMIT")
        self.assertEqual(self.values(winner), [7] * 1001)
        self.assertFails("limit of 1000", self.elsewhere.rows, "SELECT msg_signal(?, 'more')", winner)

    def test_a_signal_reaches_a_job_with_other_recipients(self):
        for layout in "standard", "dual", "multi":
            options = {"layout": layout, "queue": layout}
            me, rival = self.db(options=options), self.db(options=options, path=self.path + ".elsewhere")
            for key, mine, theirs in ("k", ["a"], ["b"]), ("l", None, ["b"]), ("m", ["a"], None):
                with self.subTest(layout=layout, mine=mine, theirs=theirs):
                    me.rows("BEGIN IMMEDIATE")
                    me.rows(SIGNAL, me.enqueue("t", key=key, recipients=mine), None)
                    winner = rival.enqueue("t", key=key, recipients=theirs)
                    me.rows("COMMIT")
                    self.assertEqual(me.column("SELECT value FROM msg_signals WHERE id = ?", winner), [7])


if __name__ == "__main__":
    main()
