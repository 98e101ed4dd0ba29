"""The released extensions, built from this repository's history and kept in $MSG_CACHE."""

import fcntl
import hashlib
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import support

COMMITS = {
    "0.1.0": "38603b4a9e3b9afd94306db11abb01318d529f96",
    "e213b4c": "e213b4ccd05c8aee57d7d73359cbef6e1e59338c",
    "e7dbedf": "e7dbedfc6f7bea114fd775aa12cde3db01c6b11b",
    "3d2d655": "3d2d655adab661f2c456fd12f8fee92b08a25a40",
    "79beee4": "79beee4baed2f8a93cb5228b9719216ca0a16406",
    "ac92d9b": "ac92d9bd1e4feafc338dbf61e4e61dd0e189ba6c",
    "211da1d": "211da1dd9f5f47dc2f910970e6c7ac40961edc94",
    "68be3cf0": "68be3cf09acca34f9c90fd61c55169ccb8106166",
    "06132a2e": "06132a2e17bc1298f6ab2e9f5dc5e9c7b79ca82c",
}


def cached_path(commit):
    """A build is valid only for the libmongoc that it was linked against."""
    from mongod_fetch import cache

    versions = b"".join(
        subprocess.run(["pkg-config", "--modversion", name], capture_output=True, check=False).stdout
        for name in ("mongoc2", "libmongoc-1.0")
    )
    libraries = hashlib.sha256(versions).hexdigest()[:8]
    return Path(cache(), f"released-{commit[:7]}-{os.uname().machine}-{libraries}", "msg.so")


def sources(commit):
    """The release as a tar archive. Only a source tree without .git may skip the test."""
    if not Path(support.SOURCE, ".git").exists():
        raise unittest.SkipTest("the released extension is built from git history, which is absent")
    command = ["git", "-C", support.SOURCE, "archive", commit]
    done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise RuntimeError(f"cannot read {commit}; in a shallow clone, run git fetch --unshallow")
    return done.stdout


def extension(release):
    """The path of the msg.so of a release in COMMITS, which is built on first use."""
    commit = COMMITS[release]
    path = cached_path(commit)
    path.parent.mkdir(exist_ok=True)
    with path.with_name("lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            with tempfile.TemporaryDirectory(dir=path.parent) as folder:
                subprocess.run(["tar", "-xm"], input=sources(commit), cwd=folder, check=True)
                # The folder is new each time, so ccache would find nothing and only slow the build down.
                options = ["-DMSG_TESTS=OFF", "-DCMAKE_BUILD_TYPE=None", "-DCMAKE_C_COMPILER_LAUNCHER="]
                for command in (
                    ["cmake", "-Bbuild", "-GNinja", *options],
                    ["ninja", "--quiet", "-C", "build", "msg"],
                ):
                    subprocess.run(command, cwd=folder, check=True)
                Path(folder, "build", "msg.so").rename(path)
    return path


def released_worker(case, node=None, options=None, release="0.1.0", path=None):
    """A process with a released extension on the queue of a support.Case."""
    with mock.patch.dict(os.environ, MSG_SO=str(extension(release))):
        return case.worker(node, options, path)
