"""A scenario with every kind of ending, for the tests of servers that differ from a replica set."""

from harness import HOUR_MS, clock

RUNS = "sq.runs.msg"


def keep_history(db, topic="*"):
    db.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, '7d')", topic)


def runs(db, job):
    return db.rows("SELECT attempt, outcome, result, error FROM msg_runs WHERE id = ?", job)


def ack(db, claim, result=None):
    db.rows("INSERT INTO msg_acks(id, token, result) VALUES (?, ?, ?)", claim["id"], claim["token"], result)


def check_endings(case, db, topic, may_replace=True):
    """The topic must keep history and have no jobs."""
    job = db.enqueue(topic, "tea")
    db.rows("SELECT msg_retry(?, 'cold')", db.claim(topic)["id"])
    clock.advance(HOUR_MS)
    db.claim(topic)
    clock.advance(HOUR_MS)
    db.rows("SELECT msg_reject(?, 'spilled')", db.claim(topic)["id"])
    db.rows("SELECT msg_redrive(?)", topic)
    ack(db, db.claim(topic), 42)
    expected = [(1, "failed", None, "cold"), (2, "lost", None, "the lease ended")]
    case.assertEqual(runs(db, job), [*expected, (3, "dead", None, "spilled"), (1, "done", 42, None)])
    case.assertEqual(db.one("SELECT msg_status(?) ->> 'result'", job), 42)

    batch = [db.enqueue(topic, n) for n in range(3)]
    claims = db.claims(topic)
    db.rows("BEGIN")
    db.rows("CREATE TABLE endings(x)")  # The transaction writes the file, so it uses the outbox.
    for claim in claims:
        ack(db, claim, claim["value"])
    db.rows("COMMIT")
    case.assertEqual([runs(db, job) for job in batch], [[(1, "done", n, None)] for n in range(3)])

    cancelled = {None: db.enqueue(topic)}
    if may_replace:
        cancelled["replaced"] = db.enqueue(topic, key="k")
    cancelled["purged"] = db.enqueue(topic, key="k", on_duplicate="replace" if may_replace else "ignore")
    db.rows("DELETE FROM msg_jobs WHERE id = ?", cancelled[None])
    case.assertEqual(db.one("SELECT msg_purge(?)", topic), 1)
    cancelled["expired"] = db.enqueue(topic, ttl_ms=HOUR_MS)
    clock.advance(2 * HOUR_MS)
    case.assertIsNone(db.claim(topic))
    for error, job in cancelled.items():
        case.assertEqual(runs(db, job), [(0, "cancelled", None, error)])

    case.assertEqual(db.one("SELECT count(*) FROM msg_runs WHERE topic = ?", topic), 11 if may_replace else 10)
    db.rows("DELETE FROM msg_runs WHERE topic = ?", topic)
    case.assertEqual(db.one("SELECT count(*) FROM msg_runs WHERE topic = ?", topic), 0)
