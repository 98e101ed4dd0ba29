"""A worker as the pipeline sees it: its options, and the methods that tasks and Django override."""

import logging
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from typing import ClassVar, NamedTuple

from .._client.options import Duration, duration_ms
from .attempt import Attempt, Job, job_fields
from .completion import Completion, RecordStep
from .endings import Outcome
from .steps import Steps

_log = logging.getLogger("sqlite_msg")

MAX_JOBS = 1000
DEFAULT_BATCH = 100

_NO_CONTEXT = nullcontext()


class Kind(NamedTuple):
    """The sync or the async tasks of a worker, of which `size` run at a time. A claim finds them by the other two."""

    size: int
    pattern: str
    only_topics: Sequence[str]


@dataclass(eq=False)
class BaseWorker:
    """Worker describes the fields. The methods must not raise, and may be called in several threads at once."""

    db: sqlite3.Connection
    topic: str
    handler: Callable[[Job], object]
    _: KW_ONLY
    lease_ms: Duration | None = None
    idle_ms: Duration | None = None
    timeout_ms: Duration | None = None
    batch: int = DEFAULT_BATCH
    handle_signals: bool = True
    _stopped: bool = field(default=False, init=False, repr=False)
    _warned_of_discards: set[str] = field(default_factory=set, init=False, repr=False)  # These are topics.
    # If `topic` matches more than the worker serves, a claim takes only these.
    _only_topics: Sequence[str] = field(default=(), init=False, repr=False)
    _shares_connection: ClassVar[bool] = True  # A handler may write on `db`, and those writes commit with its job.
    _keeps_connection: ClassVar[bool] = True  # Otherwise a framework may close and replace `db` during a job.
    _renews_leases: ClassVar[bool] = True

    def stop(self) -> None:
        """Let the worker finish its running jobs and return. Any thread may call this."""
        self._stopped = True

    def _is_stopped(self) -> bool:
        return self._stopped

    def _slots(self) -> int:
        """Return how many jobs may be under way at a time."""
        return 1

    def _may_defer(self) -> bool:
        """Tell whether _ended() may be called for a successful job only after later jobs have run."""
        return self.batch > 1

    def _is_async_job(self, job: Job) -> bool:
        """Choose between the two executors of a worker that has one for sync and one for async handlers."""
        return False

    def _kinds(self) -> dict[bool, Kind]:
        """Return the kinds of jobs by the answer of _is_async_job(), if their topics tell them apart."""
        return {}

    def _name_of(self, job: Job) -> str:
        """Return what the log calls the job."""
        return job.topic

    def _timeout_of(self, job: Job) -> int | None:
        return None if self.timeout_ms is None else duration_ms("timeout_ms", self.timeout_ms)

    def _may_hang(self) -> bool:
        """Tell whether a handler can outlast a timeout without its process being killed."""
        return self.timeout_ms is not None

    def _grace_ms(self) -> int:
        """Return how long after a timeout the engine still renews the lease, instead of retrying the job."""
        return 0

    def _claimed(self, attempts: Sequence[Attempt]) -> None:
        """The worker has claimed these jobs, in a transaction that may still be open."""

    def _given_back(self, job: Job) -> None:
        """The worker has given this job back without starting it."""

    def _started(self, job: Job, timeout_ms: int | None) -> None:
        """The handler is about to run."""

    def _moved_deadline(self, job: Job, deadline: float) -> None:
        """A pause has moved the end of the job's timeout."""

    def _succeeded(self, job: Job) -> None:
        """The worker has decided to acknowledge the job, without a result or an answer."""

    def _around(self, job: Job) -> AbstractContextManager[object]:
        """Enclose the handler, but not the wait for its commit."""
        return _NO_CONTEXT

    def _open_steps(self, attempt: Attempt) -> Steps:
        """The handler has made its first call of step(), sleep() or progress()."""
        return Steps(attempt, self._open_completion)

    def _open_completion(self, attempt: Attempt, record_step: RecordStep | None = None) -> Completion:
        """The handler or a step's function has made its first call of complete()."""
        return Completion(attempt, record_step)

    def _is_final(self, job: Job, error: BaseException) -> bool:
        """Tell whether this failure makes the job a dead letter, whatever attempts it has left."""
        return False

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        """The job is settled, or is no longer this worker's."""
        if outcome in ("failed", "lost", "cancelled"):
            ending = "was cancelled" if outcome == "cancelled" else "failed"
            line = f"Job %s on %r {ending} in attempt %d."
            self._log_attempt(job, job.topic, outcome, error, line, job.id, job.topic, job.attempts)

    def _log_attempt(
        self, job: Job, name: str, outcome: Outcome, error: BaseException | None, line: str, *values: object
    ) -> None:
        """Log `line` with the job's fields. A failure is an error, and has its traceback."""
        failed, attempt = outcome in ("failed", "lost"), job._attempt
        if _log.isEnabledFor(level := logging.ERROR if failed else logging.INFO):
            is_dead = failed and attempt.ending is not None and attempt.ending.is_final
            fields = job_fields(job.id, name, job.attempts, attempt.elapsed_s() * 1000, outcome, is_dead)
            _log.log(level, line, *values, exc_info=error if failed else None, extra=fields)
