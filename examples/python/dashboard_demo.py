"""Serve the dashboard over a small simulated shop until Ctrl-C. Run: make demo

Further arguments, such as --port 8001, go to `sqlite-msg web`. The shop's file is temporary.
"""

import contextlib
import itertools
import logging
import math
import random
import runpy
import signal
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import sqlite_msg

stopping = threading.Event()


def connect(path: str, name: str) -> sqlite3.Connection:
    db = sqlite3.connect(path, timeout=30, check_same_thread=False)
    sqlite_msg.load(db, "local", sender_id=name, journal_mode="wal")
    db.execute("PRAGMA synchronous = normal")
    return db


def set_up(db: sqlite3.Connection) -> None:
    with db:
        db.execute("INSERT INTO msg_policies(topic, keep_ms, max_attempts, backoff_ms) VALUES ('*', '1h', 2, '2s')")
        sqlite_msg.schedule(db, "stock-check", "@every 30s", "reports.stock", {"warehouse": "north"})
        sqlite_msg.schedule(db, "daily-sales", "30 6 * * *", "reports.sales", {"format": "pdf"})
        sqlite_msg.enqueue(db, "mail.reminder", {"to": "ann@example.org"}, delay_ms="2h")
        sqlite_msg.send(db, "printer.label", "order 1000", recipient="packing-station", ttl_ms="1h")
    sqlite_msg.lock(db, "catalogue-import", "1h")
    db.execute("SELECT msg_monitor('1s')").fetchall()


def place_orders(db: sqlite3.Connection) -> None:
    """Send orders in waves that the workers cannot always keep up with, and now and then an album."""
    for order in itertools.count(1000):
        with db:
            sqlite_msg.enqueue(db, "orders.charge", {"order": order, "euro": random.randint(5, 200)})
            if order % 500 == 0:
                album = f"album-{order // 500}"
                sqlite_msg.enqueue_many(db, "photos.resize", [f"{n}.jpg" for n in range(40)], part_of=album)
                sqlite_msg.enqueue(db, "photos.zip", album, wait_for=album)
        if stopping.wait(1 / (8 + 6 * math.sin(time.monotonic() / 12))):
            return


def charge(db: sqlite3.Connection, job: sqlite_msg.Job) -> object:
    time.sleep(random.uniform(0.1, 0.3))
    order = job.json()["order"]
    if order % 97 == 33:
        raise ValueError("The card was declined.")
    if random.random() < 0.08:
        raise TimeoutError("The payment provider did not answer.")
    sqlite_msg.enqueue(db, "mail.receipt", {"order": order})
    return {"charged": job.json()["euro"]}


def pretend(db: sqlite3.Connection, job: sqlite_msg.Job) -> object:
    time.sleep(random.uniform(0.03, 0.12) if job.topic.startswith("mail.") else 1.4)
    return "ok"


def main(path: str) -> None:
    logging.getLogger("sqlite_msg").setLevel(logging.CRITICAL)  # The dashboard shows the failures.
    for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts a background job with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    shop = connect(path, "shop")
    set_up(shop)

    def worker(name: str, topic: str, handler: Callable[..., object]) -> sqlite_msg.Worker:
        db = connect(path, name)
        return sqlite_msg.Worker(db, topic, lambda job: handler(db, job))

    workers = [
        worker("billing-1", "orders.*", charge),
        worker("billing-2", "orders.*", charge),
        worker("mailer", "mail.*", pretend),
        worker("batch", "/^(photos|reports)[.]/", pretend),
    ]
    threads = [threading.Thread(target=place_orders, args=(shop,)), *(threading.Thread(target=w.run) for w in workers)]
    for thread in threads:
        thread.start()
    try:
        sys.argv[1:1] = ["web", path, "--write"]
        runpy.run_module("sqlite_msg", run_name="__main__")
    finally:
        stopping.set()
        for each in workers:
            each.stop()
        for thread in threads:
            thread.join()
        for db in (shop, *(each.db for each in workers)):
            db.close()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, contextlib.suppress(KeyboardInterrupt):
        main(str(Path(folder, "shop.db")))
