"""An await without a topic keeps the subscriptions of its node apart."""

import support


class ManySubscriptions(support.Case):
    def setUp(self):
        super().setUp()
        self.sender, self.listener = self.db(), self.db()

    def send(self, *topics):
        for topic in topics:
            self.sender.send(topic, topic, ttl_ms="1h")

    def listen(self, topic, catch_up=False):
        self.listener.rows("SELECT msg_listen(?, json_object('catch_up', ?))", topic, catch_up)

    def test_each_has_its_own_start(self):
        for age_ms in 0, 20000:
            early, late, eager = topics = [f"{name}{age_ms}" for name in ("early", "late", "eager")]
            self.listen(early)
            self.send(*topics)
            support.clock.advance(age_ms)
            self.listen(late)
            self.listen(eager, catch_up=True)
            self.assertEqual(self.listener.values(), [early, eager])
            self.send(*topics)
            self.assertEqual(self.listener.values(), topics)

    def test_a_start_that_is_taken_from_a_pattern_hides_no_other_topic(self):
        self.listen("room.a")
        self.send("room.a", "room.b")
        self.listen("room.*")
        self.listen("room.b")
        self.assertEqual(self.listener.values(), ["room.a"])

    def test_a_topic_that_was_not_awaited_is_read_later(self):
        for topic in "abc":
            self.listen(topic)
        self.send(*"abc")
        self.assertEqual(self.listener.values("b") + self.listener.values("c"), ["b", "c"])
        self.assertEqual(self.listener.values(), ["a"])

    @support.local_only("On MongoDB, each process has its own subscriptions.")
    def test_another_process_of_the_node_can_change_them(self):
        self.listener.open("shared")
        self.listen("a")
        self.assertEqual(self.listener.values(), [])
        self.worker("shared").rows("""SELECT msg_unlisten('a'), msg_listen('b', '{"catch_up": false}')""")
        self.send("a", "b")
        self.assertEqual(self.listener.values(), ["b"])


if __name__ == "__main__":
    support.main()
