"""The subcommand `web`, which serves the dashboard."""

import argparse
import ipaddress
import logging
import os
import signal
import socket
from pathlib import Path

from .._work.signals import STOP_SIGNALS
from . import UsageError, open_queue, settings_of, whole_number

_PASSWORD_VARIABLE = "MSG_WEB_PASSWORD"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--port", type=whole_number, default=8000, help="the port, 8000 by default; 0 takes a free one")
    parser.add_argument("--host", default="127.0.0.1", help="the address; any but loopback needs a password")
    parser.add_argument("--write", action="store_true", help="allow retrying, cancelling, pausing, running schedules")
    parser.add_argument("--allow-host", action="append", default=[], metavar="NAME", help="a further name of this site")
    parser.add_argument("--prefix", default="", metavar="PATH", help="the path under which a proxy shows the pages")
    parser.add_argument(
        "--trust-proxy", type=_proxy, metavar="ADDRESS", help="accept X-Forwarded-Proto from this IP address; * is any"
    )
    password = parser.add_mutually_exclusive_group()
    password.add_argument("--password-file", metavar="PATH", help=f"a file with the password; or ${_PASSWORD_VARIABLE}")
    password.add_argument("--password", help="the password itself, which other users of this machine can then see")


def run(arguments: argparse.Namespace) -> int:
    try:
        from waitress import create_server

        from ..web import create_app
        from ..web._guards import is_loopback
    except ModuleNotFoundError as error:
        advice = 'Install its packages with: pip install "Flask>=3.1" "waitress>=3.1"'
        raise UsageError(f"{error}. The dashboard needs the extra sqlite-msg[web]. {advice}") from None

    host, password = arguments.host.strip("[]").lower(), _password(arguments)
    hosts = list(arguments.allow_host)
    if not is_loopback(host):
        if password is None:
            raise UsageError(f"--host {host} needs a password. Set {_PASSWORD_VARIABLE} or give --password-file.")
        hosts += [host, socket.gethostname()]
    # A wrong file is an error now, but a server may come back later.
    open_queue(arguments, offline=True).close()
    settings = settings_of(arguments)
    try:
        app = create_app(
            arguments.file, arguments.target, write=arguments.write, password=password, hosts=hosts, **settings
        )
    except ValueError as error:
        raise UsageError(str(error)) from None

    prefix = f"/{arguments.prefix.strip('/')}".rstrip("/")
    name = f"[{host}]" if ":" in host else host
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server((host, arguments.port), family=family)
    except (OSError, OverflowError) as error:
        reason = str(error).partition(" (while")[0]
        raise UsageError(f"Cannot listen on {name}:{arguments.port}: {reason}. Change --port or --host.") from None
    logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # It warns whenever a request waits for a thread.
    options = {"url_prefix": prefix, "max_request_body_size": app.config["MAX_CONTENT_LENGTH"]}
    if arguments.trust_proxy:  # Many proxies pass on a client's X-Forwarded-Host, which would evade the check of Host.
        options |= {"trusted_proxy": arguments.trust_proxy, "trusted_proxy_headers": "x-forwarded-proto"}
    server = create_server(app, sockets=[listener], **options)
    for number in STOP_SIGNALS:  # A shell starts a background job with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    mode = "can change the queue" if arguments.write else "is read-only"
    print(f"The dashboard at http://{name}:{listener.getsockname()[1]}{prefix}/ {mode}. Ctrl-C ends it.", flush=True)
    server.run()
    return 0


def _proxy(text: str) -> str:
    try:
        return text if text == "*" else str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        raise argparse.ArgumentTypeError("give one IP address, such as 127.0.0.1, or *") from None


def _password(arguments: argparse.Namespace) -> str | None:
    password: str | None = arguments.password
    if arguments.password_file is not None:
        password = Path(arguments.password_file).read_text("utf-8-sig").strip("\r\n")
    elif password is None:
        password = os.environ.get(_PASSWORD_VARIABLE)
    if password == "":
        raise UsageError("The password is empty.")
    return password
