"""A shop with background tasks. docs/python/django.md says how to run it."""

SECRET_KEY = "only-for-this-example"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
INSTALLED_APPS = ["sqlite_msg.django", "shop"]
ROOT_URLCONF = "shop.urls"
TIME_ZONE = "Europe/Berlin"
MAILERS = {"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}}
SQLITE = {"init_command": "PRAGMA journal_mode = wal", "transaction_mode": "IMMEDIATE", "timeout": 30}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": SQLITE}}
TASKS = {"default": {"BACKEND": "sqlite_msg.django.Backend"}}
