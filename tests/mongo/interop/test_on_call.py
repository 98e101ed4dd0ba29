"""What an operator learns about a bus of Java nodes, and the manual's page about that."""

import os
import re
import sys
from unittest import mock

from harness import (
    HOUR_MS,
    IMPLEMENTATIONS,
    STATUS_TOPIC,
    Background,
    Case,
    clock,
    date,
    golden,
    home,
    java_message,
    lane,
    locks,
    long,
    main,
    mongod,
    now_ms,
    support,
    until,
)

sys.path.insert(1, os.path.join(support.SOURCE, "tests", "sql"))
import test_readme  # noqa: E402

MINUTE_MS, DAY_MS = 60_000, 24 * HOUR_MS


def timeless(text):
    """Hides the durations, which go on between two queries."""
    return re.sub(r"\b\d+[dhms]( \d+[hms])?\b", "DURATION", text)


class Bus(Case):
    layout = "standard"

    def operator(self, **options):
        db = self.db(options={"layout": self.layout, **options})
        support.read_views(db)
        return db

    def node(self, name, silent_ms=0):
        times = {"started_at": long(now_ms() - DAY_MS), "last_seen": long(now_ms() - silent_ms)}
        node = {"_id": name, "hostname": "h", "implementation": IMPLEMENTATIONS[self.layout], **times}
        self.insert(node, collection="msg_participants")

    def job(self, topic, age_ms, locked_by=None, done_by=None, **fields):
        """Stores a job whose id is as old as the job."""
        sent = now_ms() - age_ms
        fields = {"ttl_ms": 0, "sender": "shop", "processed_by": [done_by] if done_by else [], **fields}
        job = java_message(topic, exclusive=True, timestamp=long(sent), **fields)
        job["_id"]["$oid"] = f"{sent // 1000:08x}{job['_id']['$oid'][8:]}"
        self.insert(job, collection=home(topic, self.layout))
        if locked_by:
            self.lock(job, locked_by)
        return job

    def lock(self, job, node):
        end = mongod.plain(job["timestamp"]) + 7 * DAY_MS - MINUTE_MS
        self.insert(
            {"_id": job["_id"], "lock_id": node, "delete_at": date(end)}, collection=locks(job["topic"], self.layout)
        )

    def backlog(self, topic, done, waiting, worker="renderer", holds=True):
        """Both lists have the ages of jobs in minutes, oldest first."""
        for minutes in done:
            self.job(topic, minutes * MINUTE_MS, done_by=worker)
        return [self.job(topic, age * MINUTE_MS, worker if holds and age == waiting[0] else None) for age in waiting]

    def answer_status(self, request, node, topics):
        answer = golden("status_answer_messaging_only") | {"sender": node, "recipients": [request["sender"]]}
        answer |= {"_id": java_message("t")["_id"], "in_answer_to": request["_id"], "processed_by": []}
        answer["map_value"]["message_listeners_by_name"] = dict.fromkeys([*topics, STATUS_TOPIC], ["Listener"])
        self.insert(answer, collection="msg" if self.layout == "standard" else lane(request["sender"], self.layout))


class Standard(Bus):
    def verdicts(self, db):
        """Returns the stalled topics, after checking that all three places agree about them."""
        rows = db.rows("SELECT topic, explanation, advice FROM msg_backlogs WHERE cause = 'stale_claim'")
        doctor = db.rows(
            "SELECT value || '.', advice FROM msg_doctor WHERE item = 'stalled topic' AND value LIKE '%stale%'"
        )
        expected = [(timeless(f"{topic}: {text}"), advice) for topic, text, advice in rows]
        self.assertEqual([(timeless(text), advice) for text, advice in doctor], expected)
        check = db.rows("""SELECT found, "what to do" FROM msg_check WHERE trouble = 'backlog: stale_claim'""")
        self.assertEqual(check, [(len(rows), f"{topic}: {advice}") for topic, _, advice in rows[:1]])
        return {topic: (text, advice) for topic, text, advice in rows}

    def test_a_lock_is_stale_by_what_is_known_of_its_owner(self):
        self.node("o'dead", silent_ms=5 * MINUTE_MS)
        self.node("alive")
        for owner, ages in ("o'dead", [0]), ("unlisted", [0, 2]), ("alive", [2, 20]):
            for minutes in ages:
                self.job(f"{owner[-4:]}{minutes}", minutes * MINUTE_MS, locked_by=owner)
        db = self.operator()
        found = self.verdicts(db)
        self.assertEqual(list(found), ["dead0", "live20", "sted2"])
        self.assertIn("the dead node 'o'dead'", found["dead0"][0])
        self.assertIn("check first that this one has stopped", found["sted2"][1])
        self.job("live20", 0, locked_by="alive")
        for _, advice in found.values():
            db.rows(advice.partition(", run ")[2])
        self.assertEqual(db.column("SELECT topic FROM msg_jobs WHERE state = 'ready' ORDER BY 1"), list(found))
        self.assertEqual(self.verdicts(db), {})

    def test_a_backlog_or_a_pause_does_not_hide_a_stale_lock(self):
        self.node("dead", silent_ms=5 * MINUTE_MS)
        self.node("renderer")
        self.backlog("render", [40], [30, 20])
        held = [self.job("render", MINUTE_MS, locked_by="dead")["_id"]["$oid"] for _ in range(12)]
        db = self.operator()
        for statement in "SELECT 1", "SELECT msg_pause_topic('render')":
            db.rows(statement)
            text, advice = self.verdicts(db)["render"]
            self.assertIn("the dead node 'dead'", text)
        db.rows(advice.partition(", run ")[2])
        self.assertEqual(db.column("SELECT owner FROM msg_locks"), ["renderer"])
        self.assertEqual({db.state(id) for id in held}, {"ready"})

    def test_processed_jobs_show_whether_a_backlog_grows(self):
        self.node("renderer")
        self.node("dead", silent_ms=5 * MINUTE_MS)
        self.backlog("growing", [90, 80], [70, 60, 50, 40, 30, 20, 10, 1])
        self.backlog("between", [9, 8], [7, 3, 2, 1], holds=False)
        self.backlog("draining", [60] * 6, [60, 59])
        self.backlog("fresh", [], [5, 4])
        self.backlog("left", [9, 8], [7, 1], worker="dead", holds=False)
        self.backlog("skipped", [2], [9], holds=False)
        self.backlog("idle", [61], [60], holds=False)
        db = self.operator(read_only=True)
        rows = {topic: row for topic, *row in db.rows("SELECT topic, cause, explanation, advice FROM msg_backlogs")}
        causes = {"growing": "growing", "between": "growing", "draining": "draining", "fresh": "unknown"}
        self.assertEqual(
            {topic: row[0] for topic, row in rows.items()},
            causes | dict.fromkeys(["left", "skipped", "idle"], "no_worker"),
        )
        self.assertIn("(0.0019/s in, at least 0.00037/s out)", rows["growing"][1])
        self.assertRegex(rows["draining"][1], r"\(0/s in, at least 0.001[67]/s out\), so it drains in 20m")
        for topic in causes:
            self.assertIn("msg_traffic.sql", rows[topic][2])
            self.assertEqual(db.one("SELECT cause FROM msg_backlogs WHERE topic = ?", topic), causes[topic])

    def test_samples_do_not_hide_what_java_sends(self):
        self.node("shop")
        db = self.operator()
        self.backlog("render", [], [9, 8, 3, 2, 1], holds=False)
        db.rows("SELECT msg_sample()")
        clock.advance(55_000)
        db.rows("SELECT msg_ack(id) FROM msg_claim('render')")
        db.rows("SELECT id FROM msg_claim('render', 1, '1h') WHERE renew = 1")
        db.rows("SELECT msg_sample()")
        self.assertRegex(db.one("SELECT explanation FROM msg_backlogs"), r"\(0\.0\d+/s in, 0\.0\d+/s out\)")

    def test_a_processed_job_is_done_until_it_expires(self):
        db = self.operator()
        status = "SELECT s ->> 'state', s ->> 'node' FROM (SELECT msg_status(?) AS s)"
        for how, expected in [
            ({"done_by": "renderer"}, ("done", "renderer")),
            ({"done_by": "renderer", "locked_by": "renderer"}, ("claimed", "renderer")),
            ({}, ("ready", None)),
        ]:
            self.assertEqual(db.rows(status, self.job("render", 5000, **how)["_id"]["$oid"]), [expected])
        running = self.job("old", 5000, done_by="renderer", ttl_ms=1000, delete_at=date(now_ms() - 1000))
        self.assertEqual(db.rows(status, running["_id"]["$oid"]), [(None, None)])  # Its lock has expired with it.

    def test_jobs_that_are_about_to_expire_are_a_warning(self):
        self.node("renderer")
        for topic, minutes in ("early", 10), ("late", 55):
            self.job(topic, minutes * MINUTE_MS, ttl_ms=HOUR_MS, delete_at=date(now_ms() + (60 - minutes) * MINUTE_MS))
        rows = self.operator(read_only=True).rows("SELECT topic, cause, stalled FROM msg_backlogs")
        self.assertEqual(rows, [("early", "no_worker", 1), ("late", "expiring", 1)])

    def test_a_paused_topic_says_that_java_goes_on(self):
        self.node("renderer")
        self.backlog("render", [], [2, 1])
        self.backlog("quiet", [], [2], holds=False)
        db = self.operator()
        db.rows("SELECT msg_pause_topic('*')")
        for sql in [
            "SELECT topic FROM msg_topics WHERE note LIKE ?",
            "SELECT topic FROM msg_backlogs WHERE explanation LIKE ?",
            "SELECT substr(value, 1, 6) FROM msg_doctor WHERE item = 'paused topic' AND value LIKE ?",
        ]:
            self.assertEqual(db.column(sql, "%Java nodes ignore a pause%"), ["render"], sql)

    def test_listeners_are_unknown_until_the_java_nodes_have_answered(self):
        self.node("dead", silent_ms=5 * MINUTE_MS)
        for topic in "render", "other":
            self.job(topic, 0)
        db, sql = self.operator(), "SELECT listeners FROM msg_topics WHERE topic IN ('other', 'render') ORDER BY topic"
        self.assertEqual(db.column(sql), [0, 0])
        self.node("renderer")
        self.assertEqual(db.column(sql) + db.column("SELECT listeners FROM msg_queues"), [None] * 3)
        self.answer_status(java_message(STATUS_TOPIC, sender="asker"), "renderer", ["render"])
        self.assertEqual(db.column(sql), [0, 1])


class Multi(Standard):
    layout = "multi"

    def test_the_lane_of_an_unlisted_node_is_no_orphan_once_it_has_answered(self):
        self.insert(java_message("note", recipients=["ghost"], ttl_ms=HOUR_MS), collection=lane("ghost", "multi"))
        db, sql = self.operator(read_only=True), "SELECT orphan FROM msg_lanes WHERE owner = 'ghost'"
        self.assertEqual(db.column(sql), [1])
        self.answer_status(java_message(STATUS_TOPIC, sender="asker"), "ghost", [])
        self.assertEqual(db.column(sql), [0])


class Setup(Bus):
    def warnings(self, target):
        db = self.db(path=":memory:", load=False)
        db.con.enable_load_extension(True)
        db.con.load_extension(support.MSG_SO)
        db.rows("""SELECT msg_open(?, '{"read_only": true}')""", target)
        return db.column("SELECT item FROM msg_doctor WHERE advice IS NOT NULL")

    def test_only_a_direct_connection_and_an_empty_database_are_warnings(self):
        self.node("shop")
        host = mongod.shared_uri().partition("://")[2].partition("/")[0]
        two = f"{host},localhost:{host.partition(':')[2]}"
        for hosts, rest, expected in [
            (two, "", []),
            (host, "?directConnection=false", []),
            (host, "", ["topology"]),
            (host, "?directConnection=true", ["topology"]),
            (two, "_misspelt", ["empty database"]),
        ]:
            self.assertEqual(self.warnings(f"mongodb://{hosts}/{self.database}{rest}"), expected, hosts + rest)


class Manual(Bus):
    layout = "dual"

    def traffic(self):
        """Once the span has begun, this writes ten seconds of traffic, and lets that time pass."""
        waits = {"ns": {"$regex": f"^{self.database}[.]"}, "command.maxTimeMS": 250, "op": "getmore"}
        command = {"aggregate": 1, "cursor": {}, "pipeline": [{"$currentOp": {}}, {"$match": waits}]}
        until(lambda: self.admin.run("admin", command)["cursor"]["firstBatch"])
        for job, following in zip(self.waiting, self.waiting[1:3], strict=False):
            self.update(job["_id"]["$oid"], {"$set": {"processed_by": ["renderer"]}})
            self.admin.delete(self.database, "msg_lck", {"_id": job["_id"]})
            self.lock(following, "renderer")
        for _ in range(5):
            self.job("render", 0)
        for responder, latency_ms in (1, 10), (1, 20), (1, 30), (2, 1500), (2, 1800), (None, 0):
            sent = now_ms() - 5000
            request = java_message("price", sender="shop", timestamp=long(sent))
            self.insert(request)
            fields = {"sender": f"pricer-{responder}", "recipients": ["shop"], "timestamp": long(sent + latency_ms)}
            if responder:
                self.insert(
                    java_message("price", in_answer_to=request["_id"], **fields), collection=lane("shop", "dual")
                )
        clock.skip(10_000)

    def statuses(self):
        [request] = until(lambda: self.find({"topic": STATUS_TOPIC}))
        for node, topics in ("pricer-1", ["price"]), ("pricer-2", ["price"]), ("shop", []):
            self.answer_status(request, node, topics)
        clock.skip(2000)  # The request looks at the server once more at its end.

    @support.fresh_database
    def test_the_page_prints_what_it_says(self):
        def console(page, line, note, body):
            for script, play in ("msg_traffic.sql", self.traffic), ("msg_java_nodes.sql", self.statuses):
                if script in body:
                    with clock.paused():
                        playing = Background(play)
                        run(page, line, note, body)
                        return playing.result()
            return run(page, line, note, body)

        self.node("exporter", silent_ms=2 * MINUTE_MS)
        for name in "pricer-1", "pricer-2", "renderer", "shop":
            self.node(name, silent_ms=-HOUR_MS)  # These stay alive without heartbeats.
        self.job("export", 2 * DAY_MS, locked_by="exporter")
        self.waiting = self.backlog("render", [9, 8], [7, 6, 5, 3, 2, 1])
        self.insert(java_message("note", recipients=["exporter"], ttl_ms=HOUR_MS), collection=lane("exporter", "dual"))
        target, run = support.target_of(self.path), test_readme.Page.console
        text = test_readme.read("docs/operations/on-call.md").replace("<!-- java -->", "")
        with (
            mock.patch.dict(os.environ, BUS=target, BUS_WRITER=target, MSG_OPTIONS="{}"),
            mock.patch.object(test_readme.Page, "console", console),
        ):
            page = test_readme.Page(text, target)
        self.assertEqual("\n\n".join(page.errors), "")
        self.assertEqual(page.ran["console"], text.count("```console"))


if __name__ == "__main__":
    main()
