"""Run the whole shop until Ctrl-C, or until one of its parts ends. Run: python run.py [PORT]"""

import argparse
import os
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import sqlite_msg

SCHEMA = """
    PRAGMA journal_mode = wal;
    CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, customer TEXT, item TEXT, cents INTEGER);
    CREATE TABLE IF NOT EXISTS invoices(order_id INTEGER PRIMARY KEY, cents INTEGER);
    CREATE TABLE IF NOT EXISTS shipments(order_id INTEGER PRIMARY KEY, label TEXT);
"""

parts: dict[str, subprocess.Popen[bytes]] = {}
signals: list[int] = []


def start(name: str, *command: str) -> None:
    # A part in its own session does not get the terminal's Ctrl-C, so it is told to stop only once.
    parts[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True)


def watch() -> None:
    """Wait for a moment, and exit if a signal has come or a part has ended."""
    time.sleep(0.1)
    if signals:
        sys.exit()
    for name, process in parts.items():
        if process.poll() is not None:
            sys.exit(f"The shop stops, because {name} has ended with status {process.returncode}.")


def stop() -> None:
    """Stop the site first, so that the services can finish its open requests."""
    for process in reversed(parts.values()):
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(30)
        process.kill()


def main(port: int) -> None:
    with closing(sqlite3.connect("shop.db", timeout=30)) as db:
        db.executescript(SCHEMA)
        sqlite_msg.load(db)  # Without a target, every part uses the store in MSG_TARGET, or else the file.
        start("billing.py", sys.executable, "-m", "sqlite_msg", "worker", "billing:tasks")
        start("services.mjs", "node", "services.mjs")
        # A subscription gets only the events that follow its declaration, so no order may come earlier.
        while not {"billing", "shipping"} <= {name for (name,) in db.execute("SELECT name FROM msg_subscriptions")}:
            watch()
    start("web.py", sys.executable, "web.py", str(port))
    while True:
        watch()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, nargs="?", default=8000)
    os.chdir(Path(__file__).parent)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))
    try:
        main(parser.parse_args().port)
    finally:
        stop()
