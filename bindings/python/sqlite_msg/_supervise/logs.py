"""Where the log of the worker commands goes."""

import importlib
import logging
import sys

_log = logging.getLogger("sqlite_msg")


class _SentryEvents(logging.Handler):
    """Reports failed attempts to Sentry if the application uses it. Since version 3, it ignores logged errors."""

    def emit(self, record: logging.LogRecord) -> None:
        sdk = sys.modules.get("sentry_sdk")
        try:
            if not sdk or not hasattr(record, "job_id") or int(sdk.VERSION.partition(".")[0]) < 3:
                return
            # With an `event_level`, Sentry's own integration reports the record.
            if not getattr(sdk.get_client().get_integration("logging"), "_event_handler", None):
                importlib.import_module("sentry_sdk.integrations.logging").EventHandler().handle(record)
        except Exception:
            self.handleError(record)


_sentry_events = _SentryEvents(logging.ERROR)


def configure_logging(logger: logging.Logger = logging.root) -> None:
    """Show the line for each job on stderr, unless the application has configured logging."""
    _log.disabled = False  # By default, dictConfig() and fileConfig() disable the loggers that exist.
    if not _log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(logging.Formatter("%(asctime)s [%(process)d] %(levelname)s %(message)s"))
        logger.addHandler(handler)
    if _log.level == logging.NOTSET:
        _log.setLevel(logging.INFO)
    _log.addHandler(_sentry_events)
