"""Running tasks, in the processes of `manage.py msg_worker` or in a test."""

import inspect
import logging
import re
import sqlite3
from collections.abc import Awaitable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, cast

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import close_old_connections, connections, reset_queries, transaction
from django.tasks import TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.module_loading import autodiscover_modules

from .._client.connection import query, store_and_queue
from .._client.coordination import schedule, unschedule
from .._client.options import duration_ms
from .._client.results import status
from .._supervise.child import Child, SupervisedWorker
from .._tasks.calls import UnknownTasks, keep_history
from .._work.attempt import Attempt, Job
from .._work.completion import RecordStep
from .._work.endings import Outcome
from .._work.loops import HandlerLoop, outcome_of
from .._work.scopes import Scope
from .._work.state import RunState
from ._admins import configure_worker_logging
from ._asgiref import awaiting_on
from ._backend import Backend
from ._completion import DjangoCompletion
from ._database import closing_cursors, forget_closed, in_transaction, queue_connection, waiting_half_a_lease
from ._private_names import atomic_depth, has_own_receivers, keep_open, never_obsolete
from ._results import Call, keep_return_value, new_result, parse_call, result_of, task_of, update
from ._scopes import DjangoScope, DrainScope
from ._steps import DjangoSteps
from ._task import PREFIX, find_task, scheduled

_log = logging.getLogger("sqlite_msg")

_PATTERN = PREFIX + "*"
_DRAIN_LEASE_MS = 86_400_000
_running: ContextVar[Job] = ContextVar("running")


def current_job() -> Job:
    """Return the job of the running task, for example for its `step`, `cancelled` and `complete`."""
    if job := _running.get(None):
        return job
    raise RuntimeError("current_job() works only while a worker runs a task. In a test, call drain().")


class TaskWorker(SupervisedWorker):
    """Runs each task outside a transaction, as Django runs a view, and acknowledges it afterwards."""

    _keeps_connection = False

    def __init__(self, backend: Backend, queues: Sequence[str], **options: Any) -> None:
        self._backend = backend
        self._unknown = UnknownTasks()
        self._loop = HandlerLoop(in_thread=True)
        # These two have the running tasks, and the errors that those have raised themselves.
        self._results: dict[Attempt, TaskResult] = {}
        self._raised: dict[Attempt, BaseException] = {}
        self._test_depths: dict[str, int] = {}  # This counts the atomic blocks around drain(), for each alias.
        names = "|".join(map(re.escape, queues))
        topic = f"/^{re.escape(PREFIX)}({names})$/" if queues else _PATTERN
        super().__init__(self._connect(), topic, self._handle, **options)

    @property
    def db(self) -> sqlite3.Connection:
        """This is the connection that Django has for the calling thread. A task may have closed the previous one."""
        return cast(sqlite3.Connection, connections[self._backend.database].connection or self._connect())

    @db.setter
    def db(self, _: sqlite3.Connection) -> None:
        """Django keeps the connection."""

    def _connect(self) -> sqlite3.Connection:
        with queue_connection(self._backend.database) as db:
            keep_open(connections[self._backend.database])  # CONN_MAX_AGE would reopen it for each task.
            return db

    def _new_scope(self, state: RunState) -> Scope:
        return DjangoScope(state, self._backend.database)

    _new_thread_scope = _new_scope

    def _may_defer(self) -> bool:
        """The project's receivers must not wait for a later task, which may be slow."""
        return super()._may_defer() and not has_own_receivers(task_finished)

    def _is_async_job(self, job: Job) -> bool:
        with suppress(Exception, SystemExit):  # The job meets an error of its module again.
            return inspect.iscoroutinefunction(find_task(_field(job, "task")).func)
        return False

    def _handle(self, job: Job) -> object:
        """Run a task, and clean up the connections as Django does around a request."""
        reset_queries()
        close_old_connections()
        try:
            with waiting_half_a_lease(self._connect()), closing_cursors(connections[self._backend.database]):
                return self.call(job)
        finally:
            forget_closed()
            left_open = [each for each in connections.all(initialized_only=True) if in_transaction(each)]
            for each in left_open:
                each.close()
                each.connect()  # Only this ends an atomic block that was never left.
            close_old_connections()
            self._connect()
            if left_open:
                raise transaction.TransactionManagementError("The task left a transaction open, so it was rolled back.")

    def call(self, job: Job) -> object:
        """Call the task that `job` names, and return the job's result."""
        db = self._connect()
        keep_history(db, job.topic)
        _commit_unless_atomic(self._backend)
        job._attempt.protect_from_progress(db)
        call = parse_call(job.value)
        try:
            result = self._results[job._attempt] = _running_result(db, job, call)
        except LookupError as error:
            self._unknown.refuse(call["task"], error)
        task = result.task
        task_started.send_robust(type(self._backend), task_result=result)
        args = [TaskContext(task_result=result)] * task.takes_context + result.args
        running = _running.set(job)
        try:
            if inspect.iscoroutinefunction(task.func):
                returned = self._await(job, task.acall(*args, **result.kwargs))
            else:
                returned = task.call(*args, **result.kwargs)
            return returned if job._attempt.completion else keep_return_value(job._attempt, result, returned)
        finally:
            _running.reset(running)

    def _await(self, job: Job, awaitable: Awaitable[object]) -> object:
        """Await a task on the loop of this process, while its calls of the ORM come back to this thread."""
        with awaiting_on(self._loop.get()):
            outcome: Future[object] = async_to_sync(outcome_of)(job, awaitable)
        return outcome.result()

    @contextmanager
    def _around(self, job: Job) -> Iterator[None]:
        """Note an error of the task, as opposed to one of the worker."""
        try:
            with super()._around(job):
                yield
        except BaseException as error:
            if job._attempt in self._results:
                self._raised[job._attempt] = error
            raise

    def _open_steps(self, attempt: Attempt) -> DjangoSteps:
        return DjangoSteps(attempt, self._open_completion, self._backend.database, self._test_depths)

    def _open_completion(self, attempt: Attempt, record_step: RecordStep | None = None) -> DjangoCompletion:
        result = self._results.get(attempt)
        return DjangoCompletion(attempt, record_step, self._backend.database, self._test_depths, result)

    def _is_final(self, job: Job, error: BaseException) -> bool:
        # Python replaces a StopIteration with a RuntimeError on its way through the worker's coroutines.
        raised = self._raised.get(job._attempt)
        is_replaced = isinstance(raised, StopIteration) and isinstance(error, RuntimeError)
        is_timeout = isinstance(error, TimeoutError) and job._attempt.timed_out()
        return (error is raised or is_replaced or is_timeout) and self._runs_once(job)

    def _runs_once(self, job: Job) -> bool:
        """Django's tasks need not be repeatable, so one that raises or times out is retried only on request."""
        if _field(job, "max_attempts"):
            return False
        with suppress(sqlite3.Error):
            return query(self.db, "SELECT msg_policy(?, 'max_attempts')", job.topic) == [(None,)]
        return False

    def _name_of(self, job: Job) -> str:
        return str(_field(job, "task") or job.topic)

    def _timeout_of(self, job: Job) -> int | None:
        with suppress(TypeError, ValueError):
            return duration_ms("timeout_ms", _field(job, "timeout_ms"), 1)
        return None

    def _ended(self, job: Job, outcome: Outcome, error: BaseException | None) -> None:
        super()._ended(job, outcome, error)
        self._raised.pop(job._attempt, None)
        if not (result := self._results.pop(job._attempt, None)):
            return
        try:
            if outcome == "done":
                update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now())
            else:
                result.refresh()
            if result.is_finished:
                task_finished.send_robust(type(self._backend), task_result=result)
        except Exception as failure:
            _log.warning("The signal task_finished was not sent for job %s: %r", job.id, failure)


class DrainWorker(TaskWorker):
    """Runs the ready tasks in the thread and the transaction of a test, without timeouts."""

    _keeps_connection = True
    _renews_leases = False  # No other connection could see the claims of the test's transaction.

    def _handle(self, job: Job) -> object:
        return self.call(job)

    def _check_connection(self) -> None:
        """The test's transaction may be open."""

    def _new_scope(self, state: RunState) -> Scope:
        return DrainScope(state, self._backend.database)

    def _timeout_of(self, job: Job) -> None:
        return None


def _running_result(db: sqlite3.Connection, job: Job, call: Call) -> TaskResult:
    """Read the job's history only if the project can see it. On MongoDB, that takes longer than a quick task."""
    task = task_of(job.topic, call)
    if not (task.takes_context or has_own_receivers(task_started) or has_own_receivers(task_finished)):
        update(result := new_result(task, job.id, call, call["backend"], None), status=TaskResultStatus.RUNNING)
        return result
    found = status(db, job.id)
    if not found or found["state"] != "claimed":
        raise sqlite3.IntegrityError("The job was cancelled or lost its lease before its task began.")
    return result_of(db, found, call)


def _field(job: Job, name: str) -> Any:
    with suppress(ValueError):
        return parse_call(job.value).get(name)


def our_backend(alias: str) -> Backend:
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise ImproperlyConfigured(f"The BACKEND of TASKS[{alias!r}] is not 'sqlite_msg.django.Backend'.")
    return backend


def declare(backend: Backend) -> None:
    """Import each application's `tasks`. Store their schedules, and the policy that keeps results."""
    autodiscover_modules("tasks")
    with queue_connection(backend.database) as db:
        keep_history(db, *(PREFIX + queue for queue in backend.queues))
        for path, task in scheduled.items():
            if task.backend == backend.alias:
                zone = "" if re.match(r"\s*(CRON_)?TZ=", str(task.schedule)) else f"CRON_TZ={settings.TIME_ZONE} "
                topic, value, options = backend._job_of(task, (), {})
                try:
                    schedule(db, PREFIX + path, f"{zone}{task.schedule}", topic, value, **options)
                except sqlite3.Error as error:
                    error.args = (f"{error} (in the schedule of {path})",)
                    raise
        for (name,) in query(db, "SELECT name FROM msg_schedules WHERE name GLOB ?", _PATTERN):
            try:
                if not getattr(find_task(name.removeprefix(PREFIX)), "schedule", None):
                    unschedule(db, name)
            except LookupError:
                # It may belong to a newer deployment, so only a person can decide to delete it.
                _log.warning("The schedule %r has no task. Delete it from msg_schedules.", name)
    _commit_unless_atomic(backend)


def _commit_unless_atomic(backend: Backend) -> None:
    """Commit our own writes in a project that has turned AUTOCOMMIT off."""
    connection = connections[backend.database]
    if not connection.in_atomic_block:
        connection.commit()


def work(alias: str, queues: Sequence[str], options: dict[str, Any], child: Child) -> None:
    """This is the program of a worker process."""
    for database in settings.DATABASES.values():
        if database.get("ENGINE", "").endswith("sqlite3"):
            # A deferred transaction that has read fails at once if another process writes.
            database.setdefault("OPTIONS", {}).setdefault("transaction_mode", "IMMEDIATE")
    django.setup()
    autodiscover_modules("tasks")
    configure_worker_logging()
    backend = our_backend(alias)
    if child.connect(partial(_open_queue, backend)):
        child.run(TaskWorker(backend, queues, **options))


def _open_queue(backend: Backend) -> sqlite3.Connection:
    with queue_connection(backend.database) as db:
        store_and_queue(db)  # The queue opens at its first use.
        return db


def drain(backend: str = "default", queues: Sequence[str] = ()) -> int:
    """Run tasks in this thread until none is ready, and return how many succeeded.

    This is for tests, and joins the transaction of a TestCase.
    """
    options = {"lease_ms": _DRAIN_LEASE_MS, "idle_ms": 0, "batch": 1, "handle_signals": False}
    worker = DrainWorker(our_backend(backend), queues, **options)
    with ExitStack() as stack:
        for each in connections.all(initialized_only=True):
            if each.in_atomic_block:
                worker._test_depths[each.alias] = atomic_depth(each)
                stack.enter_context(never_obsolete(each))
        return worker.run()
