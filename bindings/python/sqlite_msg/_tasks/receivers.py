"""Handlers, responders and subscribers: tasks whose jobs other programs send, and whose argument is a Message."""

import json
import logging
import re
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .._client.connection import ask_engine, query
from .._client.messages import Message, message_of
from .._work.attempt import Attempt, Job, is_write_cursor
from .calls import PREFIX, keep_history
from .database import Database
from .task import Task

_log = logging.getLogger("sqlite_msg")


class Receiver(Task[[Message], Any]):
    """A task whose topic is its name. Other programs send its jobs, so their value can be anything."""

    def __init__(
        self,
        tasks: Database,
        function: Callable[[Message], Any],
        name: str,
        pydantic: bool,
        options: Mapping[str, object],
    ) -> None:
        kind = type(self).__name__.lower()
        if not isinstance(name, str) or not re.fullmatch(r"\w[\w.:-]*", name) or name.startswith(PREFIX):
            raise ValueError(
                f"{name!r} cannot be the topic of a {kind}'s jobs. Use a name of letters, digits and _.:- that "
                f"begins with a letter or digit, and not with {PREFIX!r}."
            )
        super().__init__(tasks, function, name, None, pydantic, options)
        self.topic = name
        try:
            self._check_arguments(1)
        except TypeError:
            raise TypeError(f"The {kind} {name!r} must take one argument, which is the message.") from None

    def _receive(self, job: Job) -> object:
        """Call the function, and return the job's result or an awaitable of it."""
        return self._finish(job._attempt, self(self._message_of(job)))

    def _message_of(self, job: Job) -> Message:
        return _message_with(job.id, job.topic, job)

    def _declare(self, db: sqlite3.Connection, subscribed: set[tuple[str, str]]) -> None:
        """Store what a worker needs before its first claim. `subscribed` has the stored names and patterns."""
        keep_history(db, self.topic)


class Handler(Receiver):
    """Its jobs are ordinary ones."""


class Responder(Receiver):
    def _receive(self, job: Job) -> object:
        job._attempt.keep_answer(None)
        return super()._receive(job)

    def _declare(self, db: sqlite3.Connection, subscribed: set[tuple[str, str]]) -> None:
        """Calls have no history by default."""

    def _job_result(self, attempt: Attempt, value: object) -> object:
        if attempt.completion:
            return value
        attempt.keep_answer(self._stored_result(attempt, value))
        return None

    def _stored_result(self, attempt: Attempt, value: object) -> object:
        """Unlike a task's result, an answer that cannot be stored fails the attempt, and so reaches the caller."""
        if is_write_cursor(value):
            value = None
        form = self._conversion and self._conversion.result
        if form and value is not None and (form.adapter or form.problem):
            value = form.dump(value, f"the answer of the responder {self.name!r}")
        return value


class Subscriber(Receiver):
    patterns: Sequence[str] = ()
    former_patterns: Sequence[str] = ()

    def _receive(self, job: Job) -> object:
        return _skip_reason(job._attempt.event[1], self.patterns, self.former_patterns) or super()._receive(job)

    def _message_of(self, job: Job) -> Message:
        event_id, event_topic = job._attempt.event
        return _message_with(event_id or job.id, event_topic or job.topic, job)

    def _declare(self, db: sqlite3.Connection, subscribed: set[tuple[str, str]]) -> None:
        super()._declare(db, subscribed)
        stored = {pattern for name, pattern in subscribed if name == self.topic}
        subscribe(db, [(self.topic, pattern) for pattern in sorted(set(self.patterns) - stored)])
        for pattern in sorted(stored.difference(self.patterns, self.former_patterns)):
            # It may belong to a newer deployment, so only a person can decide to delete it.
            _log.warning(
                "The subscriber %r also gets the events of %r, which its code does not name. "
                "To end that, list the pattern in former_patterns.",
                self.name,
                pattern,
            )


def checked_patterns(name: str, current: object, former: object) -> tuple[list[str], list[str]]:
    """Return a subscriber's patterns and its former ones as lists."""
    patterns: list[Any] = list(current) if isinstance(current, list | tuple) else [current]
    if not patterns or not all(isinstance(each, str) for each in patterns):
        raise TypeError(f"The subscriber {name!r} needs a topic, a pattern or a list of them, not {current!r}.")
    former_patterns: list[Any] = list(former) if isinstance(former, list | tuple) else [former]
    problem = f"The subscriber {name!r} cannot have the former patterns {former!r}"
    if not all(isinstance(each, str) for each in former_patterns):
        raise TypeError(f"{problem}. Give former_patterns a topic, a pattern or a list of them.")
    try:
        with suppress(sqlite3.NotSupportedError):  # A Python that cannot load the extension may still import this.
            _skip_reason(None, patterns, former_patterns)
    except sqlite3.OperationalError as error:
        raise ValueError(f"{problem}: {error}") from None
    return patterns, former_patterns


def _skip_reason(topic: str | None, patterns: Sequence[str], former: Sequence[str]) -> object:
    return former and ask_engine("SELECT msg_skip_reason(?, ?, ?)", topic, json.dumps(patterns), json.dumps(former))


def subscribe(db: sqlite3.Connection, rows: Sequence[tuple[str, str]]) -> None:
    """Store pairs of a name and a pattern in one statement, so that MongoDB is asked once for all of them."""
    if rows:
        sql = "INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES " + ", ".join(["(?, ?)"] * len(rows))
        query(db, sql, *(text for row in rows for text in row))


def unsubscribe(db: sqlite3.Connection, rows: Sequence[tuple[str, str]]) -> None:
    """Delete pairs of a name and a pattern in one statement."""
    if rows:
        sql = "DELETE FROM msg_subscriptions WHERE (name, topic) IN (VALUES " + ", ".join(["(?, ?)"] * len(rows)) + ")"
        query(db, sql, *(text for row in rows for text in row))


def _message_with(id: str, topic: str, job: Job) -> Message:
    return message_of((id, topic, job.value, job.sender, job._map, *job._extras))
