"""Place orders and ship them with Django, in one file. Run: python orders_django.py"""

from typing import Any

import django
import sqlite_msg
from django.conf import settings
from django.db import connection, models, transaction
from django.db.backends.signals import connection_created

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
)
django.setup()


def load_extension(connection: Any, **_: object) -> None:
    sqlite_msg.load(connection.connection)


connection_created.connect(load_extension)  # In a project, do this in AppConfig.ready().


class Order(models.Model):
    item = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "orders"


class Shipment(models.Model):
    item = models.TextField()

    class Meta:
        app_label = "shop"
        db_table = "shipments"


def place_order(item: str) -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        Order.objects.create(item=item)
        cursor.execute("INSERT INTO msg_jobs(topic, value) VALUES ('orders.new', %s)", [item])


def ship(job: sqlite_msg.Job) -> None:
    Shipment.objects.create(item=job.value)
    print("shipped", job.value)


if "orders" not in connection.introspection.table_names():
    with connection.schema_editor() as editor:
        editor.create_model(Order)
        editor.create_model(Shipment)

place_order("tea")
place_order("milk")

with transaction.atomic():
    place_order("coffee")
    transaction.set_rollback(True)  # This undoes the order and its job.

# In a project, this is the body of a management command, without idle_ms.
connection.ensure_connection()
sqlite_msg.Worker(
    connection.connection, "orders.new", ship, transaction=transaction.atomic, idle_ms=0
).run()
connection.close()
