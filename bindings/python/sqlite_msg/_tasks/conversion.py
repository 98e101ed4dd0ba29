"""Converting values to JSON and back by their annotations. Only a task with `pydantic=True` imports this module."""

import dataclasses
import inspect
import json
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import datetime
from functools import cached_property, lru_cache, partial
from inspect import Parameter
from itertools import product, takewhile
from types import SimpleNamespace
from typing import Any, Literal, get_args, get_origin, get_type_hints

from .._client.json_values import check_json
from .parameters import UnusableAnnotation, signature_of, wrapper_of

try:
    from pydantic import AliasChoices, AliasPath, BaseModel, ConfigDict, RootModel, TypeAdapter, ValidationError
    from pydantic.fields import FieldInfo
except ImportError as error:
    raise ImportError(
        'pydantic=True needs the extra sqlite-msg[pydantic]. Install its package with: pip install "pydantic>=2.14"'
    ) from error

_CONFIG = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", defer_build=True)
_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_COLLECTIONS = (list, tuple, set, frozenset, deque)

# This tells from an unset field, its value and its stored form whether to leave the field out.
_Omits = Callable[[FieldInfo, object, object], bool]


class Form:
    """The stored form of one annotation's values. Its errors are TypeErrors that do not show the value."""

    def __init__(self, function: Callable[..., object], annotation: object) -> None:
        self.adapter: TypeAdapter[Any] | None = None  # Without one, a value must be JSON already.
        self.problem: str | None = None  # This says why the annotation cannot be used.
        try:
            if annotation is not Parameter.empty and (hint := _evaluate(function, annotation)) not in (Any, object):
                # pydantic takes no configuration for a dataclass or a model, but does for a tuple of one.
                adapter = TypeAdapter[Any](tuple[hint], config=_CONFIG)  # type: ignore[valid-type]
                adapter.rebuild(_types_namespace=_globals_of(function))  # This raises if the type cannot be used.
                self.adapter = adapter
        except Exception as error:  # An annotation is an arbitrary expression.
            self.problem = f"{type(error).__name__}: {error}".partition("\n")[0].partition(". ")[0]

    def dump(self, value: object, what: str, exact: bool = False) -> object:
        """Return the stored form. With `exact`, refuse a value that validation changes, such as a UUID's text."""
        if not self.adapter:
            advice = f"Its annotation cannot be used ({self.problem})." if self.problem else "Or annotate its function."
            check_json(value, what, advice)
            return value
        [valid] = _attempt(what, self.adapter.validate_python, (value,))
        dump = partial(self.adapter.dump_python, mode="json", round_trip=True, warnings=False)
        [full] = _attempt(what, partial(dump, by_alias=True), (valid,))
        for omits, as_input in product(_OMISSIONS, (False, True)):
            with suppress(Exception):  # The application's validators may fail in any way on a form that is new to them.
                stored = _reshaped(valid, dump((valid,), by_alias=False)[0] if as_input else full, omits, as_input)
                if _is_same(value if exact else valid, self.load(stored, what), keeps_set=bool(omits)):
                    break
        else:
            self.load(full, what)  # Its error would name the field.
            raise TypeError(
                f"JSON cannot hold {what}: this {type(value).__name__} would not come back equal. Annotate its exact "
                "type, and pass an id instead of a secret or of an object with excluded or private fields."
            )
        check_json(stored, what)
        return stored

    def load(self, stored: object, what: str) -> Any:
        return _attempt(what, self.adapter.validate_json, json.dumps([stored]))[0] if self.adapter else stored


class Result(Form):
    """The form of a function's results. Bytes are stored as they are, and None also stands for a missing result."""

    def __init__(self, function: Callable[..., object]) -> None:
        function = _innermost(function)
        try:
            annotation = function if inspect.isclass(function) else signature_of(function, text=False).return_annotation
        except ValueError:  # Some built-in functions have no signature.
            annotation = Parameter.empty
        super().__init__(function, annotation)

    def dump(self, value: object, what: str, exact: bool = False) -> object:
        if not isinstance(value, bytes | bytearray):
            return super().dump(value, what, exact)
        self.load(bytes(value), what)
        return value

    def load(self, stored: object, what: str) -> Any:
        if self.adapter and isinstance(stored, bytes):
            return _attempt(what, self.adapter.validate_python, (stored,))[0]
        return None if stored is None else super().load(stored, what)


class Conversion:
    """Converts the arguments and the result of one task. It reads an annotation at its first use."""

    result_of = Result

    def __init__(self, name: str, function: Callable[..., object]) -> None:
        self._name, self._function, self._wrapper = name, function, wrapper_of(function)
        self._forms: dict[str, Form] = {}

    @cached_property
    def result(self) -> Result:
        return Result(self._function)

    def arguments(self, args: Sequence[object], kwargs: dict[str, Any], dump: bool) -> tuple[list[Any], dict[str, Any]]:
        """Convert the arguments of a call that fits the signature to their stored form, or else from it."""

        def convert(parameter: Parameter, name: str, value: object, is_unsure: bool = False) -> object:
            form, what = self._form(parameter), f"the argument {name!r} of the task {self._name!r}"
            if form.problem:
                raise UnusableAnnotation(
                    f"pydantic cannot use the annotation of {what} ({form.problem}). Use a type that pydantic "
                    "supports and that the module defines at run time, or give this task pydantic=False."
                )
            if is_unsure:
                what += " (if its decorator gives that value to another parameter, pass it by keyword)"
            return form.dump(value, what, exact=is_unsure) if dump else form.load(value, what)

        named = {each.name: each for each in self._parameters if each.kind in (_POSITIONAL[1], each.KEYWORD_ONLY)}
        receivers = zip(self._receivers(len(args), kwargs), args, strict=False)
        return (
            [convert(each, each.name, value, bool(self._wrapper)) for each, value in receivers],
            {name: convert(named.get(name, self._parameters[-1]), name, value) for name, value in kwargs.items()},
        )

    @cached_property
    def _parameters(self) -> list[Parameter]:
        return list(signature_of(self._function, text=False).parameters.values())

    def _form(self, parameter: Parameter) -> Form:
        form = self._forms.get(parameter.name)
        if not form or form.problem:  # The module may have defined the missing name by now.
            form = self._forms[parameter.name] = Form(_innermost(self._function), parameter.annotation)
        return form

    def _receivers(self, count: int, kwargs: dict[str, Any]) -> list[Parameter]:
        """Return the parameters that take a call's positional arguments, in their order."""
        found = [each for each in self._parameters if each.kind in _POSITIONAL]
        rest = [each for each in self._parameters if each.kind is each.VAR_POSITIONAL] * count
        if not self._wrapper or not count:
            return found + rest
        by_name = {each.name: each for each in found}
        if len(names := list(takewhile(by_name.__contains__, self._wrapper.parameters))) >= count:
            return [by_name[name] for name in names]
        # Nothing tells which parameters the decorator supplies, so docs/python/tasks.md sets a rule.
        found = list(takewhile(lambda each: each.name not in kwargs, found))
        for each in [each for each in found if self._form(each).problem]:
            if rest or len(found) > count:
                found.remove(each)
        required = [each for each in found if each.default is each.empty]
        required.sort(key=lambda each: self._form(each).adapter is not None)
        supplied = required[: max(0, len(required) - count)]
        return [each for each in found if each not in supplied] + rest


def dump_signal(value: Any, what: str) -> object:
    """Return the stored form of a signal's value. It has no annotation, so each part is converted by its own type."""
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, dict):
        pairs = [(dump_signal(key, what), dump_signal(item, what)) for key, item in value.items()]
        return {key if isinstance(key, str) else json.dumps(key): item for key, item in pairs}
    if isinstance(value, _COLLECTIONS):
        return [dump_signal(item, what) for item in value]
    return _form_of(type(value)).dump(value, what)


_form_of: Callable[[type], Form] = lru_cache(lambda kind: Form(kind, kind))


def _has_default(field: FieldInfo, value: object, stored: object) -> bool:
    """A factory may make another value in the worker, such as an id or a time, so only an empty one counts."""
    return stored in ([], {}) if field.default_factory else _is_same(value, field.default, keeps_set=False)


def _has_default_and_is_no_tag(field: FieldInfo, value: object, stored: object) -> bool:
    """A union may need the tag to tell its models apart."""
    is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
    return not is_tag and _has_default(field, value, stored)


def _is_none_by_default(field: FieldInfo, value: object, stored: object) -> bool:
    return field.default is None and value is None


# The first form that comes back equal is stored, so that as many unset fields as possible arrive unset.
_OMISSIONS = (_has_default, _has_default_and_is_no_tag, _is_none_by_default, None)


def _reshaped(value: Any, stored: Any, omits: _Omits | None, as_input: bool) -> Any:
    """Return another form of `stored`, which is the dump of `value`.

    omits: chooses the unset fields to leave out, so that they arrive unset.
    as_input: the dump has the names of the fields, which become the aliases that validation reads.
    """
    reshape = partial(_reshaped, omits=omits, as_input=as_input)
    if isinstance(value, RootModel):
        return reshape(value.root, stored)
    if isinstance(stored, list) and isinstance(value, _COLLECTIONS) and len(value) == len(stored):
        return list(map(reshape, value, stored))
    if not isinstance(stored, dict):
        return stored
    if isinstance(value, dict):
        items = [value[key] for key in stored] if value.keys() == stored.keys() else value.values()
        return dict(zip(stored, map(reshape, items, stored.values()))) if len(value) == len(stored) else stored
    fields = getattr(type(value), "__pydantic_fields__", {})
    names = {} if as_input else {field.serialization_alias: name for name, field in fields.items()}
    result: dict[str, Any] = {}
    for key, item in stored.items():
        name: str = names.get(key) or key
        field, part = fields.get(name), getattr(value, name, None)
        is_unset = isinstance(value, BaseModel) and name not in value.model_fields_set
        item = reshape(part, item)
        if not (omits and is_unset and field and omits(field, part, item)):
            alias = field.validation_alias if field and as_input else None
            alias = alias.choices[0] if isinstance(alias, AliasChoices) else alias
            _put(result, alias.path if isinstance(alias, AliasPath) else [alias or key], item)
    return result


def _put(holder: Any, path: Sequence[str | int], item: object) -> object:
    """Return `holder`, or else a new dict or list, with `item` at the end of `path`."""
    if not path:
        return item
    if isinstance(key := path[0], str):
        holder = {} if holder is None else holder
        holder.setdefault(key)
    else:
        holder = [*(holder or ()), *[None] * (max(key + 1, -key) - len(holder or ()))]
    holder[key] = _put(holder[key], path[1:], item)
    return holder


def _attempt(what: str, convert: Callable[[Any], Any], value: object) -> Any:
    try:
        return convert(value)
    except ValidationError as error:  # Its own text would show the value, which may be a secret.
        reasons = [(".".join(map(str, each["loc"][1:])), each["msg"]) for each in error.errors()]
        reason = "; ".join(f"{field}: {text}" if field else text for field, text in reasons)
    except ValueError as error:
        reason = f"pydantic cannot write it as JSON ({type(error).__name__})"
    raise TypeError(f"The value of {what} does not fit its annotation: {reason}.")


def _innermost(function: Any) -> Any:
    function = inspect.unwrap(function)
    return _innermost(function.func) if isinstance(function, partial) else function


def _globals_of(function: object) -> dict[str, Any]:
    module = sys.modules.get(getattr(function, "__module__", ""))
    return getattr(function, "__globals__", None) or getattr(module, "__dict__", {})


def _evaluate(function: Any, annotation: object) -> Any:
    """Evaluate one annotation, because the others may name what only a type checker imports."""
    own_names = {each.__name__: each for each in getattr(function, "__type_params__", ())}
    holder = SimpleNamespace(__annotations__={"value": annotation})
    hint = get_type_hints(holder, _globals_of(function), own_names, include_extras=True)["value"]
    return get_args(hint)[-1] if get_origin(hint) in (Awaitable, Coroutine) else hint


def _is_same(one: Any, other: Any, keeps_set: bool) -> bool:
    """Unlike ==, this lets a tuple equal a list, and compares all fields, whatever a class's __eq__ does.

    keeps_set: each field that is set in `one` must be set in `other`.
    """
    same = partial(_is_same, keeps_set=keeps_set)
    if isinstance(one, list | tuple) and isinstance(other, list | tuple):
        return len(one) == len(other) and all(map(same, one, other))
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(same(one[key], other[key]) for key in one)
    if isinstance(one, datetime) and isinstance(other, datetime):
        return one.isoformat() == other.isoformat() or one == other  # == fails in the hour that a zone repeats.
    if isinstance(one, BaseModel):
        if keeps_set and not one.model_fields_set <= getattr(other, "model_fields_set", set()):
            return False
        names = [*type(one).model_fields, "__pydantic_extra__", "__pydantic_private__"]
    elif dataclasses.is_dataclass(one):
        names = [field.name for field in dataclasses.fields(one)]
    else:
        return bool(one == other)
    return type(one) is type(other) and all(same(getattr(one, name), getattr(other, name)) for name in names)
