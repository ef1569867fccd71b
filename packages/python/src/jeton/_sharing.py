"""Concurrent equal calls of one process share one request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, TypeVar

from jeton._transport.runtime import Runtime, Signal
from jeton.errors import DeadlineExceeded

T = TypeVar("T")


@dataclass(slots=True)
class _Question:
    over: Signal
    answers: list[Any] = field(default_factory=list)
    """The answer, unless the work has failed."""


class Sharing:
    """The requests that are under way, by the keys of their calls."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._questions: dict[Hashable, _Question] = {}

    async def share(
        self, key: Hashable, work: Callable[[], Awaitable[T]], timeout: float
    ) -> tuple[T, bool]:
        """The answer to `work`, which one of all concurrent callers with the same key runs.

        Also returns whether another caller ran it. Only that caller gets a failure: the next one
        tries.
        """
        deadline = monotonic() + timeout
        while True:
            own = _Question(self._runtime.signal())
            question = self._questions.setdefault(key, own)
            if question is own:
                try:
                    own.answers.append(await work())
                    return own.answers[0], False
                finally:
                    del self._questions[key]
                    own.over.set()
            if not await question.over.wait(deadline - monotonic()):
                error = DeadlineExceeded("the deadline passed while another caller was asking")
                error.outcome_known = False
                raise error
            if question.answers:
                return question.answers[0], True
