"""What queries make the server examine and return, by its profiler."""

from harness import HOUR_MS, Case, costly, date, java_message, main, now_ms, support

MANY = 1000
NEXT = "ORDER BY priority, deliver_at, seq LIMIT 5"


@support.fresh_database
class QueryCost(Case):
    def fill(self, layout="standard"):
        """The jobs have one time of delivery, so that only their seq orders them."""
        node = self.db("me", {"use_change_stream": False, "layout": layout})
        node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        sql = "INSERT INTO msg_jobs(topic, value, deliver_at) SELECT 'mail', ?, ? FROM json_each(?)"
        node.rows(sql, "x" * 1000, now_ms(), str([0] * MANY))
        self.assertEqual(node.one("SELECT msg_flush(60000)"), 0)
        node.enqueue("rare", key="k", group="g", priority=5, ttl_ms=HOUR_MS)
        node.enqueue("later", part_of="s", delay_ms=HOUR_MS)
        node.enqueue("later", wait_for="s", priority=2000)
        node.rows("SELECT msg_reject(id, 'bounced', token) FROM msg_claim('mail', 3, '1h', '20s')")
        node.claim("rare", HOUR_MS)
        self.reader = self.db("reader", {"read_only": True, "layout": layout})

    def check(self, sql, rows, **most):
        with self.subTest(sql=sql):
            with self.profiling():
                self.assertEqual(len(self.reader.rows(sql)), rows)
            # The sweeps in the background name their indexes.
            reads = self.profile({"docsExamined": {"$exists": True}, "command.hint": None})
            self.assertTrue(reads)
            for figure, limit in most.items():
                self.assertLess(sum(read.get(figure, 0) for read in reads), limit, figure)

    def test_filters_reach_the_server(self):
        self.fill()
        soon = now_ms() + HOUR_MS // 2
        for terms, rows in {
            "state IN ('dead', 'claimed')": 4,
            "state <> 'ready'": 6,
            "owner IN ('me', 'you')": 1,
            "key = 'k'": 1,
            "key GLOB 'k*'": 1,
            '"group" NOT NULL': 1,
            "attempts > 0": 4,
            "attempts IN (1, 3)": 4,
            "priority IN (5, 2000)": 2,
            "priority <> 1000": 2,
            f"timestamp > {soon}": 0,
            f"deliver_at > {soon}": 1,
            f"delete_at > {soon}": 1,
            f"since < {soon} AND until > {soon}": 1,
            "key = 'k' OR reason = 'bounced'": 4,
        }.items():
            self.check(f"SELECT * FROM msg_jobs WHERE {terms}", rows, nreturned=50)
        self.check("SELECT count(*) FROM msg_jobs", 1, responseLength=200 * MANY)
        self.check("SELECT * FROM msg_topics WHERE topic = 'rare'", 1, docsExamined=50)
        self.check("SELECT * FROM msg_jobs JOIN msg_runs USING (id) WHERE outcome = 'dead'", 3, docsExamined=50)

    @costly
    def test_old_matches_do_not_make_the_server_read_all_jobs(self):
        node = self.db("me", {"use_change_stream": False})
        insert = "INSERT INTO msg_jobs(topic, value) SELECT ?, key FROM json_each(?)"
        node.rows(insert, "bill", str([0] * 250))
        node.rows("SELECT msg_reject(json_group_array(id), 'declined') FROM msg_claim('bill', 250, '1h', '20s')")
        node.rows(insert, "mail", str([0] * 3 * MANY))
        node.one("SELECT msg_flush(60000)")
        self.reader = self.db("reader", {"read_only": True})
        for terms in "state = 'dead'", "topic = 'bill'", "topic IN ('bill', 'none') ORDER BY seq DESC":
            with self.subTest(terms), self.profiling():
                values = self.reader.column(f"SELECT value FROM msg_jobs WHERE {terms}")
                self.assertEqual(values, sorted(range(250), reverse="DESC" in terms))
                self.assertLess(sum(read.get("docsExamined", 0) for read in self.profile()), MANY)

    @costly
    def test_a_search_downloads_little_more_than_its_matches(self):
        node = self.db("me", {"use_change_stream": False})
        node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('*', '1d')")
        value = r"json_object('customer', iif(key % 1100 = 7, 4711, key + 5000), 'note', ? || char(10))"
        insert = f"INSERT INTO msg_jobs(topic, value) SELECT 't', {value} FROM json_each(?)"
        node.rows(insert, "x" * 999, str([0] * 11000))
        node.one("SELECT msg_flush(60000)")
        self.assertEqual(node.one("SELECT count(DISTINCT id) FROM msg_jobs WHERE topic = 't'"), 11000)
        proxy = self.link()
        me = self.db("searcher", {"use_change_stream": False}, path=self.path + ".searcher")

        def check(table, term):
            with self.subTest(table=table, term=term):
                before = proxy.downloaded_bytes
                self.assertEqual(len(me.rows(f"SELECT id, value FROM {table} WHERE {term}")), 10)
                self.assertLess(proxy.downloaded_bytes - before, 500_000)

        contains = "msg_contains(value, '{\"customer\": 4711}')"
        for term in contains, f"{contains} AND topic = 't'", "value LIKE '%CUSTOMER_:4711,%'", "value GLOB '*:4711,*'":
            check("msg_jobs", term)
        check("msg_claim('t', 20)", contains)
        node.rows("DELETE FROM msg_jobs")
        check("msg_runs", contains)

    @costly
    def test_a_search_without_matches_lets_the_server_answer(self):
        """The query that reads the queue does not sort it, and fills small batches with a sample."""
        insert = "INSERT INTO msg_jobs(topic, value) SELECT 't' || (key % 2), 'a' FROM json_each(?)"
        for layout in "standard", "multi":
            node = self.db(None, {"layout": layout, "queue": layout, "indexes": "lean"})
            node.rows(insert, str([0] * 6000))
            node.one("SELECT msg_flush(60000)")
            for order in "", "ORDER BY timestamp":
                with self.subTest(layout=layout, order=order), self.profiling():
                    self.assertEqual(node.rows(f"SELECT id FROM msg_jobs WHERE value LIKE '%x%' {order}"), [])
                    [read] = self.profile({"docsExamined": {"$gte": 6000}})
                    self.assertNotIn("hasSortStage", read)
                    self.assertGreater(read["nreturned"], 0)
                    self.assertLessEqual(read["command"].get("cursor", {}).get("batchSize", 101), 500)

    def test_the_doctor_warns_of_a_collation_that_merges_topics(self):
        collations = {"strength": 2}, {"numericOrdering": True}, {"alternate": "shifted"}, {"strength": 3}
        for i, collation in enumerate(collations):
            self.admin.run(self.database, {"create": f"mmsg_q{i}", "collation": {"locale": "en", **collation}})
        sql = "SELECT value FROM msg_doctor WHERE item = 'collation' AND advice NOT NULL"
        warnings = [self.db(None, {"queue": f"q{i}", "indexes": "lean"}).column(sql) for i in range(5)]
        self.assertEqual(warnings, [["mmsg_q0"], ["mmsg_q1"], ["mmsg_q2"], [], []])

    def test_exact_subscriptions_share_one_branch(self):
        node, topics = self.db(None, {"use_change_stream": False}), [f"$room.{n}" for n in range(50)]
        for topic in topics:
            node.rows("SELECT msg_listen(?)", topic)
        self.db().send(topics[-1], "news")
        with self.profiling():
            self.assertEqual(node.wait()["value"], "news")
        [query] = self.profile({"command.filter.$or.topic.$in": topics[0]})
        _directs, broadcasts = query["command"]["filter"]["$or"]
        self.assertEqual(broadcasts["topic"], {"$in": topics})

    def check_limits(self, layout):
        self.fill(layout)
        for terms in "", "WHERE state = 'ready'", "WHERE topic = 'mail'", "WHERE topic = 'mail' AND state = 'ready'":
            for table in "msg_jobs", "msg_messages":
                self.check(f"SELECT * FROM {table} {terms} {NEXT}", 5, docsExamined=100, keysExamined=MANY / 4)
        for order in "seq", "seq DESC", "id DESC", "timestamp DESC", "deliver_at":
            self.check(f"SELECT * FROM msg_jobs ORDER BY {order} LIMIT 5", 5, nreturned=150)

    def test_a_limit_reads_few_jobs(self):
        self.check_limits("standard")

    @costly
    def test_a_limit_reads_few_jobs_of_several_collections(self):
        self.check_limits("multi")

    def test_the_most_attempts_and_the_newest_runs_download_few_documents(self):
        self.fill()
        self.check("SELECT value FROM msg_jobs ORDER BY attempts DESC, seq DESC LIMIT 5", 5, nreturned=50)
        self.db("canceller").one("SELECT msg_purge('mail')")
        self.check("SELECT value FROM msg_runs ORDER BY finished_at DESC LIMIT 150", 150, nreturned=MANY * 2 // 3)

    def test_the_limit_applies_after_the_check(self):
        done = [java_message("t", exclusive=True, ttl_ms=0, priority=1, processed_by=["java"]) for _ in range(99)]
        self.insert(*done, *[java_message("t", exclusive=True, ttl_ms=0) for _ in range(9)])
        self.assertEqual(self.db().column(f"SELECT priority FROM msg_jobs {NEXT}"), [1000] * 5)

    def test_numbers_of_other_types_are_found(self):
        reader = self.db("reader", {"read_only": True})
        for timestamp in 6, 7.5, date(8), 9:
            self.insert(java_message("t", exclusive=1, ttl_ms=0, priority=None, timestamp=timestamp))
        sql = "SELECT timestamp FROM msg_jobs WHERE priority = 1000 AND timestamp {} ORDER BY timestamp DESC LIMIT 2"
        self.assertEqual(reader.column(sql.format("IN (7, 8)")), [8, 7])
        self.assertEqual(reader.column(sql.format("<= 7")), [7, 6])
        self.assertEqual(reader.column(sql.format("> 0")), [9, 8])


if __name__ == "__main__":
    main()
