"""Bill each order. Run: sqlite-msg worker billing:tasks"""

from contextlib import closing

import sqlite_msg

tasks = sqlite_msg.Tasks("shop.db")


@tasks.subscriber("order.placed", name="billing")  # "order.*" would also match the event that this sends.
def bill(event: sqlite_msg.Message) -> None:
    order = event.json()
    with closing(tasks.connect()) as db, db:
        db.execute("INSERT INTO invoices VALUES (:id, :cents)", order)
        sqlite_msg.send(db, "order.billed", order)
        tasks.current_job.complete(db)  # The invoice and the next event commit once, together with the job's end.
