"""Place orders and ship them with SQLAlchemy. Run: python orders_sqlalchemy.py"""

import sqlalchemy as sa
import sqlite_msg

engine = sa.create_engine("sqlite:///shop.db")
sqlite_msg.load(engine)

metadata = sa.MetaData()
orders = sa.Table("orders", metadata, sa.Column("item", sa.Text))
shipments = sa.Table("shipments", metadata, sa.Column("item", sa.Text))
metadata.create_all(engine)


def place_orders(connection: sa.Connection, *items: str) -> None:
    sqlite_msg.enqueue_many(connection, "orders.new", items)
    connection.execute(orders.insert(), [{"item": item} for item in items])


with engine.begin() as connection:
    place_orders(connection, "tea", "milk")

with engine.connect() as connection:
    place_orders(connection, "coffee")
    connection.rollback()  # This undoes the order and its job.

with engine.connect() as connection:

    def ship(job: sqlite_msg.Job) -> None:
        connection.execute(shipments.insert(), {"item": job.value})
        print("shipped", job.value)

    # Without idle_ms the worker runs until SIGINT or SIGTERM.
    db = connection.connection.driver_connection
    assert db is not None
    sqlite_msg.Worker(db, "orders.new", ship, transaction=connection.begin, idle_ms=0).run()

engine.dispose()
