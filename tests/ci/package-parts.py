"""package-parts.py REGEX...: prints `unittest -k` patterns for the tests in tests/packages that match no REGEX.

A pattern names a whole file if it can, else a class, else one test. packages.sh runs each in a process of its own.
"""

import os
import re
import sys
import unittest
from collections.abc import Iterator


def names_in(suite: unittest.TestSuite) -> Iterator[str]:
    for test in suite:
        yield from names_in(test) if isinstance(test, unittest.TestSuite) else [test.id()]


def widest_part(name: str, left_out: list[str]) -> str:
    file, case, _ = name.split(".")
    parts = (f"{file}.", f"{file}.{case}.")
    return next((part for part in parts if not any(other.startswith(part) for other in left_out)), name)


def main(patterns: list[str]) -> None:
    os.environ.setdefault("MSG_TEST_MONGODB_URI", "")  # The files read it when they are imported.
    loader = unittest.TestLoader()
    names = list(names_in(loader.discover("tests/packages", "test_*.py")))
    if loader.errors:
        sys.exit("\n".join(map(str, loader.errors)))
    left_out = [name for name in names if any(re.match(pattern, name) for pattern in patterns)]
    print(*dict.fromkeys(widest_part(name, left_out) for name in names if name not in left_out), sep="\n")


if __name__ == "__main__":
    main(sys.argv[1:])
