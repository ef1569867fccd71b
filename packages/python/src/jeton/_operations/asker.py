"""What all operations are made with."""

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
"""The dangers that this process has been warned of."""

Key = str | bytes
"""A key's text, which leaves this process as a digest only; or that digest, 16 bytes."""


class Asker(ABC):
    """Calls the cluster, for one tenant."""

    name: str
    """The tenant."""
    _is_strict = False

    @abstractmethod
    async def _ask(
        self,
        operation: Operation[Q, R],
        message: Q,
        timeout: Seconds | None = None,
        request_id: bytes | None = None,
        began: float | None = None,
    ) -> R:
        """Calls an operation. `message` has no tenant or name. Time counts from `began`."""

    def _list(
        self,
        operation: Operation[Any, Any],
        request: Any,
        timeout: Seconds | None,
        field: str,
        make: Callable[[Any, ReadMark], T],
    ) -> Listing[T]:
        """Repeats a request for each page, and lists what `make` makes of its `field`."""

        async def fetch(page_token: str) -> Page[T]:
            request.page_token = page_token or request.page_token
            answer = await self._ask(operation, request, timeout)
            if answer.refusal is not None:
                raise Refused(Refusal.of(answer.refusal))
            page, read = given(answer.page, "page"), ReadMark.of(answer.read)
            return [make(it, read) for it in getattr(page, field)], page.next_page_token

        return Listing(fetch)

    def _raise_if_strict(self, error: Error, otherwise: str) -> None:
        """Other tenants keep their released result, `otherwise`, and warn of it once."""
        if self._is_strict:
            raise error
        if otherwise not in _warned:
            _warned.add(otherwise)
            advice = "To get an exception instead, call client.tenant(name).strict()"
            logging.getLogger("jeton").warning("%r: %s. %s", str(error), otherwise, advice)

    def _check_named(self, values: Mapping[str, object]) -> None:
        """Checks criteria or roots for `None`, as from a user that was never set."""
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
    """Checks the criteria that a caller names, even by their default: without one, more matches."""
    # These have always counted as left out, as `None` has.
    blanks = {**(getattr(method, "__kwdefaults__", None) or {}), "attributes": {}}

    @wraps(method)
    def checked(self: Asker, /, **arguments: Any) -> Any:
        if arguments.get("attributes"):  # An iterator is true even if it is empty.
            arguments["attributes"] = pairs(arguments["attributes"])
        named = {name: value for name, value in arguments.items() if name in _CRITERIA}
        named |= {name: None for name in named if named[name] == blanks.get(name)}
        self._check_named(named)
        for name, value in named.items():
            if value is not None and not value and name != "created_before":
                wanted = "be text, and not empty" if name in _TEXT_CRITERIA else "not be empty"
                raise invalid(name, f"must {wanted}: leave it out if you don't mean it")
        return method(self, **arguments)

    @wraps(method)
    async def awaited(self: Asker, /, **arguments: Any) -> Any:
        return await checked(self, **arguments)

    return cast(F, awaited if iscoroutinefunction(method) else checked)


class _Answer(Protocol):
    refusal: m.Refusal | None


def unless_refused(answer: _Answer, result: Callable[[], T]) -> T | Refusal:
    """The refusal that an answer contains, or else its result."""
    return result() if answer.refusal is None else Refusal.of(answer.refusal)


def decided(answer: _Answer, outcome: W | None, result: Callable[[W], T]) -> T | Refusal:
    """The refusal that an answer contains, or else the result of the outcome that it must have."""
    return unless_refused(answer, lambda: result(given(outcome, "outcome")))


def message_of(part: Any, kind: type[Any]) -> Any:
    """An optional part of a request, such as a `Binding`, as the cluster takes it."""
    if part is not None and not isinstance(part, kind):
        raise mistyped(kind.__name__.lower(), part, f"a jeton.{kind.__name__}")
    return None if part is None else part.message()


def pairs(mapping: Mapping[str, T] | None, field: str = "attributes") -> dict[str, T]:
    """A copy of an optional mapping."""
    try:
        return {} if mapping is None else dict(mapping)
    except (TypeError, ValueError):
        raise mistyped(field, mapping, "a dict") from None


def key_digest(key: Key) -> bytes:
    """What the cluster knows a key by."""
    return digest(key) if isinstance(key, str) else key


def preconditions(shown: Mapping[str, Key] | None) -> list[m.Precondition]:
    """What was fixed when a record was made."""
    named = pairs(shown, "preconditions").items()
    return [m.Precondition(name=name, digest=key_digest(value)) for name, value in named]


def consistency(at_least: int | None, max_age: Seconds | None) -> m.Consistency | None:
    """How fresh a read must be."""
    if at_least is not None and max_age is not None:
        raise invalid("max_age", "is given together with at_least: choose one")
    if at_least is not None:
        return m.Consistency(at_least_position=at_least)
    return None if max_age is None else m.Consistency(bounded_max_age_ms=ms(max_age))


def given(value: T | None, what: str) -> T:
    """A part that an answer must have."""
    if value is None:
        raise ProtocolError(f"the answer has no {what}")
    return value


Page = tuple[list[T], str]
"""What a page lists, and the token of the next one; empty: that was all."""


class Listing(Generic[T]):
    """All that is listed, page by page, as it is asked for.

    Raises `Refused` if the cluster refuses.
    """

    def __init__(self, fetch: Callable[[str], Awaitable[Page[T]]]) -> None:
        self._fetch = fetch
        self._items: list[T] = []
        self._token: str | None = ""

    def __aiter__(self) -> Listing[T]:
        return self

    async def __anext__(self) -> T:
        # A page may be empty although another one follows.
        while not self._items:
            if self._token is None:
                raise StopAsyncIteration
            items, token = await self._fetch(self._token)
            self._items, self._token = items[::-1], token or None
        return self._items.pop()
