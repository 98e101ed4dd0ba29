"""Queries that inspect a long queue: their CPU time beside a plain table on the file, and their traffic on MongoDB.

Each result is compared with that of the plain copy.
"""

import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import pymongo
import sqlite_msg
from figures import FOLDER, report
from task_queues import new_database

sys.path.append(str(Path(__file__).parent.parent / "mongo"))
from between import Between  # noqa: E402

FILE_JOBS, SERVER_JOBS = 100_000, 20_000
ROUNDS = 5
READS = {"find", "aggregate", "getMore", "listCollections", "listIndexes"}


class Query(NamedTuple):
    """In the statements, @ stands for the prefix of either the queue's table or its copy."""

    name: str
    sql: str
    plain_sql: str | None = None


JOB_QUERIES = [
    Query("count(*)", "SELECT count(*) FROM @jobs"),
    Query("count by topic and state", "SELECT topic, state, count(*) FROM @jobs GROUP BY 1, 2"),
    Query("oldest ready job", "SELECT min(timestamp) FROM @jobs WHERE state = 'ready'"),
    Query("most attempts", "SELECT id, attempts, value FROM @jobs ORDER BY attempts DESC, seq DESC LIMIT 20"),
    Query("search with ->>", "SELECT id FROM @jobs WHERE value ->> 'order' = 77"),
    Query("dead letters by error", "SELECT reason, count(*) FROM @jobs WHERE state = 'dead' GROUP BY 1"),
    Query("join on key", "SELECT o.key, j.state FROM orders o LEFT JOIN @jobs j ON j.key = o.key"),
    Query("join on id", "SELECT o.id, j.state FROM orders o LEFT JOIN @jobs j ON j.id = o.id"),
    Query(
        "requests without an answer",
        """SELECT q.id FROM @messages q WHERE q.topic = 'ask' AND q.in_answer_to IS NULL
           AND NOT EXISTS (SELECT 1 FROM @messages a WHERE a.topic = 'ask' AND a.in_answer_to = q.id)""",
        # SQLite builds an automatic index on the copy for this join, but not for the subquery.
        """SELECT q.id FROM @messages q LEFT JOIN @messages a ON a.topic = 'ask' AND a.in_answer_to = q.id
           WHERE q.topic = 'ask' AND q.in_answer_to IS NULL AND a.id IS NULL""",
    ),
]
RUN_QUERIES = [
    Query("runs by topic and outcome", "SELECT topic, outcome, count(*) FROM @runs GROUP BY 1, 2"),
    Query("runs that are done", "SELECT count(*) FROM @runs WHERE outcome = 'done'"),
]

SAMPLES = """
CREATE TEMP TABLE samples AS
  WITH RECURSIVE numbers(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM numbers LIMIT {count})
  SELECT n, 't' || (n % 12) AS topic, json_object('order', n, 'note', hex(randomblob(100))) AS body FROM numbers;
"""
RUNS = """
INSERT INTO msg_policies(topic, keep_ms) VALUES ('ran.*', '1d');
INSERT INTO msg_jobs(topic, value) SELECT 'ran.' || topic, json(body) FROM samples;
SELECT msg_work('ran.*', 'SELECT 1', json_object('max', {count}));
CREATE TABLE plain_runs AS SELECT * FROM msg_runs;
"""
# Every tenth job is dead, those of one topic have keys, and every fifth request has no answer.
JOBS = """
INSERT INTO msg_jobs(topic, value, key)
  SELECT topic, json(body), iif(topic = 't2', 'k' || n, NULL) FROM samples WHERE n % 10;
INSERT INTO msg_messages(topic, value, exclusive, timestamp, reason, attempts)
  SELECT topic, json(body), 1, 1000 * unixepoch() - n, 'error ' || (n % 70), 20 FROM samples WHERE n % 10 = 0;
INSERT INTO msg_messages(topic, value, id, ttl_ms) SELECT 'ask', n, printf('%024x', n), '1h' FROM samples LIMIT 1000;
INSERT INTO msg_messages(topic, value, in_answer_to, ttl_ms)
  SELECT 'ask', n, printf('%024x', n), '1h' FROM samples WHERE n <= 1000 AND n % 5;
SELECT msg_flush(120000);
CREATE TABLE plain_jobs AS SELECT seq, * FROM msg_jobs;
CREATE TABLE plain_messages AS SELECT * FROM msg_messages;
CREATE TABLE orders AS SELECT id, key FROM plain_jobs WHERE key NOT NULL LIMIT 200;
"""


def connect(name: str, target: str, **settings: Any) -> sqlite3.Connection:
    db = sqlite3.connect(FOLDER / name, isolation_level=None, timeout=60)
    db.executescript("PRAGMA journal_mode = wal; PRAGMA synchronous = off")
    sqlite_msg.load(db, target, **settings)
    return db


def filled(name: str, target: str, script: str, count: int) -> sqlite3.Connection:
    """Returns a read-only node, which does no background work that could be counted."""
    with closing(connect(name, target, write_timeout_ms=60000)) as db:
        db.executescript(script.format(count=count))
    return connect(name, target, read_only=True)


def cpu_ms(db: sqlite3.Connection, query: Query) -> tuple[float, float]:
    """Runs the query on the queue and on the copy, and exits unless both give the same rows."""
    times, results = [], []
    for sql in query.sql.replace("@", "msg_"), (query.plain_sql or query.sql).replace("@", "plain_"):
        start = time.thread_time()
        results.append(db.execute(sql).fetchall())
        times.append(1000 * (time.thread_time() - start))
    if not results[0] or sorted(results[0]) != sorted(results[1]):
        sys.exit(f"The result of '{query.name}' is empty, or differs from that of the plain table.")
    return times[0], times[1]


def bench_local_queries() -> None:
    with closing(filled("queries.db", "local", SAMPLES + RUNS + JOBS, FILE_JOBS)) as db:
        for query in JOB_QUERIES + RUN_QUERIES:
            ours, plain = zip(*(cpu_ms(db, query) for _ in range(ROUNDS)))
            report(f"{query.name}, CPU : a plain table", median(ours), median(plain), "ms")


def bench_mongo_queries() -> None:
    uri = new_database()
    with pymongo.MongoClient(uri) as client:
        link = Between(client.admin.command("hello")["primary"])
    with link as address:
        target = urlsplit(uri)._replace(netloc=address, query="directConnection=true").geturl()
        with closing(filled("mongo-queries.db", target, SAMPLES + JOBS, SERVER_JOBS)) as db:
            db.execute("SELECT 1 FROM msg_jobs LIMIT 1").fetchall()  # The first query also connects.
            for query in JOB_QUERIES:
                link.commands.clear()
                before = link.downloaded_bytes
                cpu_ms(db, query)
                report(f"{query.name}, commands", sum(command.name in READS for command in link.commands), 0, "")
                report(f"{query.name}, downloaded", (link.downloaded_bytes - before) / 1e6, 0, "MB")
