"""Place orders and ship them with SQLAlchemy. Run: python orders_sqlalchemy.py"""

import sqlalchemy as sa
import sqlite_msg

engine = sa.create_engine("sqlite:///shop.db")
sqlite_msg.load(engine)
tasks = sqlite_msg.Tasks("shop.db")

metadata = sa.MetaData()
orders = sa.Table("orders", metadata, sa.Column("item", sa.Text))
shipments = sa.Table("shipments", metadata, sa.Column("item", sa.Text))
metadata.create_all(engine)


def place_orders(connection: sa.Connection, *items: str) -> None:
    sqlite_msg.enqueue_many(connection, "orders.new", items)
    connection.execute(orders.insert(), [{"item": item} for item in items])


@tasks.handler("orders.new")
def ship(order: sqlite_msg.Message) -> None:
    with engine.begin() as connection:
        connection.execute(shipments.insert(), {"item": order.value})
        tasks.current_job.complete(connection)  # The row and the job's end commit together.
    print("shipped", order.value)


with engine.begin() as connection:
    place_orders(connection, "tea", "milk")

with engine.connect() as connection:
    place_orders(connection, "coffee")
    connection.rollback()  # This undoes the order and its job.

tasks.drain()  # In production, the command `sqlite-msg worker` runs the handler.
engine.dispose()
