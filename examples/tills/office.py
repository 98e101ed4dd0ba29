"""The head office books the sales and sets the prices. Run `office.py`, and enter lines such as `tea 120`."""

import os
import sqlite3
import sys
from contextlib import closing

import sqlite_msg

SCHEMA = """
CREATE TABLE IF NOT EXISTS prices(item TEXT PRIMARY KEY, cents INTEGER NOT NULL, version INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS ledger(line INTEGER PRIMARY KEY, event_id TEXT UNIQUE, till, number, item, cents);
"""

tasks = sqlite_msg.Tasks("office.db", os.environ["MSG_TARGET"])


@tasks.subscriber("sale.made", name="bookkeeping")
def book(event: sqlite_msg.Message) -> None:
    with closing(tasks.connect()) as db, db:
        # A restored till uses its sale numbers again, so only the event's id identifies a sale.
        db.execute(
            "INSERT INTO ledger(event_id, till, number, item, cents) VALUES (:id, :till, :number, :item, :cents)"
            " ON CONFLICT (event_id) DO NOTHING",
            {**event.json(), "id": event.id},
        )
        tasks.current_job.complete(db)


@tasks.subscriber("till.started", name="price-lists")
def send_price_list(event: sqlite_msg.Message) -> None:
    subscriber = f"prices-for-{event.json()['till']}"
    with closing(tasks.connect()) as db, db:
        db.execute("BEGIN IMMEDIATE")
        # A new till's request can arrive before its worker has subscribed, and no change may fall into that gap.
        db.execute("INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES (?, 'prices.changed')", [subscriber])
        rows = db.execute("SELECT item, cents, version FROM prices")
        prices = [{"item": item, "cents": cents, "version": version} for item, cents, version in rows]
        sqlite_msg.enqueue(db, subscriber, prices)  # A job on the subscriber's topic reaches only this till.
        tasks.current_job.complete(db)


def set_price(db: sqlite3.Connection, item: str, cents: int) -> None:
    with db:
        (version,) = db.execute(
            "INSERT INTO prices VALUES (?, ?, 1) ON CONFLICT (item) DO UPDATE"
            " SET cents = excluded.cents, version = version + 1 RETURNING version",
            [item, cents],
        ).fetchone()
        sqlite_msg.send(db, "prices.changed", [{"item": item, "cents": cents, "version": version}])


def main() -> None:
    with closing(tasks.connect()) as db:
        db.executescript(SCHEMA)
        with tasks.worker():
            print("The office is open.", flush=True)
            for line in sys.stdin:
                try:
                    item, cents = line.split()
                    set_price(db, item, int(cents))
                    print(f"The price of {item} is now {cents} cents.", flush=True)
                except (ValueError, sqlite3.OperationalError) as error:
                    print(f"No price was changed: {error}", flush=True)


if __name__ == "__main__":
    main()
