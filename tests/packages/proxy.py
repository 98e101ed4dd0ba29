"""An outage that only one test sees."""

import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit

from installed import MONGODB


class Proxy:
    """A proxy for the tests' MongoDB server that drops every connection during an outage."""

    def __init__(self, case):
        parts = urlsplit(MONGODB)
        self.server, self.down = (parts.hostname, parts.port), threading.Event()
        self.countdown = []  # An outage begins when each of these byte strings has passed, in their order.
        self.before_sending = lambda data: None  # A test may delay some of the traffic with this.
        self.listening = case.enterContext(socket.create_server(("127.0.0.1", 0)))
        case.addCleanup(self.listening.shutdown, socket.SHUT_RDWR)
        address = f"127.0.0.1:{self.listening.getsockname()[1]}"
        self.target = parts._replace(netloc=address, query="directConnection=true").geturl()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                ends = self.listening.accept()[0], socket.create_connection(self.server)
                for direction in (ends, ends[::-1]):
                    threading.Thread(target=self.copy, args=direction, daemon=True).start()

    def copy(self, source, sink):
        with source, suppress(OSError):
            while (data := source.recv(65536)) and not self.down.is_set():
                if any(text in data for text in self.countdown[:1]):
                    del self.countdown[:1]
                    if not self.countdown:
                        self.down.set()
                self.before_sending(data)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)
