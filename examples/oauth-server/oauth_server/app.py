"""The application's routes and error handlers."""

import logging

import jeton
from authlib.oauth2 import OAuth2Error
from fastapi import FastAPI, Request, Response
from fastapi.responses import JSONResponse
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from oauth_server import people, protocol
from oauth_server.authorization import server
from oauth_server.observer import Observer

log = logging.getLogger(__name__)
app = FastAPI(openapi_url=None)
app.add_middleware(Observer)
app.include_router(protocol.router)
app.include_router(people.router)


@app.get("/health")
def health() -> str:
    """Reports that this instance is running. Skips the cluster, which all instances share."""
    return "ok"


@app.get("/metrics")
def measured() -> Response:
    """Returns this instance's Prometheus metrics."""
    return Response(generate_latest(), media_type=CONTENT_TYPE_LATEST)


@app.exception_handler(OAuth2Error)
def refuse(request: Request, error: OAuth2Error) -> Response:
    """Rejects an invalid authorization request. A known client receives the error."""
    return server.handle_error_response(None, error)


@app.exception_handler(jeton.Error)
def fail(request: Request, error: jeton.Error) -> Response:
    """Handles a cluster request that failed after retries on every node."""
    log.error("no answer from the cluster", extra={"fields": {"reason": error.reason}})
    return JSONResponse({"error": "temporarily_unavailable"}, 503, {"Retry-After": "1"})
