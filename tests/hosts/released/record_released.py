"""Writes the files in released/RELEASE with the extension of that release. See tests/README.md."""

import contextlib
import json
import re
import socket
import sqlite3
import struct
import subprocess
import tempfile
from collections.abc import Callable, Iterable

import support
from released import dump, package_worker
from released.build import COMMITS, extension, released_worker, sources
from released.package_worker import SIGNALS, STEPS, WAITERS

DECADES_MS = 80 * 365 * 86_400_000  # Lets a delay, lease or life outlast every run of the tests.
BRIEF_MS = 3000  # Ends after the data is saved, and before any test reads it.
# The size of a large claim. On MongoDB, version 0.1.0 writes a lease document for 32 jobs or more.
BATCH = dict.fromkeys(COMMITS, 2) | {"0.1.0": 32, "e213b4c": 32}
SETTINGS = dict.fromkeys(("lease_ms", "default_ttl_ms", "key_window_ms"), DECADES_MS)
TYPED = ("NULL", "9223372036854775807", "19.99", "'Grüße'", "x'00ff'", "json('[1,{}]')")
TABLES = {"e213b4c": ["msg_policies", "msg_flow", "msg_schedules", "msg_named_locks", "msg_history"]}
TABLES["e7dbedf"] = [*TABLES["e213b4c"], "msg_runs", "msg_sets"]
TABLES["3d2d655"] = [*TABLES["e7dbedf"], "msg_steps"]
TABLES["79beee4"] = [*TABLES["3d2d655"], "msg_signals"]
TABLES["ac92d9b"] = [*TABLES["79beee4"], "msg_subscriptions"]
TABLES["06132a2e"] = TABLES["68be3cf0"] = TABLES["211da1d"] = TABLES["ac92d9b"]
STORED_HIDDEN_COLUMNS = ("max_attempts", "part_of", "wait_for", "on_failure", "keep_ms", "for_pause", "holds")
STORED_HIDDEN_COLUMNS += ("result_type", "value_type", "fair_groups", "pauses_new", "event_id", "event_topic", "extra")
SUBCLASS = '{"class_name":"com.example.OrderMsg","cents":{"$numberLong":"1990"}}'
FAR_EXPIRY_MS = 4_700_000_000_000  # This is a time in the year 2118.
# The tags of an outbox row that are new in version 0.9.0.
EDIT_TAGS = {62, 63, *range(140, 155), *range(160, 167), 170, 171}


def enqueue_sql(topic, value, **options):
    return f"SELECT msg_enqueue('{topic}', '{value}', '{json.dumps(options)}')"


OUTBOX_SENDS = [f"SELECT msg_enqueue('relayed', {value})" for value in TYPED] + [
    enqueue_sql("relayed", value, **options)
    for value, options in {
        "urgent": {"priority": 1, "msg": "note", "map": {"a": [1]}, "additional": [2.5, "b"], "max_attempts": 3},
        "replacement": {"key": "draft", "on_duplicate": "replace"},
        "addressed": {"recipient": "worker", "ttl_ms": DECADES_MS, "priority": 2000},
        "delayed": {"delay_ms": DECADES_MS},
        "head": {"group": "g"},
        "second": {"group": "g"},
    }.items()
]


def enqueue(node, topic, value, **options):
    return node.one(enqueue_sql(topic, value, **options))


def claimed(node, topic, value, **options):
    """Sends a job and claims it. Returns its id."""
    job = enqueue(node, topic, value, **options)
    assert node.one("SELECT id FROM msg_claim(?) WHERE id = ?", topic, job) == job
    return job


def fill(shop, worker, batch):
    def send(topic, value, function="msg_enqueue", **options):
        return shop.one(f"SELECT {function}(?, ?, ?)", topic, value, json.dumps(options))

    def claim(topic, count=1, lease_ms=DECADES_MS):
        rows = worker.rows("SELECT id FROM msg_claim(?, ?, ?)", topic, count, lease_ms)
        assert len(rows) == count
        return json.dumps([row[0] for row in rows])

    for value in TYPED:
        shop.rows(f"SELECT msg_enqueue('ready', {value})")
    send("ready", "urgent", priority=1, key="k", msg="note", map={"a": [1]}, additional=[2.5, "b"])
    send("ready", "expiring", ttl_ms=DECADES_MS)
    send("ready", "addressed", recipient="worker")

    send("jobs", "rejected")
    worker.rows("SELECT msg_reject(?, 'out of stock')", claim("jobs"))
    send("jobs", "retried")
    worker.rows("SELECT msg_release(?, NULL, ?)", claim("jobs"), DECADES_MS)
    send("jobs", "delayed", delay_ms=DECADES_MS)
    for number in range(batch):
        send("jobs", number)
    claim("jobs", batch)

    worker.rows("SELECT msg_listen('news')")
    question = send("news", "seen", "msg_send")
    send("news", "taken", "msg_send", recipient="worker")
    for _ in range(2):
        assert worker.one("SELECT msg_await('news', 20000)")
    worker.rows("SELECT msg_reply(?, 'answer')", question)
    send("news", "unseen", "msg_send")
    send("news", "direct", "msg_send", recipient="worker")
    send("news", "later", "msg_send", delay_ms=DECADES_MS)
    marked = "SELECT count(*) = 2 FROM msg_messages WHERE topic = 'news' AND processed_by GLOB ?"
    support.until(lambda: shop.one(marked, "*worker*"))

    for value in ["acked"] * (batch + 1) + ["lease ended"] * batch:
        send("swept", value)
    for count in (1, batch):
        worker.rows("SELECT msg_ack(?)", claim("swept", count, BRIEF_MS))
    claim("swept", batch, BRIEF_MS)
    send("swept", "expired", ttl_ms=BRIEF_MS)
    send("swept", "due", delay_ms=BRIEF_MS)

    # The group comes last, because a collection with groups gets no lease documents.
    for value in ("head", "second", "third"):
        send("jobs", value, group="g")
    claim("jobs")


def fill_samples(shop, worker):
    shop.rows("SELECT msg_sample()")
    shop.rows("INSERT INTO msg_jobs(topic, value) VALUES ('counted', 1), ('counted', 2), ('counted', 3)")
    worker.rows("SELECT msg_ack(id, token) FROM msg_claim('counted')")
    support.until(lambda: 'msg_acked_total{queue="msg",topic="counted"} 1' in shop.one("SELECT msg_metrics()"))
    for _ in range(2):
        shop.rows("SELECT msg_sample()")
    assert shop.rows("SELECT sum(sent), sum(acked), count(wait_p50_ms) FROM msg_history") == [[3, 1, 1]]


def fill_policies(node):
    for columns, values in (
        ("high_water, low_water", "'bounded', 3, 1"),
        ("high_water, on_full, fair", "'sensor.*', 2, 'drop_oldest', 1"),
        ("high_water, on_full, wait_ms", "'patient', 100, 'wait', 250"),
        ("paused", "'/^paused[.][[:digit:]]+$/', 1"),
        ("max_claimed", "'limited', 1"),
        ("rate_per_s", "'throttled', 0.1"),
        ("max_attempts, backoff_ms, backoff_max_ms", "'fragile', 2, '1m', '10m'"),
    ):
        node.rows(f"INSERT INTO msg_policies(topic, {columns}) VALUES ({values})")
    for topic in ("bounded", "sensor.a", "paused.1", "limited", "throttled"):
        for value in (1, 2, 3):
            node.rows("SELECT msg_enqueue(?, ?)", topic, value)
    with contextlib.suppress(sqlite3.Error):  # On MongoDB, the refusal records that the topic is full.
        node.rows("SELECT msg_enqueue('bounded', 4)")
    for topic in ("bounded", "throttled"):
        assert node.rows("SELECT msg_ack(id, token) FROM msg_claim(?, 1, ?)", topic, BRIEF_MS) == [[1]]
    assert node.one("SELECT msg_claim('limited')")
    node.rows("INSERT INTO msg_jobs(topic, value, max_attempts) VALUES ('fragile', 'own limit', 1)")
    node.rows("INSERT INTO msg_jobs(topic, value) VALUES ('fragile', 'policy limit')")


def fill_schedules(node):
    insert = "INSERT INTO msg_schedules(name, schedule, topic, value, options) VALUES (?, ?, ?, {}, ?)"
    node.rows(insert.format("x'00ff'"), "hourly", "@every 1h", "tick", '{"priority": 10}')
    node.rows(insert.format("'sales'"), "postponed", "30 6 * * mon-fri", "tick", None)
    node.rows("UPDATE msg_schedules SET next_at = next_at + ? WHERE name = 'postponed'", DECADES_MS)
    node.rows("UPDATE msg_schedules SET next_at = datetime('now') WHERE name = 'hourly'")
    assert node.rows("SELECT msg_ack(id, token) FROM msg_claim('tick', 1, ?, 20000)", BRIEF_MS) == [[1]]


def fill_locks(node):
    for name in ("held", "freed"):
        assert node.one("SELECT msg_lock(?, ?)", name, DECADES_MS) == 1
    assert node.one("SELECT msg_unlock('freed')") == 1


def fill_matches(shop, worker):
    worker.rows("SELECT msg_listen('log', ?)", json.dumps({"match": r"\bERROR\b|disk (full|failed)$"}))
    for line in ("an ERROR here", "no ERRORS", "disk full", "disk full soon"):
        shop.rows("SELECT msg_send('log', ?)", line)


def fill_runs(node):
    """Ends attempts in every way. The job 'flaky' stays unfinished, and 'doomed' stays a dead letter."""
    node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('kept*', ?)", DECADES_MS)
    node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES ('kept.not', 0)")
    node.rows("INSERT INTO msg_policies(topic, high_water, on_full, backoff_ms) VALUES ('kept', 3, 'drop_oldest', 0)")
    for value in TYPED:
        node.rows(f"SELECT msg_enqueue('kept', {value})")
        node.rows(f"INSERT INTO msg_acks(id, result) SELECT id, {value} FROM msg_claim('kept')")

    node.rows("DELETE FROM msg_jobs WHERE id = ?", enqueue(node, "kept", "deleted"))
    job = enqueue(node, "kept", "expired", ttl_ms=1, recipient="nobody")
    swept = "SELECT msg_claim('kept') IS NULL AND EXISTS (SELECT 1 FROM msg_runs WHERE id = ?)"
    support.until(lambda: node.one(swept, job))
    for value in ("replaced", "dropped"):
        enqueue(node, "kept", value, key="k", on_duplicate="replace")
    for _ in range(3):
        enqueue(node, "kept", "purged")
    assert node.one("SELECT msg_purge('kept')") == 3

    node.rows("SELECT msg_retry(?, 'no route')", claimed(node, "kept", "doomed", max_attempts=1))
    job = claimed(node, "kept", "flaky")
    node.rows("SELECT msg_reject(?, 'no stock', NULL, 'shelf 7')", job)
    node.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", job)
    for lease_ms in (100, DECADES_MS):
        assert node.one("SELECT id FROM msg_claim('kept', 1, ?, 20000)", lease_ms) == job
    node.rows("DELETE FROM msg_locks WHERE id = ?", job)
    node.rows("SELECT msg_retry(id, 'timeout', token, 'Traceback: Grüße') FROM msg_claim('kept', 1, 60000, 20000)")
    outcomes = [row[0] for row in node.rows("SELECT outcome FROM msg_runs WHERE id = ?", job)]
    assert outcomes == ["dead", "lost", "lost", "failed"], outcomes


def fill_sets(shop, worker):
    """The set 'open' has a member in each unfinished state, 'failed' has a dead one, and 'finished' has none."""
    claimed(worker, "member", "claimed", part_of="open", group="g")
    enqueue(shop, "member", "behind its group", part_of="open", group="g")
    enqueue(shop, "member", "delayed", part_of="open", delay_ms=DECADES_MS)
    enqueue(shop, "member", "ready", part_of="first")
    enqueue(shop, "member", "waiting", part_of="open", wait_for="first")
    enqueue(shop, "waiter", "head", wait_for="open", group="g")
    enqueue(shop, "waiter", "behind the head", group="g")
    enqueue(shop, "waiter", "delayed", wait_for="open", delay_ms=DECADES_MS)
    enqueue(shop, "waiter", "expiring", wait_for="open", ttl_ms=DECADES_MS)

    rejected = claimed(worker, "member", "dead", part_of="failed")
    enqueue(shop, "member", "survivor", part_of="failed")
    enqueue(shop, "waiter", "died", wait_for="failed", part_of="chain")
    enqueue(shop, "waiter", "died in turn", wait_for="chain")
    enqueue(shop, "waiter", "clean-up", wait_for="failed", on_failure="run")
    worker.rows("SELECT msg_reject(?, 'bad header')", rejected)

    done = claimed(worker, "member", "done", part_of="finished")
    enqueue(shop, "waiter", "released", wait_for="finished")
    worker.rows("SELECT msg_ack(?)", done)
    states = "SELECT sum(state = 'ready'), sum(state = 'dead') FROM msg_jobs WHERE topic = 'waiter'"
    support.until(lambda: shop.rows(states) == [[1, 2]])


def fill_kept_keys(node):
    """Each key is named after the state of its job."""
    jobs = {key: claimed(node, "unique", key, key=key, on_duplicate="keep") for key in ("claimed", "done", "dead")}
    node.rows("SELECT msg_ack(?), msg_reject(?, 'no stock')", jobs["done"], jobs["dead"])
    enqueue(node, "unique", "ready", key="ready", on_duplicate="keep")
    enqueue(node, "unique", "delayed", key="delayed", on_duplicate="keep", delay_ms=DECADES_MS)


def fill_zones(node):
    insert = "INSERT INTO msg_schedules(name, schedule, topic, value, options) VALUES (?1, ?2, 'zoned', ?1, ?3)"
    node.rows(insert, "daily", "CRON_TZ=Europe/Berlin 30 6 * * *", '{"key": "daily", "on_duplicate": "keep"}')
    node.rows(insert, "monthly", "TZ=America/New_York 0 18 L * ?", '{"part_of": "closing"}')


def steps_sql(node, job):
    """The statements that record every step of STEPS for a claimed job."""
    token = node.one("SELECT token FROM msg_locks WHERE id = ?", job)
    return [
        f"INSERT INTO msg_steps(id, token, name, result) VALUES ('{job}', '{token}', '{name}', {result})"
        for name, (result, _) in STEPS.items()
    ]


def fill_steps(node):
    """Each job records its steps and its progress, and is named after what then happens to it."""
    jobs = {}
    for value in ("claimed", "retried", "dead", "done"):
        enqueue(node, "stepped", value)
        [[job, token]] = node.rows("SELECT id, token FROM msg_claim('stepped') WHERE renew = 1")
        for sql in steps_sql(node, job):
            node.rows(sql)
        assert node.one("SELECT msg_progress(?, ?, json_object('Grüße', json_array(3, 0.5)))", job, token) == 1
        support.until(lambda job=job: node.one("SELECT msg_status(?) -> 'progress'", job))
        jobs[value] = job
    node.rows("SELECT msg_ack(?), msg_reject(?, 'no stock')", jobs["done"], jobs["dead"])
    node.rows("INSERT INTO msg_acks(id, action, error, delay_ms) VALUES (?, 'retry', 'timeout', 0)", jobs["retried"])


def fill_lost_attempts(node):
    """The leases of two jobs end, and one of them has no attempt left."""
    dead, ready = claimed(node, "lost", "dead", max_attempts=1), claimed(node, "lost", "ready")
    assert node.one("SELECT msg_extend(?, 1)", dead) == 1
    # The local store remembers a lost claim for a day after the planned end of its lease, so this one stays long.
    node.rows("DELETE FROM msg_locks WHERE id = ?", ready)

    def is_swept():
        node.rows("SELECT id FROM msg_claim('lost') WHERE value = 'neither'")
        return node.one("SELECT count(*) = 2 FROM msg_jobs WHERE topic = 'lost' AND state = value")

    support.until(is_swept)


def fill_intake(node):
    """One row is moved, one is refused, and the others wait."""
    node.rows("CREATE TABLE outgoing(id INTEGER PRIMARY KEY, topic TEXT NOT NULL, value, options TEXT, error TEXT)")
    insert = "INSERT INTO outgoing(topic, value, options) VALUES ('intake', {}, ?)"
    node.rows(insert.format("'invalid'"), '{"priority": "high"}')
    node.rows(insert.format("'moved'"), None)
    node.rows("SELECT msg_claim('intake.none')")
    assert node.rows("SELECT value, error NOTNULL FROM outgoing") == [["invalid", 1]]
    for value in TYPED:
        node.rows(insert.format(value), None)
    node.rows(insert.format("'urgent'"), '{"priority": 1}')


def fill_worker_commits(shop, worker):
    """A busy local worker records its commits once it has noticed another writer in WAL mode."""
    shop.rows("PRAGMA journal_mode = wal")

    def is_recorded():
        enqueue(shop, "busy", "done")
        worker.rows("SELECT msg_yield_ms(100)")
        worker.rows("INSERT INTO msg_acks(id) SELECT id FROM msg_claim('busy')")
        return shop.one("SELECT count(*) FROM msg_store_record WHERE kind = 'worker'")

    support.until(is_recorded)


def signals_sql(job):
    """The statements that send every signal of SIGNALS to a job."""
    return [f"SELECT msg_signal('{job}', '{name}', {value})" for name, (value, _) in SIGNALS.items()]


def wait_sql(job, column="signal"):
    """The statement that makes a claimed job wait for the signal 'text/ü', or sleep under that name."""
    return f"INSERT INTO msg_acks(id, action, delay_ms, {column}) VALUES ('{job}', 'snooze', {DECADES_MS}, 'text/ü')"


def fill_signals(node):
    """Each job is named after what happens to it. Two are ready, because a signal came before or after their wait."""
    values = ("claimed", "dead", "signal first", "wait first", "waiting", "sleeping", "retried")
    jobs = {value: claimed(node, "signalled", value) for value in values}
    signal = "SELECT msg_signal(?, 'text/ü', 'Grüße')"

    # The wait of this job stays in the store, but no longer applies.
    node.rows(wait_sql(jobs["retried"]))
    node.rows("UPDATE msg_jobs SET state = 'ready' WHERE id = ?", jobs["retried"])
    assert node.rows("SELECT msg_release(id, token, ?) FROM msg_claim('signalled')", DECADES_MS + 1) == [[1]]

    for sql in signals_sql(jobs["claimed"]):
        node.rows(sql)
    for value in ("dead", "signal first"):
        node.rows(signal, jobs[value])
    for value in ("signal first", "wait first", "waiting"):
        node.rows(wait_sql(jobs[value]))
    node.rows(signal, jobs["wait first"])
    node.rows("SELECT msg_signal(?, 'other'), msg_reject(?, 'no stock')", jobs["waiting"], jobs["dead"])
    node.rows(wait_sql(jobs["sleeping"], "sleep"))


def fill_fair_groups(node):
    """The group 'a' has had its turn, so its second job is behind the first jobs of the other groups."""
    node.rows("INSERT INTO msg_policies(topic, fair_groups) VALUES ('tenants', 1)")
    for value in ("a1", "a2", "a3", "b1", "b2", "c1"):
        enqueue(node, "tenants", value, group=value[0])
    sent_at = node.one("SELECT max(timestamp) FROM msg_jobs WHERE topic = 'tenants'")
    support.until(lambda: support.clock.now_ms() > sent_at + 100)  # Turns that begin at the same time have no order.
    assert node.rows("SELECT value, msg_ack(id, token) FROM msg_claim('tenants')") == [["a1", 1]]


def fill_pause(node):
    """The paused topic has a copy of the limits of a pattern."""
    node.rows("INSERT INTO msg_policies(topic, max_claimed, fair_groups) VALUES ('mail.*', 1, 1)")
    for value in ("first", "second"):
        enqueue(node, "mail.eu", value)
    assert node.one("SELECT msg_pause_topic('mail.eu')") == '["mail.eu"]'


def fill_subscriptions(shop, worker):
    """Each order event is named after what happens to its job of 'billing'. No subscription matches 'stock.low'."""
    for row in (
        ("billing", "order.*", None),
        ("audit", "order.placed", DECADES_MS),
        ("audit", "/^(order|rückgabe)[.]/", DECADES_MS - support.HOUR_MS),
        ("retired", "parcel.lost", None),
        ("tracking", "parcel.sent", None),
    ):
        shop.rows("INSERT INTO msg_subscriptions(name, topic, ttl_ms) VALUES (?, ?, ?)", *row)
    jobs = {}
    for value in ("claimed", "retried", "dead", "done"):
        shop.rows("SELECT msg_send('order.placed', ?)", value)
        [[jobs[value]]] = worker.rows("SELECT id FROM msg_claim('billing')")
    worker.rows("SELECT msg_ack(?), msg_reject(?, 'no stock')", jobs["done"], jobs["dead"])
    retry = "INSERT INTO msg_acks(id, action, error, delay_ms) VALUES (?, 'retry', 'timeout', ?)"
    worker.rows(retry, jobs["retried"], DECADES_MS)
    options = {"priority": 1, "msg": "note", "map": {"a": [1]}, "additional": [2.5, "b"]}
    shop.rows("SELECT msg_send('order.paid', 'ready', ?)", json.dumps(options))
    shop.rows("SELECT msg_send('stock.low', 'unmatched')")


def fill_calls(caller, worker):
    """The caller has not collected its answers. One more call is claimed, and one is open."""
    serve = """SELECT msg_serve('price', ?, '{"max": 1}')"""
    for value in TYPED:
        enqueue(caller, "price", "answered", call_timeout_ms=DECADES_MS)
        assert worker.one(serve, f"SELECT {value}") == 1
    enqueue(caller, "price", "failed", call_timeout_ms=DECADES_MS)
    assert worker.one(serve, "SELECT msg_reject(:id, 'sold out')") == 0
    enqueue(caller, "price", "claimed", call_timeout_ms=DECADES_MS, map={"a": [1]})
    assert worker.one("SELECT msg_claim('price')")
    enqueue(caller, "price", "open", call_timeout_ms=DECADES_MS)


def fill_paused_pattern(node):
    """The pause covers a policy from before it, a policy from after it, and a topic without a policy."""
    insert = "INSERT INTO msg_policies(topic, max_claimed) VALUES (?, 1)"
    node.rows(insert, "sms.before")
    node.rows("SELECT msg_pause_topic('sms.*')")
    node.rows(insert, "sms.after")
    for value in ("before", "after", "plain"):
        enqueue(node, f"sms.{value}", value)


def event_sql(topic, value, group):
    return f"SELECT msg_send('{topic}', '{value}', json_object('group', '{group}'))"


def fill_grouped_events(shop, worker):
    """The job of 'a1' is claimed, and that of 'a2' waits behind it. No subscription matches 'memo.sent'."""
    shop.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('status', 'ticket.*')")
    for value in ("a1", "a2", "b1"):
        shop.rows(event_sql("ticket.changed", value, value[0]))
    assert worker.one("SELECT value FROM msg_claim('status')") == "a1"
    shop.rows(event_sql("memo.sent", "unmatched", "a"))


def fill_mended_jobs(node):
    """One job has got a new value and map, and a dead letter has moved to its topic."""
    first_topic = "mended" if support.LAYOUT == "multi" else "misrouted"  # That layout cannot change a topic.
    moved, edited = claimed(node, first_topic, "moved"), enqueue(node, "mended", "wrong", map={"a": 1})
    node.rows("SELECT msg_reject(?, 'no handler')", moved)
    node.rows("""UPDATE msg_jobs SET value = json('{"n":2}'), map = '{"b":2}' WHERE id = ?""", edited)
    node.rows("UPDATE msg_jobs SET topic = 'mended' WHERE id = ?", moved)


def fill_inheriting_policies(node: support.Worker) -> None:
    """One row inherits a limit and lifts another, and a worker has stored the options of a task."""
    insert = "INSERT INTO msg_policies(topic, max_claimed, max_attempts) VALUES (?, ?, ?)"
    node.rows(insert, "report.*", 1, 3)
    node.rows(insert, "report.eu", "none", None)
    node.rows("SELECT msg_task_retries(?)", json.dumps({"report.task": {"max_attempts": 1}}))
    node.rows("SELECT msg_task_history(?)", json.dumps(["report.task"]))
    for topic in ("report.eu", "report.task"):
        for value in (1, 2):
            enqueue(node, topic, value)


def fill_paused_schedules(node: support.Worker) -> None:
    """Both schedules are paused, but one is to run once. No node may claim afterwards, or it would send that tick."""
    insert = "INSERT INTO msg_schedules(name, schedule, topic, value, paused) VALUES (?1, '@every 1h', 'rested', ?1, 1)"
    for name in ("paused", "once"):
        node.rows(insert, name)
    node.rows("UPDATE msg_schedules SET next_at = datetime('now') WHERE name = 'once'")


def fill_lifetimes(node: support.Worker) -> None:
    """Jobs with a lifetime are claimed, wait for a signal beyond their expiry, or have been postponed and edited."""
    claimed(node, "mortal", "claimed", ttl_ms=DECADES_MS)
    node.rows(wait_sql(claimed(node, "mortal", "waiting", ttl_ms=DECADES_MS // 2)))
    job = enqueue(node, "mortal", "edited", ttl_ms=DECADES_MS, delay_ms=DECADES_MS // 2)
    for change in ("deliver_at = 1000000000000", "priority = 1", "map = '{}'"):
        node.rows(f"UPDATE msg_jobs SET {change} WHERE id = ?", job)


def fill_corrected_signal(node: support.Worker) -> None:
    """The first signal of a dead letter has been deleted, and another has taken its name."""
    job = claimed(node, "corrected", "dead")
    node.rows("SELECT msg_signal(?1, 'approval', 'wrong'), msg_reject(?1, 'bad approval')", job)
    node.rows("DELETE FROM msg_signals WHERE id = ?", job)
    assert node.one("SELECT msg_signal(?, 'approval', 'right')", job) == 1


def outbox_tags(sql: str) -> set[int]:
    """The tags of all fields in the outbox rows of a saved host file."""
    tags = set()
    for row in re.findall(r"""(?m)^INSERT INTO "msg_store_outbox" .*X'(\w+)'\);$""", sql):
        body, offset = bytes.fromhex(row), 1
        while offset < len(body):
            tag, length = struct.unpack_from("<BI", body, offset)
            tags.add(tag)
            offset += 5 + length
    return tags


def commit(node, *statements):
    """Runs the statements in a transaction that writes the host's file, and therefore its outbox."""
    for sql in ("BEGIN IMMEDIATE", "CREATE TABLE app(x)", *statements, "COMMIT"):
        node.rows(sql)


def anonymous(text):
    """Replaces host name, server address and boot id, so that every machine reads the data as another's."""
    host = socket.gethostname()
    text = re.sub(rf"(?i)(?<=['\"]){re.escape(host)}(?=['\"])", "example", text)
    text = re.sub(r"(?<=MongoDB at )[^)]+", "example:27017", text)
    # The field sender_host of an outbox row or of a schedule's job is hexadecimal.
    ours, theirs = ((struct.pack("<BI", 13, len(name)) + name.encode()).hex() for name in (host, "example"))
    text = text.replace(ours, theirs).replace(ours.upper(), theirs.upper())
    return re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}:", "another-boot:", text)


def columns(node, table):
    rows = node.rows("SELECT name, hidden FROM pragma_table_xinfo(?)", table)
    return [name for name, hidden in rows if not hidden or name in STORED_HIDDEN_COLUMNS]


@support.fresh_database
class Record(support.Case):
    def node(self, name, path=None, **options):
        return released_worker(self, name, SETTINGS | options, self.release, path)

    def snapshot(self, node):
        """The files that every release has, by name."""
        files = {dump.DUMP: dump.save(self)}
        files[dump.ROWS] = dump.to_lines(dump.messages(node, columns(node, "msg_messages")))
        return files

    def write(self, files):
        dump.folder(self.release).mkdir(exist_ok=True)
        for name, text in files.items():
            (dump.folder(self.release) / name).write_text(anonymous(text), encoding="utf-8")

    def test_0_1_0(self):
        self.release = "0.1.0"
        shop = self.node("shop")
        fill(shop, self.node("worker"), BATCH[self.release])
        files = self.snapshot(shop)
        if support.MONGODB:  # One lease is open, one is acked and one is about to end.
            self.assertEqual(files[dump.DUMP].count('"insert": "msg_leases"'), 3)
        self.write(files)

    def test_e213b4c(self):
        self.release = "e213b4c"
        self.write(self.record(*self.start(), [self.outboxes]))

    def test_e7dbedf(self):
        self.release = "e7dbedf"
        self.write(self.record(*self.start_workflows(), [self.outboxes, self.workflow_outbox, self.refused_outbox]))

    def test_3d2d655(self):
        self.release = "3d2d655"
        self.write(self.record(*self.start_steps(), self.outboxes_since_0_4_0()))

    def test_79beee4(self):
        self.release = "79beee4"
        self.write(self.record(*self.start_signals(), self.outboxes_since_0_5_0()))

    def test_ac92d9b(self):
        self.release = "ac92d9b"
        files = self.record(*self.start_messaging(), self.outboxes_since_0_6_0())
        if support.MONGODB:  # Each order event is marked as having its jobs.
            self.assertEqual(files[dump.DUMP].count('"fanout": true'), 5)
        self.write(files)

    def test_211da1d(self):
        self.release = "211da1d"
        shop, worker = self.start_messaging()
        fill_grouped_events(shop, worker)
        files = self.record(shop, worker, [*self.outboxes_since_0_6_0(), self.grouped_event_outbox])
        if support.MONGODB:  # The grouped event without a subscription is marked as getting no jobs.
            self.assertEqual(files[dump.DUMP].count('"fanout": false'), 1)
        self.write(files)

    def test_68be3cf0(self):
        self.release = "68be3cf0"
        shop, worker = self.start_messaging()
        fill_grouped_events(shop, worker)
        fill_mended_jobs(shop)
        self.write(self.record(shop, worker, [*self.outboxes_since_0_6_0(), self.grouped_event_outbox], export=True))

    def test_06132a2e(self) -> None:
        self.release = "06132a2e"
        shop, worker = self.start_messaging()
        fill_grouped_events(shop, worker)
        fill_mended_jobs(shop)
        fill_inheriting_policies(shop)
        fill_lifetimes(worker)
        fill_corrected_signal(worker)
        self.fill_failures(shop)
        last = [lambda: fill_paused_schedules(shop)]
        if support.MONGODB:
            last.append(self.fill_java_jobs(shop, worker))
            self.fill_next_layout()
        outboxes = [*self.outboxes_since_0_6_0(), self.grouped_event_outbox, self.edit_outbox]
        files = self.record(shop, worker, outboxes, export=True, last=last)
        if support.MONGODB:
            commands = map(json.loads, files[dump.DUMP].splitlines())
            documents = [command["documents"][0] for command in commands if "insert" in command]
            fields = {name for document in documents for name in document.get("sq", {})}
            self.assertEqual({"life", "ttl", "own", "moving", "origin", "edit", "removed_steps"} - fields, set())
            self.assertEqual(sum("revoked" in document["_id"] for document in documents), 1)
            self.assertEqual([document["next"] for document in documents if "next" in document], [dump.STORE])
        self.write(files)

    def fill_failures(self, shop: support.Worker) -> None:
        """The release's own Python package records a step's failure, and a result that it cannot store."""
        enqueue(shop, "fallback", "compensated")
        self.assertEqual(self.run_package("fallback"), [["compensated", 1, [*STEPS, "refused"]]])
        enqueue(shop, "kept.unstorable", "unstorable")
        self.assertEqual(self.run_package("kept.unstorable"), [["unstorable", 1, [*STEPS, "last"]]])

    def fill_java_jobs(self, shop: support.Worker, worker: support.Worker) -> Callable[[], None]:
        """Each job is named after what happens to it. The returned function kills one whose move is refused."""
        shop.rows("INSERT INTO msg_jobs(topic, value, extra) VALUES ('subclass', 'ready', ?)", SUBCLASS)
        shop.rows(
            """INSERT INTO msg_messages(topic, exclusive, recipients, reason, sender, timestamp)
               VALUES ('addressed', 1, '["worker"]', 'imported as dead', 'shop', ?)""",
            support.clock.now_ms(),
        )

        def collection(topic: str) -> str:
            return f"msg_{topic}" if support.LAYOUT == "multi" else "msg"

        def claimed_java_job(topic: str, value: str) -> str:
            job = enqueue(shop, topic, value, ttl_ms=DECADES_MS)
            admin.update(database, collection(topic), {"_id": {"$oid": job}}, {"$unset": {"sq.own": 1}})
            self.assertEqual(worker.one("SELECT id FROM msg_claim(?)", topic), job)
            return job

        admin, database = self.class_admin(), support.database_of(self.path)
        claimed_java_job("java", "claimed")
        worker.rows("SELECT msg_reject(?, 'no stock')", claimed_java_job("java", "moved"))
        self.assertEqual(shop.one("SELECT msg_cancel(?)", claimed_java_job("java", "cancelled")), 1)
        moving = claimed_java_job("swept", "moving")

        def kill_without_move() -> None:
            # This replaces the validator of refused_outbox, so it refuses that method's job too.
            refused = [{"value": "late"}, {"value": "moving", "sq.origin": {"$exists": True}}]
            admin.run(database, {"collMod": collection("swept"), "validator": {"$nor": refused}})
            worker.rows("SELECT msg_reject(?, 'no stock')", moving)

        return kill_without_move

    def fill_next_layout(self) -> None:
        """Another queue is moving to the layout under test, and a node of its former layout is still open."""
        former = "standard" if support.LAYOUT == "multi" else "multi"
        self.host("former", queue="relaid", layout=former).rows("SELECT msg_claim('relaid')")
        enqueue(self.host("next", queue="relaid", layout=dump.STORE, implementation_check="ignore"), "relaid", "new")

    def export(self):
        """The release's own Python package exports the jobs."""
        command = ["-m", "sqlite_msg", "export", self.path, "--target", support.target_of(self.path)]
        command += ["--layout", support.LAYOUT] if support.LAYOUT else []
        with self.package_source() as source:
            return package_worker.python(command, source, extension(self.release))

    def start_messaging(self):
        """Writes what every release since 0.6.0 has besides messages. Returns the two nodes."""
        shop, worker = self.start_signals()
        fill_subscriptions(shop, worker)
        fill_calls(self.node("caller"), worker)
        fill_paused_pattern(shop)
        return shop, worker

    def outboxes_since_0_6_0(self):
        return [*self.outboxes_since_0_5_0(), self.messaging_outbox]

    def start_signals(self):
        """Writes what every release since 0.5.0 has besides messages. Returns the two nodes."""
        shop, worker = self.start_steps()
        fill_signals(worker)
        self.fill_waits(shop)
        fill_fair_groups(shop)
        fill_pause(shop)
        return shop, worker

    def outboxes_since_0_5_0(self):
        return [*self.outboxes_since_0_4_0(), self.signal_outbox]

    def start_steps(self):
        """Writes what every release since 0.4.0 has besides messages. Returns the two nodes."""
        shop, worker = self.start_workflows()
        fill_steps(worker)
        fill_lost_attempts(worker)
        self.fill_sleep(shop)
        if not support.MONGODB:
            fill_worker_commits(shop, worker)
            fill_intake(self.node("intake", intake="outgoing"))
            shop.rows("SELECT msg_create_tables()")
        return shop, worker

    def outboxes_since_0_4_0(self):
        return [self.outboxes, self.workflow_outbox, self.refused_outbox, self.step_outbox, self.intake_outbox]

    def fill_sleep(self, shop):
        """The release's own Python package runs a job up to its sleep."""
        enqueue(shop, "asleep", "sleeper")
        self.assertEqual(self.run_package("asleep"), [["sleeper", 1, list(STEPS)]])

    def fill_waits(self, shop):
        """The release's own Python package runs two jobs up to their last wait. One signal then comes too late."""
        for value in WAITERS:
            shop.rows("SELECT msg_signal(?, 'early')", enqueue(shop, "awaiting", value))
        self.assertEqual(self.run_package("awaiting"), [[value, 1, list(STEPS)] for value in WAITERS])
        self.assertEqual(shop.one("SELECT sum(msg_signal(id, 'missed')) FROM msg_jobs WHERE topic = 'awaiting'"), 2)

    @contextlib.contextmanager
    def package_source(self):
        """Yields a source tree with the release's Python package."""
        with tempfile.TemporaryDirectory() as source:
            unpack = ["tar", "-xm", package_worker.PACKAGE]
            subprocess.run(unpack, input=sources(COMMITS[self.release]), cwd=source, check=True)
            yield source

    def run_package(self, topic):
        with self.package_source() as source:
            return package_worker.run(self.path, topic, source, extension(self.release))

    def start_workflows(self):
        """Writes what every release since 0.3.0 has besides messages. Returns the two nodes."""
        shop, worker = self.start()
        fill_runs(shop)
        fill_sets(shop, worker)
        fill_kept_keys(worker)
        fill_zones(shop)
        return shop, worker

    def start(self):
        """Writes what every release since 0.2.0 has besides messages. Returns the two nodes."""
        shop, worker = self.node("shop"), self.node("worker")
        fill_samples(shop, worker)
        fill_policies(shop)
        fill_schedules(shop)
        fill_locks(worker)
        fill_matches(shop, worker)
        return shop, worker

    def record(self, shop, worker, outboxes, export=False, last=()):
        """Adds the messages, calls the functions in `last`, and returns the files by name.

        On MongoDB, each of `outboxes` prepares host files and returns a function that finishes and saves them. The
        server's data is saved between these two steps, so the commits of the second have not reached the saved server.
        """
        finishers = [prepare(shop) for prepare in outboxes if support.MONGODB]
        fill(shop, worker, BATCH[self.release])
        for function in last:
            function()
        files = self.snapshot(shop)
        tables = TABLES[self.release]
        files[dump.TABLES] = dump.to_lines(
            [name, row] for name in tables for row in dump.table(shop, name, columns(shop, name))
        )
        if "msg_runs" in tables:
            files[dump.STATUSES] = dump.to_lines(dump.statuses(shop))
        if export:
            files[dump.EXPORT] = self.export()
        if finishers:
            files[dump.OUTBOXES] = dump.to_lines(line for finish in finishers for line in finish())
        return files

    def host(self, name, **options):
        """A node with a host file of its own."""
        return self.node(name, f"{self.path}.{name}", **options)

    def save_outboxes(self, **counts):
        """The name and SQL of each host file, whose outbox must have the given number of rows."""
        dumps = {name: dump.save_outbox(self, f"{self.path}.{name}") for name in counts}
        self.assertEqual({name: sql.count('INSERT INTO "msg_store_outbox"') for name, sql in dumps.items()}, counts)
        return dumps.items()

    def outboxes(self, shop):
        """One file has a row that was delivered, one has waiting rows, and one belongs to an offline node."""
        delivered, waiting, offline = self.host("delivered"), self.host("waiting"), self.host("offline", offline=True)
        commit(delivered, "SELECT msg_enqueue('relayed', 'already processed')")
        support.until(lambda: shop.one("SELECT msg_purge('relayed')") == 1)
        shop.rows("INSERT INTO msg_jobs(topic, value, key) VALUES ('relayed', 'replaced', 'draft')")
        settlements = []
        for call in ("ack({!r})", "reject({!r}, 'no stock')", "retry({!r}, 'no route')", "snooze({!r}, 1)"):
            job = shop.one("SELECT msg_enqueue('settled', ?)", call.partition("(")[0])
            self.assertEqual(waiting.one("SELECT id FROM msg_claim('settled')"), job)
            settlements.append("SELECT msg_" + call.format(job))

        def finish():
            commit(waiting, *settlements, *OUTBOX_SENDS)
            commit(offline, f"INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('offline', 'due', {BRIEF_MS})")
            return self.save_outboxes(delivered=1, waiting=len(settlements) + len(OUTBOX_SENDS), offline=1)

        return finish

    def workflow_outbox(self, _shop):
        """The waiting rows of this file carry runs, use sets and keys, and change records."""
        node, topic = self.host("workflow"), "kept.relayed"
        statements = [
            f"INSERT INTO msg_acks(id, result) VALUES ('{claimed(node, topic, 'done')}', {result})" for result in TYPED
        ]
        for verb in ("retry", "reject"):
            job = claimed(node, topic, verb, part_of="doomed" if verb == "reject" else None)
            statements.append(f"SELECT msg_{verb}('{job}', 'no route', NULL, 'Traceback')")
        parent = claimed(node, topic, "parent", part_of="family")
        predecessor = claimed(node, topic, "predecessor", key="finished", on_duplicate="keep")
        enqueue(node, topic, "original", key="unfinished", on_duplicate="keep")
        enqueue(node, topic, "replaced", key="draft")
        enqueue(node, topic, "after the family", wait_for="family")
        statements += [
            f"SELECT msg_ack('{parent}')",
            f"SELECT msg_ack('{predecessor}')",
            enqueue_sql(topic, "child", part_of="family"),
            enqueue_sql(topic, "after the child", wait_for="family"),
            enqueue_sql(topic, "dies", wait_for="doomed"),
            enqueue_sql(topic, "clean-up", wait_for="doomed", on_failure="run"),
            enqueue_sql(topic, "successor", key="finished", on_duplicate="keep"),
            enqueue_sql(topic, "duplicate", key="unfinished", on_duplicate="keep"),
            enqueue_sql(topic, "replacement", key="draft", on_duplicate="replace"),
            "INSERT INTO msg_schedules(name, schedule, topic) VALUES ('relayed', 'TZ=Asia/Tokyo @yearly', 'yearly')",
            "DELETE FROM msg_policies WHERE topic = 'patient'",
        ]

        def finish():
            commit(node, *statements)
            return self.save_outboxes(workflow=len(statements))

        return finish

    def refused_outbox(self, shop):
        """The server has stored the last acknowledgement of a set and refused its next member, which holds the set."""
        node = self.host("refused")
        member = claimed(node, "held", "early", part_of="held")
        enqueue(node, "held", "after the hold", wait_for="held")
        collection = "msg_held" if support.LAYOUT == "multi" else "msg"
        self.class_admin().run(
            support.database_of(self.path), {"collMod": collection, "validator": {"value": {"$ne": "late"}}}
        )
        commit(node, f"SELECT msg_ack('{member}')", enqueue_sql("held", "late", part_of="held"))
        self.assertEqual(shop.one("SELECT holds FROM msg_sets WHERE name = 'held'"), 1)
        return lambda: self.save_outboxes(refused=2)

    def step_outbox(self, _shop):
        """The waiting rows of this file have the steps of two jobs, a send of a step, and a retry with a delay."""
        node, topic = self.host("steps"), "stepped.relayed"
        running, retried = (claimed(node, topic, value) for value in ("claimed", "retried"))
        statements = [
            *steps_sql(node, running),
            enqueue_sql("stepped.sent", "once"),
            *steps_sql(node, retried),
            f"INSERT INTO msg_acks(id, action, error, delay_ms) VALUES ('{retried}', 'retry', 'later', {DECADES_MS})",
        ]

        def finish():
            commit(node, *statements)
            return self.save_outboxes(steps=len(statements))

        return finish

    def signal_outbox(self, _shop):
        """The waiting rows of this file have signals, two waits, a sleep, a keyed job with its signal, and a pause."""
        node, topic = self.host("signals"), "signalled.relayed"
        jobs = {value: claimed(node, topic, value) for value in ("signal first", "wait first", "waiting", "sleeping")}
        node.rows("SELECT msg_signal(?, 'text/ü')", jobs["signal first"])
        node.rows(wait_sql(jobs["wait first"]))
        self.assertEqual(node.one("SELECT msg_flush(20000)"), 0)
        statements = [
            *signals_sql(jobs["wait first"]),
            wait_sql(jobs["signal first"]),
            wait_sql(jobs["waiting"]),
            wait_sql(jobs["sleeping"], "sleep"),
            "SELECT msg_pause_topic('mail.us')",
            f"SELECT msg_signal(({enqueue_sql(topic, 'duplicate', key='k')}), 'by key', 7)",  # This writes two rows.
        ]

        def finish():
            commit(node, *statements)
            return self.save_outboxes(signals=len(statements) + 1)

        return finish

    def messaging_outbox(self, shop):
        """The waiting rows of this file change subscriptions, and have an event, a call, two answers and a pause."""
        node, topic = self.host("messaging"), "price.relayed"
        answered, failed = (enqueue(shop, topic, value, call_timeout_ms=DECADES_MS) for value in ("answered", "failed"))
        self.assertEqual(node.one("SELECT count(*) FROM msg_claim(?, 2)", topic), 2)
        statements = [
            f"INSERT INTO msg_subscriptions(name, topic, ttl_ms) VALUES ('customs', 'parcel.*', {DECADES_MS})",
            "DELETE FROM msg_subscriptions WHERE name = 'retired'",
            "SELECT msg_send('parcel.sent', 'relayed')",
            enqueue_sql(topic, "open", call_timeout_ms=DECADES_MS),
            f"SELECT msg_reply('{answered}', 42)",
            f"SELECT msg_ack('{answered}')",
            f"SELECT msg_reject('{failed}', 'sold out')",  # This writes an acknowledgement and an answer.
            "SELECT msg_pause_topic('push.*')",
        ]

        def finish():
            commit(node, *statements)
            return self.save_outboxes(messaging=len(statements) + 1)

        return finish

    def grouped_event_outbox(self, shop):
        """The waiting rows of this file have two events of one group, and one of another."""
        node = self.host("events")
        shop.rows("INSERT INTO msg_subscriptions(name, topic) VALUES ('ledger', 'account.*')")
        statements = [event_sql("account.changed", value, value[0]) for value in ("a1", "a2", "b1")]

        def finish():
            commit(node, *statements)
            return self.save_outboxes(events=len(statements))

        return finish

    def edit_outbox(self, _shop: support.Worker) -> Callable[[], Iterable[tuple[str, str]]]:
        """The waiting rows of this file have every kind of edit. Each job is named after what happens to it."""
        node, topic = self.host("edits"), "edited"
        node.rows("SELECT msg_reject(?, 'no stock')", claimed(node, topic, "revived"))
        node.rows("INSERT INTO msg_policies(topic, keep_ms) VALUES (?, ?)", topic, DECADES_MS)
        claimed(node, topic, "deleted under its claim")
        jobs = {value: enqueue(node, topic, value) for value in ("preferred", "postponed", "cancelled", "moved")}
        for value in ("wrong", "contested"):
            enqueue(node, topic, value, map={"a": 1})
        enqueue(node, topic, "replaced", key="draft")
        enqueue(node, topic, "member", part_of="edited")
        enqueue(node, topic, "waiter", wait_for="edited")
        new_topic = topic if support.LAYOUT == "multi" else "rerouted"  # That layout cannot change a topic.
        where = f"WHERE topic = '{topic}' AND value"
        statements = [
            f"UPDATE msg_jobs SET state = 'ready' {where} = 'revived'",
            f"DELETE FROM msg_jobs {where} = 'deleted under its claim' AND token NOTNULL",
            f"UPDATE msg_jobs SET priority = 1, ttl = {DECADES_MS} WHERE id = '{jobs['preferred']}'",
            f"UPDATE msg_jobs SET deliver_at = {FAR_EXPIRY_MS} WHERE id = '{jobs['postponed']}'",
            f"SELECT msg_cancel('{jobs['cancelled']}')",
            f"UPDATE msg_jobs SET topic = '{new_topic}', priority = 2 WHERE id = '{jobs['moved']}'",
            f"""UPDATE msg_jobs SET value = 'mended', map = '{{"b":2}}' {where} = 'wrong' AND map ->> 'a' = 1""",
            f"DELETE FROM msg_jobs {where} = 'contested'",
            f"DELETE FROM msg_jobs {where} = 'member'",
            enqueue_sql(topic, "withdrawn", key="draft", on_duplicate="replace"),
            f"DELETE FROM msg_jobs {where} = 'withdrawn'",
            enqueue_sql(topic, "duplicate", key="k"),
            f"""INSERT INTO msg_messages(topic, value, exclusive, extra, delete_at)
                VALUES ('{topic}', 'subclass', 1, '{SUBCLASS}', {FAR_EXPIRY_MS})""",
        ]

        def finish() -> Iterable[tuple[str, str]]:
            commit(node, *statements)
            [(name, sql)] = self.save_outboxes(edits=len(statements))
            self.assertEqual(EDIT_TAGS - outbox_tags(sql), set())
            return [(name, sql)]

        return finish

    def intake_outbox(self, _shop):
        """One row has moved from the intake table of this file into its outbox."""
        node = self.host("intake", intake="outgoing")

        def finish():
            fill_intake(node)
            return self.save_outboxes(intake=1)

        return finish


if __name__ == "__main__":
    support.main()
