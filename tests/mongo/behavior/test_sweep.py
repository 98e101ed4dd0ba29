"""A call finds what was due when it began, even while another sweep is moving that message."""
import threading

from between import AWAY, Command, is_sweep
from harness import HOUR_MS, Background, OwnServer, clock, costly, date, main, now_ms, oid, support, until
from intercept import intercepted

ROUNDS = 40


class Sweeps(OwnServer):
    def poll_for_delayed_messages(self, topic, send, take):
        """The node's background thread sweeps each message when it is due, and races the polls."""
        for value in range(ROUNDS):
            due_ms = now_ms() + 40
            send(topic, value, deliver_at=due_ms)
            while True:
                began_ms = now_ms()
                if message := take(topic):
                    break
                self.assertLessEqual(began_ms, due_ms, "round %d missed a due message" % value)
            self.assertEqual(message["value"], value)

    @costly
    def test_a_claim_finds_a_job_whose_delay_has_ended(self):
        node = self.db("n")
        self.poll_for_delayed_messages("work", node.enqueue, node.claim)

    def test_an_await_finds_a_broadcast_whose_delay_has_ended(self):
        node, sender = self.db("n", {"use_change_stream": False}), self.db("sender")
        self.assertIsNone(node.wait("news"))
        self.poll_for_delayed_messages("news", sender.send, node.wait)

    def test_a_claim_prefers_an_urgent_job_that_the_background_sweep_has_yet_to_move(self) -> None:
        first, has_begun, may_go_on = threading.Lock(), threading.Event(), threading.Event()

        def hold_first_sweep(command: Command) -> bool:
            if is_sweep(command) and clock.shared.shift_ms and first.acquire(blocking=False):
                has_begun.set()
                may_go_on.wait()
            return False

        self.link().refuse(hold_first_sweep, AWAY)
        node = self.db("n")
        self.addCleanup(may_go_on.set)
        node.enqueue("work", "urgent", priority=1, delay_ms=HOUR_MS)
        node.enqueue("work", "ordinary")
        self.assertIsNone(node.claim("other"))
        clock.advance(HOUR_MS)
        self.assertTrue(has_begun.wait(support.PATIENCE_S))
        self.assertEqual(node.claim("work")["value"], "urgent")

    def test_a_claim_prefers_an_urgent_job_that_the_sweep_of_another_claim_has_yet_to_move(self) -> None:
        has_begun, may_go_on = threading.Event(), threading.Event()

        def hold_first_sweep(command: Command) -> bool:
            if is_sweep(command) and clock.shared.shift_ms and not has_begun.is_set():
                has_begun.set()
                may_go_on.wait()
            return False

        self.link().refuse(hold_first_sweep, AWAY)
        node, other = self.db("n"), self.db("other")
        self.addCleanup(may_go_on.set)
        node.enqueue("work", "urgent", priority=1, delay_ms=HOUR_MS)
        node.enqueue("work", "ordinary")
        self.assertEqual((node.claim("other"), other.claim("other")), (None, None))
        with clock.paused():  # No background sweep falls due.
            clock.advance(HOUR_MS)
            sweeping = Background(other.claim, "other")
            self.assertTrue(has_begun.wait(support.PATIENCE_S))
            self.assertEqual(node.claim("work")["value"], "urgent")
        may_go_on.set()
        self.assertIsNone(sweeping.result())

    def test_a_claim_finds_the_follower_of_a_head_that_expired_while_it_was_claimed(self):
        node = self.db("n")
        for group in range(5):
            head = node.enqueue("work", "head", group=str(group), ttl_ms=600000)
            follower = node.enqueue("work", "follower", group=str(group))
            self.assertEqual(node.claim("work", 600000)["id"], head)
            self.assertIsNone(node.claim("other"))  # The next claim then skips its first sweep.
            past = date(now_ms() - 1000)
            self.update(head, {"$set": {"sq.until": past, "sq.life": past}})
            self.assertEqual([m["id"] for m in node.claims("work", 1, 600000)], [follower])

    def test_a_claim_finds_the_follower_of_a_head_that_another_sweep_is_removing(self):
        node, may_promote = self.db("n"), threading.Event()
        may_promote.set()
        with intercepted(self, "aggregate", "msg", may_promote.wait):
            sweeper = self.worker("sweeper")
        self.addCleanup(may_promote.set)
        head = node.enqueue("work", 0, group="g", ttl_ms=600000)
        node.enqueue("work", 1, group="g")
        for claimer in sweeper, node:  # The periodic repair of groups is not due after this.
            self.assertIsNone(claimer.one("SELECT msg_claim('other')"))
        with clock.paused():  # Neither the sweeper times out, nor does a background sweep fall due.
            may_promote.clear()
            self.update(head, {"$set": {"delete_at": date(now_ms() - 1000)}})
            sweep = Background(sweeper.one, "SELECT msg_claim('other')")
            until(lambda: not self.find({"_id": oid(head), "sq.head": True}))
            self.assertEqual(node.claims("work")[0]["value"], 1)
            may_promote.set()
            self.assertIsNone(sweep.result())
        self.assertIsNone(self.document(head))


if __name__ == "__main__":
    main()
