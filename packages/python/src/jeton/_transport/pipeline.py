"""Many operations on one stream, answered in any order.

No operation waits for others: the I/O calls `flush` when the stream can take something, and sends
all that is there by then in one message. Age and time left are written into an operation when it
leaves, so that waiting here counts.

A message that a node refuses ends the stream for all its operations. So one that no node accepts is
never sent; and if the stream ends over the size of a message, only the largest operation fails: the
others are resent.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic

from jeton._transport.failure import CallError, Code, Failed, Failure, Full, Lost, NotSent
from jeton._transport.http2 import Connection, Sink
from jeton._wire.codec import WireError, fields, varint

PATH = "/jeton.v1.PipelineService/Pipeline"
OUTSTANDING_MAX = 65_536
"""Operations of one connection that may wait for their answers at once."""
OPERATIONS_MAX = 1_024
"""Operations of one message."""
MESSAGE_BYTES = 64 * 1024
"""A message takes no more operations once it has so many bytes."""
OPERATION_BYTES_MAX = 4 * 1024 * 1024 - 1024
"""Larger than the largest message that nodes accept by default."""
_TAKEN_BYTES = 128 * 1024
"""Every node takes messages of so many bytes."""
_TAG, _FAILURE = b"\x08", b"\x12"
"""What these fields of a result begin with."""


def _trace_parent() -> bytes:
    """The current span, as a field of an operation: `traceparent`.

    Empty without one, and in programs that don't import OpenTelemetry.
    """
    current = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if current is None:
        return b""
    span = current().get_span_context()
    if not span.is_valid:
        return b""
    return b"\x7a\x3700-%032x-%016x-%02x" % (span.trace_id, span.span_id, span.trace_flags & 1)


@dataclass(slots=True, eq=False, repr=False)
class Request:
    """What is asked, the same over all attempts."""

    key: bytes
    """What its field begins with in the messages of the pipeline."""
    head: bytes
    """The message's first field: the tenant."""
    name: bytes | None
    """The 16 bytes of its name, if it has one."""
    rest: bytes | Callable[[], bytes]
    """All fields behind its name; made anew for each attempt if they change with time."""
    first: float = field(default_factory=monotonic)
    """When it was first tried: its age counts from here."""
    parent: bytes = field(default_factory=_trace_parent)
    """The caller's span, as a field of the operation."""

    def encode(self, now: float) -> bytes:
        """The message, as old as it is now."""
        rest = self.rest if isinstance(self.rest, bytes) else self.rest()
        if self.name is None:
            return self.head + rest
        age = max(0, int((now - self.first) * 1000))
        if not age:
            return b"%b\x12\x12\x0a\x10%b%b" % (self.head, self.name, rest)
        aged = b"\x0a\x10" + self.name + b"\x10" + varint(age)
        return b"%b\x12%c%b%b" % (self.head, len(aged), aged, rest)


@dataclass(slots=True, eq=False, repr=False)
class Slot:
    """An operation that waits for its answer."""

    request: Request
    deadline: float
    wake: Callable[[], None]
    """Called once, when the answer is there."""
    tag: int = 0
    sent: int = 0
    """Its bytes, once it has left."""
    answer: bytes | CallError | None = None


class Pipeline(Sink):
    """The client's side of one stream."""

    def __init__(self, http: Connection, accepted: Callable[[], None]) -> None:
        self._http = http
        self._accepted = accepted
        self._queue: deque[Slot] = deque()
        self._next = 1
        self.slots: dict[int, Slot] = {}
        """What waits for an answer, by its tag."""
        self.refused: Failure | None = None
        """Why the stream is over, in the node's words."""
        self.is_open = True
        self.has_begun = False
        self._stream = http.open(PATH, self)

    def submit(self, slot: Slot) -> None:
        """Queues an operation.

        Raises `CallError` if it can't be sent.
        """
        if not self.is_open:
            raise NotSent(self.refused_why())
        if len(self.slots) >= OUTSTANDING_MAX:
            raise Full(f"{OUTSTANDING_MAX} operations are outstanding on this client")
        slot.tag = self._next
        self._next += 1
        self.slots[slot.tag] = slot
        self._queue.append(slot)

    def drop(self, slot: Slot) -> None:
        """No caller waits for this one any more."""
        self.slots.pop(slot.tag, None)

    @property
    def has_more(self) -> bool:
        """Whether something waits that can be sent."""
        return bool(self._queue) and self.is_open and not self._stream.pending

    def flush(self) -> None:
        """Sends what waits, unless the node has no room."""
        while self.has_more:
            now = monotonic()
            operations: list[bytes] = []
            size = 0
            while self._queue and len(operations) < OPERATIONS_MAX and size < MESSAGE_BYTES:
                slot = self._queue.popleft()
                # Its caller has gone, or is about to find out that its time is over.
                if slot.tag not in self.slots or slot.deadline <= now:
                    continue
                operation = self._encode(slot, now)
                if len(operation) > OPERATION_BYTES_MAX:
                    words = f"the request has {len(operation)} bytes: no node takes so many"
                    self._settle(slot, _too_large(Code.INVALID_ARGUMENT, words))
                    continue
                slot.sent = len(operation)
                size += slot.sent
                operations.append(operation)
            if operations:
                self._http.send(self._stream, b"".join(operations))

    @staticmethod
    def _encode(slot: Slot, now: float) -> bytes:
        request = slot.request
        body = request.encode(now)
        left = max(1, int((slot.deadline - now) * 1000))
        head = b"\x08%b\x10%b%b%b%b" % (
            varint(slot.tag),
            varint(left),
            request.parent,
            request.key,
            varint(len(body)),
        )
        return b"\x0a%b%b%b" % (varint(len(head) + len(body)), head, body)

    def _settle(self, slot: Slot, answer: bytes | CallError) -> None:
        if self.slots.pop(slot.tag, None) is not None:
            slot.answer = answer
            slot.wake()

    def began(self) -> None:
        """The node has accepted the stream."""
        self.has_begun = True
        self._accepted()

    def received(self, message: bytes) -> None:
        """Passes every answer to its caller."""
        for key, result in fields(message):
            if key == 10:
                self._answer(result)

    def _answer(self, result: bytes) -> None:
        parts = {varint(key): value for key, value in fields(result)}
        slot = self.slots.get(parts.get(_TAG, 0))
        if slot is None:
            return
        if _FAILURE in parts:
            self._settle(slot, Failed(Failure.of_operation(parts[_FAILURE])))
        elif slot.request.key in parts:
            self._settle(slot, parts[slot.request.key])
        else:
            raise WireError("an answer is of another kind than the question")

    def writable(self) -> None:
        """The node has room again."""
        self.flush()

    def ended(self, failure: Failure | None) -> None:
        """Answers all that is outstanding with "lost" or "not sent", and takes nothing more."""
        self.is_open = False
        self.refused = failure
        why = self.refused_why()
        slots = list(self.slots.values())
        is_size = failure is not None and failure.code == Code.OUT_OF_RANGE
        largest = max((slot.sent for slot in slots if slot.sent > _TAKEN_BYTES), default=0)
        for slot in slots:
            if not slot.sent:
                self._settle(slot, NotSent(why))
            elif is_size and slot.sent == largest:
                words = f"it is larger than a node takes: {why}"
                self._settle(slot, _too_large(Code.OUT_OF_RANGE, words))
            else:
                self._settle(slot, Lost(why))
        self._queue.clear()
        self._accepted()

    def refused_why(self) -> str:
        """Why it is over, in words."""
        return self.refused.message if self.refused else "the node ended the stream"


def _too_large(code: Code, words: str) -> Failed:
    return Failed(Failure(code, words, "TOO_LARGE", not_executed=True))
