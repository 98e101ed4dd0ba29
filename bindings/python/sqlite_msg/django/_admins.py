"""Mailing the final failure of a task to the project's ADMINS."""

import logging
import threading

from django.db import connections
from django.utils.log import AdminEmailHandler

from .._supervise.logs import configure_logging

_log = logging.getLogger("sqlite_msg")

_MAIL_S = 10  # A process goes on after this long. By default, Django waits for a mail server without a limit.


class _FinalFailures(logging.Handler):
    """Passes the record of a dead letter to the handlers that mail the errors of Django's own logger."""

    _mailed = threading.local()  # Its `id` is that of the last job that has failed for good in this thread.

    def is_not_mailed_yet(self, record: logging.LogRecord) -> bool:
        """Django logs an error of its own, with the job's id and no traceback, when a task has failed."""
        mailed_id = getattr(self._mailed, "id", None)
        return not (mailed_id and isinstance(record.args, tuple) and record.args[:1] == (mailed_id,))

    def handle(self, record: logging.LogRecord) -> bool:
        """This takes no handler's lock, so a mail server that hangs holds up no other thread and no exit."""
        if not getattr(record, "job_final", False) or _mail_handlers(_log):  # Those have the record already.
            return False
        self._mailed.id = getattr(record, "job_id", None)
        thread = threading.Thread(target=self.emit, args=[record], name="sqlite-msg-mail", daemon=True)
        thread.start()
        thread.join(_MAIL_S)
        return True

    def emit(self, record: logging.LogRecord) -> None:
        for handler in _mail_handlers(logging.getLogger("django")):
            try:
                if record.levelno >= handler.level and handler.filter(record):
                    handler.emit(record)
            except Exception:
                self.handleError(record)
        connections.close_all()  # A mail backend may use the database.


_final_failures = _FinalFailures()


def configure_worker_logging() -> None:
    """Prepare the log of a process of `msg_worker`."""
    configure_logging(_log)  # A handler on the root logger would repeat Django's own lines.
    _log.addHandler(_final_failures)
    for handler in _mail_handlers(logging.getLogger("django")):
        handler.addFilter(_final_failures.is_not_mailed_yet)


def _mail_handlers(logger: logging.Logger) -> list[logging.Handler]:
    """Return the handlers that mail the records of `logger` to ADMINS."""
    inherited = _mail_handlers(logger.parent) if logger.propagate and logger.parent else []
    return [each for each in logger.handlers if isinstance(each, AdminEmailHandler)] + inherited
