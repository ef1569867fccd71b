"""`python -m signals_receiver --help`."""

import logging
import os
import secrets
from argparse import ArgumentParser
from contextlib import suppress
from pathlib import Path
from threading import Thread

from .nodes import Nodes
from .store import Store
from .stream import Stream
from .web import Server


def main() -> None:
    """Receives a transmitter's events, and serves token status queries."""
    parser = ArgumentParser("signals_receiver", description=main.__doc__)
    parser.add_argument("issuer", help="the transmitter, as `jeton issuer list` shows it")
    parser.add_argument("--nodes", default="", help="HOST:PORT,…: if the issuer's host is not one")
    parser.add_argument("--listen", default="127.0.0.1:8600", help="where questions are answered")
    parser.add_argument("--push", metavar="URL", help="have events pushed to this /events")
    parser.add_argument("--database", type=Path, default="signals.sqlite", help="a file")
    parser.add_argument("--name", default="signals-receiver", help="other receivers have others")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")

    # An API key: "Bearer jkey_…". Clusters without access control need none.
    nodes = Nodes(list(filter(None, arguments.nodes.split(","))), os.environ.get("AUTHORIZATION"))
    store = Store(arguments.database)
    shown = f"Bearer {secrets.token_urlsafe()}" if arguments.push else None
    push = {"endpoint_url": arguments.push, "authorization_header": shown} if shown else None
    stream = Stream(arguments.issuer, nodes, store, arguments.name, push)
    host, port = arguments.listen.rsplit(":", 1)
    server = Server((host, int(port)), store, stream, shown)
    Thread(target=server.serve_forever, daemon=True).start()
    with suppress(KeyboardInterrupt):
        stream.run()


if __name__ == "__main__":
    main()
