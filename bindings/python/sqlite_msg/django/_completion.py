"""job.complete() in a Django task, where it joins the current atomic block."""

from typing import Any

from django.db import connections, transaction
from django.tasks import TaskResult

from .._client.hosts import is_django
from .._work.attempt import Attempt
from .._work.completion import Completion, RecordStep
from ._database import in_transaction_of_task, queue_connection
from ._private_names import atomic_depth
from ._results import keep_return_value


class DjangoCompletion(Completion):
    """`test_depths` has the number of atomic blocks that enclose drain(), for each database alias."""

    def __init__(
        self,
        attempt: Attempt,
        record_step: RecordStep | None,
        alias: str,
        test_depths: dict[str, int],
        task_result: TaskResult | None,
    ) -> None:
        super().__init__(attempt, record_step)
        self._alias, self._test_depth, self._task_result = alias, test_depths.get(alias, 0), task_result

    def complete(self, host: Any, result: object) -> None:
        if host is not None and not is_django(host):
            return super().complete(host, result)
        connection = connections[self._alias]
        try:
            if host is not None and host.alias != self._alias:
                raise ValueError(f"job.complete() can join only the database of the queue, which is {self._alias!r}.")
            if not in_transaction_of_task(connection, self._test_depth):
                self._was_outside_transaction = True
                raise transaction.TransactionManagementError(
                    "job.complete() needs the transaction that writes the task's rows. "
                    f"Call it inside `with transaction.atomic(using={self._alias!r}):`."
                )
            self._check()
            with queue_connection(self._alias) as db:
                self._acknowledge(db, result)
        except BaseException:
            if in_transaction_of_task(connection, self._test_depth):
                if connection.in_atomic_block:
                    transaction.set_rollback(True, using=self._alias)
                if atomic_depth(connection) != 1 and not self._test_depth:
                    connection.close()  # Only this keeps an outer block from committing if the task catches the error.
            raise
        self._accept(None)

    def state(self) -> str | None:
        state = super().state()
        if state == "pending" and self._test_depth and not self._attempt.is_in_handler():
            return "committed"  # The test's transaction never commits.
        return state

    def _stored_form(self, result: object) -> object:
        return keep_return_value(self._attempt, self._task_result, result)
