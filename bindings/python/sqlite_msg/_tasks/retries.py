"""A task's options for retries. They are stored as a policy, so that they hold for the jobs of every sender."""

from .._client.options import checked_duration

_DURATIONS = ("backoff_ms", "backoff_max_ms")

# These are a task's options as msg_task_retries takes them. None inherits.
Retries = dict[str, int | str | None]


def take_retries(options: dict[str, object]) -> Retries:
    """Remove the options for retries from `options`, and return their checked values."""
    attempts, *durations = (options.pop(name, None) for name in ("max_attempts", *_DURATIONS))
    if attempts is not None and not (str(attempts).isdecimal() and 0 < int(str(attempts)) < 2**31):
        raise ValueError(f"max_attempts must be an integer from 1 to {2**31 - 1}, not {attempts!r}.")
    first, most = (
        None if value is None else checked_duration(name, value) for name, value in zip(_DURATIONS, durations)
    )
    if isinstance(first, int) and isinstance(most, int) and most < first:
        raise ValueError(f"backoff_max_ms must not be below backoff_ms, but {most} is below {first}.")
    count = None if attempts is None else int(str(attempts))
    return {"max_attempts": count, "backoff_ms": first, "backoff_max_ms": most}
