"""Zone files for schedules, on a system that has none."""

import os
import sys
from importlib.util import find_spec


def offer_tzdata() -> None:
    """Let TZDIR name the folder of the package tzdata, unless the user or the system provides zone files."""
    if os.environ.get("TZDIR") or (sys.platform != "win32" and os.path.isdir("/usr/share/zoneinfo/Europe")):
        return
    if (tzdata := find_spec("tzdata")) and tzdata.origin:
        os.environ["TZDIR"] = os.path.join(os.path.dirname(tzdata.origin), "zoneinfo")
