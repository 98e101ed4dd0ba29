from django.db import transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect
from django.urls import path
from sqlite_msg.django import Task

from . import tasks
from .models import Order


@transaction.atomic  # The order and its tasks commit together.
def place_order(request: HttpRequest) -> HttpResponse:
    order = Order.objects.create(email=request.POST["email"])
    steps: list[Task] = [tasks.send_receipt, tasks.charge_card, tasks.ask_supplier, tasks.print_label]
    steps.append(tasks.zip_thumbnails.using(wait_for=f"photos-{order.pk}"))
    for photo in range(20):
        tasks.thumbnail.using(part_of=f"photos-{order.pk}").enqueue(order.pk, photo)
    order.task_ids = [step.enqueue(order.pk).id for step in steps]
    order.save()
    return redirect(show_status, order.pk)


def show_status(request: HttpRequest, pk: int) -> HttpResponse:
    results = map(tasks.send_receipt.get_backend().get_result, get_object_or_404(Order, pk=pk).task_ids)
    return JsonResponse({r.task.name: [r.status, *(e.exception_class_path for e in r.errors)] for r in results})


urlpatterns = [path("orders", place_order), path("orders/<int:pk>", show_status)]
