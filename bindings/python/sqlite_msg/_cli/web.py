"""The subcommand `web`, which serves the dashboard."""

import argparse
import ipaddress
import logging
import os
import secrets
import signal
import socket
from pathlib import Path
from typing import NoReturn

from .._work.signals import STOP_SIGNALS
from . import UsageError, open_queue, settings_of, whole_number

_VARIABLE = "MSG_WEB_PASSWORD"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--port", type=whole_number, default=8000, help="the port, 8000 by default; 0 takes a free one")
    parser.add_argument("--host", default="127.0.0.1", help="the address, 127.0.0.1 by default")
    parser.add_argument("--write", action="store_true", help="allow retrying, cancelling, pausing, running schedules")
    parser.add_argument("--allow-host", action="append", default=[], metavar="NAME", help="a further name of this site")
    parser.add_argument("--prefix", default="", metavar="PATH", help="the path under which a proxy shows the pages")
    parser.add_argument(
        "--trust-proxy", type=_proxy, metavar="ADDRESS", help="accept X-Forwarded-Proto from this IP address; * is any"
    )
    parser.add_argument("--password-file", metavar="PATH", help=f"a password instead of a token; or ${_VARIABLE}")
    # argparse would take each of these for --password-file, whose error would then repeat the password.
    spellings = ["--password"[:end] for end in range(4, 11)]
    parser.add_argument(*spellings, nargs="?", const="", type=_refuse_password, help=argparse.SUPPRESS)


def run(arguments: argparse.Namespace) -> int:
    try:
        from waitress import create_server

        from ..web._app import build_app
        from ..web._guards import Guards
    except ModuleNotFoundError as error:
        advice = 'Install its packages with: pip install "Flask>=3.1" "waitress>=3.1"'
        raise UsageError(f"{error}. The dashboard needs the extra sqlite-msg[web]. {advice}") from None

    host, password = arguments.host.strip("[]").lower(), _password(arguments)
    # A wrong file is an error now, but a server may come back later.
    open_queue(arguments, offline=True).close()
    prefix = f"/{arguments.prefix.strip('/')}".rstrip("/")
    name = f"[{host}]" if ":" in host else host
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server((host, arguments.port), family=family)
    except (OSError, OverflowError) as error:
        reason = str(error).partition(" (while")[0]
        raise UsageError(f"Cannot listen on {name}:{arguments.port}: {reason}. Change --port or --host.") from None
    port, hosts = listener.getsockname()[1], [*arguments.allow_host, host, socket.gethostname()]
    address = f"http://{name}:{port}{prefix}/"
    if password is None:
        token = secrets.token_hex(24)
        guards = Guards(arguments.write, token, hosts, f"sqlite_msg_{port}")  # Browsers share cookies among ports.
        address += f"?token={token}"
    else:
        guards = Guards(arguments.write, password, hosts)
    app = build_app(arguments.file, arguments.target, settings_of(arguments), guards)
    logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # It warns whenever a request waits for a thread.
    # Waitress stores a request before anybody has signed in. Up to its limit, the dashboard explains its own.
    options = {"url_prefix": prefix, "max_request_body_size": 2 * app.config["MAX_CONTENT_LENGTH"]}
    if arguments.trust_proxy:  # Many proxies pass on a client's X-Forwarded-Host, which would evade the check of Host.
        options |= {"trusted_proxy": arguments.trust_proxy, "trusted_proxy_headers": "x-forwarded-proto"}
    server = create_server(app, sockets=[listener], **options)
    for number in STOP_SIGNALS:  # A shell starts a background job with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    mode = "can change the queue" if arguments.write else "is read-only"
    print(f"The dashboard at {address} {mode}. Ctrl-C ends it.", flush=True)
    server.run()
    return 0


def _proxy(text: str) -> str:
    try:
        return text if text == "*" else str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        raise argparse.ArgumentTypeError("give one IP address, such as 127.0.0.1, or *") from None


def _refuse_password(_: str) -> NoReturn:
    raise UsageError(f"Other users of this machine could see --password. Set {_VARIABLE}, or give --password-file.")


def _password(arguments: argparse.Namespace) -> str | None:
    password = os.environ.get(_VARIABLE)
    if arguments.password_file is not None:
        password = Path(arguments.password_file).read_text("utf-8-sig").strip("\r\n")
    if password == "":
        raise UsageError("The password is empty.")
    return password
