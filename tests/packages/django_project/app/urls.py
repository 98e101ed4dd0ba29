import os

from django.http import HttpResponse
from django.urls import path

from .models import Note
from .tasks import echo

if "PRELOAD" in os.environ:
    echo.enqueue("preloaded")


def order(request, text):
    result = echo.enqueue(text)
    Note.objects.create(text=text)
    if text == "fail":
        raise ValueError("The view fails after it has enqueued.")
    return HttpResponse(result.id)


urlpatterns = [path("<text>", order)]
