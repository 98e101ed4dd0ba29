import os
import time
from pathlib import Path
from typing import Any
from zipfile import ZipFile

from django.core.mail import send_mail
from sqlite_msg.django import task

from .models import Order


@task(priority=10)
def send_receipt(order_id: int) -> None:
    order = Order.objects.get(pk=order_id)
    time.sleep(1)  # The mail server is slow, and meanwhile the task holds no lock.
    send_mail("Your receipt", f"Order {order_id}", None, [order.email])


@task(max_attempts=2)
def charge_card(order_id: int) -> None:
    raise ConnectionError("The bank does not answer.")


@task(timeout_ms="1s", max_attempts=1)
def ask_supplier(order_id: int) -> None:
    time.sleep(3600)  # The supervisor kills this process, and starts another.


@task(takes_context=True)
def print_label(context: Any, order_id: int) -> str:
    if context.attempt == 1:
        os._exit(1)  # The process crashes, and the task runs again.
    return f"label {order_id}"


@task
def thumbnail(order_id: int, photo: int) -> None:
    Path(f"{order_id}-{photo}.png").write_bytes(b"a small picture")


@task
def zip_thumbnails(order_id: int) -> int:
    with ZipFile(f"{order_id}.zip", "w") as archive:
        for file in Path().glob(f"{order_id}-*.png"):
            archive.write(file)
        return len(archive.namelist())


@task(schedule="30 2 * * *")  # This is 02:30 in TIME_ZONE.
def nightly_report() -> None:
    send_mail("Orders", str(Order.objects.count()), None, ["owner@example.com"])
