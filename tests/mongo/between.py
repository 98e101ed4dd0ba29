"""A proxy between the nodes of a test and their MongoDB server. It lists commands, and can slow or refuse them."""

import collections
import contextlib
import socket
import threading
import time

import wire

PIECE_BYTES = 65536
SLOW_PIECE_BYTES = 4096  # Small pieces let the connections share a slow link, as packets do.
# The driver sends these commands to connect and to monitor the server.
DRIVER_COMMANDS = {"hello", "isMaster", "ismaster", "saslStart", "saslContinue", "endSessions"}
# A proxy that refuses every command with this error looks like an outage.
AWAY = {"ok": 0, "code": 91, "codeName": "ShutdownInProgress", "errmsg": "The server is shutting down."}

# `collection` is None if the command names none. `body` is its BSON, and `size` includes the documents of an insert.
Command = collections.namedtuple("Command", "name collection in_transaction size body")


def parse_command(message):
    body = wire.body_of(message)
    name, _, value = body[5:].partition(b"\0")
    collection = value[4:].partition(b"\0")[0].decode() if body[4:5] == b"\x02" else None
    return Command(name.decode(), collection, b"\x08autocommit\0" in body, len(message), body)


def is_sweep(command):
    """Tells whether the command looks for due messages. Such commands follow the wall clock, which no test stops."""
    return command.name == "find" and b"sq.until" in command.body and b"delete_after_processing" in command.body


class Refusal:
    """A rule of `Between.refuse`. `commands` lists what it has refused, and `times` says when, by time.monotonic()."""

    def __init__(self, which, error, limit):
        self.matches = which if callable(which) else lambda command: command.name in which.split()
        self.error, self.limit = error, limit
        self.commands, self.times = [], []

    def end(self):
        self.limit = 0

    def is_active(self):
        return self.limit is None or len(self.commands) < self.limit


class Between:
    """Passes on what a client and a server say to each other, and replaces the keys of `swaps` by their values.

    `delay_s` is added to each round trip. `bytes_per_s` limits each direction, for all connections together.
    A test may change both at any time, and may clear `commands`, which lists what the clients have sent.
    """

    def __init__(self, host, swaps=None, delay_s=0, bytes_per_s=None):
        name, port = host.split(",")[0].rsplit(":", 1)
        self.server, self.swaps = (name, int(port)), swaps or {}
        self.delay_s, self.bytes_per_s = delay_s, bytes_per_s
        self.commands, self.uploaded_bytes, self.downloaded_bytes = [], 0, 0
        self.inserters, self.refusals = set(), []
        self.lock = threading.Lock()  # The lock guards `free_at`, the counts of bytes and the lists of the refusals.
        self.free_at = {True: 0, False: 0}  # These are the times until which the two directions are busy.
        self.listening = socket.create_server(("127.0.0.1", 0))
        if bytes_per_s:  # The large buffers of loopback would hide the slow link from the sender.
            self.listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
            self.listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)

    def __enter__(self):
        threading.Thread(target=self.run, daemon=True).start()
        return f"127.0.0.1:{self.listening.getsockname()[1]}"

    def __exit__(self, *_):
        self.listening.close()

    def hang_up(self):
        """Closes the connections that have inserted. Closing that of the monitor would warn the client."""
        for client in list(self.inserters):
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def refuse(self, which, error, limit=None):
        """Answers commands with the document `error` instead of passing them on, and returns the `Refusal`.

        `which` has the names of the commands, separated by spaces, or is a function that tests a `Command`.
        The rule lasts until its `end()`, or until it has refused `limit` commands. The oldest rule that fits applies.
        """
        self.refusals.append(refusal := Refusal(which, error, limit))
        return refusal

    def error_for(self, command, message):
        """Returns the error with which the proxy itself answers a command, or None."""
        for refusal in self.refusals:
            if refusal.is_active() and refusal.matches(command):
                with self.lock:
                    if refusal.is_active():
                        refusal.times.append(time.monotonic())
                        refusal.commands.append(command)
                        return refusal.error
        return None

    def run(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listening.accept()
                server = socket.create_connection(self.server)
                for end in client, server:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for direction in (client, server, True), (server, client, False):
                    threading.Thread(target=self.pump, args=direction, daemon=True).start()

    def observe(self, source, piece):
        if b"\x02insert\0" in piece:
            self.inserters.add(source)

    def note(self, command):
        self.commands.append(command)

    def throttle(self, size, is_request):
        now, rate = time.monotonic(), self.bytes_per_s
        with self.lock:
            self.uploaded_bytes += size if is_request else 0
            self.downloaded_bytes += 0 if is_request else size
            if not rate:
                return
            # A short credit makes up for sleeps that end late.
            due = self.free_at[is_request] = max(self.free_at[is_request], now - 0.02) + size / rate
        time.sleep(max(due - now, 0))

    def receive(self, source, is_request):
        while piece := source.recv(SLOW_PIECE_BYTES if self.bytes_per_s else PIECE_BYTES):
            self.observe(source, piece)
            self.throttle(len(piece), is_request)
            yield piece

    def holds_requests(self):
        """Tells whether a request must be complete before the server gets any of it."""
        return any(refusal.is_active() for refusal in self.refusals)

    def admit(self, client, message, command, is_held):
        """Lists and delays a complete request. Returns what the server gets of it, which is nothing after a refusal."""
        if command and command.name not in DRIVER_COMMANDS:
            self.note(command)
        time.sleep(self.delay_s)
        if not (command and is_held and (error := self.error_for(command, message))):
            return message
        if wire.expects_reply(message):
            client.sendall(wire.error_reply(message, error))
        return b""

    def requests(self, client):
        """Yields the bytes for the server."""
        unread, passed = bytearray(), 0  # The server already has the first `passed` bytes of `unread`.
        for piece in self.receive(client, True):
            unread += piece
            while message := wire.take_message(unread):
                command = parse_command(message) if wire.is_op_msg(message) else None
                yield self.admit(client, message, command, is_held=not passed)[passed:]
                passed = 0
            if unread and (passed or not self.holds_requests()):
                yield bytes(unread[passed:])
                passed = len(unread)

    def replies(self, server, client):
        """Yields the bytes for the client."""
        return self.receive(server, False)

    def pump(self, source, sink, is_request):
        with contextlib.suppress(OSError), source, sink:
            try:
                for piece in self.requests(source) if is_request else self.replies(source, sink):
                    for word, other in self.swaps.items():
                        piece = piece.replace(word, other)
                    sink.sendall(piece)
            finally:
                sink.shutdown(socket.SHUT_RDWR)


class Imitation(Between):
    """A `Between` that poses as another server. A subclass changes each complete reply in `translate`."""

    def __init__(self, host, **how):
        super().__init__(host, **how)
        self.asked = {}  # This has the last command of each client's socket.

    def holds_requests(self):
        return True

    def admit(self, client, message, command, is_held):
        self.asked[client] = command
        return super().admit(client, message, command, is_held)

    def replies(self, server, client):
        unread = bytearray()
        try:
            for piece in super().replies(server, client):
                unread += piece
                while message := wire.take_message(unread):
                    yield self.translate(message, self.asked[client])
        finally:
            self.asked.pop(client, None)

    def translate(self, reply, command):
        """Returns what the client gets instead of the reply to the command."""
        raise NotImplementedError
