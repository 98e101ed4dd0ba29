"""Over a slow link, a call that makes progress neither times out nor loses its transaction."""
# test-labels: slow

from harness import Background, OwnServer, main, support, until

LARGE_BYTES = 2_000_000
BYTES_PER_S = 300_000  # At this rate, the large job takes longer than the default timeout.
MULTI = {"layout": "multi", "indexes": "lean"}
SUBSCRIPTIONS = 16


def transactions(link):
    return sum(b"startTransaction" in command.body for command in link.commands)


class SlowLink(OwnServer):
    def test_a_large_job_is_uploaded_once(self):
        link = self.link(bytes_per_s=BYTES_PER_S)
        self.db("n").enqueue("t", "x" * LARGE_BYTES, key="needs a transaction")
        self.assertEqual(len(self.find()), 1)
        self.assertLess(link.uploaded_bytes, 1.5 * LARGE_BYTES)

    def test_a_commit_waits_for_its_upload(self):
        self.link(bytes_per_s=BYTES_PER_S)
        node = self.db("n")
        node.rows("CREATE TABLE scans(job)")
        node.rows("INSERT INTO scans VALUES (msg_enqueue('t', ?, json_object('id', ?)))", "x" * LARGE_BYTES, "a" * 24)
        self.assertEqual(len(self.find()), 1)

    def test_closing_waits_for_the_upload_of_a_deferred_commit(self):
        self.link(bytes_per_s=BYTES_PER_S)
        node = self.db("n")
        node.rows("CREATE TABLE scans(job)")
        node.rows("INSERT INTO scans VALUES (msg_enqueue('t', ?))", "x" * LARGE_BYTES)
        node.close()
        self.assertEqual(len(self.find()), 1)

    def test_a_call_with_the_write_lock_does_not_wait_for_an_upload(self):
        link = self.link(bytes_per_s=BYTES_PER_S / 2)
        self.db("offline", {"offline": True}).enqueue("t", "x" * LARGE_BYTES)
        node = self.db("n", {"write_timeout_ms": 2000})
        node.rows("CREATE TABLE scans(job)")
        # A commit must deliver the outbox before it can check an id.
        self.assertFails("still wait in the outbox", node.rows,
                         "INSERT INTO scans VALUES (msg_enqueue('t', 1, json_object('id', ?)))", "a" * 24)
        link.bytes_per_s = None
        until(self.find)

    def test_closing_waits_for_the_upload_of_concurrent_sends(self):
        self.link(bytes_per_s=BYTES_PER_S)
        node = self.db("n", {"dispatch": "concurrent", "dispatch_delay_ms": 60000})
        for _ in range(20):
            node.enqueue("t", "x" * (LARGE_BYTES // 20))
        node.rows("SELECT msg_close()")
        self.assertEqual(len(self.find()), 20)

    def test_a_small_send_does_not_wait_for_a_large_one(self):
        link = self.link(bytes_per_s=BYTES_PER_S)
        node, other = self.db("n"), self.db("other")
        large = Background(node.enqueue, "t", "x" * LARGE_BYTES)
        until(lambda: link.uploaded_bytes > LARGE_BYTES / 20)
        other.enqueue("t", "small")
        large.result()
        self.assertEqual(len(self.find()), 2)

    def test_a_large_job_is_claimed(self):
        near = self.db("near")
        if not near.one("SELECT value FROM msg_doctor WHERE item = 'libmongoc'").startswith("1."):
            self.skipTest("libmongoc 2 does not show that a reply is arriving.")
        near.enqueue("t", "x" * LARGE_BYTES)
        self.link(bytes_per_s=BYTES_PER_S)
        self.assertEqual(len(self.db("n").claim("t")["value"]), LARGE_BYTES)

    def test_the_run_of_a_large_job_is_not_killed(self):
        link = self.link()
        node = self.db("n", {"write_timeout_ms": 20000})
        node.rows("CREATE TABLE done(count)")
        node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('t', '1h')")
        node.enqueue("t", "creates the collection of runs")
        node.rows("SELECT msg_ack(?)", node.claim("t")["id"])
        for ack in "SELECT msg_ack(?)", "INSERT INTO done VALUES (msg_ack(?))":
            node.enqueue("t", "x" * (LARGE_BYTES // 2))
            job = node.claim("t")["id"]
            link.commands.clear()
            link.bytes_per_s = BYTES_PER_S
            node.rows(ack, job)
            link.bytes_per_s = None
            self.assertEqual(transactions(link), 1)
            self.assertEqual(node.column("SELECT outcome FROM msg_runs WHERE id = ?", job), ["done"])

    def slow_publisher(self):
        """Returns a node whose next event takes a transaction of more than six seconds, and its link."""
        link = self.link()
        node = self.db("n", MULTI)
        for n in range(SUBSCRIPTIONS):
            node.rows("INSERT INTO msg_subscriptions(name, topic) VALUES (?, 'order')", f"service{n}")
        node.send("order", "creates the collections", key="first")
        link.commands.clear()
        link.delay_s = 0.4
        self.addCleanup(setattr, link, "delay_s", 0)
        return node, link

    @support.fresh_database
    def test_a_transaction_with_many_pauses_is_not_killed(self):
        node, link = self.slow_publisher()
        node.send("order", "far")
        link.delay_s = 0
        self.assertEqual(transactions(link), 1)
        self.assertEqual(node.one("SELECT count(*) FROM msg_jobs WHERE value = 'far'"), SUBSCRIPTIONS)

    @support.fresh_database
    def test_another_process_does_not_kill_a_transaction_with_many_pauses(self):
        other_link = self.link()
        other = self.worker("other", MULTI)
        node, link = self.slow_publisher()
        other_link.delay_s = 0.35  # Its slow calls make the other process search for orphans.
        sending = Background(node.send, "order", "far")
        while Background.running():
            other.rows("SELECT msg_ping()")
        sending.result()
        link.delay_s = 0
        self.assertEqual(transactions(link), 1)
        self.assertEqual(node.one("SELECT count(*) FROM msg_jobs WHERE value = 'far'"), SUBSCRIPTIONS)


if __name__ == "__main__":
    main()
