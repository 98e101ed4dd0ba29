"""Retries the only job of shop.db through the urls.py of docs/operations/cli.md. test_web.py runs this."""

import asyncio
import html
import os
import re
import sys
import unittest

import django
from django.conf import settings

sys.path.insert(0, os.getcwd())
ATOMIC = {"ENGINE": "django.db.backends.sqlite3", "ATOMIC_REQUESTS": True, "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
settings.configure(
    SECRET_KEY="key",
    ROOT_URLCONF="urls",
    ALLOWED_HOSTS=["shop.example.com", "testserver"],
    DATABASES={"default": {**ATOMIC, "NAME": "site.db"}, "shop": {**ATOMIC, "NAME": "shop.db"}},
    INSTALLED_APPS=[f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions")],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
)
django.setup()


def main(check):
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.test import AsyncClient, Client

    call_command("migrate", verbosity=0)
    client = Client(enforce_csrf_checks=True, headers={"Host": "shop.example.com"})
    for address in ("/queue/", "/queue/metrics"):
        check.assertRegex(client.get(address).url, "^/admin/login/")
    client.force_login(User.objects.create(username="ann", is_staff=True))
    check.assertEqual(client.get("/queue/").status_code, 200)
    check.assertRegex(client.get("/queue/static/dashboard.css")["Content-Type"], "^text/css")

    response = client.get("/queue/jobs?state=dead")
    address, token = re.search(r'(?s)action="(/queue/retry[^"]*)".*?value="(\w+)"', response.text).groups()
    address = html.unescape(address)
    check.assertEqual(client.post(address, {"csrf_token": "0" * 64}).status_code, 403)
    check.assertEqual(client.post(address, {"csrf_token": token})["Location"], "/queue/jobs?state=dead")
    check.assertEqual(["1 job was queued" in client.get("/queue/jobs").text for _ in range(2)], [True, False])

    asynchronous = AsyncClient(enforce_csrf_checks=True)
    asynchronous.cookies = client.cookies
    settings.USE_X_FORWARDED_HOST = True  # This client cannot change its Host header.
    proxied = {"X-Forwarded-Host": "shop.example.com"}
    response = asyncio.run(asynchronous.post(address, {"csrf_token": token}, headers=proxied))
    check.assertEqual(response["Location"], "/queue/jobs?state=dead")
    check.assertIn("No job was queued", asyncio.run(asynchronous.get("/queue/jobs", headers=proxied)).text)


main(unittest.TestCase())
