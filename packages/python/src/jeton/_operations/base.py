"""The base class of all operations, argument conversion and pagination."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Generic, Protocol, TypeVar, cast

from jeton._wire import messages as m
from jeton._wire.codec import Operation, Q, R
from jeton.errors import Error, ProtocolError, invalid, mistyped
from jeton.model import ReadMark, Refusal, Refused, Seconds, ms
from jeton.tokens import digest

T = TypeVar("T")
W = TypeVar("W")
F = TypeVar("F", bound=Callable[..., Any])

_TEXT_CRITERIA = ("subject", "client", "device", "session", "grant", "region", "ip")
_CRITERIA = {*_TEXT_CRITERIA, "family", "attributes", "created_before"}
_warned: set[str] = set()
"""Warnings that this process has already logged."""

Key = str | bytes
"""A record key: either a string, which is hashed before it is sent, or its 16-byte digest."""


class RequestSender(ABC):
    """Sends requests on behalf of one tenant."""

    name: str
    """The tenant's name."""
    _is_strict = False

    @abstractmethod
    async def _request(
        self,
        operation: Operation[Q, R],
        message: Q,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
        began: float | None = None,
    ) -> R:
        """Adds the tenant and request ID to `message`, sends it, and returns the response.

        The timeout counts from the monotonic time `began`, if given.
        """

    def _list(
        self,
        operation: Operation[Any, Any],
        request: Any,
        timeout: Seconds | None,
        field: str,
        make: Callable[[Any, ReadMark], T],
    ) -> Listing[T]:
        """Returns a paginated iterator that applies `make` to each item in a page's `field`."""

        async def fetch(page_token: str) -> Page[T]:
            request.page_token = page_token or request.page_token
            response = await self._request(operation, request, timeout)
            if response.refusal is not None:
                raise Refused(Refusal.of(response.refusal))
            page = required(response.page, "page")
            read = ReadMark.of(response.read)
            return [make(item, read) for item in getattr(page, field)], page.next_page_token

        return Listing(fetch)

    def _raise_if_strict(self, error: Error, otherwise: str) -> None:
        """Raises `error` if the tenant is strict.

        Any other tenant logs a warning once, and the call continues. The warning includes the text
        `otherwise`, which describes the consequence, such as "it counts as local time".
        """
        if self._is_strict:
            raise error
        if otherwise not in _warned:
            _warned.add(otherwise)
            advice = "To get an exception instead, call client.tenant(name).strict()"
            logging.getLogger("jeton").warning("%r: %s. %s", str(error), otherwise, advice)

    def _check_not_none(self, values: Mapping[str, object]) -> None:
        """Reports revocation criteria or record roots that are None, which is usually a bug.

        A strict tenant raises `InvalidRequest`. Other tenants log a warning.
        """
        for name, value in values.items():
            if value is None:
                error = invalid(name, "is None or empty: leave it out if you don't mean it")
                self._raise_if_strict(error, "it counts as left out, which may affect other users")


def warn_once(message: str) -> None:
    """Logs a warning, unless this process has logged it before."""
    if message not in _warned:
        _warned.add(message)
        logging.getLogger("jeton").warning(message)


def with_criteria(method: F) -> F:
    """Decorates a method to raise or warn if a filter argument, such as `subject`, is empty.

    The cluster ignores an empty filter, so the call would match more than the caller intended.
    """
    # For compatibility with earlier releases, passing a filter's default value, such as
    # `device=""`, is the same as passing None.
    defaults = {**(getattr(method, "__kwdefaults__", None) or {}), "attributes": {}}

    @wraps(method)
    def checked(self: RequestSender, /, **arguments: Any) -> Any:
        if arguments.get("attributes"):  # Convert to a dict, because an empty iterator is truthy.
            arguments["attributes"] = pairs(arguments["attributes"])
        criteria = {name: value for name, value in arguments.items() if name in _CRITERIA}
        criteria |= {name: None for name in criteria if criteria[name] == defaults.get(name)}
        self._check_not_none(criteria)
        for name, value in criteria.items():
            if value is not None and not value and name != "created_before":
                requirement = "be text, and not empty" if name in _TEXT_CRITERIA else "not be empty"
                raise invalid(name, f"must {requirement}: leave it out if you don't mean it")
        return method(self, **arguments)

    @wraps(method)
    async def awaited(self: RequestSender, /, **arguments: Any) -> Any:
        return await checked(self, **arguments)

    return cast(F, awaited if iscoroutinefunction(method) else checked)


class _Response(Protocol):
    refusal: m.Refusal | None


def result_or_refusal(response: _Response, result: Callable[[], T]) -> T | Refusal:
    """Returns the response's refusal if it has one, and otherwise `result()`."""
    return result() if response.refusal is None else Refusal.of(response.refusal)


def outcome_or_refusal(
    response: _Response, outcome: W | None, result: Callable[[W], T]
) -> T | Refusal:
    """Returns the refusal or `result(outcome)`. Raises `ProtocolError` if both are missing."""
    return result_or_refusal(response, lambda: result(required(outcome, "outcome")))


def to_message(part: Any, kind: type[Any]) -> Any:
    """Type-checks an optional argument, such as a `Binding`, and converts it to protobuf."""
    if part is not None and not isinstance(part, kind):
        raise mistyped(kind.__name__.lower(), part, f"a jeton.{kind.__name__}")
    return None if part is None else part.message()


def pairs(mapping: Mapping[str, T] | None, field: str = "attributes") -> dict[str, T]:
    """Copies an optional mapping. Raises `InvalidRequest` for other types."""
    try:
        return {} if mapping is None else dict(mapping)
    except (TypeError, ValueError):
        raise mistyped(field, mapping, "a dict") from None


def key_digest(key: Key) -> bytes:
    """Hashes a string key. Bytes are already a digest, and are returned unchanged."""
    return digest(key) if isinstance(key, str) else key


def preconditions(presented: Mapping[str, Key] | None) -> list[m.Precondition]:
    """Converts a record's preconditions to protobuf, hashing their values."""
    named = pairs(presented, "preconditions").items()
    return [m.Precondition(name=name, digest=key_digest(value)) for name, value in named]


def consistency(at_least: int | None, max_age: Seconds | None) -> m.Consistency | None:
    """Returns the consistency level of a read, or None for a linearizable read."""
    if at_least is not None and max_age is not None:
        raise invalid("max_age", "is given together with at_least: choose one")
    if at_least is not None:
        return m.Consistency(at_least_position=at_least)
    return None if max_age is None else m.Consistency(bounded_max_age_ms=ms(max_age))


def required(value: T | None, what: str) -> T:
    """Returns a required response field. Raises `ProtocolError` if it is missing."""
    if value is None:
        raise ProtocolError(f"the response has no {what}")
    return value


Page = tuple[list[T], str]
"""A page's items and the next page token, which is empty on the last page."""


class Listing(Generic[T]):
    """An asynchronous iterator that fetches pages on demand.

    Iteration raises `Refused` if the cluster refuses a request, and `Error` if a request fails.
    """

    def __init__(self, fetch: Callable[[str], Awaitable[Page[T]]]) -> None:
        self._fetch = fetch
        self._items: list[T] = []
        self._token: str | None = ""

    def __aiter__(self) -> Listing[T]:
        return self

    async def __anext__(self) -> T:
        # Keep fetching until a page has items, because an empty page need not be the last one.
        while not self._items:
            if self._token is None:
                raise StopAsyncIteration
            items, token = await self._fetch(self._token)
            self._items = items[::-1]
            self._token = token or None
        return self._items.pop()
