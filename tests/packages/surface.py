"""Prints what a program can rely on in both packages, one fact on each line. See test_released_surface.py."""

import argparse
import importlib
import inspect
import re
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import load_command_class
from sqlite_msg._cli import add_queue_arguments, command

MODULES = ("sqlite_msg", "sqlite_msg.django", "sqlite_msg.web")
MADE_BY_THE_PACKAGE = ("Job", "Listener", "Subscription", "Task", "TaskJob")  # Their constructors are private.


def is_ours(thing):
    return thing.__module__.startswith("sqlite_msg")


def of_function(name, function):
    required = []
    for position, each in enumerate(inspect.signature(function).parameters.values()):
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield f"{name} takes {each.kind.description} arguments"
        elif each.name != "self" and not each.name.startswith("_"):
            place = "as a keyword" if each.kind == each.KEYWORD_ONLY else f"at {position}"
            default = f"={each.default!r}" if isinstance(each.default, str | int | float | tuple | None) else ""
            yield f"{name} takes {each.name}{default} {place}{' only' * (each.kind == each.POSITIONAL_ONLY)}"
            required += [each.name] * (each.default is each.empty)
    yield f"{name} requires ({', '.join(required)})"


def of_object(name, thing):
    if inspect.isfunction(thing):
        yield from of_function(name, thing)
        return
    yield f"{name} exists"
    if inspect.isclass(thing) and is_ours(thing):
        if issubclass(thing, BaseException):
            yield from (f"{name} extends {base.__name__}" for base in thing.__mro__[1:-1])
        for base in filter(is_ours, thing.__mro__):
            for member in (*vars(base), *inspect.get_annotations(base)):
                if not member.startswith("_") or (member == "__init__" and thing.__name__ not in MADE_BY_THE_PACKAGE):
                    yield from of_object(f"{name}.{member}", getattr(thing, member, None))


def of_command(name, add_arguments):
    parser = argparse.ArgumentParser(add_help=False)
    add_arguments(parser)
    yield f"{name} exists"
    for action in parser._actions:
        for flag in action.option_strings:
            yield f"{name} has {flag} with the default {action.default!r}"
            yield from (f"{name} has {flag} {choice}" for choice in action.choices or ())


def of_declarations(text):
    yield from (f"index.d.ts exports {name}" for name in re.findall(r"^export \w+ (\w+)", text, re.M))
    yield from (f"index.d.ts: {each}" for each in re.findall(r"^export class (\w+ extends \w+)", text, re.M))
    for name, body in re.findall(r"^export \w+ (\w+).*\{\n((?:  .*\n|\n)*)\}", text, re.M):
        yield from (f"index.d.ts: {name} has {each}" for each in re.findall(r"^  (?:readonly )?(\w+\??)", body, re.M))


def facts(declarations):
    settings.configure(INSTALLED_APPS=["sqlite_msg.django"])
    django.setup()
    for module in map(importlib.import_module, MODULES):
        for name in module.__all__:
            yield from of_object(f"{module.__name__}.{name}", getattr(module, name))
    yield from of_command("sqlite-msg", add_queue_arguments)
    for name, (_, add_arguments, _) in command._COMMANDS.items():
        yield from of_command(f"sqlite-msg {name}", add_arguments)
    yield from of_command("msg_worker", load_command_class("sqlite_msg.django", "msg_worker").add_arguments)
    yield from of_declarations(declarations)


if __name__ == "__main__":
    print(*sorted(set(facts(Path(sys.argv[1]).read_text("utf-8")))), sep="\n")
