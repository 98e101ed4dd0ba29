"""The mongod that tests run: that on the PATH, else conda-forge's, kept in $MSG_CACHE or the user's
cache. With MSG_TEST_MONGODB_VERSION (8.3) it is conda-forge's of that version, whatever is on the
PATH.
"""
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile

VERSION = "8.0"  # where none is asked for
INSTALLER = "py-rattler==0.30.*"  # conda without conda, from its makers


class Unavailable(Exception):
    """There is no server, and why."""


def cache():
    folder = os.environ.get("MSG_CACHE") or os.path.join(
        os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "sqlite-msg")
    os.makedirs(folder, exist_ok=True)
    return folder


def run(why, *command):
    """Raises Unavailable with `why` and what the command said."""
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, errors="replace")
    except OSError as error:
        raise Unavailable("%s: %s" % (why, error)) from None
    if done.returncode:
        raise Unavailable("%s (%d): %s" % (why, done.returncode, done.stdout.strip()))


def install(version, folder):
    """Conda-forge's server into the folder."""
    why = "MongoDB %s could not be fetched" % version
    python = os.path.join(folder, "venv", "bin", "python")
    everything = os.path.join(folder, "environment")
    run(why, sys.executable, "-m", "venv", os.path.join(folder, "venv"))
    run(why, python, "-m", "pip", "install", "--quiet", "--only-binary=:all:", INSTALLER)
    run(why, python, os.path.join(os.path.dirname(os.path.abspath(__file__)), "conda.py"),
        everything, "mongodb %s.*" % version)
    for part in ("bin/mongod", "bin/mongos", "lib"):  # no tools, no headers
        os.renames(os.path.join(everything, part), os.path.join(folder, "server", part))


def fetch(version, kept):
    """Conda-forge's server at `kept`. One process at a time; whole or not at all."""
    with open(kept + ".lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if os.path.exists(kept):
            return
        folder = tempfile.mkdtemp(dir=os.path.dirname(kept))
        try:
            install(version, folder)
            os.rename(os.path.join(folder, "server"), kept)
        finally:
            shutil.rmtree(folder, ignore_errors=True)


def binary():
    """The path of a mongod that starts here."""
    version = os.environ.get("MSG_TEST_MONGODB_VERSION")
    mongod = None if version else shutil.which("mongod")
    if not mongod:
        kept = os.path.join(cache(), "mongodb-%s" % (version or VERSION))
        if not os.path.exists(kept):
            fetch(version or VERSION, kept)
        mongod = os.path.join(kept, "bin", "mongod")
    run("%s does not start" % mongod, mongod, "--version")
    return mongod


def sharding_binaries():
    """The paths of a mongod and a mongos of one release."""
    mongod = binary()
    folder = os.path.dirname(mongod)
    if not os.path.exists(os.path.join(folder, "mongos")):
        # Servers may be running from that folder, and today's mongos may need other libraries than
        # it has. The folder therefore stays as it is, and a complete one is fetched beside it.
        version = os.environ.get("MSG_TEST_MONGODB_VERSION") or VERSION
        kept = os.path.join(cache(), "mongodb-%s-sharding" % version)
        fetch(version, kept)
        folder = os.path.join(kept, "bin")
    return os.path.join(folder, "mongod"), os.path.join(folder, "mongos")
