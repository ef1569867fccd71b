"""Creates the event stream once, and consumes it indefinitely (SSF §8.1, RFC 8936)."""

import logging
import time
from typing import Any
from urllib.parse import urlsplit

from .nodes import Nodes, RefusedError, UnavailableError
from .store import Store
from .tokens import ACCOUNT_DISABLED, ACCOUNT_ENABLED, SESSION_REVOKED, Event, InvalidError, Reader

PUSH = "urn:ietf:rfc:8935"
POLL = "urn:ietf:rfc:8936"
EVENTS = [SESSION_REVOKED, ACCOUNT_DISABLED, ACCOUNT_ENABLED]
PAUSE_S = 0.2
"""After a call that failed, or returned no events."""
CHECKED_EVERY_S = 60
"""Whether a stream is still there whose events are pushed."""

log = logging.getLogger("signals")


class Stream:
    """One receiver's stream at one transmitter."""

    def __init__(
        self, issuer: str, nodes: Nodes, store: Store, name: str, push: dict[str, str] | None
    ) -> None:
        self._issuer = issuer
        self._nodes = nodes
        self._store = store
        self._name = name
        """Its description: so it is found again when an answer was lost."""
        self._push = push
        """Where events are pushed, and what is shown there."""
        self.is_current = push is not None
        """Whether it has received all that happened before it started. Pushes don't show it."""
        self._endpoint = ""
        self._reader: Reader | None = None

    def run(self) -> None:
        """Receives events, and recovers from node failures and from the loss of the stream."""
        while True:
            try:
                configuration = self.open()
                log.info("listening: stream %s", configuration["stream_id"])
                if self._push is None:
                    self._poll(configuration["delivery"]["endpoint_url"])
                while self._push is not None:
                    time.sleep(CHECKED_EVERY_S)
                    self._nodes.call("GET", f"{self._endpoint}?stream_id={self._store.stream()}")
            except (UnavailableError, RefusedError) as error:
                log.warning("%s", error)
                time.sleep(PAUSE_S)

    def open(self) -> Any:
        """Discovers the transmitter, and finds or creates the stream."""
        host = urlsplit(self._issuer).netloc
        before, path = self._issuer.split(host, 1)
        discovery = f"{before}{host}/.well-known/ssf-configuration{path.rstrip('/')}"
        transmitter = self._nodes.call("GET", discovery)
        endpoint = self._endpoint = transmitter["configuration_endpoint"]
        wanted: dict[str, Any] = {
            "delivery": {"method": POLL} if self._push is None else {"method": PUSH, **self._push},
            "events_requested": EVENTS,
            "description": self._name,
        }
        own = [it for it in self._nodes.call("GET", endpoint) if it["description"] == self._name]
        known = self._store.stream()
        own.sort(key=lambda stream: stream["stream_id"] != known)
        if own:
            wanted["stream_id"] = own[0]["stream_id"]
        made = self._nodes.call("PATCH" if own else "POST", endpoint, wanted)
        if not self._issuer == transmitter["issuer"] == made["iss"]:
            raise RefusedError(f"{discovery} is of {transmitter['issuer']}, not {self._issuer}")
        if made["stream_id"] != known:
            self._store.set_stream(made["stream_id"], int(time.time()))
        keys = transmitter["jwks_uri"]
        self._reader = Reader(self._issuer, made["aud"], lambda: self._nodes.call("GET", keys))
        return made

    def _poll(self, url: str) -> None:
        """Polls for events. Each request acknowledges the events of the previous response."""
        acknowledgement: dict[str, Any] = {}
        while True:
            waits = {"returnImmediately": not self.is_current}
            answer = self._nodes.call("POST", url, {**acknowledgement, **waits})
            acknowledgement = self.take(answer["sets"])
            self.is_current = self.is_current or not answer.get("moreAvailable")
            if not answer["sets"]:
                time.sleep(PAUSE_S)  # A transmitter need not wait for events.

    def take(self, sets: dict[str, str]) -> dict[str, Any]:
        """Stores the tokens' events, and returns the acknowledgement for the transmitter."""
        events, wrong = [], {}
        for jti, token in sets.items():
            try:
                event = self.read(token)
                if event.jti != jti:
                    raise InvalidError("invalid_request", f"its jti is {event.jti}")
                events.append(event)
            except InvalidError as error:
                log.error("%s is refused: %s", jti, error)
                wrong[jti] = {"err": error.code, "description": str(error)}
        self.keep(events)
        return {"ack": [event.jti for event in events], "setErrs": wrong}

    def read(self, token: str) -> Event:
        """See `Reader.read`."""
        if self._reader is None:
            raise UnavailableError("the transmitter's keys are not known yet")
        return self._reader.read(token)

    def keep(self, events: list[Event]) -> None:
        """Persists the events, after which the transmitter may discard them."""
        for event in self._store.apply(events):
            log.info("received %s %s %s", event.jti, event.kind.rsplit("/", 1)[-1], event.subject)
