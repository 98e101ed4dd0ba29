"""Loopback proxies in front of the members of a replica set, which can lose messages and cut links."""

import collections
import contextlib
import re
import socket
import threading
from typing import NamedTuple

# A handshake names a client by its appName. With test commands enabled, it names a member by its port.
PEER = re.compile(rb"(?:hostInfo\0.{4}[^\0]*:|name\0.{4}client-)(\w+)", re.DOTALL)
COMMAND_AT = 26  # The first key of an OP_MSG begins at this byte.


class Loss(NamedTuple):
    """The clients whose names begin with `prefix` lose each request or each reply of `commands`."""

    prefix: str
    direction: str
    commands: tuple
    hangs_up: bool  # Otherwise the client waits for its timeout.

    def hits(self, connection, direction):
        aimed = direction == self.direction and connection.command in self.commands
        return aimed and connection.peer.startswith(self.prefix)


def read_message(stream):
    head = stream.read(4)
    return head and head + stream.read(int.from_bytes(head, "little") - 4)


class Connection:
    def __init__(self, proxies, member):
        self.proxies, self.member = proxies, member
        self.peer, self.command, self.broken, self.sockets = "", "", False, ()

    def serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self.member)) as server:
            self.sockets = client, server
            replies = threading.Thread(target=self.pump, args=("reply", server, client))
            replies.start()
            self.pump("request", client, server)
            replies.join()

    def pump(self, direction, source, sink):
        with contextlib.suppress(OSError), source.makefile("rb") as stream:
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while message := read_message(stream):
                if direction == "request":
                    self.command = message[COMMAND_AT : COMMAND_AT + 32].partition(b"\0")[0].decode("latin-1")
                    if not self.peer and (named := PEER.search(message)):
                        self.peer = named[1].decode()
                if self.proxies.passes(self, direction):
                    sink.sendall(message)
        self.hang_up()

    def hang_up(self):
        for end in self.sockets:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Proxies:
    def __init__(self):
        self.losses, self.cuts, self.lost = {}, set(), collections.Counter()

    def add(self, member):
        """Starts a proxy for the member on that port, and returns its address."""
        listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self.accept, args=(listener, member), daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def accept(self, listener, member):
        while True:
            threading.Thread(target=Connection(self, member).serve, args=listener.accept()[:1], daemon=True).start()

    def passes(self, connection, direction):
        """A connection that has lost a message passes nothing any more, because TCP leaves no gaps."""
        if frozenset([connection.peer, str(connection.member)]) in self.cuts:
            connection.broken = True
            connection.hang_up()
        for loss, victims in self.losses.copy().values():
            if not connection.broken and loss.hits(connection, direction):
                self.lost[direction] += 1
                connection.broken = True
                victims.append(connection)
                if loss.hangs_up:
                    connection.hang_up()
        return not connection.broken

    def begin_loss(self, name, loss):
        self.losses[name] = loss, []

    def end_loss(self, name):
        for connection in self.losses.pop(name)[1]:
            connection.hang_up()

    def count_lost(self, direction):
        return self.lost[direction]

    def cut(self, *links):
        """Cuts these links and restores all others. An end of a link is a client's name or a member's port."""
        self.cuts = {frozenset(map(str, link)) for link in links}
