"""Zone files for schedules, on Windows, which has none."""

import os
from importlib.util import find_spec


def offer_tzdata() -> None:
    """Let TZDIR name the folder of the package tzdata, unless the user has named one."""
    if not os.environ.get("TZDIR") and (tzdata := find_spec("tzdata")) and tzdata.origin:
        os.environ["TZDIR"] = os.path.join(os.path.dirname(tzdata.origin), "zoneinfo")
