"""The project of test_django.py. $CHANGE_SETTINGS holds statements that vary it."""

import os

SECRET_KEY = "test"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["sqlite_msg.django", "app"]
ROOT_URLCONF = "app.urls"
TIME_ZONE = "Asia/Tokyo"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {
    alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": name, "OPTIONS": {"timeout": 60}, "ATOMIC_REQUESTS": True}
    for alias, name in (("default", "shop.db"), ("other", "other.db"))
}
TASKS = {
    "default": {"BACKEND": "sqlite_msg.django.Backend", "QUEUES": ["default", "mail", "mail.eu"]},
    "other": {"BACKEND": "sqlite_msg.django.Backend", "OPTIONS": {"database": "other", "max_attempts": 2}},
}

exec(os.environ.get("CHANGE_SETTINGS", ""))
