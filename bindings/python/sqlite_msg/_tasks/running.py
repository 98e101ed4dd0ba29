"""The task that is running."""

from contextvars import ContextVar
from dataclasses import dataclass

from .._work.attempt import Job


@dataclass
class Running:
    """The asyncio tasks and threads that a task starts may inherit this, and may outlive the task."""

    tasks: object
    job: Job
    has_ended: bool = False


running: ContextVar[Running | None] = ContextVar("running", default=None)
