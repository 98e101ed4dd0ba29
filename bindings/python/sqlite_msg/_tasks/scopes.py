"""The scope of tasks that run beside the worker, and so cannot record their steps on its connection."""

import sqlite3
from collections.abc import Callable

from .._work.scopes import Scope
from .._work.state import RunState


class PooledScope(Scope):
    """A connection that a thread or an async task takes from `pool` for its first step."""

    def __init__(
        self, state: RunState, connect: Callable[[], sqlite3.Connection], pool: list[sqlite3.Connection]
    ) -> None:
        self._connect, self._pool = connect, pool
        self._db: sqlite3.Connection | None = None
        super().__init__(state)

    @property
    def db(self) -> sqlite3.Connection:
        if not self._db:
            try:
                self._db = self._pool.pop()
            except IndexError:
                self._db = self._connect()
        return self._db

    @property
    def opened(self) -> sqlite3.Connection | None:
        return self._db

    def close(self) -> None:
        if self._db:
            self._pool.append(self._db)
