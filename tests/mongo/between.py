"""A proxy between the nodes of a test and their MongoDB server. It can play a slow link, and it lists the commands."""

import collections
import contextlib
import socket
import struct
import threading
import time

OP_MSG = 2013
BODY_OFFSET = 21  # The header, the flags and the kind of the first section precede a command's document.
PIECE_BYTES = 65536
SLOW_PIECE_BYTES = 4096  # Small pieces let the connections share a slow link, as packets do.
# The driver sends these commands to connect and to monitor the server.
DRIVER_COMMANDS = {"hello", "isMaster", "ismaster", "saslStart", "saslContinue", "endSessions"}

# `collection` is None if the command names none. `body` is its BSON, and `size` includes the documents of an insert.
Command = collections.namedtuple("Command", "name collection in_transaction size body")


def parse_command(message):
    body = message[BODY_OFFSET : BODY_OFFSET + struct.unpack_from("<i", message, BODY_OFFSET)[0]]
    name, _, value = body[5:].partition(b"\0")
    collection = value[4:].partition(b"\0")[0].decode() if body[4:5] == b"\x02" else None
    return Command(name.decode(), collection, b"\x08autocommit\0" in body, len(message), body)


def is_sweep(command):
    """Tells whether the command looks for due messages. Such commands follow the wall clock, which no test stops."""
    return command.name == "find" and b"sq.until" in command.body and b"delete_after_processing" in command.body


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
        self.inserters = set()
        self.lock = threading.Lock()  # The lock guards `free_at` and the counts of bytes.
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

    def take_requests(self, unread):
        """Removes the complete requests from `unread`, and lists and delays each of them."""
        while len(unread) >= BODY_OFFSET:
            length, _, _, opcode = struct.unpack_from("<4i", unread)
            if len(unread) < length:
                break
            if opcode == OP_MSG and (command := parse_command(bytes(unread[:length]))).name not in DRIVER_COMMANDS:
                self.note(command)
            del unread[:length]
            time.sleep(self.delay_s)

    def pump(self, source, sink, is_request):
        unread = bytearray()
        with contextlib.suppress(OSError), source, sink:
            try:
                while piece := source.recv(SLOW_PIECE_BYTES if self.bytes_per_s else PIECE_BYTES):
                    self.observe(source, piece)
                    self.throttle(len(piece), is_request)
                    if is_request:
                        unread += piece
                        self.take_requests(unread)
                    for word, other in self.swaps.items():
                        piece = piece.replace(word, other)
                    sink.sendall(piece)
            finally:
                sink.shutdown(socket.SHUT_RDWR)
