"""The hooks of this process, which wrap each enqueue, each send and each attempt at a job."""

import inspect
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, contextmanager
from typing import Any

type EnqueueHook = Callable[[str, dict[str, Any]], object]
type RunHook = Callable[[Any], object]
# The key is what the application has registered. The value returns a context manager.
Hooks = dict[object, Callable[..., Any]]

_log = logging.getLogger("sqlite_msg")

enqueue_hooks: Hooks = {}
send_hooks: Hooks = {}
run_hooks: Hooks = {}


def around_enqueue[H: EnqueueHook](hook: H) -> H:
    """Wrap each enqueue in `hook(topic, headers)`. What it adds to `headers` travels in the job's map.

    A hook is a generator that yields once, or a function that returns a context manager.
    """
    enqueue_hooks[hook] = _as_manager(hook)
    return hook


def around_send[H: EnqueueHook](hook: H) -> H:
    """Do for each send() what around_enqueue() does for each enqueue. The headers reach listeners and subscribers."""
    send_hooks[hook] = _as_manager(hook)
    return hook


def around_run[H: RunHook](hook: H) -> H:
    """Wrap each attempt in `hook(job)`, from before its handler until it is settled and logged.

    If the attempt succeeds in a batch, the hook ends before the next job begins, and so before the shared commit.
    The attempt's exception is raised at the hook's `yield`. Catching it does not change the job's ending.
    """
    run_hooks[hook] = _as_manager(hook)
    return hook


def remove_hook(hook: object) -> None:
    """Undo around_enqueue(), around_send() or around_run(), for example after a test."""
    enqueue_hooks.pop(hook, None)
    send_hooks.pop(hook, None)
    run_hooks.pop(hook, None)


def _as_manager(hook: Callable[..., Any]) -> Callable[..., Any]:
    function = inspect.unwrap(hook)
    if not callable(hook) or inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("A hook must be a function with one `yield`, and must not be async.")
    return contextmanager(hook) if inspect.isgeneratorfunction(hook) else hook


class EnteredHooks:
    """The hooks that are waiting for the end of one enqueue, send or attempt."""

    def __init__(self) -> None:
        self._managers: list[AbstractContextManager[object]] = []

    def enter(self, hooks: Hooks, *arguments: object) -> None:
        """Run the hooks up to their `yield`. Call leave() even if this raises."""
        for hook in list(hooks.values()):
            manager = hook(*arguments)
            if not isinstance(manager, AbstractContextManager):
                raise TypeError(f"The hook {hook!r} neither yields nor returns a context manager. Add a `yield`.")
            manager.__enter__()
            self._managers.append(manager)

    def leave(self, error: BaseException | None) -> None:
        """Run the rest of the hooks. The work is over, so they can neither hide `error` nor fail it."""
        while self._managers:
            try:
                if error is None:
                    self._managers.pop().__exit__(None, None, None)
                else:
                    self._managers.pop().__exit__(type(error), error, error.__traceback__)
            except (Exception, SystemExit) as failure:
                if failure is not error:
                    _log.exception("A hook failed after its `yield`, which does not affect the job.")
