"""Place orders and ship them with Python's sqlite3 module. Run: python orders.py"""

import sqlite3

import sqlite_msg

db = sqlite3.connect("shop.db")
sqlite_msg.load(db)
db.executescript("""
    PRAGMA journal_mode = wal;
    CREATE TABLE IF NOT EXISTS orders(item TEXT);
    CREATE TABLE IF NOT EXISTS shipments(item TEXT);
""")


def place_order(item: str) -> None:
    sqlite_msg.enqueue(db, "orders.new", item)
    db.execute("INSERT INTO orders VALUES (?)", (item,))


def ship(job: sqlite_msg.Job) -> None:
    db.execute("INSERT INTO shipments VALUES (?)", (job.value,))
    print("shipped", job.value)


with db:
    place_order("tea")
    place_order("milk")

place_order("coffee")
db.rollback()  # This undoes the order and its job.

# Without idle_ms the worker runs until SIGINT or SIGTERM.
sqlite_msg.Worker(db, "orders.new", ship, idle_ms=0).run()
db.close()
