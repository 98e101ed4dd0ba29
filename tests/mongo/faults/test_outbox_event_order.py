"""The events that several processes commit to one file's outbox keep the order of their commits."""

from between import Between
from harness import Case, OwnServer, clock, main, support

COUNT = 60
TOPICS = "order.placed", "order.paid"


class Standard(OwnServer):
    layout = "standard"

    def setUp(self):
        super().setUp()
        self.listener = self.db("listener", {"layout": self.layout}, path=self.path + ".other")
        self.listener.rows("SELECT msg_listen('order.*')")

    def commit_in_turns(self, topics):
        """Lets three processes leave the values 0 to COUNT - 1 in the outbox, and returns the ids and values."""
        self.plain().execute("PRAGMA journal_mode = WAL")
        self.stall("update", namespace=f"{self.database}.msg_keys")
        publishers = [self.worker(None, {"offline": True, "layout": self.layout}) for _ in range(3)]
        send = "SELECT msg_send(?1, ?2, json_object('ttl_ms', '1h')), ?2"
        sent = [tuple(publishers[n % 3].rows(send, topics[n % len(topics)], n)[0]) for n in range(COUNT)]
        for publisher in publishers:
            publisher.kill()
        self.fail_point("off")
        clock.advance(1000)
        return sent

    def deliver(self):
        self.assertEqual(self.db(None, {"layout": self.layout}).one("SELECT msg_flush(60000)"), 0)

    def receive(self):
        received, batch = [], "SELECT id, value FROM msg_await('order.*', '1m') LIMIT 7"
        while len(received) < COUNT and (rows := self.listener.rows(batch)):
            received += rows
        return received

    def test_a_listener_that_waits_gets_them_in_order(self):
        sent = self.commit_in_turns(TOPICS[:1])
        receiving = support.Background(self.receive)
        self.deliver()
        self.assertEqual(receiving.result(), sent)

    def test_a_later_listener_gets_them_in_order_across_topics(self):
        sent = self.commit_in_turns(TOPICS)
        self.deliver()
        self.assertLessEqual(self.listener.one("SELECT max(timestamp) FROM msg_messages"), clock.now_ms())
        self.assertEqual(self.receive(), sent)

    def test_the_jobs_of_a_subscription_have_the_times_and_order_of_their_events(self):
        self.listener.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('log', 'order.*')")
        sent = self.commit_in_turns(TOPICS)
        self.deliver()
        times = dict(self.listener.rows("SELECT id, timestamp FROM msg_messages WHERE NOT exclusive"))
        jobs = self.listener.rows("SELECT event_id, value, timestamp FROM msg_claim('log', ?)", COUNT)
        self.assertEqual(jobs, [(id, value, times[id]) for id, value in sent])


class Multi(Standard):
    layout = "multi"


class BeforeSearch(Between):
    """Calls `action` once, before it passes on a listener's query for broadcasts."""

    action = None

    def note(self, command):
        if self.action and command.name == "find" and b"$isArray" in command.body:
            action, self.action = self.action, None
            action()


class NewTopics(Case):
    def test_an_event_on_a_new_topic_is_not_overtaken(self):
        """The events arrive after the listener has listed the topics of its pattern, and before its query."""
        publisher, link = self.db(path=self.path + ".other"), self.link(BeforeSearch)
        listener = self.db(None, {"use_change_stream": False})
        listener.rows("SELECT msg_listen('order.*')")
        publisher.send("order.placed", 0, ttl_ms="1h")
        link.action = lambda: [publisher.send(TOPICS[n % 2], n, ttl_ms="1h") for n in range(1, 5)]
        self.assertEqual(listener.column("SELECT value FROM msg_await('order.*', '1m') LIMIT 5"), list(range(5)))


if __name__ == "__main__":
    main()
