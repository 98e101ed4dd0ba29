"""What a call costs behind each kind of backlog, in documents that the server examined."""

import json

from harness import HOUR_MS, Case, clock, costly, date, java_message, main, now_ms, support

MANY = 1000
PAGE = 100


@support.fresh_database
class Backlogs(Case):
    def fill(self, topic, count=MANY, **fields):
        now = now_ms() - count
        self.insert(
            *[
                java_message(topic, ttl_ms=0, value=str(i), timestamp=now + i, **fields)
                for i in range(count)
            ]
        )

    def queries(self, call, *args):
        """Returns the result of the call, and the profiler's rows for its queries."""
        with self.profiling():
            result = call(*args)
        rows = self.profile({"op": "query"})
        return result, rows

    @costly
    def test_a_call_reads_about_one_page(self):
        node = self.db("me", {"use_change_stream": False})
        node.enqueue("other", 1)
        later = date(now_ms() + 600000)
        backlogs = {
            "broadcasts": {},
            "directs": {"recipients": ["me"]},
            "directs_of_others": {"recipients": ["other"]},
            "jobs": {"exclusive": True},
        }
        for state in "claimed", "done", "delayed", "dead":
            sq = {"state": state, "until": later}
            backlogs[state] = {"exclusive": True, "processed_by": ["~" + state], "sq": sq}
        if self.admin.run("admin", {"buildInfo": 1})["versionArray"] >= [6]:
            backlogs["jobs_of_others"] = {"exclusive": True, "recipients": ["other"]}
        for topic, fields in backlogs.items():
            self.assertIsNone(node.wait(topic))
            self.fill(topic, **fields)
            for call, finds in (node.wait, ["broadcasts", "directs"]), (node.claim, ["jobs"]):
                with self.subTest(backlog=topic, call=call.__name__):
                    message, rows = self.queries(call, topic)
                    self.assertEqual(message and message["value"], "0" if topic in finds else None)
                    worst = max(rows, key=lambda row: row["docsExamined"])
                    self.assertLess(worst["docsExamined"], 2 * PAGE, worst["planSummary"])

    def test_a_poller_shares_a_query_among_calls_but_gets_nothing_deleted(self):
        node = self.db("me", {"use_change_stream": False})
        self.assertIsNone(node.wait("t"))
        self.fill("t", processed_by=["me"], priority=1)
        self.fill("t", 2 * MANY)
        with clock.paused():  # A query is shared for one second.
            values, rows = self.queries(lambda: [node.wait("t")["value"] for _ in range(200)])
        self.assertEqual(values, [str(i) for i in range(200)])
        self.assertLess(sum(row["docsExamined"] for row in rows) / 200, 2 * PAGE)
        self.admin.delete(self.database, "msg", {"value": {"$ne": "1999"}})
        self.assertEqual(node.wait("t")["value"], "1999")
        self.assertIsNone(node.wait("t"))

    def test_a_pattern_counts_the_claims_of_its_full_topics_together(self):
        node, topics = self.db("me", {"use_change_stream": False}), 20
        node.rows("INSERT INTO msg_policies(topic, max_claimed) VALUES ('t.*', 1)")
        node.rows("INSERT INTO msg_jobs(topic, value) SELECT 't.' || (value % ?), value FROM json_each(?)",
                  topics, json.dumps(list(range(2 * topics))))
        held = node.claims("t.*", 2 * topics, HOUR_MS)
        self.assertEqual(len(held), topics)
        job, rows = self.queries(node.claim, "t.*")
        self.assertIsNone(job)
        self.assertLess(len(rows), topics)
        self.assertEqual(node.one("SELECT msg_ack(?)", held[7]["id"]), 1)
        self.assertEqual([job["topic"] for job in node.claims("t.*")], [held[7]["topic"]])

    def test_an_await_on_multi_does_not_query_each_idle_topic(self):
        node = self.db("me", {"layout": "multi", "use_change_stream": False})
        for i in range(12):
            self.insert(java_message(f"t{i}", ttl_ms=600000, processed_by=["me"]), collection=f"msg_t{i}")
        self.assertIsNone(node.wait("t*"))
        self.insert(java_message("t7", value="new"), collection="msg_t7")
        message, rows = self.queries(node.wait, "t*")
        self.assertEqual(message["value"], "new")
        looks = {row["ns"] for row in rows if "$expr" in json.dumps(row["command"])}
        self.assertEqual(looks, {self.database + ".msg_t7"})

    def test_a_claim_on_multi_does_not_query_each_idle_topic(self):
        node = self.db("me", {"layout": "multi", "use_change_stream": False})
        for i in range(12):
            self.insert(java_message(f"t{i}"), collection=f"msg_t{i}")
        job, rows = self.queries(node.claim, "t*")
        self.assertIsNone(job)
        self.assertEqual([row["ns"] for row in rows if ".msg_t" in row["ns"]], [])
        node.enqueue("t7", "new", delay_ms=HOUR_MS)
        for attempt in 1, 2:
            clock.advance(HOUR_MS + 1000)
            job = node.claim("t*")
            self.assertEqual((job["value"], job["attempts"]), ("new", attempt))
            self.assertEqual(node.one("SELECT msg_extend(?, ?)", job["id"], HOUR_MS), 1)


if __name__ == "__main__":
    main()
