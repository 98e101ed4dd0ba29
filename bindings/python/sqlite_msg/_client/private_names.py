"""Reading a name that another library does not promise to keep.

One module for each library may do so: hosts.py for aiosqlite, celery/_results.py, django/_asgiref.py and
django/_private_names.py.
"""

from typing import Any


def require(library: str, owner: object, name: str) -> Any:
    """Return an attribute, or raise an error that says which library has changed."""
    try:
        return getattr(owner, name)
    except AttributeError:
        raise RuntimeError(
            f"sqlite_msg needs the private name {name!r} of {library}, which the installed version does not have. "
            f"Upgrade sqlite-msg, or install an earlier version of {library}."
        ) from None
