"""All uses of names that Django and its tasks do not document. Each fails clearly if its name is gone."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from .._client.private_names import require

_DJANGO = "Django"


def is_testing() -> bool:
    """Every test runner calls setup_test_environment(), and only this attribute shows that."""
    utils = sys.modules.get("django.test.utils")
    if not hasattr(utils, "teardown_test_environment"):  # The module is not imported, or another thread is at it.
        return False
    return hasattr(require(_DJANGO, utils, "_TestState"), "saved_data")


def keep_open(connection: Any) -> None:
    """Exempt the open connection from CONN_MAX_AGE."""
    require(_DJANGO, connection, "close_at")
    connection.close_at = None


@contextmanager
def never_obsolete(connection: Any) -> Iterator[None]:
    """Keep close_old_connections() from closing the connection, which would end the transaction of a test."""
    require(_DJANGO, connection, "close_if_unusable_or_obsolete")
    connection.close_if_unusable_or_obsolete = lambda: None
    try:
        yield
    finally:
        vars(connection).pop("close_if_unusable_or_obsolete", None)


def atomic_depth(connection: Any) -> int:
    """Return the number of open atomic blocks."""
    return len(require(_DJANGO, connection, "atomic_blocks"))


def is_in_test_case(connection: Any) -> bool:
    """Tell whether a TestCase holds the connection in a transaction that never commits."""
    return any(require(_DJANGO, block, "_from_testcase") for block in require(_DJANGO, connection, "atomic_blocks"))


def has_own_receivers(signal: Any) -> bool:
    """Tell whether a signal of the tasks has more receivers than Django's own, which only logs."""
    return len(require(_DJANGO, signal, "receivers")) > 1


def return_value_of(result: Any) -> Any:
    """Return the value in a TaskResult, whatever its status is."""
    return require(_DJANGO, result, "_return_value")


def set_return_value(result: Any, value: object) -> None:
    return_value_of(result)
    object.__setattr__(result, "_return_value", value)
