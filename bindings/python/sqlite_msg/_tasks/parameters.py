"""The parameters of a task's function, which a decorator may hide or supply."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import lru_cache


class UnusableAnnotation(TypeError):
    """An argument cannot be converted, and the fault is in the task's code rather than in its job."""


def signature_of(function: Callable[..., object], follow_wrapped: bool = True, text: bool = True) -> inspect.Signature:
    """Return the signature, also if an annotation names what only a type checker imports.

    text: whether to leave the annotations unevaluated.
    """
    form = Format.STRING if text else Format.FORWARDREF
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=form)


def wrapper_of(function: Callable[..., object]) -> inspect.Signature | None:
    """Return the signature of a decorator's wrapper, if it differs from that of the decorated function."""
    try:
        outer = signature_of(function, follow_wrapped=False)
    except ValueError:  # A wrapper in C, such as that of lru_cache, has no signature.
        return None
    return None if list(outer.parameters) == list(signature_of(function).parameters) else outer


def argument_check(name: str, function: Callable[..., object]) -> Callable[..., None]:
    """Return a function that takes a call's number of positional arguments and its keywords, and refuses a misfit."""
    signature, wrapper = signature_of(function), wrapper_of(function)
    # A decorator may supply the arguments that are missing.
    binds = (wrapper.bind, signature.bind_partial) if wrapper else (signature.bind,)

    @lru_cache
    def check(count: int, *keywords: str) -> None:
        try:
            for bind in binds:
                bind(*range(count), **dict.fromkeys(keywords))
        except TypeError as error:
            raise TypeError(f"The task {name!r} cannot be called this way: {error}.") from None

    return check
