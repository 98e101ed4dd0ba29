"""Writes the files in released/0.1.0 with the released extension. See docs/development.md."""

import json
import re
import socket

import support
from released import dump
from released.build import released_worker

DECADES_MS = 80 * 365 * 86_400_000  # Lets a delay, lease or life outlast every run of the tests.
BRIEF_MS = 3000  # Ends after the data is saved, and before any test reads it.
BATCH = 32  # On MongoDB, the smallest claim that gets a lease document.
SETTINGS = dict.fromkeys(("lease_ms", "default_ttl_ms", "key_window_ms"), DECADES_MS)


def fill(shop, worker):
    def send(topic, value, function="msg_enqueue", **options):
        return shop.one(f"SELECT {function}(?, ?, ?)", topic, value, json.dumps(options))

    def claim(topic, count=1, lease_ms=DECADES_MS):
        rows = worker.rows("SELECT id FROM msg_claim(?, ?, ?)", topic, count, lease_ms)
        assert len(rows) == count
        return json.dumps([row[0] for row in rows])

    for value in ("NULL", "9223372036854775807", "19.99", "'Grüße'", "x'00ff'", "json('[1,{}]')"):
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


def anonymous(text):
    """Replaces host name and boot id, so that every machine reads the data as another's."""
    text = re.sub(rf"(?i)(?<=['\"]){re.escape(socket.gethostname())}(?=['\"])", "example", text)
    return re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}:", "another-boot:", text)


@support.fresh_database
class Record(support.Case):
    def test_record(self):
        shop = released_worker(self, "shop", SETTINGS)
        fill(shop, released_worker(self, "worker", SETTINGS))
        files = {dump.DUMP: dump.save(self)}
        if support.MONGODB:  # One lease is open, one is acked and one is about to end.
            self.assertEqual(files[dump.DUMP].count('"insert": "msg_leases"'), 3)
        columns = [row[1] for row in shop.rows("PRAGMA table_info(msg_messages)")]
        files[dump.ROWS] = dump.to_lines(dump.messages(shop, columns))
        if not support.MONGODB:
            files[dump.SURFACE] = dump.to_lines(dump.surface(shop))
        dump.DATA.mkdir(exist_ok=True)
        for path, text in files.items():
            path.write_text(anonymous(text), encoding="utf-8")


if __name__ == "__main__":
    support.main()
