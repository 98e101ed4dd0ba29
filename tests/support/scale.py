"""What the gate runs of the tests, and what it leaves to the full run. tests/README.md explains the rules."""

__lazy_modules__ = ["inspect"]
import inspect
import os

FULL = os.environ.get("MSG_TEST_FULL") == "1"
USUAL_CASES = 3  # The quick set repeats so many cases of each of its classes on MongoDB.


def scaled(count):
    """Returns a number of repetitions: all of them in the full run, and otherwise a tenth, rounded up."""
    return count if FULL else -(-count // 10)


def sampled(items):
    """Returns a list of variants: all of them in the full run, and otherwise every tenth."""
    return list(items)[:: 1 if FULL else 10]


def stores_differ(test):
    """Marks a case or a class that the gate runs on each of its stores and layouts, and not only on the first."""
    test.stores_differ = True
    return test


def costly(test):
    """Marks a case or a class that the gate leaves out. It runs in the full run, with its feature, and by its name."""
    test.costly = True
    return test


def method_of(case):
    return getattr(type(case), case.id().rpartition(".")[2])


def is_marked(case, mark):
    return hasattr(case, mark.__name__) or hasattr(method_of(case), mark.__name__)


def is_local(case):
    return getattr(case, "target", "local") == "local"


def usual_among(cases):
    """Returns the first cases of each class, which show the usual use of its feature."""
    by_class = {}
    for case in sorted(cases, key=lambda case: inspect.unwrap(method_of(case)).__code__.co_firstlineno):
        by_class.setdefault(type(case), []).append(case)
    return {case for each in by_class.values() for case in each[:USUAL_CASES]}


def for_gate(cases, have_run_locally=False, usual=()):
    """Returns the cases that are not costly, and do not only repeat a case on another store or in another layout.

    The cases in `usual` may be such repeats.
    """
    if FULL:
        return list(cases)

    def place_of(case):
        return is_local(case), getattr(case, "layout", None)

    first_places = {}
    for case in sorted(cases, key=lambda case: (not is_local(case), len(type(case).__mro__))):
        first_places.setdefault(method_of(case), place_of(case))

    def is_wanted(case):
        is_repeat = have_run_locally or place_of(case) != first_places[method_of(case)]
        is_needed = not is_repeat or case in usual or is_marked(case, stores_differ)
        return is_needed and not is_marked(case, costly)

    return list(filter(is_wanted, cases))
