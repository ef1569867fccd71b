"""Measures and logs each request, by its route."""

import logging
from time import perf_counter

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from oauth_server import metrics

QUIET = ("/health", "/metrics")
log = logging.getLogger(__name__)


class Observer:
    """Middleware that records metrics and logs without modifying requests or responses."""

    def __init__(self, app: ASGIApp) -> None:
        self.app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forwards the request, and records the response status."""
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        began, status = perf_counter(), 500

        async def note(message: Message) -> None:
            nonlocal status
            status = message.get("status", status)
            await send(message)

        try:
            await self.app(scope, receive, note)
        finally:
            seconds = perf_counter() - began
            route = getattr(scope.get("route"), "path", "none")
            metrics.REQUESTS.labels(route, status).observe(seconds)
            if route not in QUIET:
                fields = {"method": scope["method"], "route": route, "status": status}
                log.info("request", extra={"fields": {**fields, "ms": round(seconds * 1000)}})
