"""Libraries from PyPI for the tests of the extension, which run without a virtual environment."""

import fcntl
import os
import subprocess
import sys
import tempfile

from mongod_fetch import cache


def provide(requirement):
    """Makes a library importable. The first use installs it into the cache of the tests."""
    folder = os.path.join(cache(), f"{sys.implementation.cache_tag}-{requirement}")
    with open(folder + ".lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not os.path.exists(folder):
            with tempfile.TemporaryDirectory(dir=cache()) as work:
                target = os.path.join(work, "target")
                subprocess.check_call([sys.executable, "-m", "pip", "install", "-q", "--target", target, requirement])
                os.rename(target, folder)
    sys.path.append(folder)
