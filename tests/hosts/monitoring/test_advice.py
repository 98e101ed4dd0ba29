"""Every statement that the product advises mends its trouble, and leaves the rest of the queue alone.

A case names its advice with @follows, takes the statement from the product's output, and runs it.
"""

import html
import re
import unittest
from collections.abc import Callable
from pathlib import Path

import support
from support import HOUR_MS, clock
from test_diagnosis import Queue

TOPIC = "it's; --%_"
LITERAL = r"'(?:[^']|'')*'"
START = re.compile(r"\b(?:SELECT|UPDATE|DELETE|INSERT (?:INTO|OR)|PRAGMA|CREATE|DROP|ALTER|VACUUM)\b|\bmsg_\w+\(")
STATEMENT = re.compile(rf"PRAGMA \w+ = \w+|(?:SELECT )?msg_\w+\((?:{LITERAL}|[^')])*\)|(?:{LITERAL}|[^';])+")
FOLLOWED: list[str] = []
mongodb_only = support.mongodb_only("Only a node on MongoDB has an outbox.")
local_only = support.local_only("Only the local store gives this advice.")


def follows(words: str) -> Callable:
    """`words` occur once in the source, and include the start of the statement."""

    def mark(test: Callable) -> Callable:
        test.words = words
        return test

    FOLLOWED.append(words)
    return mark


def doctor(item: str) -> str:
    return f"SELECT advice FROM msg_doctor WHERE item = '{item}'"


def check(trouble: str) -> str:
    return f"""SELECT "what to do" FROM msg_check WHERE trouble = '{trouble}'"""


def backlog(cause: str) -> str:
    return f"SELECT advice FROM msg_backlogs WHERE cause = '{cause}'"


class Advice(Queue):
    def setUp(self) -> None:
        super().setUp()
        support.read_views(self.n)
        self.policy("unrelated", max_claimed=9, rate_per_s=9)
        self.n.send(TOPIC, ttl_ms="9d", recipient="worker")
        self.n.enqueue("unrelated", delay_ms="9d")
        self.n.enqueue(TOPIC, delay_ms="9d")

    def contents(self) -> set[tuple]:
        """Returns the rows of the queue. The first column names each."""
        tables = [
            "id, state, attempts, owner, priority FROM msg_messages",
            "*, keep_ms FROM msg_policies",
            "node FROM msg_participants",
        ]
        return {row for table in tables for row in self.n.rows(f"SELECT {table}")}

    def statement(self, query: str) -> str | None:
        text = html.unescape("\n".join(filter(None, self.n.column(query))))
        position = text.find(getattr(self, self._testMethodName).words)
        if position < 0:
            return None
        sql = STATEMENT.match(text, START.search(text, position).start())[0]
        return f"SELECT {sql}" if sql.startswith("msg_") else sql

    def follow(self, query: str, *changed: str, ends: bool = True) -> list[tuple]:
        """Runs the advice of a query. It must change exactly the named rows, and by default end the advice."""
        sql, before = self.statement(query), self.contents()
        self.assertIsNotNone(sql)
        rows = self.n.rows(sql)
        self.assertEqual({row[0] for row in before ^ self.contents()}, set(changed), sql)
        self.assertEqual(self.statement(query), None if ends else sql)
        return rows

    @unittest.skipUnless(support.LAYOUT in ("dual", "multi"), "Only these layouts have a collection for each lane.")
    @follows("the empty ones with DELETE")
    def test_orphaned_lanes(self) -> None:
        self.n.send("late", recipient="host-program-1-12345678901")
        self.n.send("late", recipient="named")
        self.n.rows("SELECT msg_purge('late')")
        self.follow(doctor("orphaned lanes"))
        self.assertIn("named", self.n.column("SELECT owner FROM msg_lanes"))

    @follows("covers, run SELECT msg_resume_topic(")
    def test_a_pause(self) -> None:
        self.add(TOPIC)
        self.policy("it*", max_claimed=5)
        before = self.contents()
        for query in backlog("paused"), check("backlog: paused"), doctor("paused topic"), "SELECT msg_report()":
            self.n.rows("SELECT msg_pause_topic(?)", TOPIC)
            self.follow(query, TOPIC)
            self.assertEqual(self.contents(), before)
        self.n.rows("SELECT msg_pause_topic('unrelated'), msg_pause_topic('it*')")
        self.follow(backlog("paused"), "it*")
        self.assertTrue(self.n.claim(TOPIC))

    def grow_the_wal(self, checkpoints: bool) -> None:
        self.n.rows("PRAGMA journal_mode = wal")
        self.n.rows("PRAGMA synchronous = off")
        self.n.rows(f"PRAGMA wal_autocheckpoint = {1000 if checkpoints else 0}")
        self.n.rows("CREATE TABLE large AS SELECT zeroblob(101 << 20)")

    @local_only
    @follows("Then run PRAGMA wal_checkpoint")
    def test_a_growing_wal(self) -> None:
        self.grow_the_wal(checkpoints=False)
        self.follow(doctor("large WAL"))

    @local_only
    @follows("to shrink it, run PRAGMA wal_checkpoint")
    def test_a_reused_wal(self) -> None:
        self.grow_the_wal(checkpoints=True)
        self.follow("SELECT value FROM msg_doctor WHERE item = 'large WAL'")

    @follows("run SELECT reason, count(*)")
    def test_failing_jobs(self) -> None:
        self.policy(TOPIC, backoff_ms="9h", backoff_max_ms="9h")
        for topic, action in (TOPIC, "retry"), ("other", "reject"):
            self.add(topic)
            self.settle(topic, action, 3)
        self.assertEqual(self.follow(backlog("failing"), ends=False), [("broken", 3)])

    @support.stores_differ
    @follows("run SELECT DISTINCT reason")
    def test_an_unknown_task(self) -> None:
        for topic, text in (TOPIC, "one"), (TOPIC, "one"), ("unrelated", "other"):
            self.add(topic, 1)
            self.postpone(topic, text)
        query = backlog("unknown_task") + " AND topic <> 'unrelated'"
        self.assertEqual(self.follow(query, ends=False), [("unknown_task: one",)])

    @follows("UPDATE msg_policies SET max_claimed")
    def test_max_claimed(self) -> None:
        self.policy(TOPIC, max_claimed=1, high_water=50)
        self.add(TOPIC)
        self.serve(TOPIC)
        self.follow(backlog("max_claimed"), TOPIC)
        self.assertEqual((len(self.n.claims(TOPIC)), self.n.one("SELECT msg_policy(?, 'high_water')", TOPIC)), (1, 50))

    @follows("UPDATE msg_policies SET rate_per_s")
    def test_rate_per_s(self) -> None:
        self.serve(TOPIC)
        self.policy("it'*", rate_per_s=1)
        self.add(TOPIC)
        self.follow(backlog("rate_per_s"), "it'*", ends=False)
        self.assertEqual(self.n.one("SELECT msg_policy(?, 'rate_per_s')", TOPIC), 2)

    @follows("apart: SELECT msg_sample()")
    def test_unknown_rates(self) -> None:
        self.add(TOPIC)
        self.serve(TOPIC)
        self.follow(backlog("unknown"), ends=False)
        clock.advance(5000)
        self.follow(backlog("unknown"))

    @follows("<code>SELECT msg_monitor(")
    def test_a_report_without_samples(self) -> None:
        self.n.rows("PRAGMA journal_mode = wal")
        self.follow("SELECT msg_report()")

    def free_long_claim(self, query: str) -> None:
        self.add(TOPIC)
        job = self.n.claim(TOPIC, 9 * HOUR_MS)["id"]
        clock.advance(2 * HOUR_MS)
        self.n.claim(TOPIC, HOUR_MS)
        self.follow(query, job)
        self.assertEqual(self.n.state(job), "ready")

    @follows("free the job with DELETE FROM msg_locks")
    def test_a_long_claim_in_the_doctor(self) -> None:
        self.free_long_claim(doctor("long claim"))

    @follows("stop it and run DELETE FROM msg_locks")
    def test_a_long_claim_in_the_check(self) -> None:
        self.free_long_claim(check("claimed for long"))

    @follows(", run DELETE FROM msg_locks WHERE owner")
    def test_the_claims_of_a_killed_worker(self) -> None:
        self.add(TOPIC, 2)
        killed = self.worker("killed", {"participant_timeout_ms": 3000, "registry_update_interval_s": 1})
        jobs = [row[0] for row in killed.rows("SELECT id FROM msg_claim(?, 2, '9h')", TOPIC)]
        killed.kill()
        clock.advance(40_000)
        self.assertIn("dead node 'killed'", self.n.one("SELECT value FROM msg_doctor WHERE item = 'stalled topic'"))
        self.follow(backlog("stale_claim"), *jobs)

    @follows("attempts, run SELECT msg_cancel(")
    def test_a_job_with_many_attempts(self) -> None:
        job = self.n.enqueue(TOPIC)
        for _ in range(3):
            self.settle(TOPIC, "release")
        self.add(TOPIC)
        self.follow(check("retried"), job)

    def state_of_dead_letter_after_advice(self) -> str | None:
        job = self.n.enqueue(TOPIC)
        self.settle(TOPIC, "reject")
        self.add(TOPIC)
        self.serve(TOPIC)
        self.follow(check("dead letters"), job)
        return self.n.state(job)

    @follows("retry them all with SELECT msg_redrive(")
    def test_retrying_dead_letters(self) -> None:
        self.assertEqual(self.state_of_dead_letter_after_advice(), "ready")

    @follows("discard them all with DELETE")
    def test_discarding_dead_letters(self) -> None:
        self.assertIsNone(self.state_of_dead_letter_after_advice())

    @follows("DELETE FROM msg_participants")
    def test_a_participant_that_is_gone(self) -> None:
        gone = self.worker("gone")
        gone.rows("SELECT msg_listen('news')")
        gone.kill()
        self.follow(check("participants gone"), "gone")

    @follows("DELETE FROM msg_messages WHERE recipients")
    def test_an_orphaned_lane(self) -> None:
        self.add(TOPIC)
        self.follow(check("orphaned lanes"), self.n.send(TOPIC, ttl_ms="9d", recipient="o'gone"))

    @follows("for example with DELETE FROM msg_jobs")
    def test_a_dependency_cycle(self) -> None:
        self.n.rows("INSERT INTO msg_jobs(topic, part_of) VALUES ('first', 'a')")
        jobs = [self.n.enqueue("cycle", wait_for=a, part_of=b) for a, b in ("ab", "ba")]
        self.settle("first", "ack")
        self.follow(doctor("dependency cycle"), *jobs)
        self.assertEqual({self.n.state(job) for job in jobs}, {None, "dead"})

    @local_only
    @follows("PRAGMA journal_mode")
    def test_the_journal_mode(self) -> None:
        self.follow(doctor("journal mode"))

    @local_only
    @follows("PRAGMA locking_mode")
    def test_the_locking_mode(self) -> None:
        self.n.rows("PRAGMA locking_mode = exclusive")
        self.follow(doctor("locking mode"))

    @local_only
    @follows("PRAGMA synchronous")
    def test_synchronous(self) -> None:
        self.n.rows("PRAGMA synchronous = off")
        self.follow(doctor("synchronous"))

    @local_only
    @follows("PRAGMA query_only")
    def test_query_only(self) -> None:
        self.n.rows("PRAGMA query_only = on")
        self.follow(doctor("query only"))

    @local_only
    @follows("run SELECT msg_create_tables()")
    def test_a_missing_table(self) -> None:
        path = f"{self.path}.damaged"
        self.db(path=path).rows("SELECT msg_create_tables()")
        self.db(path=path, load=False).rows("DROP TABLE msg_store_ready")
        self.n = self.db(path=path)
        self.n.rows(self.statement(doctor("damaged table")))
        self.assertEqual(self.n.rows(doctor("damaged table")), [])

    @follows("run SELECT msg_config('queue')")
    def test_missing_temp_tables(self) -> None:
        self.n.rows("CREATE TABLE advice(text)")
        self.n.rows("PRAGMA temp_store = memory")  # This drops them, and a statement that writes cannot make them.
        self.n.rows(f"INSERT INTO advice {doctor('temp tables')}")
        self.n.rows(self.statement("SELECT text FROM advice"))
        self.assertIn("msg_await", self.n.column("SELECT name FROM temp.sqlite_schema"))
        self.assertEqual(self.n.one("SELECT value FROM msg_doctor WHERE item = 'node'"), "worker, queue msg")

    @follows("call msg_flush() after those")
    def test_buffered_sends(self) -> None:
        self.n.rows("PRAGMA journal_mode = wal")
        self.n = self.db(options={"dispatch": "concurrent"})
        sql = self.statement(doctor("dispatch"))
        job = self.n.enqueue(TOPIC)
        self.n.rows(sql)
        self.assertEqual(self.worker().one("SELECT state FROM msg_jobs WHERE id = ?", job), "ready")

    def flush_refused_member(self, item: str) -> None:
        def validate(validator: dict) -> None:
            admin, database = self.class_admin(), support.database_of(self.path)
            for name in admin.collections(database):
                admin.run(database, {"collMod": name, "validator": validator})

        validate({"value": {"$ne": "refused"}})
        self.n.con.executescript(
            "BEGIN; CREATE TABLE app(x);"
            "INSERT INTO msg_jobs(topic, value, part_of) VALUES ('unrelated', 'refused', 's'); COMMIT"
        )
        support.until(lambda: self.n.rows("SELECT 1 FROM msg_pending WHERE state = 'refused'"))
        sql, before, job = self.statement(doctor(item)), self.contents(), self.n.one("SELECT id FROM msg_pending")
        validate({})
        self.n.rows(sql)
        self.assertEqual([row[:2] for row in before ^ self.contents()], [(job, "ready")])
        self.assertEqual(self.n.rows(doctor(item)), [])

    @mongodb_only
    @support.fresh_database
    @follows("call msg_flush() to try now")
    def test_entries_in_the_outbox(self) -> None:
        self.flush_refused_member("outbox backlog")

    @mongodb_only
    @support.fresh_database
    @follows("call msg_flush() there")
    def test_a_held_set(self) -> None:
        self.flush_refused_member("held set")


def advice_in_the_source() -> str:
    """Returns the texts of the views, and the English texts of the files that make findings or the report."""
    root = Path(support.SOURCE)
    views = re.sub(r"(?m)^--.*", "", (root / "sql/msg_views.sql").read_text("utf-8"))
    texts = re.findall(LITERAL, views)
    for path in [*root.glob("src/**/*.c"), *root.glob("ext/**/*.c")]:
        code = path.read_text("utf-8")
        if path.name != "damage.c" and not re.search(r"msg_(describe|doctor|diagnosis)_fn|msg_html_", code):
            continue
        for pieces in re.findall(r"""(?s)/\*.*?\*/|'(?:\\.|[^'\\])'|((?:"(?:\\.|[^"\\])*"\s*)+)""", code):
            text = re.sub(r'"\s+"', "", pieces)
            if re.search(r"\b[a-z]+,? [a-z]+,? [a-z]+[ :,]|\b(run|call|with) ", re.sub(LITERAL, "", text)):
                texts.append(text)
    return "\n".join(texts)


class Completeness(unittest.TestCase):
    @support.stores_differ
    def test_every_advised_statement_has_a_case(self) -> None:
        text = advice_in_the_source().replace("waits in SELECT * FROM msg_await(", "")  # This describes the trouble.
        text = re.sub("keep a copy, run this as one line: .*", "", text, count=1)  # test_stray_jobs.py runs this.
        for words in FOLLOWED:
            self.assertEqual(text.count(words), 1, words)
            text = text.replace(words, "")
        self.assertEqual([line for line in text.splitlines() if START.search(line)], [])


if __name__ == "__main__":
    support.main()
