"""An enqueued call of a task: its status, its result, and cancelling it."""

from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any

from .._client.connection import query
from .._client.options import Duration
from .._client.results import cancel, result_async, status, wait_for_result
from .calls import PATTERN, keep_history

if TYPE_CHECKING:
    from .tasks import Tasks


@dataclass(frozen=True)
class TaskJob:
    """An enqueued call. Its methods use a connection of their own, so commit before them.

    dependencies: the jobs that after() enqueued with it, in their order.
    """

    _tasks: "Tasks" = field(repr=False)
    id: str
    dependencies: tuple["TaskJob", ...] = field(default=(), repr=False, compare=False)

    def status(self) -> dict[str, Any] | None:
        """Return what msg_status says of the job, or None if it is unknown."""
        with closing(self._tasks.connect()) as db:
            return status(db, self.id)

    def result(self, timeout_ms: Duration | None = None) -> Any:
        """Wait for the function's return value. Raise JobFailed, ResultTruncated or TimeoutError without it."""
        with ExitStack() as stack:
            connection = cache(lambda: stack.enter_context(closing(self._tasks.connect())))
            return wait_for_result(connection, self.id, timeout_ms)

    async def result_async(self, timeout_ms: Duration | None = None) -> Any:
        """Do what result() does without blocking the event loop."""
        with closing(self._tasks.connect()) as db:
            return await result_async(db, self.id, timeout_ms)

    def cancel(self) -> bool:
        """Cancel the job at once, and return whether it was unfinished."""
        with closing(self._tasks.connect()) as db, db:
            # No worker may have started yet, and without history the job would become unknown.
            for (topic,) in query(db, "SELECT topic FROM msg_jobs WHERE id = ?", self.id):
                keep_history(db, topic, PATTERN)
            db.commit()
            return cancel(db, self.id)
