"""Writes the files in released/RELEASE with the extension of that release. See docs/internals/development.md."""

import contextlib
import json
import re
import socket
import sqlite3
import struct

import support
from released import dump
from released.build import released_worker

DECADES_MS = 80 * 365 * 86_400_000  # Lets a delay, lease or life outlast every run of the tests.
BRIEF_MS = 3000  # Ends after the data is saved, and before any test reads it.
BATCH = 32  # On MongoDB, the smallest claim that gets a lease document.
SETTINGS = dict.fromkeys(("lease_ms", "default_ttl_ms", "key_window_ms"), DECADES_MS)
TYPED = ("NULL", "9223372036854775807", "19.99", "'Grüße'", "x'00ff'", "json('[1,{}]')")
TABLES = ("msg_policies", "msg_flow", "msg_schedules", "msg_named_locks", "msg_history")
OUTBOX_SENDS = [f"SELECT msg_enqueue('relayed', {value})" for value in TYPED] + [
    f"SELECT msg_enqueue('relayed', '{value}', '{json.dumps(options)}')"
    for value, options in {
        "urgent": {"priority": 1, "msg": "note", "map": {"a": [1]}, "additional": [2.5, "b"], "max_attempts": 3},
        "replacement": {"key": "draft", "on_duplicate": "replace"},
        "addressed": {"recipient": "worker", "ttl_ms": DECADES_MS, "priority": 2000},
        "delayed": {"delay_ms": DECADES_MS},
        "head": {"group": "g"},
        "second": {"group": "g"},
    }.items()
]


def fill(shop, worker):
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
    for number in range(BATCH):
        send("jobs", number)
    claim("jobs", BATCH)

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

    for value in ["acked"] * (BATCH + 1) + ["lease ended"] * BATCH:
        send("swept", value)
    for count in (1, BATCH):
        worker.rows("SELECT msg_ack(?)", claim("swept", count, BRIEF_MS))
    claim("swept", BATCH, BRIEF_MS)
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


def commit(node, *statements):
    """Runs the statements in a transaction that writes the host's file, and therefore its outbox."""
    for sql in ("BEGIN IMMEDIATE", "CREATE TABLE app(x)", *statements, "COMMIT"):
        node.rows(sql)


def anonymous(text):
    """Replaces host name and boot id, so that every machine reads the data as another's."""
    host = socket.gethostname()
    text = re.sub(rf"(?i)(?<=['\"]){re.escape(host)}(?=['\"])", "example", text)
    # The field sender_host of an outbox row or of a schedule's job is hexadecimal.
    ours, theirs = ((struct.pack("<BI", 13, len(name)) + name.encode()).hex() for name in (host, "example"))
    text = text.replace(ours, theirs).replace(ours.upper(), theirs.upper())
    return re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}:", "another-boot:", text)


def columns(node, table):
    return [row[1] for row in node.rows(f"PRAGMA table_info({table})")]


@support.fresh_database
class Record(support.Case):
    def node(self, name, path=None, **options):
        return released_worker(self, name, SETTINGS | options, self.release, path)

    def snapshot(self, node):
        """The files that every release has, by name."""
        files = {dump.DUMP: dump.save(self)}
        files[dump.ROWS] = dump.to_lines(dump.messages(node, columns(node, "msg_messages")))
        if not support.MONGODB:
            files[dump.SURFACE] = dump.to_lines(dump.surface(node))
        return files

    def write(self, files):
        dump.folder(self.release).mkdir(exist_ok=True)
        for name, text in files.items():
            (dump.folder(self.release) / name).write_text(anonymous(text), encoding="utf-8")

    def test_0_1_0(self):
        self.release = "0.1.0"
        shop = self.node("shop")
        fill(shop, self.node("worker"))
        files = self.snapshot(shop)
        if support.MONGODB:  # One lease is open, one is acked and one is about to end.
            self.assertEqual(files[dump.DUMP].count('"insert": "msg_leases"'), 3)
        self.write(files)

    def test_e213b4c(self):
        self.release = "e213b4c"
        shop, worker = self.node("shop"), self.node("worker")
        fill_samples(shop, worker)
        fill_policies(shop)
        fill_schedules(shop)
        fill_locks(worker)
        fill_matches(shop, worker)
        finish_outboxes = self.start_outboxes(shop) if support.MONGODB else dict
        fill(shop, worker)
        files = self.snapshot(shop)
        files[dump.TABLES] = dump.to_lines(
            [name, row] for name in TABLES for row in dump.table(shop, name, columns(shop, name))
        )
        self.write(files | finish_outboxes())

    def start_outboxes(self, shop):
        """Leaves three host files with outbox rows. The server's data is saved between this call and
        the call of its result, so the commits of the second part have not reached the saved server."""
        paths = {name: f"{self.path}.{name}" for name in ("delivered", "waiting", "offline")}
        delivered, waiting = (self.node(name, paths[name]) for name in ("delivered", "waiting"))
        offline = self.node("offline", paths["offline"], offline=True)
        commit(delivered, "SELECT msg_enqueue('relayed', 'already processed')")
        self.assertEqual(shop.one("SELECT msg_purge('relayed')"), 1)
        shop.rows("INSERT INTO msg_jobs(topic, value, key) VALUES ('relayed', 'replaced', 'draft')")
        settlements = []
        for call in ("ack({!r})", "reject({!r}, 'no stock')", "retry({!r}, 'no route')", "snooze({!r}, 1)"):
            job = shop.one("SELECT msg_enqueue('settled', ?)", call.partition("(")[0])
            self.assertEqual(waiting.one("SELECT id FROM msg_claim('settled')"), job)
            settlements.append("SELECT msg_" + call.format(job))

        def finish():
            commit(waiting, *settlements, *OUTBOX_SENDS)
            commit(offline, f"INSERT INTO msg_jobs(topic, value, delay_ms) VALUES ('offline', 'due', {BRIEF_MS})")
            dumps = {name: dump.save_outbox(self, path) for name, path in paths.items()}
            counts = [sql.count('INSERT INTO "msg_store_outbox"') for sql in dumps.values()]
            self.assertEqual(counts, [1, len(settlements) + len(OUTBOX_SENDS), 1])
            return {dump.OUTBOXES: dump.to_lines(dumps.items())}

        return finish


if __name__ == "__main__":
    support.main()
