"""A till that keeps selling while its link is down. Run `till.py NAME`, and enter an item on each line."""

import os
import sqlite3
import sys
from contextlib import closing

import sqlite_msg

SCHEMA = """
CREATE TABLE IF NOT EXISTS prices(item TEXT PRIMARY KEY, cents INTEGER NOT NULL, version INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS sales(number INTEGER PRIMARY KEY, item TEXT NOT NULL, cents INTEGER NOT NULL, event_id TEXT);
"""

name = sys.argv[1]
tasks = sqlite_msg.Tasks(f"{name}.db", os.environ["MSG_TARGET"], offline=True)


@tasks.subscriber("prices.changed", name=f"prices-for-{name}")
def store_prices(event: sqlite_msg.Message) -> None:
    with closing(tasks.connect()) as db, db:
        # The version makes a late or repeated price harmless, so this handler may run twice.
        db.executemany(
            "INSERT INTO prices VALUES (:item, :cents, :version) ON CONFLICT (item) DO UPDATE"
            " SET cents = excluded.cents, version = excluded.version WHERE excluded.version > version",
            event.json(),
        )


def sell(db: sqlite3.Connection, item: str) -> str:
    with db:  # The row and the event commit together in the file, without waiting for the network.
        db.execute("BEGIN IMMEDIATE")
        price = db.execute("SELECT cents FROM prices WHERE item = ?", [item]).fetchone()
        if price is None:
            return f"There is no price for {item!r}."
        sale = {"till": name, "item": item, "cents": price[0]}
        sale["number"] = db.execute("INSERT INTO sales(item, cents) VALUES (:item, :cents)", sale).lastrowid
        event_id = sqlite_msg.send(db, "sale.made", sale, group=name)
        db.execute("UPDATE sales SET event_id = ? WHERE number = ?", [event_id, sale["number"]])
    return f"Sale {sale['number']}: {item} for {sale['cents']} cents."


def main() -> None:
    with closing(tasks.connect()) as db:
        db.executescript(SCHEMA)
        with db:  # The file may be new or restored from a backup, so the till always asks for all prices.
            sqlite_msg.send(db, "till.started", {"till": name})
        with tasks.worker():
            print("The till is open.", flush=True)
            for line in sys.stdin:
                print(sell(db, line.strip()), flush=True)


if __name__ == "__main__":
    main()
