"""A proxy that lets a test act between two commands of a node, where the server has no fail point."""

import contextlib
import os
import struct
from unittest import mock

from harness import Between, mongod


class Interceptor(Between):
    def __init__(self, host, marker, action):
        super().__init__(host)
        self.marker, self.action = marker, action

    def observe(self, source, piece):
        if self.marker in piece:
            self.action()


@contextlib.contextmanager
def intercepted(case, command, target, action):
    """Nodes that are opened in this block use a proxy until the end of the test. It calls `action`
    before it passes on each {command: target}, and that command waits until `action` returns."""
    marker = b"\x02%s\0%s%s\0" % (command.encode(), struct.pack("<i", len(target) + 1), target.encode())
    host = mongod.shared_uri().partition("://")[2].partition("/")[0]
    proxy = case.enterContext(Interceptor(host, marker, action))
    with mock.patch.dict(os.environ, MSG_TEST_MONGODB_URI=f"mongodb://{proxy}/?directConnection=true"):
        yield
