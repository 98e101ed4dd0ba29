"""Which failures are alike: those of one task whose errors differ only in numbers, ids and quoted text."""

import hashlib
import re

from .database import Row

_VARYING = re.compile(
    r"""(?P<exception>\A[A-Z]\w*:)  # The digits in a name such as Http404 stay.
    | (?<![\w\\]) b? (?P<quote>['"`]) (?:
        (?:\\.|[^\\]){0,200}? (?P=quote)(?!\w)
        | (?=.{200}) (?:\\.|.)*? (?:(?P=quote)(?!\w)|\Z)  # A long error may have been cut inside its quotes.
    )
    | \b (?:0x[0-9a-fA-F]+ | [0-9a-fA-F]{8,} (?:-[0-9a-fA-F]{4,})*) \b (?!\.\d)
    | (?:(?<!\w)-)? \d+ (?:[.,]\d+)*
    """,
    re.VERBOSE | re.DOTALL,
)


def error_kind(error: str) -> str:
    """Return the error with "…" in place of the parts that vary."""
    return _VARYING.sub(lambda match: match["exception"] or "…", error)


def error_group(row: Row) -> str:
    """Return the key of a job's or run's group. Unlike an error's text, it suits an address and a command line."""
    identity = ascii((row["topic"], row["task"], error_kind(row["error"] or "")))
    return hashlib.sha256(identity.encode()).hexdigest()[:12]
