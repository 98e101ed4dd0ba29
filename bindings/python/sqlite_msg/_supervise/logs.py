"""Where the log of the worker commands goes."""

import logging

from .._client.redaction import redact

_log = logging.getLogger("sqlite_msg")


class _RedactingFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return redact(super().format(record))


def configure_logging(logger: logging.Logger = logging.root) -> None:
    """Show the line for each job on stderr, unless the application has configured logging."""
    _log.disabled = False  # By default, dictConfig() and fileConfig() disable the loggers that exist.
    if not _log.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(_RedactingFormatter("%(asctime)s [%(process)d] %(levelname)s %(message)s"))
        logger.addHandler(handler)
    if _log.level == logging.NOTSET:
        _log.setLevel(logging.INFO)
