"""Signals on MongoDB: their way through the outbox, kills, and the nodes that may not send them."""

# test-labels: one-layout
from harness import OwnServer, main, until

SIGNAL = "SELECT msg_signal(?1, 'go', 7), ?2"
WAIT = "INSERT INTO msg_acks(id, token, action, signal) VALUES (?, ?, 'snooze', 'go')"


class Signals(OwnServer):
    def setUp(self):
        super().setUp()
        self.plain().executescript("PRAGMA journal_mode = wal; CREATE TABLE done(value)")
        self.elsewhere = self.db(path=self.path + ".elsewhere")

    def start(self, topic="t"):
        self.elsewhere.enqueue(topic)
        return tuple(self.elsewhere.rows("SELECT id, token FROM msg_claim(?, 1, '1h')", topic)[0])

    def values(self, id):
        return self.elsewhere.column("SELECT value FROM msg_signals WHERE id = ?", id)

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


if __name__ == "__main__":
    main()
